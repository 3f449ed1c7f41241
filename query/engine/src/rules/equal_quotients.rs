//! Makes a quotient of decimals equal a quotient of doubles if they differ only by their rounding. An average counts as a quotient.
//!
//! Otherwise `avg(price) >= 10.0 / 3` would be false for an average of 10/3, because that is rounded to 14 places.

use std::iter::once;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, Float64Array};
use datafusion::arrow::datatypes::DataType::{Decimal128, Decimal256};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{Case, InList, InSubquery, SetComparison};
use datafusion::logical_expr::{
    Expr, ExprSchemable as _, LogicalPlan, Operator, Signature, Volatility, cast,
};

use super::arithmetic::{Step, has_quotient};
use super::quotients::{AVERAGE, decimal_scale};
use super::{compared_operands, input_schema, rewrite_expressions};
use crate::function::scalar_function;
use crate::origin::{self, is_computed_from, type_of_origin};

/// The relative error of four roundings to a double: those of the dividend, the divisor and both quotients.
const DOUBLE_ERROR: f64 = 2.0 * f64::EPSILON;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let (original, schema) = (node.clone(), &input_schema(&node));
    rewrite_expressions(node, |mut expr| {
        let mut operands: Vec<&mut Expr> = match &mut expr {
            Expr::InList(InList { expr, list, .. }) => once(&mut **expr).chain(list).collect(),
            Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
                once(&mut **value).chain(when_then_expr.iter_mut().map(|it| &mut *it.0)).collect()
            }
            other => compared_operands(other),
        };
        let Some((tested, others)) = operands.split_first_mut() else { return Ok(expr) };
        for other in others {
            if let Some((decimal, places)) =
                decimal_of_pair([(tested, schema), (other, schema)], &original)
            {
                // A quotient that is computed in the comparison itself becomes the nearest double.
                let places = (!has_quotient(decimal)).then_some(places);
                **other = snap(std::mem::take(other), tested.clone(), places);
            }
        }
        Ok(expr)
    })
}

/// Returns whether a node looks up one kind of quotient among those of the other kind. A hash table allows no tolerance.
pub(crate) fn looks_up_quotients(node: &LogicalPlan) -> bool {
    let LogicalPlan::Join(join) = node else { return false };
    let (left, right) = (&**join.left.schema(), &**join.right.schema());
    join.on.iter().any(|(a, b)| decimal_of_pair([(a, left), (b, right)], node).is_some())
}

/// Works like [`looks_up_quotients`] for a comparison with the rows of a subquery.
pub(crate) fn searches_quotients(expr: &Expr, node: &LogicalPlan) -> bool {
    let (Expr::InSubquery(InSubquery { expr, subquery, .. })
    | Expr::SetComparison(SetComparison { expr, subquery, .. })) = expr
    else {
        return false;
    };
    let (rows, schema) = (Expr::ScalarSubquery(subquery.clone()), &*input_schema(node));
    decimal_of_pair([(expr, schema), (&rows, schema)], node).is_some()
}

/// Returns the decimal and the places that it was rounded to, if one operand is a quotient of decimals and the other one of doubles.
fn decimal_of_pair<'e>(
    [first, second]: [(&'e Expr, &DFSchema); 2],
    node: &LogicalPlan,
) -> Option<(&'e Expr, i8)> {
    let is_double = |(it, schema): (&Expr, &DFSchema)| {
        it.get_type(schema).is_ok_and(|it| it == DataType::Float64)
    };
    let ((decimal, schema), (double, _)) = match (is_double(first), is_double(second)) {
        (true, false) => (second, first),
        (false, true) => (first, second),
        _ => return None,
    };
    decimal_scale(decimal, schema)?;
    let (Decimal128(_, places) | Decimal256(_, places)) =
        type_of_origin(decimal, node, is_quotient)?
    else {
        return None;
    };
    is_computed_from(double, node, is_quotient).then_some((decimal, places))
}

fn is_quotient(expr: &Expr) -> bool {
    match Step::Precise.argument(expr).unwrap_or(expr) {
        Expr::BinaryExpr(it) => it.op == Operator::Divide,
        Expr::Cast(it) => it.field.name() == AVERAGE,
        other => matches!(origin::call(other).0, "avg" | "round_quotient"),
    }
}

/// Returns `value` as a double, or `target` if the two differ by no more than a rounding to `places`.
fn snap(value: Expr, target: Expr, places: Option<i8>) -> Expr {
    let half_unit = places.map_or(0.0, |it| 10_f64.powi(-i32::from(it)) / 2.0);
    let is_near = move |value: f64, target: f64| {
        let error = half_unit + value.abs().min(target.abs()) * DOUBLE_ERROR;
        // Zero is far more often exact than a rounded value.
        value != 0.0 && target != 0.0 && (value - target).abs() <= error
    };
    let name = format!("snap_{}", places.unwrap_or_default());
    let signature = Signature::exact(vec![DataType::Float64; 2], Volatility::Immutable);
    let function = scalar_function(&name, signature, None, move |arguments| {
        let [values, targets] = [0, 1].map(|it| arguments[it].as_primitive::<Float64Type>());
        let snapped = values.iter().zip(targets).map(|(value, target)| {
            value.map(|value| target.filter(|it| is_near(value, *it)).unwrap_or(value))
        });
        Ok(Arc::new(snapped.collect::<Float64Array>()))
    });
    function.call([value, target].map(|it| cast(it, DataType::Float64)).into())
}
