//! Tests three members on a real core, connected over loopback.

use super::member::{Cluster, Member};
use futures_util::future::select_all;
use pyralog_replication::ids::NodeId;
use pyralog_replication::limits::SNAPSHOT_PIECE_BYTES;
use pyralog_runtime::{MachineConfig, start, time};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

struct Three {
    cluster: Rc<Cluster>,
    dir: PathBuf,
    members: BTreeMap<NodeId, Member>,
    proposed: u64,
}

impl Three {
    async fn start(&mut self, node: u64) {
        let node = NodeId::new(node);
        let dir = self.dir.join(node.to_string());
        let address = ([127, 0, 0, 1], 0).into();
        let member = Member::start(&self.cluster, node, &dir, address).await;
        self.members.insert(node, member);
    }

    /// Waits for a leader and returns it.
    async fn leader(&self) -> NodeId {
        let any = &self.members.values().next().unwrap().group;
        loop {
            let changed = self.changed();
            let leader = any.status().leader.filter(|node| self.members.contains_key(node));
            if let Some(leader) = leader
                && self.members[&leader].group.status().is_leader
            {
                return leader;
            }
            changed.await;
        }
    }

    /// Resolves when the status of any member changes.
    fn changed(&self) -> impl Future + use<> {
        select_all(self.members.values().map(|member| member.group.changed()))
    }

    /// Commits `count` more numbers.
    async fn propose(&mut self, count: u64) {
        let end = self.proposed + count;
        while self.proposed < end {
            self.proposed += 1;
            while !self.members[&self.leader().await].propose(&self.cluster, self.proposed).await {}
        }
    }

    async fn until_all_have(&self, len: usize) {
        loop {
            let changed = self.changed();
            if self.members.values().all(|member| member.list.len() >= len) {
                return;
            }
            changed.await;
        }
    }
}

async fn live(dir: PathBuf) {
    let mut three = Three { cluster: Rc::default(), dir, members: BTreeMap::new(), proposed: 0 };
    three.cluster.padding.set(2 * SNAPSHOT_PIECE_BYTES); // A snapshot then needs three chunks.
    for node in 1..=3 {
        three.start(node).await;
    }
    let voters: BTreeSet<_> = three.members.keys().copied().collect();
    for member in three.members.values() {
        member.group.initialize_with_voters(voters.clone()).await.unwrap();
    }
    three.propose(20).await;

    // One member is offline until the log no longer has the entries that it needs, so it receives a snapshot.
    let leader = three.leader().await;
    let away = *three.members.keys().find(|node| **node != leader).unwrap();
    three.members.remove(&away).unwrap().stop().await;
    three.propose(200).await;
    three.start(away.get()).await;
    three.until_all_have(220).await;

    // The leader transfers its leadership, and then the new leader dies.
    let leader = three.leader().await;
    three.members[&leader].group.hand_over(away).await.unwrap();
    assert_eq!(three.leader().await, away);
    three.members.remove(&away).unwrap().stop().await;
    for member in three.members.values() {
        member.group.report_dead_node(away);
    }
    three.propose(20).await;
    three.start(away.get()).await;
    three.until_all_have(240).await;
    for (_, member) in std::mem::take(&mut three.members) {
        member.stop().await;
    }
    assert_eq!(*three.cluster.faults.borrow(), [""; 0]);
    assert_eq!(*three.cluster.agreed.borrow(), (1..=240).collect::<Vec<_>>());
}

#[test]
fn three_members_agree_over_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let main = move |_core| {
        let path = path.clone();
        async move { time::timeout(Duration::from_mins(2), live(path)).await.expect("timed out") }
    };
    start(&MachineConfig::default(), main).unwrap().join().unwrap();
}
