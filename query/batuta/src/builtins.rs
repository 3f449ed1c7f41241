//! The functions of the standard library that are written in Rust.
//!
//! None of them calls a function of the program; those that would are in `prelude`. Each charges the meter in proportion to its
//! work. Names in the namespace `internal` serve the prelude and are not a part of the language.

mod collections;
mod numbers;
mod strings;

use std::cmp::Ordering;
use std::fmt;

pub(crate) use collections::{
    call_collection, contains, count, element, get, keyword_arguments, nil_if_empty, nth, nthnext,
    nthrest, seq,
};

use crate::error::{Error, Result, error};
use crate::meter::Meter;
use crate::number;
use crate::value::{Value, equal, order};

pub(crate) type TestFn = fn(&Value) -> bool;
pub(crate) type UnaryFn = fn(&Value, &mut Meter) -> Result<Value>;
pub(crate) type BinaryFn = fn(&Value, &Value, &mut Meter) -> Result<Value>;
/// The function may take its arguments out of the slice, in order to update them in place.
type VariadicFn = fn(&mut [Value], &mut Meter) -> Result<Value>;

/// No upper limit on the number of arguments.
const ANY: usize = usize::MAX;

static GENERAL: &[Builtin] = &[
    Builtin { name: "apply", body: Body::Apply },
    chain("=", is_equal),
    binary("compare", |a, b, meter| Ok(Value::Int(compare(a, b, meter)? as i64))),
    test("not", |v| !v.is_truthy()),
    test("boolean", Value::is_truthy),
    test("any?", |_| true),
    test("nil?", |v| matches!(v, Value::Nil)),
    test("some?", |v| !matches!(v, Value::Nil)),
    test("true?", |v| matches!(v, Value::True)),
    test("false?", |v| matches!(v, Value::False)),
    test("boolean?", |v| matches!(v, Value::False | Value::True)),
    test("char?", |v| matches!(v, Value::Char(_))),
    test("string?", |v| matches!(v, Value::String(_))),
    test("keyword?", |v| matches!(v, Value::Keyword(_))),
    test("symbol?", |v| matches!(v, Value::Symbol(_))),
    test("list?", |v| matches!(v, Value::List(_))),
    test("seq?", |v| matches!(v, Value::List(_))),
    test("vector?", |v| matches!(v, Value::Vector(_))),
    test("map?", |v| matches!(v, Value::Map(_))),
    test("set?", |v| matches!(v, Value::Set(_))),
    test("sequential?", |v| v.elements().is_some()),
    test("coll?", |v| {
        matches!(v, Value::List(_) | Value::Vector(_) | Value::Map(_) | Value::Set(_))
    }),
    test("fn?", is_function),
    test("ifn?", |v| {
        is_function(v)
            || matches!(v, Value::Keyword(_) | Value::Vector(_) | Value::Map(_) | Value::Set(_))
    }),
    test("reduced?", |v| matches!(v, Value::Reduced(_))),
    unary("reduced", |v, _| Ok(Value::Reduced(vec![v.clone()].into()))),
    unary("unreduced", |v, _| match v {
        Value::Reduced(inner) => Ok(inner.get(0).cloned().unwrap_or_default()),
        _ => Ok(v.clone()),
    }),
    test("ok?", |v| matches!(as_result(v), Some(Ok(_)))),
    test("error?", |v| matches!(as_result(v), Some(Err(_)))),
    unary("!", unwrap),
    variadic("panic", 1, ANY, |parts, meter| {
        Err(error!(Panic, "{}", strings::concatenate(parts, meter)?))
    }),
];

/// A function of the standard library.
pub struct Builtin {
    pub(crate) name: &'static str,
    pub(crate) body: Body,
}

/// The signature and the implementation of a built-in function.
#[derive(Clone, Copy)]
pub(crate) enum Body {
    Test(TestFn),
    Unary(UnaryFn),
    Binary(BinaryFn),
    /// Holds if the relation holds for all adjacent arguments.
    Chain(BinaryFn),
    /// Combines any number of arguments from the left. A single argument is combined with `unit`.
    Fold {
        min: usize,
        unit: Option<i64>,
        combine: BinaryFn,
    },
    /// Takes an optional default as its third argument.
    Lookup {
        pair: BinaryFn,
        find: fn(&Value, &Value, &mut Meter) -> Result<Option<Value>>,
    },
    Variadic {
        min: usize,
        max: usize,
        body: VariadicFn,
    },
    /// The machine implements it.
    Apply,
}

impl Builtin {
    #[inline]
    pub(crate) fn call(&self, arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
        match self.body {
            Body::Variadic { min, max, body } if (min..=max).contains(&arguments.len()) => {
                body(arguments, meter)
            }
            _ => self.adapt(arguments, meter),
        }
    }

    /// Calls a body that does not take a slice.
    fn adapt(&self, arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
        let count = arguments.len();
        match (self.body, &mut *arguments) {
            (Body::Test(test), [a]) => Ok(test(a).into()),
            (Body::Unary(unary), [a]) => unary(a, meter),
            (_, [a, b]) if let Some(binary) = self.binary() => binary(a, b, meter),
            (Body::Lookup { find, .. }, [collection, key, default]) => {
                Ok(find(collection, key, meter)?.unwrap_or_else(|| std::mem::take(default)))
            }
            (Body::Chain(holds), [_, ..]) => {
                for pair in arguments.windows(2) {
                    meter.charge(1)?;
                    if !holds(&pair[0], &pair[1], meter)?.is_truthy() {
                        return Ok(false.into());
                    }
                }
                Ok(true.into())
            }
            (Body::Fold { min: 0, unit: Some(unit), .. }, []) => Ok(Value::Int(unit)),
            // Subtracting from zero would lose the sign of a zero.
            (Body::Fold { .. }, [Value::Float(float)]) if self.name == "-" => {
                Ok(Value::from(-float.get()))
            }
            (Body::Fold { min: ..=1, unit: Some(unit), combine }, [a]) => {
                combine(&Value::Int(unit), a, meter)
            }
            (Body::Fold { min, combine, .. }, [first, rest @ ..]) if count >= min => {
                rest.iter().try_fold(std::mem::take(first), |result, next| {
                    meter.charge(1).and_then(|()| combine(&result, next, meter))
                })
            }
            _ => Err(wrong_count(self.name, count)),
        }
    }

    /// Returns the implementation for two arguments that it does not consume, if there is one.
    pub(crate) fn binary(&self) -> Option<BinaryFn> {
        match self.body {
            Body::Binary(pair)
            | Body::Chain(pair)
            | Body::Fold { combine: pair, .. }
            | Body::Lookup { pair, .. } => Some(pair),
            _ => None,
        }
    }
}

impl fmt::Debug for Builtin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

pub(crate) fn all() -> impl Iterator<Item = &'static Builtin> {
    [GENERAL, collections::FUNCTIONS, numbers::FUNCTIONS, strings::FUNCTIONS].into_iter().flatten()
}

/// Returns a function that the compiler refers to by name.
pub(crate) fn named(name: &str) -> &'static Builtin {
    all().find(|builtin| builtin.name == name).expect("the compiler names only existing functions")
}

pub(crate) fn predicate(name: &str) -> TestFn {
    let Body::Test(test) = named(name).body else { unreachable!("{name} is a predicate") };
    test
}

#[cold]
pub(crate) fn wrong_count(function: impl fmt::Display, count: usize) -> Error {
    error!(
        Argument,
        "{function} does not take {count} argument{}",
        if count == 1 { "" } else { "s" }
    )
}

pub(crate) fn is_equal(a: &Value, b: &Value, meter: &mut Meter) -> Result<Value> {
    equal(a, b, meter).map(Value::from)
}

/// Returns the content of `{:ok value}` or `{:error value}`. A map with more entries is ordinary data.
pub(crate) fn as_result(value: &Value) -> Option<Result<&Value, &Value>> {
    let Value::Map(map) = value else { return None };
    let (key, content) = map.entries().next().filter(|_| map.len() == 1)?;
    if key.is_keyword("ok") {
        Some(Ok(content))
    } else {
        key.is_keyword("error").then_some(Err(content))
    }
}

pub(crate) fn unwrap(result: &Value, _: &mut Meter) -> Result<Value> {
    let content =
        as_result(result).ok_or_else(|| result.expected("(ok value) or (error value)"))?;
    content.cloned().map_err(unhandled)
}

/// Fails if a value that nothing will use is an error value.
pub(crate) fn discard(value: &Value) -> Result<()> {
    as_result(value).and_then(Result::err).map(unhandled).map_or(Ok(()), Err)
}

fn unhandled(error: &Value) -> Error {
    error!(Panic, "unhandled error {error}")
}

/// Implements `compare`, which accepts only values of one type, and `nil`.
#[inline]
fn compare(a: &Value, b: &Value, meter: &mut Meter) -> Result<Ordering> {
    match (a, b) {
        (Value::Nil, _) | (_, Value::Nil) => order(a, b, meter),
        _ if a.rank() != b.rank() => Err(error!(Type, "cannot compare {a} with {b}")),
        _ if numbers::is_number(a) => {
            number::compare(a, b, meter)?.map_or_else(|| order(a, b, meter), Ok)
        }
        _ => order(a, b, meter),
    }
}

fn is_function(value: &Value) -> bool {
    matches!(value, Value::Builtin(_) | Value::Closure(_) | Value::HostFunction(_))
}

/// Converts an index. A negative one is out of range for every collection.
fn position(index: &Value) -> Result<usize> {
    Ok(usize::try_from(index.as_int()?).unwrap_or(usize::MAX))
}

/// Converts the arguments `start` and, optionally, `end` to a range within `len` elements.
fn bounds(arguments: &[Value], len: usize) -> Result<std::ops::Range<usize>> {
    let range = position(&arguments[0])?..arguments.get(1).map_or(Ok(len), position)?;
    if range.start > range.end || range.end > len {
        return Err(error!(
            Argument,
            "the bounds {arguments:?} are out of range for the length {len}"
        ));
    }
    Ok(range)
}

/// Converts a number of elements. A negative one counts as zero.
fn amount(count: &Value) -> Result<usize> {
    Ok(usize::try_from(count.as_int()?).unwrap_or(0))
}

const fn test(name: &'static str, test: TestFn) -> Builtin {
    Builtin { name, body: Body::Test(test) }
}

const fn unary(name: &'static str, body: UnaryFn) -> Builtin {
    Builtin { name, body: Body::Unary(body) }
}

const fn binary(name: &'static str, body: BinaryFn) -> Builtin {
    Builtin { name, body: Body::Binary(body) }
}

const fn chain(name: &'static str, holds: BinaryFn) -> Builtin {
    Builtin { name, body: Body::Chain(holds) }
}

const fn fold(name: &'static str, min: usize, unit: Option<i64>, combine: BinaryFn) -> Builtin {
    Builtin { name, body: Body::Fold { min, unit, combine } }
}

const fn variadic(name: &'static str, min: usize, max: usize, body: VariadicFn) -> Builtin {
    Builtin { name, body: Body::Variadic { min, max, body } }
}
