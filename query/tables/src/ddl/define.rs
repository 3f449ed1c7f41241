//! Adds columns and constraints from SQL to the definition of a table.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    ColumnDef, ColumnOption, DeferrableInitial, Expr, ForeignKeyConstraint, GeneratedAs, Ident,
    IndexColumn, NullsDistinctOption, ReferentialAction as SqlAction, SequenceOptions,
    TableConstraint,
};
use pyralog_sql::walk::visit_expressions_mut;

use super::Ddl;
use crate::catalog::{Column, Fill, ForeignKey, Identity, Index, ReferentialAction, Table};
use crate::cell::StorageId;
use crate::column_type::ColumnType;
use crate::dialect::{checked, indexed_form, name, quoted, table_name};
use crate::error::{Result, fail, too_large, unsupported};
use crate::expression::Scope;
use crate::limits::{COLUMNS_MAX, NAME_BYTES_MAX};

impl Index {
    /// Returns an index without a name. It gets its id when the table is saved.
    pub(super) fn internal(slots: Vec<usize>, is_unique: bool) -> Self {
        Self {
            id: StorageId::CATALOG,
            name: None,
            slots,
            is_unique,
            is_constraint: false,
            descending: Vec::new(),
        }
    }
}

impl Table {
    /// Adds a column and returns its slot.
    pub(super) fn add_column(&mut self, column: Column) -> Result<usize> {
        if let Some(name) = &column.name
            && self.find_slot(&checked(name.clone())?).is_some()
        {
            return Err(fail(
                "42701",
                format!("table `{}` already has a column `{name}`", self.name),
            ));
        }
        if self.columns.len() >= COLUMNS_MAX {
            return Err(too_large(format!(
                "a table can have {COLUMNS_MAX} columns, including dropped ones"
            ))
            .with_sqlstate("54011"));
        }
        self.columns.push(column);
        Ok(self.columns.len() - 1)
    }

    pub(crate) fn has_constraint(&self, name: &str) -> bool {
        self.checks.contains_key(name)
            || self.foreign_keys.iter().any(|it| it.name == name)
            || self.has_index(name)
    }
}

/// Returns the slots of a list of columns, which may be in parentheses.
pub(super) fn column_slots<'a>(
    table: &Table,
    columns: impl Iterator<Item = &'a Expr>,
) -> Result<Vec<usize>> {
    let columns = columns.flat_map(|column| match column {
        Expr::Nested(inner) => std::slice::from_ref(&**inner),
        Expr::Tuple(inner) => inner,
        column => std::slice::from_ref(column),
    });
    let slot = |column: &Expr| match column {
        Expr::Identifier(column) => table.slot(&name(column)),
        other => Err(fail("42601", format!("{other} is not a column"))),
    };
    columns.map(slot).collect()
}

/// Returns the text of an expression for the catalog, in which columns have no qualifier. `renamed` maps their names.
pub(super) fn stored_text(
    table: &Table,
    expr: &Expr,
    renamed: impl Fn(String) -> String,
) -> String {
    let mut expr = expr.clone();
    let flow = visit_expressions_mut(&mut expr, |expr| {
        if let Expr::CompoundIdentifier(names) = expr
            && name(&names[0]) == table.name
            && table.find_slot(&name(&names[1])).is_some()
        {
            names.remove(0);
            if let [column] = &names[..] {
                *expr = Expr::Identifier(column.clone());
            }
        }
        let column = match expr {
            Expr::Identifier(column) => Some(column),
            Expr::CompoundIdentifier(names) => names.first_mut(),
            _ => None,
        };
        if let Some(column) = column
            && let new = renamed(name(column))
            && new != name(column)
        {
            *column = quoted(&new);
        }
        ControlFlow::<()>::Continue(())
    });
    debug_assert!(flow.is_continue());
    expr.to_string()
}

fn action(action: Option<SqlAction>) -> ReferentialAction {
    match action {
        None | Some(SqlAction::NoAction) => ReferentialAction::NoAction,
        Some(SqlAction::Restrict) => ReferentialAction::Restrict,
        Some(SqlAction::Cascade) => ReferentialAction::Cascade,
        Some(SqlAction::SetNull) => ReferentialAction::SetNull,
        Some(SqlAction::SetDefault) => ReferentialAction::SetDefault,
    }
}

impl Ddl<'_> {
    /// Adds columns and constraints. Foreign keys come last, because they may refer to the other constraints.
    pub(super) fn add_definitions(
        &mut self,
        table: &mut Table,
        columns: &[ColumnDef],
        constraints: &[TableConstraint],
    ) -> Result<()> {
        let mut all = Vec::new();
        for column in columns {
            all.extend(self.add_column(table, column)?);
        }
        all.extend_from_slice(constraints);
        all.sort_by_key(|constraint| matches!(constraint, TableConstraint::ForeignKey(_)));
        all.iter().try_for_each(|constraint| self.add_constraint(table, constraint))
    }

    /// Adds a column, and returns its constraints in the form of table constraints.
    fn add_column(
        &mut self,
        table: &mut Table,
        definition: &ColumnDef,
    ) -> Result<Vec<TableConstraint>> {
        let column_type = ColumnType::from_sql(&definition.data_type)?;
        let mut column = Column {
            name: Some(name(&definition.name)),
            column_type,
            is_required: false,
            fill: Fill::Null,
        };
        if definition
            .data_type
            .to_string()
            .to_lowercase()
            .trim_end_matches(['2', '4', '8'])
            .ends_with("serial")
        {
            column.fill = self.identity(&[], None)?;
        }
        let (mut constraints, own) =
            (Vec::new(), || vec![IndexColumn::from(definition.name.clone())]);
        for option in &definition.options {
            let name = option.name.clone();
            match option.option.clone() {
                ColumnOption::Null | ColumnOption::Comment(_) => {}
                ColumnOption::NotNull => column.is_required = true,
                ColumnOption::Default(expr) => {
                    let expr = self.with_offsets(table, &expr, Some(column_type));
                    column.fill = Fill::Default(expr.to_string());
                }
                ColumnOption::Generated { generation_expr: Some(expr), .. } => {
                    column.fill = Fill::Generated(stored_text(table, &expr, |it| it));
                }
                ColumnOption::Generated { generated_as, sequence_options, .. } => {
                    column.fill =
                        self.identity(&sequence_options.unwrap_or_default(), Some(generated_as))?;
                }
                ColumnOption::PrimaryKey(mut it) => constraints.push({
                    (it.name, it.columns) = (name, own());
                    it.into()
                }),
                ColumnOption::Unique(mut it) => constraints.push({
                    (it.name, it.columns) = (name, own());
                    it.into()
                }),
                ColumnOption::Check(mut it) => constraints.push({
                    it.name = name;
                    it.into()
                }),
                ColumnOption::ForeignKey(it) => constraints.push(
                    ForeignKeyConstraint { name, columns: vec![definition.name.clone()], ..it }
                        .into(),
                ),
                other => return Err(unsupported(format!("the column option {other}"))),
            }
        }
        column.is_required |= matches!(column.fill, Fill::Identity(_));
        table.add_column(column).map(|_| constraints)
    }

    /// Returns a new sequence. `generated` is `None` for a `serial` column.
    pub(super) fn identity(
        &self,
        options: &[SequenceOptions],
        generated: Option<GeneratedAs>,
    ) -> Result<Fill> {
        let mut identity = Identity {
            sequence: self.new_id()?,
            start: 1,
            restart: None,
            increment: 1,
            is_always: generated == Some(GeneratedAs::Always),
            is_declared: generated.is_some(),
        };
        let number = |expr: &Expr| {
            expr.to_string()
                .parse()
                .ok()
                .filter(|it| *it != 0)
                .ok_or_else(|| unsupported(format!("{expr} in a sequence")))
        };
        for option in options {
            match option {
                SequenceOptions::StartWith(start, _) => identity.start = number(start)?,
                SequenceOptions::IncrementBy(increment, _) => {
                    identity.increment = number(increment)?;
                }
                SequenceOptions::Cache(_)
                | SequenceOptions::MinValue(None)
                | SequenceOptions::MaxValue(None) => {}
                other => return Err(unsupported(other.to_string().trim())),
            }
        }
        Ok(Fill::Identity(identity))
    }

    pub(super) fn add_constraint(
        &mut self,
        table: &mut Table,
        constraint: &TableConstraint,
    ) -> Result<()> {
        match constraint {
            TableConstraint::PrimaryKey(_) if table.primary().name.is_some() => {
                return Err(fail(
                    "42P16",
                    format!("table `{}` already has a primary key", table.name),
                ));
            }
            TableConstraint::PrimaryKey(it) if it.characteristics.is_none() => {
                table.indexes[0] = self.key(table, it.name.as_ref(), &it.columns, "pkey")?;
                for slot in table.primary().slots.clone() {
                    table.columns[slot].is_required = true;
                }
            }
            TableConstraint::Unique(it)
                if it.characteristics.is_none()
                    && it.nulls_distinct != NullsDistinctOption::NotDistinct =>
            {
                let index = self.key(table, it.name.as_ref(), &it.columns, "key")?;
                table.indexes.push(index);
            }
            TableConstraint::Check(it) if it.enforced != Some(false) => {
                let scope = Scope {
                    planner: self.planner,
                    tables: &[(&table.name, table)],
                    parameters: &[],
                };
                let slots: Vec<_> = scope.condition(&it.expr)?.slots().collect();
                let name = self.constraint_name(
                    table,
                    it.name.as_ref().map(name),
                    if slots.len() == 1 { &slots } else { &[] },
                    "check",
                )?;
                let expr = self.with_offsets(table, &it.expr, None);
                table.checks.insert(name, stored_text(table, &expr, |it| it));
            }
            TableConstraint::ForeignKey(it)
                if it.characteristics.is_some_and(|it| it.enforced == Some(false)) => {}
            TableConstraint::ForeignKey(it) => {
                table.foreign_keys.push(self.foreign_key(table, it)?);
            }
            other => return Err(unsupported(format!("the constraint {other}"))),
        }
        Ok(())
    }

    /// Returns the index of a primary key or a unique constraint.
    fn key(
        &self,
        table: &mut Table,
        given: Option<&Ident>,
        columns: &[IndexColumn],
        suffix: &str,
    ) -> Result<Index> {
        let slots = column_slots(table, columns.iter().map(|it| &it.column.expr))?;
        if suffix == "pkey"
            && slots.iter().any(|it| table.columns[*it].column_type == ColumnType::Jsonb)
        {
            return Err(unsupported("jsonb in a primary key"));
        }
        let name = self.index_name(
            table,
            given.map(name),
            if suffix == "pkey" { &[] } else { &slots },
            suffix,
        )?;
        let columns: Vec<_> =
            slots.iter().map(|it| Expr::Identifier(quoted(table.label(*it)))).collect();
        let slots = columns.iter().map(|it| self.indexed_slot(table, it)).collect::<Result<_>>()?;
        Ok(Index { name: Some(name), is_constraint: true, ..Index::internal(slots, true) })
    }

    fn foreign_key(
        &mut self,
        table: &Table,
        constraint: &ForeignKeyConstraint,
    ) -> Result<ForeignKey> {
        let parent_name = table_name(&constraint.foreign_table)?;
        let other = (parent_name != table.name)
            .then(|| self.transaction.table(&parent_name))
            .transpose()?;
        let parent = other.as_deref().unwrap_or(table);
        let slots_of = |table: &Table, columns: &[Ident]| {
            columns.iter().map(|it| table.slot(&name(it))).collect::<Result<Vec<_>>>()
        };
        let (own, mut referred) = (
            slots_of(table, &constraint.columns)?,
            slots_of(parent, &constraint.referred_columns)?,
        );
        if referred.is_empty() && parent.primary().name.is_some() {
            referred.clone_from(&parent.primary().slots);
        }
        let covers = |index: &&Index| {
            index.is_unique
                && index.slots.len() == own.len()
                && index.slots.iter().all(|it| referred.contains(it))
        };
        let Some(index) =
            parent.indexes.iter().find(covers).filter(|_| own.len() == referred.len())
        else {
            return Err(fail(
                "42830",
                format!("no unique constraint of `{parent_name}` matches the foreign key"),
            ));
        };
        if parent.model == crate::catalog::Model::Keyspace
            || constraint.match_kind.is_some_and(|it| it.to_string() != "MATCH SIMPLE")
        {
            return Err(unsupported(
                "a foreign key with MATCH, or to a keyspace, whose keys can expire,",
            ));
        }
        let slots = index
            .slots
            .iter()
            .filter_map(|slot| Some(own[referred.iter().position(|it| it == slot)?]))
            .collect();
        let key = ForeignKey {
            name: self.constraint_name(table, constraint.name.as_ref().map(name), &own, "fkey")?,
            slots,
            parent: parent_name,
            parent_slots: index.slots.clone(),
            on_delete: action(constraint.on_delete),
            on_update: action(constraint.on_update),
            is_deferred: constraint
                .characteristics
                .is_some_and(|it| it.initially == Some(DeferrableInitial::Deferred)),
        };
        // Transactions that delete from the parent without knowing of this key must conflict with it.
        other.map(|parent| self.transaction.save_table((*parent).clone())).transpose()?;
        Ok(key)
    }

    /// Returns the slot of an indexed column, or adds an internal column for an indexed expression.
    pub(super) fn indexed_slot(&self, table: &mut Table, expr: &Expr) -> Result<usize> {
        let scope =
            Scope { planner: self.planner, tables: &[(&table.name, table)], parameters: &[] };
        let expr = &indexed_form(scope, expr)?;
        if let Some(slot) = scope.slot(expr) {
            return Ok(slot);
        }
        let column_type = ColumnType::of(&scope.plan(expr)?.sql_type)?;
        let fill = Fill::Generated(stored_text(table, expr, |it| it));
        table.add_column(Column { name: None, column_type, is_required: false, fill })
    }

    pub(super) fn index_name(
        &self,
        table: &Table,
        given: Option<String>,
        slots: &[usize],
        suffix: &str,
    ) -> Result<String> {
        match given {
            Some(name) if table.has_constraint(&name) => {
                Err(fail("42P07", format!("a table or index `{name}` already exists")))
            }
            given => self.unused(self.constraint_name(table, given, slots, suffix)?),
        }
    }

    /// Checks the given name of a constraint, or makes one as `PostgreSQL` does.
    fn constraint_name(
        &self,
        table: &Table,
        given: Option<String>,
        slots: &[usize],
        suffix: &str,
    ) -> Result<String> {
        if let Some(name) = given {
            if table.has_constraint(&name) {
                return Err(fail(
                    "42710",
                    format!("table `{}` already has a constraint `{name}`", table.name),
                ));
            }
            return checked(name);
        }
        let columns = slots.iter().map(|slot| {
            table.columns[table.indexed_column(*slot)].name.as_deref().unwrap_or("expr")
        });
        let stem = [&*table.name].into_iter().chain(columns).collect::<Vec<_>>().join("_");
        let stem = &stem[..stem.floor_char_boundary(NAME_BYTES_MAX - 16)];
        let mut names = (0..u32::MAX).map(|number| {
            if number == 0 {
                format!("{stem}_{suffix}")
            } else {
                format!("{stem}_{suffix}{number}")
            }
        });
        Ok(names
            .find(|name| !table.has_constraint(name) && !self.is_taken(name))
            .unwrap_or_default())
    }
}
