//! Plans the operators whose meaning depends on whether an operand is `json` or `jsonb`.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, DFSchema, DataFusionError, Result};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr,
};
use datafusion::logical_expr::{Case, Expr, ExprSchemable as _, GetFieldAccess, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator as Op;
use pyralog_engine::MATCHED;
use pyralog_engine::error::external;

use super::functions::call;
use super::syntax::{KEEP_TYPE, ROW};
use super::text_operands::is_json_text;
use super::{JSONB, MIXED_TYPES, is_json};
use crate::error::fail;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operand {
    Json,
    Jsonb,
    /// A string or null that can stand for a document.
    Untyped,
    List,
    Other,
}

#[derive(Debug)]
pub(super) struct JsonOperators;

impl Operand {
    fn of(expr: &Expr, schema: &DFSchema) -> Self {
        // The engine's own operators return no JSON, and the type of a long chain of operators is costly to find.
        if matches!(expr, Expr::BinaryExpr(_)) {
            return Self::Other;
        }
        // The results of a `CASE` have been cast to their common type. An explicit cast to `jsonb` is a call.
        if let Expr::Cast(it) = expr
            && *it.field.data_type() == JSONB
        {
            return Self::of(&it.expr, schema);
        }
        let Ok((_, field)) = expr.to_field(schema) else { return Self::Untyped };
        match field.data_type() {
            &JSONB => Self::Jsonb,
            _ if is_json(&field) => Self::Json,
            DataType::Null => Self::Untyped,
            DataType::Utf8 if is_literal(expr) => Self::Untyped,
            DataType::List(_) => Self::List,
            _ => Self::Other,
        }
    }
}

/// Returns whether an expression may be converted to `jsonb` without a cast.
pub(super) fn is_untyped(expr: &Expr, schema: &DFSchema) -> bool {
    Operand::of(expr, schema) == Operand::Untyped
}

/// Returns the error for a construct that would have to parse text as JSON.
pub(super) fn mixed_types(construct: &str) -> DataFusionError {
    let failure = fail("42804", format!("{construct} cannot combine json or {MIXED_TYPES}"));
    external(failure.hint("convert the other value with to_jsonb, or the JSON with ->> or a cast"))
}

/// Returns whether an expression is a literal or a parameter. In an expression over single rows, parameters are columns named `$1` and so on.
pub(super) fn is_literal(expr: &Expr) -> bool {
    match expr {
        Expr::Column(it) => it.name.starts_with('$'),
        // The query server wraps a parameter in this call.
        Expr::ScalarFunction(it) => it.name() == "arrow_cast",
        other => matches!(other, Expr::Literal(..) | Expr::Placeholder(_)),
    }
}

impl ExprPlanner for JsonOperators {
    fn plan_field_access(
        &self,
        access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let step = match &access.field_access {
            _ if Operand::of(&access.expr, schema) != Operand::Jsonb => None,
            GetFieldAccess::NamedStructField { name } => Some(lit(name.clone())),
            GetFieldAccess::ListIndex { key } => Some((**key).clone()),
            GetFieldAccess::ListRange { .. } => None,
        };
        Ok(match step {
            Some(step) => {
                PlannerResult::Planned(call("jsonb_extract_path", vec![access.expr, step]))
            }
            None => PlannerResult::Original(access),
        })
    }

    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        use Operand::{Json, Jsonb, List, Other};
        if matches!(expr.op, Op::And | Op::Or) {
            return Ok(PlannerResult::Original(expr));
        }
        let kinds = [&expr.left, &expr.right].map(|it| Operand::of(it, schema));
        let is_comparison =
            matches!(expr.op, Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq);
        let RawBinaryExpr { op, left, right } = expr;
        let is_parsed = kinds.contains(&Jsonb) && (is_json_text(&left) || is_json_text(&right));
        // In the dialect for logs, a key that starts with `$` is a path.
        let is_path = right
            .as_literal()
            .and_then(|it| it.try_as_str()?)
            .is_some_and(|it| it.starts_with("$."));
        let (function, arguments) = match (&op, kinds) {
            (Op::Custom(name), _) if name == ROW => {
                return Ok(PlannerResult::Planned(row(left, right == lit(true), schema)));
            }
            (Op::Custom(name), _) if name == KEEP_TYPE => {
                return Ok(PlannerResult::Planned(keep_type(left, schema)?));
            }
            (Op::Arrow, [Jsonb, _]) => ("$jsonb_get", [left, right]),
            (Op::Arrow, [Json, _]) if !is_path => ("$json_get", [left, right]),
            (Op::LongArrow, [Jsonb, _]) => ("$jsonb_get_text", [left, right]),
            (Op::LongArrow, [Json, _]) if !is_path => ("$json_get_text", [left, right]),
            (Op::HashArrow, [Jsonb, _]) => ("$jsonb_path", [left, right]),
            (Op::HashArrow, _) => ("$json_path", [left, right]),
            (Op::HashLongArrow, _) => ("$json_path_text", [left, right]),
            (Op::HashMinus, _) => ("jsonb_delete_path", [left, right]),
            (Op::Question, _) => ("jsonb_exists", [left, right]),
            (Op::QuestionPipe, _) => ("jsonb_exists_any", [left, right]),
            (Op::QuestionAnd, _) => ("jsonb_exists_all", [left, right]),
            (Op::Minus, [Jsonb, _]) => ("jsonb_delete", [left, right]),
            _ if !kinds.contains(&Json) && !kinds.contains(&Jsonb) => {
                return Ok(PlannerResult::Original(RawBinaryExpr { op, left, right }));
            }
            (Op::AtArrow, _) => ("jsonb_contains", [typed(left), typed(right)]),
            (Op::ArrowAt, _) => ("jsonb_contains", [typed(right), typed(left)]),
            _ if (is_comparison || op == Op::StringConcat)
                && !(is_comparison && is_parsed)
                && kinds.iter().any(|it| matches!(it, Json | List | Other)) =>
            {
                let failure = fail(
                    "42883",
                    format!(
                        "the operator {op} cannot combine json with anything, or {MIXED_TYPES}"
                    ),
                );
                return Err(external(failure.hint("cast both operands to jsonb or to text")));
            }
            (Op::StringConcat, _) => ("jsonb_concat", [typed(left), typed(right)]),
            (Op::AtQuestion | Op::AtAt, _) => {
                return Err(external(crate::error::unsupported(format!("the operator {op}"))));
            }
            _ => return Ok(PlannerResult::Original(RawBinaryExpr { op, left, right })),
        };
        Ok(PlannerResult::Planned(call(function, arguments.into())))
    }
}

/// Gives a parameter without a type the type `jsonb`.
fn typed(mut expr: Expr) -> Expr {
    if let Expr::Placeholder(parameter) = &mut expr {
        parameter.field.get_or_insert_with(|| Arc::new(Field::new("", JSONB, true)));
    }
    expr
}

/// Returns an object of a table's columns, if the expression is the table's name and, unless `is_table`, not that of a column.
fn row(expr: Expr, is_table: bool, schema: &DFSchema) -> Expr {
    let Some(Column { name, .. }) =
        expr.try_as_col().filter(|it| is_table || !schema.has_column(it))
    else {
        return expr;
    };
    let columns =
        schema.iter().filter(|it| it.0.is_some_and(|it| it.table().eq_ignore_ascii_case(name)));
    let (hidden, columns): (Vec<_>, Vec<_>) = columns.partition(|it| it.1.name().starts_with('$'));
    if columns.is_empty() {
        return expr;
    }
    let members = columns.into_iter().flat_map(|it| [lit(it.1.name()), Expr::Column(it.into())]);
    let object = call("$json_row", members.collect());
    let Some(matched) = hidden.into_iter().find(|it| it.1.name().starts_with(MATCHED)) else {
        return object;
    };
    let branch = (Box::new(Expr::Column(matched.into())), Box::new(object));
    call("$json", vec![Expr::Case(Case::new(None, vec![branch], None))])
}

/// Restores the type `json` of an expression that returns one of its operands. Fails if coercion would parse one of them as JSON.
fn keep_type(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    use Operand::{Json, Jsonb, List, Other};
    // A function that is called by one of its other names has an alias.
    let choice = if let Expr::Alias(it) = &expr { &*it.expr } else { &expr };
    let compared = match choice {
        Expr::Case(case) => case.expr.as_deref(),
        Expr::ScalarFunction(call) if call.name() == "nullif" => call.args.first(),
        _ => None,
    };
    if compared.is_some_and(|it| Operand::of(it, schema) == Json) {
        return Err(external(fail("42883", "json cannot be compared").hint("cast it to jsonb")));
    }
    let results: Vec<&Expr> = match choice {
        Expr::Case(case) => {
            case.when_then_expr.iter().map(|it| &*it.1).chain(case.else_expr.as_deref()).collect()
        }
        Expr::ScalarFunction(call) => call.args.iter().collect(),
        // The second argument is an offset.
        Expr::WindowFunction(call) => call.params.args.iter().step_by(2).collect(),
        _ => Vec::new(),
    };
    let kinds: Vec<_> = results.iter().map(|it| Operand::of(it, schema)).collect();
    if kinds.iter().any(|it| matches!(it, Json | Jsonb))
        && kinds.iter().any(|it| matches!(it, List | Other))
    {
        return Err(mixed_types("a choice of values"));
    }
    Ok(if kinds.contains(&Json) { call("$json", vec![expr]) } else { expr })
}
