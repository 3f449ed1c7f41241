//! Hides from `DataFusion`'s optimizer the expressions whose results it would change.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::compute::{and_kleene, is_not_null};
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Between, Case, InList, InSubquery, ScalarFunction};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, Signature, TryCast,
    Volatility, binary_expr, lit,
};
use datafusion::physical_expr_common::datum::apply_cmp;

use super::floats::normalize_zero;
use super::{compared_operands, constant, input_schema, project_rows, rewrite_expressions};
use crate::function::{invoke, scalar_function};

/// The name of the function that hides an expression.
pub(super) const OPAQUE: &str = "opaque";

/// Hides a scalar subquery, which has the nullability of its column although it is null if there is no row.
/// Also renames the column of an `IN` subquery if an outer column without a table has its name, because their join would be ambiguous.
pub(super) fn hide_subqueries(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        if let Expr::InSubquery(InSubquery { subquery: rows, .. }) = &mut expr
            && let [column] = &rows.subquery.schema().columns()[..]
            && schema.iter().any(|(table, it)| table.is_none() && *it.name() == column.name)
        {
            project_rows(rows, column.clone().into())?;
        }
        if matches!(&expr, Expr::ScalarSubquery(it)
            if it.outer_ref_columns.is_empty() && !it.subquery.schema().field(0).is_nullable())
        {
            hide(&mut expr);
        }
        Ok(expr)
    })
}

/// Rewrites the expressions of a node whose types have been coerced.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        reveal_times(compared_operands(&mut expr), &schema);
        reveal_year(compared_operands(&mut expr), &schema);
        match &mut expr {
            year if is_year_of_nanoseconds(year, &schema) => hide(year),
            widening if coarse_time(widening, &schema).is_some() => hide(widening),
            Expr::Cast(Cast { expr: value, field })
            | Expr::TryCast(TryCast { expr: value, field }) => {
                protect_order(value, field.data_type(), &schema);
            }
            Expr::BinaryExpr(binary) => protect_operands(binary, &schema),
            Expr::Between(it) if it.expr.is_volatile() => return Ok(evaluated_once(it.clone())),
            Expr::Between(between) => protect_cast(&mut between.expr, &schema),
            Expr::Case(case) => protect_guards(case, &schema),
            Expr::InList(list) => return Ok(protect_list(list, &schema).unwrap_or(expr)),
            Expr::ScalarFunction(call) if call.name() == "array_has" => protect_search(call),
            Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "nvl") => {
                protect_choice(call);
            }
            _ => {}
        }
        Ok(expr)
    })
}

/// Returns the type of the times in seconds or milliseconds that a cast makes finer. The simplifier would truncate the constants
/// that they are compared with to that type, so the cast is hidden.
fn coarse_time(expr: &Expr, schema: &DFSchema) -> Option<DataType> {
    let Expr::Cast(Cast { expr: value, field }) = expr else { return None };
    let DataType::Timestamp(to, _) = field.data_type() else { return None };
    let from = value.get_type(schema).ok().filter(|_| value.any_column_refs())?;
    matches!(from, DataType::Timestamp(unit, _) if unit < TimeUnit::Microsecond && unit < *to)
        .then_some(from)
}

/// Restores such a cast if it is compared only with constants that need no truncation, so that it can prune rows.
fn reveal_times(mut operands: Vec<&mut Expr>, schema: &DFSchema) {
    operands.sort_by_key(|it| !it.any_column_refs());
    let Some((times, constants)) = operands.split_first_mut() else { return };
    let Expr::ScalarFunction(call) = &**times else { return };
    let (OPAQUE, [widened]) = (call.name(), &call.args[..]) else { return };
    let Some(own) = coarse_time(widened, schema) else { return };
    let fits = |it: ScalarValue| {
        it.cast_to(&own).and_then(|cut| cut.cast_to(&it.data_type())).is_ok_and(|cut| cut == it)
    };
    if constants.iter().all(|it| constant(it).is_some_and(fits)) {
        **times = widened.clone();
    }
}

/// Returns whether a call extracts the year of a time in nanoseconds. The simplifier would compare that time with the start of
/// a year instead, which is null outside its range, so the call is hidden.
fn is_year_of_nanoseconds(expr: &Expr, schema: &DFSchema) -> bool {
    let Expr::ScalarFunction(call) = expr else { return false };
    let ("date_part", [part, time]) = (call.name(), &call.args[..]) else { return false };
    matches!(time.get_type(schema), Ok(DataType::Timestamp(TimeUnit::Nanosecond, _)))
        && constant(part)
            .is_some_and(|it| it.to_string().trim_matches(['"', '\'']).starts_with(['y', 'Y']))
}

/// Restores such a call if it is compared only with years in that range, so that it can prune rows.
fn reveal_year(mut operands: Vec<&mut Expr>, schema: &DFSchema) {
    operands.sort_by_key(|it| !it.any_column_refs());
    let Some((Expr::Cast(Cast { expr: year, .. }), constants)) = operands.split_first_mut() else {
        return;
    };
    let Expr::ScalarFunction(call) = &**year else { return };
    let (OPAQUE, [hidden]) = (call.name(), &call.args[..]) else { return };
    if is_year_of_nanoseconds(hidden, schema)
        && constants
            .iter()
            .all(|it| matches!(constant(it), Some(ScalarValue::Int64(Some(1678..=2261)))))
    {
        **year = hidden.clone();
    }
}

/// Hides the operand of a cast that changes the order of values. The order and the extremes of the operand would be used for the result.
fn protect_order(value: &mut Expr, to: &DataType, schema: &DFSchema) {
    use DataType::{Boolean, Time32, Time64, Timestamp};
    let is_ordered = |it: &DataType| it.is_numeric() || it.is_temporal() || *it == Boolean;
    let reorders = |from: DataType| match (&from, to) {
        (Timestamp(..), Time32(_) | Time64(_)) => true,
        (_, Boolean) if from.is_numeric() => true,
        _ => from.is_string() && is_ordered(to) || is_ordered(&from) && to.is_string(),
    };
    if !matches!(value, Expr::ScalarFunction(it) if it.name() == OPAQUE)
        && value.any_column_refs()
        && value.get_type(schema).is_ok_and(reorders)
    {
        hide(value);
    }
}

/// Keeps `array_has` from becoming an `IN` list, which is null instead of false if an element is null.
fn protect_search(call: &mut ScalarFunction) {
    let may_be_null = |it: &Expr| {
        Ok(match it {
            Expr::Literal(ScalarValue::List(list), _) => list.values().logical_null_count() > 0,
            Expr::Literal(value, _) => value.is_null(),
            Expr::ScalarFunction(it) => it.name() != "make_array",
            _ => !matches!(it, Expr::Cast(_)),
        })
    };
    if call.args[0].try_as_col().is_none() && call.args[0].exists(may_be_null).unwrap_or(true) {
        let (function, signature) = (Arc::clone(&call.func), call.func.signature().clone());
        let search = move |arguments: &[ArrayRef]| invoke(&function, arguments, DataType::Boolean);
        call.func =
            scalar_function("has_element", signature, Some(DataType::Boolean), search).into();
    }
}

/// Keeps `coalesce` from becoming a `CASE`, which would call `random()` once to test an argument and again to return it.
fn protect_choice(call: &mut ScalarFunction) {
    if call.args.iter().rev().skip(1).any(Expr::is_volatile) {
        let signature = Signature::variadic_any(Volatility::Immutable);
        let first_valid = |values: &[ArrayRef]| {
            let or =
                |first: ArrayRef, next: &ArrayRef| Ok(zip(&is_not_null(&first)?, &first, next)?);
            values[1..].iter().try_fold(Arc::clone(&values[0]), or)
        };
        call.func = scalar_function("first_valid", signature, None, first_valid).into();
    }
}

/// Keeps `BETWEEN` from becoming two comparisons, each with its own call of `random()`.
fn evaluated_once(Between { expr, negated, low, high }: Between) -> Expr {
    let signature = Signature::any(3, Volatility::Immutable);
    let between = scalar_function("between", signature, Some(DataType::Boolean), |it| {
        let compare = |op, bound: &ArrayRef| {
            apply_cmp(op, &Arc::clone(&it[0]).into(), &Arc::clone(bound).into())?
                .into_array(bound.len())
        };
        let (above, below) = (compare(Operator::GtEq, &it[1])?, compare(Operator::LtEq, &it[2])?);
        Ok(Arc::new(and_kleene(above.as_boolean(), below.as_boolean())?))
    });
    let is_between = between.call(vec![*expr, *low, *high]);
    if negated { !is_between } else { is_between }
}

fn protect_operands(BinaryExpr { left, op, right }: &mut BinaryExpr, schema: &DFSchema) {
    use Operator::{And, BitwiseXor, Minus, Modulo, Or};
    match op {
        // `x ^ x` would be 0 for null.
        BitwiseXor if !left.column_refs().is_disjoint(&right.column_refs()) => hide(right),
        // `x % 1` would be 0.
        Modulo if left.get_type(schema).is_ok_and(|it| it.is_decimal()) => hide(left),
        // From the statistics of a file, the range of the difference would be computed as a duration, and fail to match its type.
        Minus
            if right
                .get_type(schema)
                .is_ok_and(|it| matches!(it, DataType::Date32 | DataType::Date64)) =>
        {
            hide(if left.any_column_refs() { left } else { right });
        }
        // Lists that exclude each other would become false for null, and the negation of that true.
        And | Or => {
            if let Some((a, b)) = membership(left).zip(membership(right))
                && a.0 == b.0
                && (a.1, b.1) != (*op == And, *op == And)
            {
                hide(right);
            } else if *op == Or {
                // These equalities become a list.
                for operand in [left, right] {
                    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, .. }) =
                        &mut **operand
                    {
                        normalize_zero(left, schema);
                    }
                }
            }
        }
        _ if op.supports_propagation() => {
            protect_cast(left, schema);
            protect_cast(right, schema);
        }
        _ => {}
    }
}

/// If a condition is or becomes an `IN` list, returns its operand and whether it is negated.
fn membership(condition: &Expr) -> Option<(&Expr, bool)> {
    match condition {
        Expr::InList(list) => Some((&list.expr, list.negated)),
        Expr::Not(inner) => membership(inner).map(|(operand, negated)| (operand, !negated)),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) => {
            [left, right].into_iter().find_map(|side| match &**side {
                Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, .. }) if is_or(condition) => {
                    Some((&**left, false))
                }
                side => membership(side),
            })
        }
        _ => None,
    }
}

fn is_or(condition: &Expr) -> bool {
    matches!(condition, Expr::BinaryExpr(it) if it.op == Operator::Or)
}

/// Returns the replacement of a list with a null or a column, if it needs one. The simplifier intersects lists as if different
/// items always had different values.
fn protect_list(list: &mut InList, schema: &DFSchema) -> Option<Expr> {
    protect_cast(&mut list.expr, schema);
    normalize_zero(&mut list.expr, schema);
    let is_unknown = |it: &Expr| {
        Ok(match it {
            Expr::Literal(value, _) => value.is_null(),
            _ => matches!(
                it,
                Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_)
            ),
        })
    };
    list.list.iter().find(|it| it.exists(is_unknown).unwrap_or(true))?;
    let operator = if list.negated { Operator::NotEq } else { Operator::Eq };
    Some(match &list.list[..] {
        [item] => binary_expr((*list.expr).clone(), operator, item.clone()),
        _ => opaque(Expr::InList(list.clone())),
    })
}

/// Keeps a boolean `CASE` whose results can fail from becoming `AND` and `OR`, which evaluate them for all rows.
fn protect_guards(case: &mut Case, schema: &DFSchema) {
    let can_fail = |it: &Expr| {
        Ok(match it {
            Expr::BinaryExpr(it) => matches!(it.op, Operator::Divide | Operator::Modulo),
            Expr::Cast(it) => it.expr.any_column_refs(),
            _ => matches!(it, Expr::ScalarFunction(_)),
        })
    };
    let mut results = case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr);
    let is_guarded = |it: &Expr| {
        it.get_type(schema).is_ok_and(|it| it == DataType::Boolean)
            && it.exists(can_fail).unwrap_or(true)
    };
    if case.expr.is_none() && results.any(|it| is_guarded(it)) {
        case.expr = Some(Box::new(lit(true)));
    }
}

/// Hides a cast that can change a value. The simplifier would compare the original value instead.
fn protect_cast(operand: &mut Expr, schema: &DFSchema) {
    use DataType::{Date32, Date64, Decimal128, Timestamp};
    let is_try = matches!(operand, Expr::TryCast(_));
    let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = operand
    else {
        return;
    };
    let Ok(from) = expr.get_type(schema) else { return };
    let is_lossy = match (&from, field.data_type()) {
        (Timestamp(from, from_zone), Timestamp(to, to_zone)) => {
            to < from || from_zone.is_some() != to_zone.is_some()
        }
        (Timestamp(..) | Date64, Date32) => true,
        (Decimal128(_, from), Decimal128(_, to)) if to < from => true,
        _ => from.is_numeric() && is_try,
    };
    if is_lossy {
        hide(operand);
    } else {
        protect_cast(expr, schema);
    }
}

pub(super) fn hide(expr: &mut Expr) {
    *expr = opaque(std::mem::take(expr));
}

/// Wraps an expression in a function that returns its argument, and whose result is nullable.
pub(super) fn opaque(expr: Expr) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function(OPAQUE, signature, None, |it| Ok(Arc::clone(&it[0]))).call(vec![expr])
}
