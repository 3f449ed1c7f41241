//! Broker metadata for clients: addresses, partition leaders and disk usage.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_wire::ErrorReply;
use pyralog_wire::limits::NAMES_PER_REQUEST_MAX;
use pyralog_wire::message::{MeasureLogs, PartitionUsage};
use pyralog_wire::name::POSITIONS_LOG;

use crate::broker::{Broker, Pending, ask, ready};
use crate::messages::admin::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use crate::{acls, error};

/// The endpoint type for brokers in a [`DescribeClusterRequest`].
const BROKERS: i8 = 1;

/// A broker as clients see it: a node, or one of its cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerInfo {
    /// The broker id, which is the same on every node.
    pub id: i32,
    /// The host that clients connect to.
    pub host: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The rack of the node, if it has one.
    pub rack: Option<String>,
    /// Whether clients can be directed to this broker.
    pub is_available: bool,
    /// Whether metadata responses list this broker even if it leads none of the requested partitions.
    pub is_listed: bool,
}

/// The leader and the replicas of a partition, as broker ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLeader {
    /// The broker that clients should use, or `None` during an election.
    pub leader: Option<i32>,
    /// The leader epoch, or -1 if the partition has none.
    pub epoch: i32,
    /// All replicas, with the preferred leader first.
    pub replicas: Vec<i32>,
    /// The replicas whose node does not respond.
    pub offline: Vec<i32>,
}

/// The location of a partition's leader, relative to the broker that a client has connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLocation {
    /// This broker leads the partition, or forwards to a leader that the client cannot reach.
    ThisBroker,
    /// Another broker of this node leads the partition, and requests are forwarded to its core.
    OtherCore,
    /// Another node leads the partition, and the client should connect to that node.
    OtherNode,
}

/// Handles `DescribeCluster`, which returns the addresses of the brokers.
pub(crate) async fn cluster(
    broker: Broker,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        return DescribeClusterResponse {
            error_code: error::MISMATCHED_ENDPOINT_TYPE,
            error_message: Some(
                "this cluster has no controller endpoints: request the broker endpoints instead"
                    .to_owned(),
            ),
            ..Default::default()
        };
    }
    let all = broker.core.brokers();
    let controller_id = controller(&all);
    let brokers = all.into_iter().filter(|it| it.is_listed).map(|it| DescribeClusterBroker {
        broker_id: it.id,
        host: it.host,
        port: it.port.into(),
        rack: it.rack,
        ..Default::default()
    });
    DescribeClusterResponse {
        cluster_id: broker.cluster_id(),
        controller_id,
        brokers: brokers.collect(),
        cluster_authorized_operations: broker
            .cluster_operations(request.include_cluster_authorized_operations),
        ..Default::default()
    }
}

/// Handles `DescribeLogDirs`. Reports the sizes of the partitions as if all were in one directory.
pub(crate) async fn log_dirs(
    broker: Broker,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let wanted = request.topics.map(|topics| {
        topics.into_iter().map(|it| (it.topic, it.partitions.into_iter().collect())).collect()
    });
    let measured = broker.measure(wanted);
    let (topics, error_code) = match measured.await {
        Ok(topics) => (topics, error::NONE),
        Err(refused) => (Vec::new(), error::of(&refused)),
    };
    let log_dir = "data".to_owned();
    let directory = DescribeLogDirsResult { error_code, log_dir, topics, ..Default::default() };
    DescribeLogDirsResponse { error_code, results: vec![directory], ..Default::default() }
}

/// Returns the broker to which clients send administrative requests. Every broker forwards them, so any available one
/// will do.
pub(crate) fn controller(brokers: &[BrokerInfo]) -> i32 {
    brokers.iter().find(|it| it.is_available).map_or(-1, |it| it.id)
}

impl Broker {
    /// Returns the field of a response that lists the client's operations on the cluster.
    pub(crate) fn cluster_operations(&self, is_requested: bool) -> i32 {
        let rights = self.core.rights().ok().filter(|_| is_requested);
        rights.map_or(i32::MIN, |it| acls::operations_on_cluster(&it))
    }

    /// Fails with `NOT_LEADER_OR_FOLLOWER` if the client should send requests for a partition to another node.
    pub(crate) fn check_leader(&self, log: LogId, partition: PartitionId) -> Result<(), i16> {
        match self.core.locate(log, partition) {
            LeaderLocation::OtherNode => Err(error::NOT_LEADER),
            LeaderLocation::ThisBroker | LeaderLocation::OtherCore => Ok(()),
        }
    }

    /// Returns whether another broker leads the partition. If so, this broker must omit the partition's data from list
    /// responses, because clients merge the lists from all brokers and would count that data twice.
    fn is_led_by_other_broker(&self, log: LogId, partition: PartitionId) -> bool {
        self.core.locate(log, partition) != LeaderLocation::ThisBroker
    }

    /// Selects the response to a request that lists groups or transactions. Responds with `none` if another broker
    /// leads the offsets log, and with `list` otherwise.
    pub(crate) fn if_coordinator(&self, list: Pending, none: Vec<u8>) -> Pending {
        let broker = self.clone();
        Box::pin(async move {
            match broker.log(POSITIONS_LOG, 0).await {
                Ok(log) if broker.is_led_by_other_broker(log, PartitionId::ZERO) => {
                    ready(none).await
                }
                _ => list.await,
            }
        })
    }

    /// Returns the sizes of this broker's partitions of the `wanted` topics, or of all topics.
    async fn measure(
        &self,
        wanted: Option<BTreeMap<String, BTreeSet<i32>>>,
    ) -> Result<Vec<DescribeLogDirsTopic>, ErrorReply> {
        let mut topics = self.all_topics().await?;
        topics.retain(|topic| wanted.as_ref().is_none_or(|names| names.contains_key(&topic.name)));
        let mut sizes: BTreeMap<LogId, Vec<PartitionUsage>> = BTreeMap::new();
        let mut left = &topics[..];
        while !left.is_empty() {
            let names = left.iter().take(NAMES_PER_REQUEST_MAX).map(|topic| topic.name.clone());
            let (measured, _) = ask!(self, MeasureLogs, MeasureLogs { names: names.collect() })?;
            let partitions = measured.partitions.into_iter();
            for partition in
                partitions.filter(|it| !self.is_led_by_other_broker(it.log, it.partition))
            {
                sizes.entry(partition.log).or_default().push(partition);
            }
            left =
                &left[usize::try_from(measured.names).unwrap_or(usize::MAX).clamp(1, left.len())..];
        }
        let topics = topics.into_iter().map(|topic| {
            // Some tools name only the topic, and expect all its partitions.
            let indexes = wanted.as_ref().map(|it| &it[&topic.name]).filter(|it| !it.is_empty());
            let all = sizes.remove(&topic.log).into_iter().flatten().map(size);
            let partitions = all
                .filter(|it| indexes.is_none_or(|indexes| indexes.contains(&it.partition_index)));
            DescribeLogDirsTopic { partitions: partitions.collect(), name: topic.name }
        });
        Ok(topics.collect())
    }
}

fn size(partition: PartitionUsage) -> DescribeLogDirsPartition {
    DescribeLogDirsPartition {
        partition_index: partition.partition.get().cast_signed(),
        partition_size: partition.bytes.cast_signed(),
        ..Default::default()
    }
}
