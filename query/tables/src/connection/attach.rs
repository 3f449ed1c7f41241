//! Makes the tables, views and functions of a database available to the engine for the duration of one statement.

use datafusion::arrow::datatypes::Schema;
use datafusion::datasource::empty::EmptyTable;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::datasource::provider_as_source;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{Query, SetExpr, Statement as Sql, TableFactor};
use pyralog_client::Rights;
use pyralog_engine::moment;
use pyralog_engine::session::{Definition, Definitions, Host, Session, reference};
use pyralog_sql::Relation;
use pyralog_sql::functions::Functions;
use pyralog_sql::syntax::{KEYSPACE_SCHEMA, referenced_tables, visit};

use super::{Connection, View};
use crate::catalog::{Model, Privilege, Table};
use crate::change::TARGET;
use crate::dialect::{called_functions, has_tables, parse_query, quoted};
use crate::error::{Result, fail, unsupported};
use crate::model_function::{Call, name_calls};
use crate::provider::{KEY_COLUMN, TableScan};
use crate::rdf::function::{is_rdf_call, rewrite_dump};
use crate::space::{self, SpaceScan};
use crate::view::{SOURCE_SCHEMA, StoredView};
use crate::{functions, sequence, temporary};

/// The additions to a session, which are removed when this value is dropped.
pub(super) struct Attached {
    host: Host,
    names: Vec<TableReference>,
    functions: Vec<Arc<Functions>>,
    /// The definitions of the tables of the database that the statement reads.
    pub(super) definitions: Definitions,
    /// The statement as the engine must run it.
    pub(super) statement: EngineStatement,
}

impl Attached {
    pub(super) fn new(session: &Session, statement: &EngineStatement) -> Self {
        let (names, functions, definitions) = Default::default();
        Self { host: session.host(), names, functions, definitions, statement: statement.clone() }
    }

    /// Returns a value that has no statement to run.
    pub(super) fn empty(session: &Session) -> Self {
        Self::new(session, &EngineStatement::Statement(Box::new(Sql::UnlockTables)))
    }

    /// Returns the statement, which is a query.
    pub(super) fn query(&self) -> Result<&Query> {
        query_of(&self.statement)
    }

    pub(super) fn add_functions(&mut self, functions: Functions) {
        self.host.add_functions(Arc::clone(self.functions.push_mut(Arc::new(functions))));
    }

    pub(super) fn add(&mut self, name: TableReference, relation: Relation) {
        self.host.add_relation(name.clone(), relation);
        self.names.push(name);
    }

    /// Adds rows whose column names come from outside SQL, so that they match in any letter case.
    fn add_foreign(&mut self, name: TableReference, rows: impl TableProvider) {
        let table = pyralog_sql::Table::new(name.table(), provider_as_source(Arc::new(rows)));
        self.add(name, Relation::Table(pyralog_sql::Table { has_foreign_names: true, ..table }));
    }

    /// Adds the Redis spaces that the statement reads, once the tables of the database are attached, and the other functions.
    pub(super) async fn finish(mut self, session: &mut Session) -> Result<Self> {
        let time_zone = session.time_zone();
        session.views_mut().check(&self.statement, &self.definitions, &time_zone)?;
        self.add_spaces(session, &self.statement.clone()).await?;
        self.add_functions(functions::of_session(session));
        Ok(self)
    }

    async fn add_spaces(
        &mut self,
        session: &mut Session,
        statement: &EngineStatement,
    ) -> Result<()> {
        for reference in session.referenced(statement) {
            if reference.schema() != Some(KEYSPACE_SCHEMA) || session.has_table(&reference) {
                continue;
            }
            let (name, moment) = moment::split(reference.table());
            // The name of a space keeps its letter case.
            let written = referenced_tables(statement)
                .into_iter()
                .find(|it| self::reference(it) == reference);
            let written = written.and_then(|it| Some(it.0.last()?.as_ident()?.value.clone()));
            let Some(space) = session
                .space(written.as_deref().filter(|_| moment.is_none()).unwrap_or(name))
                .await?
            else {
                return Err(fail("42P01", format!("there is no keyspace or Redis space `{name}`")));
            };
            if moment.is_some() {
                return Err(unsupported("AS OF for a Redis space"));
            }
            let relation = relation(name, &space::DEFINITION, Arc::new(SpaceScan::new(space)));
            self.add(reference, relation);
        }
        Ok(())
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.names.iter().for_each(|it| self.host.remove_relation(it));
        self.functions.iter().for_each(|it| self.host.remove_functions(it));
    }
}

pub(super) fn query_statement(query: &Query) -> EngineStatement {
    EngineStatement::Statement(Box::new(Sql::Query(Box::new(query.clone()))))
}

fn query_of(statement: &EngineStatement) -> Result<&Query> {
    match statement {
        EngineStatement::Statement(sql) if let Sql::Query(query) = &**sql => Ok(query),
        _ => Err(fail("XX000", "the statement is not a query")),
    }
}

/// Returns the names of the functions that a statement calls, also through the session's views.
pub(super) fn calls(session: &Session, statement: &EngineStatement) -> BTreeSet<String> {
    session
        .used_views(statement)
        .iter_mut()
        .chain([&mut statement.clone()])
        .flat_map(called_functions)
        .collect()
}

/// Returns whether the engine lists the tables for one of these names.
pub(super) fn lists_tables(session: &Session, references: &[TableReference]) -> bool {
    references.iter().any(|it| it.schema() == Some("information_schema") && !session.has_table(it))
}

fn relation(name: &str, table: &Table, rows: Arc<dyn TableProvider>) -> Relation {
    let (schema, has_documents) =
        (rows.schema(), matches!(table.model, Model::Collection | Model::Keyspace));
    let key = table.indexes.iter().take(1).flat_map(|it| &it.slots);
    let key =
        key.map(|slot| table.columns[*slot].name.clone().filter(|it| schema.index_of(it).is_ok()));
    Relation::Table(pyralog_sql::Table {
        hidden: Vec::from_iter(schema.index_of(KEY_COLUMN).is_ok().then(|| KEY_COLUMN.to_owned())),
        document: has_documents.then(|| table.label(Table::CONTENT_SLOT).to_owned()),
        primary_key: key.collect::<Option<_>>().unwrap_or_default(),
        ..pyralog_sql::Table::new(name, provider_as_source(rows))
    })
}

impl Connection {
    /// Attaches what a statement names, and the target of a change.
    pub(super) async fn attach(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
        view: &View,
        target: Option<&Arc<Table>>,
    ) -> Result<Attached> {
        let (rights, planner) =
            (session.rights().await?, self.databases.planner(session.environment())?);
        let (mut attached, mut statement) = (Attached::empty(session), statement.clone());
        session.set_now(Some(view.transaction.time_us));
        temporary::check_names(session, &statement, &view.transaction.catalog)?;
        rewrite_dump(&mut statement)?;
        visit(&mut statement, &mut sequence::PlainNames);
        self.attach_calls(session, (&mut statement, &mut attached), view, &rights).await?;
        let (mut open, mut called) = (session.referenced(&statement), calls(session, &statement));
        attached.definitions = open.iter().filter_map(|it| view.definition(it)).collect();
        if lists_tables(session, &open) {
            let visible = view.visible(&rights);
            let unread = |name: &String| {
                !open.contains(&TableReference::bare(&**name))
                    && !session.has_table(&TableReference::bare(&**name))
            };
            for (name, table) in visible.tables.into_iter().filter(|it| unread(&it.0)) {
                let scan = TableScan::new(
                    &view.database,
                    &planner,
                    view.transaction.clone(),
                    Arc::clone(&table),
                );
                attached.add(TableReference::bare(&*name), relation(&name, &table, Arc::new(scan)));
            }
            for (name, stored) in visible.views.into_iter().filter(|it| unread(&it.0)) {
                let fields: Vec<_> = stored.columns.iter().map(|it| it.1.field(&it.0)).collect();
                attached.add_foreign(
                    TableReference::bare(name),
                    EmptyTable::new(Arc::new(Schema::new(fields))),
                );
            }
        }
        while let Some(reference) = open.pop() {
            let reader = reference
                .schema()
                .and_then(|it| view.transaction.catalog.views.get(it.strip_prefix(SOURCE_SCHEMA)?));
            if session.has_table(&reference)
                || reader.is_none() && !reference.schema().is_none_or(has_tables)
            {
                continue;
            }
            let ((name, moment), has_keys) =
                (moment::split(reference.table()), reference.table() == TARGET);
            let columns = reader
                .and_then(|it| it.sources.get(name))
                .map(|it| it.columns.iter().map(|it| it.0.clone()).collect());
            let found = match (moment, target) {
                (_, Some(target)) if has_keys => {
                    Some((view.transaction.clone(), Arc::clone(target)))
                }
                (Some(moment), _) => {
                    view.earlier(name, &session.moment(moment).await?, &rights).await?
                }
                _ if let Some(stored) = view.transaction.stored_view(name) => {
                    let mut inner = query_statement(&*parse_query(&stored.sql)?);
                    self.attach_calls(session, (&mut inner, &mut attached), view, &rights).await?;
                    called.extend(called_functions(&mut inner));
                    let mut query = query_of(&inner)?.clone();
                    stored.qualify(&mut query);
                    let inner = query_statement(&query);
                    open.extend(session.referenced(&inner));
                    attached.add_spaces(session, &inner).await?;
                    attached.add(reference.clone(), view_relation(&stored, query, columns)?);
                    continue;
                }
                _ if view.transaction.catalog.tables.contains_key(name) => {
                    Some((view.transaction.clone(), view.transaction.table(name)?))
                }
                _ => None,
            };
            let Some((transaction, table)) = found else { continue };
            if moment.is_none() {
                view.database.authorize(&rights, &table, &[Privilege::Select])?;
            }
            let scan = TableScan {
                has_keys,
                columns,
                ..TableScan::new(&view.database, &planner, transaction, Arc::clone(&table))
            };
            attached.add(reference.clone(), relation(&table.name, &table, Arc::new(scan)));
        }
        attached.add_functions(self.stored_functions(&called, view, &rights).await?);
        attached.statement = statement;
        attached.finish(session).await
    }

    /// Rewrites the graph patterns of a statement and its calls of Cypher and SPARQL, and attaches their results.
    async fn attach_calls(
        &self,
        session: &mut Session,
        (statement, attached): (&mut EngineStatement, &mut Attached),
        view: &View,
        rights: &Rights,
    ) -> Result<()> {
        name_calls(statement, session.parameters())?;
        for (name, table) in Box::pin(self.graph_tables(session, statement, view)).await? {
            attached.add_foreign(name, table);
        }
        for reference in session.referenced(statement) {
            if let Some(call) = Call::of(&reference).filter(is_rdf_call) {
                attached.add_foreign(
                    reference,
                    Box::pin(self.rdf_provider(session, call, view, rights)).await?,
                );
            }
        }
        Ok(())
    }
}

/// Returns a view with all its columns, or with the first ones if another view has known only these.
fn view_relation(
    stored: &StoredView,
    query: Query,
    known: Option<Vec<String>>,
) -> Result<Relation> {
    let columns: Vec<_> = stored.columns.iter().map(|it| it.0.clone()).collect();
    let Some(known) = known.filter(|it| *it != columns) else {
        return Ok(Relation::View { query: Arc::new(query), columns });
    };
    let list = known.iter().map(|it| quoted(it).to_string()).collect::<Vec<_>>().join(", ");
    let mut outer = *parse_query(&format!("SELECT {list} FROM (SELECT 1) AS v ({list})"))?;
    if let SetExpr::Select(select) = &mut *outer.body
        && let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation
    {
        **subquery = query;
    }
    Ok(Relation::View { query: Arc::new(outer), columns: known })
}

impl View {
    /// Returns the name and the definition of a table, if the database has it.
    fn definition(&self, reference: &TableReference) -> Option<(String, Definition)> {
        let table = self.transaction.catalog.tables.get(reference.table())?;
        let identity = format!("{}.{}", self.database.name, table.number);
        let columns = table.columns.iter().map(|it| it.name.clone()).collect();
        Some((reference.table().to_owned(), Definition { identity, columns }))
    }
}
