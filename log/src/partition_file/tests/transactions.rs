//! Tests transactions mixed with other records: readers get the committed records across restarts, power failures and
//! compaction.

use std::collections::BTreeMap;

use quickcheck::{Arbitrary, Gen, QuickCheck};

use super::compaction::{policy, unpaced};
use super::harness::PartitionFixture;
use super::scrub::{flip, replica_of, spoil};
use super::simulated::Host;
use super::*;
use crate::batch::{BuilderConfig, Decoder, Flags, Items, Outcome, Record, RowsBuilder, marker};
use crate::compaction::PROGRESS_NAME;
use crate::segment::segment_name;

/// The size of a value in bytes, chosen so that a dozen records fill a segment.
const VALUE_BYTES: usize = 80_000;

#[derive(Clone, Debug)]
enum Step {
    /// Appends a record with this key. It is transactional if `session` is set.
    Append {
        session: Option<u64>,
        key: u8,
    },
    End {
        session: u64,
        outcome: Outcome,
    },
    Compact,
    /// Rewrites segments to remove their aborted records.
    Free,
    Restart {
        clean: bool,
        forgetful: bool,
    },
}

impl Arbitrary for Step {
    fn arbitrary(g: &mut Gen) -> Self {
        let session = u64::from(u8::arbitrary(g) % 3);
        match u8::arbitrary(g) % 20 {
            0 if bool::arbitrary(g) => Self::Free,
            0 => Self::Compact,
            1 => Self::Restart { clean: bool::arbitrary(g), forgetful: bool::arbitrary(g) },
            2..7 => {
                let outcome = *g.choose(&[Outcome::Aborted, Outcome::Committed]).unwrap();
                Self::End { session: session + 1, outcome }
            }
            _ => {
                let session = Some(session).filter(|session| *session > 0);
                Self::Append { session, key: u8::arbitrary(g) % 5 }
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    key: u8,
    session: Option<u64>,
    /// Whether the record is visible, because it is not transactional or its transaction committed. `None` while the
    /// transaction is open.
    is_read: Option<bool>,
}

#[derive(Clone, Debug, Default)]
struct Model {
    log: BTreeMap<u64, Sent>,
    end: u64,
    sequences: BTreeMap<u64, u64>,
}

impl Model {
    async fn append(
        &mut self,
        bench: &PartitionFixture,
        partition: &Partition,
        id: Option<u64>,
        key: u8,
    ) {
        let flags = if id.is_some() { Flags::TRANSACTIONAL } else { Flags::NONE };
        let mut builder = RowsBuilder::new(BuilderConfig { flags, ..BuilderConfig::default() });
        let value = vec![key; VALUE_BYTES];
        builder
            .push(&Record { key: Some(&[key]), value: Some(&value), ..Record::default() })
            .unwrap();
        let sequence = id.map_or(0, |id| *self.sequences.entry(id).or_default());
        let bytes = builder.finish(id.and_then(|id| session(id, sequence))).unwrap();
        let appended = bench.append(partition, &bytes, Durability::Synced).await.unwrap();
        assert_eq!(appended.base_offset.get(), self.end);
        self.log.insert(self.end, Sent { key, session: id, is_read: id.is_none().then_some(true) });
        self.end += 1;
        if let Some(id) = id {
            self.sequences.insert(id, sequence + 1);
        }
    }

    async fn end(
        &mut self,
        bench: &PartitionFixture,
        partition: &Partition,
        id: u64,
        outcome: Outcome,
    ) {
        let bytes = marker(SessionId::new(id), 0, outcome, (0, Timestamp::new(0)));
        bench.append(partition, &bytes, Durability::Synced).await.unwrap();
        self.end += 1;
        let open =
            self.log.values_mut().filter(|it| it.session == Some(id) && it.is_read.is_none());
        open.for_each(|sent| sent.is_read = Some(outcome == Outcome::Committed));
    }

    /// Checks that readers get the newest committed record of each key, and no aborted or uncommitted record.
    async fn check(&self, partition: &Partition, is_compacted: bool) {
        let open = self.log.iter().find(|(_, sent)| sent.is_read.is_none()).map(|(at, _)| *at);
        let high = open.unwrap_or(self.end);
        assert_eq!(partition.watermarks().high.get(), high);
        let (mut found, mut next) = (Vec::new(), Offset::ZERO);
        while next.get() < high {
            let read = partition.fetch(next, 200_000).await.unwrap();
            for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
                let batch = batch.unwrap().verify().unwrap();
                assert_eq!(batch.header().covered_from(), next, "no hole and no overlap");
                next = batch.header().next_offset();
                if !batch.header().flags.contains(Flags::CONTROL) {
                    let mut decoder = Decoder::new();
                    found.extend(decoder.rows(&batch).unwrap().iter().map(|row| row.offset.get()));
                }
            }
            assert_eq!(next, read.next_offset);
        }
        let readable = self.log.range(..high).filter(|(_, sent)| sent.is_read == Some(true));
        let mut newest: BTreeMap<u8, u64> = BTreeMap::new();
        let readable: Vec<u64> = readable
            .map(|(at, sent)| {
                newest.insert(sent.key, *at);
                *at
            })
            .collect();
        assert!(found.iter().all(|at| readable.contains(at)), "{found:?} {readable:?}");
        assert!(newest.values().all(|at| found.contains(at)), "{found:?} {newest:?}");
        assert!(is_compacted || found == readable, "{found:?} {readable:?}");
    }
}

async fn live(
    bench: &PartitionFixture,
    steps: &[Step],
    model: &mut Model,
    is_compacted: &mut bool,
) {
    let (partition, report) = bench.open().await;
    assert_eq!(report.corrupt_ranges, vec![]);
    model.check(&partition, *is_compacted).await;
    for step in steps {
        match step {
            Step::Append { session, key } => {
                model.append(bench, &partition, *session, *key).await;
            }
            Step::End { session, outcome } => {
                model.end(bench, &partition, *session, *outcome).await;
            }
            Step::Compact => {
                partition.compact(&policy(100, Duration::ZERO), &unpaced()).await.unwrap();
                *is_compacted = true;
            }
            Step::Free => {
                let shell = &partition.shell;
                let closed = shell.machine.borrow().closed().to_vec();
                let settled = shell.machine.borrow().settled();
                for closed in closed.into_iter().filter(|closed| closed.end <= settled) {
                    let files = shell.files.as_ref().unwrap();
                    shell.rewrite_without_aborted(files, closed, &unpaced()).await.unwrap();
                    let offsets = closed.base..closed.end;
                    assert!(!shell.machine.borrow().transactions().has_aborted(&offsets));
                }
            }
            Step::Restart { clean, forgetful } => {
                if *clean {
                    partition.close().await;
                }
                if *forgetful {
                    for name in [CHECKPOINT_NAME, PROGRESS_NAME] {
                        segment_file::remove_if_exists(&bench.dir().join(name)).await.unwrap();
                    }
                }
                return;
            }
        }
        model.check(&partition, *is_compacted).await;
    }
}

#[test]
fn readers_get_what_was_committed_and_nothing_that_was_not() {
    #[expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]
    fn property(seed: u64, steps: Vec<Step>, in_memory: bool) {
        let host = Host::new(seed);
        let state = Rc::new(RefCell::new((Model::default(), false)));
        for life in steps.split_inclusive(|step| matches!(step, Step::Restart { .. })) {
            let steps = life.to_vec();
            assert!(host.run_process(|bench, _| {
                let tail_bytes = if in_memory { 64 << 20 } else { 0 };
                let bench = bench.in_subdirectory("here", |config| config.tail_bytes = tail_bytes);
                let (steps, state) = (steps.clone(), Rc::clone(&state));
                async move {
                    let (mut model, mut is_compacted) = state.borrow().clone();
                    live(&bench, &steps, &mut model, &mut is_compacted).await;
                    state.replace((model, is_compacted));
                }
            }));
            host.lose_power();
        }
    }
    let property = property as fn(u64, Vec<Step>, bool);
    QuickCheck::new().tests(40).quickcheck(property);
}

#[test]
fn a_marker_of_a_higher_epoch_fences_the_producer() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        let batch = |sequence| unsealed(1, 100, 1, session(9, sequence));
        bench.append(&partition, &batch(0), Durability::Synced).await.unwrap();
        let end = marker(SessionId::new(9), 1, Outcome::Aborted, (0, Timestamp::new(0)));
        bench.append(&partition, &end, Durability::Synced).await.unwrap();
        let refused = bench.append(&partition, &batch(1), Durability::Synced).await;
        assert_eq!(refused, Err(AppendError::SessionFenced { epoch: 1 }));
        partition.close().await;
    });
}

/// Returns the first transactional batch of session 9 in an epoch.
fn first_batch(epoch: u32) -> Vec<u8> {
    let mut builder =
        RowsBuilder::new(BuilderConfig { flags: Flags::TRANSACTIONAL, ..BuilderConfig::default() });
    builder.push(&Record::default()).unwrap();
    builder.finish(session(9, 0).map(|it| crate::batch::Session { epoch, ..it })).unwrap()
}

#[test]
fn a_marker_fences_a_producer_whose_first_batch_has_not_arrived() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        let end = marker(SessionId::new(9), 1, Outcome::Aborted, (0, Timestamp::new(0)));
        bench.append(&partition, &end, Durability::Synced).await.unwrap();
        let refused = bench.append(&partition, &first_batch(0), Durability::Synced).await;
        assert_eq!(refused, Err(AppendError::SessionFenced { epoch: 1 }));
        partition.close().await;
    });
}

#[test]
fn a_transaction_cannot_adopt_the_open_records_of_an_earlier_epoch() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        bench.append(&partition, &first_batch(0), Durability::Synced).await.unwrap();
        let refused = bench.append(&partition, &first_batch(1), Durability::Synced).await;
        assert_eq!(refused, Err(AppendError::UnknownSession));
        let end = marker(SessionId::new(9), 1, Outcome::Aborted, (0, Timestamp::new(0)));
        bench.append(&partition, &end, Durability::Synced).await.unwrap();
        bench.append(&partition, &first_batch(2), Durability::Synced).await.unwrap();
        partition.close().await;
    });
}

#[test]
fn a_segment_that_is_healed_has_no_aborted_records_either() {
    on_core(async |bench: PartitionFixture| {
        let (partition, _) = bench.open().await;
        let mut model = Model::default();
        for key in 0..30 {
            model.append(&bench, &partition, (key % 3 != 1).then_some(1), key).await;
            if key % 6 == 5 {
                let outcome = if key % 12 == 5 { Outcome::Aborted } else { Outcome::Committed };
                model.end(&bench, &partition, 1, outcome).await;
            }
        }
        let (others, pace) = (replica_of(&partition).await, unpaced());
        let path = bench.dir().join(segment_name(Offset::ZERO));
        spoil(path, |path| flip(path, 4096 + 64 + 128 + 1000)).await;
        assert_eq!(partition.scrub(&pace).await.unwrap().new_records, 1);
        assert!(partition.repair_from_replicas(&*others, &[], &pace).await.unwrap() > 0);
        assert_eq!(partition.damaged_ranges(), []);
        model.check(&partition, false).await;
        partition.close().await;
        segment_file::remove_if_exists(&bench.dir().join(CHECKPOINT_NAME)).await.unwrap();
        let (partition, _) = bench.open().await;
        model.check(&partition, false).await;
        partition.close().await;
    });
}
