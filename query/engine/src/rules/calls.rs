//! Separates calls that differ only in casts or parentheses, such as `max(n)` and `max(CAST(n AS TEXT))`.
//!
//! The planner identifies these calls by names that omit both. It rejects two aggregates with the same name, and computes only
//! the first of two such calls of `unnest`.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    CaseWhen, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Query, Value, VisitorMut,
    visit_expressions_mut,
};

/// The functions that are separated also without a window.
const FUNCTIONS: [&str; 8] = ["unnest", "count", "sum", "avg", "min", "max", "median", "array_agg"];

/// Visits a statement before it is planned. It has the different calls with each name, for each enclosing query.
#[derive(Default)]
pub(crate) struct SeparateCalls(Vec<BTreeMap<String, Vec<Expr>>>);

impl VisitorMut for SeparateCalls {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.0.push(BTreeMap::new());
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.0.pop();
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let (Expr::Function(call), Some(calls)) = (&*expr, self.0.last_mut()) else {
            return Continue(());
        };
        if call.over.is_none() && !FUNCTIONS.contains(&&*call.name.to_string().to_lowercase()) {
            return Continue(());
        }
        let alike = calls.entry(planned_name(expr)).or_default();
        let number = alike.iter().position(|it| it == expr).unwrap_or_else(|| {
            alike.push(expr.clone());
            alike.len() - 1
        });
        if let Expr::Function(call) = expr
            && let FunctionArguments::List(list) = &mut call.args
            && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(value))) = list.args.first_mut()
            && number > 0
        {
            // The condition is always true, and only changes the name.
            let literal = Expr::value(Value::Number(number.to_string(), false));
            let condition = Expr::IsNotNull(Box::new(literal));
            *value = Expr::Case {
                case_token: AttachedToken::empty(),
                end_token: AttachedToken::empty(),
                operand: None,
                conditions: vec![CaseWhen { condition, result: value.clone() }],
                else_result: None,
            };
        }
        Continue(())
    }
}

/// Returns the text of an expression without its casts and parentheses.
pub(super) fn planned_name(expr: &Expr) -> String {
    let mut expr = expr.clone();
    let _flow: ControlFlow<()> = visit_expressions_mut(&mut expr, |expr| {
        if let Expr::Cast { expr: inner, .. } | Expr::Nested(inner) = expr {
            *expr = std::mem::replace(inner, Expr::value(Value::Null));
        }
        Continue(())
    });
    expr.to_string()
}
