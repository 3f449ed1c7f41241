//! Analyzer rules, which rewrite a logical plan where the semantics of `DataFusion` differ from ours.

mod aggregates;
mod aliases;
mod arguments;
mod arithmetic;
mod as_text;
mod asof;
mod binder;
mod bytes;
mod calls;
mod carried;
mod casts;
mod chains;
mod classes;
mod clauses;
mod codes;
mod coercion;
mod column_aliases;
mod comparison;
mod converted_tables;
mod counted;
mod date_bin;
mod differences;
mod digits;
mod distances;
mod distinct_rows;
mod documents;
mod epochs;
mod equal_quotients;
mod equal_times;
mod equal_values;
mod equivalence;
mod external_inserts;
mod facts;
mod field_names;
mod final_types;
mod floats;
mod frames;
mod group_keys;
mod guarded;
mod hidden_values;
mod instants;
mod keys;
mod late_times;
mod lineage;
mod lists;
mod lists_of_one;
mod literals;
mod local_times;
mod long_literals;
mod mean;
mod nans;
mod natural;
mod nested_casts;
mod numbers;
mod nvl;
mod operands;
mod optimized;
mod optimizer;
mod order;
mod overflow;
mod parameters;
mod patterns;
mod physical;
mod planned_relations;
mod planning_cost;
mod portable;
mod precision;
mod projections;
mod qualifiers;
mod quotients;
mod rational;
mod rounding;
mod row_subqueries;
mod rows;
mod selects;
mod series;
mod set_operands;
mod sets;
mod simplifier;
mod sliding;
mod sort_keys;
mod sorted_input;
mod source_text;
mod spelling;
mod statistics;
mod stored_values;
mod subquery;
mod sum;
mod table_functions;
#[cfg(test)]
mod tests;
mod text_casts;
mod text_operands;
mod text_parts;
mod time_limit;
mod unnest;
mod unsigned;
mod untyped;
mod using;
mod values;
mod whole_row;
mod wildcards;
mod with;
mod zones;

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchemaRef, Result, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr_rewriter::{NamePreserver, replace_col};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Aggregate, AggregateUDF, BinaryExpr, Expr, LogicalPlan, LogicalPlanBuilder, Operator,
    Projection, ScalarUDF, Subquery, Window,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::resolve_grouping_function::ResolveGroupingFunction;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::sql::parser::Statement;

use crate::bridge::check_time_limit;
use crate::statement::{try_visit, visit};

pub(crate) use aggregates::CorrectAggregates;
pub(crate) use aliases::resolve_shadowing_aliases;
pub(crate) use arithmetic::{ExactArithmetic, MarkExactCasts, is_text};
pub(crate) use asof::ASOF_MARKER;
pub(crate) use binder::{TableColumns, bind_names, call_text};
pub use bytes::parse_bytea;
pub(crate) use calls::separate_items;
pub(crate) use casts::contains;
pub(crate) use chains::BalanceChains;
pub(crate) use classes::{
    is_work_table, makes_numbers_text, mark_table, mark_table_columns, misread_columns,
    result_classes,
};
pub(crate) use clauses::order_by_aggregates;
pub(crate) use column_aliases::name_columns_by_aliases;
pub(crate) use converted_tables::{
    ConvertedTables, in_zone, map_parts, replace_scalars, without_jsonb,
};
pub(crate) use counted::count_copies;
pub(crate) use differences::output_durations;
pub(crate) use distances::DISTANCE_PREFIX;
pub use documents::builds_json;
pub(crate) use documents::{function_warnings, json_warnings, storage_warnings};
pub(crate) use epochs::{check_epoch, convert_epochs, mixed_time_warning};
pub(crate) use equal_quotients::{looks_up_quotients, searches_quotients};
pub(crate) use external_inserts::keep_inserted;
pub(crate) use facts::{OpaqueExec, join_type};
pub(crate) use field_names::{field_name, needs_field_names};
pub(crate) use final_types::{FinalTypes, IMPLICIT, UnifyUnions};
pub use final_types::{is_of_doubles, mark_unions, unify_results, unify_unions};
pub use frames::{QUOTED_OFFSET, range_offsets};
pub(crate) use keys::Keyless;
pub(crate) use late_times::reject_late_times;
pub(crate) use lineage::reads_irregular_parts;
pub(crate) use lists_of_one::equality_warning;
pub(crate) use literals::{compute_exactly, element, with_element};
pub(crate) use local_times::{ZonedStrings, session_zone};
pub(crate) use long_literals::LongLiterals;
pub(crate) use natural::name_shared_items;
pub(crate) use nested_casts::{Convert, explicit_cast};
pub use numbers::{TRUE_DIVIDE, scale_interval};
pub(crate) use optimized::{correct_list, correct_optimized};
pub(crate) use optimizer::optimizer_rules;
pub(crate) use order::prefer_input_columns;
pub(crate) use overflow::{LOSSLESS, lossless};
pub(crate) use parameters::{mixed_operands, parameter_fields};
pub use patterns::regex_replacement;
pub(crate) use physical::physical_rules;
pub(crate) use planned_relations::{ChangedRelations, RelationChanges};
pub(crate) use planning_cost::check_planning_cost;
pub(crate) use portable::{portable_aggregates, portable_functions};
pub(crate) use qualifiers::{mark_outer_columns, unmarked_column};
pub use row_subqueries::{ExpandRowTests, column_subqueries, distinct_names};
pub use rows::{ExpandRowComparisons, elements as row_elements};
pub(crate) use selects::{each_own_expression, select_from};
pub use series::series_rows;
pub(crate) use set_operands::NameMatchedItems;
pub(crate) use sets::correct_set_operations;
pub(crate) use sorted_input::{has_no_keys, is_sorted, needs_order};
pub(crate) use source_text::{
    CellText, MarkTextOperands, StoredCells, use_cell_text, use_json_types, with_json_types,
};
pub(crate) use spelling::{SpelledLiterals, exact_texts};
pub(crate) use statistics::statistics;
pub(crate) use stored_values::{convert_stored, mark_inserted};
pub(crate) use subquery::has_subquery;
pub(crate) use sum::sum_placeholders;
pub(crate) use table_functions::NameTableFunctions;
pub use text_casts::remove_interval_field;
pub(crate) use text_casts::{NormalizeIntervals, normalize_times};
pub(crate) use text_parts::TextParts;
pub(crate) use time_limit::TimeLimitedOperators;
pub(crate) use unnest::only_unnests;
pub(crate) use unsigned::is_integral_quotient;
pub use using::constraint;
pub(crate) use using::merge_using_columns;
pub use whole_row::{MATCHED, add_matched_columns, table_name};
pub(crate) use wildcards::CheckReplacedNames;
pub(crate) use with::respell_references;
pub use with::{free_names, is_volatile};

/// Rewrites the syntax that the planner would misread.
///
/// # Errors
/// Fails if the statement has a clause that the planner would ignore.
pub(crate) fn before_planning(statement: &mut Statement, state: &SessionState) -> Result<()> {
    visit(statement, &mut unnest::RemoveLateral);
    try_visit(statement, &mut clauses::CheckClauses::new(state))?;
    whole_row::count_matched_rows(statement);
    visit(statement, &mut nvl::RewriteNvl2);
    visit(statement, &mut group_keys::SeparateGroupKeys);
    visit(statement, &mut calls::SeparateCalls::default());
    visit(statement, &mut lists::RewriteListComparisons);
    visit(statement, &mut lists::ArraysAsCalls);
    with::separate_names(statement);
    visit(statement, &mut sets::SeparateImplicitCasts);
    try_visit(statement, &mut with::MarkVolatileQueries::default())?;
    Ok(())
}

/// Returns the scalar functions that every session has in addition to the built-in ones, or instead of them.
pub(crate) fn scalar_functions() -> impl Iterator<Item = ScalarUDF> {
    crate::json::functions::all()
        .chain([lossless(), asof::asof_marker(), crate::to_char::function()])
        .chain([
            numbers::sign(),
            numbers::true_divide(),
            date_bin::function(),
            nvl::function(),
            arguments::named_has_all(),
        ])
        .chain(crate::search::text::functions())
        .chain(crate::parsers::functions())
}

/// Returns all analyzer rules, in order.
pub(crate) fn all() -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    vec![
        Arc::new(Rule("replace_rows", crate::temporary::plan_change)),
        // The collection of a call is planned separately, so it must not have passed the other rules.
        Arc::new(Rule("bind_collections", crate::search::text::bind_collections)),
        Arc::new(nested_casts::CastParts::Explicit),
        Arc::new(Rule("lateral_unnest", unnest::rewrite)),
        Arc::new(Rule("order_like_input", sorted_input::rewrite)),
        Arc::new(zones::CheckTruncatedStrings),
        Arc::new(Rule("values_as_union", values::rewrite)),
        Arc::new(Rule("drop_remainders", unsigned::rewrite)),
        Arc::new(ResolveGroupingFunction::new()),
        Arc::new(classes::MarkOuterReferences),
        Arc::new(Rule("equate_quotients", equal_quotients::rewrite)),
        // The next rule recomputes the schemas of all nodes.
        Arc::new(Rule("nullable_subquery", simplifier::hide_subqueries)),
        Arc::new(Rule("concatenate_as_text", as_text::rewrite)),
        // Coercion would cast a mixed column to the type of the number that it is compared with.
        Arc::new(Rule("compare_by_key", comparison::rewrite)),
        Arc::new(Rule("equate_times", equal_times::rewrite)),
        Arc::new(Rule("translate_patterns", patterns::rewrite)),
        Arc::new(Rule("guard_arguments", arguments::rewrite)),
        Arc::new(Rule("round_exactly", rounding::rewrite)),
        Arc::new(Rule("apply_time_zone", zones::rewrite)),
        Arc::new(local_times::ReadInSessionZone),
        Arc::new(Rule("order_equal_values", equal_values::before_coercion)),
        Arc::new(Rule("prepare_coercion", coercion::prepare)),
        Arc::new(casts::CheckedCoercion),
        Arc::new(Rule("keep_integers", rounding::keep_integers)),
        Arc::new(quotients::RoundQuotients),
        Arc::new(Rule("compare_equal_values", equal_values::rewrite)),
        Arc::new(nested_casts::CastParts::Implicit),
        Arc::new(casts::CorrectCasts),
        Arc::new(Rule("resolve_local_times", local_times::rewrite)),
        Arc::new(Rule("correct_late_times", late_times::rewrite)),
        Arc::new(Rule("asof_join", asof::rewrite)),
        Arc::new(Rule("check_overflow", overflow::rewrite)),
        Arc::new(Rule("keep_digits", precision::rewrite)),
        Arc::new(Rule("equate_nans", nans::rewrite)),
        Arc::new(Rule("order_floats", floats::rewrite)),
        Arc::new(Rule("clear_nulls", hidden_values::rewrite)),
        Arc::new(Rule("correct_frames", sliding::rewrite)),
        Arc::new(Rule("hide_circular_equality", equivalence::rewrite)),
        Arc::new(Rule("number_duplicates", sets::number_duplicates)),
        Arc::new(Rule("evaluate_once", crate::repeated::wrap_marked)),
        Arc::new(Rule("guard_operands", guarded::rewrite)),
        Arc::new(subquery::JoinSubqueries),
        Arc::new(Rule("compare_instants", instants::rewrite)),
        Arc::new(Rule("hide_from_simplifier", simplifier::rewrite)),
        Arc::new(Rule("encode_distinct_rows", distinct_rows::rewrite)),
        Arc::new(Rule("count_values", counted::rewrite)),
        Arc::new(Rule("separate_windows", frames::separate_windows)),
        Arc::new(Rule("bind_classes", documents::bind_classes)),
        Arc::new(keys::ForgetKeys),
    ]
}

/// A name, and a function that rewrites one node after its inputs. It must preserve the node's column names and types.
#[derive(Debug)]
struct Rule(&'static str, fn(LogicalPlan) -> Result<LogicalPlan>);

impl AnalyzerRule for Rule {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |node| check_time_limit().and_then(|()| self.1(node)).map(Transformed::yes);
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &str {
        self.0
    }
}

/// Returns the columns that the expressions of a node can use.
pub(crate) fn input_schema(node: &LogicalPlan) -> DFSchemaRef {
    match (node, &node.inputs()[..]) {
        (_, [input]) => Arc::clone(input.schema()),
        // Merging is slow, and these nodes have no expressions. Until the optimizer runs, `FROM a, b` is such a join.
        (LogicalPlan::Join(join), _) if join.on.is_empty() && join.filter.is_none() => {
            Arc::clone(&join.schema)
        }
        (LogicalPlan::Union(union), _) => Arc::clone(&union.schema),
        (_, inputs) => Arc::new(merge_schema(inputs)),
    }
}

/// Rewrites every subexpression of a node, from the leaves up, and preserves the names of the node's columns.
pub(crate) fn rewrite_expressions(
    node: LogicalPlan,
    mut rewrite: impl FnMut(Expr) -> Result<Expr>,
) -> Result<LogicalPlan> {
    rewrite_each(node, &mut rewrite)
}

/// All rules share this one copy of the traversal.
fn rewrite_each(
    node: LogicalPlan,
    rewrite: &mut dyn FnMut(Expr) -> Result<Expr>,
) -> Result<LogicalPlan> {
    let names = NamePreserver::new(&node);
    let mut rewrite = |expr: Expr| {
        let name = names.save(&expr);
        let rewritten = expr.transform_up(|expr| {
            // Finding the type of each operand of a very long expression can take minutes.
            check_time_limit()?;
            rewrite(expr).map(Transformed::yes)
        })?;
        Ok(rewritten.update_data(|expr| name.restore(expr)))
    };
    let rewritten = node.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(&mut rewrite),
        expr => rewrite(expr),
    });
    Ok(rewritten?.data)
}

/// Replaces the inputs of a node with plans that may have further columns.
fn with_inputs(node: LogicalPlan, inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    let mut inputs = inputs.into_iter();
    let node = node.map_children(|own| Ok(Transformed::yes(inputs.next().unwrap_or(own))));
    node?.data.recompute_schema()
}

fn columns(node: &LogicalPlan) -> Vec<Expr> {
    node.schema().columns().into_iter().map(Expr::Column).collect()
}

fn project(input: LogicalPlan, values: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(values, Arc::new(input)).map(LogicalPlan::Projection)
}

/// Adds a projection that converts the columns of some types, if the node has any.
fn convert_columns(
    node: LogicalPlan,
    is_converted: impl Fn(&DataType) -> bool,
    convert: fn(Expr) -> Expr,
) -> Result<LogicalPlan> {
    let schema = Arc::clone(node.schema());
    if !schema.fields().iter().any(|it| is_converted(it.data_type())) {
        return Ok(node);
    }
    let columns = schema.iter().map(|column @ (table, field)| {
        if is_converted(field.data_type()) {
            convert(column.into()).alias_qualified(table.cloned(), field.name())
        } else {
            column.into()
        }
    });
    Projection::try_new(columns.collect(), Arc::new(node)).map(LogicalPlan::Projection)
}

/// Returns the operands of a comparison, `BETWEEN` or an `IN` list. Other expressions have none.
pub fn compared_operands(expr: &mut Expr) -> Vec<&mut Expr> {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom | Lt | LtEq | Gt | GtEq,
            right,
        }) => vec![left, right],
        Expr::Between(it) => vec![&mut it.expr, &mut it.low, &mut it.high],
        Expr::InList(it) => it.list.iter_mut().chain([&mut *it.expr]).collect(),
        _ => Vec::new(),
    }
}

/// Like [`compared_operands`], but returns the elements of the one-element structs that a comparison of rows has become.
fn compared_values(expr: &mut Expr) -> Vec<&mut Expr> {
    let is_row = |it: &Expr| matches!(it, Expr::ScalarFunction(it) if it.name() == "struct" && it.args.len() == 1);
    let operands = compared_operands(expr);
    if !operands.iter().all(|it| is_row(it)) {
        return operands;
    }
    let elements = operands.into_iter().map(|row| match row {
        Expr::ScalarFunction(it) => &mut it.args[0],
        other => other,
    });
    elements.collect()
}

/// Returns the value of an expression that depends on neither a row nor the time.
fn constant(expr: &Expr) -> Option<ScalarValue> {
    let simplified = ExprSimplifier::new(SimplifyContext::default()).simplify(expr.clone());
    simplified.ok()?.as_literal().cloned()
}

/// Converts a value and the column of the subquery that it is compared with.
fn convert_with_rows(
    value: &mut Expr,
    rows: &mut Subquery,
    convert: impl Fn(Expr) -> Expr,
) -> Result<()> {
    let column = Expr::Column(rows.subquery.schema().qualified_field(0).into());
    *value = convert(std::mem::take(value));
    project_rows(rows, convert(column))
}

/// Replaces the only column of a subquery with an expression of it.
fn project_rows(rows: &mut Subquery, column: Expr) -> Result<()> {
    // Without the alias, `DataFusion` confuses a column of the subquery with an outer column of the same name.
    let converted = LogicalPlanBuilder::from(Arc::clone(&rows.subquery))
        .project([column.alias("__value")])?
        .alias("__compared")?;
    rows.subquery = Arc::new(converted.build()?);
    Ok(())
}

/// Converts the result of an aggregate function whose argument was converted.
type ResultConversion = Box<dyn FnOnce(Expr) -> Expr>;

/// Returns the name, the arguments and the filter of a call of an aggregate or window function.
fn call_parts(call: &mut Expr) -> Option<(&str, &mut [Expr], Option<&Expr>)> {
    match call {
        Expr::AggregateFunction(it) => {
            Some((it.func.name(), &mut it.params.args, it.params.filter.as_deref()))
        }
        Expr::WindowFunction(it) => {
            Some((it.fun.name(), &mut it.params.args, it.params.filter.as_deref()))
        }
        _ => None,
    }
}

/// Returns whether a call of an aggregate or window function has `DISTINCT`.
fn is_distinct(call: &Expr) -> bool {
    matches!(call, Expr::AggregateFunction(it) if it.params.distinct)
        || matches!(call, Expr::WindowFunction(it) if it.params.distinct)
}

/// Returns a call of an aggregate or window function with another function.
fn with_function(call: &Expr, function: Arc<AggregateUDF>) -> Expr {
    let mut call = call.clone();
    match &mut call {
        Expr::AggregateFunction(it) => it.func = function,
        Expr::WindowFunction(it) => it.fun = function.into(),
        _ => {}
    }
    call
}

/// Further calls that the conversion of a result needs.
struct Companions {
    /// The number of the node's own columns.
    first: usize,
    calls: Vec<Expr>,
}

impl Companions {
    /// Adds a call to the node, and returns the column of its result.
    fn add(&mut self, call: Expr) -> Expr {
        let name = format!("__companion_{}", self.first + self.calls.len());
        self.calls.push(call.alias(&name));
        Column::from_name(name).into()
    }
}

/// Lets `convert` change each call of an aggregate or window function of a node. It gets the call and its result type.
/// A projection above the node applies the conversions that it returns.
fn convert_aggregates(
    node: LogicalPlan,
    convert: impl Fn(&mut Expr, &DataType, &mut Companions) -> Result<Option<ResultConversion>>,
) -> Result<LogicalPlan> {
    let (LogicalPlan::Aggregate(Aggregate { aggr_expr: calls, .. })
    | LogicalPlan::Window(Window { window_expr: calls, .. })) = &node
    else {
        return Ok(node);
    };
    let (schema, mut calls, mut is_changed) = (Arc::clone(node.schema()), calls.clone(), false);
    let mut outputs: Vec<Expr> = schema.columns().into_iter().map(Expr::Column).collect();
    let first = outputs.len() - calls.len();
    let mut companions = Companions { first: outputs.len(), calls: Vec::new() };
    for (index, call) in (first..).zip(&mut calls) {
        let (mut converted, field) = (call.clone().unalias_nested().data, schema.field(index));
        if let Some(conversion) = convert(&mut converted, field.data_type(), &mut companions)? {
            *call = converted.alias(field.name());
            outputs[index] = conversion(Column::from_name(field.name()).into()).alias(field.name());
            is_changed = true;
        }
    }
    if !is_changed {
        return Ok(node);
    }
    calls.extend(companions.calls);
    let (calls, outputs) = merge_equal_calls(calls, outputs)?;
    let node = match node {
        LogicalPlan::Aggregate(it) => {
            LogicalPlan::Aggregate(Aggregate::try_new(it.input, it.group_expr, calls)?)
        }
        LogicalPlan::Window(it) => LogicalPlan::Window(Window::try_new(calls, it.input)?),
        node => return Ok(node),
    };
    Ok(LogicalPlan::Projection(Projection::try_new(outputs, Arc::new(node))?))
}

/// Removes each call that equals an earlier one, and makes the outputs use that. The optimizer fails on a window with two equal calls.
fn merge_equal_calls(calls: Vec<Expr>, outputs: Vec<Expr>) -> Result<(Vec<Expr>, Vec<Expr>)> {
    let (mut kept, mut columns, mut replaced) = (Vec::new(), HashMap::new(), HashMap::new());
    for call in calls {
        let column = Column::from_name(call.schema_name().to_string());
        match columns.entry(call.clone().unalias_nested().data) {
            Entry::Occupied(earlier) => drop(replaced.insert(column, Column::clone(earlier.get()))),
            Entry::Vacant(entry) => {
                entry.insert(column);
                kept.push(call);
            }
        }
    }
    let (names, replaced) = (NamePreserver::new_for_projection(), replaced.iter().collect());
    let replace = |it: Expr| Ok(names.save(&it).restore(replace_col(it, &replaced)?));
    Ok((kept, outputs.into_iter().map(replace).collect::<Result<_>>()?))
}
