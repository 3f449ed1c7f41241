//! Converts the arguments of HTTP, JSON-RPC and GraphQL requests to parameters. Each acts like the literal with its value.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::common::ScalarValue;
use pyralog_engine::failure::Failure;
use pyralog_sql::Parameter;
use pyralog_sql::ast::{Expr, Value};
use pyralog_sql::syntax::Statement;
use pyralog_sql::walk::visit_expressions;
use pyralog_values::{Environment, Numeric, Result, Type};
use serde_json::value::RawValue;

/// Returns a string or a null, whose type follows from its context.
pub(crate) fn untyped(text: Option<String>) -> Parameter {
    Parameter { sql_type: Type::Unknown, value: Some(ScalarValue::Utf8View(text)) }
}

pub(crate) fn boolean(value: bool) -> Parameter {
    Parameter { sql_type: Type::Boolean, value: Some(value.into()) }
}

pub(crate) fn integer(value: i64) -> Parameter {
    match i32::try_from(value) {
        Ok(value) => Parameter { sql_type: Type::Integer, value: Some(value.into()) },
        Err(_) => Parameter { sql_type: Type::BigInt, value: Some(value.into()) },
    }
}

/// Returns a `numeric` in the representation with which it is computed fastest.
pub(crate) fn numeric(value: Numeric) -> Result<Parameter> {
    let sql_type = value.decimal_type();
    Parameter::new(&value.into(), sql_type)
}

/// Parses a number, and keeps all its digits.
pub(crate) fn number(text: &str) -> Result<Parameter> {
    text.parse().map(integer).or_else(|_| numeric(text.parse()?))
}

/// Converts a JSON scalar.
pub(crate) fn of_json(value: &RawValue) -> Result<Parameter, Failure> {
    let text = value.get();
    match text.as_bytes() {
        [b'[' | b'{', ..] => Err(Failure::usage("an argument is a list or an object")
            .hint("arguments are strings, numbers, true, false and null")),
        [b'"' | b'n', ..] => serde_json::from_str(text)
            .map(untyped)
            .map_err(|error| Failure::usage(format!("an argument is invalid: {error}"))),
        [b't' | b'f', ..] => Ok(boolean(text == "true")),
        // Programs write their largest and smallest floats with an exponent, and no decimal of Arrow holds those.
        _ if text.contains(['e', 'E']) => {
            let value = pyralog_values::text::parse(&Type::Double, text, &Environment::default())?;
            Ok(Parameter::new(&value, Type::Double)?)
        }
        _ => Ok(number(text)?),
    }
}

/// Checks that a statement uses exactly the first `count` parameters.
pub(crate) fn check_count(statement: &Statement, count: usize) -> Result<(), Failure> {
    let mut unused: BTreeSet<_> = (0..count).collect();
    for name in placeholders(statement) {
        let invalid = || {
            Failure::usage(format!(
                "{name} is not a valid parameter: parameters are named $1, $2 and so on"
            ))
        };
        let index = index(&name).ok_or_else(invalid)?;
        if index >= count {
            return Err(Failure::usage(format!("there is no argument for {name}")));
        }
        unused.remove(&index);
    }
    unused.first().map_or(Ok(()), |index| {
        Err(Failure::usage(format!(
            "the statement has no ${}, but there is an argument for it",
            index + 1
        )))
    })
}

/// Returns the names of the placeholders in a statement.
pub(crate) fn placeholders(statement: &Statement) -> Vec<String> {
    let mut names = Vec::new();
    match statement {
        Statement::Explain(explain) => return placeholders(&explain.statement),
        Statement::Statement(sql) => {
            let _flow: ControlFlow<()> = visit_expressions(sql, |expr| {
                if let Expr::Value(value) = expr
                    && let Value::Placeholder(name) = &value.value
                {
                    names.push(name.clone());
                }
                ControlFlow::Continue(())
            });
        }
        _ => {}
    }
    names
}

/// Returns the zero-based index for the name of a placeholder, such as `$1`.
pub(crate) fn index(name: &str) -> Option<usize> {
    name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}
