//! The operations on tensors. Their result types and values are those of `NumPy`, except that integer overflow is an error.
//!
//! Floats are computed and added as `f64` in the order of their indexes, and rounded once. All machines get the same sums.

use crate::element::Element::{self, Bool, F16, F64, I64, U64};
use crate::element::Number::{self, Float, Integer};
use crate::error::{Result, TensorError, error, invalid};
use crate::limits::MULTIPLICATIONS_MAX;
use crate::shape::{self, broadcast_indexes, indexes, strides};
use crate::tensor::{Tensor, lengths};
use crate::tensor_type::{Length, TensorType};

/// An operation on one or two tensors, some of which also take integers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// An operator on two broadcast operands. The operand at the given position is an SQL number, and adopts the other's element type.
    Arithmetic(Operator, Option<usize>),
    /// A function of each element.
    Map(ElementFunction),
    /// A reduction along the axis that an integer selects, or of all elements.
    Reduce(Reduction),
    /// The matrix product.
    Product,
    /// The same elements in the shape that the integers state.
    Reshape,
    /// The axes in the order that the integers state, or reversed.
    Transpose,
    /// A subscript such as `x:x,...,x,+`, in which `x` stands for the next integer and `+` for a new axis.
    Subscript(String),
    /// The lengths of the axes.
    Shape,
}

/// An arithmetic operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names describe the variants")]
pub enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
}

/// A function of one element. `Round` rounds ties to even.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names describe the variants")]
pub enum ElementFunction {
    Negate,
    Abs,
    Round,
    Sqrt,
    Exp,
    Ln,
}

/// A function of many elements. `ArgMin` and `ArgMax` return the first index of the extreme. NaN is both extremes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names describe the variants")]
pub enum Reduction {
    Sum,
    Mean,
    Min,
    Max,
    ArgMin,
    ArgMax,
}

impl Operation {
    /// Returns the type of the result. `integers` is `None` if not even their number is known.
    ///
    /// # Errors
    /// Fails if no values of these types are valid operands, or if the result exceeds a limit.
    pub fn result_type(
        &self,
        operands: &[TensorType],
        integers: Option<&[Option<i64>]>,
    ) -> Result<TensorType> {
        let elements: Option<Vec<_>> = operands.iter().map(|it| it.element()).collect();
        let element = match (self, elements) {
            (Self::Shape | Self::Reduce(Reduction::ArgMin | Reduction::ArgMax), _) => Some(I64),
            (_, elements) => elements.map(|it| self.element(&it)).transpose()?,
        };
        let shapes: Vec<_> = operands.iter().map(|it| it.shape()).collect();
        TensorType::new(element, self.shape(&shapes, integers)?.as_deref())
    }

    fn element(&self, operands: &[Element]) -> Result<Element> {
        use ElementFunction::{Exp, Ln, Negate, Sqrt};
        let combined = match (self, operands) {
            (Self::Arithmetic(_, Some(number)), [_, _]) => {
                match (operands[1 - number], operands[*number]) {
                    (tensor, F64) if !tensor.is_float() => F64,
                    (Bool, _) => I64,
                    (tensor, _) => tensor,
                }
            }
            _ => operands.iter().copied().fold(Bool, Element::promote),
        };
        Ok(match self {
            Self::Arithmetic(Operator::Divide, _) if !combined.is_float() => F64,
            Self::Arithmetic(..) | Self::Product | Self::Map(Negate) if combined == Bool => {
                return Err(error(
                    "42883",
                    "arithmetic needs numbers: cast the tensor of bool to tensor<i8>",
                ));
            }
            Self::Map(Sqrt | Exp | Ln) if !combined.is_float() => combined.promote(F16),
            Self::Reduce(reduction) => reduction.element(combined),
            _ => combined,
        })
    }

    fn shape(
        &self,
        operands: &[Option<Vec<Length>>],
        integers: Option<&[Option<i64>]>,
    ) -> Result<Option<Vec<Length>>> {
        Ok(Some(match (self, operands, integers) {
            (Self::Arithmetic(..), [Some(left), Some(right)], _) => shape::broadcast(left, right)?,
            (Self::Product, [Some(left), Some(right)], _) => shape::product(left, right)?,
            (Self::Map(_), [Some(own)], _) => own.clone(),
            (Self::Shape, [own], _) => vec![own.as_ref().map(Vec::len)],
            (Self::Reshape, [own], Some(wanted)) => shape::reshaped(own.as_deref(), wanted)?,
            (Self::Reduce(_), _, Some([])) => Vec::new(),
            (Self::Reduce(_), _, Some([_, _, ..])) => {
                return Err(error("22023", "a reduction takes one axis"));
            }
            (Self::Reduce(_), [Some(own)], Some([None])) => vec![None; own.len().saturating_sub(1)],
            (Self::Reduce(_), [Some(own)], Some([Some(number)])) => {
                let axis = shape::axis(*number, own.len())?;
                [&own[..axis], &own[axis + 1..]].concat()
            }
            (Self::Transpose, [Some(own)], _) => {
                match integers.and_then(|it| it.iter().copied().collect::<Option<Vec<_>>>()) {
                    Some(axes) => shape::permutation(&axes, own.len())?
                        .into_iter()
                        .map(|it| own[it])
                        .collect(),
                    None => vec![None; own.len()],
                }
            }
            (Self::Subscript(pattern), [Some(own)], Some(integers)) => {
                let selections = shape::select(own, pattern, integers)?.into_iter();
                selections.filter(|it| it.is_kept).map(|it| it.length).collect()
            }
            _ => return Ok(None),
        }))
    }

    /// Computes the result. Before it allocates, it calls `reserve` with the number of bytes that it needs.
    ///
    /// # Errors
    /// Fails like [`Self::result_type`], if an integer overflows, or if `reserve` fails.
    pub fn apply<E: From<TensorError>>(
        &self,
        operands: &[Tensor<'_>],
        integers: &[i64],
        reserve: impl FnOnce(usize) -> std::result::Result<(), E>,
    ) -> std::result::Result<Tensor<'static>, E> {
        let types: Vec<_> = operands.iter().map(Tensor::exact_type).collect();
        let known: Vec<_> = integers.iter().copied().map(Some).collect();
        let result = self.result_type(&types, Some(&known))?;
        let (Some(element), Some(shape)) = (result.element(), result.shape()) else {
            return Err(wrong_arguments().into());
        };
        let shape: Vec<_> = shape.into_iter().flatten().collect();
        let scratch = if *self == Self::Product { 8 * operands[1].count() } else { 0 };
        reserve(shape.iter().product::<usize>() * element.width() + scratch)?;
        Ok(self.compute(operands, integers, element, shape)?)
    }

    fn compute(
        &self,
        operands: &[Tensor<'_>],
        integers: &[i64],
        element: Element,
        shape: Vec<usize>,
    ) -> Result<Tensor<'static>> {
        match (self, operands) {
            (Self::Arithmetic(operator, _), [left, right]) => {
                let pairs = broadcast_indexes(left.shape(), &shape)
                    .zip(broadcast_indexes(right.shape(), &shape));
                let compute = |(a, b)| {
                    operator.numbers(element.round(left.get(a)), element.round(right.get(b)))
                };
                Tensor::collect(element, shape, pairs.map(compute))
            }
            (Self::Product, [left, right]) => multiply(left, right, element, shape),
            (Self::Map(function), [own]) => {
                Tensor::collect(element, shape, own.numbers().map(|it| Ok(function.apply(it))))
            }
            (Self::Reduce(reduction), [own]) => {
                let axis =
                    integers.first().map(|it| shape::axis(*it, own.shape().len())).transpose()?;
                let (length, inner) = axis.map_or((own.count(), 1), |axis| {
                    (own.shape()[axis], own.shape()[axis + 1..].iter().product())
                });
                if length == 0 && !matches!(reduction, Reduction::Sum | Reduction::Mean) {
                    return Err(invalid("an empty axis has no minimum or maximum"));
                }
                let reduce = |index: usize| {
                    let start = index / inner * inner * length + index % inner;
                    Ok(reduction.apply((0..length).map(|step| own.get(start + step * inner))))
                };
                Tensor::collect(element, shape.clone(), (0..shape.iter().product()).map(reduce))
            }
            (Self::Reshape, [own]) => Tensor::new(element, shape, own.data().to_vec()),
            (Self::Transpose, [own]) => {
                let (axes, strides) =
                    (shape::permutation(integers, shape.len())?, strides(own.shape()));
                gather(
                    own,
                    shape,
                    indexes(0, axes.iter().map(|it| (own.shape()[*it], strides[*it])).collect()),
                )
            }
            (Self::Subscript(pattern), [own]) => {
                let integers: Vec<_> = integers.iter().copied().map(Some).collect();
                let (strides, mut start, mut axes) = (strides(own.shape()), 0, Vec::new());
                for selection in shape::select(&lengths(own.shape()), pattern, &integers)? {
                    let stride = selection.source.map_or(0, |it| strides[it]);
                    start += selection.start * stride;
                    axes.push((selection.length.unwrap_or(0), selection.step * stride));
                }
                gather(own, shape, indexes(start, axes))
            }
            (Self::Shape, [own]) => Tensor::collect(
                element,
                shape,
                own.shape().iter().map(|it| Ok(Integer(*it as i128))),
            ),
            _ => Err(wrong_arguments()),
        }
    }
}

impl Operator {
    pub(crate) fn floats(self, left: f64, right: f64) -> f64 {
        match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide => left / right,
        }
    }

    #[inline]
    pub(crate) fn numbers(self, left: Number, right: Number) -> Result<Number> {
        match (self, left, right) {
            (Self::Add, Integer(a), Integer(b)) => a.checked_add(b).map(Integer),
            (Self::Subtract, Integer(a), Integer(b)) => a.checked_sub(b).map(Integer),
            (Self::Multiply, Integer(a), Integer(b)) => a.checked_mul(b).map(Integer),
            _ => Some(Float(self.floats(left.float(), right.float()))),
        }
        .ok_or_else(|| error("22003", "integer out of range"))
    }
}

impl ElementFunction {
    fn apply(self, number: Number) -> Number {
        match (self, number) {
            (Self::Negate, Integer(integer)) => Integer(-integer),
            (Self::Abs, Integer(integer)) => Integer(integer.abs()),
            (Self::Round, Integer(_)) => number,
            (Self::Negate, _) => Float(-number.float()),
            (Self::Abs, _) => Float(number.float().abs()),
            (Self::Round, _) => Float(number.float().round_ties_even()),
            (Self::Sqrt, _) => Float(number.float().sqrt()),
            (Self::Exp, _) => Float(number.float().exp()),
            (Self::Ln, _) => Float(number.float().ln()),
        }
    }
}

impl Reduction {
    pub(crate) fn element(self, operand: Element) -> Element {
        match self {
            Self::Min | Self::Max => operand,
            Self::Sum | Self::Mean if operand.is_float() => operand,
            Self::Sum if operand.is_unsigned() => U64,
            Self::Mean => F64,
            Self::Sum | Self::ArgMin | Self::ArgMax => I64,
        }
    }

    fn apply(self, numbers: impl ExactSizeIterator<Item = Number>) -> Number {
        if let Self::Sum | Self::Mean = self {
            let count = Integer(numbers.len() as i128);
            // A tensor has too few elements for their sum to overflow 128 bits.
            let sum =
                numbers.fold(Integer(0), |sum, it| Operator::Add.numbers(sum, it).unwrap_or(sum));
            return if self == Self::Sum { sum } else { Float(sum.float() / count.float()) };
        }
        let is_better = |new: Number, best: Number| match self {
            _ if best.float().is_nan() => false,
            _ if new.float().is_nan() => true,
            Self::Min | Self::ArgMin => new < best,
            _ => new > best,
        };
        let best =
            numbers.zip(0..).reduce(|best, new| if is_better(new.0, best.0) { new } else { best });
        best.map_or(Integer(0), |(number, index)| match self {
            Self::Min | Self::Max => number,
            _ => Integer(index),
        })
    }
}

fn wrong_arguments() -> TensorError {
    error("42883", "the operation does not take these arguments")
}

fn gather(
    source: &Tensor<'_>,
    shape: Vec<usize>,
    indexes: impl Iterator<Item = usize>,
) -> Result<Tensor<'static>> {
    let width = source.element().width();
    let mut data = Vec::with_capacity(shape.iter().product::<usize>() * width);
    indexes.for_each(|index| data.extend_from_slice(&source.data()[index * width..][..width]));
    Tensor::new(source.element(), shape, data)
}

/// Computes a matrix product. A float row is a sum of scaled rows of `right`, which the compiler vectorizes.
fn multiply(
    left: &Tensor<'_>,
    right: &Tensor<'_>,
    element: Element,
    shape: Vec<usize>,
) -> Result<Tensor<'static>> {
    let (left_batch, rows, inner) = match left.shape() {
        [batch @ .., rows, inner] => (batch, *rows, *inner),
        _ => (&[][..], 1, left.count()),
    };
    let (right_batch, columns) = match right.shape() {
        [batch @ .., _, columns] => (batch, *columns),
        _ => (&[][..], 1),
    };
    let count: usize = shape.iter().product();
    if count * inner > MULTIPLICATIONS_MAX {
        let text = format!(
            "a matrix product can have {MULTIPLICATIONS_MAX} multiplications, not {}",
            count * inner
        );
        return Err(error("54000", text));
    }
    let batch = &shape[..left_batch.len().max(right_batch.len())];
    let floats: Vec<_> =
        right.numbers().filter(|_| element.is_float()).map(Number::float).collect();
    let mut data = Vec::with_capacity(count * element.width());
    let pairs = broadcast_indexes(left_batch, batch).zip(broadcast_indexes(right_batch, batch));
    for (a, b) in pairs.flat_map(|(a, b)| {
        (0..rows).map(move |row| ((a * rows + row) * inner, b * inner * columns))
    }) {
        // A block of sums stays in the cache, however wide the result is.
        for first in (0..columns).step_by(1024) {
            let width = 1024.min(columns - first);
            if element.is_float() {
                let mut sums = vec![0.0; width];
                for step in 0..inner {
                    let (factor, row) =
                        (left.get(a + step).float(), &floats[b + step * columns + first..]);
                    sums.iter_mut().zip(row).for_each(|(sum, it)| *sum += factor * it);
                }
                sums.into_iter().try_for_each(|sum| element.push(Float(sum), &mut data))?;
                continue;
            }
            for column in first..first + width {
                let sum = (0..inner).try_fold(Integer(0), |sum, step| {
                    let term = Operator::Multiply
                        .numbers(left.get(a + step), right.get(b + step * columns + column));
                    Operator::Add.numbers(sum, term?)
                });
                element.push(sum?, &mut data)?;
            }
        }
    }
    Tensor::new(element, shape, data)
}
