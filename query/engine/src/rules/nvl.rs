//! `nvl`, `ifnull` and `nvl2` with the types of `coalesce` and `CASE`. The built-in functions would turn times into text, and decimals
//! into doubles.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DFSchema, Result};
use datafusion::functions::core::{coalesce, nvl};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable as _, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{self, VisitorMut};

use super::text_casts::is_valid_literal;
use crate::statement::{arguments, case_when};

/// Rewrites `nvl2` to `CASE`.
pub(super) struct RewriteNvl2;

impl VisitorMut for RewriteNvl2 {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Function(function) = expr
            && function.name.to_string().eq_ignore_ascii_case("nvl2")
            && let Some(&[tested, result, default]) = arguments(function).as_deref()
        {
            let condition = ast::Expr::IsNotNull(ast::Expr::Nested(tested.clone().into()).into());
            *expr = case_when(condition, result.clone(), Some(default.clone()));
        }
        ControlFlow::Continue(())
    }
}

/// Turns `nvl` into `coalesce` if one argument is a string literal that is valid for the type of the other.
pub(super) fn read_literal(call: &mut ScalarFunction, schema: &DFSchema) {
    let is_valid = |text: &Expr, other: &Expr| {
        other.get_type(schema).is_ok_and(|to| is_valid_literal(text, &to))
    };
    if let ("nvl", [a, b]) = (call.name(), &call.args[..])
        && (is_valid(b, a) || is_valid(a, b))
    {
        call.func = coalesce();
    }
}

pub(super) fn function() -> ScalarUDF {
    Nvl(nvl(), Signature::user_defined(Volatility::Immutable)).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Nvl(Arc<ScalarUDF>, Signature);

impl ScalarUDFImpl for Nvl {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    // Unlike `coalesce`, it accepts `nvl(n, 'none')`, and then returns text.
    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        if arguments.len() == 2
            && !arguments.iter().any(DataType::is_string)
            && let Ok(types) = coalesce().coerce_types(arguments)
        {
            return Ok(types);
        }
        let fields = arguments.iter().map(|it| Arc::new(Field::new("", it.clone(), true)));
        let fields = fields_with_udf(&fields.collect::<Vec<_>>(), &*self.0)?;
        Ok(fields.iter().map(|it| it.data_type().clone()).collect())
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.0.return_field_from_args(call)
    }

    fn short_circuits(&self) -> bool {
        true
    }

    fn simplify(
        &self,
        arguments: Vec<Expr>,
        context: &SimplifyContext,
    ) -> Result<ExprSimplifyResult> {
        self.0.simplify(arguments, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.invoke_with_args(call)
    }
}
