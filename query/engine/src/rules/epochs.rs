//! Casts numbers to times.
//!
//! The planner reads a `BIGINT` as seconds since 1970, and Arrow reads any other number as the units of the type. A field that widens to
//! a double would then move to 1970.

use std::ops::Range;

use datafusion::arrow::array::{ArrayRef, AsArray as _, BooleanArray, StringViewArray};
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::compute::{CastOptions, cast, cast_with_options, is_not_null, nullif};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Float64Type, TimeUnit, TimestampNanosecondType,
};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, exec_err, plan_err};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable as _, LogicalPlan, Operator};

use super::classes::Scope;
use super::rewrite_expressions;
use crate::file::is_json_number;
use crate::function::conversion;
use crate::mixed::{TextClass, is_timestamp, without_exponent};

/// The seconds from 1970 to 2262, where timestamps with nanoseconds end.
const SECONDS_MAX: f64 = 9.2e9;

/// The seconds from 1970 to the year 10000.
const SECONDS_END: f64 = 253_402_300_800.0;

/// The seconds from 1970 to the years 2001 to 2096.
const RECENT_SECONDS: Range<f64> = 1e9..4e9;

/// The numbers that spell a time, such as 20260131120000.
const COMPACT_TIMES: Range<f64> = 1.97e13..2.1e13;

/// Midnight in any zone is a multiple of this.
const ZONE_STEP_SECONDS: f64 = 900.0;

const DAY_SECONDS: f64 = 86_400.0;

/// Rewrites the casts from numbers to dates and timestamps. In the analyzer, rules add such casts of their own.
pub(crate) fn convert_epochs(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|node| {
        let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        let scope = Scope::new(inputs.iter().collect());
        let rewrite = |mut expr| {
            convert(&mut expr, &scope.schema);
            convert_mixed(&mut expr, &scope);
            Ok(expr)
        };
        rewrite_expressions(node, rewrite).map(Transformed::yes)
    });
    Ok(rewritten?.data)
}

/// Returns the operand and the type of a conversion to a date or a timestamp, and whether a failure gives null.
fn time_cast(expr: &mut Expr) -> Option<(&mut Expr, DataType, bool)> {
    let found = match expr {
        Expr::Cast(it) => (&mut *it.expr, it.field.data_type().clone(), false),
        Expr::TryCast(it) => (&mut *it.expr, it.field.data_type().clone(), true),
        Expr::ScalarFunction(it) if it.name() == "to_date" && it.args.len() == 1 => {
            (&mut it.args[0], DataType::Date32, false)
        }
        _ => return None,
    };
    matches!(found.1, DataType::Timestamp(..) | DataType::Date32).then_some(found)
}

/// Rewrites one expression, if it casts a number to a time.
pub(super) fn convert(expr: &mut Expr, schema: &DFSchema) {
    if let Some((value, to, is_try)) = time_cast(expr)
        && let Ok(from) = value.get_type(schema)
        && from.is_numeric()
    {
        read_as_time(value, [from, to], is_try);
    }
}

/// Checks an integer that coercion reads as days, because it is compared with a date.
pub(super) fn convert_compared(value: &mut Expr, from: DataType) -> Result<()> {
    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right: day }) = value
        && let Expr::BinaryExpr(BinaryExpr { left: year, op: Operator::Minus, right: month }) =
            &**left
        && [year, month, day].iter().all(|it| it.as_literal().is_some())
    {
        return plan_err!(
            "a date is compared with a difference of numbers\nwrite a date in quotes, as in '2026-01-31'"
        );
    }
    read_as_time(value, [from, DataType::Date32], false);
    Ok(())
}

fn read_as_time(number: &mut Expr, [from, to]: [DataType; 2], is_try: bool) {
    let name = format!("{}number_as_{to}", if is_try { "try_" } else { "" });
    let function = conversion(&name, [from, to.clone()], move |all| times(all, &to, is_try));
    *number = function.call(vec![std::mem::take(number)]);
}

/// Makes the cast of a mixed value to a timestamp read the numbers as it did before the field was mixed. Short ones may be dates.
fn convert_mixed(expr: &mut Expr, scope: &Scope<'_>) {
    if let Some((value, to @ DataType::Timestamp(..), is_try)) = time_cast(expr)
        && scope.classes(value).own() == TextClass::Mixed
        && value.get_type(&scope.schema).is_ok_and(|it| it.is_string())
    {
        let name = format!("{}numbers_as_text_of_{to}", if is_try { "try_" } else { "" });
        let function = conversion(&name, [DataType::Utf8View, DataType::Utf8View], move |texts| {
            let is_long =
                |it: &&str| is_json_number(it) && it.parse().is_ok_and(|it: f64| it.abs() >= 1e8);
            let numbers =
                texts.as_string_view().iter().map(|it| without_exponent(it.filter(is_long)?));
            let numbers =
                cast(&numbers.collect::<StringViewArray>(), &DataType::Decimal128(38, 6))?;
            let converted = cast(&times(&numbers, &to, is_try)?, &DataType::Utf8View)?;
            Ok(zip(&is_not_null(&numbers)?, &converted, texts)?)
        });
        *value = function.call(vec![std::mem::take(value)]);
    }
}

/// Returns a warning if a plan compares a mixed column with a time, which none of its numbers matches.
pub(crate) fn mixed_time_warning(plan: &LogicalPlan) -> Result<Option<String>> {
    let mut name = None;
    plan.apply_with_subqueries(|node| {
        let scope = Scope::new(node.inputs());
        node.apply_expressions(|expr| {
            expr.apply(|it| {
                name = name
                    .take()
                    .or_else(|| Some(compared_with_time(it, &scope)?.qualified_name().1));
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(name.map(|it| {
        format!("`{it}` is mixed, and its numbers match no time; if they count from 1970, cast it to TIMESTAMP, or to TIMESTAMP(3) for milliseconds")
    }))
}

/// Returns the mixed operand of a comparison with a time.
fn compared_with_time<'e>(expr: &'e Expr, scope: &Scope<'_>) -> Option<&'e Expr> {
    let operands = match expr {
        Expr::BinaryExpr(it) if it.op.supports_propagation() => [&*it.left, &*it.right],
        Expr::Between(it) => [&*it.expr, &*it.low],
        _ => return None,
    };
    let at = operands.iter().position(|it| scope.classes(it).own() == TextClass::Mixed)?;
    let other = operands[1 - at];
    let is_time = match other.as_literal().and_then(|it| it.try_as_str()?) {
        Some(text) => is_timestamp(text.as_bytes()),
        None => {
            scope.classes(other).own() == TextClass::Times
                || other.get_type(&scope.schema).is_ok_and(|it| it.is_temporal())
        }
    };
    is_time.then_some(operands[at])
}

/// Reads numbers as units of the type. For nanoseconds, which is the default, those that can be seconds are.
fn times(numbers: &ArrayRef, to: &DataType, is_try: bool) -> Result<ArrayRef> {
    let doubles = cast(numbers, &DataType::Float64)?;
    let select = |test: &dyn Fn(f64) -> bool| {
        BooleanArray::from_unary(doubles.as_primitive::<Float64Type>(), test)
    };
    let is_default = matches!(to, DataType::Timestamp(TimeUnit::Nanosecond, _));
    let are_seconds = select(&|it| is_default && it.abs() < SECONDS_MAX);
    let mut units = nullif(numbers, &are_seconds)?;
    if is_try {
        units = nullif(&units, &select(&|it| has_other_unit(it, to)))?;
    }
    check_epoch(&units, to)?;
    let options = CastOptions { safe: is_try, ..CastOptions::default() };
    if !units.data_type().is_integer() && *to != DataType::Date32 {
        // Unlike the cast to an integer, this one rounds.
        units = cast_with_options(&units, &DataType::Decimal128(38, 0), &options)?;
    }
    let times = cast(&cast_with_options(&units, &DataType::Int64, &options)?, to)?;
    if are_seconds.true_count() == 0 {
        return Ok(times);
    }
    // A double has no more places for a recent time.
    let seconds = cast(numbers, &DataType::Decimal128(16, 6))?;
    let nanoseconds = seconds
        .as_primitive::<Decimal128Type>()
        .unary_opt::<_, TimestampNanosecondType>(|it| (it * 1000).try_into().ok());
    Ok(zip(&are_seconds, &nanoseconds.with_data_type(to.clone()), &times)?)
}

/// Fails if a number cannot be meant as a count of the units of a date or a time.
pub(crate) fn check_epoch(numbers: &ArrayRef, to: &DataType) -> Result<()> {
    let doubles = cast(numbers, &DataType::Float64)?;
    let mut doubles = doubles.as_primitive::<Float64Type>().iter();
    let Some(row) = doubles.position(|it| it.is_some_and(|it| has_other_unit(it, to))) else {
        return Ok(());
    };
    let (unit, advice) = match to {
        DataType::Date32 => {
            ("day".to_owned(), "read digits such as 20260131 as text, and seconds as a timestamp")
        }
        DataType::Timestamp(unit, _) => (
            format!("{unit:?}"),
            "use the type TIMESTAMP(0) for seconds, TIMESTAMP(3) for milliseconds, or TIMESTAMP(6) for microseconds",
        ),
        _ => ("nanosecond".to_owned(), "read it as an integer, and add it as an interval"),
    };
    let number = array_value_to_string(numbers, row)?;
    let number = number.trim_end_matches(".000000");
    exec_err!("{number} is unlikely to be a number of {}s\n{advice}", unit.to_lowercase())
}

/// Returns whether a number is a time after the year 9999, or one in 1970 although it would be a recent time in a longer unit. A
/// midnight of 1970 may be a date of birth. A stated precision shows the user's intent, so it needs more evidence.
fn has_other_unit(number: f64, to: &DataType) -> bool {
    let number = number.abs();
    let per_second = match to {
        DataType::Date32 => return number * DAY_SECONDS >= SECONDS_END,
        DataType::Time64(TimeUnit::Nanosecond) => return (1.0..DAY_SECONDS).contains(&number),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            return (1e7..365.0 * DAY_SECONDS * 1e9).contains(&number)
                && number % (ZONE_STEP_SECONDS * 1e9) > 0.0;
        }
        DataType::Timestamp(TimeUnit::Second, _) => 1.0,
        DataType::Timestamp(TimeUnit::Millisecond, _) => 1e3,
        DataType::Timestamp(TimeUnit::Microsecond, _) => 1e6,
        _ => return false,
    };
    let is_recent = |unit: f64| unit < per_second && RECENT_SECONDS.contains(&(number / unit));
    let is_doubtful = is_recent(1.0) || is_recent(1e3) || COMPACT_TIMES.contains(&number);
    // The last microsecond of 9999 is rounded to the end.
    number / per_second > SECONDS_END
        || is_doubtful && number % (ZONE_STEP_SECONDS * per_second) > 0.0
}
