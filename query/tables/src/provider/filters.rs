//! Translates the filters of a scan to bounds on the cells of indexed columns.

use std::collections::BTreeSet;

use datafusion::arrow::datatypes::Field;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::utils::split_binary;
use datafusion::logical_expr::{BinaryExpr, Expr, Like, Operator};
use pyralog_sql::functions::Call;
use pyralog_values::column::Reader;
use pyralog_values::time::canonical_interval;
use pyralog_values::{Datum, Numeric, Type, foreign};

use super::TableScan;
use super::keys;
use crate::access::{Bound, number_cell};
use crate::cell::{self, AFTER};
use crate::column_type::ColumnType;
use crate::functions::EQUALITY_KEY;
use crate::rows::Cells;

/// The operand of a comparison, as far as a slot stores it.
struct Operand<'a> {
    slot: usize,
    /// The type of the values, if their keys are compared.
    keyed: Option<&'a Type>,
}

impl TableScan {
    /// Returns the bound that a condition puts on a column or an indexed expression.
    pub(super) fn bound(&self, condition: &Expr) -> Option<(usize, Bound)> {
        match condition {
            Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) => {
                let (mut slots, mut all) = (Vec::new(), BTreeSet::new());
                for alternative in split_binary(condition, Operator::Or) {
                    let (slot, Bound::Values(cells)) = self.bound(alternative)? else {
                        return None;
                    };
                    slots.push(slot);
                    all.extend(cells);
                }
                slots.iter().all(|slot| *slot == slots[0]).then(|| (slots[0], Bound::Values(all)))
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let (left, op, right) = if left.as_literal().is_some() {
                    (right, op.swap()?, left)
                } else {
                    (left, *op, right)
                };
                let operand = self.operand(left)?;
                let (cell, after) =
                    (self.cell(&operand, right)?, |cell| cell::with_prefix(cell).end);
                let bound = match op {
                    Operator::Eq => Bound::Values([cell].into()),
                    _ if operand.keyed == Some(&Type::Jsonb) => return None,
                    Operator::GtEq => Bound::from(cell),
                    Operator::Gt => Bound::from(after(cell)),
                    Operator::Lt => Bound::until(cell),
                    Operator::LtEq => Bound::until(after(cell)),
                    _ => return None,
                };
                Some((operand.slot, bound))
            }
            Expr::InList(list) if !list.negated => {
                let operand = self.operand(&list.expr)?;
                Some((
                    operand.slot,
                    Bound::Values(
                        list.list
                            .iter()
                            .map(|it| self.cell(&operand, it))
                            .collect::<Option<_>>()?,
                    ),
                ))
            }
            Expr::Like(Like {
                negated: false,
                case_insensitive: false,
                escape_char: None | Some('\\'),
                expr,
                pattern,
            }) => {
                let slot = self.slot(expr).filter(|it| {
                    self.table.columns[*it].column_type.has_cells_of(ColumnType::Text)
                })?;
                let prefix = pattern
                    .as_literal()?
                    .try_as_str()??
                    .split(['%', '_', '\\'])
                    .next()
                    .filter(|it| !it.is_empty())?;
                let mut start = Vec::new();
                cell::push_bytes(&mut start, prefix.as_bytes());
                start.pop();
                Some((slot, Bound::Range(start.clone()..[&start[..], &[AFTER]].concat())))
            }
            _ => None,
        }
    }

    fn operand<'a>(&self, expr: &'a Expr) -> Option<Operand<'a>> {
        let Some((call, [value])) = Call::of(expr)
            .filter(|it| matches!(&*it.0.declaration.signature.name, "$key" | "$order_key"))
        else {
            return Some(Operand { slot: self.slot(expr)?, keyed: None });
        };
        let is_document_key = |it: &Expr| {
            Call::of(it).is_some_and(|it| {
                it.0.declaration.signature.name == EQUALITY_KEY
                    && it.1 == std::slice::from_ref(value)
            })
        };
        let slot = match (&call.types[0], Call::of(value)) {
            (Type::Jsonb, _) => self.computed_slot(is_document_key),
            // The key removes the blanks that the cast adds.
            (Type::Bpchar, Some((cast, [inner])))
                if is_cast(cast) && matches!(cast.types[0], Type::Char(_)) =>
            {
                self.slot(inner)
            }
            (Type::Bpchar, _) => self.slot(value).filter(|it| self.table.is_char(*it)),
            _ => self.slot(value),
        };
        Some(Operand { slot: slot?, keyed: Some(&call.types[0]) })
    }

    /// Returns the slot that stores the value of an expression, possibly in a narrower type.
    pub(crate) fn slot(&self, expr: &Expr) -> Option<usize> {
        if let Expr::Column(column) = expr {
            return self.table.find_slot(&column.name);
        }
        self.computed_slot(|it| it == expr).or_else(|| match (expr, Call::of(expr)) {
            // The binder uses this node only to widen a number.
            (Expr::Cast(cast), _) => self.slot(&cast.expr),
            (_, Some((cast, [inner]))) if is_cast(cast) => match (&cast.types[0], &cast.result) {
                (from, Type::Numeric) if from.digits().is_some() => self.slot(inner),
                (Type::Mixed, Type::Text) => self.slot(inner),
                _ => None,
            },
            _ => None,
        })
    }

    /// Returns the internal column whose expression satisfies a condition.
    fn computed_slot(&self, matches: impl Fn(&Expr) -> bool) -> Option<usize> {
        let rules = self.table.rules(&self.planner).ok()?;
        let mut fills = self.table.columns.iter().zip(&rules.fills);
        fills.position(|(column, fill)| {
            column.name.is_none()
                && fill.as_ref().and_then(|it| it.logical.as_ref()).is_some_and(&matches)
        })
    }

    /// Returns the key cell of the value that an operand is compared with.
    fn cell(&self, operand: &Operand<'_>, literal: &Expr) -> Option<Vec<u8>> {
        let (column_type, mut cell) = (self.table.columns[operand.slot].column_type, Vec::new());
        let is_exact =
            column_type == ColumnType::PlainNumeric || column_type.sql_type().digits().is_some();
        match (operand.keyed, literal.as_literal().filter(|it| !it.is_null())?) {
            (Some(Type::Numeric), ScalarValue::Binary(Some(key))) if is_exact => {
                return number_cell(column_type, &keys::number(key)?);
            }
            (Some(Type::Jsonb), ScalarValue::Binary(Some(key))) => {
                cell::push_bytes(&mut cell, keys::document(key)?.as_bytes());
            }
            (Some(Type::Interval), ScalarValue::Decimal128(Some(length), ..)) => {
                cell::push_interval(&mut cell, canonical_interval(*length));
            }
            (Some(Type::Bpchar | Type::Mixed), ScalarValue::Utf8View(Some(text)))
                if column_type.has_cells_of(ColumnType::Text) =>
            {
                cell::push_bytes(&mut cell, text.as_bytes());
            }
            (Some(_), _) => return None,
            (None, value) => {
                let (array, sql_type) = (
                    value.to_array().ok()?,
                    foreign::type_of(&Field::new("", value.data_type(), true)),
                );
                if is_exact {
                    return match Reader::new(
                        sql_type
                            .digits()
                            .map(|_| &sql_type)
                            .filter(|it| it.arrow() == value.data_type())?,
                        &array,
                    )
                    .get(0)
                    {
                        Datum::Int(it) => number_cell(column_type, &Numeric::from(it)),
                        other => number_cell(column_type, other.numeric()),
                    };
                }
                if value.data_type() != column_type.sql_type().arrow()
                    || column_type.unrounded() == ColumnType::Interval
                {
                    return None;
                }
                cell.extend(Cells::of(&array, column_type).ok()?.get(0));
            }
        }
        Some(cell)
    }
}

fn is_cast(call: &Call) -> bool {
    matches!(&*call.declaration.signature.name, "$cast" | "$assign")
        && call.modifier == pyralog_values::Modifier::None
}
