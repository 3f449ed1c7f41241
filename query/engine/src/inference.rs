//! Infers a schema from records, and tracks which offsets of a log the schema covers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use datafusion::common::Result;
use datafusion::common::runtime::SpawnedTask;
use futures_util::TryStreamExt as _;
use pyralog_schemas::ValueType;
use serde::{Deserialize, Serialize};

use crate::bridge::give_way;
use crate::error::external;
use crate::json::Layouts;
use crate::log::PartitionRange;
use crate::records::ScanTask;
use crate::schema::RecordSchema;

/// Receives the progress of an inference: the table, the number of records read, and their total. The last call for an
/// inference has equal numbers, even if the inference fails.
pub type ProgressListener = Arc<dyn Fn(&str, u64, u64) + Send + Sync>;

/// The schema of a log, with the offsets from which it was inferred.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogSchema {
    pub(crate) records: RecordSchema,
    /// For each partition, a range of offsets whose records all fit the schema.
    ///
    /// The stored name has the version of the rules of inference, like [`SCHEMA_KEY`](crate::copies::SCHEMA_KEY). Raise both if a
    /// record can get a wider type than before. The stored types are then kept, and all records are observed again.
    #[serde(default, rename = "covered.5")]
    pub(crate) covered: Vec<Range<u64>>,
}

impl LogSchema {
    /// Returns the parts of `ranges` that the schema does not cover.
    pub(crate) fn uncovered(&self, ranges: &[PartitionRange]) -> Vec<PartitionRange> {
        let parts = ranges.iter().flat_map(|range| {
            let (partition, Range { start, end }) = range.numbers();
            let covered = self.covered.get(partition as usize).cloned().unwrap_or_default();
            [start..end.min(covered.start), start.max(covered.end)..end]
                .map(|offsets| PartitionRange::new(partition, offsets))
        });
        parts.filter(|part| !part.offsets.is_empty()).collect()
    }

    /// Marks a range as covered. Of two ranges that are not adjacent, only the longer one is kept.
    pub(crate) fn cover(&mut self, partition: u32, offsets: Range<u64>) {
        self.covered.resize(self.covered.len().max(partition as usize + 1), 0..0);
        let covered = &mut self.covered[partition as usize];
        if offsets.start <= covered.end && covered.start <= offsets.end {
            *covered = covered.start.min(offsets.start)..covered.end.max(offsets.end);
        } else if len(&offsets) >= len(covered) {
            *covered = offsets;
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.records.widen(other.records);
        (0..).zip(other.covered).for_each(|(partition, offsets)| self.cover(partition, offsets));
    }

    /// Returns the number of covered offsets.
    pub(crate) fn covered_len(&self) -> u64 {
        self.covered.iter().map(len).fold(0, u64::saturating_add)
    }
}

fn len(offsets: &Range<u64>) -> u64 {
    offsets.end.saturating_sub(offsets.start)
}

/// Reports the progress of one inference to a listener.
#[derive(Default)]
pub(crate) struct Progress {
    listener: Option<ProgressListener>,
    table: String,
    total: u64,
    done: AtomicU64,
}

impl Progress {
    pub(crate) fn new(listener: Option<ProgressListener>, table: &str, total: u64) -> Self {
        Self { listener, table: table.to_owned(), total, done: AtomicU64::new(0) }
    }

    fn add(&self, records: u64) {
        let done = self.done.fetch_add(records, Ordering::Relaxed) + records;
        if let Some(listener) = self.listener.as_ref().filter(|_| done < self.total) {
            listener(&self.table, done, self.total);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(listener) = &self.listener {
            listener(&self.table, self.total, self.total);
        }
    }
}

/// Infers the schema of the records of `tasks`, in parallel. Each task stops after `records_max` records.
///
/// # Errors
/// Fails if the records cannot be read.
pub(crate) async fn infer(
    tasks: Vec<Arc<dyn ScanTask>>,
    records_max: u64,
    progress: Progress,
) -> Result<RecordSchema> {
    let progress = Arc::new(progress);
    let spawn = |task| SpawnedTask::spawn(infer_task(task, records_max, Arc::clone(&progress)));
    let running: Vec<_> = tasks.into_iter().map(spawn).collect();
    // Merging in the order of the tasks makes the order of the columns deterministic.
    let mut schema = RecordSchema::default();
    for task in running {
        schema.widen(task.join().await.map_err(external)??);
    }
    Ok(schema)
}

async fn infer_task(
    task: Arc<dyn ScanTask>,
    mut left: u64,
    progress: Arc<Progress>,
) -> Result<RecordSchema> {
    let (mut schema, parts) = (RecordSchema::default(), task.parts());
    if parts.is_empty() {
        observe(&*task, &mut schema, &mut left, &progress).await?;
    }
    for part in parts {
        match part.copy.and_then(|copy| copy.record_schema()) {
            Some((copied, records)) if records <= left => {
                schema.widen(copied);
                left -= records;
                progress.add(records);
            }
            _ => observe(&*part.records, &mut schema, &mut left, &progress).await?,
        }
    }
    Ok(schema)
}

/// Widens `schema` by up to `left` records of a task, and subtracts their number.
async fn observe(
    task: &dyn ScanTask,
    schema: &mut RecordSchema,
    left: &mut u64,
    progress: &Progress,
) -> Result<()> {
    let (mut batches, mut layouts) = (task.start(), Layouts::default());
    // The records of each registered type are observed apart, because only that type specifies what their strings and numbers are.
    let mut typed = Vec::<(ValueType, RecordSchema, Layouts)>::new();
    while *left > 0
        && let Some(batch) = batches.try_next().await?
    {
        let before = *left;
        batch.each(|record| {
            if let Some(value_type) = record.value_type {
                let index = typed.iter().rposition(|it| it.0 == *value_type).unwrap_or_else(|| {
                    typed.push((value_type.clone(), RecordSchema::default(), Layouts::default()));
                    typed.len() - 1
                });
                let (_, schema, layouts) = &mut typed[index];
                schema.observe(record, layouts);
            } else {
                schema.observe(record, &mut layouts);
            }
            *left -= 1;
            *left > 0
        });
        schema.fields.enforce_size_limit();
        for (_, own, _) in &mut typed {
            own.fields.enforce_size_limit();
        }
        progress.add(before - *left);
        give_way().await;
    }
    for (value_type, mut own, _) in typed {
        own.fields.declare(&value_type, &[]);
        schema.widen(own);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    #[test]
    fn a_schema_from_older_rules_keeps_its_types_and_covers_nothing() {
        let mut current = LogSchema::default();
        current.records.fields.add_null_field("day");
        current.cover(0, 0..9);
        let json = serde_json::to_string(&current).unwrap();
        assert_eq!(serde_json::from_str::<LogSchema>(&json).unwrap(), current);
        let older: LogSchema = serde_json::from_str(&json.replace("covered.5", "covered")).unwrap();
        assert_eq!(older, LogSchema { covered: Vec::new(), ..current });
    }

    quickcheck! {
        fn an_offset_is_covered_only_if_it_was_inferred(inferred: Vec<(u8, u8)>) -> bool {
            let ranges = inferred.iter().map(|&(a, b)| u64::from(a.min(b))..u64::from(a.max(b)));
            let mut schema = LogSchema::default();
            ranges.clone().for_each(|offsets| schema.cover(1, offsets));
            let uncovered = schema.uncovered(&[PartitionRange::new(1, 0..256)]);
            let all: Vec<_> = uncovered.iter().map(|it| it.numbers().1).chain(ranges).collect();
            let is_counted = uncovered.iter().map(PartitionRange::len).sum::<u64>()
                == 256 - schema.covered_len();
            is_counted && (0..256).all(|offset| all.iter().any(|it| it.contains(&offset)))
        }
    }
}
