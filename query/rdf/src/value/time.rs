//! The dates, times and durations of XML Schema 1.1. A value without a time zone compares as if it were in UTC.

use std::cmp::Ordering;

use bigdecimal::BigDecimal;

use super::Value;
use super::number::Number;
use crate::term::Term;

/// Digits of a second. With years of [`YEAR_DIGITS_MAX`] digits, the difference of two instants fits in 128 bits.
const FRACTION_DIGITS: usize = 18;

/// Digits of a year. The age of the universe, which public data sets contain, has eleven.
const YEAR_DIGITS_MAX: usize = 12;

const SECOND: i128 = 10_i128.pow(18);
const MINUTE: i128 = 60 * SECOND;
const HOUR: i128 = 60 * MINUTE;
const DAY: i128 = 24 * HOUR;

/// The days of 400 years, after which the calendar repeats.
const CYCLE_DAYS: i128 = 146_097;

/// The bound of instants and durations, which is 10^12 years.
const LENGTH_MAX: i128 = 2_500_000_000 * CYCLE_DAYS * DAY;

/// The year of a date that lacks one. It is a leap year, so that `--02-29` is valid.
const REFERENCE_YEAR: i128 = 1972;

/// The datatypes in the order of [`InstantKind`].
pub(super) const INSTANTS: [(&str, InstantKind); 8] = [
    ("dateTime", InstantKind::DateTime),
    ("date", InstantKind::Date),
    ("time", InstantKind::Time),
    ("gYear", InstantKind::Year),
    ("gYearMonth", InstantKind::YearMonth),
    ("gMonth", InstantKind::Month),
    ("gMonthDay", InstantKind::MonthDay),
    ("gDay", InstantKind::Day),
];

pub(super) const DURATIONS: [(&str, DurationKind); 3] = [
    ("duration", DurationKind::Any),
    ("yearMonthDuration", DurationKind::YearMonth),
    ("dayTimeDuration", DurationKind::DayTime),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InstantKind {
    DateTime,
    Date,
    Time,
    Year,
    YearMonth,
    Month,
    MonthDay,
    Day,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DurationKind {
    Any,
    YearMonth,
    DayTime,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Year,
    Month,
    Day,
    Hours,
    Minutes,
    Seconds,
    /// The time zone as a duration.
    Offset,
    /// The time zone as a string.
    Zone,
}

#[derive(Clone, Copy)]
pub(crate) struct Instant {
    pub(super) kind: InstantKind,
    /// The local time since the start of the year 0, in units of which [`SECOND`] make a second.
    local: i128,
    /// The offset from UTC, in the same units.
    offset: Option<i128>,
}

#[derive(Clone, Copy)]
pub(crate) struct Duration {
    kind: DurationKind,
    months: i128,
    /// The days and the time, in the units of an [`Instant`]. Its sign is not the opposite of that of `months`.
    time: i128,
}

impl InstantKind {
    /// Returns whether the values have a year, a month and a day.
    fn date_parts(self) -> [bool; 3] {
        match self {
            Self::DateTime | Self::Date => [true; 3],
            Self::Time => [false; 3],
            Self::Year => [true, false, false],
            Self::YearMonth => [true, true, false],
            Self::Month => [false, true, false],
            Self::MonthDay => [false, true, true],
            Self::Day => [false, false, true],
        }
    }

    /// Returns whether the values are parts of dates, which have no arithmetic.
    fn is_partial(self) -> bool {
        !matches!(self, Self::DateTime | Self::Date | Self::Time)
    }
}

impl Instant {
    pub(crate) fn from_unix(time_us: i64) -> Self {
        let local = days_before(1970, 1) * DAY + i128::from(time_us) * (SECOND / 1_000_000);
        Self { kind: InstantKind::DateTime, local, offset: Some(0) }
    }

    pub(super) fn parse(text: &str, datatype: &str) -> Option<Self> {
        let name = if datatype == "dateTimeStamp" { "dateTime" } else { datatype };
        let (_, kind) = *INSTANTS.iter().find(|it| it.0 == name)?;
        let (text, offset) = split_zone(text)?;
        let local = match kind {
            InstantKind::DateTime => {
                let (date, time) = text.split_once('T')?;
                parse_date(date)? + parse_time(time)?
            }
            InstantKind::Date => parse_date(text)?,
            InstantKind::Time => parse_time(text)? % DAY,
            InstantKind::Year => parse_date(&format!("{text}-01-01"))?,
            InstantKind::YearMonth => parse_date(&format!("{text}-01"))?,
            InstantKind::Month => parse_yearless(&format!("{text}-01"))?,
            InstantKind::MonthDay => parse_yearless(text)?,
            InstantKind::Day => parse_yearless(&format!("--01-{}", text.strip_prefix("---")?))?,
        };
        (name == datatype || offset.is_some()).then_some(Self { kind, local, offset })
    }

    pub(crate) fn term(&self) -> Term {
        let ((year, month, day), time) = (self.date(), self.local.rem_euclid(DAY));
        let year = format!("{}{:04}", if year < 0 { "-" } else { "" }, year.abs());
        let (hours, minutes, seconds) = (time / HOUR, time % HOUR / MINUTE, time % MINUTE / SECOND);
        let time = format!("{hours:02}:{minutes:02}:{seconds:02}{}", fraction(time));
        let text = match self.kind {
            InstantKind::DateTime => format!("{year}-{month:02}-{day:02}T{time}"),
            InstantKind::Date => format!("{year}-{month:02}-{day:02}"),
            InstantKind::Time => time,
            InstantKind::Year => year,
            InstantKind::YearMonth => format!("{year}-{month:02}"),
            InstantKind::Month => format!("--{month:02}"),
            InstantKind::MonthDay => format!("--{month:02}-{day:02}"),
            InstantKind::Day => format!("---{day:02}"),
        };
        Term::new(&(text + &self.zone()), &["xsd:", INSTANTS[self.kind as usize].0].concat())
    }

    pub(crate) fn field(&self, field: Field) -> Option<Value> {
        let (year, month, day) = self.date();
        let [has_year, has_month, has_day] = self.kind.date_parts();
        let time = matches!(self.kind, InstantKind::DateTime | InstantKind::Time)
            .then(|| self.local.rem_euclid(DAY));
        let integer = match field {
            Field::Year => has_year.then_some(year)?,
            Field::Month => has_month.then_some(month)?,
            Field::Day => has_day.then_some(day)?,
            Field::Hours => time? / HOUR,
            Field::Minutes => time? % HOUR / MINUTE,
            Field::Seconds => {
                let scale = FRACTION_DIGITS.try_into().ok()?;
                return Some(
                    Number::Decimal(BigDecimal::new((time? % MINUTE).into(), scale)).into(),
                );
            }
            Field::Offset => {
                return Some(
                    Duration { kind: DurationKind::DayTime, months: 0, time: self.offset? }
                        .term()
                        .into(),
                );
            }
            Field::Zone => return Some(Term::string(&self.zone()).into()),
        };
        Some(Number::Small(integer.try_into().ok()?).into())
    }

    pub(super) fn utc(&self) -> i128 {
        self.local - self.offset.unwrap_or(0)
    }

    pub(super) fn since(&self, other: &Self) -> Option<Duration> {
        let duration =
            Duration { kind: DurationKind::DayTime, months: 0, time: self.utc() - other.utc() };
        (self.kind == other.kind && !self.kind.is_partial()).then_some(duration)
    }

    /// Adds the months first. A day that the new month lacks becomes its last day.
    pub(super) fn add(&self, duration: &Duration) -> Option<Self> {
        let (year, month, day) = self.date();
        let months = year * 12 + month - 1 + duration.months;
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
        let days = days_before(year, month) + day.min(month_days(year, month)) - 1;
        let local = days * DAY + self.local.rem_euclid(DAY) + duration.time;
        let is_valid = local.abs() < LENGTH_MAX
            && !self.kind.is_partial()
            && (self.kind != InstantKind::Time || duration.months == 0);
        is_valid.then(|| Self { local, ..*self }.truncated(self.kind))
    }

    pub(super) fn cast(&self, datatype: &str) -> Option<Self> {
        let (_, kind) = *INSTANTS.iter().find(|it| it.0 == datatype)?;
        let is_allowed = self.kind == InstantKind::DateTime
            || self.kind == kind
            || (self.kind == InstantKind::Date && kind != InstantKind::Time);
        is_allowed.then(|| self.truncated(kind))
    }

    fn truncated(self, kind: InstantKind) -> Self {
        let local = match kind {
            InstantKind::DateTime => self.local,
            InstantKind::Time => self.local.rem_euclid(DAY),
            _ => {
                let (year, month, day) = self.date();
                let [has_year, has_month, has_day] = kind.date_parts();
                let year = if has_year { year } else { REFERENCE_YEAR };
                let first = days_before(year, if has_month { month } else { 1 });
                (first + if has_day { day - 1 } else { 0 }) * DAY
            }
        };
        Self { kind, local, ..self }
    }

    /// Returns the year, month and day.
    fn date(&self) -> (i128, i128, i128) {
        let days = self.local.div_euclid(DAY);
        // The average length of a year gives the right one, or one next to it.
        let estimate = (days * 400).div_euclid(CYCLE_DAYS);
        let year = [estimate + 1, estimate].into_iter().find(|it| days_before(*it, 1) <= days);
        let year = year.unwrap_or(estimate - 1);
        let month = (2..=12).rev().find(|it| days_before(year, *it) <= days).unwrap_or(1);
        (year, month, days - days_before(year, month) + 1)
    }

    fn zone(&self) -> String {
        match self.offset.map(|it| it / MINUTE) {
            None => String::new(),
            Some(0) => "Z".to_owned(),
            Some(it) => format!(
                "{}{:02}:{:02}",
                if it < 0 { '-' } else { '+' },
                it.abs() / 60,
                it.abs() % 60
            ),
        }
    }
}

impl Duration {
    pub(super) fn parse(text: &str, datatype: &str) -> Option<Self> {
        let (_, kind) = *DURATIONS.iter().find(|it| it.0 == datatype)?;
        let parts = text.strip_prefix('-').unwrap_or(text).strip_prefix('P');
        let parts = parts.filter(|it| !it.is_empty() && !it.ends_with('T'))?;
        let (mut date, mut clock) = parts.split_once('T').unwrap_or((parts, ""));
        let take = |rest: &mut &str, letter, unit: i128| {
            let Some((number, after)) = rest.split_once(letter) else { return Some(0) };
            *rest = after;
            let value = if letter == 'S' {
                parse_seconds(number)?
            } else {
                integer(number)?.checked_mul(unit)?
            };
            (value < LENGTH_MAX).then_some(value)
        };
        let months = take(&mut date, 'Y', 12)? + take(&mut date, 'M', 1)?;
        let has_months = date.len() + clock.len() + usize::from(!clock.is_empty()) < parts.len();
        let has_time = !date.is_empty() || !clock.is_empty();
        let days = take(&mut date, 'D', DAY)?;
        let time = days
            + take(&mut clock, 'H', HOUR)?
            + take(&mut clock, 'M', MINUTE)?
            + take(&mut clock, 'S', SECOND)?;
        let is_excluded = kind == DurationKind::DayTime && has_months
            || kind == DurationKind::YearMonth && has_time;
        let duration = Self { kind, months, time }
            .checked()
            .filter(|_| date.is_empty() && clock.is_empty() && !is_excluded)?;
        Some(if text.starts_with('-') { duration.negate() } else { duration })
    }

    pub(super) fn term(&self) -> Term {
        let (months, time) = (self.months.abs(), self.time.abs());
        let part = |value: i128, letter| {
            if value == 0 { String::new() } else { format!("{value}{letter}") }
        };
        let date = part(months / 12, 'Y') + &part(months % 12, 'M') + &part(time / DAY, 'D');
        let seconds =
            (time % MINUTE > 0).then(|| format!("{}{}S", time % MINUTE / SECOND, fraction(time)));
        let clock = part(time % DAY / HOUR, 'H')
            + &part(time % HOUR / MINUTE, 'M')
            + &seconds.unwrap_or_default();
        let sign = if self.months < 0 || self.time < 0 { "-" } else { "" };
        let text = match (&*date, &*clock) {
            ("", "") => {
                (if self.kind == DurationKind::YearMonth { "P0M" } else { "PT0S" }).to_owned()
            }
            (_, "") => format!("{sign}P{date}"),
            _ => format!("{sign}P{date}T{clock}"),
        };
        Term::new(&text, &["xsd:", DURATIONS[self.kind as usize].0].concat())
    }

    /// Returns `None` if the order could depend on the lengths of months.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        let (months, time) = (self.months - other.months, self.time - other.time);
        let [short, long] = [28, 31].map(|days| (months * days * DAY).saturating_add(time).cmp(&0));
        (short == long).then_some(short)
    }

    /// Returns the length with months of 30 days, and then the months.
    pub(super) fn approximate(&self) -> (i128, i128) {
        (self.months * 30 * DAY + self.time, self.months)
    }

    pub(super) fn negate(&self) -> Self {
        Self { months: -self.months, time: -self.time, ..*self }
    }

    pub(super) fn add(&self, other: &Self) -> Option<Self> {
        let kind = if self.kind == other.kind { self.kind } else { DurationKind::Any };
        Self { kind, months: self.months + other.months, time: self.time + other.time }.checked()
    }

    pub(super) fn cast(&self, datatype: &str) -> Option<Self> {
        let (_, kind) = *DURATIONS.iter().find(|it| it.0 == datatype)?;
        let months = if kind == DurationKind::DayTime { 0 } else { self.months };
        Some(Self {
            kind,
            months,
            time: if kind == DurationKind::YearMonth { 0 } else { self.time },
        })
    }

    fn checked(self) -> Option<Self> {
        let fits = self.months.abs() < LENGTH_MAX / (31 * DAY) && self.time.abs() < LENGTH_MAX;
        (fits && self.months.signum() * self.time.signum() >= 0).then_some(self)
    }
}

fn month_days(year: i128, month: i128) -> i128 {
    match month {
        2 => 28 + i128::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Returns the days from the start of the year 0 to that of a month.
fn days_before(year: i128, month: i128) -> i128 {
    let multiples = |of: i128| (year + of - 1).div_euclid(of);
    let leap_days = multiples(4) - multiples(100) + multiples(400);
    365 * year + leap_days + (1..month).map(|it| month_days(year, it)).sum::<i128>()
}

/// Returns the point and the digits of a fraction of a second, or nothing.
fn fraction(time: i128) -> String {
    let digits = format!(".{:0FRACTION_DIGITS$}", time % SECOND);
    digits.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn integer(digits: &str) -> Option<i128> {
    digits.parse().ok().filter(|_| digits.starts_with(|it: char| it.is_ascii_digit()))
}

fn two_digits(digits: &str, max: i128) -> Option<i128> {
    integer(digits).filter(|it| digits.len() == 2 && *it <= max)
}

fn parse_seconds(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_valid = !fraction.is_empty() && fraction.bytes().all(|it| it.is_ascii_digit());
    let digits = fraction.bytes().chain(std::iter::repeat(b'0')).take(FRACTION_DIGITS);
    let fraction =
        is_valid.then(|| digits.fold(0, |value, it| value * 10 + i128::from(it - b'0')))?;
    integer(whole)?.checked_mul(SECOND)?.checked_add(fraction)
}

fn parse_date(text: &str) -> Option<i128> {
    let mut parts = text.rsplitn(3, '-');
    let (day, month, year) = (parts.next()?, two_digits(parts.next()?, 12)?, parts.next()?);
    let (sign, digits) = year.strip_prefix('-').map_or((1, year), |it| (-1, it));
    let is_valid = digits.len() == 4
        || (5..=YEAR_DIGITS_MAX).contains(&digits.len()) && !digits.starts_with('0');
    let year = sign * integer(digits).filter(|_| is_valid)?;
    let day = two_digits(day, month_days(year, month))?;
    (month > 0 && day > 0).then(|| (days_before(year, month) + day - 1) * DAY)
}

/// Parses `--MM-DD`.
fn parse_yearless(text: &str) -> Option<i128> {
    parse_date(&format!("{REFERENCE_YEAR}-{}", text.strip_prefix("--")?))
}

fn parse_time(text: &str) -> Option<i128> {
    let mut parts = text.splitn(3, ':');
    let (hours, minutes, seconds) =
        (two_digits(parts.next()?, 24)?, two_digits(parts.next()?, 59)?, parts.next()?);
    two_digits(seconds.split('.').next()?, 59)?;
    Some(hours * HOUR + minutes * MINUTE + parse_seconds(seconds)?).filter(|it| *it <= DAY)
}

/// Splits off the time zone. Returns `None` if that is invalid.
fn split_zone(text: &str) -> Option<(&str, Option<i128>)> {
    if let Some(rest) = text.strip_suffix('Z') {
        return Some((rest, Some(0)));
    }
    let (rest, zone) = text.split_at_checked(text.len().saturating_sub(6))?;
    let [sign @ (b'+' | b'-'), _, _, b':', _, _] = zone.as_bytes() else {
        return Some((text, None));
    };
    let offset = two_digits(zone.get(1..3)?, 14)? * HOUR + two_digits(zone.get(4..)?, 59)? * MINUTE;
    (offset <= 14 * HOUR).then_some((rest, Some(if *sign == b'-' { -offset } else { offset })))
}
