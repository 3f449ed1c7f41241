//! Passes decimals to SQL with their type. As a literal, `10M` would be an integer, and `9.50M` a double outside of tables.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DECIMAL128_MAX_PRECISION;
use datafusion::sql::sqlparser::ast::{CastKind, DataType, ExactNumberInfo, Expr, VisitorMut};
use pyralog_engine::arguments::placeholder_index;
use pyralog_engine::padded::NUMBER_SCALE;

/// The types of the parameters that are decimals, by index. As a visitor, it casts their placeholders.
#[derive(Default)]
pub(crate) struct DecimalParameters(BTreeMap<usize, DataType>);

impl DecimalParameters {
    /// Adds a parameter, and returns its digits without the trailing zeros that no `numeric` can hold.
    pub(crate) fn add<'a>(&mut self, index: usize, mut digits: &'a str) -> &'a str {
        let mut places = digits.split_once('.').map_or(0, |it| it.1.len() as u64);
        while places > NUMBER_SCALE.unsigned_abs().into()
            && let Some(shorter) = digits.strip_suffix('0')
        {
            (digits, places) = (shorter, places - 1);
        }
        // On logs, a quotient of a shorter type would have few places.
        let precision =
            (digits.matches(char::is_numeric).count() as u64).max(DECIMAL128_MAX_PRECISION.into());
        let size = ExactNumberInfo::PrecisionAndScale(precision, places.cast_signed());
        self.0.insert(index, DataType::Numeric(size));
        digits
    }
}

impl VisitorMut for DecimalParameters {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(data_type) = placeholder_index(expr).and_then(|it| self.0.get(&it)).cloned() {
            let (kind, value) = (CastKind::Cast, Box::new(expr.clone()));
            *expr = Expr::Cast { kind, expr: value, data_type, array: false, format: None };
        }
        ControlFlow::Continue(())
    }
}
