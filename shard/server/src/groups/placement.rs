//! Finds the coordinator for a request, and creates the coordinators log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pyralog_groups::{PartitionKey, Placement, ask};
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{AskCoordinator, CreateLog};
use pyralog_wire::name::{COORDINATORS_LOG, POSITIONS_LOG};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Request, Response};

use super::Coordinator;
use super::host::LocalHost;
use crate::partitions::OwnedPartition;
use crate::service::busy;
use crate::service::local_requests::submit_request;
use crate::shard::{CoreContext, Shard};

/// The first feature level with the coordinators log. The handover to that log cannot be undone, so a cluster with older
/// stored state starts it only when all members have been upgraded.
const SPREAD_FEATURE_LEVEL: u32 = 9;

/// The time between a core's attempts to create the coordinators log. An attempt can delay its request for seconds, for
/// example while the global Raft group has no leader.
const CREATION_BACKOFF: Duration = Duration::from_secs(10);

/// The coordinators that have run on one core.
#[derive(Debug, Default)]
pub(crate) struct Coordinators {
    by_home: RefCell<BTreeMap<PartitionKey, Rc<Coordinator>>>,
    next_creation: Cell<Option<Monotonic>>,
}

impl Coordinators {
    /// Makes each coordinator recheck its term. Another node may lead its home now, or may have led it since the last
    /// check.
    pub(crate) fn recheck_terms(&self) {
        self.by_home.borrow().values().for_each(|it| it.changed.notify_all());
    }

    /// Drops the cached state of all coordinators.
    pub(crate) fn unload(&self) {
        self.by_home.borrow().values().for_each(|it| it.unload());
    }

    pub(super) fn at(&self, home: AskCoordinator) -> Rc<Coordinator> {
        Rc::clone(self.by_home.borrow_mut().entry((home.log, home.partition.get())).or_default())
    }
}

/// Returns the placement of the coordinators, if this core knows the offsets log.
pub(crate) fn placement(shard: &CoreContext) -> Option<Placement> {
    let catalog = shard.catalog.borrow();
    let spread = catalog.by_name(COORDINATORS_LOG).map(|log| (log.id, log.config.partitions));
    Some(Placement { offsets: catalog.by_name(POSITIONS_LOG)?.id, spread })
}

/// Returns the home of the coordinator that executes a native request.
pub(crate) fn home_for(placement: Placement, request: &Request) -> AskCoordinator {
    match request {
        Request::GroupHeartbeat(it) => placement.home_of(&it.group),
        Request::CountMembers(it) => placement.home_of(&it.group),
        Request::Transact(it) => placement.home_of(&it.id),
        // Any transaction coordinator can take a snapshot.
        Request::SnapshotOffsets(it) => placement.home_of(it.names.first().map_or("", |it| it)),
        _ => placement.offsets_partition(),
    }
}

/// Executes a request for a coordinator when this core does not know the offsets log yet.
pub(crate) async fn create_logs_and_resubmit(
    shard: &Rc<Shard>,
    request: Request,
) -> Result<Response, ErrorReply> {
    let host = LocalHost::for_client(shard, None);
    host.placement().await?;
    let known =
        async || placement(&shard.core).ok_or_else(|| busy("the offsets log is being created"));
    host.retry_while_busy(known, |_| true).await?;
    Ok(submit_request(shard, request, Vec::new()).await.await?.response)
}

/// Creates the coordinators log if this node is part of a cluster that supports it. After a failure, the leader of the
/// offsets log remains the only coordinator.
pub(super) async fn spread_if_due(shard: &Rc<Shard>) {
    let is_missing = shard.core.catalog.borrow().by_name(COORDINATORS_LOG).is_none();
    let next = &shard.coordinators.next_creation;
    let is_due = is_missing
        && shard.core.directory().is_some_and(|it| it.members().level() >= SPREAD_FEATURE_LEVEL)
        && next.get().is_none_or(|next| next <= time::now());
    if is_due {
        next.set(Some(time::now() + CREATION_BACKOFF));
        Box::pin(spread(shard)).await;
    }
}

/// Creates the coordinators log, and waits briefly until this core knows it.
pub(super) async fn spread(shard: &Rc<Shard>) {
    let host = LocalHost::for_client(shard, None);
    let config = LogConfig::default();
    match ask!(host, CreateLog, CreateLog { name: COORDINATORS_LOG.to_owned(), config }) {
        Err(error) if !error.is(ErrorCode::LogExists) => {
            tracing::warn!(%error, "cannot create the log {COORDINATORS_LOG} yet");
        }
        _ => {
            let known =
                async || shard.core.catalog.borrow().by_name(COORDINATORS_LOG).map(drop).ok_or(());
            host.retry_while_busy(known, |()| true).await.ok(); // The caller reads the catalog again.
        }
    }
}

/// Loads the coordinator of a partition that this core has begun to lead, if it has one. A coordinator that waited for
/// its first request could not abort expired transactions until then.
pub(crate) fn start_coordinator(shard: &Rc<Shard>, owned: &OwnedPartition) {
    if owned.name() == COORDINATORS_LOG {
        let home = AskCoordinator { log: owned.log(), partition: owned.number() };
        let host = LocalHost::for_client(shard, None);
        spawn(async move { host.start_coordinator(home).await }).detach(); // Ends after a few attempts.
    }
}
