//! The `send_table` method of both producers.

use pyo3::prelude::*;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::{arg, signals};
use strandline_scan::ArrowProduceOptions;

use super::{AsyncProducer, Producer};
use crate::declared::Encoding;
use crate::send_table::{self, Arguments, Table};

#[pymethods]
impl Producer {
    /// Send each row of a DataFrame or Arrow table as a record, and wait for the results.
    ///
    /// The data is streamed in batches without converting rows to Python objects, so it can be larger than
    /// memory. Reading pauses while the producer's buffer is full. A failed row does not stop the others,
    /// and is raised at the end.
    ///
    /// In a terminal or notebook, progress appears on stderr after a second. If the call is interrupted or
    /// fails partway, a note on the exception says how many rows were acknowledged.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic
    ///     Topic to write to.
    /// data : DataFrame, Arrow-compatible object, list of dict or numpy.ndarray
    ///     Rows to send. Accepts any object that implements the Arrow PyCapsule interface, including pandas
    ///     and polars DataFrames, pyarrow tables, batches and readers, DuckDB relations and scans.
    ///     A polars LazyFrame or a pyarrow dataset is streamed in batches, which requires pyarrow.
    ///
    ///     A list of dicts requires pyarrow. Fields missing from a dict are set to their default or to
    ///     null. With `schema`, the list can also contain models, dataclasses or Protobuf messages.
    ///
    ///     A numeric NumPy array also requires pyarrow. Each row is sent with the same bytes as `send(row)`.
    /// key : str or list of str, optional
    ///     Column to use as the record key. Binary and string columns are sent unchanged. Numbers are
    ///     encoded big-endian, as Kafka's serializers do (`strandline load` sends them as text). A list of
    ///     columns is encoded as a JSON object. By default, records have no key.
    /// key_format : {"binary", "text", "json", "json-schema", "avro", "protobuf"}, optional
    ///     Serialization format for the key. `"text"` sends the number 42 as `b"42"`. `"json-schema"`,
    ///     `"avro"` and `"protobuf"` require a schema registry. UUIDs are sent as text, as by `send`, unless
    ///     you pass `"binary"`.
    /// key_schema : Schema, optional
    ///     Key schema. Accepts the same types as `schema`.
    /// keep : bool, default True
    ///     Include the `key` and `timestamp` columns in the value. Ignored if you pass `value` or `schema`.
    /// value : str or list of str, optional
    ///     Column to use as the record value, or a list of columns to encode as an object. By default, the
    ///     value is an object containing every column except `partition`, `headers` and `tombstones`.
    /// value_format : {"json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"}, optional
    ///     Serialization format for the value. Defaults to the format that `schema` implies, or `"json"`.
    ///     Formats other than `"json"` require a schema registry. If you omit `schema`, they use the
    ///     topic's registered schema. If no registered schema matches the columns, a new one is inferred
    ///     and registered.
    ///     The plain formats require `schema` instead of a registry, and write no schema ID.
    /// schema : Schema, optional
    ///     Value schema: an Arrow schema, pydantic model, dataclass, generated Protobuf class, or an Avro,
    ///     Protobuf or JSON Schema definition. Rows that do not match the schema fail.
    ///     Every column in the schema is included in the value, even if it is also the key or timestamp.
    /// partition : int or str, optional
    ///     Partition to write to, or the name of a column of partition numbers. By default, the key's hash
    ///     determines the partition, and records without a key are spread across partitions.
    /// timestamp : str, optional
    ///     Column to use as the record timestamp. It can contain timestamps (UTC unless they have a time
    ///     zone), dates, ISO 8601 strings, or int64 milliseconds since the Unix epoch. If omitted or null,
    ///     the current time is used.
    /// headers : str, optional
    ///     Column to use as the record headers. It can contain maps, dicts, lists of pairs, or the
    ///     `list<struct<key, value>>` type that scans return.
    /// tombstones : str, optional
    ///     Boolean column that marks deletes. Rows where it is `True` are sent with a null value, which
    ///     deletes their key from a compacted topic.
    /// allow_nan : bool, default False
    ///     Write `NaN` and `Infinity` to JSON, which scans and Python's `json` module can read. Otherwise, NaN
    ///     is written as null, and a row with an infinite number fails.
    /// pace : float, optional
    ///     Replay the rows at this multiple of real time, based on the `timestamp` column. For example,
    ///     3600 sends an hour of data per second. Row order and timestamps are preserved, and out-of-order
    ///     rows are sent immediately.
    ///
    /// Returns
    /// -------
    /// SentTable
    ///     The number of rows written, and their offsets.
    ///
    /// Raises
    /// ------
    /// KafkaError
    ///     If any row was not written. The exception's `result` attribute is the `SentTable`, whose `failed`
    ///     lists each of those rows with its exception.
    /// TypeError
    ///     If `data` is not a supported table type.
    /// ValueError
    ///     If an argument is invalid, such as a missing column or a type that cannot be serialized. In that
    ///     case nothing is sent. Also raised if reading `data` fails partway, after the earlier rows have
    ///     been sent.
    /// SchemaRegistryError
    ///     If the registry rejects the schema, for example because it is incompatible with an earlier
    ///     version.
    ///
    /// Examples
    /// --------
    /// >>> import polars as pl
    /// >>> import strandline as sl
    /// >>> flights = pl.DataFrame({"carrier": ["UA", "AA"], "to": ["IAH", "MIA"], "delay": [11, None]})
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     sent = producer.send_table("flights", flights, key="carrier")
    /// ...     topic = cluster.topic("flights")
    /// ...     values = topic.scan(value_format="text").to_pyarrow()["value"].to_pylist()
    /// ...     copied = producer.send_table("copy", topic.scan(), key="key", value="value", timestamp="timestamp")
    /// >>> sent
    /// SentTable(rows=2, partitions={0: SentPartition(rows=2, first_offset=0, last_offset=1)}, failed=[])
    /// >>> values
    /// ['{"carrier":"UA","to":"IAH","delay":11}', '{"carrier":"AA","to":"MIA","delay":null}']
    /// >>> copied.rows
    /// 2
    #[pyo3(signature = (
        topic, data, *, key=None, key_format=None, key_schema=None, keep=true, value=None,
        value_format=None, schema=None, partition=None, timestamp=None, headers=None, tombstones=None, allow_nan=false,
        pace=None
    ))]
    #[allow(clippy::too_many_arguments)]
    fn send_table<'py>(
        &self,
        py: Python<'py>,
        #[pyo3(from_py_with = arg::topic)] topic: String,
        data: &Bound<'py, PyAny>,
        key: Option<&Bound<'py, PyAny>>,
        key_format: Option<&str>,
        key_schema: Option<&Bound<'py, PyAny>>,
        keep: bool,
        value: Option<&Bound<'py, PyAny>>,
        value_format: Option<&str>,
        schema: Option<&Bound<'py, PyAny>>,
        partition: Option<&Bound<'py, PyAny>>,
        timestamp: Option<String>,
        headers: Option<String>,
        tombstones: Option<String>,
        allow_nan: bool,
        pace: Option<f64>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let options = send_table::options(key, value, partition, timestamp, headers)?;
        let options = ArrowProduceOptions { tombstones, allow_nan, ..options };
        let key = Encoding::key(key_format, key_schema);
        let value = Encoding::value(value_format, schema);
        let arguments = Arguments { topic, options, keep, key, value, pace };
        let producer = self.0.inner()?;
        let schemas = &*self.0.schemas;
        let is_blocking = true;
        signals::watched(py, |raised| {
            Table::new(producer, schemas, data, arguments, is_blocking)?.send_blocking(py, raised)
        })
    }
}

#[pymethods]
impl AsyncProducer {
    /// Send each row of a DataFrame or Arrow table as a record, and wait for the results.
    ///
    /// The data is read in a background thread. If the call is cancelled, rows that are already buffered
    /// are still sent, the rest are skipped, and a logged warning says how many rows were acknowledged. If the
    /// call fails partway, a note on the exception reports that number.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic
    ///     Topic to write to.
    /// data : DataFrame, Arrow-compatible object, list of dict or numpy.ndarray
    ///     Rows to send. Accepts any object that implements the Arrow PyCapsule interface, including pandas
    ///     and polars DataFrames, pyarrow tables, batches and readers, DuckDB relations and scans.
    ///     A polars LazyFrame or a pyarrow dataset is streamed in batches, which requires pyarrow.
    ///
    ///     A list of dicts requires pyarrow. Fields missing from a dict are set to their default or to
    ///     null. With `schema`, the list can also contain models, dataclasses or Protobuf messages.
    ///
    ///     A numeric NumPy array also requires pyarrow. Each row is sent with the same bytes as `send(row)`.
    /// key : str or list of str, optional
    ///     Column to use as the record key. Binary and string columns are sent unchanged. Numbers are
    ///     encoded big-endian, as Kafka's serializers do (`strandline load` sends them as text). A list of
    ///     columns is encoded as a JSON object. By default, records have no key.
    /// key_format : {"binary", "text", "json", "json-schema", "avro", "protobuf"}, optional
    ///     Serialization format for the key. `"text"` sends the number 42 as `b"42"`. `"json-schema"`,
    ///     `"avro"` and `"protobuf"` require a schema registry. UUIDs are sent as text, as by `send`, unless
    ///     you pass `"binary"`.
    /// key_schema : Schema, optional
    ///     Key schema. Accepts the same types as `schema`.
    /// keep : bool, default True
    ///     Include the `key` and `timestamp` columns in the value. Ignored if you pass `value` or `schema`.
    /// value : str or list of str, optional
    ///     Column to use as the record value, or a list of columns to encode as an object. By default, the
    ///     value is an object containing every column except `partition`, `headers` and `tombstones`.
    /// value_format : {"json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"}, optional
    ///     Serialization format for the value. Defaults to the format that `schema` implies, or `"json"`.
    ///     Formats other than `"json"` require a schema registry. If you omit `schema`, they use the
    ///     topic's registered schema. If no registered schema matches the columns, a new one is inferred
    ///     and registered.
    ///     The plain formats require `schema` instead of a registry, and write no schema ID.
    /// schema : Schema, optional
    ///     Value schema: an Arrow schema, pydantic model, dataclass, generated Protobuf class, or an Avro,
    ///     Protobuf or JSON Schema definition. Rows that do not match the schema fail.
    ///     Every column in the schema is included in the value, even if it is also the key or timestamp.
    /// partition : int or str, optional
    ///     Partition to write to, or the name of a column of partition numbers. By default, the key's hash
    ///     determines the partition, and records without a key are spread across partitions.
    /// timestamp : str, optional
    ///     Column to use as the record timestamp. It can contain timestamps (UTC unless they have a time
    ///     zone), dates, ISO 8601 strings, or int64 milliseconds since the Unix epoch. If omitted or null,
    ///     the current time is used.
    /// headers : str, optional
    ///     Column to use as the record headers. It can contain maps, dicts, lists of pairs, or the
    ///     `list<struct<key, value>>` type that scans return.
    /// tombstones : str, optional
    ///     Boolean column that marks deletes. Rows where it is `True` are sent with a null value, which
    ///     deletes their key from a compacted topic.
    /// allow_nan : bool, default False
    ///     Write `NaN` and `Infinity` to JSON, which scans and Python's `json` module can read. Otherwise, NaN
    ///     is written as null, and a row with an infinite number fails.
    /// pace : float, optional
    ///     Replay the rows at this multiple of real time, based on the `timestamp` column. For example,
    ///     3600 sends an hour of data per second. Row order and timestamps are preserved, and out-of-order
    ///     rows are sent immediately.
    ///
    /// Returns
    /// -------
    /// SentTable
    ///     The number of rows written, and their offsets.
    ///
    /// Raises
    /// ------
    /// KafkaError
    ///     If any row was not written. The exception's `result` attribute is the `SentTable`, whose `failed`
    ///     lists each of those rows with its exception.
    /// TypeError
    ///     If `data` is not a supported table type.
    /// ValueError
    ///     If an argument is invalid, such as a missing column or a type that cannot be serialized. In that
    ///     case nothing is sent. Also raised if reading `data` fails partway, after the earlier rows have
    ///     been sent.
    /// SchemaRegistryError
    ///     If the registry rejects the schema, for example because it is incompatible with an earlier
    ///     version.
    ///
    /// Examples
    /// --------
    /// >>> import asyncio
    /// >>> import polars as pl
    /// >>> import strandline as sl
    /// >>> async def main():
    /// ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
    /// ...         return await producer.send_table("flights", pl.DataFrame({"carrier": ["UA", "AA"]}))
    /// >>> asyncio.run(main()).rows
    /// 2
    #[pyo3(signature = (
        topic, data, *, key=None, key_format=None, key_schema=None, keep=true, value=None,
        value_format=None, schema=None, partition=None, timestamp=None, headers=None, tombstones=None, allow_nan=false,
        pace=None
    ))]
    #[allow(clippy::too_many_arguments)]
    fn send_table<'py>(
        slf: &Bound<'py, Self>,
        #[pyo3(from_py_with = arg::topic)] topic: String,
        data: &Bound<'py, PyAny>,
        key: Option<&Bound<'py, PyAny>>,
        key_format: Option<&str>,
        key_schema: Option<&Bound<'py, PyAny>>,
        keep: bool,
        value: Option<&Bound<'py, PyAny>>,
        value_format: Option<&str>,
        schema: Option<&Bound<'py, PyAny>>,
        partition: Option<&Bound<'py, PyAny>>,
        timestamp: Option<String>,
        headers: Option<String>,
        tombstones: Option<String>,
        allow_nan: bool,
        pace: Option<f64>,
    ) -> PyResult<Coroutine> {
        let options = send_table::options(key, value, partition, timestamp, headers)?;
        let options = ArrowProduceOptions { tombstones, allow_nan, ..options };
        let key = Encoding::key(key_format, key_schema);
        let value = Encoding::value(value_format, schema);
        let arguments = Arguments { topic, options, keep, key, value, pace };
        let producer = slf.get().0.inner()?;
        let schemas = &*slf.get().0.schemas;
        let is_blocking = false;
        Ok(Table::new(producer, schemas, data, arguments, is_blocking)?
            .send_async()
            .later("AsyncProducer.send_table", slf))
    }
}
