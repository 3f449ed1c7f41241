//! Makes the expressions of `DataFusion` count the [values that they compute](crate::computed). Our own functions do so themselves.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::compute::kernels::concat_elements::concat_elements_dyn;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::functions::{core, encoding, regex, string, unicode};
use datafusion::functions_nested::all_default_nested_functions;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator, ReturnFieldArgs,
    ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::{call_parts, input_schema, rewrite_expressions};
use crate::computed;
use crate::function::scalar_function;
use crate::limits::REPEATED_LITERAL_BYTES_MAX;

/// The functions that the optimizer replaces with operators. They return booleans.
const SIMPLIFIED: [&str; 3] = ["starts_with", "regexp_like", "array_has"];

/// The functions that repeat a constant argument for each row, and that the optimizer must recognize by their type.
const REPEATING: [&str; 5] = ["struct", "named_struct", "greatest", "least", "nullif"];

/// The built-in functions on strings and lists, each with its replacement.
static COUNTED: LazyLock<HashMap<Arc<ScalarUDF>, Arc<ScalarUDF>>> = LazyLock::new(|| {
    let families = [string::functions, unicode::functions, regex::functions, encoding::functions];
    let all = families.into_iter().flat_map(|it| it()).chain(all_default_nested_functions());
    let all = all.chain([core::overlay()]).filter(|it| !SIMPLIFIED.contains(&it.name()));
    all.map(|it| (Arc::clone(&it), Arc::new(Counted(it).into()))).collect()
});

/// A chain of `||` whose operands have one type.
static CONCATENATION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::variadic_any(Volatility::Immutable);
    Arc::new(scalar_function("||", signature, None, |operands| {
        let first = Arc::clone(&operands[0]);
        Ok(operands[1..].iter().try_fold(first, |all, next| concat_elements_dyn(&all, next))?)
    }))
});

/// Returns the functions that these rules insert.
pub(super) fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let own = [Arc::clone(&CONCATENATION), Arc::new(Materialize::new().into())];
    COUNTED.values().cloned().chain(own)
}

/// Replaces the built-in functions and `||`. This follows coercion, and precedes the folding of constants.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let keeps_type = |it: DataType| {
        (it.is_string() || it.is_binary()) && !matches!(it, DataType::FixedSizeBinary(_))
    };
    rewrite_expressions(node, |expr| {
        Ok(match expr {
            Expr::ScalarFunction(call) if let Some(counted) = COUNTED.get(&call.func) => {
                counted.call(call.args)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right })
                if right.get_type(&schema).is_ok_and(keeps_type) =>
            {
                let mut operands = match *left {
                    Expr::ScalarFunction(chain) if chain.func == *CONCATENATION => chain.args,
                    left => vec![left],
                };
                operands.push(*right);
                CONCATENATION.call(operands)
            }
            other => other,
        })
    })
}

/// Counts the copies of large constants, and the results of `CASE`, in an optimized plan.
pub(crate) fn count_copies(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|node| {
        let is_candidate = |it: &Expr| Ok(may_be_large_constant(it) || matches!(it, Expr::Case(_)));
        let search = node.apply_expressions(|it| {
            Ok(if it.exists(is_candidate)? {
                TreeNodeRecursion::Stop
            } else {
                TreeNodeRecursion::Continue
            })
        });
        if search? != TreeNodeRecursion::Stop || node.inputs().is_empty() {
            return Ok(Transformed::no(node));
        }
        let (schema, names) = (input_schema(&node), NamePreserver::new(&node));
        let has_outputs = matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_));
        let node = rewrite_expressions(node, |mut expr| {
            for operand in repeated_operands(&mut expr) {
                if may_be_large_constant(operand) {
                    materialize(operand, &schema);
                }
            }
            Ok(expr)
        })?;
        node.map_expressions(|mut output| {
            let name = names.save(&output);
            let value = if let Expr::Alias(it) = &mut output { &mut *it.expr } else { &mut output };
            if !has_outputs || !is_candidate(value)? {
                return Ok(Transformed::yes(output));
            }
            materialize(value, &schema);
            Ok(Transformed::yes(name.restore(output)))
        })
    });
    Ok(rewritten?.data)
}

/// A constant call is left in an optimized plan only if it is large or fails.
fn may_be_large_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => value.size() > REPEATED_LITERAL_BYTES_MAX,
        Expr::ScalarSubquery(_) => true,
        Expr::ScalarFunction(_) | Expr::Cast(_) => !expr.any_column_refs() && !expr.is_volatile(),
        _ => false,
    }
}

/// Returns the operands that an expression converts to arrays.
fn repeated_operands(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::Case(it) => {
            let branches = it.when_then_expr.iter_mut().map(|it| &mut it.1);
            branches.chain(&mut it.else_expr).map(AsMut::as_mut).collect()
        }
        Expr::ScalarFunction(call) => {
            let repeats = REPEATING.contains(&call.name());
            call.args.iter_mut().filter(|_| repeats).collect()
        }
        other => call_parts(other).and_then(|it| it.1.first_mut()).into_iter().collect(),
    }
}

fn materialize(value: &mut Expr, schema: &DFSchema) {
    if value.get_type(schema).is_ok_and(|it| computed::is_variable(&it)) {
        *value = as_array(std::mem::take(value));
    }
}

/// Wraps an expression in a function that returns a value for each row, even if these are all the same.
pub(super) fn as_array(value: Expr) -> Expr {
    ScalarUDF::from(Materialize::new()).call(vec![value])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Counted(Arc<ScalarUDF>);

impl ScalarUDFImpl for Counted {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        self.0.schema_name(arguments)
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.0.return_field_from_args(call)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        computed::counted(self, call, &|call| self.0.invoke_with_args(call))
    }
}

/// The identity function, with the field of its argument.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Materialize(Signature);

impl Materialize {
    fn new() -> Self {
        Self(Signature::any(1, Volatility::Immutable))
    }
}

impl ScalarUDFImpl for Materialize {
    fn name(&self) -> &'static str {
        "materialize"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&call.arg_fields[0]))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        computed::materialize(&call)
    }
}
