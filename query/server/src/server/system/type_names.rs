//! The catalog functions that translate between the names and the OIDs of types, including those of pgvector.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Int32Array, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type};
use datafusion::common::Result;
use datafusion::execution::FunctionRegistry as _;
use datafusion::logical_expr::{ScalarFunctionArgs, ScalarUDF, Signature, Volatility};
use datafusion::prelude::SessionContext;
use pyralog_engine::scalar_function;

use crate::output::postgres::oid;

/// No column has the type `bit`, but pgvector's client for psycopg fails unless it finds this OID.
const BIT: u32 = 1560;

/// Adds `to_regtype`, and extends the catalog's `format_type`.
pub(super) fn register(context: &SessionContext) -> Result<()> {
    let signature = |count| Signature::any(count, Volatility::Stable);
    context.register_udf(scalar_function(
        "to_regtype",
        signature(1),
        Some(DataType::Int32),
        |names| {
            let names = cast(&names[0], &DataType::Utf8)?;
            let oids =
                names.as_string::<i32>().iter().map(|it| type_oid(it?).map(u32::cast_signed));
            Ok(Arc::new(oids.collect::<Int32Array>()))
        },
    ));
    let built_in = context.udf("format_type")?;
    let body = move |arguments: &[ArrayRef]| format_types(&built_in, arguments);
    context.register_udf(scalar_function("format_type", signature(2), Some(DataType::Utf8), body));
    Ok(())
}

fn type_oid(name: &str) -> Option<u32> {
    match name.trim_start_matches("public.") {
        "bit" => Some(BIT),
        name if let Some(element) = name.strip_prefix('_') => {
            oid::array_of(oid::type_named(element)?)
        }
        name => oid::type_named(name),
    }
}

fn format_types(built_in: &ScalarUDF, arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let [oids, modifiers] =
        [cast(&arguments[0], &DataType::Int64)?, cast(&arguments[1], &DataType::Int64)?];
    let names = built_in.inner().invoke_with_args(ScalarFunctionArgs {
        args: vec![Arc::clone(&oids).into(), Arc::clone(&modifiers).into()],
        arg_fields: Vec::new(),
        number_rows: oids.len(),
        return_field: Arc::new(Field::new("", DataType::Utf8, true)),
        config_options: Arc::default(),
    });
    let names = names?.into_array(oids.len())?;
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
