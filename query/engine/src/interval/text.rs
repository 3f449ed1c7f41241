//! Reads an interval in the format of `PostgreSQL`, as in `1 year 2 days 03:04 ago`, or in that of ISO 8601, as in `P1Y2DT3H4M`.

use datafusion::arrow::datatypes::IntervalMonthDayNano;

use super::DAY_NS;

const SECOND_NS: i128 = 1_000_000_000;

/// The places to which the number before a unit is read.
const PLACES: usize = 18;

/// The number 1 with these places.
const ONE: i128 = 1_000_000_000_000_000_000;

/// The reason why a text is not an interval.
#[derive(Clone, Copy, Debug)]
pub enum IntervalError {
    /// It has another format.
    Syntax,
    /// A time such as `1:60` has too many minutes or seconds.
    Clock,
    /// A part of the interval is too large.
    Range,
}

/// The length of a unit.
#[derive(Clone, Copy)]
enum Length {
    Months(i128),
    Days(i128),
    Nanos(i128),
}

/// The units, each with its names in the singular. The first is the canonical name.
const UNITS: [(Length, &[&str]); 13] = [
    (Length::Nanos(1000), &["microsecond", "us", "usec"]),
    (Length::Nanos(1_000_000), &["millisecond", "ms", "msec"]),
    (Length::Nanos(SECOND_NS), &["second", "s", "sec"]),
    (Length::Nanos(60 * SECOND_NS), &["minute", "m", "min"]),
    (Length::Nanos(3600 * SECOND_NS), &["hour", "h", "hr"]),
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
#[must_use]
pub fn unit_name(word: &str) -> String {
    let word = word.trim_matches('\'').to_lowercase();
    find_unit(&word).map_or(word, |(_, names)| names[0].to_owned())
}

/// Parses an interval. A number without a unit is a number of seconds, or of days before a time.
///
/// # Errors
/// Fails if the text is not an interval, or is out of range.
pub fn parse_interval(text: &str) -> Result<IntervalMonthDayNano, IntervalError> {
    parse_interval_to(text, "second")
}

/// Parses the text of `INTERVAL 'text' field`. The field is the unit of the last number. If it exceeds a second, smaller parts are dropped.
pub(crate) fn parse_interval_to(
    text: &str,
    field: &str,
) -> Result<IntervalMonthDayNano, IntervalError> {
    use IntervalError::{Range, Syntax};
    let field = find_unit(&field.to_lowercase()).ok_or(Syntax)?.0;
    let is_whole = !matches!(field, Length::Nanos(..=SECOND_NS));
    let words = words(text);
    let (words, sign) = match &words[..] {
        [words @ .., last] if last == "ago" => (words, -1),
        words => (words, 1),
    };
    let (mut sum, mut rest) = ([0_i128; 3], words.iter().map(String::as_str).peekable());
    rest.peek().ok_or(Syntax)?;
    while let Some(word) = rest.next() {
        let unsigned = word.strip_prefix(['+', '-']).unwrap_or(word);
        let parts = if let Some((hours, minutes)) = unsigned.split_once(':') {
            [0, 0, clock_ns(hours, minutes)?]
        } else if let Some((years, months)) = unsigned.split_once('-') {
            [integer(years)? * 12 + integer(months)?, 0, 0]
        } else {
            let number = number(unsigned)?;
            let parts = match rest.peek() {
                None if is_whole => split(number - number % ONE, field),
                None => split(number, field),
                Some(time) if time.contains(':') => split(number, Length::Days(1)),
                Some(_) => split(number, rest.next().and_then(find_unit).ok_or(Syntax)?.0),
            };
            parts.ok_or(Range)?
        };
        for (sum, part) in sum.iter_mut().zip(parts) {
            *sum += if word.starts_with('-') { -part } else { part } * sign;
        }
    }
    let sum = match (field, sum) {
        (Length::Months(unit), [months, ..]) => [months - months % unit, 0, 0],
        (Length::Days(unit), [months, days, _]) => [months, days - days % unit, 0],
        (Length::Nanos(unit), [months, days, time]) if is_whole => {
            [months, days, time - time % unit]
        }
        _ => sum,
    };
    match (sum[0].try_into(), sum[1].try_into(), sum[2].try_into()) {
        (Ok(months), Ok(days), Ok(time)) => Ok(IntervalMonthDayNano::new(months, days, time)),
        _ => Err(Range),
    }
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

fn integer(digits: &str) -> Result<i128, IntervalError> {
    if digits.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return Err(IntervalError::Syntax);
    }
    digits.parse::<u64>().map(i128::from).map_err(|_| IntervalError::Range)
}

/// Returns a number as a multiple of [`ONE`].
fn number(text: &str) -> Result<i128, IntervalError> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole = if whole.is_empty() && !fraction.is_empty() { 0 } else { integer(whole)? };
    Ok(whole * ONE + integer(&format!("{fraction:0<PLACES$.PLACES$}"))?)
}

/// Returns the length of a time whose hours are followed by `MM`, `MM:SS` or `MM:SS.F`. Like `PostgreSQL`, it reads `1:30.5` as minutes and seconds.
fn clock_ns(first: &str, rest: &str) -> Result<i128, IntervalError> {
    let [hours, minutes, seconds] = match rest.split_once(':') {
        Some((minutes, seconds)) => [first, minutes, seconds],
        None if rest.contains('.') => ["0", first, rest],
        None => [first, rest, "0"],
    };
    let (hours, minutes, seconds) = (integer(hours)?, integer(minutes)?, number(seconds)?);
    if minutes >= 60 || seconds >= 61 * ONE {
        return Err(IntervalError::Clock);
    }
    Ok((hours * 60 + minutes) * 60 * SECOND_NS + seconds / (ONE / SECOND_NS))
}

/// Returns the months, days and nanoseconds of a number of units. A fraction goes to the next smaller part.
fn split(number: i128, length: Length) -> Option<[i128; 3]> {
    let rounded = |factor: i128| Some(number.checked_mul(factor)?.checked_add(ONE / 2)? / ONE);
    Some(match length {
        Length::Nanos(nanos) => [0, 0, rounded(nanos)?],
        Length::Days(days) => {
            let total = number.checked_mul(days)?;
            [0, total / ONE, split(total % ONE, Length::Nanos(DAY_NS))?[2]]
        }
        Length::Months(1) => {
            let [_, days, time] = split(number % ONE, Length::Days(30))?;
            [number / ONE, days, time]
        }
        Length::Months(months) => [rounded(months)?, 0, 0],
    })
}
