//! The shapes of results. Each rule accepts unknown lengths and arguments, so that planning and execution share it.

use crate::error::{Result, error, invalid};
use crate::tensor::lengths;
use crate::tensor_type::{Length, TensorType, shape_text};

/// The part of one axis that a subscript selects.
#[derive(Clone, Copy)]
pub(crate) struct Selection {
    /// The axis of the operand, or `None` for a new one.
    pub(crate) source: Option<usize>,
    pub(crate) start: isize,
    pub(crate) step: isize,
    pub(crate) length: Length,
    /// Whether the result has this axis. An index removes it.
    pub(crate) is_kept: bool,
}

/// The positions that a subscript selects from one axis of a stored array.
#[derive(Clone, Copy, Debug)]
pub struct AxisSlice {
    /// The first position, if there is any.
    pub start: usize,
    /// The distance to the next position, which is not 0.
    pub step: isize,
    /// The number of positions.
    pub length: usize,
}

impl AxisSlice {
    /// Applies a subscript to an array, which may exceed the limits of a tensor. Returns the shape of the result, and the positions
    /// on each axis of the array. See [`crate::Operation::Subscript`] for the pattern.
    ///
    /// # Errors
    /// Fails if the subscript does not suit the shape, or if the result exceeds a limit.
    pub fn select(
        shape: &[usize],
        pattern: &str,
        integers: &[i64],
    ) -> Result<(Vec<usize>, Vec<Self>)> {
        let integers: Vec<_> = integers.iter().copied().map(Some).collect();
        let selections = select(&lengths(shape), pattern, &integers)?;
        let result: Vec<_> =
            selections.iter().filter(|it| it.is_kept).map(|it| it.length).collect();
        TensorType::new(None, Some(&result))?;
        let axes = selections.iter().filter(|it| it.source.is_some()).map(|it| Self {
            start: it.start.cast_unsigned(),
            step: it.step,
            length: it.length.unwrap_or(0),
        });
        Ok((result.into_iter().flatten().collect(), axes.collect()))
    }
}

pub(crate) fn broadcast(left: &[Length], right: &[Length]) -> Result<Vec<Length>> {
    let length = |shape: &[Length], back: usize| {
        shape.len().checked_sub(back).map_or(Some(1), |it| shape[it])
    };
    let combine = |back| match (length(left, back), length(right, back)) {
        (Some(1), other) | (other, Some(1)) => Ok(other),
        (Some(a), Some(b)) if a != b => {
            let (left, right) = (shape_text(left), shape_text(right));
            Err(invalid(format!("the shapes {left} and {right} cannot be broadcast together")))
        }
        (a, b) => Ok(a.or(b)),
    };
    (1..=left.len().max(right.len())).rev().map(combine).collect()
}

/// Returns the shape of a matrix product. The last two axes of each operand are a matrix, and the others are broadcast.
pub(crate) fn product(left: &[Length], right: &[Length]) -> Result<Vec<Length>> {
    let mismatch = || {
        let (left, right) = (shape_text(left), shape_text(right));
        invalid(format!("tensors of the shapes {left} and {right} have no matrix product"))
    };
    let (left_batch, rows, left_inner) = match left {
        [] => return Err(mismatch()),
        [inner] => (&[][..], None, inner),
        [batch @ .., rows, inner] => (batch, Some(*rows), inner),
    };
    let (right_batch, right_inner, columns) = match right {
        [] => return Err(mismatch()),
        [inner] => (&[][..], inner, None),
        [batch @ .., inner, columns] => (batch, inner, Some(*columns)),
    };
    if left_inner.zip(*right_inner).is_some_and(|(a, b)| a != b) {
        return Err(mismatch());
    }
    Ok(broadcast(left_batch, right_batch)?.into_iter().chain(rows).chain(columns).collect())
}

/// Returns a new shape for the same elements. One length can be -1, and is then computed.
pub(crate) fn reshaped(shape: Option<&[Length]>, wanted: &[Option<i64>]) -> Result<Vec<Length>> {
    let open = wanted.iter().filter(|it| **it == Some(-1)).count();
    if open > 1 || wanted.iter().flatten().any(|it| *it < -1) {
        return Err(invalid("a shape cannot have negative lengths, except for a single -1"));
    }
    let mut lengths: Vec<Length> = wanted.iter().map(|it| usize::try_from((*it)?).ok()).collect();
    let count = shape.and_then(|it| it.iter().copied().product::<Length>());
    let Some(count) = count.filter(|_| !wanted.contains(&None)) else { return Ok(lengths) };
    let stated = lengths.iter().flatten().fold(1, |all: usize, it| all.saturating_mul(*it));
    if open == 0 && stated != count || open == 1 && count.checked_rem(stated) != Some(0) {
        let shape = shape_text(&lengths);
        return Err(invalid(format!("{count} elements cannot have the shape {shape}")));
    }
    lengths.iter_mut().filter(|it| it.is_none()).for_each(|it| *it = Some(count / stated));
    Ok(lengths)
}

/// Resolves the number of an axis. A negative number counts from the end.
pub(crate) fn axis(number: i64, rank: usize) -> Result<usize> {
    position(number, rank)
        .ok_or_else(|| error("22023", format!("a tensor with {rank} axes has no axis {number}")))
}

/// Returns the axis of the operand for each axis of a transposed tensor. Without numbers, the axes are reversed.
pub(crate) fn permutation(numbers: &[i64], rank: usize) -> Result<Vec<usize>> {
    if numbers.is_empty() {
        return Ok((0..rank).rev().collect());
    }
    let axes = numbers.iter().map(|it| axis(*it, rank)).collect::<Result<Vec<_>>>()?;
    if axes.len() != rank || !(0..rank).all(|it| axes.contains(&it)) {
        return Err(error(
            "22023",
            format!("a transposition must list each of the {rank} axes once"),
        ));
    }
    Ok(axes)
}

/// Applies a subscript to a shape. See [`crate::Operation::Subscript`] for the pattern.
pub(crate) fn select(
    shape: &[Length],
    pattern: &str,
    integers: &[Option<i64>],
) -> Result<Vec<Selection>> {
    let mut items: Vec<_> = pattern.split(',').collect();
    if !items.contains(&"...") {
        items.push("...");
    }
    let used = items.iter().filter(|it| !["...", "+"].contains(it)).count();
    let unused = shape.len().checked_sub(used).ok_or_else(|| {
        error("2202E", format!("a tensor with {} axes cannot have {used} subscripts", shape.len()))
    })?;
    let at = items.iter().position(|it| *it == "...").unwrap_or(0);
    items.splice(at..=at, std::iter::repeat_n(":", unused));
    let (mut axes, mut integers) = (shape.iter().copied().enumerate(), integers.iter().copied());
    let malformed = || error("42601", "a subscript of a tensor is malformed");
    let select = |item: &str| {
        let mut selection =
            Selection { source: None, start: 0, step: 1, length: Some(1), is_kept: true };
        if item == "+" {
            return Ok(selection);
        }
        let bound = |part| match part {
            "" => Some(None),
            "x" => integers.next().map(Some),
            _ => None,
        };
        let bounds =
            item.split(':').map(bound).collect::<Option<Vec<_>>>().ok_or_else(malformed)?;
        let (source, length) = axes.next().ok_or_else(malformed)?;
        (selection.source, selection.is_kept) = (Some(source), bounds.len() > 1);
        let Some(length) = length.filter(|_| !bounds.contains(&Some(None))) else {
            return Ok(Selection { length: None, ..selection });
        };
        match bounds.into_iter().map(Option::flatten).collect::<Vec<_>>()[..] {
            [Some(index)] => position(index, length)
                .map(|it| Selection { start: it.cast_signed(), ..selection })
                .ok_or_else(|| {
                    error("2202E", format!("axis {source} of length {length} has no index {index}"))
                }),
            [start, end] => range(selection, length, [start, end, None]),
            [start, end, step] => range(selection, length, [start, end, step]),
            _ => Err(malformed()),
        }
    };
    items.into_iter().map(select).collect()
}

/// Selects `start:stop:step` from an axis. A bound beyond the axis is moved to its end.
fn range(selection: Selection, length: usize, bounds: [Option<i64>; 3]) -> Result<Selection> {
    let length = length.cast_signed();
    let limited = |it: i64| isize::try_from(it).unwrap_or(0).clamp(-length - 1, length + 1);
    let [start, end, step] = bounds.map(|it| it.map(limited));
    let (step, (first, limit)) = match step.unwrap_or(1) {
        0 => return Err(error("22023", "the step of a slice cannot be zero")),
        step @ 1.. => (step, (0, length)),
        step => (step, (length - 1, -1)),
    };
    let resolve =
        |it: isize| if it < 0 { it + length } else { it }.clamp(first.min(limit), first.max(limit));
    let (start, end) = (start.map_or(first, resolve), end.map_or(limit, resolve));
    let distance = ((end - start) * step.signum()).max(0).cast_unsigned();
    Ok(Selection { start, step, length: Some(distance.div_ceil(step.unsigned_abs())), ..selection })
}

fn position(number: i64, length: usize) -> Option<usize> {
    let magnitude = usize::try_from(number.unsigned_abs()).ok()?;
    if number < 0 {
        length.checked_sub(magnitude)
    } else {
        Some(magnitude).filter(|it| *it < length)
    }
}

/// Returns the distance between neighbouring elements along each axis, in row-major order.
pub(crate) fn strides(shape: &[usize]) -> Vec<isize> {
    (1..=shape.len()).map(|next| shape[next..].iter().product::<usize>().cast_signed()).collect()
}

/// Returns the index in an operand for each element of a result to which the operand is broadcast.
pub(crate) fn broadcast_indexes(
    operand: &[usize],
    result: &[usize],
) -> impl Iterator<Item = usize> + use<> {
    let own = strides(operand)
        .into_iter()
        .zip(operand)
        .map(|(stride, length)| if *length == 1 { 0 } else { stride });
    let strides = std::iter::repeat_n(0, result.len() - operand.len()).chain(own);
    indexes(0, result.iter().copied().zip(strides).collect())
}

/// Returns the indexes of a view in row-major order. Each axis of the view has a length and a stride.
pub(crate) fn indexes(mut next: isize, axes: Vec<(usize, isize)>) -> impl Iterator<Item = usize> {
    let mut counters = vec![0; axes.len()];
    (0..axes.iter().map(|it| it.0).product::<usize>()).map(move |_| {
        let index = next.cast_unsigned();
        for (counter, (length, stride)) in counters.iter_mut().zip(&axes).rev() {
            (*counter, next) = (*counter + 1, next + stride);
            if *counter < *length {
                break;
            }
            (*counter, next) = (0, next - stride * length.cast_signed());
        }
        index
    })
}
