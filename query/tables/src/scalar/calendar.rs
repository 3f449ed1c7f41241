//! Dates, times and time zones. A *local time* counts microseconds since 1970 on a wall clock, and an *instant* counts them in UTC.

use chrono::{DateTime, Datelike as _, Months, NaiveDate, NaiveDateTime};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::datatypes::IntervalMonthDayNano;
use pyralog_engine::failure::Failure;
use pyralog_engine::with_offset;

use super::decimal::Decimal;
use crate::column_type::ColumnType;
use crate::error::{Result, fail, unsupported};

pub(crate) const SECOND_US: i64 = 1_000_000;
pub(crate) const MINUTE_US: i64 = 60 * SECOND_US;
pub(crate) const HOUR_US: i64 = 60 * MINUTE_US;
pub(crate) const DAY_US: i64 = 24 * HOUR_US;

/// The common abbreviations of time zones, each with its hours east of Greenwich.
const ABBREVIATIONS: [(&str, i64); 18] = [
    ("z", 0),
    ("utc", 0),
    ("gmt", 0),
    ("wet", 0),
    ("bst", 1),
    ("cet", 1),
    ("cest", 2),
    ("eet", 2),
    ("eest", 3),
    ("jst", 9),
    ("est", -5),
    ("edt", -4),
    ("cst", -6),
    ("cdt", -5),
    ("mst", -7),
    ("mdt", -6),
    ("pst", -8),
    ("pdt", -7),
];

/// Words and parts of words that occur in the formats of `PostgreSQL` other than ISO 8601.
const OTHER_FORMATS: &str = "infinity now today tomorrow yesterday allballs jan feb mar apr may jun jul aug sep oct nov dec / bc";

#[derive(Clone, Copy)]
pub(crate) enum Zone {
    /// An offset in microseconds east of Greenwich.
    Fixed(i64),
    Named(Tz),
}

pub(crate) fn out_of_range() -> Failure {
    fail("22008", "a date, time or interval is out of range")
}

impl Zone {
    /// Parses a name, or an offset that counts east of Greenwich.
    pub(crate) fn parse(name: &str) -> Result<Self> {
        if let Some((_, hours)) = ABBREVIATIONS.iter().find(|it| it.0.eq_ignore_ascii_case(name)) {
            return Ok(Self::Fixed(hours * HOUR_US));
        }
        if let Some(digits) = name.strip_prefix(['+', '-']) {
            let clock = match digits.len() {
                _ if digits.contains(':') || !digits.is_ascii() => digits.to_owned(),
                ..=2 => format!("{digits}:00"),
                len => format!("{}:{}", &digits[..len - 2], &digits[len - 2..]),
            };
            let offset = clock_time(&clock).and_then(Result::ok).filter(|it| *it < 16 * HOUR_US);
            let offset = offset
                .ok_or_else(|| fail("22009", format!("the offset {name} is out of range")))?;
            return Ok(Self::Fixed(if name.starts_with('-') { -offset } else { offset }));
        }
        let capitalized = || {
            let words = name.split_inclusive(['/', '_', '-']).flat_map(str::char_indices);
            words.map(
                |(at, it)| if at == 0 { it.to_ascii_uppercase() } else { it.to_ascii_lowercase() },
            )
        };
        let zone = name.parse().or_else(|_| capitalized().collect::<String>().parse());
        zone.map(Self::Named).map_err(|_| fail("22023", format!("unknown time zone {name:?}")))
    }

    /// Parses a name, or an offset such as `+2` or `UTC+2` that counts west of Greenwich.
    pub(crate) fn parse_posix(name: &str) -> Result<Self> {
        let offset = name.trim_start_matches(char::is_alphabetic);
        match Self::parse(offset) {
            Ok(Self::Fixed(west)) => Ok(Self::Fixed(-west)),
            _ => Self::parse(name),
        }
    }

    /// Returns the microseconds east of Greenwich at an instant.
    pub(crate) fn offset(self, instant: i64) -> i64 {
        match self {
            Self::Fixed(offset) => offset,
            Self::Named(zone) => DateTime::from_timestamp_micros(instant).map_or(0, |time| {
                i64::from(with_offset(time, zone).offset().local_minus_utc()) * SECOND_US
            }),
        }
    }

    pub(crate) fn local(self, instant: i64) -> Result<i64> {
        checked(instant.checked_add(self.offset(instant)))
    }

    /// Returns the instant of a local time. A skipped time has the offset before the transition, and a repeated one that after it.
    pub(crate) fn instant(self, local: i64) -> Result<i64> {
        let later = self.offset(checked(Some(local))? + DAY_US);
        let is_later = self.offset(local - later) == later;
        checked(Some(local - if is_later { later } else { self.offset(local - DAY_US) }))
    }

    /// Adds months and days on the wall clock, and then the time.
    pub(crate) fn add(self, mut instant: i64, interval: IntervalMonthDayNano) -> Result<i64> {
        if interval.months != 0 {
            let (time, months) =
                (civil(self.local(instant)?)?, Months::new(interval.months.unsigned_abs()));
            let moved = if interval.months < 0 {
                time.checked_sub_months(months)
            } else {
                time.checked_add_months(months)
            };
            instant = self.instant(checked(moved.map(|it| it.and_utc().timestamp_micros()))?)?;
        }
        if interval.days != 0 {
            let (local, days) = (self.local(instant)?, DAY_US.checked_mul(interval.days.into()));
            instant = self.instant(checked(days.and_then(|it| it.checked_add(local)))?)?;
        }
        checked(instant.checked_add(interval.nanoseconds / 1000))
    }

    /// Subtracts the fields of two instants. A negative number of days borrows the length of the earlier instant's month.
    pub(crate) fn age(self, end: i64, start: i64) -> Result<IntervalMonthDayNano> {
        let sign = if end < start { -1 } else { 1 };
        let (later, earlier) = (self.local(end.max(start))?, self.local(end.min(start))?);
        let (a, b) = (civil(later)?.date(), civil(earlier)?.date());
        let time = later.rem_euclid(DAY_US) - earlier.rem_euclid(DAY_US);
        let mut days = i64::from(a.day()) - i64::from(b.day()) + time.div_euclid(DAY_US);
        let mut months =
            i64::from(a.year() - b.year()) * 12 + i64::from(a.month()) - i64::from(b.month());
        if days < 0 {
            (months, days) = (months - 1, days + i64::from(b.num_days_in_month()));
        }
        super::interval::new(sign * months, sign * days, sign * time.rem_euclid(DAY_US))
    }

    /// Truncates an instant to a unit of `date_trunc`.
    pub(crate) fn truncate(self, instant: i64, unit: &str) -> Result<i64> {
        let local = self.local(instant)?;
        let (date, clock) =
            (civil(local)?.date(), |length: i64| Ok(instant - local.rem_euclid(length)));
        let first = |year, month| NaiveDate::from_ymd_opt(year, month, 1);
        let start = match unit {
            "microsecond" => return Ok(instant),
            "millisecond" => return clock(1000),
            "second" => return clock(SECOND_US),
            "minute" => return clock(MINUTE_US),
            "hour" => return clock(HOUR_US),
            "day" => Some(date),
            "week" => date.week(chrono::Weekday::Mon).checked_first_day(),
            "month" => first(date.year(), date.month()),
            "quarter" => first(date.year(), date.month0() / 3 * 3 + 1),
            "year" => first(date.year(), 1),
            "decade" => first(date.year() / 10 * 10, 1),
            "century" => first((date.year() - 1) / 100 * 100 + 1, 1),
            "millennium" => first((date.year() - 1) / 1000 * 1000 + 1, 1),
            _ => return Err(unknown_unit(unit)),
        };
        self.instant(checked(start.map(midnight))?)
    }

    /// Returns a field of `extract`.
    pub(crate) fn extract(self, instant: i64, unit: &str) -> Result<Decimal> {
        let local = self.local(instant)?;
        let (date, time) = (civil(local)?.date(), local.rem_euclid(DAY_US));
        let year = i64::from(date.year());
        let number = match unit {
            "epoch" => return Ok(Decimal::new(instant, 6)),
            "day" => date.day().into(),
            "dow" => date.weekday().num_days_from_sunday().into(),
            "isodow" => date.weekday().number_from_monday().into(),
            "doy" => date.ordinal().into(),
            "week" => date.iso_week().week().into(),
            "isoyear" => date.iso_week().year().into(),
            "month" => date.month().into(),
            "quarter" => date.quarter().into(),
            "year" => year,
            "decade" => year / 10,
            "century" => (year + 99) / 100,
            "millennium" => (year + 999) / 1000,
            "timezone" => (local - instant) / SECOND_US,
            "timezone_hour" => (local - instant) / HOUR_US,
            "timezone_minute" => (local - instant) % HOUR_US / MINUTE_US,
            _ => return extract_from_time(time, unit),
        };
        Ok(Decimal::new(number, 0))
    }
}

/// Returns a field of `extract` that is shorter than a day.
pub(crate) fn extract_from_time(time_us: i64, unit: &str) -> Result<Decimal> {
    Ok(match unit {
        "epoch" => Decimal::new(time_us, 6),
        "hour" => Decimal::new(time_us / HOUR_US, 0),
        "minute" => Decimal::new(time_us % HOUR_US / MINUTE_US, 0),
        "second" => Decimal::new(time_us % MINUTE_US, 6),
        "millisecond" => Decimal::new(time_us % MINUTE_US, 3),
        "microsecond" => Decimal::new(time_us % MINUTE_US, 0),
        _ => return Err(unknown_unit(unit)),
    })
}

fn unknown_unit(unit: &str) -> Failure {
    unsupported(format!("the unit {unit:?} for this type"))
}

/// Checks that a time is in the year 1 or later, and not beyond the calendar.
pub(crate) fn checked(time_us: Option<i64>) -> Result<i64> {
    const YEAR_1_US: i64 = -62_135_596_800 * SECOND_US;
    const YEAR_200_000_US: i64 = 6_249_223_180_800 * SECOND_US;
    match time_us {
        Some(time @ YEAR_1_US..YEAR_200_000_US) => Ok(time),
        // A local time on the first day may be an instant on the day before it.
        Some(time) if (YEAR_1_US - DAY_US..YEAR_1_US).contains(&time) => Ok(time),
        _ => Err(out_of_range()),
    }
}

fn civil(time_us: i64) -> Result<NaiveDateTime> {
    DateTime::from_timestamp_micros(time_us).map(|it| it.naive_utc()).ok_or_else(out_of_range)
}

fn midnight(date: NaiveDate) -> i64 {
    NaiveDateTime::from(date).and_utc().timestamp_micros()
}

fn number(digits: &str) -> Option<i64> {
    digits.parse::<u32>().ok().filter(|_| !digits.starts_with('+')).map(i64::from)
}

/// Parses `H:MM[:SS[.F]]` with any number of hours. Returns `None` for another format.
fn clock_time(text: &str) -> Option<Result<i64>> {
    let (hours, rest) = text.split_once(':')?;
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let (seconds, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    let (hours, minutes, seconds) = (number(hours)?, number(minutes)?, number(seconds)?);
    if !fraction.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let digits = fraction.bytes().chain(std::iter::repeat(b'0')).take(9);
    let nanoseconds = digits.fold(0, |sum, it| sum * 10 + i64::from(it - b'0'));
    // A tie goes to the even microsecond.
    let micros = (nanoseconds + 499 + nanoseconds / 1000 % 2) / 1000;
    let time = hours
        .checked_mul(HOUR_US)
        .and_then(|it| it.checked_add(minutes.min(60) * MINUTE_US + seconds * SECOND_US + micros));
    Some(time.filter(|_| minutes < 60 && seconds <= 60).ok_or_else(out_of_range))
}

/// The parts of a date, time or timestamp in ISO 8601 format.
#[derive(Default)]
pub(crate) struct WrittenTime {
    /// The local time at which the day begins.
    pub(crate) date: i64,
    pub(crate) time: i64,
    pub(crate) zone: Option<Zone>,
}

impl WrittenTime {
    /// Parses a value of a type. A `time` needs a time, and the other types a date.
    pub(crate) fn parse(text: &str, column_type: ColumnType) -> Result<Self> {
        if text.trim().eq_ignore_ascii_case("epoch") {
            return Ok(Self { zone: Some(Zone::Fixed(0)), ..Self::default() });
        }
        let parsed = Self::parse_iso(text.trim(), column_type == ColumnType::Time);
        let shown = || text.chars().take(100).collect::<String>();
        let parsed = parsed.ok_or_else(|| {
            let lower = text.to_lowercase();
            if OTHER_FORMATS.split(' ').any(|it| lower.contains(it)) {
                return unsupported(format!("the {column_type} {:?}", shown()))
                    .hint("use ISO 8601");
            }
            column_type.invalid(text)
        })?;
        parsed.map_err(|failure| failure.within(&format!("{:?}", shown())))
    }

    fn parse_iso(text: &str, is_time: bool) -> Option<Result<Self>> {
        let end = text
            .find(|it: char| !it.is_ascii_digit() && it != '-' && it != '/')
            .unwrap_or(text.len());
        let (mut date, mut rest) = (Some(0), text);
        if !(is_time && text[end..].starts_with(':')) {
            let mut fields = text[..end].splitn(3, ['-', '/']);
            let (year, month, day) = match fields.next()? {
                digits if end == 8 && digits.len() == 8 => {
                    (&digits[..4], &digits[4..6], &digits[6..])
                }
                year => (year, fields.next()?, fields.next()?),
            };
            let year = Some(number(year).filter(|_| year.len() >= 3)?).filter(|it| *it > 0);
            let (month, day) = (month.parse().ok()?, day.parse().ok()?);
            date = year
                .and_then(|it| NaiveDate::from_ymd_opt(it.try_into().ok()?, month, day))
                .map(midnight);
            rest = text[end..].strip_prefix(['T', 't']).unwrap_or(&text[end..]).trim_start();
        }
        let end = rest
            .find(|it: char| !it.is_ascii_digit() && it != ':' && it != '.')
            .unwrap_or(rest.len());
        let mut time = if end == 0 && !is_time { Ok(0) } else { clock_time(&rest[..end])? };
        rest = rest[end..].trim_start();
        let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
        if let Some(half) = ["am", "pm"].iter().position(|it| word.eq_ignore_ascii_case(it)) {
            let noon = if half == 0 { 0 } else { 12 * HOUR_US };
            time = time.and_then(|it| {
                (it < 13 * HOUR_US).then_some(it % (12 * HOUR_US) + noon).ok_or_else(out_of_range)
            });
            rest = after.trim_start();
        }
        let zone = match (!rest.is_empty()).then(|| Zone::parse(rest)).transpose() {
            Err(_) if !rest.starts_with(['+', '-']) && !rest.contains('/') => return None,
            zone => zone,
        };
        Some(time.and_then(|time| {
            Ok(Self { date: checked(date.filter(|_| time <= DAY_US))?, time, zone: zone? })
        }))
    }
}

pub(crate) fn format_date(local: i64) -> Result<String> {
    let date = civil(local)?;
    Ok(format!("{:04}-{:02}-{:02}", date.year(), date.month(), date.day()))
}

/// Formats a time of day, or the magnitude of the time of an interval.
pub(crate) fn format_time(time_us: i64) -> String {
    pyralog_engine::format_clock(time_us * 1000)
}

pub(crate) fn format_timestamp(local: i64) -> Result<String> {
    Ok(format!("{} {}", format_date(local)?, format_time(local.rem_euclid(DAY_US))))
}

pub(crate) fn format_instant(instant: i64, zone: Zone) -> Result<String> {
    let (offset, local) = (zone.offset(instant), format_timestamp(zone.local(instant)?)?);
    let sign = if offset < 0 { '-' } else { '+' };
    Ok(format!("{local}{sign}{}", format_time(offset).trim_end_matches(":00")))
}
