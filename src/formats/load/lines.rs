//! Reads JSON objects from JSON Lines or from a top-level array. Each object is sent verbatim, except that line breaks
//! are removed.

use std::io::Read;

use arrow_schema::ArrowError;
use strandline_columns::explained;
use strandline_json::raw;

use super::{RecordBatches, batches};
use crate::values::{Found, Values};

/// Returns the records in a UTF-8 source. The field named `key` provides the record key: a string is unquoted, and any
/// other value is used as JSON. With `drops_key`, that field is removed from the values.
pub fn records<'a>(source: Box<dyn Read + 'a>, key: Option<&'a str>, drops_key: bool) -> RecordBatches<'a> {
    let mut values = Values::new(source);
    batches(move |pairs| {
        let Some(Found { line, text }) = values.next().map_err(ArrowError::JsonError)? else { return Ok(false) };
        if !text.starts_with('{') {
            let reason = explained(text.as_bytes(), String::new());
            return Err(ArrowError::JsonError(format!("line {line} is not a JSON object: {reason}")));
        }

        let rest = if drops_key { key.and_then(|name| without(&text, name)) } else { None };
        let key = key.and_then(|name| raw::get(&raw::members(text.as_bytes())?, name)).map(|value| {
            let mut key = Vec::new();
            raw::put_text(value, &mut key);
            String::from_utf8_lossy(&key).into_owned()
        });
        pairs.push(key.as_deref(), rest.as_ref().unwrap_or(&text));
        Ok(true)
    })
}

/// Returns a copy of a JSON object without the fields called `name`.
fn without(object: &str, name: &str) -> Option<String> {
    let mut rest = vec![b'{'];
    for (field_name, value) in raw::members(object.as_bytes())?.into_iter().filter(|(field_name, _)| field_name != name)
    {
        raw::put_name(&mut rest, &field_name);
        rest.extend(value);
    }
    rest.push(b'}');
    String::from_utf8(rest).ok()
}
