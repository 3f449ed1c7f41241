//! One of the two clusters: reads the state of its logs, changes their roles, and waits until the roles are enforced.

use std::time::Duration;

use pyralog_client::{
    Client, ClientError, ErrorCode, LogChanges, LogDescription, LogProperty, Offset, PartitionId,
};
use pyralog_formats::batch::{BuilderConfig, PushError, Record, RowsBuilder, nothing_in};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status};
use tokio::time::{Instant, sleep};

use crate::state::{LogFacts, LogIdentity, LogState, Role};

/// The property that stores a [`LogState`].
const STATE_PROPERTY: &str = "pyralog.mirror.state";

/// The time that the leaders of a log get to learn a new role. It allows for an election.
pub(crate) const FENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a server gets to open the partitions of a log that another process has just created.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An offset that no log reaches, so an append at this offset always fails.
const UNREACHABLE_OFFSET: u64 = 1 << 62;

/// A cluster, with the name that error messages use for it.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) client: Client,
    pub(crate) label: &'static str,
}

/// A log at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) facts: LogFacts,
    pub(crate) description: LogDescription,
    pub(crate) properties: Vec<LogProperty>,
}

/// Converts an error of the client to a failure that names the cluster.
pub(crate) trait At<T> {
    fn at(self, site: &Site) -> Result<T, Failure>;
}

impl<T> At<T> for Result<T, ClientError> {
    fn at(self, site: &Site) -> Result<T, Failure> {
        self.map_err(|error| explain(error).with_context(site.label))
    }
}

impl Site {
    pub(crate) const fn local(client: Client) -> Self {
        Self { client, label: "this cluster" }
    }

    /// Reads the end offsets of a log, and then its state. Returns `None` if the log does not exist.
    pub(crate) async fn find(&self, log: &str) -> Result<Option<Snapshot>, Failure> {
        let deadline = Instant::now() + CREATION_TIMEOUT;
        let description = loop {
            match self.client.describe_log(log).await {
                Err(ClientError::UnknownLog { .. }) => return Ok(None),
                Err(ClientError::Server(reply))
                    if reply.retry.is_retryable() && Instant::now() < deadline =>
                {
                    sleep(POLL_INTERVAL).await;
                }
                described => break described.at(self)?,
            }
        };
        let cluster = self.client.server().cluster;
        let identity = LogIdentity { cluster, log: description.id.get() };
        let properties = self.client.log_properties(log).await.at(self)?;
        if self.client.metadata(log).await.at(self)?.id != description.id {
            return Err(ClientError::LogReplaced { name: log.to_owned() }).at(self);
        }
        let state = stored_state(&properties).map_err(|it| it.with_context(self.label))?;
        let state = state.unwrap_or_else(|| LogState::initial(identity, description.created.get()));
        let ends = description.partitions.iter().map(|it| it.end.get()).collect();
        Ok(Some(Snapshot { facts: LogFacts { identity, state, ends }, description, properties }))
    }

    pub(crate) async fn snapshot(&self, log: &str) -> Result<Snapshot, Failure> {
        let unknown = || Err(ClientError::UnknownLog { name: log.to_owned() }).at(self);
        self.find(log).await?.map_or_else(unknown, Ok)
    }

    /// Stores a new state, unless the properties have changed since the snapshot. `peer` is the other cluster.
    pub(crate) async fn set_state(
        &self,
        log: &Snapshot,
        state: &LogState,
        peer: &str,
    ) -> Result<(), Failure> {
        let state = state.stored_in(log.facts.identity.cluster);
        let properties = with_state(log.properties.clone(), &state, peer);
        self.configure(log, LogChanges::default(), properties).await
    }

    /// Changes a log. Fails with [`Status::ConditionFailed`] if its properties have changed since the snapshot.
    pub(crate) async fn configure(
        &self,
        log: &Snapshot,
        changes: LogChanges,
        properties: Vec<LogProperty>,
    ) -> Result<(), Failure> {
        let previous = log.properties.clone();
        let configured = self.client.configure_log(log.name(), changes, previous, properties).await;
        if configured.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::Busy))
            && self.client.log_properties(log.name()).await.at(self)? != log.properties
        {
            let failure =
                Failure::new(Status::ConditionFailed, "another process has changed the log");
            return Err(failure.with_context(self.label).hint("repeat this command"));
        }
        configured.at(self)
    }

    /// Waits until the leader of each partition enforces `role`. After that, the log's writers cannot move its end.
    pub(crate) async fn await_fence(&self, log: &Snapshot, role: Role) -> Result<(), Failure> {
        let copied = nothing_in(UNREACHABLE_OFFSET.into()..(UNREACHABLE_OFFSET + 1).into());
        // An append is atomic, so the second batch also prevents the first one from being stored.
        let produced = || [encode(&[Record::default()]).concat(), copied.clone()].concat();
        let (probe, denial) = match role {
            Role::Home => return Ok(()),
            Role::Mirror(_) => (produced(), "is read-only"),
            Role::Promoting => (copied.clone(), "was promoted"),
        };
        for partition in log.partitions() {
            let deadline = Instant::now() + FENCE_TIMEOUT;
            loop {
                match self.client.append_stored(log.name(), partition, probe.clone()).await {
                    Err(ClientError::Server(reply))
                        if reply.is(ErrorCode::Denied) && reply.message.contains(denial) =>
                    {
                        break;
                    }
                    _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    Err(error) if error.code() != Some(ErrorCode::OutOfTurn) => {
                        return Err(error).at(self);
                    }
                    _ => {
                        let text = format!("partition {partition} still accepts writes");
                        let failure = Failure::failed(text).with_context(self.label);
                        return Err(failure.hint("upgrade all nodes of that cluster"));
                    }
                }
            }
        }
        Ok(())
    }

    /// Waits until all records of a fenced log are committed, and its open transactions have ended.
    pub(crate) async fn settled(&self, log: &str, timeout: Duration) -> Result<Snapshot, Failure> {
        let start = Instant::now();
        loop {
            let snapshot = self.snapshot(log).await?;
            let Some(open) = snapshot.description.partitions.iter().find(|it| it.high < it.end)
            else {
                return Ok(snapshot);
            };
            if start.elapsed() > timeout {
                let text = format!(
                    "partition {} has an open transaction or uncommitted records at offset {}",
                    open.partition, open.high
                );
                return Err(Failure::new(Status::Unavailable, text).with_context(self.label));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Appends keyed records to the first partition of a compacted log. A retry may duplicate them, which is harmless.
    pub(crate) async fn put(&self, log: &str, records: &[Record<'_>]) -> Result<(), Failure> {
        for batch in encode(records) {
            self.client.append_stored(log, PartitionId::ZERO, batch).await.at(self)?;
        }
        Ok(())
    }

    pub(crate) fn address(&self) -> String {
        self.client.server().address
    }
}

impl Snapshot {
    pub(crate) fn name(&self) -> &str {
        &self.description.name
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.description.config.partitions).map(PartitionId::new)
    }

    /// Returns the offset after the last committed record of each partition.
    pub(crate) fn highs(&self) -> Vec<u64> {
        self.description.partitions.iter().map(|it| it.high.get()).collect()
    }

    pub(crate) fn low(&self, partition: PartitionId) -> Offset {
        let info = self.description.partitions.get(partition.get() as usize);
        info.map_or(Offset::ZERO, |it| it.low)
    }

    pub(crate) fn high(&self, partition: PartitionId) -> Offset {
        let info = self.description.partitions.get(partition.get() as usize);
        info.map_or(Offset::ZERO, |it| it.high)
    }

    /// Returns whether the log is or was a mirror, or the source of a planned promotion.
    pub(crate) fn has_state(&self) -> bool {
        self.properties.iter().any(|it| it.name == STATE_PROPERTY)
    }
}

pub(crate) fn stored_state(properties: &[LogProperty]) -> Result<Option<LogState>, Failure> {
    let invalid =
        || Failure::failed(format!("the property {STATE_PROPERTY} has an unknown format"));
    let stored = properties.iter().find(|it| it.name == STATE_PROPERTY);
    stored.map(|it| LogState::decode(&it.value).ok_or_else(invalid)).transpose()
}

/// Adds a state to `properties`, together with the properties that make the server enforce its role.
pub(crate) fn with_state(
    mut properties: Vec<LogProperty>,
    state: &LogState,
    peer: &str,
) -> Vec<LogProperty> {
    let is_mirror = matches!(state.role, Role::Mirror(_));
    let wanted = [
        (STATE_PROPERTY, Some(state.encode())),
        (LogProperty::MIRROR, (state.role != Role::Home).then(|| peer.to_owned())),
        (LogProperty::PROMOTED, (!is_mirror).then(|| "true".to_owned())),
    ];
    for (name, value) in wanted {
        properties.retain(|it| it.name != name);
        properties.extend(value.map(|value| LogProperty { name: name.to_owned(), value }));
    }
    properties
}

/// Returns unsealed batches that contain `records`. Each record must fit in a batch.
fn encode(records: &[Record<'_>]) -> Vec<Vec<u8>> {
    let (mut builder, mut batches) = (RowsBuilder::new(BuilderConfig::default()), Vec::new());
    for record in records {
        let mut pushed = builder.push(record);
        if pushed == Err(PushError::Full) {
            batches.push(builder.finish(None).expect("a full batch has records"));
            pushed = builder.push(record);
        }
        pushed.expect("the callers limit the size of their records");
    }
    batches.extend(builder.finish(None).ok()); // It fails only if there are no records.
    batches
}
