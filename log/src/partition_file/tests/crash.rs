//! Crash tests: a partition is written, and then suffers a kill, a power failure, a torn write or corruption. The
//! recovered log is compared with the appended records.

use std::ops::Range;
use std::path::{Path, PathBuf};

use quickcheck::{Arbitrary, Gen, seeded};

use super::harness::{PartitionFixture, on_core, unsealed_batches};
use super::*;
use crate::batch::HEADER_BYTES;
use crate::limits::APPEND_BYTES_MAX;
use crate::segment::{SEGMENT_HEADER_BYTES, SegmentHeader, index_name, segment_name};

const CASES: usize = 150;

/// The fault that is injected into the files between the kill and the restart.
#[derive(Clone, Copy, Debug)]
enum FileFault {
    /// The process is killed, and the files are unchanged.
    Kill,
    /// Random sectors after the synced position are lost or revert to old content.
    PowerCut(u64),
    /// The advisory files are deleted or filled with garbage.
    Advisory(u8),
    /// One or both copies of a segment header are destroyed, while a checkpoint exists.
    Header(u8),
    /// One byte of a segment is changed.
    Flip(u64, u8),
    /// A byte range of a segment is zeroed.
    Zero(u64, u16),
    /// The newest segment is truncated.
    Truncate(u64),
    /// A write to a segment lands at an earlier position.
    Misdirect(u64, u64, u8),
}

impl Arbitrary for FileFault {
    fn arbitrary(random: &mut Gen) -> Self {
        let place = u64::arbitrary(random);
        let byte = u8::arbitrary(random);
        match u8::arbitrary(random) % 12 {
            0 => Self::Kill,
            1..=3 => Self::PowerCut(place),
            4 => Self::Advisory(byte),
            5 => Self::Header(byte),
            6 => Self::Truncate(place),
            7 => Self::Zero(place, u16::arbitrary(random)),
            8 | 9 => Self::Misdirect(place, u64::arbitrary(random), byte),
            _ => Self::Flip(place, byte),
        }
    }
}

impl FileFault {
    /// Returns whether the fault can corrupt synced data. If not, recovery must report no corruption.
    const fn harms(self) -> bool {
        matches!(self, Self::Flip(..) | Self::Zero(..) | Self::Truncate(_) | Self::Misdirect(..))
    }
}

/// A test case: the log's durability, the body length and durability of each append, and the fault.
#[derive(Clone, Debug)]
struct Case {
    level: Durability,
    appends: Vec<(u16, Durability)>,
    restarts: u8,
    blow: FileFault,
}

impl Arbitrary for Case {
    fn arbitrary(random: &mut Gen) -> Self {
        let level = |random: &mut Gen| *random.choose(&Durability::ALL).unwrap();
        let count = usize::from(u8::arbitrary(random) % 24) + 1;
        let appends = (0..count).map(|_| (u16::arbitrary(random), level(random))).collect();
        let restarts = u8::arbitrary(random) % 3;
        Self { level: level(random), appends, restarts, blow: FileFault::arbitrary(random) }
    }
}

/// The expected log: the base offset, end offset and bytes of each batch.
type Log = Vec<(u64, u64, Vec<u8>)>;

/// Reads the whole partition, checks each batch against `log`, and returns the corrupt ranges.
async fn read_through(partition: &Partition, log: &Log) -> Vec<Range<u64>> {
    let marks = partition.watermarks();
    let mut next = marks.low;
    let mut damaged = Vec::new();
    while next < marks.high {
        match partition.read(next, 100_000).await {
            Ok(read) => {
                assert_eq!(read.first_offset, next, "nothing is skipped");
                let mut at = log.iter().position(|batch| batch.0 == read.first_offset.get());
                for bytes in unsealed_batches(&read, read.first_offset) {
                    let expected = &log[at.expect("a batch that was appended")];
                    assert!(expected.2 == bytes, "another batch at {}", expected.0);
                    at = at.map(|at| at + 1);
                }
                assert!(read.next_offset > next, "no progress at {next}");
                next = read.next_offset;
            }
            Err(ReadError::Corrupt { offsets }) => {
                assert!(offsets.contains(&next), "{offsets:?} at {next}");
                damaged.push(offsets.start.get()..offsets.end.get());
                next = offsets.end;
            }
            Err(error) => panic!("{error}"),
        }
    }
    damaged
}

/// Appends the batches of the case. Some appends are awaited, and others are left in flight.
async fn fill(bench: &PartitionFixture, case: &Case) -> (Partition, Log) {
    let (mut partition, _) = bench.open().await;
    let mut log = Log::new();
    let mut offset = 0;
    for (at, (len, level)) in case.appends.iter().enumerate() {
        let count = u32::from(len % 3) + 1;
        let bytes = unsealed(at as u64, usize::from(*len), count, None);
        let end = offset + u64::from(count);
        if at % 4 == 3 {
            let answer = partition.append(&bytes, *level, Ticket(u64::MAX, at as u64));
            assert!(!matches!(answer, ImmediateAppendResult::Refused(_)), "{answer:?}");
        } else {
            bench.append(&partition, &bytes, *level).await.unwrap();
        }
        log.push((offset, end, bytes));
        offset = end;
        if usize::from(case.restarts) > 0 && at % (8 / usize::from(case.restarts)) == 5 {
            partition.close().await;
            partition = bench.open().await.0;
        }
    }
    (partition, log)
}

/// Injects the fault into the files. `synced` is the position at which the synced part of the newest segment ends.
fn inject_file_fault(dir: &Path, newest: Offset, synced: u64, blow: FileFault) {
    let newest = dir.join(segment_name(newest));
    let mut segments: Vec<PathBuf> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "seg"))
        .collect();
    segments.sort();
    let change = |path: &PathBuf, change: &mut dyn FnMut(&mut Vec<u8>)| {
        let mut bytes = std::fs::read(path).unwrap();
        change(&mut bytes);
        std::fs::write(path, bytes).unwrap();
    };
    let header = SEGMENT_HEADER_BYTES;
    // Choose a position in the written part of the file, because changes elsewhere are not corruption.
    let place = |bytes: &[u8], place: u64| {
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(header).max(header) + 1;
        header + usize::try_from(place).unwrap() % (used - header + 1)
    };
    match blow {
        FileFault::Kill => {}
        FileFault::PowerCut(seed) => {
            change(&newest, &mut |bytes| lose_sectors(bytes, synced, seed));
        }
        FileFault::Advisory(how) => spoil_advisory(dir, how),
        FileFault::Header(how) => change(&newest, &mut |bytes| match how % 3 {
            0 => bytes[..512].fill(0),
            1 => bytes[2048..2560].fill(0xff),
            _ => bytes[..header].fill(0x11),
        }),
        FileFault::Flip(at, bit) => {
            let path = &segments[usize::from(bit) % segments.len()];
            change(path, &mut |bytes| {
                let at = place(bytes, at).min(bytes.len() - 1);
                bytes[at] ^= 1 << (bit % 8);
            });
        }
        FileFault::Zero(at, len) => {
            let path = &segments[usize::from(len) % segments.len()];
            change(path, &mut |bytes| {
                let start = place(bytes, at);
                let end = (start + usize::from(len) * 4).min(bytes.len());
                bytes[start.min(end)..end].fill(0);
            });
        }
        FileFault::Misdirect(from, to, blocks) => {
            let path = &segments[usize::from(blocks) % segments.len()];
            change(path, &mut |bytes| {
                let mut at = [place(bytes, from), place(bytes, to)].map(|at| at - at % 4096);
                at.sort_unstable();
                let end = (at[1] + 4096 * usize::from(blocks % 4 + 1)).min(bytes.len());
                bytes.copy_within(at[1].min(end)..end, at[0]);
            });
        }
        FileFault::Truncate(at) => change(&newest, &mut |bytes| {
            let at = place(bytes, at);
            bytes.truncate(at);
        }),
    }
}

/// Makes random sectors after the synced position lose their content or revert to old content.
fn lose_sectors(bytes: &mut [u8], synced: u64, seed: u64) {
    let mut state = seed | 1;
    let first = usize::try_from(synced).unwrap().div_ceil(512);
    for sector in bytes.chunks_mut(512).skip(first) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        match state >> 20 & 3 {
            0 => sector.fill(0),
            1 => sector.fill(0x5a),
            _ => {}
        }
    }
}

/// Deletes the checkpoint and the indexes, fills them with garbage, or flips a bit in them.
fn spoil_advisory(dir: &Path, how: u8) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let advisory = path.extension().is_none_or(|extension| extension == "idx");
        if !advisory || path.is_dir() {
            continue;
        }
        match how % 3 {
            0 => std::fs::remove_file(path).unwrap(),
            1 => std::fs::write(path, b"junk").unwrap(),
            _ => {
                let mut bytes = std::fs::read(&path).unwrap();
                bytes[20] ^= 1;
                std::fs::write(path, bytes).unwrap();
            }
        }
    }
}

async fn run(bench: &PartitionFixture, case: &Case) {
    let (partition, log) = fill(bench, case).await;
    let (newest, synced_position, synced, written, high) = {
        let machine = partition.shell.machine.borrow();
        let (position, synced) = machine.synced_end();
        let written = machine.reached(Durability::Written);
        (machine.head().segment, position.get(), synced, written, machine.watermarks().high)
    };
    let copy = bench.crashed(true).await;
    let dir = copy.dir().to_owned();
    let blow = case.blow;
    pyralog_runtime::spawn_blocking(move || inject_file_fault(&dir, newest, synced_position, blow))
        .await
        .unwrap();
    let (second, report) = copy.open().await;
    let end = second.watermarks().end;
    let mut damaged = read_through(&second, &log).await;
    if matches!(case.blow, FileFault::PowerCut(_)) {
        assert!(end >= synced, "synced up to {synced}, ends at {end}");
    } else if !case.blow.harms() {
        assert!(end >= written, "written up to {written}, ends at {end}");
        let seen = high.min(written);
        assert!(end >= seen);
    }
    if !case.blow.harms() {
        assert_eq!((&damaged, &report.corrupt_ranges), (&vec![], &vec![]));
    }
    // Corruption that a read finds must be in the recovery report, or in a part that recovery did not scan.
    let reported = |range: &Range<u64>| {
        report.corrupt_ranges.iter().any(|damage| {
            damage.offsets.start.get() <= range.start && range.end <= damage.offsets.end.get()
        })
    };
    let unscanned = |range: &Range<u64>| range.start < newest.get() || range.start < synced.get();
    assert!(damaged.iter().all(|range| reported(range) || unscanned(range)), "{damaged:?}");
    // The log accepts new appends, and both old and new records survive the next kill.
    let mut longer: Log = log.into_iter().filter(|batch| batch.1 <= end.get()).collect();
    let bytes = unsealed(999, 300, 2, None);
    let appended = copy.append(&second, &bytes, Durability::Synced).await.unwrap();
    assert_eq!(appended.base_offset, end, "offsets are not issued twice");
    longer.push((end.get(), end.get() + 2, bytes));
    let third = copy.crashed(true).await;
    let (again, report) = third.open().await;
    assert_eq!((report.end, report.new_corrupt_ranges), (appended.next_offset, 0), "{report:?}");
    let mut still = read_through(&again, &longer).await;
    damaged.retain(reported);
    still.retain(reported);
    assert_eq!(still, damaged, "the same damage, no more");
    for partition in [partition, second, again] {
        partition.close().await;
    }
}

#[test]
fn no_crash_and_no_damage_loses_a_promised_record_silently() {
    on_core(async |bench: PartitionFixture| {
        let mut random = seeded(64);
        for number in 0..CASES {
            let case = Case::arbitrary(&mut random);
            let place = bench.in_subdirectory(&format!("case-{number}"), |config| {
                config.durability = case.level;
            });
            // A failing case is printed, because cases with real files are not shrunk.
            let shown = PrintCaseOnPanic(&case);
            Box::pin(run(&place, &case)).await;
            std::mem::forget(shown);
            place.remove().await;
        }
    });
}

/// A guard that prints the test case if the test panics while running it.
struct PrintCaseOnPanic<'a>(&'a Case);

impl Drop for PrintCaseOnPanic<'_> {
    fn drop(&mut self) {
        eprintln!("failing case: {:?}", self.0);
    }
}

#[test]
fn damage_below_the_checkpoint_is_met_by_readers_and_reported_with_its_range() {
    on_core(async |bench: PartitionFixture| {
        let log = closed_with(&bench, 20, 100_000).await;
        let path = bench.dir().join(segment_name(Offset::ZERO));
        pyralog_runtime::spawn_blocking(move || {
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[200_000..330_000].fill(0xee);
            std::fs::write(&path, bytes).unwrap();
        })
        .await
        .unwrap();
        let (partition, report) = bench.open().await;
        assert!(report.clean, "a clean restart reads no data");
        let damaged = read_through(&partition, &log).await;
        assert!(!damaged.is_empty() && damaged.iter().all(|range| range.end <= 5), "{damaged:?}");
        assert!(partition.stats().corrupt_records > 0);
        partition.close().await;
    });
}

#[test]
fn a_group_in_the_place_of_an_earlier_one_is_reported_and_not_skipped_to() {
    on_core(async |bench: PartitionFixture| {
        // With large bodies, the sparse index lists every batch. With small bodies, it lists only the first, so a
        // reader cannot find where intact data resumes.
        for (body, damage) in [(90_000, 2..3), (5000, 2..9)] {
            let bench = bench.in_subdirectory(&body.to_string(), |_| {});
            let log = closed_with(&bench, 9, body).await;
            // All write groups after the segment's opening mark have the same length.
            let group = 64 + log[0].2.len();
            let at = move |number: usize| 4096 + number * group;
            spoil(&bench, &[&segment_name(Offset::ZERO)], move |bytes| {
                assert_eq!(bytes[at(7)..at(7) + 4], *b"PYM1");
                bytes.copy_within(at(7)..at(8), at(2));
            })
            .await;
            let (partition, report) = bench.open().await;
            assert!(report.clean, "a clean restart reads no data");
            let found = partition.offset_at_time(Timestamp::new(2)).await;
            let Err(ReadError::Corrupt { offsets }) = found else { panic!("{found:?}") };
            assert_eq!(offsets.start.get()..offsets.end.get(), damage);
            assert_eq!(read_through(&partition, &log).await, vec![damage]);
            partition.close().await;
        }
    });
}

/// Applies `change` to the named files of a partition.
async fn spoil(
    bench: &PartitionFixture,
    names: &[&str],
    change: impl Fn(&mut Vec<u8>) + Send + 'static,
) {
    let paths: Vec<PathBuf> = names.iter().map(|name| bench.dir().join(name)).collect();
    pyralog_runtime::spawn_blocking(move || {
        for path in paths {
            let mut bytes = std::fs::read(&path).unwrap();
            change(&mut bytes);
            if bytes.is_empty() {
                std::fs::remove_file(path).unwrap();
            } else {
                std::fs::write(path, bytes).unwrap();
            }
        }
    })
    .await
    .unwrap();
}

/// Creates and closes a partition with `batches` synced batches, each with one record of `bytes` bytes.
async fn closed_with(bench: &PartitionFixture, batches: u64, bytes: usize) -> Log {
    let (partition, _) = bench.open().await;
    let mut log = Log::new();
    for offset in 0..batches {
        let bytes = unsealed(offset, bytes, 1, None);
        bench.append(&partition, &bytes, Durability::Synced).await.unwrap();
        log.push((offset, offset + 1, bytes));
    }
    partition.close().await;
    log
}

#[test]
fn a_segment_whose_header_is_lost_is_quarantined_and_its_offsets_are_not_dealt_again() {
    on_core(async |bench: PartitionFixture| {
        let log = closed_with(&bench, 10, 5000).await;
        let name = segment_name(Offset::ZERO);
        spoil(&bench, &["checkpoint"], Vec::clear).await;
        spoil(&bench, &[&name], |bytes| bytes[..4096].fill(0x77)).await;
        let (partition, report) = bench.open().await;
        assert_eq!((report.end.get(), report.new_corrupt_ranges), (10, 1), "{report:?}");
        assert_eq!(read_through(&partition, &log).await, vec![0..10]);
        let kept = bench.dir().join(recovery_file::QUARANTINE_NAME).join(&name);
        assert!(file::exists(kept).await.unwrap(), "the evidence is kept");
        let bytes = unsealed(99, 10, 1, None);
        let next = bench.append(&partition, &bytes, Durability::Synced).await.unwrap();
        assert_eq!(next.base_offset.get(), 10);
        partition.close().await;
        let (partition, report) = bench.open().await;
        assert_eq!(
            (report.corrupt_ranges.len(), report.new_corrupt_ranges),
            (1, 0),
            "the corruption is already listed and not reported as new"
        );
        partition.close().await;
    });
}

/// Replaces the header of the partition's only segment, as if the writes of its real header had been lost.
async fn set_header(bench: &PartitionFixture, header: SegmentHeader) {
    let block = header.encode();
    let name = segment_name(Offset::ZERO);
    spoil(bench, &[&name], move |bytes| bytes[..4096].copy_from_slice(&block)).await;
}

/// Reads the header of the partition's only segment.
async fn header_of(bench: &PartitionFixture) -> SegmentHeader {
    let path = bench.dir().join(segment_name(Offset::ZERO));
    let file = file::DirectFile::open(path).await.unwrap();
    let block = file.read(0, SEGMENT_HEADER_BYTES).await.unwrap();
    file.close().await.unwrap();
    SegmentHeader::decode(&block).unwrap()
}

#[test]
fn what_an_earlier_process_left_behind_is_removed_and_nothing_else() {
    on_core(async |bench: PartitionFixture| {
        let log = closed_with(&bench, 10, 5000).await;
        let quarantine = bench.dir().join(recovery_file::QUARANTINE_NAME);
        let places = [bench.dir().to_owned(), quarantine.clone()];
        let ours = ["checkpoint.0123456789abcdef.tmp", ".pyralog-probe-0123456789abcdef"];
        let others = ["checkpoint.tmp", "note.0123456789abcdef.txt", ".pyralog-probe-1"];
        pyralog_runtime::spawn_blocking(move || {
            std::fs::create_dir(&quarantine).unwrap();
            for (place, name) in places.iter().flat_map(|at| ours.map(|name| (at, name))) {
                std::fs::write(place.join(name), b"half").unwrap();
            }
            for (place, name) in places.iter().flat_map(|at| others.map(|name| (at, name))) {
                std::fs::write(place.join(name), b"somebody's").unwrap();
            }
        })
        .await
        .unwrap();
        let (partition, report) = bench.open().await;
        assert!(report.clean && read_through(&partition, &log).await.is_empty());
        for place in [bench.dir().to_owned(), bench.dir().join(recovery_file::QUARANTINE_NAME)] {
            let entries = file::list_dir(place).await.unwrap();
            let has = |name: &&str| entries.iter().any(|entry| entry.name == *name);
            assert!(!ours.iter().any(has), "{entries:?}");
            assert!(others.iter().all(has), "{entries:?}");
        }
        partition.close().await;
    });
}

#[test]
fn a_segment_whose_base_offset_was_never_written_is_known_by_its_name() {
    on_core(async |bench: PartitionFixture| {
        for checkpoint in [true, false] {
            let bench = bench.in_subdirectory(&checkpoint.to_string(), |_| {});
            let log = closed_with(&bench, 10, 5000).await;
            let header = SegmentHeader { base_offset: None, ..header_of(&bench).await };
            set_header(&bench, header).await;
            if !checkpoint {
                spoil(&bench, &["checkpoint"], Vec::clear).await;
            }
            let (partition, report) = bench.open().await;
            assert_eq!((report.end.get(), &report.corrupt_ranges), (10, &vec![]), "{report:?}");
            assert_eq!(read_through(&partition, &log).await, vec![]);
            assert_eq!(header_of(&bench).await.base_offset, Some(Offset::ZERO), "mended");
            partition.close().await;
        }
    });
}

#[test]
fn a_segment_with_a_stale_header_is_corrupt_and_its_offsets_are_not_reused() {
    on_core(async |bench: PartitionFixture| {
        let lives = [(8, Some(Offset::ZERO)), (8, None), (7, Some(Offset::new(3)))];
        for (number, (log_id, base_offset)) in (0..).zip(lives) {
            for checkpoint in [true, false] {
                let bench = bench.in_subdirectory(&format!("{number}-{checkpoint}"), |_| {});
                let log = closed_with(&bench, 10, 5000).await;
                let generation = 0xdead;
                let log_id = LogId::new(log_id);
                let header = header_of(&bench).await;
                set_header(
                    &bench,
                    SegmentHeader { generation, log: log_id, base_offset, ..header },
                )
                .await;
                if !checkpoint {
                    spoil(&bench, &["checkpoint"], Vec::clear).await;
                }
                let (partition, report) = bench.open().await;
                assert_eq!(report.end.get(), 10, "{report:?}");
                let lost = read_through(&partition, &log).await;
                assert_eq!(lost.first(), (!checkpoint).then_some(&(0..10)));
                let bytes = unsealed(99, 10, 1, None);
                let next = bench.append(&partition, &bytes, Durability::Synced).await.unwrap();
                assert_eq!(next.base_offset.get(), 10);
                partition.close().await;
            }
        }
    });
}

#[test]
fn promised_records_that_are_gone_are_reported_and_the_log_goes_on_in_a_new_segment() {
    on_core(async |bench: PartitionFixture| {
        let mut log = closed_with(&bench, 10, 5000).await;
        let name = segment_name(Offset::ZERO);
        let index = format!("{:020}.idx", 0);
        spoil(&bench, &[&index], Vec::clear).await;
        // Four write groups remain. Each has 64 + 128 + 5000 bytes, padded to a multiple of 64.
        spoil(&bench, &[&name], |bytes| bytes[4096 + 64 + 4 * 5248..].fill(0)).await;
        let (partition, report) = bench.open().await;
        assert_eq!((report.end.get(), report.segments), (10, 2), "{report:?}");
        assert_eq!(read_through(&partition, &log).await, vec![4..10]);
        let bytes = unsealed(99, 10, 1, None);
        let next = bench.append(&partition, &bytes, Durability::Synced).await.unwrap();
        assert_eq!(next.base_offset.get(), 10);
        log.push((10, 11, bytes));
        partition.close().await;
        let (partition, report) = bench.open().await;
        assert!(report.clean && report.end.get() == 11);
        assert_eq!(read_through(&partition, &log).await, vec![4..10]);
        partition.close().await;
    });
}

#[test]
fn a_segment_that_is_gone_is_damage_of_all_its_offsets() {
    on_core(async |bench: PartitionFixture| {
        let log = closed_with(&bench, 30, 100_000).await;
        let mut bases: Vec<Offset> = file::list_dir(bench.dir())
            .await
            .unwrap()
            .iter()
            .filter_map(|entry| parse_segment_name(&entry.name))
            .collect();
        bases.sort();
        assert!(bases.len() > 2);
        spoil(&bench, &[&segment_name(bases[1])], Vec::clear).await;
        let (partition, report) = bench.open().await;
        assert_eq!((report.end.get(), report.new_corrupt_ranges), (30, 1), "{report:?}");
        let gone = bases[1].get()..bases[2].get();
        assert_eq!(read_through(&partition, &log).await, vec![gone]);
        partition.close().await;
    });
}

#[test]
fn damage_found_while_an_index_is_made_again_is_reported_and_not_skipped() {
    on_core(async |bench: PartitionFixture| {
        for batch in [0_u64, 3] {
            let bench = bench.in_subdirectory(&batch.to_string(), |_| {});
            let log = closed_with(&bench, 30, 100_000).await;
            let len = log[0].2.len();
            spoil(&bench, &[&index_name(Offset::ZERO)], Vec::clear).await;
            spoil(&bench, &[&segment_name(Offset::ZERO)], move |bytes| {
                // Skip the segment's opening mark, then corrupt the start of the write group and half of its batch.
                let at = 4096 + usize::try_from(batch).unwrap() * (64 + len) + 64;
                bytes[at..at + 50_000].fill(0xee);
            })
            .await;
            let (partition, _) = bench.open().await;
            let damaged = read_through(&partition, &log).await;
            assert!(damaged.iter().any(|range| range.contains(&batch)), "{damaged:?}");
            assert!(damaged.iter().all(|range| range.end <= batch + 2), "{damaged:?}");
            partition.close().await;
        }
    });
}

#[test]
fn an_append_that_joins_the_write_group_of_the_largest_append_is_recovered() {
    on_core(async |bench: PartitionFixture| {
        let bench = bench.with(|config| config.segment_bytes = 64 << 20);
        let (partition, _) = bench.open().await;
        let largest = unsealed(1, APPEND_BYTES_MAX / 4 - HEADER_BYTES, 1, None).repeat(4);
        let (_, synced) = bench.submit(&partition, &largest, Durability::Synced);
        bench.append(&partition, &unsealed(2, 100, 1, None), Durability::Memory).await.unwrap();
        synced.await.unwrap().unwrap();
        partition.flush(Durability::Synced).await.unwrap();
        let (recovered, report) = bench.crashed(true).await.open().await;
        assert_eq!((report.end.get(), report.corrupt_ranges), (5, vec![]));
        recovered.close().await;
        partition.close().await;
    });
}
