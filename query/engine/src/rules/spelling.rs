//! Keeps the trailing zeros of a literal that becomes text. A literal is a double, so `1.10` would become `1.1`.
//!
//! A statement with such a literal is planned again if it converts an [exact value](super::literals) to text. In that plan, the
//! exact value of a literal has the places that were written, and the text is that of the exact value.

use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, TryCast};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, NamedWindowExpr, Value, VisitorMut, WindowFrameBound, WindowSpec,
    WindowType,
};

use super::arithmetic::mark;
use super::final_types::{beside_text, implicit};
use super::literals::{Exact, ExactValues, Size};
use super::{call_parts, input_schema, rewrite_expressions};
use crate::statement::visit;

/// The operator that marks the text of a literal with trailing zeros. Its right operand is unused.
const SPELLED: &str = "$spelled";

/// Marks and plans the literals whose fraction ends with a zero.
#[derive(Debug)]
pub(crate) struct SpelledLiterals {
    /// Whether the text of any literal differs from that of its double. That of `1.0` does not.
    is_found: bool,
}

impl SpelledLiterals {
    /// Marks a statement whose first plan may lose such zeros. Returns the planner for the second, which needs [`exact_texts`].
    pub(crate) fn mark(statement: &mut Statement, plan: &LogicalPlan) -> Result<Option<Self>> {
        let mut planner = Self { is_found: false };
        if exact_texts(plan.clone())?.transformed {
            let mut marked = statement.clone();
            visit(&mut marked, &mut planner);
            if planner.is_found {
                *statement = marked;
            }
        }
        Ok(planner.is_found.then_some(planner))
    }
}

impl VisitorMut for SpelledLiterals {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::Value(literal)
                if let Value::Number(digits, _) = &literal.value
                    && let Some(text) = spelling(digits) =>
            {
                self.is_found |= text.parse::<f64>().is_ok_and(|it| format!("{it:?}") != text);
                *expr = ast::Expr::value(Value::SingleQuotedString(text));
                mark(expr, SPELLED);
            }
            ast::Expr::Function(ast::Function {
                over: Some(WindowType::WindowSpec(window)),
                ..
            }) => {
                unmark_frame(window);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        for definition in &mut select.named_window {
            if let NamedWindowExpr::WindowSpec(window) = &mut definition.1 {
                unmark_frame(window);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Restores the offsets of a frame, which must be literals.
fn unmark_frame(window: &mut WindowSpec) {
    use WindowFrameBound::{Following, Preceding};
    let Some(frame) = &mut window.window_frame else { return };
    for bound in frame.end_bound.iter_mut().chain([&mut frame.start_bound]) {
        if let Preceding(Some(offset)) | Following(Some(offset)) = bound
            && let ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(name), .. } = &**offset
            && let (SPELLED, ast::Expr::Value(literal)) = (&**name, &**left)
            && let Value::SingleQuotedString(text) = &literal.value
        {
            **offset = ast::Expr::value(Value::Number(text.clone(), false));
        }
    }
}

impl ExprPlanner for SpelledLiterals {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        _: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if matches!(&expr.op, BinaryOperator::Custom(name) if name == SPELLED)
            && let Some(text) = expr.left.as_literal().and_then(|it| it.try_as_str()?)
            && let Some(exact) = Exact::literal(text.to_owned())
        {
            return Ok(PlannerResult::Planned(implicit(exact.value, DataType::Float64)));
        }
        Ok(PlannerResult::Original(expr))
    }
}

/// Returns the text that a literal has as a decimal, if its fraction ends with a zero.
fn spelling(digits: &str) -> Option<String> {
    let (whole, fraction) = digits.split_once('.')?;
    let text = format!("{:0>1}.{fraction}", whole.trim_start_matches('0'));
    let is_plain = digits.bytes().all(|it| it == b'.' || it.is_ascii_digit());
    (is_plain && text.ends_with('0') && Size::of_text(&text).decimal().is_some()).then_some(text)
}

/// Converts exact values to text in place of their doubles. The plan must have passed [`super::compute_exactly`].
pub(crate) fn exact_texts(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(|node| {
        let (schema, scope, mut is_changed) = (input_schema(&node), node.clone(), false);
        let values = ExactValues { schema: &schema, inputs: &scope.inputs() };
        let node = rewrite_expressions(node, |mut expr| {
            for operand in text_operands(&mut expr) {
                if let Some(Exact { value, .. }) = values.of(operand) {
                    let is_list = value.get_type(&schema)?.is_nested();
                    *operand = if is_list { value } else { beside_text(value, DataType::Utf8) };
                    is_changed = true;
                }
            }
            Ok(expr)
        })?;
        Ok(Transformed::new_transformed(node, is_changed))
    })
}

/// Returns the operands that an expression converts to text.
fn text_operands(expr: &mut Expr) -> Vec<&mut Expr> {
    let is_converted = match &*expr {
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => {
            field.data_type().is_string()
        }
        Expr::BinaryExpr(it) => it.op == Operator::StringConcat,
        Expr::ScalarFunction(call) => {
            matches!(call.name(), "array_to_string" | "as_text" | "concat" | "concat_ws")
        }
        _ => true,
    };
    match expr {
        _ if !is_converted => Vec::new(),
        Expr::Cast(Cast { expr, .. }) | Expr::TryCast(TryCast { expr, .. }) => vec![expr],
        Expr::BinaryExpr(it) => vec![&mut it.left, &mut it.right],
        Expr::ScalarFunction(call) => call.args.iter_mut().collect(),
        other => match call_parts(other) {
            Some(("string_agg", [value, ..], _)) => vec![value],
            _ => Vec::new(),
        },
    }
}
