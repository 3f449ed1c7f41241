//! Batches of records from logs and files, in the buffers that they were read into.

use std::fmt::{Debug, Display};
use std::ops::Range;
use std::sync::Arc;

use datafusion::common::{Result, exec_err};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use pyralog_client::{FetchedBatch, Offset};
use pyralog_schemas::ValueType;

use crate::bounds::ScanBounds;
use crate::copied::Copy;
use crate::log::{LogScanTask, PartitionRange};

/// A record of a log, or a row of a file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Record<'a> {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    /// The create time, in microseconds since 1970.
    pub(crate) time: i64,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) headers: pyralog_client::Headers<'a>,
    /// The value as it is stored.
    pub(crate) value: Option<&'a [u8]>,
    /// For a value in the schema registry's wire format: its JSON form, or the reason why its schema is unavailable.
    pub(crate) decoded: Option<Result<&'a [u8], &'a str>>,
    /// The type with which an Avro or Protobuf value was written.
    pub(crate) value_type: Option<&'a ValueType>,
}

/// A batch of records.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "few batches exist at a time, and none is copied")]
pub(crate) enum Batch {
    /// The records of a log before the offset `end`.
    Fetched {
        batch: FetchedBatch,
        end: Offset,
        /// The offsets of the wanted records in ascending order, or `None` if all are wanted.
        only: Option<Arc<[u64]>>,
        /// One entry per record, or none if no value is in the schema registry's wire format.
        decoded: Vec<Decoded>,
        documents: Vec<u8>,
    },
    /// The rows of a file.
    Lines(Lines),
}

/// The result of decoding a value with the schema registry.
#[derive(Debug)]
pub(crate) enum Decoded {
    /// The value is not in the registry's wire format.
    Unchanged,
    /// The position of the value's JSON form in the documents of the batch, and its type.
    Document(Range<usize>, Option<ValueType>),
    /// The reason why the value's schema is unavailable.
    Unavailable(Arc<str>),
}

/// Values that are stored consecutively in one buffer.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    pub(crate) text: Vec<u8>,
    /// The end of each value, which is also the start of the next one.
    pub(crate) ends: Vec<usize>,
}

impl<'a> Record<'a> {
    /// Returns the text that the record's fields are read from.
    pub(crate) fn document(&self) -> Option<&'a [u8]> {
        self.decoded.and_then(Result::ok).or(self.value)
    }
}

impl Lines {
    /// Appends `text` to the current value, and ends that value.
    pub(crate) fn push(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
        self.ends.push(self.text.len());
    }
}

impl Batch {
    /// Returns the records of `batch` before `end`, not yet decoded.
    pub(crate) fn fetched(batch: FetchedBatch, end: Offset, only: Option<Arc<[u64]>>) -> Self {
        Self::Fetched { batch, end, only, decoded: Vec::new(), documents: Vec::new() }
    }

    /// Returns the number of records, including those at or after the end offset.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Fetched { batch, .. } => batch.len(),
            Self::Lines(lines) => lines.ends.len(),
        }
    }

    /// Returns the number of bytes that were read for the batch.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Fetched { batch, .. } => batch.stored_bytes(),
            Self::Lines(lines) => lines.text.len(),
        }
    }

    /// Calls `take` for each record in order, until it returns `false`.
    pub(crate) fn each(&self, mut take: impl FnMut(&Record<'_>) -> bool) {
        match self {
            Self::Fetched { batch, end, only, decoded, documents } => {
                let partition = i32::try_from(batch.partition().get()).unwrap_or(i32::MAX);
                let mut decoded = decoded.iter();
                for record in batch.records().take_while(|record| record.offset < *end) {
                    let decoded = decoded.next();
                    if only
                        .as_ref()
                        .is_some_and(|it| it.binary_search(&record.offset.get()).is_err())
                    {
                        continue;
                    }
                    let record = Record {
                        partition,
                        offset: i64::try_from(record.offset.get()).unwrap_or(i64::MAX),
                        time: record.create_time.get(),
                        key: record.key,
                        headers: record.headers,
                        value: record.value,
                        decoded: match decoded {
                            None | Some(Decoded::Unchanged) => None,
                            Some(Decoded::Document(range, _)) => {
                                Some(Ok(&documents[range.clone()]))
                            }
                            Some(Decoded::Unavailable(reason)) => Some(Err(reason)),
                        },
                        value_type: match decoded {
                            Some(Decoded::Document(_, value_type)) => value_type.as_ref(),
                            _ => None,
                        },
                    };
                    if !take(&record) {
                        break;
                    }
                }
            }
            Self::Lines(lines) => {
                let mut start = 0;
                for end in &lines.ends {
                    let value = Some(&lines.text[start..*end]);
                    start = *end;
                    if !take(&Record { value, ..Record::default() }) {
                        break;
                    }
                }
            }
        }
    }

    /// Fails if the schema of a record within `bounds` is unavailable, so that its fields cannot be read.
    pub(crate) fn require_schemas(&self, log: &str, bounds: &ScanBounds) -> Result<()> {
        let mut checked = Ok(());
        if matches!(self, Self::Fetched { decoded, .. } if !decoded.is_empty()) {
            self.each(|record @ Record { partition, offset, .. }| {
                if let Some(Err(reason)) = record.decoded.filter(|_| bounds.have(record)) {
                    checked = exec_err!(
                        "cannot decode the record at offset {offset} of partition {partition} of `{log}`: {reason}\n\
                         the column `value` has the raw bytes; `WHERE _offset > {offset}` skips the record"
                    );
                }
                checked.is_ok()
            });
        }
        checked
    }
}

/// A part of a scan that yields one stream of records. Its `Display` output describes what it reads.
pub(crate) trait ScanTask: Debug + Display + Send + Sync {
    /// Starts reading.
    fn start(&self) -> BoxStream<'static, Result<Batch>>;

    /// Returns the offset ranges if the task reads a log.
    fn ranges(&self) -> Option<&LogScanTask> {
        None
    }

    /// Estimates the number of records, so that a join builds its hash table from the smaller input.
    fn estimated_rows(&self) -> Option<u64> {
        Some(self.ranges()?.pieces.iter().map(PartitionRange::len).sum())
    }

    /// Splits the task at the boundaries of its columnar copies. Returns nothing if it has no copies.
    fn parts(&self) -> Vec<Part> {
        Vec::new()
    }

    /// Returns the parts that a scan reads instead of calling [`Self::start`], if there are any.
    fn part_stream(&self) -> Option<BoxStream<'static, Part>> {
        let parts = self.parts();
        (!parts.is_empty()).then(|| stream::iter(parts).boxed())
    }
}

/// A range of a scan task, with its columnar copy if there is one.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) copy: Option<Copy>,
    /// Reads the same range from the log.
    pub(crate) records: Box<dyn ScanTask>,
}
