//! Uploads the tiered logs of a core to the object store. One task per core processes one partition at a time.
//!
//! Tiering has its own task, because an unresponsive object store stalls its caller, and such a stall must not delay
//! retention and compaction. Tiering reads and uploads count against the shared background rate limit.

use std::rc::Rc;
use std::time::Duration;

use pyralog_log::tier::Tier;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{Class, spawn_into, time};

use crate::cluster;
use crate::limits::TIER_ROUNDS_MAX;
use crate::partitions::OwnedPartition;
use crate::shard::{Phase, Shard};

/// The time to wait for this core to learn that the replicas have agreed on an object. It covers a few repetitions of
/// a lost Raft message.
const AGREEMENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the tiering task, if the server has an object store. The task ends when the core is quiesced.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.tier.is_none() {
        return;
    }
    let (interval, shard) = (shard.config.housekeeping.interval, Rc::clone(shard));
    spawn_into(Class::Background, async move {
        while shard.phase() < Phase::Quiesced {
            if !round(&shard).await {
                let quiet = shard.reached(Phase::Quiesced);
                time::timeout(interval, quiet).await.ok(); // On timeout, the next round is due.
            }
        }
    })
    .detach(); // Ends when the core is quiesced.
}

/// Runs a bounded number of tiering steps for each partition. Returns whether more work is ready immediately.
async fn round(shard: &Rc<Shard>) -> bool {
    let is_ready = || shard.tier.as_ref().is_some_and(Tier::is_ready);
    let mut has_more = false;
    for owned in shard.partitions.all() {
        let mut rounds = 0;
        while is_ready() && shard.phase() < Phase::Quiesced {
            match step(shard, &owned).await {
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

async fn step(shard: &Shard, owned: &OwnedPartition) -> bool {
    let Ok(partition) = owned.partition() else { return false };
    match partition.tier(&shard.limiter).await {
        // An uploaded object enters the manifest once the replicas have agreed on it. Only then does the next upload
        // start.
        Ok(has_more) => has_more || propose_objects(shard, owned).await,
        Err(error) => {
            tracing::warn!(log = owned.name(), partition = %owned.number(), %error, "tiering failed");
            false
        }
    }
}

/// If this node leads the partition and has new objects for it, proposes them to the partition's replicas. Returns
/// whether the replicas agreed.
async fn propose_objects(shard: &Shard, owned: &OwnedPartition) -> bool {
    let Ok(partition) = owned.partition() else { return false };
    let Some(wanted) = partition.objects_to_agree() else { return false };
    let (deadline, key) = (time::now() + AGREEMENT_TIMEOUT, cluster::key_of(owned));
    shard.propose_objects(key, wanted.clone());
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
pub(crate) async fn introduce_objects(shard: Rc<Shard>, key: PartitionKey) {
    let mut pause = AGREEMENT_TIMEOUT;
    while shard.phase() < Phase::Quiesced
        && let Some(owned) = shard.partitions.get(key.log, key.partition)
        && owned.partition().is_ok_and(|partition| partition.objects_to_agree().is_some())
        && !propose_objects(&shard, &owned).await
    {
        time::sleep(pause).await;
        pause = (2 * pause).min(shard.config.housekeeping.interval);
    }
}
