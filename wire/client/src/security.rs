//! How a client says who it is, and whether it encrypts.

use std::fmt;
use std::sync::Arc;

use pyralog_wire::message::{Login, LoginStep, Mechanism, Reply, Response};
use pyralog_wire::scram::{ClientExchange, Random, Salted};
use pyralog_wire::{ErrorCode, ErrorReply, name};
use tokio::sync::{Mutex, oneshot};

use crate::error::ClientError;
use crate::host::Host;
use crate::link::{Link, Outgoing, ReplyTo};
use crate::tls::Tls;

/// What a client needs for a server with accounts or TLS. The default is nothing.
///
/// ```no_run
/// use pyralog_client::{Client, ClientConfig, ClientError, Security};
///
/// async fn connect(password: &str) -> Result<Client, ClientError> {
///     let security = Security::default().with_password("bob", password);
///     Client::connect_with(["127.0.0.1:7400"], ClientConfig::default(), security).await
/// }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Security {
    credentials: Option<Arc<Credentials>>,
    pub(crate) tls: Option<Tls>,
}

struct Credentials {
    name: String,
    password: String,
    /// What the last login has made of the password.
    salted: Mutex<Option<Salted>>,
}

// A lock that a panic leaves behind is open, and what it holds is whole.
impl std::panic::RefUnwindSafe for Credentials {}

impl Security {
    /// Every connection is encrypted. The client never falls back to plain text.
    #[must_use]
    pub fn with_tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Every connection logs in with this name and password, by SCRAM: the password is not sent. A server without accounts is used
    /// without a login.
    #[must_use]
    pub fn with_password(mut self, name: &str, password: &str) -> Self {
        let (name, password) = (name.to_owned(), password.to_owned());
        self.credentials = Some(Arc::new(Credentials { name, password, salted: Mutex::default() }));
        self
    }

    /// The same with a token, as `pyralog token add` prints it.
    ///
    /// # Errors
    /// [`ClientError::Config`] if the text is no token.
    pub fn with_token(self, token: &str) -> Result<Self, ClientError> {
        let problem = || ClientError::config("token", "expected USER+LABEL~SECRET");
        let (name, password) = name::split_token(token).ok_or_else(problem)?;
        Ok(self.with_password(name, password))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Sixteen bytes that nobody can guess.
pub(crate) fn random(host: &dyn Host) -> Random {
    (u128::from(host.entropy()) << 64 | u128::from(host.entropy())).to_le_bytes()
}

/// Logs a new connection in, if the client has credentials and the server has accounts.
pub(crate) async fn log_in(host: &dyn Host, link: &Link) -> Result<(), ClientError> {
    let Some(credentials) = host.security().and_then(|it| it.credentials.as_deref()) else {
        return Ok(());
    };
    let (exchange, first) = ClientExchange::begin(&credentials.name, random(host));
    let is_open = |it: &ErrorReply| it.is(ErrorCode::NoAccounts) || it.is(ErrorCode::UnknownKind);
    let challenge = match step(link, first).await {
        Err(ClientError::Server(reply)) if is_open(&reply) => return Ok(()),
        challenge => challenge?.message,
    };
    let mut salted = credentials.salted.lock().await;
    let answer = exchange.answer(&challenge, &credentials.password, &mut salted);
    drop(salted);
    let (proof, expected) = answer.ok_or(ClientError::Unexpected { expected: "a challenge" })?;
    if step(link, proof).await?.message == expected {
        return Ok(());
    }
    Err(ClientError::Unexpected { expected: "a proof that the server knows the account" })
}

async fn step(link: &Link, message: Vec<u8>) -> Result<LoginStep, ClientError> {
    let (reply, answer) = oneshot::channel();
    let request = Login { mechanism: Mechanism::ScramSha256, message }.into();
    link.send(Outgoing { request, payload: None, reply_to: ReplyTo::One(reply) });
    match answer.await.map_err(|_dropped| ClientError::Closed)??.reply {
        Reply::Done(Response::Login(step)) => Ok(step),
        Reply::Done(_) => Err(ClientError::Unexpected { expected: "a step of the login" }),
        Reply::Refused(reply) => Err(ClientError::Server(reply)),
    }
}
