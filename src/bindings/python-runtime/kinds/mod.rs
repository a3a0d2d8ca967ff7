//! One converter for each kind of argument. Every converter takes the parameter's name, for use in error messages.
//!
//! | kind | accepted values |
//! |---|---|
//! | duration | seconds, a `timedelta`, or a string such as "5s", "1min" or "2 hours" |
//! | size | bytes, or a string such as "2GiB" or "2G" |
//! | path | `str` or `os.PathLike`; `~` is the home directory, and a relative path is resolved immediately |
//! | topics | a name or a `Topic`, or a list of those |
//! | partitions | a `TopicPartition` or a pair, or a list of those; in a known topic, a number or a list of numbers |
//! | settings | a mapping, or the path of a properties file |
//!
//! A list is any iterable other than a string or mapping. [`crate::arg`] binds these converters to parameter names.

use std::borrow::Cow;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyMapping, PyString, PyTuple, PyType};
use strandline_common::ids::TopicPartition;
use strandline_common::units;
use strandline_config::properties;
use strandline_python_names as names;
use strandline_security::files;

use crate::convert::{is_integer, plain};
use crate::errors;
use crate::paths::resolve;

const DURATION: &str = "a duration of at least 0: seconds, a timedelta, or text such as '500ms', '5s', '1min' or '7d'";
const SIZE: &str = "a size: a number of bytes, or text such as '500kB' or '2GiB'";
const PATH: &str = "a path: str or os.PathLike";
const TOPIC: &str = "a topic: its name or a Topic";
const PARTITION: &str = "a partition: a TopicPartition or a pair such as ('orders', 0)";
const SETTINGS: &str = "a dict of settings";

/// Returns the error for an invalid argument. The exception is both a `TypeError` and a `ValueError`.
#[cold]
pub fn invalid_argument(name: &str, value: &Bound<'_, PyAny>, expected: &str) -> PyErr {
    let make = || -> PyResult<PyErr> {
        // Show only scalars: the `repr` of other objects may be long, contain secrets or send requests.
        let is_scalar = value.is_none()
            || value.is_instance_of::<PyString>()
            || value.is_instance_of::<PyInt>()
            || value.is_instance_of::<PyFloat>();
        let shown = if is_scalar { value.repr()? } else { value.get_type().name()? };
        let class = names::arguments::ArgumentError.get(value.py())?.clone().cast_into::<PyType>()?;
        Ok(PyErr::from_type(class, (format!("{name} is {shown}: it must be {expected}"),)))
    };
    make().unwrap_or_else(|error| error)
}

/// Extracts a value, and replaces PyO3's `TypeError` with an error that names the parameter.
fn extract_named<'py, T>(name: &str, value: &Bound<'py, PyAny>, expected: &str) -> PyResult<T>
where
    T: for<'a> FromPyObject<'a, 'py, Error = PyErr>,
{
    value.extract::<T>().map_err(|error| {
        if error.is_instance_of::<PyTypeError>(value.py()) { invalid_argument(name, value, expected) } else { error }
    })
}

/// Returns a duration in seconds. The caller decides what a negative or infinite one means.
pub fn seconds(name: &str, value: &Bound<'_, PyAny>) -> PyResult<f64> {
    if value.is_exact_instance_of::<PyFloat>() || value.is_exact_instance_of::<PyInt>() {
        return value.extract();
    }

    let value = &plain(value)?;
    if let Ok(text) = value.cast::<PyString>() {
        let text = text.to_str()?;
        let seconds = units::millis(text).map(|millis| millis / 1e3).or_else(|| text.trim().parse().ok());
        return seconds.ok_or_else(|| invalid_argument(name, value, DURATION));
    }

    match value.getattr_opt("total_seconds")? {
        Some(total) => total.call0()?.extract(),
        None => extract_named(name, value, DURATION),
    }
}

/// Returns a finite, non-negative duration. A string must include a unit.
pub fn duration(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Duration> {
    let duration = Duration::try_from_secs_f64(seconds(name, value)?).ok();
    let lacks_unit = value.cast::<PyString>().is_ok_and(|text| units::millis(&text.to_string_lossy()).is_none());
    match duration {
        Some(duration) if !lacks_unit && !value.is_instance_of::<PyBool>() => Ok(duration),
        _ => Err(invalid_argument(name, value, DURATION)),
    }
}

/// Returns a size in bytes, truncating any fraction.
pub fn size(name: &str, value: &Bound<'_, PyAny>) -> PyResult<i64> {
    let bytes = if let Ok(text) = value.cast::<PyString>() {
        let text = text.to_str()?;
        units::bytes(text).or_else(|| text.trim().parse().ok())
    } else if let Ok(bytes) = value.extract::<i64>() {
        Some(bytes)
    } else {
        Some(extract_named::<f64>(name, value, SIZE)?).filter(|bytes| bytes.is_finite()).map(|bytes| bytes as i64)
    };
    bytes.ok_or_else(|| invalid_argument(name, value, SIZE))
}

/// Returns whether a value is a `str` or an `os.PathLike`.
pub fn is_path(value: &Bound<'_, PyAny>) -> PyResult<bool> {
    Ok(value.is_instance_of::<PyString>() || value.hasattr("__fspath__")?)
}

/// Returns an absolute path, or a URL.
pub fn path(name: &str, value: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    Ok(resolve(&unresolved_path(name, value)?)?)
}

/// Returns a path with a leading `~` expanded to the home directory. If the literal path exists, it is returned
/// unchanged, because it may already contain data.
pub(crate) fn unresolved_path(name: &str, value: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    let path: PathBuf = extract_named(name, value, PATH)?;
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") || path.exists() {
        return Ok(path);
    }
    value.py().import("os.path")?.call_method1("expanduser", (value,))?.extract()
}

/// Returns one or more paths.
pub fn paths(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<PathBuf>> {
    one_or_many(name, value, is_path(value)?, PATH, path)
}

/// Returns the local path of a data directory or snapshot. URLs are rejected.
pub fn local_path(name: &str, value: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    let path = path(name, value)?;
    strandline_config::rules::check_local_dir(name, &path).map_err(|error| PyValueError::new_err(error.0))?;
    Ok(path)
}

/// Returns the data directory for new brokers. A string that looks like a broker address is rejected, unless such a
/// directory exists.
pub fn data_dir(name: &str, value: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    let directory = unresolved_path(name, value)?;
    match directory.to_str() {
        Some(text) if value.is_instance_of::<PyString>() && text.split(',').all(is_address) && !directory.exists() => {
            Err(PyValueError::new_err(format!(
                "{name} is '{text}', which is an address: Cluster starts new brokers in a directory. To connect to \
                 running brokers, use strandline.connect('{text}'); for a directory with this name, use './{text}'"
            )))
        }
        _ => {
            strandline_config::rules::check_data_dir(name, &directory)
                .map_err(|error| PyValueError::new_err(error.0))?;
            Ok(resolve(&directory)?)
        }
    }
}

/// Like [`data_dir`], for the target of a copy, which cannot be in an object store.
pub fn local_data_dir(name: &str, value: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    data_dir(name, value).and_then(|_| local_path(name, value))
}

/// Returns the data directory or object store URL that `open_log` reads.
pub fn stored_data_dir(name: &str, value: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    let directory = unresolved_path(name, value)?;
    // An object store URL can also contain a port, so check the protocol.
    let is_broker = |text: &str| {
        let protocol = text.split_once("://").map(|(protocol, _)| protocol.trim().to_ascii_uppercase());
        is_address(text)
            && protocol
                .is_none_or(|scheme| scheme == "KAFKA" || scheme.ends_with("PLAINTEXT") || scheme.ends_with("SSL"))
    };
    match directory.to_str() {
        Some(text) if text.split(',').all(is_broker) && !directory.exists() => Err(PyValueError::new_err(format!(
            "{name} is '{text}', which is an address: it must be the data directory of a stopped broker, a snapshot, \
             or the URL of an object store. To connect to running brokers, use strandline.connect('{text}')"
        ))),
        _ => Ok(resolve(&directory)?),
    }
}

/// Returns the start position of a consumer or queue: "earliest" or "latest".
pub fn log_end(name: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    let text = value.extract::<String>().ok().filter(|text| text == "earliest" || text == "latest");
    text.ok_or_else(|| invalid_argument(name, value, "'earliest' or 'latest'"))
}

/// Returns whether `text` has the form `[PROTOCOL://]HOST:PORT`. The port must be at least 100, so that "run:1" and
/// times of day do not match.
fn is_address(text: &str) -> bool {
    let text = text.split_once("://").map_or(text, |(_, rest)| rest).trim();
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_name = host.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_".contains(letter));
    (is_name || host.starts_with('[') && host.ends_with(']')) && port.parse::<u16>().is_ok_and(|port| port >= 100)
}

/// Returns whether a value is a `Topic` or a `DataDirTopic`. Both are looked up by name, because they are defined in
/// crates that depend on this one.
fn is_topic_object(value: &Bound<'_, PyAny>) -> PyResult<bool> {
    let py = value.py();
    Ok(value.is_instance(names::extension::Topic.get(py)?)?
        || value.is_instance(names::extension::DataDirTopic.get(py)?)?)
}

fn is_topic(value: &Bound<'_, PyAny>) -> PyResult<bool> {
    Ok(value.is_instance_of::<PyString>() || is_topic_object(value)?)
}

/// Returns a topic name, borrowing it if the argument is a string.
#[inline]
pub fn borrowed_topic<'a>(name: &str, value: &'a Bound<'_, PyAny>) -> PyResult<Cow<'a, str>> {
    match value.cast::<PyString>() {
        Ok(text) => text.to_str().map(Cow::Borrowed),
        Err(_) => name_of_topic(name, value).map(Cow::Owned),
    }
}

#[cold]
fn name_of_topic(name: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    if is_topic_object(value)? { value.getattr("name")?.extract() } else { Err(invalid_argument(name, value, TOPIC)) }
}

/// Returns the name of a topic.
pub fn topic(name: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
    borrowed_topic(name, value).map(Cow::into_owned)
}

/// Returns the names of one or more topics.
pub fn topics(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
    one_or_many(name, value, is_topic(value)?, TOPIC, topic)
}

/// Returns one or more plain names, such as group IDs or user names.
pub fn names(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
    const NAME: &str = "a name (str)";
    one_or_many(name, value, value.is_instance_of::<PyString>(), NAME, |name, item| extract_named(name, item, NAME))
}

/// Returns one or more partition numbers or broker IDs.
pub fn numbers(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<i32>> {
    const NUMBER: &str = "a number (int)";
    one_or_many(name, value, is_integer(value)?, NUMBER, |name, item| extract_named(name, item, NUMBER))
}

/// Converts a `TopicPartition` or a `(topic, partition)` pair.
pub fn partition(name: &str, value: &Bound<'_, PyAny>) -> PyResult<TopicPartition> {
    let pair = value.cast::<PyTuple>().ok().filter(|pair| pair.len() == 2);
    let pair = pair.ok_or_else(|| invalid_argument(name, value, PARTITION))?;
    let first = pair.get_item(0)?;
    let second = pair.get_item(1)?;
    if !is_topic(&first)? || !second.hasattr("__index__")? {
        return Err(invalid_argument(name, value, PARTITION));
    }
    Ok(TopicPartition { topic: topic(name, &first)?, partition: second.extract()? })
}

/// Converts one topic partition or a list of them.
pub fn partitions(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<TopicPartition>> {
    let is_one = match value.cast::<PyTuple>() {
        Ok(tuple) if !tuple.is_empty() => is_topic(&tuple.get_item(0)?)?,
        _ => false,
    };
    one_or_many(name, value, is_one, PARTITION, partition)
}

/// Converts a single item, or each item of a list. `expected` describes a valid item, for the error message.
fn one_or_many<'py, T>(
    name: &str,
    value: &Bound<'py, PyAny>,
    is_one: bool,
    expected: &str,
    convert: impl Fn(&str, &Bound<'py, PyAny>) -> PyResult<T>,
) -> PyResult<Vec<T>> {
    if is_one {
        return Ok(vec![convert(name, value)?]);
    }

    // Reject mappings, because iterating over one would silently ignore its values.
    let is_list = !value.is_instance_of::<PyString>() && value.cast::<PyMapping>().is_err();
    let items = match value.try_iter() {
        Ok(items) if is_list => items,
        _ => return Err(invalid_argument(name, value, &format!("{expected}, or a list of those"))),
    };

    let name = format!("an item of {name}");
    items.map(|item| convert(&name, &item?)).collect()
}

/// Converts any mapping to a dict.
pub fn mapping<'py>(name: &str, value: &Bound<'py, PyAny>) -> PyResult<Config<'py>> {
    if let Ok(dict) = value.cast::<PyDict>() {
        return Ok(Config(dict.clone()));
    }
    let dict = PyDict::new(value.py());
    dict.update(value.cast::<PyMapping>().map_err(|_| invalid_argument(name, value, SETTINGS))?)?;
    Ok(Config(dict))
}

/// Returns the settings in a mapping, or in the properties file at a path.
pub fn settings<'py>(name: &str, value: &Bound<'py, PyAny>) -> PyResult<Config<'py>> {
    if value.cast::<PyMapping>().is_ok() {
        return mapping(name, value);
    }
    if !is_path(value)? {
        return Err(invalid_argument(name, value, &format!("{SETTINGS}, or the path of a properties file")));
    }

    let path = path(name, value)?;
    let path = path.to_string_lossy();
    let bytes = files::read(name, &path).map_err(|error| errors::invalid(error.to_string()))?;
    let pairs = properties::read(&bytes).map_err(|error| errors::invalid(format!("{name} is {path}: {error}")))?;

    let dict = PyDict::new(value.py());
    pairs.into_iter().try_for_each(|(key, value)| dict.set_item(key, value))?;
    Ok(Config(dict))
}

/// A dict of settings. As a parameter type, it converts the `config` argument.
pub struct Config<'py>(Bound<'py, PyDict>);

impl<'py> Deref for Config<'py> {
    type Target = Bound<'py, PyDict>;

    fn deref(&self) -> &Bound<'py, PyDict> {
        &self.0
    }
}

impl<'py> FromPyObject<'_, 'py> for Config<'py> {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Config<'py>> {
        settings("config", &object)
    }
}

/// The `*topics` arguments, each of which is a topic or a list of topics.
pub struct TopicsArgument(pub Vec<String>);

impl<'py> FromPyObject<'_, 'py> for TopicsArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<TopicsArgument> {
        let lists = object.try_iter()?.map(|argument| topics("topics", &argument?));
        Ok(TopicsArgument(lists.collect::<PyResult<Vec<_>>>()?.concat()))
    }
}
