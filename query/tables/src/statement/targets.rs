//! Finds the tables that a statement changes.

use datafusion::sql::sqlparser::ast::{
    FromTable, ObjectName, ObjectType, Statement as Sql, TableObject,
};

use super::{Alteration, Command, Statement, change_in};
use crate::change::plain_table;
use crate::copy::CopyFrom;

impl Statement {
    /// Returns the existing tables whose rows or definitions the statement changes.
    pub(crate) fn changed_tables(&self) -> Vec<&ObjectName> {
        let Self::Command(command) = self else {
            return self.standard().map_or_default(changed_tables);
        };
        match &**command {
            Command::Copy(CopyFrom { table, .. })
            | Command::CreateFeed(table, _)
            | Command::DropFeed(table)
            | Command::Alter(
                Alteration::Identity { table, .. } | Alteration::RenameConstraint { table, .. },
            ) => vec![table],
            _ => Vec::new(),
        }
    }
}

/// Works like [`Statement::changed_tables`].
pub(crate) fn changed_tables(sql: &Sql) -> Vec<&ObjectName> {
    match sql {
        Sql::Drop { object_type: ObjectType::Table, names, .. } => names.iter().collect(),
        Sql::Truncate(it) => it.table_names.iter().map(|it| &it.name).collect(),
        Sql::AlterTable(it) => vec![&it.name],
        Sql::CreateIndex(it) => vec![&it.table_name],
        Sql::Insert(it) if let TableObject::TableName(table) = &it.table => vec![table],
        Sql::Query(query) => {
            let queries = query.with.iter().flat_map(|it| &it.cte_tables).map(|it| &it.query);
            let changes = queries.chain([query]).filter_map(|it| change_in(&it.body));
            changes.flat_map(changed_tables).collect()
        }
        Sql::Update(it) => plain_table(&it.table).map(|it| it.0).into_iter().collect(),
        Sql::Delete(it) => {
            let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &it.from;
            from.iter().filter_map(plain_table).map(|it| it.0).collect()
        }
        _ => Vec::new(),
    }
}
