//! The objects that the catalog lists for one statement, with their OIDs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pyralog_client::Rights;
use pyralog_sql::functions::quote_identifier as quote;
use pyralog_tables::DEFAULT_DATABASE;
use pyralog_tables::catalog::{
    Catalog, Fill, ForeignKey, Identity, Index, ReferentialAction, SearchIndex, Table,
};
use pyralog_values::{Declared, Type};

use super::{Columns, relations};

/// The OIDs of the objects of a database have this bit, which separates them from those of the system.
const OID_BIT: u32 = 1 << 30;

pub(super) const PG_CATALOG: Namespace = Namespace { oid: 11, name: "pg_catalog" };
pub(super) const PUBLIC: Namespace = Namespace { oid: 2200, name: "public" };
pub(super) const NAMESPACES: [Namespace; 3] =
    [PG_CATALOG, PUBLIC, Namespace { oid: 13_000, name: "information_schema" }];

/// The OID of the only role, which stands for the user.
pub(super) const ROLE: u32 = 10;

/// A schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Namespace {
    pub(super) oid: u32,
    pub(super) name: &'static str,
}

/// The objects that a user may see in one state of a database.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) user: String,
    pub(super) rights: Rights,
    pub(super) settings: Vec<(&'static str, Option<String>)>,
    pub(super) database: String,
    /// The names of databases by OID.
    pub(super) databases: BTreeMap<u32, String>,
    pub(super) classes: Vec<Class>,
    pub(super) constraints: BTreeMap<u32, Constraint>,
    /// The OIDs of the operator classes that vector indexes use.
    pub(super) operator_classes: BTreeMap<String, u32>,
    /// The positions in `classes`, by OID and by schema and name.
    positions: BTreeMap<u32, usize>,
    named: BTreeMap<(u32, String), usize>,
    oids: BTreeMap<String, u32>,
    used_oids: BTreeSet<u32>,
}

/// An object of `pg_class`.
pub(super) struct Class {
    pub(super) oid: u32,
    pub(super) namespace: Namespace,
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) columns: Vec<Attribute>,
}

pub(super) enum Kind {
    System,
    Log {
        is_foreign: bool,
    },
    Table(Arc<Table>),
    /// A view, with its query.
    View(String),
    Index(IndexClass),
    Sequence(Sequence),
}

pub(super) struct Attribute {
    pub(super) name: String,
    pub(super) declared: Declared,
    pub(super) is_required: bool,
    /// The OID and the SQL of the default or the generated value.
    pub(super) expression: Option<(u32, String)>,
    pub(super) is_generated: bool,
    pub(super) sequence: Option<Sequence>,
}

/// The sequence of a column.
#[derive(Clone)]
pub(super) struct Sequence {
    pub(super) name: String,
    pub(super) identity: Identity,
    pub(super) sql_type: Type,
    /// The OID of the table and the number of the column.
    pub(super) owner: (u32, usize),
}

/// An index of any kind.
#[derive(Default)]
pub(super) struct IndexClass {
    /// The OID and the name of the table.
    pub(super) table: (u32, String),
    pub(super) method: &'static str,
    /// The number of each column, or 0 for an expression, and its SQL.
    pub(super) elements: Vec<(usize, String)>,
    pub(super) descending: Vec<usize>,
    pub(super) operator_class: u32,
    pub(super) options: String,
    pub(super) predicate: Option<String>,
    pub(super) is_unique: bool,
    pub(super) is_primary: bool,
    /// The statement that creates it.
    pub(super) definition: String,
}

#[derive(Default)]
pub(super) struct Constraint {
    pub(super) name: String,
    /// The words that start its definition.
    pub(super) kind: &'static str,
    pub(super) details: String,
    pub(super) key: Key,
    /// The OID and the name of the index that enforces it, or that it refers to.
    pub(super) index: Option<(u32, String)>,
    /// A foreign key, and the columns that it refers to.
    pub(super) foreign: Option<(ForeignKey, Key)>,
}

/// Some columns of a table.
#[derive(Default)]
pub(super) struct Key {
    pub(super) oid: u32,
    pub(super) table: String,
    pub(super) numbers: Vec<usize>,
    pub(super) names: Vec<String>,
}

impl Snapshot {
    /// Adds all objects. Of two with one name, the first is found.
    pub(super) fn describe(
        &mut self,
        databases: BTreeSet<String>,
        catalog: &Catalog,
        logs: BTreeMap<String, Columns>,
    ) {
        self.databases =
            databases.into_iter().map(|name| (self.oid(&["database", &name]), name)).collect();
        for table in catalog.tables.values() {
            let (oid, columns) = (
                self.oid(&["table", &table.name]),
                table.visible().map(|it| self.column(table, it.0)).collect(),
            );
            self.add(oid, &table.name, Kind::Table(Arc::clone(table)), columns);
        }
        for (name, view) in &catalog.views {
            let oid = self.oid(&["table", name]);
            self.add(oid, name, Kind::View(view.sql.clone()), attributes(&view.columns));
        }
        // Migration tools leave foreign tables alone. The clients of the default database expect logs among the ordinary tables,
        // unless it is managed by Alembic, which would propose to drop them.
        let is_foreign =
            self.database != DEFAULT_DATABASE || catalog.tables.contains_key("alembic_version");
        for (name, columns) in logs {
            let oid = self.oid(&["table", &name]);
            self.add(oid, &name, Kind::Log { is_foreign }, attributes(&columns));
        }
        let sequences =
            self.classes.iter().flat_map(|it| &it.columns).filter_map(|it| it.sequence.clone());
        for sequence in sequences.collect::<Vec<_>>() {
            let oid = self.oid(&["sequence", &sequence.owner.0.to_string(), &sequence.name]);
            self.add(oid, &sequence.name.clone(), Kind::Sequence(sequence), Vec::new());
        }
        for table in catalog.tables.values() {
            self.add_indexes_and_constraints(table, catalog);
        }
        for it in relations::all() {
            let (name, columns) = (it.name.to_owned(), it.attributes());
            self.insert(Class {
                oid: it.oid,
                namespace: it.namespace,
                name,
                kind: Kind::System,
                columns,
            });
        }
    }

    pub(super) fn class(&self, oid: i64) -> Option<&Class> {
        Some(&self.classes[*self.positions.get(&oid.try_into().ok()?)?])
    }

    pub(super) fn class_named(&self, namespace: Namespace, name: &str) -> Option<&Class> {
        Some(&self.classes[*self.named.get(&(namespace.oid, name.to_owned()))?])
    }

    /// Returns a hash of a kind and a name, so that all connections and servers agree on an OID without storing it.
    fn oid(&mut self, path: &[&str]) -> u32 {
        *self.oids.entry(path.join("\0")).or_insert_with_key(|key| {
            let [a, b, c, d, ..] = *blake3::hash(key.as_bytes()).as_bytes();
            let mut hash = u32::from_le_bytes([a, b, c, d]);
            while !self.used_oids.insert(hash & (OID_BIT - 1)) {
                hash = hash.wrapping_add(1);
            }
            hash & (OID_BIT - 1) | OID_BIT
        })
    }

    fn add(&mut self, oid: u32, name: &str, kind: Kind, columns: Vec<Attribute>) {
        self.insert(Class { oid, namespace: PUBLIC, name: name.to_owned(), kind, columns });
    }

    fn insert(&mut self, class: Class) {
        self.positions.insert(class.oid, self.classes.len());
        self.named.entry((class.namespace.oid, class.name.clone())).or_insert(self.classes.len());
        self.classes.push(class);
    }

    fn column(&mut self, table: &Table, slot: usize) -> Attribute {
        let (column, name) = (&table.columns[slot], table.label(slot));
        let mut attribute = Attribute::new(name, column.column_type.declared());
        let expression = match &column.fill {
            Fill::Default(sql) | Fill::Generated(sql) => Some(sql.clone()),
            Fill::Identity(identity) => {
                let owner = (self.oid(&["table", &table.name]), number(table, slot));
                let sql_type = attribute.declared.sql_type.clone();
                let sequence = attribute.sequence.insert(Sequence {
                    name: table.sequence_name(slot),
                    identity: *identity,
                    sql_type,
                    owner,
                });
                sequence.is_serial().then(|| {
                    format!("nextval('{}'::regclass)", quote(&sequence.name).replace('\'', "''"))
                })
            }
            Fill::Null | Fill::Version | Fill::Dropped => None,
        };
        Attribute {
            is_required: column.is_required,
            expression: expression.map(|sql| (self.oid(&["default", &table.name, name]), sql)),
            is_generated: matches!(column.fill, Fill::Generated(_)),
            ..attribute
        }
    }

    fn add_indexes_and_constraints(&mut self, table: &Table, catalog: &Catalog) {
        for (position, index) in table.indexes.iter().enumerate() {
            self.add_index(table, index, position == 0);
        }
        for SearchIndex { name, slot, method } in &table.search_indexes {
            let is_half = table.columns[*slot].column_type.sql_type().internal_name() == "halfvec";
            let type_name = if is_half { "halfvec" } else { "vector" };
            let mut index = IndexClass {
                method: method.name(),
                options: method.options(""),
                ..IndexClass::default()
            };
            if let Some(class) = method.operator_class(type_name) {
                index.operator_class = self.oid(&["operator class", &class]);
                self.operator_classes.insert(class, index.operator_class);
            }
            self.add_index_class(
                (table, name),
                &[*slot],
                &method.clauses(&element(table, *slot), type_name),
                index,
            );
        }
        for (name, check) in &table.checks {
            let key = self.key(table, &table.checked_slots(check));
            self.add_constraint(
                name,
                Constraint {
                    kind: "CHECK",
                    details: format!("({check})"),
                    key,
                    ..Constraint::default()
                },
            );
        }
        for key in &table.foreign_keys {
            // The columns of a table that the user may not see stay hidden.
            if let Some(parent) = catalog.tables.get(&key.parent) {
                self.add_foreign_key(table, key, parent);
            }
        }
    }

    fn add_index(&mut self, table: &Table, index: &Index, is_primary: bool) {
        let Some(name) = &index.name else { return };
        let (declared, predicate) = index.declaration(table);
        let slots: Vec<_> = declared.iter().map(|slot| table.indexed_column(*slot)).collect();
        let elements = slots.iter().enumerate().map(|(at, slot)| {
            element(table, *slot) + if index.descending.contains(&at) { " DESC" } else { "" }
        });
        let predicate = predicate.map(|it| format!("({it})"));
        let filter = predicate.as_ref().map_or_default(|it| format!(" WHERE {it}"));
        let clauses = format!("USING btree ({}){filter}", elements.collect::<Vec<_>>().join(", "));
        let (is_unique, descending) = (index.is_unique, index.descending.clone());
        let class = IndexClass {
            method: "btree",
            descending,
            predicate,
            is_unique,
            is_primary,
            ..IndexClass::default()
        };
        let oid = self.add_index_class((table, name), &slots, &clauses, class);
        if index.is_constraint || is_primary {
            let (kind, key) =
                (if is_primary { "PRIMARY KEY" } else { "UNIQUE" }, self.key(table, &slots));
            let (details, index) = (column_list(table, &slots), Some((oid, name.clone())));
            self.add_constraint(
                name,
                Constraint { kind, details, key, index, ..Constraint::default() },
            );
        }
    }

    /// Completes and adds an index, and returns its OID.
    fn add_index_class(
        &mut self,
        (table, name): (&Table, &str),
        slots: &[usize],
        clauses: &str,
        mut index: IndexClass,
    ) -> u32 {
        let unique = if index.is_unique { "UNIQUE " } else { "" };
        index.definition = format!(
            "CREATE {unique}INDEX {} ON public.{} {clauses}",
            quote(name),
            quote(&table.name)
        );
        index.table = (self.oid(&["table", &table.name]), table.name.clone());
        index.elements =
            slots.iter().map(|slot| (number(table, *slot), element(table, *slot))).collect();
        let columns = slots.iter().map(|slot| &table.columns[*slot]);
        let columns = columns.map(|it| {
            Attribute::new(it.name.as_deref().unwrap_or("expr"), it.column_type.declared())
        });
        let oid = self.oid(&["index", &table.name, name]);
        self.add(oid, name, Kind::Index(index), columns.collect());
        oid
    }

    fn add_foreign_key(&mut self, table: &Table, key: &ForeignKey, parent: &Table) {
        let (from, to) = (column_list(table, &key.slots), column_list(parent, &key.parent_slots));
        let mut details = format!("{from} REFERENCES {}{to}", quote(&parent.name));
        for (event, own) in [(" ON UPDATE ", key.on_update), (" ON DELETE ", key.on_delete)] {
            if own != ReferentialAction::NoAction {
                details.extend([event, action(own).1]);
            }
        }
        if key.is_deferred {
            details += " DEFERRABLE INITIALLY DEFERRED";
        }
        let unique = parent.indexes.iter().find(|it| it.is_unique && it.slots == key.parent_slots);
        let constraint = Constraint {
            kind: "FOREIGN KEY",
            details,
            key: self.key(table, &key.slots),
            index: unique
                .and_then(|it| it.name.clone())
                .map(|name| (self.oid(&["index", &parent.name, &name]), name)),
            foreign: Some((key.clone(), self.key(parent, &key.parent_slots))),
            ..Constraint::default()
        };
        self.add_constraint(&key.name, constraint);
    }

    fn add_constraint(&mut self, name: &str, constraint: Constraint) {
        let oid = self.oid(&["constraint", &constraint.key.table, name]);
        self.constraints.insert(oid, Constraint { name: name.to_owned(), ..constraint });
    }

    fn key(&mut self, table: &Table, slots: &[usize]) -> Key {
        let (numbers, names) =
            slots.iter().map(|slot| (number(table, *slot), table.label(*slot).to_owned())).unzip();
        Key { oid: self.oid(&["table", &table.name]), table: table.name.clone(), numbers, names }
    }
}

impl Class {
    /// Returns the value of `pg_class.relkind`.
    pub(super) fn letter(&self) -> &'static str {
        match self.kind {
            Kind::Log { is_foreign: true } => "f",
            Kind::System | Kind::Log { .. } | Kind::Table(_) => "r",
            Kind::View(_) => "v",
            Kind::Index(_) => "i",
            Kind::Sequence(_) => "S",
        }
    }

    /// Returns whether its name needs no schema.
    pub(super) fn is_visible(&self) -> bool {
        [PUBLIC, PG_CATALOG].contains(&self.namespace)
    }
}

impl Attribute {
    pub(super) fn new(name: &str, declared: impl Into<Declared>) -> Self {
        let (name, declared) = (name.to_owned(), declared.into());
        Self {
            name,
            declared,
            is_required: false,
            expression: None,
            is_generated: false,
            sequence: None,
        }
    }
}

impl Sequence {
    /// Returns whether the column is shown with a default, like a `serial`, rather than as an identity column.
    pub(super) fn is_serial(&self) -> bool {
        let Identity { is_declared, is_always, start, increment, .. } = self.identity;
        !is_declared && !is_always && (start, increment) == (1, 1)
    }

    /// Returns the least and the greatest value.
    pub(super) fn range(&self) -> (i64, i64) {
        let max = match self.sql_type {
            Type::SmallInt => i16::MAX.into(),
            Type::Integer => i32::MAX.into(),
            _ => i64::MAX,
        };
        let Identity { start, increment, .. } = self.identity;
        if increment > 0 { (start.min(1), max) } else { (-max - 1, start.max(-1)) }
    }
}

/// Returns the code of an action in `pg_constraint`, and its SQL.
pub(super) fn action(action: ReferentialAction) -> (&'static str, &'static str) {
    match action {
        ReferentialAction::NoAction => ("a", "NO ACTION"),
        ReferentialAction::Restrict => ("r", "RESTRICT"),
        ReferentialAction::Cascade => ("c", "CASCADE"),
        ReferentialAction::SetNull => ("n", "SET NULL"),
        ReferentialAction::SetDefault => ("d", "SET DEFAULT"),
    }
}

fn attributes(columns: &[(String, Type)]) -> Vec<Attribute> {
    columns.iter().map(|(name, sql_type)| Attribute::new(name, sql_type.clone())).collect()
}

/// Returns the position of a column, counted from 1, or 0 for an expression.
fn number(table: &Table, slot: usize) -> usize {
    table.visible().position(|it| it.0 == slot).map_or(0, |at| at + 1)
}

/// Returns a column's name or an indexed expression as SQL.
fn element(table: &Table, slot: usize) -> String {
    table.columns[slot].name.as_deref().map_or_else(|| table.label(slot).to_owned(), quote)
}

fn column_list(table: &Table, slots: &[usize]) -> String {
    let elements: Vec<_> = slots.iter().map(|slot| element(table, *slot)).collect();
    format!("({})", elements.join(", "))
}
