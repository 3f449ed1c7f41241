//! Replaces `DataFusion`'s distances between lists. Its squares overflow from 1e154 and vanish below 1e-162, and a null element
//! makes its result null.

use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, Float64Array, ListArray};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, exec_err};
use datafusion::functions_nested::array_normalize::array_normalize_udf;
use datafusion::functions_nested::cosine_distance::cosine_distance_udf;
use datafusion::functions_nested::distance::array_distance_udf;
use datafusion::functions_nested::inner_product::inner_product_udf;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, Signature, Volatility};

use crate::function::{conversion, scalar_function};

/// The start of the names of the replacements.
pub(crate) const DISTANCE_PREFIX: &str = "scaled_";

type Distance = fn(&[f64], &[f64]) -> f64;

/// Returns the replacement for a call, if it needs one. The functions for vectors have the same names, and need none.
pub(super) fn replace(call: &ScalarFunction) -> Option<Expr> {
    let list = || DataType::new_list(DataType::Float64, true);
    let distance: Distance = match call.name() {
        "array_distance" if call.func == array_distance_udf() => euclidean,
        "cosine_distance" if call.func == cosine_distance_udf() => cosine,
        "inner_product" if call.func == inner_product_udf() => inner_product,
        "array_normalize" if call.func == array_normalize_udf() => {
            let scaled = conversion("scale_list", [list(), list()], |all| Ok(scale_lists(all)));
            return Some(call.func.call(vec![scaled.call(call.args.clone())]));
        }
        _ => return None,
    };
    let signature = Signature::exact(vec![list(), list()], Volatility::Immutable);
    let name = format!("{DISTANCE_PREFIX}{}", call.name());
    let function = scalar_function(&name, signature, Some(DataType::Float64), move |lists| {
        let pairs = lists[0].as_list::<i32>().iter().zip(lists[1].as_list::<i32>().iter());
        let distances = pairs.map(|(a, b)| a.zip(b).map(|(a, b)| checked(distance, &a, &b)));
        Ok(Arc::new(distances.map(Option::transpose).collect::<Result<Float64Array>>()?))
    });
    Some(function.call(call.args.clone()))
}

fn checked(distance: Distance, a: &ArrayRef, b: &ArrayRef) -> Result<f64> {
    if a.len() != b.len() {
        return exec_err!("the lists must have the same length, not {} and {}", a.len(), b.len());
    }
    if a.null_count() + b.null_count() > 0 {
        return exec_err!("a list with a null element has no distance or inner product");
    }
    let [a, b] = [a, b].map(|it| it.as_primitive::<Float64Type>().values());
    let result = distance(a, b);
    if result.is_infinite() && a.iter().chain(b).all(|it| it.is_finite()) {
        return exec_err!("the distance or inner product is out of range for a DOUBLE");
    }
    Ok(result)
}

fn euclidean(a: &[f64], b: &[f64]) -> f64 {
    let differences = a.iter().zip(b).map(|(a, b)| a - b);
    let scale = scale(differences.clone());
    differences.fold(0.0, |sum, it| sum + (it / scale).powi(2)).sqrt() * scale
}

/// Returns NaN for a list of zeros.
fn cosine(a: &[f64], b: &[f64]) -> f64 {
    let [a_scale, b_scale] = [a, b].map(|it| scale(it.iter().copied()));
    let (mut product, mut a_squares, mut b_squares) = (0.0, 0.0, 0.0_f64);
    for (a, b) in a.iter().zip(b).map(|(a, b)| (a / a_scale, b / b_scale)) {
        (product, a_squares, b_squares) = (product + a * b, a_squares + a * a, b_squares + b * b);
    }
    // A rounding error must not take the distance out of its range.
    (1.0 - product / (f64::sqrt(a_squares) * b_squares.sqrt())).clamp(0.0, 2.0)
}

/// Is not scaled, because the small elements of one list can matter. A sum that has overflowed stays infinite.
fn inner_product(a: &[f64], b: &[f64]) -> f64 {
    let is_finite = || a.iter().chain(b).all(|it| it.is_finite());
    let sum = a.iter().zip(b).fold(0.0, |sum, (a, b)| sum + a * b);
    if sum.is_nan() && is_finite() { f64::INFINITY } else { sum }
}

/// Divides the elements of each list by their [`scale`].
fn scale_lists(lists: &ArrayRef) -> ArrayRef {
    let scaled = |list: ArrayRef| {
        let elements = list.as_primitive::<Float64Type>();
        let scale = scale(elements.iter().flatten());
        elements.iter().map(|it| Some(it? / scale)).collect::<Vec<_>>()
    };
    let lists = lists.as_list::<i32>().iter().map(|it| it.map(scaled));
    Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(lists))
}

/// Returns a power of two near the largest magnitude. Dividing by it changes no digit of a result.
fn scale(values: impl Iterator<Item = f64>) -> f64 {
    let largest = values.map(f64::abs).fold(f64::MIN_POSITIVE, f64::max).min(f64::MAX);
    // The bits of an infinity are those of the exponent.
    f64::from_bits(largest.to_bits() & f64::INFINITY.to_bits())
}
