//! Runs `DELETE` on a log, which erases records outside any transaction.

use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast::{Delete, Statement as Sql};
use pyralog_engine::session::{Session, deleted_table};
use pyralog_sql::syntax::dotted;

use super::Connection;
use crate::dialect::table_name;
use crate::error::{Result, fail};
use crate::execution::Outcome;

impl Connection {
    /// Returns whether the table of a `DELETE` is neither temporary nor in the database, but a log or one of its views.
    pub(super) async fn is_erasure(&self, session: &mut Session, delete: &Delete) -> Result<bool> {
        let Some(written) = deleted_table(delete).filter(|it| !session.is_temporary(it)) else {
            return Ok(false);
        };
        let name = table_name(written).unwrap_or_else(|_| dotted(written));
        if let Some(view) = self.view(&mut *self.state.lock().await).await? {
            let catalog = &view.transaction.catalog;
            if catalog.tables.contains_key(&name) || catalog.views.contains_key(&name) {
                return Ok(false);
            }
        }
        // An account that cannot list the logs gets the error for a missing table.
        let logs = session.tables().await.unwrap_or_default();
        Ok(logs.iter().any(|log| log.eq_ignore_ascii_case(&name)))
    }

    /// Erases records of a log. The condition may read tables.
    pub(super) async fn erase(&self, session: &mut Session, delete: &Delete) -> Result<Outcome> {
        {
            let state = self.state.lock().await;
            state.check_writable()?;
            if state.open.as_ref().is_some_and(|it| !it.is_implicit) {
                return Err(fail(
                    "25001",
                    "DELETE on a log cannot run in a transaction, because it cannot be rolled back",
                ));
            }
        }
        let statement = EngineStatement::Statement(Box::new(Sql::Delete(delete.clone())));
        let attached = self.attach_for_read(session, &statement).await?;
        let delete = match &attached.statement {
            EngineStatement::Statement(sql) if let Sql::Delete(delete) = &**sql => delete,
            _ => unreachable!("attaching tables does not change the kind of a statement"),
        };
        Ok(Outcome { command: "DELETE", count: Some(session.erase(delete).await?), rows: None })
    }
}
