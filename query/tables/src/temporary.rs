//! Keeps the engine's temporary tables apart from the tables of a database, and lets them have `numeric` and `char(n)` columns, which
//! only the types of `PostgreSQL` can handle.

use datafusion::arrow::datatypes::Field;
use datafusion::common::TableReference;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AssignmentTarget, Expr, Insert, ObjectName, ObjectType, SetExpr, Statement as Sql, TableObject,
    Value,
};
use pyralog_engine::session::Session;
use pyralog_engine::statement::{case_when, created_table};

use crate::catalog::Catalog;
use crate::dialect::{last_name, parse_query, quoted, take};
use crate::error::{Result, fail};

/// Rejects a new temporary or external table that has the name of a table of the database.
pub(crate) fn check_name(
    session: &Session,
    statement: &Statement,
    catalog: &Catalog,
) -> Result<()> {
    match created_table(statement) {
        Some(name)
            if catalog.find(&name).is_some()
                && !session.has_table(&TableReference::bare(&*name)) =>
        {
            Err(fail("42P07", format!("the database already has a table `{name}`"))
                .hint("give the temporary table another name"))
        }
        _ => Ok(()),
    }
}

/// Rejects a change of a temporary table that only a database can run. It would change the database's table with that name.
pub(crate) fn check_targets(
    session: &Session,
    statement: &crate::statement::Statement,
) -> Result<()> {
    let targets = statement.changed_tables();
    let Some(name) = targets.iter().find(|it| session.is_temporary(it)) else { return Ok(()) };
    match statement.standard() {
        Some(Sql::Insert(_) | Sql::Update(_) | Sql::Delete(_) | Sql::Drop { .. }) => Ok(()),
        Some(Sql::Truncate(_)) if targets.len() == 1 => Ok(()),
        _ => Err(fail("0A000", format!("this statement cannot change the temporary table `{name}`"))
            .hint("use INSERT, UPDATE, DELETE, TRUNCATE or DROP TABLE, on that table alone and without a leading WITH")),
    }
}

/// Returns a statement for each table of a `DROP TABLE` that has several, if one of them is temporary.
pub(crate) fn separate_drops(session: &Session, sql: &Sql) -> Option<Vec<Statement>> {
    let Sql::Drop { object_type: ObjectType::Table, names: all, .. } = sql else { return None };
    let single = |name: &ObjectName| {
        let mut single = sql.clone();
        if let Sql::Drop { names, .. } = &mut single {
            *names = vec![name.clone()];
        }
        Statement::Statement(Box::new(single))
    };
    (all.len() > 1 && all.iter().any(|it| session.is_temporary(it)))
        .then(|| all.iter().map(single).collect())
}

/// Returns the names of the temporary tables among `references` that have a wanted column.
pub(crate) async fn tables_with(
    session: &Session,
    references: &[TableReference],
    is_wanted: fn(&Field) -> bool,
) -> Vec<String> {
    let mut names = Vec::new();
    for reference in references.iter().filter(|it| session.has_table(it)) {
        if let Ok(table) = session.context().table_provider(reference.clone()).await
            && table.schema().fields().iter().any(|it| is_wanted(it))
        {
            names.push(reference.table().to_owned());
        }
    }
    names
}

/// Converts the values that a statement assigns to one of these tables. The engine has no cast for them, so each value is
/// combined with its column in a `UNION` or a `CASE`.
pub(crate) fn convert_assigned(statement: &mut Statement, tables: &[String]) -> Result<()> {
    let Statement::Statement(sql) = statement else { return Ok(()) };
    match &mut **sql {
        Sql::Insert(Insert {
            table: TableObject::TableName(table),
            columns,
            source: Some(source),
            ..
        }) if tables.contains(&last_name(table)) => {
            let columns: Vec<_> = columns.iter().map(ToString::to_string).collect();
            let columns = if columns.is_empty() { "*".to_owned() } else { columns.join(", ") };
            let mut union = parse_query(&format!(
                "SELECT {columns} FROM {table} WHERE false UNION ALL SELECT 1"
            ))?;
            if let SetExpr::SetOperation { right, .. } = &mut *union.body {
                **right = SetExpr::Query(source.clone());
            }
            *source = union;
        }
        Sql::Update(update) if !tables.is_empty() => {
            for assignment in &mut update.assignments {
                let AssignmentTarget::ColumnName(column) = &assignment.target else { continue };
                let condition = Expr::value(Value::Boolean(true));
                assignment.value = case_when(
                    condition,
                    take(&mut assignment.value),
                    Some(Expr::Identifier(quoted(&last_name(column)))),
                );
            }
        }
        _ => {}
    }
    Ok(())
}
