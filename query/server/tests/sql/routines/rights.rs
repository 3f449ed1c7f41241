//! The rights with which code on the server runs.

use crate::accounts::{ANN, Protocol, ROOT, World, assert_refused};

/// Returns servers on which `ann` may only insert into `notes`.
fn world() -> World {
    let world = World::new();
    world.grant(&["read:query"]);
    let schema = r#"CREATE TABLE pay (word TEXT); INSERT INTO pay VALUES ('gold'); CREATE TABLE notes (word TEXT);
        CREATE MODULE m AS $$
          (def hidden 1)
          (defproc run [text] (execute (sql text)))
          (deffunction one {:returns "int"} [] hidden)
          (deftrigger copy {:on :notes :when [:insert]} [_ new]
            (if (= "log" (:word new)) (execute (from :secret)) (insert! :pay new))) $$"#;
    world.sql(Protocol::Postgres, ROOT, schema).unwrap();
    world
}

#[test]
fn procedures_have_the_privileges_of_the_caller_and_triggers_those_of_the_database() {
    let world = world();
    let [root, ann] = [ROOT, ANN].map(|who| {
        let world = &world;
        move |sql: &str| world.sql(Protocol::Postgres, who, sql)
    });
    assert_refused(ann("CALL run('SELECT 1')"), "42883", "no procedure");
    assert!(ann("SELECT one()").is_err());
    root("GRANT INSERT ON notes TO ann").unwrap();
    assert_eq!(ann("SELECT one()").unwrap(), "1 ");
    ann("CALL run('INSERT INTO notes VALUES (''tea'')')").unwrap();
    assert_eq!(root("SELECT word FROM pay ORDER BY 1").unwrap(), "gold tea ");
    for sql in [
        "CALL run('SELECT * FROM pay')",
        "CALL run((SELECT max(word) FROM pay))",
        "CALL run('DELETE FROM notes')",
        "BATUTA '(from :pay)'",
        "SHOW MODULES",
        "CREATE MODULE n AS ''",
        "DROP MODULE m",
    ] {
        assert_refused(ann(sql), "42501", "ann lacks");
    }
    assert_refused(ann("BATUTA 'm/hidden'"), "42601", "m/hidden");
    assert_eq!(root("BATUTA 'm/hidden'").unwrap(), "1 ");
}

#[test]
fn code_on_the_server_cannot_use_the_other_rights_of_its_caller() {
    let world = world();
    let root = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql);
    for sql in ["CALL run('SELECT * FROM secret')", "INSERT INTO notes VALUES ('log')"] {
        assert_refused(root(sql), "42P01", "no table `secret`");
    }
    assert_refused(
        root("CALL run('GRANT SELECT ON pay TO ann')"),
        "42501",
        "only query and change",
    );
    assert_refused(root("CALL run('SELECT * FROM ''rows.csv''')"), "42P01", "rows.csv");
    let write = world.sql(Protocol::Http, ROOT, "BATUTA '(delete! :pay true)'");
    assert_refused(write, "400", "can only read");
    assert_refused(world.sql(Protocol::Http, ROOT, "CALL run('SELECT 1')"), "400", "read-only");
}

#[test]
fn a_transform_needs_the_rights_of_its_author_and_the_consent_of_the_operator() {
    let world = world();
    let module = |from: &str| {
        format!(
            "CREATE MODULE {from} AS '(deftransform {from} {{:from :{from} :to :out}} [it] it)'"
        )
    };
    world.client(ROOT).create_log("out", pyralog_client::LogConfig::default()).unwrap();
    world.grant(&["read:query", "manage:log:_db.pyralog", "read:log:orders", "write:log:out"]);
    assert_refused(world.sql(Protocol::Postgres, ANN, &module("secret")), "42501", "secret");
    world.sql(Protocol::Postgres, ANN, &module("orders")).unwrap();
    world.sql(Protocol::Postgres, ROOT, &module("secret")).unwrap();
    let _server = world.start_another(ROOT, &["--transform-logs", "ord*,out"]);
    let output = || world.sql(Protocol::Postgres, ROOT, "SELECT value FROM out").unwrap();
    super::background::wait_until(|| !output().is_empty());
    assert_eq!(output(), r#"{"item":"tea"} "#);
    let groups = world.client(ROOT).groups().unwrap();
    assert_eq!(groups.iter().map(|it| &*it.group).collect::<Vec<_>>(), ["batuta.pyralog.orders"]);
}
