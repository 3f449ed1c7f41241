//! Converts the Arrow types of files and other programs to ours, and back.

mod export;

use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::types::{Float32Type, Float64Type, Int64Type, IntervalMonthDayNanoType};
use arrow_array::{Array as _, ArrayRef, StringViewArray, new_null_array};
use arrow_buffer::IntervalMonthDayNano;
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{DataType, Field, TimeUnit};

use crate::cast::{self, Context};
use crate::limits::DECIMAL_DIGITS_MAX;
use crate::{Category, Environment, Error, Result, Type, column, text};
pub use export::{export, export_field};

const EXTENSION_KEY: &str = "ARROW:extension:name";

/// Returns the type that holds all values of a field. It ignores what [`Type::tag`] has recorded.
#[must_use]
pub fn type_of(field: &Field) -> Type {
    match (field.metadata().get(EXTENSION_KEY).map(String::as_str), field.data_type()) {
        (Some("arrow.uuid"), DataType::FixedSizeBinary(16)) => Type::Uuid,
        (Some("arrow.json"), it) if it.is_string() => Type::Json,
        (_, other) => natural_type(other),
    }
}

/// Returns whether [`import`] converts an Arrow type to a type.
#[must_use]
pub fn can_import(data_type: &DataType, to: &Type) -> bool {
    match (unpacked(data_type), to) {
        (DataType::Null, _) | (DataType::FixedSizeBinary(16), Type::Uuid) => true,
        (from, Type::Array(element) | Type::CatalogVector(element)) => {
            item(from).is_some_and(|it| can_import(it.data_type(), element))
        }
        (DataType::Struct(own), Type::Record(fields)) => {
            own.len() == fields.len()
                && own.iter().zip(fields.iter()).all(|(own, it)| can_import(own.data_type(), &it.1))
        }
        (DataType::Map(entries, _), Type::Map(value)) => {
            map_value(entries).is_some_and(|it| can_import(it.data_type(), value))
        }
        (from, _) if from.is_string() => to.arrow() == DataType::Utf8View,
        (from, _) => match (natural_type(from), to) {
            (own, _) if own == *to || *from == to.arrow() => true,
            (Type::Real, Type::Double)
            | (Type::Nanoseconds { has_zone: true }, Type::TimestampTz)
            | (Type::Nanoseconds { has_zone: false }, Type::Timestamp) => true,
            (own, Type::Numeric) => own.digits().is_some(),
            (own, Type::Oid(_)) => own.is_integer(),
            (own, _) => own.digits().zip(to.digits()).is_some_and(|(own, to)| own.1 <= to.1),
        },
    }
}

/// Gives a column the representation of a type for which [`can_import`] holds.
///
/// # Errors
/// Fails if a value would change.
pub fn import(values: &ArrayRef, to: &Type) -> Result<ArrayRef> {
    let (from, target) = (values.data_type(), to.arrow());
    let nulls = values.nulls().cloned();
    Ok(match (from, to) {
        (DataType::Null, _) => new_null_array(&target, values.len()),
        (DataType::Dictionary(..) | DataType::RunEndEncoded(..), _) => {
            import(&convert(values, unpacked(from))?, to)?
        }
        (_, Type::Array(element) | Type::CatalogVector(element)) if let Some(item) = item(from) => {
            let lists = convert(values, &DataType::List(Arc::clone(item)))?;
            let lists = lists.as_list::<i32>();
            column::list(lists.offsets().clone(), import(lists.values(), element)?, nulls)
        }
        (DataType::Struct(own), Type::Record(fields)) if own.len() == fields.len() => {
            // A null record has only null fields.
            let (_, columns) = values.as_struct().flatten();
            let columns = columns.iter().zip(fields.iter()).map(|(it, field)| import(it, &field.1));
            column::record(target, columns.collect::<Result<_>>()?, nulls, values.len())
        }
        (DataType::Map(..), Type::Map(value)) => {
            let maps = values.as_map();
            column::map(
                maps.offsets().clone(),
                &convert(maps.keys(), &DataType::Utf8View)?,
                &import(maps.values(), value)?,
                nulls,
            )
        }
        (_, Type::Real) => {
            let floats = convert(values, &target)?;
            Arc::new(
                floats
                    .as_primitive::<Float32Type>()
                    .unary::<_, Float32Type>(|it| if it.is_nan() { f32::NAN } else { it + 0.0 }),
            )
        }
        (_, Type::Double) => Arc::new(
            convert(values, &target)?
                .as_primitive::<Float64Type>()
                .unary::<_, Float64Type>(column::canonical),
        ),
        (DataType::FixedSizeBinary(16), Type::Uuid) => {
            let uuid = |bytes: &[u8]| Some(text::uuid(u128::from_be_bytes(bytes.try_into().ok()?)));
            Arc::new(
                values
                    .as_fixed_size_binary()
                    .iter()
                    .map(|it| uuid(it?))
                    .collect::<StringViewArray>(),
            )
        }

        _ if *from == target => Arc::clone(values),
        (_, Type::Numeric | Type::Jsonb | Type::Uuid | Type::Char(_)) => {
            let own = natural_type(from);
            let values = if own == Type::Numeric {
                convert(values, &target)?
            } else {
                import(values, &own)?
            };
            let own = if own == Type::Numeric { Type::Text } else { own };
            cast::array(
                &values,
                &own,
                &to.clone().into(),
                Context::Assignment,
                &Environment::default(),
            )?
        }
        (DataType::Duration(unit), Type::Interval) => {
            let nanoseconds = rescale(values, tick(*unit), 1, to)?;
            Arc::new(
                nanoseconds
                    .as_primitive::<Int64Type>()
                    .unary::<_, IntervalMonthDayNanoType>(|it| IntervalMonthDayNano::new(0, 0, it)),
            )
        }
        (DataType::Timestamp(unit, _) | DataType::Time32(unit) | DataType::Time64(unit), _)
            if to.category() == Category::DateTime =>
        {
            let own = if matches!(to, Type::Nanoseconds { .. }) { 1 } else { 1000 };
            convert(&rescale(values, tick(*unit), own, to)?, &target)?
        }
        (DataType::Date64, Type::Date) => {
            convert(&convert(&rescale(values, 1, 86_400_000, to)?, &DataType::Int32)?, &target)?
        }
        _ => convert(values, &target)?,
    })
}

fn natural_type(data_type: &DataType) -> Type {
    match data_type {
        DataType::Null => Type::Unknown,
        DataType::Boolean => Type::Boolean,
        DataType::Int8 | DataType::UInt8 | DataType::Int16 => Type::SmallInt,
        DataType::UInt16 | DataType::Int32 => Type::Integer,
        DataType::UInt32 | DataType::Int64 => Type::BigInt,
        DataType::UInt64 => Type::Decimal(20, 0),
        DataType::Float16 | DataType::Float32 => Type::Real,
        DataType::Float64 => Type::Double,
        &(DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale)) => {
            let whole = i32::from(precision.min(DECIMAL_DIGITS_MAX)) - i32::from(scale);
            Type::decimal(whole.max(0).unsigned_abs(), scale.max(0).unsigned_abs().into())
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View | DataType::Union(..) => {
            Type::Text
        }
        DataType::Binary
        | DataType::LargeBinary
        | DataType::BinaryView
        | DataType::FixedSizeBinary(_) => Type::Bytea,
        DataType::Date32 | DataType::Date64 => Type::Date,
        DataType::Time32(_) | DataType::Time64(_) => Type::Time,
        DataType::Timestamp(TimeUnit::Nanosecond, zone) => {
            Type::Nanoseconds { has_zone: zone.is_some() }
        }
        DataType::Timestamp(_, None) => Type::Timestamp,
        DataType::Timestamp(_, Some(_)) => Type::TimestampTz,
        DataType::Duration(_) | DataType::Interval(_) => Type::Interval,
        DataType::Dictionary(..) | DataType::RunEndEncoded(..) => natural_type(unpacked(data_type)),
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::FixedSizeList(item, _) => type_of(item).array(),
        DataType::Struct(fields) => {
            Type::Record(fields.iter().map(|it| (it.name().clone(), type_of(it))).collect())
        }
        DataType::Map(entries, _) => {
            Type::Map(Arc::new(map_value(entries).map_or(Type::Unknown, type_of)))
        }
    }
}

fn unpacked(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::Dictionary(_, values) => unpacked(values),
        DataType::RunEndEncoded(_, values) => unpacked(values.data_type()),
        other => other,
    }
}

fn item(data_type: &DataType) -> Option<&Arc<Field>> {
    match data_type {
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::FixedSizeList(item, _) => Some(item),
        _ => None,
    }
}

fn map_value(entries: &Field) -> Option<&Field> {
    if let DataType::Struct(pair) = entries.data_type() {
        pair.get(1).map(|it| &**it)
    } else {
        None
    }
}

fn convert(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let converted =
        cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() });
    converted.map_err(|error| Error::new("22000", error.to_string()))
}

/// Returns the nanoseconds of a unit.
fn tick(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1_000_000_000,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1000,
        TimeUnit::Nanosecond => 1,
    }
}

/// Converts times to the integers that count them in another unit.
fn rescale(values: &ArrayRef, from: i64, to: i64, sql_type: &Type) -> Result<ArrayRef> {
    let is_narrow = matches!(values.data_type(), DataType::Time32(_));
    let integers = convert(
        &if is_narrow { convert(values, &DataType::Int32)? } else { Arc::clone(values) },
        &DataType::Int64,
    )?;
    if from == to {
        return Ok(integers);
    }
    let exact = |it: i64| {
        if from > to {
            it.checked_mul(from / to)
        } else {
            (it % (to / from) == 0).then(|| it / (to / from))
        }
    };
    let inexact = || {
        Error::new(
            "22008",
            format!(
                "the type {sql_type} cannot hold a value of the Arrow type {}",
                values.data_type()
            ),
        )
    };
    Ok(Arc::new(
        integers
            .as_primitive::<Int64Type>()
            .try_unary::<_, Int64Type, _>(|it| exact(it).ok_or_else(inexact))?,
    ))
}
