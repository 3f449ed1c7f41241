//! Passes a request to a scan among its filters, which are the only input that a plan can give to a table provider.

use std::fmt::Debug;
use std::hash::Hash;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

/// A function that holds a request, and is true for every row.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct RequestFilter<T> {
    pub(super) name: &'static str,
    pub(super) signature: Signature,
    pub(super) request: T,
}

impl<T: Debug + Eq + Hash + Send + Sync + 'static> RequestFilter<T> {
    /// Returns the request and the arguments of a filter, if it is of this kind.
    pub(super) fn of(filter: &Expr) -> Option<(&T, &[Expr])> {
        let Expr::ScalarFunction(call) = filter else { return None };
        Some((&call.func.inner().downcast_ref::<Self>()?.request, &call.args))
    }

    pub(super) fn call(self, arguments: Vec<Expr>) -> Expr {
        ScalarUDF::from(self).call(arguments)
    }
}

impl<T: Debug + Eq + Hash + Send + Sync + 'static> ScalarUDFImpl for RequestFilter<T> {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(ColumnarValue::Scalar(true.into()))
    }
}
