//! `produce --if-end`: collects the whole input, and sends it as one conditional append.

use pyralog_client::blocking::{Client, ConditionalWriter};
use pyralog_client::{
    Acks, ClientError, ConditionalConfig, ConditionalOutcome, PartitionId, ProducerConfig, Record,
    Timestamp,
};
use pyralog_formats::quantity::{bytes_human, counted};
use pyralog_log::limits::BATCH_BYTES_MAX;
use pyralog_text::exit::{Failure, Status};
use serde_json::json;

use crate::args::ProduceArgs;
use crate::connect::explain;
use crate::output::{Output, TextStyle};

/// The minimum size of a record in a batch, in bytes. It is counted for every record, so that an input of empty lines
/// also reaches the size limit.
const RECORD_BYTES_MIN: usize = 8;

/// A conditional append whose records are being collected.
pub(super) struct ConditionalAppend {
    writer: ConditionalWriter,
    expected_end: u64,
    records: Vec<OwnedRecord>,
    bytes: usize,
}

struct OwnedRecord {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    create_time: Option<Timestamp>,
}

impl ConditionalAppend {
    /// Prepares the append that `--if-end` requests. Returns `None` without that flag.
    pub(super) fn of(
        args: &ProduceArgs,
        client: &Client,
        config: &ProducerConfig,
    ) -> Result<Option<Self>, Failure> {
        let Some(expected_end) = args.if_end else { return Ok(None) };
        if Acks::from(args.acks) == Acks::Leader {
            return Err(Failure::usage("--if-end requires --acks quorum or --acks all"));
        }
        let partitions = client.metadata(&args.log).map_err(|error| explain(&error))?.shards.len();
        if partitions > 1 && args.partition.is_none() {
            let log = &args.log;
            let text =
                format!("{log} has {partitions} partitions, so --if-end requires --partition");
            return Err(Failure::usage(text));
        }
        let partition = PartitionId::new(args.partition.unwrap_or(0));
        let ProducerConfig { codec, delivery_timeout, .. } = *config;
        let config = ConditionalConfig { partition, codec, delivery_timeout };
        let writer =
            client.conditional_writer(&args.log, config).map_err(|error| explain(&error))?;
        Ok(Some(Self { writer, expected_end, records: Vec::new(), bytes: 0 }))
    }

    /// Adds a record. Fails as soon as the input is certain to exceed one batch.
    pub(super) fn push(&mut self, record: Record<'_>) -> Result<(), Failure> {
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers = record.headers.iter();
        self.bytes += RECORD_BYTES_MIN + len(record.key) + len(record.value);
        self.bytes += headers.clone().map(|(name, value)| name.len() + len(*value)).sum::<usize>();
        if self.bytes > BATCH_BYTES_MAX && !self.records.is_empty() {
            let limit = bytes_human(BATCH_BYTES_MAX as u64);
            return Err(Failure::failed(format!("--if-end accepts at most {limit} of records")));
        }
        let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
        self.records.push(OwnedRecord {
            key: owned(record.key),
            value: owned(record.value),
            headers: headers.map(|(name, value)| ((*name).to_owned(), owned(*value))).collect(),
            create_time: record.create_time,
        });
        Ok(())
    }

    /// Appends the collected records, and prints where the partition ends.
    pub(super) fn append(mut self, args: &ProduceArgs, output: Output) -> Result<(), Failure> {
        let headers: Vec<Vec<_>> = (self.records.iter())
            .map(|it| it.headers.iter().map(|(name, value)| (&**name, value.as_deref())).collect())
            .collect();
        let records = self.records.iter().zip(&headers).map(|(it, headers)| {
            let (key, value) = (it.key.as_deref(), it.value.as_deref());
            Record { key, value, headers, create_time: it.create_time, partition: None }
        });
        let (log, partition, expected) =
            (&args.log, args.partition.unwrap_or(0), self.expected_end);
        let (records, end) = match self.writer.append(expected, records).map_err(failure)? {
            ConditionalOutcome::Appended(offsets) => {
                (offsets.end.since(offsets.start), offsets.end)
            }
            ConditionalOutcome::Rejected { end } => (0, end),
        };
        if output.json() {
            let end = end.get();
            output.document(
                &json!({ "log": log, "partition": partition, "records": records, "end": end }),
            )?;
        }
        if records == 0 {
            let text = format!(
                "partition {partition} of {log} ends at offset {end}, not at {expected}: nothing was appended"
            );
            return Err(Failure::new(Status::ConditionFailed, text));
        }
        if args.quiet || output.json() {
            return Ok(());
        }
        let (produced, records) =
            (output.paint(TextStyle::Good, "produced"), counted(records, "record"));
        output.line(&format!(
            "{produced} {records} to partition {partition} of {log}, which now ends at offset {end}"
        ))
    }
}

fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Config { problem, .. } => Failure::failed(problem),
        error if error.is_outcome_unknown() => explain(&error)
            .hint("the records may be in the log; repeating the command never appends them twice"),
        error => explain(&error),
    }
}
