//! Decodes Avro's binary encoding to JSON, following the sections "Encodings" and "Logical Types" of the specification.

use serde_json::{Map, Value};

use super::{Decimal, NamedType, NamedTypeKind, Schema, Type};
use crate::decode::{JsonWriter, LogicalType, PathStep, read_long, read_size, time_from_ticks};

/// A logical type for dates or times. The numbers are ticks per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Temporal {
    Date,
    Time(i64),
    Timestamp(i64),
    LocalTimestamp(i64),
}

/// The state of decoding one value.
struct Decoding<'a, 'w> {
    schema: &'a Schema,
    input: &'a [u8],
    json: &'a mut JsonWriter<'w>,
}

impl Temporal {
    /// Returns the logical type of a type declaration. An annotation on the wrong underlying type is ignored.
    pub(super) fn of(object: &Map<String, Value>) -> Option<Self> {
        let logical = object.get("logicalType")?.as_str()?;
        let (name, ticks) = match logical.rsplit_once('-') {
            Some((name, "millis")) => (name, 1000),
            Some((name, "micros")) => (name, 1_000_000),
            Some((name, "nanos")) => (name, 1_000_000_000),
            _ => (logical, 0),
        };
        match (object.get("type")?.as_str()?, name, ticks) {
            ("int", "date", 0) => Some(Self::Date),
            ("int", "time", 1000) | ("long", "time", 1_000_000) => Some(Self::Time(ticks)),
            ("long", "timestamp", 1..) => Some(Self::Timestamp(ticks)),
            ("long", "local-timestamp", 1..) => Some(Self::LocalTimestamp(ticks)),
            _ => None,
        }
    }

    /// Writes the value in ISO 8601 format, or as a number if it is out of range.
    fn write(self, number: i64, json: &mut JsonWriter<'_>) {
        let time = match self {
            Self::Date => time_from_ticks(number.saturating_mul(86_400), 1),
            Self::Time(ticks) if !(0..86_400 * ticks).contains(&number) => None,
            Self::Time(ticks) | Self::Timestamp(ticks) | Self::LocalTimestamp(ticks) => {
                time_from_ticks(number, ticks)
            }
        };
        match (self, time) {
            (_, None) => json.raw(number),
            (Self::Date, Some(time)) => json.raw(format_args!("\"{}\"", time.date())),
            (Self::Time(_), Some(time)) => json.raw(format_args!("\"{}\"", time.time())),
            (Self::Timestamp(_), Some(time)) => json.timestamp(time, "Z"),
            (Self::LocalTimestamp(_), Some(time)) => json.timestamp(time, ""),
        }
    }
}

impl Schema {
    /// Decodes a payload that was written with this schema.
    pub(crate) fn decode(&self, payload: &[u8], json: &mut JsonWriter<'_>) -> Result<(), String> {
        // Confluent's serializers write a value of the schema "bytes" without its length.
        if self.root == Type::Bytes(None) {
            json.bytes(payload);
            return Ok(());
        }
        let mut decoding = Decoding { schema: self, input: payload, json };
        decoding.value(&self.root, 0)?;
        match decoding.input.len() {
            0 => Ok(()),
            left => Err(format!("{left} bytes follow the end of the value")),
        }
    }

    /// Returns the logical type at a path of a decoded value.
    pub(crate) fn logical_type(&self, path: &[PathStep<'_>]) -> Option<LogicalType> {
        let mut kind = only_branch(&self.root)?;
        for (depth, step) in path.iter().enumerate() {
            let inner = match (kind, self.shape(kind), step) {
                (_, Some(NamedTypeKind::Record(fields)), PathStep::Field(name)) => {
                    &fields.iter().find(|it| it.name == *name)?.kind
                }
                (Type::Map(inner), _, PathStep::Field(_))
                | (Type::Array(inner), _, PathStep::Item) => inner,
                (_, _, PathStep::Field("value")) if depth == 0 => kind,
                _ => return None,
            };
            kind = only_branch(inner)?;
        }
        match (kind, self.shape(kind)) {
            (Type::Bytes(decimal), _) | (_, Some(NamedTypeKind::Fixed { decimal, .. })) => {
                decimal.map(|_| LogicalType::Decimal)
            }
            (Type::Temporal(Temporal::Date), _) => Some(LogicalType::Date),
            (Type::Temporal(Temporal::Timestamp(..=1_000_000)), _) => Some(LogicalType::Timestamp),
            (Type::Temporal(Temporal::LocalTimestamp(..=1_000_000)), _) => {
                Some(LogicalType::LocalTimestamp)
            }
            _ => None,
        }
    }

    fn shape(&self, kind: &Type) -> Option<&NamedTypeKind> {
        if let Type::Named(index) = kind { Some(&self.named[*index].shape) } else { None }
    }
}

/// Returns the type of the values that are not null, unless a union has several.
fn only_branch(kind: &Type) -> Option<&Type> {
    let Type::Union(branches) = kind else { return Some(kind) };
    match &branches[..] {
        [only] | [Type::Null, only] | [only, Type::Null] => Some(only),
        _ => None,
    }
}

impl<'a> Decoding<'a, '_> {
    fn value(&mut self, kind: &Type, depth: usize) -> Result<(), String> {
        self.json.check_limits(depth)?;
        match kind {
            Type::Array(items) => self.blocks(('[', ']'), |this| {
                this.json.separate();
                this.value(items, depth + 1)
            }),
            Type::Map(values) => self.blocks(('{', '}'), |this| {
                let key = this.string()?;
                this.json.key(key);
                this.value(values, depth + 1)
            }),
            Type::Union(branches) => {
                let branch = branches.get(read_size(&mut self.input)?);
                self.value(branch.ok_or("a union index is out of range")?, depth + 1)
            }
            Type::Named(index) => self.named(&self.schema.named[*index], depth),
            primitive => self.primitive(primitive),
        }
    }

    fn primitive(&mut self, kind: &Type) -> Result<(), String> {
        match kind {
            Type::Boolean => match self.array()? {
                [byte @ (0 | 1)] => self.json.raw(byte == 1),
                _ => return Err("a boolean is neither 0 nor 1".to_owned()),
            },
            Type::Int | Type::Long => self.json.raw(read_long(&mut self.input)?),
            Type::Temporal(temporal) => temporal.write(read_long(&mut self.input)?, self.json),
            Type::Float => self.array().map(|it| self.json.float(f32::from_le_bytes(it)))?,
            Type::Double => self.array().map(|it| self.json.float(f64::from_le_bytes(it)))?,
            Type::String => self.string().map(|text| self.json.string(text))?,
            Type::Bytes(decimal) => {
                let len = read_size(&mut self.input)?;
                self.binary(len, *decimal)?;
            }
            _ => self.json.raw("null"),
        }
        Ok(())
    }

    fn named(&mut self, named: &NamedType, depth: usize) -> Result<(), String> {
        match (&named.shape, named.logical_type.as_deref()) {
            (NamedTypeKind::Record(fields), _) => {
                self.json.raw('{');
                for field in fields {
                    self.json.key(&field.name);
                    self.value(&field.kind, depth + 1)?;
                }
                self.json.raw('}');
            }
            (NamedTypeKind::Enum { symbols, .. }, _) => {
                let symbol = symbols.get(read_size(&mut self.input)?);
                self.json.string(symbol.ok_or("an enum index is out of range")?);
            }
            (NamedTypeKind::Fixed { size: 16, .. }, Some("uuid")) => {
                let hex = format!("{:032x}", u128::from_be_bytes(self.array()?));
                let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &hex[range]);
                self.json.string(&groups.join("-"));
            }
            (NamedTypeKind::Fixed { size: 12, .. }, Some("duration")) => {
                self.json.raw('{');
                for unit in ["months", "days", "milliseconds"] {
                    let count = u32::from_le_bytes(self.array()?);
                    self.json.key(unit);
                    self.json.raw(count);
                }
                self.json.raw('}');
            }
            (NamedTypeKind::Fixed { size, decimal }, _) => {
                self.binary(usize::try_from(*size).unwrap_or(usize::MAX), *decimal)?;
            }
        }
        Ok(())
    }

    /// Decodes the blocks of an array or map, and calls `item` for each item.
    fn blocks(
        &mut self,
        (open, close): (char, char),
        mut item: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.json.raw(open);
        loop {
            let count = read_long(&mut self.input)?;
            if count == 0 {
                self.json.raw(close);
                return Ok(());
            }
            if count < 0 {
                read_size(&mut self.input)?; // A negative count is followed by the block's size in bytes.
            }
            (0..count.unsigned_abs()).try_for_each(|_| item(self))?;
        }
    }

    fn binary(&mut self, len: usize, decimal: Option<Decimal>) -> Result<(), String> {
        let bytes = self.take(len)?;
        let Some((_, scale)) = decimal else {
            self.json.bytes(bytes);
            return Ok(());
        };
        self.json.decimal(bytes, i64::try_from(scale).unwrap_or(i64::MAX))
    }

    fn string(&mut self) -> Result<&'a str, String> {
        let len = read_size(&mut self.input)?;
        str::from_utf8(self.take(len)?).map_err(|_| "a string is not valid UTF-8".to_owned())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        Ok(self.take(N)?.try_into().expect("the slice has N bytes"))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], String> {
        self.input.split_off(..len).ok_or_else(|| "the value is truncated".to_owned())
    }
}
