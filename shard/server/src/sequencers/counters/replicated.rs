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

use pyralog_cluster::{ServingNode, superseded};
use pyralog_links::{LinkError, Links};
use pyralog_replication::counters::{Command, CounterReservation};
use pyralog_replication::ids::NodeId;
use pyralog_replication::raft::LeaderLease;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_seq::counter::{Counter, CounterError, Reservations};
use pyralog_seq::limits::VALUE_MAX;
use pyralog_seq::obelisk::Mode;
use pyralog_seq::obelisk_file::{ObeliskError, Stat};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response, Retry};

use super::{CounterOpenMode, Counters, State, obelisk_error, unknown};
use crate::limits::{LEADER_LOOK, LEADER_WAIT};
use crate::ownership::{self};
use crate::request;
use crate::service::{CoreReply, PendingRequest, busy};
use crate::shard::Phase;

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
    let shard = Rc::clone(pending.shard());
    let is_from_node = pending.is_from_node();
    let deadline = pending.started() + LEADER_WAIT;
    loop {
        let outcome = match shard.counters.issuer_node() {
            ServingNode::Local => {
                request::execute_node_request(&shard, request.clone(), is_from_node).await
            }
            ServingNode::Remote(node) if !is_from_node => {
                forward(&shard.core.member().links, node, request.clone()).await
            }
            _ => Err(superseded()),
        };
        let is_done = !matches!(&outcome, Err(error) if error.retry == Retry::AfterRefresh);
        if is_done || is_from_node || shard.core.phase() >= Phase::Draining {
            return pending.answer(outcome.map(CoreReply::from));
        }
        if time::now() >= deadline {
            return pending.refuse(busy("the cluster has no leader to issue numbers"));
        }
        time::sleep(LEADER_LOOK).await;
    }
}

/// Forwards a counter request to another node.
async fn forward(links: &Links, node: NodeId, request: Request) -> Result<Response, ErrorReply> {
    match links.call(node, request, Vec::new()).await {
        Ok(reply) => Ok(reply.response),
        // The request was never sent.
        Err(LinkError::Unreachable(problem)) => Err(ErrorReply::new(ErrorCode::NotOwner, problem)),
        Err(error) => Err(error.into()),
    }
}

impl Counters {
    /// Returns the node that issues counter numbers.
    pub(crate) fn issuer_node(&self) -> ServingNode {
        let Some(directory) = self.core.directory() else { return ServingNode::Local };
        match self.issuer.get().leader {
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
        let lease = LeaderLease { until: Monotonic::ZERO, ..self.issuer.get().lease };
        self.issuer.set(Issuer { leader, lease });
        if self.issuer_node() == ServingNode::Local {
            // An error is ignored, because the next request for numbers retries.
            self.require_issuer().await.ok();
        } else {
            self.close_all().await;
        }
    }

    /// Returns whether this node issues numbers, based only on this core's cached lease.
    pub(super) fn issues_numbers(&self) -> bool {
        self.core.cluster.is_none() || time::now() < self.issuer.get().lease.until
    }

    /// Confirms that this node issues the numbers. Afterwards, the reservation of every open counter is above all
    /// numbers that any node issued earlier.
    ///
    /// # Errors
    /// Fails if another node issues the numbers, or the server is stopping.
    pub(super) async fn require_issuer(self: &Rc<Self>) -> Result<(), ErrorReply> {
        if self.core.cluster.is_some() && self.core.phase() >= Phase::Draining {
            return Err(ErrorCode::ShuttingDown.into());
        }
        if self.issues_numbers() {
            return Ok(());
        }
        let arrived = time::now();
        let _turn = self.issuer_check.take().await;
        // The lease need only cover the request's arrival. Requests thus share a confirmation that outlasts the lease.
        if arrived < self.issuer.get().lease.until {
            return Ok(());
        }
        let known = self.issuer.get().lease.term;
        let (lease, names) = self.core.member().issuer_lease(known).await?;
        if lease.term != known {
            // The term has changed, so release this core's reservations. Other nodes may have issued numbers since they
            // were made.
            self.close_all().await;
            for name in names {
                let is_mine = ownership::counter_owner(&name, self.core.shards) == self.core.index;
                if is_mine && self.get(&name).is_none() {
                    self.insert(&name, State::Closed);
                }
            }
        }
        let issuer = self.issuer.get();
        self.issuer.set(Issuer { lease, ..issuer });
        Ok(())
    }

    /// Opens a counter whose reservations are replicated through Raft.
    pub(super) async fn open_agreed(
        self: &Rc<Self>,
        name: &str,
        opening: CounterOpenMode,
    ) -> Result<Counter, ErrorReply> {
        let cluster = self.core.member();
        if self.releasing.borrow().contains(name) {
            // An empty change commits after the release, which therefore cannot lower the value that is read below.
            cluster.change_counters(Command::Create { counters: BTreeMap::new() }).await?;
            self.releasing.borrow_mut().remove(name);
        }
        match opening {
            CounterOpenMode::Existing => {}
            CounterOpenMode::Create(mode) => {
                let new = CounterReservation { mode, value: 0, is_behind: false };
                cluster
                    .change_counters(Command::Create { counters: [(name.to_owned(), new)].into() })
                    .await?;
            }
            CounterOpenMode::Raise(to) if to <= VALUE_MAX => {
                cluster.change_counters(Command::Raise { name: name.to_owned(), to }).await?;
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
        let counters = Rc::clone(self);
        Ok(Counter::with_reservations(
            mode,
            ReplicatedReservations { counters, name: name.to_owned(), value, is_lost: false },
        ))
    }

    /// Returns the reservation of a counter that the global Raft group has committed.
    pub(super) async fn agreed_reservation(
        self: &Rc<Self>,
        name: &str,
    ) -> Result<CounterReservation, ErrorReply> {
        self.core.member().reservation(name).await?.ok_or_else(|| unknown(name))
    }
}

/// The reservations of a counter, replicated through Raft.
struct ReplicatedReservations {
    counters: Rc<Counters>,
    name: String,
    value: u64,
    /// Whether a reservation has failed, so that the reserved value is unknown.
    is_lost: bool,
}

impl ReplicatedReservations {
    async fn reserve(&self, to: u64) -> Result<(), ErrorReply> {
        self.counters
            .core
            .member()
            .change_counters(Command::Reserve { name: self.name.clone(), from: self.value, to })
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
            let most = self.counters.core.config.cluster.silence;
            if !matches!(time::timeout(most, self.reserve(unused_from)).await, Ok(Ok(()))) {
                self.counters.releasing.borrow_mut().insert(self.name);
            }
        }
        Ok(())
    }
}
