//! Keeps a cast to `NUMERIC` without a precision from dropping digits. `DataFusion` reads that type as `DECIMAL(38, 10)`.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::compute::kernels::cmp::neq;
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DECIMAL_DEFAULT_SCALE, DataType};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Volatility, create_udf,
};
use datafusion::sql::sqlparser::ast::{self, ExactNumberInfo, Value, VisitorMut};

use super::rewrite_expressions;

const NUMERIC: DataType = DataType::Decimal128(38, DECIMAL_DEFAULT_SCALE);
/// The type with the whole digits of [`NUMERIC`] and as many decimal places as possible.
const WIDE: DataType = DataType::Decimal256(76, DECIMAL_DEFAULT_SCALE + 38);

/// Gives the cast of a literal the scale that the literal needs.
pub(crate) struct ScaleNumericCasts;

impl VisitorMut for ScaleNumericCasts {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        use ExactNumberInfo::PrecisionAndScale;
        use ast::DataType::{Decimal, Numeric};
        let ast::Expr::Cast { expr: value, data_type: Numeric(digits) | Decimal(digits), .. } =
            expr
        else {
            return ControlFlow::Continue(());
        };
        if *digits == ExactNumberInfo::None
            && let Some(text) = plain_digits(value)
            && let Some((_, fraction)) = text.split_once('.')
            && let Ok(scale @ 11..) = i64::try_from(fraction.trim_end_matches('0').len())
        {
            *digits = PrecisionAndScale(if text.len() > 38 { 76 } else { 38 }, scale);
            **value = ast::Expr::value(Value::SingleQuotedString(text));
        } else if *digits == PrecisionAndScale(38, DECIMAL_DEFAULT_SCALE.into()) {
            // This cast asks for rounding, so the operand must reach [`rewrite`] already rounded.
            let mut rounded = expr.clone();
            if let ast::Expr::Cast { data_type, .. } = &mut rounded {
                *data_type = Decimal(PrecisionAndScale(39, DECIMAL_DEFAULT_SCALE.into()));
            }
            if let ast::Expr::Cast { expr: value, .. } = expr {
                **value = rounded;
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the text of a literal, without an exponent.
fn plain_digits(expr: &ast::Expr) -> Option<String> {
    match expr {
        ast::Expr::Nested(inner) => plain_digits(inner),
        ast::Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr } => {
            Some(format!("-{}", plain_digits(expr).filter(|it| !it.starts_with('-'))?))
        }
        ast::Expr::Value(it) => match &it.value {
            Value::Number(text, _) | Value::SingleQuotedString(text) => {
                let double = text.trim().parse::<f64>().ok()?;
                Some(if text.contains(['e', 'E']) {
                    double.to_string()
                } else {
                    text.trim().into()
                })
            }
            _ => None,
        },
        _ => None,
    }
}

/// Makes the cast of a text or a decimal fail if it would round. A float has no exact digits to lose, and a mixed column has floats.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    rewrite_expressions(node, |expr| {
        let Expr::Cast(cast) = &expr else { return Ok(expr) };
        if *cast.field.data_type() != NUMERIC {
            return Ok(expr);
        }
        let source = cast.expr.to_field(&schema)?.1;
        let may_round = match source.data_type() {
            DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => {
                *scale > DECIMAL_DEFAULT_SCALE
            }
            other => other.is_string() && source.metadata().is_empty(),
        };
        if !may_round {
            return Ok(expr);
        }
        let (types, body) = (vec![source.data_type().clone()], Arc::new(exact));
        let function = create_udf("numeric", types, NUMERIC, Volatility::Immutable, body);
        Ok(function.call(vec![(*cast.expr).clone()]))
    })
}

fn exact(arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    let values = &ColumnarValue::values_to_arrays(arguments)?[0];
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let rounded = cast_with_options(values, &NUMERIC, &strict)?;
    let [before, after] = [values, &rounded].map(|it| cast_with_options(it, &WIDE, &strict));
    if let Some(row) = neq(&before?, &after?)?.iter().position(|it| it == Some(true)) {
        return exec_err!(
            "{} is out of range for NUMERIC, which has {DECIMAL_DEFAULT_SCALE} decimal places\n\
             state the scale, as in DECIMAL(38, 18)",
            array_value_to_string(values, row)?
        );
    }
    Ok(ColumnarValue::Array(rounded))
}
