//! The logs, files and materialized views that the table names of a statement resolve to.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::datasource::provider_as_source;
use pyralog_sql::Table;

use crate::file::Files;
use crate::log::Log;
use crate::materialized::View;
use crate::schema::{RecordSchema, SYSTEM};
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

    /// Returns the table, unless this is a view. A log also gets the `declared` fields that none of its records has.
    pub(crate) fn table(&self, name: &str, declared: &[String]) -> Option<Table> {
        let of = |rows: Arc<dyn TableProvider>| Table {
            has_foreign_names: true,
            ..Table::new(name, provider_as_source(rows))
        };
        Some(match self {
            Self::Log(log, schema) => {
                let redundant = schema.fields_cover_values().then(|| "value".to_owned());
                let mut schema = schema.clone();
                for field in declared {
                    if !schema.fields.names().any(|name| name.eq_ignore_ascii_case(field)) {
                        schema.fields.add_null_field(field);
                    }
                }
                let rows = RecordTable::new(Arc::new(log.clone()), schema.log_columns());
                Table {
                    redundant,
                    built_in: SYSTEM.map(str::to_owned).into(),
                    ..of(Arc::new(rows))
                }
            }
            Self::Files(files, schema) => {
                of(Arc::new(RecordTable::new(Arc::new(files.clone()), schema.file_columns())))
            }
            Self::Binary(rows) => Table {
                has_foreign_floats: true,
                has_masked_values: crate::file::is_arrow(&**rows),
                ..of(Arc::clone(rows))
            },
            Self::View(_) => return None,
        })
    }
}

/// The tables that are registered for the duration of one statement.
pub(crate) type Tables = BTreeMap<TableReference, ResolvedTable>;
