//! Transfers a request or a response that exceeds one payload, in several parts.
//!
//! To upload a payload, a connection sends `UPLOAD id offset part` for each part, and then the payload that
//! [`run_uploaded`] returns. If a response is too large, the partition keeps it and responds with a [`Download`]. The
//! connection then sends `DOWNLOAD id offset` for each part.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_wire::message::SpaceAnswered;

use crate::arguments::{Args, CommandError, integer, magnitude};
use crate::commands::{Command, CommandResult, CommandRouting, Keys, reads};
use crate::limits::{REPLY_BYTES_MAX, TRANSFER_BYTES_MAX, TRANSFER_IDLE_MAX, TRANSFERS_BYTES_MAX};
use crate::owner::{CommandContext, PartitionResponse};

/// The size of one part.
pub const PART_BYTES: usize = 4 << 20;
/// The size above which a payload is transferred in parts. It leaves room for the earlier commands or replies of a
/// request, so a sender that does not support transfers never gets one.
pub const UNSPLIT_BYTES_MAX: usize = REPLY_BYTES_MAX + (768 << 10);
/// The memory that a transfer counts as, in addition to its size.
const OVERHEAD_BYTES: usize = 64 << 10;

/// The error for a transfer that the partition has dropped.
pub const LOST: CommandError =
    CommandError::of("TRYAGAIN the transfer of a large command or reply was interrupted");

pub(crate) const COMMANDS: &[Command] = &[
    reads("upload", 4, Keys::None, upload).with_routing(CommandRouting::Internal),
    reads("download", 3, Keys::None, download).with_routing(CommandRouting::Internal),
];

/// A response that waits on its partition.
#[derive(Clone, Copy, Debug)]
pub struct Download {
    /// The id of the transfer.
    pub id: u32,
    /// The size of the replies in bytes.
    pub len: u32,
    /// The number of executed commands.
    pub commands: u32,
}

/// The unfinished transfers of a partition.
#[derive(Default)]
pub(crate) struct Transfers {
    /// The bytes of each transfer, and the time of its last use in milliseconds.
    all: BTreeMap<u64, (Vec<u8>, u64)>,
    bytes: usize,
}

/// Returns the payload that executes a completed upload. If the upload was lost, the response has no command and no reply.
#[must_use]
pub fn run_uploaded(id: u64) -> Vec<u8> {
    [&b"!"[..], &id.to_le_bytes()].concat()
}

impl Download {
    /// Parses the payload of a response whose number of executed commands is 0.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<Self> {
        let ([id, len, commands], []) = payload.as_chunks() else { return None };
        let [id, len, commands] = [*id, *len, *commands].map(u32::from_le_bytes);
        Some(Self { id, len, commands })
    }
}

impl Transfers {
    pub(crate) fn has_room(&self) -> bool {
        self.bytes < TRANSFERS_BYTES_MAX
    }

    fn insert(&mut self, id: u64, bytes: Vec<u8>, now: u64) {
        self.remove(id);
        self.bytes += bytes.len() + OVERHEAD_BYTES;
        self.all.insert(id, (bytes, now));
    }

    fn remove(&mut self, id: u64) -> Option<Vec<u8>> {
        let (bytes, _) = self.all.remove(&id)?;
        self.bytes -= bytes.len() + OVERHEAD_BYTES;
        Some(bytes)
    }

    /// Returns the upload that `payload` executes, which is empty if it was lost. Returns `None` for any other payload.
    pub(crate) fn take_upload(&mut self, payload: &[u8]) -> Option<Vec<u8>> {
        let id = payload.strip_prefix(b"!")?.try_into().ok()?;
        Some(self.remove(u64::from_le_bytes(id)).unwrap_or_default())
    }

    /// Keeps the replies of a response that is too large, and replaces them with a [`Download`].
    pub(crate) fn keep(&mut self, response: &mut PartitionResponse, random: u32, now: u64) {
        let mut ids = (0..=u32::MAX).map(|step| random.wrapping_add(step));
        let id = ids.find(|id| !self.all.contains_key(&u64::from(*id))).unwrap_or(random);
        let len = u32::try_from(response.replies.len()).expect("the size of a reply is limited");
        let download = [id, len, response.answered.commands].map(u32::to_le_bytes).concat();
        self.insert(id.into(), std::mem::replace(&mut response.replies, download), now);
        response.answered = SpaceAnswered { commands: 0, ..response.answered };
    }

    pub(crate) fn drop_idle(&mut self, now: u64) {
        self.all.retain(|_, (bytes, used)| {
            let is_idle = Duration::from_millis(now.saturating_sub(*used)) > TRANSFER_IDLE_MAX;
            self.bytes -= if is_idle { bytes.len() + OVERHEAD_BYTES } else { 0 };
            !is_idle
        });
    }
}

fn upload(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (id, offset) = (integer(words[1])?.unsigned_abs(), magnitude(integer(words[2])?));
    let mut bytes = call.transfers.remove(id).filter(|_| offset > 0).unwrap_or_default();
    if !call.transfers.has_room() {
        return Err(CommandError::of("TRYAGAIN too many large commands are being transferred"));
    }
    if bytes.len() != offset || offset + words[3].len() > TRANSFER_BYTES_MAX + PART_BYTES {
        return Err(LOST);
    }
    bytes.extend_from_slice(words[3]);
    call.transfers.insert(id, bytes, call.table.now());
    call.out.ok();
    Ok(())
}

fn download(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (id, offset) = (integer(words[1])?.unsigned_abs(), magnitude(integer(words[2])?));
    let bytes = call.transfers.remove(id).ok_or(LOST)?;
    let rest = bytes.get(offset..).ok_or(LOST)?;
    call.out.bulk(&rest[..rest.len().min(PART_BYTES)]);
    if rest.len() > PART_BYTES {
        call.transfers.insert(id, bytes, call.table.now());
    }
    Ok(())
}
