//! Batches pipelined commands. The commands for each partition are sent in one request, and the replies are put back in
//! command order.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_kv::arguments::CommandError;
use pyralog_kv::commands::Merge;
use pyralog_kv::reply::{ReplyWriter, split_off};
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::{integer, read_line};

use super::{Core, OUTPUT_BYTES, send};

/// The maximum capacity of the buffers that are kept for reuse in the next round.
const REUSED_BYTES_MAX: usize = 16 << 10;

/// The source of the next replies, in command order.
enum ReplySource {
    Local(Vec<u8>),
    /// The given number of replies from one partition.
    Partition(u32, usize),
    /// One reply from each of the given partitions, merged into a single reply.
    Merged(Merge, Vec<u32>),
}

/// The queued commands and received replies of one partition.
struct PartitionQueue {
    request: AskSpace,
    /// The encoded commands that have not been executed yet. `unsent` is their number.
    commands: Rc<Vec<u8>>,
    unsent: usize,
    /// The received replies. The field `ready` counts those that have not been passed on yet, and `taken` is the byte
    /// offset of the first of them.
    replies: Vec<u8>,
    taken: usize,
    ready: usize,
}

#[derive(Default)]
pub(super) struct PipelineBatch {
    turns: VecDeque<ReplySource>,
    groups: BTreeMap<u32, PartitionQueue>,
    len: usize,
    /// Whether replies are dropped, as `CLIENT REPLY` requests.
    pub(super) is_muted: bool,
}

impl PartitionQueue {
    /// Sends the remaining commands for execution, unless received replies are still waiting to be passed on.
    async fn fill(&mut self, core: &Rc<dyn Core>) {
        if self.ready > 0 || self.unsent == 0 {
            return;
        }
        (self.ready, self.replies) = match send(core, self.request, Rc::clone(&self.commands)).await
        {
            Ok((answered, replies)) => {
                let commands = Rc::make_mut(&mut self.commands);
                commands.drain(..commands.len().min(answered.bytes as usize));
                (self.unsent.min(answered.commands as usize), replies)
            }
            Err(CommandError(text, _)) => {
                let mut error = ReplyWriter::default();
                error.error(&text);
                self.commands = Rc::default();
                (self.unsent, error.bytes.repeat(self.unsent))
            }
        };
        (self.unsent, self.taken) = (self.unsent - self.ready, 0);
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

    fn add(&mut self, request: AskSpace, command: &[u8]) -> u32 {
        let group = self.groups.entry(request.partition.get()).or_insert_with(|| {
            let (commands, replies) = Default::default();
            PartitionQueue { request, commands, unsent: 0, replies, taken: 0, ready: 0 }
        });
        group.request = request;
        Rc::make_mut(&mut group.commands).extend_from_slice(command);
        group.unsent += 1;
        self.len += 1;
        request.partition.get()
    }

    pub(super) fn push_command(&mut self, asked: AskSpace, command: &[u8]) {
        let partition = self.add(asked, command);
        match self.turns.back_mut() {
            Some(ReplySource::Partition(last, count)) if *last == partition => *count += 1,
            _ => self.turns.push_back(ReplySource::Partition(partition, 1)),
        }
    }

    pub(super) fn push_split_command(&mut self, merge: Merge, parts: Vec<(AskSpace, Rc<Vec<u8>>)>) {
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
            let is_small = |it: &PartitionQueue| {
                it.commands.capacity() + it.replies.capacity() <= REUSED_BYTES_MAX
            };
            if self.groups.len() > 1 || !self.groups.values().all(is_small) {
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
        (merge, partitions): (Merge, &[u32]),
    ) {
        let (mut merged, mut sum, mut error) = (ReplyWriter::default(), 0, None);
        let mut has_success = false;
        for partition in partitions {
            let group = self.groups.get_mut(partition).expect("the partition has queued commands");
            group.fill(core).await;
            let reply = group.take(1).0;
            let mut rest = reply;
            has_success |= !reply.starts_with(b"-");
            match (read_line(&mut rest), merge) {
                (Some((b'-', text)), _) => error = Some(String::from_utf8_lossy(text).into_owned()),
                (Some((_, line)), Merge::Sum) => sum += integer(line).unwrap_or(0),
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
            (None, Merge::Sum) => out.integer(sum),
            (None, Merge::Join) => {
                out.list(partitions.len());
                out.bytes.extend(merged.bytes);
            }
            (None, Merge::Any) => out.bytes.extend(merged.bytes),
        }
    }
}
