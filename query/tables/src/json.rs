//! The types `json` and `jsonb`, with the operators and functions that `PostgreSQL` has for them.
//!
//! A `jsonb` value is its canonical text in the Arrow type [`JSONB`], which no log and no other column has. Unlike field
//! metadata, a type survives every expression and plan node. A `json` value is its original text, tagged in the field metadata.
//! [`extend`] is applied only for the statements that use JSON.
//!
//! [`syntax`] rewrites a statement, [`operators`] chooses functions by the types of operands, and [`comparison`] makes a plan
//! compare `jsonb` values by their keys.

mod argument;
mod comparison;
mod functions;
mod operators;
pub(crate) mod syntax;
mod text_operands;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, LargeStringArray};
use datafusion::arrow::compute::cast;
use datafusion::common::DFSchema;
use datafusion::execution::{FunctionRegistry as _, SessionState, SessionStateBuilder};
use datafusion::logical_expr::{Expr as Logical, ExprSchemable as _};
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Expr;
use pyralog_documents::{DocumentError, Jsonb};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Session;
use pyralog_engine::statement::call;
pub use pyralog_engine::{JSONB, is_json};

use crate::dialect::quoted;
use crate::error::{Result, arrow, fail};
use crate::expression::Scope;
pub(crate) use comparison::has_jsonb;

/// The end of the message for an expression that would have to parse text as JSON.
pub const MIXED_TYPES: &str = "jsonb with another type";

/// The function that returns the text which a unique index stores for a `jsonb` value.
pub(crate) const EQUALITY_KEY: &str = "jsonb_key";

/// Returns a state that also has the operators and functions of JSON.
pub(crate) fn extend(state: SessionState) -> SessionState {
    let mut state = SessionStateBuilder::new_from_existing(state)
        .with_analyzer_rule(Arc::new(comparison::CompareJsonb));
    let rules = &mut state.analyzer().get_or_insert_default().rules;
    rules.insert(0, Arc::new(text_operands::ParseTextOperands));
    state.expr_planners().get_or_insert_default().insert(0, Arc::new(operators::JsonOperators));
    state.scalar_functions().get_or_insert_default().extend(functions::all().map(Arc::new));
    state.build()
}

/// Returns whether [`extend`] has been applied to the state of a context.
pub(crate) fn is_enabled(context: &SessionContext) -> bool {
    context.udf(EQUALITY_KEY).is_ok()
}

/// Prepares a statement without tables, and the session that runs only this statement, for JSON.
pub(crate) fn enable(session: &Session, statement: &mut Statement) {
    syntax::adapt(statement);
    let state = extend(session.context().state());
    *session.context().state_ref().write() = state;
}

/// Returns the expression that an index on an expression stores.
pub(crate) fn indexed_form(scope: Scope<'_>, expr: &Expr) -> Result<Expr> {
    let column =
        scope.slot(expr).map(|slot| Expr::Identifier(quoted(scope.tables[0].1.label(slot))));
    let value = scope.slot(expr).map_or_else(|| scope.plan(expr), |slot| Ok(scope.column(slot)))?;
    let expr = column.unwrap_or_else(|| expr.clone());
    Ok(if *value.field.data_type() == JSONB { call(EQUALITY_KEY, vec![expr]) } else { expr })
}

/// Gives a string literal or a parameter the type of another operand, if that is `jsonb`.
pub(crate) fn resolve(value: &mut Logical, other: &Logical, schema: &DFSchema) {
    if other.get_type(schema).is_ok_and(|it| it == JSONB) && operators::is_untyped(value, schema) {
        *value = functions::call("$jsonb", vec![std::mem::take(value)]);
    }
}

/// Converts texts to `jsonb`.
pub(crate) fn canonical(texts: &ArrayRef) -> Result<ArrayRef> {
    let texts = cast(texts, &JSONB).map_err(arrow)?;
    let convert = |text| Jsonb::parse(text).and_then(|it| it.to_text()).map_err(rejected);
    let values = texts.as_string::<i64>().iter().map(|text| text.map(convert).transpose());
    Ok(Arc::new(values.collect::<Result<LargeStringArray>>()?))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn rejected(error: DocumentError) -> Failure {
    let code = match error {
        DocumentError::Invalid { input: "operand", .. } => "22023",
        DocumentError::Invalid { .. } => "22P02",
        _ => "54000",
    };
    fail(code, error.to_string())
}
