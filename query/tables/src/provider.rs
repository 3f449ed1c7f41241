//! A table as the engine reads it: through an index, from its columnar file, or by a scan of the LSM tree.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{BinaryArray, RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::utils::{split_binary, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, Expr, Like, Operator, TableProviderFilterPushDown, TableType,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties,
};
use pyralog_engine::bridge::run_blocking;
use pyralog_engine::error::external;
use pyralog_engine::padded::UNPADDED;

use crate::access::{Access, Bound, Bounds, equal_cell};
use crate::catalog::Table;
use crate::cell::{self, AFTER, Bytes};
use crate::column_type::ColumnType;
use crate::connection::{ShortMode, not_short};
use crate::databases::OpenDatabase;
use crate::derived::rows_of;
use crate::error::{Result, arrow};
use crate::expression::Planner;
use crate::limits::{COLUMNAR_ROWS_MIN, POINT_ROWS_MAX, SHORT_ROWS_MAX};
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
}

/// The columns of a scan: for each field, its slot, or `None` for the key.
#[derive(Clone)]
pub(crate) struct ScanOutput {
    pub(crate) slots: Vec<Option<usize>>,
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
    pub(crate) fn output(&self) -> ScanOutput {
        let slots: Vec<_> = self
            .table
            .visible()
            .map(|(slot, _)| Some(slot))
            .chain(self.has_keys.then_some(None))
            .collect();
        let fields = slots.iter().map(|slot| match slot {
            Some(slot) => self.table.field(*slot, &self.planner.time_zone),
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
            return output.stream(label, 1, move || rows_of(&view, keys.clone()));
        }
        if mode == Some(ShortMode::Execute) && access.exceeds(transaction, SHORT_ROWS_MAX) {
            return Err(not_short());
        }
        if mode.is_none()
            && database.columnar.has_file(table.primary().id)
            && (is_whole || access.exceeds(transaction, COLUMNAR_ROWS_MIN))
            && let Some(file) = database.columnar.find(self)?
        {
            guard_all();
            let (stored, view) = (file.scan(output)?, transaction.clone());
            // The stream owns the file, which therefore outlives the plan.
            let label = format!("ChangedRowsExec: table={}", table.name);
            let changed = output.stream(label, 1, move || rows_of(&view, file.changed_keys()))?;
            return Ok(UnionExec::try_new(vec![stored, changed])?);
        }
        let scan = self.clone();
        // For fewer partitions than threads, the optimizer adds a repartitioning step. That buffers thousands of rows for each
        // thread, however wide they are, and saves little because reading the tree takes most of the time.
        let partitions = if is_whole && mode.is_none() { config.target_partitions() } else { 1 };
        output.stream(label, partitions, move || {
            let (scan, rows) = (
                scan.clone(),
                access.read(&scan.transaction, &scan.table, scan.transaction.isolation),
            );
            Box::new((1..).zip(rows).map(move |(number, row)| {
                if is_whole && number == COLUMNAR_ROWS_MIN {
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

    /// Returns the bound that a condition puts on a column or an indexed expression.
    fn bound(&self, condition: &Expr) -> Option<(usize, Bound)> {
        match condition {
            Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) => {
                let (mut slots, mut all) = (Vec::new(), std::collections::BTreeSet::new());
                for alternative in split_binary(condition, Operator::Or) {
                    let (slot, Bound::Values(cells)) = self.bound(alternative)? else {
                        return None;
                    };
                    slots.push(slot);
                    all.extend(cells);
                }
                slots.iter().all(|slot| *slot == slots[0]).then(|| (slots[0], Bound::Values(all)))
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let slot = self.slot(left)?;
                let (cell, after) = (self.cell(slot, right)?, |cell| cell::with_prefix(cell).end);
                let bound = match op {
                    Operator::Eq => Bound::Values([cell].into()),
                    // The engine orders -0 below 0, but they have one cell.
                    _ if !self.has_plain_order(slot) => return None,
                    Operator::GtEq => Bound::from(cell),
                    Operator::Gt => Bound::from(after(cell)),
                    Operator::Lt => Bound::until(cell),
                    Operator::LtEq => Bound::until(after(cell)),
                    _ => return None,
                };
                Some((slot, bound))
            }
            Expr::InList(list) if !list.negated => {
                let slot = self.slot(&list.expr)?;
                Some((
                    slot,
                    Bound::Values(
                        list.list.iter().map(|it| self.cell(slot, it)).collect::<Option<_>>()?,
                    ),
                ))
            }
            Expr::Like(Like {
                negated: false,
                case_insensitive: false,
                escape_char: None,
                expr,
                pattern,
            }) => {
                let pattern = pattern.as_literal()?.try_as_str()??;
                let prefix = pattern.split(['%', '_', '\\']).next().filter(|it| !it.is_empty())?;
                let mut start = Vec::new();
                cell::push_bytes(&mut start, prefix.as_bytes());
                start.pop();
                Some((
                    self.slot(expr)?,
                    Bound::Range(start.clone()..[&start[..], &[AFTER]].concat()),
                ))
            }
            _ => None,
        }
    }

    fn has_plain_order(&self, slot: usize) -> bool {
        !matches!(self.table.columns[slot].column_type, ColumnType::Real | ColumnType::Double)
    }

    /// Returns the slot that stores the value of an expression.
    pub(crate) fn slot(&self, expr: &Expr) -> Option<usize> {
        match expr {
            Expr::Column(column) => self.table.find_slot(&column.name),
            Expr::ScalarFunction(call) if call.name() == UNPADDED => self
                .slot(&call.args[0])
                .filter(|it| self.table.columns[*it].column_type.is_decimal()),
            Expr::Cast(cast) if cast.field.data_type().is_string() => {
                self.slot(&cast.expr).filter(|slot| {
                    self.table.field(*slot, &self.planner.time_zone).data_type().is_string()
                })
            }
            _ => {
                let rules = self.table.rules(&self.planner).ok()?;
                let mut fills = self.table.columns.iter().zip(&rules.fills);
                fills.position(|(column, fill)| {
                    column.name.is_none()
                        && fill.as_ref().is_some_and(|it| it.logical.as_ref() == Some(expr))
                })
            }
        }
    }

    fn cell(&self, slot: usize, literal: &Expr) -> Option<Vec<u8>> {
        let column_type = match self.table.columns[slot].column_type {
            // The engine compares the text as it is.
            ColumnType::Uuid | ColumnType::Char(_) => ColumnType::Text,
            other => other,
        };
        equal_cell(
            column_type,
            ScalarValue::to_array(literal.as_literal()?).ok()?,
            &self.planner.time_zone,
        )
        .ok()?
    }
}

impl ScanOutput {
    pub(crate) fn project(&self, positions: &[usize]) -> Result<Self> {
        let slots = positions.iter().map(|it| self.slots[*it]).collect();
        Ok(Self { slots, schema: Arc::new(self.schema.project(positions).map_err(arrow)?) })
    }

    /// Returns a plan that decodes `rows` into the first of its partitions. `EXPLAIN` shows it as `label`.
    fn stream(
        &self,
        label: String,
        partitions: usize,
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
        Ok(Arc::new(RowsExec { label, inner }))
    }

    pub(crate) fn partition(
        &self,
        rows: impl Fn() -> Entries + Send + Sync + 'static,
    ) -> Arc<dyn PartitionStream> {
        Arc::new(RowStream { output: self.clone(), rows: Box::new(rows) })
    }

    pub(crate) fn batch(&self, keys: &[Bytes], rows: &[Bytes]) -> Result<RecordBatch> {
        let fields = self.slots.iter().zip(self.schema.fields());
        let stored: Vec<_> = fields
            .filter_map(|(slot, field)| Some(((*slot)?, field.data_type().clone())))
            .collect();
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
