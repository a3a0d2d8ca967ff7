//! Decodes the values of a record batch into columns. The values may use different schemas.
//!
//! Each schema is compiled once per record batch for the requested columns. Values are then decoded directly into the
//! column builders, with no intermediate representation. A corrupt value is reported, and is null in every column.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, new_null_array};
use arrow_schema::{ArrowError, DataType, Fields, SchemaRef};
use arrow_select::concat::concat;

use strandline_record::Headers;
use strandline_registry::ParsedSchema;
use strandline_registry::client::{RegisteredSchema, RegistryError};
use strandline_registry::framing::{self, FramedPayload, ProtobufPayload, SchemaKey};

use crate::catalog::{ColumnForm, ValueSchemas};
use crate::cells::Cells;
use crate::debezium::MetadataColumns;
use crate::debezium::connect::Changes;
use crate::json_schema::bytes::ByteColumns;
use crate::plain::{self, PLAIN_ADVICE};
use crate::plan::{AsJson, Read};
use crate::{Error, columns, json_schema};
use strandline_columns::types::{self, Path};
use strandline_columns::{BadValue, SchemaOrigin};
use strandline_columns::{JsonBuilder, MismatchReason, TypeMismatch, count};
use strandline_json::number::{NumberParts, is_number};

/// Maximum memory for the cells of one record batch, excluding the values' own bytes.
const MAX_GROWN: usize = 1 << 30;

/// Stands for the schema of plain payloads. No record can have this ID.
pub(crate) const PLAIN_KEY: SchemaKey = SchemaKey::Id(0);

/// The result of decoding a record batch.
pub struct DecodedColumns {
    /// One array per requested column.
    pub columns: Vec<ArrayRef>,
    /// The values that could not be decoded, in row order.
    pub bad_values: Vec<BadValue>,
    /// The fields that have no column, and the number of records that contain each.
    pub omitted_fields: BTreeMap<String, u64>,
    /// Whether a schema's type is incompatible with its column, or a value needs a wider column type.
    pub needs_wider_types: bool,
    /// Whether all values were Protobuf, which cannot distinguish a null list from an empty one.
    pub is_protobuf: bool,
    /// The IDs of the registered schemas that the values use.
    pub schema_keys: Vec<SchemaKey>,
    /// The paths of the columns in which a value overflowed the column's type.
    pub(crate) overflows: HashSet<Path>,
}

/// Identifies the schema, and for Protobuf the message, that a plan decodes.
#[derive(PartialEq, Eq, Hash)]
struct PlanKey {
    schema: SchemaKey,
    message_indexes: Vec<u8>,
}

/// Builds columns from the values of a record batch.
pub struct SchemaBuilder {
    schemas: Arc<ValueSchemas>,
    target_schema: SchemaRef,
    origin: SchemaOrigin,
    /// The schemas seen so far, compiled for the requested columns.
    plans: Vec<Plan>,
    by_key: HashMap<PlanKey, usize>,
    last_plan_index: Option<usize>,
    part: Part,
    /// The finished columns of earlier parts. A new part starts when the values switch between JSON and a binary
    /// format.
    parts: Vec<Vec<ArrayRef>>,
    /// The number of rows before the current part, and in total.
    rows_before_part: usize,
    rows: usize,
    size: usize,
    /// The size of a row of nulls.
    null_row_bytes: usize,
    /// The size of all cells, excluding the values' own bytes.
    cell_bytes: usize,
    changes: Changes,
    byte_columns: ByteColumns,
    overflows: HashSet<Path>,
    bad_values: Vec<BadValue>,
    omitted_fields: BTreeMap<String, u64>,
    needs_wider_types: bool,
    /// A fatal error that stops the scan, such as an unavailable registry.
    fatal_error: Option<Error>,
}

/// The builders for the current run of rows. JSON values use a separate builder from Avro and Protobuf values.
enum Part {
    Cells(Vec<Cells>),
    Json(Box<JsonBuilder>),
}

/// A schema compiled for the requested columns.
struct Plan {
    key: SchemaKey,
    /// The Protobuf message indexes, which select a message type in the schema.
    message_indexes: Vec<u8>,
    schema: Arc<ParsedSchema>,
    read: Result<Read, String>,
    /// The fields that the schema declares. Only set if the values are JSON and there is a binary column.
    declared_fields: Fields,
    /// The fields without a column.
    omitted_fields: Vec<String>,
    rows: u64,
}

/// A value's payload, and the plan that decodes it.
struct PlannedValue<'a> {
    plan_index: usize,
    data: &'a [u8],
}

impl SchemaBuilder {
    /// Creates a builder for the columns in `wanted`.
    pub fn new(schemas: &Arc<ValueSchemas>, wanted: SchemaRef, origin: SchemaOrigin) -> SchemaBuilder {
        let cells = new_cells(wanted.fields());
        SchemaBuilder {
            null_row_bytes: cells.iter().map(Cells::width).sum(),
            cell_bytes: 0,
            changes: Changes::new(MetadataColumns::find(wanted.fields()).names(wanted.fields())),
            byte_columns: ByteColumns::from_columns(wanted.fields()),
            overflows: HashSet::new(),
            schemas: schemas.clone(),
            target_schema: wanted,
            origin,
            plans: Vec::new(),
            by_key: HashMap::new(),
            last_plan_index: None,
            part: Part::Cells(cells),
            parts: Vec::new(),
            rows_before_part: 0,
            rows: 0,
            size: 0,
            bad_values: Vec::new(),
            omitted_fields: BTreeMap::new(),
            needs_wider_types: false,
            fatal_error: None,
        }
    }

    /// Returns the approximate size of the values added so far, in bytes.
    pub fn size(&self) -> usize {
        self.size.max(self.cell_bytes)
    }

    /// Adds the value of a record.
    #[inline]
    pub fn push(&mut self, value: Option<&[u8]>, headers: Headers<'_>) {
        let name = self.schemas.form().header();
        let header = match headers.len() {
            0 => None,
            _ => framing::id_header(headers, name),
        };
        self.push_with(value, header);
    }

    /// Adds a value. `header` is the record header that may contain the schema ID.
    #[inline]
    pub(crate) fn push_with(&mut self, value: Option<&[u8]>, header: Option<&[u8]>) {
        self.cell_bytes += self.null_row_bytes;
        if self.cell_bytes > MAX_GROWN {
            let message = "the columns of one record batch would exceed 1 GiB: select fewer columns";
            self.fatal_error.get_or_insert_with(|| Error::Invalid(message.to_owned()));
            return;
        }
        let Some(value) = value else { return self.push_null() };
        self.size += value.len();
        if let Err(reason) = self.read(value, header) {
            self.bad_values.push(BadValue {
                row: self.rows,
                bytes: value.to_vec(),
                reason: MismatchReason::Value(reason),
            });
            self.push_null();
        }
    }

    fn push_null(&mut self) {
        match &mut self.part {
            Part::Cells(cells) => cells.iter_mut().for_each(Cells::push_null),
            Part::Json(json) => json.push(None),
        }
        self.rows += 1;
    }

    /// Decodes one non-null value into the next row. On failure, adds no row and returns the reason.
    fn read(&mut self, value: &[u8], header: Option<&[u8]>) -> Result<(), String> {
        let form = self.schemas.form();
        if let Some(schema) = self.schemas.plain() {
            let data = schema.data(value).map_err(str::to_owned);
            // Data without a registry has a single schema, so its plan is always at index 0.
            if self.plans.is_empty() {
                let indexes = schema.message_indexes.clone();
                let parsed = schema.parsed.clone();
                self.find_or_compile_plan(PLAIN_KEY, &indexes, RegisteredSchema { id: 0, parsed });
            }
            let read = data.and_then(|data| self.read_cells(0, data));
            return read.map_err(|reason| plain::explained(value, reason, form == ColumnForm::Key));
        }
        if self.schemas.is_connect() {
            let object = self.changes.unwrapped(value, form == ColumnForm::Key)?;
            return self.read_json(object.as_deref(), None);
        }

        let (key, framed) = match framing::split(value, header) {
            Ok(split) => split,
            // Debezium's default JSON format does not use a schema registry.
            Err(_) if form == ColumnForm::Debezium => {
                let change = self.changes.flattened(value, None)?;
                return self.read_json(change.as_deref(), None);
            }
            Err(reason) => return Err(format!("{reason}. {PLAIN_ADVICE}")),
        };
        let PlannedValue { plan_index: index, data } = match self.reuse_last_plan(key, framed)? {
            Some(known) => known,
            None => {
                let schema = self.schema(&key)?;
                let ProtobufPayload { indexes, data } = match *schema.parsed {
                    ParsedSchema::Protobuf(_) => framed.message()?,
                    _ => ProtobufPayload { indexes: &[], data: framed.data },
                };
                PlannedValue { plan_index: self.find_or_compile_plan(key, indexes, schema), data }
            }
        };
        self.last_plan_index = Some(index);
        let plan = &mut self.plans[index];
        let read = plan.read.as_ref().map_err(Clone::clone)?;
        if let Read::Json(conversion) = read {
            // Fast path: decode the JSON directly if it needs no rewriting or checks.
            if let (AsJson::Value(preparer), Part::Json(json)) = (conversion, &mut self.part)
                && preparer.keeps_plain()
                && self.byte_columns.is_empty()
                && json.push_plain(framed.data)
            {
                self.rows += 1;
                return Ok(());
            }
            let object = conversion.object(&plan.schema, framed, &mut self.changes)?;
            return self.read_json(object.as_deref(), Some(index));
        }
        self.read_cells(index, data)
    }

    /// Decodes Avro or Protobuf data with the plan at `index`.
    #[inline]
    fn read_cells(&mut self, index: usize, data: &[u8]) -> Result<(), String> {
        if matches!(self.part, Part::Json(_)) {
            self.switch_part().map_err(|error| error.to_string())?;
        }

        let (plan, Part::Cells(cells)) = (&mut self.plans[index], &mut self.part) else { return Ok(()) };
        let read = plan.read.as_ref().map_err(Clone::clone)?;
        let row = self.rows - self.rows_before_part;
        match read.decode(&plan.schema, data, cells, row) {
            Ok(added_bytes) => self.cell_bytes += added_bytes,
            Err(reason) => {
                // Discard the partially decoded row.
                for cells in cells.iter_mut() {
                    cells.truncate(row);
                }
                return Err(reason.to_owned());
            }
        }

        plan.rows += 1;
        self.rows += 1;
        Ok(())
    }

    /// Returns the previous value's plan index and this value's payload, if both values use the same schema.
    #[inline]
    fn reuse_last_plan<'a>(
        &self,
        key: SchemaKey,
        framed: FramedPayload<'a>,
    ) -> Result<Option<PlannedValue<'a>>, &'static str> {
        let Some((last, plan)) =
            self.last_plan_index.map(|last| (last, &self.plans[last])).filter(|(_, plan)| plan.key == key)
        else {
            return Ok(None);
        };
        if !matches!(*plan.schema, ParsedSchema::Protobuf(_)) {
            return Ok(Some(PlannedValue { plan_index: last, data: framed.data }));
        }
        let ProtobufPayload { indexes, data } = framed.message()?;
        Ok((indexes == plan.message_indexes).then_some(PlannedValue { plan_index: last, data }))
    }

    /// Adds a JSON object, or a row of nulls for `None`. `plan` is the index of the object's registry schema, if any.
    fn read_json(&mut self, object: Option<&[u8]>, plan: Option<usize>) -> Result<(), String> {
        if let Some(object) = object
            && !self.byte_columns.is_empty()
        {
            // Use the fields that the registry schema declares, or else those of the schema embedded in the value.
            let embedded_fields = self.changes.declared().cloned();
            let declared_fields = plan
                .map(|index| self.plans[index].declared_fields.clone())
                .filter(|declared_fields| !declared_fields.is_empty())
                .or(embedded_fields);
            self.byte_columns.check(object, &declared_fields.unwrap_or_default(), &mut self.overflows)?;
        }
        if matches!(self.part, Part::Cells(_)) {
            self.switch_part().map_err(|error| error.to_string())?;
        }
        if let Part::Json(json) = &mut self.part {
            json.push(object);
            self.rows += 1;
        }
        Ok(())
    }

    /// Looks up a schema by ID. If the registry is unavailable, also records a fatal error that stops the scan.
    fn schema(&mut self, key: &SchemaKey) -> Result<RegisteredSchema, String> {
        if let Some(failed) = &self.fatal_error {
            return Err(failed.to_string());
        }
        self.schemas.get(key).map_err(|error| {
            let message = error.to_string();
            if !error.is_schema_error() {
                self.fatal_error = Some(error.into());
                return message;
            }
            // Plain Avro can start with a zero byte, and then looks like an unknown schema ID.
            let is_unknown = matches!(error, RegistryError::Refused { .. });
            if is_unknown { format!("{message}. {PLAIN_ADVICE}") } else { message }
        })
    }

    /// Returns the index of the decoding plan for a schema and its Protobuf message `indexes`, compiling it on first
    /// use.
    fn find_or_compile_plan(&mut self, key: SchemaKey, indexes: &[u8], schema: RegisteredSchema) -> usize {
        if let Some(index) = self.by_key.get(&PlanKey { schema: key, message_indexes: indexes.to_vec() }) {
            return *index;
        }

        let form = self.schemas.form();
        let fields = self.target_schema.fields();
        let mut omitted_fields = Vec::new();
        let mut temporary_cells = Vec::new();
        let cells = match &mut self.part {
            Part::Cells(cells) => cells,
            // Compile against temporary cells. The plan is recompiled for the next part, which has its own
            // dictionaries.
            Part::Json(_) => {
                temporary_cells.extend(new_cells(fields));
                &mut temporary_cells
            }
        };

        let read = Read::compile(&schema.parsed, form, indexes, fields, cells, &mut omitted_fields);
        self.needs_wider_types |= read.is_err();

        // If the caller selected the columns, top-level fields without a column are omitted on purpose.
        if self.origin != SchemaOrigin::Fields {
            omitted_fields.clear();
        }
        for (cells, field) in cells.iter_mut().zip(fields) {
            cells.take_unmapped_fields(field.name(), &mut omitted_fields);
        }
        omitted_fields.sort_unstable();
        omitted_fields.dedup();

        let needs_fields = matches!(read, Ok(Read::Json(_))) && !self.byte_columns.is_empty();
        let declared = if needs_fields { columns::columns(&schema.parsed, indexes, form) } else { None };
        let schema_name = if key == PLAIN_KEY { "the schema".to_owned() } else { key.to_string() };
        self.plans.push(Plan {
            declared_fields: declared.unwrap_or_default(),
            key,
            message_indexes: indexes.to_vec(),
            schema: schema.parsed.clone(),
            read: read.map_err(|reason| format!("{schema_name} cannot be read into these columns: {reason}")),
            omitted_fields,
            rows: 0,
        });
        let index = self.plans.len() - 1;
        self.by_key.insert(PlanKey { schema: key, message_indexes: indexes.to_vec() }, index);
        index
    }

    /// Finishes the current part and starts one of the other kind: JSON, or Avro and Protobuf.
    fn switch_part(&mut self) -> Result<(), ArrowError> {
        let next = if matches!(self.part, Part::Cells(_)) {
            Part::Json(Box::new(JsonBuilder::exact(&self.target_schema, self.origin)))
        } else {
            Part::Cells(new_cells(self.target_schema.fields()))
        };
        let part = std::mem::replace(&mut self.part, next);
        self.end_part(part)?;

        // Recompile the plans, which still refer to the finished part's dictionaries.
        if let Part::Cells(cells) = &mut self.part {
            let form = self.schemas.form();
            let fields = self.target_schema.fields();
            for plan in &mut self.plans {
                if plan.read.as_ref().is_ok_and(|read| !matches!(read, Read::Json(_))) {
                    let read = Read::compile(&plan.schema, form, &plan.message_indexes, fields, cells, &mut Vec::new());
                    // The first compilation already recorded the unmapped fields, so discard the duplicates.
                    cells.iter_mut().for_each(|cells| cells.take_unmapped_fields("", &mut Vec::new()));
                    plan.read = read.map_err(str::to_owned);
                }
            }
        }
        Ok(())
    }

    /// Converts a part (a run of rows handled by one decoder) to arrays, and collects its errors and overflows.
    fn end_part(&mut self, part: Part) -> Result<(), ArrowError> {
        let first_row = std::mem::replace(&mut self.rows_before_part, self.rows);
        if first_row == self.rows {
            return Ok(());
        }

        let columns = match part {
            Part::Cells(mut cells) => {
                for (index, cells) in (0..).zip(&mut cells) {
                    cells.collect_overflows(&mut vec![index], &mut self.overflows);
                }
                cells.into_iter().map(Cells::finish).collect::<Result<Vec<_>, _>>()?
            }
            Part::Json(json) => {
                let decoded = json.finish()?;
                for bad in decoded.bad_values {
                    if let MismatchReason::Field(misfit) = &bad.reason {
                        // A field that no schema declares may have had its type inferred from other records.
                        self.needs_wider_types |= !misfit.is_unreadable;
                        self.overflows.extend(self.overflowed_column_path(misfit));
                    }
                    let reason = MismatchReason::Value(bad.reason.to_string());
                    self.bad_values.push(BadValue { row: first_row + bad.row, bytes: bad.bytes, reason });
                }

                // Assuming that inference saw every record, a key without a column means that its parent object has too
                // many distinct keys for a struct. Mark the parent column for widening.
                let parent_names: HashSet<_> =
                    decoded.omitted_fields.keys().filter_map(|field| Some(field.rsplit_once('.')?.0)).collect();
                let parents =
                    parent_names.into_iter().filter_map(|parent| types::find(self.target_schema.fields(), parent));
                self.overflows.extend(parents.filter(|(_, kind)| kind.is_nested()).map(|(path, _)| path));
                for (field, rows) in decoded.omitted_fields {
                    count(&mut self.omitted_fields, field, rows);
                }
                decoded.columns
            }
        };

        self.parts.push(columns);
        Ok(())
    }

    /// Returns the path of a JSON field's column, if the value is valid under its schema but overflows the column's
    /// type.
    fn overflowed_column_path(&self, misfit: &TypeMismatch) -> Option<Path> {
        if misfit.is_unreadable {
            return None;
        }
        let (path, kind) = types::find(self.target_schema.fields(), &misfit.field)?;
        // A long value is truncated for display.
        let value = misfit.value.trim_end_matches("...");
        let is_valid = match kind {
            _ if self.schemas.form() == ColumnForm::Debezium || self.schemas.is_connect() => true,
            DataType::Int64 => NumberParts::parse(value.as_bytes()).is_some_and(|number| number.is_integer()),
            DataType::Struct(_) => self.plans.iter().any(|plan| {
                matches!(&plan.read, Ok(Read::Json(AsJson::Value(preparer))) if preparer.is_untyped(&misfit.field))
            }),
            DataType::Float64 => is_number(value.as_bytes()),
            // The schema does not enforce these types, so a value that violates them is still valid.
            kind => json_schema::without_exact(&kind) != kind && !matches!(kind, DataType::List(_)),
        };
        is_valid.then_some(path)
    }

    /// Finishes decoding and returns the columns.
    ///
    /// # Errors
    /// Fails if the registry was unavailable or the columns grew too large.
    pub fn finish(mut self) -> Result<DecodedColumns, Error> {
        if let Some(failed) = self.fatal_error.take() {
            return Err(failed);
        }

        let part = std::mem::replace(&mut self.part, Part::Cells(Vec::new()));
        self.end_part(part)?;
        let columns = self.target_schema.fields().iter().enumerate().map(|(index, field)| {
            let parts: Vec<&dyn Array> = self.parts.iter().map(|part| part[index].as_ref()).collect();
            match parts.as_slice() {
                [] => Ok(new_null_array(field.data_type(), 0)),
                [_] => Ok(self.parts[0][index].clone()),
                parts => concat(parts),
            }
        });
        let columns = columns.collect::<Result<_, _>>()?;

        let mut omitted_fields = self.omitted_fields;
        for plan in self.plans.iter().filter(|plan| plan.rows > 0) {
            for field in &plan.omitted_fields {
                count(&mut omitted_fields, field.clone(), plan.rows);
            }
        }

        self.bad_values.sort_by_key(|bad| bad.row);
        let needs_wider_types = self.needs_wider_types || !self.overflows.is_empty();
        let is_protobuf = self.plans.iter().all(|plan| matches!(*plan.schema, ParsedSchema::Protobuf(_)));
        Ok(DecodedColumns {
            columns,
            bad_values: self.bad_values,
            omitted_fields,
            needs_wider_types,
            is_protobuf,
            schema_keys: self.plans.iter().map(|plan| plan.key).filter(|_| self.schemas.plain().is_none()).collect(),
            overflows: self.overflows,
        })
    }
}

pub(crate) fn new_cells(fields: &Fields) -> Vec<Cells> {
    fields.iter().map(|field| Cells::new(field.data_type())).collect()
}
