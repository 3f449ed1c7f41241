//! The aggregates that are scalar functions of the array of all values: concatenations, JSON documents and percentiles.

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::Float64Type;
use datafusion::functions_aggregate::approx_percentile_cont::approx_percentile_cont_udaf;
use datafusion::logical_expr::ColumnarValue;
use pyralog_values::{Datum, Error, Numeric, Result, Type, column, key, time};

use super::folds::{interval, record};
use super::{array, native, only};
use crate::functions::arrays::element;
use crate::functions::{Arguments, Call, Functions, from_datafusion};
use crate::{Binder, Invocation, Typed};

pub(super) fn declare(all: &mut Functions) {
    all.aggregate("array_agg(T) T[]", |binder, call, it| array(binder, call, only(it)));
    all.aggregate("nth_value(T, int8) T", |binder, call, mut it| {
        it[0] = array(binder, call, it[0].clone())?;
        binder.call("array_element", it)
    });
    all.row_with_nulls("$pair(any, any) record", |it| Ok(it.iter().cloned().collect()));
    all.row("$string_agg(any) text", |it| Ok(concatenation(it[0].list())));
    all.aggregate("string_agg(text, text) text", |binder, call, mut it| {
        if !matches!(it[1].literal(), Some(Datum::Text(_))) {
            return of_pairs(binder, call, it, "$string_agg", Type::Text);
        }
        it[0] = array(binder, call, it[0].clone())?;
        binder.call("$join", it)
    });
    all.row("$join(text[], text) text", |it| {
        let texts: Vec<_> =
            it[0].list().iter().filter_map(Datum::non_null).map(Datum::text).collect();
        crate::functions::arrays::joined(&texts, it.text(1))
            .map(|all| (!texts.is_empty()).then_some(all).into())
    });
    all.aggregate("string_agg(bytea, bytea) bytea", |binder, call, it| {
        of_pairs(binder, call, it, "$string_agg", Type::Bytea)
    });
    for result in [Type::Json, Type::Jsonb] {
        let (list, object) = (
            format!("{result}_agg(any) {result}"),
            format!("{result}_object_agg(any, any) {result}"),
        );
        let own = result.clone();
        all.aggregate(&list, move |binder, call, it| {
            let values = array(binder, call, only(it))?;
            binder.call_as("$json_agg", vec![values], own.clone())
        });
        all.aggregate(&object, move |binder, call, it| {
            of_pairs(binder, call, it, "$json_object_agg", result.clone())
        });
    }
    declare_percentiles(all);
}

fn declare_percentiles(all: &mut Functions) {
    all.row("$mode(T[], bool) T", |it| {
        let (own, environment) = (element(&it.call.types[0]), it.environment());
        let values = sorted(it, false)?;
        let runs = values.chunk_by(|a, b| key::compare(own, a, b, environment).is_eq());
        let most = if it[1].bool() {
            runs.max_by_key(|it| it.len())
        } else {
            runs.rev().max_by_key(|it| it.len())
        };
        Ok(most.map(|it| it[0].borrowed()).into())
    });
    all.row("$percentile_disc(T[], bool, any) T", |it| percentiles(it, true));
    all.batch("$percentile_cont(T[], bool, any) T", |call, arguments, rows| {
        if call.result == Type::Double {
            float_percentiles(call, arguments, rows)
        } else {
            call.map_rows(arguments, rows, &|it| {
                if it.iter().any(Datum::is_null) { Ok(Datum::Null) } else { percentiles(it, false) }
            })
        }
    });
    all.aggregate("mode() any", |binder, call, it| within_group(binder, call, "$mode", it));
    for fraction in ["float8", "float8[]"] {
        all.aggregate(&format!("percentile_disc({fraction}) any"), |binder, call, it| {
            within_group(binder, call, "$percentile_disc", it)
        });
        all.aggregate(&format!("percentile_cont({fraction}) any"), |binder, call, it| {
            within_group(binder, call, "$percentile_cont", it)
        });
    }
    for operand in ["float8", "numeric", "interval"] {
        all.aggregate(&format!("median({operand}) {operand}"), |binder, call, it| {
            ordered_set(binder, call, "$percentile_cont", (only(it), false), vec![half()?])
        });
    }
    all.aggregate("percentile_cont(float8, float8) float8", |binder, call, mut it| {
        ordered_set(binder, call, "$percentile_cont", (it.remove(0), false), it)
    });
    all.alias("quantile_cont", "percentile_cont");
    all.aggregate("approx_median(float8) float8", |binder, call, it| {
        approximate(binder, call, vec![only(it), half()?])
    });
    for parameters in ["float8", "float8, float8", "float8, float8, int8"] {
        all.aggregate(&format!("approx_percentile_cont({parameters}) float8"), approximate);
    }
}

fn half() -> Result<Typed> {
    Typed::constant(&0.5.into(), Type::Double)
}

fn of_pairs(
    binder: &mut Binder<'_>,
    call: &Invocation,
    arguments: Vec<Typed>,
    name: &str,
    result: Type,
) -> Result<Typed> {
    let own = record(arguments.iter().map(|it| it.sql_type.clone()));
    let pair = binder.call_as("$pair", arguments, own)?;
    let pairs = array(binder, call, pair)?;
    binder.call_as(name, vec![pairs], result)
}

/// Joins pairs of a value and the delimiter that precedes it.
fn concatenation(pairs: &[Datum<'_>]) -> Datum<'static> {
    let pairs = pairs.iter().map(Datum::list).filter(|it| !it[0].is_null());
    let mut parts =
        pairs.flat_map(|it| [&it[1], &it[0]]).skip(1).filter_map(Datum::non_null).peekable();
    match parts.peek() {
        None => Datum::Null,
        Some(Datum::Text(_)) => parts.map(Datum::text).collect::<String>().into(),
        Some(_) => parts.flat_map(Datum::bytes).copied().collect::<Vec<u8>>().into(),
    }
}

fn within_group(
    binder: &mut Binder<'_>,
    call: &Invocation,
    name: &str,
    direct: Vec<Typed>,
) -> Result<Typed> {
    let [(value, options)] = &call.within_group[..] else {
        return Err(Error::new(
            "42809",
            format!("{} needs WITHIN GROUP with one sort key", &name[1..]),
        ));
    };
    let value = match &value.sql_type {
        own if name != "$percentile_cont" || *own == Type::Interval => value.clone(),
        own if own.is_number() || *own == Type::Unknown => {
            binder.cast(value.clone(), &Type::Double)?
        }
        other => {
            return Err(Error::new(
                "42883",
                format!("function percentile_cont(double precision, {other}) does not exist"),
            ));
        }
    };
    ordered_set(
        binder,
        &Invocation { within_group: Vec::new(), ..call.clone() },
        name,
        (value, options.descending),
        direct,
    )
}

/// Calls a function of the array of all values, of whether they are sorted downwards, and of the direct arguments.
fn ordered_set(
    binder: &mut Binder<'_>,
    call: &Invocation,
    name: &str,
    (value, is_descending): (Typed, bool),
    direct: Vec<Typed>,
) -> Result<Typed> {
    key::key_type(&value.sql_type, key::Purpose::Order)?;
    let mut result =
        if name == "$percentile_cont" { value.sql_type.general() } else { value.sql_type.clone() };
    let mut shape = direct.first().map(|it| &it.sql_type);
    while let Some(inner) = shape.and_then(Type::element) {
        (result, shape) = (result.array(), Some(inner));
    }
    let arguments =
        vec![array(binder, call, value)?, Typed::constant(&is_descending.into(), Type::Boolean)?];
    binder.call_as(name, [arguments, direct].concat(), result)
}

/// Uses a t-digest where `DataFusion` has one, and is exact elsewhere.
fn approximate(
    binder: &mut Binder<'_>,
    call: &Invocation,
    mut arguments: Vec<Typed>,
) -> Result<Typed> {
    let mut is_descending = false;
    if let [(value, options)] = &call.within_group[..] {
        is_descending = options.descending;
        arguments.insert(0, binder.cast(value.clone(), &Type::Double)?);
    }
    // The number of centroids only affects the precision.
    arguments.truncate(2);
    let call = &Invocation { within_group: Vec::new(), ..call.clone() };
    let fraction = arguments
        .get(1)
        .ok_or_else(|| Error::new("42809", "approx_percentile_cont needs WITHIN GROUP"))?
        .literal();
    if call.window.is_none()
        && !call.is_distinct
        && !is_descending
        && matches!(fraction, Some(Datum::Float(0.0..=1.0)))
    {
        return native(binder, call, approx_percentile_cont_udaf(), arguments, Type::Double);
    }
    ordered_set(binder, call, "$percentile_cont", (arguments.remove(0), is_descending), arguments)
}

fn sorted<'a>(arguments: &Arguments<'a>, is_descending: bool) -> Result<Vec<&'a Datum<'a>>> {
    let own = element(&arguments.call.types[0]);
    let mut values: Vec<_> = arguments.at(0).list().iter().filter(|it| !it.is_null()).collect();
    values.sort_by(|a, b| key::compare(own, a, b, arguments.environment()));
    if is_descending {
        values.reverse();
    }
    pyralog_values::check_interrupt().map(|()| values)
}

fn percentiles<'a>(arguments: &Arguments<'a>, is_discrete: bool) -> Result<Datum<'a>> {
    let values = sorted(arguments, arguments[1].bool())?;
    if values.is_empty() {
        Ok(Datum::Null)
    } else {
        percentile(&values, &arguments[2], is_discrete)
    }
}

fn percentile<'a>(
    values: &[&'a Datum<'a>],
    fraction: &Datum<'_>,
    is_discrete: bool,
) -> Result<Datum<'a>> {
    let fraction = match fraction {
        Datum::Null => return Ok(Datum::Null),
        Datum::List(all) => {
            return all.iter().map(|it| percentile(values, it, is_discrete)).collect();
        }
        other => other.float(),
    };
    if is_discrete {
        let (whole, rest) = position(fraction, values.len())?;
        return Ok(values[whole.saturating_sub((rest == 0.0).into())].borrowed());
    }
    let (whole, rest) = position(fraction, values.len() - 1)?;
    Ok(match (values[whole], values.get(whole + 1).filter(|_| rest > 0.0)) {
        (Datum::Float(low), Some(high)) => (low + rest * (high.float() - low)).into(),
        (Datum::Numeric(low), Some(high)) => {
            low.add(&high.numeric().sub(low)?.mul(&rest.to_string().parse::<Numeric>()?)?)?.into()
        }
        (Datum::Interval(low), Some(high)) => {
            let distance = time::interval_length(high.interval()) - time::interval_length(*low);
            interval(time::interval_length(*low) + share(distance, rest), low.months, low.days)?
        }
        (low, _) => low.borrowed(),
    })
}

/// Returns a part of a number of nanoseconds, rounded to microseconds.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "rounding is the purpose"
)]
fn share(nanoseconds: i128, fraction: f64) -> i128 {
    (nanoseconds as f64 / 1000.0 * fraction).round() as i128 * 1000
}

/// Returns the whole part and the rest of a fraction of a count.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a count has at most 31 bits"
)]
fn position(fraction: f64, count: usize) -> Result<(usize, f64)> {
    if !(0.0..=1.0).contains(&fraction) {
        return Err(Error::new(
            "22003",
            format!("percentile value {fraction} is not between 0 and 1"),
        ));
    }
    let position = fraction * count as f64;
    Ok((position as usize, position.fract()))
}

/// Computes the percentiles of floats without sorting them, and without converting them to datums.
fn float_percentiles(call: &Call, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    let columns = arguments
        .iter()
        .map(|it| it.to_array(rows).map_err(from_datafusion))
        .collect::<Result<Vec<_>>>()?;
    let compute =
        |((list, is_descending), fraction): ((Option<ArrayRef>, Option<bool>), Option<f64>)| {
            let mut values: Vec<f64> = list
                .iter()
                .flat_map(|it| it.as_primitive::<Float64Type>().iter().flatten())
                .collect();
            let Some(fraction) = fraction.filter(|_| !values.is_empty()) else { return Ok(None) };
            let order = |a: &f64, b: &f64| {
                if is_descending == Some(true) { b.total_cmp(a) } else { a.total_cmp(b) }
            };
            let (whole, rest) = position(fraction, values.len() - 1)?;
            let (_, &mut low, higher) = values.select_nth_unstable_by(whole, order);
            Ok(Some(
                higher
                    .iter()
                    .copied()
                    .min_by(order)
                    .filter(|_| rest > 0.0)
                    .map_or(low, |high| low + rest * (high - low)),
            ))
        };
    let rows = columns[0]
        .as_list::<i32>()
        .iter()
        .zip(columns[1].as_boolean())
        .zip(columns[2].as_primitive::<Float64Type>());
    column::collect(
        &call.result,
        rows.map(compute).collect::<Result<Vec<_>>>()?.into_iter().map(Datum::from),
    )
}
