//! Runs openraft's storage test suite on both runtime backends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::{Stream, TryStreamExt};
use openraft::StorageError;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{SnapshotOf, StoredMembershipOf};

use super::*;

/// A state machine that applies nothing and keeps its snapshots in the store.
struct Machine {
    store: RaftStore,
    meta: SnapshotMetaOf<Types>,
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Vec<u8>>> {
        let snapshot = StoredSnapshot { meta: self.meta.clone(), state: vec![1, 2, 3] };
        self.store.save_snapshot(GroupId::GLOBAL, snapshot).await?;
        Ok(self.get_current_snapshot().await?.unwrap())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.meta.last_log_id, self.meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        while let Some((entry, _)) = entries.try_next().await? {
            self.meta.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.meta.last_membership =
                    StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self { store: self.store.clone(), meta: self.meta.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        state: Vec<u8>,
    ) -> io::Result<()> {
        self.meta = meta.clone();
        let snapshot = StoredSnapshot { meta: meta.clone(), state };
        self.store.save_snapshot(GroupId::GLOBAL, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Vec<u8>>>> {
        let found = self.store.snapshot(GroupId::GLOBAL);
        Ok(found.map(|found| Snapshot { meta: found.meta, snapshot: found.state }))
    }
}

/// Creates each store in its own directory.
struct Builder {
    root: PathBuf,
    stores: AtomicU64,
}

impl StoreBuilder<Types, GroupLog, Machine> for Builder {
    async fn build(&self) -> Result<((), GroupLog, Machine), StorageError<Types>> {
        let root = self.root.join(self.stores.fetch_add(1, Ordering::Relaxed).to_string());
        let store = RaftStore::open(&root, &self.root.join("recycle")).await.unwrap();
        let log = store.group(GroupId::GLOBAL);
        Ok(((), log, Machine { store, meta: SnapshotMetaOf::<Types>::default() }))
    }
}

async fn test_all(root: PathBuf) {
    Suite::test_all(Builder { root, stores: AtomicU64::new(0) }).await.unwrap();
}

#[test]
fn the_store_passes_the_suite_of_openraft_in_a_simulated_world() {
    assert!(Host::new(1).run_process(|| test_all("/data".into())));
}

#[test]
fn the_store_passes_the_suite_of_openraft_on_glommio() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_owned();
    let passed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&passed);
    let machine = pyralog_runtime::start(&MachineConfig::default(), move |_core| {
        let (root, flag) = (root.clone(), Arc::clone(&flag));
        async move {
            test_all(root).await;
            flag.store(true, Ordering::SeqCst);
        }
    });
    machine.unwrap().join().unwrap();
    assert!(passed.load(Ordering::SeqCst));
}
