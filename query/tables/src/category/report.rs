//! The results of the statements for schemas. All their columns are text.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, StringViewArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::syntax::{Request, SchemaCommand};
use super::{Category, path_text};
use crate::catalog::{Catalog, Model, Table};
use crate::error::{Result, arrow};
use crate::execution::Outcome;

/// The rows of a result. An empty text stands for null.
pub(crate) type Rows = Vec<Vec<String>>;

impl SchemaCommand {
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.0, Request::Create(_) | Request::Drop { .. } | Request::Migrate(_))
    }

    /// Returns the columns of the result, or `None` if the statement returns no rows.
    pub(crate) fn columns(&self) -> Option<SchemaRef> {
        let names: &[&str] = match self.0 {
            Request::Create(_) | Request::Drop { .. } => return None,
            Request::Migrate(_) | Request::History(_) => &["version", "step", "class", "reason"],
            Request::Verify { .. } => &["rule", "object", "row", "problem"],
            Request::Show(_) => &["kind", "category", "name", "source", "target", "definition"],
            Request::Rewrite(_) => &["rule", "law", "plan"],
        };
        let fields = names.iter().map(|name| Field::new(*name, DataType::Utf8View, true));
        Some(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
    }

    pub(crate) fn outcome(&self, rows: &Rows) -> Result<Outcome> {
        let Some(schema) = self.columns() else {
            let is_create = matches!(self.0, Request::Create(_));
            return Ok(Outcome::done(if is_create {
                "CREATE SCHEMA CATEGORY"
            } else {
                "DROP SCHEMA CATEGORY"
            }));
        };
        let columns = (0..schema.fields().len()).map(|column| {
            let texts = rows.iter().map(|row| Some(&row[column]).filter(|it| !it.is_empty()));
            Arc::new(texts.collect::<StringViewArray>()) as ArrayRef
        });
        let batch = RecordBatch::try_new(Arc::clone(&schema), columns.collect()).map_err(arrow)?;
        Ok(Outcome::table("SELECT", batch))
    }
}

/// Lists the tables of a catalog, and the foreign keys and categories that use only these tables.
pub(crate) fn elements(catalog: &Catalog) -> Result<Rows> {
    let mut rows = Rows::new();
    for table in catalog.tables.values() {
        let kind = match table.model {
            Model::Relational => "table",
            Model::Collection => "collection",
            Model::Keyspace => "keyspace",
            Model::Rdf { .. } => "RDF store",
        };
        let columns = table
            .visible()
            .map(|(slot, name)| format!("{name} {}", table.columns[slot].column_type));
        rows.push(row([kind, "", &table.name, "", "", &columns.collect::<Vec<_>>().join(", ")]));
        for key in table.foreign_keys.iter().filter(|key| catalog.tables.contains_key(&key.parent))
        {
            rows.push(row([
                "foreign key",
                "",
                &key.name,
                &table.name,
                &key.parent,
                &labels(table, &key.slots),
            ]));
        }
    }
    let is_visible =
        |it: &&Arc<Category>| it.objects.iter().all(|name| catalog.tables.contains_key(name));
    for category in catalog.categories.values().filter(is_visible) {
        let (name, mode) =
            (&category.name, if category.is_enforced { "enforced" } else { "not enforced" });
        rows.push(row(["category", name, name, "", "", mode]));
        for arrow in &category.arrows {
            let (bound, kind) =
                (arrow.bind(catalog)?, if arrow.is_partial { "partial arrow" } else { "arrow" });
            let target = arrow.target.as_ref().map_or("", |it| &it.0);
            rows.push(row([
                kind,
                name,
                &arrow.name,
                &arrow.source,
                target,
                bound.source.label(bound.slot),
            ]));
        }
        let rules = category.rules(catalog)?;
        for (equation, rule) in category.equations.iter().zip(&rules[category.arrows.len()..]) {
            let text = equation.paths.each_ref().map(|path| path_text(path)).join(" = ");
            rows.push(row(["equation", name, &equation.name, &rule.source.name, "", &text]));
        }
    }
    Ok(rows)
}

fn labels(table: &Table, slots: &[usize]) -> String {
    slots.iter().map(|slot| table.label(*slot)).collect::<Vec<_>>().join(", ")
}

fn row(texts: [&str; 6]) -> Vec<String> {
    texts.map(str::to_owned).into()
}
