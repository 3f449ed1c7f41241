//! Whether a leader still leads: what it has to know before a read that must not miss any acknowledged append.
//!
//! A later epoch begins when replicas have sealed this one, so many that every write quorum has one of them. As long as a write
//! quorum has not, no other leader has acknowledged anything. Clocks say nothing about that: the process may have been halted.

use std::cell::Cell;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pyralog_runtime::channel::Turns;

use super::{FollowError, Leader};

/// Rounds of questions to the followers, one at a time.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    turns: Turns,
    begun: Cell<u64>,
    /// The last one that has ended, and whether a quorum confirmed the epoch.
    last: Cell<(u64, bool)>,
}

impl Leader {
    /// See [`Leading::confirm`](super::Leading::confirm).
    pub(super) async fn confirm(&self) -> bool {
        let Rounds { turns, begun, last } = &self.rounds;
        let before = begun.get();
        let _turn = turns.take().await;
        // Only a round that began after the call says something about it.
        if last.get().0 <= before {
            begun.set(begun.get() + 1);
            let round = begun.get();
            last.set((round, self.ask_followers().await));
        }
        last.get().1 && self.partition.leads(self.leadership.epoch)
    }

    async fn ask_followers(&self) -> bool {
        let (epoch, committed) = (self.leadership.epoch, self.partition.committed());
        // A follower refuses the commit point of a leader whose epoch it has sealed.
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
                    // It was restarted, or has sealed the epoch. Without appends its task would never find out, and so neither have
                    // it follow again nor resign.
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
