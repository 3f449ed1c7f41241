//! Limits the functions whose second argument sets the size of their result. The memory limit of a query does not count that result.

use std::sync::Arc;

use datafusion::arrow::array::{Array as _, AsArray as _};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::length::length;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, exec_err};
use datafusion::functions::{string, unicode};
use datafusion::functions_nested::repeat::array_repeat_udf;
use datafusion::functions_nested::resize::array_resize_udf;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use crate::limits::REPETITION_BYTES_MAX;

/// The size of an element of a list, if it is a string view.
const ELEMENT_BYTES: u64 = 16;

pub(super) fn functions() -> [ScalarUDF; 5] {
    [string::repeat(), unicode::lpad(), unicode::rpad(), array_repeat_udf(), array_resize_udf()]
        .map(|it| Limited(it).into())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Limited(Arc<ScalarUDF>);

impl Limited {
    /// Estimates the size of the result.
    fn bytes(&self, arguments: &[ColumnarValue]) -> Result<u64> {
        let arguments = ColumnarValue::values_to_arrays(&arguments[..2])?;
        let counts = cast(&arguments[1], &DataType::Int64)?;
        let is_repeat = self.name() == "repeat";
        let lengths =
            is_repeat.then(|| cast(&length(&arguments[0])?, &DataType::Int64)).transpose()?;
        let unit = |row| match &lengths {
            Some(it) if it.is_null(row) => 0,
            Some(it) => it.as_primitive::<Int64Type>().value(row).unsigned_abs(),
            None if self.name().starts_with("array") => ELEMENT_BYTES,
            None => 1,
        };
        let counts = counts
            .as_primitive::<Int64Type>()
            .iter()
            .map(|it| it.unwrap_or(0).max(0).unsigned_abs());
        Ok(counts
            .enumerate()
            .map(|(row, it)| it.saturating_mul(unit(row)))
            .fold(0, u64::saturating_add))
    }
}

impl ScalarUDFImpl for Limited {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if self.bytes(&call.args)? > REPETITION_BYTES_MAX {
            let gibibytes = REPETITION_BYTES_MAX >> 30;
            return exec_err!(
                "the results of {} for one batch of rows exceed {gibibytes} GiB",
                self.name()
            );
        }
        self.0.invoke_with_args(call)
    }
}
