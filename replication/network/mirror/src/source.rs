//! The flags and the credentials for the source cluster.

use std::env;
use std::path::PathBuf;

use pyralog_client::{ClientError, PublicKey, Security, Tls};
use pyralog_network_program::Failure;
use pyralog_network_program::cluster::{connect, explain};

use crate::site::{At as _, Site};

const LABEL: &str = "the source";

pub(crate) const CREDENTIALS_HELP: &str = "To log in to the source, set PYRALOG_SOURCE_TOKEN, or \
    PYRALOG_SOURCE_USER and PYRALOG_SOURCE_PASSWORD. The login for this cluster is never sent to the source.";

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Source")]
pub(crate) struct SourceArgs {
    /// Servers of the cluster to copy from
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) source: Vec<String>,
    /// Use TLS for the source, and trust the certificate authorities of the system
    #[arg(long)]
    source_tls: bool,
    /// Use TLS for the source, and trust the certificate authorities in this file
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// Log in to the source with this client certificate
    #[arg(long, value_name = "FILE", requires = "source_certificate_key")]
    source_certificate: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "source_certificate")]
    source_certificate_key: Option<PathBuf>,
    /// Accept only logs that this key signs, as shown by `pyralog key` on the source (repeatable). By default, the first
    /// key seen is trusted
    #[arg(long = "key", value_name = "HEX", value_parser = PublicKey::parse)]
    pub(crate) keys: Vec<PublicKey>,
    /// Copy from a source with accounts although this cluster has none, so that anyone who reaches it can read the copies
    #[arg(long)]
    allow_anonymous: bool,
}

impl SourceArgs {
    pub(crate) async fn connect(&self, local: &Site) -> Result<Site, Failure> {
        if self.source.is_empty() {
            return Err(Failure::usage("--source is required"));
        }
        let connected = async { connect(&self.source, self.security().map_err(explain)?).await };
        let hint = "the source has its own flags and login: see --source-ca and PYRALOG_SOURCE_TOKEN in --help";
        let client = connected.await.map_err(|failure| failure.with_context(LABEL).hint(hint))?;
        if client.server().cluster == local.client.server().cluster {
            return Err(Failure::usage("--source and --server have the same cluster id"));
        }
        let source = Site { client, label: LABEL };
        self.check_protection(local, &source).await?;
        Ok(source)
    }

    /// Fails with [`Status::Usage`](pyralog_network_program::Status::Usage) if the source requires a login and this
    /// cluster does not.
    pub(crate) async fn check_protection(
        &self,
        local: &Site,
        source: &Site,
    ) -> Result<(), Failure> {
        let has_accounts = async |site: &Site| {
            site.client.rights().await.at(site).map(|rights| !rights.account.is_empty())
        };
        if self.allow_anonymous || has_accounts(local).await? || !has_accounts(source).await? {
            return Ok(());
        }
        let text =
            "the source has accounts, but this cluster has none, so its copies would need no login";
        Err(Failure::usage(text)
            .hint("run `pyralog user add NAME` here, or pass --allow-anonymous"))
    }

    pub(crate) fn security(&self) -> Result<Security, ClientError> {
        let identity = self.source_certificate.as_ref().zip(self.source_certificate_key.as_ref());
        let system = || (self.source_tls || identity.is_some()).then(Tls::trusting_system);
        let tls = self.source_ca.as_ref().map(Tls::trusting).or_else(system).transpose()?;
        let security = match (tls, identity) {
            (Some(tls), Some((certificate, key))) => {
                Security::default().with_tls(tls.with_certificate(certificate, key)?)
            }
            (Some(tls), None) => Security::default().with_tls(tls),
            (None, _) => Security::default(),
        };
        let variable =
            |name| env::var(format!("PYRALOG_SOURCE_{name}")).ok().filter(|it| !it.is_empty());
        match ["TOKEN", "USER", "PASSWORD"].map(variable) {
            [Some(token), ..] => security.with_token(&token),
            [None, Some(user), Some(password)] => Ok(security.with_password(&user, &password)),
            _ => Ok(security),
        }
    }
}
