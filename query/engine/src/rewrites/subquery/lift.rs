//! Separates a correlated subquery into an uncorrelated plan and the conditions that join it with the outer query.
//!
//! A correlated condition moves to the top of the plan, and the values that it needs become extra columns, its *keys*. A
//! node that combines rows, such as an aggregate or a limit, then has to work on each combination of keys separately.
//! That is correct only if the conditions are equalities. Otherwise, the rows are first joined with the distinct values
//! of the outer columns, which become the keys (Neumann and Kemper, "Unnesting Arbitrary Queries", 2015). Any node that
//! is not listed here is an error.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinType, Result, ScalarValue, plan_err};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::Operator::{Eq, IsNotDistinctFrom};
use datafusion::logical_expr::utils::{
    conjunction, find_out_reference_exprs, split_conjunction_owned,
};
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprFunctionExt as _, Join, Limit, LogicalPlan, LogicalPlanBuilder,
    Union, WindowFrame, binary_expr, ident, lit,
};

use super::{OuterQuery, filter, with_names};
use crate::rewrites::is_work_table;
use crate::rewrites::rewrite_expressions;

/// A plan without outer references. For a row of the outer query, the subquery returns the rows that meet the conditions.
#[derive(Clone)]
pub(super) struct Lifted {
    pub(super) plan: LogicalPlan,
    /// The extra columns of the plan. Their names are unique, so they need no qualifier.
    pub(super) keys: Vec<Expr>,
    /// Conditions on keys and outer references.
    pub(super) conditions: Vec<Expr>,
}

impl Lifted {
    pub(super) fn with_condition(mut self, condition: Expr) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Returns whether a row of the outer query matches at most one combination of keys.
    fn has_only_equalities(&self) -> bool {
        self.conditions.iter().all(|condition| match condition {
            Expr::BinaryExpr(BinaryExpr { left, op: Eq | IsNotDistinctFrom, right })
                if self.keys.contains(left) =>
            {
                !right.any_column_refs()
            }
            other => !other.any_column_refs(),
        })
    }
}

#[derive(Clone)]
pub(super) struct Lifter<'a> {
    /// The rows of the outer query.
    pub(super) outer: LogicalPlan,
    pub(super) names: &'a AliasGenerator,
}

impl Lifter<'_> {
    /// Lifts the subquery of `EXISTS`, without the nodes that cannot change whether it has a row.
    pub(super) fn witnesses(&self, plan: &LogicalPlan) -> Result<Lifted> {
        match plan {
            LogicalPlan::Limit(it) if matches!(limit_bounds(it)?, (0, None | Some(1..))) => {
                self.witnesses(&it.input)
            }
            LogicalPlan::Projection(_) | LogicalPlan::Distinct(_) | LogicalPlan::Sort(_) => {
                self.witnesses(plan.inputs()[0])
            }
            _ => Ok(self.select(plan, vec![lit(true)])?.0),
        }
    }

    /// Lifts a subquery whose duplicates do not matter. Also returns its first column.
    pub(super) fn candidates(&self, plan: &LogicalPlan) -> Result<(Lifted, Expr)> {
        if let LogicalPlan::Distinct(Distinct::All(input)) = plan {
            return self.candidates(input);
        }
        let (rows, mut values) = self.select(plan, columns(plan.schema()))?;
        Ok((rows, values.swap_remove(0)))
    }

    /// Lifts a subquery, and then works like [`Self::rename`].
    pub(super) fn select(
        &self,
        plan: &LogicalPlan,
        values: Vec<Expr>,
    ) -> Result<(Lifted, Vec<Expr>)> {
        self.rename(self.lift(plan)?, values)
    }

    /// Keeps only the keys and `values`, which get unique names. Also returns the columns of the values.
    pub(super) fn rename(&self, rows: Lifted, values: Vec<Expr>) -> Result<(Lifted, Vec<Expr>)> {
        let mut outputs = rows.keys.clone();
        let values = values.into_iter().map(|it| self.add_column(&mut outputs, it)).collect();
        let plan = LogicalPlanBuilder::from(rows.plan).project(outputs)?.build()?;
        Ok((Lifted { plan, ..rows }, values))
    }

    fn add_column(&self, outputs: &mut Vec<Expr>, value: Expr) -> Expr {
        let name = self.names.next("__column");
        outputs.push(value.alias(&name));
        ident(name)
    }

    fn lift(&self, plan: &LogicalPlan) -> Result<Lifted> {
        match plan {
            _ if !is_correlated(plan) => {
                Ok(Lifted { plan: plan.clone(), keys: Vec::new(), conditions: Vec::new() })
            }
            LogicalPlan::Subquery(_) | LogicalPlan::Sort(_) => self.lift(plan.inputs()[0]),
            LogicalPlan::Filter(it) => {
                self.lift_condition(self.lift(&it.input)?, it.predicate.clone())
            }
            LogicalPlan::Join(join) => self.lift_join(join.clone()),
            LogicalPlan::Limit(limit) => self.lift_limit(limit),
            LogicalPlan::Union(_) => self.lift_union(plan),
            LogicalPlan::Aggregate(it) => match it.group_expr[..] {
                // An outer join of one row with the aggregate preserves the result for an empty input.
                [] => {
                    let plan = LogicalPlanBuilder::empty(true).build()?;
                    let mut one_row = OuterQuery { plan, lifter: self.clone() };
                    let values = with_names(one_row.aggregate(it)?, &it.schema);
                    self.lift(&LogicalPlanBuilder::from(one_row.plan).project(values)?.build()?)
                }
                [Expr::GroupingSet(_)] => {
                    unsupported("it refers to the outer query below ROLLUP or CUBE")
                }
                _ => self.lift_node(plan),
            },
            _ => self.lift_node(plan),
        }
    }

    /// Lifts a node with one input. An aggregate returns no row for an empty input afterwards.
    pub(super) fn lift_node(&self, node: &LogicalPlan) -> Result<Lifted> {
        let [input] = node.inputs()[..] else {
            return unsupported("it refers to the outer query in VALUES or in a recursive query");
        };
        // In standard SQL, such a call aggregates the rows of the outer query.
        let is_outer = |it: &Expr| it.contains_outer() && !it.any_column_refs();
        if matches!(node, LogicalPlan::Aggregate(it) if it.aggr_expr.iter().any(is_outer)) {
            return unsupported("an aggregate uses only outer columns");
        }
        let (mut rows, mut node) = (self.lift(input)?, node.clone());
        let combines_rows = matches!(
            node,
            LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Distinct(_)
        );
        if node.contains_outer_reference() || combines_rows && !rows.has_only_equalities() {
            node = self.join_outer_values(&mut rows, node)?;
        }
        let with_keys = |others: Vec<Expr>| [rows.keys.clone(), others].concat();
        let builder = LogicalPlanBuilder::from(rows.plan.clone());
        let builder = match node {
            LogicalPlan::Projection(it) => builder.project(with_keys(it.expr)),
            LogicalPlan::SubqueryAlias(it) => builder.alias(it.alias),
            LogicalPlan::Aggregate(it) => builder.aggregate(with_keys(it.group_expr), it.aggr_expr),
            LogicalPlan::Unnest(it) => {
                builder.unnest_columns_with_options(it.exec_columns, it.options)
            }
            LogicalPlan::Distinct(Distinct::All(_)) => {
                builder.project(with_keys(columns(input.schema())))?.distinct()
            }
            LogicalPlan::Window(_) => {
                let node = rewrite_expressions(node, |mut expr| {
                    if let Expr::WindowFunction(call) = &mut expr {
                        call.params.partition_by.extend(rows.keys.clone());
                    }
                    Ok(expr)
                });
                builder.window(node?.expressions())
            }
            _ => unsupported("it refers to the outer query in this kind of clause"),
        };
        Ok(Lifted { plan: builder?.build()?, ..rows })
    }

    /// Applies the uncorrelated conjuncts of a condition, and lifts the others.
    fn lift_condition(&self, mut rows: Lifted, condition: Expr) -> Result<Lifted> {
        let (correlated, own): (Vec<_>, _) =
            split_conjunction_owned(condition).into_iter().partition(Expr::contains_outer);
        let mut outputs = columns(rows.plan.schema());
        let mut key = |value| {
            let key = self.add_column(&mut outputs, value);
            rows.keys.push(key.clone());
            key
        };
        for condition in correlated {
            let is_pair =
                |own: &Expr, outer: &Expr| !own.contains_outer() && !outer.any_column_refs();
            rows.conditions.push(match condition {
                // The whole side is the key, because different values of a column can have the same cast.
                Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | IsNotDistinctFrom), right })
                    if is_pair(&left, &right) || is_pair(&right, &left) =>
                {
                    let (own, outer) =
                        if left.contains_outer() { (right, left) } else { (left, right) };
                    binary_expr(key(*own), op, *outer)
                }
                other => {
                    let replace = |it| if let Expr::Column(_) = it { key(it) } else { it };
                    map_all(other, replace)?
                }
            });
        }
        let plan = LogicalPlanBuilder::from(filter(rows.plan, own)?).project(outputs)?.build()?;
        Ok(Lifted { plan, ..rows })
    }

    fn lift_join(&self, mut join: Join) -> Result<Lifted> {
        let is_right =
            matches!(join.join_type, JoinType::Right | JoinType::RightSemi | JoinType::RightAnti);
        let (kept, other) =
            if is_right { (&join.right, &join.left) } else { (&join.left, &join.right) };
        let is_inner = join.join_type == JoinType::Inner;
        if join.join_type == JoinType::Full || !is_inner && is_correlated(other) {
            return unsupported(
                "it refers to the outer query in the optional side of an outer join, or after EXCEPT or INTERSECT",
            );
        }
        let (mut rows, other) = (self.lift(kept)?, self.lift(other)?);
        let mut condition = None;
        if is_inner {
            condition = join.filter.take();
        } else if join.filter.as_ref().is_some_and(Expr::contains_outer)
            && let LogicalPlan::Join(bound) =
                self.join_outer_values(&mut rows, LogicalPlan::Join(join.clone()))?
        {
            join = bound;
        }
        let (kept, optional) = (Arc::new(rows.plan), Arc::new(other.plan));
        (join.left, join.right) = if is_right { (optional, kept) } else { (kept, optional) };
        rows.plan = LogicalPlan::Join(join).recompute_schema()?;
        rows.keys.extend(other.keys);
        rows.conditions.extend(other.conditions);
        self.lift_condition(rows, condition.unwrap_or_else(|| lit(true)))
    }

    /// Gives all inputs the same keys: the values of the outer columns that any of them uses.
    fn lift_union(&self, union: &LogicalPlan) -> Result<Lifted> {
        let references = union.all_out_ref_exprs();
        let new_names = |count| (0..count).map(|_| self.names.next("__column")).collect::<Vec<_>>();
        let (keys, values) =
            (new_names(references.len()), new_names(union.schema().fields().len()));
        let outer = references.iter().zip(&keys).map(|(it, name)| it.clone().alias(name));
        let outer = LogicalPlanBuilder::empty(true).project(outer)?.build()?;
        let mut inputs = Vec::new();
        for input in union.inputs() {
            let mut rows = self.lift(input)?;
            let mut outputs = self.join_outer_values(&mut rows, outer.clone())?.expressions();
            let own = columns(input.schema()).into_iter().zip(&values);
            outputs.extend(own.map(|(it, name)| it.alias(name)));
            inputs.push(Arc::new(LogicalPlanBuilder::from(rows.plan).project(outputs)?.build()?));
        }
        let [keys, values] =
            [keys, values].map(|names| names.into_iter().map(ident).collect::<Vec<_>>());
        let plan =
            LogicalPlanBuilder::from(LogicalPlan::Union(Union::try_new_with_loose_types(inputs)?))
                .project([keys.clone(), with_names(values, union.schema())].concat())?
                .build()?;
        let pairs = keys.iter().zip(references);
        let conditions =
            pairs.map(|(key, it)| binary_expr(key.clone(), IsNotDistinctFrom, it)).collect();
        Ok(Lifted { plan, keys, conditions })
    }

    /// Numbers the rows of each combination of keys.
    fn lift_limit(&self, limit: &Limit) -> Result<Lifted> {
        let order = match &*limit.input {
            // This projection removes the columns that only `ORDER BY` needs.
            LogicalPlan::Projection(select) => {
                let mut select = select.clone();
                select.input =
                    Arc::new(LogicalPlan::Limit(Limit { input: select.input, ..limit.clone() }));
                return self.lift(&LogicalPlan::Projection(select));
            }
            LogicalPlan::Sort(sort) => sort.expr.clone(),
            _ => Vec::new(),
        };
        let mut rows = self.lift(&limit.input)?;
        if order.iter().any(|it| it.expr.contains_outer()) {
            return unsupported("it orders by an outer column");
        }
        if !rows.has_only_equalities() {
            self.join_outer_values(&mut rows, LogicalPlan::default())?;
        }
        let number = row_number().partition_by(rows.keys.clone()).order_by(order);
        let mut calls = Vec::new();
        let number =
            self.add_column(&mut calls, number.window_frame(WindowFrame::new(Some(true))).build()?);
        let (skip, fetch) = limit_bounds(limit)?;
        let end = fetch.map_or(u64::MAX, |fetch| skip.saturating_add(fetch));
        let is_kept = number.clone().gt(lit(skip)).and(number.lt_eq(lit(end)));
        let plan = LogicalPlanBuilder::from(rows.plan).window(calls)?.filter(is_kept)?.build()?;
        Ok(Lifted { plan, ..rows })
    }

    /// Joins the rows with the distinct values of the outer columns that their conditions and `node` use, and makes these
    /// the only keys. Returns the node with keys in place of outer references.
    fn join_outer_values(&self, rows: &mut Lifted, node: LogicalPlan) -> Result<LogicalPlan> {
        let (mut references, used) =
            (Vec::new(), [rows.conditions.clone(), node.expressions()].concat());
        for reference in used.iter().flat_map(find_out_reference_exprs) {
            if !references.contains(&reference) {
                references.push(reference);
            }
        }
        let outer: Vec<_> = references.iter().filter_map(outer_column).collect();
        if !is_repeatable(&self.outer)?
            || !outer.iter().all(|it| self.outer.schema().has_column(it))
        {
            return unsupported(
                "on this outer query, it can use outer columns only in equalities in WHERE",
            );
        }
        let mut outputs = Vec::new();
        rows.keys = outer.into_iter().map(|it| self.add_column(&mut outputs, it.into())).collect();
        let bind = |expr| {
            references.iter().position(|it| *it == expr).map_or(expr, |at| rows.keys[at].clone())
        };
        let values = LogicalPlanBuilder::from(self.outer.clone()).project(outputs)?.distinct()?;
        let on = map_all(conjunction(rows.conditions.clone()).unwrap_or_else(|| lit(true)), bind)?;
        rows.plan = values.join_on(rows.plan.clone(), JoinType::Inner, [on])?.build()?;
        let pairs = rows.keys.iter().zip(&references);
        rows.conditions = pairs
            .map(|(key, it)| binary_expr(key.clone(), IsNotDistinctFrom, it.clone()))
            .collect();
        rewrite_expressions(node, |it| Ok(bind(it)))
    }
}

pub(super) fn unsupported<T>(reason: &str) -> Result<T> {
    plan_err!("the subquery is not supported, because {reason}\nrewrite the subquery as a join")
}

pub(super) fn columns(schema: &DFSchema) -> Vec<Expr> {
    schema.iter().map(Expr::from).collect()
}

pub(super) fn is_correlated(plan: &LogicalPlan) -> bool {
    !plan.all_out_ref_exprs().is_empty()
}

pub(super) fn outer_columns(plan: &LogicalPlan) -> Vec<Column> {
    plan.all_out_ref_exprs().iter().filter_map(outer_column).collect()
}

fn outer_column(expr: &Expr) -> Option<Column> {
    let Expr::OuterReferenceColumn(_, column) = expr else { return None };
    Some(column.clone())
}

/// Returns the `OFFSET` and the `LIMIT`.
pub(super) fn limit_bounds(limit: &Limit) -> Result<(u64, Option<u64>)> {
    let count = |expr: Option<&Expr>| match expr.map(Expr::as_literal) {
        None => Ok(None),
        Some(Some(null)) if null.is_null() => Ok(None),
        Some(Some(ScalarValue::Int64(Some(count @ 0..)))) => Ok(Some(count.cast_unsigned())),
        _ => unsupported("its LIMIT or OFFSET is not a number"),
    };
    Ok((count(limit.skip.as_deref())?.unwrap_or(0), count(limit.fetch.as_deref())?))
}

/// Returns whether a plan returns the same values when it runs a second time. The result of a limit, of a window and of
/// most aggregates, such as a sum of doubles, can depend on the order in which partitions deliver their rows.
fn is_repeatable(plan: &LogicalPlan) -> Result<bool> {
    let is_exact = |call: &Expr| {
        let call = call.clone().unalias_nested().data;
        matches!(call, Expr::AggregateFunction(it) if matches!(it.func.name(), "count" | "min" | "max"))
    };
    let end = plan.apply_with_subqueries(|node| {
        let varies = match node {
            LogicalPlan::Limit(_) | LogicalPlan::Window(_) => true,
            LogicalPlan::Aggregate(it) => !it.aggr_expr.iter().all(is_exact),
            LogicalPlan::TableScan(scan) => is_work_table(scan),
            _ => false,
        };
        let varies = varies || node.expressions().iter().any(Expr::is_volatile);
        Ok(if varies { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(end != TreeNodeRecursion::Stop)
}

fn map_all(expr: Expr, mut map: impl FnMut(Expr) -> Expr) -> Result<Expr> {
    Ok(expr.transform_up(|it| Ok(Transformed::yes(map(it))))?.data)
}
