//! The read workload, with fast and slow readers that read and tail partitions.

use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{ConsumerConfig, OnOutOfRange, ReadLevel, StartFrom};
use pyralog_log::ids::{PartitionId, Timestamp};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::time;

use super::{POLL_INTERVAL, Shared};
use crate::client::{ReadStep, Reader, SimClient};
use crate::scenario::below;

/// Reads partitions of a log with a series of readers, one at a time, until the task is dropped.
pub(super) async fn run(shared: Rc<Shared>, client: SimClient, log: usize, mut rng: Rng) {
    let plan = &shared.logs[log];
    loop {
        let partition = u32::try_from(rng.below(plan.config.partitions.into()));
        let partition = PartitionId::new(partition.expect("a partition"));
        let config = ConsumerConfig {
            from: start(&mut rng),
            bytes_max: 1 << (12 + rng.below(8)),
            wait: Duration::from_millis(rng.below(1_000)),
            on_out_of_range: OnOutOfRange::Earliest,
            ..ConsumerConfig::default()
        };
        match Reader::open(&client, &plan.name, partition, config).await {
            Ok(reader) if shared.keeps_everything(log) => {
                follow(reader.expect_contiguous(&client), &mut rng).await;
            }
            Ok(reader) => follow(reader, &mut rng).await,
            Err(_) => time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns a random start position for a reader.
fn start(rng: &mut Rng) -> StartFrom {
    match rng.below(6) {
        0 | 1 => StartFrom::Latest,
        // The time comes from the client's clock, which may be wrong.
        2 => StartFrom::Time(Timestamp::new(time::unix_us() - ago(rng))),
        _ => StartFrom::Earliest,
    }
}

/// Returns a random duration of up to two seconds, in microseconds.
fn ago(rng: &mut Rng) -> i64 {
    i64::try_from(rng.below(2_000_000)).expect("a few seconds")
}

/// Runs one reader for a random number of steps.
async fn follow(mut reader: Reader, rng: &mut Rng) {
    let slow = rng.below(4) == 0;
    for _ in 0..=rng.below(300) {
        match reader.next().await {
            ReadStep::Batch(_) if slow => {
                time::sleep(Duration::from_millis(rng.below(400))).await;
            }
            ReadStep::Batch(_) | ReadStep::Skipped(_) => {}
            ReadStep::End(_) => {
                time::sleep(POLL_INTERVAL).await;
                return;
            }
        }
    }
}

/// Requests the end offsets of partitions with linearizable, quorum and bounded reads, until the run finishes.
pub(super) async fn confirm(shared: Rc<Shared>, client: SimClient, mut rng: Rng) {
    while !shared.is_finishing() {
        time::sleep(Duration::from_millis(rng.below(100))).await;
        let plan = &shared.logs[below(&mut rng, shared.logs.len())];
        let partition = u32::try_from(rng.below(plan.config.partitions.into()));
        let partition = partition.expect("a partition");
        let client = match rng.below(4) {
            0 => client.with_quorum_reads(),
            1 => client.with_max_lag(Duration::from_millis(rng.below(300))),
            _ => client.with_read_level(ReadLevel::Linearizable),
        };
        // An error means that no leader can currently confirm its leadership with a quorum.
        client.find_offset(&plan.name, partition, StartFrom::Latest).await.ok();
    }
}
