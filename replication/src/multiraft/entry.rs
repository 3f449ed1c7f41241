//! The log of a partition's Raft group, which consists of one entry.
//!
//! An entry holds the group's whole state, so it replaces all earlier entries, like a snapshot. There is no log matching
//! and no compaction. Only the list of objects can be large, so an entry refers to that list by its version, and the
//! list is sent and stored in pieces when the version changes.

use std::rc::Rc;

use pyralog_log::ids::Offset;
use pyralog_log::manifest::RemoteSegment;
use pyralog_log::tier::AgreedObjects;

use crate::epochs::Leadership;
use crate::ids::NodeId;
use crate::limits::SENT_ENTRIES_BYTES;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, encode_fields};

/// The maximum number of objects in a piece. An encoded object has 88 bytes. Tests use short pieces.
const PIECE_OBJECTS_MAX: usize = if cfg!(test) { 2 } else { SENT_ENTRIES_BYTES / 128 };

/// The position of an entry. Ids order entries as Raft's election restriction does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// The state of a group after some entry. The default is the state before the first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(super) id: EntryId,
    /// One set of voters, or the old and the new set during joint consensus. Each set is sorted.
    pub(super) voters: Vec<Vec<NodeId>>,
    pub(super) leadership: Option<Leadership>,
    pub(super) objects: ObjectsVersion,
}

/// A description of a list of objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ObjectsVersion {
    /// The entry that last changed the list, or zero if there has never been a list.
    pub(super) id: EntryId,
    low: Offset,
    len: u64,
}

/// Consecutive objects of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectPiece {
    list: EntryId,
    from: u64,
    objects: Vec<RemoteSegment>,
}

/// The state that a member keeps on stable storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableState {
    pub(crate) term: u64,
    /// The candidate that the member voted for in `term`.
    pub(crate) vote: Option<NodeId>,
    pub(crate) entry: Entry,
    /// Whether `entry` is known to be committed.
    pub(crate) is_committed: bool,
    /// The list that `entry` refers to.
    pub(crate) objects: Rc<AgreedObjects>,
}

/// The beginning of a list that is being received or replayed.
#[derive(Debug, Default)]
pub(crate) struct IncomingObjects {
    list: EntryId,
    objects: Vec<RemoteSegment>,
}

encode_fields!(EntryId { term, index });
encode_fields!(Entry { id, voters, leadership, objects });
encode_fields!(ObjectsVersion { id, low, len });
encode_fields!(ObjectPiece { list, from, objects });

impl DurableState {
    /// Returns the first state of a partition that the Raft group of a copyset has stored. Every node
    /// derives the same entry from that group's final state, so the entry is committed.
    #[must_use]
    pub fn imported(
        voters: Vec<NodeId>,
        leadership: Leadership,
        objects: Option<AgreedObjects>,
    ) -> Self {
        let id = EntryId { term: 0, index: 1 };
        let voters = vec![voters];
        let leadership = Some(leadership);
        let entry = Entry { id, voters, leadership, objects: ObjectsVersion::default() };
        let mut state = Self { entry, is_committed: true, ..Self::default() };
        if let Some(objects) = objects {
            state.set_objects(objects);
        }
        state
    }

    /// Makes `objects` the list of the current entry.
    pub(super) fn set_objects(&mut self, objects: AgreedObjects) {
        let low = objects.low;
        let len = objects.objects.len() as u64;
        self.entry.objects = ObjectsVersion { id: self.entry.id, low, len };
        self.objects = Rc::new(objects);
    }

    /// Combines two states of the same member. A member's vote and its entry only advance, so the later of each is
    /// current, regardless of the order in which they were stored.
    pub(crate) fn merge(&mut self, other: Self) {
        (self.term, self.vote) = (self.term, self.vote).max((other.term, other.vote));
        if (other.entry.id, other.is_committed) > (self.entry.id, self.is_committed) {
            *self = Self { term: self.term, vote: self.vote, ..other };
        }
    }

    /// Returns the piece of the list that starts at object number `from`.
    pub(super) fn piece(&self, from: u64) -> ObjectPiece {
        let rest = self.objects.objects.iter().skip(usize::try_from(from).unwrap_or(usize::MAX));
        let objects = rest.take(PIECE_OBJECTS_MAX).copied().collect();
        ObjectPiece { list: self.entry.objects.id, from, objects }
    }

    /// Returns the pieces that a holder of the state `known` needs.
    pub(crate) fn pieces_after(&self, known: &Self) -> impl Iterator<Item = ObjectPiece> + use<'_> {
        let listed = self.objects.objects.len() as u64;
        debug_assert_eq!(listed, self.entry.objects.len, "replay would skip the entry");
        let len =
            if self.entry.objects == known.entry.objects { 0 } else { self.entry.objects.len };
        (0..len).step_by(PIECE_OBJECTS_MAX).map(|from| self.piece(from))
    }
}

impl IncomingObjects {
    /// Adds a piece if it starts a list or continues the current one.
    pub(crate) fn add(&mut self, piece: ObjectPiece) {
        if piece.from == 0 {
            *self = Self { list: piece.list, objects: piece.objects };
        } else if (piece.list, piece.from) == (self.list, self.objects.len() as u64) {
            self.objects.extend(piece.objects);
        }
    }

    /// Returns the list of `entry`, for a member with the state `known`.
    ///
    /// # Errors
    /// Returns the number of the first missing object if the list is incomplete.
    pub(crate) fn list_of(
        &mut self,
        entry: &Entry,
        known: &DurableState,
    ) -> Result<Rc<AgreedObjects>, u64> {
        if entry.objects == known.entry.objects {
            return Ok(Rc::clone(&known.objects));
        }
        if self.list != entry.objects.id {
            *self = Self { list: entry.objects.id, objects: Vec::new() };
        }
        if self.objects.len() as u64 != entry.objects.len {
            return Err(self.objects.len() as u64);
        }
        let objects = std::mem::take(&mut self.objects);
        Ok(Rc::new(AgreedObjects { low: entry.objects.low, objects }))
    }
}
