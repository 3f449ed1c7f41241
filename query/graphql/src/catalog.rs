//! The tables and logs from which a schema is derived. The caller includes only those that the account may read.

use crate::scalar::Scalar;
use crate::statement::quoted;

/// Everything that determines a schema, so equal catalogs can share one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The tables, ordered by name.
    pub tables: Vec<Table>,
    /// The edge tables of graphs.
    pub edges: Vec<Edge>,
    /// The names of the logs, in order.
    pub logs: Vec<String>,
}

/// A table, collection or keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The name in SQL.
    pub name: String,
    /// The columns, followed by the fields of its documents. There is at least one.
    pub columns: Vec<Column>,
    /// The positions of the columns of the primary key, if there is one.
    pub key: Vec<usize>,
    /// The foreign keys. Those to a table that the catalog lacks are ignored.
    pub foreign_keys: Vec<ForeignKey>,
    /// The log of its change feed.
    pub feed: Option<String>,
    /// The changes that the account may make.
    pub privileges: Privileges,
}

/// The privileges of an account for changing a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are the SQL privileges of the same names")]
pub struct Privileges {
    pub insert: bool,
    pub update: bool,
    pub delete: bool,
}

/// A column, or a top-level field of the documents in a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name of the column or field.
    pub name: String,
    /// The type.
    pub scalar: Scalar,
    /// Whether every row has a value.
    pub is_required: bool,
    /// Whether statements can assign a value.
    pub is_writable: bool,
    origin: Origin,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    Stored,
    /// A field of the documents in this column.
    Document(String),
    /// This column of a log.
    Log(&'static str),
}

/// A reference from some columns to the rows of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKey {
    /// The referencing columns.
    pub columns: Vec<String>,
    /// The referenced table.
    pub parent: String,
    /// The referenced columns, in the same order.
    pub parent_columns: Vec<String>,
}

/// A table whose rows are the edges of a graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edge {
    /// The label of the edges.
    pub label: String,
    /// The name of the table.
    pub table: String,
    /// The references to the source and to the destination.
    pub ends: [ForeignKey; 2],
}

impl Table {
    /// Returns the definition that all logs share. The types of their JSON fields are known only after reading all records.
    pub(crate) fn of_logs() -> Self {
        let column = |name: &str, column, scalar, is_required| Column {
            is_required,
            origin: Origin::Log(column),
            ..Column::new(name, scalar)
        };
        let columns = vec![
            column("partition", "_partition", Scalar::Int, true),
            column("offset", "_offset", Scalar::BigInt, true),
            column("time", "_time", Scalar::DateTime, true),
            column("key", "_key", Scalar::Text, false),
            column("value", "value", Scalar::Text, false),
            column("json", "value", Scalar::Json, false),
        ];
        Self { name: "log_record".to_owned(), columns, key: vec![0, 1], ..Self::default() }
    }

    /// Returns the position of a stored column.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|it| it.origin == Origin::Stored && it.name == name)
    }
}

impl Column {
    /// Creates a stored column that is nullable and read-only.
    #[must_use]
    pub fn new(name: &str, scalar: Scalar) -> Self {
        let (name, origin) = (name.to_owned(), Origin::Stored);
        Self { name, scalar, is_required: false, is_writable: false, origin }
    }

    /// Returns the top-level fields that a JSON Schema names for the documents in `column`.
    #[must_use]
    pub fn fields(column: &str, schema: &serde_json::Value) -> Vec<Self> {
        let declared = schema["properties"].as_object().into_iter().flat_map(|it| it.keys());
        let required = schema["required"].as_array().into_iter().flatten();
        let mut names: Vec<_> =
            declared.map(String::as_str).chain(required.filter_map(|it| it.as_str())).collect();
        names.sort_unstable();
        names.dedup();
        // The name becomes a literal, so that the expression equals that of an index.
        names.retain(|name| !name.contains('\\') && !name.starts_with('$'));
        let field = |name: &str| {
            let scalar = match schema["properties"][name]["type"].as_str() {
                Some("string") => Scalar::Text,
                Some("boolean") => Scalar::Boolean,
                Some("number") => Scalar::Double,
                _ => Scalar::Json,
            };
            Self { origin: Origin::Document(column.to_owned()), ..Self::new(name, scalar) }
        };
        names.into_iter().map(field).collect()
    }

    /// Returns whether the events of a subscription contain the column.
    pub(crate) fn is_in_events(&self) -> bool {
        !matches!(self.origin, Origin::Document(_))
    }

    /// Returns the SQL of the value in the table with this alias. That of a JSON value is text.
    pub(crate) fn value(&self, alias: &str) -> String {
        let name = &self.name;
        match (&self.origin, self.scalar) {
            (Origin::Stored, Scalar::Json) => format!("CAST({alias}.{} AS text)", quoted(name)),
            (Origin::Stored, _) => format!("{alias}.{}", quoted(name)),
            // These columns are binary if a record is not UTF-8.
            (Origin::Log(column), Scalar::Text) => format!("valid_text({alias}.{column})"),
            (Origin::Log(column), Scalar::Json) => {
                format!("CAST(json_extract(valid_text({alias}.{column}), '$') AS text)")
            }
            (Origin::Log(column), _) => format!("{alias}.{column}"),
            (Origin::Document(column), scalar) => {
                let (document, name) =
                    (format!("{alias}.{}", quoted(column)), name.replace('\'', "''"));
                match scalar {
                    Scalar::Json => format!("CAST({document} -> '{name}' AS text)"),
                    _ => scalar.cast(&format!("({document} ->> '{name}')")),
                }
            }
        }
    }

    /// Returns the SQL of the value in the form that a full-text index has.
    pub(crate) fn searchable(&self, alias: &str) -> String {
        if let Origin::Log(column) = self.origin {
            format!("{alias}.{column}")
        } else {
            self.value(alias)
        }
    }

    /// Returns the SQL of the value as it is compared and sorted.
    pub(crate) fn comparable(&self, alias: &str) -> String {
        match self.scalar {
            Scalar::Json => Scalar::Json.cast(&self.value(alias)),
            _ => self.value(alias),
        }
    }
}
