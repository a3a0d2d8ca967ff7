//! Finds rows of a table that are no records: units below the names, and totals and remarks at the end.
//!
//! Such a row has a word in a column whose other cells begin with digits. In the middle of a table it is a record with an
//! unusual value.

use std::collections::VecDeque;

use super::cells::is_missing;

/// How many rows below the names may be no records.
const MAX_UNITS: usize = 2;
/// How many rows at the end may be no records.
const MAX_TOTALS: usize = 8;

/// Units that people write below the names of columns. Others have a sign such as `°`, or are in brackets.
const UNITS: [&str; 44] = [
    "kg", "g", "mg", "t", "lb", "lbs", "oz", "km", "m", "cm", "mm", "mi", "ft", "in", "s", "ms", "sec", "min", "h",
    "hrs", "d", "l", "ml", "K", "C", "F", "V", "A", "W", "kW", "kWh", "Hz", "Pa", "hPa", "bar", "J", "kcal", "m/s",
    "km/h", "ppm", "EUR", "USD", "GBP", "CHF",
];

fn is_unit(cell: &str) -> bool {
    UNITS.contains(&cell) || cell.starts_with(['[', '(']) || cell.contains(['°', '%', '€', '$', '£', '²', '³', 'µ'])
}

/// A row that may be no record.
#[derive(Debug)]
pub(crate) struct OddRow {
    pub(crate) row: u64,
    pub(crate) line: u64,
    pub(crate) cells: Vec<String>,
}

/// The odd rows at the beginning, and the last ones.
#[derive(Debug, Default)]
pub(crate) struct OddRows {
    first: Vec<OddRow>,
    last: VecDeque<OddRow>,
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

    /// Returns the rows directly below the names and at the end that are no records, each with a column that shows it.
    /// `is_odd` returns whether a cell is a word in a column of digits.
    pub(crate) fn skipped(self, count: u64, is_odd: impl Fn(usize, &str) -> bool) -> Vec<(OddRow, usize)> {
        let OddRows { first, last } = self;
        let label = |row: &OddRow| {
            // A total begins with a word, and so do units. An id has a digit in each word, such as `C536379`.
            let (column, cell) =
                row.cells.iter().enumerate().find(|(_, cell)| !cell.is_empty() && !is_missing(cell))?;
            let is_id = cell.split_whitespace().all(|word| word.contains(|letter: char| letter.is_ascii_digit()));
            (is_odd(column, cell) && !is_id).then_some(column)
        };
        let units = |row: &OddRow| {
            if row.cells.iter().all(|cell| cell.is_empty() || is_missing(cell)) {
                return row.cells.iter().position(|cell| !cell.is_empty());
            }
            let mut odd = row.cells.iter().enumerate().filter(|(index, cell)| is_odd(*index, cell));
            let (column, cell) = odd.next()?;
            let has_digits = || row.cells.iter().any(|cell| cell.starts_with(|letter: char| letter.is_ascii_digit()));
            // One word alone may be the value of a record.
            label(row).or(((odd.next().is_some() || is_unit(cell)) && !has_digits()).then_some(column))
        };
        let mut skipped = Vec::new();
        for (row, expected) in first.into_iter().zip(0..) {
            match units(&row) {
                Some(column) if row.row == expected => skipped.push((row, column)),
                _ => break,
            }
        }
        let mut totals = Vec::new();
        for (row, after) in last.into_iter().rev().zip(0..) {
            match label(&row) {
                Some(column) if row.row + after + 1 == count => totals.push((row, column)),
                _ => break,
            }
        }
        skipped.extend(totals.into_iter().rev());
        skipped
    }
}
