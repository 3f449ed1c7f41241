//! The system catalog, in which `PostgreSQL` clients look up tables and their columns.
//!
//! All logs, materialized views and tables of the connection's database appear in the schema `public`. The relations of `pg_catalog`
//! and `information_schema` are ordinary tables, which are filled from a [snapshot](Snapshot) for each statement that names them.

mod functions;
mod modifiers;
mod names;
mod objects;
mod privileges;
mod relations;
mod rows;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::common::TableReference;
use datafusion::sql::parser::{CopyToSource, Statement};
use futures_util::stream::{self, StreamExt as _};
use pyralog_client::{Rights, Scope};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::Failure;
use pyralog_engine::session::{Host, Session, parse, reference};
use pyralog_sql::ast::{DataType, Expr, Ident, ObjectName, TableFactor, Visitor};
use pyralog_sql::functions::Functions;
use pyralog_sql::walk::walk;
use pyralog_sql::{declared_type, syntax};
use pyralog_tables::{Connection, DEFAULT_DATABASE, LOG_PREFIX};
use pyralog_values::{Category, OidKind, Type};
use tokio::time::Instant;

use self::relations::Definition;
use self::snapshot::Snapshot;
use super::session::{ConnectionSession, REPORTED};
use super::user::User;
use crate::limits::{COLUMNS_KEPT, REQUESTS_MAX};

/// The text by which the query is recognized with which asyncpg looks up array types, and its replacement. The engine cannot
/// run its correlated recursive subquery, which concerns only domains.
pub(super) const ASYNCPG_TYPES: (&str, &str) = (
    "WITH RECURSIVE typeinfo_tree(",
    "SELECT oid, 'pg_catalog' AS ns, typname AS name, typtype AS kind, NULL::oid AS basetype, typelem AS elemtype,
        typdelim AS elemdelim, NULL::oid AS range_subtype, NULL::oid[] AS attrtypoids, NULL::text[] AS attrnames, 0 AS depth,
        NULL AS basetype_name, NULL AS elemtype_name, NULL AS range_subtype_name
    FROM pg_catalog.pg_type WHERE oid = ANY($1::oid[])",
);

/// The names and types of the columns of a relation.
type Columns = Vec<(String, Type)>;

/// The columns of logs, each with the time at which they were inferred.
type InferredColumns = BTreeMap<String, (Instant, Columns)>;

/// The columns of the logs that one login has seen recently, and the rights with which it has seen them.
#[derive(Default)]
pub(crate) struct Catalog(SharedCell<(Rights, InferredColumns)>);

/// The client for which a statement runs.
pub(super) struct Identity<'a> {
    pub(super) user: &'a User,
    pub(super) session: &'a ConnectionSession,
}

/// The parts of the catalog that a session has. Dropping it removes them.
#[must_use]
pub(super) struct Attached {
    host: Host,
    relations: Vec<TableReference>,
    functions: Vec<Arc<Functions>>,
}

/// The parts of the catalog that a statement names.
#[derive(Default)]
struct Usage {
    relations: BTreeMap<TableReference, &'static Definition>,
    has_catalog_functions: bool,
    has_session_functions: bool,
}

/// Adds the relations and functions of the catalog that a statement needs to its session.
///
/// # Errors
/// Fails if the log server is unavailable, or if the database cannot be read.
pub(super) async fn attach(
    session: &mut Session,
    statement: &Statement,
    identity: &Identity<'_>,
    connection: &Connection,
) -> Result<Attached, Failure> {
    let mut usage = Usage::default();
    for statement in session.used_views(statement).iter().chain([statement]) {
        usage.add_statement(statement);
    }
    let mut attached =
        Attached { host: session.host(), relations: Vec::new(), functions: Vec::new() };
    attached.host.use_public_schema();
    if usage.has_session_functions {
        attached.add_functions(functions::of_session(identity.name(), identity.session));
    }
    if usage.has_catalog_functions || !usage.relations.is_empty() {
        let snapshot = Arc::new(Box::pin(identity.snapshot(&usage, connection)).await?);
        for (reference, definition) in usage.relations {
            attached.host.add_relation(reference.clone(), definition.relation(&snapshot)?);
            attached.relations.push(reference);
        }
        attached.add_functions(functions::of_catalog(&snapshot));
    }
    Ok(attached)
}

impl Attached {
    fn add_functions(&mut self, functions: Functions) {
        let functions = Arc::new(functions);
        self.host.add_functions(Arc::clone(&functions));
        self.functions.push(functions);
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        for reference in &self.relations {
            self.host.remove_relation(reference);
        }
        for functions in &self.functions {
            self.host.remove_functions(functions);
        }
    }
}

impl Identity<'_> {
    /// Returns the account, or else the name that the client has given.
    fn name(&self) -> String {
        match &*self.user.rights.account {
            "" => self.session.variables.read(|it| it.get("user").unwrap_or_default().to_owned()),
            account => account.to_owned(),
        }
    }

    async fn snapshot(&self, usage: &Usage, connection: &Connection) -> Result<Snapshot, Failure> {
        let (user, rights) = (self.user, &*self.user.rights);
        let reads = |names: &[&str]| usage.relations.values().any(|it| names.contains(&it.name));
        let (database, catalog) = connection.catalog(rights).await?;
        let database = database.unwrap_or_else(|| DEFAULT_DATABASE.to_owned());
        let mut databases = BTreeSet::new();
        if reads(&["pg_database"]) {
            databases.extend(user.shared.databases.names().await?);
            databases.retain(|name| rights.show(Scope::Log, &format!("{LOG_PREFIX}{name}")));
        }
        databases.extend([database.clone(), DEFAULT_DATABASE.to_owned()]);
        let mut logs = user.session()?.tables().await?;
        logs.retain(|name| !catalog.tables.contains_key(name) && !catalog.views.contains_key(name));
        let logs = if reads(&["pg_attribute", "columns"]) {
            user.catalog().columns(user, logs).await
        } else {
            logs.into_iter().map(|name| (name, Columns::new())).collect()
        };
        let mut snapshot = Snapshot::default();
        (snapshot.user, snapshot.rights, snapshot.database) =
            (self.name(), rights.clone(), database);
        let setting =
            |name| (name, self.session.variables.read(|it| it.get(name).map(str::to_owned)));
        snapshot.settings = REPORTED.iter().map(|it| setting(it.0)).collect();
        snapshot.describe(databases, &catalog, logs);
        Ok(snapshot)
    }
}

impl Catalog {
    /// Returns the logs with their columns. What was inferred with other rights is not used, because the user may no longer see it.
    async fn columns(&self, user: &User, logs: Vec<String>) -> BTreeMap<String, Columns> {
        let known =
            self.0.read(
                |(rights, known)| {
                    if *rights == *user.rights { known.clone() } else { BTreeMap::new() }
                },
            );
        let logs = logs.into_iter().map(async |name| {
            let columns = match known.get(&name).filter(|it| it.0.elapsed() < COLUMNS_KEPT) {
                Some(known) => known.clone(),
                None => (Instant::now(), infer_columns(user, &name).await.unwrap_or_default()),
            };
            (name, columns)
        });
        let logs: InferredColumns =
            stream::iter(logs).buffer_unordered(REQUESTS_MAX).collect().await;
        self.0.change(|known| *known = ((*user.rights).clone(), logs.clone()));
        logs.into_iter().map(|(name, (_, columns))| (name, columns)).collect()
    }
}

/// Returns the columns that `SELECT *` shows for a log. Objects and lists are listed as text.
async fn infer_columns(user: &User, log: &str) -> Result<Columns, Failure> {
    // Without the limit, the engine would read the whole log to infer its schema.
    let query = parse(&format!("SELECT * FROM {} LIMIT 1000", Ident::with_quote('"', log)))?;
    let schema = user.session()?.describe(&query[0]).await?.schema;
    let columns = schema.fields().iter().map(|field| {
        let own = Type::of_field(field);
        let is_text =
            matches!(own.category(), Category::Array | Category::Composite | Category::Unknown);
        (field.name().clone(), if is_text { Type::Text } else { own })
    });
    Ok(columns.collect())
}

impl Usage {
    fn add_statement(&mut self, statement: &Statement) {
        let _flow = match statement {
            Statement::Statement(sql) => walk(&**sql, self),
            Statement::CopyTo(copy) => match &copy.source {
                CopyToSource::Query(query) => walk(&**query, self),
                CopyToSource::Relation(name) => self.pre_visit_relation(name),
            },
            Statement::Explain(explain) => return self.add_statement(&explain.statement),
            _ => return,
        };
    }

    fn add_call(&mut self, name: Option<&Ident>) {
        let Some(name) = name.map(syntax::name) else { return };
        let [session, catalog] =
            functions::declared().each_ref().map(|it| !it.named(&name).is_empty());
        self.has_session_functions |= session;
        self.has_catalog_functions |= catalog;
    }

    fn add_type(&mut self, name: &DataType) {
        if matches!(name, DataType::Regclass | DataType::Custom(..) | DataType::Array(_))
            && let Ok(declared) = declared_type(name)
            && let Type::Oid(kind) = declared.sql_type.element().unwrap_or(&declared.sql_type)
        {
            self.has_catalog_functions |= *kind != OidKind::Plain;
        }
    }
}

impl Visitor for Usage {
    type Break = ();

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        let name = reference(name);
        if let Some(definition) = relations::find(name.schema(), name.table()) {
            self.relations.insert(name, definition);
        }
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: Some(_), .. } | TableFactor::Function { name, .. } =
            table
        {
            self.add_call(last_part(name));
        }
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        match expr {
            Expr::Function(call) => self.add_call(last_part(&call.name)),
            // Some functions, such as `current_schema`, need no parentheses.
            Expr::Identifier(name)
                if name.value.get(..8).is_some_and(|it| it.eq_ignore_ascii_case("current_"))
                    || name.value.eq_ignore_ascii_case("user") =>
            {
                self.add_call(Some(name));
            }
            Expr::Cast { data_type, .. } => self.add_type(data_type),
            Expr::TypedString(literal) => self.add_type(&literal.data_type),
            _ => {}
        }
        Continue(())
    }
}

fn last_part(name: &ObjectName) -> Option<&Ident> {
    name.0.last()?.as_ident()
}
