//! Resolves the comparisons of `jsonb` with the text of logs and files, which coercion would turn into comparisons of text.
//!
//! The result of `->` is JSON text, and is parsed. Other text is rejected, as in `PostgreSQL`.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Case, Expr, ExprSchemable as _, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;
use pyralog_engine::compared_operands;

use super::JSONB;
use super::functions::call;
use super::operators::{is_literal, mixed_types};

#[derive(Debug)]
pub(super) struct ParseTextOperands;

impl AnalyzerRule for ParseTextOperands {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewritten = plan.transform_up_with_subqueries(|node| {
            if let LogicalPlan::Join(join) = &node {
                for (left, right) in &join.on {
                    check([
                        left.get_type(join.left.schema()),
                        right.get_type(join.right.schema()),
                    ])?;
                }
            }
            let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
            let rewrite_named = |expr: Expr| {
                let name = names.save(&expr);
                let rewritten = expr.transform_up(|it| rewrite(it, &schema))?;
                Ok(rewritten.update_data(|it| name.restore(it)))
            };
            node.map_expressions(|expr| match expr {
                Expr::GroupingSet(_) => expr.map_children(rewrite_named),
                expr => rewrite_named(expr),
            })
        });
        Ok(rewritten?.data)
    }

    fn name(&self) -> &'static str {
        "parse_text_operands"
    }
}

/// Returns whether an expression is `->` on a value of a log or a file.
pub(super) fn is_json_text(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(it) if it.name() == "json_extract")
}

fn rewrite(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let (mut operands, other): (Vec<&mut Expr>, _) = match &mut expr {
        Expr::InSubquery(InSubquery { expr, subquery, .. })
        | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
            (vec![expr], subquery.subquery.schema().fields().first().cloned())
        }
        Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
            (when_then_expr.iter_mut().map(|it| &mut *it.0).chain([&mut **value]).collect(), None)
        }
        Expr::ScalarFunction(it) => {
            let compares = it.name() == "nullif" || it.name().starts_with("array_has");
            (it.args.iter_mut().filter(|_| compares).collect(), None)
        }
        other => (compared_operands(other), None),
    };
    let other = other.map(|it| Ok(it.data_type().clone()));
    let types = |all: &[&mut Expr]| all.iter().map(|it| it.get_type(schema)).collect::<Vec<_>>();
    let (own, mut is_changed) = (types(&operands), false);
    if own.iter().chain(&other).any(|it| has_values_of(it, &JSONB)) {
        for (value, own) in operands.iter_mut().zip(own) {
            if matches!(own, Ok(DataType::Utf8View)) && (is_json_text(value) || is_literal(value)) {
                (**value, is_changed) = (call("$jsonb", vec![std::mem::take(*value)]), true);
            }
        }
        check(types(&operands).into_iter().chain(other))?;
    }
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Fails if the operands of a comparison include both `jsonb` and the text of a log or a file.
fn check(types: impl IntoIterator<Item = Result<DataType>>) -> Result<()> {
    let types: Vec<_> = types.into_iter().collect();
    let is_present = |wanted: &DataType| types.iter().any(|it| has_values_of(it, wanted));
    if is_present(&JSONB) && is_present(&DataType::Utf8View) {
        return Err(mixed_types("a comparison"));
    }
    Ok(())
}

/// Returns whether a type is the wanted one, or a list of it.
fn has_values_of(own: &Result<DataType>, wanted: &DataType) -> bool {
    match own {
        Ok(DataType::List(item)) => item.data_type() == wanted,
        own => own.as_ref().is_ok_and(|it| it == wanted),
    }
}
