//! Uploads the tiered logs of a core to the object store. One task per core processes one partition at a time.
//!
//! Tiering has its own task, because an unresponsive object store stalls its caller, and such a stall must not delay
//! retention and compaction. Tiering reads and uploads count against the shared background rate limit.

use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::Timestamp;
use pyralog_log::partition_file::ObjectListProposal;
use pyralog_log::tier::Tier;
use pyralog_replication::ids::PartitionKey;
use pyralog_replication::multiraft::Proposal;
use pyralog_runtime::{Class, spawn_into, time};

use crate::compression;
use crate::limits::TIER_ROUNDS_MAX;
use crate::partitions::{OwnedPartition, Partitions};
use crate::shard::Phase;

/// The time to wait for this core to learn that the replicas have agreed on an object. It covers a few repetitions of
/// a lost Raft message.
const AGREEMENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the tiering task, if the server has an object store. The task ends when the core is quiesced.
pub(crate) fn start(partitions: &Rc<Partitions>) {
    if partitions.tier.is_none() {
        return;
    }
    let interval = partitions.core.config.housekeeping.interval;
    let partitions = Rc::clone(partitions);
    spawn_into(Class::Background, async move {
        while partitions.core.phase() < Phase::Quiesced {
            if !round(&partitions).await {
                let quiet = partitions.core.lifecycle.reached(Phase::Quiesced);
                time::timeout(interval, quiet).await.ok(); // On timeout, the next round is due.
            }
        }
    })
    .detach(); // Ends when the core is quiesced.
}

/// Runs a bounded number of tiering steps for each partition. Returns whether more work is ready immediately.
async fn round(partitions: &Rc<Partitions>) -> bool {
    let is_ready = || partitions.tier.as_ref().is_some_and(Tier::is_ready);
    let mut has_more = false;
    for owned in partitions.all() {
        let mut rounds = 0;
        while is_ready() && partitions.core.phase() < Phase::Quiesced {
            match step(partitions, &owned).await {
                false => break,
                true if rounds == TIER_ROUNDS_MAX => {
                    has_more = true;
                    break;
                }
                true => rounds += 1,
            }
        }
    }
    has_more
}

async fn step(partitions: &Partitions, owned: &OwnedPartition) -> bool {
    let Ok(partition) = owned.partition() else { return false };
    // Only an erasure rewrites an object, so a segment is compressed without delay before it is uploaded.
    if owned.config().is_tiered && compression::compressible(&partitions.core, owned).is_some() {
        compression::compress_segment(partitions, owned, &partition, Timestamp::MAX).await;
    }
    match partition.tier(&partitions.limiter).await {
        // An uploaded object enters the manifest once the replicas have agreed on it. Only then does the next upload
        // start.
        Ok(has_more) => has_more || propose_objects(partitions, owned).await,
        Err(error) => {
            tracing::warn!(log = owned.name(), partition = %owned.number(), %error, "tiering failed");
            false
        }
    }
}

/// If this node leads the partition and has new objects for it, proposes them to the partition's replicas. Returns
/// whether the replicas agreed.
pub(super) async fn propose_objects(partitions: &Partitions, owned: &OwnedPartition) -> bool {
    let Ok(partition) = owned.partition() else { return false };
    let Some(wanted) = partition.objects_to_agree() else { return false };
    let deadline = time::now() + AGREEMENT_TIMEOUT;
    let ObjectListProposal { epoch, low, objects } = wanted.clone();
    // The proposal may be lost, so the caller repeats it until the list has changed.
    partitions
        .core
        .member()
        .propose(owned.key(), Proposal::SetObjects { epoch, low, objects })
        .ok();
    loop {
        let stepped = partition.stepped();
        if partition.objects_to_agree().as_ref() != Some(&wanted) {
            return true;
        }
        if time::timeout_at(deadline, stepped).await.is_err() {
            return false;
        }
    }
}

/// Proposes the existing objects of a log that was tiered before it was replicated. The new replicas do not follow the
/// leader until they have the list of these objects.
pub(crate) async fn introduce_objects(partitions: Rc<Partitions>, key: PartitionKey) {
    let mut pause = AGREEMENT_TIMEOUT;
    while partitions.core.phase() < Phase::Quiesced
        && let Some(owned) = partitions.get(key.log, key.partition)
        && owned.partition().is_ok_and(|partition| partition.objects_to_agree().is_some())
        && !propose_objects(&partitions, &owned).await
    {
        time::sleep(pause).await;
        pause = (2 * pause).min(partitions.core.config.housekeeping.interval);
    }
}

impl Partitions {
    /// Applies a partition's committed list of objects. `is_first` means that the core has not seen it have objects before.
    pub(crate) fn objects_changed(&self, key: PartitionKey, is_first: bool) {
        let Some(owned) = self.get(key.log, key.partition) else { return };
        if is_first && self.tier.is_none() {
            tracing::error!(log = owned.name(), partition = %key.partition,
                "the partition has records in an object store that is not configured on this \
                 node, so the node leads it only if no other node can: start it with the same \
                 tier.url as the other nodes");
        }
        self.pass_objects_to_partition(&owned);
    }

    /// Passes the committed list of objects to a partition, if the list is known.
    pub(super) fn pass_objects_to_partition(&self, owned: &OwnedPartition) {
        let agreed = self.core.directory().and_then(|it| it.objects(owned.key()));
        if let (Some(agreed), Ok(partition)) = (agreed, owned.partition()) {
            partition.apply_agreed_objects(&agreed);
        }
    }
}
