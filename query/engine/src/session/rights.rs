//! What the account of a session may do.
//!
//! The log server judges every request of the session's client. It does not see what comes from copies, states of views and shapes,
//! which all accounts of this machine share. These are found by a [`Log`], and a statement gets one only from [`Session::open_log`].

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use pyralog_client::{Client, ClientError, ErrorCode, Permission, Rights, Scope, VIEWS_LOG};

use super::Session;
use crate::catalog::Catalog;
use crate::failure::Failure;
use crate::failure::refused;
use crate::log::Log;
use crate::materialized::definitions::Definition;
use crate::moment;
use crate::registry::Registry;

/// The account of a query server, which reads the catalog on behalf of users who may not read all of it.
#[async_trait]
pub trait ServerAccount: Send + Sync {
    /// Returns a client that is logged in as this account, and the account's current rights.
    async fn client(self: Arc<Self>) -> Result<(Client, Rights), Failure>;
}

/// Returns the current rights of a client. A server of release 0.1 has no accounts, and allows everything.
///
/// # Errors
/// Fails with a connection, timeout or server error.
pub async fn rights(client: &Client) -> Result<Rights, ClientError> {
    match client.rights().await {
        Err(error) if error.code() == Some(ErrorCode::UnknownKind) => Ok(Rights::of_everybody()),
        rights => rights,
    }
}

impl Session {
    /// The same session of a query server, whose own account reads the definitions of views for users who may not.
    #[must_use]
    pub fn served_by(self, account: Arc<dyn ServerAccount>) -> Self {
        Self { server_account: Some(account), ..self }
    }

    /// The log of this name, in any case if only one fits. `None` if there is none that the account may know of.
    ///
    /// # Errors
    /// If the account lacks this permission on it, or what any call can meet.
    pub(crate) async fn open_log(
        &mut self,
        name: &str,
        permission: Permission,
    ) -> Result<Option<Log>, Failure> {
        let rights = self.rights().await?;
        let client = self.client().await.map_err(refused)?;
        let mut opened = None;
        // The name may be that of a view, which must not be a refusal in the audit log.
        if rights.show(Scope::Log, name) {
            opened = match Log::open(client, name).await {
                Err(ClientError::UnknownLog { .. } | ClientError::Name(_)) => None,
                log => Some(log.map_err(refused)?),
            };
        }
        let log = if let Some(log) = opened {
            log
        } else {
            let logs = client.list_logs("").await.map_err(refused)?;
            let mut alike = logs.iter().filter(|log| log.name.eq_ignore_ascii_case(name));
            let (Some(log), None) = (alike.next(), alike.next()) else { return Ok(None) };
            Log::open(client, &log.name).await.map_err(refused)?
        };
        rights.require(permission, Scope::Log, &log.name)?;
        let registry = Registry::new(log.client.clone(), self.server_account.clone());
        Ok(Some(Log { registry, ..log }))
    }

    /// Refuses a log that was not found, unless the account has this permission on its name and so may know that it is not there.
    pub(crate) async fn require(
        &mut self,
        permission: Permission,
        name: &str,
    ) -> Result<(), Failure> {
        let Err(refusal) = self.rights().await?.require(permission, Scope::Log, name) else {
            return Ok(());
        };
        // The log server refuses this too, and writes that into the audit log.
        self.client().await.map_err(refused)?.metadata(name).await.ok();
        Err(refusal.into())
    }

    /// The materialized views and declared tables that the account may know of, by their names in lower case.
    pub(crate) async fn definitions(&mut self) -> Result<BTreeMap<String, Definition>, Failure> {
        let Some((client, _)) = self.catalog_client(Permission::Read).await? else {
            return Ok(BTreeMap::new());
        };
        let (catalog, rights) =
            (Catalog::read(&client).await.map_err(refused)?, self.rights().await?);
        let mut all = catalog.definitions();
        if rights.allow(Permission::Read, Scope::Log, VIEWS_LOG) {
            return Ok(all);
        }
        let is_shown = |name: &str| {
            let log = moment::split(name).0;
            rights.show(Scope::Log, log)
                || rights.show(Scope::Log, &log.to_lowercase())
                || self.context.table_function(name).is_ok()
        };
        all.retain(|_, definition| {
            let named = self.named(&definition.query);
            named.is_ok_and(|named| named.iter().all(|(_, name)| is_shown(name)))
        });
        Ok(all)
    }

    /// Returns a client that has `permission` on the catalog, and its rights. This is the session's own client, or else
    /// that of the query server.
    pub(super) async fn catalog_client(
        &mut self,
        permission: Permission,
    ) -> Result<Option<(Client, Rights)>, Failure> {
        let is_allowed =
            |(_, rights): &(Client, Rights)| rights.allow(permission, Scope::Log, VIEWS_LOG);
        let own = (self.client().await.map_err(refused)?.clone(), self.rights().await?);
        match self.server_account.clone().filter(|_| !is_allowed(&own)) {
            None => Ok(Some(own).filter(is_allowed)),
            Some(account) => match account.client().await {
                Err(failure) if failure.is_refusal() => Ok(None), // The server has warned its operator.
                client => Ok(Some(client?).filter(is_allowed)),
            },
        }
    }

    /// What the account may do now.
    pub(super) async fn rights(&mut self) -> Result<Rights, Failure> {
        rights(self.client().await.map_err(refused)?).await.map_err(refused)
    }
}
