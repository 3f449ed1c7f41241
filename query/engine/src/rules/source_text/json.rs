//! Restores the JSON types of [ambiguous](TextClass::Ambiguous) values, in which `500` and `"500"` have the same text.
//!
//! The replacement of a value has the same Arrow type, but its ambiguous parts are JSON text. A value without one stays as it is,
//! and causes a [warning](crate::rules::function_warnings).

use std::sync::Arc;

use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, ScalarUDF, lit};

use super::StoredCells;
use super::inputs::Inputs;
use super::trace::{Purpose, Trace};
use crate::function::Function;
use crate::json::encode;
use crate::mixed::{Classes, TextClass};
use crate::rules::documents::takes_json;
use crate::rules::{
    builds_json, columns, function_warnings, project, result_classes, rewrite_expressions,
};

/// Restores the types for the JSON functions of a plan, and for a `COPY` to JSON.
///
/// # Errors
/// Fails if the plan is invalid.
pub(crate) fn use_json_types(mut plan: LogicalPlan) -> Result<LogicalPlan> {
    if !function_warnings(&plan)?.is_empty() {
        let mut trace = Trace::new(&plan, &StoredCells::default());
        let rewrite = |node| {
            let mut inputs = Inputs::of(&node, &mut trace);
            let node = rewrite_expressions(node, |it| restore_arguments(it, &mut inputs))?;
            inputs.install(node).map(Transformed::yes)
        };
        plan = plan.transform_up_with_subqueries(rewrite)?.data;
    }
    if let LogicalPlan::Copy(copy) = &mut plan
        && let format @ ("json" | "csv") = &*copy.file_type.get_ext()
    {
        let is_field = |at: usize, name: &str| {
            (format == "json" || copy.input.schema().field(at).data_type().is_nested())
                && !copy.partition_by.iter().any(|it| it == name)
        };
        copy.input = Arc::new(with_json_types((*copy.input).clone(), is_field)?);
    }
    Ok(plan)
}

/// Restores the types in those columns of a query that are written as JSON. `is_json` gets the position and the name of a column.
///
/// # Errors
/// Fails if the plan is invalid.
pub(crate) fn with_json_types(
    query: LogicalPlan,
    is_json: impl Fn(usize, &str) -> bool,
) -> Result<LogicalPlan> {
    if !result_classes(&query).iter().any(Classes::is_ambiguous) {
        return Ok(query);
    }
    let (mut trace, mut values) = (Trace::new(&query, &StoredCells::default()), columns(&query));
    let mut inputs = Inputs::of(&project(query.clone(), values.clone())?, &mut trace);
    for (index, (table, field)) in query.schema().iter().enumerate() {
        if is_json(index, field.name())
            && let Some(typed) = restored(&values[index], &mut inputs)?
        {
            values[index] = typed.alias_qualified(table.cloned(), field.name());
        }
    }
    project(inputs.plans.remove(0), values)
}

fn restore_arguments(mut expr: Expr, inputs: &mut Inputs<'_>) -> Result<Expr> {
    let Expr::ScalarFunction(call) = &mut expr else { return Ok(expr) };
    let name = call.func.name();
    if !takes_json(name) {
        return Ok(expr);
    }
    // The other functions take a string for an encoded document.
    let has_path = call.args.iter().skip(1).any(|it| *it != lit("$"));
    let takes_strings = builds_json(name) || name.contains("_type") && !has_path;
    for value in &mut call.args {
        if (takes_strings || value.get_type(&inputs.schema()).is_ok_and(|it| it.is_nested()))
            && let Some(typed) = restored(value, inputs)?
        {
            *value = typed;
        }
    }
    Ok(expr)
}

/// Returns the replacement of a value, if it has the types of all ambiguous parts.
fn restored(value: &Expr, inputs: &mut Inputs<'_>) -> Result<Option<Expr>> {
    let typed = inputs.text(value, Purpose::Json)?;
    let scope = inputs.scope();
    Ok(typed.filter(|it| scope.classes(value).is_resolved_by(&scope.classes(it))))
}

/// Converts a value that is an alternative to JSON text. It has the type `own`, and had the type `source` before any cast.
pub(super) fn beside_json(value: Expr, own: &DataType, source: &(Classes, DataType)) -> Expr {
    let (name, class) = match (source.0.written(), source.1.is_string()) {
        (TextClass::Json | TextClass::Ambiguous, _) => return value,
        _ if !own.is_string() => return value,
        (TextClass::Mixed, _) | (_, false) => ("encode_mixed", TextClass::Mixed),
        _ => ("encode_text", TextClass::Plain),
    };
    let result = TextClass::Json.mark(Field::new("", DataType::Utf8View, true));
    let function = Function::new(name, result, move |call| {
        let texts = call.args[0].to_array(call.number_rows)?;
        let json = encode(&texts, &class.into());
        let json = json.and_then(|it| compute::cast(&it, &DataType::Utf8View));
        Ok(json.map_err(DataFusionError::from)?)
    });
    ScalarUDF::from(function).call(vec![value])
}
