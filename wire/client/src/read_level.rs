//! Read consistency levels, and the choice of the replica that serves a read.
//!
//! If the level allows any replica, the client reads from the replica that responds first. After a failure it reads
//! from the leaders for a while, and then looks for the nearest replica again.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_formats::batch::Flags;
use pyralog_formats::durability::Acks;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{self, FindReplicas, Ping, Response};
use tokio::sync::watch;

use crate::client::Client;
use crate::directory::{LogIdentity, Target};
use crate::error::ClientError;
use crate::host::staggered;
use crate::requests::RoutedLog;
use crate::session_token::SessionToken;

/// The time for which reads go to the leaders after a failure. It is long enough for an election to finish.
const LEADER_FALLBACK_TIME: Duration = Duration::from_secs(5);

/// The consistency level of reads; see [`Client::with_read_level`]. At every level, readers receive only committed
/// records. [`Client::with_quorum_reads`] and [`Client::with_max_lag`] select two further levels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReadLevel {
    /// Read the records that the leader of each partition considers committed. A leader that was partitioned or
    /// suspended may return stale results until it learns that another node has taken over.
    #[default]
    Committed,
    /// Read every record that a quorum had acknowledged when the read started. This costs a round trip from the leader
    /// to the other replicas.
    Linearizable,
    /// Read at least the records that the token covers, from the nearest replica that has them.
    Session(SessionToken),
    /// Read the records that the nearest replica knows to be committed. The replica may lack the newest records for as
    /// long as it is partitioned from the cluster.
    Eventual,
}

/// The acks and read options that a client uses for its requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestOptions {
    acks: Acks,
    reads: ReadLevel,
    /// A level that replaces `reads`. [`ReadLevel`] is exhaustive, so a new variant would break programs.
    further_level: Option<message::ReadLevel>,
    /// See [`Client::with_bounded_reads`].
    pub(crate) has_bounded_reads: bool,
    /// The flags for batch builders; see [`Client::with_large_records`].
    pub(crate) batch_flags: Flags,
}

impl Client {
    /// Returns a client with a different acks setting, which applies to the producers created from it. A record is
    /// acknowledged once the replicas selected by `acks` have stored it, each at the durability set by
    /// [`crate::ProducerConfig::durability`]. The new client shares this client's connections.
    ///
    /// ```no_run
    /// # use pyralog_client::{Acks, Client, ClientError, ProducerConfig};
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let producer = client.with_acks(Acks::All).producer("payments", ProducerConfig::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_acks(&self, acks: Acks) -> Self {
        self.with_terms(RequestOptions { acks, ..self.terms().clone() })
    }

    /// Returns a client with a different read level. The level applies to its consumers, [`Client::latest`],
    /// [`Client::keys`] and [`Client::find_offset`]. The new client shares this client's connections.
    ///
    /// ```no_run
    /// # use pyralog_client::{Client, ClientError, ProducerConfig, ReadLevel};
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let mut producer = client.producer("users", ProducerConfig::default()).await?;
    /// producer.send_detached(("user-17", "Ada").into()).await?;
    /// producer.flush().await?;
    /// // Another replica than the one that was written to may answer, but not without that record.
    /// let reader = client.with_read_level(ReadLevel::Session(producer.token()));
    /// let user = reader.latest("users", b"user-17").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_read_level(&self, level: ReadLevel) -> Self {
        self.with_terms(RequestOptions {
            reads: level,
            further_level: None,
            ..self.terms().clone()
        })
    }

    /// Returns a client that reads at the level `quorum`, instead of its [read level](Client::with_read_level). The
    /// nearest replica serves the read after it has consulted the log's [read quorum](crate::Quorums). With the default
    /// read quorum, the result includes every record that a write quorum had acknowledged when the read started.
    #[must_use]
    pub fn with_quorum_reads(&self) -> Self {
        self.with_further_level(message::ReadLevel::Quorum)
    }

    /// Returns a client that reads at the level `bounded`, instead of its [read level](Client::with_read_level). The
    /// nearest replica serves the read. The result includes every record that a write quorum had acknowledged
    /// `staleness` before the read started. `staleness` is rounded down to milliseconds.
    #[must_use]
    pub fn with_max_lag(&self, staleness: Duration) -> Self {
        let staleness_ms = u64::try_from(staleness.as_millis()).unwrap_or(u64::MAX);
        self.with_further_level(message::ReadLevel::Bounded { staleness_ms })
    }

    fn with_further_level(&self, level: message::ReadLevel) -> Self {
        let (reads, further_level) = (ReadLevel::default(), Some(level));
        self.with_terms(RequestOptions { reads, further_level, ..self.terms().clone() })
    }

    /// Returns a client whose reads have a time limit. The limit applies to consumers that stop [at the
    /// end](crate::Stop::AtEnd). Such a consumer reports a failure for a partition that has been unavailable for
    /// [`request_timeout`](crate::ClientConfig::request_timeout). By default a consumer retries forever. The new client
    /// shares this client's connections.
    #[must_use]
    pub fn with_bounded_reads(&self) -> Self {
        self.with_terms(RequestOptions { has_bounded_reads: true, ..self.terms().clone() })
    }

    /// Returns a client whose producers and writers accept records of almost 16 MiB, with up to 65,536 headers. Use it
    /// only for logs that [allow large records](Client::allow_large_records), because other logs reject the whole batch
    /// of such a record. The new client shares this client's connections.
    #[must_use]
    pub fn with_large_records(&self) -> Self {
        self.with_terms(RequestOptions { batch_flags: Flags::LARGE, ..self.terms().clone() })
    }

    /// Returns a client with the default acks and read level, for operations that must not miss any record.
    pub(crate) fn with_default_consistency(&self) -> Self {
        self.with_terms(RequestOptions {
            has_bounded_reads: self.terms().has_bounded_reads,
            ..RequestOptions::default()
        })
    }

    pub(crate) fn acks(&self) -> Acks {
        self.terms().acks
    }

    /// Rejects a session token that belongs to a different log.
    pub(crate) fn check_session(&self, log: &RoutedLog) -> Result<(), ClientError> {
        match &self.terms().reads {
            ReadLevel::Session(token) if token.log() != log.identity() => {
                let problem = format!("the token belongs to a log other than {}", log.name());
                Err(ClientError::config("session token", problem))
            }
            _ => Ok(()),
        }
    }

    /// Returns the client's session token for `log`, or an empty token if it has none.
    pub(crate) fn token(&self, log: &RoutedLog) -> SessionToken {
        match &self.terms().reads {
            ReadLevel::Session(token) if token.log() == log.identity() => token.clone(),
            _ => SessionToken::new(log.identity()),
        }
    }

    /// Returns the read level to send in a request for `partition`. For session reads, `token` supplies the minimum
    /// offset.
    pub(crate) fn level(&self, token: &SessionToken, partition: PartitionId) -> message::ReadLevel {
        match self.terms().reads {
            ReadLevel::Committed => self.terms().further_level.unwrap_or_default(),
            ReadLevel::Linearizable => message::ReadLevel::Linearizable,
            ReadLevel::Session(_) => message::ReadLevel::Session { after: token.end(partition) },
            ReadLevel::Eventual => message::ReadLevel::Eventual,
        }
    }

    /// Returns the shard from which to read a partition at this read level: the partition's owner or the nearest
    /// replica.
    pub(crate) async fn source(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        level: message::ReadLevel,
    ) -> Target {
        let owner = log.owner(partition);
        if !level.is_for_replicas() {
            return owner;
        }
        let (shard, leaders_until) = self.nearest().known(log.identity(), partition);
        if let Some(shard) = shard {
            return Target::Shard(shard);
        }
        if self.host().now() < leaders_until {
            return owner;
        }
        let Some(shard) = self.find_nearest(log, partition).await else { return owner };
        self.nearest().note(log.identity(), partition, shard);
        Target::Shard(shard)
    }

    /// Pings all replicas of a partition and returns the shard that responds first.
    async fn find_nearest(&self, log: &RoutedLog, partition: PartitionId) -> Option<u16> {
        let found = self.call_for_log(log, FindReplicas { log: log.route.id, partition }).await;
        // After an error, the read goes to the leader, which reports any lasting problem.
        let Response::FindReplicas(found) = found.ok()?.response else { return None };
        let by = self.deadline("Ping", self.config().request_timeout);
        let ping = |shard| async move {
            let link = self.link(Target::Shard(shard), Some(log), by).await?;
            self.request_on_link(&link, Ping { token: 0 }.into(), None, by)
                .await
                .map_err(ClientError::from)
        };
        let mut pings = Vec::with_capacity(found.shards.len());
        for shard in &found.shards {
            pings.push((Duration::ZERO, ping(*shard)));
        }
        let (place, _) = staggered(&**self.host(), pings).await.ok()?;
        found.shards.get(place).copied()
    }
}

/// A cache of each partition's nearest replica. It covers only partitions that were read at a read level that allows
/// any replica.
#[derive(Debug, Default)]
pub(crate) struct NearestReplicaCache(watch::Sender<BTreeMap<LogIdentity, NearestOfLog>>);

#[derive(Debug, Default)]
struct NearestOfLog {
    shards: BTreeMap<PartitionId, u16>,
    /// Reads go to the leaders until this time, because a request has failed.
    leaders_until: Duration,
}

impl NearestReplicaCache {
    fn known(&self, log: LogIdentity, partition: PartitionId) -> (Option<u16>, Duration) {
        let logs = self.0.borrow();
        let known = |log: &NearestOfLog| (log.shards.get(&partition).copied(), log.leaders_until);
        logs.get(&log).map_or_default(known)
    }

    fn note(&self, log: LogIdentity, partition: PartitionId, shard: u16) {
        self.0.send_modify(|logs| {
            logs.entry(log).or_default().shards.insert(partition, shard);
        });
    }

    /// Forgets the nearest replicas of a log after a failed request, and directs its reads to the leaders for a while.
    pub(crate) fn forget(&self, log: LogIdentity, now: Duration) {
        self.0.send_if_modified(|logs| {
            let Some(log) = logs.get_mut(&log) else { return false };
            *log =
                NearestOfLog { shards: BTreeMap::new(), leaders_until: now + LEADER_FALLBACK_TIME };
            true
        });
    }
}
