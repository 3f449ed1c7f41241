//! Turns subqueries into joins.
//!
//! `DataFusion` has rules for this, but they move a correlated condition across nodes that change its meaning, lose the
//! row that an aggregate returns for an empty input, and make `IN` false instead of null. They are left with the
//! uncorrelated subqueries that they handle correctly: scalar ones, and `IN`, `EXISTS` or `NOT IN` without nulls as a conjunct of a filter.

mod lift;

use crate::rules::Helper;
use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, ExprSchema as _, JoinType, Result, ScalarValue};
use datafusion::functions_aggregate::expr_fn::{bool_or, count, first_value};
use datafusion::logical_expr::expr::SetQuantifier;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, Join, LogicalPlan, LogicalPlanBuilder, Operator,
    Projection, binary_expr, case, lit, not, scalar_subquery, when,
};
use datafusion::optimizer::AnalyzerRule;

use super::rewrite_expressions;
use lift::{Lifted, Lifter, columns, is_correlated, limit_bounds, outer_columns, unsupported};

/// The analyzer rule.
#[derive(Debug)]
pub(super) struct JoinSubqueries;

impl AnalyzerRule for JoinSubqueries {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let names = AliasGenerator::new();
        let joined = plan.transform_up_with_subqueries(|node| rewrite(node, &names))?;
        if is_correlated(&joined.data) {
            return unsupported("it cannot refer to the outer query from this place");
        }
        Ok(joined.data)
    }

    fn name(&self) -> &'static str {
        "join_subqueries"
    }
}

fn rewrite(node: LogicalPlan, names: &AliasGenerator) -> Result<Transformed<LogicalPlan>> {
    let is_lateral = matches!(&node, LogicalPlan::Join(join) if is_lateral(join));
    if !is_lateral && !node.expressions().iter().any(has_subquery) {
        return Ok(Transformed::no(node));
    }
    let outputs = columns(node.schema());
    let joined = match node {
        LogicalPlan::Filter(it) => join_filter(it.input, it.predicate, names)?,
        LogicalPlan::Join(mut join) if join.join_type == JoinType::Inner => {
            let condition = join.filter.take().unwrap_or_else(|| lit(true));
            let join =
                if is_lateral { join_lateral(&join, names)? } else { LogicalPlan::Join(join) };
            join_filter(Arc::new(join), condition, names)?
        }
        LogicalPlan::Join(join) if is_lateral => join_lateral(&join, names)?,
        sort @ LogicalPlan::Sort(_) => sort_by_columns(join_expressions(sort, names)?, names)?,
        node => join_expressions(node, names)?,
    };
    LogicalPlanBuilder::from(joined).project(outputs)?.build().map(Transformed::yes)
}

fn is_lateral(join: &Join) -> bool {
    let is_subquery = |it: &LogicalPlan| Ok(matches!(it, LogicalPlan::Subquery(_)));
    join.right.exists(is_subquery).unwrap_or(false)
        && outer_columns(&join.right).iter().any(|it| join.left.schema().has_column(it))
}

/// Returns the plan of an expression that is a subquery and needs a join.
fn subquery(expr: &Expr) -> Option<Arc<LogicalPlan>> {
    match expr {
        Expr::ScalarSubquery(it) => (!it.outer_ref_columns.is_empty()
            || is_correlated(&it.subquery))
        .then(|| Arc::clone(&it.subquery)),
        _ => RowTest::of(expr).map(|it| it.rows),
    }
}

pub(crate) fn has_subquery(expr: &Expr) -> bool {
    expr.exists(|it| Ok(subquery(it).is_some())).unwrap_or(false)
}

fn join_filter(
    input: Arc<LogicalPlan>,
    condition: Expr,
    names: &AliasGenerator,
) -> Result<LogicalPlan> {
    let (plain, tests) = split_conjunction_owned(condition).into_iter().partition(|it| match it {
        Expr::Exists(it) => !is_correlated(&it.subquery.subquery),
        Expr::InSubquery(it) => {
            let is_own_value = it.expr.any_column_refs() && !it.expr.contains_outer();
            // With nulls, `DataFusion`'s `NOT IN` would hold the whole outer query in memory.
            let is_nullable = |it: &Column| input.schema().nullable(it).unwrap_or(true);
            let minds_nulls = it.negated
                && (it.expr.try_as_col().is_none_or(is_nullable)
                    || it.subquery.subquery.schema().field(0).is_nullable());
            is_own_value
                && !minds_nulls
                && !has_subquery(&it.expr)
                && !is_correlated(&it.subquery.subquery)
        }
        other => !has_subquery(other),
    });
    let mut outer = OuterQuery::new(filter(Arc::unwrap_or_clone(input), plain)?, names);
    let tests = tests.into_iter().filter_map(|it| outer.conjunct(it).transpose());
    let conditions = tests.collect::<Result<_>>()?;
    filter(outer.plan, conditions)
}

/// Computes sort keys below the sort, because `DataFusion` can fail to recognize an order by nested `CASE` expressions.
fn sort_by_columns(node: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    let LogicalPlan::Sort(mut sort) = node else { return Ok(node) };
    let mut outputs = columns(sort.input.schema());
    for key in &mut sort.expr {
        let name = names.next("__order");
        let value = std::mem::replace(&mut key.expr, Column::from_name(&name).into());
        outputs.push(value.unalias().alias(name));
    }
    sort.input = Arc::new(LogicalPlan::Projection(Projection::try_new(outputs, sort.input)?));
    Ok(LogicalPlan::Sort(sort))
}

/// Joins each subquery of a node with the input whose columns it uses.
fn join_expressions(node: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    let inputs = node.inputs().into_iter().map(|it| OuterQuery::new(it.clone(), names));
    let mut inputs: Vec<_> = inputs.collect();
    let node = rewrite_expressions(node, |expr| {
        let Some(rows) = subquery(&expr) else { return Ok(expr) };
        let mut used = outer_columns(&rows);
        used.extend(expr.column_refs().into_iter().cloned());
        let is_used =
            |input: &OuterQuery<'_>| used.iter().any(|it| input.plan.schema().has_column(it));
        match &mut inputs[..] {
            [left, right] if !is_used(left) => right.evaluate(expr),
            [left, right] if !is_used(right) => left.evaluate(expr),
            [input] => input.evaluate(expr),
            [] => unsupported("it is in VALUES"),
            _ => unsupported("it uses both sides of an outer join in its condition"),
        }
    })?;
    let mut inputs = inputs.into_iter();
    let node =
        node.map_children(|old| Ok(Transformed::yes(inputs.next().map_or(old, |it| it.plan))));
    node?.data.recompute_schema()
}

fn join_lateral(join: &Join, names: &AliasGenerator) -> Result<LogicalPlan> {
    if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
        return unsupported("LATERAL requires an inner or left join");
    }
    let (mut outer, right) = (OuterQuery::new((*join.left).clone(), names), join.right.schema());
    let equalities = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let on = conjunction(equalities.chain(join.filter.clone())).unwrap_or_else(|| lit(true));
    let values = if let Some(row) = outer.single_row(&join.right)? {
        let matches = outer.resolve(row.exists.and(substitute(on, right, &row.values)?))?;
        if join.join_type == JoinType::Inner {
            outer.plan = filter(outer.plan, vec![matches.clone()])?;
        }
        let value = |it| when(matches.clone(), outer.resolve(it)?).end();
        row.values.into_iter().map(value).collect::<Result<_>>()?
    } else {
        let (mut rows, values) = outer.lifter.select(&join.right, columns(right))?;
        rows.conditions.push(substitute(on, right, &values)?);
        outer.join(rows, join.join_type)?;
        values
    };
    let outputs = [columns(join.left.schema()), with_names(values, right)].concat();
    LogicalPlanBuilder::from(outer.plan).project(outputs)?.build()
}

/// `EXISTS`, or a comparison of a value with `ANY` row. `IN` and `ALL` are expressed as such a comparison.
struct RowTest {
    rows: Arc<LogicalPlan>,
    comparison: Option<(Expr, Operator)>,
    is_negated: bool,
}

impl RowTest {
    fn of(expr: &Expr) -> Option<Self> {
        let (rows, comparison, is_negated) = match expr {
            Expr::Exists(it) => (&it.subquery, None, it.negated),
            Expr::InSubquery(it) => (&it.subquery, Some((&it.expr, Operator::Eq)), it.negated),
            Expr::SetComparison(it) if it.quantifier == SetQuantifier::All => {
                (&it.subquery, Some((&it.expr, it.op.negate()?)), true)
            }
            Expr::SetComparison(it) => (&it.subquery, Some((&it.expr, it.op)), false),
            _ => return None,
        };
        let comparison = comparison.map(|(value, operator)| ((**value).clone(), operator));
        Some(Self { rows: Arc::clone(&rows.subquery), comparison, is_negated })
    }
}

/// The result of a subquery that returns at most one row, as expressions of the outer query.
struct SingleRow {
    /// Whether there is a row. It is never null.
    exists: Expr,
    values: Vec<Expr>,
}

/// The input of a node that has subqueries.
struct OuterQuery<'a> {
    /// The input, joined with the subqueries so far.
    plan: LogicalPlan,
    lifter: Lifter<'a>,
}

impl<'a> OuterQuery<'a> {
    fn new(plan: LogicalPlan, names: &'a AliasGenerator) -> Self {
        Self { lifter: Lifter { outer: plan.clone(), names }, plan }
    }

    /// Applies a conjunct of a filter as a semi or anti join, or returns the condition that remains to be applied.
    fn conjunct(&mut self, expr: Expr) -> Result<Option<Expr>> {
        match RowTest::of(&expr) {
            Some(test)
                if !is_single_row(&test.rows)
                    && (test.comparison.is_none() || !test.is_negated) =>
            {
                let kind = if test.is_negated { JoinType::LeftAnti } else { JoinType::LeftSemi };
                let rows = self.matching_rows(test)?;
                self.join(rows, kind).map(|_| None)
            }
            Some(test)
                if let Some((value, _)) = test.comparison.clone()
                    && !has_subquery(&value)
                    && !is_single_row(&test.rows)
                    && !is_correlated(&test.rows) =>
            {
                let is_known = compares_no_null(value, Arc::clone(&test.rows))?;
                let rows = self.matching_rows(test)?;
                self.join(rows, JoinType::LeftAnti).map(|_| Some(is_known))
            }
            _ => self.condition(expr).map(Some),
        }
    }

    /// Works like [`Self::evaluate`] where null and false are equivalent, which saves two joins for each comparison.
    fn condition(&mut self, expr: Expr) -> Result<Expr> {
        if let Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }) = expr {
            return Ok(expr.map_children(|it| self.condition(it).map(Transformed::yes))?.data);
        }
        match RowTest::of(&expr) {
            Some(test) if !test.is_negated && !is_single_row(&test.rows) => {
                let rows = self.matching_rows(test)?;
                self.mark(rows)
            }
            _ => self.evaluate(expr),
        }
    }

    /// Replaces the subqueries of an expression with columns of new joins.
    fn evaluate(&mut self, expr: Expr) -> Result<Expr> {
        let evaluated = expr.transform_up(|expr| {
            let value = match (RowTest::of(&expr), subquery(&expr)) {
                (Some(test), _) if test.is_negated => not(self.any_row(test)?),
                (Some(test), _) => self.any_row(test)?,
                (None, Some(rows)) => self.scalar(rows)?,
                (None, None) => return Ok(Transformed::no(expr)),
            };
            self.resolve(value).map(Transformed::yes)
        });
        Ok(evaluated?.data)
    }

    /// Returns the result of a test without its negation.
    fn any_row(&mut self, test: RowTest) -> Result<Expr> {
        if let Some(SingleRow { exists, mut values }) = self.single_row(&test.rows)? {
            let Some((value, operator)) = test.comparison else { return Ok(exists) };
            let matches = binary_expr(value, operator, values.swap_remove(0));
            return when(exists, matches).otherwise(lit(false));
        }
        let Some((value, operator)) = test.comparison else {
            let rows = self.matching_rows(test)?;
            return self.mark(rows);
        };
        // Without a match, the result is null if the subquery returns a null, or if the value is null and there is a row.
        let (rows, candidate) = self.lifter.candidates(&test.rows)?;
        let matches = binary_expr(value.clone(), operator, candidate.clone());
        let is_found = self.mark(rows.clone().with_condition(matches))?;
        let nulls =
            Lifted { plan: filter(rows.plan.clone(), vec![candidate.is_null()])?, ..rows.clone() };
        let is_unknown = self.mark(nulls)?.or(value.is_null().and(self.mark(rows)?));
        Ok(is_found.or(is_unknown.and(lit(ScalarValue::Boolean(None)))))
    }

    /// Returns the rows for which a test without its negation is true.
    fn matching_rows(&mut self, test: RowTest) -> Result<Lifted> {
        let Some((value, operator)) = test.comparison else {
            return self.lifter.witnesses(&test.rows);
        };
        let (rows, candidate) = self.lifter.candidates(&test.rows)?;
        Ok(rows.with_condition(binary_expr(self.evaluate(value)?, operator, candidate)))
    }

    fn scalar(&mut self, rows: Arc<LogicalPlan>) -> Result<Expr> {
        if let Some(mut row) = self.single_row(&rows)? {
            return when(row.exists, row.values.swap_remove(0)).end();
        }
        let value = first_value(columns(rows.schema()).swap_remove(0), Vec::new());
        let calls = vec![value.alias("__first"), count(lit(1)).alias("__rows")];
        let mut values = self.aggregate(&Aggregate::try_new(rows, Vec::new(), calls)?)?;
        when(Helper::AtMostOne.call(values.split_off(1)), values.swap_remove(0)).end()
    }

    /// Evaluates the nodes above an aggregate without `GROUP BY` in the outer query, where no row can get lost. Returns
    /// `None` for other subqueries.
    fn single_row(&mut self, plan: &LogicalPlan) -> Result<Option<SingleRow>> {
        let values = match plan {
            _ if !is_single_row(plan) => return Ok(None),
            LogicalPlan::Aggregate(it) => self.aggregate(it)?,
            LogicalPlan::EmptyRelation(_) => Vec::new(),
            _ => {
                let input = plan.inputs()[0];
                let Some(mut row) = self.single_row(input)? else { return Ok(None) };
                let mut value = |it: &Expr| {
                    self.evaluate(substitute(
                        it.clone().unalias_nested().data,
                        input.schema(),
                        &row.values,
                    )?)
                };
                match plan {
                    LogicalPlan::Projection(it) => {
                        row.values = it.expr.iter().map(value).collect::<Result<_>>()?;
                    }
                    LogicalPlan::Filter(it) => {
                        row.exists = row.exists.and(value(&it.predicate)?.is_true());
                    }
                    LogicalPlan::Limit(it)
                        if matches!(limit_bounds(it)?, (1.., _) | (_, Some(0))) =>
                    {
                        row.exists = lit(false);
                    }
                    _ => {}
                }
                return Ok(Some(row));
            }
        };
        Ok(Some(SingleRow { exists: lit(true), values }))
    }

    /// Joins an aggregate without `GROUP BY`, and returns its results.
    fn aggregate(&mut self, aggregate: &Aggregate) -> Result<Vec<Expr>> {
        let rows = self.lifter.lift_node(&LogicalPlan::Aggregate(aggregate.clone()))?;
        let (mut rows, mut values) = self.lifter.rename(rows, columns(&aggregate.schema))?;
        // `DataFusion` treats the only row of an aggregate as constant even where an outer join replaces it with nulls, and
        // does not sort by it. Without keys, the join therefore has no condition.
        if rows.keys.is_empty()
            && let Some(condition) = conjunction(std::mem::take(&mut rows.conditions))
        {
            let values_if_met = values.into_iter().map(|it| when(condition.clone(), it).end());
            values = values_if_met.collect::<Result<_>>()?;
        }
        self.join(rows, JoinType::Left)?;
        let calls = aggregate.aggr_expr.iter().zip(aggregate.schema.fields());
        let results = values.into_iter().zip(calls).map(|(value, (call, field))| {
            let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else {
                return unsupported("with this aggregate");
            };
            // The join returns null for an empty input, but `count` must be 0.
            match call.func.default_value(field.data_type())? {
                empty if empty.is_null() => Ok(value),
                empty => when(value.clone().is_null(), lit(empty)).otherwise(value),
            }
        });
        results.collect()
    }

    /// Returns whether the subquery has a row for the current row of the outer query.
    fn mark(&mut self, mut rows: Lifted) -> Result<Expr> {
        if rows.conditions.is_empty() {
            // The join is a nested loop, whose cost the limit bounds.
            rows.plan = LogicalPlanBuilder::from(rows.plan).limit(0, Some(1))?.build()?;
        }
        Ok(Column::new(Some(self.join(rows, JoinType::LeftMark)?), "mark").into())
    }

    /// Joins a subquery, and returns its alias.
    fn join(&mut self, rows: Lifted, kind: JoinType) -> Result<String> {
        let alias = self.lifter.names.next("__subquery");
        let right = LogicalPlanBuilder::from(rows.plan).alias(&alias)?.build()?;
        let on = self.resolve(conjunction(rows.conditions).unwrap_or_else(|| lit(true)))?;
        let left = LogicalPlanBuilder::from(std::mem::take(&mut self.plan));
        self.plan = left.join_on(right, kind, [on])?.build()?;
        Ok(alias)
    }

    /// Turns references to this query into columns, and qualifies the columns of joined subqueries. References to a query
    /// further out remain, and make this query correlated.
    fn resolve(&self, expr: Expr) -> Result<Expr> {
        let schema = self.plan.schema();
        let resolved = expr.transform_up(|expr| {
            let (Expr::OuterReferenceColumn(_, column) | Expr::Column(column)) = &expr else {
                return Ok(Transformed::no(expr));
            };
            let own = schema.qualified_field_from_column(column).map(Expr::from);
            Ok(Transformed::yes(own.unwrap_or(expr)))
        });
        Ok(resolved?.data)
    }
}

/// Returns whether no comparison of a value with the rows of an uncorrelated subquery has a null operand. It needs no join.
fn compares_no_null(value: Expr, rows: Arc<LogicalPlan>) -> Result<Expr> {
    let is_null = columns(rows.schema()).swap_remove(0).is_null();
    let has_null = Aggregate::try_new(rows, Vec::new(), vec![bool_or(is_null)])?;
    case(scalar_subquery(Arc::new(LogicalPlan::Aggregate(has_null))))
        .when(lit(true), lit(false))
        .when(lit(false), value.is_not_null())
        .otherwise(lit(true))
}

/// Returns whether a plan only transforms the one row of an aggregate without `GROUP BY`, or of a `SELECT` without `FROM`.
fn is_single_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(it) => it.group_expr.is_empty(),
        LogicalPlan::EmptyRelation(it) => it.produce_one_row,
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Subquery(_)
        | LogicalPlan::SubqueryAlias(_) => is_single_row(plan.inputs()[0]),
        _ => false,
    }
}

/// Replaces the columns of `schema` in an expression with their values.
fn substitute(expr: Expr, schema: &DFSchema, values: &[Expr]) -> Result<Expr> {
    let substituted = expr.transform_up(|expr| {
        let index = expr.try_as_col().and_then(|it| schema.maybe_index_of_column(it));
        Ok(index.map_or(Transformed::no(expr), |index| Transformed::yes(values[index].clone())))
    });
    Ok(substituted?.data)
}

/// Gives values the names of the columns of `schema`.
fn with_names(values: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    let pairs = values.into_iter().zip(schema.iter());
    pairs
        .map(|(value, (table, field))| value.alias_qualified(table.cloned(), field.name()))
        .collect()
}

fn filter(input: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    let Some(condition) = conjunction(conditions) else { return Ok(input) };
    LogicalPlanBuilder::from(input).filter(condition)?.build()
}
