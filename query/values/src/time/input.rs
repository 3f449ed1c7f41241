//! Reads dates, times and timestamps, by the rules in appendix B.1 of the `PostgreSQL` manual.

use super::tokens::{self, Parsed, Problem, Token, fraction, integer};
use super::{
    Civil, DAY_US, HOUR_US, MONTHS, WEEKDAYS, Zone, checked_date, checked_timestamp, strings, whole,
};
use crate::{Environment, Error, Type};

/// The fields that have been read so far.
#[derive(Default)]
struct Written {
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    /// The day of the year, which replaces the month and the day.
    ordinal: Option<i64>,
    time_us: Option<i64>,
    zone: Option<Zone>,
    /// The microseconds that `AM` or `PM` adds.
    half_us: Option<i64>,
    is_bc: Option<bool>,
    has_short_year: bool,
    has_named_month: bool,
    /// The sign of an infinity.
    infinity: Option<i64>,
}

/// Returns the integer that represents the value.
pub(super) fn parse(to: &Type, text: &str, environment: &Environment) -> Parsed<i64> {
    let has_zone = matches!(to, Type::TimestampTz | Type::Nanoseconds { has_zone: true });
    let keeps_nanoseconds = matches!(to, Type::Nanoseconds { .. });
    // A date does not advance at 24:00, and rounding needs all digits. The general rules take care of both.
    let plain = strings::scan(text.as_bytes()).filter(|_| {
        *to != Type::Time && (*to != Type::Date || !text.contains("24:") && !text.contains(":60"))
    });
    let (local, zone, rest_ns) = match plain {
        Some(it) if *to == Type::Date => return Ok(it.local_us.div_euclid(DAY_US)),
        Some(it) if keeps_nanoseconds => (it.local_us, it.zone, it.rest_ns),
        Some(it) if it.rest_ns != 500 || text.contains(',') => {
            (it.local_us + i64::from(it.rest_ns >= 500), it.zone, 0)
        }
        _ => {
            let written = Written::read(text, *to == Type::Time, environment)?;
            match (to, written.infinity) {
                (Type::Time, _) if written.lacks_date() => {
                    return written.time()?.ok_or(Problem::Syntax);
                }
                (Type::Time, _) => {
                    return written.days().and(written.time())?.ok_or(Problem::Syntax);
                }
                (Type::Date, Some(sign)) => {
                    return Ok(i64::from(if sign < 0 { i32::MIN } else { i32::MAX }));
                }
                (_, Some(_)) if keeps_nanoseconds => return Err(Problem::Range),
                (_, Some(sign)) => return Ok(if sign < 0 { i64::MIN } else { i64::MAX }),
                (Type::Date, None) => {
                    return checked_date(Some(written.time().and(written.days())?))
                        .map_err(|_| Problem::Range);
                }
                _ => {}
            }
            let time_us = written.time()?.unwrap_or(0);
            let local = written.days()?.checked_mul(DAY_US).and_then(|it| it.checked_add(time_us));
            (local.filter(|it| super::is_finite(*it)).ok_or(Problem::Range)?, written.zone, 0)
        }
    };
    let time_us = if has_zone {
        zone.unwrap_or(environment.zone).instant(local)
    } else {
        checked_timestamp(Some(local))
    };
    let time_us = time_us.map_err(|_| Problem::Range)?;
    if keeps_nanoseconds {
        (i128::from(time_us) * 1000 + i128::from(rest_ns)).try_into().map_err(|_| Problem::Range)
    } else {
        Ok(time_us)
    }
}

fn set<T>(field: &mut Option<T>, value: T) -> Parsed<()> {
    if field.replace(value).is_some() { Err(Problem::Syntax) } else { Ok(()) }
}

/// Returns the position, from 1, of the name that a word spells out or abbreviates.
fn position(names: &[&str], word: &str) -> Option<i64> {
    let word =
        if matches!(word, "sept" | "tues" | "weds" | "thur" | "thurs") { &word[..3] } else { word };
    (1..)
        .zip(names)
        .find(|it| it.1.eq_ignore_ascii_case(word) || it.1[..3].eq_ignore_ascii_case(word))
        .map(|it| it.0)
}

fn is_keyword(word: &str) -> bool {
    matches!(word, "t" | "j" | "jd" | "julian" | "am" | "pm" | "ad" | "bc")
        || position(&MONTHS, word).or(position(&WEEKDAYS, word)).is_some()
}

impl Written {
    fn read(text: &str, is_time: bool, environment: &Environment) -> Parsed<Self> {
        let (mut written, tokens) = (Self::default(), tokens::split(text, is_keyword)?);
        let mut prefix = "";
        for (at, (token, text)) in tokens.iter().enumerate() {
            let starts_with_digit = text.starts_with(|it: char| it.is_ascii_digit());
            let is_date_of_time = at == 0
                && tokens.len() > 1
                && (tokens[1].0 == Token::Clock || tokens[tokens.len() - 1].0 == Token::Joined);
            let is_past_date = prefix == "t"
                || if is_time {
                    !is_date_of_time
                } else {
                    written.month.is_some() && written.day.is_some()
                };
            match token {
                Token::Word
                    if matches!(&**text, "t" | "j" | "jd" | "julian") && at + 1 < tokens.len() =>
                {
                    prefix = text;
                    continue;
                }
                Token::Number if prefix.starts_with('j') => written.julian(text)?,
                Token::Word => written.word(text, is_time, environment)?,
                Token::Clock => set(&mut written.time_us, tokens::clock(text, false)?)?,
                Token::Signed => {
                    set(&mut written.zone, Zone::of_offset(text).ok_or(Problem::Offset)?)?;
                }
                Token::Joined if is_past_date && starts_with_digit => {
                    let (time, offset) = text.split_at(text.find('-').ok_or(Problem::Syntax)?);
                    set(&mut written.zone, Zone::of_offset(offset).ok_or(Problem::Syntax)?)?;
                    written.joined_time(time)?;
                }
                Token::Joined if is_past_date => {
                    let zone = Zone::of_argument(text).map_err(Problem::Other)?;
                    // Without a date, a time cannot have a zone whose offset changes.
                    if written.lacks_date() && zone.offset_us(0) != zone.offset_us(i64::MIN) {
                        return Err(Problem::Syntax);
                    }
                    set(&mut written.zone, zone)?;
                }
                Token::Joined => written.date(text)?,
                Token::Number if is_time || prefix == "t" => written.joined_time(text)?,
                Token::Number if text.contains('.') && written.lacks_date() => {
                    written.date(text)?;
                }
                Token::Number if text.contains('.') || written.has_date() => {
                    written.joined_time(text)?;
                }
                Token::Number if text.len() >= 6 && written.lacks_date() => {
                    let (year, rest) = text.split_at(text.len() - 4);
                    written.set_date(Civil {
                        year: integer(year)?,
                        month: integer(&rest[..2])?,
                        day: integer(&rest[2..])?,
                    })?;
                    written.has_short_year = year.len() == 2;
                }
                Token::Number => written.number(text)?,
            }
            prefix = "";
        }
        if written.infinity.is_some() && tokens.len() > 1 {
            Err(Problem::Syntax)
        } else {
            Ok(written)
        }
    }

    fn lacks_date(&self) -> bool {
        self.year.or(self.month).or(self.day).is_none()
    }

    fn has_date(&self) -> bool {
        self.year.and(self.month).and(self.day).is_some()
    }

    fn set_date(&mut self, date: Civil) -> Parsed<()> {
        set(&mut self.year, date.year)
            .and(set(&mut self.month, date.month))
            .and(set(&mut self.day, date.day))
    }

    fn julian(&mut self, text: &str) -> Parsed<()> {
        let (number, fraction) = fraction(text)?;
        let date = Civil::of_days(
            i64::from(i32::try_from(integer(number)?).map_err(|_| Problem::Field)?)
                - Civil::JULIAN_1970,
        );
        set(&mut self.is_bc, date.year <= 0)?;
        self.set_date(Civil {
            year: if date.year <= 0 { 1 - date.year } else { date.year },
            ..date
        })?;
        fraction
            .and_then(|it| whole((it * 86_400e6).trunc()))
            .map_or(Ok(()), |it| set(&mut self.time_us, it))
    }

    fn word(&mut self, word: &str, is_time: bool, environment: &Environment) -> Parsed<()> {
        let now = || {
            let missing = || {
                Error::unsupported(format!("the time '{word}' in this place"))
                    .hint("use now() or current_date")
            };
            let now = environment.now_us.ok_or_else(|| Problem::Other(missing()))?;
            Ok((now, now + environment.zone.offset_us(now)))
        };
        let day = |local: i64, days| Civil::of_days(local.div_euclid(DAY_US) + days);
        match word {
            "at" | "on" => Ok(()),
            "am" | "pm" => set(&mut self.half_us, if word == "pm" { 12 * HOUR_US } else { 0 }),
            "ad" | "bc" => set(&mut self.is_bc, word == "bc"),
            "allballs" => set(&mut self.time_us, 0).and(set(&mut self.zone, Zone::UTC)),
            "now" => {
                let (instant, local) = now()?;
                self.set_date(day(local, 0))
                    .and(set(&mut self.time_us, local.rem_euclid(DAY_US)))
                    .and(set(&mut self.zone, Zone::fixed(local - instant)))
            }
            _ if is_time => {
                set(&mut self.zone, Zone::of_argument(word).map_err(|_| Problem::Syntax)?)
            }
            "infinity" | "+infinity" => set(&mut self.infinity, 1),
            "-infinity" => set(&mut self.infinity, -1),
            "epoch" => self
                .set_date(day(0, 0))
                .and(set(&mut self.time_us, 0))
                .and(set(&mut self.zone, Zone::UTC)),
            "yesterday" => self.set_date(day(now()?.1, -1)),
            "today" => self.set_date(day(now()?.1, 0)),
            "tomorrow" => self.set_date(day(now()?.1, 1)),
            _ if let Some(month) = position(&MONTHS, word) => {
                // A number before the name was the day.
                if !self.has_named_month
                    && self.day.is_none()
                    && self.month.is_some_and(|it| (1..=31).contains(&it))
                {
                    self.day = self.month.take();
                }
                self.has_named_month = true;
                set(&mut self.month, month)
            }
            _ if position(&WEEKDAYS, word).is_some() => Ok(()),
            _ => set(&mut self.zone, Zone::of_argument(word).map_err(|_| Problem::Syntax)?),
        }
    }

    /// Reads a date with punctuation. The name of its month is read first, because it decides what the numbers mean.
    fn date(&mut self, text: &str) -> Parsed<()> {
        let parts = text.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
        let (numbers, words): (Vec<_>, Vec<_>) =
            parts.partition(|it| it.starts_with(|it: char| it.is_ascii_digit()));
        for word in words {
            set(&mut self.month, position(&MONTHS, word).ok_or(Problem::Syntax)?)?;
            self.has_named_month = true;
        }
        numbers.into_iter().try_for_each(|it| self.number(it))?;
        if self.has_date() { Ok(()) } else { Err(Problem::Syntax) }
    }

    /// Reads a number as the next field of the date.
    fn number(&mut self, digits: &str) -> Parsed<()> {
        let (value, is_long) = (Some(integer(digits)?), digits.len() > 2);
        match (self.year, self.month, self.day) {
            (Some(_), None, None) if digits.len() == 3 && matches!(value, Some(1..=366)) => {
                (self.ordinal, self.month, self.day) = (value, Some(1), Some(1));
            }
            (None, None, None) if is_long => self.year = value,
            (None, Some(_), None) if is_long && self.has_named_month => self.year = value,
            (_, None, _) => self.month = value,
            (_, Some(_), None) => self.day = value,
            (None, Some(_), Some(_)) => (self.year, self.has_short_year) = (value, !is_long),
            (Some(_), Some(_), Some(_)) => return Err(Problem::Syntax),
        }
        Ok(())
    }

    /// Reads `HHMM` or `HHMMSS`, with an optional fraction.
    fn joined_time(&mut self, text: &str) -> Parsed<()> {
        let (digits, fraction) = fraction(text)?;
        let number = match digits.len() {
            4 => integer(digits)? * 100,
            6 => integer(digits)?,
            _ => return Err(Problem::Syntax),
        };
        set(
            &mut self.time_us,
            tokens::time_of(number / 10_000, number / 100 % 100, number % 100, fraction)?,
        )
    }

    fn time(&self) -> Parsed<Option<i64>> {
        match (self.time_us, self.half_us) {
            (Some(time), Some(half)) if time < 13 * HOUR_US => {
                Ok(Some(time % (12 * HOUR_US) + half))
            }
            (Some(time), half) if half.is_some() || time > DAY_US => Err(Problem::Field),
            (time, _) => Ok(time),
        }
    }

    fn days(&self) -> Parsed<i64> {
        if self.month.is_some_and(|it| !(1..=12).contains(&it))
            || self.day.is_some_and(|it| !(1..=31).contains(&it))
        {
            return Err(Problem::Order);
        }
        let (Some(year), Some(month), Some(day)) = (self.year, self.month, self.day) else {
            return Err(Problem::Syntax);
        };
        let year = match year {
            1.. if self.is_bc == Some(true) => 1 - year,
            _ if self.has_short_year && self.is_bc != Some(true) => {
                year + if year < 70 { 2000 } else { 1900 }
            }
            1.. => year,
            _ => return Err(Problem::Field),
        };
        Ok(Civil::new(year, month, day).ok_or(Problem::Field)?.days()
            + self.ordinal.map_or(0, |it| it - 1))
    }
}
