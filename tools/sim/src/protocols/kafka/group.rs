//! Members of a consumer group that commit offsets, and clients that read those offsets.
//!
//! Members sometimes stall beyond their timeouts, and sometimes commit offsets for a partition that they no longer own.

use std::rc::Rc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetFetchRequest, OffsetFetchResponse,
};
use pyralog_runtime::rng::Rng;

use super::membership::{GROUP, Member};
use super::{KafkaClient, Route, TopicPartition, text};
use crate::protocols::Clients;
use crate::protocols::history::{Assignment, Outcome, Span, now};
use crate::scenario::below;

/// A partition that was assigned to a member, with the member id and generation to use in offset commits.
struct Ownership {
    partition: TopicPartition,
    member: String,
    generation: i32,
    /// The index of the assignment in the history.
    assignment: usize,
}

/// Takes part in the group until the run finishes.
pub(in crate::protocols) async fn run_member(clients: Rc<Clients>, rng: Rng) {
    let mut client = KafkaClient::new(&clients, rng);
    let mut member = Member::new(&clients);
    let (mut owned, mut lost) = (Vec::new(), Vec::<Ownership>::new());
    loop {
        let pause_ms = if client.rng.below(60) == 0 { 8_000 } else { 100 };
        if !clients.pace(&mut client.rng, pause_ms).await {
            return;
        }
        let began = now();
        match Box::pin(member.poll(&mut client)).await {
            Ok(false) => {}
            Ok(true) => {
                lost.append(&mut owned);
                lost.retain(|it| !member.partitions.contains(&it.partition));
                owned = record_assignment(&clients, &member, Span::since(began));
            }
            Err(error) => return client.fail("a request of a group member", error),
        }
        let candidates = if client.rng.below(8) == 0 { &lost } else { &owned };
        if !candidates.is_empty() {
            let ownership = &candidates[below(&mut client.rng, candidates.len())];
            commit(&mut client, ownership).await;
        }
    }
}

/// Reads committed offsets until the run finishes.
pub(in crate::protocols) async fn poll_offsets(clients: Rc<Clients>, rng: Rng) {
    let (mut client, partitions) = (KafkaClient::new(&clients, rng), clients.partitions());
    while clients.pace(&mut client.rng, 100).await {
        let partition = &partitions[below(&mut client.rng, partitions.len())];
        read_offset(&mut client, partition).await;
    }
}

/// Reads the committed offset of every partition.
pub(in crate::protocols) async fn read_all_offsets(clients: &Rc<Clients>, rng: Rng) {
    let mut client = KafkaClient::new(clients, rng);
    for partition in clients.partitions() {
        while read_offset(&mut client, &partition).await.is_none() {}
    }
}

fn record_assignment(clients: &Clients, member: &Member, received: Span) -> Vec<Ownership> {
    let assignments = &mut clients.history.borrow_mut().assignments;
    let record = |partition: &TopicPartition| {
        let (generation, member) = (member.generation, member.id.clone());
        let name = partition.to_string();
        assignments.push(Assignment {
            member: member.clone(),
            partition: name,
            received,
            last_commit: None,
        });
        Ownership {
            partition: partition.clone(),
            member,
            generation,
            assignment: assignments.len() - 1,
        }
    };
    member.partitions.iter().map(record).collect()
}

/// Commits a new value as the offset. The commit is not retried, so each value is written at most once.
async fn commit(client: &mut KafkaClient, ownership: &Ownership) {
    let (of, value, began) = (&ownership.partition, client.clients.new_value(), now());
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(of.index)
        .with_committed_offset(value);
    let topic =
        OffsetCommitRequestTopic::default().with_name(of.name()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_member_id(text(&ownership.member))
        .with_generation_id_or_member_epoch(ownership.generation)
        .with_topics(vec![topic]);
    let route = Route::GroupCoordinator(GROUP);
    let outcome =
        match client.attempt(&route, &request, |it| it.topics[0].partitions[0].error_code).await {
            None => Outcome::Unknown,
            Some(Ok(_)) => Outcome::Acknowledged(()),
            Some(Err(
                ResponseError::IllegalGeneration
                | ResponseError::UnknownMemberId
                | ResponseError::RebalanceInProgress
                | ResponseError::StaleMemberEpoch
                | ResponseError::FencedMemberEpoch,
            )) => Outcome::Rejected,
            Some(Err(error)) => {
                client.fail("OffsetCommit", error);
                Outcome::Unknown
            }
        };
    let mut history = client.clients.history.borrow_mut();
    history.register(&register(of)).writes.push((Span::since(began), value, outcome));
    if outcome == Outcome::Acknowledged(()) {
        history.assignments[ownership.assignment].last_commit = Some(began);
    }
}

/// Reads and records the committed offset of a partition. Returns `None` if the read must be retried.
async fn read_offset(client: &mut KafkaClient, of: &TopicPartition) -> Option<()> {
    let began = now();
    match client.fetch_offset(GROUP, of).await? {
        Ok(offset) => {
            let mut history = client.clients.history.borrow_mut();
            history.register(&register(of)).reads.push((Span::since(began), offset));
        }
        Err(error) => client.fail("OffsetFetch", error),
    }
    Some(())
}

fn register(partition: &TopicPartition) -> String {
    format!("the committed offset of {partition}")
}

impl KafkaClient {
    /// Makes one attempt to read a consumer group's committed offset. The read succeeds only if no open transaction has
    /// a pending offset commit. Returns `None` if the read must be retried.
    pub(super) async fn fetch_offset(
        &mut self,
        group: &'static str,
        of: &TopicPartition,
    ) -> Option<Result<Option<i64>, ResponseError>> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(of.name())
            .with_partition_indexes(vec![of.index]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![topic]))
            .with_require_stable(true);
        let code = |response: &OffsetFetchResponse| match response.error_code {
            0 => response.topics[0].partitions[0].error_code,
            code => code,
        };
        let result = self.attempt(&Route::GroupCoordinator(group), &request, code).await?;
        Some(result.map(|it| {
            Some(it.topics[0].partitions[0].committed_offset).filter(|offset| *offset >= 0)
        }))
    }
}
