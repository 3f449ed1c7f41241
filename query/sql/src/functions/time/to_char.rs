//! `to_char` of times. A format with a `%` is one of `strftime`, and any other is a template.

use std::fmt::Write;

use chrono::{DateTime, FixedOffset};
use pyralog_values::time::{
    Civil, DAY_US, HOUR_US, MINUTE_US, MONTHS, SECOND_US, Unit, WEEKDAYS, Zone, is_finite,
    out_of_range, weekday,
};
use pyralog_values::{Datum, Error, Result, Type};

use super::template::{self, Case, Field, Item, ROMAN_MONTHS};
use super::{parts, zone_of, zoned};
use crate::functions::{Arguments, Functions};

/// The fields of a timestamp, or those of an interval, which can be negative.
struct Moment {
    date: Civil,
    time_us: i64,
    /// The days since 1970. An interval has none.
    days: Option<i64>,
    /// The zone and the instant, if the value is one.
    instant: Option<(Zone, i64)>,
}

pub(super) fn declare(all: &mut Functions) {
    for own in ["timestamp", "timestamptz", "time", "interval"] {
        for name in ["to_char", "date_format"] {
            zoned(own, all.row(&format!("{name}({own}, text) text"), to_char));
        }
    }
}

fn to_char<'a>(row: &Arguments<'a>) -> Result<Datum<'a>> {
    let (format, own, zone) = (row.text(1), &row.call.types[0], zone_of(row.call, 0));
    if format.is_empty() || matches!(row[0], Datum::Int(it) if !is_finite(it)) {
        return Ok(Datum::Null);
    } else if template::is_strftime(format) {
        let Datum::Int(time) = row[0] else {
            return Err(Error::unsupported("a format with % for an interval")
                .hint("use a template such as 'HH24:MI:SS'"));
        };
        return strftime(time, zone, format).map(Datum::from);
    }
    let moment = if matches!(own, Type::Interval | Type::Time) {
        let [months, day, time_us] =
            if *own == Type::Time { [0, 0, row[0].int()] } else { parts(row[0].interval()) };
        Moment {
            date: Civil { year: months / 12, month: months % 12, day },
            time_us,
            days: None,
            instant: None,
        }
    } else {
        let local = zone.local(row[0].int())?;
        let (days, instant) =
            (local.div_euclid(DAY_US), (*own == Type::TimestampTz).then_some((zone, row[0].int())));
        Moment {
            date: Civil::of_days(days),
            time_us: local.rem_euclid(DAY_US),
            days: Some(days),
            instant,
        }
    };
    let mut text = String::new();
    for item in row.compiled(format, || Ok(template::parse(format)))?.iter() {
        match item {
            Item::Plain(letter) | Item::Quoted(letter) => text.push(*letter),
            Item::Field(field) => {
                text.push_str(&moment.word(field)?.map_or_else(|| moment.digits(field), Ok)?);
            }
        }
    }
    Ok(text.into())
}

fn strftime(instant: i64, zone: Zone, format: &str) -> Result<String> {
    let offset =
        i32::try_from(zone.offset_us(instant) / SECOND_US).ok().and_then(FixedOffset::east_opt);
    let (time, offset) = DateTime::from_timestamp_micros(instant)
        .zip(offset)
        .ok_or_else(|| out_of_range("timestamp"))?;
    let mut text = String::new();
    write!(text, "{}", time.with_timezone(&offset).format(format))
        .map_err(|_| Error::new("22007", format!("invalid strftime format: \"{format:.100}\"")))?;
    Ok(text)
}

fn nth(names: &[&'static str], position: i64) -> &'static str {
    usize::try_from(position).ok().and_then(|it| names.get(it)).copied().unwrap_or_default()
}

impl Moment {
    fn days(&self) -> Result<i64> {
        self.days.ok_or_else(|| {
            Error::new("22007", "invalid format specification for an interval value")
                .hint("intervals are not tied to specific calendar dates")
        })
    }

    /// Returns a field that is not a plain number.
    fn word(&self, field: &Field) -> Result<Option<String>> {
        let (is_bc, is_pm) = (self.date.year <= 0, self.time_us % DAY_US >= 12 * HOUR_US);
        let offset = || {
            self.days().map(|_| self.instant.map_or(0, |(zone, instant)| zone.offset_us(instant)))
        };
        let hours = |east: i64, width: usize| {
            format!("{}{:0width$}", if east < 0 { '-' } else { '+' }, east.abs() / HOUR_US)
        };
        let minutes = |east: i64| east.abs() % HOUR_US / MINUTE_US;
        let month = || self.days().map(|_| nth(&MONTHS, self.date.month - 1));
        let (word, width): (&str, usize) = match field.name {
            "AM" | "PM" => (if is_pm { "PM" } else { "AM" }, 0),
            "A.M." | "P.M." => (if is_pm { "P.M." } else { "A.M." }, 0),
            "AD" | "BC" => (self.days().and(Ok(if is_bc { "BC" } else { "AD" }))?, 0),
            "A.D." | "B.C." => (self.days().and(Ok(if is_bc { "B.C." } else { "A.D." }))?, 0),
            "MONTH" => (month()?, 9),
            "MON" => (&month()?[..3], 0),
            "DAY" => (nth(&WEEKDAYS, weekday(self.days()?)), 9),
            "DY" => (&nth(&WEEKDAYS, weekday(self.days()?))[..3], 0),
            "RM" => match (self.date.month, self.date.year) {
                (0, 0) => ("", 0),
                (0, year) => (if year < 0 { "I" } else { "XII" }, 4),
                (month, _) => {
                    (nth(&ROMAN_MONTHS, if month < 0 { month + 12 } else { month - 1 }), 4)
                }
            },
            "TZ" => (
                &self
                    .days()
                    .map(|_| self.instant.map(|(zone, instant)| zone.abbreviation(instant)))?
                    .unwrap_or_default(),
                0,
            ),
            "TZH" => (&hours(offset()?, 2), 0),
            "TZM" => (&format!("{:02}", minutes(offset()?)), 0),
            "OF" => {
                let (east, width) = (offset()?, if field.is_padded { 2 } else { 0 });
                return Ok(Some(if east % HOUR_US == 0 {
                    hours(east, width)
                } else {
                    format!("{}:{:02}", hours(east, width), minutes(east))
                }));
            }
            "FX" => ("", 0),
            _ => return Ok(None),
        };
        let width = if field.is_padded { width } else { 0 };
        Ok(Some(format!("{:width$}", field.case.apply(word))))
    }

    fn digits(&self, field: &Field) -> Result<String> {
        let (name, Civil { year, month, day }, time) = (field.name, self.date, self.time_us);
        let of = |unit: Unit| self.days().map(|it| unit.of_date(it));
        let shown_year =
            || if self.days.is_some() { of(Unit::Year).map(i64::abs) } else { Ok(year) };
        let last = |year: i64| {
            if name.len() < 4 {
                (year % [1, 10, 100, 1000][name.len()], name.len())
            } else {
                (year, 4)
            }
        };
        let fraction =
            |places: u8| (time % SECOND_US / 10_i64.pow((6 - places).into()), usize::from(places));
        let ordinal = || {
            if self.days.is_some() { self.date.ordinal() } else { (year * 12 + month) * 30 + day }
        };
        let (number, width) = match name {
            "HH24" => (time / HOUR_US, 2),
            "HH" | "HH12" => (Some(time / HOUR_US % 12).filter(|it| *it != 0).unwrap_or(12), 2),
            "MI" => (time % HOUR_US / MINUTE_US, 2),
            "SS" => (time % MINUTE_US / SECOND_US, 2),
            "SSSS" | "SSSSS" => (time / SECOND_US, 0),
            "MS" => fraction(3),
            "US" => fraction(6),
            "YYYY" | "YYY" | "YY" | "Y" => last(shown_year()?),
            "Y,YYY" => (shown_year()?, 0),
            "IYYY" | "IYY" | "IY" | "I" => last(of(Unit::IsoYear)?.abs()),
            "CC" => (of(Unit::Century).unwrap_or(year / 100), 2),
            "Q" if month == 0 => return Ok(String::new()),
            "Q" => ((month - 1) / 3 + 1, 0),
            "MM" => (month, 2),
            "WW" => ((ordinal() - 1) / 7 + 1, 2),
            "IW" => (of(Unit::Week)?, 2),
            "W" => ((day - 1) / 7 + 1, 0),
            "DDD" => (ordinal(), 3),
            "IDDD" => ((of(Unit::Week)? - 1) * 7 + of(Unit::IsoDayOfWeek)?, 3),
            "DD" => (day, 2),
            "D" => (of(Unit::DayOfWeek)? + 1, 0),
            "ID" => (of(Unit::IsoDayOfWeek)?, 0),
            "J" => (of(Unit::Julian)?, 0),
            // The rest are `FF1` to `FF6`.
            _ => fraction(name.as_bytes()[2] - b'0'),
        };
        let is_fraction = matches!(name, "MS" | "US") || name.starts_with("FF");
        let has_sign = number < 0 && !is_fraction && !name.starts_with('D');
        let width = if field.is_padded || is_fraction { width + usize::from(has_sign) } else { 0 };
        let text = if name == "Y,YYY" {
            format!("{},{:03}", number / 1000, number % 1000)
        } else {
            format!("{number:0width$}")
        };
        Ok(text + &field.ordinal.map_or_default(|it| ordinal_suffix(number, it)))
    }
}

fn ordinal_suffix(number: i64, case: Case) -> String {
    case.apply(match (number.abs() % 100, number.abs() % 10) {
        (11..=13, _) | (_, 0 | 4..) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        _ => "rd",
    })
}
