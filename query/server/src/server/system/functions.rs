//! The functions that describe the connection and the objects of the catalog.

use std::sync::{Arc, LazyLock};

use datafusion::sql::sqlparser::keywords::ALL_KEYWORDS;
use pyralog_sql::ast::ContextModifier;
use pyralog_sql::functions::{Arguments, Functions, Signature, quote_identifier as quote};
use pyralog_values::{Datum, Error, Result};

use super::objects::{procedure, type_entry};
use super::rows::UTF8;
use super::snapshot::{Class, Kind, PG_CATALOG, PUBLIC, ROLE, Snapshot};
use super::{modifiers, names, privileges};
use crate::server::session::ConnectionSession;

/// The functions that return null, because nothing has a comment, all tables of a database share their storage, and the catalog lists
/// no objects of the other kinds.
const UNKNOWN: [&str; 17] = [
    "obj_description(oid, name = '') text",
    "col_description(oid, int4) text",
    "shobj_description(oid, name) text",
    "pg_database_size(name) int8",
    "pg_database_size(oid) int8",
    "pg_indexes_size(regclass) int8",
    "pg_relation_size(regclass, text = 'main') int8",
    "pg_table_size(regclass) int8",
    "pg_total_relation_size(regclass) int8",
    "pg_stat_get_numscans(oid) int8",
    "pg_tablespace_location(oid) text",
    "pg_get_function_sqlbody(oid) text",
    "pg_get_partkeydef(oid) text",
    "pg_get_ruledef(oid, bool = 'false') text",
    "pg_get_statisticsobjdef(oid) text",
    "pg_get_statisticsobjdef_columns(oid) text",
    "pg_get_triggerdef(oid, bool = 'false') text",
];

/// Returns the functions of [`of_session`] and of [`of_catalog`], for their names and signatures.
pub(super) fn declared() -> &'static [Functions; 2] {
    static ALL: LazyLock<[Functions; 2]> = LazyLock::new(|| {
        [of_session(String::new(), &ConnectionSession::default()), of_catalog(&Arc::default())]
    });
    &ALL
}

/// Returns the functions that need no snapshot.
pub(super) fn of_session(user: String, session: &ConnectionSession) -> Functions {
    let mut all = Functions::default();
    let mut constant = |signature: &str, value: Datum<'static>| {
        all.row(signature, move |_| Ok(value.clone())).stable();
    };
    for name in ["current_user", "current_role", "session_user"] {
        constant(&format!("{name}() name"), user.clone().into());
    }
    constant("user() name", user.into());
    constant(
        "version() text",
        concat!("PostgreSQL 15.0 (Pyralog ", env!("CARGO_PKG_VERSION"), ")").into(),
    );
    constant("current_schema() name", PUBLIC.name.into());
    constant("pg_backend_pid() int4", session.process_id.into());
    constant("pg_is_in_recovery() bool", false.into());
    constant("pg_my_temp_schema() oid", 0.into());
    constant("pg_is_other_temp_schema(oid) bool", false.into());
    constant("pg_client_encoding() name", "UTF8".into());
    constant("pg_advisory_unlock_all() text", "".into());
    all.row("current_schemas(bool) name[]", |it| {
        Ok(it[0].bool().then_some(PG_CATALOG.name).into_iter().chain([PUBLIC.name]).collect())
    });
    all.row("pg_encoding_to_char(int4) name", |it| {
        Ok(if it[0].int() == i64::from(UTF8) { "UTF8" } else { "" }.into())
    });
    all.row("pg_size_pretty(int8) text", |it| Ok(pretty_size(it[0].int()).into()));
    all.sql("pg_size_pretty(numeric) text", "pg_size_pretty($1::int8)");
    all.sql("pg_size_pretty(int4) text", "pg_size_pretty($1::int8)");
    all.row("pg_get_keywords() setof (word text, catcode char)", |_| {
        let words = ALL_KEYWORDS.iter().map(|it| it.to_lowercase());
        Ok(words
            .map(|word| {
                let category = if quote(&word) == word { "U" } else { "R" };
                Datum::List(vec![word.into(), category.into()])
            })
            .collect())
    });
    all.row("pg_options_to_table(text[]) setof (option_name text, option_value text)", |it| {
        let options = it.at(0).list().iter().filter_map(Datum::non_null).map(Datum::text);
        let pairs = options.map(|it| {
            it.split_once('=').map_or([Some(it), None], |(name, value)| [Some(name), Some(value)])
        });
        Ok(pairs.map(Datum::from_iter).collect())
    });
    for (array, element) in [
        ("int2vector", "int2"),
        ("oidvector", "oid"),
        ("int2[]", "int2"),
        ("int4[]", "int4"),
        ("oid[]", "oid"),
        ("text[]", "text"),
    ] {
        all.row(&format!("_pg_expandarray({array}) setof (x {element}, n int4)"), |it| {
            Ok(it
                .at(0)
                .list()
                .iter()
                .zip(1_i64..)
                .map(|(value, position)| vec![value.borrowed(), position.into()])
                .collect())
        });
    }
    declare_settings(&mut all, session);
    all
}

fn declare_settings(all: &mut Functions, session: &ConnectionSession) {
    let get = |session: &ConnectionSession, name: &str| {
        session.variables.read(|it| it.get(name).map(str::to_owned))
    };
    let (reader, writer) = (session.clone(), session.clone());
    all.row("current_setting(text, bool = 'false') text", move |it| {
        match get(&reader, it.text(0)) {
            // A name without a dot may be that of a parameter that only PostgreSQL has, for which drivers expect no error.
            None if !it[1].bool() && it.text(0).contains('.') => {
                Err(Error::new("42704", format!("the parameter {:?} has not been set", it.text(0))))
            }
            value => Ok(value.into()),
        }
    })
    .stable();
    all.row_with_nulls("set_config(text, text, bool) text", move |it| {
        let name = it[0]
            .non_null()
            .ok_or_else(|| Error::new("22004", "set_config needs the name of a parameter"))?
            .text();
        let scope = if it[2].non_null().is_some_and(Datum::bool) {
            ContextModifier::Local
        } else {
            ContextModifier::Session
        };
        writer.set(name, it[1].non_null().map(Datum::text), scope).map_err(|failure| {
            let code =
                ["0A000", "42704", "54000"].into_iter().find(|it| failure.sqlstate() == Some(it));
            Error {
                hint: failure.advice().map(Into::into),
                ..Error::new(code.unwrap_or("22023"), failure.message())
            }
        })?;
        Ok(get(&writer, name).into())
    })
    .volatile();
}

/// Returns the functions that describe the objects of a snapshot.
pub(super) fn of_catalog(snapshot: &Arc<Snapshot>) -> Functions {
    let mut all = Functions::default();
    let mut add =
        |signature: &str, body: fn(&Snapshot, &Arguments<'_>) -> Result<Datum<'static>>| {
            let snapshot = Arc::clone(snapshot);
            all.row(signature, move |it| body(&snapshot, it)).stable();
        };
    for signature in UNKNOWN {
        add(signature, |_, _| Ok(Datum::Null));
    }
    for signature in ["current_database() name", "current_catalog() name"] {
        add(signature, |known, _| Ok(known.database.clone().into()));
    }
    add("pg_get_userbyid(oid) name", |known, it| {
        Ok(if it[0].int() == i64::from(ROLE) {
            known.user.clone()
        } else {
            format!("unknown (OID={})", it[0].int())
        }
        .into())
    });
    add("pg_table_is_visible(oid) bool", |known, it| {
        Ok(known.class(it[0].int()).map(Class::is_visible).into())
    });
    add("pg_type_is_visible(oid) bool", |_, it| Ok(type_entry(it[0].int()).map(|_| true).into()));
    for kind in ["collation", "function", "opclass", "operator"] {
        add(&format!("pg_{kind}_is_visible(oid) bool"), |_, _| Ok(true.into()));
    }
    add("pg_relation_is_publishable(regclass) bool", |_, _| Ok(false.into()));
    add("pg_partition_ancestors(regclass) setof regclass", |_, _| Ok(Datum::List(Vec::new())));
    // The catalog holds expressions as SQL already.
    add("pg_get_expr(text, oid, bool = 'false') text", |_, it| Ok(it[0].clone().into_owned()));
    add("pg_get_constraintdef(oid, bool = 'false') text", |known, it| {
        let constraint =
            it[0].int().try_into().ok().and_then(|oid: u32| known.constraints.get(&oid));
        Ok(constraint.map(|it| format!("{} {}", it.kind, it.details)).into())
    });
    add("pg_get_indexdef(oid, int4 = '0', bool = 'false') text", |known, it| {
        let Some(Class { kind: Kind::Index(index), .. }) = known.class(it[0].int()) else {
            return Ok(Datum::Null);
        };
        let element = usize::try_from(it[1].int() - 1).ok().and_then(|at| index.elements.get(at));
        Ok(if it[1].int() == 0 {
            index.definition.clone()
        } else {
            element.map_or_default(|it| it.1.clone())
        }
        .into())
    });
    for signature in [
        "pg_get_viewdef(oid, bool = 'false') text",
        "pg_get_viewdef(oid, int4) text",
        "pg_get_viewdef(text, bool = 'false') text",
    ] {
        add(signature, |known, it| {
            let class = if let Datum::Text(name) = &it[0] {
                Some(known.relation(name)?)
            } else {
                known.class(it[0].int())
            };
            Ok(if let Some(Class { kind: Kind::View(query), .. }) = class {
                format!("{query};").into()
            } else {
                Datum::Null
            })
        });
    }
    add("pg_get_serial_sequence(text, text) text", serial_sequence);
    add("pg_get_function_result(oid) text", |_, it| {
        Ok(signature_of(it)
            .map(|it| format!("{}{}", if it.returns_set { "SETOF " } else { "" }, it.result))
            .into())
    });
    for signature in
        ["pg_get_function_arguments(oid) text", "pg_get_function_identity_arguments(oid) text"]
    {
        add(signature, |_, it| {
            Ok(signature_of(it)
                .map(|it| {
                    it.parameters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
                })
                .into())
        });
    }
    all.row_with_nulls("format_type(oid, int4) text", |it| {
        Ok(it[0]
            .non_null()
            .map(|oid| modifiers::format(oid.int(), it[1].non_null().map(Datum::int)))
            .into())
    });
    names::declare(&mut all, snapshot);
    privileges::declare(&mut all, snapshot);
    all
}

fn serial_sequence(known: &Snapshot, arguments: &Arguments<'_>) -> Result<Datum<'static>> {
    let (table, name) = (known.relation(arguments.text(0))?, arguments.text(1));
    match table.columns.iter().find(|it| it.name == name) {
        Some(column) => {
            Ok(column.sequence.as_ref().map(|it| format!("public.{}", quote(&it.name))).into())
        }
        // The columns of a log may not have been inferred.
        None if matches!(table.kind, Kind::Log { .. }) => Ok(Datum::Null),
        None => Err(Error::new("42703", format!("table `{}` has no column `{name}`", table.name))),
    }
}

fn signature_of(arguments: &Arguments<'_>) -> Option<&'static Signature> {
    Some(&procedure(arguments[0].int())?.declaration.as_ref()?.signature)
}

/// Rounds a size to the first unit in which it is less than 10,240.
fn pretty_size(bytes: i64) -> String {
    const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];
    let rounded = |power: usize| (bytes.unsigned_abs() + (1 << (10 * power)) / 2) >> (10 * power);
    let power = (0..UNITS.len()).find(|it| rounded(*it) < 10_240).unwrap_or(UNITS.len() - 1);
    format!("{}{} {}", if bytes < 0 { "-" } else { "" }, rounded(power), UNITS[power])
}
