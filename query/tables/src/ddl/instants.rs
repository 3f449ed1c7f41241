//! Fixes the `timestamptz` literals of a stored expression in the time zone of the session that defines it.

use pyralog_values::{Type, text};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Value};
use pyralog_sql::walk::visit_expressions_mut;

use super::Ddl;
use crate::catalog::Table;
use crate::column_type::ColumnType;
use crate::expression::Scope;

/// An offset that no time zone has.
const OTHER_OFFSET: &str = "+15:59";

impl Ddl<'_> {
    /// Adds an offset to each string that an expression reads as a `timestamptz`. `assigned` is the type of the column that
    /// receives the result.
    ///
    /// Only the planner knows the type of a string. It is a `timestamptz` if the plan stays the same with the session's offset,
    /// and changes with another.
    pub(super) fn with_offsets(
        &self,
        table: &Table,
        expr: &Expr,
        assigned: Option<ColumnType>,
    ) -> Expr {
        let scope =
            Scope { planner: self.planner, tables: &[(&table.name, table)], parameters: &[] };
        let plan = |expr: &Expr| {
            let is_instant = assigned.is_some_and(|it| it.unrounded() == ColumnType::TimestampTz);
            if is_instant { scope.cast(expr, &Type::TimestampTz) } else { scope.plan(expr) }
                .ok()?
                .logical
        };
        let environment = &self.planner.environment;
        let converted = |text: &str, to: Type| {
            Some(text::to_string(&to, &text::parse(&to, text, environment).ok()?, environment))
        };
        let (mut expr, mut texts) = (expr.clone(), Vec::new());
        for_strings(&mut expr, |text| texts.push(text.clone()));
        for (position, text) in texts.iter().enumerate() {
            let Some(local) = converted(text, Type::Timestamp) else { continue };
            let Some(instant) = converted(text, Type::TimestampTz) else { continue };
            let [fixed, shifted] = [instant, local + OTHER_OFFSET].map(|new| {
                let (mut expr, mut positions) = (expr.clone(), 0..);
                for_strings(&mut expr, |text| {
                    if positions.next() == Some(position) {
                        text.clone_from(&new);
                    }
                });
                expr
            });
            let original = plan(&expr);
            if plan(&fixed) == original && plan(&shifted) != original {
                expr = fixed;
            }
        }
        expr
    }
}

fn for_strings(expr: &mut Expr, mut visit: impl FnMut(&mut String)) {
    let _flow: ControlFlow<()> = visit_expressions_mut(expr, |expr| {
        let value = match expr {
            Expr::Value(it) => Some(&mut it.value),
            Expr::TypedString(it) => Some(&mut it.value.value),
            _ => None,
        };
        if let Some(Value::SingleQuotedString(text)) = value {
            visit(text);
        }
        ControlFlow::Continue(())
    });
}
