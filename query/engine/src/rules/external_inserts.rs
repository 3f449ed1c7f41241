//! Keeps the values that an `INSERT` writes to an external table, whose types the user may not have chosen.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, ListArray, StructArray, new_empty_array};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Projection, WriteOp, cast};

use super::casts::forbid_rounding;
use super::classes::Scope;
use super::final_types::whole_days;
use super::{codes, json_warnings, project, with_json_types};
use crate::file::InsertTarget;
use crate::function::conversion;
use crate::json;
use crate::mixed::{Classes, classified_items, is_mixed};

/// Gives the mixed parts of a JSON table the JSON text of their values, and makes it an error to round a value to an inferred type.
///
/// # Errors
/// Fails if the plan is invalid.
pub(crate) fn keep_inserted(plan: &mut LogicalPlan, warn: &dyn Fn(String)) -> Result<()> {
    let LogicalPlan::Dml(insert) = plan else { return Ok(()) };
    let table = source_as_provider(&insert.target)?;
    let (WriteOp::Insert(_), Some(target), LogicalPlan::Projection(columns)) =
        (&insert.op, InsertTarget::of(&*table), Arc::make_mut(&mut insert.input))
    else {
        return Ok(());
    };
    let Projection { expr: values, input, .. } = columns;
    // The mixed columns of the table, by their position in the query.
    let mut mixed = vec![None; input.schema().fields().len()];
    for (at, value) in values.iter().enumerate() {
        if let Some(source) = value.column_refs().into_iter().next() {
            mixed[input.schema().index_of_column(source)?] = target.mixed_column(at);
        }
    }
    // The planner casts to the types of the table in `VALUES`, and otherwise in the projection.
    if let LogicalPlan::Values(rows) = Arc::make_mut(input) {
        for (value, mixed) in rows.values.iter_mut().flat_map(|it| it.iter_mut().zip(&mixed)) {
            convert(value, &Scope::new(Vec::new()), *mixed, &target)?;
        }
        return Ok(());
    }
    *input = Arc::new(with_json_types((**input).clone(), |source, _| mixed[source].is_some())?);
    let sources = super::columns(input).into_iter().zip(&mixed).filter(|it| it.1.is_some());
    let sources = project((**input).clone(), sources.map(|it| it.0).collect())?;
    json_warnings(&sources)?.into_iter().for_each(warn);
    let scope = Scope::new(vec![input]);
    for (at, value) in values.iter_mut().enumerate() {
        convert(value, &scope, target.mixed_column(at), &target)?;
    }
    Ok(())
}

fn convert(
    value: &mut Expr,
    scope: &Scope<'_>,
    mixed: Option<&FieldRef>,
    target: &InsertTarget<'_>,
) -> Result<()> {
    if let Expr::Alias(alias) = value {
        return convert(&mut alias.expr, scope, mixed, target);
    }
    if let Some(column) = mixed.cloned() {
        let to = column.data_type().clone();
        let source = match std::mem::take(value) {
            Expr::Cast(planned) if *planned.field.data_type() == to => *planned.expr,
            other => other,
        };
        let (from, classes) = (source.get_type(&scope.schema)?, scope.classes(&source));
        let result = encode_parts(&new_empty_array(&from), &classes, &column)?.data_type().clone();
        let name = format!("json_parts_of_{}", column.name());
        let encode =
            conversion(&name, [from, result], move |it| encode_parts(it, &classes, &column));
        *value = cast(encode.call(vec![source]), to);
    }
    if let Expr::Cast(cast) = value
        && !target.is_declared()
    {
        match (cast.expr.get_type(&scope.schema)?, cast.field.data_type()) {
            (_, to) if to.is_string() => {}
            (from, DataType::Date32)
                if from.is_string() || matches!(from, DataType::Timestamp(..)) =>
            {
                *value = whole_days(std::mem::take(&mut cast.expr));
            }
            (from, to) => {
                codes::guard(&mut cast.expr, to, &scope.schema);
                forbid_rounding(cast, from);
            }
        }
    }
    Ok(())
}

/// Replaces the parts of values with their JSON text where the field `to` is mixed.
fn encode_parts(values: &ArrayRef, classes: &Classes, to: &Field) -> Result<ArrayRef> {
    let retyped = |field: &Field, to: &ArrayRef| {
        Arc::new(field.clone().with_data_type(to.data_type().clone()))
    };
    Ok(match (values.data_type(), to.data_type()) {
        (DataType::List(_), DataType::List(to_items)) => {
            let (field, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
            let items = encode_parts(&items, classes, &classified_items(to, to_items))?;
            Arc::new(ListArray::try_new(retyped(&field, &items), offsets, items, nulls)?)
        }
        (DataType::Struct(_), DataType::Struct(to_fields)) => {
            let (fields, mut parts, nulls) = values.as_struct().clone().into_parts();
            for (field, part) in fields.iter().zip(&mut parts) {
                if let Some((_, to)) = to_fields.find(field.name()) {
                    *part = encode_parts(part, &classes.field(field.name()), to)?;
                }
            }
            let fields = fields.iter().zip(&parts).map(|(field, part)| retyped(field, part));
            let fields = fields.collect();
            Arc::new(StructArray::try_new_with_length(fields, parts, nulls, values.len())?)
        }
        (from, text) if !from.is_null() && text.is_string() && is_mixed(to) => {
            Arc::new(json::encode(values, classes)?)
        }
        _ => Arc::clone(values),
    })
}
