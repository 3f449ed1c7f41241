//! A scalar SQL function that is defined by a closure. The engine does not convert its arguments.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature,
    TypeSignature, Volatility,
};
use pyralog_engine::error::external;

use crate::error::fail;

/// The name of the conversion of a summand. The name of the sum does not mention it.
pub(crate) const SUMMAND: &str = "summand";

type Body = dyn Fn(&ScalarFunctionArgs) -> crate::error::Result<ArrayRef> + Send + Sync;

pub(crate) struct Function {
    /// The name, which identifies the computation together with the types of the arguments and the result.
    name: String,
    result: FieldRef,
    signature: Signature,
    arguments_min: usize,
    body: Box<Body>,
}

impl Function {
    /// Creates an immutable function. `body` returns a value for each row, or one value if all arguments are constants.
    pub(crate) fn new(
        name: impl Into<String>,
        result: Field,
        body: impl Fn(&ScalarFunctionArgs) -> crate::error::Result<ArrayRef> + Send + Sync + 'static,
    ) -> Self {
        let any = vec![TypeSignature::Nullary, TypeSignature::VariadicAny];
        Self {
            name: name.into(),
            result: Arc::new(result),
            signature: Signature::one_of(any, Volatility::Immutable),
            arguments_min: 0,
            body: Box::new(body),
        }
    }

    pub(crate) fn with_volatility(mut self, volatility: Volatility) -> Self {
        self.signature.volatility = volatility;
        self
    }

    pub(crate) fn with_arguments_min(self, arguments_min: usize) -> Self {
        Self { arguments_min, ..self }
    }

    /// Returns the result of a call, if its function is of this kind.
    pub(crate) fn result_of(call: &ScalarFunction) -> Option<FieldRef> {
        call.func.inner().downcast_ref::<Self>().map(|it| Arc::clone(&it.result))
    }
}

impl ScalarUDFImpl for Function {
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

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        if call.arg_fields.len() < self.arguments_min {
            let text = format!("{} needs {} arguments", self.name, self.arguments_min);
            return Err(external(fail("42883", text)));
        }
        Ok(Arc::clone(&self.result))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = (self.body)(&call).map_err(external)?;
        if result.len() == 1 && call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_))) {
            return ScalarValue::try_from_array(&result, 0).map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(result))
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.result == other.result
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}
