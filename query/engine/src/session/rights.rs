//! What the account of a session may do.
//!
//! The log server judges every request of the session's client. It does not see what comes from copies, states of views and shapes,
//! which all accounts of this machine share. These are found by a [`Log`], and a statement gets one only from [`Session::open_log`].

use std::collections::BTreeMap;
use std::sync::Arc;

use pyralog_client::{ClientError, Permission, Rights, Scope, VIEWS_LOG};

use super::Session;
use crate::failure::Failure;
use crate::log::Log;
use crate::materialized::definitions::{self, Definition};
use crate::materialized::refused;
use crate::moment;
use crate::server::logins::{Logins, rights};

impl Session {
    /// The same session of a query server, whose own account reads the definitions of views for users who may not.
    pub(crate) fn served_by(self, logins: &Arc<Logins>) -> Self {
        Self { logins: Some(Arc::clone(logins)), ..self }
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
        Ok(Some(log))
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
        let reads_all = |rights: &Rights| rights.allow(Permission::Read, Scope::Log, VIEWS_LOG);
        let rights = self.rights().await?;
        if reads_all(&rights) {
            let client = self.client().await.map_err(refused)?;
            return definitions::read(client).await.map_err(refused);
        }
        let Some(logins) = &self.logins else { return Ok(BTreeMap::new()) };
        let mut all = match logins.own().await {
            Ok((own, rights)) if reads_all(&rights) => {
                definitions::read(&own.client).await.map_err(refused)?
            }
            Err(failure) if !failure.is_refusal() => return Err(failure),
            _ => BTreeMap::new(), // The server has warned its operator.
        };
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

    /// What the account may do now.
    async fn rights(&mut self) -> Result<Rights, Failure> {
        rights(self.client().await.map_err(refused)?).await.map_err(refused)
    }
}
