//! Tests the names, types and errors that the binder finds. No plan is executed.

use std::fmt::Write as _;
use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::logical_expr::LogicalTableSource;
use pyralog_values::{Result, Type};

use crate::ast::{self, ObjectName};
use crate::functions::built_in;
use crate::syntax::{Statement, dotted, parse, referenced_tables};
use crate::{Binder, Catalog, Options, Relation, Table};

/// The table `users` and the log `events`.
struct Shop;

impl Catalog for Shop {
    fn relation(&self, name: &ObjectName) -> Result<Option<Relation>> {
        let client = Type::Record([("userId".to_owned(), Type::BigInt)].into());
        let columns = match &*dotted(name) {
            "users" => {
                vec![("id", Type::Integer), ("Name", Type::Text), ("price", Type::Decimal(6, 2))]
            }
            "events" => vec![
                ("id", Type::BigInt),
                ("Status", Type::Mixed),
                ("at", Type::TimestampText),
                ("client", client),
            ],
            _ => return Ok(None),
        };
        let schema =
            Schema::new(columns.iter().map(|(name, it)| it.field(name)).collect::<Vec<_>>());
        let mut table =
            Table::new(dotted(name), Arc::new(LogicalTableSource::new(Arc::new(schema))));
        table.has_foreign_names = table.name == "events";
        table.primary_key.extend((table.name == "users").then(|| "id".to_owned()));
        Ok(Some(Relation::Table(table)))
    }
}

/// Returns the columns and then the parameters of a query, or the code of its error.
fn describe(sql: &str) -> String {
    let Statement::Statement(statement) = parse(sql).unwrap().remove(0) else { panic!("{sql}") };
    let ast::Statement::Query(query) = *statement else { panic!("{sql}") };
    let mut binder = Binder::new(&Shop, Options::default());
    let bound = match binder.query(&query) {
        Ok(bound) => bound,
        Err(error) => return error.code.to_owned(),
    };
    for (field, (name, sql_type)) in bound.plan.schema().fields().iter().zip(&bound.columns) {
        assert_eq!(*field.data_type(), sql_type.arrow(), "{name} of {sql}");
    }
    let mut text = bound
        .columns
        .iter()
        .map(|(name, it)| format!("{name} {it}"))
        .collect::<Vec<_>>()
        .join(", ");
    for parameter in binder.parameter_types() {
        write!(text, "; {parameter}").unwrap();
    }
    text
}

fn check(cases: &[(&str, &str)]) {
    for (sql, expected) in cases {
        assert_eq!(describe(sql), *expected, "{sql}");
    }
}

#[test]
fn expressions_have_the_types_and_names_of_postgresql() {
    check(&[
        (
            "SELECT 1, 3000000000, 1.5, 3 ^ 2",
            "?column? integer, ?column? bigint, ?column? numeric, ?column? double precision",
        ),
        (
            "SELECT sum(id), avg(id), count(*), max(price) FROM users",
            "sum bigint, avg numeric, count bigint, max numeric",
        ),
        (
            "SELECT 1::real + 1, id::text, '1'::int2 FROM users",
            "?column? double precision, id text, int2 smallint",
        ),
        ("SELECT 1 UNION SELECT 2.5 UNION SELECT NULL", "?column? numeric"),
        ("SELECT CASE WHEN true THEN DATE 'epoch' ELSE now() END", "now timestamp with time zone"),
        ("SELECT * FROM unnest(ARRAY['a']) WITH ORDINALITY AS u", "u text, ordinality bigint"),
    ]);
}

#[test]
fn only_foreign_names_match_in_another_case() {
    check(&[
        ("SELECT status, client.userid FROM events", "Status mixed, userId bigint"),
        ("SELECT status FROM (SELECT * FROM events) AS e", "Status mixed"),
        ("SELECT \"status\" FROM events", "42703"),
        ("SELECT Name FROM users", "42703"),
        ("SELECT id AS userId FROM users", "userid integer"),
    ]);
}

#[test]
fn parameters_get_their_types_from_the_resolution_of_calls() {
    check(&[
        (
            "SELECT left($1, $2) FROM users WHERE price > $3 LIMIT $4",
            "left text; text; integer; numeric; bigint",
        ),
        (
            "SELECT now() + $1 AS t FROM users WHERE id = ANY ($2)",
            "t timestamp with time zone; interval; integer[]",
        ),
        ("SELECT $1", "?column? text; text"),
    ]);
}

#[test]
fn invalid_statements_have_the_codes_of_postgresql() {
    check(&[
        ("SELECT id FROM users, events", "42702"),
        ("SELECT * FROM users, (SELECT price) AS s", "42703"),
        ("SELECT * FROM users, users", "42712"),
        ("SELECT * FROM nothing", "42P01"),
        ("SELECT id + \"Name\" FROM users", "42883"),
        ("SELECT status + 1 FROM events", "42883"),
        ("SELECT 1 UNION SELECT true", "42804"),
        ("SELECT 1 + 'a'", "22P02"),
        ("SELECT price FROM users GROUP BY id", "price numeric"),
        ("SELECT (SELECT at) FROM events GROUP BY id", "42803"),
        ("SELECT 1 FROM users WHERE count(*) > 1", "42803"),
        ("SELECT sum(rank() OVER ()) FROM users", "42P20"),
        ("WITH RECURSIVE r AS (SELECT 1 UNION SELECT 1 FROM r, r AS s) SELECT * FROM r", "42P19"),
    ]);
}

#[test]
fn nested_repetitions_are_refused_before_they_grow() {
    let nested = (0..40).fold("id".to_owned(), |inner, _| format!("coalesce({inner}, 1)"));
    assert_eq!(describe(&format!("SELECT {nested} FROM users")), "54001");
}

#[test]
fn with_queries_hide_tables_only_where_they_are_visible() {
    let sql = "WITH a AS (SELECT * FROM a, b), b AS (SELECT * FROM a) SELECT * FROM b, c, unnest(x), f(1)";
    let tables: Vec<_> = referenced_tables(&parse(sql).unwrap()[0]).iter().map(dotted).collect();
    assert_eq!(tables, ["a", "b", "c"]);
}

#[test]
fn no_two_overloads_have_the_same_parameters() {
    for name in built_in().names().filter(|it| !it.starts_with('$')) {
        let kind = |it: &crate::functions::Declaration| {
            matches!(it.implementation, crate::functions::Implementation::Window(_))
        };
        for (position, first) in built_in().named(name).iter().enumerate() {
            let mut later = built_in().named(name)[position + 1..].iter();
            let is_same = later.any(|it| {
                (&it.signature.parameters, it.signature.is_variadic, kind(it))
                    == (&first.signature.parameters, first.signature.is_variadic, kind(first))
            });
            assert!(!is_same, "{:?}", first.signature);
        }
    }
}
