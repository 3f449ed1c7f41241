//! Discovers partitions that are added to a log while it is being read.
//!
//! The server does not announce new partitions, so a consumer of all partitions polls for them. It reads a new
//! partition from its first record, regardless of the configured start position, because all of its records are new.

use std::time::Duration;

use pyralog_formats::ids::PartitionId;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::config::{ConsumerConfig, StartFrom, Stop};
use crate::consumer::PartitionStart;
use crate::fetch::{self, FetchEvent, FetchReport};
use crate::requests::RoutedLog;
use crate::verify::Verification;

/// The interval at which a client polls for new partitions. Each poll is one small request. Reading a new partition
/// starts up to this much later, which is acceptable.
pub(crate) const ROUTE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until the log has more partitions, and returns its new route. Returns `None` if the receiver of `listener` is
/// dropped or the log was replaced.
pub(crate) async fn next<T>(
    client: &Client,
    log: &RoutedLog,
    listener: &mpsc::Sender<T>,
) -> Option<RoutedLog> {
    while client.host().within(ROUTE_POLL_INTERVAL, listener.closed()).await.is_none() {
        let Ok(grown) = client.route(log.name()).await else { continue };
        if grown.identity() != log.identity() {
            return None; // The log was replaced. The next fetch or append also detects the replacement and reports it.
        }
        if grown.partitions() > log.partitions() {
            return Some(grown);
        }
    }
    None
}

/// Spawns a task that starts reading partitions as they are added to the log. Does nothing unless the consumer reads
/// all partitions with `Stop::Never`.
pub(crate) fn follow(
    client: &Client,
    log: &RoutedLog,
    config: &ConsumerConfig,
    verification: Option<Verification>,
    reports: mpsc::Sender<FetchReport>,
) {
    if !config.partitions.is_empty() || config.stop != Stop::Never {
        return;
    }
    let config = config.clone();
    let (reading, mut log) = (client.clone(), log.clone());
    client.host().spawn(Box::pin(async move {
        while let Some(grown) = next(&reading, &log, &reports).await {
            for partition in (log.partitions()..grown.partitions()).map(PartitionId::new) {
                let proving = verification
                    .as_ref()
                    .map(|verification| verification.partition(&reading, &grown, partition));
                // Reserve room in the report queue before starting the fetch task, so that the consumer learns of the
                // partition before that task reports anything.
                let Ok(place) = reports.reserve().await else { return };
                let what = match proving.transpose() {
                    Ok(proving) => {
                        let start =
                            PartitionStart { partition, from: StartFrom::Earliest, proving };
                        let reports = reports.clone();
                        FetchEvent::PartitionAdded(fetch::start(
                            &reading, &grown, &config, start, reports,
                        ))
                    }
                    Err(error) => FetchEvent::Failed(error),
                };
                place.send(FetchReport { partition, generation: 0, what });
            }
            log = grown;
        }
    }));
}
