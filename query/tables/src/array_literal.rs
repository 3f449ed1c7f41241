//! One-dimensional array literals, such as `'{1,NULL,"a b"}'`.

use std::ops::ControlFlow;

use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{
    Array, ArrayElemTypeDef, BinaryOperator as Op, CastKind, DataType, Expr, Select, SelectItem,
    TableFactor, Value, VisitorMut,
};
use pyralog_engine::parse_array;

use crate::dialect::{binary, literal, take};
use crate::error::{Result, fail};

/// Splits an array literal like [`parse_array`], or fails as `PostgreSQL` does.
pub(crate) fn elements(text: &str) -> Result<Vec<Option<String>>> {
    parse_array(text).ok_or_else(|| fail("22P02", format!("malformed array literal: {text:.100}")))
}

/// Returns the elements of a literal that is cast to array types, and the element types of these casts from the innermost.
fn cast_literal(expr: &Expr) -> Option<(Vec<Expr>, Vec<&DataType>)> {
    match expr {
        Expr::Nested(inner) => cast_literal(inner),
        Expr::Cast {
            expr,
            data_type: DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)),
            ..
        } => {
            let (values, mut types) = cast_literal(expr)?;
            types.push(element);
            Some((values, types))
        }
        _ => {
            let elements = parse_array(literal(expr)?.try_as_str()??)?.into_iter();
            Some((
                elements
                    .map(|it| Expr::value(it.map_or(Value::Null, Value::SingleQuotedString)))
                    .collect(),
                Vec::new(),
            ))
        }
    }
}

fn cast(value: Expr, data_type: &DataType) -> Expr {
    Expr::Cast {
        kind: CastKind::Cast,
        expr: Box::new(value),
        data_type: data_type.clone(),
        array: false,
        format: None,
    }
}

/// Returns the comparisons with each element that `ANY` or `ALL` of a literal without a type stands for.
fn expand_comparison(expr: &Expr) -> Option<Expr> {
    let (left, op, right, is_all) = match expr {
        Expr::AnyOp { left, compare_op, right, .. } => (left, compare_op, right, false),
        Expr::AllOp { left, compare_op, right } => (left, compare_op, right, true),
        _ => return None,
    };
    let (list, _) = cast_literal(right).filter(|it| it.1.is_empty())?;
    if *op == if is_all { Op::NotEq } else { Op::Eq } && !list.is_empty() {
        return Some(Expr::InList { expr: left.clone(), list, negated: is_all });
    }
    let tests: Vec<_> =
        list.into_iter().map(|it| binary((**left).clone(), op.clone(), it)).collect();
    let combined = combine(&tests, if is_all { &Op::And } else { &Op::Or });
    Some(combined.unwrap_or(Expr::value(Value::Boolean(is_all))))
}

/// Joins conditions in a balanced tree, because later steps recurse over it.
fn combine(tests: &[Expr], op: &Op) -> Option<Expr> {
    if tests.len() < 2 {
        return tests.first().cloned();
    }
    let (first, second) = tests.split_at(tests.len() / 2);
    Some(Expr::Nested(Box::new(binary(combine(first, op)?, op.clone(), combine(second, op)?))))
}

/// Gives the type `text` to the strings of `ANY (ARRAY[…])` whose trailing blanks a comparison with `char(n)` would ignore.
fn keep_blanks(expr: &mut Expr) {
    let (Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }) = expr else { return };
    let Expr::Array(Array { elem, .. }) = &mut **right else { return };
    // The query server passes a parameter to `arrow_cast`.
    let is_text = |it: &Expr| {
        matches!(
            it,
            Expr::Value(_) | Expr::Function(_) | Expr::Cast { data_type: DataType::Text, .. }
        )
    };
    if elem.iter().all(is_text) {
        for element in elem {
            if matches!(literal(element), Some(ScalarValue::Utf8(Some(it))) if it.ends_with(' ')) {
                *element = cast(take(element), &DataType::Text);
            }
        }
    }
}

/// Replaces a literal that is cast to an array type with an array of casts, and expands a comparison with one that is not cast.
pub(crate) fn adapt(expr: &mut Expr) {
    keep_blanks(expr);
    if let Some(expanded) = expand_comparison(expr) {
        *expr = expanded;
    }
    let Some((values, types)) = cast_literal(expr).filter(|it| !it.1.is_empty()) else { return };
    let is_empty = values.is_empty();
    let elem = values.into_iter().map(|value| types.iter().copied().fold(value, cast)).collect();
    let array = Expr::Array(Array { elem, named: true });
    match expr {
        Expr::Cast { expr: operand, .. } if is_empty => **operand = array,
        _ if !is_empty => *expr = array,
        _ => {}
    }
}

/// The visitor that applies [`adapt`].
pub(crate) struct ArrayLiterals;

impl VisitorMut for ArrayLiterals {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        adapt(expr);
        ControlFlow::Continue(())
    }
}

/// Returns the rows of `SELECT * FROM UNNEST(…)` over array literals, with which Django inserts many rows. `needs_cast` returns
/// whether the assignment to the column at a position does not already convert a string as a cast to this type would.
pub(crate) fn unnested_rows(
    select: &Select,
    needs_cast: impl Fn(usize, &DataType) -> bool,
) -> Option<Vec<Vec<Expr>>> {
    let ([SelectItem::Wildcard(_)], [from]) = (&select.projection[..], &select.from[..]) else {
        return None;
    };
    let TableFactor::UNNEST { array_exprs, with_offset: false, with_ordinality: false, .. } =
        &from.relation
    else {
        return None;
    };
    let columns = array_exprs.iter().enumerate().map(|(position, array)| {
        let (values, types) = cast_literal(array)?;
        let types = types.iter().copied().skip_while(|it| !needs_cast(position, it));
        Some(values.into_iter().map(|value| types.clone().fold(value, cast)).collect::<Vec<_>>())
    });
    let columns = columns.collect::<Option<Vec<_>>>()?;
    // Any other clause would make the text longer.
    if !from.joins.is_empty() || select.to_string() != format!("SELECT * FROM {from}") {
        return None;
    }
    let value = |column: &Vec<Expr>, row: usize| {
        column.get(row).cloned().unwrap_or_else(|| Expr::value(Value::Null))
    };
    let count = columns.iter().map(Vec::len).max().filter(|it| *it > 0)?;
    Some((0..count).map(|row| columns.iter().map(|it| value(it, row)).collect()).collect())
}
