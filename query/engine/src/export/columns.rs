//! Converts nested columns to JSON text for CSV files, whose cells cannot be nested.

use std::sync::Arc;

use datafusion::arrow::array::StringBuilder;
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::arrow::json::writer::{EncoderOptions, make_encoder};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, LogicalPlanBuilder, Volatility, create_udf,
};

/// Returns a plan with the same columns as `plan`, in which structs, lists and maps are JSON text.
pub(super) fn nested_as_json(plan: Arc<LogicalPlan>) -> Result<LogicalPlan> {
    let columns = plan.schema().iter().map(|(table, field)| {
        let column = Expr::Column(Column::from((table, field)));
        if !field.data_type().is_nested() {
            return column;
        }
        let (input, encode) = (vec![field.data_type().clone()], Arc::new(encode));
        let function = create_udf("to_json", input, DataType::Utf8, Volatility::Immutable, encode);
        function.call(vec![column]).alias_qualified(table.cloned(), field.name())
    });
    let columns: Vec<_> = columns.collect();
    LogicalPlanBuilder::new_from_arc(plan).project(columns)?.build()
}

fn encode(arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    let values = &ColumnarValue::values_to_arrays(arguments)?[0];
    let field = Arc::new(Field::new("", values.data_type().clone(), true));
    let options = EncoderOptions::default();
    let mut encoder = make_encoder(&field, values, &options)?;
    let (mut texts, mut json) = (StringBuilder::new(), Vec::new());
    for row in 0..values.len() {
        if encoder.is_null(row) {
            texts.append_null();
        } else {
            json.clear();
            encoder.encode(row, &mut json);
            texts.append_value(String::from_utf8_lossy(&json));
        }
    }
    Ok(ColumnarValue::Array(Arc::new(texts.finish())))
}
