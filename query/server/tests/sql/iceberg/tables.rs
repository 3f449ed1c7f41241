//! Iceberg tables whose source is a table of a database.

use serde_json::{Value, json};

use super::{Lake, data_files, rows_of};

fn sorted_rows(lake: &Lake) -> Value {
    let mut rows = rows_of(&lake.snapshot());
    rows.sort_by_key(|row| row["n"].as_u64());
    rows.into()
}

#[test]
fn changes_of_rows_and_columns_are_applied() {
    let lake = Lake::new();
    lake.run("CREATE TABLE a (n INT PRIMARY KEY, v TEXT); CREATE TABLE other (n INT PRIMARY KEY)");
    lake.create("a", "");
    for (change, expected) in [
        (
            "INSERT INTO a VALUES (2, '2'), (3, '3')",
            json!([{"n": 2, "v": "2"}, {"n": 3, "v": "3"}]),
        ),
        (
            "INSERT INTO a VALUES (1, '1'); DELETE FROM a WHERE n = 2; UPDATE a SET v = '4' WHERE n = 3",
            json!([{"n": 1, "v": "1"}, {"n": 3, "v": "4"}]),
        ),
        (
            "ALTER TABLE a ALTER v TYPE INT USING v::INT",
            json!([{"n": 1, "v": 1}, {"n": 3, "v": 4}]),
        ),
        (
            "ALTER TABLE a DROP v; ALTER TABLE a ADD w NUMERIC DEFAULT 1.50",
            json!([{"n": 1, "w": "1.50"}, {"n": 3, "w": "1.50"}]),
        ),
        ("TRUNCATE a", json!([])),
    ] {
        lake.run(change);
        assert_ne!(lake.status()["lag"], 0, "{change}");
        lake.refresh();
        assert_eq!(sorted_rows(&lake), expected, "{change}");
    }
    let metadata = lake.metadata();
    assert_eq!(metadata.schema().fields.iter().map(|it| &it.name).collect::<Vec<_>>(), ["n", "w"]);
    lake.run("INSERT INTO other VALUES (1)");
    lake.refresh();
    assert_eq!((lake.metadata(), &lake.status()["lag"]), (metadata, &json!(0)));
    lake.run("DROP TABLE a; CREATE TABLE a (n INT PRIMARY KEY)");
    lake.fails("REFRESH ICEBERG TABLE t", "was deleted and created again");
}

#[test]
fn only_the_files_with_changed_keys_are_rewritten() {
    let lake = Lake::new();
    // Each row has 1 MiB of text that compresses to half.
    let noise = "SELECT string_agg(md5(value::TEXT), '') AS noise FROM generate_series(1, 32768)";
    lake.run("CREATE TABLE a (n INT PRIMARY KEY, v TEXT)");
    lake.run(&format!("INSERT INTO a SELECT value, value::TEXT || noise FROM generate_series(10, 69), ({noise}) AS s"));
    lake.create("a", "");
    let before = data_files(&lake.snapshot());
    lake.run("DELETE FROM a WHERE n = 10; INSERT INTO a VALUES (1, 'first')");
    lake.refresh();
    let kept = data_files(&lake.snapshot()).iter().filter(|it| before.contains(it)).count();
    assert!(kept > 0 && kept < before.len(), "{kept} of {} files were kept", before.len());
    lake.run("DELETE FROM a WHERE n = 69; INSERT INTO a VALUES (70, 'last')");
    lake.refresh();
    assert_eq!(lake.numbers(), [1].into_iter().chain(11..69).chain([70]).collect::<Vec<_>>());
}
