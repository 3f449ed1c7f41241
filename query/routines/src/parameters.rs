//! Passes the values of a program to a statement.
//!
//! Most behave like literals. A value becomes a document where the statement needs JSON, because the string `"12"` would be read as a
//! number.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, TableFactor, Value as Literal, VisitorMut,
};
use pyralog_batuta::{Meter, Value, Vector};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Session;
use pyralog_sql::Parameter;
use pyralog_sql::syntax::{arguments, dotted, visit};
use pyralog_tables::Connection;
use pyralog_values::{Datum, Environment, Numeric, Type, text};

use crate::limits::ARGUMENTS_BYTES_MAX;
use crate::values::{self, failure, is_json_null};

/// The advice for a string that a statement reads as JSON.
pub(crate) const STRING_HINT: &str =
    "write (to_jsonb v) for a JSON string, or cast it to jsonb to parse it";

/// The places of a statement's parameters, by index.
#[derive(Default)]
pub(crate) struct Places {
    /// The parameters that are assigned to JSON, or compared with it.
    documents: BTreeSet<usize>,
    /// The operands of casts, operators and functions, which read a string as it is.
    operands: BTreeSet<usize>,
    /// The values from which a function builds a document, with the type of that document.
    members: BTreeMap<usize, Type>,
    /// Whether a function or a cast returns JSON.
    has_json: bool,
}

impl Places {
    /// Binds values to the parameters of a statement.
    pub(crate) async fn bind(
        statement: &mut Statement,
        values: &Vector,
        (connection, session): (&Connection, &mut Session),
        meter: &mut Meter,
    ) -> Result<(), Failure> {
        let mut places = Self::default();
        visit(statement, &mut places);
        let mut parameters = places.parameters(values, meter)?;
        let open: Vec<_> =
            (0..parameters.len()).filter(|it| !places.operands.contains(it)).collect();
        if !open.is_empty() && (places.has_json || connection.uses_documents(statement).await) {
            let mut inferred = parameters.clone();
            for at in &open {
                inferred[*at] = Parameter { sql_type: Type::Unknown, value: None };
            }
            session.bind(inferred);
            // A statement that is invalid reports that when it runs.
            if let Ok(description) = connection.describe(session, statement).await {
                places.documents.extend(
                    open.into_iter().filter(|it| {
                        description.parameters.get(*it).is_some_and(values::is_document)
                    }),
                );
                parameters = places.parameters(values, meter)?;
            }
        }
        session.bind(parameters);
        Ok(())
    }

    fn parameters(&self, values: &Vector, meter: &mut Meter) -> Result<Vec<Parameter>, Failure> {
        let (mut parameters, mut bytes) = (Vec::new(), 0);
        for (at, value) in values.elements().enumerate() {
            let document = self.document_type(at, value);
            let text = values::text(value, document.is_some(), meter).map_err(failure)?;
            bytes += text.as_ref().map_or(0, String::len);
            if bytes > ARGUMENTS_BYTES_MAX {
                let text =
                    format!("the values of a statement can have {} MiB", ARGUMENTS_BYTES_MAX >> 20);
                return Err(Failure::new(Status::Failure, text).with_sqlstate("54000"));
            }
            let Some(text) = text else {
                parameters.push(Parameter::new(&Datum::Null, Type::Unknown)?);
                continue;
            };
            let sql_type = match (document, value) {
                (Some(document), _) => document,
                (_, Value::True | Value::False) => Type::Boolean,
                (_, Value::Int(it)) if i32::try_from(*it).is_ok() => Type::Integer,
                (_, Value::Int(_)) => Type::BigInt,
                (_, Value::Float(_) | Value::Rational(_)) => {
                    text.parse::<Numeric>()?.decimal_type()
                }
                _ => Type::Unknown,
            };
            parameters.push(Parameter::new(
                &text::parse(&sql_type, &text, &Environment::default())?,
                sql_type,
            )?);
        }
        Ok(parameters)
    }

    /// Returns the type of a value that is passed as a document.
    fn document_type(&self, at: usize, value: &Value) -> Option<Type> {
        let member = self.members.get(&at).cloned();
        match value {
            _ if self.documents.contains(&at) => Some(Type::Unknown),
            Value::List(_) | Value::Vector(_) | Value::Map(_) | Value::Set(_) => member,
            _ if is_json_null(value) && self.operands.contains(&at) => member.or(Some(Type::Jsonb)),
            _ => None,
        }
    }
}

/// Returns the index of the parameter that an expression is.
fn index(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let Literal::Placeholder(name) = &value.value else { return None };
    name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

impl VisitorMut for Places {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: Some(call), .. } = factor {
            // The properties in the result of Cypher are JSON. It cannot be described without the text of its query.
            self.has_json |= dotted(name).eq_ignore_ascii_case("cypher");
            for argument in &call.args {
                if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument {
                    self.operands.extend(index(expr));
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        match expr {
            Expr::Cast { expr, data_type, .. } => {
                self.operands.extend(index(expr));
                self.has_json |= data_type.to_string().to_lowercase().starts_with("json");
            }
            Expr::BinaryOp { op: Eq | NotEq | Lt | LtEq | Gt | GtEq, .. } => {}
            Expr::BinaryOp { left, right, .. } => {
                self.operands.extend(index(left).into_iter().chain(index(right)));
            }
            Expr::Function(call) => {
                let name = dotted(&call.name).to_lowercase();
                let parameters: Vec<_> = arguments(call).into_iter().flatten().map(index).collect();
                self.has_json |= name.contains("json");
                if !["coalesce", "ifnull", "nvl", "nullif"].contains(&&*name) {
                    self.operands.extend(parameters.iter().flatten());
                }
                if name == "jsonb_set" {
                    self.documents.extend(parameters.get(2).copied().flatten());
                } else if name.starts_with("to_json")
                    || name.contains("_build_")
                    || matches!(&*name, "json_agg" | "jsonb_agg")
                {
                    let result = if name.contains("jsonb") { Type::Jsonb } else { Type::Json };
                    self.members
                        .extend(parameters.into_iter().flatten().map(|at| (at, result.clone())));
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
