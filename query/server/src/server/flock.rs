//! Carries the frames of a [flock](pyralog_actors::Flock) of query servers through the log `_flock.NAME`.
//!
//! The log orders the frames, and the log server authenticates and authorizes the members. A query server therefore needs no further
//! port, certificate or address.

use std::sync::Arc;

use pyralog_actors::{ActorRef, ChildSpec, Frame, Mailbox, mailbox};
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, ErrorCode, LogChanges, LogOptions, PartitionId,
    Producer, ProducerConfig, Record, StartFrom, Stop,
};
use pyralog_engine::failure::{Failure, Status, refused};

use super::Shared;
use crate::limits::{FLOCK_FRAMES_MAX, FLOCK_RETENTION_MS};

/// Returns a name for this process, such as `db7:7490/5f3a09c2`. The random part distinguishes it from its predecessors.
pub(super) fn member_name(port: u16) -> Result<String, Failure> {
    let random = getrandom::u32().map_err(|it| Failure::new(Status::Failure, it.to_string()))?;
    Ok(format!("{}:{port}/{random:08x}", rustix::system::uname().nodename().to_string_lossy()))
}

/// Returns the actor that connects this server to a flock. It fails with the log server, and rejoins when it restarts.
pub(super) fn member(shared: &Arc<Shared>, flock: &str) -> ChildSpec {
    let (shared, log) = (Arc::clone(shared), format!("_flock.{flock}"));
    ChildSpec::task("flock", move || Box::pin(connect(Arc::clone(&shared), log.clone())))
}

async fn connect(shared: Arc<Shared>, log: String) -> Result<(), Failure> {
    let client = shared.logins.own().await?.0.client.clone();
    let (consumer, producer) = open(&client, &log).await.map_err(refused)?;
    let ((outgoing, unsent), (received, incoming)) =
        (mailbox(FLOCK_FRAMES_MAX), mailbox(FLOCK_FRAMES_MAX));
    tokio::select! {
        () = shared.flock.connect(outgoing, incoming) => Ok(()),
        result = write(producer, unsent) => result.map_err(refused),
        result = read(consumer, received) => result.map_err(refused),
    }
}

/// Creates the log if necessary. The consumer starts at its current end, so it sees the responses to the producer's first frame.
async fn open(client: &Client, log: &str) -> Result<(Consumer, Producer), ClientError> {
    if let Err(ClientError::UnknownLog { .. }) = client.metadata(log).await {
        let create = |changeable| {
            client.create_log_with(
                log,
                LogOptions { partitions: Some(1), changeable, ..LogOptions::default() },
            )
        };
        let (age, default) = (Some(FLOCK_RETENTION_MS), LogChanges::default);
        let created = match create(LogChanges {
            retention_ms: age,
            segment_age_ms: age,
            ..default()
        })
        .await
        {
            // A server without a data directory has only in-memory logs, which have a time to live instead.
            Err(error) if error.code() == Some(ErrorCode::InvalidConfig) => {
                create(LogChanges { ttl_ms: age, ..default() }).await
            }
            created => created,
        };
        match created {
            Err(error) if error.code() != Some(ErrorCode::LogExists) => return Err(error),
            _ => {}
        }
    }
    let partition = PartitionId::new(0);
    let start =
        StartFrom::Offset(client.find_offset(log, partition, StartFrom::Latest).await?.offset);
    let config = ConsumerConfig {
        from: start,
        stop: Stop::Never,
        partitions: vec![partition],
        ..ConsumerConfig::default()
    };
    Ok((
        client.consumer(log, config).await?,
        client.producer(log, ProducerConfig::default()).await?,
    ))
}

async fn write(mut producer: Producer, frames: Mailbox<Frame>) -> Result<(), ClientError> {
    while let Some(frame) = frames.receive().await {
        let text = serde_json::to_vec(&frame).expect("a frame is JSON");
        let record = Record { partition: Some(PartitionId::new(0)), ..Record::new(&text) };
        // Waiting for each acknowledgement ensures that no frame follows a lost one.
        producer.send(record).await?.await?;
    }
    Ok(())
}

async fn read(mut consumer: Consumer, frames: ActorRef<Frame>) -> Result<(), ClientError> {
    while let Some(batch) = consumer.next().await? {
        // A later release may add kinds of frames.
        let known = batch.records().filter_map(|it| serde_json::from_slice(it.value?).ok());
        for frame in known.collect::<Vec<Frame>>() {
            frames.send(frame).await.ok(); // The mailbox closes only with this actor.
        }
    }
    Ok(())
}
