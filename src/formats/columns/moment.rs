//! Losslessly parses dates, times and durations from JSON strings.
//!
//! Each function returns `None` for an invalid string, or for a value that the target unit cannot represent exactly. A
//! time without an offset is in the column's time zone, or else in UTC.

use arrow_cast::parse::string_to_time_nanoseconds;
use arrow_schema::TimeUnit;
use jiff::tz::{Offset, TimeZone};
use strandline_common::datetime;

use crate::types::per_second;

const NANOS: i128 = 1_000_000_000;

/// Returns the number of nanoseconds in a unit.
fn nanos(unit: TimeUnit) -> i128 {
    NANOS / i128::from(per_second(unit))
}

/// Converts nanoseconds to a unit that is `unit` nanoseconds long. Returns `None` if the conversion is inexact or
/// overflows.
fn convert_exact(number: i128, unit: i128) -> Option<i64> {
    if number % unit == 0 { i64::try_from(number / unit).ok() } else { None }
}

/// Returns whether a time has at most nanosecond precision. Arrow's parser would silently drop further digits.
fn has_at_most_nanosecond_precision(text: &str) -> bool {
    let Some((_, decimals)) = text.split_once('.') else { return true };
    decimals.bytes().take_while(u8::is_ascii_digit).skip(9).all(|digit| digit == b'0')
}

/// Parses a timestamp like `2013-01-01T05:00:00Z`.
pub(crate) fn timestamp(text: &str, unit: TimeUnit) -> Option<i64> {
    convert_exact(datetime::parse_nanos(text)?, nanos(unit))
}

/// Looks up an Arrow time zone, which is an IANA name or an offset such as `+02:00`.
pub(crate) fn zone(name: &str) -> Option<TimeZone> {
    match datetime::parse_nanos(&format!("1970-01-01T00:00{name}")) {
        Some(nanos) => Some(TimeZone::fixed(Offset::from_seconds((-nanos / NANOS).try_into().ok()?).ok()?)),
        None => TimeZone::get(name).ok(),
    }
}

/// Like [`timestamp`], for a column in `zone`, which is `None` if the zone is unknown. A local time that occurs twice
/// means its first occurrence.
pub(crate) fn zoned_timestamp(text: &str, unit: TimeUnit, zone: Option<&TimeZone>) -> Option<i64> {
    let instant = datetime::parse_iso(text).filter(|instant| instant.is_exact)?;
    if instant.has_zone {
        return convert_exact(instant.nanos, nanos(unit));
    }
    let seconds = instant.nanos.div_euclid(NANOS).try_into().ok()?;
    let local = TimeZone::UTC.to_datetime(jiff::Timestamp::from_second(seconds).ok()?);
    let offset = seconds - zone?.to_timestamp(local).ok()?.as_second();
    convert_exact(instant.nanos - i128::from(offset) * NANOS, nanos(unit))
}

/// Parses a date as days since 1970; returns `None` if it has a time of day.
pub(crate) fn days(text: &str) -> Option<i32> {
    convert_exact(datetime::parse_nanos(text)?, 86_400 * NANOS)?.try_into().ok()
}

/// Parses a time of day like `05:15:00.5`.
pub(crate) fn time_of_day(text: &str, unit: TimeUnit) -> Option<i64> {
    let time = string_to_time_nanoseconds(text).ok()?;
    if !has_at_most_nanosecond_precision(text) {
        return None;
    }
    convert_exact(time.into(), nanos(unit))
}

/// Parses an ISO 8601 duration, such as `PT1.5S` or `-P1DT2H`. Years and months have no fixed length, so they are
/// rejected.
pub(crate) fn duration(text: &str, unit: TimeUnit) -> Option<i64> {
    convert_exact(datetime::parse_duration_nanos(text)?, nanos(unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsers_reject_times_that_the_unit_cannot_represent() {
        for (text, unit, moment) in [
            ("2013-01-01T05:00:00Z", TimeUnit::Second, Some(1_357_016_400)),
            ("2013-01-01T06:00:00+01:00", TimeUnit::Second, Some(1_357_016_400)),
            ("2013-01-01 05:00:00", TimeUnit::Millisecond, Some(1_357_016_400_000)),
            ("2013-01-01", TimeUnit::Second, Some(1_356_998_400)),
            ("2013-01-01 05:00", TimeUnit::Second, Some(1_357_016_400)),
            ("2013-01-01T06:00+01:00", TimeUnit::Nanosecond, Some(1_357_016_400_000_000_000)),
            ("1969-12-31T23:59:59.5Z", TimeUnit::Millisecond, Some(-500)),
            ("2013-01-01T05:00:00.5Z", TimeUnit::Second, None),
            ("2013-01-01T05:00:00.0000000001Z", TimeUnit::Nanosecond, None),
            ("01/02/2013", TimeUnit::Second, None),
            ("9999-01-01", TimeUnit::Nanosecond, None),
        ] {
            assert_eq!(timestamp(text, unit), moment, "{text}");
        }
        assert_eq!((days("1970-01-03"), days("1970-01-03T05:00:00")), (Some(2), None));
        assert_eq!(time_of_day("05:15:00.5", TimeUnit::Millisecond), Some(18_900_500));
        assert_eq!(time_of_day("05:15:00.5", TimeUnit::Second), None);
        assert_eq!(time_of_day("05:15", TimeUnit::Second), Some(18_900));
    }

    #[test]
    fn duration_parses_iso_8601_as_written_by_arrow() {
        for (text, millis) in [
            ("PT1.5S", Some(1500)),
            ("-PT1.5S", Some(-1500)),
            ("P0D", Some(0)),
            ("PT0S", Some(0)),
            ("P1DT2H3M4.005S", Some(93_784_005)),
            ("P2W", Some(1_209_600_000)),
            ("PT0.0005S", None),
            ("P1Y", None),
            ("P", None),
            ("PT", None),
            ("P1DT", None),
            ("1.5", None),
            ("PT1.S", None),
        ] {
            assert_eq!(duration(text, TimeUnit::Millisecond), millis, "{text}");
        }
    }
}
