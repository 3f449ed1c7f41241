//! The regular expressions of `XPath` (Functions and Operators 3.1, section 5.6), translated for the `regex` crate.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::iter::Peekable;
use std::rc::Rc;
use std::str::Chars;

use hashbrown::HashMap;
use regex::bytes::{Match, Regex, RegexBuilder};

use crate::budget::Meter;
use crate::limits::{REGEX_BYTES_MAX, REGEX_CACHE_BYTES_MAX, REGEX_WORK_MAX};
use crate::value::append;
use crate::{Error, Result};

/// Bytes of a compiled expression that suffice for most. The crate reports only whether one fits in a given size.
const USUAL_REGEX_BYTES: usize = 256 << 10;

const NAME_START: &str = r":A-Z_a-z\xC0-\xD6\xD8-\xF6\xF8-\u02FF\u0370-\u037D\u037F-\u1FFF\u200C\u200D\u2070-\u218F\u2C00-\u2FEF\u3001-\uD7FF\uF900-\uFDCF\uFDF0-\uFFFD\x{10000}-\x{EFFFF}";
const NAME_OTHERS: &str = r"\-.0-9\xB7\u0300-\u036F\u203F\u2040";

/// The compiled expressions of a request, by their flags and pattern. An invalid one is `None`.
#[derive(Default)]
pub(super) struct RegexCache {
    compiled: RefCell<HashMap<String, Option<Rc<XPathRegex>>>>,
    bytes: Cell<usize>,
}

pub(super) struct XPathRegex {
    regex: Regex,
    /// Whether the pattern and the replacement have no special characters.
    is_quoted: bool,
    is_multi_line: bool,
    /// Whether the pattern may have the anchor `^` after its start.
    has_inner_caret: bool,
    /// The number of characters and classes, with counted repetitions written out.
    size: usize,
}

/// A part of a replacement.
enum Piece {
    Text(char),
    Group(usize),
}

impl RegexCache {
    /// Returns an expression for a text of this length, or `None` if the pattern or the flags are invalid.
    pub(super) fn get(
        &self,
        pattern: &str,
        flags: &str,
        text_len: usize,
    ) -> Result<Option<Rc<XPathRegex>>> {
        if !flags.chars().all(|it| "smixq".contains(it)) {
            return Ok(None);
        }
        let (key, mut compiled) = ([flags, "/", pattern].concat(), self.compiled.borrow_mut());
        if self.bytes.get() > REGEX_CACHE_BYTES_MAX {
            compiled.clear();
            self.bytes.set(0);
        }
        if !compiled.contains_key(&key) {
            compiled.insert(key.clone(), self.compile(pattern, flags)?.map(Rc::new));
        }
        match &compiled[&key] {
            Some(it) if it.size.saturating_mul(text_len) > REGEX_WORK_MAX => Err(Error::Limit(
                format!("the regular expression is too large for a text of {text_len} bytes"),
            )),
            found => Ok(found.clone()),
        }
    }

    fn compile(&self, pattern: &str, flags: &str) -> Result<Option<XPathRegex>> {
        let too_large = || Error::Limit("the regular expression is too large".into());
        if pattern.len() > REGEX_BYTES_MAX / 64 {
            return Err(too_large());
        }
        let (is_quoted, is_multi_line) = (flags.contains('q'), flags.contains('m'));
        let (translated, size) = if is_quoted {
            (regex::escape(pattern), pattern.len())
        } else {
            translate(pattern, flags)?
        };
        let anchors = translated.replace("[^", "[").replace(r"\^", "_");
        let has_inner_caret = anchors.trim_start_matches('^').contains('^');
        let mut builder = RegexBuilder::new(&translated);
        builder.case_insensitive(flags.contains('i')).multi_line(is_multi_line);
        for bytes in [USUAL_REGEX_BYTES, REGEX_BYTES_MAX] {
            self.bytes.set(self.bytes.get() + bytes);
            match builder.size_limit(bytes).build() {
                Ok(regex) => {
                    return Ok(Some(XPathRegex {
                        regex,
                        is_quoted,
                        is_multi_line,
                        has_inner_caret,
                        size,
                    }));
                }
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(_) => return Ok(None),
            }
        }
        Err(too_large())
    }
}

impl XPathRegex {
    pub(super) fn is_match(&self, text: &str) -> Result<bool> {
        let Some(lines) = text.strip_suffix('\n').filter(|_| self.is_multi_line) else {
            return Ok(self.regex.is_match(text.as_bytes()));
        };
        if self.regex.is_match(lines.as_bytes()) {
            return Ok(true);
        }
        self.regex.find(&self.haystack(text)).map_or(Ok(false), |it| self.is_valid(it, text))
    }

    /// Returns the bytes to search. The crate finds an empty line after a final line feed, but `XPath` has none there.
    /// A byte that is not UTF-8 matches no character, and keeps `$` from matching before it.
    fn haystack<'a>(&self, text: &'a str) -> Cow<'a, [u8]> {
        if self.is_multi_line && text.ends_with('\n') {
            [text.as_bytes(), b"\xFF"].concat().into()
        } else {
            text.as_bytes().into()
        }
    }

    /// Returns whether a match in the haystack is a match in `XPath`. Fails if it may rely on `^` after a final line feed.
    fn is_valid(&self, found: Match<'_>, text: &str) -> Result<bool> {
        let is_inside = found.start() < text.len();
        let takes_line_feed = is_inside && found.end() == text.len() && text.ends_with('\n');
        if takes_line_feed && self.is_multi_line && self.has_inner_caret {
            return Err(Error::Unsupported(
                "matching a final line feed with the flag `m` and `^` inside the pattern".into(),
            ));
        }
        Ok(is_inside && text.get(found.range()).is_some())
    }

    /// Replaces all matches. Returns `None` if the replacement is invalid, or if the pattern matches the empty string.
    pub(super) fn replace(
        &self,
        text: &str,
        replacement: &str,
        meter: &Meter,
    ) -> Result<Option<String>> {
        let Some(pieces) = self.pieces(replacement).filter(|_| !self.regex.is_match(b"")) else {
            return Ok(None);
        };
        let (mut result, mut copied) = (String::new(), 0);
        for groups in self.regex.captures_iter(&self.haystack(text)) {
            meter.check()?;
            if !self.is_valid(groups.get_match(), text)? {
                continue;
            }
            append(&mut result, &text[copied..groups.get_match().start()])?;
            copied = groups.get_match().end();
            for piece in &pieces {
                match piece {
                    Piece::Text(letter) => append(&mut result, letter.encode_utf8(&mut [0; 4]))?,
                    Piece::Group(it) => {
                        let group = groups.get(*it).and_then(|it| text.get(it.range()));
                        append(&mut result, group.unwrap_or_default())?;
                    }
                }
            }
        }
        append(&mut result, &text[copied..]).map(|()| Some(result))
    }

    fn pieces(&self, replacement: &str) -> Option<Vec<Piece>> {
        let (mut letters, mut pieces) = (replacement.chars().peekable(), Vec::new());
        let digit = |letter: &char| letter.to_digit(10).and_then(|it| usize::try_from(it).ok());
        while let Some(letter) = letters.next() {
            pieces.push(match letter {
                _ if self.is_quoted => Piece::Text(letter),
                '\\' => Piece::Text(letters.next().filter(|it| matches!(it, '\\' | '$'))?),
                '$' => {
                    // A further digit belongs to the number only if that group exists, or the number stays below ten.
                    let mut group = digit(&letters.next()?)?;
                    while let Some(longer) =
                        letters.peek().and_then(digit).map(|it| group * 10 + it)
                        && longer < self.regex.captures_len().max(10)
                    {
                        group = longer;
                        letters.next();
                    }
                    Piece::Group(group)
                }
                _ => Piece::Text(letter),
            });
        }
        Some(pieces)
    }
}

/// Returns a pattern in the syntax of the `regex` crate, and its size.
fn translate(pattern: &str, flags: &str) -> Result<(String, usize)> {
    let (mut letters, mut out) = (pattern.chars().peekable(), String::new());
    // The sizes of the enclosing groups so far, of the current one, and of its last atom.
    let (mut outer, mut size, mut atom) = (Vec::new(), 0_usize, 0_usize);
    while let Some(letter) = letters.next() {
        let start = out.len();
        match letter {
            ' ' | '\t' | '\n' | '\r' if flags.contains('x') => continue,
            '\\' => escape(&mut letters, &mut out)?,
            '[' => class(&mut letters, &mut out)?,
            '.' => out += if flags.contains('s') { "(?s:.)" } else { r"[^\n\r]" },
            '{' => out.extend(
                [letter]
                    .into_iter()
                    .chain(letters.by_ref().take_while(|it| *it != '}'))
                    .chain(['}']),
            ),
            _ => out.push(letter),
        }
        match letter {
            '(' => outer.push(std::mem::take(&mut size)),
            ')' => (atom, size) = (size, size.saturating_add(outer.pop().unwrap_or(0))),
            '{' => {
                let counts =
                    out[start..].split(['{', ',', '}']).filter_map(|it| it.trim().parse().ok());
                atom = atom.saturating_mul(counts.max().unwrap_or(1));
                size = size.saturating_add(atom);
            }
            _ => (atom, size) = (1, size.saturating_add(1)),
        }
    }
    if ["(?=", "(?!", "(?<=", "(?<!"].iter().any(|it| out.replace(r"\(", "").contains(it)) {
        return Err(Error::Unsupported("look-around in a regular expression".into()));
    }
    // The crate would apply the flag to these categories too.
    if flags.contains('i') && ["{Lu}", "{Ll}", "{Lt}"].iter().any(|it| out.contains(it)) {
        return Err(Error::Unsupported("a category of letter case with the flag `i`".into()));
    }
    Ok((out, size))
}

/// Translates the rest of a character class.
fn class(letters: &mut Peekable<Chars<'_>>, out: &mut String) -> Result<()> {
    // Each class is wrapped in another, because `[^a-[b]]` negates before it subtracts.
    let mut depth = 1;
    out.push_str("[[");
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => escape(letters, out)?,
            '-' if letters.next_if_eq(&'[').is_some() => {
                depth += 1;
                out.push_str("]--[[");
            }
            ']' => {
                for _ in 1..depth {
                    letters.next_if_eq(&']');
                }
                out.push_str(&"]".repeat(depth + 1));
                break;
            }
            '[' | '&' | '~' | '(' => out.extend(['\\', letter]),
            '-' if out.ends_with('-') => out.push_str(r"\-"),
            _ => out.push(letter),
        }
    }
    Ok(())
}

/// Translates the rest of an escape sequence.
fn escape(letters: &mut Peekable<Chars<'_>>, out: &mut String) -> Result<()> {
    let Some(letter) = letters.next() else {
        out.push('\\');
        return Ok(());
    };
    let negation = if letter.is_ascii_uppercase() { "^" } else { "" };
    match letter.to_ascii_lowercase() {
        's' => out.extend(["[", negation, r" \t\n\r]"]),
        'w' => out.extend(["[", negation, r"\p{L}\p{M}\p{N}\p{S}]"]),
        'i' => out.extend(["[", negation, NAME_START, "]"]),
        'c' => out.extend(["[", negation, NAME_START, NAME_OTHERS, "]"]),
        'p' => {
            let name: String = letters.by_ref().take_while(|it| *it != '}').collect();
            if name.starts_with("{Is") {
                return Err(Error::Unsupported("a Unicode block in a regular expression".into()));
            }
            out.extend(['\\', letter].into_iter().chain(name.chars()).chain(['}']));
        }
        '1'..='9' => {
            return Err(Error::Unsupported("a back-reference in a regular expression".into()));
        }
        '-' => out.push_str(r"\x2D"),
        // With a backslash, these would be word boundaries.
        '<' | '>' => out.push(letter),
        _ => out.extend(['\\', letter]),
    }
    Ok(())
}
