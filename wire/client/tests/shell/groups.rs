//! Tests of consumer groups: where a consumer resumes, and which error its predecessor receives.

use super::*;
use pyralog_client::{ClientError, Durability, ErrorCode, Offset, PartitionId, StartFrom};
use pyralog_wire::positions::{PositionKey, Subject, encode_position};

/// Reads a log to its end as a member of a consumer group, and returns the values. Commits after each of the first
/// `commits` batches, and leaves the group at the end.
async fn read_on(client: &Client, config: ConsumerConfig, commits: usize) -> Vec<String> {
    let mut group = client.join_group("g", "events").await.unwrap();
    let mut consumer = group.consumer(config).await.unwrap();
    let (mut read, mut batches) = (Vec::new(), 0);
    while let Some(batch) = consumer.next().await.unwrap() {
        read.extend(values(&batch));
        batches += 1;
        if batches <= commits {
            group.commit(consumer.positions()).await.unwrap();
        }
    }
    group.leave().await.unwrap();
    read
}

fn small() -> ConsumerConfig {
    ConsumerConfig { bytes_max: 1, ..to_the_end() }
}

#[test]
fn a_group_goes_on_behind_what_it_has_committed_and_repeats_the_rest() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 1).await;
        produce(&client, eager(10), 30).await;
        assert_eq!(read_on(&client, small(), 1).await, numbers(0..30));
        assert_eq!(read_on(&client, small(), 9).await, numbers(10..30));
        assert_eq!(read_on(&client, small(), 9).await, numbers(0..0));
        produce(&client, eager(10), 5).await;
        assert_eq!(read_on(&client, small(), 9).await, numbers(0..5));
        // Another group has its own committed offsets.
        let mut other = client.join_group("other", "events").await.unwrap();
        let mut consumer = other.consumer(to_the_end()).await.unwrap();
        assert_eq!(values(&consumer.next().await.unwrap().unwrap())[0], "0");
    });
}

#[test]
fn a_group_that_begins_at_the_end_misses_nothing_between_its_runs() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 2).await;
        produce(&client, eager(10), 10).await;
        let latest = ConsumerConfig { from: StartFrom::Latest, ..small() };
        assert_eq!(read_on(&client, latest.clone(), 0).await, numbers(0..0));
        let mut producer = client.producer("events", eager(10)).await.unwrap();
        for partition in 0..2 {
            let record = Record::from("new").to_partition(partition.into());
            producer.send(record).await.unwrap().await.unwrap();
        }
        assert_eq!(read_on(&client, latest, 9).await, ["new", "new"]);
    });
}

#[test]
fn of_two_consumers_the_former_ends_and_hears_of_the_other() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 1).await;
        produce(&client, eager(10), 10).await;
        let mut first = client.join_group("g", "events").await.unwrap();
        assert_eq!(first.previous(), None);
        let mut consumer = first.consumer(to_the_end()).await.unwrap();
        consumer.next().await.unwrap().unwrap();
        let mut second = client.join_group("g", "events").await.unwrap();
        let previous = second.previous().unwrap();
        assert!(previous.starts_with("pyralog-client, process "), "{previous}");
        let error = first.commit(consumer.positions()).await.unwrap_err();
        let ClientError::GroupTaken { by: Some(by), .. } = &error else { panic!("{error}") };
        assert_eq!(by, previous, "a consumer of this process as well");
        assert!(matches!(first.leave().await, Err(ClientError::GroupTaken { .. })));
        // The records that the first member did not commit are read again.
        let mut consumer = second.consumer(to_the_end()).await.unwrap();
        assert_eq!(values(&consumer.next().await.unwrap().unwrap()), numbers(0..10));
        second.commit(consumer.positions()).await.unwrap();
        second.leave().await.unwrap();
        assert_eq!(client.join_group("g", "events").await.unwrap().previous(), None);
    });
}

#[test]
fn a_log_that_was_created_again_is_read_from_its_beginning() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 1).await;
        produce(&client, eager(10), 10).await;
        assert_eq!(read_on(&client, small(), 9).await, numbers(0..10));
        client.delete_log("events").await.unwrap();
        client.create_log("events", LogConfig::default()).await.unwrap();
        produce(&client, eager(10), 20).await;
        let group = client.join_group("g", "events").await.unwrap();
        assert!(group.is_log_replaced() && group.positions().is_empty());
        assert_eq!(read_on(&client, small(), 9).await, numbers(0..20));
        assert!(!client.join_group("g", "events").await.unwrap().is_log_replaced());
    });
}

#[test]
fn what_replaces_records_that_a_crash_took_is_read() {
    run(async {
        let (fake, client) = start(FakeConfig::default(), 1).await;
        client.delete_log("events").await.unwrap();
        let config = LogConfig { durability: Durability::Memory, ..LogConfig::default() };
        client.create_log("events", config).await.unwrap();
        produce(&client, eager(10), 100).await;
        assert_eq!(read_on(&client, small(), 99).await, numbers(0..100));
        // Lose records, then append more. When the group resumes, the log is longer than it was before the loss.
        fake.lose("events", 30).await;
        produce(&client, eager(10), 90).await;
        assert_eq!(read_on(&client, small(), 99).await, numbers(0..90));
        assert_eq!(read_on(&client, small(), 99).await, numbers(0..0));
        // This time the log is shorter than it was before the loss.
        fake.lose("events", 50).await;
        let kept = client.describe_log("events").await.unwrap().partitions[0].high;
        produce(&client, eager(10), 20).await;
        let mut group = client.join_group("g", "events").await.unwrap();
        let mut consumer = group.consumer(to_the_end()).await.unwrap();
        assert_eq!(group.set_back(), [(PartitionId::ZERO, kept)]);
        assert_eq!(values(&consumer.next().await.unwrap().unwrap())[0], "0");
        // The rewound offset was committed.
        group.consumer(to_the_end()).await.unwrap();
        assert_eq!(group.set_back(), []);
    });
}

#[test]
fn groups_are_listed_and_deleted() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 2).await;
        assert_eq!(client.groups().await.unwrap(), [], "also before there is any");
        assert!(!client.delete_group("g").await.unwrap());
        let mut group = client.join_group("g", "events").await.unwrap();
        let positions = [(PartitionId::new(1), Offset::new(7))];
        group.commit(positions).await.unwrap();
        client.join_group("h", "events").await.unwrap().leave().await.unwrap();
        let [g, h] = &client.groups().await.unwrap()[..] else { panic!("two groups") };
        assert_eq!((g.group.as_str(), g.log.as_str()), ("g", "events"));
        assert!(g.reader.is_some() && h.reader.is_none());
        let found: Vec<_> = g.positions.iter().map(|at| (at.partition, at.next)).collect();
        assert_eq!((found.as_slice(), h.positions.len()), (&positions[..], 0));

        assert!(client.delete_group("g").await.unwrap());
        assert_eq!(client.groups().await.unwrap().len(), 1);
        let error = group.commit([]).await.unwrap_err();
        assert_eq!(error.to_string(), "the group `g` was deleted");
        assert_eq!(client.join_group("g", "events").await.unwrap().positions(), []);
    });
}

#[test]
fn positions_of_kafkas_clients_make_a_group_as_well() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 1).await;
        client.join_group("g", "events").await.unwrap().leave().await.unwrap();
        let id = client.describe_log("events").await.unwrap().id;
        let mut producer = client.producer("_positions", eager(10)).await.unwrap();
        for log in [id, 99.into()] {
            let subject = Subject::Position(log, PartitionId::ZERO);
            let key = PositionKey { group: "k".to_owned(), subject }.encode();
            let value = encode_position(Offset::new(7));
            producer.send_detached(Record::keyed(&key, &value)).await.unwrap();
        }
        producer.flush().await.unwrap();
        let [_, found] = &client.groups().await.unwrap()[..] else { panic!("two groups") };
        assert_eq!((&*found.group, &*found.log, found.log_id), ("k", "events", id));
        assert_eq!((found.positions[0].next, &found.reader), (Offset::new(7), &None));
    });
}

#[test]
fn a_wrong_name_is_reported() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 1).await;
        assert_eq!(client.groups().await.unwrap(), []);
        let error = client.join_group("g h", "events").await.unwrap_err();
        assert!(error.to_string().starts_with("setting `group`: the name contains ' '"), "{error}");
        let error = client.join_group("g", "nothing").await.unwrap_err();
        assert!(matches!(error, ClientError::UnknownLog { .. }), "{error}");
    });
}

#[test]
fn a_log_is_created_or_opened() {
    run(async {
        let (_fake, client) = start(FakeConfig::default(), 3).await;
        let log = client.create_or_open_log("events", LogConfig::default()).await.unwrap();
        assert_eq!(log.config.partitions, 3, "it is as it was");
        let log = client.create_or_open_log("other", LogConfig::default()).await.unwrap();
        assert_eq!(log.config.partitions, 1);
        let error = client.create_log("other", LogConfig::default()).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::LogExists));
    });
}
