//! Tests of KIP-848 groups from the viewpoint of their members.

use std::time::Duration;

use pyralog_formats::ids::LogId;
use pyralog_groups::membership::LEAVE_EPOCH;

use super::*;
use crate::api;
use crate::coordinator::groups::tests::{CoordinatorHarness, Logs};
use crate::members;
use crate::messages::consumer_groups::{ConsumerGroupDescribeResponse, GroupDescribeRequest};
use crate::messages::groups::{DescribeGroupsRequest, ListGroupsRequest, ListGroupsResponse};

const STATIC_LEAVE_EPOCH: i32 = -2;

/// A simulated client that applies each assignment as soon as it receives it.
#[derive(Clone, Debug, Default)]
struct Client {
    id: String,
    epoch: i32,
    /// The partitions that the client reads.
    reads: BTreeSet<PartitionKey>,
    /// Whether the client has reported `reads` to the coordinator.
    has_told: bool,
}

impl Client {
    fn new(id: &str) -> Self {
        Self { id: id.to_owned(), ..Self::default() }
    }

    /// Returns a full heartbeat, as a member sends it when it joins.
    fn whole(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec!["orders".to_owned()]),
            topic_partitions: Some(self.told()),
            ..self.short()
        }
    }

    fn short(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: "g".to_owned(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            ..Default::default()
        }
    }

    fn told(&self) -> Vec<TopicPartitions> {
        let topic = |log, partitions| TopicPartitions { topic_id: topic_id(1, log), partitions };
        by_topic(self.reads.iter().copied(), topic)
    }

    /// Sends a heartbeat and applies the response.
    fn send(
        &mut self,
        room: &mut CoordinatorHarness,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> i16 {
        let ticket = room.ask(&api::CONSUMER_GROUP_HEARTBEAT, request);
        let answer: GroupHeartbeatResponse =
            room.answer(&api::CONSUMER_GROUP_HEARTBEAT, ticket).unwrap();
        if answer.error_code == error::NONE {
            self.epoch = answer.member_epoch;
            self.has_told |= request.topic_partitions.is_some();
            if let Some(assignment) = answer.assignment.0 {
                let reads = to_partition_keys(&assignment.topic_partitions, 1);
                self.has_told = reads == self.reads;
                self.reads = reads;
            }
        }
        answer.error_code
    }

    fn beat(&mut self, room: &mut CoordinatorHarness) -> i16 {
        let partitions = (!self.has_told).then(|| self.told());
        let request =
            ConsumerGroupHeartbeatRequest { topic_partitions: partitions, ..self.short() };
        if self.epoch == JOIN_EPOCH {
            let request = self.whole();
            return self.send(room, &request);
        }
        self.send(room, &request)
    }
}

/// Sends heartbeats until the assignment is stable, and checks that no partition ever has two readers. Returns each
/// client's partition count.
fn settle(room: &mut CoordinatorHarness, clients: &mut [Client]) -> Vec<usize> {
    for _ in 0..5 {
        for at in 0..clients.len() {
            assert_eq!(clients[at].beat(room), error::NONE);
            let all: usize = clients.iter().map(|client| client.reads.len()).sum();
            let different: BTreeSet<_> = clients.iter().flat_map(|client| &client.reads).collect();
            assert_eq!(all, different.len(), "{clients:?}");
        }
    }
    clients.iter().map(|client| client.reads.len()).collect()
}

/// Creates a stable group with three members.
fn of_three() -> (CoordinatorHarness, Vec<Client>) {
    let mut room = CoordinatorHarness::default();
    let mut clients = vec![Client::new("a")];
    assert_eq!(settle(&mut room, &mut clients), [6]);
    clients.push(Client::new("b"));
    assert_eq!(settle(&mut room, &mut clients), [3, 3]);
    clients.push(Client::new("c"));
    assert_eq!(settle(&mut room, &mut clients), [2, 2, 2]);
    (room, clients)
}

#[test]
fn a_failover_after_every_heartbeat_changes_no_epoch_and_no_assignment() {
    let run = |fails_over: bool| {
        let (mut room, mut clients, mut history) =
            (CoordinatorHarness::default(), Vec::new(), Vec::new());
        for round in 0..30 {
            match round {
                0 | 3 | 4 => clients.push(Client::new(&round.to_string())),
                10 => room.topics = Logs(2, vec![("orders", 9)]),
                // The first member stops sending heartbeats, and its session expires.
                15 => drop(clients.remove(0)),
                _ => {}
            }
            room.now += Duration::from_secs(if round == 20 { 44 } else { 1 });
            for client in &mut clients {
                assert_eq!(client.beat(&mut room), error::NONE);
                history.push((client.epoch, client.reads.clone()));
                // A failover restarts the session timers, so skip failovers in the rounds in which the session should
                // expire.
                if fails_over && !(15..=20).contains(&round) {
                    room.fail_over();
                }
            }
            room.expire();
        }
        assert_eq!(clients.iter().map(|client| client.reads.len()).sum::<usize>(), 9);
        history
    };
    assert_eq!(run(true), run(false));
}

#[test]
fn partitions_change_hands_once_their_reader_has_let_go() {
    let (mut room, mut clients) = of_three();
    // A member leaves.
    let mut left = clients.remove(0);
    let request = ConsumerGroupHeartbeatRequest { member_epoch: LEAVE_EPOCH, ..left.short() };
    assert_eq!(left.send(&mut room, &request), error::NONE);
    assert_eq!(settle(&mut room, &mut clients), [3, 3]);
    // A member's session expires, and its next heartbeat is rejected.
    room.now += Duration::from_secs(44);
    clients[1].beat(&mut room);
    room.now += Duration::from_secs(1);
    assert!(room.expire().is_some());
    assert_eq!(clients[0].beat(&mut room), error::UNKNOWN_MEMBER_ID);
    assert_eq!(settle(&mut room, &mut clients[1..]), [6]);
    // A member does not release its revoked partitions in time.
    clients[0] = Client::new("d");
    clients[0].beat(&mut room);
    let held = ConsumerGroupHeartbeatRequest { topic_partitions: None, ..clients[1].short() };
    for _ in 0..3 {
        room.now += Duration::from_secs(20);
        clients[1].clone().send(&mut room, &held);
        assert_eq!(clients[0].beat(&mut room), error::NONE);
        assert_eq!(clients[0].reads.len(), 0);
    }
    room.now += Duration::from_secs(20);
    room.expire();
    assert_eq!(settle(&mut room, &mut clients[..1]), [6]);
}

#[test]
fn members_commit_what_is_theirs_in_the_epoch_that_counts() {
    let (mut room, mut clients) = of_three();
    let reader = clients.iter().position(|it| it.reads.contains(&(LogId::new(0), 0))).unwrap();
    let (id, epoch) = (clients[reader].id.clone(), clients[reader].epoch);
    assert_eq!(room.commit(&id, epoch), error::NONE);
    assert_eq!(room.commit("stranger", epoch), error::UNKNOWN_MEMBER_ID);
    assert_eq!(room.commit("", -1), error::UNKNOWN_MEMBER_ID, "others share the group");
    // The member commits with its old epoch, for a partition that it still owns in the new epoch.
    room.topics.0 += 1;
    room.topics.1[0].1 = 9;
    assert_eq!(settle(&mut room, &mut clients), [3, 3, 3], "three partitions are new");
    assert!(clients[reader].epoch > epoch);
    assert_eq!(room.commit(&id, epoch), error::NONE);
    assert_eq!(room.commit(&id, epoch + 9), error::STALE_MEMBER_EPOCH);
    let other = clients[(reader + 1) % 3].clone();
    assert_eq!(room.commit(&other.id, epoch), error::STALE_MEMBER_EPOCH, "it never had it");
    // The previous epoch is accepted after a lost response, but an older epoch is fenced.
    clients[reader].epoch = epoch;
    clients[reader].has_told = false;
    assert_eq!(clients[reader].beat(&mut room), error::NONE);
    clients[reader].epoch = epoch - 1;
    assert_eq!(clients[reader].beat(&mut room), error::FENCED_MEMBER_EPOCH);
}

#[test]
fn a_member_with_a_name_of_its_own_finds_its_partitions_again() {
    let (mut room, mut clients) = of_three();
    let named = |client: &Client, member_epoch| ConsumerGroupHeartbeatRequest {
        instance_id: Some("web-1".to_owned()),
        member_epoch,
        ..client.whole()
    };
    let request = named(&clients[0], clients[0].epoch);
    clients[0].send(&mut room, &request);
    let mut next = Client::new("z");
    assert_eq!(next.clone().send(&mut room, &named(&next, JOIN_EPOCH)), error::UNRELEASED_INSTANCE);
    let request = named(&clients[0], STATIC_LEAVE_EPOCH);
    let epoch = clients[0].epoch;
    assert_eq!(clients[0].clone().send(&mut room, &request), error::NONE);
    assert_eq!(settle(&mut room, &mut clients[1..]), [2, 2], "they wait for it");
    assert_eq!(next.send(&mut room, &named(&next, JOIN_EPOCH)), error::NONE);
    assert_eq!((next.epoch, &next.reads), (epoch, &clients[0].reads));
    assert_eq!(
        clients[0].clone().send(&mut room, &named(&clients[0], epoch)),
        error::FENCED_INSTANCE
    );
}

#[test]
fn topics_are_found_by_expressions_and_shared_in_ranges() {
    let mut room = CoordinatorHarness::default();
    room.topics = Logs(1, vec![("orders-a", 3), ("orders-b", 3), ("my-orders-a", 3)]);
    let mut clients = [Client::new("a"), Client::new("b"), Client::new("c")];
    for client in &mut clients {
        let wish = |pattern: &str, assignor: &str| ConsumerGroupHeartbeatRequest {
            subscribed_topic_names: Some(Vec::new()),
            subscribed_topic_regex: Some(pattern.to_owned()),
            server_assignor: Some(assignor.to_owned()),
            ..client.whole()
        };
        let [odd, unknown] = [wish("orders-(", "range"), wish("orders-.*", "sticky")];
        let sound = wish("orders-.*", "range");
        assert_eq!(client.send(&mut room, &odd), error::INVALID_REGULAR_EXPRESSION);
        assert_eq!(client.send(&mut room, &unknown), error::UNSUPPORTED_ASSIGNOR);
        assert_eq!(client.send(&mut room, &sound), error::NONE);
    }
    assert_eq!(settle(&mut room, &mut clients), [2, 2, 2]);
    for client in &clients {
        let numbers: BTreeSet<u32> = client.reads.iter().map(|(_, number)| *number).collect();
        assert_eq!(numbers.len(), 1, "the same of both topics: {client:?}");
    }
    room.topics.0 += 1;
    room.topics.1.push(("orders-c", 3));
    assert_eq!(settle(&mut room, &mut clients), [3, 3, 3]);
}

#[test]
fn administrators_see_the_group_with_its_type() {
    let (mut room, clients) = of_three();
    let ticket = room.ask(&api::LIST_GROUPS, &ListGroupsRequest::default());
    let listed: ListGroupsResponse = room.answer(&api::LIST_GROUPS, ticket).unwrap();
    assert_eq!(
        (&*listed.groups[0].group_type, &*listed.groups[0].group_state),
        ("consumer", "Stable")
    );

    let group_ids = vec!["g".to_owned(), "other".to_owned()];
    let request = GroupDescribeRequest { group_ids, ..Default::default() };
    let ticket = room.ask(&api::CONSUMER_GROUP_DESCRIBE, &request);
    let answer: ConsumerGroupDescribeResponse =
        room.answer(&api::CONSUMER_GROUP_DESCRIBE, ticket).unwrap();
    let [group, other] = &answer.groups[..] else { panic!("{answer:?}") };
    assert_eq!((group.members.len(), other.error_code), (3, error::GROUP_ID_NOT_FOUND));
    assert_eq!(group.members[0].assignment.topic_partitions[0].topic_name, "orders");

    // Clients that support only classic groups can describe the group too.
    let request = DescribeGroupsRequest { groups: vec!["g".to_owned()], ..Default::default() };
    let head = api::RequestHead::of(&api::DESCRIBE_GROUPS);
    let ticket = room.ask(&api::DESCRIBE_GROUPS, &request);
    let answer: crate::messages::groups::DescribeGroupsResponse =
        room.answer(&api::DESCRIBE_GROUPS, ticket).unwrap();
    let found = members::decode_group_members(head.encode_response(&answer)).unwrap();
    let numbers = |client: &Client| client.reads.iter().map(|it| it.1.cast_signed()).collect();
    let expected: Vec<_> =
        clients.iter().map(|client| vec![("orders".to_owned(), numbers(client))]).collect();
    assert_eq!(found.into_iter().map(|member| member.reads).collect::<Vec<_>>(), expected);

    let refused = room.join("", Some("classic"));
    assert_eq!(room.joined(refused).unwrap().error_code, error::INCONSISTENT_GROUP_PROTOCOL);
}
