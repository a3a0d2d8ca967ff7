//! Human-readable formatting of counts and sizes.

/// Formats a number with commas as thousands separators.
pub fn grouped(number: i64) -> String {
    let digits = number.unsigned_abs().to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if number < 0 { format!("-{text}") } else { text }
}

/// Formats a size with a decimal unit.
pub fn bytes(size: i64) -> String {
    if size < 1000 {
        return format!("{size} bytes");
    }

    let mut value = size as f64 / 1000.0;
    let mut unit = "kB";
    for larger in ["MB", "GB", "TB"] {
        // Anything larger would be rounded to "1000.0".
        if value < 999.95 {
            break;
        }
        value /= 1000.0;
        unit = larger;
    }
    format!("{value:.1} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_by_thousands() {
        assert_eq!([0, 999, 1000, 336_776, -1_234_567].map(grouped), ["0", "999", "1,000", "336,776", "-1,234,567"]);
    }

    #[test]
    fn sizes_are_printed_with_their_unit() {
        let shown = [0, 999, 1000, 61_234_567, 999_960, 5_000_000_000_000_000].map(bytes);
        assert_eq!(shown, ["0 bytes", "999 bytes", "1.0 kB", "61.2 MB", "1.0 MB", "5000.0 TB"]);
    }
}
