//! SQL types: their names, their categories and their Arrow representation.
//!
//! Two types of `PostgreSQL` have two variants each, because a declared size allows a faster representation: `numeric` is
//! [`Type::Decimal`] or [`Type::Numeric`], and `character` is [`Type::Char`] or [`Type::Bpchar`]. Users see one type.

use std::fmt;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use pyralog_tensor::{Element, TensorType};
use serde::{Deserialize, Serialize};

use crate::limits::{DECIMAL_DIGITS_MAX, NARROW_DECIMAL_DIGITS_MAX};
use crate::time::IntervalFields;

/// The key of the field metadata that holds the type, as JSON, where the Arrow type does not determine it.
const TYPE_KEY: &str = "pyralog.sql_type";

/// The type of a value. Each variant names its [`Datum`](crate::Datum).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Type {
    /// A string literal, a parameter or a field that has only been null, before its context gives it a type. `Text`.
    Unknown,
    /// `Bool`.
    Boolean,
    /// `Int`.
    SmallInt,
    /// `Int`.
    Integer,
    /// `Int`.
    BigInt,
    /// `Float`. A column has one NaN and no negative zero, so that equal values have equal bits.
    Real,
    /// `Float`, like [`Self::Real`].
    Double,
    /// A finite `numeric` whose values all have this precision and scale. `Numeric`.
    Decimal(u8, u8),
    /// A `numeric` whose values have their own scales. A column holds their text. `Numeric`.
    Numeric,
    /// `Text`.
    Text,
    /// Text with an optional limit on its characters. `Text`.
    Varchar(Option<u32>),
    /// Text that is shown with blanks up to this length. Values have no trailing blanks, and 0 adds none. `Text`.
    Char(u32),
    /// A `character` of any length. Values keep their trailing blanks, which comparisons ignore. `Text`.
    Bpchar,
    /// An identifier in the system catalog. `Text`.
    Name,
    /// The one-letter codes of the system catalog, `"char"`. `Text`.
    Letter,
    /// `Bytes`.
    Bytea,
    /// `Int`: days since 1970. The extremes of an `i32` are the infinities.
    Date,
    /// `Int`: microseconds since midnight.
    Time,
    /// `Int`: microseconds since 1970 on a wall clock. The extremes are the infinities.
    Timestamp,
    /// `Int`: microseconds since 1970 in UTC. The extremes are the infinities.
    TimestampTz,
    /// A timestamp of a file that keeps its nanoseconds until it is computed with. `Int`.
    Nanoseconds {
        /// Whether it is an instant, like [`Self::TimestampTz`].
        has_zone: bool,
    },
    /// `Interval`.
    Interval,
    /// `Text`, in the canonical form.
    Uuid,
    /// `Text`, as it was written.
    Json,
    /// `Text`, in the canonical form.
    Jsonb,
    /// `Text`.
    Xml,
    /// The number of an object in the system catalog. `Int`.
    Oid(OidKind),
    /// A vector or a tensor. `Bytes`, in the encoding of [`pyralog_tensor`].
    Tensor(TensorType),
    /// A field with values of several JSON types. `Text`, in the encoding of [`crate::mixed`].
    Mixed,
    /// A field with timestamps in strings, which keep their text and compare as instants. `Text`.
    TimestampText,
    /// An array whose positions start at 1. An array of arrays can be jagged. `List`.
    Array(Arc<Self>),
    /// `int2vector` or `oidvector`: an array whose positions start at 0, and whose text has spaces. `List`.
    CatalogVector(Arc<Self>),
    /// A row or an object. `List`.
    Record(Members),
    /// Values of this type by text. `List` of pairs, which are `List`s.
    Map(Arc<Self>),
}

/// The names and the types of the fields of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Members {
    all: Arc<[(String, Type)]>,
    /// Whether the record is a row, as `PostgreSQL` has them. Otherwise it is an object, as in JSON.
    pub is_row: bool,
}

impl Members {
    /// Makes the record a row or an object.
    #[must_use]
    pub fn row_if(self, is_row: bool) -> Self {
        Self { is_row, ..self }
    }
}

impl std::ops::Deref for Members {
    type Target = [(String, Type)];

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl FromIterator<(String, Type)> for Members {
    fn from_iter<I: IntoIterator<Item = (String, Type)>>(fields: I) -> Self {
        Self { all: fields.into_iter().collect(), is_row: false }
    }
}

impl<const N: usize> From<[(String, Type); N]> for Members {
    fn from(fields: [(String, Type); N]) -> Self {
        fields.into_iter().collect()
    }
}

/// The kind of object that an OID stands for, which determines its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(
    missing_docs,
    reason = "the variants are oid, regclass, regtype, regnamespace, regproc and regrole"
)]
pub enum OidKind {
    Plain,
    Class,
    Type,
    Namespace,
    Procedure,
    Role,
}

/// A group of types among which overloading chooses (section 10.1 of the `PostgreSQL` manual).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the values of pg_type.typcategory")]
pub enum Category {
    Array,
    Boolean,
    Composite,
    DateTime,
    Numeric,
    String,
    Timespan,
    Unknown,
    User,
}

/// A type as a cast or a column declares it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Declared {
    /// The type of the values.
    pub sql_type: Type,
    /// The restriction that the type does not hold. For an array, it applies to the elements.
    pub modifier: Modifier,
}

/// A restriction that a conversion applies, and that its result forgets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Modifier {
    /// No restriction.
    #[default]
    None,
    /// The decimal places of the seconds of a time or a timestamp.
    Seconds(u8),
    /// The fields of an interval, and the decimal places of its seconds.
    Interval(Option<IntervalFields>, Option<u8>),
    /// The precision and scale of a `numeric` for which there is no [`Type::Decimal`].
    Digits(u16, i16),
}

/// The types without parameters: the name in messages, the name in `pg_type`, the OID, and the OID of the array.
const BUILT_IN: [(Type, &str, &str, u32, u32); 30] = [
    (Type::Unknown, "unknown", "unknown", 705, 1009),
    (Type::Boolean, "boolean", "bool", 16, 1000),
    (Type::SmallInt, "smallint", "int2", 21, 1005),
    (Type::Integer, "integer", "int4", 23, 1007),
    (Type::BigInt, "bigint", "int8", 20, 1016),
    (Type::Real, "real", "float4", 700, 1021),
    (Type::Double, "double precision", "float8", 701, 1022),
    (Type::Numeric, "numeric", "numeric", 1700, 1231),
    (Type::Text, "text", "text", 25, 1009),
    (Type::Varchar(None), "character varying", "varchar", 1043, 1015),
    (Type::Bpchar, "character", "bpchar", 1042, 1014),
    (Type::Name, "name", "name", 19, 1003),
    (Type::Letter, "\"char\"", "char", 18, 1002),
    (Type::Bytea, "bytea", "bytea", 17, 1001),
    (Type::Date, "date", "date", 1082, 1182),
    (Type::Time, "time without time zone", "time", 1083, 1183),
    (Type::Timestamp, "timestamp without time zone", "timestamp", 1114, 1115),
    (Type::TimestampTz, "timestamp with time zone", "timestamptz", 1184, 1185),
    (Type::Interval, "interval", "interval", 1186, 1187),
    (Type::Uuid, "uuid", "uuid", 2950, 2951),
    (Type::Json, "json", "json", 114, 199),
    (Type::Jsonb, "jsonb", "jsonb", 3802, 3807),
    (Type::Xml, "xml", "xml", 142, 143),
    (Type::Oid(OidKind::Plain), "oid", "oid", 26, 1028),
    (Type::Oid(OidKind::Class), "regclass", "regclass", 2205, 2210),
    (Type::Oid(OidKind::Type), "regtype", "regtype", 2206, 2211),
    (Type::Oid(OidKind::Namespace), "regnamespace", "regnamespace", 4089, 4090),
    (Type::Oid(OidKind::Procedure), "regproc", "regproc", 24, 1008),
    (Type::Oid(OidKind::Role), "regrole", "regrole", 4096, 4097),
    (Type::Mixed, "mixed", "mixed", 25, 1009),
];

impl Type {
    /// Returns the array of this type.
    #[must_use]
    pub fn array(self) -> Self {
        Self::Array(Arc::new(self))
    }

    /// Returns the decimal with these digits before and after the point, or [`Self::Numeric`] if they are too many.
    #[must_use]
    pub fn decimal(whole: u32, scale: u32) -> Self {
        match (u8::try_from((whole + scale).max(1)), u8::try_from(scale)) {
            (Ok(precision @ ..=DECIMAL_DIGITS_MAX), Ok(scale)) => Self::Decimal(precision, scale),
            _ => Self::Numeric,
        }
    }

    /// Returns the type without parameters that has this name in `pg_type`.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "timestamp_text" => Self::TimestampText,
            "int2vector" => Self::CatalogVector(Arc::new(Self::SmallInt)),
            "oidvector" => Self::CatalogVector(Arc::new(Self::Oid(OidKind::Plain))),
            _ => BUILT_IN.into_iter().find(|it| it.2 == name)?.0,
        })
    }

    /// Returns the types that have an OID of their own in every `PostgreSQL` server, without their arrays.
    pub fn built_in() -> impl Iterator<Item = Self> {
        let vectors = ["int2vector", "oidvector"].into_iter().filter_map(Self::named);
        BUILT_IN.into_iter().map(|it| it.0).filter(|it| *it != Self::Mixed).chain(vectors)
    }

    /// Returns the name in `pg_type`, which also names the column of a cast. An array has that of its elements.
    #[must_use]
    pub fn internal_name(&self) -> &'static str {
        match self {
            Self::Array(element) => element.internal_name(),
            Self::CatalogVector(element) if **element == Self::SmallInt => "int2vector",
            Self::CatalogVector(_) => "oidvector",
            Self::Record(_) => "record",
            Self::Map(_) => "map",
            Self::TimestampText => "timestamp_text",
            Self::Tensor(it) => it.name(),
            other => other.entry().map_or("", |it| it.2),
        }
    }

    /// Returns the OID by which every `PostgreSQL` server identifies the type, if there is one.
    #[must_use]
    pub fn oid(&self) -> Option<u32> {
        match self {
            Self::Array(element) => match **element {
                Self::TimestampText => Self::Text.array().oid(),
                Self::Record(_) => element.oid().map(|_| 2287),
                Self::CatalogVector(_) => {
                    element.oid().map(|it| if it == 22 { 1006 } else { 1013 })
                }
                _ => element.entry().map(|it| it.4),
            },
            Self::CatalogVector(element) => Some(if **element == Self::SmallInt { 22 } else { 30 }),
            Self::TimestampText => Self::Text.oid(),
            Self::Record(it) => it.is_row.then_some(2249),
            other => other.entry().map(|it| it.3),
        }
    }

    fn entry(&self) -> Option<(Self, &'static str, &'static str, u32, u32)> {
        let general = match self {
            Self::Nanoseconds { has_zone: true } => Self::TimestampTz,
            Self::Nanoseconds { has_zone: false } => Self::Timestamp,
            other => other.general(),
        };
        BUILT_IN.into_iter().find(|it| it.0 == general)
    }

    /// Returns the type without its length, scale or shape. Overloading compares these.
    #[must_use]
    pub fn general(&self) -> Self {
        match self {
            Self::Decimal(..) => Self::Numeric,
            Self::Varchar(_) => Self::Varchar(None),
            Self::Char(_) => Self::Bpchar,
            Self::Tensor(it) if it.is_vector() => {
                Self::Tensor(TensorType::vector(it.element().unwrap_or(Element::F32), None))
            }
            Self::Tensor(_) => Self::Tensor(TensorType::ANY),
            Self::Array(element) => element.general().array(),
            other => other.clone(),
        }
    }

    /// Returns the type of the elements of an array.
    #[must_use]
    pub fn element(&self) -> Option<&Self> {
        match self {
            Self::Array(element) | Self::CatalogVector(element) => Some(element),
            _ => None,
        }
    }

    /// Returns the digits before and after the point that hold all values of an integer or a [`Self::Decimal`].
    #[must_use]
    pub fn digits(&self) -> Option<(u32, u32)> {
        match *self {
            Self::SmallInt => Some((5, 0)),
            Self::Integer => Some((10, 0)),
            Self::BigInt => Some((19, 0)),
            Self::Decimal(precision, scale) => Some(((precision - scale).into(), scale.into())),
            _ => None,
        }
    }

    /// Returns whether this is `smallint`, `integer` or `bigint`.
    #[must_use]
    pub fn is_integer(&self) -> bool {
        matches!(self, Self::SmallInt | Self::Integer | Self::BigInt)
    }

    /// Returns whether this is an integer, a float or a `numeric`.
    #[must_use]
    pub fn is_number(&self) -> bool {
        self.digits().is_some() || matches!(self, Self::Real | Self::Double | Self::Numeric)
    }

    /// Returns the category.
    #[must_use]
    pub fn category(&self) -> Category {
        match self {
            Self::Unknown => Category::Unknown,
            Self::Boolean => Category::Boolean,
            Self::Oid(_) => Category::Numeric,
            Self::Text
            | Self::Varchar(_)
            | Self::Char(_)
            | Self::Bpchar
            | Self::Name
            | Self::Letter
            | Self::Mixed
            | Self::TimestampText => Category::String,
            Self::Date
            | Self::Time
            | Self::Timestamp
            | Self::TimestampTz
            | Self::Nanoseconds { .. } => Category::DateTime,
            Self::Interval => Category::Timespan,
            Self::Array(_) | Self::CatalogVector(_) => Category::Array,
            Self::Record(_) | Self::Map(_) => Category::Composite,
            other if other.is_number() => Category::Numeric,
            _ => Category::User,
        }
    }

    /// Returns whether overloading prefers this type to the others of its category.
    #[must_use]
    pub fn is_preferred(&self) -> bool {
        matches!(
            self,
            Self::Boolean
                | Self::Double
                | Self::Text
                | Self::TimestampTz
                | Self::Interval
                | Self::Oid(OidKind::Plain)
        )
    }

    /// Returns the representation in a plan. Its fields have no metadata.
    #[must_use]
    pub fn arrow(&self) -> DataType {
        match self {
            Self::Boolean => DataType::Boolean,
            Self::SmallInt => DataType::Int16,
            Self::Integer => DataType::Int32,
            Self::BigInt | Self::Oid(_) => DataType::Int64,
            Self::Real => DataType::Float32,
            Self::Double => DataType::Float64,
            Self::Decimal(precision @ ..=NARROW_DECIMAL_DIGITS_MAX, scale) => {
                DataType::Decimal128(*precision, scale.cast_signed())
            }
            Self::Decimal(precision, scale) => {
                DataType::Decimal256(*precision, scale.cast_signed())
            }
            Self::Bytea => DataType::Binary,
            Self::Tensor(_) => DataType::LargeBinary,
            Self::Date => DataType::Date32,
            Self::Time => DataType::Time64(TimeUnit::Microsecond),
            Self::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::TimestampTz => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            Self::Nanoseconds { has_zone } => {
                DataType::Timestamp(TimeUnit::Nanosecond, has_zone.then(|| "UTC".into()))
            }
            Self::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
            Self::Array(element) | Self::CatalogVector(element) => {
                DataType::new_list(element.arrow(), true)
            }
            Self::Record(fields) => DataType::Struct(
                fields.iter().map(|(name, it)| Field::new(name, it.arrow(), true)).collect(),
            ),
            Self::Map(value) => {
                let pair = [
                    Field::new("key", DataType::Utf8View, false),
                    Field::new("value", value.arrow(), true),
                ];
                let entries = DataType::Struct(Fields::from(Vec::from(pair)));
                DataType::Map(Arc::new(Field::new("entries", entries, false)), false)
            }
            Self::Unknown
            | Self::Numeric
            | Self::Text
            | Self::Varchar(_)
            | Self::Char(_)
            | Self::Bpchar
            | Self::Name
            | Self::Letter
            | Self::Uuid
            | Self::Json
            | Self::Jsonb
            | Self::Xml
            | Self::Mixed
            | Self::TimestampText => DataType::Utf8View,
        }
    }

    /// Returns the nullable field of a table or a result, from which [`Self::of_field`] restores the type.
    #[must_use]
    pub fn field(&self, name: &str) -> Field {
        let field = Field::new(name, self.arrow(), true);
        if crate::foreign::type_of(&field) == *self { field } else { self.tag(field) }
    }

    /// Records the type in a field that may have another representation, as in a file.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "every type can be serialized")]
    pub fn tag(&self, mut field: Field) -> Field {
        let json = serde_json::to_string(self).expect("a type has no maps");
        field.metadata_mut().insert(TYPE_KEY.to_owned(), json);
        field
    }

    /// Returns the type of a column of a table, a file or a result. [`crate::foreign::import`] gives its values the representation.
    #[must_use]
    pub fn of_field(field: &Field) -> Self {
        let tagged = field.metadata().get(TYPE_KEY).and_then(|it| serde_json::from_str(it).ok());
        tagged
            .filter(|it| crate::foreign::can_import(field.data_type(), it))
            .unwrap_or_else(|| crate::foreign::type_of(field))
    }
}

impl From<Type> for Declared {
    fn from(sql_type: Type) -> Self {
        Self { sql_type, modifier: Modifier::None }
    }
}

/// Writes the name that `pg_typeof` gives. The alternate form, `{:#}`, adds the length or the precision.
impl fmt::Display for Type {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decimal(precision, scale) if out.alternate() => {
                write!(out, "numeric({precision},{scale})")
            }
            Self::Varchar(Some(length)) if out.alternate() => {
                write!(out, "character varying({length})")
            }
            Self::Char(length @ 1..) if out.alternate() => write!(out, "character({length})"),
            Self::Tensor(it) => it.fmt(out),
            Self::Array(element) => element.fmt(out).and_then(|()| out.write_str("[]")),
            other => out.write_str(other.entry().map_or_else(|| other.internal_name(), |it| it.1)),
        }
    }
}
