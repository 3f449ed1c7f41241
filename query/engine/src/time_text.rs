//! Reads the forms of dates and timestamps that Arrow's parser rejects, such as `2026-03-01 9:30` and `2026/3/1`, and the local
//! times that it rejects. Also computes the offsets of time zones after 2099, where Arrow ignores daylight saving time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use chrono::{
    DateTime, Datelike as _, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Offset as _,
    TimeDelta, TimeZone as _, Utc,
};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{Array, ArrayRef, AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type, TimeUnit};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};

/// The last years for which Arrow lists transitions. Within them, each date falls on each weekday, and all zones follow their
/// final rules. The irregular transitions of Morocco end in 2087.
const LAST_LISTED_YEARS: RangeInclusive<i32> = 2088..=2099;

/// The start of the year 2100, in seconds since the Unix epoch.
const LISTED_END_S: i64 = 4_102_444_800;

pub(crate) fn ticks_per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

/// Returns whether the offset of the zone with this name may change.
pub(crate) fn has_transitions(zone: &str) -> bool {
    zone != "UTC" && !zone.starts_with(['+', '-'])
}

/// Returns the instant of a local time. As in `PostgreSQL`, a skipped time has the offset before the transition, and a repeated one
/// that after it.
pub(crate) fn instant(local: NaiveDateTime, zone: Tz) -> Option<DateTime<Utc>> {
    let listed = in_listed_year(local);
    let offset = match zone.offset_from_local_datetime(&listed).latest() {
        Some(offset) => offset,
        None => zone.offset_from_utc_datetime(&listed.checked_sub_signed(TimeDelta::days(1))?),
    };
    Some(local.checked_sub_offset(offset.fix())?.and_utc())
}

/// Returns an instant with the offset that a zone has at that instant.
#[must_use]
pub fn with_offset(time: DateTime<Utc>, zone: Tz) -> DateTime<FixedOffset> {
    time.with_timezone(&zone.offset_from_utc_datetime(&in_listed_year(time.naive_utc())).fix())
}

/// Returns whether a time is later than the transitions that Arrow lists.
pub(crate) fn is_late(time: DateTime<Utc>) -> bool {
    time.timestamp() >= LISTED_END_S
}

/// Moves a late time to a listed year in which its date has the same weekday. Daylight saving rules depend only on these two.
fn in_listed_year(time: NaiveDateTime) -> NaiveDateTime {
    if !is_late(time.and_utc()) {
        return time;
    }
    let time = if (time.month(), time.day()) == (2, 29) { time - TimeDelta::days(1) } else { time };
    let mut listed = LAST_LISTED_YEARS.filter_map(|year| time.with_year(year));
    listed.find(|it| it.weekday() == time.weekday()).expect("the date falls on each weekday")
}

/// An instant after 2099 for which Arrow has the wrong offset.
pub(crate) struct LateTime {
    pub(crate) row: usize,
    /// The instant in whole seconds, with the right offset.
    pub(crate) time: DateTime<FixedOffset>,
    /// The right offset minus that of Arrow, in the unit of the array.
    pub(crate) correction: i64,
}

/// Returns the values for which Arrow has the wrong offset, in the order of their rows. Only timestamps with a zone have any.
pub(crate) fn late_times(values: &dyn Array) -> Result<Vec<LateTime>, ArrowError> {
    let (per_second, zone): (_, Tz) = match values.data_type() {
        DataType::Timestamp(unit, Some(zone)) if has_transitions(zone) => {
            (ticks_per_second(*unit), zone.parse()?)
        }
        _ => return Ok(Vec::new()),
    };
    let late = |(row, ticks): (usize, Option<i64>)| {
        let ticks = ticks.filter(|it| *it >= LISTED_END_S * per_second)?;
        let time = with_offset(DateTime::from_timestamp(ticks / per_second, 0)?, zone);
        let listed = zone.offset_from_utc_datetime(&time.naive_utc()).fix();
        let seconds = i64::from(time.offset().local_minus_utc() - listed.local_minus_utc());
        (seconds != 0).then_some(LateTime { row, time, correction: seconds * per_second })
    };
    let ticks = cast(values, &DataType::Int64)?;
    Ok(ticks.as_primitive::<Int64Type>().iter().enumerate().filter_map(late).collect())
}

/// Returns the rows whose offset has seconds, as many had before 1973.
fn early_rows(values: &dyn Array) -> Result<Vec<usize>, ArrowError> {
    const END_S: i64 = 94_694_400;
    let DataType::Timestamp(unit, Some(zone)) = values.data_type() else { return Ok(Vec::new()) };
    let (per_second, zone): (_, Tz) = (ticks_per_second(*unit), zone.parse()?);
    let has_seconds = |ticks: i64| {
        let seconds = Some(ticks.div_euclid(per_second)).filter(|it| *it < END_S)?;
        let time = DateTime::from_timestamp(seconds, 0)?.naive_utc();
        Some(zone.offset_from_utc_datetime(&time).fix().local_minus_utc() % 60 != 0)
    };
    let ticks = cast(values, &DataType::Int64)?;
    let rows = ticks.as_primitive::<Int64Type>().iter().enumerate();
    Ok(rows.filter(|it| it.1.and_then(has_seconds) == Some(true)).map(|it| it.0).collect())
}

/// Casts timestamps to text with the right offsets.
pub(crate) fn instant_texts(times: &ArrayRef) -> datafusion::common::Result<ArrayRef> {
    Ok(match format_instants(times, &FormatOptions::new())? {
        Some(texts) => Arc::new(texts),
        None => cast(times, &DataType::Utf8)?,
    })
}

/// Formats timestamps, if Arrow would print one of them with the wrong offset. Returns `None` for all other arrays.
///
/// The default format is RFC 3339, whose offsets have no seconds. It shows an instant with such an offset in UTC.
///
/// # Errors
/// Fails if the time zone is unknown, or if a timestamp is out of range.
pub fn format_instants(
    values: &dyn Array,
    options: &FormatOptions<'_>,
) -> Result<Option<StringArray>, ArrowError> {
    let DataType::Timestamp(unit, _) = values.data_type() else { return Ok(None) };
    let late = late_times(values)?.into_iter().map(|it| (it.row, it.time.offset().to_string()));
    let early =
        if options.timestamp_tz_format().is_none() { early_rows(values)? } else { Vec::new() };
    let early = early.into_iter().map(|row| (row, "+00:00".to_owned()));
    let offsets: BTreeMap<_, _> = late.chain(early).collect();
    if offsets.is_empty() {
        return Ok(None);
    }
    let formatter = ArrayFormatter::try_new(values, options)?;
    let text = |row| {
        let Some(offset) = offsets.get(&row) else { return formatter.value(row).try_to_string() };
        let fixed = DataType::Timestamp(*unit, Some(offset.as_str().into()));
        let value = cast(&values.slice(row, 1), &fixed)?;
        ArrayFormatter::try_new(&value, options)?.value(0).try_to_string()
    };
    let texts = (0..values.len()).map(|row| values.is_valid(row).then(|| text(row)).transpose());
    texts.collect::<Result<_, _>>().map(Some)
}

/// Returns whether a string begins with `YYYY-MM-DD`.
pub(crate) fn starts_with_date(text: &[u8]) -> bool {
    matches!(text, [_, _, _, _, b'-', _, _, b'-', _, _, ..])
}

/// Returns a date or a timestamp in the form of RFC 3339. The time zone, if any, is copied without a check.
pub(crate) fn to_rfc_3339(text: &str) -> Option<String> {
    let mut rest = text.trim_ascii();
    if rest.eq_ignore_ascii_case("epoch") {
        return Some("1970-01-01T00:00:00Z".to_owned());
    }
    let separator = char::from(*rest.as_bytes().get(4).filter(|it| b"-/".contains(it))?);
    let year = rest[..4].parse::<u16>().ok()?;
    rest = &rest[4..];
    let (month, day) = (field(&mut rest, &[separator])?, field(&mut rest, &[separator])?);
    let date = NaiveDate::from_ymd_opt(year.into(), month, day)?;
    if rest.is_empty() {
        return Some(date.to_string());
    }
    let hour = field(&mut rest, &['T', 't', ' '])?;
    let minute = field(&mut rest, &[':']).unwrap_or(0);
    let second = field(&mut rest, &[':']).unwrap_or(0);
    let time = match (hour, minute, second) {
        (24, 0, 0) => date.and_time(NaiveTime::MIN) + TimeDelta::days(1),
        _ => date.and_hms_opt(hour, minute, second)?,
    };
    // A point needs no digits, and an offset may have zero seconds.
    let is_fraction = |it: &&str| it.starts_with(|it: char| it.is_ascii_digit());
    rest = rest.strip_prefix('.').filter(|it| !is_fraction(it)).unwrap_or(rest);
    rest = rest.strip_suffix(":00").filter(|it| it.contains(':')).unwrap_or(rest);
    rest = without_zone_name(rest);
    // Python's logging and Log4j put a comma before the fraction, which ISO 8601 allows.
    let (point, rest) =
        rest.strip_prefix(',').filter(is_fraction).map_or(("", rest), |it| (".", it));
    Some(format!("{}{point}{rest}", time.format("%Y-%m-%dT%H:%M:%S")))
}

/// Removes what Go and Java write after an offset, as in `-0800 PST m=+0.001` and `+01:00[Europe/Paris]`. Other text stays, because it may be a message.
fn without_zone_name(text: &str) -> &str {
    let is_name = |it: &str| it.contains('/') && !it.contains(' ') || it == "UTC";
    if let Some((time, name)) = text.strip_suffix(']').and_then(|it| it.rsplit_once('[')) {
        return if is_name(name) && time.contains(['+', '-', 'Z']) { time } else { text };
    }
    let rest =
        text.rsplit_once(" m=").filter(|it| it.1.parse::<f64>().is_ok()).map_or(text, |it| it.0);
    let is_offset = |it: &str| it.starts_with(['+', '-']) && it.parse::<i16>().is_ok();
    let is_abbreviation = |it: &str| {
        matches!(
            it.as_bytes(),
            b"UTC" | b"MSK" | [b'A'..=b'Z', _, b'T'] | [b'A'..=b'Z', _, b'S' | b'D', b'T']
        ) || is_offset(it)
    };
    match rest.rsplit_once(' ') {
        Some((time, name))
            if is_abbreviation(name) && time.rsplit_once(' ').is_some_and(|it| is_offset(it.1)) =>
        {
            time
        }
        _ => text,
    }
}

/// Removes the zeros at the end of a time's fraction, and the minutes and seconds of its UTC offset if they are zero.
pub fn shorten_time(text: &mut String) {
    let offset = text.rfind(['+', '-']).filter(|at| text[..*at].contains(':'));
    let offset = offset.unwrap_or(text.len());
    text.truncate(offset + text[offset..].trim_end_matches(":00").len());
    if text.contains('.') {
        text.drain(text[..offset].trim_end_matches('0').len()..offset);
    }
}

/// Removes separators and a number of one or two digits from the start of `rest`.
fn field(rest: &mut &str, separators: &[char]) -> Option<u32> {
    let number = rest.strip_prefix(separators)?.trim_start_matches(' ');
    let len = number.bytes().take_while(u8::is_ascii_digit).count();
    let value = number[..len].parse().ok().filter(|_| len <= 2)?;
    *rest = &number[len..];
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_late_date_has_a_listed_year() {
        let first = NaiveDate::from_ymd_opt(2100, 1, 1).unwrap();
        for date in first.iter_days().take(366 * 28) {
            assert!(LAST_LISTED_YEARS.contains(&in_listed_year(date.into()).year()), "{date}");
        }
    }

    #[test]
    fn short_forms_are_completed() {
        for (text, expected) in [
            ("2026/3/1", Some("2026-03-01")),
            (" 2026-03-01  9:30 ", Some("2026-03-01T09:30:00")),
            ("2026-03-01T09+01:00:00", Some("2026-03-01T09:00:00+01:00")),
            ("2026-02-28 24:00:00.Z", Some("2026-03-01T00:00:00Z")),
            ("2026-3-1 09:30:01.25", Some("2026-03-01T09:30:01.25")),
            ("2026-03-01 09:30:01,250", Some("2026-03-01T09:30:01.250")),
            ("Epoch", Some("1970-01-01T00:00:00Z")),
            ("2026-02-30", None),
            ("2026-03/01", None),
            ("2026-03-01 100", None),
            ("202é-03-01", None),
        ] {
            assert_eq!(to_rfc_3339(text).as_deref(), expected, "{text}");
        }
    }
}
