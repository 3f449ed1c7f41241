//! The proof workload, which verifies that each signed checkpoint of a log extends the earlier ones, and requests
//! inclusion proofs for records.

use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::PartitionId;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::time;

use super::Shared;
use crate::client::{SimClient, TrustedCheckpoints};

/// Requests checkpoints and proofs for the partitions of a log, until the task is dropped.
pub(super) async fn run(shared: Rc<Shared>, client: SimClient, log: usize, mut rng: Rng) {
    let (plan, mut believed) = (&shared.logs[log], TrustedCheckpoints::default());
    loop {
        time::sleep(Duration::from_millis(rng.below(300))).await;
        let partition = u32::try_from(rng.below(plan.config.partitions.into()));
        let partition = PartitionId::new(partition.expect("a partition"));
        // On error no checkpoint was received, and the trusted checkpoint stays unchanged.
        client.follow_checkpoints(&plan.name, partition, &mut believed).await.ok();
        // If the newest checkpoint was not received, the proofs refer to an older one.
        for _ in 0..rng.below(3) {
            let pick = |end| rng.below(end);
            client.prove_record(&plan.name, partition, &believed, pick).await.ok();
        }
    }
}
