//! The implementation of `Producer.send_table`, which sends each row of a table as a record.

use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow_array::{RecordBatch, RecordBatchIterator, RecordBatchOptions, RecordBatchReader};
use arrow_schema::ArrowError;
use futures_util::future::BoxFuture;
use pyo3::exceptions::{PyException, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString, PyTuple};
use strandline_client::producer::BulkProducer;
use strandline_client::producer::bulk::BulkSendReport;
use strandline_codecs::Error;
use strandline_codecs::declared::{DeclaredSchema, EncodedValues, TypeCoercion};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::signals::SignalException;
use strandline_python_runtime::{convert, errors, log};
use strandline_python_scan::arrow_input;
use strandline_python_scan::arrow_input::InterruptibleIterator;
use strandline_python_scan::table_spec::{InputBatches, TableSpec};
use strandline_python_source as source;
use strandline_registry::SchemaType;
use strandline_registry::client::RegistryError;
use strandline_scan::plan::{KeyOrValueColumnMapping, PartitioningStrategy};
use strandline_scan::source::SharedScanSource;
use strandline_scan::{
    ArrowProduceError, ArrowProduceOptions, ArrowProducePlan, ArrowTableProducer, KafkaFetchSource, ReplayRate,
};

use crate::declared::{Encoding, Schemas};
use crate::objects;
use crate::producer_state::ProducerState;
use crate::send_progress::{SendDisplay, describe_partial_send, with_note};

/// Converts the Python arguments that map columns to record fields.
pub(crate) fn options(
    key: Option<&Bound<'_, PyAny>>,
    value: Option<&Bound<'_, PyAny>>,
    partition: Option<&Bound<'_, PyAny>>,
    timestamp: Option<String>,
    headers: Option<String>,
) -> PyResult<ArrowProduceOptions> {
    let partition = match partition {
        None => PartitioningStrategy::ByKey,
        Some(name) if name.is_instance_of::<PyString>() => PartitioningStrategy::Column(name.extract()?),
        Some(number) if convert::is_integer(number)? => {
            let out_of_range =
                |_: PyErr| PyValueError::new_err(format!("partition is {number}: it must be from 0 to 2147483647"));
            PartitioningStrategy::At(number.extract().map_err(out_of_range)?)
        }
        Some(other) => {
            let kind = other.get_type().name()?;
            return Err(PyTypeError::new_err(format!("partition is {kind}: it must be a number or a column's name")));
        }
    };

    Ok(ArrowProduceOptions {
        key: column_mapping(key, "key", KeyOrValueColumnMapping::Null)?,
        value: column_mapping(value, "value", KeyOrValueColumnMapping::Rest)?,
        partition,
        timestamp,
        headers,
        ..ArrowProduceOptions::default()
    })
}

fn column_mapping(
    argument: Option<&Bound<'_, PyAny>>,
    what: &str,
    default: KeyOrValueColumnMapping,
) -> PyResult<KeyOrValueColumnMapping> {
    let Some(argument) = argument else { return Ok(default) };
    if argument.is_instance_of::<PyString>() {
        return argument.extract().map(KeyOrValueColumnMapping::Column);
    }
    let kind = argument.get_type().name()?;
    let type_error = |_: PyErr| {
        PyTypeError::new_err(format!("{what} is {kind}: it must be a column's name, a list of them, or None"))
    };
    argument.extract().map(KeyOrValueColumnMapping::Object).map_err(type_error)
}

/// How often a sending thread checks whether the call was cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Where the schema of a table's keys or values comes from.
enum Schema {
    None,
    Declared(Arc<DeclaredSchema>),
    /// The schema registered for the topic's subject. For values, a new schema is inferred if the rows do not match it.
    OfTopic(SchemaType),
}

/// The input rows of a table.
enum Rows {
    Read(Read),
    /// A scan whose column types must be checked before it is read. The check is deferred, because it would block an
    /// event loop.
    Scan(Py<PyAny>, TableSpec),
    /// A list of objects. Conversion is deferred until the topic's latest schema is known, because a list that matches
    /// that schema needs no inference.
    Objects(Py<PyAny>, TableSpec, SchemaType),
}

/// The encoded values of rows that were given as objects.
struct ObjectValues {
    encoded: EncodedValues,
    /// Whether the values include the timestamp column as a field.
    has_timestamp: bool,
}

/// A table's Arrow batches, and the mapping of their columns to record fields.
struct Read {
    batches: InputBatches,
    options: ArrowProduceOptions,
    /// Set if the rows were objects.
    values: Option<ObjectValues>,
}

impl Read {
    fn new(data: &Bound<'_, PyAny>, spec: &TableSpec) -> PyResult<Read> {
        let mut spec = spec.clone();
        let (record_columns, raw_value): (Vec<String>, Option<String>) =
            names::frames::record_columns.call(data.py(), (data,))?.extract()?;
        spec.options.set_record_columns(record_columns);
        if let Some(column) = raw_value
            && spec.format == "json"
            && matches!(spec.options.value, KeyOrValueColumnMapping::Rest | KeyOrValueColumnMapping::RestAndKey)
        {
            spec.options.value = KeyOrValueColumnMapping::Column(column);
        }

        let (batches, options) = spec.apply(arrow_input::import(data, &spec)?)?;
        Ok(Read { batches, options, values: None })
    }

    /// Like [`Read::new`], but first widens a scan's column types to hold all of its values. This may read the whole
    /// scan.
    fn with_widened_types(data: &Bound<'_, PyAny>, spec: &TableSpec) -> PyResult<Read> {
        Read::new(&names::frames::checked.call(data.py(), (data,))?, spec)
    }
}

/// A table that is ready to be sent.
pub(crate) struct Table {
    inner: Arc<ProducerState>,
    topic: String,
    rows: Rows,
    /// The key schema and the value schema, in that order.
    schemas: [Schema; 2],
    /// A source for the topic's existing records, which schema inference may read.
    existing_records: Option<SharedScanSource>,
    pace: Option<ReplayRate>,
}

/// The arguments of `send_table` other than `data`.
pub(crate) struct Arguments<'a, 'py> {
    pub(crate) topic: String,
    pub(crate) options: ArrowProduceOptions,
    pub(crate) keep: bool,
    pub(crate) key: Encoding<'a, 'py>,
    pub(crate) value: Encoding<'a, 'py>,
    pub(crate) pace: Option<f64>,
}

impl Table {
    /// Validates the arguments and starts reading the data. `is_blocking` is true for a blocking caller, which cannot
    /// modify the data before it is sent and can afford to read a whole scan. It is false on an event loop.
    pub(crate) fn new(
        inner: &Arc<ProducerState>,
        schemas: &Schemas,
        data: &Bound<'_, PyAny>,
        arguments: Arguments<'_, '_>,
        is_blocking: bool,
    ) -> PyResult<Table> {
        let py = data.py();
        let Arguments { topic, mut options, keep, key, value, pace } = arguments;
        let uses_columns = !options.used().is_empty();
        // A NumPy array becomes a table whose `value` column contains its serialized rows.
        let array_arguments =
            (data, value.format, value.schema.is_some() || uses_columns, options.allow_nan, !is_blocking);
        let array_table: Option<Bound<'_, PyAny>> = names::arrays::as_table.call(py, array_arguments)?.extract()?;
        if array_table.is_some() {
            options.value = KeyOrValueColumnMapping::Column("value".to_owned());
        }
        let data = array_table.as_ref().unwrap_or(data);

        let has_key_schema_format =
            matches!(key.format, Some("json-schema" | "avro" | "protobuf" | "plain-avro" | "plain-protobuf"))
                || key.schema.is_some();
        if has_key_schema_format && options.key == KeyOrValueColumnMapping::Null {
            return Err(PyValueError::new_err("key_format and key_schema need a key: name its columns with key="));
        }
        if options.allow_nan && value.schema.is_some() {
            return Err(PyValueError::new_err("allow_nan works only without a schema"));
        }

        // A key schema encodes the column itself, so the column must not become text first.
        let key_format = if has_key_schema_format { Some("binary") } else { key.format };
        let key = if has_key_schema_format { key } else { Encoding { format: None, ..key } };
        // A declared schema decides which columns the value has.
        let keep = keep && value.schema.is_none();
        let mut spec = TableSpec::new(options, key_format, keep, value.format.unwrap_or("json"))?.at_pace(pace)?;

        let schema = |encoding: Encoding<'_, '_>| {
            let declared = schemas.declared_schema(&inner.source, &topic, encoding)?;
            let language = encoding.language()?;
            if declared.as_ref().map_or(language.is_some(), |schema| schema.needs_id())
                && inner.source.registry().is_none()
            {
                return Err(source::no_registry());
            }
            Ok(declared.map(Schema::Declared).or(language.map(Schema::OfTopic)).unwrap_or(Schema::None))
        };
        // `schemas[0]` is for keys, and `schemas[1]` for values.
        let schemas = [schema(key)?, schema(value)?];

        let read = rows_for_schema(data, &schemas[1], &mut spec, key_format, is_blocking)?;

        // Skip the check if the topic's schema is used: it may accept the scan's reported column types but not the
        // widened types.
        let checks_column_types = !matches!(schemas[1], Schema::OfTopic(_));
        let rows = match read {
            Some(rows) => rows,
            None if checks_column_types && !is_blocking && data.is_instance(names::scan::Scan.get(py)?)? => {
                Rows::Scan(data.clone().unbind(), spec.clone())
            }
            None => {
                let read =
                    if checks_column_types { Read::with_widened_types(data, &spec)? } else { Read::new(data, &spec)? };
                // Build a plan only to validate the columns, so that mistakes raise before anything is sent.
                if !matches!(schemas, [Schema::Declared(_) | Schema::OfTopic(_), _] | [_, Schema::Declared(_)]) {
                    ArrowProducePlan::new(&read.batches.schema(), &read.options).map_err(error)?;
                }
                Rows::Read(read)
            }
        };

        let admin = matches!(schemas[1], Schema::OfTopic(_)).then(|| inner.source.admin()).transpose()?;
        let existing_records = admin.map(|client| {
            Arc::new(KafkaFetchSource::new(client.network().clone(), &topic, client.timeout())) as SharedScanSource
        });
        Ok(Table { inner: inner.clone(), topic, rows, schemas, existing_records, pace: spec.pace })
    }

    /// Sends the table from the caller's thread. Ctrl-C stops the call, but rows that were already accepted are still
    /// sent.
    pub(crate) fn send_blocking<'py>(self, py: Python<'py>, raised: &SignalException) -> PyResult<Bound<'py, PyAny>> {
        let display = SendDisplay::start(py)?;
        let sent = self.send(&Thread::Caller(py, raised, &display));
        let cleared = display.clear();
        let sent = sent?;
        cleared?;
        report(py, sent)
    }

    /// Sends the table from the runtime's blocking pool, because reading it may run Python code or be slow. If the call
    /// is cancelled, rows that were already accepted are still sent.
    pub(crate) fn send_async(self) -> Call {
        let sending = async move {
            let waits = Arc::new(());
            let thread = Arc::downgrade(&waits);
            let sent = tokio::task::spawn_blocking(move || self.send(&Thread::Pool(thread))).await;
            drop(waits);
            sent
        };
        Call::raw(sending, |py, sent| {
            let sent = sent.map_err(|_| PyValueError::new_err("the thread that sent the table failed"))??;
            Ok(report(py, sent)?.unbind())
        })
    }

    /// Resolves and registers the key and value schemas (`schemas[0]` and `schemas[1]`), and then sends all rows.
    fn send(self, thread: &Thread<'_>) -> Result<Sent, Stopped> {
        let Table { inner, topic, rows, mut schemas, existing_records, pace } = self;
        let registry =
            || inner.source.registry().ok_or_else(|| ArrowProduceError::Invalid("there is no registry".to_owned()));

        let Read { batches, options, values } = match rows {
            Rows::Read(read) => read,
            Rows::Scan(scan, spec) => Python::attach(|py| Read::with_widened_types(&scan.into_bound(py), &spec))?,
            Rows::Objects(rows, spec, kind) => {
                // Ignore other registry errors here. Schema inference reports them after it has checked the rows.
                let is_key = false;
                let latest = match thread.wait(DeclaredSchema::latest(registry()?, &topic, is_key, kind))? {
                    Err(error @ Error::Registry(RegistryError::Unreachable(_))) => return Err(error.into()),
                    latest => latest.ok().flatten().filter(DeclaredSchema::is_unambiguous).map(Arc::new),
                };
                Python::attach(|py| {
                    let rows = rows.into_bound(py);
                    if let Some(latest) = latest
                        && let Some(read) = encode_object_rows(&rows, &spec, &latest, TypeCoercion::AsInferred)?
                    {
                        schemas[1] = Schema::Declared(latest);
                        return Ok(read);
                    }
                    Read::new(&rows, &spec)
                })?
            }
        };

        let producer = inner.sender();
        let columns = batches.schema();
        let mut batches = thread.interruptible(batches).peekable();

        let mut declared = [None, None];
        for (index, schema) in schemas.iter().enumerate() {
            let is_key = index == 0;
            declared[index] = match schema {
                Schema::Declared(schema) => Some(schema.clone()),
                Schema::OfTopic(kind) if is_key => {
                    let latest = thread.wait(DeclaredSchema::latest(registry()?, &topic, is_key, *kind))??;
                    let missing_schema_message =
                        || format!("topic {topic} has no {kind} schema for its keys: pass key_schema=");
                    let latest = latest.ok_or_else(|| ArrowProduceError::Invalid(missing_schema_message()))?;
                    crate::declared::check_latest_schema(&latest, is_key)?;
                    Some(Arc::new(latest))
                }
                _ => None,
            };
        }

        let mut plan = ArrowProducePlan::declared(&columns, &options, declared.clone())?;
        if let Some(ObjectValues { encoded, has_timestamp }) = values {
            plan = plan.with_values(encoded, has_timestamp);
        }
        for (schema, is_key) in declared.iter().zip([true, false]) {
            if let Some(schema) = schema
                && schema.needs_id()
            {
                thread.wait(schema.register(registry()?, &topic, is_key))??;
            }
        }

        if let (Schema::OfTopic(kind), Some(existing_records)) = (&schemas[1], existing_records) {
            // Peek, so that an error in the first batch is left for the sender to report.
            let mut first = None;
            thread.run_steps(&mut |_| {
                first = batches.peek().and_then(|batch| batch.as_ref().ok().cloned());
                Some(Ok(()))
            })?;
            plan = thread.wait(plan.inferred(*kind, &columns, first.as_ref(), registry()?, &existing_records))??;
        }

        let topic = thread
            .wait(Box::pin(producer.partitions(&topic, producer.config().max_block)))?
            .map_err(ArrowProduceError::from)?;
        let bulk = BulkProducer::new(producer, &topic.name).map_err(ArrowProduceError::from)?;
        let mut sender = ArrowTableProducer::new(plan, bulk)?.at_pace(pace);

        if let Err(cause) = send_rows(&mut sender, &mut batches, &inner, &topic.name, thread) {
            return Err(thread.explain(cause, describe_partial_send(&topic.name, sender.counts())));
        }

        let warnings = sender.warnings();
        let report = sender.into_report();
        let summary = report.summary(topic.name.clone());
        Ok((summary, report, warnings))
    }
}

/// Returns the rows of a list that is encoded directly with `schema`, or `None` if the data is read as Arrow batches.
/// Adapts `spec` to a declared schema.
fn rows_for_schema(
    data: &Bound<'_, PyAny>,
    schema: &Schema,
    spec: &mut TableSpec,
    key_format: Option<&str>,
    is_blocking: bool,
) -> PyResult<Option<Rows>> {
    let is_list = data.is_instance_of::<PyList>() || data.is_instance_of::<PyTuple>();
    Ok(match schema {
        Schema::Declared(declared) => {
            let fields = declared.fields().unwrap_or_default();
            if spec.options.value == KeyOrValueColumnMapping::Rest
                && key_format != Some("binary")
                && matches!(&spec.options.key, KeyOrValueColumnMapping::Column(column) if fields.contains(column))
            {
                spec.options.value = KeyOrValueColumnMapping::RestAndKey;
            }
            // Unlike with plain JSON, each object in a column keeps its own type.
            (if declared.is_json() { "json-schema" } else { "avro" }).clone_into(&mut spec.format);
            let read = if is_list { encode_object_rows(data, spec, declared, TypeCoercion::Lossless)? } else { None };
            read.map(Rows::Read)
        }
        Schema::OfTopic(kind)
            if is_list
                && *kind != SchemaType::Json
                && !matches!(spec.options.value, KeyOrValueColumnMapping::Column(_)) =>
        {
            // An async caller may modify the list before it is sent, so copy it.
            let rows = if is_blocking { Some(data.clone()) } else { objects::deep_copy(data, 0) };
            rows.map(|rows| Rows::Objects(rows.unbind(), spec.clone(), *kind))
        }
        _ => None,
    })
}

/// Sends all rows, and waits for their results.
fn send_rows(
    sender: &mut ArrowTableProducer<'_>,
    batches: &mut (dyn Iterator<Item = Result<RecordBatch, ArrowError>> + Send),
    state: &ProducerState,
    topic: &Arc<str>,
    thread: &Thread<'_>,
) -> Result<(), Stopped> {
    let mut oldest = None;
    let mut is_done = false;
    let mut raised_warning = Ok(());
    while !is_done {
        thread.run_steps(&mut |within| {
            Some(sender.advance(&mut *batches, within).map(|has_ended| is_done = has_ended))
        })?;
        if let Thread::Caller(py, _, display) = thread {
            py.check_signals()?;
            display.update(sender.counts())?;
        }

        // Retention may delete the first rows long before the last row is sent.
        let has_oldest_changed = std::mem::replace(&mut oldest, sender.oldest()) != oldest;
        if has_oldest_changed
            && let Some(age) = state.retention.claim(&state.source, topic, oldest)
            && let Some(warning) = thread.wait(Box::pin(state.retention.check(&state.source, topic, age)))?
        {
            raised_warning = Python::attach(|py| source::warn(py, &[warning]));
        }
    }
    // Raise only now: a warnings filter that turns warnings into errors must not leave the table half sent.
    Ok(raised_warning?)
}

/// The failure summary, the per-row results, and the warnings.
type Sent = (Option<String>, BulkSendReport, Vec<String>);

/// The reason why sending a table stopped early. It is converted to an exception only where the GIL is held.
enum Stopped {
    Send(ArrowProduceError),
    Python(PyErr),
    /// The cause, and a note on the outcome of the rows that were sent before it.
    Partway(Box<Stopped>, String),
}

impl From<ArrowProduceError> for Stopped {
    fn from(error: ArrowProduceError) -> Stopped {
        Stopped::Send(error)
    }
}

impl From<Error> for Stopped {
    fn from(error: Error) -> Stopped {
        Stopped::Send(error.into())
    }
}

impl From<PyErr> for Stopped {
    fn from(error: PyErr) -> Stopped {
        Stopped::Python(error)
    }
}

impl From<Stopped> for PyErr {
    fn from(stopped: Stopped) -> PyErr {
        match stopped {
            Stopped::Send(cause) => error(cause),
            Stopped::Python(error) => error,
            Stopped::Partway(cause, note) => with_note(PyErr::from(*cause), &note),
        }
    }
}

fn cancelled() -> Stopped {
    ArrowProduceError::Invalid("the call was cancelled".to_owned()).into()
}

/// The thread that sends a table.
enum Thread<'a> {
    Caller(Python<'a>, &'a SignalException, &'a SendDisplay<'a>),
    /// A thread of the runtime's blocking pool. The caller holds the strong reference while it waits, and drops it on
    /// cancellation.
    Pool(Weak<()>),
}

impl Thread<'_> {
    /// Attaches `note` to the cause. A cancelled call has already raised its exception, so its note is logged.
    fn explain(&self, cause: Stopped, note: Option<String>) -> Stopped {
        let Some(note) = note else { return cause };
        if matches!(self, Thread::Pool(caller) if caller.strong_count() == 0) {
            log::soon(log::Level::Warning, note);
            return cause;
        }
        Stopped::Partway(Box::new(cause), note)
    }

    /// Wraps `batches` so that Ctrl-C in the calling thread stops the iteration.
    fn interruptible(&self, batches: InputBatches) -> InputBatches {
        let Thread::Caller(_, raised, _) = self else { return batches };
        let schema = batches.schema();
        Box::new(RecordBatchIterator::new(InterruptibleIterator { batches, raised: (*raised).clone() }, schema))
    }

    /// Blocks on a future. Fails if the call is interrupted or cancelled.
    fn wait<T: Send>(&self, mut future: BoxFuture<'_, T>) -> Result<T, Stopped> {
        if let Thread::Caller(py, ..) = self {
            return Ok(runtime::wait(*py, future)?);
        }
        let handle = tokio::runtime::Handle::current();
        let mut output = None;
        self.run_steps(&mut |within| {
            output = handle.block_on(async { tokio::time::timeout(within, &mut future).await.ok() });
            output.as_ref().map(|_| Ok(()))
        })?;
        output.ok_or_else(cancelled)
    }

    /// Calls `step` repeatedly until it returns a result. Fails if the call is interrupted or cancelled.
    fn run_steps(
        &self,
        step: &mut (dyn FnMut(Duration) -> Option<Result<(), ArrowProduceError>> + Send),
    ) -> Result<(), Stopped> {
        let caller = match self {
            Thread::Caller(py, ..) => return Ok(runtime::step_by_step(*py, step)??),
            Thread::Pool(caller) => caller,
        };
        // On a pool thread, the call is cancelled once its caller is dropped or the runtime has stopped.
        while caller.strong_count() > 0 && runtime::running().is_some() {
            if let Some(done) = step(CANCEL_CHECK_INTERVAL) {
                return Ok(done?);
            }
        }
        Err(cancelled())
    }
}

/// Encodes the values of rows that are Python objects, and returns them along with the columns for the other record
/// fields. Returns `None` if a row needs schema inference.
fn encode_object_rows(
    rows: &Bound<'_, PyAny>,
    spec: &TableSpec,
    declared: &Arc<DeclaredSchema>,
    coercion: TypeCoercion,
) -> PyResult<Option<Read>> {
    let py = rows.py();
    let mapping = &spec.options;
    let mut other_fields_spec = spec.clone();
    other_fields_spec.options.value = KeyOrValueColumnMapping::Null;
    other_fields_spec.options.keeps_timestamp = false;

    let other_field_columns = Vec::from_iter(other_fields_spec.options.used());
    let dropped_columns = Vec::from_iter(mapping.used());
    let is_declared = coercion == TypeCoercion::Lossless;
    let retained_columns = if is_declared { declared.fields().unwrap_or_default() } else { Vec::new() };
    let is_single_column = matches!(mapping.value, KeyOrValueColumnMapping::Column(_));
    // Separate each row's value from the cells for the other record fields. The value omits `dropped_columns`, except
    // those that are also `retained_columns`.
    let split = names::declared::split.call(
        py,
        (
            rows,
            &other_field_columns,
            (mapping.value.names(), is_single_column),
            (dropped_columns, &retained_columns),
            is_declared,
        ),
    )?;
    let Some((values, other_cells)) = split.extract::<Option<(Bound<'_, PyList>, Bound<'_, PyAny>)>>()? else {
        return Ok(None);
    };

    let mut encoded = EncodedValues::new(declared.clone());
    for value in &values {
        py.check_signals()?;
        if value.is_none() {
            encoded.push_null();
        } else if !encoded.push(|out, warnings| objects::write(declared, &value, coercion, out, warnings))?
            && !is_declared
        {
            return Ok(None);
        }
    }

    let is_in_value = |name: &String| {
        mapping.keeps_timestamp || mapping.value.names().contains(name) || retained_columns.contains(name)
    };
    let encoded = Some(ObjectValues { encoded, has_timestamp: mapping.timestamp.as_ref().is_some_and(is_in_value) });
    if !other_field_columns.is_empty() {
        return Ok(Some(Read { values: encoded, ..Read::new(&other_cells, &other_fields_spec)? }));
    }

    // No other record field uses a column, so a batch without columns carries only the row count.
    let schema = Arc::new(arrow_schema::Schema::empty());
    let batch_options = RecordBatchOptions::new().with_row_count(Some(values.len()));
    let batch = RecordBatch::try_new_with_options(schema.clone(), Vec::new(), &batch_options);
    let batches = Box::new(RecordBatchIterator::new([batch], schema));
    Ok(Some(Read { batches, options: other_fields_spec.options.clone(), values: encoded }))
}

/// Return the first row of a table that does not fit a schema, with the reason; `None` if all fit. Nothing is registered.
#[pyfunction]
pub(crate) fn _first_misfit(
    table: &Bound<'_, PyAny>,
    schema: &Bound<'_, PyAny>,
    format: Option<&str>,
) -> PyResult<Option<(u64, String)>> {
    let declared = Encoding::value(format, Some(schema)).compile(schema, "result")?;
    let mut batches = arrow_input::read(table)?;
    let options = ArrowProduceOptions { value: KeyOrValueColumnMapping::Rest, ..ArrowProduceOptions::default() };
    let plan = ArrowProducePlan::declared(&batches.schema(), &options, [None, Some(declared)]).map_err(error)?;
    let misfit = plan.first_misfit(&mut batches).map_err(error)?;
    Ok(misfit.map(|row| (row.index, row.reason)))
}

/// Builds the `SentTable` result. If any row has failed, raises the first cause with the result attached.
fn report(py: Python<'_>, (summary, report, warnings): Sent) -> PyResult<Bound<'_, PyAny>> {
    source::warn(py, &warnings)?;
    report.mark_observed();
    let failure = report.first_cause().zip(summary);
    let failure = failure.map(|(cause, summary)| errors::client_with_message(&cause.error, summary));

    let partitions = PyDict::new(py);
    for (partition, written) in &report.written {
        let fields = (written.count, written.first_offset, written.last_offset);
        partitions.set_item(partition, names::types::SentPartition.call(py, fields)?)?;
    }

    let rows: u64 = report.written.values().map(|written| written.count).sum();
    let failed = report.failed.into_iter().map(|failed| (failed.number, errors::client(failed.error).into_value(py)));
    let result = names::types::SentTable.call(py, (rows, partitions, PyList::new(py, failed.collect::<Vec<_>>())?))?;
    let Some(failure) = failure else { return Ok(result) };
    failure.value(py).setattr("result", result)?;
    Err(failure)
}

pub(crate) fn error(error: impl Into<ArrowProduceError>) -> PyErr {
    match error.into() {
        ArrowProduceError::Client(error) => errors::client(error),
        ArrowProduceError::Registry(error) => errors::registry(error),
        ArrowProduceError::Data { row, source } => match arrow_input::exception(source) {
            Ok(exception) => input_error(exception, row),
            Err(source) => PyValueError::new_err(ArrowProduceError::Data { row, source }.to_string()),
        },
        error @ ArrowProduceError::Invalid(_) => PyValueError::new_err(error.to_string()),
    }
}

/// Converts an exception raised while reading the table. A regular exception becomes the cause of a `ValueError` that
/// names the row, and an interrupt is returned unchanged.
fn input_error(exception: PyErr, row: u64) -> PyErr {
    Python::attach(|py| {
        if !exception.is_instance_of::<PyException>(py) {
            return exception;
        }
        let source = ArrowError::ExternalError(exception.to_string().into());
        let error = PyValueError::new_err(ArrowProduceError::Data { row, source }.to_string());
        error.set_cause(py, Some(exception));
        error
    })
}
