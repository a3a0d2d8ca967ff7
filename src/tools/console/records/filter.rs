//! Filters records by key, by substring, or by both.

use serde_json::Value;
use strandline_codecs::catalog::ColumnForm;
use strandline_common::ids::Timestamp;
use strandline_record::RecordView;
use strandline_scan::find::escapes::readable;
use strandline_scan::find::{SchemaToJsonDecoder, TextMatcher};
use strandline_scan::formats::{SchemaLookup, printable};

use super::{Search, Start};
use crate::answer::Problem;

/// The filter of a search.
#[derive(Debug)]
pub(super) struct Filter {
    key: Option<KeyMatcher>,
    text: Option<TextMatcher>,
    start_time: Option<Timestamp>,
    decoder: SchemaToJsonDecoder,
}

impl Filter {
    /// Builds the filter that `search` specifies for `topic`.
    ///
    /// # Errors
    /// Fails if the search string is too long.
    pub(super) fn new(search: &Search, topic: &str, catalog: SchemaLookup) -> Result<Filter, Problem> {
        let text = search.text.as_deref().filter(|text| !text.is_empty()).map(TextMatcher::new).transpose()?;
        Ok(Filter {
            key: search.key.as_deref().map(KeyMatcher::new),
            text,
            start_time: if search.start == Start::Time { search.at } else { None },
            decoder: SchemaToJsonDecoder::new(topic, catalog),
        })
    }

    /// Returns whether a record matches both the key and the search string. May block on a schema registry request.
    pub(super) fn matches(&self, record: &RecordView<'_>) -> bool {
        self.key.as_ref().is_none_or(|key| key.matches(record, &self.decoder))
            && self.text.as_ref().is_none_or(|text| text.matches(record, &self.decoder))
    }

    /// Returns whether a record is older than the time at which the search starts.
    pub(super) fn is_too_old(&self, record: &RecordView<'_>) -> bool {
        self.start_time.is_some_and(|time| record.timestamp < time)
    }

    /// Returns the error of a schema registry that failed while records were matched.
    pub(super) fn registry_failure(&self) -> Option<&str> {
        self.decoder.registry_failure()
    }

    /// Returns a warning if records that seem to have schemas could not be decoded for matching.
    pub(super) fn warning(&self) -> Option<String> {
        let problem = self.registry_failure().or(self.decoder.problem())?;
        Some(format!("Some records seem to have schemas, but only their bytes were searched: {problem}"))
    }
}

/// Matches a whole key in any form in which the console displays it.
#[derive(Debug)]
struct KeyMatcher {
    text: String,
    json: Option<Value>,
    /// The text as a big-endian integer of 4 and of 8 bytes.
    integers: Vec<Vec<u8>>,
    /// The text as hexadecimal bytes, such as `00 ff`.
    hex: Option<Vec<u8>>,
    /// Whether the text can be the display of a key with JSON escapes, or of a binary key with escapes such as `\xff`.
    may_differ_in_escapes: bool,
}

impl KeyMatcher {
    fn new(text: &str) -> KeyMatcher {
        let short = text.parse::<i32>().map(|number| number.to_be_bytes().to_vec());
        let long = text.parse::<i64>().map(|number| number.to_be_bytes().to_vec());
        let hex_byte = |digits: &str| if digits.len() == 2 { u8::from_str_radix(digits, 16).ok() } else { None };
        KeyMatcher {
            text: text.to_owned(),
            json: serde_json::from_str(text).ok(),
            integers: short.into_iter().chain(long).collect(),
            hex: text.split(' ').map(hex_byte).collect(),
            may_differ_in_escapes: !text.is_ascii() || text.contains('\\'),
        }
    }

    fn matches(&self, record: &RecordView<'_>, decoder: &SchemaToJsonDecoder) -> bool {
        let Some(key) = record.key else { return false };
        self.matches_bytes(key) || decoder.json(record, ColumnForm::Key).is_some_and(|json| self.matches_json(&json))
    }

    fn matches_bytes(&self, key: &[u8]) -> bool {
        key == self.text.as_bytes()
            || self.integers.iter().any(|integer| integer == key)
            || (self.hex.as_deref() == Some(key) && printable(key).is_none())
            || (self.may_differ_in_escapes && self.matches_escaped(key))
    }

    fn matches_escaped(&self, key: &[u8]) -> bool {
        str::from_utf8(key).is_ok_and(|text| readable(text) == self.text) || key.escape_ascii().eq(self.text.bytes())
    }

    /// Compares a decoded key. Whitespace, field order and the quotes around a string do not matter.
    fn matches_json(&self, json: &str) -> bool {
        let decoded = serde_json::from_str::<Value>(json);
        json == self.text
            || decoded.is_ok_and(|key| key.as_str() == Some(&self.text) || Some(&key) == self.json.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{Batch, BatchBuilder, BatchOptions, Header};

    use super::*;

    #[test]
    fn key_matches_in_every_displayed_form() {
        let matches = |text: &str, key: &[u8]| KeyMatcher::new(text).matches_bytes(key);
        for text in ["7", "00 00 00 07", r"\x00\x00\x00\x07"] {
            assert!(matches(text, &7_i32.to_be_bytes()), "{text}");
        }
        assert!(matches("-7", &(-7_i64).to_be_bytes()));
        assert!(matches("\"K\u{f6}ln\"", br#""K\u00f6ln""#));
        assert!(!matches("41", b"A"));
        assert!(!matches("7", b"77"));

        assert!(KeyMatcher::new("UA").matches_json(r#""UA""#));
        assert!(KeyMatcher::new(r#"{"b": 2, "a": 1}"#).matches_json(r#"{"a":1,"b":2}"#));
        assert!(!KeyMatcher::new("U").matches_json(r#""UA""#));
    }

    #[test]
    fn text_is_found_in_every_part_of_a_record() {
        let headers = [Header { key: b"trace", value: Some(b"Abc-1") }];
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, Some(b"UA"), Some("{\"to\": \"K\u{d6}LN (CGN)\"}".as_bytes()), headers.into_iter());
        let built = builder.build().unwrap();
        let body = Batch::parse(&built).unwrap().body(1 << 20).unwrap();
        let record = body.iter().next().unwrap().unwrap();
        let matches = |key: Option<&str>, text: Option<&str>| {
            let search = Search { key: key.map(Into::into), text: text.map(Into::into), ..Search::default() };
            Filter::new(&search, "flights", std::sync::Arc::new(|_| Ok(None))).unwrap().matches(&record)
        };
        for text in ["k\u{f6}ln (", "ua", "TRACE", "abc-1", ""] {
            assert!(matches(None, Some(text)), "{text}");
        }
        assert!(matches(Some("UA"), Some("cgn")) && matches(None, None));
        assert!(!matches(Some("ua"), None) && !matches(Some("UA"), Some("k.ln")));
    }
}
