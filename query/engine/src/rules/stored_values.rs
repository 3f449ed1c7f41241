//! Converts the values that a statement stores in a temporary or external table like explicit casts.
//!
//! The planner adds its casts to the types of the table after the corrections of explicit casts have run.

use std::sync::Arc;

use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, WriteOp, cast};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, SelectItem, SetExpr};

use super::arithmetic::{STORED, mark};
use super::casts::check_fields;
use super::{as_text, in_zone};

/// Marks the outputs of the query of an `INSERT`, so that only the cast to its column rounds a quotient.
pub(crate) fn mark_inserted(statement: &mut Statement) {
    let Statement::Statement(statement) = statement else { return };
    let ast::Statement::Insert(ast::Insert { source: Some(query), .. }) = &mut **statement else {
        return;
    };
    let mut operands = vec![&mut *query.body];
    while let Some(operand) = operands.pop() {
        match operand {
            SetExpr::Select(select) => select.projection.iter_mut().for_each(mark_item),
            SetExpr::Query(query) => operands.push(&mut query.body),
            SetExpr::SetOperation { left, right, .. } => {
                operands.extend([&mut **right, &mut **left]);
            }
            _ => {}
        }
    }
}

fn mark_item(item: &mut SelectItem) {
    use ast::Expr::{CompoundIdentifier, Identifier};
    if let SelectItem::UnnamedExpr(value) | SelectItem::ExprWithAlias { expr: value, .. } = item
        && !matches!(value, Identifier(_) | CompoundIdentifier(_))
    {
        mark(value, STORED);
    }
}

/// Makes an `INSERT` or `UPDATE` read local times in `zone`, and write times as text like `PostgreSQL`. Other plans are not changed.
///
/// # Errors
/// Fails if a struct has a field that its column lacks.
pub(crate) fn convert_stored(plan: &mut LogicalPlan, zone: &str) -> Result<()> {
    let LogicalPlan::Dml(change) = plan else { return Ok(()) };
    let (WriteOp::Insert(_) | WriteOp::Update, LogicalPlan::Projection(columns)) =
        (&change.op, Arc::make_mut(&mut change.input))
    else {
        return Ok(());
    };
    // The planner casts to the types of the table in both of these nodes.
    for value in &mut columns.expr {
        convert(value, columns.input.schema(), zone)?;
    }
    if let LogicalPlan::Values(all) = Arc::make_mut(&mut columns.input) {
        let schema = DFSchema::empty();
        all.values.iter_mut().flatten().try_for_each(|it| convert(it, &schema, zone))?;
    }
    Ok(())
}

fn convert(value: &mut Expr, schema: &DFSchema, zone: &str) -> Result<()> {
    match value {
        Expr::Alias(alias) => convert(&mut alias.expr, schema, zone)?,
        Expr::Cast(outer) if outer.field.data_type().is_string() => {
            as_text::convert(&mut outer.expr, schema);
        }
        Expr::Cast(outer) => {
            if let Ok(from) = outer.expr.get_type(schema) {
                check_fields(&from, outer.field.data_type())?;
            }
            let zoned = in_zone(outer.field.data_type(), zone);
            if zoned != *outer.field.data_type() {
                *outer.expr = cast(std::mem::take(&mut *outer.expr), zoned);
            }
        }
        _ => {}
    }
    Ok(())
}
