//! Renders records and rows as text, for the output of `consume`, `scan` and `sql`.

use std::borrow::Cow;

use serde_json::Value;
use strandline_json::raw;

/// Appends a JSON string, or null. Invalid UTF-8 becomes U+FFFD.
pub fn put_json_string(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let text = bytes.map(|bytes| raw::lossy(Cow::Borrowed(bytes)));
    // A string or a null can always be written as JSON.
    let _ = serde_json::to_writer(out, &text);
}

/// Converts JSON Lines to CSV rows.
pub fn csv_rows(lines: &[u8]) -> String {
    let mut csv = String::new();
    for row in parse_rows(lines) {
        let cells: Vec<String> = row.iter().map(|value| csv_quoted(&cell_text(value))).collect();
        csv.push_str(&cells.join(","));
        csv.push('\n');
    }
    csv
}

/// Returns the cells of each JSON line.
pub fn parse_rows(lines: &[u8]) -> Box<dyn Iterator<Item = Vec<Value>> + '_> {
    let rows = lines.split(|byte| *byte == b'\n').filter_map(raw::members);
    let cell = |json| exact(json).unwrap_or_else(|| String::from_utf8_lossy(json).into());
    Box::new(rows.map(move |row| row.into_iter().map(|(_, json)| cell(json)).collect()))
}

/// Parses a JSON value, or returns `None` if it contains a number whose digits would change as a double. Doubles are
/// parsed here because `serde_json` gets the last digit of some of them wrong.
fn exact(json: &[u8]) -> Option<Value> {
    let digits = |number: &str| {
        let all_digits: String =
            number.chars().take_while(|character| *character != 'e').filter(char::is_ascii_digit).collect();
        all_digits.trim_matches('0').to_owned()
    };

    match json.first()? {
        b'{' => raw::members(json)?.into_iter().map(|(name, part)| Some((name, exact(part)?))).collect(),
        b'[' => raw::items(json)?.into_iter().map(exact).collect(),
        _ => match serde_json::from_slice(json).ok()? {
            Value::Number(number) if number.is_f64() => {
                let text = str::from_utf8(json).ok()?;
                Some(Value::from(text.parse::<f64>().ok()?)).filter(|value| digits(&value.to_string()) == digits(text))
            }
            value => Some(value),
        },
    }
}

/// Formats a value as a CSV cell: null becomes an empty cell, and a nested value becomes JSON.
pub fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns a CSV cell, with quotes if it needs them.
pub fn csv_quoted(text: &str) -> String {
    if text.contains([',', '"', '\n', '\r']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.to_owned() }
}
