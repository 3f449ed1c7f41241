//! Marks scalar subqueries as nullable. `DataFusion` gives such a subquery the nullability of its column, although the
//! result is null if there is no row.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::rewrite_expressions;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_expressions(node, |expr| {
        let is_affected = matches!(&expr, Expr::ScalarSubquery(it)
            if it.outer_ref_columns.is_empty() && !it.subquery.schema().field(0).is_nullable());
        let function = || ScalarUDF::from(Nullable(Signature::any(1, Volatility::Immutable)));
        Ok(if is_affected { function().call(vec![expr]) } else { expr })
    })
}

/// A function that returns its argument. Its result is nullable, which is the default for functions.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Nullable(Signature);

impl ScalarUDFImpl for Nullable {
    fn name(&self) -> &'static str {
        "nullable"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(call.args.swap_remove(0))
    }
}
