//! Detects a mirror of a compacted log that has missed deletions.
//!
//! Compaction removes a tombstone after the tombstone retention. A mirror that has copied a value, but reaches its tombstone
//! too late, keeps the key forever. That cannot happen between two moments at which the mirror is up to date, if they are
//! closer than the retention. After a longer interval, the keys of both logs are compared.

use std::time::Duration;

use pyralog_client::{LogDescription, Offset};
use pyralog_network_program::Failure;

use crate::comparison::deleted_keys;
use crate::progress::{Progress, SharedProgress};
use crate::setup::{Link, rejoin_hint};
use crate::site::Snapshot;

/// The longest tombstone retention that a check relies on. The retention may have been shorter between two checks.
const RETENTION_MS_MAX: u64 = 3_600_000;

/// Returns the interval at which a mirror must be checked, so that a comparison is needed only after an outage.
pub(crate) fn check_interval(source: &Snapshot) -> Duration {
    Duration::from_millis(retention_ms(source) / 8)
}

fn retention_ms(source: &Snapshot) -> u64 {
    source.description.config.compaction.tombstone_ms.min(RETENTION_MS_MAX)
}

/// Updates `deleted_keys` and `safe_period_us` in the progress of a mirror. The mirror must have reached the end offsets
/// of `source`, which were read after the time `read_us`.
pub(crate) async fn check(
    link: &Link,
    source: &Snapshot,
    read_us: i64,
    progress: &SharedProgress,
) -> Result<(), Failure> {
    let Progress { safe_period_us, deleted_keys, .. } = *progress.borrow();
    let LogDescription { config, partitions, .. } = &source.description;
    let was_compacted = safe_period_us.is_some()
        || deleted_keys > 0
        || partitions.iter().any(|it| it.compaction.clean > Offset::ZERO);
    if !config.compaction.is_on && !was_compacted {
        return Ok(());
    }
    // Half of the retention is a margin for records that commit late, and for clock adjustments.
    let margin_us = (retention_ms(source) * 1000 / 2).cast_signed();
    let count = match safe_period_us {
        Some((checked_us, until_us))
            if link.local.client.now().get() < until_us.min(checked_us + margin_us) =>
        {
            0
        }
        _ => count(link, source).await?,
    };
    progress.send_modify(|it| {
        it.deleted_keys = count;
        it.safe_period_us = (count == 0).then_some((read_us, read_us + margin_us));
    });
    Ok(())
}

/// Counts the keys that the mirror has, although the source has deleted them.
pub(crate) async fn count(link: &Link, source: &Snapshot) -> Result<u64, Failure> {
    let mut total = 0;
    for partition in source.partitions() {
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
