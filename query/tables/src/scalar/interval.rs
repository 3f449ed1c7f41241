//! Intervals, which have months, days and a time that are added to a timestamp in this order.

use datafusion::arrow::datatypes::IntervalMonthDayNano as Interval;
pub(crate) use pyralog_engine::unit_name;
use pyralog_engine::{IntervalError, parse_interval};

use super::calendar::{DAY_US, HOUR_US, extract_from_time, out_of_range};
use super::decimal::Decimal;
use crate::column_type::ColumnType;
use crate::error::{Result, fail};

pub(crate) fn new(months: i64, days: i64, time_us: i64) -> Result<Interval> {
    match (months.try_into(), days.try_into(), time_us.checked_mul(1000)) {
        (Ok(months), Ok(days), Some(nanoseconds)) => Ok(Interval::new(months, days, nanoseconds)),
        _ => Err(out_of_range()),
    }
}

/// Returns the interval of whole days and a rest that has this length.
pub(crate) fn between(length_us: i64) -> Result<Interval> {
    new(0, length_us / DAY_US, length_us % DAY_US)
}

/// Parses an interval, and rounds its time to microseconds.
pub(crate) fn parse(text: &str) -> Result<Interval> {
    let parsed = parse_interval(text).map_err(|error| match error {
        IntervalError::Syntax => ColumnType::Interval.invalid(text),
        IntervalError::Clock => out_of_range().with_sqlstate("22015"),
        IntervalError::Range => out_of_range(),
    })?;
    let (micros, rest) = (parsed.nanoseconds.div_euclid(1000), parsed.nanoseconds.rem_euclid(1000));
    // A tie goes to the even microsecond.
    new(parsed.months.into(), parsed.days.into(), micros + i64::from(rest + (micros & 1) > 500))
}

/// Multiplies or divides each part. The fraction of a month goes to the days, and that of a day to the time.
pub(crate) fn scale(interval: Interval, scaled: impl Fn(f64) -> f64) -> Result<Interval> {
    if !scaled(1.0).is_finite() {
        return Err(fail("22008", "an interval cannot be infinite"));
    }
    pyralog_engine::scale_interval(interval, scaled).ok_or_else(super::calendar::out_of_range)
}

/// Returns a field of `extract`.
pub(crate) fn extract(interval: Interval, unit: &str) -> Result<Decimal> {
    let (years, months) = (interval.months / 12, interval.months % 12);
    let number = match unit {
        "epoch" => {
            // A year has 365.25 days.
            let hours = i128::from(years) * 8766
                + (i128::from(months) * 30 + i128::from(interval.days)) * 24;
            return Ok(Decimal::new(
                hours * i128::from(HOUR_US) + i128::from(interval.nanoseconds / 1000),
                6,
            ));
        }
        "day" => interval.days,
        "month" => months,
        "year" => years,
        _ => return extract_from_time(interval.nanoseconds / 1000, unit),
    };
    Ok(Decimal::new(number, 0))
}
