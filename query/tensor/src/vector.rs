//! The functions of pgvector, and its binary format.
//!
//! A vector has 1 to [`DIMENSIONS_MAX`] finite elements, none of which is -0. Equal vectors of one type therefore have equal bytes.

use half::f16;

use crate::element::Element::{self, F16, F32, F64, I8, I32};
use crate::element::Number;
use crate::error::{Result, error, invalid};
use crate::limits::DIMENSIONS_MAX;
use crate::operation::Operator;
use crate::tensor::{Tensor, narrowed};
use crate::tensor_type::TensorType;

/// The number of partial sums in a kernel. They are independent, so the compiler keeps them in SIMD registers.
const LANES: usize = 16;

/// A function of one or two vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VectorFunction {
    /// The Euclidean distance.
    L2,
    /// The sum of the absolute differences.
    L1,
    /// One minus the cosine of the angle. It is NaN if a vector is zero.
    Cosine,
    /// The inner product.
    InnerProduct,
    /// The negated inner product, which sorts the most similar vectors first.
    NegativeInnerProduct,
    /// An operator on corresponding elements.
    Arithmetic(Operator),
    /// The elements of both vectors.
    Concatenate,
    /// The number of dimensions.
    Dimensions,
    /// The Euclidean length.
    Norm,
    /// The vector with the same direction and the length 1. A zero vector stays as it is.
    Normalize,
    /// The elements that two integers select: a position that counts from 1, and a count.
    Subvector,
}

impl VectorFunction {
    /// Returns the type of the result. `operand` is the common type of the vectors. A number is a tensor without axes.
    ///
    /// # Errors
    /// Fails if there is no such operator for vectors.
    pub fn result_type(self, operand: TensorType) -> Result<TensorType> {
        let computed = computed_element(operand.element());
        Ok(match self {
            Self::Arithmetic(Operator::Divide) => {
                return Err(error("42883", "vectors cannot be divided"));
            }
            Self::Arithmetic(_) | Self::Normalize => {
                TensorType::vector(computed, operand.dimensions())
            }
            Self::Concatenate | Self::Subvector => operand.without_shape(),
            Self::Dimensions => TensorType::new(Some(I32), Some(&[]))?,
            _ => TensorType::new(Some(F64), Some(&[]))?,
        })
    }

    /// Computes the function, whose result has the type `to`.
    ///
    /// # Errors
    /// Fails if the dimensions differ, or if the result is not a valid vector.
    pub fn apply(
        self,
        vectors: &[Tensor<'_>],
        integers: &[i64],
        to: TensorType,
    ) -> Result<Tensor<'static>> {
        let scalar = |element, number| Tensor::collect(element, Vec::new(), [Ok(number)]);
        let norm = |it: &Tensor<'_>| it.numbers().map(|it| it.float().powi(2)).sum::<f64>().sqrt();
        let numbers: Vec<_> = match (self, vectors, integers) {
            (Self::Dimensions, [it], []) => {
                return scalar(I32, Number::Integer(it.count() as i128));
            }
            (Self::Norm, [it], []) => return scalar(F64, Number::Float(norm(it))),
            (Self::Normalize, [vector], []) => {
                let norm = Some(norm(vector)).filter(|it| *it > 0.0).unwrap_or(1.0);
                vector.numbers().map(|it| Number::Float(it.float() / norm)).collect()
            }
            (Self::Subvector, [vector], &[start, count]) => {
                let index =
                    |it: i64| usize::try_from(it.saturating_sub(1).max(0)).unwrap_or(usize::MAX);
                vector
                    .numbers()
                    .take(index(start.saturating_add(count)))
                    .skip(index(start))
                    .collect()
            }
            (Self::Concatenate, [left, right], []) => {
                left.numbers().chain(right.numbers()).collect()
            }
            (_, [left, right], []) if left.count() != right.count() => {
                let (left, right) = (left.count(), right.count());
                return Err(invalid(format!("different vector dimensions {left} and {right}")));
            }
            (Self::Arithmetic(operator), [left, right], []) => {
                let element = computed_element(to.element());
                let pairs = left.numbers().zip(right.numbers());
                pairs
                    .map(|(a, b)| checked(operator, [a.float(), b.float()], element))
                    .collect::<Result<_>>()?
            }
            (_, [left, right], []) => {
                let distance = self.distance(&floats(left), &floats(right));
                // Arrow sorts a NaN with a sign before all numbers, and distinguishes -0 from 0.
                return scalar(
                    F64,
                    Number::Float(if distance.is_nan() { f64::NAN } else { distance + 0.0 }),
                );
            }
            _ => return Err(error("42883", format!("{self:?} does not take these arguments"))),
        };
        collect(&numbers, to)
    }

    fn distance(self, left: &[f32], right: &[f32]) -> f64 {
        let product = |left, right| sum(left, right, |a, b| a * b);
        match self {
            Self::L2 => sum(left, right, |a, b| (a - b) * (a - b)).sqrt(),
            Self::L1 => sum(left, right, |a, b| (a - b).abs()),
            Self::Cosine => {
                let squares = [product(left, left), product(right, right)];
                let mut cosine = product(left, right) / (squares[0] * squares[1]).sqrt();
                // An overflow or underflow would give a plausible number. A NaN stays, as in pgvector.
                let normal = f64::from(f32::MIN_POSITIVE)..f64::INFINITY;
                if !cosine.is_nan() && !squares.iter().all(|it| normal.contains(it)) {
                    let wide = |a: &[f32], b: &[f32]| -> f64 {
                        a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
                    };
                    cosine = wide(left, right) / (wide(left, left) * wide(right, right)).sqrt();
                }
                1.0 - cosine.clamp(-1.0, 1.0)
            }
            Self::NegativeInnerProduct => -product(left, right),
            _ => product(left, right),
        }
    }
}

/// Appends a vector in pgvector's binary format: the dimensions, two unused bytes, and big-endian `f16` or else `f32` elements.
pub fn push_binary(vector: &Tensor<'_>, out: &mut Vec<u8>) {
    out.extend(u16::try_from(vector.count()).unwrap_or(0).to_be_bytes());
    out.extend([0, 0]);
    match vector.element() {
        F16 => out.extend(vector.data().as_chunks().0.iter().flat_map(|&[low, high]| [high, low])),
        _ => out.extend(floats(vector).into_iter().flat_map(f32::to_be_bytes)),
    }
}

/// Decodes the format of [`push_binary`].
///
/// # Errors
/// Fails if the bytes are malformed, or are not a valid vector.
pub fn from_binary(bytes: &[u8], element: Element) -> Result<Tensor<'static>> {
    let to = TensorType::vector(element, None);
    match bytes {
        [high, low, 0, 0, data @ ..]
            if let count = usize::from(u16::from_be_bytes([*high, *low]))
                && count * element.width() == data.len() =>
        {
            let swapped = data.chunks(element.width()).flat_map(|it| it.iter().rev().copied());
            cast(&Tensor::new(element, vec![count], swapped.collect::<Vec<_>>())?, to)
        }
        _ => Err(error("22P03", format!("invalid binary data for type {}", to.name()))),
    }
}

/// Returns the type of computed elements. That of `i8` is `f32`, which holds fractions and larger sums.
pub(crate) fn computed_element(operand: Option<Element>) -> Element {
    operand.filter(|it| *it != I8).unwrap_or(F32)
}

pub(crate) fn cast(tensor: &Tensor<'_>, to: TensorType) -> Result<Tensor<'static>> {
    if tensor.shape().len() != 1 {
        return Err(invalid(format!("a {} has exactly one axis", to.name())));
    }
    collect(&tensor.numbers().take(DIMENSIONS_MAX + 1).collect::<Vec<_>>(), to)
}

/// Creates a valid vector of a type.
pub(crate) fn collect(numbers: &[Number], to: TensorType) -> Result<Tensor<'static>> {
    let (count, name, element) = (numbers.len(), to.name(), to.element().unwrap_or(F32));
    if count == 0 {
        return Err(invalid(format!("{name} must have at least 1 dimension")));
    } else if count > DIMENSIONS_MAX {
        return Err(error(
            "54000",
            format!("{name} cannot have more than {DIMENSIONS_MAX} dimensions"),
        ));
    } else if let Some(expected) = to.dimensions().filter(|it| *it != count) {
        return Err(invalid(format!("expected {expected} dimensions, not {count}")));
    }
    let convert =
        |it: &Number| Ok(Number::Float(narrowed(finite(*it, to)?, element, name)?.float() + 0.0));
    Tensor::collect(element, vec![count], numbers.iter().map(convert))
}

pub(crate) fn finite(number: Number, to: TensorType) -> Result<Number> {
    match number.float() {
        float if float.is_finite() => Ok(number),
        float if float.is_nan() => Err(invalid(format!("NaN not allowed in {}", to.name()))),
        _ => Err(invalid(format!("infinite value not allowed in {}", to.name()))),
    }
}

fn checked(operator: Operator, [left, right]: [f64; 2], element: Element) -> Result<Number> {
    let exact = operator.floats(left, right);
    match element.round(Number::Float(exact)).float() {
        rounded if rounded.is_infinite() => Err(error("22003", "value out of range: overflow")),
        0.0 if exact != 0.0 => Err(error("22003", "value out of range: underflow")),
        rounded => Ok(Number::Float(rounded)),
    }
}

/// Returns the elements of a vector.
#[must_use]
pub fn floats(vector: &Tensor<'_>) -> Vec<f32> {
    let data = vector.data();
    match vector.element() {
        F32 => data.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect(),
        F16 => data.as_chunks().0.iter().map(|it| f16::from_le_bytes(*it).into()).collect(),
        I8 => data.iter().map(|it| it.cast_signed().into()).collect(),
        _ => vector.numbers().map(Number::real).collect(),
    }
}

/// Adds a term for each pair of elements. The order of the additions is fixed, so all machines compute the same result.
#[inline]
fn sum(left: &[f32], right: &[f32], term: impl Fn(f32, f32) -> f32) -> f64 {
    let ((left, left_rest), (right, right_rest)) =
        (left.as_chunks::<LANES>(), right.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in left.iter().zip(right) {
        for lane in 0..LANES {
            sums[lane] += term(a[lane], b[lane]);
        }
    }
    for ((sum, a), b) in sums.iter_mut().zip(left_rest).zip(right_rest) {
        *sum += term(*a, *b);
    }
    sums.iter().sum::<f32>().into()
}
