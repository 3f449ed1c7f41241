//! Keeps the engine's temporary tables and views apart from the tables of a database.

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{ObjectName, ObjectType, Statement as Sql};
use pyralog_engine::session::{Session, created_table};
use pyralog_sql::syntax::referenced_tables;

use crate::catalog::Catalog;
use crate::dialect::last_name;
use crate::error::{Result, fail};

/// Rejects a new temporary table or view that has the name of a table of the database.
pub(crate) fn check_names(
    session: &mut Session,
    statement: &Statement,
    catalog: &Catalog,
) -> Result<()> {
    let created = match statement {
        Statement::Statement(sql) if let Sql::CreateView(view) = &**sql => Some(&view.name),
        _ => created_table(statement).filter(|it| !session.is_temporary(it)),
    };
    if let Some(name) = created.map(last_name).filter(|it| catalog.tables.contains_key(it)) {
        return Err(fail("42P07", format!("the database already has a table `{name}`"))
            .hint("choose another name"));
    }
    if session.views_mut().names().next().is_none() {
        return Ok(());
    }
    check_views(session, &referenced_tables(statement), catalog)
}

/// Rejects a name that stands for both a temporary view and a table. A query would read the view, but a change would affect the table.
pub(crate) fn check_views<'a>(
    session: &mut Session,
    names: impl IntoIterator<Item = &'a ObjectName>,
    catalog: &Catalog,
) -> Result<()> {
    let mut tables = names.into_iter().map(last_name).filter(|it| catalog.tables.contains_key(it));
    match tables.find(|name| session.views_mut().names().any(|it| it.eq_ignore_ascii_case(name))) {
        Some(name) => {
            Err(fail("42P07", format!("a view cannot have the name of the table `{name}`"))
                .hint("drop one of them"))
        }
        None => Ok(()),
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
