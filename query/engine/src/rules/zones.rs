//! Corrects the conversions in which `DataFusion` ignores or misapplies the time zone.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result, exec_datafusion_err, plan_err};
use datafusion::functions::datetime::to_local_time;
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::{
    Cast, Expr, ExprSchemable as _, LogicalPlan, ScalarUDF, Signature, TryCast, Volatility, cast,
    lit,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::sql::sqlparser::ast;

use super::local_times::{ZONED, is_utc, map_times};
use super::{input_schema, rewrite_expressions};
use crate::function::{Function, invoke, scalar_function};
use crate::mixed::parse_timestamp;
use crate::statement::case_when;
use crate::time_text::{instant, with_offset};

/// The name of the function that checks that strings have an offset.
const WITH_OFFSET: &str = "with_offset";

/// Requires an offset in the strings of `date_trunc` and `date_bin`, if `AT TIME ZONE` converts the result as an instant.
///
/// The rule follows columns from that conversion down to their definitions. It identifies them by name, so it may check too many.
#[derive(Debug)]
pub(super) struct CheckTruncatedStrings;

impl AnalyzerRule for CheckTruncatedStrings {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let mut converted = HashSet::new();
        let checked = plan.transform_down_with_subqueries(|node| {
            node.map_expressions(|expr| {
                if !converted.is_empty() && converted.contains(&expr.qualified_name().1) {
                    return require_offsets(expr, &mut converted);
                }
                expr.transform_down(|expr| match &expr {
                    Expr::ScalarFunction(call)
                        if call.name() == "timezone"
                            && Function::result_of(call).is_some_and(|it| {
                                matches!(it.data_type(), DataType::Timestamp(_, None))
                            }) =>
                    {
                        require_offsets(expr, &mut converted)
                    }
                    _ => Ok(Transformed::no(expr)),
                })
            })
        });
        Ok(checked?.data)
    }

    fn name(&self) -> &'static str {
        "check_truncated_strings"
    }
}

/// Checks the truncated strings in an expression, and adds the names of its columns to `converted`.
fn require_offsets(expr: Expr, converted: &mut HashSet<String>) -> Result<Transformed<Expr>> {
    converted.extend(expr.column_refs().into_iter().map(|it| it.name.clone()));
    expr.transform_up(|mut expr| {
        if let Expr::Cast(Cast { expr: text, field }) = &mut expr
            && field.name() == ZONED
        {
            **text = checked_text(std::mem::take(&mut **text), WITH_OFFSET);
        }
        Ok(Transformed::yes(expr))
    })
}

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let zone = |it: &Expr| match it.get_type(&schema) {
        Ok(DataType::Timestamp(_, zone)) => zone.filter(|it| !is_utc(it)),
        _ => None,
    };
    rewrite_expressions(node, |mut expr| {
        // `to_timestamp` would count the seconds from a local midnight.
        if let Expr::ScalarFunction(call) = &expr
            && let ("to_timestamp", [seconds]) = (call.name(), &call.args[..])
            && seconds.get_type(&schema).is_ok_and(|it| it.is_integer())
            && let zone @ Some(_) = zone(&expr)
        {
            let instant = cast(seconds.clone(), DataType::Timestamp(TimeUnit::Second, zone));
            return Ok(cast(instant, expr.get_type(&schema)?));
        }
        // A double does not hold the nanoseconds of a recent time.
        if let Expr::ScalarFunction(call) = &expr
            && let ("to_timestamp", [seconds]) = (call.name(), &call.args[..])
            && matches!(seconds.get_type(&schema), Ok(DataType::Float64))
            && let Ok(DataType::Timestamp(unit, zone)) = expr.get_type(&schema)
        {
            let ticks = cast(round(vec![seconds.clone() * lit(1e6)]), DataType::Int64);
            let instant = cast(ticks, DataType::Timestamp(TimeUnit::Microsecond, zone.clone()));
            return Ok(cast(instant, DataType::Timestamp(unit, zone)));
        }
        if let Expr::ScalarFunction(call) = &expr
            && call.name().starts_with("to_timestamp")
            && call
                .args
                .first()
                .is_some_and(|it| it.get_type(&schema).is_ok_and(|it| it.is_string()))
            && let Ok(result @ DataType::Timestamp(_, Some(_))) = expr.get_type(&schema)
        {
            // Unlike the function, a cast accepts a local time that the zone skips or repeats.
            if let [text] = &call.args[..]
                && zone(&expr).is_some()
            {
                return Ok(cast(text.clone(), result));
            }
            return Ok(with_zone(Arc::clone(&call.func), result).call(call.args.clone()));
        }
        if let Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field }) = &mut expr
            && matches!(field.data_type(), DataType::Timestamp(_, None))
            && zone(value).is_some()
        {
            **value = to_local_time().call(vec![std::mem::take(&mut **value)]);
        }
        Ok(expr)
    })
}

/// Simplifies the zone of `AT TIME ZONE` if it was a parameter, because the planner accepts only a string literal.
pub(super) fn with_literal_zone(time: &mut ast::Expr, zone: &mut ast::Expr) {
    use ast::DataType::{Text, Varchar};
    while let ast::Expr::Nested(inner)
    | ast::Expr::Cast { expr: inner, data_type: Text | Varchar(None), .. } = zone
    {
        *zone = (**inner).clone();
    }
    if matches!(zone, ast::Expr::Value(it) if it.value == ast::Value::Null) {
        let condition = ast::Expr::value(ast::Value::Boolean(false));
        *time = case_when(condition, time.clone(), None);
        *zone = ast::Expr::value(ast::Value::SingleQuotedString("UTC".to_owned()));
    }
}

/// Plans `value AT TIME ZONE name`. A local time becomes an instant in the zone `session`, and any other value a local time.
pub(super) fn at_time_zone(
    mut value: Expr,
    name: &str,
    session: Option<Arc<str>>,
    schema: &DFSchema,
) -> Result<Expr> {
    let name = if name.eq_ignore_ascii_case("utc") { "UTC" } else { name };
    let Ok(zone) = name.parse::<Tz>() else {
        return plan_err!("unknown time zone `{name}`\nuse a name such as 'Europe/Berlin'");
    };
    if name.starts_with(['+', '-']) && name.contains(|it| ('1'..='9').contains(&it)) {
        return plan_err!(
            "the sign of `{name}` is ambiguous, because PostgreSQL reverses it in AT TIME ZONE\nuse a name such as 'Europe/Berlin'"
        );
    }
    value = read_in_first_zone(&value, name).unwrap_or(value);
    let own = value.get_type(schema)?;
    if own.is_string() && value.as_literal().is_none() {
        value = checked_text(value, WITH_OFFSET);
    }
    let is_local = matches!(own, DataType::Timestamp(_, None) | DataType::Date32);
    let unit = if let DataType::Timestamp(TimeUnit::Nanosecond, _)
    | DataType::Utf8
    | DataType::Utf8View = own
    {
        TimeUnit::Nanosecond
    } else {
        TimeUnit::Microsecond
    };
    let (local, zoned) = (DataType::Timestamp(unit, None), DataType::Timestamp(unit, session));
    let (from, to) = if is_local { (local, zoned) } else { (zoned, local) };
    let signature = Signature::exact(vec![DataType::Utf8, from.clone()], Volatility::Immutable);
    let function = scalar_function("timezone", signature, Some(to.clone()), move |arguments| {
        map_times(&arguments[1], &to, |_, time| {
            if is_local {
                instant(time.naive_utc(), zone)
            } else {
                Some(with_offset(time, zone).naive_local().and_utc())
            }
        })
    });
    Ok(function.call(vec![lit(name), cast(value, from)]))
}

/// Returns the instants of `text AT TIME ZONE first`, which a conversion to another zone follows. The strings are local times of
/// `first`.
fn read_in_first_zone(value: &Expr, second: &str) -> Option<Expr> {
    let Expr::ScalarFunction(call) = value else { return None };
    let ("timezone", [first, Expr::Cast(read)]) = (call.name(), &call.args[..]) else {
        return None;
    };
    let Expr::ScalarFunction(check) = &*read.expr else { return None };
    let text = check.args.first().filter(|_| check.name() == WITH_OFFSET)?.clone();
    let first = first.as_literal()?.try_as_str()?.filter(|it| *it != second)?;
    let text = checked_text(text, "without_offset");
    Some(cast(text, DataType::Timestamp(TimeUnit::Nanosecond, Some(first.into()))))
}

/// Rejects the strings that would need the opposite conversion, whose result has another type.
fn checked_text(text: Expr, name: &'static str) -> Expr {
    let check = Function::new(name, Field::new("", DataType::Utf8View, true), move |call| {
        let texts = call.args[0].to_array(call.number_rows)?;
        let [utc, other]: [Tz; 2] = ["+00:00".parse()?, "+01:00".parse()?];
        let has_offset =
            |it: &str| it.ends_with('Z') || parse_timestamp(it, utc) == parse_timestamp(it, other);
        let mut all = texts.as_string_view().iter().flatten();
        if let Some(text) = all.find(|it| has_offset(it) != (name == WITH_OFFSET)) {
            return Err(exec_datafusion_err!(
                "AT TIME ZONE is ambiguous for the text '{text}'\n\
                 cast it to TIMESTAMP if it is a local time of that zone, or else to TIMESTAMPTZ"
            )
            .into());
        }
        Ok(texts)
    });
    ScalarUDF::from(check.hidden()).call(vec![cast(text, DataType::Utf8View)])
}

/// Wraps a function such as `to_timestamp`, whose result for a column of text lacks the time zone of its type.
fn with_zone(function: Arc<ScalarUDF>, result: DataType) -> ScalarUDF {
    let (name, signature) = (format!("zoned_{}", function.name()), function.signature().clone());
    scalar_function(&name, signature, Some(result.clone()), move |arguments| {
        let times = invoke(&function, arguments, result.clone())?;
        Ok(compute::cast(&compute::cast(&times, &DataType::Int64)?, &result)?)
    })
}
