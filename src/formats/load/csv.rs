//! Reads CSV files, including the dialects that spreadsheets write.
//!
//! Each row becomes a JSON object: `{"id":7,"name":"Ann"}`. A column is numeric only if all its cells are numbers, and
//! numbers keep their original digits. Dates remain text. Empty cells, and cells omitted at the end of a row, become
//! null. Non-data rows are skipped with a notice: a title above the header, units below it, rows of empty cells,
//! trailing totals, and a Markdown code fence.

mod separator;

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::io::{Chain, Cursor, Read};

use arrow_schema::ArrowError;
use strandline_json::{raw, write};

use self::separator::{find_separator, is_spaced, score_separator};
use super::InputError;
use super::cells::{MissingValues, Odd, Seen, Type, boolean, is_missing, trimmed};
use super::fence::Fence;
use super::labelled_totals::LabelledTotals;
pub use super::numbers::DecimalSeparator;
use super::odd_rows::{OddRows, Outlier, Outliers};
use super::padding::Unpadded;
use super::{RecordBatches, batches};

/// The number of leading bytes used to detect a file's separator and header.
const SAMPLE_BYTES: u64 = 64 << 10;

/// User-specified options for reading a CSV file. Unset options are detected from the content.
#[derive(Debug, Clone, Default)]
pub struct CsvOptions {
    /// The separator between cells.
    pub separator: Option<u8>,
    /// The decimal separator.
    pub decimal: Option<DecimalSeparator>,
    /// The line number of the header, or 0 if there is no header.
    pub header: Option<u64>,
    /// The column to use as the record key.
    pub key: Option<String>,
    /// Whether to omit the key column from the record values.
    pub drops_key: bool,
    /// The columns to read as text, regardless of their content.
    pub text_columns: Vec<String>,
    /// The number of trailing rows to skip. By default, only rows detected as totals are skipped.
    pub skip_footer: Option<u64>,
    /// The names of the declared schema's text fields.
    pub declared_text_fields: Vec<String>,
    /// The names of the declared schema's numeric and boolean fields.
    pub declared_number_fields: Vec<String>,
    /// The names of all the declared schema's fields. A column that matches a field case-insensitively is renamed to
    /// that field.
    pub fields: Vec<String>,
}

/// Returns the field that matches a column name case-insensitively, if the match is unique among both fields and
/// columns. Otherwise returns the column name unchanged.
fn field_name<'a>(name: &'a str, columns: &[String], fields: &'a [String]) -> &'a str {
    let letters = name.to_lowercase();
    let is_alike = |other: &&String| other.to_lowercase() == letters;
    let mut alike = fields.iter().filter(is_alike);
    match (alike.next(), alike.next()) {
        (Some(field), None) if columns.iter().filter(is_alike).count() == 1 => field,
        _ => name,
    }
}

/// A CSV file that has been fully validated, with its inferred column types.
#[derive(Debug)]
pub struct Csv {
    separator: u8,
    /// The number of non-empty rows before the first record.
    rows_above_records: usize,
    /// The name and type of each column, or `None` for a column that is omitted from the values.
    columns: Vec<Option<(String, Type)>>,
    key: Option<usize>,
    /// The indexes of the non-data rows after the header, such as units and totals.
    skipped_rows: BTreeSet<u64>,
    /// The number of rows between the header and the footer.
    row_count: u64,
    /// Messages for the user: lines that were skipped, and columns that stay text.
    pub notices: Vec<String>,
}

/// A complete file: the sample that was already read, the rest of the source, and a final newline.
type Whole<R> = Chain<Chain<Cursor<Vec<u8>>, R>, &'static [u8]>;

/// The empty rows that were skipped after the header.
#[derive(Clone, Copy)]
struct EmptyRows {
    first_line: u64,
    count: u64,
}

/// A row reader that skips a leading `sep=` line.
struct Rows<R> {
    reader: csv::Reader<Unpadded<Whole<R>>>,
    separator: u8,
    /// The number of cells per row, estimated from the sample.
    width: usize,
    /// The number of leading lines that were removed before parsing.
    removed_lines: u64,
    record: csv::StringRecord,
    line: u64,
    /// The number of the first line after the current row.
    next_line: u64,
    /// Whether the last cell of the current row spans several lines.
    ends_with_lines: bool,
    /// Whether `next` must return the same row again.
    repeats_row: bool,
    /// The number of columns, or 0 until the header has been read.
    columns: usize,
    empty_rows: Option<EmptyRows>,
    /// The Markdown code fence above the header, if there is one.
    fence: Option<Fence>,
}

impl<R: Read> Rows<R> {
    fn new(mut source: R, separator: Option<u8>) -> Result<Rows<R>, String> {
        let mut beginning = Vec::new();
        source.by_ref().take(SAMPLE_BYTES).read_to_end(&mut beginning).map_err(|error| error.to_string())?;

        // Excel reads and writes a first line such as `sep=;`.
        let declared = match &beginning[..] {
            [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', declared, b'\r' | b'\n', ..] => Some(*declared),
            _ => None,
        };
        let mut removed_lines = 0;
        if declared.is_some() {
            let end = beginning.iter().position(|byte| *byte == b'\n').map_or(beginning.len(), |end| end + 1);
            beginning.drain(..end);
            removed_lines = 1;
        }

        let separator = match separator.or(declared) {
            Some(separator) => separator,
            None => find_separator(&beginning)?,
        };

        let width = score_separator(&beginning, separator).map_or(1, |split| split.width);
        let trim = if is_spaced(&beginning, separator) { csv::Trim::All } else { csv::Trim::None };
        let reader = csv::ReaderBuilder::new()
            .delimiter(separator)
            .has_headers(false)
            .flexible(true)
            .trim(trim)
            // Append a newline so that the last row is terminated too, which line counting relies on.
            .from_reader(Unpadded::new(Cursor::new(beginning).chain(source).chain(&b"\n"[..]), separator));
        Ok(Rows {
            reader,
            separator,
            width,
            removed_lines,
            record: csv::StringRecord::new(),
            line: 0,
            next_line: 0,
            ends_with_lines: false,
            repeats_row: false,
            columns: 0,
            empty_rows: None,
            fence: None,
        })
    }

    /// Advances to the next non-empty row. Returns `false` at the end of the file.
    fn next(&mut self) -> Result<bool, String> {
        if std::mem::take(&mut self.repeats_row) {
            return Ok(true);
        }

        while self.reader.read_record(&mut self.record).map_err(|error| error.to_string())? {
            // The record's own position precedes any skipped empty lines, so count back from the reader's position: one
            // newline ends the row, and cells may contain more.
            let inner_newlines = memchr::memchr_iter(b'\n', self.record.as_slice().as_bytes()).count() as u64;
            self.line = self.reader.position().line().saturating_sub(inner_newlines + 1) + self.removed_lines;
            self.ends_with_lines = inner_newlines > 0 && self.cells().last().is_some_and(|cell| cell.contains('\n'));

            // In a single-column file, an empty line may be a missing value, and `""` certainly is one.
            if self.columns == 1 && self.line > self.next_line {
                self.empty_rows.get_or_insert(EmptyRows { first_line: self.next_line, count: 0 }).count +=
                    self.line - self.next_line;
            }
            self.next_line = self.line + inner_newlines + 1;

            if self.cells().any(|cell| !cell.is_empty()) || self.columns == 1 && self.record.len() == 1 {
                return Ok(true);
            }
            if self.columns > 0 && self.record.len() > 1 {
                self.empty_rows.get_or_insert(EmptyRows { first_line: self.line, count: 0 }).count += 1;
            }
        }

        if self.ends_with_lines && self.reader.get_ref().lacks_closing_mark() {
            // The unterminated row had no newline of its own, so its line number is one too low.
            let line = self.line + 1;
            return Err(format!(
                "line {line} has a quotation mark that is never closed, so all later lines would be in its cell: close \
                 it, or remove it"
            ));
        }
        Ok(false)
    }

    /// Checks that the current row has no values beyond the first `columns` cells.
    fn check(&self, columns: usize) -> Result<(), String> {
        let cells = self.record.len();
        if cells <= columns || self.cells().skip(columns).all(str::is_empty) {
            return Ok(());
        }
        let counted = |count, what| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        Err(format!(
            "line {} has {}, but the table has {}: quote values that contain {:?}",
            self.line,
            counted(cells, "cell"),
            counted(columns, "column"),
            char::from(self.separator)
        ))
    }

    fn cells(&self) -> impl Iterator<Item = &str> + Clone {
        self.record.iter().map(trimmed)
    }
}

impl Csv {
    /// Validates an entire UTF-8 CSV file, and infers its column types.
    ///
    /// # Errors
    /// Returns a message with the line number and a suggested fix if the file is not a valid table.
    pub fn inspect(source: Box<dyn Read + '_>, options: &CsvOptions) -> Result<Csv, InputError> {
        let mut rows = Rows::new(source, options.separator)?;
        let mut notices = Vec::new();
        let Header { names: header_names, rows_above_records } = header(&mut rows, options.header, &mut notices)?;

        let as_field = |name: &String| field_name(name, &header_names, &options.fields).to_owned();
        let names: Vec<String> = header_names.iter().map(as_field).collect();
        let key = options.key.as_ref().map(as_field);
        let options =
            &CsvOptions { key, text_columns: options.text_columns.iter().map(as_field).collect(), ..options.clone() };
        if let Some(unknown) = options.text_columns.iter().find(|name| !names.contains(name)) {
            return Err(InputError(format!("it has no column {unknown:?}: its columns are {}", names.join(", "))));
        }

        let Survey { columns: mut seen, odd_rows, labelled_totals, row_count } =
            survey(&mut rows, &names, options, &mut notices)?;
        add_row_notices(&rows, &mut notices);
        let mut skipped_rows = skip_non_data_rows(odd_rows, row_count, &names, &mut seen, options, &mut notices);
        for Outlier { row, column } in labelled_totals.into_rows() {
            let is_wanted = options.skip_footer.is_some() || options.text_columns.contains(&names[column]);
            if !is_wanted && skipped_rows.insert(row.row) {
                notices.push(format!(
                    "line {} is not sent: it has {:?} in column {:?}, and the sum of another column; use \
                     --skip-footer 0 to send it",
                    row.line, row.cells[column], names[column]
                ));
                row.cells.iter().enumerate().for_each(|(index, cell)| seen[index].remove(cell, row.row));
            }
        }

        let file_decimal = file_decimal(&seen);
        let mut columns = Vec::new();
        for (name, seen) in names.into_iter().zip(&seen) {
            columns.push(typed_column(name, seen, file_decimal, options, &mut notices));
        }

        let key = options.key.as_ref().map(|key| key_index(&columns, key)).transpose()?;
        if let Some(key) = key
            && options.drops_key
        {
            columns[key] = None;
        }

        Ok(Csv { separator: rows.separator, rows_above_records, key, columns, skipped_rows, row_count, notices })
    }

    /// Returns the number of records.
    pub fn record_count(&self) -> u64 {
        self.row_count - self.skipped_rows.len() as u64
    }

    /// Reads the same file again, and returns its records.
    ///
    /// # Errors
    /// Fails if the source cannot be read.
    pub fn records<'a>(&'a self, source: Box<dyn Read + 'a>) -> Result<RecordBatches<'a>, InputError> {
        let mut rows = Rows::new(source, Some(self.separator))?;
        for _ in 0..self.rows_above_records {
            rows.next()?;
        }
        rows.columns = self.columns.len();

        let fields = self.json_fields();
        let mut row = 0;
        let mut json = Vec::new();
        Ok(batches(move |pairs| {
            let has_row = row < self.row_count && rows.next().map_err(ArrowError::CsvError)?;
            if has_row && !self.skipped_rows.contains(&row) {
                write_row(&fields, &rows.record, &mut json);
                let key = self.key.and_then(|key| rows.record.get(key)).filter(|key| !key.trim().is_empty());
                pairs.push(key, &raw::lossy(Cow::Borrowed(&json)));
            }
            row += 1;
            Ok(has_row)
        }))
    }

    fn json_fields(&self) -> Vec<JsonField> {
        let mut fields = Vec::new();
        for (index, column) in self.columns.iter().enumerate() {
            let Some((name, kind)) = column else { continue };
            let mut prefix = if fields.is_empty() { Vec::new() } else { vec![b','] };
            write::text(name, &mut prefix);
            prefix.push(b':');
            fields.push(JsonField { column: index, prefix, kind: *kind });
        }
        fields
    }
}

/// A column that is written as a field of the JSON value.
struct JsonField {
    column: usize,
    /// The bytes before the value, such as `,"price":`.
    prefix: Vec<u8>,
    kind: Type,
}

/// Writes a row as a JSON object.
fn write_row(fields: &[JsonField], cells: &csv::StringRecord, json: &mut Vec<u8>) {
    json.clear();
    json.push(b'{');
    for field in fields {
        let cell = cells.get(field.column).unwrap_or_default();
        json.extend_from_slice(&field.prefix);
        match (field.kind, trimmed(cell)) {
            (_, "") => json.extend_from_slice(b"null"),
            (Type::Number(decimal), cell) => match decimal.number(cell) {
                Some(number) => json.extend_from_slice(number.as_bytes()),
                None if is_missing(cell) || boolean(cell).is_some() => write_boolean(boolean(cell), json),
                None => write::text(cell, json),
            },
            (Type::Boolean, cell) => write_boolean(boolean(cell), json),
            (Type::Text, _) => write::text(cell, json),
        }
    }
    json.push(b'}');
}

fn write_boolean(value: Option<bool>, json: &mut Vec<u8>) {
    let literal = match value {
        Some(true) => "true",
        Some(false) => "false",
        None => "null",
    };
    json.extend_from_slice(literal.as_bytes());
}

struct Header {
    /// The column names, which are empty for unnamed columns.
    names: Vec<String>,
    /// The number of non-empty rows before the first record.
    rows_above_records: usize,
}

/// Reads the header. `header_line` is the header's line number, or 0 if there is no header.
fn header<R: Read>(rows: &mut Rows<R>, header_line: Option<u64>, notices: &mut Vec<String>) -> Result<Header, String> {
    let mut rows_above_records = 0;
    while rows.next()? {
        if let Some(fence) = Fence::opening(&rows.record)
            && header_line != Some(rows.line)
        {
            notices.push(format!("line {} opens a Markdown code block: it is not sent", rows.line));
            rows.fence = Some(fence);
            rows_above_records += 1;
            continue;
        }

        if header_line == Some(0) {
            let names = (1..=rows.record.len()).map(|number| format!("column{number}")).collect();
            rows.repeats_row = true;
            return Ok(Header { names, rows_above_records });
        }

        rows_above_records += 1;
        let line = rows.line;
        let mut cells = rows.cells();
        if header_line.is_some_and(|header_line| line < header_line) {
            continue;
        }

        let first = cells.next().unwrap_or_default();
        if header_line.is_none() && rows.width > 1 && !first.is_empty() && cells.all(str::is_empty) {
            notices.push(format!("line {line} ({first:?}) is above the header: it is not sent"));
            continue;
        }

        let is_number =
            |cell: &str| DecimalSeparator::Point.number(cell).or(DecimalSeparator::Comma.number(cell)).is_some();
        if header_line.is_none() && rows.cells().all(is_number) {
            return Err(format!(
                "line {line} has numbers instead of column names: set --header to the header line, or to 0 if there \
                 is none"
            ));
        }

        let mut names: Vec<String> = rows.cells().map(str::to_owned).collect();
        if names[0].is_empty() {
            // Tools that write row numbers leave that column unnamed.
            names[0] = "column1".to_owned();
        }

        let duplicate =
            names.iter().enumerate().find(|(index, name)| !name.is_empty() && names[..*index].contains(name));
        if let Some((_, name)) = duplicate {
            return Err(format!("line {line} has two columns with the name {name:?}: rename one of them"));
        }
        return Ok(Header { names, rows_above_records });
    }
    Err("it has no header line".to_owned())
}

/// What one pass over the rows below the header found.
struct Survey {
    /// The kinds of cells in each column.
    columns: Vec<Seen>,
    /// The rows that may be units or totals.
    odd_rows: OddRows,
    labelled_totals: LabelledTotals,
    /// The number of rows between the header and the footer.
    row_count: u64,
}

/// Reads and validates all rows below the header.
fn survey<R: Read>(
    rows: &mut Rows<R>,
    names: &[String],
    options: &CsvOptions,
    notices: &mut Vec<String>,
) -> Result<Survey, String> {
    let mut seen = vec![Seen::default(); names.len()];
    let mut odd_rows = OddRows::default();
    let mut labelled_totals = LabelledTotals::default();
    let mut row_count = 0;
    rows.columns = names.len();

    // Delay each row until it is known to be above the footer, because footer rows may contain anything.
    let footer = options.skip_footer.unwrap_or(0);
    let mut delayed = VecDeque::new();
    let mut closing_fence = None;
    while rows.next()? {
        if footer > 0 {
            delayed.push_back((rows.record.clone(), rows.line));
            if delayed.len() as u64 <= footer {
                continue;
            }
            let Some((record, line)) = delayed.pop_front() else { continue };
            rows.record = record;
            rows.line = line;
        }

        if let Some(fence_line) = closing_fence {
            return Err(format!(
                "line {} follows the end of the Markdown code block in line {fence_line}: remove the text after \
                     the table",
                rows.line
            ));
        }
        if rows.fence.is_some_and(|fence| fence.is_closed_by(&rows.record)) {
            notices.push(format!("line {} closes a Markdown code block: it is not sent", rows.line));
            closing_fence = Some(rows.line);
            continue;
        }

        rows.check(names.len())?;
        labelled_totals.observe(row_count, rows.line, rows.cells().take(names.len()), &odd_rows.sums);
        // An odd row has a word in a column of numbers, so it may be a unit or total row.
        let mut is_odd = false;
        for (index, cell) in rows.cells().enumerate().filter(|(_, cell)| !cell.is_empty()) {
            if names[index].is_empty() {
                let number = index + 1;
                let line = rows.line;
                return Err(format!(
                    "column {number} has a value ({cell:?} in line {line}) but no name: name it, or set --header \
                         to the header line"
                ));
            }
            is_odd |= seen[index].observe(cell, row_count, rows.line);
            odd_rows.sums.add(index, cell, 1.0);
        }

        if is_odd || (row_count == 0 && rows.cells().all(|cell| cell.is_empty() || is_missing(cell))) {
            odd_rows.add(row_count, rows.line, rows.cells().take(names.len()));
        }
        row_count += 1;
    }

    Ok(Survey { columns: seen, odd_rows, labelled_totals, row_count })
}

/// Reports the stray quotation marks and empty rows that the reader passed.
fn add_row_notices<R: Read>(rows: &Rows<R>, notices: &mut Vec<String>) {
    if let Some(line) = rows.reader.get_ref().stray_quote_line.map(|line| line + rows.removed_lines) {
        notices.push(format!(
            "line {line} has text after a closing quotation mark. Both marks are dropped, and all lines between \
                 them become one cell: quote the entire cell, and double the marks within it"
        ));
    }
    if let Some(EmptyRows { first_line: line, count }) = rows.empty_rows {
        let others = if count == 1 { String::new() } else { format!(" (and {} more)", count - 1) };
        notices.push(format!("line {line}{others} is not sent: it has no values"));
    }
}

/// Returns the indexes of the unit and total rows, and removes their cells from `seen`.
fn skip_non_data_rows(
    odd: OddRows,
    count: u64,
    names: &[String],
    seen: &mut [Seen],
    options: &CsvOptions,
    notices: &mut Vec<String>,
) -> BTreeSet<u64> {
    let is_text = |index: usize| options.text_columns.contains(&names[index]);
    let is_odd = |index: usize, cell: &str| !is_text(index) && seen[index].is_odd(cell);
    // With `skip_footer`, pass an impossibly large row count, so that no row is detected as a trailing total.
    let Outliers { mut skipped, sent } =
        odd.outliers(if options.skip_footer.is_some() { u64::MAX } else { count }, is_odd);

    // If the column contains other words too, then words are normal there, and the row is kept.
    let count_words = |rows: &[Outlier], column: usize| {
        rows.iter().filter(|Outlier { row, .. }| row.cells.get(column).is_some_and(|cell| is_odd(column, cell))).count()
            as u64
    };
    while let Some(position) = skipped.iter().position(|Outlier { column, .. }| {
        count_words(&skipped, *column) + count_words(&sent, *column) < seen[*column].words()
    }) {
        skipped.remove(position);
    }

    // Warn about a trailing row that is sent although it contains the column's only words.
    if let Some(Outlier { row, column }) = sent.first().filter(|Outlier { column, .. }| {
        count_words(&skipped, *column) + count_words(&sent, *column) == seen[*column].words()
    }) {
        let line = row.line;
        let cell = &row.cells[*column];
        let name = &names[*column];
        let skipped_rows = skipped.iter().map(|outlier| outlier.row.row).filter(|index| *index >= 2);
        let first = skipped_rows.chain([row.row]).min().unwrap_or_default();
        notices.push(format!(
            "line {line} is sent, although it has {cell:?} in column {name:?}, whose other cells begin with \
                 digits; use --skip-footer {} to skip trailing rows",
            count - first
        ));
    }

    for Outlier { row, column } in &skipped {
        let line = row.line;
        let cell = &row.cells[*column];
        let name = &names[*column];
        notices.push(format!(
            "line {line} is not sent: it has {cell:?} in column {name:?}, whose other cells begin with digits; \
                 use --text {name:?} to send it"
        ));
        row.cells.iter().enumerate().for_each(|(index, cell)| seen[index].remove(cell, row.row));
    }

    skipped.into_iter().map(|outlier| outlier.row.row).collect()
}

/// Returns the file's decimal separator, if some column reveals it and no other column contradicts it.
fn file_decimal(seen: &[Seen]) -> Option<DecimalSeparator> {
    let reveals = |sign| seen.iter().any(|seen| seen.decimal() == Some(sign));
    match (reveals(DecimalSeparator::Point), reveals(DecimalSeparator::Comma)) {
        (true, false) => Some(DecimalSeparator::Point),
        (false, true) => Some(DecimalSeparator::Comma),
        _ => None,
    }
}

/// Returns a column's name and inferred type, or `None` if the column is omitted from the values.
fn typed_column(
    name: String,
    seen: &Seen,
    file_decimal: Option<DecimalSeparator>,
    options: &CsvOptions,
    notices: &mut Vec<String>,
) -> Option<(String, Type)> {
    if options.text_columns.contains(&name) || options.declared_text_fields.contains(&name) {
        return Some((name, Type::Text));
    }

    let fall_back_to_text = || {
        let cell = seen.ambiguous_number.as_deref().unwrap_or_default();
        let read = |decimal: DecimalSeparator| decimal.number(cell).unwrap_or_default();
        let point = read(DecimalSeparator::Point);
        let comma = read(DecimalSeparator::Comma);
        notices.push(format!(
            "column {name:?} is sent as text: {cell} may be {point} or {comma}; use --decimal to parse it as \
                     a number"
        ));
        Type::Text
    };

    let kind = match seen.kind(options.decimal, file_decimal) {
        // Parse the column as numbers anyway, so that the schema rejects only the non-numeric cells.
        Some(Type::Text) if options.declared_number_fields.contains(&name) => {
            Type::Number(options.decimal.or(file_decimal).unwrap_or(DecimalSeparator::Point))
        }
        kind => kind.unwrap_or_else(fall_back_to_text),
    };

    if let (Type::Text, Some(Odd { line, cell, .. })) = (kind, seen.first_outlier()) {
        notices.push(format!("column {name:?} is sent as text: {cell:?} in line {line} is not a number"));
    }
    if let (Type::Number(_) | Type::Boolean, Some(MissingValues { first, others })) = (kind, seen.missing()) {
        let Odd { line, cell, .. } = first;
        let others = if others == 0 { String::new() } else { format!(" (and {others} more)") };
        notices.push(format!(
            "column {name:?}: {cell:?} in line {line}{others} is sent as null; use --text {name:?} to keep \
                     the text"
        ));
    }

    (!name.is_empty()).then_some((name, kind))
}

/// Returns the index of the column named `key`.
fn key_index(columns: &[Option<(String, Type)>], key: &str) -> Result<usize, String> {
    let index = columns.iter().position(|column| column.as_ref().is_some_and(|(name, _)| name == key));
    index.ok_or_else(|| {
        let names: Vec<&str> = columns.iter().flatten().map(|(name, _)| name.as_str()).collect();
        format!("it has no column {key:?}: its columns are {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests;
