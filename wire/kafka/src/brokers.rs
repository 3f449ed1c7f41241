//! What clients are told of the brokers: where they are, which has what, and how much they store.

use std::collections::BTreeMap;

use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_wire::ErrorReply;
use pyralog_wire::limits::NAMES_PER_REQUEST_MAX;
use pyralog_wire::message::{MeasureLogs, PartitionUsage};
use pyralog_wire::name::POSITIONS_LOG;

use crate::broker::{Broker, Pending, ask, ready};
use crate::error;
use crate::messages::admin::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};

/// The number of the first broker. It stands for the controller, too.
pub(crate) const FIRST: i32 = 1;

/// What [`DescribeClusterRequest`] calls servers that have topics.
const BROKERS: i8 = 1;

/// Tells where the brokers are.
pub(crate) async fn cluster(
    broker: Broker,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        return DescribeClusterResponse {
            error_code: error::MISMATCHED_ENDPOINT_TYPE,
            error_message: Some("there are no controllers: ask for the brokers".to_owned()),
            ..Default::default()
        };
    }
    let brokers = broker.brokers().map(|(broker_id, host, port)| DescribeClusterBroker {
        broker_id,
        host,
        port,
        ..Default::default()
    });
    DescribeClusterResponse {
        cluster_id: broker.cluster_id(),
        controller_id: FIRST,
        brokers: brokers.collect(),
        ..Default::default()
    }
}

/// Tells how many bytes the partitions of topics have, as if all were in one directory.
pub(crate) async fn log_dirs(
    broker: Broker,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let measured = broker.measure(
        request.topics.map(|topics| topics.into_iter().map(|topic| topic.topic).collect()),
    );
    let (topics, error_code) = match measured.await {
        Ok(topics) => (topics, error::NONE),
        Err(refused) => (Vec::new(), error::of(&refused)),
    };
    let log_dir = "data".to_owned();
    let directory = DescribeLogDirsResult { error_code, log_dir, topics, ..Default::default() };
    DescribeLogDirsResponse { error_code, results: vec![directory], ..Default::default() }
}

impl Broker {
    /// Number, host and port of each broker.
    pub(crate) fn brokers(&self) -> impl Iterator<Item = (i32, String, i32)> {
        let brokers = (FIRST..).zip(&self.settings.brokers);
        brokers.map(|(id, (host, port))| (id, host.clone(), i32::from(*port)))
    }

    /// The number of the broker that leads a partition.
    pub(crate) fn leader(&self, log: LogId, partition: PartitionId) -> i32 {
        FIRST + i32::try_from(self.core.broker_of(log, partition)).expect("cores are few")
    }

    /// Whether the client has chosen another broker than the leader of a partition. Clients ask each broker for its part of a list,
    /// and would count twice what two of them name.
    fn is_elsewhere(&self, log: LogId, partition: PartitionId) -> bool {
        self.settings.reached.is_some_and(|reached| reached != self.core.broker_of(log, partition))
    }

    /// A list of groups or transactions, or `none` if another broker coordinates them.
    pub(crate) fn if_coordinator(&self, list: Pending, none: Vec<u8>) -> Pending {
        let broker = self.clone();
        Box::pin(async move {
            match broker.log(POSITIONS_LOG, 0).await {
                Ok(log) if broker.is_elsewhere(log, PartitionId::ZERO) => ready(none).await,
                _ => list.await,
            }
        })
    }

    /// The sizes of this broker's partitions of these topics, or of all.
    async fn measure(
        &self,
        wanted: Option<Vec<String>>,
    ) -> Result<Vec<DescribeLogDirsTopic>, ErrorReply> {
        let mut topics = self.all_topics().await?;
        topics.retain(|topic| wanted.as_ref().is_none_or(|names| names.contains(&topic.name)));
        let mut sizes: BTreeMap<LogId, Vec<PartitionUsage>> = BTreeMap::new();
        let mut left = &topics[..];
        while !left.is_empty() {
            let names = left.iter().take(NAMES_PER_REQUEST_MAX).map(|topic| topic.name.clone());
            let (measured, _) = ask!(self, MeasureLogs, MeasureLogs { names: names.collect() })?;
            let partitions = measured.partitions.into_iter();
            for partition in partitions.filter(|it| !self.is_elsewhere(it.log, it.partition)) {
                sizes.entry(partition.log).or_default().push(partition);
            }
            left =
                &left[usize::try_from(measured.names).unwrap_or(usize::MAX).clamp(1, left.len())..];
        }
        let topics = topics.into_iter().map(|topic| DescribeLogDirsTopic {
            partitions: sizes.remove(&topic.log).into_iter().flatten().map(size).collect(),
            name: topic.name,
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
