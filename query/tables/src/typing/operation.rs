//! A function that [typing](super) inserts into an expression. Its arguments already have the right types.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use pyralog_engine::error::external;

use super::coercion::Typer;
use crate::column_type::ColumnType;

/// The name of the conversion of a summand. The name of the sum does not mention it.
pub(super) const SUMMAND: &str = "summand";

type Body = dyn Fn(&[ArrayRef]) -> crate::error::Result<ArrayRef> + Send + Sync;

struct Operation {
    /// The name, which identifies the computation together with the types of the arguments and the result.
    name: String,
    result: FieldRef,
    signature: Signature,
    body: Box<Body>,
}

impl Typer<'_> {
    /// Returns a call of `body`, which gets arrays of one length.
    pub(super) fn call(
        &self,
        (name, result): (impl ToString, ColumnType),
        arguments: Vec<Expr>,
        body: impl Fn(&[ArrayRef]) -> crate::error::Result<ArrayRef> + Send + Sync + 'static,
    ) -> Expr {
        let operation = Operation {
            name: name.to_string(),
            result: Arc::new(result.field("", &self.time_zone)),
            signature: Signature::any(arguments.len(), Volatility::Immutable),
            body: Box::new(body),
        };
        ScalarUDF::from(operation).call(arguments)
    }
}

/// Returns the result of a call, if its function is an operation.
pub(super) fn result_field(call: &ScalarFunction) -> Option<FieldRef> {
    call.func.inner().downcast_ref::<Operation>().map(|it| Arc::clone(&it.result))
}

impl ScalarUDFImpl for Operation {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        let names: Vec<_> = arguments.iter().map(|it| it.schema_name().to_string()).collect();
        Ok(match &names[..] {
            [value] if self.name == SUMMAND => value.clone(),
            [left, right] if self.name.len() == 1 => format!("({left} {} {right})", self.name),
            _ => format!("{}({})", self.name, names.join(",")),
        })
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.data_type().clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&self.result))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result =
            (self.body)(&ColumnarValue::values_to_arrays(&call.args)?).map_err(external)?;
        if call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_))) {
            return ScalarValue::try_from_array(&result, 0).map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(result))
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl PartialEq for Operation {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.result == other.result
    }
}

impl Eq for Operation {}

impl Hash for Operation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}
