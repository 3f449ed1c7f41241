//! The functions of Cypher, apart from the aggregates and the temporal functions. Each returns null if an argument is null.

use std::f64::consts;

use super::Context;
use crate::error::{Error, ErrorClass, Result};
use crate::typing::Type;
use crate::value::{Value, check_size, truncate};

/// The definition of a function.
#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) inputs: &'static [Type],
    /// The number of arguments that are not optional.
    pub(crate) required: usize,
    result: ResultType,
    body: Body,
}

#[derive(Clone, Copy, Debug)]
enum ResultType {
    Fixed(Type),
    /// The type of the first argument.
    Argument,
    /// The type of the elements of the first argument.
    Element,
}

#[derive(Clone, Copy, Debug)]
enum Body {
    /// A function of the graph or of the statement. Its arguments have the types of the definition.
    Contextual(fn(&Context<'_>, &[Value]) -> Result<Value>),
    Pure(fn(&[Value]) -> Result<Value>),
    Math(fn(f64) -> f64),
    Text(fn(&str) -> String),
}

const SIZED: Type = Type::LIST.or(Type::STRING);
const CONVERTIBLE: Type = Type::NUMBER.or(Type::STRING).or(Type::BOOLEAN);

static FUNCTIONS: &[Function] = &[
    pure("id", &[Type::ENTITY], Type::INTEGER, id),
    contextual("labels", &[Type::NODE], Type::STRING.list(), labels),
    contextual("type", &[Type::RELATIONSHIP], Type::STRING, |context, it| {
        context.kind_of(entity_id(&it[0])).map(Value::String)
    }),
    contextual("startNode", &[Type::RELATIONSHIP], Type::NODE, |context, it| {
        Ok(Value::Node(context.reader.edge(entity_id(&it[0]))?.source))
    }),
    contextual("endNode", &[Type::RELATIONSHIP], Type::NODE, |context, it| {
        Ok(Value::Node(context.reader.edge(entity_id(&it[0]))?.target))
    }),
    contextual("properties", &[Type::RECORD], Type::MAP, |context, it| {
        Value::map(context.reader.properties(&it[0])?)
    }),
    contextual("keys", &[Type::RECORD], Type::STRING.list(), |context, it| {
        Value::list(context.reader.properties(&it[0])?.into_keys().map(Value::String))
    }),
    pure("nodes", &[Type::PATH], Type::NODE.list(), |it| it[0].path_nodes()),
    pure("relationships", &[Type::PATH], Type::RELATIONSHIP.list(), |it| {
        it[0].path_relationships()
    }),
    pure("length", &[Type::PATH], Type::INTEGER, |it| Ok(size(&it[0]).into())),
    pure("size", &[SIZED], Type::INTEGER, |it| Ok(size(&it[0]).into())),
    pure("isEmpty", &[SIZED.or(Type::MAP)], Type::BOOLEAN, |it| Ok((size(&it[0]) == 0).into())),
    pure("head", &[Type::LIST], Type::ANY, |it| Ok(items(&it[0]).first().cloned().into()))
        .of_elements(),
    pure("last", &[Type::LIST], Type::ANY, |it| Ok(items(&it[0]).last().cloned().into()))
        .of_elements(),
    pure("tail", &[Type::LIST], Type::ANY, |it| Value::list(items(&it[0]).iter().skip(1).cloned()))
        .like_argument(),
    pure("reverse", &[SIZED], Type::ANY, reverse).like_argument(),
    pure("range", &[Type::ANY; 3], Type::INTEGER.list(), |it| {
        Value::list(range(it)?.map(Value::Integer))
    })
    .with_optional(),
    pure(
        "toBoolean",
        &[Type::BOOLEAN.or(Type::STRING).or(Type::INTEGER)],
        Type::BOOLEAN,
        to_boolean,
    ),
    pure("toInteger", &[CONVERTIBLE], Type::INTEGER, to_integer),
    pure("toFloat", &[Type::NUMBER.or(Type::STRING)], Type::FLOAT, |it| {
        Ok(it[0].as_float().or_else(|| parse_float(text(&it[0]))).into())
    }),
    pure("toString", &[CONVERTIBLE.or(Type::TEMPORAL)], Type::STRING, |it| {
        Ok(it[0].to_text().into())
    }),
    pure("abs", &[Type::NUMBER], Type::ANY, abs).like_argument(),
    pure("sign", &[Type::NUMBER], Type::INTEGER, |it| {
        Ok((i64::from(float(&it[0]) > 0.0) - i64::from(float(&it[0]) < 0.0)).into())
    }),
    pure("isNaN", &[Type::NUMBER], Type::BOOLEAN, |it| Ok(float(&it[0]).is_nan().into())),
    pure("pi", &[], Type::FLOAT, |_| Ok(consts::PI.into())),
    pure("e", &[], Type::FLOAT, |_| Ok(consts::E.into())),
    pure("atan2", &[Type::NUMBER; 2], Type::FLOAT, |it| {
        Ok(float(&it[0]).atan2(float(&it[1])).into())
    }),
    contextual("rand", &[], Type::FLOAT, |context, _| {
        Ok(context.scratch.random.borrow_mut().f64().into())
    }),
    contextual("timestamp", &[], Type::INTEGER, |context, _| {
        Ok(context.scratch.clocks.statement_ns.div_euclid(1_000_000).into())
    }),
    math("ceil", f64::ceil),
    math("floor", f64::floor),
    // A half is rounded up, not away from zero.
    math("round", |it| if it - it.floor() < 0.5 { it.floor() } else { it.ceil() }),
    math("sqrt", f64::sqrt),
    math("exp", f64::exp),
    math("log", f64::ln),
    math("log10", f64::log10),
    math("sin", f64::sin),
    math("cos", f64::cos),
    math("tan", f64::tan),
    math("cot", |it| it.tan().recip()),
    math("asin", f64::asin),
    math("acos", f64::acos),
    math("atan", f64::atan),
    math("haversin", |it| (1.0 - it.cos()) / 2.0),
    math("degrees", f64::to_degrees),
    math("radians", f64::to_radians),
    textual("toUpper", str::to_uppercase),
    textual("toLower", str::to_lowercase),
    textual("trim", |it| it.trim().to_owned()),
    textual("lTrim", |it| it.trim_start().to_owned()),
    textual("rTrim", |it| it.trim_end().to_owned()),
    pure("left", &[Type::STRING, Type::INTEGER], Type::STRING, |it| {
        Ok(part(&it[0], 0, length(&it[1])?))
    }),
    pure("right", &[Type::STRING, Type::INTEGER], Type::STRING, |it| {
        Ok(part(&it[0], size(&it[0]).saturating_sub(length(&it[1])?), usize::MAX))
    }),
    pure("substring", &[Type::STRING, Type::INTEGER, Type::INTEGER], Type::STRING, |it| {
        Ok(part(&it[0], length(&it[1])?, it.get(2).map_or(Ok(usize::MAX), length)?))
    })
    .with_optional(),
    pure("replace", &[Type::STRING; 3], Type::STRING, replace),
    pure("split", &[Type::STRING; 2], Type::STRING.list(), split),
];

const fn define(name: &'static str, inputs: &'static [Type], result: Type, body: Body) -> Function {
    Function { name, inputs, required: inputs.len(), result: ResultType::Fixed(result), body }
}

const fn pure(
    name: &'static str,
    inputs: &'static [Type],
    result: Type,
    body: fn(&[Value]) -> Result<Value>,
) -> Function {
    define(name, inputs, result, Body::Pure(body))
}

const fn contextual(
    name: &'static str,
    inputs: &'static [Type],
    result: Type,
    body: fn(&Context<'_>, &[Value]) -> Result<Value>,
) -> Function {
    define(name, inputs, result, Body::Contextual(body))
}

const fn math(name: &'static str, body: fn(f64) -> f64) -> Function {
    define(name, &[Type::NUMBER], Type::FLOAT, Body::Math(body))
}

const fn textual(name: &'static str, body: fn(&str) -> String) -> Function {
    define(name, &[Type::STRING], Type::STRING, Body::Text(body))
}

pub(crate) fn find(name: &str) -> Option<&'static Function> {
    FUNCTIONS.iter().find(|it| it.name.eq_ignore_ascii_case(name))
}

impl Function {
    /// Makes the last argument optional.
    const fn with_optional(self) -> Self {
        Self { required: self.required - 1, ..self }
    }

    const fn like_argument(self) -> Self {
        Self { result: ResultType::Argument, ..self }
    }

    const fn of_elements(self) -> Self {
        Self { result: ResultType::Element, ..self }
    }

    pub(crate) fn result_type(&self, arguments: &[Type]) -> Type {
        match self.result {
            ResultType::Fixed(result) => result,
            ResultType::Argument => arguments[0],
            ResultType::Element => arguments[0].element(),
        }
    }

    pub(super) fn call(&self, context: &Context<'_>, arguments: &[Value]) -> Result<Value> {
        context.budget().check()?;
        let mut types = arguments.iter().map(Value::kind).zip(self.inputs);
        if let Some((found, expected)) = types.find(|(found, expected)| !found.may_be(**expected)) {
            let message = format!("{} takes {expected}, not {found}", self.name);
            return Err(Error::new(ErrorClass::Type, "InvalidArgumentValue", message));
        }
        match self.body {
            _ if arguments.iter().any(Value::is_null) => Ok(Value::Null),
            Body::Contextual(body) => body(context, arguments),
            Body::Pure(body) => body(arguments),
            Body::Math(body) => Ok(body(float(&arguments[0])).into()),
            Body::Text(body) => Ok(body(text(&arguments[0])).into()),
        }
    }
}

// The types of the arguments have been checked, so these accessors need not fail.

fn entity_id(value: &Value) -> i64 {
    if let Value::Node(id) | Value::Relationship(id) = value { *id } else { 0 }
}

fn items(value: &Value) -> &[Value] {
    if let Value::List(items) = value { items } else { &[] }
}

fn text(value: &Value) -> &str {
    if let Value::String(text) = value { text } else { "" }
}

fn float(value: &Value) -> f64 {
    value.as_float().unwrap_or_default()
}

fn size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.chars().count(),
        Value::Map(entries) => entries.len(),
        Value::Path(ids) => ids.len() / 2,
        _ => items(value).len(),
    }
}

fn length(value: &Value) -> Result<usize> {
    match value {
        Value::Integer(number) if let Ok(length) = usize::try_from(*number) => Ok(length),
        _ => Err(Error::out_of_range("a position or length in a string cannot be negative")),
    }
}

#[expect(clippy::unnecessary_wraps, reason = "all bodies have this signature")]
fn id(arguments: &[Value]) -> Result<Value> {
    Ok(entity_id(&arguments[0]).into())
}

fn labels(context: &Context<'_>, arguments: &[Value]) -> Result<Value> {
    let node = context.reader.node(entity_id(&arguments[0]))?;
    Value::list(node.labels.iter().cloned().map(Value::String))
}

fn reverse(arguments: &[Value]) -> Result<Value> {
    match &arguments[0] {
        Value::String(text) => Ok(text.chars().rev().collect::<String>().into()),
        list => Value::list(items(list).iter().rev().cloned()),
    }
}

/// Returns the numbers of `range`.
pub(super) fn range(arguments: &[Value]) -> Result<impl Iterator<Item = i64> + use<>> {
    let (start, end, step) = match *arguments {
        [Value::Integer(start), Value::Integer(end)] => (start, end, 1),
        [Value::Integer(_), Value::Integer(_), Value::Integer(0)] => {
            return Err(Error::out_of_range("the step of a range cannot be 0"));
        }
        [Value::Integer(start), Value::Integer(end), Value::Integer(step)] => (start, end, step),
        _ => {
            return Err(Error::new(
                ErrorClass::Argument,
                "InvalidArgumentType",
                "range takes integers",
            ));
        }
    };
    let numbers = std::iter::successors(Some(start), move |it| it.checked_add(step));
    Ok(numbers.take_while(move |it| if step > 0 { *it <= end } else { *it >= end }))
}

#[expect(clippy::unnecessary_wraps, reason = "all bodies have this signature")]
fn to_boolean(arguments: &[Value]) -> Result<Value> {
    Ok(match &arguments[0] {
        Value::Integer(number) => (*number != 0).into(),
        Value::String(text) => {
            text.trim().to_lowercase().parse().map_or(Value::Null, Value::Boolean)
        }
        other => other.clone(),
    })
}

fn to_integer(arguments: &[Value]) -> Result<Value> {
    let float = match &arguments[0] {
        Value::Boolean(value) => return Ok(i64::from(*value).into()),
        Value::String(text) if let Ok(number) = text.trim().parse::<i64>() => {
            return Ok(number.into());
        }
        Value::String(text) => parse_float(text).filter(|it| it.is_finite()),
        Value::Float(number) => Some(*number).filter(|it| !it.is_nan()),
        other => return Ok(other.clone()),
    };
    Ok(float.map(|it| truncate(it).ok_or_else(Error::overflow)).transpose()?.into())
}

/// Parses a number. Rust would also accept words such as `inf`.
fn parse_float(text: &str) -> Option<f64> {
    let text = text.trim();
    let is_number = text.contains(|it: char| it.is_ascii_digit())
        || matches!(text, "NaN" | "Infinity" | "-Infinity");
    text.parse().ok().filter(|_| is_number)
}

fn abs(arguments: &[Value]) -> Result<Value> {
    match &arguments[0] {
        Value::Integer(number) => {
            number.checked_abs().map(Value::Integer).ok_or_else(Error::overflow)
        }
        other => Ok(float(other).abs().into()),
    }
}

fn part(string: &Value, start: usize, length: usize) -> Value {
    text(string).chars().skip(start).take(length).collect::<String>().into()
}

fn replace(arguments: &[Value]) -> Result<Value> {
    let [whole, old, new] = [0, 1, 2].map(|it| text(&arguments[it]));
    check_size(whole.len().saturating_add(whole.matches(old).count().saturating_mul(new.len())))?;
    Ok(whole.replace(old, new).into())
}

fn split(arguments: &[Value]) -> Result<Value> {
    let [whole, separator] = [0, 1].map(|it| text(&arguments[it]));
    let parts = whole.split(separator).filter(|it| !(it.is_empty() && separator.is_empty()));
    Value::list(parts.map(Value::from))
}
