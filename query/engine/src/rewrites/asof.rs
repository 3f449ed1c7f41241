//! Plans `ASOF JOIN`, which pairs each left row with the nearest right row that satisfies an inequality.
//!
//! The parser marks the join's condition with a call of [`ASOF_MARKER`]. The plan merges the rows of both sides and sorts
//! them by the compared value within each key. Every right row then starts a run, and is the match for the left rows in
//! that run. This takes two sorts, whereas a join on the keys would compare all pairs of rows with the same key.
//!
//! Further inequalities on the same left value exclude the right rows that arrived too late. A right row is then sorted by the time
//! from which it satisfies all of them, and starts a run only if no earlier row is nearer.

use pyralog_sql::ASOF_MARKER;
use std::sync::Arc;

use datafusion::common::{Column, Result, ScalarValue, plan_err};
use datafusion::functions::expr_fn::{greatest, least};
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::functions_window::nth_value::first_value_udwf;
use datafusion::logical_expr::expr::{Sort, WindowFunction};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprFunctionExt as _, Join, JoinType, LogicalPlan, LogicalPlanBuilder,
    Operator, WindowFrame, WindowFunctionDefinition, lit, when,
};

const SEVERAL: &str = "the inequalities of an ASOF JOIN must have the same operator, the same type and the same value of the left table\n\
                       cast their operands to one type, as in l.t >= r.t AND l.t >= r.known";

const USAGE: &str = "the condition of an ASOF JOIN must be one inequality and any number of equalities between the two tables\n\
                     for example: FROM trades t ASOF JOIN quotes q ON t.symbol = q.symbol AND t._time >= q._time";

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Join(join @ Join { filter: Some(filter), .. }) = &node else {
        return Ok(node);
    };
    let conjuncts = split_conjunction(filter);
    let [Expr::ScalarFunction(marker), conjuncts @ ..] = &conjuncts[..] else { return Ok(node) };
    if marker.name() != ASOF_MARKER {
        return Ok(node);
    }
    let comparisons = conjuncts.iter().map(|it| comparison(it, join)).collect::<Option<Vec<_>>>();
    let (mut operands, inequalities): (Vec<_>, Vec<_>) =
        comparisons.into_iter().flatten().partition(|it| it.op == Operator::Eq);
    let [nearest, further @ ..] = &inequalities[..] else { return plan_err!("{USAGE}") };
    if further.iter().any(|it| (it.op, &it.left) != (nearest.op, &nearest.left)) {
        return plan_err!("{SEVERAL}");
    }
    let keys: Vec<Expr> = (0..operands.len()).map(|index| column("operand", index)).collect();
    let is_ascending = matches!(nearest.op, Operator::Gt | Operator::GtEq);
    let is_strict = matches!(nearest.op, Operator::Gt | Operator::Lt);
    if !further.is_empty() {
        let times = inequalities.iter().map(|it| (*it.right).clone()).collect();
        let last = if is_ascending { greatest(times) } else { least(times) };
        operands.push(BinaryExpr { right: Box::new(last), ..nearest.clone() });
    }
    operands.extend(inequalities.iter().cloned());

    // The column `side` is null for a left row, so that counting it counts the right rows.
    let side = || column("side", 0);
    let mut order: Vec<_> = (keys.len()..operands.len())
        .map(|it| column("operand", it).sort(is_ascending, true))
        .collect();
    order.insert(1, side().sort(true, is_strict));
    let mut rows = merge(join, &operands)?;
    if !further.is_empty() {
        let time = when(side(), column("operand", keys.len() + 1)).end()?;
        let extreme = if is_ascending { max_udaf() } else { min_udaf() };
        let best = window(extreme, time.clone(), keys.clone(), order.clone())?.alias("__best0");
        rows = rows.window([best])?.filter(side().is_null().or(time.eq(column("best", 0))))?;
    }
    let run = window(count_udaf(), side(), keys.clone(), order)?.alias("__run0");
    let in_run: Vec<_> = keys.into_iter().chain([column("run", 0)]).collect();
    let right_first = vec![side().sort(true, false)];
    let matches = (0..join.right.schema().fields().len()).map(|index| {
        let first =
            window(first_value_udwf(), column("right", index), in_run.clone(), right_first.clone());
        Ok(first?.alias(format!("__match{index}")))
    });
    let mut keep = side().is_null();
    if join.join_type == JoinType::Inner {
        keep = keep.and(column("run", 0).gt(lit(0_i64)));
    }
    let left = (0..join.left.schema().fields().len()).map(|index| column("left", index));
    let right = (0..).map(|index| column("match", index));
    let outputs = (left.chain(right).zip(join.schema.iter()))
        .map(|(expr, (table, field))| expr.alias_qualified(table.cloned(), field.name()));
    rows.window([run])?
        .window(matches.collect::<Result<Vec<_>>>()?)?
        .filter(keep)?
        .project(outputs)?
        .build()
}

/// Returns a conjunct as a comparison whose left and right operands belong to the left and right input.
fn comparison(conjunct: &Expr, join: &Join) -> Option<BinaryExpr> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq};

    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | Gt | GtEq | Lt | LtEq), right }) =
        conjunct
    else {
        return None;
    };
    let is_of = |expr: &Expr, input: &LogicalPlan| {
        expr.any_column_refs() && expr.column_refs().iter().all(|it| input.schema().has_column(it))
    };
    [(left, *op, right), (right, op.swap()?, left)]
        .into_iter()
        .find(|(left, _, right)| is_of(left, &join.left) && is_of(right, &join.right))
        .map(|(left, op, right)| BinaryExpr::new(left.clone(), op, right.clone()))
}

/// Returns the rows of both inputs, each with its side, its operands, and the columns of both inputs.
fn merge(join: &Join, operands: &[BinaryExpr]) -> Result<LogicalPlanBuilder> {
    let rows = |input: &Arc<LogicalPlan>, side: Option<bool>| {
        let mut columns = vec![lit(ScalarValue::Boolean(side)).alias("__side0")];
        let mut plan = LogicalPlanBuilder::from(Arc::clone(input));
        for (index, it) in operands.iter().enumerate() {
            let operand = if side.is_some() { &*it.right } else { &*it.left };
            columns.push(operand.clone().alias(format!("__operand{index}")));
            if side.is_some() {
                plan = plan.filter(operand.clone().is_not_null())?;
            }
        }
        for (name, source, source_side) in
            [("left", &join.left, None), ("right", &join.right, Some(true))]
        {
            for (index, (table, field)) in source.schema().iter().enumerate() {
                let null = lit(ScalarValue::try_from(field.data_type())?);
                let value =
                    if source_side == side { Column::from((table, field)).into() } else { null };
                columns.push(value.alias(format!("__{name}{index}")));
            }
        }
        plan.project(columns)
    };
    rows(&join.left, None)?.union(rows(&join.right, Some(true))?.build()?)
}

fn column(name: &str, index: usize) -> Expr {
    Column::from_name(format!("__{name}{index}")).into()
}

/// Returns a window function over all rows up to the current one.
fn window(
    function: impl Into<WindowFunctionDefinition>,
    argument: Expr,
    partition: Vec<Expr>,
    order: Vec<Sort>,
) -> Result<Expr> {
    let call = Expr::from(WindowFunction::new(function, vec![argument]));
    call.partition_by(partition).order_by(order).window_frame(WindowFrame::new(Some(true))).build()
}
