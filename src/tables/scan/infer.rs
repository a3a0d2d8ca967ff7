//! Infers the columns of a scan of JSON values or of values with schemas, from a sample or from all records.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow_schema::{DataType, FieldRef, Fields, Schema};
use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_codecs::infer::{PIECE, Sample};
use strandline_codecs::json_schema::annotations::with_untyped;
use strandline_codecs::json_schema::settles;
use strandline_columns::{DateFields, Inference, settled};
use strandline_registry::framing;

use super::ScanError;
use super::scan::{INFERRED_FROM, TopicScan};
use super::schema::{DecodeErrorPolicy, ScanSchema, SchemaOrigin};

impl TopicScan {
    /// Infers the schema of JSON values from about `rows` records. They are from the beginning, the end and between of
    /// each partition, because fields may change while a topic grows. A field without any value has the type null.
    ///
    /// If the scan has no JSON object, for example because it is the table of a quiet hour, the fields are those of the
    /// topic's other records. The schema is empty if these have none either.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the records have values and none of them is a JSON object, or they have too many
    /// fields; and the errors of [`ScanReader::next_batch`](super::ScanReader::next_batch).
    pub fn infer_json(&self, rows: usize) -> Result<Schema, ScanError> {
        let own = self.sample(rows as u64);
        let schema = self.infer(&own, Inference::default(), if rows == usize::MAX { 0 } else { self.offsets() })?;
        if !schema.fields().is_empty() {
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

    /// Returns the path of each column, or field within one, that is text and would be a date or a timestamp with
    /// [`DateFields::All`]. It reads a sample.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_json`].
    pub fn unparsed_dates(&self) -> Result<Vec<Vec<String>>, ScanError> {
        let scan_schema = &self.scan_schema;
        let is_inferred_json = scan_schema.schemas.is_none() && scan_schema.inferred != SchemaOrigin::No;
        let Some(known) =
            scan_schema.json.as_ref().filter(|_| is_inferred_json && scan_schema.date_fields == DateFields::None)
        else {
            return Ok(Vec::new());
        };
        let parsing = self.with_shape(ScanSchema { date_fields: DateFields::All, ..scan_schema.clone() })?;
        let names = known.fields().iter().map(|field| field.name().as_str());
        // The known fields keep their indexes, so the columns stay valid.
        let found = parsing.infer(&self.sample(INFERRED_FROM as u64), Inference::new(names), 0)?;
        let parsed = ScanSchema { json: Some(Arc::new(found)), ..scan_schema.clone() };
        let mut paths = Vec::new();
        for (column, (_, content)) in parsed.schema().fields().iter().zip(&scan_schema.columns) {
            if scan_schema.field_of(*content).is_some() {
                add_dates(column.data_type(), &[column.name().clone()], &mut paths);
            }
        }
        Ok(paths)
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

    /// Returns the same scan with column types that fit every value. Use it for a scan whose columns were inferred from
    /// a sample, after a reader has returned [`ScanError::Outgrown`]. It reads all records.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_json`] and [`TopicScan::infer_schemas`].
    pub fn widened(&self) -> Result<TopicScan, ScanError> {
        let mut scan_schema = self.scan_schema.clone();
        if let Some((schemas, kind)) = &mut scan_schema.key_schemas {
            *kind = self.infer_key(schemas, None)?;
        }
        if let Some(fields) = &mut scan_schema.key_json {
            *fields = self.infer_json_key(None)?;
        }
        match scan_schema.inferred {
            SchemaOrigin::No if scan_schema.is_inferred() => self.with_shape(scan_schema),
            _ => self.with_shape(scan_schema)?.widened_value(),
        }
    }

    /// Infers the schema of all JSON values, in which the lists and objects of `kept` [stay](Inference::keep).
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_json`].
    pub fn infer_keeping(&self, kept: &Fields) -> Result<Schema, ScanError> {
        let known = self.scan_schema.json.iter().flat_map(|json| json.fields());
        let mut inference = Inference::new(known.map(|field| field.name().as_str()));
        inference.keep(kept);
        self.infer(self, inference, 0)
    }

    fn widened_value(&self) -> Result<TopicScan, ScanError> {
        let known = self.scan_schema.json.as_ref().map_or(&[][..], |json| json.fields());
        let names: Vec<&str> = known.iter().map(|field| field.name().as_str()).collect();
        let json = match &self.scan_schema.schemas {
            Some(schemas) => {
                let all = self.infer_schemas(schemas, None)?;
                // The columns refer to the known fields by their indexes, so each stays in its place. One that only other
                // records have keeps its type.
                let by_name: HashMap<&str, &FieldRef> =
                    all.fields().iter().map(|field| (field.name().as_str(), field)).collect();
                let old = known.iter().map(|field| by_name.get(field.name().as_str()).copied().unwrap_or(field));
                let names: HashSet<&str> = names.iter().copied().collect();
                let new = all.fields().iter().filter(|field| !names.contains(field.name().as_str()));
                let fields: Vec<FieldRef> = old.chain(new).cloned().collect();
                Schema::new(fields)
            }
            None => self.infer(self, Inference::new(names.into_iter()), 0)?,
        };
        self.with_shape(self.scan_schema.widened(json))
    }

    /// Infers the schema of the JSON values of `scan`. If it is a sample, `rows` is the size of the whole table.
    fn infer(&self, scan: &TopicScan, inference: Inference, rows: u64) -> Result<Schema, ScanError> {
        let mut inference = inference.parsing_dates(self.scan_schema.date_fields.clone());
        scan.look(ColumnForm::Value, &mut |value, _| {
            inference.push(value);
            Ok(())
        })?;
        let (schema, untyped) = inference.finish(rows, &Fields::empty()).map_err(ScanError::Invalid)?;
        Ok(Schema::new(with_untyped(schema.fields(), &untyped)))
    }

    /// Returns the columns of values with schemas, from about `rows` records, or from all if it is `None`; for
    /// [`ColumnForm::Key`], the column of the key. Without any record, the schema has the fields of the topic's other records,
    /// or none.
    ///
    /// # Errors
    /// [`ScanError::Registry`]; [`ScanError::Invalid`] if there are records, and none has a schema.
    pub fn infer_schemas(&self, schemas: &Arc<ValueSchemas>, rows: Option<usize>) -> Result<Schema, ScanError> {
        let form = schemas.form();
        schemas.set_topic(self.topic());
        let mut seen = Sample::new(schemas);
        let mut sample = Vec::new();
        match rows {
            None => self.look(form, &mut |data, header| seen.add(data, header))?,
            Some(rows) => {
                let scan = self.sample(rows as u64);
                let mut size = 0;
                let mut ids = HashSet::new();
                scan.look(form, &mut |data, header| {
                    size += data.len();
                    sample.extend((size < PIECE).then(|| (data.to_vec(), header.map(<[u8]>::to_vec))));
                    ids.extend(framing::split(data, header).ok().map(|(id, _)| id));
                    Ok(())
                })?;

                schemas.prefetch(ids)?;
                if size < PIECE {
                    sample.iter().try_for_each(|(data, header)| seen.add(data, header.as_deref()))?;
                } else {
                    scan.look(form, &mut |data, header| seen.add(data, header))?;
                }
            }
        }
        if !seen.has_schema(self.topic(), rows.is_none())? {
            let all = self.whole_topic()?.sample(INFERRED_FROM as u64);
            all.look(form, &mut |data, header| seen.add(data, header))?;
        }
        seen.finish((self.topic(), rows.map_or(0, |_| self.offsets())), |visit| match rows {
            None => self.look(form, visit),
            Some(_) => Ok(sample.iter().try_for_each(|(data, header)| visit(data, header.as_deref()))?),
        })
    }

    /// Returns the type of the column of keys, from about `rows` records, or from all if it is `None`; null if no record
    /// has a key.
    ///
    /// # Errors
    /// The errors of [`TopicScan::infer_schemas`].
    pub fn infer_key(&self, schemas: &Arc<ValueSchemas>, rows: Option<usize>) -> Result<DataType, ScanError> {
        let schema = self.infer_schemas(schemas, rows)?;
        Ok(schema.fields().first().map_or(DataType::Null, |key| {
            if settles(key) { settled(key.data_type()) } else { key.data_type().clone() }
        }))
    }
}

/// Adds the path of each date and timestamp in a type, which is at `path`.
fn add_dates(kind: &DataType, path: &[String], paths: &mut Vec<Vec<String>>) {
    match kind {
        DataType::Date32 | DataType::Timestamp(..) => paths.push(path.to_vec()),
        DataType::Struct(fields) => {
            for field in fields {
                add_dates(field.data_type(), &[path, std::slice::from_ref(field.name())].concat(), paths);
            }
        }
        _ => {}
    }
}
