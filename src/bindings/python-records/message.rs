//! The messages that a consumer returns: each is an index into a fetched batch.
//!
//! A fetched batch is parsed once, without the GIL, into a [`MessageBatch`], which stores the location of each record's
//! key and value in the batch body. A [`Message`] is a reference to that batch plus an index, and creates its `bytes`
//! objects on access. A message therefore keeps its whole batch in memory.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use pyo3::exceptions::{PyArithmeticError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};
use strandline_client::consumer::FetchedBatch;
use strandline_codecs::alone::{json_type, single};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition, Uuid};
use strandline_network::offsets::CommittedOffset;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::convert::header_pairs;
use strandline_python_runtime::{ProcessLocal, convert, errors, objects};
use strandline_python_source as source;
use strandline_record::records::RecordView;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::{self, KEY_HEADER, VALUE_HEADER};

/// A record's offset and timestamp, and the location of its key, value and headers in the batch body.
struct Position {
    offset: Offset,
    timestamp: Timestamp,
    key: Span,
    value: Span,
    headers: Vec<(Span, Span)>,
}

impl Position {
    #[inline]
    fn new(body: &[u8], record: &RecordView<'_>) -> Position {
        Position {
            offset: record.offset,
            timestamp: record.timestamp,
            key: Span::new(body, record.key),
            value: Span::new(body, record.value),
            headers: record.headers.map(|h| (Span::new(body, Some(h.key)), Span::new(body, h.value))).collect(),
        }
    }
}

/// A byte range in the batch body, or a null value if `len` is [`NULL`].
#[derive(Clone, Copy)]
struct Span {
    start: u32,
    len: u32,
}

const NULL: u32 = u32::MAX;

impl Span {
    /// Returns the position of `piece`, a slice of `body`.
    #[inline]
    fn new(body: &[u8], piece: Option<&[u8]>) -> Span {
        match piece {
            None => Span { start: 0, len: NULL },
            // A batch's length is an i32, so both numbers fit.
            Some(piece) => Span {
                start: (piece.as_ptr() as usize).wrapping_sub(body.as_ptr() as usize) as u32,
                len: piece.len() as u32,
            },
        }
    }

    #[inline]
    fn in_body(self, body: &[u8]) -> Option<&[u8]> {
        if self.len == NULL {
            return None;
        }
        let start = self.start as usize;
        body.get(start..start + self.len as usize)
    }
}

/// The batch body of a message that was constructed from Python.
#[derive(Default)]
struct Body(Vec<u8>);

impl Body {
    fn add(&mut self, piece: Option<&[u8]>) -> PyResult<Span> {
        let Some(piece) = piece else { return Ok(Span { start: 0, len: NULL }) };
        let start = u32::try_from(self.0.len()).ok().filter(|start| piece.len() < (NULL - start) as usize);
        let start = start.ok_or_else(|| errors::invalid("a message cannot exceed 4 GiB"))?;
        self.0.extend_from_slice(piece);
        Ok(Span { start, len: piece.len() as u32 })
    }
}

/// The records of one fetched batch that the consumer will return.
pub struct MessageBatch {
    topic_id: Uuid,
    partition: Arc<TopicPartition>,
    leader_epoch: LeaderEpoch,
    next_offset: Offset,
    body: ProcessLocal<Bytes>,
    places: Vec<Position>,
    /// The client's schema registry, if it has one.
    registry: Option<Arc<RegistryClient>>,
    /// The registry's URLs, if the message was unpickled.
    registry_urls: OnceLock<String>,
}

impl MessageBatch {
    /// Parses a fetched batch.
    pub(crate) fn read(batch: &FetchedBatch, registry: Option<Arc<RegistryClient>>) -> MessageBatch {
        let body = batch.body();
        let mut places = Vec::with_capacity(batch.len());
        places.extend(batch.records().map(|record| Position::new(body, &record)));
        MessageBatch {
            topic_id: batch.topic_id,
            partition: batch.partition().clone(),
            leader_epoch: batch.leader_epoch(),
            next_offset: batch.next_offset(),
            body: ProcessLocal::new("message", body.clone()),
            places,
            registry,
            registry_urls: OnceLock::new(),
        }
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns the partition.
    pub(crate) fn partition(&self) -> TopicPartition {
        TopicPartition::clone(&self.partition)
    }

    /// Returns `offset` as a `CommittedOffset` with this batch's leader epoch and topic ID.
    pub(crate) fn commit_of(&self, offset: Offset) -> CommittedOffset {
        CommittedOffset { leader_epoch: self.leader_epoch, topic_id: self.topic_id, ..CommittedOffset::new(offset) }
    }

    /// Returns the offset of the record at `index`, or `next_offset` if `index` is past the last record.
    pub(crate) fn offset(&self, index: usize) -> Offset {
        self.places.get(index).map_or(self.next_offset, |place| place.offset)
    }

    /// Returns the offset at which reading continues after these records.
    pub(crate) fn next_offset(&self) -> Offset {
        self.next_offset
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
    batch: Arc<MessageBatch>,
    index: u32,
}

impl Message {
    #[inline]
    pub(crate) fn new(batch: &Arc<MessageBatch>, index: usize) -> Message {
        Message { batch: batch.clone(), index: index as u32 }
    }

    fn place(&self) -> &Position {
        // A `Message` is created only with a valid index, and batches never shrink.
        &self.batch.places[self.index as usize]
    }

    fn bytes<'py>(&self, py: Python<'py>, span: Span) -> Option<Bound<'py, PyBytes>> {
        span.in_body(self.batch.body.anywhere()).map(|bytes| PyBytes::new(py, bytes))
    }

    /// Returns the offset that a consumer commits after processing this message.
    pub fn committed(&self) -> (TopicPartition, CommittedOffset) {
        (self.batch.partition(), self.batch.commit_of(self.place().offset + 1))
    }

    fn parts(&self) -> (&str, i32, Offset) {
        (&self.batch.partition.topic, self.batch.partition.partition, self.place().offset)
    }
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
        topic: String,
        partition: i32,
        offset: Offset,
        timestamp: Timestamp,
        key: Option<&Bound<'_, PyAny>>,
        value: Option<&Bound<'_, PyAny>>,
        headers: Option<&Bound<'_, PyAny>>,
        leader_epoch: Option<LeaderEpoch>,
    ) -> PyResult<Message> {
        let mut body = Body::default();
        let key = body.add(key.map(|key| convert::bytes(key, "key")).transpose()?.as_deref())?;
        let value = body.add(value.map(|value| convert::bytes(value, "value")).transpose()?.as_deref())?;
        let headers = headers.map(header_pairs).transpose()?.unwrap_or_default();
        let headers =
            headers.iter().map(|(key, value)| Ok((body.add(Some(key.as_bytes()))?, body.add(value.as_deref())?)));
        let headers = headers.collect::<PyResult<_>>()?;
        let batch = MessageBatch {
            topic_id: Uuid::ZERO,
            partition: Arc::new(TopicPartition { topic, partition }),
            leader_epoch: leader_epoch.unwrap_or(-1),
            next_offset: offset.saturating_add(1),
            body: ProcessLocal::new("message", body.0.into()),
            places: vec![Position { offset, timestamp, key, value, headers }],
            registry: None,
            registry_urls: OnceLock::new(),
        };
        Ok(Message { batch: Arc::new(batch), index: 0 })
    }

    /// A pickled copy has only its own bytes, not those of the whole batch. A copy of a job is a plain message.
    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyTuple>> {
        let py = slf.py();
        let this = slf.get();
        let (topic, partition, offset) = this.parts();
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
        let registry_urls = this.batch.registry.as_deref().map(source::registries::urls);
        let state = registry_urls.or_else(|| this.batch.registry_urls.get().cloned());
        (py.get_type::<Message>(), fields, state).into_pyobject(py)
    }

    fn __setstate__(&self, registry_urls: String) {
        self.batch.registry_urls.get_or_init(|| registry_urls);
    }

    /// The topic name.
    #[getter]
    fn topic<'py>(&self, py: Python<'py>) -> Bound<'py, PyString> {
        PyString::new(py, &self.batch.partition.topic)
    }

    /// The partition number.
    #[getter]
    fn partition(&self) -> i32 {
        self.batch.partition.partition
    }

    /// The offset within the partition.
    #[getter]
    fn offset(&self) -> Offset {
        self.place().offset
    }

    /// The create time or log append time in milliseconds since the Unix epoch, or -1 if unset.
    #[getter]
    fn timestamp(&self) -> Timestamp {
        self.place().timestamp
    }

    /// The timestamp as a UTC `datetime`, or `None` if unset.
    #[getter]
    fn datetime<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        convert::datetime(py, self.place().timestamp)
    }

    /// The key as bytes, or `None` if the record has no key.
    #[getter]
    fn key<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.bytes(py, self.place().key)
    }

    /// The value as bytes, or `None` for a tombstone, which deletes its key from a compacted topic.
    #[getter]
    fn value<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.bytes(py, self.place().value)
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
    /// ValueError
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
            "value" => self.place().value,
            "key" => self.place().key,
            other => return Err(PyValueError::new_err(format!("part is {other:?}: it must be 'value' or 'key'"))),
        };
        let Some(data) = data.in_body(self.batch.body.anywhere()) else { return Ok(py.None().into_bound(py)) };
        if let Some(objects) = strandline_python_json::read(py, data) {
            return Ok(objects);
        }
        // Fall back to `json.loads`, so that the result always matches it. Unlike the native reader that scans use, it
        // accepts UTF-16, a byte order mark, unpaired surrogates and deeper nesting.
        let data = PyBytes::new(py, data);
        py.import("json")?.call_method1("loads", (&data,)).map_err(|cause| {
            let (topic, partition, offset) = self.parts();
            let advice = if data.as_bytes().first() == Some(&0) { "; decode() reads values with a schema" } else { "" };
            PyValueError::new_err(format!(
                "the {part} at offset {offset} of {topic}-{partition} is not JSON: it is {} ({}){advice}",
                bytes_repr(Some(data.as_bytes())),
                cause.value(py)
            ))
        })
    }

    /// Decode an Avro, Protobuf or JSON Schema value or key using the schema registry.
    ///
    /// Parameters
    /// ----------
    /// part : {"value", "key"}, default "value"
    ///     Part of the message to decode.
    ///
    /// Returns
    /// -------
    /// object
    ///     The decoded object, or `None` if that part is null. Records become dicts, with `datetime`,
    ///     `Decimal` and `bytes` fields where the schema specifies them.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If the data has no schema ID or cannot be decoded. JSON Schema data is parsed but not validated.
    /// SchemaRegistryError
    ///     If the schema is not in the registry.
    /// InvalidRequestError
    ///     If the client has no schema registry configured.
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
    #[pyo3(signature = (part="value"))]
    fn decode<'py>(&self, py: Python<'py>, part: &str) -> PyResult<Bound<'py, PyAny>> {
        let body = self.batch.body.anywhere();
        let place = self.place();
        let (data, name) = match part {
            "value" => (place.value, VALUE_HEADER),
            "key" => (place.key, KEY_HEADER),
            other => return Err(PyValueError::new_err(format!("part is {other:?}: it must be 'value' or 'key'"))),
        };
        let unpickled = || source::registries::find(self.batch.registry_urls.get()?);
        let registry = self.batch.registry.clone().or_else(unpickled).ok_or_else(source::no_registry)?;
        let Some(value) = data.in_body(body) else { return Ok(py.None().into_bound(py)) };
        let header = place.headers.iter().find(|(key, _)| key.in_body(body) == Some(name));
        let (topic, partition, offset) = self.parts();
        let decode_error = |reason: &str| {
            let message = format!("the {part} at offset {offset} of {topic}-{partition} cannot be decoded: {reason}");
            PyValueError::new_err(message)
        };
        let (key, framed) = framing::split(value, header.and_then(|(_, id)| id.in_body(body))).map_err(decode_error)?;
        let subject = format!("{topic}-{part}");
        let schema =
            runtime::wait(py, async move { registry.schema_of(&key, &subject).await })?.map_err(errors::registry)?;
        match single(&schema.parsed, framed).map_err(|reason| decode_error(&reason))? {
            Some(row) => objects::object(py, &row, 0),
            None => objects::json(py, framed.data, &json_type(&schema.parsed)).map_err(|error| match error
                .is_instance_of::<PyArithmeticError>(
                py,
            ) {
                true => decode_error("the exponent of a number is too large for a Decimal: a scan returns it as text"),
                false => error,
            }),
        }
    }

    /// The headers as an ordered list of `(name, value)` pairs. Names can repeat, and values can be `None`.
    #[getter]
    fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let body = self.batch.body.anywhere();
        let pair = |(key, value): &(Span, Span)| {
            let key = String::from_utf8_lossy(key.in_body(body).unwrap_or_default());
            PyTuple::new(py, [PyString::new(py, &key).into_any(), self.bytes(py, *value).into_pyobject(py)?.into_any()])
        };
        PyList::new(py, self.place().headers.iter().map(pair).collect::<PyResult<Vec<_>>>()?)
    }

    /// The epoch of the leader that wrote the record, or `None` if the broker did not report it.
    #[getter]
    fn leader_epoch(&self) -> Option<LeaderEpoch> {
        (self.batch.leader_epoch >= 0).then_some(self.batch.leader_epoch)
    }

    pub(crate) fn __repr__(&self) -> String {
        let body = self.batch.body.anywhere();
        let place = self.place();
        let (topic, partition, offset) = self.parts();
        let headers = match place.headers.len() {
            0 => String::new(),
            count => format!(", headers={count}"),
        };
        format!(
            "Message(topic='{topic}', partition={partition}, offset={offset}, timestamp={}, key={}, value={}{headers})",
            place.timestamp,
            bytes_repr(place.key.in_body(body)),
            bytes_repr(place.value.in_body(body)),
        )
    }

    /// Returns the HTML for notebooks: the fields of the message, one per line.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::html::message.call(slf.py(), (slf,))
    }

    fn __eq__(&self, other: &Message) -> bool {
        let bytes = |message: &Message, span: Span| span.in_body(message.batch.body.anywhere()).map(<[u8]>::to_vec);
        let own = self.place();
        let others = other.place();
        self.parts() == other.parts()
            && own.timestamp == others.timestamp
            && bytes(self, own.key) == bytes(other, others.key)
            && bytes(self, own.value) == bytes(other, others.value)
    }

    fn __hash__(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.parts().hash(&mut hasher);
        hasher.finish()
    }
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
