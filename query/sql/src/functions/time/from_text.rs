//! `to_date`, `to_timestamp` and their relatives for text. A format with a `%` is one of `strftime`, and any other is a template.

use std::collections::BTreeMap;

use chrono::format::{Parsed, StrftimeItems};
use pyralog_values::time::{
    self, Civil, DAY_US, HOUR_US, MINUTE_US, MONTHS, SECOND_US, WEEKDAYS, Zone, checked_date,
    checked_timestamp, weekday,
};
use pyralog_values::{Datum, Error, Result, Type};

use super::making::of_seconds;
use super::template::{self, Field, Item, ROMAN_MONTHS};
use crate::functions::{Arguments, Functions};

/// A date, a time of day and perhaps an offset.
struct Written {
    days: i64,
    time_us: i64,
    zone: Option<Zone>,
}

/// The numbers of the fields that a template has read, by the first pattern with their meaning.
#[derive(Default)]
struct Fields(BTreeMap<&'static str, i64>);

pub(super) fn declare(all: &mut Functions) {
    all.row("to_timestamp(text, text...) timestamptz", |row| {
        let Written { days, time_us, zone } = read(row)?;
        let local =
            checked_timestamp(days.checked_mul(DAY_US).and_then(|it| it.checked_add(time_us)))?;
        zone.unwrap_or(row.environment().zone).instant(local).map(Datum::from)
    })
    .stable()
    .partial();
    // A literal has this type even if it is a number of seconds.
    all.row("to_timestamp(text) timestamptz", |row| match row.text(0).trim().parse() {
        Ok(seconds) => of_seconds(seconds).map(Datum::from),
        Err(_) => time::parse(&Type::TimestampTz.into(), row.text(0), row.environment()),
    })
    .stable()
    .partial();
    all.row("to_date(text, text...) date", |row| {
        checked_date(Some(read(row)?.days)).map(Datum::from)
    })
    .partial();
    all.row("to_time(text, text...) time", |row| Ok(read(row)?.time_us.into())).partial();
    all.sql("to_date(any) date", "CAST($1 AS date)");
    all.sql("to_time(any) time", "CAST($1 AS time)");
    all.sql("to_timestamp(timestamptz) timestamptz", "$1");
    all.sql("to_unixtime(text) int8", "to_unixtime(CAST($1 AS timestamptz))");
    for name in
        ["to_timestamp_seconds", "to_timestamp_millis", "to_timestamp_micros", "to_timestamp_nanos"]
    {
        all.sql(&format!("{name}(text) timestamptz"), "CAST($1 AS timestamptz)");
        all.rewrite(&format!("{name}(text, text...) timestamptz"), |binder, arguments| {
            binder.call("to_timestamp", arguments)
        });
    }
}

/// Reads the first argument with the first of the formats that fits.
fn read(row: &Arguments<'_>) -> Result<Written> {
    let with = |format: &str| {
        if template::is_strftime(format) {
            return strptime(row.text(0), format).map_err(|error| {
                invalid(format!(
                    "cannot read \"{:.100}\" with the format \"{format:.100}\": {error}",
                    row.text(0)
                ))
            });
        }
        let fields =
            Fields::read(row.text(0), &row.compiled(format, || Ok(template::parse(format)))?)?;
        fields.written()?.ok_or_else(|| {
            Error::new(
                "22008",
                format!("date/time field value out of range: \"{:.100}\"", row.text(0)),
            )
        })
    };
    row[2..].iter().fold(with(row.text(1)), |found, format| found.or_else(|_| with(format.text())))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new("22007", message)
}

fn strptime(text: &str, format: &str) -> chrono::ParseResult<Written> {
    let mut parsed = Parsed::new();
    chrono::format::parse(&mut parsed, text, StrftimeItems::new(format))?;
    let mut offset = parsed.offset();
    if parsed.timestamp().is_some() {
        offset = offset.or(Some(0));
    } else {
        if parsed.hour_mod_12().is_none() {
            parsed.set_hour(0)?;
        }
        if parsed.minute().is_none() {
            parsed.set_minute(0)?;
        }
        if parsed.year().or(parsed.year_mod_100()).or(parsed.isoyear()).is_none()
            && parsed.day().or(parsed.month()).or(parsed.ordinal()).is_none()
        {
            parsed.set_year(1970).and(parsed.set_ordinal(1))?;
        }
    }
    let local =
        parsed.to_naive_datetime_with_offset(offset.unwrap_or(0))?.and_utc().timestamp_micros();
    Ok(Written {
        days: local.div_euclid(DAY_US),
        time_us: local.rem_euclid(DAY_US),
        zone: offset.map(|it| Zone::fixed(i64::from(it) * SECOND_US)),
    })
}

/// Returns the words that a field can be, in the order of their numbers from 1.
fn words(name: &str) -> Option<(&'static str, Vec<&'static str>)> {
    Some(match name {
        "AM" | "PM" => ("PM", vec!["AM", "PM"]),
        "A.M." | "P.M." => ("PM", vec!["A.M.", "P.M."]),
        "AD" | "BC" => ("BC", vec!["AD", "BC"]),
        "A.D." | "B.C." => ("BC", vec!["A.D.", "B.C."]),
        "MONTH" => ("MM", MONTHS.into()),
        "MON" => ("MM", MONTHS.map(|it| &it[..3]).into()),
        "RM" => ("MM", ROMAN_MONTHS.into()),
        "DAY" => ("D", WEEKDAYS.into()),
        "DY" => ("D", WEEKDAYS.map(|it| &it[..3]).into()),
        _ => return None,
    })
}

/// Removes a number. One that another directly follows has a fixed number of digits.
fn number(rest: &mut &str, name: &str, width: Option<usize>) -> Result<(i64, usize)> {
    let sign = usize::from(rest.starts_with(['+', '-']));
    let length = sign + rest[sign..].bytes().take_while(u8::is_ascii_digit).count();
    let (digits, after) = rest.split_at(length.min(width.unwrap_or(length)));
    if digits.len() <= sign || width.is_some_and(|it| it > length) {
        return Err(invalid(format!("invalid value \"{rest:.10}\" for \"{name}\"")));
    }
    *rest = after;
    let value: i32 = digits.parse().map_err(|_| {
        Error::new("22008", format!("value for \"{name}\" in source string is out of range"))
    })?;
    Ok((value.into(), digits.len()))
}

impl Fields {
    /// Reads by the rules of the manual: blanks around fields are ignored unless the template has `FX`, and separators are optional.
    fn read(mut rest: &str, items: &[Item]) -> Result<Self> {
        let (mut fields, mut is_exact, mut blanks, text) = (Self::default(), false, 0_usize, rest);
        for (at, item) in items.iter().enumerate() {
            is_exact |= matches!(item, Item::Field(Field { name: "FX", .. }));
            if !is_exact && (at == 0 || matches!(item, Item::Field(_))) {
                blanks += rest.len() - rest.trim_ascii_start().len();
                rest = rest.trim_ascii_start();
            }
            let mut letters = rest.chars();
            let Some(next) = letters.next() else { break };
            match item {
                Item::Field(Field { name: "FX", .. }) => {}
                Item::Field(field) => {
                    let is_joined = match items.get(at + 1) {
                        Some(Item::Field(next)) => {
                            words(next.name).is_none() && !next.name.starts_with("TZ")
                        }
                        Some(Item::Plain(letter) | Item::Quoted(letter)) => letter.is_ascii_digit(),
                        None => false,
                    };
                    // A separator of the template may have taken the sign of the offset.
                    let follows_minus = text[..text.len() - rest.len()].ends_with('-');
                    fields.field(
                        &mut rest,
                        field,
                        is_joined && field.is_padded && field.ordinal.is_none(),
                        follows_minus,
                    )?;
                    blanks = if is_exact { 0 } else { rest.len() - rest.trim_ascii_start().len() };
                    rest = &rest[blanks..];
                }
                Item::Plain(letter)
                    if !is_exact && letter.is_ascii() && !letter.is_alphanumeric() =>
                {
                    if next.is_ascii() && !next.is_alphanumeric() {
                        rest = letters.as_str();
                    } else {
                        blanks = blanks.saturating_sub(1);
                    }
                }
                _ if blanks > 0 => blanks -= 1,
                _ => rest = letters.as_str(),
            }
        }
        Ok(fields)
    }

    fn field(
        &mut self,
        rest: &mut &str,
        field: &Field,
        is_joined: bool,
        follows_minus: bool,
    ) -> Result<()> {
        let name = field.name;
        if let Some((key, words)) = words(name) {
            let fitting = (1..).zip(words).filter(|it| {
                rest.get(..it.1.len()).is_some_and(|start| start.eq_ignore_ascii_case(it.1))
            });
            let (value, word) = fitting
                .max_by_key(|it| it.1.len())
                .ok_or_else(|| invalid(format!("invalid value \"{rest:.10}\" for \"{name}\"")))?;
            *rest = &rest[word.len()..];
            return self.set(key, value);
        }
        let width = match name {
            "TZ" | "OF" => {
                return Err(Error::unsupported(format!("the field {name} outside of to_char"))
                    .hint("use TZH:TZM"));
            }
            "TZH" => {
                self.set(
                    "sign",
                    if rest.starts_with('-') || follows_minus && !rest.starts_with('+') {
                        -1
                    } else {
                        1
                    },
                )?;
                *rest = rest.strip_prefix(['+', '-']).unwrap_or(rest);
                2
            }
            "Y,YYY" => {
                let thousands = number(rest, name, None)?.0;
                *rest = rest
                    .strip_prefix(',')
                    .ok_or_else(|| invalid("invalid input string for \"Y,YYY\""))?;
                let year = thousands * 1000 + number(rest, name, Some(3))?.0;
                *rest = rest.get(field.ordinal.map_or(0, |_| 2)..).unwrap_or_default();
                return self.set("YYYY", year);
            }
            "HH24" | "HH12" | "TZM" => 2,
            "MS" | "IDDD" => 3,
            "US" => 6,
            "ID" => 1,
            _ => name.strip_prefix("FF").and_then(|it| it.parse().ok()).unwrap_or(name.len()),
        };
        let (value, digits) = number(rest, name, is_joined.then_some(width))?;
        if field.ordinal.is_some() {
            *rest = rest.get(2..).unwrap_or_default();
        }
        match name {
            "YYYY" | "YYY" | "YY" | "Y" | "IYYY" | "IYY" | "IY" | "I" => {
                // A short year is the one nearest to 2020.
                let century = match value {
                    _ if name.len() == 4 || digits >= 4 => 0,
                    ..70 | 100..520 => 2000,
                    70..100 => 1900,
                    _ => 1000,
                };
                self.set("year digits", name.len().try_into().unwrap_or(4))?;
                self.set(if name.starts_with('I') { "IYYY" } else { "YYYY" }, value + century)
            }
            "ID" => self.set("D", value % 7 + 1),
            "HH" | "HH12" => self.set("12 hours", 1).and(self.set("HH24", value)),
            "SSSSS" => self.set("SSSS", value),
            "MS" => self.set(name, value * [1, 100, 10].get(digits).unwrap_or(&1)),
            _ if name == "US" || name.starts_with("FF") => {
                let step =
                    if name == "US" { 1 } else { [1, 100_000, 10_000, 1000, 100, 10, 1][width] };
                let value = value * [1, 100_000, 10_000, 1000, 100, 10].get(digits).unwrap_or(&1);
                self.set("step", step).and(self.set("US", value))
            }
            _ => self.set(name, value),
        }
    }

    fn set(&mut self, name: &'static str, value: i64) -> Result<()> {
        let conflicts = self.0.insert(name, value).is_some_and(|it| it != value);
        if conflicts {
            Err(invalid(format!("conflicting values for \"{name}\" field in formatting string")))
        } else {
            Ok(())
        }
    }

    /// Returns a field, or 0 if it is missing.
    fn get(&self, name: &str) -> i64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|it| self.0.contains_key(it))
    }

    /// Combines the fields. Returns `None` if one is out of range.
    fn written(&self) -> Result<Option<Written>> {
        let is_iso = self.has_any(&["IYYY", "IW", "IDDD"]);
        let mut hour = self.get("HH24");
        if is_iso && self.has_any(&["YYYY", "MM", "DD", "DDD", "WW", "W"]) {
            return Err(invalid("invalid combination of date conventions")
                .hint("do not mix Gregorian and ISO week dates in a template"));
        } else if self.has_any(&["DDD", "IDDD"]) && !self.has_any(&["year digits", "YYYY", "CC"]) {
            return Err(invalid("cannot calculate day of year without year information"));
        } else if self.has_any(&["12 hours", "PM"]) {
            if !(1..=12).contains(&hour) {
                return Err(invalid(format!("hour \"{hour}\" is invalid for the 12-hour clock"))
                    .hint("use HH24, or give an hour between 1 and 12"));
            }
            hour = hour % 12 + if self.get("PM") == 2 { 12 } else { 0 };
        }
        let fraction = self.get("MS") * 1000 + self.get("US");
        let limits = [
            (hour, 24),
            (self.get("MI"), 60),
            (self.get("SS"), 60),
            (self.get("SSSS"), 86_400),
            (fraction, SECOND_US),
            (self.get("TZH"), 16),
            (self.get("TZM"), 60),
        ];
        let Some(days) = self
            .days(is_iso)
            .filter(|_| limits.iter().all(|(value, end)| (0..*end).contains(value)))
        else {
            return Ok(None);
        };
        let clock = hour * HOUR_US + self.get("MI") * MINUTE_US + self.get("SS") * SECOND_US;
        let step = self.get("step").max(1);
        let time_us = if clock == 0 { self.get("SSSS") * SECOND_US } else { clock }
            + (fraction + step / 2) / step * step;
        let offset = (self.get("TZH") * HOUR_US + self.get("TZM") * MINUTE_US)
            * if self.get("sign") < 0 { -1 } else { 1 };
        Ok(Some(Written {
            days,
            time_us,
            zone: self.has_any(&["TZH", "TZM"]).then(|| Zone::fixed(offset)),
        }))
    }

    fn days(&self, is_iso: bool) -> Option<i64> {
        let (written, century) = (self.get("YYYY") + self.get("IYYY"), self.get("CC"));
        let year = match written {
            0 if century != 0 => {
                if self.get("BC") == 2 {
                    century * 100
                } else {
                    (century - 1) * 100 + 1
                }
            }
            _ if century != 0 && matches!(self.get("year digits"), 1 | 2) => {
                (century - 1) * 100 + (written - 1) % 100 + 1
            }
            _ => written,
        };
        let year = if self.get("BC") == 2 { -year } else { year };
        let (year, given) =
            (year + i64::from(year < 0), |name| Some(self.get(name)).filter(|it| *it != 0));
        if let Some(julian) = given("J") {
            return Some(julian - Civil::JULIAN_1970);
        } else if is_iso {
            let fourth = Civil::new(year, 1, 4)?.days();
            let in_week = given("D").map_or(0, |it| (it + 5) % 7);
            return Some(
                fourth - weekday(fourth - 1)
                    + given("IDDD")
                        .map_or((given("IW").unwrap_or(1) - 1) * 7 + in_week, |it| it - 1),
            );
        }
        let first_of_week = |name| given(name).map(|it| (it - 1) * 7 + 1);
        match first_of_week("WW")
            .or(given("DDD"))
            .filter(|_| given("MM").and(given("DD")).is_none())
        {
            Some(ordinal) => Some(Civil::new(year, 1, 1)?.days() + ordinal - 1)
                .filter(|it| Civil::of_days(*it).year == year),
            None => Some(
                Civil::new(
                    year,
                    given("MM").unwrap_or(1),
                    given("DD").or(first_of_week("W")).unwrap_or(1),
                )?
                .days(),
            ),
        }
    }
}
