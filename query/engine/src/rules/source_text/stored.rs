//! Keeps a query that parses decimal commas right if it reads the cells through a temporary table.
//!
//! A column of text gets the cells as they are written. Any other column stores their values, whose text then has a decimal comma.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{
    DdlStatement, Expr, ExprSchemable as _, LogicalPlan, Projection, WriteOp, cast,
};

use super::cells::{CONVERTED, CellText, PARSED};
use super::trace::Trace;
use crate::file::is_json_number;
use crate::function::conversion;
use crate::mixed::is_mixed;

/// The columns of temporary tables whose numbers were written with decimal commas, each with the name of its table.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredCells(BTreeSet<(String, String)>);

impl StoredCells {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, table: &str, column: &str) -> bool {
        self.0.contains(&(table.to_owned(), column.to_owned()))
    }

    /// Returns the columns that there are after a statement has succeeded.
    ///
    /// # Errors
    /// Fails if the plan is invalid.
    pub(crate) fn after(&self, plan: &LogicalPlan) -> Result<Self> {
        let mut all = self.0.clone();
        match plan {
            LogicalPlan::Ddl(DdlStatement::DropTable(it)) => {
                all.retain(|own| own.0 != it.name.table());
            }
            LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(it)) => {
                let (trace, table) = (Trace::new(&it.input, self), it.name.table());
                all.retain(|own| it.if_not_exists || own.0 != table);
                for (index, field) in it.input.schema().fields().iter().enumerate() {
                    if trace
                        .column_cells(&it.input, index)?
                        .iter()
                        .any(|it| it.1.has_decimal_commas())
                    {
                        all.insert((table.to_owned(), field.name().clone()));
                    }
                }
            }
            _ => {}
        }
        Ok(Self(all))
    }
}

/// Marks the cells that an `INSERT` or `UPDATE` stores in columns of plain text.
pub(super) fn mark_inserted_cells(mut plan: LogicalPlan, trace: &Trace) -> Result<LogicalPlan> {
    if let LogicalPlan::Dml(insert) = &mut plan
        && let (WriteOp::Insert(_) | WriteOp::Update, LogicalPlan::Projection(rows)) =
            (&insert.op, &*insert.input)
    {
        let mut values = rows.expr.clone();
        for (value, column) in values.iter_mut().zip(insert.target.schema().fields()) {
            let own = match value.clone().unalias() {
                Expr::Cast(it) => *it.expr,
                other => other,
            };
            if column.data_type().is_string()
                && !is_mixed(column)
                && let cells = trace.cells(&own, &insert.input)?
                && let is_converted = cells.iter().any(|it| it.1.is_converted)
                && (is_converted
                    || !cells.is_empty() && own.get_type(rows.input.schema())?.is_floating())
            {
                // A conversion would give a plain `3.10` the text of its value.
                let marker = if is_converted { CONVERTED } else { PARSED };
                let text = CellText::default().marked(own, marker, rows.input.schema());
                *value = cast(text, column.data_type().clone()).alias(column.name());
            }
        }
        if values != rows.expr {
            let rows = Projection::try_new(values, Arc::clone(&rows.input))?;
            insert.input = Arc::new(LogicalPlan::Projection(rows));
        }
    }
    Ok(plan)
}

/// Returns the text of a value, in which a number has a decimal comma.
pub(super) fn with_decimal_comma(value: Expr) -> Expr {
    let convert =
        conversion("with_decimal_comma", [DataType::Utf8View, DataType::Utf8View], |all| {
            let write =
                |it: &str| if is_json_number(it) { it.replace('.', ",") } else { it.to_owned() };
            Ok(Arc::new(
                all.as_string_view().iter().map(|it| it.map(write)).collect::<StringViewArray>(),
            ))
        });
    convert.call(vec![cast(value, DataType::Utf8View)])
}
