//! The tables of the system that clients of `PostgreSQL` ask: which tables there are, and what columns they have.
//!
//! Tools look there before they show anything. For them all logs and materialized views are in the schema `public`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::empty::EmptyTable;
use datafusion::execution::FunctionRegistry as _;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArguments, Ident, ObjectName, Statement as Sql, Value as SqlValue, VisitorMut,
    visit_relations,
};
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use datafusion_pg_catalog::setup_pg_catalog;
use datafusion_pg_catalog::sql::PostgresCompatibilityParser;
use datafusion_pg_catalog::sql::rules::{SqlStatementRewriteRule as _, StripCallableQualifier};
use futures_util::stream::{self, StreamExt as _};
use pyralog_client::Rights;
use tokio::time::Instant;

use super::user::User;
use crate::limits::{COLUMNS_KEPT, REQUESTS_MAX};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::{Failure, explain};
use pyralog_engine::session::{CATALOG, Session, parse};
use pyralog_engine::settings::Settings;
use pyralog_engine::statement::visit;

/// What is said to be, beside this program: some clients refuse servers whose version they do not know.
const VERSION: &str = "15.0";

/// Settings that clients are told when they connect, and may ask for.
pub(super) const SETTINGS: [(&str, &str); 10] = [
    ("server_version", VERSION),
    ("server_encoding", "UTF8"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("TimeZone", "UTC"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
    ("search_path", SCHEMA),
    ("transaction_isolation", "repeatable read"),
    ("server_version_num", "150000"),
];

/// The schema in which clients find all tables.
const SCHEMA: &str = "public";

/// Functions that clients call about the system, and what they answer: most are about things that there are not.
const FUNCTIONS: [(&str, Option<&str>); 9] = [
    ("version", Some(concat!("PostgreSQL 15.0 (Pyralog ", env!("CARGO_PKG_VERSION"), ")"))),
    (CURRENT_SETTING, None),
    ("pg_advisory_unlock_all", Some("")),
    ("to_regtype", None),
    ("pg_get_serial_sequence", None),
    ("pg_get_viewdef", None),
    ("json_build_object", None),
    ("obj_description", None),
    ("col_description", None),
];

/// Functions that answer for other things of the system what `pg_table_is_visible` answers for tables.
const ALSO_VISIBLE: [&str; 3] =
    ["pg_collation_is_visible", "pg_function_is_visible", "pg_type_is_visible"];

const CURRENT_SETTING: &str = "current_setting";

/// A function that always answers the same, but for [`CURRENT_SETTING`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    name: &'static str,
    signature: Signature,
    answer: Option<&'static str>,
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let answer = match &arguments.args[..] {
            [ColumnarValue::Scalar(name), ..] if self.name == CURRENT_SETTING => {
                name.try_as_str().flatten().and_then(setting)
            }
            _ => self.answer,
        };
        Ok(ColumnarValue::Scalar(ScalarValue::Utf8(answer.map(str::to_owned))))
    }
}

/// What is known of a table.
#[derive(Clone, Debug)]
struct Table {
    schema: SchemaRef,
    /// When its columns were looked up, if they were.
    looked: Option<Instant>,
}

/// The tables, as they were last.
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

/// The tables of the system for one login, and the rights that they were made for.
#[derive(Default)]
pub(crate) struct Catalog(SharedCell<Option<(Rights, Arc<System>)>>);

impl Catalog {
    /// They are made anew when the rights have changed, so that they remember nothing that is forbidden now.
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

/// The tables of the system. They last longer than a statement, because their numbers have to stay the same.
pub(super) struct System {
    context: SessionContext,
    parser: PostgresCompatibilityParser,
    tables: Arc<Tables>,
}

impl System {
    /// The tables of the system; which logs there are is found out later.
    ///
    /// # Errors
    /// If there is no place for temporary files.
    fn new(settings: Settings) -> Result<Self, Failure> {
        let context = Session::new(settings)?.into_context();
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
        for (name, answer) in FUNCTIONS {
            let signature = Signature::variadic_any(Volatility::Stable);
            let signature = match name {
                "version" | "pg_advisory_unlock_all" => Signature::nullary(Volatility::Stable),
                _ => signature,
            };
            context.register_udf(Function { name, signature, answer }.into());
        }
        Ok(Self { context, parser: PostgresCompatibilityParser::new(), tables })
    }

    /// A statement that is about the system alone, in words that this program knows.
    pub(super) fn statement(&self, sql: &str) -> Option<Statement> {
        let mut statements = self.parser.parse(sql).ok()?;
        let statement = statements.pop().filter(|_| statements.is_empty())?;
        if let Sql::ShowVariable { variable } = &statement {
            let words: Vec<&str> = variable.iter().map(|word| word.value.as_str()).collect();
            let name = words.join("_").to_lowercase();
            let name = name.strip_suffix("_level").unwrap_or(&name); // SHOW TRANSACTION ISOLATION LEVEL
            let (value, name) = (setting(name)?, Ident::with_quote('"', name));
            return parse(&format!("SELECT '{value}' AS {name}")).ok()?.pop();
        }
        let named = match &statement {
            Sql::Query(query) => query.with.iter().flat_map(|with| &with.cte_tables),
            _ => return None,
        };
        let named: Vec<&str> = named.map(|table| table.alias.name.value.as_str()).collect();
        let is_about_system = visit_relations(&statement, |relation| {
            let parts: Vec<&str> = relation
                .0
                .iter()
                .filter_map(|part| part.as_ident())
                .map(|part| part.value.as_str())
                .collect();
            match parts[..] {
                ["pg_catalog" | "information_schema", _] => ControlFlow::Continue(()),
                [name] if named.contains(&name) || self.context.table_function(name).is_ok() => {
                    ControlFlow::Continue(())
                }
                _ => ControlFlow::Break(()),
            }
        });
        if is_about_system.is_break() {
            return None;
        }
        // The parser takes parts of some queries away. One without any table needs no more than this.
        if let Ok(mut ours) = parse(sql)
            && let Some(Statement::Statement(ours)) = ours.pop()
            && visit_relations(&ours, |_| ControlFlow::Break(())).is_continue()
        {
            return Some(Statement::Statement(Box::new(StripCallableQualifier.rewrite(*ours))));
        }
        let mut statement = Statement::Statement(Box::new(statement));
        visit(&mut statement, &mut LeaveOutLists);
        Some(statement)
    }

    /// A session that sees the tables of the system as they are now.
    ///
    /// # Errors
    /// If the log server does not answer.
    pub(super) async fn session(
        &self,
        user: &User,
        statement: &Statement,
    ) -> Result<Session, Failure> {
        let mut session = user.session()?;
        let names = session.tables().await?;
        let sql = statement.to_string().to_lowercase();
        let needs_columns = sql.contains("attribute") || sql.contains("columns");
        let known = self.tables.0.read(Clone::clone);
        let tables = names.into_iter().map(async |name| {
            let is_fresh = |table: &&Table| {
                let looked = table.looked.is_some_and(|looked| looked.elapsed() < COLUMNS_KEPT);
                looked || !needs_columns
            };
            let table = match known.get(&name).filter(is_fresh) {
                Some(table) => table.clone(),
                None if needs_columns => Table {
                    schema: columns(user, &name)
                        .await
                        .unwrap_or_else(|_| Arc::new(Schema::empty())),
                    looked: Some(Instant::now()),
                },
                None => Table { schema: Arc::new(Schema::empty()), looked: None },
            };
            (name, table)
        });
        let tables = stream::iter(tables).buffer_unordered(REQUESTS_MAX).collect().await;
        self.tables.0.change(|known| *known = tables);
        Ok(session.inside(self.context.clone()))
    }
}

/// What a setting is, if it is one of ours.
fn setting(name: &str) -> Option<&'static str> {
    let found = SETTINGS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, value)| *value)
}

/// The columns of a table, as `SELECT *` shows them. Objects and lists are text.
async fn columns(user: &User, name: &str) -> Result<SchemaRef, Failure> {
    let mut session = user.session()?;
    let sql = format!("SELECT * FROM {}", Ident::with_quote('"', name));
    let described = session.describe(&parse(&sql)?[0]).await?;
    let fields = described.schema.fields().iter().map(|field| {
        let kind = match field.data_type() {
            kind if kind.is_nested() => DataType::Utf8,
            kind => kind.clone(),
        };
        Field::new(field.name(), kind, field.is_nullable())
    });
    Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
}

/// Puts null in the place of `ARRAY(SELECT …)`, which plans do not know: of the system, such lists are all empty.
struct LeaveOutLists;

impl VisitorMut for LeaveOutLists {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Function(call) = expr
            && matches!(call.args, FunctionArguments::Subquery(_))
        {
            *expr = Expr::value(SqlValue::Null);
        }
        ControlFlow::Continue(())
    }
}

/// Leaves out the schema in which clients have found the tables.
pub(super) fn leave_out_schema(statement: &mut Statement) {
    struct LeaveOut;
    impl VisitorMut for LeaveOut {
        type Break = ();

        fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<()> {
            let first = relation.0.first().and_then(|part| part.as_ident());
            if relation.0.len() == 2 && first.is_some_and(|first| first.value == SCHEMA) {
                relation.0.remove(0);
            }
            ControlFlow::Continue(())
        }

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if let Expr::CompoundIdentifier(idents) = expr
                && idents.len() >= 3
                && idents[0].value == SCHEMA
            {
                idents.remove(0);
            }
            ControlFlow::Continue(())
        }
    }
    visit(statement, &mut LeaveOut);
}
