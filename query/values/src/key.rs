//! Keys, which are equal and sort as their values do, for the types whose representation does not.
//!
//! No key that [`write`] produces is a prefix of another, so the keys of several values can be concatenated.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::types::{Decimal128Type, IntervalMonthDayNanoType};
use arrow_array::{Array as _, ArrayRef, BinaryArray, StringViewArray};
use arrow_buffer::OffsetBuffer;
use pyralog_documents::Jsonb;
use pyralog_tensor::Tensor;

use crate::column::{Reader, canonical, pair_type};
use crate::limits::NARROW_DECIMAL_DIGITS_MAX;
use crate::numeric::Digits;
use crate::{Datum, Environment, Error, Result, Type, mixed, time};

// The first byte of a key. Those of numbers are 1 to 6.
const INSTANT: u8 = 7;
const VALUE: u8 = 8;
const NULL: u8 = u8::MAX;

/// The comparison for which a key is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Equal values have equal keys.
    Equality,
    /// The keys also sort like the values.
    Order,
}

/// Returns the type of the keys, or `None` if the values are their own keys.
///
/// # Errors
/// Fails if the values cannot be compared.
pub fn key_type(sql_type: &Type, purpose: Purpose) -> Result<Option<Type>> {
    // Arrow does not always sort the nulls within an array or a record last.
    let nested = |has_keys: bool| (has_keys || purpose == Purpose::Order).then_some(Type::Bytea);
    Ok(match sql_type {
        Type::Json | Type::Xml => {
            let operator = if purpose == Purpose::Order { "ordering" } else { "equality" };
            return Err(Error::new(
                "42883",
                format!("could not identify an {operator} operator for type {sql_type}"),
            ));
        }
        Type::Bpchar => Some(Type::Text),
        Type::Mixed if purpose == Purpose::Equality => Some(Type::Text),
        Type::Interval => Some(Type::Decimal(NARROW_DECIMAL_DIGITS_MAX, 0)),
        Type::Numeric | Type::Jsonb | Type::Tensor(_) | Type::Mixed | Type::TimestampText => {
            Some(Type::Bytea)
        }
        Type::Array(element) | Type::CatalogVector(element) | Type::Map(element) => {
            nested(key_type(element, purpose)?.is_some())
        }
        Type::Record(fields) => {
            let has_keys = |any, field: &(String, Type)| {
                Ok::<_, Error>(key_type(&field.1, purpose)?.is_some() || any)
            };
            nested(fields.iter().try_fold(fields.is_empty(), has_keys)?)
        }
        _ => None,
    })
}

/// Returns the keys of a column. The key of null is null.
///
/// # Errors
/// Fails like [`key_type`], or if the keys exceed the size of an array.
pub fn array(
    sql_type: &Type,
    values: &ArrayRef,
    purpose: Purpose,
    env: &Environment,
) -> Result<ArrayRef> {
    Ok(match (key_type(sql_type, purpose)?, sql_type) {
        (None, _) => Arc::clone(values),
        (Some(Type::Text), Type::Mixed) => mixed::texts(values),
        (Some(Type::Text), _) => Arc::new(
            values
                .as_string_view()
                .iter()
                .map(|it| Some(it?.trim_end_matches(' ')))
                .collect::<StringViewArray>(),
        ),
        (Some(key), Type::Interval) => {
            let lengths = values
                .as_primitive::<IntervalMonthDayNanoType>()
                .unary::<_, Decimal128Type>(time::interval_length);
            Arc::new(lengths.with_data_type(key.arrow()))
        }
        _ => {
            let mut instants = time::InstantReader::new(env.zone);
            let times = values.as_string_view_opt().filter(|_| *sql_type == Type::TimestampText);
            // The key of a `numeric` is made from its text, without parsing it.
            let reader = Reader::new(
                if *sql_type == Type::Numeric { &Type::Text } else { sql_type },
                values,
            );
            let (mut bytes, mut offsets) =
                (Vec::with_capacity(16 * values.len()), Vec::with_capacity(values.len() + 1));
            offsets.push(0);
            for row in 0..values.len() {
                match times
                    .filter(|it| it.is_valid(row))
                    .and_then(|it| instants.read(it.value(row)))
                {
                    Some(instant) => push_instant(instant, &mut bytes),
                    None => write(sql_type, &reader.get(row), env, &mut bytes),
                }
                offsets.push(
                    i32::try_from(bytes.len())
                        .map_err(|_| Error::new("54000", "the keys are too large"))?,
                );
            }
            Arc::new(BinaryArray::new(
                OffsetBuffer::new(offsets.into()),
                bytes.into(),
                values.nulls().cloned(),
            ))
        }
    })
}

/// Appends bytes that sort like the value. Null sorts last.
pub fn write(sql_type: &Type, datum: &Datum<'_>, env: &Environment, out: &mut Vec<u8>) {
    match (sql_type, datum) {
        (_, Datum::Null) => return out.push(NULL),
        (_, Datum::Numeric(it)) => {
            Digits::write_key(&it.to_string(), out);
            return;
        }
        (Type::Numeric, Datum::Text(it)) if Digits::write_key(it, out) => return,
        (Type::TimestampText, Datum::Text(it)) if write_instant(it, env, out) => return,
        // A placeholder such as `-` precedes the times, as its text does, so that `max` finds the latest time.
        (Type::TimestampText, Datum::Text(it)) if &**it < "0" => out.push(INSTANT - 1),
        (Type::Mixed, Datum::Text(it)) => {
            let text = mixed::text(it);
            if !Digits::write_key(text, out) && !write_instant(text, env, out) {
                out.push(VALUE);
            }
            return write_bytes(text.as_bytes(), out);
        }
        _ => out.push(VALUE),
    }
    match (sql_type, datum) {
        (_, Datum::Bool(it)) => out.push((*it).into()),
        (_, Datum::Int(it)) => out.extend((it ^ i64::MIN).to_be_bytes()),
        (_, Datum::Float(it)) => {
            let bits = canonical(*it).to_bits();
            out.extend(if *it < 0.0 { !bits } else { bits | 1 << 63 }.to_be_bytes());
        }
        (_, Datum::Interval(it)) => {
            out.extend((time::interval_length(*it) ^ i128::MIN).to_be_bytes());
        }
        (Type::Bpchar, Datum::Text(it)) => write_bytes(it.trim_end_matches(' ').as_bytes(), out),
        (Type::Jsonb, Datum::Text(it)) if let Ok(json) = Jsonb::parse(it) => {
            write_bytes(&json.order_key(), out);
        }
        (_, Datum::Text(it)) => write_bytes(it.as_bytes(), out),
        (Type::Tensor(tensor_type), Datum::Bytes(it)) if let Ok(tensor) = Tensor::decode(it) => {
            // Vectors sort by their elements, and tensors first by their shapes.
            let (shape, mut key) = (tensor.shape(), Vec::new());
            if !tensor_type.is_vector() {
                key.extend([shape.len()].iter().chain(shape).flat_map(|it| it.to_be_bytes()));
            }
            tensor.push_key(&mut key);
            write_bytes(&key, out);
        }
        (_, Datum::Bytes(it)) => write_bytes(it, out),
        (Type::Record(fields), _) => {
            fields.iter().zip(datum.list()).for_each(|(field, it)| write(&field.1, it, env, out));
        }
        (Type::Map(value), _) => write(&pair_type(value).array(), datum, env, out),
        _ => {
            for item in datum.list() {
                write(sql_type.element().unwrap_or(sql_type), item, env, out);
            }
            out.push(0);
        }
    }
}

/// Compares two values as their keys do.
#[must_use]
pub fn compare(
    sql_type: &Type,
    left: &Datum<'_>,
    right: &Datum<'_>,
    env: &Environment,
) -> Ordering {
    match (left, right) {
        (Datum::Int(left), Datum::Int(right)) => left.cmp(right),
        (Datum::Float(left), Datum::Float(right)) => canonical(*left).total_cmp(&canonical(*right)),
        (Datum::Numeric(left), Datum::Numeric(right)) => left.cmp(right),
        (Datum::Text(left), Datum::Text(right))
            if !matches!(key_type(sql_type, Purpose::Order), Ok(Some(_))) =>
        {
            left.cmp(right)
        }
        _ => {
            let [left, right] = [left, right].map(|it| {
                let mut key = Vec::new();
                write(sql_type, it, env, &mut key);
                key
            });
            left.cmp(&right)
        }
    }
}

/// Appends the key of a string, if it is a timestamp.
fn write_instant(text: &str, env: &Environment, out: &mut Vec<u8>) -> bool {
    time::text_instant(text, env.zone).map(|it| push_instant(it, out)).is_some()
}

/// Appends the key of an instant. 80 bits hold the nanoseconds of 19 million years.
#[inline]
fn push_instant(instant: i128, out: &mut Vec<u8>) {
    out.extend_from_slice(&(instant + (1 << 79) + (i128::from(INSTANT) << 80)).to_be_bytes()[5..]);
}

/// Appends bytes and two zeros. Each zero among the bytes is followed by 255.
fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    for (position, part) in bytes.split(|it| *it == 0).enumerate() {
        out.extend_from_slice(if position > 0 { &[0, u8::MAX] } else { &[] });
        out.extend_from_slice(part);
    }
    out.extend([0, 0]);
}
