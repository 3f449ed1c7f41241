//! The session of the command line and the shell, with its connection to a database.

use std::sync::Arc;

use async_trait::async_trait;
use pyralog_client::{Client, Rights};
use pyralog_engine::bridge::connect;
use pyralog_engine::session::ServerAccount;
use pyralog_query::{Bridge, Failure, Session, Settings, Sink};
use pyralog_tables::{Connection, Databases, Interface, Statement};

/// An engine session and the databases that it has opened.
pub(crate) struct LocalSession {
    pub(crate) engine: Session,
    pub(crate) connection: Connection,
    pub(crate) databases: Arc<Databases>,
}

/// The user's own account, with which the command line opens databases.
struct UserAccount(Settings);

#[async_trait]
impl ServerAccount for UserAccount {
    async fn client(self: Arc<Self>) -> Result<(Client, Rights), Failure> {
        let client = connect(&self.0, &self.0.security).await?;
        Ok((client.clone(), client.rights().await?))
    }
}

impl LocalSession {
    pub(crate) fn new(
        settings: &Settings,
        bridge: &Bridge,
        database: Option<String>,
    ) -> Result<Self, Failure> {
        let engine = Session::new(settings.clone())?.with_progress(crate::progress::listener());

        let databases = Databases::new(
            settings.clone(),
            Arc::new(UserAccount(settings.clone())),
            bridge.handle(),
        );
        databases.set_language(&pyralog_routines::Batuta);
        Ok(Self {
            engine,
            connection: Connection::new(Arc::clone(&databases), Interface::CommandLine, database),
            databases,
        })
    }

    /// Runs a statement and writes its result to `sink`.
    pub(crate) async fn run(
        &mut self,
        statement: &Statement,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let outcome = self.connection.run(&mut self.engine, statement, sink).await?;
        outcome.map_or(Ok(()), |outcome| outcome.with_count_as_row().write(sink))
    }

    /// Closes the databases.
    ///
    /// # Errors
    /// Fails if a transaction is still open, because its changes are then discarded.
    pub(crate) async fn close(&self) -> Result<(), Failure> {
        self.databases.close().await?;
        if self.connection.is_in_transaction().await {
            return Err(
                Failure::usage("the open transaction was rolled back").hint("end it with COMMIT")
            );
        }
        Ok(())
    }
}
