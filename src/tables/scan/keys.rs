//! Filters a scan's rows by key, before their values are decoded.
//!
//! The filter compares stored bytes, and reads every partition because producers may use any partitioner. A JSON or
//! schema-encoded key can be stored in several ways, so [`TopicScan::distinct_keys`] lets a caller find all of them.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use strandline_codecs::catalog::ColumnForm;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_record::{BatchBuilder, BatchOptions, Header};

use super::ScanError;
use super::rows::ArrowRowsBuilder;
use super::scan::TopicScan;
use super::schema::{Binary, DecodeErrorPolicy, ScanColumn, ScanSchema, UntypedFields};

/// The approximate number of offsets in each of [`TopicScan::key_windows`].
const WINDOW_OFFSETS: u64 = 1 << 19;

/// The stored keys that a scan returns. `None` selects the records without a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFilter(Arc<[Option<Vec<u8>>]>);

impl KeyFilter {
    /// Creates a filter, sorting and deduplicating the keys.
    pub fn new(mut keys: Vec<Option<Vec<u8>>>) -> KeyFilter {
        keys.sort_unstable();
        keys.dedup();
        KeyFilter(keys.into())
    }

    /// Returns the keys.
    pub fn keys(&self) -> &[Option<Vec<u8>>] {
        &self.0
    }

    #[inline]
    pub(super) fn contains(&self, key: Option<&[u8]>) -> bool {
        self.0.binary_search_by(|wanted| wanted.as_deref().cmp(&key)).is_ok()
    }
}

/// The distinct non-null keys of a scan.
#[derive(Debug)]
pub struct DistinctKeys {
    /// The keys as they are stored.
    pub stored: Vec<Vec<u8>>,
    /// The same keys in the scan's key format, as a single column.
    pub decoded: RecordBatch,
}

impl TopicScan {
    /// Returns a copy of the scan that excludes the records with other keys. A limit counts only the remaining rows.
    pub fn with_keys(&self, filter: &KeyFilter) -> TopicScan {
        let is_scanned = |key: &&Option<Vec<u8>>| self.keys.as_ref().is_none_or(|keys| keys.contains(key.as_deref()));
        let keys = KeyFilter::new(filter.keys().iter().filter(is_scanned).cloned().collect());
        TopicScan { keys: Some(keys), ..self.clone() }
    }

    /// Returns whether the scan reads only selected offsets.
    pub fn has_selection(&self) -> bool {
        self.selection.is_some()
    }

    /// Splits the scan, ignoring its limit, into parts whose distinct keys fit in memory.
    ///
    /// # Errors
    /// The errors of [`TopicScan::splits`].
    pub fn key_windows(&self) -> Result<Vec<TopicScan>, ScanError> {
        let unlimited = TopicScan { limit: None, ..self.clone() };
        unlimited.splits((unlimited.offsets() / WINDOW_OFFSETS) as usize + 1)
    }

    /// Reads all keys, and decodes each distinct key once, with types that fit all of them.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](super::ScanReader::next_batch), and [`ScanError::Invalid`] for a key
    /// that cannot be decoded under [`DecodeErrorPolicy::Raise`].
    pub fn distinct_keys(&self) -> Result<DistinctKeys, ScanError> {
        let mut schema_id_headers: HashMap<Vec<u8>, Option<Vec<u8>>> = HashMap::new();
        self.for_each_payload(ColumnForm::Key, &mut |key, header| {
            if !schema_id_headers.contains_key(key) {
                schema_id_headers.insert(key.to_vec(), header.map(<[u8]>::to_vec));
            }
            Ok(())
        })?;

        let keys = Vec::from_iter(schema_id_headers);
        let decoded = self.decode_keys(&keys)?;
        Ok(DistinctKeys { stored: keys.into_iter().map(|(key, _)| key).collect(), decoded })
    }

    /// Decodes keys, each of which is paired with its schema ID header.
    fn decode_keys(&self, keys: &[(Vec<u8>, Option<Vec<u8>>)]) -> Result<RecordBatch, ScanError> {
        let is_strict = self.scan_schema.on_error == DecodeErrorPolicy::Raise;
        let key_column = self.with_shape(ScanSchema {
            key: self.scan_schema.key,
            key_schemas: self.scan_schema.key_schemas.clone(),
            key_json: self.scan_schema.key_json.clone(),
            date_fields: self.scan_schema.date_fields.clone(),
            binary: Binary::Large,
            on_error: if is_strict { DecodeErrorPolicy::Raise } else { DecodeErrorPolicy::Null },
            ..ScanSchema::from_columns(&[ScanColumn::Key])
        })?;
        if keys.is_empty() {
            return Ok(RecordBatch::new_empty(key_column.schema()));
        }
        let widened = key_column.widened_from(&|_, visitor| {
            Ok(keys.iter().try_for_each(|(key, header)| visitor(key, header.as_deref()))?)
        })?;

        // Passing the keys as records applies exactly the scan's decoding rules.
        let partition = Arc::new(TopicPartition::new(self.topic(), 0));
        let mut records = BatchBuilder::new(BatchOptions::default());
        for (key, schema_id) in keys {
            let name = ColumnForm::Key.header();
            records.append(0, Some(key), None, schema_id.iter().map(|id| Header { key: name, value: Some(id) }));
        }
        let records =
            records.build().map_err(|error| ScanError::Invalid(format!("the keys are too large: {error}")))?;

        let mut rows = ArrowRowsBuilder::new(&widened.scan_schema, widened.schema(), usize::MAX, UntypedFields::AsText);
        rows.add_chunk(&partition, &records, 0..Offset::MAX, None)?;
        let rows = rows.finish()?;
        if rows.error.is_some() {
            // The rows end before the failure.
            let (key, _) = &keys[rows.batch.num_rows()];
            return Err(ScanError::Invalid(format!(
                "topic {} has the key b\"{}\", which key_format {:?} cannot decode: pass errors=\"null\" to skip such keys",
                self.topic(),
                key.escape_ascii(),
                self.scan_schema.formats().key,
            )));
        }
        Ok(rows.batch)
    }
}
