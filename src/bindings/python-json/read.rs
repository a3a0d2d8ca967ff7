//! Parses JSON into the same objects that Python's `json.loads` returns.

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyList, PyString};
use strandline_json::{MAX_DEPTH, Reader, Strictness, number};

/// The number of slots in the field name cache, and the maximum length of a cached name in bytes.
const NAME_CACHE_SLOTS: usize = 1024;
const MAX_CACHED_NAME_LEN: usize = 64;

/// A cache of recent field names, indexed by hash. Records repeat their field names, and a reused Python string does
/// not have to be hashed again.
type Names = [Option<(Box<[u8]>, Py<PyString>)>; NAME_CACHE_SLOTS];

static RECENT: Mutex<Names> = Mutex::new([const { None }; NAME_CACHE_SLOTS]);

/// Parses UTF-8 JSON into Python objects. Returns `None` if the JSON is invalid, contains an unpaired surrogate, or is
/// nested too deeply.
pub fn read<'py>(py: Python<'py>, text: &[u8]) -> Option<Bound<'py, PyAny>> {
    // Blocking on the lock could deadlock: the garbage collector may run code that also parses JSON, or that yields to
    // another thread.
    let mut json = Reader::with(text, Strictness::Python);
    let mut names = RECENT.try_lock();
    let parsed = value(py, &mut json, &mut names.as_deref_mut(), 0)?;
    json.end()?;
    Some(parsed)
}

/// Parses the next JSON value. Returns `None` if it is invalid or nested too deeply. `names` caches object keys.
fn value<'py>(
    py: Python<'py>,
    json: &mut Reader<'_>,
    names: &mut Option<&mut Names>,
    depth: usize,
) -> Option<Bound<'py, PyAny>> {
    let first_byte = json.peek()?;
    if depth > MAX_DEPTH {
        return None;
    }

    Some(match first_byte {
        b'"' => PyString::from_bytes(py, &json.string()?).ok()?.into_any(),
        b'{' => {
            let fields = PyDict::new(py);
            let mut has_more = json.open(b'}')?;
            while has_more {
                let name = name(py, &json.name()?, names)?;
                fields.set_item(name, value(py, json, names, depth + 1)?).ok()?;
                has_more = json.more(b'}')?;
            }
            fields.into_any()
        }
        b'[' => {
            let items = PyList::empty(py);
            let mut has_more = json.open(b']')?;
            while has_more {
                items.append(value(py, json, names, depth + 1)?).ok()?;
                has_more = json.more(b']')?;
            }
            items.into_any()
        }
        b'n' => json.literal(b"null").map(|()| py.None().into_bound(py))?,
        b't' => json.literal(b"true").map(|()| PyBool::new(py, true).to_owned().into_any())?,
        b'f' => json.literal(b"false").map(|()| PyBool::new(py, false).to_owned().into_any())?,
        _ => match json.short_integer() {
            Some(number) => PyInt::new(py, number).into_any(),
            None => other_number(py, json.number()?)?,
        },
    })
}

fn other_number<'py>(py: Python<'py>, text: &[u8]) -> Option<Bound<'py, PyAny>> {
    if text.iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9')) {
        return match number::integer(text).and_then(|number| i64::try_from(number).ok()) {
            Some(number) => Some(PyInt::new(py, number).into_any()),
            None => py.get_type::<PyInt>().call1((str::from_utf8(text).ok()?,)).ok(),
        };
    }
    let double = number::nearest(text).or_else(|| str::from_utf8(text).ok()?.parse().ok())?;
    Some(PyFloat::new(py, double).into_any())
}

/// Returns an object key as a Python string. Keys repeat across records, so short ones are kept in a direct-mapped
/// cache.
#[inline]
fn name<'py>(py: Python<'py>, text: &[u8], names: &mut Option<&mut Names>) -> Option<Bound<'py, PyString>> {
    let names = match names {
        Some(names) if text.len() <= MAX_CACHED_NAME_LEN => names,
        _ => return PyString::from_bytes(py, text).ok(),
    };

    let hash = text.iter().fold(0usize, |hash, byte| hash.wrapping_mul(33).wrapping_add(usize::from(*byte)));
    match &mut names[hash % NAME_CACHE_SLOTS] {
        Some((known, name)) if **known == *text => Some(name.bind(py).clone()),
        slot => {
            let name = PyString::from_bytes(py, text).ok()?;
            *slot = Some((text.into(), name.clone().unbind()));
            Some(name)
        }
    }
}
