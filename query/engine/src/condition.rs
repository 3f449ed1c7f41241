//! Row group pruning: skips the row groups of a columnar copy in which no row can satisfy a query's conditions.
//!
//! For each row group, the Parquet footer has the minimum and maximum of every column. String columns also have a Bloom
//! filter.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, UInt64Array};
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, ScalarValue};
use datafusion::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use datafusion::parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column as PhysicalColumn;
use datafusion::physical_optimizer::pruning::{PruningPredicate, PruningPredicateBuilder};

use crate::copied::{CopySource, locate};
use crate::derived::DerivedReader;
use crate::scan::picked_source;
use crate::schema::TableColumn;

/// A query condition that can be evaluated against row group statistics.
#[derive(Debug)]
pub(crate) struct Condition {
    /// The predicate refers to each column by its index in `columns`.
    predicate: PruningPredicate,
    columns: Vec<TableColumn>,
}

impl Condition {
    /// Converts a condition on the rows of a table. Returns `None` if the condition can never prune a row group.
    pub(crate) fn new(
        condition: Arc<dyn PhysicalExpr>,
        (table, schema): (&[TableColumn], &Schema),
    ) -> Option<Self> {
        let mut columns: Vec<TableColumn> = Vec::new();
        let numbered = condition.transform_down(|part| {
            let Some(source) = picked_source(&part, table) else {
                return Ok(Transformed::no(part));
            };
            let known = columns.iter().position(|column| column.source == source);
            let number = known.unwrap_or(columns.len());
            if known.is_none() {
                let field = Field::new(number.to_string(), part.data_type(schema)?, true);
                columns.push(TableColumn { source, field: Arc::new(field) });
            }
            let column = Arc::new(PhysicalColumn::new(&number.to_string(), number));
            Ok(Transformed::new(column, true, TreeNodeRecursion::Jump))
        });
        let fields: Vec<_> = columns.iter().map(|column| Arc::clone(&column.field)).collect();
        let builder =
            PruningPredicateBuilder::new().with_file_schema(Arc::new(Schema::new(fields)));
        let predicate = builder.try_build(numbered.ok()?.data).ok()?;
        (!predicate.always_true()).then_some(Self { predicate, columns })
    }

    /// Returns the expression, and the schema and the columns from which [`Condition::new`] restores the condition.
    pub(crate) fn parts(&self) -> (&Arc<dyn PhysicalExpr>, &Schema, &[TableColumn]) {
        (self.predicate.orig_expr(), self.predicate.schema(), &self.columns)
    }
}

/// Returns the row groups of a copy that may satisfy all conditions. `copy_columns` are the columns of the copy.
pub(crate) fn groups(
    copy: &ParquetRecordBatchReaderBuilder<DerivedReader>,
    copy_columns: &[TableColumn],
    conditions: &[Condition],
) -> Vec<usize> {
    let mut groups: Vec<usize> = (0..copy.metadata().num_row_groups()).collect();
    for Condition { predicate, columns } in conditions {
        let locations =
            columns.iter().map(|column| ColumnLocation::of(column, (copy, copy_columns))).collect();
        // An invalid condition prunes nothing. The query reports the error when it evaluates the condition.
        if let Ok(may_hold) = predicate.prune(&Footer { copy, columns, locations }) {
            groups.retain(|group| may_hold[*group]);
        }
    }
    groups
}

/// The location of a condition's column in a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnLocation {
    Leaf(usize),
    /// The column is null in every row of the copy.
    Nulls,
    Unknown,
}

impl ColumnLocation {
    fn of(
        column: &TableColumn,
        (copy, copy_columns): (&ParquetRecordBatchReaderBuilder<DerivedReader>, &[TableColumn]),
    ) -> Self {
        let path = match locate(&column.source, copy_columns) {
            Some(CopySource::Column(path)) => path,
            Some(CopySource::Nulls) => return Self::Nulls,
            Some(CopySource::Partition | CopySource::Strings(_)) | None => return Self::Unknown,
        };
        let mut leaves = copy.parquet_schema().columns().iter();
        leaves.position(|leaf| leaf.path().parts() == path).map_or(Self::Unknown, Self::Leaf)
    }
}

/// The statistics in a copy's footer for the columns of one condition.
struct Footer<'a> {
    copy: &'a ParquetRecordBatchReaderBuilder<DerivedReader>,
    columns: &'a [TableColumn],
    locations: Vec<ColumnLocation>,
}

impl Footer<'_> {
    fn number(column: &Column) -> Option<usize> {
        column.name.parse().ok()
    }

    fn statistics(&self, column: &Column) -> Option<StatisticsConverter<'_>> {
        let number = Self::number(column)?;
        let ColumnLocation::Leaf(leaf) = *self.locations.get(number)? else { return None };
        let (field, schema) = (&self.columns[number].field, self.copy.parquet_schema());
        StatisticsConverter::from_column_index(leaf, field, schema).ok()
    }
}

impl PruningStatistics for Footer<'_> {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.statistics(column)?.row_group_mins(self.copy.metadata().row_groups()).ok()
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        let maxima = self.statistics(column)?.row_group_maxes(self.copy.metadata().row_groups());
        // The statistics ignore NaN, which is greater than every number.
        maxima.ok().filter(|it| !it.data_type().is_floating())
    }

    fn num_containers(&self) -> usize {
        self.copy.metadata().num_row_groups()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        if self.locations.get(Self::number(column)?) == Some(&ColumnLocation::Nulls) {
            return self.row_counts();
        }
        let counts =
            self.statistics(column)?.row_group_null_counts(self.copy.metadata().row_groups());
        Some(Arc::new(counts.ok()?))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        let groups = self.copy.metadata().row_groups().iter();
        let counts = groups.map(|group| u64::try_from(group.num_rows()).unwrap_or(u64::MAX));
        Some(Arc::new(UInt64Array::from_iter_values(counts)))
    }

    fn contained(&self, column: &Column, values: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        let ColumnLocation::Leaf(leaf) = *self.locations.get(Self::number(column)?)? else {
            return None;
        };
        let groups = (0..self.num_containers()).map(|group| {
            let filter = self.copy.get_row_group_column_bloom_filter(group, leaf).ok()??;
            let lacks = |value: &ScalarValue| {
                value.try_as_str().flatten().is_some_and(|text| !filter.check(text))
            };
            values.iter().all(lacks).then_some(false)
        });
        Some(groups.collect())
    }
}
