//! Maps Arrow columns to the columns of an Iceberg table.
//!
//! The usual case copies no values. Only a field that has changed its type needs casts, to fill its older columns where possible.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, Int32Array, ListArray, RecordBatch, StructArray,
    new_null_array,
};
use datafusion::arrow::compute::kernels::cmp::distinct;
use datafusion::arrow::compute::{
    CastOptions, can_cast_types, cast, cast_with_options, is_not_null, is_null, nullif, take,
};
use datafusion::arrow::datatypes::{DataType, Field as ArrowField, Fields, SchemaRef, TimeUnit};
use datafusion::arrow::error::ArrowError;
use datafusion::parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use pyralog_iceberg::{Field, Type};

use crate::json::{Kind, OTHER};

type Result<T> = std::result::Result<T, ArrowError>;

/// The origin of a batch of rows, which determines the names of its columns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Source,
    /// A data file of the same table, possibly with an older schema.
    DataFile,
}

/// Returns the Iceberg types of Arrow fields. A type that Iceberg or one of its main readers lacks becomes a string.
#[must_use]
pub fn source_fields(fields: &Fields) -> Vec<Field> {
    fields.iter().map(|it| Field::new(it.name(), source_type(it.data_type()))).collect()
}

pub(super) fn source_type(data_type: &DataType) -> Type {
    match data_type {
        DataType::Boolean => Type::Boolean,
        DataType::Int16 | DataType::Int32 => Type::Int,
        DataType::Int64 => Type::Long,
        DataType::Float32 => Type::Float,
        DataType::Float64 => Type::Double,
        // The Parquet writer stores a single digit in 64 bits, where Iceberg prescribes 32.
        DataType::Decimal128(precision, scale @ 0..) => {
            Type::Decimal(2.max(*precision), scale.cast_unsigned())
        }
        DataType::Date32 => Type::Date,
        DataType::Timestamp(_, None) => Type::Timestamp,
        DataType::Timestamp(_, Some(_)) => Type::Timestamptz,
        DataType::Binary | DataType::BinaryView => Type::Binary,
        DataType::Struct(fields) => Type::Struct(source_fields(fields)),
        // The keys of an Iceberg map must be unique, unlike the headers of a record.
        DataType::List(element) | DataType::Map(element, _) => {
            Type::List(0, Box::new(source_type(element.data_type())))
        }
        _ => Type::String,
    }
}

/// Returns the type of a JSON field, or `None` if it has only had nulls. Its first value then does not count as a change of type.
pub(super) fn json_type(kind: &Kind) -> Option<Type> {
    match kind {
        Kind::Null => None,
        Kind::List(element) => Some(Type::List(0, Box::new(json_type(element)?))),
        Kind::Object(object) => {
            let parts = object.parts();
            let fields =
                parts.iter().filter_map(|(name, kind)| Some(Field::new(name, json_type(kind)?)));
            Some(fields.collect::<Vec<_>>()).filter(|it| !it.is_empty()).map(Type::Struct)
        }
        scalar => Some(source_type(&scalar.data_type())),
    }
}

/// Returns the fields with which columns are written to Parquet.
pub(super) fn arrow_fields(columns: &[Field]) -> Fields {
    columns.iter().map(|it| arrow_field(&it.name, it.id, &it.data_type)).collect()
}

fn arrow_field(name: &str, id: u64, data_type: &Type) -> ArrowField {
    let data_type = match data_type {
        Type::Boolean => DataType::Boolean,
        Type::Int => DataType::Int32,
        Type::Long => DataType::Int64,
        Type::Float => DataType::Float32,
        Type::Double => DataType::Float64,
        Type::Decimal(precision, scale) => DataType::Decimal128(*precision, scale.cast_signed()),
        Type::Date => DataType::Date32,
        Type::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        Type::Timestamptz => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        Type::String => DataType::Utf8View,
        Type::Binary => DataType::BinaryView,
        Type::Struct(fields) => DataType::Struct(arrow_fields(fields)),
        Type::List(id, element) => DataType::List(arrow_field("element", *id, element).into()),
    };
    ArrowField::new(name, data_type, true)
        .with_metadata([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())].into())
}

/// Converts rows to a table's `columns`, whose [`arrow_fields`] are `schema`.
pub(super) fn conform(
    origin: Origin,
    rows: &RecordBatch,
    columns: &[Field],
    schema: &SchemaRef,
) -> Result<RecordBatch> {
    let arrays = conform_fields(origin, &rows.clone().into(), columns, schema.fields())?;
    RecordBatch::try_new(Arc::clone(schema), arrays)
}

fn conform_fields(
    origin: Origin,
    rows: &StructArray,
    columns: &[Field],
    targets: &Fields,
) -> Result<Vec<ArrayRef>> {
    let arrays = columns.iter().zip(targets).map(|(column, target)| {
        // The columns of a log are never renamed or dropped, so a name identifies one in a data file.
        let name = if origin == Origin::Source { column.source() } else { &column.name };
        match rows.column_by_name(name) {
            Some(values) => conform_values(origin, values, &column.data_type, target.data_type()),
            None => Ok(new_null_array(target.data_type(), rows.len())),
        }
    });
    arrays.collect()
}

fn conform_values(
    origin: Origin,
    values: &ArrayRef,
    column: &Type,
    target: &DataType,
) -> Result<ArrayRef> {
    Ok(match (column, target, values.data_type()) {
        (Type::Struct(columns), DataType::Struct(targets), DataType::Struct(_)) => {
            let arrays = conform_fields(origin, values.as_struct(), columns, targets)?;
            let objects = StructArray::try_new(targets.clone(), arrays, values.nulls().cloned())?;
            match other_values(values.as_struct()) {
                Some((name, others)) if columns.iter().all(|it| it.source() != name) => {
                    nullif(&objects, &is_not_null(others)?)?
                }
                _ => Arc::new(objects),
            }
        }
        (Type::List(_, element), DataType::List(field), DataType::List(_) | DataType::Map(..)) => {
            let (offsets, items) = match values.as_map_opt() {
                Some(map) => (map.offsets(), Arc::new(map.entries().clone()) as ArrayRef),
                None => (
                    values.as_list::<i32>().offsets(),
                    Arc::clone(values.as_list::<i32>().values()),
                ),
            };
            let items = conform_values(origin, &items, element, field.data_type())?;
            Arc::new(ListArray::try_new(
                Arc::clone(field),
                offsets.clone(),
                items,
                values.nulls().cloned(),
            )?)
        }
        // The field has since had other shapes. Its values are then wrapped in lists of one element, or in the field `_other`.
        (.., DataType::List(_)) => {
            let lists = values.as_list::<i32>();
            let only = |row| {
                (lists.is_valid(row) && lists.value_length(row) == 1).then(|| lists.offsets()[row])
            };
            let items =
                take(lists.values(), &(0..lists.len()).map(only).collect::<Int32Array>(), None)?;
            conform_values(origin, &items, column, target)?
        }
        (.., DataType::Struct(_)) if let Some((_, others)) = other_values(values.as_struct()) => {
            conform_values(origin, &nullif(others, &is_null(values)?)?, column, target)?
        }
        (.., own) if own.is_nested() || target.is_nested() => new_null_array(target, values.len()),
        (.., own) if column.accepts(&source_type(own)) => cast_with_options(
            values,
            target,
            &CastOptions { safe: false, ..CastOptions::default() },
        )?,
        _ => convert_exactly(values, target)?,
    })
}

/// Returns the name and the values of the field in which a struct has the JSON values that are not objects.
fn other_values(values: &StructArray) -> Option<(&str, &ArrayRef)> {
    let last = values.fields().last().filter(|it| it.name().trim_end_matches('_') == OTHER)?;
    Some((last.name(), values.columns().last()?))
}

/// Converts values to the type of an older column. A value that this type cannot represent becomes null.
fn convert_exactly(values: &ArrayRef, target: &DataType) -> Result<ArrayRef> {
    let own = values.data_type();
    // Arrow would cast between numbers and booleans, and between numbers and their bytes.
    let is_text = |it: &DataType| it.is_string() || it.is_binary();
    let is_related = own.is_string()
        || target.is_string()
        || own.is_numeric() && target.is_numeric()
        || is_text(own) && is_text(target);
    if !is_related || !can_cast_types(own, target) || !can_cast_types(target, own) {
        return Ok(new_null_array(target, values.len()));
    }
    let converted = cast(values, target)?;
    if own.is_string() && target.is_floating() {
        return Ok(converted); // One double has many spellings.
    }
    nullif(&converted, &distinct(&cast(&converted, own)?, values)?)
}
