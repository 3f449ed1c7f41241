//! Names, creates, reads and writes the logs that a member keeps in its own cluster.

use borsh::BorshDeserialize;
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, Durability, LogConfig, LogProperty,
    OnOutOfRange, PartitionId, ProducerConfig, ReadLevel, StartFrom, Stop,
};
use pyralog_formats::batch::{Codec, MirrorBatchBuilder, Record};
use pyralog_network_ledger_protocol::limits::TRANSFER_BYTES;
use pyralog_network_ledger_protocol::{Action, Hash, Lane, LedgerState, encode};
use pyralog_network_program::Failure;
use pyralog_network_program::cluster::explain;

/// The bytes after which batches are sent as one append. With one more batch, they stay below the server's limit of 16 MiB.
const APPEND_BYTES: usize = 4 << 20;

/// The segment size of the logs that are truncated. The server frees only whole segments.
const TRUNCATED_SEGMENT_BYTES: u64 = 64 << 20;

const NAME_TAKEN_HINT: &str = "choose another name for the ledger, or delete the log";

/// One of the logs of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    Records,
    Events,
    Outbox,
    Actions,
    /// The certified blocks. The offset of a block is its height minus 1.
    Blocks,
    /// Snapshots of the state. The offset of a snapshot is the number of blocks that it covers.
    State,
    Journal,
}

/// The logs of one ledger in one cluster.
#[derive(Clone, Debug)]
pub(crate) struct LedgerLogs {
    pub(crate) client: Client,
    pub(crate) ledger: String,
}

/// Writes a log that is read-only for other clients. Its records have fixed offsets, so writing one again has no effect.
pub(crate) struct SealedWriter {
    client: Client,
    name: String,
    /// The offset after the last record that was stored or pushed.
    pub(crate) end: u64,
    builder: MirrorBatchBuilder,
    open: Vec<u8>,
    full: Vec<Vec<u8>>,
}

impl From<Lane> for Log {
    fn from(lane: Lane) -> Self {
        match lane {
            Lane::Records => Self::Outbox,
            Lane::Actions => Self::Actions,
        }
    }
}

impl LedgerLogs {
    pub(crate) fn new(client: &Client, ledger: &str) -> Self {
        // Recovery from a stale leader would miss votes.
        let client = client.with_read_level(ReadLevel::Linearizable).with_bounded_reads();
        Self { client, ledger: ledger.to_owned() }
    }

    pub(crate) fn name(&self, log: Log) -> String {
        let suffix = match log {
            Log::Records => "",
            Log::Events => ".events",
            Log::Outbox => ".outbox",
            Log::Actions => ".actions",
            Log::Blocks => ".blocks",
            Log::State => ".state",
            Log::Journal => ".journal",
        };
        format!("{}{suffix}", self.ledger)
    }

    /// Creates a log if it is missing, and returns its end offset and the value of one of its properties.
    pub(crate) async fn open(
        &self,
        log: Log,
        property: &str,
    ) -> Result<(u64, Option<String>), Failure> {
        let (name, mut config) = (self.name(log), LogConfig::default());
        if matches!(log, Log::State | Log::Journal) {
            config.segment_bytes = TRUNCATED_SEGMENT_BYTES;
        }
        let config = self.client.create_or_open_log(&name, config).await.map_err(explain)?.config;
        if config.partitions != 1 || config.durability != Durability::Synced {
            let message = format!("{name} must have one partition and the durability `synced`");
            return Err(Failure::failed(message).hint("delete the log, and the service creates it"));
        }
        let expires = config.retention.age_ms > 0 || config.retention.bytes > 0;
        let removes_needed_records = match log {
            Log::Records | Log::Events => false,
            Log::Outbox => config.compaction.is_on,
            _ => config.compaction.is_on || expires,
        };
        if removes_needed_records {
            let message = format!(
                "the retention or compaction of {name} would remove records that the ledger needs"
            );
            return Err(Failure::failed(message).hint("turn it off with `pyralog log alter`"));
        }
        let properties = self.client.log_properties(&name).await.map_err(explain)?;
        let value = properties.into_iter().find(|it| it.name == property).map(|it| it.value);
        Ok((self.end(log).await.map_err(explain)?, value))
    }

    pub(crate) async fn set(&self, log: Log, property: &str, value: &str) -> Result<(), Failure> {
        self.client.set_log_property(&self.name(log), property, Some(value)).await.map_err(explain)
    }

    /// Opens a log that only this ledger may use, marks it with a property, and returns its end offset.
    pub(crate) async fn claim(&self, log: Log, property: &str, id: Hash) -> Result<u64, Failure> {
        let (name, owner) = (self.name(log), format!("the ledger {id}"));
        match self.open(log, property).await? {
            (end, Some(value)) if value == owner => Ok(end),
            (0, None) => self.set(log, property, &owner).await.map(|()| 0),
            (_, None) => Err(Failure::failed(format!("the log {name} already has other records"))
                .hint(NAME_TAKEN_HINT)),
            (_, Some(other)) => Err(Failure::failed(format!("the log {name} belongs to {other}"))
                .hint("restore the original genesis file; if that file was wrong from the start, delete all logs of the ledger except its outbox")),
        }
    }

    pub(crate) async fn writer(&self, log: Log, id: Hash) -> Result<SealedWriter, Failure> {
        let end = self.claim(log, LogProperty::MIRROR, id).await?;
        let (client, name) = (self.client.clone(), self.name(log));
        let builder = MirrorBatchBuilder::new(end.into());
        Ok(SealedWriter { client, name, end, builder, open: Vec::new(), full: Vec::new() })
    }

    pub(crate) async fn end(&self, log: Log) -> Result<u64, ClientError> {
        let found =
            self.client.find_offset(&self.name(log), PartitionId::ZERO, StartFrom::Latest).await;
        Ok(found?.offset.get())
    }

    /// Reads a log up to its present end.
    pub(crate) async fn read(&self, log: Log, from: StartFrom) -> Result<Consumer, Failure> {
        let config = ConsumerConfig { from, stop: Stop::AtEnd, ..ConsumerConfig::default() };
        self.client.consumer(&self.name(log), config).await.map_err(explain)
    }

    /// Returns the newest snapshot of the state.
    pub(crate) async fn snapshot(&self) -> Result<Option<LedgerState>, Failure> {
        let Some(last) = self.end(Log::State).await.map_err(explain)?.checked_sub(1) else {
            return Ok(None);
        };
        // The service may replace this snapshot at any time.
        let config = ConsumerConfig {
            from: StartFrom::Offset(last.into()),
            on_out_of_range: OnOutOfRange::Earliest,
            stop: Stop::AtEnd,
            ..ConsumerConfig::default()
        };
        let consumer = self.client.consumer(&self.name(Log::State), config).await;
        let batch = consumer.map_err(explain)?.next().await.map_err(explain)?;
        let record = batch.iter().flat_map(pyralog_client::FetchedBatch::records).last();
        record.map(|it| self.decode(Log::State, it.value)).transpose()
    }

    /// Returns the state after all stored blocks, without changing any log.
    pub(crate) async fn state(&self) -> Result<LedgerState, Failure> {
        let snapshot = match self.end(Log::State).await {
            Err(ClientError::UnknownLog { .. }) => None,
            _ => self.snapshot().await?,
        };
        let mut state = snapshot.ok_or_else(|| {
            Failure::failed(format!("this cluster has no ledger named {}", self.ledger))
                .hint("`pyralog network ledger run` creates it")
        })?;
        let mut blocks = self.blocks_from(state.height).await?;
        while let Some(batch) = blocks.next().await.map_err(explain)? {
            for record in batch.records() {
                state.apply(self.decode(Log::Blocks, record.value)?).map_err(Failure::failed)?;
            }
        }
        Ok(state)
    }

    pub(crate) async fn blocks_from(&self, height: u64) -> Result<Consumer, Failure> {
        self.read(Log::Blocks, StartFrom::Offset((height - 1).into())).await
    }

    /// Returns as many of the first of these blocks as fit in one response to a peer.
    pub(crate) async fn transfer(
        &self,
        heights: std::ops::Range<u64>,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let (mut consumer, mut blocks, mut bytes) =
            (self.blocks_from(heights.start).await?, vec![], 0);
        while let Some(batch) = consumer.next().await.map_err(explain)? {
            for record in batch.records() {
                if bytes >= TRANSFER_BYTES || !heights.contains(&(record.offset.get() + 1)) {
                    return Ok(blocks);
                }
                let block = record.value.unwrap_or_default();
                bytes += block.len();
                blocks.push(block.to_vec());
            }
        }
        Ok(blocks)
    }

    /// Appends an action for the service to submit, and returns its offset.
    pub(crate) async fn act(&self, action: &Action) -> Result<u64, ClientError> {
        let (name, bytes) = (self.name(Log::Actions), encode(action));
        let mut producer = self.client.producer(&name, ProducerConfig::default()).await?;
        let offset = producer.send((&bytes).into()).await?.await?.offset;
        producer.close().await?;
        Ok(offset.get())
    }

    pub(crate) fn decode<T: BorshDeserialize>(
        &self,
        log: Log,
        value: Option<&[u8]>,
    ) -> Result<T, Failure> {
        borsh::from_slice(value.unwrap_or_default()).map_err(|error| {
            Failure::failed(format!("{} has an invalid record: {error}", self.name(log)))
        })
    }
}

impl SealedWriter {
    /// Buffers a record, unless the log already has that offset.
    pub(crate) fn push(&mut self, offset: u64, record: &Record<'_>) -> Result<(), Failure> {
        if offset < self.end {
            return Ok(());
        }
        let pushed = self.builder.push(offset.into(), record, Codec::None, &mut self.open);
        pushed.map_err(|error| Failure::failed(format!("{}: {error}", self.name)))?;
        self.end = offset + 1;
        if self.open.len() >= APPEND_BYTES {
            self.full.push(std::mem::take(&mut self.open));
        }
        Ok(())
    }

    /// Makes the buffered records durable.
    pub(crate) async fn flush(&mut self) -> Result<(), Failure> {
        self.builder.finish(self.end.into(), &mut self.open);
        self.full.push(std::mem::take(&mut self.open));
        for batches in self.full.drain(..).filter(|it| !it.is_empty()) {
            let appended = self.client.append_stored(&self.name, PartitionId::ZERO, batches).await;
            appended.map_err(explain)?;
        }
        Ok(())
    }
}
