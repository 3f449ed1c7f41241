//! Makes scalar SQL functions from closures over arrays.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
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

/// Gives a string that stands for a column the metadata of that column, which `CASE` drops. It holds types such as `json`.
pub(crate) fn with_metadata(value: Expr, column: &Field) -> Expr {
    if column.metadata().is_empty() || !column.data_type().is_string() {
        return value;
    }
    let field = Arc::new(column.clone().with_name("").with_nullable(true));
    let signature = Signature::exact(vec![column.data_type().clone()], Volatility::Immutable);
    ScalarUDF::from(WithMetadata(field, signature)).call(vec![value])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct WithMetadata(FieldRef, Signature);

impl ScalarUDFImpl for WithMetadata {
    fn name(&self) -> &'static str {
        "with_type"
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.0.data_type().clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&self.0))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(call.args.swap_remove(0))
    }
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
