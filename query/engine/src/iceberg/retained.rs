//! Reads the records of a log for an export, while retention may remove them.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::execution::SendableRecordBatchStream;
use futures_util::TryStreamExt as _;
use pyralog_client::StartFrom;

use crate::bounds::ScanBounds;
use crate::failure::{Failure, Status};
use crate::log::{Log, PartitionRange};
use crate::scan::Scan;
use crate::schema::TableColumn;

/// A scan that skips the records which retention removes while it runs. Otherwise, a long first export could fail every time.
pub(super) struct RetainedScan<'a> {
    log: &'a Log,
    columns: Vec<TableColumn>,
    /// The offsets that have not been returned.
    rest: PartitionRange,
    batches: Option<SendableRecordBatchStream>,
}

impl<'a> RetainedScan<'a> {
    /// Creates a scan. `columns` must include the offset.
    pub(super) fn new(log: &'a Log, columns: Vec<TableColumn>, rest: PartitionRange) -> Self {
        Self { log, columns, rest, batches: None }
    }

    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>, Failure> {
        while !self.rest.offsets.is_empty() {
            let batches = self.batches.get_or_insert_with(|| {
                let task = Arc::new(self.log.task(vec![self.rest.clone()]));
                Scan::read(&self.log.name, self.columns.clone(), ScanBounds::default(), task)
            });
            match batches.try_next().await {
                Ok(None) => break,
                Ok(Some(rows)) => {
                    if let Some(last) = offsets(&rows)?.last() {
                        self.rest.offsets.start = (last.cast_unsigned() + 1).into();
                    }
                    return Ok(Some(rows));
                }
                Err(error) => match first_offset(self.log, self.rest.partition.get()).await? {
                    first if first <= self.rest.offsets.start.get() => return Err(error.into()),
                    first => (self.rest.offsets.start, self.batches) = (first.into(), None),
                },
            }
        }
        Ok(None)
    }
}

pub(super) async fn first_offset(log: &Log, partition: u32) -> Result<u64, Failure> {
    Ok(log.client.find_offset(&log.name, partition, StartFrom::Earliest).await?.low.get())
}

/// Returns the offsets of the rows of a log.
pub(super) fn offsets(rows: &RecordBatch) -> Result<&[i64], Failure> {
    let column = rows.column_by_name("_offset").and_then(|it| it.as_primitive_opt::<Int64Type>());
    let missing = || Failure::new(Status::Failure, "a data file has no column `_offset`");
    Ok(column.ok_or_else(missing)?.values())
}
