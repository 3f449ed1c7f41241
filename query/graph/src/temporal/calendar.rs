//! Dates in the proleptic Gregorian calendar, and times of day.

use std::fmt;

use super::{Result, TemporalError, in_range, narrow};

// The lengths of the units, in nanoseconds.
pub(super) const MICROSECOND: i64 = 1_000;
pub(super) const MILLISECOND: i64 = 1_000 * MICROSECOND;
pub(super) const SECOND: i64 = 1_000 * MILLISECOND;
pub(super) const MINUTE: i64 = 60 * SECOND;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;

/// The calendar repeats after 400 years, which have this many days.
pub(super) const CYCLE_DAYS: i64 = 146_097;

/// The specification allows years with up to nine digits and either sign.
const YEAR_MAX: i64 = 999_999_999;

/// A date, as days since 1970-01-01. Its year is within ±[`YEAR_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Date(i64);

/// A time of day, as nanoseconds since midnight. It is less than [`DAY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LocalTime(i64);

impl Date {
    pub(super) const EPOCH: Self = Self(0);

    pub(super) fn from_epoch_days(days: i128) -> Result<Self> {
        let days = narrow(days)?;
        let valid = const { year_start(-YEAR_MAX)..year_start(YEAR_MAX + 1) };
        if valid.contains(&days) { Ok(Self(days)) } else { Err(TemporalError::Overflow) }
    }

    pub(super) fn from_calendar(year: i64, month: i64, day: i64) -> Result<Self> {
        let (year, month) = (check_year(year)?, in_range("month", month, 1, 12)?);
        Self::nth("day", day, month_start(year, month), month_start(year, month + 1))
    }

    pub(super) fn from_ordinal(year: i64, day: i64) -> Result<Self> {
        Self::nth("ordinalDay", day, year_start(check_year(year)?), year_start(year + 1))
    }

    pub(super) fn from_quarter(year: i64, quarter: i64, day: i64) -> Result<Self> {
        let (year, month) = (check_year(year)?, 3 * in_range("quarter", quarter, 1, 4)? - 2);
        Self::nth("dayOfQuarter", day, month_start(year, month), month_start(year, month + 3))
    }

    pub(super) fn from_week(week_year: i64, week: i64, day: i64) -> Result<Self> {
        let start = week_year_start(check_year(week_year)?);
        let week = in_range("week", week, 1, (week_year_start(week_year + 1) - start) / 7)?;
        let day = in_range("dayOfWeek", day, 1, 7)?;
        Self::from_epoch_days((start + 7 * (week - 1) + day - 1).into())
    }

    /// Returns the calendar date, or the last day of the month if the month is too short.
    pub(super) fn clamped(year: i64, month: i64, day: i64) -> Result<Self> {
        let first = Self::from_calendar(year, month, 1)?;
        Ok(Self((first.0 + day).min(month_start(year, month + 1)) - 1))
    }

    fn nth(field: &'static str, day: i64, start: i64, end: i64) -> Result<Self> {
        Ok(Self(start + in_range(field, day, 1, end - start)? - 1))
    }

    pub(super) fn epoch_days(self) -> i64 {
        self.0
    }

    /// Returns the year, the month and the day of the month.
    pub(super) fn calendar(self) -> (i64, i64, i64) {
        let year = year_of(self.0);
        // No month is longer than 31 days, so the estimate is exact or one too small.
        let estimate = (self.0 - year_start(year)) / 31 + 1;
        let month = estimate + i64::from(self.0 >= month_start(year, estimate + 1));
        (year, month, self.0 - month_start(year, month) + 1)
    }

    /// Returns the ISO week year, the week and the day of the week, where Monday is 1.
    pub(super) fn week_date(self) -> (i64, i64, i64) {
        let day = day_of_week(self.0);
        // A week belongs to the year of its Thursday.
        let year = year_of(self.0 - day + 4);
        (year, (self.0 - week_year_start(year)) / 7 + 1, day)
    }

    pub(super) fn add_months(self, months: i64) -> Result<Self> {
        let (year, month, day) = self.calendar();
        let total = months.checked_add(12 * year + month - 1).ok_or(TemporalError::Overflow)?;
        Self::clamped(total.div_euclid(12), total.rem_euclid(12) + 1, day)
            .map_err(|_| TemporalError::Overflow)
    }

    /// Returns the number of complete months up to `end`, which is negative if `end` is earlier.
    pub(super) fn months_until(self, end: Self) -> i64 {
        let position = |(year, month, day)| (12 * year + month) * 32_i64 + day;
        let (start, end): (i64, i64) = (position(self.calendar()), position(end.calendar()));
        (end - start) / 32
    }

    /// Returns the component with the lowercase `name`.
    pub(super) fn component(self, name: &str) -> Option<i64> {
        let (year, month, day) = self.calendar();
        Some(match name {
            "year" => year,
            "quarter" => (month + 2) / 3,
            "month" => month,
            "day" => day,
            "weekyear" => self.week_date().0,
            "week" => self.week_date().1,
            "dayofweek" | "weekday" => day_of_week(self.0),
            "ordinalday" | "dayofyear" => self.0 - year_start(year) + 1,
            "dayofquarter" | "quarterday" => {
                self.0 - month_start(year, month - (month - 1) % 3) + 1
            }
            _ => return None,
        })
    }

    /// Returns the first day of the lowercase `unit`, or `None` if it is not a unit of dates.
    pub(super) fn truncate(self, unit: &str) -> Option<Result<Self>> {
        let (year, month, _) = self.calendar();
        let days = match unit {
            "millennium" => year_start(year - year.rem_euclid(1000)),
            "century" => year_start(year - year.rem_euclid(100)),
            "decade" => year_start(year - year.rem_euclid(10)),
            "year" => year_start(year),
            "weekyear" => week_year_start(self.week_date().0),
            "quarter" => month_start(year, month - (month - 1) % 3),
            "month" => month_start(year, month),
            "week" => self.0 - day_of_week(self.0) + 1,
            "day" => self.0,
            _ => return None,
        };
        Some(Self::from_epoch_days(days.into()))
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.calendar() {
            (year @ 0..=9999, month, day) => write!(f, "{year:04}-{month:02}-{day:02}"),
            (year, month, day) => write!(f, "{year:+05}-{month:02}-{day:02}"),
        }
    }
}

impl LocalTime {
    pub(super) const MIDNIGHT: Self = Self(0);

    pub(super) fn new([hour, minute, second, nanosecond]: [i64; 4]) -> Result<Self> {
        Ok(Self(
            in_range("hour", hour, 0, 23)? * HOUR
                + in_range("minute", minute, 0, 59)? * MINUTE
                + in_range("second", second, 0, 59)? * SECOND
                + in_range("nanosecond", nanosecond, 0, SECOND - 1)?,
        ))
    }

    pub(super) fn from_nanos(nanos: i64) -> Result<Self> {
        in_range("nanosecond", nanos, 0, DAY - 1).map(Self)
    }

    pub(super) fn nanos(self) -> i64 {
        self.0
    }

    /// Returns the hour, the minute, the second and the nanosecond.
    pub(super) fn fields(self) -> [i64; 4] {
        [self.0 / HOUR, self.0 / MINUTE % 60, self.0 / SECOND % 60, self.0 % SECOND]
    }

    /// Returns the component with the lowercase `name`.
    pub(super) fn component(self, name: &str) -> Option<i64> {
        Some(match unit_nanos(name)? {
            HOUR => self.0 / HOUR,
            unit @ (MINUTE | SECOND) => self.0 / unit % 60,
            unit => self.0 % SECOND / unit,
        })
    }

    pub(super) fn truncate(self, unit_ns: i64) -> Self {
        Self(self.0 - self.0 % unit_ns)
    }
}

impl fmt::Display for LocalTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [hour, minute, second, nanos] = self.fields();
        write!(f, "{hour:02}:{minute:02}")?;
        match (second, nanos) {
            (0, 0) => Ok(()),
            (_, 0) => write!(f, ":{second:02}"),
            _ if nanos % MILLISECOND == 0 => write!(f, ":{second:02}.{:03}", nanos / MILLISECOND),
            _ if nanos % MICROSECOND == 0 => write!(f, ":{second:02}.{:06}", nanos / MICROSECOND),
            _ => write!(f, ":{second:02}.{nanos:09}"),
        }
    }
}

/// Returns the length of a unit that is shorter than a day, given its lowercase singular name.
pub(super) fn unit_nanos(name: &str) -> Option<i64> {
    Some(match name {
        "hour" => HOUR,
        "minute" => MINUTE,
        "second" => SECOND,
        "millisecond" => MILLISECOND,
        "microsecond" => MICROSECOND,
        "nanosecond" => 1,
        _ => return None,
    })
}

/// Returns the year that contains the day `epoch_days`.
pub(super) fn year_of(epoch_days: i64) -> i64 {
    // A year starts within two days of where the average year length puts it.
    let estimate = 1970 + ((epoch_days + 2) * 400).div_euclid(CYCLE_DAYS);
    estimate - i64::from(epoch_days < year_start(estimate))
}

/// Returns 1 January of `year`, in days since the epoch.
pub(super) const fn year_start(year: i64) -> i64 {
    const fn days_through(year: i64) -> i64 {
        365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400)
    }
    days_through(year - 1) - days_through(1969)
}

/// Returns the first day of `month`, where month 13 is January of the next year.
fn month_start(year: i64, month: i64) -> i64 {
    // From March on, the months have the same distance to the end of the year in every year.
    match month {
        1 | 2 => year_start(year) + 31 * (month - 1),
        _ => year_start(year + 1) - 306 + (153 * (month - 3) + 2) / 5,
    }
}

/// Returns the Monday of week 1, which is the week that contains 4 January.
fn week_year_start(year: i64) -> i64 {
    let fourth = year_start(year) + 3;
    fourth - day_of_week(fourth) + 1
}

fn day_of_week(epoch_days: i64) -> i64 {
    // The epoch was a Thursday.
    (epoch_days + 3).rem_euclid(7) + 1
}

fn check_year(year: i64) -> Result<i64> {
    in_range("year", year, -YEAR_MAX, YEAR_MAX)
}
