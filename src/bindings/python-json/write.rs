//! Serializes Python objects as JSON. Types that are not handled here are first converted to supported types by `plain`
//! in `python/strandline/_sending/reduction.py`.

use pyo3::exceptions::{PyRecursionError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple, PyType};
use pyo3::{ffi, intern};
use strandline_json::write::{self, Options, Style};
use strandline_json::{MAX_DEPTH, time};
use strandline_python_names as names;

static DATE: PyOnceLock<Py<PyType>> = PyOnceLock::new();
static DATETIME: PyOnceLock<Py<PyType>> = PyOnceLock::new();
static UTC: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Serializes an object as JSON.
///
/// # Errors
/// `TypeError` if the object has no JSON representation, `ValueError` if it contains an infinite number, and
/// `RecursionError` if it contains itself.
pub fn write(value: &Bound<'_, PyAny>, style: Style) -> PyResult<Vec<u8>> {
    let mut writer = Writer { out: Vec::with_capacity(512), options: style.into() };
    writer.value(value, 0).map(|()| writer.out)
}

/// Return each object as JSON, and `None` for `None`. The style is "value", or "key" for the bytes of a key of objects.
#[pyfunction]
pub fn _json_texts<'py>(cells: &Bound<'py, PyList>, style: &str, allow_nan: bool) -> PyResult<Bound<'py, PyList>> {
    let style = match style {
        "value" => Style::Value,
        "key" => Style::Stable,
        other => return Err(PyValueError::new_err(format!("style is {other:?}: it must be 'value' or 'key'"))),
    };

    let mut writer = Writer { out: Vec::new(), options: Options { style, allow_nan } };
    let texts = PyList::empty(cells.py());
    for cell in cells {
        writer.out.clear();
        writer.value(&cell, 0)?;
        texts.append((writer.out != b"null").then(|| PyString::from_bytes(cells.py(), &writer.out)).transpose()?)?;
    }
    Ok(texts)
}

/// Appends a quoted string. Short strings have a fast path, because most field names and many values are so short that
/// loop and call overhead would dominate.
#[inline(always)]
fn write_text(text: &str, out: &mut Vec<u8>) {
    let is_written = match text.len() {
        1 => write_short::<1>(text.as_bytes(), out),
        2..4 => write_short::<2>(text.as_bytes(), out),
        4..8 => write_short::<4>(text.as_bytes(), out),
        8..=16 => write_short::<8>(text.as_bytes(), out),
        _ => false,
    };
    if !is_written {
        write::text(text, out);
    }
}

/// Appends a quoted string of `N` to `2 * N` bytes by copying its first and last `N` bytes, which may overlap. Returns
/// false, and appends nothing, if the string needs escaping.
#[inline(always)]
fn write_short<const N: usize>(text: &[u8], out: &mut Vec<u8>) -> bool {
    const ONES: u64 = u64::MAX / 0xFF;
    let (Some(first), Some(last)) = (text.first_chunk::<N>(), text.last_chunk::<N>()) else { return false };
    let escapes = |bytes: &[u8; N]| {
        let mut word = [b'a'; 8];
        word[..N].copy_from_slice(bytes);
        let word = u64::from_le_bytes(word);
        // Flipping bit 1 maps `"` to 0x20, right after the control characters, so one range check finds both.
        ((word ^ (ONES * 2)).wrapping_sub(ONES * 0x21) | (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES)) & !word
    };

    // `escapes` tests eight bytes at a time, and sets a high bit if any is a control character, `"` or `\`.
    if (escapes(first) | escapes(last)) & (ONES << 7) != 0 {
        return false;
    }

    let start = out.len();
    // Fill the longest possible output (16 bytes and two quotes) with quotes, then overwrite its inside.
    out.extend_from_slice(&[b'"'; 18]);
    let inside = &mut out[start + 1..][..text.len()];
    inside[..N].copy_from_slice(first);
    inside[text.len() - N..].copy_from_slice(last);
    out.truncate(start + text.len() + 2);
    true
}

/// Returns borrowed pointers to the next key and value of a dict, and advances `position`, which starts at 0.
#[inline(always)]
#[allow(unsafe_code)]
fn next_entry(dict: &Bound<'_, PyDict>, position: &mut ffi::Py_ssize_t) -> Option<[*mut ffi::PyObject; 2]> {
    let [mut key, mut value] = [std::ptr::null_mut(); 2];
    // SAFETY: the dict is alive, no other thread can modify it (see `Writer::dict`), and `PyDict_Next` checks the
    // bounds of the position.
    let found = unsafe { ffi::PyDict_Next(dict.as_ptr(), position, &mut key, &mut value) };
    (found != 0).then_some([key, value])
}

struct Writer {
    out: Vec<u8>,
    options: Options,
}

#[allow(unsafe_code)]
impl Writer {
    /// Appends a value at nesting level `depth`.
    #[inline(always)]
    fn value(&mut self, value: &Bound<'_, PyAny>, depth: usize) -> PyResult<()> {
        // SAFETY: `value` keeps the object alive, and proves that this thread is attached to the interpreter.
        if unsafe { self.scalar(value.as_ptr()) } { Ok(()) } else { self.compound(value, depth) }
    }

    #[inline(always)]
    fn rejects(&self, number: f64) -> bool {
        number.is_infinite() && !self.options.allow_nan
    }

    /// Appends an exact `str` that is valid Unicode, or returns false.
    ///
    /// SAFETY: the caller must keep the object alive and be attached to the interpreter.
    #[inline(always)]
    unsafe fn text(&mut self, object: *mut ffi::PyObject) -> bool {
        // SAFETY: the object is alive, and owns the `len` bytes of UTF-8 that Python returns for it.
        unsafe {
            if ffi::PyUnicode_CheckExact(object) == 0 {
                return false;
            }
            let mut len = 0;
            let data = ffi::PyUnicode_AsUTF8AndSize(object, &mut len);
            if data.is_null() {
                ffi::PyErr_Clear();
                return false;
            }
            let bytes = std::slice::from_raw_parts(data.cast::<u8>(), len as usize);
            write_text(std::str::from_utf8_unchecked(bytes), &mut self.out);
        }
        true
    }

    /// Appends a scalar of an exact built-in type, or returns false. No Python code has run if it returns true.
    ///
    /// SAFETY: the caller must keep the object alive and be attached to the interpreter.
    #[inline(always)]
    unsafe fn scalar(&mut self, object: *mut ffi::PyObject) -> bool {
        // SAFETY: the object is alive, and each conversion follows a check of its exact type.
        unsafe {
            if ffi::PyUnicode_CheckExact(object) != 0 {
                return self.text(object);
            } else if ffi::PyLong_CheckExact(object) != 0 {
                let mut overflow = 0;
                let number = ffi::PyLong_AsLongLongAndOverflow(object, &mut overflow);
                if overflow != 0 {
                    return false;
                }
                write::long(number, &mut self.out);
            } else if ffi::PyFloat_CheckExact(object) != 0 {
                let number = ffi::PyFloat_AsDouble(object);
                if self.rejects(number) {
                    return false;
                }
                write::double(number, self.options, &mut self.out);
            } else if object == ffi::Py_None() {
                self.out.extend_from_slice(b"null");
            } else if object == ffi::Py_True() {
                self.out.extend_from_slice(b"true");
            } else if object == ffi::Py_False() {
                self.out.extend_from_slice(b"false");
            } else {
                return false;
            }
        }
        true
    }

    /// Appends a dict. Scalars are read through borrowed pointers, because in the stable ABI each reference count update
    /// is a function call.
    fn dict(&mut self, dict: &Bound<'_, PyDict>, depth: usize) -> PyResult<()> {
        // Without the GIL, another thread could free an entry while it is borrowed, so read from a private copy.
        #[cfg(Py_GIL_DISABLED)]
        let dict = &dict.copy()?;
        let len = dict.len();
        let changed = || PyRuntimeError::new_err("dictionary changed size while it was being serialized");
        let mut position = 0;

        self.out.push(b'{');
        for _ in 0..len {
            let mut entry_position = position;
            let entry_start = self.out.len();
            let [name, value] = next_entry(dict, &mut position).ok_or_else(changed)?;
            // SAFETY: the dict keeps both objects alive, because no Python code runs unless one of the calls returns false.
            let is_written = unsafe {
                self.text(name) && {
                    self.out.push(b':');
                    self.scalar(value)
                }
            };

            if !is_written {
                // Undo the partial entry, and write it again with owned references, because Python code may run now.
                self.out.truncate(entry_start);
                let entry = next_entry(dict, &mut entry_position).ok_or_else(changed)?;
                // SAFETY: the pointers were just read from the dict again.
                let [name, value] = entry.map(|object| unsafe { Bound::from_borrowed_ptr(dict.py(), object) });
                self.value(&name, depth + 1)?;
                write::end_name(entry_start, &mut self.out);
                self.value(&value, depth + 1)?;
                if dict.len() != len {
                    return Err(changed());
                }
            }
            self.out.push(b',');
        }

        self.out.pop_if(|last| *last == b',');
        self.out.push(b'}');
        Ok(())
    }

    /// Appends any value that `scalar` does not handle. The scalar fast path is inlined into the loops over elements.
    #[inline(never)]
    fn compound(&mut self, value: &Bound<'_, PyAny>, depth: usize) -> PyResult<()> {
        // An integer reaches this point only if it does not fit in 64 bits, and a float only if it is rejected.
        if value.is_exact_instance_of::<PyInt>() {
            self.out.extend_from_slice(value.str()?.to_str()?.as_bytes());
        } else if value.is_exact_instance_of::<PyFloat>() {
            return Err(PyValueError::new_err(write::INFINITE));
        } else if depth >= MAX_DEPTH {
            return Err(PyRecursionError::new_err(format!(
                "an object contains itself, or is more than {MAX_DEPTH} deep"
            )));
        } else if value.is_exact_instance_of::<PyDict>() {
            self.dict(value.cast_exact::<PyDict>()?, depth)?;
        } else if value.is_exact_instance_of::<PyList>() {
            self.sequence(*b"[]", value.cast_exact::<PyList>()?.iter(), |writer, item| writer.value(&item, depth + 1))?;
        } else {
            self.uncommon_value(value, depth)?;
        }
        Ok(())
    }

    /// Appends comma-separated elements between a pair of brackets.
    #[inline]
    fn sequence<T>(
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

    /// Appends a value of a less common type. Python's `plain` reduces any type that is not handled here to a simpler
    /// value, and names the form of that value.
    #[inline(never)]
    fn uncommon_value(&mut self, value: &Bound<'_, PyAny>, depth: usize) -> PyResult<()> {
        let py = value.py();
        let style = self.options.style;
        if let Ok(items) = value.cast_exact::<PyTuple>() {
            return self.sequence(*b"[]", items.iter(), |writer, item| writer.value(&item, depth + 1));
        }

        let isoformat = |time: &Bound<'_, PyAny>| time.call_method0(intern!(py, "isoformat"))?.extract::<String>();
        // This fails if the time in UTC is outside Python's range of years. `plain` handles that case.
        let in_utc = || {
            let utc = UTC.get_or_try_init(py, || {
                py.import("datetime")?.getattr("timezone")?.getattr("utc").map(Bound::unbind)
            })?;
            if value.getattr(intern!(py, "tzinfo"))?.is_none() {
                isoformat(value)
            } else {
                Ok(isoformat(&value.call_method1(intern!(py, "astimezone"), (utc,))?)?.replace("+00:00", "Z"))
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
            let plain = names::reduction::plain.call(py, (value,))?;
            let (form, plain): (Bound<'_, PyString>, Bound<'_, PyAny>) = plain.extract()?;
            match form.to_str()? {
                "json" => self.out.extend_from_slice(plain.cast::<PyString>()?.to_str()?.as_bytes()),
                "time" => time::restyled(plain.cast::<PyString>()?.to_str()?, style, &mut self.out),
                "nanoseconds" => time::duration(plain.extract()?, style, &mut self.out),
                "floats" => {
                    self.sequence(*b"[]", plain.cast::<PyBytes>()?.as_bytes().as_chunks().0.iter(), |writer, bytes| {
                        let number = f32::from_le_bytes(*bytes);
                        if writer.rejects(number.into()) {
                            return Err(PyValueError::new_err(write::INFINITE));
                        }
                        write::float(number, writer.options, &mut writer.out);
                        Ok(())
                    })?
                }
                _ => self.value(&plain, depth + 1)?,
            }
        }
        Ok(())
    }
}
