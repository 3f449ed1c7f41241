//! Consumer group membership, using the classic protocol or the KIP-848 protocol. The consumer group reads the first
//! topic.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition as AssignedTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerProtocolAssignment, ConsumerProtocolSubscription,
    GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable};

use super::{KafkaClient, Route, TopicPartition, text};
use crate::protocols::history::now;
use crate::protocols::{Clients, SESSION_TIMEOUT};

pub(super) const GROUP: &str = "readers";
const COORDINATOR: Route = Route::GroupCoordinator(GROUP);
/// The time after which a member that has not rejoined, or has not released a partition, is removed from the consumer
/// group. No member may be removed sooner.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(4);

/// A member's view of its membership.
pub(super) struct Member {
    pub(super) id: String,
    /// The generation or the member epoch. It is zero until the member has joined.
    pub(super) generation: i32,
    pub(super) partitions: Vec<TopicPartition>,
    topic: String,
    /// The assignment in the form that a KIP-848 heartbeat acknowledges.
    assigned: Vec<TopicPartitions>,
    /// The start time of the last request whose response confirmed that the member belongs to a stable consumer group.
    confirmed: Option<Duration>,
}

impl Member {
    pub(super) fn new(clients: &Clients) -> Self {
        let id =
            clients.plan.has_server_assignment.then(|| format!("member-{}", clients.new_value()));
        let (topic, (partitions, assigned)) =
            (clients.shared.logs[0].name.clone(), Default::default());
        Self {
            id: id.unwrap_or_default(),
            generation: 0,
            partitions,
            topic,
            assigned,
            confirmed: None,
        }
    }

    /// Joins the consumer group or sends a heartbeat. Returns whether the member received an assignment or a new
    /// generation.
    pub(super) async fn poll(&mut self, client: &mut KafkaClient) -> Result<bool, ResponseError> {
        let began = now();
        let result = if client.clients.plan.has_server_assignment {
            self.reconcile(client).await
        } else if self.generation == 0 {
            self.join(client).await
        } else {
            self.heartbeat(client).await
        };
        match result {
            None => return Ok(false),
            Some(Ok(is_assigned)) => {
                self.confirmed = Some(began);
                return Ok(is_assigned);
            }
            Some(Err(ResponseError::UnknownMemberId)) => self.evicted(&client.clients),
            Some(Err(
                ResponseError::RebalanceInProgress
                | ResponseError::IllegalGeneration
                | ResponseError::FencedMemberEpoch
                | ResponseError::MemberIdRequired,
            )) => {}
            Some(Err(error)) => return Err(error),
        }
        (self.generation, self.assigned) = (0, Vec::new());
        Ok(false)
    }

    fn evicted(&mut self, clients: &Clients) {
        // Use only half of the timeout as the limit, because the last successful heartbeat may have been served by a
        // deposed coordinator.
        if self.confirmed.take().is_some_and(|at| now() < at + REBALANCE_TIMEOUT / 2) {
            let what = format!("the coordinator removed the live member {}", self.id);
            clients.history.borrow_mut().wrong_response("membership", what);
        }
        *self = Self::new(clients);
    }

    async fn heartbeat(&self, client: &mut KafkaClient) -> Option<Result<bool, ResponseError>> {
        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_generation_id(self.generation)
            .with_member_id(text(&self.id));
        Some(client.attempt(&COORDINATOR, &request, |it| it.error_code).await?.map(|_| false))
    }

    async fn join(&mut self, client: &mut KafkaClient) -> Option<Result<bool, ResponseError>> {
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![text(&self.topic)]);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(versioned(&subscription));
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&self.id))
            .with_session_timeout_ms(millis(SESSION_TIMEOUT))
            .with_rebalance_timeout_ms(millis(REBALANCE_TIMEOUT))
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        // A `MEMBER_ID_REQUIRED` response contains the member id to use.
        let required = ResponseError::MemberIdRequired;
        let code = |it: &JoinGroupResponse| {
            if it.error_code == required.code() { 0 } else { it.error_code }
        };
        let joined = match client.attempt(&COORDINATOR, &request, code).await? {
            Ok(joined) => joined,
            Err(error) => return Some(Err(error)),
        };
        self.id = joined.member_id.to_string();
        if joined.error_code != 0 {
            return Some(Err(required));
        }
        let request = SyncGroupRequest::default()
            .with_group_id(request.group_id)
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(self.assign(client, &joined));
        Some(client.attempt(&COORDINATOR, &request, |it| it.error_code).await?.map(|mut synced| {
            self.generation = joined.generation_id;
            let version = synced.assignment.try_get_i16().expect("the leader's assignment");
            let assignment = ConsumerProtocolAssignment::decode(&mut synced.assignment, version);
            self.own(
                &assignment.expect("the leader's assignment").assigned_partitions[0].partitions,
            );
            true
        }))
    }

    /// Assigns the partitions round-robin, with a different rotation in each generation. Only the group leader receives
    /// the member list.
    fn assign(
        &self,
        client: &KafkaClient,
        joined: &JoinGroupResponse,
    ) -> Vec<SyncGroupRequestAssignment> {
        let partitions = client.clients.shared.logs[0].config.partitions.cast_signed();
        let members = i32::try_from(joined.members.len()).expect("a few members");
        let assignments = (0..).zip(&joined.members).map(|(rank, member)| {
            let own =
                (0..partitions).filter(|index| (index + joined.generation_id) % members == rank);
            let topic = AssignedTopic::default()
                .with_topic(TopicName(text(&self.topic)))
                .with_partitions(own.collect());
            let assignment =
                ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic]);
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(versioned(&assignment))
        });
        assignments.collect()
    }

    async fn reconcile(&mut self, client: &mut KafkaClient) -> Option<Result<bool, ResponseError>> {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&self.id))
            .with_member_epoch(self.generation)
            .with_rebalance_timeout_ms(millis(REBALANCE_TIMEOUT))
            .with_subscribed_topic_names(Some(vec![TopicName(text(&self.topic))]))
            .with_topic_partitions(Some(self.assigned.clone()));
        Some(client.attempt(&COORDINATOR, &request, |it| it.error_code).await?.map(|response| {
            let before = (self.generation, self.assigned.clone());
            self.generation = response.member_epoch;
            if let Some(assignment) = response.assignment {
                let topics = assignment.topic_partitions.into_iter().map(|it| {
                    TopicPartitions::default()
                        .with_topic_id(it.topic_id)
                        .with_partitions(it.partitions)
                });
                self.assigned = topics.collect();
            }
            self.own(
                &self.assigned.iter().flat_map(|it| it.partitions.clone()).collect::<Vec<_>>(),
            );
            before != (self.generation, self.assigned.clone())
        }))
    }

    fn own(&mut self, indexes: &[i32]) {
        let partition = |index: &i32| TopicPartition { topic: self.topic.clone(), index: *index };
        self.partitions = indexes.iter().map(partition).collect();
    }
}

/// Encodes a structure of the consumer protocol in version 0.
fn versioned(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0).expect("a valid structure");
    bytes.freeze()
}

fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).expect("a few seconds")
}
