//! The catalog functions for the sizes of tables.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringArray, new_null_array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::logical_expr::{Signature, Volatility};
use datafusion::prelude::SessionContext;
use pyralog_engine::scalar_function;

/// Adds `pg_size_pretty`, and the size functions. These return null, because all tables of a database share their storage.
pub(super) fn register(context: &SessionContext) {
    let function = |name, result, body: fn(&[_]) -> _| {
        let signature = Signature::variadic_any(Volatility::Stable);
        context.register_udf(scalar_function(name, signature, Some(result), body));
    };
    for name in [
        "pg_database_size",
        "pg_indexes_size",
        "pg_relation_size",
        "pg_table_size",
        "pg_total_relation_size",
    ] {
        function(name, DataType::Int64, |all| Ok(new_null_array(&DataType::Int64, all[0].len())));
    }
    function("pg_size_pretty", DataType::Utf8, |all| {
        let sizes = cast(&all[0], &DataType::Int64)?;
        let texts = sizes.as_primitive::<Int64Type>().iter().map(|it| it.map(pretty));
        Ok(Arc::new(texts.collect::<StringArray>()))
    });
}

/// Rounds a size to the first unit in which it is less than 10,240.
fn pretty(bytes: i64) -> String {
    const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];
    let rounded = |power: usize| (bytes.unsigned_abs() + (1 << (10 * power)) / 2) >> (10 * power);
    let power = (0..UNITS.len()).find(|it| rounded(*it) < 10_240).unwrap_or(UNITS.len() - 1);
    format!("{}{} {}", if bytes < 0 { "-" } else { "" }, rounded(power), UNITS[power])
}
