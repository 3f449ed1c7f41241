//! Parses the ISO 8601 forms of temporal values, in basic and extended format.
//!
//! The private functions return `None` for a syntax error and `Some(Err(_))` for a field that is
//! out of range, so that the error can name the field.

use super::calendar::{Date, LocalTime};
use super::duration::{Duration, DurationSum, DurationUnit};
use super::zone::{DateTime, Offset, Zone};
use super::{InstantKind, Result, Temporal, TemporalError, in_range};

/// Parses an instant. `now_ns` selects the offset of a time that names a region.
pub(super) fn instant(kind: InstantKind, text: &str, now_ns: i64) -> Result<Temporal> {
    let invalid = || TemporalError::InvalidText { type_name: kind.name(), text: text.into() };
    let (rest, region) = match text.strip_suffix(']').and_then(|it| it.split_once('[')) {
        Some((rest, name)) if kind.has_zone() => (rest, Some(zone(name)?)),
        _ => (text, None),
    };
    let (day, clock) = match rest.split_once('T') {
        _ if !kind.has_date() => (None, Some(rest.strip_prefix('T').unwrap_or(rest))),
        Some((day, clock)) if kind.has_time() => (Some(day), Some(clock)),
        _ => (Some(rest), None),
    };
    let day = day.map_or(Some(Ok(Date::EPOCH)), date).ok_or_else(invalid)??;
    let clock = clock.unwrap_or("00");
    let (clock, given) = match clock.find(['Z', 'z', '+', '-']) {
        Some(at) if kind.has_zone() => {
            (&clock[..at], Some(offset(&clock[at..]).ok_or_else(invalid)??))
        }
        _ => (clock, None),
    };
    let time = LocalTime::new(time_fields(clock).ok_or_else(invalid)?)?;
    let zone = region.or(given.map(Zone::Fixed)).unwrap_or(Zone::UTC);
    let zone = if kind.has_date() { zone } else { zone.fixed_at(now_ns)? };
    let value = DateTime::from_local(day, time, zone, given)?;
    if given.is_some_and(|given| given != value.offset || time != value.time) {
        return Err(TemporalError::OffsetMismatch { text: text.into() });
    }
    Ok(kind.narrow(value))
}

/// Parses an offset or the name of a region, in which spaces may replace underscores.
pub(super) fn zone(text: &str) -> Result<Zone> {
    if let Some(offset) = offset(text) {
        return offset.map(Zone::Fixed);
    }
    let region = text.replace(' ', "_").parse();
    region.map(Zone::Region).map_err(|_| TemporalError::UnknownZone { name: text.into() })
}

/// Parses a duration with designators (`P1Y2.5D`) or in date-time form (`P0001-00-02T12:00`).
pub(super) fn duration(text: &str) -> Result<Duration> {
    let invalid = || TemporalError::InvalidText { type_name: "Duration", text: text.into() };
    let upper = text.to_ascii_uppercase();
    let body = unsigned(&upper).strip_prefix('P').ok_or_else(invalid)?;
    if body.is_empty() || body.ends_with('T') {
        return Err(invalid());
    }
    let (day, clock) = body.split_once('T').unwrap_or((body, ""));
    let mut sum = DurationSum::default();
    if body.ends_with(|it: char| it.is_ascii_digit()) {
        add_date_time(&mut sum, day, clock).ok_or_else(invalid)??;
    } else {
        let units = [('Y', "year"), ('M', "month"), ('W', "week"), ('D', "day")];
        add_designated(&mut sum, day, &units).ok_or_else(invalid)??;
        let units = [('H', "hour"), ('M', "minute"), ('S', "second")];
        add_designated(&mut sum, clock, &units).ok_or_else(invalid)??;
    }
    if text.starts_with('-') { sum.finish()?.multiply(-1.0) } else { sum.finish() }
}

fn add_designated(
    sum: &mut DurationSum,
    mut text: &str,
    units: &[(char, &str)],
) -> Option<Result<()>> {
    for (designator, unit) in units {
        let Some((amount, rest)) = text.split_once(*designator) else { continue };
        if !unsigned(amount).splitn(2, ['.', ',']).all(is_digits) {
            return None;
        }
        if let Err(error) = sum.add_decimal(DurationUnit::find(unit)?, amount) {
            return Some(Err(error));
        }
        text = rest;
    }
    text.is_empty().then_some(Ok(()))
}

fn add_date_time(sum: &mut DurationSum, day: &str, clock: &str) -> Option<Result<()>> {
    let (year, rest) = if day.is_empty() { ("0", "00") } else { day.split_at_checked(4)? };
    let [month, day] = pairs(rest.strip_prefix('-').unwrap_or(rest), '-', 0)?;
    let [hour, minute, second, nanos] = if clock.is_empty() { [0; 4] } else { time_fields(clock)? };
    // ISO 8601 limits the fields of this form to their carry-over points.
    let fields = [
        ("year", number(year)?, 9999),
        ("month", month, 12),
        ("day", day, 31),
        ("hour", hour, 24),
        ("minute", minute, 60),
        ("second", second, 60),
        ("nanosecond", nanos, i64::MAX),
    ];
    Some(fields.into_iter().try_for_each(|(name, amount, max)| {
        let unit = DurationUnit::find(name).expect("the names above are units");
        sum.add(unit, i128::from(in_range(name, amount, 0, max)?) * unit.nanos())
    }))
}

fn date(text: &str) -> Option<Result<Date>> {
    // A year has four digits unless it has a sign, and then it extends to the first non-digit.
    let digits = unsigned(text);
    let (year, rest) = digits.split_at_checked(if digits.len() == text.len() {
        4
    } else {
        digits.bytes().take_while(u8::is_ascii_digit).count()
    })?;
    let year = number(year)? * if text.starts_with('-') { -1 } else { 1 };
    if rest.is_empty() {
        return Some(Date::from_ordinal(year, 1));
    }
    let body = rest.strip_prefix('-').unwrap_or(rest);
    let period_and_day = |text: &str, width: usize| match text.split_once('-') {
        Some((period, day)) if period.len() <= width && day.len() <= 2 => {
            Some((number(period)?, number(day)?))
        }
        None if text.len() <= width => Some((number(text)?, 1)),
        None if text.len() <= width + 2 => {
            Some((number(text.get(..width)?)?, number(text.get(width..)?)?))
        }
        _ => None,
    };
    if let Some(body) = body.strip_prefix('W') {
        period_and_day(body, 2).map(|(week, day)| Date::from_week(year, week, day))
    } else if let Some(body) = body.strip_prefix('Q') {
        period_and_day(body, 1).map(|(quarter, day)| Date::from_quarter(year, quarter, day))
    } else if body.len() == 3 && is_digits(body) {
        Some(Date::from_ordinal(year, number(body)?))
    } else if rest.len() > 1 {
        period_and_day(body, 2).map(|(month, day)| Date::from_calendar(year, month, day))
    } else {
        None
    }
}

/// Returns the hour, the minute, the second and the nanosecond, without checking their ranges.
fn time_fields(text: &str) -> Option<[i64; 4]> {
    let (text, fraction) =
        text.split_once(['.', ',']).map_or((text, None), |it| (it.0, Some(it.1)));
    let [hour, minute, second] = pairs(text, ':', -1)?;
    let nanos = match fraction {
        None => 0,
        Some(digits) if second >= 0 && (1..=9).contains(&digits.len()) => {
            number(&format!("{digits:0<9}"))?
        }
        Some(_) => return None,
    };
    Some([hour, minute.max(0), second.max(0), nanos])
}

fn offset(text: &str) -> Option<Result<Offset>> {
    let (sign, digits) = match text.split_at_checked(1)? {
        ("Z" | "z", "") => return Some(Ok(Offset::UTC)),
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };
    let [hours, minutes, seconds] = pairs(digits, ':', 0)?;
    (minutes < 60 && seconds < 60)
        .then(|| Offset::from_seconds(sign * (3600 * hours + 60 * minutes + seconds)))
}

/// Parses one to `N` two-digit numbers, which may have one digit if they are separated.
fn pairs<const N: usize>(text: &str, separator: char, missing: i64) -> Option<[i64; N]> {
    let parts: Vec<&str> = if text.contains(separator) || text.len() < 2 {
        text.splitn(N, separator).collect()
    } else {
        (0..text.len()).step_by(2).map(|at| text.get(at..at + 2)).collect::<Option<_>>()?
    };
    let mut numbers = [missing; N];
    for (index, part) in parts.into_iter().enumerate() {
        *numbers.get_mut(index)? = number(part).filter(|_| part.len() <= 2)?;
    }
    Some(numbers)
}

fn unsigned(text: &str) -> &str {
    text.strip_prefix(['+', '-']).unwrap_or(text)
}

fn number(text: &str) -> Option<i64> {
    // The caller reports the whole text, so the reason is not needed.
    text.parse().ok().filter(|_| is_digits(text))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}
