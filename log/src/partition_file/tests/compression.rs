//! Tests that a compressed segment behaves like the plain one in reads, recovery, scrubbing and tiering.

use pyralog_runtime::sim::Crash;

use super::harness::{PartitionFixture, on_core};
use super::scrub::{flip, replica_of, spoil};
use super::simulated::Host;
use super::tiering::{settle, tier_of, tiered};
use super::*;
use crate::batch::{BuilderConfig, Record, RowsBuilder};
use crate::rate_limit::BackgroundRateLimiter;
use crate::remote::memory::MemoryStore;
use crate::segment::{index_name, segment_name};

/// The number of batches, which fill two segments and a part of a third.
const BATCHES: u64 = 120;

fn pace() -> BackgroundRateLimiter {
    BackgroundRateLimiter::new(1 << 40)
}

fn batch(offset: u64) -> Vec<u8> {
    batch_of(offset, format!("record {offset} ").repeat(2000).as_bytes())
}

fn batch_of(offset: u64, value: &[u8]) -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    let create_time = Timestamp::new(offset.cast_signed());
    builder.push(&Record { value: Some(value), create_time, ..Record::default() }).unwrap();
    builder.finish(None).unwrap()
}

/// Appends the missing batches, and compresses the closed segments.
async fn fill(bench: &PartitionFixture, partition: &Partition) {
    for offset in partition.watermarks().end.get()..BATCHES {
        bench.append(partition, &batch(offset), Durability::Synced).await.unwrap();
    }
    while partition.compress(Timestamp::MAX, &pace()).await.unwrap() {}
}

async fn check(bench: &PartitionFixture, partition: &Partition, end: u64) {
    assert!(bench.read_all(partition).await == (0..end).map(batch).collect::<Vec<_>>());
}

fn uncached(bench: &PartitionFixture) -> PartitionFixture {
    bench.in_subdirectory("uncached", |config| config.tail_bytes = 0)
}

async fn file_lengths(bench: &PartitionFixture) -> Vec<u64> {
    let mut entries = file::list_dir(bench.dir()).await.unwrap();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    entries.iter().filter(|it| parse_segment_name(&it.name).is_some()).map(|it| it.len).collect()
}

#[test]
fn compressed_segments_are_small_and_read_like_plain_ones_after_any_restart() {
    on_core(async |bench: PartitionFixture| {
        let bench = uncached(&bench);
        let (partition, _) = bench.open().await;
        fill(&bench, &partition).await;
        let [first, second, _] = file_lengths(&bench).await[..] else {
            panic!("there are three segments")
        };
        assert!(first.max(second) < 32 << 10, "{first} and {second} bytes");
        let bytes = partition.stats().file_bytes;
        assert_eq!(bytes, first + second + partition.shell.machine.borrow().head().position.get());
        check(&bench, &partition, BATCHES).await;
        assert_eq!(partition.offset_at_time(Timestamp::new(70)).await.unwrap(), Offset::new(70));
        assert_eq!(partition.scrub(&pace()).await.unwrap().corrupt_ranges, []);

        let killed = bench.crashed(true).await;
        partition.close().await;
        for name in [CHECKPOINT_NAME.to_owned(), index_name(Offset::ZERO)] {
            file::remove_file(killed.dir().join(name)).await.unwrap();
        }
        for (bench, is_scanned) in [(bench, false), (killed, true)] {
            let (partition, report) = bench.open().await;
            assert_eq!((report.corrupt_ranges, report.scanned_bytes > 0), (vec![], is_scanned));
            assert!(partition.stats().file_bytes.abs_diff(bytes) < 4096);
            assert!(!partition.compress(Timestamp::MAX, &pace()).await.unwrap());
            check(&bench, &partition, BATCHES).await;
            partition.close().await;
        }
    });
}

#[test]
fn recent_and_incompressible_segments_stay_plain() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        for seed in 0..20_u64 {
            let mut value = vec![0; 60_000];
            blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut value);
            bench.append(&partition, &batch_of(seed, &value), Durability::Synced).await.unwrap();
        }
        assert!(!partition.compress(Timestamp::ZERO, &pace()).await.unwrap());
        let before = (file_lengths(&bench).await, partition.stats().file_bytes);
        assert!(partition.compress(Timestamp::MAX, &pace()).await.unwrap());
        assert!(!partition.compress(Timestamp::MAX, &pace()).await.unwrap());
        assert_eq!(
            (file_lengths(&bench).await[0], partition.stats().file_bytes),
            (before.0[0], before.1)
        );
        partition.close().await;
    });
}

#[test]
fn a_corrupt_block_costs_only_its_records_and_another_replica_restores_them() {
    on_core(async |bench: PartitionFixture| {
        let bench = uncached(&bench);
        let (partition, _) = bench.open().await;
        fill(&bench, &partition).await;
        let others = replica_of(&partition).await;
        partition.close().await;
        spoil(bench.dir().join(segment_name(Offset::ZERO)), |path| flip(path, 2 * 4096 + 1)).await;

        let (partition, _) = bench.open().await;
        let found = partition.scrub(&pace()).await.unwrap();
        let [damage] = &found.corrupt_ranges[..] else { panic!("{found:?}") };
        assert!(damage.offsets.start == Offset::ZERO && damage.offsets.end.get() < 30, "{damage}");
        assert!(matches!(partition.read(Offset::ZERO, 1).await, Err(ReadError::Corrupt { .. })));
        assert!(partition.read(damage.offsets.end, 1).await.is_ok());
        assert!(partition.repair_from_replicas(&*others, &[], &pace()).await.unwrap() > 0);
        fill(&bench, &partition).await;
        check(&bench, &partition, BATCHES).await;
        assert!(file_lengths(&bench).await[0] < 32 << 10);
        partition.close().await;
    });
}

#[test]
fn the_log_continues_in_a_compressed_segment_whose_successors_are_lost() {
    on_core(async |bench: PartitionFixture| {
        let bench = uncached(&bench);
        let (partition, _) = bench.open().await;
        fill(&bench, &partition).await;
        let head = partition.shell.machine.borrow().head().segment;
        partition.close().await;
        for name in [CHECKPOINT_NAME.to_owned(), segment_name(head)] {
            file::remove_file(bench.dir().join(name)).await.unwrap();
        }
        let (partition, report) = bench.open().await;
        assert_eq!((report.end, report.corrupt_ranges), (head, vec![]));
        fill(&bench, &partition).await;
        check(&bench, &partition, BATCHES).await;
        partition.close().await;
    });
}

#[test]
fn objects_are_uploaded_compressed_and_read_without_any_local_file() {
    on_core(async |bench: PartitionFixture| {
        let (bench, store) = (tiered(&bench, 1), MemoryStore::new());
        let (partition, _) = bench.open_in(&tier_of(&store)).await;
        fill(&bench, &partition).await;
        settle(&partition).await.unwrap();
        let held = partition.tier_use();
        assert!(
            held.remote_only == 2 && held.bytes < 64 << 10 && held.remote_only_bytes == held.bytes,
            "{held:?}"
        );
        check(&bench, &partition, BATCHES).await;
        partition.close().await;

        file::remove_file(bench.dir().join(index_name(Offset::ZERO))).await.unwrap();
        let tier = tier_of(&store);
        for key in store.keys().iter().filter(|it| it.rsplit('.').next() == Some("idx")) {
            tier.delete(key).await.unwrap();
        }
        let (partition, _) = bench.open_in(&tier).await;
        check(&bench, &partition, BATCHES).await;
        assert_eq!((partition.damaged_ranges(), partition.tier_use()), (vec![], held));
        partition.close().await;
    });
}

#[test]
fn a_power_failure_at_any_call_of_a_compression_loses_nothing() {
    for calls in 1.. {
        let host = Host::new(calls);
        let (sim, node) = (Rc::clone(&host.sim), host.node);
        let has_ended = host.run_process(move |bench, _| {
            let sim = Rc::clone(&sim);
            async move {
                let (partition, _) = bench.open().await;
                for offset in 0..60 {
                    bench.append(&partition, &batch(offset), Durability::Synced).await.unwrap();
                }
                sim.crash_after_calls(node, calls, Crash::Power);
                assert!(partition.compress(Timestamp::MAX, &pace()).await.unwrap());
            }
        });
        if has_ended {
            assert!(calls > 8, "{calls} calls");
            break;
        }
        assert!(host.run_process(async |bench, _| {
            let (partition, report) = bench.open().await;
            assert_eq!(report.corrupt_ranges, []);
            check(&bench, &partition, 60).await;
            assert!(
                file::list_dir(bench.dir())
                    .await
                    .unwrap()
                    .iter()
                    .all(|it| !file::is_temporary(&it.name))
            );
            partition.close().await;
        }));
    }
}
