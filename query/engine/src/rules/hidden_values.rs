//! Removes the content of null structs and lists.
//!
//! In Arrow, a null struct can still have values in its fields, and a null list can have elements. Field access, `unnest` and several
//! list functions of `DataFusion` return that content. It is removed where it arises: in `CASE` and in `nullif`.

use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, UInt32Array, make_array};
use datafusion::arrow::compute::take;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan};

use super::Helper;
use crate::rewrites::{input_schema, rewrite_expressions};

pub(crate) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |expr| Ok(clear_masked(expr, &schema)))
}

pub(crate) fn clear_masked(mut expr: Expr, schema: &DFSchema) -> Expr {
    let masks = matches!(&expr, Expr::Case(_))
        || matches!(&expr, Expr::ScalarFunction(it) if it.name() == "nullif");
    if masks && expr.get_type(schema).is_ok_and(|it| it.is_nested()) {
        Helper::ClearNulls.wrap(&mut expr);
    }
    expr
}

pub(super) fn clear(values: &ArrayRef) -> Result<ArrayRef> {
    if !values.data_type().is_nested() {
        return Ok(Arc::clone(values));
    }
    let data = if values.null_count() == 0 {
        values.to_data()
    } else {
        // A null index gives an empty list, or null in each field.
        let rows = (0..).take(values.len()).collect();
        take(values, &UInt32Array::new(rows, values.nulls().cloned()), None)?.to_data()
    };
    let children = data.child_data().iter().map(|it| Ok(clear(&make_array(it.clone()))?.to_data()));
    let children = children.collect::<Result<_>>()?;
    Ok(make_array(data.into_builder().child_data(children).build()?))
}
