//! The system catalog, in which `PostgreSQL` clients look up tables and their columns.
//!
//! All logs, materialized views and tables of the connection's database appear in the schema `public`.

mod definitions;
mod identifiers;
mod key_vectors;
mod oid_casts;
mod oids;
mod overlay;
mod privileges;
mod rewrite;
mod sizes;
mod type_names;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::{DataType, Field, Int32Type, Schema, SchemaRef};
use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err};
use datafusion::datasource::empty::EmptyTable;
use datafusion::execution::FunctionRegistry as _;
use datafusion::logical_expr::{
    ColumnarValue, ScalarUDF, Signature, SimpleScalarUDF, TypeSignature, Volatility, create_udf,
};
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    ContextModifier, Expr, Ident, ObjectName, SelectItem, SetExpr, Statement as Sql, Visit,
};
use datafusion::sql::sqlparser::tokenizer::Token;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use datafusion_pg_catalog::setup_pg_catalog;
use datafusion_pg_catalog::sql::rules::{
    CurrentUserVariableToSessionUserFunctionCall, SqlStatementRewriteRule as _,
    StripCallableQualifier,
};
use futures_util::stream::{self, StreamExt as _};
use pyralog_client::{Rights, Scope};
use pyralog_engine::walk::{visit_relations, visit_relations_mut};
use pyralog_tables::{DEFAULT_DATABASE, LOG_PREFIX};
use tokio::time::Instant;

use self::definitions::Definitions;
use self::oids::Kind;
use self::privileges::Privileges;
use super::query::parse_one;
use super::session::{ConnectionSession, REPORTED, reported};
use super::user::User;
use crate::limits::{COLUMNS_KEPT, REQUESTS_MAX};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::{Failure, explain};
use pyralog_engine::session::{CATALOG, Session};
use pyralog_engine::settings::Settings;

/// The schema in which clients find all tables.
const SCHEMA: &str = "public";

const INFORMATION: &str = "information_schema";

/// Functions with a constant result. Most of them describe objects that do not exist here.
const CONSTANT_FUNCTIONS: [(&str, Option<&str>); 9] = [
    ("version", Some(concat!("PostgreSQL 15.0 (Pyralog ", env!("CARGO_PKG_VERSION"), ")"))),
    ("pg_advisory_unlock_all", Some("")),
    ("pg_get_viewdef", None),
    ("pg_get_triggerdef", None),
    ("pg_get_function_result", None),
    ("pg_get_function_arguments", None),
    ("shobj_description", None),
    ("obj_description", None),
    ("col_description", None),
];

/// Aliases of `pg_table_is_visible`, which always returns true.
const ALSO_VISIBLE: [&str; 3] =
    ["pg_collation_is_visible", "pg_function_is_visible", "pg_type_is_visible"];

/// The cached columns of a table.
#[derive(Clone, Debug)]
struct Table {
    schema: SchemaRef,
    /// The time at which the columns were inferred, or `None` if they are unknown.
    inferred: Option<Instant>,
}

/// The tables of the schema `public`, as of the last catalog query.
#[derive(Debug)]
struct Tables(SharedCell<BTreeMap<String, Table>>);

#[async_trait]
impl SchemaProvider for Tables {
    fn table_names(&self) -> Vec<String> {
        self.0.read(|tables| tables.keys().cloned().collect())
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let schema = self.0.read(|tables| Some(Arc::clone(&tables.get(name)?.schema)));
        Ok(schema.map(|schema| Arc::new(EmptyTable::new(schema)) as _))
    }

    fn table_exist(&self, name: &str) -> bool {
        self.0.read(|tables| tables.contains_key(name))
    }
}

/// The system catalog of one login, and the rights for which it was built.
#[derive(Default)]
pub(crate) struct Catalog(SharedCell<Option<(Rights, Arc<System>)>>);

impl Catalog {
    /// Returns the system catalog. It is rebuilt when the rights change, so that it caches nothing that the user may no longer see.
    pub(super) fn system(
        &self,
        rights: &Rights,
        settings: &Settings,
    ) -> Result<Arc<System>, Failure> {
        if let Some((_, system)) = self.0.read(|known| known.clone().filter(|it| it.0 == *rights)) {
            return Ok(system);
        }
        let system = Arc::new(System::new(settings.clone())?);
        self.0.change(|known| *known = Some((rights.clone(), Arc::clone(&system))));
        Ok(system)
    }
}

/// The system catalog. It outlives a statement, because OIDs must stay the same between queries.
pub(super) struct System {
    context: SessionContext,
    tables: Arc<Tables>,
}

impl System {
    /// Creates a catalog without logs.
    ///
    /// # Errors
    /// Fails if no directory for temporary files is available.
    fn new(settings: Settings) -> Result<Self, Failure> {
        let context = Session::new(settings)?.context().clone();
        let tables = Arc::new(Tables(SharedCell::default()));
        let made = setup_pg_catalog(&context, CATALOG, EmptyContextProvider);
        made.map_err(|error| explain(&error))?;
        if let Some(catalog) = context.catalog(CATALOG) {
            let changed = catalog.register_schema(SCHEMA, Arc::clone(&tables) as _);
            let changed = changed.and_then(|_| catalog.deregister_schema("logs", true));
            changed.map_err(|error| explain(&error))?;
        }
        let visible = context.udf("pg_table_is_visible").map_err(|error| explain(&error))?;
        context.register_udf(visible.as_ref().clone().with_aliases(ALSO_VISIBLE));
        type_names::register(&context).map_err(|error| explain(&error))?;
        sizes::register(&context);
        for (name, result) in CONSTANT_FUNCTIONS {
            context.register_udf(function(name, Volatility::Stable, move |_| {
                Ok(result.map(str::to_owned))
            }));
        }
        Ok(Self { context, tables })
    }

    /// Returns the statement to run in the system catalog, or `None` if the text is not a query or may read logs.
    pub(super) fn statement(&self, sql: &str, session: &ConnectionSession) -> Option<Statement> {
        let call = rewrite::selected_call(sql);
        let sql = call.as_deref().unwrap_or(sql);
        let statement = rewrite::parse(sql)?;
        let with = match &statement {
            Sql::ShowVariable { variable } => return show(variable, session),
            Sql::Query(query) => query.with.as_ref(),
            _ => return None,
        };
        let is_recursive = with.is_some_and(|with| with.recursive);
        let ctes = with.iter().flat_map(|with| &with.cte_tables);
        // In `WITH a AS (SELECT * FROM a)`, the inner name is a log.
        let ctes = ctes.filter(|table| {
            let is_own = |name: &ObjectName| {
                name.0.len() == 1 && name.0[0].as_ident() == Some(&table.alias.name)
            };
            is_recursive || !has_relation(&table.query, is_own)
        });
        let ctes: Vec<&str> = ctes.map(|table| table.alias.name.value.as_str()).collect();
        let mut reads_catalog = oid_casts::is_used(&statement);
        let reads_logs = visit_relations(&statement, |relation| {
            let parts = relation.0.iter().filter_map(|part| Some(part.as_ident()?.value.as_str()));
            match parts.collect::<Vec<_>>()[..] {
                ["pg_catalog" | "information_schema", _] | ["pg_get_keywords" | "pg_indexes"] => {
                    reads_catalog = true;
                }
                ["unnest" | "generate_subscripts" | "pg_options_to_table" | "string_to_array"] => {}
                [name] if ctes.contains(&name) || self.context.table_function(name).is_ok() => {}
                _ => return ControlFlow::Break(()),
            }
            ControlFlow::Continue(())
        });
        if reads_logs.is_break() {
            return None;
        }
        // The rules for catalog queries change some expressions, so a query without tables is parsed again. A few catalog queries
        // are replaced with a query without tables, so the tables are counted in the original text.
        let mut statement = match parse_one(sql) {
            Ok(Statement::Statement(original))
                if !reads_catalog && !has_relation(&original, |name| name.0.len() > 1) =>
            {
                original
            }
            // A hint means that the text was understood and refused. The other parser would misread it.
            Err(refusal) if !reads_catalog && refusal.advice().is_some() => return None,
            _ => return Some(rewrite::statement(statement)),
        };
        name_user_columns(&mut statement);
        let statement = CurrentUserVariableToSessionUserFunctionCall.rewrite(*statement);
        Some(Statement::Statement(Box::new(StripCallableQualifier.rewrite(statement))))
    }

    /// Returns an engine session for one statement on the current system catalog.
    ///
    /// # Errors
    /// Fails if the log server is unavailable.
    pub(super) async fn session(
        &self,
        user: &User,
        statement: &Statement,
        connection: &ConnectionSession,
    ) -> Result<Session, Failure> {
        let mut session = user.session()?;
        let sql = statement.to_string().to_lowercase();
        // Connections share the logs, but each has its own database, functions and time zone.
        let context = if ["pg_", "to_reg", "information_schema", "current_database", "_privilege"]
            .iter()
            .any(|it| sql.contains(it))
        {
            if ["pg_catalog", "information_schema", "regclass"].iter().any(|it| sql.contains(it)) {
                self.refresh(user, &mut session, &sql).await?;
            }
            Box::pin(self.database_context(user, connection, &sql)).await?
        } else {
            SessionContext::new_with_state(self.context.state())
        };
        for function in session_functions(user, connection) {
            context.register_udf(function);
        }
        Ok(session.inside(context))
    }

    /// Returns a context whose catalog includes the connection's database, as its transaction sees it.
    async fn database_context(
        &self,
        user: &User,
        connection: &ConnectionSession,
        sql: &str,
    ) -> Result<SessionContext, Failure> {
        let (database, catalog) = connection.tables(&user.shared).catalog(&user.rights).await?;
        let database = database.unwrap_or_else(|| DEFAULT_DATABASE.to_owned());
        let namespace = self.namespace().await.map_err(|error| explain(&error))?;
        let mut definitions = Definitions::new(&database, namespace, &catalog);
        if sql.contains("pg_database") {
            let mut names = BTreeSet::from_iter(user.shared.databases.names().await?);
            names.retain(|name| user.rights.show(Scope::Log, &format!("{LOG_PREFIX}{name}")));
            names.extend([database.clone(), DEFAULT_DATABASE.to_owned()]);
            for name in &names {
                definitions.add_database(name);
            }
        }
        let privileges = Privileges::new(&user.rights, &database, &catalog);
        for row in privileges.rows() {
            definitions.add("role_table_grants", row.clone());
            definitions.add("table_privileges", row);
        }
        let [tables, databases] = [Kind::Class.name(), "database"]
            .map(|it| definitions.texts.get(it).cloned().unwrap_or_default());
        for kind in Kind::ALL.into_iter().filter(|it| sql.contains(it.name())) {
            self.add_names(kind, &mut definitions).await.map_err(|error| explain(&error))?;
        }
        if sql.contains("columns") {
            self.add_columns(&mut definitions).await.map_err(|error| explain(&error))?;
        }
        let context =
            overlay::context(&self.context, definitions).map_err(|error| explain(&error))?;
        context.register_udf(privileges.schema_function());
        context.register_udf(privileges.database_function(databases));
        context.register_udf(privileges.table_function(tables));
        context.register_udf(catalog.serial_sequence_function());
        context.register_udf(function("current_database", Volatility::Stable, move |_| {
            Ok(Some(database.clone()))
        }));
        Ok(context)
    }

    /// Adds the objects of the shared catalog, for casts such as `::regclass`.
    async fn add_names(&self, kind: Kind, definitions: &mut Definitions) -> Result<()> {
        for batch in self.context.sql(kind.query()).await?.collect().await? {
            let oids = batch.column(0).as_primitive::<Int32Type>();
            let [schemas, names] = [1, 2].map(|it| batch.column(it).as_string_view());
            for (row, oid) in oids.values().iter().enumerate() {
                definitions.add_name(kind, *oid, schemas.value(row), names.value(row));
            }
        }
        Ok(())
    }

    /// Adds the columns of logs and of system tables.
    async fn add_columns(&self, definitions: &mut Definitions) -> Result<()> {
        for schema in [SCHEMA, "pg_catalog"] {
            let Some(tables) = self.context.catalog(CATALOG).and_then(|it| it.schema(schema))
            else {
                continue;
            };
            for name in tables.table_names() {
                if let Some(table) = tables.table(&name).await? {
                    definitions.add_shared_columns(schema, &name, &table.schema());
                }
            }
        }
        Ok(())
    }

    /// Returns the OID of the schema `public`.
    async fn namespace(&self) -> Result<i32> {
        let sql = format!("SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = '{SCHEMA}'");
        let batches = self.context.sql(&sql).await?.collect().await?;
        let batch = batches.iter().find(|batch| batch.num_rows() > 0);
        let batch = batch.ok_or_else(|| exec_datafusion_err!("the schema {SCHEMA} is missing"))?;
        ScalarValue::try_from_array(batch.column(0), 0)?.try_into()
    }

    /// Updates the list of tables, and their columns if the query may read them.
    async fn refresh(&self, user: &User, session: &mut Session, sql: &str) -> Result<(), Failure> {
        let names = session.tables().await?;
        let needs_columns = sql.contains("attribute") || sql.contains("columns");
        let known = self.tables.0.read(Clone::clone);
        let tables = names.into_iter().map(async |name| {
            let is_fresh = |table: &&Table| {
                let inferred =
                    table.inferred.is_some_and(|inferred| inferred.elapsed() < COLUMNS_KEPT);
                inferred || !needs_columns
            };
            let table = match known.get(&name).filter(is_fresh) {
                Some(table) => table.clone(),
                None if needs_columns => Table {
                    schema: columns(user, &name)
                        .await
                        .unwrap_or_else(|_| Arc::new(Schema::empty())),
                    inferred: Some(Instant::now()),
                },
                None => Table { schema: Arc::new(Schema::empty()), inferred: None },
            };
            (name, table)
        });
        let tables = stream::iter(tables).buffer_unordered(REQUESTS_MAX).collect().await;
        self.tables.0.change(|known| *known = tables);
        Ok(())
    }
}

/// Returns an engine session for a statement on logs or tables. It has the system catalog if the statement reads that too.
///
/// # Errors
/// Fails if the log server is unavailable.
pub(super) async fn session_with_catalog(
    user: &User,
    statement: &mut Statement,
    connection: &ConnectionSession,
) -> Result<Session, Failure> {
    let (session, mut reads_catalog) = (user.session()?, false);
    let Statement::Statement(sql) = statement else { return Ok(session) };
    let _flow: ControlFlow<()> = visit_relations_mut(sql, |name| {
        reads_catalog |= rewrite::qualify(name) || is_information(name);
        ControlFlow::Continue(())
    });
    if !reads_catalog {
        return Ok(session);
    }
    // The other rules for catalog queries can change results.
    **sql = rewrite::with_catalog_types(StripCallableQualifier.rewrite((**sql).clone()));
    let system = Box::pin(user.system()?.session(user, statement, connection)).await?;
    let (from, to) = (system.context(), session.context());
    to.state_ref().write().config_mut().options_mut().catalog.information_schema = false;
    for name in ["pg_catalog", INFORMATION] {
        let schema = from.catalog(CATALOG).and_then(|it| it.schema(name));
        if let Some((catalog, schema)) = to.catalog(CATALOG).zip(schema) {
            catalog.register_schema(name, schema).map_err(|error| explain(&error))?;
        }
    }
    for (name, function) in from.state().scalar_functions() {
        if to.udf(name).is_err() {
            to.register_udf(function.as_ref().clone());
        }
    }
    Ok(session)
}

fn is_information(table: &ObjectName) -> bool {
    matches!(&table.0[..], [.., schema, _] if schema.as_ident().is_some_and(|it| it.value.eq_ignore_ascii_case(INFORMATION)))
}

/// Fails if a statement that changes something reads `information_schema`. It would see the engine's own, which differs.
pub(super) fn forbid_information(tokens: &[Token]) -> Result<(), Failure> {
    let is_schema = |it: &[Token]| matches!(it, [Token::Word(name), Token::Period] if name.value.eq_ignore_ascii_case(INFORMATION));
    if tokens.windows(2).any(is_schema) {
        return Err(
            Failure::usage("only queries can read information_schema").with_sqlstate("0A000")
        );
    }
    Ok(())
}

fn has_relation(node: &impl Visit, matches: impl Fn(&ObjectName) -> bool) -> bool {
    let check = |name: &ObjectName| {
        if matches(name) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    visit_relations(node, check).is_break()
}

/// Returns the functions whose results depend on the connection.
fn session_functions(user: &User, connection: &ConnectionSession) -> [ScalarUDF; 4] {
    let process = ColumnarValue::from(ScalarValue::from(connection.process_id));
    let process = Arc::new(move |_: &[ColumnarValue]| Ok(process.clone()));
    let (reader, writer) = (connection.clone(), connection.clone());
    let get = |session: &ConnectionSession, name: &str| {
        session.variables.read(|variables| variables.get(name).map(str::to_owned))
    };
    let account = Some(user.rights.account.clone()).filter(|account| !account.is_empty());
    let account = account.or_else(|| get(connection, "user"));
    let set_config = move |arguments: &[ScalarValue]| {
        let [name, value, is_local] = arguments else {
            return Err(exec_datafusion_err!("set_config requires a name, a value and a boolean"));
        };
        let is_local = *is_local == ScalarValue::from(true);
        let scope = if is_local { ContextModifier::Local } else { ContextModifier::Session };
        let result = writer.set(&name.to_string(), value.try_as_str().flatten(), scope);
        result.map_err(pyralog_engine::error::external)?;
        Ok(get(&writer, &name.to_string()))
    };
    [
        function("session_user", Volatility::Stable, move |_| Ok(account.clone()))
            .with_aliases(["user"]),
        function("current_setting", Volatility::Stable, move |arguments| {
            Ok(arguments.first().and_then(|name| get(&reader, &name.to_string())))
        }),
        function("set_config", Volatility::Volatile, set_config),
        create_udf("pg_backend_pid", Vec::new(), DataType::Int32, Volatility::Stable, process),
    ]
}

/// Returns a function that accepts any arguments and returns text. `body` receives the constant arguments.
fn function(
    name: &str,
    volatility: Volatility,
    body: impl Fn(&[ScalarValue]) -> Result<Option<String>> + Send + Sync + 'static,
) -> ScalarUDF {
    let signature =
        Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], volatility);
    let body = move |arguments: &[ColumnarValue]| {
        let constants = arguments.iter().filter_map(|argument| match argument {
            ColumnarValue::Scalar(value) => Some(value.clone()),
            ColumnarValue::Array(_) => None,
        });
        Ok(ScalarValue::Utf8(body(&constants.collect::<Vec<_>>())?).into())
    };
    SimpleScalarUDF::new_with_signature(name, signature, DataType::Utf8, Arc::new(body)).into()
}

/// Translates `SHOW` to a query, if it names a variable of the session.
fn show(words: &[Ident], session: &ConnectionSession) -> Option<Statement> {
    let name = words.iter().map(|word| word.value.to_lowercase()).collect::<Vec<_>>().join(".");
    let name = match name.as_str() {
        "time.zone" => "timezone",
        "transaction.isolation.level" => "transaction_isolation",
        name => name,
    };
    let is_set = session.variables.read(|variables| variables.get(name).is_some());
    let name = reported(name).map_or(name, |index| REPORTED[index].0);
    let query = format!("SELECT current_setting('{name}') AS \"{name}\"");
    parse_one(&query).ok().filter(|_| is_set && !name.contains(['\'', '"']))
}

/// Names the columns that clients read by name. `current_user` and `session_user` both become the same function.
fn name_user_columns(statement: &mut Sql) {
    let Sql::Query(query) = statement else { return };
    let SetExpr::Select(select) = &mut *query.body else { return };
    for item in &mut select.projection {
        // Without a table, `user` cannot be a column.
        if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item
            && select.from.is_empty()
            && expr.to_string().eq_ignore_ascii_case("user")
        {
            *expr = pyralog_engine::statement::call("user", Vec::new());
        }
    }
    rewrite::add_aliases(select, |expr| {
        let Expr::Function(call) = expr else { return None };
        let name = call.name.to_string().to_lowercase();
        let is_read = matches!(
            &*name,
            "user" | "current_user" | "session_user" | "version" | "pg_get_serial_sequence"
        );
        is_read.then(|| Ident::with_quote('"', name))
    });
}

/// Returns the columns that `SELECT *` shows for a table. Objects and lists are listed as text.
async fn columns(user: &User, name: &str) -> Result<SchemaRef, Failure> {
    // Without the limit, the engine would read the whole log to infer its schema.
    let sql = format!("SELECT * FROM {} LIMIT 1000", Ident::with_quote('"', name));
    let described = user.session()?.describe(&parse_one(&sql)?).await?;
    let fields = described.schema.fields().iter().map(|field| {
        let kind = match field.data_type() {
            kind if kind.is_nested() => DataType::Utf8,
            kind => kind.clone(),
        };
        Field::new(field.name(), kind, field.is_nullable())
    });
    Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
}
