//! Passes the values of a program to a statement.
//!
//! Most behave like literals. A decimal needs a cast, because `10M` would be an integer, and `9.50M` a double outside of tables.
//! A value becomes a document where the statement needs JSON, because the string `"12"` would be read as a number.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DECIMAL128_MAX_PRECISION;
use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{CastKind, DataType, ExactNumberInfo, Expr, VisitorMut};
use pyralog_batuta::{Meter, Value, Vector};
use pyralog_engine::arguments::{index, placeholder_index, prepare_json};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::padded::NUMBER_SCALE;
use pyralog_engine::session::Session;
use pyralog_engine::statement::{arguments, dotted, visit};
use pyralog_tables::Connection;
use serde_json::value::{RawValue, to_raw_value};

use crate::limits::ARGUMENTS_BYTES_MAX;
use crate::values::{self, failure, is_json_null};

/// The places of a statement's parameters, by index.
#[derive(Default)]
pub(crate) struct Places {
    /// Whether the column or the operand that a parameter stands for is JSON, if that is known.
    is_json: BTreeMap<usize, bool>,
    /// The values from which a function builds a document, with the type of that document.
    members: BTreeMap<usize, DataType>,
    /// The operands of casts, in which a string is the text of a value.
    cast: BTreeSet<usize>,
}

/// A visitor that casts placeholders to these types.
#[derive(Default)]
struct Casts(BTreeMap<usize, DataType>);

impl Places {
    /// Finds the places that matter to these values.
    pub(crate) async fn of(
        statement: &mut Statement,
        values: &Vector,
        (connection, session): (&Connection, &mut Session),
    ) -> Self {
        let mut places = Self::default();
        if let Statement::Statement(sql) = statement {
            places.is_json = connection.assigned_parameters(sql).await;
        }
        visit(statement, &mut places);
        // Only the planner knows the other operands. It is needed only for a string that would be read as another document.
        let is_open = |at: &usize| !places.is_json.contains_key(at) && !places.cast.contains(at);
        let is_ambiguous = |at: &usize| matches!(values.get(*at), Some(Value::String(it)) if serde_json::from_str::<&RawValue>(it).is_ok());
        let ambiguous: BTreeSet<_> =
            (0..values.len()).filter(is_open).filter(is_ambiguous).collect();
        if !ambiguous.is_empty() {
            session.bind(vec![ScalarValue::Null; values.len()]);
            let described = Box::pin(connection.describe(session, statement)).await;
            for (name, field) in described.into_iter().flat_map(|it| it.arguments) {
                let at = index(&name).filter(|it| ambiguous.contains(it));
                places.is_json.extend(at.zip(field.map(|it| values::is_document(&it))));
            }
        }
        places
    }

    /// Prepares the statement for its values, and returns those to bind.
    pub(crate) fn prepare(
        &self,
        statement: &mut Statement,
        values: &Vector,
        meter: &mut Meter,
    ) -> Result<Vec<ScalarValue>, Failure> {
        let (mut texts, mut casts, mut bytes) = (Vec::new(), Casts::default(), 0);
        for (at, value) in values.elements().enumerate() {
            let document = self.document_type(at, value);
            let is_json = document.is_some() || self.is_json.get(&at) == Some(&true);
            let mut text = values::argument(value, is_json, meter).map_err(failure)?;
            casts.0.extend(document.map(|it| (at, it)));
            if value.is_decimal() && !is_json {
                let (digits, data_type) = as_numeric(text.get());
                text = to_raw_value(digits).expect("a string is JSON");
                casts.0.insert(at, data_type);
            }
            bytes += text.get().len();
            if bytes > ARGUMENTS_BYTES_MAX {
                let text =
                    format!("the values of a statement can have {} MiB", ARGUMENTS_BYTES_MAX >> 20);
                return Err(Failure::new(Status::Failure, text).with_sqlstate("54000"));
            }
            texts.push(text);
        }
        visit(statement, &mut casts);
        prepare_json(statement, &texts)
    }

    /// Returns the type of a value that only JSON can represent, if its place would take it for text or for null.
    fn document_type(&self, at: usize, value: &Value) -> Option<DataType> {
        let member = self.members.get(&at).cloned();
        match value {
            Value::List(_) | Value::Vector(_) | Value::Map(_) | Value::Set(_) => member,
            _ if is_json_null(value) && !self.is_json.contains_key(&at) => {
                member.or(Some(DataType::JSONB))
            }
            _ => None,
        }
    }
}

impl VisitorMut for Places {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Cast { expr, .. } = expr {
            self.cast.extend(placeholder_index(expr));
        } else if let Expr::Function(call) = expr {
            let (name, arguments) = (dotted(&call.name).to_lowercase(), arguments(call));
            let mut parameters = arguments.into_iter().flatten().map(placeholder_index);
            if name == "jsonb_set" {
                self.is_json.extend(parameters.nth(2).flatten().map(|at| (at, true)));
            } else if name.starts_with("to_json") || name.contains("_build_") {
                let result = if name.contains("jsonb") { DataType::JSONB } else { DataType::JSON };
                self.members.extend(parameters.flatten().map(|at| (at, result.clone())));
            }
        }
        ControlFlow::Continue(())
    }
}

impl VisitorMut for Casts {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(data_type) = placeholder_index(expr).and_then(|it| self.0.get(&it)).cloned() {
            let (kind, value) = (CastKind::Cast, Box::new(expr.clone()));
            *expr = Expr::Cast { kind, expr: value, data_type, array: false, format: None };
        }
        ControlFlow::Continue(())
    }
}

/// Returns the digits of a decimal without the trailing zeros that no `numeric` can hold, and its type.
fn as_numeric(mut digits: &str) -> (&str, DataType) {
    let mut places = digits.split_once('.').map_or(0, |it| it.1.len() as u64);
    while places > NUMBER_SCALE.unsigned_abs().into()
        && let Some(shorter) = digits.strip_suffix('0')
    {
        (digits, places) = (shorter, places - 1);
    }
    // On logs, a quotient of a shorter type would have few places.
    let precision =
        (digits.matches(char::is_numeric).count() as u64).max(DECIMAL128_MAX_PRECISION.into());
    (digits, DataType::Numeric(ExactNumberInfo::PrecisionAndScale(precision, places.cast_signed())))
}
