//! Infers a date or timestamp type for a field whose strings are all in ISO 8601 format.
//!
//! | strings | type |
//! |---|---|
//! | only dates, such as `2026-03-02` | date32 |
//! | times without a zone, such as `2026-03-02T12:00` or `2026-03-02 12:00:00.5`, and dates | timestamp without a zone |
//! | only times of day, such as `12:00:00` | time64 |
//! | at least one time with `Z` or an offset | timestamp in UTC; a time without a zone is in UTC |
//!
//! Timestamps use microsecond precision, or nanosecond precision if any string requires it.

use arrow_schema::{DataType, TimeUnit};
use strandline_common::datetime;

use crate::moment;

/// A summary of the date and time formats seen in one field's strings.
#[derive(Debug, Default)]
pub(crate) struct Dates {
    has_date: bool,
    has_time_of_day: bool,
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
        if is_time_of_day(&text) {
            self.has_time_of_day = true;
            return Some(());
        }

        // Without dashes, a string of digits is more likely to be an ID.
        let has_dashes = text.as_bytes().get(4) == Some(&b'-');
        let instant =
            datetime::parse_iso(&text).filter(|instant| has_dashes && instant.is_exact && !instant.is_leap_second)?;

        self.has_time |= instant.has_time;
        self.has_zone |= instant.has_zone;
        self.exceeds_micros |= instant.nanos % 1_000 != 0;
        self.exceeds_nanos |= i64::try_from(instant.nanos).is_err();
        self.has_date = true;
        (!self.exceeds_micros || !self.exceeds_nanos).then_some(())
    }

    /// Returns the temporal type that can represent every string seen, or `None` if the field must remain a string.
    pub(crate) fn data_type(&self) -> Option<DataType> {
        if self.has_other_text || self.has_date == self.has_time_of_day {
            return None;
        }
        if self.has_time_of_day {
            return Some(DataType::Time64(TimeUnit::Microsecond));
        }

        let unit = if self.exceeds_micros { TimeUnit::Nanosecond } else { TimeUnit::Microsecond };
        let zone = self.has_zone.then(|| "UTC".into());
        Some(if self.has_time { DataType::Timestamp(unit, zone) } else { DataType::Date32 })
    }
}

/// Returns whether a string is a time such as `12:00:00.5`. One without seconds could also be a score or a duration.
fn is_time_of_day(text: &str) -> bool {
    let is_iso = matches!(text.as_bytes(), [_, _, b':', _, _, b':', b'0'..=b'5', .., b'0'..=b'9']);
    is_iso && moment::time_of_day(text, TimeUnit::Microsecond).is_some()
}
