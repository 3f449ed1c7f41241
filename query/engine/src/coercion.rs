//! Comparisons of numbers with fields in which numbers and strings take turns.
//!
//! `DataFusion` casts the text to the type of the number, and a text that is none ends the query. Here it is a value that is unlike
//! any number.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{Between, InList};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable as _, LogicalPlan, Operator, TryCast,
};
use datafusion::optimizer::AnalyzerRule;

use crate::json::MIXED;

/// The rule; it comes before the one that casts.
#[derive(Debug)]
pub(crate) struct CompareMixed;

impl AnalyzerRule for CompareMixed {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        plan.transform_up_with_subqueries(|plan| {
            let (schema, names) = (merge_schema(&plan.inputs()), NamePreserver::new(&plan));
            let compared = plan.map_expressions(|expr| {
                let name = names.save(&expr);
                let compared = expr.transform_up(|expr| Ok(compare(expr, &schema)))?;
                Ok(compared.update_data(|expr| name.restore(expr)))
            })?;
            compared.map_data(LogicalPlan::recompute_schema)
        })
        .map(|analyzed| analyzed.data)
    }

    fn name(&self) -> &'static str {
        "compare_mixed"
    }
}

fn compare(expr: Expr, schema: &DFSchema) -> Transformed<Expr> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if compares(op) => {
            let (left, right) = match (is_number(&right, schema), is_number(&left, schema)) {
                (true, false) => (Box::new(as_number(*left, schema)), right),
                (false, true) => (left, Box::new(as_number(*right, schema))),
                _ => (left, right),
            };
            Transformed::yes(Expr::BinaryExpr(BinaryExpr { left, op, right }))
        }
        Expr::InList(InList { expr, list, negated })
            if list.iter().all(|item| is_number(item, schema)) =>
        {
            Transformed::yes(Expr::InList(InList {
                expr: Box::new(as_number(*expr, schema)),
                list,
                negated,
            }))
        }
        Expr::Between(Between { expr, negated, low, high })
            if is_number(&low, schema) && is_number(&high, schema) =>
        {
            let expr = Box::new(as_number(*expr, schema));
            Transformed::yes(Expr::Between(Between { expr, negated, low, high }))
        }
        expr => Transformed::no(expr),
    }
}

fn compares(operator: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(operator, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

fn is_number(expr: &Expr, schema: &DFSchema) -> bool {
    expr.get_type(schema).is_ok_and(|data_type| data_type.is_numeric())
}

/// The expression as a number, if it is such a field: null where it is none.
fn as_number(expr: Expr, schema: &DFSchema) -> Expr {
    let is_mixed =
        expr.to_field(schema).is_ok_and(|(_, field)| field.metadata().contains_key(MIXED));
    if !is_mixed {
        return expr;
    }
    Expr::TryCast(TryCast::new(Box::new(expr), DataType::Float64))
}
