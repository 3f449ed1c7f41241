//! Runs the lease coordinator: stores its changes, expires claims, and holds the requests of waiting clients.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pyralog_groups::CoordinatorError;
use pyralog_groups::leases::{LeaseJournal, LeaseTime, Leases};
use pyralog_runtime::channel::{Event, FairLock};
use pyralog_runtime::{spawn, time};
use pyralog_wire::limits::LEASE_TTL_MS_MIN;
use pyralog_wire::message::{AskLease, LeaseAction, LeaseAnswered, LeasePage, ListLeases};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::term::{CoordinatorTerm, deposed};
use super::{ActiveCoordinator, now};
use crate::config::DataConfig;
use crate::connection::run_until_interrupted;
use crate::metrics::Counter;
use crate::service::PendingRequest;
use crate::shard::{CoreContext, Phase, Shard};

/// The leases of the cluster, on the core that leads the offsets log. An instance serves one coordinator term at most.
#[derive(Debug)]
pub(super) struct LeaseCoordinator {
    leases: RefCell<Leases>,
    journal: LeaseJournal,
    term: CoordinatorTerm,
    /// The lock that is held while changes are stored.
    storage: FairLock,
    /// The events that wake the waiting requests of each lease when its queue changes.
    changed: RefCell<BTreeMap<String, Event>>,
    /// Whether this instance must no longer respond, because its state may differ from the log.
    is_closed: Cell<bool>,
}

impl ActiveCoordinator {
    /// Executes an operation on a lease. An `Acquire` that is not granted at once waits for up to its `wait_ms`.
    pub(super) async fn ask_lease(
        &self,
        pending: &PendingRequest,
        AskLease { name, action }: AskLease,
    ) -> Result<LeaseAnswered, ErrorReply> {
        let coordinator = self.lease_coordinator().await?;
        let waiter = match action {
            LeaseAction::Acquire { claim, wait_ms: wait_ms @ 1.., .. } => Some((claim, wait_ms)),
            _ => None,
        };
        let mut outcome =
            coordinator.leases.borrow_mut().execute(&name, action, lease_time(&self.shard.core));
        if let (Ok(0), Some((claim, wait_ms))) = (&outcome, waiter) {
            // Store the claim before waiting, so that it keeps its place in the queue after a failover.
            coordinator.store(&self.shard).await?;
            coordinator.wait(pending, &name, claim, Duration::from_millis(wait_ms.into())).await;
            outcome = coordinator.leases.borrow().fence_of(&name, claim);
        }
        coordinator.settle(&self.shard).await?;
        outcome.map(|fence| LeaseAnswered { fence })
    }

    /// Returns a page of the leases.
    pub(super) async fn list_leases(&self, list: ListLeases) -> Result<LeasePage, ErrorReply> {
        let coordinator = self.lease_coordinator().await?;
        let page = coordinator.leases.borrow().page(
            &list.prefix,
            &list.after,
            lease_time(&self.shard.core),
        );
        coordinator.settle(&self.shard).await.map(|()| page)
    }

    /// Returns the lease coordinator, and loads it on first use.
    async fn lease_coordinator(&self) -> Result<Rc<LeaseCoordinator>, ErrorReply> {
        let shard = &self.shard;
        if matches!(shard.core.config.data, DataConfig::MemoryOnly { .. }) {
            let text = "a memory-only server would forget the holders of leases when it restarts: \
                        start the server with a data directory";
            return Err(ErrorReply::new(ErrorCode::DurabilityUnavailable, text));
        }
        let _turn = self.coordinator.loading_leases.take().await;
        self.check_loaded()?;
        if let Some(known) = self.coordinator.leases.borrow().clone() {
            return Ok(known);
        }
        let (journal, stored) = LeaseJournal::open(self.host(), self.term.home.placement.offsets)
            .await
            .map_err(unavailable)?;
        self.check_loaded()?;
        let coordinator = Rc::new(LeaseCoordinator {
            leases: RefCell::new(Leases::restore(stored, now())),
            journal,
            term: self.term,
            storage: FairLock::default(),
            changed: RefCell::default(),
            is_closed: Cell::new(false),
        });
        self.coordinator.leases.replace(Some(Rc::clone(&coordinator)));
        spawn(Rc::clone(&coordinator).expire_claims(Rc::clone(shard))).detach(); // Ends when the instance is closed.
        Ok(coordinator)
    }
}

impl LeaseCoordinator {
    /// Fails all current requests of this instance. The next request loads a new instance from the log.
    pub(super) fn close(&self, coordinator: &super::Coordinator) {
        if !self.is_closed.replace(true) {
            coordinator.leases.take();
            self.changed.take().values().for_each(Event::notify_all);
        }
    }

    /// Resolves when all changes so far are committed, and no other coordinator had taken over at the time of the call.
    /// A later coordinator therefore knows every grant, and starts its TTLs after every acknowledged renewal.
    async fn settle(&self, shard: &Shard) -> Result<(), ErrorReply> {
        self.store(shard).await?;
        self.term.confirm(shard).await
    }

    /// Resolves when all changes so far are committed. Concurrent callers share one write.
    async fn store(&self, shard: &Shard) -> Result<(), ErrorReply> {
        let _turn = self.storage.take().await;
        if self.is_closed.get() {
            return Err(deposed());
        }
        let changes = self.leases.borrow_mut().take_changes();
        if let Err(error) = self.journal.append(&changes).await {
            self.close(&shard.coordinators.at(self.term.home.partition));
            return Err(unavailable(error));
        }
        shard.core.metrics.add(Counter::LeaseGrants, changes.grants);
        shard.core.metrics.add(Counter::LeaseExpirations, changes.expirations);
        for name in &changes.names {
            if let Some(event) = self.changed.borrow_mut().remove(name) {
                event.notify_all();
            }
        }
        Ok(())
    }

    /// Resolves when a claim no longer waits, when `wait` has elapsed, or when the request must end early.
    async fn wait(&self, pending: &PendingRequest, name: &str, claim: u64, wait: Duration) {
        let deadline = pending.started() + wait;
        while self.leases.borrow().is_waiting(name, claim)
            && time::now() < deadline
            && !self.is_closed.get()
            && !pending.is_leaving()
            && pending.shard().core.phase() < Phase::Quiesced
        {
            let changed = self.changed.borrow_mut().entry(name.to_owned()).or_default().listen();
            pending.wait_for(changed, deadline).await;
        }
    }

    /// Expires claims until the term ends or the core stops.
    async fn expire_claims(self: Rc<Self>, shard: Rc<Shard>) {
        // A claim that is added during a sleep of this length cannot expire before the sleep ends.
        let sleep_max = Duration::from_millis(LEASE_TTL_MS_MIN.into());
        while self.term.is_current(&shard) && shard.core.phase() < Phase::Quiesced {
            let (stopping, latest) = (shard.core.lifecycle.changed(), now() + sleep_max);
            let next = self.leases.borrow_mut().expire(lease_time(&shard.core));
            if self.store(&shard).await.is_err() {
                break;
            }
            let sleep = next.map_or(latest, |next| next.min(latest)).saturating_sub(now());
            run_until_interrupted(stopping, time::sleep(sleep)).await;
        }
        self.close(&shard.coordinators.at(self.term.home.partition));
    }
}

fn lease_time(core: &CoreContext) -> LeaseTime {
    LeaseTime { monotonic: now(), wall: core.wall() }
}

/// Returns the error for a failed read or write of the offsets log. The request may have taken effect.
fn unavailable(error: CoordinatorError) -> ErrorReply {
    tracing::debug!(?error, "cannot load or store the leases");
    let text = "the lease coordinator cannot write to the offsets log, because the log is changing \
                its leader or the disk is full: try again";
    ErrorReply::new(ErrorCode::DeadlineExceeded, text)
}
