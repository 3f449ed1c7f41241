//! `PREPARE`, `EXECUTE` and `DEALLOCATE`. A prepared query is planned on each execution, because a plan has a snapshot.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{CastKind, DataType, Expr, Statement as Sql, Value};

use crate::failure::Failure;
use crate::statement::dotted;
use crate::walk::visit_expressions_mut;

/// The prepared queries of a session by lowercase name, each with the declared types of its parameters.
#[derive(Default)]
pub(super) struct PreparedQueries(BTreeMap<String, (Vec<DataType>, Box<Sql>)>);

impl PreparedQueries {
    /// Executes a `PREPARE` or `DEALLOCATE` statement. Returns `false` for any other statement.
    pub(super) fn change(&mut self, statement: &Statement) -> Result<bool, Failure> {
        let Statement::Statement(statement) = statement else { return Ok(false) };
        match &**statement {
            Sql::Prepare { name, data_types, statement } => {
                let key = name.value.to_lowercase();
                if !matches!(**statement, Sql::Query(_)) {
                    return Err(Failure::usage("PREPARE supports only queries"));
                } else if self.0.contains_key(&key) {
                    return Err(Failure::usage(format!("`{name}` is already prepared")));
                }
                self.0.insert(key, (data_types.clone(), statement.clone()));
            }
            Sql::Deallocate { name, .. } => {
                self.0.remove(&name.value.to_lowercase()).ok_or_else(|| missing(&name.value))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the query that an `EXECUTE` statement stands for, or a copy of any other statement.
    pub(super) fn expand(&self, statement: &Statement) -> Result<Statement, Failure> {
        let Statement::Statement(sql) = statement else { return Ok(statement.clone()) };
        let Sql::Execute { name: Some(name), parameters, .. } = &**sql else {
            return Ok(statement.clone());
        };
        let name = dotted(name);
        let (types, mut query) =
            self.0.get(&name.to_lowercase()).ok_or_else(|| missing(&name))?.clone();
        let flow = visit_expressions_mut(&mut query, |expr| -> ControlFlow<Failure> {
            let Expr::Value(literal) = expr else { return Continue(()) };
            let Value::Placeholder(id) = &literal.value else { return Continue(()) };
            let at = id.strip_prefix('$').and_then(|it| it.parse::<usize>().ok()?.checked_sub(1));
            let Some((at, value)) = at.and_then(|at| Some((at, parameters.get(at)?))) else {
                return Break(Failure::usage(format!("EXECUTE has no value for {id}")));
            };
            let value = Box::new(value.clone());
            *expr = match types.get(at).cloned() {
                Some(data_type) => Expr::Cast {
                    kind: CastKind::Cast,
                    expr: value,
                    data_type,
                    array: false,
                    format: None,
                },
                None => Expr::Nested(value),
            };
            Continue(())
        });
        flow.break_value().map_or(Ok(Statement::Statement(query)), Err)
    }
}

fn missing(name: &str) -> Failure {
    Failure::usage(format!("there is no prepared statement `{name}`")).with_sqlstate("26000")
}
