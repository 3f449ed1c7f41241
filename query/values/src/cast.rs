//! Casts: the table of the contexts that allow each, and their application to columns.

mod values;

use std::sync::Arc;

use arrow_array::builder::StringViewBuilder;
use arrow_array::cast::AsArray as _;
use arrow_array::types::{Date32Type, Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array as _, ArrayRef, Decimal128Array, TimestampMicrosecondArray};
use arrow_cast::{CastOptions, cast_with_options};

use crate::column::{self, Builder, Reader};
use crate::limits::NARROW_DECIMAL_DIGITS_MAX;
use crate::{
    Category, Datum, Declared, Environment, Modifier, OidKind, Result, Type, mixed, text, time,
};
use Context::{Assignment, Explicit, Implicit};
pub use values::datum;
pub(crate) use values::{encode, fit};

/// The place of a conversion. Each allows the casts of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Context {
    /// Any expression.
    Implicit,
    /// The value of a column.
    Assignment,
    /// `CAST` or `::`.
    Explicit,
}

/// Returns the first context in which a cast is allowed, or `None` if there is no such cast. This is `pg_cast` with our types.
#[must_use]
#[expect(clippy::match_same_arms, reason = "it is a table whose order matters")]
pub fn context(from: &Type, to: &Type) -> Option<Context> {
    use Type::{
        Array, BigInt, Boolean, Bpchar, CatalogVector, Char, Date, Integer, Interval, Json, Jsonb,
        Letter, Map, Mixed, Name, Nanoseconds, Oid, Record, Tensor, Text, Time, Timestamp,
        TimestampText, TimestampTz, Unknown, Varchar,
    };
    Some(match (from, to) {
        _ if from == to => Implicit,
        (Unknown, _) => Implicit,
        (_, Unknown) => return None,
        _ if let (Some(from), Some(to)) = (rank(from), rank(to)) => {
            if from <= to {
                Implicit
            } else {
                Assignment
            }
        }
        (Text | Varchar(_) | Char(_) | Bpchar, Text | Varchar(_) | Char(_) | Bpchar | Name) => {
            Implicit
        }
        (Name | Letter | Mixed | TimestampText, Text) | (TimestampText, TimestampTz) => Implicit,
        (Mixed, Array(element)) if **element == Mixed => Implicit,
        (_, Mixed) | (Mixed | TimestampText, _) => Assignment,
        (Integer, Letter) | (Letter, Integer) => Explicit,
        (Text | Varchar(_), Oid(OidKind::Class)) => Implicit,
        (Oid(OidKind::Plain), Oid(_)) | (Oid(_), Oid(OidKind::Plain)) => Implicit,
        (_, Oid(_)) if from.is_integer() => Implicit,
        (Oid(_), Integer | BigInt) => Assignment,
        (Boolean, other) | (other, Boolean) if other.is_integer() => Explicit,

        (Date | Nanoseconds { has_zone: false }, Timestamp)
        | (Date | Timestamp | Nanoseconds { .. }, TimestampTz)
        | (Time, Interval) => Implicit,
        (
            Timestamp | TimestampTz | Nanoseconds { .. },
            Date | Time | Timestamp | Nanoseconds { .. },
        ) => Assignment,
        (Date, Nanoseconds { .. }) | (Interval, Time) => Assignment,
        (_, Date | Timestamp | TimestampTz) if from.is_number() => Explicit,

        (Json | Jsonb | Record(_) | Array(_) | Map(_), Json | Jsonb) => Assignment,
        (Jsonb, _) if to.is_number() || *to == Boolean => Explicit,

        (Array(from) | CatalogVector(from), Array(to)) | (Map(from), Map(to)) => context(from, to)?,
        (Record(from), Record(to)) if from.len() == to.len() => from
            .iter()
            .zip(to.iter())
            .try_fold(Implicit, |all, (from, to)| Some(all.max(context(&from.1, &to.1)?)))?,

        (Tensor(from), Tensor(to)) => {
            if from.is_vector() == to.is_vector() {
                Implicit
            } else {
                Assignment
            }
        }
        (Array(_), Tensor(_))
            if matches!(leaf(from), Tensor(_) | Boolean | Mixed | Unknown)
                || leaf(from).is_number() =>
        {
            Assignment
        }
        (Array(_), Tensor(_)) if *leaf(from) == Text => Explicit,
        (Tensor(_), Array(_)) if leaf(to).is_number() => Assignment,
        (Tensor(it), other) | (other, Tensor(it))
            if !it.is_vector() && (other.is_number() || *other == Boolean) =>
        {
            Explicit
        }
        (Json | Jsonb, Tensor(_)) | (Tensor(_), Json | Jsonb) => Explicit,

        // The remaining casts convert through text.
        _ if to.category() == Category::String => Assignment,
        _ if from.category() == Category::String => Explicit,
        _ => return None,
    })
}

/// Returns whether each value of a type is also the representation of its cast to another.
#[must_use]
pub fn is_free(from: &Type, to: &Type) -> bool {
    use Type::{
        Array, Bpchar, CatalogVector, Char, Jsonb, Name, Oid, Text, TimestampText, Unknown, Varchar,
    };
    match (from, to) {
        (
            Unknown | Text | Varchar(_) | Name | TimestampText,
            Text | Varchar(None) | Bpchar | Name | TimestampText,
        )
        | (
            Char(_) | Type::Letter | Type::Uuid | Type::Json | Jsonb | Type::Xml | Type::Numeric,
            Text | Varchar(None) | Name,
        )
        | (Jsonb, Type::Json)
        | (Oid(_), Oid(_) | Type::BigInt)
        | (Char(_), Char(0)) => true,
        (Varchar(Some(from)) | Char(from @ 1..), Varchar(Some(to)))
        | (Char(from @ 1..), Char(to)) => from <= to,
        (Type::Tensor(from), Type::Tensor(to)) => {
            from.is_vector() == to.is_vector()
                && to.refined(*from) == *from
                && (to.shape().is_none() || from.shape().is_some())
        }
        (Array(from) | CatalogVector(from), Array(to)) | (Type::Map(from), Type::Map(to)) => {
            is_free(from, to)
        }
        (Type::Record(from), Type::Record(to)) => {
            from.len() == to.len()
                && from
                    .iter()
                    .zip(to.iter())
                    .all(|(from, to)| from.0 == to.0 && is_free(&from.1, &to.1))
        }
        _ => from == to,
    }
}

/// Casts a column.
///
/// # Errors
/// Fails like [`datum`] for any of its values.
pub fn array(
    values: &ArrayRef,
    from: &Type,
    to: &Declared,
    context: Context,
    env: &Environment,
) -> Result<ArrayRef> {
    vectorized(values, from, to, context, env)
        .map_or_else(|| by_row(values, from, to, |it| datum(it, from, to, context, env)), Ok)
}

/// Casts a column explicitly, and gives null for each value that is invalid or out of range.
///
/// # Errors
/// Fails if there is no such cast, or if a limit is exceeded.
pub fn try_array(
    values: &ArrayRef,
    from: &Type,
    to: &Declared,
    env: &Environment,
) -> Result<ArrayRef> {
    if let Some(results) = vectorized(values, from, to, Explicit, env) {
        return Ok(results);
    }
    by_row(values, from, to, |value| match datum(value, from, to, Explicit, env) {
        Err(error) if error.is_data_exception() => Ok(Datum::Null),
        other => other,
    })
}

fn by_row<'a>(
    values: &'a ArrayRef,
    from: &Type,
    to: &Declared,
    cast: impl Fn(Datum<'a>) -> Result<Datum<'a>>,
) -> Result<ArrayRef> {
    let (reader, mut results) =
        (Reader::new(from, values), Builder::new(&to.sql_type, values.len()));
    for row in 0..values.len() {
        results.push(&cast(reader.get(row))?)?;
    }
    Ok(results.finish())
}

/// Casts texts of timestamps to `timestamptz`.
fn instants(values: &ArrayRef, zone: time::Zone) -> Option<ArrayRef> {
    let (texts, mut reader) = (values.as_string_view_opt()?, time::InstantReader::new(zone));
    let mut instants = vec![0; texts.len()];
    for (row, instant) in instants.iter_mut().enumerate().filter(|it| texts.is_valid(it.0)) {
        *instant = i64::try_from(reader.read(texts.value(row))? + 500).ok()?.div_euclid(1000);
    }
    let instants = TimestampMicrosecondArray::new(instants.into(), texts.nulls().cloned());
    Some(Arc::new(instants.with_data_type(Type::TimestampTz.arrow())))
}

/// Casts finite timestamps to their dates in a zone.
fn dates(values: &ArrayRef, zone: time::Zone) -> Option<ArrayRef> {
    let day = |instant| {
        let local = zone.local(instant).ok().filter(|it| time::is_finite(*it)).ok_or(())?;
        local.div_euclid(time::DAY_US).try_into().map_err(drop)
    };
    let instants = values.as_primitive_opt::<TimestampMicrosecondType>()?;
    Some(Arc::new(instants.try_unary::<_, Date32Type, _>(day).ok()?))
}

/// Returns `None` if the rows must be cast one by one. That includes all failures, because a list or a record can hide values
/// that no row has, and because Arrow's errors have other codes.
fn vectorized(
    values: &ArrayRef,
    from: &Type,
    to: &Declared,
    context: Context,
    env: &Environment,
) -> Option<ArrayRef> {
    let target = &to.sql_type;
    let kernel = || {
        cast_with_options(
            values,
            &target.arrow(),
            &CastOptions { safe: false, ..CastOptions::default() },
        )
        .ok()
    };
    match (from, target) {
        _ if to.modifier != Modifier::None => None,
        _ if is_free(from, target) => Some(Arc::clone(values)),
        (Type::Mixed, Type::Text | Type::Varchar(None)) => Some(mixed::texts(values)),
        (Type::Real, Type::Double) => kernel(),
        (Type::TimestampText, Type::TimestampTz) => instants(values, env.zone),
        // A local time is a round trip from its instant, unless the offset changes.
        (Type::TimestampText, Type::Date) if env.zone.is_fixed() => {
            dates(&instants(values, env.zone)?, env.zone)
        }
        (Type::Timestamp, Type::Date) => dates(values, time::Zone::UTC),
        (Type::TimestampTz, Type::Date) => dates(values, env.zone),
        (
            Type::BigInt | Type::Integer,
            &Type::Decimal(precision @ ..=NARROW_DECIMAL_DIGITS_MAX, scale),
        ) if from.digits()?.0 <= (precision - scale).into() => {
            let factor = 10_i128.pow(scale.into());
            let decimals: Decimal128Array = match values.as_primitive_opt::<Int64Type>() {
                Some(integers) => integers.unary(|it| i128::from(it) * factor),
                None => values.as_primitive_opt::<Int32Type>()?.unary(|it| i128::from(it) * factor),
            };
            Some(Arc::new(decimals.with_data_type(target.arrow())))
        }
        _ if from.is_integer()
            && (target.is_integer() || matches!(target, Type::Real | Type::Double)) =>
        {
            kernel()
        }
        _ if let (Some(from), Type::Decimal(precision, scale)) = (from.digits(), target) => {
            (from.1 <= (*scale).into() && from.0 <= (precision - scale).into()).then(kernel)?
        }
        (_, Type::Text) if from.is_number() || from.category() == Category::DateTime => {
            let (reader, mut texts, mut buffer) = (
                Reader::new(from, values),
                StringViewBuilder::with_capacity(values.len()),
                String::new(),
            );
            for row in 0..values.len() {
                buffer.clear();
                text::write(from, &reader.get(row), env, &mut buffer);
                texts.append_option(values.is_valid(row).then_some(&buffer));
            }
            Some(Arc::new(texts.finish()))
        }
        (Type::Array(from), Type::Array(element)) => {
            let lists = values.as_list_opt::<i32>()?;
            let items =
                array(lists.values(), from, &(**element).clone().into(), context, env).ok()?;
            Some(column::list(lists.offsets().clone(), items, lists.nulls().cloned()))
        }
        (Type::Record(from), Type::Record(fields)) if from.len() == fields.len() => {
            let columns =
                values.as_struct_opt()?.columns().iter().zip(from.iter().zip(fields.iter()));
            let columns = columns.map(|(it, (from, to))| {
                array(it, &from.1, &to.1.clone().into(), context, env).ok()
            });
            Some(column::record(
                target.arrow(),
                columns.collect::<Option<_>>()?,
                values.nulls().cloned(),
                values.len(),
            ))
        }
        _ => None,
    }
}

/// Returns the position of a number type in the order of implicit casts.
fn rank(sql_type: &Type) -> Option<u8> {
    Some(match sql_type {
        Type::SmallInt => 0,
        Type::Integer => 1,
        Type::BigInt => 2,
        Type::Decimal(..) | Type::Numeric => 3,
        Type::Real => 4,
        Type::Double => 5,
        _ => return None,
    })
}

/// Returns the type within any number of arrays.
pub(crate) fn leaf(sql_type: &Type) -> &Type {
    if let Type::Array(element) = sql_type { leaf(element) } else { sql_type }
}
