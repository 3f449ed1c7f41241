//! Carries the rows of one task to one other task.
//!
//! One connection has several partitions, and each partition has its own credit: the producer sends a batch only after the
//! consumer has taken an earlier one. The consumer can therefore always read the socket. With a bound on the whole connection, a
//! partition that nobody reads yet would block the one that a merge or a join is waiting for.
//!
//! A partition is complete only with its [`Item::End`], so a closed connection never passes for the end of the rows.

use std::io::{self, Cursor};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch, RecordBatchOptions};
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::{Result, exec_datafusion_err};
use datafusion::physical_plan::metrics::Count;
use futures_util::future::select;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};

use super::connection::{MessageReader, PeerConnection, RemoteFailure};
use super::planner::catch_panics;
use super::{DistributedQueries, Member, lost};
use crate::bridge::channels::{Semaphore, mpsc};
use crate::bridge::within;
use crate::error::external;
use crate::failure::{Failure, explain};
use crate::limits::{EXCHANGE_BATCHES_MAX, JOIN_WAIT};

pub(super) type Batches = BoxStream<'static, Result<RecordBatch>>;

/// The first message of a consumer. The later messages identify a partition by its index in `partitions`.
#[derive(Serialize, Deserialize)]
pub(super) struct Fetch {
    pub(super) query: String,
    pub(super) stage: usize,
    pub(super) partitions: Range<usize>,
}

#[derive(Serialize, Deserialize)]
enum Demand {
    More(usize),
    Stop(usize),
}

#[derive(Serialize, Deserialize)]
enum Item {
    /// The body is a batch.
    Rows,
    End,
    Failed(RemoteFailure),
}

/// The header and the body of a producer's message.
type Message = ((usize, Item), Vec<u8>);

/// The consumer's end of a partition.
struct Partition {
    index: usize,
    producer: Member,
    messages: mpsc::Receiver<Message>,
    /// It holds at most one demand for each credit.
    demands: mpsc::UnboundedSender<Demand>,
    /// The connection closes with its last partition.
    _connection: Arc<SpawnedTask<()>>,
}

/// Requests partitions from `producer`, and returns their rows. Adds the received bytes to `counters`.
pub(super) async fn fetch(
    connection: PeerConnection,
    producer: &Member,
    request: &Fetch,
    counters: [Count; 2],
) -> io::Result<Vec<Batches>> {
    let PeerConnection { mut reader, mut writer } = connection;
    writer.send(request, &[]).await?;
    let (demands, mut unsent) = mpsc::unbounded_channel::<Demand>();
    let channels = request.partitions.clone().map(|_| mpsc::channel(EXCHANGE_BATCHES_MAX));
    let (senders, receivers): (Vec<_>, Vec<_>) = channels.unzip();
    let read = async move {
        while let Ok(message @ ((index, _), _)) = reader.receive::<(usize, Item)>().await
            && let Some(sender) = senders.get(index)
        {
            for counter in &counters {
                counter.add(message.1.len());
            }
            sender.send(message).await.ok(); // The plan may have dropped the partition.
        }
    };
    let write = async move {
        while let Some(demand) = unsent.recv().await
            && writer.send(&demand, &[]).await.is_ok()
        {}
    };
    let connection = Arc::new(SpawnedTask::spawn(async {
        select(pin!(read), pin!(write)).await;
    }));
    let partitions = receivers.into_iter().enumerate().map(|(index, messages)| {
        let (producer, demands) = (producer.clone(), demands.clone());
        let partition =
            Partition { index, producer, messages, demands, _connection: Arc::clone(&connection) };
        stream::try_unfold(partition, Partition::next).boxed()
    });
    Ok(partitions.collect())
}

impl Partition {
    async fn next(mut self) -> Result<Option<(RecordBatch, Self)>> {
        match self.messages.recv().await {
            None => Err(external(lost(&self.producer, "it closed before the last row"))),
            Some(((_, Item::Failed(failure)), _)) => {
                Err(external(Failure::from(failure).within(&self.producer.address)))
            }
            Some(((_, Item::End), _)) => Ok(None),
            Some(((_, Item::Rows), body)) => {
                // If the connection has closed, the next call reports that.
                self.demands.send(Demand::More(self.index)).ok();
                let batch = StreamReader::try_new(Cursor::new(body), None)?.next();
                Ok(Some((batch.ok_or_else(|| exec_datafusion_err!("a batch is empty"))??, self)))
            }
        }
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        // Otherwise the producer would keep the rows of this partition in memory.
        self.demands.send(Demand::Stop(self.index)).ok(); // The connection may have closed.
    }
}

impl DistributedQueries {
    /// Sends the rows that another server requests, until it closes the connection or the query ends.
    pub async fn serve_rows(&self, connection: PeerConnection) {
        let PeerConnection { mut reader, mut writer } = connection;
        let request = within(JOIN_WAIT, reader.receive::<Fetch>()).await;
        let Some(Ok((request, _))) = request else { return };
        let Some(part) = self.0.read(|all| all.get(&request.query).cloned()) else { return };
        let (messages, mut unsent) = mpsc::channel::<Message>(1);
        let write = async {
            while let Some((header, body)) = unsent.recv().await
                && writer.send(&header, &body).await.is_ok()
            {}
        };
        let produce = async {
            if let Some(partitions) = part.execute(request.stage, request.partitions).await {
                produce_on_demand(partitions, &mut reader, &messages).await;
            }
        };
        select(select(pin!(write), pin!(produce)), pin!(part.ended())).await;
    }
}

async fn produce_on_demand(
    partitions: Vec<Batches>,
    demands: &mut MessageReader,
    messages: &mpsc::Sender<Message>,
) {
    let start = |(index, batches)| {
        let credit = Arc::new(Semaphore::new(EXCHANGE_BATCHES_MAX));
        let task = produce(index, catch_panics(batches), Arc::clone(&credit), messages.clone());
        Some((credit, SpawnedTask::spawn(task)))
    };
    let mut running: Vec<_> = partitions.into_iter().enumerate().map(start).collect();
    while let Ok((demand, _)) = demands.receive().await {
        match demand {
            Demand::More(index) if let Some(Some((credit, _))) = running.get(index) => {
                credit.add_permits(1);
            }
            Demand::Stop(index) if let Some(partition) = running.get_mut(index) => {
                *partition = None;
            }
            _ => return,
        }
    }
}

async fn produce(
    index: usize,
    mut batches: Batches,
    credit: Arc<Semaphore>,
    messages: mpsc::Sender<Message>,
) {
    while let Ok(permit) = credit.acquire().await {
        permit.forget();
        let next = batches.try_next().await.and_then(|it| it.as_ref().map(encode).transpose());
        let (item, body) = match next {
            Ok(Some(body)) => (Item::Rows, body),
            Ok(None) => (Item::End, Vec::new()),
            Err(error) => (Item::Failed((&explain(&error)).into()), Vec::new()),
        };
        let is_last = !matches!(item, Item::Rows);
        if messages.send(((index, item), body)).await.is_err() || is_last {
            return;
        }
    }
}

fn encode(batch: &RecordBatch) -> Result<Vec<u8>> {
    // A column of string views refers to whole buffers, also to the strings that a filter has removed.
    let compact = |column: &ArrayRef| match column.as_string_view_opt() {
        Some(strings) => Arc::new(strings.gc()),
        None => Arc::clone(column),
    };
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    let columns = batch.columns().iter().map(compact).collect();
    let batch = RecordBatch::try_new_with_options(batch.schema(), columns, &options)?;
    let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref())?;
    writer.write(&batch)?;
    Ok(writer.into_inner()?)
}
