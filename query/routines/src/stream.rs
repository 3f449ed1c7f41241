//! Runs a transform or an actor: calls a function for each record of one log, and appends its output to another, exactly once.
//!
//! A transaction of the log server commits the output together with the offsets of a consumer group. Creating the transactional
//! producer fences every earlier instance. The lease only keeps the other servers from competing.
//!
//! An actor is a transform with a state for each partition. Its function is deterministic, so a new instance restores the state by
//! replaying the records below the committed offsets and discarding their output. It skips the [dead letters](crate::dead_letters).

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use pyralog_batuta::{Error, ErrorKind, Host, JsonReader, Limits, Meter, Task, Value};
use pyralog_client::{
    Client, Consumer, ConsumerConfig, Durability, FetchedBatch, FetchedRecord, GroupMember, Lease,
    LeaseConfig, Offset, PartitionId, Record, StartFrom, TransactionConfig, TransactionalProducer,
};
use pyralog_engine::failure::{Failure, Status};
use pyralog_tables::module::{Routine, RoutineKind, StreamLogs};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::dead_letters::{DeadLetters, Source};
use crate::limits::{
    EMITTED_BYTES_MAX, LEASE_TTL, STATE_BYTES_MAX, STREAM_LINGER, STREAM_TRANSACTION_TIME,
    VALUE_BYTES_MAX,
};
use crate::program::Program;
use crate::values::{as_document, call_on_data, failure, host_error, unless_error};

/// The host function that adds a record to the output.
pub(crate) const EMIT: &str = "emit";

/// The function of a routine, and its states.
struct Processor {
    reader: JsonReader,
    task: Task,
    function: Value,
    /// The initial state, if the routine is an actor.
    initial: Option<Value>,
    states: BTreeMap<PartitionId, Value>,
    output: Output,
}

/// The records of one call, as JSON texts in one buffer.
#[derive(Default)]
struct Output {
    text: String,
    ends: Vec<usize>,
}

/// The only instance of a routine that can commit.
struct Instance<'a> {
    logs: &'a StreamLogs,
    dead_letters: Option<DeadLetters<'a>>,
    /// The dead letters of earlier instances of an actor.
    skipped: BTreeSet<Source>,
    processor: Processor,
    /// Whether a tombstone without output deletes its key in the output, which is the case for a transform into a compacted log.
    forwards_tombstones: bool,
    output_partitions: u32,
    producer: TransactionalProducer,
    group: GroupMember,
    /// The committed offsets when the instance started. The output of the records below them exists already.
    resumed: BTreeMap<PartitionId, Offset>,
    /// The offsets that the open transaction will commit, and its start.
    open: Option<(BTreeMap<PartitionId, Offset>, Instant)>,
}

/// Waits for the lease `id`, and then runs the routine for one partition, or for all, until it fails. `id` also names its consumer
/// group and its transactions.
pub(crate) async fn run(
    client: &Client,
    id: &str,
    (program, routine): (&Program, &Routine),
    logs: &StreamLogs,
    partition: Option<PartitionId>,
) -> Result<Infallible, Failure> {
    let is_actor = matches!(routine.kind, RoutineKind::Actor(_));
    let processor = Processor {
        reader: JsonReader::default(),
        task: program.interpreter.task(),
        function: program.part(&routine.name, "function")?,
        initial: is_actor.then(|| program.part(&routine.name, "state")).transpose()?,
        states: BTreeMap::new(),
        output: Output::default(),
    };
    check_logs(client, routine, logs).await?;
    let output = client.metadata(&logs.to).await?;
    let lease = acquire_lease(client, id).await?;
    // The producer comes first: it ends the transaction of the previous instance, which may change the offsets.
    let producer = client.transactional_producer(id, TransactionConfig::default()).await?;
    let group = Box::pin(client.join_group_for(id, &logs.from, partition.as_slice())).await?;
    let resumed: BTreeMap<_, _> = group.positions().into_iter().collect();
    let dead_letters = logs.errors.as_deref().map(|log| DeadLetters { id, log });
    let skipped = match dead_letters.as_ref().filter(|_| is_actor) {
        Some(it) => {
            it.sources(client, &resumed).await.map_err(|it| it.within("the dead letter log"))?
        }
        None => BTreeSet::new(),
    };
    let starts = resumed.iter().filter(|_| !is_actor);
    let starts = starts.map(|(partition, next)| (*partition, StartFrom::Offset(*next)));
    // An actor fails if it cannot replay its first record.
    let from = if is_actor { StartFrom::Offset(Offset::ZERO) } else { StartFrom::Earliest };
    let config = ConsumerConfig {
        from,
        partitions: partition.into_iter().collect(),
        ..ConsumerConfig::default()
    };
    let consumer = Box::pin(client.consumer_at(&logs.from, starts, config)).await?;
    let mut instance = Instance {
        logs,
        dead_letters,
        skipped,
        processor,
        forwards_tombstones: !is_actor && output.config.compaction.is_on,
        output_partitions: output.config.partitions,
        producer,
        group,
        resumed,
        open: None,
    };
    let Err(cause) = tokio::select! {
        ended = Box::pin(instance.consume(consumer)) => ended,
        () = lease.lost() => Err(taken_over()),
    };
    // An open transaction would block the readers of the output. If the call fails, the next instance ends the transaction.
    instance.producer.abort().await.ok();
    Err(cause)
}

/// Checks that the logs exist, and that those which the routine reads keep their records.
async fn check_logs(client: &Client, routine: &Routine, logs: &StreamLogs) -> Result<(), Failure> {
    let is_actor = matches!(routine.kind, RoutineKind::Actor(_));
    for log in logs.errors.iter().filter(|_| is_actor).chain([&logs.from]) {
        let config = client.describe_log(log).await?.config;
        // After a crash, a log that is not synced reuses the offsets of the records that it has lost.
        if config.durability != Durability::Synced || is_actor && config.compaction.is_on {
            let text = "must be synced, and the log of an actor must not be compacted";
            return Err(Failure::usage(format!("the log `{log}` {text}")));
        }
    }
    for log in logs.outputs() {
        client.metadata(log).await?;
    }
    // The function decides what its output reveals, but a dead letter is a copy of its record.
    if let Some(errors) = &logs.errors
        && is_encrypted(client, &logs.from).await?
        && !is_encrypted(client, errors).await?
    {
        let text = format!("the log `{errors}` must be encrypted, because `{}` is", logs.from);
        return Err(Failure::usage(text));
    }
    Ok(())
}

async fn is_encrypted(client: &Client, log: &str) -> Result<bool, Failure> {
    let id = client.describe_log(log).await?.id;
    Ok(client.wrapped_key(log, id).await?.is_some())
}

pub(crate) async fn acquire_lease(client: &Client, id: &str) -> Result<Lease, Failure> {
    let config = LeaseConfig { ttl: LEASE_TTL, ..LeaseConfig::default() };
    client.acquire_lease(id, config).await?.ok_or_else(taken_over)
}

pub(crate) fn taken_over() -> Failure {
    Failure::new(Status::Unavailable, "another server has taken over")
}

impl Instance<'_> {
    async fn consume(&mut self, mut consumer: Consumer) -> Result<Infallible, Failure> {
        loop {
            let next = if self.open.is_some() {
                timeout(STREAM_LINGER, consumer.next()).await.ok()
            } else {
                Some(consumer.next().await)
            };
            match next.transpose()? {
                None => {
                    self.pass_markers(&consumer);
                    self.commit().await?;
                }
                Some(None) => return Err(Failure::new(Status::Failure, "the input has ended")),
                Some(Some(batch)) => self.process(&batch).await?,
            }
            yield_now().await; // Lets the supervisor cancel this actor.
        }
    }

    /// Moves the offsets past the markers that end transactions in the input, so that the group shows no lag.
    fn pass_markers(&mut self, consumer: &Consumer) {
        let Some((offsets, _)) = &mut self.open else { return };
        for (partition, next) in consumer.positions() {
            offsets.entry(partition).and_modify(|it| *it = next.max(*it));
        }
    }

    async fn process(&mut self, batch: &FetchedBatch) -> Result<(), Failure> {
        let partition = batch.partition();
        let resumed = self.resumed.get(&partition).copied().unwrap_or(Offset::ZERO);
        for record in batch.records() {
            if self.skipped.remove(&Source::new(partition, &record)) {
                continue;
            }
            let error = self.processor.handle(partition, &record).err();
            // A record in the state of an earlier instance must stay in it. An error that depends on the load may not recur.
            let is_dead_letter = |error: &Error| {
                self.dead_letters.is_some()
                    && record.offset >= resumed
                    && !matches!(error.kind(), ErrorKind::Time | ErrorKind::Memory)
            };
            if let Some(error) = error.as_ref().filter(|it| !is_dead_letter(it)) {
                self.commit().await?;
                let place = format!("partition {partition}, offset {}", record.offset);
                return Err(failure(error.clone()).within(&place));
            }
            if record.offset >= resumed {
                self.append(partition, &record, error).await?;
            }
        }
        self.processor.check_state(partition).map_err(|it| failure(it).within("the state"))
    }

    /// Adds the output for a record to the transaction.
    async fn append(
        &mut self,
        partition: PartitionId,
        input: &FetchedRecord<'_>,
        error: Option<Error>,
    ) -> Result<(), Failure> {
        if self.open.is_none() {
            self.producer.begin().await?;
        }
        let headers: Vec<_> = input.headers.iter().collect();
        let FetchedRecord { key, value, create_time, .. } = *input;
        let record = Record { key, value, create_time: Some(create_time), ..Record::new(&[]) };
        let record = record.with_headers(&headers);
        if let (Some(error), Some(log)) = (error, &self.dead_letters) {
            let source = Source::new(partition, input);
            log.send(&mut self.producer, record, source, &failure(error)).await?;
        } else if self.forwards_tombstones
            && key.is_some()
            && value.is_none()
            && self.processor.output.ends.is_empty()
        {
            self.producer.send(&self.logs.to, record).await?;
        } else {
            // The producer would spread records without a key, and so lose their order.
            let partition =
                key.is_none().then(|| PartitionId::new(partition.get() % self.output_partitions));
            let (Output { text, ends }, mut start) = (&self.processor.output, 0);
            for &end in ends {
                let value = Some(&text.as_bytes()[start..end]);
                self.producer.send(&self.logs.to, Record { value, partition, ..record }).await?;
                start = end;
            }
        }
        let (offsets, began) = self.open.get_or_insert_with(|| (BTreeMap::new(), Instant::now()));
        offsets.insert(partition, Offset::new(input.offset.get() + 1));
        if began.elapsed() >= STREAM_TRANSACTION_TIME { self.commit().await } else { Ok(()) }
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        let Some((offsets, _)) = self.open.take() else { return Ok(()) };
        Box::pin(self.producer.send_offsets(&mut self.group, offsets)).await?;
        Ok(Box::pin(self.producer.commit()).await?)
    }
}

impl Processor {
    /// Calls the function for a record, and replaces the output. After an error, the state is unchanged.
    fn handle(&mut self, partition: PartitionId, record: &FetchedRecord<'_>) -> Result<(), Error> {
        self.output.text.clear();
        self.output.ends.clear();
        let meter = &mut Meter::new(Limits::default());
        let value = match record.value.map(str::from_utf8) {
            Some(Ok(text)) => as_document(self.reader.read(text, meter)?, text),
            Some(Err(error)) => return Err(host_error(error)),
            None => Value::Nil,
        };
        let Some(initial) = &self.initial else {
            return match call_on_data(&mut self.task, &self.function, [value], &mut self.output)? {
                Value::Nil => Ok(()),
                result => self.output.push(&result, meter),
            };
        };
        let state = self.states.get(&partition).unwrap_or(initial).clone();
        let state = self.task.call(&self.function, [state, value], &mut self.output)?;
        self.states.insert(partition, unless_error(state)?);
        Ok(())
    }

    fn check_state(&self, partition: PartitionId) -> Result<(), Error> {
        let meter = &mut Meter::new(Limits { memory_bytes: STATE_BYTES_MAX, ..Limits::default() });
        self.states.get(&partition).map_or(Ok(()), |state| state.to_source(meter).map(drop))
    }
}

impl Output {
    fn push(&mut self, value: &Value, meter: &mut Meter) -> Result<(), Error> {
        let start = self.text.len();
        value.write_json(&mut self.text, meter)?;
        if self.text.len() - start > VALUE_BYTES_MAX {
            return Err(host_error(format!("a record can have {} MiB", VALUE_BYTES_MAX >> 20)));
        }
        self.ends.push(self.text.len());
        if self.text.len() + size_of_val(&self.ends[..]) > EMITTED_BYTES_MAX {
            return Err(host_error(format!("a call can emit {} MiB", EMITTED_BYTES_MAX >> 20)));
        }
        Ok(())
    }
}

impl Host for Output {
    fn call(&mut self, name: &str, arguments: &[Value], meter: &mut Meter) -> Result<Value, Error> {
        match (name, arguments) {
            (EMIT, [value]) => self.push(value, meter).map(|()| Value::Nil),
            _ => Err(host_error(
                "a transform or an actor can only compute, and emit one value at a time",
            )),
        }
    }
}
