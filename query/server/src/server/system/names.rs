//! The types `regclass`, `regtype`, `regnamespace`, `regproc` and `regrole`. A value is an OID that is shown as a name.

use std::sync::Arc;

use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;
use pyralog_sql::declared_type;
use pyralog_sql::functions::{Functions, quote_identifier as quote};
use pyralog_values::{Error, OidKind, Result, Type};

use super::modifiers;
use super::objects::{TYPES, procedure, procedure_named, type_entry};
use super::snapshot::{Class, NAMESPACES, Namespace, PG_CATALOG, PUBLIC, ROLE, Snapshot};
use crate::limits::TYPE_NAME_BYTES_MAX;

/// The types, each with the word for its objects and the SQLSTATE for a missing one.
const KINDS: [(OidKind, &str, &str); 5] = [
    (OidKind::Class, "table", "42P01"),
    (OidKind::Type, "type", "42704"),
    (OidKind::Namespace, "schema", "3F000"),
    (OidKind::Procedure, "function", "42883"),
    (OidKind::Role, "role", "42704"),
];

/// Declares `regclassin`, `regclassout` and `to_regclass`, and the same for the other types.
pub(super) fn declare(all: &mut Functions, snapshot: &Arc<Snapshot>) {
    for (kind, noun, code) in KINDS {
        let (name, [reader, finder, writer]) =
            (Type::Oid(kind).internal_name(), [snapshot; 3].map(Arc::clone));
        all.row(&format!("{name}in(text) {name}"), move |it| {
            let text = it.text(0);
            let oid = if text == "-" {
                Some(0)
            } else {
                text.parse().ok().or_else(|| reader.find(kind, text))
            };
            oid.map(Into::into).ok_or_else(|| missing(code, noun, text))
        })
        .stable()
        .partial();
        all.row(&format!("to_{name}(text) {name}"), move |it| {
            Ok(finder.find(kind, it.text(0)).into())
        })
        .stable();
        all.row(&format!("{name}out({name}) text"), move |it| {
            let oid = it[0].int();
            Ok(writer
                .name(kind, oid)
                .unwrap_or_else(|| if oid == 0 { "-".to_owned() } else { oid.to_string() })
                .into())
        })
        .stable();
    }
}

fn missing(code: &'static str, noun: &str, name: &str) -> Error {
    Error::new(code, format!("there is no {noun} `{name}`"))
}

impl Snapshot {
    /// Returns the relation that SQL text names.
    pub(super) fn relation(&self, text: &str) -> Result<&Class> {
        let (namespace, name) = split(text);
        let path = namespace.map_or([PG_CATALOG, PUBLIC], |it| [it; 2]);
        path.into_iter()
            .find_map(|it| self.class_named(it, &name))
            .ok_or_else(|| missing("42P01", "table", text))
    }

    fn find(&self, kind: OidKind, text: &str) -> Option<u32> {
        let (namespace, name) = split(text);
        match kind {
            OidKind::Class => self.relation(text).ok().map(|it| it.oid),
            OidKind::Type => declared_oid(text).or_else(|| {
                let entry = TYPES.iter().find(|it| {
                    it.name == name.trim_end_matches("[]")
                        && namespace.is_none_or(|own| own == it.namespace)
                })?;
                Some(if name.ends_with("[]") { entry.array } else { entry.oid })
                    .filter(|it| *it != 0)
            }),
            OidKind::Namespace => {
                NAMESPACES.iter().find(|it| namespace.is_none() && it.name == name).map(|it| it.oid)
            }
            OidKind::Procedure => procedure_named(&name).map(|it| it.oid),
            OidKind::Role => (name == self.user).then_some(ROLE),
            OidKind::Plain => None,
        }
    }

    fn name(&self, kind: OidKind, oid: i64) -> Option<String> {
        match kind {
            OidKind::Class => self.class(oid).map(|it| {
                let is_found = it.is_visible()
                    && (it.namespace == PG_CATALOG
                        || self.class_named(PG_CATALOG, &it.name).is_none());
                if is_found {
                    quote(&it.name)
                } else {
                    format!("{}.{}", it.namespace.name, quote(&it.name))
                }
            }),
            OidKind::Type => type_entry(oid).map(|it| it.shown.clone()),
            OidKind::Namespace => {
                NAMESPACES.iter().find(|it| i64::from(it.oid) == oid).map(|it| it.name.to_owned())
            }
            OidKind::Procedure => procedure(oid).map(|it| it.name.clone()),
            OidKind::Role => (oid == i64::from(ROLE)).then(|| quote(&self.user)),
            OidKind::Plain => None,
        }
    }
}

/// Returns the OID of a type that a cast could name, such as `double precision[]`.
fn declared_oid(text: &str) -> Option<u32> {
    let text = Some(text).filter(|it| it.len() <= TYPE_NAME_BYTES_MAX)?;
    let mut parser = Parser::new(&PostgreSqlDialect {}).try_with_sql(text).ok()?;
    let sql_type = declared_type(&parser.parse_data_type().ok()?).ok()?.sql_type;
    (parser.peek_token().token == Token::EOF)
        .then(|| sql_type.oid().unwrap_or_else(|| modifiers::entry(&sql_type).oid))
}

/// Splits SQL text such as `public."Orders"` into a schema and a name. Other dots belong to the name, as in that of a log.
pub(super) fn split(text: &str) -> (Option<Namespace>, String) {
    let unquoted = |part: &str| {
        let quoted = part.trim().strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        quoted.map_or_else(|| part.trim().to_ascii_lowercase(), |it| it.replace("\"\"", "\""))
    };
    let qualified = text.split_once('.').and_then(|(schema, name)| {
        Some((NAMESPACES.into_iter().find(|it| it.name == unquoted(schema))?, name))
    });
    qualified.map_or_else(
        || (None, unquoted(text)),
        |(namespace, name)| (Some(namespace), unquoted(name)),
    )
}
