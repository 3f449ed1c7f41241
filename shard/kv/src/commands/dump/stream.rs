//! The RDB encoding of a stream: nodes of entries, the stream's counters, and its consumer groups.
//!
//! A node is a base id and a listpack. The listpack starts with the numbers of live and deleted entries and a list of
//! field names. Each entry has flags, its id relative to the base id, its fields, and its number of listpack entries.

use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_wire::resp::{Reply, write_command};

use super::encoding::{Decoded, ListpackWriter, MALFORMED, RdbReader, RdbWriter, entry_integer};
use super::{STREAM_V2, STREAM_V3};
use crate::arguments::{check_value, exceed};
use crate::limits::KEY_BYTES_MAX;
use crate::table::ElementJournal;
use crate::table::stream::{Consumer, Counts, Group, Id, MEMBER_COST, Pending, Stream};

const IS_DELETED: i64 = 1;
/// The flag of an entry that stores only values, because it has the field names of its node.
const HAS_NODE_FIELDS: i64 = 2;
/// The number of entries per node, which is the default of `stream-node-max-entries` in Redis.
const NODE_ENTRIES: usize = 100;

/// A decoded and validated stream.
#[derive(Default)]
pub(super) struct RestoredStream {
    pub(super) entries: BTreeMap<Id, Vec<Vec<u8>>>,
    pub(super) counts: Counts,
    pub(super) groups: BTreeMap<Vec<u8>, Group>,
}

fn halves(id: Id) -> [u64; 2] {
    [id.0 >> 64, id.0 << 64 >> 64].map(|half| u64::try_from(half).expect("a half has 64 bits"))
}

fn read_id(reader: &mut RdbReader<'_>) -> Decoded<Id> {
    Ok(Id::new(reader.length()?, reader.length()?))
}

fn read_raw_id(reader: &mut RdbReader<'_>) -> Decoded<Id> {
    reader.charge(0)?;
    Ok(Id(u128::from_be_bytes(reader.array()?)))
}

/// Reads a time in milliseconds. A negative time means never, and becomes 0.
fn read_time(reader: &mut RdbReader<'_>) -> Decoded<u64> {
    Ok(i64::from_le_bytes(reader.array()?).max(0).unsigned_abs())
}

impl RestoredStream {
    /// Checks that the entries are within the size limit.
    pub(super) fn check(&self) -> Decoded<()> {
        self.entries.values().try_for_each(|fields| check_value(pack(fields).len()))
    }

    /// Reads a stream of the RDB type `kind`.
    pub(super) fn read(reader: &mut RdbReader<'_>, kind: u8) -> Decoded<Self> {
        let mut stream = Self::default();
        reader.counted(|reader| stream.read_node(reader))?;
        let (len, last) = (reader.length()?, read_id(reader)?);
        stream.counts = Counts { last, last_deleted: Id(0), added: len };
        if kind >= STREAM_V2 {
            let _first = read_id(reader)?;
            (stream.counts.last_deleted, stream.counts.added) =
                (read_id(reader)?, reader.length()?);
        }
        if len != stream.entries.len() as u64 || stream.entries.keys().next_back() > Some(&last) {
            return Err(MALFORMED);
        }
        stream.groups = reader.counted(|reader| read_group(reader, kind))?.into_iter().collect();
        if kind < STREAM_V2 {
            // This type has no read counts. They follow from a group's position only at the ends of the stream.
            let first = stream.entries.keys().next().copied().unwrap_or(Id::MAX);
            for group in stream.groups.values_mut() {
                let at_start = (group.last <= first).then_some(u64::from(group.last == first));
                group.read = (group.last == last).then_some(len).or(at_start);
            }
        }
        Ok(stream)
    }

    fn read_node(&mut self, reader: &mut RdbReader<'_>) -> Decoded<()> {
        let base = halves(Id(u128::from_be_bytes(reader.string()?.try_into().or(Err(MALFORMED))?)));
        let mut items = reader.listpack()?.into_iter().skip(2);
        let size = |item| usize::try_from(entry_integer(item)?).or(Err(MALFORMED));
        let count = size(items.next())?;
        let names: Vec<_> = items.by_ref().take(count).collect();
        items.next().ok_or(MALFORMED)?;
        while let Some(flags) = items.next() {
            let flags = entry_integer(Some(flags))?;
            let id = Id::new(
                base[0].wrapping_add_signed(entry_integer(items.next())?),
                base[1].wrapping_add_signed(entry_integer(items.next())?),
            );
            let fields: Vec<_> = if flags & HAS_NODE_FIELDS > 0 {
                names.iter().try_for_each(|name| reader.charge(name.len()))?;
                names.iter().cloned().zip(items.by_ref()).flat_map(<[_; 2]>::from).collect()
            } else {
                let count = size(items.next())?;
                items.by_ref().take(2 * count).collect()
            };
            // If the fields were truncated, this item is missing too.
            items.next().filter(|_| !fields.is_empty()).ok_or(MALFORMED)?;
            if flags & IS_DELETED == 0 {
                self.entries.insert(id, fields);
            }
        }
        Ok(())
    }

    /// Returns the number of records that storing the stream writes.
    pub(super) fn records(&self) -> usize {
        let of_group = |it: &Group| 1 + it.consumers.len() + it.pending.len();
        self.entries.len() + self.groups.values().map(of_group).sum::<usize>()
    }

    /// Fills an empty stream.
    pub(super) fn store(self, stream: &mut Stream, log: &mut ElementJournal<'_>) {
        for (id, fields) in self.entries {
            stream.add(
                log,
                id,
                &fields.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                pack(&fields),
            );
        }
        stream.set_counts(log, self.counts);
        for (name, group) in self.groups {
            stream.set_group_progress(log, &name, group.last, group.read);
            for (consumer, Consumer { seen, active, .. }) in group.consumers {
                stream.put_consumer(log, (&name, &consumer), seen, active);
            }
            for (id, pending) in group.pending {
                stream.assign(log, &name, id, pending);
            }
        }
    }
}

fn pack(fields: &[Vec<u8>]) -> Vec<u8> {
    let mut packed = Vec::new();
    write_command(&mut packed, fields);
    packed
}

fn read_group(reader: &mut RdbReader<'_>, kind: u8) -> Decoded<(Vec<u8>, Group)> {
    let (name, mut group) =
        (reader.string()?, Group { last: read_id(reader)?, ..Group::default() });
    reader.charge(MEMBER_COST)?;
    if kind >= STREAM_V2 {
        group.read = Some(reader.length()?).filter(|read| read.cast_signed() >= 0);
    }
    let deliveries = reader.counted(|it| Ok((read_raw_id(it)?, (read_time(it)?, it.length()?))))?;
    let mut unassigned: BTreeMap<_, _> = deliveries.into_iter().collect();
    reader.counted(|reader| {
        let (consumer, seen) = (Rc::<[u8]>::from(reader.string()?), read_time(reader)?);
        let active = if kind >= STREAM_V3 { read_time(reader)? } else { seen };
        // Each record of a consumer repeats the group's name, and each record of a pending entry repeats both names.
        reader.charge(name.len() + MEMBER_COST)?;
        for id in reader.counted(read_raw_id)? {
            reader.charge(name.len() + consumer.len())?;
            let (time, deliveries) = unassigned.remove(&id).ok_or(MALFORMED)?;
            group.pending.insert(id, Pending { consumer: Rc::clone(&consumer), time, deliveries });
        }
        group.consumers.insert(consumer, Consumer { seen, active, ..Consumer::default() });
        Ok(())
    })?;
    if name.len() + group.consumers.keys().map(|it| it.len()).max().unwrap_or(0) > KEY_BYTES_MAX {
        return exceed(format_args!(
            "the names of a group and a consumer must not exceed {KEY_BYTES_MAX} bytes in total"
        ));
    }
    if unassigned.is_empty() { Ok((name, group)) } else { Err(MALFORMED) }
}

/// Writes a stream as the RDB type [`STREAM_V2`].
pub(super) fn write(out: &mut RdbWriter, stream: &Stream) {
    let (entries, counts) = (stream.entries().iter().collect::<Vec<_>>(), stream.counts());
    out.count(entries.len().div_ceil(NODE_ENTRIES));
    for node in entries.chunks(NODE_ENTRIES) {
        write_node(out, node.iter().map(|(id, packed)| (**id, &packed[..])), *node[0].0);
    }
    out.count(entries.len());
    for id in [counts.last, entries.first().map_or(Id(0), |it| *it.0), counts.last_deleted] {
        write_id(out, id);
    }
    out.length(counts.added);
    write_groups(out, stream.groups().iter().map(|(name, group)| (&name[..], group)));
}

fn write_id(out: &mut RdbWriter, id: Id) {
    for half in halves(id) {
        out.length(half);
    }
}

/// Writes the consumer groups, which are the last part of a [`STREAM_V2`].
pub(super) fn write_groups<'g>(
    out: &mut RdbWriter,
    groups: impl ExactSizeIterator<Item = (&'g [u8], &'g Group)>,
) {
    out.count(groups.len());
    for (name, group) in groups {
        out.string(name);
        write_id(out, group.last);
        out.length(group.read.unwrap_or(u64::MAX));
        out.count(group.pending.len());
        for (id, pending) in &group.pending {
            out.0.extend(id.0.to_be_bytes().into_iter().chain(pending.time.to_le_bytes()));
            out.length(pending.deliveries);
        }
        out.count(group.consumers.len());
        for (name, consumer) in &group.consumers {
            out.string(name);
            out.0.extend(consumer.seen.to_le_bytes());
            out.count(consumer.pending.len());
            out.0.extend(consumer.pending.iter().flat_map(|id| id.0.to_be_bytes()));
        }
    }
}

/// Writes a node that has no field names of its own, so each entry has both names and values.
fn write_node<'e>(out: &mut RdbWriter, entries: impl Iterator<Item = (Id, &'e [u8])>, base: Id) {
    let (mut head, mut body, mut count) = (ListpackWriter::default(), ListpackWriter::default(), 0);
    for (id, mut packed) in entries {
        let Some(Reply::List(fields)) = Reply::read(&mut packed) else {
            unreachable!("an entry is stored as an array")
        };
        let len = fields.len().cast_signed() as i64;
        let [ms, number] =
            [0, 1].map(|at| halves(id)[at].wrapping_sub(halves(base)[at]).cast_signed());
        for number in [0, ms, number, len / 2] {
            body.integer(number);
        }
        for field in fields {
            if let Reply::Bytes(field) = field {
                body.string(&field);
            }
        }
        body.integer(len + 4);
        count += 1;
    }
    for number in [count, 0, 0, 0] {
        head.integer(number);
    }
    out.string(&base.0.to_be_bytes());
    out.string(&head.finish_with(&body));
}
