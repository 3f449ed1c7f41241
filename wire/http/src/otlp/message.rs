//! Reads the fields of one message from Protobuf or JSON, without decoding nested messages.
//!
//! A value of the wrong type is an error, never a default. JSON numbers are parsed from their text, so that 64-bit
//! integers and doubles keep every digit.

use std::borrow::Cow;
use std::cell::Cell;

use super::schema::{Field, FieldType};
use crate::json_line::{next_value, unquoted};
use crate::limits::OTLP_WORK_BYTES_MAX;

/// The largest number of fields in a message of the schema.
const FIELDS_MAX: usize = 16;

/// The fixed cost of a message, as the number of JSON bytes that can be scanned in about the same time.
const MESSAGE_WORK_BYTES: usize = 128;

thread_local! {
    /// The work spent on the current request. A request is decoded on one thread without yielding.
    pub(super) static WORK_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// The error is a description of the problem, prefixed with the names of the enclosing fields.
pub(super) type DecodeResult<T = ()> = Result<T, String>;

/// A value that has not been decoded yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoded<'a> {
    /// A Protobuf varint or 32-bit value.
    Integer(u64),
    /// A Protobuf 64-bit value.
    Fixed64(u64),
    /// A length-delimited Protobuf value.
    Bytes(&'a [u8]),
    /// The text of a valid JSON value.
    Json(&'a [u8]),
}

/// A message whose known fields have been located.
pub(super) struct Message<'a> {
    source: Encoded<'a>,
    pub(super) fields: &'static [Field],
    /// The last value of each of `fields`.
    values: [Option<Encoded<'a>>; FIELDS_MAX],
}

impl<'a> Message<'a> {
    /// Locates `fields` in `source`. A JSON null counts as an absent field or an empty message.
    pub(super) fn parse(source: Encoded<'a>, fields: &'static [Field]) -> DecodeResult<Self> {
        let mut message = Self { source, fields, values: [None; FIELDS_MAX] };
        // Unlike Protobuf, JSON is scanned again at every level of nesting.
        charge(MESSAGE_WORK_BYTES + if let Encoded::Json(text) = source { text.len() } else { 0 })?;
        match source {
            Encoded::Bytes(mut rest) => {
                while !rest.is_empty() {
                    let (number, value) = read_field(&mut rest)?;
                    message.set(message.position(number), value)?;
                }
            }
            Encoded::Json(b"null") => {}
            Encoded::Json([b'{', rest @ ..]) => {
                let mut rest = rest;
                while let (Some(name), Some(value)) = (next_value(&mut rest), next_value(&mut rest))
                {
                    let name = unquoted(name).unwrap_or_default();
                    let index = fields.iter().position(|field| is_named(field, &name));
                    message.set(index.filter(|_| value != b"null"), Encoded::Json(value))?;
                }
            }
            _ => return Err("expected a message".to_owned()),
        }
        Ok(message)
    }

    fn set(&mut self, index: Option<usize>, value: Encoded<'a>) -> DecodeResult {
        let Some(index) = index else { return Ok(()) };
        let field = &self.fields[index];
        let is_list = matches!(field.kind, FieldType::List(_) | FieldType::Attributes);
        let may_repeat = is_list && !matches!(value, Encoded::Json(_));
        // Protobuf would merge two occurrences of a message. No exporter relies on that, and keeping only one of them
        // would lose data.
        if self.values[index].replace(value).is_some() && !may_repeat {
            return Err(format!("{}: the field occurs twice", field.name));
        }
        Ok(())
    }

    fn position(&self, number: u64) -> Option<usize> {
        self.fields.iter().position(|field| field.number == number)
    }

    /// Returns the value of a singular field, if it is present.
    pub(super) fn get(&self, number: u64) -> Option<Encoded<'a>> {
        self.values[self.position(number)?]
    }

    /// Returns the value of an unsigned integer field, or 0 if it is absent.
    pub(super) fn unsigned(&self, number: u64) -> DecodeResult<u64> {
        self.get(number).map_or(Ok(0), Encoded::unsigned)
    }

    /// Calls `visit` for each item of a repeated field, in order.
    pub(super) fn for_each(
        &self,
        number: u64,
        visit: impl FnMut(Encoded<'a>) -> DecodeResult,
    ) -> DecodeResult {
        let field = &self.fields[self.position(number).expect("the field is in the schema")];
        self.visit_items(field, visit).map_err(|problem| format!("{}: {problem}", field.name))
    }

    fn visit_items(
        &self,
        field: &Field,
        mut visit: impl FnMut(Encoded<'a>) -> DecodeResult,
    ) -> DecodeResult {
        match (self.get(field.number), self.source) {
            (None, _) => {}
            (Some(Encoded::Json([b'[', rest @ ..])), _) => {
                let mut rest = rest;
                while let Some(item) = next_value(&mut rest) {
                    visit(Encoded::Json(item))?;
                }
            }
            (_, Encoded::Bytes(mut rest)) => {
                while !rest.is_empty() {
                    let (number, value) = read_field(&mut rest)?;
                    if number == field.number {
                        unpack(field.kind, value, &mut visit)?;
                    }
                }
            }
            _ => return Err("expected a list".to_owned()),
        }
        Ok(())
    }
}

impl<'a> Encoded<'a> {
    pub(super) fn unsigned(self) -> DecodeResult<u64> {
        match self {
            Self::Integer(value) | Self::Fixed64(value) => Ok(value),
            _ => self.json_integer(),
        }
    }

    pub(super) fn signed(self) -> DecodeResult<i64> {
        match self {
            Self::Integer(value) | Self::Fixed64(value) => Ok(value.cast_signed()),
            _ => self.json_integer(),
        }
    }

    pub(super) fn zigzag(self) -> DecodeResult<i64> {
        match self {
            Self::Integer(value) => Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed()),
            _ => self.json_integer(),
        }
    }

    pub(super) fn double(self) -> DecodeResult<f64> {
        match self {
            Self::Fixed64(bits) => Some(f64::from_bits(bits)),
            _ => self.json_scalar().and_then(|text| text.parse().ok()),
        }
        .ok_or_else(|| "expected a number".to_owned())
    }

    pub(super) fn boolean(self) -> DecodeResult<bool> {
        match self {
            Self::Integer(value) => Ok(value != 0),
            Self::Json(b"true") => Ok(true),
            Self::Json(b"false") => Ok(false),
            _ => Err("expected true or false".to_owned()),
        }
    }

    /// Returns the content of a JSON string, or the text of any other JSON value.
    pub(super) fn json_scalar(self) -> Option<Cow<'a, str>> {
        let Self::Json(text) = self else { return None };
        match if text.starts_with(b"\"") { unquoted(text).ok()? } else { Cow::Borrowed(text) } {
            Cow::Borrowed(text) => str::from_utf8(text).ok().map(Cow::Borrowed),
            Cow::Owned(text) => String::from_utf8(text).ok().map(Cow::Owned),
        }
    }

    /// Parses an integer that is written as a number or a string, in plain or exponent notation.
    fn json_integer<N: std::str::FromStr>(self) -> DecodeResult<N> {
        let parse = |text: Cow<'_, str>| match text.parse() {
            Err(_) if text.contains(['.', 'e', 'E']) => {
                text.parse::<f64>().ok()?.to_string().parse().ok()
            }
            parsed => parsed.ok(),
        };
        self.json_scalar().and_then(parse).ok_or_else(|| "expected a 64-bit integer".to_owned())
    }
}

/// Adds to the work of the current request. The error only stops the conversion: `Signal::decode` reports the limit.
pub(super) fn charge(bytes: usize) -> DecodeResult {
    WORK_BYTES.set(WORK_BYTES.get() + bytes);
    if WORK_BYTES.get() > OTLP_WORK_BYTES_MAX { Err(String::new()) } else { Ok(()) }
}

/// Returns whether `name` is the field's name in lower camel case or in snake case.
fn is_named(field: &Field, name: &[u8]) -> bool {
    let letters = name.iter().filter(|byte| **byte != b'_').map(u8::to_ascii_lowercase);
    letters.eq(field.name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

/// Visits each number in a packed list. Visits any other value once.
fn unpack<'a>(
    kind: FieldType,
    value: Encoded<'a>,
    visit: &mut impl FnMut(Encoded<'a>) -> DecodeResult,
) -> DecodeResult {
    let (FieldType::List(item), Encoded::Bytes(mut rest)) = (kind, value) else {
        return visit(value);
    };
    let wire_type = match item {
        FieldType::Unsigned => 0,
        FieldType::Fixed64 | FieldType::Double => 1,
        _ => return visit(value),
    };
    while !rest.is_empty() {
        visit(read_value(wire_type, &mut rest).ok_or("truncated list")?)?;
    }
    Ok(())
}

/// Consumes one Protobuf field, and returns its number and value.
pub(crate) fn read_field<'a>(rest: &mut &'a [u8]) -> DecodeResult<(u64, Encoded<'a>)> {
    let tag = read_varint(rest).filter(|tag| tag >> 3 != 0);
    let field = tag.and_then(|tag| Some((tag >> 3, read_value(tag & 7, rest)?)));
    field.ok_or_else(|| "truncated or malformed Protobuf".to_owned())
}

fn read_value<'a>(wire_type: u64, rest: &mut &'a [u8]) -> Option<Encoded<'a>> {
    Some(match wire_type {
        0 => Encoded::Integer(read_varint(rest)?),
        1 => Encoded::Fixed64(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?)),
        2 => {
            let len = usize::try_from(read_varint(rest)?).ok()?;
            Encoded::Bytes(rest.split_off(..len)?)
        }
        5 => Encoded::Integer(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?).into()),
        _ => return None,
    })
}

fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Encodes a Protobuf varint field.
pub(super) fn varint_field(number: u64, value: u64) -> Vec<u8> {
    [varint(number << 3), varint(value)].concat()
}

/// Encodes a length-delimited Protobuf field.
pub(super) fn bytes_field(number: u64, bytes: &[u8]) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(bytes.len() as u64), bytes].concat()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
    bytes
}
