//! Decodes parameter values from the text and binary formats of `PostgreSQL`.

use std::fmt::Write as _;
use std::sync::Arc;

use axum::body::Bytes;
use datafusion::arrow::array::UnionArray;
use datafusion::arrow::datatypes::{DataType, Field, IntervalMonthDayNano};
use datafusion::common::ScalarValue;
use datafusion::common::utils::SingleRowListArrayBuilder;

use super::fields::{Fields, utf8};
use crate::arguments::tuple;
use crate::output::postgres::oid::{self, array_of};
use crate::output::postgres::{EPOCH_DAYS, EPOCH_US, arrow_type};
use pyralog_engine::failure::Failure;
use pyralog_engine::tensors::{self, TensorColumn};
use pyralog_tables::{ColumnType, uuid};
use pyralog_tensor::{Element, TensorType, vector};

/// The type and format of a parameter.
#[derive(Clone, Copy)]
pub(super) struct Decoder<'a> {
    pub(super) oid: u32,
    pub(super) is_binary: bool,
    /// The time zone of a `timestamptz` whose text has no UTC offset.
    pub(super) time_zone: &'a Arc<str>,
}

impl Decoder<'_> {
    /// Decodes a value; `None` is null. UUIDs, JSON, vectors in text format and text of an unknown type become strings.
    ///
    /// # Errors
    /// Fails if the value is invalid for its type, or if it is binary and its type is unsupported.
    pub(super) fn decode(self, value: Option<Bytes>) -> Result<ScalarValue, Failure> {
        let element = oid::element_of(self.oid);
        let data_type = arrow_type(element.unwrap_or(self.oid), self.time_zone);
        let decoded = match (value, element) {
            (None, _) if self.oid == oid::UNSPECIFIED => Some(ScalarValue::Null),
            (None, None) => ScalarValue::try_from(data_type).ok(),
            (None, Some(_)) => Some(ScalarValue::new_null_list(data_type, true, 1)),
            (Some(bytes), Some(oid)) => Self { oid, ..self }.array(bytes, data_type)?,
            (Some(bytes), None) if self.is_binary => {
                let mut fields = Fields(bytes);
                self.binary(&mut fields)?.filter(|_| fields.0.is_empty())
            }
            (Some(bytes), None) => {
                let text = utf8(&bytes)?;
                return self.text(text, &data_type).ok_or_else(|| self.invalid_text(text));
            }
        };
        decoded.ok_or_else(|| {
            let text = format!("invalid parameter value for type {}", oid::name(self.oid));
            Failure::usage(text).with_sqlstate(if self.is_binary { "22P03" } else { "22P02" })
        })
    }

    fn invalid_text(self, text: &str) -> Failure {
        let code = match self.oid {
            oid::DATE | oid::TIME | oid::TIMESTAMP | oid::TIMESTAMPTZ | oid::INTERVAL => "22007",
            oid::INT2 | oid::INT4 | oid::INT8 if text.parse::<i128>().is_ok() => "22003",
            oid::NUMERIC if text.parse::<f64>().is_ok() => "22003",
            _ => "22P02",
        };
        let problem = if code == "22003" { "value out of range" } else { "invalid input syntax" };
        let text: String = text.chars().take(100).collect();
        Failure::usage(format!("{problem} for type {}: {text:?}", oid::name(self.oid)))
            .with_sqlstate(code)
    }

    fn text(self, text: &str, data_type: &DataType) -> Option<ScalarValue> {
        let trimmed = text.trim();
        let text = match self.oid {
            // Arrow's cast would build two arrays for each value.
            oid::INT4 => return trimmed.parse::<i32>().ok().map(Into::into),
            oid::INT8 => return trimmed.parse::<i64>().ok().map(Into::into),
            oid::NUMERIC => return decimal(trimmed),
            oid::BYTEA => {
                return pyralog_tables::parse_bytea(text).map(|it| ScalarValue::Binary(Some(it)));
            }
            oid::UUID => return uuid::normalize(text).map(Into::into),
            oid::DATE => return self.time(text, ColumnType::Date),
            oid::TIME => return self.time(text, ColumnType::Time),
            oid::TIMESTAMP => return self.time(text, ColumnType::Timestamp),
            oid::TIMESTAMPTZ => return self.time(text, ColumnType::TimestampTz),
            oid::INTERVAL => return self.time(text, ColumnType::Interval),
            _ if *data_type == DataType::Utf8 => return Some(text.into()),
            _ => trimmed.to_owned(),
        };
        ScalarValue::try_from_string(text, data_type).ok()
    }

    fn time(self, text: &str, column_type: ColumnType) -> Option<ScalarValue> {
        let values = column_type.convert(&ScalarValue::from(text).to_array().ok()?, self.time_zone);
        ScalarValue::try_from_array(&values.ok()?, 0).ok()
    }

    fn binary(self, fields: &mut Fields) -> Result<Option<ScalarValue>, Failure> {
        let all = fields.0.len();
        Ok(Some(match self.oid {
            oid::BOOL => (fields.array()? != [0]).into(),
            oid::INT2 => i16::from_be_bytes(fields.array()?).into(),
            oid::INT4 => i32::from_be_bytes(fields.array()?).into(),
            oid::INT8 => i64::from_be_bytes(fields.array()?).into(),
            oid::OID => i64::from(fields.long()?).into(),
            oid::FLOAT4 => f32::from_be_bytes(fields.array()?).into(),
            oid::FLOAT8 => f64::from_be_bytes(fields.array()?).into(),
            oid::NUMERIC => return Ok(decimal(&numeric(fields)?)),
            oid::BYTEA => ScalarValue::Binary(Some(fields.take(all)?.into())),
            oid::UUID => uuid::format(u128::from_be_bytes(fields.array()?)).into(),
            oid::DATE => ScalarValue::Date32(Some(
                i32::from_be_bytes(fields.array()?).saturating_add(EPOCH_DAYS),
            )),
            oid::TIME => ScalarValue::Time64Microsecond(Some(i64::from_be_bytes(fields.array()?))),
            oid::TIMESTAMP | oid::TIMESTAMPTZ => {
                let time_us = i64::from_be_bytes(fields.array()?).saturating_add(EPOCH_US);
                let zone = (self.oid == oid::TIMESTAMPTZ).then(|| Arc::clone(self.time_zone));
                ScalarValue::TimestampMicrosecond(Some(time_us), zone)
            }
            oid::INTERVAL => {
                let time_ns = i64::from_be_bytes(fields.array()?).checked_mul(1000);
                let (days, months) = (fields.long()?.cast_signed(), fields.long()?.cast_signed());
                let interval = time_ns.map(|time| IntervalMonthDayNano::new(months, days, time));
                return Ok(interval.map(|it| ScalarValue::IntervalMonthDayNano(Some(it))));
            }
            oid::VECTOR | oid::HALFVEC => {
                let element = if self.oid == oid::VECTOR { Element::F32 } else { Element::F16 };
                let vector = vector::from_binary(&fields.take(all)?, element)?;
                let array = tensors::collect(TensorType::vector(element, None), [Ok(Some(vector))]);
                ScalarValue::try_from_array(&array?, 0)?
            }
            // The first byte is a version number.
            oid::JSONB => utf8(fields.take(all)?.get(1..).unwrap_or_default())?.into(),
            known if known == oid::UNSPECIFIED || array_of(known).is_some() => {
                utf8(&fields.take(all)?)?.into()
            }
            other => {
                let text = format!("the binary format of type {other} is not supported");
                return Err(Failure::usage(text)
                    .hint("send the value as text")
                    .with_sqlstate("0A000"));
            }
        }))
    }

    /// Decodes a one-dimensional array whose elements have this decoder's type.
    fn array(self, bytes: Bytes, data_type: DataType) -> Result<Option<ScalarValue>, Failure> {
        let elements = if self.is_binary {
            let mut fields = Fields(bytes);
            let (dimensions, _has_nulls, element) =
                (fields.long()?, fields.long()?, fields.long()?);
            if dimensions > 1 || element != self.oid {
                return Ok(None);
            }
            let (count, _first) =
                if dimensions == 0 { (0, 0) } else { (fields.long()?, fields.long()?) };
            (0..count).map(|_| fields.value()).collect::<Result<_, _>>()?
        } else {
            let Some(elements) = pyralog_engine::parse_array(utf8(&bytes)?) else {
                return Ok(None);
            };
            elements.into_iter().map(|it| it.map(Bytes::from)).collect::<Vec<_>>()
        };
        let values = elements.into_iter().map(|element| self.decode(element).map(vector_as_text));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let mut scales = values.iter().filter(|it| !it.is_null()).map(scale);
        if scales.next().is_some_and(|first| scales.any(|it| it != first)) {
            return Ok(tuple(&values));
        }
        Ok(list(&values, data_type))
    }
}

/// Converts a vector to its text, which is the form in which the planner binds it. Only point statements take the vector itself.
pub(super) fn vector_as_text(value: ScalarValue) -> ScalarValue {
    match &value {
        ScalarValue::Struct(array) if let Some(vector) = TensorColumn::of(&**array) => {
            vector.texts().value(0).into()
        }
        _ => value,
    }
}

/// Converts text that is a number, or such elements of a list, to decimals. Codes such as `007` and `+49` are not numbers.
pub(super) fn as_number(value: &ScalarValue) -> Option<ScalarValue> {
    if let ScalarValue::List(texts) = value {
        let texts = ScalarValue::convert_array_to_scalar_vec(&**texts).ok()?.pop()??;
        return with_numbers(&texts);
    }
    let text = value.try_as_str()??;
    decimal(text)
        .filter(|it| it.data_type().is_decimal() && !pyralog_engine::starts_like_code(text))
}

/// Returns a list of decimals, or of a union type if some texts are not numbers. Returns `None` if no text is a number.
fn with_numbers(texts: &[ScalarValue]) -> Option<ScalarValue> {
    let numbers: Vec<_> =
        texts.iter().map(|it| as_number(it).unwrap_or(ScalarValue::Null)).collect();
    if numbers.iter().all(ScalarValue::is_null) {
        return None;
    }
    let is_text = texts.iter().zip(&numbers).map(|(text, it)| it.is_null() && !text.is_null());
    let type_ids: Vec<i8> = is_text.map(i8::from).collect();
    let ScalarValue::List(numbers) = list(&numbers, DataType::Decimal128(38, 0))? else {
        return None;
    };
    if !type_ids.contains(&1) {
        return Some(ScalarValue::List(numbers));
    }
    let children = vec![numbers.value(0), ScalarValue::iter_to_array(texts.to_vec()).ok()?];
    let fields = (0..).zip(["number", "text"]).zip(&children).map(|((id, name), values)| {
        (id, Arc::new(Field::new(name, values.data_type().clone(), true)))
    });
    let elements = UnionArray::try_new(fields.collect(), type_ids.into(), None, children).ok()?;
    Some(SingleRowListArrayBuilder::new(Arc::new(elements)).build_list_scalar())
}

fn scale(value: &ScalarValue) -> i8 {
    match value {
        ScalarValue::Decimal128(.., scale) | ScalarValue::Decimal256(.., scale) => *scale,
        _ => 0,
    }
}

/// Returns a list whose elements have `data_type`. Decimals get the largest of their scales.
fn list(values: &[ScalarValue], data_type: DataType) -> Option<ScalarValue> {
    let scale = values.iter().map(scale);
    let data_type = match data_type {
        DataType::Decimal128(..) => DataType::Decimal128(38, scale.max().unwrap_or(0)),
        other => other,
    };
    let values: Option<Vec<_>> = values.iter().map(|it| it.cast_to(&data_type).ok()).collect();
    Some(ScalarValue::List(ScalarValue::new_list(&values?, &data_type, true)))
}

/// Parses a decimal number into the smallest type that holds it exactly. `NaN` and infinities become floats.
fn decimal(text: &str) -> Option<ScalarValue> {
    let float: f64 = text.parse().ok()?;
    if !text.contains(|it: char| it.is_ascii_digit()) {
        return Some(float.into());
    }
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let shift = i32::from(exponent.parse::<i16>().ok()?) - i32::try_from(fraction.len()).ok()?;
    let zeros = usize::try_from(shift).unwrap_or(0);
    let unscaled = format!("{whole}{fraction}{:0<zeros$}", "");
    let scale = i8::try_from(-shift.min(0)).ok()?;
    let digits = u8::try_from(unscaled.trim_start_matches(['+', '-', '0']).len()).ok()?;
    match digits.max(scale.cast_unsigned()).max(1) {
        precision @ ..=38 => {
            Some(ScalarValue::Decimal128(Some(unscaled.parse().ok()?), precision, scale))
        }
        precision @ ..=76 => {
            Some(ScalarValue::Decimal256(Some(unscaled.parse().ok()?), precision, scale))
        }
        _ => None,
    }
}

/// Converts a binary `numeric` to text. The value is a list of base-10,000 digits, the first of which has the exponent `weight`.
fn numeric(fields: &mut Fields) -> Result<String, Failure> {
    let (count, weight) = (fields.short()?, fields.short()?.cast_signed());
    let (sign, scale) = (fields.short()?, fields.short()?);
    let mut text = match sign {
        0 => "0".to_owned(),
        0x4000 => "-0".to_owned(),
        0xd000 => return Ok("inf".to_owned()),
        0xf000 => return Ok("-inf".to_owned()),
        _ => return Ok("NaN".to_owned()),
    };
    for _ in 0..count {
        write!(text, "{:04}", fields.short()?).expect("it is a String");
    }
    // Pads or truncates the digits, so that exactly `scale` of them follow the decimal point.
    let length = (i32::from(weight) + 1) * 4 + i32::from(scale);
    let length = usize::try_from(length).unwrap_or(0) + if sign == 0 { 1 } else { 2 };
    let digits: String = text.chars().chain(std::iter::repeat('0')).take(length).collect();
    Ok(format!("{digits}e-{scale}"))
}
