//! The logs, files and materialized views that the table names of a statement resolve to.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;

use crate::file::{Files, listing_table};
use crate::log::Log;
use crate::materialized::View;
use crate::materialized::ViewResult;
use crate::schema::RecordSchema;
use crate::table::RecordTable;

/// A table that a statement refers to and that was not created in the session.
pub(crate) enum ResolvedTable {
    /// A log and the inferred schema of its records.
    Log(Log, RecordSchema),
    /// Text files and the inferred schema of their records.
    Files(Files, RecordSchema),
    /// A file that is read by `DataFusion` itself.
    Binary(Arc<dyn TableProvider>),
    /// A materialized view or declared table. The logs that it reads have their own entries in [`Tables`].
    View(View),
}

impl ResolvedTable {
    /// Returns whether the table has delimited text.
    pub(crate) fn has_cells(&self) -> bool {
        matches!(self, Self::Files(files, _) if files.has_cells())
    }

    /// Returns a warning if the fields of some records are incomplete.
    pub(crate) fn warning(&self, name: &TableReference) -> Option<String> {
        let (Self::Log(_, schema) | Self::Files(_, schema)) = self else { return None };
        schema.has_malformed_values.then(|| {
            format!(
                "`{}` has had malformed JSON, of which only the fields before the error are read: find it with NOT json_exists(value, '$')",
                name.table()
            )
        })
    }

    /// Returns the table of a log or of text files. A field that is only sometimes an object or a list is a struct or a list in it.
    /// A log also gets the `declared` fields that none of its records has.
    pub(crate) fn records(&self, declared: &[String], time_zone: &str) -> Option<RecordTable> {
        match self {
            Self::Log(log, schema) => {
                let mut schema = schema.clone();
                for field in declared {
                    if !schema.fields.names().any(|name| name.eq_ignore_ascii_case(field)) {
                        schema.fields.add_null_field(field);
                    }
                }
                let columns = schema.log_columns(&|_| true, time_zone);
                let table = RecordTable::new(Arc::new(log.clone()), columns);
                Some(table.with_irregular_parts(&schema.fields))
            }
            Self::Files(files, schema) => {
                let columns = schema.file_columns(&|_| true);
                let table = RecordTable::new(Arc::new(files.clone()), columns);
                Some(table.with_irregular_parts(&schema.fields))
            }
            Self::Binary(_) | Self::View(_) => None,
        }
    }
}

/// Returns whether a table is a log, a materialized view of logs, or a file.
pub fn is_log_or_file(table: &dyn TableProvider) -> bool {
    table.is::<RecordTable>() || table.is::<ViewResult>() || listing_table(table).is_some()
}

/// The tables that are registered for the duration of one statement.
pub(crate) type Tables = BTreeMap<TableReference, ResolvedTable>;
