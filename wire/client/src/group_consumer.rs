//! A consumer that shares the partitions of a log with the other members of its consumer group. The server assigns the
//! partitions.
//!
//! A call to [`GroupConsumer::next`] signals that all previously returned batches are processed. Only at that point
//! does the member commit offsets and release partitions. A background task sends the heartbeats, so a cancelled call
//! loses no heartbeat response. Between calls, the heartbeats only report that the member is alive and keeps its
//! partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::limits::MEMBER_BUSY_MS_MAX;
use pyralog_wire::message::{CountMembers, FetchFrom, GroupHeartbeat, GroupPosition, MemberIntent};
use pyralog_wire::{ErrorCode, name};
use tokio::sync::{mpsc, oneshot};

use crate::client::Client;
use crate::config::{ConsumerConfig, StartFrom, Stop};
use crate::consumer::Consumer;
use crate::error::ClientError;
use crate::fetched::FetchedBatch;
use crate::requests::{RoutedLog, answer};

/// The interval between offset commits while records arrive. It bounds the work that is repeated after a crash. Each
/// commit is a write to the server's disk.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The backoff after a failed heartbeat. Several retries fit into the shortest session timeout, which is one second.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The offset of the next record to read, by partition.
type Positions = BTreeMap<PartitionId, Offset>;

/// A member of a consumer group that reads its assigned partitions of a log. Delivery is at least once: after a crash,
/// the records after the last commit are read again. Dropping the consumer leaves the group without a commit.
#[derive(Debug)]
pub struct GroupConsumer {
    client: Client,
    config: ConsumerConfig,
    commands: mpsc::Sender<HeartbeatCommand>,
    /// The receiver for the response to the heartbeat in flight. No batches are returned until that response arrives.
    pending: Option<oneshot::Receiver<Result<GroupAssignment, ClientError>>>,
    assigned: GroupAssignment,
    /// The consumer of the assigned partitions, created on first use.
    consumer: Option<Consumer>,
}

/// The assignment from the last heartbeat response.
#[derive(Debug)]
struct GroupAssignment {
    log: RoutedLog,
    positions: Positions,
    /// The time at which the response arrived, by the host's clock.
    at: Duration,
    /// The time from `at` until the next heartbeat is due.
    interval: Duration,
}

/// A request for the background task to send a heartbeat.
#[derive(Debug)]
struct HeartbeatCommand {
    intent: MemberIntent,
    positions: Positions,
    reply: oneshot::Sender<Result<GroupAssignment, ClientError>>,
}

/// The state of the heartbeat task, which owns the member's id and epoch.
struct Heartbeats {
    client: Client,
    log: RoutedLog,
    request: GroupHeartbeat,
    /// The highest position that the member has had in each of its partitions.
    highest: Positions,
    interval: Duration,
}

impl Client {
    /// Returns the number of active members of a group: consumers from [`Client::group_consumer`], HTTP clients and
    /// Kafka clients. Such members would overwrite the offsets that a [`crate::GroupMember`] commits. A crashed member is
    /// counted until its session times out.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn count_group_members(&self, group: &str) -> Result<u32, ClientError> {
        name::check(group).map_err(|error| ClientError::config("group", error.to_string()))?;
        let request = CountMembers { group: group.to_owned() };
        let response = self.call_coordinator(request.into(), &mut false).await?;
        Ok(answer!(CountMembers, response, "a number of members")?.members)
    }

    /// Joins a consumer group whose members share the partitions of a log. Members can be consumers like this one, HTTP
    /// clients, and Kafka clients with `group.protocol=consumer`. `config.from` sets the start position of a new group
    /// and must be `Earliest` or `Latest`.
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
    /// Fails with [`ClientError::Config`] if `config` sets partitions, a stop position, a trust file or an unsupported
    /// start position. Fails with [`ErrorCode::GroupRefused`] if the group uses Kafka's classic protocol. Connection
    /// errors, timeouts and other server errors are also possible.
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
        let mut task = Heartbeats {
            client: self.clone(),
            log,
            request,
            highest: Positions::new(),
            interval: RETRY_BACKOFF,
        };
        let assigned = task.send_heartbeat(MemberIntent::Read).await?;
        let (commands, receiver) = mpsc::channel(1);
        self.host().spawn(Box::pin(task.run(receiver)));
        let client = self.clone();
        Ok(GroupConsumer { client, config, commands, pending: None, assigned, consumer: None })
    }
}

impl GroupConsumer {
    /// Returns the next batch from the partitions currently assigned to this member. Calling this method signals that
    /// all previously returned batches are processed. Their offsets are committed about once a second, and also before
    /// a partition moves to another member. Call this method at least every five minutes. It is cancel safe: dropping
    /// the future loses no records.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::MemberFenced`] if the member was removed from the group. Its uncommitted records are
    /// then read again, and the next call rejoins the group. Otherwise fails like [`Consumer::next`].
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

    /// Returns the assigned partitions in order, each with the next offset to read.
    #[must_use]
    pub fn positions(&self) -> Vec<(PartitionId, Offset)> {
        let mut positions = self.assigned.positions.clone();
        positions.extend(self.consumer.iter().flat_map(Consumer::positions));
        positions.into_iter().collect()
    }

    /// Immediately commits the offsets of all batches that [`GroupConsumer::next`] has returned. The member's
    /// assignment may change as a result.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::MemberFenced`] if the member was removed from the group. After a connection, timeout or
    /// other server error, the offsets may or may not be committed.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        if self.pending.is_none() {
            self.request_heartbeat(MemberIntent::Read)?;
        }
        self.finish_pending_heartbeat().await
    }

    /// Commits the offsets and leaves the group, which reassigns the partitions to the other members.
    ///
    /// # Errors
    /// Fails like [`GroupConsumer::commit`].
    pub async fn leave(mut self) -> Result<(), ClientError> {
        self.finish_pending_heartbeat().await?;
        self.request_heartbeat(MemberIntent::Leave)?;
        self.finish_pending_heartbeat().await
    }

    /// Moves an assigned partition to another position, for example past corrupt records or back to the first
    /// unprocessed record.
    ///
    /// # Errors
    /// Fails like [`GroupConsumer::commit`] or [`Consumer::seek`].
    pub async fn seek(
        &mut self,
        partition: impl Into<PartitionId>,
        to: StartFrom,
    ) -> Result<(), ClientError> {
        let partition = partition.into();
        self.finish_pending_heartbeat().await?;
        let unknown = ClientError::Partition { partition, partitions: 0 };
        self.consumer().await?.ok_or(unknown)?.seek(partition, to).await
    }

    /// Returns the consumer of the assigned partitions and creates it if needed. Returns `None` if no partition is
    /// assigned.
    async fn consumer(&mut self) -> Result<Option<&mut Consumer>, ClientError> {
        let GroupAssignment { log, positions, .. } = &self.assigned;
        if self.consumer.is_none() && !positions.is_empty() {
            let starts = positions.iter().map(|(id, next)| (*id, StartFrom::Offset(*next)));
            self.config.partitions = positions.keys().copied().collect();
            self.consumer =
                Some(self.client.consumer_of(log, &starts.collect(), &self.config).await?);
        }
        Ok(self.consumer.as_mut())
    }

    fn request_heartbeat(&mut self, intent: MemberIntent) -> Result<(), ClientError> {
        let (reply, pending) = oneshot::channel();
        let order =
            HeartbeatCommand { intent, positions: self.positions().into_iter().collect(), reply };
        self.commands.try_send(order).map_err(|_| ClientError::Closed)?;
        self.pending = Some(pending);
        Ok(())
    }

    /// Waits for the response to the heartbeat in flight, if any, and applies its assignment.
    async fn finish_pending_heartbeat(&mut self) -> Result<(), ClientError> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        let answer = pending.await.unwrap_or(Err(ClientError::Closed));
        self.pending = None;
        let assigned = answer.inspect_err(|error| {
            // After a failed heartbeat, the partitions may belong to another member, so read nothing until a heartbeat
            // succeeds.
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
    /// Sends the requested heartbeats until the consumer is dropped.
    async fn run(mut self, mut orders: mpsc::Receiver<HeartbeatCommand>) {
        let host = self.client.host().clone();
        let busy_max = Duration::from_millis(MEMBER_BUSY_MS_MAX.into());
        let mut ordered = host.now();
        loop {
            // While the consumer waits for records, it requests a heartbeat at every interval. Wait longer than that
            // interval, so that this task sends no extra heartbeats in between.
            match host.within(2 * self.interval, orders.recv()).await {
                Some(Some(HeartbeatCommand { intent, positions, reply })) => {
                    self.choose_direction(&positions);
                    self.request.positions = listed(&positions);
                    let answer = self.send_heartbeat(intent).await;
                    match &answer {
                        Err(error) if error.code() == Some(ErrorCode::MemberFenced) => {
                            (self.request.member, self.request.epoch) = (host.entropy().max(1), 0);
                            self.request.from = FetchFrom::Earliest;
                            self.highest.clear();
                        }
                        Err(_) => host.sleep(RETRY_BACKOFF).await,
                        Ok(_) => {}
                    }
                    ordered = host.now();
                    reply.send(answer).ok(); // An error means that the consumer was dropped.
                }
                Some(None) => break,
                None if self.request.epoch != 0 && host.now() < ordered + busy_max => {
                    self.send_heartbeat(MemberIntent::Hold).await.ok(); // An error can be ignored, because the next heartbeat that the consumer requests reports the same error.
                }
                None => {}
            }
        }
        if self.request.epoch != 0 {
            self.request.positions.clear();
            self.send_heartbeat(MemberIntent::Leave).await.ok(); // If this heartbeat fails, the server still removes the member once its heartbeats stop.
        }
    }

    /// Lets the server move offsets back only while a position is below one that was sent earlier. A delayed heartbeat
    /// can then never leave the group with a wrong offset for longer than until the next heartbeat.
    fn choose_direction(&mut self, positions: &Positions) {
        self.highest.retain(|partition, _| positions.contains_key(partition));
        for (partition, next) in positions {
            let highest = self.highest.entry(*partition).or_default();
            *highest = (*highest).max(*next);
        }
        if self.request.epoch != 0 {
            let is_rewound = self.highest != *positions;
            self.request.from = if is_rewound { FetchFrom::Earliest } else { FetchFrom::Latest };
        }
    }

    async fn send_heartbeat(
        &mut self,
        intent: MemberIntent,
    ) -> Result<GroupAssignment, ClientError> {
        self.request.intent = intent;
        let answer = match self.client.call_for_log(&self.log, self.request.clone()).await {
            Ok(called) => answer!(GroupHeartbeat, called.response, "an assignment")?,
            Err(error) => {
                // Rerouting finds another node, or reports that the log was deleted or replaced.
                self.client.reroute(&mut self.log).await?;
                return Err(error);
            }
        };
        self.request.epoch = answer.epoch;
        self.interval = Duration::from_millis(answer.interval_ms.max(1).into());
        let mut positions: Positions =
            answer.positions.iter().map(|it| (it.partition, it.next)).collect();
        if positions.keys().any(|partition| self.log.check(*partition).is_err()) {
            // An assigned partition is missing from the route, so partitions were added to the log. If the route cannot
            // be refreshed now, the next heartbeat assigns these partitions again.
            self.client.reroute(&mut self.log).await?;
            positions.retain(|partition, _| self.log.check(*partition).is_ok());
        }
        if intent != MemberIntent::Hold {
            self.choose_direction(&positions);
            self.request.positions = listed(&positions);
        }
        let (log, at) = (self.log.clone(), self.client.host().now());
        Ok(GroupAssignment { log, positions, at, interval: self.interval })
    }
}

fn listed(positions: &Positions) -> Vec<GroupPosition> {
    positions.iter().map(|(&partition, &next)| GroupPosition { partition, next }).collect()
}

/// Rejects settings that a member of a consumer group does not support.
fn check(config: &ConsumerConfig) -> Result<(), ClientError> {
    let (setting, problem) = if !config.partitions.is_empty() {
        ("partitions", "the server assigns the partitions of a group member")
    } else if config.stop != Stop::Never {
        (
            "stop",
            "a group member cannot stop at the end, because it may be assigned other partitions \
             at any time",
        )
    } else if config.trust_file.is_some() {
        (
            "trust_file",
            "a group member cannot use a trust file, because partitions move between members",
        )
    } else if !matches!(config.from, StartFrom::Earliest | StartFrom::Latest) {
        (
            "from",
            "a consumer group starts at the earliest or latest record; use `pyralog group reset` to set other offsets",
        )
    } else {
        return config.check();
    };
    Err(ClientError::config(setting, problem))
}
