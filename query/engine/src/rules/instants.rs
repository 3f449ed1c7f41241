//! Compares timestamps in strings as numbers. That gives the same results as comparing their [keys](crate::mixed), which
//! take much longer to build.

use std::cmp::Ordering;
use std::sync::Arc;

use chrono::{DateTime, Datelike as _, NaiveTime, Utc};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{
    Array as _, AsArray as _, BooleanArray, Int32Array, StringViewArray,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_expr_common::datum::apply_cmp;

use super::rewrite_expressions;
use crate::mixed::parse_timestamp;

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
        let key = match (left.name(), right.name()) {
            (key @ "timestamp_key", "timestamp_key") if applies => key,
            (key @ "text_key", "text_key") if applies && is_scalar(a) && is_scalar(b) => key,
            _ => return Ok(expr),
        };
        Ok(comparison(key, *op).call(vec![a.clone(), b.clone()]))
    })
}

/// Returns all functions that the rule inserts.
pub(super) fn comparisons() -> impl Iterator<Item = ScalarUDF> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let all = |key| [Eq, NotEq, Lt, LtEq, Gt, GtEq].map(|operator| comparison(key, operator));
    ["timestamp_key", "text_key"].into_iter().flat_map(all)
}

/// Returns the function that replaces a comparison of the results of the function `key`.
fn comparison(key: &str, operator: Operator) -> ScalarUDF {
    ScalarUDF::from(TimeComparison {
        name: format!("{key}_{operator:?}").to_lowercase(),
        operator,
        orders_text: key == "text_key",
        signature: Signature::any(2, Volatility::Immutable),
    })
}

/// A function that compares two timestamps, at least one of which is a string.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeComparison {
    name: String,
    operator: Operator,
    /// Whether other text is greater than all timestamps. Otherwise the result for such text is null.
    orders_text: bool,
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
            && let Some(left) = date_numbers(&left)
            && let Some(right) = date_operand(&right, zone)
        {
            return apply_cmp(self.operator, &ColumnarValue::Array(Arc::new(left)), &right);
        }
        let (left, right) = (self.keys(&left, zone), self.keys(&right, zone));
        let results = (0..call.number_rows).map(|row| {
            // A constant has one key for all rows.
            let [left, right] = [&left, &right].map(|keys| keys[row.min(keys.len() - 1)]);
            Some(self.holds(left?.cmp(&right?)))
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
            parse_timestamp(text, zone).map(TimeKey::Instant).or(other)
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
        return Some(ColumnarValue::Array(Arc::new(date_numbers(texts)?)));
    }
    let time = parse_timestamp(texts.iter().next()??, zone)?;
    let midnight = date_number(time.year(), time.month().cast_signed(), time.day().cast_signed());
    Some(ScalarValue::from(midnight + i32::from(time.time() != NaiveTime::MIN)).into())
}

/// Returns an even number that sorts like the date. The next odd number stands for all later times of that day.
fn date_number(year: i32, month: i32, day: i32) -> i32 {
    year * 1024 + month * 64 + day * 2
}

/// Returns the [`date_number`] of each string, if all are dates without a time.
fn date_numbers(texts: &StringViewArray) -> Option<Int32Array> {
    let mut numbers = vec![0; texts.len()];
    for (row, (number, view)) in numbers.iter_mut().zip(texts.views().iter()).enumerate() {
        match parse_date(*view) {
            Some(date) => *number = date,
            None if texts.is_null(row) => {}
            None => return None,
        }
    }
    Some(Int32Array::new(numbers.into(), texts.nulls().cloned()))
}

/// Parses `YYYY-MM-DD` in a view of Arrow, which holds the length in four bytes and then a string of up to 12 bytes.
#[expect(clippy::cast_possible_truncation, reason = "the casts split the view into words")]
#[inline]
fn parse_date(view: u128) -> Option<i32> {
    const MONTH_DAYS: [u8; 13] = [0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let (low, high) = (view as u64, (view >> 64) as u64);
    let digits = low >> 32 | (high & 0x00ff_ff00) << 24 | (high & 0xffff_0000_0000) << 16;
    let digits = digits ^ 0x3030_3030_3030_3030;
    let non_digits = (digits | digits.wrapping_add(0x0606_0606_0606_0606)) & 0xf0f0_f0f0_f0f0_f0f0;
    let length_and_hyphens = low & 0xffff_ffff | (high & 0xff00_00ff) << 32;
    if non_digits != 0 || length_and_hyphens != 0x2d00_002d_0000_000a {
        return None;
    }
    // Every second byte gets the value of two digits.
    let pairs = digits * 10 + (digits >> 8);
    let (month, day) = ((pairs >> 32) as u8, (pairs >> 48) as u8);
    let year = i32::from(pairs as u8) * 100 + i32::from((pairs >> 16) as u8);
    let is_valid = day.wrapping_sub(1) < *MONTH_DAYS.get(usize::from(month))?;
    (is_valid || is_leap_day(year, month, day)).then(|| date_number(year, month.into(), day.into()))
}

#[cold]
fn is_leap_day(year: i32, month: u8, day: u8) -> bool {
    (month, day) == (2, 29) && year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)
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
            let fast = date_numbers(&StringViewArray::from(vec![None, Some(&*text)]));
            let expected = parse_timestamp(&text, "+00:00".parse().unwrap()).map(|it| {
                let number =
                    date_number(it.year(), it.month().cast_signed(), it.day().cast_signed());
                Int32Array::from(vec![None, Some(number)])
            });
            assert_eq!(fast, expected, "{text}");
        }
    }
}
