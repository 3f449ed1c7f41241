//! Reads the names of types in casts and definitions.

use pyralog_tensor::TensorType;
use pyralog_values::limits::DECIMAL_DIGITS_MAX;
use pyralog_values::time::IntervalFields;
use pyralog_values::{Declared, Error, Modifier, Result, Type};

use crate::ast::{ArrayElemTypeDef, DataType};
use crate::limits::{CHAR_LENGTH_MAX, VARCHAR_LENGTH_MAX};

/// The other names of types, each with its name in `pg_type`.
const ALIASES: [(&str, &str); 14] = [
    ("boolean", "bool"),
    ("smallint,tinyint", "int2"),
    ("integer,int", "int4"),
    ("bigint", "int8"),
    ("real", "float4"),
    ("double precision,double,float", "float8"),
    ("decimal,dec", "numeric"),
    ("string", "text"),
    ("character varying,char varying,nvarchar", "varchar"),
    ("blob", "bytea"),
    ("time without time zone", "time"),
    ("timestamp without time zone,datetime", "timestamp"),
    ("timestamp with time zone", "timestamptz"),
    ("\"char\"", "char"),
];

/// Returns the type with a name.
///
/// # Errors
/// Fails if there is no such type, or if its length or precision is invalid.
pub fn declared_type(written: &DataType) -> Result<Declared> {
    match written {
        DataType::Array(
            ArrayElemTypeDef::SquareBracket(element, _) | ArrayElemTypeDef::AngleBracket(element),
        ) => declared_type(element).map(|it| Declared { sql_type: it.sql_type.array(), ..it }),
        DataType::Struct(fields, _) if !fields.is_empty() => {
            let fields = fields.iter().enumerate().map(|(position, it)| {
                let name = it
                    .field_name
                    .as_ref()
                    .map_or_else(|| format!("f{}", position + 1), |it| it.value.clone());
                Ok((name, declared_type(&it.field_type)?.sql_type))
            });
            Ok(Type::Record(fields.collect::<Result<_>>()?).into())
        }
        DataType::Interval { fields, precision } => {
            let places = precision.and_then(|it| u8::try_from(it).ok()).filter(|it| *it < 6);
            let fields = fields.as_ref().and_then(|it| interval_fields(&it.to_string()));
            let modifier = if fields.is_some() || places.is_some() {
                Modifier::Interval(fields, places)
            } else {
                Modifier::None
            };
            Ok(Declared { sql_type: Type::Interval, modifier })
        }
        _ => scalar_type(&written.to_string().to_lowercase()),
    }
}

fn scalar_type(text: &str) -> Result<Declared> {
    let text = text.strip_prefix("pg_catalog.").or(text.strip_prefix("public.")).unwrap_or(text);
    if let Some(tensor) = TensorType::parse(text) {
        return Ok(Type::Tensor(tensor?).into());
    }
    let (before, rest) = text.split_once('(').unwrap_or((text, ")"));
    let (numbers, after) = rest.split_once(')').unwrap_or_default();
    let invalid =
        |reason: String| Error::new("22023", format!("the type {text} is invalid: {reason}"));
    let numbers = numbers.split(',').filter(|it| !it.is_empty()).map(|it| it.trim().parse::<i64>());
    let numbers = numbers
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| invalid("it takes only integers".to_owned()))?;
    let length = |max: u32| {
        u32::try_from(numbers[0])
            .ok()
            .filter(|it| (1..=max).contains(it))
            .ok_or_else(|| invalid(format!("the length must be 1 to {max}")))
    };
    let written = format!("{before}{after}");
    let name = ALIASES
        .iter()
        .find(|it| it.0.split(',').any(|it| it == written))
        .map_or(written.trim_matches('"'), |it| it.1);
    let known = name
        .strip_prefix('_')
        .map_or_else(|| Type::named(name), |it| Type::named(it).map(Type::array));
    let sql_type = match (&*written, known, &numbers[..]) {
        ("char" | "character", _, []) => Type::Char(1),
        ("char" | "character" | "bpchar", _, [_]) => Type::Char(length(CHAR_LENGTH_MAX)?),
        ("float", _, [1..=24]) => Type::Real,
        ("float", _, [25..=53]) => Type::Double,
        (_, Some(Type::Varchar(_)), [_]) => Type::Varchar(Some(length(VARCHAR_LENGTH_MAX)?)),
        (_, Some(Type::Numeric), [precision, scale @ ..]) if scale.len() < 2 => {
            let digits = u16::try_from(*precision)
                .ok()
                .zip(i16::try_from(scale.first().copied().unwrap_or(0)).ok());
            let Some((precision @ 1..=1000, scale @ -1000..=1000)) = digits else {
                return Err(invalid("a numeric has 1 to 1000 digits".to_owned()));
            };
            match (u8::try_from(precision), u8::try_from(scale)) {
                (Ok(precision @ ..=DECIMAL_DIGITS_MAX), Ok(scale)) if scale <= precision => {
                    Type::Decimal(precision, scale)
                }
                _ => {
                    return Ok(Declared {
                        sql_type: Type::Numeric,
                        modifier: Modifier::Digits(precision, scale),
                    });
                }
            }
        }
        (
            _,
            Some(sql_type @ (Type::Time | Type::Timestamp | Type::TimestampTz)),
            [places @ (0..)],
        ) => {
            let modifier = u8::try_from(*places)
                .ok()
                .filter(|it| *it < 6)
                .map_or(Modifier::None, Modifier::Seconds);
            return Ok(Declared { sql_type, modifier });
        }
        (_, Some(sql_type), []) => sql_type,
        (_, Some(_), _) => {
            return Err(Error::new("42601", format!("the type {written} takes no such modifier")));
        }
        (_, None, _) => return Err(Error::new("42704", format!("there is no type {written}"))),
    };
    Ok(sql_type.into())
}

/// Returns the fields of an interval, such as `DAY TO SECOND`.
pub(crate) fn interval_fields(written: &str) -> Option<IntervalFields> {
    Some(
        match &*written.to_uppercase().replace("S ", " ").trim_end_matches('S').replace(" TO ", "-")
        {
            "YEAR" => IntervalFields::Year,
            "MONTH" => IntervalFields::Month,
            "DAY" => IntervalFields::Day,
            "HOUR" => IntervalFields::Hour,
            "MINUTE" => IntervalFields::Minute,
            "SECOND" => IntervalFields::Second,
            "YEAR-MONTH" => IntervalFields::YearToMonth,
            "DAY-HOUR" => IntervalFields::DayToHour,
            "DAY-MINUTE" => IntervalFields::DayToMinute,
            "DAY-SECOND" => IntervalFields::DayToSecond,
            "HOUR-MINUTE" => IntervalFields::HourToMinute,
            "HOUR-SECOND" => IntervalFields::HourToSecond,
            "MINUTE-SECOND" => IntervalFields::MinuteToSecond,
            _ => return None,
        },
    )
}
