//! The types of columns, and the conversion of values that are assigned to them, which follows `PostgreSQL`.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray as _, BinaryArray, StringArray, new_null_array,
};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float64Type, IntervalUnit, TimeUnit};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::sql::sqlparser::ast::DataType as SqlType;
use pyralog_engine::failure::Failure;
use pyralog_formats::hex::from_hex;
use serde::{Deserialize, Serialize};

use crate::error::{Result, arrow, fail, unsupported};
use crate::uuid;

/// The key of the field metadata that names a column's type, where its Arrow type does not identify it.
pub const TYPE_KEY: &str = "pyralog.type";

const PRECISION_MAX: u8 = 38;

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
    Text,
    /// Text of at most this many characters.
    Varchar(u32),
    Bytea,
    Date,
    Time,
    Timestamp,
    TimestampTz,
    Interval,
    Uuid,
    Json,
    Xml,
}

/// The types without modifiers. The first name is the one that is shown.
const NAMES: [(ColumnType, &[&str]); 16] = [
    (ColumnType::Boolean, &["boolean", "bool"]),
    (ColumnType::SmallInt, &["smallint", "int2", "smallserial", "tinyint"]),
    (ColumnType::Integer, &["integer", "int", "int4", "serial"]),
    (ColumnType::BigInt, &["bigint", "int8", "bigserial"]),
    (ColumnType::Real, &["real", "float4"]),
    (ColumnType::Double, &["double precision", "double", "float", "float8"]),
    (ColumnType::Text, &["text", "varchar", "character varying", "string"]),
    (ColumnType::Bytea, &["bytea", "blob"]),
    (ColumnType::Date, &["date"]),
    (ColumnType::Time, &["time without time zone", "time"]),
    (ColumnType::Timestamp, &["timestamp without time zone", "timestamp", "datetime"]),
    (ColumnType::TimestampTz, &["timestamp with time zone", "timestamptz"]),
    (ColumnType::Interval, &["interval"]),
    (ColumnType::Uuid, &["uuid"]),
    (ColumnType::Json, &["json", "jsonb"]),
    (ColumnType::Xml, &["xml"]),
];

impl fmt::Display for ColumnType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Numeric(precision, scale) => write!(formatter, "numeric({precision},{scale})"),
            Self::Varchar(length) => write!(formatter, "character varying({length})"),
            _ => formatter
                .write_str(NAMES.iter().find(|(it, _)| it == self).map_or("", |it| it.1[0])),
        }
    }
}

impl ColumnType {
    pub(crate) fn from_sql(sql: &SqlType) -> Result<Self> {
        let text = sql.to_string().to_lowercase();
        let (before, rest) = text.split_once('(').unwrap_or((&text, ")"));
        let (modifiers, after) = rest.split_once(')').unwrap_or_default();
        let modifiers: Vec<u32> =
            modifiers.split(',').map_while(|it| it.trim().parse().ok()).collect();
        let numeric =
            |precision: u32, scale: u32| match (u8::try_from(precision), i8::try_from(scale)) {
                (Ok(digits @ 1..=PRECISION_MAX), Ok(places)) if scale <= precision => {
                    Ok(Self::Numeric(digits, places))
                }
                _ => Err(fail(
                    "22023",
                    format!("{text} is invalid: a numeric has 1 to {PRECISION_MAX} digits"),
                )),
            };
        match (&*format!("{before}{after}"), &modifiers[..]) {
            ("numeric" | "decimal", []) => numeric(PRECISION_MAX.into(), 10),
            ("numeric" | "decimal", [precision]) => numeric(*precision, 0),
            ("numeric" | "decimal", [precision, scale]) => numeric(*precision, *scale),
            ("char" | "character", []) => Ok(Self::Varchar(1)),
            ("char" | "character" | "varchar" | "character varying", [length]) => {
                Ok(Self::Varchar(*length))
            }
            (name, _) => {
                let known = NAMES.iter().find(|(_, names)| names.contains(&name));
                known.map(|it| it.0).ok_or_else(|| unsupported(format!("the column type {text}")))
            }
        }
    }

    /// Returns the type for a column of a query result.
    pub(crate) fn from_arrow(data_type: &DataType) -> Result<Self> {
        Ok(match data_type {
            DataType::Boolean => Self::Boolean,
            DataType::Int8 | DataType::Int16 => Self::SmallInt,
            DataType::Int32 => Self::Integer,
            DataType::Float32 => Self::Real,
            DataType::Float64 => Self::Double,
            DataType::Decimal128(precision, scale) => Self::Numeric(*precision, *scale),
            DataType::Date32 | DataType::Date64 => Self::Date,
            DataType::Time32(_) | DataType::Time64(_) => Self::Time,
            DataType::Timestamp(_, None) => Self::Timestamp,
            DataType::Timestamp(_, Some(_)) => Self::TimestampTz,
            DataType::Interval(_) | DataType::Duration(_) => Self::Interval,
            DataType::Dictionary(_, values) => Self::from_arrow(values)?,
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
            Self::Numeric(precision, scale) => DataType::Decimal128(precision, scale),
            Self::Text | Self::Varchar(_) | Self::Uuid | Self::Json | Self::Xml => DataType::Utf8,
            Self::Bytea => DataType::Binary,
            Self::Date => DataType::Date32,
            Self::Time => DataType::Time64(TimeUnit::Microsecond),
            Self::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::TimestampTz => {
                DataType::Timestamp(TimeUnit::Microsecond, Some(Arc::clone(time_zone)))
            }
            Self::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
        }
    }

    /// Returns the value of [`TYPE_KEY`].
    pub(crate) fn tag(self) -> Option<&'static str> {
        match self {
            Self::Numeric(..) => Some("numeric"),
            Self::Uuid => Some("uuid"),
            Self::Json => Some("json"),
            Self::Varchar(_) => Some("varchar"),
            Self::Bytea => Some("bytea"),
            _ => None,
        }
    }

    /// Returns whether equal values of the two types have the same cells.
    pub(crate) fn has_cells_of(self, other: Self) -> bool {
        let family = |column_type| match column_type {
            Self::SmallInt | Self::Integer | Self::BigInt => Self::Numeric(0, 0),
            Self::Numeric(_, scale) => Self::Numeric(0, scale),
            Self::Varchar(_) => Self::Text,
            other => other,
        };
        family(self) == family(other)
    }

    /// Checks that values of a type can be assigned to a column of this type.
    pub(crate) fn accept(self, source: &DataType) -> Result<()> {
        let is_moment = |it| matches!(it, Self::Date | Self::Timestamp | Self::TimestampTz);
        let is_number = self.arrow(&Arc::default()).is_numeric();
        let accepts = match Self::from_arrow(source) {
            _ if is_number && source.is_numeric() => true,
            Ok(Self::Text) => true,
            Ok(source) if matches!(self, Self::Text | Self::Varchar(_)) => source != Self::Bytea,
            Ok(source) => {
                source == self || is_moment(source) && (is_moment(self) || self == Self::Time)
            }
            Err(_) => false,
        };
        if accepts {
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
        let target = self.arrow(time_zone);
        if values.data_type() == &DataType::Null {
            return Ok(new_null_array(&target, values.len()));
        }
        if values.data_type() == &target && target != DataType::Utf8 {
            return Ok(values);
        }
        self.accept(values.data_type())?;
        // Most integers need no cleaning, which would copy their text.
        if target.is_integer()
            && values.data_type() == &DataType::Utf8
            && let Ok(parsed) = cast(&values, &target)
            && parsed.null_count() == values.null_count()
        {
            return Ok(parsed);
        }
        let values = self.prepare(values, &target)?;
        let converted = cast(&values, &target).map_err(arrow)?;
        let lost = |row: &usize| converted.is_null(*row) && values.is_valid(*row);
        match (converted.null_count() > values.null_count())
            .then(|| (0..values.len()).find(lost))
            .flatten()
        {
            Some(row) => Err(self.invalid(&array_value_to_string(&values, row).map_err(arrow)?)),
            None => Ok(converted),
        }
    }

    /// Does the part of a conversion in which Arrow's cast differs from `PostgreSQL`.
    fn prepare(self, values: ArrayRef, target: &DataType) -> Result<ArrayRef> {
        let (source, to) =
            (values.data_type(), |data_type: DataType| cast(&values, &data_type).map_err(arrow));
        let is_text = Self::from_arrow(source).is_ok_and(|it| it == Self::Text);
        let has_offset = matches!(source, DataType::Timestamp(_, Some(_)));
        if source.is_floating() && (target.is_integer() || target.is_decimal()) {
            let floats = to(DataType::Float64)?;
            let floats = floats.as_primitive::<Float64Type>();
            // The shortest decimal form has no noise digits. Arrow's own would use an exponent, which it cannot parse.
            return Ok(match target {
                DataType::Decimal128(..) => {
                    Arc::new(floats.iter().map(|it| Some(it?.to_string())).collect::<StringArray>())
                }
                _ => Arc::new(floats.unary::<_, Float64Type>(f64::round_ties_even)),
            });
        }
        if source.is_decimal() && target.is_integer() {
            return to(DataType::Decimal256(76, 0));
        }
        let needs_text =
            source.is_decimal() && target.is_floating() || has_offset && self == Self::Timestamp;
        if !is_text && !needs_text && *target != DataType::Utf8 {
            return Ok(values);
        }
        let texts = to(DataType::Utf8)?;
        let strings = texts.as_string::<i32>().iter();
        Ok(match self {
            Self::Text => texts,
            Self::Bytea => {
                let bytes = strings.map(|it| it.map(bytea).transpose());
                Arc::new(bytes.collect::<Result<BinaryArray>>()?)
            }
            _ => Arc::new(
                strings
                    .map(|it| it.map(|text| self.clean(text)).transpose())
                    .collect::<Result<StringArray>>()?,
            ),
        })
    }

    /// Validates the text of a value, and removes what this type ignores.
    fn clean(self, text: &str) -> Result<std::borrow::Cow<'_, str>> {
        let malformed = |error: pyralog_documents::DocumentError| {
            fail("22P02", format!("invalid input for type {self}: {error}"))
        };
        Ok(match self {
            Self::Varchar(length) if text.len() <= length as usize => text,
            Self::Varchar(length) => {
                let (kept, excess) = text.split_at(
                    text.char_indices().nth(length as usize).map_or(text.len(), |it| it.0),
                );
                if !excess.trim_start_matches(' ').is_empty() {
                    return Err(fail("22001", format!("a value is too long for type {self}")));
                }
                kept
            }
            Self::Uuid => {
                return Ok(uuid::normalize(text).ok_or_else(|| self.invalid(text))?.into());
            }
            Self::Json => pyralog_documents::check_json(text).map(|()| text).map_err(malformed)?,
            Self::Xml => pyralog_documents::check_xml(text).map(|()| text).map_err(malformed)?,
            Self::Timestamp => {
                let text = text.trim();
                text.get(10..)
                    .and_then(|time| time.find(['+', '-', 'Z']))
                    .map_or(text, |at| text[..10 + at].trim_end())
            }
            // Arrow cannot parse an exponent, and reads an empty text as zero.
            Self::Numeric(..)
                if text.contains(['e', 'E']) || !text.contains(|it: char| it.is_ascii_digit()) =>
            {
                return Ok(text
                    .trim()
                    .parse::<f64>()
                    .map_err(|_| self.invalid(text))?
                    .to_string()
                    .into());
            }
            _ => text.trim(),
        }
        .into())
    }

    fn invalid(self, text: &str) -> Failure {
        let target = self.arrow(&Arc::default());
        let is_number = if target.is_integer() {
            text.parse::<i128>().is_ok()
        } else {
            text.parse::<f64>().is_ok()
        };
        let fields = || text.split(['-', ':', ' ', '.']);
        let has_time_fields = fields().count() >= 3 && fields().all(|it| it.parse::<u32>().is_ok());
        let shown: String = text.chars().take(100).collect();
        match self {
            _ if target.is_numeric() && is_number => {
                fail("22003", format!("{shown} is out of range for type {self}"))
            }
            _ if target.is_temporal() && has_time_fields => {
                fail("22008", format!("{shown} is out of range for type {self}"))
            }
            _ => fail(
                if target.is_temporal() { "22007" } else { "22P02" },
                format!("invalid input for type {self}: {shown:?}"),
            ),
        }
    }
}

/// Decodes a value of type `bytea` like [`parse_bytea`], or fails as `PostgreSQL` does.
pub(crate) fn bytea(text: &str) -> Result<Vec<u8>> {
    let failure = || ColumnType::Bytea.invalid(text);
    let code = if text.starts_with("\\x") { "22023" } else { "22P02" };
    parse_bytea(text).ok_or_else(|| failure().with_sqlstate(code))
}

/// Decodes `\x` and hexadecimal digits. Other text stands for itself, unless it has a backslash.
#[must_use]
pub fn parse_bytea(text: &str) -> Option<Vec<u8>> {
    text.strip_prefix("\\x").map_or_else(|| (!text.contains('\\')).then(|| text.into()), from_hex)
}
