//! Counters in a cluster. The leader of the global Raft group issues the numbers, and commits its reservations through
//! Raft.
//!
//! Two guarantees hold across leader changes:
//!
//! - **Numbers are unique.** A reservation starts where the previous reservation of any node ended
//!   ([`pyralog_replication::counters`]). This holds unconditionally, even if a former leader was paused for hours.
//! - **Numbers increase.** A core issues numbers only while its node holds the leader lease ([`LeaderLease`]). When the
//!   lease expires, the core requests it from core 0 again. Before the core issues more numbers, it releases any
//!   reservation left from an earlier term. This guarantee relies on clocks that run at about the same rate.

use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_links::LinkError;
use pyralog_replication::counters::{Command, CounterReservation};
use pyralog_replication::ids::NodeId;
use pyralog_replication::raft::LeaderLease;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_seq::counter::{Counter, CounterError, Reservations};
use pyralog_seq::limits::VALUE_MAX;
use pyralog_seq::obelisk::Mode;
use pyralog_seq::obelisk_file::{ObeliskError, Stat};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Retry};

use super::{CounterOpenMode, State, obelisk_error, unknown};
use crate::cluster::ServingNode;
use crate::limits::{LEADER_LOOK, LEADER_WAIT};
use crate::ownership::{self, CATALOG_SHARD};
use crate::request;
use crate::service::{CoreReply, PendingRequest, busy, forwarding_error};
use crate::shard::inbox;
use crate::shard::message::{ShardRequest, ShardResponse};
use crate::shard::{Phase, Shard};

/// A core's view of which node issues counter numbers.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Issuer {
    /// The leader of the global Raft group, if known.
    leader: Option<NodeId>,
    /// This node's leader lease.
    lease: LeaderLease,
}

/// Returns whether a counter that failed with this error can be reopened.
pub(super) fn is_reopenable(error: &CounterError) -> bool {
    let CounterError::Failed(error) = error else { return false };
    matches!(**error, ObeliskError::Superseded | ObeliskError::Unconfirmed)
}

/// Executes a counter request on the node that issues the numbers. If the issuer changes before the request has had any
/// effect, retries on the new issuer, so that clients do not notice elections.
pub(crate) async fn execute_on_issuer(pending: PendingRequest, request: Request) {
    let (shard, is_from_node) = (Rc::clone(pending.shard()), pending.is_from_node());
    let deadline = pending.started() + LEADER_WAIT;
    loop {
        let outcome = match shard.counter_issuer_node() {
            ServingNode::Local => {
                request::execute_node_request(&shard, request.clone(), is_from_node).await
            }
            ServingNode::Remote(node) if !is_from_node => {
                shard.forward_counter_request(node, request.clone()).await
            }
            _ => Err(superseded()),
        };
        let is_done = !matches!(&outcome, Err(error) if error.retry == Retry::AfterRefresh);
        if is_done || is_from_node || shard.phase() >= Phase::Draining {
            return pending.answer(outcome.map(CoreReply::from));
        }
        if time::now() >= deadline {
            return pending.refuse(busy("the cluster has no leader to issue numbers"));
        }
        time::sleep(LEADER_LOOK).await;
    }
}

/// Returns the error for a request that had no effect because another node issues the numbers.
pub(crate) fn superseded() -> ErrorReply {
    ErrorReply::new(
        ErrorCode::NotOwner,
        "another node of the cluster now issues the counter's numbers",
    )
}

impl Shard {
    /// Returns the node that issues counter numbers.
    pub(crate) fn counter_issuer_node(&self) -> ServingNode {
        let Some(directory) = &self.directory else { return ServingNode::Local };
        match self.counters.issuer.get().leader {
            // Until the cluster is bootstrapped, the first node's counters have not been imported, so no node may issue
            // numbers.
            Some(_) if directory.members().is_empty() => ServingNode::NoLeader,
            Some(leader) if leader == directory.local_node => ServingNode::Local,
            Some(leader) => ServingNode::Remote(leader),
            None => ServingNode::NoLeader,
        }
    }

    /// Records which node, if any, now issues the numbers. If this node is not the issuer, resolves only after this
    /// core has released its reservations.
    pub(crate) async fn set_issuer(self: &Rc<Self>, leader: Option<NodeId>) {
        // Invalidate the cached lease, so that a former leader stops issuing numbers before it releases its reservations.
        let lease = LeaderLease { until: Monotonic::ZERO, ..self.counters.issuer.get().lease };
        self.counters.issuer.set(Issuer { leader, lease });
        if self.counter_issuer_node() == ServingNode::Local {
            // An error is ignored, because the next request for numbers retries.
            self.require_issuer().await.ok();
        } else {
            self.close_counters().await;
        }
    }

    /// Returns whether this node issues numbers, based only on this core's cached lease.
    pub(super) fn issues_numbers(&self) -> bool {
        self.directory.is_none() || time::now() < self.counters.issuer.get().lease.until
    }

    /// Confirms that this node issues the numbers. Afterwards, the reservation of every open counter is above all
    /// numbers that any node issued earlier.
    ///
    /// # Errors
    /// Fails if another node issues the numbers, or the server is stopping.
    pub(super) async fn require_issuer(self: &Rc<Self>) -> Result<(), ErrorReply> {
        if self.directory.is_some() && self.phase() >= Phase::Draining {
            return Err(ErrorCode::ShuttingDown.into());
        }
        if self.issues_numbers() {
            return Ok(());
        }
        let arrived = time::now();
        let _turn = self.counters.issuer_check.take().await;
        // The lease need only cover the request's arrival. Requests thus share a confirmation that outlasts the lease.
        if arrived < self.counters.issuer.get().lease.until {
            return Ok(());
        }
        let known = self.counters.issuer.get().lease.term;
        let Some(ShardResponse::Lease(lease)) =
            self.query_cluster_core(ShardRequest::GetLease { known }).await
        else {
            return Err(superseded());
        };
        let (lease, names) = lease?;
        if lease.term != known {
            // The term has changed, so release this core's reservations. Other nodes may have issued numbers since they
            // were made.
            self.close_counters().await;
            for name in names {
                let is_mine = ownership::counter_owner(&name, self.shards) == self.index;
                if is_mine && self.counters.get(&name).is_none() {
                    self.counters.insert(&name, State::Closed);
                }
            }
        }
        let issuer = self.counters.issuer.get();
        self.counters.issuer.set(Issuer { lease, ..issuer });
        Ok(())
    }

    /// Opens a counter whose reservations are replicated through Raft.
    pub(super) async fn open_agreed(
        self: &Rc<Self>,
        name: &str,
        opening: CounterOpenMode,
    ) -> Result<Counter, ErrorReply> {
        if self.counters.releasing.borrow().contains(name) {
            // An empty change commits after the release, which therefore cannot lower the value that is read below.
            self.commit_counter_change(Command::Create { counters: BTreeMap::new() }).await?;
            self.counters.releasing.borrow_mut().remove(name);
        }
        match opening {
            CounterOpenMode::Existing => {}
            CounterOpenMode::Create(mode) => {
                let new = CounterReservation { mode, value: 0, is_behind: false };
                self.commit_counter_change(Command::Create {
                    counters: [(name.to_owned(), new)].into(),
                })
                .await?;
            }
            CounterOpenMode::Raise(to) if to <= VALUE_MAX => {
                self.commit_counter_change(Command::Raise { name: name.to_owned(), to }).await?;
            }
            CounterOpenMode::Raise(_) => return Err(obelisk_error(name, &ObeliskError::Exhausted)),
        }
        let CounterReservation { mode, value, is_behind } = self.agreed_reservation(name).await?;
        if is_behind {
            let text = format!(
                "counter {name}: its latest reservations may have been lost in a restore, in a \
                 cluster recovery or through a corrupt file. Raise it above every number that was \
                 ever issued (`pyralog obelisk raise {name} VALUE`)"
            );
            return Err(ErrorReply::new(ErrorCode::CounterBehind, text));
        }
        if mode == Mode::Memory {
            return Ok(Counter::in_memory());
        }
        let (shard, name) = (Rc::clone(self), name.to_owned());
        Ok(Counter::with_reservations(
            mode,
            ReplicatedReservations { shard, name, value, is_lost: false },
        ))
    }

    /// Returns the reservation of a counter that the global Raft group has committed.
    pub(super) async fn agreed_reservation(
        self: &Rc<Self>,
        name: &str,
    ) -> Result<CounterReservation, ErrorReply> {
        let reserved = self.query_cluster_core(ShardRequest::GetReservation(name.to_owned())).await;
        let Some(ShardResponse::Reservation(reserved)) = reserved else { return Err(superseded()) };
        reserved.ok_or_else(|| unknown(name))
    }

    /// Commits a counter change through the global Raft group.
    async fn commit_counter_change(self: &Rc<Self>, change: Command) -> Result<(), ErrorReply> {
        match self.query_cluster_core(ShardRequest::ChangeCounters(change)).await {
            Some(ShardResponse::CountersChanged(outcome)) => outcome,
            _ => Err(ErrorCode::DeadlineExceeded.into()),
        }
    }

    /// Sends a query to core 0, which runs the node's Raft groups.
    async fn query_cluster_core(self: &Rc<Self>, question: ShardRequest) -> Option<ShardResponse> {
        if self.index == CATALOG_SHARD {
            return Some(Box::pin(inbox::handle_shard_request(self, question)).await);
        }
        self.call_shard(CATALOG_SHARD, question).await
    }

    /// Forwards a counter request to another node.
    async fn forward_counter_request(
        &self,
        node: NodeId,
        request: Request,
    ) -> Result<pyralog_wire::Response, ErrorReply> {
        let Some(links) = &self.links else { return Err(superseded()) };
        match links.call(node, request, Vec::new()).await {
            Ok(reply) => Ok(reply.response),
            // The request was never sent.
            Err(LinkError::Unreachable(problem)) => {
                Err(ErrorReply::new(ErrorCode::NotOwner, problem))
            }
            Err(error) => Err(forwarding_error(error)),
        }
    }
}

/// The reservations of a counter, replicated through Raft.
struct ReplicatedReservations {
    shard: Rc<Shard>,
    name: String,
    value: u64,
    /// Whether a reservation has failed, so that the reserved value is unknown.
    is_lost: bool,
}

impl ReplicatedReservations {
    async fn reserve(&self, to: u64) -> Result<(), ErrorReply> {
        self.shard
            .commit_counter_change(Command::Reserve {
                name: self.name.clone(),
                from: self.value,
                to,
            })
            .await
    }
}

impl Reservations for ReplicatedReservations {
    fn value(&self) -> u64 {
        self.value
    }

    async fn extend_to(&mut self, value: u64) -> Result<(), ObeliskError> {
        if let Err(error) = self.reserve(value).await {
            self.is_lost = true;
            let is_unchanged = matches!(error.retry, Retry::AfterRefresh | Retry::AfterDelay);
            return Err(if is_unchanged {
                ObeliskError::Superseded
            } else {
                ObeliskError::Unconfirmed
            });
        }
        self.value = value;
        Ok(())
    }

    fn stat(&self) -> Option<Stat> {
        None
    }

    async fn close_at(self, unused_from: u64) -> Result<(), ObeliskError> {
        if !self.is_lost && unused_from < self.value {
            // If the release is never committed, the unused numbers are skipped.
            let most = self.shard.config.cluster.silence;
            if !matches!(time::timeout(most, self.reserve(unused_from)).await, Ok(Ok(()))) {
                self.shard.counters.releasing.borrow_mut().insert(self.name);
            }
        }
        Ok(())
    }
}
