//! Makes casts from text accept all the forms of times and numbers that comparisons accept, and casts between decimals and
//! floats exact.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;

use chrono::FixedOffset;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{
    ArrayRef, AsArray as _, BooleanArray, ListArray, StringViewArray, make_array,
};
use datafusion::arrow::compute::kernels::cast_utils::string_to_datetime;
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::compute::{CastOptions, cast_with_options, nullif};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, FieldRef, Float64Type,
};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, TryCast, cast};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use datafusion::sql::sqlparser::ast::{self, VisitorMut};

use super::literals::{element, with_element};
use super::local_times::session_zone;
use super::{input_schema, rewrite_expressions};
use crate::function::conversion;
use crate::json::shortest_text;
use crate::mixed::{fraction_digits, parse_timestamp, without_exponent};
use crate::time_text::{has_transitions, is_late, starts_with_date, to_rfc_3339, with_offset};

/// The name of the field of a cast that coercion has not added, and which may therefore round.
const EXPLICIT: &str = "$explicit";

/// Returns the text that Arrow can parse, or `None` to keep the text.
/// The names of the functions that normalize text before a cast.
const TIME: &str = "normalize_time";
const NUMBER: &str = "normalize_number";
const CLOCK: &str = "normalize_clock";
const INTERVAL: &str = "normalize_interval";

type Normalizer = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Coerces types, and makes it an error if that rounds a float or text to a decimal. [`super::operands`] avoids most of these
/// casts, but not those among the fields of structs.
#[derive(Debug)]
pub(super) struct CheckedCoercion;

impl AnalyzerRule for CheckedCoercion {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let plan = change_roundings(plan, |cast, _| {
            if cast.field.name().is_empty() {
                cast.field = Arc::new((*cast.field).clone().with_name(EXPLICIT));
            }
        })?;
        change_roundings(TypeCoercion::new().analyze(plan, options)?, |cast, from| {
            let to = cast.field.data_type().clone();
            let name = format!("fitting_places_of_{to}");
            let check = move |all: &ArrayRef| check_places(all, &to).map(|()| Arc::clone(all));
            *cast.expr = conversion(&name, [from.clone(), from], check)
                .call(vec![std::mem::take(&mut *cast.expr)]);
        })
    }

    fn name(&self) -> &'static str {
        "type_coercion"
    }
}

/// Calls `change` with each cast that is not [`EXPLICIT`] from a type with floats or text to one with decimals, and with the former type.
fn change_roundings(plan: LogicalPlan, change: fn(&mut Cast, DataType)) -> Result<LogicalPlan> {
    let changed = plan.transform_up_with_subqueries(|node| {
        let schema = input_schema(&node);
        let each = |mut expr| {
            if let Expr::Cast(cast) = &mut expr
                && cast.field.name() != EXPLICIT
                && contains(cast.field.data_type(), DataType::is_decimal)
                && let Ok(from) = cast.expr.get_type(&schema)
                && contains(&from, has_free_places)
            {
                change(cast, from);
            }
            Ok(expr)
        };
        rewrite_expressions(node, each).map(Transformed::yes)
    });
    Ok(changed?.data)
}

fn has_free_places(data_type: &DataType) -> bool {
    data_type.is_floating() || data_type.is_string()
}

pub(super) fn parts(data_type: &DataType) -> &[FieldRef] {
    use DataType::{FixedSizeList, LargeList, List, Map, Struct};
    match data_type {
        List(it) | LargeList(it) | FixedSizeList(it, _) | Map(it, _) => std::slice::from_ref(it),
        Struct(fields) => fields,
        _ => &[],
    }
}

pub(crate) fn contains(data_type: &DataType, test: fn(&DataType) -> bool) -> bool {
    test(data_type) || parts(data_type).iter().any(|it| contains(it.data_type(), test))
}

/// Fails if a float or text has more places than the decimal at its position in `to`.
fn check_places(values: &ArrayRef, to: &DataType) -> Result<()> {
    if let DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) = *to
        && has_free_places(values.data_type())
    {
        let texts = cast_with_options(values, &DataType::Utf8View, &CastOptions::default())?;
        let mut texts = texts.as_string_view().iter().flatten();
        if let Some(text) = texts.find(|it| fraction_digits(it) > Some(scale.into())) {
            return exec_err!(
                "{text} is combined with a decimal, and has more places than its {scale}\ncast both to DOUBLE, or to a decimal with more places"
            );
        }
    }
    let own = parts(values.data_type()).iter().zip(values.to_data().child_data().to_vec());
    own.enumerate().try_for_each(|(index, (field, values))| {
        let target = parts(to).iter().find(|it| it.name() == field.name()).or(parts(to).get(index));
        target.map_or(Ok(()), |it| check_places(&make_array(values), it.data_type()))
    })
}

/// The rule that corrects casts. It needs coerced types.
#[derive(Debug)]
pub(super) struct CorrectCasts;

impl AnalyzerRule for CorrectCasts {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |node| rewrite(node, session_zone(options)).map(Transformed::yes);
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "correct_casts"
    }
}

fn rewrite(node: LogicalPlan, session_zone: Option<&str>) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        let is_try = matches!(expr, Expr::TryCast(_));
        let (Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field })) = &mut expr
        else {
            return Ok(expr);
        };
        let to = field.data_type();
        if (element(to).is_floating() || element(to).is_decimal())
            && let Ok(from) = value.get_type(&schema)
            && let Some(exact) = convert_number(
                value,
                [from, to.clone()],
                CastOptions { safe: is_try, ..CastOptions::default() },
            )
        {
            **value = exact;
            return Ok(expr);
        }
        let (name, normalize): (String, Normalizer) = match field.data_type() {
            DataType::Timestamp(_, Some(name)) if has_transitions(name) => {
                let zone = name.parse()?;
                (format!("normalize_time_in_{name}"), Box::new(move |it| local_time(it, zone)))
            }
            DataType::Timestamp(_, None) | DataType::Date32 if let Some(name) = session_zone => {
                let zone = name.parse()?;
                (format!("wall_clock_in_{name}"), Box::new(move |it| wall_clock(it, zone)))
            }
            DataType::Timestamp(..) | DataType::Date32 => (TIME.into(), Box::new(time)),
            DataType::Decimal128(..) | DataType::Decimal256(..) => {
                (NUMBER.into(), Box::new(number))
            }
            DataType::Interval(_) => (INTERVAL.into(), Box::new(interval_with_units)),
            DataType::Time32(_) | DataType::Time64(_) => (CLOCK.into(), Box::new(clock)),
            _ => return Ok(expr),
        };
        if value.get_type(&schema).is_ok_and(|it| it.is_string())
            && value
                .as_literal()
                .is_none_or(|it| it.try_as_str().flatten().and_then(&normalize).is_some())
        {
            **value = normalized(&name, normalize, std::mem::take(&mut **value));
        }
        Ok(expr)
    })
}

/// Returns an exact conversion between a float and a decimal of more than 15 digits, or between lists of them.
pub(super) fn convert_number(
    value: &Expr,
    [from, to]: [DataType; 2],
    options: CastOptions<'static>,
) -> Option<Expr> {
    use DataType::{Decimal128, Decimal256, Float64};
    // The simplifier changes the type of a product with zero.
    let typed = if from.is_decimal() { cast(value.clone(), from.clone()) } else { value.clone() };
    let function = match (element(&from), element(&to)) {
        _ if from.is_nested() != to.is_nested() => return None,
        // Arrow divides two rounded floats, and turns 1.5 with 44 decimal places into 1.4999999999999998.
        (&(Decimal128(16.., scale @ 0..=22) | Decimal256(16.., scale @ 0..=22)), Float64)
            if !from.is_nested() =>
        {
            conversion("nearest_double", [from, to], move |it| Ok(nearest_doubles(it, scale)))
        }
        (Decimal128(16.., _) | Decimal256(16.., _), float) if float.is_floating() => {
            return Some(cast(value.clone(), with_element(&from, &DataType::Utf8)));
        }
        (Float64, &(Decimal128(16.., scale) | Decimal256(16.., scale))) => {
            let name = format!("{}shortest_{to}", if options.safe { "try_" } else { "" });
            conversion(&name, [from, to.clone()], move |it| {
                shortest_decimals(it, (&to, scale), &options)
            })
        }
        _ => return None,
    };
    Some(function.call(vec![typed]))
}

/// Converts decimals with a scale of at most 22, whose power of ten is a double.
#[expect(clippy::cast_precision_loss, reason = "a double holds the integer")]
fn nearest_doubles(decimals: &ArrayRef, scale: i8) -> ArrayRef {
    let divisor = 10_i128.pow(scale.unsigned_abs().into()) as f64;
    let divided =
        |it: i128| (it.unsigned_abs() < 1 << f64::MANTISSA_DIGITS).then(|| it as f64 / divisor);
    let parsed = |it: &dyn Display| format!("{it}e-{scale}").parse().expect("it is a number");
    Arc::new(match decimals.as_primitive_opt::<Decimal128Type>() {
        Some(all) => all.unary::<_, Float64Type>(|it| divided(it).unwrap_or_else(|| parsed(&it))),
        None => decimals
            .as_primitive::<Decimal256Type>()
            .unary(|it| it.to_i128().and_then(divided).unwrap_or_else(|| parsed(&it))),
    })
}

/// Converts doubles as their shortest texts read. Arrow multiplies by a power of ten, which invents the digits after the 15th.
fn shortest_decimals(
    all: &ArrayRef,
    (to, scale): (&DataType, i8),
    options: &CastOptions<'_>,
) -> Result<ArrayRef> {
    if let DataType::List(item) = to {
        let (_, offsets, values, nulls) = all.as_list::<i32>().clone().into_parts();
        let values = shortest_decimals(&values, (item.data_type(), scale), options)?;
        return Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, values, nulls)?));
    }
    let doubles = all.as_primitive::<Float64Type>();
    let exact_end = 10_f64.powi(f64::DIGITS.cast_signed() - i32::from(scale));
    let is_long = |it: f64| it.is_finite() && it.abs() >= exact_end;
    let are_long = BooleanArray::from_unary(doubles, is_long);
    let short = cast_with_options(&nullif(all, &are_long)?, to, options)?;
    if are_long.true_count() == 0 {
        return Ok(short);
    }
    let texts = doubles.iter().map(|it| it.filter(|it| is_long(*it)).map(shortest_text));
    let long = cast_with_options(&texts.collect::<StringViewArray>(), to, options)?;
    Ok(zip(&are_long, &long, &short)?)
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
    conversion(name, [DataType::Utf8View, DataType::Utf8View], move |all| {
        let texts = all.as_string_view();
        if texts.iter().flatten().all(|it| normalize(it).is_none()) {
            return Ok(Arc::clone(all));
        }
        let texts = texts.iter().map(|it| it.map(|it| normalize(it).map_or(it.into(), Cow::from)));
        Ok(Arc::new(texts.collect::<StringViewArray>()))
    })
    .call(vec![cast(text, DataType::Utf8View)])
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
        && text.as_bytes().get(19) != Some(&b',');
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
    // Only a time with an offset is the same instant in all zones.
    let instant = read(0).filter(|it| Some(*it) == read(3600));
    instant.map(|it| with_offset(it.to_utc(), zone).naive_local().to_string()).or(normalized)
}

/// Separates the digits of a time such as `093000`. Arrow would read any integer as a number of the type's units.
fn clock(text: &str) -> Option<String> {
    text.parse::<i64>().ok()?;
    Some(match text.len() {
        4 => format!("{}:{}", &text[..2], &text[2..]),
        6 => format!("{}:{}:{}", &text[..2], &text[2..4], &text[4..]),
        _ => format!("{text}:"),
    })
}

/// Gives units to the time at the end of an interval, as in `1 day -02:30:00`. Also converts a fraction of weeks to days, which Arrow
/// would convert to hours.
pub(super) fn interval_with_units(text: &str) -> Option<String> {
    let mut words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    let mut is_changed = false;
    for at in 1..words.len() {
        if matches!(&*words[at].to_lowercase(), "week" | "weeks" | "w")
            && let Some((_, fraction)) = words[at - 1].split_once('.')
            && let Ok(weeks) = words[at - 1].parse::<f64>()
        {
            words[at - 1] = format!("{:.*}", fraction.len().min(9), 7.0 * weeks);
            (words[at], is_changed) = ("days".to_owned(), true);
        }
    }
    let time = words.last_mut()?;
    let sign = if time.starts_with('-') { "-" } else { "" };
    if let [hours, minutes, seconds] =
        time.trim_start_matches(['+', '-']).split(':').collect::<Vec<_>>()[..]
    {
        *time = format!("{sign}{hours} hours {sign}{minutes} minutes {sign}{seconds} seconds");
        is_changed = true;
    }
    is_changed.then(|| words.join(" "))
}

/// Applies [`interval_with_units`] to the interval literals of a statement.
pub(crate) struct NormalizeIntervals;

impl VisitorMut for NormalizeIntervals {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Interval(interval) = expr
            && let ast::Expr::Value(literal) = &mut *interval.value
            && let ast::Value::SingleQuotedString(text) = &mut literal.value
            && interval.leading_field.is_none()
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
