//! Decodes Debezium change events into the changed row, the operation and the source time.
//!
//! | column | content |
//! |---|---|
//! | the columns of the table | the row after the change; for a deletion the row before it |
//! | `op` | `c` created, `u` updated, `d` deleted, `r` read by a snapshot, `t` truncated |
//! | `source_time` | when the database made the change |
//!
//! If the table already has a column with one of these names, the metadata column gets a prefix, as in `debezium.op`.
//! JSON events and MongoDB events, whose rows are JSON strings, are decoded by [`connect`](super::connect).

pub(crate) mod connect;

use arrow_schema::{DataType, Fields, TimeUnit};
use strandline_registry::ParsedSchema;
use strandline_registry::avro::{AvroSchema, Kind, TypeId};
use strandline_registry::protobuf::wire::{Reader, Value as Wire};
use strandline_registry::protobuf::{Field, FieldType, Message, ProtoSchema, ResolvedType};

use crate::avro::plan::Targets;
use crate::avro::types::branches;
use crate::budget::Budget;
use crate::cells::{Cells, Store};
use crate::decoded::Decoded;
use crate::logical::Logical;
use crate::{avro, protobuf};
use strandline_columns::join::joined_fields;
use strandline_columns::types::{marked, range_of};

pub(crate) const OPERATION: &str = "op";
/// The `op` code of an update. An update never falls back to its outdated `before` row, even if `after` is missing.
pub(crate) const UPDATE: &[u8] = b"u";
const TIME: &str = "source_time";
pub(crate) const NO_CHANGE: &str = "it is not a Debezium change event: the before, after and op fields are missing";
/// Field metadata key that marks a Debezium metadata column. The value is the column's role.
pub(crate) const METADATA_ROLE: &str = "debezium";

/// Extracts the row's columns from a change event's fields. Returns `None` if the event has no struct-typed row.
pub(crate) fn row_columns(change: &Fields) -> Option<Fields> {
    change.iter().find(|field| field.name() == OPERATION)?;
    let rows = ["after", "before"].into_iter().filter_map(|name| {
        match change.iter().find(|field| field.name() == name)?.data_type() {
            DataType::Struct(fields) => Some(fields.clone()),
            _ => None,
        }
    });
    rows.reduce(|one, other| joined_fields(&one, &other))
}

/// Returns the row's columns followed by the operation and source time columns.
pub(crate) fn with_metadata_columns(row: &Fields) -> Fields {
    let time = DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into()));
    let own = [(OPERATION, DataType::Utf8), (TIME, time)].map(|(role, kind)| {
        let mut name = role.to_owned();
        while row.iter().any(|field| *field.name() == name) {
            name = format!("debezium.{name}");
        }
        marked(&name, kind, METADATA_ROLE, role)
    });
    row.iter().cloned().chain(own).collect()
}

/// How to decode a change event into columns.
pub(crate) enum Plan {
    Avro {
        record: TypeId,
        steps: Vec<Step>,
        before: Option<Row>,
        after: Option<Row>,
        metadata_columns: MetadataColumns,
    },
    Protobuf {
        numbers: Numbers,
        row: protobuf::plan::Plan,
        metadata_columns: MetadataColumns,
    },
}

/// The indexes of the operation and source time columns.
#[derive(Clone, Copy)]
pub(crate) struct MetadataColumns {
    operation: Option<usize>,
    time: Option<usize>,
}

impl MetadataColumns {
    pub(crate) fn find(columns: &Fields) -> MetadataColumns {
        let find = |role: &str| {
            columns.iter().position(|column| column.metadata().get(METADATA_ROLE).is_some_and(|own| own == role))
        };
        MetadataColumns { operation: find(OPERATION), time: find(TIME) }
    }

    /// Returns the names of the operation and source time columns.
    pub(crate) fn names(self, columns: &Fields) -> [Option<String>; 2] {
        [self.operation, self.time].map(|index| Some(columns.get(index?)?.name().clone()))
    }

    /// Appends the operation and the source time to their columns.
    fn push(
        self,
        operation: Option<&[u8]>,
        time: Option<i64>,
        cells: &mut [Cells],
        row: usize,
        budget: &Budget,
    ) -> Decoded {
        // Decoding the row appended nulls to the metadata columns, because they are not fields of the row. Remove those
        // nulls.
        for index in [self.operation, self.time].into_iter().flatten() {
            cells[index].truncate(row);
        }

        if let Some(index) = self.operation {
            match operation {
                Some(text) => cells[index].push_bytes(text)?,
                None => cells[index].push_null(),
            }
        }

        if let Some(index) = self.time {
            let range = range_of(cells[index].kind());
            let cells = &mut cells[index];
            match (time, &mut cells.store) {
                (None, _) => cells.push_null(),
                (Some(time), Store::I64(values)) if range.contains(&time) => {
                    values.push(time);
                    cells.complete_cell();
                }
                (Some(time), Store::Text(_)) => {
                    cells.push_bytes(
                        Logical::Timestamp { unit: TimeUnit::Millisecond, is_utc: true }.shown(time)?.as_bytes(),
                    )?;
                }
                _ => cells.push_overflow(budget)?,
            }
        }

        Ok(())
    }
}

/// How to handle one field of an Avro change event.
pub(crate) enum Step {
    Before(TypeId),
    After(TypeId),
    Operation(TypeId),
    Source(TypeId),
    Skip(TypeId),
}

/// A row's record type, and the plan for decoding its fields into columns.
pub(crate) struct Row {
    record: TypeId,
    fields: avro::plan::Fields,
}

/// The field numbers in a Protobuf change event.
pub(crate) struct Numbers {
    before: u32,
    after: u32,
    operation: u32,
    source: u32,
    time: u32,
}

impl Plan {
    /// Compiles an Avro schema.
    pub(crate) fn avro(
        schema: &AvroSchema,
        columns: &Fields,
        cells: &mut [Cells],
        unmapped_fields: &mut Vec<String>,
    ) -> Decoded<Plan> {
        let root = branches(schema, schema.root()).next().ok_or(NO_CHANGE)?;
        let Kind::Record(record) = schema.kind(root) else { return Err(NO_CHANGE) };

        let metadata_columns = MetadataColumns::find(columns);
        let targets = Targets::new(columns);
        let mut compile_row = |id: TypeId| -> Decoded<Option<Row>> {
            match branches(schema, id).collect::<Vec<_>>()[..] {
                [] => Ok(None),
                [record] => Ok(Some(Row {
                    record,
                    fields: avro::plan::record(schema, record, &targets, cells, unmapped_fields)?,
                })),
                _ => Err("its rows have several types"),
            }
        };

        let mut before = None;
        let mut after = None;
        let mut steps = Vec::new();
        for field in &record.fields {
            steps.push(match field.name.as_str() {
                "before" => {
                    before = compile_row(field.schema)?;
                    Step::Before(field.schema)
                }
                "after" => {
                    after = compile_row(field.schema)?;
                    Step::After(field.schema)
                }
                OPERATION => Step::Operation(field.schema),
                "source" => Step::Source(field.schema),
                _ => Step::Skip(field.schema),
            });
        }

        let has_operation = steps.iter().any(|step| matches!(step, Step::Operation(_)));
        if !has_operation || after.is_none() && before.is_none() {
            return Err(NO_CHANGE);
        }
        Ok(Plan::Avro { record: root, steps, before, after, metadata_columns })
    }

    /// Compiles a Protobuf message.
    pub(crate) fn protobuf(
        schema: &ProtoSchema,
        name: &str,
        message: &Message,
        columns: &Fields,
        cells: &mut [Cells],
        unmapped_fields: &mut Vec<String>,
    ) -> Decoded<Plan> {
        fn find<'a>(message: &'a Message, name: &str) -> Option<&'a Field> {
            message.fields.iter().find(|field| field.name == name)
        }

        let number = |message: &Message, name: &str| find(message, name).map(|field| field.number.unsigned_abs());
        let message_type_of = |field: &str| {
            let kind = Some(&find(message, field)?.kind).filter(|kind| matches!(kind, FieldType::Named(_)))?;
            if let (full, ResolvedType::Message(inner)) = schema.type_of(kind, name)? {
                Some((full, inner))
            } else {
                None
            }
        };

        let operation = number(message, OPERATION).ok_or(NO_CHANGE)?;
        let (row_name, row) = message_type_of("after").ok_or(NO_CHANGE)?;
        // Protobuf field numbers start at 1, so 0 stands for a missing field and never matches.
        let [before, after, source] = ["before", "after", "source"].map(|field| number(message, field).unwrap_or(0));
        let time = message_type_of("source").and_then(|(_, source)| number(source, "ts_ms")).unwrap_or(0);

        let metadata_columns = MetadataColumns::find(columns);
        let row = protobuf::plan::Plan::new(schema, row_name, row, &Targets::new(columns), cells, unmapped_fields)?;
        Ok(Plan::Protobuf { numbers: Numbers { before, after, operation, source, time }, row, metadata_columns })
    }

    /// Decodes a change event into the next row. Returns the number of bytes by which the columns grew.
    pub(crate) fn read(&self, schema: &ParsedSchema, data: &[u8], cells: &mut [Cells], row: usize) -> Decoded<usize> {
        let added_bytes = match (self, schema) {
            (Plan::Avro { record, steps, before, after, metadata_columns }, ParsedSchema::Avro(schema)) => {
                let mut operation = None;
                let mut time = None;
                let mut input = avro::Input::new(schema, data);
                let mut row_starts = [None; 2];

                // A nullable envelope that is null has no fields to read.
                let steps = if input.branch(schema.root())? == *record { steps.as_slice() } else { &[] };
                for step in steps {
                    match step {
                        // The operation, which may come later, decides which row to decode. Save the position.
                        Step::Before(id) | Step::After(id) => {
                            row_starts[usize::from(matches!(step, Step::Before(_)))] = Some((input.bytes, *id));
                            input.skip(*id, 0)?;
                        }
                        Step::Operation(id) => match schema.kind(input.branch(*id)?) {
                            Kind::String => operation = Some(input.length_prefixed()?),
                            Kind::Enum(enum_type) => {
                                operation = Some(enum_type.symbols[input.index(enum_type.symbols.len())?].as_bytes())
                            }
                            Kind::Null => {}
                            _ => return Err(NO_CHANGE),
                        },
                        Step::Source(id) => time = source_time(&mut input, *id)?,
                        Step::Skip(id) => input.skip(*id, 0)?,
                    }
                }
                input.end()?;

                let [after_start, before_start] = row_starts;
                // Decode the first non-null row. An update never falls back to `before`, which contains the old values.
                let before_start = if operation == Some(UPDATE) { None } else { before_start };
                for (start, row_plan) in [(after_start, after), (before_start, before)] {
                    let (Some((start, id)), Some(row_plan)) = (start, row_plan) else { continue };
                    input.bytes = start;
                    if input.branch(id)? == row_plan.record {
                        input.fields(&row_plan.fields, cells)?;
                        break;
                    }
                }

                metadata_columns.push(operation, time, cells, row, &input.budget)?;
                input.budget.end()
            }
            (Plan::Protobuf { numbers, row: plan, metadata_columns }, ParsedSchema::Protobuf(schema)) => {
                let ProtobufEnvelope { before, after, operation, time } = ProtobufEnvelope::read(data, numbers)?;

                let input = protobuf::Input::new(schema, data);
                let content = if operation == Some(UPDATE) { after } else { after.or(before) };
                if let Some(bytes) = content {
                    input.message(bytes, plan, cells, row, 0)?;
                }
                metadata_columns.push(operation, time, cells, row, &input.budget)?;
                input.budget.end()
            }
            _ => Err(NO_CHANGE),
        }?;

        // An event without a row leaves the row's columns unwritten, so fill them with nulls.
        cells.iter_mut().filter(|cells| cells.len() == row).for_each(Cells::push_null);
        Ok(added_bytes)
    }
}

/// The fields of a Protobuf change event, with its rows still encoded.
#[derive(Default)]
struct ProtobufEnvelope<'a> {
    before: Option<&'a [u8]>,
    after: Option<&'a [u8]>,
    operation: Option<&'a [u8]>,
    time: Option<i64>,
}

impl<'a> ProtobufEnvelope<'a> {
    fn read(data: &'a [u8], numbers: &Numbers) -> Decoded<ProtobufEnvelope<'a>> {
        let mut envelope = ProtobufEnvelope::default();
        let mut reader = Reader::new(data);
        while let Some((number, value)) = reader.field()? {
            match value {
                Wire::Bytes(bytes) if number == numbers.before => envelope.before = Some(bytes),
                Wire::Bytes(bytes) if number == numbers.after => envelope.after = Some(bytes),
                Wire::Bytes(bytes) if number == numbers.operation => envelope.operation = Some(bytes),
                Wire::Bytes(bytes) if number == numbers.source => {
                    let mut source = Reader::new(bytes);
                    while let Some((number, value)) = source.field()? {
                        if number == numbers.time
                            && let Wire::Varint(millis) = value
                        {
                            envelope.time = Some(millis as i64);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(envelope)
    }
}

/// Reads the event's `source` record and returns its `ts_ms` field.
fn source_time(input: &mut avro::Input<'_, '_>, id: TypeId) -> Decoded<Option<i64>> {
    let schema = input.schema;
    let id = input.branch(id)?;
    let Kind::Record(source) = schema.kind(id) else {
        input.skip(id, 0)?;
        return Ok(None);
    };

    let mut time = None;
    for field in &source.fields {
        let id = input.branch(field.schema)?;
        match schema.kind(id) {
            Kind::Long if field.name == "ts_ms" => time = Some(input.long()?),
            _ => input.skip(id, 0)?,
        }
    }
    Ok(time)
}
