//! Keeps all digits of a literal that a double would change.
//!
//! The literal is still a double, but its [exact value](super::literals) is its text. An output with such a literal is a decimal.

use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::ExprSchemable as _;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, Select, SelectItem, UnaryOperator, Value, Visit, VisitorMut,
};

use super::arithmetic::{is_text, mark};
use super::final_types::implicit;
use super::literals::{Exact, ExactValues, Size, with_element};
use super::selects::each_values;
use crate::json::shortest_text;
use crate::mixed::{significant_digits, without_exponent};
use crate::statement::{arguments_mut, long_integer, visit};
use crate::walk::visit_expressions;

/// The operator that marks the text of a literal that a double would change. Its right operand is unused.
const LONG: &str = "$long";

/// The operator that marks an output with such a literal, which is a decimal if it has an exact value.
const OUTPUT: &str = "$output";

/// Marks and plans the literals that a double would change.
#[derive(Debug)]
pub(crate) struct LongLiterals {
    is_found: bool,
}

impl LongLiterals {
    /// Marks a statement. Returns its planner, if it needs one.
    pub(crate) fn mark(statement: &mut Statement) -> Option<Self> {
        let mut planner = Self { is_found: false };
        visit(statement, &mut planner);
        planner.is_found.then_some(planner)
    }

    fn is_in(&self, node: &impl Visit) -> bool {
        let find = |it: &ast::Expr| match it {
            ast::Expr::BinaryOp { op: BinaryOperator::Custom(name), .. } if name == LONG => {
                Break(())
            }
            _ => Continue(()),
        };
        self.is_found && visit_expressions(node, find).is_break()
    }

    fn mark_output(&self, output: &mut ast::Expr) {
        if self.is_in(output) {
            mark(output, OUTPUT);
        }
    }
}

impl VisitorMut for LongLiterals {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr: value }
                if let Some(exact) =
                    number(value).and_then(|it| long_integer(&format!("-{it}"))) =>
            {
                *expr = exact;
            }
            ast::Expr::Cast { expr: value, data_type, .. } if is_text(data_type) => {
                self.mark_output(value);
            }
            // The call has no enclosing operator that would request its exact operands.
            ast::Expr::IsNull(value) | ast::Expr::IsNotNull(value) if matches!(&**value, ast::Expr::Function(it) if it.name.to_string().eq_ignore_ascii_case("nullif")) =>
            {
                self.mark_output(value);
            }
            // The function casts its default by itself.
            ast::Expr::Function(call)
                if matches!(&*call.name.to_string().to_lowercase(), "lag" | "lead") =>
            {
                arguments_mut(call).skip(2).for_each(|it| self.mark_output(it));
            }
            _ if let Some(text) =
                number(expr).filter(|it| is_long(it)).and_then(without_exponent) =>
            {
                *expr = ast::Expr::value(Value::SingleQuotedString(text));
                mark(expr, LONG);
                self.is_found = true;
            }
            _ => {}
        }
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // A group key is a double, so an output that repeats it has lost its digits.
        if self.is_in(&select.group_by) {
            return Continue(());
        }
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
                self.mark_output(expr);
            }
        }
        Continue(())
    }

    fn post_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        each_values(&mut query.body, &mut |body| {
            let ast::SetExpr::Values(values) = body else { return };
            values
                .rows
                .iter_mut()
                .flat_map(|it| &mut it.content)
                .for_each(|it| self.mark_output(it));
        });
        Continue(())
    }
}

impl ExprPlanner for LongLiterals {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let planned = match &expr.op {
            BinaryOperator::Custom(name) if name == LONG => {
                let text = expr.left.as_literal().and_then(|it| it.try_as_str()?);
                let exact = text.and_then(|it| {
                    Exact::literal(it.strip_suffix('0')?.trim_end_matches('.').to_owned())
                });
                exact.map(|it| implicit(it.value, DataType::Float64))
            }
            BinaryOperator::Custom(name) if name == OUTPUT => {
                let exact = ExactValues { schema, inputs: &[] }.of_planned(&expr.left);
                // A quotient by a decimal of this precision has as many places as a double.
                let to = exact.and_then(|it| it.size.at_least(DECIMAL128_MAX_PRECISION).decimal());
                let to =
                    to.and_then(|to| Some(with_element(&expr.left.get_type(schema).ok()?, &to)));
                to.map(|to| implicit(expr.left.clone(), to))
            }
            _ => return Ok(PlannerResult::Original(expr)),
        };
        Ok(PlannerResult::Planned(planned.unwrap_or(expr.left)))
    }
}

fn number(expr: &ast::Expr) -> Option<&str> {
    let ast::Expr::Value(literal) = expr else { return None };
    if let Value::Number(digits, _) = &literal.value { Some(digits) } else { None }
}

/// Returns whether a literal fits a decimal, and neither an integer nor a double.
fn is_long(number: &str) -> bool {
    let is_changed = |it| significant_digits(&shortest_text(it)) != significant_digits(number);
    number.parse().is_ok_and(is_changed)
        && (number.parse::<i64>().is_err() && number.parse::<u64>().is_err())
        && Size::of_text(number).decimal().is_some()
}
