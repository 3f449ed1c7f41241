//! Compares timestamps in strings as numbers. That gives the same results as comparing their [keys](crate::mixed), which
//! take much longer to build.

use std::sync::Arc;

use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{Array as _, AsArray as _, Decimal128Array, StringViewArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, binary_expr,
};

use super::rewrite_expressions;
use crate::mixed::parse_timestamp;

/// The type of an instant: the seconds since 1970 times 2^32, plus the nanoseconds.
const INSTANT: DataType = DataType::Decimal128(38, 0);

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    let is_scalar = |it: &Expr| it.get_type(&schema).is_ok_and(|it| !it.is_nested());
    let is_constant = |it: &Expr| !it.any_column_refs() && !it.contains_outer();
    rewrite_expressions(node, |expr| {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = &expr else { return Ok(expr) };
        let (Expr::ScalarFunction(left), Expr::ScalarFunction(right)) = (&**left, &**right) else {
            return Ok(expr);
        };
        let ([a], [b]) = (&left.args[..], &right.args[..]) else { return Ok(expr) };
        let applies = match op {
            Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq => true,
            // An equality of two columns may become the key of a join.
            Operator::Eq | Operator::NotEq => is_constant(a) || is_constant(b),
            _ => false,
        };
        let compared = || binary_expr(instant(a), *op, instant(b));
        Ok(match (left.name(), right.name()) {
            ("timestamp_key", "timestamp_key") if applies => compared(),
            // The keys are evaluated only for the rows with other text.
            ("text_key", "text_key") if applies && is_scalar(a) && is_scalar(b) => {
                coalesce(vec![compared(), expr.clone()])
            }
            _ => expr,
        })
    })
}

fn instant(value: &Expr) -> Expr {
    ScalarUDF::from(InstantFunction(Signature::any(1, Volatility::Immutable)))
        .call(vec![value.clone()])
}

/// A function that converts a timestamp to an [`INSTANT`], and any other text to null.
#[derive(Debug, PartialEq, Eq, Hash)]
struct InstantFunction(Signature);

impl ScalarUDFImpl for InstantFunction {
    fn name(&self) -> &'static str {
        "instant"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(INSTANT)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let zone = call.config_options.execution.time_zone.as_deref().unwrap_or("+00:00");
        let texts = cast(&call.args[0].to_array(call.number_rows)?, &DataType::Utf8View)?;
        let texts = texts.as_string_view();
        let dates = matches!(zone, "+00:00" | "UTC").then(|| utc_dates(texts)).flatten();
        let zone: Tz = zone.parse()?;
        let instants = dates.unwrap_or_else(|| texts.iter().map(|it| parse(it?, zone)).collect());
        Ok(ColumnarValue::Array(Arc::new(instants.with_data_type(INSTANT))))
    }
}

fn parse(text: &str, zone: Tz) -> Option<i128> {
    let time = parse_timestamp(text, zone)?;
    Some(i128::from(time.timestamp()) << 32 | i128::from(time.timestamp_subsec_nanos()))
}

/// Returns the instants in UTC, if every string is a date without a time.
fn utc_dates(texts: &StringViewArray) -> Option<Decimal128Array> {
    let mut instants = vec![0; texts.len()];
    for (row, (instant, view)) in instants.iter_mut().zip(texts.views().iter()).enumerate() {
        match days_since_1970(*view) {
            Some(days) => *instant = i128::from(days * 86_400) << 32,
            None if texts.is_null(row) => {}
            None => return None,
        }
    }
    Some(Decimal128Array::new(instants.into(), texts.nulls().cloned()))
}

/// Parses `YYYY-MM-DD` in a view of Arrow, which holds the length in four bytes and then a string of up to 12 bytes.
fn days_since_1970(view: u128) -> Option<i64> {
    /// The number of days before each month of a year that is not a leap year.
    const BEFORE: [u32; 13] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334, 365];
    let [10, 0, 0, 0, y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1, ..] = view.to_le_bytes() else {
        return None;
    };
    let digits = u64::from_le_bytes([y0, y1, y2, y3, m0, m1, d0, d1]) ^ 0x3030_3030_3030_3030;
    if (digits | digits.wrapping_add(0x0606_0606_0606_0606)) & 0xf0f0_f0f0_f0f0_f0f0 != 0 {
        return None;
    }
    let [century, _, year, _, month, _, day, _] = (digits * 10 + (digits >> 8)).to_le_bytes();
    let (year, day) = (u32::from(century) * 100 + u32::from(year), u32::from(day));
    let &[start, end] = BEFORE.get(usize::from(month).checked_sub(1)?..=usize::from(month))? else {
        return None;
    };
    let leap_days_before = |year: u32| year.div_ceil(4) - year.div_ceil(100) + year.div_ceil(400);
    let is_leap_day =
        || (month, day) == (2, 29) && leap_days_before(year + 1) > leap_days_before(year);
    let days = year * 365 + leap_days_before(year + u32::from(month > 2)) + start + day;
    ((1..=end - start).contains(&day) || is_leap_day()).then(|| i64::from(days) - 719_529)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_agrees_with_the_parser() {
        let mut texts: Vec<String> =
            ["2026-01-0x", "2026-01-0:", "2026/01/01", "-026-01-01", "2026-1-1", "2026-01-é"]
                .map(String::from)
                .into();
        for year in [0, 1, 1900, 1969, 1970, 2000, 2023, 2024, 9999] {
            for month in 0..=13 {
                texts.extend((0..=32).map(|day| format!("{year:04}-{month:02}-{day:02}")));
            }
        }
        for text in texts {
            let fast = utc_dates(&StringViewArray::from(vec![None, Some(&*text)]));
            let parsed = parse(&text, "+00:00".parse().unwrap());
            let expected = parsed.map(|instant| Decimal128Array::from(vec![None, Some(instant)]));
            assert_eq!(fast, expected, "{text}");
        }
    }
}
