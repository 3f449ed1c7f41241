//! Batches pipelined commands. The commands for each partition are sent in one request, and the replies are put back in
//! command order.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_kv::arguments::CommandError;
use pyralog_kv::commands::Merge;
use pyralog_kv::limits::COMMAND_BYTES_MAX;
use pyralog_kv::reply::{ReplyWriter, split_off};
use pyralog_kv::request::RequestHeader;
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::{integer, read_line};

use super::requests::{Authority, Target};
use super::{Core, OUTPUT_BYTES};

/// The maximum capacity of the buffers that are kept for reuse in the next round.
const REUSED_BYTES_MAX: usize = 16 << 10;

type PartitionKey = (LogId, PartitionId);

/// The source of the next replies, in command order.
enum ReplySource {
    Local(Vec<u8>),
    /// The given number of replies from one partition.
    Partition(PartitionKey, usize),
    /// One reply from each of the given partitions, merged into a single reply.
    Merged(Merge, Vec<PartitionKey>),
}

/// The queued commands and received replies of one partition.
struct PartitionQueue {
    target: Target,
    /// The commands that have not been executed yet. An empty segment remains only if it is the last one.
    segments: VecDeque<Segment>,
    /// The received replies. The field `ready` counts those that have not been passed on yet, and `taken` is the byte
    /// offset of the first of them.
    replies: Vec<u8>,
    taken: usize,
    ready: usize,
}

/// Consecutive commands that can be sent in one request.
#[derive(Default)]
struct Segment {
    header: RequestHeader,
    /// The encoded header and commands. `unsent` is the number of commands.
    payload: Rc<Vec<u8>>,
    unsent: usize,
}

#[derive(Default)]
pub(super) struct PipelineBatch {
    turns: VecDeque<ReplySource>,
    groups: BTreeMap<PartitionKey, PartitionQueue>,
    len: usize,
    /// Whether replies are dropped, as `CLIENT REPLY` requests.
    pub(super) is_muted: bool,
    /// The header for the commands that are added next.
    pub(super) header: RequestHeader,
}

impl PartitionQueue {
    /// Sends the remaining commands for execution, unless received replies are still waiting to be passed on.
    async fn fill(&mut self, core: &Rc<dyn Core>) {
        let Some(first) = self.segments.front_mut().filter(|it| self.ready == 0 && it.unsent > 0)
        else {
            return;
        };
        (self.ready, self.replies) = match self
            .target
            .send(&**core, Rc::clone(&first.payload))
            .await
        {
            Ok((answered, replies)) => {
                let payload = Rc::make_mut(&mut first.payload);
                let start = RequestHeader::BYTES;
                payload.drain(start..payload.len().min(start + answered.bytes as usize));
                let executed = first.unsent.min(answered.commands as usize);
                first.unsent -= executed;
                if first.unsent == 0 && self.segments.len() > 1 {
                    self.segments.pop_front();
                }
                (executed, replies)
            }
            Err(CommandError(text, _)) => {
                let mut error = ReplyWriter::default();
                error.error(&text);
                // If the partition is unavailable, the later commands fail too, so that they do not wait one by one.
                let failed =
                    if first.payload.len() > COMMAND_BYTES_MAX { 1 } else { self.segments.len() };
                let count = self.segments.drain(..failed).map(|it| it.unsent).sum();
                (count, error.bytes.repeat(count))
            }
        };
        self.taken = 0;
    }

    fn push(&mut self, header: RequestHeader, command: &[u8]) {
        let has_room = |it: &Segment| {
            it.header == header && it.payload.len() + command.len() <= COMMAND_BYTES_MAX
        };
        if !self.segments.back().is_some_and(|last| last.unsent == 0 || has_room(last)) {
            self.segments.push_back(Segment::default());
        }
        let last = self.segments.back_mut().expect("there is a segment");
        let payload = Rc::make_mut(&mut last.payload);
        if last.unsent == 0 {
            payload.clear();
            header.write(payload);
            last.header = header;
        }
        payload.extend_from_slice(command);
        last.unsent += 1;
    }

    fn bytes(&self) -> usize {
        self.replies.capacity()
            + self.segments.iter().map(|it| it.payload.capacity()).sum::<usize>()
    }

    /// Takes up to `most` replies. Returns their bytes and their number.
    fn take(&mut self, most: usize) -> (&[u8], usize) {
        let (all, count) = (&self.replies[self.taken..], most.min(self.ready));
        let mut rest = all;
        if count == self.ready {
            rest = &[];
        } else {
            for _ in 0..count {
                split_off(&mut rest);
            }
        }
        (self.taken, self.ready) = (self.replies.len() - rest.len(), self.ready - count);
        (&all[..all.len() - rest.len()], count)
    }
}

impl PipelineBatch {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the memory used by the queued commands and the received replies.
    pub(super) fn bytes(&self) -> usize {
        self.groups.values().map(PartitionQueue::bytes).sum()
    }

    /// Queues a reply that is produced locally, without a request to a partition.
    pub(super) fn push_local_reply(
        &mut self,
        is_resp3: bool,
        write: impl FnOnce(&mut ReplyWriter),
    ) {
        let mut out = ReplyWriter::new(is_resp3);
        write(&mut out);
        self.len += 1;
        self.turns.push_back(ReplySource::Local(out.bytes));
    }

    fn add(&mut self, target: Target, command: &[u8]) -> PartitionKey {
        let key = (target.asked.log, target.asked.partition);
        let group = self.groups.entry(key).or_insert_with(|| {
            let (segments, replies) = Default::default();
            PartitionQueue { target, segments, replies, taken: 0, ready: 0 }
        });
        // The queued commands of a partition must not run with the rights of a later command.
        if group.segments.iter().all(|it| it.unsent == 0) || target.authority == Authority::Client {
            group.target = target;
        }
        group.push(self.header, command);
        self.len += 1;
        key
    }

    pub(super) fn push_command(&mut self, asked: AskSpace, command: &[u8]) {
        let partition = self.add(asked.into(), command);
        match self.turns.back_mut() {
            Some(ReplySource::Partition(last, count)) if *last == partition => *count += 1,
            _ => self.turns.push_back(ReplySource::Partition(partition, 1)),
        }
    }

    pub(super) fn push_split_command(&mut self, merge: Merge, parts: Vec<(Target, Rc<Vec<u8>>)>) {
        let partitions =
            parts.into_iter().map(|(asked, command)| self.add(asked, &command)).collect();
        self.turns.push_back(ReplySource::Merged(merge, partitions));
    }

    /// Writes the replies to `out`. Returns `false` if `out` is full and must be sent before the remaining replies are
    /// written.
    pub(super) async fn finish(&mut self, core: &Rc<dyn Core>, out: &mut ReplyWriter) -> bool {
        if self.groups.len() > 1 {
            Box::pin(join_all(self.groups.values_mut().map(|group| group.fill(core)))).await;
        }
        while out.bytes.len() < OUTPUT_BYTES
            && let Some(turn) = self.turns.pop_front()
        {
            let start = out.bytes.len();
            match turn {
                ReplySource::Local(reply) => out.bytes.extend_from_slice(&reply),
                ReplySource::Partition(partition, count) => {
                    let group =
                        self.groups.get_mut(&partition).expect("the partition has queued commands");
                    group.fill(core).await;
                    let (replies, taken) = group.take(count);
                    out.bytes.extend_from_slice(replies);
                    if taken < count {
                        self.turns.push_front(ReplySource::Partition(partition, count - taken));
                    }
                }
                ReplySource::Merged(merge, partitions) => {
                    Box::pin(self.merge(core, out, (merge, &partitions))).await;
                }
            }
            if self.is_muted {
                out.bytes.truncate(start);
            }
        }
        if self.turns.is_empty() {
            // Most connections use the same partition repeatedly, so keep that partition's buffers for reuse if they
            // are small.
            if self.groups.len() > 1 || self.bytes() > REUSED_BYTES_MAX {
                self.groups.clear();
            }
            self.len = 0;
        }
        self.turns.is_empty()
    }

    async fn merge(
        &mut self,
        core: &Rc<dyn Core>,
        out: &mut ReplyWriter,
        (merge, partitions): (Merge, &[PartitionKey]),
    ) {
        let (mut merged, mut sum, mut error) = (ReplyWriter::large(), 0, None);
        let mut has_success = false;
        for partition in partitions {
            let group = self.groups.get_mut(partition).expect("the partition has queued commands");
            group.fill(core).await;
            let reply = group.take(1).0;
            let mut rest = reply;
            has_success |= !reply.starts_with(b"-");
            match (read_line(&mut rest), merge) {
                (Some((b'-', _)), Merge::Receivers) if *partition != partitions[0] => {}
                (Some((b'-', text)), _) => error = Some(String::from_utf8_lossy(text).into_owned()),
                (Some((_, line)), Merge::Sum | Merge::Receivers) => {
                    sum += integer(line).unwrap_or(0);
                }
                (_, Merge::Join) => merged.raw(rest),
                (Some((b'_', _) | (b'$', b"-1")), _) if !merged.bytes.is_empty() => {}
                _ => merged.bytes = reply.to_vec(),
            }
        }
        match (error, merge) {
            (Some(error), _) if has_success => {
                out.error(&format!(
                    "{error}; the other partitions have executed their part of the command"
                ));
            }
            (Some(error), _) => out.error(&error),
            _ if merged.is_too_long() => out.error("ERR the reply is too long: request fewer keys"),
            (None, Merge::Sum | Merge::Receivers) => out.integer(sum),
            (None, Merge::Join) => {
                out.list(partitions.len());
                out.bytes.extend(merged.bytes);
            }
            (None, Merge::Any) => out.bytes.extend(merged.bytes),
        }
    }
}
