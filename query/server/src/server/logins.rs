//! The query server's connections to the log server, one client for each name and password.
//!
//! A password is verified by logging in with it. The client is cached under a keyed hash of the name and password, because HTTP
//! sends them with every request. Rights are never cached: each use requests them from the log server.
//!
//! The log server delays its response to a wrong password. A cached client would accept the right password immediately, so an
//! attacker would not have to wait for that delay. The cache lookup and the verification therefore hold the same lock, a *turn*,
//! which is selected by the caller's address and the name. A verification keeps its turn even if the caller disconnects.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use pyralog_client::{Client, ErrorCode, ErrorReply, LoginRelay, Rights, Security};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OnceCell, Semaphore};
use tokio::time::{Instant, timeout};

use crate::limits::{
    CREDENTIALS_BYTES_MAX, LOGIN_CHECKS_MAX, LOGIN_IDLE_MAX, LOGIN_TURNS, LOGIN_TURNS_OF_ADDRESS,
    LOGIN_WAIT, LOGINS_MAX,
};
use crate::server::Catalog;
use async_trait::async_trait;
use futures_util::FutureExt as _;
use pyralog_engine::bridge::{self, SharedCell, internal_error};
use pyralog_engine::failure::refused;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::ServerAccount;
use pyralog_engine::settings::Settings;
use pyralog_tables::{Arrival, SharedRead};
use tokio::runtime::Handle;

type Key = [u8; blake3::OUT_LEN];

/// A name and its password.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) name: String,
    pub(crate) password: String,
}

/// A client that has logged in.
pub(crate) struct Login {
    pub(crate) client: Client,
    /// Empty if the log server had no accounts.
    account: String,
    rights: SharedCell<Option<Arc<Rights>>>,
    reads: SharedRead,
    pub(crate) catalog: Catalog,
}

/// The logins of a query server.
pub(crate) struct Logins {
    settings: Settings,
    /// The TLS settings for the log server. They have no password or client certificate, which would apply to every user.
    trust: Security,
    secret: Key,
    /// The cached logins, with the time of their last use.
    cached: SharedCell<BTreeMap<Key, (Arc<Login>, Instant)>>,
    anonymous: OnceCell<Arc<Login>>,
    turns: Vec<Arc<Mutex<()>>>,
    checks: Semaphore,
    /// The runtime of the connections to the log server, which queries must not delay.
    runtime: Handle,
}

#[async_trait]
impl ServerAccount for Logins {
    async fn client(self: Arc<Self>) -> Result<(Client, Rights), Failure> {
        self.own().await.map(|(login, rights)| (login.client.clone(), rights))
    }
}

impl Login {
    fn new(client: Client, account: String) -> Arc<Self> {
        Arc::new(Self {
            client,
            account,
            rights: SharedCell::default(),
            reads: SharedRead::default(),
            catalog: Catalog::default(),
        })
    }

    /// Returns the current rights of the login.
    ///
    /// # Errors
    /// Fails if the login has ended, or if the log server is unavailable.
    pub(crate) async fn rights(&self) -> Result<Arc<Rights>, Failure> {
        self.rights_after(Arrival::now()).await
    }

    /// Returns rights that include every change before `arrival`.
    ///
    /// # Errors
    /// As [`Login::rights`].
    pub(crate) async fn rights_after(&self, arrival: Arrival) -> Result<Arc<Rights>, Failure> {
        let read = || async {
            let current = Arc::new(self.client.rights().await.map_err(refused)?);
            self.rights.change(|known| *known = Some(current));
            Ok(())
        };
        self.reads.update(arrival, read).await?;
        let rights = self.rights.read(Clone::clone).expect("a read has succeeded");
        // The first account was created or the last one was removed, so the client's connections have different identities.
        if rights.account != self.account {
            let text = "the accounts have changed: log in again";
            return Err(ErrorReply::new(ErrorCode::LoginRequired, text).into());
        }
        Ok(rights)
    }
}

impl Logins {
    /// # Errors
    /// Fails if the operating system provides no random numbers.
    pub(crate) fn new(settings: Settings, trust: Security) -> Result<Arc<Self>, Failure> {
        let mut secret = Key::default();
        getrandom::fill(&mut secret).map_err(|error| {
            Failure::new(Status::Failure, format!("cannot get random numbers: {error}"))
        })?;
        Ok(Arc::new(Self {
            settings,
            trust,
            secret,
            cached: SharedCell::default(),
            anonymous: OnceCell::new(),
            turns: (0..LOGIN_TURNS).map(|_| Arc::default()).collect(),
            checks: Semaphore::new(LOGIN_CHECKS_MAX),
            runtime: Handle::current(),
        }))
    }

    /// Logs in a caller at this address. Without credentials that succeeds only while the log server has no accounts.
    ///
    /// # Errors
    /// Fails if the log server rejects the login or is unavailable, or if too many logins are waiting.
    pub(crate) async fn of(
        self: &Arc<Self>,
        address: IpAddr,
        credentials: Option<Credentials>,
    ) -> Result<(Arc<Login>, Rights), Failure> {
        let Some(Credentials { name, password }) = credentials else {
            let connect = async || {
                let client = bridge::connect(&self.settings, &self.trust).await;
                client.map(|client| Login::new(client, String::new()))
            };
            let login = self.anonymous.get_or_try_init(connect).await.map_err(refused)?;
            return Ok((Arc::clone(login), Arc::unwrap_or_clone(login.rights().await?)));
        };
        if name.len() + password.len() > CREDENTIALS_BYTES_MAX {
            return Err(ErrorReply::from(ErrorCode::LoginFailed).into());
        }
        let share = self.hash(&[&name])[0] % LOGIN_TURNS_OF_ADDRESS;
        let turn = self.hash(&[&address.to_string(), &share.to_string()]);
        let security = self.trust.clone().with_password(&name, &password);
        self.enter(self.hash(&[&name, &password]), turn, &security).await
    }

    /// Starts to relay a SCRAM exchange to the log server, on a new connection of the query server's own account.
    ///
    /// # Errors
    /// Fails if the log server rejects the relay or is unavailable.
    pub(crate) async fn begin_scram(
        &self,
        name: &str,
        first: &[u8],
    ) -> Result<LoginRelay, Failure> {
        let relay = async {
            let client = bridge::connect(&self.settings, &self.settings.security).await?;
            LoginRelay::begin(client, name, first).await
        };
        relay.await.map_err(|error| match refused(error) {
            // The caller is not authenticated, so the message does not name the query server's account.
            failure if failure.is_refusal() => {
                Failure::usage("the log server rejected the SCRAM exchange")
                    .hint("the query server's own account needs admin:query")
                    .with_sqlstate("28000")
            }
            failure => failure,
        })
    }

    /// Completes a SCRAM exchange for the account `name`. Returns the final message for the caller, and the login.
    ///
    /// # Errors
    /// As [`Logins::of`].
    pub(crate) async fn finish_scram(
        self: &Arc<Self>,
        relay: LoginRelay,
        name: &str,
        proof: &[u8],
    ) -> Result<(Vec<u8>, (Arc<Login>, Rights)), Failure> {
        // The challenge ends with the salt, which identifies the password once the log server has accepted the proof.
        let challenge = String::from_utf8_lossy(relay.challenge());
        let key = self.hash(&["SCRAM", name, challenge.rsplit(",s=").next().unwrap_or_default()]);
        let (last, security) = relay.finish(proof, self.trust.clone()).await.map_err(refused)?;
        Ok((last, self.enter(key, key, &security).await?))
    }

    /// Logs in as the query server's own account.
    ///
    /// # Errors
    /// As [`Logins::of`].
    pub(crate) async fn own(self: &Arc<Self>) -> Result<(Arc<Login>, Rights), Failure> {
        let key = self.hash(&[]);
        self.enter(key, key, &self.settings.security).await
    }

    /// Runs a check that a task polls beside its other work. All requests of a login wait for a read of its rights, so the read
    /// must continue while that task computes, blocks, or waits for the same read.
    pub(crate) fn spawn_check<T: Send + 'static, F>(
        &self,
        check: F,
    ) -> impl Future<Output = Result<T, Failure>> + use<T, F>
    where
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        self.runtime.spawn(check).map(|joined| joined.unwrap_or_else(|_| Err(internal_error())))
    }

    /// Closes the clients that no request has used for a while: they count against the quotas of their users.
    pub(crate) fn close_idle(&self) {
        self.cached.change(|cached| cached.retain(|_, (_, used)| used.elapsed() < LOGIN_IDLE_MAX));
    }

    async fn enter(
        self: &Arc<Self>,
        key: Key,
        turn: Key,
        security: &Security,
    ) -> Result<(Arc<Login>, Rights), Failure> {
        let mut login = self.find(key, turn, security).await?;
        let mut rights = login.rights().await;
        if rights.as_ref().is_err_and(Failure::needs_login) {
            // The password may still be right: the account may be newer than the client.
            self.cached.change(|cached| drop(cached.remove(&key)));
            login = self.find(key, turn, security).await?;
            rights = login.rights().await;
        }
        Ok((login, Arc::unwrap_or_clone(rights?)))
    }

    /// Returns the login that is cached under this key, or logs in.
    async fn find(
        self: &Arc<Self>,
        key: Key,
        turn: Key,
        security: &Security,
    ) -> Result<Arc<Login>, Failure> {
        let turn = &self.turns[usize::from(u16::from_le_bytes([turn[0], turn[1]])) % LOGIN_TURNS];
        let turn = timeout(LOGIN_WAIT, Arc::clone(turn).lock_owned()).await.map_err(|_| busy())?;
        let mut found = None;
        self.cached.change(|cached| {
            if let Some((login, used)) = cached.get_mut(&key) {
                (found, *used) = (Some(Arc::clone(login)), Instant::now());
            }
        });
        if let Some(login) = found {
            return Ok(login);
        }
        let (logins, security) = (Arc::clone(self), security.clone());
        let checked = self.runtime.spawn(async move {
            let _turn = turn;
            logins.check(key, &security).await
        });
        checked.await.map_err(|error| Failure::new(Status::Failure, error.to_string()))?
    }

    /// Logs in, and caches the client.
    async fn check(&self, key: Key, security: &Security) -> Result<Arc<Login>, Failure> {
        let _permit = timeout(LOGIN_WAIT, self.checks.acquire()).await.map_err(|_| busy())?;
        let client = bridge::connect(&self.settings, security).await.map_err(refused)?;
        let account = client.rights().await.map_err(refused)?.account;
        let login = Login::new(client, account);
        self.cached.change(|cached| {
            if cached.len() >= LOGINS_MAX
                && let Some((&oldest, _)) = cached.iter().min_by_key(|(_, (_, used))| *used)
            {
                cached.remove(&oldest);
            }
            cached.insert(key, (Arc::clone(&login), Instant::now()));
        });
        Ok(login)
    }

    fn hash(&self, parts: &[&str]) -> Key {
        let mut hasher = blake3::Hasher::new_keyed(&self.secret);
        for part in parts {
            hasher.update(&part.len().to_le_bytes()).update(part.as_bytes());
        }
        hasher.finalize().into()
    }
}

fn busy() -> Failure {
    Failure::new(Status::Unavailable, "too many logins are waiting: try again")
}
