//! A consumer that reads a partition from its start with `read_committed` isolation.

use std::rc::Rc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::records::RecordBatchDecoder;
use pyralog_runtime::rng::Rng;

use super::producer::append_sentinel;
use super::{KafkaClient, Route, TopicPartition};
use crate::protocols::Clients;
use crate::protocols::history::Scan;
use crate::scenario::below;

/// The progress of one pass over a partition.
#[derive(Default)]
struct Cursor {
    next_offset: i64,
    records: Vec<(i64, i64)>,
}

/// Follows one partition until the run finishes.
pub(in crate::protocols) async fn follow(clients: Rc<Clients>, rng: Rng) {
    let (mut client, mut cursor) = (KafkaClient::new(&clients, rng), Cursor::default());
    let partitions = clients.partitions();
    let partition = &partitions[below(&mut client.rng, partitions.len())];
    while clients.pace(&mut client.rng, 100).await {
        if let Err(error) = cursor.fetch(&mut client, partition).await {
            return client.fail("Fetch", error);
        }
    }
    let scan = Scan { records: cursor.records, is_complete: false };
    clients.history.borrow_mut().sequence(partition).scans.push(scan);
}

/// Reads every partition to its end.
pub(in crate::protocols) async fn read_all(clients: &Rc<Clients>, rng: Rng) {
    let mut client = KafkaClient::new(clients, rng);
    for partition in clients.partitions() {
        match read_to_end(&mut client, &partition).await {
            Ok(scan) => clients.history.borrow_mut().sequence(&partition).scans.push(scan),
            Err(error) => client.fail("the final read", error),
        }
    }
}

/// Appends a sentinel record and reads up to it. Without the sentinel, a read that is blocked by a transaction that
/// never ends would look as if it had reached the end of the partition.
async fn read_to_end(
    client: &mut KafkaClient,
    partition: &TopicPartition,
) -> Result<Scan, ResponseError> {
    let (last, mut cursor) = (append_sentinel(client, partition).await?, Cursor::default());
    while cursor.next_offset <= last {
        cursor.fetch(client, partition).await?;
    }
    Ok(Scan { records: cursor.records, is_complete: true })
}

impl Cursor {
    async fn fetch(
        &mut self,
        client: &mut KafkaClient,
        from: &TopicPartition,
    ) -> Result<(), ResponseError> {
        let partition = FetchPartition::default()
            .with_partition(from.index)
            .with_fetch_offset(self.next_offset)
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(from.name()).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_max_wait_ms(200)
            .with_min_bytes(1)
            .with_topics(vec![topic]);
        let code = |response: &FetchResponse| {
            response.responses.first().map_or(response.error_code, |it| it.partitions[0].error_code)
        };
        let mut response = client.retry(&Route::Leader(from.clone()), &request, code).await?;
        let data = response.responses.remove(0).partitions.remove(0);
        let mut batches = data.records.unwrap_or_default();
        while !batches.is_empty() {
            // A batch may have no records, but its header still gives consumers the next offset.
            let field = |at: usize, len: usize| {
                batches[at..at + len].iter().fold(0, |n, b| n << 8 | i64::from(*b))
            };
            let end = field(0, 8) + field(23, 4) + 1;
            let batch =
                RecordBatchDecoder::decode(&mut batches).expect("the server sends valid batches");
            for record in
                batch.records.iter().filter(|it| !it.control && it.offset >= self.next_offset)
            {
                let value =
                    record.value.as_deref().and_then(|it| str::from_utf8(it).ok()?.parse().ok());
                self.records.push((record.offset, value.expect("the value that was produced")));
            }
            self.next_offset = self.next_offset.max(end);
        }
        Ok(())
    }
}
