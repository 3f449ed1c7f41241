//! The two binary forms of values. Neither is stored: they exist only in memory and in temporary files.
//!
//! The *encoding* is lossless. The *key* has the byte order of `ORDER BY`, and is equal for values that `DISTINCT` merges, such
//! as 1 and 1.0. No key is a prefix of another, so keys can be concatenated, and inverted for a descending order.

use datafusion::common::internal_datafusion_err;

use super::{Value, split};
use crate::error::{Error, Result};
use crate::temporal::Temporal;

// The first byte of both forms. The tags have the order of their types.
const END: u8 = 0;
const MAP: u8 = 1;
const NODE: u8 = 2;
const RELATIONSHIP: u8 = 3;
const LIST: u8 = 4;
const PATH: u8 = 5;
const TEMPORAL: u8 = 6;
const STRING: u8 = 7;
const FALSE: u8 = 8;
const TRUE: u8 = 9;
const INTEGER: u8 = 10;
const FLOAT: u8 = 11;
const NULL: u8 = 12;

const SIGN_BIT: u64 = 1 << 63;

impl Value {
    /// Appends the encoding.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.tag());
        match self {
            Self::Null | Self::Boolean(_) => {}
            Self::Integer(number) | Self::Node(number) | Self::Relationship(number) => {
                push_integer(out, *number);
            }
            Self::Float(number) => out.extend(number.to_le_bytes()),
            Self::String(text) => push_bytes(out, text.as_bytes()),
            Self::Temporal(value) => value.0.encode(out),
            Self::List(items) => {
                push_length(out, items.len());
                items.iter().for_each(|item| item.encode(out));
            }
            Self::Map(entries) => {
                push_length(out, entries.len());
                for (key, value) in entries.iter() {
                    push_bytes(out, key.as_bytes());
                    value.encode(out);
                }
            }
            Self::Path(ids) => {
                push_length(out, ids.len());
                ids.iter().for_each(|id| push_integer(out, *id));
            }
        }
    }

    /// Removes one encoded value from the start of `input`.
    pub(crate) fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok(match *input.split_off_first().ok_or_else(corrupt)? {
            NULL => Self::Null,
            FALSE => Self::Boolean(false),
            TRUE => Self::Boolean(true),
            INTEGER => Self::Integer(take_integer(input)?),
            NODE => Self::Node(take_integer(input)?),
            RELATIONSHIP => Self::Relationship(take_integer(input)?),
            FLOAT => {
                let bytes = input.split_off(..8).and_then(|it| it.try_into().ok());
                Self::Float(f64::from_le_bytes(bytes.ok_or_else(corrupt)?))
            }
            STRING => take_text(input)?.into(),
            TEMPORAL => Temporal::decode(input)?.into(),
            LIST => Self::try_list((0..take_length(input)?).map(|_| Self::decode(input)))?,
            MAP => Self::try_map(
                (0..take_length(input)?)
                    .map(|_| Ok((take_text(input)?.into(), Self::decode(input)?))),
            )?,
            PATH => {
                let ids = (0..take_length(input)?).map(|_| take_integer(input));
                Self::Path(ids.collect::<Result<_>>()?)
            }
            _ => return Err(corrupt()),
        })
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        let mut key = Vec::with_capacity(16);
        self.push_key(&mut key);
        key
    }

    /// Appends the key.
    pub(crate) fn push_key(&self, out: &mut Vec<u8>) {
        out.push(if let Self::Integer(_) = self { FLOAT } else { self.tag() });
        match self {
            Self::Null | Self::Boolean(_) => {}
            Self::Node(id) | Self::Relationship(id) => {
                out.extend((id.cast_unsigned() ^ SIGN_BIT).to_be_bytes());
            }
            Self::Integer(number) => push_number_key(out, split(*number)),
            Self::Float(number) => push_number_key(out, (*number, 0)),
            Self::String(text) => push_text_key(out, text),
            Self::Temporal(value) => value.0.sort_key(out),
            Self::List(items) => {
                items.iter().for_each(|item| item.push_key(out));
                out.push(END);
            }
            Self::Map(entries) => {
                for (key, value) in entries.iter() {
                    out.push(STRING);
                    push_text_key(out, key);
                    value.push_key(out);
                }
                out.push(END);
            }
            Self::Path(ids) => {
                ids.iter().for_each(|id| Self::Node(*id).push_key(out));
                out.push(END);
            }
        }
    }

    fn tag(&self) -> u8 {
        match self {
            Self::Null => NULL,
            Self::Boolean(false) => FALSE,
            Self::Boolean(true) => TRUE,
            Self::Integer(_) => INTEGER,
            Self::Float(_) => FLOAT,
            Self::String(_) => STRING,
            Self::Temporal(_) => TEMPORAL,
            Self::List(_) => LIST,
            Self::Map(_) => MAP,
            Self::Node(_) => NODE,
            Self::Relationship(_) => RELATIONSHIP,
            Self::Path(_) => PATH,
        }
    }
}

fn push_number_key(out: &mut Vec<u8>, (nearest, rest): (f64, i16)) {
    let bits = match nearest {
        _ if nearest.is_nan() => u64::MAX,
        _ if nearest < 0.0 => !nearest.to_bits(),
        _ => nearest.to_bits() | SIGN_BIT, // Both zeros get the same bits.
    };
    out.extend(bits.to_be_bytes());
    out.extend((rest ^ i16::MIN).to_be_bytes());
}

fn push_text_key(out: &mut Vec<u8>, text: &str) {
    // UTF-8 has no byte above 0xF4, so adding one frees zero for the end.
    out.extend(text.bytes().map(|byte| byte + 1));
    out.push(END);
}

/// Appends a number in groups of seven bits.
fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn push_integer(out: &mut Vec<u8>, number: i64) {
    push_varint(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

pub(crate) fn push_length(out: &mut Vec<u8>, length: usize) {
    push_varint(out, length as u64);
}

pub(crate) fn push_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    push_length(out, bytes.len());
    out.extend_from_slice(bytes);
}

#[inline]
fn take_varint(input: &mut &[u8]) -> Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first().ok_or_else(corrupt)?;
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(corrupt())
}

fn take_integer(input: &mut &[u8]) -> Result<i64> {
    take_varint(input).map(|bits| (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed())
}

pub(crate) fn take_length(input: &mut &[u8]) -> Result<usize> {
    take_varint(input)?.try_into().map_err(|_| corrupt())
}

pub(crate) fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = take_length(input)?;
    input.split_off(..length).ok_or_else(corrupt)
}

pub(crate) fn take_text<'a>(input: &mut &'a [u8]) -> Result<&'a str> {
    str::from_utf8(take_bytes(input)?).map_err(|_| corrupt())
}

#[cold]
fn corrupt() -> Error {
    internal_datafusion_err!("an encoded value is corrupt").into()
}
