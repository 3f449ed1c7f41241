//! Makes `multipleOf` exact for fractions, and all keywords for numbers exact for 64-bit integers.
//!
//! The validator computes with doubles, by which 19.99 is not a multiple of 0.01. It has no custom keywords, so a document with such a
//! number is validated against a schema that lists the exceptions.

use std::cmp::Ordering;

use serde_json::{Map, Number, Value, json};

use crate::error::{Result, check_limit};
use crate::limits::SCHEMA_EXCEPTIONS_MAX;

const MULTIPLE_OF: &str = "multipleOf";

/// The keywords for bounds, each with the test for the order of a number and the bound.
const BOUNDS: [(&str, OrderTest); 4] = [
    ("minimum", Ordering::is_ge),
    ("maximum", Ordering::is_le),
    ("exclusiveMinimum", Ordering::is_gt),
    ("exclusiveMaximum", Ordering::is_lt),
];

type OrderTest = fn(Ordering) -> bool;

/// Returns whether a schema may have a fractional `multipleOf`.
pub(super) fn has_fraction(schema: &Value) -> bool {
    match schema {
        Value::Array(items) => items.iter().any(has_fraction),
        Value::Object(members) => {
            let divisor = members.get(MULTIPLE_OF).and_then(Value::as_f64);
            divisor.is_some_and(|it| it.fract() > 0.0) || members.values().any(has_fraction)
        }
        _ => false,
    }
}

/// Returns whether a document has a number of the size at which doubles lack integers.
pub(super) fn has_large_number(document: &Value) -> bool {
    match document {
        Value::Array(items) => items.iter().any(has_large_number),
        Value::Object(members) => members.values().any(has_large_number),
        other => other.as_f64().is_some_and(|it| it.abs() >= 2_f64.powi(53)),
    }
}

/// Returns the schema to use for a document, or `None` if the validator is right about all of its numbers.
pub(super) fn corrected(schema: &Value, document: &Value) -> Result<Option<Value>> {
    let (mut numbers, mut corrected) = (Vec::new(), schema.clone());
    collect_numbers(document, &mut numbers);
    numbers.sort_by_cached_key(ToString::to_string);
    numbers.dedup();
    add_exceptions(&mut corrected, &numbers, &mut 0)?;
    Ok((corrected != *schema).then_some(corrected))
}

fn collect_numbers<'a>(value: &'a Value, numbers: &mut Vec<&'a Number>) {
    match value {
        Value::Array(items) => items.iter().for_each(|it| collect_numbers(it, numbers)),
        Value::Object(members) => members.values().for_each(|it| collect_numbers(it, numbers)),
        other => numbers.extend(other.as_number()),
    }
}

fn add_exceptions(schema: &mut Value, numbers: &[&Number], count: &mut usize) -> Result<()> {
    let members = match schema {
        Value::Array(items) => {
            return items.iter_mut().try_for_each(|it| add_exceptions(it, numbers, count));
        }
        Value::Object(members) => members,
        _ => return Ok(()),
    };
    for (keyword, value) in members.iter_mut() {
        match (keyword.as_str(), value) {
            ("const" | "enum", _) => {}
            ("properties" | "$defs" | "definitions", Value::Object(named)) => {
                named.values_mut().try_for_each(|it| add_exceptions(it, numbers, count))?;
            }
            (_, value) => add_exceptions(value, numbers, count)?,
        }
    }
    let double = |it: &Number| it.as_f64().unwrap_or_default();
    *count += list_exceptions(members, MULTIPLE_OF, numbers, |number, divisor| {
        [(double(number) / double(divisor)).fract() == 0.0, is_multiple(number, divisor)]
    });
    for (keyword, accepts) in BOUNDS {
        *count += list_exceptions(members, keyword, numbers, |number, bound| {
            let rounded = double(number).partial_cmp(&double(bound)).unwrap_or(Ordering::Equal);
            let exact = number.as_i128().zip(bound.as_i128()).map_or(rounded, |(a, b)| a.cmp(&b));
            [rounded, exact].map(accepts)
        });
    }
    check_limit(
        "the number of different numbers that doubles misjudge",
        *count,
        SCHEMA_EXCEPTIONS_MAX,
    )
}

/// Corrects one keyword, and returns the number of exceptions. `results` returns the validator's result for a number and the
/// keyword's value, and the right one.
fn list_exceptions(
    members: &mut Map<String, Value>,
    keyword: &str,
    numbers: &[&Number],
    results: impl Fn(&Number, &Number) -> [bool; 2],
) -> usize {
    let Some(operand) = members.get(keyword).and_then(Value::as_number) else { return 0 };
    let [accepted, rejected] = [[true, false], [false, true]]
        .map(|wrong| numbers.iter().filter(|it| results(it, operand) == wrong).collect::<Vec<_>>());
    let mut added = Vec::new();
    if !rejected.is_empty() {
        added.push(json!({"anyOf": [{keyword: members.remove(keyword)}, {"enum": rejected}]}));
    }
    if !accepted.is_empty() {
        added.push(json!({"not": {"enum": accepted}}));
    }
    if !added.is_empty()
        && let Value::Array(all) = members.entry("allOf").or_insert(json!([]))
    {
        all.extend(added);
    }
    accepted.len() + rejected.len()
}

/// Divides the shortest decimal forms of two numbers.
fn is_multiple(number: &Number, divisor: &Number) -> bool {
    let (Some((digits, exponent)), Some((modulus @ 1.., least))) =
        (decimal(number), decimal(divisor))
    else {
        return false;
    };
    let rest = (least..exponent).fold(digits % modulus, |rest, _| rest * 10 % modulus);
    digits == 0 || exponent >= least && rest == 0
}

/// Returns the digits of a number's magnitude without trailing zeros, and the exponent of the last one.
fn decimal(number: &Number) -> Option<(u128, i32)> {
    let text = match number.as_i128() {
        Some(integer) => format!("{:e}", integer.abs()),
        None => format!("{:e}", number.as_f64()?.abs()),
    };
    let (mantissa, exponent) = text.split_once('e')?;
    let digits = mantissa.replace('.', "");
    let places = i32::try_from(digits.len()).ok()? - 1;
    Some((digits.parse().ok()?, exponent.parse::<i32>().ok()? - places))
}
