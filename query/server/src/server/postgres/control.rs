//! Executes the statements that control a transaction or a session.
//!
//! The connection to the database has the transaction's snapshot and changes. This module scopes portals and variables.

use datafusion::sql::sqlparser::ast::{
    CloseCursor, ContextModifier, DiscardObject, Ident, Set, Statement as Sql,
    TransactionAccessMode, TransactionMode,
};
use pyralog_tables::controls_transaction;

use super::statement::normalized;
use super::{Connection, missing_portal, missing_statement};
use crate::limits::SAVEPOINTS_MAX;
use crate::server::session::{DEFAULT_ISOLATION, DEFAULT_READ_ONLY, ISOLATION, Variables};
use pyralog_engine::failure::Failure;

/// An open transaction.
pub(super) struct Transaction {
    pub(super) has_failed: bool,
    /// The variables at `BEGIN`.
    variables: Variables,
    /// The name of each savepoint and the variables at that point, oldest first.
    savepoints: Vec<(String, Variables)>,
}

impl Transaction {
    fn find(&self, name: &Ident) -> Result<usize, Failure> {
        let name = normalized(name);
        self.savepoints.iter().rposition(|(known, _)| *known == name).ok_or_else(|| {
            Failure::usage(format!("savepoint {name:?} does not exist")).with_sqlstate("3B001")
        })
    }
}

impl Connection {
    /// Executes a control statement and returns its command tag, which is usually `tag`.
    pub(super) async fn control(&mut self, tag: &str, statement: &Sql) -> Result<String, Failure> {
        let before = self.session.variables.read(Clone::clone);
        let tag = self.change_state(tag, statement).await;
        if self.session.variables.read(|now| *now != before) {
            self.apply_defaults().await;
        }
        tag
    }

    /// Gives later transactions the modes that the variables name.
    pub(super) async fn apply_defaults(&self) {
        let (isolation, is_read_only) =
            self.session.variables.read(Variables::transaction_defaults);
        self.tables().set_defaults(isolation, is_read_only).await;
    }

    /// Sets the variables that show the modes of the open transaction, or those of the session.
    fn show_modes(&self, modes: &[TransactionMode], is_session: bool) -> Result<(), Failure> {
        modes.iter().try_for_each(|mode| match (mode, is_session) {
            (TransactionMode::IsolationLevel(level), false) => {
                self.session.set(ISOLATION, Some(&level.to_string()), ContextModifier::Local)
            }
            (TransactionMode::IsolationLevel(level), true) => {
                let level = level.to_string();
                self.session.set(DEFAULT_ISOLATION, Some(&level), ContextModifier::Session)
            }
            (TransactionMode::AccessMode(access), true) => {
                let value = (*access == TransactionAccessMode::ReadOnly).to_string();
                self.session.set(DEFAULT_READ_ONLY, Some(&value), ContextModifier::Session)
            }
            (TransactionMode::AccessMode(_), false) => Ok(()),
        })
    }

    async fn change_state(&mut self, tag: &str, statement: &Sql) -> Result<String, Failure> {
        if controls_transaction(statement)
            && let Err(failure) = self.tables().control(statement).await
        {
            if matches!(statement, Sql::Commit { .. })
                && let Some(ended) = self.transaction.take()
            {
                self.session.variables.change(|variables| *variables = ended.variables);
            }
            return Err(failure);
        }
        let variables = self.session.variables.read(Clone::clone);
        match statement {
            Sql::StartTransaction { modes, .. } => {
                if self.transaction.is_none() {
                    self.begin();
                }
                self.show_modes(modes, false)?;
            }
            Sql::Set(Set::SetTransaction { modes, session, .. }) => {
                self.show_modes(modes, *session)?;
            }
            Sql::Commit { chain, .. } | Sql::Rollback { chain, savepoint: None } => {
                let Some(ended) = self.transaction.take() else { return Ok(tag.to_owned()) };
                let is_rollback = ended.has_failed || tag == "ROLLBACK";
                self.session.variables.change(|variables| {
                    if is_rollback {
                        *variables = ended.variables;
                    }
                    variables.end_transaction();
                });
                self.portals.clear();
                if *chain {
                    self.begin();
                }
                return Ok(if is_rollback { "ROLLBACK" } else { tag }.to_owned());
            }
            Sql::Savepoint { name } => {
                let savepoints = &mut self.open_transaction(tag)?.savepoints;
                if savepoints.len() >= SAVEPOINTS_MAX {
                    let text = format!("a transaction can have {SAVEPOINTS_MAX} savepoints");
                    return Err(Failure::usage(text).with_sqlstate("54000"));
                }
                savepoints.push((normalized(name), variables));
            }
            Sql::ReleaseSavepoint { name } => {
                let transaction = self.open_transaction(tag)?;
                transaction.savepoints.truncate(transaction.find(name)?);
            }
            Sql::Rollback { savepoint: Some(name), .. } => {
                let transaction = self.open_transaction("ROLLBACK TO SAVEPOINT")?;
                let index = transaction.find(name)?;
                transaction.savepoints.truncate(index + 1);
                transaction.has_failed = false;
                let saved = transaction.savepoints[index].1.clone();
                self.session.variables.change(|variables| *variables = saved);
            }
            _ => return self.control_session(tag, statement).await,
        }
        Ok(tag.to_owned())
    }

    /// Returns the open transaction, which `command` requires.
    pub(super) fn open_transaction(&mut self, command: &str) -> Result<&mut Transaction, Failure> {
        self.transaction.as_mut().ok_or_else(|| {
            Failure::usage(format!("{command} can only be used in a transaction"))
                .with_sqlstate("25P01")
        })
    }

    fn begin(&mut self) {
        self.rights_checked = None;
        let variables = self.session.variables.read(Clone::clone);
        self.transaction =
            Some(Transaction { has_failed: false, variables, savepoints: Vec::new() });
    }

    async fn control_session(&mut self, tag: &str, statement: &Sql) -> Result<String, Failure> {
        match statement {
            Sql::Deallocate { name, .. }
                if name.quote_style.is_none() && normalized(name) == "all" =>
            {
                self.statements.clear();
                return Ok(format!("{tag} ALL"));
            }
            Sql::Deallocate { name, .. } => {
                let name = normalized(name);
                self.statements.remove(&name).ok_or_else(|| missing_statement(&name))?;
            }
            Sql::Close { cursor: CloseCursor::All } => self.portals.clear(),
            Sql::Close { cursor: CloseCursor::Specific { name } } => {
                let name = normalized(name);
                self.portals.remove(&name).ok_or_else(|| missing_portal(&name))?;
            }
            Sql::Discard { object_type } => {
                if *object_type == DiscardObject::ALL {
                    if self.transaction.is_some() {
                        let failure = Failure::usage("DISCARD ALL cannot run in a transaction");
                        return Err(failure.with_sqlstate("25001"));
                    }
                    self.statements.clear();
                    self.portals.clear();
                }
                self.session.execute(statement).await?;
                return Ok(format!("{tag} {object_type}"));
            }
            Sql::Set(_) | Sql::Reset(_) => {
                self.user.again().await?;
                self.session.execute(statement).await?;
            }
            _ => {}
        }
        Ok(tag.to_owned())
    }
}
