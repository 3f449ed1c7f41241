//! Iceberg tables, as a reader of their files sees them. `query/iceberg/judge` checks them with other programs.

mod designs;
mod races;
mod server;
mod tables;

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Bytes;
use datafusion::arrow::json::ArrayWriter;
use datafusion::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use pyralog_client::{LogConfig, Record, TransactionConfig};
use pyralog_iceberg::{DataFile, Manifest, ManifestFile, Snapshot, TableMetadata, layout};
use pyralog_query::output::Format;
use pyralog_shard::{DataConfig, ServerConfig};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::copies::append_and_compact;
use crate::databases::Shop;
use crate::server::Served;

pub(crate) const ROOTS: &str = "PYRALOG__QUERY__ICEBERG_ROOTS";

/// A log server with the database `shop`, and a directory for the Iceberg table `t`.
struct Lake {
    shop: Shop,
    root: TempDir,
}

fn read(url: &str) -> Vec<u8> {
    fs::read(url.strip_prefix("file://").unwrap()).unwrap()
}

fn data_files(snapshot: &Snapshot) -> Vec<DataFile> {
    let list = ManifestFile::decode_list(&read(&snapshot.manifest_list), snapshot).unwrap();
    let manifests =
        list.into_iter().map(|it| Manifest::decode(it.clone(), &read(&it.path)).unwrap());
    manifests.flat_map(|it| it.live().map(|it| it.file.clone()).collect::<Vec<_>>()).collect()
}

/// Returns the rows of a snapshot in any order, without their nulls.
fn rows_of(snapshot: &Snapshot) -> Vec<Value> {
    let mut writer = ArrayWriter::new(Vec::new());
    for file in data_files(snapshot) {
        let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(read(&file.path)));
        reader.unwrap().build().unwrap().for_each(|rows| writer.write(&rows.unwrap()).unwrap());
    }
    writer.finish().unwrap();
    let rows: Vec<Value> = serde_json::from_slice(&writer.into_inner()).unwrap();
    assert_eq!(rows.len() as u64, snapshot.totals()[1]);
    rows
}

fn names(directory: &Path) -> BTreeSet<String> {
    directory.read_dir().unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
}

impl Lake {
    fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        let mut config =
            ServerConfig { data: DataConfig::Dir(data.path().into()), ..ServerConfig::default() };
        config.housekeeping.interval = Duration::from_millis(10);
        config.housekeeping.compaction_dirty_percent = 0;
        Self::on(Served::start_as(config), data)
    }

    fn on(served: Served, data: TempDir) -> Self {
        let lake = Self { shop: Shop::on(served, data), root: tempfile::tempdir().unwrap() };
        lake.run("CREATE DATABASE shop");
        lake
    }

    #[track_caller]
    fn run(&self, sql: &str) -> String {
        self.shop.run(sql).unwrap()
    }

    #[track_caller]
    fn fails(&self, sql: &str, words: &str) {
        let message = self.shop.run(sql).unwrap_err();
        assert!(message.contains(words), "{message}");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("t").join(name)
    }

    fn create_statement(&self, source: &str, options: &str) -> String {
        format!(
            "CREATE ICEBERG TABLE t FROM {source} LOCATION '{}' {options}",
            self.path("").display()
        )
    }

    #[track_caller]
    fn create(&self, source: &str, options: &str) {
        self.run(&self.create_statement(source, options));
    }

    #[track_caller]
    fn refresh(&self) {
        self.run("REFRESH ICEBERG TABLE t");
    }

    /// Appends records with the field `n` to the log `a`.
    fn append(&self, partitions: u32, numbers: Range<u64>) {
        let values: Vec<_> = numbers.map(|n| json!({ "n": n }).to_string()).collect();
        self.shop.served.fill("a", partitions, values.iter().map(String::as_str));
    }

    fn metadata(&self) -> TableMetadata {
        let all = names(&self.path("metadata"));
        let version = all.iter().filter_map(|it| layout::metadata_version(it)).max().unwrap();
        let bytes = fs::read(self.path("metadata").join(layout::metadata_name(version))).unwrap();
        TableMetadata::decode(&bytes, version).unwrap()
    }

    fn snapshot(&self) -> Snapshot {
        self.metadata().snapshots.pop().unwrap()
    }

    /// Returns the sorted values of the column `n`.
    fn numbers(&self) -> Vec<u64> {
        let mut all: Vec<_> =
            rows_of(&self.snapshot()).iter().map(|it| it["n"].as_u64().unwrap()).collect();
        all.sort_unstable();
        all
    }

    /// Returns the rows of a log with one partition in order, without the system columns.
    fn fields(&self) -> Value {
        let mut rows = rows_of(&self.snapshot());
        rows.sort_by_key(|row| row["_offset"].as_u64());
        for row in &mut rows {
            row.as_object_mut().unwrap().retain(|name, _| !name.starts_with('_'));
        }
        rows.into()
    }

    fn status(&self) -> Value {
        let output = self.shop.command_in("SHOW ICEBERG TABLES", "json").output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Asserts that the table's directory has only the files of the current snapshot.
    #[track_caller]
    fn assert_no_garbage(&self) {
        let snapshot = self.snapshot();
        let files =
            data_files(&snapshot).into_iter().map(|it| layout::name_of(&it.path).to_owned());
        assert_eq!(names(&self.path("data")), files.collect());
        let own = format!("pyralog-{}-", snapshot.sequence_number);
        let others = names(&self.path("metadata")).into_iter().filter(|it| !it.starts_with(&own));
        assert_eq!(others.filter(|it| !it.starts_with('v')).collect::<Vec<_>>(), [""; 0]);
    }
}

#[test]
fn floats_have_no_bounds_by_which_a_reader_could_skip_a_nan() {
    let lake = Lake::new();
    lake.shop.served.fill("a", 1, [r#"{"f":1.5,"o":{"g":NaN}}"#, r#"{"f":NaN,"o":{"g":1.5}}"#]);
    lake.create("a", "");
    let [file] = &data_files(&lake.snapshot())[..] else { panic!() };
    let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(read(&file.path))).unwrap();
    let has_statistics = |path: &str| {
        let mut chunks = reader.metadata().row_group(0).columns().iter();
        chunks.find(|it| it.column_path().string() == path).unwrap().statistics().is_some()
    };
    assert_eq!(["_offset", "f", "o.g"].map(has_statistics), [true, false, false]);
}

#[test]
fn old_and_new_records_are_exported_once() {
    let lake = Lake::new();
    lake.append(3, 0..10);
    lake.create("a", "");
    lake.append(3, 10..14);
    let status = lake.status();
    assert_eq!(
        [&status["rows"], &status["files"], &status["lag"], &status["error"]],
        [&json!(10), &json!(3), &json!(4), &Value::Null]
    );
    lake.refresh();
    let metadata = lake.metadata();
    lake.refresh();
    assert_eq!((lake.numbers(), lake.metadata()), ((0..14).collect(), metadata.clone()));
    assert_eq!(metadata.position().unwrap().offsets, [6, 4, 4]);
    assert_eq!(rows_of(&metadata.snapshots[0]).len(), 10);
    // The files stay, and a new definition continues them.
    lake.run("DROP ICEBERG TABLE t; DROP ICEBERG TABLE IF EXISTS t");
    lake.fails("REFRESH ICEBERG TABLE t", "there is no Iceberg table `t`");
    lake.append(3, 14..15);
    lake.create("a", "");
    assert_eq!(lake.numbers(), (0..15).collect::<Vec<_>>());
}

#[test]
fn a_column_keeps_all_values_through_changes_of_type_and_merges() {
    let lake = Lake::new();
    lake.shop.served.fill("a", 1, []);
    lake.create("a", "WITH (archive = false)");
    let add = |record: &str| {
        lake.shop.served.fill("a", 1, [record]);
        lake.refresh();
        lake.fields()
    };
    assert_eq!(add(r#"{"n": 1, "late": null, "o": {"x": 1}}"#), json!([{"n": 1, "o": {"x": 1}}]));
    assert_eq!(add(r#"{"n": 2.5}"#), json!([{"n": 1.0, "o": {"x": 1}}, {"n": 2.5}]));
    let nested = json!([{"n": 1.0, "o": {"x": 1.0}}, {"n": 2.5}, {"o": {"x": 0.5}}]);
    assert_eq!(add(r#"{"o": {"x": 0.5}}"#), nested);
    for record in [r#"{"n": "x", "o": 5}"#, r#"{"late": 7}"#, r#"{"N": true, "a.b": 1}"#, "[1]"] {
        add(record);
    }
    let mut expected = vec![
        json!({"n": "1", "o": {"x": 1.0}}),
        json!({"n": "2.5"}),
        json!({"o": {"x": 0.5}}),
        json!({"n": "x", "o": {"_other": 5}}),
        json!({"late": 7}),
        json!({"N_": true, "a_b": 1}),
        json!({"value": "[1]"}),
    ];
    assert_eq!(lake.fields(), json!(expected));
    for _ in 0..8 {
        expected.push(json!({"late": 8, "value": r#"{"late":8}"#}));
        assert_eq!(add(r#"{"late":8}"#), json!(expected));
    }
    assert!(lake.snapshot().totals()[0] < 8);
}

#[test]
fn a_nested_column_keeps_getting_its_values_after_a_record_of_another_shape() {
    let lake = Lake::new();
    lake.shop.served.fill("a", 1, [r#"{"l": ["a"], "o": {"x": 1}}"#]);
    lake.create("a", "");
    lake.shop.served.fill(
        "a",
        1,
        [r#"{"l": [{"k": 1}], "o": [1]}"#, r#"{"l": ["b"], "o": {"x": 3}}"#],
    );
    lake.refresh();
    let expected = json!([
        {"l": [{"_other": "a"}], "o": [{"x": 1}]},
        {"l": [{"k": 1}], "o": [{"_other": 1}]},
        {"l": [{"_other": "b"}], "o": [{"x": 3}]},
    ]);
    assert_eq!(lake.fields(), expected);
}

#[test]
fn a_crash_at_any_point_of_a_commit_loses_and_repeats_nothing() {
    // The files of a commit in the order in which they are written. The hint comes after them.
    let steps = ["data.parquet", "m0.avro", "list.avro", ".metadata.json"];
    let lake = Lake::new();
    lake.append(1, 0..1);
    lake.create("a", "WITH (snapshot_retention = '0s')");
    for completed in 1..=steps.len() {
        // A copy of the earlier state gets the files that the commit had written before the crash.
        let (before, end) = (tempfile::tempdir().unwrap(), completed as u64 + 1);
        let copy = |from: &Path, to: &Path, is_wanted: &dyn Fn(&str) -> bool| {
            for folder in ["data", "metadata"] {
                fs::create_dir_all(to.join(folder)).unwrap();
                for name in names(&from.join(folder)).iter().filter(|it| is_wanted(it)) {
                    fs::copy(from.join(folder).join(name), to.join(folder).join(name)).unwrap();
                }
            }
        };
        copy(&lake.path(""), before.path(), &|_| true);
        lake.append(1, end - 1..end);
        lake.refresh();
        copy(&lake.path(""), before.path(), &|name| {
            steps[..completed].iter().any(|it| name.ends_with(it))
        });
        let partial = layout::file_name(lake.metadata().version(), 0, "tmp");
        fs::write(before.path().join("metadata").join(partial), "{\"tab").unwrap();
        fs::remove_dir_all(lake.path("")).unwrap();
        copy(before.path(), &lake.path(""), &|_| true);

        assert_eq!(
            lake.numbers(),
            (0..end - u64::from(completed < steps.len())).collect::<Vec<_>>()
        );
        lake.refresh();
        assert_eq!(lake.numbers(), (0..end).collect::<Vec<_>>());
        let hint = fs::read_to_string(lake.path("metadata/version-hint.text")).unwrap();
        assert_eq!(hint, lake.metadata().version().to_string());
        lake.refresh();
        lake.assert_no_garbage();
    }
}

#[test]
fn concurrent_writers_export_each_record_once() {
    let lake = Lake::new();
    lake.append(2, 0..2);
    lake.create("a", "WITH (snapshot_retention = '0s')");
    for round in 1..12 {
        lake.append(2, 2 * round..2 * round + 2);
        let writers =
            [(); 3].map(|()| lake.shop.command("REFRESH ICEBERG TABLE t").spawn().unwrap());
        assert_eq!(writers.map(|mut it| it.wait().unwrap().success()), [true; 3]);
        assert_eq!(lake.numbers(), (0..2 * round + 2).collect::<Vec<_>>());
    }
    assert!(lake.snapshot().totals()[0] < 12, "small files are merged");
}

#[test]
fn the_cleanup_spares_pending_commits_and_foreign_files() {
    let lake = Lake::new();
    lake.append(1, 0..1);
    lake.create("a", "WITH (snapshot_retention = '0s')");
    let pending = layout::file_name(lake.metadata().version() + 1, 0, "data.parquet");
    let paths = [&*pending, "notes.txt"].map(|name| lake.path("data").join(name));
    for path in &paths {
        fs::write(path, "").unwrap();
    }
    lake.refresh();
    assert_eq!(paths.each_ref().map(|it| it.exists()), [true, true]);
    lake.append(1, 1..2);
    lake.refresh();
    lake.refresh();
    assert_eq!(paths.each_ref().map(|it| it.exists()), [false, true]);
}

#[test]
fn truncation_removes_rows_and_keeps_earlier_snapshots_readable() {
    let lake = Lake::new();
    lake.append(1, 0..4);
    lake.create("a", "WITH (archive = false)");
    lake.append(1, 4..8);
    lake.refresh();
    lake.shop.served.truncate("a", 0, 6);
    lake.refresh();
    let all = lake.metadata().snapshots;
    assert_eq!(all.iter().map(|it| rows_of(it).len()).collect::<Vec<_>>(), [4, 8, 2]);
    // The log loses records that were never exported.
    lake.append(1, 8..12);
    lake.shop.served.truncate("a", 0, 11);
    lake.refresh();
    assert_eq!(lake.numbers(), [11]);
    lake.shop.served.truncate("a", 0, 12);
    lake.refresh();
    assert_eq!(lake.snapshot().totals(), [0; 3]);
}

#[test]
fn compaction_removes_the_same_rows_as_from_the_log() {
    let lake = Lake::new();
    let config = LogConfig { partitions: 1, segment_bytes: 1 << 20, ..LogConfig::default() };
    lake.shop.served.client.create_or_open_log("a", config).unwrap();
    append_and_compact(&lake.shop.served, 0..30_000, 1);
    lake.create("a", "");
    append_and_compact(&lake.shop.served, (0..5000).map(|n| 2 * n).chain(30_000..70_000), 35_000);
    lake.refresh();
    // Compaction keeps the last record of a segment even if it is superseded, and the producer's batches decide which that is.
    let log = lake.shop.served.ask("SELECT n FROM a ORDER BY n", Format::Csv).unwrap();
    let log: Vec<u64> = log.lines().skip(1).map(|it| it.parse().unwrap()).collect();
    assert!((70_000..70_010).contains(&log.len()), "the log has {} records", log.len());
    assert_eq!(lake.numbers(), log);
}

#[test]
fn a_snapshot_has_only_whole_committed_transactions() {
    let lake = Lake::new();
    lake.append(1, 0..1);
    lake.create("a", "");
    let client = &lake.shop.served.client;
    let [mut first, mut second] = ["first", "second"]
        .map(|id| client.transactional_producer(id, TransactionConfig::default()).unwrap());
    let send = |producer: &mut pyralog_client::blocking::TransactionalProducer, n: u64| {
        producer.send("a", Record::new(json!({ "n": n }).to_string().as_bytes())).unwrap();
        producer.flush().unwrap();
    };
    first.begin().unwrap();
    send(&mut first, 1);
    lake.refresh();
    assert_eq!(lake.numbers(), [0]);
    // The open transaction hides the second half of the committed one from readers.
    second.begin().unwrap();
    send(&mut second, 99);
    send(&mut first, 2);
    first.commit().unwrap();
    lake.shop.command("REFRESH ICEBERG TABLE t").args(["--timeout", "2s"]).output().unwrap();
    assert_eq!(lake.numbers(), [0]);
    let query = lake.shop.command("SELECT n FROM a").args(["--timeout", "2s"]).output().unwrap();
    assert!(!query.status.success() && query.stdout.is_empty(), "a query saw half: {query:?}");
    second.abort().unwrap();
    lake.refresh();
    assert_eq!((lake.numbers(), &lake.status()["lag"]), (vec![0, 1, 2], &json!(0)));
}

#[test]
fn a_replaced_log_leaves_the_table_unchanged() {
    let lake = Lake::new();
    lake.append(1, 0..2);
    lake.create("a", "");
    lake.shop.served.delete("a");
    lake.fails("REFRESH ICEBERG TABLE t", "there is no log or table `a`");
    lake.append(1, 5..9);
    lake.fails("REFRESH ICEBERG TABLE t", "was deleted and created again");
    assert!(lake.status()["error"].as_str().unwrap().contains("was deleted and created again"));
    lake.run("DROP ICEBERG TABLE t");
    lake.fails(&lake.create_statement("a", ""), "the location is in use");
    assert_eq!(lake.numbers(), [0, 1]);
}

#[test]
fn corruption_and_commits_by_other_programs_stop_the_export() {
    let lake = Lake::new();
    lake.append(1, 0..2);
    lake.create("a", "WITH (snapshot_retention = '0s')");
    lake.append(1, 2..3);
    let list = lake.path("metadata").join(layout::name_of(&lake.snapshot().manifest_list));
    let intact = fs::read(&list).unwrap();
    fs::write(&list, &intact[..intact.len() - 1]).unwrap();
    lake.fails("REFRESH ICEBERG TABLE t", "the Avro file is corrupt");
    fs::write(&list, intact).unwrap();
    fs::copy(lake.path("metadata/v2.metadata.json"), lake.path("metadata/v3.metadata.json"))
        .unwrap();
    lake.fails("REFRESH ICEBERG TABLE t", "another program has written this file");
    assert_eq!(names(&lake.path("data")).len(), 1);
}

#[test]
fn invalid_definitions_are_rejected() {
    let data = tempfile::tempdir().unwrap();
    let lake = Lake::on(Served::start_encrypting(data.path(), "a"), data);
    lake.append(1, 0..1);
    let unsynced =
        LogConfig { durability: pyralog_client::Durability::Written, ..LogConfig::default() };
    lake.shop.served.client.create_or_open_log("unsynced", unsynced).unwrap();
    for (sql, words) in [
        (lake.create_statement("a", ""), "plaintext = true"),
        (lake.create_statement("missing", ""), "there is no log or table `missing`"),
        (lake.create_statement("unsynced", ""), "on disk and synced"),
        (lake.create_statement("a", "WITH (commit_interval = '1ms')"), "100 ms to 365 days"),
        ("CREATE ICEBERG TABLE t FROM a".into(), "has no location"),
        ("CREATE ICEBERG TABLE \"../t\" FROM a".into(), "a-z, 0-9 and _"),
        ("CREATE ICEBERG TABLE t FROM a LOCATION 'relative'".into(), "not a valid location"),
        (format!("BEGIN; {}", lake.create_statement("a", "")), "cannot run in a transaction"),
    ] {
        lake.fails(&sql, words);
    }
    assert!(!lake.path("").exists());
    lake.create("a", "WITH (plaintext = true)");
    assert_eq!(lake.numbers(), [0]);
    lake.fails(&lake.create_statement("a", ""), "already exists");
    lake.run("CREATE ICEBERG TABLE IF NOT EXISTS t FROM a");
    lake.fails(&lake.create_statement("a", "").replace(" t ", " u "), "is the location of");
    let inner = format!(
        "CREATE ICEBERG TABLE u FROM a LOCATION '{}' WITH (plaintext = true)",
        lake.path("data").display()
    );
    lake.fails(&inner, "is the location of");
}
