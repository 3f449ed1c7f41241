//! Conditions that footers of copies can decide: groups of rows in which none can hold are not read.
//!
//! A footer has the least and the greatest value of each column of a group, and for texts a filter that knows most of those that the group
//! does not have.

use std::collections::HashSet;
use std::fs::File;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, UInt64Array};
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, ScalarValue};
use datafusion::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use datafusion::parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column as Picked;
use datafusion::physical_optimizer::pruning::{PruningPredicate, PruningPredicateBuilder};

use crate::copied::{Taken, place};
use crate::scan::picked_source;
use crate::schema::TableColumn;

/// A condition of a query.
#[derive(Debug)]
pub(crate) struct Condition {
    /// It knows the columns by their numbers.
    predicate: PruningPredicate,
    columns: Vec<TableColumn>,
}

impl Condition {
    /// A condition on rows of a table. `None` if no footer can decide it.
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
            let column = Arc::new(Picked::new(&number.to_string(), number));
            Ok(Transformed::new(column, true, TreeNodeRecursion::Jump))
        });
        let fields: Vec<_> = columns.iter().map(|column| Arc::clone(&column.field)).collect();
        let builder =
            PruningPredicateBuilder::new().with_file_schema(Arc::new(Schema::new(fields)));
        let predicate = builder.try_build(numbered.ok()?.data).ok()?;
        (!predicate.always_true()).then_some(Self { predicate, columns })
    }
}

/// The groups of rows of a copy in which all conditions may hold. The copy has records of this shape.
pub(crate) fn groups(
    copy: &ParquetRecordBatchReaderBuilder<File>,
    shape: &[TableColumn],
    conditions: &[Condition],
) -> Vec<usize> {
    let mut groups: Vec<usize> = (0..copy.metadata().num_row_groups()).collect();
    for Condition { predicate, columns } in conditions {
        let places = columns.iter().map(|column| Place::of(column, (copy, shape))).collect();
        // The query itself says what is wrong with a condition.
        if let Ok(may_hold) = predicate.prune(&Footer { copy, columns, places }) {
            groups.retain(|group| may_hold[*group]);
        }
    }
    groups
}

/// Where a column of a condition is in a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Leaf(usize),
    /// All its values are null.
    Nulls,
    Unknown,
}

impl Place {
    fn of(
        column: &TableColumn,
        (copy, shape): (&ParquetRecordBatchReaderBuilder<File>, &[TableColumn]),
    ) -> Self {
        let path = match place(&column.source, shape) {
            Some(Taken::Column(path)) => path,
            Some(Taken::Nulls) => return Self::Nulls,
            Some(Taken::Partition) | None => return Self::Unknown,
        };
        let mut leaves = copy.parquet_schema().columns().iter();
        leaves.position(|leaf| leaf.path().parts() == path).map_or(Self::Unknown, Self::Leaf)
    }
}

/// What the footer of a copy says of the columns of a condition.
struct Footer<'a> {
    copy: &'a ParquetRecordBatchReaderBuilder<File>,
    columns: &'a [TableColumn],
    places: Vec<Place>,
}

impl Footer<'_> {
    fn number(column: &Column) -> Option<usize> {
        column.name.parse().ok()
    }

    fn statistics(&self, column: &Column) -> Option<StatisticsConverter<'_>> {
        let number = Self::number(column)?;
        let Place::Leaf(leaf) = *self.places.get(number)? else { return None };
        let (field, schema) = (&self.columns[number].field, self.copy.parquet_schema());
        StatisticsConverter::from_column_index(leaf, field, schema).ok()
    }
}

impl PruningStatistics for Footer<'_> {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.statistics(column)?.row_group_mins(self.copy.metadata().row_groups()).ok()
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        self.statistics(column)?.row_group_maxes(self.copy.metadata().row_groups()).ok()
    }

    fn num_containers(&self) -> usize {
        self.copy.metadata().num_row_groups()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        if self.places.get(Self::number(column)?) == Some(&Place::Nulls) {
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
        let Place::Leaf(leaf) = *self.places.get(Self::number(column)?)? else { return None };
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
