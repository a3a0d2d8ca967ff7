//! A table as records: the implementation of `Producer.send_table`.

use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{RecordBatch, RecordBatchReader};
use arrow_schema::ArrowError;
use pyo3::exceptions::{PyException, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString};
use strandline_client::producer::bulk::BulkReport;
use strandline_client::producer::{Bulk, Unseen};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::{convert, errors, log, signals};
use strandline_python_scan::arrow_input;
use strandline_python_scan::arrow_input::Interrupted;
use strandline_python_scan::table_spec::{Batches, TableSpec};
use strandline_python_source as source;
use strandline_python_source::Source;
use strandline_registry::SchemaType;
use strandline_registry::client::RegistryClient;
use strandline_scan::plan::{Made, Placed};
use strandline_scan::source::SharedSource;
use strandline_scan::{FetchSource, SendError, TableOptions, TablePlan, TableSender};

use crate::producer_state::Inner;

/// Converts Python's arguments, which say what each column is used for.
pub(crate) fn options(
    key: Option<&Bound<'_, PyAny>>,
    value: Option<&Bound<'_, PyAny>>,
    partition: Option<&Bound<'_, PyAny>>,
    timestamp: Option<String>,
    headers: Option<String>,
) -> PyResult<TableOptions> {
    let partition = match partition {
        None => Placed::ByKey,
        Some(name) if name.is_instance_of::<PyString>() => Placed::Column(name.extract()?),
        Some(number) if convert::is_integer(number)? => {
            let wrong = |_: PyErr| {
                PyValueError::new_err(format!(
                    "partition is {number}: it must be from 0 to \
                                                                  2147483647"
                ))
            };
            Placed::At(number.extract().map_err(wrong)?)
        }
        Some(other) => {
            let kind = other.get_type().name()?;
            return Err(PyTypeError::new_err(format!("partition is {kind}: it must be a number or a column's name")));
        }
    };
    Ok(TableOptions {
        key: made(key, "key", Made::Null)?,
        value: made(value, "value", Made::Rest)?,
        partition,
        timestamp,
        headers,
        ..TableOptions::default()
    })
}

fn made(given: Option<&Bound<'_, PyAny>>, what: &str, default: Made) -> PyResult<Made> {
    let Some(given) = given else { return Ok(default) };
    if given.is_instance_of::<PyString>() {
        return given.extract().map(Made::Column);
    }
    let kind = given.get_type().name()?;
    let wrong = |_: PyErr| {
        PyTypeError::new_err(format!("{what} is {kind}: it must be a column's name, a list of them, or None"))
    };
    given.extract().map(Made::Object).map_err(wrong)
}

/// The type of the schema that values get, and the registry for it.
pub(crate) type WithSchema = Option<(SchemaType, Arc<RegistryClient>)>;

/// Returns what a format of values needs; `None` if they have no schema.
pub(crate) fn schema(cluster: &Source, value_format: &str) -> PyResult<WithSchema> {
    let kind = match value_format {
        "json" => return Ok(None),
        "json-schema" => SchemaType::Json,
        "avro" => SchemaType::Avro,
        "protobuf" => SchemaType::Protobuf,
        other => {
            let sentence = format!("value_format is {other:?}: it must be 'json', 'json-schema', 'avro' or 'protobuf'");
            return Err(PyValueError::new_err(sentence));
        }
    };
    let registry = cluster.registry().cloned().ok_or_else(source::no_registry)?;
    Ok(Some((kind, registry)))
}

/// Returns the source of a topic's records. It makes no request until it is read.
fn records(cluster: &Source, topic: &str) -> PyResult<SharedSource> {
    let admin = cluster.admin()?;
    Ok(Arc::new(FetchSource::new(admin.network().clone(), topic, admin.timeout())))
}

/// How long a thread sends a table before it checks whether the call was cancelled.
const STEP: Duration = Duration::from_millis(100);

/// Returns the batches of a table, and the plan for its columns.
fn read(data: &Bound<'_, PyAny>, spec: &TableSpec) -> PyResult<(Batches, TablePlan)> {
    let (batches, options) = spec.apply(arrow_input::import(data, spec)?)?;
    let plan = TablePlan::new(&batches.schema(), &options).map_err(error)?;
    Ok((batches, plan))
}

/// Returns the first batch without taking it. An error stays for the sender.
fn first(batches: &mut Peekable<impl Iterator<Item = Result<RecordBatch, ArrowError>>>) -> Option<RecordBatch> {
    batches.peek()?.as_ref().ok().cloned()
}

/// Sends a table. Ctrl-C ends it, and the rows that were accepted by then are sent.
pub(crate) fn send<'py>(
    py: Python<'py>,
    inner: &Inner,
    topic: &str,
    data: &Bound<'py, PyAny>,
    spec: &TableSpec,
    with_schema: WithSchema,
) -> PyResult<Bound<'py, PyAny>> {
    let producer = inner.sender();
    signals::watched(py, |raised| {
        // This may read a whole scan, for which `send_later` would hold up the event loop. Its wider columns may not fit a
        // schema that takes those which the scan shows.
        let checked = with_schema.is_none().then(|| names::frames::checked.call(py, (data,))).transpose()?;
        let (batches, mut plan) = read(checked.as_ref().unwrap_or(data), spec)?;
        let schema = batches.schema();
        let mut batches = Interrupted { batches, raised: raised.clone() }.peekable();
        if let Some((kind, registry)) = with_schema {
            let records = records(&inner.source, topic)?;
            let first = runtime::step_by_step(py, |_| Some(first(&mut batches)))?;
            plan = runtime::wait(py, plan.with_schema(kind, (&schema, first.as_ref()), &registry, &records))?
                .map_err(error)?;
        }
        let within = producer.config().max_block;
        let topic = runtime::wait(py, producer.partitions(topic, within))?.map_err(errors::client)?;
        let bulk = Bulk::new(producer, &topic.name).map_err(errors::client)?;
        let mut sender = TableSender::new(plan, batches, bulk).map_err(error)?.at_pace(spec.pace);
        runtime::step_by_step(py, |within| match sender.advance(within) {
            Ok(false) => None,
            Ok(true) => Some(Ok(())),
            Err(error) => Some(Err(error)),
        })?
        .map_err(error)?;
        sender.oldest().map(|oldest| convert::millis(py, oldest)).transpose()?;
        inner.warn_if_old(py, &topic.name, sender.oldest())?;
        source::warn(py, &sender.warnings())?;
        report(py, sender.into_report())
    })
}

/// Sends a table from a thread of the runtime, because reading it may run Python code or take long. If the call is
/// cancelled, the rows that were accepted by then are sent.
pub(crate) fn send_later(
    inner: Arc<Inner>,
    topic: String,
    data: &Bound<'_, PyAny>,
    spec: &TableSpec,
    with_schema: WithSchema,
) -> PyResult<Call> {
    let (batches, mut plan) = read(data, spec)?;
    let (schema, mut batches) = (batches.schema(), batches.peekable());
    let records = with_schema.as_ref().map(|_| records(&inner.source, &topic)).transpose()?;
    let (waits, pace) = (Arc::new(()), spec.pace);
    let failed = |_| SendError::Invalid("the thread that sent the table failed".to_owned());
    let sending = async move {
        let producer = inner.sender();
        if let Some(((kind, registry), records)) = with_schema.zip(records) {
            let rows;
            (rows, batches) =
                tokio::task::spawn_blocking(move || (first(&mut batches), batches)).await.map_err(failed)?;
            plan = plan.with_schema(kind, (&schema, rows.as_ref()), &registry, &records).await?;
        }
        let topic = producer.partitions(&topic, producer.config().max_block).await?;
        let (waited, shared, name) = (Arc::downgrade(&waits), inner.clone(), topic.name.clone());
        let thread = tokio::task::spawn_blocking(move || {
            let bulk = Bulk::new(shared.sender(), &name)?;
            let mut sender = TableSender::new(plan, batches, bulk)?.at_pace(pace);
            while !sender.advance(STEP)? {
                if waited.strong_count() == 0 || runtime::running().is_none() {
                    break;
                }
            }
            Ok::<_, SendError>((sender.oldest(), sender.warnings(), sender.into_report()))
        });
        let done = thread.await;
        drop(waits);
        let (oldest, of_rows, sent) = done.map_err(failed)??;
        let warning = match inner.retention.claim(&inner.source, &topic.name, oldest) {
            Some(age) => inner.retention.check(&inner.source, &topic.name, age).await,
            None => None,
        };
        Ok::<_, SendError>((sent, oldest, warning.into_iter().chain(of_rows).collect::<Vec<_>>()))
    };
    Ok(Call::raw(sending, |py, done| {
        let (sent, oldest, warnings) = done.map_err(error)?;
        oldest.map(|oldest| convert::millis(py, oldest)).transpose()?;
        source::warn(py, &warnings)?;
        Ok(report(py, sent)?.unbind())
    }))
}

/// Returns the result. Failed rows are logged too, as by `flush`, because a program may not look at it.
fn report(py: Python<'_>, report: BulkReport) -> PyResult<Bound<'_, PyAny>> {
    if let Some((row, error)) = report.failed.first() {
        let unseen = Unseen { records: report.failed.len() as u64, error: error.clone() };
        log::now(py, log::Level::Error, &format!("send_table: {unseen} (row {row})"))?;
    }
    let partitions = PyDict::new(py);
    for (partition, written) in &report.written {
        let fields = (written.count, written.first_offset, written.last_offset);
        partitions.set_item(partition, names::types::SentPartition.call(py, fields)?)?;
    }
    let rows: u64 = report.written.values().map(|written| written.count).sum();
    let failed = report.failed.into_iter().map(|(row, error)| (row, errors::client(error).into_value(py)));
    names::types::SentTable.call(py, (rows, partitions, PyList::new(py, failed.collect::<Vec<_>>())?))
}

fn error(error: SendError) -> PyErr {
    match error {
        SendError::Client(error) => errors::client(error),
        SendError::Registry(error) => errors::registry(error),
        SendError::Data { row, source } => match arrow_input::exception(source) {
            Ok(exception) => raised(exception, row),
            Err(source) => PyValueError::new_err(SendError::Data { row, source }.to_string()),
        },
        error @ SendError::Invalid(_) => PyValueError::new_err(error.to_string()),
    }
}

/// Converts an exception of the code that reads the table: an error becomes the cause of a `ValueError` that names the row,
/// and an interrupt is raised as it is.
fn raised(exception: PyErr, row: u64) -> PyErr {
    Python::attach(|py| {
        if !exception.is_instance_of::<PyException>(py) {
            return exception;
        }
        let source = ArrowError::ExternalError(exception.to_string().into());
        let error = PyValueError::new_err(SendError::Data { row, source }.to_string());
        error.set_cause(py, Some(exception));
        error
    })
}
