//! The functions that every query server can construct from a name and a result type, so that a plan with them can be sent.
//!
//! A function that is missing here is still correct: the stage that calls it runs on the coordinator.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::compute::CastOptions;
use datafusion::arrow::datatypes::DataType::{
    self, Decimal128, Decimal256, Float64, Int64, UInt64,
};
use datafusion::common::DFSchema;
use datafusion::common::config::ConfigOptions;
use datafusion::execution::SessionStateDefaults;
use datafusion::functions::math::expr_fn::{round, trunc};
use datafusion::logical_expr::{AggregateUDF, Expr, Operator, ScalarUDF, cast, lit};

use super::arithmetic::Step;
use super::rational::Formula;
use super::{
    casts, counted, digits, floats, hidden_values, instants, mean, nans, overflow, rounding,
    simplifier, statistics, sum, text_casts,
};
use crate::json;
use crate::mixed::{KeyConversion, TextClass};

/// The functions that do not depend on the types of a call, by name.
static FIXED: LazyLock<BTreeMap<String, Vec<Arc<ScalarUDF>>>> = LazyLock::new(|| {
    let own = super::scalar_functions().chain(json::functions::operators());
    let own = own.chain(instants::comparisons()).map(Arc::new);
    let all = SessionStateDefaults::default_scalar_functions().into_iter().chain(own);
    let all = all.chain(counted::functions());
    let mut named = BTreeMap::<_, Vec<_>>::new();
    for function in all.chain(internal_calls().into_iter().filter_map(function_of)) {
        named.entry(function.name().to_owned()).or_default().push(function);
    }
    named
});

static AGGREGATES: LazyLock<Vec<Arc<AggregateUDF>>> = LazyLock::new(|| {
    let built_in = SessionStateDefaults::default_aggregate_functions();
    built_in.into_iter().chain(statistics::statistics()).collect()
});

/// Returns the scalar functions that a call with this name, only argument and result may refer to. The order is the same in all processes.
pub(crate) fn portable_functions(
    name: &str,
    (argument, result): (Option<&DataType>, &DataType),
    options: &ConfigOptions,
) -> Vec<Arc<ScalarUDF>> {
    let fixed = FIXED.get(name).into_iter().flatten();
    let zoned = fixed.clone().filter_map(|it| it.inner().with_updated_config(options));
    let typed = typed_calls(name, argument, result).into_iter().filter_map(function_of);
    fixed.cloned().chain(zoned.map(Arc::new)).chain(typed).collect()
}

/// Returns the aggregate functions with this name, in the same order in all processes.
pub(crate) fn portable_aggregates(name: &str) -> Vec<Arc<AggregateUDF>> {
    AGGREGATES.iter().filter(|it| it.name() == name).cloned().collect()
}

/// Returns a call of each function that the analyzer rules insert into common plans.
fn internal_calls() -> Vec<Expr> {
    use KeyConversion::{Comparable, Instant, Number, Reversible, Timestamp, Value};
    use TextClass::{Ambiguous, Json, Mixed, Plain, Times};
    let double = || cast(Expr::default(), Float64);
    let unary = [
        digits::magnitude,
        floats::rank,
        floats::unrank,
        hidden_values::cleared,
        nans::canonical,
        overflow::round_mixed,
        simplifier::opaque,
        sum::summand,
    ];
    let mut calls: Vec<_> = unary.iter().map(|call| call(double())).collect();
    calls.push(overflow::nearest_integer(double(), &Float64));
    calls.extend(text_casts::normalizations());
    let operators = [Operator::Plus, Operator::Minus, Operator::Multiply];
    calls.extend(operators.map(|it| overflow::checked(it, double(), double())));
    let steps = [Step::CheckFraction, Step::FitsDouble, Step::RoundText, Step::Precise];
    calls.extend(steps.map(|it| it.of(double())));
    calls.extend([digits::checked(Vec::new()), mean::divide(double(), double())]);
    calls.push(super::numbers::logarithm(double(), double()));
    for rounded in [round, trunc].map(|call| call(vec![double(), lit(0)])) {
        calls.extend(rounding::round_double(&rounded, &DFSchema::empty()));
    }
    for class in [Plain, Json, Times, Mixed, Ambiguous] {
        let conversions = [Comparable, Instant, Number, Timestamp, Reversible, Value];
        calls.extend(conversions.map(|it| it.of(&class.into(), double())));
    }
    calls
}

/// Returns the calls of the conversions that have a function for each pair of types.
fn typed_calls(name: &str, argument: Option<&DataType>, result: &DataType) -> Vec<Expr> {
    let widen = |from| overflow::widen(Expr::default(), from, result.clone());
    match (name, result) {
        ("widen", Decimal128(..)) => [Int64, UInt64].map(widen).into(),
        ("widen", &Decimal256(_, scale)) => {
            (1..=38).map(|it| widen(Decimal128(it, scale))).collect()
        }
        (_, Decimal128(..) | Decimal256(..)) if name.contains("shortest_") => {
            let convert = |safe| {
                let options = CastOptions { safe, ..CastOptions::default() };
                casts::convert_number(&Expr::default(), [Float64, result.clone()], options)
            };
            [false, true].into_iter().filter_map(convert).collect()
        }
        ("round_quotient", _) => {
            vec![Formula::quotient(Expr::default(), Expr::default()).rounded(result.clone())]
        }
        ("nearest_double", _) if let Some(decimal) = argument => {
            let types = [decimal.clone(), Float64];
            casts::convert_number(&Expr::default(), types, CastOptions::default())
                .into_iter()
                .collect()
        }
        _ => Vec::new(),
    }
}

fn function_of(call: Expr) -> Option<Arc<ScalarUDF>> {
    if let Expr::ScalarFunction(call) = call { Some(call.func) } else { None }
}
