//! Dates, times, timestamps and intervals, in the calendar and the date style (`ISO, MDY`) of `PostgreSQL`.
//!
//! A *local time* counts microseconds since 1970 on a wall clock, and an *instant* counts them in UTC. A [`Zone`] converts between the
//! two. In UTC they are equal, so the functions for instants also serve local times.

mod calendar;
mod input;
mod interval;
mod interval_input;
mod output;
mod strings;
#[cfg(test)]
mod tests;
mod tokens;
mod unit;
mod zone;

pub use calendar::{
    Civil, MONTHS, WEEKDAYS, checked_date, checked_timestamp, is_finite, midnight, weekday,
};
pub use interval::{
    IntervalFields, add_interval, age, canonical_interval, interval_length, interval_of_length,
    new_interval, scale_interval,
};
pub use output::{write, write_iso};
pub use strings::{InstantReader, is_timestamp, text_instant};
pub use unit::Unit;
pub use zone::Zone;

use crate::{Datum, Declared, Environment, Error, Modifier, Result, Type};

/// The microseconds of a second.
pub const SECOND_US: i64 = 1_000_000;
/// The microseconds of a minute.
pub const MINUTE_US: i64 = 60 * SECOND_US;
/// The microseconds of an hour.
pub const HOUR_US: i64 = 60 * MINUTE_US;
/// The microseconds of a day without a change of the offset.
pub const DAY_US: i64 = 24 * HOUR_US;
/// The start of the year 2000, from which `PostgreSQL` counts.
pub const YEAR_2000_US: i64 = 946_684_800 * SECOND_US;

/// Reads a date, a time, a timestamp or an interval.
///
/// # Errors
/// Fails if the text is invalid or out of range.
pub fn parse(declared: &Declared, text: &str, environment: &Environment) -> Result<Datum<'static>> {
    let to = &declared.sql_type;
    let parsed = match (to, declared.modifier) {
        (Type::Interval, Modifier::Interval(fields, _)) => {
            interval_input::parse(text, fields).map(Datum::from)
        }
        (Type::Interval, _) => interval_input::parse(text, None).map(Datum::from),
        _ => input::parse(to, text, environment).map(Datum::from),
    };
    restrict(parsed.map_err(|problem| problem.explain(to, text))?, declared)
}

/// Converts between the types of this module, and applies the modifier.
///
/// # Errors
/// Fails if the result is out of range, or if there is no such cast.
pub fn cast(
    value: &Datum<'_>,
    from: &Type,
    to: &Declared,
    environment: &Environment,
) -> Result<Datum<'static>> {
    let (zone, target) = (environment.zone, &to.sql_type);
    let converted = match (from, target) {
        _ if value.is_null() => return Ok(Datum::Null),
        _ if from == target => value.clone().into_owned(),
        (Type::Nanoseconds { has_zone }, _) => {
            let (micros, rest) =
                (value.int().div_euclid(1000).into(), value.int().rem_euclid(1000));
            let converted = cast(&micros, &timestamp_type(*has_zone), to, environment)?;
            let Type::Nanoseconds { .. } = target else { return Ok(converted) };
            converted.int().checked_add(rest).ok_or_else(|| out_of_range("timestamp"))?.into()
        }
        (_, Type::Nanoseconds { has_zone }) => {
            let micros = cast(value, from, &timestamp_type(*has_zone).into(), environment)?.int();
            micros.checked_mul(1000).ok_or_else(|| out_of_range("timestamp"))?.into()
        }
        (Type::Time, Type::Interval) => new_interval(0, 0, value.int())?.into(),
        (Type::Interval, Type::Time) => {
            (value.interval().nanoseconds / 1000).rem_euclid(DAY_US).into()
        }
        (
            Type::Date | Type::Timestamp | Type::TimestampTz,
            Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz,
        ) => {
            let local = match from {
                Type::Date => midnight(value.int())?,
                Type::TimestampTz => zone.local(value.int())?,
                _ => value.int(),
            };
            match target {
                Type::Date if is_finite(local) => local.div_euclid(DAY_US).into(),
                Type::Date => local.clamp(i32::MIN.into(), i32::MAX.into()).into(),
                Type::Time => is_finite(local).then(|| local.rem_euclid(DAY_US)).into(),
                Type::TimestampTz => zone.instant(local)?.into(),
                _ if is_finite(local) => checked_timestamp(Some(local))?.into(),
                _ => local.into(),
            }
        }
        _ => return Err(Error::new("42846", format!("cannot cast type {from} to {target}"))),
    };
    restrict(converted, to)
}

/// Returns the error for a result that a type, such as `timestamp`, cannot hold.
#[must_use]
#[cold]
pub fn out_of_range(type_name: &str) -> Error {
    Error::new("22008", format!("{type_name} out of range"))
}

/// Rounds microseconds to a whole number, with a tie to the even one. Returns `None` if it is out of range or NaN.
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
pub fn whole(number: f64) -> Option<i64> {
    (number.abs() < 2_f64.powi(63)).then(|| number.round_ties_even() as i64)
}

/// Returns the float that is nearest to an integer.
#[must_use]
#[expect(
    clippy::cast_precision_loss,
    reason = "the callers compute with floats, as PostgreSQL does"
)]
pub fn nearest_float(number: i64) -> f64 {
    number as f64
}

fn timestamp_type(has_zone: bool) -> Type {
    if has_zone { Type::TimestampTz } else { Type::Timestamp }
}

fn restrict(value: Datum<'static>, declared: &Declared) -> Result<Datum<'static>> {
    Ok(match (&value, declared.modifier, &declared.sql_type) {
        (Datum::Interval(it), Modifier::Interval(fields, places), _) => {
            interval::restrict(*it, fields, places)?.into()
        }
        (Datum::Interval(it), Modifier::Seconds(places), _) => {
            interval::restrict(*it, None, Some(places))?.into()
        }
        (Datum::Int(it), Modifier::Seconds(places), Type::Time) => {
            round_seconds(*it, places).into()
        }
        (Datum::Int(it), Modifier::Seconds(places), Type::Timestamp | Type::TimestampTz)
            if is_finite(*it) =>
        {
            // A tie is rounded away from the year 2000.
            checked_timestamp(
                round_seconds(it.saturating_sub(YEAR_2000_US), places).checked_add(YEAR_2000_US),
            )?
            .into()
        }
        _ => value,
    })
}

/// Rounds microseconds to decimal places of a second, with a tie away from zero.
fn round_seconds(time_us: i64, places: u8) -> i64 {
    let step = 10_i64.pow(6_u32.saturating_sub(places.into()));
    time_us.saturating_add(step / 2 * time_us.signum()) / step * step
}
