//! Lets a condition protect an expression that can fail, as in `n <> 0 AND a / n > 1`.
//!
//! `DataFusion` evaluates both operands of `AND` and `OR` for all rows of a batch, but a branch of `CASE` only for its own rows.

use crate::rules::correct_list;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{NullEquality, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, Case, Expr, Filter, Join, LogicalPlan, Operator, binary_expr, lit,
};
use pyralog_sql::functions::Call;

use crate::limits::GUARDED_NODES_MAX;

/// Rewrites an optimized plan, in which the filters of subqueries have been merged.
pub(crate) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|mut node| {
        let names = NamePreserver::new(&node);
        if let LogicalPlan::Join(join) = &mut node {
            guard_keys(join);
        }
        match node {
            LogicalPlan::Filter(it) if can_fail(&it.predicate) => {
                let predicate = guard_filter(&it.predicate)?;
                Ok(Transformed::yes(LogicalPlan::Filter(Filter::try_new(predicate, it.input)?)))
            }
            LogicalPlan::Projection(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Join(_) => node.map_expressions(|expr| {
                if matches!(expr, Expr::GroupingSet(_)) || !can_fail(&expr) {
                    return Ok(Transformed::no(expr));
                }
                let name = names.save(&expr);
                Ok(Transformed::yes(name.restore(guard_operands(expr)?)))
            }),
            _ => Ok(Transformed::no(node)),
        }
    });
    Ok(rewritten?.data)
}

/// Makes `AND` and `OR` skip a right operand that can fail, for the rows that the left operand decides. Also makes `IN`
/// evaluate its list for each row, if that is not constant.
pub(crate) fn guard_operands(expr: Expr) -> Result<Expr> {
    let guarded =
        expr.transform_down(|it| Ok(grouped_left(it)))?.data.transform_up(|expr| match expr {
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: op @ (Operator::And | Operator::Or),
                right,
            }) if is_small(&right) && can_fail(&right) => {
                let deciding = op == Operator::Or;
                let unknown = binary_expr(lit(ScalarValue::Boolean(None)), op, (*right).clone());
                let branches = [(deciding, Box::new(lit(deciding))), (!deciding, right)];
                let branches = branches.map(|(when, then)| (Box::new(lit(when)), then)).into();
                Ok(Transformed::yes(Expr::Case(Case::new(
                    Some(left),
                    branches,
                    Some(unknown.into()),
                ))))
            }
            list @ Expr::InList(_) => Ok(Transformed::yes(correct_list(list))),
            expr => Ok(Transformed::no(expr)),
        });
    Ok(guarded?.data)
}

/// Makes a value that can fail null for the rows that do not meet a condition.
pub(crate) fn guard_value(value: &mut Expr, condition: impl FnOnce() -> Option<Expr>) {
    // The condition is evaluated a second time, and in another place.
    let is_repeatable = |it: &Expr| {
        let has_subquery = it.exists(|it| {
            Ok(matches!(
                it,
                Expr::Exists(_)
                    | Expr::InSubquery(_)
                    | Expr::SetComparison(_)
                    | Expr::ScalarSubquery(_)
            ))
        });
        is_small(it)
            && !it.is_volatile()
            && !it.contains_outer()
            && matches!(has_subquery, Ok(false))
    };
    if value.any_column_refs()
        && can_fail(value)
        && let Some(condition) = condition().filter(is_repeatable)
    {
        let branch = (Box::new(condition), Box::new(std::mem::take(value)));
        *value = Expr::Case(Case::new(None, vec![branch], None));
    }
}

/// Computes the keys of a join only for the rows that meet the conditions on their own side. The other rows match none anyway.
fn guard_keys(join: &mut Join) {
    let Some(filter) = &join.filter else { return };
    if join.null_equality == NullEquality::NullEqualsNull || join.null_aware {
        return;
    }
    for (left, right) in &mut join.on {
        for (key, side) in [(left, join.left.schema()), (right, join.right.schema())] {
            let is_own =
                |it: &&Expr| it.column_refs().iter().all(|it| side.has_column(it)) && !can_fail(it);
            let own = || conjunction(split_conjunction(filter).into_iter().filter(is_own).cloned());
            guard_value(key, own);
        }
    }
}

/// Turns `a OR (b OR c)` into `(a OR b) OR c`, whose right operands are small enough to be guarded.
fn grouped_left(mut expr: Expr) -> Transformed<Expr> {
    loop {
        let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) =
            expr
        else {
            return Transformed::yes(expr);
        };
        expr = match *right {
            Expr::BinaryExpr(it) if it.op == op => {
                binary_expr(binary_expr(*left, op, *it.left), op, *it.right)
            }
            right => return Transformed::yes(binary_expr(*left, op, right)),
        };
    }
}

/// Evaluates the conjuncts that cannot fail first, whatever their position. They also stay conjuncts, which scans use to skip data.
fn guard_filter(predicate: &Expr) -> Result<Expr> {
    let (failing, mut safe): (Vec<_>, Vec<_>) =
        split_conjunction(predicate).into_iter().cloned().partition(can_fail);
    let (mut failing, first) = (failing.into_iter(), conjunction(safe.clone()));
    let first = first.or_else(|| failing.next()).unwrap_or_else(|| lit(true));
    let guarded = failing.try_fold(guard_operands(first)?, |before, next| {
        let branch = (Box::new(before), Box::new(guard_operands(next)?));
        Result::<_>::Ok(Expr::Case(Case::new(None, vec![branch], None)))
    })?;
    safe.retain(|it| !it.is_volatile());
    Ok(conjunction(safe.into_iter().chain([guarded])).unwrap_or_else(|| lit(true)))
}

/// Returns whether an expression has a [partial](pyralog_sql::functions::Declaration::is_partial) function, except a division by a constant.
pub(crate) fn can_fail(expr: &Expr) -> bool {
    let is_partial = |(call, arguments): (&Call, &[Expr])| {
        let is_safe = matches!(
            (&*call.declaration.signature.name, arguments),
            ("/" | "%", [_, Expr::Literal(..)])
        );
        call.declaration.is_partial && !is_safe
    };
    expr.exists(|it| Ok(Call::of(it).is_some_and(is_partial))).unwrap_or(false)
}

fn is_small(expr: &Expr) -> bool {
    let mut nodes = 0;
    let visited = expr.apply(|_| {
        nodes += 1;
        Ok(if nodes > GUARDED_NODES_MAX {
            TreeNodeRecursion::Stop
        } else {
            TreeNodeRecursion::Continue
        })
    });
    matches!(visited, Ok(TreeNodeRecursion::Continue))
}
