//! Streaming queries (`--follow`), which return the rows of new records as they are committed.
//!
//! Each round waits for a new record, then runs the statement on the records committed since the previous round. A
//! streaming query therefore has the same semantics as an ordinary query.

use crate::session::{Request, query_of, statement_of};
use pyralog_values::{Category, Type};
use std::ops::Range;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion::{Continue, Stop};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;
use pyralog_client::ClientError;

use crate::error::external;
use crate::failure::{Failure, Status, explain};
use crate::found::ResolvedTable;
use crate::log::Log;
use crate::search::text::has_scores;
use crate::session::{Session, Sink};
use crate::table::RecordTable;
use crate::usage::Extent;

/// A sink that buffers a result in memory.
#[derive(Default)]
pub(crate) struct CollectedRows {
    pub(crate) rows: Vec<RecordBatch>,
}

impl Sink for CollectedRows {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.rows.push(rows.clone());
        Ok(())
    }
}

/// The first records whose rows a streaming query returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowFrom {
    /// The oldest ones. The query may have an `ORDER BY`, which sorts the rows of each round.
    Earliest,
    /// The records that arrive after its start.
    Latest,
}

/// A sink that joins the results of all rounds.
struct Rounds<'a> {
    sink: &'a mut dyn Sink,
    shown: Option<SchemaRef>,
}

impl Sink for Rounds<'_> {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        match self.shown.replace(SchemaRef::clone(schema)) {
            Some(shown) if shown == *schema => return Ok(()),
            // A record with new fields has changed the columns.
            Some(shown) => check_types(&shown, schema).and_then(|()| self.sink.end())?,
            None => {}
        }
        self.sink.begin(schema)
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.sink.write(rows)
    }
}

/// Rejects a plan that cannot be evaluated incrementally.
fn check(plan: &LogicalPlan, from: FollowFrom) -> Result<(), Failure> {
    if has_scores(plan) {
        let failure = Failure::usage("a query with bm25 cannot be followed");
        return Err(failure.hint("each new record changes the scores of all earlier ones"));
    } else if grows(plan, from) {
        return Ok(());
    }
    let failure = Failure::usage("only a query that filters and projects rows can be followed");
    Err(failure.hint("remove GROUP BY, ORDER BY, LIMIT, joins and subqueries on the log"))
}

/// Returns whether new records only append rows to the result of a plan.
fn grows(plan: &LogicalPlan, from: FollowFrom) -> bool {
    match plan {
        LogicalPlan::TableScan(_) => true,
        LogicalPlan::Sort(sort) if from == FollowFrom::Latest || sort.fetch.is_some() => false,
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Sort(_) => {
            !has_subquery_on_log(plan) && plan.inputs().iter().all(|input| grows(input, from))
        }
        _ => false,
    }
}

/// Returns whether an expression of a node reads the log. It would see only the records of one round.
fn has_subquery_on_log(node: &LogicalPlan) -> bool {
    let find = |node: &LogicalPlan| {
        let LogicalPlan::TableScan(scan) = node else { return Ok(Continue) };
        let table = source_as_provider(&scan.source);
        let is_log = table.is_ok_and(|it| it.downcast_ref().is_some_and(RecordTable::is_log));
        Ok(if is_log { Stop } else { Continue })
    };
    !matches!(node.apply_subqueries(|it| it.apply_with_subqueries(find)), Ok(Continue))
}

/// Rejects a change of a column's type. New columns and new nested fields only start a new result.
fn check_types(before: &SchemaRef, now: &SchemaRef) -> Result<(), Failure> {
    for field in before.fields() {
        let before = Type::of_field(field);
        if let Ok(now) = now.field_with_name(field.name()).map(Type::of_field)
            && now != before
            && !(now.arrow().is_nested() && before.arrow().is_nested())
            && !(now.category() == Category::String && before.category() == Category::String)
        {
            let name = field.name();
            let text =
                format!("a new record has changed the type of `{name}` from {before} to {now}");
            let hint = "run the query again; a CAST keeps the type of a column fixed";
            return Err(Failure::new(Status::Failure, text).hint(hint));
        }
    }
    Ok(())
}

/// Waits until the log has a record at or after the end of one of these ranges.
async fn wait(log: &Log, ends: &[Range<u64>]) -> Result<(), ClientError> {
    let starts = (0_u32..).zip(ends).map(|(partition, range)| {
        (partition.into(), pyralog_client::StartFrom::Offset(range.end.into()))
    });
    let config = pyralog_client::ConsumerConfig::default();
    let mut consumer = log.client.consumer_at(&log.name, starts, config).await?;
    consumer.next().await.map(drop)
}

impl Session {
    /// Streams the rows of a query to `sink` until an error occurs.
    ///
    /// # Errors
    /// Fails like [`Session::run`], or if the statement does more than filter and project the rows of one log.
    #[boxed(?Send)]
    pub async fn follow(
        &mut self,
        statement: &Statement,
        from: FollowFrom,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let (query, options) = match query_of(statement) {
            Some(query) => (query.clone(), self.options()),
            None if self.used_views(statement).is_empty() => {
                return Err(Failure::usage("only a query can be followed"));
            }
            None => self.prepared_query(statement, self.options())?,
        };
        let (statement, mut request) = (&statement_of(&query), Request::new(&query, options));
        let mut tables = self.find_tables(statement).await?;
        if tables.values().any(|found| matches!(found, ResolvedTable::View(_))) {
            let failure = Failure::usage("a materialized view cannot be followed");
            return Err(failure.hint("follow its log, or query the view repeatedly"));
        }
        let mut tail = tables.values().filter_map(|found| match found {
            ResolvedTable::Log(log, _) => Some(log.clone()),
            _ => None,
        });
        let (Some(mut log), None) = (tail.next(), tail.next()) else {
            return Err(Failure::usage("only a query of one log can be followed"));
        };
        self.infer_schemas((statement, &request.options), &mut tables, Some(&Extent::Newest))
            .await?;
        let mut rounds = Rounds { sink, shown: None };
        loop {
            let (ends, is_first) = (log.snapshot.clone(), rounds.shown.is_none());
            if !is_first {
                wait(&log, &ends).await.map_err(|error| explain(&external(error)))?;
                let now = Log::open(&log.client, &log.name).await;
                log = now.map_err(|error| explain(&external(error)))?;
            }
            for found in tables.values_mut().filter(|_| !is_first || from == FollowFrom::Latest) {
                if let ResolvedTable::Log(seen, _) = found {
                    seen.snapshot.clone_from(&log.snapshot);
                    for (range, before) in seen.snapshot.iter_mut().zip(&ends) {
                        range.start = before.end.min(range.end);
                    }
                }
            }
            request.options.environment = self.environment();
            let (bound, _) = self.bind_on(&request, &mut tables).await?;
            check(&bound.plan, from)?;
            self.execute(&bound, &tables, &mut rounds).await?;
            rounds.sink.flush()?;
        }
    }
}
