//! Gives `indkey` and `indclass` the behaviour of `int2vector` and `oidvector`, although the catalog stores them as lists.
//!
//! The elements of those types are numbered from 0, and their text is separated by spaces.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::ast::{
    AccessExpr, DataType, Expr, SelectItem, SetExpr, Statement as Sql, Subscript, VisitorMut,
};
use pyralog_engine::statement::{arguments, dotted};

use super::rewrite::{column_name, expression};

pub(super) struct KeyVectors;

impl VisitorMut for KeyVectors {
    type Break = ();

    fn post_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<()> {
        let Sql::Query(query) = sql else { return Continue(()) };
        let SetExpr::Select(select) = &mut *query.body else { return Continue(()) };
        for item in &mut select.projection {
            let (mut expr, alias) = match &*item {
                SelectItem::ExprWithAlias { expr, alias } => (expr.clone(), alias.clone()),
                SelectItem::UnnamedExpr(expr) if let Some(name) = column_name(expr) => {
                    (expr.clone(), name.clone())
                }
                _ => continue,
            };
            if is_vector(&expr) {
                to_text(&mut expr);
                *item = SelectItem::ExprWithAlias { expr, alias };
            }
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Cast { expr, data_type: DataType::Text | DataType::Varchar(_), .. }
                if is_vector(expr) =>
            {
                to_text(expr);
            }
            Expr::CompoundFieldAccess { root, access_chain } => match &mut access_chain[..] {
                [.., AccessExpr::Dot(column), AccessExpr::Subscript(it)] => shift(column, it),
                [AccessExpr::Subscript(it)] => shift(root, it),
                _ => {}
            },
            Expr::Function(call)
                if matches!(
                    dotted(&call.name).to_lowercase().trim_start_matches("pg_catalog."),
                    "array_lower" | "array_position" | "array_upper"
                ) && arguments(call)
                    .is_some_and(|it| it.into_iter().take(1).any(starts_at_zero)) =>
            {
                add(expr, -1);
            }
            _ => {}
        }
        Continue(())
    }
}

fn is_vector(expr: &Expr) -> bool {
    column_name(expr).is_some_and(|it| matches!(&*it.value.to_lowercase(), "indclass" | "indkey"))
}

/// A vector keeps its numbering if it is cast to an array.
fn starts_at_zero(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) | Expr::Cast { expr: inner, data_type: DataType::Array(_), .. } => {
            starts_at_zero(inner)
        }
        _ => is_vector(expr),
    }
}

fn shift(list: &Expr, subscript: &mut Subscript) {
    match subscript {
        _ if !starts_at_zero(list) => {}
        Subscript::Index { index } => add(index, 1),
        Subscript::Slice { lower_bound, upper_bound, .. } => {
            lower_bound.iter_mut().chain(upper_bound).for_each(|bound| add(bound, 1));
        }
    }
}

fn add(number: &mut Expr, addend: i8) {
    replace(number, &format!("(CAST({number} AS INT) + {addend})"));
}

fn to_text(vector: &mut Expr) {
    replace(vector, &format!("array_to_string({vector}, ' ')"));
}

fn replace(expr: &mut Expr, sql: &str) {
    if let Some(replacement) = expression(sql) {
        *expr = replacement;
    }
}
