//! Consumer groups, in which each consumer resumes where the previous consumer of the group stopped.
//!
//! The server stores the committed offsets in an internal log, whose format is defined in [`pyralog_wire::positions`].
//! These groups need only three server features: append, lookup by key and compaction.
//!
//! Only one consumer at a time reads a log for a group. A joining consumer first registers its name in the offsets log
//! and then reads the committed offsets. Before each commit, it checks that it is still the registered consumer. After
//! a second consumer has joined, the first consumer's next commit therefore fails with [`ClientError::GroupTaken`]. If
//! the first consumer had just passed the check, its commit can still arrive after the second consumer has read the
//! offsets. Some records are then read twice, but none is skipped. A commit also fails once the group has members whose
//! partitions the server assigns, because they read the same records.

mod rewind;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_wire::message::{AskCoordinator, Reply};
use pyralog_wire::name::{self, POSITIONS_LOG};
use pyralog_wire::positions::{PositionKey, Reader, Subject, decode_position, encode_position};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig};

use crate::client::Client;
use crate::config::{ConsumerConfig, ProducerConfig, StartFrom, Stop};
use crate::consumer::Consumer;
use crate::directory::Target;
use crate::error::ClientError;
use crate::exchange::ReceivedReply;
use crate::key_reader::KeyReader;
use crate::producer::Producer;
use crate::record::Record;
use crate::requests::{RoutedLog, answer};

/// The only partition of the offsets log.
const POSITIONS: PartitionId = PartitionId::ZERO;

/// The progress of a consumer group in one log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupProgress {
    /// The name of the consumer group.
    pub group: String,
    /// The name of the log.
    pub log: String,
    /// The id of the log when the group last read it. If the log with this name now has another id, the group has not
    /// read the current log.
    pub log_id: LogId,
    /// The name of the consumer that has joined and not left, if any. After a crash, that consumer may no longer be
    /// running.
    pub reader: Option<String>,
    /// The time at which a consumer last joined or left.
    pub changed: Timestamp,
    /// The committed offsets, ordered by partition. Partitions that were never read may be missing.
    pub positions: Vec<CommittedPosition>,
}

/// The committed offset of a consumer group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedPosition {
    /// The partition id.
    pub partition: PartitionId,
    /// The offset of the next record to read.
    pub next: Offset,
    /// The time of the commit.
    pub committed: Timestamp,
}

/// The newest record for each key in the offsets log, with its commit time.
type PositionRecords = BTreeMap<PositionKey, (Timestamp, Vec<u8>)>;

impl Client {
    /// Joins a consumer group as the group's only reader of a log. If the previous consumer is still running, its next
    /// commit fails. The first consumer to join a group creates the group. Group names follow the same rules as log
    /// names.
    ///
    /// ```no_run
    /// use pyralog_client::{Client, ClientConfig, ClientError, ConsumerConfig};
    ///
    /// async fn print_once(server: &str) -> Result<(), ClientError> {
    ///     let client = Client::connect([server], ClientConfig::default()).await?;
    ///     let mut group = client.join_group("printer", "events").await?;
    ///     // Where the last run has stopped; the first time at the oldest record.
    ///     let mut consumer = group.consumer(ConsumerConfig::default()).await?;
    ///     while let Some(batch) = consumer.next().await? {
    ///         for record in batch.records() {
    ///             println!("{:?}", record.value);
    ///         }
    ///         // Everything that `next` has returned is done with. After a crash, what is not committed comes again.
    ///         group.commit(consumer.positions()).await?;
    ///     }
    ///     group.leave().await
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn join_group(&self, group: &str, log: &str) -> Result<GroupMember, ClientError> {
        self.join_group_for(group, log, &[]).await
    }

    /// Works like [`Client::join_group`], for a group that reads only these partitions. Each committed offset costs a request, and
    /// [`GroupMember::positions`] then omits the others. An empty list means all partitions.
    ///
    /// # Errors
    /// Fails like [`Client::join_group`].
    pub async fn join_group_for(
        &self,
        group: &str,
        log: &str,
        partitions: &[PartitionId],
    ) -> Result<GroupMember, ClientError> {
        name::check(group).map_err(|error| ClientError::config("group", error.to_string()))?;
        let read = self.route(log).await?;
        let mut keys = self.position_keys().await?;
        let producer = self.position_producer().await?;
        let subject = Subject::Reader(log.to_owned());
        let before = latest(&mut keys, group, subject, Reader::decode).await?;
        let reader = Reader {
            log: read.route.id,
            member: self.host().entropy().max(1),
            name: format!("{}, process {}", self.config().name, std::process::id()),
        };
        let mut member = GroupMember {
            client: self.clone(),
            group: group.to_owned(),
            log: read,
            is_log_replaced: before.as_ref().is_some_and(|before| before.log != reader.log),
            previous: before.filter(|before| before.member != 0).map(|before| before.name),
            reader,
            positions: BTreeMap::new(),
            rewound: Vec::new(),
            checked: BTreeSet::new(),
            keys,
            producer,
        };
        member.write_reader(member.reader.clone()).await?;
        member.read_positions(partitions).await?;
        Ok(member)
    }

    /// Returns the progress of every consumer group in each log, ordered by group and log. Reads all committed offsets
    /// on the server, including those of Kafka clients.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error, or with an error of [`Consumer::next`].
    pub async fn groups(&self) -> Result<Vec<GroupProgress>, ClientError> {
        let records = self.position_records().await?;
        let mut groups = Vec::new();
        for (key, (changed, value)) in &records {
            let (Subject::Reader(log), Some(reader)) = (&key.subject, Reader::decode(value)) else {
                continue;
            };
            let of_partition = |partition| PositionKey {
                group: key.group.clone(),
                subject: Subject::Position(reader.log, partition),
            };
            let range = of_partition(PartitionId::ZERO)..=of_partition(PartitionId::MAX);
            let position = |(key, (committed, value)): (&PositionKey, &(Timestamp, Vec<u8>))| {
                let Subject::Position(_, partition) = key.subject else { return None };
                let next = decode_position(value)?;
                Some(CommittedPosition { partition, next, committed: *committed })
            };
            groups.push(GroupProgress {
                group: key.group.clone(),
                log: log.clone(),
                log_id: reader.log,
                positions: records.range(range).filter_map(position).collect(),
                reader: (reader.member != 0).then_some(reader.name),
                changed: *changed,
            });
        }
        self.add_positions_without_reader(&records, &mut groups).await?;
        groups.sort_by(|one, other| (&one.group, &one.log).cmp(&(&other.group, &other.log)));
        Ok(groups)
    }

    /// Adds the offsets committed by Kafka clients, which do not register as the reader in the offsets log. Ignores the
    /// offsets of deleted logs.
    async fn add_positions_without_reader(
        &self,
        records: &PositionRecords,
        groups: &mut Vec<GroupProgress>,
    ) -> Result<(), ClientError> {
        let has_reader: BTreeSet<_> =
            groups.iter().map(|found| (found.group.clone(), found.log_id)).collect();
        let mut others: BTreeMap<_, Vec<CommittedPosition>> = BTreeMap::new();
        for (key, (committed, value)) in records {
            let Subject::Position(log, partition) = key.subject else { continue };
            let (of, Some(next)) = ((key.group.clone(), log), decode_position(value)) else {
                continue;
            };
            if !has_reader.contains(&of) {
                let position = CommittedPosition { partition, next, committed: *committed };
                others.entry(of).or_default().push(position);
            }
        }
        let logs = if others.is_empty() { Vec::new() } else { self.list_logs("").await? };
        for ((group, log_id), positions) in others {
            let Some(log) = logs.iter().find(|log| log.id == log_id) else { continue };
            let changed = positions.iter().map(|position| position.committed).max();
            groups.push(GroupProgress {
                group,
                log: log.name.clone(),
                log_id,
                reader: None,
                changed: changed.unwrap_or_default(),
                positions,
            });
        }
        Ok(())
    }

    /// Sends a Kafka protocol request, without its length prefix, to the group coordinator. Returns the complete
    /// response frame. `pyralog_kafka::members` encodes and decodes the messages about group members.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if no consumer group has ever existed, or with a connection, timeout or
    /// server error.
    pub async fn ask_coordinator(&self, request: Vec<u8>) -> Result<Vec<u8>, ClientError> {
        let log = self.route(POSITIONS_LOG).await?;
        let by = self.deadline("AskCoordinator", self.config().request_timeout);
        let link = self.link(Target::Any, Some(&log), by).await?;
        let ask = AskCoordinator { log: log.route.id, partition: POSITIONS };
        let answered = self.request_on_link(&link, ask.into(), Some(Arc::new(request)), by).await;
        match answered.map_err(ClientError::from)? {
            ReceivedReply { reply: Reply::Refused(reply), .. } => Err(ClientError::Server(reply)),
            ReceivedReply { reply: Reply::Done(response), payload } => {
                answer!(AskCoordinator, response, "a response from the group coordinator")?;
                Ok(payload.unwrap_or_default().to_vec())
            }
        }
    }

    /// Deletes a consumer group and its committed offsets. A running consumer of the group fails at its next commit.
    /// Returns whether the group existed.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::GroupRefused`] if the group has [active members](Client::count_group_members), and
    /// otherwise like [`Client::groups`].
    pub async fn delete_group(&self, group: &str) -> Result<bool, ClientError> {
        let mut records = self.position_records().await?;
        records.retain(|key, _| key.group == group);
        if records.is_empty() {
            return Ok(false);
        }
        // Kafka clients can choose group names that `CountMembers` rejects.
        if name::check(group).is_ok() && Box::pin(self.count_group_members(group)).await? > 0 {
            let text = format!("the group `{group}` has active members: stop them first");
            return Err(ClientError::Server(ErrorReply::new(ErrorCode::GroupRefused, text)));
        }
        let mut producer = self.position_producer().await?;
        for key in records.into_keys() {
            let key = key.encode();
            producer.send_detached(Record::tombstone(&key).to_partition(POSITIONS)).await?;
        }
        flush(&mut producer).await?;
        Ok(true)
    }

    /// Returns a key reader for the offsets log, and creates that log if it does not exist yet.
    async fn position_keys(&self) -> Result<KeyReader, ClientError> {
        let plain = self.with_default_consistency();
        match plain.keys(POSITIONS_LOG).await {
            Err(ClientError::UnknownLog { .. }) => {}
            outcome => return outcome,
        }
        // The server chooses the configuration of this internal log.
        self.create_or_open_log(POSITIONS_LOG, LogConfig::default()).await?;
        plain.keys(POSITIONS_LOG).await
    }

    async fn position_producer(&self) -> Result<Producer, ClientError> {
        let config = ProducerConfig {
            linger: Duration::ZERO,
            delivery_timeout: self.config().request_timeout,
            ..ProducerConfig::default()
        };
        self.with_default_consistency().producer(POSITIONS_LOG, config).await
    }

    async fn position_records(&self) -> Result<PositionRecords, ClientError> {
        let mut records = BTreeMap::new();
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let mut consumer =
            match self.with_default_consistency().consumer(POSITIONS_LOG, config).await {
                Err(ClientError::UnknownLog { .. }) => return Ok(records),
                consumer => consumer?,
            };
        while let Some(batch) = consumer.next().await? {
            for record in batch.records() {
                let Some(key) = record.key.and_then(PositionKey::decode) else {
                    tracing::warn!(offset = %record.offset, "skipping a record of unknown format in the offsets log");
                    continue;
                };
                match record.value {
                    Some(value) => records.insert(key, (record.create_time, value.to_vec())),
                    None => records.remove(&key),
                };
            }
        }
        Ok(records)
    }
}

/// The member of a consumer group that reads one log. It holds the group's committed offsets and commits new ones.
#[derive(Debug)]
pub struct GroupMember {
    client: Client,
    group: String,
    log: RoutedLog,
    reader: Reader,
    is_log_replaced: bool,
    previous: Option<String>,
    /// The committed offset of each partition.
    positions: BTreeMap<PartitionId, Offset>,
    rewound: Vec<(PartitionId, Offset)>,
    /// The partitions that have passed [`Self::check_for_transaction`] since the offsets were read.
    checked: BTreeSet<PartitionId>,
    keys: KeyReader,
    producer: Producer,
}

impl GroupMember {
    /// Returns the committed offsets, ordered by partition. Each is the offset of the next record to read. Omits
    /// the partitions whose offsets were passed to a transaction.
    #[must_use]
    pub fn positions(&self) -> Vec<(PartitionId, Offset)> {
        self.positions.iter().map(|(partition, next)| (*partition, *next)).collect()
    }

    /// Returns whether the group previously read a different log with this name, which no longer exists. If so, the
    /// group has not read the current log.
    #[must_use]
    pub const fn is_log_replaced(&self) -> bool {
        self.is_log_replaced
    }

    /// Returns the name of the group's previous consumer of this log, if that consumer did not leave. It has either
    /// crashed, or it is still running and will fail at its next commit.
    #[must_use]
    pub fn previous(&self) -> Option<&str> {
        self.previous.as_deref()
    }

    /// Returns the partitions in which the server lost records that the group had already read. Each partition is
    /// paired with the offset at which reading resumed in the last call to [`GroupMember::consumer`].
    #[must_use]
    pub fn set_back(&self) -> &[(PartitionId, Offset)] {
        &self.rewound
    }

    /// Creates a consumer that resumes at the committed offsets. `config.from` applies only if the group has no
    /// committed offsets. If the group has offsets for some partitions, the others start at their oldest record.
    ///
    /// If a log's durability is below `synced`, a crash can lose records that the group has already read. The log then
    /// reuses their offsets for new records. A consumer created after the crash resumes at the first new record; see
    /// [`GroupMember::set_back`]. A consumer that is running during the crash does not detect the loss.
    ///
    /// # Errors
    /// Fails like [`Client::consumer`] or [`GroupMember::commit`].
    pub async fn consumer(&mut self, config: ConsumerConfig) -> Result<Consumer, ClientError> {
        config.check()?;
        let (log, mut starts) = (self.log.clone(), BTreeMap::new());
        self.rewound.clear();
        self.read_positions(&[]).await?; // A transaction may have changed them.
        for partition in config.partitions_of(&log.route) {
            let start = match (self.positions.get(&partition), config.from) {
                (Some(next), _) if log.route.config.durability < Durability::Synced => {
                    StartFrom::Offset(self.first_unread(partition, *next).await?)
                }
                (Some(next), _) => StartFrom::Offset(*next),
                (None, _) if !self.positions.is_empty() => StartFrom::Earliest,
                // Resolve the timestamp to an offset now, as the consumer does for `Latest`. The offset is committed
                // below, so the group's next run also reads the records that are appended between the two runs.
                (None, from @ StartFrom::Time(_)) => {
                    let found = self.client.find(&log, partition, from).await?;
                    StartFrom::Offset(found.offset)
                }
                (None, from) => from,
            };
            starts.insert(partition, start);
        }
        let consumer = self.client.consumer_of(&log, &starts, &config).await?;
        self.commit(consumer.positions()).await?;
        Ok(consumer)
    }

    /// Returns the offset at which to resume, given the committed offset `next`. This is `next` itself, unless a crash
    /// lost records before `next`.
    async fn first_unread(
        &mut self,
        partition: PartitionId,
        next: Offset,
    ) -> Result<Offset, ClientError> {
        let subject = Subject::Position(self.reader.log, partition);
        let key = PositionKey { group: self.group.clone(), subject }.encode();
        let Some(committed) = self.keys.latest_in(POSITIONS, &key).await? else {
            return Ok(next); // The group was deleted. The next commit reports that as an error.
        };
        let committed = committed.append_time();
        // Read from the leader, because a lagging replica would look as if it had lost records.
        let client = self.client.with_default_consistency();
        let first = client.first_appended_after(committed, &self.log, partition, next).await?;
        if first != next {
            let (group, log) = (&self.group, self.log.name());
            tracing::warn!(
                group, log, %partition, position = %next, goes_on_at = %first,
                "the server lost records that the group had read"
            );
            self.rewound.push((partition, first));
        }
        Ok(first)
    }

    /// Commits offsets for the group. Pass [`Consumer::positions`] once all records returned by the consumer are
    /// processed. The offsets are on stable storage when the call returns. If no offset has changed, the call only
    /// checks that this member still owns the group.
    ///
    /// # Errors
    /// Returns [`ClientError::GroupTaken`] if another consumer has joined, or the group was reset or deleted; stop
    /// reading in that case. After a connection, timeout or server error, the offsets may or may not be committed, and
    /// the commit can be retried.
    pub async fn commit(
        &mut self,
        positions: impl IntoIterator<Item = (PartitionId, Offset)>,
    ) -> Result<(), ClientError> {
        let is_new =
            |(partition, next): &(PartitionId, Offset)| self.positions.get(partition) != Some(next);
        let positions: Vec<_> = positions.into_iter().filter(is_new).collect();
        self.check().await?;
        if Box::pin(self.client.count_group_members(&self.group)).await? > 0 {
            return Err(ClientError::GroupTaken {
                group: self.group.clone(),
                log: self.log.name().to_owned(),
                by: Some("a Kafka client or a parallel consumer".to_owned()),
            });
        }
        for (partition, next) in &positions {
            let subject = Subject::Position(self.reader.log, *partition);
            self.send(subject, &encode_position(*next)).await?;
        }
        flush(&mut self.producer).await?;
        self.positions.extend(positions);
        Ok(())
    }

    /// Leaves the group without changing the committed offsets. [`GroupMember::previous`] then returns `None` for the
    /// next member.
    ///
    /// # Errors
    /// Fails like [`GroupMember::commit`].
    pub async fn leave(mut self) -> Result<(), ClientError> {
        self.check().await?;
        self.write_reader(Reader { member: 0, ..self.reader.clone() }).await
    }

    pub(crate) fn group_and_log(&self) -> (String, LogId) {
        (self.group.clone(), self.reader.log)
    }

    /// Checks that this member owns the group, and that no previous owner has committed offsets for `partitions` since
    /// this member read them. Forgets those offsets, because a transaction is about to change them.
    pub(crate) async fn check_for_transaction(
        &mut self,
        partitions: &[PartitionId],
    ) -> Result<(), ClientError> {
        self.check().await?;
        for &partition in partitions {
            if self.checked.contains(&partition) {
                continue;
            }
            let known = self.positions.get(&partition).copied();
            let subject = Subject::Position(self.reader.log, partition);
            if latest(&mut self.keys, &self.group, subject, decode_position).await? != known {
                let problem = "another consumer has processed these records: abort, and create the consumer again";
                return Err(ClientError::Transaction { problem });
            }
            self.positions.remove(&partition);
            self.checked.insert(partition);
        }
        Ok(())
    }

    /// Checks that this member still owns the group.
    async fn check(&mut self) -> Result<(), ClientError> {
        let subject = Subject::Reader(self.log.name().to_owned());
        let reader = latest(&mut self.keys, &self.group, subject, Reader::decode).await?;
        if reader.as_ref().is_some_and(|reader| reader.member == self.reader.member) {
            return Ok(());
        }
        Err(ClientError::GroupTaken {
            group: self.group.clone(),
            log: self.log.name().to_owned(),
            by: reader.map(|reader| reader.name),
        })
    }

    async fn read_positions(&mut self, partitions: &[PartitionId]) -> Result<(), ClientError> {
        self.checked.clear();
        let wanted =
            ConsumerConfig { partitions: partitions.to_vec(), ..ConsumerConfig::default() };
        for partition in wanted.partitions_of(&self.log.route) {
            let subject = Subject::Position(self.reader.log, partition);
            let next = latest(&mut self.keys, &self.group, subject, decode_position).await?;
            self.positions.extend(next.map(|next| (partition, next)));
        }
        Ok(())
    }

    async fn write_reader(&mut self, reader: Reader) -> Result<(), ClientError> {
        let subject = Subject::Reader(self.log.name().to_owned());
        self.send(subject, &reader.encode()).await?;
        flush(&mut self.producer).await
    }

    async fn send(&mut self, subject: Subject, value: &[u8]) -> Result<(), ClientError> {
        let key = PositionKey { group: self.group.clone(), subject }.encode();
        let record = Record::keyed(&key, value).to_partition(POSITIONS);
        self.producer.send_detached(record).await
    }
}

/// Returns the newest value that the offsets log holds for `group` and `subject`.
async fn latest<T>(
    keys: &mut KeyReader,
    group: &str,
    subject: Subject,
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Result<Option<T>, ClientError> {
    let key = PositionKey { group: group.to_owned(), subject }.encode();
    let found = keys.latest_in(POSITIONS, &key).await?;
    Ok(found.and_then(|found| decode(found.record().value?)))
}

/// Waits until the sent records are on stable storage.
async fn flush(producer: &mut Producer) -> Result<(), ClientError> {
    producer.flush().await.map_err(|error| match error {
        ClientError::Undelivered { first, .. } => *first,
        error => error,
    })
}
