//! Parses command arguments as options, numbers and patterns, and defines the errors that Redis clients expect.

use std::borrow::Cow;
use std::ops::{Deref, Range};

use pyralog_wire::{ErrorCode, ErrorReply, Retry, resp};

use crate::limits::{KEY_BYTES_MAX, PAGED_VALUE_BYTES_MAX, PATTERN_BYTES_MAX};
use crate::table::WrongType;

/// The words of a command: its name, followed by its arguments.
pub type Args<'w> = &'w [&'w [u8]];

/// The error reply to a command: an error code followed by a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError(pub Cow<'static, str>, pub Cause);

/// The kind of a [`CommandError`], which decides what happens to the enclosing transaction or script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An error that Redis also reports. The other commands keep their effects.
    Command,
    /// A limit of this server was exceeded. A program written for Redis does not expect such an error partway through a
    /// transaction or script, so the whole transaction or script is rolled back.
    Limit,
}

/// The error for an unknown or incomplete option.
pub const SYNTAX: CommandError = CommandError::of("ERR syntax error");
pub(crate) const NOT_AN_INTEGER: CommandError =
    CommandError::of("ERR value is not an integer or out of range");
pub(crate) const NOT_A_FLOAT: CommandError = CommandError::of("ERR value is not a valid float");
pub(crate) const NO_KEY: CommandError = CommandError::of("ERR no such key");
pub(crate) const NEGATIVE: &str = "value is out of range, must be positive";

impl CommandError {
    /// Creates an error from a constant text that starts with its error code.
    #[must_use]
    pub const fn of(text: &'static str) -> Self {
        Self(Cow::Borrowed(text), Cause::Command)
    }

    pub(crate) const fn limit(text: &'static str) -> Self {
        Self(Cow::Borrowed(text), Cause::Limit)
    }

    /// Creates an error from a text that already starts with its error code.
    #[must_use]
    pub fn coded(text: String) -> Self {
        Self(text.into(), Cause::Command)
    }

    /// Creates an `ERR` error for an exceeded limit.
    pub(crate) fn exceeded(text: impl std::fmt::Display) -> Self {
        Self(format!("ERR {text}").into(), Cause::Limit)
    }

    pub(crate) fn is_limit(&self) -> bool {
        self.1 == Cause::Limit
    }

    /// Creates an error with the generic `ERR` code.
    pub(crate) fn with_err_code(text: impl std::fmt::Display) -> Self {
        Self::coded(format!("ERR {text}"))
    }

    pub(crate) fn arity(name: &str) -> Self {
        Self::with_err_code(format_args!("wrong number of arguments for '{name}' command"))
    }

    /// Creates the error for an unsupported subcommand, or for one with the wrong number of arguments.
    #[must_use]
    pub fn subcommand(words: Args<'_>) -> Self {
        let (name, sub) =
            (printable_argument(words[0]).to_uppercase(), printable_argument(words[1]));
        Self::with_err_code(format_args!(
            "unknown subcommand or wrong number of arguments for '{sub}'. docs/clients/redis.md \
             lists the {name} subcommands that Pyralog supports"
        ))
    }
}

impl From<ErrorReply> for CommandError {
    fn from(error: ErrorReply) -> Self {
        let code = match error.code() {
            Some(ErrorCode::LoginRequired) => return Self::of("NOAUTH Authentication required."),
            Some(ErrorCode::Denied) => "NOPERM",
            Some(ErrorCode::Busy | ErrorCode::NotOwner | ErrorCode::ShuttingDown) => "TRYAGAIN",
            _ => "ERR",
        };
        let doubt = if error.retry == Retry::UnknownOutcome {
            "; the command may have been executed"
        } else {
            ""
        };
        Self::coded(format!("{code} {}{doubt}", error.message))
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> Self {
        Self::of("WRONGTYPE Operation against a key holding the wrong kind of value")
    }
}

/// Returns an error with the generic `ERR` code.
///
/// # Errors
/// Always fails.
pub fn refuse<T>(text: impl std::fmt::Display) -> Result<T, CommandError> {
    Err(CommandError::with_err_code(text))
}

/// Returns an `ERR` error for an exceeded [limit](Cause::Limit).
pub(crate) fn exceed<T>(text: impl std::fmt::Display) -> Result<T, CommandError> {
    Err(CommandError::exceeded(text))
}

/// Checks the length of an argument that is used as a [glob pattern](fn@matches).
pub(crate) fn pattern(word: &[u8]) -> Result<&[u8], CommandError> {
    if word.len() > PATTERN_BYTES_MAX {
        return exceed(format_args!("a pattern must not exceed {PATTERN_BYTES_MAX} bytes"));
    }
    Ok(word)
}

/// Returns up to 128 bytes of a client's argument as text, for use in an error message.
#[must_use]
pub fn printable_argument(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// A word converted to lowercase. A word longer than 24 bytes becomes empty.
pub struct LowercaseWord([u8; 24], usize);

impl Deref for LowercaseWord {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

/// Converts a word to lowercase without allocating.
#[must_use]
pub fn lower(word: &[u8]) -> LowercaseWord {
    let mut lower = LowercaseWord([0; 24], if word.len() <= 24 { word.len() } else { 0 });
    lower.0.iter_mut().zip(word).for_each(|(to, from)| *to = from.to_ascii_lowercase());
    lower
}

/// The optional arguments of a command, which follow the required ones.
pub struct Options<'w>(pub Args<'w>);

impl<'w> Options<'w> {
    /// Consumes the next argument as an option name, and returns it in lowercase.
    pub fn name(&mut self) -> Option<LowercaseWord> {
        self.0.split_off_first().map(|word| lower(word))
    }

    /// Consumes the next argument as the value of an option.
    ///
    /// # Errors
    /// Fails with [`SYNTAX`] if no argument is left.
    pub fn value(&mut self) -> Result<&'w [u8], CommandError> {
        self.0.split_off_first().copied().ok_or(SYNTAX)
    }

    /// Consumes the next argument if it is the option `name`. Returns whether it was.
    pub(crate) fn take(&mut self, name: &str) -> bool {
        let is_it = self.0.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        self.0 = &self.0[usize::from(is_it)..];
        is_it
    }

    pub(crate) fn end(&self) -> Result<(), CommandError> {
        if self.0.is_empty() { Ok(()) } else { Err(SYNTAX) }
    }
}

/// Parses an argument as an integer.
///
/// # Errors
/// Fails if the argument is not a decimal integer that fits in 64 bits.
pub fn integer(word: &[u8]) -> Result<i64, CommandError> {
    resp::integer(word).ok_or(NOT_AN_INTEGER)
}

/// Parses an integer that is at least `least`. Anything else is rejected with the message `problem`.
pub(crate) fn at_least(word: &[u8], least: usize, problem: &str) -> Result<usize, CommandError> {
    let number = resp::integer(word).and_then(|number| usize::try_from(number).ok());
    number.filter(|number| *number >= least).ok_or_else(|| CommandError::with_err_code(problem))
}

/// Returns the absolute value of `number`.
pub(crate) fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

#[expect(clippy::cast_possible_truncation, reason = "the fraction is truncated, as in Redis")]
pub(crate) fn truncate_to_integer(number: f64) -> i64 {
    number as i64
}

/// Parses a floating-point number. Infinity is accepted only if it is spelled out, not as the result of overflow.
pub(crate) fn float(word: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(word).ok()?.parse().ok()?;
    (number.is_finite() || number.is_infinite() && !word.iter().any(u8::is_ascii_digit))
        .then_some(number)
}

/// Returns the sum of two numbers, rounded to no more decimal places than the operands have, so that 0.1 + 0.2 is 0.3.
pub(crate) fn decimal_sum(first: f64, second: f64) -> Result<String, CommandError> {
    if !(first + second).is_finite() {
        return refuse("increment would produce NaN or Infinity");
    }
    let decimals =
        |number: f64| number.to_string().split_once('.').map_or(0, |(_, rest)| rest.len());
    let rounded = format!("{:.*}", decimals(first).max(decimals(second)), first + second);
    Ok((rounded.parse().unwrap_or(first + second) + 0.0).to_string())
}

/// Converts the inclusive indexes `first` and `last` to a range within `len` elements. Negative indexes count from the
/// end.
pub(crate) fn span(first: i64, last: i64, len: usize) -> Range<usize> {
    let start = if first < 0 { len.saturating_sub(magnitude(first)) } else { magnitude(first) };
    let end = if last < 0 {
        (len + 1).saturating_sub(magnitude(last))
    } else {
        magnitude(last).saturating_add(1)
    };
    if start < end.min(len) { start..end.min(len) } else { 0..0 }
}

/// Rejects keys, fields and members that are too long.
///
/// # Errors
/// Fails if a name exceeds [`KEY_BYTES_MAX`].
pub fn check_names<'s, 'w: 's>(
    names: impl IntoIterator<Item = &'s &'w [u8]>,
) -> Result<(), CommandError> {
    match names.into_iter().find(|name| name.len() > KEY_BYTES_MAX) {
        Some(name) => exceed(format_args!(
            "a key, field or member is {} bytes long, but the limit is {KEY_BYTES_MAX}",
            name.len()
        )),
        None => Ok(()),
    }
}

/// Rejects a value of `len` bytes if it is too long.
///
/// # Errors
/// Fails if `len` exceeds [`PAGED_VALUE_BYTES_MAX`].
pub fn check_value(len: usize) -> Result<(), CommandError> {
    check_length(len, PAGED_VALUE_BYTES_MAX)
}

/// Rejects a value of `len` bytes if it is longer than `most`.
pub(crate) fn check_length(len: usize, most: usize) -> Result<(), CommandError> {
    if len > most {
        return exceed(format_args!(
            "string exceeds maximum allowed size ({most} bytes): store it in parts"
        ));
    }
    Ok(())
}

/// Returns whether `text` matches a glob pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`. Matching backtracks only to
/// the most recent `*`.
pub(crate) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((rest, text)));
            continue;
        }
        let Some((byte, rest)) = text.split_first() else { return pattern.is_empty() };
        match (match_first_element(pattern, *byte), star) {
            (Some(after), _) => (pattern, text) = (after, rest),
            (None, Some((again, [_, rest @ ..]))) => {
                (pattern, text, star) = (again, rest, Some((again, rest)));
            }
            (None, _) => return false,
        }
    }
}

/// Returns the rest of `pattern` if its first element matches `byte`.
fn match_first_element(pattern: &[u8], byte: u8) -> Option<&[u8]> {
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
