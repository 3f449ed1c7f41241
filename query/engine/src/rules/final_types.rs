//! Gives every expression and every relation its final type while the statement is planned.
//!
//! `DataFusion` plans a `CASE` or a `UNION` with the type of its first branch, and a parameter without the type of its value. It
//! corrects these types in the analyzer, but the planner and the earlier analyzer rules have by then chosen casts and functions
//! for the wrong type. All other types are derived from operands, so correcting these three corrects them all.
//! The values that share a result also get their [conversions](super::operands) here, because those change its type.

mod relations;

use std::collections::HashMap;
use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{
    DataType, Field, FieldRef, Fields, TimeUnit, TimestampMicrosecondType,
};
use datafusion::arrow::temporal_conversions::MICROSECONDS_IN_DAY;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::binary::type_union_coercion;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    Case, Cast, Expr, ExprSchemable as _, LogicalPlan, cast, lit, when,
};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, Query, Value, VisitorMut};

use super::arithmetic::mark;
use super::casts::dropped_field;
use super::literals::{Exact, Size, Stage, element, exact_column, with_element};
use super::operands::align_results;
use super::text_casts::is_valid_literal;
use super::untyped::{UntypedResults, nested_null};
use super::zones::{at_time_zone, with_literal_zone};
use super::{bytes, differences, nvl, quotients, series};
use crate::function::conversion;
use crate::mixed::without_exponent;
use crate::statement::{arguments, visit};
pub(crate) use relations::UnifyUnions;
pub use relations::{mark_unions, unify_unions};

/// The operator that marks an expression for [`FinalTypes`], and the alias of a derived table for [`UnifyUnions`].
const FINAL: &str = "$final";

/// The functions whose result, or its elements, has the common type of all arguments.
pub(super) const CHOICES: [&str; 7] =
    ["coalesce", "greatest", "ifnull", "least", "make_array", "nullif", "nvl"];

const OF_DOUBLES: &str = "acos acosh asin asinh atan atan2 atanh cbrt cos cosh cot degrees exp ln log log10 log2 radians sin sinh sqrt tan tanh";

/// The name of the field of an implicit cast. Unlike an explicit one, it leaves mixed values mixed, keeps the exact value
/// of a number, and reads a local time in the session's zone.
pub(crate) const IMPLICIT: &str = "$implicit";

/// The name of the cast of a value that shares a result with text. It works like an explicit cast, but a mixed result keeps the value's type.
pub(super) const BESIDE_TEXT: &str = "$beside_text";

/// The name of such a cast if its result is mixed.
pub(super) const BESIDE_MIXED: &str = "$beside_mixed";

/// Marks and plans `CASE`, choices, parameters, sums, functions of doubles, casts to `BYTEA` and `AT TIME ZONE`.
#[derive(Clone, Debug)]
pub(crate) struct FinalTypes {
    /// The type of each parameter's value.
    parameters: Vec<DataType>,
    /// The time zone of the session. A statement with `AT TIME ZONE` always has one.
    zone: Option<Arc<str>>,
    /// The columns of doubles in choices, each with the size of its exact values if it has them everywhere.
    columns: HashMap<Column, Option<Size>>,
    untyped: UntypedResults,
}

impl FinalTypes {
    /// Marks a statement, and returns the planner for it. The plan must then be passed to [`unify_unions`].
    pub(crate) fn mark(
        statement: &mut Statement,
        parameters: &[ScalarValue],
        zone: Option<&str>,
    ) -> Self {
        let parameters = parameters.iter().map(ScalarValue::data_type).collect();
        let mut planner = Self {
            parameters,
            zone: zone.map(Arc::from),
            columns: HashMap::new(),
            untyped: UntypedResults::default(),
        };
        visit(statement, &mut planner);
        relations::unmark_result(statement);
        planner
    }

    /// Finds the columns of subqueries that have exact values and occur in a choice, and the untyped alternatives. A planner sees
    /// only their types, so the statement must be planned again if this returns `true`.
    pub(crate) fn find_special_operands(&mut self, plan: &LogicalPlan) -> Result<bool> {
        plan.apply_with_subqueries(|node| {
            let inputs = node.inputs();
            let mut find = |expr: &Expr| {
                let is_choice = matches!(expr, Expr::Case(_))
                    || matches!(expr, Expr::ScalarFunction(it) if CHOICES.contains(&it.name()));
                for column in is_choice.then(|| expr.column_refs()).into_iter().flatten() {
                    let size = Stage::Planned.column_size(&inputs, column);
                    let known = self.columns.entry(column.clone()).or_insert(size);
                    *known = known.zip(size).map(|(a, b)| a.max(b));
                }
                Ok(if is_choice { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
            };
            node.apply_expressions(|it| it.apply(&mut find))
        })?;
        Ok(self.untyped.find(plan)? || self.columns.values().any(Option::is_some))
    }

    /// Marks the exact columns in the results of a choice, unless all of these have one type.
    fn mark_exact_columns(&self, results: Vec<&mut Expr>, schema: &DFSchema) -> Result<()> {
        let types = || results.iter().map(|it| it.get_type(schema).ok());
        if self.columns.is_empty() || types().zip(types().skip(1)).all(|(a, b)| a == b) {
            return Ok(());
        }
        let exact = |it: &Expr| {
            let size = (*self.columns.get(it.try_as_col()?)?)?;
            let is_double = it.get_type(schema).ok()? == DataType::Float64;
            is_double.then(|| exact_column(it.clone(), size))?
        };
        for result in results {
            let marked = std::mem::take(result)
                .transform_up(|it| Ok(Transformed::yes(exact(&it).unwrap_or(it))));
            *result = marked?.data;
        }
        Ok(())
    }

    /// The elements of a list parameter can have several types, so a list has none.
    fn parameter_type(&self, name: &str) -> Option<&DataType> {
        let index = name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
        self.parameters.get(index).filter(|it| !it.is_null() && !it.is_nested())
    }
}

impl VisitorMut for FinalTypes {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        relations::mark_values(query);
        mark_unions(query);
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::AtTimeZone { timestamp, time_zone } = expr {
            with_literal_zone(timestamp, time_zone);
            // The planner accepts a marked operand here only in parentheses.
            **timestamp = ast::Expr::Nested(timestamp.clone());
        }
        let is_provisional = match &*expr {
            ast::Expr::Value(it) => {
                matches!(&it.value, Value::Placeholder(name) if self.parameter_type(name).is_some())
            }
            ast::Expr::Function(it) => {
                let name = it.name.to_string().to_lowercase();
                CHOICES.contains(&&*name)
                    || series::NAMES.contains(&&*name)
                    || is_of_doubles(&name)
                    || matches!(&*name, "sum" | "avg" | "mean")
                    || name == "date_bin" && arguments(it).is_some_and(|it| it.len() == 3)
                    || name.starts_with("array_")
                    || name.starts_with("list_")
            }
            ast::Expr::BinaryOp { op, .. } => *op == BinaryOperator::StringConcat,
            ast::Expr::Cast { data_type, .. } => *data_type == ast::DataType::Bytea,
            ast::Expr::TypedString(it) => it.data_type == ast::DataType::Bytea,
            other => matches!(
                other,
                ast::Expr::AtTimeZone { .. } | ast::Expr::Case { .. } | ast::Expr::Array(_)
            ),
        };
        if is_provisional {
            mark(expr, FINAL);
        }
        Continue(())
    }
}

impl ExprPlanner for FinalTypes {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == FINAL) {
            return Ok(PlannerResult::Original(expr));
        }
        // A function that is called by one of its other names has an alias.
        let planned = match &mut expr.left {
            Expr::Alias(it) => &mut *it.expr,
            other => other,
        };
        match planned {
            Expr::Case(case) => {
                read_boolean_conditions(case, schema);
                self.untyped.convert(case_results(case), schema);
                read_literals(case_results(case), schema);
                let results = case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr);
                check_dates(&results.flat_map(|it| it.get_type(schema)).collect::<Vec<_>>())?;
                self.mark_exact_columns(case_results(case), schema)?;
                unify_results(case, schema);
            }
            Expr::ScalarFunction(call) if let Some(case) = nullif_of_times(call, schema) => {
                *planned = case;
            }
            Expr::ScalarFunction(call) if CHOICES.contains(&call.name()) => {
                bytes::decode_literals(&mut call.args.iter_mut().collect::<Vec<_>>(), schema);
                self.untyped.convert(call.args.iter_mut().collect(), schema);
                nvl::read_literal(call, schema);
                if call.name() == "coalesce" {
                    read_literals(call.args.iter_mut().collect(), schema);
                }
                self.mark_exact_columns(call.args.iter_mut().collect(), schema)?;
                read_text(call, schema);
                // `nullif` compares its arguments, and returns only the first.
                if call.name() != "nullif" {
                    unify_times(&mut call.args, schema)?;
                }
                align_results(call.args.iter_mut().collect(), schema);
            }
            Expr::ScalarFunction(call) if series::NAMES.contains(&call.name()) => {
                series::unify_bounds(&mut call.args, schema, self.zone.clone(), true);
            }
            Expr::ScalarFunction(call) if is_of_doubles(call.name()) => {
                call.args.iter_mut().for_each(|it| widen_real(it, schema));
            }
            Expr::ScalarFunction(call) if call.name() == "date_bin" => read_as_origin(call, schema),
            Expr::ScalarFunction(call) => {
                let operands = list_operands(call);
                align_results(operands.iter_mut().collect(), schema);
                unify_decimals(operands, schema);
            }
            Expr::Cast(it) if let DataType::Timestamp(_, Some(name)) = it.field.data_type() => {
                expr.left = at_time_zone((*it.expr).clone(), name, self.zone.clone(), schema)?;
            }
            Expr::Cast(it) if it.field.data_type().is_binary() => {
                bytes::decode(&mut it.expr, false, schema)?;
            }
            Expr::TryCast(it) => bytes::decode(&mut it.expr, true, schema)?,
            Expr::AggregateFunction(_) | Expr::WindowFunction(_) => {
                quotients::plan_average(planned, schema);
                if let Some(total) = differences::total(planned, schema) {
                    expr.left = total;
                }
            }
            Expr::Placeholder(it) => {
                it.field =
                    self.parameter_type(&it.id).map(|it| Field::new("", it.clone(), true).into());
            }
            _ => {}
        }
        Ok(PlannerResult::Planned(expr.left))
    }
}

fn case_results(case: &mut Case) -> Vec<&mut Expr> {
    let results = case.when_then_expr.iter_mut().map(|it| &mut *it.1);
    results.chain(case.else_expr.as_deref_mut()).collect()
}

/// Returns whether a function computes a double, also from a `REAL`.
#[must_use]
pub fn is_of_doubles(function: &str) -> bool {
    OF_DOUBLES.split(' ').any(|it| it == function)
}

fn widen_real(value: &mut Expr, schema: &DFSchema) {
    if matches!(value.get_type(schema), Ok(DataType::Float32)) {
        *value = cast(std::mem::take(value), DataType::Float64);
    }
}

/// Reads the string literals among the results of a choice as numbers or booleans, if the other results have such a type, and all literals fit it.
fn read_literals(results: Vec<&mut Expr>, schema: &DFSchema) {
    let (texts, others): (Vec<_>, Vec<_>) = results
        .into_iter()
        .partition(|it| it.as_literal().is_some_and(|it| it.data_type().is_string()));
    if texts.is_empty() {
        return;
    }
    let Ok(types) = others.iter().map(|it| it.get_type(schema)).collect::<Result<Vec<_>>>() else {
        return;
    };
    let own = common_type(types.iter()).filter(|it| it.is_numeric() || *it == DataType::Boolean);
    let wider = own.as_ref().filter(|it| it.is_integer()).map(|_| DataType::Int64);
    if let Some(to) =
        own.into_iter().chain(wider).find(|to| texts.iter().all(|it| is_valid_literal(it, to)))
    {
        for text in texts {
            let digits = text.as_literal().and_then(|it| without_exponent(it.try_as_str()??));
            let digits = digits.map(|it| it.trim_end_matches('0').trim_end_matches('.').to_owned());
            *text = match (&to, digits) {
                (_, Some(digits))
                    if to.is_decimal()
                        && let Some(it) = Exact::literal(digits.clone()) =>
                {
                    it.value
                }
                // Like a literal without quotes, it must not round the integers beside it.
                (DataType::Float64, Some(digits)) if let Ok(it) = digits.parse::<f64>() => lit(it),
                _ => implicit(text.clone(), to.clone()),
            };
        }
    }
}

/// Reads the strings of `CASE flag WHEN 'true'` as booleans.
fn read_boolean_conditions(case: &mut Case, schema: &DFSchema) {
    if let Some(flag) = &mut case.expr
        && matches!(flag.get_type(schema), Ok(DataType::Boolean))
    {
        let conditions = case.when_then_expr.iter_mut().map(|it| &mut *it.0);
        read_literals(conditions.chain([&mut **flag]).collect(), schema);
    }
}

/// Expresses `nullif` of two kinds of times with `CASE`. Its result has the type of the first, which coercion would change.
fn nullif_of_times(call: &ScalarFunction, schema: &DFSchema) -> Option<Expr> {
    let ("nullif", [value, other]) = (call.name(), &call.args[..]) else { return None };
    match [value, other].map(|it| it.get_type(schema).ok()) {
        [Some(DataType::Date32), Some(DataType::Timestamp(..))]
        | [Some(DataType::Timestamp(_, None)), Some(DataType::Timestamp(_, Some(_)))] => {
            when(value.clone().eq(other.clone()).is_not_true(), value.clone()).end().ok()
        }
        _ => None,
    }
}

/// Makes the local time of `date_bin` an instant, if its origin is one.
fn read_as_origin(call: &mut ScalarFunction, schema: &DFSchema) {
    if let [_, time, origin] = &mut call.args[..]
        && let Ok(to @ DataType::Timestamp(_, Some(_))) = origin.get_type(schema)
        && let Ok(DataType::Timestamp(_, None) | DataType::Date32) = time.get_type(schema)
    {
        *time = implicit(std::mem::take(time), to);
    }
}

/// Returns the arguments of a list function that must have one type of elements.
pub(super) fn list_operands(call: &mut ScalarFunction) -> &mut [Expr] {
    let count = match call.name().strip_prefix("array_") {
        Some("concat") => usize::MAX,
        Some("replace" | "replace_all" | "replace_n") => 3,
        Some(
            "append" | "except" | "has" | "has_all" | "has_any" | "intersect" | "position"
            | "positions" | "prepend" | "remove" | "remove_all" | "remove_n" | "union",
        ) => 2,
        _ => 0,
    };
    let count = count.min(call.args.len());
    &mut call.args[..count]
}

/// Casts decimals and integers, and lists of them, to one type of elements. The list functions do not coerce all of them.
pub(super) fn unify_decimals(values: &mut [Expr], schema: &DFSchema) {
    let types = values.iter().map(|it| it.get_type(schema));
    let Ok(types) = types.collect::<Result<Vec<_>>>() else { return };
    if types.iter().all(|it| Size::of_type(it).is_some())
        && let Some(common) = common_type(types.iter().map(element)).filter(DataType::is_decimal)
    {
        for (value, own) in values.iter_mut().zip(&types).filter(|it| *element(it.1) != common) {
            *value = cast(std::mem::take(value), with_element(own, &common));
        }
    }
}

/// Casts the results of a `CASE` to their common type. If they have none, the analyzer reports that.
pub fn unify_results(case: &mut Case, schema: &DFSchema) {
    let results = case.when_then_expr.iter_mut().map(|it| &mut *it.1);
    let numbers = results.chain(case.else_expr.as_deref_mut());
    let numbers = numbers.filter(|it| !it.get_type(schema).is_ok_and(|it| it.is_temporal()));
    align_results(numbers.collect(), schema);
    let results = case.when_then_expr.iter_mut().map(|it| &mut it.1);
    let results = case.else_expr.iter_mut().chain(results).map(|it| Ok((it.get_type(schema)?, it)));
    let Ok(results) = results.collect::<Result<Vec<_>>>() else { return };
    // A mixed value can be a boolean, but `DataFusion` finds no common type for booleans and text.
    let may_be_mixed = results.iter().any(|(own, it)| own.is_string() && it.as_literal().is_none());
    let types = results.iter().map(|it| &it.0);
    let Some(common) = common_type(types.filter(|it| !may_be_mixed || **it != DataType::Boolean))
    else {
        return;
    };
    for (own, result) in results.into_iter().filter(|it| needs_cast(&it.0, &common)) {
        **result = implicit_cast(std::mem::take(&mut **result), &own, &common);
    }
}

/// Gives text the type of a time or a boolean among the other arguments, if the call has no type otherwise.
fn read_text(call: &mut ScalarFunction, schema: &DFSchema) {
    let mut types = call.args.iter().flat_map(|it| it.get_type(schema));
    if let Some(to) = types.find(|it| it.is_temporal() || *it == DataType::Boolean)
        && Expr::ScalarFunction(call.clone()).get_type(schema).is_err()
    {
        for text in &mut call.args {
            let Some(own) = text.get_type(schema).ok().filter(DataType::is_string) else {
                continue;
            };
            if text.as_literal().is_some() || to == DataType::Boolean {
                *text = implicit(std::mem::take(text), to.clone());
            } else if matches!(to, DataType::Date32 | DataType::Timestamp(..)) {
                *text = implicit_cast(std::mem::take(text), &own, &to);
            }
        }
    }
}

/// Casts the arguments of a call to their common type, if that is a timestamp with a zone.
fn unify_times(arguments: &mut [Expr], schema: &DFSchema) -> Result<()> {
    let types = arguments.iter().map(|it| it.get_type(schema));
    let Ok(types) = types.collect::<Result<Vec<_>>>() else { return Ok(()) };
    check_dates(&types)?;
    if let Some(common @ DataType::Timestamp(_, Some(_))) = common_type(types.iter()) {
        for (value, own) in arguments.iter_mut().zip(&types).filter(|it| needs_cast(it.1, &common))
        {
            *value = implicit_cast(std::mem::take(value), own, &common);
        }
    }
    Ok(())
}

/// Rejects an integer that shares a result with a date. `DataFusion` would read it as days since 1970.
pub(super) fn check_dates(types: &[DataType]) -> Result<()> {
    let is_date = |it: &DataType| matches!(it, DataType::Date32 | DataType::Date64);
    if types.iter().any(is_date) && types.iter().any(DataType::is_integer) {
        return plan_err!(
            "an integer and a date have no common type\ncast one of them to the type of the other"
        );
    }
    Ok(())
}

/// A value without a type may be a parameter, whose type the planner has yet to infer.
fn needs_cast(from: &DataType, to: &DataType) -> bool {
    from != to && !from.is_null()
}

fn implicit_cast(value: Expr, from: &DataType, to: &DataType) -> Expr {
    if from.is_string() && *to == DataType::Date32 {
        // A literal may lose its time of day, as in PostgreSQL and DuckDB.
        return match value.as_literal() {
            Some(_) => implicit(value, to.clone()),
            None => whole_days(value),
        };
    }
    if from.is_string() && to.is_nested() && value.as_literal().is_none() {
        return nested_null(value, to.clone());
    }
    if (from.is_string() || from.is_nested()) && value.as_literal().is_none()
        || from.is_numeric() && element(to).is_floating()
        || matches!(to, DataType::Timestamp(_, Some(_)))
    {
        return implicit(value, to.clone());
    }
    if to.is_string() {
        return beside_text(value, to.clone());
    }
    cast(value, to.clone())
}

/// Returns a cast that is marked as [`BESIDE_TEXT`].
pub(super) fn beside_text(value: Expr, to: DataType) -> Expr {
    Expr::Cast(Cast::new_from_field(Box::new(value), Field::new(BESIDE_TEXT, to, true).into()))
}

/// Converts text or timestamps to dates, and fails if that would drop a time of day.
pub(super) fn whole_days(text: Expr) -> Expr {
    const MICROSECONDS: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);
    let convert = conversion("whole_days", [MICROSECONDS, DataType::Date32], |times| {
        let mut all = times.as_primitive::<TimestampMicrosecondType>().iter().flatten();
        if all.any(|it| it % MICROSECONDS_IN_DAY != 0) {
            return exec_err!(
                "a value with a time of day is combined with a date\ncast the value to DATE, or the date to TIMESTAMP"
            );
        }
        Ok(compute::cast(times, &DataType::Date32)?)
    });
    convert.call(vec![implicit(text, MICROSECONDS)])
}

/// Returns a cast that is marked as [`IMPLICIT`].
pub(super) fn implicit(value: Expr, to: DataType) -> Expr {
    Expr::Cast(Cast::new_from_field(Box::new(value), Field::new(IMPLICIT, to, true).into()))
}

/// Returns the common type of values. Their order matters only for the zone, which is that of the first timestamp with one.
fn common_type<'a>(types: impl Iterator<Item = &'a DataType>) -> Option<DataType> {
    let mut types: Vec<_> = types.collect();
    // The type that determines the kind of the result comes first.
    types.sort_by_key(|it| match it {
        DataType::Timestamp(_, Some(_)) => 0,
        _ if it.is_temporal() => 1,
        _ if it.is_string() => 2,
        _ if it.is_decimal() => 3,
        _ => 4,
    });
    let (first, rest) = types.split_first()?;
    rest.iter().try_fold(DataType::clone(first), |common, it| match (&common, it) {
        // `DataFusion` would drop the zone.
        (DataType::Timestamp(_, Some(_)), DataType::Date32 | DataType::Date64) => Some(common),
        _ => merged_structs(&common, it).or_else(|| type_union_coercion(&common, it)),
    })
}

/// Returns a type with the fields of two structs, or of two lists of them, if their names differ at any depth. `DataFusion` would
/// keep the names of the first, and drop the other values.
fn merged_structs(first: &DataType, second: &DataType) -> Option<DataType> {
    dropped_field(first, second).or(dropped_field(second, first))?;
    let merge = |own: &FieldRef, other: Option<&FieldRef>| {
        let types = [Some(own), other].into_iter().flatten().map(|it| it.data_type());
        Some(Arc::new(Field::new(own.name(), common_type(types)?, true)))
    };
    // The fields of rows and of internal types are positions.
    let is_named =
        |all: &Fields| all.iter().all(|it| it.name() != "c0" && !it.name().starts_with('$'));
    match (first, second) {
        (DataType::List(own), DataType::List(other)) => merge(own, Some(other)).map(DataType::List),
        (DataType::Struct(own), DataType::Struct(other)) if is_named(own) && is_named(other) => {
            let added = other.iter().filter(|it| own.find(it.name()).is_none());
            let own = own.iter().map(|it| merge(it, other.find(it.name()).map(|it| it.1)));
            own.chain(added.map(|it| merge(it, None))).collect::<Option<_>>().map(DataType::Struct)
        }
        _ => None,
    }
}
