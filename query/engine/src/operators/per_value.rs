//! Evaluates an expression of one column of strings once for each distinct string of a batch, such as `agent LIKE '%bot%'`.
//! Within it, the conversions of text to times use the [cache of columns](ColumnCache::converted).

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::expressions::{BinaryExpr, Column, LikeExpr, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlanProperties as _;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;
use pyralog_sql::functions::Call;
use pyralog_values::Type;

use super::Plan;
use super::dictionary::Dictionary;
use crate::computed::is_variable;
use crate::copied::{ColumnCache, Conversion};
use crate::limits::{DICTIONARY_ROWS_MIN, PER_VALUE_NODES_MAX};

type Expression = Arc<dyn PhysicalExpr>;

#[derive(Debug)]
struct PerValue {
    column: Expression,
    /// The expression, for a batch that has only that column.
    body: Expression,
    original: Expression,
    /// Set if the expression is a conversion whose results are cached instead.
    cached: Option<(ColumnCache, Conversion)>,
}

/// Replaces such expressions in a node of a plan that is about to run.
pub(crate) fn evaluate_per_value(node: Plan, cache: &ColumnCache) -> Result<Transformed<Plan>> {
    // The nodes above may rely on the order of an expression, which they would no longer recognize.
    let ([input], None) = (&node.children()[..], node.output_ordering()) else {
        return Ok(Transformed::no(node));
    };
    let (input, mut has_changed) = (Arc::clone(input), false);
    let mut replace = |expr: &Expression| {
        let replaced = replace(expr, &input.schema(), cache)?;
        has_changed |= replaced.transformed;
        Result::<_>::Ok(replaced.data)
    };
    let replaced: Plan = if let Some(filter) = node.downcast_ref::<FilterExec>() {
        let builder = FilterExecBuilder::from(filter).with_predicate(replace(filter.predicate())?);
        if !has_changed {
            return Ok(Transformed::no(node));
        }
        Arc::new(builder.build()?)
    } else if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        let columns = projection
            .expr()
            .iter()
            .map(|it| Ok((replace(&it.expr)?, it.alias.clone())))
            .collect::<Result<Vec<_>>>()?;
        if !has_changed {
            return Ok(Transformed::no(node));
        }
        Arc::new(ProjectionExec::try_new(columns, input)?)
    } else if let Some(it) = node
        .downcast_ref::<AggregateExec>()
        .filter(|it| *it.mode() == AggregateMode::Partial && it.group_expr().is_single())
    {
        let keys = it
            .group_expr()
            .expr()
            .iter()
            .map(|(key, name)| Ok((replace(key)?, name.clone())))
            .collect::<Result<_>>()?;
        if !has_changed {
            return Ok(Transformed::no(node));
        }
        let (calls, filters) = (it.aggr_expr().to_vec(), it.filter_expr().to_vec());
        let grouping = AggregateExec::try_new(
            *it.mode(),
            PhysicalGroupBy::new_single(keys),
            calls,
            filters,
            input,
            it.input_schema(),
        )?;
        Arc::new(grouping.with_limit_options(it.limit_options()))
    } else {
        return Ok(Transformed::no(node));
    };
    Ok(if replaced.schema() == node.schema() {
        Transformed::yes(replaced)
    } else {
        Transformed::no(node)
    })
}

/// Replaces the largest suitable parts of an expression.
fn replace(
    expr: &Expression,
    schema: &Schema,
    cache: &ColumnCache,
) -> Result<Transformed<Expression>> {
    let mut nodes = 0;
    expr.apply(|_| {
        nodes += 1;
        Ok(TreeNodeRecursion::Continue)
    })?;
    if nodes > PER_VALUE_NODES_MAX {
        return Ok(Transformed::no(Arc::clone(expr)));
    }
    Arc::clone(expr).transform_down(|part| {
        let columns = Vec::from_iter(collect_columns(&part));
        let is_costly = |it: &Expression| {
            Ok(it.is::<ScalarFunctionExpr>()
                || it.is::<LikeExpr>()
                || it.downcast_ref::<BinaryExpr>().is_some_and(|it| {
                    matches!(
                        it.op(),
                        Operator::RegexMatch
                            | Operator::RegexIMatch
                            | Operator::RegexNotMatch
                            | Operator::RegexNotIMatch
                    )
                }))
        };
        let [column] = &columns[..] else { return Ok(Transformed::no(part)) };
        // Repeating a view copies no bytes. Other large results would evade the allowance for computed values.
        let result = part.data_type(schema)?;
        let is_cheap_to_repeat = result == DataType::Utf8View || !is_variable(&result);
        if column.data_type(schema)? != DataType::Utf8View
            || !is_cheap_to_repeat
            || is_volatile(&part)
            || !part.exists(is_costly)?
        {
            return Ok(Transformed::no(part));
        }
        let only: Expression = Arc::new(Column::new(column.name(), 0));
        let body = with_column(&part, &only)?
            .transform_up(|it| {
                let Some(conversion) = conversion(&it) else { return Ok(Transformed::no(it)) };
                let (column, cached) = (Arc::clone(&only), Some((cache.clone(), conversion)));
                Ok(Transformed::yes(Arc::new(PerValue {
                    column,
                    body: Arc::clone(&it),
                    original: it,
                    cached,
                }) as _))
            })?
            .data;
        Ok(Transformed::new(
            Arc::new(PerValue {
                column: Arc::new(column.clone()),
                body,
                original: part,
                cached: None,
            }) as _,
            true,
            TreeNodeRecursion::Jump,
        ))
    })
}

/// Recognizes a call that reads the times in a column of text.
fn conversion(expr: &Expression) -> Option<Conversion> {
    let physical = expr.downcast_ref::<ScalarFunctionExpr>()?;
    let (call, (text, others)) =
        (physical.fun().inner().downcast_ref::<Call>()?, physical.args().split_first()?);
    let others = others.iter().map(|it| Some(it.downcast_ref::<Literal>()?.value().clone()));
    let reads_times = matches!(&*call.declaration.signature.name, "$instant" | "$cast" | "$assign")
        && call.types[0] == Type::TimestampText
        && text.is::<Column>()
        && !is_variable(physical.return_type());
    reads_times.then(|| Some((physical.fun().clone(), others.collect::<Option<_>>()?)))?
}

/// Replaces the only column of an expression.
fn with_column(expr: &Expression, column: &Expression) -> Result<Expression> {
    let replace = |it: Expression| {
        Ok(if it.is::<Column>() {
            Transformed::yes(Arc::clone(column))
        } else {
            Transformed::no(it)
        })
    };
    Ok(Arc::clone(expr).transform_up(replace)?.data)
}

impl PerValue {
    fn apply(&self, texts: ArrayRef) -> Result<ArrayRef> {
        let rows = RecordBatch::try_from_iter_with_nullable([("", texts, true)])?;
        self.body.evaluate(&rows)?.into_array(rows.num_rows())
    }
}

impl PhysicalExpr for PerValue {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let texts = self.column.evaluate(batch)?.into_array(batch.num_rows())?;
        let results = if let Some((cache, conversion)) = &self.cached {
            cache.converted(&texts, conversion, || self.apply(Arc::clone(&texts)))?
        } else if texts.len() >= DICTIONARY_ROWS_MIN
            && let Some(dictionary) = Dictionary::of(std::slice::from_ref(&texts))
        {
            let results = self.apply(take(&texts, &dictionary.representatives(), None)?)?;
            take(&results, &UInt32Array::from(dictionary.codes), None)?
        } else {
            self.apply(texts)?
        };
        Ok(results.into())
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.original.return_field(schema)
    }

    fn children(&self) -> Vec<&Expression> {
        vec![&self.column]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Expression>) -> Result<Expression> {
        let column = children.swap_remove(0);
        let original = with_column(&self.body, &column)?;
        Ok(Arc::new(Self {
            column,
            body: Arc::clone(&self.body),
            original,
            cached: self.cached.clone(),
        }))
    }

    fn fmt_sql(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.original.fmt_sql(formatter)
    }
}

impl fmt::Display for PerValue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.original.fmt(formatter)
    }
}

impl PartialEq for PerValue {
    fn eq(&self, other: &Self) -> bool {
        self.original.eq(&other.original)
    }
}

impl Eq for PerValue {}

impl Hash for PerValue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.original.hash(state);
    }
}
