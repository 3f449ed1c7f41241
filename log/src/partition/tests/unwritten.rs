//! Tests records that are acknowledged from memory before they are written: their memory budget, how partitions share
//! it, and what happens to the records afterwards.

use super::*;
use crate::limits::GATHER_LARGE_BYTES;

const MIB: usize = 1 << 20;

/// Creates a log with `memory` durability and 9 MiB segments that uses `budget`.
fn world(budget: &Budget) -> PartitionSimulation {
    let mut world = PartitionSimulation::with_segments(Durability::Memory, 9 << 20);
    world.machine.use_unwritten_budget(budget);
    world
}

/// Appends batches of about 1 MiB, two per buffer, until the buffers are full, and returns how many were accepted. Also
/// checks that a corrupt batch is rejected as `Busy` when the buffers are full, because buffer space is checked before
/// checksums.
fn burst(world: &mut PartitionSimulation, level: Durability) -> usize {
    let (batch, now) = (unsealed(1, MIB - 8192, 1, None), world.now);
    let mut rotten = batch.clone();
    rotten[500] ^= 1;
    let taken = (1..).take_while(|ticket| {
        let seen = world.machine.append_plain(&rotten, level, Ticket(*ticket, 0), now);
        let answer = world.machine.append_plain(&batch, level, Ticket(*ticket, 0), now);
        let is_busy = answer == ImmediateAppendResult::Refused(AppendError::Busy);
        assert_eq!(seen == answer, is_busy, "{seen:?}, {answer:?}");
        assert!(is_busy || !matches!(answer, ImmediateAppendResult::Refused(_)), "{answer:?}");
        !is_busy
    });
    taken.count()
}

/// Completes all pending work and returns the number of write groups that were written.
fn drain(world: &mut PartitionSimulation) -> usize {
    let mut groups = 0;
    while let Some(work) = world.machine.poll(world.now) {
        groups += usize::from(matches!(work, WriterOperation::Write(_)));
        world.complete(work);
    }
    groups
}

#[test]
fn a_burst_is_acknowledged_until_the_budget_is_used_and_then_as_groups_are_written() {
    let budget = Budget::new(90 << 20);
    let mut world = world(&budget);
    let taken = burst(&mut world, Durability::Memory);
    assert!((72..=80).contains(&taken), "{taken} MiB, though a segment holds 8");
    assert!(budget.held() <= 80 << 20, "{}", budget.held());
    assert_eq!(burst(&mut world, Durability::Memory), 0);
    // Writing one group of 2 MiB frees enough memory for another.
    while budget.free() < 12 << 20 {
        let work = world.start_work();
        world.complete(work);
    }
    assert!(burst(&mut world, Durability::Memory) > 0);
    drain(&mut world);
    assert_eq!(budget.held(), 0);
    assert_eq!(world.machine.reached(Durability::Written), world.machine.watermarks().end);
}

#[test]
fn an_append_that_is_larger_than_the_budget_waits_for_its_turn() {
    let mut world = world(&Budget::new(1 << 20));
    let (large, now) = (unsealed(1, 7 << 20, 1, None), world.now);
    burst(&mut world, Durability::Memory);
    let append = |world: &mut PartitionSimulation| {
        world.machine.append_plain(&large, Durability::Memory, Ticket(1, 0), now)
    };
    assert_eq!(append(&mut world), ImmediateAppendResult::Refused(AppendError::Busy));
    drain(&mut world);
    assert!(matches!(append(&mut world), ImmediateAppendResult::Done(_)));
}

#[test]
fn a_partition_that_bursts_leaves_room_for_the_others_of_its_core() {
    let budget = Budget::new(90 << 20);
    let (mut first, mut second) = (world(&budget), world(&budget));
    burst(&mut first, Durability::Memory);
    let late = burst(&mut second, Durability::Memory);
    assert!(late >= 4, "{late} MiB for the late one");
    drain(&mut first);
    assert!(
        burst(&mut second, Durability::Memory) > 4 * late,
        "the second partition uses the memory that the first released"
    );
}

#[test]
fn appends_that_wait_for_the_disk_are_taken_whatever_was_acknowledged_from_memory() {
    let budget = Budget::new(90 << 20);
    let mut world = world(&budget);
    burst(&mut world, Durability::Memory);
    let before = world.machine.watermarks().end;
    assert_eq!(burst(&mut world, Durability::Written), GATHERED_BYTES_MAX / MIB);
    world.machine.close();
    let mut answers = Vec::new();
    while let Some(work) = world.machine.poll(world.now) {
        answers.extend(world.complete(work));
    }
    assert_eq!(answers.len(), GATHERED_BYTES_MAX / MIB);
    assert!(answers.iter().all(|(_, outcome)| outcome.unwrap().base_offset >= before));
    assert!(world.machine.is_clean());
    let end = world.machine.watermarks().end;
    assert_eq!(world.machine.reached(Durability::Synced), end, "a clean end loses none of it");
}

#[test]
fn what_a_full_disk_takes_from_a_closing_log_is_named() {
    let mut world = world(&Budget::new(90 << 20));
    let taken = burst(&mut world, Durability::Memory) as u64;
    world.machine.close();
    drop(world.start_work());
    assert_eq!(world.machine.handle_no_space(FULL, world.now), Offset::ZERO..Offset::new(taken));
    assert_eq!(
        world.machine.handle_no_space(FULL, world.now),
        Offset::ZERO..Offset::ZERO,
        "told once"
    );
}

#[test]
fn readers_see_a_burst_before_it_is_written_and_after_the_disk_failed() {
    let budget = Budget::new(90 << 20);
    let mut world = world(&budget);
    let taken = burst(&mut world, Durability::Memory) as u64;
    let read = |machine: &mut PartitionStateMachine, from: u64| {
        let located = machine.locate(Offset::new(from), ReadView::Committed, 1);
        let Ok(ReadLocation::InMemory(read)) = located else { panic!("{located:?}") };
        assert_eq!((read.first_offset.get(), read.next_offset.get()), (from, from + 1));
        read.len()
    };
    let sum =
        |machine: &PartitionStateMachine, from: u64| machine.readable_bytes(Offset::new(from));
    let batch = read(&mut world.machine, 0);
    let all = sum(&world.machine, 0);
    assert_eq!(all, batch as u64 * taken);
    for from in [1, taken / 2, taken - 1] {
        assert_eq!(read(&mut world.machine, from), batch);
        // The count includes whole write groups, each of at most two batches.
        let least = batch as u64 * (taken - from);
        assert!((least..=least + GATHER_LARGE_BYTES as u64).contains(&sum(&world.machine, from)));
    }
    assert_eq!(sum(&world.machine, taken), 0);
    drop(world.start_work());
    assert_eq!(world.machine.poison(BROKEN), Offset::ZERO..Offset::new(taken), "named");
    for from in [0, 1, taken / 2, taken - 1] {
        assert_eq!(read(&mut world.machine, from), batch);
    }
    assert!(budget.held() > 70 << 20, "the memory is not free for others");
}

#[test]
fn syncs_are_small_and_leave_the_writer_alone() {
    let mut world = world(&Budget::new(900 << 20));
    world.machine.change(PartitionConfigChanges {
        durability: Durability::Memory,
        segment_bytes: 1 << 30,
        memory: None,
        lifecycle: crate::retention::SegmentLifecycle::default(),
        tiering: crate::partition::Tiering::default(),
    });
    burst(&mut world, Durability::Memory);
    let (mut between, mut most) = (0, 0);
    while world.machine.reached(Durability::Written) < world.machine.watermarks().end {
        match world.start_work() {
            WriterOperation::Write(write) => {
                assert_eq!(write.mode, WriteMode::Plain);
                between += write.buffer.len() as u64;
                most = most.max(between);
                world.complete(WriterOperation::Write(write));
            }
            work => {
                between = 0;
                world.complete(work);
            }
        }
    }
    let least = crate::limits::UNSYNCED_BYTES_MAX;
    assert!((least..least + (4 << 20)).contains(&most), "{most} bytes between two syncs");
}

#[test]
fn an_old_segment_is_closed_although_others_wait_to_follow_it() {
    let age = Duration::from_secs(1);
    let life = crate::retention::SegmentLifecycle { segment_age: Some(age), ..Default::default() };
    let mut world = PartitionSimulation::with(Durability::Memory, 9 << 20, |settings| {
        settings.lifecycle = life;
    });
    burst(&mut world, Durability::Memory);
    let later = Timestamp::new(world.now.wall.get() + 2_000_000);
    let segment = world.machine.roll_if_older(Duration::ZERO, later).unwrap();
    while world.machine.head().segment == segment {
        assert!(world.machine.is_rolling(segment));
        let work = world.start_work();
        world.complete(work);
    }
    assert!(
        !world.machine.queued_segments.is_empty(),
        "more segments of the burst are still pending"
    );
    assert!(!world.machine.is_rolling(segment));
}
