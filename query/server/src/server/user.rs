//! The authenticated user of a request. A request gets its client only from its [`User`], so the log server authorizes every read
//! and write.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use pyralog_client::{Client, ErrorCode, ErrorReply, Grant, Permission, Rights, Scope};
use pyralog_http::credentials;
use pyralog_http::tls::Peer;
use pyralog_tables::Arrival;
use tokio::time::sleep;

use super::{HttpError, Shared, peers};
use crate::limits::RIGHTS_PAUSE;
use crate::server::logins::{Credentials, Login};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Session;
use pyralog_engine::settings::Settings;

/// A user who may use this server, with the rights that the user had at the last check.
#[derive(Clone)]
pub(super) struct User {
    pub(super) shared: Arc<Shared>,
    pub(super) rights: Arc<Rights>,
    /// The credentials with which other query servers log in for this user's queries. A SCRAM login has none.
    pub(super) credentials: Option<Arc<Credentials>>,
    login: Arc<Login>,
    /// Whether the user is admitted while the log server has no accounts.
    is_trusted: bool,
}

/// Returns whether the peer is on this host.
pub(super) fn is_local(peer: &Peer) -> bool {
    peer.address.ip().to_canonical().is_loopback()
}

impl User {
    /// Authenticates and authorizes a peer.
    ///
    /// # Errors
    /// Fails if the peer lacks TLS, a login or `read:query`, or if the log server is unavailable.
    pub(super) async fn admit(
        shared: &Arc<Shared>,
        peer: &Peer,
        credentials: Option<Credentials>,
    ) -> Result<Self, Failure> {
        if !shared.access.insecure && !is_local(peer) && !peer.is_encrypted {
            let text = "this server requires TLS for remote clients";
            let failure = Failure::from(ErrorReply::new(ErrorCode::TlsRequired, text));
            return Err(failure.hint("use https:// or sslmode=verify-full with the same port"));
        }
        let kept = credentials.clone().filter(|_| shared.membership.is_some()).map(Arc::new);
        let login = shared.logins.of(peer.address.ip(), credentials).await?;
        Ok(Self { credentials: kept, ..Self::new(shared, peer, login)? })
    }

    /// Authorizes a peer that has logged in.
    ///
    /// # Errors
    /// Fails if the account lacks `read:query`, or if a remote peer is anonymous.
    pub(super) fn new(
        shared: &Arc<Shared>,
        peer: &Peer,
        (login, rights): (Arc<Login>, Rights),
    ) -> Result<Self, Failure> {
        let is_trusted = shared.access.insecure || is_local(peer);
        let (shared, rights) = (Arc::clone(shared), Arc::new(rights));
        Self { shared, rights, credentials: None, login, is_trusted }.checked()
    }

    /// Authenticates and authorizes an HTTP request, without checking its origin.
    ///
    /// # Errors
    /// As [`User::admit`].
    pub(super) async fn of(shared: &Arc<Shared>, request: &Parts) -> Result<Self, Failure> {
        let peer = request.extensions.get().expect("the listener adds it to every request");
        let named = credentials(&request.headers);
        Self::admit(shared, peer, named.map(|(name, password)| Credentials { name, password }))
            .await
    }

    /// Returns this user with its current rights, for the next request on an open connection.
    ///
    /// # Errors
    /// As [`User::admit`].
    pub(super) async fn again(&self) -> Result<Self, Failure> {
        self.again_after(Arrival::now()).await
    }

    /// Returns this user with rights that include every change before `arrival`.
    ///
    /// # Errors
    /// As [`User::admit`].
    pub(super) async fn again_after(&self, arrival: Arrival) -> Result<Self, Failure> {
        Self { rights: self.login.rights_after(arrival).await?, ..self.clone() }.checked()
    }

    /// Resolves when the login has ended or has lost a permission. A long-running query must then stop, because the log server
    /// cannot authorize its reads of columnar copies.
    pub(super) async fn revoked(&self) -> Failure {
        loop {
            sleep(RIGHTS_PAUSE).await;
            let user = self.clone();
            let now = match self.shared.logins.spawn_check(async move { user.again().await }).await
            {
                Ok(now) => now.rights,
                Err(failure) if failure.is_refusal() => return failure,
                Err(_) => continue, // The log server may be back soon.
            };
            let is_lost = |had: &&Grant| !now.allow(had.permission, had.scope, &had.pattern);
            if let Some(lost) = self.rights.grants.iter().find(is_lost) {
                let text = format!("{} has lost {lost}: repeat the request", now.account);
                return ErrorReply::new(ErrorCode::Denied, text).into();
            }
        }
    }

    /// Returns the client that is logged in as this user.
    pub(super) fn client(&self) -> &Client {
        &self.login.client
    }

    /// Creates an engine session that uses this user's client.
    ///
    /// # Errors
    /// As [`Session::new`].
    pub(super) fn session(&self) -> Result<Session, Failure> {
        self.session_with(self.shared.settings.memory)
    }

    /// Like [`User::session`], with this memory limit in bytes.
    ///
    /// # Errors
    /// As [`Session::new`].
    pub(super) fn session_with(&self, memory: usize) -> Result<Session, Failure> {
        let Shared { settings, cache, logins, .. } = &*self.shared;
        let settings = Settings { memory, ..settings.clone() };
        Ok(Session::with_client(self.client().clone(), settings, cache)?
            .served_by(Arc::clone(logins) as _)
            .with_distribution(peers::distribution(self)))
    }

    /// Returns the part of the system catalog that this user's statements share.
    pub(super) fn catalog(&self) -> &super::Catalog {
        &self.login.catalog
    }

    fn checked(self) -> Result<Self, Failure> {
        if self.rights.account.is_empty() && !self.is_trusted {
            let text =
                "remote clients are admitted only with an account, and the log server has none";
            let failure = Failure::from(ErrorReply::new(ErrorCode::Denied, text));
            return Err(
                failure.hint("`pyralog user add` creates one; --insecure allows anonymous access")
            );
        }
        self.rights.require(Permission::Read, Scope::Query, "")?;
        Ok(self)
    }
}

impl FromRequestParts<Arc<Shared>> for User {
    type Rejection = HttpError;

    async fn from_request_parts(
        request: &mut Parts,
        shared: &Arc<Shared>,
    ) -> Result<Self, HttpError> {
        // A browser also adds the password to cross-origin requests.
        shared.access.check(&request.headers)?;
        Ok(Self::of(shared, request).await?)
    }
}

/// Makes browsers prompt for a password when a response requires authentication.
pub(super) async fn challenge(mut response: Response) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED {
        let basic = HeaderValue::from_static("Basic realm=\"Pyralog\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, basic);
    }
    response
}
