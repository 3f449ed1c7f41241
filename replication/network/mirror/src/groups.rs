//! Copies the committed offsets of consumer groups, which native and Kafka clients store in the same internal log.
//!
//! A copied offset never exceeds the end of the mirror. After a forced promotion, a larger offset would skip the new
//! records. A header of the copy holds the original offset, and distinguishes the copy from a commit in this cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_client::{
    ClientError, ConsumerConfig, FetchedRecord, LogConfig, LogId, Offset, OnOutOfRange,
    PartitionId, StartFrom, Stop, Timestamp,
};
use pyralog_formats::batch::Record;
use pyralog_formats::limits::KEY_BYTES_MAX;
use pyralog_network_program::Failure;
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::positions::{METADATA, PositionKey, Subject, decode_position, encode_position};

use crate::setup::{Link, LogPair};
use crate::site::{At as _, Site, Snapshot, stored_state};
use crate::state::Role;

const ORIGINAL_HEADER: &str = "mirrored";

/// The header with the delivery state of a share group; see `docs/internals/formats.md`.
const SHARE_HEADER: &str = "share";

/// The maximum size of a header that is copied. The server's own headers are far smaller, and two of this size fit in a
/// record.
const HEADER_BYTES_MAX: usize = 30 << 10;

/// The time after which a read of the offsets log without progress fails. A consumer would retry forever.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The committed offset of a group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Commit {
    next: u64,
    time: Timestamp,
    metadata: Option<Vec<u8>>,
    share: Option<Vec<u8>>,
    /// The offset in the source, if this commit is a copy.
    original: Option<u64>,
}

/// A group whose offset in the old home was beyond the end of the mirror.
#[derive(Debug)]
pub(crate) struct ClampedOffset {
    pub(crate) group: String,
    pub(crate) partition: PartitionId,
    pub(crate) original: u64,
    pub(crate) next: u64,
}

/// The commits for one log by group and partition. `None` is a deleted offset.
type Commits = BTreeMap<(String, PartitionId), Option<Commit>>;

/// The content of a cluster's offsets log.
#[derive(Debug, Default)]
struct CommitTable {
    cluster: u64,
    position: Offset,
    logs: BTreeMap<LogId, Commits>,
}

/// The offsets logs of both clusters.
#[derive(Debug, Default)]
pub(crate) struct GroupCopier {
    source: CommitTable,
    local: CommitTable,
}

impl GroupCopier {
    /// Reads the new commits of both clusters.
    pub(crate) async fn refresh(&mut self, link: &Link) -> Result<(), Failure> {
        self.source.refresh(&link.source).await?;
        self.local.refresh(&link.local).await
    }

    /// Copies the offsets for one log, as of the last refresh.
    pub(crate) async fn copy(&self, local: &Site, pair: &LogPair) -> Result<(), Failure> {
        let ours = self.local.logs.get(&pair.local.description.id);
        let theirs = self.source.logs.get(&pair.source.description.id).into_iter().flatten();
        let changes = theirs.filter_map(|(key, theirs)| {
            let ours = ours.and_then(|it| it.get(key)?.as_ref());
            let wanted = theirs.as_ref().map(|it| it.clamped(pair.local.high(key.1).get()));
            should_replace(ours, wanted.as_ref()).then(|| (key.clone(), wanted))
        });
        let changes: Commits = changes.collect();
        if changes.is_empty() {
            return Ok(());
        }
        // The snapshot may be older than a promotion, after which the consumers of this cluster own the offsets.
        let properties = local.client.log_properties(pair.local.name()).await.at(local)?;
        if stored_state(&properties)?.is_some_and(|it| matches!(it.role, Role::Mirror(_))) {
            write(local, pair.local.description.id, &changes).await?;
        }
        Ok(())
    }
}

/// Limits the offsets of all groups to the end of a log. Returns the offsets that are now lower than the groups have
/// committed.
pub(crate) async fn clamp(local: &Site, log: &Snapshot) -> Result<Vec<ClampedOffset>, Failure> {
    let mut table = CommitTable::default();
    table.refresh(local).await?;
    let (mut changes, mut clamped) = (Commits::new(), Vec::new());
    for ((group, partition), commit) in table.logs.remove(&log.description.id).unwrap_or_default() {
        let Some(commit) = commit else { continue };
        let original = commit.original.unwrap_or(commit.next);
        // The copy may also be too low, if records have arrived since it was made.
        let wanted = Commit { next: original, ..commit.clone() }.clamped(log.high(partition).get());
        if wanted.next < original {
            clamped.push(ClampedOffset {
                group: group.clone(),
                partition,
                original,
                next: wanted.next,
            });
        }
        if wanted.next != commit.next {
            changes.insert((group, partition), Some(wanted));
        }
    }
    if !changes.is_empty() {
        write(local, log.description.id, &changes).await?;
    }
    Ok(clamped)
}

impl Commit {
    fn decode(record: &FetchedRecord<'_>) -> Option<Self> {
        let header = |name| {
            let (_, value) = record.headers.iter().find(|(key, _)| *key == name)?;
            value.filter(|it| it.len() <= HEADER_BYTES_MAX)
        };
        Some(Self {
            next: decode_position(record.value?)?.get(),
            time: record.create_time,
            metadata: header(METADATA).map(<[u8]>::to_vec),
            share: header(SHARE_HEADER).map(<[u8]>::to_vec),
            original: header(ORIGINAL_HEADER).and_then(decode_position).map(Offset::get),
        })
    }

    /// Returns the copy of this commit for a mirror that ends at `end`.
    fn clamped(&self, end: u64) -> Self {
        let next = self.next.min(end);
        // The state of a share group starts with a version and the first undelivered offset, like a committed offset.
        // Without the remainder, the group receives all records from `next` again.
        let share =
            self.share.as_ref().map(|state| match state.get(..9).and_then(decode_position) {
                Some(undelivered) if undelivered.get() <= end && next == self.next => state.clone(),
                _ => encode_position(next.into()).to_vec(),
            });
        Self { next, share, original: Some(self.next), ..self.clone() }
    }
}

/// Decides whether the copy `wanted` replaces the local commit. `None` means that there is no committed offset.
fn should_replace(local: Option<&Commit>, wanted: Option<&Commit>) -> bool {
    match (local, wanted) {
        (None, wanted) => wanted.is_some(),
        (Some(local), None) => local.original.is_some(),
        (Some(local), Some(wanted)) if local.original.is_none() => wanted.time > local.time,
        // Another process may have copied the same commit when the mirror was longer than in our snapshot.
        (Some(local), Some(wanted)) if local.time == wanted.time => {
            local != wanted && local.next <= wanted.next
        }
        (Some(_), Some(_)) => true,
    }
}

impl CommitTable {
    async fn refresh(&mut self, site: &Site) -> Result<(), Failure> {
        let config = ConsumerConfig {
            stop: Stop::AtEnd,
            on_out_of_range: OnOutOfRange::Earliest,
            ..ConsumerConfig::default()
        };
        let cluster = site.client.server().cluster;
        if self.cluster != cluster {
            *self = Self { cluster, ..Self::default() };
        }
        let config = ConsumerConfig { from: StartFrom::Offset(self.position), ..config };
        let mut consumer = match site.client.consumer(POSITIONS_LOG, config).await {
            Err(ClientError::UnknownLog { .. }) => return Ok(()),
            consumer => consumer.at(site)?,
        };
        loop {
            let timeout = || Err(ClientError::Timeout { operation: "Fetch", after: READ_TIMEOUT });
            let next = tokio::time::timeout(READ_TIMEOUT, consumer.next()).await;
            let Some(batch) = next.unwrap_or_else(|_| timeout()).at(site)? else { return Ok(()) };
            for record in batch.records() {
                if let Some(PositionKey { group, subject: Subject::Position(log, partition) }) =
                    record.key.filter(|it| it.len() <= KEY_BYTES_MAX).and_then(PositionKey::decode)
                {
                    let commits = self.logs.entry(log).or_default();
                    commits.insert((group, partition), Commit::decode(&record));
                }
            }
            self.position = batch.offsets().end;
        }
    }
}

async fn write(local: &Site, log: LogId, changes: &Commits) -> Result<(), Failure> {
    if let Err(ClientError::UnknownLog { .. }) = local.client.metadata(POSITIONS_LOG).await {
        // The server chooses the settings of this log.
        local.client.create_or_open_log(POSITIONS_LOG, LogConfig::default()).await.at(local)?;
    }
    // The records of a batch must have similar times.
    let mut changes: Vec<_> = changes.iter().map(|(key, commit)| (key, commit.as_ref())).collect();
    changes.sort_by_key(|(_, commit)| commit.map(|it| it.time));
    let encoded: Vec<_> = changes
        .iter()
        .map(|((group, partition), commit)| {
            let key =
                PositionKey { group: group.clone(), subject: Subject::Position(log, *partition) };
            let next = commit.map(|it| encode_position(it.next.into()));
            (
                key.encode(),
                next,
                commit.and_then(|it| it.original).map(|it| encode_position(it.into())),
            )
        })
        .collect();
    let headers: Vec<Vec<_>> = (changes.iter().zip(&encoded))
        .map(|((_, commit), (_, _, original))| {
            let headers = [
                (METADATA, commit.and_then(|it| it.metadata.as_deref())),
                (SHARE_HEADER, commit.and_then(|it| it.share.as_deref())),
                (ORIGINAL_HEADER, original.as_ref().map(<[u8; 9]>::as_slice)),
            ];
            headers.into_iter().filter(|(_, value)| value.is_some()).collect()
        })
        .collect();
    let records: Vec<_> = (changes.iter().zip(&encoded).zip(&headers))
        .map(|(((_, commit), (key, next, _)), headers)| Record {
            key: Some(key),
            value: next.as_ref().map(<[u8; 9]>::as_slice),
            create_time: commit.map_or_else(|| local.client.now(), |it| it.time),
            headers,
        })
        .collect();
    local.put(POSITIONS_LOG, &records).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(next: u64, time: i64) -> Commit {
        Commit { next, time: Timestamp::new(time), ..Commit::default() }
    }

    #[test]
    fn a_copy_follows_the_source_and_a_newer_local_commit_stays() {
        let copy = |next, time, end| Some(commit(next, time).clamped(end));
        let cases = [
            (None, copy(9, 1, 5), true),
            (copy(9, 1, 5), copy(9, 1, 5), false),
            (copy(9, 1, 5), copy(9, 1, 20), true),
            (copy(9, 1, 20), copy(9, 1, 5), false),
            (copy(9, 2, 20), copy(0, 1, 20), true),
            (copy(9, 1, 20), None, true),
            (Some(commit(3, 2)), copy(9, 2, 20), false),
            (Some(commit(3, 2)), copy(9, 3, 20), true),
            (Some(commit(3, 2)), None, false),
        ];
        for (local, wanted, expected) in cases {
            assert_eq!(
                should_replace(local.as_ref(), wanted.as_ref()),
                expected,
                "{local:?} {wanted:?}"
            );
        }
    }

    #[test]
    fn a_share_group_does_not_count_missing_records_as_delivered() {
        let state = [&encode_position(8.into())[..], &[1; 12]].concat();
        let source = Commit { share: Some(state.clone()), ..commit(3, 1) };
        assert_eq!(source.clamped(8).share, Some(state));
        assert_eq!(source.clamped(7).share, Some(encode_position(3.into()).to_vec()));
    }
}
