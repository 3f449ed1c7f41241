//! Reads and extends the two logs of a group.
//!
//! The members log holds the definition at offset 0, the proving key at offset 1, and then the changes.

use std::time::Duration;

use pyralog_client::{
    Client, ClientError, ConditionalConfig, ConditionalOutcome, ConditionalWriter, ConsumerConfig,
    FetchedRecord, Offset, Record, StartFrom, Timestamp,
};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status};

use crate::members::Members;
use crate::rules::Rules;

/// The longest wait for the cluster. It covers a failover, and is well within the tolerance of readers.
const WAIT_MAX: Duration = Duration::from_secs(30);

const FIRST_CHANGE: u64 = 2;

/// A position in a log, from which the owner reads, and at which it appends.
pub(crate) struct LogCursor {
    client: Client,
    log: String,
    writer: ConditionalWriter,
    pub(crate) next: u64,
}

/// A group that follows its members log.
pub(crate) struct Group {
    pub(crate) rules: Rules,
    pub(crate) proving_key: Vec<u8>,
    pub(crate) members: Members,
    pub(crate) cursor: LogCursor,
}

impl LogCursor {
    pub(crate) async fn open(client: &Client, log: &str, next: u64) -> Result<Self, Failure> {
        let config = ConditionalConfig { delivery_timeout: WAIT_MAX, ..Default::default() };
        let writer = client.conditional_writer(log, config).await.map_err(explain)?;
        Ok(Self { client: client.clone(), log: log.to_owned(), writer, next })
    }

    pub(crate) async fn end(&self) -> Result<u64, Failure> {
        self.writer.end().await.map(Offset::get).map_err(explain)
    }

    /// Passes each record before `end` to `visit`, with its append time. After a failure, the call can be repeated.
    pub(crate) async fn read_to(
        &mut self,
        end: u64,
        mut visit: impl FnMut(&FetchedRecord<'_>, Timestamp) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if self.next >= end {
            return Ok(());
        }
        let from = StartFrom::Offset(self.next.into());
        let config = ConsumerConfig { from, partitions: vec![0.into()], ..Default::default() };
        let mut consumer = self.client.consumer(&self.log, config).await.map_err(explain)?;
        let stalled = || Failure::new(Status::Unavailable, format!("cannot read {}", self.log));
        while self.next < end {
            let batch = tokio::time::timeout(WAIT_MAX, consumer.next()).await;
            let batch = batch.map_err(|_| stalled())?.map_err(explain)?.ok_or_else(stalled)?;
            for record in batch.records().take_while(|it| it.offset.get() < end) {
                visit(&record, batch.append_time())?;
                self.next = record.offset.get() + 1;
            }
        }
        Ok(())
    }

    /// Appends the records if the log ends at this position, and returns whether it did. The position does not move.
    pub(crate) async fn append(&mut self, records: &[Record<'_>]) -> Result<bool, Failure> {
        let outcome = self.writer.append(self.next, records.iter().copied()).await;
        match outcome.map_err(explain)? {
            ConditionalOutcome::Rejected { end } if end.get() < self.next => {
                Err(Failure::failed(format!("{} has lost records", self.log)))
            }
            outcome => Ok(matches!(outcome, ConditionalOutcome::Appended(_))),
        }
    }
}

impl Group {
    pub(crate) async fn load(client: &Client, log: &str) -> Result<Self, Failure> {
        let hint = "`pyralog network anonymous setup` creates a group";
        let name = members_log(log);
        let found = client.describe_log(&name).await.map_err(|error| match error {
            ClientError::UnknownLog { .. } => explain(error).hint(hint),
            error => explain(error),
        })?;
        if found.partitions.iter().any(|it| it.low > Offset::ZERO) {
            let text = format!(
                "the start of {name} was deleted, together with the definition of the group"
            );
            return Err(
                Failure::failed(text).hint("restore that log from a backup, or set up a new group")
            );
        } else if found.config.retention.age_ms > 0 || found.config.retention.bytes > 0 {
            let text = format!("the retention of {name} would delete the group");
            return Err(Failure::failed(text).hint("remove that limit with `pyralog log alter`"));
        }
        let mut cursor = LogCursor::open(client, &name, 0).await?;
        let mut values = Vec::new();
        let keep = |record: &FetchedRecord<'_>, _| {
            values.push(record.value.unwrap_or_default().to_vec());
            Ok(())
        };
        cursor.read_to(cursor.end().await?.min(FIRST_CHANGE), keep).await?;
        let invalid = || Failure::failed(format!("{log} has no valid group")).hint(hint);
        let [definition, proving_key]: [Vec<u8>; 2] = values.try_into().map_err(|_| invalid())?;
        let rules = str::from_utf8(&definition).ok().and_then(Rules::parse);
        let rules = rules.filter(|it| it.definition.log == log).ok_or_else(invalid)?;
        let mut group = Self { rules, proving_key, members: Members::default(), cursor };
        group.refresh().await?;
        Ok(group)
    }

    /// Applies every change that was acknowledged before this call.
    pub(crate) async fn refresh(&mut self) -> Result<(), Failure> {
        let end = self.cursor.end().await?;
        let apply = |record: &FetchedRecord<'_>, time| {
            if let Ok(change) = serde_json::from_slice(record.value.unwrap_or_default()) {
                self.members.apply(record.offset.get(), time, &change);
            } else {
                tracing::warn!(
                    "ignoring the invalid change of members at offset {}",
                    record.offset
                );
            }
            Ok(())
        };
        self.cursor.read_to(end, apply).await
    }

    pub(crate) fn describe(&self) -> String {
        self.rules.describe(self.members.tree.root(), self.members.len())
    }
}

pub(crate) fn members_log(log: &str) -> String {
    format!("{log}.members")
}
