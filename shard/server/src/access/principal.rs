//! The principal of a connection: the authenticated account and its current rights.
//!
//! A principal stores its authenticated account name, and looks up its rights again after every catalog change. A
//! grant, a revocation, a password change or an expiry therefore takes effect with the next request, even on open
//! connections.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use pyralog_log::ids::{LogId, Timestamp};
use pyralog_wire::message::AskSpace;
use pyralog_wire::rights::Rights;
use pyralog_wire::scram::{Random, ServerExchange, Verifier};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::quota::{ConnectionPermit, Meter};
use crate::config::missing_protection;
use crate::service::busy;
use crate::shard::{CoreContext, Shard};

/// The authentication state of one connection, or of one HTTP request.
#[derive(Debug, Default)]
pub(crate) struct Principal {
    pub(super) protocol: &'static str,
    pub(super) peer: Option<SocketAddr>,
    /// The state of a SCRAM exchange between its first and second step, and the password verifier that the exchange
    /// uses.
    pub(super) exchange: RefCell<Option<Box<(ServerExchange, Verifier)>>>,
    /// Whether the connection throttles its own requests. If so, the `Service` only counts the bytes and does not
    /// throttle.
    pub(crate) is_paced: Cell<bool>,
    /// Whether the account had a quota when its rights were last looked up.
    pub(super) is_metered: Cell<bool>,
    /// Whether the client has logged in with a certificate, and the audit log does not have that login yet.
    pub(super) has_unaudited_certificate: Cell<bool>,
    /// Whether the login only repeats an earlier one. Each of the calls for one HTTP request authenticates again.
    pub(crate) repeats_login: Cell<bool>,
    proof: RefCell<Option<Credential>>,
    /// The cached rights, with the catalog version at which they were looked up.
    authorization: RefCell<Option<(u64, Rc<AccountAuthorization>)>>,
    permit: RefCell<Option<ConnectionPermit>>,
    /// The catalog version, the key-value space and the write access of the last authorized commands.
    grant: Cell<Option<(u64, LogId, bool)>>,
}

/// The credential with which a principal has authenticated.
#[derive(Debug)]
pub(super) enum Credential {
    /// A password: the account name, and the salt that the password had at login.
    Password(String, Random),
    /// A client certificate for this account name.
    Certificate(String),
    /// Proof of write access to the data directory (`pyralog user recover`), valid until this time.
    Machine(Timestamp),
}

/// The current rights, quota meter and expiry time of an account.
#[derive(Debug)]
pub(super) struct AccountAuthorization {
    pub(super) rights: Rc<Rights>,
    pub(super) meter: Option<Rc<Meter>>,
    pub(super) expires: Option<Timestamp>,
}

impl Principal {
    /// Creates an unauthenticated principal. `protocol` is recorded in the audit log.
    pub(crate) fn new(protocol: &'static str, peer: Option<SocketAddr>) -> Rc<Self> {
        Rc::new(Self { protocol, peer, ..Self::default() })
    }

    /// Authenticates the principal as `name`. The client has presented a certificate for this name from a trusted
    /// authority.
    pub(crate) fn authenticate_by_certificate(&self, name: String) {
        self.set_proof(Some(Credential::Certificate(name)));
        self.has_unaudited_certificate.set(true);
    }

    pub(crate) fn log_out(&self) {
        self.set_proof(None);
    }

    pub(super) fn set_proof(&self, proof: Option<Credential>) {
        self.proof.replace(proof);
        self.has_unaudited_certificate.set(false);
        self.authorization.take();
        self.permit.take();
        self.grant.take();
    }

    /// Records that the Service has just authorized these commands. A quota or an expiry requires a new decision for
    /// each request, so nothing is recorded for such an account.
    pub(super) fn remember_grant(&self, core: &CoreContext, asked: AskSpace) {
        let known = self.authorization.borrow();
        let lasting = known.as_ref().filter(|(version, it)| {
            *version == core.catalog.borrow().version()
                && it.meter.is_none()
                && it.expires.is_none()
        });
        self.grant.set(lasting.map(|(version, _)| (*version, asked.log, asked.may_write)));
    }

    /// Returns whether the Service has authorized such commands since the catalog last changed.
    pub(crate) fn was_granted(&self, core: &CoreContext, asked: AskSpace) -> bool {
        self.grant.get() == Some((core.catalog.borrow().version(), asked.log, asked.may_write))
    }

    /// Returns the authenticated account name, if any.
    pub(super) fn name(&self) -> Option<String> {
        self.proof.borrow().as_ref().map(|proof| match proof {
            Credential::Password(name, _) | Credential::Certificate(name) => name.clone(),
            Credential::Machine(_) => pyralog_wire::name::MACHINE_ACCOUNT.to_owned(),
        })
    }

    /// Returns whether the client is connected over the loopback interface.
    pub(crate) fn is_local(&self) -> bool {
        self.peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback())
    }

    /// Fails if the client is on another host, and the server lacks accounts or a certificate and is not `insecure`.
    pub(super) fn check_remote_access(&self, shard: &Shard) -> Result<(), ErrorReply> {
        if self.is_local() || shard.core.config.insecure {
            return Ok(());
        }
        let has_accounts = !shard.core.catalog.borrow().accounts().has_no_users();
        match missing_protection(has_accounts, shard.connections.certificates.current().is_some()) {
            None => Ok(()),
            Some(remedy) => Err(ErrorReply::new(
                ErrorCode::Denied,
                format!("this server serves other hosts only with accounts and TLS: {remedy}"),
            )),
        }
    }

    /// Returns the principal's current rights.
    ///
    /// # Errors
    /// Returns [`ErrorCode::LoginRequired`] without a valid login, [`ErrorCode::OverQuota`] if the user has too many
    /// connections, or [`ErrorCode::Denied`] if the server is closed to the client's host.
    pub(crate) fn rights(&self, shard: &Shard) -> Result<Rc<Rights>, ErrorReply> {
        self.current_authorization(shard).map(|standing| Rc::clone(&standing.rights))
    }

    pub(super) fn current_authorization(
        &self,
        shard: &Shard,
    ) -> Result<Rc<AccountAuthorization>, ErrorReply> {
        let version = shard.core.catalog.borrow().version();
        let known = self.authorization.borrow().clone().filter(|(of, _)| *of == version);
        let standing = match known {
            Some((_, standing)) => standing,
            None => Rc::new(self.look_up(shard)?),
        };
        if standing.expires.is_some_and(|expires| expires <= shard.core.wall()) {
            return Err(ErrorReply::new(ErrorCode::LoginRequired, "the account has expired"));
        }
        self.authorization.replace(Some((version, Rc::clone(&standing))));
        Ok(standing)
    }

    fn look_up(&self, shard: &Shard) -> Result<AccountAuthorization, ErrorReply> {
        if shard.core.is_catching_up() {
            return Err(busy("this node has not received the accounts of its cluster yet"));
        }
        self.check_remote_access(shard)?;
        let catalog = shard.core.catalog.borrow();
        let accounts = catalog.accounts();
        let ended = |text: String| ErrorReply::new(ErrorCode::LoginRequired, text);
        let (rights, expires) = match &*self.proof.borrow() {
            _ if accounts.has_no_users() => (Rights::of_everybody(), None),
            None => return Err(ErrorCode::LoginRequired.into()),
            Some(Credential::Machine(until)) => {
                let account = pyralog_wire::name::MACHINE_ACCOUNT.to_owned();
                (Rights { account, ..Rights::of_everybody() }, Some(*until))
            }
            Some(Credential::Certificate(name)) => accounts.rights(name).ok_or_else(|| {
                ended(format!("the certificate is for {name:?}, but no such user exists"))
            })?,
            Some(Credential::Password(name, salt)) => accounts
                .rights(name)
                .filter(|_| accounts.verifier(name).is_some_and(|now| now.salt == *salt))
                .ok_or_else(|| {
                    ended(format!("the account {name} was removed, or its password was changed"))
                })?,
        };
        let meter = shard.access.meters.of(accounts, &rights.account);
        self.is_metered.set(meter.is_some());
        let mut seat = self.permit.borrow_mut();
        seat.take_if(|seat| !meter.as_ref().is_some_and(|meter| seat.is_at(meter)));
        if let (Some(meter), None) = (&meter, &*seat) {
            *seat = Some(meter.acquire_connection_permit()?);
        }
        Ok(AccountAuthorization { rights: Rc::new(rights), meter, expires })
    }
}
