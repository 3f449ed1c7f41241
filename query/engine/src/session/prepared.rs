//! `PREPARE`, `EXECUTE` and `DEALLOCATE`. A prepared query is bound on each execution, because a plan has a snapshot.

use std::collections::BTreeMap;

use datafusion::sql::parser::Statement;
use pyralog_sql::ast::{Query, Statement as Sql};
use pyralog_sql::syntax::{self, dotted};
use pyralog_sql::{Binder, Options, Parameter, declared_type};
use pyralog_values::Declared;
use pyralog_values::cast::Context;

use super::{Names, Session, reference, sql_of};
use crate::failure::Failure;
use crate::rewrites::constant;

/// The prepared queries of a session by name, each with the declared types of its parameters.
#[derive(Default)]
pub(super) struct PreparedQueries(BTreeMap<String, (Vec<Declared>, Query)>);

impl PreparedQueries {
    /// Executes a `PREPARE` or `DEALLOCATE` statement. Returns `false` for any other statement.
    pub(super) fn change(&mut self, statement: &Statement) -> Result<bool, Failure> {
        match sql_of(statement) {
            Some(Sql::Prepare { name, data_types, statement }) => {
                let Sql::Query(query) = &**statement else {
                    return Err(
                        Failure::usage("PREPARE supports only queries").with_sqlstate("0A000")
                    );
                };
                if self.0.contains_key(&syntax::name(name)) {
                    return Err(Failure::usage(format!("`{name}` is already prepared"))
                        .with_sqlstate("42P05"));
                }
                let types = data_types.iter().map(declared_type).collect::<Result<_, _>>()?;
                self.0.insert(syntax::name(name), (types, Query::clone(query)));
            }
            Some(Sql::Deallocate { name, .. })
                if name.quote_style.is_none() && syntax::name(name) == "all" =>
            {
                self.0.clear();
            }
            Some(Sql::Deallocate { name, .. }) => {
                drop(self.0.remove(&syntax::name(name)).ok_or_else(|| missing(&name.value))?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the entry that an `EXECUTE` statement names.
    pub(super) fn executed(&self, statement: &Statement) -> Option<&(Vec<Declared>, Query)> {
        let Sql::Execute { name: Some(name), .. } = sql_of(statement)? else { return None };
        self.0.get(&reference(name).to_string())
    }
}

impl Session {
    /// Returns the query of an `EXECUTE` statement, and the options that have its arguments as parameters.
    pub(crate) fn prepared_query(
        &self,
        statement: &Statement,
        options: Options,
    ) -> Result<(Query, Options), Failure> {
        let Some(Sql::Execute { name: Some(name), parameters: arguments, .. }) = sql_of(statement)
        else {
            return Err(Failure::usage("EXECUTE needs the name of a prepared query"));
        };
        let (types, query) =
            self.prepared.executed(statement).ok_or_else(|| missing(&dotted(name)))?;
        if arguments.len() < types.len() {
            return Err(Failure::usage(format!(
                "EXECUTE has no value for ${}",
                arguments.len() + 1
            ))
            .with_sqlstate("42601"));
        }
        let (names, environment) = (Names::new(self), options.environment);
        let (mut binder, mut parameters) = (Binder::new(&names, options), Vec::new());
        for (at, argument) in arguments.iter().enumerate() {
            let mut value = binder.expression(argument)?;
            if let Some(declared) = types.get(at) {
                value = binder.convert(value, declared, Context::Assignment)?;
            }
            parameters
                .push(Parameter { value: Some(constant(value.expr)?), sql_type: value.sql_type });
        }
        Ok((query.clone(), Options { environment, parameters }))
    }
}

fn missing(name: &str) -> Failure {
    Failure::usage(format!("there is no prepared statement `{name}`")).with_sqlstate("26000")
}
