//! `BEGIN`, `COMMIT`, `ROLLBACK`, savepoints and the modes of transactions.

use async_recursion::async_recursion as boxed;
use datafusion::sql::sqlparser::ast::{
    Set, Statement as Sql, TransactionAccessMode, TransactionIsolationLevel, TransactionMode,
};
use tokio::time::Instant;

use super::{Connection, State, View};
use crate::dialect::name;
use crate::error::{Result, fail, too_large, unsupported};
use crate::limits::{SAVEPOINT_BYTES_MAX, SAVEPOINTS_MAX, TRANSACTION_TIME_MAX};
use crate::storage::{Isolation, Transaction};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Modes {
    pub(super) isolation: Isolation,
    pub(super) is_read_only: bool,
}

/// The state of a connection's transaction, if it has begun with `BEGIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// There is no such transaction.
    Idle,
    /// The transaction has this many savepoints.
    Open(usize),
    /// The transaction accepts only a rollback.
    Failed,
}

/// A transaction between `BEGIN` and its end.
pub(super) struct OpenTransaction {
    pub(super) modes: Modes,
    /// Whether the transaction groups the statements of one request, instead of having begun with `BEGIN`.
    pub(super) is_implicit: bool,
    /// Whether a statement has failed. A statement that changes `view` sets this until it has succeeded, in case it is
    /// cancelled.
    pub(super) has_failed: bool,
    /// The state, once a statement has needed a snapshot.
    pub(super) view: Option<View>,
    savepoints: Vec<(String, Option<Transaction>)>,
    began: Instant,
}

impl Modes {
    fn with(self, modes: &[TransactionMode]) -> Self {
        modes.iter().fold(self, |all, mode| match mode {
            TransactionMode::AccessMode(access) => {
                Self { is_read_only: *access == TransactionAccessMode::ReadOnly, ..all }
            }
            TransactionMode::IsolationLevel(TransactionIsolationLevel::Serializable) => {
                Self { isolation: Isolation::Serializable, ..all }
            }
            TransactionMode::IsolationLevel(_) => Self { isolation: Isolation::Snapshot, ..all },
        })
    }
}

impl OpenTransaction {
    pub(super) fn new(modes: Modes, is_implicit: bool) -> Self {
        Self {
            modes,
            is_implicit,
            has_failed: false,
            view: None,
            savepoints: Vec::new(),
            began: Instant::now(),
        }
    }

    /// Returns the state if a statement may use the transaction.
    pub(super) fn usable(&self) -> Result<Option<&View>> {
        if self.has_failed {
            return Err(fail(
                "25P02",
                "current transaction is aborted, commands ignored until end of transaction block",
            ));
        }
        if self.view.is_some() && self.began.elapsed() > TRANSACTION_TIME_MAX {
            return Err(fail(
                "25P04",
                format!(
                    "a transaction can last {}",
                    humantime::format_duration(TRANSACTION_TIME_MAX)
                ),
            ));
        }
        Ok(self.view.as_ref())
    }

    /// Sets the first state, to which the savepoints so far return.
    pub(super) fn start(&mut self, view: &View) {
        self.savepoints.iter_mut().for_each(|(_, saved)| *saved = Some(view.transaction.clone()));
        (self.view, self.began) = (Some(view.clone()), Instant::now());
    }

    fn savepoint(&mut self, sql: &Sql) -> Result<&'static str> {
        let find = |wanted| {
            let position = self.savepoints.iter().rposition(|(known, _)| *known == name(wanted));
            position.ok_or_else(|| {
                fail("3B001", format!("savepoint {:?} does not exist", name(wanted)))
            })
        };
        match sql {
            Sql::Rollback { savepoint: Some(savepoint), .. } => {
                self.savepoints.truncate(find(savepoint)? + 1);
                if let (Some(view), Some((_, Some(saved)))) =
                    (&mut self.view, self.savepoints.last())
                {
                    view.transaction.restore(saved);
                }
                self.has_failed = false;
                Ok("ROLLBACK")
            }
            Sql::ReleaseSavepoint { name } => self
                .usable()
                .and(find(name))
                .map(|position| self.savepoints.truncate(position))
                .map(|()| "RELEASE"),
            Sql::Savepoint { name: savepoint } => {
                let saved = self.usable()?.map(|view| view.transaction.clone());
                let bytes: u64 = self
                    .savepoints
                    .iter()
                    .filter_map(|it| it.1.as_ref())
                    .map(Transaction::buffered_bytes)
                    .sum();
                if self.savepoints.len() >= SAVEPOINTS_MAX || bytes > SAVEPOINT_BYTES_MAX {
                    let text = format!(
                        "a transaction can have {SAVEPOINTS_MAX} savepoints, with {} MiB of changes in all",
                        SAVEPOINT_BYTES_MAX >> 20
                    );
                    return Err(
                        too_large(text).hint("RELEASE the savepoints that are no longer needed")
                    );
                }
                self.savepoints.push((name(savepoint), saved));
                Ok("SAVEPOINT")
            }
            _ => Ok(""),
        }
    }
}

impl State {
    /// Changes the modes of the open transaction.
    fn set_modes(&mut self, modes: &[TransactionMode]) -> Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        let modes = open.modes.with(modes);
        if open.usable()?.is_some()
            && (modes.isolation != open.modes.isolation
                || open.modes.is_read_only && !modes.is_read_only)
        {
            return Err(fail(
                "25001",
                "the modes of a transaction must be set before its first query",
            ));
        }
        open.modes = modes;
        Ok(())
    }
}

impl Connection {
    /// Executes a statement for which [`crate::Statement::is_transaction_control`] holds, and returns its command tag.
    ///
    /// # Errors
    /// Fails if the statement is not allowed now, or if a commit fails. The transaction has then ended.
    #[boxed]
    pub async fn control(&self, sql: &Sql) -> Result<&'static str> {
        let state = &mut *self.state.lock().await;
        let result = match sql {
            Sql::StartTransaction { modes, .. } => {
                state
                    .open
                    .get_or_insert_with(|| OpenTransaction::new(state.defaults, false))
                    .is_implicit = false;
                state.set_modes(modes).map(|()| "BEGIN")
            }
            Sql::Set(Set::SetTransaction { snapshot: Some(_), .. }) => {
                Err(unsupported("SET TRANSACTION SNAPSHOT"))
            }
            Sql::Set(Set::SetTransaction { modes, session: true, .. }) => {
                state.defaults = state.defaults.with(modes);
                Ok("SET")
            }
            Sql::Set(Set::SetTransaction { modes, .. }) => state.set_modes(modes).map(|()| "SET"),
            Sql::Commit { chain: true, .. } | Sql::Rollback { chain: true, .. }
                if state.open.as_ref().is_none_or(|it| it.is_implicit) =>
            {
                Err(fail("25P01", "AND CHAIN can only be used in a transaction"))
            }
            Sql::Commit { chain, .. } | Sql::Rollback { chain, savepoint: None } => {
                let modes = state.open.as_ref().filter(|_| *chain).map(|open| open.modes);
                let tag = self.end(state, matches!(sql, Sql::Commit { .. })).await?;
                state.open = modes.map(|modes| OpenTransaction::new(modes, false));
                Ok(tag)
            }
            _ => match state.open.as_mut().filter(|open| !open.is_implicit) {
                Some(open) => open.savepoint(sql),
                None => Err(fail("25P01", "savepoints can only be used in a transaction")),
            },
        };
        result.inspect_err(|_| state.open.iter_mut().for_each(|open| open.has_failed = true))
    }

    async fn end(&self, state: &mut State, commits: bool) -> Result<&'static str> {
        match state.open.take() {
            Some(open) if commits && !open.has_failed => {
                open.usable()?;
                if let Some(view) = open.view.filter(|view| view.transaction.has_changes()) {
                    let _shared = std::sync::Arc::clone(&view.database.gate).read_owned().await;
                    self.commit(view).await?;
                }
                Ok("COMMIT")
            }
            None if commits => Ok("COMMIT"),
            _ => Ok("ROLLBACK"),
        }
    }

    /// Groups the following statements into one transaction, unless one is open.
    pub async fn begin_implicit(&self) {
        let state = &mut *self.state.lock().await;
        state.open.get_or_insert_with(|| OpenTransaction::new(state.defaults, true));
    }

    /// Commits the transaction that [`Self::begin_implicit`] has begun, or rolls it back if it has failed.
    ///
    /// # Errors
    /// Fails if the commit does.
    pub async fn end_implicit(&self) -> Result<()> {
        let state = &mut *self.state.lock().await;
        if state.open.as_ref().is_some_and(|open| open.is_implicit) {
            self.end(state, true).await?;
        }
        Ok(())
    }

    /// Marks the open transaction as failed.
    pub async fn fail(&self) {
        self.state.lock().await.open.iter_mut().for_each(|open| open.has_failed = true);
    }

    /// Returns the state of the transaction.
    pub async fn status(&self) -> TransactionStatus {
        match self.state.lock().await.open.as_ref().filter(|open| !open.is_implicit) {
            None => TransactionStatus::Idle,
            Some(open) if open.has_failed => TransactionStatus::Failed,
            Some(open) => TransactionStatus::Open(open.savepoints.len()),
        }
    }

    /// Executes `SET CONSTRAINTS`. No names mean all.
    pub(super) async fn set_constraints(&self, names: &[String], is_immediate: bool) -> Result<()> {
        let state = &mut *self.state.lock().await;
        self.view(state).await?;
        let Some(View { transaction, .. }) = state.open.as_mut().and_then(|it| it.view.as_mut())
        else {
            return Ok(());
        };
        for name in names {
            let tables = || transaction.catalog.tables.values();
            if !tables().any(|it| it.has_constraint(name)) {
                return Err(fail("42704", format!("there is no constraint `{name}`")));
            }
            if !is_immediate
                && !tables()
                    .flat_map(|it| &it.foreign_keys)
                    .any(|it| it.name == *name && it.is_deferred)
            {
                return Err(unsupported(format!(
                    "deferring `{name}`, which is not INITIALLY DEFERRED,"
                )));
            }
            transaction.constraints.set(Some(name.clone()), is_immediate);
        }
        if names.is_empty() {
            transaction.constraints.set(None, is_immediate);
        }
        crate::writer::check_immediate(transaction)
    }

    /// Returns whether a transaction has begun with `BEGIN` and has not ended.
    pub async fn is_in_transaction(&self) -> bool {
        self.status().await != TransactionStatus::Idle
    }

    /// Sets the modes of later transactions.
    pub async fn set_defaults(&self, isolation: Isolation, is_read_only: bool) {
        self.state.lock().await.defaults = Modes { isolation, is_read_only };
    }
}
