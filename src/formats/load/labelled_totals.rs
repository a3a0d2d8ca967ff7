//! Detects totals at the end of a table whose label, such as "Total", is in a text column.
//!
//! There, the label alone may be data, such as a company's name. The row is a total only if one of its numbers is also the
//! sum of the column above, and no row with a number follows.

use super::cells::starts_with_digit;
use super::odd_rows::{OddRow, Outlier, Sums, is_total_label};

/// The fewest rows that a total can add up.
const MIN_ROWS: u64 = 2;

/// The totals since the last data row.
#[derive(Debug, Default)]
pub(crate) struct LabelledTotals(Vec<Outlier>);

impl LabelledTotals {
    /// Examines a row. `sums` must cover the rows above it.
    pub(crate) fn observe<'a>(
        &mut self,
        row: u64,
        line: u64,
        cells: impl Iterator<Item = &'a str> + Clone,
        sums: &Sums,
    ) {
        let label = cells.clone().enumerate().find(|(_, cell)| !cell.is_empty());
        // The sums include the totals above, such as a subtotal that precedes a grand total.
        let multiple = 1 + self.0.len();
        if let Some((column, label)) = label
            && row >= MIN_ROWS
            && is_total_label(label)
            && cells.clone().enumerate().any(|(column, cell)| sums.is_multiple_of(column, cell, multiple))
        {
            let cells = cells.map(str::to_owned).collect();
            self.0.push(Outlier { row: OddRow { row, line, cells }, column });
        } else if !self.0.is_empty() && cells.into_iter().any(starts_with_digit) {
            self.0.clear();
        }
    }

    pub(crate) fn into_rows(self) -> Vec<Outlier> {
        self.0
    }
}
