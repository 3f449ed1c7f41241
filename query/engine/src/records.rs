//! Records on their way to a query, in the memory that they were received in.

use std::fmt::{Debug, Display};

use datafusion::common::Result;
use futures_util::stream::BoxStream;
use pyralog_client::{FetchedBatch, Offset};

use crate::copied::Copy;
use crate::log::LogScanTask;

/// One record.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Record<'a> {
    /// Its partition.
    pub(crate) partition: i32,
    /// Its offset.
    pub(crate) offset: i64,
    /// When it was created, in microseconds since 1970.
    pub(crate) time: i64,
    /// Its key.
    pub(crate) key: Option<&'a [u8]>,
    /// Its headers.
    pub(crate) headers: pyralog_client::Headers<'a>,
    /// Its value.
    pub(crate) value: Option<&'a [u8]>,
}

/// Some records.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there are few at a time, and they are not copied")]
pub(crate) enum Batch {
    /// Those of a log before `end`.
    Fetched { batch: FetchedBatch, end: Offset },
    /// Those of a file.
    Lines(Lines),
}

/// Texts one behind the other.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    pub(crate) text: Vec<u8>,
    /// Where each ends; the next one begins there.
    pub(crate) ends: Vec<usize>,
}

impl Batch {
    /// How many there are, with those behind the end.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Fetched { batch, .. } => batch.len(),
            Self::Lines(lines) => lines.ends.len(),
        }
    }

    /// Bytes that were read for them.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Fetched { batch, .. } => batch.stored_bytes(),
            Self::Lines(lines) => lines.text.len(),
        }
    }

    /// Hands the records over one by one, for as long as `take` wants more.
    pub(crate) fn each(&self, mut take: impl FnMut(&Record<'_>) -> bool) {
        match self {
            Self::Fetched { batch, end } => {
                let partition = i32::try_from(batch.partition().get()).unwrap_or(i32::MAX);
                for record in batch.records().take_while(|record| record.offset < *end) {
                    let record = Record {
                        partition,
                        offset: i64::try_from(record.offset.get()).unwrap_or(i64::MAX),
                        time: record.create_time.get(),
                        key: record.key,
                        headers: record.headers,
                        value: record.value,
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
}

/// One stream of records. Its text says what it reads.
pub(crate) trait ScanTask: Debug + Display + Send + Sync {
    /// Starts to read.
    fn start(&self) -> BoxStream<'static, Result<Batch>>;

    /// What it reads, if that is a log.
    fn ranges(&self) -> Option<&LogScanTask> {
        None
    }

    /// The same in parts, if some of them have copies.
    fn parts(&self) -> Vec<Part> {
        Vec::new()
    }
}

/// A part of a stream.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) copy: Option<Copy>,
    /// The records themselves.
    pub(crate) records: Box<dyn ScanTask>,
}
