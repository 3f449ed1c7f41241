//! Repeats the other columns of an `unnest` for a batch of elements at a time.
//!
//! The operator would repeat them for all elements of a list at once. It gets only the lists and a row number instead.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch, UInt64Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{
    ArrowNativeType as _, DataType, Field, FieldRef, Schema, SchemaRef, UInt64Type,
};
use datafusion::common::Result;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::unnest::{ListUnnest, UnnestExec};
use datafusion::physical_plan::{ExecutionPlanProperties as _, Partitioning, PlanProperties};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::driver::{Batches, Driver, Execution, placeholder};
use super::{BatchSize, Plan};
use crate::bridge::SharedCell;
use crate::computed::size;

pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    let unnest = node.downcast_ref::<UnnestExec>();
    let Some(unnest) = unnest.filter(|it| !it.list_column_indices().is_empty()) else {
        return Ok(None);
    };
    let layout = Arc::new(Layout::new(unnest, node.schema()));
    let lists = unnest.list_column_indices().iter().map(|list| ListUnnest {
        index_in_input_schema: 1 + layout
            .lists
            .partition_point(|it| *it < list.index_in_input_schema),
        ..*list
    });
    let outputs = layout.sources.iter().zip(layout.output.fields());
    let schema = numbered(outputs.filter(|it| matches!(it.0, Source::Element)).map(|it| it.1));
    let partitions =
        Partitioning::UnknownPartitioning(node.output_partitioning().partition_count());
    let properties = PlanProperties::clone(node.properties())
        .with_eq_properties(EquivalenceProperties::new(Arc::clone(&layout.input)))
        .with_partitioning(partitions);
    let (input, options) = (placeholder(0, Arc::new(properties)), unnest.options().clone());
    let unnest: Plan =
        Arc::new(UnnestExec::new(input, lists.collect(), Vec::new(), schema, options)?);
    Ok(Some(Driver::new([unnest], move |[unnest], execution| layout.start(&unnest, &execution))))
}

/// Returns a schema with a row number before these fields.
fn numbered<'a>(fields: impl Iterator<Item = &'a FieldRef>) -> SchemaRef {
    let number = Arc::new(Field::new("$row", DataType::UInt64, false));
    Arc::new(Schema::new([number].into_iter().chain(fields.cloned()).collect::<Vec<_>>()))
}

/// The origin of an output column.
enum Source {
    /// The next column of the detached operator.
    Element,
    /// The input column with this index.
    Column(usize),
    /// A field of the struct in an input column.
    Field { column: usize, field: usize },
}

struct Layout {
    /// The indexes of the unnested input columns, in ascending order.
    lists: Vec<usize>,
    sources: Vec<Source>,
    /// The input schema of the detached operator.
    input: SchemaRef,
    output: SchemaRef,
}

/// The columns of an input batch that are repeated.
#[derive(Default)]
struct RepeatedColumns {
    /// A column for each [`Source`], except for the elements.
    columns: Vec<Option<ArrayRef>>,
    row_bytes: Vec<usize>,
}

impl Layout {
    fn new(unnest: &UnnestExec, output: SchemaRef) -> Self {
        let (input, mut lists, mut sources) = (unnest.input().schema(), Vec::new(), Vec::new());
        for (column, field) in input.fields().iter().enumerate() {
            let depths = unnest.list_column_indices().iter();
            let depths = depths.filter(|it| it.index_in_input_schema == column).count();
            match field.data_type() {
                _ if depths > 0 => {
                    lists.push(column);
                    sources.extend((0..depths).map(|_| Source::Element));
                }
                DataType::Struct(fields) if unnest.struct_column_indices().contains(&column) => {
                    sources.extend((0..fields.len()).map(|field| Source::Field { column, field }));
                }
                _ => sources.push(Source::Column(column)),
            }
        }
        let input = numbered(lists.iter().map(|it| &input.fields()[*it]));
        Self { lists, sources, input, output }
    }

    fn start(self: &Arc<Self>, unnest: &Plan, execution: &Execution) -> Result<Batches> {
        // The operator returns all elements of a batch before it reads the next.
        let current = SharedCell::<Arc<RepeatedColumns>>::default();
        let (layout, next) = (Arc::clone(self), current.clone());
        let lists = execution.input(0, execution.partition)?.map(move |batch| {
            let (lists, repeated) = layout.split(&batch?)?;
            next.change(|it| *it = Arc::new(repeated));
            Ok(lists)
        });
        let (schema, size) = (Arc::clone(&self.output), execution.size);
        let batches = execution.run_on(unnest, lists.boxed())?.map_ok(move |mut elements| {
            let (repeated, schema) = (current.read(Arc::clone), Arc::clone(&schema));
            stream::iter(std::iter::from_fn(move || {
                (elements.num_rows() > 0).then(|| repeated.next_batch(&mut elements, &schema, size))
            }))
        });
        Ok(batches.try_flatten().boxed())
    }

    /// Divides an input batch into the numbered lists and the other columns.
    fn split(&self, batch: &RecordBatch) -> Result<(RecordBatch, RepeatedColumns)> {
        let numbers: ArrayRef = Arc::new(UInt64Array::from_iter_values(0..batch.num_rows() as u64));
        let lists = self.lists.iter().map(|it| Arc::clone(batch.column(*it)));
        let lists = [numbers].into_iter().chain(lists).collect();
        let columns = self.sources.iter().map(|source| match *source {
            Source::Element => None,
            Source::Column(column) => Some(batch.column(column)),
            Source::Field { column, field } => Some(batch.column(column).as_struct().column(field)),
        });
        let row_bytes = size::of_rows(columns.clone().flatten(), batch.num_rows());
        let repeated =
            RepeatedColumns { columns: columns.map(Option::<&_>::cloned).collect(), row_bytes };
        Ok((RecordBatch::try_new(Arc::clone(&self.input), lists)?, repeated))
    }
}

impl RepeatedColumns {
    /// Removes the first of the numbered elements, and returns them with a full batch of repeated values.
    fn next_batch(
        &self,
        elements: &mut RecordBatch,
        schema: &SchemaRef,
        size: BatchSize,
    ) -> Result<RecordBatch> {
        let numbers = elements.column(0).as_primitive::<UInt64Type>().values();
        let rows = size.fitting(numbers.iter().map(|it| self.row_bytes[it.as_usize()]));
        let first = elements.slice(0, rows);
        *elements = elements.slice(rows, elements.num_rows() - rows);
        let mut unnested = first.columns()[1..].iter().cloned();
        let columns = self.columns.iter().map(|column| match column {
            Some(column) => take(column, first.column(0), None),
            None => Ok(unnested.next().expect("each element has a column")),
        });
        Ok(RecordBatch::try_new(Arc::clone(schema), columns.collect::<Result<_, _>>()?)?)
    }
}
