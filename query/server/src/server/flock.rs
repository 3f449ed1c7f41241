//! Carries the frames of a [flock](pyralog_actors::Flock) of query servers through the log `_flock.NAME`.
//!
//! The log orders the frames, so a query server needs no list of addresses. Every frame is sealed with the [key] of the flock. A
//! grant on the log therefore lets an account neither read nor forge one. It can repeat a frame, but a request names the process
//! and the actor that it is for, and neither name is ever reused.

pub(super) mod key;

use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use pyralog_actors::limits::HEARTBEAT_INTERVAL;
use pyralog_actors::{ActorRef, ChildSpec, Frame, Mailbox, mailbox};
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, ErrorCode, Grant, LogChanges, LogOptions,
    PartitionId, Producer, ProducerConfig, Record, StartFrom, Stop,
};
use pyralog_engine::distributed::{DistributedQueries, Member, is_owner};
use pyralog_engine::failure::{Failure, Status, refused};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Shared;
use super::peers::pinning::fingerprint;
use crate::limits::{FLOCK_FRAMES_MAX, FLOCK_RETENTION_MS, PEER_CONNECTIONS_MAX};
use key::FlockKey;

/// The settings of a query server that joins a flock.
#[derive(Clone, Debug)]
pub struct FlockSettings {
    /// The name of the flock.
    pub name: String,
    /// The secret of all members. It is required if the log server has accounts.
    pub secret: Option<FlockSecret>,
    /// The number of records that a query must read from one log to be distributed.
    pub records_min: u64,
}

/// The secret of a flock. Its `Debug` output omits it.
#[derive(Clone)]
pub struct FlockSecret(pub Vec<u8>);

/// The state of a server that belongs to a flock.
pub(super) struct Membership {
    pub(super) settings: FlockSettings,
    pub(super) key: FlockKey,
    pub(super) queries: DistributedQueries,
    /// Limits the queries of other servers in which this one takes part.
    pub(super) workers: Semaphore,
    /// Limits the direct connections from other members.
    pub(super) connections: Arc<Semaphore>,
    build: OnceCell<String>,
}

/// The description in the heartbeats of a member.
#[derive(Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) member: Member,
    /// See [`Membership::build`].
    build: String,
    /// A hash of the settings and grants that decide which Iceberg tables the member can maintain.
    pub(super) iceberg: String,
    /// The same for the transforms and actors that it can run.
    pub(super) routines: String,
}

impl fmt::Debug for FlockSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("FlockSecret")
    }
}

impl Membership {
    pub(super) fn new(settings: FlockSettings, queries_max: usize) -> Arc<Self> {
        // A query has a connection for each stage and each pair of servers. If they run out, it runs on one server.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).ok();
        Arc::new(Self {
            key: FlockKey::new(&settings),
            settings,
            queries: DistributedQueries::default(),
            workers: Semaphore::new(queries_max),
            connections: Arc::new(Semaphore::new(PEER_CONNECTIONS_MAX)),
            build: OnceCell::new(),
        })
    }

    pub(super) fn has_secret(&self) -> bool {
        self.settings.secret.is_some()
    }

    /// Returns the hash of this program. The version would not suffice: the functions, the encoding of plans and the hash that
    /// assigns rows to servers can differ between two builds of one version.
    pub(super) async fn build(&self) -> io::Result<&str> {
        let hash = || {
            let program = OpenOptions::new().read(true).open("/proc/self/exe")?;
            io::Result::Ok(blake3::Hasher::new().update_reader(program)?.finalize().to_string())
        };
        Ok(self.build.get_or_try_init(async || spawn_blocking(hash).await?).await?)
    }

    /// Fails if accounts could use the missing secret to exceed their grants.
    async fn check_secret(&self, client: &Client) -> Result<(), Failure> {
        if self.has_secret() || client.rights().await?.account.is_empty() {
            return Ok(());
        }
        Err(Failure::usage("the log server has accounts, so a flock needs --flock-secret"))
    }
}

/// Returns the members that run the same program as this server, which is the first. It is empty until this server has joined.
pub(super) fn members(shared: &Shared) -> Vec<Description> {
    let mut all =
        shared.flock.descriptions().into_iter().map(serde_json::from_value::<Description>);
    let Some(Ok(own)) = all.next() else { return Vec::new() };
    let others: Vec<_> = all.flatten().filter(|it| it.build == own.build).collect();
    [own].into_iter().chain(others).collect()
}

/// Returns whether this server does the background work with this name, among the members that have the same `ability`.
pub(super) fn owns(shared: &Shared, ability: fn(&Description) -> &String, name: &str) -> bool {
    let all = members(shared);
    is_owner(all.iter().filter(|it| ability(it) == ability(&all[0])).map(|it| &it.member), name)
}

/// Returns a name for this process, such as `db7:7490/5f3a09c2`. The random part distinguishes it from its predecessors.
pub(super) fn member_name(port: u16) -> Result<String, Failure> {
    let random = getrandom::u32().map_err(|it| Failure::new(Status::Failure, it.to_string()))?;
    Ok(format!("{}:{port}/{random:08x}", host_name()))
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the actor that connects this server to a flock. It fails with the log server, and rejoins when it restarts.
pub(super) fn member(shared: &Arc<Shared>, membership: Arc<Membership>) -> ChildSpec {
    let shared = Arc::clone(shared);
    ChildSpec::task("flock", move || {
        Box::pin(connect(Arc::clone(&shared), Arc::clone(&membership)))
    })
}

async fn connect(shared: Arc<Shared>, membership: Arc<Membership>) -> Result<(), Failure> {
    let client = shared.logins.own().await?.0.client.clone();
    membership.check_secret(&client).await?;
    let (build, grants) = (membership.build().await?, client.rights().await?.grants);
    let log = format!("_flock.{}", membership.settings.name);
    let (consumer, producer) = open(&client, &log).await.map_err(refused)?;
    let ((outgoing, unsent), (received, incoming)) =
        (mailbox(FLOCK_FRAMES_MAX), mailbox(FLOCK_FRAMES_MAX));
    tokio::select! {
        biased;
        () = describe(&shared, &client, build, grants) => Ok(()),
        () = shared.flock.connect(outgoing, incoming) => Ok(()),
        result = write(producer, unsent, &membership.key) => result.map_err(refused),
        result = read((&client, consumer), received, &membership) => result,
    }
}

/// Keeps the description of this member current, because its certificate and its grants can change.
async fn describe(shared: &Shared, client: &Client, build: &str, mut grants: Vec<Grant>) {
    let listener: SocketAddr = shared.access.address;
    let address = if listener.ip().is_unspecified() {
        let host = shared.access.names.first().cloned().unwrap_or_else(host_name);
        format!("{host}:{}", listener.port())
    } else {
        listener.to_string()
    };
    loop {
        let ability = |settings: &dyn fmt::Debug| {
            blake3::hash(format!("{settings:?} {grants:?}").as_bytes()).to_string()
        };
        let (iceberg, routines) =
            (ability(&shared.settings.iceberg), ability(&shared.transform_logs));
        let certificate = shared.certificates.current().map(|it| fingerprint(&it));
        let member =
            Member { name: shared.flock.name().to_owned(), address: address.clone(), certificate };
        shared.flock.describe(json!(Description {
            member,
            build: build.to_owned(),
            iceberg,
            routines
        }));
        sleep(HEARTBEAT_INTERVAL).await;
        if let Ok(current) = client.rights().await {
            grants = current.grants;
        }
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

async fn write(
    mut producer: Producer,
    frames: Mailbox<Frame>,
    key: &FlockKey,
) -> Result<(), ClientError> {
    while let Some(frame) = frames.receive().await {
        let text = key.seal("frame", &frame);
        let record = Record { partition: Some(PartitionId::new(0)), ..Record::new(&text) };
        // Waiting for each acknowledgement ensures that no frame follows a lost one.
        producer.send(record).await?.await?;
    }
    Ok(())
}

async fn read(
    (client, mut consumer): (&Client, Consumer),
    frames: ActorRef<Frame>,
    membership: &Membership,
) -> Result<(), Failure> {
    let mut has_warned = false;
    while let Some(batch) = consumer.next().await? {
        // The first account may have been created since the last batch.
        membership.check_secret(client).await?;
        // Other records are forged, or belong to a flock with another secret, or have a kind that a later release has added.
        let known = batch.records().filter_map(|it| membership.key.open("frame", it.value?));
        let known: Vec<Frame> = known.collect();
        if known.len() < batch.records().count() && !std::mem::replace(&mut has_warned, true) {
            eprintln!(
                "warning: ignoring a server that has another flock secret, or a later release"
            );
        }
        for frame in known {
            frames.send(frame).await.ok(); // The mailbox closes only with this actor.
        }
    }
    Ok(())
}
