//! A table as the engine reads it: through an index, from its columnar file, or by a scan of the LSM tree.

mod filters;
mod keys;

use crate::column_type::ColumnType;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{BinaryArray, RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Statistics;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties,
};
use pyralog_engine::bridge::run_blocking;
use pyralog_engine::error::external;

use crate::access::{Access, Bounds};
use crate::catalog::Table;
use crate::cell::Bytes;
use crate::connection::{ShortMode, not_short};
use crate::databases::OpenDatabase;
use crate::derived::rows_of;
use crate::error::{Result, arrow};
use crate::expression::Planner;
use crate::limits::{
    COLUMNAR_ROWS_MIN, INDEXED_ROWS_DIVISOR, INDEXED_ROWS_MAX, POINT_ROWS_MAX, SHORT_ROWS_MAX,
    UNCOUNTED_ROWS,
};
use crate::rows;
use crate::storage::{Entries, Isolation, Transaction};

/// The name of the column that has the key of each row.
pub(crate) const KEY_COLUMN: &str = "$key";

/// A table in the view of one statement.
#[derive(Clone)]
pub(crate) struct TableScan {
    pub(crate) database: Arc<OpenDatabase>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) transaction: Transaction,
    pub(crate) table: Arc<Table>,
    /// Whether the last column is [`KEY_COLUMN`].
    pub(crate) has_keys: bool,
    /// The only columns, if a view reads the table.
    pub(crate) columns: Option<Vec<String>>,
}

/// The columns of a scan: for each field, its slot and its type, or `None` for the key.
#[derive(Clone)]
pub(crate) struct ScanOutput {
    pub(crate) slots: Vec<Option<(usize, ColumnType)>>,
    pub(crate) schema: SchemaRef,
}

/// A stream of rows from the LSM tree.
struct RowStream {
    output: ScanOutput,
    rows: Box<dyn Fn() -> Entries + Send + Sync>,
}

/// The plan of a [`RowStream`].
#[derive(Debug)]
struct RowsExec {
    label: String,
    /// The estimated number of rows.
    count: u64,
    inner: StreamingTableExec,
}

impl fmt::Debug for TableScan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.table.name)
    }
}

impl fmt::Debug for RowStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("RowStream")
    }
}

#[async_trait]
impl TableProvider for TableScan {
    fn schema(&self) -> SchemaRef {
        self.output().schema
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> datafusion::common::Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        session: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _: Option<usize>,
    ) -> datafusion::common::Result<Arc<dyn ExecutionPlan>> {
        let output = projection.map_or_else(|| Ok(self.output()), |it| self.output().project(it));
        output.and_then(|output| self.plan(&output, filters, session)).map_err(external)
    }
}

impl TableScan {
    /// Returns the scan of the columns that users see.
    pub(crate) fn new(
        database: &Arc<OpenDatabase>,
        planner: &Arc<Planner>,
        transaction: Transaction,
        table: Arc<Table>,
    ) -> Self {
        Self {
            database: Arc::clone(database),
            planner: Arc::clone(planner),
            transaction,
            table,
            has_keys: false,
            columns: None,
        }
    }

    pub(crate) fn output(&self) -> ScanOutput {
        let slots: Vec<_> = self
            .table
            .visible()
            .filter(|(_, name)| {
                self.columns.as_ref().is_none_or(|all| all.iter().any(|it| it == name))
            })
            .map(|(slot, _)| Some((slot, self.table.columns[slot].column_type)))
            .chain(self.has_keys.then_some(None))
            .collect();
        let fields = slots.iter().map(|slot| match slot {
            Some((slot, _)) => self.table.field(*slot),
            None => Field::new(KEY_COLUMN, DataType::Binary, true),
        });
        ScanOutput { schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())), slots }
    }

    fn plan(
        &self,
        output: &ScanOutput,
        filters: &[Expr],
        session: &dyn Session,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (Self { database, transaction, table, .. }, config) = (self, session.config());
        let mut bounds = Bounds::default();
        for (slot, bound) in
            filters.iter().flat_map(split_conjunction).filter_map(|it| self.bound(it))
        {
            bounds.narrow(slot, bound);
        }
        let access = bounds.access(table);
        let mode = config.get_extension::<ShortMode>().map(|it| *it);
        let (is_whole, label) = (access.is_none(), self.label(access.as_ref()));
        let access = access.unwrap_or_else(|| Access::all(table));
        let guard_all = || {
            if transaction.isolation == Isolation::Serializable {
                Access::all(table).guard(transaction);
            }
        };
        if !table.search_indexes.is_empty()
            && mode != Some(ShortMode::Describe)
            && (is_whole || access.exceeds(transaction, POINT_ROWS_MAX as u64))
            && let Some((index, keys)) = run_blocking(|| self.search(session, filters))?
        {
            if mode.is_some() && keys.len() as u64 > SHORT_ROWS_MAX {
                return Err(not_short());
            }
            guard_all();
            let (label, view) =
                (format!("SearchExec: table={}, index={index}", table.name), transaction.clone());
            return output
                .stream(label, 1, keys.len() as u64, move || rows_of(&view, keys.clone()));
        }
        let stored = database.columnar.rows(table.primary().id);
        // A row costs far less in the file than in the tree.
        let count_max = match (mode, stored) {
            (Some(ShortMode::Describe), _) => 0,
            (None, Some(_)) if is_whole => 0,
            (Some(_), Some(rows)) if is_whole && rows > SHORT_ROWS_MAX => return Err(not_short()),
            (None, Some(rows)) => INDEXED_ROWS_MAX.min(rows / INDEXED_ROWS_DIVISOR),
            _ => SHORT_ROWS_MAX,
        };
        let count = access.count(transaction, count_max);
        if mode == Some(ShortMode::Execute) && count > count_max {
            return Err(not_short());
        }
        if mode.is_none()
            && count > count_max
            && let Some(file) = database.columnar.find(self)?
        {
            guard_all();
            let (plan, view, keys) = (
                file.scan(&table.name, output, filters, session)?,
                transaction.clone(),
                file.changed_keys(),
            );
            if keys.is_empty() {
                return Ok(plan);
            }
            let label = format!("ChangedRowsExec: table={}", table.name);
            let changed =
                output.stream(label, 1, keys.len() as u64, move || rows_of(&view, keys.clone()))?;
            return Ok(UnionExec::try_new(vec![plan, changed])?);
        }
        let count = if count > count_max { stored.unwrap_or(UNCOUNTED_ROWS) } else { count };
        let scan = self.clone();
        // For fewer partitions than threads, the optimizer adds a repartitioning step. That buffers thousands of rows for each
        // thread, however wide they are, and saves little because reading the tree takes most of the time.
        let partitions = if is_whole && mode.is_none() && count > SHORT_ROWS_MAX {
            config.target_partitions()
        } else {
            1
        };
        output.stream(label, partitions, count, move || {
            let (scan, rows) = (
                scan.clone(),
                access.read(&scan.transaction, &scan.table, scan.transaction.isolation),
            );
            Box::new((1..).zip(rows).map(move |(number, row)| {
                if is_whole && mode.is_none() && number == COLUMNAR_ROWS_MIN {
                    scan.database.columnar.build_later(&scan);
                }
                row
            }))
        })
    }

    /// Returns the line of `EXPLAIN` for an access, or for a scan of the whole table.
    fn label(&self, access: Option<&Access>) -> String {
        let table = &self.table;
        let Some(index) = access.map(|it| &table.indexes[it.index]) else {
            return format!("TableScanExec: table={}", table.name);
        };
        let columns: Vec<_> = index.slots.iter().map(|slot| table.label(*slot)).collect();
        let name = index.name.as_deref().unwrap_or("internal");
        format!("IndexScanExec: table={}, index={name} ({})", table.name, columns.join(", "))
    }
}

impl ScanOutput {
    pub(crate) fn project(&self, positions: &[usize]) -> Result<Self> {
        let slots = positions.iter().map(|it| self.slots[*it]).collect();
        Ok(Self { slots, schema: Arc::new(self.schema.project(positions).map_err(arrow)?) })
    }

    /// Returns a plan that decodes about `count` rows into the first of its partitions. `EXPLAIN` shows it as `label`.
    fn stream(
        &self,
        label: String,
        partitions: usize,
        count: u64,
        rows: impl Fn() -> Entries + Send + Sync + 'static,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let empty = (1..partitions).map(|_| self.partition(|| Box::new(std::iter::empty())));
        let inner = StreamingTableExec::try_new(
            Arc::clone(&self.schema),
            [self.partition(rows)].into_iter().chain(empty).collect(),
            None,
            [],
            false,
            None,
        )?;
        Ok(Arc::new(RowsExec { label, count, inner }))
    }

    pub(crate) fn partition(
        &self,
        rows: impl Fn() -> Entries + Send + Sync + 'static,
    ) -> Arc<dyn PartitionStream> {
        Arc::new(RowStream { output: self.clone(), rows: Box::new(rows) })
    }

    pub(crate) fn batch(&self, keys: &[Bytes], rows: &[Bytes]) -> Result<RecordBatch> {
        let stored: Vec<_> = self.slots.iter().flatten().copied().collect();
        let mut columns = rows::decode(rows, &stored)?;
        if let Some(position) = self.slots.iter().position(Option::is_none) {
            columns.insert(position, Arc::new(BinaryArray::from_iter_values(keys)));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)
            .map_err(arrow)
    }
}

impl DisplayAs for RowsExec {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.label)
    }
}

impl ExecutionPlan for RowsExec {
    fn name(&self) -> &'static str {
        "RowsExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.inner.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> datafusion::common::Result<TreeNodeRecursion>,
    ) -> datafusion::common::Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
    ) -> datafusion::common::Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> datafusion::common::Result<SendableRecordBatchStream> {
        self.inner.execute(partition, context)
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> datafusion::common::Result<Arc<Statistics>> {
        let rows = Precision::Inexact(usize::try_from(self.count).unwrap_or(usize::MAX));
        Ok(Arc::new(Statistics::new_unknown(&self.schema()).with_num_rows(rows)))
    }
}

impl PartitionStream for RowStream {
    fn schema(&self) -> &SchemaRef {
        &self.output.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let output = self.output.clone();
        let batches = rows::batches((self.rows)());
        let batches = batches.map(move |it| {
            it.and_then(|(keys, rows)| output.batch(&keys, &rows)).map_err(external)
        });
        Box::pin(RecordBatchStreamAdapter::new(
            Arc::clone(&self.output.schema),
            futures_util::stream::iter(batches),
        ))
    }
}
