//! Consumers, with and without a consumer group.
//!
//! The Rust client tracks positions per batch, whereas Python takes single records. The [`Reader`] keeps the rest of the
//! current batch, and corrects every position that it reports or commits, so that no commit covers those records.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyralog_client::{
    self as native, ClientError, ConsumerConfig, FetchedBatch, GroupConsumer, GroupMember, Offset,
    PartitionId, PublicKey, StartFrom, Stop, Timestamp, Verify,
};
use tokio::sync::MappedMutexGuard;
use tokio::time::{Instant, timeout};

use crate::error::{choose, exception, usage};
use crate::shared::{Shared, State, duration};

/// The longest time for which a poll holds the lock. A `close` or `commit` from another thread waits this long.
const POLL_SLICE: Duration = Duration::from_millis(200);

/// A start position: `earliest`, `latest`, `#offset` or `#time`, and the offset or the time in microseconds.
type Start = (String, i64);

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct ConsumerOptions {
    /// The name of the consumer group, and whether this consumer is its only member.
    pub(crate) group: Option<(String, bool)>,
    pub(crate) read_level: String,
    start: Start,
    stop_at_end: bool,
    partitions: Vec<u32>,
    verify: bool,
    keys: Vec<String>,
    trust_file: Option<PathBuf>,
}

/// A record that a consumer has read.
#[pyclass(frozen, get_all, module = "pyralog")]
pub(crate) struct Record {
    /// The partition that stores the record.
    partition: u32,
    /// The position of the record in its partition.
    offset: u64,
    /// The key, or None if the record has no key.
    key: Option<Vec<u8>>,
    /// The value, or None for a tombstone.
    value: Option<Vec<u8>>,
    /// The headers as (name, value) pairs, in the producer's order.
    headers: Vec<(String, Option<Vec<u8>>)>,
    /// The create time, in microseconds since the Unix epoch.
    timestamp_us: i64,
}

#[pyclass(frozen, module = "pyralog._native")]
pub(crate) struct Consumer {
    shared: Shared<Reader>,
    /// Whether the next call must return to the committed offsets. Setting a flag cannot fail or be interrupted, so
    /// the input of an aborted transaction is never skipped.
    must_rewind: Arc<AtomicBool>,
}

/// Gives a background task access to a consumer's [`Reader`].
pub(crate) struct ReaderAccess(Arc<State<Reader>>, Arc<AtomicBool>);

/// The state of a consumer.
pub(crate) struct Reader {
    source: Source,
    config: ConsumerConfig,
    /// The records of the current batch that Python has not received.
    ready: VecDeque<Record>,
    /// The first record of the last poll, which the application may still be processing.
    in_progress: Option<(u32, u64)>,
    /// An error that Python has not received.
    failure: Option<ClientError>,
    has_ended: bool,
}

enum Source {
    Plain(native::Consumer),
    Exclusive(native::Consumer, Box<GroupMember>),
    Balanced(Box<GroupConsumer>),
}

#[pymethods]
impl Record {
    fn __repr__(&self, py: Python<'_>) -> String {
        let show = |data: &Option<Vec<u8>>| {
            data.as_ref().map_or("None".to_owned(), |data| format!("{:?}", PyBytes::new(py, data)))
        };
        let (key, value) = (show(&self.key), show(&self.value));
        let Self { partition, offset, .. } = self;
        format!("Record(partition={partition}, offset={offset}, key={key}, value={value})")
    }
}

#[pymethods]
impl Consumer {
    /// Returns up to `count` records of one partition, no records after the timeout, or `None` at the end.
    fn poll(
        &self,
        py: Python<'_>,
        count: usize,
        timeout: Option<f64>,
    ) -> PyResult<Option<Vec<Record>>> {
        let limit = timeout.map_or(Ok(Duration::MAX), |seconds| duration(py, seconds))?;
        let (state, began, mut has_waited) = (self.shared.state(py)?, Instant::now(), false);
        loop {
            // Records leave the reader only here, where no signal handler can run and discard them.
            if let Some(mut reader) = state.try_lock()
                && !self.must_rewind.load(Ordering::Relaxed)
            {
                let count = count.min(reader.ready.len());
                reader.in_progress = reader.first_ready();
                if count > 0 {
                    return Ok(Some(reader.ready.drain(..count).collect()));
                } else if let Some(error) = reader.failure.take() {
                    drop(reader);
                    return Err(exception(py, &error));
                } else if reader.has_ended {
                    return Ok(None);
                }
            }
            let left = limit.saturating_sub(began.elapsed());
            if has_waited && left.is_zero() {
                return Ok(Some(Vec::new()));
            }
            self.call(py, |reader| async move {
                reader.lock().await?.fill(left.min(POLL_SLICE)).await;
                Ok(())
            })?;
            py.check_signals()?;
            has_waited = true;
        }
    }

    fn positions(&self, py: Python<'_>) -> PyResult<BTreeMap<u32, u64>> {
        let positions = self.call(py, |it| async move { Ok(it.lock().await?.positions()) })?;
        Ok(positions.into_iter().map(|(partition, next)| (partition.get(), next.get())).collect())
    }

    #[expect(clippy::needless_pass_by_value, reason = "pyo3 extracts tuples by value")]
    fn seek(&self, py: Python<'_>, partition: u32, to: Start) -> PyResult<()> {
        let to = start_from(py, &to)?;
        self.call(py, |reader| async move { reader.lock().await?.seek(partition, to).await })
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, |reader| async move { reader.lock().await?.commit().await })
    }

    fn rewind(&self) {
        self.must_rewind.store(true, Ordering::Relaxed);
    }

    fn close(&self, py: Python<'_>, failed: bool) -> PyResult<()> {
        self.shared.run(py, |state| async move {
            let Some(reader) = state.slot().await.take() else { return Ok(()) };
            let unprocessed = reader.in_progress.filter(|_| failed).or(reader.first_ready());
            reader.leave(unprocessed).await
        })
    }
}

impl Consumer {
    pub(crate) fn new(shared: Shared<Reader>) -> Self {
        Self { shared, must_rewind: Arc::default() }
    }

    pub(crate) fn reader(&self, py: Python<'_>) -> PyResult<ReaderAccess> {
        Ok(ReaderAccess(self.shared.state(py)?, Arc::clone(&self.must_rewind)))
    }

    fn call<R: Send + 'static, F>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(ReaderAccess) -> F,
    ) -> PyResult<R>
    where
        F: Future<Output = Result<R, ClientError>> + Send + 'static,
    {
        self.shared.run(py, |state| call(ReaderAccess(state, Arc::clone(&self.must_rewind))))
    }
}

impl ReaderAccess {
    /// Waits for exclusive access, and returns to the committed offsets if that was requested.
    pub(crate) async fn lock(&self) -> Result<MappedMutexGuard<'_, Reader>, ClientError> {
        let mut guard = self.0.lock().await?;
        if self.1.load(Ordering::Relaxed) {
            let reader = &mut *guard;
            if let Source::Exclusive(consumer, member) = &mut reader.source {
                *consumer = Box::pin(member.consumer(reader.config.clone())).await?;
                (reader.ready, reader.failure, reader.has_ended) = Default::default();
            }
            self.1.store(false, Ordering::Relaxed);
        }
        Ok(guard)
    }
}

impl Reader {
    pub(crate) async fn open(
        client: native::Client,
        log: String,
        group: Option<(String, bool)>,
        config: ConsumerConfig,
    ) -> Result<Self, ClientError> {
        // Joining fences the group's current consumer, so invalid settings must fail before that.
        config.check()?;
        let source = match group {
            None => Source::Plain(client.consumer(&log, config.clone()).await?),
            Some((group, true)) => {
                let mut member = Box::new(client.join_group(&group, &log).await?);
                Source::Exclusive(member.consumer(config.clone()).await?, member)
            }
            Some((group, false)) => {
                Source::Balanced(client.group_consumer(&group, &log, config.clone()).await?.into())
            }
        };
        let (ready, in_progress, failure, has_ended) = Default::default();
        Ok(Self { source, config, ready, in_progress, failure, has_ended })
    }

    pub(crate) async fn send_offsets(
        &mut self,
        producer: &mut native::TransactionalProducer,
    ) -> Result<(), ClientError> {
        let positions = self.positions();
        let Source::Exclusive(_, member) = &mut self.source else {
            let problem = "a transaction needs a consumer with a group and exclusive=True";
            return Err(ClientError::Transaction { problem });
        };
        producer.send_offsets(member, positions).await
    }

    /// Waits for the next batch, unless the reader already has something to report.
    async fn fill(&mut self, limit: Duration) {
        if !self.ready.is_empty() || self.failure.is_some() {
            return;
        }
        self.in_progress = None;
        let next = async {
            match &mut self.source {
                Source::Plain(consumer) | Source::Exclusive(consumer, _) => consumer.next().await,
                Source::Balanced(consumer) => consumer.next().await.map(Some),
            }
        };
        match timeout(limit, next).await {
            Ok(Ok(Some(batch))) => self.ready.extend(records(&batch)),
            Ok(Ok(None)) if self.config.stop == Stop::AtEnd => self.has_ended = true,
            Ok(Ok(None)) => {
                let problem =
                    "every partition has stopped after an error: seek, or close the consumer";
                self.failure = Some(ClientError::Transaction { problem });
            }
            Ok(Err(error)) => self.failure = Some(error),
            Err(_elapsed) => {}
        }
    }

    fn first_ready(&self) -> Option<(u32, u64)> {
        self.ready.front().map(|record| (record.partition, record.offset))
    }

    fn positions(&self) -> BTreeMap<PartitionId, Offset> {
        let fetched = match &self.source {
            Source::Plain(consumer) | Source::Exclusive(consumer, _) => consumer.positions(),
            Source::Balanced(consumer) => consumer.positions(),
        };
        let mut positions = BTreeMap::from_iter(fetched);
        positions
            .extend(self.first_ready().map(|(id, next)| (PartitionId::new(id), Offset::new(next))));
        positions
    }

    async fn seek(&mut self, partition: u32, to: StartFrom) -> Result<(), ClientError> {
        match &mut self.source {
            Source::Plain(it) | Source::Exclusive(it, _) => it.seek(partition, to).await?,
            Source::Balanced(it) => it.seek(partition, to).await?,
        }
        self.ready.retain(|record| record.partition != partition);
        self.in_progress.take_if(|record| record.0 == partition);
        self.has_ended = false;
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), ClientError> {
        // A balanced consumer commits its own positions, so it must first give back the rest of the batch.
        if let (Source::Balanced(_), Some((partition, next))) = (&self.source, self.first_ready()) {
            self.seek(partition, StartFrom::Offset(next.into())).await?;
        }
        self.in_progress = None;
        let positions = self.positions();
        match &mut self.source {
            Source::Plain(_) => {
                Err(ClientError::Transaction { problem: "only a consumer with a group can commit" })
            }
            Source::Exclusive(_, member) => member.commit(positions).await,
            Source::Balanced(consumer) => consumer.commit().await,
        }
    }

    /// Leaves the group. A balanced consumer commits up to the first unprocessed record.
    async fn leave(self, unprocessed: Option<(u32, u64)>) -> Result<(), ClientError> {
        match self.source {
            Source::Plain(_) => Ok(()),
            Source::Exclusive(_, member) => match member.leave().await {
                Err(ClientError::GroupTaken { .. }) => Ok(()),
                left => left,
            },
            Source::Balanced(mut consumer) => {
                if let Some((partition, next)) = unprocessed {
                    consumer.seek(partition, StartFrom::Offset(next.into())).await?;
                }
                consumer.leave().await
            }
        }
    }
}

impl ConsumerOptions {
    pub(crate) fn config(&self, py: Python<'_>) -> PyResult<ConsumerConfig> {
        let parse = |key: &String| PublicKey::parse(key).map_err(|it| usage(py, &it.to_string()));
        Ok(ConsumerConfig {
            from: start_from(py, &self.start)?,
            partitions: self.partitions.iter().copied().map(PartitionId::new).collect(),
            stop: if self.stop_at_end { Stop::AtEnd } else { Stop::Never },
            verify: if self.verify { Verify::Every } else { Verify::Off },
            keys: self.keys.iter().map(parse).collect::<PyResult<_>>()?,
            trust_file: self.trust_file.clone(),
            ..ConsumerConfig::default()
        })
    }
}

fn start_from(py: Python<'_>, (kind, number): &Start) -> PyResult<StartFrom> {
    match (kind.as_str(), u64::try_from(*number)) {
        ("#offset", Ok(offset)) => Ok(StartFrom::Offset(offset.into())),
        ("#offset", Err(_)) => Err(usage(py, "an offset cannot be negative")),
        ("#time", _) => Ok(StartFrom::Time(Timestamp::new(*number))),
        _ => choose(py, kind, &[("earliest", StartFrom::Earliest), ("latest", StartFrom::Latest)]),
    }
}

fn records(batch: &FetchedBatch) -> impl Iterator<Item = Record> {
    let own = |data: Option<&[u8]>| data.map(<[u8]>::to_vec);
    batch.records().map(move |record| Record {
        partition: batch.partition().get(),
        offset: record.offset.get(),
        key: own(record.key),
        value: own(record.value),
        headers: record.headers.iter().map(|(name, value)| (name.to_owned(), own(value))).collect(),
        timestamp_us: record.create_time.get(),
    })
}
