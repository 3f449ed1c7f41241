//! Formats timestamps as RFC 3339 in UTC, and parses them from common formats.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, Datelike as _, SecondsFormat, Timelike as _};
use humantime::{format_duration, parse_duration};

/// The range of timestamps that a plain number may denote, in microseconds since the Unix epoch: the years 1973
/// to 2286. Within this range the number of digits determines the unit, so seconds are never mistaken for milliseconds.
const PLAIN_US: Range<i64> = 100_000_000_000_000..10_000_000_000_000_000;

/// An absolute or relative point in time, as the user specified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    /// An absolute time, in microseconds since the Unix epoch.
    At(i64),
    /// A time that is this long before now.
    Ago(Duration),
}

impl TimeSpec {
    /// Returns the time in microseconds since the Unix epoch, given the current time `now_us`.
    #[must_use]
    pub fn us(self, now_us: i64) -> i64 {
        match self {
            Self::At(us) => us,
            Self::Ago(span) => {
                now_us.saturating_sub(i64::try_from(span.as_micros()).unwrap_or(i64::MAX))
            }
        }
    }
}

impl FromStr for TimeSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(span) = text.strip_suffix("ago") {
            let span = parse_duration(span);
            return span.map(Self::Ago).map_err(|error| format!("{text:?}: {error}"));
        }
        if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return parse_unix_timestamp(text).map(Self::At).ok_or_else(|| {
                format!(
                    "the unit of {text} is ambiguous: seconds since 1970 have 9 or 10 digits, \
                     milliseconds 12 or 13, microseconds 15 or 16"
                )
            });
        }
        date_time(text).map(Self::At).ok_or_else(|| {
            format!(
                "{text:?} is not a valid time: use 2026-11-22, '2026-11-22 10:00' (UTC), \
                 2026-11-22T10:00:00+01:00 (RFC 3339), '1h ago', or seconds since 1970"
            )
        })
    }
}

impl fmt::Display for TimeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(us) => f.write_str(&rfc3339(*us)),
            Self::Ago(span) => write!(f, "{} ago", format_duration(*span)),
        }
    }
}

/// Formats microseconds since the Unix epoch like `2026-11-22T08:15:30.123456Z`. A time outside the calendar's range is
/// formatted as a plain number.
#[must_use]
pub fn rfc3339(time_us: i64) -> String {
    DateTime::from_timestamp_micros(time_us).map_or_else(
        || time_us.to_string(),
        |time| time.to_rfc3339_opts(SecondsFormat::Micros, true),
    )
}

/// Appends the text of [`rfc3339`]. This is much faster for the years 0 to 9999.
pub fn write_rfc3339(time_us: i64, out: &mut Vec<u8>) {
    let time = DateTime::from_timestamp_micros(time_us).map(|it| it.naive_utc());
    let Some((time, year @ ..10_000)) = time.map(|it| (it, it.year().cast_unsigned())) else {
        return out.extend_from_slice(rfc3339(time_us).as_bytes());
    };
    let mut text = *b"0000-00-00T00:00:00.000000Z";
    let fields = [
        year,
        time.month(),
        time.day(),
        time.hour(),
        time.minute(),
        time.second(),
        time.nanosecond() / 1000,
    ];
    for (mut number, digits) in
        fields.into_iter().zip([0..4, 5..7, 8..10, 11..13, 14..16, 17..19, 20..26])
    {
        for digit in text[digits].iter_mut().rev() {
            *digit += (number % 10) as u8;
            number /= 10;
        }
    }
    out.extend_from_slice(&text);
}

/// Works like [`write_rfc3339`] for nanoseconds.
pub fn write_rfc3339_ns(time_ns: u64, out: &mut Vec<u8>) {
    write_rfc3339((time_ns / 1000).cast_signed(), out);
    out.pop(); // The `Z` follows the nanoseconds.
    out.extend([100, 10, 1].map(|unit| b'0' + (time_ns / unit % 10) as u8));
    out.push(b'Z');
}

/// Parses the time of an event: a date with an optional time and offset, or a number since 1970 whose magnitude gives its unit.
#[must_use]
pub fn event_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit()) {
        return text
            .parse::<DateTime<chrono::Utc>>()
            .ok()
            .map(|it| it.timestamp_micros())
            .or_else(|| date_time(text));
    }
    // The whole part has 15 or 16 digits as microseconds, and the fraction supplies those that it lacks.
    let places = 16_usize.saturating_sub(whole.len()) / 3 * 3;
    let digits = fraction.bytes().chain(std::iter::repeat(b'0')).take(places);
    Some(
        parse_unix_timestamp(whole).filter(|it| *it > 0)?
            + digits.fold(0, |sum, it| sum * 10 + i64::from(it - b'0')),
    )
}

/// Parses the output of [`rfc3339`].
#[must_use]
pub fn from_rfc3339(text: &str) -> Option<i64> {
    let time = text.parse::<DateTime<chrono::Utc>>().map(|time| time.timestamp_micros());
    time.ok().or_else(|| text.parse().ok())
}

/// Parses seconds, milliseconds, microseconds or nanoseconds since 1970, and infers the unit from the magnitude.
/// Returns microseconds.
fn parse_unix_timestamp(text: &str) -> Option<i64> {
    let number: i64 = text.parse().ok()?;
    let units = [number.checked_mul(1_000_000), number.checked_mul(1000), Some(number)];
    let mut times = units.into_iter().flatten().chain([number / 1000]);
    if number == 0 { Some(0) } else { times.find(|us| PLAIN_US.contains(us)) }
}

/// Parses a date with an optional time and an optional UTC offset. This covers RFC 3339 and the output of `date`.
fn date_time(text: &str) -> Option<i64> {
    let spaced = text.replace(['T', 't'], " ");
    let spaced = spaced.strip_suffix(['Z', 'z']).unwrap_or(&spaced);
    // The time defaults to midnight, and the time zone to UTC.
    let texts = ["", " +0000", " 00:00 +0000"].map(|missing| format!("{spaced}{missing}"));
    let forms = ["%Y-%m-%d %H:%M:%S%.f %z", "%Y-%m-%d %H:%M %z"];
    let mut parsed = texts
        .iter()
        .flat_map(|text| forms.map(|form| DateTime::parse_from_str(text, form).ok()))
        .flatten();
    parsed
        .next()
        .filter(|_| text.starts_with(|c: char| c.is_ascii_digit()))
        .map(|time| time.timestamp_micros())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_time_has_any_usual_unit_or_form() {
        for text in [
            "1700000000.25",
            "1700000000250",
            "1700000000250.0001",
            "1700000000250000",
            "1700000000250000999",
            "2023-11-14T23:13:20.25+01:00",
            "2023-11-14 22:13:20.25",
        ] {
            assert_eq!(event_time(text), Some(1_700_000_000_250_000), "{text}");
        }
        assert_eq!(["", "0", "20231114", "1h ago", "-5", "14/11/2023"].map(event_time), [None; 6]);
    }

    fn read(text: &str) -> Option<i64> {
        match text.parse() {
            Ok(TimeSpec::At(us)) => Some(us),
            _ => None,
        }
    }

    #[test]
    fn known_instants_are_printed_and_read() {
        for (us, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_827_696_000_001, "2000-02-29T12:34:56.000001Z"),
            (-1, "1969-12-31T23:59:59.999999Z"),
            (4_107_542_400_000_000, "2100-03-01T00:00:00.000000Z"),
        ] {
            assert_eq!(rfc3339(us), text);
            assert_eq!(read(text), Some(us), "{text}");
        }
    }

    #[test]
    fn offsets_and_short_fractions_are_read() {
        let base = read("2026-11-22T10:00:00Z").unwrap();
        for text in [
            "2026-11-22 11:30:00+01:30",
            "2026-11-22t05:00:00.0-05:00",
            "2026-11-22 12:00:00 +0200",
            "2026-11-22 10:00:00",
            "2026-11-22T10:00",
            "2026-11-22 10:00Z",
        ] {
            assert_eq!(read(text), Some(base), "{text}");
        }
        assert_eq!(read("2026-11-22T10:00:00.5Z"), Some(base + 500_000));
        assert_eq!(read("2026-11-22"), Some(base - 10 * 3_600_000_000));
    }

    #[test]
    fn the_unit_of_a_number_is_the_one_that_gives_a_time_of_our_days() {
        let us = 1_795_341_600_000_000;
        assert_eq!(rfc3339(us), "2026-11-22T10:00:00.000000Z");
        for text in ["1795341600", "1795341600000", "1795341600000000", "1795341600000000000"] {
            assert_eq!(read(text), Some(us), "{text}");
        }
        // The cases are 2000-01-01 in seconds and in milliseconds, followed by the Unix epoch, which is 0 in every
        // unit.
        assert_eq!(read("946684800"), Some(946_684_800_000_000));
        assert_eq!(read("946684800000"), Some(946_684_800_000_000));
        assert_eq!(read("0"), Some(0));
        for text in ["1000", "20261122", "17953416000", "17953416000000", "99999999999999999999"] {
            let error = text.parse::<TimeSpec>().unwrap_err();
            assert!(error.contains("seconds since 1970 have 9 or 10 digits"), "{error}");
        }
    }

    #[test]
    fn spans_before_now_are_read() {
        let hours = |hours| Ok(TimeSpec::Ago(Duration::from_hours(hours)));
        for (text, expected) in [
            ("1h ago", 1),
            ("1 hour ago", 1),
            ("2 hours ago", 2),
            ("3d ago", 72),
            ("2 days ago", 48),
            ("1.5d ago", 36),
            ("120min ago", 2),
        ] {
            assert_eq!(text.parse(), hours(expected), "{text}");
        }
        assert_eq!(TimeSpec::Ago(Duration::from_secs(2)).us(5_000_000), 3_000_000);
        let printed = TimeSpec::Ago(Duration::from_secs(90)).to_string();
        assert_eq!(printed.parse(), Ok(TimeSpec::Ago(Duration::from_secs(90))), "{printed}");
        let error = "5 ago".parse::<TimeSpec>().unwrap_err();
        assert!(error.contains("unit needed"), "{error}");
    }

    #[test]
    fn what_is_no_time_is_refused_with_the_forms_that_are() {
        for text in [
            "",
            "yesterday",
            "-5",
            "2026-13-01T00:00:00Z",
            "2026-02-29T00:00:00Z",
            "2026-11-22T24:00:00Z",
            "2026-11-22T10:00:00.Z",
            "2026-11-22T10:00:00+1:00",
            "2026-11-22T10:00:00ZZ",
            "2026-11-22T1",
            "2026-11-22x",
            "+026-11-22T10:00:00Z",
            "20é6-11-22T10:00:00Z",
            "22.11.2026",
        ] {
            let error = text.parse::<TimeSpec>().unwrap_err();
            assert!(error.contains("RFC 3339"), "{error}");
        }
    }

    #[test]
    fn a_time_beyond_all_calendars_is_still_printed() {
        assert_eq!(rfc3339(i64::MAX), "9223372036854775807");
    }

    #[test]
    fn both_formatters_write_the_same_text() {
        let mut rng = fastrand::Rng::with_seed(1);
        let edges = [i64::MIN, i64::MAX, -1, 0, -62_167_219_200_000_001, 253_402_300_800_000_000];
        for time_us in edges.into_iter().chain((0..10_000).map(|it| rng.i64(..) >> (it % 16))) {
            let mut text = Vec::new();
            write_rfc3339(time_us, &mut text);
            assert_eq!(String::from_utf8(text).unwrap(), rfc3339(time_us));
        }
    }
}
