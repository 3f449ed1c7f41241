//! Vectors and tensors as columns of a plan.
//!
//! A column is a struct whose only field holds the encoded values and is named after their SQL type. Unlike field metadata, that
//! name survives every expression, and unlike a list, the struct is not accepted by functions that would misread it. The forms of
//! [`crate::padded`] convert such a column to text, to sort keys, and to the types that other Arrow programs expect.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::{
    Array, ArrayData, ArrayRef, AsArray as _, BooleanArray, FixedSizeListArray, Int32Array,
    LargeBinaryArray, LargeBinaryBuilder, ListArray, StringArray, StructArray, make_array,
};
use datafusion::arrow::buffer::{Buffer, OffsetBuffer};
use datafusion::arrow::datatypes::{DataType, Field, Fields};
use datafusion::arrow::error::ArrowError;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use pyralog_tensor::limits::ARROW_COLUMN_BYTES_MAX;
use pyralog_tensor::{Element, Tensor, TensorError, TensorType};
use serde_json::json;

use crate::bridge::{Instant, timed_out};
use crate::failure::{Failure, Status};
use crate::session::Session;

pub use crate::syntax::tensors::{MATRIX_PRODUCT, SUBSCRIPT};

/// The extension of Safetensors files.
pub const SAFETENSORS: &str = "safetensors";

/// The extension of Zarr stores.
pub(crate) const ZARR: &str = "zarr";

/// The suffix with which `read_zarr` marks a table name as a store, whatever its extension.
pub(crate) const ZARR_MARK: &str = "#zarr";

/// The Arrow types of elements. Arrow has none for `bf16`.
const ELEMENTS: [(Element, DataType); 12] = [
    (Element::Bool, DataType::Boolean),
    (Element::U8, DataType::UInt8),
    (Element::U16, DataType::UInt16),
    (Element::U32, DataType::UInt32),
    (Element::U64, DataType::UInt64),
    (Element::I8, DataType::Int8),
    (Element::I16, DataType::Int16),
    (Element::I32, DataType::Int32),
    (Element::I64, DataType::Int64),
    (Element::F16, DataType::Float16),
    (Element::F32, DataType::Float32),
    (Element::F64, DataType::Float64),
];

/// The values of an array of vectors or tensors.
pub struct TensorColumn<'a> {
    /// The type that the array states.
    pub tensor_type: TensorType,
    array: &'a StructArray,
}

/// The limits of a session, for functions whose work is not proportional to their input. The engine checks its limits only
/// between batches.
#[derive(Clone, Debug)]
pub struct Budget {
    pool: Arc<dyn MemoryPool>,
    time: Option<Duration>,
    started: Instant,
}

impl<'a> TensorColumn<'a> {
    /// Returns the values, if the array has vectors or tensors.
    #[must_use]
    pub fn of(array: &'a dyn Array) -> Option<Self> {
        Some(Self { tensor_type: type_of(array.data_type())?, array: array.as_struct_opt()? })
    }

    /// Returns the encoded value of a row, or `None` for null.
    #[must_use]
    pub fn bytes(&self, row: usize) -> Option<&'a [u8]> {
        let values = self.array.column(0).as_binary::<i64>();
        (self.array.is_valid(row) && values.is_valid(row)).then(|| values.value(row))
    }

    /// Returns the value of a row, or `None` for null.
    ///
    /// # Errors
    /// Fails if the value is corrupt.
    pub fn get(&self, row: usize) -> Result<Option<Tensor<'a>>, Failure> {
        Ok(self.bytes(row).map(Tensor::decode).transpose()?)
    }

    /// Returns the value of each row.
    pub fn values(&self) -> impl Iterator<Item = Result<Option<Tensor<'a>>, Failure>> {
        (0..self.array.len()).map(|row| self.get(row))
    }

    /// Returns the same values with another type, which must admit them.
    #[must_use]
    pub fn with_type(&self, tensor_type: TensorType) -> ArrayRef {
        let (_, columns, nulls) = self.array.clone().into_parts();
        Arc::new(StructArray::new(fields(tensor_type), columns, nulls))
    }

    /// Returns the text of each value, which is valid JSON.
    #[must_use]
    pub fn texts(&self) -> StringArray {
        let text = |it: Tensor<'_>| it.to_string();
        self.values()
            .map(|it| it.map_or(Some("\"corrupt\"".to_owned()), |it| it.map(text)))
            .collect()
    }

    /// Returns bytes that are equal for equal values. Vectors sort by their elements, and tensors first by their shapes.
    pub(crate) fn keys(&self) -> ArrayRef {
        let key = |tensor: Tensor<'_>| {
            let mut key = Vec::new();
            if !self.tensor_type.is_vector() {
                let shape = tensor.shape();
                key.extend([shape.len()].iter().chain(shape).flat_map(|it| it.to_be_bytes()));
            }
            tensor.push_key(&mut key);
            key
        };
        let keys = self.values().map(|it| it.map_or(Some(Vec::new()), |it| it.map(key)));
        Arc::new(keys.collect::<LargeBinaryArray>())
    }

    /// Returns the values as lists, or as the storage of the extension type that [`extension`] names.
    pub(crate) fn canonical(&self) -> Result<ArrayRef, ArrowError> {
        let external = |failure: Failure| ArrowError::ExternalError(Box::new(failure));
        let (Some(element), Some(shape)) = (self.tensor_type.element(), self.tensor_type.shape())
        else {
            let text = format!(
                "Arrow and Parquet need the element type and the rank of a {}",
                self.tensor_type
            );
            let hint = "cast it to a type such as tensor<f32>[?,?]";
            return Err(external(Failure::usage(text).hint(hint).with_sqlstate("0A000")));
        };
        let element = if element == Element::Bf16 { Element::F32 } else { element };
        let to = TensorType::new(Some(element), Some(&shape)).map_err(|it| external(it.into()))?;
        let (size, mut data) = (fixed_size(self.tensor_type), Vec::new());
        let (mut counts, mut shapes) = (Vec::new(), Vec::new());
        for value in self.values() {
            let value =
                value.and_then(|it| Ok(it.map(|it| it.cast(to)).transpose()?)).map_err(external)?;
            let count = value.as_ref().map(Tensor::count).or(size).unwrap_or(0);
            let end = data.len() + count * element.width();
            if end > ARROW_COLUMN_BYTES_MAX {
                let text = format!(
                    "a batch of tensors exceeds {ARROW_COLUMN_BYTES_MAX} bytes in Arrow's layout"
                );
                return Err(external(Failure::new(Status::Failure, text).with_sqlstate("54000")));
            }
            data.extend_from_slice(value.as_ref().map_or(&[], Tensor::data));
            data.resize(end, 0);
            counts.push(count);
            shapes.extend(
                (0..shape.len())
                    .map(|axis| value.as_ref().map_or(0, |it| narrow(it.shape()[axis]))),
            );
        }
        let (values, nulls) = (elements(element, &data)?, self.array.nulls().cloned());
        let item =
            |values: &ArrayRef| Arc::new(Field::new_list_field(values.data_type().clone(), true));
        if let Some(size) = size {
            return Ok(Arc::new(FixedSizeListArray::try_new(
                item(&values),
                narrow(size),
                values,
                nulls,
            )?));
        }
        let offsets = OffsetBuffer::from_lengths(counts);
        let lists: ArrayRef =
            Arc::new(ListArray::try_new(item(&values), offsets, values, nulls.clone())?);
        if self.tensor_type.is_vector() {
            return Ok(lists);
        }
        let shapes: ArrayRef = Arc::new(Int32Array::from(shapes));
        let shapes: ArrayRef = Arc::new(FixedSizeListArray::try_new(
            item(&shapes),
            narrow(shape.len()),
            shapes,
            None,
        )?);
        let fields = [("data", &lists), ("shape", &shapes)]
            .map(|(name, it)| Field::new(name, it.data_type().clone(), true));
        Ok(Arc::new(StructArray::try_new(Vec::from(fields).into(), vec![lists, shapes], nulls)?))
    }
}

impl Budget {
    /// Returns the limits of a session.
    #[must_use]
    pub fn of(session: &Session) -> Self {
        let pool = Arc::clone(&session.context().runtime_env().memory_pool);
        Self { pool, time: session.settings().time, started: Instant::now() }
    }

    /// Returns the same limits for a statement that starts now.
    #[must_use]
    pub fn restarted(&self) -> Self {
        Self { started: Instant::now(), ..self.clone() }
    }

    /// Returns an empty reservation in the session's memory pool.
    #[must_use]
    pub fn reservation(&self) -> MemoryReservation {
        MemoryConsumer::new("tensors").register(&self.pool)
    }

    /// Checks the time limit.
    ///
    /// # Errors
    /// Fails if the statement has exceeded it.
    pub fn check_time(&self) -> Result<(), Failure> {
        self.time.filter(|it| self.started.elapsed() > *it).map(timed_out).map_or(Ok(()), Err)
    }
}

impl From<TensorError> for Failure {
    fn from(error: TensorError) -> Self {
        let is_usage = error.code.starts_with("42") || error.code == "0A000";
        Self::new(if is_usage { Status::Usage } else { Status::Failure }, error.message)
            .with_sqlstate(error.code)
    }
}

/// Returns the path or URL of the Zarr store that a table name refers to, if it refers to one.
#[must_use]
pub fn zarr_store(name: &str) -> Option<&str> {
    name.strip_suffix(ZARR_MARK).or_else(|| (crate::file::extension(name) == ZARR).then_some(name))
}

/// Returns the name of the function that applies a subscript with this pattern to a tensor.
#[must_use]
pub fn subscript_name(pattern: &str) -> String {
    format!("subscript[{pattern}]")
}

/// Reverses [`subscript_name`].
pub(crate) fn subscript_pattern(name: &str) -> Option<&str> {
    name.strip_prefix("subscript[")?.strip_suffix(']')
}

/// Returns the Arrow type that represents a vector or tensor type in a plan.
#[must_use]
pub fn arrow_type(tensor_type: TensorType) -> DataType {
    DataType::Struct(fields(tensor_type))
}

/// Reverses [`arrow_type`].
#[must_use]
pub fn type_of(data_type: &DataType) -> Option<TensorType> {
    let DataType::Struct(fields) = data_type else { return None };
    let [field] = &fields[..] else { return None };
    let name =
        field.name().strip_prefix('$').filter(|_| *field.data_type() == DataType::LargeBinary);
    TensorType::parse(name?)?.ok()
}

/// Returns whether a type is a vector or tensor, or has one within lists or structs.
#[must_use]
pub fn has_tensors(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_tensors(item.data_type()),
        DataType::Struct(members) => {
            type_of(data_type).is_some() || members.iter().any(|it| has_tensors(it.data_type()))
        }
        _ => false,
    }
}

/// Returns the element type that equals an Arrow type.
#[must_use]
pub fn element_of(data_type: &DataType) -> Option<Element> {
    ELEMENTS.iter().find(|it| it.1 == *data_type).map(|it| it.0)
}

/// Returns a column of encoded values, which the type must admit.
#[must_use]
pub fn from_bytes(tensor_type: TensorType, values: LargeBinaryArray) -> ArrayRef {
    let nulls = values.nulls().cloned();
    Arc::new(StructArray::new(fields(tensor_type), vec![Arc::new(values)], nulls))
}

/// Returns a column of values, which the type must admit.
///
/// # Errors
/// Fails with the first error among the values.
pub fn collect<'a>(
    tensor_type: TensorType,
    values: impl IntoIterator<Item = Result<Option<Tensor<'a>>, Failure>>,
) -> Result<ArrayRef, Failure> {
    let (mut all, mut bytes) = (LargeBinaryBuilder::new(), Vec::new());
    for value in values {
        bytes.clear();
        all.append_option(value?.map(|it| it.encode(&mut bytes)).map(|()| &bytes));
    }
    Ok(from_bytes(tensor_type, all.finish()))
}

/// Returns the field metadata that names the canonical extension type of Arrow for a tensor type.
pub(crate) fn extension(tensor_type: TensorType) -> HashMap<String, String> {
    let (name, parameters) = match fixed_size(tensor_type) {
        _ if tensor_type.is_vector() => return HashMap::new(),
        Some(_) => ("arrow.fixed_shape_tensor", json!({ "shape": tensor_type.shape() })),
        None => ("arrow.variable_shape_tensor", json!({ "uniform_shape": tensor_type.shape() })),
    };
    HashMap::from([
        ("ARROW:extension:name".to_owned(), name.to_owned()),
        ("ARROW:extension:metadata".to_owned(), parameters.to_string()),
    ])
}

fn fields(tensor_type: TensorType) -> Fields {
    vec![Field::new(format!("${tensor_type}"), DataType::LargeBinary, true)].into()
}

/// Returns the number of elements that all values have. Parquet cannot store lists whose fixed size is 0.
fn fixed_size(tensor_type: TensorType) -> Option<usize> {
    tensor_type.shape()?.into_iter().product::<Option<usize>>().filter(|it| *it > 0)
}

fn narrow(length: usize) -> i32 {
    length.try_into().expect("a tensor has fewer than 2^31 elements")
}

fn elements(element: Element, data: &[u8]) -> Result<ArrayRef, ArrowError> {
    let Some((_, data_type)) = ELEMENTS[1..].iter().find(|it| it.0 == element) else {
        return Ok(Arc::new(BooleanArray::new(data.iter().map(|it| *it != 0).collect(), None)));
    };
    let array = ArrayData::builder(data_type.clone()).len(data.len() / element.width());
    Ok(make_array(array.add_buffer(Buffer::from_slice_ref(data)).build()?))
}
