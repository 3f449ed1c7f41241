//! Tests that erased records are hidden at once and removed from every file and object, whatever interrupts the removal.

use pyralog_runtime::file::DirectFile;
use pyralog_runtime::sim::Crash;

use super::keys::latest;
use super::simulated::Host;
use super::tiering::{settle, tier_of, tiered};
use super::*;
use crate::batch::{BuilderConfig, Flags, Items, Record, RowsBuilder, erasure_marker};
use crate::partition::{EraseError, ReadView};
use crate::rate_limit::BackgroundRateLimiter;
use crate::remote::memory::{CallBehaviour, MemoryStore};
use crate::remote::{Operation, RemoteErrorKind};

/// The number of records, in batches of four. They fill two segments and a part of a third.
const RECORDS: u64 = 240;

/// The erased offsets: a part of a batch, a whole batch, the end of the first segment, and the end of the log.
const ERASED: [Range<u64>; 5] = [1..2, 8..12, 90..115, 150..151, 237..240];

const SECRET: &[u8] = b"a-secret-value";

fn is_erased(offset: u64) -> bool {
    ERASED.iter().any(|range| range.contains(&offset))
}

fn ranges() -> [Range<Offset>; 5] {
    ERASED.map(|it| Offset::new(it.start)..Offset::new(it.end))
}

fn value(offset: u64) -> Vec<u8> {
    let mut value = if is_erased(offset) { SECRET.to_vec() } else { Vec::new() };
    value.extend(offset.to_le_bytes());
    value.resize(10_000, 7);
    value
}

fn pace() -> BackgroundRateLimiter {
    BackgroundRateLimiter::new(1 << 40)
}

/// Appends the records. Each has the key `offset % 100`.
async fn fill(bench: &PartitionFixture, partition: &Partition) {
    for first in (0..RECORDS).step_by(4) {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        for offset in first..first + 4 {
            let (key, value) = ((offset % 100).to_le_bytes(), value(offset));
            builder
                .push(&Record { key: Some(&key), value: Some(&value), ..Record::default() })
                .unwrap();
        }
        let batch = builder.finish(session(1, first)).unwrap();
        bench.append(partition, &batch, Durability::Synced).await.unwrap();
    }
}

async fn mark(bench: &PartitionFixture, partition: &Partition) {
    partition.check_erasure(&ranges()).await.unwrap();
    bench.append(partition, &erasure_marker(&ranges()), Durability::Synced).await.unwrap();
}

async fn apply(partition: &Partition) -> Result<(), EraseError> {
    partition.erase(Offset::MAX, &pace(), async || {}).await
}

/// Returns the offsets of the records that readers get, or that are stored, and checks their values.
async fn offsets(partition: &Partition, is_stored: bool) -> Vec<u64> {
    let (mut next, mut found, mut decoder) = (Offset::ZERO, Vec::new(), Decoder::new());
    while next < partition.watermarks().high {
        let read = if is_stored {
            partition.read_stored(None, next, ReadView::Committed, 200_000).await.unwrap()
        } else {
            partition.fetch(next, 200_000).await.unwrap()
        };
        for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
            let batch = batch.unwrap().verify().unwrap();
            assert_eq!(batch.header().covered_from(), next);
            next = batch.header().next_offset();
            if !batch.header().flags.contains(Flags::CONTROL) {
                for row in decoder.rows(&batch).unwrap().iter() {
                    assert!(row.value == Some(&value(row.offset.get())));
                    found.push(row.offset.get());
                }
            }
        }
        assert_eq!(next, read.next_offset);
    }
    found
}

fn kept() -> Vec<u64> {
    (0..RECORDS).filter(|offset| !is_erased(*offset)).collect()
}

/// Returns the files and objects that contain the secret.
async fn traces(bench: &PartitionFixture, store: &MemoryStore) -> Vec<String> {
    let has_secret = |bytes: &[u8]| {
        bytes.split(|byte| *byte < 8).any(|run| run.windows(SECRET.len()).any(|it| it == SECRET))
    };
    let mut found = store.keys();
    found.retain(|key| has_secret(&store.object(key).unwrap()));
    for dir in [bench.dir().to_owned(), bench.config_recycle()] {
        for entry in file::list_dir(&dir).await.unwrap() {
            // A background task may have renamed a temporary file.
            let Ok(file) = DirectFile::open(dir.join(&entry.name)).await else { continue };
            if has_secret(&file.read(0, usize::try_from(entry.len).unwrap().max(1)).await.unwrap())
            {
                found.push(entry.name);
            }
            file.close().await.unwrap();
        }
    }
    found
}

async fn assert_erased(bench: &PartitionFixture, partition: &Partition, store: &MemoryStore) {
    let end = Offset::new(RECORDS + 1);
    assert_eq!((partition.erased_until(), partition.erasure_end()), (end, end));
    assert_eq!(offsets(partition, true).await, kept());
    assert_eq!(traces(bench, store).await, [""; 0]);
}

#[test]
fn records_are_hidden_at_once_and_then_leave_active_closed_and_compressed_segments() {
    on_core(async |bench: PartitionFixture| {
        let (bench, store) = (bench.with(|config| config.key_index = true), MemoryStore::new());
        let (partition, _) = bench.open().await;
        fill(&bench, &partition).await;
        assert!(partition.compress(Timestamp::MAX, &pace()).await.unwrap());
        mark(&bench, &partition).await;
        assert!(traces(&bench, &store).await.len() >= 2);
        let check_reads = async |partition: &Partition| {
            assert_eq!(offsets(partition, false).await, kept());
            for (key, newest) in
                [(38_u64, Some(138)), (90, Some(190)), (50, Some(50)), (9, Some(209))]
            {
                let found = latest(partition, &key.to_le_bytes()).await.unwrap();
                assert_eq!(found, newest.map(Offset::new), "key {key}");
            }
        };
        check_reads(&partition).await;
        assert!(partition.file_of(Offset::ZERO).await.unwrap().is_none());

        apply(&partition).await.unwrap();
        assert_erased(&bench, &partition, &store).await;
        check_reads(&partition).await;
        assert!(partition.file_of(Offset::ZERO).await.unwrap().is_some());
        partition.close().await;

        // The segments alone restore the producer session, although its last batch has lost records.
        for name in [CHECKPOINT_NAME, crate::erasure::ERASED_NAME] {
            file::remove_file(bench.dir().join(name)).await.unwrap();
        }
        let (partition, report) = bench.open().await;
        assert_eq!(report.corrupt_ranges, []);
        apply(&partition).await.unwrap();
        assert_erased(&bench, &partition, &store).await;
        let next = unsealed(0, 10, 1, session(1, RECORDS));
        assert!(!bench.append(&partition, &next, Durability::Synced).await.unwrap().duplicate);
        partition.close().await;
    });
}

#[test]
fn a_range_beyond_the_log_is_refused() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        let refused = partition.check_erasure(&ranges()).await;
        assert!(
            matches!(refused, Err(EraseError::Read(ReadError::OutOfRange { .. }))),
            "{refused:?}"
        );
        partition.close().await;
    });
}

#[test]
fn an_erasure_stays_pending_until_the_store_has_deleted_the_old_objects() {
    on_core(async |bench: PartitionFixture| {
        let (bench, store) = (tiered(&bench, 1), MemoryStore::new());
        let (partition, _) = bench.open_in(&tier_of(&store)).await;
        fill(&bench, &partition).await;
        settle(&partition).await.unwrap();
        assert_eq!(partition.tier_use().remote_only, 2);
        mark(&bench, &partition).await;
        store.set_faults(|_, operation, _| match operation {
            Operation::Delete => CallBehaviour::Fails(RemoteErrorKind::Denied),
            _ => CallBehaviour::Done,
        });
        assert!(matches!(apply(&partition).await, Err(EraseError::Tier(_))));
        assert_eq!(partition.erased_until(), Offset::ZERO);
        assert_eq!(traces(&bench, &store).await.len(), 2);

        store.clear_injected_faults();
        apply(&partition).await.unwrap();
        assert_erased(&bench, &partition, &store).await;
        assert_eq!((partition.tier_use().remote_only, store.keys().len()), (2, 4));
        partition.close().await;
    });
}

#[test]
fn a_crash_at_any_step_keeps_the_records_hidden_and_the_next_run_removes_them() {
    // One object has no local file, one has, and the active segment has no object.
    let place = |bench| tiered(&bench, 3 << 19);
    for calls in (1..).step_by(3) {
        let (host, store) = (Host::new(calls), MemoryStore::new());
        let crash = if calls % 2 == 0 { Crash::Process } else { Crash::Power };
        let has_ended = host.run_process(|bench, _| {
            let (bench, store, sim, node) =
                (place(bench), store.clone(), Rc::clone(&host.sim), host.node);
            async move {
                let (partition, _) = bench.open_in(&tier_of(&store)).await;
                fill(&bench, &partition).await;
                settle(&partition).await.unwrap();
                assert_eq!(
                    (partition.tier_use().segments, partition.tier_use().remote_only),
                    (2, 1)
                );
                mark(&bench, &partition).await;
                sim.crash_after_calls(node, calls, crash);
                apply(&partition).await.unwrap();
            }
        });
        if has_ended {
            assert!(calls > 60, "an erasure takes only {calls} calls");
            return;
        }
        assert!(host.run_process(|bench, _| {
            let (bench, store) = (place(bench), store.clone());
            async move {
                let (partition, report) = bench.open_in(&tier_of(&store)).await;
                assert_eq!(report.corrupt_ranges, []);
                assert_eq!(offsets(&partition, false).await, kept(), "after {calls} calls");
                apply(&partition).await.unwrap();
                settle(&partition).await.unwrap();
                assert_erased(&bench, &partition, &store).await;
                partition.close().await;
            }
        }));
    }
}
