//! Adds the definitions of a connection's database to the system catalog of logs, for one statement.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch, StringArray, new_null_array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use datafusion::arrow::json::ReaderBuilder;
use datafusion::catalog::information_schema::InformationSchemaProvider;
use datafusion::catalog::{
    CatalogProvider as _, CatalogProviderList as _, MemoryCatalogProvider,
    MemoryCatalogProviderList, SchemaProvider, TableProvider,
};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::datasource::MemTable;
use datafusion::execution::SessionStateBuilder;
use datafusion::logical_expr::{ScalarUDF, Signature, Volatility, col, lit, when};
use datafusion::prelude::SessionContext;
use pyralog_engine::scalar_function;
use pyralog_engine::session::CATALOG;
use serde_json::{Value, json};

use super::SCHEMA;
use super::definitions::Definitions;

/// The catalog tables that describe definitions, each with the columns that the catalog of logs lacks or types differently.
/// A column is text, unless it ends in `?` for a boolean, `#` for an integer or `[]` for a list of integers.
const TABLES: [(&str, &str, &str); 21] = [
    ("pg_catalog", "pg_class", ""),
    ("pg_catalog", "pg_attribute", ""),
    ("pg_catalog", "pg_type", ""),
    ("pg_catalog", "pg_am", ""),
    ("pg_catalog", "pg_opclass", ""),
    ("pg_catalog", "pg_tables", "hasindexes?"),
    ("pg_catalog", "pg_attrdef", ""),
    ("pg_catalog", "pg_database", ""),
    ("pg_catalog", "pg_index", "indkey[] indclass[]"),
    ("pg_catalog", "pg_constraint", "conkey[] confkey[]"),
    ("pg_catalog", "pg_indexes", "schemaname tablename indexname tablespace indexdef"),
    ("information_schema", "tables", ""),
    // All sequences belong to identity columns, which `PostgreSQL` omits here.
    ("information_schema", "sequences", "sequence_catalog sequence_schema sequence_name data_type"),
    (
        "information_schema",
        "columns",
        "ordinal_position# character_maximum_length# numeric_precision# numeric_precision_radix# numeric_scale#
         datetime_precision# udt_name is_identity identity_generation is_generated generation_expression",
    ),
    (
        "information_schema",
        "table_constraints",
        "constraint_catalog constraint_schema constraint_name table_catalog table_schema table_name
         constraint_type is_deferrable initially_deferred",
    ),
    (
        "information_schema",
        "key_column_usage",
        "constraint_catalog constraint_schema constraint_name table_catalog table_schema table_name
         column_name ordinal_position# position_in_unique_constraint#",
    ),
    (
        "information_schema",
        "constraint_column_usage",
        "table_catalog table_schema table_name column_name constraint_catalog constraint_schema constraint_name",
    ),
    (
        "information_schema",
        "referential_constraints",
        "constraint_catalog constraint_schema constraint_name unique_constraint_catalog
         unique_constraint_schema unique_constraint_name match_option update_rule delete_rule",
    ),
    (
        "information_schema",
        "check_constraints",
        "constraint_catalog constraint_schema constraint_name check_clause",
    ),
    ("information_schema", "table_privileges", GRANT_COLUMNS),
    ("information_schema", "role_table_grants", GRANT_COLUMNS),
];
const GRANT_COLUMNS: &str =
    "grantor grantee table_catalog table_schema table_name privilege_type is_grantable";

/// The functions that return a text of [`Definitions`] for an OID and an optional position.
const LOOKUPS: [&str; 6] = [
    "pg_get_constraintdef",
    "pg_get_indexdef",
    "pg_index_options",
    "pg_column_default",
    "pg_identity_start",
    "pg_identity_increment",
];

/// A schema of the system catalog, with the rows for a database.
struct Overlay {
    name: &'static str,
    logs: Arc<dyn SchemaProvider>,
    context: SessionContext,
    definitions: Arc<Definitions>,
}

/// Returns a context like `shared`, whose catalog also has these definitions.
pub(super) fn context(shared: &SessionContext, definitions: Definitions) -> Result<SessionContext> {
    let (state, definitions) = (shared.state(), Arc::new(definitions));
    let schema = |name| {
        let schema = shared.catalog(CATALOG).and_then(|catalog| catalog.schema(name));
        schema.ok_or_else(|| internal_datafusion_err!("the system catalog has no schema {name}"))
    };
    let catalog = MemoryCatalogProvider::new();
    catalog.register_schema(SCHEMA, schema(SCHEMA)?)?;
    let information = Arc::new(InformationSchemaProvider::new(Arc::clone(state.catalog_list())));
    for (name, logs) in [("pg_catalog", schema("pg_catalog")?), ("information_schema", information)]
    {
        let (context, definitions) = (shared.clone(), Arc::clone(&definitions));
        catalog.register_schema(name, Arc::new(Overlay { name, logs, context, definitions }))?;
    }
    let catalogs = MemoryCatalogProviderList::new();
    catalogs.register_catalog(CATALOG.to_owned(), Arc::new(catalog));
    let config = state.config().clone().with_information_schema(false);
    let state = SessionStateBuilder::new_from_existing(state)
        .with_config(config.with_create_default_catalog_and_schema(false))
        .with_catalog_list(Arc::new(catalogs));
    let context = SessionContext::new_with_state(state.build());
    for name in LOOKUPS {
        context.register_udf(lookup(name, Arc::clone(&definitions)));
    }
    super::oids::register(&context, &definitions);
    // `pg_attrdef` holds expressions as SQL already.
    context.register_udf(text_function("pg_get_expr", |arguments| {
        Ok(cast(&arguments[0], &DataType::Utf8)?)
    }));
    Ok(context)
}

impl fmt::Debug for Overlay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)
    }
}

impl Overlay {
    fn added_columns(&self, table: &str) -> Option<&'static str> {
        TABLES.iter().find(|it| (it.0, it.1) == (self.name, table)).map(|it| it.2)
    }

    /// Returns the rows of logs and of the catalog itself. A table hides the log with the same name.
    async fn log_rows(
        &self,
        name: &str,
        table: Arc<dyn TableProvider>,
    ) -> Result<Vec<RecordBatch>> {
        let rows = self.context.read_table(table)?;
        let name_column = match name {
            "pg_class" => "relname",
            "pg_tables" => "tablename",
            "tables" => "table_name",
            "pg_attribute" | "pg_type" | "pg_am" | "pg_opclass" => return rows.collect().await,
            _ => return Ok(Vec::new()),
        };
        let hidden = self.definitions.table_names.iter().map(lit).collect();
        let rows = rows.filter(col(name_column).in_list(hidden, true))?;
        let (kind, foreign, is_log) = match name {
            "pg_class" => ("relkind", "f", col("relnamespace").eq(lit(self.definitions.namespace))),
            "tables" => ("table_type", "FOREIGN", col("table_schema").eq(lit(SCHEMA))),
            _ => ("", "", col("schemaname").eq(lit(SCHEMA))),
        };
        match name {
            _ if !self.definitions.has_foreign_logs() => Ok(rows),
            "pg_tables" => rows.filter(!is_log),
            _ => rows.with_column(kind, when(is_log, lit(foreign)).otherwise(col(kind))?),
        }?
        .collect()
        .await
    }

    /// Returns the rows for the database. In `pg_catalog`, a flag or number that a row omits is false or 0.
    fn own_rows(&self, name: &str, schema: &SchemaRef) -> Result<Option<RecordBatch>> {
        let mut rows = self.definitions.rows.get(name).cloned().unwrap_or_default();
        for field in schema.fields().iter().filter(|_| self.name == "pg_catalog") {
            let default = match field.data_type() {
                DataType::Boolean => json!(false),
                kind if kind.is_numeric() => json!(0),
                _ => Value::Null,
            };
            for row in rows.iter_mut().filter(|row| row.get(field.name()).is_none()) {
                row[field.name()] = default.clone();
            }
        }
        let mut decoder = ReaderBuilder::new(Arc::clone(schema)).build_decoder()?;
        decoder.serialize(&rows)?;
        Ok(decoder.flush()?)
    }
}

#[async_trait]
impl SchemaProvider for Overlay {
    fn table_names(&self) -> Vec<String> {
        self.logs.table_names()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let logs = self.logs.table(name).await?;
        let Some(added) = self.added_columns(name) else { return Ok(logs) };
        let known = logs.as_ref().map_or_else(|| Arc::new(Schema::empty()), |it| it.schema());
        let mut fields: Vec<_> =
            known.fields().iter().map(|it| it.as_ref().clone().with_nullable(true)).collect();
        for field in added.split_whitespace().map(field) {
            match fields.iter_mut().find(|known| known.name() == field.name()) {
                Some(known) => *known = field,
                None => fields.push(field),
            }
        }
        let schema = Arc::new(Schema::new(fields));
        let mut batches = Vec::from_iter(self.own_rows(name, &schema)?);
        if let Some(logs) = logs {
            for batch in self.log_rows(name, logs).await? {
                let columns = schema.fields().iter().map(|field| {
                    let column = batch.column_by_name(field.name()).cloned();
                    column.unwrap_or_else(|| new_null_array(field.data_type(), batch.num_rows()))
                });
                batches.push(RecordBatch::try_new(Arc::clone(&schema), columns.collect())?);
            }
        }
        Ok(Some(Arc::new(MemTable::try_new(schema, vec![batches])?)))
    }

    fn table_exist(&self, name: &str) -> bool {
        self.added_columns(name).is_some() || self.logs.table_exist(name)
    }
}

/// Parses a column of [`TABLES`].
fn field(column: &str) -> Field {
    let name = column.trim_end_matches(['?', '#', '[', ']']);
    let data_type = match &column[name.len()..] {
        "?" => DataType::Boolean,
        "#" => DataType::Int32,
        "[]" => DataType::new_list(DataType::Int16, true),
        _ => DataType::Utf8,
    };
    Field::new(name, data_type, true)
}

fn lookup(name: &'static str, definitions: Arc<Definitions>) -> ScalarUDF {
    text_function(name, move |arguments| {
        let oids = cast(&arguments[0], &DataType::Int64)?;
        let positions = arguments.get(1).filter(|it| it.data_type().is_integer());
        let positions = positions.map(|it| cast(it, &DataType::Int64)).transpose()?;
        let texts = oids.as_primitive::<Int64Type>().iter().enumerate().map(|(row, oid)| {
            let position =
                positions.as_ref().map_or(0, |it| it.as_primitive::<Int64Type>().value(row));
            definitions.texts.get(name)?.get(&(oid?, position))
        });
        Ok(Arc::new(texts.collect::<StringArray>()))
    })
}

/// Returns a function that accepts at least one argument of any type.
fn text_function(
    name: &str,
    body: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    scalar_function(name, Signature::variadic_any(Volatility::Stable), Some(DataType::Utf8), body)
}
