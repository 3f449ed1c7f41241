//! Aggregate and window functions.
//!
//! `DataFusion` computes counts, plain sums, extremes and arrays. All else is a [fold](folds), or a scalar function of other
//! aggregates: an average is a sum divided by a count, and a percentile is selected from an array.

mod accumulators;
mod collected;
mod folds;
mod windows;

use std::sync::Arc;

use datafusion::functions_aggregate::approx_distinct::approx_distinct_udaf;
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::AggregateUDF;
use pyralog_tensor::{Reduction, Total};
use pyralog_values::key::{self, Purpose};
use pyralog_values::limits::{DECIMAL_DIGITS_MAX, NARROW_DECIMAL_DIGITS_MAX};
use pyralog_values::{Error, Result, Type};

use super::Functions;
use crate::limits::SUM_DIGITS;
use crate::{Binder, Invocation, Typed};
use accumulators::Aggregate;
use folds::{FORMULAS, Kind};

pub use accumulators::{decode_aggregate, encode_aggregate};

pub(super) fn declare(all: &mut Functions) {
    all.aggregate("count() int8", |binder, call, _| {
        let one = Typed::constant(&1.into(), Type::BigInt)?;
        count(binder, call, one)
    });
    all.aggregate("count(any) int8", |binder, call, it| count(binder, call, only(it)));
    all.aggregate("approx_distinct(any) int8", |binder, call, it| {
        approximate_count(binder, call, only(it))
    });
    declare_sums(all);
    declare_statistics(all);
    all.aggregate("min(T) T", |binder, call, it| extreme(binder, call, only(it), Kind::Min));
    all.aggregate("max(T) T", |binder, call, it| extreme(binder, call, only(it), Kind::Max));
    let mut reduction = |name: &str, operand: &str, kind| {
        all.aggregate(&format!("{name}({operand}) {operand}"), move |binder, call, it| {
            let result = it[0].sql_type.clone();
            fold(binder, call, kind, it, result)
        });
    };
    for integer in ["int2", "int4", "int8"] {
        reduction("bit_and", integer, Kind::BitAnd);
        reduction("bit_or", integer, Kind::BitOr);
        reduction("bit_xor", integer, Kind::BitXor);
    }
    reduction("bool_and", "bool", Kind::Min);
    reduction("every", "bool", Kind::Min);
    reduction("bool_or", "bool", Kind::Max);

    reduction("first_value", "T", Kind::First);
    reduction("last_value", "T", Kind::Last);
    all.aggregate("any_value(T) T", |binder, call, it| {
        let result = it[0].sql_type.clone();
        fold(binder, &Invocation { ignores_nulls: true, ..call.clone() }, Kind::First, it, result)
    });
    collected::declare(all);
    windows::declare(all);
}

fn declare_sums(all: &mut Functions) {
    for (operand, total, mean) in [
        ("int2", "int8", "numeric"),
        ("int4", "int8", "numeric"),
        ("int8", "numeric", "numeric"),
        ("numeric", "numeric", "numeric"),
        ("mixed", "numeric", "numeric"),
        ("float4", "float4", "float8"),
        ("float8", "float8", "float8"),
        ("interval", "interval", "interval"),
    ] {
        all.aggregate(&format!("sum({operand}) {total}"), |binder, call, it| {
            let is_real = it[0].sql_type == Type::Real;
            let total = sum(binder, call, only(it))?;
            if is_real { binder.cast(total, &Type::Real) } else { Ok(total) }
        });
        all.aggregate(&format!("avg({operand}) {mean}"), |binder, call, it| {
            average(binder, call, only(it))
        });
    }
    for (name, kind, reduction) in
        [("sum", Kind::TensorSum, Reduction::Sum), ("avg", Kind::TensorMean, Reduction::Mean)]
    {
        for operand in ["vector", "tensor"] {
            all.aggregate(&format!("{name}({operand}) {operand}"), move |binder, call, it| {
                let result =
                    Total::result_type(reduction, super::tensors::tensor_type(&it[0].sql_type));
                fold(binder, call, kind, it, Type::Tensor(result))
            });
        }
    }
    all.alias("mean", "avg");
}

fn declare_statistics(all: &mut Functions) {
    for (index, (name, _)) in FORMULAS.into_iter().enumerate() {
        let is_root = name.starts_with("stddev");
        let floats = move |binder: &mut Binder<'_>, call: &Invocation, it| {
            fold(binder, call, Kind::Moments(index), it, Type::Double)
        };
        if !is_root && !name.starts_with("var") {
            all.aggregate(&format!("{name}(float8, float8) float8"), floats);
            continue;
        }
        all.aggregate(&format!("{name}(float8) float8"), floats);
        for operand in ["int2", "int4", "int8", "numeric"] {
            all.aggregate(&format!("{name}({operand}) numeric"), move |binder, call, it| {
                let variance = fold(
                    binder,
                    call,
                    Kind::Variance { is_sample: name.ends_with("samp") },
                    it,
                    Type::Numeric,
                )?;
                if is_root { binder.call("$deviation", vec![variance]) } else { Ok(variance) }
            });
        }
    }
    // A deviation has the scale of its variance.
    all.row("$deviation(numeric) numeric", |it| {
        Ok(it[0].numeric().sqrt()?.round(it[0].numeric().scale().cast_signed()).into())
    });
    all.aggregate("regr_count(float8, float8) int8", |binder, call, it| {
        fold(binder, call, Kind::Count, it, Type::BigInt)
    });
    for (alias, name) in [
        ("variance", "var_samp"),
        ("var", "var_samp"),
        ("stddev", "stddev_samp"),
        ("covar", "covar_samp"),
    ] {
        all.alias(alias, name);
    }
}

fn only(mut arguments: Vec<Typed>) -> Typed {
    arguments.swap_remove(0)
}

fn check_ordinary(call: &Invocation) -> Result<()> {
    if call.within_group.is_empty() {
        return Ok(());
    }
    Err(Error::new(
        "42809",
        "the function is not an ordered-set aggregate, so it cannot have WITHIN GROUP",
    ))
}

/// Calls a function of `DataFusion` for which the order of the rows does not matter.
fn native(
    binder: &mut Binder<'_>,
    call: &Invocation,
    function: Arc<AggregateUDF>,
    arguments: Vec<Typed>,
    result: Type,
) -> Result<Typed> {
    check_ordinary(call)?;
    binder.aggregate(
        &Invocation { order: Vec::new(), ignores_nulls: false, ..call.clone() },
        function,
        arguments,
        result,
    )
}

fn fold(
    binder: &mut Binder<'_>,
    call: &Invocation,
    kind: Kind,
    arguments: Vec<Typed>,
    result: Type,
) -> Result<Typed> {
    check_ordinary(call)?;
    for argument in arguments.iter().filter(|_| call.is_distinct) {
        key::key_type(&argument.sql_type, Purpose::Equality)?;
    }
    let types = arguments.iter().map(|it| it.sql_type.clone()).collect();
    let function = Aggregate::function(kind, types, result.clone(), call, *binder.environment());
    let order = if kind.has_order() { call.order.clone() } else { Vec::new() };
    binder.aggregate(
        &Invocation { is_distinct: false, ignores_nulls: false, order, ..call.clone() },
        function,
        arguments,
        result,
    )
}

fn count(binder: &mut Binder<'_>, call: &Invocation, value: Typed) -> Result<Typed> {
    if call.is_distinct && call.window.is_some() {
        return fold(binder, call, Kind::Count, vec![value], Type::BigInt);
    }
    let value = if call.is_distinct { binder.key(&value, Purpose::Equality)? } else { value };
    native(binder, call, count_udaf(), vec![value], Type::BigInt)
}

fn approximate_count(binder: &mut Binder<'_>, call: &Invocation, value: Typed) -> Result<Typed> {
    if call.window.is_some() || call.is_distinct {
        return count(binder, &Invocation { is_distinct: true, ..call.clone() }, value);
    }
    let key = binder.key(&value, Purpose::Equality)?;
    let to = if key.sql_type.is_integer() { Type::BigInt } else { Type::Text };
    let key = binder.cast(key, &to)?;
    native(binder, call, approx_distinct_udaf(), vec![key], Type::BigInt)
}

/// Returns a sum. That of floats has double precision.
fn sum(binder: &mut Binder<'_>, call: &Invocation, value: Typed) -> Result<Typed> {
    let result = match &value.sql_type {
        Type::SmallInt | Type::Integer => Type::BigInt,
        Type::BigInt => Type::Decimal(NARROW_DECIMAL_DIGITS_MAX, 0),
        Type::Decimal(precision, scale) => {
            let wide = [NARROW_DECIMAL_DIGITS_MAX, DECIMAL_DIGITS_MAX]
                .into_iter()
                .find(|it| precision + SUM_DIGITS <= *it);
            wide.map_or(Type::Numeric, |it| Type::Decimal(it, *scale))
        }
        Type::Real | Type::Double => Type::Double,
        Type::Interval => Type::Interval,
        _ => Type::Numeric,
    };
    // `DataFusion` subtracts the floats that leave a frame, so one infinity or large value would spoil all later results.
    let is_native = match result {
        Type::Double => call.window.is_none(),
        _ => result.digits().is_some() && !(call.is_distinct && call.window.is_some()),
    };
    let value = vec![binder.widen(value, &result)?];
    if is_native {
        native(binder, call, sum_udaf(), value, result)
    } else {
        fold(binder, call, Kind::Sum, value, result)
    }
}

fn average(binder: &mut Binder<'_>, call: &Invocation, value: Typed) -> Result<Typed> {
    // Two spellings of a number are one distinct value.
    let value = if value.sql_type == Type::Mixed && call.is_distinct {
        binder.cast(value, &Type::Numeric)?
    } else {
        value
    };
    let (total, rows) = (sum(binder, call, value.clone())?, count(binder, call, value)?);
    let divisor = if matches!(total.sql_type, Type::Double | Type::Interval) {
        Type::Double
    } else {
        Type::Decimal(19, 0)
    };
    let rows = binder.cast(rows, &divisor)?;
    binder.call("/", vec![total, rows])
}

fn extreme(binder: &mut Binder<'_>, call: &Invocation, value: Typed, kind: Kind) -> Result<Typed> {
    let value = if matches!(value.sql_type, Type::Varchar(_)) {
        binder.cast(value, &Type::Text)?
    } else {
        value
    };
    let (call, result) =
        (Invocation { is_distinct: false, ..call.clone() }, value.sql_type.clone());
    let (has_key, arrow) = (key::key_type(&result, Purpose::Order)?.is_some(), result.arrow());
    // `DataFusion` mishandles NaN and the infinities in groups, and takes a running extreme for sorted despite its nulls.
    if has_key || arrow.is_floating() || arrow.is_nested() || call.window.is_some() {
        return fold(binder, &call, kind, vec![value], result);
    }
    native(
        binder,
        &call,
        if kind == Kind::Min { min_udaf() } else { max_udaf() },
        vec![value],
        result,
    )
}

/// Returns the array of all values, or null without rows.
fn array(binder: &mut Binder<'_>, call: &Invocation, value: Typed) -> Result<Typed> {
    let result = value.sql_type.clone().array();
    if call.is_distinct || call.ignores_nulls || call.window.is_some() || !call.order.is_empty() {
        return fold(binder, call, Kind::Array, vec![value], result);
    }
    native(binder, call, array_agg_udaf(), vec![value], result)
}
