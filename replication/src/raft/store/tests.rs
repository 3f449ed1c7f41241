//! Tests the store on a simulated node with power failures, and with openraft's storage test suite.

mod corruption;
mod crashes;
mod partitions;
mod suite;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::SnapshotMetaOf;
use pyralog_runtime::MachineConfig;
use pyralog_runtime::sim::{NodeId as HostId, Simulation};

use super::*;
use crate::ids::NodeId;
use crate::limits::{RAFT_LOG_GROWTH_BYTES, RAFT_SEGMENT_BYTES};
use crate::raft::type_config::Command;

const ROOT: &str = "/data/cluster/raft";

/// A simulated node with one core and a disk.
struct Host {
    sim: Rc<Simulation>,
    node: HostId,
}

impl Host {
    fn new(seed: u64) -> Self {
        let sim = Rc::new(Simulation::new(seed));
        let node = sim.add_node("host");
        Self { sim, node }
    }

    /// Runs the process until the future from `life` completes or the node crashes. Returns whether the future
    /// completed.
    fn run_process<F: Future<Output = ()> + 'static>(&self, life: impl Fn() -> F) -> bool {
        let ended = Rc::new(Cell::new(false));
        self.sim.boot(self.node, &MachineConfig::default(), |_core| {
            let (life, ended) = (life(), Rc::clone(&ended));
            async move {
                life.await;
                ended.set(true);
            }
        });
        let over = || !self.sim.is_running(self.node);
        assert!(self.sim.run_until(Duration::from_mins(10), over), "it does not end");
        ended.get()
    }
}

async fn try_open(sizes: Sizes) -> Result<RaftStore, StoreError> {
    RaftStore::open_with(Path::new(ROOT), Path::new("/data/recycle"), sizes).await
}

async fn open() -> RaftStore {
    try_open(Sizes::default()).await.unwrap()
}

fn log_id(term: u64, index: u64) -> LogIdOf<Types> {
    LogIdOf::<Types>::new(LeaderId { term, node_id: NodeId::new(1) }, index)
}

fn vote(term: u64) -> VoteOf<Types> {
    VoteOf::<Types>::new(term, NodeId::new(1))
}

fn entry(term: u64, index: u64, bytes: usize) -> EntryOf<Types> {
    let payload = EntryPayload::Normal(Command(vec![7; bytes]));
    EntryOf::<Types> { log_id: log_id(term, index), payload }
}

/// Returns a snapshot that covers the entries up to `last`.
fn snapshot(last: LogIdOf<Types>) -> StoredSnapshot {
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(last), ..Default::default() };
    StoredSnapshot { meta, state: vec![0xab, 0xcd] }
}

/// Appends entries, and waits until they are on stable storage.
async fn append(log: &mut GroupLog, entries: Vec<EntryOf<Types>>) -> io::Result<()> {
    let (done, flushed) = Types::oneshot();
    log.append(entries, IOFlushed::signal(done)).await?;
    flushed.await.unwrap()
}

#[test]
fn a_hundred_groups_that_write_at_once_cost_a_few_syncs() {
    let host = Host::new(1);
    assert!(host.run_process(|| async {
        let store = open().await;
        join_all((0..100).map(async |group| {
            let mut log = store.group(GroupId::new(group));
            log.save_vote(&vote(1)).await.unwrap();
            append(&mut log, vec![entry(1, 0, 100)]).await.unwrap();
        }))
        .await;
        let stats = store.stats();
        assert!(stats.groups + stats.syncs <= 4, "{stats:?}");
        store.close().await;
    }));
}

#[test]
fn what_is_no_longer_needed_goes_from_the_disk() {
    const LIVE: u64 = 4;
    let host = Host::new(2);
    assert!(host.run_process(|| async {
        let store = open().await;
        let idle = GroupId::new(1);
        store.group(idle).save_vote(&vote(9)).await.unwrap();
        let busy = GroupId::new(2);
        let mut log = store.group(busy);
        for index in 0..60 {
            append(&mut log, vec![entry(1, index, 1 << 20)]).await.unwrap();
            if let Some(last) = index.checked_sub(LIVE) {
                let last = log_id(1, last);
                store.save_snapshot(busy, snapshot(last)).await.unwrap();
                log.purge(last).await.unwrap();
            }
            let most = RAFT_LOG_GROWTH_BYTES + 2 * RAFT_SEGMENT_BYTES + ((4 * LIVE) << 20);
            let found = store.stats().file_bytes;
            assert!(found <= most, "{found} bytes after entry {index}, at most {most}");
        }
        store.close().await;
        let store = open().await;
        assert_eq!(store.group(idle).read_vote().await.unwrap(), Some(vote(9)));
        let entries = store.group(busy).try_get_log_entries(..).await.unwrap();
        assert_eq!(entries, (56..60).map(|index| entry(1, index, 1 << 20)).collect::<Vec<_>>());
        store.close().await;
    }));
}

#[test]
fn a_full_disk_delays_entries_and_votes_and_loses_none() {
    let host = Rc::new(Host::new(3));
    let outside = Rc::clone(&host);
    assert!(host.run_process(move || {
        let Host { sim, node } = &*outside;
        let (sim, node) = (Rc::clone(sim), *node);
        async move {
            let store = open().await;
            let mut log = store.group(GroupId::GLOBAL);
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            let space = async {
                pyralog_runtime::time::sleep(Duration::from_mins(1)).await;
                sim.set_disk_capacity(node, None);
                pyralog_runtime::time::now()
            };
            let write = async {
                for index in 0..40 {
                    append(&mut log, vec![entry(1, index, 1 << 20)]).await.unwrap();
                }
                log.save_vote(&vote(2)).await.unwrap();
                pyralog_runtime::time::now()
            };
            let (freed, written) = futures_util::join!(space, write);
            assert!(written > freed, "there was room for all");
            store.close().await;
        }
    }));
}

#[test]
fn a_message_has_entries_up_to_its_limit_and_at_least_one() {
    let host = Host::new(4);
    assert!(host.run_process(|| async {
        let store = open().await;
        let mut log = store.group(GroupId::GLOBAL);
        let sizes = [SENT_ENTRIES_BYTES / 2, SENT_ENTRIES_BYTES / 2, 1, 2 * SENT_ENTRIES_BYTES, 1];
        let entries = (0..).zip(sizes).map(|(index, bytes)| entry(1, index, bytes)).collect();
        append(&mut log, entries).await.unwrap();
        let mut count = async |start| log.limited_get_log_entries(start, 5).await.unwrap().len();
        assert_eq!([count(0).await, count(2).await, count(3).await], [2, 2, 1]);
        store.close().await;
    }));
}
