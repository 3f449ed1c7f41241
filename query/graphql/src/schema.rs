//! Derives the types, fields and relations of a schema from a catalog.

mod definitions;

use std::collections::BTreeMap;

use apollo_compiler::validation::Valid;

use crate::catalog::{Catalog, Column, ForeignKey, Table};
use crate::names::{Names, nouns, pascal_case};
use crate::response::{Error, Result};

/// The field that has the relevance or the distance of a row that a search has found.
pub(crate) const SCORE: &str = "_score";
/// The field that has an excerpt of the text in which a search has found a row.
pub(crate) const SNIPPET: &str = "_snippet";
/// The defaults of its arguments.
pub(crate) const SNIPPET_WORDS: usize = 24;
pub(crate) const SNIPPET_MARK: &str = "**";

/// The names that no column can have, because of filters and of the rules for enum values.
const RESERVED_FIELDS: [&str; 8] = ["and", "or", "not", "true", "false", "null", SCORE, SNIPPET];

/// The GraphQL schema of a catalog.
pub struct Schema {
    pub(crate) definitions: Valid<apollo_compiler::Schema>,
    /// The tables in the order of the catalog, followed by the type of log records.
    pub(crate) entities: Vec<Entity>,
    /// The fields of `Query`, `Mutation` and `Subscription`.
    roots: BTreeMap<String, Root>,
}

/// A table, or all logs, as an object type.
pub(crate) struct Entity {
    pub(crate) table: Table,
    /// The name of the type, with which the names of its related types start.
    name: String,
    /// The field name of each column.
    fields: Vec<String>,
    /// The fields that lead to other rows.
    links: BTreeMap<String, (Form, Relation)>,
}

/// The form in which a field returns rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    One,
    List,
    Connection,
    Aggregate,
}

/// A join from the rows of an entity to those of `target`.
#[derive(Clone)]
pub(crate) struct Relation {
    pub(crate) target: usize,
    /// The positions of the entity's own columns.
    pub(crate) from: Vec<usize>,
    /// The positions of the target's columns.
    pub(crate) to: Vec<usize>,
    pub(crate) junction: Option<Junction>,
}

/// A table whose rows connect the rows of two others.
#[derive(Clone)]
pub(crate) struct Junction {
    pub(crate) table: String,
    /// The columns that equal [`Relation::from`].
    pub(crate) near: Vec<String>,
    /// The columns that equal [`Relation::to`].
    pub(crate) far: Vec<String>,
}

/// A field of an operation type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) entity: usize,
    /// The table or log.
    pub(crate) source: String,
    pub(crate) action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Read(Form),
    Create,
    Update,
    Delete,
    /// Follows the change feed in this log.
    Changes(String),
    Records,
}

impl Schema {
    /// Derives the schema of a catalog.
    ///
    /// # Errors
    /// Fails only if the derivation has a defect.
    pub fn new(catalog: &Catalog) -> Result<Self> {
        let mut types = Names::reserving(definitions::shared_names());
        // Logs come first, so that the name of their type never changes.
        let logs = Entity::new(Table::of_logs(), "LogRecord", &mut types);
        let mut fields = Names::default();
        let sources = catalog.tables.iter().map(|it| &it.name).chain(&catalog.logs);
        let lists = fields.allocate_all(sources.map(String::as_str));
        let nouns = nouns(&lists[..catalog.tables.len()]);
        let tables = catalog.tables.iter().zip(&nouns);
        let tables = tables.map(|(table, noun)| Entity::new(table.clone(), noun, &mut types));
        let mut entities: Vec<_> = tables.chain([logs]).collect();
        add_relations(catalog, &mut entities);
        let roots = roots(catalog, (lists, &nouns), fields);
        let text = definitions::text(&entities, &roots);
        let definitions =
            apollo_compiler::Schema::parse_and_validate(text, "schema").map_err(|it| {
                Error::new("Internal", format!("the schema is invalid: {}", it.errors))
            })?;
        Ok(Self { definitions, entities, roots })
    }

    pub(crate) fn root(&self, name: &str) -> Result<&Root> {
        self.roots.get(name).ok_or_else(|| unknown(name))
    }
}

impl Entity {
    fn new(table: Table, noun: &str, types: &mut Names) -> Self {
        let name = types.allocate_family(noun, &definitions::TYPE_SUFFIXES);
        let columns = table.columns.iter().map(|it| it.name.as_str());
        let fields = Names::reserving(RESERVED_FIELDS).allocate_all(columns);
        Self { table, name, fields, links: BTreeMap::new() }
    }

    /// Returns the position of the column that has this field name.
    pub(crate) fn position(&self, field: &str) -> Result<usize> {
        self.fields.iter().position(|it| it == field).ok_or_else(|| unknown(field))
    }

    pub(crate) fn column(&self, field: &str) -> Result<&Column> {
        Ok(&self.table.columns[self.position(field)?])
    }

    pub(crate) fn link(&self, field: &str) -> Option<&(Form, Relation)> {
        self.links.get(field)
    }

    /// Returns each column with its field name.
    fn columns(&self) -> impl Iterator<Item = (&String, &Column)> {
        self.fields.iter().zip(&self.table.columns)
    }

    /// Returns the field names of the primary key.
    pub(crate) fn key_fields(&self) -> impl Iterator<Item = &String> {
        self.table.key.iter().map(|it| &self.fields[*it])
    }
}

fn unknown(field: &str) -> Error {
    Error::input(format!("there is no field `{field}`"))
}

/// Returns the forms other than a list in which the rows of a table can be read, with the suffixes of their fields.
fn other_forms(table: &Table) -> impl Iterator<Item = (&'static str, Form)> {
    let connection = (!table.key.is_empty()).then_some(("Connection", Form::Connection));
    connection.into_iter().chain([("Aggregate", Form::Aggregate)])
}

/// Returns the fields of the operation types. `names` has allocated the `lists`, which are the fields of the tables and logs.
fn roots(
    catalog: &Catalog,
    (lists, nouns): (Vec<String>, &[String]),
    mut names: Names,
) -> BTreeMap<String, Root> {
    let (tables, records) = (&catalog.tables, Table::of_logs());
    let logs = catalog.logs.iter().map(|log| (tables.len(), &records, log));
    let sources = tables.iter().enumerate().map(|(entity, it)| (entity, it, &it.name)).chain(logs);
    let mut roots = BTreeMap::new();
    for ((entity, table, source), list) in sources.zip(lists) {
        let root = |action| Root { entity, source: source.clone(), action };
        let mut fields: Vec<_> = other_forms(table)
            .map(|(suffix, form)| (format!("{list}{suffix}"), Action::Read(form)))
            .collect();
        let (noun, may) = (nouns.get(entity).map_or("", String::as_str), table.privileges);
        let optional = [
            (!table.key.is_empty(), format!("{list}ByKey"), Action::Read(Form::One)),
            (may.insert && definitions::has_input(table), format!("create{noun}"), Action::Create),
            (may.update && definitions::has_input(table), format!("update{noun}"), Action::Update),
            (may.delete, format!("delete{noun}"), Action::Delete),
            (entity == tables.len(), format!("{list}Records"), Action::Records),
        ];
        fields.extend(optional.into_iter().filter(|it| it.0).map(|it| (it.1, it.2)));
        fields
            .extend(table.feed.clone().map(|log| (format!("{list}Changes"), Action::Changes(log))));
        roots
            .extend(fields.into_iter().map(|(name, action)| (names.allocate(&name), root(action))));
        roots.insert(list, root(Action::Read(Form::List)));
    }
    roots
}

/// A relation field before it has its final name.
struct Link {
    entity: usize,
    name: String,
    form: Form,
    relation: Relation,
}

/// Adds the relations: first those of foreign keys, then those through junction tables, then those of graphs.
fn add_relations(catalog: &Catalog, entities: &mut [Entity]) {
    let mut links = Vec::new();
    for (entity, table) in catalog.tables.iter().enumerate() {
        links.extend(
            table.foreign_keys.iter().filter_map(|it| direct(catalog, entity, it)).flatten(),
        );
    }
    for table in &catalog.tables {
        let is_in_key = |key: &ForeignKey| {
            key.columns
                .iter()
                .all(|it| table.position(it).is_some_and(|it| table.key.contains(&it)))
        };
        if let [a, b] = &table.foreign_keys[..]
            && a.parent != b.parent
            && (is_in_key(a) || is_in_key(b))
        {
            links.extend(through(catalog, &table.name, [a, b], b.parent.clone()));
            links.extend(through(catalog, &table.name, [b, a], a.parent.clone()));
        }
    }
    for edge in &catalog.edges {
        let (label, [source, destination]) = (edge.label.to_lowercase(), &edge.ends);
        links.extend(through(catalog, &edge.table, [source, destination], format!("{label}Out")));
        links.extend(through(catalog, &edge.table, [destination, source], format!("{label}In")));
    }
    let taken =
        |it: &Entity| Names::reserving(it.fields.iter().map(String::as_str).chain(RESERVED_FIELDS));
    let mut names: Vec<_> = entities.iter().map(taken).collect();
    for Link { entity, name, form, relation } in links {
        let (names, links) = (&mut names[entity], &mut entities[entity].links);
        let name = names.allocate(&name);
        if form == Form::List {
            for (suffix, form) in other_forms(&catalog.tables[relation.target]) {
                links.insert(names.allocate(&format!("{name}{suffix}")), (form, relation.clone()));
            }
        }
        links.insert(name, (form, relation));
    }
}

/// Returns the positions of a table and of some of its columns, if the catalog has them.
fn locate(catalog: &Catalog, table: &str, columns: &[String]) -> Option<(usize, Vec<usize>)> {
    let entity = catalog.tables.iter().position(|it| it.name == table)?;
    let columns = columns.iter().map(|it| catalog.tables[entity].position(it));
    Some((entity, columns.collect::<Option<_>>()?))
}

/// Returns the relations in both directions of a foreign key of the table `child`.
fn direct(catalog: &Catalog, child: usize, key: &ForeignKey) -> Option<[Link; 2]> {
    let table = &catalog.tables[child];
    let (_, own) = locate(catalog, &table.name, &key.columns)?;
    let (parent, referenced) = locate(catalog, &key.parent, &key.parent_columns)?;
    let columns = key.columns.join("_");
    let one = columns.strip_suffix("_id").map_or_else(|| format!("{columns}Ref"), str::to_owned);
    let is_only = table.foreign_keys.iter().filter(|it| it.parent == key.parent).count() == 1;
    let many = if is_only && parent != child {
        table.name.clone()
    } else {
        format!("{}By{}", table.name, pascal_case(&columns))
    };
    let up = Relation { target: parent, from: own.clone(), to: referenced.clone(), junction: None };
    let down = Relation { target: child, from: referenced, to: own, junction: None };
    Some([
        Link { entity: child, name: one, form: Form::One, relation: up },
        Link { entity: parent, name: many, form: Form::List, relation: down },
    ])
}

/// Returns the relation from the parent of one key of a junction table to the parent of the other.
fn through(
    catalog: &Catalog,
    table: &str,
    [near, far]: [&ForeignKey; 2],
    name: String,
) -> Option<Link> {
    locate(catalog, table, &[&near.columns[..], &far.columns].concat())?;
    let (entity, from) = locate(catalog, &near.parent, &near.parent_columns)?;
    let (target, to) = locate(catalog, &far.parent, &far.parent_columns)?;
    let junction =
        Junction { table: table.to_owned(), near: near.columns.clone(), far: far.columns.clone() };
    Some(Link {
        entity,
        name,
        form: Form::List,
        relation: Relation { target, from, to, junction: Some(junction) },
    })
}
