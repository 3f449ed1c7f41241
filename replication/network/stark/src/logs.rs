//! Reads the values and the commitments of a declared field from the cluster.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use pyralog_client::{Client, ConsumerConfig, PublicKey, StartFrom, Verify};
use pyralog_formats::proof::SignedCheckpoint;
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status};
use tokio::time::{sleep, timeout};

use crate::FieldArgs;
use crate::declaration::{Commitment, Declaration};

/// The longest wait for a batch or a checkpoint. A server signs every second by default.
const WAIT_MAX: Duration = Duration::from_mins(2);

const CHECKPOINT_POLL: Duration = Duration::from_millis(50);

/// The commitments of one partition by their end, each with its offset in the commitments log.
pub(crate) type Commitments = BTreeMap<(u64, u64), Commitment>;

/// A declared field and a connection to its cluster.
pub(crate) struct DeclaredLog {
    pub(crate) client: Client,
    pub(crate) declaration: Declaration,
    pub(crate) partitions: u32,
    /// The keys with which reads are verified. If there are none, reads are not verified.
    keys: Vec<PublicKey>,
}

impl DeclaredLog {
    pub(crate) async fn open(arguments: &FieldArgs, keys: &[PublicKey]) -> Result<Self, Failure> {
        let declaration = Declaration::read(&arguments.declaration)?;
        let client = arguments.cluster.connect().await?;
        let found = client.describe_log(&declaration.log).await.map_err(explain)?;
        if found.id.get() != declaration.log_id {
            return Err(Failure::failed(format!(
                "the declaration is for another log {}",
                found.name
            )));
        }
        Ok(Self { client, declaration, partitions: found.config.partitions, keys: keys.to_vec() })
    }

    /// Returns the offsets that a partition holds.
    pub(crate) async fn offsets(&self, log: &str, partition: u32) -> Result<Range<u64>, Failure> {
        let found = self.client.find_offset(log, partition, StartFrom::Latest).await;
        found.map(|it| it.low.get()..it.high.get()).map_err(explain)
    }

    /// Returns the commitments of this declaration, by partition.
    pub(crate) async fn commitments(&self) -> Result<BTreeMap<u32, Commitments>, Failure> {
        let (log, id) = (self.declaration.commitments_log(), self.declaration.id());
        let mut found = BTreeMap::<u32, Commitments>::new();
        let keep = |offset, bytes: &[u8]| {
            if let Some(it) = Commitment::decode(bytes).filter(|it| it.record.declaration == id) {
                let partition = found.entry(it.checkpoint().partition.get()).or_default();
                partition.insert((it.end(), offset), it);
            }
            Ok(())
        };
        self.read(&log, 0, self.offsets(&log, 0).await?, keep).await?;
        Ok(found)
    }

    /// Passes the offset and the value of each record in the range to `visit`.
    pub(crate) async fn read(
        &self,
        log: &str,
        partition: u32,
        mut offsets: Range<u64>,
        mut visit: impl FnMut(u64, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let start = self.offsets(log, partition).await?.start;
        if !offsets.is_empty() && offsets.start < start {
            let text = format!(
                "partition {partition} of {log} has deleted its records before offset {start}"
            );
            return Err(
                Failure::failed(text).hint("a new declaration covers the remaining records")
            );
        }
        let config = ConsumerConfig {
            from: StartFrom::Offset(offsets.start.into()),
            partitions: vec![partition.into()],
            verify: if self.keys.is_empty() { Verify::Off } else { Verify::Every },
            keys: self.keys.clone(),
            ..ConsumerConfig::default()
        };
        let mut consumer = self.client.consumer(log, config).await.map_err(explain)?;
        let stalled = || Failure::new(Status::Unavailable, format!("cannot read {log}"));
        while !offsets.is_empty() {
            let batch = timeout(WAIT_MAX, consumer.next()).await.map_err(|_| stalled())?;
            let batch = batch.map_err(explain)?.ok_or_else(stalled)?;
            for (record, offset) in batch.records().zip(&mut offsets) {
                if record.offset.get() != offset {
                    return Err(Failure::failed(format!("{log} has no record at offset {offset}")));
                }
                visit(offset, record.value.unwrap_or_default())?;
            }
        }
        Ok(())
    }

    /// Waits for a signed checkpoint that covers the records before `end`.
    pub(crate) async fn checkpoint(
        &self,
        log: &str,
        partition: u32,
        end: u64,
    ) -> Result<SignedCheckpoint, Failure> {
        let wait = async {
            loop {
                let state = self.client.checkpoint(log, partition.into()).await.map_err(explain)?;
                match state.signed.filter(|it| it.checkpoint().end_offset.get() >= end) {
                    Some(signed) => return Ok(signed),
                    None => sleep(CHECKPOINT_POLL).await,
                }
            }
        };
        let late = format!("the server has not signed the latest records of {log}");
        timeout(WAIT_MAX, wait).await.map_err(|_| Failure::new(Status::Unavailable, late))?
    }
}
