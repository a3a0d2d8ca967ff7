//! Detects non-data rows in a table: units below the header, and totals at the end.
//!
//! Such a row has a word in a column whose other cells start with digits. A row of units has no number. A trailing row is
//! a total only if that word is a label such as "Total", or if its numbers are the sums of their columns. Any other
//! outlier row is a record with an unusual value.

use std::collections::VecDeque;

use super::cells::{is_missing, starts_with_digit};
use super::numbers::DecimalSeparator;

/// The maximum number of unit rows below the header.
const MAX_UNITS: usize = 2;
/// The maximum number of total rows at the end.
const MAX_TOTALS: usize = 8;

/// Returns whether a cell is marked as a unit, by brackets or by a symbol such as `°`.
fn is_unit(cell: &str) -> bool {
    cell.starts_with(['[', '(']) || cell.contains(['°', '%', '€', '$', '£', '²', '³', 'µ'])
}

/// The lowercase words that label a row as a total.
const TOTALS: [&str; 12] = [
    "total",
    "totals",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "insgesamt",
    "totale",
    "totaal",
    "totalt",
    "suma",
    "somme",
];

/// Returns whether a cell contains a word such as "Total".
pub(crate) fn is_total_label(cell: &str) -> bool {
    // Every row is examined, and a label is short.
    const MAX_LABEL_BYTES: usize = 48;
    let mut words = cell.split(|letter: char| !letter.is_alphabetic());
    cell.len() <= MAX_LABEL_BYTES && words.any(|word| TOTALS.iter().any(|total| word.eq_ignore_ascii_case(total)))
}

/// The running sum of each column, computed twice: with a decimal point and with a decimal comma.
#[derive(Debug, Default)]
pub(crate) struct Sums(Vec<[f64; 2]>);

fn numbers(cell: &str) -> [Option<f64>; 2] {
    match cell.parse::<u32>() {
        Ok(number) => [Some(number.into()); 2],
        Err(_) if !cell.starts_with(|first: char| first.is_ascii_digit() || first == '-') => [None; 2],
        Err(_) => [DecimalSeparator::Point, DecimalSeparator::Comma].map(|sign| sign.number(cell)?.parse().ok()),
    }
}

/// Returns whether two numbers differ only by the rounding errors of a floating-point sum.
fn is_close(value: f64, sum: f64) -> bool {
    (value - sum).abs() <= value.abs() * 1e-12
}

impl Sums {
    /// Adds a cell to its column's sum, or subtracts it if `factor` is -1.
    pub(crate) fn add(&mut self, column: usize, cell: &str, factor: f64) {
        if self.0.len() <= column {
            self.0.resize(column + 1, [0.0; 2]);
        }
        for (sum, number) in self.0[column].iter_mut().zip(numbers(cell)) {
            *sum += factor * number.unwrap_or_default();
        }
    }

    /// Returns whether a column's sum is `multiple` times a cell's nonzero number.
    pub(crate) fn is_multiple_of(&self, column: usize, cell: &str, multiple: usize) -> bool {
        let Some(sums) = self.0.get(column) else { return false };
        let matches = |value: f64, sum: f64| value != 0.0 && is_close(value * multiple as f64, sum);
        numbers(cell).into_iter().zip(sums).any(|(value, sum)| value.is_some_and(|value| matches(value, *sum)))
    }

    /// Subtracts the last row from the sums. Returns whether the row has a nonzero number, and each of its numbers
    /// equals the sum of the cells above.
    fn subtract_and_check_total(&mut self, cells: &[String]) -> bool {
        cells.iter().enumerate().for_each(|(column, cell)| self.add(column, cell, -1.0));
        let pairs = || cells.iter().map(|cell| numbers(cell)).zip(&self.0).filter(|(values, _)| *values != [None; 2]);
        let is_sum = |sign: usize| {
            pairs().any(|(values, _)| values[sign] != Some(0.0))
                && pairs().all(|(values, sums)| values[sign].is_some_and(|value| is_close(value, sums[sign])))
        };
        is_sum(0) || is_sum(1)
    }
}

/// An outlier row, which may be a row of units or totals rather than data.
#[derive(Debug)]
pub(crate) struct OddRow {
    pub(crate) row: u64,
    pub(crate) line: u64,
    pub(crate) cells: Vec<String>,
}

/// The outlier rows directly below the header, and the most recent outlier rows after those.
#[derive(Debug, Default)]
pub(crate) struct OddRows {
    first: Vec<OddRow>,
    last: VecDeque<OddRow>,
    pub(crate) sums: Sums,
}

/// A row that does not look like data.
#[derive(Debug)]
pub(crate) struct Outlier {
    pub(crate) row: OddRow,
    /// The column that made the row an outlier.
    pub(crate) column: usize,
}

/// The outliers at the start and the end of a file.
pub(crate) struct Outliers {
    /// The unit and total rows.
    pub(crate) skipped: Vec<Outlier>,
    /// The other trailing outliers, which are sent anyway.
    pub(crate) sent: Vec<Outlier>,
}

impl OddRows {
    pub(crate) fn add<'a>(&mut self, row: u64, line: u64, cells: impl Iterator<Item = &'a str>) {
        let odd = OddRow { row, line, cells: cells.map(str::to_owned).collect() };
        if row < MAX_UNITS as u64 {
            return self.first.push(odd);
        }
        if self.last.len() == MAX_TOTALS {
            self.last.pop_front();
        }
        self.last.push_back(odd);
    }

    /// Finds the outliers. `is_odd` returns whether a cell is a word in a mostly numeric column.
    pub(crate) fn outliers(self, row_count: u64, is_odd: impl Fn(usize, &str) -> bool) -> Outliers {
        let OddRows { first, last, mut sums } = self;
        let label_column = |row: &OddRow| {
            // Total and unit rows start with a word. An ID, such as `C536379`, does not count, and has a digit in every
            // word.
            let (column, cell) =
                row.cells.iter().enumerate().find(|(_, cell)| !cell.is_empty() && !is_missing(cell))?;
            let is_id = cell.split_whitespace().all(|word| word.contains(|letter: char| letter.is_ascii_digit()));
            (is_odd(column, cell) && !is_id).then_some(column)
        };

        let unit_column = |row: &OddRow| {
            if row.cells.iter().all(|cell| cell.is_empty() || is_missing(cell)) {
                return row.cells.iter().position(|cell| !cell.is_empty());
            }
            if row.cells.iter().any(|cell| starts_with_digit(cell)) {
                return None;
            }

            let mut odd = row.cells.iter().enumerate().filter(|(index, cell)| is_odd(*index, cell));
            let (column, cell) = odd.next()?;
            // A single word that is not marked as a unit may be data.
            label_column(row).or((odd.next().is_some() || is_unit(cell)).then_some(column))
        };

        let mut skipped = Vec::new();
        // Unit rows must directly follow the header, and total rows must end the file, without gaps.
        for (row, expected) in first.into_iter().zip(0..) {
            match unit_column(&row) {
                Some(column) if row.row == expected => skipped.push(Outlier { row, column }),
                _ => break,
            }
        }

        let mut totals = Vec::new();
        let mut sent = Vec::new();
        for (row, rows_after) in last.into_iter().rev().zip(0..) {
            let Some(column) = label_column(&row) else { break };
            let is_trailing = row.row + rows_after + 1 == row_count;
            if !is_trailing {
                break;
            }
            let is_total = sums.subtract_and_check_total(&row.cells) || is_total_label(&row.cells[column]);
            let rows = if is_total { &mut totals } else { &mut sent };
            rows.insert(0, Outlier { row, column });
        }

        skipped.extend(totals);
        Outliers { skipped, sent }
    }
}
