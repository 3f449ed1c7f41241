//! Prints values as Clojure prints them.

use std::fmt;

use super::Value;
use crate::error::Result;
use crate::meter::{Limits, Meter, Metered as _};

/// The characters of a value that a message shows.
const PREVIEW_CHARS: usize = 200;

/// The characters whose literals are names, such as `\space`.
pub(crate) const CHARACTER_NAMES: [(char, &str); 6] = [
    (' ', "space"),
    ('\n', "newline"),
    ('\t', "tab"),
    ('\r', "return"),
    ('\u{8}', "backspace"),
    ('\u{c}', "formfeed"),
];

/// The notation for strings and characters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// Literals, which the reader accepts.
    Readable,
    /// The text itself.
    Plain,
}

pub(crate) fn print(
    value: &Value,
    style: Style,
    out: &mut String,
    meter: &mut Meter,
) -> Result<()> {
    let mut digits = [b'-'; 20];
    let text = match value {
        Value::Nil => "nil",
        Value::False => "false",
        Value::True => "true",
        Value::Int(int) => decimal(*int, &mut digits),
        Value::Float(float) if float.get().is_finite() => &print_float(float.get()),
        Value::Float(float) => &format!("##{}", float.get()).replace("inf", "Inf"),
        Value::Rational(rational) => &rational.to_text("M", meter)?,
        Value::Char(c) if style == Style::Plain => &c.get().to_string(),
        Value::Char(c) => &match CHARACTER_NAMES.iter().find(|(named, _)| *named == c.get()) {
            Some((_, name)) => format!("\\{name}"),
            None => format!("\\{}", c.get()),
        },
        Value::String(text) if style == Style::Plain => text,
        Value::String(text) => return print_string(text, out, meter),
        Value::Keyword(text) => {
            out.push(':');
            text
        }
        Value::Symbol(symbol) => &symbol.text,
        Value::List(list) => return print_all(["(", ")"], list.elements(), style, out, meter),
        Value::Vector(vector) => {
            return print_all(["[", "]"], vector.elements(), style, out, meter);
        }
        Value::Map(map) => return print_all(["{", "}"], map.flatten(), style, out, meter),
        Value::Set(set) => {
            return print_all(["#{", "}"], set.entries().map(|(key, _)| key), style, out, meter);
        }
        Value::Reduced(inner) => {
            return print_all(["#<reduced ", ">"], inner.elements(), style, out, meter);
        }
        Value::Regex(regex) => &format!("#\"{}\"", regex.pattern),
        Value::Builtin(builtin) => &format!("#<fn {}>", builtin.name),
        Value::Closure(closure) => &format!("#<fn {}>", closure.function.name()),
        Value::HostFunction(name) => &format!("#<fn {name}>"),
        Value::Handle(handle) => &format!("#<{} {}>", handle.kind, handle.id),
    };
    meter.write(out, text)
}

fn print_all<'a>(
    [open, close]: [&str; 2],
    values: impl Iterator<Item = &'a Value>,
    style: Style,
    out: &mut String,
    meter: &mut Meter,
) -> Result<()> {
    meter.nested(|meter| {
        meter.write(out, open)?;
        for (index, value) in values.enumerate() {
            if index > 0 {
                meter.write(out, if open == "{" && index % 2 == 0 { ", " } else { " " })?;
            }
            print(value, style, out, meter)?;
        }
        meter.write(out, close)
    })
}

/// Formats an integer without allocating, at the end of a buffer that is filled with minus signs.
fn decimal(int: i64, buffer: &mut [u8; 20]) -> &str {
    let (mut start, mut rest) = (buffer.len(), int.unsigned_abs());
    while rest > 0 || start == buffer.len() {
        start -= 1;
        buffer[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    str::from_utf8(&buffer[start - usize::from(int < 0)..]).expect("digits are ASCII")
}

#[inline]
pub(crate) fn needs_escape(byte: u8) -> bool {
    matches!(byte, ..b' ' | b'"' | b'\\')
}

/// Prints a string literal that is valid in both Batuta and JSON.
pub(crate) fn print_string(mut text: &str, out: &mut String, meter: &mut Meter) -> Result<()> {
    out.push('"');
    while let Some(at) = text.bytes().position(needs_escape) {
        meter.write(out, &text[..at])?;
        let escape = match text.as_bytes()[at] {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            b'\n' => "\\n",
            b'\t' => "\\t",
            b'\r' => "\\r",
            0x8 => "\\b",
            0xc => "\\f",
            byte => &format!("\\u{byte:04x}"),
        };
        meter.write(out, escape)?;
        text = &text[at + 1..];
    }
    meter.write(out, text)?;
    meter.write(out, "\"")
}

/// Returns the shortest text that reads back as the same float, with an exponent outside of 0.001 to 10,000,000.
pub(crate) fn print_float(float: f64) -> String {
    if !float.is_finite() {
        return float.to_string().replace("inf", "Infinity");
    }
    if float == 0.0 || (1e-3..1e7).contains(&float.abs()) {
        return format!("{float:?}");
    }
    let text = format!("{float:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The step limit stops the printer early in a large value.
        let mut meter = Meter::new(Limits { steps: PREVIEW_CHARS as u64, ..Limits::default() });
        let mut text = String::new();
        let is_whole = print(self, Style::Readable, &mut text, &mut meter).is_ok();
        match text.char_indices().nth(PREVIEW_CHARS) {
            Some((end, _)) => write!(f, "{}…", &text[..end]),
            None if is_whole => f.write_str(&text),
            None => write!(f, "{text}…"),
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
