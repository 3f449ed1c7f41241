//! The fields into which the text of a time or an interval is split (appendix B.1 of the `PostgreSQL` manual), and its errors.

use super::{HOUR_US, MINUTE_US, SECOND_US, whole};
use crate::limits::TIME_TEXT_BYTES_MAX;
use crate::{Error, Type};

/// The reason why text is not a value.
pub(super) enum Problem {
    Syntax,
    /// A field has an impossible value.
    Field,
    /// The day or the month is impossible, perhaps because they are in another order.
    Order,
    Offset,
    /// The fields are valid, but the type cannot hold the value.
    Range,
    Other(Error),
}

pub(super) type Parsed<T> = Result<T, Problem>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Token {
    /// Digits, with at most one point.
    Number,
    /// Numbers with colons.
    Clock,
    /// Parts with punctuation between them: a date, or the name of a zone.
    Joined,
    /// A sign before digits: an offset, or a part of an interval.
    Signed,
    Word,
}

impl Problem {
    #[cold]
    pub(super) fn explain(self, sql_type: &Type, text: &str) -> Error {
        let error = |code, start: &str| Error::new(code, format!("{start}: \"{text:.100}\""));
        let name = sql_type.to_string().replace(" without time zone", "");
        match self {
            Self::Syntax => error("22007", &format!("invalid input syntax for type {name}")),
            Self::Field | Self::Order if *sql_type == Type::Interval => {
                error("22015", "interval field value out of range")
            }
            Self::Field => error("22008", "date/time field value out of range"),
            Self::Order => Self::Field.explain(sql_type, text).hint(
                "the month precedes the day; for another order, use to_date(text, 'DD/MM/YYYY')",
            ),
            Self::Offset => error("22009", "time zone displacement out of range"),
            Self::Range => {
                error("22008", &format!("{} out of range", name.replace(" with time zone", "")))
            }
            Self::Other(error) => error,
        }
    }
}

/// Splits text into fields in lower case. Digits directly after a word for which `is_keyword` holds start another field.
pub(super) fn split(text: &str, is_keyword: fn(&str) -> bool) -> Parsed<Vec<(Token, String)>> {
    let text =
        Some(text.trim_ascii()).filter(|it| it.is_ascii() && it.len() <= TIME_TEXT_BYTES_MAX);
    let text = text.ok_or(Problem::Syntax)?.to_ascii_lowercase();
    let (bytes, mut at, mut tokens) = (text.as_bytes(), 0, Vec::new());
    let byte = |at: usize| bytes.get(at).copied().unwrap_or(0);
    let skip = |from: usize, class: fn(&u8) -> bool, others: &[u8]| {
        from + bytes[from..].iter().take_while(|it| class(it) || others.contains(it)).count()
    };
    let digits = |from, others: &[u8]| skip(from, u8::is_ascii_digit, others);
    while at < bytes.len() {
        let (token, end) = match bytes[at] {
            b'0'..=b'9' => match (digits(at, b""), byte(digits(at, b""))) {
                (end, b':') => (Token::Clock, digits(end, b":.")),
                (end, mark @ (b'-' | b'/' | b'.')) if byte(end + 1).is_ascii_digit() => {
                    let is_fraction = mark == b'.' && byte(digits(end + 1, b"")) != mark;
                    (if is_fraction { Token::Number } else { Token::Joined }, digits(end, &[mark]))
                }
                (end, mark @ (b'-' | b'/' | b'.')) => {
                    (Token::Joined, skip(end, u8::is_ascii_alphanumeric, &[mark]))
                }
                (end, _) => (Token::Number, end),
            },
            b'.' => (Token::Number, digits(at + 1, b"")),
            b'a'..=b'z' => {
                let end = skip(at, u8::is_ascii_alphabetic, b"");
                let goes_on = matches!(byte(end), b'-' | b'/' | b'.')
                    || matches!(byte(end), b'+' | b'0'..=b'9') && !is_keyword(&text[at..end]);
                if goes_on {
                    (Token::Joined, skip(end, u8::is_ascii_alphanumeric, b"+-/_.:"))
                } else {
                    (Token::Word, end)
                }
            }
            b'+' | b'-' => match (
                skip(at + 1, u8::is_ascii_whitespace, b""),
                byte(skip(at + 1, u8::is_ascii_whitespace, b"")),
            ) {
                (start, b'0'..=b'9') => (Token::Signed, digits(start, b":.-")),
                (start, b'a'..=b'z') => (Token::Word, skip(start, u8::is_ascii_alphabetic, b"")),
                _ => return Err(Problem::Syntax),
            },
            other if other.is_ascii_whitespace() || other.is_ascii_punctuation() => {
                at += 1;
                continue;
            }
            _ => return Err(Problem::Syntax),
        };
        tokens.push((token, text[at..end].split_ascii_whitespace().collect()));
        at = end;
    }
    Ok(tokens)
}

/// Reads digits.
pub(super) fn integer(digits: &str) -> Parsed<i64> {
    if digits.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return Err(Problem::Syntax);
    }
    digits.parse().map_err(|_| Problem::Field)
}

/// Splits a number into the text before its point, and its fraction.
pub(super) fn fraction(text: &str) -> Parsed<(&str, Option<f64>)> {
    let Some((before, digits)) = text.split_once('.') else { return Ok((text, None)) };
    let value =
        format!("0.{digits}").parse().ok().filter(|_| digits.bytes().all(|it| it.is_ascii_digit()));
    Ok((before, Some(value.ok_or(Problem::Syntax)?)))
}

/// Returns the microseconds of a time with any number of hours.
pub(super) fn time_of(
    hours: i64,
    minutes: i64,
    seconds: i64,
    fraction: Option<f64>,
) -> Parsed<i64> {
    let fraction_us = fraction.and_then(|it| whole(it * 1e6)).unwrap_or(0);
    let hours_us = hours.checked_mul(HOUR_US).filter(|_| minutes < 60 && seconds <= 60);
    hours_us
        .and_then(|it| it.checked_add(minutes * MINUTE_US + seconds * SECOND_US + fraction_us))
        .ok_or(Problem::Field)
}

/// Reads `H:M:S` with an optional fraction, or two numbers. Those are minutes and seconds if they have a fraction or `lacks_hours`.
pub(super) fn clock(text: &str, lacks_hours: bool) -> Parsed<i64> {
    let (text, fraction) = fraction(text)?;
    let numbers = text.split(':').map(|it| if it.is_empty() { Ok(0) } else { integer(it) });
    match numbers.collect::<Parsed<Vec<_>>>()?[..] {
        [minutes, seconds] if lacks_hours || fraction.is_some() => {
            time_of(0, minutes, seconds, fraction)
        }
        [hours, minutes] => time_of(hours, minutes, 0, None),
        [hours, minutes, seconds] => time_of(hours, minutes, seconds, fraction),
        _ => Err(Problem::Syntax),
    }
}
