//! Converts the values that a statement stores in a temporary or external table like explicit casts.
//!
//! The planner adds its casts to the types of the table after the corrections of explicit casts have run.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, WriteOp, cast};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, SelectItem, SetExpr, Value};

use super::arithmetic::{STORED, is_text, mark};
use super::casts::{check_fields, contains, forbid_rounding};
use super::{as_text, bytes, in_zone};

use crate::statement::case_when;

const UNITS: &str = "a number is stored as a date or a time, or the reverse, and counts the units of that type: convert it with to_date or extract";

/// Marks the outputs of the query of an `INSERT`, so that only the cast to its column rounds a quotient. Also prepares the values of an `UPDATE`.
pub(crate) fn mark_inserted(statement: &mut Statement) {
    let Statement::Statement(statement) = statement else { return };
    if let ast::Statement::Update(update) = &mut **statement {
        update.assignments.iter_mut().for_each(|it| enclose(&mut it.value));
    }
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

/// Puts a value in a `CASE` if the cast to its column must stay apart from it. The planner would move that cast into a subquery, and
/// an explicit cast to text would be taken for it.
fn enclose(value: &mut ast::Expr) {
    match value {
        ast::Expr::Nested(inner) => enclose(inner),
        ast::Expr::Cast { data_type, .. } if !is_text(data_type) => {}
        ast::Expr::Subquery(_) | ast::Expr::Cast { .. } => {
            let condition = ast::Expr::value(Value::Boolean(true));
            *value = case_when(condition, value.clone(), None);
        }
        _ => {}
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
pub(crate) fn convert_stored(
    plan: &mut LogicalPlan,
    zone: &str,
    warn: &dyn Fn(String),
) -> Result<()> {
    let LogicalPlan::Dml(change) = plan else { return Ok(()) };
    let (WriteOp::Insert(_) | WriteOp::Update, LogicalPlan::Projection(columns)) =
        (&change.op, Arc::make_mut(&mut change.input))
    else {
        return Ok(());
    };
    if change.op != WriteOp::Update {
        moved_column(&columns.expr).into_iter().for_each(warn);
    }
    // The planner casts to the types of the table in both of these nodes.
    for value in &mut columns.expr {
        convert(value, columns.input.schema(), zone, warn)?;
    }
    if let LogicalPlan::Values(all) = Arc::make_mut(&mut columns.input) {
        let schema = DFSchema::empty();
        all.values.iter_mut().flatten().try_for_each(|it| convert(it, &schema, zone, warn))?;
    }
    Ok(())
}

/// Returns a warning if the query of an `INSERT` has the columns of the table in another order.
fn moved_column(values: &[Expr]) -> Option<String> {
    let names: Vec<_> = values.iter().map(|it| it.qualified_name().1).collect();
    let sources: Vec<_> =
        values.iter().map(|it| it.column_refs().into_iter().next().map(|it| &it.name)).collect();
    sources.iter().zip(&names).find_map(|(source, name)| {
        let source = (*source)?;
        (source != name && names.contains(source) && sources.contains(&Some(name))).then(|| {
            format!("INSERT matches columns by position, so `{name}` gets `{source}`; name the columns in the order of the query, as in INSERT INTO t (b, a) SELECT b, a")
        })
    })
}

fn convert(value: &mut Expr, schema: &DFSchema, zone: &str, warn: &dyn Fn(String)) -> Result<()> {
    match value {
        Expr::Alias(alias) => convert(&mut alias.expr, schema, zone, warn)?,
        Expr::Cast(outer) if outer.field.data_type().is_string() => {
            as_text::convert(&mut outer.expr, schema);
        }
        Expr::Cast(outer) if outer.field.data_type().is_binary() => {
            bytes::decode(&mut outer.expr, false, schema)?;
        }
        Expr::Cast(outer) => {
            if let Ok(from) = outer.expr.get_type(schema) {
                let to = outer.field.data_type();
                check_fields(&from, to)?;
                if from.is_numeric() && to.is_temporal() || from.is_temporal() && to.is_numeric() {
                    warn(UNITS.to_owned());
                }
                // A double in a struct may come from a literal with other digits.
                if from != *to && contains(&from, |it| matches!(it, DataType::Struct(_))) {
                    forbid_rounding(outer, from);
                }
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
