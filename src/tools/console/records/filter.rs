//! Filters records by exact key, by substring, or by both.

use strandline_record::RecordView;
use strandline_scan::find::{SchemaToJsonDecoder, TextMatcher};
use strandline_scan::formats::SchemaLookup;

use super::Search;
use crate::answer::Problem;

/// The filter of a search.
#[derive(Debug)]
pub(super) struct Filter {
    key: Option<Vec<u8>>,
    text: Option<TextMatcher>,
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
            key: search.key.clone().map(String::into_bytes),
            text,
            decoder: SchemaToJsonDecoder::new(topic, catalog),
        })
    }

    /// Returns whether a record matches both the key and the search string. May block on a schema registry request.
    pub(super) fn matches(&self, record: &RecordView<'_>) -> bool {
        self.key.as_ref().is_none_or(|key| record.key == Some(key))
            && self.text.as_ref().is_none_or(|text| text.matches(record, &self.decoder))
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{Batch, BatchBuilder, BatchOptions, Header};

    use super::*;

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
