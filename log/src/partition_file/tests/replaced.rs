//! Tests of closed segment files that are replaced by older copies or by other segments, while the partition is closed
//! or open.

use std::ops::Range;

use pyralog_runtime::file::DirectFile;

use super::compaction::{fill, policy, unpaced};
use super::harness::{PartitionFixture, copy_dir, on_core};
use super::simulated::{Host, append_until};
use super::*;
use crate::limits::SMALL_FILE_BYTES_MAX;
use crate::recovery::RecoveryExtent;
use crate::recovery_file::QUARANTINE_NAME;
use crate::segment::{parse_segment_name, segment_name};

/// A compacted, closed partition, with copies of its directory from before and after compaction.
struct Compacted {
    bench: PartitionFixture,
    old: PathBuf,
    new: PathBuf,
}

impl Compacted {
    async fn make(bench: &PartitionFixture) -> Self {
        let bench = bench.in_subdirectory("here", |config| config.tail_bytes = 0);
        let (partition, _) = bench.open().await;
        let (old, new) = (bench.dir().with_extension("old"), bench.dir().with_extension("new"));
        // The second compaction run merges the segments that the first run left.
        for _ in 0..2 {
            fill(&bench, &partition).await;
            copy_dir(bench.dir().to_owned(), old.clone()).await;
            partition.compact(&policy(1000, Duration::ZERO), &unpaced()).await.unwrap();
        }
        partition.close().await;
        copy_dir(bench.dir().to_owned(), new.clone()).await;
        Self { bench, old, new }
    }

    /// Replaces a segment file with a copy of `from` by renaming it, as `mv` does.
    async fn put(&self, from: PathBuf, base: Offset) {
        let place = self.bench.dir().join(segment_name(base));
        let putting = move || {
            let staged = place.with_extension("copy");
            std::fs::copy(from, &staged).unwrap();
            std::fs::rename(staged, place).unwrap();
        };
        pyralog_runtime::spawn_blocking(putting).await.unwrap();
    }
}

fn bases(dir: &Path) -> Vec<Offset> {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut bases: Vec<_> =
        names.filter_map(|name| parse_segment_name(name.to_str().unwrap())).collect();
    bases.sort_unstable();
    bases
}

/// Reads the whole log like a consumer that skips corrupt records. Returns the bytes and the skipped ranges.
async fn read_through(partition: &Partition) -> (Vec<u8>, Vec<Range<Offset>>) {
    let marks = partition.watermarks();
    let (mut next, mut bytes, mut skipped) = (marks.low, Vec::new(), Vec::new());
    while next < marks.high {
        let end = match partition.read(next, 200_000).await {
            Ok(read) => {
                read.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
                read.next_offset
            }
            Err(ReadError::Corrupt { offsets }) => {
                skipped.push(offsets.clone());
                offsets.end
            }
            Err(error) => panic!("{error}"),
        };
        assert!(end > next, "no progress at {next}");
        next = end;
    }
    (bytes, skipped)
}

#[test]
fn a_file_that_is_not_the_segment_is_damage_until_the_right_one_is_back() {
    on_core(async |bench: PartitionFixture| {
        let here = Compacted::make(&bench).await;
        let (partition, _) = here.bench.open().await;
        let (expected, nothing) = read_through(&partition).await;
        assert_eq!(nothing, []);
        partition.close().await;
        let (first, name) = (Offset::ZERO, segment_name(Offset::ZERO));
        let other = *bases(&here.new).last().unwrap();
        assert!(other > first);
        for wrong in [here.old.join(&name), here.new.join(segment_name(other))] {
            // No reader has the correct file open yet.
            let (partition, _) = here.bench.open().await;
            here.put(wrong, first).await;
            let (_, damaged) = read_through(&partition).await;
            let [range] = &damaged[..] else { panic!("{damaged:?}") };
            assert_eq!(range.start, first);
            let scrubbed = partition.scrub(&unpaced()).await.unwrap();
            let found: Vec<_> =
                scrubbed.corrupt_ranges.iter().map(|damage| damage.offsets.clone()).collect();
            assert_eq!(found, damaged);
            here.put(here.new.join(&name), first).await;
            assert!(read_through(&partition).await == (expected.clone(), vec![]));
            partition.close().await;
        }
    });
}

#[test]
fn an_older_file_that_is_put_back_while_the_server_is_off_brings_no_record_back() {
    on_core(async |bench: PartitionFixture| {
        let here = Compacted::make(&bench).await;
        let first = Offset::ZERO;
        here.put(here.old.join(segment_name(first)), first).await;
        let (partition, _) = here.bench.open().await;
        let (_, damaged) = read_through(&partition).await;
        assert_eq!(damaged.first().map(|range| range.start), Some(first));
        partition.close().await;
        // A recovery that scans everything reports the same ranges.
        let careful =
            bench.in_subdirectory("here", |config| config.extent = RecoveryExtent::Everything);
        let (partition, report) = careful.open().await;
        let listed: Vec<_> =
            report.corrupt_ranges.iter().map(|damage| damage.offsets.clone()).collect();
        assert_eq!(listed, damaged);
        partition.close().await;
    });
}

#[test]
fn files_that_compaction_had_merged_away_have_no_say_when_they_are_put_back() {
    on_core(async |bench: PartitionFixture| {
        let here = Compacted::make(&bench).await;
        let (partition, _) = here.bench.open().await;
        let expected = read_through(&partition).await;
        partition.close().await;
        let kept = bases(here.bench.dir());
        let gone: Vec<_> =
            bases(&here.old).into_iter().filter(|base| !kept.contains(base)).collect();
        assert!(!gone.is_empty(), "nothing was merged");
        for base in &gone {
            here.put(here.old.join(segment_name(*base)), *base).await;
        }
        let (partition, report) = here.bench.open().await;
        assert_eq!(report.corrupt_ranges, []);
        assert!(read_through(&partition).await == expected);
        assert_eq!(bases(&here.bench.dir().join(QUARANTINE_NAME)), gone);
        partition.close().await;
    });
}

#[test]
fn a_copy_of_a_segment_that_rested_is_read_like_the_segment() {
    let host = Host::new(1);
    let (sim, node) = (Rc::clone(&host.sim), host.node);
    assert!(host.run_process(|bench, _| {
        let sim = Rc::clone(&sim);
        async move {
            let bench = bench.in_subdirectory("here", |config| config.tail_bytes = 0);
            let (partition, _) = bench.open().await;
            append_until(&bench, &partition, Durability::Synced, 120).await;
            let expected = read_through(&partition).await;
            // Other files take the descriptors, which forces the segment files to be closed.
            sim.set_open_files_limit(node, Some(2));
            let mut others = Vec::new();
            for number in 0..3 {
                let path = bench.dir().join(format!("other-{number}"));
                others.extend(DirectFile::create_new(path, 0).await.ok());
            }
            sim.set_open_files_limit(node, None);
            let path = bench.dir().join(segment_name(Offset::ZERO));
            let copy = file::read_small(&path, SMALL_FILE_BYTES_MAX).await.unwrap();
            file::write_small_atomic(&path, copy).await.unwrap();
            assert!(read_through(&partition).await == expected);
            partition.close().await;
        }
    }));
}
