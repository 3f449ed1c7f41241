//! Makes `multipleOf` exact for fractions.
//!
//! The validator divides doubles, by which 19.99 is not a multiple of 0.01. It has no custom keywords, so a document with such a
//! number is validated against a schema that lists the exceptions.

use serde_json::{Map, Value, json};

use crate::error::{Result, check_limit};
use crate::limits::SCHEMA_EXCEPTIONS_MAX;

const KEYWORD: &str = "multipleOf";

/// Returns whether a schema may have a fractional `multipleOf`.
pub(super) fn has_fraction(schema: &Value) -> bool {
    match schema {
        Value::Array(items) => items.iter().any(has_fraction),
        Value::Object(members) => divisor(members).is_some() || members.values().any(has_fraction),
        _ => false,
    }
}

/// Returns the schema to use for a document, or `None` if the validator is right about all of its numbers.
pub(super) fn corrected(schema: &Value, document: &Value) -> Result<Option<Value>> {
    let (mut numbers, mut corrected) = (Vec::new(), schema.clone());
    collect_numbers(document, &mut numbers);
    numbers.sort_by(f64::total_cmp);
    numbers.dedup();
    add_exceptions(&mut corrected, &numbers, &mut 0)?;
    Ok((corrected != *schema).then_some(corrected))
}

fn divisor(schema: &Map<String, Value>) -> Option<f64> {
    schema.get(KEYWORD)?.as_f64().filter(|it| it.fract() > 0.0)
}

fn collect_numbers(value: &Value, numbers: &mut Vec<f64>) {
    match value {
        Value::Array(items) => items.iter().for_each(|it| collect_numbers(it, numbers)),
        Value::Object(members) => members.values().for_each(|it| collect_numbers(it, numbers)),
        other => numbers.extend(other.as_f64()),
    }
}

fn add_exceptions(schema: &mut Value, numbers: &[f64], count: &mut usize) -> Result<()> {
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
    let Some(divisor) = divisor(members) else { return Ok(()) };
    let is_accepted = |number: f64| (number / divisor).fract() == 0.0;
    let wrong = numbers.iter().filter(|it| is_accepted(**it) != is_multiple(**it, divisor));
    let (accepted, rejected): (Vec<f64>, Vec<f64>) = wrong.partition(|it| is_accepted(**it));
    *count += accepted.len() + rejected.len();
    check_limit("the number of different fractions for multipleOf", *count, SCHEMA_EXCEPTIONS_MAX)?;
    let mut added = Vec::new();
    if !rejected.is_empty() {
        added.push(json!({"anyOf": [{KEYWORD: members.remove(KEYWORD)}, {"enum": rejected}]}));
    }
    if !accepted.is_empty() {
        added.push(json!({"not": {"enum": accepted}}));
    }
    if !added.is_empty()
        && let Value::Array(all) = members.entry("allOf").or_insert(json!([]))
    {
        all.extend(added);
    }
    Ok(())
}

/// Divides the shortest decimal forms of two numbers.
fn is_multiple(number: f64, divisor: f64) -> bool {
    let (Some((digits, exponent)), Some((modulus, least))) = (decimal(number), decimal(divisor))
    else {
        return false;
    };
    let rest = (least..exponent).fold(digits % modulus, |rest, _| rest * 10 % modulus);
    digits == 0 || exponent >= least && rest == 0
}

/// Returns the digits of a number's magnitude without trailing zeros, and the exponent of the last one.
fn decimal(number: f64) -> Option<(u64, i32)> {
    let text = format!("{:e}", number.abs());
    let (mantissa, exponent) = text.split_once('e')?;
    let digits = mantissa.replace('.', "");
    let places = i32::try_from(digits.len()).ok()? - 1;
    Some((digits.parse().ok()?, exponent.parse::<i32>().ok()? - places))
}
