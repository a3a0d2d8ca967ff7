//! Adapts Python objects to the [`Datum`] values that a declared schema encodes. Common types are handled without
//! calling Python code. Other types are converted by `reduced` in `python/strandline/_sending/declared.py`.

use std::cell::RefCell;

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyType};
use pyo3::{PyTypeInfo, intern};
use strandline_codecs::declared::{
    CompositeDatum, Datum, DeclaredSchema, EntryVisitor, FieldLookup, FieldWarnings, TypeCoercion, short_float,
};
use strandline_python_names as names;

type Written = Result<(), String>;
type Take<'a> = &'a mut dyn FnMut(Datum<'_>) -> Written;

/// The maximum nesting depth for [`deep_copy`]. Dicts and lists can contain themselves.
const COPIED_DEPTH: usize = 32;

static DATETIME: PyOnceLock<Py<PyType>> = PyOnceLock::new();
/// The Unix epoch as a naive `datetime` and as a UTC `datetime`.
static EPOCHS: PyOnceLock<[Py<PyAny>; 2]> = PyOnceLock::new();

/// Encodes an object with a schema and appends it to `out`. The inner error describes a schema mismatch.
///
/// # Errors
/// An interrupt, such as Ctrl-C.
pub(crate) fn write(
    declared: &DeclaredSchema,
    value: &Bound<'_, PyAny>,
    coercion: TypeCoercion,
    out: &mut Vec<u8>,
    warnings: &mut FieldWarnings,
) -> PyResult<Written> {
    let visit = Visit { is_json: declared.is_json(), interrupt: RefCell::new(None) };
    let written = Object(value, &visit).visit(|datum| declared.write(datum, coercion, out, warnings));
    visit.interrupt.into_inner().map_or(Ok(written), Err)
}

/// Deep-copies the dicts and lists in a value, so that later mutations do not affect the copy. Returns `None` if the
/// value is nested too deeply or contains any other mutable object, which is detected by its being unhashable.
pub(crate) fn deep_copy<'py>(value: &Bound<'py, PyAny>, depth: usize) -> Option<Bound<'py, PyAny>> {
    let part = |part: Bound<'py, PyAny>| (depth < COPIED_DEPTH).then(|| deep_copy(&part, depth + 1))?;
    if let Some(dict) = cast_if_exact::<PyDict>(value) {
        let copy = PyDict::new(value.py());
        dict.iter().try_for_each(|(key, item)| copy.set_item(key, part(item)?).ok())?;
        Some(copy.into_any())
    } else if let Some(items) = cast_if_exact::<PyList>(value) {
        PyList::new(value.py(), items.iter().map(part).collect::<Option<Vec<_>>>()?).ok().map(Bound::into_any)
    } else {
        (value.is_exact_instance_of::<PyString>() || value.hash().is_ok()).then(|| value.clone())
    }
}

/// Returns the value if it has exactly this type. Unlike `cast_exact`, this does not allocate an error on a mismatch.
#[inline(always)]
fn cast_if_exact<'a, 'py, T: PyTypeInfo>(value: &'a Bound<'py, PyAny>) -> Option<&'a Bound<'py, T>> {
    value.is_exact_instance_of::<T>().then(|| value.cast_exact().ok())?
}

/// State for the traversal of one value.
struct Visit {
    /// Whether the value is encoded as JSON.
    is_json: bool,
    /// An interrupt, such as Ctrl-C, that was raised during the traversal.
    interrupt: RefCell<Option<PyErr>>,
}

/// The bytes of a `float32` array.
struct Floats<'a>(&'a [u8], &'a Visit);

impl CompositeDatum for Floats<'_> {
    fn each(&self, each: EntryVisitor<'_>) -> Written {
        let datum = |number: f32| if self.1.is_json { short_float(number) } else { Datum::Float(number.into()) };
        self.0.as_chunks().0.iter().try_for_each(|bytes| each(Datum::Null, datum(f32::from_le_bytes(*bytes))))
    }
}

/// A field of a pydantic model. Mirrors `ModelField` in `python/strandline/_sending/models.py`.
#[derive(FromPyObject)]
struct ModelField<'py> {
    name: String,
    written_name: String,
    is_excluded: bool,
    is_computed: bool,
    value: Bound<'py, PyAny>,
}

/// A pydantic model whose serialized fields or field names differ from its Python attributes.
struct Model<'a, 'py>(Vec<ModelField<'py>>, &'a Visit);

impl CompositeDatum for Model<'_, '_> {
    fn each(&self, each: EntryVisitor<'_>) -> Written {
        self.each_field(&|_| FieldLookup::Unnamed, each)
    }

    /// A schema that was not generated from the model may use a field's Python name instead of its alias, omit a
    /// computed field, or require an excluded field.
    fn each_field(&self, lookup: &dyn Fn(&str) -> FieldLookup, each: EntryVisitor<'_>) -> Written {
        let is_named = |name: &&String| matches!(lookup(name), FieldLookup::Required | FieldLookup::Optional);
        for field in &self.0 {
            let name = [&field.written_name, &field.name].into_iter().find(is_named).unwrap_or(&field.written_name);
            let is_left_out = match lookup(name) {
                FieldLookup::Required => false,
                FieldLookup::Optional | FieldLookup::Unnamed => field.is_excluded,
                FieldLookup::Lacking => field.is_excluded || field.is_computed,
            };
            if !is_left_out {
                Object(&field.value, self.1).visit(|value| each(Datum::Text(name), value))?;
            }
        }
        Ok(())
    }
}

/// A Python object at any nesting level of a value.
struct Object<'a, 'py>(&'a Bound<'py, PyAny>, &'a Visit);

impl CompositeDatum for Object<'_, '_> {
    fn each(&self, each: EntryVisitor<'_>) -> Written {
        if let Some(items) = cast_if_exact::<PyList>(self.0) {
            return items.iter().try_for_each(|element| Object(&element, self.1).visit(|item| each(Datum::Null, item)));
        }
        let Some(dict) = cast_if_exact::<PyDict>(self.0) else { return Ok(()) };
        for (key, value) in dict {
            let value = Object(&value, self.1);
            match cast_if_exact::<PyString>(&key).map(|name| name.to_str()) {
                Some(Ok(name)) => value.visit(|value| each(Datum::Text(name), value))?,
                _ => Object(&key, self.1).visit(|key| value.visit(|value| each(key, value)))?,
            }
        }
        Ok(())
    }
}

impl Object<'_, '_> {
    /// Calls `visit_datum` with the object as a [`Datum`]. This is inlined into the loops over elements, so a scalar
    /// costs no extra call.
    #[inline(always)]
    fn visit(&self, mut visit_datum: impl FnMut(Datum<'_>) -> Written) -> Written {
        let value = self.0;
        let datum = if let Some(Ok(text)) = cast_if_exact::<PyString>(value).map(|text| text.to_str()) {
            Datum::Text(text)
        } else if value.is_exact_instance_of::<PyInt>()
            && let Ok(number) = value.extract::<i64>()
        {
            Datum::Int(number.into())
        } else if let Some(number) = cast_if_exact::<PyFloat>(value) {
            Datum::Float(number.value())
        } else if value.is_none() {
            Datum::Null
        } else if let Some(truth) = cast_if_exact::<PyBool>(value) {
            Datum::Bool(truth.is_true())
        } else if value.is_exact_instance_of::<PyDict>() {
            Datum::Map(self, "")
        } else if value.is_exact_instance_of::<PyList>() {
            Datum::List(self)
        } else if let Some(bytes) = cast_if_exact::<PyBytes>(value) {
            Datum::Bytes(bytes.as_bytes())
        } else {
            return self
                .visit_uncommon(&mut visit_datum)
                .unwrap_or_else(|error| visit_datum(Datum::Other(&self.failure(error))));
        };

        visit_datum(datum)
    }

    /// Describes an object whose conversion raised an error. An interrupt is saved, so that [`write()`] can re-raise
    /// it.
    #[cold]
    fn failure(&self, error: PyErr) -> String {
        let shown = format!("an object that raises {error}");
        if !error.is_instance_of::<PyException>(self.0.py()) {
            self.1.interrupt.replace(Some(error));
        }
        shown
    }

    /// Visits an object of a less common type. Python's `reduced` converts any type but `datetime` to a simpler value,
    /// and names the form of that value.
    #[inline(never)]
    fn visit_uncommon(&self, visit_datum: Take<'_>) -> PyResult<Written> {
        let value = self.0;
        let py = self.0.py();
        let class = DATETIME.import(py, "datetime", "datetime")?;
        if value.is_exact_instance(class) {
            // Python cannot subtract a naive datetime from an aware one, so there is an epoch for each.
            let epochs = EPOCHS.get_or_try_init(py, || {
                let utc = py.import("datetime")?.getattr("timezone")?.getattr("utc")?;
                PyResult::Ok([
                    class.call1((1970, 1, 1))?.unbind(),
                    class.call1((1970, 1, 1, 0, 0, 0, 0, utc))?.unbind(),
                ])
            })?;

            let has_zone = !value.getattr(intern!(py, "tzinfo"))?.is_none();
            let since_epoch = value.sub(&epochs[usize::from(has_zone)])?;
            let part = |name| since_epoch.getattr(name)?.extract::<i64>().map(i128::from);
            let seconds = part(intern!(py, "days"))? * 86_400 + part(intern!(py, "seconds"))?;
            let micros = seconds * 1_000_000 + part(intern!(py, "microseconds"))?;
            return Ok(visit_datum(Datum::Timestamp { nanos: micros * 1_000, has_zone }));
        }

        let (form, name, simple): (Bound<'_, PyString>, Bound<'_, PyString>, Bound<'_, PyAny>) =
            names::declared::reduced.call(py, (value,))?.extract()?;
        let name = name.to_str()?;
        let inner = Object(&simple, self.1);

        Ok(match form.to_str()? {
            "value" => inner.visit(visit_datum),
            "record" => visit_datum(Datum::Map(&inner, name)),
            "model" => visit_datum(Datum::Map(&Model(simple.extract()?, self.1), name)),
            "floats" => visit_datum(Datum::List(&Floats(simple.extract()?, self.1))),
            "message" => visit_datum(Datum::Message(name, simple.extract()?)),
            "uuid" => visit_datum(Datum::Uuid(simple.extract()?)),
            "integer" => visit_datum(Datum::Int(simple.extract()?)),
            "digits" => visit_datum(Datum::Digits(name)),
            // For a timestamp, `name` is empty if there is no time zone.
            "timestamp" => visit_datum(Datum::Timestamp { nanos: simple.extract()?, has_zone: !name.is_empty() }),
            "date" => visit_datum(Datum::Date(simple.extract()?)),
            "time" => visit_datum(Datum::Time(simple.extract()?)),
            "duration" => visit_datum(Datum::Duration(simple.extract()?)),
            _ => visit_datum(Datum::Other(name)),
        })
    }
}
