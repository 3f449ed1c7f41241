//! Passes `CREATE INDEX` and `DROP INDEX` to the engine if they concern logs. Tables and their indexes take precedence.

use datafusion::sql::sqlparser::ast::{ObjectType, Statement as Sql};
use pyralog_client::Permission;
use pyralog_engine::search::definition::search_index;
use pyralog_engine::session::Session;
use pyralog_sql::syntax::dotted;

use super::Connection;
use crate::dialect::{last_name, table_name};
use crate::error::{Result, fail};

impl Connection {
    /// Executes a statement and returns its command tag, or returns `None` if it concerns no index of a log.
    pub(super) async fn change_log_indexes(
        &self,
        session: &mut Session,
        sql: &Sql,
    ) -> Result<Option<&'static str>> {
        if !matches!(sql, Sql::CreateIndex(_) | Sql::Drop { object_type: ObjectType::Index, .. }) {
            return Ok(None);
        }
        let (catalog, is_in_transaction) = {
            let state = &mut *self.state.lock().await;
            let catalog = self.view(state).await?.map(|view| view.transaction.catalog);
            (catalog.unwrap_or_default(), state.open.as_ref().is_some_and(|it| !it.is_implicit))
        };
        let in_transaction =
            || fail("25001", "an index of a log cannot be created or dropped in a transaction");
        match sql {
            Sql::CreateIndex(create)
                if !table_name(&create.table_name)
                    .is_ok_and(|it| catalog.tables.contains_key(&it)) =>
            {
                let name = dotted(&create.table_name);
                if !session.has_log(&name).await? {
                    if search_index(create)?.is_some() {
                        session.require(Permission::Read, &name).await?;
                    }
                    return Ok(None);
                }
                if is_in_transaction {
                    return Err(in_transaction());
                }
                Ok(session.create_log_index(create).await?.then_some("CREATE INDEX"))
            }
            Sql::Drop { names, if_exists, .. } => {
                let (mut of_logs, mut has_others) = (Vec::new(), false);
                for name in names {
                    let is_of_table =
                        catalog.tables.values().any(|it| it.has_index(&last_name(name)));
                    if !is_of_table && session.has_log_index(&dotted(name)).await? {
                        of_logs.push(dotted(name));
                    } else {
                        has_others |= is_of_table || !if_exists;
                    }
                }
                match (&of_logs[..], has_others) {
                    ([], _) if !catalog.tables.is_empty() => Ok(None),
                    ([], true) => Err(fail("42704", format!("there is no index `{}`", names[0]))),
                    ([], false) => Ok(Some("DROP INDEX")),
                    ([first, ..], true) => Err(fail(
                        "0A000",
                        format!("`{first}` is an index of a log, but not all other names are"),
                    )),
                    _ if is_in_transaction => Err(in_transaction()),
                    _ => session.drop_log_indexes(&of_logs).await.map(|()| Some("DROP INDEX")),
                }
            }
            _ => Ok(None),
        }
    }
}
