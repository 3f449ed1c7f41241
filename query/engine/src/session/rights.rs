//! Authorization of a session's statements.
//!
//! The log server authorizes every request of the session's client. It does not see reads of columnar copies, view
//! states and cached schemas, which all accounts on this host share. These can only be reached through a [`Log`], and a
//! statement obtains one only from [`Session::open_log`], which checks the permission.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use pyralog_client::{Client, ClientError, Permission, Rights, Scope, VIEWS_LOG};

use super::Session;
use crate::catalog::Catalog;
use crate::distributed::Distribution;
use crate::failure::{Failure, Status, refused};
use crate::log::Log;
use crate::materialized::definitions::Definition;
use crate::moment;
use crate::registry::Registry;
use crate::search::log_index::LogIndexes;
use crate::settings::Settings;

/// The account of a query server, which reads the catalog on behalf of users who may not read all of it.
#[async_trait]
pub trait ServerAccount: Send + Sync {
    /// Returns a client that is logged in as this account, and the account's current rights.
    async fn client(self: Arc<Self>) -> Result<(Client, Rights), Failure>;
}

/// Returns a client that has `permission` on the catalog, and its rights. This is `client`, or else that of the query server.
pub(crate) async fn catalog_client(
    client: Client,
    server_account: Option<Arc<dyn ServerAccount>>,
    permission: Permission,
) -> Result<Option<(Client, Rights)>, Failure> {
    let is_allowed =
        |(_, rights): &(Client, Rights)| rights.allow(permission, Scope::Log, VIEWS_LOG);
    let own = (client.clone(), client.rights().await.map_err(refused)?);
    match server_account.filter(|_| !is_allowed(&own)) {
        None => Ok(Some(own).filter(is_allowed)),
        Some(account) => match account.client().await {
            Err(failure) if failure.is_refusal() => Ok(None), // The server has warned its operator.
            client => Ok(Some(client?).filter(is_allowed)),
        },
    }
}

fn cannot_open(log: &str, error: ClientError) -> Failure {
    let failure = refused(error);
    if failure.status() != Status::Unavailable {
        return failure;
    }
    let message = format!("cannot open `{log}`: {}", failure.message());
    failure.renamed(message)
}

impl Session {
    /// Creates a session that has these rights, but can reach neither the log server nor any file. Its statements can read only the
    /// tables that a data model adds.
    ///
    /// # Errors
    /// Fails like [`Session::new`].
    pub fn confined(settings: Settings, rights: Rights) -> Result<Self, Failure> {
        let settings = Settings { files: false, file_roots: [].into(), cache: None, ..settings };
        Ok(Self { confinement: Some(rights), ..Self::new(settings)? })
    }

    /// Attaches the query server's account, which reads view definitions on behalf of users who may not read the
    /// catalog.
    #[must_use]
    pub fn served_by(self, account: Arc<dyn ServerAccount>) -> Self {
        Self { server_account: Some(account), ..self }
    }

    /// Lets large queries also run on other query servers.
    #[must_use]
    pub fn with_distribution(self, distribution: Option<Distribution>) -> Self {
        Self { distribution, ..self }
    }

    /// Opens a log. Without an exact match, the name is matched case-insensitively if that is unambiguous. Returns
    /// `None` if no such log is visible to the account.
    ///
    /// # Errors
    /// Fails if the account lacks `permission` on the log, or with a connection, timeout or server error.
    pub(crate) async fn open_log(
        &self,
        name: &str,
        permission: Permission,
    ) -> Result<Option<Log>, Failure> {
        if self.confinement.is_some() {
            let failure = Failure::usage(format!("there is no table `{name}`"));
            return Err(failure.hint("code on the server cannot read logs").with_sqlstate("42P01"));
        }
        let rights = self.rights().await?;
        let client = self.client().await.map_err(refused)?;
        let mut opened = None;
        // The name may belong to a view, and looking it up must not cause a denial in the audit log.
        if rights.show(Scope::Log, name) {
            opened = match Log::open(client, name).await {
                Err(ClientError::UnknownLog { .. } | ClientError::Name(_)) => None,
                log => Some(log.map_err(|error| cannot_open(name, error))?),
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
        let accounts = (log.client.clone(), self.server_account.clone());
        let indexes = LogIndexes::new(accounts, log.identity.clone(), self.cache.indexes.clone());
        Ok(Some(Log { registry, indexes: Some(indexes), ..log }))
    }

    /// Fails unless the account has `permission` on the name of a log that was not found. Only such an account may
    /// learn that the log does not exist.
    ///
    /// # Errors
    /// Also fails with a connection, timeout or server error.
    pub async fn require(&mut self, permission: Permission, name: &str) -> Result<(), Failure> {
        let Err(refusal) = self.rights().await?.require(permission, Scope::Log, name) else {
            return Ok(());
        };
        // Send a request that the log server also denies, so that the denial appears in the audit log.
        self.client().await.map_err(refused)?.metadata(name).await.ok();
        Err(refusal.into())
    }

    /// Returns the materialized views and declared tables that are visible to the account, keyed by lowercase name.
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
            rights.show(Scope::Log, log) || rights.show(Scope::Log, &log.to_lowercase())
        };
        all.retain(|_, definition| definition.tables().iter().all(|name| is_shown(name)));
        Ok(all)
    }

    /// Returns the session's [`catalog_client`].
    pub(crate) async fn catalog_client(
        &self,
        permission: Permission,
    ) -> Result<Option<(Client, Rights)>, Failure> {
        let client = self.client().await.map_err(refused)?.clone();
        catalog_client(client, self.server_account.clone(), permission).await
    }

    /// Returns whether the session belongs to a query server, whose process outlives its statements.
    pub(crate) fn is_served(&self) -> bool {
        self.server_account.is_some()
    }

    /// Returns the account's current rights.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn rights(&self) -> Result<Rights, Failure> {
        if let Some(rights) = &self.confinement {
            return Ok(rights.clone());
        }
        self.client().await.map_err(refused)?.rights().await.map_err(refused)
    }
}
