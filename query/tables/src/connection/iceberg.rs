//! Runs the statements for Iceberg tables.

use pyralog_engine::session::Session;

use super::Connection;
use crate::dialect::table_name;
use crate::error::{Result, fail};
use crate::execution::Outcome;
use crate::iceberg::syntax::IcebergCommand;
use crate::iceberg::{IcebergCatalog, unknown_table};

impl Connection {
    pub(super) async fn iceberg_command(
        &self,
        session: &mut Session,
        command: &IcebergCommand,
    ) -> Result<Outcome> {
        let is_in_transaction =
            self.state.lock().await.open.as_ref().is_some_and(|it| !it.is_implicit);
        let mut catalog = IcebergCatalog { databases: &self.databases, session };
        Ok(Outcome::done(match command {
            IcebergCommand::Show => {
                return Ok(Outcome::table("SELECT", Box::pin(catalog.show()).await?));
            }
            _ if is_in_transaction => {
                return Err(fail("25001", "this statement cannot run in a transaction"));
            }
            IcebergCommand::Create(create) => {
                // As in a query, a table hides a log with the same name.
                let view = self.view(&mut *self.state.lock().await).await?;
                let table = view.zip(table_name(&create.source).ok()).and_then(|(view, name)| {
                    Some((
                        view.database.name.clone(),
                        view.transaction.catalog.find(&name)?.name.clone(),
                    ))
                });
                Box::pin(catalog.create(create, table, self.interface)).await?;
                "CREATE ICEBERG TABLE"
            }
            IcebergCommand::Refresh(name) => {
                Box::pin(catalog.refresh(name)).await.map(|()| "REFRESH ICEBERG TABLE")?
            }
            IcebergCommand::Drop(name, may_be_missing) => {
                if !Box::pin(catalog.drop_table(name)).await? && !may_be_missing {
                    return Err(unknown_table(name));
                }
                "DROP ICEBERG TABLE"
            }
        }))
    }
}
