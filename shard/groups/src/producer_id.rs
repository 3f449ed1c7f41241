//! Maps producer ids to the producer sessions that partitions track.
//!
//! Every reader of a topic sees the producer ids in its batches, so the ids are not secret. On a server with accounts,
//! a producer id is therefore *bound* to its owner: its session id is a hash of the producer id and the owner. The
//! owner is the user or, for a transactional producer, the transactional id. Another account that presents the same
//! producer id gets a different session. That account therefore cannot fence the producer, use up its sequence numbers
//! or add records to its transaction. The binding needs no stored state, so it holds on every node and across restarts.
//!
//! ```text
//!           producer id                 session id           session epoch
//! bound     0x5059 | 48 random bits     01 | 62 hash bits    0xffff0000 + producer epoch
//! unbound   any other                   1 | producer id      producer epoch
//! ```
//!
//! Native clients choose their session ids freely. They still cannot write to a bound session, because bound sessions
//! use a range of high epochs, and accounts with limited rights may not use that range.

use pyralog_formats::batch::{BatchHeader, Session};
use pyralog_formats::ids::SessionId;

const RANDOM_BITS: u32 = 48;
const BOUND_PREFIX: i64 = 0x5059;
const BOUND_EPOCH_MIN: u32 = 0xffff_0000;
const UNBOUND_SESSION: u64 = 1 << 63;

/// The owner of a producer id.
#[derive(Clone, Copy, Debug)]
pub enum Owner<'a> {
    /// A user and its tokens.
    User(&'a str),
    /// A transactional id. Every account that may write under this id shares the producer id.
    Transaction(&'a str),
}

impl Owner<'_> {
    /// Returns the session of a producer, at sequence number 0.
    #[must_use]
    pub fn session(self, producer_id: i64, epoch: i16) -> Session {
        let epoch = u32::from(epoch.unsigned_abs());
        if !is_bound(producer_id) {
            return Session { id: to_session(producer_id), epoch, first_sequence: 0 };
        }
        let (kind, name) = match self {
            Self::User(name) => (0, name),
            Self::Transaction(name) => (1, name),
        };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&producer_id.to_le_bytes()).update(&[kind]).update(name.as_bytes());
        let mut hash = [0; 8];
        hasher.finalize_xof().fill(&mut hash);
        let id = SessionId::new(u64::from_le_bytes(hash) >> 2 | 1 << 62);
        Session { id, epoch: BOUND_EPOCH_MIN + epoch, first_sequence: 0 }
    }
}

/// Returns whether a batch could take over a bound session or end that session's transaction. An account with limited
/// rights must not append such a batch directly.
#[must_use]
pub fn is_reserved(header: &BatchHeader) -> bool {
    let is_bound = |it: Session| it.id.get() >> 62 == 1 && it.epoch >= BOUND_EPOCH_MIN;
    header.outcome().is_some() || header.session.is_some_and(is_bound)
}

/// Returns whether a producer id is bound to its owner.
#[must_use]
pub fn is_bound(producer_id: i64) -> bool {
    producer_id >> RANDOM_BITS == BOUND_PREFIX
}

/// Creates a producer id from a random number.
pub(crate) fn generate(random: u64, binds: bool) -> i64 {
    if binds { bound(random) } else { unbound(random) }
}

/// Returns the id that replaces `producer_id` once its epochs are used up. The result is deterministic, so that the
/// coordinator can recognize a producer that has not received its new id.
pub(crate) fn successor(producer_id: i64) -> i64 {
    let mut hash = [0; 8];
    blake3::Hasher::new().update(&producer_id.to_le_bytes()).finalize_xof().fill(&mut hash);
    generate(u64::from_le_bytes(hash), is_bound(producer_id))
}

fn bound(random: u64) -> i64 {
    BOUND_PREFIX << RANDOM_BITS | (random >> (64 - RANDOM_BITS)).cast_signed()
}

fn unbound(random: u64) -> i64 {
    let id = (random >> 1).cast_signed();
    if is_bound(id) { id >> 1 } else { id }
}

/// Converts a session id to a producer id. An unbound session yields its producer's id, and any other session yields a
/// negative number.
#[must_use]
pub fn from_session(session: SessionId) -> i64 {
    (session.get() ^ UNBOUND_SESSION).cast_signed()
}

/// Inverts [`from_session`].
pub(crate) fn to_session(producer_id: i64) -> SessionId {
    SessionId::new((producer_id.cast_unsigned() ^ UNBOUND_SESSION).max(1)) // 0 means no session.
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Session ids are stored in data directories, so a producer must keep its session across upgrades.
    #[test]
    fn sessions_of_producers_never_change() {
        let session = |owner: Owner<'_>, id| {
            let Session { id, epoch, .. } = owner.session(id, 3);
            (id.get(), epoch)
        };
        assert_eq!(session(Owner::User("ann"), 7), (0x8000_0000_0000_0007, 3));
        assert_eq!(session(Owner::User("ann"), bound(0)), (0x7282_6ba5_cefb_5b87, 0xffff_0003));
        for other in [Owner::User("bob"), Owner::Transaction("ann")] {
            assert_ne!(session(other, bound(0)), session(Owner::User("ann"), bound(0)));
        }
    }
}
