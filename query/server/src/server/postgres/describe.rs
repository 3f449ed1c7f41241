//! Finds the parameter types and the result columns of a prepared statement, once.

use std::sync::{Arc, OnceLock};

use datafusion::arrow::datatypes::SchemaRef;
use pyralog_engine::bridge::internal_error;
use pyralog_sql::Parameter;
use pyralog_values::Type;

use super::statement::{Command, Prepared};
use super::{Connection, Stop, empty_message};
use crate::output::postgres::{count, message, oid};
use crate::server::query::Output;

impl Connection {
    /// Handles `Describe` for a prepared statement.
    pub(super) async fn describe_statement(&mut self, name: &str) -> Result<(), Stop> {
        let statement = self.prepared(name)?;
        let target = match &statement.command {
            Command::Execute(name, _) => self.prepared(name)?,
            _ => Arc::clone(&statement),
        };
        if target.has_rows() {
            self.check_transaction(&target).await?;
        }
        statement.is_described.get_or_init(|| ());
        let types = self.parameter_types(&statement, true).await?;
        let description = match &target.command {
            Command::Fetch(cursor, _) => Some(self.cursor_description(cursor)?),
            _ => self
                .schema(&target)
                .await?
                .map(|it| statement.row_description(&it, &[]))
                .transpose()?,
        };
        let oids = statement.declared_types.iter().zip(&*types);
        let oids = oids.map(
            |(declared, it)| if *declared == oid::UNSPECIFIED { oid::of(it) } else { *declared },
        );
        self.send(|out| {
            message(out, b't', |out| {
                count(out, types.len());
                out.extend(oids.flat_map(u32::to_be_bytes));
            });
            out.extend_from_slice(description.as_deref().unwrap_or(&empty_message(b'n')));
        })
        .await
    }

    /// Returns the types of the parameters. With `may_plan`, the statement is checked. Otherwise, types may stay unknown.
    pub(super) async fn parameter_types(
        &mut self,
        prepared: &Prepared,
        may_plan: bool,
    ) -> Result<Arc<[Type]>, Stop> {
        if let Some(types) = prepared.types.get() {
            return Ok(Arc::clone(types));
        }
        let declared = prepared.declared();
        if !prepared.is_planned()
            || self.shown(prepared).is_some()
            || !may_plan && !declared.contains(&Type::Unknown)
        {
            return Ok(declared.into());
        }
        Ok(Box::pin(self.describe(prepared, may_plan))
            .await?
            .map_or_else(|| declared.into(), |it| it.0))
    }

    /// Returns the result columns, or `None` if the statement returns no rows.
    pub(super) async fn schema(&mut self, prepared: &Prepared) -> Result<Option<SchemaRef>, Stop> {
        Ok(match (&prepared.command, prepared.schema.get()) {
            _ if !prepared.has_rows() => None,
            (_, Some(schema)) => Some(Arc::clone(schema)),
            (Command::Database(it), _) if prepared.statement().is_none() => it.fixed_columns(),
            _ if let Some(rows) = self.shown(prepared) => Some(rows.schema()),
            _ => Box::pin(self.describe(prepared, true)).await?.map(|it| it.1),
        })
    }

    /// Describes a statement, and keeps the description. Returns `None` if that needs a plan, but `may_plan` is not set.
    async fn describe(
        &mut self,
        prepared: &Prepared,
        may_plan: bool,
    ) -> Result<Option<(Arc<[Type]>, SchemaRef)>, Stop> {
        let (declared, cell) = (prepared.declared(), Arc::new(OnceLock::new()));
        let point = self.describe_point(prepared, &declared).await?;
        if point.is_none() && may_plan {
            let parameters =
                declared.into_iter().map(|sql_type| Parameter { sql_type, value: None });
            self.first_part(prepared, parameters.collect(), Output::Description(Arc::clone(&cell)))
                .await?;
            cell.get().ok_or_else(internal_error)?;
        }
        Ok(point.as_ref().or(cell.get()).map(|it| {
            (
                prepared.keep_types(it.parameters.clone()),
                Arc::clone(prepared.schema.get_or_init(|| Arc::clone(&it.schema))),
            )
        }))
    }
}

impl Prepared {
    fn declared(&self) -> Vec<Type> {
        self.declared_types.iter().map(|it| oid::to_type(*it)).collect()
    }

    /// Gives the parameters that the client has left open their inferred types, and returns the types of all.
    fn keep_types(&self, inferred: Vec<Type>) -> Arc<[Type]> {
        let inferred = inferred.into_iter().chain(std::iter::repeat(Type::Unknown));
        let types = self.declared_types.iter().zip(inferred);
        let types =
            types.map(
                |(declared, it)| {
                    if *declared == oid::UNSPECIFIED { it } else { oid::to_type(*declared) }
                },
            );
        Arc::clone(self.types.get_or_init(|| types.collect()))
    }
}
