//! Compares, sorts and groups by a key the values that can be equal without being identical.
//!
//! The key of an interval is its [length](interval_length), whereas Arrow compares the months first, then the days, then the
//! time. The key of a [padded value](crate::padded) is the value without its width. That of a list or a struct has the keys of its
//! elements, and integers for its floats, in which -0.0 equals 0.0.
//!
//! A null within a list or a struct follows all values. `DataFusion` puts it first in comparisons, and lets `NULLS FIRST` move it.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BinaryArray, Decimal128Array, Int64Array, ListArray,
    UInt64Array, make_array, new_empty_array,
};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::compute::{SortOptions, cast, take};
use datafusion::arrow::datatypes::{
    DataType, Field, Float64Type, Int64Type, IntervalMonthDayNanoType,
};
use datafusion::arrow::row::{RowConverter, Rows, SortField};
use datafusion::common::{
    Column, DFSchema, JoinConstraint, Result, ScalarValue, exec_err, not_impl_err,
};
use datafusion::functions::encoding::expr_fn::encode;
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::logical_expr::expr::{InSubquery, ScalarFunction, SetComparison, Sort};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, ExprSchemable as _, GroupingSet, LogicalPlan, Operator,
    Projection, Signature, Volatility, lit, when,
};

use super::casts::{contains, parts};
use super::final_types::list_operands;
use super::floats::double_rank;
use super::numbers::INTERVAL;
use super::{
    ResultConversion, call_parts, compared_operands, convert_aggregates, convert_with_rows,
    input_schema, rewrite_expressions,
};
use crate::function::scalar_function;
use crate::interval::interval_length;
use crate::padded::{Form, UNPADDED};

/// The starts of the names of the functions that search a list without returning its elements.
const SEARCHES: [&str; 2] = ["array_has", "array_position"];

/// The starts of the names of the functions that compare the elements of lists, and return some of them.
const SELECTIONS: &str =
    "array_distinct array_except array_intersect array_remove array_replace array_union";

/// The functions that return elements of a list by their order.
const ORDERINGS: [&str; 3] = ["array_max", "array_min", "array_sort"];

fn has_key(data_type: &DataType) -> bool {
    is_padded(data_type)
        || contains(data_type, is_interval)
        || data_type.is_nested() && contains(data_type, DataType::is_floating)
}

fn is_interval(data_type: &DataType) -> bool {
    *data_type == INTERVAL
}

/// Returns whether values are padded, or are lists or structs of such values.
fn is_padded(data_type: &DataType) -> bool {
    data_type.is_nested() && Form::Value.changes(&Field::new("", data_type.clone(), true))
}

/// Returns the type of an expression, if its values have keys.
fn keyed_type(expr: &Expr, schema: &DFSchema) -> Option<DataType> {
    expr.get_type(schema).ok().filter(has_key)
}

/// Replaces the operands that have keys with those. Returns whether there was one.
fn use_keys<'e>(operands: impl IntoIterator<Item = &'e mut Expr>, schema: &DFSchema) -> bool {
    let mut is_changed = false;
    for operand in operands {
        if let Some(data_type) = keyed_type(operand, schema) {
            (*operand, is_changed) = (key(std::mem::take(operand), &data_type), true);
        }
    }
    is_changed
}

/// Returns the type of a list or a struct. The struct around a scalar element of a compared row has its own test for null.
fn nested_type(expr: &Expr, schema: &DFSchema) -> Option<DataType> {
    let is_nested = |it: &DataType| {
        matches!(it, DataType::List(_) | DataType::Struct(_))
            && RowConverter::supports_fields(&[sort_field(it.clone())])
    };
    let is_element = matches!(expr, Expr::ScalarFunction(it) if it.name() == "struct"
        && matches!(&it.args[..], [element] if nested_type(element, schema).is_none()));
    expr.get_type(schema).ok().filter(|it| !is_element && is_nested(it))
}

/// Packs the sort keys whose nulls do not count as the greatest values.
fn order_inner_nulls(sorts: &mut [Sort], schema: &DFSchema) {
    sorts.iter_mut().filter(|it| it.asc == it.nulls_first).for_each(|it| pack_key(it, schema));
}

fn pack_key(sort: &mut Sort, schema: &DFSchema) {
    if nested_type(&sort.expr, schema).is_some() {
        // A `RANGE` frame cannot have a binary key.
        sort.expr = encode(pack(sort.expr.clone().unalias(), 0), lit("hex"));
    }
}

/// Packs the lists or structs whose order an expression depends on.
fn order_nested(expr: &mut Expr, schema: &DFSchema) {
    use Operator::{Gt, GtEq, Lt, LtEq};
    match expr {
        Expr::AggregateFunction(it) if !it.params.distinct => {
            order_inner_nulls(&mut it.params.order_by, schema);
        }
        Expr::Between(_) | Expr::BinaryExpr(BinaryExpr { op: Lt | LtEq | Gt | GtEq, .. }) => {
            let operands = compared_operands(expr);
            let Some(first) = nested_type(operands[0], schema) else { return };
            let is_alike = |it: DataType| it.equals_datatype(&first);
            if operands.iter().all(|it| nested_type(it, schema).is_some_and(is_alike)) {
                for operand in operands {
                    *operand = pack(std::mem::take(operand), 0);
                }
            }
        }
        _ => {}
    }
}

/// Rewrites what type coercion would reject: the order of a window, and a join of a padded value with another type.
pub(super) fn before_coercion(mut node: LogicalPlan) -> Result<LogicalPlan> {
    match &mut node {
        LogicalPlan::Window(window) => {
            let schema = Arc::clone(window.input.schema());
            return rewrite_expressions(node, |mut expr| {
                if matches!(expr, Expr::WindowFunction(_)) {
                    use_keys(compared(&mut expr), &schema);
                }
                if let Expr::WindowFunction(call) = &mut expr {
                    order_inner_nulls(&mut call.params.order_by, &schema);
                }
                Ok(expr)
            });
        }
        LogicalPlan::Join(_) => use_join_keys(&mut node, is_padded),
        _ => {}
    }
    Ok(node)
}

fn use_join_keys(node: &mut LogicalPlan, is_wanted: fn(&DataType) -> bool) {
    let LogicalPlan::Join(join) = node else { return };
    for (left, right) in &mut join.on {
        for (operand, schema) in [(left, join.left.schema()), (right, join.right.schema())] {
            if operand.get_type(schema).is_ok_and(|it| is_wanted(&it))
                && use_keys([operand], schema)
            {
                join.join_constraint = JoinConstraint::On;
            }
        }
    }
}

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let mut node = rewrite_expressions(node, |expr| rewrite_comparison(expr, &schema))?;
    use_join_keys(&mut node, has_key);
    // A recursive query removes only identical rows.
    if let LogicalPlan::RecursiveQuery(query) = &node
        && query.is_distinct
        && node.schema().fields().iter().any(|it| has_key(it.data_type()))
    {
        return rewrite(LogicalPlan::Distinct(Distinct::All(Arc::new(node))));
    }
    match &mut node {
        LogicalPlan::Sort(sort) => {
            use_keys(sort.expr.iter_mut().map(|it| &mut it.expr), &schema);
            // With a limit, the keys are also compared with `<`.
            sort.expr.iter_mut().for_each(|it| pack_key(it, &schema));
        }
        LogicalPlan::Distinct(Distinct::On(it)) => {
            let sorts = it.sort_expr.iter_mut().flatten().map(|it| &mut it.expr);
            use_keys(sorts.chain(&mut it.on_expr), &schema);
        }
        LogicalPlan::Distinct(Distinct::All(input))
            if input.schema().fields().iter().any(|it| has_key(it.data_type())) =>
        {
            node = LogicalPlan::Aggregate(group_by_all(Arc::clone(input))?);
        }
        _ => {}
    }
    let convert =
        |node| convert_aggregates(node, |call, result, _| convert_call(call, result, &schema));
    let key_of = |value: &Expr| Some(key(value.clone(), &keyed_type(value, &schema)?));
    if let LogicalPlan::Aggregate(groups) = &node
        && let Some((groups, columns)) = group_by_keys(groups, "__group", &key_of, &|_, it| it)?
    {
        return Ok(LogicalPlan::Projection(Projection::try_new(
            columns,
            Arc::new(convert(groups)?),
        )?));
    }
    convert(node)
}

fn rewrite_comparison(mut expr: Expr, schema: &DFSchema) -> Result<Expr> {
    if let Expr::ScalarFunction(call) = &mut expr
        && call.name().starts_with("array_")
    {
        convert_list_call(call, schema)?;
    }
    match &mut expr {
        Expr::SetComparison(it)
            if !matches!(it.op, Operator::Eq | Operator::NotEq)
                && nested_type(&it.expr, schema).is_some() =>
        {
            convert_with_rows(&mut it.expr, &mut it.subquery, |it| pack(it, 0))?;
        }
        Expr::InSubquery(InSubquery { expr: value, subquery, .. })
        | Expr::SetComparison(SetComparison { expr: value, subquery, .. }) => {
            if let Some(data_type) = keyed_type(value, schema) {
                convert_with_rows(value, subquery, |it| key(it, &data_type))?;
            }
        }
        Expr::ScalarFunction(call)
            if matches!(call.name(), "nullif" | "greatest" | "least")
                && let Some(data_type) = keyed_type(&call.args[0], schema).or_else(|| {
                    nested_type(&call.args[0], schema).filter(|_| call.name() != "nullif")
                }) =>
        {
            if let ("nullif", [value, other]) = (call.name(), &call.args[..]) {
                let is_equal = key(value.clone(), &data_type).eq(key(other.clone(), &data_type));
                return when(is_equal.is_not_true(), value.clone()).end();
            }
            // The first of several equal values is the result.
            let step = if call.name() == "least" { 1 } else { -1 };
            for (position, value) in (0..).zip(&mut call.args) {
                *value = pack(std::mem::take(value), position * step);
            }
            return Ok(unpack(expr, data_type));
        }
        other => {
            use_keys(compared(other), schema);
            order_nested(other, schema);
        }
    }
    Ok(expr)
}

/// Converts the operands of a function that compares the elements of lists by their bits.
fn convert_list_call(call: &mut ScalarFunction, schema: &DFSchema) -> Result<()> {
    let list = call.args.first().and_then(|it| keyed_type(it, schema));
    let Some(list) = list.filter(|it| !is_padded(it)) else { return Ok(()) };
    let name = call.name().to_owned();
    let is_selection = SELECTIONS.split(' ').any(|it| name.starts_with(it));
    let count = list_operands(call).len().max(1);
    let operands = &mut call.args[..count];
    if SEARCHES.iter().any(|it| name.starts_with(it)) {
        for operand in operands {
            *operand = key(operand.clone(), &operand.get_type(schema)?);
        }
        return Ok(());
    }
    if is_selection {
        for operand in &mut *operands {
            *operand = unary("positive_zeros", operand.clone(), operand.get_type(schema)?, |all| {
                map_scalars(all, &mut positive_zeros)
            });
        }
    }
    if contains(&list, is_interval) && (is_selection || ORDERINGS.contains(&&*name)) {
        let signature = Signature::variadic_any(Volatility::Immutable);
        let check = scalar_function("comparable_intervals", signature, Some(list), check_intervals);
        operands[0] = check.call(operands.to_vec());
    }
    Ok(())
}

fn positive_zeros(values: &ArrayRef) -> Result<ArrayRef> {
    if !values.data_type().is_floating() {
        return Ok(Arc::clone(values));
    }
    Ok(numeric::add(values, &ScalarValue::new_zero(values.data_type())?.to_scalar()?)?)
}

/// Returns the first operand. Fails if Arrow would not order the intervals of a row by their length.
fn check_intervals(operands: &[ArrayRef]) -> Result<ArrayRef> {
    for row in 0..operands[0].len() {
        let mut intervals = BTreeSet::new();
        for operand in operands {
            // Unlike a slice, the copy has only the elements of this row.
            map_scalars(&take(operand, &UInt64Array::from(vec![row as u64]), None)?, &mut |all| {
                let found = all.as_primitive_opt::<IntervalMonthDayNanoType>();
                intervals.extend(found.into_iter().flatten().flatten());
                Ok(Arc::clone(all))
            })?;
        }
        if !intervals.into_iter().map(interval_length).is_sorted_by(|a, b| a < b) {
            return exec_err!(
                "this list function cannot compare intervals in different units, such as '1 day' and '24 hours'\n\
                 use unnest, or compare extract(epoch FROM …)"
            );
        }
    }
    Ok(Arc::clone(&operands[0]))
}

/// Converts an aggregate function that compares its values.
fn convert_call(
    call: &mut Expr,
    result: &DataType,
    schema: &DFSchema,
) -> Result<Option<ResultConversion>> {
    let is_distinct = matches!(call, Expr::AggregateFunction(it) if it.params.distinct);
    let Some((name, [value], _)) = call_parts(call) else { return Ok(None) };
    let nested = || nested_type(value, schema).filter(|_| matches!(name, "min" | "max"));
    let Some(data_type) = keyed_type(value, schema).or_else(nested) else { return Ok(None) };
    match name {
        "min" | "max" => {
            *value = pack(value.clone(), 0);
            Ok(Some(Box::new(|extreme| unpack(extreme, data_type))))
        }
        "array_agg" if is_distinct => {
            let result = result.clone();
            let first = |lists: &ArrayRef| distinct_elements(lists, &keys(lists));
            Ok(Some(Box::new(move |list| unary("distinct_keys", list, result, first))))
        }
        _ if is_distinct && (is_interval(&data_type) || is_padded(&data_type)) => {
            not_impl_err!("{name}(DISTINCT …) of intervals")
        }
        _ => Ok(None),
    }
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

/// Returns the aggregate that is equivalent to `DISTINCT`.
pub(super) fn group_by_all(input: Arc<LogicalPlan>) -> Result<Aggregate> {
    let columns = input.schema().columns().into_iter().map(Expr::Column).collect();
    Aggregate::try_new(input, columns, Vec::new())
}

/// Groups by keys, and selects the least of the equal values of each group in a column whose name starts with `prefix`. Also returns
/// the expressions for the original columns, which `output` computes from a grouping expression and that value.
/// Returns `None` if no grouping expression has a key.
pub(super) fn group_by_keys(
    node: &Aggregate,
    prefix: &str,
    key_of: &dyn Fn(&Expr) -> Option<Expr>,
    output: &dyn Fn(&Expr, Expr) -> Expr,
) -> Result<Option<(LogicalPlan, Vec<Expr>)>> {
    // The node has one column for a repeated expression.
    let values = grouping_set_to_exprlist(&node.group_expr)?;
    let mut calls = node.aggr_expr.clone();
    let mut columns: Vec<_> = node.schema.columns().into_iter().map(Expr::Column).collect();
    for (index, value) in values.into_iter().enumerate() {
        let Some(key) = key_of(value) else { continue };
        let (name, (table, field)) =
            (format!("{prefix}{index}"), node.schema.qualified_field(index));
        calls.push(min(value.clone().unalias()).alias(&name));
        // The key is null in the rows of a grouping set that omits it.
        let key = Expr::Column(Column::from_name(key.schema_name().to_string()));
        let least = when(key.is_not_null(), Column::from_name(name).into()).end()?;
        columns[index] = output(value, least).alias_qualified(table.cloned(), field.name());
    }
    if calls.len() == node.aggr_expr.len() {
        return Ok(None);
    }
    let mut groups = node.group_expr.clone();
    let operands = groups.iter_mut().flat_map(|group| match group {
        Expr::GroupingSet(GroupingSet::Rollup(all) | GroupingSet::Cube(all)) => {
            all.iter_mut().collect()
        }
        Expr::GroupingSet(GroupingSet::GroupingSets(sets)) => sets.iter_mut().flatten().collect(),
        group => vec![group],
    });
    for operand in operands {
        if let Some(key) = key_of(operand) {
            *operand = key;
        }
    }
    let grouped = Aggregate::try_new(Arc::clone(&node.input), groups, calls)?;
    Ok(Some((LogicalPlan::Aggregate(grouped), columns)))
}

fn unary(
    name: &str,
    argument: Expr,
    result: DataType,
    body: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function(name, signature, Some(result), move |it| body(&it[0])).call(vec![argument])
}

fn key(value: Expr, data_type: &DataType) -> Expr {
    let name = if is_padded(data_type) { UNPADDED } else { "equality_key" };
    unary(name, value.unalias(), key_type(data_type), |values| Ok(keys(values)))
}

fn key_type(data_type: &DataType) -> DataType {
    keys(&new_empty_array(data_type)).data_type().clone()
}

fn keys(values: &ArrayRef) -> ArrayRef {
    let field = Field::new("", values.data_type().clone(), true);
    let unpadded = Form::Value.array(&field, values).expect("the field has their type");
    let keys = map_scalars(&unpadded, &mut |values| {
        Ok(if values.data_type().is_floating() {
            let doubles = cast(values, &DataType::Float64)?;
            let doubles = doubles.as_primitive::<Float64Type>();
            Arc::new(doubles.unary::<_, Int64Type>(|it| double_rank(it + 0.0)))
        } else if let Some(intervals) = values.as_primitive_opt::<IntervalMonthDayNanoType>() {
            let lengths: Decimal128Array = intervals.unary(interval_length);
            Arc::new(lengths.with_data_type(DataType::Decimal128(38, 0)))
        } else {
            Arc::clone(values)
        })
    });
    keys.expect("the keys have the lengths and the nulls of the values")
}

/// Converts all arrays of scalar values, also within lists, structs and maps.
pub(super) fn map_scalars(
    values: &ArrayRef,
    convert: &mut dyn FnMut(&ArrayRef) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    if parts(values.data_type()).is_empty() {
        return convert(values);
    }
    let (data, mut fields, mut children) = (values.to_data(), Vec::new(), Vec::new());
    for (field, child) in parts(values.data_type()).iter().zip(data.child_data()) {
        let child = map_scalars(&make_array(child.clone()), convert)?;
        fields.push(Arc::new(Field::clone(field).with_data_type(child.data_type().clone())));
        children.push(child.to_data());
    }
    let data_type = match *values.data_type() {
        DataType::List(_) => DataType::List(fields.remove(0)),
        DataType::LargeList(_) => DataType::LargeList(fields.remove(0)),
        DataType::FixedSizeList(_, len) => DataType::FixedSizeList(fields.remove(0), len),
        DataType::Map(_, is_sorted) => DataType::Map(fields.remove(0), is_sorted),
        _ => DataType::Struct(fields.into()),
    };
    Ok(make_array(data.into_builder().data_type(data_type).child_data(children).build()?))
}

fn sort_field(data_type: DataType) -> SortField {
    SortField::new_with_options(data_type, SortOptions::new(false, false))
}

/// Encodes rows as bytes that have their order.
fn sortable(columns: &[ArrayRef]) -> Result<Rows> {
    let fields = columns.iter().map(|it| sort_field(it.data_type().clone()));
    Ok(RowConverter::new(fields.collect())?.convert_columns(columns)?)
}

/// Converts a value to bytes that sort like its key and then like `rank`. [`unpack`] restores it.
fn pack(value: Expr, rank: i64) -> Expr {
    unary(&format!("pack{rank}"), value, DataType::Binary, move |values| {
        let ranks = Arc::new(Int64Array::from_value(rank, values.len()));
        let rows = sortable(&[keys(values), ranks, Arc::clone(values)])?;
        let rows =
            rows.iter().enumerate().map(|(index, row)| values.is_valid(index).then_some(row));
        Ok(Arc::new(rows.collect::<BinaryArray>()))
    })
}

fn unpack(bytes: Expr, data_type: DataType) -> Expr {
    unary("unpack", bytes, data_type.clone(), move |bytes| {
        let fields = [key_type(&data_type), DataType::Int64, data_type.clone()].map(sort_field);
        let (converter, bytes) = (RowConverter::new(fields.into())?, bytes.as_binary::<i32>());
        let parser = converter.parser();
        let values = converter.convert_rows(bytes.iter().flatten().map(|it| parser.parse(it)))?;
        let mut next = 0..;
        let positions: UInt64Array = bytes.iter().map(|it| it.and_then(|_| next.next())).collect();
        Ok(take(&values[2], &positions, None)?)
    })
}

/// Removes the elements of lists whose keys equal those of earlier elements. `keys` has lists of the same lengths.
pub(super) fn distinct_elements(lists: &ArrayRef, keys: &ArrayRef) -> Result<ArrayRef> {
    let (field, offsets, values, nulls) = lists.as_list::<i32>().clone().into_parts();
    let (keys, mut kept) = (keys.as_list::<i32>(), Vec::new());
    let (rows, starts) = (sortable(&[Arc::clone(keys.values())])?, keys.offsets().iter());
    let offsets = OffsetBuffer::from_lengths(offsets.windows(2).zip(starts).map(|(own, start)| {
        let (mut seen, before) = (HashSet::new(), kept.len());
        let all = (own[0]..own[1]).zip(start.cast_unsigned() as usize..);
        let first = all.filter(|(_, key)| seen.insert(rows.row(*key)));
        kept.extend(first.map(|(at, _)| u64::from(at.cast_unsigned())));
        kept.len() - before
    }));
    let values = take(&values, &UInt64Array::from(kept), None)?;
    Ok(Arc::new(ListArray::try_new(field, offsets, values, nulls)?))
}
