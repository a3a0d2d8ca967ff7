//! Attaches declared or inferred schemas to the keys and values of an [`ArrowProducePlan`].

use std::collections::HashSet;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{ArrowError, Field, Schema};
use futures_util::future::BoxFuture;
use strandline_codecs::declared::{DeclaredRows, DeclaredSchema, EncodedValues};
use strandline_codecs::json_schema::{annotations, write as json_schema};
use strandline_codecs::{avro_rows, column_hints, protobuf_rows, written_columns};
use strandline_registry::SchemaType;
use strandline_registry::client::{RegistryClient, RegistryError};

use super::ArrowProduceError;
use super::plan::{
    ArrowProduceOptions, ArrowProducePlan, KeyOrValueColumnMapping, KeyOrValueEncodingPlan, json_encoding_plan,
    names_in_value,
};
use super::source::SharedScanSource;
use super::stored::newest_messages;

/// A row of a table that cannot be encoded.
#[derive(Debug, Clone)]
pub struct UnencodableRow {
    /// The row's index in the table.
    pub index: u64,
    /// Why the row cannot be encoded.
    pub reason: String,
}

impl ArrowProducePlan {
    /// Like [`ArrowProducePlan::new`], with declared key and value schemas. A column that the value schema names is
    /// included in the value, even if it also has another role.
    ///
    /// # Errors
    /// The errors of [`ArrowProducePlan::new`].
    pub fn declared(
        schema: &Schema,
        options: &ArrowProduceOptions,
        [key, value]: [Option<Arc<DeclaredSchema>>; 2],
    ) -> Result<ArrowProducePlan, ArrowProduceError> {
        // With a declared schema, a single column is not sent as raw bytes, so plan it as an object with one field.
        let mut adjusted = options.clone();
        for (mapping, declared) in [(&mut adjusted.key, &key), (&mut adjusted.value, &value)] {
            if let (KeyOrValueColumnMapping::Column(name), Some(_)) = (&*mapping, declared) {
                *mapping = KeyOrValueColumnMapping::Object(vec![name.clone()]);
            }
        }

        let has_rest_value =
            adjusted.value == KeyOrValueColumnMapping::Rest || adjusted.value == KeyOrValueColumnMapping::RestAndKey;
        if let Some(fields) = value.as_ref().and_then(|declared| declared.fields())
            && has_rest_value
        {
            let wanted: HashSet<String> = fields.into_iter().chain(adjusted.default_value_columns(schema)).collect();
            let names: Vec<_> = schema
                .fields()
                .iter()
                .map(|column| column.name().clone())
                .filter(|column| wanted.contains(column))
                .collect();
            if !names.is_empty() {
                adjusted.value = KeyOrValueColumnMapping::Object(names);
            }
        }

        // Plan JSON objects first, then replace each one that has a declared schema with that schema's encoder.
        let mut plan = ArrowProducePlan::new(schema, &adjusted)?;
        plan.is_declared = key.is_some() || value.is_some();
        for (encoding, mapping, declared) in
            [(&mut plan.key, &options.key, &key), (&mut plan.value, &options.value, &value)]
        {
            if let (KeyOrValueEncodingPlan::Object(object), Some(declared)) = (&*encoding, declared) {
                let columns: Vec<_> =
                    object.columns.iter().copied().zip(object.fields.iter().map(AsRef::as_ref)).collect();
                let is_alone = matches!(mapping, KeyOrValueColumnMapping::Column(_));
                let rows = DeclaredRows::new(declared.clone(), &columns, is_alone);
                *encoding = KeyOrValueEncodingPlan::Schema(Box::new(rows));
            }
        }

        let has_id =
            |declared: Arc<DeclaredSchema>| declared.needs_id() || declared.is_plain() || !declared.prefix().is_empty();
        plan.has_key_id = key.is_some_and(has_id);
        plan.has_schema_id = value.is_some_and(has_id);
        Ok(plan)
    }

    /// Makes the plan use pre-encoded values. `has_timestamp` indicates whether those values include the timestamp
    /// column as a field.
    #[must_use]
    pub fn with_values(mut self, values: EncodedValues, has_timestamp: bool) -> ArrowProducePlan {
        self.only_timestamp.take_if(|_| has_timestamp);
        ArrowProducePlan { value: KeyOrValueEncodingPlan::Encoded(Box::new(values)), ..self }
    }

    /// Returns the first row that cannot be encoded. Nothing is sent.
    ///
    /// # Errors
    /// [`ArrowProduceError::Invalid`] if the batches cannot be read.
    pub fn first_misfit(
        &self,
        batches: &mut dyn Iterator<Item = Result<RecordBatch, ArrowError>>,
    ) -> Result<Option<UnencodableRow>, ArrowProduceError> {
        let mut first_row = 0;
        let mut found = None;
        while found.is_none()
            && let Some(batch) = batches.next()
        {
            let checked = batch.and_then(|batch| {
                let unused_topic = "";
                let result = self.each_record(&batch, unused_topic, |row, record| {
                    if found.is_none()
                        && let Err(error) = record
                    {
                        found = Some(UnencodableRow { index: first_row + row as u64, reason: error.to_string() });
                    }
                });
                first_row += batch.num_rows() as u64;
                result
            });
            checked.map_err(|error| ArrowProduceError::Invalid(error.to_string()))?;
        }
        Ok(found)
    }

    /// Makes the plan encode values with a schema of type `kind`. The schema comes from the topic's registry subject,
    /// or is inferred from the columns and registered. For Protobuf, the topic's existing records in `source` determine
    /// the message type. `first_batch` is the table's first batch, which reveals the all-null columns.
    ///
    /// This is the only entry point for inferring a schema when sending. The inference rules are frozen: do not add
    /// rules for cases that a declared schema solves.
    ///
    /// # Errors
    /// [`ArrowProduceError::Registry`] if a registry request fails, and [`ArrowProduceError::Invalid`] for a column
    /// that the format cannot represent.
    pub fn inferred<'a>(
        self,
        kind: SchemaType,
        schema: &'a Schema,
        first_batch: Option<&'a RecordBatch>,
        registry: &'a RegistryClient,
        source: &'a SharedScanSource,
    ) -> BoxFuture<'a, Result<ArrowProducePlan, ArrowProduceError>> {
        Box::pin(async move {
            let topic = source.topic();
            let (indexes, is_whole_value) = match &self.value {
                KeyOrValueEncodingPlan::Column(index) => (vec![*index], true),
                KeyOrValueEncodingPlan::Object(object) => (object.columns.clone(), false),
                KeyOrValueEncodingPlan::Null
                | KeyOrValueEncodingPlan::Schema(_)
                | KeyOrValueEncodingPlan::Encoded(_)
                | KeyOrValueEncodingPlan::Lacking => {
                    return Ok(self);
                }
            };

            let mut fields: Vec<Field> = indexes.iter().map(|index| schema.field(*index).clone()).collect();
            // No schema can be inferred from a table without rows or types, such as an empty list.
            if first_batch.is_none() && fields.iter().all(|field| field.data_type().is_null()) {
                return Ok(self);
            }

            for (position, name) in names_in_value(&fields).into_iter().enumerate() {
                // Only JSON Schema allows dots in names. Keep the `value.` prefix if the existing schema has that
                // property.
                let is_renamed = name != *fields[position].name();
                if is_renamed
                    && !(kind == SchemaType::Json
                        && json_schema::has_property(registry, topic, fields[position].name()).await?)
                {
                    fields[position].set_name(name);
                }
                if let Some(cells) = first_batch.and_then(|first_batch| first_batch.columns().get(indexes[position])) {
                    fields[position] = column_hints::with_first_cells(&fields[position], cells);
                }
            }

            let untyped_warning = fields.iter().find_map(annotations::warning);
            let declaration = column_hints::declaration(&fields, kind);
            let encoding = async {
                let written = written_columns(registry, topic, kind, indexes.into_iter().zip(fields).collect()).await?;
                let columns: Vec<(usize, &Field)> = written.iter().map(|(index, field)| (*index, field)).collect();
                Ok::<_, ArrowProduceError>(match kind {
                    SchemaType::Avro => KeyOrValueEncodingPlan::Schema(Box::new(
                        avro_rows(registry, topic, &columns, is_whole_value).await?,
                    )),
                    SchemaType::Json => {
                        let json = json_encoding_plan("value", &columns)?;
                        let fields: Vec<&Field> = columns.iter().map(|(_, field)| *field).collect();
                        let framing = json_schema::framing(registry, topic, &fields, is_whole_value).await?;
                        KeyOrValueEncodingPlan::Object(Box::new(json.with_schema(framing)))
                    }
                    SchemaType::Protobuf => {
                        let newest = Box::pin(newest_messages(source.clone()));
                        let rows = protobuf_rows(registry, topic, newest, &columns).await?;
                        KeyOrValueEncodingPlan::Schema(Box::new(rows))
                    }
                })
            };

            match encoding.await {
                Ok(value) => Ok(ArrowProducePlan {
                    value,
                    has_schema_id: true,
                    untyped_warning,
                    declaration_hint: Some(declaration),
                    ..self
                }),
                Err(ArrowProduceError::Invalid(problem)) => {
                    Err(ArrowProduceError::Invalid(format!("{problem}. {declaration}")))
                }
                // The registry rejected the inferred schema as incompatible, so suggest declaring one.
                Err(ArrowProduceError::Registry(RegistryError::Refused {
                    url,
                    code: code @ (409 | 40901),
                    message,
                })) => Err(RegistryError::Refused { url, code, message: format!("{message}. {declaration}") }.into()),
                Err(error) => Err(error),
            }
        })
    }
}
