//! Parses durations and sizes with units, such as `5s` and `2GiB`.

use crate::datetime::parse_duration_nanos;

/// Time units as pandas and SQL spell them, and their lengths in milliseconds. Months and years are omitted because
/// they have no fixed length.
const TIMES: [(&[&str], f64); 8] = [
    (&["ns", "nanosecond", "nanoseconds"], 1e-6),
    (&["us", "µs", "microsecond", "microseconds"], 1e-3),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], 1.0),
    (&["s", "sec", "secs", "second", "seconds"], 1e3),
    (&["m", "min", "mins", "minute", "minutes"], 60e3),
    (&["h", "hr", "hrs", "hour", "hours"], 3600e3),
    (&["d", "day", "days"], 86_400e3),
    (&["w", "week", "weeks"], 604_800e3),
];

/// Size units and their values in bytes. A single letter, as in "2G", is a power of 1024, as it is for the JVM and
/// Docker.
const SIZES: [(&str, i64); 13] = [
    ("b", 1),
    ("k", 1 << 10),
    ("m", 1 << 20),
    ("g", 1 << 30),
    ("t", 1 << 40),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];

/// The name suffixes of duration configs, and the milliseconds per unit.
const TIME_KEYS: [(&str, f64); 4] = [("ms", 1.0), ("seconds", 1e3), ("minutes", 60e3), ("hours", 3600e3)];
/// Words in a config name that indicate a size or a byte rate.
const SIZE_KEYS: [&str; 5] = ["bytes", "byte", "size", "memory", "throttled"];

/// Formats `millis` in the unit given by the suffix of the config name `key`. Returns `None` if `key` is not a
/// duration.
pub fn in_unit_of(key: &str, millis: f64) -> Option<String> {
    let (_, length) = TIME_KEYS.iter().find(|(unit, _)| key.rsplit(['.', '_']).next() == Some(*unit))?;
    Some(format!("{:.0}", millis / length))
}

/// Converts a config value to Kafka's format: "7d" and "2GiB" become plain numbers, and other text is unchanged.
pub fn config_text(key: &str, text: &str) -> String {
    let is_size = key.split(['.', '_']).any(|word| SIZE_KEYS.contains(&word));
    let size = || if is_size { bytes(text).map(|bytes| bytes.to_string()) } else { None };
    millis(text).and_then(|millis| in_unit_of(key, millis)).or_else(size).unwrap_or_else(|| text.to_owned())
}

/// A number with its unit, and the text that follows.
struct Term<'a> {
    number: f64,
    unit: &'a str,
    rest: &'a str,
}

/// Parses the first term of `text`.
fn term(text: &str) -> Option<Term<'_>> {
    let (number, rest) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?);
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(rest.find(|letter: char| !letter.is_alphabetic()).unwrap_or(rest.len()));
    Some(Term { number: number.parse().ok()?, unit, rest: rest.trim_start() })
}

/// Parses a duration such as "5s", "1min", "2 hours", "1h30m" or "PT5S" to milliseconds; `None` for other text.
pub fn millis(text: &str) -> Option<f64> {
    let mut rest = text.trim();
    if let Some(nanos) = parse_duration_nanos(rest).filter(|nanos| *nanos >= 0) {
        return Some(nanos as f64 / 1e6);
    }

    let mut total = 0.0;
    loop {
        let Term { number, unit, rest: after } = term(rest)?;
        // In pandas these are months.
        if matches!(unit, "M" | "MS") {
            return None;
        }

        let (_, length) = TIMES.iter().find(|(names, _)| names.iter().any(|name| name.eq_ignore_ascii_case(unit)))?;
        total += number * length;
        if after.is_empty() {
            return Some(total);
        }
        rest = after;
    }
}

/// Parses a size such as "500kB", "512M" or "1.5 GiB" to bytes; `None` for other text.
pub fn bytes(text: &str) -> Option<i64> {
    let Term { number, unit, rest } = term(text.trim())?;
    let (_, factor) = SIZES.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    rest.is_empty().then(|| (number * *factor as f64).round() as i64)
}
