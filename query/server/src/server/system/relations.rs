//! The relations of `pg_catalog` and `information_schema`, which `relations.txt` declares, and the conversion of rows to tables.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::datasource::{MemTable, provider_as_source};
use pyralog_sql::functions::from_datafusion;
use pyralog_sql::{Relation, Table};
use pyralog_values::{Category, Datum, Result, Type, column};

use super::rows;
use super::snapshot::{Attribute, NAMESPACES, Namespace, PG_CATALOG, PUBLIC, ROLE, Snapshot};

/// The OIDs that tools know. The other relations are numbered from [`OID_FIRST`].
const KNOWN_OIDS: [(&str, u32); 4] =
    [("pg_type", 1247), ("pg_attribute", 1249), ("pg_proc", 1255), ("pg_class", PG_CLASS)];
pub(super) const PG_CLASS: u32 = 1259;
const OID_FIRST: u32 = 12_000;

/// The relations by name. The two schemas have no name in common.
static ALL: LazyLock<BTreeMap<&str, Definition>> = LazyLock::new(|| {
    let paragraphs = include_str!("relations.txt").split("\n\n").skip(1).zip(OID_FIRST..);
    let all = paragraphs
        .map(|(text, oid)| Definition::parse(text, oid).expect("the declarations are valid"));
    all.map(|it| (it.name, it)).collect()
});

/// Values by the names of their columns. A relation ignores those that it lacks, so that several can share a row.
pub(super) type Row = Vec<(&'static str, Datum<'static>)>;

/// Makes a [`Row`].
macro_rules! row {
    ($($column:ident: $value:expr),* $(,)?) => {
        vec![$((stringify!($column), $crate::server::system::relations::Cell::datum(&$value))),*]
    };
}
pub(super) use row;

/// A relation without its rows.
pub(super) struct Definition {
    pub(super) oid: u32,
    pub(super) namespace: Namespace,
    pub(super) name: &'static str,
    /// The name and the type of each column, and whether it is never null.
    columns: Vec<(&'static str, Type, bool)>,
}

pub(super) fn all() -> impl Iterator<Item = &'static Definition> {
    ALL.values()
}

/// Returns the relation with a name. Only those of `pg_catalog` need no schema.
pub(super) fn find(schema: Option<&str>, name: &str) -> Option<&'static Definition> {
    ALL.get(name).filter(|it| it.namespace.name == schema.unwrap_or(PG_CATALOG.name))
}

impl Definition {
    fn parse(text: &'static str, oid: u32) -> Option<Self> {
        let mut words = text.split_whitespace();
        let (schema, name) = words.next()?.split_once('.')?;
        let columns = words.map(|word| {
            let (name, type_name) = word.trim_end_matches('!').split_once(':')?;
            let sql_type = type_name
                .strip_suffix("[]")
                .map_or_else(|| Type::named(type_name), |it| Type::named(it).map(Type::array));
            Some((name, sql_type?, word.ends_with('!')))
        });
        let oid = KNOWN_OIDS.iter().find(|it| it.0 == name).map_or(oid, |it| it.1);
        let namespace = NAMESPACES.into_iter().find(|it| it.name == schema)?;
        Some(Self { oid, namespace, name, columns: columns.collect::<Option<_>>()? })
    }

    pub(super) fn attributes(&self) -> Vec<Attribute> {
        let columns = self.columns.iter().cloned();
        columns
            .map(|(name, sql_type, is_required)| Attribute {
                is_required,
                ..Attribute::new(name, sql_type)
            })
            .collect()
    }

    /// Returns the relation with its rows.
    pub(super) fn relation(&self, snapshot: &Snapshot) -> Result<Relation> {
        let rows = rows::of(self.name, snapshot);
        let columns = self.columns.iter().map(|(name, sql_type, is_required)| {
            let omitted = omitted(name, sql_type, *is_required, snapshot);
            let values = rows.iter().map(|row| {
                row.iter().find(|it| it.0 == *name).map_or(&omitted, |it| &it.1).borrowed()
            });
            column::collect(sql_type, values)
        });
        let schema = Arc::new(Schema::new(
            self.columns.iter().map(|it| it.1.field(it.0)).collect::<Vec<_>>(),
        ));
        let batch = RecordBatch::try_new(Arc::clone(&schema), columns.collect::<Result<_>>()?)?;
        let table = MemTable::try_new(schema, vec![vec![batch]]).map_err(from_datafusion)?;
        let mut table = Table::new(self.name, provider_as_source(Arc::new(table)));
        table
            .primary_key
            .extend(self.columns.iter().find(|it| it.0 == "oid" && it.2).map(|it| it.0.to_owned()));
        Ok(Relation::Table(table))
    }
}

/// Returns the value of a column in the rows that omit it.
fn omitted<'a>(
    name: &str,
    sql_type: &Type,
    is_required: bool,
    snapshot: &'a Snapshot,
) -> Datum<'a> {
    let is_owner = name.ends_with("owner") || name == "datdba";
    match name.rsplit_once('_') {
        Some((
            "table" | "constraint" | "unique_constraint" | "udt" | "sequence" | "routine"
            | "specific" | "foreign_table" | "foreign_server",
            "catalog",
        )) => snapshot.database.as_str().into(),
        Some((
            "table" | "constraint" | "unique_constraint" | "sequence" | "foreign_table",
            "schema",
        )) => PUBLIC.name.into(),
        _ if name == "schemaname" => PUBLIC.name.into(),
        _ if is_owner && *sql_type == Type::Name => snapshot.user.as_str().into(),
        _ if is_owner => ROLE.into(),
        _ if !is_required => Datum::Null,
        _ if *sql_type == Type::Real => 0.0.into(),
        _ => match sql_type.category() {
            Category::Boolean => false.into(),
            Category::Numeric => 0.into(),
            Category::String => "".into(),
            Category::Array => Datum::List(Vec::new()),
            _ => Datum::Null,
        },
    }
}

/// A value of a [`Row`].
pub(super) trait Cell {
    fn datum(&self) -> Datum<'static>;
}

macro_rules! cells {
    ($($source:ty: $value:ident => $datum:expr,)*) => {$(
        impl Cell for $source {
            fn datum(&self) -> Datum<'static> {
                let $value = self;
                $datum.into()
            }
        }
    )*};
}

cells! {
    bool: it => *it,
    i32: it => *it,
    u32: it => *it,
    i64: it => *it,
    f64: it => *it,
    usize: it => i64::try_from(*it).ok(),
    str: it => it.to_owned(),
    String: it => it.clone(),
}

impl<T: Cell + ?Sized> Cell for &T {
    fn datum(&self) -> Datum<'static> {
        (**self).datum()
    }
}

impl<T: Cell> Cell for Option<T> {
    fn datum(&self) -> Datum<'static> {
        self.as_ref().map_or_default(T::datum)
    }
}

impl<T: Cell> Cell for Vec<T> {
    fn datum(&self) -> Datum<'static> {
        self.iter().map(T::datum).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_relation_has_rows_of_its_types() {
        let mut snapshot = Snapshot::default();
        let logs = [("access".to_owned(), vec![("status".to_owned(), Type::BigInt)])];
        snapshot.describe(
            ["shop".to_owned()].into(),
            &pyralog_tables::catalog::Catalog::default(),
            logs.into(),
        );
        for definition in all() {
            assert!(definition.relation(&snapshot).is_ok(), "{}", definition.name);
        }
    }
}
