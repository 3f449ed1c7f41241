//! `date_bin` that fails for a time that nanoseconds cannot hold. The built-in function would return null.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::functions::datetime::date_bin;
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

pub(super) fn function() -> ScalarUDF {
    DateBin(date_bin()).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DateBin(Arc<ScalarUDF>);

impl ScalarUDFImpl for DateBin {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        self.0.output_ordering(inputs)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        let nulls = |value: &ColumnarValue| match value {
            ColumnarValue::Array(values) => values.logical_null_count(),
            ColumnarValue::Scalar(value) => usize::from(value.is_null()) * rows,
        };
        let expected = call.args.iter().map(nulls).max().unwrap_or_default();
        let bins = self.0.invoke_with_args(call)?;
        if nulls(&bins) > expected {
            return exec_err!(
                "date_bin needs a time between the years 1678 and 2261\nuse date_trunc, or exclude such rows"
            );
        }
        Ok(bins)
    }
}
