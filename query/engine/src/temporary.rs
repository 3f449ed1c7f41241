//! The temporary and external tables of a session, and the statements that define and change them.
//!
//! A change first computes all its rows with a query. The table is changed only if that succeeds.

mod changes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::sql::parser::Statement;
use pyralog_sql::ast::{
    self, ColumnDef, ColumnOption, CreateTable, ObjectName, ObjectType, Statement as Sql,
};
use pyralog_sql::syntax::{self, dotted};
use pyralog_sql::{Table, declared_type};
use pyralog_values::{Declared, Error};

use crate::failure::Failure;
use crate::session::{Session, Sink, reference, sql_of, statement_of};

/// The tables by [name](reference).
pub(crate) type TemporaryTables = BTreeMap<TableReference, Temporary>;

/// A table that a statement has created.
#[derive(Clone)]
pub(crate) enum Temporary {
    Memory(Rows),
    External(Arc<dyn TableProvider>),
}

/// A table in memory.
#[derive(Clone)]
pub(crate) struct Rows {
    columns: Vec<Column>,
    /// Whether a query has named the columns, which may be the fields of a log.
    has_foreign_names: bool,
    /// The rows, with the fields of [`Self::schema`].
    batches: Vec<RecordBatch>,
}

#[derive(Clone)]
struct Column {
    name: String,
    declared: Declared,
    default: Option<ast::Expr>,
    is_required: bool,
}

impl Temporary {
    fn provider(&self) -> Arc<dyn TableProvider> {
        match self {
            Self::External(table) => Arc::clone(table),
            Self::Memory(rows) => Arc::new(
                MemTable::try_new(rows.schema(), vec![rows.batches.clone()])
                    .expect("the rows have this schema"),
            ),
        }
    }

    /// Returns the table as the binder sees it.
    pub(crate) fn table(&self, name: &TableReference) -> Table {
        let has_foreign_names =
            !matches!(self, Self::Memory(Rows { has_foreign_names: false, .. }));
        Table {
            has_foreign_names,
            has_foreign_floats: matches!(self, Self::External(_)),
            has_masked_values: matches!(self, Self::External(it) if crate::file::is_arrow(&**it)),
            ..Table::new(name.table(), provider_as_source(self.provider()))
        }
    }
}

impl Rows {
    fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(
            self.columns.iter().map(|it| it.declared.sql_type.field(&it.name)).collect::<Vec<_>>(),
        ))
    }
}

fn no_constraint(constraint: impl std::fmt::Display) -> Failure {
    let failure = Failure::usage(format!("a temporary table cannot enforce {constraint}"))
        .with_sqlstate("0A000");
    failure.hint("omit the constraint, or create the table in a database")
}

impl Column {
    fn new(name: String, declared: Declared) -> Self {
        Self { name, declared, default: None, is_required: false }
    }

    fn of(definition: &ColumnDef) -> Result<Self, Failure> {
        let mut column =
            Self::new(syntax::name(&definition.name), declared_type(&definition.data_type)?);
        for option in &definition.options {
            match &option.option {
                ColumnOption::Null => {}
                ColumnOption::NotNull => column.is_required = true,
                ColumnOption::Default(value) => column.default = Some(value.clone()),
                other => return Err(no_constraint(other)),
            }
        }
        Ok(column)
    }
}

impl Session {
    /// Returns whether a name refers to a temporary or external table.
    #[must_use]
    pub fn is_temporary(&self, name: &ObjectName) -> bool {
        self.temporary.contains_key(&reference(name))
    }

    /// Returns the current rows of a temporary or external table.
    #[must_use]
    pub fn temporary_table(&self, name: &ObjectName) -> Option<Arc<dyn TableProvider>> {
        self.temporary.get(&reference(name)).map(Temporary::provider)
    }

    /// Executes a statement that creates, changes or drops such a table. Returns `false` for any other statement.
    pub(crate) async fn change_temporary(
        &mut self,
        statement: &Statement,
        sink: &mut dyn Sink,
    ) -> Result<bool, Failure> {
        match (statement, sql_of(statement)) {
            (Statement::CreateExternalTable(table), _) => {
                if !self.settings().files {
                    return Err(crate::session::no_files());
                } else if self.is_new_table(&table.name, table.if_not_exists, table.or_replace)? {
                    let files = Box::pin(self.create_external(table)).await?;
                    self.temporary.insert(reference(&table.name), Temporary::External(files));
                }
            }
            (_, Some(Sql::CreateTable(table))) => {
                if self.is_new_table(&table.name, table.if_not_exists, table.or_replace)? {
                    let rows = Box::pin(self.new_rows(table)).await?;
                    self.temporary.insert(reference(&table.name), Temporary::Memory(rows));
                }
            }
            (_, Some(Sql::Drop { object_type: ObjectType::Table, names, if_exists, .. })) => {
                if let Some(name) = names.iter().find(|it| !if_exists && !self.is_temporary(it)) {
                    return Err(Failure::usage(format!("there is no temporary table `{name}`"))
                        .with_sqlstate("42P01"));
                }
                self.temporary.retain(|key, _| names.iter().all(|it| reference(it) != *key));
            }
            (_, Some(sql)) => return Box::pin(self.change_rows(sql, sink)).await,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether a statement must create its table.
    fn is_new_table(
        &self,
        name: &ObjectName,
        if_not_exists: bool,
        or_replace: bool,
    ) -> Result<bool, Failure> {
        let exists = |kind| {
            Err(Failure::usage(format!("{kind} `{}` already exists", dotted(name)))
                .with_sqlstate("42P07"))
        };
        match self.is_temporary(name) {
            _ if self.views.relation(name).is_some() => exists("view"),
            true if if_not_exists => Ok(false),
            true if !or_replace => exists("table"),
            _ => Ok(true),
        }
    }

    async fn new_rows(&mut self, table: &CreateTable) -> Result<Rows, Failure> {
        if let Some(constraint) = table.constraints.first() {
            return Err(no_constraint(constraint));
        }
        let plain = ast::helpers::stmt_create_table::CreateTableBuilder::new(table.name.clone())
            .columns(table.columns.clone())
            .query(table.query.clone());
        let plain = plain
            .temporary(table.temporary)
            .or_replace(table.or_replace)
            .if_not_exists(table.if_not_exists)
            .global(table.global);
        // Any further clause makes the formatted statement differ.
        if plain.build().to_string() != table.to_string() {
            return Err(
                Error::unsupported("this clause of CREATE TABLE for a temporary table").into()
            );
        }
        let columns = table.columns.iter().map(Column::of).collect::<Result<Vec<_>, _>>()?;
        let mut rows = Rows { has_foreign_names: columns.is_empty(), columns, batches: Vec::new() };
        self.defaults(&rows)?;
        if let Some(query) = &table.query {
            let name = reference(&table.name);
            if !self.has_table(&name) && self.referenced(&statement_of(query)).contains(&name) {
                let failure = Failure::usage(format!(
                    "the new table `{name}` would hide what its query reads"
                ));
                return Err(failure.hint("give the table another name"));
            }
            let targets: Vec<_> = rows.columns.iter().map(|it| Some(it.declared.clone())).collect();
            let (bound, tables) = self.bind_query(query, &targets).await?;
            if bound.columns.len() < targets.len() {
                return Err(Failure::usage("the table has more columns than its query")
                    .with_sqlstate("42601"));
            }
            rows.columns.extend(
                bound.columns[targets.len()..]
                    .iter()
                    .map(|it| Column::new(it.0.clone(), it.1.clone().into())),
            );
            rows.batches = rows.checked(self.collect(&bound, &tables).await?)?;
        }
        let mut seen = BTreeSet::new();
        if let Some(Column { name, .. }) = rows.columns.iter().find(|it| !seen.insert(&it.name)) {
            let failure = Failure::usage(format!("column \"{name}\" specified more than once"));
            return Err(failure
                .with_sqlstate("42701")
                .hint("give one of them another name with AS"));
        }
        Ok(rows)
    }
}
