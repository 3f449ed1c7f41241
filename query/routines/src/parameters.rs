//! Passes the values of a program to a statement.
//!
//! Most behave like literals. A decimal needs a cast, because `10M` would be an integer, and `9.50M` a double outside of tables.
//! A value becomes a document where the statement needs JSON, because the string `"12"` would be read as a number.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DECIMAL128_MAX_PRECISION;
use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, VisitorMut,
};
use pyralog_batuta::{Limits, Meter, Value, Vector};
use pyralog_engine::arguments::{placeholder_index, prepare_json};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::padded::NUMBER_SCALE;
use pyralog_engine::session::Session;
use pyralog_engine::statement::{arguments, arguments_mut, dotted, visit};
use pyralog_tables::{Connection, MIXED_TYPES};
use serde_json::value::{RawValue, to_raw_value};

use crate::limits::ARGUMENTS_BYTES_MAX;
use crate::values::{self, failure, is_json_null};

/// The advice for a string that a statement reads as JSON.
pub(crate) const STRING_HINT: &str =
    "write (to_jsonb v) for a JSON string, or cast it to jsonb to parse it";

/// The places of a statement's parameters, by index.
#[derive(Default)]
pub(crate) struct Places {
    /// Whether a parameter is assigned to JSON, if it is assigned.
    is_json: BTreeMap<usize, bool>,
    /// The values from which a function builds a document, with the type of that document.
    members: BTreeMap<usize, DataType>,
}

/// A visitor that turns these parameters into computed text where they can meet JSON. Unlike a literal, that is never parsed.
/// Its result is only planned.
struct Probe {
    strings: BTreeSet<usize>,
    is_used: bool,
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

    /// Fails if a statement compares JSON with a string that it would read as another document, or chooses between the two.
    /// Other strings fail later.
    pub(crate) async fn check_strings(
        &self,
        statement: &Statement,
        values: &Vector,
        (connection, session): (&Connection, &mut Session),
    ) -> Result<(), Failure> {
        let is_ambiguous = |at: &usize| {
            !self.is_json.contains_key(at)
                && matches!(values.get(*at), Some(Value::String(it)) if serde_json::from_str::<&RawValue>(it).is_ok())
        };
        let mut probe =
            Probe { strings: (0..values.len()).filter(is_ambiguous).collect(), is_used: false };
        if probe.strings.is_empty() {
            return Ok(());
        }
        let mut statement = statement.clone();
        visit(&mut statement, &mut probe);
        if !probe.is_used {
            return Ok(());
        }
        session.bind(self.prepare(&mut statement, values, &mut Meter::new(Limits::default()))?);
        match connection.describe(session, &statement).await {
            Err(cause) if cause.message().contains(MIXED_TYPES) => {
                let text = "a string is compared with JSON, or is an alternative to it";
                Err(Failure::usage(text).with_sqlstate("42883").hint(STRING_HINT))
            }
            _ => Ok(()),
        }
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
        if let Expr::Function(call) = expr {
            let (name, arguments) = (dotted(&call.name).to_lowercase(), arguments(call));
            let mut parameters = arguments.into_iter().flatten().map(placeholder_index);
            if name == "jsonb_set" {
                self.is_json.extend(parameters.nth(2).flatten().map(|at| (at, true)));
            } else if name.starts_with("to_json")
                || name.contains("_build_")
                || matches!(&*name, "json_agg" | "jsonb_agg")
            {
                let result = if name.contains("jsonb") { DataType::JSONB } else { DataType::JSON };
                self.members.extend(parameters.flatten().map(|at| (at, result.clone())));
            }
        }
        ControlFlow::Continue(())
    }
}

impl Probe {
    /// Returns whether an operand is one of the strings, and has been replaced.
    fn replace(&mut self, operand: &mut Expr) -> bool {
        let is_string = placeholder_index(operand).is_some_and(|it| self.strings.contains(&it));
        if is_string {
            *operand = binary(operand.clone(), BinaryOperator::StringConcat, operand.clone());
            self.is_used = true;
        }
        is_string
    }
}

impl VisitorMut for Probe {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let (compared, operands): (Option<Expr>, Vec<&mut Expr>) = match expr {
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right } => {
                (None, vec![left, right])
            }
            Expr::InList { expr, list, .. } => (Some((**expr).clone()), list.iter_mut().collect()),
            Expr::Between { expr, low, high, .. } => (Some((**expr).clone()), vec![low, high]),
            Expr::InSubquery { expr, subquery, .. } => {
                (Some(Expr::Subquery(subquery.clone())), vec![expr])
            }
            Expr::Case { conditions, else_result, .. } => (
                None,
                conditions
                    .iter_mut()
                    .map(|it| &mut it.result)
                    .chain(else_result.as_deref_mut())
                    .collect(),
            ),
            Expr::Function(call)
                if matches!(
                    &*dotted(&call.name).to_lowercase(),
                    "coalesce" | "ifnull" | "nvl" | "nullif"
                ) =>
            {
                (None, arguments_mut(call).collect())
            }
            _ => return ControlFlow::Continue(()),
        };
        let replaced = operands.into_iter().filter_map(|it| self.replace(it).then_some(it)).last();
        // The planner checks the types of `=`, but not of these.
        if let Some((left, right)) = compared.zip(replaced) {
            let equality = binary(left, Eq, right.clone());
            *expr = binary(equality, And, expr.clone());
        }
        ControlFlow::Continue(())
    }
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }))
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
