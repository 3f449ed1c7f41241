//! Informs a scan that its query needs only the rows that are nearest to a vector, or most relevant to a text.
//!
//! The plan keeps its filter, its sort and its limit. The scan gets a [`Nearest`] among its filters, and may then omit rows that are
//! probably too far away. A provider with a suitable index proceeds as follows:
//!
//! 1. For each [`pyralog_search::Round`], it reads that many candidates, until [`Nearest::wanted`] of them satisfy the
//!    [`RowCondition`].
//! 2. It returns those rows, and all rows that the index does not cover.
//!
//! If the rounds end first, it returns all rows. A selective filter therefore costs time, but neither rows nor recall.

use pyralog_sql::functions::Call;
use pyralog_tensor::Tensor;
use pyralog_values::Type;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::Schema;
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result, ScalarValue, plan_datafusion_err};
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Expr, LogicalPlan, Signature, SortExpr, Volatility};
use datafusion::physical_expr::PhysicalExpr;
use pyralog_search::text::{Scorer, Statistics, TextQuery};
use pyralog_search::{Effort, Method, Metric};
use pyralog_tensor::vector::floats;

use super::request::RequestFilter;
use super::settings::PlanSettings;
use super::text::{TextSearch, scored_search};

/// The functions that compute the distances of indexes.
const DISTANCES: [(&str, Metric); 3] = [
    ("l2_distance", Metric::L2),
    ("cosine_distance", Metric::Cosine),
    ("vector_negative_inner_product", Metric::InnerProduct),
];

/// The window functions whose results do not depend on later rows.
const RANKS: [&str; 3] = ["row_number", "rank", "dense_rank"];

/// A request for the nearest rows. As a filter, it is true for every row.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Nearest {
    /// The vector or the text of a row, as an expression over the columns of the scan.
    pub operand: Expr,
    /// The number of rows that the query needs.
    pub wanted: usize,
    /// The effort of the search.
    pub effort: Effort,
    order: Order,
    /// All conditions between the scan and the sort, except the `match` that every relevant row satisfies.
    condition: Option<Expr>,
}

/// The key by which a query sorts.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Order {
    Distance(Metric, ScalarValue),
    Relevance(TextQuery, Statistics),
}

/// The value that the wanted rows are nearest to.
pub enum Target {
    /// A vector.
    Vector(Vec<f32>),
    /// A text query. Only the rows that match it are wanted.
    Text(Scorer),
}

/// The condition that the wanted rows must satisfy.
pub struct RowCondition {
    /// The columns that it reads, as ascending positions in the schema of the table.
    pub columns: Vec<usize>,
    condition: Option<Arc<dyn PhysicalExpr>>,
}

/// Returns the metric of a distance between two vectors, and its operands.
#[must_use]
pub fn distance(expr: &Expr) -> Option<(Metric, [&Expr; 2])> {
    let (call, [left, right]) = Call::of(expr)? else { return None };
    call.types.iter().all(|it| matches!(it, Type::Tensor(_))).then_some(())?;
    DISTANCES
        .iter()
        .find(|it| it.0 == call.declaration.signature.name)
        .map(|it| (it.1, [left, right]))
}

/// Returns an expression, followed by the operand of each cast to a vector type that it starts with.
pub fn without_vector_casts(expr: &Expr) -> impl Iterator<Item = &Expr> {
    std::iter::successors(Some(expr), |expr| {
        let (call, arguments) = Call::of(expr)?;
        let is_cast = ["$cast", "$assign"].contains(&&*call.declaration.signature.name);
        arguments.first().filter(|_| is_cast && matches!(call.result, Type::Tensor(_)))
    })
}

impl Nearest {
    /// Returns the request among the filters of a scan.
    #[must_use]
    pub fn of(filters: &[Expr]) -> Option<&Self> {
        filters.iter().find_map(RequestFilter::of).map(|it| it.0)
    }

    /// Returns the value that the rows must be near, unless it is null.
    #[must_use]
    pub fn target(&self) -> Option<Target> {
        match &self.order {
            Order::Distance(_, ScalarValue::LargeBinary(Some(bytes))) => {
                Some(Target::Vector(floats(&Tensor::decode(bytes).ok()?)))
            }
            Order::Distance(..) => None,
            Order::Relevance(query, statistics) => {
                Some(Target::Text(Scorer::new(query.clone(), statistics)))
            }
        }
    }

    /// Returns whether an index of the operand with this method can find the rows.
    #[must_use]
    pub fn suits(&self, method: Method) -> bool {
        match (&self.order, method) {
            (Order::Distance(metric, _), Method::Hnsw(it)) => it.metric == *metric,
            (Order::Relevance(query, _), Method::Inverted(tokenizer)) => {
                query.tokenizer() == tokenizer
            }
            _ => false,
        }
    }

    /// Returns whether the rows are ranked by their relevance to a text.
    #[must_use]
    pub fn is_text(&self) -> bool {
        matches!(self.order, Order::Relevance(..))
    }

    /// Plans the condition for a table with this schema. Returns `None` if it cannot be evaluated apart from the query.
    #[must_use]
    pub fn condition(&self, session: &dyn Session, schema: &Schema) -> Option<RowCondition> {
        let Some(condition) = &self.condition else {
            return Some(RowCondition { columns: Vec::new(), condition: None });
        };
        let columns = condition.column_refs().into_iter().map(|it| schema.index_of(&it.name).ok());
        let mut columns = columns.collect::<Option<Vec<_>>>()?;
        columns.sort_unstable();
        let schema = DFSchema::try_from(schema.project(&columns).ok()?).ok()?;
        let condition = crate::guards::guard_operands(condition.clone()).ok()?;
        let condition = Some(session.create_physical_expr(condition, &schema).ok()?);
        Some(RowCondition { columns, condition })
    }
}

impl RowCondition {
    /// Returns whether every row satisfies the condition.
    #[must_use]
    pub fn is_trivial(&self) -> bool {
        self.condition.is_none()
    }

    /// Counts the rows that satisfy the condition, in a batch that has [`Self::columns`]. Returns `None` if it fails; the query then
    /// reports that failure.
    #[must_use]
    pub fn count(&self, rows: &RecordBatch) -> Option<usize> {
        let Some(condition) = &self.condition else { return Some(rows.num_rows()) };
        let holds = condition.evaluate(rows).ok()?.into_array(rows.num_rows()).ok()?;
        Some(holds.as_boolean_opt()?.true_count())
    }
}

/// The requirements of the nodes above, in terms of the columns of the current node.
struct Demand {
    /// The first key of the sort, and those of the windows below it. They must all be the same distance or score.
    keys: Vec<SortExpr>,
    conditions: Vec<Expr>,
    wanted: usize,
    effort: Effort,
}

/// Adds a [`Nearest`] to each scan whose rows are sorted by a distance or a score, and then limited. The plan must be optimized.
pub(crate) fn rewrite(plan: LogicalPlan, session: &dyn Session) -> Result<LogicalPlan> {
    let PlanSettings { ef_search, uses_indexes, .. } = PlanSettings::of(session.config());
    let rewritten = plan.transform_down_with_subqueries(|node| {
        let LogicalPlan::Sort(sort) = &node else { return Ok(Transformed::no(node)) };
        let key = sort.expr.first().filter(|_| uses_indexes);
        let input = key.zip(sort.fetch).and_then(|(key, wanted)| {
            let effort = Effort { ef_search, keeps_ties: sort.expr.len() > 1 };
            Demand { keys: vec![key.clone()], conditions: Vec::new(), wanted, effort }
                .push(&sort.input)
        });
        match input {
            Some(input) => node.map_children(|_| Ok(Transformed::yes(input.clone()))),
            None => Ok(Transformed::no(node)),
        }
    });
    Ok(rewritten?.data)
}

impl Demand {
    /// Returns a node with the request added to its scan, if the steps in between allow that.
    fn push(mut self, node: &LogicalPlan) -> Option<LogicalPlan> {
        if let LogicalPlan::TableScan(scan) = node {
            let mut scan = Some(scan.clone()).filter(|it| it.fetch.is_none())?;
            let (signature, request) = (Signature::nullary(Volatility::Volatile), self.request()?);
            scan.filters
                .push(RequestFilter { name: "nearest", signature, request }.call(Vec::new()));
            return Some(LogicalPlan::TableScan(scan));
        }
        let input = *node.inputs().first()?;
        let sources: Vec<_> = match node {
            LogicalPlan::Projection(it) => it.expr.clone(),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) | LogicalPlan::Window(_) => {
                input.schema().columns().into_iter().map(Expr::Column).collect()
            }
            _ => return None,
        };
        for expr in self.keys.iter_mut().map(|it| &mut it.expr).chain(&mut self.conditions) {
            *expr = resolve(std::mem::take(expr), node.schema(), &sources).ok()?;
        }
        match node {
            LogicalPlan::Filter(filter) => self.conditions.push(filter.predicate.clone()),
            LogicalPlan::Window(window) => {
                let keys = window.window_expr.iter().map(rank_key).collect::<Option<Vec<_>>>();
                self.keys.extend(keys.filter(|_| self.conditions.is_empty())?);
                self.effort.keeps_ties = true; // A window may have further keys.
            }
            _ => {}
        }
        let input = self.push(input)?;
        Some(node.clone().map_children(|_| Ok(Transformed::yes(input.clone()))).ok()?.data)
    }

    fn request(self) -> Option<Nearest> {
        let plain = |expr: Expr| unnormalize_col(expr.unalias_nested().data);
        let keys: Vec<_> =
            self.keys.into_iter().map(|it| SortExpr { expr: plain(it.expr), ..it }).collect();
        let key = keys.first().filter(|first| keys.iter().all(|it| it == *first))?;
        let mut conditions: Vec<_> =
            self.conditions.into_iter().map(plain).flat_map(split_conjunction_owned).collect();
        let (operand, order) = if let Some((search, statistics)) =
            scored_search(&key.expr).filter(|_| !key.asc)
        {
            // Without this condition, the nulls would come first.
            let is_match =
                |it: &Expr| TextSearch::among(std::slice::from_ref(it)).any(|it| it == search);
            conditions.remove(conditions.iter().position(is_match)?);
            (search.operand, Order::Relevance(search.query, statistics.clone()))
        } else {
            let (metric, operands) = distance(&key.expr).filter(|_| key.asc && !key.nulls_first)?;
            let ([operand, Expr::Literal(query, _)] | [Expr::Literal(query, _), operand]) =
                operands
            else {
                return None;
            };
            (operand, Order::Distance(metric, query.clone()))
        };
        let (wanted, effort, condition) = (self.wanted, self.effort, conjunction(conditions));
        let is_stable = !condition.as_ref().is_some_and(Expr::is_volatile);
        is_stable.then(|| Nearest { operand: operand.clone(), wanted, effort, order, condition })
    }
}

/// Replaces each column of a schema with the expression at its position.
fn resolve(expr: Expr, schema: &DFSchema, sources: &[Expr]) -> Result<Expr> {
    let resolved = expr.transform_up(|expr| {
        let Expr::Column(column) = &expr else { return Ok(Transformed::no(expr)) };
        let source = sources.get(schema.index_of_column(column)?).cloned();
        source
            .map(Transformed::yes)
            .ok_or_else(|| plan_datafusion_err!("{column} is the result of a window function"))
    });
    Ok(resolved?.data)
}

/// Returns the first sort key of a window function that numbers all rows.
fn rank_key(call: &Expr) -> Option<SortExpr> {
    let Expr::WindowFunction(call) = call.clone().unalias_nested().data else { return None };
    let key = call.params.order_by.first()?;
    (RANKS.contains(&call.fun.name()) && call.params.partition_by.is_empty()).then(|| key.clone())
}
