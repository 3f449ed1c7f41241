//! The types of columns, and the conversion of values that are assigned to them, which follows `PostgreSQL`.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use datafusion::sql::sqlparser::ast::DataType as SqlType;
use pyralog_engine::failure::Failure;
use pyralog_engine::padded::{self, TYPE_KEY};
use pyralog_engine::parse_bytea;
use pyralog_engine::tensors;
use pyralog_tensor::TensorType;
use serde::{Deserialize, Deserializer, Serialize};

use crate::error::{Result, fail, unsupported};
use crate::limits::{CHAR_LENGTH_MAX, NUMERIC_DIGITS_MAX, WIDE_NUMERIC_DIGITS, WIDE_NUMERIC_SCALE};
use crate::scalar::tensor::{list_item, source_type};
use crate::uuid;

const _: () = assert!(WIDE_NUMERIC_SCALE == padded::NUMBER_SCALE);

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants are the SQL types of the same names")]
pub enum ColumnType {
    Boolean,
    SmallInt,
    Integer,
    BigInt,
    Real,
    Double,
    /// A decimal with this precision and scale.
    Numeric(u8, i8),
    /// A decimal whose values have their own scales, as [`padded`] values. It rejects a value that it would have to round.
    #[serde(rename = "PaddedNumeric")]
    PlainNumeric,
    Text,
    /// Text of at most this many characters.
    Varchar(u32),
    /// Text that is shown with blanks up to this length, or with any length if it is 0. A value never ends with a blank, so
    /// comparisons, keys and functions ignore the padding.
    Char(u32),
    Bytea,
    Date,
    Time,
    Timestamp,
    TimestampTz,
    Interval,
    Uuid,
    Json,
    Jsonb,
    Xml,
    /// A time whose seconds are rounded to fewer than six decimal places. Expressions have its [`Self::unrounded`] type.
    Rounded(TimeType, u8),
    /// A vector or a tensor.
    Tensor(TensorType),
}

/// The types that can declare the precision of their seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants are the SQL types of the same names")]
pub enum TimeType {
    Time,
    Timestamp,
    TimestampTz,
    Interval,
}

/// The types without modifiers. The first name is the one that is shown, and the last is the one in `pg_type`.
const NAMES: [(ColumnType, &[&str]); 18] = [
    (ColumnType::Boolean, &["boolean", "bool"]),
    (ColumnType::SmallInt, &["smallint", "smallserial", "tinyint", "int2"]),
    (ColumnType::Integer, &["integer", "int", "serial", "int4"]),
    (ColumnType::BigInt, &["bigint", "bigserial", "int8"]),
    (ColumnType::Real, &["real", "float4"]),
    (ColumnType::Double, &["double precision", "double", "float", "float8"]),
    (ColumnType::PlainNumeric, &["numeric", "decimal", "numeric"]),
    (ColumnType::Text, &["text", "string", "text"]),
    (ColumnType::Bytea, &["bytea", "blob", "bytea"]),
    (ColumnType::Date, &["date"]),
    (ColumnType::Time, &["time without time zone", "time"]),
    (ColumnType::Timestamp, &["timestamp without time zone", "datetime", "timestamp"]),
    (ColumnType::TimestampTz, &["timestamp with time zone", "timestamptz"]),
    (ColumnType::Interval, &["interval"]),
    (ColumnType::Uuid, &["uuid"]),
    (ColumnType::Json, &["json"]),
    (ColumnType::Jsonb, &["jsonb"]),
    (ColumnType::Xml, &["xml"]),
];

impl fmt::Display for ColumnType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            &Self::WIDE_NUMERIC => formatter.write_str("numeric"),
            Self::Numeric(precision, scale) => write!(formatter, "numeric({precision},{scale})"),
            &Self::UNLIMITED_VARCHAR => formatter.write_str("character varying"),
            Self::Varchar(length) => write!(formatter, "character varying({length})"),
            Self::Char(0) => formatter.write_str("character"),
            Self::Char(length) => write!(formatter, "character({length})"),
            Self::Tensor(tensor_type) => tensor_type.fmt(formatter),
            Self::Rounded(_, places) => {
                let name = self.unrounded().to_string();
                let (first, rest) = name.split_at(name.find(' ').unwrap_or(name.len()));
                write!(formatter, "{first}({places}){rest}")
            }
            _ => formatter
                .write_str(NAMES.iter().find(|(it, _)| it == self).map_or("", |it| it.1[0])),
        }
    }
}

impl ColumnType {
    /// `varchar` without a length.
    pub(crate) const UNLIMITED_VARCHAR: Self = Self::Varchar(u32::MAX);
    /// The type in which values of [`Self::PlainNumeric`] are compared. No column has it.
    pub(crate) const WIDE_NUMERIC: Self = Self::Numeric(WIDE_NUMERIC_DIGITS, WIDE_NUMERIC_SCALE);
    /// The `numeric` that holds every `bigint`.
    pub(crate) const BIGINT_NUMERIC: Self = Self::Numeric(19, 0);

    pub(crate) fn from_sql(sql: &SqlType) -> Result<Self> {
        let text = sql.to_string().to_lowercase();
        if let Some(tensor_type) = TensorType::parse(&text) {
            return Ok(Self::Tensor(tensor_type?));
        }
        let (before, rest) = text.split_once('(').unwrap_or((&text, ")"));
        let (modifiers, after) = rest.split_once(')').unwrap_or_default();
        let modifiers: Vec<u32> =
            modifiers.split(',').map_while(|it| it.trim().parse().ok()).collect();
        let numeric =
            |precision: u32, scale: u32| match (u8::try_from(precision), i8::try_from(scale)) {
                (Ok(digits @ 1..=NUMERIC_DIGITS_MAX), Ok(places)) if scale <= precision => {
                    Ok(Self::Numeric(digits, places))
                }
                _ => Err(fail(
                    "22023",
                    format!("{text} is invalid: a numeric has 1 to {NUMERIC_DIGITS_MAX} digits"),
                )),
            };
        match (&*format!("{before}{after}"), &modifiers[..]) {
            ("numeric" | "decimal", [precision]) => numeric(*precision, 0),
            ("numeric" | "decimal", [precision, scale]) => numeric(*precision, *scale),
            ("char" | "character", []) => Ok(Self::Char(1)),
            ("char" | "character", [length @ 1..=CHAR_LENGTH_MAX]) => Ok(Self::Char(*length)),
            ("char" | "character", _) => Err(fail(
                "22023",
                format!("{text} is invalid: the length must be 1 to {CHAR_LENGTH_MAX}"),
            )),
            ("varchar" | "character varying", []) => Ok(Self::UNLIMITED_VARCHAR),
            ("varchar" | "character varying", [length]) => Ok(Self::Varchar(*length)),
            ("float", [..=f32::MANTISSA_DIGITS]) => Ok(Self::Real),
            (name, _) => {
                let known = NAMES.iter().find(|(_, names)| names.contains(&name));
                let known = known.ok_or_else(|| unsupported(format!("the column type {text}")))?.0;
                Ok(modifiers.first().and_then(|places| known.rounded(*places)).unwrap_or(known))
            }
        }
    }

    /// Returns the name that the type has in `pg_type`.
    #[must_use]
    pub fn internal_name(self) -> &'static str {
        match self.unrounded() {
            Self::Numeric(..) => "numeric",
            Self::Varchar(_) => "varchar",
            Self::Char(_) => "bpchar",
            Self::Tensor(tensor_type) => tensor_type.name(),
            other => {
                NAMES.iter().find(|it| it.0 == other).and_then(|it| it.1.last()).unwrap_or(&"")
            }
        }
    }

    /// Returns the type of times with this many decimal places, if that is fewer than this type has.
    pub(crate) fn rounded(self, places: u32) -> Option<Self> {
        let time_type = match self {
            Self::Time => TimeType::Time,
            Self::Timestamp => TimeType::Timestamp,
            Self::TimestampTz => TimeType::TimestampTz,
            Self::Interval => TimeType::Interval,
            _ => return None,
        };
        Some(Self::Rounded(time_type, u8::try_from(places).ok().filter(|it| *it < 6)?))
    }

    /// Returns the type without a precision of its seconds.
    #[must_use]
    pub fn unrounded(self) -> Self {
        match self {
            Self::Rounded(TimeType::Time, _) => Self::Time,
            Self::Rounded(TimeType::Timestamp, _) => Self::Timestamp,
            Self::Rounded(TimeType::TimestampTz, _) => Self::TimestampTz,
            Self::Rounded(TimeType::Interval, _) => Self::Interval,
            other => other,
        }
    }

    /// Returns the type for a column of a query result.
    pub(crate) fn of_field(field: &Field) -> Result<Self> {
        match field.data_type() {
            _ if field.metadata().get(TYPE_KEY) == Self::Uuid.tag().as_ref() => Ok(Self::Uuid),
            _ if let Some(length @ 1..) = padded::char_length(field) => Ok(Self::Char(length)),
            other if padded::is_padded(other) && padded::value_type(other).is_string() => {
                let failure = unsupported(format!(
                    "the column `{}`, whose values have several lengths,",
                    field.name()
                ));
                Err(failure.hint("cast it to text or to char(n)"))
            }
            _ if crate::json::is_json(field) => Ok(Self::Json),
            &crate::json::JSONB => Ok(Self::Jsonb),
            &uuid::IN_FILE => Ok(Self::Uuid),
            // A computed value has no declared scale, to which later values would be rounded.
            other
                if other.is_decimal()
                    && field.metadata().get(TYPE_KEY) != Self::of_values(other)?.tag().as_ref() =>
            {
                Ok(Self::PlainNumeric)
            }
            other => Self::from_arrow(other).map_err(|failure| match other {
                DataType::Map(..) | DataType::Struct(_) => {
                    unsupported(format!("the nested column `{}` in a table", field.name()))
                        .hint("convert it with to_json, or omit it with SELECT * EXCLUDE (…)")
                }
                _ => failure,
            }),
        }
    }

    /// Returns the type of a column that stores values of an Arrow type.
    ///
    /// # Errors
    /// Fails if no column can store them.
    pub fn from_arrow(data_type: &DataType) -> Result<Self> {
        Ok(match Self::of_values(data_type)? {
            Self::Numeric(precision, _) if precision > NUMERIC_DIGITS_MAX => Self::PlainNumeric,
            other => other,
        })
    }

    /// Returns the type of an expression. A numeric can have more digits than a column.
    pub(crate) fn of_values(data_type: &DataType) -> Result<Self> {
        Ok(match data_type {
            DataType::Boolean => Self::Boolean,
            DataType::Int8 | DataType::Int16 => Self::SmallInt,
            DataType::Int32 => Self::Integer,
            DataType::Float32 => Self::Real,
            DataType::Float64 => Self::Double,
            other if let Some(tensor_type) = tensors::type_of(other) => Self::Tensor(tensor_type),
            other if padded::is_padded(other) => match padded::value_type(other) {
                &padded::NUMBER => Self::PlainNumeric,
                _ => Self::Char(0),
            },
            DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => {
                Self::Numeric(*precision, *scale)
            }
            DataType::Date32 | DataType::Date64 => Self::Date,
            DataType::Time32(_) | DataType::Time64(_) => Self::Time,
            DataType::Timestamp(_, None) => Self::Timestamp,
            DataType::Timestamp(_, Some(_)) => Self::TimestampTz,
            DataType::Interval(_) | DataType::Duration(_) => Self::Interval,
            DataType::Dictionary(_, values) => Self::of_values(values)?,
            other if other.is_integer() => Self::BigInt,
            other if other.is_binary() => Self::Bytea,
            other if other.is_string() || other.is_null() => Self::Text,
            other => return Err(unsupported(format!("a column of type {other}"))),
        })
    }

    pub(crate) fn arrow(self, time_zone: &Arc<str>) -> DataType {
        match self {
            Self::Boolean => DataType::Boolean,
            Self::SmallInt => DataType::Int16,
            Self::Integer => DataType::Int32,
            Self::BigInt => DataType::Int64,
            Self::Real => DataType::Float32,
            Self::Double => DataType::Float64,
            Self::Numeric(precision @ ..=NUMERIC_DIGITS_MAX, scale) => {
                DataType::Decimal128(precision, scale)
            }
            Self::Numeric(precision, scale) => DataType::Decimal256(precision, scale),
            Self::PlainNumeric => padded::padded_type(padded::NUMBER),
            Self::Text | Self::Varchar(_) | Self::Char(_) | Self::Uuid | Self::Json | Self::Xml => {
                DataType::Utf8
            }
            Self::Jsonb => crate::json::JSONB,
            Self::Bytea => DataType::Binary,
            Self::Date => DataType::Date32,
            Self::Time => DataType::Time64(TimeUnit::Microsecond),
            Self::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::TimestampTz => {
                DataType::Timestamp(TimeUnit::Microsecond, Some(Arc::clone(time_zone)))
            }
            Self::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
            Self::Rounded(..) => self.unrounded().arrow(time_zone),
            Self::Tensor(tensor_type) => tensors::arrow_type(tensor_type),
        }
    }

    pub(crate) fn field(self, name: &str, time_zone: &Arc<str>) -> Field {
        let tag = self.tag().map(|tag| (TYPE_KEY.to_owned(), tag));
        Field::new(name, self.arrow(time_zone), true).with_metadata(tag.into_iter().collect())
    }

    /// Returns the numeric with these digits before and after the point, or else [`Self::PlainNumeric`].
    pub(crate) fn numeric(whole: i32, scale: i32) -> Self {
        match (u8::try_from(whole + scale), i8::try_from(scale)) {
            (Ok(WIDE_NUMERIC_DIGITS), Ok(WIDE_NUMERIC_SCALE)) => Self::PlainNumeric,
            (Ok(precision @ ..=WIDE_NUMERIC_DIGITS), Ok(scale)) => Self::Numeric(precision, scale),
            _ => Self::PlainNumeric,
        }
    }

    /// Returns the precision and scale of an integer or numeric type.
    pub(crate) fn digits(self) -> Option<(u8, i8)> {
        match self {
            Self::SmallInt => Some((5, 0)),
            Self::Integer => Some((10, 0)),
            Self::BigInt => Self::BIGINT_NUMERIC.digits(),
            Self::Numeric(precision, scale) => Some((precision, scale)),
            Self::PlainNumeric => Self::WIDE_NUMERIC.digits(),
            _ => None,
        }
    }

    /// Returns the numeric that holds all values of an integer or numeric type.
    pub(crate) fn as_numeric(self) -> Option<Self> {
        let (precision, scale) = self.digits()?;
        Some(Self::numeric(i32::from(precision) - i32::from(scale), scale.into()))
    }

    pub(crate) fn is_plain_numeric(self) -> bool {
        matches!(self, Self::PlainNumeric | Self::WIDE_NUMERIC)
    }

    pub(crate) fn is_integer(self) -> bool {
        matches!(self, Self::SmallInt | Self::Integer | Self::BigInt)
    }

    pub(crate) fn is_decimal(self) -> bool {
        matches!(self, Self::Numeric(..) | Self::PlainNumeric)
    }

    pub(crate) fn is_number(self) -> bool {
        matches!(self, Self::Real | Self::Double) || self.digits().is_some()
    }

    pub(crate) fn is_moment(self) -> bool {
        matches!(self, Self::Date | Self::Timestamp | Self::TimestampTz)
    }

    /// Returns whether this is a tensor type, but not a vector type. Equal tensors can have different cells.
    pub(crate) fn is_tensor(self) -> bool {
        matches!(self, Self::Tensor(it) if !it.is_vector())
    }

    pub(crate) fn is_vector(self) -> bool {
        matches!(self, Self::Tensor(it) if it.is_vector())
    }

    pub(crate) fn is_text(self) -> bool {
        matches!(self, Self::Text | Self::Varchar(_) | Self::Char(_))
    }

    /// Returns the value of [`TYPE_KEY`].
    pub(crate) fn tag(self) -> Option<String> {
        match self {
            Self::Uuid | Self::Json | Self::Bytea | Self::Numeric(..) => Some(self.to_string()),
            Self::Varchar(_) => Some("varchar".to_owned()),
            Self::Char(length) => Some(format!("bpchar({length})")),
            _ => None,
        }
    }

    /// Returns whether equal values of the two types have the same cells.
    pub(crate) fn has_cells_of(self, other: Self) -> bool {
        let family = |column_type: Self| match column_type {
            _ if let Some((_, scale)) = column_type.digits() => Self::Numeric(0, scale),
            Self::Varchar(_) | Self::Char(_) => Self::Text,
            Self::Tensor(it) => Self::Tensor(it.without_shape()),
            other => other.unrounded(),
        };
        family(self) == family(other)
    }

    /// Checks that values of a type can be assigned to a column of this type.
    pub(crate) fn accept(self, source: &DataType) -> Result<()> {
        let accepts = Self::of_values(source).is_ok_and(|source| {
            let is_explicit = (source == Self::Boolean) != (self == Self::Boolean);
            source == Self::Text || self.is_text() || self.has_cast_from(source) && !is_explicit
        });
        let is_list = list_item(source).is_some() && source_type(source).is_some();
        let is_uuid = self == Self::Uuid && *source == uuid::IN_FILE;
        if accepts || is_uuid || is_list && matches!(self, Self::Tensor(_)) {
            return Ok(());
        }
        let source =
            Self::from_arrow(source).map_or_else(|_| source.to_string(), |it| it.to_string());
        Err(fail(
            "42804",
            format!("a value of type {source} cannot be assigned to a column of type {self}"),
        ))
    }

    /// Converts values for storing them in a column of this type. Numbers are rounded, and nothing else is lost.
    pub(crate) fn assign(self, values: ArrayRef, time_zone: &Arc<str>) -> Result<ArrayRef> {
        if values.data_type().is_primitive()
            && values.data_type() == &self.arrow(time_zone)
            && !matches!(self, Self::Rounded(..))
        {
            return Ok(values);
        }
        self.accept(values.data_type())?;
        self.convert(&values, time_zone)
    }

    /// Validates the text of a value, and removes what this type ignores.
    pub(crate) fn clean(self, text: &str) -> Result<std::borrow::Cow<'_, str>> {
        let malformed = |error: pyralog_documents::DocumentError| {
            fail("22P02", format!("invalid input for type {self}: {error}"))
        };
        Ok(match self {
            Self::Varchar(_) | Self::Char(_) => {
                let kept = self.truncate(text);
                if !text[kept.len()..].trim_start_matches(' ').is_empty() {
                    return Err(fail("22001", format!("a value is too long for type {self}")));
                }
                kept
            }
            Self::Uuid => {
                return Ok(uuid::normalize(text).ok_or_else(|| self.invalid(text))?.into());
            }
            Self::Json => pyralog_documents::check_json(text).map(|()| text).map_err(malformed)?,
            Self::Xml => pyralog_documents::check_xml(text).map(|()| text).map_err(malformed)?,
            _ => text,
        }
        .into())
    }

    /// Returns the start of a text that an explicit cast to this type keeps.
    pub(crate) fn truncate(self, text: &str) -> &str {
        let end = match self {
            Self::Varchar(length) | Self::Char(length @ 1..) if text.len() > length as usize => {
                text.char_indices().nth(length as usize)
            }
            _ => None,
        };
        let kept = &text[..end.map_or(text.len(), |it| it.0)];
        if matches!(self, Self::Char(_)) { kept.trim_end_matches(' ') } else { kept }
    }

    pub(crate) fn invalid(self, text: &str) -> Failure {
        let code = if self.arrow(&Arc::default()).is_temporal() { "22007" } else { "22P02" };
        let shown: String = text.chars().take(100).collect();
        fail(code, format!("invalid input for type {self}: {shown:?}"))
    }
}

/// Reads the type of a stored column. The cells of a column that is stored as `PlainNumeric` are those of `numeric(38,20)`.
pub(crate) fn stored<'de, D: Deserializer<'de>>(
    source: D,
) -> std::result::Result<ColumnType, D::Error> {
    match serde_json::Value::deserialize(source)? {
        name if name == "PlainNumeric" => Ok(ColumnType::Numeric(38, 20)),
        other => ColumnType::deserialize(other).map_err(serde::de::Error::custom),
    }
}

/// Decodes a value of type `bytea` like [`parse_bytea`], or fails as `PostgreSQL` does.
pub(crate) fn bytea(text: &str) -> Result<Vec<u8>> {
    let failure = || ColumnType::Bytea.invalid(text);
    let code = if text.starts_with("\\x") { "22023" } else { "22P02" };
    parse_bytea(text).ok_or_else(|| failure().with_sqlstate(code))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_numeric_column_without_scales_keeps_its_cells() {
        assert_eq!(stored(json!("PlainNumeric")).unwrap(), ColumnType::Numeric(38, 20));
        assert_eq!(stored(json!(ColumnType::PlainNumeric)).unwrap(), ColumnType::PlainNumeric);
    }
}
