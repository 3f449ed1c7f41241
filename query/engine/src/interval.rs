//! The text and the length of an interval. For its length, a month has 30 days and a day 24 hours.

mod text;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{
    DurationNanosecondType, IntervalMonthDayNano, IntervalMonthDayNanoType,
};
use datafusion::common::{Result, exec_datafusion_err};

pub(crate) use text::parse_interval_to;
pub use text::{IntervalError, parse_interval, unit_name};

pub(crate) const DAY_NS: i128 = 86_400_000_000_000;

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

/// Converts intervals to durations, because the Parquet writer supports only those. Returns other values unchanged.
///
/// # Errors
/// Fails if an interval has months, or is longer than 292 years.
pub fn intervals_as_durations(values: &ArrayRef) -> Result<ArrayRef> {
    let Some(intervals) = values.as_primitive_opt::<IntervalMonthDayNanoType>() else {
        return Ok(Arc::clone(values));
    };
    Ok(Arc::new(intervals.try_unary::<_, DurationNanosecondType, _>(|it| {
        interval_length(it).try_into().ok().filter(|_| it.months == 0).ok_or_else(|| {
            exec_datafusion_err!(
                "Parquet cannot hold the interval '{}'\ncast it to TEXT, or use extract(epoch FROM …)",
                format_interval(it)
            )
        })
    })?))
}

/// Formats an interval in the text format of `IntervalStyle = postgres`.
#[must_use]
pub fn format_interval(interval: IntervalMonthDayNano) -> String {
    let IntervalMonthDayNano { months, days, nanoseconds } = interval;
    let (mut words, mut plus) = (Vec::new(), "");
    for (number, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if number != 0 {
            let (sign, plural) =
                (if number > 0 { plus } else { "" }, if number == 1 { "" } else { "s" });
            words.push(format!("{sign}{number} {unit}{plural}"));
            plus = if number < 0 { "+" } else { "" };
        }
    }
    if nanoseconds != 0 || words.is_empty() {
        let sign = if nanoseconds < 0 { "-" } else { plus };
        words.push(format!("{sign}{}", format_clock(nanoseconds)));
    }
    words.join(" ")
}

/// Formats the magnitude of a time as `HH:MM:SS`, with a fraction if it has one.
#[must_use]
pub fn format_clock(time_ns: i64) -> String {
    let (seconds, nanos) = ((time_ns / 1_000_000_000).abs(), (time_ns % 1_000_000_000).abs());
    let fraction = format!(".{nanos:09}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    format!("{:02}:{:02}:{:02}{fraction}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
