//! The types `regclass`, `regnamespace` and `regtype`. A value is an OID, which is read from a name and shown as one.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Int32Array, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, plan_err};
use datafusion::execution::FunctionRegistry as _;
use datafusion::logical_expr::{Signature, Volatility};
use datafusion::prelude::SessionContext;
use pyralog_engine::scalar_function;

use super::definitions::Definitions;
use super::identifiers::{folded, split_name};
use super::type_names::type_oid;

/// One of the types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Class,
    Namespace,
    Type,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Class, Self::Namespace, Self::Type];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Class => "regclass",
            Self::Namespace => "regnamespace",
            Self::Type => "regtype",
        }
    }

    /// Returns the query for the OID, the schema and the name of each object in the shared catalog.
    pub(super) fn query(self) -> &'static str {
        match self {
            Self::Class => {
                "SELECT c.oid, nspname::TEXT, relname::TEXT
                 FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace"
            }
            Self::Namespace => {
                "SELECT oid, 'public'::TEXT, nspname::TEXT FROM pg_catalog.pg_namespace"
            }
            Self::Type => "SELECT oid, 'pg_catalog'::TEXT, typname::TEXT FROM pg_catalog.pg_type",
        }
    }

    fn find(self, text: &str, definitions: &Definitions) -> Option<i32> {
        let text = folded(text.trim());
        if let Some(oid) = type_oid(&text).filter(|_| self == Self::Type) {
            return Some(oid.cast_signed());
        }
        let (schema, name) = split_name(&text);
        [schema, "pg_catalog"].into_iter().find_map(|it| definitions.oid_named(self, it, &name))
    }

    fn cast(self, text: &str, definitions: &Definitions) -> Result<Option<i32>> {
        match text.parse().ok().or_else(|| self.find(text, definitions)) {
            Some(oid) => Ok(Some(oid)),
            // Sequences and some system tables exist in `PostgreSQL`, but are not listed here.
            None if text.contains("pg_") || text.trim_end_matches('"').ends_with("_seq") => {
                Ok(None)
            }
            None if self == Self::Class => plan_err!("table '{text}' not found"),
            None => plan_err!("'{text}' is not the name of a {}", self.name()),
        }
    }
}

/// Adds `to_regclass`, the cast `pg_regclass`, its inverse `pg_regclass_name`, and these functions for the other types.
pub(super) fn register(context: &SessionContext, definitions: &Arc<Definitions>) {
    for kind in Kind::ALL {
        let add = |name: String, result, body: fn(Kind, &ArrayRef, &Definitions) -> _| {
            let (signature, known) =
                (Signature::any(1, Volatility::Stable), Arc::clone(definitions));
            let body = move |arguments: &[ArrayRef]| body(kind, &arguments[0], &known);
            context.register_udf(scalar_function(&name, signature, Some(result), body));
        };
        add(format!("to_{}", kind.name()), DataType::Int32, |kind, texts, known| {
            oids(texts, |text| Ok(kind.find(text, known)))
        });
        add(format!("pg_{}", kind.name()), DataType::Int32, |kind, texts, known| {
            oids(texts, |text| kind.cast(text, known))
        });
        add(format!("pg_{}_name", kind.name()), DataType::Utf8, names);
    }
    // No table is a partition, so it is its only ancestor.
    if let Ok(cast) = context.udf("pg_regclass") {
        context.register_udf(cast.as_ref().clone().with_aliases(["pg_partition_ancestors"]));
    }
}

fn oids(texts: &ArrayRef, oid: impl Fn(&str) -> Result<Option<i32>>) -> Result<ArrayRef> {
    let texts = cast(texts, &DataType::Utf8)?;
    let oids = texts.as_string::<i32>().iter().map(|text| text.map_or(Ok(None), &oid));
    Ok(Arc::new(oids.collect::<Result<Int32Array>>()?))
}

fn names(kind: Kind, oids: &ArrayRef, definitions: &Definitions) -> Result<ArrayRef> {
    if oids.data_type().is_nested() {
        return plan_err!("a list of {} cannot be shown: select its elements", kind.name());
    }
    let (oids, known) = (cast(oids, &DataType::Int64)?, definitions.texts.get(kind.name()));
    let name = |oid: i64| match known.and_then(|it| it.get(&(oid, 0))) {
        Some(name) => name.clone(),
        None if oid == 0 => "-".to_owned(),
        None => oid.to_string(),
    };
    let names = oids.as_primitive::<Int64Type>().iter().map(|oid| oid.map(name));
    Ok(Arc::new(names.collect::<StringArray>()))
}
