//! Divides the scan of a log among query servers, and serializes their parts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::common::{Result, exec_datafusion_err, exec_err};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use datafusion_proto::protobuf;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::{Output, Scan};
use crate::bounds::ScanBounds;
use crate::condition::Condition;
use crate::error::external;
use crate::log::{Log, PartitionRange};
use crate::schema::{Source, TableColumn};

#[derive(Serialize, Deserialize)]
struct EncodedScan {
    /// The identity of the log.
    log: String,
    columns: EncodedColumns,
    bounds: ScanBounds,
    conditions: Vec<(Vec<u8>, EncodedColumns)>,
    fetch: Option<usize>,
    /// The partitions and offsets that each stream reads.
    streams: Vec<Vec<(u32, Range<u64>)>>,
}

#[derive(Serialize, Deserialize)]
struct EncodedColumns {
    sources: Vec<Source>,
    /// The Arrow schema as Protobuf.
    schema: Vec<u8>,
}

impl Scan {
    /// Marks a scan whose tasks read whole ranges of this log.
    pub(crate) fn with_log(self, log: Option<Arc<Log>>) -> Self {
        Self { log, ..self }
    }

    /// Returns the log and its ranges, if any server can read them.
    pub(crate) fn portable(&self) -> Option<(&Arc<Log>, Vec<PartitionRange>)> {
        let pieces = self.tasks.iter().filter_map(|it| it.ranges()).flat_map(|it| &it.pieces);
        Some((self.log.as_ref()?, pieces.cloned().collect()))
    }

    /// Returns a scan of other ranges of `log`, with the same number of streams. At most `threads` of them read records.
    pub(crate) fn of_ranges(&self, log: &Log, ranges: Vec<PartitionRange>, threads: usize) -> Self {
        let mut tasks = log.tasks_for(ranges, self.tasks.len().min(threads));
        tasks.resize_with(self.tasks.len(), || Arc::new(log.task(Vec::new())));
        Self { tasks, metrics: ExecutionPlanMetricsSet::new(), ..self.clone() }
    }

    /// Returns a scan of other ranges of `log`, with the same streams and metrics.
    pub(crate) fn continued(&self, log: &Log, ranges: Vec<PartitionRange>) -> Self {
        Self { metrics: self.metrics.clone(), ..self.of_ranges(log, ranges, usize::MAX) }
    }

    /// Serializes the scan, with the conditions that `encode_condition` accepts.
    pub(crate) fn encode(
        &self,
        encode_condition: impl Fn(&Arc<dyn PhysicalExpr>) -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>> {
        let Some(log) = &self.log else { return exec_err!("a worker cannot read {}", self.name) };
        let conditions = self.conditions.iter().filter_map(|condition| {
            let (expr, schema, columns) = condition.parts();
            encode_condition(expr).zip(EncodedColumns::new(columns, schema).ok())
        });
        let streams = self.tasks.iter().filter_map(|it| it.ranges());
        let scan = EncodedScan {
            log: log.identity.clone(),
            columns: EncodedColumns::new(&self.output.columns, &self.output.schema)?,
            bounds: self.bounds.clone(),
            conditions: conditions.collect(),
            fetch: self.fetch,
            streams: streams
                .map(|it| it.pieces.iter().map(PartitionRange::numbers).collect())
                .collect(),
        };
        serde_json::to_vec(&scan).map_err(external)
    }

    /// Restores a scan of one of `logs`.
    pub(crate) fn decode(
        bytes: &[u8],
        logs: &BTreeMap<String, Arc<Log>>,
        decode_condition: impl Fn(&[u8], &Schema) -> Option<Arc<dyn PhysicalExpr>>,
    ) -> Result<Self> {
        let scan: EncodedScan = serde_json::from_slice(bytes).map_err(external)?;
        let log = logs.get(&scan.log).ok_or_else(|| exec_datafusion_err!("a log is not open"))?;
        // A stream ends without an error at the end of its partition.
        let exists = |(partition, offsets): &(u32, Range<u64>)| {
            log.snapshot.get(*partition as usize).is_some_and(|it| offsets.end <= it.end)
        };
        if !scan.streams.iter().flatten().all(exists) {
            return exec_err!("a worker does not see the newest records of `{}`", log.name);
        }
        let conditions = scan.conditions.into_iter().filter_map(|(expr, columns)| {
            let Output { columns, schema } = columns.decode().ok()?;
            Condition::new(decode_condition(&expr, &schema)?, (&columns, &schema))
        });
        let tasks = scan.streams.into_iter().map(|pieces| {
            let pieces = pieces.into_iter().map(|it| PartitionRange::new(it.0, it.1));
            Arc::new(log.task(pieces.collect())) as _
        });
        let about = (scan.bounds, conditions.collect(), scan.fetch);
        Ok(Self::new(log.name.clone(), scan.columns.decode()?, about, tasks.collect()))
    }
}

impl EncodedColumns {
    fn new(columns: &[TableColumn], schema: &Schema) -> Result<Self> {
        let sources = columns.iter().map(|it| it.source.clone()).collect();
        Ok(Self { sources, schema: protobuf::Schema::try_from(schema)?.encode_to_vec() })
    }

    fn decode(self) -> Result<Output> {
        let schema = Schema::try_from(&protobuf::Schema::decode(&*self.schema).map_err(external)?)?;
        let columns = self.sources.into_iter().zip(schema.fields().iter().cloned());
        let columns = columns.map(|(source, field)| TableColumn { source, field }).collect();
        Ok(Output { columns, schema: Arc::new(schema) })
    }
}
