//! Leadership confirmation, which must precede any read that has to include every acknowledged append.
//!
//! A later epoch starts only after every write quorum contains a replica that has sealed this epoch. If there is a
//! write quorum in which no replica has sealed it, no later leader can have acknowledged anything. A clock-based lease
//! cannot prove this, because the process may have been paused.

use std::cell::Cell;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pyralog_runtime::channel::FairLock;

use super::{FollowError, Leader};

/// The state of the confirmation rounds, which run one at a time.
#[derive(Debug, Default)]
pub(super) struct ConfirmationRounds {
    lock: FairLock,
    started: Cell<u64>,
    /// The number of the last completed round, and whether a quorum confirmed the epoch in it.
    last: Cell<(u64, bool)>,
}

impl Leader {
    /// See the leader's `confirm`.
    pub(super) async fn confirm(&self) -> bool {
        let ConfirmationRounds { lock, started, last } = &self.rounds;
        let before = started.get();
        let _turn = lock.take().await;
        // This call needs a round that started after it. An earlier round cannot confirm the leadership.
        if last.get().0 <= before {
            started.set(started.get() + 1);
            let round = started.get();
            last.set((round, self.confirm_with_followers().await));
        }
        assert!(last.get().0 > before, "round {before} started before this call");
        last.get().1 && self.partition.leads(self.leadership.epoch)
    }

    async fn confirm_with_followers(&self) -> bool {
        let epoch = self.leadership.epoch;
        let committed = self.partition.committed();
        // A follower rejects the commit point of a leader whose epoch it has sealed.
        let ask = |at: usize| async move {
            let peer = &self.peers[at];
            (peer.node, peer.follower.commit(epoch, committed, peer.low.get()).await)
        };
        let mut answers: FuturesUnordered<_> = (0..self.peers.len()).map(ask).collect();
        let mut confirmed = vec![self.leadership.node];
        while !self.commit_point.borrow().can_advance(|node| confirmed.contains(&node)) {
            match answers.next().await {
                Some((node, Ok(()))) => confirmed.push(node),
                Some((_, Err(FollowError::Unreachable))) => {}
                Some((node, Err(_))) => {
                    // The follower has restarted or has sealed the epoch, so wake its replication task. If there were
                    // no appends, that task would never notice. It would then neither send a new `follow` request nor
                    // make the leader resign.
                    let refusing = self.peers.iter().filter(|peer| peer.node == node);
                    refusing.for_each(|peer| peer.is_following.set(false));
                    self.moved.notify_all();
                }
                None => return false,
            }
        }
        true
    }
}
