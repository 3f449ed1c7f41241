//! Stores the blocks and the journal of a member, publishes the ledger's records, and recovers all of them after a restart.
//!
//! The journal takes only conditional appends. A new instance of the service appends a marker before it reads anything, so an
//! older instance cannot journal, and therefore cannot send, another vote.

use pyralog_client::{
    ClientError, ConditionalConfig, ConditionalOutcome, ConditionalWriter, Consumer,
    ConsumerConfig, FetchedBatch, FetchedRecord, PartitionId, ReadLevel, StartFrom, Timestamp,
};
use pyralog_formats::batch::Record;
use pyralog_formats::limits::BATCH_BYTES_MAX;
use pyralog_network_ledger_protocol::limits::TIME_US_MAX;
use pyralog_network_ledger_protocol::{
    Commit, Lane, LedgerState, Output, Recovery, Section, Submission, encode,
};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, random};

use crate::logs::{LedgerLogs, Log, SealedWriter};

/// The property that identifies the journal's ledger, and that distinguishes an outbox from a later one with the same name.
const PROPERTY: &str = "pyralog.ledger";

/// The headers that name the origin of a ledger record.
const MEMBER_HEADER: &str = "pyralog.member";
const OFFSET_HEADER: &str = "pyralog.offset";

/// The blocks between two snapshots. A restart reads at most this many blocks, and the journal of as many heights.
const SNAPSHOT_INTERVAL: u64 = 64;

/// A generous estimate of the bytes that a batch needs for itself, and for each record besides its value.
const OVERHEAD_BYTES: usize = 1 << 10;

pub(crate) struct Storage {
    logs: LedgerLogs,
    blocks: SealedWriter,
    records: SealedWriter,
    events: SealedWriter,
    snapshots: SealedWriter,
    journal: ConditionalWriter,
    journal_end: u64,
}

impl Storage {
    /// Creates the missing logs, fences any other instance, and completes the writes that a crash has interrupted.
    pub(crate) async fn recover(
        logs: &LedgerLogs,
        genesis: &LedgerState,
    ) -> Result<(Self, Recovery), Failure> {
        // Check this log first, because it is the one most likely to exist for another purpose.
        logs.writer(Log::Records, genesis.id).await?;
        let (journal, journal_end) = fence(logs, genesis).await?;
        // An older instance may still store blocks, and then replace the snapshot and truncate the journal. Reading in the
        // opposite order ensures that the blocks cover whatever it has removed.
        let (mut entries, mut reader) =
            (vec![], logs.read(Log::Journal, StartFrom::Earliest).await?);
        while let Some(batch) = reader.next().await.map_err(explain)? {
            entries.extend(batch.records().filter_map(|it| it.value.map(<[u8]>::to_vec)));
        }
        let snapshots = logs.writer(Log::State, genesis.id).await?;
        let snapshot = logs.snapshot().await?;
        let mut this = Self {
            logs: logs.clone(),
            blocks: logs.writer(Log::Blocks, genesis.id).await?,
            records: logs.writer(Log::Records, genesis.id).await?,
            events: logs.writer(Log::Events, genesis.id).await?,
            snapshots,
            journal,
            journal_end,
        };
        // If one of those logs was deleted, it is rebuilt from the first block.
        let snapshot = snapshot.filter(|it| {
            it.height - 1 <= this.blocks.end
                && it.records <= this.records.end
                && it.events <= this.events.end
        });
        let state = this.replay(snapshot.unwrap_or_else(|| genesis.clone())).await?;
        let logs = [identify(logs, Log::Outbox).await?, identify(logs, Log::Actions).await?];
        Ok((this, Recovery { state, journal: entries, logs, abstain_until: 0 }))
    }

    /// Makes the commits and the journal records of `output` durable. `state` is the state after those commits.
    pub(crate) async fn store(
        &mut self,
        output: &Output,
        state: &LedgerState,
    ) -> Result<(), Failure> {
        if !output.commits.is_empty() {
            for commit in &output.commits {
                let block = encode(&commit.certified);
                self.blocks.push(commit.certified.block.height - 1, &value(&block, 0))?;
                self.publish(commit)?;
            }
            tokio::try_join!(self.blocks.flush(), self.records.flush(), self.events.flush())?;
            if state.height >= self.snapshots.end + SNAPSHOT_INTERVAL {
                self.snapshot(state).await?;
                // Every record so far belongs to a height that is now decided.
                self.truncate(Log::Journal, self.journal_end).await?;
            }
        }
        let mut rest = output.journal.as_slice();
        while !rest.is_empty() {
            let mut bytes = OVERHEAD_BYTES;
            let fitting = rest.iter().take_while(|it| {
                bytes += it.len() + OVERHEAD_BYTES;
                bytes <= BATCH_BYTES_MAX
            });
            let records;
            (records, rest) = rest.split_at(fitting.count().max(1));
            let records = records.iter().map(pyralog_client::Record::from);
            match self.journal.append(self.journal_end, records).await.map_err(explain)? {
                ConditionalOutcome::Appended(offsets) => self.journal_end = offsets.end.get(),
                ConditionalOutcome::Rejected { .. } => {
                    return Err(Failure::failed("another instance of this member has taken over"));
                }
            }
        }
        Ok(())
    }

    async fn replay(&mut self, mut state: LedgerState) -> Result<LedgerState, Failure> {
        let mut blocks = self.logs.blocks_from(state.height).await?;
        while let Some(batch) = blocks.next().await.map_err(explain)? {
            for record in batch.records() {
                let commit = state.apply(self.logs.decode(Log::Blocks, record.value)?);
                self.publish(&commit.map_err(Failure::failed)?)?;
            }
            tokio::try_join!(self.records.flush(), self.events.flush())?;
        }
        if self.snapshots.end < state.height {
            self.snapshot(&state).await?;
        }
        Ok(state)
    }

    fn publish(&mut self, commit: &Commit) -> Result<(), Failure> {
        for (offset, (member, record)) in (commit.first_record..).zip(commit.records()) {
            let origin = record.offset.to_string();
            let own = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
            let headers: Vec<_> = own
                .filter(|it| ![MEMBER_HEADER, OFFSET_HEADER].contains(&it.0))
                .chain([
                    (MEMBER_HEADER, Some(member.as_bytes())),
                    (OFFSET_HEADER, Some(origin.as_bytes())),
                ])
                .collect();
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            let create_time = Timestamp::new(record.time_us);
            self.records.push(offset, &Record { key, value, create_time, headers: &headers })?;
        }
        for (offset, event) in (commit.first_event..).zip(&commit.events) {
            self.events.push(offset, &value(event.json.to_string().as_bytes(), event.time_us))?;
        }
        Ok(())
    }

    async fn snapshot(&mut self, state: &LedgerState) -> Result<(), Failure> {
        self.snapshots.push(state.height - 1, &value(&encode(state), 0))?;
        self.snapshots.flush().await?;
        self.truncate(Log::State, state.height - 1).await
    }

    async fn truncate(&self, log: Log, before: u64) -> Result<(), Failure> {
        let name = self.logs.name(log);
        let truncated = self.logs.client.truncate_before(&name, PartitionId::ZERO, before).await;
        truncated.map(drop).map_err(explain)
    }
}

/// Fails if the member has run in this cluster before and its journal is gone, unless it abstains from the next block.
pub(crate) async fn check_journal(logs: &LedgerLogs, abstain_until: u64) -> Result<(), Failure> {
    let end = async |log| match logs.end(log).await {
        Err(ClientError::UnknownLog { .. }) => Ok(0),
        end => end.map_err(explain),
    };
    let is_lost = end(Log::State).await? > 0 && end(Log::Journal).await? == 0;
    if is_lost && abstain_until <= end(Log::Blocks).await? {
        let text = format!(
            "{} is lost, so this member could contradict its votes",
            logs.name(Log::Journal)
        );
        return Err(Failure::failed(text)
            .hint("pass --abstain-until with the number of blocks of the other members, plus 2"));
    }
    Ok(())
}

/// Follows the outbox or the log of actions from `offset`. The consumer fails if retention has removed that offset.
pub(crate) async fn follow(
    logs: &LedgerLogs,
    lane: Lane,
    offset: u64,
) -> Result<Consumer, Failure> {
    let from = StartFrom::Offset(offset.into());
    let config = ConsumerConfig { from, ..ConsumerConfig::default() };
    let client = logs.client.with_read_level(ReadLevel::Committed);
    client.consumer(&logs.name(lane.into()), config).await.map_err(explain)
}

/// Checks that a log still has the last record of a section that this member submitted earlier. After a restore from a backup
/// it may not, and the ledger would then skip the new records that reuse those offsets.
pub(crate) async fn check_submitted(
    logs: &LedgerLogs,
    lane: Lane,
    section: &Section,
) -> Result<(), Failure> {
    let Some(last) = section.submissions.last() else { return Ok(()) };
    let mut reader = logs.read(lane.into(), StartFrom::Offset(last.offset.into())).await?;
    let is_intact = match reader.next().await {
        Ok(batch) => batch.iter().flat_map(FetchedBatch::records).next().is_some_and(|it| {
            let is_same = it.create_time.get().clamp(0, TIME_US_MAX) == last.time_us
                && (last.is_oversized || it.value == last.value.as_deref());
            // Compaction or retention may have removed the record.
            is_same || it.offset.get() > last.offset
        }),
        Err(ClientError::OutOfRange { low, .. }) => low.get() > last.offset,
        Err(error) => return Err(explain(error)),
    };
    is_intact.then_some(()).ok_or_else(|| {
        unusable(
            logs,
            lane,
            format!("it lacks the record at offset {} that this member has submitted", last.offset),
        )
    })
}

/// Returns the failure for a log from which the member cannot continue to submit.
pub(crate) fn unusable(logs: &LedgerLogs, lane: Lane, reason: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("cannot submit from {}: {reason}", logs.name(lane.into())))
        .hint("save the records that the ledger lacks, delete that log, and start again")
}

pub(crate) fn submission(record: &FetchedRecord<'_>) -> Submission {
    let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
    Submission {
        offset: record.offset.get(),
        time_us: record.create_time.get(),
        key: owned(record.key),
        value: owned(record.value),
        headers: record.headers.iter().map(|(name, it)| (name.to_owned(), owned(it))).collect(),
        is_oversized: false,
    }
}

/// Appends a record without a value to the journal, and returns the writer and the new end.
async fn fence(
    logs: &LedgerLogs,
    genesis: &LedgerState,
) -> Result<(ConditionalWriter, u64), Failure> {
    let mut end = logs.claim(Log::Journal, PROPERTY, genesis.id).await?;
    let name = logs.name(Log::Journal);
    let writer = logs.client.conditional_writer(&name, ConditionalConfig::default()).await;
    let mut writer = writer.map_err(explain)?;
    loop {
        match writer.append(end, [pyralog_client::Record::default()]).await.map_err(explain)? {
            ConditionalOutcome::Appended(offsets) => return Ok((writer, offsets.end.get())),
            ConditionalOutcome::Rejected { end: later } => end = later.get(),
        }
    }
}

/// Returns the number that identifies a log from which the member submits, and assigns one if the log is new.
async fn identify(logs: &LedgerLogs, log: Log) -> Result<u64, Failure> {
    if let Some(number) = logs.open(log, PROPERTY).await?.1.and_then(|it| it.parse().ok()) {
        return Ok(number);
    }
    let number = u64::from_le_bytes(random());
    logs.set(log, PROPERTY, &number.to_string()).await.map(|()| number)
}

fn value(bytes: &[u8], time_us: i64) -> Record<'_> {
    Record { value: Some(bytes), create_time: Timestamp::new(time_us), ..Record::default() }
}
