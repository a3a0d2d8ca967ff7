//! Infers a column's type from its cells.
//!
//! `1.5` and `1,5` are unambiguous, so each reveals its decimal separator. `1.234` means 1234 in some locales and
//! slightly more than 1 in others. Such a cell is resolved using the other cells in its column, or else the other
//! columns in the file. If it is still ambiguous, the column remains text.

use crate::numbers::{DecimalSeparator, is_integer};

/// The maximum number of non-numeric cells that count as outliers. A column with more is treated as ordinary text.
const MAX_ODD: u64 = 8;

/// Common placeholders for a missing number, in addition to the empty cell.
const MISSING: [&str; 22] = [
    "-", "--", "?", "NA", "N/A", "n/a", "na", "NaN", "nan", "NULL", "Null", "null", "None", "#N/A", "#NA", "<NA>",
    "#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!", "#NULL!",
];

/// An outlier: a cell that does not match the other cells in its column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Odd {
    /// The row index.
    pub(crate) row: u64,
    pub(crate) line: u64,
    pub(crate) cell: String,
}

/// Statistics about the cells seen so far in one column. Empty cells are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The number of cells, excluding missing-value placeholders.
    cell_count: u64,
    /// The number of non-numeric cells. The first few are kept in `first_texts`.
    text_count: u64,
    first_texts: Vec<Odd>,
    /// The number of cells that do not start with a digit, unlike numbers, dates and codes.
    word_count: u64,
    /// The number of cells that are not booleans.
    not_booleans: u64,
    /// The number of missing-value placeholders. The first two are kept in `first_missing`.
    missing_count: u64,
    first_missing: Vec<Odd>,
    rules_out_point: bool,
    rules_out_comma: bool,
    /// The first number whose value depends on the decimal separator.
    pub(crate) ambiguous_number: Option<String>,
}

/// The type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Type {
    Text,
    Boolean,
    Number(DecimalSeparator),
}

/// Like [`str::trim`], but faster for a cell without padding.
#[inline]
pub(crate) fn trimmed(cell: &str) -> &str {
    let is_visible = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_graphic);
    if is_visible(cell.as_bytes().first()) && is_visible(cell.as_bytes().last()) { cell } else { cell.trim() }
}

/// Parses a boolean in lowercase, title case or uppercase.
pub(crate) fn boolean(cell: &str) -> Option<bool> {
    match cell {
        "true" | "True" | "TRUE" => Some(true),
        "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Returns whether a cell is a placeholder for a missing number, such as `N/A`.
pub(crate) fn is_missing(cell: &str) -> bool {
    MISSING.contains(&cell)
}

/// Returns whether a cell starts with a digit, ignoring leading signs, separators and parentheses.
pub(crate) fn starts_with_digit(cell: &str) -> bool {
    cell.trim_start_matches(['-', '+', '.', ',', '(']).starts_with(|letter: char| letter.is_ascii_digit())
}

/// The missing-value placeholders in a column.
pub(crate) struct MissingValues<'a> {
    pub(crate) first: &'a Odd,
    /// The number of further placeholders.
    pub(crate) others: u64,
}

impl Seen {
    /// Observes a cell. Returns whether it may be an outlier, because it does not start with a digit.
    #[inline]
    pub(crate) fn observe(&mut self, cell: &str, row: u64, line: u64) -> bool {
        if !is_integer(cell) {
            return self.observe_slow(cell, row, line);
        }
        self.cell_count += 1;
        self.not_booleans += 1;
        false
    }

    /// The general path of [`Seen::observe`].
    /// Returns whether the cell is one of the column's first few words, which may indicate a unit or total row.
    fn observe_slow(&mut self, cell: &str, row: u64, line: u64) -> bool {
        let odd = || Odd { row, line, cell: cell.to_owned() };
        if is_missing(cell) {
            self.missing_count += 1;
            if self.first_missing.len() < 2 {
                self.first_missing.push(odd());
            }
            return false;
        }

        self.cell_count += 1;
        self.not_booleans += u64::from(boolean(cell).is_none());
        let is_word = !starts_with_digit(cell);
        self.word_count += u64::from(is_word);

        // Once a column is clearly text, there is no need to parse its cells as numbers.
        if self.text_count <= MAX_ODD {
            match (DecimalSeparator::Point.number(cell), DecimalSeparator::Comma.number(cell)) {
                (None, None) => {
                    self.text_count += 1;
                    self.first_texts.push(odd());
                }
                (Some(_), None) => self.rules_out_comma = true,
                (None, Some(_)) => self.rules_out_point = true,
                (Some(point), Some(comma)) if point != comma => {
                    self.ambiguous_number.get_or_insert_with(|| cell.to_owned());
                }
                (Some(_), Some(_)) => {}
            }
        }
        is_word && self.word_count <= MAX_ODD
    }

    /// Returns whether a cell is an outlier: a word in a column where most cells start with a digit.
    pub(crate) fn is_odd(&self, cell: &str) -> bool {
        let has_digits = self.word_count <= MAX_ODD && self.cell_count >= 2 + self.word_count;
        has_digits && !cell.is_empty() && !starts_with_digit(cell) && !is_missing(cell)
    }

    /// Returns the number of cells that do not start with a digit.
    pub(crate) fn words(&self) -> u64 {
        self.word_count
    }

    /// Removes a cell from the statistics, because its row is skipped.
    pub(crate) fn remove(&mut self, cell: &str, row: u64) {
        if cell.is_empty() {
            return;
        }
        if is_missing(cell) {
            self.missing_count -= 1;
            return self.first_missing.retain(|odd| odd.row != row);
        }

        self.cell_count -= 1;
        self.not_booleans -= u64::from(boolean(cell).is_none());
        let is_text = DecimalSeparator::Point.number(cell).or(DecimalSeparator::Comma.number(cell)).is_none();
        // Counting stops above `MAX_ODD`, so a count beyond that limit must stay there.
        self.text_count -= u64::from(is_text && self.text_count <= MAX_ODD);
        self.first_texts.retain(|odd| odd.row != row);
    }

    /// Returns the decimal separator, if the cells determine it.
    pub(crate) fn decimal(&self) -> Option<DecimalSeparator> {
        match (self.text_count > 0, self.rules_out_point, self.rules_out_comma) {
            (false, false, true) => Some(DecimalSeparator::Point),
            (false, true, false) => Some(DecimalSeparator::Comma),
            _ => None,
        }
    }

    /// Returns the column's type. The decimal separator is `user_separator` if specified; `file_separator` is the one
    /// inferred from the other columns. Returns `None` if the type depends on a separator that is unknown.
    pub(crate) fn kind(
        &self,
        user_separator: Option<DecimalSeparator>,
        file_separator: Option<DecimalSeparator>,
    ) -> Option<Type> {
        let is_boolean = self.not_booleans == 0;
        if self.cell_count == 0
            || (self.text_count > 0 && !is_boolean)
            || (self.rules_out_point && self.rules_out_comma)
        {
            return Some(Type::Text);
        }
        if is_boolean {
            return Some(Type::Boolean);
        }

        match user_separator {
            Some(DecimalSeparator::Point) if self.rules_out_point => return Some(Type::Text),
            Some(DecimalSeparator::Comma) if self.rules_out_comma => return Some(Type::Text),
            Some(user_separator) => return Some(Type::Number(user_separator)),
            None => {}
        }

        match self.decimal().or(file_separator) {
            Some(decimal) => Some(Type::Number(decimal)),
            None if self.ambiguous_number.is_none() => Some(Type::Number(DecimalSeparator::Point)),
            None => None,
        }
    }

    /// Returns the column's missing-value placeholders, if it has any.
    pub(crate) fn missing(&self) -> Option<MissingValues<'_>> {
        Some(MissingValues { first: self.first_missing.first()?, others: self.missing_count - 1 })
    }

    /// Returns the first non-numeric cell if the column is mostly numeric, to explain why the column is text.
    pub(crate) fn first_outlier(&self) -> Option<&Odd> {
        let is_rare = self.text_count <= MAX_ODD
            && self.cell_count >= 2 + self.text_count
            && self.cell_count > 2 * self.text_count;
        if is_rare { self.first_texts.first() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn kind(cells: &[&str], file: Option<DecimalSeparator>) -> Option<Type> {
        let mut seen = Seen::default();
        for cell in cells {
            seen.observe(cell, 0, 0);
        }
        seen.kind(None, file)
    }

    #[test]
    fn number_preserves_digits_with_either_decimal_separator() {
        for (cell, point, comma) in [
            ("7", Some("7"), Some("7")),
            ("-1.50", Some("-1.50"), None),
            ("1,5", None, Some("1.5")),
            ("1.234", Some("1.234"), Some("1234")),
            ("1.234,56", None, Some("1234.56")),
            ("1,234,567.8", Some("1234567.8"), None),
            ("0.123", Some("0.123"), None),
            (".144", Some("0.144"), None),
            ("-,5", None, Some("-0.5")),
            (".", None, None),
            ("1e5", Some("1e5"), Some("1e5")),
            ("007", None, None),
            ("1 234", None, None),
            ("1\u{a0}234,5", None, Some("1234.5")),
            ("1\u{202f}234", Some("1234"), Some("1234")),
            ("+7", None, None),
            ("", None, None),
            ("01/02/2024", None, None),
            ("1.2.2024", None, None),
        ] {
            assert_eq!(DecimalSeparator::Point.number(cell).as_deref(), point, "{cell}");
            assert_eq!(DecimalSeparator::Comma.number(cell).as_deref(), comma, "{cell}");
        }
    }

    #[test]
    fn ambiguous_decimal_separator_is_not_guessed() {
        let point = Some(Type::Number(DecimalSeparator::Point));
        let comma = Some(Type::Number(DecimalSeparator::Comma));
        assert_eq!(kind(&["1.234", "5.5"], None), point);
        assert_eq!(kind(&["1.234", "5,5"], None), comma);
        assert_eq!(kind(&["1.234"], None), None);
        assert_eq!(kind(&["1.234"], Some(DecimalSeparator::Comma)), comma);
        assert_eq!(kind(&["1.5", "1,5"], None), Some(Type::Text));
        assert_eq!(kind(&["7", "007"], None), Some(Type::Text));
        assert_eq!(kind(&["TRUE", "FALSE"], None), Some(Type::Boolean));
        assert_eq!(kind(&["TRUE", "1"], None), Some(Type::Text));
        assert_eq!(kind(&[], None), Some(Type::Text));
        let mut seen = Seen::default();
        seen.observe("1,5", 0, 0);
        assert_eq!(seen.kind(Some(DecimalSeparator::Point), None), Some(Type::Text));
    }

    #[test]
    fn missing_value_placeholders_do_not_make_column_text() {
        assert_eq!(kind(&["1.5", "n/a", "-", "#DIV/0!"], None), Some(Type::Number(DecimalSeparator::Point)));
        assert_eq!(kind(&["-", "n/a"], None), Some(Type::Text));
        assert_eq!(kind(&["TRUE", "NA"], None), Some(Type::Boolean));
    }

    #[test]
    fn rare_text_cell_in_numeric_column_is_detected() {
        let seen = |cells: &[&str]| {
            let mut seen = Seen::default();
            for (cell, line) in cells.iter().zip(2..) {
                seen.observe(cell, line - 2, line);
            }
            seen
        };
        let numbers = ["1", "2", "3", "4", "5"];
        let house = seen(&[&numbers[..], &["12a"]].concat());
        assert_eq!(house.first_outlier().map(|odd| (odd.line, &*odd.cell)), Some((7, "12a")));
        assert!(!house.is_odd("12a") && house.is_odd("Total"));
        assert_eq!(seen(&["1", "2", "a", "b"]).first_outlier(), None);
        assert!(!seen(&["Ann", "Bob", "Eve"]).is_odd("Total"));
        assert!(seen(&["2026-01-01", "2026-01-02", "Total"]).is_odd("Total"));
    }

    proptest! {
        #[test]
        fn fast_paths_match_general_paths(
            cells in prop::collection::vec("-?[019]{0,4}|[-01.,x \t\u{b}\u{a0}]{0,5}|NA|true", 0..40),
        ) {
            let mut fast = Seen::default();
            let mut general = Seen::default();
            for (cell, row) in cells.iter().zip(0..) {
                prop_assert_eq!(trimmed(cell), cell.trim());
                prop_assert_eq!(fast.observe(cell, row, row), general.observe_slow(cell, row, row));
                prop_assert_eq!(&fast, &general);
            }
        }
    }
}
