//! Runs the Cypher queries that read little, without a session of the engine and outside the queue.
//!
//! The work of a query is unknown in advance, so it is tried under small limits. After any failure it runs again in the usual way.
//! Only that run reports errors.

use std::sync::{Arc, LazyLock};

use datafusion::execution::TaskContext;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::physical_plan::streaming::PartitionStream as _;
use datafusion::prelude::SessionConfig;
use datafusion::sql::sqlparser::ast::{FunctionArg, Statement as Sql};
use futures_util::TryStreamExt as _;
use pyralog_graph::{Execution, Plan, Query};
use pyralog_sql::syntax::CYPHER_STATEMENT;
use tokio::time::timeout;

use super::{Connection, PointRequest, View};
use crate::error::Result;
use crate::execution::Outcome;
use crate::graph::call::{Arguments, query_in, statement_arguments};
use crate::graph::failure;
use crate::limits::{
    SMALL_QUERY_BYTES_MAX, SMALL_QUERY_MEMORY_BYTES, SMALL_QUERY_STEPS_MAX, SMALL_QUERY_TIME_MAX,
};

// The attempt ends before it would build an adjacency index.
const _: () = assert!(SMALL_QUERY_STEPS_MAX <= pyralog_graph::limits::STORE_READS_MAX);

/// A statement `CYPHER` with a short text that changes nothing.
pub struct PointCypher {
    arguments: Vec<FunctionArg>,
    query: Query,
}

impl PointCypher {
    /// Returns `None` for any other statement.
    #[must_use]
    pub fn of(sql: &Sql) -> Option<Self> {
        let (arguments, query) = (statement_arguments(sql)?.to_vec(), query_in(sql)?.1);
        (sql.to_string().len() <= SMALL_QUERY_BYTES_MAX && !query.is_write())
            .then_some(Self { arguments, query })
    }
}

impl Connection {
    /// Runs a query, or returns `None` if it must run in the usual way.
    pub async fn run_point_cypher(
        &self,
        statement: &PointCypher,
        request: PointRequest<'_>,
    ) -> Option<Outcome> {
        let state = &mut *self.state.lock().await;
        self.databases.opened(state.database.as_ref()?)?;
        let mut view = self.view_after(state, request.arrival).await.ok()??;
        view.transaction.isolation = state.read_isolation();
        timeout(SMALL_QUERY_TIME_MAX, self.try_cypher(statement, &request, &view))
            .await
            .ok()?
            .ok()?
    }

    async fn try_cypher(
        &self,
        statement: &PointCypher,
        &PointRequest { parameters, environment: settings, rights, .. }: &PointRequest<'_>,
        view: &View,
    ) -> Result<Option<Outcome>> {
        let (planner, time_us) = (&*self.databases.planner(settings)?, view.transaction.time_us);
        let call = Arguments { planner, placeholders: parameters, time_us }
            .evaluate(CYPHER_STATEMENT, &statement.arguments)?;
        // A name with `AS OF` is not that of a graph.
        let (graph, mut environment) =
            (view.transaction.graph(&call.graph)?, call.environment(time_us)?);
        let Some(store) = view.ready_graph(&graph, (rights, settings.zone), &mut environment)?
        else {
            return Ok(None);
        };
        environment.steps_max = Some(SMALL_QUERY_STEPS_MAX);
        let plan = Plan::new(&statement.query, &environment).map_err(failure)?;
        let rows = call.rows(Execution::new(plan, store), settings)?;
        let (mut stream, mut batches, mut bytes) = (rows.start(small_context()?), Vec::new(), 0);
        while let Some(batch) = stream.try_next().await? {
            bytes += batches.push_mut(batch).get_array_memory_size();
            if bytes > SMALL_QUERY_MEMORY_BYTES {
                return Ok(None);
            }
        }
        let count = Some(batches.iter().map(|it| it.num_rows() as u64).sum());
        Ok(Some(Outcome {
            command: "SELECT",
            count,
            rows: Some((Arc::clone(rows.schema()), batches)),
        }))
    }
}

/// Returns a context with little memory and no temporary files.
fn small_context() -> Result<Arc<TaskContext>> {
    static CONFIG: LazyLock<SessionConfig> = LazyLock::new(SessionConfig::new);
    let files = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_limit(SMALL_QUERY_MEMORY_BYTES, 1.0)
        .with_disk_manager_builder(files);
    let (scalar, higher_order, aggregate, window) = Default::default();
    let (config, runtime) = (CONFIG.clone(), runtime.build_arc()?);
    let context = TaskContext::new(
        None,
        String::new(),
        config,
        scalar,
        higher_order,
        aggregate,
        window,
        runtime,
    );
    Ok(Arc::new(context))
}
