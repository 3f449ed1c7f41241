//! Converts values between types, and to the keys by which they are compared.

use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, cast as arrow_cast};
use pyralog_values::cast::{self, Context};
use pyralog_values::key::{self, Purpose};
use pyralog_values::{Datum, Declared, Error, Modifier, OidKind, Result, Type};

use super::literal::parameter_position;
use super::{Binder, Typed};
use crate::functions::{Call, built_in, common_type};

impl Binder<'_> {
    /// Converts a value to exactly a type.
    ///
    /// # Errors
    /// Fails if the context has no such cast, or if a string literal is invalid for the type.
    pub fn convert(&mut self, value: Typed, to: &Declared, context: Context) -> Result<Typed> {
        let (value, target) = (self.infer(value, &to.sql_type), &to.sql_type);
        if value.sql_type == *target && to.modifier == Modifier::None {
            return Ok(value);
        }
        if let Some(name) = catalog_conversion(&value, target, context) {
            let converted = self.call(&name, vec![value])?;
            return self.convert(converted, to, context);
        }
        if cast::context(&value.sql_type, target).is_none_or(|it| it > context) {
            return Err(no_cast(&value.sql_type, target, context));
        }
        if let Some(literal) = value.literal() {
            let converted = match literal {
                Datum::Null => Ok(Datum::Null),
                other => cast::datum(other, &value.sql_type, to, context, &self.environment),
            };
            match converted.and_then(|it| Typed::constant(&it, target.clone())) {
                // Any other error arises only if the cast is evaluated, so `CASE` can prevent it.
                Err(_) if value.sql_type != Type::Unknown => {}
                result => return result,
            }
        }
        let expr = match to.modifier {
            Modifier::None if cast::is_free(&value.sql_type, target) => value.expr,
            // The optimizer moves these casts from a column to the constant that it is compared with.
            Modifier::None if is_widening(&value.sql_type, target) => {
                arrow_cast(value.expr, target.arrow())
            }
            _ => self.conversion(
                if context == Context::Explicit { "$cast" } else { "$assign" },
                value,
                to,
            ),
        };
        Ok(Typed::new(expr, target.clone()))
    }

    /// Casts a value explicitly to exactly a type.
    ///
    /// # Errors
    /// Fails like [`Self::convert`].
    pub fn cast(&mut self, value: Typed, to: &Type) -> Result<Typed> {
        self.convert(value, &to.clone().into(), Context::Explicit)
    }

    /// Works like [`Self::convert`], but keeps the length, scale or shape of a value if the type does not state one.
    pub(crate) fn coerce(
        &mut self,
        value: Typed,
        to: &Declared,
        context: Context,
    ) -> Result<Typed> {
        let sized = match (&value.sql_type, &to.sql_type) {
            _ if to.modifier != Modifier::None => None,
            (own, Type::Numeric) => own.digits().map(|(whole, scale)| Type::decimal(whole, scale)),
            (own @ Type::Char(_), Type::Bpchar) => Some(own.clone()),
            (Type::Tensor(own), Type::Tensor(wanted)) if own.is_vector() || !wanted.is_vector() => {
                Some(Type::Tensor(wanted.refined(*own)))
            }
            (own, Type::Tensor(wanted)) if !wanted.is_vector() => {
                tensor_source(own).map(|it| Type::Tensor(wanted.refined(it)))
            }
            _ => None,
        };
        let is_open = to.modifier == Modifier::None;
        let converted =
            self.convert(value, &sized.map_or_else(|| to.clone(), Into::into), context)?;
        match (&converted.sql_type, converted.literal().filter(|_| is_open)) {
            (Type::Numeric | Type::Decimal(..), Some(Datum::Numeric(number)))
                if to.sql_type == Type::Numeric =>
            {
                let sql_type = number.decimal_type();
                Typed::constant(&number.into(), sql_type)
            }
            (Type::Tensor(open), Some(Datum::Bytes(bytes))) if !open.is_vector() => {
                let exact = open.refined(pyralog_tensor::Tensor::decode(&bytes)?.exact_type());
                Ok(Typed::new(converted.expr, Type::Tensor(exact)))
            }
            _ => Ok(converted),
        }
    }

    /// Casts a value that nothing is compared with. Our kernels widen an integer faster than Arrow's, which check each result.
    pub(crate) fn widen(&mut self, value: Typed, to: &Type) -> Result<Typed> {
        if value.sql_type == Type::BigInt && matches!(to, Type::Decimal(..)) {
            return Ok(Typed::new(self.conversion("$cast", value, &to.clone().into()), to.clone()));
        }
        self.cast(value, to)
    }

    /// Casts a value, and gives null for those that cannot be converted.
    pub(super) fn try_cast(&mut self, value: Typed, to: &Declared) -> Result<Typed> {
        let value = self.known(value)?;
        if cast::context(&value.sql_type, &to.sql_type).is_none() {
            return Err(no_cast(&value.sql_type, &to.sql_type, Context::Explicit));
        }
        Ok(Typed::new(self.conversion("$try_cast", value, to), to.sql_type.clone()))
    }

    fn conversion(&self, name: &str, value: Typed, to: &Declared) -> Expr {
        // The second declaration is the one that depends on the time zone.
        let is_zoned = [&value.sql_type, &to.sql_type].into_iter().any(depends_on_zone)
            || has_part(&value.sql_type, |it| matches!(it, Type::Mixed | Type::TimestampText))
                && has_part(&to.sql_type, |it| {
                    matches!(it, Type::Date | Type::Time | Type::Timestamp)
                });
        let declaration = &built_in().named(name)[usize::from(is_zoned)];
        let mut call = Call::new(
            declaration.clone(),
            vec![value.sql_type],
            to.sql_type.clone(),
            self.environment,
        );
        call.modifier = to.modifier;
        call.apply(vec![value.expr])
    }

    /// Gives a parameter without a type the one that its context needs.
    fn infer(&mut self, value: Typed, wanted: &Type) -> Typed {
        let (Expr::Placeholder(placeholder), Type::Unknown) = (&value.expr, &value.sql_type) else {
            return value;
        };
        let Some(parameter) =
            parameter_position(&placeholder.id).and_then(|it| self.parameters.get_mut(it))
        else {
            return value;
        };
        if parameter.sql_type == Type::Unknown {
            parameter.sql_type = match wanted {
                Type::Tensor(it) => Type::Tensor(it.without_shape()),
                other => other.general(),
            };
        }
        Typed::parameter(&placeholder.id, parameter)
    }

    /// Makes a string literal or a parameter without a type text. A field that has only been null keeps its unknown type.
    pub(crate) fn known(&mut self, value: Typed) -> Result<Typed> {
        if value.sql_type == Type::Unknown && value.is_input() {
            self.cast(value, &Type::Text)
        } else {
            Ok(value)
        }
    }

    /// Works like [`Self::known`] for a value that is only written, so that an OID that has a name becomes that.
    pub(super) fn written(&mut self, value: Typed) -> Result<Typed> {
        if matches!(value.sql_type, Type::Oid(_)) { self.shown(value) } else { self.known(value) }
    }

    /// Converts a column of a result to a type that a client can show.
    pub(super) fn shown(&mut self, value: Typed) -> Result<Typed> {
        match value.sql_type {
            Type::Oid(OidKind::Plain) => Ok(value),
            Type::Unknown | Type::Oid(_) => self.cast(value, &Type::Text),
            _ => Ok(value),
        }
    }

    /// Converts values to their common type (section 10.5 of the `PostgreSQL` manual). `what` names the construct in an error.
    ///
    /// # Errors
    /// Fails if they have none.
    pub fn common(&mut self, values: Vec<Typed>, what: &str) -> Result<Vec<Typed>> {
        let common = Self::common_type(&values, what)?;
        values.into_iter().map(|it| self.unify(it, &common)).collect()
    }

    /// Returns the common type of values. A literal needs only as many digits as it has.
    pub(super) fn common_type<'v>(
        values: impl IntoIterator<Item = &'v Typed>,
        what: &str,
    ) -> Result<Type> {
        let values = values.into_iter().map(|it| {
            (
                &it.sql_type,
                it.expr.as_literal().is_some_and(datafusion::common::ScalarValue::is_null),
            )
        });
        common_type(values).map_err(|[a, b]| {
            Error::new("42804", format!("the types {a} and {b} in {what} cannot be matched"))
                .hint("cast one of the values")
        })
    }

    /// Converts a value to the type that it shares with others.
    pub(crate) fn unify(&mut self, value: Typed, common: &Type) -> Result<Typed> {
        self.convert(value, &common.clone().into(), Context::Explicit)
    }

    /// Returns an expression that Arrow compares as SQL compares the value.
    ///
    /// # Errors
    /// Fails if the type has no equality or no order.
    pub fn key(&mut self, value: &Typed, purpose: Purpose) -> Result<Typed> {
        let value = self.known(value.clone())?;
        let Some(key_type) = key::key_type(&value.sql_type, purpose)? else { return Ok(value) };
        if let Some(literal) = value.expr.as_literal().and_then(|it| it.to_array().ok()) {
            let key = key::array(&value.sql_type, &literal, purpose, &self.environment)?;
            return Typed::constant(
                &pyralog_values::column::Reader::new(&key_type, &key).get(0),
                key_type,
            );
        }
        self.call_as(
            if purpose == Purpose::Order { "$order_key" } else { "$key" },
            vec![value],
            key_type,
        )
    }

    /// Gives an expression of `DataFusion`, whose values have the Arrow type `from`, the representation of a type.
    ///
    /// # Errors
    /// Fails if the statement is interrupted.
    pub fn conform(&mut self, expr: Expr, from: &DataType, to: Type) -> Result<Typed> {
        let wanted = to.arrow();
        if *from == wanted && !has_floats(&to) {
            return Ok(Typed::new(expr, to));
        }
        if from.is_integer() && wanted.is_integer() || from.is_string() && matches!(to, Type::Text)
        {
            return Ok(Typed::new(arrow_cast(expr, wanted), to));
        }
        self.call_as("$import", vec![Typed::new(expr, to.clone())], to)
    }
}

/// Returns the function that converts between text and an OID that is shown as a name.
fn catalog_conversion(value: &Typed, to: &Type, context: Context) -> Option<String> {
    let is_text = |it: &Type| it.category() == pyralog_values::Category::String;
    match (&value.sql_type, to) {
        (Type::Oid(OidKind::Plain), _) | (_, Type::Oid(OidKind::Plain)) => None,
        _ if value.literal().is_some_and(|it| it.is_null()) => None,
        (from, Type::Oid(_)) if is_text(from) || *from == Type::Unknown => {
            Some(format!("{}in", to.internal_name()))
        }
        (from @ Type::Oid(_), _) if is_text(to) && context > Context::Implicit => {
            Some(format!("{}out", from.internal_name()))
        }
        _ => None,
    }
}

fn no_cast(from: &Type, to: &Type, context: Context) -> Error {
    match cast::context(from, to) {
        None if context == Context::Explicit => {
            Error::new("42846", format!("a value of type {from} cannot be cast to {to}"))
        }
        None => Error::new("42804", format!("a value of type {from} cannot be used as {to}")),
        Some(_) => Error::new(
            "42804",
            format!("a value of type {from} cannot be used as {to} without a cast"),
        )
        .hint(format!("write CAST(… AS {to})")),
    }
}

/// Returns whether Arrow's cast between two types never fails and gives the result of ours.
fn is_widening(from: &Type, to: &Type) -> bool {
    match (from.digits(), to.digits()) {
        (Some(own), Some(wider)) => {
            own.0 <= wider.0 && own.1 <= wider.1 && (from.is_integer() || !to.is_integer())
        }
        _ => *to == Type::Double && (from.is_integer() || *from == Type::Real),
    }
}

fn has_part(whole: &Type, test: fn(&Type) -> bool) -> bool {
    match whole {
        Type::Array(part) | Type::Map(part) => has_part(part, test),
        Type::Record(fields) => fields.iter().any(|it| has_part(&it.1, test)),
        other => test(other),
    }
}

pub(super) fn has_floats(sql_type: &Type) -> bool {
    has_part(sql_type, |it| matches!(it, Type::Real | Type::Double))
}

fn depends_on_zone(sql_type: &Type) -> bool {
    has_part(sql_type, |it| matches!(it, Type::TimestampTz | Type::Nanoseconds { has_zone: true }))
}

/// Returns what is known about a number or nested arrays once they are a tensor.
fn tensor_source(source: &Type) -> Option<pyralog_tensor::TensorType> {
    use pyralog_tensor::{Element, TensorType};
    let (element, shape) = match source {
        Type::Array(inner) => {
            let inner = tensor_source(inner)?;
            (inner.element(), inner.shape().map(|it| [vec![None], it].concat()))
        }
        Type::Tensor(it) => (it.element(), it.shape()),
        Type::Boolean => (Some(Element::Bool), Some(Vec::new())),
        Type::SmallInt => (Some(Element::I16), Some(Vec::new())),
        Type::Integer | Type::BigInt => (Some(Element::I64), Some(Vec::new())),
        Type::Real => (Some(Element::F32), Some(Vec::new())),
        other => (other.is_number().then_some(Some(Element::F64))?, Some(Vec::new())),
    };
    TensorType::new(element, shape.as_deref()).ok()
}
