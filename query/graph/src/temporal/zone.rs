//! Time zones, and date-times within them.

use std::fmt;

use chrono::{Offset as _, TimeZone as _};
use chrono_tz::Tz;

use super::calendar::{DAY, Date, LocalTime, SECOND, year_of, year_start};
use super::{Result, in_range, narrow};

/// The specification allows offsets of up to 18 hours.
const OFFSET_SECONDS_MAX: i64 = 18 * 3600;

/// chrono-tz lists transitions up to this year.
const LISTED_YEAR_MAX: i64 = 2099;

/// No time zone has a transition before this year.
const LISTED_YEAR_MIN: i64 = 1800;

/// The difference between local time and UTC, in seconds east of Greenwich.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Offset(i32);

/// A fixed offset, or a region of the IANA time zone database.
#[derive(Clone, Copy)]
pub(super) enum Zone {
    Fixed(Offset),
    Region(Tz),
}

/// A local date and time with its offset, and the region that the offset was derived from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DateTime {
    pub(super) date: Date,
    pub(super) time: LocalTime,
    pub(super) offset: Offset,
    pub(super) region: Option<Tz>,
}

impl Offset {
    pub(super) const UTC: Self = Self(0);

    pub(super) fn from_seconds(seconds: i64) -> Result<Self> {
        in_range("offsetSeconds", seconds, -OFFSET_SECONDS_MAX, OFFSET_SECONDS_MAX)?;
        narrow(seconds.into()).map(Self)
    }

    pub(super) fn seconds(self) -> i64 {
        self.0.into()
    }

    fn nanos(self) -> i128 {
        (self.seconds() * SECOND).into()
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, seconds) = (if self.0 < 0 { '-' } else { '+' }, self.0.abs());
        match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
            (0, 0, 0) => f.write_str("Z"),
            (hours, minutes, 0) => write!(f, "{sign}{hours:02}:{minutes:02}"),
            (hours, minutes, seconds) => write!(f, "{sign}{hours:02}:{minutes:02}:{seconds:02}"),
        }
    }
}

impl Zone {
    pub(super) const UTC: Self = Self::Fixed(Offset::UTC);

    /// Returns the offset that applies at the instant `epoch_nanos`.
    pub(super) fn offset_at(self, epoch_nanos: i128) -> Result<Offset> {
        let region = match self {
            Self::Fixed(offset) => return Ok(offset),
            Self::Region(region) => region,
        };
        let seconds: i64 = narrow(epoch_nanos.div_euclid(SECOND.into()))?;
        let year = year_of(seconds.div_euclid(DAY / SECOND));
        let seconds = seconds - (year_start(year) - year_start(listed_year(year))) * (DAY / SECOND);
        let utc = chrono::DateTime::from_timestamp(seconds, 0).expect("the year is a listed one");
        Ok(Offset(region.offset_from_utc_datetime(&utc.naive_utc()).fix().local_minus_utc()))
    }

    /// Replaces a region by its offset at `now_ns`, for values that have no date to look up.
    pub(super) fn fixed_at(self, now_ns: i64) -> Result<Self> {
        self.offset_at(now_ns.into()).map(Self::Fixed)
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(offset) => offset.fmt(f),
            Self::Region(region) => f.write_str(region.name()),
        }
    }
}

impl DateTime {
    pub(super) fn from_epoch_nanos(nanos: i128, zone: Zone) -> Result<Self> {
        let offset = zone.offset_at(nanos)?;
        let local = nanos.saturating_add(offset.nanos());
        Ok(Self {
            date: Date::from_epoch_days(local.div_euclid(DAY.into()))?,
            time: LocalTime::from_nanos(narrow(local.rem_euclid(DAY.into()))?)?,
            offset,
            region: if let Zone::Region(region) = zone { Some(region) } else { None },
        })
    }

    /// Places a local date and time in `zone`. A time that occurs twice gets the `preferred` offset
    /// if that is valid, or else its first occurrence. A time that is skipped moves forward by the
    /// length of the gap.
    pub(super) fn from_local(
        date: Date,
        time: LocalTime,
        zone: Zone,
        preferred: Option<Offset>,
    ) -> Result<Self> {
        if let Zone::Fixed(offset) = zone {
            return Ok(Self { date, time, offset, region: None });
        }
        let local = local_nanos(date, time);
        // Offsets are shorter than a day, so these two are on either side of a nearby transition.
        let before = zone.offset_at(local - i128::from(DAY))?;
        let after = zone.offset_at(local + i128::from(DAY))?;
        let is_valid = |offset: &Offset| zone.offset_at(local - offset.nanos()) == Ok(*offset);
        let offset = preferred.into_iter().chain([before, after]).find(is_valid).unwrap_or(before);
        Self::from_epoch_nanos(local - offset.nanos(), zone)
    }

    pub(super) fn zone(self) -> Zone {
        self.region.map_or(Zone::Fixed(self.offset), Zone::Region)
    }

    pub(super) fn epoch_nanos(self) -> i128 {
        local_nanos(self.date, self.time) - self.offset.nanos()
    }

    /// Returns the same instant in another zone.
    pub(super) fn in_zone(self, zone: Zone) -> Result<Self> {
        Self::from_epoch_nanos(self.epoch_nanos(), zone)
    }

    /// Returns another local date and time in the same zone, with the same offset if possible.
    pub(super) fn with_local(self, date: Date, time: LocalTime) -> Result<Self> {
        Self::from_local(date, time, self.zone(), Some(self.offset))
    }

    pub(super) fn add_months(self, months: i64) -> Result<Self> {
        self.with_local(self.date.add_months(months)?, self.time)
    }

    pub(super) fn add_days(self, days: i128) -> Result<Self> {
        let date = Date::from_epoch_days(i128::from(self.date.epoch_days()) + days)?;
        self.with_local(date, self.time)
    }

    pub(super) fn add_nanos(self, nanos: i128) -> Result<Self> {
        Self::from_epoch_nanos(self.epoch_nanos() + nanos, self.zone())
    }

    /// Returns the number of complete local days up to `end`, negative if `end` is earlier.
    pub(super) fn days_until(self, end: Self) -> Result<i128> {
        let end = end.in_zone(self.zone())?;
        Ok((local_nanos(end.date, end.time) - local_nanos(self.date, self.time)) / i128::from(DAY))
    }

    /// Returns the number of complete local months up to `end`, negative if `end` is earlier.
    pub(super) fn months_until(self, end: Self) -> Result<i64> {
        let last_day = i128::from(self.date.epoch_days()) + self.days_until(end)?;
        Ok(self.date.months_until(Date::from_epoch_days(last_day)?))
    }
}

impl fmt::Display for DateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}T{}{}", self.date, self.time, self.offset)?;
        self.region.map_or(Ok(()), |region| write!(f, "[{}]", region.name()))
    }
}

fn local_nanos(date: Date, time: LocalTime) -> i128 {
    i128::from(date.epoch_days()) * i128::from(DAY) + i128::from(time.nanos())
}

/// Returns a year that chrono-tz lists and that has the same transitions as `year`.
fn listed_year(year: i64) -> i64 {
    if year <= LISTED_YEAR_MAX {
        return year.max(LISTED_YEAR_MIN);
    }
    // Daylight saving rules name months and weekdays, so equal calendars have equal transitions.
    let calendar = |year| (year_start(year) % 7, year_start(year + 1) - year_start(year));
    let same = (1970..=LISTED_YEAR_MAX).rev().find(|it| calendar(*it) == calendar(year));
    same.expect("all 14 calendars occur within 28 years")
}
