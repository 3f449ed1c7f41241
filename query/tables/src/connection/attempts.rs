//! Runs a statement that writes, either in the open transaction or in transactions of its own until one commits.

use std::sync::Arc;

use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::Instant;

use super::{Connection, State, View, is_not_short, online};
use crate::cell::StorageId;
use crate::error::{Result, is_conflict};
use crate::expression::Planner;
use crate::limits::{RETRY_TIME_MAX, SHARED_ATTEMPTS_MAX};
use crate::writer::check_deferred;

/// The attempts of one statement.
pub(super) struct Attempts<'a> {
    connection: &'a Connection,
    state: &'a mut State,
    began: Instant,
    conflicts: u32,
    /// Whether the statement's input can be read only once.
    pub(super) is_single: bool,
    /// The planner of a statement that only changes definitions, and can therefore run online.
    pub(super) definitions: Option<Arc<Planner>>,
    /// Keeps the other writers of this process from committing.
    exclusive: Option<OwnedRwLockWriteGuard<()>>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(connection: &'a Connection, state: &'a mut State) -> Self {
        Self {
            connection,
            state,
            began: Instant::now(),
            conflicts: 0,
            is_single: false,
            definitions: None,
            exclusive: None,
        }
    }

    /// Returns the state in which the next attempt runs, or `None` if there is no database.
    pub(super) async fn begin(&mut self) -> Result<Option<View>> {
        let view = self.connection.view(self.state).await?;
        self.state.check_writable()?;
        // Without the other reference to its changes, the statement need not copy them.
        if let Some(open) = self.state.open.as_mut().filter(|_| view.is_some()) {
            open.has_failed = true;
            open.view.iter_mut().for_each(|view| view.transaction.release());
        }
        Ok(view)
    }

    /// Runs the triggers of an attempt, and ends it. Returns `None` if the statement must run again.
    pub(super) async fn end<T>(
        &mut self,
        mut view: View,
        mut result: Result<T>,
    ) -> Result<Option<T>> {
        if result.is_ok() && !self.state.is_trigger && !view.transaction.triggered.is_empty() {
            result = Box::pin(self.connection.run_triggers(&mut view)).await.and(result);
        }
        if let Some(open) = &mut self.state.open {
            open.has_failed = result.as_ref().is_err_and(|failure| !is_not_short(failure));
            open.view = Some(view);
            return result.map(Some);
        }
        let gate = Arc::clone(&view.database.gate);
        let planner = self.definitions.as_ref().filter(|_| online::is_possible(&view.transaction));
        let is_online = planner.is_some();
        let result = match result {
            Ok(outcome) if let Some(planner) = planner => {
                Box::pin(online::commit(view, planner)).await.map(|()| outcome)
            }
            Ok(outcome) if view.transaction.has_changes() => {
                let _shared = if self.exclusive.is_none() { Some(gate.read().await) } else { None };
                self.connection.commit(view).await.map(|()| outcome)
            }
            result => result,
        };
        match result {
            Err(failure)
                if is_conflict(&failure)
                    && !self.is_single
                    && (self.conflicts < SHARED_ATTEMPTS_MAX + 1
                        || self.began.elapsed() < RETRY_TIME_MAX) =>
            {
                self.conflicts += 1;
                // An online change conflicts only with other changes of definitions, so it gains nothing from stopping writers.
                if self.conflicts >= SHARED_ATTEMPTS_MAX && self.exclusive.is_none() && !is_online {
                    self.exclusive = Some(gate.write_owned().await);
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl Connection {
    /// Checks the deferred constraints of a transaction, and commits it.
    pub(super) async fn commit(&self, View { database, mut transaction }: View) -> Result<()> {
        check_deferred(&mut transaction)?;
        crate::category::verify::enforce(&transaction)?;
        let has_events = transaction.has_changed(StorageId::NEW_EVENTS);
        database.storage.commit(transaction).await?;
        if has_events {
            self.databases.events.notify_one();
        }
        Ok(())
    }
}
