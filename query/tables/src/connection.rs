//! The state of one client: its database and its open transaction.

mod attach;
mod attempts;
mod compound;
mod control;
mod erase;
mod graph;
mod iceberg;
mod locks;
mod log_index;
mod modules;
mod online;
mod point_cypher;
mod rdf;
mod read;
mod readable;
mod routines;
mod run_point;
mod schema;
mod short;
mod views;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringViewArray};
use pyralog_client::{Rights, Scope};
use pyralog_engine::failure::Status;
use pyralog_engine::session::{Session, Sink};
use tokio::sync::Mutex;

use crate::catalog::Catalog;
use crate::databases::{DEFAULT_DATABASE, Databases, OpenDatabase, log_name, unknown_database};
use crate::error::{Result, arrow, fail};
use crate::execution::Outcome;
use crate::shared_read::Arrival;
use crate::statement::{Command, Statement};
use crate::storage::{Isolation, Transaction};
pub use control::TransactionStatus;
use control::{Modes, OpenTransaction};
pub use point_cypher::PointCypher;
pub use rdf::{RdfAction, RdfCommand};
pub use readable::{ReadableCatalog, ReadableEdge, ReadableTable};
pub use run_point::PointRequest;
pub(crate) use short::not_short;
pub use short::{ShortMode, is_not_short};
pub use write::CopyInput;

/// The kind of client, which determines the meaning of names and statements that are not those of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// Other statements go to the engine, which can write to logs and files.
    CommandLine,
    /// Only databases can be changed.
    Server,
}

/// A client's view of the databases. Clones share their state.
#[derive(Clone)]
pub struct Connection {
    databases: Arc<Databases>,
    interface: Interface,

    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The selected database. The command line has none at first.
    database: Option<String>,
    defaults: Modes,
    open: Option<OpenTransaction>,
    last_values: crate::sequence::LastValues,
    /// Whether the statements are those of triggers. The triggers that they cause wait for the next round.
    is_trigger: bool,
}

/// A transaction and its database.
#[derive(Clone)]
pub(crate) struct View {
    pub(crate) database: Arc<OpenDatabase>,
    pub(crate) transaction: Transaction,
}

impl Connection {
    /// Creates a connection to a database. On a server, no name means the default database.
    #[must_use]
    pub fn new(databases: Arc<Databases>, interface: Interface, database: Option<String>) -> Self {
        let database = database
            .or_else(|| (interface == Interface::Server).then(|| DEFAULT_DATABASE.to_owned()));
        Self {
            databases,
            interface,

            state: Arc::new(Mutex::new(State { database, ..State::default() })),
        }
    }

    /// Selects a database that must exist.
    ///
    /// # Errors
    /// Fails with SQLSTATE 3D000 if it does not, or if the log server is unavailable.
    pub async fn select_existing(&self, database: &str) -> Result<()> {
        self.databases.check_exists(database).await?;
        self.select(database).await;
        Ok(())
    }

    /// Returns the name of the selected database, and the definitions that a user may see in it.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    #[boxed]
    pub async fn catalog(&self, rights: &Rights) -> Result<(Option<String>, Catalog)> {
        let state = &mut *self.state.lock().await;
        let catalog = self.view(state).await?.map_or_default(|view| view.visible(rights));
        Ok((state.database.clone(), catalog))
    }

    /// Runs a statement. Returns `None` if its result has been written to `sink`.
    ///
    /// # Errors
    /// Fails if the statement does. An open transaction can then only be rolled back.
    #[boxed(?Send)]
    pub async fn run(
        &self,
        session: &mut Session,
        statement: &Statement,
        sink: &mut dyn Sink,
    ) -> Result<Option<Outcome>> {
        if let Some(sql) = statement.standard().filter(|_| statement.is_transaction_control()) {
            return self.control(sql).await.map(|tag| Some(Outcome::done(tag)));
        }
        let result = match statement {
            _ if let Err(failure) = crate::temporary::check_targets(session, statement) => {
                Err(failure)
            }
            Statement::Command(command) => Box::pin(self.command(session, command)).await.map(Some),
            Statement::Sql(sql) if statement.is_write() => {
                Box::pin(self.write(session, sql, sink)).await
            }
            Statement::Sql(sql) => Box::pin(self.read(session, sql, sink)).await.map(|()| None),
        };
        session.set_now(None);
        if result.as_ref().is_err_and(|failure| failure.status() != Status::Ok) {
            self.fail().await;
        }
        result
    }

    async fn command(&self, session: &mut Session, command: &Command) -> Result<Outcome> {
        let rights = session.rights().await?;
        match command {
            Command::CreateModel(..)
            | Command::CreateFeed(..)
            | Command::DropFeed(_)
            | Command::Alter(_) => {
                return self.define(session, command, &rights).await;
            }
            Command::SetConstraints(names, is_immediate) => {
                return self
                    .set_constraints(names, *is_immediate)
                    .await
                    .map(|()| Outcome::done("SET CONSTRAINTS"));
            }
            Command::Copy(copy) => return self.copy_file(session, copy, &rights).await,
            Command::Rdf(command) => return self.change_store(command, &rights).await,
            Command::Schema(command) => {
                return self.schema_command(session, command, &rights).await;
            }
            Command::Graph(command) => return self.graph_command(session, command, &rights).await,
            Command::Iceberg(command) => return self.iceberg_command(session, command).await,
            Command::Module(command) => {
                return self.module_command(session, command, &rights).await;
            }
            Command::CreateVectorExtension => return Ok(Outcome::done("CREATE EXTENSION")),
            Command::ShowDatabases => {
                let mut names = BTreeSet::from_iter(self.databases.names().await?);
                names.insert(DEFAULT_DATABASE.to_owned());
                names.retain(|it| rights.show(Scope::Log, &log_name(it)));
                let names: ArrayRef = Arc::new(StringViewArray::from_iter_values(names));
                return Ok(Outcome::table(
                    "SELECT",
                    RecordBatch::try_from_iter([("name", names)]).map_err(arrow)?,
                ));
            }
            _ => {}
        }
        self.database_command(command, &rights).await
    }

    /// Runs a command that concerns a whole database.
    async fn database_command(&self, command: &Command, rights: &Rights) -> Result<Outcome> {
        let state = &mut *self.state.lock().await;
        if state.open.as_ref().is_some_and(|open| !open.is_implicit || open.view.is_some()) {
            return Err(fail("25001", "this statement cannot run in a transaction"));
        }
        Ok(Outcome::done(match command {
            Command::CreateDatabase(name, may_exist, options) => {
                if !self.databases.create(name, options, rights).await? && !may_exist {
                    return Err(fail("42P04", format!("the database `{name}` already exists")));
                }
                "CREATE DATABASE"
            }
            Command::SetHistory(name, history) => self
                .databases
                .set_history(name, *history, rights)
                .await
                .map(|()| "ALTER DATABASE")?,
            Command::DropDatabase(name, may_be_missing) => {
                let is_deleted = self.databases.delete(name, rights).await?;
                if !is_deleted && !may_be_missing && name != DEFAULT_DATABASE {
                    return Err(unknown_database(name));
                }
                "DROP DATABASE"
            }
            Command::Use(name) => {
                self.databases.check_exists(name).await?;
                state.database = Some(name.clone());
                "USE"
            }
            _ => {
                if let Some(database) = self.database(state).await? {
                    database.require(rights, pyralog_client::Permission::Write)?;
                    Box::pin(self.databases.sweep(&database)).await.or_else(|it| {
                        if crate::error::is_conflict(&it) { Ok(()) } else { Err(it) }
                    })?;
                }
                "VACUUM"
            }
        }))
    }

    /// Opens the selected database. Returns `None` if there is none, or if it is the default database and has no log yet.
    async fn database(&self, state: &State) -> Result<Option<Arc<OpenDatabase>>> {
        let Some(name) = &state.database else { return Ok(None) };
        match self.databases.find(name).await? {
            None if name != DEFAULT_DATABASE => Err(unknown_database(name)),
            found => Ok(found),
        }
    }

    /// Returns the state of the open transaction, and takes its snapshot if it has none. Outside a transaction, returns a new
    /// snapshot.
    async fn view(&self, state: &mut State) -> Result<Option<View>> {
        self.view_after(state, Arrival::now()).await
    }

    /// Returns a state like [`Self::view`], for a statement that has arrived earlier.
    async fn view_after(&self, state: &mut State, arrival: Arrival) -> Result<Option<View>> {
        if let Some(view) = state.open.as_ref().map(OpenTransaction::usable).transpose()?.flatten()
        {
            return Ok(Some(view.clone()));
        }
        let (isolation, mut may_reopen) = (state.modes().isolation, true);
        loop {
            let Some(database) = self.database(state).await? else { return Ok(None) };
            match database.storage.begin_after(arrival, isolation).await {
                Err(failure)
                    if self.databases.close_if_gone(&database, &failure)
                        && std::mem::take(&mut may_reopen) => {}
                begun => {
                    let mut view = View { database, transaction: begun? };
                    view.transaction.last_values = state.last_values.clone();
                    state.open.iter_mut().for_each(|open| open.start(&view));
                    return Ok(Some(view));
                }
            }
        }
    }
}

impl State {
    fn modes(&self) -> Modes {
        self.open.as_ref().map_or(self.defaults, |open| open.modes)
    }

    /// Returns the level at which reads must be recorded. Those of a statement that only reads need no validation.
    fn read_isolation(&self) -> Isolation {
        match &self.open {
            Some(open) if !open.modes.is_read_only => open.modes.isolation,
            _ => Isolation::Snapshot,
        }
    }

    fn check_writable(&self) -> Result<()> {
        if self.modes().is_read_only {
            return Err(fail("25006", "the transaction is read-only"));
        }
        Ok(())
    }
}

impl View {
    /// Returns the tables on which a user has a privilege, and the views that read only these.
    pub(crate) fn visible(&self, rights: &Rights) -> Catalog {
        let mut catalog = (*self.transaction.catalog).clone();
        catalog.tables.retain(|_, table| {
            crate::catalog::Privilege::ALL
                .iter()
                .any(|it| self.database.authorize(rights, table, &[*it]).is_ok())
        });
        while let Some(name) = catalog.broken_view().map(str::to_owned) {
            catalog.views.remove(&name);
        }
        catalog
    }
}
