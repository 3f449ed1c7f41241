//! Describes the tables of a database as rows of `pg_catalog` and `information_schema`.

use std::collections::{BTreeMap, BTreeSet};

use datafusion::arrow::datatypes::Schema;
use pyralog_tables::ColumnType;
use pyralog_tables::catalog::{
    Catalog, Fill, ForeignKey, Index, ReferentialAction, SearchIndex, Table,
};
use serde_json::{Value, json};

use super::SCHEMA;
use super::identifiers::quote;
use super::oids::Kind;
use crate::output::postgres::oid;

/// The OIDs of database objects have this bit, which separates them from the counted OIDs of logs.
const OID_BIT: i32 = 1 << 30;
/// The OIDs of `PostgreSQL`'s access methods for tables and indexes.
const HEAP: i32 = 2;
const BTREE: i32 = 403;
/// The OID of the first operator class. It is above those of `PostgreSQL`, and fits into `indclass`.
const OPERATOR_CLASS_FIRST: usize = 20_000;
/// The number that `PostgreSQL` adds to the length or precision in a type modifier.
const MODIFIER_BASE: i64 = 4;

/// The texts that a catalog function returns, by OID and position.
pub(super) type Texts = BTreeMap<(i64, i64), String>;

/// The catalog rows that describe one state of a database.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    /// The rows of each catalog table, as JSON objects.
    pub(super) rows: BTreeMap<&'static str, Vec<Value>>,
    /// The results of each catalog function.
    pub(super) texts: BTreeMap<&'static str, Texts>,
    pub(super) table_names: Vec<String>,
    database: String,
    pub(super) namespace: i32,
    oids: BTreeMap<String, i32>,
    used_oids: BTreeSet<i32>,
    /// The OID for each schema and name.
    objects: BTreeMap<(Kind, String, String), i32>,
}

impl Definitions {
    /// Describes `catalog`. `namespace` is the OID of the schema `public`.
    pub(super) fn new(database: &str, namespace: i32, catalog: &Catalog) -> Self {
        let table_names = catalog.tables.keys().cloned().collect();
        let mut this =
            Self { database: database.to_owned(), namespace, table_names, ..Self::default() };
        this.add_vector_types();
        for name in ["hnsw", "inverted"] {
            let row = json!({ "oid": this.oid("method", name), "amname": name, "amtype": "i" });
            this.add("pg_am", row);
        }
        for table in catalog.tables.values() {
            this.add_table(table, catalog);
            for (slot, _) in table.visible() {
                this.add_column(table, slot);
            }
            for (position, index) in table.indexes.iter().enumerate() {
                this.add_index(table, index, position);
            }
            for index in &table.search_indexes {
                this.add_search_index(table, index);
            }
            for (name, check) in &table.checks {
                let row = json!({ "conkey": numbers(table, &table.checked_slots(check)) });
                this.add_constraint((table, name), "CHECK", &format!("({check})"), row);
                this.add(
                    "check_constraints",
                    json!({ "constraint_name": name, "check_clause": check }),
                );
            }
            for key in &table.foreign_keys {
                // The columns of a table that the user may not see stay hidden.
                if let Some(parent) = catalog.tables.get(&key.parent) {
                    this.add_foreign_key(table, key, parent);
                }
            }
        }
        this
    }

    /// Returns whether logs are listed as foreign tables, which migration tools leave alone. The clients of the default
    /// database expect them among the ordinary tables, unless it is managed by Alembic, which would propose to drop them.
    pub(super) fn has_foreign_logs(&self) -> bool {
        self.database != pyralog_tables::DEFAULT_DATABASE
            || self.table_names.iter().any(|name| name == "alembic_version")
    }

    pub(super) fn add_database(&mut self, name: &str) {
        let oid = self.oid("database", name);
        self.add_text("database", (oid, 0), name.to_owned());
        let row = json!({
            "oid": oid, "datname": name, "datdba": 10, "encoding": 6,
            "datlocprovider": "c", "datcollate": "C", "datctype": "C", "datallowconn": true, "datconnlimit": -1,
        });
        self.add("pg_database", row);
    }

    /// Adds the types of pgvector and their arrays, which its clients look up in the schema `public`.
    fn add_vector_types(&mut self) {
        for element in [oid::VECTOR, oid::HALFVEC] {
            let (name, array) = (oid::name(element), oid::array_of(element));
            for mut row in [
                json!({ "oid": element, "typname": name, "typcategory": "U", "typarray": array, "typinput": format!("{name}_in") }),
                json!({ "oid": array, "typname": format!("_{name}"), "typcategory": "A", "typelem": element, "typinput": "array_in" }),
            ] {
                let shared = json!({
                    "typnamespace": self.namespace, "typtype": "b", "typdelim": ",", "typlen": -1, "typtypmod": -1, "typisdefined": true,
                });
                extend(&mut row, shared);
                self.add("pg_type", row);
            }
        }
    }

    /// Returns a hash of the name, so that all connections and servers agree on an OID without storing it.
    fn oid(&mut self, kind: &str, name: &str) -> i32 {
        let key = format!("{kind}\0{name}");
        let [a, b, c, d, ..] = *blake3::hash(key.as_bytes()).as_bytes();
        *self.oids.entry(key).or_insert_with(|| {
            let mut hash = i32::from_le_bytes([a, b, c, d]);
            loop {
                let oid = hash & (OID_BIT - 1) | OID_BIT;
                if self.used_oids.insert(oid) {
                    return oid;
                }
                hash = hash.wrapping_add(1);
            }
        })
    }

    /// Adds a row, with the columns that name its database and schema in any catalog table.
    pub(super) fn add(&mut self, table: &'static str, mut row: Value) {
        for prefix in ["table", "constraint", "unique_constraint"] {
            row[format!("{prefix}_catalog")] = json!(self.database);
            let schema = &mut row[format!("{prefix}_schema")];
            if schema.is_null() {
                *schema = json!(SCHEMA);
            }
        }
        row["schemaname"] = json!(SCHEMA);
        self.rows.entry(table).or_default().push(row);
    }

    fn add_text(&mut self, function: &'static str, (oid, position): (i32, usize), text: String) {
        let position = i64::try_from(position).unwrap_or(i64::MAX);
        self.texts.entry(function).or_default().insert((oid.into(), position), text);
    }

    /// Adds an object for casts such as `::regclass`. Of two objects with one name, the first is found.
    pub(super) fn add_name(&mut self, kind: Kind, oid: i32, schema: &str, name: &str) {
        self.objects.entry((kind, schema.to_owned(), name.to_owned())).or_insert(oid);
        self.add_text(kind.name(), (oid, 0), quote(name));
    }

    pub(super) fn oid_named(&self, kind: Kind, schema: &str, name: &str) -> Option<i32> {
        self.objects.get(&(kind, schema.to_owned(), name.to_owned())).copied()
    }

    fn add_class(&mut self, name: &str, oid: i32, mut row: Value) {
        let shared = json!({
            "oid": oid, "relname": name, "relnamespace": self.namespace, "relpersistence": "p",
            "relispopulated": true, "relreplident": "d", "reltuples": -1,
        });
        extend(&mut row, shared);
        self.add("pg_class", row);
        self.add_name(Kind::Class, oid, SCHEMA, name);
    }

    fn add_table(&mut self, table: &Table, catalog: &Catalog) {
        let (name, oid) = (&table.name, self.oid("table", &table.name));
        let has_index = table.indexes.iter().any(|index| index.name.is_some())
            || !table.search_indexes.is_empty();
        // psql looks for foreign keys only if a table has triggers, which implement them in `PostgreSQL`.
        let mut keys = catalog.tables.values().flat_map(|it| &it.foreign_keys);
        let has_triggers = !table.foreign_keys.is_empty() || keys.any(|key| key.parent == *name);
        let class = json!({
            "relkind": "r", "relam": HEAP, "relhasindex": has_index, "relhastriggers": has_triggers,
            "relnatts": table.visible().count(), "relchecks": table.checks.len(),
        });
        self.add_class(name, oid, class);
        self.add(
            "pg_tables",
            json!({ "tablename": name, "hasindexes": has_index, "hasindex": has_index, "hastriggers": has_triggers }),
        );
        self.add("tables", json!({ "table_name": name, "table_type": "BASE TABLE" }));
    }

    fn add_column(&mut self, table: &Table, slot: usize) {
        let (column, name) = (&table.columns[slot], table.label(slot));
        let (relation, number) = (self.oid("table", &table.name), number(table, slot));
        let (mut identity, mut generated) = ("", "");
        let expression = match &column.fill {
            Fill::Default(sql) => Some(sql.clone()),
            Fill::Generated(sql) => {
                generated = "s";
                Some(sql.clone())
            }
            Fill::Identity(it)
                if !it.is_declared && !it.is_always && (it.start, it.increment) == (1, 1) =>
            {
                let sequence = quote(&table.sequence_name(slot)).replace('\'', "''");
                Some(format!("nextval('{sequence}'::regclass)"))
            }
            Fill::Identity(it) => {
                identity = if it.is_always { "a" } else { "d" };
                self.add_text("pg_identity_start", (relation, number), it.start.to_string());
                self.add_text(
                    "pg_identity_increment",
                    (relation, number),
                    it.increment.to_string(),
                );
                None
            }
            Fill::Null | Fill::Version | Fill::Dropped => None,
        };
        let attribute = json!({
            "attname": name, "attnotnull": column.is_required, "atthasdef": expression.is_some(),
            "attidentity": identity, "attgenerated": generated,
        });
        self.add_attribute((relation, number), column.column_type, attribute);
        let (default, generation) =
            if generated.is_empty() { (&expression, &None) } else { (&None, &expression) };
        let mut row = json!({
            "table_name": table.name, "column_name": name, "ordinal_position": number, "column_default": default,
            "is_nullable": yes_or_no(!column.is_required),
            "identity_generation": match identity { "a" => Some("ALWAYS"), "d" => Some("BY DEFAULT"), _ => None },
            "is_identity": yes_or_no(!identity.is_empty()), "generation_expression": generation,
            "is_generated": if generated.is_empty() { "NEVER" } else { "ALWAYS" },
        });
        extend(&mut row, type_columns(column.column_type));
        self.add("columns", row);
        if let Some(sql) = expression {
            let oid = self.oid("default", &format!("{}\0{name}", table.name));
            self.add(
                "pg_attrdef",
                json!({ "oid": oid, "adrelid": relation, "adnum": number, "adbin": sql }),
            );
            self.add_text("pg_column_default", (relation, number), sql);
        }
    }

    /// Adds a log or a system table to `information_schema.columns`, unless a table hides it.
    pub(super) fn add_shared_columns(&mut self, schema: &str, name: &str, columns: &Schema) {
        if schema == SCHEMA && self.table_names.iter().any(|it| it == name) {
            return;
        }
        for (at, field) in columns.fields().iter().enumerate() {
            let mut row = json!({
                "table_schema": schema, "table_name": name, "column_name": field.name(), "ordinal_position": at + 1,
                "is_nullable": yes_or_no(field.is_nullable()), "is_identity": "NO", "is_generated": "NEVER",
            });
            let column_type = ColumnType::from_arrow(field.data_type());
            extend(&mut row, type_columns(column_type.unwrap_or(ColumnType::Text)));
            self.add("columns", row);
        }
    }

    fn add_attribute(
        &mut self,
        (relation, number): (i32, usize),
        column_type: ColumnType,
        mut row: Value,
    ) {
        let modifier = match column_type {
            ColumnType::Varchar(length) | ColumnType::Char(length) if length < u32::MAX => {
                i64::from(length) + MODIFIER_BASE
            }
            ColumnType::Rounded(_, places) => places.into(),
            ColumnType::Tensor(it) if it.is_vector() => {
                it.dimensions().and_then(|it| it.try_into().ok()).unwrap_or(-1)
            }
            ColumnType::Numeric(precision, scale) => {
                (i64::from(precision) << 16) + i64::from(scale) + MODIFIER_BASE
            }
            _ => -1,
        };
        let other = if matches!(column_type, ColumnType::Tensor(_)) { oid::JSON } else { oid::XML };
        let type_oid = oid::type_named(&column_type.to_string()).unwrap_or(other);
        let shared = json!({
            "attrelid": relation, "attnum": number, "atttypmod": modifier, "attlen": oid::length(type_oid),
            "attislocal": true, "atttypid": type_oid, "attstorage": "p",
        });
        extend(&mut row, shared);
        self.add("pg_attribute", row);
    }

    fn add_index(&mut self, table: &Table, index: &Index, position: usize) {
        let Some(name) = &index.name else { return };
        let (declared, predicate) = index.declaration(table);
        let slots: Vec<_> = declared.iter().map(|slot| table.indexed_column(*slot)).collect();
        let (numbers, columns) = (numbers(table, &slots), column_list(table, &slots));
        // The option 3 is `DESC NULLS FIRST`.
        let (elements, options): (Vec<_>, Vec<_>) = slots
            .iter()
            .enumerate()
            .map(|(at, slot)| {
                let (order, option) =
                    if index.descending.contains(&at) { (" DESC", "3") } else { ("", "0") };
                (element(table, *slot) + order, option)
            })
            .unzip();
        let predicate = predicate.map(|it| format!("({it})"));
        let filter = predicate.as_ref().map_or_else(String::new, |it| format!(" WHERE {it}"));
        let clauses = format!("USING btree ({}){filter}", elements.join(", "));
        let flags = json!({
            "indisunique": index.is_unique, "indisprimary": position == 0, "indoption": options.join(" "), "indpred": predicate,
        });
        let oid = self.add_index_rows((table, name), &slots, ("btree", &clauses), flags);
        if index.is_constraint || position == 0 {
            let kind = if position == 0 { "PRIMARY KEY" } else { "UNIQUE" };
            self.add_constraint(
                (table, name),
                kind,
                &columns,
                json!({ "conindid": oid, "conkey": numbers }),
            );
            self.add_usage("key_column_usage", name, table, &slots);
            self.add_usage("constraint_column_usage", name, table, &slots);
        }
    }

    fn add_search_index(
        &mut self,
        table: &Table,
        SearchIndex { name, slot, method }: &SearchIndex,
    ) {
        let type_name = table.columns[*slot].column_type.to_string();
        let type_name = if type_name.starts_with("halfvec") { "halfvec" } else { "vector" };
        let (using, clauses) = (method.name(), method.clauses(&element(table, *slot), type_name));
        let class = method.operator_class(type_name).map_or(0, |it| self.operator_class(&it));
        let row = json!({ "indclass": [class] });
        let oid = self.add_index_rows((table, name), &[*slot], (using, &clauses), row);
        self.add_text("pg_index_options", (oid, 0), method.options(""));
    }

    /// Returns the OID of an operator class of `hnsw`, and describes the class at its first use.
    fn operator_class(&mut self, name: &str) -> usize {
        let classes = self.rows.entry("pg_opclass").or_default();
        let (known, count) = (classes.iter().position(|it| it["opcname"] == name), classes.len());
        let oid = OPERATOR_CLASS_FIRST + known.unwrap_or(count);
        if known.is_none() {
            let method = self.oid("method", "hnsw");
            let row = json!({ "oid": oid, "opcname": name, "opcmethod": method, "opcnamespace": self.namespace });
            self.add("pg_opclass", row);
        }
        oid
    }

    /// Describes an index of any kind, and returns its OID. `flags` has the columns of `pg_index` that differ from their defaults.
    fn add_index_rows(
        &mut self,
        (table, name): (&Table, &str),
        slots: &[usize],
        (using, clauses): (&str, &str),
        flags: Value,
    ) -> i32 {
        let (oid, relation, count) =
            (self.index_oid(table, name), self.oid("table", &table.name), slots.len());
        let method = if using == "btree" { BTREE } else { self.oid("method", using) };
        self.add_class(name, oid, json!({ "relkind": "i", "relam": method, "relnatts": count }));
        let computed = slots.iter().filter(|slot| table.columns[**slot].name.is_none());
        let expressions: Vec<_> = computed.map(|slot| table.label(*slot)).collect();
        let mut row = json!({
            "indexprs": Some(expressions.join(", ")).filter(|it| !it.is_empty()),
            "indexrelid": oid, "indrelid": relation, "indnatts": count, "indnkeyatts": count, "indkey": numbers(table, slots),
            "indisunique": false, "indisprimary": false, "indclass": vec![0; count],
            "indoption": vec!["0"; count].join(" "), "indimmediate": true, "indisvalid": true,
            "indisready": true, "indislive": true,
        });
        extend(&mut row, flags);
        let unique = if row["indisunique"] == true { "UNIQUE " } else { "" };
        self.add("pg_index", row);
        let definition = format!(
            "CREATE {unique}INDEX {} ON {SCHEMA}.{} {clauses}",
            quote(name),
            quote(&table.name)
        );
        self.add(
            "pg_indexes",
            json!({ "tablename": table.name, "indexname": name, "indexdef": definition }),
        );
        self.add_text("pg_get_indexdef", (oid, 0), definition);
        for (at, slot) in slots.iter().enumerate() {
            self.add_text("pg_get_indexdef", (oid, at + 1), element(table, *slot));
            let column = &table.columns[*slot];
            let row = json!({ "attname": column.name.as_deref().unwrap_or("expr") });
            self.add_attribute((oid, at + 1), column.column_type, row);
        }
        oid
    }

    fn index_oid(&mut self, table: &Table, name: &str) -> i32 {
        self.oid("index", &format!("{}\0{name}", table.name))
    }

    fn add_foreign_key(&mut self, table: &Table, key: &ForeignKey, parent: &Table) {
        let (update, delete) = (action(key.on_update), action(key.on_delete));
        let (from, to) = (column_list(table, &key.slots), column_list(parent, &key.parent_slots));
        let mut definition = format!("{from} REFERENCES {}{to}", quote(&parent.name));
        for (event, (code, words)) in [(" ON UPDATE ", update), (" ON DELETE ", delete)] {
            if code != "a" {
                definition.extend([event, words]);
            }
        }
        if key.is_deferred {
            definition += " DEFERRABLE INITIALLY DEFERRED";
        }
        let unique = parent.indexes.iter().find(|it| it.is_unique && it.slots == key.parent_slots);
        let unique = unique.and_then(|index| index.name.as_ref());
        let row = json!({
            "conkey": numbers(table, &key.slots), "confkey": numbers(parent, &key.parent_slots),
            "confrelid": self.oid("table", &parent.name), "confupdtype": update.0, "confdeltype": delete.0,
            "conindid": unique.map_or(0, |name| self.index_oid(parent, name)), "confmatchtype": "s",
            "condeferrable": key.is_deferred, "condeferred": key.is_deferred,
        });
        self.add_constraint((table, &key.name), "FOREIGN KEY", &definition, row);
        let row = json!({
            "constraint_name": key.name, "unique_constraint_name": unique, "match_option": "NONE",
            "update_rule": update.1, "delete_rule": delete.1,
        });
        self.add("referential_constraints", row);
        self.add_usage("key_column_usage", &key.name, table, &key.slots);
        self.add_usage("constraint_column_usage", &key.name, parent, &key.parent_slots);
    }

    /// Adds a constraint whose definition is `kind` followed by `details`. `row` has the columns of its kind.
    fn add_constraint(
        &mut self,
        (table, name): (&Table, &str),
        kind: &str,
        details: &str,
        mut row: Value,
    ) {
        let oid = self.oid("constraint", &format!("{}\0{name}", table.name));
        let deferred = yes_or_no(row["condeferred"] == true);
        let shared = json!({
            "oid": oid, "conname": name, "connamespace": self.namespace, "contype": kind[..1].to_lowercase(),
            "conrelid": self.oid("table", &table.name), "convalidated": true, "conislocal": true,
        });
        extend(&mut row, shared);
        self.add("pg_constraint", row);
        self.add_text("pg_get_constraintdef", (oid, 0), format!("{kind} {details}"));
        let row = json!({
            "constraint_name": name, "table_name": table.name, "constraint_type": kind,
            "is_deferrable": deferred, "initially_deferred": deferred,
        });
        self.add("table_constraints", row);
    }

    fn add_usage(&mut self, view: &'static str, constraint: &str, table: &Table, slots: &[usize]) {
        // A foreign key is stored in the order of the key that it refers to.
        let is_foreign = table.foreign_keys.iter().any(|it| it.name == constraint);
        for (at, slot) in slots.iter().enumerate() {
            let row = json!({
                "constraint_name": constraint, "table_name": table.name, "column_name": table.label(*slot),
                "ordinal_position": at + 1, "position_in_unique_constraint": is_foreign.then_some(at + 1),
            });
            self.add(view, row);
        }
    }
}

/// Describes a type in the columns of `information_schema.columns`.
fn type_columns(column_type: ColumnType) -> Value {
    let name = oid::without_modifier(&column_type.to_string());
    let number = |precision: u8, radix: u8, scale: Option<i8>| json!({ "numeric_precision": precision, "numeric_precision_radix": radix, "numeric_scale": scale });
    let mut row = match column_type {
        ColumnType::Varchar(length) | ColumnType::Char(length) if length < u32::MAX => {
            json!({ "character_maximum_length": length })
        }
        ColumnType::Numeric(precision, scale) => number(precision, 10, Some(scale)),
        ColumnType::SmallInt => number(16, 2, Some(0)),
        ColumnType::Integer => number(32, 2, Some(0)),
        ColumnType::BigInt => number(64, 2, Some(0)),
        ColumnType::Real => number(24, 2, None),
        ColumnType::Double => number(53, 2, None),
        ColumnType::Date => json!({ "datetime_precision": 0 }),
        ColumnType::Rounded(_, places) => json!({ "datetime_precision": places }),
        ColumnType::Time
        | ColumnType::Timestamp
        | ColumnType::TimestampTz
        | ColumnType::Interval => {
            json!({ "datetime_precision": 6 })
        }
        _ => json!({}),
    };
    extend(&mut row, json!({ "udt_name": column_type.internal_name(), "data_type": name }));
    row
}

fn extend(row: &mut Value, more: Value) {
    if let (Value::Object(row), Value::Object(more)) = (row, more) {
        row.extend(more);
    }
}

/// Returns the position of a column, counted from 1, or 0 for an expression.
fn number(table: &Table, slot: usize) -> usize {
    table.visible().position(|(visible, _)| visible == slot).map_or(0, |at| at + 1)
}

fn numbers(table: &Table, slots: &[usize]) -> Vec<usize> {
    slots.iter().map(|slot| number(table, *slot)).collect()
}

/// Returns a column's name or an indexed expression as SQL.
fn element(table: &Table, slot: usize) -> String {
    table.columns[slot].name.as_deref().map_or_else(|| table.label(slot).to_owned(), quote)
}

fn column_list(table: &Table, slots: &[usize]) -> String {
    let elements: Vec<_> = slots.iter().map(|slot| element(table, *slot)).collect();
    format!("({})", elements.join(", "))
}

/// Returns the code of an action in `pg_constraint`, and its SQL.
fn action(action: ReferentialAction) -> (&'static str, &'static str) {
    match action {
        ReferentialAction::NoAction => ("a", "NO ACTION"),
        ReferentialAction::Restrict => ("r", "RESTRICT"),
        ReferentialAction::Cascade => ("c", "CASCADE"),
        ReferentialAction::SetNull => ("n", "SET NULL"),
        ReferentialAction::SetDefault => ("d", "SET DEFAULT"),
    }
}

fn yes_or_no(condition: bool) -> &'static str {
    if condition { "YES" } else { "NO" }
}
