//! The messages that a consumer returns.
//!
//! A [`Message`] owns its data, so a kept message holds neither its fetch response nor its decompressed batch. The key
//! and the value are copied once, directly into the `bytes` objects that the getters return.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use pyo3::exceptions::{PyArithmeticError, PyValueError};
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};
use strandline_client::consumer::FetchedBatch;
use strandline_codecs::alone::{json_type, single};
use strandline_codecs::plain::{PLAIN_ADVICE, PlainSchema};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition, Uuid};
use strandline_network::offsets::CommittedOffset;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::convert::header_pairs;
use strandline_python_runtime::{convert, errors, objects};
use strandline_python_source as source;
use strandline_record::{Header, OwnedHeaders, RecordView};
use strandline_registry::ParsedSchema;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::{self, FramedPayload, KEY_HEADER, VALUE_HEADER};

use crate::plain_schemas;

/// The metadata that the messages of one batch share.
pub struct MessageOrigin {
    topic_id: Uuid,
    partition: Arc<TopicPartition>,
    leader_epoch: LeaderEpoch,
    /// The client's schema registry, if it has one.
    registry: Option<Arc<RegistryClient>>,
    /// The registry's location, if the message was unpickled.
    registry_location: OnceLock<String>,
}

impl MessageOrigin {
    pub(crate) fn new(batch: &FetchedBatch, registry: Option<&Arc<RegistryClient>>) -> Arc<MessageOrigin> {
        Arc::new(MessageOrigin {
            topic_id: batch.topic_id,
            partition: batch.partition().clone(),
            leader_epoch: batch.leader_epoch(),
            registry: registry.cloned(),
            registry_location: OnceLock::new(),
        })
    }

    /// Returns the partition.
    pub(crate) fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// Returns `offset` as a `CommittedOffset` with the batch's leader epoch and topic ID.
    pub(crate) fn commit_of(&self, offset: Offset) -> CommittedOffset {
        CommittedOffset { leader_epoch: self.leader_epoch, topic_id: self.topic_id, ..CommittedOffset::new(offset) }
    }
}

/// A record returned by a consumer.
///
/// Messages can be pickled and passed to other processes. You can also construct them directly, for
/// example to unit test a handler.
///
/// Parameters
/// ----------
/// topic : str
///     Topic name.
/// partition : int
///     Partition number.
/// offset : int
///     Offset within the partition.
/// timestamp : int, default -1
///     Milliseconds since the Unix epoch, or -1 for no timestamp.
/// key : bytes or str, optional
///     Record key. Strings are encoded as UTF-8.
/// value : bytes or str, optional
///     Record value. Strings are encoded as UTF-8.
/// headers : dict or list of tuple, optional
///     Record headers, as a dict or `(name, value)` pairs. Names are strings, and values are `bytes`,
///     `str` or `None`.
/// leader_epoch : int, optional
///     Epoch of the partition leader that wrote the record.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     cluster.producer().send("flights", key=b"UA", value=b"EWR-IAH").result().offset
/// ...     (message,) = cluster.consumer("flights", start="earliest", stop_at_end=True)
/// ...     message.key, message.value, message.partition, message.offset
/// 0
/// (b'UA', b'EWR-IAH', 0, 0)
#[pyclass(frozen, subclass, module = "strandline")]
pub struct Message {
    origin: Arc<MessageOrigin>,
    offset: Offset,
    timestamp: Timestamp,
    key: Option<Py<PyBytes>>,
    value: Option<Py<PyBytes>>,
    headers: OwnedHeaders,
    /// The number of bytes in the key, the value and the headers.
    size: u32,
    /// The encoded size of the record if a consumer fetched it, and otherwise 0.
    pub(crate) record_size: u32,
    /// Whether a handler has received the message.
    is_received: AtomicBool,
}

/// Identifies a record in its cluster.
#[derive(PartialEq, Eq, Hash)]
struct RecordId<'a> {
    topic: &'a str,
    partition: i32,
    offset: Offset,
}

impl Message {
    /// Copies a record. Runs no Python code, so the caller may hold a lock.
    #[inline]
    pub(crate) fn new(py: Python<'_>, origin: Arc<MessageOrigin>, record: &RecordView<'_>) -> Message {
        Message {
            origin,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(|key| PyBytes::new(py, key).unbind()),
            value: record.value.map(|value| PyBytes::new(py, value).unbind()),
            headers: record.headers.into(),
            size: payload_size(record.key, record.value, record.headers),
            record_size: 0,
            is_received: AtomicBool::new(false),
        }
    }

    /// Moves the message into a Python object that the garbage collector does not track.
    ///
    /// A message references only `bytes` objects, so it cannot be part of a cycle. If it were tracked, a program that
    /// keeps many messages would spend half of its time in collections.
    #[inline]
    #[allow(unsafe_code)]
    pub(crate) fn into_object(self, py: Python<'_>) -> PyResult<Bound<'_, Message>> {
        let object = Bound::new(py, self)?;
        // SAFETY: the thread is attached and owns the object. A tracked object has a GC header, and untracking it again
        // when it is freed has no effect.
        unsafe {
            if ffi::PyObject_GC_IsTracked(object.as_ptr()) != 0 {
                ffi::PyObject_GC_UnTrack(object.as_ptr().cast());
            }
        }
        Ok(object)
    }

    /// Notes that a handler receives the message, and returns whether this is the first time.
    pub(crate) fn mark_received(&self) -> bool {
        !self.is_received.swap(true, Ordering::Relaxed)
    }

    /// Returns the offset that a consumer commits after processing this message.
    pub fn offset_to_commit(&self) -> (TopicPartition, CommittedOffset) {
        (self.origin.partition().clone(), self.origin.commit_of(self.offset + 1))
    }

    fn record_id(&self) -> RecordId<'_> {
        RecordId {
            topic: &self.origin.partition.topic,
            partition: self.origin.partition.partition,
            offset: self.offset,
        }
    }

    pub(crate) fn topic_partition(&self) -> &TopicPartition {
        self.origin.partition()
    }

    /// Returns the number of bytes in the key, the value and the headers.
    pub(crate) fn size(&self) -> usize {
        self.size as usize
    }

    pub(crate) fn key_bytes(&self, py: Python<'_>) -> Option<&[u8]> {
        self.key.as_ref().map(|key| key.as_bytes(py))
    }

    fn value_bytes(&self, py: Python<'_>) -> Option<&[u8]> {
        self.value.as_ref().map(|value| value.as_bytes(py))
    }

    /// Returns the key or the value with its schema, which is the `schema` argument or comes from the registry.
    fn encoded_part<'py>(
        &self,
        py: Python<'py>,
        part: &str,
        schema: Option<&Bound<'py, PyAny>>,
        format: Option<&Bound<'py, PyString>>,
    ) -> PyResult<EncodedPart<'_>> {
        let (data, header_name) = match part {
            "value" => (self.value_bytes(py), VALUE_HEADER),
            "key" => (self.key_bytes(py), KEY_HEADER),
            other => return Err(PyValueError::new_err(format!("part is {other:?}: it must be 'value' or 'key'"))),
        };

        if let Some(schema) = schema {
            let schema = plain_schemas::parse_cached(schema, format)?;
            return Ok(data.map_or(EncodedPart::Null, |data| EncodedPart::Plain(schema, data)));
        }
        if format.is_some() {
            return Err(PyValueError::new_err(
                "format works only with schema, for plain Avro and Protobuf: omit it to use the schema registry, and \
                 use a scan for other formats",
            ));
        }

        // An unpickled message has only the registry's location, not its client.
        let unpickled = || source::registries::find(self.origin.registry_location.get()?);
        let registry = self.origin.registry.clone().or_else(unpickled).ok_or_else(source::no_registry)?;
        let Some(data) = data else { return Ok(EncodedPart::Null) };
        let (key, framed) = framing::split(data, framing::id_header(self.headers.iter(), header_name))
            .map_err(|reason| self.decode_error(part, &format!("{reason}. {PLAIN_ADVICE}")))?;

        let subject = format!("{}-{part}", self.origin.partition.topic);
        let lookup = async move { registry.schema_of(&key, &subject).await };
        let schema = runtime::wait(py, lookup)?.map_err(errors::registry)?;
        Ok(EncodedPart::Registered(schema.parsed, framed))
    }

    fn decode_error(&self, part: &str, reason: &str) -> PyErr {
        let RecordId { topic, partition, offset } = self.record_id();
        errors::undecodable(format!("the {part} at offset {offset} of {topic}-{partition} cannot be decoded: {reason}"))
    }
}

/// A message's key or value, with the schema that it was written with.
enum EncodedPart<'a> {
    Null,
    Plain(Arc<PlainSchema>, &'a [u8]),
    Registered(Arc<ParsedSchema>, FramedPayload<'a>),
}

#[pymethods]
impl Message {
    #[new]
    #[pyo3(
        signature = (topic, partition, offset, timestamp=-1, key=None, value=None, headers=None, leader_epoch=None),
        text_signature = "(topic, partition, offset, timestamp=-1, key=None, value=None, headers=None, leader_epoch=None)"
    )]
    #[allow(clippy::too_many_arguments)]
    fn made(
        py: Python<'_>,
        topic: String,
        partition: i32,
        offset: Offset,
        timestamp: Timestamp,
        key: Option<&Bound<'_, PyAny>>,
        value: Option<&Bound<'_, PyAny>>,
        headers: Option<&Bound<'_, PyAny>>,
        leader_epoch: Option<LeaderEpoch>,
    ) -> PyResult<Message> {
        let copy = |data: &Bound<'_, PyAny>, name: &str| -> PyResult<Py<PyBytes>> {
            Ok(PyBytes::new(data.py(), &convert::bytes(data, name)?).unbind())
        };
        let key = key.map(|key| copy(key, "key")).transpose()?;
        let value = value.map(|value| copy(value, "value")).transpose()?;

        let pairs = headers.map(header_pairs).transpose()?.unwrap_or_default();
        let headers = pairs.iter().map(|(key, value)| Header { key: key.as_bytes(), value: value.as_deref() });
        let headers = OwnedHeaders::encode(headers).ok_or_else(|| errors::invalid("a header cannot exceed 2 GiB"))?;

        let origin = MessageOrigin {
            topic_id: Uuid::ZERO,
            partition: Arc::new(TopicPartition { topic, partition }),
            leader_epoch: leader_epoch.unwrap_or(-1),
            registry: None,
            registry_location: OnceLock::new(),
        };
        let key_bytes = key.as_ref().map(|key| key.as_bytes(py));
        let value_bytes = value.as_ref().map(|value| value.as_bytes(py));
        let size = payload_size(key_bytes, value_bytes, headers.iter());
        let is_received = AtomicBool::new(false);
        Ok(Message {
            origin: Arc::new(origin),
            offset,
            timestamp,
            key,
            value,
            headers,
            size,
            record_size: 0,
            is_received,
        })
    }

    /// A pickled copy has only its own bytes, not those of the whole batch. A copy of a job is a plain message.
    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyTuple>> {
        let py = slf.py();
        let this = slf.get();
        let RecordId { topic, partition, offset } = this.record_id();
        let fields = (
            topic,
            partition,
            offset,
            this.timestamp(),
            this.key(py),
            this.value(py),
            this.headers(py)?,
            this.leader_epoch(),
        );

        let registry_location = this.origin.registry.as_deref().map(source::registries::location);
        let state = registry_location.or_else(|| this.origin.registry_location.get().cloned());
        (py.get_type::<Message>(), fields, state).into_pyobject(py)
    }

    fn __setstate__(&self, registry_location: String) {
        self.origin.registry_location.get_or_init(|| registry_location);
    }

    /// The topic name.
    #[getter]
    fn topic<'py>(&self, py: Python<'py>) -> Bound<'py, PyString> {
        PyString::new(py, &self.origin.partition.topic)
    }

    /// The partition number.
    #[getter]
    fn partition(&self) -> i32 {
        self.origin.partition.partition
    }

    /// The offset within the partition.
    #[getter]
    pub(crate) fn offset(&self) -> Offset {
        self.offset
    }

    /// The create time or log append time in milliseconds since the Unix epoch, or -1 if unset.
    #[getter]
    fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// The timestamp as a UTC `datetime`, or `None` if unset.
    #[getter]
    fn datetime<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        convert::datetime(py, self.timestamp)
    }

    /// The key as bytes, or `None` if the record has no key.
    #[getter]
    fn key<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.key.as_ref().map(|key| key.bind(py).clone())
    }

    /// The value as bytes, or `None` for a tombstone, which deletes its key from a compacted topic.
    #[getter]
    fn value<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.value.as_ref().map(|value| value.bind(py).clone())
    }

    /// Parse the value or key as JSON.
    ///
    /// Parameters
    /// ----------
    /// part : {"value", "key"}, default "value"
    ///     Part of the message to parse.
    ///
    /// Returns
    /// -------
    /// object
    ///     The parsed object, or `None` if that part is null.
    ///
    /// Raises
    /// ------
    /// DecodeError
    ///     If the data is not valid JSON.
    ///
    /// Examples
    /// --------
    /// >>> from strandline import Message
    /// >>> Message("flights", 0, 0, value='{"delay": 11}').json()
    /// {'delay': 11}
    #[pyo3(signature = (part="value"))]
    fn json<'py>(&self, py: Python<'py>, part: &str) -> PyResult<Bound<'py, PyAny>> {
        let data = match part {
            "value" => self.value_bytes(py),
            "key" => self.key_bytes(py),
            other => return Err(PyValueError::new_err(format!("part is {other:?}: it must be 'value' or 'key'"))),
        };
        let Some(data) = data else { return Ok(py.None().into_bound(py)) };

        if let Some(objects) = strandline_python_json::read(py, data) {
            return Ok(objects);
        }

        // Fall back to `json.loads`, so that the result always matches it. Unlike the native reader that scans use, it
        // accepts UTF-16, a byte order mark, unpaired surrogates and deeper nesting.
        let data = PyBytes::new(py, data);
        py.import("json")?.call_method1("loads", (&data,)).map_err(|cause| {
            let RecordId { topic, partition, offset } = self.record_id();
            // A leading zero is the schema registry's magic byte.
            let advice = if data.as_bytes().first() == Some(&0) { "; decode() reads values with a schema" } else { "" };
            errors::undecodable(format!(
                "the {part} at offset {offset} of {topic}-{partition} is not JSON: it is {} ({}){advice}",
                bytes_repr(Some(data.as_bytes())),
                cause.value(py)
            ))
        })
    }

    /// Decode an Avro, Protobuf or JSON Schema value or key.
    ///
    /// Parameters
    /// ----------
    /// part : {"value", "key"}, default "value"
    ///     Part of the message to decode.
    /// schema : generated Protobuf class, ProtobufSchema, str or dict, optional
    ///     The Protobuf or Avro definition of data that has no schema ID. By default, the data's schema ID is
    ///     looked up in the schema registry.
    /// format : {"plain-avro", "plain-protobuf"}, optional
    ///     The format of the data. Required only if `schema` is a model or an Arrow schema.
    ///
    /// Returns
    /// -------
    /// object
    ///     The decoded object, or `None` if that part is null. Records become dicts, with `datetime`,
    ///     `Decimal` and `bytes` fields where the schema specifies them.
    ///
    /// Raises
    /// ------
    /// DecodeError
    ///     If the data cannot be decoded. JSON Schema data is parsed but not validated.
    /// SchemaRegistryError
    ///     If the schema is not in the registry.
    /// InvalidRequestError
    ///     If `schema` is omitted and the client has no schema registry configured.
    ///
    /// Examples
    /// --------
    /// >>> import polars as pl
    /// >>> import strandline as sl
    /// >>> with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
    /// ...     _ = producer.send_table("flights", pl.DataFrame({"carrier": ["UA"], "delay": [11]}), value_format="avro")
    /// ...     (message,) = cluster.consumer("flights", start="earliest", stop_at_end=True)
    /// ...     print(message.decode())
    /// {'carrier': 'UA', 'delay': 11}
    #[pyo3(signature = (part="value", *, schema=None, format=None))]
    fn decode<'py>(
        &self,
        py: Python<'py>,
        part: &str,
        schema: Option<&Bound<'py, PyAny>>,
        format: Option<&Bound<'py, PyString>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let decode_error = |reason: &str| self.decode_error(part, reason);
        let (schema, framed) = match self.encoded_part(py, part, schema, format)? {
            EncodedPart::Null => return Ok(py.None().into_bound(py)),
            EncodedPart::Plain(schema, data) => {
                let row = schema.decode(data, part == "key").map_err(|error| decode_error(&error.to_string()))?;
                return row.map_or_else(|| Ok(py.None().into_bound(py)), |row| objects::object(py, &row, 0));
            }
            EncodedPart::Registered(schema, framed) => (schema, framed),
        };

        match single(&schema, framed).map_err(|error| decode_error(&error.0))? {
            Some(row) => objects::object(py, &row, 0),
            None => objects::json(py, framed.data, &json_type(&schema)).map_err(|error| {
                if error.is_instance_of::<PyArithmeticError>(py) {
                    decode_error("the exponent of a number is too large for a Decimal: a scan returns it as text")
                } else if error.is_instance_of::<PyValueError>(py) {
                    decode_error(&error.value(py).to_string())
                } else {
                    error
                }
            }),
        }
    }

    /// Return the full name of the value's or key's record type, such as `"shop.OrderPlaced"`.
    ///
    /// Use it to choose a handler in a topic with several event types. The name is that of the Avro record
    /// or Protobuf message, or the `title` of the JSON Schema. If the schema is a union of event types, it
    /// is the name of the message's branch.
    ///
    /// Parameters
    /// ----------
    /// part : {"value", "key"}, default "value"
    ///     Part of the message to name.
    /// schema : generated Protobuf class, ProtobufSchema, str or dict, optional
    ///     The Protobuf or Avro definition of data that has no schema ID. By default, the data's schema ID is
    ///     looked up in the schema registry.
    /// format : {"plain-avro", "plain-protobuf"}, optional
    ///     The format of the data. Required only if `schema` is a model or an Arrow schema.
    ///
    /// Returns
    /// -------
    /// str or None
    ///     The name, or `None` if that part is null or its type has no name, like an Avro string.
    ///
    /// Raises
    /// ------
    /// DecodeError
    ///     If the data has no schema ID, or does not identify one type of its schema.
    /// SchemaRegistryError
    ///     If the schema is not in the registry.
    /// InvalidRequestError
    ///     If `schema` is omitted and the client has no schema registry configured.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> placed = 'syntax = "proto3"; package shop; message OrderPlaced { int64 id = 1; }'
    /// >>> with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
    /// ...     _ = producer.send("orders", {"id": 7}, schema=placed).result()
    /// ...     (message,) = cluster.consumer("orders", start="earliest", stop_at_end=True)
    /// ...     print(message.record_name())
    /// shop.OrderPlaced
    #[pyo3(signature = (part="value", *, schema=None, format=None))]
    fn record_name<'py>(
        &self,
        py: Python<'py>,
        part: &str,
        schema: Option<&Bound<'py, PyAny>>,
        format: Option<&Bound<'py, PyString>>,
    ) -> PyResult<Option<String>> {
        let name = match self.encoded_part(py, part, schema, format)? {
            EncodedPart::Null => Ok(None),
            EncodedPart::Plain(schema, data) => schema.record_name(data),
            EncodedPart::Registered(schema, framed) if matches!(*schema, ParsedSchema::Protobuf(_)) => {
                framed.message().and_then(|payload| schema.record_name(payload.indexes, payload.data))
            }
            EncodedPart::Registered(schema, framed) => schema.record_name(&[], framed.data),
        };
        name.map_err(|reason| self.decode_error(part, reason))
    }

    /// The headers as an ordered list of `(name, value)` pairs. Names can repeat, and values can be `None`.
    #[getter]
    fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let pair = |header: Header<'_>| {
            let key = PyString::new(py, &String::from_utf8_lossy(header.key));
            (key, header.value.map(|value| PyBytes::new(py, value)))
        };
        PyList::new(py, self.headers.iter().map(pair))
    }

    /// The epoch of the leader that wrote the record, or `None` if the broker did not report it.
    #[getter]
    pub(crate) fn leader_epoch(&self) -> Option<LeaderEpoch> {
        (self.origin.leader_epoch >= 0).then_some(self.origin.leader_epoch)
    }

    pub(crate) fn __repr__(&self, py: Python<'_>) -> String {
        let RecordId { topic, partition, offset } = self.record_id();
        let headers = match self.headers.iter().len() {
            0 => String::new(),
            count => format!(", headers={count}"),
        };
        format!(
            "Message(topic='{topic}', partition={partition}, offset={offset}, timestamp={}, key={}, value={}{headers})",
            self.timestamp,
            bytes_repr(self.key_bytes(py)),
            bytes_repr(self.value_bytes(py)),
        )
    }

    /// Returns the HTML for notebooks: the fields of the message, one per line.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::html::message.call(slf.py(), (slf,))
    }

    fn __eq__(&self, py: Python<'_>, other: &Message) -> bool {
        self.record_id() == other.record_id()
            && self.timestamp == other.timestamp
            && self.key_bytes(py) == other.key_bytes(py)
            && self.value_bytes(py) == other.value_bytes(py)
    }

    fn __hash__(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.record_id().hash(&mut hasher);
        hasher.finish()
    }
}

/// Returns the number of bytes in a key, a value and headers.
#[inline]
fn payload_size<'a>(key: Option<&[u8]>, value: Option<&[u8]>, headers: impl Iterator<Item = Header<'a>>) -> u32 {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers_size: usize = headers.map(|header| header.key.len() + length(header.value)).sum();
    u32::try_from(length(key) + length(value) + headers_size).unwrap_or(u32::MAX)
}

/// Formats bytes as a Python literal, truncating long values.
fn bytes_repr(bytes: Option<&[u8]>) -> String {
    const LIMIT: usize = 48;
    let Some(bytes) = bytes else { return "None".to_owned() };
    let text: String =
        bytes.iter().take(LIMIT).flat_map(|byte| std::ascii::escape_default(*byte)).map(char::from).collect();
    // Python does not escape double quotes.
    let text = text.replace("\\\"", "\"");
    if bytes.len() > LIMIT { format!("b'{text}'... ({} bytes)", bytes.len()) } else { format!("b'{text}'") }
}
