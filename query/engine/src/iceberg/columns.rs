//! Maps Arrow columns to the columns of an Iceberg table.
//!
//! A column has the type of its field, or a wider one, so no conversion loses a value.

use std::sync::Arc;

use datafusion::arrow::array::StringViewArray;
use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, ListArray, RecordBatch, RecordBatchOptions, StructArray,
    new_null_array,
};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Field as ArrowField, Fields, SchemaRef, TimeUnit};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{EncoderOptions, make_encoder};
use datafusion::parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use pyralog_iceberg::{Field, Type};
use pyralog_values::column::Reader;
use pyralog_values::{self as values, Environment, text};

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
        scalar => Some(source_type(&scalar.sql_type().arrow())),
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
    let rows = StructArray::from(rows.clone());
    let types = rows.fields().iter().map(|it| values::Type::of_field(it));
    let types: Vec<_> = types.filter(|_| origin == Origin::Source).collect();
    let arrays = conform_fields(origin, &rows, &types, columns, schema.fields())?;
    RecordBatch::try_new_with_options(
        Arc::clone(schema),
        arrays,
        &RecordBatchOptions::new().with_row_count(Some(rows.len())),
    )
}

/// Converts the fields of a struct. Only those of the source have `types`.
fn conform_fields(
    origin: Origin,
    rows: &StructArray,
    types: &[values::Type],
    columns: &[Field],
    targets: &Fields,
) -> Result<Vec<ArrayRef>> {
    let arrays = columns.iter().zip(targets).map(|(column, target)| {
        // All data files are replaced together with a column, so a name identifies one in a data file.
        let name = if origin == Origin::Source { column.source() } else { &column.name };
        match rows.fields().find(name) {
            Some((at, _)) => conform_values(
                origin,
                rows.column(at),
                types.get(at),
                &column.data_type,
                target.data_type(),
            ),
            None => Ok(new_null_array(target.data_type(), rows.len())),
        }
    });
    arrays.collect()
}

fn conform_values(
    origin: Origin,
    values: &ArrayRef,
    own: Option<&values::Type>,
    column: &Type,
    target: &DataType,
) -> Result<ArrayRef> {
    Ok(match (column, target, values.data_type()) {
        (Type::Struct(columns), DataType::Struct(targets), DataType::Struct(_)) => {
            let types = match own {
                Some(values::Type::Record(fields)) => {
                    fields.iter().map(|it| it.1.clone()).collect()
                }
                _ => Vec::new(),
            };
            let arrays = conform_fields(origin, values.as_struct(), &types, columns, targets)?;
            Arc::new(StructArray::try_new(targets.clone(), arrays, values.nulls().cloned())?)
        }
        (Type::List(_, element), DataType::List(field), DataType::List(_) | DataType::Map(..)) => {
            let (offsets, items) = match values.as_map_opt() {
                Some(map) => (map.offsets(), Arc::new(map.entries().clone()) as ArrayRef),
                None => (
                    values.as_list::<i32>().offsets(),
                    Arc::clone(values.as_list::<i32>().values()),
                ),
            };
            let items = conform_values(
                origin,
                &items,
                own.and_then(values::Type::element),
                element,
                field.data_type(),
            )?;
            Arc::new(ListArray::try_new(
                Arc::clone(field),
                offsets.clone(),
                items,
                values.nulls().cloned(),
            )?)
        }
        // An archive converts its files after a change of type, as the JSON reader would have converted their records.
        (Type::List(..), DataType::List(_), own) if origin == Origin::DataFile => {
            let offsets = OffsetBuffer::from_repeated_length(1, values.len());
            let lists = ListArray::try_new(
                item_field(own),
                offsets,
                Arc::clone(values),
                values.nulls().cloned(),
            )?;
            conform_values(origin, &(Arc::new(lists) as _), None, column, target)?
        }
        (Type::Struct(_), _, own) if origin == Origin::DataFile => {
            let fields = vec![ArrowField::new(OTHER, own.clone(), true)];
            let objects = StructArray::try_new(
                fields.into(),
                vec![Arc::clone(values)],
                values.nulls().cloned(),
            )?;
            conform_values(origin, &(Arc::new(objects) as _), None, column, target)?
        }
        (Type::String, _, own) if origin == Origin::DataFile && own.is_nested() => {
            json_texts(values)?
        }
        // The shapes differ only if the field has no type of its own, because it has only nulls in the log.
        (.., own) if own.is_nested() || target.is_nested() => new_null_array(target, values.len()),
        (Type::String, ..)
            if let Some(own) = own
                .filter(|it| !matches!(it, values::Type::Text | values::Type::TimestampText)) =>
        {
            let (reader, environment) = (Reader::new(own, values), Environment::default());
            let text =
                |row| reader.get(row).non_null().map(|it| text::to_string(own, it, &environment));
            Arc::new((0..values.len()).map(text).collect::<StringViewArray>())
        }
        _ => cast_with_options(
            values,
            target,
            &CastOptions { safe: false, ..CastOptions::default() },
        )?,
    })
}

fn item_field(data_type: &DataType) -> Arc<ArrowField> {
    Arc::new(ArrowField::new_list_field(data_type.clone(), true))
}

fn json_texts(values: &ArrayRef) -> Result<ArrayRef> {
    let (field, options) = (item_field(values.data_type()), EncoderOptions::default());
    let mut encoder = make_encoder(&field, values, &options)?;
    let texts = (0..values.len()).map(|row| {
        let mut json = Vec::new();
        values.is_valid(row).then(|| encoder.encode(row, &mut json))?;
        Some(String::from_utf8_lossy_owned(json))
    });
    Ok(Arc::new(texts.collect::<StringViewArray>()))
}
