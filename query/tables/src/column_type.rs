//! The types of columns, as the catalog stores them.

use std::fmt;

use datafusion::arrow::array::ArrayRef;
use datafusion::sql::sqlparser::ast::{DataType as SqlType, Expr};
use pyralog_sql::declared_type;
use pyralog_tensor::TensorType;
use pyralog_values::cast::{self, Context};
use pyralog_values::{Declared, Environment, Modifier, Type};
use serde::{Deserialize, Deserializer, Serialize};

use crate::dialect::parse_expression;
use crate::error::{Result, fail, unsupported};
use crate::limits::{CHAR_LENGTH_MAX, NUMERIC_DIGITS_MAX};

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
    /// A decimal whose values have their own scales. It rejects a value that it would have to round.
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
    /// A time whose seconds are rounded to fewer than six decimal places.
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

/// The column types without parameters.
static SIMPLE: [(ColumnType, Type); 19] = [
    (ColumnType::Boolean, Type::Boolean),
    (ColumnType::SmallInt, Type::SmallInt),
    (ColumnType::Integer, Type::Integer),
    (ColumnType::BigInt, Type::BigInt),
    (ColumnType::Real, Type::Real),
    (ColumnType::Double, Type::Double),
    (ColumnType::Text, Type::Text),
    (ColumnType::Bytea, Type::Bytea),
    (ColumnType::Date, Type::Date),
    (ColumnType::Time, Type::Time),
    (ColumnType::Timestamp, Type::Timestamp),
    (ColumnType::TimestampTz, Type::TimestampTz),
    (ColumnType::Interval, Type::Interval),
    (ColumnType::Uuid, Type::Uuid),
    (ColumnType::Json, Type::Json),
    (ColumnType::Jsonb, Type::Jsonb),
    (ColumnType::Xml, Type::Xml),
    (ColumnType::PlainNumeric, Type::Numeric),
    (ColumnType::UNLIMITED_VARCHAR, Type::Varchar(None)),
];

impl fmt::Display for ColumnType {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = format!("{:#}", self.sql_type());
        let Self::Rounded(_, places) = self else { return out.write_str(&name) };
        let (first, rest) = name.split_at(name.find(' ').unwrap_or(name.len()));
        write!(out, "{first}({places}){rest}")
    }
}

impl ColumnType {
    /// `varchar` without a length.
    pub(crate) const UNLIMITED_VARCHAR: Self = Self::Varchar(u32::MAX);

    pub(crate) fn from_sql(sql: &SqlType) -> Result<Self> {
        let text = sql.to_string().to_lowercase();
        let Declared { sql_type, modifier } = match &*text {
            "smallserial" | "serial2" => return Ok(Self::SmallInt),
            "serial" | "serial4" => return Ok(Self::Integer),
            "bigserial" | "serial8" => return Ok(Self::BigInt),
            _ => declared_type(sql)?,
        };
        let invalid = |rule: String| Err(fail("22023", format!("{text} is invalid: {rule}")));
        match (&sql_type, modifier) {
            (Type::Decimal(digits, _), Modifier::None) if *digits <= NUMERIC_DIGITS_MAX => {
                Self::of(&sql_type)
            }
            (Type::Decimal(..), _) | (_, Modifier::Digits(..)) => {
                invalid(format!("a numeric has 1 to {NUMERIC_DIGITS_MAX} digits"))
            }
            (Type::Char(length), _) if *length > CHAR_LENGTH_MAX => {
                invalid(format!("the length must be 1 to {CHAR_LENGTH_MAX}"))
            }
            (Type::Oid(_) | Type::Mixed | Type::TimestampText | Type::Letter | Type::Bpchar, _)
            | (_, Modifier::Interval(Some(_), _)) => {
                Err(unsupported(format!("the column type {text}")))
            }
            (_, Modifier::Seconds(places @ ..6) | Modifier::Interval(None, Some(places @ ..6))) => {
                let time_type = match Self::of(&sql_type)? {
                    Self::Time => TimeType::Time,
                    Self::Timestamp => TimeType::Timestamp,
                    Self::TimestampTz => TimeType::TimestampTz,
                    _ => TimeType::Interval,
                };
                Ok(Self::Rounded(time_type, places))
            }
            _ => Self::of(&sql_type),
        }
    }

    /// Parses the name of a type.
    pub(crate) fn named(name: &str) -> Result<Self> {
        match parse_expression(&format!("CAST(NULL AS {name})")) {
            Ok(Expr::Cast { data_type, .. }) => Self::from_sql(&data_type),
            _ => Err(fail("42704", format!("`{name}` is not a type"))),
        }
    }

    /// Returns the type of a column that stores values of a type.
    pub(crate) fn of(sql_type: &Type) -> Result<Self> {
        Ok(match *sql_type {
            Type::Decimal(digits @ ..=NUMERIC_DIGITS_MAX, scale) => {
                Self::Numeric(digits, scale.cast_signed())
            }
            Type::Decimal(..) => Self::PlainNumeric,
            Type::Varchar(Some(length)) => Self::Varchar(length),
            Type::Char(length) => Self::Char(length),
            Type::Tensor(tensor_type) => Self::Tensor(tensor_type),
            Type::Unknown | Type::Name | Type::Letter | Type::Mixed => Self::Text,
            Type::Oid(_) => Self::BigInt,
            Type::Nanoseconds { has_zone: true } | Type::TimestampText => Self::TimestampTz,
            Type::Nanoseconds { has_zone: false } => Self::Timestamp,
            _ if let Some((simple, _)) = SIMPLE.iter().find(|it| it.1 == *sql_type) => *simple,
            Type::Bpchar => {
                let failure = unsupported("a column of type character with several lengths");
                return Err(failure.hint("cast it to text or to char(n)"));
            }
            _ => {
                let failure = unsupported(format!("a column of type {sql_type}"));
                return Err(failure.hint("use jsonb: convert the values with to_jsonb, or omit them with SELECT * EXCLUDE (…)"));
            }
        })
    }

    /// Returns the type of the values.
    #[must_use]
    pub fn sql_type(self) -> Type {
        match self.unrounded() {
            Self::Numeric(precision, scale) => Type::Decimal(precision, scale.cast_unsigned()),
            Self::Varchar(length) if length < u32::MAX => Type::Varchar(Some(length)),
            Self::Char(length) => Type::Char(length),
            Self::Tensor(tensor_type) => Type::Tensor(tensor_type),
            simple => {
                SIMPLE.iter().find(|it| it.0 == simple).map_or(Type::Unknown, |it| it.1.clone())
            }
        }
    }

    /// Returns the type to which an assignment converts.
    #[must_use]
    pub fn declared(self) -> Declared {
        let modifier = match self {
            Self::Rounded(TimeType::Interval, places) => Modifier::Interval(None, Some(places)),
            Self::Rounded(_, places) => Modifier::Seconds(places),
            _ => Modifier::None,
        };
        Declared { sql_type: self.sql_type(), modifier }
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

    pub(crate) fn is_integer(self) -> bool {
        matches!(self, Self::SmallInt | Self::Integer | Self::BigInt)
    }

    /// Returns whether this is a tensor type, but not a vector type. Equal tensors can have different cells.
    pub(crate) fn is_tensor(self) -> bool {
        matches!(self, Self::Tensor(it) if !it.is_vector())
    }

    /// Returns whether equal values of the two types have the same cells.
    pub(crate) fn has_cells_of(self, other: Self) -> bool {
        let family = |column_type: Self| match column_type {
            Self::SmallInt | Self::Integer | Self::BigInt => Self::Numeric(0, 0),
            Self::Numeric(_, scale) => Self::Numeric(0, scale),
            Self::Varchar(_) | Self::Char(_) => Self::Text,
            Self::Tensor(it) => Self::Tensor(it.without_shape()),
            other => other.unrounded(),
        };
        family(self) == family(other)
    }

    /// Checks that values of a type can be assigned to a column of this type.
    pub(crate) fn accept(self, source: &Type) -> Result<()> {
        let own = self.sql_type();
        if *source == own || cast::context(source, &own).is_some_and(|it| it <= Context::Assignment)
        {
            return Ok(());
        }
        let text =
            format!("a value of type {source} cannot be assigned to a column of type {self}");
        Err(fail("42804", text).hint("cast the value"))
    }

    /// Converts values for storing them in a column of this type. Numbers are rounded, and nothing else is lost.
    pub(crate) fn assign(
        self,
        values: ArrayRef,
        source: &Type,
        environment: &Environment,
    ) -> Result<ArrayRef> {
        let declared = self.declared();
        if *source == declared.sql_type && declared.modifier == Modifier::None {
            return Ok(values);
        }
        if cast::context(source, &declared.sql_type).is_none() {
            self.accept(source)?;
        }
        Ok(cast::array(&values, source, &declared, Context::Assignment, environment)?)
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
