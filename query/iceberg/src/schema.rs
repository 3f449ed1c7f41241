//! Schemas, and their evolution to hold the fields of a source.
//!
//! Iceberg can add columns and widen a few types. For any other change of type, the field gets a new column in place of the old one. All columns are
//! optional, because older files lack the newer ones.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The start of the comment that names the source field of a column with a different name.
const SOURCE_PREFIX: &str = "source field: ";

/// The names of Iceberg's metadata columns. Spark refuses to read a table column with such a name.
const RESERVED: &str = "_file _pos _deleted _spec_id _partition _row_id _last_updated_sequence_number \
                        _change_type _change_ordinal _commit_snapshot_id";

/// The types without parameters, with their names.
const PRIMITIVES: [(Type, &str); 10] = [
    (Type::Boolean, "boolean"),
    (Type::Int, "int"),
    (Type::Long, "long"),
    (Type::Float, "float"),
    (Type::Double, "double"),
    (Type::Date, "date"),
    (Type::Timestamp, "timestamp"),
    (Type::Timestamptz, "timestamptz"),
    (Type::String, "string"),
    (Type::Binary, "binary"),
];

/// The type of a column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Value", try_from = "Value")]
#[expect(missing_docs, reason = "the variants are Iceberg's types of the same names")]
pub enum Type {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    /// A decimal with this precision and scale.
    Decimal(u8, u8),
    Date,
    Timestamp,
    Timestamptz,
    String,
    Binary,
    Struct(Vec<Field>),
    /// A list, with the field id and the type of its elements.
    List(u64, Box<Type>),
}

/// A column, or a field of a struct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// The id by which readers find the column in data files. It is 0 in the description of a source.
    pub id: u64,
    /// The name.
    pub name: String,
    required: bool,
    /// The type.
    #[serde(rename = "type")]
    pub data_type: Type,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
}

/// A version of a table's schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct")]
pub struct Schema {
    /// The id by which snapshots refer to it.
    #[serde(rename = "schema-id")]
    pub id: u64,
    /// The columns.
    pub fields: Vec<Field>,
}

/// The treatment of the columns whose fields the source lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evolution {
    /// They stay, because existing data files have values in them.
    KeepColumns,
    /// They are dropped.
    DropColumns,
}

impl Field {
    /// Describes a field of a source.
    #[must_use]
    pub fn new(name: &str, data_type: Type) -> Self {
        Self { id: 0, name: name.to_owned(), required: false, data_type, doc: None }
    }

    /// Returns the name of the source field whose values this column holds.
    #[must_use]
    pub fn source(&self) -> &str {
        self.doc.as_ref().and_then(|it| it.strip_prefix(SOURCE_PREFIX)).unwrap_or(&self.name)
    }
}

impl Type {
    /// Returns whether a column of this type holds all values of `source`, possibly after a change that Iceberg allows.
    #[must_use]
    pub fn accepts(&self, source: &Self) -> bool {
        match (self, source) {
            (Self::Struct(_), Self::Struct(_))
            | (Self::Int | Self::Long, Self::Int | Self::Long)
            | (Self::Float | Self::Double, Self::Float | Self::Double) => true,
            (Self::List(_, own), Self::List(_, source)) => own.accepts(source),
            (Self::Decimal(_, own), Self::Decimal(_, scale)) => own == scale,
            _ => self == source,
        }
    }

    /// Widens this type to a `source` that it accepts.
    fn widen(&mut self, source: &Self, last_id: &mut u64) {
        match (self, source) {
            (Self::Struct(own), Self::Struct(source)) => add_columns(own, source, last_id),
            (Self::List(_, own), Self::List(_, source)) => own.widen(source, last_id),
            (Self::Decimal(own, _), Self::Decimal(precision, _)) => *own = (*own).max(*precision),
            (own, Self::Long | Self::Double) => *own = source.clone(),
            _ => {}
        }
    }

    /// Returns the type of a new column for this source type.
    fn with_new_ids(&self, last_id: &mut u64) -> Self {
        match self {
            Self::Struct(source) => {
                let mut fields = Vec::new();
                add_columns(&mut fields, source, last_id);
                Self::Struct(fields)
            }
            Self::List(_, element) => {
                *last_id += 1;
                Self::List(*last_id, Box::new(element.with_new_ids(last_id)))
            }
            other => other.clone(),
        }
    }
}

impl From<Type> for Value {
    fn from(data_type: Type) -> Self {
        match data_type {
            Type::Decimal(precision, scale) => format!("decimal({precision}, {scale})").into(),
            Type::Struct(fields) => json!({ "type": "struct", "fields": fields }),
            Type::List(id, element) => {
                json!({ "type": "list", "element-id": id, "element": element, "element-required": false })
            }
            other => PRIMITIVES.iter().find(|it| it.0 == other).map_or("", |it| it.1).into(),
        }
    }
}

impl TryFrom<Value> for Type {
    type Error = &'static str;

    fn try_from(json: Value) -> Result<Self, Self::Error> {
        let parse = || match (json.as_str(), json["type"].as_str()) {
            (Some(name), _) if let Some(rest) = name.strip_prefix("decimal(") => {
                let (precision, scale) = rest.strip_suffix(')')?.split_once(", ")?;
                Some(Self::Decimal(precision.parse().ok()?, scale.parse().ok()?))
            }
            (Some(name), _) => PRIMITIVES.into_iter().find(|it| it.1 == name).map(|it| it.0),
            (_, Some("struct")) => Vec::deserialize(&json["fields"]).ok().map(Self::Struct),
            (_, Some("list")) => {
                let element = Self::deserialize(&json["element"]).ok()?;
                Some(Self::List(json["element-id"].as_u64()?, Box::new(element)))
            }
            _ => None,
        };
        parse().ok_or("a column has an unsupported type")
    }
}

impl Schema {
    /// Returns whether a column or a nested field of an earlier schema has been dropped or replaced. All data files must then be
    /// replaced too, because readers find values by the id of their column.
    #[must_use]
    pub fn lacks_column_of(&self, earlier: &Self) -> bool {
        lacks_field(&self.fields, &earlier.fields)
    }

    /// Returns columns that hold all values of the fields of a source. New columns get the ids after `last_id`.
    pub(crate) fn evolved(
        &self,
        source: &[Field],
        mode: Evolution,
        last_id: &mut u64,
    ) -> Vec<Field> {
        let mut columns = self.fields.clone();
        if mode == Evolution::DropColumns {
            columns.retain(|column| source.iter().any(|field| holds(column, field)));
        }
        add_columns(&mut columns, source, last_id);
        if mode == Evolution::DropColumns {
            columns.sort_by_cached_key(|column| source.iter().position(|it| holds(column, it)));
        }
        columns
    }
}

fn holds(column: &Field, field: &Field) -> bool {
    column.source() == field.name && column.data_type.accepts(&field.data_type)
}

fn lacks_field(fields: &[Field], earlier: &[Field]) -> bool {
    earlier.iter().any(|old| {
        let found = fields.iter().find(|it| it.id == old.id);
        found.is_none_or(|new| {
            lacks_field(nested_fields(&new.data_type), nested_fields(&old.data_type))
        })
    })
}

fn nested_fields(data_type: &Type) -> &[Field] {
    match data_type {
        Type::Struct(fields) => fields,
        Type::List(_, element) => nested_fields(element),
        _ => &[],
    }
}

fn add_columns(columns: &mut Vec<Field>, source: &[Field], last_id: &mut u64) {
    for field in source {
        // A table of release 0.3 can have several columns for one field, of which only one has all values.
        let is_own = |column: &Field| column.source() == field.name;
        let first = columns.iter().position(is_own);
        if let Some(at) = first
            && columns.iter().all(|column| !is_own(column) || holds(column, field))
        {
            columns[at].data_type.widen(&field.data_type, last_id);
            continue;
        }
        columns.retain(|column| !is_own(column));
        let name = column_name(columns, field);
        let doc = (name != field.name).then(|| format!("{SOURCE_PREFIX}{}", field.name));
        *last_id += 1;
        let (id, data_type) = (*last_id, field.data_type.with_new_ids(last_id));
        let at = first.unwrap_or(columns.len());
        columns.insert(at, Field { id, name, required: false, data_type, doc });
    }
}

/// Returns a name that all readers accept. They ignore case, and resolve a name with dots as the path of a nested field.
fn column_name(columns: &[Field], field: &Field) -> String {
    let mut name = match &*field.name {
        "_partition" => "_log_partition".to_owned(),
        name => name.replace('.', "_"),
    };
    let taken = columns.iter().map(|it| it.name.to_lowercase());
    let taken: Vec<_> = taken.chain(RESERVED.split(' ').map(str::to_owned)).collect();
    while name.is_empty() || taken.contains(&name.to_lowercase()) {
        name.push('_');
    }
    name
}
