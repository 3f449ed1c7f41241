//! `has_table_privilege` and similar functions, and the rows of `information_schema.table_privileges`.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, BooleanArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{ScalarUDF, Signature, Volatility};
use pyralog_client::{Permission, Rights, Scope};
use pyralog_engine::scalar_function;
use pyralog_tables::LOG_PREFIX;
use pyralog_tables::catalog::{Catalog, Privilege, grantees};
use serde_json::{Value, json};

use super::definitions::Texts;
use super::identifiers::split_name;

/// The privileges of one account in one database.
pub(super) struct Privileges {
    rights: Rights,
    /// The log of the database.
    log: String,
    /// The tables that the account may see.
    catalog: Catalog,
}

impl Privileges {
    pub(super) fn new(rights: &Rights, database: &str, catalog: &Catalog) -> Self {
        let log = format!("{LOG_PREFIX}{database}");
        Self { rights: rights.clone(), log, catalog: catalog.clone() }
    }

    /// Lists all grants for an account that manages the database, and otherwise those to the account and its roles.
    pub(super) fn rows(&self) -> Vec<Value> {
        let Self { rights, log, catalog } = self;
        let is_shown = |grantee: &String| {
            rights.allow(Permission::Manage, Scope::Log, log)
                || grantees(rights).any(|it| it == grantee)
        };
        let mut rows = Vec::new();
        for (name, table) in &catalog.tables {
            for (grantee, held) in table.grants.iter().filter(|it| is_shown(it.0)) {
                rows.extend(held.iter().map(|it| {
                    json!({ "grantee": grantee, "table_name": name, "privilege_type": it.name(), "is_grantable": "NO" })
                }));
            }
        }
        rows
    }

    /// Returns `has_table_privilege([account,] table, privileges)`. `names` has the names of the tables by OID.
    pub(super) fn table_function(self, names: Texts) -> ScalarUDF {
        let rights = self.rights.clone();
        let test = move |relation: &str, wanted: &str| self.test(relation, wanted, &names);
        // Columns have no privileges of their own.
        function("has_table_privilege", rights, test).with_aliases(["has_any_column_privilege"])
    }

    /// Returns `has_schema_privilege([account,] schema, privileges)`. Every account can use a schema.
    pub(super) fn schema_function(&self) -> ScalarUDF {
        let may_create = self.rights.allow(Permission::Manage, Scope::Log, &self.log);
        function("has_schema_privilege", self.rights.clone(), move |_, wanted| {
            names_privilege(wanted, "USAGE") || may_create && names_privilege(wanted, "CREATE")
        })
    }

    /// Returns `has_database_privilege([account,] database, privileges)`. `names` has the names of the databases by OID.
    ///
    /// Every account can connect, and none can create temporary tables.
    pub(super) fn database_function(&self, names: Texts) -> ScalarUDF {
        let rights = self.rights.clone();
        function("has_database_privilege", rights.clone(), move |database, wanted| {
            let name = database.parse().ok().and_then(|oid| names.get(&(oid, 0)));
            let log = format!("{LOG_PREFIX}{}", name.map_or(database, String::as_str));
            let may_create = rights.allow(Permission::Manage, Scope::Log, &log);
            names_privilege(wanted, "CONNECT") || may_create && names_privilege(wanted, "CREATE")
        })
    }

    fn test(&self, relation: &str, wanted: &str, names: &Texts) -> bool {
        let oid = relation.parse::<i64>().ok();
        let relation = oid.and_then(|it| names.get(&(it, 0))).map_or(relation, String::as_str);
        let (schema, name) = split_name(relation);
        let is_wanted = |it: &&Privilege| names_privilege(wanted, it.name());
        Privilege::ALL.iter().filter(is_wanted).any(|privilege| {
            match self.catalog.tables.get(&name) {
                _ if matches!(schema, "pg_catalog" | "information_schema") => {
                    *privilege == Privilege::Select
                }
                Some(table) => table.allows(&self.rights, &self.log, *privilege),
                // The other OIDs are those of the system catalog, and of the logs that it lists for this account.
                None => {
                    *privilege == Privilege::Select
                        && (oid.is_some() || self.rights.allow(Permission::Read, Scope::Log, &name))
                }
            }
        })
    }
}

/// Returns the function `name([account,] object, privileges)`, which calls `test` with its last two arguments.
fn function(
    name: &str,
    rights: Rights,
    test: impl Fn(&str, &str) -> bool + Send + Sync + 'static,
) -> ScalarUDF {
    let forms = [2, 3].map(|count| {
        Signature::uniform(count, vec![DataType::Utf8], Volatility::Stable).type_signature
    });
    let result = move |arguments: Vec<&str>| {
        let own = grantees(&rights).next().unwrap_or_default();
        match arguments[..] {
            [object, wanted] => Ok(test(object, wanted)),
            // Without a login, all clients have the same rights.
            [account, object, wanted]
                if own.is_empty() || [own, &rights.account].contains(&account) =>
            {
                Ok(test(object, wanted))
            }
            _ => exec_err!(
                "only the privileges of the current account can be tested: information_schema.table_privileges lists the grants"
            ),
        }
    };
    let signature = Signature::one_of(forms.into(), Volatility::Stable);
    scalar_function(name, signature, Some(DataType::Boolean), move |arguments: &[ArrayRef]| {
        let rows = (0..arguments[0].len()).map(|row| {
            let texts = arguments
                .iter()
                .map(|it| it.is_valid(row).then(|| it.as_string::<i32>().value(row)));
            texts.collect::<Option<_>>().map(&result).transpose()
        });
        Ok(Arc::new(rows.collect::<Result<BooleanArray>>()?))
    })
}

fn names_privilege(list: &str, name: &str) -> bool {
    list.split(',').any(|word| word.trim().eq_ignore_ascii_case(name))
}
