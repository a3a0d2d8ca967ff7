//! Writes Python's objects as JSON. `plain` in `python/strandline/_sending/reduction.py` reduces other types to those that are known here.

use pyo3::exceptions::{PyRecursionError, PyValueError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple, PyType};
use strandline_json::write::{self, Options, Style};
use strandline_json::{MAX_DEPTH, time};
use strandline_python_names as names;

static DATE: PyOnceLock<Py<PyType>> = PyOnceLock::new();
static DATETIME: PyOnceLock<Py<PyType>> = PyOnceLock::new();
static UTC: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Returns an object as JSON.
///
/// # Errors
/// `TypeError` for an object that JSON lacks, and `RecursionError` for one that contains itself.
pub fn write(value: &Bound<'_, PyAny>, style: Style) -> PyResult<Vec<u8>> {
    let mut writer = Writer { out: Vec::with_capacity(512), options: style.into() };
    writer.value(value, 0).map(|()| writer.out)
}

/// Return each object as JSON, and `None` for `None`. The style is "value", or "key" for the bytes of a key of objects.
#[pyfunction]
pub fn _json_texts<'py>(cells: &Bound<'py, PyList>, style: &str, allow_nan: bool) -> PyResult<Bound<'py, PyList>> {
    let style = match style {
        "value" => Style::Value,
        "key" => Style::Python,
        other => return Err(PyValueError::new_err(format!("style is {other:?}: it must be 'value' or 'key'"))),
    };
    let (mut writer, texts) =
        (Writer { out: Vec::new(), options: Options { style, allow_nan } }, PyList::empty(cells.py()));
    for cell in cells {
        writer.out.clear();
        writer.value(&cell, 0)?;
        texts.append((writer.out != b"null").then(|| PyString::from_bytes(cells.py(), &writer.out)).transpose()?)?;
    }
    Ok(texts)
}

struct Writer {
    out: Vec<u8>,
    options: Options,
}

impl Writer {
    /// Appends a value that is within `depth` others.
    fn value(&mut self, value: &Bound<'_, PyAny>, depth: usize) -> PyResult<()> {
        let out = &mut self.out;
        if value.is_exact_instance_of::<PyString>()
            && let Ok(text) = value.cast_exact::<PyString>()?.to_str()
        {
            write::text(text, out);
        } else if value.is_exact_instance_of::<PyInt>() {
            match value.extract() {
                Ok(number) => write::long(number, out),
                Err(_) => out.extend_from_slice(value.str()?.to_str()?.as_bytes()),
            }
        } else if value.is_exact_instance_of::<PyFloat>() {
            write::double(value.cast_exact::<PyFloat>()?.value(), self.options, out);
        } else if value.is_none() {
            out.extend_from_slice(b"null");
        } else if value.is_exact_instance_of::<PyBool>() {
            out.extend_from_slice(if value.cast_exact::<PyBool>()?.is_true() { b"true" } else { b"false" });
        } else if depth >= MAX_DEPTH {
            return Err(PyRecursionError::new_err(format!(
                "an object contains itself, or is more than {MAX_DEPTH} deep"
            )));
        } else if value.is_exact_instance_of::<PyDict>() {
            self.parts(*b"{}", value.cast_exact::<PyDict>()?.iter(), |writer, (name, part)| {
                let start = writer.out.len();
                writer.value(&name, depth + 1)?;
                write::end_name(start, &mut writer.out);
                writer.value(&part, depth + 1)
            })?;
        } else if value.is_exact_instance_of::<PyList>() {
            self.parts(*b"[]", value.cast_exact::<PyList>()?.iter(), |writer, item| writer.value(&item, depth + 1))?;
        } else {
            self.other(value, depth)?;
        }
        Ok(())
    }

    /// Appends parts between brackets, with commas.
    #[inline]
    fn parts<T>(
        &mut self,
        [open, close]: [u8; 2],
        parts: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut Writer, T) -> PyResult<()>,
    ) -> PyResult<()> {
        self.out.push(open);
        for part in parts {
            write(self, part)?;
            self.out.push(b',');
        }
        self.out.pop_if(|last| *last == b',');
        self.out.push(close);
        Ok(())
    }

    #[inline(never)]
    fn other(&mut self, value: &Bound<'_, PyAny>, depth: usize) -> PyResult<()> {
        let (py, style) = (value.py(), self.options.style);
        if let Ok(items) = value.cast_exact::<PyTuple>() {
            return self.parts(*b"[]", items.iter(), |writer, item| writer.value(&item, depth + 1));
        }
        let isoformat = |time: &Bound<'_, PyAny>| time.call_method0(intern!(py, "isoformat"))?.extract::<String>();
        // It fails for a time that is outside of Python's years in UTC, which `plain` converts.
        let in_utc = || {
            let utc = UTC.get_or_try_init(py, || {
                py.import("datetime")?.getattr("timezone")?.getattr("utc").map(Bound::unbind)
            })?;
            match value.getattr(intern!(py, "tzinfo"))?.is_none() {
                true => isoformat(value),
                false => Ok(isoformat(&value.call_method1(intern!(py, "astimezone"), (utc,))?)?.replace("+00:00", "Z")),
            }
        };
        if let Ok(bytes) = value.cast_exact::<PyBytes>() {
            write::bytes(bytes.as_bytes(), &mut self.out);
        } else if value.is_exact_instance(DATE.import(py, "datetime", "date")?) {
            write::text(&isoformat(value)?, &mut self.out);
        } else if value.is_exact_instance(DATETIME.import(py, "datetime", "datetime")?)
            && let Ok(text) = in_utc()
        {
            time::restyled(&text, style, &mut self.out);
        } else {
            let plain = names::reduction::plain.call(py, (value, style == Style::Python))?;
            let (form, plain): (Bound<'_, PyString>, Bound<'_, PyAny>) = plain.extract()?;
            match form.to_str()? {
                "json" => self.out.extend_from_slice(plain.cast::<PyString>()?.to_str()?.as_bytes()),
                "time" => time::restyled(plain.cast::<PyString>()?.to_str()?, style, &mut self.out),
                "nanoseconds" => time::duration(plain.extract()?, style, &mut self.out),
                "floats" => {
                    self.parts(*b"[]", plain.cast::<PyBytes>()?.as_bytes().as_chunks().0.iter(), |writer, bytes| {
                        write::float(f32::from_le_bytes(*bytes), writer.options, &mut writer.out);
                        Ok(())
                    })?
                }
                _ => self.value(&plain, depth + 1)?,
            }
        }
        Ok(())
    }
}
