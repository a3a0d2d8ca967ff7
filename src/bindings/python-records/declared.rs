//! The schemas that a producer uses to encode keys and values. Each schema is compiled and registered once.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString};
use strandline_codecs::declared::{Declaration, DeclaredSchema, FieldWarnings, TypeCoercion, language, latest_format};
use strandline_codecs::plain;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_scan::plain::CHOOSE_MESSAGE;
use strandline_python_source::{self as source, ClusterSource};
use strandline_registry::SchemaType;
use strandline_registry::framing::{KEY_HEADER, VALUE_HEADER};

use crate::producer_state::ProducerState;
use crate::{objects, send_table};

/// The maximum number of cached schemas per topic. An application may create a new schema object for every call.
const MAX_SCHEMAS_PER_TOPIC: usize = 16;

/// The format and schema arguments of a send call, for either the key or the value.
#[derive(Clone, Copy)]
pub(crate) struct Encoding<'a, 'py> {
    pub(crate) is_key: bool,
    pub(crate) format: Option<&'a str>,
    pub(crate) schema: Option<&'a Bound<'py, PyAny>>,
}

impl<'a, 'py> Encoding<'a, 'py> {
    pub(crate) fn key(format: Option<&'a str>, schema: Option<&'a Bound<'py, PyAny>>) -> Self {
        Encoding { is_key: true, format, schema }
    }

    pub(crate) fn value(format: Option<&'a str>, schema: Option<&'a Bound<'py, PyAny>>) -> Self {
        Encoding { is_key: false, format, schema }
    }

    /// Returns whether these arguments select the default encoding: plain JSON without a schema.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.schema.is_none() && matches!(self.format, None | Some("json"))
    }

    /// Returns whether `header_name` is a schema ID header for this part that the new encoding makes stale. Readers
    /// would prefer such a header, copied from a source record, to the ID in the payload.
    pub(crate) fn supersedes_header(&self, header_name: &[u8]) -> bool {
        let id_header = if self.is_key { KEY_HEADER } else { VALUE_HEADER };
        header_name == id_header && !self.is_plain() && self.format != Some("json")
    }

    /// Returns the schema type that the format implies, or `None` if it implies none.
    pub(crate) fn language(&self) -> PyResult<Option<SchemaType>> {
        let what = if self.is_key { "key_format" } else { "value_format" };
        let Some(format) = self.format else { return Ok(None) };
        if self.schema.is_none() && plain::language(format).is_some() {
            let argument = if self.is_key { "key_schema" } else { "schema" };
            return Err(PyValueError::new_err(format!(
                "{what} is {format:?}, which uses no registry: pass {argument}="
            )));
        }
        language(what, format).map_err(|error| PyValueError::new_err(error.0))
    }

    /// Rejects an object that would not match its schema in any of the formats that the topic's subject could use.
    fn check_any_format(
        &self,
        plain: &DeclaredSchema,
        schema: &Bound<'_, PyAny>,
        topic: &str,
        value: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let matches = |declared: &DeclaredSchema| {
            let written =
                objects::write(declared, value, TypeCoercion::Lossless, &mut Vec::new(), &mut FieldWarnings::new());
            written.is_ok_and(|result| result.is_ok())
        };
        let matches_as = |format| {
            let encoding = Encoding { format: Some(format), ..*self };
            encoding.compile(schema, topic).is_ok_and(|declared| matches(&declared))
        };

        if matches(plain) || ["avro", "json-schema", "protobuf"].into_iter().any(matches_as) {
            return Ok(());
        }
        // No format matches. Encode once more to raise the mismatch error.
        write_object(plain, value, if self.is_key { "key" } else { "value" })?.map(drop)
    }

    /// Compiles the schema.
    pub(crate) fn compile(&self, schema: &Bound<'_, PyAny>, topic: &str) -> PyResult<Arc<DeclaredSchema>> {
        self.language()?;
        let declaration = names::schemas::declaration.call(schema.py(), (schema, self.format, topic, self.is_key))?;
        let (text, format, message, imports, defaults, model) = declaration.extract()?;
        let declared = DeclaredSchema::new(Declaration { text, format, message, imports, defaults, model });
        declared.map(Arc::new).map_err(|error| PyValueError::new_err(error.0))
    }
}

struct Entry {
    is_key: bool,
    format: Option<String>,
    /// The schema object that the caller passed, or `None` for the subject's latest schema.
    schema: Option<Py<PyAny>>,
    declared: Arc<DeclaredSchema>,
}

/// Identifies the subject of a topic's keys or values.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SubjectKey {
    topic: String,
    is_key: bool,
}

/// A producer's schema cache.
#[derive(Default)]
pub(crate) struct Schemas {
    /// A `BTreeMap`, because every record looks up its topic, and comparing a few names is cheaper than hashing one.
    by_topic: Mutex<BTreeMap<String, Vec<Entry>>>,
    /// The format of each subject that was looked up in the registry.
    formats: Mutex<BTreeMap<SubjectKey, Option<&'static str>>>,
}

impl Schemas {
    fn cached_schema(&self, topic: &str, encoding: Encoding<'_, '_>) -> Option<Arc<DeclaredSchema>> {
        let key = (encoding.is_key, encoding.format, encoding.schema.map(Bound::as_ptr));
        let is_same =
            |entry: &&Entry| (entry.is_key, entry.format.as_deref(), entry.schema.as_ref().map(Py::as_ptr)) == key;
        self.by_topic.lock().get(topic)?.iter().rfind(is_same).map(|entry| entry.declared.clone())
    }

    fn cache_schema(&self, topic: &str, encoding: Encoding<'_, '_>, declared: &Arc<DeclaredSchema>) {
        let format = encoding.format.map(str::to_owned);
        let schema = encoding.schema.map(|object| object.clone().unbind());
        let mut all = self.by_topic.lock();
        let entries = all.entry(topic.to_owned()).or_default();
        entries.push(Entry { is_key: encoding.is_key, format, schema, declared: declared.clone() });
        let oldest = (entries.len() > MAX_SCHEMAS_PER_TOPIC).then(|| entries.remove(0));
        // Dropping an object may run Python code, so it happens after the lock is released.
        drop(all);
        drop(oldest);
    }

    /// Returns the format of a subject's latest schema, if it has one. The registry is queried only once per subject.
    fn subject_format(
        &self,
        py: Python<'_>,
        cluster: &ClusterSource,
        topic: &str,
        is_key: bool,
    ) -> PyResult<Option<&'static str>> {
        let Some(registry) = cluster.registry() else { return Ok(None) };
        let subject = SubjectKey { topic: topic.to_owned(), is_key };
        if let Some(format) = self.formats.lock().get(&subject) {
            return Ok(*format);
        }
        let format = runtime::wait(py, latest_format(registry, topic, is_key))?.map_err(send_table::error)?;
        self.formats.lock().insert(subject, format);
        Ok(format)
    }

    /// Returns the compiled schema if the caller passed one. It may not be registered yet. If neither the format
    /// argument nor the schema implies a format, the format of the topic's subject is used, or plain JSON if there is
    /// no subject.
    pub(crate) fn declared_schema(
        &self,
        cluster: &ClusterSource,
        topic: &str,
        encoding: Encoding<'_, '_>,
    ) -> PyResult<Option<Arc<DeclaredSchema>>> {
        let Some(schema) = encoding.schema else { return Ok(None) };
        if let Some(known) = self.cached_schema(topic, encoding) {
            return Ok(Some(known));
        }
        let mut declared = encoding.compile(schema, topic)?;
        if encoding.format.is_none()
            && !declared.needs_id()
            && let format @ Some(_) = self.subject_format(schema.py(), cluster, topic, encoding.is_key)?
        {
            declared = Encoding { format, ..encoding }.compile(schema, topic)?;
        }
        if let Some(problem) = declared.ambiguity(CHOOSE_MESSAGE) {
            return Err(PyValueError::new_err(problem));
        }
        self.cache_schema(topic, encoding, &declared);
        Ok(Some(declared))
    }

    /// Encodes a key or value.
    #[inline]
    pub(crate) fn encode_payload<'a>(
        &self,
        inner: &ProducerState,
        topic: &str,
        value: Option<&'a Bound<'_, PyAny>>,
        encoding: Encoding<'_, '_>,
    ) -> PyResult<Option<Cow<'a, [u8]>>> {
        let Some(value) = value else { return Ok(None) };
        if encoding.format.is_some()
            && encoding.is_plain()
            && let Some(json) = array_as_json(value, encoding.is_key)?
        {
            return Ok(Some(Cow::Owned(json.into_bytes())));
        }
        if encoding.is_plain() {
            runtime::convert::payload(value, if encoding.is_key { "key" } else { "value" }).map(Some)
        } else {
            Ok(Some(Cow::Owned(self.encode(&inner.source, topic, encoding, value)?)))
        }
    }

    /// Encodes an object without contacting the registry. Returns `None` if a registry request is needed.
    pub(crate) fn encode_offline(
        &self,
        cluster: &ClusterSource,
        topic: &str,
        encoding: Encoding<'_, '_>,
        value: &Bound<'_, PyAny>,
    ) -> PyResult<Option<Vec<u8>>> {
        let mut known = self.cached_schema(topic, encoding);
        if known.is_none() {
            encoding.language()?;
            if let Some(schema) = encoding.schema {
                let subject = || SubjectKey { topic: topic.to_owned(), is_key: encoding.is_key };
                let has_format = encoding.format.is_some() || self.formats.lock().contains_key(&subject());
                // Only the registry knows the subject's format, but an object that matches no format can be rejected
                // now.
                if !has_format {
                    let default = encoding.compile(schema, topic)?;
                    if !default.needs_id() {
                        encoding.check_any_format(&default, schema, topic, value)?;
                        return Ok(None);
                    }
                }
                known = self.declared_schema(cluster, topic, encoding)?;
            }
        }
        let Some(declared) = known else { return Ok(None) };

        // Read before the write, because another thread may be registering the schema.
        let has_id = !declared.needs_id();
        match write_object(&declared, value, if encoding.is_key { "key" } else { "value" })? {
            Ok(bytes) => Ok(has_id.then_some(bytes)),
            // The subject may have a newer schema.
            Err(_) if encoding.schema.is_none() => Ok(None),
            Err(mismatch) => Err(mismatch),
        }
    }

    /// Encodes an object with its declared schema, or else with its subject's latest schema. The latest schema is
    /// cached, and is fetched again only if an object does not match it.
    fn encode(
        &self,
        cluster: &ClusterSource,
        topic: &str,
        encoding: Encoding<'_, '_>,
        value: &Bound<'_, PyAny>,
    ) -> PyResult<Vec<u8>> {
        let py = value.py();
        let what = if encoding.is_key { "key" } else { "value" };
        let write = |declared: &DeclaredSchema| write_object(declared, value, what);
        let registry = || cluster.registry().ok_or_else(source::no_registry);

        if let Some(declared) = self.declared_schema(cluster, topic, encoding)? {
            if declared.needs_id() {
                runtime::wait(py, declared.register(registry()?, topic, encoding.is_key))?
                    .map_err(send_table::error)?;
            }
            return write(&declared)?;
        }

        if let Some(Ok(bytes)) = self.cached_schema(topic, encoding).map(|known| write(&known)).transpose()? {
            return Ok(bytes);
        }

        let kind = encoding.language()?.unwrap_or(SchemaType::Json);
        let latest = runtime::wait(py, DeclaredSchema::latest(registry()?, topic, encoding.is_key, kind))?;
        let Some(latest) = latest.map_err(send_table::error)?.map(Arc::new) else {
            let error = names::declared::undeclared.call(py, (topic, what, kind.to_string(), value))?;
            return Err(PyErr::from_value(error));
        };

        check_latest_schema(&latest, encoding.is_key)?;
        self.cache_schema(topic, encoding, &latest);
        write(&latest)?
    }
}

/// Raises if a subject's latest schema is a `.proto` file that does not determine the message to write.
pub(crate) fn check_latest_schema(latest: &DeclaredSchema, is_key: bool) -> PyResult<()> {
    let argument = if is_key { "key_schema" } else { "schema" };
    let problem = latest.ambiguity(&format!("{argument}={CHOOSE_MESSAGE}, or pass its generated class"));
    problem.map_or(Ok(()), |problem| Err(PyValueError::new_err(problem)))
}

/// Serializes an array as JSON, so that it is not sent as raw bytes. Returns `None` for any other value.
fn array_as_json(value: &Bound<'_, PyAny>, is_key: bool) -> PyResult<Option<String>> {
    let is_builtin = value.is_instance_of::<PyDict>()
        || value.is_instance_of::<PyList>()
        || value.is_instance_of::<PyBytes>()
        || value.is_instance_of::<PyString>();
    if is_builtin { Ok(None) } else { names::arrays::as_json.call(value.py(), (value, is_key))?.extract() }
}

/// Encodes a key or value. The inner error means that it does not match the schema.
fn write_object(declared: &DeclaredSchema, value: &Bound<'_, PyAny>, what: &str) -> PyResult<PyResult<Vec<u8>>> {
    let mut out = Vec::with_capacity(512);
    out.extend_from_slice(declared.prefix());
    let mismatch = |problem| PyValueError::new_err(format!("the {what} does not match its schema: {problem}"));
    let mut warnings = FieldWarnings::new();
    let written = objects::write(declared, value, TypeCoercion::Lossless, &mut out, &mut warnings)?;
    if written.is_ok() && !warnings.is_empty() {
        source::warn(value.py(), &Vec::from_iter(warnings.into_values()))?;
    }
    Ok(written.map(|()| out).map_err(mismatch))
}
