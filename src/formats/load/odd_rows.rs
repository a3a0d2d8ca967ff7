//! Finds rows of a table that are no records: units below the names, and totals at the end.
//!
//! Such a row has a word in a column whose other cells begin with digits. A last row is a total only if that word says so, or if
//! its numbers are the sums of their columns. Any other odd row is a record with an unusual value.

use std::collections::VecDeque;

use super::cells::is_missing;
use super::numbers::DecimalSeparator;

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

/// The words that label a row as a total, in small letters.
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

/// The sums of each column, if its cells are read with a decimal point and with a decimal comma.
#[derive(Debug, Default)]
pub(crate) struct Sums(Vec<[f64; 2]>);

fn numbers(cell: &str) -> [Option<f64>; 2] {
    match cell.parse::<u32>() {
        Ok(number) => [Some(number.into()); 2],
        Err(_) if !cell.starts_with(|first: char| first.is_ascii_digit() || first == '-') => [None; 2],
        Err(_) => [DecimalSeparator::Point, DecimalSeparator::Comma].map(|sign| sign.number(cell)?.parse().ok()),
    }
}

impl Sums {
    /// Adds a cell, or with a `factor` of -1 removes it.
    pub(crate) fn add(&mut self, column: usize, cell: &str, factor: f64) {
        if self.0.len() <= column {
            self.0.resize(column + 1, [0.0; 2]);
        }
        for (sum, number) in self.0[column].iter_mut().zip(numbers(cell)) {
            *sum += factor * number.unwrap_or_default();
        }
    }

    /// Removes the last row. Returns whether it has numbers other than 0, and each is the sum of the rows above it.
    fn end_with(&mut self, cells: &[String]) -> bool {
        cells.iter().enumerate().for_each(|(column, cell)| self.add(column, cell, -1.0));
        let pairs = || cells.iter().map(|cell| numbers(cell)).zip(&self.0).filter(|(values, _)| *values != [None; 2]);
        let is_sum = |sign: usize| {
            pairs().any(|(values, _)| values[sign] != Some(0.0))
                && pairs().all(|(values, sums)| {
                    values[sign].is_some_and(|value| (value - sums[sign]).abs() <= value.abs() * 1e-12)
                })
        };
        is_sum(0) || is_sum(1)
    }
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
    pub(crate) sums: Sums,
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
    /// `is_odd` returns whether a cell is a word in a column of digits. The second list has the odd rows at the end that are sent.
    pub(crate) fn skipped(self, count: u64, is_odd: impl Fn(usize, &str) -> bool) -> [Vec<(OddRow, usize)>; 2] {
        let OddRows { first, last, mut sums } = self;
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
        let mut sent = Vec::new();
        for (row, after) in last.into_iter().rev().zip(0..) {
            let Some(column) = label(&row).filter(|_| row.row + after + 1 == count) else { break };
            let mut words = row.cells[column].split(|letter: char| !letter.is_alphabetic());
            let is_total = sums.end_with(&row.cells) || words.any(|word| TOTALS.contains(&&*word.to_lowercase()));
            if is_total { &mut totals } else { &mut sent }.insert(0, (row, column));
        }
        skipped.extend(totals);
        [skipped, sent]
    }
}
