//! Intervals, which have months, days and a time that are added to a timestamp in this order.

use datafusion::arrow::datatypes::IntervalMonthDayNano as Interval;

use super::calendar::{
    DAY_US, HOUR_US, MINUTE_US, SECOND_US, clock_time, extract_from_time, out_of_range,
};
use super::decimal::{Decimal, Rounding};
use crate::column_type::ColumnType;
use crate::error::{Result, fail};

/// The length of a unit.
#[derive(Clone, Copy)]
enum Length {
    Months(i64),
    Days(i64),
    Micros(i64),
}

/// The units, each with its names in the singular. The first is the canonical name.
const UNITS: [(Length, &[&str]); 13] = [
    (Length::Micros(1), &["microsecond", "us", "usec"]),
    (Length::Micros(1000), &["millisecond", "ms", "msec"]),
    (Length::Micros(SECOND_US), &["second", "s", "sec"]),
    (Length::Micros(MINUTE_US), &["minute", "m", "min"]),
    (Length::Micros(HOUR_US), &["hour", "h", "hr"]),
    (Length::Days(1), &["day", "d"]),
    (Length::Days(7), &["week", "w"]),
    (Length::Months(1), &["month", "mon"]),
    (Length::Months(3), &["quarter", "qtr"]),
    (Length::Months(12), &["year", "y", "yr"]),
    (Length::Months(120), &["decade", "dec"]),
    (Length::Months(1200), &["century", "centuries", "c"]),
    (Length::Months(12_000), &["millennium", "millennia", "mil"]),
];

fn find_unit(word: &str) -> Option<(Length, &'static [&'static str])> {
    let find = |word| UNITS.into_iter().find(|(_, names)| names.contains(&word));
    find(word).or_else(|| find(word.strip_suffix('s')?))
}

/// Returns the canonical name of a unit or field.
pub(crate) fn unit_name(word: &str) -> String {
    let word = word.trim_matches('\'').to_lowercase();
    find_unit(&word).map_or(word, |(_, names)| names[0].to_owned())
}

pub(crate) fn new(months: i64, days: i64, time_us: i64) -> Result<Interval> {
    match (months.try_into(), days.try_into(), time_us.checked_mul(1000)) {
        (Ok(months), Ok(days), Some(nanoseconds)) => Ok(Interval::new(months, days, nanoseconds)),
        _ => Err(out_of_range()),
    }
}

/// Returns the interval of whole days and a rest that has this length.
pub(crate) fn between(length_us: i64) -> Result<Interval> {
    new(0, length_us / DAY_US, length_us % DAY_US)
}

/// Parses the format of `PostgreSQL`, as in `1 year 2 days 03:04 ago`, or that of ISO 8601, as in `P1Y2DT3H4M`.
pub(crate) fn parse(text: &str) -> Result<Interval> {
    let (words, invalid) = (words(text), || ColumnType::Interval.invalid(text));
    let (words, sign) = match &words[..] {
        [words @ .., last] if last == "ago" => (words, -1),
        words => (words, 1),
    };
    let (mut sum, mut rest) = ([0_i64; 3], words.iter().map(String::as_str).peekable());
    rest.peek().ok_or_else(invalid)?;
    while let Some(word) = rest.next() {
        let unsigned = word.strip_prefix(['+', '-']).unwrap_or(word);
        let signed = |parts: [i64; 3]| parts.map(|it| if word.starts_with('-') { -it } else { it });
        let parts = if let Some(time) = clock_time(unsigned) {
            signed([0, 0, time.map_err(|it| it.with_sqlstate("22015"))?])
        } else if let Some((years, months)) = unsigned.split_once('-') {
            let number = |it: &str| it.parse::<u32>().map(i64::from).map_err(|_| invalid());
            signed([number(years)? * 12 + number(months)?, 0, 0])
        } else {
            let length = match rest.peek() {
                None => Length::Micros(SECOND_US),
                Some(time) if time.contains(':') => Length::Days(1),
                Some(_) => rest.next().and_then(find_unit).ok_or_else(invalid)?.0,
            };
            split(Decimal::parse(word).map_err(|_| invalid())?, length).ok_or_else(out_of_range)?
        };
        for (sum, part) in sum.iter_mut().zip(parts) {
            *sum = sum.saturating_add(part.saturating_mul(sign));
        }
    }
    new(sum[0], sum[1], sum[2])
}

/// Splits the text of an interval into numbers and units.
fn words(text: &str) -> Vec<String> {
    let (text, mut words) = (text.trim(), Vec::<String>::new());
    let (is_iso, mut is_open) = (text.starts_with('P'), false);
    let mut has_time = !is_iso;
    for letter in text[usize::from(is_iso)..].to_lowercase().chars() {
        match (letter, words.last_mut()) {
            ('t', _) if !has_time => has_time = true,
            ('m', _) if !has_time => words.push("mon".to_owned()),
            (' ' | '\t' | ',' | '@', _) => {}
            (_, Some(word))
                if is_open && word.ends_with(char::is_alphabetic) == letter.is_alphabetic() =>
            {
                word.push(letter);
            }
            _ => words.push(letter.into()),
        }
        is_open = !" \t,@".contains(letter);
    }
    words
}

/// Returns the months, days and microseconds of a number of units. A fraction goes to the next smaller part.
fn split(number: Decimal, length: Length) -> Option<[i64; 3]> {
    let times = |factor: i64| number.multiply(Decimal::new(factor, 0));
    let carry = |total: Decimal, smaller: Length| {
        let whole = total.rescale(0, Rounding::TowardZero)?;
        Some((whole.to_integer()?, split(total.add(whole.negated())?, smaller)?))
    };
    Some(match length {
        Length::Micros(micros) => [0, 0, times(micros)?.to_integer()?],
        Length::Days(days) => {
            let (days, [_, _, time]) = carry(times(days)?, Length::Micros(DAY_US))?;
            [0, days, time]
        }
        Length::Months(1) => {
            let (months, [_, days, time]) = carry(number, Length::Days(30))?;
            [months, days, time]
        }
        Length::Months(months) => [times(months)?.to_integer()?, 0, 0],
    })
}

/// Multiplies or divides each part. The fraction of a month goes to the days, and that of a day to the time.
pub(crate) fn scale(interval: Interval, scaled: impl Fn(f64) -> f64) -> Result<Interval> {
    if !scaled(1.0).is_finite() {
        return Err(fail("22008", "an interval cannot be infinite"));
    }
    pyralog_engine::scale_interval(interval, scaled).ok_or_else(super::calendar::out_of_range)
}

/// Returns a field of `extract`.
pub(crate) fn extract(interval: Interval, unit: &str) -> Result<Decimal> {
    let (years, months) = (interval.months / 12, interval.months % 12);
    let number = match unit {
        "epoch" => {
            // A year has 365.25 days.
            let hours = i128::from(years) * 8766
                + (i128::from(months) * 30 + i128::from(interval.days)) * 24;
            return Ok(Decimal::new(
                hours * i128::from(HOUR_US) + i128::from(interval.nanoseconds / 1000),
                6,
            ));
        }
        "day" => interval.days,
        "month" => months,
        "year" => years,
        _ => return extract_from_time(interval.nanoseconds / 1000, unit),
    };
    Ok(Decimal::new(number, 0))
}
