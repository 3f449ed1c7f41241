//! Authentication and encryption settings of a client.

use std::fmt;
use std::sync::Arc;

use pyralog_wire::message::{Login, LoginStep, Mechanism, Reply, Response};
use pyralog_wire::scram::{ClientExchange, Random, Salted, relayed};
use pyralog_wire::{ErrorCode, name};
use tokio::sync::{Mutex, oneshot};

use crate::client::Client;
use crate::directory::Target;
use crate::error::ClientError;
use crate::host::Host;
use crate::link::{Link, Outgoing, ReplyTo};
use crate::tls::Tls;

/// The credentials and TLS settings of a client. The default uses neither authentication nor TLS.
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

/// A SCRAM-SHA-256 login that a query server relays for one of its clients. The caller must apply its own timeout.
#[doc(hidden)]
#[derive(Debug)]
pub struct LoginRelay {
    link: Link,
    name: String,
    challenge: Vec<u8>,
}

struct Credentials {
    name: String,
    password: String,
    /// The salted password, cached from the last login.
    salted: Mutex<Option<Salted>>,
}

// A panic releases the lock and leaves its content valid.
impl std::panic::RefUnwindSafe for Credentials {}

impl Security {
    /// Encrypts every connection with TLS. The client never falls back to plaintext.
    #[must_use]
    pub fn with_tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Authenticates every connection with this name and password. The login uses SCRAM, so the password is never sent.
    /// If the server has no accounts, the client connects without logging in.
    #[must_use]
    pub fn with_password(mut self, name: &str, password: &str) -> Self {
        let (name, password) = (name.to_owned(), password.to_owned());
        self.credentials = Some(Arc::new(Credentials { name, password, salted: Mutex::default() }));
        self
    }

    /// Authenticates every connection with a token, as printed by `pyralog token add`.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the token is malformed.
    pub fn with_token(self, token: &str) -> Result<Self, ClientError> {
        let problem = || ClientError::config("token", "expected USER+LABEL~SECRET");
        let (name, password) = name::split_token(token).ok_or_else(problem)?;
        Ok(self.with_password(name, password))
    }
}

impl LoginRelay {
    /// Relays the first message of a client that logs in as `name`. The exchange changes the account of a connection
    /// of `client`, so `client` must have no clones.
    ///
    /// # Errors
    /// Fails if `client` lacks `admin:query`, or if the message is malformed.
    pub async fn begin(client: Client, name: &str, first: &[u8]) -> Result<Self, ClientError> {
        let link = client.hub().link(Target::Any).await?;
        let challenge = step(&link, relayed(name, first)).await?.message;
        Ok(Self { link, name: name.to_owned(), challenge })
    }

    /// Returns the server's first message.
    #[must_use]
    pub fn challenge(&self) -> &[u8] {
        &self.challenge
    }

    /// Relays the client's proof. Returns the server's final message, and `trust` with credentials for the account.
    /// They are valid until the password changes.
    ///
    /// # Errors
    /// Returns [`ErrorCode::LoginFailed`] if the proof is invalid.
    pub async fn finish(
        self,
        proof: &[u8],
        trust: Security,
    ) -> Result<(Vec<u8>, Security), ClientError> {
        let last = step(&self.link, proof.to_vec()).await?.message;
        let (message, keys) = Salted::from_relay(&self.challenge, &last)
            .ok_or(ClientError::Unexpected { expected: "the keys of a relayed login" })?;
        let credentials =
            Credentials { name: self.name, password: String::new(), salted: Some(keys).into() };
        Ok((message, Security { credentials: Some(Arc::new(credentials)), ..trust }))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Returns 16 unpredictable random bytes.
pub(crate) fn random(host: &dyn Host) -> Random {
    (u128::from(host.entropy()) << 64 | u128::from(host.entropy())).to_le_bytes()
}

/// Authenticates a new connection, if the client has credentials and the server has accounts.
pub(crate) async fn log_in(host: &dyn Host, link: &Link) -> Result<(), ClientError> {
    let Some(credentials) = host.security().and_then(|it| it.credentials.as_deref()) else {
        return Ok(());
    };
    let (exchange, first) = ClientExchange::begin(&credentials.name, random(host));
    let challenge = match step(link, first).await {
        Err(ClientError::Server(reply)) if reply.is(ErrorCode::NoAccounts) => return Ok(()),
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
        Reply::Done(_) => Err(ClientError::Unexpected { expected: "the next step of the login" }),
        Reply::Refused(reply) => Err(ClientError::Server(reply)),
    }
}
