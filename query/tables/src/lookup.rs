//! Conditions that select a few rows of one table through an index, and select lists that need no query plan.

use crate::dialect::{contains, last_name, name};
use pyralog_sql::Binder;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, SelectItem, SelectItemQualifiedWildcardKind,
};

use crate::access::{Access, Bound, Bounds, equal_cell, has_equal_cell};
use crate::catalog::Table;
use crate::cell::{self, Bytes};
use crate::error::{Result, arrow, unsupported};
use crate::expression::{Expression, Inputs, Scope};
use crate::limits::POINT_ROWS_MAX;
use crate::storage::{Isolation, Transaction};

/// A condition whose equalities cover the first column of an index.
pub(crate) struct Lookup {
    /// The columns that equal a value that does not depend on the row.
    equalities: Vec<(usize, Expression)>,
    others: Vec<Expression>,
}

/// A [`Lookup`] with the values of its equalities.
pub(crate) struct BoundLookup<'a> {
    lookup: &'a Lookup,
    cells: Vec<Vec<u8>>,
    /// `None` if no row can match.
    pub(crate) access: Option<Access>,
}

/// A select list or a `RETURNING` clause.
pub(crate) struct Projection {
    pub(crate) expressions: Vec<Expression>,
    pub(crate) schema: SchemaRef,
}

fn conjuncts(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Nested(inner) => conjuncts(inner),
        Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
            [conjuncts(left), conjuncts(right)].concat()
        }
        _ => vec![expr],
    }
}

impl Lookup {
    /// Plans a condition. Returns `None` if it needs a query plan, which also reports any error in it.
    pub(crate) fn plan(scope: Scope<'_>, condition: &Expr) -> Option<Self> {
        let (table, mut lookup) =
            (scope.tables[0].1, Self { equalities: Vec::new(), others: Vec::new() });
        let equality = |column: &Expr, value: &Expr| {
            let slot = scope.slot(column).filter(|_| {
                !contains(value, |it| {
                    matches!(it, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                })
            })?;
            let column_type = table.columns[slot].column_type;
            let value = scope.value(value, column_type).ok()?;
            let is_volatile =
                value.logical.as_ref().is_some_and(datafusion::prelude::Expr::is_volatile);
            (!is_volatile && has_equal_cell(column_type, &value.sql_type)).then_some((slot, value))
        };
        for conjunct in conjuncts(condition) {
            if let Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = conjunct
                && let Some(equality) = equality(left, right).or_else(|| equality(right, left))
            {
                lookup.equalities.push(equality);
            } else {
                lookup.others.push(scope.condition(conjunct).ok()?);
            }
        }
        let is_indexed =
            |(slot, _): &(usize, _)| table.indexes.iter().any(|index| index.slots[0] == *slot);
        lookup.equalities.iter().any(is_indexed).then_some(lookup)
    }

    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.equalities.iter().map(|it| &it.1).chain(&self.others)
    }

    pub(crate) fn bind(&self, table: &Table, inputs: Inputs<'_>) -> Result<BoundLookup<'_>> {
        let (mut bounds, mut cells, one) = (Bounds::default(), Vec::new(), [Bytes::empty()]);
        for (slot, value) in &self.equalities {
            let Some(cell) = equal_cell(
                table.columns[*slot].column_type,
                (&value.evaluate(inputs.on(&one))?, &value.sql_type),
                &value.environment(inputs),
            )?
            else {
                return Ok(BoundLookup { lookup: self, cells, access: None });
            };
            bounds.narrow(*slot, Bound::Values([cell.clone()].into()));
            cells.push(cell);
        }
        Ok(BoundLookup { lookup: self, cells, access: bounds.access(table) })
    }
}

impl BoundLookup<'_> {
    /// Returns the matching rows, or `None` if the index yields too many candidates.
    pub(crate) fn rows(
        &self,
        transaction: &Transaction,
        table: &Arc<Table>,
        isolation: Isolation,
        inputs: Inputs<'_>,
    ) -> Result<Option<Vec<Bytes>>> {
        let Some(access) = &self.access else { return Ok(Some(Vec::new())) };
        let candidates = access.read(transaction, table, isolation).take(POINT_ROWS_MAX + 1);
        let mut rows: Vec<Bytes> = candidates.map(|entry| Ok(entry?.1)).collect::<Result<_>>()?;
        if rows.len() > POINT_ROWS_MAX {
            return Ok(None);
        }
        let equalities = self.lookup.equalities.iter().zip(&self.cells);
        rows.retain(|row| {
            equalities
                .clone()
                .all(|((slot, _), wanted)| *cell::key(cell::cell(row, *slot)) == wanted[..])
        });
        for condition in &self.lookup.others {
            let holds = condition.test(inputs.on(&rows))?;
            let mut holds = holds.iter();
            rows.retain(|_| holds.next() == Some(Some(true)));
        }
        Ok(Some(rows))
    }
}

impl Projection {
    pub(crate) fn plan(scope: Scope<'_>, items: &[SelectItem]) -> Result<Self> {
        let ((alias, table), mut columns) = (scope.tables[0], Vec::new());
        let planned = |expr: &Expr| {
            scope.slot(expr).map_or_else(|| scope.plan(expr), |slot| Ok(scope.column(slot)))
        };
        for item in items {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    columns.push((Binder::column_name(expr), planned(expr)?));
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    columns.push((name(alias), planned(expr)?));
                }
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    _,
                ) if last_name(name) != alias => {
                    return Err(unsupported(format!("{item} of another table")));
                }
                _ if !item.to_string().ends_with('*') => return Err(unsupported(item)),
                _ => columns.extend(
                    table.visible().map(|(slot, name)| (name.to_owned(), scope.column(slot))),
                ),
            }
        }
        let fields = columns.iter().map(|(name, it)| it.sql_type.field(name));
        let schema = Arc::new(scope.planner.environment.schema(fields.collect()));
        Ok(Self { schema, expressions: columns.into_iter().map(|it| it.1).collect() })
    }

    pub(crate) fn evaluate(&self, inputs: Inputs<'_>) -> Result<RecordBatch> {
        let columns =
            self.expressions.iter().map(|it| it.evaluate(inputs)).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(inputs.rows[0].len()));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)
            .map_err(arrow)
    }
}
