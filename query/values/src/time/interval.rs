//! Intervals, whose months, days and time are added to a timestamp in this order. For its length, a month has 30 days of 24 hours.

use arrow_buffer::IntervalMonthDayNano as Interval;
use serde::{Deserialize, Serialize};

use super::{
    Civil, DAY_US, Unit, Zone, checked_timestamp, is_finite, nearest_float, out_of_range,
    round_seconds, whole,
};
use crate::Result;

const DAY_NS: i128 = 86_400_000_000_000;

/// The fields to which the declaration of an interval restricts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants are the keywords of SQL")]
pub enum IntervalFields {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    YearToMonth,
    DayToHour,
    DayToMinute,
    DayToSecond,
    HourToMinute,
    HourToSecond,
    MinuteToSecond,
}

impl IntervalFields {
    /// Returns the least significant field.
    pub(super) fn last(self) -> Unit {
        match self {
            Self::Year => Unit::Year,
            Self::Month | Self::YearToMonth => Unit::Month,
            Self::Day => Unit::Day,
            Self::Hour | Self::DayToHour => Unit::Hour,
            Self::Minute | Self::DayToMinute | Self::HourToMinute => Unit::Minute,
            Self::Second | Self::DayToSecond | Self::HourToSecond | Self::MinuteToSecond => {
                Unit::Second
            }
        }
    }
}

/// Creates an interval.
///
/// # Errors
/// Fails if a field is out of range. The time can have 292 years.
pub fn new_interval(months: i64, days: i64, time_us: i64) -> Result<Interval> {
    match (months.try_into(), days.try_into(), time_us.checked_mul(1000)) {
        (Ok(months), Ok(days), Some(nanoseconds)) => Ok(Interval::new(months, days, nanoseconds)),
        _ => Err(out_of_range("interval")),
    }
}

/// Returns the length of an interval in nanoseconds, by which SQL compares it.
#[must_use]
pub fn interval_length(interval: Interval) -> i128 {
    (i128::from(interval.months) * 30 + i128::from(interval.days)) * DAY_NS
        + i128::from(interval.nanoseconds)
}

/// Returns the interval that has this length, and these months and days. A time that is out of range saturates.
#[must_use]
pub fn interval_of_length(length: i128, months: i32, days: i32) -> Interval {
    let time = length - interval_length(Interval::new(months, days, 0));
    Interval::new(
        months,
        days,
        time.try_into().unwrap_or(if time < 0 { i64::MIN } else { i64::MAX }),
    )
}

/// Returns the interval of this length that has as many months, and then days, as possible.
#[must_use]
pub fn canonical_interval(length: i128) -> Interval {
    let fit = |it: i128| i32::try_from(it).unwrap_or(if it < 0 { i32::MIN } else { i32::MAX });
    let days = length.div_euclid(DAY_NS);
    let months = fit(days.div_euclid(30));
    interval_of_length(length, months, fit(days - 30 * i128::from(months)))
}

/// Adds the months and the days of an interval on the wall clock, and then its time.
///
/// # Errors
/// Fails if the result is out of range.
#[inline]
pub fn add_interval(mut instant: i64, interval: Interval, zone: Zone) -> Result<i64> {
    if !is_finite(instant) {
        return Ok(instant);
    }
    let moved = |instant, to: &dyn Fn(i64) -> i64| {
        let local = zone.local(instant)?;
        let start = to(local.div_euclid(DAY_US)).checked_mul(DAY_US);
        zone.instant(checked_timestamp(
            start.and_then(|it| it.checked_add(local.rem_euclid(DAY_US))),
        )?)
    };
    if interval.months != 0 {
        instant =
            moved(instant, &|days| Civil::of_days(days).add_months(interval.months.into()).days())?;
    }
    if interval.days != 0 {
        instant = moved(instant, &|days| days + i64::from(interval.days))?;
    }
    checked_timestamp(instant.checked_add(interval.nanoseconds / 1000))
}

/// Subtracts the fields of two instants. A negative number of days borrows the length of the earlier instant's month.
///
/// # Errors
/// Fails for an infinity.
pub fn age(end: i64, start: i64, zone: Zone) -> Result<Interval> {
    if !is_finite(end) || !is_finite(start) {
        return Err(out_of_range("timestamp"));
    }
    let sign = if end < start { -1 } else { 1 };
    let (later, earlier) = (zone.local(end.max(start))?, zone.local(end.min(start))?);
    let [to, from] = [later, earlier].map(|it| Civil::of_days(it.div_euclid(DAY_US)));
    let time = later.rem_euclid(DAY_US) - earlier.rem_euclid(DAY_US);
    let (mut months, mut days) =
        (to.months() - from.months(), to.day - from.day + time.div_euclid(DAY_US));
    if days < 0 {
        (months, days) = (months - 1, days + from.month_length());
    }
    new_interval(sign * months, sign * days, sign * time.rem_euclid(DAY_US))
}

/// Multiplies or divides each field. The fraction of a month goes to the days, and that of a day to the time.
///
/// # Errors
/// Fails if the result is out of range.
pub fn scale_interval(interval: Interval, scaled: impl Fn(f64) -> f64) -> Result<Interval> {
    // Rounding to six places keeps a third of three days from falling short of a day.
    let rounded = |it: f64| (it * 1e6).round_ties_even() / 1e6;
    let (months, days) = (scaled(interval.months.into()), scaled(interval.days.into()));
    let month_days = rounded(months.fract() * 30.0);
    let seconds = rounded((days.fract() + month_days - month_days.trunc()) * 86_400.0);
    let time_us = scaled(nearest_float(interval.nanoseconds / 1000)) + seconds % 86_400.0 * 1e6;
    let days = days.trunc() + month_days.trunc() + (seconds / 86_400.0).trunc();
    match [months.trunc(), days, time_us].map(whole) {
        [Some(months), Some(days), Some(time_us)] => new_interval(months, days, time_us),
        _ => Err(out_of_range("interval")),
    }
}

pub(super) fn restrict(
    mut interval: Interval,
    fields: Option<IntervalFields>,
    places: Option<u8>,
) -> Result<Interval> {
    if let Some(unit) = fields.map(IntervalFields::last).filter(|it| *it != Unit::Second) {
        interval = unit.truncate_interval(interval)?;
    }
    let Some(places) = places else { return Ok(interval) };
    new_interval(
        interval.months.into(),
        interval.days.into(),
        round_seconds(interval.nanoseconds / 1000, places),
    )
}
