//! Infers a date or timestamp type for a field whose strings are all in ISO 8601 format.
//!
//! | strings | type |
//! |---|---|
//! | only dates, such as `2026-03-02` | date32 |
//! | times without a zone, such as `2026-03-02T12:00` or `2026-03-02 12:00:00.5`, and dates | timestamp without a zone |
//! | at least one time with `Z` or an offset | timestamp in UTC; a time without a zone is in UTC |
//!
//! Timestamps use microsecond precision, or nanosecond precision if any string requires it.

use std::sync::LazyLock;

use arrow_array::timezone::Tz;
use arrow_schema::{DataType, TimeUnit};

use crate::moment;

static UTC: LazyLock<Option<Tz>> = LazyLock::new(|| "+00:00".parse().ok());

/// A summary of the date and time formats seen in one field's strings.
#[derive(Debug, Default)]
pub(crate) struct Dates {
    has_date: bool,
    has_other_text: bool,
    has_time: bool,
    has_zone: bool,
    exceeds_micros: bool,
    exceeds_nanos: bool,
}

/// The JSON fields in which ISO 8601 strings become dates or timestamps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum DateFields {
    /// No field.
    #[default]
    None,
    /// Every field.
    All,
    /// These fields and everything nested in them. A dot separates the names in a path.
    Named(Vec<String>),
}

impl From<bool> for DateFields {
    fn from(all: bool) -> DateFields {
        if all { DateFields::All } else { DateFields::None }
    }
}

impl Dates {
    /// Observes a JSON string literal, including its quotes.
    pub(crate) fn observe(&mut self, string: &[u8]) {
        self.has_other_text = self.has_other_text || self.add(string).is_none();
    }

    /// Records the properties of a JSON string that is an ISO 8601 date or timestamp. Returns `None` if the string is
    /// neither, or if no time unit can represent all strings so far.
    fn add(&mut self, string: &[u8]) -> Option<()> {
        let text = strandline_json::raw::string(string)?;
        let rest = after(text.as_bytes(), b"9999-99-99")?;
        if let [separator, time @ ..] = rest {
            if !matches!(separator, b'T' | b' ') {
                return None;
            }
            let zone = after_time(time)?;
            self.has_time = true;
            self.has_zone |= !zone.is_empty();
            is_zone(zone).then_some(())?;
        }
        let fits = |unit| UTC.as_ref().and_then(|utc| moment::timestamp(&text, unit, utc)).is_some();
        self.exceeds_micros |= !fits(TimeUnit::Microsecond);
        self.exceeds_nanos |= !fits(TimeUnit::Nanosecond);
        self.has_date = true;
        (!self.exceeds_micros || !self.exceeds_nanos).then_some(())
    }

    /// Returns the temporal type that can represent every string seen, or `None` if the field must remain a string.
    pub(crate) fn data_type(&self) -> Option<DataType> {
        if self.has_other_text || !self.has_date {
            return None;
        }
        let unit = if self.exceeds_micros { TimeUnit::Nanosecond } else { TimeUnit::Microsecond };
        let zone = self.has_zone.then(|| "UTC".into());
        Some(if self.has_time { DataType::Timestamp(unit, zone) } else { DataType::Date32 })
    }
}

/// Strips a prefix that matches `pattern`, and returns the rest. Each digit in the pattern is the highest digit allowed
/// at that position.
fn after<'a>(text: &'a [u8], pattern: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(pattern.len())?;
    let is_match = |(actual, wanted): (&u8, &u8)| match wanted {
        b'0'..=b'9' => (b'0'..=*wanted).contains(actual),
        _ => actual == wanted,
    };
    start.iter().zip(pattern).all(is_match).then_some(rest)
}

/// Strips a leading time of day, and returns the rest. Seconds and fractional seconds are optional.
fn after_time(text: &[u8]) -> Option<&[u8]> {
    let rest = after(text, b"29:59")?;
    let Some(rest) = after(rest, b":59") else { return Some(rest) };
    let Some(rest) = after(rest, b".9") else { return Some(rest) };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    Some(&rest[digits..])
}

/// Returns whether `text` is empty, `Z`, or a UTC offset.
fn is_zone(text: &[u8]) -> bool {
    let patterns: [&[u8]; 3] = [b"29:59", b"2959", b"29"];
    match text {
        [] | [b'Z'] => true,
        [b'+' | b'-', offset @ ..] => {
            patterns.iter().any(|pattern| after(offset, pattern).is_some_and(<[u8]>::is_empty))
        }
        _ => false,
    }
}
