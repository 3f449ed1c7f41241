//! Tests how the logs and key-value spaces of a memory-only server share its memory.

use std::collections::BTreeMap;

use pyralog_client::blocking::{Client, Space};
use pyralog_client::{ClientConfig, CreateSpace, SpaceConfig};
use pyralog_log::batch::{BuilderConfig, Decoder, Flags, Items, Record, RowsBuilder};
use pyralog_log::ids::{LogId, Offset};
use pyralog_shard::{DataConfig, Server, ServerConfig};
use pyralog_wire::message::{CreateLogWith, Eviction, FetchFrom};
use pyralog_wire::{ErrorCode, ErrorReply, LogChanges, LogOptions, Response};

use crate::support::{Peer, fetch, memory_config, start};

const MIB: u64 = 1 << 20;
/// The memory for records and keys, which is 4/5 of `max_memory`.
const BUDGET_BYTES: u64 = 30 * MIB;
const VALUE_BYTES: usize = 16 << 10;
/// The number of values that equals the budget.
const VALUES_MAX: u64 = BUDGET_BYTES / VALUE_BYTES as u64;

struct Fixture {
    server: Server,
    peer: Peer,
}

impl Fixture {
    fn start() -> Self {
        let data = DataConfig::MemoryOnly { max_memory: BUDGET_BYTES / 4 * 5 };
        let server = start(ServerConfig { data, ..memory_config(2) });
        Self { peer: Peer::connect(&server), server }
    }

    fn create(&mut self, name: &str, is_compacted: bool) -> LogId {
        let changeable = LogChanges { compaction: Some(is_compacted), ..LogChanges::default() };
        let options = LogOptions { partitions: Some(1), changeable, ..LogOptions::default() };
        self.peer.ask(CreateLogWith { name: name.into(), options }, &[]).unwrap();
        self.peer.describe(name).unwrap().id
    }

    /// Appends a record whose value starts with `number`.
    fn append(&mut self, log: LogId, key: u64, number: u64) -> Result<(), ErrorReply> {
        let mut value = number.to_le_bytes().to_vec();
        value.resize(VALUE_BYTES, 0);
        self.append_value(log, key, Some(&value))
    }

    fn append_value(
        &mut self,
        log: LogId,
        key: u64,
        value: Option<&[u8]>,
    ) -> Result<(), ErrorReply> {
        let key = key.to_le_bytes();
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        builder.push(&Record { key: Some(&key), value, ..Record::default() }).unwrap();
        let batch = builder.finish(None).unwrap();
        loop {
            match self.peer.append(log, 0, &batch) {
                Err(error) if error.code() == Some(ErrorCode::Busy) => {}
                result => return result.map(drop),
            }
        }
    }

    /// Returns the newest number of each key in a log that has evicted nothing.
    fn newest(&mut self, log: LogId) -> BTreeMap<u64, u64> {
        let (mut newest, mut next) = (BTreeMap::new(), Offset::ZERO);
        let number =
            |bytes: Option<&[u8]>| u64::from_le_bytes(*bytes.unwrap().first_chunk().unwrap());
        loop {
            self.peer.send(fetch(log, 0, FetchFrom::Offset(next)), &[]);
            let received = self.peer.receive().unwrap();
            let Ok(Response::Fetch(fetched)) = crate::support::answer(received.reply) else {
                panic!("cannot fetch from {next}")
            };
            if fetched.next_offset == next {
                return newest;
            }
            next = fetched.next_offset;
            for batch in Items::new(&received.payload).batches().map(Result::unwrap) {
                if !batch.header().flags.contains(Flags::CONTROL) {
                    let mut decoder = Decoder::new();
                    let rows = decoder.rows(&batch).unwrap();
                    newest.extend(rows.iter().map(|row| (number(row.key), number(row.value))));
                }
            }
        }
    }

    fn held_values(&mut self, name: &str) -> u64 {
        let partition = &self.peer.describe(name).unwrap().partitions[0];
        partition.high.since(partition.low)
    }

    /// Waits until the log has at most this many values.
    fn await_eviction(&mut self, name: &str, values_max: u64) {
        let has_evicted = (0..100_000).any(|_| self.held_values(name) <= values_max);
        assert!(has_evicted, "{name} has {} values", self.held_values(name));
    }

    fn space(&self, name: &str, evict: Eviction) -> Space {
        let address = self.server.addresses().listen.to_string();
        let client = Client::connect([address], ClientConfig::default()).unwrap();
        let config = SpaceConfig { evict, ..SpaceConfig::default() };
        client.create_space(CreateSpace::new(name, config)).unwrap();
        client.space(name).unwrap()
    }
}

#[test]
fn a_log_uses_memory_only_as_it_grows() {
    let mut fixture = Fixture::start();
    for number in 0..100 {
        let log = fixture.create(&format!("topic-{number}"), number % 2 == 0);
        fixture.append(log, 1, number).unwrap();
        assert_eq!(fixture.newest(log), [(1, number)].into());
    }
}

#[test]
fn one_log_may_fill_the_server_and_gives_way_to_a_compacted_one() {
    let mut fixture = Fixture::start();
    let (events, table) = (fixture.create("events", false), fixture.create("table", true));
    for number in 0..2 * VALUES_MAX {
        fixture.append(events, 0, number).unwrap();
    }
    let held = fixture.held_values("events");
    assert!((VALUES_MAX * 3 / 4..VALUES_MAX).contains(&held), "{held} of {VALUES_MAX}");

    let keys = (0..2 * VALUES_MAX).find(|key| fixture.append(table, *key, *key).is_err()).unwrap();
    assert!((VALUES_MAX * 3 / 4..VALUES_MAX).contains(&keys), "{keys} of {VALUES_MAX}");
    let error = fixture.append(table, keys, keys).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NoSpace), "{error}");
    assert_eq!(fixture.newest(table), (0..keys).map(|key| (key, key)).collect());
    fixture.await_eviction("events", VALUES_MAX - keys);
    fixture.append(events, 0, 0).unwrap();
    for key in 0..keys {
        fixture.append_value(table, key, None).unwrap();
    }
}

#[test]
fn a_compacted_log_accepts_many_times_the_memory_if_its_keys_fit() {
    let mut fixture = Fixture::start();
    let table = fixture.create("table", true);
    let (keys, mut expected) = (VALUES_MAX / 2, BTreeMap::new());
    for number in 0..4 * VALUES_MAX {
        let key = number * 7 % keys;
        fixture.append(table, key, number).unwrap();
        expected.insert(key, number);
    }
    assert_eq!(fixture.newest(table), expected);
}

#[test]
fn spaces_share_the_memory_with_logs_and_with_each_other() {
    let mut fixture = Fixture::start();
    let events = fixture.create("events", false);
    for number in 0..VALUES_MAX {
        fixture.append(events, 0, number).unwrap();
    }
    let value = vec![7; VALUE_BYTES];
    let cache = fixture.space("cache", Eviction::Lru);
    for key in 0..2 * VALUES_MAX {
        cache.put(&key.to_le_bytes(), &value, None).unwrap();
    }
    fixture.await_eviction("events", VALUES_MAX * 3 / 4);

    let fill = |space: &Space| {
        (0..2 * VALUES_MAX)
            .find(|key| space.put(&key.to_le_bytes(), &value, None).is_err())
            .unwrap()
    };
    let [first, second] = ["first", "second"].map(|it| fixture.space(it, Eviction::Refuse));
    let keys = [fill(&first), fill(&second)];
    assert!(keys[0] > VALUES_MAX * 3 / 4 && keys[1] > 0, "{keys:?}");
    assert!(keys[0] + keys[1] < VALUES_MAX, "{keys:?}");
    assert_eq!(first.get(&0_u64.to_le_bytes()).unwrap(), Some(value.clone()));

    fill(&fixture.space("third", Eviction::Refuse));
    let late = fixture.create("late", false);
    for number in 0..10 {
        fixture.append(late, number, number).unwrap();
    }
    assert_eq!(fixture.newest(late).len(), 10, "full spaces leave room for logs");

    let error = fixture.append_value(late, 10, Some(&vec![0; 3 << 20])).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NoSpace), "{error}");
    assert_eq!(fixture.newest(late).len(), 10, "an append above the share evicts nothing");
}
