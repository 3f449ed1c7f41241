//! Converts texts, numbers and lists to vectors and tensors, and tensors to numbers.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, Float64Array, StringArray, new_empty_array,
};
use datafusion::arrow::compute::{cast, concat};
use datafusion::arrow::datatypes::{DataType, FieldRef, Float64Type, Int64Type};
use pyralog_engine::tensors::{self, TensorColumn};
use pyralog_tensor::{Element, Number, Tensor, TensorType};

use crate::column_type::ColumnType::{self, Text};
use crate::error::{Result, arrow, fail};

/// Returns what is known about a value of an Arrow type once it is a tensor, or `None` if it cannot become one.
pub(crate) fn source_type(data_type: &DataType) -> Option<TensorType> {
    let (mut leaf, mut shape) = (data_type, Vec::new());
    while let Some(item) = list_item(leaf) {
        let length = if let DataType::FixedSizeList(_, it) = leaf {
            usize::try_from(*it).ok()
        } else {
            None
        };
        shape.push(length);
        leaf = item.data_type();
    }
    let (element, inner) = match ColumnType::of_values(leaf) {
        _ if let element @ Some(_) = tensors::element_of(leaf) => (element, Some(Vec::new())),
        Ok(Text) if shape.is_empty() => (None, None),
        Ok(ColumnType::Tensor(inner)) => (inner.element(), inner.shape()),
        Ok(it) if it.is_number() || it == Text => (Some(Element::F64), Some(Vec::new())),
        _ => return None,
    };
    let shape = inner.map(|inner| [shape, inner].concat());
    Some(TensorType::new(element, shape.as_deref()).unwrap_or(TensorType::ANY))
}

/// Converts values for which [`source_type`] has a type.
pub(super) fn convert(values: &ArrayRef, to: TensorType) -> Result<ArrayRef> {
    if let Some(column) = TensorColumn::of(values) {
        let is_valid = column.tensor_type.is_vector() || !to.is_vector();
        let fits = |it: &Tensor<'_>| {
            to.admits(it.shape()) && to.element().is_none_or(|own| own == it.element())
        };
        if is_valid && column.values().all(|it| it.is_ok_and(|it| it.as_ref().is_none_or(fits))) {
            return Ok(column.with_type(to));
        }
        return tensors::collect(
            to,
            column.values().map(|it| Ok(it?.map(|it| it.cast(to)).transpose()?)),
        );
    }
    if values.data_type().is_string() {
        let texts = Text.convert(values, &Arc::default())?;
        // A parameter of a point statement is repeated for each row.
        let mut last = (None, None);
        let parse = |text: Option<_>| {
            if last.0 != text {
                last = (text, text.map(|it| Tensor::parse(it, to)).transpose()?);
            }
            Ok(last.1.clone())
        };
        return tensors::collect(to, texts.as_string::<i32>().iter().map(parse));
    }
    let element = to.element().or(source_type(values.data_type()).and_then(TensorType::element));
    let row =
        |row| values.is_valid(row).then(|| Ok(nested(values.slice(row, 1), element)?.cast(to)?));
    tensors::collect(to, (0..values.len()).map(row).map(Option::transpose))
}

/// Converts tensors without axes. The text of an `f32` would have too few digits for a wider type.
pub(super) fn to_number(column: &TensorColumn<'_>, to: ColumnType) -> Result<ArrayRef> {
    let zone = Arc::default();
    let mut numbers = vec![new_empty_array(&to.arrow(&zone))];
    for tensor in column.values() {
        let tensor = tensor?;
        if tensor.as_ref().is_some_and(|it| !it.shape().is_empty()) {
            return Err(fail("22000", format!("only a tensor without axes can be cast to {to}")));
        }
        let exact: ArrayRef = match tensor.map(|it| it.get(0)) {
            Some(Number::Float(float)) => Arc::new(Float64Array::from(vec![float])),
            integer => Arc::new(StringArray::from(vec![integer.map(|it| it.to_string())])),
        };
        numbers.push(to.convert(&exact, &zone)?);
    }
    concat(&numbers.iter().map(|it| &**it).collect::<Vec<_>>()).map_err(arrow)
}

pub(crate) fn list_item(data_type: &DataType) -> Option<&FieldRef> {
    match data_type {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Some(item)
        }
        _ => None,
    }
}

/// Converts the only value of an array: a number, or nested lists of numbers or tensors. `wanted` is the element type of the cast.
fn nested(mut values: ArrayRef, wanted: Option<Element>) -> Result<Tensor<'static>> {
    let mut shape = Vec::new();
    while let Some(item) = list_item(values.data_type()) {
        let lists = cast(&values, &DataType::List(Arc::clone(item))).map_err(arrow)?;
        let lists = lists.as_list::<i32>();
        let length = lists.offsets().lengths().next().unwrap_or(0);
        values = lists
            .values()
            .slice(lists.offsets()[0].cast_unsigned() as usize, lists.offsets().lengths().sum());
        if values.logical_null_count() > 0 {
            return Err(fail("22004", "array must not contain nulls"));
        } else if lists.offsets().lengths().any(|it| it != length) {
            return Err(fail("22000", "the rows of a tensor must have the same length"));
        }
        shape.push(length);
    }
    Ok(match tensors::element_of(values.data_type()) {
        Some(element) if element.is_float() => {
            let floats = cast(&values, &DataType::Float64).map_err(arrow)?;
            let floats = floats.as_primitive::<Float64Type>().values().iter();
            Tensor::collect(element, shape, floats.map(|it| Ok(Number::Float(*it))))?
        }
        Some(element) if element != Element::U64 => {
            let integers = cast(&values, &DataType::Int64).map_err(arrow)?;
            let integers = integers.as_primitive::<Int64Type>().values().iter();
            Tensor::collect(element, shape, integers.map(|it| Ok(Number::Integer((*it).into()))))?
        }
        // The text of any other value has all of its digits.
        _ => {
            let texts = Text.convert(&values, &"UTC".into())?;
            let texts: Vec<_> = texts.as_string::<i32>().iter().flatten().collect();
            let all =
                Tensor::parse(&format!("[{}]", texts.join(",")), TensorType::new(wanted, None)?)?;
            shape.extend(&all.shape()[1..]);
            Tensor::new(all.element(), shape, all.data().to_vec())?
        }
    })
}
