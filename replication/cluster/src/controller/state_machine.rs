//! The state machine of the global Raft group. Committed changes take effect on all cores.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use pyralog_catalog::{Applied, Command};
use pyralog_replication::counters::{Counters, Outcome};
use pyralog_replication::raft::StateMachine;
use pyralog_runtime::channel::Event;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::change::{self, ChangePart};
use crate::cluster_core::counters::superseded;
use crate::server::NodeServer;
use crate::{ClusterCore, GlobalState};

/// The state machine of the global Raft group: logs, members, partition placement and the reserved numbers of counters.
pub(crate) struct GlobalStateMachine {
    core: Rc<ClusterCore>,
    server: Rc<dyn NodeServer>,
    /// The counter reservations. They exist only here, and other cores query them.
    pub(super) counters: RefCell<Counters>,
    /// The catalog version since which the accounts have not changed.
    pub(super) accounts_version: Cell<u64>,
    changed: Event,
}

impl GlobalStateMachine {
    pub(super) fn new(
        core: &Rc<ClusterCore>,
        server: &Rc<dyn NodeServer>,
        changed: &Event,
    ) -> Self {
        Self {
            core: Rc::clone(core),
            server: Rc::clone(server),
            counters: RefCell::default(),
            accounts_version: Cell::new(0),
            changed: changed.clone(),
        }
    }

    /// Returns whether the cluster has not been bootstrapped yet, according to this node's state. The cluster's first
    /// node bootstraps it from that node's standalone state.
    pub(super) fn is_new(&self) -> bool {
        self.core.directory.members().is_empty()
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
        let parts = change::decode(command).expect(
            "cannot decode a command of the global Raft group: run the same release as the \
                 other nodes",
        );
        Box::pin(async move {
            if let [ChangePart::Counters(command)] = &parts[..] {
                return self.change_counters(command);
            }
            if let [ChangePart::Log(Command::Account(_))] = &parts[..] {
                self.accounts_version.set(self.core.catalog.borrow().version() + 1);
            }
            let outcome = self.server.apply(parts).await;
            self.changed.notify_all();
            outcome
        })
    }

    /// Returns whether an applied command must survive a restart even if no other member responds. A node authorizes
    /// requests against its own catalog, so it must never forget that an account or a log was removed. Counter
    /// reservations are exempt, because they are frequent and only the leader reads them. The leader has all committed
    /// entries.
    fn must_outlast_restart(&self, command: &[u8]) -> bool {
        !change::decode(command).is_ok_and(|parts| matches!(parts[..], [ChangePart::Counters(_)]))
    }

    fn save(&self) -> Vec<u8> {
        let catalog = self.core.catalog.borrow().clone();
        let counters = self.counters.borrow().clone();
        GlobalState { catalog, members: self.core.directory.members().clone(), counters }.save()
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        let restored = GlobalState::restore(state);
        Box::pin(async move {
            let GlobalState { catalog, members, counters } = restored?;
            self.counters.replace(counters);
            if catalog.accounts() != self.core.catalog.borrow().accounts() {
                self.accounts_version.set(catalog.version());
            }
            self.server.restore(catalog, members).await;
            self.changed.notify_all();
            Ok(())
        })
    }
}
