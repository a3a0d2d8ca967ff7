//! Changes of a database that Debezium has recorded: the row after the change, the operation and the time.
//!
//! | column | content |
//! |---|---|
//! | the columns of the table | the row after the change; for a deletion the row before it |
//! | `op` | `c` created, `u` updated, `d` deleted, `r` read by a snapshot, `t` truncated |
//! | `source_time` | when the database made the change |
//!
//! If the table itself has a column with one of these names, the additional one is called `debezium.op`. Changes in JSON,
//! and those of MongoDB, whose rows are texts with JSON, are read by [`connect`](super::connect).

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
/// The operation whose row before the change is outdated, even if the change lacks the row after it.
pub(crate) const UPDATE: &[u8] = b"u";
const TIME: &str = "source_time";
pub(crate) const NO_CHANGE: &str = "it is not a Debezium change event: the before, after and op fields are missing";
/// The key in a column's metadata that makes it an additional one; its value says which.
pub(crate) const OWN: &str = "debezium";

/// Returns the columns of the row in the fields of a change; `None` if they have no row with fields.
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

/// Returns the columns of a row with the additional ones.
pub(crate) fn with_own(row: &Fields) -> Fields {
    let time = DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into()));
    let own = [(OPERATION, DataType::Utf8), (TIME, time)].map(|(role, kind)| {
        let mut name = role.to_owned();
        while row.iter().any(|field| *field.name() == name) {
            name = format!("debezium.{name}");
        }
        marked(&name, kind, OWN, role)
    });
    row.iter().cloned().chain(own).collect()
}

/// How a change becomes columns.
pub(crate) enum Plan {
    Avro { record: TypeId, steps: Vec<Step>, before: Option<Row>, after: Option<Row>, own: Own },
    Protobuf { numbers: Numbers, row: protobuf::plan::Plan, own: Own },
}

/// The indexes of the additional columns.
#[derive(Clone, Copy)]
pub(crate) struct Own {
    operation: Option<usize>,
    time: Option<usize>,
}

impl Own {
    pub(crate) fn of(columns: &Fields) -> Own {
        let find =
            |role: &str| columns.iter().position(|column| column.metadata().get(OWN).is_some_and(|own| own == role));
        Own { operation: find(OPERATION), time: find(TIME) }
    }

    /// Returns the names of the columns for the operation and the time.
    pub(crate) fn names(self, columns: &Fields) -> [Option<String>; 2] {
        [self.operation, self.time].map(|index| Some(columns.get(index?)?.name().clone()))
    }

    /// Adds the cells of the additional columns.
    fn push(
        self,
        operation: Option<&[u8]>,
        time: Option<i64>,
        cells: &mut [Cells],
        row: usize,
        budget: &Budget,
    ) -> Decoded {
        // The row has filled them with nulls, as columns that its record lacks.
        [self.operation, self.time].into_iter().flatten().for_each(|index| cells[index].truncate(row));
        if let Some(index) = self.operation {
            match operation {
                Some(text) => cells[index].push_bytes(text)?,
                None => cells[index].push_null(),
            }
        }
        if let Some(index) = self.time {
            let (range, cells) = (range_of(cells[index].kind()), &mut cells[index]);
            match (time, &mut cells.store) {
                (None, _) => cells.push_null(),
                (Some(time), Store::I64(values)) if range.contains(&time) => {
                    values.push(time);
                    cells.done();
                }
                (Some(time), Store::Text(_)) => {
                    cells.push_bytes(Logical::Timestamp(TimeUnit::Millisecond, true).shown(time)?.as_bytes())?;
                }
                _ => cells.overflow(budget)?,
            }
        }
        Ok(())
    }
}

/// A field of an Avro record of a change.
pub(crate) enum Step {
    Before(TypeId),
    After(TypeId),
    Operation(TypeId),
    Source(TypeId),
    Skip(TypeId),
}

/// How a row becomes columns: its record, and the fields of that.
pub(crate) struct Row {
    record: TypeId,
    fields: avro::plan::Fields,
}

/// The numbers of the fields of a change in Protobuf.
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
        lacks: &mut Vec<String>,
    ) -> Decoded<Plan> {
        let root = branches(schema, schema.root()).next().ok_or(NO_CHANGE)?;
        let Kind::Record(record) = schema.kind(root) else { return Err(NO_CHANGE) };
        let (own, targets) = (Own::of(columns), Targets::new(columns));
        let mut row = |id: TypeId| -> Decoded<Option<Row>> {
            match branches(schema, id).collect::<Vec<_>>()[..] {
                [] => Ok(None),
                [record] => {
                    Ok(Some(Row { record, fields: avro::plan::record(schema, record, &targets, cells, lacks)? }))
                }
                _ => Err("its rows have several types"),
            }
        };
        let (mut before, mut after, mut steps) = (None, None, Vec::new());
        for field in &record.fields {
            steps.push(match field.name.as_str() {
                "before" => {
                    before = row(field.schema)?;
                    Step::Before(field.schema)
                }
                "after" => {
                    after = row(field.schema)?;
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
        Ok(Plan::Avro { record: root, steps, before, after, own })
    }

    /// Compiles a Protobuf message.
    pub(crate) fn protobuf(
        schema: &ProtoSchema,
        name: &str,
        message: &Message,
        columns: &Fields,
        cells: &mut [Cells],
        lacks: &mut Vec<String>,
    ) -> Decoded<Plan> {
        fn find<'a>(message: &'a Message, name: &str) -> Option<&'a Field> {
            message.fields.iter().find(|field| field.name == name)
        }
        let number = |message: &Message, name: &str| find(message, name).map(|field| field.number.unsigned_abs());
        let inner = |field: &str| {
            let kind = Some(&find(message, field)?.kind).filter(|kind| matches!(kind, FieldType::Named(_)))?;
            if let (full, ResolvedType::Message(inner)) = schema.type_of(kind, name)? {
                Some((full, inner))
            } else {
                None
            }
        };
        let operation = number(message, OPERATION).ok_or(NO_CHANGE)?;
        let (row_name, row) = inner("after").ok_or(NO_CHANGE)?;
        let [before, after, source] = ["before", "after", "source"].map(|field| number(message, field).unwrap_or(0));
        let time = inner("source").and_then(|(_, source)| number(source, "ts_ms")).unwrap_or(0);
        let own = Own::of(columns);
        let row = protobuf::plan::Plan::new(schema, (row_name, row), &Targets::new(columns), cells, lacks)?;
        Ok(Plan::Protobuf { numbers: Numbers { before, after, operation, source, time }, row, own })
    }

    /// Reads a change into the next row of the columns. Returns by how many bytes it has grown them.
    pub(crate) fn read(&self, schema: &ParsedSchema, data: &[u8], cells: &mut [Cells], row: usize) -> Decoded<usize> {
        let grown = match (self, schema) {
            (Plan::Avro { record, steps, before, after, own }, ParsedSchema::Avro(schema)) => {
                let (mut operation, mut time, mut input) = (None, None, avro::Input::new(schema, data));
                let mut rows = [None; 2];
                // Otherwise the whole change is null.
                let steps = if input.branch(schema.root())? == *record { steps.as_slice() } else { &[] };
                for step in steps {
                    match step {
                        Step::Before(id) | Step::After(id) => {
                            rows[usize::from(matches!(step, Step::Before(_)))] = Some((input.bytes, *id));
                            input.skip(*id, 0)?;
                        }
                        Step::Operation(id) => match schema.kind(input.branch(*id)?) {
                            Kind::String => operation = Some(input.run()?),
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
                rows[1] = rows[1].filter(|_| operation != Some(UPDATE));
                for (start, row_plan) in rows.into_iter().zip([after, before]) {
                    let (Some((start, id)), Some(row_plan)) = (start, row_plan) else { continue };
                    input.bytes = start;
                    if input.branch(id)? == row_plan.record {
                        input.fields(&row_plan.fields, cells)?;
                        break;
                    }
                }
                own.push(operation, time, cells, row, &input.budget)?;
                input.budget.end()
            }
            (Plan::Protobuf { numbers, row: plan, own }, ParsedSchema::Protobuf(schema)) => {
                let (mut before, mut after, mut operation, mut time) = (None, None, None, None);
                let mut reader = Reader::new(data);
                while let Some((number, value)) = reader.field()? {
                    match value {
                        Wire::Bytes(bytes) if number == numbers.before => before = Some(bytes),
                        Wire::Bytes(bytes) if number == numbers.after => after = Some(bytes),
                        Wire::Bytes(bytes) if number == numbers.operation => operation = Some(bytes),
                        Wire::Bytes(bytes) if number == numbers.source => {
                            let mut source = Reader::new(bytes);
                            while let Some((number, value)) = source.field()? {
                                if let (true, Wire::Varint(millis)) = (number == numbers.time, value) {
                                    time = Some(millis as i64);
                                }
                            }
                        }
                        _ => {}
                    }
                }
                let input = protobuf::Input::new(schema, data);
                if let Some(bytes) = after.or(before.filter(|_| operation != Some(UPDATE))) {
                    input.message(bytes, plan, cells, row, 0)?;
                }
                own.push(operation, time, cells, row, &input.budget)?;
                input.budget.end()
            }
            _ => Err(NO_CHANGE),
        }?;
        cells.iter_mut().filter(|cells| cells.len() == row).for_each(Cells::push_null);
        Ok(grown)
    }
}

/// Reads `ts_ms` of the record that describes the source.
fn source_time(input: &mut avro::Input<'_, '_>, id: TypeId) -> Decoded<Option<i64>> {
    let (schema, id) = (input.schema, input.branch(id)?);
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
