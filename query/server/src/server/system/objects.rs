//! The types and the functions that every database has, as objects of `pg_type` and `pg_proc`.

use std::sync::{Arc, LazyLock};

use pyralog_sql::functions::{
    Declaration, Implementation, Pattern, Signature, Volatility, built_in,
};
use pyralog_tensor::{Element, TensorType};
use pyralog_values::{Category, Type};

use super::functions;
use super::relations::{Row, row};
use super::snapshot::{Namespace, PG_CATALOG, PUBLIC};
use crate::output::postgres::oid;

pub(super) const DEFAULT_COLLATION: u32 = 100;
pub(super) const INTERNAL_LANGUAGE: u32 = 12;
const PROCEDURE_FIRST: u32 = 20_000;

/// The pseudo-types, and `bit`, which the clients of pgvector look up: the name, the OID, and the OID of the array.
const OTHER_TYPES: [(&str, u32, u32); 7] = [
    ("bit", 1560, 1561),
    ("record", 2249, 2287),
    ("cstring", 2275, 0),
    ("any", 2276, 0),
    ("void", 2278, 0),
    ("anycompatible", 5077, 0),
    ("anycompatiblearray", 5078, 0),
];

/// The types whose input and output functions have an underscore, as in `date_send`. Drivers choose a codec by these names.
const UNDERSCORED: &str =
    "bit date halfvec interval json jsonb numeric time timestamp timestamptz uuid vector xml";
const CONVERSIONS: [&str; 4] = ["in", "out", "recv", "send"];

/// An object of `pg_type`.
#[derive(Clone)]
pub(super) struct TypeEntry {
    pub(super) oid: u32,
    pub(super) namespace: Namespace,
    pub(super) name: String,
    /// The name in SQL.
    pub(super) shown: String,
    pub(super) length: i32,
    pub(super) element: u32,
    pub(super) array: u32,
    category: &'static str,
    is_preferred: bool,
}

/// An object of `pg_proc`. The input and output functions of types have no declaration, and cannot be called.
pub(super) struct Procedure {
    pub(super) oid: u32,
    pub(super) name: String,
    pub(super) declaration: Option<Arc<Declaration>>,
}

pub(super) static TYPES: LazyLock<Vec<TypeEntry>> = LazyLock::new(|| {
    let vectors = [Element::F32, Element::F16].map(|it| Type::Tensor(TensorType::vector(it, None)));
    let others = OTHER_TYPES.map(|(name, oid, array)| TypeEntry {
        oid,
        name: name.to_owned(),
        shown: if name == "any" { "\"any\"" } else { name }.to_owned(),
        array,
        category: if name == "bit" { "V" } else { "P" },
        ..TypeEntry::new(&Type::Bytea)
    });
    let plain: Vec<_> =
        Type::built_in().chain(vectors).map(|it| TypeEntry::new(&it)).chain(others).collect();
    let arrays = plain.iter().filter(|it| it.array != 0).map(|it| TypeEntry {
        oid: it.array,
        namespace: it.namespace,
        name: format!("_{}", it.name),
        shown: format!("{}[]", it.shown),
        length: -1,
        element: it.oid,
        array: 0,
        category: "A",
        is_preferred: false,
    });
    plain.iter().cloned().chain(arrays).collect()
});

pub(super) static PROCEDURES: LazyLock<Vec<Procedure>> = LazyLock::new(|| {
    let mut stems: Vec<_> = TYPES.iter().map(TypeEntry::stem).collect();
    stems.dedup();
    let conversions =
        stems.iter().flat_map(|stem| CONVERSIONS.map(|it| (format!("{stem}{it}"), None)));
    let declared = functions::declared().iter().chain([built_in()]).flat_map(|all| {
        let names =
            all.names().filter(|it| it.starts_with(|first: char| first.is_ascii_alphabetic()));
        names.flat_map(|name| {
            all.named(name).iter().map(|it| (name.to_owned(), Some(Arc::clone(it))))
        })
    });
    let mut all: Vec<_> = declared.collect();
    let undeclared: Vec<_> =
        conversions.filter(|it| all.iter().all(|known| known.0 != it.0)).collect();
    all.extend(undeclared);
    all.into_iter()
        .zip(PROCEDURE_FIRST..)
        .map(|((name, declaration), oid)| Procedure { oid, name, declaration })
        .collect()
});

pub(super) fn type_entry(oid: i64) -> Option<&'static TypeEntry> {
    TYPES.iter().find(|it| i64::from(it.oid) == oid)
}

pub(super) fn procedure(oid: i64) -> Option<&'static Procedure> {
    PROCEDURES.get(usize::try_from(oid - i64::from(PROCEDURE_FIRST)).ok()?)
}

pub(super) fn procedure_named(name: &str) -> Option<&'static Procedure> {
    PROCEDURES.iter().find(|it| it.name == name)
}

impl TypeEntry {
    fn new(sql_type: &Type) -> Self {
        let (oid, array) = match sql_type.oid() {
            Some(oid) if *sql_type == Type::Unknown => (oid, 0),
            Some(oid) => (oid, sql_type.clone().array().oid().unwrap_or(0)),
            None => (oid::of(sql_type), oid::of(sql_type) + 1),
        };
        let category = match sql_type.category() {
            Category::Array => "A",
            Category::Boolean => "B",
            Category::Composite => "C",
            Category::DateTime => "D",
            Category::Numeric => "N",
            Category::String => "S",
            Category::Timespan => "T",
            Category::Unknown => "X",
            Category::User => "U",
        };
        Self {
            oid,
            // The clients of pgvector look for its types there.
            namespace: if sql_type.oid().is_some() { PG_CATALOG } else { PUBLIC },
            name: sql_type.internal_name().to_owned(),
            shown: sql_type.to_string(),
            length: oid::length(sql_type).into(),
            element: sql_type.element().and_then(Type::oid).unwrap_or(0),
            array,
            category,
            is_preferred: sql_type.is_preferred(),
        }
    }

    /// Returns the start of the names of its input and output functions.
    fn stem(&self) -> String {
        match &*self.name {
            name if name.starts_with('_') => "array_".to_owned(),
            name if self.category == "P" || UNDERSCORED.split(' ').any(|it| it == name) => {
                format!("{name}_")
            }
            name => name.to_owned(),
        }
    }

    pub(super) fn collation(&self) -> u32 {
        let own = type_entry(self.element.into()).unwrap_or(self);
        if own.category == "S" && own.name != "char" { DEFAULT_COLLATION } else { 0 }
    }

    pub(super) fn storage(&self) -> &'static str {
        if self.length < 0 { "x" } else { "p" }
    }

    pub(super) fn row(&self) -> Row {
        let [input, output, receive, send] =
            CONVERSIONS.map(|it| procedure_named(&(self.stem() + it)).map_or(0, |it| it.oid));
        row! {
            oid: self.oid, typname: self.name, typnamespace: self.namespace.oid, typlen: self.length,
            typbyval: (1..=8).contains(&self.length), typtype: if matches!(self.category, "P" | "X") { "p" } else { "b" },
            typcategory: self.category, typispreferred: self.is_preferred, typisdefined: true, typdelim: ",", typelem: self.element,
            typarray: self.array, typinput: input, typoutput: output, typreceive: receive, typsend: send, typalign: "i",
            typstorage: self.storage(), typtypmod: -1, typcollation: self.collation(),
        }
    }
}

impl Procedure {
    /// Returns its row of `pg_proc` and of `information_schema.routines`.
    pub(super) fn row(&self) -> Row {
        let unknown = Signature::new("", vec![Pattern::Any], Pattern::Any);
        let signature = self.declaration.as_ref().map_or(&unknown, |it| &it.signature);
        let implementation = self.declaration.as_ref().map(|it| &it.implementation);
        let kind = match implementation {
            Some(Implementation::Aggregate(_)) => "a",
            Some(Implementation::Window(_)) => "w",
            _ => "f",
        };
        let volatility = match self.declaration.as_ref().map(|it| it.volatility) {
            Some(Volatility::Volatile) => "v",
            Some(Volatility::Stable) => "s",
            _ => "i",
        };
        let types: Vec<_> = signature.parameters.iter().map(pattern_oid).collect();
        let names = &signature.parameter_names;
        row! {
            oid: self.oid, proname: self.name, pronamespace: PG_CATALOG.oid, prolang: INTERNAL_LANGUAGE, procost: 1.0, prokind: kind,
            provariadic: types.last().filter(|_| signature.is_variadic).unwrap_or(&0), proretset: signature.returns_set,
            proisstrict: matches!(implementation, Some(Implementation::Row(_))), provolatile: volatility, proparallel: "s",
            pronargs: types.len(), pronargdefaults: signature.defaults.len(), prorettype: pattern_oid(&signature.result),
            proargtypes: types, proargnames: names.iter().any(|it| !it.is_empty()).then_some(names), prosrc: self.name,
            specific_schema: PG_CATALOG.name, specific_name: format!("{}_{}", self.name, self.oid), routine_schema: PG_CATALOG.name,
            routine_name: self.name, routine_type: (kind == "f").then_some("FUNCTION"), data_type: signature.result.to_string(),
        }
    }
}

fn pattern_oid(pattern: &Pattern) -> u32 {
    let name = match pattern {
        Pattern::Exact(Type::Record(_)) => "record".to_owned(),
        Pattern::Exact(sql_type) => return oid::of(sql_type),
        Pattern::Map => "any".to_owned(),
        other => other.to_string(),
    };
    OTHER_TYPES.iter().find(|it| it.0 == name).map_or(0, |it| it.1)
}
