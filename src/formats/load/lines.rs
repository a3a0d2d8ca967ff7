//! JSON objects: one per line, or the elements of one list. Each is sent as it is in the file, on one line.

use std::io::Read;

use arrow_schema::ArrowError;
use strandline_columns::explained;
use strandline_json::raw;

use super::{RecordBatches, batches};
use crate::values::{Found, Values};

/// Returns the records of a text in UTF-8. The key is the field with the name `key`: a string without its quotes, any other
/// value as JSON. With `drops_key`, the values lack that field.
pub fn records<'a>(source: Box<dyn Read + 'a>, key: Option<&'a str>, drops_key: bool) -> RecordBatches<'a> {
    let mut values = Values::new(source);
    batches(move |pairs| {
        let Some(Found { line, text }) = values.next().map_err(ArrowError::JsonError)? else { return Ok(false) };
        if !text.starts_with('{') {
            let reason = explained(text.as_bytes(), String::new());
            return Err(ArrowError::JsonError(format!("line {line} is not a JSON object: {reason}")));
        }
        let rest = key.filter(|_| drops_key).and_then(|name| without(&text, name));
        let key = key.and_then(|name| raw::get(&raw::members(text.as_bytes())?, name)).map(|value| {
            let mut key = Vec::new();
            raw::put_text(value, &mut key);
            String::from_utf8_lossy(&key).into_owned()
        });
        pairs.push(key.as_deref(), rest.as_ref().unwrap_or(&text));
        Ok(true)
    })
}

/// Returns a JSON object without its fields of this name.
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
