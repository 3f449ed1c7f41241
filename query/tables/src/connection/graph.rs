//! Runs the statements for graphs, and attaches the results of Cypher queries to the SQL around them.

use pyralog_values::time::Zone;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::TableReference;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::physical_plan::streaming::PartitionStream as _;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{FunctionArg, SetExpr, Statement as Sql};
use futures_util::TryStreamExt as _;
use pyralog_client::{Permission, Rights};
use pyralog_engine::bridge::run_blocking;
use pyralog_engine::moment::{self, Moment};
use pyralog_engine::session::{Description, Session, Sink as _};
use pyralog_graph::{Budget, Environment, Execution, Plan, Store};
use pyralog_sql::syntax::CYPHER_STATEMENT;

use super::attach::query_statement;
use super::attempts::Attempts;
use super::compound::Collected;
use super::{Connection, View};
use crate::access::Access;
use crate::catalog::{Catalog, Privilege};
use crate::ddl::Ddl;
use crate::dialect::{checked, parse_query};
use crate::error::{Result, fail, too_large, unsupported};
use crate::execution::Outcome;
use crate::expression::Planner;
use crate::graph::cache::shared_tables;
use crate::graph::call::{Arguments, CypherCall, CypherRows};
use crate::graph::mapped::{ElementRows, MappedGraph};
use crate::graph::native::NativeGraph;
use crate::graph::schema::{self, GraphTables, table_names};
use crate::graph::syntax::GraphCommand;
use crate::graph::{Graph, failure, join, missing_graph};
use crate::limits::TABLES_MAX;
use crate::storage::Isolation;

impl Connection {
    pub(super) async fn graph_command(
        &self,
        session: &mut Session,
        command: &GraphCommand,
        rights: &Rights,
    ) -> Result<Outcome> {
        let (mut graph, mut tables) = (command.graph.clone(), Vec::new());
        if !graph.is_native() {
            Box::pin(self.complete(session, &mut graph, command)).await?;
        } else if !command.is_drop {
            tables.extend(table_names(&graph.name));
        }
        let (planner, state) =
            (self.databases.planner(session.environment())?, &mut *self.state.lock().await);
        if !command.is_drop {
            self.prepare_creation(session, state, &tables).await?;
        }
        let mut attempts = Attempts::new(self, state);
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let result = view.database.require(rights, Permission::Manage);
            let result =
                result.and_then(|()| run_blocking(|| view.define_graph(command, &graph, &planner)));
            if let Some(tag) = attempts.end(view, result).await? {
                return Ok(Outcome::done(tag));
            }
        }
    }

    /// Adds the primary keys to the definition of a mapped graph, and checks it against its tables.
    async fn complete(
        &self,
        session: &mut Session,
        graph: &mut Graph,
        command: &GraphCommand,
    ) -> Result<()> {
        let catalog = self.catalog(&session.rights().await?).await?.1;
        for vertex in graph.vertices.iter_mut().filter(|it| it.key.is_empty()) {
            let table = catalog.tables.get(&vertex.element.table);
            let key = table.and_then(|table| {
                table.primary().slots.iter().map(|it| table.columns[*it].name.clone()).collect()
            });
            vertex.key = key.ok_or_else(|| {
                fail(
                    "42P16",
                    format!("`{}` is not a table with a primary key", vertex.element.table),
                )
                .hint("add KEY (column)")
            })?;
        }
        if graph
            .edges
            .iter()
            .flat_map(|it| &it.ends)
            .any(|it| it.columns.len() != graph.vertices[it.vertex].key.len())
            || command
                .references
                .iter()
                .any(|(vertex, columns)| graph.vertices[*vertex].key != *columns)
        {
            return Err(fail("42830", "an edge must refer to the key of its vertex table"));
        }
        for query in graph.queries(&catalog, None) {
            self.describe(session, &query_statement(&*parse_query(&query)?)).await?;
        }
        Ok(())
    }

    fn arguments<'a>(session: &'a Session, planner: &'a Planner, view: &View) -> Arguments<'a> {
        Arguments { planner, placeholders: session.parameters(), time_us: view.transaction.time_us }
    }

    /// Rewrites the graph patterns and calls of a statement, and returns a table for each call.
    pub(super) async fn graph_tables(
        &self,
        session: &mut Session,
        statement: &mut EngineStatement,
        view: &View,
    ) -> Result<Vec<(TableReference, StreamingTable)>> {
        let planner = self.databases.planner(session.environment())?;
        join::rewrite(statement, &view.transaction)?;
        Self::arguments(session, &planner, view).name_calls(statement)?;
        let (mut calls, catalog) = (Vec::new(), &view.transaction.catalog);
        for reference in session.referenced(statement) {
            let Some(call) = CypherCall::of(&reference) else { continue };
            let (name, moment) = moment::split(&call.graph);
            let graph = view.transaction.graph(name)?;
            let texts = if graph.is_native() { Vec::new() } else { graph.queries(catalog, moment) };
            let loads = texts.iter().map(|it| Ok(query_statement(&*parse_query(it)?)));
            calls.push((reference, loads.collect::<Result<Vec<_>>>()?, call));
        }
        let mut loads: Vec<_> = calls.iter_mut().flat_map(|it| &mut it.1).collect();
        if !loads.is_empty() {
            // A definition is read again later, in another snapshot.
            let is_definition = matches!(&*statement, EngineStatement::Statement(it) if matches!(**it, Sql::CreateView(_) | Sql::Prepare { .. }));
            loads.extend((!is_definition).then_some(statement));
            let is_table = |name: &str| name.starts_with('$') || catalog.find(name).is_some();
            session.share_snapshot(&mut loads, &is_table).await?;
        }
        let mut tables = Vec::new();
        for (reference, loads, call) in calls {
            let rows = Box::pin(self.read_graph(session, (&call, &loads), view)).await?;
            tables.push((
                reference,
                StreamingTable::try_new(Arc::clone(rows.schema()), vec![Arc::new(rows)])?,
            ));
        }
        Ok(tables)
    }

    /// Prepares a call. For a mapped graph, `loads` has the queries for its tables.
    async fn read_graph(
        &self,
        session: &mut Session,
        (call, loads): (&CypherCall, &[EngineStatement]),
        view: &View,
    ) -> Result<CypherRows> {
        let ((query, mut environment), settings) =
            (call.prepare(view.transaction.time_us)?, session.environment());
        if query.is_write() {
            let failure = fail("25006", "a table function cannot change a graph");
            return Err(failure.hint("use the statement CYPHER graph $$ … $$"));
        }
        let (name, moment) = moment::split(&call.graph);
        let (graph, rights) = (view.transaction.graph(name)?, session.rights().await?);
        let memory = MemoryConsumer::new("property graph")
            .register(&session.context().runtime_env().memory_pool);
        let store: Box<dyn Store> = match moment {
            None if let Some(store) =
                view.ready_graph(&graph, (&rights, settings.zone), &mut environment)? =>
            {
                store
            }
            Some(moment) if graph.is_native() => {
                Box::new(view.earlier_graph(name, &session.moment(moment).await?, &rights).await?)
            }
            _ => {
                let mapped = self.load_graph(session, &graph, loads, view).await?;
                memory.try_grow(mapped.bytes())?;
                if moment.is_none() && shared_tables(&graph, &view.transaction).is_some() {
                    view.database.images.keep(mapped.clone(), settings.zone, &view.transaction);
                }
                environment.property_types = BTreeMap::clone(&mapped.property_types);
                Box::new(mapped)
            }
        };
        let plan = Plan::new(&query, &environment).map_err(failure)?;
        let mut rows = call.rows(Execution::new(plan, store), settings)?;
        rows.memory = Some(Arc::new(memory));
        Ok(rows)
    }

    async fn load_graph(
        &self,
        session: &mut Session,
        graph: &Arc<Graph>,
        loads: &[EngineStatement],
        view: &View,
    ) -> Result<MappedGraph> {
        let mut tables = Vec::new();
        for load in loads {
            let mut rows = Box::pin(self.load_elements(session, graph, load, view)).await?;
            if let columns @ [_, ..] = &rows.json_columns()[..] {
                let load = with_columns(load.clone(), columns)?;
                drop(rows);
                rows = Box::pin(self.load_elements(session, graph, &load, view)).await?;
            }
            tables.push(rows);
        }
        run_blocking(|| {
            graph.load(tables, &Budget::new(&session.context().runtime_env().memory_pool))
        })
    }

    async fn load_elements(
        &self,
        session: &mut Session,
        graph: &Graph,
        load: &EngineStatement,
        view: &View,
    ) -> Result<ElementRows> {
        let attached = Box::pin(self.attach(session, load, view, None)).await?;
        let mut rows = ElementRows::new(&session.context().runtime_env().memory_pool);
        session.run(&attached.statement, &mut rows).await.map_err(|failure| {
            let Some(name) = failure.message().strip_prefix("there is no log ") else {
                return failure;
            };
            let text = format!(
                "the graph `{}` needs {name}, but there is no such table or log",
                graph.name
            );
            fail("42P01", text)
        })?;
        Ok(rows)
    }

    /// Plans the statement `CYPHER` with a query that changes a graph.
    async fn plan_cypher(
        &self,
        session: &mut Session,
        arguments: &[FunctionArg],
        view: &View,
    ) -> Result<(CypherCall, Plan, GraphTables)> {
        let planner = self.databases.planner(session.environment())?;
        let call =
            Self::arguments(session, &planner, view).evaluate(CYPHER_STATEMENT, arguments)?;
        let (name, moment) = moment::split(&call.graph);
        if !view.transaction.graph(name)?.is_native() {
            return Err(unsupported("changing a property graph with Cypher")
                .hint("change its tables with SQL"));
        } else if moment.is_some() {
            return Err(fail("25006", "an earlier state of a graph cannot be changed"));
        }
        let tables = view.graph_tables(name, &session.rights().await?)?;
        let (query, environment) = call.prepare(view.transaction.time_us)?;
        Ok((call, Plan::new(&query, &environment).map_err(failure)?, tables))
    }

    pub(super) async fn describe_cypher(
        &self,
        session: &mut Session,
        arguments: &[FunctionArg],
        view: &View,
    ) -> Result<Description> {
        let (call, plan, _) = self.plan_cypher(session, arguments, view).await?;
        Ok(Description::new(call.columns(&plan, session.environment())?.0))
    }

    /// Runs the statement `CYPHER` with a query that changes a graph. Without `RETURN`, its count is that of the changes.
    pub(super) async fn change_graph(
        &self,
        session: &mut Session,
        arguments: &[FunctionArg],
        view: &mut View,
    ) -> Result<Outcome> {
        let (call, plan, tables) = self.plan_cypher(session, arguments, view).await?;
        let (rights, settings) = (session.rights().await?, session.environment());
        let store =
            NativeGraph::writer(view.clone(), tables, rights, self.databases.planner(settings)?);
        // Without the other reference to its changes, the statement need not copy them.
        view.transaction.release();
        let rows = call.rows(Execution::new(plan, Box::new(store)), settings)?;
        let (mut batches, mut result) =
            (rows.start(session.context().task_ctx()), Collected::default());
        while let Some(batch) = batches.try_next().await? {
            result.write(&batch)?;
        }
        let schema = Arc::clone(rows.schema());
        let changes = rows.execution.finish(|store, changes| {
            let graph = (store as &mut dyn Any)
                .downcast_mut::<NativeGraph>()
                .expect("it is the store from above");
            std::mem::swap(view, &mut graph.view);
            changes
        });
        let changes = changes.await;
        if schema.fields().is_empty() {
            return Ok(Outcome { command: "CYPHER", count: Some(changes), rows: None });
        }
        let count = result.batches.iter().map(|it| it.num_rows() as u64).sum();
        Ok(Outcome { command: "SELECT", count: Some(count), rows: Some((schema, result.batches)) })
    }
}

/// Adds items to the select list of a query.
fn with_columns(mut statement: EngineStatement, columns: &[String]) -> Result<EngineStatement> {
    let added = parse_query(&format!("SELECT {}", columns.join(", ")))?;
    if let EngineStatement::Statement(sql) = &mut statement
        && let Sql::Query(query) = &mut **sql
        && let (SetExpr::Select(select), SetExpr::Select(added)) = (&mut *query.body, *added.body)
    {
        select.projection.extend(added.projection);
    }
    Ok(statement)
}

/// Returns the SQL for a statement of Cypher that creates or drops an index, or `None` for any other statement.
pub(super) fn index_statement(sql: &Sql) -> Result<Option<EngineStatement>> {
    let Some((graph, query)) = crate::graph::call::change_in(sql) else { return Ok(None) };
    query.index_command().map(|command| schema::index_statement(&graph, command)).transpose()
}

impl View {
    fn define_graph(
        &mut self,
        command: &GraphCommand,
        graph: &Graph,
        planner: &Planner,
    ) -> Result<&'static str> {
        let mut ddl = Ddl::new(&mut self.transaction, &self.database.storage, planner)?;
        let execute = |ddl: &mut Ddl<'_>, statements: Vec<EngineStatement>| {
            statements.iter().try_for_each(|statement| match statement {
                EngineStatement::Statement(sql) => ddl.execute(sql).map(drop),
                _ => unreachable!("they are standard statements"),
            })
        };
        let (name, Catalog { graphs, .. }) = (&graph.name, &*Arc::clone(&ddl.transaction.catalog));
        match (graphs.get(name), command.is_drop) {
            (Some(old), true) => {
                ddl.transaction.remove_graph(name)?;
                execute(
                    &mut ddl,
                    if old.is_native() { schema::removal(name)? } else { Vec::new() },
                )?;
            }
            (None, false) if graphs.len() >= TABLES_MAX => {
                return Err(too_large(format!("a database can have {TABLES_MAX} graphs")));
            }
            (None, false) => {
                checked(name.clone())?;
                execute(
                    &mut ddl,
                    if graph.is_native() { schema::creation(name)? } else { Vec::new() },
                )?;
                ddl.transaction.save_graph(graph.clone())?;
            }
            _ if command.is_conditional => {}
            (None, true) => return Err(missing_graph(name)),
            (Some(_), false) => {
                return Err(fail("42P07", format!("the graph `{name}` already exists")));
            }
        }
        Ok(if command.is_drop { "DROP GRAPH" } else { "CREATE GRAPH" })
    }

    /// Returns the tables of a native graph, if the user may read them.
    fn graph_tables(&self, graph: &str, rights: &Rights) -> Result<GraphTables> {
        let [nodes, edges] = table_names(graph).map(|name| {
            let table = self.transaction.table(&name)?;
            self.database.authorize(rights, &table, &[Privilege::Select]).map(|()| table)
        });
        GraphTables::new(nodes?, edges?)
    }

    /// Opens a graph for reading, unless it is a mapped graph that must be loaded first. Adds the types of its properties.
    pub(super) fn ready_graph(
        &self,
        graph: &Graph,
        (rights, time_zone): (&Rights, Zone),
        environment: &mut Environment,
    ) -> Result<Option<Box<dyn Store>>> {
        let Self { database, transaction } = self;
        if graph.is_native() {
            let tables = self.graph_tables(&graph.name, rights)?;
            return Ok(Some(Box::new(NativeGraph::reader(self.clone(), None, tables)?)));
        }
        let Some(tables) = shared_tables(graph, transaction) else { return Ok(None) };
        for table in &tables {
            database.authorize(rights, table, &[Privilege::Select])?;
            if transaction.isolation == Isolation::Serializable {
                Access::all(table).guard(transaction);
            }
        }
        Ok(database.images.mapped((&graph.name, time_zone), &tables, transaction).map(|mapped| {
            environment.property_types = BTreeMap::clone(&mapped.property_types);
            Box::new(mapped) as _
        }))
    }

    async fn earlier_graph(
        &self,
        graph: &str,
        moment: &Moment,
        rights: &Rights,
    ) -> Result<NativeGraph> {
        let [nodes, edges] = table_names(graph);
        let nodes =
            self.earlier(&nodes, moment, rights).await?.ok_or_else(|| missing_graph(graph))?;
        let edges =
            self.earlier(&edges, moment, rights).await?.ok_or_else(|| missing_graph(graph))?;
        let view = Self { database: Arc::clone(&self.database), transaction: nodes.0 };
        NativeGraph::reader(view, Some(edges.0), GraphTables::new(nodes.1, edges.1)?)
    }
}
