//! Materialized views: aggregates of logs that are precomputed for all but the newest records.
//!
//! A view consists of its definition and of *states*: [derived files](crate::derived) with the partial aggregates of
//! spans of offsets. A query of the view computes the missing states, and combines all states with the records that no
//! state covers. Its result therefore always equals that of the defining query.

pub(crate) mod definitions;
pub(crate) mod migration;
mod plan;
mod stored;

use crate::session::{Names, Request, Session, parse_query, query_of, reference};
use datafusion::arrow::datatypes::Schema;
use datafusion::datasource::provider_as_source;
use migration::MARK;
use pyralog_sql::syntax::{dotted, referenced_tables};
use pyralog_sql::{Binder, NOW, Options, Relation, Table};
use std::collections::BTreeSet;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use async_trait::async_trait;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session as Catalog, TableProvider};
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Result as Planned, TableReference};
use datafusion::logical_expr::{Expr, LogicalPlan, TableType, Volatility};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    CreateView, Ident, ObjectName, ObjectType, Statement as SqlStatement,
};
use pyralog_client::{Client, ClientError, ErrorCode, is_internal};

use crate::catalog::Change;
use crate::declared::declared;
use crate::derived::remove_folders;
use crate::failure::{Failure, refused};
use crate::found::{ResolvedTable, Tables};
use crate::log::Log;
use crate::moment;
use definitions::Definition;
use plan::{MaterializedPlan, has_states};

/// The name of the directory with the view states of all clusters.
pub(crate) const FOLDER: &str = "views";

/// The version of the meaning of queries and of the states of their aggregates. States of another version are computed again.
const STATE_VERSION: u32 = 2;

/// The purpose for which a view is planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// Check that the view can be materialized.
    Define,
    /// Read the view in a query.
    Query,
    /// Compute all missing states.
    Refresh,
}

/// A materialized view or declared table that a statement refers to.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) definition: Definition,
    goal: Goal,
    /// The directory of the view's states, relative to the root of derived files.
    folder: String,
}

/// Quotes each part of a dotted name.
pub(crate) fn quoted(name: &str) -> String {
    let parts = name.split('.').map(|part| Ident::with_quote('"', part).to_string());
    parts.collect::<Vec<_>>().join(".")
}

/// Returns the prefix of the directory names that belong to the client's cluster.
pub(crate) fn prefix(client: &Client) -> String {
    format!("{:x}-", client.server().cluster)
}

impl Session {
    async fn view(&mut self, definition: Definition, goal: Goal) -> Result<View, Failure> {
        let name = prefix(self.client().await.map_err(refused)?) + &definition.name.to_lowercase();
        Ok(View { definition, goal, folder: format!("{FOLDER}/{name}") })
    }

    /// Removes the states of the views whose directory names are obsolete.
    fn remove_states(&self, is_obsolete: impl Fn(&str) -> bool) {
        for root in self.cache.roots(self.settings().cache.as_deref()) {
            remove_folders(&root.path.join(FOLDER), &is_obsolete);
        }
    }

    /// Returns the names of all logs, views and declared tables.
    ///
    /// # Errors
    /// Fails if the server is unavailable.
    #[boxed(?Send)]
    pub async fn tables(&mut self) -> Result<Vec<String>, Failure> {
        let logs = self.client().await.map_err(refused)?.list_logs("").await.map_err(refused)?;
        let logs = logs
            .into_iter()
            .map(|log| log.name)
            .filter(|name| !is_internal(name) && !name.starts_with("_db."));
        let views = self.definitions().await?.into_iter();
        let newest = views.filter(|(key, _)| !key.contains('@'));
        let views = newest.map(|(_, definition)| definition.name);
        Ok(logs.chain(views).chain(self.views.names().map(str::to_owned)).collect())
    }

    /// Returns the names of the materialized views and declared tables that the account may see.
    ///
    /// # Errors
    /// Fails if the server is unavailable.
    pub async fn stored_table_names(&mut self) -> Result<Vec<String>, Failure> {
        Ok(self.definitions().await?.into_values().map(|definition| definition.name).collect())
    }

    /// Returns a view and the logs that it reads. The name is case-insensitive, and may include an `AS OF` clause.
    pub(crate) async fn find_view(
        &mut self,
        name: &str,
    ) -> Result<Option<(View, Tables)>, Failure> {
        let (name, moment) = moment::split(name);
        let Some(mut definition) = self.definitions().await?.remove(&name.to_lowercase()) else {
            return Ok(None);
        };
        if let Some(moment) = moment {
            definition = definition.at(moment);
        }
        let tables = self.existing_tables(&definition).await?;
        Ok(Some((self.view(definition, Goal::Query).await?, tables)))
    }

    /// Resolves the logs that a view reads. A view cannot read other kinds of tables.
    async fn view_tables(&mut self, definition: &Definition) -> Result<Tables, Failure> {
        let mut tables = Tables::new();
        for name in definition.tables() {
            let (log, moment) = moment::split(&name);
            tables.extend(
                self.find_log(log, moment).await?.map(|log| (TableReference::bare(&*name), log)),
            );
        }
        Ok(tables)
    }

    /// Works like [`Self::view_tables`], but fails if a log is missing.
    async fn existing_tables(&mut self, definition: &Definition) -> Result<Tables, Failure> {
        let tables = self.view_tables(definition).await?;
        match definition
            .tables()
            .into_iter()
            .find(|it| !tables.contains_key(&TableReference::bare(&**it)))
        {
            Some(name) => {
                let log = moment::split(&name).0;
                self.require(pyralog_client::Permission::Read, log).await?;
                Err(self.no_log(log).await)
            }
            None => Ok(tables),
        }
    }

    /// Returns the relation of a view whose logs have their schemas. If the request may write, computes the missing states first.
    #[boxed(?Send)]
    pub(crate) async fn view_relation(
        &self,
        View { definition, goal, folder }: &View,
        tables: &Tables,
        request: &Request<'_>,
    ) -> Result<Relation, Failure> {
        let (mut environment, declared) =
            (request.options.environment, definition.fields.as_deref());
        // Without a time, a query that reads the clock has a placeholder.
        environment.now_us = environment.now_us.filter(|_| declared.is_some());
        let bound = {
            let names = Names::stored(self, tables, declared.unwrap_or_default());
            let query = query_of(&definition.query).expect("a definition has a query");
            let bound =
                Binder::new(&names, Options { environment, parameters: Vec::new() }).query(query);
            // The place would refer to the definition, not to the user's statement.
            definition.respelled(bound.map_err(|error| Failure::from(error).at(None))?)
        };
        if declared.is_some() {
            return Ok(Relation::Plan(bound));
        }
        let query = bound.named_plan()?;
        if let Some(part) = volatile_part(&query)?.filter(|_| *goal == Goal::Define) {
            let failure = Failure::usage(format!("{part}, so the view cannot be materialized"));
            return Err(failure
                .hint("move the condition to the queries that read the view, or use CREATE VIEW"));
        }
        let fields = query
            .schema()
            .fields()
            .iter()
            .zip(&bound.columns)
            .map(|(field, it)| it.1.field(field.name()));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let relation = |plan| {
            let table = Table::new(
                &definition.name,
                provider_as_source(Arc::new(ViewResult { plan, schema })),
            );
            Relation::Table(Table { has_foreign_names: true, ..table })
        };
        // With a single stream, each aggregate has one phase, directly above its input.
        let (plan, context) = Box::pin(self.physical(query, true)).await?;
        if *goal == Goal::Define {
            if !has_states(&plan) {
                let text = "a materialized view must aggregate the records of a log before any join or output";
                return Err(Failure::usage(text).hint(
                    "use CREATE VIEW, which supports any query but reads the log each time",
                ));
            }
            return Ok(relation(plan));
        }
        // Days and timestamps without an offset depend on the time zone.
        let meaning = format!("{STATE_VERSION} {} {}", self.time_zone(), definition.text);
        let place = (folder.as_str(), meaning.as_str());
        let mut materialized = MaterializedPlan::find(plan, place, self.settings().threads)?;
        if !definition.is_past {
            materialized.forget();
        }
        if request.may_write {
            materialized.make(&context, *goal == Goal::Refresh).await?;
        }
        Ok(relation(materialized.plan()?))
    }

    /// Plans a view without returning rows, to validate its definition or to compute its states.
    async fn plan_view(&mut self, view: View, mut tables: Tables) -> Result<(), Failure> {
        // No table of the session can hide this name.
        let query = parse_query("SELECT * FROM \"$view\"")?;
        tables.insert(TableReference::bare("$view"), ResolvedTable::View(view));
        self.bind_on(&Request::new(&query, self.options()), &mut tables).await.map(drop)
    }

    /// Checks that a declared table can be queried.
    pub(crate) async fn check_table(&mut self, definition: Definition) -> Result<(), Failure> {
        let tables = self.existing_tables(&definition).await?;
        let view = self.view(definition, Goal::Query).await?;
        self.plan_view(view, tables).await
    }

    /// Computes the missing states of a view. Returns `false` if the view does not exist.
    pub(crate) async fn refresh(&mut self, name: &str) -> Result<bool, Failure> {
        let Some((view, tables)) = self.find_view(name).await? else { return Ok(false) };
        self.plan_view(View { goal: Goal::Refresh, ..view }, tables).await?;
        Ok(true)
    }

    /// Refreshes all views, and removes the states of dropped views and deleted logs.
    ///
    /// # Errors
    /// Fails if the server is unavailable.
    #[boxed(?Send)]
    pub async fn refresh_all(&mut self) -> Result<(), Failure> {
        if self.settings().cache.is_none() {
            return Ok(());
        }
        let definitions = self.definitions().await?;
        let prefix = prefix(self.client().await.map_err(refused)?);
        let mut alive = BTreeSet::new();
        for (name, definition) in definitions {
            if definition.fields.is_some() {
                continue;
            }
            let tables = self.view_tables(&definition).await?;
            if !tables.is_empty() {
                alive.insert(format!("{prefix}{name}"));
                // Errors are reported when a user queries the view.
                let view = self.view(definition, Goal::Refresh).await?;
                self.plan_view(view, tables).await.ok();
            }
        }
        self.remove_states(|name| name.starts_with(&prefix) && !alive.contains(name));
        Ok(())
    }

    /// Executes a statement that creates or drops materialized views or declared tables. Returns `false` for any other
    /// statement.
    pub(crate) async fn change_views(&mut self, statement: &Statement) -> Result<bool, Failure> {
        if let Some(table) = declared(statement) {
            return self.declare(table).await.map(|()| true);
        }
        let Statement::Statement(statement) = statement else { return Ok(false) };
        match &**statement {
            SqlStatement::Drop { object_type: ObjectType::Table, if_exists, names, .. }
                if names.iter().all(|name| !self.is_temporary(name)) =>
            {
                self.drop_views(names, *if_exists).await?;
            }
            SqlStatement::CreateView(view) if view.materialized => self.define(view).await?,
            SqlStatement::Drop {
                object_type: ObjectType::View | ObjectType::MaterializedView,
                if_exists,
                names,
                ..
            } => self.drop_views(names, *if_exists).await?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Fails if a log with this name exists.
    pub(crate) async fn check_no_log_named(&mut self, name: &str) -> Result<(), Failure> {
        match self.client().await.map_err(refused)?.metadata(name).await {
            Ok(_) => Err(Failure::usage(format!("log `{name}` already exists"))),
            Err(ClientError::UnknownLog { .. }) => Ok(()),
            // The account may not see such a log. For accounts that can see it, the log takes precedence over the view.
            Err(error) if error.code() == Some(ErrorCode::Denied) => Ok(()),
            Err(error) => Err(refused(error)),
        }
    }

    async fn define(&mut self, view: &CreateView) -> Result<(), Failure> {
        let name = dotted(&view.name);
        // Any additional clause makes the formatted statement differ. Materialized views support none of them.
        let columns: Vec<String> = view.columns.iter().map(ToString::to_string).collect();
        let columns = columns.join(", ");
        let listed = if columns.is_empty() { columns.clone() } else { format!(" ({columns})") };
        let or_replace = if view.or_replace { "OR REPLACE " } else { "" };
        let if_not_exists = if view.if_not_exists { "IF NOT EXISTS " } else { "" };
        let (written, query) = (&view.name, &view.query);
        let expected = format!(
            "CREATE {or_replace}MATERIALIZED VIEW {if_not_exists}{written}{listed} AS {query}"
        );
        if view.to_string() != expected {
            return Err(Failure::usage(
                "CREATE MATERIALIZED VIEW supports only a name, a column list and a query",
            )
            .hint("CREATE MATERIALIZED VIEW name AS SELECT …"));
        }
        self.check_no_log_named(&name).await?;
        let definitions = self.definitions().await?;
        if !view.or_replace && definitions.contains_key(&name.to_lowercase()) {
            if view.if_not_exists {
                return Ok(());
            }
            return Err(Failure::usage(format!("view `{name}` already exists"))
                .hint("use CREATE OR REPLACE MATERIALIZED VIEW to replace it"));
        }
        let quoted = quoted(&name);
        let query = self.views.inlined(query);
        let query = if columns.is_empty() {
            query
        } else {
            format!("SELECT * FROM ({query}) AS \"view\" ({columns})")
        };
        let sql = format!("{MARK}CREATE MATERIALIZED VIEW {quoted} AS {query}");
        let Some(definition) = Definition::of(&sql) else {
            return Err(Failure::usage("this query cannot be stored as a view definition")
                .hint("use CREATE VIEW"));
        };
        let named = definition.tables();
        if let Some(name) = referenced_tables(&definition.query)
            .iter()
            .find(|it| self.views.relation(it).is_some() || self.has_table(&reference(it)))
        {
            let failure = Failure::usage(format!(
                "a materialized view can read only logs, but `{name}` is a view or a table"
            ));
            return Err(failure.hint("read the log directly, or use CREATE VIEW"));
        }
        if named.iter().any(|name| definitions.contains_key(&name.to_lowercase())) {
            return Err(Failure::usage(
                "a materialized view cannot read another materialized view or a declared table",
            )
            .hint("read the log directly, or use CREATE VIEW"));
        }
        let tables = self.existing_tables(&definition).await?;
        for found in tables.values() {
            if let ResolvedTable::Log(Log { name, has_stable_offsets: false, .. }, _) = found {
                let text = format!(
                    "the view cannot be materialized, because the records of `{name}` may change"
                );
                return Err(Failure::usage(text)
                    .hint("use CREATE VIEW for logs that are in memory or not synced"));
            }
        }
        let view = self.view(definition, Goal::Define).await?;
        self.plan_view(view, tables).await?;
        let client = self.client().await.map_err(refused)?;
        definitions::write(client, |_| vec![Change::Definition(name.clone(), Some(&*sql))])
            .await
            .map_err(refused)
    }

    async fn drop_views(&mut self, names: &[ObjectName], if_exists: bool) -> Result<(), Failure> {
        let definitions = self.definitions().await?;
        let client = &self.client().await.map_err(refused)?.clone();
        let names: Vec<String> = names.iter().map(dotted).collect();
        let missing = names.iter().find(|name| !definitions.contains_key(&name.to_lowercase()));
        if let Some(name) = missing.filter(|_| !if_exists) {
            return Err(Failure::usage(format!("there is no view or table `{name}`")));
        }
        let names = names.iter().map(|name| name.to_lowercase());
        let all = names.flat_map(|name| {
            let is_version = format!("{name}@");
            definitions.keys().filter(move |key| **key == name || key.starts_with(&is_version))
        });
        for name in all {
            definitions::write(client, |_| vec![Change::Definition(name.clone(), None)])
                .await
                .map_err(refused)?;
            self.remove_states(|folder| folder == prefix(client) + name);
        }
        Ok(())
    }
}

/// Describes a part of a query whose value can change between runs, if there is one.
fn volatile_part(query: &LogicalPlan) -> Planned<Option<String>> {
    let mut found = None;
    query.apply_with_subqueries(|plan| {
        plan.apply_expressions(|expr| {
            expr.apply(|expr| {
                match expr {
                    Expr::ScalarFunction(call)
                        if call.func.signature().volatility != Volatility::Immutable =>
                    {
                        found = Some(format!(
                            "`{}` returns a different value on each run",
                            call.func.name()
                        ));
                    }
                    Expr::Placeholder(it) if it.id == NOW => {
                        found = Some("`now` returns a different value on each run".into());
                    }
                    Expr::Placeholder(_) => found = Some("the query has a parameter".into()),
                    Expr::ScalarSubquery(_) => {
                        found = Some("a subquery may return a different result on each run".into());
                    }
                    _ => return Ok(TreeNodeRecursion::Continue),
                }
                Ok(TreeNodeRecursion::Stop)
            })
        })
    })?;
    Ok(found)
}

/// A table that returns the result of a view's physical plan.
#[derive(Debug)]
pub(crate) struct ViewResult {
    plan: Arc<dyn ExecutionPlan>,
    schema: SchemaRef,
}

#[async_trait]
impl TableProvider for ViewResult {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    async fn scan(
        &self,
        _: &dyn Catalog,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Planned<Arc<dyn ExecutionPlan>> {
        // A statement may scan the view twice.
        let plan = reset_plan_states(Arc::clone(&self.plan))?;
        let Some(indexes) = projection else { return Ok(plan) };
        let schema = self.schema();
        let columns = indexes.iter().map(|index| {
            let alias = schema.field(*index).name().clone();
            ProjectionExpr { expr: Arc::new(Column::new(&alias, *index)), alias }
        });
        let columns: Vec<ProjectionExpr> = columns.collect();
        Ok(Arc::new(ProjectionExec::try_new(columns, plan)?))
    }
}
