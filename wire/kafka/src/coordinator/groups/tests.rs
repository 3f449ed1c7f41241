//! Tests of classic consumer groups from the viewpoint of their members.

use std::collections::BTreeMap;

use pyralog_formats::batch::{Decoder, Items};
use pyralog_formats::ids::LogId;
use pyralog_groups::membership::{SESSION_TIMEOUT, StoredGroups, Topics};

use super::*;
use crate::codec::Writer;
use crate::members;
use crate::messages::groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, JoinGroupRequestProtocol,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic, SyncGroupRequestAssignment,
};

const VERSION: i16 = 5;

/// A mock catalog: its version, and the topics with their partition counts.
pub(in crate::coordinator) struct Logs(
    pub(in crate::coordinator) u64,
    pub(in crate::coordinator) Vec<(&'static str, u32)>,
);

impl Topics for Logs {
    fn version(&self) -> u64 {
        self.0
    }

    fn find(&self, name: &str) -> Option<(LogId, u32)> {
        let place = self.1.iter().position(|(known, _)| *known == name)?;
        Some((LogId::new(place as u64), self.1[place].1))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.1.iter().map(|(name, _)| *name))
    }
}

/// A test harness with a coordinator, a simulated clock and the responses so far.
pub(in crate::coordinator) struct CoordinatorHarness {
    pub(in crate::coordinator) groups: Groups,
    pub(in crate::coordinator) now: Duration,
    pub(in crate::coordinator) topics: Logs,
    tickets: Ticket,
    /// The number and encoder of each deferred request, by the coordinator's ticket.
    waiting: BTreeMap<Ticket, (Ticket, RebalanceEncoder)>,
    /// The response frames, by the number of their request.
    responses: BTreeMap<Ticket, Vec<u8>>,
    /// The number of appends that requests have caused.
    commits: usize,
    /// The batches in the offsets log.
    log: Vec<u8>,
    /// The connection that the broker appends to each request.
    connection: Connection,
}

impl Default for CoordinatorHarness {
    fn default() -> Self {
        let topics = Logs(1, vec![("orders", 6)]);
        let (groups, now, tickets, waiting, responses, commits, log, connection) =
            Default::default();
        Self { groups, now, topics, tickets, waiting, responses, commits, log, connection }
    }
}

impl CoordinatorHarness {
    /// Sends a request, in a non-flexible version if there is one. Returns its ticket.
    pub(in crate::coordinator) fn ask(&mut self, api: &api::Api, request: &impl Field) -> Ticket {
        let mut frame = Vec::new();
        for number in [api.key, VERSION.min(*api.versions.end())] {
            frame.extend(number.to_be_bytes());
        }
        let version = VERSION.min(*api.versions.end());
        frame.extend([0, 0, 0, 7, 0xff, 0xff]); // Correlation id 7, null client id.
        if api.is_flexible(version) {
            frame.push(0);
        }
        let mut writer = Writer::new(frame, version, api.is_flexible(version));
        request.write(&mut writer);
        self.send([&writer.finish(), &self.connection.0[..]].concat())
    }

    fn send(&mut self, frame: Vec<u8>) -> Ticket {
        self.tickets += 1;
        let (now, random, time) = (self.now, self.tickets, Timestamp::new(1));
        let context = Context { now, random, topics: &self.topics, session: SESSION_TIMEOUT };
        let request = GroupRequest { groups: &mut self.groups, context, cluster: 1, time };
        let decision = request.decide(frame.into()).unwrap();
        self.commits += usize::from(matches!(decision, GroupDecision::Commit(..)));
        match decision {
            GroupDecision::Respond(frame) | GroupDecision::Commit(_, [frame, _]) => {
                drop(self.responses.insert(self.tickets, frame));
            }
            GroupDecision::Disconnect => {}
            GroupDecision::Wait(ticket, encoder) => {
                drop(self.waiting.insert(ticket, (self.tickets, encoder)));
            }
        }
        self.collect_responses();
        self.tickets
    }

    /// Removes the members that have timed out, and returns the next deadline.
    pub(in crate::coordinator) fn expire(&mut self) -> Option<Duration> {
        let deadline = self.groups.expire(self.now);
        self.collect_responses();
        deadline
    }

    fn collect_responses(&mut self) {
        for (ticket, result) in self.groups.take_responses() {
            let (number, encoder) = self.waiting.remove(&ticket).unwrap();
            self.responses.insert(number, encoder.encode(result));
        }
    }

    /// Stores the pending changes, and replaces the coordinator with one restored from the log.
    pub(in crate::coordinator) fn fail_over(&mut self) {
        self.log.extend(self.groups.take_changes(Timestamp::ZERO).into_iter().flat_map(|it| it.1));
        let (mut stored, mut decoder) = (StoredGroups::default(), Decoder::new());
        for batch in Items::new(&self.log).batches() {
            let batch = batch.unwrap();
            decoder.rows(&batch).unwrap().iter().for_each(|row| stored.apply(row.key, row.value));
        }
        self.groups = Groups::restore(stored, self.now, SESSION_TIMEOUT);
    }

    /// Returns the response to a request, if it has been sent.
    pub(in crate::coordinator) fn answer<A: Field>(
        &self,
        api: &api::Api,
        ticket: Ticket,
    ) -> Option<A> {
        let version = VERSION.min(*api.versions.end());
        let frame = self.responses.get(&ticket)?.clone();
        let head = if api.is_flexible(version) { 9 } else { 8 };
        let body = Bytes::from(frame).slice(head..);
        let mut reader = crate::codec::Reader::new(body, version, api.is_flexible(version));
        Some(A::read(&mut reader).unwrap())
    }

    pub(in crate::coordinator) fn join(&mut self, id: &str, instance: Option<&str>) -> Ticket {
        let protocol = JoinGroupRequestProtocol {
            name: "range".to_owned(),
            metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x06orders"),
        };
        let request = JoinGroupRequest {
            group_id: "g".to_owned(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 60_000,
            member_id: id.to_owned(),
            group_instance_id: instance.map(str::to_owned),
            protocol_type: "consumer".to_owned(),
            protocols: vec![protocol],
            ..Default::default()
        };
        self.ask(&api::JOIN_GROUP, &request)
    }

    pub(in crate::coordinator) fn joined(&self, ticket: Ticket) -> Option<JoinGroupResponse> {
        self.answer(&api::JOIN_GROUP, ticket)
    }

    /// Joins like a real client, which first gets its member id and then joins again with that id.
    fn enter(&mut self) -> (String, Ticket) {
        let first = self.join("", None);
        let told = self.joined(first).unwrap();
        assert_eq!(told.error_code, error::MEMBER_ID_REQUIRED);
        let ticket = self.join(&told.member_id, None);
        (told.member_id, ticket)
    }

    fn sync(&mut self, id: &str, generation_id: i32, assign: &[(&str, &'static str)]) -> Ticket {
        let assignments = assign.iter().map(|(id, to)| SyncGroupRequestAssignment {
            member_id: (*id).to_owned(),
            assignment: Bytes::from_static(to.as_bytes()),
        });
        let request = SyncGroupRequest {
            group_id: "g".to_owned(),
            generation_id,
            member_id: id.to_owned(),
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.ask(&api::SYNC_GROUP, &request)
    }

    fn assigned(&self, ticket: Ticket) -> Option<(i16, Bytes)> {
        let answer: SyncGroupResponse = self.answer(&api::SYNC_GROUP, ticket)?;
        Some((answer.error_code, answer.assignment))
    }

    fn beat(&mut self, id: &str, generation_id: i32) -> i16 {
        let (group_id, member_id) = ("g".to_owned(), id.to_owned());
        let request = HeartbeatRequest { group_id, generation_id, member_id, ..Default::default() };
        let ticket = self.ask(&api::HEARTBEAT, &request);
        self.answer::<HeartbeatResponse>(&api::HEARTBEAT, ticket).unwrap().error_code
    }

    pub(in crate::coordinator) fn commit(&mut self, id: &str, generation_id: i32) -> i16 {
        self.commit_offset(id, generation_id, 9).unwrap()
    }

    fn commit_offset(
        &mut self,
        id: &str,
        generation_id: i32,
        committed_offset: i64,
    ) -> Option<i16> {
        let partition = OffsetCommitRequestPartition { committed_offset, ..Default::default() };
        let topic =
            OffsetCommitRequestTopic { name: "orders".to_owned(), partitions: vec![partition] };
        let request = OffsetCommitRequest {
            group_id: "g".to_owned(),
            generation_id,
            member_id: id.to_owned(),
            topics: vec![topic],
            ..Default::default()
        };
        let ticket = self.ask(&api::OFFSET_COMMIT, &request);
        let answer: OffsetCommitResponse = self.answer(&api::OFFSET_COMMIT, ticket)?;
        Some(answer.topics[0].partitions[0].error_code)
    }

    /// Deletes the group's committed offset for a topic.
    fn forget(&mut self, topic: &str) -> i16 {
        let partitions = vec![OffsetDeleteRequestPartition::default()];
        let topics = vec![OffsetDeleteRequestTopic { name: topic.to_owned(), partitions }];
        let request = OffsetDeleteRequest { group_id: "g".to_owned(), topics };
        let ticket = self.ask(&api::OFFSET_DELETE, &request);
        let answer: OffsetDeleteResponse = self.answer(&api::OFFSET_DELETE, ticket).unwrap();
        answer.topics[0].partitions[0].error_code
    }

    fn delete(&mut self) -> i16 {
        let request = DeleteGroupsRequest { groups_names: vec!["g".to_owned()] };
        let ticket = self.ask(&api::DELETE_GROUPS, &request);
        let answer: DeleteGroupsResponse = self.answer(&api::DELETE_GROUPS, ticket).unwrap();
        answer.results[0].error_code
    }

    /// Creates a group of two members with assigned partitions. Returns their member ids, with the leader first.
    fn of_two() -> (Self, [String; 2]) {
        let mut room = Self::default();
        let (first, ticket) = room.enter();
        assert_eq!(room.joined(ticket).unwrap().generation_id, 1);
        let (second, waiting) = room.enter();
        assert_eq!(room.joined(waiting), None, "the first has not come again");
        assert_eq!(room.beat(&first, 1), error::REBALANCE_IN_PROGRESS);
        let again = room.join(&first, None);
        let (leader, other) = (room.joined(again).unwrap(), room.joined(waiting).unwrap());
        assert_eq!((leader.generation_id, other.generation_id), (2, 2));
        assert_eq!((leader.members.len(), other.members.len()), (2, 0), "the leader assigns");
        let asks = room.sync(&second, 2, &[]);
        assert_eq!(room.assigned(asks), None);
        let assigns = room.sync(&first, 2, &[(&first, "0"), (&second, "1")]);
        assert_eq!(room.assigned(assigns), Some((0, Bytes::from_static(b"0"))));
        assert_eq!(room.assigned(asks), Some((0, Bytes::from_static(b"1"))));
        (room, [first, second])
    }
}

#[test]
fn the_next_coordinator_continues_a_generation_and_a_rebalance() {
    let (mut room, [first, second]) = CoordinatorHarness::of_two();
    room.now += Duration::from_secs(9);
    room.fail_over();
    assert_eq!((room.beat(&first, 2), room.commit(&second, 2)), (0, 0));
    let asks = room.sync(&second, 2, &[]);
    assert_eq!(room.assigned(asks), Some((0, Bytes::from_static(b"1"))));

    for seconds in [9, 1] {
        assert_eq!(room.beat(&first, 2), 0);
        room.now += Duration::from_secs(seconds);
        room.expire();
    }
    room.fail_over();
    assert_eq!(room.commit(&second, 2), error::UNKNOWN_MEMBER_ID, "its session has expired");
    assert_eq!(room.beat(&first, 2), error::REBALANCE_IN_PROGRESS);
    room.join(&first, None);
    room.fail_over();
    let assigns = room.sync(&first, 3, &[(&first, "01")]);
    assert_eq!(room.assigned(assigns), Some((0, Bytes::from_static(b"01"))));
    room.fail_over();
    assert_eq!(room.commit(&first, 3), 0);

    let leave = LeaveGroupRequest {
        group_id: "g".to_owned(),
        members: vec![MemberIdentity { member_id: first, ..Default::default() }],
        ..Default::default()
    };
    room.ask(&api::LEAVE_GROUP, &leave);
    room.fail_over();
    assert!(!room.groups.has_members("g"));
}

#[test]
fn members_share_partitions_and_those_of_before_commit_nothing() {
    let (mut room, [first, second]) = CoordinatorHarness::of_two();
    assert_eq!((room.beat(&first, 2), room.commit(&second, 2)), (0, 0));
    assert_eq!(room.commit(&second, 1), error::ILLEGAL_GENERATION);
    assert_eq!(room.commit("stranger", 2), error::UNKNOWN_MEMBER_ID);
    assert_eq!(room.commit("", -1), error::UNKNOWN_MEMBER_ID, "others share the group");
}

#[test]
fn a_commit_on_an_abandoned_connection_cannot_undo_a_later_one() {
    let (mut room, [first, second]) = CoordinatorHarness::of_two();
    let mut commit = |member: &str, opened_ms, offset| {
        room.connection = Connection::new("client", opened_ms);
        room.commit_offset(member, 2, offset)
    };
    assert_eq!([commit(&first, 1, 10), commit(&first, 2, 20), commit(&first, 2, 30)], [Some(0); 3]);
    assert_eq!([commit(&first, 1, 20), commit(&first, 1, 50)], [None; 2]);
    assert_eq!([commit(&first, 2, 25), commit(&first, 3, 15)], [Some(0); 2], "deliberate rewinds");
    assert_eq!(commit(&second, 1, 5), Some(0), "another member has its own connections");
}

#[test]
fn a_silent_member_is_left_out_and_the_others_go_on() {
    let (mut room, [first, second]) = CoordinatorHarness::of_two();
    room.now += Duration::from_secs(9);
    assert_eq!(room.beat(&first, 2), 0);
    assert_eq!(room.expire(), Some(Duration::from_secs(10)));
    room.now += Duration::from_secs(1);
    room.expire();
    assert_eq!(room.beat(&second, 2), error::UNKNOWN_MEMBER_ID);
    assert_eq!(room.beat(&first, 2), error::REBALANCE_IN_PROGRESS);
    let ticket = room.join(&first, None);
    assert_eq!(room.joined(ticket).unwrap().generation_id, 3);
    room.now += Duration::from_secs(10);
    assert_eq!(room.expire(), None, "nobody is left");
    assert_eq!(room.commit("", -1), 0);
}

#[test]
fn members_that_do_not_come_in_time_are_left_out() {
    let (mut room, [first, second]) = CoordinatorHarness::of_two();
    let (_, third) = room.enter();
    let again = room.join(&first, None);
    for _ in 0..7 {
        room.now += Duration::from_secs(9);
        // The member sends heartbeats but does not rejoin.
        room.beat(&second, 2);
        room.expire();
    }
    assert_eq!(room.joined(again).unwrap().members.len(), 2);
    assert_eq!(room.joined(third).unwrap().generation_id, 3);
    assert_eq!(room.beat(&second, 3), error::UNKNOWN_MEMBER_ID);
}

#[test]
fn a_member_with_a_name_of_its_own_goes_on_after_a_restart() {
    let mut room = CoordinatorHarness::default();
    let ticket = room.join("", Some("web-1"));
    let before = room.joined(ticket).unwrap().member_id;
    let ticket = room.sync(&before, 1, &[(&before, "all")]);
    assert_eq!(room.assigned(ticket), Some((0, Bytes::from_static(b"all"))));
    let ticket = room.join("", Some("web-1"));
    let now = room.joined(ticket).unwrap();
    assert_eq!((now.error_code, now.generation_id), (0, 1), "the restart causes no rebalance");
    assert_ne!(now.member_id, now.leader, "its partitions are assigned");
    let ticket = room.sync(&now.member_id, 1, &[]);
    assert_eq!(room.assigned(ticket), Some((0, Bytes::from_static(b"all"))));
    assert_eq!(room.beat(&before, 1), error::UNKNOWN_MEMBER_ID);
}

#[test]
fn a_static_member_that_restarts_during_the_assignment_starts_another_rebalance() {
    let mut room = CoordinatorHarness::default();
    let (leader, _) = room.enter();
    room.join("", Some("web-1"));
    let ticket = room.join(&leader, None);
    assert_eq!(room.joined(ticket).unwrap().members.len(), 2);
    let restarted = room.join("", Some("web-1"));
    assert_eq!(room.beat(&leader, 2), error::REBALANCE_IN_PROGRESS);
    let ticket = room.join(&leader, None);
    let id = room.joined(restarted).unwrap().member_id;
    assert!(room.joined(ticket).unwrap().members.iter().any(|it| it.member_id == id));
}

#[test]
fn other_programs_read_who_is_in_a_group() {
    let (mut room, [first, _]) = CoordinatorHarness::of_two();
    // The assignment has version 0, topic `orders`, and partitions 1 and 2.
    let assigned = "\0\0\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\x01\0\0\0\x02";
    let again = room.join(&first, None);
    room.now += Duration::from_mins(1);
    room.expire();
    let generation = room.joined(again).unwrap().generation_id;
    room.sync(&first, generation, &[(&first, assigned)]);
    let mut ask = |frame: Vec<u8>| {
        let ticket = room.send(frame);
        room.responses.remove(&ticket).unwrap()
    };
    let named = members::decode_group_names(ask(members::encode_list_groups())).unwrap();
    assert_eq!(named, BTreeMap::from([("g".to_owned(), "classic".to_owned())]));
    let found =
        members::decode_group_members(ask(members::encode_describe_groups(vec!["g".to_owned()])))
            .unwrap();
    let [member] = &found[..] else { panic!("{found:?}") };
    assert_eq!((&*member.group, &member.id), ("g", &first));
    assert_eq!(member.reads, [("orders".to_owned(), vec![1, 2])]);
}

#[test]
fn administrators_see_members_and_delete_only_what_nobody_reads() {
    let (mut room, [first, second]) = CoordinatorHarness::of_two();
    let request = DescribeGroupsRequest {
        groups: vec!["g".to_owned(), "other".to_owned()],
        ..Default::default()
    };
    let ticket = room.ask(&api::DESCRIBE_GROUPS, &request);
    let answer: DescribeGroupsResponse = room.answer(&api::DESCRIBE_GROUPS, ticket).unwrap();
    let [group, other] = &answer.groups[..] else { panic!("{answer:?}") };
    assert_eq!((&*group.group_state, &*other.group_state), ("Stable", "Dead"));
    let members: Vec<_> =
        group.members.iter().map(|it| (&it.member_id, &*it.member_assignment)).collect();
    let mut expected = [(&first, &b"0"[..]), (&second, b"1")];
    expected.sort();
    assert_eq!(members, expected);

    assert_eq!(room.delete(), error::NON_EMPTY_GROUP);
    assert_eq!(room.forget("orders"), error::GROUP_SUBSCRIBED_TO_TOPIC);
    assert_eq!(room.forget("others"), error::UNKNOWN_TOPIC_OR_PARTITION);
    room.now += Duration::from_secs(10);
    room.expire();
    assert_eq!(room.delete(), error::GROUP_ID_NOT_FOUND, "it came without records");
    assert_eq!(room.forget("orders"), 0);
    assert_eq!(room.commits, 1);
}
