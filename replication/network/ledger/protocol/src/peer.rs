//! The state that a member keeps for each peer: its progress, and its messages that arrived early.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::FRAME_BYTES_MAX;

/// The time without a message after which a peer counts as unreachable: eight heartbeats.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// The bytes of the early messages of one peer: two of the largest proposals, or many ordinary heights.
const DEFERRED_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// The number of those messages. A peer sends about four for each height.
const DEFERRED_FRAMES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The time of its last message.
    pub(crate) heard: Duration,
    /// The height in its last heartbeat, which may be a lie.
    pub(crate) height: u64,
    /// Whether its last heartbeat has reported that it lacks this member's bundle.
    pub(crate) needs_bundle: bool,
    /// Whether its last heartbeat has reported that it casts no votes.
    pub(crate) abstains: bool,
    /// The time of the last request for blocks.
    pub(crate) asked: Duration,
    /// Whether that request has had no response.
    pub(crate) owes_blocks: bool,
    deferred: VecDeque<(u64, Vec<u8>)>,
    deferred_bytes: usize,
}

impl Peer {
    pub(crate) fn is_reachable(&self, now: Duration) -> bool {
        now < self.heard + UNREACHABLE_AFTER
    }

    /// Keeps a frame until this member reaches `height`. Drops the oldest frames to stay within the limits.
    pub(crate) fn defer(&mut self, height: u64, frame: Vec<u8>) {
        self.deferred_bytes += frame.len();
        self.deferred.push_back((height, frame));
        while self.deferred_bytes > DEFERRED_BYTES_MAX || self.deferred.len() > DEFERRED_FRAMES_MAX
        {
            self.deferred_bytes -= self.deferred.pop_front().map_or(0, |it| it.1.len());
        }
    }

    /// Removes and returns the frames that can be processed at `height`, in the order of their arrival.
    pub(crate) fn take_due(&mut self, height: u64) -> impl Iterator<Item = Vec<u8>> + use<> {
        let due: VecDeque<_>;
        (due, self.deferred) = self.deferred.drain(..).partition(|it| it.0 <= height);
        self.deferred_bytes -= due.iter().map(|it| it.1.len()).sum::<usize>();
        due.into_iter().map(|it| it.1)
    }
}
