//! Splits a text into normalized words.
//!
//! A word is a run of letters, digits, combining marks and soft hyphens. All punctuation separates words, so the parts of
//! `user_id`, of a path, of an IP address and of a UUID can be found alone; a query finds the whole as a phrase. Scripts without spaces
//! have one word per character, for the same reason.
//!
//! Logs have two encodings that would join a letter to the following word: the escapes of a JSON object (`\ntimeout`), and terminal
//! colors (`ESC[31merror`). Both are decoded first.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tantivy::tokenizer::{
    Language, RawTokenizer, Stemmer, TokenFilter as _, TokenStream as _, Tokenizer as _,
};
use unicode_normalization::char::{decompose_compatible, is_combining_mark};

use super::limits::WORD_BYTES_MAX;
use crate::error::{SearchError, error};

const SOFT_HYPHEN: char = '\u{ad}';

/// The rule that turns a text into words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Tokenizer {
    /// Words in lower case and without accents.
    #[default]
    Default,
    /// The same words, reduced to their English stems.
    English,
}

impl Tokenizer {
    /// Reduces a normalized word to its stem. The first letter never changes.
    pub(super) fn stem(self, word: &mut String) {
        if self == Self::English && word.len() > 2 {
            let mut stemmer = Stemmer::new(Language::English).transform(RawTokenizer::default());
            let stem = stemmer.token_stream(word).next().map(|token| token.text.clone());
            *word = stem.unwrap_or_default();
        }
    }
}

impl FromStr for Tokenizer {
    type Err = SearchError;

    fn from_str(name: &str) -> Result<Self, SearchError> {
        match &*name.to_lowercase() {
            "default" => Ok(Self::Default),
            "english" => Ok(Self::English),
            _ => Err(error(
                "22023",
                format!("there is no tokenizer `{name}`: use 'default' or 'english'"),
            )),
        }
    }
}

impl fmt::Display for Tokenizer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Default => "default",
            Self::English => "english",
        })
    }
}

/// A cursor over the words of a text.
pub(super) struct Words<'t> {
    text: &'t str,
    position: usize,
    is_json: bool,
}

impl<'t> Words<'t> {
    pub(super) fn new(text: &'t str) -> Self {
        let object = text.trim_ascii_start().strip_prefix('{');
        let is_json = object.is_some_and(|it| it.trim_ascii_start().starts_with('"'));
        Self { text, position: 0, is_json }
    }

    /// Replaces `word` with the next word, not yet stemmed, and returns its bytes in the text.
    pub(super) fn advance(&mut self, word: &mut String) -> Option<Range<usize>> {
        word.clear();
        let (bytes, mut start) = (self.text.as_bytes(), self.position);
        while let Some(byte) = bytes.get(self.position) {
            if word.is_empty() {
                start = self.position;
            }
            if byte.is_ascii_alphanumeric() {
                let rest = &bytes[self.position..];
                let len = rest.iter().position(|it| !it.is_ascii_alphanumeric());
                let (end, before) = (self.position + len.unwrap_or(rest.len()), word.len());
                word.push_str(&self.text[self.position..end]);
                word[before..].make_ascii_lowercase();
                self.position = end;
                continue;
            }
            let (character, end) = self.decode();
            let is_mark = !character.is_ascii() && is_mark(character);
            let is_letter = !is_mark && character.is_alphanumeric();
            if word.is_empty() && !is_letter {
                self.position = end;
            } else if is_letter && is_unspaced(character) {
                if word.is_empty() {
                    self.take_with_marks(word);
                }
                break;
            } else if is_letter || is_mark {
                push_normalized(word, character);
                self.position = end;
            } else {
                break;
            }
        }
        word.truncate(word.floor_char_boundary(WORD_BYTES_MAX));
        (!word.is_empty()).then_some(start..self.position)
    }

    /// Appends the next character and the combining marks that follow it.
    fn take_with_marks(&mut self, word: &mut String) {
        while self.position < self.text.len()
            && let (character, end) = self.decode()
            && (word.is_empty() || is_mark(character))
        {
            push_normalized(word, character);
            self.position = end;
        }
    }

    /// Returns the next character and its end. A sequence that stands for no part of a word is returned as a space.
    fn decode(&self) -> (char, usize) {
        let rest = &self.text[self.position..];
        let (character, len) = match rest.as_bytes() {
            [b'\\', b'u', ..] if self.is_json => unicode_escape(rest).unwrap_or((' ', 1)),
            [b'\\', b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] if self.is_json => (' ', 2),
            _ => rest.chars().next().map_or((' ', 1), |it| (it, it.len_utf8())),
        };
        let color = if character == '\x1b' { color_len(&rest.as_bytes()[len..]) } else { None };
        (character, self.position + len + color.unwrap_or(0))
    }
}

/// Returns the character and the length of the `\uXXXX`, or of the surrogate pair, that starts a text.
fn unicode_escape(text: &str) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))
    };
    let decoded = char::decode_utf16([unit(0)?].into_iter().chain(unit(6))).next()?;
    Some(decoded.map_or((' ', 6), |it| (it, 6 * it.len_utf16())))
}

/// Returns the length of the color code, such as `[1;31m`, that starts the bytes after an escape character.
fn color_len(bytes: &[u8]) -> Option<usize> {
    let codes = bytes.strip_prefix(b"[")?;
    let len = codes.iter().position(|it| !matches!(it, b'0'..=b'9' | b';'))?;
    (codes[len] == b'm').then_some(len + 2)
}

/// Returns whether a character continues a word, but cannot start one.
fn is_mark(character: char) -> bool {
    character == SOFT_HYPHEN || is_combining_mark(character)
}

/// Returns whether a letter belongs to a script that has no spaces between words: Thai, Lao, Burmese, Khmer, Japanese or Chinese.
fn is_unspaced(letter: char) -> bool {
    matches!(
        u32::from(letter),
        0x0e00..=0x0eff | 0x1000..=0x109f | 0x1780..=0x17ff | 0x3005..=0x30ff | 0x3400..=0x9fff
            | 0xf900..=0xfaff | 0xff66..=0xff9f | 0x2_0000..=0x3_ffff
    )
}

/// Appends a character in compatibility form, in lower case, and without accents and Arabic vowel marks.
fn push_normalized(word: &mut String, character: char) {
    decompose_compatible(character, |part| {
        for lower in part.to_lowercase() {
            match lower {
                SOFT_HYPHEN
                | '\u{300}'..='\u{36f}'
                | '\u{64b}'..='\u{65f}'
                | '\u{670}'
                | '\u{fe00}'..='\u{fe0f}' => {}
                'ß' => word.push_str("ss"),
                'ς' => word.push('σ'),
                other => word.push(other),
            }
        }
    });
}
