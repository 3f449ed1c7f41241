//! Rewrites the text of times, intervals and numbers to the forms that Arrow's casts read correctly.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use chrono::FixedOffset;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{ArrayRef, AsArray as _, StringViewArray};
use datafusion::arrow::compute;
use datafusion::arrow::compute::kernels::cast_utils::{
    parse_interval_month_day_nano, string_to_datetime,
};
use datafusion::arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Expr, ExprSchemable as _, cast};
use datafusion::sql::sqlparser::ast::{self, VisitorMut};

use super::constant;
use crate::function::conversion;
use crate::interval::{format_interval, parse_interval, parse_interval_to};
use crate::mixed::{parse_timestamp, without_exponent};
use crate::time_text::{has_transitions, is_late, starts_with_date, to_rfc_3339, with_offset};

/// The names of the functions that normalize text before a cast.
const TIME: &str = "normalize_time";
const NUMBER: &str = "normalize_number";
const CLOCK: &str = "normalize_clock";
const INTERVAL: &str = "normalize_interval";

/// Returns the text that Arrow can parse, or `None` to keep the text.
type Normalizer = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Normalizes the operand of a cast, if it is text.
pub(super) fn normalize_text(
    value: &mut Expr,
    to: &DataType,
    schema: &DFSchema,
    session_zone: Option<&str>,
) -> Result<()> {
    let (name, normalize): (String, Normalizer) = match to {
        DataType::Timestamp(_, Some(name)) if has_transitions(name) => {
            let zone = name.parse()?;
            (format!("normalize_time_in_{name}"), Box::new(move |it| local_time(it, zone)))
        }
        DataType::Timestamp(_, None) | DataType::Date32 if let Some(name) = session_zone => {
            let zone = name.parse()?;
            (format!("wall_clock_in_{name}"), Box::new(move |it| wall_clock(it, zone)))
        }
        DataType::Timestamp(..) | DataType::Date32 => (TIME.into(), Box::new(time)),
        DataType::Decimal128(..) | DataType::Decimal256(..) => (NUMBER.into(), Box::new(number)),
        DataType::Interval(_) => (INTERVAL.into(), Box::new(interval_with_units)),
        DataType::Time32(_) | DataType::Time64(_) if let Some(name) = session_zone => {
            let zone = name.parse()?;
            (
                format!("clock_in_{name}"),
                Box::new(move |it| clock(&wall_clock(it, zone).unwrap_or_else(|| it.to_owned()))),
            )
        }
        DataType::Time32(_) | DataType::Time64(_) => (CLOCK.into(), Box::new(clock)),
        _ => return Ok(()),
    };
    if value.get_type(schema).is_ok_and(|it| it.is_string())
        && value
            .as_literal()
            .is_none_or(|it| it.try_as_str().flatten().and_then(&normalize).is_some())
    {
        *value = normalized(&name, normalize, std::mem::take(value));
    }
    Ok(())
}

/// Returns whether an expression is a string literal that can be cast to a type.
pub(super) fn is_valid_literal(text: &Expr, to: &DataType) -> bool {
    text.as_literal().is_some_and(|it| it.data_type().is_string()) && {
        let mut text = text.clone();
        normalize_text(&mut text, to, &DFSchema::empty(), None).is_ok()
            && constant(&cast(text, to.clone())).is_some()
    }
}

/// Normalizes the default of `lag` or `lead`, which the function casts by itself.
pub(super) fn normalize_default(
    call: &mut WindowFunction,
    schema: &DFSchema,
    session_zone: Option<&str>,
) -> Result<()> {
    if let ("lag" | "lead", [value, _, default]) = (call.fun.name(), &mut call.params.args[..])
        && let Some(to) = value.get_type(schema).ok().filter(is_read_from_digits)
    {
        normalize_text(default, &to, schema, session_zone)?;
    }
    Ok(())
}

/// Returns whether Arrow would read a plain number as a value of this type, with the wrong unit.
fn is_read_from_digits(to: &DataType) -> bool {
    matches!(to, DataType::Interval(_) | DataType::Time32(_) | DataType::Time64(_))
}

/// Returns a call of each normalization that does not depend on a time zone.
pub(super) fn normalizations() -> [Expr; 4] {
    let all: [(_, Normalizer); 4] = [
        (CLOCK, Box::new(clock)),
        (TIME, Box::new(time)),
        (NUMBER, Box::new(number)),
        (INTERVAL, Box::new(interval_with_units)),
    ];
    all.map(|(name, normalize)| normalized(name, normalize, Expr::default()))
}

fn normalized(name: &str, normalize: Normalizer, text: Expr) -> Expr {
    let types = [DataType::Utf8View, DataType::Utf8View];
    conversion(name, types, move |all| Ok(normalize_all(all, &normalize)))
        .call(vec![cast(text, DataType::Utf8View)])
}

/// Normalizes values that become timestamps outside a plan, if they are text.
pub(crate) fn normalize_times(values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    if !values.data_type().is_string() {
        return Ok(Arc::clone(values));
    }
    Ok(normalize_all(&compute::cast(values, &DataType::Utf8View)?, &time))
}

fn normalize_all(all: &ArrayRef, normalize: &dyn Fn(&str) -> Option<String>) -> ArrayRef {
    let texts = all.as_string_view();
    if texts.iter().flatten().all(|it| normalize(it).is_none()) {
        return Arc::clone(all);
    }
    let texts = texts.iter().map(|it| it.map(|it| normalize(it).map_or(it.into(), Cow::from)));
    Arc::new(texts.collect::<StringViewArray>())
}

fn time(text: &str) -> Option<String> {
    // The text may end with the name of a zone, whose offset Arrow does not know after 2099.
    if text >= "21"
        && text.ends_with(|it: char| it.is_ascii_alphabetic() && it != 'Z')
        && let Some(time) = parse_timestamp(text, "+00:00".parse().ok()?)
    {
        return Some(time.to_rfc3339());
    }
    let has_seconds = |time: &[u8]| {
        matches!(time, [_, b'0'..=b'2', _, b':', _, _, b':', _, _, ..]) && time[1..3] != *b"24"
    };
    let is_complete = starts_with_date(text.as_bytes())
        && (text.len() == 10 || has_seconds(&text.as_bytes()[10..]))
        && text.as_bytes().get(19) != Some(&b',')
        // The name of a zone may follow an offset.
&& !text.ends_with(']')
&& (text.len() < 29 || text.matches(' ').count() < 3);
    if is_complete { None } else { to_rfc_3339(text) }
}

/// Also adds an offset to a local time that the zone skips or repeats, or that is after 2099.
fn local_time(text: &str, zone: Tz) -> Option<String> {
    if string_to_datetime(&zone, text).is_ok_and(|it| !is_late(it.to_utc())) {
        return time(text);
    }
    parse_timestamp(text, zone).map(|it| it.to_rfc3339())
}

/// Also converts a time that has an offset to the local time of the zone. Arrow would convert it to UTC.
fn wall_clock(text: &str, zone: Tz) -> Option<String> {
    let normalized = time(text);
    let read = |offset: i32| {
        string_to_datetime(&FixedOffset::east_opt(offset)?, normalized.as_deref().unwrap_or(text))
            .ok()
    };
    // Only a time with an offset is the same instant in all zones. `epoch` is midnight on any clock.
    let is_epoch = text.trim_ascii().eq_ignore_ascii_case("epoch");
    let instant = read(0).filter(|it| !is_epoch && Some(*it) == read(3600));
    instant.map(|it| with_offset(it.to_utc(), zone).naive_local().to_string()).or(normalized)
}

/// Returns the time of day of a timestamp, or of digits such as `093000`. Arrow would read any integer as a number of the type's units.
fn clock(text: &str) -> Option<String> {
    if let Some(timestamp) =
        parse_timestamp(text, "+00:00".parse().ok()?).filter(|_| text.contains(':'))
    {
        return Some(timestamp.naive_utc().time().to_string());
    }
    text.parse::<i64>().ok()?;
    Some(match text.len() {
        4 => format!("{}:{}", &text[..2], &text[2..]),
        6 => format!("{}:{}:{}", &text[..2], &text[2..4], &text[4..]),
        _ => format!("{text}:"),
    })
}

/// Writes an interval as months, days and nanoseconds, if Arrow would reject or misread it.
pub(super) fn interval_with_units(text: &str) -> Option<String> {
    let interval = parse_interval(text).ok()?;
    let IntervalMonthDayNano { months, days, nanoseconds } = interval;
    (parse_interval_month_day_nano(text).ok() != Some(interval))
        .then(|| format!("{months} months {days} days {nanoseconds} nanoseconds"))
}

/// Rewrites a valid literal such as `INTERVAL '1.5' HOUR` to one without a field, such as `INTERVAL '01:00:00'`.
pub fn remove_interval_field(interval: &mut ast::Interval) {
    fn text(value: &ast::Expr) -> Option<String> {
        match value {
            ast::Expr::Value(it) => match &it.value {
                ast::Value::Number(text, _) | ast::Value::SingleQuotedString(text) => {
                    Some(text.clone())
                }
                _ => None,
            },
            ast::Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr } => {
                text(expr).filter(|it| it.parse::<f64>().is_ok()).map(|it| format!("-{it}"))
            }
            ast::Expr::Nested(inner) => text(inner),
            _ => None,
        }
    }
    if let ast::Interval { value, leading_field: Some(field), last_field: None, .. } = interval
        && let Some(Ok(parsed)) = text(value).map(|it| parse_interval_to(&it, &field.to_string()))
    {
        **value = ast::Expr::value(ast::Value::SingleQuotedString(format_interval(parsed)));
        interval.leading_field = None;
    }
}

/// Applies [`interval_with_units`] to the interval literals of a statement.
pub(crate) struct NormalizeIntervals;

impl VisitorMut for NormalizeIntervals {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        let ast::Expr::Interval(interval) = expr else { return ControlFlow::Continue(()) };
        remove_interval_field(interval);
        if let ast::Expr::Value(literal) = &mut *interval.value
            && let ast::Value::SingleQuotedString(text) = &mut literal.value
            && interval.leading_field.is_none()
            // The planner reads a plain number as seconds, and it may be the offset of a frame on numbers.
            && text.trim().parse::<f64>().is_err()
            && let Some(normalized) = interval_with_units(text)
        {
            *text = normalized;
        }
        ControlFlow::Continue(())
    }
}

fn number(text: &str) -> Option<String> {
    if text.contains(['e', 'E']) { without_exponent(text) } else { None }
}
