//! Gives text operations the cells of delimited text as they are written, such as `1.234,5`, instead of the text of their values.
//!
//! The operands are marked before planning, because a text function does not accept a number. In the plan, a marked operand is a
//! cast with a special name. It is replaced with the hidden column.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Continue};

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, cast};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, VisitorMut};

use super::inputs::Inputs;
use super::trace::{Purpose, Trace};
use super::{StoredCells, compared, stored};
use crate::rules::arithmetic::{is_text, mark};
use crate::rules::rewrite_expressions;
use crate::statement::arguments_mut;
use crate::walk::visit_expressions;

/// The operator that marks an operand of a text function or a pattern, and the name of its cast.
pub(super) const PARSED: &str = "$parsed";

/// The same for an operand that is converted to text, whatever its type.
pub(super) const CONVERTED: &str = "$converted";

/// The functions whose first argument is text.
const OF_TEXT: &str = "ascii bit_length btrim char_length character_length contains digest ends_with find_in_set initcap instr \
                       left length levenshtein lower lpad ltrim md5 octet_length regexp_count regexp_instr regexp_like \
                       regexp_match regexp_replace repeat replace reverse right rpad rtrim sha224 sha256 sha384 sha512 \
                       split_part starts_with string_to_array string_to_list strpos substr substr_index substring \
                       substring_index translate trim upper";

/// Marks the operands of text operations for [`CellText`].
pub(crate) struct MarkTextOperands;

impl VisitorMut for MarkTextOperands {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        use BinaryOperator::{PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch};
        let (operands, marker) = match expr {
            ast::Expr::Cast { expr, data_type, .. } if is_text(data_type) => {
                (vec![&mut **expr], CONVERTED)
            }
            ast::Expr::Like { expr, .. }
            | ast::Expr::ILike { expr, .. }
            | ast::Expr::SimilarTo { expr, .. }
            | ast::Expr::Substring { expr, .. }
            | ast::Expr::Trim { expr, .. }
            | ast::Expr::Overlay { expr, .. }
            | ast::Expr::Position { r#in: expr, .. }
            | ast::Expr::BinaryOp {
                left: expr,
                op: PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch,
                ..
            } => (vec![&mut **expr], PARSED),
            ast::Expr::Function(call) => {
                let name = call.name.to_string().to_lowercase();
                let mut arguments: Vec<_> = arguments_mut(call).collect();
                let (count, marker) = match &*name {
                    "concat" | "concat_ws" => (usize::MAX, CONVERTED),
                    "string_agg" => (1, CONVERTED),
                    // Without a format, a number is a count of days or seconds.
                    _ if name == "to_date" || name.starts_with("to_timestamp") => {
                        (usize::from(arguments.len() > 1), PARSED)
                    }
                    _ => (usize::from(OF_TEXT.split(' ').any(|it| it == name)), PARSED),
                };
                arguments.truncate(count);
                (arguments, marker)
            }
            _ => return Continue(()),
        };
        operands.into_iter().filter(|it| has_column(it)).for_each(|it| mark(it, marker));
        Continue(())
    }
}

/// A mark would hide a literal from the rules that keep its digits.
fn has_column(operand: &ast::Expr) -> bool {
    let find = |it: &ast::Expr| match it {
        ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_) => ControlFlow::Break(()),
        _ => Continue(()),
    };
    visit_expressions(operand, find).is_break()
}

/// Plans the marked operands. As an extension of a session's configuration, it shows that the statement reads delimited text.
///
/// A statement is planned twice: with all marks, and then with only the [needed](Self::needed_by) ones, so that the other operands keep their
/// types and their errors. The second plan must be passed to [`use_cell_text`].
#[derive(Debug, Default)]
pub(crate) struct CellText {
    /// The names of the operands that have the text of a cell, if they are known.
    needed: Option<BTreeSet<String>>,
}

impl CellText {
    /// Returns the planner for the second plan, and the warnings about the cells whose text is not used.
    ///
    /// # Errors
    /// Fails if a converted cell is used as text after a computation that cannot pass its text.
    pub(crate) fn needed_by(
        first: LogicalPlan,
        stored: &StoredCells,
    ) -> Result<(Self, Vec<String>)> {
        let mut trace = Trace::new(&first, stored);
        replace_marks(first, &mut trace)?;
        Ok((Self { needed: Some(trace.replaced) }, trace.warnings))
    }

    /// Casts an operand to text under the name `marker`, if it can be the value of a cell.
    pub(super) fn marked(&self, operand: Expr, marker: &str, schema: &DFSchema) -> Expr {
        if matches!(operand, Expr::BinaryExpr(_) | Expr::Literal(..) | Expr::Placeholder(_))
            || matches!(&operand, Expr::Cast(it) if it.field.data_type().is_string())
            || self.needed.as_ref().is_some_and(|it| !it.contains(&name(&operand, marker)))
        {
            return operand;
        }
        let to = match operand.get_type(schema) {
            Ok(own) if own.is_string() => own,
            Ok(own) if own.is_numeric() || own == DataType::Boolean => DataType::Utf8View,
            _ => return operand,
        };
        Expr::Cast(Cast::new_from_field(Box::new(operand), Field::new(marker, to, true).into()))
    }
}

impl ExprPlanner for CellText {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        match &expr.op {
            BinaryOperator::Custom(name) if name == PARSED || name == CONVERTED => {
                return Ok(PlannerResult::Planned(self.marked(expr.left, name, schema)));
            }
            // An earlier planner has taken the concatenations of lists.
            BinaryOperator::StringConcat => {
                expr.left = self.marked(expr.left, CONVERTED, schema);
                expr.right = self.marked(expr.right, CONVERTED, schema);
            }
            _ => {}
        }
        Ok(PlannerResult::Original(expr))
    }
}

/// Returns the name of a marked operand. It does not change when the planner moves the operand to an aggregation.
fn name(operand: &Expr, marker: &str) -> String {
    format!("{marker} {}", operand.schema_name())
}

/// Replaces the marked operands of a plan, and [reads](compared) the strings that are compared with converted cells.
///
/// # Errors
/// Fails like [`CellText::needed_by`].
pub(crate) fn use_cell_text(plan: LogicalPlan, stored: &StoredCells) -> Result<LogicalPlan> {
    let mut trace = Trace::new(&plan, stored);
    let plan = stored::mark_inserted_cells(plan, &trace)?;
    compared::read_strings(replace_marks(plan, &mut trace)?, &trace)
}

fn replace_marks(plan: LogicalPlan, trace: &mut Trace) -> Result<LogicalPlan> {
    let plan = plan.transform_up_with_subqueries(|node| {
        let mut inputs = Inputs::of(&node, trace);
        let node = inputs.rewrite_subqueries(node, &|it, inputs| replace_mark(it, inputs, true))?;
        inputs.install(node).map(Transformed::yes)
    });
    let plan = plan?.data.transform_up_with_subqueries(|node| {
        let mut inputs = Inputs::of(&node, trace);
        let node = rewrite_expressions(node, |expr| {
            compared::match_cells(replace_mark(expr, &mut inputs, false)?, &mut inputs)
        })?;
        inputs.install(node).map(Transformed::yes)
    });
    Ok(plan?.data)
}

/// Replaces an expression if it is a marked operand that has the text of a cell. With `is_outer`, it belongs to a subquery.
fn replace_mark(expr: Expr, inputs: &mut Inputs<'_>, is_outer: bool) -> Result<Expr> {
    let Expr::Cast(Cast { expr: value, field }) = &expr else { return Ok(expr) };
    let purpose = match field.name().as_str() {
        PARSED => Purpose::Parsing,
        CONVERTED => Purpose::Conversion,
        _ => return Ok(expr),
    };
    let text =
        if is_outer { inputs.outer_text(value, purpose) } else { inputs.text(value, purpose) };
    let Some(text) = text? else { return Ok(expr) };
    inputs.trace.replaced.insert(name(value, field.name()));
    Ok(cast(text, field.data_type().clone()))
}
