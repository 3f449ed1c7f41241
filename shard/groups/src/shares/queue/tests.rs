//! Tests of a share queue from the viewpoint of its members.

use std::collections::BTreeMap;

use quickcheck::{Arbitrary, Gen};

use super::*;

use Disposition::{Done, Release, Renew};

fn settings() -> Settings {
    Settings { attempts: 3, window: 10, ..Settings::default() }
}

fn lock(member: &str, until: u64) -> Lock {
    let holder = LockHolder { member: member.to_owned(), broker: 0 };
    Lock { holder: Rc::new(holder), until: Duration::from_secs(until) }
}

impl Queue {
    /// Acquires records from a partition that has 100 records, and locks them until second 30. Returns the first
    /// offset, last offset and delivery count of each range.
    fn get(&mut self, member: &str, records: usize) -> Vec<(u64, u64, u16)> {
        let room = &mut ResponseCapacity { records, is_empty: true };
        let acquired = self.acquire(&lock(member, 30), 100, &settings(), room);
        let runs = acquired.chunk_by(|one, next| (one.0 + 1, one.1) == *next);
        runs.map(|run| (run[0].0, run[run.len() - 1].0, run[0].1)).collect()
    }

    /// Acknowledges a range of records. Renewed locks last until second 60.
    fn acknowledge_range(
        &mut self,
        member: &str,
        (first_offset, last_offset): (u64, u64),
        types: &[Disposition],
    ) -> Result<(), CoordinatorError> {
        let offsets = first_offset..last_offset + 1;
        let batch = Acknowledgement { offsets, dispositions: types.into() };
        self.acknowledge(&lock(member, 60), &[batch])
    }

    fn at(&mut self, second: u64) -> Vec<u64> {
        self.expire(|lock| lock.until.as_secs() <= second, &settings())
    }
}

#[test]
fn only_released_records_come_again() {
    let mut queue = Queue::new(5);
    assert_eq!((queue.get("a", 4), queue.get("b", 1)), (vec![(5, 8, 1)], vec![(9, 9, 1)]));
    queue.acknowledge_range("a", (5, 8), &[Done, Release, Done, Done]).unwrap();
    assert_eq!((queue.start(), queue.lag(&(0..100))), (6, 92));
    assert_eq!(queue.get("b", 3), [(6, 6, 2), (10, 11, 1)]);
}

#[test]
fn a_slow_record_takes_one_place_of_the_window() {
    let mut queue = Queue::new(0);
    queue.get("slow", 1);
    assert_eq!((queue.get("b", 50), queue.get("c", 50)), (vec![(1, 9, 1)], vec![]));
    queue.acknowledge_range("b", (1, 9), &[Done]).unwrap();
    assert_eq!((queue.get("c", 50), queue.start()), (vec![(10, 18, 1)], 0));
}

#[test]
fn a_lock_expires_unless_it_is_renewed() {
    let mut queue = Queue::new(0);
    queue.get("a", 2);
    queue.acknowledge_range("a", (1, 1), &[Renew]).unwrap();
    assert!(!queue.take_changed(), "locks are not stored");
    queue.at(30);
    assert_eq!(queue.get("b", 2), [(0, 0, 2), (2, 2, 1)]);
    assert_eq!(
        queue.acknowledge_range("a", (0, 0), &[Done]),
        Err(CoordinatorError::RecordNotLocked)
    );
    assert_eq!(queue.acknowledge_range("a", (1, 1), &[Done]), Ok(()));
}

#[test]
fn a_record_comes_alone_at_its_last_attempt_and_is_then_given_up() {
    let mut queue = Queue::new(0);
    for attempt in 1..3 {
        assert_eq!((queue.get("a", 2), queue.at(30)), (vec![(0, 1, attempt)], vec![]));
    }
    let behind_others = &mut ResponseCapacity { records: 1, is_empty: false };
    let acquired = queue.clone().acquire(&lock("a", 30), 2, &settings(), behind_others);
    assert_eq!(acquired, []);
    assert_eq!((queue.get("a", 2), queue.get("b", 2)), (vec![(0, 0, 3)], vec![(1, 1, 3)]));
    queue.acknowledge_range("b", (1, 1), &[Done]).unwrap();
    assert_eq!((queue.at(30), queue.start()), (vec![0], 2));
}

#[test]
fn a_refused_acknowledgement_changes_nothing() {
    let mut queue = Queue::new(0);
    queue.get("a", 3);
    let before = queue.clone();
    let refused: [(_, &[Disposition], _); 5] = [
        ((0, 3), &[Done], CoordinatorError::RecordNotLocked),
        ((0, u64::MAX - 1), &[Done], CoordinatorError::RecordNotLocked),
        ((0, 2), &[Done, Done], CoordinatorError::InvalidRequest),
        ((0, 2), &[], CoordinatorError::InvalidRequest),
        ((2, 0), &[Done], CoordinatorError::InvalidRequest),
    ];
    for (range, types, code) in refused {
        assert_eq!(
            (queue.acknowledge_range("a", range, types), &queue),
            (Err(code), &before),
            "{range:?}"
        );
    }
}

/// These bytes are stored in data directories, and must never change.
#[test]
fn the_format_is_what_it_was() {
    let mut queue = Queue::new(7);
    queue.get("a", 4);
    queue.acknowledge_range("a", (9, 10), &[Release, Done]).unwrap();
    let bytes = queue.encode();
    let hex = format!("{bytes:02x?}").replace(['[', ',', ' ', ']'], "");
    assert_eq!(hex, "010b00000000000000070000000000000002000000090000000000000001000100");
    assert_eq!(Queue::decode(&bytes).unwrap().get("b", 4), [(7, 8, 1), (9, 9, 2), (11, 11, 1)]);
    // The cases are an unknown version, a run beyond the end, and runs out of order.
    for (at, byte) in [(0, 2), (1, 9), (21, 8)] {
        let mut damaged = bytes.clone();
        damaged[at] = byte;
        assert_eq!(Queue::decode(&damaged), None, "{at}");
    }
    assert_eq!(Queue::decode(&bytes[..20]), None);
}

/// The model's state for one record, as members have observed it.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    holder: Option<&'static str>,
    failed: u16,
    is_done: bool,
}

/// A queue, its last stored encoding, and the reference model.
struct QueueModel(Queue, Vec<u8>, BTreeMap<u64, Seen>);

impl QueueModel {
    fn get(&mut self, member: &'static str, records: usize) {
        for (first, last, attempt) in self.0.get(member, records) {
            for offset in first..=last {
                let seen = self.2.entry(offset).or_default();
                assert!(seen.holder.is_none() && !seen.is_done, "{offset} is {seen:?}");
                assert_eq!(attempt, seen.failed + 1, "{offset}");
                assert!(attempt <= 3, "{offset}");
                seen.holder = Some(member);
            }
        }
    }

    fn acknowledge_range(&mut self, member: &'static str, offset: u64, kind: Disposition) {
        let is_past = offset < self.0.start();
        let seen = self.2.get_mut(&offset).filter(|seen| seen.holder == Some(member));
        assert_eq!(
            self.0.acknowledge_range(member, (offset, offset), &[kind]).is_ok(),
            is_past || seen.is_some()
        );
        if let Some(seen) = seen.filter(|_| kind != Renew) {
            *seen = Seen { holder: None, failed: seen.failed + 1, is_done: kind != Release };
        }
    }

    /// Releases the locks of `member`, if it has any, and stores the queue if it has changed.
    fn settle(&mut self, member: &str) {
        for seen in self.2.values_mut().filter(|seen| seen.holder == Some(member)) {
            (seen.holder, seen.failed) = (None, seen.failed + 1);
        }
        let spent = self.2.iter_mut().filter(|(_, seen)| seen.failed == 3 && !seen.is_done);
        let spent = spent.map(|(offset, seen)| {
            seen.is_done = true;
            *offset
        });
        let given_up = self.0.expire(|lock| lock.holder.member == member, &settings());
        assert_eq!(given_up, spent.collect::<Vec<_>>());
        if self.0.take_changed() {
            self.1 = self.0.encode();
        }
    }
}

#[test]
fn every_record_has_one_holder_and_ends_once_whatever_members_and_restarts_do() {
    for seed in 0..300 {
        let dice = &mut Gen::from_size_and_seed(100, seed);
        let mut world = QueueModel(Queue::new(0), Queue::new(0).encode(), BTreeMap::new());
        for _ in 0..300 {
            let (member, number) = (*dice.choose(&["a", "b", "c"]).unwrap(), u8::arbitrary(dice));
            let offset = world.0.start() + u64::from(number % 12);
            match u8::arbitrary(dice) % 20 {
                0..5 => world.get(member, (number % 6).into()),
                5..17 => {
                    world.acknowledge_range(
                        member,
                        offset,
                        *dice.choose(&[Done, Done, Done, Release, Renew]).unwrap(),
                    );
                }
                17 => world.settle(member),
                18 => {
                    world.0.release_unsent(member, &(offset..offset + 1));
                    let seen = world.2.entry(offset).or_default();
                    seen.holder.take_if(|holder| *holder == member);
                }
                _ => {
                    world.0 = Queue::decode(&world.1).unwrap();
                    world.2.values_mut().for_each(|seen| seen.holder = None);
                }
            }
            world.settle("");
            assert!(world.0.open.len() <= settings().window, "seed {seed}");
        }
        // After one member has accepted every record, no record is left.
        for member in ["a", "b", "c"] {
            world.settle(member);
        }
        for offset in 0..100 {
            world.get("d", 1);
            world.acknowledge_range("d", world.0.start(), Done);
            assert!(world.2[&offset].is_done, "seed {seed}: {offset}");
        }
    }
}
