//! Gives casts such as `conrelid::regclass` the name of their object where `PostgreSQL` shows it. Elsewhere they are numbers.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Select,
    SelectItem, SetExpr, Statement as Sql, VisitorMut,
};
use pyralog_engine::statement::dotted;

use super::rewrite::{column_name, expression};

/// The casts to rewrite.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum NameObjects {
    /// Those of literals and parameters, which the compatibility parser turns into subqueries. It must see other casts unchanged,
    /// because it recognizes some queries by their text.
    OfValues,
    All,
}

impl NameObjects {
    fn name(self, expr: &mut Expr) {
        let (operand, data_type) = match expr {
            Expr::Nested(inner) => return self.name(inner),
            Expr::Cast { expr: operand, data_type, .. } => {
                (operand, data_type.to_string().to_lowercase())
            }
            _ => return,
        };
        if self == Self::OfValues && !matches!(**operand, Expr::Value(_)) {
            return;
        }
        let name = match data_type.trim_start_matches("pg_catalog.") {
            "regclass" => format!("coalesce(pg_class_name({expr}), CAST(({expr}) + 0 AS TEXT))"),
            "regnamespace" => format!("pg_namespace_name({expr})"),
            "regtype" => format!("format_type({expr}, -1)"),
            _ => return,
        };
        if let Some(name) = expression(&name) {
            *expr = name;
        }
    }
}

impl VisitorMut for NameObjects {
    type Break = ();

    fn post_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<()> {
        let Sql::Query(query) = sql else { return Continue(()) };
        let SetExpr::Select(select) = &mut *query.body else { return Continue(()) };
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(cast @ Expr::Cast { expr: operand, data_type, .. }) =
                &*item
            {
                let (mut expr, alias) = (cast.clone(), column_name(operand).cloned());
                self.name(&mut expr);
                if expr != *cast {
                    let alias = alias.unwrap_or_else(|| {
                        Ident::with_quote('"', data_type.to_string().to_lowercase())
                    });
                    *item = SelectItem::ExprWithAlias { expr, alias };
                }
            }
        }
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { expr, .. } = item {
                self.name(expr);
            }
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Cast { expr, data_type, .. } => {
                let to = data_type.to_string().to_lowercase();
                if ["text", "varchar", "name"].iter().any(|it| to.ends_with(it)) {
                    self.name(expr);
                }
            }
            Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => {
                self.name(left);
                self.name(right);
            }
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. })
                if matches!(
                    &*dotted(name).to_lowercase(),
                    "array_agg" | "concat" | "concat_ws"
                ) =>
            {
                for argument in &mut list.args {
                    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument {
                        self.name(value);
                    }
                }
            }
            _ => {}
        }
        Continue(())
    }
}
