//! The operations of the transaction coordinator that involve other coordinators.
//!
//! A transaction's pending offsets are stored with the transaction, and the members of their group are known only to
//! the group's coordinator. Exactly-once processing needs one order between a pending commit and a rebalance. The
//! transaction coordinator therefore first reports the offsets as pending, and only then checks the member. A new
//! member asks all transaction coordinators for pending offsets before it reads the committed ones. Either the check
//! rejects the old member, or the new member sees the pending offsets and waits.

use std::rc::{Rc, Weak};

use futures_util::future::LocalBoxFuture;
use futures_util::future::join_all;
use pyralog_wire::ErrorReply;
use pyralog_wire::fields::Field;
use pyralog_wire::message::AskCoordinator;

use super::{PendingOffset, TransactionPartition, Transactions};
use crate::membership::MemberRef;
use crate::peers::{CheckMember, FindPending, PeerRequest, Verdict, decode, encode};
use crate::{CoordinatorError, PartitionKey};

/// A callback for [`Groups::may_commit`](crate::membership::Groups::may_commit) on the groups of the same home.
pub type MayCommit<'a> = &'a dyn Fn(&MemberRef, &[PartitionKey]) -> Result<(), CoordinatorError>;

/// Offsets that are about to be added to the transaction of an id. They count as pending until this value is dropped.
#[derive(Debug)]
pub struct AnnouncedOffsets {
    id: String,
    offsets: Vec<PendingOffset>,
}

impl Transactions {
    /// Executes a request from another coordinator, and returns the encoded response.
    pub fn answer_peer<'a>(
        &'a self,
        request: &'a PeerRequest,
        may_commit: MayCommit<'a>,
    ) -> LocalBoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            match request {
                PeerRequest::Retire => encode(&false), // A retired home runs no transaction coordinator.
                PeerRequest::CheckMember(it) => {
                    let CheckMember { group, id, instance, epoch, partitions } = it.clone();
                    let partitions: Vec<_> = partitions.iter().map(|it| it.0).collect();
                    encode(&Verdict(may_commit(
                        &MemberRef { group, id, instance, epoch },
                        &partitions,
                    )))
                }
                PeerRequest::FindPending(it) => encode(&self.has_pending_here(it).await),
                PeerRequest::CheckHanging(it) => {
                    encode(&Verdict(self.check_hanging_here(it).await))
                }
                PeerRequest::WatchLogs(it) => encode(&self.watch_logs(it).await),
            }
        })
    }

    /// Asks the coordinator of a member's group whether the member may commit offsets for `partitions`.
    ///
    /// # Errors
    /// Fails with the group's rejection, or if its coordinator is unavailable.
    pub async fn check_member(
        &self,
        member: &MemberRef,
        partitions: &[PartitionKey],
        may_commit: MayCommit<'_>,
    ) -> Result<(), CoordinatorError> {
        if self.home.serves(&member.group) {
            return may_commit(member, partitions);
        }
        let MemberRef { group, id, instance, epoch } = member.clone();
        let home = self.home.placement.home_of(&group);
        let partitions = partitions.iter().copied().map(TransactionPartition).collect();
        let check = CheckMember { group, id, instance, epoch, partitions };
        let verdict = self.host.ask_peer::<Verdict>(home, &PeerRequest::CheckMember(check)).await;
        verdict.map_or(Err(CoordinatorError::Loading), |it| it.0)
    }

    /// Reports offsets as pending for as long as the result is alive.
    #[must_use]
    pub fn announce(&self, id: &str, offsets: &[PendingOffset]) -> Rc<AnnouncedOffsets> {
        let announced = Rc::new(AnnouncedOffsets { id: id.to_owned(), offsets: offsets.to_vec() });
        let mut all = self.announced.borrow_mut();
        all.retain(|it| it.strong_count() > 0);
        all.push(Rc::downgrade(&announced));
        announced
    }

    /// Returns whether any of the groups may have offset commits pending in a transaction of any coordinator. If so, a
    /// member that started at the committed offsets would reread records that the transaction has processed.
    pub async fn has_pending_offsets(&self, groups: Vec<String>) -> bool {
        self.has_pending(FindPending { groups, ..Default::default() }).await
    }

    pub(super) async fn has_pending(&self, filter: FindPending) -> bool {
        let found = self.ask_all(&PeerRequest::FindPending(filter)).await;
        found.map_or(true, |found| found.contains(&true))
    }

    async fn has_pending_here(&self, filter: &FindPending) -> bool {
        let Ok(all) = self.states().await else { return true };
        let is_wanted = |it: &PendingOffset| {
            filter.groups.contains(&it.group)
                && (filter.log == -1 || filter.log == it.partition.0.0.get().cast_signed())
        };
        let has_match = |id: &str, offsets: &[PendingOffset]| {
            id != filter.except && offsets.iter().any(is_wanted)
        };
        let announced = self.announced.borrow();
        all.iter().any(|(id, it)| has_match(id, &it.offsets))
            || announced.iter().filter_map(Weak::upgrade).any(|it| has_match(&it.id, &it.offsets))
    }

    /// Sends a request about transactions to every coordinator, and returns the responses in the order of their homes.
    pub(super) async fn ask_all<T: Field>(
        &self,
        request: &PeerRequest,
    ) -> Result<Vec<T>, ErrorReply> {
        let ask = async |home: AskCoordinator| {
            if home != self.home.partition {
                return self.host.ask_peer(home, request).await;
            }
            let no_groups = |_: &_, _: &[_]| Err(CoordinatorError::Internal);
            decode(self.answer_peer(request, &no_groups).await.into())
        };
        // Do not stop at the first error. That would drop this coordinator's own part, which may be loading its state.
        join_all(self.home.placement.homes().map(ask)).await.into_iter().collect()
    }
}
