//! Who is at the other end of a connection, and what the account may do now.
//!
//! A visitor keeps the name that it has proven, and looks the rights up again whenever the catalog has changed. So a grant, a
//! revocation, a new password and an expiry hold from the next request on, also for connections that are open.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use pyralog_log::ids::Timestamp;
use pyralog_wire::rights::Rights;
use pyralog_wire::scram::{Random, ServerExchange, Verifier};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::quota::{Meter, Seat};
use crate::service::busy;
use crate::shard::Shard;

/// The client of one connection, or of one request over HTTP.
#[derive(Debug)]
pub(crate) struct Visitor {
    pub(super) protocol: &'static str,
    pub(super) peer: Option<SocketAddr>,
    /// A login between its two steps, and what it is checked against.
    pub(super) exchange: RefCell<Option<Box<(ServerExchange, Verifier)>>>,
    /// Whether its connection [waits for the quota](super::quota::pace), so that the door only counts bytes.
    pub(super) is_paced: Cell<bool>,
    proof: RefCell<Option<Proof>>,
    /// As of this version of the catalog.
    standing: RefCell<Option<(u64, Rc<Standing>)>>,
    seat: RefCell<Option<Seat>>,
}

/// What a visitor has proven.
#[derive(Debug)]
pub(super) enum Proof {
    /// The password of this name, which had this salt.
    Password(String, Random),
    /// A certificate for this name.
    Certificate(String),
    /// That it can write to the data directory, until then.
    Machine(Timestamp),
}

/// What an account may do, and how much.
#[derive(Debug)]
pub(super) struct Standing {
    pub(super) rights: Rc<Rights>,
    pub(super) meter: Option<Rc<Meter>>,
    pub(super) expires: Option<Timestamp>,
}

impl Visitor {
    /// One that has proven nothing. `protocol` is for the audit log.
    pub(crate) fn new(protocol: &'static str, peer: Option<SocketAddr>) -> Rc<Self> {
        let (exchange, is_paced, proof, standing, seat) = Default::default();
        Rc::new(Self { protocol, peer, exchange, is_paced, proof, standing, seat })
    }

    /// It has shown a certificate for this name, signed by an authority that the server trusts.
    pub(crate) fn prove(&self, name: String) {
        self.set_proof(Some(Proof::Certificate(name)));
    }

    pub(crate) fn log_out(&self) {
        self.set_proof(None);
    }

    pub(super) fn set_proof(&self, proof: Option<Proof>) {
        self.proof.replace(proof);
        self.standing.take();
        self.seat.take();
    }

    /// The name that it has proven.
    pub(super) fn name(&self) -> Option<String> {
        self.proof.borrow().as_ref().map(|proof| match proof {
            Proof::Password(name, _) | Proof::Certificate(name) => name.clone(),
            Proof::Machine(_) => pyralog_wire::name::MACHINE_ACCOUNT.to_owned(),
        })
    }

    /// Whether it is on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback())
    }

    /// What it may do now.
    ///
    /// # Errors
    /// [`ErrorCode::LoginRequired`]; [`ErrorCode::OverQuota`] if its user has too many connections.
    pub(crate) fn rights(&self, shard: &Shard) -> Result<Rc<Rights>, ErrorReply> {
        self.standing(shard).map(|standing| Rc::clone(&standing.rights))
    }

    pub(super) fn standing(&self, shard: &Shard) -> Result<Rc<Standing>, ErrorReply> {
        let version = shard.catalog.borrow().version();
        let known = self.standing.borrow().clone().filter(|(of, _)| *of == version);
        let standing = match known {
            Some((_, standing)) => standing,
            None => Rc::new(self.look_up(shard)?),
        };
        if standing.expires.is_some_and(|expires| expires <= shard.wall()) {
            return Err(ErrorReply::new(ErrorCode::LoginRequired, "the account has expired"));
        }
        self.standing.replace(Some((version, Rc::clone(&standing))));
        Ok(standing)
    }

    fn look_up(&self, shard: &Shard) -> Result<Standing, ErrorReply> {
        if shard.is_catching_up() {
            return Err(busy("this node has not received the accounts of its cluster yet"));
        }
        let catalog = shard.catalog.borrow();
        let accounts = catalog.accounts();
        let ended = |text: String| ErrorReply::new(ErrorCode::LoginRequired, text);
        let (rights, expires) = match &*self.proof.borrow() {
            _ if accounts.are_open() => (Rights::of_everybody(), None),
            None => return Err(ErrorCode::LoginRequired.into()),
            Some(Proof::Machine(until)) => {
                let account = pyralog_wire::name::MACHINE_ACCOUNT.to_owned();
                (Rights { account, ..Rights::of_everybody() }, Some(*until))
            }
            Some(Proof::Certificate(name)) => accounts
                .rights(name)
                .ok_or_else(|| ended(format!("the certificate is for {name:?}, who is no user")))?,
            Some(Proof::Password(name, salt)) => accounts
                .rights(name)
                .filter(|_| accounts.verifier(name).is_some_and(|now| now.salt == *salt))
                .ok_or_else(|| ended(format!("{name} was removed, or has another password")))?,
        };
        let meter = shard.access.meters.of(accounts, &rights.account);
        let mut seat = self.seat.borrow_mut();
        seat.take_if(|seat| !meter.as_ref().is_some_and(|meter| seat.is_at(meter)));
        if let (Some(meter), None) = (&meter, &*seat) {
            *seat = Some(meter.seat()?);
        }
        Ok(Standing { rights: Rc::new(rights), meter, expires })
    }
}
