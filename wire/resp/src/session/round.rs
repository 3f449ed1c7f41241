//! Commands that came together: those of each partition go there in one request, and the replies are put back in order.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::{integer, read_line};

use super::{Core, OUTPUT_BYTES, send};
use crate::commands::Merge;
use crate::reply::{Out, split_off};
use crate::words::Refusal;

/// Buffers that are kept for the next round.
const KEPT_BYTES: usize = 16 << 10;

/// Where the next replies come from.
enum Turn {
    Here(Vec<u8>),
    /// So many of a partition.
    There(u32, usize),
    /// One of each of these, which become one.
    Merged(Merge, Vec<u32>),
}

/// The commands for a partition.
struct Group {
    asked: AskSpace,
    /// Those that have yet to be carried out, and how many they are.
    commands: Rc<Vec<u8>>,
    unsent: usize,
    /// The replies from `taken` on have yet to be passed on, and are so many.
    replies: Vec<u8>,
    taken: usize,
    ready: usize,
}

#[derive(Default)]
pub(super) struct Round {
    turns: VecDeque<Turn>,
    groups: BTreeMap<u32, Group>,
    len: usize,
}

impl Group {
    /// Has more commands carried out, unless replies are left.
    async fn fill(&mut self, core: &Rc<dyn Core>) {
        if self.ready > 0 || self.unsent == 0 {
            return;
        }
        (self.ready, self.replies) = match send(core, self.asked, Rc::clone(&self.commands)).await {
            Ok((answered, replies)) => {
                let commands = Rc::make_mut(&mut self.commands);
                commands.drain(..commands.len().min(answered.bytes as usize));
                (self.unsent.min(answered.commands as usize), replies)
            }
            Err(Refusal(text, _)) => {
                let mut error = Out::default();
                error.error(&text);
                self.commands = Rc::default();
                (self.unsent, error.bytes.repeat(self.unsent))
            }
        };
        (self.unsent, self.taken) = (self.unsent - self.ready, 0);
    }

    /// Up to so many replies, and how many they are.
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

impl Round {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The next reply is known already.
    pub(super) fn here(&mut self, is_resp3: bool, write: impl FnOnce(&mut Out)) {
        let mut out = Out::new(is_resp3);
        write(&mut out);
        self.len += 1;
        self.turns.push_back(Turn::Here(out.bytes));
    }

    fn add(&mut self, asked: AskSpace, command: &[u8]) -> u32 {
        let group = self.groups.entry(asked.partition.get()).or_insert_with(|| {
            let (commands, replies) = Default::default();
            Group { asked, commands, unsent: 0, replies, taken: 0, ready: 0 }
        });
        group.asked = asked;
        Rc::make_mut(&mut group.commands).extend_from_slice(command);
        group.unsent += 1;
        self.len += 1;
        asked.partition.get()
    }

    pub(super) fn there(&mut self, asked: AskSpace, command: &[u8]) {
        let partition = self.add(asked, command);
        match self.turns.back_mut() {
            Some(Turn::There(last, count)) if *last == partition => *count += 1,
            _ => self.turns.push_back(Turn::There(partition, 1)),
        }
    }

    pub(super) fn merged(&mut self, merge: Merge, parts: Vec<(AskSpace, Rc<Vec<u8>>)>) {
        let partitions =
            parts.into_iter().map(|(asked, command)| self.add(asked, &command)).collect();
        self.turns.push_back(Turn::Merged(merge, partitions));
    }

    /// Writes the replies. `false` if so many were written that they have to be sent before the others.
    pub(super) async fn finish(&mut self, core: &Rc<dyn Core>, out: &mut Out) -> bool {
        if self.groups.len() > 1 {
            Box::pin(join_all(self.groups.values_mut().map(|group| group.fill(core)))).await;
        }
        while out.bytes.len() < OUTPUT_BYTES
            && let Some(turn) = self.turns.pop_front()
        {
            match turn {
                Turn::Here(reply) => out.bytes.extend_from_slice(&reply),
                Turn::There(partition, count) => {
                    let group = self.groups.get_mut(&partition).expect("it has commands");
                    group.fill(core).await;
                    let (replies, taken) = group.take(count);
                    out.bytes.extend_from_slice(replies);
                    if taken < count {
                        self.turns.push_front(Turn::There(partition, count - taken));
                    }
                }
                Turn::Merged(merge, partitions) => {
                    Box::pin(self.merge(core, out, (merge, &partitions))).await;
                }
            }
        }
        if self.turns.is_empty() {
            // Most connections ask one partition again and again.
            let is_small =
                |it: &Group| it.commands.capacity() + it.replies.capacity() <= KEPT_BYTES;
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
        out: &mut Out,
        (merge, partitions): (Merge, &[u32]),
    ) {
        let (mut merged, mut sum, mut error) = (Out::default(), 0, None);
        let mut has_success = false;
        for partition in partitions {
            let group = self.groups.get_mut(partition).expect("it has commands");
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
                out.error(&format!("{error}; other partitions have executed their part"));
            }
            (Some(error), _) => out.error(&error),
            _ if merged.is_too_long() => out.error("ERR the reply is too long: ask for fewer keys"),
            (None, Merge::Sum) => out.integer(sum),
            (None, Merge::Join) => {
                out.list(partitions.len());
                out.bytes.extend(merged.bytes);
            }
            (None, Merge::Any) => out.bytes.extend(merged.bytes),
        }
    }
}
