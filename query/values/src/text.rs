//! The text forms of values, which the input and output functions of `PostgreSQL` define.

pub(crate) mod lists;

use std::borrow::Cow;
use std::fmt::Write as _;
use std::num::IntErrorKind;

use pyralog_documents::{Jsonb, check_json, check_xml};
use pyralog_tensor::Tensor;

use crate::cast::{self, Context};
use crate::{
    Datum, Declared, Environment, Error, Modifier, Result, Type, column, json, mixed, time,
};

/// Reads a value. Its length and scale are enforced as in an assignment.
///
/// # Errors
/// Fails if the text is not a value of the type.
pub fn parse<'a>(sql_type: &Type, text: &'a str, env: &Environment) -> Result<Datum<'a>> {
    read(&sql_type.clone().into(), text, Context::Assignment, env)
}

/// Returns the text of a value. That of null is empty.
#[must_use]
pub fn to_string(sql_type: &Type, datum: &Datum<'_>, env: &Environment) -> String {
    let mut text = String::new();
    write(sql_type, datum, env, &mut text);
    text
}

/// Appends the text of a value. That of null is empty.
pub fn write(sql_type: &Type, datum: &Datum<'_>, env: &Environment, out: &mut String) {
    match (sql_type, datum) {
        (_, Datum::Null) => {}
        (_, Datum::Bool(it)) => out.push(if *it { 't' } else { 'f' }),
        (Type::SmallInt | Type::Integer | Type::BigInt | Type::Oid(_), Datum::Int(it)) => {
            _ = write!(out, "{it}");
        }
        (_, Datum::Int(_) | Datum::Interval(_)) => time::write(sql_type, datum, env, out),
        (_, Datum::Float(it)) => write_float(*it, *sql_type == Type::Real, out),
        (_, Datum::Numeric(it)) => _ = write!(out, "{it}"),
        (Type::Mixed, Datum::Text(it)) => out.push_str(mixed::text(it)),
        (Type::Char(length), Datum::Text(it)) => {
            out.push_str(it);
            out.extend(std::iter::repeat_n(
                ' ',
                (*length as usize).saturating_sub(it.chars().count()),
            ));
        }
        (_, Datum::Text(it)) => out.push_str(it),
        (Type::Tensor(_), Datum::Bytes(it)) => match Tensor::decode(it) {
            Ok(tensor) => _ = write!(out, "{tensor}"),
            Err(_) => out.push_str("\"corrupt\""),
        },
        (_, Datum::Bytes(it)) => {
            out.push_str("\\x");
            write_hex(it, out);
        }
        (Type::Map(_), _) => json::write(sql_type, datum, env, json::Style::Result, out),
        (_, Datum::List(items)) => lists::write(sql_type, items, env, out),
    }
}

/// Returns the shortest text that identifies a `real` or a `double precision`.
#[must_use]
pub fn float(value: f64, is_real: bool) -> String {
    let mut text = String::new();
    write_float(value, is_real, &mut text);
    text
}

/// Appends two hexadecimal digits for each byte.
pub fn write_hex(bytes: &[u8], out: &mut String) {
    out.extend(
        bytes
            .iter()
            .flat_map(|it| [it >> 4, it & 15])
            .map(|it| char::from(b"0123456789abcdef"[usize::from(it)])),
    );
}

/// Returns the canonical text of a UUID.
#[must_use]
pub fn uuid(value: u128) -> String {
    let hex = format!("{value:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Reads a value of a declared type. An explicit cast truncates a string that is too long.
pub(crate) fn read<'a>(
    to: &Declared,
    text: &'a str,
    context: Context,
    env: &Environment,
) -> Result<Datum<'a>> {
    let sql_type = &to.sql_type;
    let malformed = || invalid(sql_type, text);
    Ok(match sql_type {
        Type::Boolean => parse_boolean(text).ok_or_else(malformed)?.into(),
        Type::SmallInt | Type::Integer | Type::BigInt | Type::Oid(_) => {
            parse_integer(sql_type, text)?.into()
        }
        Type::Real | Type::Double => parse_float(sql_type, text)?.into(),
        Type::Decimal(..) | Type::Numeric => cast::fit(text.parse()?, to)?.into(),
        Type::Unknown
        | Type::Text
        | Type::Varchar(None)
        | Type::Bpchar
        | Type::Name
        | Type::TimestampText => text.into(),
        Type::Char(0) => text.trim_end_matches(' ').into(),
        Type::Char(length) => limit(text, *length, sql_type, context)?.trim_end_matches(' ').into(),
        Type::Varchar(Some(length)) => limit(text, *length, sql_type, context)?.into(),
        Type::Letter => match unescape(text).as_deref() {
            Some(&[byte]) => letter(byte),
            _ => letter(text.bytes().next().unwrap_or(0)),
        },
        Type::Bytea => text
            .strip_prefix("\\x")
            .map_or_else(|| unescape(text).ok_or_else(malformed), parse_hex)?
            .into(),
        Type::Date
        | Type::Time
        | Type::Timestamp
        | Type::TimestampTz
        | Type::Nanoseconds { .. }
        | Type::Interval => time::parse(to, text, env)?,
        Type::Uuid => uuid(parse_uuid(text).ok_or_else(malformed)?).into(),
        Type::Json => check_json(text).map(|()| text)?.into(),
        Type::Jsonb => Jsonb::parse(text)?.to_text()?.into(),
        Type::Xml => {
            check_xml(text).map(|()| text).map_err(|it| Error::new("2200N", it.to_string()))?.into()
        }
        Type::Tensor(it) => cast::encode(&Tensor::parse(text, *it)?),
        Type::Mixed => mixed::of_string(text).into(),
        Type::Map(_) => cast::datum(Cow::from(trim(text)).into(), &Type::Mixed, to, context, env)?,
        Type::Array(element) => lists::read_array(
            &Declared { sql_type: (**element).clone(), ..*to },
            text,
            context,
            env,
        )?,
        Type::CatalogVector(element) => text
            .split_ascii_whitespace()
            .map(|it| parse(element, it, env))
            .collect::<Result<_>>()?,
        Type::Record(fields) => {
            let texts = lists::split_record(text).filter(|it| it.len() == fields.len().max(1));
            let texts = texts.ok_or_else(|| {
                Error::new("22P02", format!("malformed record literal: \"{text:.200}\""))
            })?;
            let field = |((_, own), text): (&(String, Type), Option<String>)| {
                let own = Declared { sql_type: own.clone(), modifier: Modifier::None };
                text.map_or(Ok(Datum::Null), |it| {
                    read(&own, &it, context, env).map(Datum::into_owned)
                })
            };
            fields.iter().zip(texts).map(field).collect::<Result<_>>()?
        }
    })
}

/// Removes the characters that C's `isspace` accepts from both ends.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(is_space)
}

pub(crate) fn invalid(sql_type: &Type, text: &str) -> Error {
    Error::new("22P02", format!("invalid input syntax for type {sql_type}: \"{text:.200}\""))
}

/// Returns the `"char"` that is a byte.
pub(crate) fn letter(byte: u8) -> Datum<'static> {
    match byte {
        0 => "".into(),
        1..128 => char::from(byte).to_string().into(),
        _ => format!("\\{byte:o}").into(),
    }
}

/// Reads the escape format of a `bytea`.
pub(crate) fn unescape(text: &str) -> Option<Vec<u8>> {
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    loop {
        let (byte, after) = match rest {
            [] => return Some(bytes),
            [b'\\', b'\\', after @ ..] => (b'\\', after),
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', after @ ..] => {
                ((a & 7) << 6 | (b & 7) << 3 | c & 7, after)
            }
            [b'\\', ..] => return None,
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

/// Reads 32 digits, which may have braces around them and a hyphen after any group of four.
pub(crate) fn parse_uuid(text: &str) -> Option<u128> {
    let inner = text.strip_prefix('{').map_or(Some(text), |it| it.strip_suffix('}'))?;
    let is_group = |it: &str| {
        !it.is_empty() && it.len().is_multiple_of(4) && it.bytes().all(|it| it.is_ascii_hexdigit())
    };
    let digits = inner.replace('-', "");
    u128::from_str_radix(&digits, 16)
        .ok()
        .filter(|_| digits.len() == 32 && inner.split('-').all(is_group))
}

pub(crate) fn parse_float(sql_type: &Type, text: &str) -> Result<f64> {
    let trimmed = trim(text);
    let float = if *sql_type == Type::Real {
        trimmed.parse::<f32>().map(f64::from)
    } else {
        trimmed.parse()
    };
    let float = float.map_err(|_| invalid(sql_type, text))?;
    let mantissa = || trimmed.split(['e', 'E']).next().unwrap_or_default();
    if (float.is_infinite() || float == 0.0) && mantissa().contains(|it| matches!(it, '1'..='9')) {
        return Err(Error::new(
            "22003",
            format!("\"{text:.200}\" is out of range for type {sql_type}"),
        ));
    }
    Ok(column::canonical(float))
}

fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t'..='\r')
}

fn parse_boolean(text: &str) -> Option<bool> {
    let text = trim(text);
    let abbreviates =
        |word: &str| word.get(..text.len()).is_some_and(|it| it.eq_ignore_ascii_case(text));
    let (is_true, is_false) = (
        ["true", "yes", "on", "1"].into_iter().any(abbreviates),
        ["false", "no", "off", "0"].into_iter().any(abbreviates),
    );
    (is_true != is_false).then_some(is_true)
}

fn parse_integer(sql_type: &Type, text: &str) -> Result<i64> {
    let is_oid = matches!(sql_type, Type::Oid(_));
    match trim(text).parse::<i64>() {
        Ok(it) if is_oid && (i32::MIN.into()..=u32::MAX.into()).contains(&it) => {
            Ok(it & 0xffff_ffff)
        }
        Ok(it) if !is_oid && column::range(sql_type).contains(&it) => Ok(it),
        Err(it) if !matches!(it.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow) => {
            Err(invalid(sql_type, text))
        }
        _ => Err(Error::new(
            "22003",
            format!("value \"{text:.200}\" is out of range for type {sql_type}"),
        )),
    }
}

fn parse_hex(text: &str) -> Result<Vec<u8>> {
    let (mut characters, mut bytes) = (text.chars(), Vec::with_capacity(text.len() / 2));
    let digit = |it: char| {
        let digit = it.to_digit(16).map(|it| it.to_le_bytes()[0]);
        digit.ok_or_else(|| Error::new("22023", format!("invalid hexadecimal digit: \"{it}\"")))
    };
    while let Some(high) = characters.find(|it| !it.is_ascii_whitespace()) {
        let high = digit(high)?;
        let low = characters
            .next()
            .ok_or_else(|| Error::new("22023", "invalid hexadecimal data: odd number of digits"))?;
        bytes.push(high << 4 | digit(low)?);
    }
    Ok(bytes)
}

/// Truncates text to a number of characters. Only an explicit cast may drop other characters than blanks.
fn limit<'a>(text: &'a str, length: u32, sql_type: &Type, context: Context) -> Result<&'a str> {
    let end =
        if text.len() <= length as usize { None } else { text.char_indices().nth(length as usize) };
    let (kept, rest) = text.split_at(end.map_or(text.len(), |it| it.0));
    if context != Context::Explicit && rest.bytes().any(|it| it != b' ') {
        return Err(Error::new("22001", format!("value too long for type {sql_type:#}")));
    }
    Ok(kept)
}

/// Uses an exponent for a number that is small, or that has more digits before the point than the type guarantees.
#[expect(clippy::cast_possible_truncation, reason = "the value is a `real`")]
fn write_float(value: f64, is_real: bool, out: &mut String) {
    let (real, start) = (value as f32, out.len());
    let is_plain = value == 0.0
        || if is_real {
            (1e-4..1e6).contains(&real.abs())
        } else {
            (1e-4..1e15).contains(&value.abs())
        };
    _ = match (is_plain, is_real) {
        _ if value.is_nan() => out.write_str("NaN"),
        _ if value.is_infinite() => {
            out.write_str(if value < 0.0 { "-Infinity" } else { "Infinity" })
        }
        (true, true) => write!(out, "{real}"),
        (true, false) => write!(out, "{value}"),
        (false, true) => write!(out, "{real:e}"),
        (false, false) => write!(out, "{value:e}"),
    };
    if let Some(at) = out[start..].find('e').map(|it| start + it + 1)
        && let Ok(exponent) = out[at..].parse::<i32>()
    {
        out.truncate(at);
        _ = write!(out, "{exponent:+03}");
    }
}
