//! Password verification with SCRAM or PLAIN, and throttling of failed logins.
//!
//! After a wrong password, logins with the same name from the same address are delayed for [`LOGIN_PAUSE`] on all
//! connections to this core. A login with the correct password is delayed too, because a fast response would reveal
//! that the guess is correct. A login with an unknown name follows the same code path and takes the same time.
//!
//! Verifying a SCRAM login costs the server a few hashes. Verifying a plain password costs milliseconds, so plain
//! passwords are verified on the blocking pool, one at a time. The core caches a keyed hash of each correct password,
//! because HTTP clients send their password with every request.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_runtime::channel::FairLock;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{file, rng, spawn_blocking};
use pyralog_wire::message::{Login, LoginStep, Mechanism};
use pyralog_wire::name::{MACHINE_ACCOUNT, MACHINE_FILE};
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::scram::{Hash, MachineLogin, ServerExchange, Verifier};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::audit;
use super::principal::{Credential, Principal};
use crate::config::DataConfig;
use crate::limits::{HASHING_REST, LOGIN_PAUSE, LOGIN_SLOTS, LOGIN_WAIT};
use crate::metrics::Counter;
use crate::service::busy;
use crate::shard::Shard;

/// A core's login state: throttling and the cache of verified passwords.
#[derive(Debug, Default)]
pub(super) struct Logins {
    /// The time until which each throttling slot is blocked. Each pair of client address and account name maps to one
    /// of [`LOGIN_SLOTS`] shared slots. The number of slots is fixed so that clients cannot exhaust memory.
    paused: RefCell<BTreeMap<u16, Monotonic>>,
    /// For each account, the keyed hash of its salt and its correct password.
    verified: RefCell<BTreeMap<String, Fingerprint>>,
    hashing: FairLock,
    key: OnceCell<Secret>,
}

/// A keyed hash, which is compared in constant time.
type Fingerprint = blake3::Hash;

struct Secret([u8; 32]);

impl std::fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Secret")
    }
}

/// One login attempt for one account name.
struct LoginAttempt<'a> {
    shard: &'a Rc<Shard>,
    principal: &'a Principal,
    name: &'a str,
    slot: u16,
    deadline: Monotonic,
}

/// Executes the next step of a login exchange.
pub(super) async fn step(
    shard: &Rc<Shard>,
    visitor: &Principal,
    login: &Login,
) -> Result<LoginStep, ErrorReply> {
    visitor.check_remote_access(shard)?;
    if shard.core.catalog.borrow().accounts().has_no_users() {
        return Err(ErrorCode::NoAccounts.into());
    }
    let malformed = || {
        let text = format!("the login message is not valid for {}", login.mechanism.name());
        ErrorReply::new(ErrorCode::LoginFailed, text)
    };
    let hash = match (login.mechanism, visitor.exchange.take()) {
        (Mechanism::Plain, _) => {
            let (name, password) = read_plain(&login.message).ok_or_else(malformed)?;
            let attempt = LoginAttempt::new(shard, visitor, name);
            let verifier = attempt.verifier()?;
            let reply = attempt.verify_password(&verifier, password).await?.then(Vec::new);
            return attempt.end(Credential::Password(name.to_owned(), verifier.salt), reply).await;
        }
        (_, Some(begun)) => {
            let (exchange, verifier) = *begun;
            let attempt = LoginAttempt::new(shard, visitor, exchange.name());
            let proof = match attempt.recovery_login().await {
                Some(login) if login.verifier == verifier => Credential::Machine(login.expires),
                _ => Credential::Password(exchange.name().to_owned(), verifier.salt),
            };
            attempt.wait_until_unthrottled().await?;
            return attempt.end(proof, exchange.finish(&verifier, &login.message)).await;
        }
        (Mechanism::ScramSha256, None) => Hash::Sha256,
        (Mechanism::ScramSha512, None) => Hash::Sha512,
    };
    let mut exchange = ServerExchange::begin(hash, &login.message).ok_or_else(malformed)?;
    if exchange.is_relayed() {
        // The relay will receive keys that log in as the account, so it must be trusted with all queries.
        visitor.rights(shard)?.require(Permission::Admin, Scope::Query, "")?;
    }
    let attempt = LoginAttempt::new(shard, visitor, exchange.name());
    let verifier = match attempt.recovery_login().await {
        Some(login) => login.verifier,
        None => attempt.verifier()?,
    };
    let message = exchange.challenge(&verifier, rng::entropy_bytes());
    visitor.exchange.replace(Some(Box::new((exchange, verifier))));
    Ok(LoginStep { message, is_done: false })
}

impl<'a> LoginAttempt<'a> {
    fn new(shard: &'a Rc<Shard>, principal: &'a Principal, name: &'a str) -> Self {
        let address = principal.peer.map_or_default(|peer| peer.ip().to_string());
        let drawn = shard.access.logins.fingerprint(address.as_bytes(), name.as_bytes());
        let slot = u16::from_le_bytes([drawn.as_bytes()[0], drawn.as_bytes()[1]]) % LOGIN_SLOTS;
        Self { shard, principal, name, slot, deadline: time::now() + LOGIN_WAIT }
    }

    fn verifier(&self) -> Result<Verifier, ErrorReply> {
        let verifier = self.shard.core.catalog.borrow().accounts().verifier(self.name);
        verifier.ok_or_else(|| ErrorCode::NoAccounts.into())
    }

    /// If this login comes from `pyralog user recover`, returns the temporary credentials that the command has written
    /// to the data directory.
    async fn recovery_login(&self) -> Option<MachineLogin> {
        let DataConfig::Dir(data) = &self.shard.core.config.data else { return None };
        if self.name != MACHINE_ACCOUNT || !self.principal.is_local() {
            return None;
        }
        let path = data.join(MACHINE_FILE);
        let read = spawn_blocking(move || file::blocking::read_start(&path, 1024)).await;
        // If the file does not exist, the recovery account's name is treated like any other unknown account name.
        let login = MachineLogin::decode(&read.ok()?.ok()?)?;
        (self.shard.core.wall() < login.expires).then_some(login)
    }

    fn paused_until(&self) -> Option<Monotonic> {
        let paused = self.shard.access.logins.paused.borrow();
        paused.get(&self.slot).copied().filter(|until| *until > time::now())
    }

    /// Waits until the attempt's slot is no longer throttled.
    async fn wait_until_unthrottled(&self) -> Result<(), ErrorReply> {
        while let Some(until) = self.paused_until() {
            if until > self.deadline {
                return Err(busy("too many failed logins for this name"));
            }
            time::sleep_until(until).await;
        }
        Ok(())
    }

    /// Returns whether a plain password is correct.
    async fn verify_password(
        &self,
        verifier: &Verifier,
        password: &[u8],
    ) -> Result<bool, ErrorReply> {
        let logins = &self.shard.access.logins;
        let fingerprint = logins.fingerprint(&verifier.salt, password);
        let known = || logins.verified.borrow().get(self.name).copied();
        self.wait_until_unthrottled().await?;
        match known() {
            Some(right) if right == fingerprint => return Ok(true),
            // The password differs from the cached one, so start throttling immediately. Otherwise a client could test
            // many guesses against the cache while this guess is being hashed.
            Some(_) => self.pause(),
            None => {}
        }
        let hashing = time::timeout_at(self.deadline, logins.hashing.take()).await;
        let _hashing = hashing
            .map_err(|_elapsed| busy("too many logins are waiting for password verification"))?;
        if known() == Some(fingerprint) {
            return Ok(true);
        }
        let (verifier, password) = (verifier.clone(), password.to_vec());
        let fits = spawn_blocking(move || verifier.fits(&password)).await;
        let fits = fits.map_err(|_panicked| ErrorCode::Internal)?;
        if fits {
            let catalog = self.shard.core.catalog.borrow();
            let mut right = logins.verified.borrow_mut();
            right.retain(|name, _| catalog.accounts().get(name).is_some());
            right.insert(self.name.to_owned(), fingerprint);
        } else {
            self.pause();
            time::sleep(HASHING_REST).await;
        }
        Ok(fits)
    }

    fn pause(&self) {
        self.shard.access.logins.paused.borrow_mut().insert(self.slot, time::now() + LOGIN_PAUSE);
    }

    /// Completes the login. `reply` is the server's final message if the password was correct, and `None` otherwise.
    async fn end(
        &self,
        proof: Credential,
        reply: Option<Vec<u8>>,
    ) -> Result<LoginStep, ErrorReply> {
        let Self { shard, principal, name, .. } = *self;
        if let Some(message) = reply {
            principal.set_proof(Some(proof));
            match principal.current_authorization(shard) {
                Ok(_) => {
                    audit::logged_in(shard, principal);
                    return Ok(LoginStep { message, is_done: true });
                }
                Err(error) if error.is(ErrorCode::OverQuota) => return Err(error),
                Err(_expired) => {}
            }
        }
        principal.set_proof(None);
        self.pause();
        shard.core.metrics.add(Counter::LoginsFailed, 1);
        audit::login_failed(shard, principal, name);
        time::sleep(LOGIN_PAUSE).await;
        Err(ErrorCode::LoginFailed.into())
    }
}

impl Logins {
    fn fingerprint(&self, first: &[u8], second: &[u8]) -> Fingerprint {
        let key = self.key.get_or_init(|| Secret(*blake3::hash(&rng::entropy_bytes()).as_bytes()));
        let mut hasher = blake3::Hasher::new_keyed(&key.0);
        hasher.update(first).update(&[0]).update(second).finalize()
    }
}

/// Parses the name and the password from a SASL PLAIN message. Returns `None` if the message is malformed or
/// impersonates another account.
fn read_plain(message: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = message.splitn(3, |byte| *byte == 0);
    let (acts_for, name, password) = (parts.next()?, parts.next()?, parts.next()?);
    (acts_for.is_empty() || acts_for == name).then_some((str::from_utf8(name).ok()?, password))
}
