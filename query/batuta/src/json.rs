//! Converts between JSON text and values.
//!
//! Objects are maps with keywords as keys, arrays are vectors, and long numbers stay exact. A general JSON library would round
//! them, and would run outside the limits of the sandbox.

use std::mem;

use crate::error::{Error, Result, error};
use crate::memory::Cells;
use crate::meter::{Meter, Metered};
use crate::number;
use crate::reader::unescape;
use crate::value::{Map, Style, Text, Value, needs_escape, print, print_string};

/// The significant digits that every float preserves.
const FLOAT_DIGITS: usize = 15;

/// The digits that always fit 64 bits.
const INT_DIGITS: usize = 18;

/// The number of keys that a [`JsonReader`] remembers, and the longest of them.
const KEYS_MAX: usize = 128;
const KEY_BYTES_MAX: usize = 64;

/// The keys and values of a typical record, which then needs no reallocation.
const RECORD_CELLS: usize = 16;

/// Parses a stream of JSON documents. They share their keys, which saves most of the allocations for a small record.
#[derive(Debug)]
pub struct JsonReader {
    /// The last key with each hash.
    keys: Vec<Option<Text>>,
}

impl Default for JsonReader {
    fn default() -> Self {
        Self { keys: vec![None; KEYS_MAX] }
    }
}

impl JsonReader {
    /// Parses one document.
    ///
    /// # Errors
    /// Fails like [`Value::from_json`].
    pub fn read(&mut self, text: &str, meter: &mut Meter) -> Result<Value> {
        Parser { keys: &mut self.keys, capacity: RECORD_CELLS, ..Parser::new(text, meter) }
            .document()
    }
}

impl Value {
    /// The name of the keyword that is written as `null`. A host uses it where `nil` means that there is no document.
    pub const JSON_NULL: &str = "json/null";

    /// Parses one JSON document.
    ///
    /// # Errors
    /// Fails with [`Syntax`](crate::ErrorKind::Syntax) if the text is not JSON, or if parsing exceeds a limit of `meter`.
    pub fn from_json(text: &str, meter: &mut Meter) -> Result<Self> {
        Parser::new(text, meter).document()
    }

    /// Like [`Self::from_json`], but every number with a fraction or an exponent is a decimal.
    ///
    /// # Errors
    /// Fails like [`Self::from_json`].
    pub fn from_json_with_decimals(text: &str, meter: &mut Meter) -> Result<Self> {
        Parser { has_floats: false, ..Parser::new(text, meter) }.document()
    }

    /// Appends the value to `out` as JSON. A value with a [source](Self::with_source) is written as that. Otherwise keys are sorted,
    /// keywords, symbols and characters become strings, sets become arrays, and ratios become decimals, which are rounded only if
    /// they do not terminate.
    ///
    /// # Errors
    /// Fails for a function or a float that is not finite, or if printing exceeds a limit of `meter`. `out` then ends with a
    /// part of the document.
    pub fn write_json(&self, out: &mut String, meter: &mut Meter) -> Result<()> {
        match self.source() {
            Some(source) => meter.write(out, source),
            None => self.write_members(Self::write_json, out, meter),
        }
    }

    /// Like [`Self::write_json`], but ignores sources, which a program must not observe.
    pub(crate) fn write_canonical_json(&self, out: &mut String, meter: &mut Meter) -> Result<()> {
        self.write_members(Self::write_canonical_json, out, meter)
    }

    fn write_members(
        &self,
        write: fn(&Self, &mut String, &mut Meter) -> Result<()>,
        out: &mut String,
        meter: &mut Meter,
    ) -> Result<()> {
        if let Some(elements) = self.elements() {
            return write_all(["[", "]"], elements, out, meter, write);
        }
        match self {
            Self::Nil => meter.write(out, "null"),
            Self::Keyword(name) if **name == *Self::JSON_NULL => meter.write(out, "null"),
            Self::False | Self::True | Self::Int(_) => print(self, Style::Plain, out, meter),
            Self::Float(float) if float.get().is_finite() => {
                meter.write(out, &format!("{:?}", float.get()))
            }
            Self::Rational(exact) => exact.to_json(meter).and_then(|it| meter.write(out, &it)),
            Self::String(_) | Self::Keyword(_) | Self::Symbol(_) | Self::Char(_) => {
                write_key(self, out, meter)
            }
            Self::Set(set) => {
                write_all(["[", "]"], set.entries().map(|it| it.0), out, meter, write)
            }
            Self::Map(map) => {
                write_all(["{", "}"], map.entries(), out, meter, |entry, out, meter| {
                    write_key(entry.0, out, meter)?;
                    out.push(':');
                    write(entry.1, out, meter)
                })
            }
            _ => Err(self.expected("a value that JSON can represent")),
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    /// Whether a number is a float if that keeps its digits.
    has_floats: bool,
    /// The keys of a [`JsonReader`], or nothing.
    keys: &'a mut [Option<Text>],
    /// The cells to allocate for the outermost collection.
    capacity: usize,
    meter: &'a mut Meter,
}

impl Metered for Parser<'_> {
    fn meter(&mut self) -> &mut Meter {
        self.meter
    }
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, meter: &'a mut Meter) -> Self {
        Self { text, at: 0, has_floats: true, keys: &mut [], capacity: 0, meter }
    }

    fn document(mut self) -> Result<Value> {
        self.meter.scan(self.text)?;
        let value = self.value()?;
        if self.peek().is_some() { Err(self.invalid()) } else { Ok(value) }
    }

    fn value(&mut self) -> Result<Value> {
        match self.peek() {
            Some(b'"') => self.string().map(Value::String),
            Some(b'[') => {
                let elements = self.members(b']', |parser, cells| {
                    cells.push(parser.value()?);
                    Ok(())
                })?;
                Ok(Value::Vector(elements.into()))
            }
            Some(b'{') => {
                let entries = self.members(b'}', |parser, cells| {
                    cells.push(Value::Keyword(parser.key()?));
                    parser.expect(b':')?;
                    cells.push(parser.value()?);
                    Ok(())
                })?;
                Map::from_cells(entries, self.meter).map(Value::Map)
            }
            Some(b'n') if self.accept("null") => Ok(Value::Nil),
            Some(b't') if self.accept("true") => Ok(Value::True),
            Some(b'f') if self.accept("false") => Ok(Value::False),
            _ => self.number(),
        }
    }

    /// Parses the members of an array or an object, from its opening bracket.
    fn members(
        &mut self,
        close: u8,
        member: impl Fn(&mut Self, &mut Cells) -> Result<()>,
    ) -> Result<Cells> {
        self.at += 1;
        self.nested(|parser| {
            let mut cells = Cells::from(Vec::with_capacity(mem::take(&mut parser.capacity)));
            while parser.peek() != Some(close) {
                if !cells.is_empty() {
                    parser.expect(b',')?;
                }
                parser.meter.charge(1)?;
                member(parser, &mut cells)?;
            }
            parser.at += 1;
            Ok(cells)
        })
    }

    fn key(&mut self) -> Result<Text> {
        let start = self.string_start()?;
        if start.len() > KEY_BYTES_MAX || self.keys.is_empty() || !self.accept("\"") {
            return self.string_end(start);
        }
        let hash =
            start.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31) ^ usize::from(byte));
        Ok(match &mut self.keys[hash % KEYS_MAX] {
            Some(known) if **known == *start => known.clone(),
            other => other.insert(start.into()).clone(),
        })
    }

    fn string(&mut self) -> Result<Text> {
        self.string_start().and_then(|start| self.string_end(start))
    }

    /// Reads a string up to its closing quote or its first escape.
    fn string_start(&mut self) -> Result<&'a str> {
        self.expect(b'"')?;
        Ok(self.unescaped())
    }

    fn string_end(&mut self, start: &str) -> Result<Text> {
        let mut text = String::new();
        self.meter.write(&mut text, start)?;
        while !self.accept("\"") {
            let (c, len) = unescape(&self.text[self.at..]).ok_or_else(|| self.invalid())?;
            text.push(c);
            self.at += len;
            let plain = self.unescaped();
            self.meter.write(&mut text, plain)?;
        }
        Ok(text.into())
    }

    fn unescaped(&mut self) -> &'a str {
        let rest = &self.text[self.at..];
        let plain = &rest[..rest.bytes().position(needs_escape).unwrap_or(rest.len())];
        self.at += plain.len();
        plain
    }

    fn number(&mut self) -> Result<Value> {
        let start = self.at;
        self.accept("-");
        if !self.accept("0") {
            self.digits()?;
        }
        let integer_end = self.at;
        if self.accept(".") {
            self.digits()?;
        }
        if self.accept("e") || self.accept("E") {
            if !self.accept("+") {
                self.accept("-");
            }
            self.digits()?;
        }
        let text = &self.text[start..self.at];
        if self.at == integer_end && text.len() <= INT_DIGITS {
            let digits = text.bytes().filter(u8::is_ascii_digit);
            let int = digits.fold(0, |int, digit| 10 * int + i64::from(digit - b'0'));
            return Ok(Value::Int(if text.starts_with('-') { -int } else { int }));
        }
        if self.at == integer_end {
            return number::parse_integer(text, 10, self.meter)?.ok_or_else(|| self.invalid());
        }
        let float: f64 = text.parse().map_err(|_| self.invalid())?;
        if self.has_floats && !is_rounded(text, float) {
            return Ok(float.into());
        }
        Value::from_decimal(text, self.meter)
    }

    fn digits(&mut self) -> Result<()> {
        let start = self.at;
        while self.text.as_bytes().get(self.at).is_some_and(u8::is_ascii_digit) {
            self.at += 1;
        }
        if self.at == start { Err(self.invalid()) } else { Ok(()) }
    }

    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.as_bytes().get(self.at)? {
                b' ' | b'\t' | b'\n' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    fn expect(&mut self, byte: u8) -> Result<()> {
        if self.peek() != Some(byte) {
            return Err(self.invalid());
        }
        self.at += 1;
        Ok(())
    }

    #[inline]
    fn accept(&mut self, word: &str) -> bool {
        let is_next = self.text.as_bytes()[self.at..].starts_with(word.as_bytes());
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    fn invalid(&self) -> Error {
        error!(Syntax, "invalid JSON at byte {}", self.at)
    }
}

/// Returns whether a decimal has digits that printing its float would not restore.
fn is_rounded(text: &str, float: f64) -> bool {
    let significant_digits = |text: &str| {
        let mantissa = text.chars().take_while(|it| !it.eq_ignore_ascii_case(&'e'));
        mantissa.filter(char::is_ascii_digit).collect::<String>().trim_matches('0').to_owned()
    };
    (text.len() > FLOAT_DIGITS || !float.is_normal())
        && significant_digits(text) != significant_digits(&format!("{float:e}"))
}

fn write_all<T>(
    [open, close]: [&str; 2],
    members: impl Iterator<Item = T>,
    out: &mut String,
    meter: &mut Meter,
    write: impl Fn(T, &mut String, &mut Meter) -> Result<()>,
) -> Result<()> {
    meter.nested(|meter| {
        meter.write(out, open)?;
        for (index, member) in members.enumerate() {
            if index > 0 {
                out.push(',');
            }
            write(member, out, meter)?;
        }
        meter.write(out, close)
    })
}

fn write_key(key: &Value, out: &mut String, meter: &mut Meter) -> Result<()> {
    match key {
        Value::String(text) | Value::Keyword(text) => print_string(text, out, meter),
        Value::Symbol(symbol) => print_string(&symbol.text, out, meter),
        Value::Char(c) => print_string(&c.get().to_string(), out, meter),
        _ if let Ok(int) = key.as_int() => print_string(&int.to_string(), out, meter),
        _ => Err(key.expected("a string, a keyword or an integer as a JSON key")),
    }
}
