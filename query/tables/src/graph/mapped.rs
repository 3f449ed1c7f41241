//! Builds the image on which Cypher reads a mapped graph.

use pyralog_values::{Environment, Type as SqlType};
use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::HashMap;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use pyralog_engine::session::Sink;
use pyralog_graph::{
    Budget, Edge, IdMap, ImageBuilder, Name, Node, Overlay, Properties, Store, Type, Value,
};

use super::schema::identifier;
use super::values::{differs_from_json, from_sql, properties};
use super::{ElementTable, Graph, failure};
use crate::catalog::Catalog;
use crate::column_type::ColumnType;
use crate::error::{Result, fail, unsupported};

/// The memory of a node in the table of keys, apart from its key.
const KEY_ENTRY_BYTES: usize = 64;

/// The start of the names of the key columns in one of [`Graph::queries`].
const KEY_PREFIX: &str = "$key ";

/// The start of the name of a column that has a property as JSON.
const JSON_PREFIX: &str = "$json ";

/// The result of one of [`Graph::queries`].
pub(crate) struct ElementRows {
    /// The first batch is empty, so that the types are known without any rows.
    batches: Vec<RecordBatch>,
    memory: MemoryReservation,
}

/// One state of a mapped graph. Clones share it.
#[derive(Clone)]
pub(crate) struct MappedGraph {
    pub(super) definition: Arc<Graph>,
    overlay: Overlay,
    keys: Arc<[NodeKeys]>,
    pub(crate) property_types: Arc<BTreeMap<Name, Type>>,
}

/// The key of a node. A single integer needs no text.
enum Key {
    Integer(i64),
    Text(String),
}

/// The ids of the nodes of a vertex table by their keys, and the types of the key's columns.
#[derive(Default)]
struct NodeKeys {
    by_integer: IdMap,
    by_text: HashMap<String, i64>,
    bytes: usize,
    types: Vec<Type>,
    time_types: Vec<ColumnType>,
}

/// One batch of an element table, as values.
struct Columns {
    keys: Vec<(Vec<Value>, Type)>,
    /// The SQL types of the temporal keys. In Cypher, values of different ones are never equal.
    time_types: Vec<ColumnType>,
    properties: Vec<(Name, Vec<Option<Value>>)>,
}

impl ElementRows {
    pub(crate) fn new(pool: &Arc<dyn MemoryPool>) -> Self {
        Self { batches: Vec::new(), memory: MemoryConsumer::new("property graph").register(pool) }
    }

    /// Returns the columns that the query also needs, so that the objects of a log are as they were written.
    pub(crate) fn json_columns(&self) -> Vec<String> {
        let fields = self.batches.iter().take(1).flat_map(|it| it.schema_ref().fields());
        let mixed = fields.filter(|it| {
            differs_from_json(&SqlType::of_field(it)) && !it.name().starts_with(KEY_PREFIX)
        });
        let column = |name: &str| {
            let path =
                if name.starts_with('$') { format!("$.\"{name}\"") } else { name.to_owned() };
            let (path, alias) =
                (path.replace('\'', "''"), identifier(&format!("{JSON_PREFIX}{name}")));
            format!("CAST(json_extract(value, '{path}') AS json) AS {alias}")
        };
        mixed.map(|it| column(it.name())).collect()
    }
}

impl Sink for ElementRows {
    fn begin(&mut self, schema: &SchemaRef) -> Result<()> {
        self.write(&RecordBatch::new_empty(Arc::clone(schema)))
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.memory.try_grow(rows.get_array_memory_size())?;
        self.batches.push(rows.clone());
        Ok(())
    }
}

impl ElementTable {
    /// Returns the SQL name of the table, which no `WITH` query can hide. `moment` is the expression after `AS OF`.
    pub(super) fn source(&self, catalog: &Catalog, moment: Option<&str>) -> String {
        let name =
            moment.map_or_else(|| self.table.clone(), |it| format!("{} AS OF {it}", self.table));
        let schema = if catalog.tables.contains_key(&self.table) { "public." } else { "" };
        format!("{schema}{}", identifier(&name))
    }
}

impl Graph {
    /// Returns a query for each vertex table and then for each edge table. Its columns are the keys and then the properties.
    pub(crate) fn queries(&self, catalog: &Catalog, moment: Option<&str>) -> Vec<String> {
        let vertices = self.vertices.iter().map(|it| (&it.element, it.key.clone()));
        let edges = self
            .edges
            .iter()
            .map(|it| (&it.element, [&it.ends[0].columns[..], &it.ends[1].columns].concat()));
        let queries = vertices.chain(edges).map(|(element, keys)| {
            let keys = keys
                .iter()
                .enumerate()
                .map(|(index, it)| format!("{} AS \"{KEY_PREFIX}{index}\"", identifier(it)));
            let properties = match &element.properties {
                Some(columns) => columns.iter().map(|it| identifier(it)).collect(),
                None => vec!["*".to_owned()],
            };
            let columns: Vec<_> = keys.chain(properties).collect();
            format!("SELECT {} FROM {}", columns.join(", "), element.source(catalog, moment))
        });
        queries.collect()
    }

    /// Builds the graph from the results of [`Self::queries`].
    pub(crate) fn load(
        self: &Arc<Self>,
        tables: Vec<ElementRows>,
        budget: &Budget,
    ) -> Result<MappedGraph> {
        let (mut builder, mut types) =
            (ImageBuilder::new(budget).map_err(failure)?, BTreeMap::new());
        let (mut tables, mut vertices, mut count) = (tables.into_iter(), Vec::new(), 0);
        // The rows of the vertex tables are kept, because their reservations also cover the keys.
        let vertex_rows: Vec<_> = tables.by_ref().take(self.vertices.len()).collect();
        for (vertex, rows) in self.vertices.iter().zip(&vertex_rows) {
            let mut keys = NodeKeys::default();
            let labels: Vec<Name> =
                vertex.element.labels.iter().map(|it| it.as_str().into()).collect();
            for batch in &rows.batches {
                let columns = Columns::read(batch, vertex.key.len(), &mut types)?;
                keys.types = columns.keys.iter().map(|it| it.1).collect();
                keys.time_types.clone_from(&columns.time_types);
                for row in 0..batch.num_rows() {
                    count += 1;
                    let (key, table) = (key(&columns.keys, row), &vertex.element.table);
                    let key =
                        key.ok_or_else(|| fail("23502", format!("a key of `{table}` is null")))?;
                    let id = match (&self.vertices[..], &columns.keys[..]) {
                        ([_], [(values, Type::INTEGER)])
                            if let Value::Integer(id) = values[row] =>
                        {
                            id
                        }
                        _ => count,
                    };
                    let bytes =
                        KEY_ENTRY_BYTES + if let Key::Text(it) = &key { it.len() } else { 0 };
                    rows.memory.try_grow(bytes)?;
                    keys.bytes += bytes;
                    if !keys.add(key, id) {
                        let key = key_text(columns.keys.iter().map(|it| &it.0[row]));
                        return Err(fail(
                            "23505",
                            format!("the key {key} of `{table}` is not unique"),
                        ));
                    }
                    let node = Node { labels: labels.clone(), properties: columns.properties(row) };
                    builder.add_node(id, &node).map_err(failure)?;
                }
            }
            vertices.push(keys);
        }
        self.add_edges(tables, &vertices, &mut builder, &mut types)?;
        Ok(MappedGraph {
            definition: Arc::clone(self),
            overlay: builder.finish().map_err(failure)?.into(),
            keys: vertices.into(),
            property_types: Arc::new(types),
        })
    }

    fn add_edges(
        &self,
        tables: impl Iterator<Item = ElementRows>,
        vertices: &[NodeKeys],
        builder: &mut ImageBuilder<'_>,
        types: &mut BTreeMap<Name, Type>,
    ) -> Result<()> {
        let mut count = 0;
        for (edge, rows) in self.edges.iter().zip(tables) {
            let [sources, targets] = edge.ends.each_ref().map(|it| &vertices[it.vertex]);
            let kind = edge.element.labels[0].as_str().into();
            let mut next = Edge { kind, source: 0, target: 0, properties: Properties::new() };
            for batch in &rows.batches {
                let columns =
                    Columns::read(batch, sources.types.len() + targets.types.len(), types)?;
                let (source_keys, target_keys) = columns.keys.split_at(sources.types.len());
                if !columns.can_refer_to([sources, targets]) {
                    let text = format!(
                        "the keys in `{}` do not have the types of their vertex tables",
                        edge.element.table
                    );
                    return Err(fail("42804", text));
                }
                for row in 0..batch.num_rows() {
                    // As in a join, a row whose node is missing is skipped.
                    if let Some((source, target)) =
                        sources.find(source_keys, row).zip(targets.find(target_keys, row))
                    {
                        count += 1;
                        (next.source, next.target) = (source, target);
                        next.properties = columns.properties(row);
                        builder.add_edge(count, &next).map_err(failure)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl MappedGraph {
    /// Returns the size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.overlay.image.bytes() + self.keys.iter().map(|it| it.bytes).sum::<usize>()
    }
}

impl Store for MappedGraph {
    /// The keys of the vertex tables serve as indexes.
    fn seek(
        &self,
        label: &str,
        key: &str,
        values: &[Value],
    ) -> pyralog_graph::Result<Option<Vec<i64>>> {
        let (mut found, tables) = (Vec::new(), self.definition.vertices.iter().zip(&*self.keys));
        for (vertex, keys) in tables.filter(|it| it.0.element.labels.iter().any(|it| it == label)) {
            if vertex.key != [key] {
                return Ok(None);
            }
            found.extend(values.iter().filter_map(|it| keys.get(&Key::of(it))));
        }
        Ok(Some(found))
    }

    fn overlay(&self) -> Option<&Overlay> {
        Some(&self.overlay)
    }
}

impl Key {
    fn of(value: &Value) -> Self {
        if let Value::Integer(number) = value {
            return Self::Integer(*number);
        }
        // The text of a float can be that of an equal integer.
        let text = value.index_key();
        text.parse().map_or(Self::Text(text), Self::Integer)
    }
}

impl NodeKeys {
    fn find(&self, keys: &[(Vec<Value>, Type)], row: usize) -> Option<i64> {
        self.get(&key(keys, row)?)
    }

    #[inline]
    fn get(&self, key: &Key) -> Option<i64> {
        match key {
            Key::Integer(number) => self.by_integer.get(*number),
            Key::Text(text) => self.by_text.get(text).copied(),
        }
    }

    /// Returns whether the key is new.
    fn add(&mut self, key: Key, id: i64) -> bool {
        match key {
            _ if self.get(&key).is_some() => return false,
            Key::Integer(number) => self.by_integer.insert(number, id),
            Key::Text(text) => _ = self.by_text.insert(text, id),
        }
        true
    }
}

impl Columns {
    /// Converts a batch, and adds the types of its properties to `types`.
    fn read(
        batch: &RecordBatch,
        key_count: usize,
        types: &mut BTreeMap<Name, Type>,
    ) -> Result<Self> {
        let mut columns = Self { keys: Vec::new(), time_types: Vec::new(), properties: Vec::new() };
        let environment = &Environment::of_schema(batch.schema_ref());
        for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            let sql_type = &SqlType::of_field(field);
            if columns.keys.len() < key_count {
                let (values, value_type) = from_sql(sql_type, array, environment)?;
                if value_type == Type::TEMPORAL {
                    columns.time_types.push(ColumnType::of(sql_type)?);
                }
                // In Cypher, a day differs from 24 hours.
                if columns.time_types.contains(&ColumnType::Interval) {
                    return Err(unsupported("Cypher on a graph whose key is an interval"));
                }
                columns.keys.push((values, value_type));
            } else if !field.name().starts_with(JSON_PREFIX) {
                let (values, value_type) = match batch
                    .column_by_name(&format!("{JSON_PREFIX}{}", field.name()))
                {
                    Some(json) if json.null_count() > array.null_count() => {
                        return Err(unsupported(format!("Cypher on the field `{}`", field.name())));
                    }
                    Some(json) => properties(&SqlType::Json, json, environment)?,
                    None => properties(sql_type, array, environment)?,
                };
                let known = types.entry(field.name().as_str().into()).or_default();
                *known = *known | value_type;
                columns.properties.push((field.name().as_str().into(), values));
            }
        }
        Ok(columns)
    }

    /// Returns whether the keys of an edge table have the types of its two vertex tables.
    fn can_refer_to(&self, ends: [&NodeKeys; 2]) -> bool {
        let mut pairs = ends.iter().flat_map(|it| &it.types).zip(&self.keys);
        pairs.all(|(own, (_, other))| own == other || *own | *other == Type::NUMBER)
            && ends.iter().flat_map(|it| &it.time_types).eq(&self.time_types)
    }

    fn properties(&self, row: usize) -> Properties {
        let columns = self.properties.iter();
        columns.filter_map(|(name, it)| it[row].clone().map(|it| (Name::clone(name), it))).collect()
    }
}

/// Returns the key of a row, unless it has a null.
fn key(columns: &[(Vec<Value>, Type)], row: usize) -> Option<Key> {
    let values = columns.iter().map(|it| &it.0[row]);
    match columns {
        _ if values.clone().any(|it| matches!(it, Value::Null)) => None,
        [(only, _)] => Some(Key::of(&only[row])),
        _ => Some(Key::Text(key_text(values))),
    }
}

fn key_text<'a>(values: impl Iterator<Item = &'a Value>) -> String {
    values.map(Value::index_key).collect::<Vec<_>>().join(", ")
}
