//! The records and checks that the single-server and cluster tests of erasure share.

use std::ops::Range;
use std::path::{Path, PathBuf};

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ConsumerConfig, Offset, PartitionId, ProducerConfig, Record, Stop,
};

/// The number of records, which fill three segments of 1 MiB and a part of a fourth.
const RECORDS: u64 = 3500;

const SECRET: &[u8] = b"a-secret-value";

/// The offset, the id and the value of a record.
pub(crate) type StoredRecord = (u64, u64, Vec<u8>);

/// Appends records to the log `a`, of which every hundredth has the secret as its key and in its value. Returns the others.
pub(crate) fn fill(client: &Client) -> Vec<StoredRecord> {
    let mut producer = client.producer("a", ProducerConfig::default()).unwrap();
    for number in 0..RECORDS {
        let key = if number % 100 == 99 { SECRET } else { b"another-person" };
        // Pseudo-random content keeps the segments from being compressed, which would hide the secret from a search.
        let (mut value, mut state) = (key.to_vec(), number);
        while value.len() < 1000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            value.extend(&state.to_be_bytes()[..4]);
        }
        producer.send_detached(Record::keyed(key, &value)).unwrap();
        if number % 250 == 0 {
            producer.flush().unwrap();
        }
    }
    producer.flush().unwrap();
    let mut all = records(client);
    assert_eq!(all.len() as u64, RECORDS);
    all.retain(|it| !has_secret(&it.2));
    all
}

/// Returns the offsets of the records that have the secret.
pub(crate) fn secret_ranges() -> Vec<Range<Offset>> {
    (100..=RECORDS).step_by(100).map(|end| Offset::new(end - 1)..Offset::new(end)).collect()
}

pub(crate) fn erase(client: &Client) -> Result<(), ClientError> {
    client.erase("a", client.metadata("a")?.id, &[(PartitionId::ZERO, secret_ranges())].into())
}

pub(crate) fn records(client: &Client) -> Vec<StoredRecord> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut all) = (client.consumer("a", config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        let records = batch.records();
        all.extend(
            records.map(|it| {
                (it.offset.get(), it.scarab().unwrap().get(), it.value.unwrap().to_vec())
            }),
        );
    }
    all
}

pub(crate) fn has_secret(bytes: &[u8]) -> bool {
    bytes.split(|byte| *byte == SECRET[0]).any(|run| run.starts_with(&SECRET[1..9]))
}

/// Returns the files under a directory that contain the secret.
pub(crate) fn traces(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| traces(&entry.path())).collect(),
        Err(_) if std::fs::read(path).is_ok_and(|bytes| has_secret(&bytes)) => vec![path.into()],
        Err(_) => Vec::new(),
    }
}
