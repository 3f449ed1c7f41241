//! The defaults, generated columns and constraints that concern a single row.

use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::logical_expr::Expr as Logical;
use pyralog_sql::functions::Call;
use pyralog_values::column::Reader;
use pyralog_values::{Environment, Type, text};

use crate::catalog::{Fill, Table};
use crate::cell::{self, Bytes, NULL};
use crate::column_type::ColumnType;
use crate::dialect::parse_expression;
use crate::error::{Result, Violation as _, fail};
use crate::expression::{Expression, Inputs, Planner, Scope};
use crate::rows::{self, Cells};

/// The planned expressions of a table.
#[derive(Debug)]
pub(crate) struct RowRules {
    environment: Environment,
    /// The default or generation expression of each slot.
    pub(crate) fills: Vec<Option<Expression>>,
    /// The expressions of [`Table::checks`], in the same order.
    pub(crate) checks: Vec<Expression>,
}

impl Table {
    /// Returns the table's expressions, and plans them on first use.
    ///
    /// # Errors
    /// Fails if an expression is invalid for its purpose.
    pub(crate) fn rules(&self, planner: &Planner) -> Result<Arc<RowRules>> {
        if let Some(rules) =
            self.rules.read(|it| it.clone().filter(|it| it.environment == planner.environment))
        {
            return Ok(rules);
        }
        let scope = Scope { planner, tables: &[(&self.name, self)], parameters: &[] };
        let fills = self.columns.iter().map(|column| {
            let fill = match &column.fill {
                Fill::Default(sql) => Scope { tables: &[], ..scope }
                    .value(&parse_expression(sql)?, column.column_type)?,
                Fill::Generated(sql) => {
                    let fill = scope.value(&parse_expression(sql)?, column.column_type)?;
                    if fill.is_volatile()
                        || fill
                            .slots()
                            .any(|it| matches!(self.columns[it].fill, Fill::Generated(_)))
                    {
                        return Err(fail(
                            "42P17",
                            format!("{sql} must depend only on columns that are not generated"),
                        ));
                    }
                    if self.uses_time_zone(&fill) {
                        let text = format!("{sql} may depend on the time zone of the session");
                        return Err(fail("42P17", text));
                    }
                    fill
                }
                _ => return Ok(None),
            };
            Ok(Some(fill))
        });
        let checks = self.checks.values().map(|sql| scope.condition(&parse_expression(sql)?));
        let (fills, checks) = (fills.collect::<Result<_>>()?, checks.collect::<Result<_>>()?);
        let rules = Arc::new(RowRules { environment: planner.environment, fills, checks });
        self.rules.change(|known| *known = Some(Arc::clone(&rules)));
        Ok(rules)
    }

    /// Returns whether an expression computes a `timestamptz`, or uses one for more than a test for null.
    fn uses_time_zone(&self, expression: &Expression) -> bool {
        let is_zoned =
            |slot: usize| self.columns[slot].column_type.unrounded() == ColumnType::TimestampTz;
        let mut is_used = expression.sql_type == Type::TimestampTz;
        let visit = |node: &Logical| {
            match node {
                Logical::IsNull(it) | Logical::IsNotNull(it) if it.try_as_col().is_some() => {
                    return Ok(TreeNodeRecursion::Jump);
                }
                Logical::Column(it) => is_used |= self.find_slot(&it.name).is_some_and(is_zoned),
                _ if let Some((call, _)) = Call::of(node) => {
                    is_used |= call.result == Type::TimestampTz;
                }
                _ => {}
            }
            Ok(TreeNodeRecursion::Continue)
        };
        let visited = expression.logical.as_ref().map(|it| it.apply(visit));
        is_used || matches!(visited, Some(Err(_)))
    }

    /// Describes some columns of a row for an error message, as in `(id, name)=(1, Ada)`.
    pub(crate) fn describe<'a>(
        &self,
        slots: &[usize],
        cells: impl Iterator<Item = &'a [u8]>,
    ) -> String {
        let values = slots.iter().zip(cells).map(|(slot, cell)| {
            let column_type = self.columns[*slot].column_type;
            let (array, sql_type) =
                (rows::decode_cells([cell].into_iter(), column_type), column_type.sql_type());
            array.ok().filter(|_| cell != NULL).map_or("null".to_owned(), |array| {
                format!(
                    "{:.64}",
                    text::to_string(
                        &sql_type,
                        &Reader::new(&sql_type, &array).get(0),
                        &Environment::default()
                    )
                )
            })
        });
        let names: Vec<_> = slots.iter().map(|slot| self.label(*slot)).collect();
        format!("({})=({})", names.join(", "), values.collect::<Vec<_>>().join(", "))
    }

    pub(crate) fn describe_row(&self, row: &[u8]) -> String {
        let slots: Vec<_> = self.visible().map(|(slot, _)| slot).take(16).collect();
        self.describe(&slots, slots.iter().map(|slot| cell::cell(row, *slot)))
    }
}

impl RowRules {
    /// Puts values, which have the types of their columns, in some slots of the rows in `inputs`,
    /// computes the generated columns, and checks the result.
    pub(crate) fn apply(
        &self,
        table: &Table,
        inputs: Inputs<'_>,
        values: Vec<(usize, ArrayRef)>,
    ) -> Result<Vec<Bytes>> {
        let old = inputs.rows[0];
        let encode = |slot: usize, values: ArrayRef| {
            Cells::of(&values, table.columns[slot].column_type).map(Some)
        };
        let automatic = table.columns.iter().enumerate().map(|(slot, column)| match column.fill {
            Fill::Dropped => Some(Cells::collect(old.iter().map(|_| None), cell::push_integer)),
            // The time keeps a version from recurring after a key has been deleted.
            Fill::Version => {
                let next = |row: &Bytes| {
                    cell::integer(cell::cell(row, slot))
                        .map(|it| it + 1)
                        .max(Some(inputs.time_us.into()))
                };
                Some(Cells::collect(old.iter().map(next), cell::push_integer))
            }
            _ => None,
        });
        let mut columns: Vec<_> = automatic.collect();
        for (slot, values) in values {
            columns[slot] = encode(slot, values)?;
        }
        let mut rows = rows::patch(old, &columns);
        if table.columns.iter().any(|column| matches!(column.fill, Fill::Generated(_))) {
            let generated =
                table.columns.iter().zip(&self.fills).enumerate().map(|(slot, fill)| match fill {
                    (column, Some(fill)) if matches!(column.fill, Fill::Generated(_)) => {
                        encode(slot, fill.assign(table, slot, inputs.on(&rows))?)
                    }
                    _ => Ok(None),
                });
            rows = rows::patch(&rows, &generated.collect::<Result<Vec<_>>>()?);
        }
        self.check(table, inputs.on(&rows))?;
        Ok(rows)
    }

    /// Checks the `NOT NULL` and `CHECK` constraints.
    pub(crate) fn check(&self, table: &Table, inputs: Inputs<'_>) -> Result<()> {
        let width =
            table.columns.iter().rposition(|column| column.is_required).map_or(0, |slot| slot + 1);
        for row in inputs.rows[0] {
            let mut cells =
                table.columns[..width].iter().zip(cell::cells(row).chain(std::iter::repeat(NULL)));
            if let Some(slot) = cells.position(|(column, cell)| column.is_required && cell == NULL)
            {
                let (name, column, row) = (&table.name, table.label(slot), table.describe_row(row));
                return Err(fail(
                    "23502",
                    format!(
                        "the row {row} of `{name}` violates the not-null constraint of `{column}`"
                    ),
                )
                .violating(table, "", format!("Failing row contains {row}."))
                .with_field(b'c', column));
            }
        }
        for (constraint, check) in table.checks.keys().zip(&self.checks) {
            if let Some(index) = check.test(inputs)?.iter().position(|holds| holds == Some(false)) {
                let (name, row) = (&table.name, table.describe_row(&inputs.rows[0][index]));
                return Err(fail(
                    "23514",
                    format!(
                        "the row {row} of `{name}` violates the check constraint `{constraint}`"
                    ),
                )
                .violating(
                    table,
                    constraint,
                    format!("Failing row contains {row}."),
                ));
            }
        }
        Ok(())
    }
}
