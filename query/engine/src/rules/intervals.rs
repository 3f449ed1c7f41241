//! Compares, sorts and groups intervals by their length, in which a month has 30 days and a day 24 hours. Arrow compares the
//! months first, then the days, then the time.

use std::sync::Arc;

use datafusion::arrow::array::{
    AsArray as _, BinaryArray, Decimal128Array, IntervalMonthDayNanoArray,
};
use datafusion::arrow::datatypes::{
    DataType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
};
use datafusion::common::{Column, JoinConstraint, Result, not_impl_err};
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprSchemable as _, LogicalPlan, Projection, when,
};

use super::{
    call_parts, compared_operands, convert_aggregates, convert_with_rows, rewrite_expressions,
};
use crate::function::conversion;

const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
const DAY_NS: i128 = 86_400_000_000_000;

/// Returns the length of an interval in nanoseconds, by which SQL compares it.
#[must_use]
pub fn interval_length(interval: IntervalMonthDayNano) -> i128 {
    (i128::from(interval.months) * 30 + i128::from(interval.days)) * DAY_NS
        + i128::from(interval.nanoseconds)
}

/// Returns the interval that has this length, and these months and days. A time that is out of range saturates.
#[must_use]
pub fn interval_of_length(length: i128, months: i32, days: i32) -> IntervalMonthDayNano {
    let time = length - interval_length(IntervalMonthDayNano::new(months, days, 0));
    IntervalMonthDayNano::new(months, days, time.try_into().unwrap_or(i64::MAX))
}

/// Returns the interval of this length that has as many months, and then days, as possible.
#[must_use]
pub fn canonical_interval(length: i128) -> IntervalMonthDayNano {
    let fit = |it: i128| i32::try_from(it).unwrap_or(if it < 0 { i32::MIN } else { i32::MAX });
    let days = length.div_euclid(DAY_NS);
    let months = fit(days.div_euclid(30));
    interval_of_length(length, months, fit(days - 30 * i128::from(months)))
}

pub(super) fn order_windows(node: LogicalPlan) -> Result<LogicalPlan> {
    if matches!(node, LogicalPlan::Window(_)) {
        let schema = merge_schema(&node.inputs());
        return rewrite_expressions(node, |mut expr| {
            if let Expr::WindowFunction(call) = &mut expr {
                for sort in &mut call.params.order_by {
                    if sort.expr.get_type(&schema)? == INTERVAL {
                        sort.expr = key(sort.expr.clone());
                    }
                }
            }
            Ok(expr)
        });
    }
    Ok(node)
}

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    let needs_key = |it: &Expr| it.get_type(&schema).is_ok_and(|it| it == INTERVAL);
    let use_keys = |operands: Vec<&mut Expr>| {
        for operand in operands.into_iter().filter(|it| needs_key(it)) {
            *operand = key(std::mem::take(operand));
        }
    };
    let mut node = rewrite_expressions(node, |mut expr| {
        match &mut expr {
            Expr::InSubquery(InSubquery { expr: value, subquery, .. })
            | Expr::SetComparison(SetComparison { expr: value, subquery, .. })
                if needs_key(value) =>
            {
                convert_with_rows(value, subquery, key)?;
            }
            Expr::ScalarFunction(call) if call.args.first().is_some_and(needs_key) => {
                match (call.name(), &call.args[..]) {
                    ("nullif", [value, other]) => {
                        let differs = key(value.clone()).eq(key(other.clone())).is_not_true();
                        return when(differs, value.clone()).end();
                    }
                    ("greatest" | "least", values) => {
                        call.args = values.iter().cloned().map(pack).collect();
                        return Ok(unpack(expr));
                    }
                    _ => {}
                }
            }
            other => use_keys(compared(other)),
        }
        Ok(expr)
    })?;
    match &mut node {
        LogicalPlan::Sort(sort) => use_keys(sort.expr.iter_mut().map(|it| &mut it.expr).collect()),
        LogicalPlan::Distinct(Distinct::On(it)) => {
            let sorts = it.sort_expr.iter_mut().flatten().map(|it| &mut it.expr);
            use_keys(sorts.chain(&mut it.on_expr).collect());
        }
        LogicalPlan::Distinct(Distinct::All(input))
            if input.schema().fields().iter().any(|it| *it.data_type() == INTERVAL) =>
        {
            let columns = input.schema().columns().into_iter().map(Expr::Column).collect();
            let groups = Aggregate::try_new(Arc::clone(input), columns, Vec::new())?;
            node = LogicalPlan::Aggregate(groups);
        }
        LogicalPlan::Join(join) => {
            for (left, right) in &mut join.on {
                if left.get_type(join.left.schema()).is_ok_and(|it| it == INTERVAL) {
                    (*left, *right) = (key(left.clone()), key(right.clone()));
                    join.join_constraint = JoinConstraint::On;
                }
            }
        }
        _ => {}
    }
    rewrite_groups(node, needs_key)
}

fn rewrite_groups(
    node: LogicalPlan,
    needs_key: impl Fn(&Expr) -> bool + Copy,
) -> Result<LogicalPlan> {
    let convert_extremes = |node| {
        convert_aggregates(node, |call, result| match call_parts(call) {
            Some(("min" | "max", [value], _)) if *result == INTERVAL => {
                *value = pack(value.clone());
                Ok(Some(Box::new(unpack)))
            }
            _ => Ok(None),
        })
    };
    let LogicalPlan::Aggregate(groups) = &node else { return convert_extremes(node) };
    if let [Expr::GroupingSet(sets)] = &groups.group_expr[..]
        && sets.distinct_expr().into_iter().any(needs_key)
    {
        return not_impl_err!("grouping sets with an interval");
    }
    if !groups.group_expr.iter().any(needs_key) {
        return convert_extremes(node);
    }
    let (groups, columns) = group_by_keys(groups.clone(), needs_key)?;
    Ok(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(convert_extremes(groups)?))?))
}

/// Returns the operands that an expression compares or orders.
fn compared(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::Case(it) => {
            let conditions = it.when_then_expr.iter_mut().map(|it| &mut it.0);
            conditions.chain(&mut it.expr).map(Box::as_mut).collect()
        }
        Expr::AggregateFunction(it) => match (it.params.distinct, it.func.name()) {
            (true, "count") => it.params.args.iter_mut().collect(),
            (true, _) => Vec::new(),
            (false, _) => it.params.order_by.iter_mut().map(|it| &mut it.expr).collect(),
        },
        Expr::WindowFunction(it) => {
            let sorts = it.params.order_by.iter_mut().map(|it| &mut it.expr);
            sorts.chain(&mut it.params.partition_by).collect()
        }
        other => compared_operands(other),
    }
}

/// Groups by keys, and selects one of the equal intervals of each group. Also returns the expressions for the original columns.
fn group_by_keys(
    Aggregate { input, mut group_expr, mut aggr_expr, schema, .. }: Aggregate,
    needs_key: impl Fn(&Expr) -> bool,
) -> Result<(LogicalPlan, Vec<Expr>)> {
    let mut columns: Vec<_> = schema.columns().into_iter().map(Expr::Column).collect();
    for (index, group) in group_expr.iter_mut().enumerate().filter(|it| needs_key(it.1)) {
        let (name, (table, field)) = (format!("__group{index}"), schema.qualified_field(index));
        aggr_expr.push(min(group.clone().unalias()).alias(&name));
        columns[index] =
            Expr::Column(Column::from_name(name)).alias_qualified(table.cloned(), field.name());
        *group = key(group.clone());
    }
    Ok((LogicalPlan::Aggregate(Aggregate::try_new(input, group_expr, aggr_expr)?), columns))
}

fn key(interval: Expr) -> Expr {
    const LENGTH: DataType = DataType::Decimal128(38, 0);
    conversion("interval_key", [INTERVAL, LENGTH], |intervals| {
        let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>();
        let lengths: Decimal128Array = intervals.unary(interval_length);
        Ok(Arc::new(lengths.with_data_type(LENGTH)))
    })
    .call(vec![interval.unalias()])
}

/// Converts an interval to bytes that sort like its length, and from which [`unpack`] restores it.
fn pack(interval: Expr) -> Expr {
    conversion("pack_interval", [INTERVAL, DataType::Binary], |intervals| {
        let pack = |it: IntervalMonthDayNano| {
            let length = (interval_length(it) ^ i128::MIN).to_be_bytes();
            [&length[..], &it.months.to_be_bytes(), &it.days.to_be_bytes()].concat()
        };
        let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>();
        Ok(Arc::new(intervals.iter().map(|it| it.map(pack)).collect::<BinaryArray>()))
    })
    .call(vec![interval])
}

fn unpack(bytes: Expr) -> Expr {
    conversion("unpack_interval", [DataType::Binary, INTERVAL], |bytes| {
        let unpack = |bytes: &[u8]| {
            let (length, rest) = bytes.split_first_chunk()?;
            let [months, days] = [rest.first_chunk()?, rest.last_chunk()?];
            let length = i128::from_be_bytes(*length) ^ i128::MIN;
            Some(interval_of_length(length, i32::from_be_bytes(*months), i32::from_be_bytes(*days)))
        };
        let intervals = bytes.as_binary::<i32>().iter().map(|it| unpack(it?));
        Ok(Arc::new(intervals.collect::<IntervalMonthDayNanoArray>()))
    })
    .call(vec![bytes])
}
