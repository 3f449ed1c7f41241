//! Large loads and transactions, and the local copies of a large database.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;

use crate::databases::Shop;

const SCHEMA: &str = "CREATE TABLE t (id INT PRIMARY KEY, code INT UNIQUE, text TEXT)";
const TOTALS: &str = "SELECT count(*), sum(id), sum(code) FROM t";

/// Returns rows of [`SCHEMA`] with the ids below `count`, in a shuffled order. 20,000 rows exceed a single append, and the
/// memory of the sort.
fn rows(count: u64) -> String {
    let (ids, text) = ((0..count).map(|number| number * 7919 % count), "x".repeat(1000));
    ids.map(|id| format!("{id}\t{}\t{text}\n", count - id)).collect::<Vec<_>>().concat()
}

fn copy(shop: &Shop, input: &str) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, input).unwrap();
    shop.run(&format!("COPY t FROM '{}'", file.path().display()))
}

fn end_offset(shop: &Shop) -> String {
    let output = shop.run(r#"SELECT max(_offset) + 1 FROM "_db.shop""#).unwrap();
    output.lines().last().unwrap().to_owned()
}

/// Returns the directory that has the local copies of the database.
fn copies(shop: &Shop) -> PathBuf {
    let mut databases = fs::read_dir(shop.cache.path().join("pyralog/databases")).unwrap();
    databases.next().unwrap().unwrap().path()
}

#[test]
fn a_failed_load_names_the_record_with_the_invalid_value() {
    let error = copy(&Shop::new(SCHEMA), "1\t1\ta\n\n2\t2\tb\n3\tx\tc\n4\t4\td\n").unwrap_err();
    assert!(error.contains("record 4: column `code`"), "{error}");
}

#[test]
fn a_shuffled_load_is_the_same_in_the_writer_in_a_clone_and_after_a_rebuild() {
    let mut shop = Shop::new(&format!("{SCHEMA}; INSERT INTO t VALUES (-1, -1, 'old')"));
    let before = end_offset(&shop);
    copy(&shop, &rows(20_000)).unwrap();
    let loaded = end_offset(&shop);
    shop.run("UPDATE t SET code = -1 - code WHERE id >= 10000; DELETE FROM t WHERE id = 7")
        .unwrap();
    let check = |shop: &Shop| {
        shop.check(TOTALS, "20000,199989992,99970006\n");
        shop.check("SELECT id FROM t WHERE code IN (1, -2, 19993)", "id\n19999\n");
        shop.check(&format!("{TOTALS} AS OF {before}"), "\n1,-1,-1\n");
        shop.check(&format!("{TOTALS} AS OF {loaded}"), "20001,199989999,200009999\n");
    };
    check(&shop);
    let lock = File::options().write(true).open(copies(&shop).join("0.lock")).unwrap();
    lock.lock().unwrap();
    fs::write(copies(&shop).join("0/marker"), "").unwrap();
    check(&shop);
    assert!(copies(&shop).join("1/marker").exists(), "the second copy is not a clone");
    shop.cache = tempfile::tempdir().unwrap();
    check(&shop);
}

#[test]
fn a_load_checks_foreign_keys_whose_values_repeat() {
    let shop = Shop::new(
        "CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY); INSERT INTO a VALUES (0), (1); INSERT INTO b VALUES (0);
         CREATE TABLE t (a INT REFERENCES a, b INT REFERENCES b)",
    );
    let valid = "0\t0\n1\t\\N\n".repeat(2000);
    for (last, cause) in [("2\t0\n2\t0\n", "(a)=(2)"), ("0\t1\n", "(b)=(1)")] {
        let failure = copy(&shop, &format!("{valid}{last}")).unwrap_err();
        assert!(failure.contains(cause), "{failure}");
    }
    assert_eq!(copy(&shop, &valid).unwrap(), "count\n4000\n");
}

#[test]
fn a_load_with_a_bad_row_changes_nothing() {
    let shop = Shop::new(&format!("{SCHEMA}; INSERT INTO t VALUES (-1, -1, 'old')"));
    for (last, cause) in [
        ("17\t-5\tz", "(id)=(17)"),
        ("-1\t-5\tz", "(id)=(-1)"),
        ("-2\t17\tz", "(code)=(17)"),
        ("-2\t-1\tz", "(code)=(-1)"),
        ("-2\tx\tz", "invalid input"),
    ] {
        let error = copy(&shop, &(rows(5000) + last)).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    shop.check(TOTALS, "\n1,-1,-1\n");
}

#[test]
fn a_transaction_sees_its_loads_and_rolls_them_back_to_a_savepoint() {
    let shop = Shop::new(SCHEMA);
    let insert = |range| format!("INSERT INTO t SELECT value, -value, '' FROM range({range})");
    let (first, second) = (insert("0, 6000, 2"), insert("1, 6000, 2"));
    shop.run(&format!(
        "BEGIN; {first}; DELETE FROM t WHERE id < 4000; SAVEPOINT s; {second}; ROLLBACK TO s; {}; \
         UPDATE t SET code = 5 WHERE id = 0; COMMIT",
        insert("4000")
    ))
    .unwrap();
    shop.check(TOTALS, "5000,12997000,-12996995\n");
    let error = shop.run(&format!("BEGIN; {second}")).unwrap_err();
    assert!(error.contains("(id)=(1)"), "{error}");
}

#[test]
fn keys_and_indexes_are_added_to_loaded_tables() {
    let shop = Shop::new("CREATE TABLE t (id INT, code INT)");
    shop.run("INSERT INTO t SELECT value + 1, value % 2500 FROM range(3000)").unwrap();
    shop.run("CREATE TABLE u AS SELECT 5000 - id AS id, code FROM t; CREATE INDEX ON t (code)")
        .unwrap();
    for sql in ["CREATE UNIQUE INDEX ON t (code)", "ALTER TABLE t ADD PRIMARY KEY (code)"] {
        assert!(shop.run(sql).unwrap_err().contains("(code)=(0)"));
    }
    // The rows of `t` already have their new keys, and those of `u` must move.
    shop.run("ALTER TABLE t ADD PRIMARY KEY (id); ALTER TABLE u ADD PRIMARY KEY (id)").unwrap();
    shop.check(
        "UPDATE t SET id = 0 WHERE id = 8; SELECT id FROM t WHERE code = 7 ORDER BY id",
        "id\n0\n2508\n",
    );
    shop.check("VACUUM; SELECT code FROM u WHERE id = 4992", "code\n7\n");
    assert!(shop.run("INSERT INTO t VALUES (9, 0)").unwrap_err().contains("t_pkey"));
    assert!(shop.run("INSERT INTO t VALUES (NULL, 0)").unwrap_err().contains("not-null"));
}

#[test]
fn a_primary_key_that_is_added_after_a_large_load_notices_every_exception() {
    let shop = Shop::new("");
    let load = |id: &str| {
        format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (id INT, text TEXT); \
                 INSERT INTO t SELECT {id}, repeat('x', 1000) FROM generate_series(1, 8000)"
        )
    };
    let (add, change) = ("ALTER TABLE t ADD PRIMARY KEY (id)", "UPDATE t SET id = 5 WHERE id = 6");
    let ascending = load("value");
    for sql in [
        format!("{}; {add}", load("CASE value WHEN 8000 THEN 5 ELSE value END")),
        format!("{ascending}; {change}; {add}"),
        format!("{ascending}; BEGIN; {change}; {add}"),
    ] {
        assert!(shop.run(&sql).unwrap_err().contains("(id)=(5)"), "{sql}");
    }
    shop.check(&format!("{add}; SELECT id FROM t WHERE id = 6"), "id\n6\n");
}

#[test]
fn a_load_that_is_killed_is_never_partly_visible() {
    let mut shop = Shop::new(SCHEMA);
    let start = |shop: &Shop| {
        let mut command = shop.command("COPY t FROM STDIN");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(rows(20_000).as_bytes()).unwrap();
        child
    };
    let mut reading = start(&shop);
    reading.kill().and_then(|()| reading.wait()).unwrap();
    shop.check(TOTALS, "\n0,,\n");
    // The store's first table file grows while the records are appended to the log.
    let (mut committing, tables) = (start(&shop), copies(&shop).join("0/lsm/keyspaces/1/tables"));
    let is_large = |file: fs::DirEntry| file.metadata().is_ok_and(|it| it.len() > 4 << 20);
    drop(committing.stdin.take());
    while !fs::read_dir(&tables).unwrap().flatten().any(is_large) {
        assert!(committing.try_wait().unwrap().is_none(), "the load has ended");
        std::thread::yield_now();
    }
    committing.kill().and_then(|()| committing.wait()).unwrap();
    let totals = shop.run(TOTALS).unwrap();
    assert!(
        totals.ends_with("\n0,,\n") || totals.ends_with("\n20000,199990000,200010000\n"),
        "{totals}"
    );
    shop.cache = tempfile::tempdir().unwrap();
    assert_eq!(shop.run(TOTALS).unwrap(), totals);
}

#[test]
fn the_format_of_a_copy_needs_no_quotes() {
    let shop = Shop::new("CREATE TABLE t (a INT, b TEXT)");
    let path = shop.cache.path().join("rows");
    for (format, rows) in [("csv", "1,x\n"), ("TEXT", "2\ty\n"), ("'csv'", "3,z\n")] {
        std::fs::write(&path, rows).unwrap();
        shop.run(&format!("COPY t FROM '{}' (FORMAT {format})", path.display())).unwrap();
    }
    shop.check("SELECT * FROM t ORDER BY a", "1,x\n2,y\n3,z\n");
}

#[test]
fn copy_loads_a_whole_file_or_fails() {
    let shop = Shop::new("");
    shop.run("CREATE TABLE t (id INT, b BYTEA); INSERT INTO t VALUES (1, '\\x4142'), (2, NULL)")
        .unwrap();
    let path = |name: &str| shop.cache.path().join(name).display().to_string();
    let load = |name: &str| shop.run(&format!("COPY t FROM '{}' (FORMAT csv, HEADER)", path(name)));
    shop.run(&format!("COPY t TO '{}'; TRUNCATE t", path("t.csv.gz"))).unwrap();
    load("t.csv.gz").unwrap();
    shop.check("SELECT * FROM t ORDER BY id", "1,4142\n2,\n");
    let single = shop.command(&format!("COPY (SELECT b FROM t) TO '{}'", path("b.csv"))).output();
    assert!(str::from_utf8(&single.unwrap().stderr).unwrap().contains("only cell"));
    assert!(shop.run("COPY t FROM 't.tsv'").unwrap_err().contains("needs FORMAT"));
    for content in [
        "id,5\" disk\n1,a\n",
        "\"id\",\"b\"\r1,a\r",
        "sep=;\nid;b\n1;a\n",
        "Sales of March\n\nid,b\n1,a\n",
    ] {
        fs::write(path("saved.csv"), content).unwrap();
        assert_eq!(load("saved.csv").unwrap(), "count\n1\n", "{content}");
    }
    for (content, message) in
        [("id,\"b\n1,a\n", "not closed"), ("Sales\nx,y\n1,a\n", "record 2"), ("i\0d\0", "UTF-8")]
    {
        std::fs::write(path("bad.csv"), content).unwrap();
        assert!(load("bad.csv").unwrap_err().contains(message), "{content}");
    }
}
