//! Caches the schemas that `Message.decode` is given, so that each is parsed once.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_codecs::plain::PlainSchema;
use strandline_python_scan::plain::SchemaArgument;

/// An application may create a new schema object for every call.
const MAX_CACHED_SCHEMAS: usize = 32;

struct Entry {
    schema: Py<PyAny>,
    format: Option<String>,
    parsed: Arc<PlainSchema>,
}

/// Locked only with the GIL, so a forked child never inherits a held lock.
static CACHE: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

/// Returns the parsed form of a schema argument.
pub(crate) fn parse_cached<'py>(
    schema: &Bound<'py, PyAny>,
    format: Option<&Bound<'py, PyString>>,
) -> PyResult<Arc<PlainSchema>> {
    let format_name = format.map(|format| format.to_str()).transpose()?;
    let is_same = |entry: &&Entry| entry.schema.is(schema) && entry.format.as_deref() == format_name;
    if let Some(entry) = CACHE.lock().iter().rfind(is_same) {
        return Ok(entry.parsed.clone());
    }

    let is_key = false;
    let Some(parsed) = SchemaArgument::parse(schema.py(), format, Some(schema), is_key)?.plain.map(Arc::new) else {
        return Err(PyTypeError::new_err(
            "schema must be a generated Protobuf class, .proto source or an Avro schema: to use a model or an Arrow \
             schema, also pass format=\"plain-avro\" or \"plain-protobuf\"",
        ));
    };

    let entry =
        Entry { schema: schema.clone().unbind(), format: format_name.map(str::to_owned), parsed: parsed.clone() };
    let mut cache = CACHE.lock();
    cache.push(entry);
    let evicted = (cache.len() > MAX_CACHED_SCHEMAS).then(|| cache.remove(0));
    // Dropping an object may run Python code, so it happens after the lock is released.
    drop(cache);
    drop(evicted);
    Ok(parsed)
}
