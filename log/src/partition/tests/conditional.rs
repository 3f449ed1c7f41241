//! Tests conditional appends, especially rejections that depend on uncommitted records.

use super::*;
use crate::durability::Acks;

fn append_if(
    world: &mut PartitionSimulation,
    expected_end: u64,
    batches: &[u8],
    ticket: u64,
) -> ImmediateAppendResult {
    let wanted = PartitionAppendRequest {
        batches,
        is_verified: false,
        level: Durability::Synced,
        acks: Acks::Quorum,
        expected_end: Some(Offset::new(expected_end)),
        ticket: Ticket(ticket, 0),
    };
    world.machine.append(wanted, &mut NoIds, world.now)
}

/// Returns the ticket of each finished append, with its base offset or its error.
fn results(answers: Vec<AppendOutcome>) -> Vec<(u64, Result<u64, AppendError>)> {
    let result =
        |(ticket, outcome): AppendOutcome| (ticket.0, outcome.map(|it| it.base_offset.get()));
    answers.into_iter().map(result).collect()
}

fn finished(world: &mut PartitionSimulation) -> Vec<(u64, Result<u64, AppendError>)> {
    let mut answers = Vec::new();
    world.machine.drain_append_outcomes(&mut answers);
    results(answers)
}

const ENDS_AT_3: AppendError = AppendError::ConditionFailed { end: Offset::new(3) };

/// Returns a leader after three conditional appends: append 1 got offsets 0 to 2, append 2 failed its condition, and
/// append 3 is a duplicate of append 1. The records are synced locally but not committed.
fn leader_after_a_race() -> PartitionSimulation {
    let mut world = PartitionSimulation::new(Durability::Synced);
    world.machine.enter(Role::Leader, Epoch::new(1));
    let (winner, loser) = (unsealed(1, 100, 3, session(0)), unsealed(2, 100, 1, None));
    for (ticket, batch) in [(1, &winner), (2, &loser), (3, &winner)] {
        assert_eq!(append_if(&mut world, 0, batch, ticket), ImmediateAppendResult::Pending);
    }
    let write = world.start_work();
    assert_eq!(world.complete(write), []);
    world
}

#[test]
fn a_rejection_waits_until_the_end_that_it_reports_is_committed() {
    let mut world = leader_after_a_race();
    world.machine.commit(Epoch::new(1), Offset::new(3)).unwrap();
    assert_eq!(finished(&mut world), [(1, Ok(0)), (2, Err(ENDS_AT_3)), (3, Ok(0))]);
    for wrong in [0, 2, 4, u64::MAX] {
        let rejected = append_if(&mut world, wrong, &unsealed(3, 100, 1, None), 4);
        assert_eq!(rejected, ImmediateAppendResult::Refused(ENDS_AT_3));
    }
    assert_eq!(world.machine.watermarks().end, Offset::new(3));
}

#[test]
fn a_deposed_leader_reports_no_end_that_may_be_truncated() {
    let mut world = leader_after_a_race();
    world.machine.enter(Role::Follower, Epoch::new(2));
    assert_eq!(finished(&mut world), [1, 2, 3].map(|ticket| (ticket, Err(AppendError::NotLeader))));
}

#[test]
fn a_rejected_append_does_not_use_up_its_sequence_number() {
    let mut world = PartitionSimulation::new(Durability::Synced);
    let batch = unsealed(1, 100, 1, session(0));
    assert!(matches!(append_if(&mut world, 1, &batch, 1), ImmediateAppendResult::Refused(_)));
    assert_eq!(append_if(&mut world, 0, &batch, 2), ImmediateAppendResult::Pending);
    let write = world.start_work();
    assert_eq!(results(world.complete(write)), [(2, Ok(0))]);
}
