//! A cursor that tokenizes the text of a JSON document.

use std::borrow::Cow;

use pyralog_formats::text::without_bom;

/// The text at the cursor is not valid JSON. The values read before it remain valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// A JSON string without its quotes, and with its escapes not yet decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Text<'a> {
    /// The bytes between the quotes.
    pub(crate) raw: &'a [u8],
    /// Whether the string contains a backslash.
    pub(crate) is_escaped: bool,
}

impl<'a> Text<'a> {
    /// Returns the decoded string. Invalid UTF-8 is replaced by U+FFFD.
    pub(crate) fn decoded(self) -> Cow<'a, str> {
        if self.is_escaped { Cow::Owned(unescaped(self.raw)) } else { text_of(self.raw) }
    }

    /// Returns whether the decoded string equals `name`.
    pub(crate) fn is(self, name: &str) -> bool {
        if self.is_escaped {
            return unescaped(self.raw) == name;
        }
        // Most names differ in their length or first byte, and checking those avoids a call to `memcmp`.
        let (raw, bytes) = (self.raw, name.as_bytes());
        if raw.len() == bytes.len() && raw.first() == bytes.first() && raw == bytes {
            return true;
        }
        // The name may contain replacements of invalid UTF-8, which never shorten a string.
        raw.len() <= bytes.len() && !raw.is_ascii() && text_of(raw) == name
    }
}

/// Converts bytes to a string. Invalid UTF-8 is replaced by U+FFFD.
pub(crate) fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    // For valid UTF-8, which is the common case, `from_utf8` is much faster than `from_utf8_lossy`.
    std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Decodes escape sequences. Invalid escapes and unpaired surrogates are replaced by U+FFFD.
fn unescaped(raw: &[u8]) -> String {
    let mut out = Vec::with_capacity(raw.len());
    let mut rest = raw;
    while let Some(at) = memchr::memchr(b'\\', rest) {
        out.extend_from_slice(&rest[..at]);
        let escape = rest.get(at + 1).copied().unwrap_or_default();
        rest = rest.get(at + 2..).unwrap_or_default();
        let decoded = match escape {
            b'"' | b'\\' | b'/' => char::from(escape),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => unicode(&mut rest),
            _ => char::REPLACEMENT_CHARACTER,
        };
        out.extend_from_slice(decoded.encode_utf8(&mut [0; 4]).as_bytes());
    }
    out.extend_from_slice(rest);
    String::from_utf8(out).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into())
}

/// Decodes the digits after `\u`. If they are a high surrogate, also consumes the escape with the low surrogate.
fn unicode(rest: &mut &[u8]) -> char {
    let unit = |text: &[u8]| {
        let digits = std::str::from_utf8(text.get(..4)?).ok()?;
        let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_hex.then(|| u32::from_str_radix(digits, 16).ok())?
    };
    let Some(first) = unit(rest) else { return char::REPLACEMENT_CHARACTER };
    *rest = &rest[4..];
    if !(0xd800..0xdc00).contains(&first) {
        return char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER);
    }
    let second = rest.strip_prefix(b"\\u").and_then(unit);
    let Some(second) = second.filter(|unit| (0xdc00..0xe000).contains(unit)) else {
        return char::REPLACEMENT_CHARACTER;
    };
    *rest = &rest[6..];
    let code = 0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00);
    char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
}

/// A position in a document.
#[derive(Clone, Debug)]
pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    /// Creates a cursor at the first token of `text`.
    pub(crate) fn new(text: &'a [u8]) -> Self {
        let mut cursor = Self { rest: without_bom(text) };
        cursor.skip_space();
        cursor
    }

    /// Returns the first byte of the next token, or 0 at the end.
    pub(crate) fn peek(&self) -> u8 {
        self.rest.first().copied().unwrap_or_default()
    }

    /// Returns whether only whitespace remains.
    pub(crate) fn is_at_end(&mut self) -> bool {
        self.skip_space();
        self.rest.is_empty()
    }

    fn skip_space(&mut self) {
        while let [b' ' | b'\n' | b'\r' | b'\t', rest @ ..] = self.rest {
            self.rest = rest;
        }
    }

    /// Consumes `token` and the whitespace after it. Returns `false` if `token` is not next.
    pub(crate) fn take(&mut self, token: u8) -> bool {
        match self.rest.split_first() {
            Some((first, rest)) if *first == token => {
                self.rest = rest;
                self.skip_space();
                true
            }
            _ => false,
        }
    }

    /// Consumes `text` and the whitespace after it. Returns `false` if `text` is not next.
    #[inline]
    pub(crate) fn skip(&mut self, text: &[u8]) -> bool {
        let Some(rest) = after_prefix(self.rest, text) else { return false };
        self.rest = rest;
        self.skip_space();
        true
    }

    /// Returns the bytes between this cursor and a later cursor in the same text.
    pub(crate) fn until(&self, later: &Self) -> &'a [u8] {
        &self.rest[..self.rest.len() - later.rest.len()]
    }

    /// Reads a string.
    #[inline]
    pub(crate) fn text(&mut self) -> Result<Text<'a>, Malformed> {
        let [b'"', inside @ ..] = self.rest else { return Err(Malformed) };
        let (mut end, mut is_escaped) = (0, false);
        loop {
            end += quote_or_backslash(&inside[end..]);
            match inside.get(end) {
                Some(b'"') => break,
                Some(_) => {
                    is_escaped = true;
                    end += 2;
                    if end > inside.len() {
                        return Err(Malformed);
                    }
                }
                None => return Err(Malformed),
            }
        }
        self.rest = &inside[end + 1..];
        self.skip_space();
        Ok(Text { raw: &inside[..end], is_escaped })
    }

    /// Reads the next field name and its colon, in an object whose `{` has been consumed. After the last field,
    /// consumes the `}` and returns `None`. `is_first` must be `true` before the first field.
    pub(crate) fn field(&mut self, is_first: &mut bool) -> Result<Option<Text<'a>>, Malformed> {
        if self.take(b'}') {
            return Ok(None);
        }
        if !std::mem::take(is_first) && !self.take(b',') {
            return Err(Malformed);
        }
        let name = self.text()?;
        if self.take(b':') { Ok(Some(name)) } else { Err(Malformed) }
    }

    /// Works like [`Cursor::field`] if the next field is `name` without whitespace or escapes, but is much faster.
    /// Otherwise it consumes nothing and returns `None`.
    pub(crate) fn expected_field(&mut self, name: &str, is_first: &mut bool) -> Option<()> {
        let rest = if *is_first { self.rest } else { self.rest.strip_prefix(b",")? };
        let (found, rest) = rest.strip_prefix(b"\"")?.split_at_checked(name.len())?;
        let rest = rest.strip_prefix(b"\":")?;
        let is_same = |(a, b): (&u8, u8)| *a == b && !matches!(b, b'"' | b'\\');
        found.iter().zip(name.bytes()).all(is_same).then(|| {
            (self.rest, *is_first) = (rest, false);
            self.skip_space();
        })
    }

    /// Returns whether another item follows, in an array whose `[` has been consumed.
    pub(crate) fn item(&mut self, is_first: &mut bool) -> Result<bool, Malformed> {
        if self.take(b']') {
            return Ok(false);
        }
        if !std::mem::take(is_first) && !self.take(b',') {
            return Err(Malformed);
        }
        Ok(true)
    }

    /// Reads a value inside an object or list that is not a string, an object or a list. Fails if the text ends with it,
    /// because it may then be truncated.
    pub(crate) fn token(&mut self) -> Result<&'a [u8], Malformed> {
        self.raw().and_then(|token| if self.rest.is_empty() { Err(Malformed) } else { Ok(token) })
    }

    /// Checks that the value of a field has just ended: the object ends, or the next name starts. Otherwise the value may be a
    /// fragment, as in `{"n":1,200}`, or where another record follows a truncated one.
    #[inline]
    pub(crate) fn check_field_end(&self) -> Result<(), Malformed> {
        match self.rest {
            [b'}', ..] => Ok(()),
            [b',', rest @ ..] if matches!(rest.trim_ascii_start(), [b'"' | b'}', ..]) => Ok(()),
            _ => Err(Malformed),
        }
    }

    /// Works like [`Cursor::raw`] for the value of a field, which must [end](Cursor::check_field_end).
    pub(crate) fn field_value(&mut self) -> Result<&'a [u8], Malformed> {
        let value = self.raw()?;
        self.check_field_end().map(|()| value)
    }

    /// Consumes the next value and returns its JSON text.
    pub(crate) fn raw(&mut self) -> Result<&'a [u8], Malformed> {
        let start = self.rest;
        let length = match self.peek() {
            b'"' => {
                let text = self.text()?;
                return Ok(&start[..text.raw.len() + 2]);
            }
            b'{' | b'[' => container(start)?,
            _ => token_len(start),
        };
        if length == 0 || matches!(start[0], b':') {
            return Err(Malformed);
        }
        self.rest = &start[length..];
        self.skip_space();
        Ok(&start[..length])
    }
}

/// The bytes that end a number, `true`, `false` or `null`.
const ENDS: [bool; 256] = {
    let (mut ends, mut at) = ([false; 256], 0);
    // A token must not contain a bracket or a quote, or skipping its container would find another end than reading it.
    let bytes = b",{}[]\" \n\r\t";
    while at < bytes.len() {
        ends[bytes[at] as usize] = true;
        at += 1;
    }
    ends
};

/// Returns the length of the number or word at the start of `text`.
pub(super) fn token_len(text: &[u8]) -> usize {
    text.iter().position(|byte| ENDS[usize::from(*byte)]).unwrap_or(text.len())
}

/// Returns the position of the closing quote in the text after an opening quote.
#[inline]
pub(super) fn string_len(text: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        at += quote_or_backslash(text.get(at..)?);
        if *text.get(at)? == b'"' {
            return Some(at);
        }
        at += 2;
    }
}

/// Returns the length of the object or array at the start of `text`, by counting the brackets outside strings.
fn container(text: &[u8]) -> Result<usize, Malformed> {
    let (mut at, mut depth) = (0, 0_usize);
    while let Some(byte) = text.get(at) {
        at += 1;
        match byte {
            b'"' => at += string_len(&text[at..]).ok_or(Malformed)? + 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => {
                // This cannot underflow: the first byte is an opening bracket, and the loop ends at zero.
                depth -= 1;
                if depth == 0 {
                    return Ok(at);
                }
            }
            _ => {}
        }
    }
    Err(Malformed)
}

/// Works like `strip_prefix`, but without a call to `memcmp`, which takes longer than comparing the name of a field.
#[inline]
pub(super) fn after_prefix<'a>(text: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    let is_equal = match (start.last_chunk::<8>(), prefix.last_chunk::<8>()) {
        (Some(a), Some(b)) => {
            a == b && start.as_chunks::<8>().0.iter().eq(prefix.as_chunks::<8>().0)
        }
        _ => start.iter().eq(prefix),
    };
    is_equal.then_some(rest)
}

/// Returns the number of bytes before the first quote or backslash.
#[expect(clippy::inline_always, reason = "a call takes longer than searching a typical string")]
#[inline(always)]
fn quote_or_backslash(text: &[u8]) -> usize {
    // `memchr2` selects its instructions at run time, and so cannot be inlined.
    #[cfg(target_arch = "x86_64")]
    if let Some(searcher) = memchr::arch::x86_64::sse2::memchr::Two::new(b'"', b'\\') {
        return searcher.find(text).unwrap_or(text.len());
    }
    memchr::memchr2(b'"', b'\\', text).unwrap_or(text.len())
}
