//! The text of dates, times, timestamps and intervals.

use std::fmt::Write;

use arrow_buffer::IntervalMonthDayNano;

use super::{Civil, DAY_US, SECOND_US, Zone, is_finite};
use crate::{Datum, Environment, Type};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Sql,
    Iso,
    Rfc3339,
}

/// Writes a value that is not null as `PostgreSQL` does.
pub fn write(sql_type: &Type, value: &Datum<'_>, environment: &Environment, out: &mut String) {
    styled(sql_type, value, environment.zone, Style::Sql, out);
}

/// Writes a value that is not null as `to_json` does, with a `T` and the minutes of the offset.
///
/// With `utc_as_z`, the text follows RFC 3339. Its offsets have no seconds, so an instant with such an offset is shown in UTC.
pub fn write_iso(
    sql_type: &Type,
    value: &Datum<'_>,
    environment: &Environment,
    utc_as_z: bool,
    out: &mut String,
) {
    styled(
        sql_type,
        value,
        environment.zone,
        if utc_as_z { Style::Rfc3339 } else { Style::Iso },
        out,
    );
}

fn styled(sql_type: &Type, value: &Datum<'_>, zone: Zone, style: Style, out: &mut String) {
    let (time_us, rest_ns) = match sql_type {
        Type::Interval => return interval(value.interval(), out),
        Type::Time => return clock(value.int().saturating_mul(1000), out),
        Type::Date if value.int() > i32::MIN.into() && value.int() < i32::MAX.into() => {
            let era = date(value.int(), out);
            return out.push_str(era);
        }
        Type::Nanoseconds { .. } => (value.int().div_euclid(1000), value.int().rem_euclid(1000)),
        Type::Timestamp | Type::TimestampTz if is_finite(value.int()) => (value.int(), 0),
        _ => return out.push_str(if value.int() < 0 { "-infinity" } else { "infinity" }),
    };
    let has_zone = matches!(sql_type, Type::TimestampTz | Type::Nanoseconds { has_zone: true });
    let east = if has_zone { zone.offset_us(time_us) } else { 0 };
    let east = if style == Style::Rfc3339 && east % (60 * SECOND_US) != 0 { 0 } else { east };
    let local = time_us.saturating_add(east);
    let era = date(local.div_euclid(DAY_US), out);
    out.push(if style == Style::Sql { ' ' } else { 'T' });
    clock(local.rem_euclid(DAY_US) * 1000 + rest_ns, out);
    if has_zone && east == 0 && style == Style::Rfc3339 {
        out.push('Z');
    } else if has_zone {
        offset(east, style != Style::Sql, out);
    }
    out.push_str(era);
}

/// Writes a number with at least two digits. This is several times as fast as a format string.
fn pair(number: u64, out: &mut String) {
    match u8::try_from(number) {
        Ok(small @ ..100) => out.extend([b'0' + small / 10, b'0' + small % 10].map(char::from)),
        _ => out.push_str(&number.to_string()),
    }
}

/// Writes a date, and returns the suffix of its era.
fn date(days: i64, out: &mut String) -> &'static str {
    let Civil { year, month, day } = Civil::of_days(days);
    let shown = (if year > 0 { year } else { 1 - year }).unsigned_abs();
    pair(shown / 100, out);
    pair(shown % 100, out);
    for field in [month, day] {
        out.push('-');
        pair(field.unsigned_abs(), out);
    }
    if year > 0 { "" } else { " BC" }
}

/// Writes the magnitude of a time as `HH:MM:SS`, with a fraction if it has one.
fn clock(time_ns: i64, out: &mut String) {
    let (seconds, fraction) =
        (time_ns.unsigned_abs() / 1_000_000_000, time_ns.unsigned_abs() % 1_000_000_000);
    pair(seconds / 3600, out);
    for field in [seconds / 60 % 60, seconds % 60] {
        out.push(':');
        pair(field, out);
    }
    if fraction != 0 {
        out.push('.');
        for step in [100_000_000, 1_000_000, 10_000, 100, 1] {
            pair(fraction * 10 / step % 100, out);
        }
        out.truncate(out.trim_end_matches('0').len());
    }
}

pub(super) fn offset(east_us: i64, needs_minutes: bool, out: &mut String) {
    let seconds = (east_us / SECOND_US).unsigned_abs();
    out.push(if east_us < 0 { '-' } else { '+' });
    pair(seconds / 3600, out);
    for (field, is_shown) in [
        (seconds / 60 % 60, needs_minutes || !seconds.is_multiple_of(3600)),
        (seconds % 60, !seconds.is_multiple_of(60)),
    ] {
        if is_shown {
            out.push(':');
            pair(field, out);
        }
    }
}

/// Writes the interval style `postgres`, in which a positive field has a sign after a negative one.
fn interval(
    IntervalMonthDayNano { months, days, nanoseconds }: IntervalMonthDayNano,
    out: &mut String,
) {
    let (mut space, mut plus) = ("", "");
    for (number, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if number != 0 {
            let (sign, plural) =
                (if number > 0 { plus } else { "" }, if number == 1 { "" } else { "s" });
            write!(out, "{space}{sign}{number} {unit}{plural}").expect("a string accepts all text");
            (space, plus) = (" ", if number < 0 { "+" } else { "" });
        }
    }
    if nanoseconds != 0 || space.is_empty() {
        out.extend([space, if nanoseconds < 0 { "-" } else { plus }]);
        clock(nanoseconds, out);
    }
}
