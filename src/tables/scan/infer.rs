//! Schema inference for JSON and schema-encoded values, from a sample or from all records.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow_schema::{DataType, FieldRef, Fields, Schema};
use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_codecs::infer::{PIECE, Sample};
use strandline_codecs::json_schema::annotations::with_untyped;
use strandline_codecs::json_schema::settles;
use strandline_columns::{DateFields, Inference, lists, settled};
use strandline_registry::framing;

use super::sample::Payloads;
use super::scan::{INFERRED_FROM, TopicScan};
use super::schema::{DecodeErrorPolicy, KeySchemas, ScanSchema, SchemaOrigin};
use super::{ScanError, json_keys};

impl TopicScan {
    /// Infers the schema of JSON values from about `rows` records. The sample covers the start, middle and end of each
    /// partition, because fields may change over time. A field that never has a value gets the null type.
    ///
    /// If the scan contains no JSON objects, for example because it covers an idle hour, the fields are inferred from
    /// the rest of the topic. If that finds no fields either, the schema is empty.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the records have values and none of them is a JSON object, or they have too many
    /// fields; and the errors of [`ScanReader::next_batch`](super::ScanReader::next_batch).
    pub fn infer_json(&self, rows: usize) -> Result<Schema, ScanError> {
        let own = self.sample(rows as u64);
        let schema = self.infer(&own, Inference::default(), if rows == usize::MAX { 0 } else { self.offsets() })?;
        if !self.scan_schema.lacks_json_fields(&schema) {
            return Ok(schema);
        }
        let all = self.whole_topic()?.sample(rows.min(INFERRED_FROM) as u64);
        let schema = self.infer(&all, Inference::default(), 0)?;
        if schema.fields().is_empty() {
            own.check_json()?;
            all.check_json()?;
        }
        Ok(schema)
    }

    /// Returns a copy of the scan that parses dates, like one created with [`DateFields::All`]. This reads a sample.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_json`].
    pub fn parsing_dates(&self) -> Result<TopicScan, ScanError> {
        if self.scan_schema.schemas.is_some() || self.scan_schema.inferred == SchemaOrigin::No {
            return Ok(self.clone());
        }
        let parsing = self.with_shape(ScanSchema { date_fields: DateFields::All, ..self.scan_schema.clone() })?;
        let found = parsing.known_fields_first(&parsing.infer_json(INFERRED_FROM)?);
        parsing.with_shape(parsing.scan_schema.widened(found))
    }

    /// Returns a copy of the scan with the fields of every record in the topic, even outside its ranges.
    ///
    /// # Errors
    /// The errors of [`TopicScan::widened`].
    pub fn widened_to_topic(&self) -> Result<TopicScan, ScanError> {
        self.with_shape(self.whole_topic()?.with_shape(self.scan_schema.clone())?.widened()?.scan_schema)
    }

    /// Checks that each value is null or a JSON object.
    fn check_json(&self) -> Result<(), ScanError> {
        let json = Some(Arc::new(Schema::empty()));
        let scan_schema =
            ScanSchema { columns: Vec::new(), json, on_error: DecodeErrorPolicy::Raise, ..self.scan_schema.clone() };
        let mut reader = self.with_shape(scan_schema)?.reader();

        loop {
            match reader.next_batch() {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => {}
                Err(error @ ScanError::Decode { .. }) => {
                    let message =
                        format!("value_format is \"json\", but no record is a JSON object with fields: {error}");
                    return Err(ScanError::Invalid(message));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns a copy of the scan whose column types fit every value. Call this after a reader returns
    /// [`ScanError::Outgrown`] for a schema inferred from a sample. This reads all records.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_json`] and [`TopicScan::infer_schemas`].
    pub fn widened(&self) -> Result<TopicScan, ScanError> {
        let mut scan_schema = self.scan_schema.clone();
        if let Some(KeySchemas { schemas, column_type }) = &mut scan_schema.key_schemas {
            *column_type = self.infer_key(schemas, None)?;
        }
        if let Some(fields) = &mut scan_schema.key_json {
            *fields = self.infer_json_key(None)?;
        }
        match scan_schema.inferred {
            SchemaOrigin::No if scan_schema.is_inferred() => self.with_shape(scan_schema),
            _ => self.with_shape(scan_schema)?.widened_value(),
        }
    }

    /// Infers the schema from all JSON values, [preserving](Inference::keep) the list and object types in `kept`.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_json`].
    pub fn infer_keeping(&self, kept: &Fields) -> Result<Schema, ScanError> {
        let mut inference = self.inference_of_known_fields();
        inference.keep(kept);
        self.infer(self, inference, 0)
    }

    fn widened_value(&self) -> Result<TopicScan, ScanError> {
        let json = match &self.scan_schema.schemas {
            Some(schemas) => self.known_fields_first(&self.infer_schemas(schemas, None)?),
            None => self.infer(self, self.inference_of_known_fields(), 0)?,
        };
        self.with_shape(self.scan_schema.widened(json))
    }

    /// Like [`TopicScan::widened`], but infers the types from only some of the scan's records.
    pub(super) fn widened_from(&self, payloads: Payloads<'_>) -> Result<TopicScan, ScanError> {
        let infer_schemas = |schemas: &Arc<ValueSchemas>| {
            let mut seen = Sample::new(schemas);
            payloads(schemas.form(), &mut |data, header| seen.add(data, header))?;
            seen.finish(self.topic(), self.offsets(), |visit| payloads(schemas.form(), visit))
        };

        let mut scan_schema = match &self.scan_schema.schemas {
            _ if self.scan_schema.inferred == SchemaOrigin::No => self.scan_schema.clone(),
            Some(schemas) => self.scan_schema.widened(self.known_fields_first(&infer_schemas(schemas)?)),
            None => {
                self.scan_schema.widened(self.infer_from(payloads, self.inference_of_known_fields(), self.offsets())?)
            }
        };
        // If these records have no keys, the key column keeps the type that was inferred from the rest of the topic.
        if let Some(KeySchemas { schemas, column_type }) = &mut scan_schema.key_schemas
            && let Some(key) = infer_schemas(schemas)?.fields().first()
        {
            *column_type = key_type(key);
        }
        if let Some(fields) = &mut scan_schema.key_json {
            let found = json_keys::infer_from(payloads, &self.scan_schema.date_fields)?;
            if !found.is_empty() {
                *fields = found;
            }
        }
        self.with_shape(scan_schema)
    }

    fn known_fields(&self) -> &[FieldRef] {
        self.scan_schema.json.as_ref().map_or(&[], |json| json.fields())
    }

    fn inference_of_known_fields(&self) -> Inference {
        Inference::new(self.known_fields().iter().map(|field| field.name().as_str()))
    }

    /// Reorders `found` so that the known fields keep their positions, because columns refer to them by index. A known
    /// field that was not found keeps its type.
    fn known_fields_first(&self, found: &Schema) -> Schema {
        let known = self.known_fields();
        let by_name: HashMap<&str, &FieldRef> =
            found.fields().iter().map(|field| (field.name().as_str(), field)).collect();
        let old = known.iter().map(|field| by_name.get(field.name().as_str()).copied().unwrap_or(field));
        let names: HashSet<&str> = known.iter().map(|field| field.name().as_str()).collect();
        let new = found.fields().iter().filter(|field| !names.contains(field.name().as_str()));
        Schema::new(old.chain(new).cloned().collect::<Fields>())
    }

    /// Infers the schema of the JSON values of `scan`. If it is a sample, `rows` is the size of the whole table.
    fn infer(&self, scan: &TopicScan, inference: Inference, rows: u64) -> Result<Schema, ScanError> {
        self.infer_from(&|form, visitor| scan.for_each_payload(form, visitor), inference, rows)
    }

    fn infer_from(&self, payloads: Payloads<'_>, inference: Inference, rows: u64) -> Result<Schema, ScanError> {
        let mut inference = inference.parsing_dates(self.scan_schema.date_fields.clone());
        payloads(ColumnForm::Value, &mut |value, _| {
            self.scan_schema.infer_from_value(&mut inference, value);
            Ok(())
        })?;
        let inferred = inference.finish(rows, &Fields::empty())?;
        if self.scan_schema.is_json_list && lists::is_untyped(&inferred.schema) {
            return Ok(lists::schema_of(DataType::Null));
        }
        Ok(Schema::new(with_untyped(inferred.schema.fields(), &inferred.untyped_fields)))
    }

    /// Infers the columns of schema-encoded values, or the key column for [`ColumnForm::Key`], from about `rows`
    /// records, or from all records if `rows` is `None`. If the scan is empty, the fields are inferred from the rest of
    /// the topic, and the result may have no fields.
    ///
    /// # Errors
    /// [`ScanError::Registry`]; [`ScanError::Invalid`] if there are records, and none has a schema.
    pub fn infer_schemas(&self, schemas: &Arc<ValueSchemas>, rows: Option<usize>) -> Result<Schema, ScanError> {
        let form = schemas.form();
        schemas.set_topic(self.topic());
        schemas.forget_failed_lookups();
        let mut inference = Sample::new(schemas);
        let mut kept_payloads = Vec::new();
        match rows {
            None => self.for_each_payload(form, &mut |data, header| inference.add(data, header))?,
            Some(rows) => {
                let scan = self.sample(rows as u64);
                // Collect the schema IDs first, so that they can be fetched together. A sample smaller than `PIECE`
                // bytes is kept in memory, which avoids reading it twice.
                let mut size = 0;
                let mut ids = HashSet::new();
                scan.for_each_payload(form, &mut |data, header| {
                    size += data.len();
                    kept_payloads.extend((size < PIECE).then(|| (data.to_vec(), header.map(<[u8]>::to_vec))));
                    ids.extend(framing::split(data, header).ok().map(|(id, _)| id));
                    Ok(())
                })?;

                schemas.prefetch(ids)?;
                if size < PIECE {
                    kept_payloads.iter().try_for_each(|(data, header)| inference.add(data, header.as_deref()))?;
                } else {
                    scan.for_each_payload(form, &mut |data, header| inference.add(data, header))?;
                }
            }
        }
        if !inference.has_schema(self.topic(), rows.is_none())? {
            let all = self.whole_topic()?.sample(INFERRED_FROM as u64);
            all.for_each_payload(form, &mut |data, header| inference.add(data, header))?;
        }
        inference.finish(self.topic(), rows.map_or(0, |_| self.offsets()), |visit| match rows {
            None => self.for_each_payload(form, visit),
            Some(_) => Ok(kept_payloads.iter().try_for_each(|(data, header)| visit(data, header.as_deref()))?),
        })
    }

    /// Infers the type of the key column from about `rows` records, or from all records if `rows` is `None`. Returns
    /// the null type if no record has a key.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_schemas`].
    pub fn infer_key(&self, schemas: &Arc<ValueSchemas>, rows: Option<usize>) -> Result<DataType, ScanError> {
        let schema = self.infer_schemas(schemas, rows)?;
        Ok(schema.fields().first().map_or(DataType::Null, key_type))
    }
}

impl ScanSchema {
    /// Returns whether no record has contributed a field to the `inferred` schema.
    pub(super) fn lacks_json_fields(&self, inferred: &Schema) -> bool {
        if self.is_json_list { lists::is_untyped(inferred) } else { inferred.fields().is_empty() }
    }
}

fn key_type(key: &FieldRef) -> DataType {
    if settles(key) { settled(key.data_type()) } else { key.data_type().clone() }
}
