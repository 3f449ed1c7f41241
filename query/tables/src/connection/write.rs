//! Runs the statements that change tables or their definitions.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::datatypes::Field;
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{
    CreateTable, CreateView, Ident, ObjectName, Statement as Sql,
};
use pyralog_client::{Permission, Rights};
use pyralog_engine::decoded;
use pyralog_engine::failure::Failure;
use pyralog_engine::search::definition::search_index;
use pyralog_engine::session::{Session, Sink};
use pyralog_values::{Environment, Type};
use tokio::time::timeout;

use super::attach::query_statement;
use super::attempts::Attempts;
use super::locks::is_locking;
use super::{Connection, Interface, State, View};
use crate::catalog::{Fill, Model, Privilege, Table};
use crate::change::{Action, Change, listed_slots};
use crate::column_type::ColumnType;
use crate::copy::{CopyFrom, CopyParser};
use crate::databases::{DEFAULT_DATABASE, DatabaseOptions, OpenDatabase};
use crate::ddl::Ddl;
use crate::dialect::{last_name, name, table_name, unquoted_outputs};
use crate::error::{Result, fail};
use crate::execution::{Execution, Outcome};
use crate::expression::Planner;
use crate::feed::{self, create_feed_log};
use crate::graph::call::statement_arguments;
use crate::provider::TableScan;
use crate::search::SearchFiles;
use crate::statement::{Command, Statement, changed_tables};
use crate::temporary::separate_drops;
use crate::writer::Writer;

/// The source of the data of `COPY … FROM`.
pub trait CopyInput {
    /// Signals that the statement is valid, and has this many columns.
    fn start(&mut self, columns: usize) -> impl Future<Output = Result<()>> + Send;

    /// Returns the next piece of data, or `None` at the end.
    fn next(&mut self) -> impl Future<Output = Result<Option<Vec<u8>>>> + Send;
}

/// A local file as the source of `COPY … FROM`.
struct CopyFile(Box<dyn std::io::Read + Send>);

impl CopyInput for CopyFile {
    async fn start(&mut self, _: usize) -> Result<()> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        let mut piece = Vec::new();
        self.0
            .by_ref()
            .take(256 << 10)
            .read_to_end(&mut piece)
            .map_err(|error| fail("58030", format!("cannot read the input: {error}")))?;
        tokio::task::yield_now().await; // Lets Ctrl-C and the time limit take effect.
        Ok(Some(piece).filter(|piece| !piece.is_empty()))
    }
}

/// Returns the tables that a statement changes, if it can also apply to logs, views or temporary tables.
fn targets(sql: &Sql) -> Option<Vec<&ObjectName>> {
    let tables = Some(changed_tables(sql)).filter(|it| !it.is_empty());
    match sql {
        Sql::Analyze(analyze) => Some(analyze.table_name.iter().collect()),
        Sql::Drop { .. } | Sql::Insert(_) | Sql::Update(_) | Sql::Delete(_) | Sql::Truncate(_) => {
            tables
        }
        _ => None,
    }
}

fn no_database() -> Failure {
    fail("3D000", "no database is selected")
        .hint("select one with --database NAME or USE name; CREATE DATABASE creates one")
}

impl Connection {
    /// Runs a statement that changes something. Returns `None` if the engine has run it.
    pub(super) async fn write(
        &self,
        session: &mut Session,
        statement: &EngineStatement,
        sink: &mut dyn Sink,
    ) -> Result<Option<Outcome>> {
        let EngineStatement::Statement(sql) = statement else {
            return session.run(statement, sink).await.map(|()| None);
        };
        if let Some(each) = separate_drops(session, sql) {
            for statement in &each {
                Box::pin(self.write(session, statement, sink)).await?;
            }
            return Ok(None);
        }
        if let Some(statement) = super::graph::index_statement(sql)? {
            return Box::pin(self.write(session, &statement, sink)).await;
        }
        if let Some(tag) = Box::pin(self.change_log_indexes(session, sql)).await? {
            return Ok(Some(Outcome::done(tag)));
        }
        if let Sql::Delete(delete) = &**sql
            && Box::pin(self.is_erasure(session, delete)).await?
        {
            return Box::pin(self.erase(session, delete)).await.map(Some);
        }
        if let Some(elsewhere) = Box::pin(self.outside(session, sql)).await? {
            return match elsewhere {
                Outside::Engine(sql) => {
                    self.read(session, &EngineStatement::Statement(sql), sink).await.map(|()| None)
                }
                Outside::Nothing(tag) => Ok(Some(Outcome::done(tag))),
            };
        }
        let (rights, state) = (session.rights().await?, &mut *self.state.lock().await);
        let planner = self.databases.planner(session.environment())?;
        if let Sql::CreateTable(CreateTable { name, .. })
        | Sql::CreateView(CreateView { name, .. }) = &**sql
        {
            self.prepare_creation(session, state, &[last_name(name)]).await?;
        }
        let mut attempts = Attempts::new(self, state);
        attempts.definitions =
            matches!(**sql, Sql::AlterTable(_) | Sql::CreateIndex(_)).then(|| Arc::clone(&planner));
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let result = Box::pin(self.attempt(session, sql, &mut view, (&planner, &rights))).await;
            let indexed = view.searched_table(sql);
            if let Some(outcome) = attempts.end(view, result).await? {
                if let Some((database, table)) = indexed {
                    self.wait_for_index(session, &database, &table).await;
                }
                return Ok(Some(outcome));
            }
        }
    }

    /// Waits for the newest search index of a table. It is already defined, so the statement does not fail any more.
    async fn wait_for_index(&self, session: &Session, database: &OpenDatabase, table: &Table) {
        let Some(index) = table.search_indexes.last() else { return };
        let patience = self.databases.settings.time.map_or(Duration::MAX, |it| it / 2);
        let cause = match timeout(patience, SearchFiles::build(database, table, index)).await {
            Ok(Ok(())) => return,
            Ok(Err(failure)) => format!("because {}", failure.message()),
            Err(_) => "until it has been built in the background".to_owned(),
        };
        session.warn(format!("queries do not use `{}`, {cause}", index.name));
    }

    /// Decides what to do with a statement that concerns no table of a database.
    async fn outside(&self, session: &mut Session, sql: &Sql) -> Result<Option<Outside>> {
        let (is_local, state) =
            (self.interface == Interface::CommandLine, &mut *self.state.lock().await);
        if self.is_for_session(session, sql, state).await? {
            return Ok(Some(Outside::Engine(Box::new(sql.clone()))));
        }
        if let Sql::CreateTable(create) = sql
            && is_local
            && (create.temporary || state.database.is_none())
        {
            if !create.temporary {
                return Err(fail("3D000", format!("no database is selected to store `{}`", create.name))
                    .hint("select one with --database NAME, or write CREATE TEMP TABLE for a table that ends with this command"));
            }
            return Ok(Some(Outside::Engine(Box::new(Sql::CreateTable(CreateTable {
                temporary: false,
                ..create.clone()
            })))));
        }
        let Some(targets) = targets(sql) else { return Ok(None) };
        let catalog = self.view(state).await?.map_or_default(|view| view.transaction.catalog);
        let is_known =
            |it: &ObjectName| table_name(it).is_ok_and(|it| catalog.tables.contains_key(&it));
        for name in targets.iter().filter(|it| session.is_temporary(it)) {
            if is_known(name) {
                session.warn(format!(
                    "`{name}` is a temporary table, which hides the database's table"
                ));
            } else if state.open.is_some() && matches!(sql, Sql::Drop { .. }) {
                session.warn(format!("a rollback does not restore the temporary table `{name}`"));
            }
        }
        let is_table = |it: &&ObjectName| is_known(it) && !session.is_temporary(it);
        match sql {
            _ if let Some(name) = targets.iter().find(|it| {
                !session.is_temporary(it)
                    && table_name(it).is_ok_and(|it| catalog.views.contains_key(&it))
            }) =>
            {
                Err(fail("42809", format!("`{name}` is a view, not a table")))
            }
            _ if targets.iter().any(is_table) => Ok(None),
            Sql::Analyze(_) if targets.is_empty() && !is_local => {
                Ok(Some(Outside::Nothing("ANALYZE")))
            }
            _ if is_local
                && !matches!(sql, Sql::Drop { .. } | Sql::Analyze(_))
                && state.open.is_some() =>
            {
                Err(fail(
                    "25001",
                    format!(
                        "`{}` is not a table of the database, so a transaction cannot change it",
                        targets[0]
                    ),
                ))
            }
            _ if is_local => Ok(Some(Outside::Engine(Box::new(sql.clone())))),
            _ => match self.no_table(session, &pyralog_sql::syntax::dotted(targets[0])).await {
                failure
                    if failure.sqlstate() == Some("42P01")
                        && matches!(sql, Sql::Drop { if_exists: true, .. }) =>
                {
                    Ok(Some(Outside::Nothing("DROP TABLE")))
                }
                failure => Err(failure),
            },
        }
    }

    /// Returns the failure for a change of something that is not a table.
    pub(super) async fn no_table(&self, session: &mut Session, name: &str) -> Failure {
        if session
            .tables()
            .await
            .is_ok_and(|logs| logs.iter().any(|log| log.eq_ignore_ascii_case(name)))
        {
            let text = format!(
                "`{name}` is not a table of a database, and the query server is read-only for logs and their views"
            );
            return fail("25006", text).hint("`pyralog sql` runs all statements");
        }
        fail("42P01", format!("there is no table `{name}`"))
    }

    pub(super) fn missing_database(&self) -> Failure {
        match self.interface {
            Interface::CommandLine => no_database(),
            Interface::Server => fail(
                "42P01",
                "the database has no tables, or the query server's own account may not read it",
            ),
        }
    }

    /// Creates the default database if it is needed, and rejects the name of a log, which the table would hide.
    pub(super) async fn prepare_creation(
        &self,
        session: &mut Session,
        state: &mut State,
        tables: &[String],
    ) -> Result<()> {
        state.open.as_ref().map(super::OpenTransaction::usable).transpose()?;
        if let Some(name) = tables.iter().find(|it| session.is_temporary(&Ident::new(*it).into())) {
            return Err(fail("42P07", format!("a temporary table `{name}` already exists")));
        }
        if self.database(state).await?.is_none()
            && state.database.is_some()
            && !state.modes().is_read_only
        {
            self.databases
                .create(DEFAULT_DATABASE, &DatabaseOptions::default(), &session.rights().await?)
                .await?;
        }
        let Some(view) = self.view(state).await? else { return Ok(()) };
        let catalog = &view.transaction.catalog;
        for name in tables
            .iter()
            .filter(|it| !catalog.tables.contains_key(*it) && !catalog.views.contains_key(*it))
        {
            if session.tables().await?.iter().any(|log| log.eq_ignore_ascii_case(name)) {
                return Err(fail("42P07", format!("a log or view `{name}` already exists")));
            }
        }
        Ok(())
    }

    async fn attempt(
        &self,
        session: &mut Session,
        sql: &Sql,
        view: &mut View,
        (planner, rights): (&Arc<Planner>, &Rights),
    ) -> Result<Outcome> {
        let database = Arc::clone(&view.database);
        crate::temporary::check_views(session, changed_tables(sql), &view.transaction.catalog)?;
        let locked = if is_locking(sql)? {
            Some(Statement::Sql(Box::pin(self.lock_rows(session, sql, view)).await?))
        } else {
            None
        };
        let sql = locked.as_ref().and_then(Statement::standard).unwrap_or(sql);
        match sql {
            _ if let Some(arguments) = statement_arguments(sql) => {
                Box::pin(self.change_graph(session, arguments, view)).await
            }
            Sql::Insert(_) | Sql::Update(_) | Sql::Delete(_) | Sql::Query(_) => {
                Box::pin(self.run_parts(session, sql, view, planner)).await
            }
            Sql::Call(call) => Box::pin(self.call(session, call, view, planner)).await,
            Sql::Analyze(analyze) => {
                let table = view
                    .transaction
                    .table(&analyze.table_name.as_ref().map_or_default(last_name))?;
                database.authorize(rights, &table, &[Privilege::Select])?;
                for index in &table.search_indexes {
                    SearchFiles::build(&database, &table, index).await?;
                }
                let scan = TableScan::new(&database, planner, view.transaction.clone(), table);
                database.columnar.build(&scan).await.map(|_| Outcome::done("ANALYZE"))
            }
            Sql::CreateView(create) => {
                database.require(rights, Permission::Manage)?;
                let stored = Box::pin(self.bind_view(session, create, view)).await?;
                Ddl::new(&mut view.transaction, &database.storage, planner)?
                    .create_view(create, stored)
                    .map(|()| Outcome::done("CREATE VIEW"))
            }
            Sql::CreateTable(create @ CreateTable { query: Some(query), .. }) => {
                database.require(rights, Permission::Manage)?;
                let attached = self.attach(session, &query_statement(query), view, None).await?;
                let schema = session.describe(&attached.statement).await?.schema;
                let unquoted = unquoted_outputs(&query.body);
                let columns = schema.fields().iter().map(|it| {
                    // An unquoted name finds a field of a log in any case, and must then find the column too.
                    let folded = it.name().to_lowercase();
                    Ok((
                        if unquoted.contains(&folded) { folded } else { it.name().clone() },
                        view.queried_type(it, &query.to_string(), attached.definitions.keys())?,
                    ))
                });
                let columns = columns.collect::<Result<Vec<_>>>()?;
                drop(attached);
                let mut ddl = Ddl::new(&mut view.transaction, &database.storage, planner)?;
                let Some(table) = ddl.create_table(create, Model::Relational, &columns)? else {
                    return Ok(Outcome::done("CREATE TABLE AS"));
                };
                let change = Change {
                    query: Some(query.clone()),
                    ..Change::insert(&table, listed_slots(&table, std::iter::empty())?)
                };
                Ok(Outcome {
                    command: "SELECT",
                    ..self.change(session, (sql, &change), (view, None), planner).await?
                })
            }
            _ => {
                database.require(rights, Permission::Manage)?;
                pyralog_engine::bridge::run_blocking(|| {
                    Ddl::new(&mut view.transaction, &database.storage, planner)?
                        .execute(sql)
                        .map(Outcome::done)
                })
            }
        }
    }

    /// Runs a command that changes the catalog.
    pub(super) async fn define(
        &self,
        session: &mut Session,
        command: &Command,
        rights: &Rights,
    ) -> Result<Outcome> {
        let (planner, state) =
            (self.databases.planner(session.environment())?, &mut *self.state.lock().await);
        if let Command::CreateModel(_, create) = command {
            self.prepare_creation(session, state, &[last_name(&create.name)]).await?;
        }
        let mut attempts = Attempts::new(self, state);
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let result = view.define(command, &planner, rights).await;
            if let Some(tag) = attempts.end(view, result).await? {
                return Ok(Outcome::done(tag));
            }
        }
    }

    pub(super) async fn copy_file(
        &self,
        session: &Session,
        copy: &CopyFrom,
        rights: &Rights,
    ) -> Result<Outcome> {
        let input: Box<dyn std::io::Read + Send> = match &copy.file {
            _ if self.interface == Interface::Server => {
                return Err(fail("42501", "this server does not read files")
                    .hint("use \\copy in psql, or `pyralog sql`"));
            }
            None => Box::new(std::io::stdin()),
            Some(path) => {
                let file = std::fs::OpenOptions::new().read(true).open(path);
                file.and_then(|it| decoded(Box::new(it))).map_err(|error| {
                    fail("58P01", format!("cannot read {}: {error}", path.display()))
                })?
            }
        };
        self.copy(copy, &mut CopyFile(input), session.environment(), rights).await
    }

    /// Loads rows into a table, all or none.
    ///
    /// # Errors
    /// Fails like [`Connection::run`]. It is not retried after a conflict, because its input is gone.
    pub async fn copy(
        &self,
        copy: &CopyFrom,
        input: &mut impl CopyInput,
        environment: Environment,
        rights: &Rights,
    ) -> Result<Outcome> {
        let (planner, state) =
            (self.databases.planner(environment)?, &mut *self.state.lock().await);
        let mut attempts = Attempts::new(self, state);
        attempts.is_single = true;
        let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
        let result = view.copy(copy, input, &planner, rights).await;
        attempts.end(view, result).await?.ok_or_else(crate::error::conflict)
    }
}

/// What to do with a statement that concerns no table of a database.
enum Outside {
    Engine(Box<Sql>),
    /// The statement has no effect, and this command tag.
    Nothing(&'static str),
}

impl Change {
    fn insert(table: &Arc<Table>, slots: Vec<usize>) -> Self {
        Self {
            table: Arc::clone(table),
            action: Action::Insert(slots, None),
            values: Vec::new(),
            lookup: None,
            query: None,
            returning: None,
        }
    }
}

impl View {
    /// Returns the type for a column of `CREATE TABLE … AS`, whose query has this text and reads these tables.
    fn queried_type<'a>(
        &self,
        field: &Field,
        sql: &str,
        tables: impl Iterator<Item = &'a String>,
    ) -> Result<ColumnType> {
        let column_type = ColumnType::of(&Type::of_field(field))
            .map_err(|it| it.within(&format!("column `{}`", field.name())))?;
        let ColumnType::Numeric(precision, scale) = column_type else { return Ok(column_type) };
        let mut columns = tables
            .filter_map(|it| self.transaction.catalog.tables.get(it))
            .flat_map(|it| &it.columns);
        // A computed value has no declared scale, to which later values would be rounded.
        let is_declared = sql.contains(&format!("({precision},{scale})"))
            || columns
                .any(|it| it.column_type == column_type && it.name.as_ref() == Some(field.name()));
        Ok(if is_declared { column_type } else { ColumnType::PlainNumeric })
    }

    /// Returns the table to which a statement adds a search index.
    fn searched_table(&self, sql: &Sql) -> Option<(Arc<OpenDatabase>, Arc<Table>)> {
        let Sql::CreateIndex(create) = sql else { return None };
        search_index(create).ok()??;
        let table = self.transaction.catalog.tables.get(&table_name(&create.table_name).ok()?)?;
        Some((Arc::clone(&self.database), Arc::clone(table)))
    }

    async fn define(
        &mut self,
        command: &Command,
        planner: &Planner,
        rights: &Rights,
    ) -> Result<&'static str> {
        let database = &self.database;
        database.require(rights, Permission::Manage)?;
        let mut ddl = Ddl::new(&mut self.transaction, &database.storage, planner)?;
        let (table, feed) =
            match command {
                Command::CreateModel(model, create) => {
                    return ddl.create_table(create, *model, &[]).map(|_| "CREATE TABLE");
                }
                Command::Alter(alteration) => return ddl.execute_alteration(alteration),
                Command::CreateFeed(table, log) => (
                    table,
                    Some(log.clone().unwrap_or_else(|| {
                        format!("{}.{}.changes", database.name, last_name(table))
                    })),
                ),
                Command::DropFeed(table) => (table, None),
                _ => unreachable!("the other commands do not change the catalog"),
            };
        let table = self.transaction.table(&table_name(table)?)?;
        match (&table.feed, &feed) {
            (Some(log), Some(_)) => {
                return Err(fail(
                    "42710",
                    format!("`{}` already has the feed `{log}`", table.name),
                ));
            }
            (None, None) => return Err(fail("42704", format!("`{}` has no feed", table.name))),
            (None, Some(log)) => {
                rights.require(Permission::Manage, pyralog_client::Scope::Log, log)?;
                create_feed_log(&database.storage, log).await?;
                if Box::pin(feed::has_other_source(&database.storage, log)).await? {
                    self.transaction.publish(feed::end(log, &table))?;
                }
            }
            (Some(log), None) => self.transaction.publish(feed::end(log, &table))?,
        }
        let tag = if feed.is_some() { "CREATE CHANGEFEED" } else { "DROP CHANGEFEED" };
        self.transaction.save_table(Table { feed, ..(*table).clone() }).map(|_| tag)
    }

    async fn copy(
        &mut self,
        copy: &CopyFrom,
        input: &mut impl CopyInput,
        planner: &Arc<Planner>,
        rights: &Rights,
    ) -> Result<Outcome> {
        let table = self.transaction.table(&table_name(&copy.table)?)?;
        self.database.authorize(rights, &table, &[Privilege::Insert])?;
        if table.model.is_rdf() || copy.rdf.is_given() {
            return Box::pin(self.load_quads(table, copy.rdf.clone(), input, planner)).await;
        }
        let mut slots = listed_slots(&table, copy.columns.iter().map(name))?;
        let is_computed =
            |slot: &usize| matches!(table.columns[*slot].fill, Fill::Generated(_) | Fill::Version);
        if let Some(slot) = slots.iter().find(|slot| is_computed(slot) && !copy.columns.is_empty())
        {
            crate::change::check_writable(&table, *slot)
                .map_err(|failure| failure.with_sqlstate("42P10"))?;
        }
        slots.retain(|slot| !is_computed(slot));
        input.start(slots.len()).await?;
        let names: Vec<_> = slots
            .iter()
            .map(|slot| table.columns[*slot].name.clone().unwrap_or_default())
            .collect();
        let mut parser = CopyParser::new(copy.format.clone(), &names);
        let change = Change::insert(&table, slots);
        let mut execution = Execution::new(
            &change,
            Writer::new(&mut self.transaction, &self.database.storage, planner),
            &[],
        );
        loop {
            let piece = input.next().await?;
            if let Some(columns) = parser.push(piece.as_deref())? {
                pyralog_engine::bridge::run_blocking(|| {
                    execution.insert_texts(&columns, columns[0].len()).map_err(|failure| {
                        match execution.find_invalid(&columns, &failure) {
                            Some(row) => failure.within(&format!("record {}", parser.numbers[row])),
                            None => failure,
                        }
                    })
                })?;
            }
            if piece.is_none() {
                return Ok(Outcome { command: "COPY", ..execution.finish()? });
            }
        }
    }
}
