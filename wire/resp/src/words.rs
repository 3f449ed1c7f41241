//! The words of a command as options, numbers and patterns, with the errors that clients know.

use std::borrow::Cow;
use std::ops::{Deref, Range};

use pyralog_wire::resp;

use crate::limits::{KEY_BYTES_MAX, PATTERN_BYTES_MAX, VALUE_BYTES_MAX};
use crate::table::WrongType;

/// The words of a command, its name first.
pub(crate) type Words<'w> = &'w [&'w [u8]];

/// The error that a command is answered with: a code, and a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal(pub(crate) Cow<'static, str>, pub(crate) Cause);

/// The kind of a [`Refusal`], which decides what happens to the enclosing transaction or script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Redis reports this error too. The other commands keep their effects.
    Command,
    /// A limit of this server, which a program written for Redis does not expect halfway. Everything is rolled back.
    Limit,
}

pub(crate) const SYNTAX: Refusal = Refusal::of("ERR syntax error");
pub(crate) const NO_INTEGER: Refusal = Refusal::of("ERR value is not an integer or out of range");
pub(crate) const NO_FLOAT: Refusal = Refusal::of("ERR value is not a valid float");
pub(crate) const NO_KEY: Refusal = Refusal::of("ERR no such key");
pub(crate) const NEGATIVE: &str = "value is out of range, must be positive";

impl Refusal {
    pub(crate) const fn of(text: &'static str) -> Self {
        Self(Cow::Borrowed(text), Cause::Command)
    }

    pub(crate) const fn limit(text: &'static str) -> Self {
        Self(Cow::Borrowed(text), Cause::Limit)
    }

    /// Takes a text that begins with its code.
    pub(crate) fn coded(text: String) -> Self {
        Self(text.into(), Cause::Command)
    }

    /// Reports an exceeded limit with the usual code.
    pub(crate) fn exceeded(text: impl std::fmt::Display) -> Self {
        Self(format!("ERR {text}").into(), Cause::Limit)
    }

    pub(crate) fn is_limit(&self) -> bool {
        self.1 == Cause::Limit
    }

    /// One with the usual code.
    pub(crate) fn because(text: impl std::fmt::Display) -> Self {
        Self::coded(format!("ERR {text}"))
    }

    pub(crate) fn arity(name: &str) -> Self {
        Self::because(format_args!("wrong number of arguments for '{name}' command"))
    }

    /// For a command with subcommands that are not all there.
    pub(crate) fn subcommand(words: Words<'_>) -> Self {
        let (name, sub) = (shown(words[0]).to_uppercase(), shown(words[1]));
        Self::because(format_args!(
            "unknown subcommand or wrong number of arguments for '{sub}'. docs/clients/redis.md lists what Pyralog has of {name}"
        ))
    }
}

impl From<WrongType> for Refusal {
    fn from(_: WrongType) -> Self {
        Self::of("WRONGTYPE Operation against a key holding the wrong kind of value")
    }
}

/// Refuses with the usual code.
pub(crate) fn refuse<T>(text: impl std::fmt::Display) -> Result<T, Refusal> {
    Err(Refusal::because(text))
}

/// Refuses because of a [limit](Cause::Limit), with the usual code.
pub(crate) fn exceed<T>(text: impl std::fmt::Display) -> Result<T, Refusal> {
    Err(Refusal::exceeded(text))
}

/// A word that is to be [matched](matches) with others.
pub(crate) fn pattern(word: &[u8]) -> Result<&[u8], Refusal> {
    if word.len() > PATTERN_BYTES_MAX {
        return exceed(format_args!("a pattern may have {PATTERN_BYTES_MAX} bytes"));
    }
    Ok(word)
}

/// A word of a client, for an error.
pub(crate) fn shown(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// A short word in lower case; a long one is empty.
pub(crate) struct Lower([u8; 24], usize);

impl Deref for Lower {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

pub(crate) fn lower(word: &[u8]) -> Lower {
    let mut lower = Lower([0; 24], if word.len() <= 24 { word.len() } else { 0 });
    lower.0.iter_mut().zip(word).for_each(|(to, from)| *to = from.to_ascii_lowercase());
    lower
}

/// The words behind those that a command must have.
pub(crate) struct Options<'w>(pub(crate) Words<'w>);

impl<'w> Options<'w> {
    /// The name of the next option.
    pub(crate) fn name(&mut self) -> Option<Lower> {
        self.0.split_off_first().map(|word| lower(word))
    }

    /// Its value.
    pub(crate) fn value(&mut self) -> Result<&'w [u8], Refusal> {
        self.0.split_off_first().copied().ok_or(SYNTAX)
    }

    /// Takes the next word if it is this option.
    pub(crate) fn take(&mut self, name: &str) -> bool {
        let is_it = self.0.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        self.0 = &self.0[usize::from(is_it)..];
        is_it
    }

    pub(crate) fn end(&self) -> Result<(), Refusal> {
        if self.0.is_empty() { Ok(()) } else { Err(SYNTAX) }
    }
}

pub(crate) fn integer(word: &[u8]) -> Result<i64, Refusal> {
    resp::integer(word).ok_or(NO_INTEGER)
}

/// A number from `least` on; anything else is refused with this text.
pub(crate) fn at_least(word: &[u8], least: usize, problem: &str) -> Result<usize, Refusal> {
    let number = resp::integer(word).and_then(|number| usize::try_from(number).ok());
    number.filter(|number| *number >= least).ok_or_else(|| Refusal::because(problem))
}

/// How far a number is from zero.
pub(crate) fn size(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

/// A number with or without a fraction. It is infinite only if it says so.
pub(crate) fn float(word: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(word).ok()?.parse().ok()?;
    (number.is_finite() || number.is_infinite() && !word.iter().any(u8::is_ascii_digit))
        .then_some(number)
}

/// The sum of two numbers, without more decimals than they have: 0.1 and 0.2 are 0.3.
pub(crate) fn decimal_sum(first: f64, second: f64) -> Result<String, Refusal> {
    if !(first + second).is_finite() {
        return refuse("increment would produce NaN or Infinity");
    }
    let decimals =
        |number: f64| number.to_string().split_once('.').map_or(0, |(_, rest)| rest.len());
    let rounded = format!("{:.*}", decimals(first).max(decimals(second)), first + second);
    Ok((rounded.parse().unwrap_or(first + second) + 0.0).to_string())
}

/// The elements from `first` to `last` of so many. Negative numbers count from the end.
pub(crate) fn span(first: i64, last: i64, len: usize) -> Range<usize> {
    let start = if first < 0 { len.saturating_sub(size(first)) } else { size(first) };
    let end =
        if last < 0 { (len + 1).saturating_sub(size(last)) } else { size(last).saturating_add(1) };
    if start < end.min(len) { start..end.min(len) } else { 0..0 }
}

/// Refuses keys, fields and members that are too long.
pub(crate) fn check_names<'s, 'w: 's>(
    names: impl IntoIterator<Item = &'s &'w [u8]>,
) -> Result<(), Refusal> {
    match names.into_iter().find(|name| name.len() > KEY_BYTES_MAX) {
        Some(name) => exceed(format_args!(
            "a key, field or member has {} bytes, and may have {KEY_BYTES_MAX}",
            name.len()
        )),
        None => Ok(()),
    }
}

/// Refuses a value of this length if it is too long.
pub(crate) fn check_value(len: usize) -> Result<(), Refusal> {
    if len > VALUE_BYTES_MAX {
        return exceed(format_args!(
            "string exceeds maximum allowed size ({VALUE_BYTES_MAX} bytes): store it in parts"
        ));
    }
    Ok(())
}

/// Whether a text fits a pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`. Only the last `*` is ever tried again.
pub(crate) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((rest, text)));
            continue;
        }
        let Some((byte, rest)) = text.split_first() else { return pattern.is_empty() };
        match (after(pattern, *byte), star) {
            (Some(after), _) => (pattern, text) = (after, rest),
            (None, Some((again, [_, rest @ ..]))) => {
                (pattern, text, star) = (again, rest, Some((again, rest)));
            }
            (None, _) => return false,
        }
    }
}

/// The rest of a pattern whose beginning fits this byte.
fn after(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (mut class, is_negated) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', class @ ..] => (class, true),
        [b'[', class @ ..] => (class, false),
        [b'\\', first, rest @ ..] | [first, rest @ ..] => return (*first == byte).then_some(rest),
    };
    let mut is_in = false;
    loop {
        let (range, rest) = match class {
            [] => return (is_in != is_negated).then_some(class),
            [b']', rest @ ..] => return (is_in != is_negated).then_some(rest),
            [b'\\', one, rest @ ..] => (*one..=*one, rest),
            [from, b'-', to, rest @ ..] => (*from.min(to)..=*from.max(to), rest),
            [one, rest @ ..] => (*one..=*one, rest),
        };
        (is_in, class) = (is_in || range.contains(&byte), rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_fit_what_they_say_in_little_time() {
        let fits = |pattern: &str, text: &str| matches(pattern.as_bytes(), text.as_bytes());
        for (pattern, text) in
            [("*", ""), ("a*b*c", "abxbc"), ("h?[a-c][^x]\\*", "hiby*"), ("[\\]]", "]")]
        {
            assert!(fits(pattern, text), "{pattern}");
        }
        for (pattern, text) in [("", "a"), ("a*b", "abc"), ("[^a-c]", "b"), ("\\?", "a")] {
            assert!(!fits(pattern, text), "{pattern}");
        }
        assert!(!fits(&("a*".repeat(100) + "b"), &"a".repeat(10_000)));
    }

    #[test]
    fn sums_of_decimals_have_no_noise() {
        for (first, second, sum) in
            [(0.1, 0.2, "0.3"), (1.5, -1.5, "0"), (1e20, 1.0, "100000000000000000000")]
        {
            assert_eq!(decimal_sum(first, second).unwrap(), sum);
        }
    }
}
