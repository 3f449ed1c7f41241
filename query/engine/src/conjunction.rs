//! Evaluates each condition of a filter only for the rows that have passed the earlier ones.
//!
//! `DataFusion`'s `AND` does that only if at most a fifth of the rows have passed. It then copies all columns, and merges the results
//! range by range, which can take longer than the condition itself.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray as _, BooleanArray, BooleanBufferBuilder, MAX_INLINE_VIEW_LEN,
    NullArray, RecordBatch, RecordBatchOptions, UInt32Array, make_view,
};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::expressions::{BinaryExpr, Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, conjunction, split_conjunction};
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties as _};
use pyralog_sql::functions::Call;

type Plan = Arc<dyn ExecutionPlan>;
type Expression = Arc<dyn PhysicalExpr>;

/// Replaces the conditions of a filter that follow its last equality. The nodes above it may rely on the equalities, and on the
/// columns that it makes constant.
pub(crate) fn select_rows(node: Plan) -> Result<Transformed<Plan>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
    let is_equality = |it: &Expression| {
        it.downcast_ref::<BinaryExpr>().is_some_and(|it| *it.op() == Operator::Eq)
    };
    let mut first: Vec<_> = split_conjunction(filter.predicate()).into_iter().cloned().collect();
    let rest = first.split_off(first.iter().rposition(is_equality).map_or(0, |it| it + 1));
    if rest.len() < 2 {
        return Ok(Transformed::no(node));
    }
    let shares = rest.iter().map(|it| if compares_instants(it) { 16 } else { 2 }).collect();
    first.push(Arc::new(Conjunction { conditions: rest, shares }));
    let builder = FilterExecBuilder::from(filter).with_predicate(conjunction(first));
    let replaced: Plan = Arc::new(builder.build()?);
    let constants = |it: &Plan| it.equivalence_properties().constants().len();
    Ok(if constants(&replaced) == constants(&node) {
        Transformed::yes(replaced)
    } else {
        Transformed::no(node)
    })
}

/// Recognizes a comparison of the times in columns of text. It cannot fail, and the times of a whole batch are often cached.
fn compares_instants(condition: &Expression) -> bool {
    let is_leaf = |it: &Expression| it.is::<Column>() || it.is::<Literal>();
    let is_instant = |it: &Expression| {
        it.downcast_ref::<ScalarFunctionExpr>()
            .and_then(|it| Some((it.fun().inner().downcast_ref::<Call>()?, it.args())))
            .is_some_and(|(call, arguments)| {
                call.declaration.signature.name == "$instant" && arguments.iter().all(is_leaf)
            })
    };
    condition.downcast_ref::<BinaryExpr>().is_some_and(|it| {
        is_instant(it.left()) && (is_instant(it.right()) || it.right().is::<Literal>())
    })
}

/// Conditions that must all be true. The result is never null, so it is valid only in a filter.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Conjunction {
    conditions: Vec<Expression>,
    /// Each condition is evaluated for all rows if more than one in this many have passed. Copying them would take longer.
    shares: Vec<usize>,
}

impl PhysicalExpr for Conjunction {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let mut passed = BooleanBuffer::new_set(batch.num_rows());
        for (condition, share) in self.conditions.iter().zip(&self.shares) {
            passed = match passed.count_set_bits() {
                0 => break,
                count if count > passed.len() / share => &passed & &passing(condition, batch)?,
                _ => passing_among(&passed, condition, batch)?,
            };
        }
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::new(passed, None))))
    }

    fn data_type(&self, _: &Schema) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, _: &Schema) -> Result<bool> {
        Ok(false)
    }

    fn children(&self) -> Vec<&Expression> {
        self.conditions.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Expression>) -> Result<Expression> {
        Ok(Arc::new(Self { conditions: children, shares: self.shares.clone() }))
    }

    fn fmt_sql(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        conjunction(self.conditions.clone()).fmt_sql(formatter)
    }
}

impl fmt::Display for Conjunction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        conjunction(self.conditions.clone()).fmt(formatter)
    }
}

/// Returns the rows for which a condition is true.
fn passing(condition: &Expression, batch: &RecordBatch) -> Result<BooleanBuffer> {
    if let Some(passed) = with_short_text(condition, batch) {
        return Ok(passed);
    }
    let results = condition.evaluate(batch)?.into_array(batch.num_rows())?;
    let results = as_boolean_array(&results)?;
    Ok(without_nulls(results.values().clone(), results))
}

/// Evaluates alternatives such as `level = 'warn' OR level = 'error'`, if each text fits in a view. Arrow's comparison has branches
/// that the processor cannot predict.
fn with_short_text(condition: &Expression, batch: &RecordBatch) -> Option<BooleanBuffer> {
    let operation = condition.downcast_ref::<BinaryExpr>()?;
    let (left, right) = (operation.left(), operation.right());
    match (operation.op(), right.downcast_ref::<Literal>().map(Literal::value)) {
        (Operator::Or, _) => Some(&with_short_text(right, batch)? | &with_short_text(left, batch)?),
        (Operator::Eq, Some(ScalarValue::Utf8View(Some(text))))
            if text.len() <= MAX_INLINE_VIEW_LEN as usize =>
        {
            let texts =
                batch.column(left.downcast_ref::<Column>()?.index()).as_string_view_opt()?;
            let (views, wanted) = (&texts.views()[..], make_view(text.as_bytes(), 0, 0));
            let equal = BooleanBuffer::collect_bool(views.len(), |row| views[row] == wanted);
            Some(without_nulls(equal, texts))
        }
        _ => None,
    }
}

fn without_nulls(rows: BooleanBuffer, values: &dyn Array) -> BooleanBuffer {
    match values.nulls() {
        Some(valid) => valid.inner() & &rows,
        None => rows,
    }
}

/// Like [`passing`], but evaluates the condition only for `candidates`.
fn passing_among(
    candidates: &BooleanBuffer,
    condition: &Expression,
    batch: &RecordBatch,
) -> Result<BooleanBuffer> {
    let rows = UInt32Array::from(candidates.set_indices_u32().collect::<Vec<_>>());
    // The columns that the condition does not read only keep the positions of the others.
    let field = Arc::new(Field::new("", DataType::Null, true));
    let nulls: ArrayRef = Arc::new(NullArray::new(rows.len()));
    let (mut fields, mut columns) =
        (vec![field; batch.num_columns()], vec![nulls; batch.num_columns()]);
    for index in collect_columns(condition).iter().map(Column::index) {
        fields[index] = Arc::clone(&batch.schema_ref().fields()[index]);
        columns[index] = take(batch.column(index), &rows, None)?;
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
    let selected =
        RecordBatch::try_new_with_options(Schema::new(fields).into(), columns, &options)?;
    let mut passed = BooleanBufferBuilder::new(candidates.len());
    passed.advance(candidates.len());
    for position in passing(condition, &selected)?.set_indices() {
        passed.set_bit(rows.value(position) as usize, true);
    }
    Ok(passed.finish())
}
