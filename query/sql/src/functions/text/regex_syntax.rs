//! Translates the regular expressions of `PostgreSQL` (section 9.7.3 of its manual) for the crate `regex`.
//!
//! That crate matches in linear time, so it has neither back references nor lookaround. Among alternatives that match at the same
//! place it takes the first, where `PostgreSQL` takes the longest.

use pyralog_values::{Error, Result};
use regex::Regex;

/// The options that flags set.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
struct Options {
    ignores_case: bool,
    /// Whether `.` and negated classes exclude the newline.
    stops_at_lines: bool,
    /// Whether `^` and `$` match at each line.
    anchors_lines: bool,
    is_literal: bool,
    is_expanded: bool,
}

/// Compiles a pattern. The flag `g` is left to the caller.
pub(super) fn compile(pattern: &str, flags: &str) -> Result<Regex> {
    Regex::new(&translate(pattern, flags)?).map_err(|error| {
        let message = error.to_string();
        invalid(message.lines().last().unwrap_or_default().trim_start_matches("error: "))
    })
}

fn invalid(reason: &str) -> Error {
    Error::new("2201B", format!("invalid regular expression: {reason}"))
}

impl Options {
    fn set(&mut self, flag: char) -> Result<()> {
        match flag {
            'c' | 'i' => self.ignores_case = flag == 'i',
            'm' | 'n' | 'p' | 's' | 'w' => {
                (self.stops_at_lines, self.anchors_lines) =
                    (!"sw".contains(flag), !"ps".contains(flag));
            }
            'q' => self.is_literal = true,
            't' | 'x' => self.is_expanded = flag == 'x',
            'b' | 'e' => {
                return Err(Error::unsupported(format!(
                    "the regular expression option \"{flag}\""
                )));
            }
            _ => {
                return Err(Error::new(
                    "22023",
                    format!("invalid regular expression option: \"{flag}\""),
                ));
            }
        }
        Ok(())
    }
}

fn translate(mut rest: &str, flags: &str) -> Result<String> {
    let mut options = Options::default();
    flags.chars().filter(|it| *it != 'g').try_for_each(|it| options.set(it))?;
    options.is_literal = options.is_literal || eat(&mut rest, "***=");
    if !options.is_literal {
        eat(&mut rest, "***:");
        let embedded = rest.strip_prefix("(?").filter(|it| it.starts_with(char::is_alphabetic));
        if let Some((flags, after)) = embedded.and_then(|it| it.split_once(')')) {
            flags
                .chars()
                .try_for_each(|it| options.set(it))
                .map_err(|_| invalid("invalid embedded option"))?;
            rest = after;
        }
    }
    let mut out = [(options.ignores_case, "(?i)"), (options.anchors_lines, "(?m)")]
        .map(|it| if it.0 { it.1 } else { "" })
        .concat();
    if options.is_literal {
        return Ok(out + &regex::escape(rest));
    }
    while let Some(letter) = next(&mut rest) {
        match letter {
            '#' if options.is_expanded => rest = rest.split_once('\n').map_or("", |it| it.1),
            _ if options.is_expanded && letter.is_whitespace() => {}
            '\\' => escape(&mut rest, &mut out)?,
            '.' if !options.stops_at_lines => out.push_str("(?s:.)"),
            '[' if eat(&mut rest, "[:<:]]") => out.push_str(r"\b{start}"),
            '[' if eat(&mut rest, "[:>:]]") => out.push_str(r"\b{end}"),
            '[' => class(&mut rest, options.stops_at_lines, &mut out)?,
            '(' if eat(&mut rest, "?#") => rest = rest.split_once(')').map_or("", |it| it.1),
            '(' if ["?=", "?!", "?<=", "?<!"].iter().any(|it| rest.starts_with(it)) => {
                return Err(Error::unsupported("lookahead or lookbehind in a regular expression"));
            }
            '{' if !rest.starts_with(|it: char| it.is_ascii_digit()) => out.push_str(r"\{"),
            _ => out.push(letter),
        }
    }
    Ok(out)
}

fn next(rest: &mut &str) -> Option<char> {
    let letter = rest.chars().next()?;
    *rest = &rest[letter.len_utf8()..];
    Some(letter)
}

fn eat(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|after| *rest = after).is_some()
}

fn literal(letter: char, out: &mut String) {
    out.push_str(&regex::escape(letter.encode_utf8(&mut [0; 4])));
}

/// Translates what follows a backslash.
fn escape(rest: &mut &str, out: &mut String) -> Result<()> {
    let bad = || invalid(r"invalid escape \ sequence");
    let code = |rest: &mut &str, radix, least: usize, most| {
        let (digits, after) =
            rest.split_at(rest.chars().take(most).take_while(|it| it.is_digit(radix)).count());
        *rest = after;
        let code =
            if digits.is_empty() { Some(0) } else { u32::from_str_radix(digits, radix).ok() };
        code.filter(|_| digits.len() >= least).and_then(char::from_u32).ok_or_else(bad)
    };
    match next(rest).ok_or_else(bad)? {
        letter @ ('a' | 'f' | 'n' | 'r' | 't' | 'v' | 's' | 'S' | 'w' | 'W' | 'A') => {
            out.extend(['\\', letter]);
        }
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        'm' => out.push_str(r"\b{start}"),
        'M' => out.push_str(r"\b{end}"),
        'y' => out.push_str(r"\b"),
        'Y' => out.push_str(r"\B"),
        'Z' => out.push_str(r"\z"),
        'b' => out.push('\x08'),
        'B' => literal('\\', out),
        'e' => out.push('\x1b'),
        'c' => out.extend(char::from_u32(u32::from(next(rest).ok_or_else(bad)?) % 32)),
        'u' => literal(code(rest, 16, 4, 4)?, out),
        'U' => literal(code(rest, 16, 8, 8)?, out),
        'x' => literal(code(rest, 16, 1, usize::MAX)?, out),
        '0' => literal(code(rest, 8, 0, 2)?, out),
        '1'..='9' => return Err(Error::unsupported("a back reference in a regular expression")),
        letter if letter.is_ascii_alphanumeric() => return Err(bad()),
        letter => literal(letter, out),
    }
    Ok(())
}

/// Translates what follows an opening bracket. The crate would read `[`, `&&`, `--` and `~~` as operations on sets.
fn class(rest: &mut &str, stops_at_lines: bool, out: &mut String) -> Result<()> {
    let (is_negated, unbalanced) = (eat(rest, "^"), || invalid("brackets [] not balanced"));
    out.push_str(if is_negated { "[^" } else { "[" });
    let (start, mut is_in_range) = (out.len(), false);
    loop {
        let letter = next(rest).ok_or_else(unbalanced)?;
        let starts_range =
            letter == '-' && out.len() > start && !is_in_range && !rest.starts_with(']');
        match letter {
            ']' if out.len() > start => break,
            '-' if starts_range => out.push('-'),
            '\\' => escape(rest, out)?,
            '[' if rest.starts_with(['.', '=']) => {
                return Err(Error::unsupported("a collating element in a regular expression"));
            }
            '[' if eat(rest, ":") => {
                let (name, after) = rest.split_once(":]").ok_or_else(unbalanced)?;
                match name {
                    "alpha" | "lower" | "upper" => out.extend([r"\p{", name, "}"]),
                    "alnum" => out.push_str(r"\p{alpha}[0-9]"),
                    "space" => out.push_str(r"\s"),
                    "word" => out.push_str(r"\w"),
                    "print" => out.push_str(r"\P{Cc}"),
                    "graph" => out.push_str(r"[^\p{Cc}\s]"),
                    "ascii" | "blank" | "cntrl" | "digit" | "punct" | "xdigit" => {
                        out.extend(["[:", name, ":]"]);
                    }
                    _ => return Err(invalid("invalid character class")),
                }
                *rest = after;
            }
            _ => literal(letter, out),
        }
        is_in_range = starts_range;
    }
    out.push_str(if is_negated && stops_at_lines { r"\n]" } else { "]" });
    Ok(())
}
