//! The catalog functions for identifiers, and for the names of types, including those of pgvector.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::execution::FunctionRegistry as _;
use datafusion::logical_expr::{ScalarUDF, Signature, Volatility};
use datafusion::prelude::SessionContext;
use pyralog_engine::{invoke, scalar_function};

use super::identifiers::{folded, quote};
use crate::output::postgres::oid;

/// Corrects the catalog's `format_type`, `parse_ident` and `quote_ident`.
pub(super) fn register(context: &SessionContext) -> Result<()> {
    let signature = |count| Signature::any(count, Volatility::Stable);
    context.register_udf(scalar_function(
        "quote_ident",
        signature(1),
        Some(DataType::Utf8),
        |all| {
            let names = cast(&all[0], &DataType::Utf8)?;
            let quoted = names.as_string::<i32>().iter().map(|it| it.map(quote));
            Ok(Arc::new(quoted.collect::<StringArray>()))
        },
    ));
    let built_in = context.udf("format_type")?;
    let body = move |arguments: &[ArrayRef]| format_types(&built_in, arguments);
    context.register_udf(scalar_function("format_type", signature(2), Some(DataType::Utf8), body));
    let built_in = context.udf("parse_ident")?;
    let (arguments, result) =
        (built_in.signature().clone(), built_in.return_type(&[DataType::Utf8])?);
    context.register_udf(scalar_function(
        "parse_ident",
        arguments,
        Some(result.clone()),
        move |all| {
            let texts = cast(&all[0], &DataType::Utf8)?;
            let mut all = all.to_vec();
            all[0] = Arc::new(
                texts.as_string::<i32>().iter().map(|it| it.map(folded)).collect::<StringArray>(),
            );
            invoke(&built_in, &all, result.clone())
        },
    ));
    Ok(())
}

pub(super) fn type_oid(name: &str) -> Option<u32> {
    match name.trim_start_matches("public.") {
        name if let Some(element) = name.strip_prefix('_') => {
            oid::array_of(oid::type_named(element)?)
        }
        name => oid::type_named(name),
    }
}

fn format_types(built_in: &ScalarUDF, arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let [oids, modifiers] =
        [cast(&arguments[0], &DataType::Int64)?, cast(&arguments[1], &DataType::Int64)?];
    let names = invoke(built_in, &[Arc::clone(&oids), Arc::clone(&modifiers)], DataType::Utf8)?;
    let types = oids.as_primitive::<Int64Type>().iter().zip(modifiers.as_primitive::<Int64Type>());
    let names = types.zip(names.as_string::<i32>()).map(|((oid, modifier), name)| {
        match (u32::try_from(oid?), modifier) {
            (Ok(oid @ (oid::VECTOR | oid::HALFVEC)), Some(dimensions @ 1..)) => {
                Some(format!("{}({dimensions})", oid::name(oid)))
            }
            (Ok(oid @ (oid::VECTOR | oid::HALFVEC)), _) => Some(oid::name(oid)),
            _ => name.map(str::to_owned),
        }
    });
    Ok(Arc::new(names.collect::<StringArray>()))
}
