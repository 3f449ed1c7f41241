//! A test oracle that records every id and counter value ever issued, and panics on a duplicate.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use pyralog_client::blocking::Client;
use pyralog_client::{ConsumerConfig, CounterMode, ScarabId, Stop};

/// A result that a client received from the server.
#[derive(Clone, Debug)]
pub(crate) enum IssuedValues {
    /// Ids from the id service.
    Ids(Vec<ScarabId>),
    /// A range of numbers from the named counter.
    Numbers(&'static str, Range<u64>),
    /// An acknowledged record. Its id is checked when the record is read.
    Record,
}

/// All ids, counter values and records observed so far.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    ids: HashSet<u64>,
    counters: BTreeMap<&'static str, ObservedCounterValues>,
    /// The ids of each partition's records, in offset order.
    records: BTreeMap<u32, Vec<u64>>,
}

/// The numbers that one counter has issued.
#[derive(Debug, Default)]
struct ObservedCounterValues {
    numbers: HashSet<u64>,
    highest: u64,
}

impl Oracle {
    /// Records issued ids or numbers. Panics if any of them was issued before.
    pub(crate) fn note(&mut self, dealt: &IssuedValues) {
        match dealt {
            IssuedValues::Ids(ids) => {
                for id in ids {
                    assert!(self.ids.insert(id.get()), "the id {id} ({}) came twice", id.get());
                }
            }
            IssuedValues::Numbers(counter, numbers) => {
                let seen = self.counters.entry(counter).or_default();
                assert!(numbers.start > 0, "{counter} counts from one, not {numbers:?}");
                for number in numbers.clone() {
                    assert!(seen.numbers.insert(number), "{counter}: {number} came twice");
                }
                seen.highest = seen.highest.max(numbers.end - 1);
            }
            IssuedValues::Record => {}
        }
    }

    /// Reads a log from the start and checks every record's id. A record that was read before must have the same id,
    /// and a new record must have a unique id.
    pub(crate) fn read(&mut self, client: &Client, log: &str) {
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let mut consumer = client.consumer(log, config).unwrap();
        while let Some(batch) = consumer.next().unwrap() {
            let partition = batch.partition().get();
            let known = self.records.entry(partition).or_default();
            for record in batch.records() {
                let (offset, id) = (record.offset.get(), record.scarab().expect("it has an id"));
                if let Some(before) = known.get(usize::try_from(offset).unwrap()) {
                    assert_eq!(*before, id.get(), "{partition}/{offset} has another id");
                    continue;
                }
                assert_eq!(offset, known.len() as u64, "an offset of partition {partition}");
                assert!(
                    self.ids.insert(id.get()),
                    "the id {id} of {partition}/{offset} came twice"
                );
                known.push(id.get());
            }
        }
    }

    /// Asserts that the server reports each counter as at least the highest number observed from that counter.
    pub(crate) fn check_reported_counters(&self, client: &Client) {
        for (counter, seen) in &self.counters {
            let told = client.describe_counter(counter).unwrap();
            assert_eq!(told.problem, "", "{told:?}");
            assert!(told.last >= seen.highest, "{} was dealt, {told:?}", seen.highest);
            assert!(told.durable >= told.last, "{told:?}");
        }
    }

    /// Returns how many numbers of a counter were skipped, meaning that no client received them.
    pub(crate) fn skipped(&self, counter: &str) -> u64 {
        self.counters.get(counter).map_or(0, |seen| seen.highest - seen.numbers.len() as u64)
    }

    /// Returns the highest number observed from a counter.
    pub(crate) fn highest(&self, counter: &str) -> u64 {
        self.counters.get(counter).map_or(0, |seen| seen.highest)
    }

    /// Returns the counts of ids (from the id service and from records), counter values and records.
    pub(crate) fn tally(&self) -> (usize, usize, usize) {
        let numbers = self.counters.values().map(|seen| seen.numbers.len()).sum();
        (self.ids.len(), numbers, self.records.values().map(Vec::len).sum())
    }
}

/// The counters that the tests use. Each of these modes guarantees that no number is issued twice.
pub(crate) const COUNTERS: [(&str, CounterMode); 3] = [
    ("reserved", CounterMode::Reserve),
    ("always", CounterMode::Always),
    ("grouped", CounterMode::Group),
];

/// The size of a counter reservation. It is small, so that many reservations are made.
pub(crate) const BLOCK: u64 = 500;

#[test]
#[should_panic(expected = "came twice")]
fn an_id_that_comes_twice_is_seen() {
    let mut oracle = Oracle::default();
    let id = ScarabId::from_raw(7);
    oracle.note(&IssuedValues::Ids(vec![id, ScarabId::from_raw(8)]));
    oracle.note(&IssuedValues::Ids(vec![id]));
}

#[test]
#[should_panic(expected = "always: 4 came twice")]
fn a_number_that_comes_twice_is_seen() {
    let mut oracle = Oracle::default();
    oracle.note(&IssuedValues::Numbers("reserved", 1..5));
    oracle.note(&IssuedValues::Numbers("always", 3..5));
    assert_eq!((oracle.skipped("always"), oracle.skipped("reserved")), (2, 0));
    oracle.note(&IssuedValues::Numbers("always", 4..6));
}
