//! Handlers for partition reassignments and leader elections. They translate broker ids to nodes, and use the native
//! requests that move replicas and leaders.

use pyralog_formats::ids::PartitionId;
use pyralog_wire::limits::LIST_PAGE_MOVES_MAX;
use pyralog_wire::message::{
    ListMoves, LogPartition, MoveLeader, MovePartition, MoveSelection, PartitionMove,
};
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::broker::{Broker, ask};
use crate::brokers::PartitionLeader;
use crate::error::{self, KafkaError};
use crate::messages::reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartition, OngoingTopic, PartitionOutcome, ReassignablePartition, TopicOutcome,
};
use crate::messages::transactions::AddPartitionsToTxnTopic;

/// The election type that selects the first replica.
const PREFERRED: i8 = 0;

/// Handles `AlterPartitionReassignments`.
pub(crate) async fn alter(
    broker: Broker,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let mut response = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: request.allow_replication_factor_change,
        ..Default::default()
    };
    let moving = async {
        broker.core.require(Permission::Manage, Scope::Server, "")?;
        moves_in_progress(&broker).await
    };
    let moving = match moving.await {
        Ok(moving) => moving,
        Err(refused) => {
            (response.error_code, response.error_message) =
                error::to_error_fields(Err(refusal(refused)));
            return response;
        }
    };
    for topic in request.topics {
        let (leaders, mut partitions) = (leaders_of(&broker, &topic.name).await, Vec::new());
        for wanted in &topic.partitions {
            let result = reassign(&broker, (&topic.name, &leaders), wanted, &moving).await;
            partitions.push(outcome(wanted.partition_index, result));
        }
        response.responses.push(TopicOutcome { name: topic.name, partitions });
    }
    response
}

/// The leaders and replicas of a topic's partitions, or the reason why they are unknown.
type TopicLeaders = Result<Vec<PartitionLeader>, KafkaError>;

async fn reassign(
    broker: &Broker,
    (name, leaders): (&str, &TopicLeaders),
    wanted: &ReassignablePartition,
    moving: &[PartitionMove],
) -> Result<(), KafkaError> {
    let (partition, current) = find(leaders, wanted.partition_index)?;
    let to = match &wanted.replicas {
        Some(replicas) if *replicas == current.replicas => return Ok(()),
        Some(replicas) => {
            let unknown = |id| {
                (
                    error::INVALID_REPLICA_ASSIGNMENT,
                    format!("broker {id} is not a node of a cluster"),
                )
            };
            let nodes =
                replicas.iter().map(|id| broker.core.node_of(*id).ok_or_else(|| unknown(id)));
            nodes.collect::<Result<_, _>>()?
        }
        None => {
            let found = moving.iter().find(|it| it.name == name && it.partition == partition);
            let none =
                || (error::NO_REASSIGNMENT_IN_PROGRESS, "the partition is not moving".to_owned());
            found.ok_or_else(none)?.from.clone()
        }
    };
    let request = MovePartition { name: name.to_owned(), partition, to };
    ask!(broker, MovePartition, request).map(drop).map_err(refusal)
}

/// Handles `ListPartitionReassignments`.
pub(crate) async fn list(
    broker: Broker,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut response = ListPartitionReassignmentsResponse::default();
    let moving = moves_in_progress(&broker).await.unwrap_or_else(|refused| {
        (response.error_code, response.error_message) =
            error::to_error_fields(Err(refusal(refused)));
        Vec::new()
    });
    let is_wanted = |it: &&PartitionMove| {
        let has_it = |topic: &AddPartitionsToTxnTopic| {
            topic.name == it.name && topic.partitions.contains(&it.partition.get().cast_signed())
        };
        request.topics.as_ref().is_none_or(|topics| topics.iter().any(has_it))
    };
    for moves in moving.chunk_by(|one, other| one.log == other.log) {
        let partitions: Vec<_> =
            moves.iter().filter(is_wanted).map(|it| ongoing(&broker, it)).collect();
        if let Some(name) = broker.visible_name(moves[0].log).filter(|_| !partitions.is_empty()) {
            response.topics.push(OngoingTopic { name, partitions });
        }
    }
    response
}

fn ongoing(broker: &Broker, it: &PartitionMove) -> OngoingPartition {
    let ids = |nodes: &[u64], except: &[u64]| -> Vec<i32> {
        let nodes = nodes.iter().filter(|node| !except.contains(node));
        nodes.filter_map(|node| broker.core.broker_of(*node, it.log, it.partition)).collect()
    };
    let removing_replicas = ids(&it.from, &it.to);
    OngoingPartition {
        partition_index: it.partition.get().cast_signed(),
        replicas: [ids(&it.to, &[]), removing_replicas.clone()].concat(),
        adding_replicas: ids(&it.to, &it.from),
        removing_replicas,
    }
}

/// Handles `ElectLeaders`.
pub(crate) async fn elect(broker: Broker, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let is_all = request.topic_partitions.is_none();
    let topics = async {
        broker.core.require(Permission::Manage, Scope::Server, "")?;
        if let Some(topics) = request.topic_partitions {
            return Ok(topics);
        }
        let topics = broker.all_topics().await?.into_iter().map(|it| AddPartitionsToTxnTopic {
            name: it.name,
            partitions: (0..it.partitions.cast_signed()).collect(),
        });
        Ok(topics.collect())
    };
    let mut response = ElectLeadersResponse::default();
    let topics = topics.await.unwrap_or_else(|refused| {
        response.error_code = refusal(refused).0;
        Vec::new()
    });
    for topic in topics {
        let (leaders, mut partitions) = (leaders_of(&broker, &topic.name).await, Vec::new());
        for index in topic.partitions {
            let result = elect_one(&broker, (&topic.name, &leaders), index, request.election_type);
            partitions.push(outcome(index, result.await));
        }
        partitions.retain(|it| !is_all || it.error_code != error::ELECTION_NOT_NEEDED);
        response.replica_election_results.push(TopicOutcome { name: topic.name, partitions });
    }
    response
}

async fn elect_one(
    broker: &Broker,
    (name, leaders): (&str, &TopicLeaders),
    index: i32,
    election_type: i8,
) -> Result<(), KafkaError> {
    let (partition, current) = find(leaders, index)?;
    let preferred = current.replicas.first().copied();
    if current.leader.is_some() && (current.leader == preferred || election_type != PREFERRED) {
        return Err((error::ELECTION_NOT_NEEDED, "the partition needs no election".to_owned()));
    }
    if election_type != PREFERRED {
        let text = "a replica that may lack committed records is never elected";
        return Err((error::ELIGIBLE_LEADERS_NOT_AVAILABLE, text.to_owned()));
    }
    let unavailable = || {
        (error::PREFERRED_LEADER_NOT_AVAILABLE, "the preferred leader cannot lead now".to_owned())
    };
    let to =
        preferred.filter(|id| !current.offline.contains(id)).and_then(|id| broker.core.node_of(id));
    let to = Some(to.ok_or_else(unavailable)?);
    let (moved, _) = ask!(broker, MoveLeader, MoveLeader { name: name.to_owned(), partition, to })
        .map_err(refusal)?;
    let has_moved = moved.partitions.iter().any(|it| it.partition == partition && it.leader == to);
    if has_moved { Ok(()) } else { Err(unavailable()) }
}

/// Lists the moves of all logs with the server's rights. There are none if the server cannot move partitions.
async fn moves_in_progress(broker: &Broker) -> Result<Vec<PartitionMove>, ErrorReply> {
    let host = broker.core.as_server().unwrap_or_else(|| broker.host.clone());
    let mut moves: Vec<PartitionMove> = Vec::new();
    loop {
        let after = moves.last().map(|it| LogPartition { log: it.log, partition: it.partition });
        let page = match ask!(
            host,
            ListMoves,
            ListMoves { selection: MoveSelection::InProgress, after }
        ) {
            Ok((page, _)) => page.moves,
            Err(it) if it.is(ErrorCode::NotClustered) || it.is(ErrorCode::InvalidConfig) => {
                Vec::new()
            }
            Err(refused) => return Err(refused),
        };
        let is_last = page.len() < LIST_PAGE_MOVES_MAX;
        moves.extend(page);
        if is_last {
            return Ok(moves);
        }
    }
}

async fn leaders_of(broker: &Broker, name: &str) -> TopicLeaders {
    let logs = broker.logs(vec![name.to_owned()]).await.map_err(error::with_message)?;
    let Some(log) = logs.first() else { return Ok(Vec::new()) };
    Ok(broker.core.leaders(log.id, log.config.partitions).await)
}

fn find(leaders: &TopicLeaders, index: i32) -> Result<(PartitionId, &PartitionLeader), KafkaError> {
    let leaders = leaders.as_ref().map_err(Clone::clone)?;
    let found = usize::try_from(index).ok().and_then(|index| leaders.get(index));
    let unknown =
        || (error::UNKNOWN_TOPIC_OR_PARTITION, "the topic or partition does not exist".to_owned());
    Ok((PartitionId::new(index.cast_unsigned()), found.ok_or_else(unknown)?))
}

fn outcome(partition_index: i32, result: Result<(), KafkaError>) -> PartitionOutcome {
    let (error_code, error_message) = error::to_error_fields(result);
    PartitionOutcome { partition_index, error_code, error_message }
}

fn refusal(refused: ErrorReply) -> KafkaError {
    let code = match refused.code() {
        Some(ErrorCode::Denied) => error::CLUSTER_AUTHORIZATION_FAILED,
        Some(ErrorCode::InvalidConfig | ErrorCode::InvalidRequest) => {
            error::INVALID_REPLICA_ASSIGNMENT
        }
        _ => error::of(&refused),
    };
    (code, refused.message)
}
