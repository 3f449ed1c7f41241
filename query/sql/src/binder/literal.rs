//! Binds literals and parameters.

use datafusion::logical_expr::lit;
use pyralog_values::cast::Context;
use pyralog_values::{Datum, Declared, Error, Modifier, Numeric, Result, Type};

use super::{Binder, Parameter, Typed};
use crate::ast::{self, Value};
use crate::limits::PARAMETERS_MAX;
use crate::syntax::place;
use crate::type_name::interval_fields;

impl Binder<'_> {
    pub(super) fn literal(&mut self, literal: &ast::ValueWithSpan) -> Result<Typed> {
        let value = match &literal.value {
            Value::Number(digits, _) => number(digits),
            Value::Boolean(value) => Ok(Typed::boolean(lit(*value))),
            Value::Null => Ok(Typed::null(Type::Unknown)),
            Value::Placeholder(name) => self.parameter(name),
            Value::HexStringLiteral(digits) => {
                self.cast(Typed::text(format!("\\x{digits}"), Type::Unknown), &Type::Bytea)
            }
            Value::SingleQuotedString(text)
            | Value::EscapedStringLiteral(text)
            | Value::UnicodeStringLiteral(text)
            | Value::NationalStringLiteral(text) => Ok(Typed::text(text, Type::Unknown)),
            Value::DollarQuotedString(text) => Ok(Typed::text(&text.value, Type::Unknown)),
            other => Err(Error::unsupported(format!("the literal {other}"))),
        };
        value.map_err(|it| it.at(place(literal.span)))
    }

    fn parameter(&mut self, name: &str) -> Result<Typed> {
        let position = parameter_position(name).ok_or_else(|| {
            Error::new("42P02", format!("there is no parameter {name}"))
                .hint("write $1, $2 and so on")
        })?;
        if let Some(arguments) = &self.arguments {
            return self.repeated(&arguments[position].clone());
        }
        if self.parameters.len() <= position {
            self.parameters
                .resize(position + 1, Parameter { sql_type: Type::Unknown, value: None });
        }
        Ok(Typed::parameter(name, &self.parameters[position]))
    }

    /// Binds `INTERVAL 'text' fields`. With a single field, the text can also be any number.
    pub(super) fn interval(&mut self, interval: &ast::Interval) -> Result<Typed> {
        let fields = match (&interval.leading_field, &interval.last_field) {
            (Some(first), Some(last)) => Some(format!("{first} TO {last}")),
            (first, _) => first.as_ref().map(ToString::to_string),
        };
        let value = self.expression(&interval.value)?;
        if let (known @ (None | Some(Some(_))), Type::Unknown) =
            (fields.as_deref().map(interval_fields), &value.sql_type)
        {
            let places = interval
                .fractional_seconds_precision
                .or(interval.leading_precision)
                .and_then(|it| u8::try_from(it).ok());
            let modifier = if known.is_some() {
                Modifier::Interval(known.flatten(), places.filter(|it| *it < 6))
            } else {
                Modifier::None
            };
            return self.convert(
                value,
                &Declared { sql_type: Type::Interval, modifier },
                Context::Explicit,
            );
        }
        let unit = self.cast(
            Typed::text(format!("1 {}", fields.unwrap_or_default()), Type::Unknown),
            &Type::Interval,
        )?;
        let count = self.cast(value, &Type::Double)?;
        Ok(self.call("*", vec![unit, count])?.folded())
    }
}

/// Returns the position of a parameter such as `$1`, counted from 0.
pub(super) fn parameter_position(name: &str) -> Option<usize> {
    name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1).filter(|it| *it < PARAMETERS_MAX)
}

/// Returns a number with the smallest of the types `integer`, `bigint` and `numeric`.
pub(super) fn number(digits: &str) -> Result<Typed> {
    match digits.parse::<i64>() {
        Ok(integer) if let Ok(small) = i32::try_from(integer) => {
            Ok(Typed::new(lit(small), Type::Integer))
        }
        Ok(integer) => Ok(Typed::big_integer(integer)),
        Err(_) => {
            let number: Numeric = digits.parse()?;
            let sql_type = number.decimal_type();
            Typed::constant(&Datum::Numeric(number), sql_type)
        }
    }
}
