//! Writes the records for which a routine fails to its dead letter log, and finds them again.
//!
//! A dead letter commits together with the offset of its record. The dead letter log therefore lists exactly the records that are
//! missing from the state of an actor. A replay skips them even if a new version would accept them, because they may have been resent.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pyralog_client::{
    Client, ConsumerConfig, FetchedRecord, Offset, PartitionId, Record, StartFrom, Stop,
    TransactionalProducer,
};
use pyralog_engine::failure::{Failure, Status};

use crate::limits::{ACTOR_DEAD_LETTERS_MAX, DEAD_LETTER_HEADERS_MAX};

/// The header that holds the error message.
const ERROR_HEADER: &str = "pyralog.error";

/// The header that holds the id of the routine and the [`Source`].
const SOURCE_HEADER: &str = "pyralog.source";

/// The dead letter log of the routine `id`.
pub(crate) struct DeadLetters<'a> {
    pub(crate) id: &'a str,
    pub(crate) log: &'a str,
}

/// The identity of an input record. The create time distinguishes it from a record of an earlier log with the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    partition: PartitionId,
    offset: Offset,
    create_time: i64,
}

impl DeadLetters<'_> {
    /// Adds a dead letter to the producer's transaction.
    pub(crate) async fn send(
        &self,
        producer: &mut TransactionalProducer,
        record: Record<'_>,
        source: Source,
        cause: &Failure,
    ) -> Result<(), Failure> {
        let source = format!("{} {source}", self.id);
        let message = format!("{:.1000}", cause.message());
        let own =
            [(SOURCE_HEADER, Some(source.as_bytes())), (ERROR_HEADER, Some(message.as_bytes()))];
        // A record that was resent has the headers of its previous failure.
        let others =
            record.headers.iter().filter(|it| ![SOURCE_HEADER, ERROR_HEADER].contains(&it.0));
        let headers: Vec<_> = others.copied().take(DEAD_LETTER_HEADERS_MAX).chain(own).collect();
        Ok(producer.send(self.log, record.with_headers(&headers)).await?)
    }

    /// Returns the sources of all dead letters that were committed before the call. Fails if the log has been truncated, or if a
    /// source is not below the `committed` offsets.
    pub(crate) async fn sources(
        &self,
        client: &Client,
        committed: &BTreeMap<PartitionId, Offset>,
    ) -> Result<BTreeSet<Source>, Failure> {
        // The open transaction of another routine would hide the records after it. A snapshot waits for that transaction.
        Box::pin(client.snapshot_offsets(&[self.log])).await?;
        let config = ConsumerConfig {
            from: StartFrom::Offset(Offset::ZERO),
            stop: Stop::AtEnd,
            ..ConsumerConfig::default()
        };
        let mut consumer = Box::pin(client.consumer(self.log, config)).await?;
        let mut sources = BTreeSet::new();
        while let Some(batch) = consumer.next().await? {
            sources.extend(batch.records().filter_map(|it| self.source_of(&it)));
            if sources.len() > ACTOR_DEAD_LETTERS_MAX {
                let text = format!("an actor can have {ACTOR_DEAD_LETTERS_MAX} dead letters");
                return Err(Failure::new(Status::Failure, text));
            }
        }
        let is_committed =
            |it: &Source| committed.get(&it.partition).is_some_and(|end| it.offset < *end);
        if !sources.iter().all(is_committed) {
            return Err(Failure::usage("it has records of an earlier run: use an empty log"));
        }
        Ok(sources)
    }

    fn source_of(&self, letter: &FetchedRecord<'_>) -> Option<Source> {
        let (_, header) = letter.headers.iter().find(|it| it.0 == SOURCE_HEADER)?;
        let numbers = str::from_utf8(header?).ok()?.strip_prefix(self.id)?.strip_prefix(' ')?;
        let mut numbers = numbers.split(' ');
        Some(Source {
            partition: PartitionId::new(numbers.next()?.parse().ok()?),
            offset: Offset::new(numbers.next()?.parse().ok()?),
            create_time: numbers.next()?.parse().ok()?,
        })
    }
}

impl Source {
    pub(crate) fn new(partition: PartitionId, record: &FetchedRecord<'_>) -> Self {
        Self { partition, offset: record.offset, create_time: record.create_time.get() }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.partition, self.offset, self.create_time)
    }
}
