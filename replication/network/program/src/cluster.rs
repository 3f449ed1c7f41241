//! Connects to a Pyralog cluster, and converts the client's errors to exit codes.

use std::env;
use std::path::PathBuf;

use pyralog_client::{Client, ClientConfig, ClientError, Security, Tls};

use crate::{Failure, Status};

/// The flags that select the user's own cluster. `pyralog network` passes its settings and its saved login in the
/// environment.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterArgs {
    /// Servers of your cluster
    #[arg(short, long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(env = "PYRALOG__CLIENT__SERVERS", default_value = "127.0.0.1:7400")]
    pub server: Vec<String>,
    /// Use TLS, and trust the certificate authorities in this file
    #[arg(long, value_name = "FILE", env = "PYRALOG__CLIENT__CA")]
    pub ca: Option<PathBuf>,
}

impl ClusterArgs {
    /// Connects with the TLS settings and the login of the environment.
    ///
    /// # Errors
    /// Fails if the settings are invalid, or if no server responds.
    pub async fn connect(&self) -> Result<Client, Failure> {
        connect(&self.server, self.security().map_err(explain)?).await
    }

    fn security(&self) -> Result<Security, ClientError> {
        let identity =
            variable("PYRALOG__CLIENT__CERTIFICATE").zip(variable("PYRALOG__CLIENT__KEY"));
        let uses_tls =
            identity.is_some() || variable("PYRALOG__CLIENT__TLS").is_some_and(|it| it == "true");
        let tls =
            self.ca.as_ref().map(Tls::trusting).or_else(|| uses_tls.then(Tls::trusting_system));
        let security = match (tls.transpose()?, identity) {
            (Some(tls), Some((certificate, key))) => {
                Security::default().with_tls(tls.with_certificate(certificate, key)?)
            }
            (Some(tls), None) => Security::default().with_tls(tls),
            (None, _) => Security::default(),
        };
        match ["PYRALOG_TOKEN", "PYRALOG_USER", "PYRALOG_PASSWORD"].map(variable) {
            [Some(token), ..] => security.with_token(&token),
            [None, Some(user), Some(password)] => Ok(security.with_password(&user, &password)),
            _ => Ok(security),
        }
    }
}

/// Connects to any cluster.
///
/// # Errors
/// Fails if no server responds, or if it rejects the login.
pub async fn connect(servers: &[String], security: Security) -> Result<Client, Failure> {
    let name = concat!("pyralog-network/", env!("CARGO_PKG_VERSION")).to_owned();
    let config = ClientConfig { name, ..ClientConfig::default() };
    Client::connect_with(servers, config, security).await.map_err(explain)
}

/// Converts an error of the client to a failure with the exit code that `pyralog` uses for it.
#[must_use]
#[expect(clippy::needless_pass_by_value, reason = "callers pass this function to `map_err`")]
pub fn explain(error: ClientError) -> Failure {
    let status = match &error {
        ClientError::Config { .. } | ClientError::Name(_) => Status::Usage,
        ClientError::Unverified { .. } => Status::VerificationFailed,
        error if error.is_unavailable() => Status::Unavailable,
        _ => Status::Failure,
    };
    Failure::new(status, error.to_string())
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
