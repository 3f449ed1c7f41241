//! Corrects the built-in `date_bin`, which counts months in UTC, and returns null for a time that nanoseconds cannot hold.

use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::functions::datetime::date_bin;
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use super::local_times::{is_utc, map_times};
use crate::time_text::{instant, with_offset};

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

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if let [ColumnarValue::Scalar(stride), times, ColumnarValue::Scalar(origin)] =
            &mut call.args[..]
            && matches!(stride, ScalarValue::IntervalMonthDayNano(Some(it)) if it.months != 0)
            && let DataType::Timestamp(_, Some(name)) = times.data_type()
            && !is_utc(&name)
        {
            let zone: Tz = name.parse()?;
            let to_local = |times: ArrayRef| {
                map_times(&times, times.data_type(), |_, time| {
                    Some(with_offset(time, zone).naive_local().and_utc())
                })
            };
            *times = ColumnarValue::Array(to_local(times.to_array(call.number_rows)?)?);
            *origin = ScalarValue::try_from_array(&to_local(origin.to_array()?)?, 0)?;
            let bins = self.checked_bins(call)?.into_array(1)?;
            return map_times(&bins, bins.data_type(), |_, bin| instant(bin.naive_utc(), zone))
                .map(ColumnarValue::Array);
        }
        self.checked_bins(call)
    }
}

impl DateBin {
    fn checked_bins(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        let nulls = |value: &ColumnarValue| match value {
            ColumnarValue::Array(values) => values.logical_null_count(),
            ColumnarValue::Scalar(value) => usize::from(value.is_null()) * rows,
        };
        let expected = call.args.iter().map(nulls).max().unwrap_or_default();
        let bins = self.0.invoke_with_args(call)?;
        if nulls(&bins) > expected {
            return exec_err!(
                "date_bin needs a time between the years 1678 and 2261, within 292 years of its origin\nuse date_trunc, or exclude such rows"
            );
        }
        Ok(bins)
    }
}
