//! An expression with its SQL type.

use std::sync::Arc;

use datafusion::arrow::datatypes::Field;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, lit};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use pyralog_values::column::{self, Reader};
use pyralog_values::{Datum, Result, Type};

use super::Parameter;
use crate::functions::from_datafusion;

/// An expression whose values have the representation of a type.
#[derive(Clone, Debug, PartialEq)]
pub struct Typed {
    /// The expression.
    pub expr: Expr,
    /// The type.
    pub sql_type: Type,
}

impl Typed {
    /// Combines an expression with its type.
    #[must_use]
    pub fn new(expr: Expr, sql_type: Type) -> Self {
        Self { expr, sql_type }
    }

    /// Returns a literal.
    ///
    /// # Errors
    /// Fails if the type cannot hold the value.
    pub fn constant(value: &Datum<'_>, sql_type: Type) -> Result<Self> {
        Ok(Self::new(lit(scalar(value, &sql_type)?), sql_type))
    }

    /// Returns the null of a type.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "it does not panic")]
    pub fn null(sql_type: Type) -> Self {
        Self::constant(&Datum::Null, sql_type).expect("every type has a null")
    }

    /// Returns the value of a literal.
    #[must_use]
    pub fn literal(&self) -> Option<Datum<'static>> {
        let array = self.expr.as_literal()?.to_array().ok()?;
        Some(Reader::new(&self.sql_type, &array).get(0).into_owned())
    }

    /// Computes the expression, if it is a constant. Otherwise returns it unchanged.
    #[must_use]
    pub fn folded(self) -> Self {
        if self.expr.as_literal().is_some() || self.expr.any_column_refs() {
            return self;
        }
        match ExprSimplifier::new(SimplifyContext::default()).simplify(self.expr.clone()) {
            Ok(expr @ Expr::Literal(..)) => Self { expr, ..self },
            _ => self,
        }
    }

    pub(crate) fn boolean(expr: Expr) -> Self {
        Self::new(expr, Type::Boolean)
    }

    pub(crate) fn text(text: impl Into<String>, sql_type: Type) -> Self {
        Self::new(lit(ScalarValue::Utf8View(Some(text.into()))), sql_type)
    }

    pub(crate) fn big_integer(value: i64) -> Self {
        Self::new(lit(value), Type::BigInt)
    }

    pub(super) fn parameter(name: &str, parameter: &Parameter) -> Self {
        let placeholder = || {
            let field = Arc::new(Field::new(name, parameter.sql_type.arrow(), true));
            Expr::Placeholder(Placeholder::new_with_field(name.to_owned(), Some(field)))
        };
        Self::new(parameter.value.clone().map_or_else(placeholder, lit), parameter.sql_type.clone())
    }

    /// Moves the value out, and leaves an invalid one.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(Expr::default(), Type::Unknown))
    }

    /// Returns the content of a literal that is represented as text.
    pub(super) fn literal_text(&self) -> Option<&str> {
        self.expr.as_literal()?.try_as_str()?
    }

    /// Returns whether the value is a literal or a parameter, which needs no column.
    pub(super) fn is_input(&self) -> bool {
        matches!(self.expr, Expr::Literal(..) | Expr::Placeholder(_))
    }
}

pub(super) fn scalar(value: &Datum<'_>, sql_type: &Type) -> Result<ScalarValue> {
    ScalarValue::try_from_array(&column::collect(sql_type, [value.borrowed()])?, 0)
        .map_err(from_datafusion)
}
