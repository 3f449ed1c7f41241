//! Tests of the privileges on single tables of a database.

use crate::accounts::{ANN, Protocol, ROOT, TOKEN, World, assert_refused};

/// Returns servers with two tables in the default database, on which `ann` has no privileges.
fn world() -> World {
    let world = World::new();
    world.grant(&["read:query"]);
    let schema = "CREATE TABLE pay (id INT PRIMARY KEY, word TEXT); INSERT INTO pay VALUES (1, 'gold');
        CREATE TABLE notes (id INT PRIMARY KEY, pay_id INT, word TEXT); INSERT INTO notes VALUES (1, 1, 'tea');
        CREATE SCHEMA CATEGORY c AS (ARROW paid: notes (pay_id) -> pay)";
    world.sql(Protocol::Postgres, ROOT, schema).unwrap();
    world
}

#[test]
fn each_statement_needs_its_privilege_until_that_is_revoked() {
    let world = world();
    let root = |sql: String| world.sql(Protocol::Postgres, ROOT, &sql).unwrap();
    for (privilege, sql) in [
        ("SELECT", "SELECT word FROM notes WHERE id = 1"),
        ("SELECT", "SELECT max(word) FROM notes AS OF (now())"),
        ("INSERT", "INSERT INTO notes VALUES (2, 1, 'x') ON CONFLICT DO NOTHING"),
        ("UPDATE", "UPDATE notes SET word = 'y' WHERE id = 2"),
        ("DELETE", "DELETE FROM notes WHERE id > 1"),
    ] {
        root(format!("GRANT ALL ON notes TO ann; REVOKE {privilege} ON notes FROM ann"));
        let words = format!("ann lacks the privilege {privilege} on `notes`");
        assert_refused(world.sql(Protocol::Postgres, ANN, sql), "42501", &words);
        assert_refused(world.sql(Protocol::WebSocket, ANN, sql), "-32002", &words);
        root(format!("GRANT {privilege} ON notes TO ann"));
        for (protocol, who) in [(Protocol::Postgres, ANN), (Protocol::WebSocket, TOKEN)] {
            world.sql(protocol, who, sql).unwrap();
        }
    }
}

#[test]
fn privileges_on_one_table_give_no_access_to_others_or_to_definitions() {
    let world = world();
    let (root, ann) = (
        |sql| world.sql(Protocol::Postgres, ROOT, sql).unwrap(),
        |sql| world.sql(Protocol::Postgres, ANN, sql),
    );
    root("GRANT ALL ON notes TO ann");
    for sql in [
        "SELECT word FROM pay",
        "SELECT word FROM pay, information_schema.tables",
        "SELECT word FROM KEYSPACE pay p",
        "UPDATE notes SET word = (SELECT max(word) FROM pay)",
        "VERIFY SCHEMA c",
        "GRANT SELECT ON pay TO ann",
        "TRUNCATE notes",
        "CREATE CHANGEFEED FOR notes",
        "DROP SCHEMA CATEGORY c",
        "CREATE SCHEMA CATEGORY d AS (OBJECT notes)",
        "MIGRATE SCHEMA c USING (RENAME COLUMN notes.word TO w)",
        "EXPLAIN MIGRATION c USING (DROP COLUMN pay.word)",
        "EXPLAIN MIGRATION c",
    ] {
        assert_refused(world.sql(Protocol::WebSocket, ANN, sql), "-32002", "ann lacks");
    }
    assert!(!ann("SHOW SCHEMA").unwrap().contains("table  pay"));
    assert!(!ann("SELECT table_name FROM information_schema.tables").unwrap().contains("pay"));
    root("GRANT SELECT ON pay TO ann; MIGRATE SCHEMA c USING (RENAME TABLE pay TO wages)");
    assert_eq!(ann("VERIFY SCHEMA c").unwrap() + &ann("SELECT word FROM wages").unwrap(), "gold ");
    world.grant(&["read:query", "manage:log:_db.pyralog"]);
    ann("MIGRATE SCHEMA c ROLLBACK").unwrap();
}

#[test]
fn the_catalog_reports_privileges() {
    let world = world();
    let sql = |who, sql: &str| world.sql(Protocol::Postgres, who, sql);
    sql(ROOT, "GRANT SELECT, UPDATE ON notes TO ann; GRANT INSERT ON notes TO bob").unwrap();
    for (arguments, expected) in [
        ("'notes', 'select'", "t "),
        ("'ann', 'public.\"notes\"', 'DELETE, UPDATE'", "t "),
        ("'notes', 'INSERT'", "f "),
        ("'pay', 'SELECT'", "f "),
        ("'pg_catalog.pg_class', 'SELECT'", "t "),
    ] {
        assert_eq!(
            sql(ANN, &format!("SELECT has_table_privilege({arguments})")).unwrap(),
            expected,
            "{arguments}"
        );
    }
    let by_oid = "SELECT has_table_privilege(oid, 'UPDATE'), has_table_privilege(oid, 'DELETE') FROM pg_class WHERE relname = 'notes'";
    assert_eq!(sql(ANN, by_oid).unwrap(), "t f ");
    assert!(sql(ROOT, "SELECT has_table_privilege('ann', 'pay', 'SELECT')").is_err());
    let schema =
        "SELECT has_schema_privilege('public', 'USAGE'), has_schema_privilege('public', 'CREATE')";
    assert_eq!([ANN, ROOT].map(|who| sql(who, schema).unwrap()), ["t f ", "t t "]);
    let database = "SELECT has_database_privilege(datname, 'CONNECT'), has_database_privilege(oid, 'CREATE') FROM pg_database";
    assert_eq!([ANN, ROOT].map(|who| sql(who, database).unwrap()), ["t f ", "t t "]);
    let grants =
        "SELECT grantee, privilege_type FROM information_schema.table_privileges ORDER BY 1, 2";
    assert_eq!(sql(ANN, grants).unwrap(), "ann SELECT ann UPDATE ");
    assert_eq!(sql(ROOT, grants).unwrap(), "ann SELECT ann UPDATE bob INSERT ");
}

#[test]
fn sparql_needs_the_privileges_on_its_store() {
    let world = world();
    let root = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql).unwrap();
    root("CREATE RDF STORE r");
    for (privilege, sql) in [
        ("SELECT", "SELECT * FROM SPARQL(r, 'ASK {}')"),
        ("SELECT", "SELECT * FROM SPARQL(r AS OF (now()), 'ASK {}')"),
        ("INSERT", "SPARQL r 'INSERT DATA { <a:s> <a:p> 1 }'"),
        ("DELETE", "SPARQL r 'DROP ALL'"),
    ] {
        root(&format!("GRANT ALL ON r TO ann; REVOKE {privilege} ON r FROM ann"));
        assert_refused(world.sql(Protocol::Postgres, ANN, sql), "42501", "ann lacks");
        root(&format!("GRANT {privilege} ON r TO ann"));
        world.sql(Protocol::Postgres, ANN, sql).unwrap();
    }
}

#[test]
fn a_login_does_not_delay_the_times_of_commits() {
    let world = world();
    let root = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql).unwrap();
    let time = root("SELECT now(); UPDATE pay SET word = 'lead'");
    assert_eq!(root(&format!("SELECT word FROM pay AS OF '{}'", time.trim())), "gold ");
}

#[test]
fn a_stored_view_is_shared_and_needs_its_tables() {
    let world = world();
    let (root, ann) = (
        |sql| world.sql(Protocol::Postgres, ROOT, sql),
        |sql| world.sql(Protocol::Postgres, ANN, sql),
    );
    root("CREATE VIEW words (w) AS SELECT upper(word) FROM notes; GRANT SELECT ON pay TO ann")
        .unwrap();
    root("CREATE VIEW every AS SELECT * FROM words UNION ALL SELECT word FROM pay").unwrap();
    let (read, list) = (
        "SELECT * FROM every ORDER BY w",
        "SELECT table_name FROM information_schema.views ORDER BY 1",
    );
    assert_eq!(root(read).unwrap(), "TEA gold ");
    // A new process has only what the log stores.
    let rows = world.sql(Protocol::CommandLine, ROOT, &format!("USE pyralog; {read}")).unwrap();
    assert!(rows.ends_with("{\"w\":\"TEA\"}\n{\"w\":\"gold\"}\n"), "{rows}");

    assert_refused(ann(read), "42501", "ann lacks the privilege SELECT on `notes`");
    assert_eq!(ann(list).unwrap(), "");
    root("GRANT SELECT ON notes TO ann").unwrap();
    assert_eq!(ann(read).unwrap() + &ann(list).unwrap(), "TEA gold every words ");
    for sql in ["DROP VIEW every", "CREATE OR REPLACE VIEW words AS SELECT 'x' AS w"] {
        assert_refused(ann(sql), "42501", "ann lacks");
    }

    for sql in ["DROP VIEW words", "DROP TABLE pay", "ALTER TABLE notes DROP COLUMN word"] {
        assert_refused(root(sql), "2BP01", "depends on");
    }
    assert_refused(root("DELETE FROM words"), "42809", "is a view");
    root("BEGIN; DROP VIEW words CASCADE; ROLLBACK").unwrap();
    root("ALTER TABLE notes ADD COLUMN more INT; UPDATE notes SET word = 'ale'").unwrap();
    assert_eq!(ann(read).unwrap(), "ALE gold ");
    root("DROP VIEW words CASCADE").unwrap();
    assert_refused(root(read), "42P01", "every");
}
