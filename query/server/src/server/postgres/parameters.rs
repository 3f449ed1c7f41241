//! Makes the parameters of a portal from the values of `Bind`, or from the arguments of `EXECUTE`.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::common::{DFSchema, ScalarValue};
use pyralog_engine::failure::Failure;
use pyralog_engine::row_expression;
use pyralog_sql::ast::Expr;
use pyralog_sql::{Binder, NoCatalog, Options, Parameter};
use pyralog_values::cast::Context;
use pyralog_values::{Datum, Environment, Error, OidKind, Type, binary, text};

use super::fields::utf8;
use crate::arguments::{numeric, untyped};
use crate::output::postgres::oid;

/// Decodes a value of a type, for which the client has specified the OID `declared`. `None` is null.
///
/// The client knows a type that `PostgreSQL` lacks as `text` or `json`. Its value is resolved like a literal.
pub(super) fn decode(
    value: Option<&[u8]>,
    (sql_type, declared): (&Type, u32),
    is_binary: bool,
    environment: &Environment,
) -> Result<Parameter, Failure> {
    let sent_type = oid::to_type(oid::of(sql_type));
    let is_exact = sent_type == sql_type.general();
    // Only the system catalog can look up the name of an object.
    let is_name = matches!(sent_type, Type::Oid(kind) if kind != OidKind::Plain);
    let datum = match value {
        None => Datum::Null,
        Some(_) if is_binary && *sql_type == Type::Unknown && declared != oid::UNSPECIFIED => {
            return Err(Error::unsupported(format!("the binary format of type {declared}"))
                .hint("send the value as text")
                .into());
        }
        Some(bytes) if is_binary => binary::parse(&sent_type, bytes, environment)?,
        Some(bytes) if is_exact && !is_name => text::parse(&sent_type, utf8(bytes)?, environment)?,
        Some(bytes) => return Ok(untyped(Some(utf8(bytes)?.to_owned()))),
    };
    Ok(match datum {
        datum if !is_exact => {
            untyped(datum.non_null().map(|it| text::to_string(&sent_type, it, environment)))
        }
        Datum::Numeric(value) => numeric(value)?,
        datum => Parameter::new(&datum, sent_type)?,
    })
}

/// Evaluates the arguments of `EXECUTE`, which has these `parameters` itself, for a statement with parameters of these types.
pub(super) fn evaluate(
    arguments: &[Expr],
    types: &[Type],
    parameters: Vec<Parameter>,
    environment: Environment,
) -> Result<Vec<Parameter>, Failure> {
    if arguments.len() != types.len() {
        return Err(Failure::usage(format!(
            "the statement requires {} parameters, but {} were supplied",
            types.len(),
            arguments.len()
        )));
    }
    let (mut binder, schema) =
        (Binder::new(&NoCatalog, Options { environment, parameters }), DFSchema::empty());
    let one_row = RecordBatchOptions::new().with_row_count(Some(1));
    let row = RecordBatch::try_new_with_options(Arc::clone(schema.inner()), Vec::new(), &one_row)?;
    let values = arguments.iter().zip(types).map(|(argument, sql_type)| {
        let mut value = binder.expression(argument)?;
        // An argument beside a field of a log acts like a literal.
        if !matches!(sql_type, Type::Unknown | Type::Mixed | Type::TimestampText) {
            value = binder.convert(value, &sql_type.clone().into(), Context::Assignment)?;
        }
        let values = row_expression(value.expr, &schema)?.1.evaluate(&row)?.into_array(1)?;
        Ok(Parameter {
            sql_type: value.sql_type,
            value: Some(ScalarValue::try_from_array(&values, 0)?),
        })
    });
    values.collect()
}
