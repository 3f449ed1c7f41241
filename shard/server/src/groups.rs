//! Runs the coordinators of `pyralog-groups` on the cores that lead their homes, and passes requests to them.

mod commits;
mod heartbeat;
pub(crate) mod host;
mod leases;
mod native;
pub(crate) mod placement;
mod shares;
mod term;
pub(crate) mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use pyralog_groups::Host;
use pyralog_groups::membership::{
    Context, Groups, RebalanceResult, SESSION_TIMEOUT, StoredGroups, Ticket, Topics,
};
use pyralog_groups::peers::{self, PeerRequest};
use pyralog_groups::shares::Shares;
use pyralog_groups::transactions::Transactions;
use pyralog_kafka::Malformed;
use pyralog_kafka::coordinator::{
    Destination, GroupDecision, GroupRequest, commit_connection_opened_ms,
};
use pyralog_log::ids::{LogId, Timestamp};
use pyralog_runtime::channel::{Event, FairLock, OnceSender, oneshot};
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{rng, spawn, time};
use pyralog_wire::message::{AskCoordinator, CoordinatorAnswered, MemberCount};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response};

use self::commits::CommitQueue;
use self::host::LocalHost;
use self::leases::LeaseCoordinator;
use self::term::{CoordinatorTerm, deposed};
use crate::catalog::Catalog;
use crate::connection::run_until_interrupted;
use crate::partitions::OwnedPartition;
use crate::protocols::kafka::server_broker;
use crate::service::local_requests::submit_request;
use crate::service::{CoreReply, Outcome, Payload, PendingRequest, RequestTarget};
use crate::shard::{CoreContext, Phase, Shard};

/// The state of the coordinator of one home on this core.
#[derive(Debug, Default)]
struct Coordinator {
    groups: RefCell<Groups>,
    transactions: RefCell<Option<Rc<Transactions>>>,
    shares: RefCell<Option<Rc<Shares>>>,
    leases: RefCell<Option<Rc<LeaseCoordinator>>>,
    /// The lock that is held while leases are loaded.
    loading_leases: FairLock,
    /// The coordinator term for which the consumer groups are loaded.
    term: Cell<Option<CoordinatorTerm>>,
    /// The lock that is held while groups are loaded or stored.
    storage: FairLock,
    /// The lock that is held while an append is submitted to the home.
    appending: FairLock,
    commits: CommitQueue,
    waiting: RefCell<BTreeMap<Ticket, OnceSender<RebalanceResult>>>,
    /// The number of times that the coordinator's cached state was dropped. A request uses this count to detect whether
    /// the state that it saw is still loaded.
    unloads: Cell<u64>,
    /// The Unix time in milliseconds at which this core last stopped being the coordinator of groups with members.
    deposed_ms: Cell<i64>,
    /// Wakes the expiry task, because its next deadline may have moved earlier.
    changed: Event,
    is_watched: Cell<bool>,
    has_watched_transactions: Cell<bool>,
    has_watched_shares: Cell<bool>,
}

impl Coordinator {
    /// Drops all cached state, and fails the waiting requests so that their clients find the next coordinator.
    fn unload(&self) {
        self.term.set(None);
        self.groups.take();
        self.transactions.take();
        self.shares.take();
        if let Some(leases) = self.leases.take() {
            leases.close(self);
        }
        self.waiting.take();
        self.unloads.update(|count| count + 1);
    }

    /// Loads the groups, unless they are loaded for this term.
    async fn load(&self, shard: &Rc<Shard>, term: CoordinatorTerm) -> Result<(), ErrorReply> {
        if self.term.get() == Some(term) {
            return Ok(());
        }
        let _turn = self.storage.take().await;
        if !term.is_current(shard) {
            return Err(deposed());
        }
        if self.term.get() != Some(term) {
            self.unload();
            let (host, home) = (LocalHost::for_term(shard, term), term.home);
            if home.placement.spread.is_some() {
                Box::pin(host.complete_handover(home)).await?;
            } else if host.is_handed_over(home).await? {
                // Either the catalog is stale, or a backup was restored without the coordinators log.
                Box::pin(placement::spread(shard)).await;
                return Err(deposed());
            }
            if !home.is_retired() {
                let stored = StoredGroups::read(&*host, home).await?;
                self.groups.replace(Groups::restore(stored, now(), session_timeout(&shard.core)));
            }
            self.term.set(Some(term));
        }
        Ok(())
    }

    /// Resolves when all membership changes so far are committed. Concurrent callers share one write.
    async fn store(&self, shard: &Rc<Shard>, term: CoordinatorTerm) -> Result<(), ErrorReply> {
        let _turn = self.storage.take().await;
        if self.term.get() != Some(term) {
            return Err(deposed());
        }
        let batches = self.groups.borrow_mut().take_changes(shard.core.wall());
        if !batches.is_empty() {
            // The next owner of a partition must see the commits that were accepted before the rebalance.
            self.commits.drain().await;
        }
        let appends = batches.into_iter().map(async |(name, batch)| {
            match term.append(shard, batch).await {
                // Ignore a full disk, because consumers must still be able to read. The consumer group's state is
                // stored when space is available again.
                Err(error) if error.is(ErrorCode::NoSpace) => {
                    self.groups.borrow_mut().mark_changed(name);
                    Ok(())
                }
                outcome => outcome,
            }
        });
        let stored = try_join_all(appends).await;
        stored.map(drop).map_err(|error| {
            tracing::debug!(%error, "cannot store the members of a group");
            self.unload();
            deposed()
        })
    }
}

/// One request's access to the coordinator. The access fails once the coordinator drops the state that the request has
/// seen.
struct ActiveCoordinator {
    shard: Rc<Shard>,
    coordinator: Rc<Coordinator>,
    term: CoordinatorTerm,
    unloads: u64,
}

/// Returns whether [`handle_request`] handles a request.
pub(crate) fn is_for_coordinator(request: &Request) -> bool {
    matches!(request, Request::AskCoordinator(_))
        || RequestTarget::of(request) == RequestTarget::Coordinator
}

/// Handles a request for the coordinator. `owned` is the partition that the request was routed to.
pub(crate) fn handle_request(
    pending: PendingRequest,
    owned: &OwnedPartition,
    request: Request,
    payload: Vec<u8>,
) {
    let partition = AskCoordinator { log: owned.log(), partition: owned.number() };
    let answering = async move {
        let outcome = execute(&pending, partition, request, payload).await;
        pending.answer(outcome);
    };
    spawn(answering).detach(); // The task owns the request.
}

async fn execute(
    pending: &PendingRequest,
    partition: AskCoordinator,
    request: Request,
    payload: Vec<u8>,
) -> Outcome {
    let shard = Rc::clone(pending.shard());
    placement::spread_if_due(&shard).await;
    let term = CoordinatorTerm::current(&shard, partition)?;
    let peer = PeerRequest::decode(&payload).transpose().map_err(malformed)?;
    if !matches!(request, Request::AskCoordinator(_)) {
        if placement::home_for(term.home.placement, &request) != partition {
            // The request was routed before the coordinators log was known.
            return submit_request(&shard, request, Vec::new()).await.await;
        }
    } else if term.home.is_retired() && peer.is_none() {
        // Native clients send every Kafka request to the offsets log.
        return Ok(frame_reply(Box::pin(server_broker(&shard).ask_coordinator(payload)).await?));
    }
    let coordinator = shard.coordinators.at(partition);
    coordinator.load(&shard, term).await?;
    let active = ActiveCoordinator { unloads: coordinator.unloads.get(), shard, coordinator, term };
    active.start_watching();
    let response = match request {
        Request::GroupHeartbeat(it) => {
            Response::GroupHeartbeat(Box::pin(active.heartbeat(it)).await?)
        }
        Request::CountMembers(it) => {
            let group = active.with_groups(|groups, _| groups.describe(&it.group))?;
            let members = u32::try_from(group.map_or(0, |it| it.members.len())).unwrap_or(u32::MAX);
            active.settle().await?;
            Response::CountMembers(MemberCount { members })
        }
        Request::Transact(it) => Response::Transact(Box::pin(active.transact(it)).await?),
        Request::AskLease(it) => Response::AskLease(Box::pin(active.ask_lease(pending, it)).await?),
        Request::ListLeases(it) => Response::ListLeases(Box::pin(active.list_leases(it)).await?),
        Request::SnapshotOffsets(it) => {
            Response::SnapshotOffsets(Box::pin(active.snapshot(it.names)).await?)
        }
        _ => {
            let frame = match (peer, Destination::of(&payload)) {
                (Some(request), _) => Box::pin(active.peer_request(&request)).await?,
                (None, Destination::Groups) => active.kafka_group_request(payload).await?,
                (None, Destination::Shares) => {
                    Box::pin(active.kafka_share_request(payload)).await?
                }
                (None, Destination::Transactions) => {
                    Box::pin(active.kafka_transaction_request(payload)).await?
                }
            };
            return Ok(frame_reply(frame.into()));
        }
    };
    Ok(response.into())
}

fn frame_reply(frame: Bytes) -> CoreReply {
    let response = Response::AskCoordinator(CoordinatorAnswered {});
    CoreReply { response, payload: Payload::Bytes(vec![frame]), reservation: None }
}

impl ActiveCoordinator {
    fn host(&self) -> Rc<dyn Host> {
        LocalHost::for_term(&self.shard, self.term)
    }

    fn check_loaded(&self) -> Result<(), ErrorReply> {
        if self.coordinator.unloads.get() == self.unloads { Ok(()) } else { Err(deposed()) }
    }

    /// Runs `change` on the consumer groups. Any response that exposes group state must first wait for
    /// [`Self::settle`].
    fn with_groups<T>(
        &self,
        change: impl FnOnce(&mut Groups, Context<'_>) -> T,
    ) -> Result<T, ErrorReply> {
        self.check_loaded()?;
        let (shard, catalog) = (&self.shard, self.shard.core.catalog.borrow());
        let (random, session) = (rng::entropy_u64(), session_timeout(&shard.core));
        let context = Context { now: now(), random, topics: &CatalogTopics(&catalog), session };
        let outcome = change(&mut self.coordinator.groups.borrow_mut(), context);
        // Wake the `watch` task, which delivers the responses that have become ready. Its next deadline may also have
        // moved.
        self.coordinator.changed.notify_all();
        self.start_watching();
        Ok(outcome)
    }

    /// Resolves when all membership changes so far are committed, and this node is confirmed to be the coordinator.
    async fn settle(&self) -> Result<(), ErrorReply> {
        self.coordinator.store(&self.shard, self.term).await?;
        self.check_loaded()?;
        self.term.confirm(&self.shard).await
    }

    fn start_watching(&self) {
        if !self.coordinator.is_watched.replace(true) {
            // The task ends when no member is left or the core is quiesced.
            spawn(watch(Rc::clone(&self.shard), Rc::clone(&self.coordinator))).detach();
        }
    }

    async fn peer_request(&self, request: &PeerRequest) -> Result<Vec<u8>, ErrorReply> {
        match request {
            // Loading the retired term has stored the handover record.
            PeerRequest::Retire if self.term.home.is_retired() => Ok(peers::encode(&true)),
            _ => {
                let may_commit = self.may_commit();
                self.with_transactions(async |it| it.answer_peer(request, &may_commit).await).await
            }
        }
    }

    async fn kafka_group_request(&self, frame: Vec<u8>) -> Result<Vec<u8>, ErrorReply> {
        let frame = frame.into();
        let deposed_ms = self.coordinator.deposed_ms.get();
        if commit_connection_opened_ms(&frame).is_some_and(|opened_ms| opened_ms < deposed_ms) {
            return Err(late_commit()); // The client may have made later commits on another coordinator.
        }
        let (cluster, time) =
            (self.shard.core.identity.cluster_id, Timestamp::new(time::unix_us()));
        let decision = self.with_groups(|groups, context| {
            GroupRequest { groups, context, cluster, time }.decide(frame)
        })?;
        let frame = match decision.map_err(malformed)? {
            GroupDecision::Respond(frame) => frame,
            GroupDecision::Commit(records, [stored, failed]) => {
                return Ok(self.commit_offsets(records).await.map_or(failed, |()| stored));
            }
            GroupDecision::Disconnect => return Err(late_commit()),
            GroupDecision::Wait(ticket, encoder) => {
                let (sender, receiver) = oneshot();
                self.coordinator.waiting.borrow_mut().insert(ticket, sender);
                encoder.encode(receiver.await.map_err(|_unloaded| deposed())?)
            }
        };
        self.settle().await.map(|()| frame)
    }
}

/// Returns an error that is not transient, so that the broker closes the client's connection.
fn late_commit() -> ErrorReply {
    ErrorReply::new(ErrorCode::InvalidRequest, "the client may have abandoned this connection")
}

fn malformed(error: Malformed) -> ErrorReply {
    ErrorReply::new(ErrorCode::InvalidRequest, error.to_string())
}

fn session_timeout(core: &CoreContext) -> Duration {
    core.config.kafka.as_ref().map_or(SESSION_TIMEOUT, |kafka| kafka.session_timeout)
}

/// The catalog's logs as topics.
struct CatalogTopics<'a>(&'a Catalog);

impl Topics for CatalogTopics<'_> {
    fn version(&self) -> u64 {
        self.0.version()
    }

    fn find(&self, name: &str) -> Option<(LogId, u32)> {
        self.0.by_name(name).map(|log| (log.id, log.config.partitions))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.0.iter().map(|log| &*log.name))
    }
}

fn now() -> Duration {
    time::now().since(Monotonic::ZERO)
}

/// Removes expired group members, and wakes the requests whose rebalance has progressed. Runs for as long as any group
/// has members.
async fn watch(shard: Rc<Shard>, coordinator: Rc<Coordinator>) {
    while let Some(term) = coordinator.term.get() {
        let (changed, stopping) = (coordinator.changed.listen(), shard.core.lifecycle.changed());
        if !term.is_current(&shard) || shard.core.phase() >= Phase::Quiesced {
            coordinator.deposed_ms.set(shard.core.wall().get() / 1000);
            coordinator.unload();
            break;
        }
        let next = coordinator.groups.borrow_mut().expire(now());
        for (ticket, result) in coordinator.groups.borrow_mut().take_responses() {
            if let Some(sender) = coordinator.waiting.borrow_mut().remove(&ticket) {
                sender.send(result).ok(); // An error means that the request's task has ended.
            }
        }
        let (host, storing) = (Rc::clone(&shard), Rc::clone(&coordinator));
        // The task ends when its append completes. If the append fails, the coordinator is unloaded.
        spawn(async move { storing.store(&host, term).await.ok() }).detach();
        let Some(next) = next else { break };
        let sleeping = time::sleep(next.saturating_sub(now()));
        run_until_interrupted(stopping, run_until_interrupted(changed, sleeping)).await;
    }
    coordinator.is_watched.set(false);
}
