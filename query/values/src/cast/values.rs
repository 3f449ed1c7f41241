//! Casts single values.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pyralog_tensor::{Element, Number, Tensor, TensorType};
use serde_json::value::RawValue;

use super::{Context, leaf};
use crate::column::{self, out_of_range};
use crate::json::{self, Style};
use crate::numeric::field_overflow;
use crate::text::{self, lists};
use crate::{
    Category, Datum, Declared, Environment, Error, Modifier, Numeric, Result, Type, mixed, time,
};

/// Casts a value. The context only decides whether a string that is too long is truncated, and whether text can hold a JSON list.
///
/// # Errors
/// Fails if the value is invalid or out of range for the type, or if there is no such cast.
pub fn datum<'a>(
    value: Datum<'a>,
    from: &Type,
    to: &Declared,
    context: Context,
    env: &Environment,
) -> Result<Datum<'a>> {
    let target = &to.sql_type;
    let nested = |value, from: &Type, own: &Type| {
        datum(value, from, &Declared { sql_type: own.clone(), ..*to }, context, env)
    };
    Ok(match (value, from, target) {
        (Datum::Null, ..) => Datum::Null,
        (value, ..) if from == target && to.modifier == Modifier::None => value,
        (Datum::Text(it), ..) => with_text(it, |it| from_text(it, from, to, context, env))?,
        (value, _, Type::Mixed | Type::Json | Type::Jsonb) => {
            let mut json = String::new();
            json::write(
                from,
                &value,
                env,
                if *target == Type::Mixed { Style::Result } else { Style::Function },
                &mut json,
            );
            with_text(json.into(), |it| from_text(it, &Type::Json, to, context, env))?
        }
        (Datum::Int(it), Type::Integer, Type::Letter) => {
            text::letter(i8::try_from(it).map_err(|_| out_of_range(target))?.cast_unsigned())
        }
        (Datum::Bool(it), ..) if target.category() == Category::String => {
            text::read(to, if it { "true" } else { "false" }, context, env)?
        }
        (value, ..) if target.category() == Category::String => {
            with_text(text::to_string(from, &value, env).into(), |it| {
                text::read(to, it, context, env)
            })?
        }
        (value, _, Type::Tensor(it)) => encode(&to_tensor(&value, from, *it, env)?.cast(*it)?),
        (Datum::Bytes(it), Type::Tensor(_), _) => {
            let tensor = Tensor::decode(&it)?;
            from_tensor(&tensor, tensor.shape(), 0, to, env)?
        }
        (Datum::List(items), Type::Array(from) | Type::CatalogVector(from), Type::Array(own)) => {
            items.into_iter().map(|it| nested(it, from, own)).collect::<Result<_>>()?
        }
        (Datum::List(items), Type::Record(from), Type::Record(own)) if from.len() == own.len() => {
            items
                .into_iter()
                .zip(from.iter().zip(own.iter()))
                .map(|(it, (from, own))| nested(it, &from.1, &own.1))
                .collect::<Result<_>>()?
        }
        (pairs, Type::Map(from), Type::Map(own)) => {
            nested(pairs, &column::pair_type(from).array(), &column::pair_type(own).array())?
        }
        (Datum::Bool(it), ..) if target.is_integer() => i64::from(it).into(),
        (Datum::Int(it), Type::Oid(_), Type::Integer) => (it << 32 >> 32).into(),
        (Datum::Int(it), Type::BigInt, Type::Oid(_)) if u32::try_from(it).is_err() => {
            return Err(Error::new("22003", "OID out of range"));
        }
        (Datum::Int(it), _, Type::Oid(_)) => (it & 0xffff_ffff).into(),
        (value, ..) if from.category() == Category::Numeric => from_number(&value, from, to, env)?,
        (value, ..) if is_temporal(from) && is_temporal(target) => {
            time::cast(&value, from, to, env)?
        }
        _ => return Err(impossible(from, target)),
    })
}

/// Applies the precision and the scale of a `numeric` type.
pub(crate) fn fit(number: Numeric, to: &Declared) -> Result<Numeric> {
    match (&to.sql_type, to.modifier) {
        (Type::Decimal(..), _) if !number.is_finite() => Err(field_overflow()
            .hint("only a numeric without a precision holds NaN and the infinities")),
        (&Type::Decimal(precision, scale), _) => number.fit(precision.into(), scale.into()),
        (_, Modifier::Digits(precision, scale)) => number.fit(precision, scale),
        _ => Ok(number),
    }
}

pub(crate) fn encode(tensor: &Tensor<'_>) -> Datum<'static> {
    let mut bytes = Vec::new();
    tensor.encode(&mut bytes);
    bytes.into()
}

/// Lets the result borrow from text that is itself borrowed.
fn with_text<'a>(
    text: Cow<'a, str>,
    convert: impl for<'b> FnOnce(&'b str) -> Result<Datum<'b>>,
) -> Result<Datum<'a>> {
    match text {
        Cow::Borrowed(it) => convert(it),
        Cow::Owned(it) => convert(&it).map(Datum::into_owned),
    }
}

fn from_text<'a>(
    value: &'a str,
    from: &Type,
    to: &Declared,
    context: Context,
    env: &Environment,
) -> Result<Datum<'a>> {
    let target = &to.sql_type;
    let text = match from {
        Type::Mixed => mixed::text(value),
        Type::Bpchar if !matches!(target, Type::Bpchar | Type::Char(_)) => {
            value.trim_end_matches(' ')
        }
        _ => value,
    };
    let read = |text| text::read(to, text, context, env);
    let is_field = matches!(from, Type::Mixed | Type::TimestampText);
    match (from, target) {
        (Type::Char(_), Type::Bpchar) => Ok(text::to_string(from, &value.into(), env).into()),
        (Type::Letter, Type::Integer) => {
            let byte = text::unescape(text).unwrap_or_else(|| text.into()).first().copied();
            Ok(i64::from(byte.unwrap_or(0).cast_signed()).into())
        }
        (Type::Json | Type::Jsonb, Type::Mixed) => Ok(mixed::of_json(text).into()),
        (Type::Jsonb, Type::Boolean) if matches!(text, "true" | "false") => read(text),
        (Type::Jsonb, _)
            if target.is_number()
                && let Ok(number) = text.parse::<Numeric>() =>
        {
            from_number(&number.into(), &Type::Numeric, to, env)
        }
        (Type::Jsonb, _) if target.is_number() || *target == Type::Boolean => Err(Error::new(
            "22023",
            format!("cannot cast the jsonb value {text:.200} to type {target}"),
        )),
        (Type::Mixed, Type::Json | Type::Jsonb) => {
            with_text(mixed::json(value), |it| text::read(to, it, context, env))
        }
        (Type::TimestampText, Type::Json | Type::Jsonb) => {
            from_text(&mixed::of_string(text), &Type::Mixed, to, context, env)
                .map(Datum::into_owned)
        }
        (Type::Mixed, Type::Array(_) | Type::Record(_) | Type::Map(_)) => {
            from_document(value, to, context, env)
        }
        (Type::Mixed, _)
            if target.is_integer()
                && text.contains(['.', 'e', 'E'])
                && let Some(number) = mixed::number(value) =>
        {
            from_number(&number.into(), &Type::Numeric, to, env)
        }
        // A shorter number is more likely a year or a date such as 20260301.
        (Type::Mixed, Type::Timestamp | Type::TimestampTz)
            if let Some(number) = mixed::number(value)
                && number >= Numeric::from(100_000_000) =>
        {
            from_number(&number.into(), &Type::Numeric, to, env)
        }
        (_, Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz) if is_field => {
            let instant = || text_instant(text, from, env).map(Datum::from);
            let convert = |it| time::cast(&it, &Type::TimestampTz, to, env);
            // Equal instants have one date in the session's zone, whatever their offsets.
            let is_instant = *target == Type::TimestampTz
                || text.get(10..).is_some_and(|it| it.contains(['Z', 'z', '+', '-']));
            match is_instant.then(instant).flatten() {
                Some(it) if *target == Type::TimestampTz && to.modifier == Modifier::None => Ok(it),
                Some(it) => convert(it),
                // Fields also have forms that PostgreSQL does not read, such as `2026-03`.
                None => read(text).or_else(|error| convert(instant().ok_or(error)?)),
            }
        }
        (Type::Mixed, _) if target.is_number() => read(text)
            .map_err(|it| it.hint("TRY_CAST gives null for the values that it cannot convert")),
        (_, Type::Array(element))
            if context == Context::Explicit
                && let Some(items) = lists::split_brackets(text) =>
        {
            let element = Declared { sql_type: (**element).clone(), ..*to };
            items.into_iter().map(|it| datum(it, &Type::Text, &element, context, env)).collect()
        }
        _ => read(text),
    }
}

/// Returns the microseconds of a timestamp in a field. A mixed number is not a year.
fn text_instant(text: &str, from: &Type, env: &Environment) -> Option<i64> {
    let nanoseconds =
        time::text_instant(text, env.zone).filter(|_| *from != Type::Mixed || text.len() > 4)?;
    // A division of 128 bits takes as long as parsing the text.
    match i64::try_from(nanoseconds + 500) {
        Ok(it) => Some(it.div_euclid(1000)),
        Err(_) => (nanoseconds + 500).div_euclid(1000).try_into().ok(),
    }
}

/// Converts a mixed value to an array, a record or a map.
fn from_document<'a>(
    value: &'a str,
    to: &Declared,
    context: Context,
    env: &Environment,
) -> Result<Datum<'a>> {
    let malformed = |_| text::invalid(&to.sql_type, mixed::text(value));
    let member = |json: Option<&'a RawValue>, own: &Type| {
        let value = json.and_then(|it| mixed::of_json(it.get())).into();
        datum(value, &Type::Mixed, &Declared { sql_type: own.clone(), ..*to }, context, env)
    };
    let members = || serde_json::from_str::<BTreeMap<String, &RawValue>>(value).map_err(malformed);
    match &to.sql_type {
        Type::Array(element) if value.starts_with('[') && value.ends_with(']') => {
            serde_json::from_str::<Vec<&RawValue>>(value)
                .map_err(malformed)?
                .into_iter()
                .map(|it| member(Some(it), element))
                .collect()
        }
        Type::Array(element) if **element == Type::Mixed => Ok(Datum::List(vec![value.into()])),
        Type::Record(fields) if !mixed::is_string(value) => {
            let members = members()?;
            fields.iter().map(|(name, own)| member(members.get(name).copied(), own)).collect()
        }
        Type::Map(own) => members()?
            .into_iter()
            .map(|(key, it)| Ok(Datum::List(vec![key.into(), member(Some(it), own)?])))
            .collect(),
        _ => from_text(mixed::text(value), &Type::Text, to, context, env),
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "casts round, and the range is checked"
)]
fn from_number(
    value: &Datum<'_>,
    from: &Type,
    to: &Declared,
    env: &Environment,
) -> Result<Datum<'static>> {
    let target = &to.sql_type;
    let exact = || match value {
        Datum::Int(it) => Ok(Numeric::from(*it)),
        Datum::Float(it) => text::float(*it, *from == Type::Real).parse(),
        other => Ok(other.numeric().clone()),
    };
    Ok(match (value, target) {
        (Datum::Int(it), Type::Boolean) => (*it != 0).into(),
        (Datum::Numeric(it), _) if target.is_integer() && !it.is_finite() => {
            return Err(Error::new(
                "0A000",
                format!(
                    "cannot convert {} to {target}",
                    if it.is_nan() { "NaN" } else { "infinity" }
                ),
            ));
        }
        _ if target.is_integer() => {
            let integer = match value {
                Datum::Int(it) => Some(*it),
                Datum::Float(it) => {
                    i64::try_from(it.round_ties_even() as i128).ok().filter(|_| !it.is_nan())
                }
                other => other.numeric().to_i64(),
            };
            integer
                .filter(|it| column::range(target).contains(it))
                .ok_or_else(|| out_of_range(target))?
                .into()
        }
        (Datum::Int(it), Type::Real) => f64::from(*it as f32).into(),
        (Datum::Int(it), Type::Double) => (*it as f64).into(),
        (Datum::Float(it), Type::Real) => f64::from(column::real(*it)?).into(),
        (Datum::Float(it), Type::Double) => (*it).into(),
        (Datum::Numeric(it), Type::Double)
            if let float = it.to_f64()
                && (float.is_normal() || it.is_zero()) =>
        {
            float.into()
        }
        (Datum::Numeric(it), Type::Real | Type::Double) => {
            text::parse_float(target, &it.to_string())?.into()
        }
        (_, Type::Decimal(..) | Type::Numeric) => fit(exact()?, to)?.into(),
        (_, Type::Date | Type::Timestamp | Type::TimestampTz) => {
            // The range is that of PostgreSQL's timestamps, as far as 64 bits hold it.
            let (unit, own) = if *target == Type::Date {
                (time::DAY_US, &Type::Timestamp)
            } else {
                (time::SECOND_US, target)
            };
            let micros = exact()?.mul(&unit.into())?.to_i64();
            let micros = micros.filter(|it| (-2_440_588 * time::DAY_US..i64::MAX).contains(it));
            time::cast(
                &micros
                    .ok_or_else(|| Error::new("22008", format!("{target} out of range")))?
                    .into(),
                own,
                to,
                env,
            )?
        }
        _ => return Err(impossible(from, target)),
    })
}

/// Converts a number, a tensor, or nested arrays of them. Casting the result to the type is left to the caller.
fn to_tensor<'a>(
    value: &'a Datum<'_>,
    from: &Type,
    to: TensorType,
    env: &Environment,
) -> Result<Tensor<'a>> {
    if let Datum::Bytes(bytes) = value {
        return Ok(Tensor::decode(bytes)?);
    }
    let (mut level, mut shape) = (vec![value], Vec::new());
    while let Some(Datum::List(first)) = level.first().copied() {
        if level.iter().any(|it| it.is_null() || it.list().len() != first.len()) {
            return Err(Error::new("22000", "the rows of a tensor must have the same length"));
        }
        shape.push(first.len());
        level = level.into_iter().flat_map(Datum::list).collect();
    }
    if level.iter().any(|it| it.is_null()) {
        return Err(Error::new("22004", "array must not contain nulls"));
    }
    let element = match leaf(from) {
        Type::Boolean => Element::Bool,
        Type::SmallInt => Element::I16,
        Type::Integer => Element::I32,
        Type::BigInt => Element::I64,
        Type::Real => Element::F32,
        Type::Double => Element::F64,
        other => {
            // The text of any other value has all of its digits.
            let texts: Vec<_> = level.iter().map(|it| text::to_string(other, it, env)).collect();
            let element = to.element().or(if let Type::Tensor(it) = other {
                it.element()
            } else {
                Some(Element::F64)
            });
            let all =
                Tensor::parse(&format!("[{}]", texts.join(",")), TensorType::new(element, None)?)?;
            shape.extend(&all.shape()[1..]);
            return Ok(Tensor::new(all.element(), shape, all.data().to_vec())?);
        }
    };
    let numbers = level.into_iter().map(|it| match it {
        Datum::Bool(it) => Number::Integer((*it).into()),
        Datum::Int(it) => Number::Integer((*it).into()),
        other => Number::Float(other.float()),
    });
    Ok(Tensor::collect(element, shape, numbers.map(Ok))?)
}

/// Converts the part of a tensor that has these axes and starts at an element.
fn from_tensor(
    tensor: &Tensor<'_>,
    shape: &[usize],
    start: usize,
    to: &Declared,
    env: &Environment,
) -> Result<Datum<'static>> {
    match (shape, &to.sql_type) {
        ([length, inner @ ..], Type::Array(element)) => {
            let (element, stride) = (
                Declared { sql_type: (**element).clone(), ..*to },
                inner.iter().product::<usize>(),
            );
            (0..*length)
                .map(|it| from_tensor(tensor, inner, start + it * stride, &element, env))
                .collect()
        }
        ([], Type::Boolean) => Ok((tensor.get(start).float() != 0.0).into()),
        ([], target) if target.is_number() => match tensor.get(start) {
            Number::Integer(it) => {
                from_number(&Numeric::new(it, 0).into(), &Type::Numeric, to, env)
            }
            Number::Float(it) => from_number(&it.into(), &Type::Double, to, env),
        },
        _ => Err(Error::new(
            "22000",
            "a tensor can only be cast to as many nested arrays as it has axes",
        )),
    }
}

fn is_temporal(sql_type: &Type) -> bool {
    matches!(sql_type.category(), Category::DateTime | Category::Timespan)
}

fn impossible(from: &Type, to: &Type) -> Error {
    Error::new("42846", format!("cannot cast type {from} to {to}"))
}
