//! Time zones: their names, and their offsets at any time.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::{OffsetComponents, OffsetName, TZ_VARIANTS, Tz, TzOffset};

use super::{
    Civil, DAY_US, HOUR_US, MINUTE_US, SECOND_US, checked_timestamp, is_finite, out_of_range,
    output, weekday,
};
use crate::{Error, Result};

/// The last years whose transitions are listed. In them, each date falls on each weekday, and all zones follow their final rules.
const LAST_LISTED_YEARS: RangeInclusive<i64> = 2088..=2099;
/// The start of the year 2100.
const LISTED_END_US: i64 = 4_102_444_800 * SECOND_US;
/// The start of the year 1800, before which no zone has a transition.
const LISTED_START_US: i64 = -5_364_662_400 * SECOND_US;

/// Abbreviations by their minutes east of Greenwich. An ambiguous one has the meaning that `PostgreSQL` gives it by default.
const ABBREVIATIONS: [(i64, &str); 27] = [
    (-600, "hst"),
    (-540, "akst"),
    (-480, "pst akdt"),
    (-420, "mst pdt"),
    (-360, "cst mdt"),
    (-300, "est cdt"),
    (-240, "ast edt"),
    (-210, "nst"),
    (-180, "adt brt"),
    (-150, "ndt"),
    (0, "z zulu ut utc uct gmt wet"),
    (60, "bst cet met mez wat wetdst"),
    (120, "cest cetdst mest mesz metdst eet ist sast"),
    (180, "eest eetdst eat idt"),
    (240, "msd"),
    (300, "pkt"),
    (345, "npt"),
    (390, "mmt"),
    (420, "ict"),
    (480, "awst hkt myt pht sgt"),
    (540, "jst kst"),
    (570, "acst"),
    (600, "aest"),
    (630, "acdt"),
    (660, "aedt"),
    (720, "nzst"),
    (780, "nzdt"),
];

/// A time zone. The default is UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Zone(Rules);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rules {
    /// Microseconds east of Greenwich.
    Fixed(i64),
    Named(Tz),
    /// The abbreviation `MSK`, which is the standard time of Moscow and has changed with it.
    Moscow,
}

impl Zone {
    /// The zone without an offset.
    pub const UTC: Self = Self(Rules::Fixed(0));

    /// Returns the zone that is always this many microseconds east of Greenwich.
    #[must_use]
    pub fn fixed(offset_us: i64) -> Self {
        Self(Rules::Fixed(offset_us))
    }

    /// Reads the zone of `AT TIME ZONE`: an abbreviation, a name, or a POSIX offset such as `UTC+2`, which counts west of Greenwich.
    ///
    /// # Errors
    /// Fails if there is no such zone.
    pub fn of_argument(name: &str) -> Result<Self> {
        let abbreviated =
            ABBREVIATIONS.iter().find(|it| it.1.split(' ').any(|it| it.eq_ignore_ascii_case(name)));
        let abbreviated = abbreviated.map(|it| Self::fixed(it.0 * MINUTE_US));
        let moscow = || name.eq_ignore_ascii_case("msk").then_some(Self(Rules::Moscow));
        abbreviated
            .or_else(moscow)
            .or_else(|| Self::named(name))
            .or_else(|| Self::posix(name))
            .ok_or_else(|| unknown(name))
    }

    /// Reads an offset east of Greenwich: a sign and `H`, `HMM`, `H:MM` or `H:MM:SS`, below 16 hours.
    #[must_use]
    pub fn of_offset(text: &str) -> Option<Self> {
        let digits = text.strip_prefix(['+', '-'])?;
        let offset = match digits.parse::<u16>().map(i64::from) {
            Ok(joined) if digits.len() > 2 && joined % 100 < 60 => {
                joined / 100 * HOUR_US + joined % 100 * MINUTE_US
            }
            _ => clock(digits)?,
        };
        (offset < 16 * HOUR_US)
            .then(|| Self::fixed(if text.starts_with('-') { -offset } else { offset }))
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        let zone = name.parse().ok().or_else(|| {
            TZ_VARIANTS.iter().copied().find(|it| it.name().eq_ignore_ascii_case(name))
        })?;
        Some(if zone == Tz::UTC { Self::UTC } else { Self(Rules::Named(zone)) })
    }

    fn posix(name: &str) -> Option<Self> {
        let offset = match name.strip_prefix('<') {
            Some(quoted) => quoted.split_once('>')?.1,
            None => name.trim_start_matches(|it: char| it.is_ascii_alphabetic()),
        };
        let west = clock(offset.strip_prefix(['+', '-']).unwrap_or(offset))
            .filter(|it| *it < 7 * DAY_US)?;
        Some(Self::fixed(if offset.starts_with('-') { west } else { -west }))
    }

    /// Returns whether the offset never changes.
    #[must_use]
    pub fn is_fixed(self) -> bool {
        matches!(self.0, Rules::Fixed(_))
    }

    /// Returns the microseconds east of Greenwich at an instant.
    #[must_use]
    #[inline]
    pub fn offset_us(self, instant: i64) -> i64 {
        match self.0 {
            Rules::Fixed(offset) => offset,
            Rules::Named(zone) => {
                i64::from(listed(zone, instant).fix().local_minus_utc()) * SECOND_US
            }
            Rules::Moscow => {
                listed(Tz::Europe__Moscow, instant).base_utc_offset().num_seconds() * SECOND_US
            }
        }
    }

    /// Returns the abbreviation at an instant, such as `CEST` or `+03`.
    #[must_use]
    pub fn abbreviation(self, instant: i64) -> String {
        let mut text = String::new();
        match self.0 {
            Rules::Fixed(0) => text.push_str("UTC"),
            Rules::Named(zone) if let Some(name) = listed(zone, instant).abbreviation() => {
                text.push_str(name);
            }
            Rules::Named(zone) => text = listed(zone, instant).to_string(),
            _ => output::offset(self.offset_us(instant), false, &mut text),
        }
        text
    }

    /// Returns the local time of an instant. An infinity stays one.
    ///
    /// # Errors
    /// Fails if the result is out of range.
    #[inline]
    pub fn local(self, instant: i64) -> Result<i64> {
        if !is_finite(instant) {
            return Ok(instant);
        }
        instant
            .checked_add(self.offset_us(instant))
            .filter(|it| is_finite(*it))
            .ok_or_else(|| out_of_range("timestamp"))
    }

    /// Returns the instant of a local time. A skipped time has the offset before the transition, and a repeated one that after it.
    ///
    /// # Errors
    /// Fails if the result is out of range.
    #[inline]
    pub fn instant(self, local: i64) -> Result<i64> {
        if !is_finite(local) {
            return Ok(local);
        }
        let later = self.offset_us(local.saturating_add(DAY_US));
        let is_later = self.offset_us(local.saturating_sub(later)) == later;
        let mut offset =
            if is_later { later } else { self.offset_us(local.saturating_sub(DAY_US)) };
        if self.0 == Rules::Moscow {
            // An abbreviation has the meaning that it has at the instant, also for a skipped time.
            offset = self.offset_us(local.saturating_sub(offset));
        }
        checked_timestamp(local.checked_sub(offset))
    }
}

impl Default for Zone {
    fn default() -> Self {
        Self::UTC
    }
}

/// Reads a name in any case, an offset east of Greenwich such as `+02:00`, or a POSIX offset after a name, such as `UTC-2`.
impl FromStr for Zone {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let zone =
            if name.starts_with(['+', '-']) { Self::of_offset(name) } else { Self::named(name) };
        let posix = || {
            Self::posix(name).filter(|it| {
                !name.starts_with(|it: char| !it.is_alphabetic() && it != '<')
                    && it.offset_us(0).abs() < 16 * HOUR_US
            })
        };
        zone.or_else(posix).ok_or_else(|| unknown(name))
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Rules::Fixed(0) => out.write_str("UTC"),
            Rules::Named(zone) => out.write_str(zone.name()),
            Rules::Moscow => out.write_str("MSK"),
            Rules::Fixed(offset) => {
                let mut text = String::new();
                output::offset(offset, true, &mut text);
                out.write_str(&text)
            }
        }
    }
}

fn unknown(name: &str) -> Error {
    Error::new("22023", format!("time zone \"{name:.100}\" not recognized"))
}

/// Reads `H`, `H:MM` or `H:MM:SS`.
fn clock(text: &str) -> Option<i64> {
    let mut parts = text.splitn(3, ':').map(|it| it.parse::<u8>().ok().map(i64::from));
    let hours = parts.next()??;
    let mut next = || parts.next().unwrap_or(Some(0)).filter(|it| *it < 60);
    Some(hours * HOUR_US + next()? * MINUTE_US + next()? * SECOND_US)
}

/// Looks an instant up. A late one moves to a listed year in which its date has the same weekday, on which two the rules depend.
fn listed(zone: Tz, mut instant: i64) -> TzOffset {
    if instant >= LISTED_END_US {
        let date = Civil::of_days(instant / DAY_US);
        let date = if (date.month, date.day) == (2, 29) { Civil { day: 28, ..date } } else { date };
        let same = LAST_LISTED_YEARS
            .map(|year| Civil { year, ..date }.days())
            .find(|it| weekday(*it) == weekday(date.days()));
        instant = same.expect("the date falls on each weekday") * DAY_US + instant % DAY_US;
    }
    let time = DateTime::from_timestamp_micros(instant.max(LISTED_START_US))
        .expect("the instant is in the listed years");
    zone.offset_from_utc_datetime(&time.naive_utc())
}
