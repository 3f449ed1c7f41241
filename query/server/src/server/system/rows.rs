//! The rows of the relations of the catalog. A relation that is not named here is empty.

use super::objects::{
    DEFAULT_COLLATION, INTERNAL_LANGUAGE, PROCEDURES, Procedure, TYPES, TypeEntry,
};
use super::relations::{PG_CLASS, Row, row};
use super::snapshot::{
    Attribute, Class, Constraint, IndexClass, Key, Kind, NAMESPACES, PG_CATALOG, PUBLIC, ROLE,
    Sequence, Snapshot, action,
};
use super::{modifiers, privileges};

/// The access methods, with their OIDs. The first is that of tables.
const METHODS: [(&str, u32); 4] =
    [("heap", 2), ("btree", 403), ("hnsw", 16_110), ("inverted", 16_111)];
const TABLESPACE: u32 = 1663;
pub(super) const UTF8: i32 = 6;

/// The OID and the name of the server of the logs that are listed as foreign tables.
const SERVER: (u32, &str) = (16_120, "logs");

/// The value of `pg_index.indoption` for `DESC NULLS FIRST`.
const DESCENDING: i32 = 3;

pub(super) fn of(relation: &str, snapshot: &Snapshot) -> Vec<Row> {
    let of_kinds = |letters: &'static str| {
        snapshot.classes.iter().filter(move |it| letters.contains(it.letter()))
    };
    let classes = |letters| of_kinds(letters).map(|it| class(it, snapshot)).collect();
    let columns = |letters, is_wanted: fn(&Attribute) -> bool| {
        let all = of_kinds(letters).flat_map(|class| {
            class.columns.iter().zip(1..).map(move |(it, number)| (class, it, number))
        });
        all.filter(|it| is_wanted(it.1))
            .map(|(class, it, number)| attribute(class, it, number))
            .collect()
    };
    let constraints = |is_wanted: fn(&Constraint) -> bool| {
        snapshot
            .constraints
            .iter()
            .filter(|it| is_wanted(it.1))
            .map(|(oid, it)| constraint(*oid, it))
            .collect()
    };
    let keys = snapshot.constraints.values().filter(|it| it.kind != "CHECK");
    match relation {
        "pg_class" => classes("rvfiS"),
        "tables" => classes("rvf"),
        "pg_tables" => classes("r"),
        "pg_views" | "views" => classes("v"),
        "pg_foreign_table" | "foreign_tables" => classes("f"),
        "pg_index" | "pg_indexes" => classes("i"),
        "pg_sequence" | "pg_sequences" | "pg_depend" => classes("S"),
        "sequences" => of_kinds("S").filter_map(serial).collect(),
        "pg_stat_user_tables" => of_kinds("r")
            .filter(|it| it.namespace == PUBLIC)
            .map(|it| class(it, snapshot))
            .collect(),
        "pg_attribute" => columns("rvfi", |_| true),
        "columns" => columns("rvf", |_| true),
        "pg_attrdef" => columns("r", |it| it.expression.is_some()),
        "pg_constraint" | "table_constraints" => constraints(|_| true),
        "check_constraints" => constraints(|it| it.kind == "CHECK"),
        "referential_constraints" => constraints(|it| it.foreign.is_some()),
        "key_column_usage" => keys.flat_map(|it| usage(it, &it.key)).collect(),
        "constraint_column_usage" => {
            keys.flat_map(|it| usage(it, it.foreign.as_ref().map_or(&it.key, |it| &it.1))).collect()
        }
        "table_privileges" | "role_table_grants" => privileges::grants(snapshot),
        "pg_type" => TYPES.iter().map(TypeEntry::row).collect(),
        "pg_proc" | "routines" => PROCEDURES.iter().map(Procedure::row).collect(),
        _ => environment(relation, snapshot),
    }
}

/// Returns the rows of the relations that do not depend on the tables.
fn environment(relation: &str, snapshot: &Snapshot) -> Vec<Row> {
    let (user, is_superuser) = (&snapshot.user, snapshot.rights.are_unlimited());
    match relation {
        "pg_namespace" | "schemata" => NAMESPACES.map(|it| row! {
            oid: it.oid, nspname: it.name, catalog_name: snapshot.database, schema_name: it.name,
        }).into(),
        "pg_database" => snapshot.databases.iter().map(|(oid, name)| row! {
            oid: oid, datname: name, encoding: UTF8, datlocprovider: "c", datallowconn: true, datconnlimit: -1,
            dattablespace: TABLESPACE, datcollate: "C", datctype: "C",
        }).collect(),
        "pg_settings" => snapshot.settings.iter().map(|(name, value)| row! { name: name, setting: value }).collect(),
        "pg_am" => METHODS.map(|(name, oid)| row! { oid: oid, amname: name, amtype: if name == "heap" { "t" } else { "i" } }).into(),
        "pg_opclass" => snapshot.operator_classes.iter().map(|(name, oid)| row! {
            oid: oid, opcname: name, opcmethod: method("hnsw"), opcnamespace: PUBLIC.oid,
        }).collect(),
        "pg_roles" | "pg_user" => vec![row! {
            oid: ROLE, rolname: user, rolsuper: is_superuser, rolinherit: true, rolcreaterole: is_superuser, rolcreatedb: is_superuser,
            rolcanlogin: true, rolreplication: false, rolconnlimit: -1, rolbypassrls: false,
            usesysid: ROLE, usename: user, usesuper: is_superuser, usecreatedb: is_superuser, userepl: false, usebypassrls: false,
        }],
        "pg_collation" => vec![row! {
            oid: DEFAULT_COLLATION, collname: "default", collnamespace: PG_CATALOG.oid, collprovider: "d", collisdeterministic: true,
            collencoding: -1,
        }],
        "pg_language" => vec![row! { oid: INTERNAL_LANGUAGE, lanname: "internal" }],
        "pg_tablespace" => vec![row! { oid: TABLESPACE, spcname: "pg_default" }],
        "pg_foreign_server" => vec![row! { oid: SERVER.0, srvname: SERVER.1 }],
        "character_sets" => vec![row! { character_set_name: "UTF8", character_repertoire: "UCS", form_of_use: "UTF8" }],
        _ => Vec::new(),
    }
}

fn method(name: &str) -> u32 {
    METHODS.iter().find(|it| it.0 == name).map_or(0, |it| it.1)
}

fn class(class: &Class, snapshot: &Snapshot) -> Row {
    let (Class { oid, name, namespace, .. }, letter) = (class, class.letter());
    let (mut has_index, mut has_triggers) = (false, false);
    let mut row = match &class.kind {
        Kind::Table(table) => {
            has_index = table.indexes.iter().any(|it| it.name.is_some())
                || !table.search_indexes.is_empty();
            // psql looks for foreign keys only if a table has triggers, which implement them in PostgreSQL.
            has_triggers = !table.foreign_keys.is_empty()
                || snapshot
                    .constraints
                    .values()
                    .any(|it| it.foreign.as_ref().is_some_and(|it| it.1.oid == *oid));
            row! { relchecks: table.checks.len(), is_insertable_into: "YES" }
        }
        Kind::View(query) => {
            row! {
                table_type: "VIEW", viewname: name, definition: query, view_definition: query, check_option: "NONE",
                is_updatable: "NO",
            }
        }
        Kind::Log { is_foreign: true } => {
            row! { table_type: "FOREIGN", ftrelid: oid, ftserver: SERVER.0, foreign_table_name: name, foreign_server_name: SERVER.1 }
        }
        Kind::Log { .. } | Kind::System => Row::new(),
        Kind::Index(it) => index(class, it),
        Kind::Sequence(it) => sequence(*oid, it),
    };
    // The first value of a column counts.
    row.extend(row! {
        oid: oid, relid: oid, relname: name, relnamespace: namespace.oid, relkind: letter, relnatts: class.columns.len(),
        relam: if letter == "r" { method("heap") } else { 0 }, reltuples: -1.0, relhasindex: has_index, relhastriggers: has_triggers,
        relpersistence: "p", relispopulated: true, relreplident: "d",
        schemaname: namespace.name, tablename: name, hasindexes: has_index, hasrules: false, hastriggers: has_triggers,
        rowsecurity: false, table_schema: namespace.name, table_name: name, table_type: "BASE TABLE", is_insertable_into: "NO",
        is_typed: "NO",
    });
    row
}

fn index(class: &Class, index: &IndexClass) -> Row {
    let (numbers, count): (Vec<_>, _) =
        (index.elements.iter().map(|it| it.0).collect(), index.elements.len());
    let expressions: Vec<_> =
        index.elements.iter().filter(|it| it.0 == 0).map(|it| &*it.1).collect();
    let orders: Vec<_> =
        (0..count).map(|at| if index.descending.contains(&at) { DESCENDING } else { 0 }).collect();
    let options =
        (!index.options.is_empty()).then(|| index.options.split(", ").collect::<Vec<_>>());
    row! {
        relam: method(index.method), reloptions: options, indexrelid: class.oid, indrelid: index.table.0, indnatts: count,
        indnkeyatts: count, indisunique: index.is_unique, indisprimary: index.is_primary, indimmediate: true, indisvalid: true,
        indisready: true, indislive: true, indkey: numbers, indcollation: vec![0; count], indclass: vec![index.operator_class; count],
        indoption: orders, indexprs: (!expressions.is_empty()).then(|| expressions.join(", ")), indpred: index.predicate,
        tablename: index.table.1, indexname: class.name, indexdef: index.definition,
    }
}

fn sequence(oid: u32, sequence: &Sequence) -> Row {
    let Sequence { name, identity, sql_type, owner } = sequence;
    let ((min, max), type_oid) = (sequence.range(), modifiers::entry(sql_type).oid);
    row! {
        seqrelid: oid, seqtypid: type_oid, seqstart: identity.start, seqincrement: identity.increment, seqmin: min, seqmax: max,
        seqcache: 1, sequencename: name, data_type: type_oid, start_value: identity.start, min_value: min, max_value: max,
        increment_by: identity.increment, cycle: false, cache_size: 1, classid: PG_CLASS, objid: oid, refclassid: PG_CLASS,
        refobjid: owner.0, refobjsubid: owner.1, deptype: if sequence.is_serial() { "a" } else { "i" },
    }
}

/// Returns the row of `information_schema.sequences`, which omits the sequences of identity columns.
fn serial(class: &Class) -> Option<Row> {
    let Kind::Sequence(sequence) = &class.kind else { return None };
    let mut row = row! {
        sequence_name: class.name, start_value: "1", minimum_value: "1", maximum_value: sequence.range().1.to_string(),
        increment: "1", cycle_option: "NO",
    };
    row.extend(modifiers::information(&sequence.sql_type.clone().into()));
    sequence.is_serial().then_some(row)
}

fn attribute(class: &Class, column: &Attribute, number: usize) -> Row {
    let entry = modifiers::entry(&column.declared.sql_type);
    let (oid, sql) = column.expression.as_ref().map(|it| (it.0, &it.1)).unzip();
    let identity = column.sequence.as_ref().filter(|it| !it.is_serial());
    let generation = identity
        .map(|it| if it.identity.is_always { ("a", "ALWAYS") } else { ("d", "BY DEFAULT") });
    let mut row = row! {
        attrelid: class.oid, attname: column.name, atttypid: entry.oid, attstattarget: -1, attlen: entry.length, attnum: number,
        attndims: i32::from(entry.name.starts_with('_')), attcacheoff: -1, atttypmod: modifiers::modifier(&column.declared),
        attalign: "i", attstorage: entry.storage(), attnotnull: column.is_required, atthasdef: sql.is_some(), attislocal: true,
        attidentity: generation.map_or("", |it| it.0), attgenerated: if column.is_generated { "s" } else { "" },
        attcollation: entry.collation(), oid: oid, adrelid: class.oid, adnum: number, adbin: sql,
        table_schema: class.namespace.name, table_name: class.name, column_name: column.name, ordinal_position: number,
        column_default: sql.filter(|_| !column.is_generated), is_nullable: yes_or_no(!column.is_required),
        is_identity: yes_or_no(identity.is_some()), identity_generation: generation.map(|it| it.1),
        identity_start: identity.map(|it| it.identity.start.to_string()), identity_cycle: "NO", is_self_referencing: "NO",
        identity_increment: identity.map(|it| it.identity.increment.to_string()), dtd_identifier: number.to_string(),
        is_generated: if column.is_generated { "ALWAYS" } else { "NEVER" }, generation_expression: sql.filter(|_| column.is_generated),
        is_updatable: yes_or_no(matches!(class.kind, Kind::Table(_))),
    };
    row.extend(modifiers::information(&column.declared));
    row
}

fn constraint(oid: u32, constraint: &Constraint) -> Row {
    let Constraint { name, kind, details, key, index, foreign } = constraint;
    let is_deferred = foreign.as_ref().is_some_and(|it| it.0.is_deferred);
    let check = (*kind == "CHECK").then_some(details);
    let mut row = row! {
        oid: oid, conname: name, connamespace: PUBLIC.oid, contype: kind[..1].to_lowercase(), condeferrable: is_deferred,
        condeferred: is_deferred, convalidated: true, conrelid: key.oid, conindid: index.as_ref().map_or(0, |it| it.0),
        conislocal: true, connoinherit: check.is_none(), conkey: key.numbers, conbin: check,
        constraint_name: name, table_name: key.table, constraint_type: kind, is_deferrable: yes_or_no(is_deferred),
        initially_deferred: yes_or_no(is_deferred), enforced: "YES", nulls_distinct: (*kind == "UNIQUE").then_some("YES"),
        check_clause: check,
    };
    if let Some((foreign, parent)) = foreign {
        let (update, delete) = (action(foreign.on_update), action(foreign.on_delete));
        row.extend(row! {
            confrelid: parent.oid, confkey: parent.numbers, confupdtype: update.0, confdeltype: delete.0, confmatchtype: "s",
            unique_constraint_name: index.as_ref().map(|it| &it.1), match_option: "NONE", update_rule: update.1, delete_rule: delete.1,
        });
    }
    row
}

/// Returns a row for each column. A foreign key is stored in the order of the key that it refers to.
fn usage(constraint: &Constraint, key: &Key) -> Vec<Row> {
    let rows = key.names.iter().zip(1_usize..).map(|(name, position)| row! {
        constraint_name: constraint.name, table_name: key.table, column_name: name, ordinal_position: position,
        position_in_unique_constraint: constraint.foreign.as_ref().map(|_| position),
    });
    rows.collect()
}

fn yes_or_no(condition: bool) -> &'static str {
    if condition { "YES" } else { "NO" }
}
