//! The proleptic Gregorian calendar, and the ranges of dates and timestamps.

use super::{DAY_US, out_of_range};
use crate::Result;

/// The English names of the months.
pub const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
/// The English names of the days of the week.
pub const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// The day with the Julian number 0, which is 24 November 4714 BC.
const FIRST_DAY: i64 = -Civil::JULIAN_1970;
/// The last day of the year 5874897.
const LAST_DAY: i64 = 2_145_042_905;
/// The end of the timestamps, in the year 294247. It leaves room for the offset of a zone before infinity.
const END_US: i64 = (i64::MAX / DAY_US - 8) * DAY_US;
/// The days from 1 March of the year 0 to 1970. A year that starts in March ends with its leap day.
const MARCH_0_DAYS: i64 = 719_468;
/// The days of 400 years, after which the calendar repeats.
const ERA_DAYS: i64 = 146_097;

/// A day of the calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Civil {
    /// The year. The year 0 is 1 BC.
    pub year: i64,
    /// The month, from 1.
    pub month: i64,
    /// The day of the month, from 1.
    pub day: i64,
}

impl Civil {
    /// The Julian number of 1 January 1970.
    pub const JULIAN_1970: i64 = 2_440_588;

    /// Returns a day, if it exists.
    #[must_use]
    #[inline]
    pub fn new(year: i64, month: i64, day: i64) -> Option<Self> {
        let date = Self { year, month, day };
        (i32::try_from(year).is_ok()
            && (1..=12).contains(&month)
            && (1..=date.month_length()).contains(&day))
        .then_some(date)
    }

    /// Returns the first day of a month, which is counted from January of the year 0.
    #[must_use]
    pub fn of_months(months: i64) -> Self {
        Self { year: months.div_euclid(12), month: months.rem_euclid(12) + 1, day: 1 }
    }

    /// Returns the day that is this many days after 1 January 1970.
    #[must_use]
    #[inline]
    pub fn of_days(days: i64) -> Self {
        let (era, day) = (
            (days + MARCH_0_DAYS).div_euclid(ERA_DAYS),
            (days + MARCH_0_DAYS).rem_euclid(ERA_DAYS),
        );
        let year = (day - day / 1460 + day / 36_524 - day / (ERA_DAYS - 1)) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        Self {
            year: era * 400 + year + i64::from(month >= 10),
            month: if month < 10 { month + 3 } else { month - 9 },
            day: day - (153 * month + 2) / 5 + 1,
        }
    }

    /// Returns the days since 1 January 1970.
    #[must_use]
    #[inline]
    pub fn days(self) -> i64 {
        let (year, month) = if self.month > 2 {
            (self.year, self.month - 3)
        } else {
            (self.year - 1, self.month + 9)
        };
        let (era, year) = (year.div_euclid(400), year.rem_euclid(400));
        era * ERA_DAYS + 365 * year + year / 4 - year / 100 + (153 * month + 2) / 5 + self.day
            - 1
            - MARCH_0_DAYS
    }

    /// Returns the months since January of the year 0.
    #[must_use]
    pub fn months(self) -> i64 {
        self.year * 12 + self.month - 1
    }

    /// Moves the day by months. A day that the new month lacks becomes its last one.
    #[must_use]
    pub fn add_months(self, months: i64) -> Self {
        let first = Self::of_months(self.months() + months);
        Self { day: self.day.min(first.month_length()), ..first }
    }

    /// Returns the number of days in the month.
    #[must_use]
    #[inline]
    pub fn month_length(self) -> i64 {
        match self.month {
            2 => {
                28 + i64::from(self.year % 4 == 0 && (self.year % 100 != 0 || self.year % 400 == 0))
            }
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        }
    }

    /// Returns the day of the year, from 1.
    #[must_use]
    pub fn ordinal(self) -> i64 {
        self.days() - Self { month: 1, day: 0, ..self }.days()
    }

    /// Returns the Thursday of the same ISO week, which determines the year and the number of that week.
    #[must_use]
    pub fn thursday(self) -> Self {
        Self::of_days(self.days() - weekday(self.days() - 1) + 3)
    }
}

/// Returns the day of the week of a date. Sunday is 0.
#[must_use]
pub fn weekday(days: i64) -> i64 {
    (days + 4).rem_euclid(7)
}

/// Returns whether a timestamp is neither of the infinities.
#[must_use]
#[inline]
pub fn is_finite(time_us: i64) -> bool {
    time_us != i64::MIN && time_us != i64::MAX
}

/// Checks the range of a computed date.
///
/// # Errors
/// Fails if it is missing or out of range.
pub fn checked_date(days: Option<i64>) -> Result<i64> {
    days.filter(|it| (FIRST_DAY..=LAST_DAY).contains(it)).ok_or_else(|| out_of_range("date"))
}

/// Checks the range of a computed timestamp.
///
/// # Errors
/// Fails if it is missing or out of range.
#[inline]
pub fn checked_timestamp(time_us: Option<i64>) -> Result<i64> {
    time_us
        .filter(|it| (FIRST_DAY * DAY_US..END_US).contains(it))
        .ok_or_else(|| out_of_range("timestamp"))
}

/// Returns the local time at which a date begins. An infinity stays one.
///
/// # Errors
/// Fails if the date is beyond the timestamps.
#[inline]
pub fn midnight(days: i64) -> Result<i64> {
    match i32::try_from(days) {
        Ok(i32::MIN) => Ok(i64::MIN),
        Ok(i32::MAX) => Ok(i64::MAX),
        _ => checked_timestamp(days.checked_mul(DAY_US)),
    }
}
