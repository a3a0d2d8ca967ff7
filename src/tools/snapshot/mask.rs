//! Masks personal data while records are copied.
//!
//! ```text
//! by name        JSON fields, `key`, or `header:name`. Each string becomes a pseudonym, and each number becomes 0.
//!                Equal strings get the same pseudonym, so related records can still be joined.
//! by function    a callback receives the topic and a record's contents, and returns the contents to store.
//! ```
//! All other bytes are preserved. Masking by name also leaves `_schemas` unchanged.
//!
//! The HMAC key for pseudonyms is random and never stored, so a dictionary attack cannot reverse them. A name that
//! matches no record is an error, because a misspelled name would silently mask nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use ring::hmac;
use serde_json::Value;
use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_common::ids::Offset;
use strandline_common::random;
use strandline_record::{Batch, BatchError, RecordKeyValueHeaders};

use super::json;

/// The maximum size of a decompressed batch.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;
/// The number of HMAC bytes in a pseudonym.
const PSEUDONYM_BYTES: usize = 6;
/// The name that selects the record key.
const KEY: &str = "key";
/// The prefix of names that select a header.
const HEADER: &str = "header:";
/// The number of records per topic from which field names are collected for error messages.
const SAMPLE_RECORDS: usize = 1_000;

/// A callback that returns a record's masked contents, or an error message.
pub type MaskFunction = Box<dyn FnMut(&str, RecordKeyValueHeaders) -> Result<RecordKeyValueHeaders, String> + Send>;

/// A rule for masking personal data in records.
pub struct Mask(Kind);

enum Kind {
    Function(MaskFunction),
    Names(Box<Names>),
}

impl fmt::Debug for Mask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mask")
    }
}

/// A record that could not be masked.
#[derive(Debug)]
pub(super) struct MaskFailure {
    pub(super) offset: Offset,
    pub(super) reason: String,
}

impl Mask {
    /// Returns a mask that calls `function` for each record.
    pub fn with(function: MaskFunction) -> Mask {
        Mask(Kind::Function(function))
    }

    /// Returns a mask for these fields of JSON values, given as dotted paths. `key` selects the record key, and
    /// `header:name` selects a header.
    pub fn fields(names: Vec<String>) -> Mask {
        Mask(Kind::Names(Box::new(Names {
            secret: hmac::Key::new(hmac::HMAC_SHA256, &random::bytes::<32>()),
            names,
            topics: BTreeMap::new(),
        })))
    }

    /// Returns the batch with its records masked.
    pub(super) fn apply(&mut self, topic: &str, batch: &Batch<'_>) -> Result<Bytes, MaskFailure> {
        // Masking by field name would corrupt the registry's own records.
        if topic == SCHEMAS_TOPIC && matches!(self.0, Kind::Names(_)) {
            return Ok(Bytes::copy_from_slice(batch.as_bytes()));
        }

        let mut masked_count = 0;
        let replaced = batch.replacing(MAX_DECOMPRESSED_BYTES, |content| {
            let replaced = match &mut self.0 {
                Kind::Function(function) => function(topic, content),
                Kind::Names(names) => names.replace(topic, content),
            };
            replaced.inspect(|_| masked_count += 1).map_err(Problem)
        });

        replaced.map_err(|Problem(problem)| {
            // Read the record's actual offset, because compaction leaves gaps.
            let offset = batch
                .body(MAX_DECOMPRESSED_BYTES)
                .ok()
                .and_then(|body| Some(body.iter().nth(masked_count)?.ok()?.offset));
            MaskFailure { offset: offset.unwrap_or(batch.base_offset()), reason: problem }
        })
    }

    /// Checks that every name matched at least one record. Call this after the last record.
    ///
    /// # Errors
    /// Returns a message with the unmatched name, and the names that do exist.
    pub(super) fn check(&self) -> Result<(), String> {
        match &self.0 {
            Kind::Function(_) => Ok(()),
            Kind::Names(names) => names.check(),
        }
    }
}

/// The names of fields and headers to replace.
struct Names {
    secret: hmac::Key,
    names: Vec<String>,
    topics: BTreeMap<String, Seen>,
}

/// Statistics about the records of one topic.
#[derive(Default)]
struct Seen {
    record_count: usize,
    /// The number of records with a non-null value.
    value_count: usize,
    /// The indexes of the names that matched.
    matched_names: BTreeSet<usize>,
    /// The field and header names seen in the first records.
    sampled_names: BTreeSet<String>,
}

impl Names {
    /// Replaces a record's selected JSON fields, key and headers with pseudonyms, and records which names matched.
    fn replace(&mut self, topic: &str, mut content: RecordKeyValueHeaders) -> Result<RecordKeyValueHeaders, String> {
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.to_owned(), Seen::default());
        }
        let Some(seen) = self.topics.get_mut(topic) else { return Ok(content) };
        seen.record_count += 1;
        seen.value_count += usize::from(content.value.is_some());

        let names = self.names.iter().map(String::as_str).enumerate();
        let fields: Vec<_> = names.filter(|(_, name)| *name != KEY && !name.starts_with(HEADER)).collect();
        let value = if fields.is_empty() { None } else { content.value.as_deref() };
        // Sample the names that do occur, for the error message about a name that never matches.
        if seen.record_count <= SAMPLE_RECORDS {
            let headers = content.headers.iter().map(|(name, _)| format!("{HEADER}{}", String::from_utf8_lossy(name)));
            seen.sampled_names.extend(headers);
            let json = value.and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default();
            add_names(&json, "", &mut seen.sampled_names);
        }

        if let Some(value) = value {
            let masked = json::replace(value, &fields, &|text| pseudonym(&self.secret, text), &mut seen.matched_names);
            content.value = Some(masked.map_err(|error| {
                format!(
                    "the value is not JSON ({error}), so its fields cannot be masked: use a function in Python, or \
                     exclude the topic with --topics"
                )
            })?);
        }

        for (index, name) in self.names.iter().enumerate() {
            let is_found = if name == KEY {
                content.key = content.key.map(|key| pseudonym(&self.secret, &key).into_bytes());
                true
            } else if let Some(header) = name.strip_prefix(HEADER) {
                let mut named = content.headers.iter_mut().filter(|(name, _)| name == header.as_bytes()).peekable();
                let is_found = named.peek().is_some();
                named.for_each(|(_, value)| {
                    *value = value.take().map(|value| pseudonym(&self.secret, &value).into_bytes());
                });
                is_found
            } else {
                false
            };
            if is_found {
                seen.matched_names.insert(index);
            }
        }
        Ok(content)
    }

    /// Fails if a name to mask matched no record, because a misspelled name would leave data unmasked. Warns if it
    /// matched in only some topics.
    fn check(&self) -> Result<(), String> {
        for (index, name) in self.names.iter().enumerate() {
            // Tombstones have no fields, so ignore topics that contain only tombstones.
            let candidate_topics =
                self.topics.iter().filter(|(_, seen)| name.starts_with(HEADER) || seen.value_count > 0);
            let (matched_topics, unmatched_topics): (Vec<_>, Vec<_>) =
                candidate_topics.partition(|(_, seen)| seen.matched_names.contains(&index));
            if unmatched_topics.is_empty() {
                continue;
            }

            if matched_topics.is_empty() {
                let present = unmatched_topics.iter().flat_map(|(_, seen)| &seen.sampled_names).map(String::as_str);
                let same_kind = present.filter(|other| other.starts_with(HEADER) == name.starts_with(HEADER));
                let known = match same_kind.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ") {
                    none if none.is_empty() => "nothing of the kind".to_owned(),
                    names => names,
                };
                return Err(format!("mask names {name:?}, which no record has: they have {known}"));
            }

            let topics: Vec<&str> = unmatched_topics.iter().map(|(topic, _)| topic.as_str()).collect();
            tracing::warn!("mask names {name:?}, which no record of {} has", topics.join(", "));
        }
        Ok(())
    }
}

/// Adds the dotted paths of all fields in `value` to `names`.
fn add_names(value: &Value, prefix: &str, names: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_names(item, prefix, names)),
        Value::Object(fields) => {
            for (name, field) in fields {
                let name = format!("{prefix}{name}");
                add_names(field, &format!("{name}."), names);
                names.insert(name);
            }
        }
        _ => {}
    }
}

/// Why a record cannot be masked.
struct Problem(String);

impl From<BatchError> for Problem {
    fn from(error: BatchError) -> Problem {
        Problem(error.to_string())
    }
}

fn pseudonym(secret: &hmac::Key, text: &[u8]) -> String {
    let tag = hmac::sign(secret, text);
    hex::encode(&tag.as_ref()[..PSEUDONYM_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Box<Names> {
        let Mask(Kind::Names(names)) = Mask::fields(names.iter().map(ToString::to_string).collect()) else { panic!() };
        names
    }

    fn record(value: &str) -> RecordKeyValueHeaders {
        let headers = vec![(b"user".to_vec(), Some(b"Ann".to_vec())), (b"trace".to_vec(), None)];
        RecordKeyValueHeaders { key: Some(b"Ann".to_vec()), value: Some(value.into()), headers }
    }

    #[test]
    fn equal_strings_get_the_same_pseudonym() {
        let mut names = names(&["name", "card.number", "key", "header:user"]);
        let mut masked = |text: &str| {
            let content = names.replace("t", record(text)).unwrap();
            let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.unwrap()).unwrap();
            assert_eq!(content.headers[1], (b"trace".to_vec(), None));
            let [key, header] = [content.key, content.headers[0].1.clone()].map(text);
            assert_eq!(key, header);
            (key, serde_json::from_slice::<Value>(&content.value.unwrap()).unwrap())
        };
        let (key, first) = masked(r#"{"name":"Ann","card":{"number":42,"kind":"x"},"age":7}"#);
        let (_, second) = masked(r#"{"name":"Bob","other":"Ann"}"#);
        assert_eq!(first["name"], Value::String(key));
        assert_ne!(first["name"], second["name"]);
        assert_eq!(
            (&first["card"]["number"], &first["card"]["kind"], &first["age"]),
            (&0.into(), &"x".into(), &7.into())
        );
        assert_eq!(second["other"], "Ann");
        assert!(names.replace("t", record("text")).unwrap_err().contains("use a function"));
        assert_eq!(names.check(), Ok(()));
    }

    #[test]
    fn check_rejects_a_name_that_matches_no_record() {
        for (name, is_known) in
            [("name", true), ("nmae", false), ("card.name", false), ("header:usr", false), ("key", true)]
        {
            let mut names = names(&[name]);
            names.replace("other", record(r#"{"total":7}"#)).unwrap();
            names.replace("t", record(r#"[{"name":"Ann","card":{"number":42}}]"#)).unwrap();
            match names.check() {
                Ok(()) => assert!(is_known, "{name}"),
                Err(problem) => {
                    assert!(!is_known && problem.contains(&format!("{name:?}")), "{problem}");
                    let known =
                        if name.contains(':') { "header:trace, header:user" } else { "card, card.number, name, total" };
                    assert!(problem.ends_with(known), "{problem}");
                }
            }
        }
        let mut names = self::names(&["name"]);
        assert_eq!(names.check(), Ok(()), "there are no records");
        names.replace("t", RecordKeyValueHeaders { value: None, ..record("") }).unwrap();
        assert_eq!(names.check(), Ok(()), "a deleted record has no fields");
    }
}
