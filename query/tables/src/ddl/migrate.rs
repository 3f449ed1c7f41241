//! Migrations: steps that are classified on the current rows before they run, and that record their inverses.
//!
//! A rollback is a migration of these inverses. It is classified in the same way, so it does not lose later writes unnoticed.

use std::fmt;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::Statement as Sql;
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use serde::{Deserialize, Serialize};

use super::Ddl;
use crate::access::Access;
use crate::catalog::{Fill, Table};
use crate::category::report::Rows;
use crate::category::syntax::MigrationRequest;
use crate::category::verify::describe;
use crate::cell::{self, NULL};
use crate::column_type::ColumnType;
use crate::dialect::{checked, parse_expression, quoted};
use crate::error::{Result, fail, too_large, unsupported};
use crate::expression::{Inputs, Planner, Scope};
use crate::limits::{MIGRATION_STEPS_MAX, MIGRATIONS_KEPT};
use crate::rows::{Cells, batches};
use crate::storage::Isolation;

/// An applied migration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Migration {
    version: String,
    steps: Vec<ClassifiedStep>,
}

/// A change of one table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    AddColumn {
        table: String,
        column: String,
        definition: String,
    },
    /// The inverse of adding a column, which is lossless while the column has only its default.
    RemoveAddedColumn {
        table: String,
        column: String,
    },
    DropColumn {
        table: String,
        column: String,
    },
    DropTable {
        table: String,
    },
    RenameColumn {
        table: String,
        column: String,
        to: String,
    },
    RenameTable {
        table: String,
        to: String,
    },
    Cast {
        table: String,
        column: String,
        to: String,
    },
    Split(Parts),
    Merge(Parts),
}

/// A text column, and the columns for the text before and after its first separator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Parts {
    pub(crate) table: String,
    pub(crate) whole: String,
    pub(crate) names: [String; 2],
    pub(crate) separator: String,
    pub(crate) is_second_required: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ClassifiedStep {
    step: Step,
    /// The data that the step loses.
    loss: Option<String>,
    inverse: Option<Step>,
}

impl Migration {
    /// Returns the version, step, class and reason of each step.
    pub(crate) fn rows(&self) -> Rows {
        let row = |ClassifiedStep { step, loss, .. }: &ClassifiedStep| {
            let class = match step {
                _ if loss.is_some() => "lossy",
                Step::RenameColumn { .. } | Step::RenameTable { .. } => "reversible",
                _ => "lossless",
            };
            vec![
                self.version.clone(),
                step.to_string(),
                class.to_owned(),
                loss.clone().unwrap_or_default(),
            ]
        };
        self.steps.iter().map(row).collect()
    }

    fn inverse(&self) -> Result<Vec<Step>> {
        let steps = self.steps.iter().rev().map(|it| {
            it.inverse.clone().filter(|_| it.loss.is_none()).ok_or_else(|| {
                let (version, step) = (&self.version, &it.step);
                fail(
                    "55000",
                    format!("`{version}` cannot be rolled back, because {step} was lossy"),
                )
                .hint("AS OF reads the earlier rows while they are in the history")
            })
        });
        steps.collect()
    }
}

impl Ddl<'_> {
    /// Runs a migration or a rollback, and returns its classification. The caller discards the changes of a dry run.
    pub(crate) fn migrate(&mut self, request: &MigrationRequest) -> Result<Rows> {
        let mut history = self.transaction.catalog.category(&request.category)?.migrations.clone();
        let (version, steps) = if let Some(steps) = &request.steps {
            let is_used = |version: &String| history.iter().any(|it| it.version == *version);
            let mut numbered = (history.len() + 2..usize::MAX).map(|number| format!("v{number}"));
            let version = request.version.clone().or_else(|| numbered.find(|it| !is_used(it)));
            let version = checked(version.unwrap_or_default())?;
            if is_used(&version) {
                return Err(fail(
                    "42710",
                    format!("the migration `{version}` has already been applied"),
                ));
            }
            (version, steps.clone())
        } else {
            let last =
                history.pop().ok_or_else(|| fail("55000", "there is no migration to roll back"))?;
            (last.version.clone(), last.inverse()?)
        };
        if steps.len() > MIGRATION_STEPS_MAX {
            return Err(too_large(format!("a migration can have {MIGRATION_STEPS_MAX} steps")));
        }
        let mut migration = Migration { version, steps: Vec::new() };
        for step in steps {
            let within =
                |failure: pyralog_engine::failure::Failure| failure.within(&step.to_string());
            let table = self.transaction.table(step.table()).map_err(within)?;
            let loss = self.loss(&step, &table).map_err(within)?;
            if let Some(loss) =
                loss.as_ref().filter(|_| !request.allows_loss && !request.is_dry_run)
            {
                return Err(fail("55000", format!("{step} is lossy: {loss}"))
                    .hint("add ALLOW LOSSY to run it"));
            }
            self.apply(&step, &table).map_err(within)?;
            migration.steps.push(ClassifiedStep { inverse: step.inverse(&table)?, step, loss });
        }
        self.check_views(false)?;
        self.transaction.catalog.check_graphs()?;
        self.transaction.catalog.check_categories()?;
        let rows = migration.rows();
        history.extend(request.steps.is_some().then_some(migration));
        history.drain(..history.len().saturating_sub(MIGRATIONS_KEPT));
        let mut category = (**self.transaction.catalog.category(&request.category)?).clone();
        category.migrations = history;
        self.transaction.save_category(category).map(|()| rows)
    }

    /// Returns what a step would lose.
    fn loss(&mut self, step: &Step, table: &Arc<Table>) -> Result<Option<String>> {
        match step {
            Step::DropTable { .. } => return Ok(Some("it deletes the rows".to_owned())),
            Step::DropColumn { .. } => return Ok(Some("it deletes the values".to_owned())),
            Step::RemoveAddedColumn { .. } | Step::Cast { .. } | Step::Merge(_) => {}
            _ => return Ok(None),
        }
        let inputs = self.writer().inputs();
        for batch in
            batches(Access::all(table).read(self.transaction, table, Isolation::Serializable))
        {
            if let Some(loss) = step.loss(table, self.planner, inputs.on(&batch?.1))? {
                return Ok(Some(loss));
            }
        }
        self.record_lossless(step, table);
        Ok(None)
    }

    fn apply(&mut self, step: &Step, table: &Arc<Table>) -> Result<()> {
        let rename = |from: &str, to: &str| {
            if from == to {
                String::new()
            } else {
                format!(", RENAME COLUMN {} TO {}", quoted(from), quoted(to))
            }
        };
        let set = |column: &str, value: &str| {
            format!("ALTER COLUMN {} TYPE text USING {value}", quoted(column))
        };
        let operations = match step {
            Step::DropTable { .. } => return self.drop_tables(std::slice::from_ref(table), false),
            Step::AddColumn { definition, .. } => format!("ADD COLUMN {definition}"),
            Step::DropColumn { column, .. } | Step::RemoveAddedColumn { column, .. } => {
                format!("DROP COLUMN {}", quoted(column))
            }
            Step::RenameColumn { column, to, .. } => {
                format!("RENAME COLUMN {} TO {}", quoted(column), quoted(to))
            }
            Step::RenameTable { to, .. } => format!("RENAME TO {}", quoted(to)),
            Step::Cast { column, to, .. } => {
                // A step converts text to any type, and its classification has checked that no value is cut off.
                let own = table.columns[table.slot(column)?].column_type.sql_type();
                let using = ColumnType::named(to)?.accept(&own).map_or_else(
                    |_| format!(" USING CAST({} AS {to})", quoted(column)),
                    |()| String::new(),
                );
                format!("ALTER COLUMN {} TYPE {to}{using}", quoted(column))
            }
            Step::Split(parts @ Parts { whole, names: [first, second], .. }) => {
                self.check_plain(table, parts, whole)?;
                let ([before, after], added) =
                    (parts.split(&quoted(first).to_string()), quoted(second));
                let required = if parts.is_second_required { "SET" } else { "DROP" };
                let (renamed, after, before) =
                    (rename(whole, first), set(second, &after), set(first, &before));
                // Types change first within a statement, so the new columns need an earlier one.
                format!(
                    "{}; ALTER TABLE {} {after}, {before}, ALTER COLUMN {added} {required} NOT NULL",
                    &format!("{renamed}, ADD COLUMN {added} text")[2..],
                    quoted(&table.name)
                )
            }
            Step::Merge(parts @ Parts { whole, names: [first, second], .. }) => {
                parts.names.iter().try_for_each(|name| self.check_plain(table, parts, name))?;
                format!(
                    "{}, DROP COLUMN {}{}",
                    set(first, &parts.merged()),
                    quoted(second),
                    rename(first, whole)
                )
            }
        };
        let sql = format!("ALTER TABLE {} {operations}", quoted(&table.name));
        let parsed = Parser::parse_sql(&PostgreSqlDialect {}, &sql);
        let statements = parsed.map_err(|error| fail("42601", error.to_string()))?;
        statements.iter().try_for_each(|statement| match statement {
            Sql::AlterTable(alter) => self.alter_table(alter),
            _ => Err(unsupported(&sql)),
        })
    }

    /// Checks that splitting or merging a column changes the meaning of no other definition.
    fn check_plain(&self, table: &Table, parts: &Parts, name: &str) -> Result<()> {
        if parts.separator.is_empty() || parts.names[0] == parts.names[1] {
            return Err(fail("22023", "it needs a separator and two different columns"));
        }
        let (slot, rules) = (table.slot(name)?, table.rules(self.planner)?);
        let mut expressions = rules.checks.iter().chain(rules.fills.iter().flatten());
        if !matches!(
            table.columns[slot].column_type,
            ColumnType::Text | ColumnType::UNLIMITED_VARCHAR
        ) || table.columns[slot].fill != Fill::Null
            || table.is_indexed(slot)
            || expressions.any(|it| it.slots().any(|used| used == slot))
        {
            return Err(fail(
                "2BP01",
                format!("`{name}` must be a text column without a default, index or check"),
            ));
        }
        Ok(())
    }
}

impl Step {
    /// Returns what the step would lose of the rows in `inputs`.
    pub(super) fn loss(
        &self,
        table: &Table,
        planner: &Planner,
        inputs: Inputs<'_>,
    ) -> Result<Option<String>> {
        let scope = Scope { planner, tables: &[(&table.name, table)], parameters: &[] };
        let environment = &planner.environment;
        // `None` stands for nulls.
        let first_difference = |slot: usize, expected: Option<Cells>| {
            let expected = |index| expected.as_ref().map_or(NULL, |it| it.get(index));
            let mut rows = inputs.rows[0].iter().enumerate();
            rows.find(|(index, row)| cell::cell(row, slot) != expected(*index)).map(|it| it.1)
        };
        let (row, problem) = match self {
            Self::RemoveAddedColumn { column, .. } => {
                let (slot, rules) = (table.slot(column)?, table.rules(planner)?);
                let defaults = rules.fills[slot].as_ref().map(|it| {
                    Cells::of(&it.assign(table, slot, inputs)?, table.columns[slot].column_type)
                });
                let defaults = defaults.transpose()?;
                (first_difference(slot, defaults), "has a value other than the default")
            }
            Self::Cast { column, to, .. } => {
                let slot = table.slot(column)?;
                let old = table.columns[slot].column_type;
                let new = ColumnType::named(to)?;
                let converted =
                    new.assign(scope.column(slot).evaluate(inputs)?, &old.sql_type(), environment)?;
                let restore =
                    |values| Cells::of(&old.assign(values, &new.sql_type(), environment)?, old);
                let restored = if let Ok(all) = restore(Arc::clone(&converted)) {
                    all
                } else {
                    // One value that cannot be converted back fails its whole batch.
                    let singles =
                        (0..converted.len()).map(|row| restore(converted.slice(row, 1)).ok());
                    Cells::collect(singles, |out, it| out.extend(it.get(0)))
                };
                (
                    first_difference(slot, Some(restored)),
                    "has a value that casting back does not restore",
                )
            }
            Self::Merge(parts) => {
                let mut row = None;
                for (name, restored) in parts.names.iter().zip(parts.split(&parts.merged())) {
                    let restored = scope.plan(&parse_expression(&restored)?)?.evaluate(inputs)?;
                    let restored = Cells::of(&restored, ColumnType::Text)?;
                    row = row.or(first_difference(table.slot(name)?, Some(restored)));
                }
                (row, "has values that splitting does not restore")
            }
            _ => return Ok(None),
        };
        Ok(row.map(|row| {
            format!("the row {} {problem}", describe(table, &table.primary().slots, row))
        }))
    }

    fn table(&self) -> &str {
        match self {
            Self::AddColumn { table, .. }
            | Self::RemoveAddedColumn { table, .. }
            | Self::DropColumn { table, .. }
            | Self::DropTable { table }
            | Self::RenameColumn { table, .. }
            | Self::RenameTable { table, .. }
            | Self::Cast { table, .. }
            | Self::Split(Parts { table, .. })
            | Self::Merge(Parts { table, .. }) => table,
        }
    }

    /// Returns the step that restores the table `old` after this step.
    fn inverse(&self, old: &Table) -> Result<Option<Self>> {
        Ok(Some(match self.clone() {
            Self::AddColumn { table, column, .. } => Self::RemoveAddedColumn { table, column },
            Self::RenameColumn { table, column, to } => {
                Self::RenameColumn { table, column: to, to: column }
            }
            Self::RenameTable { table, to } => Self::RenameTable { table: to, to: table },
            Self::Cast { table, column, .. } => Self::Cast {
                to: old.columns[old.slot(&column)?].column_type.to_string(),
                table,
                column,
            },
            Self::Split(parts) => Self::Merge(parts),
            Self::Merge(parts) => {
                let is_second_required = old.columns[old.slot(&parts.names[1])?].is_required;
                Self::Split(Parts { is_second_required, ..parts })
            }
            Self::RemoveAddedColumn { .. } | Self::DropColumn { .. } | Self::DropTable { .. } => {
                return Ok(None);
            }
        }))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddColumn { table, definition, .. } => {
                write!(out, "ADD COLUMN {table}.{definition}")
            }
            Self::DropColumn { table, column } | Self::RemoveAddedColumn { table, column } => {
                write!(out, "DROP COLUMN {table}.{column}")
            }
            Self::DropTable { table } => write!(out, "DROP TABLE {table}"),
            Self::RenameColumn { table, column, to } => {
                write!(out, "RENAME COLUMN {table}.{column} TO {to}")
            }
            Self::RenameTable { table, to } => write!(out, "RENAME TABLE {table} TO {to}"),
            Self::Cast { table, column, to } => write!(out, "CAST {table}.{column} TO {to}"),
            Self::Split(it @ Parts { table, whole, names: [first, second], .. }) => {
                write!(out, "SPLIT {table}.{whole} INTO ({first}, {second}) BY {}", it.literal())
            }
            Self::Merge(it @ Parts { table, whole, names: [first, second], .. }) => {
                write!(out, "MERGE {table}.({first}, {second}) INTO {whole} BY {}", it.literal())
            }
        }
    }
}

impl Parts {
    fn literal(&self) -> String {
        format!("'{}'", self.separator.replace('\'', "''"))
    }

    /// Returns the expression that joins the parts. Without a second part, it adds no separator.
    fn merged(&self) -> String {
        let ([first, second], separator) =
            (self.names.each_ref().map(|it| quoted(it)), self.literal());
        format!(
            "(CASE WHEN {second} IS NULL THEN {first} ELSE concat({first}, {separator}, {second}) END)"
        )
    }

    /// Returns the expressions for the parts of a text.
    fn split(&self, text: &str) -> [String; 2] {
        let (separator, length) = (self.literal(), self.separator.chars().count());
        let position = format!("strpos({text}, {separator})");
        [
            format!("split_part({text}, {separator}, 1)"),
            format!("CASE WHEN {position} > 0 THEN substr({text}, {position} + {length}) END"),
        ]
    }
}
