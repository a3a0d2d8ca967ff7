//! Tabular output: an aligned text table, or one JSON object per row.

use serde_json::Value;
use strandline_common::text::escape_controls;
use unicode_width::UnicodeWidthStr;

use super::Failure;
use super::output::Output;

/// The space between columns.
const GAP: &str = "  ";
/// The end of a truncated cell.
const ELLIPSIS: &str = "...";

/// Rows under named columns. A column is `log_end_offset` in JSON and `LOG-END-OFFSET` in the table.
#[derive(Debug)]
pub(super) struct Table {
    columns: Vec<String>,
    /// The column headings of the text table.
    headings: Vec<String>,
    rows: Vec<Vec<Value>>,
}

impl Table {
    /// Creates a table without rows.
    pub(super) fn new(columns: &[&str]) -> Table {
        let headings = columns.iter().map(|column| column.to_uppercase().replace('_', "-")).collect();
        Table { headings, ..Table::verbatim(columns) }
    }

    /// Creates a table whose headings are the column names as given, for names that the user chose.
    pub(super) fn verbatim(columns: &[&str]) -> Table {
        let columns: Vec<String> = columns.iter().map(|column| (*column).to_owned()).collect();
        let headings = columns.iter().map(|column| escape_controls(column, &[])).collect();
        Table { headings, columns, rows: Vec::new() }
    }

    /// Adds a row: a value for each column, which may be null.
    pub(super) fn row(&mut self, values: impl IntoIterator<Item = Value>) {
        let row: Vec<Value> = values.into_iter().collect();
        debug_assert_eq!(row.len(), self.columns.len());
        self.rows.push(row);
    }

    /// Narrows the text table to `limit` characters: omits `optional` columns in order, then truncates the longest texts.
    pub(super) fn fit(&mut self, limit: usize, optional: &[&str]) {
        for name in optional {
            if self.line_width() > limit
                && let Some(index) = self.columns.iter().position(|column| column == name)
            {
                self.columns.remove(index);
                self.headings.remove(index);
                for row in &mut self.rows {
                    row.remove(index);
                }
            }
        }

        let mut cell_limit = self.widths().into_iter().max().unwrap_or(0);
        // A truncated cell keeps at least one character before the ellipsis.
        while self.line_width() > limit && cell_limit > ELLIPSIS.len() + 1 {
            cell_limit -= 1;
            for cell in self.rows.iter_mut().flatten() {
                if let Value::String(text) = cell
                    && text.chars().count() > cell_limit
                {
                    *text = text.chars().take(cell_limit - ELLIPSIS.len()).chain(ELLIPSIS.chars()).collect();
                }
            }
        }
    }

    fn widths(&self) -> Vec<usize> {
        let mut widths: Vec<usize> = self.headings.iter().map(|head| head.width()).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell_text(cell).width().max(*width);
            }
        }
        widths
    }

    fn line_width(&self) -> usize {
        self.widths().iter().sum::<usize>() + GAP.len() * self.headings.len().saturating_sub(1)
    }

    /// Writes the table, as JSON or as text.
    pub(super) fn write(&self, output: &mut Output, json: bool) -> Result<(), Failure> {
        if json { self.write_json(output) } else { self.write_text(output) }
    }

    /// Writes the table only if it has rows, for commands that may have failed.
    pub(super) fn write_rows(&self, output: &mut Output, json: bool) -> Result<(), Failure> {
        if self.rows.is_empty() { Ok(()) } else { self.write(output, json) }
    }

    pub(super) fn write_json(&self, output: &mut Output) -> Result<(), Failure> {
        for row in &self.rows {
            for (index, (column, value)) in self.columns.iter().zip(row).enumerate() {
                let open = if index == 0 { '{' } else { ',' };
                write!(output, "{open}\"{column}\":{value}")?;
            }
            output.bytes(b"}\n")?;
        }
        Ok(())
    }

    pub(super) fn write_text(&self, output: &mut Output) -> Result<(), Failure> {
        let heads = &self.headings;
        let rows: Vec<Vec<String>> = self.rows.iter().map(|row| row.iter().map(cell_text).collect()).collect();
        let widths = self.widths();

        // Numbers are aligned to the right, so that they are easy to compare.
        let has_only_numbers = |column: usize| {
            let mut cells = self.rows.iter().map(|row| &row[column]).filter(|cell| !cell.is_null()).peekable();
            cells.peek().is_some() && cells.all(Value::is_number)
        };
        let is_numeric: Vec<bool> = (0..heads.len()).map(has_only_numbers).collect();

        for row in std::iter::once(heads).chain(&rows) {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                let gap = if column == 0 { "" } else { GAP };
                let padding = " ".repeat(widths[column] - cell.width());
                line.extend(if is_numeric[column] { [gap, &padding, cell] } else { [gap, cell, &padding] });
            }
            writeln!(output, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// Returns the text of a value in a table's cell.
pub(super) fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => escape_controls(text, &[]),
        Value::Array(items) => items.iter().map(cell_text).collect::<Vec<_>>().join(","),
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| format!("{key}={}", cell_text(value))).collect::<Vec<_>>().join(",")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::tests::Shared;

    fn written(json: bool) -> String {
        let mut table = Table::new(&["topic", "high_watermark", "replicas", "configs"]);
        table.row([json!("flights"), json!(336_776), json!([1, 2]), json!({"a": 1, "b": "x"})]);
        table.row([json!("é"), Value::Null, json!([]), Value::Null]);
        let shared = Shared::default();
        let mut output = Output::to(shared.clone());
        table.write(&mut output, json).unwrap();
        output.flush().unwrap();
        String::from_utf8(shared.taken()).unwrap()
    }

    #[test]
    fn a_table_is_aligned_with_numbers_on_the_right() {
        insta::assert_snapshot!(written(false), @r"
        TOPIC    HIGH-WATERMARK  REPLICAS  CONFIGS
        flights          336776  1,2       a=1,b=x
        é                     -            -
        ");
    }

    #[test]
    fn json_rows_are_objects_with_keys_in_column_order() {
        insta::assert_snapshot!(written(true), @r#"
        {"topic":"flights","high_watermark":336776,"replicas":[1,2],"configs":{"a":1,"b":"x"}}
        {"topic":"é","high_watermark":null,"replicas":[],"configs":null}
        "#);
    }
}
