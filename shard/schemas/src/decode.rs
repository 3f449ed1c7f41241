//! Converts values in Confluent's wire format to JSON objects.
//!
//! ```text
//! 0 (one byte) | schema id (u32, big-endian) | message indexes (Protobuf only) | payload
//! ```
//!
//! A value is decoded with the schema that it was written with. The output is JSON, except that a floating-point number
//! may be `NaN`, `Infinity` or `-Infinity`.

use std::fmt;
use std::io::Write as _;
use std::sync::Arc;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, NaiveDateTime};
use protox::prost_reflect::MessageDescriptor;

use crate::limits::{
    DECIMAL_BYTES_MAX, DECODED_BASE_BYTES_MAX, DECODED_EXPANSION_MAX, SCHEMA_NESTING_MAX,
};
use crate::operations::resolve_references;
use crate::schema::Format;
use crate::{State, avro, protobuf};

/// A decoder for the values of one schema.
pub struct ValueDecoder(DecoderKind);

enum DecoderKind {
    Avro(Arc<avro::Schema>),
    Json,
    Protobuf(protobuf::Schema),
}

/// The type with which a value was written. Clones share their content.
#[derive(Clone, Debug)]
pub struct ValueType(ValueTypeKind);

#[derive(Clone, Debug)]
enum ValueTypeKind {
    Avro(Arc<avro::Schema>),
    Protobuf(MessageDescriptor),
}

/// A step from a JSON value to one within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathStep<'a> {
    /// The field of an object.
    Field(&'a str),
    /// Any item of an array.
    Item,
}

/// A type that a schema declares, and that JSON cannot express.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogicalType {
    /// An exact number.
    Decimal,
    /// A date.
    Date,
    /// A timestamp without a zone.
    LocalTimestamp,
    /// An instant.
    Timestamp,
}

/// A JSON text under construction, with a size limit.
pub(crate) struct JsonWriter<'a> {
    text: &'a mut Vec<u8>,
    len_max: usize,
}

/// Returns the schema id and the payload if `value` begins like a value in Confluent's wire format.
#[must_use]
pub fn split_schema_id(value: &[u8]) -> Option<(u32, &[u8])> {
    let (id, payload) = value.strip_prefix(&[0])?.split_first_chunk()?;
    let id = u32::from_be_bytes(*id);
    (id > 0).then_some((id, payload))
}

impl ValueDecoder {
    /// Compiles the schema with the given id.
    ///
    /// # Errors
    /// Fails if the registry does not have the schema or one of its references, or if the schema is invalid.
    pub fn new(registry: &State, id: u32) -> Result<Self, String> {
        let entry = registry.schemas.get(&id).ok_or("the registry has no such schema")?;
        let resolved = resolve_references(registry, &entry.schema)
            .map_err(|_| "the registry lacks a schema that it references")?;
        let texts = resolved.0.iter().map(|(name, schema)| (&**name, &*schema.text));
        Ok(Self(match resolved.schema().format {
            Format::Avro => DecoderKind::Avro(
                avro::Schema::parse_for_decoding(texts.map(|(_, text)| text))?.into(),
            ),
            Format::Json => DecoderKind::Json,
            Format::Protobuf => DecoderKind::Protobuf(protobuf::Schema::parse(texts)?),
        }))
    }

    /// Appends the payload to `text` as a JSON object. Any other kind of value becomes the field `value` of an object.
    /// Returns the type of the value, unless its schema is a JSON Schema.
    ///
    /// # Errors
    /// Fails if the payload does not match the schema or exceeds a limit. `text` is then unchanged.
    pub fn decode(&self, payload: &[u8], text: &mut Vec<u8>) -> Result<Option<ValueType>, String> {
        let start = text.len();
        let len_max = start + DECODED_BASE_BYTES_MAX + DECODED_EXPANSION_MAX * payload.len();
        let mut json = JsonWriter { text, len_max };
        let decoded = match &self.0 {
            DecoderKind::Avro(schema) => schema
                .decode(payload, &mut json)
                .map(|()| Some(ValueTypeKind::Avro(Arc::clone(schema)))),
            DecoderKind::Json => {
                json.text.extend_from_slice(payload.trim_ascii());
                Ok(None)
            }
            DecoderKind::Protobuf(schema) => {
                schema.decode(payload, &mut json).map(|it| Some(ValueTypeKind::Protobuf(it)))
            }
        };
        if decoded.is_err() {
            text.truncate(start);
        } else if text.get(start) != Some(&b'{') {
            text.splice(start..start, *br#"{"value":"#);
            text.push(b'}');
        }
        Ok(decoded?.map(ValueType))
    }
}

impl ValueType {
    /// Returns the type that all values at a path of the decoded object have, if it is a logical type.
    #[must_use]
    pub fn logical_type(&self, path: &[PathStep<'_>]) -> Option<LogicalType> {
        match &self.0 {
            ValueTypeKind::Avro(schema) => schema.logical_type(path),
            ValueTypeKind::Protobuf(message) => protobuf::logical_type(message, path),
        }
    }
}

impl PartialEq for ValueType {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (ValueTypeKind::Avro(own), ValueTypeKind::Avro(other)) => Arc::ptr_eq(own, other),
            (ValueTypeKind::Protobuf(own), ValueTypeKind::Protobuf(other)) => own == other,
            _ => false,
        }
    }
}

impl JsonWriter<'_> {
    /// Checks the limits before another value is written at nesting level `depth`.
    pub(crate) fn check_limits(&self, depth: usize) -> Result<(), String> {
        if depth > SCHEMA_NESTING_MAX {
            return Err(format!("the value is nested more than {SCHEMA_NESTING_MAX} levels deep"));
        }
        if self.text.len() > self.len_max {
            return Err(format!("the value expands more than {DECODED_EXPANSION_MAX} times"));
        }
        Ok(())
    }

    /// Appends text that needs no escaping.
    pub(crate) fn raw(&mut self, text: impl fmt::Display) {
        write!(self.text, "{text}").expect("writing to a vector cannot fail");
    }

    /// Appends a comma, unless the current object or array is still empty.
    pub(crate) fn separate(&mut self) {
        if !matches!(self.text.last(), Some(b'{' | b'[')) {
            self.text.push(b',');
        }
    }

    /// Begins a field of the current object.
    pub(crate) fn key(&mut self, name: &str) {
        self.separate();
        self.string(name);
        self.text.push(b':');
    }

    pub(crate) fn string(&mut self, text: &str) {
        serde_json::to_writer(&mut *self.text, text).expect("writing to a vector cannot fail");
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.raw(format_args!("\"{}\"", Base64Display::new(bytes, &STANDARD)));
    }

    /// Appends a number that always has a point or an exponent, so that readers infer a floating-point type.
    pub(crate) fn float(&mut self, number: impl Into<f64> + fmt::Debug + Copy) {
        match number.into() {
            f64::INFINITY => self.raw("Infinity"),
            f64::NEG_INFINITY => self.raw("-Infinity"),
            _ => self.raw(format_args!("{number:?}")),
        }
    }

    /// Appends a time in ISO 8601 format, followed by `zone`.
    pub(crate) fn timestamp(&mut self, time: NaiveDateTime, zone: &str) {
        self.raw(format_args!("\"{time:?}{zone}\""));
    }

    /// Appends a decimal whose unscaled value is a big-endian two's complement integer.
    pub(crate) fn decimal(&mut self, unscaled: &[u8], scale: i64) -> Result<(), String> {
        let shift = usize::try_from(scale.unsigned_abs()).unwrap_or(usize::MAX);
        if unscaled.len() > DECIMAL_BYTES_MAX || shift > 3 * DECIMAL_BYTES_MAX {
            return Err(format!("a decimal is larger than {DECIMAL_BYTES_MAX} bytes"));
        }
        let (sign, digits) = decimal_digits(unscaled);
        if scale <= 0 {
            let zeros = if digits == "0" { 0 } else { shift };
            self.raw(format_args!("{sign}{digits}{}", "0".repeat(zeros)));
            return Ok(());
        }
        let padded = format!("{digits:0>width$}", width = shift + 1);
        let (whole, fraction) = padded.split_at(padded.len() - shift);
        self.raw(format_args!("{sign}{whole}.{fraction}"));
        Ok(())
    }
}

/// Returns the sign and the decimal digits of a big-endian two's complement integer.
fn decimal_digits(bytes: &[u8]) -> (&'static str, String) {
    let is_negative = bytes.first().is_some_and(|byte| *byte >= 0x80);
    // The digits, least significant first. The magnitude of a negative number is its complement plus one.
    let mut digits = vec![0_u32];
    for (index, byte) in bytes.iter().enumerate() {
        let mut carry = u32::from(if is_negative { !*byte } else { *byte });
        carry += u32::from(is_negative && index + 1 == bytes.len());
        for digit in &mut digits {
            carry += *digit * 256;
            (*digit, carry) = (carry % 10, carry / 10);
        }
        while carry > 0 {
            digits.push(carry % 10);
            carry /= 10;
        }
    }
    let digits = digits.iter().rev().filter_map(|digit| char::from_digit(*digit, 10));
    (if is_negative { "-" } else { "" }, digits.collect())
}

/// Converts a number of ticks since 1970. Returns `None` outside the years 1 to 9999.
pub(crate) fn time_from_ticks(ticks: i64, ticks_per_second: i64) -> Option<NaiveDateTime> {
    let seconds = ticks.div_euclid(ticks_per_second);
    let nanos = ticks.rem_euclid(ticks_per_second) * (1_000_000_000 / ticks_per_second);
    let time = DateTime::from_timestamp(seconds, u32::try_from(nanos).ok()?)?;
    (-62_135_596_800..253_402_300_800).contains(&seconds).then(|| time.naive_utc())
}

/// Reads a zigzag-encoded variable-length integer.
pub(crate) fn read_long(input: &mut &[u8]) -> Result<i64, String> {
    let mut bits = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first().ok_or("the value is truncated")?;
        bits |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((bits >> 1).cast_signed() ^ -(bits & 1).cast_signed());
        }
    }
    Err("an integer is longer than 64 bits".to_owned())
}

/// Reads a length or an index.
pub(crate) fn read_size(input: &mut &[u8]) -> Result<usize, String> {
    usize::try_from(read_long(input)?).map_err(|_| "a length or index is negative".to_owned())
}
