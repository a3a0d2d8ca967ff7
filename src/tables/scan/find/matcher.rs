//! Tests whether a record contains the search text. Both `find` and the console use this matcher.
//!
//! A record matches if its key, its value, or a header name or value contains the text, either literally or with JSON
//! escapes. Matching is case-insensitive. A key or value with a schema is also decoded and searched as JSON. If the
//! text is an integer, it also matches a key that holds that number as 4 or 8 big-endian bytes, the encoding used by
//! Kafka's serializers and `send_table`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use memchr::memmem::{self, Finder};
use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};
use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_codecs::json_text;
use strandline_record::RecordView;
use strandline_registry::ParsedSchema;
use strandline_registry::framing::{self, SchemaKey};

use super::escapes;
use crate::ScanError;
use crate::formats::{SchemaLookup, printable};

/// Registry lookups stop after this many unknown schema IDs, because binary numbers can look like schema IDs.
const MAX_UNKNOWN: usize = 100;

/// Matches records against a search text, using the rules in the module documentation.
#[derive(Debug)]
pub struct TextMatcher {
    pattern: Regex,
    /// The text's ASCII alphanumeric substrings, in lowercase. JSON does not escape these characters, so every match
    /// contains all of the substrings.
    required_substrings: Vec<Finder<'static>>,
    has_letters: bool,
    number: Option<i64>,
}

impl TextMatcher {
    /// Creates a matcher for `text`.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the text is empty or too long.
    pub fn new(text: &str) -> Result<TextMatcher, ScanError> {
        if text.is_empty() {
            return Err(ScanError::Invalid("text is empty: specify the text to search for".to_owned()));
        }
        let pattern = RegexBuilder::new(&escapes::pattern(text)).case_insensitive(true).build();
        let pattern = pattern.map_err(|_| ScanError::Invalid("text is too long to search for".to_owned()))?;
        let lower = text.to_ascii_lowercase();
        // JSON encoders do not escape ASCII letters and digits, so runs of them serve as a fast prefilter on raw bytes.
        let runs = lower.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|run| !run.is_empty());
        Ok(TextMatcher {
            pattern,
            required_substrings: runs.map(|run| Finder::new(run).into_owned()).collect(),
            has_letters: text.bytes().any(|byte| byte.is_ascii_alphabetic()),
            number: text.parse().ok(),
        })
    }

    /// A prefilter that returns `false` if `bytes` cannot contain the text. It is much faster than the regular
    /// expression.
    pub(super) fn may_be_in(&self, bytes: &[u8]) -> bool {
        let lower = if self.has_letters { Cow::Owned(bytes.to_ascii_lowercase()) } else { Cow::Borrowed(bytes) };
        // The Kelvin sign and the long s are the only non-ASCII characters that case-fold to ASCII letters.
        let has_other_case =
            || ["\u{212a}", "\u{17f}"].iter().any(|letter| memmem::find(bytes, letter.as_bytes()).is_some());
        self.required_substrings.iter().all(|run| run.find(&lower).is_some()) || (self.has_letters && has_other_case())
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        self.may_be_in(bytes) && self.pattern.is_match(bytes)
    }

    /// Returns whether a record matches. This may block on a schema registry request.
    pub fn matches(&self, record: &RecordView<'_>, decoder: &SchemaToJsonDecoder) -> bool {
        self.matches_bytes(record) || self.matches_decoded(record, decoder)
    }

    /// Returns whether a record's raw key, value or headers contain the text.
    pub(super) fn matches_bytes(&self, record: &RecordView<'_>) -> bool {
        let has_text = |bytes: Option<&[u8]>| bytes.is_some_and(|bytes| self.is_in(bytes));
        has_text(record.value)
            || has_text(record.key)
            || record.headers.into_iter().any(|header| has_text(Some(header.key)) || has_text(header.value))
    }

    /// Returns whether a record matches after it is decoded.
    #[inline]
    pub(super) fn matches_decoded(&self, record: &RecordView<'_>, decoder: &SchemaToJsonDecoder) -> bool {
        let has_text = |form| decoder.json(record, form).is_some_and(|json| self.is_in(json.as_bytes()));
        self.number_of(record).is_some() || has_text(ColumnForm::Value) || has_text(ColumnForm::Key)
    }

    /// Returns the search text as an integer if the record's key is the binary encoding of that integer.
    #[inline]
    pub(super) fn number_of(&self, record: &RecordView<'_>) -> Option<i64> {
        let (number, key) = self.number.zip(record.key)?;
        let is_short = || i32::try_from(number).is_ok_and(|number| key == number.to_be_bytes());
        (key == number.to_be_bytes() || is_short()).then_some(number)
    }
}

/// Decodes a topic's schema-encoded keys and values to JSON.
pub struct SchemaToJsonDecoder {
    topic: String,
    catalog: SchemaLookup,
    /// The schema caches for values (index 0) and keys (index 1).
    caches: [Mutex<SchemaCache>; 2],
    problem: OnceLock<String>,
    registry_failure: OnceLock<String>,
}

#[derive(Default)]
struct SchemaCache {
    registry: Option<Arc<ValueSchemas>>,
    schemas: HashMap<SchemaKey, Option<Arc<ParsedSchema>>>,
    /// The number of IDs not found in the registry. Set to [`MAX_UNKNOWN`] if the registry is unavailable.
    unknown_id_count: usize,
}

impl std::fmt::Debug for SchemaToJsonDecoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SchemaToJsonDecoder").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl SchemaToJsonDecoder {
    /// Creates a decoder for `topic`.
    pub fn new(topic: &str, catalog: SchemaLookup) -> SchemaToJsonDecoder {
        SchemaToJsonDecoder {
            topic: topic.to_owned(),
            catalog,
            caches: Default::default(),
            problem: OnceLock::new(),
            registry_failure: OnceLock::new(),
        }
    }

    /// Returns the first error from decoding a value that appeared to have a schema.
    pub fn problem(&self) -> Option<&str> {
        self.problem.get().map(String::as_str)
    }

    /// Returns the first error that concerns the registry as a whole, after which nothing more was decoded.
    pub fn registry_failure(&self) -> Option<&str> {
        self.registry_failure.get().map(String::as_str)
    }

    /// Returns the key or the value as JSON, if it has a schema.
    #[inline]
    pub fn json(&self, record: &RecordView<'_>, form: ColumnForm) -> Option<String> {
        let data = if form == ColumnForm::Key { record.key } else { record.value }?;
        if data.first() != Some(&0) && record.headers.is_empty() { None } else { self.decode(record, form, data) }
    }

    fn decode(&self, record: &RecordView<'_>, form: ColumnForm, data: &[u8]) -> Option<String> {
        let (id, framed) = framing::split(data, framing::id_header(record.headers, form.header())).ok()?;
        let schema = self.schema(id, form)?;
        json_text(&schema, framed)
            .map_err(|reason| self.record_problem(form, || format!("{id} does not match the data: {reason}")))
            .ok()
    }

    fn schema(&self, id: SchemaKey, form: ColumnForm) -> Option<Arc<ParsedSchema>> {
        let mut known = self.caches[usize::from(form == ColumnForm::Key)].lock();
        if known.unknown_id_count >= MAX_UNKNOWN || known.schemas.contains_key(&id) {
            return known.schemas.get(&id).cloned().flatten();
        }
        let found = self.fetch_schema(&mut known, id, form).map_err(|error| {
            let is_schema_error = matches!(&error, ScanError::Registry(error) if error.is_schema_error());
            known.unknown_id_count = if is_schema_error { known.unknown_id_count + 1 } else { MAX_UNKNOWN };
            if !is_schema_error && matches!(error, ScanError::Registry(_)) {
                self.registry_failure.get_or_init(|| error.to_string());
            }
            self.record_problem(form, || error.to_string());
        });
        known.schemas.entry(id).or_insert(found.ok()).clone()
    }

    fn fetch_schema(
        &self,
        known: &mut SchemaCache,
        id: SchemaKey,
        form: ColumnForm,
    ) -> Result<Arc<ParsedSchema>, ScanError> {
        if known.registry.is_none() {
            known.registry = (self.catalog)(form)?;
        }
        let registry =
            known.registry.as_ref().ok_or_else(|| ScanError::Invalid("no schema registry is configured".into()))?;
        registry.set_topic(&self.topic);
        Ok(registry.get(&id)?.parsed)
    }

    fn record_problem(&self, form: ColumnForm, reason: impl FnOnce() -> String) {
        // Ignore errors for keys, which are often binary numbers that merely resemble a schema ID.
        if form != ColumnForm::Key {
            self.problem.get_or_init(reason);
        }
    }

    /// Formats the key or the value for display: as JSON if it has a schema, and otherwise with [`shown`].
    pub(super) fn display_text(&self, record: &RecordView<'_>, form: ColumnForm) -> Option<String> {
        self.json(record, form).or_else(|| if form == ColumnForm::Key { record.key } else { record.value }.map(shown))
    }
}

/// Returns bytes as text if they are printable, otherwise with escapes such as `\xff`.
pub(super) fn shown(bytes: &[u8]) -> String {
    printable(bytes).map_or_else(|| bytes.escape_ascii().to_string(), |text| escapes::readable(text).into_owned())
}
