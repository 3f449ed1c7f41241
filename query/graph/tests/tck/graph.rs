//! A graph in memory, and the way to run a query on it.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, RecordBatch};
use datafusion::common::{DataFusionError, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::prelude::SessionConfig;
use futures_util::TryStreamExt as _;
use pyralog_graph::{
    Budget, Edge, EntityKind, Environment, Error, ErrorClass, Execution, Hop, ImageBuilder, Node,
    Overlay, Plan, Query, Result, Side, Store, Value,
};
use serde_json::Value as Json;
use tokio::runtime::{Builder, Runtime};

#[derive(Clone, Default)]
pub(crate) struct MemoryGraph {
    pub(crate) nodes: BTreeMap<i64, Node>,
    pub(crate) edges: BTreeMap<i64, Edge>,
    last_id: i64,
}

/// Runs queries within a memory limit.
pub(crate) struct Runner {
    pub(crate) runtime: Runtime,
    pub(crate) context: Arc<TaskContext>,
}

#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Json>>,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) class: ErrorClass,
    pub(crate) detail: &'static str,
    pub(crate) phase: &'static str,
    pub(crate) message: String,
}

impl Store for MemoryGraph {
    fn nodes(&self) -> Box<dyn Iterator<Item = Result<(i64, Node)>> + '_> {
        Box::new(self.nodes.iter().map(|(id, node)| Ok((*id, node.clone()))))
    }

    fn node(&self, id: i64) -> Result<Option<Node>> {
        Ok(self.nodes.get(&id).cloned())
    }

    fn edge(&self, id: i64) -> Result<Option<Edge>> {
        Ok(self.edges.get(&id).cloned())
    }

    fn hops(&self, node: i64, side: Side, kind: Option<&str>) -> Result<Vec<Hop>> {
        let hops = self.edges.iter().filter_map(|(id, it)| {
            let (from, to) = if side == Side::Outgoing {
                (it.source, it.target)
            } else {
                (it.target, it.source)
            };
            let is_wanted = from == node && kind.is_none_or(|kind| *kind == *it.kind);
            is_wanted.then_some((&it.kind, Hop { node: to, edge: *id }))
        });
        Ok(hops.collect::<BTreeSet<_>>().into_iter().map(|it| it.1).collect())
    }

    fn new_id(&mut self, _: EntityKind) -> Result<i64> {
        self.last_id += 1;
        Ok(self.last_id)
    }

    fn set_node(&mut self, id: i64, node: Option<&Node>) -> Result<()> {
        self.nodes.remove(&id);
        self.nodes
            .extend(node.map(|it| (id, Node { properties: stored(&it.properties), ..it.clone() })));
        Ok(())
    }

    fn set_edge(&mut self, id: i64, edge: Option<&Edge>) -> Result<()> {
        self.edges.remove(&id);
        self.edges
            .extend(edge.map(|it| (id, Edge { properties: stored(&it.properties), ..it.clone() })));
        Ok(())
    }
}

/// Passes properties through their stored form.
fn stored(properties: &pyralog_graph::Properties) -> pyralog_graph::Properties {
    Value::parse_properties(&Value::format_properties(properties)).unwrap()
}

impl MemoryGraph {
    /// Returns everything whose addition or removal the TCK counts as a side effect, each with its kind.
    pub(crate) fn facts(&self) -> BTreeSet<(&'static str, String)> {
        let nodes = self.nodes.iter().map(|(id, it)| ("nodes", id, &it.properties));
        let edges = self.edges.iter().map(|(id, it)| ("relationships", id, &it.properties));
        let entities = nodes.chain(edges).flat_map(|(kind, id, properties)| {
            let properties =
                properties.iter().map(move |it| ("properties", format!("{id} {it:?}")));
            properties.chain([(kind, id.to_string())])
        });
        let labels = self.nodes.values().flat_map(|it| &it.labels);
        entities.chain(labels.map(|it| ("labels", it.to_string()))).collect()
    }

    pub(crate) fn overlay(&self, context: &TaskContext) -> Overlay {
        let budget = Budget::new(context.memory_pool());
        let mut builder = ImageBuilder::new(&budget).unwrap();
        self.nodes.iter().for_each(|(id, it)| builder.add_node(*id, it).unwrap());
        self.edges.iter().for_each(|(id, it)| builder.add_edge(*id, it).unwrap());
        builder.finish().unwrap().into()
    }
}

impl Runner {
    pub(crate) fn new(memory: usize) -> Self {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_stack_size(256 << 20).build();
        let environment = RuntimeEnvBuilder::new().with_memory_limit(memory, 1.0).build_arc();
        let config = SessionConfig::new().with_sort_spill_reservation_bytes(memory / 8);
        let context =
            TaskContext::default().with_runtime(environment.unwrap()).with_session_config(config);
        Self { runtime: runtime.unwrap(), context: Arc::new(context) }
    }

    /// Runs a query. One that only reads runs on the adjacency index.
    pub(crate) fn run(
        &self,
        graph: &mut MemoryGraph,
        text: &str,
        environment: &Environment,
    ) -> Result<Rows, Failure> {
        let rejected = |error| Failure::new(&error, "compile time");
        let query = Query::parse(text).map_err(rejected)?;
        let plan = Plan::new(&query, environment).map_err(rejected)?;
        let store: Box<dyn Store> = if query.is_write() {
            Box::new(graph.clone())
        } else {
            Box::new(graph.overlay(&self.context))
        };
        let columns: Vec<_> = plan.columns().iter().map(|it| it.0.to_string()).collect();
        let execution = Execution::new(plan, store);
        let batches = self.runtime.block_on(async {
            let batches: Vec<_> =
                execution.start(Arc::clone(&self.context)).await?.try_collect().await?;
            let changed = execution
                .finish(|store, _| (store as &mut dyn Any).downcast_mut().map(std::mem::take));
            changed.await.into_iter().for_each(|changed| *graph = changed);
            Ok::<Vec<RecordBatch>, DataFusionError>(batches)
        });
        let batches = batches.map_err(|error| match Error::within(&error) {
            Some(error) => Failure::new(error, "runtime"),
            None => Failure::new(&error.into(), "runtime"),
        })?;
        let rows = batches.iter().filter(|_| !columns.is_empty()).flat_map(|batch| {
            (0..batch.num_rows())
                .map(|row| batch.columns().iter().map(|it| cell(it, row)).collect())
        });
        Ok(Rows { rows: rows.collect(), columns })
    }

    /// Runs a query without parameters, and returns its rows.
    pub(crate) fn rows(&self, graph: &mut MemoryGraph, text: &str) -> Json {
        let result = self.run(graph, text, &Environment::default());
        result.unwrap_or_else(|failure| panic!("{text}: {failure:?}")).rows.into()
    }
}

impl Failure {
    fn new(error: &Error, phase: &'static str) -> Self {
        Self { class: error.class(), detail: error.detail(), phase, message: error.to_string() }
    }
}

fn cell(column: &ArrayRef, row: usize) -> Json {
    match ScalarValue::try_from_array(column, row).unwrap() {
        _ if column.is_null(row) => Json::Null,
        ScalarValue::Float64(Some(number)) if number.is_finite() => number.into(),
        ScalarValue::Float64(number) => Value::from(number).to_text().into(),
        ScalarValue::Utf8(text) => text.into(),
        other => serde_json::from_str(&other.to_string()).unwrap(),
    }
}
