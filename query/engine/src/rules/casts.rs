//! Makes casts from text accept all the forms of times and numbers that comparisons accept, and casts of wide decimals to
//! floats exact.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{AsArray as _, StringViewArray};
use datafusion::arrow::compute::kernels::cast_utils::string_to_datetime;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, TryCast, cast};

use super::rewrite_expressions;
use crate::function::conversion;
use crate::mixed::{parse_timestamp, without_exponent};
use crate::padded::NUMBER;
use crate::time_text::{has_transitions, starts_with_date, to_rfc_3339};

/// Returns the text that Arrow can parse, or `None` to keep the text.
type Normalizer = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    rewrite_expressions(node, |mut expr| {
        let (Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field })) = &mut expr
        else {
            return Ok(expr);
        };
        // Arrow divides two rounded floats, and turns 1.5 with 44 decimal places into 1.4999999999999998.
        if element(field.data_type()).is_floating()
            && let Ok(source) = value.get_type(&schema)
            && *element(&source) == NUMBER
        {
            let text = if source == NUMBER {
                DataType::Utf8
            } else {
                DataType::new_list(DataType::Utf8, true)
            };
            **value = cast(std::mem::take(&mut **value), text);
            return Ok(expr);
        }
        let (name, normalize): (String, Normalizer) = match field.data_type() {
            DataType::Timestamp(_, Some(name)) if has_transitions(name) => {
                let zone = name.parse()?;
                (format!("normalize_time_in_{name}"), Box::new(move |it| local_time(it, zone)))
            }
            DataType::Timestamp(..) | DataType::Date32 => ("normalize_time".into(), Box::new(time)),
            DataType::Decimal128(..) | DataType::Decimal256(..) => {
                ("normalize_number".into(), Box::new(number))
            }
            _ => return Ok(expr),
        };
        if value.get_type(&schema).is_ok_and(|it| it.is_string())
            && value
                .as_literal()
                .is_none_or(|it| it.try_as_str().flatten().and_then(&normalize).is_some())
        {
            **value = normalized(&name, normalize, std::mem::take(&mut **value));
        }
        Ok(expr)
    })
}

fn element(data_type: &DataType) -> &DataType {
    if let DataType::List(element) = data_type { element.data_type() } else { data_type }
}

fn normalized(name: &str, normalize: Normalizer, text: Expr) -> Expr {
    conversion(name, [DataType::Utf8View, DataType::Utf8View], move |all| {
        let texts = all.as_string_view();
        if texts.iter().flatten().all(|it| normalize(it).is_none()) {
            return Ok(Arc::clone(all));
        }
        let texts = texts.iter().map(|it| it.map(|it| normalize(it).map_or(it.into(), Cow::from)));
        Ok(Arc::new(texts.collect::<StringViewArray>()))
    })
    .call(vec![cast(text, DataType::Utf8View)])
}

fn time(text: &str) -> Option<String> {
    let has_seconds = |time: &[u8]| {
        matches!(time, [_, b'0'..=b'2', _, b':', _, _, b':', _, _, ..]) && time[1..3] != *b"24"
    };
    let is_complete = starts_with_date(text.as_bytes())
        && (text.len() == 10 || has_seconds(&text.as_bytes()[10..]));
    if is_complete { None } else { to_rfc_3339(text) }
}

/// Also adds an offset to a local time that the zone skips or repeats.
fn local_time(text: &str, zone: Tz) -> Option<String> {
    if string_to_datetime(&zone, text).is_ok() {
        return time(text);
    }
    parse_timestamp(text, zone).map(|it| it.to_rfc3339())
}

fn number(text: &str) -> Option<String> {
    if text.contains(['e', 'E']) { without_exponent(text) } else { None }
}
