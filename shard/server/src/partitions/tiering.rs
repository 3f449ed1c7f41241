//! Keeps the tiered logs of a core in the object store: one task per core, a partition after the other.
//!
//! A task of its own, because a store that does not answer holds up whoever asks it, and retention and compaction do not
//! wait for that. Reading and sending share the pace of the background.

use std::rc::Rc;
use std::time::Duration;

use pyralog_log::tier::Tier;
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::{Class, spawn_into, time};

use crate::cluster;
use crate::limits::TIER_ROUNDS_MAX;
use crate::ownership::CATALOG_SHARD;
use crate::partitions::Owned;
use crate::shard::message::Question;
use crate::shard::{Phase, Shard};

/// How long to wait for replicas that have agreed on an object until this core hears of it: a few signs of life of the group's leader.
const AGREED_WITHIN: Duration = Duration::from_millis(500);

/// Starts the task, if the server has an object store. It ends when the core is quiet.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.tier.is_none() {
        return;
    }
    let (interval, shard) = (shard.config.housekeeping.interval, Rc::clone(shard));
    spawn_into(Class::Background, async move {
        while shard.phase() < Phase::Quiet {
            if !round(&shard).await {
                let quiet = shard.reached(Phase::Quiet);
                time::timeout(interval, quiet).await.ok(); // Err: the next round is due
            }
        }
    })
    .detach(); // ends when the core is quiet
}

/// Some steps for each partition. Whether there is more to do at once.
async fn round(shard: &Rc<Shard>) -> bool {
    let is_ready = || shard.tier.as_ref().is_some_and(Tier::is_ready);
    let mut has_more = false;
    for owned in shard.partitions.all() {
        let mut rounds = 0;
        while is_ready() && shard.phase() < Phase::Quiet {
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

async fn step(shard: &Shard, owned: &Owned) -> bool {
    let Ok(partition) = owned.partition() else { return false };
    match partition.tier(&shard.pace).await {
        // What was uploaded is named once the replicas have agreed on it, and then comes the next.
        Ok(has_more) => has_more || agree(shard, owned).await,
        Err(error) => {
            tracing::warn!(log = owned.name(), partition = %owned.number(), %error, "not tiered");
            false
        }
    }
}

/// Has the replicas of a partition agree on what is in the object store, if this node leads it and there is something new. Says whether
/// they have.
async fn agree(shard: &Shard, owned: &Owned) -> bool {
    let Ok(partition) = owned.partition() else { return false };
    let Some(wanted) = partition.objects_to_agree() else { return false };
    let (deadline, key) = (time::now() + AGREED_WITHIN, cluster::key_of(owned));
    let question = Question::AgreeOnObjects(key, wanted.clone());
    // None: it takes longer, or has to be asked again.
    drop(shard.ask(CATALOG_SHARD, question).await);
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

/// Has the replicas of a log that was tiered before it had any learn of its objects. They do not follow before.
pub(crate) async fn introduce_objects(shard: Rc<Shard>, key: PartitionKey) {
    let mut pause = AGREED_WITHIN;
    while shard.phase() < Phase::Quiet
        && let Some(owned) = shard.partitions.get(key.log, key.partition)
        && owned.partition().is_ok_and(|partition| partition.objects_to_agree().is_some())
        && !agree(&shard, &owned).await
    {
        time::sleep(pause).await;
        pause = (2 * pause).min(shard.config.housekeeping.interval);
    }
}
