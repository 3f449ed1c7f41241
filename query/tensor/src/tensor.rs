//! A value and its encoding, which tables store and plans pass between operators.
//!
//! ```text
//! | element type: u8 | rank: u8 | length of each axis: u32 | elements in row-major order |      all little-endian
//! ```

use std::borrow::Cow;

use crate::element::{Element, Number};
use crate::error::{Result, error, invalid, out_of_range};
use crate::tensor_type::{Length, TensorType, shape_text};
use crate::vector;

/// A tensor whose shape is within the limits, and matches the length of its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tensor<'a> {
    element: Element,
    shape: Vec<usize>,
    data: Cow<'a, [u8]>,
}

impl<'a> Tensor<'a> {
    /// Creates a tensor from little-endian elements in row-major order.
    ///
    /// # Errors
    /// Fails if the shape exceeds a limit, or does not match the data.
    pub fn new(
        element: Element,
        shape: Vec<usize>,
        data: impl Into<Cow<'a, [u8]>>,
    ) -> Result<Self> {
        let tensor = Self { element, shape, data: data.into() };
        TensorType::new(None, Some(&lengths(&tensor.shape)))?;
        if tensor.count() * element.width() != tensor.data.len() {
            let (shape, len) = (shape_text(&tensor.shape), tensor.data.len());
            return Err(invalid(format!("a tensor of shape {shape} cannot have {len} bytes")));
        }
        Ok(tensor)
    }

    /// Creates a tensor from its numbers in row-major order.
    ///
    /// # Errors
    /// Fails like [`Self::new`], or if an integer type cannot hold a number.
    pub fn collect(
        element: Element,
        shape: Vec<usize>,
        numbers: impl IntoIterator<Item = Result<Number>>,
    ) -> Result<Self> {
        TensorType::new(None, Some(&lengths(&shape)))?;
        let mut data = Vec::with_capacity(shape.iter().product::<usize>() * element.width());
        numbers.into_iter().try_for_each(|number| element.push(number?, &mut data))?;
        Self::new(element, shape, data)
    }

    /// Reads an encoded value without copying its elements.
    ///
    /// # Errors
    /// Fails if the bytes are not such a value.
    pub fn decode(bytes: &'a [u8]) -> Result<Self> {
        let parts = bytes.split_first_chunk().and_then(|(&[element, rank], rest)| {
            Some((Element::of_code(element)?, rest.split_at_checked(4 * usize::from(rank))?))
        });
        let (element, (shape, data)) =
            parts.ok_or_else(|| error("XX001", "a tensor is corrupt"))?;
        let shape = shape.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it) as usize);
        Self::new(element, shape.collect(), data)
    }

    /// Appends the encoded value.
    #[expect(clippy::cast_possible_truncation, reason = "the shape is within the limits")]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.element as u8, self.shape.len() as u8]);
        out.extend(self.shape.iter().flat_map(|it| (*it as u32).to_le_bytes()));
        out.extend_from_slice(&self.data);
    }

    /// Returns the type of the elements.
    #[must_use]
    pub fn element(&self) -> Element {
        self.element
    }

    /// Returns the lengths of the axes.
    #[must_use]
    pub fn shape(&self) -> &[usize] {
        &self.shape
    }

    /// Returns the little-endian elements in row-major order.
    #[must_use]
    pub fn data(&self) -> &[u8] {
        &self.data
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn count(&self) -> usize {
        self.shape.iter().product()
    }

    /// Returns the element at an index in row-major order, which must be less than [`Self::count`].
    #[inline]
    #[must_use]
    pub fn get(&self, index: usize) -> Number {
        self.element.read(&self.data, index)
    }

    /// Returns the elements in row-major order.
    pub fn numbers(&self) -> impl Iterator<Item = Number> {
        (0..self.count()).map(|index| self.get(index))
    }

    /// Returns the tensor type that states the element type and the shape of this value.
    #[must_use]
    pub fn exact_type(&self) -> TensorType {
        TensorType::new(Some(self.element), Some(&lengths(&self.shape))).unwrap_or(TensorType::ANY)
    }

    /// Converts the value to a type.
    ///
    /// # Errors
    /// Fails if the type has another shape, or if an element would change by more than the rounding of a float.
    pub fn cast(self, to: TensorType) -> Result<Self> {
        if to.is_vector() {
            return vector::cast(&self, to);
        }
        if !to.admits(&self.shape) {
            let shape = shape_text(&self.shape);
            return Err(invalid(format!(
                "expected a value of type {to}, not one of shape {shape}"
            )));
        }
        let Some(element) = to.element().filter(|it| *it != self.element) else { return Ok(self) };
        let numbers = self.numbers().map(|it| narrowed(it, element, element.name()));
        Self::collect(element, self.shape.clone(), numbers)
    }

    /// Appends bytes that sort like the elements, whatever their type. -0 equals 0, and all NaNs are equal and greatest.
    pub fn push_key(&self, out: &mut Vec<u8>) {
        for number in self.numbers() {
            let float = number.float() + 0.0;
            let bits = if float.is_nan() { f64::NAN } else { float }.to_bits();
            out.extend(if float < 0.0 { !bits } else { bits | 1 << 63 }.to_be_bytes());
            // Up to 2,049 integers round to one such double. The difference orders them.
            if float.abs() >= 2_f64.powi(53) {
                let exact = number.integer().zip(Number::Float(float).integer());
                let difference = exact.map_or(0, |(exact, rounded)| exact - rounded);
                out.extend(u16::try_from(difference + 1024).unwrap_or(0).to_be_bytes());
            }
        }
    }
}

pub(crate) fn lengths(shape: &[usize]) -> Vec<Length> {
    shape.iter().copied().map(Some).collect()
}

/// Rounds a number to an element type, unless that would make it infinite. `name` is the type in the error.
pub(crate) fn narrowed(number: Number, element: Element, name: &str) -> Result<Number> {
    let rounded = element.round(number);
    if rounded.float().is_infinite() && number.float().is_finite() {
        return Err(out_of_range(number, name));
    }
    Ok(rounded)
}
