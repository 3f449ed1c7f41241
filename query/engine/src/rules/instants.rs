//! Compares timestamps in strings as numbers. That gives the same results as comparing their [keys](crate::mixed), which
//! take much longer to build. The exception is that a timestamp is neither before nor after other text.

use std::cmp::Ordering;
use std::mem::discriminant;
use std::sync::Arc;

use chrono::{DateTime, Datelike as _, NaiveTime, Utc};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{
    Array as _, AsArray as _, BooleanArray, Int32Array, StringViewArray,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, binary_expr,
};
use datafusion::physical_expr_common::datum::apply_cmp;

use super::{input_schema, rewrite_expressions};
use crate::mixed::{KeyConversion, TextClass, parse_timestamp, sort_instant};

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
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
        let key = match (left.name(), right.name()) {
            (key @ "timestamp_key", "timestamp_key") if applies => key,
            (key @ "text_key", "text_key") if applies && is_scalar(a) && is_scalar(b) => key,
            _ => return Ok(expr),
        };
        Ok(comparison(key, *op).call(vec![a.clone(), b.clone()]))
    })
}

/// Compares the order of two columns that have timestamps. Two other strings are compared as text.
pub(super) fn order_columns(left: Expr, operator: Operator, right: Expr) -> Expr {
    comparison("text_key", operator).call(vec![left, right])
}

/// Compares the order of two strings as timestamps if both are, and otherwise as text.
pub(super) fn order_with_text(left: Expr, operator: Operator, right: Expr) -> Expr {
    comparison("any_key", operator).call(vec![left, right])
}

/// Returns a result of [`order_columns`] or [`order_with_text`] as a comparison of keys, which are null for other text.
pub(super) fn as_timestamp_keys(expr: &Expr) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let operator = call.func.inner().downcast_ref::<TimeComparison>()?.operator;
    let key =
        |at: usize| KeyConversion::Timestamp.of(&TextClass::Times.into(), call.args[at].clone());
    Some(binary_expr(key(0), operator, key(1)))
}

/// Returns all functions that the rule inserts.
pub(super) fn comparisons() -> impl Iterator<Item = ScalarUDF> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let all = |key| [Eq, NotEq, Lt, LtEq, Gt, GtEq].map(|operator| comparison(key, operator));
    ["timestamp_key", "text_key", "any_key"].into_iter().flat_map(all)
}

/// Returns the function that replaces a comparison of the results of the function `key`.
fn comparison(key: &str, operator: Operator) -> ScalarUDF {
    ScalarUDF::from(TimeComparison {
        name: format!("{key}_{operator:?}").to_lowercase(),
        operator,
        orders_text: key != "timestamp_key",
        falls_back: key == "any_key",
        signature: Signature::any(2, Volatility::Immutable),
    })
}

/// A function that compares two timestamps, at least one of which is a string.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeComparison {
    name: String,
    operator: Operator,
    /// Whether other text is unequal to a timestamp, and can be compared with text. Otherwise the result for such text is null.
    orders_text: bool,
    /// Whether a timestamp is ordered as text against other text.
    falls_back: bool,
    signature: Signature,
}

impl ScalarUDFImpl for TimeComparison {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let name = call.config_options.execution.time_zone.as_deref().unwrap_or("+00:00");
        let zone: Tz = name.parse()?;
        let texts = |index: usize| -> Result<StringViewArray> {
            let texts = call.args[index].cast_to(&DataType::Utf8View, None)?;
            Ok(texts.into_array(1)?.as_string_view().clone())
        };
        let (left, right) = (texts(0)?, texts(1)?);
        if matches!(name, "+00:00" | "UTC")
            && left.len() > 1
            && let Some(left) = date_numbers(&left, zone)
            && let Some(right) = date_operand(&right, zone)
        {
            return apply_cmp(self.operator, &ColumnarValue::Array(Arc::new(left)), &right);
        }
        let keys = [self.keys(&left, zone), self.keys(&right, zone)];
        let results = (0..call.number_rows).map(|row| {
            // A constant has one key for all rows.
            let [Some(a), Some(b)] = keys.each_ref().map(|it| it[row.min(it.len() - 1)]) else {
                return None;
            };
            let is_equality = matches!(self.operator, Operator::Eq | Operator::NotEq);
            if is_equality || discriminant(&a) == discriminant(&b) {
                return Some(self.holds(a.cmp(&b)));
            }
            let [a, b] = [&left, &right].map(|it| it.value(row.min(it.len() - 1)));
            self.falls_back.then(|| self.holds(a.cmp(b)))
        });
        Ok(ColumnarValue::Array(Arc::new(results.collect::<BooleanArray>())))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TimeKey<'a> {
    Instant(DateTime<Utc>),
    Text(&'a str),
}

impl TimeComparison {
    fn keys<'a>(&self, texts: &'a StringViewArray, zone: Tz) -> Vec<Option<TimeKey<'a>>> {
        let key = |text| {
            let other = self.orders_text.then_some(TimeKey::Text(text));
            sort_instant(text, zone).map(TimeKey::Instant).or(other)
        };
        texts.iter().map(|text| text.and_then(key)).collect()
    }

    fn holds(&self, order: Ordering) -> bool {
        use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        match order {
            Ordering::Less => matches!(self.operator, Lt | LtEq | NotEq),
            Ordering::Equal => matches!(self.operator, Eq | LtEq | GtEq),
            Ordering::Greater => matches!(self.operator, Gt | GtEq | NotEq),
        }
    }
}

/// Converts the operand that dates are compared with: other dates, or one timestamp.
fn date_operand(texts: &StringViewArray, zone: Tz) -> Option<ColumnarValue> {
    if texts.len() != 1 {
        return Some(ColumnarValue::Array(Arc::new(date_numbers(texts, zone)?)));
    }
    Some(ScalarValue::from(time_number(texts.iter().next()??, zone)?).into())
}

/// Returns an even number that sorts like the date. The next odd number stands for all later times of that day.
fn date_number(year: i32, month: u32, day: u32) -> i32 {
    year * 1024 + (month * 64 + day * 2).cast_signed()
}

fn time_number(text: &str, zone: Tz) -> Option<i32> {
    let time = parse_timestamp(text, zone)?;
    Some(
        date_number(time.year(), time.month(), time.day())
            + i32::from(time.time() != NaiveTime::MIN),
    )
}

/// Returns the [`date_number`] of each string, if all are dates without a time.
fn date_numbers(texts: &StringViewArray, zone: Tz) -> Option<Int32Array> {
    let (views, _) = texts.views().inner().typed_data::<u32>().as_chunks();
    let mut numbers: Vec<_> = views.iter().map(parse_date).collect();
    for (row, number) in numbers.iter_mut().enumerate() {
        if *number == 0 && texts.is_valid(row) {
            *number = time_number(texts.value(row), zone).filter(|it| it % 2 == 0)?;
        }
    }
    Some(Int32Array::new(numbers.into(), texts.nulls().cloned()))
}

/// Parses `YYYY-MM-DD` in a view of Arrow, which holds the length and then a string of up to 12 bytes. Returns 0 for any other
/// string, and for a leap day.
#[expect(
    clippy::needless_bitwise_bool,
    reason = "without branches, the compiler parses several dates at once"
)]
#[inline]
fn parse_date(&[length, year, month, day]: &[u32; 4]) -> i32 {
    let digits = [year ^ 0x3030_3030, (month >> 8 & 0xffff | day << 16) ^ 0x3030_3030];
    let non_digits = |it: u32| (it | it.wrapping_add(0x0606_0606)) & 0xf0f0_f0f0;
    let is_formed = (length == 10)
        & (month & 0xff00_00ff == 0x2d00_002d)
        & (non_digits(digits[0]) | non_digits(digits[1]) == 0);
    // Every second byte gets the value of two digits.
    let pairs = |it: u32| it.wrapping_mul(10).wrapping_add(it >> 8) & 0x00ff_00ff;
    let (year, rest) = (pairs(digits[0]), pairs(digits[1]));
    let (year, month, day) = ((year & 0xff) * 100 + (year >> 16), rest & 0xff, rest >> 16);
    let days = if month == 2 { 28 } else { 30 + ((month ^ month >> 3) & 1) };
    let is_valid = is_formed & (month.wrapping_sub(1) < 12) & (day.wrapping_sub(1) < days);
    if is_valid { date_number(year.cast_signed(), month, day) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_agrees_with_the_parser() {
        let mut texts: Vec<String> =
            ["2026-01-0x", "2026-01-0:", "2026.01.01", "-026-01-01", "2026-1", "2026-01-é"]
                .map(String::from)
                .into();
        for year in [0, 1, 1900, 1969, 1970, 2000, 2023, 2024, 9999] {
            for month in 0..=13 {
                texts.extend((0..=32).map(|day| format!("{year:04}-{month:02}-{day:02}")));
            }
        }
        for text in texts {
            let zone = "+00:00".parse().unwrap();
            let fast = date_numbers(&StringViewArray::from(vec![None, Some(&*text)]), zone);
            let expected =
                time_number(&text, zone).map(|it| Int32Array::from(vec![None, Some(it)]));
            assert_eq!(fast, expected, "{text}");
        }
    }
}
