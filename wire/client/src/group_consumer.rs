//! A consumer that splits the partitions of a log with the other members of its group, as the server assigns them.
//!
//! A call of [`GroupConsumer::next`] says that the batches before it are processed. Only there the member commits and lets partitions
//! go. A task sends the heartbeats, so that a dropped call loses no answer. Between two calls it tells the server that the member
//! lives and keeps its partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::limits::MEMBER_BUSY_MS_MAX;
use pyralog_wire::message::{FetchFrom, GroupHeartbeat, GroupPosition, MemberIntent};
use pyralog_wire::{ErrorCode, ErrorReply, name};
use tokio::sync::{mpsc, oneshot};

use crate::ask::{RoutedLog, answer};
use crate::client::Client;
use crate::config::{ConsumerConfig, StartFrom, Stop};
use crate::consumer::Consumer;
use crate::error::ClientError;
use crate::fetched::FetchedBatch;

/// Time between two commits while records come: what a crash repeats. Each is a write to the server's disk.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after a heartbeat that has failed: several fit into the shortest session, which is a second.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The offset of the next record to read, by partition.
type Positions = BTreeMap<PartitionId, Offset>;

/// A member of a group that reads its part of a log. Every record is read at least once: after a crash, those behind the last
/// commit come again. Dropping it leaves the group without a commit.
#[derive(Debug)]
pub struct GroupConsumer {
    client: Client,
    config: ConsumerConfig,
    orders: mpsc::Sender<Order>,
    /// The answer to a heartbeat that is under way. Nothing is handed out meanwhile.
    pending: Option<oneshot::Receiver<Result<Assigned, ClientError>>>,
    assigned: Assigned,
    /// Reads the assigned partitions; `None` until it is needed.
    consumer: Option<Consumer>,
}

/// What the last heartbeat has brought.
#[derive(Debug)]
struct Assigned {
    log: RoutedLog,
    positions: Positions,
    /// When the answer came, by the host's clock.
    at: Duration,
    /// How long after that the next heartbeat is due.
    interval: Duration,
}

/// Has the task send a heartbeat.
#[derive(Debug)]
struct Order {
    intent: MemberIntent,
    positions: Positions,
    reply: oneshot::Sender<Result<Assigned, ClientError>>,
}

/// The task, which owns the number and the epoch of the member.
struct Heartbeats {
    client: Client,
    log: RoutedLog,
    request: GroupHeartbeat,
    interval: Duration,
}

impl Client {
    /// Joins a group whose members split the partitions of a log: consumers like this one, callers over HTTP, and clients of Kafka
    /// with `group.protocol=consumer`. `config.from` is where a new group begins: `Earliest` or `Latest`.
    ///
    /// ```no_run
    /// use pyralog_client::{Client, ClientError, ConsumerConfig, ErrorCode};
    ///
    /// async fn work(client: &Client) -> Result<(), ClientError> {
    ///     let mut consumer = client.group_consumer("workers", "jobs", ConsumerConfig::default()).await?;
    ///     loop {
    ///         match consumer.next().await {
    ///             Ok(batch) => batch.records().for_each(|record| println!("{:?}", record.value)),
    ///             Err(error) if error.code() == Some(ErrorCode::MemberFenced) => {} // `next` joins again
    ///             Err(error) => return Err(error),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Config`] if `config` names partitions, an end, a trust file or another start; [`ErrorCode::GroupRefused`] if
    /// the group uses Kafka's classic protocol; [`ErrorCode::UnknownKind`] if the server is too old; or what any call can meet.
    pub async fn group_consumer(
        &self,
        group: &str,
        log: &str,
        config: ConsumerConfig,
    ) -> Result<GroupConsumer, ClientError> {
        name::check(group).map_err(|error| ClientError::config("group", error.to_string()))?;
        check(&config)?;
        let log = self.route(log).await?;
        let request = GroupHeartbeat {
            group: group.to_owned(),
            name: log.name().to_owned(),
            log: log.route.id,
            member: self.host().entropy().max(1),
            epoch: 0,
            intent: MemberIntent::Read,
            from: config.from.into(),
            client: format!("{}, process {}", self.config().name, std::process::id()),
            positions: Vec::new(),
        };
        let mut task = Heartbeats { client: self.clone(), log, request, interval: RETRY_PAUSE };
        let assigned = task.beat(MemberIntent::Read).await?;
        let (orders, receiver) = mpsc::channel(1);
        self.host().spawn(Box::pin(task.run(receiver)));
        let client = self.clone();
        Ok(GroupConsumer { client, config, orders, pending: None, assigned, consumer: None })
    }
}

impl GroupConsumer {
    /// The next batch of the partitions that the member has now. Calling it says that all batches before are processed: it commits
    /// them about once a second, and before a partition goes to another member. Call it at least every five minutes. May be dropped
    /// midway: nothing is lost.
    ///
    /// # Errors
    /// [`ErrorCode::MemberFenced`] if the group has left the member out, so that what it had not committed is read again; the next
    /// call joins anew. Otherwise as [`Consumer::next`].
    pub async fn next(&mut self) -> Result<FetchedBatch, ClientError> {
        let host = self.client.host().clone();
        loop {
            let due = self.assigned.at + self.assigned.interval;
            if self.pending.is_some() || host.now() >= due {
                match self.commit().await {
                    Err(error) if !error.is_retryable() => return Err(error),
                    _ => continue,
                }
            }
            let next = match self.consumer().await? {
                Some(consumer) => host.by(due, consumer.next()).await.transpose()?.flatten(),
                None => None,
            };
            if let Some(batch) = next {
                self.assigned.interval = self.assigned.interval.min(COMMIT_INTERVAL);
                return Ok(batch);
            }
            host.sleep_until(due).await;
        }
    }

    /// The partitions that the member has, in order, each with the next offset to be handed out.
    #[must_use]
    pub fn positions(&self) -> Vec<(PartitionId, Offset)> {
        let mut positions = self.assigned.positions.clone();
        positions.extend(self.consumer.iter().flat_map(Consumer::positions));
        positions.into_iter().collect()
    }

    /// Commits everything that [`GroupConsumer::next`] has returned, now. The member may have other partitions afterwards.
    ///
    /// # Errors
    /// [`ErrorCode::MemberFenced`] as there. Otherwise what any call can meet; the positions are committed or not then.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        if self.pending.is_none() {
            self.order(MemberIntent::Read)?;
        }
        self.settle().await
    }

    /// Commits, and hands the partitions to the other members.
    ///
    /// # Errors
    /// As [`GroupConsumer::commit`].
    pub async fn leave(mut self) -> Result<(), ClientError> {
        self.settle().await?;
        self.order(MemberIntent::Leave)?;
        self.settle().await
    }

    /// Goes on reading one of its partitions elsewhere: behind damaged records, or back at the first one that was not processed.
    ///
    /// # Errors
    /// As [`GroupConsumer::commit`] and [`Consumer::seek`].
    pub async fn seek(
        &mut self,
        partition: impl Into<PartitionId>,
        to: StartFrom,
    ) -> Result<(), ClientError> {
        let partition = partition.into();
        self.settle().await?;
        let unknown = ClientError::Partition { partition, partitions: 0 };
        self.consumer().await?.ok_or(unknown)?.seek(partition, to).await
    }

    /// The consumer of the assigned partitions, if there are any.
    async fn consumer(&mut self) -> Result<Option<&mut Consumer>, ClientError> {
        let Assigned { log, positions, .. } = &self.assigned;
        if self.consumer.is_none() && !positions.is_empty() {
            let starts = positions.iter().map(|(id, next)| (*id, StartFrom::Offset(*next)));
            self.config.partitions = positions.keys().copied().collect();
            self.consumer =
                Some(self.client.consumer_of(log, &starts.collect(), &self.config).await?);
        }
        Ok(self.consumer.as_mut())
    }

    fn order(&mut self, intent: MemberIntent) -> Result<(), ClientError> {
        let (reply, pending) = oneshot::channel();
        let order = Order { intent, positions: self.positions().into_iter().collect(), reply };
        self.orders.try_send(order).map_err(|_| ClientError::Closed)?;
        self.pending = Some(pending);
        Ok(())
    }

    /// Takes the answer to the heartbeat that is under way, if there is one.
    async fn settle(&mut self) -> Result<(), ClientError> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        let answer = pending.await.unwrap_or(Err(ClientError::Closed));
        self.pending = None;
        let assigned = answer.inspect_err(|error| {
            // The partitions may be another member's now: nothing is read until a heartbeat is answered.
            self.assigned.interval = Duration::ZERO;
            if error.code() == Some(ErrorCode::MemberFenced) {
                self.assigned.positions.clear();
                self.consumer = None;
            }
        })?;
        if assigned.positions != self.positions().into_iter().collect() {
            self.consumer = None;
        }
        self.assigned = assigned;
        Ok(())
    }
}

impl Heartbeats {
    /// Carries out orders until the consumer is gone.
    async fn run(mut self, mut orders: mpsc::Receiver<Order>) {
        let host = self.client.host().clone();
        let busy_max = Duration::from_millis(MEMBER_BUSY_MS_MAX.into());
        let mut ordered = host.now();
        loop {
            // Longer than the consumer waits, so that one that only waits for records needs no heartbeats of the task.
            match host.within(2 * self.interval, orders.recv()).await {
                Some(Some(Order { intent, positions, reply })) => {
                    self.request.positions = listed(&positions);
                    let answer = self.beat(intent).await;
                    match &answer {
                        Err(error) if error.code() == Some(ErrorCode::MemberFenced) => {
                            (self.request.member, self.request.epoch) = (host.entropy().max(1), 0);
                        }
                        Err(_) => host.sleep(RETRY_PAUSE).await,
                        Ok(_) => {}
                    }
                    ordered = host.now();
                    reply.send(answer).ok(); // Err: the consumer is gone
                }
                Some(None) => break,
                None if self.request.epoch != 0 && host.now() < ordered + busy_max => {
                    self.beat(MemberIntent::Hold).await.ok(); // the next order meets the same error
                }
                None => {}
            }
        }
        if self.request.epoch != 0 {
            self.request.positions.clear();
            self.beat(MemberIntent::Leave).await.ok(); // Err: the server notices the silence
        }
    }

    async fn beat(&mut self, intent: MemberIntent) -> Result<Assigned, ClientError> {
        self.request.intent = intent;
        let answer = match self.client.call_about(&self.log, self.request.clone()).await {
            Ok(called) => answer!(GroupHeartbeat, called.response, "an assignment")?,
            Err(error) if error.code() == Some(ErrorCode::UnknownKind) => {
                let version = self.client.server().server_version;
                let text = format!(
                    "the server (version {version}) cannot split a log among the members of a group: install a newer one, its data stays"
                );
                return Err(ClientError::Server(ErrorReply::new(ErrorCode::UnknownKind, text)));
            }
            Err(error) => {
                // Finds another node, or tells what became of the log.
                self.client.reroute(&mut self.log).await?;
                return Err(error);
            }
        };
        (self.request.epoch, self.request.from) = (answer.epoch, FetchFrom::Earliest);
        self.interval = Duration::from_millis(answer.interval_ms.max(1).into());
        let mut positions: Positions =
            answer.positions.iter().map(|it| (it.partition, it.next)).collect();
        if positions.keys().any(|partition| self.log.check(*partition).is_err()) {
            // The log has grown. If no server tells the route, the next heartbeat brings these partitions again.
            self.client.reroute(&mut self.log).await?;
            positions.retain(|partition, _| self.log.check(*partition).is_ok());
        }
        if intent != MemberIntent::Hold {
            self.request.positions = listed(&positions);
        }
        let (log, at) = (self.log.clone(), self.client.host().now());
        Ok(Assigned { log, positions, at, interval: self.interval })
    }
}

fn listed(positions: &Positions) -> Vec<GroupPosition> {
    positions.iter().map(|(&partition, &next)| GroupPosition { partition, next }).collect()
}

/// Refuses settings that a member of a group cannot keep to.
fn check(config: &ConsumerConfig) -> Result<(), ClientError> {
    let (setting, problem) = if !config.partitions.is_empty() {
        ("partitions", "the server assigns them")
    } else if config.stop != Stop::Never {
        ("stop", "a member may get other partitions at any time, so it has no end")
    } else if config.trust_file.is_some() {
        ("trust_file", "it cannot follow partitions from member to member")
    } else if !matches!(config.from, StartFrom::Earliest | StartFrom::Latest) {
        (
            "from",
            "a group begins at the earliest or latest record; `pyralog group reset` sets other positions",
        )
    } else {
        return config.check();
    };
    Err(ClientError::config(setting, problem))
}
