//! Binds the queries of a session: gives the binder the tables whose names have been resolved.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::common::TableReference;
use pyralog_sql::ast::{ObjectName, Query};
use pyralog_sql::functions::Declaration;
use pyralog_sql::syntax::dotted;
use pyralog_sql::{Binder, Bound, Catalog, Options, Relation};
use pyralog_values::{Declared, Environment, Type};

use super::{Description, Session, cost, reference, statement_of};
use crate::failure::Failure;
use crate::file::check_files;
use crate::file::zarr::push_down_slices;
use crate::found::{ResolvedTable, Tables};
use crate::usage::Extent;

/// A query, and all that its meaning depends on besides the session.
pub(crate) struct Request<'a> {
    pub(crate) query: &'a Query,
    pub(crate) options: Options,
    /// The types to which its columns are assigned.
    pub(crate) targets: &'a [Option<Declared>],
    /// A relation that replaces the one with its name.
    pub(crate) replaced: Option<(TableReference, Relation)>,
    /// Whether the missing states of materialized views are computed.
    pub(crate) may_write: bool,
}

/// A bound statement.
pub(crate) struct Planned {
    pub(crate) bound: Bound,
    pub(crate) tables: Tables,
    pub(crate) parameters: Vec<Type>,
}

/// The catalog of one statement.
pub(crate) struct Names<'a> {
    session: &'a Session,
    /// The logs, files and stored views by their dotted names. Each is one source, however often it is named.
    found: BTreeMap<String, Relation>,
    replaced: Option<&'a (TableReference, Relation)>,
    /// Whether the query is a stored definition, which means the same in every session.
    is_stored: bool,
    /// The last name that was not found.
    missing: RefCell<Option<String>>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(query: &'a Query, options: Options) -> Self {
        Self { query, options, targets: &[], replaced: None, may_write: true }
    }
}

impl Planned {
    pub(super) fn description(self, environment: &Environment) -> Description {
        Description { parameters: self.parameters, schema: self.bound.schema(environment) }
    }
}

impl<'a> Names<'a> {
    /// Returns the catalog of a stored definition. Its logs also get the `declared` fields that none of their records has.
    pub(crate) fn stored(session: &'a Session, tables: &Tables, declared: &[String]) -> Self {
        let relations = tables.iter().filter_map(|(name, found)| {
            Some((name.table().to_owned(), Relation::Table(found.table(name.table(), declared)?)))
        });
        Self {
            session,
            found: relations.collect(),
            replaced: None,
            is_stored: true,
            missing: RefCell::default(),
        }
    }

    /// Returns the catalog of an expression that can use the session's functions, but no log.
    pub(crate) fn new(session: &'a Session) -> Self {
        Self { is_stored: false, ..Self::stored(session, &Tables::new(), &[]) }
    }
}

impl Catalog for Names<'_> {
    fn relation(&self, name: &ObjectName) -> pyralog_values::Result<Option<Relation>> {
        let (session, table) = (self.session, self.session.host.table_name(name));
        let key = reference(&table);
        let own = || {
            let replaced = self.replaced.filter(|it| it.0 == key).map(|it| it.1.clone());
            let temporary = || Some(Relation::Table(session.temporary.get(&key)?.table(&key)));
            session
                .views
                .relation(name)
                .or(replaced)
                .or_else(temporary)
                .or_else(|| session.host.relation(&key))
        };
        let found = (!self.is_stored)
            .then(own)
            .flatten()
            .or_else(|| self.found.get(&dotted(&table)).cloned());
        if found.is_none() {
            self.missing.replace(Some(dotted(&table)));
        }
        Ok(found)
    }

    fn functions(&self, name: &str) -> Vec<Arc<Declaration>> {
        if self.is_stored {
            super::functions().named(name).to_vec()
        } else {
            self.session.host.functions(name)
        }
    }
}

impl Session {
    /// Resolves the tables of a query, infers their schemas, and binds it. Each column gets the assignment cast to its target.
    pub(crate) async fn bind_query(
        &mut self,
        query: &Query,
        targets: &[Option<Declared>],
    ) -> Result<(Bound, Tables), Failure> {
        let planned =
            self.bind_request(&Request { targets, ..Request::new(query, self.options()) }).await?;
        Ok((planned.bound, planned.tables))
    }

    /// Works like [`Self::bind_query`].
    #[boxed(?Send)]
    pub(crate) async fn bind_request(&mut self, request: &Request<'_>) -> Result<Planned, Failure> {
        let mut tables = self.find_tables(&statement_of(request.query)).await?;
        let (bound, parameters) = self.bind_on(request, &mut tables).await?;
        Ok(Planned { bound, tables, parameters })
    }

    /// Binds a query on tables that have been resolved. Also returns the types of its parameters.
    #[boxed(?Send)]
    pub(crate) async fn bind_on(
        &mut self,
        request: &Request<'_>,
        tables: &mut Tables,
    ) -> Result<(Bound, Vec<Type>), Failure> {
        cost::check(request.query)?;
        let statement = statement_of(request.query);
        let is_complete = self.infer_schemas((&statement, &request.options), tables, None).await?;
        match self.bind_inferred(request, tables).await {
            // The field may exist in the records that the statement does not read.
            Err(failure) if !is_complete && failure.sqlstate() == Some("42703") => {
                self.infer_schemas((&statement, &request.options), tables, Some(&Extent::All))
                    .await?;
                self.bind_inferred(request, tables).await
            }
            done => done,
        }
    }

    #[boxed(?Send)]
    async fn bind_inferred(
        &mut self,
        request: &Request<'_>,
        tables: &Tables,
    ) -> Result<(Bound, Vec<Type>), Failure> {
        let mut found = Names::stored(self, tables, &[]).found;
        for (name, table) in tables {
            table.warning(name).into_iter().for_each(|it| self.warn(it));
            if let ResolvedTable::View(view) = table {
                found.insert(
                    name.table().to_owned(),
                    self.view_relation(view, tables, request).await?,
                );
            }
        }
        let listings = self.information(request.query, &found).await?;
        found.extend(listings);
        let names = Names { found, replaced: request.replaced.as_ref(), ..Names::new(self) };
        let (mut binder, query) = (Binder::new(&names, request.options.clone()), request.query);
        let bound = if request.targets.is_empty() {
            binder.query(query)
        } else {
            binder.assigned_query(query, request.targets)
        };
        let parameters = binder.parameter_types();
        drop(binder);
        let missing = names.missing.into_inner();
        let mut bound = match bound {
            Ok(bound) => bound,
            Err(error) => return Err(self.explain_missing(error.into(), missing, tables).await),
        };
        Box::pin(check_files(&bound.plan, &self.context, |it| self.warn(it))).await?;
        bound.plan = push_down_slices(bound.plan)?;
        Ok((bound, parameters))
    }
}
