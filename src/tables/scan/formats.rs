//! The format `auto`, for keys and for values: the first of these rules that holds for a sample decides.
//!
//! | format | if |
//! |---|---|
//! | `schema` | the registry knows the id of each |
//! | `json` | each is a JSON object |
//! | `text` | each is printable UTF-8, in which tabs and line breaks count as printable |
//! | `binary` | otherwise, and if the topic has none |
//!
//! Nulls do not count. If the scan has only nulls or no records, a sample of the whole topic decides.

use std::collections::HashSet;
use std::sync::Arc;

use strandline_codecs::catalog::{Form, ValueSchemas};
use strandline_json::raw;
use strandline_registry::framing::{self, SchemaKey};

use super::ScanError;
use super::scan::{INFERRED_FROM, Scan, ScanOptions};
use super::schema::{Column, Decoding, Inferred, Shape};

/// Returns the schemas of one topic's keys or values; `None` if there is no registry. A call may read a topic, so it is made
/// only for records that have the id of a schema.
pub type Catalog = Arc<dyn Fn(Form) -> Result<Option<Arc<ValueSchemas>>, ScanError> + Send + Sync>;

/// A format that `auto` can choose.
#[derive(Debug, Clone)]
pub enum Format {
    /// Data with these schemas.
    Schema(Arc<ValueSchemas>),
    /// JSON objects.
    Json,
    /// Text.
    Text,
    /// Bytes.
    Binary,
}

impl Format {
    /// Returns the name by which users choose it.
    pub fn name(&self) -> &'static str {
        match self {
            Format::Schema(_) => "schema",
            Format::Json => "json",
            Format::Text => "text",
            Format::Binary => "binary",
        }
    }
}

/// Returns `schema` for the names of the formats with a registry, which `send_table` takes, and any other name unchanged.
/// Each record names its schema, so a reader needs no more than that.
pub fn for_reading(name: &str) -> &str {
    if matches!(name, "avro" | "protobuf" | "json-schema") { "schema" } else { name }
}

/// Returns the bytes as text if they are printable UTF-8.
pub fn printable(bytes: &[u8]) -> Option<&str> {
    let is_printable = |letter: char| !letter.is_control() || matches!(letter, '\t' | '\n' | '\r');
    str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_printable))
}

/// What the keys or values so far have in common.
#[derive(Default)]
struct Survey {
    has_data: bool,
    ids: HashSet<SchemaKey>,
    lacks_ids: bool,
    lacks_objects: bool,
    lacks_text: bool,
}

impl Survey {
    fn add(&mut self, data: &[u8], header: Option<&[u8]>) {
        self.has_data = true;
        match framing::split(data, header) {
            Ok((id, _)) if !self.lacks_ids => drop(self.ids.insert(id)),
            _ => self.lacks_ids = true,
        }
        self.lacks_objects = self.lacks_objects || !(data.trim_ascii_start().starts_with(b"{") && raw::is_json(data));
        self.lacks_text = self.lacks_text || printable(data).is_none();
    }

    fn format(&self, topic: &str, form: Form, catalog: &Catalog) -> Result<Format, ScanError> {
        if !self.has_data {
            return Ok(Format::Binary);
        }
        if !self.lacks_ids
            && let Some(schemas) = catalog(form)?
        {
            schemas.set_topic(topic);
            match self.ids.iter().try_for_each(|id| schemas.get(id).map(drop)) {
                Ok(()) => return Ok(Format::Schema(schemas)),
                Err(error) if error.is_of_schema() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(match self {
            Survey { lacks_objects: false, .. } => Format::Json,
            Survey { lacks_text: false, .. } => Format::Text,
            _ => Format::Binary,
        })
    }
}

impl Scan {
    /// Returns the format of the keys ([`Form::Key`]) or the values, from about `rows` records, or from all if it is `None`.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](super::ScanReader::next_batch), and of a registry that does not answer.
    pub fn format(&self, form: Form, catalog: &Catalog, rows: Option<usize>) -> Result<Format, ScanError> {
        let survey = |scans: Vec<Scan>| {
            let mut survey = Survey::default();
            for scan in scans {
                scan.look(form, &mut |data, header| {
                    survey.add(data, header);
                    Ok(())
                })?;
            }
            Ok::<_, ScanError>(survey)
        };
        let mut found = survey(self.sample_or_all(rows))?;
        if !found.has_data {
            found = survey(self.whole_topic()?.samples(INFERRED_FROM as u64))?;
        }
        found.format(self.topic(), form, catalog)
    }

    /// Returns the same scan with the format `auto` for its keys, its values or both, which must be bytes so far. The types
    /// are inferred from about `rows` records, or from all if it is `None`.
    ///
    /// # Errors
    /// The errors of [`Scan::format`], [`Scan::infer_json`] and [`Scan::infer_schemas`].
    pub fn auto_shape(
        &self,
        mut shape: Shape,
        [keys, values]: [bool; 2],
        catalog: &Catalog,
        rows: Option<usize>,
    ) -> Result<Shape, ScanError> {
        match keys.then(|| self.format(Form::Key, catalog, rows)).transpose()? {
            Some(Format::Schema(schemas)) => {
                shape.key_schemas = Some((schemas.clone(), self.infer_key(&schemas, rows)?));
            }
            Some(Format::Json) => shape.key_json = Some(self.infer_json_key(rows)?),
            Some(Format::Text) => shape.key = Decoding::Utf8,
            Some(Format::Binary) | None => {}
        }
        let fields = match values.then(|| self.format(Form::Value, catalog, rows)).transpose()? {
            Some(Format::Schema(schemas)) => self.infer_schemas(shape.schemas.insert(schemas), rows)?,
            Some(Format::Json) => self.infer_json(rows.unwrap_or(usize::MAX))?,
            Some(Format::Text) => return Ok(Shape { value: Decoding::Utf8, ..shape }),
            Some(Format::Binary) | None => return Ok(shape),
        };
        Ok(Shape { json: Some(Arc::new(fields)), inferred: Inferred::Fields, ..shape })
    }

    /// Returns the same rows for a person: with the format `auto` for the keys, the values or both, as in
    /// [`Scan::auto_shape`]. It reads all records.
    ///
    /// # Errors
    /// The errors of [`Scan::auto_shape`].
    pub fn displayed(&self, [keys, values]: [bool; 2], catalog: &Catalog) -> Result<Scan, ScanError> {
        let has = |wanted| self.shape.columns.iter().any(|(_, column)| *column == wanted);
        let parts = [keys && has(Column::Key), values && has(Column::Value)];
        let shape = self.auto_shape(self.shape.clone(), parts, catalog, None)?;
        if !parts[1] {
            return self.with_shape(shape);
        }
        let own = self.shape.columns.iter().filter(|(_, column)| Column::ALL.contains(column));
        let own: Vec<_> = own.map(|(name, column)| (name.clone(), column.name().to_owned())).collect();
        self.with_shape(shape.choose(Some(&own))?)
    }

    /// Returns a scan of all records of its topic.
    pub(super) fn whole_topic(&self) -> Result<Scan, ScanError> {
        Scan::new(self.source.clone(), ScanOptions { read_committed: self.read_committed, ..ScanOptions::default() })
    }

    /// Returns scans of about `rows` records in total, or of all if it is `None`.
    pub(super) fn sample_or_all(&self, rows: Option<usize>) -> Vec<Scan> {
        rows.map_or_else(|| vec![self.clone()], |rows| self.samples(rows as u64))
    }
}

impl Shape {
    /// Returns the names of the formats of its keys and its values.
    pub fn formats(&self) -> (&'static str, &'static str) {
        let key = match (&self.key_schemas, &self.key_json) {
            (Some(_), _) => "schema",
            (None, Some(_)) => "json",
            (None, None) => self.key.name(),
        };
        let value = match (&self.schemas, &self.json) {
            (Some(schemas), _) if schemas.form() == Form::Debezium => "debezium",
            (Some(_), _) => "schema",
            (None, Some(_)) => "json",
            (None, None) => self.value.name(),
        };
        (key, value)
    }
}
