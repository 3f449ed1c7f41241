//! Makes scalar SQL functions from closures over arrays.

use std::fmt;
use std::hash::{Hash, Hasher};

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// Returns a function whose `body` gets arrays of one length. Without a `result` type, it has that of the first argument.
///
/// Functions with the same name, signature and result type are equal, so the name must identify what `body` computes.
pub fn scalar_function(
    name: &str,
    signature: Signature,
    result: Option<DataType>,
    body: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    ArrayFunction { identity: (name.to_owned(), signature, result), body: Box::new(body) }.into()
}

/// Returns an immutable [`scalar_function`] from one type to another.
pub(crate) fn conversion(
    name: &str,
    [from, to]: [DataType; 2],
    body: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    let signature = Signature::exact(vec![from], Volatility::Immutable);
    scalar_function(name, signature, Some(to), move |arguments| body(&arguments[0]))
}

type Body = dyn Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync;

struct ArrayFunction {
    identity: (String, Signature, Option<DataType>),
    body: Box<Body>,
}

impl ScalarUDFImpl for ArrayFunction {
    fn name(&self) -> &str {
        &self.identity.0
    }

    fn signature(&self) -> &Signature {
        &self.identity.1
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(self.identity.2.clone().unwrap_or_else(|| arguments[0].clone()))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        (self.body)(&ColumnarValue::values_to_arrays(&call.args)?).map(ColumnarValue::Array)
    }
}

impl fmt::Debug for ArrayFunction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl PartialEq for ArrayFunction {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl Eq for ArrayFunction {}

impl Hash for ArrayFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity.hash(state);
    }
}
