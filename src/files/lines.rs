//! JSON objects: one per line, or the elements of one list. Each is sent as it is in the file, on one line.

use std::io::Read;

use arrow_array::RecordBatch;
use arrow_schema::ArrowError;
use strandline_columns::explained;
use strandline_json::raw;

use crate::Pairs;
use crate::values::{Found, Values};

/// The records of a file of JSON objects.
pub struct Lines<R> {
    values: Values<R>,
    /// The field whose value is the key.
    key: Option<String>,
    /// Whether the values lack that field.
    drops_key: bool,
    ended: bool,
}

impl<R: Read> Lines<R> {
    /// Reads text in UTF-8. The key is the field with this name: a string without its quotes, any other value as JSON.
    pub fn new(source: R, key: Option<&str>, drops_key: bool) -> Lines<R> {
        Lines { values: Values::new(source), key: key.map(str::to_owned), drops_key, ended: false }
    }

    fn read(&mut self) -> Result<Option<RecordBatch>, String> {
        let mut pairs = Pairs::default();
        while !pairs.is_full()
            && let Some(Found { line, text }) = self.values.next()?
        {
            if !text.starts_with('{') {
                return Err(format!("line {line} is not a JSON object: {}", explained(text.as_bytes(), String::new())));
            }
            let key = self.key.as_ref().and_then(|name| raw::get(&raw::members(text.as_bytes())?, name)).map(|value| {
                let mut key = Vec::new();
                raw::put_text(value, &mut key);
                String::from_utf8_lossy(&key).into_owned()
            });
            let rest = self.key.as_ref().filter(|_| self.drops_key).and_then(|name| without(&text, name));
            pairs.push(key.as_deref(), rest.as_ref().unwrap_or(&text));
        }
        pairs.take().transpose().map_err(|error| error.to_string())
    }
}

/// Returns a JSON object without its fields of this name.
fn without(object: &str, name: &str) -> Option<String> {
    let mut rest = vec![b'{'];
    for (own, value) in raw::members(object.as_bytes())?.into_iter().filter(|(own, _)| own != name) {
        raw::put_name(&mut rest, &own);
        rest.extend(value);
    }
    rest.push(b'}');
    String::from_utf8(rest).ok()
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.read();
        self.ended = !matches!(next, Ok(Some(_)));
        next.map_err(ArrowError::JsonError).transpose()
    }
}

impl<R> std::fmt::Debug for Lines<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lines").field("key", &self.key).finish_non_exhaustive()
    }
}
