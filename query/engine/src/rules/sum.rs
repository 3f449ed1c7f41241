//! Computes `sum` and `avg` of mixed values exactly, as wide decimals.
//!
//! The planner checks argument types before any rule runs, and the built-in functions reject text. Statements are
//! therefore planned with [placeholders](sum_placeholders) that accept text, and the analyzer replaces them.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Decimal256Array};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, exec_datafusion_err, internal_err, plan_datafusion_err};
use datafusion::functions::string::expr_fn::rtrim;
use datafusion::functions_aggregate::average::avg_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, Signature, Volatility,
    WindowFunctionDefinition, cast, lit, when,
};

use super::ResultConversion;
use crate::function::conversion;
use crate::limits::{SUMMAND_FRACTION_DIGITS, SUMMAND_PRECISION};
use crate::mixed::{KeyConversion, TextClass, parse_summand};

const SUMMAND: DataType = DataType::Decimal256(SUMMAND_PRECISION, SUMMAND_FRACTION_DIGITS);

/// Returns the functions that stand for `sum` and `avg` until the analyzer runs.
pub(crate) fn sum_placeholders() -> [Arc<AggregateUDF>; 2] {
    let signature = Signature::any(1, Volatility::Immutable);
    [sum_udaf(), avg_udaf()].map(|it| Arc::new(Placeholder(it, signature.clone()).into()))
}

/// Replaces a placeholder with its built-in function.
pub(super) fn replace_placeholder(expr: &mut Expr) {
    let function = match expr {
        Expr::AggregateFunction(call) => &mut call.func,
        Expr::WindowFunction(call) => match &mut call.fun {
            WindowFunctionDefinition::AggregateUDF(function) => function,
            WindowFunctionDefinition::WindowUDF(_) => return,
        },
        _ => return,
    };
    if let Some(Placeholder(built_in, _)) = function.inner().downcast_ref() {
        *function = Arc::clone(built_in);
    }
}

/// Converts the mixed argument of `sum` or `avg` to a decimal. A sum is a mixed value, and an average is a double.
pub(super) fn convert(
    function: &str,
    argument: &mut Expr,
    filter: Option<&Expr>,
) -> Result<ResultConversion> {
    // Arguments are evaluated before the filter, but a value that the filter excludes must not fail the query.
    if let Some(filter) = filter {
        *argument = when(filter.clone(), argument.clone()).end()?;
    }
    *argument = summand(argument.clone());
    if function == "avg" {
        // A direct cast would round twice.
        return Ok(Box::new(|mean| cast(cast(mean, DataType::Utf8), DataType::Float64)));
    }
    Ok(Box::new(|sum| {
        let text = rtrim(vec![rtrim(vec![cast(sum, DataType::Utf8), lit("0")]), lit(".")]);
        let mixed = TextClass::Mixed.into();
        KeyConversion::Value.of(&mixed, KeyConversion::Reversible.of(&mixed, text))
    }))
}

pub(super) fn summand(text: Expr) -> Expr {
    conversion("summand", [DataType::Utf8View, SUMMAND], summands).call(vec![text])
}

fn summands(texts: &ArrayRef) -> Result<ArrayRef> {
    let parse = |text| {
        parse_summand(text).ok_or_else(|| {
            exec_datafusion_err!(
                "cannot add the value '{text}', which is not a number or has too many digits\n\
                 use TRY_CAST(column AS DOUBLE), which gives null for values that are not numbers"
            )
        })
    };
    let numbers = texts.as_string_view().iter().map(|text| text.map(parse).transpose());
    let numbers: Decimal256Array = numbers.collect::<Result<_>>()?;
    Ok(Arc::new(numbers.with_data_type(SUMMAND)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Placeholder(Arc<AggregateUDF>, Signature);

impl AggregateUDFImpl for Placeholder {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        let argument = Arc::new(Field::new("argument", arguments[0].clone(), true));
        Ok(self.return_field(&[argument])?.data_type().clone())
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        let field = match self.name() {
            _ if !arguments[0].data_type().is_string() => {
                let (name, data_type) = (self.name(), arguments[0].data_type());
                let coerced = fields_with_udf(arguments, &*self.0)
                    .map_err(|_| plan_datafusion_err!("there is no function {name}({data_type})"));
                return self.0.return_field(&coerced?);
            }
            "avg" => Field::new("avg", DataType::Float64, true),
            name => TextClass::Mixed.mark(Field::new(name, DataType::Utf8View, true)),
        };
        Ok(Arc::new(field))
    }

    fn accumulator(&self, _: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        internal_err!("the analyzer has not replaced {}", self.name())
    }
}
