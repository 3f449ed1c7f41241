//! `DUMP` and `RESTORE`, which copy a value between servers in Redis's RDB format.
//!
//! ```text
//! type u8 | value | RDB version u16 | CRC-64 of the preceding bytes u64
//! ```
//!
//! `RESTORE` decodes and validates the whole payload before it changes the key.

mod encoding;
pub(crate) mod file;
pub(crate) mod import;
mod stream;

use super::keys::{Unit, deadline};
use super::{Command, CommandResult, FIRST, reads, writes};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, check_names, check_value, exceed, float, integer, refuse,
};
use crate::limits::{DUMP_BYTES_MAX, RESTORE_BYTES_MAX};
use crate::owner::CommandContext;
use crate::table::{
    Expiry, FIELD_EXPIRY_MAX, Fields, Hashes, KeyUsage, Lists, Sets, SortedSets, Streams, Table,
};
use encoding::{Decoded, MALFORMED, RdbReader, RdbWriter, checksum, entry_integer};
use stream::RestoredStream;

pub(super) const COMMANDS: &[Command] = &[
    reads("dump", 2, FIRST, dump),
    // The payload may be larger than a string, and the command reserves memory for the decoded value by itself.
    writes("restore", -4, FIRST, restore),
];

/// The RDB version of Redis 7.0. Later versions of Redis accept it too.
const WRITTEN_VERSION: u16 = 10;
/// The RDB version of Redis 7.4, which added the expiry of hash fields.
const FIELD_EXPIRY_VERSION: u16 = 12;
/// The RDB version of Redis 8.8. Each version only adds types, and an unknown type is rejected.
const READ_VERSION_MAX: u16 = 14;

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const QUICKLIST_ZIPLIST: u8 = 14;
const STREAM_V1: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const QUICKLIST: u8 = 18;
const STREAM_V2: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_V3: u8 = 21;
const EXPIRING_HASH: u8 = 24;
const EXPIRING_HASH_LISTPACK: u8 = 25;

enum RestoredValue {
    Text(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    /// The names, the values, and the expiry times, which are 0 for never.
    Hash(Vec<(Vec<u8>, Vec<u8>, u64)>),
    SortedSet(Vec<(Vec<u8>, f64)>),
    Stream(RestoredStream),
}

fn dump(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (table, key, mut out) = (&mut *call.table, words[1], RdbWriter::default());
    let Some(about) = table.key_metadata(key) else {
        call.out.null();
        return Ok(());
    };
    let too_large =
        || exceed(format_args!("the payload of DUMP must not exceed {DUMP_BYTES_MAX} bytes"));
    if about.bytes > RESTORE_BYTES_MAX {
        return too_large();
    }
    if let Some(text) = table.peek_text(key) {
        out.0.push(STRING);
        out.string(text);
    } else if let Some(list) = table.peek::<Lists>(key) {
        out.0.push(LIST);
        out.count(list.len());
        list.iter().for_each(|element| out.string(element));
    } else if let Some(set) = table.peek::<Sets>(key) {
        out.0.push(SET);
        out.count(set.len());
        set.iter().for_each(|(member, _)| out.string(member));
    } else if let Some(hash) = table.peek::<Hashes>(key) {
        write_hash(&mut out, hash);
    } else if let Some(set) = table.peek::<SortedSets>(key) {
        out.0.push(SORTED_SET);
        out.count(set.len());
        for (member, score) in set.range(0..set.len()) {
            out.string(member);
            out.0.extend(score.to_le_bytes());
        }
    } else if let Some(stream) = table.peek::<Streams>(key) {
        out.0.push(STREAM_V2);
        stream::write(&mut out, stream);
    }
    if out.0.len() + 10 > DUMP_BYTES_MAX {
        return too_large();
    }
    let version = if out.0[0] == EXPIRING_HASH { FIELD_EXPIRY_VERSION } else { WRITTEN_VERSION };
    out.0.extend(version.to_le_bytes());
    out.0.extend(checksum(&out.0).to_le_bytes());
    call.out.bulk(out.0);
    Ok(())
}

/// Writes a hash. Each expiry time is stored as 1 more than its distance from the earliest one.
fn write_hash(out: &mut RdbWriter, hash: &Fields) {
    let earliest = hash.next_deadline();
    out.0.push(if earliest.is_some() { EXPIRING_HASH } else { HASH });
    out.0.extend(earliest.into_iter().flat_map(u64::to_le_bytes));
    out.count(hash.len());
    for (field, value) in hash.iter() {
        if let Some(earliest) = earliest {
            out.length((hash.expiry(field).unwrap_or(0) + 1).saturating_sub(earliest));
        }
        out.string(field);
        out.string(value);
    }
}

fn read_hash(reader: &mut RdbReader<'_>, kind: u8) -> Decoded<RestoredValue> {
    let has_expiry = matches!(kind, EXPIRING_HASH | EXPIRING_HASH_LISTPACK);
    let earliest = if has_expiry { u64::from_le_bytes(reader.array()?) } else { 0 };
    if matches!(kind, HASH | EXPIRING_HASH) {
        let fields = reader.counted(|it| {
            let distance = if has_expiry { it.length()?.checked_sub(1) } else { None };
            Ok((it.string()?, it.string()?, distance.map_or(0, |it| it.saturating_add(earliest))))
        });
        return fields.map(RestoredValue::Hash);
    }
    let entries = if kind == HASH_ZIPLIST { reader.ziplist()? } else { reader.listpack()? };
    let (mut entries, mut fields) = (entries.into_iter(), Vec::new());
    while let Some(name) = entries.next() {
        let value = entries.next().ok_or(MALFORMED)?;
        let expiry = if has_expiry { entry_integer(entries.next())? } else { 0 };
        fields.push((name, value, expiry.cast_unsigned()));
    }
    Ok(RestoredValue::Hash(fields))
}

fn restore(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (key, mut options) = (words[1], Options(&words[4..]));
    let (mut replaces, mut unit) = (false, Unit::Milliseconds);
    let mut usage = None;
    while let Some(name) = options.name() {
        match &*name {
            b"replace" => replaces = true,
            b"absttl" => unit = Unit::Millisecond,
            b"idletime" if usage.is_none() => {
                let seconds = u64::try_from(integer(options.value()?)?);
                let idle_seconds = seconds.or(refuse("Invalid IDLETIME value, must be >= 0"))?;
                usage = Some(KeyUsage { idle_seconds, frequency: 1 });
            }
            b"freq" if usage.is_none() => {
                let count = u8::try_from(integer(options.value()?)?);
                let frequency = count.or(refuse("Invalid FREQ value, must be >= 0 and <= 255"))?;
                usage = Some(KeyUsage { idle_seconds: 0, frequency });
            }
            _ => return Err(SYNTAX),
        }
    }
    if !replaces && call.table.has(key) {
        return Err(CommandError::of("BUSYKEY Target key name already exists."));
    }
    let expiry = match integer(words[2])? {
        ..0 => return refuse("Invalid TTL value, must be >= 0"),
        0 => None,
        time => Some(deadline(call, time, unit, words[0])?.unsigned_abs()),
    };
    let body = verified_body(words[3])
        .ok_or(CommandError::of("ERR DUMP payload version or checksum are wrong"))?;
    let mut reader = RdbReader::new(body);
    let [kind] = reader.array()?;
    let value = RestoredValue::read(&mut reader, kind)?;
    value.check()?;
    if let RestoredValue::Stream(stream) = &value {
        reader.charge(stream.records().saturating_mul(key.len()))?; // Each record repeats the key.
    }
    if !reader.rest.is_empty() {
        return Err(MALFORMED);
    }
    if expiry.is_some_and(|expiry| expiry <= call.table.now()) {
        call.delete(key);
    } else {
        call.make_room(key.len() + reader.decoded_bytes())?;
        value.store(call.table, key, expiry)?;
        if let Some(usage) = usage {
            call.table.set_key_usage(key, &usage);
        }
        call.notify_key_event(b'g', "restore", key);
    }
    call.out.ok();
    Ok(())
}

/// Returns the type and value of a payload, if its version and checksum are valid.
fn verified_body(payload: &[u8]) -> Option<&[u8]> {
    let (covered, crc) = payload.split_last_chunk()?;
    let (body, version) = covered.split_last_chunk()?;
    (u16::from_le_bytes(*version) <= READ_VERSION_MAX
        && u64::from_le_bytes(*crc) == checksum(covered))
    .then_some(body)
}

/// Pairs up alternating members and scores.
fn read_scores(entries: Vec<Vec<u8>>) -> Decoded<Vec<(Vec<u8>, f64)>> {
    let (mut entries, mut pairs) = (entries.into_iter(), Vec::new());
    while let Some(name) = entries.next() {
        pairs.push((name, entries.next().and_then(|score| float(&score)).ok_or(MALFORMED)?));
    }
    Ok(pairs)
}

impl RestoredValue {
    fn read(reader: &mut RdbReader<'_>, kind: u8) -> Decoded<Self> {
        Ok(match kind {
            STRING => Self::Text(reader.string()?),
            LIST => Self::List(reader.counted(RdbReader::string)?),
            QUICKLIST => {
                let nodes = reader.counted(|reader| match reader.length()? {
                    1 => Ok(vec![reader.string()?]),
                    2 => reader.listpack(),
                    _ => Err(MALFORMED),
                })?;
                Self::List(nodes.into_iter().flatten().collect())
            }
            SET => Self::Set(reader.counted(RdbReader::string)?),
            INTSET => Self::Set(reader.intset()?),
            SET_LISTPACK => Self::Set(reader.listpack()?),
            HASH | HASH_ZIPLIST | HASH_LISTPACK | EXPIRING_HASH | EXPIRING_HASH_LISTPACK => {
                read_hash(reader, kind)?
            }
            SORTED_SET => Self::SortedSet(
                reader.counted(|it| Ok((it.string()?, f64::from_le_bytes(it.array()?))))?,
            ),
            SORTED_SET_LISTPACK => Self::SortedSet(read_scores(reader.listpack()?)?),
            SORTED_SET_ZIPLIST => Self::SortedSet(read_scores(reader.ziplist()?)?),
            QUICKLIST_ZIPLIST => {
                Self::List(reader.counted(RdbReader::ziplist)?.into_iter().flatten().collect())
            }
            STREAM_V1 | STREAM_V2 | STREAM_V3 => Self::Stream(RestoredStream::read(reader, kind)?),
            _ => {
                return exceed(format_args!(
                    "the RDB type {kind} is not supported: it belongs to a module or to a newer Redis"
                ));
            }
        })
    }

    /// Checks that a collection is not empty, and that all parts are within the limits.
    fn check(&self) -> CommandResult {
        let name = |name: &Vec<u8>| check_names([&&name[..]]);
        match self {
            Self::Text(text) => check_value(text.len()),
            Self::List(all) if !all.is_empty() => {
                all.iter().try_for_each(|it| check_value(it.len()))
            }
            Self::Set(all) if !all.is_empty() => all.iter().try_for_each(name),
            Self::Hash(all) if !all.is_empty() && all.iter().all(|it| it.2 <= FIELD_EXPIRY_MAX) => {
                all.iter()
                    .try_for_each(|(field, value, _)| name(field).and(check_value(value.len())))
            }
            Self::SortedSet(all) if !all.is_empty() && !all.iter().any(|it| it.1.is_nan()) => {
                all.iter().try_for_each(|(member, _)| name(member))
            }
            Self::Stream(stream) => stream.check(),
            _ => Err(MALFORMED),
        }
    }

    fn store(self, table: &mut Table, key: &[u8], expiry: Option<u64>) -> CommandResult {
        let old = table.begin_replacing(key);
        let stored = match self {
            Self::Text(text) => {
                table.set(key, &text, expiry.map_or(Expiry::Default, Expiry::At));
                Ok(())
            }
            Self::List(all) => table.change::<Lists, _>(key, |list, log| {
                for element in all {
                    list.insert(log, list.len(), &element);
                }
            }),
            Self::Set(all) => table.change::<Sets, _>(key, |set, log| {
                for member in all {
                    set.add(log, &member);
                }
            }),
            Self::Hash(all) => table.change::<Hashes, _>(key, |hash, log| {
                for (field, value, expiry) in all {
                    hash.set(log, &field, &value, expiry);
                }
            }),
            Self::SortedSet(all) => table.change::<SortedSets, _>(key, |set, log| {
                for (member, score) in all {
                    set.set(log, &member, score);
                }
            }),
            Self::Stream(restored) => {
                table.change::<Streams, _>(key, |stream, log| restored.store(stream, log))
            }
        };
        if let Some(expiry) = expiry.filter(|_| table.peek_text(key).is_none()) {
            table.expire(key, expiry);
        }
        table.end_replacing(key, old);
        Ok(stored?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_has_the_catalogued_check_value() {
        assert_eq!(checksum(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
    }
}
