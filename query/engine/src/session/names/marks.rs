//! Marks a name that has several spellings with an operator. The planner then passes it to [`AnyCase`], with the columns of its own query.

use std::ops::ControlFlow::{self, Continue};

use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, AccessExpr, BinaryOperator, SelectItem, Value, VisitorMut,
};

use super::{Names, alike};
use crate::rules;
use crate::statement::{binary, visit};

/// The operator that marks a name. Its right operand is the name as it was written, after its table if it has one.
const ANY_CASE: &str = "$any_case";

/// The operator that marks a name for which a column of the input has precedence over an alias.
const INPUT_FIRST: &str = "$input_first";

/// Marks the unquoted names that have several spellings, and returns whether there are any. Also respells the table in `t.*`.
pub(super) fn mark_names(statement: &mut Statement, names: &Names) -> bool {
    let mut marks = MarkNames { names, is_needed: false };
    visit(statement, &mut marks);
    marks.is_needed
}

/// Plans the marked names.
#[derive(Debug)]
pub(super) struct AnyCase;

impl ExprPlanner for AnyCase {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let prefers_input = match &expr.op {
            BinaryOperator::Custom(mark) if mark == ANY_CASE || mark == INPUT_FIRST => {
                mark == INPUT_FIRST
            }
            _ => return Ok(PlannerResult::Original(expr)),
        };
        let written = expr.right.as_literal().and_then(|it| it.try_as_str()?).unwrap_or_default();
        let is_column = matches!(expr.left, Expr::Column(_) | Expr::OuterReferenceColumn(..));
        let found = find_column(schema, written, prefers_input).filter(|_| is_column);
        Ok(PlannerResult::Planned(found.map_or(expr.left, Expr::Column)))
    }
}

/// Returns the column that has exactly this name, or else the only spelling of it among the tables, or else among the aliases.
fn find_column(schema: &DFSchema, written: &str, prefers_input: bool) -> Option<Column> {
    let (table, name) = written.rsplit_once('.').map_or((None, written), |it| (Some(it.0), it.1));
    let mut alike = schema.columns();
    alike.retain(|it| {
        let is_in =
            |table| it.relation.as_ref().is_some_and(|it| it.table().eq_ignore_ascii_case(table));
        it.name.eq_ignore_ascii_case(name) && table.is_none_or(is_in)
    });
    // The planner has appended the aliases to the columns of the input.
    if prefers_input && alike.len() > 1 {
        alike.pop_if(|it| it.relation.is_none());
    }
    if alike.iter().any(|it| it.name == name) {
        alike.retain(|it| it.name == name);
    } else if alike.iter().any(|it| it.relation.is_some()) {
        alike.retain(|it| it.relation.is_some());
    }
    match &alike[..] {
        [only] => Some(only.clone()),
        // The planner prefers an alias to the column of a table, and otherwise reports the ambiguity.
        [first, rest @ ..] if table.is_none() && rest.iter().all(|it| it.name == first.name) => {
            Some(Column::from_name(&first.name))
        }
        _ => None,
    }
}

/// Returns the table and the name of a column, or a column and its nested field.
fn column_name(expr: &ast::Expr) -> Option<(Option<&ast::Ident>, &ast::Ident)> {
    match expr {
        ast::Expr::Identifier(name) => Some((None, name)),
        ast::Expr::CompoundIdentifier(parts) if let [table, name] = &parts[..] => {
            Some((Some(table), name))
        }
        _ => None,
    }
}

struct MarkNames<'a> {
    names: &'a Names,
    is_needed: bool,
}

impl VisitorMut for MarkNames<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        use ast::SelectItemQualifiedWildcardKind::ObjectName;
        for item in &mut select.projection {
            if let SelectItem::QualifiedWildcard(ObjectName(name), _) = item
                && let [ast::ObjectNamePart::Identifier(table)] = &mut name.0[..]
                && let ([spelling], None) =
                    (&alike(&table.value, &self.names.tables)[..], table.quote_style)
            {
                (*spelling).clone_into(&mut table.value);
            }
        }
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        let mut prefer_input = |expr: &mut ast::Expr| {
            if let ast::Expr::BinaryOp { op: BinaryOperator::Custom(mark), .. } = expr
                && mark == ANY_CASE
            {
                INPUT_FIRST.clone_into(mark);
            }
        };
        rules::each_own_expression(&mut select.group_by, &mut prefer_input);
        rules::each_own_expression(&mut select.having, &mut prefer_input);
        rules::each_own_expression(&mut select.qualify, &mut prefer_input);
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let Some((table, name)) = column_name(expr)
            && name.quote_style.is_none()
            && alike(&name.value, &self.names.columns).len() > 1
        {
            self.is_needed = true;
            let written =
                table.map_or(name.value.clone(), |it| format!("{}.{}", it.value, name.value));
            let written = ast::Expr::value(Value::SingleQuotedString(written));
            *expr = binary(expr.clone(), BinaryOperator::Custom(ANY_CASE.to_owned()), written);
        } else if let ast::Expr::CompoundFieldAccess { root, access_chain } = expr {
            // The planner joins these parts to one name.
            if let Some(AccessExpr::Dot(_)) = access_chain.first() {
                **root = unmarked(root).clone();
            }
            for step in access_chain {
                if let AccessExpr::Dot(part) = step {
                    *part = unmarked(part).clone();
                }
            }
        } else if let ast::Expr::BinaryOp { left, right, .. } = expr
            && let (ast::Expr::Identifier(a), ast::Expr::Identifier(b)) =
                (unmarked(left), unmarked(right))
            && (a.value != b.value && a.value.eq_ignore_ascii_case(&b.value))
        {
            // `ID = id` tells two columns apart by their case.
            (**left, **right) = (unmarked(left).clone(), unmarked(right).clone());
        }
        Continue(())
    }
}

fn unmarked(expr: &ast::Expr) -> &ast::Expr {
    match expr {
        ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(mark), .. } if mark == ANY_CASE => {
            left
        }
        other => other,
    }
}
