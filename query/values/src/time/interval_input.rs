//! Reads intervals in the formats of `PostgreSQL`, of the SQL standard and of ISO 8601 (section 8.5.4 of the `PostgreSQL` manual).

use arrow_buffer::IntervalMonthDayNano;

use super::tokens::{self, Parsed, Problem, Token, fraction, integer};
use super::{DAY_US, IntervalFields, Unit, nearest_float, new_interval, whole};

/// The sum of the quantities so far. No text is long enough to overflow it.
#[derive(Default)]
struct Sum {
    years: i128,
    months: i128,
    days: i128,
    time_us: i128,
}

/// A whole number and a fraction with the same sign.
type Quantity = (i64, f64);

pub(super) fn parse(text: &str, fields: Option<IntervalFields>) -> Parsed<IntervalMonthDayNano> {
    let sum = match text.strip_prefix('P') {
        Some(rest) if !rest.is_empty() => iso_8601(rest)?,
        _ => words(text, fields)?,
    };
    let field = |it: i128| i32::try_from(it).map(i64::from).map_err(|_| Problem::Field);
    let time_us = sum.time_us.try_into().map_err(|_| Problem::Field)?;
    new_interval(field(sum.years)? * 12 + field(sum.months)?, field(sum.days)?, time_us)
        .map_err(|_| Problem::Range)
}

/// Reads from the right, because a unit follows its number, and a number before hours is days.
fn words(text: &str, fields: Option<IntervalFields>) -> Parsed<Sum> {
    let (mut sum, mut seen, mut is_ago) = (Sum::default(), Vec::new(), false);
    let (mut unit, mut awaits_number) = (fields.map_or(Unit::Second, IntervalFields::last), false);
    for (token, text) in
        tokens::split(text, |it| matches!(it, "y" | "d" | "h" | "m" | "s" | "mon" | "min" | "sec"))?
            .iter()
            .rev()
    {
        let (sign, digits) = signed(text);
        let units = match token {
            Token::Word if text == "ago" => {
                is_ago = true;
                continue;
            }
            Token::Word if awaits_number => return Err(Problem::Syntax),
            Token::Word => {
                (unit, awaits_number) = (text.parse().map_err(|_| Problem::Syntax)?, true);
                continue;
            }
            Token::Clock | Token::Signed if text.contains(':') => {
                sum.time_us += i128::from(
                    sign * tokens::clock(digits, fields == Some(IntervalFields::MinuteToSecond))?,
                );
                unit = Unit::Day;
                vec![Unit::Hour, Unit::Minute, Unit::Second, Unit::Millisecond, Unit::Microsecond]
            }
            _ if let Some((years, months)) = digits.split_once('-') => {
                let months = Some(integer(months)?).filter(|it| *it < 12).ok_or(Problem::Field)?;
                sum.months +=
                    i128::from(sign) * (i128::from(integer(years)?) * 12 + i128::from(months));
                unit = Unit::Month;
                vec![unit]
            }
            _ => {
                let quantity = quantity(text)?;
                sum.add(quantity, unit)?;
                let units = if unit == Unit::Second && quantity.1 != 0.0 {
                    vec![unit, Unit::Millisecond, Unit::Microsecond]
                } else {
                    vec![unit]
                };
                unit = if unit == Unit::Hour { Unit::Day } else { unit };
                units
            }
        };
        if units.iter().any(|it| seen.contains(it)) {
            return Err(Problem::Syntax);
        }
        seen.extend(units);
        awaits_number = false;
    }
    match (seen.is_empty() || awaits_number, is_ago) {
        (true, _) => Err(Problem::Syntax),
        (_, true) => Ok(Sum {
            years: -sum.years,
            months: -sum.months,
            days: -sum.days,
            time_us: -sum.time_us,
        }),
        _ => Ok(sum),
    }
}

/// Reads what follows the `P`: numbers with letters, numbers with separators, or joined numbers, for the date and for the time.
fn iso_8601(text: &str) -> Parsed<Sum> {
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let mut sum = Sum::default();
    let halves = [
        (date, '-', 8, [Unit::Year, Unit::Month, Unit::Day]),
        (time, ':', 6, [Unit::Hour, Unit::Minute, Unit::Second]),
    ];
    for (text, separator, width, units) in halves.into_iter().filter(|it| !it.0.is_empty()) {
        if text.len() > crate::limits::TIME_TEXT_BYTES_MAX {
            return Err(Problem::Syntax);
        } else if text.ends_with(|it: char| it.is_ascii_uppercase()) {
            for part in text.split_inclusive(|it: char| it.is_ascii_uppercase() && it != 'E') {
                let (number, letter) = part.split_at(part.len() - 1);
                let unit = if letter == "M" { Ok(units[1]) } else { letter.parse() };
                let unit = unit
                    .ok()
                    .filter(|it| units.contains(it) || *it == Unit::Week && separator == '-');
                sum.add(quantity(number)?, unit.ok_or(Problem::Syntax)?)?;
            }
        } else if signed(text)
            .1
            .split('.')
            .next()
            .is_some_and(|it| it.len() == width && !it.contains(separator))
        {
            let (number, fraction) = quantity(text)?;
            let parts =
                [(number / 10_000, 0.0), (number / 100 % 100, 0.0), (number % 100, fraction)];
            parts
                .into_iter()
                .zip(units)
                .try_for_each(|(quantity, unit)| sum.add(quantity, unit))?;
        } else {
            text.splitn(3, separator)
                .zip(units)
                .try_for_each(|(number, unit)| sum.add(quantity(number)?, unit))?;
        }
    }
    Ok(sum)
}

fn signed(text: &str) -> (i64, &str) {
    (if text.starts_with('-') { -1 } else { 1 }, text.strip_prefix(['+', '-']).unwrap_or(text))
}

fn quantity(text: &str) -> Parsed<Quantity> {
    if text.contains(['e', 'E']) {
        let number: f64 = text.parse().map_err(|_| Problem::Syntax)?;
        return Ok((whole(number.trunc()).ok_or(Problem::Field)?, number.fract()));
    }
    let (sign, digits) = signed(text);
    let (digits, fraction) = fraction(digits)?;
    let number = if digits.is_empty() && fraction.is_some() { 0 } else { integer(digits)? };
    Ok((sign * number, nearest_float(sign) * fraction.unwrap_or(0.0)))
}

impl Sum {
    /// Adds a quantity. The fraction of a year is rounded to months, and any other fraction goes to the smaller fields.
    fn add(&mut self, (number, fraction): Quantity, unit: Unit) -> Parsed<()> {
        let rounded = |it: f64| i128::from(whole(it).unwrap_or(0));
        let (number, mut days) = (i128::from(number), 0.0);
        let mut time_us = 0.0;
        match unit {
            Unit::Month => (self.months, days) = (self.months + number, fraction * 30.0),
            Unit::Week => (self.days, days) = (self.days + number * 7, fraction * 7.0),
            Unit::Day => (self.days, days) = (self.days + number, fraction),
            _ if let Some(length) = unit.clock_us() => {
                self.time_us += number * i128::from(length);
                time_us = fraction * nearest_float(length);
            }
            _ => {
                let years = unit.years().ok_or(Problem::Syntax)?;
                self.years += number * i128::from(years);
                self.months += rounded(fraction * nearest_float(years) * 12.0);
            }
        }
        time_us += days.fract() * nearest_float(DAY_US);
        self.days += rounded(days.trunc());
        // Half a microsecond is dropped.
        self.time_us += rounded(time_us.trunc()) + rounded(time_us.fract());
        Ok(())
    }
}
