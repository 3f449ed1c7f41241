//! Ends the fetches that wait for records once their client may no longer read the log.
//!
//! A fetch may wait on another core or node, which knows nothing about the client. The core that admitted the fetch
//! therefore responds to the client itself. The fetch keeps waiting until its deadline, and its result is discarded.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use pyralog_log::ids::LogId;
use pyralog_wire::slab::GenerationalSlab;
use pyralog_wire::{ErrorCode, Kind};

use super::audit;
use super::required_permissions::recheck_read_permission;
use crate::service::Caller;
use crate::shard::Shard;

/// The admitted fetches of a core that may be waiting.
#[derive(Debug, Default)]
pub(crate) struct WaitingReads(RefCell<GenerationalSlab<WaitingRead>>);

#[derive(Debug)]
struct WaitingRead {
    caller: Rc<dyn Caller>,
    /// The number by which the caller identifies the fetch.
    number: u64,
    log: LogId,
    /// Whether the caller has received an error instead of the result.
    is_revoked: Cell<bool>,
}

impl WaitingReads {
    /// Starts to watch a fetch, and returns its key.
    pub(crate) fn insert(&self, caller: Rc<dyn Caller>, number: u64, log: LogId) -> u64 {
        self.0.borrow_mut().insert(WaitingRead {
            caller,
            number,
            log,
            is_revoked: Cell::new(false),
        })
    }

    /// Returns whether the caller of a fetch has already received an error.
    pub(crate) fn is_revoked(&self, key: u64) -> bool {
        self.0.borrow().get(key).is_some_and(|read| read.is_revoked.get())
    }

    /// Stops watching a fetch. Returns its log, or `None` if its caller has already received an error.
    pub(crate) fn remove(&self, key: u64) -> Option<LogId> {
        let read = self.0.borrow_mut().remove(key);
        read.filter(|read| !read.is_revoked.get()).map(|read| read.log)
    }
}

/// Responds with an error to each fetch whose grant was revoked or whose login session has ended.
pub(super) fn tick(shard: &Rc<Shard>) {
    let mut revoked = Vec::new();
    for read in shard.access.waiting_reads.0.borrow().iter().filter(|it| !it.is_revoked.get()) {
        let Some(principal) = read.caller.visitor() else { continue };
        let rights = principal.rights(shard);
        if let Err(error) =
            rights.and_then(|it| recheck_read_permission(&shard.core, &it, read.log))
            && (error.is(ErrorCode::Denied) || error.is(ErrorCode::LoginRequired))
        {
            read.is_revoked.set(true);
            audit::record_denial(shard, principal, Kind::Fetch, &error);
            revoked.push((Rc::clone(&read.caller), read.number, error));
        }
    }
    for (caller, number, error) in revoked {
        caller.answer(shard, number, Err(error));
    }
}
