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
use pyralog_engine::arguments::{index, placeholder_index, placeholders, prepare_json};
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
    /// Whether a parameter is assigned to JSON, if it is assigned.
    is_json: BTreeMap<usize, bool>,
    /// The values from which a function builds a document, with the type of that document.
    members: BTreeMap<usize, DataType>,
    /// The parameters that are strings, as opposed to the JSON text of a collection.
    strings: BTreeSet<usize>,
}

/// A visitor that casts placeholders to these types.
#[derive(Default)]
struct Casts(BTreeMap<usize, DataType>);

impl Places {
    pub(crate) async fn of(statement: &mut Statement, connection: &Connection) -> Self {
        let mut places = Self::default();
        if let Statement::Statement(sql) = statement {
            places.is_json = connection.assigned_parameters(sql).await;
        }
        visit(statement, &mut places);
        places
    }

    /// Fails if a prepared statement compares JSON with a string that it would read as another document. Other strings fail later.
    pub(crate) async fn check_strings(
        &self,
        statement: &Statement,
        parameters: &[ScalarValue],
        (connection, session): (&Connection, &mut Session),
    ) -> Result<(), Failure> {
        let is_ambiguous = |at: &usize| {
            let text = parameters.get(*at).and_then(|it| it.try_as_str()?);
            !self.is_json.contains_key(at)
                && self.strings.contains(at)
                && text.is_some_and(|it| serde_json::from_str::<&RawValue>(it).is_ok())
        };
        // Only the operands of comparisons are still placeholders.
        let names = placeholders(statement);
        let ambiguous: BTreeSet<_> =
            names.iter().filter_map(|it| index(it)).filter(is_ambiguous).collect();
        if ambiguous.is_empty() {
            return Ok(());
        }
        let mut untyped = parameters.to_vec();
        for at in &ambiguous {
            untyped[*at] = ScalarValue::Null;
        }
        session.bind(untyped);
        let described = Box::pin(connection.describe(session, statement)).await;
        for (name, field) in described.into_iter().flat_map(|it| it.arguments) {
            if let Some(at) = index(&name).filter(|it| ambiguous.contains(it))
                && field.is_some_and(|it| values::is_document(&it))
            {
                let text =
                    format!("the string {:.80} is compared with JSON", parameters[at].to_string());
                let hint = "write (to_jsonb v) for a JSON string, or cast it to jsonb to parse it";
                return Err(Failure::usage(text).with_sqlstate("42883").hint(hint));
            }
        }
        Ok(())
    }

    /// Prepares the statement for its values, and returns those to bind.
    pub(crate) fn prepare(
        &mut self,
        statement: &mut Statement,
        values: &Vector,
        meter: &mut Meter,
    ) -> Result<Vec<ScalarValue>, Failure> {
        let (mut texts, mut casts, mut bytes) = (Vec::new(), Casts::default(), 0);
        for (at, value) in values.elements().enumerate() {
            let document = self.document_type(at, value);
            let is_json = document.is_some() || self.is_json.get(&at) == Some(&true);
            let mut text = values::argument(value, is_json, meter).map_err(failure)?;
            self.strings.extend(matches!(value, Value::String(_)).then_some(at));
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
        if let Expr::Function(call) = expr {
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
