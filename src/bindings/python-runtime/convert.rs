//! Conversions between Python and Rust values: bytes, configs and times.

use std::borrow::Cow;
use std::time::Duration;

use pyo3::exceptions::{PyTypeError, PyUserWarning, PyValueError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    PyBool, PyByteArray, PyBytes, PyDict, PyFloat, PyInt, PyList, PyMapping, PyMemoryView, PyString, PyTuple, PyType,
};
use pyo3::{PyClass, PyClassInitializer};
use strandline_admin::configs::ConfigResource;
use strandline_common::datetime;
use strandline_common::ids::{NodeId, Timestamp};
use strandline_common::units;
pub use strandline_json::time::SECONDS;
pub use strandline_json::time::likely_unit;
use strandline_json::time::not_millis;
use strandline_json::write::Style;

use crate::errors;
use crate::kinds;

/// The accepted names of the OAuth token provider option, as spelled by other Kafka clients.
pub(crate) const TOKEN_PROVIDERS: [&str; 4] =
    ["sasl_oauth_token_provider", "sasl.oauth.token.provider", "oauth_cb", "oauth.cb"];

/// Returns whether a config key names the OAuth token provider.
pub fn is_provider(name: &str) -> bool {
    TOKEN_PROVIDERS.contains(&name)
}

/// Returns the config resource that the arguments select.
pub fn config_resource(
    topic: Option<String>,
    group: Option<String>,
    broker: Option<NodeId>,
    all_brokers: bool,
) -> PyResult<ConfigResource> {
    match (topic, group, broker, all_brokers) {
        (Some(topic), None, None, false) => Ok(ConfigResource::Topic(topic)),
        (None, Some(group), None, false) => Ok(ConfigResource::Group(group)),
        (None, None, Some(broker), false) => Ok(ConfigResource::Broker(Some(broker))),
        (None, None, None, true) => Ok(ConfigResource::Broker(None)),
        _ => Err(PyTypeError::new_err("specify exactly one of topic=NAME, group_id=ID, broker=ID or all_brokers=True")),
    }
}

/// Converts a NumPy or Arrow scalar to the equivalent built-in Python value. Any other object is returned unchanged.
pub fn plain<'py>(value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    let kind = value.get_type();
    let module = kind.module()?;
    let name = kind.name()?;
    if module == "pyarrow.lib" && value.hasattr("as_py")? {
        return value.call_method0("as_py");
    }

    // With nanosecond precision, `item()` returns an integer, so convert durations to microseconds first and leave
    // `datetime64` as is.
    match (module == "numpy", name.to_str()?) {
        (true, "timedelta64") => value.call_method1("astype", ("timedelta64[us]",))?.call_method0("item"),
        (true, name) if name != "datetime64" && value.getattr("ndim")?.eq(0)? => value.call_method0("item"),
        _ => Ok(value.clone()),
    }
}

/// Returns whether a value is a Python, NumPy or Arrow integer. Booleans do not count.
pub fn is_integer(value: &Bound<'_, PyAny>) -> PyResult<bool> {
    let value = plain(value)?;
    Ok(value.is_instance_of::<PyInt>() && !value.is_instance_of::<PyBool>())
}

/// Like [`bytes`], but also serializes a dict, list, dataclass or pydantic model as JSON.
#[inline]
pub fn payload<'a>(value: &'a Bound<'_, PyAny>, what: &str) -> PyResult<Cow<'a, [u8]>> {
    match borrowed_bytes(value)? {
        Some(bytes) => Ok(Cow::Borrowed(bytes)),
        None => other_payload(value, what).map(Cow::Owned),
    }
}

fn other_payload(value: &Bound<'_, PyAny>, what: &str) -> PyResult<Vec<u8>> {
    const TAKES: &str = "bytes (or another buffer), str (sent as UTF-8), a dict, list, dataclass or pydantic model \
                         (sent as JSON), or None; send_table sends the rows of a table";
    let json = || strandline_python_json::write(value, if what == "key" { Style::Stable } else { Style::Value });
    if value.is_instance_of::<PyDict>() || value.is_instance_of::<PyList>() {
        return json();
    }

    other_bytes(value, what, TAKES).or_else(|error| {
        let class = value.get_type();
        if class.hasattr("__dataclass_fields__")? || class.hasattr("model_dump_json")? { json() } else { Err(error) }
    })
}

/// Returns the bytes of a key or value. `bytes` and `str` (as UTF-8) are borrowed, and any other buffer object is
/// copied.
#[inline]
pub fn bytes<'a>(value: &'a Bound<'_, PyAny>, what: &str) -> PyResult<Cow<'a, [u8]>> {
    match borrowed_bytes(value)? {
        Some(bytes) => Ok(Cow::Borrowed(bytes)),
        None => other_bytes(value, what, "bytes (or another buffer), str (sent as UTF-8) or None").map(Cow::Owned),
    }
}

#[inline]
fn borrowed_bytes<'a>(value: &'a Bound<'_, PyAny>) -> PyResult<Option<&'a [u8]>> {
    // Dicts are common, and a failed cast is expensive.
    if value.is_exact_instance_of::<PyDict>() {
        return Ok(None);
    }
    if let Ok(bytes) = value.cast::<PyBytes>() {
        return Ok(Some(bytes.as_bytes()));
    }
    value.cast::<PyString>().ok().map(|text| text.to_str().map(str::as_bytes)).transpose()
}

#[cold]
fn other_bytes(value: &Bound<'_, PyAny>, what: &str, expected: &str) -> PyResult<Vec<u8>> {
    if let Ok(array) = value.cast::<PyByteArray>() {
        return Ok(array.to_vec());
    }

    let type_error = || {
        let kind = value.get_type().name().map_or_else(|_| "?".to_owned(), |name| name.to_string());
        PyTypeError::new_err(format!("{what} is {kind}: it must be {expected}"))
    };

    // Reject numbers first: a NumPy scalar supports the buffer protocol, and would be sent in native byte order.
    let number = plain(value)?;
    if what == "key" && number.is_instance_of::<PyInt>() {
        return Err(PyTypeError::new_err(format!(
            "{}. Write struct.pack('>q', {number}) to match the int64 keys of send_table and Kafka's serializers ('>i' \
             for int32). A text key matches only `strandline load` and send_table(key_format=\"text\")",
            type_error().value(value.py()),
        )));
    }
    if number.is_instance_of::<PyInt>() || number.is_instance_of::<PyFloat>() {
        return Err(PyTypeError::new_err(format!(
            "{}. Write str({number}) for text, or struct.pack('>{}', {number}) for the bytes of Kafka's serializers",
            type_error().value(value.py()),
            if number.is_instance_of::<PyInt>() { 'q' } else { 'd' }
        )));
    }

    let Ok(view) = PyMemoryView::from(value) else {
        static UUID: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        // The canonical text form, as Kafka's `UUIDSerializer` writes it.
        if value.is_instance(UUID.import(value.py(), "uuid", "UUID")?)? {
            return Ok(value.str()?.to_str()?.as_bytes().to_vec());
        }
        return Err(type_error());
    };

    // Format code `O` means Python objects. Skip struct field names, which are enclosed in colons.
    if view.getattr("format")?.extract::<String>()?.split(':').step_by(2).any(|types| types.contains('O')) {
        return Err(PyTypeError::new_err(format!(
            "{what} is an array of Python objects, whose bytes are only their addresses: send its items one by one, or \
             json.dumps(array.tolist())"
        )));
    }
    if matches!(value.get_type().name()?.to_str()?, "datetime64" | "timedelta64") {
        // The message is constant, so that Python deduplicates the warning inside a loop.
        let text = c"a numpy time value is sent as 8 bytes without its unit: use str(time) or time.tobytes()";
        PyErr::warn(value.py(), &value.py().get_type::<PyUserWarning>(), text, 1)?;
    }

    Ok(view.call_method0("tobytes")?.cast_into::<PyBytes>()?.as_bytes().to_vec())
}

/// Creates an object that the garbage collector does not track. With a hundred thousand pending deliveries, the
/// collector would visit each of them several times for no benefit, because a delivery references its callbacks only
/// until it completes.
#[inline]
pub fn untracked<T: PyClass + Into<PyClassInitializer<T>>>(py: Python<'_>, value: T) -> PyResult<Py<T>> {
    let made = Py::new(py, value)?;
    // SAFETY: the object was just created, so nothing else refers to it, and it is untracked only if it is currently
    // tracked.
    #[allow(unsafe_code)]
    unsafe {
        if pyo3::ffi::PyObject_GC_IsTracked(made.as_ptr()) == 1 {
            pyo3::ffi::PyObject_GC_UnTrack(made.as_ptr().cast());
        }
    }
    Ok(made)
}

/// The name suffixes of configs whose values are paths.
const PATH_SUFFIXES: [&str; 5] = ["location", "dir", "dirs", "file", "keytab"];

/// Merges `config` and `keywords` into pairs of a Kafka config name and a value. Underscores in keywords become dots,
/// and keywords override `config`. `None` values and the token provider are skipped.
pub fn configs(
    config: Option<&Bound<'_, PyDict>>,
    keywords: Option<&Bound<'_, PyDict>>,
) -> PyResult<Vec<(String, String)>> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    let mut set = |name: String, value: String| {
        pairs.retain(|(known, _)| *known != name);
        pairs.push((name, value));
    };

    for (name, value) in config.into_iter().flatten() {
        let name = name.cast::<PyString>().map_err(|_| PyTypeError::new_err("config keys must be str"))?;
        let name = name.to_str()?.to_owned();
        if !value.is_none() && !is_provider(&name) {
            set(name.clone(), config_value(&name, &value)?);
        }
    }
    for (name, value) in keywords.into_iter().flatten() {
        let name = name.cast::<PyString>()?.to_str()?.replace('_', ".");
        if !value.is_none() && !is_provider(&name) {
            set(name.clone(), config_value(&name, &value)?);
        }
    }
    Ok(pairs)
}

/// Converts a config value to a string. `True` becomes `true`, and lists are joined with commas. A duration (a
/// `timedelta`, or a string such as "7d") is converted to the unit in the config name's suffix, a size such as "2GiB"
/// is converted to bytes, and `~` in a path is expanded. Other numbers and strings are unchanged.
pub fn config_value(name: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    if name.ends_with(".options") && value.cast::<PyMapping>().is_ok() {
        let options = kinds::mapping(name, value)?;
        return options_text(&options);
    }

    let value = &plain(value)?;
    if let Ok(truth) = value.cast::<PyBool>() {
        return Ok(truth.is_true().to_string());
    }
    if let Ok(text) = value.cast::<PyString>()
        && !PATH_SUFFIXES.iter().any(|end| name.ends_with(end))
    {
        return Ok(units::config_text(name, text.to_str()?));
    }
    if let Ok(seconds) = value.call_method0("total_seconds").and_then(|seconds| seconds.extract::<f64>()) {
        return units::in_unit_of(name, seconds * 1e3).ok_or_else(|| {
            PyTypeError::new_err(format!(
                "{name} is a timedelta, but this setting is not a duration: pass a number or a string"
            ))
        });
    }
    if let Ok(class) = value.cast::<PyType>() {
        return Ok(class.name()?.to_string());
    }
    if kinds::is_path(value)? {
        let path = kinds::unresolved_path(name, value)?.into_os_string().into_string();
        return path.map_err(|_| kinds::invalid_argument(name, value, "a valid UTF-8 path"));
    }
    if value.is_instance_of::<PyList>() || value.is_instance_of::<PyTuple>() {
        let parts: Vec<_> = value.try_iter()?.map(|part| config_value(name, &part?)).collect::<PyResult<_>>()?;
        return Ok(parts.join(","));
    }
    if value.is_instance_of::<PyInt>() || value.extract::<f64>().is_ok() {
        // Strip ".0", because a product such as `seconds * 1000` may be a float even though it is a whole number.
        let text = value.str()?.to_str()?.to_owned();
        return Ok(text.strip_suffix(".0").map_or_else(|| text.clone(), str::to_owned));
    }

    let kind = value.get_type().name()?;
    Err(PyTypeError::new_err(format!("{name} is {kind}: it must be str, int, float, bool, or a list of these")))
}

/// Serializes a dict as the value of a config such as `object.store.options`. Entries that are `None` are omitted.
fn options_text(options: &Bound<'_, PyDict>) -> PyResult<String> {
    let mut pairs = Vec::new();
    for (name, value) in options.iter().filter(|(_, value)| !value.is_none()) {
        let name: String = name.extract()?;
        let text = value.extract::<String>().or_else(|_| config_value(&name, &value))?;
        pairs.push((name, text));
    }
    Ok(strandline_store::ObjectStoreOptions::from_iter(pairs).to_text())
}

/// Converts a timeout in seconds; `None` means no limit.
pub fn timeout(seconds: Option<f64>) -> PyResult<Option<Duration>> {
    let Some(seconds) = seconds else { return Ok(None) };
    match Duration::try_from_secs_f64(seconds.max(0.0)) {
        Ok(timeout) => Ok(Some(timeout)),
        // Too large for a `Duration`, so effectively no limit.
        Err(_) if seconds > 0.0 => Ok(None),
        Err(_) => Err(errors::invalid(format!(
            "timeout is {seconds}: it must be a number of seconds, or None to wait indefinitely"
        ))),
    }
}

/// Converts a Python time to a Kafka timestamp, in milliseconds since the Unix epoch. All time arguments go through
/// this function.
///
/// | input | interpreted as |
/// |---|---|
/// | `int`, or a string of digits | milliseconds since the Unix epoch |
/// | `datetime`, `pandas.Timestamp` | that instant. It needs a time zone, unless the local zone is UTC |
/// | `numpy.datetime64` | that instant in UTC |
/// | `date` | midnight UTC |
/// | ISO 8601 string | that instant, in UTC if it has no time zone |
///
/// Fractions of a millisecond are truncated. Raises if a number looks like seconds, or if a string of digits looks like
/// a date.
pub fn timestamp(value: &Bound<'_, PyAny>) -> PyResult<Timestamp> {
    if value.is_instance_of::<PyInt>() && !value.is_instance_of::<PyBool>() {
        return millis(value.extract()?);
    }

    let value = &plain(value)?;
    let py = value.py();
    let module = py.import("datetime")?;
    let class = module.getattr("datetime")?;
    let type_error = || {
        let expected =
            "an int (milliseconds since 1970), a datetime, a date, or an ISO 8601 string such as '2026-01-31T12:00'";
        kinds::invalid_argument("timestamp", value, expected)
    };

    let moment = if let Ok(text) = value.cast::<PyString>() {
        match parse_timestamp_text(text.to_str()?, type_error)? {
            Some(timestamp) => return Ok(timestamp),
            // Python accepts additional ISO 8601 forms, such as week dates.
            None => class.call_method1("fromisoformat", (text,)).map_err(|_| type_error())?,
        }
    } else if value.is_instance(&class)? {
        // pandas' NaT is a datetime that differs from itself.
        if value.ne(value)? {
            return Err(type_error());
        }
        require_time_zone(value)?;
        value.clone()
    } else if value.is_instance(&module.getattr("date")?)? {
        class.call_method1("fromisoformat", (value.call_method0("isoformat")?,))?
    } else if value.get_type().name()? == "datetime64" {
        let millis: Timestamp =
            value.call_method1("astype", ("datetime64[ms]",))?.call_method1("astype", ("int64",))?.extract()?;
        // NumPy represents NaT as the smallest integer.
        return if millis == Timestamp::MIN { Err(type_error()) } else { Ok(millis) };
    } else if !value.is_instance_of::<PyBool>() && value.hasattr("__index__")? {
        return millis(value.extract()?);
    } else {
        return Err(type_error());
    };

    let utc = module.getattr("timezone")?.getattr("utc")?;
    let zone = PyDict::new(py);
    zone.set_item("tzinfo", &utc)?;
    let moment =
        if moment.getattr("tzinfo")?.is_none() { moment.call_method("replace", (), Some(&zone))? } else { moment };

    // Use integer arithmetic, because a float would lose precision.
    let since = moment.sub(class.call1((1970, 1, 1, 0, 0, 0, 0, utc))?)?;
    let millisecond = module.getattr("timedelta")?.call1((0, 0, 1000))?;
    since.floor_div(millisecond)?.extract().map_err(|_| type_error())
}

/// Rejects a naive `datetime` unless the local zone is UTC, because `now()` and `utcnow()` both return one.
fn require_time_zone(moment: &Bound<'_, PyAny>) -> PyResult<()> {
    if !moment.getattr("tzinfo")?.is_none() {
        return Ok(());
    }

    let time = moment.py().import("time")?;
    let has_utc_offset = time.getattr("timezone")?.is_truthy()? || time.getattr("altzone")?.is_truthy()?;
    if !has_utc_offset {
        return Ok(());
    }
    Err(PyValueError::new_err(format!(
        "the time {moment} has no time zone, so it could be local time or UTC: use datetime.now(timezone.utc), add \
         .replace(tzinfo=timezone.utc) to a UTC time, or add .astimezone() to a local datetime (in pandas, \
         .tz_localize(ZONE))"
    )))
}

/// Parses a timestamp given as text. Returns `None` for a form that only Python's `fromisoformat` may accept.
fn parse_timestamp_text(text: &str, type_error: impl Fn() -> PyErr) -> PyResult<Option<Timestamp>> {
    if let Ok(number) = text.parse() {
        if text.len() == 8 && (19_000_101..21_000_101).contains(&number) {
            return Err(PyValueError::new_err(format!(
                "the timestamp is {text:?}, which as milliseconds falls in 1970: write dates as '2023-11-14'"
            )));
        }
        return millis(number).map(Some);
    }
    if let Some(moment) = datetime::parse(text) {
        return Ok(Some(moment));
    }

    // Python would misread a UTC offset that directly follows a date as a time of day.
    if matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _, b'+' | b'-', ..]) {
        return Err(type_error());
    }
    // Python would also misread a fractional hour or minute as a fractional second.
    let before_fraction = text.split_once(['.', ',']).map_or("", |(before, _)| before);
    // A date has 8 digits, so 10 end at the hour and 12 at the minute. `W` marks a week date, which has fewer.
    if !before_fraction.contains('W') && matches!(before_fraction.bytes().filter(u8::is_ascii_digit).count(), 10 | 12) {
        return Err(PyValueError::new_err(format!("the timestamp is {text:?}: only its seconds may have a fraction")));
    }
    Ok(None)
}

/// Returns `number` unchanged, unless it looks like a timestamp in a unit other than milliseconds.
#[inline]
pub fn millis(number: Timestamp) -> PyResult<Timestamp> {
    match not_millis(number) {
        None => Ok(number),
        Some(problem) => Err(PyValueError::new_err(problem)),
    }
}

/// Returns a timestamp as a `datetime` in UTC; `None` for -1, which means that there is no timestamp.
pub fn datetime(py: Python<'_>, timestamp: Timestamp) -> PyResult<Option<Bound<'_, PyAny>>> {
    if timestamp == -1 {
        return Ok(None);
    }

    let module = py.import("datetime")?;
    let utc = module.getattr("timezone")?.getattr("utc")?;
    let class = module.getattr("datetime")?;

    // Convert whole seconds and the remainder separately, which is exact and also works before 1970.
    let seconds = timestamp.div_euclid(1000);
    let millis = timestamp.rem_euclid(1000);
    let moment = class.call_method1("fromtimestamp", (seconds, utc))?;
    let replacement = PyDict::new(py);
    replacement.set_item("microsecond", millis * 1000)?;
    moment.call_method("replace", (), Some(&replacement)).map(Some)
}

/// Converts a mapping or an iterable of pairs to record headers.
pub fn header_pairs(headers: &Bound<'_, PyAny>) -> PyResult<Vec<(String, Option<Vec<u8>>)>> {
    // The check for `Mapping` is slow, so the common types come first.
    let pairs = if let Ok(dict) = headers.cast::<PyDict>() {
        dict.items().into_any()
    } else if headers.is_instance_of::<PyList>() || headers.is_instance_of::<PyTuple>() {
        headers.clone()
    } else if headers.cast::<PyMapping>().is_ok() {
        // Unlike a lookup of each key, `items` returns every value of a repeated name, as in Starlette's `Headers`.
        headers.call_method0("items")?
    } else {
        headers.clone()
    };

    let type_error = |what: &str, object: &Bound<'_, PyAny>| {
        let kind = object.get_type().name().map_or_else(|_| "?".to_owned(), |name| name.to_string());
        PyTypeError::new_err(format!("{what} is {kind}: headers are (str, bytes or None) pairs, or a dict"))
    };
    let pair = |pair: Bound<'_, PyAny>| -> PyResult<_> {
        let (key, value): (Bound<'_, PyAny>, Bound<'_, PyAny>) =
            pair.extract().map_err(|_| type_error("one of the headers", &pair))?;
        let key = key.cast::<PyString>().map_err(|_| type_error("a header's key", &key))?.to_str()?.to_owned();
        let value = if value.is_none() { None } else { Some(bytes(&value, "a header's value")?.into_owned()) };
        Ok((key, value))
    };

    pairs.try_iter().map_err(|_| type_error("headers", headers))?.map(|item| pair(item?)).collect()
}
