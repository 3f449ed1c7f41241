//! Executes the statements that control a transaction or a session.
//!
//! The connection to the database has the transaction's state and its savepoints. This module scopes portals and variables.

use datafusion::sql::sqlparser::ast::{
    CloseCursor, ContextModifier, DiscardObject, Set, Statement as Sql, TransactionAccessMode,
    TransactionMode,
};
use pyralog_sql::syntax;
use pyralog_tables::{TransactionStatus, controls_transaction};

use super::{Connection, missing_portal, missing_statement};
use crate::server::session::{DEFAULT_ISOLATION, DEFAULT_READ_ONLY, ISOLATION, Variables};
use pyralog_engine::failure::Failure;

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
                let level = level.to_string().to_lowercase();
                self.session
                    .variables
                    .change(|it| it.show(ISOLATION, &level, ContextModifier::Local));
                Ok(())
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
        if !controls_transaction(statement) {
            return self.control_session(tag, statement).await;
        }
        let result = self.tables().control(statement).await;
        if matches!(statement, Sql::Commit { .. } | Sql::Rollback { savepoint: None, .. })
            && !self.saved_variables.is_empty()
        {
            let initial = std::mem::take(&mut self.saved_variables).swap_remove(0);
            self.session.variables.change(|variables| {
                if result != Ok("COMMIT") {
                    *variables = initial;
                }
                variables.end_transaction();
            });
            self.portals.clear();
        }
        let tag = result?;
        if self.saved_variables.is_empty() {
            self.rights_checked = None;
        }
        if let TransactionStatus::Open(savepoints) = self.tables().status().await {
            self.saved_variables.resize(savepoints + 1, self.session.variables.read(Clone::clone));
            if matches!(statement, Sql::Rollback { .. }) {
                self.portals.retain(|_, it| it.depth <= savepoints);
            }
            self.portals.values_mut().for_each(|it| it.depth = it.depth.min(savepoints + 1));
        }
        match statement {
            Sql::StartTransaction { modes, .. } => self.show_modes(modes, false)?,
            Sql::Set(Set::SetTransaction { modes, session, .. }) => {
                self.show_modes(modes, *session)?;
            }
            Sql::Rollback { savepoint: Some(_), .. }
                if let Some(saved) = self.saved_variables.last() =>
            {
                self.session.variables.change(|variables| variables.clone_from(saved));
            }
            _ => {}
        }
        Ok(tag.to_owned())
    }

    async fn control_session(&mut self, tag: &str, statement: &Sql) -> Result<String, Failure> {
        match statement {
            Sql::Deallocate { name, .. }
                if name.quote_style.is_none() && syntax::name(name) == "all" =>
            {
                self.statements.clear();
                return Ok(format!("{tag} ALL"));
            }
            Sql::Deallocate { name, .. } => {
                let name = syntax::name(name);
                self.statements.remove(&name).ok_or_else(|| missing_statement(&name))?;
            }
            Sql::Close { cursor: CloseCursor::All } => self.portals.clear(),
            Sql::Close { cursor: CloseCursor::Specific { name } } => {
                let name = syntax::name(name);
                self.portals.remove(&name).ok_or_else(|| missing_portal(&name))?;
            }
            Sql::Discard { object_type } => {
                if *object_type == DiscardObject::ALL {
                    if !self.saved_variables.is_empty() {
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
