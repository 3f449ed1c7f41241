//! Detects a mirror of a compacted log that has missed deletions.
//!
//! Compaction removes a tombstone after the tombstone retention. A mirror that has copied a value, but reaches its tombstone
//! too late, keeps the key forever. That cannot happen between two moments at which the mirror is up to date, if they are
//! closer than the retention. After a longer interval, the keys of both logs are compared.

use std::time::Duration;

use pyralog_client::LogConfig;
use pyralog_network_program::Failure;

use crate::comparison::deleted_keys;
use crate::progress::SharedProgress;
use crate::setup::{Link, rejoin_hint};
use crate::site::Snapshot;

/// Returns the interval at which a mirror must be checked, so that a comparison is needed only after an outage.
pub(crate) const fn check_interval(source: LogConfig) -> Duration {
    Duration::from_millis(source.compaction.tombstone_ms / 8)
}

/// Updates `deleted_keys` and `complete_us` in the progress of a mirror. The mirror must have reached the end offsets of
/// `source`, which were read after the time `read_us`.
pub(crate) async fn check(
    link: &Link,
    source: &Snapshot,
    read_us: i64,
    progress: &SharedProgress,
) -> Result<(), Failure> {
    let compaction = source.description.config.compaction;
    if !compaction.is_on {
        return Ok(());
    }
    // Half of the retention is a margin for records that commit late, and for clock adjustments.
    let safe_us = compaction.tombstone_ms.saturating_mul(1000 / 2);
    let now_us = link.local.client.now().get();
    let is_safe = progress.borrow().complete_us.is_some_and(|it| now_us.abs_diff(it) < safe_us);
    let count = if is_safe { 0 } else { count(link, source).await? };
    progress.send_modify(|it| {
        (it.deleted_keys, it.complete_us) = (count, (count == 0).then_some(read_us));
    });
    Ok(())
}

/// Counts the keys that the mirror has, although the source has deleted them.
pub(crate) async fn count(link: &Link, source: &Snapshot) -> Result<u64, Failure> {
    let mut total = 0;
    for partition in source.partitions().filter(|_| source.description.config.compaction.is_on) {
        let compare =
            || Box::pin(deleted_keys(&link.local, &link.source, source.name(), partition));
        // The mirror may compact a value and its tombstone during a comparison, so a second one must agree.
        if compare().await? > 0 {
            total += compare().await?;
        }
    }
    Ok(total)
}

/// Returns the problem of a mirror that has `count` deleted keys.
pub(crate) fn problem(log: &str, count: u64) -> Option<Failure> {
    let text = format!("the mirror has missed the deletion of {count} keys");
    (count > 0).then(|| Failure::failed(text).hint(rejoin_hint(log)))
}
