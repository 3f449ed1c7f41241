//! `has_table_privilege` and similar functions, and the rows of `information_schema.table_privileges`.

use std::sync::Arc;

use pyralog_client::{Permission, Scope};
use pyralog_sql::functions::Functions;
use pyralog_tables::LOG_PREFIX;
use pyralog_tables::catalog::{Privilege, grantees};
use pyralog_values::{Datum, Error, Result};

use super::names::split;
use super::relations::{Row, row};
use super::snapshot::{Kind, ROLE, Snapshot};

/// Returns whether the user has a privilege on an object, which is a name or an OID.
type Test = fn(&Snapshot, &Datum<'_>, &str) -> bool;

/// The functions, each with the parameters between the object and the privileges.
const FUNCTIONS: [(&str, &str, Test); 9] = [
    ("has_table_privilege", "", on_table),
    // Columns have no privileges of their own.
    ("has_any_column_privilege", "", on_table),
    ("has_column_privilege", "text, ", on_table),
    ("has_column_privilege", "int2, ", on_table),
    ("has_schema_privilege", "", |it, _, wanted| {
        wanted == "USAGE" || wanted == "CREATE" && manages(it, &it.database)
    }),
    ("has_database_privilege", "", on_database),
    ("has_function_privilege", "", |_, _, wanted| wanted == "EXECUTE"),
    ("has_type_privilege", "", |_, _, wanted| wanted == "USAGE"),
    ("pg_has_role", "", |it, role, _| {
        is_user(it, role)
            || matches!(role, Datum::Text(name) if grantees(&it.rights).any(|own| own == name))
    }),
];

/// Declares `name([account,] object, privileges)` for each kind of object.
pub(super) fn declare(all: &mut Functions, snapshot: &Arc<Snapshot>) {
    for (name, between, test) in FUNCTIONS {
        for account in ["", "name, ", "oid, "] {
            for object in ["text", "oid"] {
                let snapshot = Arc::clone(snapshot);
                all.row(&format!("{name}({account}{object}, {between}text) bool"), move |it| {
                    let object = if account.is_empty() {
                        &it[0]
                    } else {
                        check_account(&snapshot, &it[0]).map(|()| &it[1])?
                    };
                    let mut wanted = it.text(it.len() - 1).split(',');
                    Ok(wanted.any(|it| test(&snapshot, object, &it.trim().to_uppercase())).into())
                })
                .stable();
            }
        }
    }
}

/// Lists all grants for an account that manages the database, and otherwise those to the account and its roles.
pub(super) fn grants(snapshot: &Snapshot) -> Vec<Row> {
    let is_shown = |grantee: &str| {
        manages(snapshot, &snapshot.database) || grantees(&snapshot.rights).any(|it| it == grantee)
    };
    let mut rows = Vec::new();
    for class in &snapshot.classes {
        let Kind::Table(table) = &class.kind else { continue };
        for (grantee, held) in table.grants.iter().filter(|it| is_shown(it.0)) {
            rows.extend(held.iter().map(|it| row! {
                grantee: grantee, table_name: table.name, privilege_type: it.name(), is_grantable: "NO",
            }));
        }
    }
    rows
}

fn manages(snapshot: &Snapshot, database: &str) -> bool {
    snapshot.rights.allow(Permission::Manage, Scope::Log, &format!("{LOG_PREFIX}{database}"))
}

fn is_user(snapshot: &Snapshot, account: &Datum<'_>) -> bool {
    match account {
        Datum::Text(name) => {
            *name == snapshot.user || grantees(&snapshot.rights).next() == Some(name)
        }
        oid => oid.int() == i64::from(ROLE),
    }
}

fn check_account(snapshot: &Snapshot, account: &Datum<'_>) -> Result<()> {
    // Without a login, all clients have the same rights.
    if snapshot.rights.account.is_empty() || is_user(snapshot, account) {
        return Ok(());
    }
    let error = Error::new("0A000", "only the privileges of the current account can be tested");
    Err(error.hint("information_schema.table_privileges lists the grants"))
}

/// Every account can connect, and none can create temporary tables.
fn on_database(snapshot: &Snapshot, database: &Datum<'_>, wanted: &str) -> bool {
    let name = match database {
        Datum::Text(name) => Some(&**name),
        oid => oid
            .int()
            .try_into()
            .ok()
            .and_then(|it: u32| snapshot.databases.get(&it))
            .map(String::as_str),
    };
    wanted == "CONNECT" || wanted == "CREATE" && name.is_some_and(|it| manages(snapshot, it))
}

fn on_table(snapshot: &Snapshot, table: &Datum<'_>, wanted: &str) -> bool {
    let Some(privilege) = Privilege::ALL.into_iter().find(|it| it.name() == wanted) else {
        return false;
    };
    let may_read = |log: &str| {
        privilege == Privilege::Select && snapshot.rights.allow(Permission::Read, Scope::Log, log)
    };
    let class = match table {
        Datum::Text(name) => match snapshot.relation(name) {
            Ok(class) => Some(class),
            // A table that the user may not see looks like a missing one.
            Err(_) => return may_read(&split(name).1),
        },
        oid => snapshot.class(oid.int()),
    };
    class.is_some_and(|class| match &class.kind {
        Kind::Table(table) => {
            table.allows(&snapshot.rights, &format!("{LOG_PREFIX}{}", snapshot.database), privilege)
        }
        Kind::Log { .. } if matches!(table, Datum::Text(_)) => may_read(&class.name),
        _ => privilege == Privilege::Select,
    })
}
