//! Supplies each call of `bm25` with the statistics of its *collection*: all values of the column, in the statement's snapshot.
//!
//! The collection is found before the plan is optimized, so that it does not depend on the optimizer. It is counted afterwards,
//! when the query is a literal, by a separate scan that has none of the statement's filters.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use datafusion::catalog::Session;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::logical_expr::{
    Expr, LogicalPlan, LogicalPlanBuilder, Signature, TableScan, Volatility,
};
use datafusion::physical_plan::execute_stream_partitioned;
use futures_util::TryStreamExt as _;
use pyralog_search::text::{Statistics, TextQuery};

use super::{FunctionKind, TextSearch, Texts, constant_query};
use crate::bridge::give_way;
use crate::error::external;
use crate::failure::Failure;
use crate::rewrites::{is_work_table, rewrite_expressions};
use crate::search::request::RequestFilter;

/// A filter that requests the statistics of all rows of a scan. It is true for every row, and is the scan's only filter.
#[derive(Debug)]
pub struct StatisticsRequest {
    query: TextQuery,
    supplied: Arc<OnceLock<Statistics>>,
}

/// The values of an expression in all rows of a table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Collection {
    scan: TableScan,
    text: Expr,
}

impl StatisticsRequest {
    /// Returns the request among the filters of a scan, with the scored text and the query.
    #[must_use]
    pub fn among(filters: &[Expr]) -> Option<(&Self, TextSearch<'_>)> {
        let [filter] = filters else { return None };
        let (request, arguments) = RequestFilter::<Self>::of(filter)?;
        Some((request, TextSearch { operand: arguments.first()?, query: request.query.clone() }))
    }

    /// Reports the statistics of the rows that the scan omits.
    ///
    /// # Panics
    /// Panics if it is called twice.
    pub fn supply(&self, statistics: Statistics) {
        self.supplied.set(statistics).expect("a scan is planned once");
    }
}

impl PartialEq for StatisticsRequest {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.supplied, &other.supplied)
    }
}

impl Eq for StatisticsRequest {}

impl Hash for StatisticsRequest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.query.hash(state);
    }
}

/// Returns whether a plan that has not been analyzed calls `bm25`.
pub(crate) fn has_scores(plan: &LogicalPlan) -> bool {
    matches!(plan.apply_with_subqueries(stop_at_score), Ok(TreeNodeRecursion::Stop))
}

fn stop_at_score(node: &LogicalPlan) -> Result<TreeNodeRecursion> {
    node.apply_expressions(|expr| {
        expr.apply(|it| match FunctionKind::of(it) {
            Some((FunctionKind::Score, _)) => Ok(TreeNodeRecursion::Stop),
            _ => Ok(TreeNodeRecursion::Continue),
        })
    })
}

/// Gives each call of `bm25` in a node its collection.
pub(crate) fn bind_collections(node: LogicalPlan) -> Result<LogicalPlan> {
    if stop_at_score(&node)? != TreeNodeRecursion::Stop {
        return Ok(node);
    }
    let original = node.clone();
    rewrite_expressions(node, |expr| {
        let Some((FunctionKind::Score, arguments @ [text, ..])) = FunctionKind::of(&expr) else {
            return Ok(expr);
        };
        let mut scan = None;
        let text = resolve(text.clone(), &original, &mut scan)?;
        let scan = scan.filter(|_| !text.is_volatile()).ok_or_else(no_collection)?;
        let kind = FunctionKind::ScoreIn(Box::new(Collection { scan, text }));
        Ok(kind.function().call(arguments.to_vec()))
    })
}

fn no_collection() -> DataFusionError {
    let failure =
        Failure::usage("the first argument of bm25 must be a column of one table, log or file");
    let hint =
        "a score depends on all values of the column: compute it in the query that reads the table";
    external(failure.with_sqlstate("0A000").hint(hint))
}

/// Rewrites an expression of a node in terms of the columns of one scan, which it stores in `scan`.
fn resolve(expr: Expr, node: &LogicalPlan, scan: &mut Option<TableScan>) -> Result<Expr> {
    let resolved = expr.transform_up(|expr| match expr {
        Expr::Column(column) => {
            let mut inputs = node.inputs().into_iter();
            let found =
                inputs.find_map(|it| Some((it, it.schema().maybe_index_of_column(&column)?)));
            let (input, index) = found.ok_or_else(no_collection)?;
            origin(input, index, scan).map(Transformed::yes)
        }
        Expr::Alias(alias) => Ok(Transformed::yes(*alias.expr)),
        Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_) | Expr::GroupingSet(_) => {
            Err(no_collection())
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(resolved?.data)
}

/// Returns a column of a node's result in terms of the columns of one scan.
fn origin(node: &LogicalPlan, index: usize, scan: &mut Option<TableScan>) -> Result<Expr> {
    let column = Expr::Column(node.schema().qualified_field(index).into());
    let defining = match node {
        LogicalPlan::TableScan(it) if !is_work_table(it) => {
            let is_same = Arc::ptr_eq(&scan.get_or_insert_with(|| it.clone()).source, &it.source);
            return if is_same { Ok(column) } else { Err(no_collection()) };
        }
        LogicalPlan::SubqueryAlias(it) => return origin(&it.input, index, scan),
        LogicalPlan::Subquery(it) => return origin(&it.subquery, index, scan),
        LogicalPlan::Projection(it) => it.expr.get(index),

        LogicalPlan::Aggregate(it) => it.group_expr.get(index),
        // These keep the names of their inputs' columns.
        LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Join(_) => Some(&column),
        _ => None,
    };
    resolve(defining.ok_or_else(no_collection)?.clone(), node, scan)
}

/// Counts the collections of an optimized plan, and gives each call of `bm25` its statistics.
pub(crate) async fn count_collections(
    plan: LogicalPlan,
    session: &dyn Session,
) -> Result<LogicalPlan> {
    let mut wanted = Vec::new();
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                if let Some((FunctionKind::ScoreIn(collection), arguments)) = FunctionKind::of(expr)
                {
                    wanted.push((Collection::clone(collection), constant_query(arguments)?));
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    if wanted.is_empty() || matches!(plan, LogicalPlan::Explain(_)) {
        return Ok(plan);
    }
    let mut counted = Vec::<(Collection, Option<TextQuery>, Statistics)>::new();
    for (collection, query) in wanted {
        if !counted.iter().any(|it| it.0.is(&collection) && it.1 == query) {
            let statistics = match &query {
                Some(query) => Box::pin(collection.count(query, session)).await?,
                None => Statistics::default(),
            };
            counted.push((collection, query, statistics));
        }
    }
    let supply = |expr: Expr| {
        let Some((FunctionKind::ScoreIn(collection), arguments)) = FunctionKind::of(&expr) else {
            return Ok(expr);
        };
        let query = constant_query(arguments)?;
        let found = counted.iter().find(|it| it.0.is(collection) && it.1 == query);
        let statistics = found.expect("every call was counted").2.clone();
        Ok(FunctionKind::ScoreWith(statistics).function().call(arguments.to_vec()))
    };
    let supplied = plan.transform_up_with_subqueries(|node| {
        rewrite_expressions(node, supply).map(Transformed::yes)
    });
    Ok(supplied?.data)
}

impl Collection {
    /// Compares also the tables, of which `==` compares only the names.
    fn is(&self, other: &Self) -> bool {
        self == other && Arc::ptr_eq(&self.scan.source, &other.scan.source)
    }

    async fn count(&self, query: &TextQuery, session: &dyn Session) -> Result<Statistics> {
        let supplied = Arc::<OnceLock<_>>::default();
        let request = StatisticsRequest { query: query.clone(), supplied: Arc::clone(&supplied) };
        let signature = Signature::any(1, Volatility::Stable);
        let request = RequestFilter { name: "text_statistics", signature, request };
        let plan = LogicalPlanBuilder::from(LogicalPlan::TableScan(self.scan.clone()))
            .filter(request.call(vec![self.text.clone()]))?
            .project([self.text.clone()])?
            .build()?;
        let plan = session.create_physical_plan(&plan).await?;
        let streams = execute_stream_partitioned(plan, session.task_ctx())?.into_iter();
        // Dropping a task stops it.
        let tasks: Vec<_> =
            streams.map(|it| SpawnedTask::spawn(count_rows(it, query.clone()))).collect();
        let mut total = supplied.get().cloned().unwrap_or_default();
        for task in tasks {
            total += &task.join_unwind().await.map_err(external)??;
        }
        Ok(total)
    }
}

async fn count_rows(
    mut batches: SendableRecordBatchStream,
    query: TextQuery,
) -> Result<Statistics> {
    let mut statistics = Statistics::default();
    while let Some(rows) = batches.try_next().await? {
        for text in Texts::of(rows.column(0))?.rows().flatten() {
            statistics.add_document(&query, &text);
        }
        give_way().await;
    }
    Ok(statistics)
}
