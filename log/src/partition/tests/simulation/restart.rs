//! Simulates a crash of the partition state machine and the recovery that starts its next incarnation.

use super::*;
use crate::mark::{Mark, MarkFlags};
use crate::recovery::scan::{Scan, ScanEnd, ScanEvent, ScanInput};
use crate::recovery::tail_rewrite::{BlockRewrite, TailRewrite};

impl PartitionSimulation {
    /// Simulates a kill or a power failure, followed by recovery. The recovered log must contain every record that was
    /// acknowledged at a durability level that survives the failure. If the log's own level survives the failure, the
    /// log must also contain every record that readers saw. It must contain only records that were appended. All
    /// recovered records count as durable from then on, whether or not they were acknowledged.
    pub(in super::super) fn crash(&mut self, seed: u8, argument: u16) {
        let mut random = Random(u64::from(seed) << 16 | u64::from(argument) | 1 << 40);
        let power = seed % 2 == 1;
        let head = self.machine.head().segment;
        let file = self.files.get_mut(&head).expect("the active segment has a file");
        if let Some(write) = self.flight.take() {
            let at = usize::try_from(write.position.get()).unwrap();
            file.tear(at, &write.buffer, &mut random);
        }
        if power {
            self.files.values_mut().for_each(|file| file.lose_power(&mut random));
        }
        let kept = |level: Durability| {
            let acknowledged = self.acknowledged[usize::from(level.code())];
            let is_seen = self.settings.durability >= level;
            if is_seen { acknowledged.max(self.seen) } else { acknowledged }
        };
        let mut survived = kept(if power { Durability::Synced } else { Durability::Written });
        while random.next().is_multiple_of(4) {
            // The power fails while recovery rewrites the end of the log.
            let pieces = self.pieces();
            let file = self.files.get_mut(&head).expect("the active segment has a file");
            for BlockRewrite { position, bytes } in pieces {
                file.tear(usize::try_from(position.get()).unwrap(), &bytes, &mut random);
            }
            self.files.values_mut().for_each(|file| file.lose_power(&mut random));
            survived = kept(Durability::Synced);
        }
        self.sync = None;
        let incarnation = self.machine.incarnation().next();
        self.recover(incarnation);
        let end = self.machine.watermarks().end;
        assert!(end >= survived, "{survived} was promised, the log ends at {end}");
        self.log.retain(|batch| batch.end <= end);
        self.pending.clear();
        self.acknowledged = [end; 3];
        self.seen = self.seen.min(end);
    }

    /// Returns the data that recovery would rewrite if recovery started now.
    fn pieces(&self) -> Vec<BlockRewrite> {
        let (base, file) = self.files.last_key_value().expect("there is a segment");
        let content = file.content();
        let subject = subject_of(*base, (file.generation, &content), None);
        let end = scan(subject, &content, &mut Vec::new());
        adopted(subject, &end, &content)
    }

    fn recover(&mut self, incarnation: Incarnation) {
        let (mut sessions, mut closed, mut batches) = (Sessions::default(), Vec::new(), Vec::new());
        let bases: Vec<Offset> = self.files.keys().copied().collect();
        let mut head = None;
        for (at, base) in bases.iter().enumerate() {
            let next = bases.get(at + 1).copied();
            let file = self.files.get_mut(base).expect("it is listed");
            let content = file.content();
            let subject = subject_of(*base, (file.generation, &content), next);
            let (mut index, mut events) = (Index::new(*base), Vec::new());
            let end = scan(subject, &content, &mut events);
            if next.is_none() {
                let vouched = usize::try_from(end.durable.position.get()).unwrap();
                assert!(file.is_stable(vouched), "vouched for up to {vouched} and not stable");
                for BlockRewrite { position, bytes } in adopted(subject, &end, &content) {
                    file.write_synced(usize::try_from(position.get()).unwrap(), &bytes);
                }
            }
            let generation = file.generation;
            for event in events {
                match event {
                    ScanEvent::Batch { header, position } => {
                        index.observe(&header, position);
                        sessions.restore(&header);
                        let start = usize::try_from(position.get()).unwrap();
                        let bytes = &content[start + 64..start + header.total_len()];
                        batches.push((header.owner.base_offset, bytes.to_vec()));
                    }
                    ScanEvent::Corrupt(damage) => panic!("nothing rotted: {damage}"),
                    ScanEvent::Truncated(_) => {}
                }
            }
            assert!(!end.lost);
            if next.is_some() {
                closed.push(ClosedSegment {
                    base: *base,
                    generation,
                    end: end.offset,
                    end_position: end.position,
                    time_max: index.time_max(),
                    append_max: self.machine.append_time(),
                });
            } else {
                head = Some((end, index));
            }
        }
        for (number, (base, body)) in batches.iter().enumerate() {
            let expected = &self.log[number];
            assert_eq!((expected.base, &expected.body), (*base, body), "what was appended");
        }
        let (end, index) = head.expect("there is a segment");
        self.resume(end, index, (sessions, closed), incarnation);
    }

    /// Writes the commit mark that opens the new incarnation, as the partition's I/O layer does, and starts the state
    /// machine.
    fn resume(
        &mut self,
        end: ScanEnd,
        index: Index,
        (sessions, closed): (Sessions, Vec<ClosedSegment>),
        incarnation: Incarnation,
    ) {
        let segment = index.base();
        let file = self.files.get_mut(&segment).unwrap();
        let key = segment_header(file.generation, segment).key();
        let incarnation = incarnation.max(end.incarnation.next());
        let mark = Mark {
            position: end.position,
            group_len: 0,
            batches_crc: 0,
            base_offset: end.offset,
            synced_offset: end.offset,
            incarnation,
            flags: MarkFlags::OPENING,
            time: Timestamp::ZERO,
        };
        let at = usize::try_from(end.position.get()).unwrap();
        let mut block = vec![0; 4096];
        let (start, lead) = (at - at % 4096, at % 4096);
        let content = file.content();
        block[..lead].copy_from_slice(&content.get(start..at).unwrap_or_default()[..lead]);
        block[lead..lead + 64].copy_from_slice(&mark.encode(key));
        file.write_synced(start, &block);
        self.opening = IncarnationStart { segment, position: end.position, incarnation };
        let position = end.position.plus(64);
        let partial_block = block[..position.in_block()].to_vec();
        let recovered = RecoveredPartitionState {
            file_bytes: std::collections::BTreeMap::new(),
            head: SegmentWriteHead { segment, position, index, opens: false, times: None },
            generation: file.generation,
            key,
            end: end.offset,
            partial_block,
            closed,
            corrupt_ranges: Vec::new(),
            sessions,
            transactions: Transactions::default(),
            incarnation,
            append_time: self.machine.append_time(),
            clean: false,
            low: Offset::ZERO,
        };
        self.machine = PartitionStateMachine::new(self.settings, recovered);
    }
}

/// Returns the input for a recovery scan of a segment that has no checkpoint.
fn subject_of(
    base: Offset,
    (generation, content): (u64, &[u8]),
    next: Option<Offset>,
) -> ScanInput {
    ScanInput {
        segment: base,
        key: segment_header(generation, base).key(),
        file_len: content.len() as u64,
        last: next.is_none(),
        durable_offset: next.unwrap_or(base),
        start: FilePosition::STREAM_START,
        start_offset: base,
        incarnation: Incarnation::default(),
        opening: None,
    }
}

fn part(content: &[u8], position: FilePosition, len: usize) -> &[u8] {
    let start = usize::try_from(position.get()).unwrap().min(content.len());
    &content[start..(start + len).min(content.len())]
}

fn scan(subject: ScanInput, content: &[u8], events: &mut Vec<ScanEvent>) -> ScanEnd {
    let mut scan = Scan::new(subject);
    loop {
        match scan.need() {
            Ok(need) => scan.supply(part(content, need.position, need.len), events),
            Err(end) => return end,
        }
    }
}

/// Returns the data that recovery's adoption step rewrites.
fn adopted(subject: ScanInput, end: &ScanEnd, content: &[u8]) -> Vec<BlockRewrite> {
    let Some(mut adoption) = TailRewrite::new(subject, end) else { return Vec::new() };
    let mut pieces = Vec::new();
    while let Some(need) = adoption.need() {
        adoption.supply(part(content, need.position, need.len)).expect("the same bytes");
        pieces.extend(adoption.piece());
    }
    let len = usize::try_from(end.position.block_end().get()).unwrap();
    let mut again = content.to_vec();
    again.resize(again.len().max(len), 0);
    for BlockRewrite { position, bytes } in &pieces {
        let at = usize::try_from(position.get()).unwrap();
        again[at..at + bytes.len()].copy_from_slice(bytes);
    }
    let end = usize::try_from(end.position.get()).unwrap();
    assert!(again[..end] == content[..end], "the log is what it was");
    pieces
}
