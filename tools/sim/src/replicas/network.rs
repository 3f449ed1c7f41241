//! The simulated connection from a leader to a follower on another node.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition::History;
use pyralog_replication::follower;
use pyralog_replication::leader::{FollowError, Follower, Position};
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::time;

use super::script::batches_of;
use super::{Cluster, Process};

/// The time after which a call to or from a partitioned node fails.
const UNREACHABLE_DELAY: Duration = Duration::from_millis(20);

type Boxed<T> = Pin<Box<dyn Future<Output = T>>>;

/// A leader's handle to a follower on another node.
pub(super) struct RemoteFollower {
    pub(super) cluster: Rc<Cluster>,
    /// The index of the leader's node.
    pub(super) from: usize,
    pub(super) at: usize,
}

impl RemoteFollower {
    fn call<T, F>(&self, call: impl FnOnce(&Rc<Process>) -> F + 'static) -> Boxed<FollowResult<T>>
    where
        T: 'static,
        F: Future<Output = FollowResult<T>> + 'static,
    {
        let (cluster, from, at) = (Rc::clone(&self.cluster), self.from, self.at);
        Box::pin(async move {
            if cluster.cut_off().is_some_and(|node| [from, at].contains(&node)) {
                time::sleep(UNREACHABLE_DELAY).await;
                return Err(FollowError::Unreachable);
            }
            cluster.mesh.call_node(at, call).await.unwrap_or(Err(FollowError::Unreachable))
        })
    }
}

type FollowResult<T> = Result<T, FollowError>;

impl Follower for RemoteFollower {
    fn follow(&self, epoch: Epoch, leader: History) -> Boxed<FollowResult<Position>> {
        let (cluster, at) = (Rc::clone(&self.cluster), self.at);
        self.call(move |process| {
            let process = Rc::clone(process);
            async move { cluster.follow(at, &process, epoch, &leader).await }
        })
    }

    fn take(
        &self,
        epoch: Epoch,
        committed: Offset,
        level: Durability,
        batches: Vec<Slice>,
    ) -> Boxed<FollowResult<Position>> {
        let mut bytes: Vec<u8> = batches.iter().flat_map(|slice| slice.to_vec()).collect();
        let mut is_last = false;
        if self.cluster.mesh.below(4) == 0
            && let Some((_, first)) = batches_of(&bytes).first()
        {
            // Send only the first batch, as a leader with a small message size would. A replica's log can then end at
            // any batch boundary, and sometimes stays at that boundary for a long time.
            is_last = bytes.len() > first.len() && self.cluster.mesh.below(4) == 0;
            bytes.truncate(first.len());
        }
        let bytes: Rc<[u8]> = bytes.into();
        let (cluster, at) = (Rc::clone(&self.cluster), self.at);
        let deliver = move |process: &Rc<Process>| {
            let partition = process.partition();
            let taken = follower::append_from_leader(&partition, epoch, committed, level, &bytes);
            if taken.is_ok() && !bytes.is_empty() {
                cluster.model.borrow_mut().observe_accepted(at, epoch, batches_of(&bytes));
            }
            async move { follower::wait_for_durability(&partition, taken?, level).await }
        };
        if self.cluster.mesh.below(20) == 0 {
            // Deliver the message a second time, after a delay.
            let (cluster, again) = (Rc::clone(&self.cluster), deliver.clone());
            let late = Duration::from_millis(self.cluster.mesh.below(100));
            pyralog_runtime::spawn(async move {
                time::sleep(late).await;
                cluster.mesh.call_node(at, again).await
            })
            .detach();
        }
        let (cluster, from, taken) = (Rc::clone(&self.cluster), self.from, self.call(deliver));
        Box::pin(async move {
            let taken = taken.await;
            if is_last {
                cluster.isolated.set(Some(from));
            }
            taken
        })
    }

    fn commit(&self, epoch: Epoch, committed: Offset, low: Offset) -> Boxed<FollowResult<()>> {
        self.call(move |process| {
            let partition = process.partition();
            async move { follower::commit(&partition, epoch, committed, low).await }
        })
    }
}
