//! Orders the inner joins of a plan by their estimated sizes.
//!
//! Adjacent inner joins become a graph of inputs and conditions. The two parts that a key connects and whose join is smallest are then
//! joined, until one part is left. This is Fegaras' greedy operator ordering. It takes cubic time, and also builds bushy trees, in
//! which the tables of a snowflake's arm are joined with each other first.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, Schema};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{JoinSide, JoinType, NullEquality, Result};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, HashJoinExecBuilder, NestedLoopJoinExec, PartitionMode,
};
use datafusion::physical_plan::projection::ProjectionExec;

use super::estimate::{Domain, Estimate, joined_rows};

type Plan = Arc<dyn ExecutionPlan>;
type Expression = Arc<dyn PhysicalExpr>;

/// A set of the inputs of a graph. Its bits limit the inputs that are ordered; a larger join stays as it is written.
type Inputs = u64;

/// The rule. It must precede the choice of build sides and of partitioning.
#[derive(Debug)]
pub(crate) struct OrderJoins;

/// Adjacent inner joins. Their expressions refer to the columns of all inputs, which are numbered consecutively.
#[derive(Default)]
struct JoinGraph {
    inputs: Vec<Plan>,
    /// The input and the field of each column.
    columns: Vec<(usize, FieldRef)>,
    /// The pairs of equal keys.
    keys: Vec<[Expression; 2]>,
    /// The other conditions. The one of a join stays whole, because its first operands may protect the later ones.
    filters: Vec<Expression>,
    /// The mode that the planner gives to hash joins.
    mode: Option<PartitionMode>,
}

/// The join of some inputs.
struct Part {
    plan: Plan,
    inputs: Inputs,
    /// The number of each output column in the graph.
    columns: Vec<usize>,
    rows: f64,
}

/// A condition that no join has applied yet.
struct Edge {
    /// A pair of keys, or one filter.
    operands: Vec<(Expression, Inputs)>,
}

impl PhysicalOptimizerRule for OrderJoins {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        if config.optimizer.join_reordering { Ok(order(plan)?.data) } else { Ok(plan) }
    }

    fn name(&self) -> &'static str {
        "order_joins"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn order(node: Plan) -> Result<Transformed<Plan>> {
    if is_in_graph(&node) {
        let mut graph = JoinGraph::default();
        let outputs = graph.add(&node)?;
        if let Some(joined) = graph.join(&outputs)? {
            let schema = node.schema();
            let named = outputs.iter().zip(schema.fields());
            return joined.select(named).map(Transformed::yes);
        }
    }
    node.map_children(order)
}

/// Returns whether a node is an inner join, or selects and widens the columns of one. The planner computes keys in such projections.
/// Any other expression could fail for the rows that the join has removed.
fn is_in_graph(node: &Plan) -> bool {
    let Some(projection) = node.downcast_ref::<ProjectionExec>() else {
        return inner_join(node).is_some();
    };
    let is_safe = |expr: &Expression| match expr.downcast_ref::<CastExpr>() {
        Some(cast) => {
            let from = cast.expr().data_type(&projection.input().schema());
            cast.expr().is::<Column>() && from.is_ok_and(|it| cast.is_bigger_cast(&it))
        }
        None => expr.is::<Column>(),
    };
    projection.expr().iter().all(|it| is_safe(&it.expr)) && is_in_graph(projection.input())
}

/// Returns the keys and the filter of a join that may change its place.
#[expect(clippy::type_complexity, reason = "these are the types of a hash join")]
fn inner_join(node: &Plan) -> Option<(&[(Expression, Expression)], Option<&JoinFilter>)> {
    let (keys, filter) = if let Some(join) = node.downcast_ref::<HashJoinExec>() {
        let is_plain = join.join_type == JoinType::Inner
            && join.null_equality == NullEquality::NullEqualsNothing
            && !join.contains_projection();
        is_plain.then(|| (join.on(), join.filter()))?
    } else if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() {
        (*join.join_type() == JoinType::Inner && !join.contains_projection())
            .then(|| (&[][..], join.filter()))?
    } else {
        node.is::<CrossJoinExec>().then_some((&[][..], None))?
    };
    let mut all = keys.iter().flat_map(|(a, b)| [a, b]).chain(filter.map(JoinFilter::expression));
    (node.fetch().is_none() && !all.any(is_volatile)).then_some((keys, filter))
}

/// Replaces each column of an expression.
fn renumber(expr: &Expression, column: impl Fn(usize) -> Expression) -> Result<Expression> {
    let replaced = Arc::clone(expr).transform_up(|it| {
        Ok(match it.downcast_ref::<Column>() {
            Some(old) => Transformed::yes(column(old.index())),
            None => Transformed::no(it),
        })
    });
    Ok(replaced?.data)
}

impl JoinGraph {
    /// Adds the joins of a node, or the node as an input. Returns its columns as expressions of the graph.
    fn add(&mut self, node: &Plan) -> Result<Vec<Expression>> {
        if let Some(projection) =
            node.downcast_ref::<ProjectionExec>().filter(|_| is_in_graph(node))
        {
            let all = self.add(projection.input())?;
            return projection
                .expr()
                .iter()
                .map(|it| renumber(&it.expr, |it| Arc::clone(&all[it])))
                .collect();
        }
        let Some((keys, filter)) = inner_join(node) else {
            let first = self.columns.len();
            self.columns.extend(
                node.schema().fields().iter().map(|it| (self.inputs.len(), Arc::clone(it))),
            );
            self.inputs.push(Arc::clone(node));
            return Ok((first..self.columns.len()).map(numbered).collect());
        };
        let (left, right) = (self.add(node.children()[0])?, self.add(node.children()[1])?);
        for (a, b) in keys {
            self.keys.push([
                renumber(a, |it| Arc::clone(&left[it]))?,
                renumber(b, |it| Arc::clone(&right[it]))?,
            ]);
        }
        if let Some(filter) = filter {
            let number = |it: &ColumnIndex| {
                if it.side == JoinSide::Left { &left[it.index] } else { &right[it.index] }
            };
            self.filters.push(renumber(filter.expression(), |it| {
                Arc::clone(number(&filter.column_indices()[it]))
            })?);
        }
        self.mode = self.mode.or(node.downcast_ref::<HashJoinExec>().map(|it| it.mode));
        Ok([left, right].concat())
    }

    /// Joins all inputs, and keeps these columns. Returns `None` if there is no choice, or no estimate.
    fn join(&self, outputs: &[Expression]) -> Result<Option<Part>> {
        if !(3..=Inputs::BITS as usize).contains(&self.inputs.len()) || self.keys.is_empty() {
            return Ok(None);
        }
        let (mut parts, mut domains) = (Vec::new(), Vec::new());
        for (index, plan) in self.inputs.iter().enumerate() {
            let Some(Estimate { rows, columns }) = Estimate::of(&**plan)? else { return Ok(None) };
            let numbers = (domains.len()..).take(columns.len()).collect();
            domains.extend(columns);
            parts.push(Part { plan: Arc::clone(plan), inputs: 1 << index, columns: numbers, rows });
        }
        for part in &mut parts {
            part.plan = order(Arc::clone(&part.plan))?.data;
        }
        let operand = |it: &Expression| {
            (
                Arc::clone(it),
                collect_columns(it).iter().fold(0, |all, it| all | 1 << self.columns[it.index()].0),
            )
        };
        let edges =
            self.keys.iter().map(|it| &it[..]).chain(self.filters.iter().map(std::slice::from_ref));
        let mut edges: Vec<_> =
            edges.map(|it| Edge { operands: it.iter().map(operand).collect() }).collect();
        while let Some((rows, [first, second])) = best_pair(&parts, &edges, &domains) {
            let (right, left) = (parts.remove(second), parts.remove(first));
            let inputs = left.inputs | right.inputs;
            let applied: Vec<_> = edges
                .extract_if(.., |it| it.operands.iter().all(|it| it.1 & !inputs == 0))
                .collect();
            let plan = self.join_parts(&left, &right, &applied)?;
            let joined =
                Part { plan, inputs, columns: [left.columns, right.columns].concat(), rows };
            let needed: BTreeSet<_> = edges
                .iter()
                .flat_map(|it| &it.operands)
                .map(|it| &it.0)
                .chain(outputs)
                .flat_map(collect_columns)
                .map(|it| it.index())
                .collect();
            let columns: Vec<_> =
                joined.columns.iter().copied().filter(|it| needed.contains(it)).collect();
            let kept: Vec<_> = columns.iter().copied().map(numbered).collect();
            let plan =
                joined.select(kept.iter().zip(columns.iter().map(|it| &self.columns[*it].1)))?;
            parts.insert(first, Part { plan, columns, ..joined });
        }
        Ok(parts.pop())
    }

    fn join_parts(&self, left: &Part, right: &Part, edges: &[Edge]) -> Result<Plan> {
        let (mut keys, mut filters) = (Vec::new(), Vec::new());
        for edge in edges {
            match (edge.keys(left.inputs, right.inputs), &edge.operands[..]) {
                (Some([a, b]), _) => keys.push((
                    renumber(a, |it| left.column(it))?,
                    renumber(b, |it| right.column(it))?,
                )),
                (None, [(a, _), (b, _)]) => filters.push(Arc::new(BinaryExpr::new(
                    Arc::clone(a),
                    Operator::Eq,
                    Arc::clone(b),
                )) as _),
                (None, filter) => filters.push(Arc::clone(&filter[0].0)),
            }
        }
        let filter = (!filters.is_empty())
            .then(|| self.join_filter(&conjunction(filters), left, right))
            .transpose()?;
        let (left, right) = (Arc::clone(&left.plan), Arc::clone(&right.plan));
        match (self.mode.filter(|_| !keys.is_empty()), filter) {
            (Some(mode), filter) => HashJoinExecBuilder::new(left, right, keys, JoinType::Inner)
                .with_filter(filter)
                .with_partition_mode(mode)
                .build_exec(),
            (None, None) => Ok(Arc::new(CrossJoinExec::new(left, right))),
            (None, filter) => Ok(Arc::new(NestedLoopJoinExec::try_new(
                left,
                right,
                filter,
                &JoinType::Inner,
                None,
            )?)),
        }
    }

    fn join_filter(&self, condition: &Expression, left: &Part, right: &Part) -> Result<JoinFilter> {
        let used: BTreeSet<_> = collect_columns(condition).iter().map(Column::index).collect();
        let (mut numbers, mut sources) = (Vec::new(), Vec::new());
        for (side, part) in [(JoinSide::Left, left), (JoinSide::Right, right)] {
            for (index, number) in part.columns.iter().enumerate().filter(|it| used.contains(it.1))
            {
                numbers.push(*number);
                sources.push(ColumnIndex { index, side });
            }
        }
        let schema = Schema::new(
            numbers.iter().map(|it| Arc::clone(&self.columns[*it].1)).collect::<Vec<_>>(),
        );
        Ok(JoinFilter::new(
            renumber(condition, |it| column_among(&numbers, &schema, it))?,
            sources,
            Arc::new(schema),
        ))
    }
}

/// Returns the rows and the ascending positions of the parts to join next. Parts without a common key are joined last.
fn best_pair(parts: &[Part], edges: &[Edge], domains: &[Domain]) -> Option<(f64, [usize; 2])> {
    let pairs = (0..parts.len()).flat_map(|second| (0..second).map(move |first| [first, second]));
    let joins = pairs.map(|pair| {
        let [left, right] = pair.map(|it| &parts[it]);
        let mut keys = edges.iter().filter_map(|it| it.keys(left.inputs, right.inputs)).peekable();
        let is_product = keys.peek().is_none();
        (
            is_product,
            joined_rows(
                JoinType::Inner,
                [left.rows, right.rows],
                keys.map(|it| it.map(|key| Domain::of(key, domains))),
            ),
            pair,
        )
    });
    joins
        .min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)))
        .map(|(_, rows, pair)| (rows.max(1.0), pair))
}

/// Returns the column of a schema that has a number of the graph.
fn column_among(numbers: &[usize], schema: &Schema, number: usize) -> Expression {
    let index = numbers.iter().position(|it| *it == number).expect("a needed column is kept");
    Arc::new(Column::new(schema.field(index).name(), index))
}

/// Returns a column of the graph.
fn numbered(number: usize) -> Expression {
    Arc::new(Column::new("", number))
}

impl Edge {
    /// Returns the keys for a hash join of two sets of inputs, if each has one.
    fn keys(&self, left: Inputs, right: Inputs) -> Option<[&Expression; 2]> {
        let [a, b] = &self.operands[..] else { return None };
        let is_within = |inner: Inputs, outer: Inputs| inner != 0 && inner & !outer == 0;
        [[a, b], [b, a]]
            .into_iter()
            .find(|[a, b]| is_within(a.1, left) && is_within(b.1, right))
            .map(|it| it.map(|it| &it.0))
    }
}

impl Part {
    fn column(&self, number: usize) -> Expression {
        column_among(&self.columns, &self.plan.schema(), number)
    }

    /// Returns the plan with these expressions of the graph, under the names of the fields.
    fn select<'a>(
        &self,
        columns: impl Iterator<Item = (&'a Expression, &'a FieldRef)>,
    ) -> Result<Plan> {
        let columns = columns
            .map(|(expr, field)| Ok((renumber(expr, |it| self.column(it))?, field.name().clone())));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        Ok(Arc::new(ProjectionExec::try_new(columns, Arc::clone(&self.plan))?))
    }
}
