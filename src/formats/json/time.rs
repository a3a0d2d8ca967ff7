//! Writes dates, times and durations as ISO 8601 strings, and guesses the unit of Unix timestamps.

use std::ops::Range;

use crate::write::{Style, integer};

/// The range of plausible Unix timestamps in seconds, from 2001 to 2103.
pub const SECONDS: Range<i64> = 1_000_000_001..4_200_000_000;

/// The range of supported days: the years -262,143 to 262,142, which most date libraries can parse.
const DAYS: Range<i64> = -96_465_292..95_026_237;
const DAY: i64 = 86_400;

/// A unit in which a Unix timestamp is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochUnit {
    /// The unit's name in the plural, such as `seconds`.
    pub name: &'static str,
    /// The number of units in a second.
    pub per_second: i64,
}

/// Guesses the unit of a Unix timestamp, from seconds to nanoseconds, as the one that places it between 2001 and 2103.
pub fn likely_unit(number: i64) -> Option<EpochUnit> {
    let units = [("seconds", 1), ("milliseconds", 1_000), ("microseconds", 1_000_000), ("nanoseconds", 1_000_000_000)];
    let mut units = units.into_iter().map(|(name, per_second)| EpochUnit { name, per_second });
    units.find(|unit| SECONDS.contains(&(number / unit.per_second)))
}

/// Returns an error message if a record timestamp is a plausible time only in a unit other than milliseconds.
#[inline]
pub fn not_millis(number: i64) -> Option<String> {
    let unit = likely_unit(number).filter(|unit| unit.per_second != 1_000)?;
    let conversion = if unit.per_second == 1 {
        "multiply it by 1000".to_owned()
    } else {
        format!("divide it by {}", unit.per_second / 1_000)
    };
    Some(format!(
        "the timestamp {number} looks like {} since 1970, but a number must be in milliseconds: {conversion}, or \
         convert it to a datetime",
        unit.name
    ))
}

/// Appends the date that is `days` after the Unix epoch. Returns `None` if it is out of range.
pub fn date(days: i64, out: &mut Vec<u8>) -> Option<()> {
    out.push(b'"');
    put_date(days, out)?;
    out.push(b'"');
    Some(())
}

/// Appends a timestamp given relative to the Unix epoch. Returns `None` if it is out of range.
pub fn moment((seconds, nanos): (i64, u32), is_utc: bool, style: Style, out: &mut Vec<u8>) -> Option<()> {
    out.push(b'"');
    put_date(seconds.div_euclid(DAY), out)?;
    out.push(b'T');
    put_time(seconds.rem_euclid(DAY), nanos, out);
    if is_utc {
        put_utc(style, out);
    }
    out.push(b'"');
    Some(())
}

/// Appends a time of day. Returns `None` if it is negative or at least 24 hours.
pub fn time_of_day((seconds, nanos): (i64, u32), out: &mut Vec<u8>) -> Option<()> {
    (0..DAY).contains(&seconds).then(|| {
        out.push(b'"');
        put_time(seconds, nanos, out);
        out.push(b'"');
    })
}

/// Appends an ISO 8601 date or time, reformatting its fractional seconds and its `Z` to match [`moment`].
pub fn restyled(text: &str, style: Style, out: &mut Vec<u8>) {
    let without_utc = text.strip_suffix('Z');
    let text = without_utc.unwrap_or(text);
    let (start, rest) = text.split_once('.').unwrap_or((text, ""));
    let (digits, zone) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    out.push(b'"');
    out.extend_from_slice(start.as_bytes());
    let nanos = digits.bytes().chain([b'0'; 9]).take(9).fold(0, |nanos, digit| nanos * 10 + u32::from(digit - b'0'));
    put_fraction(nanos, out);
    out.extend_from_slice(zone.as_bytes());
    if without_utc.is_some() {
        put_utc(style, out);
    }
    out.push(b'"');
}

/// Appends a duration in seconds, such as `PT1.5S`.
pub fn duration(nanos: i128, style: Style, out: &mut Vec<u8>) {
    if nanos == 0 && style == Style::Arrow {
        return out.extend_from_slice(b"\"P0D\"");
    }

    out.extend_from_slice(if nanos < 0 { b"\"-PT" } else { b"\"PT" });
    integer((nanos / 1_000_000_000).abs(), out);

    let fraction = (nanos % 1_000_000_000).abs();
    if fraction > 0 {
        out.push(b'.');
        padded::<9>(fraction as i64, out);
        while out.pop_if(|digit| *digit == b'0').is_some() {}
    }
    out.extend_from_slice(b"S\"");
}

/// Appends the date that is `days` after 1970-01-01 as `YYYY-MM-DD`, using Howard Hinnant's `civil_from_days`
/// algorithm. Returns `None` if the date is out of range.
fn put_date(days: i64, out: &mut Vec<u8>) -> Option<()> {
    // The calendar repeats every 400 years. Years are counted from March, so that the leap day comes last.
    // 719,468 days separate 0000-03-01 from 1970-01-01, and 400 years have 146,097 days.
    let days = DAYS.contains(&days).then_some(days + 719_468)?;
    let cycle = days.div_euclid(146_097);
    let day = days.rem_euclid(146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;

    match cycle * 400 + year + i64::from(month >= 10) {
        year @ 0..=9_999 => padded::<4>(year, out),
        year => out.extend_from_slice(format!("{year:+05}").as_bytes()),
    }
    for part in [(month + 2) % 12 + 1, day - (153 * month + 2) / 5 + 1] {
        out.push(b'-');
        padded::<2>(part, out);
    }
    Some(())
}

fn put_time(seconds: i64, nanos: u32, out: &mut Vec<u8>) {
    padded::<2>(seconds / 3_600, out);
    for part in [seconds / 60 % 60, seconds % 60] {
        out.push(b':');
        padded::<2>(part, out);
    }
    put_fraction(nanos, out);
}

fn put_utc(style: Style, out: &mut Vec<u8>) {
    out.extend_from_slice(if style == Style::Value { b"+00:00" } else { b"Z" });
}

/// Appends fractional seconds with three, six or nine digits, as needed.
fn put_fraction(nanos: u32, out: &mut Vec<u8>) {
    if nanos > 0 {
        out.push(b'.');
        padded::<9>(nanos.into(), out);
        let zeros = 3 * (usize::from(nanos.is_multiple_of(1_000_000)) + usize::from(nanos.is_multiple_of(1_000)));
        out.truncate(out.len() - zeros);
    }
}

fn padded<const DIGITS: usize>(mut number: i64, out: &mut Vec<u8>) {
    let mut digits = [b'0'; DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    out.extend_from_slice(&digits);
}

#[cfg(test)]
mod tests {
    use chrono::{DateTime, SecondsFormat, TimeDelta};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn timestamps_in_values_sort_as_text(
            times in prop::array::uniform2((0..3i64, 0..4u32, 0..10u32)),
            is_utc: bool,
        ) {
            let [first, second] = times.map(|(seconds, digit, unit)| (seconds, digit * 10u32.pow(unit) % 1_000_000_000));
            let text = |time| {
                let mut out = Vec::new();
                moment(time, is_utc, Style::Value, &mut out).unwrap();
                out
            };
            prop_assert_eq!(text(first).cmp(&text(second)), first.cmp(&second));
        }

        #[test]
        fn timestamps_and_durations_match_chrono(
            seconds in prop_oneof![
                -9_000_000_000_000..9_000_000_000_000i64,
                -9_000_000_000..9_000_000_000i64,
                prop::sample::select(vec![0, DAYS.start * DAY - 1, DAYS.start * DAY, DAYS.end * DAY - 1, DAYS.end * DAY]),
            ],
            (nanos, unit) in (0..1_000_000_000u32, 0..10u32),
        ) {
            let nanos = nanos - nanos % 10u32.pow(unit);
            let mut out = Vec::new();
            let own = moment((seconds, nanos), true, Style::Arrow, &mut out).map(|()| String::from_utf8(out).unwrap());
            let theirs = DateTime::from_timestamp(seconds, nanos)
                .map(|time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true));
            prop_assert_eq!(own, theirs.map(|text| format!("\"{text}\"")));
            let mut out = Vec::new();
            duration(i128::from(seconds) * 1_000_000_000 + i128::from(nanos), Style::Arrow, &mut out);
            prop_assert_eq!(String::from_utf8(out).unwrap(), format!("\"{}\"", TimeDelta::new(seconds, nanos).unwrap()));
        }
    }
}
