//! Gives restored logs their former number of replicas once the restored server has grown into a cluster.
//!
//! A restore writes each log's replica count to a file in the data directory. The counts need no consensus, because
//! this node has the only copy of those logs until it applies the counts. To apply a count, the node sends the same
//! request that an operator would send.

use std::fmt::Write as _;
use std::path::Path;
use std::rc::Rc;

use futures_util::future::select;
use pyralog_catalog::limits::LOGS_MAX;
use pyralog_log::ids::LogId;
use pyralog_runtime::{file, time};
use pyralog_wire::message::SetReplicas;

use super::Controller;
use crate::limits::LEADER_WAIT;

/// The name of the file in the data directory. Each line has the four numbers of a [`ReplicaCount`].
pub const FILE: &str = "restored-replicas";

/// The maximum length of a line of the file, in bytes.
const LINE_BYTES_MAX: usize = 64;

/// If a log's target is at least this many replicas, the log stays at one replica until the cluster has this many
/// nodes. With only two replicas, writes would stop when either one fails.
const FIRST_STEP: u32 = 3;

/// The target number of replicas of a restored log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCount {
    /// The restored log.
    pub log: LogId,
    /// The number of replicas that the log had.
    pub replicas: u32,
    /// The write quorum that the log had.
    pub quorum: u32,
    /// The replica count that has been applied so far. If the log's actual count differs, an operator has changed it,
    /// and the log is left alone.
    pub applied: u32,
}

/// Returns the contents of the file.
#[must_use]
pub fn encode(counts: &[ReplicaCount]) -> Vec<u8> {
    let mut text = String::new();
    for ReplicaCount { log, replicas, quorum, applied } in counts {
        writeln!(text, "{log} {replicas} {quorum} {applied}")
            .expect("writing to a String cannot fail");
    }
    text.into_bytes()
}

fn decode(bytes: &[u8]) -> Option<Vec<ReplicaCount>> {
    let count = |line: &str| {
        let mut words = line.split(' ');
        let log = LogId::new(words.next()?.parse().ok()?);
        let mut number = || words.next()?.parse().ok();
        Some(ReplicaCount { log, replicas: number()?, quorum: number()?, applied: number()? })
    };
    str::from_utf8(bytes).ok()?.lines().map(count).collect()
}

/// Returns the replica counts that are not applied yet.
///
/// # Errors
/// Fails if the file cannot be read or is corrupt.
pub async fn pending(data: &Path) -> Result<Vec<ReplicaCount>, String> {
    let path = data.join(FILE);
    if !file::exists(&path).await.map_err(|error| error.to_string())? {
        return Ok(Vec::new());
    }
    let bytes = file::read_small(&path, LOGS_MAX * LINE_BYTES_MAX).await;
    decode(&bytes.map_err(|error| error.to_string())?).ok_or_else(|| {
        format!("{} is corrupt: remove it, and use `pyralog log alter --replicas`", path.display())
    })
}

impl Controller {
    /// Applies the replica counts of a restore as nodes join. Ends when all are applied.
    pub(super) async fn replicate_restored_logs(self: Rc<Self>) {
        let path = self.core.settings.data.join(FILE);
        let mut counts = pending(&self.core.settings.data).await.unwrap_or_else(|problem| {
            tracing::error!("the restored logs will stay at one replica: {problem}");
            Vec::new()
        });
        while !counts.is_empty() {
            let changed = select(self.changed.listen(), self.links.health_changed());
            let mut left = Vec::new();
            for count in &counts {
                left.extend(self.add_replicas(*count).await);
            }
            if left != counts {
                let saved = if left.is_empty() {
                    file::remove_file(&path).await
                } else {
                    file::write_small_atomic(&path, encode(&left)).await
                };
                if let Err(error) = saved {
                    tracing::warn!(%error, "cannot save the progress of adding replicas to restored logs");
                }
            }
            counts = left;
            time::timeout(LEADER_WAIT, changed).await.ok(); // On timeout, retry the failed requests.
        }
    }

    /// Raises a log's replica count toward its target, as far as the number of nodes allows. Returns the updated
    /// `ReplicaCount` if more replicas remain to be added.
    async fn add_replicas(&self, count: ReplicaCount) -> Option<ReplicaCount> {
        let nodes = self.directory().members().by_slot().len();
        let replicas = count.replicas.min(u32::try_from(nodes).unwrap_or(u32::MAX));
        if replicas < count.replicas.min(FIRST_STEP) || replicas <= count.applied {
            return Some(count);
        }
        let name = self.core.catalog.borrow().get(count.log)?.name.clone();
        // Leave the log alone if an operator has changed its replica count. A count of `replicas` is not such a change:
        // it may come from an earlier request whose response was lost.
        if ![count.applied, replicas].contains(&self.directory().replication(count.log).0) {
            return None;
        }
        let quorum = if replicas == count.replicas { count.quorum } else { 0 };
        let set = SetReplicas { name: name.clone(), replicas, quorum };
        if let Err(error) = self.server.submit(set.into()).await {
            tracing::warn!(log = name, %error, "cannot add the replicas of a restored log yet");
            return Some(count);
        }
        tracing::info!(log = name, replicas, "adding replicas to a restored log");
        (replicas < count.replicas).then_some(ReplicaCount { applied: replicas, ..count })
    }
}
