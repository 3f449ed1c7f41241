//! Reads the forms of dates and timestamps that Arrow's parser rejects, such as `2026-03-01 9:30` and `2026/3/1`, and the local
//! times that it rejects.

use chrono::{
    DateTime, NaiveDate, NaiveDateTime, NaiveTime, Offset as _, TimeDelta, TimeZone as _, Utc,
};
use datafusion::arrow::array::timezone::Tz;

/// Returns whether the offset of the zone with this name may change.
pub(crate) fn has_transitions(zone: &str) -> bool {
    zone != "UTC" && !zone.starts_with(['+', '-'])
}

/// Returns the instant of a local time. As in `PostgreSQL`, a skipped time has the offset before the transition, and a repeated one
/// that after it.
pub(crate) fn instant(local: NaiveDateTime, zone: Tz) -> Option<DateTime<Utc>> {
    if let Some(time) = zone.from_local_datetime(&local).latest() {
        return Some(time.to_utc());
    }
    let before = zone.offset_from_utc_datetime(&local.checked_sub_signed(TimeDelta::days(1))?);
    Some(local.checked_sub_offset(before.fix())?.and_utc())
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
    Some(format!("{}{rest}", time.format("%Y-%m-%dT%H:%M:%S")))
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
    fn short_forms_are_completed() {
        for (text, expected) in [
            ("2026/3/1", Some("2026-03-01")),
            (" 2026-03-01  9:30 ", Some("2026-03-01T09:30:00")),
            ("2026-03-01T09+01:00:00", Some("2026-03-01T09:00:00+01:00")),
            ("2026-02-28 24:00:00.Z", Some("2026-03-01T00:00:00Z")),
            ("2026-3-1 09:30:01.25", Some("2026-03-01T09:30:01.25")),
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
