//! The functions that rules insert into plans. No statement can call them.

use std::sync::LazyLock;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use serde::{Deserialize, Serialize};

use super::{distinct_rows, hidden_values};
use crate::computed;

/// A function whose result is nullable. Unless it is noted, that has the type of the first argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Helper {
    /// Returns its argument, which the optimizer then does not see.
    Opaque,
    /// Returns a value for each row, even if these are all the same, and counts their memory.
    Materialize,
    /// Removes the content of null structs and lists.
    ClearNulls,
    /// Returns bytes that are equal for equal values.
    EncodeRow,
    /// Returns true, or fails if a number of rows exceeds 1.
    AtMostOne,
}

impl Helper {
    pub(crate) fn call(self, arguments: Vec<Expr>) -> Expr {
        ScalarUDF::from(self).call(arguments)
    }

    /// Replaces a value with a call on it.
    pub(crate) fn wrap(self, value: &mut Expr) {
        *value = self.call(vec![std::mem::take(value)]);
    }
}

impl ScalarUDFImpl for Helper {
    fn name(&self) -> &'static str {
        match self {
            Self::Opaque => "opaque",
            Self::Materialize => "materialize",
            Self::ClearNulls => "clear_nulls",

            Self::EncodeRow => "encode_row",
            Self::AtMostOne => "at_most_one",
        }
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> =
            LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(match self {
            Self::EncodeRow => DataType::BinaryView,
            Self::AtMostOne => DataType::Boolean,
            _ => arguments[0].clone(),
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let first = || call.args[0].to_array(call.number_rows);
        Ok(match self {
            Self::Opaque => call.args[0].clone(),
            Self::Materialize => computed::materialize(&call)?,
            Self::ClearNulls => hidden_values::clear(&first()?)?.into(),
            Self::EncodeRow => distinct_rows::encode(&[first()?])?.into(),
            Self::AtMostOne
                if first()?.as_primitive::<Int64Type>().iter().any(|count| count > Some(1)) =>
            {
                return exec_err!(
                    "more than one row returned by a subquery used as an expression\nuse an aggregate, or ORDER BY with LIMIT 1"
                );
            }
            Self::AtMostOne => ColumnarValue::Scalar(true.into()),
        })
    }
}
