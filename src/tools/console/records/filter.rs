//! Which records match a search: by their key, by a text in them, or by both.

use regex::bytes::{Regex, RegexBuilder};
use strandline_record::RecordView;

use super::{Search, escapes};
use crate::answer::Problem;

/// The filter of a search.
#[derive(Debug, Default)]
pub(super) struct Filter {
    key: Option<Vec<u8>>,
    text: Option<Regex>,
}

impl Filter {
    /// Returns the filter of `search`.
    ///
    /// # Errors
    /// The text is too long.
    pub(super) fn new(search: &Search) -> Result<Filter, Problem> {
        let regex = |text: &String| {
            let built = RegexBuilder::new(&escapes::pattern(text)).case_insensitive(true).build();
            built.map_err(|_| Problem::invalid("text is too long to search for"))
        };
        let text = search.text.as_ref().filter(|text| !text.is_empty());
        Ok(Filter { key: search.key.as_ref().map(|key| key.clone().into_bytes()), text: text.map(regex).transpose()? })
    }

    /// Returns whether a record has the key, and contains the text in its key, its value or a header.
    pub(super) fn matches(&self, record: &RecordView<'_>) -> bool {
        if self.key.as_ref().is_some_and(|key| record.key != Some(key)) {
            return false;
        }
        self.text.as_ref().is_none_or(|text| {
            let has_text = |bytes: Option<&[u8]>| bytes.is_some_and(|bytes| text.is_match(bytes));
            has_text(record.value)
                || has_text(record.key)
                || record.headers.clone().any(|header| has_text(Some(header.key)) || has_text(header.value))
        })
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
            Filter::new(&search).unwrap().matches(&record)
        };
        for text in ["k\u{f6}ln (", "ua", "TRACE", "abc-1", ""] {
            assert!(matches(None, Some(text)), "{text}");
        }
        assert!(matches(Some("UA"), Some("cgn")) && matches(None, None));
        assert!(!matches(Some("ua"), None) && !matches(Some("UA"), Some("k.ln")));
    }
}
