//! Appends to a partition with stripes: stores the batches in a stripe, and then appends references to them.
//!
//! Several appends wait for their stripes at once, and reach the partition in the order in which they arrived.

use std::rc::Rc;

use futures_util::future::join;
use pyralog_log::batch::{BatchHeader, BodyKind, Flags, Items};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset, PartitionId};
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{spawn, time};
use pyralog_wire::message::{Acks, Append, Appended};
use pyralog_wire::{ErrorCode, ErrorReply, ReplicationMode, Response, name};

use super::reference::{Reference, envelope, is_envelope};
use super::{Stripes, Striping};
use crate::limits::{APPEND_WAIT, STRIPE_BLOCK_BYTES, STRIPED_APPEND_BYTES_MIN};
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::request::append::{DeferredAppend, submit_batches, submit_to_partition};
use crate::service::local_requests::submit_request;
use crate::service::{PendingRequest, busy};
use crate::shard::Shard;

/// The batches of an append, committed in a stripe.
struct Stored {
    /// The epoch that this node led when it sent them.
    epoch: Epoch,
    stripe: PartitionId,
    appended: Appended,
}

/// Checks the batches that a client appends. A reference would give readers the batch of another append. A stripe accepts
/// only envelopes, because an open transaction, for example, would block its readers.
pub(crate) fn check_batches(owned: &OwnedPartition, payload: &[u8]) -> Result<(), ErrorReply> {
    let mut batches = Items::new(payload).batches().flatten();
    if owned.striping.is_some() && batches.any(|batch| Reference::decode(&batch).is_some()) {
        return Err(ErrorReply::new(ErrorCode::InvalidBatch, "the body is not an Arrow stream"));
    }
    if name::is_of_stripes(owned.name()) && !batches.all(|batch| is_envelope(batch.header())) {
        return Err(name::NameError::Internal.into());
    }
    Ok(())
}

/// Submits an append, like [`submit_to_partition`] for a partition without stripes.
pub(crate) fn submit(
    pending: PendingRequest,
    owned: &Rc<OwnedPartition>,
    striping: &Rc<Striping>,
    append: Append,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    if striping.staged.get() == 0 && payload.len() < STRIPED_APPEND_BYTES_MIN {
        return submit_to_partition(pending, owned, append, None, payload);
    }
    // The appends to the stripes need the same budget again, so the staged appends must leave room for them.
    let budget = &pending.shard().budgets.in_flight;
    if striping.staged.get() > 0 && budget.free() < budget.capacity_bytes() / 2 {
        return Err(DeferredAppend { pending, reason: "the partition waits for its copysets" });
    }
    if let Err(error) = check_batches(owned, payload) {
        pending.refuse(error);
        return Ok(());
    }
    striping.staged.update(|count| count + 1);
    let (owned, striping, payload) = (Rc::clone(owned), Rc::clone(striping), payload.to_vec());
    let staging = async move {
        let storing = store(pending.shard(), &owned, &striping, append.acks, &payload);
        let (_turn, stored) = join(striping.ordering.take(), storing).await;
        let references = stored.and_then(|it| striping.refer_to(&owned, &it, &payload));
        submit_when_possible(pending, &owned, append, references.as_deref().unwrap_or(&payload))
            .await;
        striping.staged.update(|count| count - 1);
    };
    spawn(staging).detach(); // The task owns the request.
    Ok(())
}

/// Commits the batches in a stripe. Returns `None` if the partition must store them itself. It then also reports any
/// problem with them.
async fn store(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    striping: &Striping,
    acks: Acks,
    payload: &[u8],
) -> Option<Stored> {
    let (epoch, envelopes) = (serving_epoch(owned)?, envelopes(payload)?);
    let turn = striping.storing.take().await;
    let stripes = Stripes::of(&shard.core, owned)?;
    let stripe = striping.choose(shard, owned, &stripes, payload.len())?;
    // Whatever the client has requested, a reference must not survive a failure that its batch does not survive.
    let acks = if acks == Acks::All { Acks::All } else { Acks::Quorum };
    let append =
        Append { log: stripes.log, partition: stripe, durability: Some(Durability::Synced), acks };
    let response = submit_request(shard, append.into(), envelopes).await;
    drop(turn);
    match response.await.map(|reply| reply.response) {
        Ok(Response::Append(appended)) => Some(Stored { epoch, stripe, appended }),
        outcome => {
            tracing::debug!(log = owned.name(), %stripe, error = ?outcome.err(), "cannot append to a stripe");
            striping.end_block(stripe);
            None
        }
    }
}

/// Returns the envelopes of the batches, unless one of them is invalid, too large for an envelope, or needs a check by the
/// partition.
fn envelopes(payload: &[u8]) -> Option<Vec<u8>> {
    let mut envelopes = Vec::new();
    for batch in Items::new(payload).batches().filter(|_| payload.len() >= STRIPED_APPEND_BYTES_MIN)
    {
        let is_plain =
            |it: &BatchHeader| it.flags == Flags::NONE && it.body_kind != BodyKind::Encrypted;
        let batch = batch.ok().filter(|it| is_plain(it.header()))?;
        let next = envelope(&batch.verify_unsealed().ok()?).ok()?;
        if envelopes.is_empty() {
            envelopes = next;
        } else {
            envelopes.extend(next);
        }
    }
    Some(envelopes).filter(|it| !it.is_empty())
}

async fn submit_when_possible(
    mut pending: PendingRequest,
    owned: &OwnedPartition,
    append: Append,
    batches: &[u8],
) {
    let shard = Rc::clone(pending.shard());
    let epoch = serving_epoch(owned);
    loop {
        if !shard.partitions.serves(owned) || serving_epoch(owned) != epoch {
            return pending.refuse(busy("the partition is changing its leader"));
        }
        let relief = shard.core.capacity_released();
        let Err(deferred) = submit_batches(pending, owned, append, None, batches) else { return };
        time::timeout(APPEND_WAIT, relief).await.ok(); // Retry after a timeout too.
        pending = deferred.pending;
    }
}

/// Returns the epoch in which this node leads the partition and serves its clients.
pub(super) fn serving_epoch(owned: &OwnedPartition) -> Option<Epoch> {
    owned.led_epoch().as_ref().filter(|it| it.is_serving()).map(LeaderEpoch::epoch)
}

impl Striping {
    /// Chooses the stripe for the next `bytes`. It changes after each block, and when one of its replicas fails.
    fn choose(
        &self,
        shard: &Shard,
        owned: &OwnedPartition,
        Stripes { log, partitions }: &Stripes,
        bytes: usize,
    ) -> Option<PartitionId> {
        let directory = shard.core.directory()?;
        let mode = ReplicationMode::of_log(shard.core.catalog.borrow().properties(owned.log()));
        let rank = |stripe: &u32| {
            let key = PartitionKey { log: *log, partition: PartitionId::new(*stripe) };
            let members = directory.members();
            let replicas = members.partition(key).map_or(&[][..], |place| &place.order);
            (
                // Only the nodes of a stripe's copyset know its leader.
                directory.leadership(key).is_none(),
                replicas.iter().filter(|node| directory.is_unreachable(**node)).count(),
                replicas.contains(&directory.local_node) == (mode == ReplicationMode::Coordinator),
            )
        };
        let (current, filled) = self.block.get();
        let first = current + u32::from(filled >= STRIPE_BLOCK_BYTES);
        let first = if partitions.contains(&first) { first } else { partitions.start };
        let stripe = (first..partitions.end).chain(partitions.start..first).min_by_key(rank)?;
        let continues = stripe == current && filled < STRIPE_BLOCK_BYTES;
        self.block.set((stripe, bytes + if continues { filled } else { 0 }));
        Some(PartitionId::new(stripe))
    }

    fn end_block(&self, stripe: PartitionId) {
        if self.block.get().0 == stripe.get() {
            self.block.set((stripe.get(), STRIPE_BLOCK_BYTES));
        }
    }

    /// Returns the references to stored batches, or `None` if they would be out of order.
    ///
    /// [Reclaiming](super::reclaim) relies on the references to a stripe having ascending offsets. Within an epoch, this
    /// method checks the order. A leader of a later epoch stores its batches after those of all earlier references.
    fn refer_to(&self, owned: &OwnedPartition, stored: &Stored, payload: &[u8]) -> Option<Vec<u8>> {
        let Stored { epoch, stripe, appended } = *stored;
        let mut ends = self.referenced.borrow_mut();
        let end = ends.entry(stripe).or_default();
        if serving_epoch(owned) != Some(epoch) || appended.base_offset < *end {
            return None;
        }
        *end = appended.next_offset;
        let mut references = Vec::new();
        for (offset, batch) in (appended.base_offset.get()..).zip(Items::new(payload).batches()) {
            references.extend(
                Reference::encode(&batch.ok()?, stripe, Offset::new(offset), appended.append_time)
                    .ok()?,
            );
        }
        Some(references)
    }
}
