//! Scalar values as `PostgreSQL` reads, prints, converts and computes them, where Arrow differs.

pub(crate) mod calendar;
mod conversion;
pub(crate) mod decimal;
pub(crate) mod interval;
pub(crate) mod tensor;

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray as _, PrimitiveArray};
use datafusion::arrow::datatypes::ArrowPrimitiveType;

use crate::error::Result;
pub use conversion::format_float;

/// Applies a function to the values of an array that are not null.
pub(crate) fn map<A: ArrowPrimitiveType, R: ArrowPrimitiveType>(
    values: &dyn Array,
    function: impl Fn(A::Native) -> Result<R::Native>,
) -> Result<ArrayRef> {
    Ok(Arc::new(values.as_primitive::<A>().try_unary::<_, R, _>(function)?))
}

/// Applies a function to the rows of two arrays in which neither is null.
pub(crate) fn zip<A: ArrowPrimitiveType, B: ArrowPrimitiveType, R: ArrowPrimitiveType>(
    operands: &[ArrayRef],
    function: impl Fn(A::Native, B::Native) -> Result<R::Native>,
) -> Result<ArrayRef> {
    let pairs = operands[0].as_primitive::<A>().iter().zip(operands[1].as_primitive::<B>());
    let results = pairs.map(|(a, b)| a.zip(b).map(|(a, b)| function(a, b)).transpose());
    Ok(Arc::new(results.collect::<Result<PrimitiveArray<R>>>()?))
}
