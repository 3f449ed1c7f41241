//! Counters of a cluster: the node that leads group 0 issues the numbers, and the nodes agree on what it has reserved.
//!
//! Two things keep the numbers right when the leader changes:
//!
//! - **None comes twice.** A reservation begins where the last one of any node ended ([`pyralog_replication::counters`]). That holds
//!   whatever happens, also if a former leader was halted for hours.
//! - **They rise.** A core issues numbers only while no other node can lead, and asks core 0 again when that time is over
//!   ([`Lead`]). What it has left from an earlier term it gives back first. This rests on clocks that run at about the same pace.

use std::rc::Rc;

use pyralog_replication::counters::{Command, Reserved};
use pyralog_replication::ids::NodeId;
use pyralog_replication::raft::Lead;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_seq::counter::{Counter, CounterError, Reservations};
use pyralog_seq::limits::VALUE_MAX;
use pyralog_seq::obelisk::Mode;
use pyralog_seq::obelisk_file::{ObeliskError, Stat};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Retry};

use super::{Opening, State, obelisk_error, unknown};
use crate::cluster::Home;
use crate::limits::{LEADER_LOOK, LEADER_WAIT};
use crate::links::LinkError;
use crate::ownership::{self, CATALOG_SHARD};
use crate::request;
use crate::service::{CoreReply, PendingRequest, busy};
use crate::shard::inbox;
use crate::shard::message::{Answer, Question};
use crate::shard::{Phase, Shard};

/// Which node issues the numbers, as a core knows it.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Issuer {
    /// The node that leads group 0, if one is known.
    leader: Option<NodeId>,
    /// For how long this node does at least.
    lead: Lead,
}

/// Whether a counter that has ended so can be opened again.
pub(super) fn heals(error: &CounterError) -> bool {
    let CounterError::Failed(error) = error else { return false };
    matches!(**error, ObeliskError::Superseded | ObeliskError::Unconfirmed)
}

/// Has a request about counters carried out by the node that issues their numbers. If another node has taken that over before
/// anything was done, it is asked instead: people and programs need not know of elections.
pub(crate) async fn ask_issuer(pending: PendingRequest, request: Request) {
    let (shard, is_from_node) = (Rc::clone(pending.shard()), pending.is_from_node());
    let deadline = pending.started() + LEADER_WAIT;
    loop {
        let outcome = match shard.counters_home() {
            Home::Here => request::of_node(&shard, request.clone(), is_from_node).await,
            Home::Node(node) if !is_from_node => shard.ask_node(node, request.clone()).await,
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

/// Nothing was done, because another node issues the numbers.
pub(crate) fn superseded() -> ErrorReply {
    ErrorReply::new(ErrorCode::NotOwner, "another node of the cluster issues the numbers now")
}

impl Shard {
    /// Which node issues the numbers of counters.
    pub(crate) fn counters_home(&self) -> Home {
        let Some(directory) = &self.directory else { return Home::Here };
        match self.counters.issuer.get().leader {
            // Until the cluster has begun, the counters of the first node are not known to it.
            Some(_) if directory.members().is_empty() => Home::Nobody,
            Some(leader) if leader == directory.me => Home::Here,
            Some(leader) => Home::Node(leader),
            None => Home::Nobody,
        }
    }

    /// That node issues the numbers now, if one does. Resolves when this one has given back what it had reserved, if it is another.
    pub(crate) async fn set_issuer(self: &Rc<Self>, leader: Option<NodeId>) {
        // A hand-over ends a lead before its time. The node may lead again within that time, and has missed counters by then.
        let lead = Lead { until: Monotonic::ZERO, ..self.counters.issuer.get().lead };
        self.counters.issuer.set(Issuer { leader, lead });
        if self.counters_home() == Home::Here {
            // Err: who wants numbers asks again.
            self.require_issuer().await.ok();
        } else {
            self.close_counters().await;
        }
    }

    /// Whether this node issues numbers, as far as this core knows without asking.
    pub(super) fn issues_numbers(&self) -> bool {
        self.directory.is_none() || time::now() < self.counters.issuer.get().lead.until
    }

    /// Makes sure that this node issues the numbers. What an open counter has in reserve then lies above everything that any node
    /// has issued before.
    ///
    /// # Errors
    /// If another node does, or the server is stopping.
    pub(super) async fn require_issuer(self: &Rc<Self>) -> Result<(), ErrorReply> {
        if self.directory.is_some() && self.phase() >= Phase::Draining {
            return Err(ErrorCode::ShuttingDown.into());
        }
        if self.issues_numbers() {
            return Ok(());
        }
        let _turn = self.counters.asking.take().await;
        if self.issues_numbers() {
            return Ok(());
        }
        let known = self.counters.issuer.get().lead.term;
        let Some(Answer::Lead(lead)) = self.ask_cluster(Question::Lead { known }).await else {
            return Err(superseded());
        };
        let (lead, names) = lead?;
        if lead.term != known {
            // Others may have issued numbers since these were reserved.
            self.close_counters().await;
            for name in names {
                let is_mine = ownership::counter_owner(&name, self.shards) == self.index;
                if is_mine && self.counters.get(&name).is_none() {
                    self.counters.insert(&name, State::Closed);
                }
            }
        }
        let issuer = self.counters.issuer.get();
        self.counters.issuer.set(Issuer { lead, ..issuer });
        Ok(())
    }

    /// Opens a counter that the nodes agree on.
    pub(super) async fn open_agreed(
        self: &Rc<Self>,
        name: &str,
        opening: Opening,
    ) -> Result<Counter, ErrorReply> {
        match opening {
            Opening::Existing => {}
            Opening::Create(mode) => {
                let new = Reserved { mode, value: 0, is_behind: false };
                self.agree(Command::Create { counters: [(name.to_owned(), new)].into() }).await?;
            }
            Opening::Raise(to) if to <= VALUE_MAX => {
                self.agree(Command::Raise { name: name.to_owned(), to }).await?;
            }
            Opening::Raise(_) => return Err(obelisk_error(name, &ObeliskError::Exhausted)),
        }
        let reserved = self.ask_cluster(Question::Reserved(name.to_owned())).await;
        let Some(Answer::Reserved(reserved)) = reserved else { return Err(superseded()) };
        let Reserved { mode, value, is_behind } = reserved.ok_or_else(|| unknown(name))?;
        if is_behind {
            let text = format!(
                "counter {name}: its newest reservations may be lost, by a recovery of the cluster or a damaged file. Raise \
                 it above every number that was ever issued (`pyralog obelisk raise {name} VALUE`)"
            );
            return Err(ErrorReply::new(ErrorCode::CounterBehind, text));
        }
        if mode == Mode::Memory {
            return Ok(Counter::in_memory());
        }
        let (shard, name) = (Rc::clone(self), name.to_owned());
        Ok(Counter::with(mode, Agreed { shard, name, value, is_lost: false }))
    }

    /// Has the nodes agree on a change of counters.
    async fn agree(self: &Rc<Self>, change: Command) -> Result<(), ErrorReply> {
        match self.ask_cluster(Question::ChangeCounters(change)).await {
            Some(Answer::Agreed(outcome)) => outcome,
            _ => Err(ErrorCode::DeadlineExceeded.into()),
        }
    }

    /// Asks core 0, where the groups of the node are.
    async fn ask_cluster(self: &Rc<Self>, question: Question) -> Option<Answer> {
        if self.index == CATALOG_SHARD {
            return Some(Box::pin(inbox::answer(self, question)).await);
        }
        self.ask(CATALOG_SHARD, question).await
    }

    /// Has another node carry out a request about counters.
    async fn ask_node(
        &self,
        node: NodeId,
        request: Request,
    ) -> Result<pyralog_wire::Response, ErrorReply> {
        let Some(links) = &self.links else { return Err(superseded()) };
        match links.call(node, request, Vec::new()).await {
            Ok(reply) => Ok(reply.response),
            // Nothing was sent.
            Err(LinkError::Unreachable(problem)) => {
                Err(ErrorReply::new(ErrorCode::NotOwner, problem))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The reservations of a counter, as the nodes agree on them.
struct Agreed {
    shard: Rc<Shard>,
    name: String,
    value: u64,
    /// It is not known what is reserved now.
    is_lost: bool,
}

impl Agreed {
    async fn reserve(&self, to: u64) -> Result<(), ErrorReply> {
        self.shard.agree(Command::Reserve { name: self.name.clone(), from: self.value, to }).await
    }
}

impl Reservations for Agreed {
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
            // Elapsed or refused: the rest is skipped.
            let most = self.shard.config.cluster.silence;
            time::timeout(most, self.reserve(unused_from)).await.ok();
        }
        Ok(())
    }
}
