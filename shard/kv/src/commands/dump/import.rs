//! Converts a value that Redis or Valkey has dumped into the commands that recreate it in a key-value space.
//!
//! A small value becomes one `RESTORE`. A large value becomes many commands, because one command would exceed the
//! size limit and block its core.

use super::encoding::{Decoded, MALFORMED, RdbReader, RdbWriter, checksum};
use super::stream::{RestoredStream, write_groups};
use super::{RestoredValue, STREAM_V2, STREAM_V3, WRITTEN_VERSION};
use crate::arguments::{CommandError, check_names, exceed};
use crate::limits::{COMMAND_BYTES_MAX, IMPORT_BYTES_MAX, IMPORT_STEP_BYTES};

/// The first RDB version of Valkey's own numbering, which gives the types above 21 other meanings than Redis does.
const VALKEY_VERSION: u16 = 80;
const VALKEY_EXPIRING_HASH: u8 = 22;

/// The size that each word of a command counts as, in addition to its length.
const WORD_BYTES: usize = 64;

/// The words of a command.
type Words = Vec<Vec<u8>>;

/// A key of a Redis server.
pub struct DumpedKey {
    /// The number of the database.
    pub database: u16,
    /// The name of the key.
    pub name: Vec<u8>,
    /// The expiry time in Unix milliseconds.
    pub expiry: Option<u64>,
    /// The value, or the reason why it cannot be decoded.
    pub value: Result<DumpedValue, CommandError>,
}

/// A decoded value.
pub struct DumpedValue {
    value: RestoredValue,
    /// The encoded type and value, if one `RESTORE` can recreate the value.
    body: Option<Vec<u8>>,
}

impl DumpedValue {
    /// Decodes the reply to `DUMP`.
    ///
    /// # Errors
    /// Fails if the payload is corrupt, too large or of an unsupported type.
    pub fn from_payload(payload: &[u8]) -> Result<Self, CommandError> {
        let (covered, crc) = payload.split_last_chunk().ok_or(MALFORMED)?;
        let [kind, value @ .., low, high] = covered else { return Err(MALFORMED) };
        if u64::from_le_bytes(*crc) != checksum(covered) {
            return Err(MALFORMED);
        }
        let mut reader = RdbReader::with_limit(value, IMPORT_BYTES_MAX);
        let value = Self::read(&mut reader, *kind, u16::from_le_bytes([*low, *high]))?;
        if reader.rest.is_empty() { Ok(value) } else { Err(MALFORMED) }
    }

    pub(super) fn read(reader: &mut RdbReader<'_>, kind: u8, version: u16) -> Decoded<Self> {
        if (kind, version >= VALKEY_VERSION) == (VALKEY_EXPIRING_HASH, true) {
            let fields = reader.counted(|it| {
                let (field, value) = (it.string()?, it.string()?);
                Ok((field, value, i64::from_le_bytes(it.array()?).max(0).unsigned_abs()))
            })?;
            return Ok(Self { value: RestoredValue::Hash(fields), body: None });
        }
        if version >= VALKEY_VERSION && kind > STREAM_V3 {
            return exceed(format_args!("the RDB type {kind} of Valkey is not supported"));
        }
        let start = reader.rest;
        let value = RestoredValue::read(reader, kind)?;
        let body = (reader.decoded_bytes() <= IMPORT_STEP_BYTES)
            .then(|| [&[kind], &start[..start.len() - reader.rest.len()]].concat());
        Ok(Self { value, body })
    }

    /// Returns the commands that replace `key` with this value. Each has the key as its first argument.
    ///
    /// # Errors
    /// Fails if the key or a part of the value exceeds a limit of key-value spaces.
    pub fn into_commands(
        self,
        key: &[u8],
        expiry: Option<u64>,
    ) -> Result<Vec<Words>, CommandError> {
        check_names([&key])?;
        self.value.check()?;
        if let Some(body) = self.body {
            return Ok(vec![restore(key, expiry, body)]);
        }
        let mut commands = vec![words("del", key, [])];
        let mut add = |name, elements: &mut dyn Iterator<Item = Words>| {
            let mut bytes = IMPORT_STEP_BYTES;
            for element in elements {
                if bytes >= IMPORT_STEP_BYTES {
                    commands.push(words(name, key, []));
                    bytes = 0;
                }
                bytes += element.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
                if let Some(command) = commands.last_mut() {
                    command.extend(element);
                }
            }
        };
        match self.value {
            RestoredValue::Text(text) => {
                add("append", &mut text.chunks(IMPORT_STEP_BYTES).map(|it| vec![it.to_vec()]));
            }
            RestoredValue::List(all) => add("rpush", &mut all.into_iter().map(|it| vec![it])),
            RestoredValue::Set(all) => add("sadd", &mut all.into_iter().map(|it| vec![it])),
            RestoredValue::Hash(all) => {
                let set_expiry = |(field, _, at): &(Vec<u8>, _, u64)| {
                    let command = words("hpexpireat", key, [&at.to_string(), "fields", "1"]);
                    [command, vec![field.clone()]].concat()
                };
                let expiries: Vec<_> = all.iter().filter(|it| it.2 > 0).map(set_expiry).collect();
                add("hset", &mut all.into_iter().map(|it| vec![it.0, it.1]));
                commands.extend(expiries);
            }
            RestoredValue::SortedSet(all) => {
                let scored = |(member, score): (_, f64)| vec![format!("{score:e}").into(), member];
                add("zadd", &mut all.into_iter().map(scored));
            }
            RestoredValue::Stream(stream) => commands = stream_commands(key, stream)?,
        }
        // The commands are sent in groups of about one step, which must also fit in the request.
        let most = COMMAND_BYTES_MAX - 2 * IMPORT_STEP_BYTES;
        if commands.iter().any(|words| words.iter().map(Vec::len).sum::<usize>() > most) {
            return exceed(format_args!("an imported element must not exceed {most} bytes"));
        }
        commands.extend(expiry.map(|at| words("pexpireat", key, [&at.to_string()])));
        Ok(commands)
    }
}

fn words<const N: usize>(name: &str, key: &[u8], rest: [&str; N]) -> Words {
    [name.as_bytes(), key].into_iter().chain(rest.map(str::as_bytes)).map(Vec::from).collect()
}

fn restore(key: &[u8], expiry: Option<u64>, mut payload: Vec<u8>) -> Words {
    payload.extend(WRITTEN_VERSION.to_le_bytes());
    payload.extend(checksum(&payload).to_le_bytes());
    // For `RESTORE`, the time 0 means no expiry.
    let expiry = expiry.map_or(0, |at| at.max(1)).to_string();
    let mut command = words("restore", key, [&expiry, "replace", "absttl"]);
    command.insert(3, payload);
    command
}

/// Restores a stream that has only the consumer groups, and then adds the entries.
fn stream_commands(key: &[u8], mut stream: RestoredStream) -> Decoded<Vec<Words>> {
    // A decoded group records the owner of each pending entry, but the encoding also lists each consumer's entries.
    for group in stream.groups.values_mut() {
        for (id, pending) in &group.pending {
            group.consumers.get_mut(&pending.consumer).ok_or(MALFORMED)?.pending.insert(*id);
        }
    }
    // The zeros are the numbers of nodes and entries, three ids of two numbers each, and the number of added entries.
    let mut empty = RdbWriter([&[STREAM_V2][..], &[0; 9]].concat());
    write_groups(&mut empty, stream.groups.iter().map(|(name, group)| (&name[..], group)));
    let mut commands = vec![restore(key, None, empty.0)];
    for (id, fields) in stream.entries {
        commands.push([words("xadd", key, [&id.to_string()]), fields].concat());
    }
    let [last, deleted] = [stream.counts.last, stream.counts.last_deleted].map(|id| id.to_string());
    let added = stream.counts.added.to_string();
    commands.push(words("xsetid", key, [&last, "entriesadded", &added, "maxdeletedid", &deleted]));
    Ok(commands)
}
