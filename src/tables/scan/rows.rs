//! Converts chunks of record batches to the columns of one `RecordBatch`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::{
    ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, RecordBatchOptions, TimestampMillisecondArray,
};
use arrow_buffer::{BooleanBufferBuilder, Buffer, NullBufferBuilder, ScalarBuffer};
use arrow_cast::cast;
use arrow_schema::{ArrowError, Field, Schema, SchemaRef};
use bytes::Bytes;
use strandline_client::consumer::FetchedBatch;
use strandline_client::consumer::batch::AbortedProducers;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_record::{Batch, BatchError, RecordView, batches};
use strandline_registry::framing::SchemaKey;

use super::ScanError;
use super::byte_limits::payload_bytes;
use super::cell_bytes::CellBuffers;
use super::column::{ColumnBuilder, InvalidRow};
use super::declared_types;
use super::decode_failures::{DecodeFailures, DecodeWarnings, explain_json_lists};
use super::headers::{HeaderValueBuilder, HeadersBuilder};
use super::json_keys::JsonKeyColumnBuilder;
use super::keys::KeyFilter;
use super::row_positions::{PartitionRun, RowPositions};
use super::schema::{DecodeErrorPolicy, ProjectedValueFields, ScanColumn, ScanSchema, SchemaOrigin, UntypedFields};
use super::selection::SelectedOffsetsByPartition;
use super::time_range::TimeRange;
use strandline_codecs::{KEY, SchemaBuilder};
use strandline_columns::{BadValue, JsonBuilder, MismatchReason, TypeMismatch};

/// The maximum decompressed size of a batch, and the size at which a block is flushed. Arrow views use 32-bit offsets.
pub(super) const MAX_DECOMPRESSED_BYTES: usize = 1 << 30;

/// The advice given when a valid value does not match an inferred type.
const INFERRED_TYPE_HINT: &str = "its type was inferred from other records, so pass a schema that covers all values";

/// Decodes records into Arrow column builders.
pub(super) struct ArrowRowsBuilder<'a> {
    scan_schema: &'a ScanSchema,
    schema: SchemaRef,
    /// The run-length encoded partition column.
    partition_runs: Vec<PartitionRun<Arc<TopicPartition>>>,
    offsets: Vec<Offset>,
    timestamps: Vec<i64>,
    timestamp_validity: NullBufferBuilder,
    key: Option<ColumnBuilder>,
    value: Option<ColumnBuilder>,
    headers: Option<HeadersBuilder>,
    /// The builders of the projected header columns, by their index in [`ScanSchema::header_columns`].
    header_values: Vec<(usize, HeaderValueBuilder<'a>)>,
    tombstones: Option<BooleanBufferBuilder>,
    json_values: Option<ProjectedFields<JsonBuilder>>,
    schema_values: Option<ProjectedFields<SchemaBuilder>>,
    /// The raw values, if the error column needs them for a cast that fails after decoding.
    uncast_values: Option<Vec<Vec<u8>>>,
    /// The builder for schema-encoded keys.
    schema_keys: Option<SchemaBuilder>,
    json_keys: Option<JsonKeyColumnBuilder>,
    /// Whether any record has a value.
    has_values: bool,
    /// The total size of the blocks that views point into.
    block_bytes: usize,
    /// The row limit. Later records are not decoded.
    max_rows: usize,
    /// The timestamp filter that [`ArrowRowsBuilder::add_chunk`] applies.
    pub(super) times: TimeRange,
    /// The key filter that [`ArrowRowsBuilder::add_chunk`] applies.
    pub(super) keys: Option<KeyFilter>,
    /// The offset filter. `None` selects every offset.
    pub(super) selection: Option<&'a SelectedOffsetsByPartition>,
    /// The selected offsets that remain in the current chunk.
    selected_offsets: Option<&'a [Offset]>,
    /// If set, collects the size of each row's record.
    pub(super) record_sizes: Option<Vec<u32>>,
}

/// A decoded record batch, with its errors, warnings and row positions.
pub(super) struct DecodedArrowRows {
    /// The rows, truncated at the first decoding failure under [`DecodeErrorPolicy::Raise`].
    pub(super) batch: RecordBatch,
    /// The error that truncated the batch.
    pub(super) error: Option<ScanError>,
    /// Whether any value does not match its inferred column type.
    pub(super) has_misfits: bool,
    /// See [`JsonBuilder::has_loose_values`].
    pub(super) has_loose_values: bool,
    pub(super) notices: DecodeWarnings,
    pub(super) positions: RowPositions,
    /// The registered schemas that the keys and the values use.
    pub(super) schema_keys: Vec<SchemaKey>,
    /// Empty unless the builder has collected them.
    pub(super) record_sizes: Vec<u32>,
}

impl DecodedArrowRows {
    /// Wraps rows in which every value matches its column.
    pub(super) fn new(batch: RecordBatch, notices: DecodeWarnings, positions: RowPositions) -> DecodedArrowRows {
        let (error, has_misfits, has_loose_values, schema_keys, record_sizes) = Default::default();
        DecodedArrowRows { batch, error, has_misfits, has_loose_values, notices, positions, schema_keys, record_sizes }
    }

    /// Returns whether the records have a field or a type that the inferred schema does not cover.
    pub(super) fn is_outgrown(&self) -> bool {
        self.has_misfits || !self.notices.left_out.is_empty()
    }
}

/// The builder for the projected fields of a batch's values.
struct ProjectedFields<B> {
    /// The index of each projected field among the value's fields.
    indexes: Vec<usize>,
    builder: B,
}

/// The decoded fields of a batch's values.
#[derive(Default)]
struct ValueColumns {
    columns: Vec<ArrayRef>,
    /// Whether any value does not match its inferred column type.
    has_misfits: bool,
    schema_keys: Vec<SchemaKey>,
}

/// The decoded columns of a batch, before they are put in the order of the scan's schema.
struct FinishedColumns {
    key: Option<ArrayRef>,
    value: Option<ArrayRef>,
    fields: BTreeMap<usize, ArrayRef>,
    header_values: BTreeMap<usize, ArrayRef>,
}

/// The key and value columns that are read as bytes, text or numbers.
struct PrimitiveColumns {
    key: Option<ArrayRef>,
    value: Option<ArrayRef>,
}

/// A row that could not be decoded.
struct FailedRow {
    row: usize,
    error: ScanError,
}

impl<'a> ArrowRowsBuilder<'a> {
    /// Creates a builder for up to `max_rows` rows.
    pub(super) fn new(
        scan_schema: &'a ScanSchema,
        schema: SchemaRef,
        max_rows: usize,
        untyped_fields: UntypedFields,
    ) -> ArrowRowsBuilder<'a> {
        let is_projected = |column| scan_schema.columns.iter().any(|(_, projected)| *projected == column);
        let mut uncast_values = None;
        let (json_values, schema_values) =
            match (scan_schema.projected_value_fields(untyped_fields), &scan_schema.schemas) {
                (Some(ProjectedValueFields { indexes, schema }), Some(schemas)) => {
                    let casts = scan_schema.inferred == SchemaOrigin::No
                        && schema.fields().iter().any(|field| declared_types::needs_cast(field));
                    uncast_values = (casts && scan_schema.on_error == DecodeErrorPolicy::Column).then(Vec::new);
                    let schema = if casts { declared_types::decodable(&schema) } else { schema };
                    let builder = SchemaBuilder::new(schemas, schema, scan_schema.inferred);
                    (None, Some(ProjectedFields { indexes, builder }))
                }
                (Some(ProjectedValueFields { indexes, schema }), None) => {
                    (Some(ProjectedFields { indexes, builder: JsonBuilder::new(&schema, scan_schema.inferred) }), None)
                }
                (None, _) => (None, None),
            };

        let mut schema_keys = None;
        let mut json_keys = None;
        if is_projected(ScanColumn::Key) {
            schema_keys = scan_schema.key_schemas.as_ref().map(|key| {
                let wanted = Schema::new(vec![Field::new(KEY, scan_schema.key_type(), true)]);
                SchemaBuilder::new(&key.schemas, Arc::new(wanted), SchemaOrigin::Types)
            });
            json_keys = scan_schema.key_json.as_ref().map(JsonKeyColumnBuilder::new);
        }

        let header_values = scan_schema.header_columns.iter().enumerate();
        let header_values = header_values
            .filter(|(index, _)| is_projected(ScanColumn::Header(*index)))
            .map(|(index, header)| (index, HeaderValueBuilder::new(header, scan_schema.binary)))
            .collect();

        ArrowRowsBuilder {
            scan_schema,
            schema,
            partition_runs: Vec::new(),
            offsets: Vec::new(),
            timestamps: Vec::new(),
            timestamp_validity: NullBufferBuilder::new(0),
            key: (is_projected(ScanColumn::Key) && schema_keys.is_none() && json_keys.is_none())
                .then(|| ColumnBuilder::new(scan_schema.key, scan_schema.binary)),
            value: is_projected(ScanColumn::Value).then(|| ColumnBuilder::new(scan_schema.value, scan_schema.binary)),
            headers: is_projected(ScanColumn::Headers).then(HeadersBuilder::new),
            header_values,
            tombstones: is_projected(ScanColumn::Tombstone).then(|| BooleanBufferBuilder::new(0)),
            json_values,
            schema_values,
            uncast_values,
            schema_keys,
            json_keys,
            has_values: false,
            block_bytes: 0,
            max_rows,
            times: TimeRange::default(),
            keys: None,
            selection: None,
            selected_offsets: None,
            record_sizes: None,
        }
    }

    /// Returns the number of rows.
    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    /// Takes the memory for the value column from `buffers`.
    pub(super) fn use_buffers(&mut self, buffers: &CellBuffers) {
        self.value.iter_mut().for_each(|value| value.use_buffers(buffers));
    }

    /// Returns the number of bytes that were copied into the value column.
    pub(super) fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, ColumnBuilder::copied_bytes)
    }

    /// Returns the approximate memory usage of blocks and copied values, in bytes.
    pub(super) fn buffered_bytes(&self) -> usize {
        let column_bytes = self.key.iter().chain(&self.value).map(ColumnBuilder::copied_bytes).sum::<usize>();
        let json_bytes = self.json_values.as_ref().map_or(0, |json| json.builder.copied());
        let schema_builders = self.schema_values.iter().map(|values| &values.builder).chain(&self.schema_keys);
        let schema_bytes = schema_builders.map(SchemaBuilder::size).sum::<usize>();
        let header_bytes = self.headers.as_ref().map_or(0, HeadersBuilder::copied_bytes);
        let header_value_bytes = self.header_values.iter().map(|(_, values)| values.copied_bytes()).sum::<usize>();

        self.block_bytes + column_bytes + json_bytes + schema_bytes + header_bytes + header_value_bytes
    }

    /// Adds the records whose offsets are in `range`. `bytes` must contain whole batches.
    pub(super) fn add_chunk(
        &mut self,
        partition: &Arc<TopicPartition>,
        bytes: &Bytes,
        range: Range<Offset>,
        mut aborted: Option<&mut AbortedProducers>,
    ) -> Result<(), ScanError> {
        let batch_error = |source| ScanError::Batch { partition: TopicPartition::clone(partition), source };
        let mut decompressed = Vec::new();
        let mut pending: Vec<(Batch<'_>, Range<usize>)> = Vec::new();
        let mut is_chunk_current = false;
        let mut position = 0;
        self.selected_offsets = self.selection.map(|selection| selection.within(partition.partition, &range));

        for batch in batches(bytes) {
            let batch = batch.map_err(batch_error)?;
            let body_start = position + batch.size_in_bytes() - batch.body_bytes().len();
            position += batch.size_in_bytes();

            let is_aborted = match &mut aborted {
                Some(aborted) => aborted.is_batch_aborted(&batch).map_err(batch_error)?,
                None => false,
            };
            let offsets = batch.base_offset()..batch.next_offset();
            let is_unselected =
                self.selection.is_some_and(|selection| selection.within(partition.partition, &offsets).is_empty());
            let is_filtered = is_aborted || is_unselected || self.times.excludes(&batch);
            if is_filtered
                || batch.is_control()
                || batch.last_offset() < range.start
                || batch.base_offset() >= range.end
            {
                continue;
            }

            if batch.is_compressed() {
                let start = decompressed.len();
                batch.decompress_into(MAX_DECOMPRESSED_BYTES, &mut decompressed).map_err(batch_error)?;
                pending.push((batch, start..decompressed.len()));
                if decompressed.len() < MAX_DECOMPRESSED_BYTES {
                    continue;
                }
            }

            // Flush the pending compressed batches first, to keep rows in offset order.
            if !pending.is_empty() {
                self.flush_decompressed(std::mem::take(&mut decompressed), &mut pending, &range)
                    .map_err(batch_error)?;
                is_chunk_current = false;
            }
            if !batch.is_compressed() {
                // Zero-copy: the views of an uncompressed batch point into the chunk.
                if !std::mem::replace(&mut is_chunk_current, true) {
                    self.start_block(&Buffer::from(bytes.clone()));
                }
                self.add_batch(&batch, &bytes[body_start..position], &range).map_err(batch_error)?;
            }
        }

        if !pending.is_empty() {
            self.flush_decompressed(decompressed, &mut pending, &range).map_err(batch_error)?;
        }
        self.extend_partition_run(partition);
        Ok(())
    }

    /// Adds a batch fetched by a consumer. Must not be mixed with [`ArrowRowsBuilder::add_chunk`]. The bytes are copied so that a
    /// streamed row does not keep the whole fetch response alive.
    pub(super) fn add_fetched(&mut self, batch: &FetchedBatch) {
        for record in batch.records() {
            self.push(&record);
        }
        self.extend_partition_run(batch.partition());
    }

    /// Adds the records of batches that were decompressed into `decompressed`, which becomes a block.
    fn flush_decompressed(
        &mut self,
        decompressed: Vec<u8>,
        pending: &mut Vec<(Batch<'_>, Range<usize>)>,
        range: &Range<Offset>,
    ) -> Result<(), BatchError> {
        let block = Buffer::from_vec(decompressed);
        self.start_block(&block);
        pending.drain(..).try_for_each(|(batch, body)| self.add_batch(&batch, &block[body], range))
    }

    /// Declares that the following records are slices of `block`.
    fn start_block(&mut self, block: &Buffer) {
        let mut is_kept = false;
        for column in self.key.iter_mut().chain(&mut self.value) {
            is_kept |= column.start_block(block);
        }
        if is_kept {
            self.block_bytes += block.len();
        }
    }

    /// Adds the records in `body`, which must be a slice of the current block.
    fn add_batch(&mut self, batch: &Batch<'_>, body: &[u8], range: &Range<Offset>) -> Result<(), BatchError> {
        if let Some(selected) = &mut self.selected_offsets {
            *selected = &selected[selected.partition_point(|offset| *offset < batch.base_offset())..];
        }

        for record in batch.records(body) {
            let record = record?;
            if let Some(selected) = &mut self.selected_offsets {
                while selected.first().is_some_and(|offset| *offset < record.offset) {
                    *selected = &selected[1..];
                }
                if selected.first() != Some(&record.offset) {
                    continue;
                }
            }
            if record.offset >= range.end {
                break;
            }
            let has_other_key = self.keys.as_ref().is_some_and(|keys| !keys.contains(record.key));
            if has_other_key || record.offset < range.start || !self.times.contains(record.timestamp) {
                continue;
            }
            if self.offsets.len() >= self.max_rows {
                break;
            }
            self.push(&record);
        }
        Ok(())
    }

    #[inline(always)]
    fn push(&mut self, record: &RecordView<'_>) {
        self.offsets.push(record.offset);
        self.has_values |= record.value.is_some();
        self.timestamps.push(record.timestamp);
        self.timestamp_validity.append(record.timestamp != -1);

        if let Some(sizes) = &mut self.record_sizes {
            // A decompressed batch is smaller than 4 GiB.
            sizes.push(payload_bytes(record) as u32);
        }
        if let Some(key) = &mut self.key {
            key.push(record.key);
        }
        if let Some(value) = &mut self.value {
            value.push(record.value);
        }
        if let Some(headers) = &mut self.headers {
            headers.push(record.headers);
        }
        for (_, values) in &mut self.header_values {
            values.push(record.headers);
        }
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.append(record.value.is_none());
        }
        if let Some(ProjectedFields { builder: json, .. }) = &mut self.json_values {
            if self.scan_schema.is_json_list { json.push_list(record.value) } else { json.push(record.value) }
        }
        if let Some(ProjectedFields { builder: values, .. }) = &mut self.schema_values {
            values.push(record.value, record.headers);
            if let Some(uncast) = &mut self.uncast_values {
                uncast.push(record.value.unwrap_or_default().to_vec());
            }
        }
        if let Some(keys) = &mut self.schema_keys {
            keys.push(record.key, record.headers);
        }
        if let Some(keys) = &mut self.json_keys {
            keys.push(record.key);
        }
    }

    /// Records the partition of the rows that were added last.
    fn extend_partition_run(&mut self, partition: &Arc<TopicPartition>) {
        match self.partition_runs.last_mut() {
            Some(run) if Arc::ptr_eq(&run.partition, partition) => run.end_row = self.offsets.len(),
            _ => self.partition_runs.push(PartitionRun { partition: partition.clone(), end_row: self.offsets.len() }),
        }
    }

    /// Returns the rows as a `RecordBatch`.
    pub(super) fn finish(mut self) -> Result<DecodedArrowRows, ScanError> {
        let rows = self.offsets.len();
        debug_assert_eq!(self.timestamps.len(), rows, "every row has a timestamp slot");

        let mut problems = DecodeFailures::new(rows);
        let PrimitiveColumns { key: raw_key, value } = self.finish_key_and_value(&mut problems)?;

        let has_loose_values = self.json_keys.as_ref().is_some_and(JsonKeyColumnBuilder::has_loose_values)
            || (self.scan_schema.inferred != SchemaOrigin::No
                && self.json_values.as_ref().is_some_and(|json| json.builder.has_loose_values()));
        let mut notices = DecodeWarnings::default();

        let (indexes, ValueColumns { columns, has_misfits: mut misfits, mut schema_keys }) =
            if let Some(ProjectedFields { indexes, builder }) = self.json_values.take() {
                (indexes, self.finish_json_values(builder, &mut problems, &mut notices)?)
            } else if let Some(ProjectedFields { indexes, builder }) = self.schema_values.take() {
                (indexes, self.finish_schema_values(builder, &mut problems, &mut notices)?)
            } else {
                (Vec::new(), ValueColumns::default())
            };
        for (name, cells) in self.scan_schema.watched_fields().into_iter().zip(columns.iter().skip(indexes.len())) {
            if cells.null_count() < rows {
                notices.left_out.insert(name.to_owned(), (rows - cells.null_count()) as u64);
            }
        }
        let fields: BTreeMap<usize, ArrayRef> = indexes.into_iter().zip(columns).collect();

        if self.has_values {
            self.scan_schema.check_model(&fields, &mut notices);
        }

        let mut keys = None;
        if let Some(builder) = self.schema_keys.take() {
            let decoded = builder.finish()?;
            problems.add_invalid_cells("key", "valid for its schema", decoded.bad_values);
            misfits |= decoded.needs_wider_types || !decoded.omitted_fields.is_empty();
            keys = decoded.columns.into_iter().next();
            schema_keys.extend(decoded.schema_keys);
        }
        if let Some(builder) = self.json_keys.take() {
            let decoded = builder.finish(&mut problems, &mut notices)?;
            keys = Some(decoded.array);
            misfits |= decoded.has_misfits;
        }

        let mut header_values = BTreeMap::new();
        for (index, values) in std::mem::take(&mut self.header_values) {
            header_values.insert(index, values.finish(&mut problems)?);
        }

        let failed = match self.scan_schema.on_error {
            DecodeErrorPolicy::Raise => self.first_failure(&problems),
            DecodeErrorPolicy::Null | DecodeErrorPolicy::Column => None,
        };

        let offsets = ScalarBuffer::from(std::mem::take(&mut self.offsets));
        let key = keys.or(raw_key);
        let arrays = self.output_columns(FinishedColumns { key, value, fields, header_values }, &offsets, &problems)?;

        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?;
        let (batch, failed) = match failed {
            Some(FailedRow { row, error }) => (batch.slice(0, row), Some(error)),
            None => (batch, None),
        };
        let partition_runs = self
            .partition_runs
            .iter()
            .map(|run| PartitionRun { partition: run.partition.partition, end_row: run.end_row })
            .collect();
        let positions = RowPositions { partition_runs, offsets };
        let record_sizes = self.record_sizes.unwrap_or_default();
        Ok(DecodedArrowRows {
            batch,
            error: failed,
            has_misfits: misfits,
            has_loose_values,
            notices,
            positions,
            schema_keys,
            record_sizes,
        })
    }

    fn finish_key_and_value(&mut self, problems: &mut DecodeFailures) -> Result<PrimitiveColumns, ScanError> {
        let mut key = self.key.take().map(ColumnBuilder::finish).transpose()?;
        let mut value = self.value.take().map(ColumnBuilder::finish).transpose()?;
        for (column, decoding, finished) in
            [("key", self.scan_schema.key, &mut key), ("value", self.scan_schema.value, &mut value)]
        {
            let reason = || match decoding.width() {
                Some(width) => format!("it must be {width} bytes long"),
                None => "its bytes are not UTF-8".to_owned(),
            };
            let bad = finished.iter_mut().flat_map(|finished| finished.invalid_rows.drain(..));
            let bad =
                bad.map(|InvalidRow { row, bytes }| BadValue { row, bytes, reason: MismatchReason::Value(reason()) });
            problems.add_invalid_cells(column, decoding.name(), bad);
        }

        Ok(PrimitiveColumns { key: key.map(|key| key.array), value: value.map(|value| value.array) })
    }

    /// Returns the columns of the JSON values.
    fn finish_json_values(
        &self,
        json: JsonBuilder,
        problems: &mut DecodeFailures,
        notices: &mut DecodeWarnings,
    ) -> Result<ValueColumns, ScanError> {
        let mut decoded = json.finish()?;
        notices.warnings.extend(decoded.warnings.into_iter().chain(self.scan_schema.text_warnings()));

        let mut misfits = false;
        for bad in &mut decoded.bad_values {
            if let MismatchReason::Field(misfit) = &mut bad.reason
                && self.scan_schema.inferred != SchemaOrigin::No
                && !misfit.is_unreadable
            {
                misfits = true;
                match self.scan_schema.on_error {
                    DecodeErrorPolicy::Raise => misfit.problem = format!("{}: {INFERRED_TYPE_HINT}", misfit.problem),
                    DecodeErrorPolicy::Null => {
                        let warning = format!("values of {} are read as null: {INFERRED_TYPE_HINT}", misfit.field);
                        notices.warnings.insert(warning);
                    }
                    DecodeErrorPolicy::Column => {}
                }
            }
        }

        notices.warnings.extend(explain_json_lists(self.scan_schema, &mut decoded.bad_values));
        problems.add_invalid_cells("value", "json", decoded.bad_values);
        notices.left_out = decoded.omitted_fields;
        Ok(ValueColumns { columns: decoded.columns, has_misfits: misfits, schema_keys: Vec::new() })
    }

    /// Returns the columns of the values that have a schema.
    fn finish_schema_values(
        &self,
        values: SchemaBuilder,
        problems: &mut DecodeFailures,
        notices: &mut DecodeWarnings,
    ) -> Result<ValueColumns, ScanError> {
        let mut decoded = values.finish()?;
        if self.scan_schema.inferred == SchemaOrigin::No
            && let Some(declared) = self.scan_schema.projected_value_fields(UntypedFields::AsText)
        {
            for (column, field) in decoded.columns.iter_mut().zip(declared.schema.fields()) {
                if declared_types::needs_cast(field) {
                    let raw = self.uncast_values.as_deref().unwrap_or_default();
                    if decoded.is_protobuf {
                        *column = declared_types::with_null_vectors(column, field)?;
                    }
                    *column = declared_types::narrow(column, field, raw, &mut decoded.bad_values)?;
                }
            }
        }

        problems.add_invalid_cells("value", "valid for its schema", decoded.bad_values);
        // A declared schema omits fields on purpose.
        if self.scan_schema.inferred != SchemaOrigin::No {
            notices.left_out = decoded.omitted_fields;
        }
        Ok(ValueColumns {
            columns: decoded.columns,
            has_misfits: decoded.needs_wider_types,
            schema_keys: decoded.schema_keys,
        })
    }

    /// Returns the arrays of the batch, in the order of the scan's schema.
    fn output_columns(
        &mut self,
        finished: FinishedColumns,
        offsets: &ScalarBuffer<Offset>,
        problems: &DecodeFailures,
    ) -> Result<Vec<ArrayRef>, ScanError> {
        let FinishedColumns { key, value, fields, header_values } = finished;
        let headers = self.headers.take().map(HeadersBuilder::finish).transpose()?;
        let timestamps = std::mem::take(&mut self.timestamps);
        let timestamps = TimestampMillisecondArray::new(timestamps.into(), self.timestamp_validity.finish());
        let missing = || ArrowError::InvalidArgumentError("a column was not decoded".to_owned());

        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.scan_schema.columns.len());
        for ((_, column), field) in self.scan_schema.columns.iter().zip(self.schema.fields()) {
            arrays.push(match column {
                ScanColumn::Partition => Arc::new(self.partition_column()),
                ScanColumn::Offset => Arc::new(Int64Array::new(offsets.clone(), None)),
                ScanColumn::Timestamp => Arc::new(timestamps.clone().with_timezone("UTC")),
                ScanColumn::Key => key.clone().ok_or_else(missing)?,
                ScanColumn::Value => value.clone().ok_or_else(missing)?,
                ScanColumn::Headers => headers.clone().ok_or_else(missing)?,
                ScanColumn::Header(index) => header_values.get(index).cloned().ok_or_else(missing)?,
                ScanColumn::Field(index) => match fields.get(index).cloned().ok_or_else(missing)? {
                    array if array.data_type() == field.data_type() => array,
                    nulls => cast(&nulls, field.data_type())?,
                },
                ScanColumn::Path(index) => {
                    let path = self.scan_schema.paths.get(*index).ok_or_else(missing)?;
                    let outer = fields.get(&path.field).ok_or_else(missing)?;
                    path.values(&cast(outer, &self.scan_schema.json_field(path.field))?)?
                }
                ScanColumn::Tombstone => {
                    Arc::new(BooleanArray::new(self.tombstones.take().ok_or_else(missing)?.finish(), None))
                }
                ScanColumn::Error => problems.column()?,
            });
        }
        Ok(arrays)
    }

    fn partition_column(&self) -> Int32Array {
        let mut values = Vec::with_capacity(self.partition_runs.last().map_or(0, |run| run.end_row));
        for run in &self.partition_runs {
            values.resize(run.end_row, run.partition.partition);
        }
        Int32Array::from(values)
    }

    fn first_failure(&self, problems: &DecodeFailures) -> Option<FailedRow> {
        let problem = problems.first()?;
        let row = problem.bad.row;
        let run = self.partition_runs.iter().find(|run| row < run.end_row)?;
        let partition = TopicPartition::clone(&run.partition);
        let offset = self.offsets[row];

        let error = match &problem.bad.reason {
            MismatchReason::Field(TypeMismatch { field, value, problem, .. }) => ScanError::Field {
                partition,
                offset,
                field: field.clone(),
                value: value.clone(),
                problem: problem.clone(),
            },
            MismatchReason::Value(reason) => ScanError::Decode {
                partition,
                offset,
                column: problem.column,
                wanted: problem.expected_format,
                reason: reason.clone(),
            },
        };
        Some(FailedRow { row, error })
    }
}
