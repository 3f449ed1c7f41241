//! Gives results the Arrow types that other programs expect.

use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::{
    Array as _, ArrayRef, BooleanArray, FixedSizeListArray, Int32Array, ListArray, PrimitiveArray,
    RecordBatch, RecordBatchOptions, StructArray, new_empty_array, types,
};
use arrow_buffer::{Buffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::{DataType, Field, Schema, TimeUnit};
use pyralog_tensor::limits::ARROW_COLUMN_BYTES_MAX;
use pyralog_tensor::{Element, Tensor, TensorType};
use serde_json::json;

use super::{EXTENSION_KEY, convert, type_of};
use crate::cast::{self, Context};
use crate::limits::{DECIMAL_DIGITS_MAX, EXPORTED_SCALE};
use crate::{Environment, Error, Result, Type, column};

/// An exported column.
struct Exported {
    field: Field,
    values: ArrayRef,
    /// The type that importing it can restore.
    restored: Type,
}

/// Returns the field that [`export`] gives a column of a result.
///
/// # Errors
/// Fails for a tensor whose element type or rank is not known.
pub fn export_field(field: &Field, env: &Environment) -> Result<Field> {
    tagged(field, &new_empty_array(field.data_type()), env).map(|it| it.0)
}

/// Converts a batch of a result, whose schema has its [`Environment`].
///
/// # Errors
/// Fails like [`export_field`], or if the Arrow type cannot hold a value, such as a `numeric` that is NaN.
pub fn export(batch: &RecordBatch) -> Result<RecordBatch> {
    let env = Environment::of_schema(batch.schema_ref());
    let columns = batch
        .schema_ref()
        .fields()
        .iter()
        .zip(batch.columns())
        .map(|(field, it)| tagged(field, it, &env));
    let (fields, columns): (Vec<_>, Vec<_>) = columns.collect::<Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
}

fn tagged(field: &Field, values: &ArrayRef, env: &Environment) -> Result<(Field, ArrayRef)> {
    let sql_type = Type::of_field(field);
    let imported = if *values.data_type() == sql_type.arrow() {
        Arc::clone(values)
    } else {
        super::import(values, &sql_type)?
    };
    let Exported { field, values, restored } =
        export_column(field.name(), &sql_type, &imported, env)?;
    Ok((if restored == type_of(&field) { field } else { restored.tag(field) }, values))
}

fn export_column(
    name: &str,
    sql_type: &Type,
    values: &ArrayRef,
    env: &Environment,
) -> Result<Exported> {
    let cast = |to: Type| cast::array(values, sql_type, &to.into(), Context::Assignment, env);
    let zoned =
        |unit| convert(values, &DataType::Timestamp(unit, Some(env.zone.to_string().into())));
    let nulls = values.nulls().cloned();
    let (values, restored): (ArrayRef, _) = match sql_type {
        Type::Numeric => (cast(Type::Decimal(DECIMAL_DIGITS_MAX, EXPORTED_SCALE))?, None),
        Type::Char(_) => (convert(&cast(Type::Bpchar)?, &DataType::Utf8)?, None),
        Type::Mixed => (convert(&cast(Type::Text)?, &DataType::Utf8)?, None),
        Type::TimestampText | Type::Json | Type::Jsonb | Type::Uuid => {
            (convert(&cast(Type::Text)?, &DataType::Utf8)?, Some(sql_type.clone()))
        }
        Type::TimestampTz => (zoned(TimeUnit::Microsecond)?, None),
        Type::Nanoseconds { has_zone: true } => (zoned(TimeUnit::Nanosecond)?, None),
        Type::Tensor(it) => (tensors(*it, values)?, None),
        Type::Array(element) | Type::CatalogVector(element) => {
            let lists = values.as_list::<i32>();
            let items = export_column("item", element, lists.values(), env)?;
            let lists = ListArray::try_new(
                Arc::new(items.field),
                lists.offsets().clone(),
                items.values,
                nulls,
            )?;
            (Arc::new(lists), Some(items.restored.array()))
        }
        Type::Map(value) => {
            let maps = values.as_map();
            let items = export_column("value", value, maps.values(), env)?;
            let maps = column::map(
                maps.offsets().clone(),
                &convert(maps.keys(), &DataType::Utf8)?,
                &items.values,
                nulls,
            );
            (maps, Some(Type::Map(Arc::new(items.restored))))
        }
        Type::Record(fields) => {
            let columns = fields
                .iter()
                .zip(values.as_struct().columns())
                .map(|((name, own), it)| export_column(name, own, it, env));
            let columns = columns.collect::<Result<Vec<_>>>()?;
            let restored = Type::Record(
                columns.iter().map(|it| (it.field.name().clone(), it.restored.clone())).collect(),
            );
            let (fields, columns): (Vec<_>, Vec<_>) =
                columns.into_iter().map(|it| (it.field, it.values)).unzip();
            (
                column::record(DataType::Struct(fields.into()), columns, nulls, values.len()),
                Some(restored),
            )
        }
        _ if values.data_type().is_string() => (convert(values, &DataType::Utf8)?, None),
        _ => (Arc::clone(values), None),
    };
    let mut field = Field::new(name, values.data_type().clone(), true);
    if let Type::Tensor(it) = *sql_type
        && !it.is_vector()
    {
        let (extension, parameters) = match fixed_size(it) {
            Some(_) => ("arrow.fixed_shape_tensor", json!({ "shape": it.shape() })),
            None => ("arrow.variable_shape_tensor", json!({ "uniform_shape": it.shape() })),
        };
        field.metadata_mut().insert(EXTENSION_KEY.to_owned(), extension.to_owned());
        field.metadata_mut().insert("ARROW:extension:metadata".to_owned(), parameters.to_string());
    }
    Ok(Exported { restored: restored.unwrap_or_else(|| type_of(&field)), field, values })
}

/// Returns vectors as lists, and tensors as the storage of Arrow's extension types.
fn tensors(tensor_type: TensorType, values: &ArrayRef) -> Result<ArrayRef> {
    let (Some(element), Some(shape)) = (tensor_type.element(), tensor_type.shape()) else {
        let error = Error::new(
            "0A000",
            format!("Arrow and Parquet need the element type and the rank of a {tensor_type}"),
        );
        return Err(error.hint("cast it to a type such as tensor<f32>[?,?]"));
    };
    let element = if element == Element::Bf16 { Element::F32 } else { element };
    let (to, size) = (TensorType::new(Some(element), Some(&shape))?, fixed_size(tensor_type));
    let narrow =
        |length: usize| i32::try_from(length).expect("a tensor has fewer than 2^31 elements");
    let (mut data, mut counts, mut shapes) = (Vec::new(), Vec::new(), Vec::new());
    for value in values.as_binary::<i64>() {
        let value = value.map(|it| Tensor::decode(it)?.cast(to)).transpose()?;
        let count = value.as_ref().map(Tensor::count).or(size).unwrap_or(0);
        let end = data.len() + count * element.width();
        if end > ARROW_COLUMN_BYTES_MAX {
            return Err(Error::new(
                "54000",
                format!(
                    "a batch of tensors exceeds {ARROW_COLUMN_BYTES_MAX} bytes in Arrow's layout"
                ),
            ));
        }
        data.extend_from_slice(value.as_ref().map_or(&[], Tensor::data));
        data.resize(end, 0);
        counts.push(count);
        shapes.extend(
            (0..shape.len()).map(|axis| value.as_ref().map_or(0, |it| narrow(it.shape()[axis]))),
        );
    }
    let (items, nulls) = (elements(element, &data), values.nulls().cloned());
    let fixed = |items: ArrayRef, size, nulls| {
        let item = Arc::new(Field::new_list_field(items.data_type().clone(), true));
        FixedSizeListArray::try_new(item, narrow(size), items, nulls)
            .map(|it| Arc::new(it) as ArrayRef)
    };
    if let Some(size) = size {
        return Ok(fixed(items, size, nulls)?);
    }
    let lists = column::list(OffsetBuffer::from_lengths(counts), items, nulls.clone());
    if tensor_type.is_vector() {
        return Ok(lists);
    }
    let shapes = fixed(Arc::new(Int32Array::from(shapes)), shape.len(), None)?;
    let fields = [("data", &lists), ("shape", &shapes)]
        .map(|(name, it)| Field::new(name, it.data_type().clone(), true));
    Ok(Arc::new(StructArray::try_new(Vec::from(fields).into(), vec![lists, shapes], nulls)?))
}

/// Returns the number of elements that all values have. Parquet cannot store lists whose fixed size is 0.
fn fixed_size(tensor_type: TensorType) -> Option<usize> {
    tensor_type.shape()?.into_iter().product::<Option<usize>>().filter(|it| *it > 0)
}

fn elements(element: Element, data: &[u8]) -> ArrayRef {
    fn typed<T: types::ArrowPrimitiveType>(data: &[u8]) -> ArrayRef {
        Arc::new(PrimitiveArray::<T>::new(ScalarBuffer::from(Buffer::from_slice_ref(data)), None))
    }
    match element {
        Element::Bool => {
            Arc::new(BooleanArray::new(data.iter().map(|it| *it != 0).collect(), None))
        }
        Element::U8 => typed::<types::UInt8Type>(data),
        Element::U16 => typed::<types::UInt16Type>(data),
        Element::U32 => typed::<types::UInt32Type>(data),
        Element::U64 => typed::<types::UInt64Type>(data),
        Element::I8 => typed::<types::Int8Type>(data),
        Element::I16 => typed::<types::Int16Type>(data),
        Element::I32 => typed::<types::Int32Type>(data),
        Element::I64 => typed::<types::Int64Type>(data),
        Element::F16 => typed::<types::Float16Type>(data),
        Element::Bf16 | Element::F32 => typed::<types::Float32Type>(data),
        Element::F64 => typed::<types::Float64Type>(data),
    }
}
