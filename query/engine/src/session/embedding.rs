//! The interface through which data models add their tables to a session.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{MemoryCatalogProvider, MemorySchemaProvider};
use datafusion::common::{ScalarValue, TableReference};
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement;
use pyralog_client::{Permission, Space};

use super::{CATALOG, Description, Session, Sink, Warnings};
use crate::failure::{Failure, Status, refused};

/// The changes that give statements the semantics of a data model. They do not apply to the queries of materialized views.
pub struct StatementRewrite(pub Option<Rewrites>);

/// The changes before and after planning.
pub struct Rewrites {
    /// The last change to a statement, when its views have been expanded.
    pub statement: fn(&Session, &mut Statement),
    /// The first change to its plan.
    pub plan: fn(LogicalPlan) -> datafusion::common::Result<LogicalPlan>,
}

impl StatementRewrite {
    /// Applies this rewrite to the following statements of the session that has this context.
    pub fn enable(self, context: &SessionContext) {
        context.state_ref().write().config_mut().set_extension(Arc::new(self));
    }
}

/// A sink that records the columns of a result, and stops the query before its first row.
#[derive(Default)]
pub struct SchemaProbe(pub Option<SchemaRef>);

impl Sink for SchemaProbe {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        self.0 = Some(Arc::clone(schema));
        Err(Failure::new(Status::Ok, ""))
    }

    fn write(&mut self, _: &RecordBatch) -> Result<(), Failure> {
        Ok(())
    }
}

impl Session {
    /// Returns the tables that a statement reads, also through the session's views.
    ///
    /// # Errors
    /// Fails if a name is invalid.
    pub fn referenced(&self, statement: &Statement) -> Result<Vec<TableReference>, Failure> {
        Ok(self
            .named(&self.with_views(statement)?)?
            .into_iter()
            .map(|(reference, _)| reference)
            .collect())
    }

    /// Returns the columns of a query's result. Type coercion changes those of its logical plan.
    ///
    /// # Errors
    /// Fails if the query cannot be planned.
    #[boxed(?Send)]
    pub async fn result_schema(&mut self, statement: &Statement) -> Result<SchemaRef, Failure> {
        let mut probe = SchemaProbe::default();
        let result = self.run(statement, &mut probe).await;
        probe.0.ok_or_else(|| {
            result.err().unwrap_or_else(|| Failure::usage("the statement has no result"))
        })
    }

    /// Opens a Redis space with the session's account. Returns `None` if there is no such space.
    ///
    /// # Errors
    /// Fails if the account may not read the space, or with a connection, timeout or server error.
    pub async fn space(&mut self, name: &str) -> Result<Option<Space>, Failure> {
        self.require(Permission::Read, name).await?;
        let client = self.client().await.map_err(refused)?;
        if client.list_spaces().await.map_err(refused)?.iter().all(|space| space.name != name) {
            return Ok(None);
        }
        client.space(name).await.map(Some).map_err(refused)
    }

    /// Returns the values of the placeholders.
    #[must_use]
    pub fn parameters(&self) -> &[ScalarValue] {
        &self.parameters
    }

    /// Adds a warning for [`Session::take_warnings`].
    pub fn warn(&self, warning: String) {
        self.warnings.change(|all| all.extend([warning]));
    }

    /// Adds all further warnings to this set.
    pub fn report_warnings_to(&mut self, warnings: Warnings) {
        self.context.state_ref().write().config_mut().set_extension(Arc::new(warnings.clone()));
        self.warnings = warnings;
    }

    /// Returns whether the session has a table with this name.
    #[must_use]
    pub fn has_table(&self, reference: &TableReference) -> bool {
        self.context.table_exist(reference.clone()).unwrap_or(false)
    }

    /// Works like [`Self::has_table`] for a dotted name, which keeps its letter case.
    pub(crate) fn has_table_named(&self, name: &str) -> bool {
        self.has_table(&TableReference::parse_str_normalized(name, true))
    }

    /// Creates the catalog and schema that a dotted log name implies.
    pub fn ensure_schema(&self, reference: &TableReference) {
        let Some(schema) = reference.schema() else { return };
        let catalog = reference.catalog().unwrap_or(CATALOG);
        let catalog = self.context.catalog(catalog).unwrap_or_else(|| {
            let made = Arc::new(MemoryCatalogProvider::new());
            self.context.register_catalog(catalog, Arc::clone(&made) as _);
            made
        });
        if catalog.schema(schema).is_none() {
            // Only catalog providers that store their schemas elsewhere reject the registration.
            catalog.register_schema(schema, Arc::new(MemorySchemaProvider::new())).ok();
        }
    }
}

impl Description {
    /// Describes a statement without parameters.
    #[must_use]
    pub fn new(schema: SchemaRef) -> Self {
        Self { arguments: [].into(), mixed_operands: [].into(), schema }
    }

    /// Adds the parameter types that another part of the statement determines.
    pub fn add_parameters(&mut self, other: Self) {
        self.arguments.extend(other.arguments.into_iter().filter(|it| it.1.is_some()));
    }
}
