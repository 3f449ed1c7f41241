//! `OBJECT`, which reports how a key is stored and used.

use pyralog_wire::message::Eviction;
use pyralog_wire::resp;

use super::{Command, CommandResult, Keys, reads};
use crate::arguments::{Args, CommandError, lower, refuse};
use crate::owner::CommandContext;
use crate::table::{Hashes, Lists, Sets, SortedSets, Table};

pub(super) const COMMANDS: &[Command] = &[reads("object", -2, Keys::At(2, 2, 1), object)];

fn object(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let subcommand = lower(words[1]);
    let (b"encoding" | b"refcount" | b"idletime" | b"freq", [key]) = (&*subcommand, &words[2..])
    else {
        return Err(CommandError::subcommand(words));
    };
    let Some(usage) = call.table.key_usage(key) else {
        call.out.null();
        return Ok(());
    };
    match (&*subcommand, call.table.evict == Eviction::Lfu) {
        (b"encoding", _) => call.out.bulk(encoding(call.table, key)),
        (b"idletime", false) => call.out.integer(usage.idle_seconds),
        (b"idletime", true) => {
            return refuse("An LFU maxmemory policy is selected, idle time not tracked.");
        }
        (b"freq", true) => call.out.integer(usage.frequency),
        (b"freq", false) => {
            return refuse(
                "An LFU maxmemory policy is not selected, access frequency not tracked.",
            );
        }
        _ => call.out.integer(1),
    }
    Ok(())
}

/// Returns the encoding that Redis 7.2, with its default settings, chooses for the value of an existing key.
fn encoding(table: &mut Table, key: &[u8]) -> &'static str {
    fn is_compact<'e>(len: usize, most: usize, mut parts: impl Iterator<Item = &'e [u8]>) -> bool {
        len <= most && parts.all(|part| part.len() <= 64)
    }
    let is_integer = |text: &[u8]| resp::integer(text).is_some();
    if let Some(text) = table.peek_text(key) {
        return match text.len() {
            _ if is_integer(text) => "int",
            ..=44 => "embstr",
            _ => "raw",
        };
    }
    if let Some(list) = table.peek::<Lists>(key) {
        let bytes =
            list.iter().try_fold(0, |sum, it| Some(sum + it.len() + 2).filter(|it| *it <= 8192));
        if bytes.is_some() { "listpack" } else { "quicklist" }
    } else if let Some(set) = table.peek::<Sets>(key) {
        let members = || set.iter().map(|(member, _)| member);
        match set.len() {
            ..=512 if members().all(is_integer) => "intset",
            len if is_compact(len, 128, members()) => "listpack",
            _ => "hashtable",
        }
    } else if let Some(hash) = table.peek::<Hashes>(key) {
        let parts = hash.iter().flat_map(|(field, value)| [field, value]);
        if is_compact(hash.len(), 512, parts) { "listpack" } else { "hashtable" }
    } else if let Some(set) = table.peek::<SortedSets>(key) {
        let members = (0..set.len()).map(|number| set.nth(number).0);
        if is_compact(set.len(), 128, members) { "listpack" } else { "skiplist" }
    } else {
        "stream"
    }
}
