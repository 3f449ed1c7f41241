//! Removes the content of null structs and lists.
//!
//! In Arrow, a null struct can still have values in its fields, and a null list can have elements. Field access, `unnest` and several
//! list functions of `DataFusion` return that content. It is removed where it arises: in `CASE`, in `nullif` and in files.

use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, UInt32Array, make_array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Signature, Volatility};

use super::casts::{contains, parts};
use super::{convert_columns, input_schema, rewrite_expressions};
use crate::file::listing_table;
use crate::function::scalar_function;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::TableScan(scan) = &node
        && let Ok(table) = source_as_provider(&scan.source)
        && let Some(files) = listing_table(&*table)
    {
        // The Parquet reader fills only required fields. Converting a struct makes a query read all of its fields.
        let is_parquet = files.options().format.get_ext() == "parquet";
        let has_required = |it: &DataType| matches!(it, DataType::Struct(fields) if fields.iter().any(|it| !it.is_nullable()));
        let hides =
            |it: &DataType| if is_parquet { contains(it, has_required) } else { it.is_nested() };
        return convert_columns(node, hides, cleared);
    }
    let schema = input_schema(&node);
    rewrite_expressions(node, |expr| {
        let masks = matches!(&expr, Expr::Case(_))
            || matches!(&expr, Expr::ScalarFunction(it) if it.name() == "nullif");
        let hides = masks && expr.get_type(&schema).is_ok_and(|it| it.is_nested());
        Ok(if hides { cleared(expr) } else { expr })
    })
}

pub(super) fn cleared(value: Expr) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function("clear_nulls", signature, None, |it| clear(&it[0])).call(vec![value])
}

fn clear(values: &ArrayRef) -> Result<ArrayRef> {
    if parts(values.data_type()).is_empty() {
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
