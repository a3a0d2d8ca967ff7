//! Converts between text timestamps (`2013-01-01T05:15:00.000Z`) and Kafka's milliseconds since 1970. Also parses ISO
//! 8601 durations.

use chrono::{DateTime, Datelike, NaiveDate, NaiveTime, Timelike};

use crate::ids::Timestamp;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Parses a timestamp, either as milliseconds since 1970 or in a format that [`parse_nanos`] accepts. Fractions of a
/// millisecond are rounded down. Returns `None` for any other input.
pub fn parse(text: &str) -> Option<Timestamp> {
    if let Ok(millis) = text.parse() {
        return Some(millis);
    }
    Timestamp::try_from(parse_iso(text)?.nanos.div_euclid(1_000_000)).ok()
}

/// Parses a timestamp from a record field as microseconds since 1970, rounded down.
///
/// Eight digits that look like a date from 1900 to 2099 are read as `YYYYMMDD`. Any other number of up to 15 digits is
/// read as milliseconds. Other input must be in a format that [`parse_nanos`] accepts.
pub fn parse_micros(text: &str) -> Option<i64> {
    let parts = |date: i64| (date / 10_000, date / 100 % 100, date % 100);
    if let Some((1900..=2099, 1..=12, 1..=31)) = digits(text, 8).map(parts) {
        return parse_micros(&format!("{text}T00"));
    }
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    if (1..=15).contains(&whole.len()) && whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return Some(text.parse::<f64>().ok()?.floor() as i64 * 1_000);
    }
    i64::try_from(parse_iso(text)?.nanos.div_euclid(1_000)).ok()
}

/// Parses an ISO 8601 timestamp as nanoseconds since 1970.
///
/// The time of day, minutes, seconds and fractional seconds are optional. So is the time zone (`Z`, `UTC`, `+02:00`,
/// `+0200`, `+02`), which defaults to UTC. Colons may be omitted, and so may the date's dashes if a time follows.
/// Returns `None` for any other input, and for sub-nanosecond precision.
pub fn parse_nanos(text: &str) -> Option<i128> {
    parse_iso(text).and_then(|instant| instant.is_exact.then_some(instant.nanos))
}

/// A parsed ISO 8601 date or timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParsedInstant {
    /// The nanoseconds since 1970, rounded down.
    pub nanos: i128,
    /// Whether the rounding lost no digits.
    pub is_exact: bool,
    /// Whether the text names second 60, which a timestamp cannot represent.
    pub is_leap_second: bool,
    /// Whether the text has a time of day.
    pub has_time: bool,
    /// Whether the text has a time zone.
    pub has_zone: bool,
}

/// Parses the formats of [`parse_nanos`], and also returns which parts the text has.
pub fn parse_iso(text: &str) -> Option<ParsedInstant> {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, ""));
    let field_ranges = match date.as_bytes() {
        [_, _, _, _, b'-', _, _, b'-', _, _] => [0..4, 5..7, 8..10],
        // Without a time, eight digits could be a plain number.
        [_, _, _, _, _, _, _, _] if date.len() < text.len() => [0..4, 4..6, 6..8],
        _ => return None,
    };
    let [year, month, day] = field_ranges.map(|range| digits(date.get(range.clone())?, range.len()));
    let day = NaiveDate::from_ymd_opt(year? as i32, month? as u32, day? as u32)?;

    let TimeOfDay { seconds, is_leap_second, fraction, has_zone } =
        if time.is_empty() { TimeOfDay::default() } else { parse_time(time)? };
    let seconds = day.and_time(NaiveTime::MIN).and_utc().timestamp() + seconds;
    // Pad or truncate the fraction to nine digits, which makes it a number of nanoseconds.
    let nanos = fraction.bytes().chain([b'0'; 9]).take(9).fold(0, |nanos, digit| nanos * 10 + u32::from(digit - b'0'));
    let is_exact = fraction.bytes().skip(9).all(|digit| digit == b'0');
    let nanos = i128::from(seconds) * NANOS_PER_SECOND + i128::from(nanos);
    Some(ParsedInstant { nanos, is_exact, is_leap_second, has_time: !time.is_empty(), has_zone })
}

#[derive(Default)]
struct TimeOfDay<'a> {
    /// The seconds since midnight UTC.
    seconds: i64,
    is_leap_second: bool,
    /// The digits after the decimal separator.
    fraction: &'a str,
    has_zone: bool,
}

fn parse_time(text: &str) -> Option<TimeOfDay<'_>> {
    let mut parts = [0; 3];
    let mut count = 0;
    let mut rest = text;
    while count < parts.len() && rest.starts_with(|letter: char| letter.is_ascii_digit() || letter == ':') {
        let unseparated = if count > 0 { rest.strip_prefix(':').unwrap_or(rest) } else { rest };
        let (part, after) = unseparated.split_at_checked(2)?;
        // A leap second is read as the first second of the next minute.
        let limit = [24, 60, 61][count];
        parts[count] = digits(part, 2).filter(|part| *part < limit)?;
        count += 1;
        rest = after;
    }

    // Some applications use a decimal comma, such as Python's `logging`. Only seconds may have a fraction, because
    // `12.30` could mean 12:30.
    let (fraction, zone) = match rest.strip_prefix(['.', ',']) {
        Some(rest) if count == 3 && rest.starts_with(|letter: char| letter.is_ascii_digit()) => {
            rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count())
        }
        None if count > 0 => ("", rest),
        _ => return None,
    };

    let [hour, minute, second] = parts;
    let offset_minutes = parse_zone(zone.trim_start())?;
    Some(TimeOfDay {
        seconds: (hour * 60 + minute - offset_minutes) * 60 + second,
        is_leap_second: second == 60,
        fraction,
        has_zone: !zone.is_empty(),
    })
}

/// Parses a time zone designator into its offset from UTC, in minutes. An empty designator means UTC.
fn parse_zone(zone: &str) -> Option<i64> {
    if ["", "Z", "z", "UTC", "GMT"].contains(&zone) {
        return Some(0);
    }

    let (sign, rest) = match zone.strip_prefix('+') {
        Some(rest) => (1, rest),
        None => (-1, zone.strip_prefix('-')?),
    };
    let (hours, minutes) = rest.split_once(':').or_else(|| rest.split_at_checked(2))?;
    let minutes = if minutes.is_empty() { 0 } else { digits(minutes, 2).filter(|minutes| *minutes < 60)? };
    let hours = digits(hours, 2).filter(|hours| *hours < 24)?;
    Some(sign * (hours * 60 + minutes))
}

/// Formats a timestamp in UTC with milliseconds. Records may carry any timestamp, so a value that is more than 260,000
/// years away is formatted as a plain number.
pub fn show(millis: Timestamp) -> String {
    let Some(at) = DateTime::from_timestamp_millis(millis) else { return millis.to_string() };
    let year = at.year();
    let month = at.month();
    let day = at.day();
    let milli = at.timestamp_subsec_millis();
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{milli:03}Z", at.hour(), at.minute(), at.second())
}

/// Parses an ISO 8601 duration as nanoseconds: `PT1.5S`, `-P1DT2H`, `p2w`. Returns `None` for years and months, which
/// have no fixed length, and for sub-nanosecond precision.
pub fn parse_duration_nanos(text: &str) -> Option<i128> {
    let (sign, rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let rest = rest.strip_prefix(['P', 'p'])?;
    let (days, time) = rest.split_once(['T', 't']).map_or((rest, None), |(days, time)| (days, Some(time)));
    if rest.is_empty() || time == Some("") {
        return None;
    }

    let mut total = 0;
    let date_units = [('W', 604_800), ('D', 86_400)];
    let time_units = [('H', 3600), ('M', 60), ('S', 1)];
    for (mut rest, units) in [(days, &date_units[..]), (time.unwrap_or(""), &time_units[..])] {
        for (letter, seconds) in units {
            if let Some((number, after)) = rest.split_once([*letter, letter.to_ascii_lowercase()]) {
                total += parse_billionths(number)? * seconds;
                rest = after;
            }
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Some(sign * total)
}

/// Parses an ISO 8601 duration from a config value as milliseconds. Returns `None` if it is negative or invalid. Like
/// Java, accepts `PT1.S`.
pub fn parse_duration_millis(text: &str) -> Option<i64> {
    let nanos = parse_duration_nanos(&text.to_ascii_uppercase().replace(".S", "S").replace("T.", "T0."))?;
    if text.starts_with('-') {
        return None;
    }
    i64::try_from(nanos / 1_000_000).ok()
}

/// Parses a decimal number and multiplies it by one billion.
fn parse_billionths(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(whole) || !is_number(fraction) || fraction.trim_end_matches('0').len() > 9 {
        return None;
    }
    let nanos: i128 = format!("{:0<9}", fraction.trim_end_matches('0')).parse().ok()?;
    whole.parse::<i64>().ok().map(|whole| i128::from(whole) * NANOS_PER_SECOND + nanos)
}

fn digits(text: &str, len: usize) -> Option<i64> {
    if text.len() != len {
        return None;
    }
    text.bytes().try_fold(0, |number, byte| byte.is_ascii_digit().then(|| number * 10 + i64::from(byte - b'0')))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_are_parsed_in_each_format() {
        for (text, millis) in [
            ("1357017300000", 1_357_017_300_000),
            ("-1", -1),
            ("2013-01-01", 1_356_998_400_000),
            ("2013-01-01T05:15", 1_357_017_300_000),
            ("2013-01-01 05:15:00", 1_357_017_300_000),
            ("2013-01-01T05:15:00.25Z", 1_357_017_300_250),
            ("2013-01-01T00:15:00-05:00", 1_357_017_300_000),
            ("2013-01-01T10:45:00.000+0530", 1_357_017_300_000),
            ("2013-01-01 05:15Z", 1_357_017_300_000),
            ("2013-01-01 06:15+01", 1_357_017_300_000),
            ("2013-01-01 06:15:00 +01:00", 1_357_017_300_000),
            ("2013-01-01 05:15 UTC", 1_357_017_300_000),
            ("2013-01-01 05:15:00,250", 1_357_017_300_250),
            ("2013-01-01t05:15z", 1_357_017_300_000),
            ("2013-01-01T05", 1_357_016_400_000),
            ("1969-12-31T23:59:59.999Z", -1),
            ("20130101T0515", 1_357_017_300_000),
            ("20130101T061500,25+01", 1_357_017_300_250),
            ("2013-01-01T05:15:00.0019999999", 1_357_017_300_001),
            ("2024-02-29", 1_709_164_800_000),
        ] {
            assert_eq!(parse(text), Some(millis), "{text}");
        }
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "yesterday",
            "2013-13-01",
            "2013-02-29",
            "2013-1-1",
            "2013-01-01T24:00",
            "2013-01-01T05:15:00.",
            "2013-01-01T05:15X",
            "2013-01-01T5",
            "2013-01-01T05:",
            "2013-01-01 05:15 CET",
            "2013-01-01+01:00",
            "2013-01-01T12:00,5",
            "2013-01-01T12.30",
            "2013-01-01T:05",
            "2013-01-01TZ",
            "2013-01-01T05:15:00:00",
            "2013-01-01T0é",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn config_durations_are_parsed() {
        for (text, millis) in [
            ("PT24H", 86_400_000),
            ("P7D", 604_800_000),
            ("P1DT1H1M1.5S", 90_061_500),
            ("pt0s", 0),
            ("PT90M", 5_400_000),
            ("PT1.5H", 5_400_000),
            ("PT1.S", 1000),
        ] {
            assert_eq!(parse_duration_millis(text), Some(millis), "{text}");
        }
        for text in ["", "P", "PT", "24H", "PT-1H", "-PT1H", "PT1H2", "P1H", "PT1S1M", "PTH", "P1DT", "PT9e9S", "P1Y"] {
            assert_eq!(parse_duration_millis(text), None, "{text}");
        }
    }

    #[test]
    fn show_formats_negative_and_extreme_timestamps() {
        assert_eq!(show(-1), "1969-12-31T23:59:59.999Z");
        assert_eq!(parse(&show(Timestamp::MAX)), Some(Timestamp::MAX));
    }

    proptest! {
        #[test]
        fn formatted_timestamps_round_trip(millis in -62_135_596_800_000i64..253_402_300_800_000) {
            prop_assert_eq!(parse(&show(millis)), Some(millis));
        }
    }
}
