//! `nvl`, `ifnull` and `nvl2` with the types of `coalesce` and `CASE`. The built-in functions would turn times into text, and decimals
//! into doubles.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::compute::kernels::cast_utils::Parser as _;
use datafusion::arrow::datatypes::{DataType, Date32Type, Field, FieldRef};
use datafusion::common::Result;
use datafusion::functions::core::{coalesce, nvl};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{self, CaseWhen, VisitorMut};

use crate::statement::{arguments, call};

/// Rewrites the calls whose types depend on their literals.
pub(super) struct RewriteDefaults;

impl VisitorMut for RewriteDefaults {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        let ast::Expr::Function(function) = expr else { return ControlFlow::Continue(()) };
        match (&*function.name.to_string().to_lowercase(), arguments(function).as_deref()) {
            ("nvl" | "ifnull", Some(&[value, default])) if is_number_or_time(default) => {
                *expr = call("coalesce", vec![value.clone(), default.clone()]);
            }
            ("nvl2", Some(&[tested, result, default])) => {
                let condition =
                    ast::Expr::IsNotNull(ast::Expr::Nested(tested.clone().into()).into());
                *expr = ast::Expr::Case {
                    case_token: AttachedToken::empty(),
                    end_token: AttachedToken::empty(),
                    operand: None,
                    conditions: vec![CaseWhen { condition, result: result.clone() }],
                    else_result: Some(default.clone().into()),
                };
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Returns whether a string literal is an integer, or starts with a date.
fn is_number_or_time(expr: &ast::Expr) -> bool {
    let ast::Expr::Value(literal) = expr else { return false };
    let ast::Value::SingleQuotedString(text) = &literal.value else { return false };
    text.parse::<i64>().is_ok_and(|it| it.to_string() == *text)
        || text.get(..10).and_then(Date32Type::parse).is_some()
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
