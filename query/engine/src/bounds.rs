//! Scan bounds: the ranges of partitions, offsets and times that a query reads, and substrings that records must
//! contain.

use std::ops::Range;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use pyralog_sql::functions::Call;
use pyralog_values::time::{DAY_US, Zone};
use pyralog_values::{Type, mixed};
use serde::{Deserialize, Serialize};

use crate::log::PartitionRange;
use crate::records::Record;
use crate::schema::{SYSTEM, Source, TableColumn};

/// The ranges that a scan reads. They are half-open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScanBounds {
    pub(crate) partitions: Range<i64>,
    pub(crate) offsets: Range<i64>,
    /// The range of record times, in microseconds since the Unix epoch.
    pub(crate) times: Range<i64>,
    /// Substrings that every matching value contains, unless the value uses JSON escapes.
    pub(crate) words: Vec<String>,
    /// The key that every matching record has.
    pub(crate) key: Option<Vec<u8>>,
    /// The ranges in which fields of every matching record are.
    pub(crate) fields: Vec<FieldTimes>,
}

/// A range of the times in a field of timestamps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FieldTimes {
    pub(crate) path: Vec<String>,
    /// Microseconds since the Unix epoch, rounded down.
    pub(crate) times: Range<i64>,
    /// The greatest difference from UTC of the zone in which a time without an offset is read.
    pub(crate) offset_us_max: i64,
}

impl FieldTimes {
    pub(crate) fn new(path: Vec<String>, times: Range<i64>, zone: Zone) -> Self {
        // No zone has changed its offset by more than a day.
        let offset_us_max =
            if zone == Zone::UTC { 0 } else { zone.offset_us(0).abs() + 2 * DAY_US };
        Self { path, times, offset_us_max }
    }
}

const ALL: Range<i64> = i64::MIN..i64::MAX;

impl Default for ScanBounds {
    fn default() -> Self {
        Self {
            partitions: ALL,
            offsets: ALL,
            times: ALL,
            words: Vec::new(),
            key: None,
            fields: Vec::new(),
        }
    }
}

impl ScanBounds {
    /// Returns the bounds of exactly one range.
    pub(crate) fn of(range: &PartitionRange) -> Self {
        let (partition, Range { start, end }) = range.numbers();
        let (partition, offsets) = (i64::from(partition), start.cast_signed()..end.cast_signed());
        Self { partitions: partition..partition + 1, offsets, ..Self::default() }
    }

    /// Narrows the bounds by a condition. Returns `false` if the bounds cannot express the condition, in which case the
    /// caller must evaluate it.
    pub(crate) fn narrow(&mut self, condition: &Expr) -> bool {
        let Some((name, range)) = range_of(condition) else { return false };
        let bound = match name {
            "_partition" => &mut self.partitions,
            "_offset" => &mut self.offsets,
            "_time" => &mut self.times,
            _ => return false,
        };
        *bound = bound.start.max(range.start)..bound.end.min(range.end);
        true
    }

    /// Records the string that a condition requires of a field, or of the key of a log record. This is only a
    /// prefilter: the caller must still evaluate the condition.
    pub(crate) fn note(&mut self, condition: &Expr, is_log: bool) {
        let Some((column, text)) = text_of(condition).or_else(|| pattern_of(condition)) else {
            return;
        };
        if is_log
            && matches!((condition, column), (Expr::BinaryExpr(_), Expr::Column(it)) if it.name == "_key")
        {
            self.key = Some(text.as_bytes().to_owned());
        }
        // The replacement character may stand for bytes that are not UTF-8.
        if is_field(column) && !text.contains(char::REPLACEMENT_CHARACTER) {
            self.words.push(mixed::text(text).to_owned());
        }
    }

    /// Records the times that a condition requires of a field. The caller must still evaluate the condition.
    pub(crate) fn note_times(&mut self, condition: &Expr, columns: &[TableColumn]) {
        self.fields.extend(times_of(condition, columns));
    }

    /// Returns whether a record is within the bounds. The caller has already checked its partition.
    pub(crate) fn have(&self, record: &Record<'_>) -> bool {
        self.offsets.contains(&record.offset)
            && self.times.contains(&record.time)
            && self.key.as_ref().is_none_or(|key| record.key == Some(key))
    }
}

/// Returns the operands of `expression = 'string'`. A field may also be compared with both mixed values that have one text.
fn text_of(condition: &Expr) -> Option<(&Expr, &str)> {
    fn string(expr: &Expr) -> Option<&str> {
        expr.as_literal()?.try_as_str()?
    }
    let [first, second] = match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            return string(right)
                .map(|it| (&**left, it))
                .or_else(|| Some((&**right, string(left)?)));
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            [text_of(left)?, text_of(right)?]
        }
        Expr::InList(it) if let ([a, b], false) = (&it.list[..], it.negated) => {
            [(&*it.expr, string(a)?), (&*it.expr, string(b)?)]
        }
        _ => return None,
    };
    (is_field(first.0) && first.0 == second.0 && mixed::text(first.1) == mixed::text(second.1))
        .then_some(first)
}

/// Returns the operand of a `LIKE`, and the longest part of its pattern that has no special characters.
fn pattern_of(condition: &Expr) -> Option<(&Expr, &str)> {
    let Expr::Like(like) = condition else { return None };
    let is_plain =
        !like.negated && !like.case_insensitive && like.escape_char.is_none_or(|it| it == '\\');
    let pattern = like.pattern.as_literal().filter(|_| is_plain)?.try_as_str()??;
    let operand = match Call::of(&like.expr) {
        Some((call, [value]))
            if call.declaration.signature.name == "$cast"
                && call.types == [Type::Mixed]
                && call.result == Type::Text =>
        {
            value
        }
        _ => &like.expr,
    };
    Some((operand, pattern.split(['%', '_', '\\']).max_by_key(|it| it.len())?))
}

/// Returns whether an expression is a top-level or nested JSON field.
fn is_field(field: &Expr) -> bool {
    path_of(field).is_some()
}

fn path_of(field: &Expr) -> Option<Vec<String>> {
    match field {
        Expr::Column(column) if !SYSTEM.contains(&&*column.name) => Some(vec![column.name.clone()]),
        Expr::ScalarFunction(call) if call.name() == "get_field" => {
            let (object, names) = call.args.split_first()?;
            let names = names.iter().map(|it| Some(it.as_literal()?.try_as_str()??.to_owned()));
            path_of(object)?.into_iter().map(Some).chain(names).collect()
        }
        _ => None,
    }
}

/// Returns the range that a comparison with a constant requires of a field of timestamps.
fn times_of(condition: &Expr, columns: &[TableColumn]) -> Option<FieldTimes> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
    let (time, op, constant) = match left.as_literal() {
        Some(constant) => (right, op.swap()?, constant),
        None => (left, *op, right.as_literal()?),
    };
    let (call, arguments) = Call::of(time)?;
    let us = match (&*call.declaration.signature.name, &call.types[..], constant) {
        ("$instant", [Type::TimestampText, _], ScalarValue::Decimal128(ns, ..)) => {
            i64::try_from((*ns)?.div_euclid(1000)).ok()?
        }
        _ => return None,
    };
    let op = match op {
        Operator::Lt => Operator::LtEq,
        Operator::Gt => Operator::GtEq,
        other => other,
    };
    let names = path_of(&arguments[0])?;
    let column = columns.iter().find(|it| *it.field.name() == names[0])?;
    let Source::Field(path, _) = &column.source else { return None };
    Some(FieldTimes::new([path, &names[1..]].concat(), holds(op, us)?, call.environment.zone))
}

/// Returns the column that a condition compares, and the range of values that satisfy the condition.
fn range_of(condition: &Expr) -> Option<(&str, Range<i64>)> {
    fn column(expr: &Expr) -> Option<&str> {
        match expr {
            Expr::Cast(cast) if *cast.field.data_type() == DataType::Int64 => column(&cast.expr),
            _ => Some(&expr.try_as_col()?.name),
        }
    }
    let number = |expr: &Expr| number(expr.as_literal()?);
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match column(left) {
            Some(name) => Some((name, holds(*op, number(right)?)?)),
            None => Some((column(right)?, holds(op.swap()?, number(left)?)?)),
        },
        Expr::Between(Between { expr, negated: false, low, high }) => {
            Some((column(expr)?, number(low)?..number(high)?.saturating_add(1)))
        }
        _ => None,
    }
}

/// Returns the range of all `x` that satisfy `x relation number`. The range excludes `i64::MAX`, which is never the
/// offset or time of a record.
fn holds(relation: Operator, number: i64) -> Option<Range<i64>> {
    let next = number.saturating_add(1);
    Some(match relation {
        Operator::Eq => number..next,
        Operator::Lt => i64::MIN..number,
        Operator::LtEq => i64::MIN..next,
        Operator::Gt => next..i64::MAX,
        Operator::GtEq => number..i64::MAX,
        _ => return None,
    })
}

fn number(value: &ScalarValue) -> Option<i64> {
    match value {
        ScalarValue::Int32(number) => number.map(i64::from),
        ScalarValue::Int64(number) | ScalarValue::TimestampMicrosecond(number, _) => *number,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use datafusion::functions::core::expr_fn::get_field;
    use datafusion::prelude::{col, lit};

    use super::*;

    #[test]
    fn only_ranges_on_system_columns_narrow_the_bounds() {
        let mut bounds = ScanBounds::default();
        let offset = || col("_offset");
        for taken in [
            offset().gt_eq(lit(10_i64)),
            lit(20_i64).gt_eq(offset()),
            offset().between(lit(5_i64), lit(18_i64)),
            col("_partition").eq(lit(3_i32)),
        ] {
            assert!(bounds.narrow(&taken), "{taken}");
        }
        assert_eq!(
            bounds,
            ScanBounds { partitions: 3..4, offsets: 10..19, ..ScanBounds::default() }
        );
        let before = bounds.clone();
        for left in [
            offset().not_eq(lit(10_i64)),
            offset().not_between(lit(5_i64), lit(8_i64)),
            offset().eq(col("status")),
            col("status").eq(lit(10_i64)),
            offset().lt(lit(1.5)),
        ] {
            assert!(!bounds.narrow(&left), "{left}");
        }
        assert_eq!(bounds, before);
    }

    #[test]
    fn only_string_equalities_on_fields_add_substrings() {
        let mut bounds = ScanBounds::default();
        let inner = get_field(col("commit"), "kind");
        bounds.note(&inner.eq(lit("create")), true);
        bounds.note(&lit("x").eq(col("a")), true);
        assert_eq!(bounds.words, ["create", "x"]);
        let before = bounds.clone();
        for left in [
            get_field(col("_headers"), "trace").eq(lit("x")),
            col("a").not_eq(lit("x")),
            col("value").eq(lit("x")),
            col("a").eq(lit(1_i64)),
            col("a").eq(lit("\u{fffd}")),
        ] {
            bounds.note(&left, true);
            assert_eq!(bounds, before, "{left}");
        }
        let of_key = col("_key").eq(lit("x"));
        bounds.note(&of_key, false);
        assert_eq!(bounds.key, None);
        bounds.note(&of_key, true);
        assert_eq!(bounds.key.as_deref(), Some(&b"x"[..]));
    }
}
