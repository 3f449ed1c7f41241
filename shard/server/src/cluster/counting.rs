//! What group 0 does for sequences: who issues the numbers of counters, which are reserved, and how far ids are.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all, select};
use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_replication::counters::{Command, Reserved};
use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_replication::members::Command as MembersChange;
use pyralog_replication::raft::Lead;
use pyralog_runtime::channel::OnceReceiver;
use pyralog_runtime::{spawn, time};
use pyralog_seq::obelisk_file::{self, ObeliskError};
use pyralog_wire::{ErrorCode, ErrorReply, Response, message};

use super::Cluster;
use crate::catalog::changes::part::Part;
use crate::config::DataConfig;
use crate::data_dir::OBELISK_FOLDER;
use crate::limits::OPENING_AT_ONCE;
use crate::request::{self, IDS_MARK};
use crate::sequencers::counters::superseded;
use crate::shard::message::{Answer, Question};

/// Counters that one command brings into the cluster: with the longest names they take half of what a command may.
const ADOPTED_AT_ONCE: usize = 8192;
/// How often the leader looks how far the ids of the members are.
const IDS_LOOK_AGAIN: Duration = Duration::from_mins(1);
/// How far ahead of them the noted times are: so many looks may fail, and so much may the ids of a node be ahead of its clock at
/// first if it gets the slots of one that has just died.
const IDS_AHEAD_MS: u64 = 10 * 60_000;

impl Cluster {
    /// Tells all cores which node leads group 0, and so issues the numbers of counters.
    pub(super) async fn tell_leader(self: Rc<Self>) {
        let mut told = None;
        loop {
            let changed = select(self.global.changed(), self.changed.listen());
            let leader = self.leader();
            if leader != told {
                told = leader;
                drop(self.tell_issuer(leader));
                let shard = Rc::clone(&self.shard);
                // Ends when the counters of before are closed; the next leader must be known sooner.
                spawn(async move { shard.set_issuer(leader).await }).detach();
            }
            changed.await;
        }
    }

    /// Tells the other cores which node issues the numbers of counters.
    fn tell_issuer(&self, node: Option<NodeId>) -> Vec<OnceReceiver<Answer>> {
        let shard = &self.shard;
        let others = (0..shard.shards).filter(|to| *to != shard.index);
        others.map(|to| shard.tell(to, Question::Issuer(node))).collect()
    }

    /// Has another node lead group 0, if this one does, because it is about to stop. The next leader goes on with the very next
    /// numbers, and requests meet it without an election.
    pub(crate) async fn resign(&self) {
        let status = self.global.status();
        if !status.is_leader {
            return;
        }
        let told = self.tell_issuer(None);
        let is_other = |node: &NodeId| {
            *node != self.host.node && matches!(self.health(*node), Health::Alive { .. })
        };
        let resigning = async {
            join(self.shard.set_issuer(None), join_all(told)).await;
            for node in status.voters.into_iter().filter(is_other) {
                if self.global.hand_over(node).await.is_ok() {
                    return;
                }
            }
        };
        // Elapsed: the others elect one.
        time::timeout(self.shard.config.cluster.silence, resigning).await.ok();
    }

    /// Has the cluster note how far the ids of its members are. When a node is gone for good, its disk often is too, and the next
    /// one with its slots must not begin earlier, whatever the clocks of the two show.
    pub(super) async fn note_ids(self: Rc<Self>) {
        loop {
            let changed = self.global.changed();
            if !self.global.status().is_leader {
                changed.await;
                continue;
            }
            let noted: Vec<_> = {
                let members = self.shard.directory().members();
                let noted = members.by_slot().into_iter();
                noted.map(|(node, it)| (node, members.ids_until(it.slot))).collect()
            };
            let cluster = &self;
            let marks = noted.into_iter().map(|(node, noted)| async move {
                let mark = cluster.ids_mark(node).await?;
                (noted < mark + IDS_AHEAD_MS / 2).then_some((node, mark + IDS_AHEAD_MS))
            });
            let until: BTreeMap<_, _> = join_all(marks).await.into_iter().flatten().collect();
            if !until.is_empty() {
                let change = MembersChange::Ids { until };
                // Err: it is noted the next time.
                self.agree(&[Part::Members(change.encode())]).await.ok();
            }
            time::sleep(IDS_LOOK_AGAIN).await;
        }
    }

    /// No id of a node has this time or a later one, in milliseconds since 1970; `None` if it does not say.
    async fn ids_mark(&self, node: NodeId) -> Option<u64> {
        let response = if node == self.host.node {
            request::of_node(&self.shard, message::Health {}.into(), false).await.ok()?
        } else {
            self.links.call(node, message::Health {}.into(), Vec::new()).await.ok()?.response
        };
        let Response::Health(health) = response else { return None };
        health.gauges.into_iter().find(|gauge| gauge.name == IDS_MARK).map(|gauge| gauge.value)
    }

    /// Confirms that this node issues the numbers of counters. Returns their names if it has done so in another term than `known`.
    ///
    /// # Errors
    /// If it does not.
    pub(crate) async fn lead(&self, known: u64) -> Result<(Lead, Vec<String>), ErrorReply> {
        let lead = self.global.lead().await.map_err(|_| superseded())?;
        let counters = self.machine.counters.borrow();
        let names = counters.names().filter(|_| lead.term != known).map(str::to_owned);
        Ok((lead, names.collect()))
    }

    /// What is agreed on about a counter.
    pub(crate) fn reserved(&self, name: &str) -> Option<Reserved> {
        self.machine.counters.borrow().get(name)
    }

    /// Has the nodes agree on a change of counters.
    ///
    /// # Errors
    /// If they do not; whether it may still be made is in the error.
    pub(crate) async fn change_counters(&self, change: &Command) -> Result<(), ErrorReply> {
        let agreed = self.agree(&[Part::Counters(change.encode())]).await;
        // Busy: another node leads, which is to be asked instead.
        agreed
            .map(drop)
            .map_err(|error| if error.is(ErrorCode::Busy) { superseded() } else { error })
    }

    /// Brings the counters of the first node into the cluster, from the files that it had alone. These are not read again.
    ///
    /// # Errors
    /// If they cannot be read, or the group does not agree. To be called again then: counters that the group has stay as they are,
    /// and none is used before the cluster has begun.
    pub(super) async fn adopt_counters(&self) -> Result<(), ErrorReply> {
        let DataConfig::Dir(data) = &self.shard.config.data else { return Ok(()) };
        let folder = &data.join(OBELISK_FOLDER);
        let unread =
            |error: ObeliskError| ErrorReply::new(ErrorCode::StorageFailed, error.to_string());
        let names = obelisk_file::names(folder).await.map_err(unread)?;
        for names in names.chunks(ADOPTED_AT_ONCE) {
            let found = stream::iter(names).map(|name| async move {
                let found = obelisk_file::survey(folder, name).await?;
                Ok(found.map(|it| {
                    let (mode, value, is_behind) = (it.mode, it.value, it.is_behind);
                    (name.clone(), Reserved { mode, value, is_behind })
                }))
            });
            let found: Vec<_> =
                found.buffered(OPENING_AT_ONCE).try_collect().await.map_err(unread)?;
            let counters = found.into_iter().flatten().collect();
            self.change_counters(&Command::Create { counters }).await?;
        }
        Ok(())
    }
}
