//! The reader's side: the checkpoints that a quorum has cosigned, and reads that are verified against them.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, FetchedBatch, FetchedRecord, Offset, StartFrom,
    Stop, Verify,
};
use pyralog_formats::hex::to_hex;
use pyralog_formats::proof::{SignedCheckpoint, Subject};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status, files};

use crate::history::History;
use crate::policy::Policy;
use crate::{NOTE_KEY, NOTES_LOG};

/// The first line of a trust file.
pub(crate) const TRUST_HEADER: &str = "pyralog trust 1\n";

/// The maximum size of a state file. It fits the maximum number of partitions with the longest names.
const STATE_BYTES_MAX: u64 = 256 << 20;

/// The checkpoints that a quorum of witnesses has cosigned. No reader with the same policy accepts a conflicting one.
#[derive(Debug)]
pub struct Witnessed {
    policy: Policy,
    history: History,
    cosignatures: usize,
}

impl Witnessed {
    /// Verifies the newest cosigned tree and all its leaves. `state` is a file that saves the result, so that the next call
    /// reads only new leaves and rejects an older tree.
    ///
    /// # Errors
    /// Fails with [`Status::VerificationFailed`] if the tree lacks a quorum, or its leaves do not match it. Also fails if a
    /// request fails, or if the state file is invalid.
    pub async fn fetch(
        client: &Client,
        policy: &Policy,
        state: Option<&Path>,
    ) -> Result<Self, Failure> {
        let origin = &policy.publisher.name;
        let mut history = History::default();
        if let Some(path) = state.filter(|path| path.exists()) {
            let invalid =
                || Failure::usage(format!("{}: not a state file for {origin}", path.display()));
            history = History::decode(&files::read(path, STATE_BYTES_MAX)?, origin)
                .ok_or_else(invalid)?;
        }
        let latest = match client.latest(NOTES_LOG, NOTE_KEY).await {
            Err(ClientError::UnknownLog { .. }) => None,
            latest => latest.map_err(explain)?,
        };
        let missing =
            || unverified("the server has no cosigned checkpoint").hint("run `witness publish`");
        let note = latest.as_ref().and_then(|it| it.record().value).ok_or_else(missing)?;
        let (head, cosignatures) = policy.verify(note, crate::now_s()).map_err(unverified)?;
        if head.size < history.frontier.size() {
            return Err(unverified("the cosigned tree is older than the tree in the state file"));
        }
        history.read(client, head.size, drop).await?;
        if history.frontier.head() != head {
            return Err(unverified("the published checkpoints do not match the cosigned tree"));
        }
        if let Some(path) = state {
            files::replace(path, &history.encode(origin))?;
        }
        Ok(Self { policy: policy.clone(), history, cosignatures })
    }

    /// Returns the number of cosignatures that were accepted.
    #[must_use]
    pub const fn cosignatures(&self) -> usize {
        self.cosignatures
    }

    /// Returns the names of all logs in the tree, in order.
    pub fn logs(&self) -> impl Iterator<Item = &str> {
        self.history.logs.keys().map(String::as_str)
    }

    /// Returns the newest cosigned checkpoint of each partition of a log, ordered by partition. A partition that has never
    /// had a checkpoint is missing.
    ///
    /// # Errors
    /// Fails with [`Status::VerificationFailed`] if the tree has no checkpoint of the log, or conflicting ones. Checkpoints
    /// of two logs with this name conflict, unless the policy selects one of the logs.
    pub fn checkpoints(&self, log: &str) -> Result<Vec<SignedCheckpoint>, Failure> {
        let identity = |subject: &Subject| format!("{:x}-{}", subject.cluster, subject.log);
        let selected = self.policy.identities.get(log);
        let chains = self.history.logs.get(log).into_iter().flatten();
        let chains: Vec<_> = chains
            .filter(|(it, _)| selected.is_none_or(|selected| *selected == identity(it)))
            .collect();
        let identities =
            Vec::from_iter(chains.iter().map(|(it, _)| identity(it)).collect::<BTreeSet<_>>());
        if identities.is_empty() {
            return Err(unverified("no checkpoint of this log is cosigned"));
        }
        if identities.len() > 1 {
            let failure =
                unverified(format!("several logs have had this name: {}", identities.join(", ")));
            return Err(failure.hint(
                "if the log was recreated on purpose, select one under [identities] in the policy",
            ));
        }
        let checked =
            chains.into_iter().map(|(Subject { partition, .. }, chain)| match chain.conflict {
                Some(leaf) => Err(unverified(format!(
                    "partition {partition} has two histories; see leaf {leaf}"
                ))),
                None => Ok(chain.newest),
            });
        checked.collect()
    }

    /// Returns a trust file with the cosigned checkpoints of these logs, for `ConsumerConfig::trust_file`.
    ///
    /// # Errors
    /// Fails like [`Self::checkpoints`].
    pub fn trust_file<'a>(
        &self,
        logs: impl IntoIterator<Item = &'a str>,
    ) -> Result<String, Failure> {
        let mut text = TRUST_HEADER.to_owned();
        for log in logs {
            for checkpoint in self.checkpoints(log)? {
                writeln!(text, "{log} {}", to_hex(&checkpoint.encode())).ok(); // Writing to a string cannot fail.
            }
        }
        Ok(format!("{text}crc32c {:08x}\n", crc32c::crc32c(text.as_bytes())))
    }

    /// Passes the records of a partition to `each`, from `from` up to `checkpoint`, which is a result of
    /// [`Self::checkpoints`]. Each record is verified before it is passed on.
    ///
    /// # Errors
    /// Fails with [`Status::VerificationFailed`] if the server's records differ. Also fails if a request or `each` fails.
    pub async fn read(
        &self,
        client: &Client,
        (log, checkpoint): (&str, &SignedCheckpoint),
        from: StartFrom,
        mut each: impl FnMut(FetchedRecord<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (partition, end) =
            (checkpoint.checkpoint().partition, checkpoint.checkpoint().end_offset);
        if end == Offset::ZERO {
            return Ok(());
        }
        let directory = tempfile::tempdir()
            .map_err(|it| Failure::failed(format!("temporary directory: {it}")))?;
        let trust_file = directory.path().join("trust");
        files::replace(&trust_file, self.trust_file([log])?.as_bytes())?;
        let config = ConsumerConfig {
            from,
            partitions: vec![partition],
            stop: Stop::AtEnd,
            verify: Verify::Every,
            trust_file: Some(trust_file),
            ..ConsumerConfig::default()
        };
        let mut consumer = client.consumer(log, config).await.map_err(|error| match error {
            ClientError::TrustFile { .. }
            | ClientError::NotVerifiable { .. }
            | ClientError::UnknownLog { .. } => {
                unverified("the server no longer has the log that was cosigned")
            }
            error => explain(error),
        })?;
        while consumer.positions().iter().all(|(_, next)| *next < end) {
            let Some(batch) = next_batch(client, &mut consumer).await? else { break };
            batch.records().take_while(|record| record.offset < end).try_for_each(&mut each)?;
        }
        // Retention may have deleted all cosigned records.
        if consumer.positions().iter().any(|(_, next)| *next >= end)
            || client.find_offset(log, partition, StartFrom::Earliest).await.map_err(explain)?.low
                >= end
        {
            return Ok(());
        }
        Err(unverified(format!("partition {partition} ends before the cosigned offset {end}")))
    }
}

/// Returns the next batch. A consumer alone would wait forever for a server that has stopped.
pub(crate) async fn next_batch(
    client: &Client,
    consumer: &mut Consumer,
) -> Result<Option<FetchedBatch>, Failure> {
    let after = 2 * client.config().request_timeout;
    let next = tokio::time::timeout(after, consumer.next()).await;
    next.unwrap_or(Err(ClientError::Timeout { operation: "Fetch", after })).map_err(explain)
}

pub(crate) fn unverified(text: impl Into<String>) -> Failure {
    Failure::new(Status::VerificationFailed, text)
}
