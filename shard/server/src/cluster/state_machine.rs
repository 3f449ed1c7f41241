//! The state machines of a node's Raft groups. Committed changes take effect on all cores.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use pyralog_replication::counters::{Counters, Outcome};
use pyralog_replication::epochs::Epochs;
use pyralog_replication::failover::Failover;
use pyralog_replication::ids::GroupId;
use pyralog_replication::raft::{Group, StateMachine};
use pyralog_runtime::channel::Event;
use pyralog_wire::{ErrorCode, ErrorReply};

use super::GlobalState;
use super::directory::LeadershipUpdates;
use crate::catalog::changes::apply::{CatalogReplicas, record};
use crate::catalog::changes::part::{self, ChangePart};
use crate::catalog::{Applied, Command};
use crate::request::errors::refusal;
use crate::sequencers::counters::superseded;
use crate::shard::message::ShardRequest;
use crate::shard::{Phase, Shard};

/// The state machine of the global Raft group: logs, members, partition placement and the reserved numbers of counters.
pub(crate) struct GlobalStateMachine {
    shard: Rc<Shard>,
    replicas: RefCell<Option<CatalogReplicas>>,
    /// The counter reservations. They exist only here, and other cores query them.
    pub(super) counters: RefCell<Counters>,
    /// The catalog version since which the accounts have not changed.
    pub(super) accounts_version: Cell<u64>,
    changed: Event,
}

impl GlobalStateMachine {
    pub(super) fn new(shard: &Rc<Shard>, changed: &Event) -> Self {
        let replicas = RefCell::new(Some(CatalogReplicas::new(shard)));
        let (shard, changed) = (Rc::clone(shard), changed.clone());
        Self {
            shard,
            replicas,
            counters: RefCell::default(),
            accounts_version: Cell::new(0),
            changed,
        }
    }

    /// Returns whether the cluster has not been bootstrapped yet, according to this node's state. The cluster's first
    /// node bootstraps it from that node's standalone state.
    pub(super) fn is_new(&self) -> bool {
        self.shard.directory().members().is_empty()
    }

    fn change_counters(&self, command: &[u8]) -> Result<Option<Applied>, ErrorReply> {
        let outcome = self.counters.borrow_mut().apply(command);
        match outcome
            .expect("cannot apply a counter change: run the same release as the other nodes")
        {
            Outcome::Done => Ok(None),
            Outcome::TooMany => Err(ErrorCode::TooManyCounters.into()),
            Outcome::Superseded => Err(superseded()),
        }
    }
}

impl StateMachine for GlobalStateMachine {
    /// The result of a command, which is the same as for a catalog change on a standalone server.
    type Outcome = Result<Option<Applied>, ErrorReply>;

    /// # Panics
    /// Panics if this release does not support the command. The node must not continue, because the other nodes have
    /// applied it.
    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, Self::Outcome> {
        let parts = part::decode(command).expect(
            "cannot decode a command of the global Raft group: run the same release as the \
                 other nodes",
        );
        Box::pin(async move {
            if let [ChangePart::Counters(command)] = &parts[..] {
                return self.change_counters(command);
            }
            if let [ChangePart::Log(Command::Account(_))] = &parts[..] {
                self.accounts_version.set(self.shard.catalog.borrow().version() + 1);
            }
            if self.shard.phase() == Phase::Booting {
                // During startup, apply the change only on this core. The other cores receive the whole state once all
                // known commands are applied, and they open their partitions only after that.
                let recorded = record(&self.shard, &parts).map_err(|error| refusal(&error));
                return recorded.map(|mut recorded| recorded.applied.pop());
            }
            let mut replicas = self.replicas.take().expect("changes are applied one at a time");
            let outcome = replicas.apply(parts).await;
            self.replicas.replace(Some(replicas));
            self.changed.notify_all();
            outcome
        })
    }

    /// Returns whether an applied command must survive a restart even if no other member responds. A node authorizes
    /// requests against its own catalog, so it must never forget that an account or a log was removed. Counter
    /// reservations are exempt, because they are frequent and only the leader reads them. The leader has all committed
    /// entries.
    fn must_outlast_restart(&self, command: &[u8]) -> bool {
        !part::decode(command).is_ok_and(|parts| matches!(parts[..], [ChangePart::Counters(_)]))
    }

    fn save(&self) -> Vec<u8> {
        let (catalog, counters) =
            (self.shard.catalog.borrow().clone(), self.counters.borrow().clone());
        GlobalState { catalog, members: self.shard.directory().members().clone(), counters }.save()
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        let restored = GlobalState::restore(state);
        Box::pin(async move {
            let GlobalState { catalog, members, counters } = restored?;
            self.counters.replace(counters);
            if catalog.accounts() != self.shard.catalog.borrow().accounts() {
                self.accounts_version.set(catalog.version());
            }
            if self.shard.phase() == Phase::Booting {
                self.shard.catalog.replace(catalog);
                self.shard.directory().replace_members(members);
                return Ok(());
            }
            let mut replicas = self.replicas.take().expect("changes are applied one at a time");
            replicas.adopt(catalog, members).await;
            self.replicas.replace(Some(replicas));
            self.changed.notify_all();
            Ok(())
        })
    }
}

/// A copyset that this node belongs to, with the failover work in progress if this node is its coordinator.
pub(crate) struct Copyset {
    pub(super) id: GroupId,
    pub(super) group: Group<CopysetStateMachine>,
    pub(super) machine: Rc<CopysetStateMachine>,
    pub(super) failover: RefCell<Failover>,
}

/// The state machine of a copyset's Raft group: the leaders of its partitions.
pub(crate) struct CopysetStateMachine {
    shard: Rc<Shard>,
    pub(super) epochs: RefCell<Epochs>,
    changed: Event,
}

impl CopysetStateMachine {
    pub(super) fn new(shard: &Rc<Shard>, changed: &Event) -> Self {
        let (shard, changed) = (Rc::clone(shard), changed.clone());
        Self { shard, epochs: RefCell::default(), changed }
    }

    /// Notifies all cores of the leaders of these partitions.
    fn broadcast_leaders(&self, led: LeadershipUpdates) {
        if !led.is_empty() {
            let shard = &self.shard;
            for to in (0..shard.shards).filter(|to| *to != shard.index) {
                drop(shard.call_shard_reliably(to, ShardRequest::LeadersChanged(led.clone())));
            }
            shard.apply_leadership_updates(led);
        }
        self.changed.notify_all();
    }
}

impl StateMachine for CopysetStateMachine {
    type Outcome = ();

    /// # Panics
    /// Panics if this release does not support the command. The node must not continue, because the other nodes have
    /// applied it.
    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, ()> {
        let mut epochs = self.epochs.borrow_mut();
        let changed = epochs
            .apply(command)
            .expect("cannot apply an epoch change: run the same release as the other nodes");
        let led = changed.leaders.into_iter().map(|key| (key, epochs.get(key).cloned())).collect();
        if let Some((key, agreed)) =
            changed.objects.and_then(|key| Some((key, epochs.objects(key)?)))
        {
            self.shard.send_objects_to_owner(key, agreed);
        }
        drop(epochs);
        self.broadcast_leaders(led);
        Box::pin(async {})
    }

    fn save(&self) -> Vec<u8> {
        self.epochs.borrow().save()
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        let restored = Epochs::restore(state).map_err(|error| error.to_string());
        let restored = restored.map(|epochs| {
            // Send the object lists first, because a partition leader needs its list when its epoch starts.
            epochs.stored().for_each(|(key, agreed)| self.shard.send_objects_to_owner(key, agreed));
            let led = epochs.iter().map(|(key, it)| (key, Some(it.clone()))).collect();
            self.epochs.replace(epochs);
            self.broadcast_leaders(led);
        });
        Box::pin(async move { restored })
    }
}
