//! The units of intervals and of `date_trunc`, and the fields of `extract`.

use std::str::FromStr;

use arrow_buffer::IntervalMonthDayNano as Interval;

use super::{
    Civil, DAY_US, HOUR_US, MINUTE_US, SECOND_US, Zone, checked_timestamp, is_finite, weekday,
};
use crate::{Error, Result, Type};

/// A unit of time, or a field. The units come first, from the shortest to the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the variants are the fields of extract")]
pub enum Unit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
    Epoch,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    IsoYear,
    Julian,
    Timezone,
    TimezoneHour,
    TimezoneMinute,
}

/// The spellings of each unit. The first is the one in messages.
const NAMES: [(Unit, &str); 22] = [
    (Unit::Microsecond, "microseconds microsecond us usec usecs usecond useconds"),
    (Unit::Millisecond, "milliseconds millisecond ms msec msecs msecond mseconds"),
    (Unit::Second, "second seconds s sec secs"),
    (Unit::Minute, "minute minutes m min mins"),
    (Unit::Hour, "hour hours h hr hrs"),
    (Unit::Day, "day days d"),
    (Unit::Week, "week weeks w"),
    (Unit::Month, "month months mon mons"),
    (Unit::Quarter, "quarter qtr"),
    (Unit::Year, "year years y yr yrs"),
    (Unit::Decade, "decade decades dec decs"),
    (Unit::Century, "century centuries c cent"),
    (Unit::Millennium, "millennium millennia millenniums mil mils"),
    (Unit::Epoch, "epoch"),
    (Unit::DayOfWeek, "dow"),
    (Unit::IsoDayOfWeek, "isodow"),
    (Unit::DayOfYear, "doy"),
    (Unit::IsoYear, "isoyear"),
    (Unit::Julian, "julian j jd"),
    (Unit::Timezone, "timezone"),
    (Unit::TimezoneHour, "timezone_hour timezone_h"),
    (Unit::TimezoneMinute, "timezone_minute timezone_m"),
];

impl FromStr for Unit {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let found = NAMES.iter().find(|it| it.1.split(' ').any(|it| it.eq_ignore_ascii_case(name)));
        found
            .map(|it| it.0)
            .ok_or_else(|| Error::new("22023", format!("unit \"{name:.100}\" not recognized")))
    }
}

impl Unit {
    /// Returns the length of a unit that is shorter than a day.
    #[must_use]
    #[inline]
    pub fn clock_us(self) -> Option<i64> {
        match self {
            Self::Microsecond => Some(1),
            Self::Millisecond => Some(1000),
            Self::Second => Some(SECOND_US),
            Self::Minute => Some(MINUTE_US),
            Self::Hour => Some(HOUR_US),
            _ => None,
        }
    }

    pub(super) fn years(self) -> Option<i64> {
        match self {
            Self::Year => Some(1),
            Self::Decade => Some(10),
            Self::Century => Some(100),
            Self::Millennium => Some(1000),
            _ => None,
        }
    }

    /// Returns the decimal places that the fields of this unit have. See [`Self::of_instant`] for `Julian`.
    #[must_use]
    pub fn scale(self) -> u8 {
        match self {
            Self::Epoch | Self::Second => 6,
            Self::Millisecond => 3,
            _ => 0,
        }
    }

    /// Returns whether the field grows with time, so that it is infinite for an infinity. The others are null then.
    #[must_use]
    pub fn is_monotonic(self) -> bool {
        self.years().is_some() || matches!(self, Self::Epoch | Self::IsoYear | Self::Julian)
    }

    /// Checks that the values of a type have this field.
    ///
    /// # Errors
    /// Fails if they do not.
    pub fn check(self, sql_type: &Type) -> Result<Self> {
        let is_present = match sql_type {
            Type::Date => (Self::Day..=Self::Julian).contains(&self),
            Type::Time => self <= Self::Hour || self == Self::Epoch,
            Type::Interval => self <= Self::Epoch && self != Self::Week,
            Type::Timestamp => self <= Self::Julian,
            _ => true,
        };
        if is_present { Ok(self) } else { Err(self.unsupported(sql_type)) }
    }

    fn unsupported(self, sql_type: &Type) -> Error {
        let name = NAMES
            .iter()
            .find(|it| it.0 == self)
            .and_then(|it| it.1.split(' ').next())
            .unwrap_or_default();
        Error::new("0A000", format!("unit \"{name}\" not supported for type {sql_type}"))
    }

    /// Returns the field of a finite instant, multiplied by ten to the power of [`Self::scale`]. `Julian` is that of the day.
    #[must_use]
    #[inline]
    pub fn of_instant(self, instant: i64, zone: Zone) -> i64 {
        let offset = zone.offset_us(instant);
        let local = instant.saturating_add(offset);
        match self {
            Self::Epoch => instant,
            Self::Timezone => offset / SECOND_US,
            Self::TimezoneHour => offset / HOUR_US,
            Self::TimezoneMinute => offset % HOUR_US / MINUTE_US,
            _ if self < Self::Day => self.of_time(local.rem_euclid(DAY_US)),
            _ => self.of_date(local.div_euclid(DAY_US)),
        }
    }

    /// Returns the field of a time of day, like [`Self::of_instant`].
    #[must_use]
    #[inline]
    pub fn of_time(self, time_us: i64) -> i64 {
        match self {
            Self::Epoch => time_us,
            Self::Hour => time_us / HOUR_US,
            Self::Minute => time_us % HOUR_US / MINUTE_US,
            _ => time_us % MINUTE_US,
        }
    }

    /// Returns the field of a finite date. Its epoch has no decimal places.
    #[must_use]
    #[inline]
    pub fn of_date(self, days: i64) -> i64 {
        // No year, century or millennium has the number 0.
        let counted = |year: i64, length: i64| {
            if year > 0 { (year + length - 1) / length } else { year / length - 1 }
        };
        let date = || Civil::of_days(days);
        match self {
            Self::Epoch => days * 86_400,
            Self::Julian => days + Civil::JULIAN_1970,
            Self::DayOfWeek => weekday(days),
            Self::IsoDayOfWeek => weekday(days - 1) + 1,
            Self::DayOfYear => date().ordinal(),
            Self::Day => date().day,
            Self::Week => (date().thursday().ordinal() + 6) / 7,
            Self::Month => date().month,
            Self::Quarter => (date().month + 2) / 3,
            Self::Decade => date().year.div_euclid(10),
            Self::IsoYear => counted(date().thursday().year, 1),
            _ => counted(date().year, self.years().unwrap_or(1)),
        }
    }

    /// Returns the field of an interval, like [`Self::of_instant`]. For the epoch, a year has 365.25 days.
    #[must_use]
    pub fn of_interval(self, interval: Interval) -> i128 {
        let (years, months) = (i128::from(interval.months / 12), i128::from(interval.months % 12));
        let (days, time_us) = (i128::from(interval.days), interval.nanoseconds / 1000);
        match self {
            Self::Epoch => {
                (years * 8766 + (months * 30 + days) * 24) * i128::from(HOUR_US)
                    + i128::from(time_us)
            }
            Self::Day => days,
            Self::Month => months,
            Self::Quarter => months / 3 + 1,
            _ => self
                .years()
                .map_or_else(|| self.of_time(time_us).into(), |length| years / i128::from(length)),
        }
    }

    /// Returns the start of the unit that contains an instant.
    ///
    /// # Errors
    /// Fails if this is not a unit, or if the result is out of range.
    #[inline]
    pub fn truncate(self, instant: i64, zone: Zone) -> Result<i64> {
        if !is_finite(instant) {
            return Ok(instant);
        }
        let local = zone.local(instant)?;
        let days = local.div_euclid(DAY_US);
        let month = |length: i64, first: i64| {
            Civil::of_months(
                (Civil::of_days(days).months() - first).div_euclid(length) * length + first,
            )
            .days()
        };
        let start = match self {
            _ if let Some(length) = self.clock_us() => {
                return checked_timestamp(instant.checked_sub(local.rem_euclid(length)));
            }
            Self::Day => days,
            Self::Week => days - weekday(days - 1),
            Self::Month => days - Civil::of_days(days).day + 1,
            Self::Quarter => month(3, 0),
            Self::Year => month(12, 0),
            Self::Decade => month(120, 0),
            Self::Century => month(1200, 12),
            Self::Millennium => month(12_000, 12),
            _ => return Err(self.unsupported(&Type::Timestamp)),
        };
        zone.instant(checked_timestamp(start.checked_mul(DAY_US))?)
    }

    /// Removes the smaller fields of an interval.
    ///
    /// # Errors
    /// Fails if this is not a unit, or if it is the week, which does not divide a month.
    pub fn truncate_interval(self, interval: Interval) -> Result<Interval> {
        let Interval { months, days, nanoseconds } = interval;
        let length = match self {
            _ if let Some(length) = self.clock_us() => {
                return Ok(Interval::new(
                    months,
                    days,
                    nanoseconds - nanoseconds % (length * 1000),
                ));
            }
            Self::Day => return Ok(Interval::new(months, days, 0)),
            Self::Month => 1,
            Self::Quarter => 3,
            _ => 12 * self.years().ok_or_else(|| self.unsupported(&Type::Interval))?,
        };
        super::new_interval(i64::from(months) / length * length, 0, 0)
    }
}
