//! Makes expressions count the [values that they compute](crate::computed).

use crate::operators::windows::CountedAggregate;
use datafusion::logical_expr::WindowFunctionDefinition;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature,
};
use pyralog_sql::functions::Call;

use super::{input_schema, rewrite_expressions};
use crate::computed::{self, is_variable};
use crate::limits::REPEATED_LITERAL_BYTES_MAX;
use crate::rules::Helper;

/// The functions that the binder takes from `DataFusion` to select and combine values. The optimizer must recognize them by their type.
/// They repeat a constant argument for each row.
const REPEATING: [&str; 5] = ["struct", "named_struct", "greatest", "least", "nullif"];

/// Counts the calls that the optimizer may fold. The others stay recognizable for scans until the plan has been optimized.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_expressions(node, |expr| Ok(count_constant(expr)))
}

pub(super) fn count_constant(expr: Expr) -> Expr {
    if matches!(expr, Expr::ScalarFunction(_)) && !expr.any_column_refs() {
        count_call(expr)
    } else {
        expr
    }
}

/// Counts a call unless its result is known to be small, or is one of its arguments.
fn count_call(mut expr: Expr) -> Expr {
    if let Expr::ScalarFunction(call) = &mut expr {
        let function = call.func.inner();
        let selects = REPEATING.contains(&function.name())
            || ["get_field", "coalesce"].contains(&function.name());
        let is_exempt = selects
            || function.is::<Helper>()
            || function.is::<Counted>()
            || crate::search::is_special(&call.func);
        let is_large = function
            .downcast_ref::<Call>()
            .map_or(!is_exempt, |it| is_variable(&it.result.arrow()));
        if is_large {
            call.func = Arc::new(Counted(Arc::clone(&call.func)).into());
        }
    }
    expr
}

/// Counts the results of calls and of `CASE`, and the copies of large constants, in an optimized plan.
pub(crate) fn count_values(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|node| {
        if node.inputs().is_empty() {
            return Ok(Transformed::no(node));
        }
        let (schema, names) = (input_schema(&node), NamePreserver::new(&node));
        let has_outputs = matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_));
        let node = rewrite_expressions(node, |mut expr| {
            for operand in
                repeated_operands(&mut expr).into_iter().filter(|it| may_be_large_constant(it))
            {
                materialize(operand, &schema);
            }
            if matches!(expr, Expr::WindowFunction(_))
                && is_variable(&expr.get_type(&schema)?)
                && let Expr::WindowFunction(call) = &mut expr
                && let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
            {
                *function = Arc::new(CountedAggregate(Arc::clone(function)).into());
            }
            Ok(count_call(expr))
        })?;
        node.map_expressions(|mut output| {
            let value = if let Expr::Alias(it) = &output { &*it.expr } else { &output };
            if !has_outputs || !may_be_large_constant(value) && !matches!(value, Expr::Case(_)) {
                return Ok(Transformed::yes(output));
            }
            let name = names.save(&output);
            materialize(
                if let Expr::Alias(it) = &mut output { &mut it.expr } else { &mut output },
                &schema,
            );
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
        Expr::AggregateFunction(it) => it.params.args.first_mut().into_iter().collect(),
        Expr::WindowFunction(it) => it.params.args.first_mut().into_iter().collect(),
        _ => Vec::new(),
    }
}

fn materialize(value: &mut Expr, schema: &DFSchema) {
    if value.get_type(schema).is_ok_and(|it| is_variable(&it)) {
        Helper::Materialize.wrap(value);
    }
}

/// A function that is invoked within the allowance.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Counted(pub(crate) Arc<ScalarUDF>);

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
