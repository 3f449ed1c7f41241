//! How new the answers to reads are, and which replica gives them.
//!
//! Where any replica may answer, the client asks the one that answers first. After a failure it asks leaders for a while, then looks
//! for the nearest replica again.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_formats::durability::Acks;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{self, FindReplicas, Ping, Response};
use tokio::sync::watch;

use crate::ask::RoutedLog;
use crate::client::Client;
use crate::directory::{LogIdentity, Target};
use crate::error::ClientError;
use crate::host::staggered;
use crate::session_token::SessionToken;

/// How long leaders are asked after a failure: an election is over by then.
const LEADERS_FOR: Duration = Duration::from_secs(5);

/// How new the answers to reads are: see [`Client::with_read_level`]. Whatever the level, readers get final records only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReadLevel {
    /// What the leader of each partition takes for final. A leader that was cut off or halted may answer with older records, until it
    /// finds out that another one has taken over.
    #[default]
    Committed,
    /// Every record that a quorum had acknowledged when the read began. Costs a question of the leader to the other replicas.
    Linearizable,
    /// Everything that the token names, from the nearest replica that has it.
    Session(SessionToken),
    /// What the nearest replica knows to be final. It may lack the newest records, for as long as it is cut off.
    Eventual,
}

/// What a client asks for with its appends and reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Terms {
    acks: Acks,
    reads: ReadLevel,
    /// See [`Client::with_bounded_reads`].
    pub(crate) has_bounded_reads: bool,
}

impl Client {
    /// This client, with other acks: its producers have their records acknowledged once these replicas have them, each at the
    /// durability that [`crate::ProducerConfig::durability`] says. It shares its connections with the present one.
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
        self.with_terms(Terms { acks, ..self.terms().clone() })
    }

    /// This client, with another read level: its consumers, [`Client::latest`], [`Client::keys`] and [`Client::find_offset`] get
    /// answers that are at least so new. It shares its connections with the present one.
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
        self.with_terms(Terms { reads: level, ..self.terms().clone() })
    }

    /// Returns this client with bounded reads: a consumer that stops [at the end](crate::Stop::AtEnd) reports a failure for a
    /// partition that has been unavailable for [`request_timeout`](crate::ClientConfig::request_timeout). By default it retries for
    /// ever. The client shares its connections with the present one.
    #[must_use]
    pub fn with_bounded_reads(&self) -> Self {
        self.with_terms(Terms { has_bounded_reads: true, ..self.terms().clone() })
    }

    /// This client as it is without other acks and levels, for what must not miss anything.
    pub(crate) fn plain(&self) -> Self {
        self.with_terms(Terms {
            has_bounded_reads: self.terms().has_bounded_reads,
            ..Terms::default()
        })
    }

    pub(crate) fn acks(&self) -> Acks {
        self.terms().acks
    }

    /// Refuses to read a log with the token of another.
    pub(crate) fn check_session(&self, log: &RoutedLog) -> Result<(), ClientError> {
        match &self.terms().reads {
            ReadLevel::Session(token) if token.log() != log.identity() => {
                let problem = format!("it is of another log than {}", log.name());
                Err(ClientError::config("session token", problem))
            }
            _ => Ok(()),
        }
    }

    /// What the session of this client has written and read of a log.
    pub(crate) fn token(&self, log: &RoutedLog) -> SessionToken {
        match &self.terms().reads {
            ReadLevel::Session(token) if token.log() == log.identity() => token.clone(),
            _ => SessionToken::new(log.identity()),
        }
    }

    /// The level of a request about a partition, for a reader that has seen what `token` says.
    pub(crate) fn level(&self, token: &SessionToken, partition: PartitionId) -> message::ReadLevel {
        match self.terms().reads {
            ReadLevel::Committed => message::ReadLevel::Committed,
            ReadLevel::Linearizable => message::ReadLevel::Linearizable,
            ReadLevel::Session(_) => message::ReadLevel::Session { after: token.end(partition) },
            ReadLevel::Eventual => message::ReadLevel::Eventual,
        }
    }

    /// Whom to ask about a partition at this level: its owner, or the nearest replica.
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

    /// The replica that answers first.
    async fn find_nearest(&self, log: &RoutedLog, partition: PartitionId) -> Option<u16> {
        let found = self.call_about(log, FindReplicas { log: log.route.id, partition }).await;
        // Err: a server of an earlier version. It refuses the read as well, and says why.
        let Response::FindReplicas(found) = found.ok()?.response else { return None };
        let by = self.deadline("Ping", self.config().request_timeout);
        let ping = |shard| async move {
            let link = self.link(Target::Shard(shard), Some(log), by).await?;
            self.ask(&link, Ping { token: 0 }.into(), None, by).await.map_err(ClientError::from)
        };
        let mut pings = Vec::with_capacity(found.shards.len());
        for shard in &found.shards {
            pings.push((Duration::ZERO, ping(*shard)));
        }
        let (place, _) = staggered(&**self.host(), pings).await.ok()?;
        found.shards.get(place).copied()
    }
}

/// The nearest replicas of the partitions that were read, as far as any replica may answer.
#[derive(Debug, Default)]
pub(crate) struct Nearest(watch::Sender<BTreeMap<LogIdentity, NearestOfLog>>);

#[derive(Debug, Default)]
struct NearestOfLog {
    shards: BTreeMap<PartitionId, u16>,
    /// A request has failed: leaders are asked until then.
    leaders_until: Duration,
}

impl Nearest {
    fn known(&self, log: LogIdentity, partition: PartitionId) -> (Option<u16>, Duration) {
        let logs = self.0.borrow();
        let known = |log: &NearestOfLog| (log.shards.get(&partition).copied(), log.leaders_until);
        logs.get(&log).map(known).unwrap_or_default()
    }

    fn note(&self, log: LogIdentity, partition: PartitionId, shard: u16) {
        self.0.send_modify(|logs| {
            logs.entry(log).or_default().shards.insert(partition, shard);
        });
    }

    /// A request about the log has failed.
    pub(crate) fn forget(&self, log: LogIdentity, now: Duration) {
        self.0.send_if_modified(|logs| {
            let Some(log) = logs.get_mut(&log) else { return false };
            *log = NearestOfLog { shards: BTreeMap::new(), leaders_until: now + LEADERS_FOR };
            true
        });
    }
}
