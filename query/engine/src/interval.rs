//! The length of an interval, in which a month has 30 days and a day 24 hours.

use datafusion::arrow::datatypes::IntervalMonthDayNano;

const DAY_NS: i128 = 86_400_000_000_000;

/// Returns the length of an interval in nanoseconds, by which SQL compares it.
#[must_use]
pub fn interval_length(interval: IntervalMonthDayNano) -> i128 {
    (i128::from(interval.months) * 30 + i128::from(interval.days)) * DAY_NS
        + i128::from(interval.nanoseconds)
}

/// Returns the interval that has this length, and these months and days. A time that is out of range saturates.
#[must_use]
pub fn interval_of_length(length: i128, months: i32, days: i32) -> IntervalMonthDayNano {
    let time = length - interval_length(IntervalMonthDayNano::new(months, days, 0));
    IntervalMonthDayNano::new(months, days, time.try_into().unwrap_or(i64::MAX))
}

/// Returns the interval of this length that has as many months, and then days, as possible.
#[must_use]
pub fn canonical_interval(length: i128) -> IntervalMonthDayNano {
    let fit = |it: i128| i32::try_from(it).unwrap_or(if it < 0 { i32::MIN } else { i32::MAX });
    let days = length.div_euclid(DAY_NS);
    let months = fit(days.div_euclid(30));
    interval_of_length(length, months, fit(days - 30 * i128::from(months)))
}
