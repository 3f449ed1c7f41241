//! Fixes the `timestamptz` literals of a stored expression in the time zone of the session that defines it.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{CastKind, DataType, Expr, TimezoneInfo, Value};
use pyralog_engine::walk::visit_expressions_mut;

use super::Ddl;
use crate::catalog::Table;
use crate::column_type::ColumnType;
use crate::dialect::parse_expression;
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
            let cast = assigned.filter(|it| *it == ColumnType::TimestampTz).map(|_| Expr::Cast {
                kind: CastKind::Cast,
                expr: Box::new(expr.clone()),
                data_type: DataType::Timestamp(None, TimezoneInfo::Tz),
                array: false,
                format: None,
            });
            scope.plan(cast.as_ref().unwrap_or(expr)).ok()?.logical
        };
        let converted = |text: &str, to: &str| {
            let text = Value::SingleQuotedString(text.to_owned());
            let sql = format!("CAST(CAST({text} AS {to}) AS text)");
            let value = scope.plan(&parse_expression(&sql).ok()?).ok()?.logical?;
            Some(value.as_literal()?.try_as_str()??.to_owned())
        };
        let (mut expr, mut texts) = (expr.clone(), Vec::new());
        for_strings(&mut expr, |text| texts.push(text.clone()));
        for (position, text) in texts.iter().enumerate() {
            let Some(local) = converted(text, "timestamp") else { continue };
            let Some(instant) = converted(text, "timestamptz") else { continue };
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
