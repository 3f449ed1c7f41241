//! Tests of the derived files that hosts exchange through `query.shared_cache`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use pyralog_client::LogChanges;
use pyralog_engine::limits::CHUNK_RECORDS;
use pyralog_shard::DataConfig;
use tempfile::TempDir;

use crate::accounts::{ANN, ROOT, World};
use crate::copies::derived_files;
use crate::distributed::wait_until;
use crate::http::Program;
use crate::server::Served;

pub(crate) const SHARED: &str = "PYRALOG__QUERY__SHARED_CACHE";

/// A log server, and the caches of several hosts.
struct Hosts {
    served: Served,
    folder: TempDir,
}

impl Hosts {
    fn new(start: impl FnOnce(&Path) -> Served) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("shared")).unwrap();
        Self { served: start(folder.path()), folder }
    }

    fn plain() -> Self {
        Self::new(|folder| Served::start_with(DataConfig::Dir(folder.join("data"))))
    }

    fn fill(&self, log: &str, chunks: u64, record: &str) {
        self.served.fill(log, 1, (0..chunks * CHUNK_RECORDS).map(|_| record));
    }

    fn variables(&self, host: &str) -> [(&str, PathBuf); 2] {
        [("XDG_CACHE_HOME", host), (SHARED, "shared")]
            .map(|it| (it.0, self.folder.path().join(it.1)))
    }

    /// Returns the last row of the result, followed by the warnings and errors.
    fn run(&self, host: &str, sql: &str) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.args([sql, "--format", "csv", "--server", &self.served.address()]);
        let output = command.env_clear().envs(self.variables(host)).output().unwrap();
        let [rows, errors] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        rows.lines().last().unwrap_or_default().to_owned() + &errors
    }

    fn objects(&self) -> Vec<PathBuf> {
        let mut all = derived_files(&self.folder.path().join("shared"));
        all.sort();
        all
    }
}

#[test]
fn a_second_host_downloads_copies_indexes_and_states() {
    let hosts = Hosts::plain();
    hosts.fill("a", 1, r#"{"n":2,"text":"tea"}"#);
    let define = "CREATE INDEX i ON a USING inverted (text); CREATE MATERIALIZED VIEW v AS SELECT sum(n) FROM a";
    assert_eq!(hosts.run("one", &format!("{define}; SELECT * FROM v; ANALYZE a")), "65536");
    let written = || -> Vec<_> {
        hosts.objects().iter().map(|it| it.metadata().unwrap().modified().unwrap()).collect()
    };
    let before = written();
    assert_eq!(before.len(), 3, "{:?}", hosts.objects());
    assert_eq!(hosts.run("two", "ANALYZE a"), "0");
    assert_eq!(hosts.run("two", "SELECT * FROM v"), "131072");
    assert_eq!(hosts.run("two", "SELECT sum(n) FROM a"), "131072");
    assert_eq!(derived_files(&hosts.folder.path().join("two")).len(), 3);
    assert_eq!(written(), before, "a build would have replaced its object");
    assert_eq!(hosts.run("two", "DROP VIEW v; DROP INDEX i; ANALYZE a"), "0");
    assert_eq!(hosts.objects().len(), 1);
}

#[test]
fn corrupt_objects_are_replaced_and_obsolete_ones_are_removed() {
    let hosts = Hosts::plain();
    hosts.fill("a", 2, r#"{"n":1}"#);
    assert_eq!(hosts.run("one", "ANALYZE a"), "131072");
    let [first, second] = <[_; 2]>::try_from(hosts.objects()).unwrap();
    // This is a valid file of other records.
    fs::copy(&first, &second).unwrap();
    let [abandoned, active] = [1, 2].map(|it| PathBuf::from(format!("{}#{it}", second.display())));
    fs::File::create(abandoned).unwrap().set_modified(UNIX_EPOCH).unwrap();
    fs::write(&active, "PAR1").unwrap();
    assert_eq!(hosts.run("two", "ANALYZE a"), "65536");
    hosts.served.truncate("a", 0, 1);
    assert_eq!(hosts.run("three", "ANALYZE a"), "0");
    assert_eq!(hosts.objects(), [second, active.clone()]);
    fs::remove_file(active).unwrap();

    hosts.served.delete("a");
    hosts.fill("a", 2, r#"{"n":3}"#);
    assert_eq!(hosts.run("four", "ANALYZE a"), "131072");
    assert_eq!(hosts.run("five", "ANALYZE a; SELECT sum(n) FROM a"), "393216");
    assert_eq!(hosts.objects().len(), 2);

    hosts.served.delete("a");
    let _server = Program::start_with(&hosts.served, &[], &hosts.variables("six"));
    wait_until("the cleanup", || hosts.objects().is_empty());
}

#[test]
fn encrypted_and_compacted_logs_stay_on_their_host() {
    let hosts = Hosts::new(|folder| Served::start_encrypting(folder, "secret"));
    let insert = "INSERT INTO secret SELECT 0 AS _partition, value AS n FROM range(65536)";
    assert_eq!(hosts.run("one", &format!("{insert}; ANALYZE secret")), "65536");
    assert_eq!(hosts.objects().len(), 0);
    hosts.fill("a", 1, "{}");
    hosts.run("one", "ANALYZE a");
    assert_eq!(hosts.objects().len(), 1);
    let changes = LogChanges { compaction: Some(true), ..LogChanges::default() };
    hosts.served.client.alter_log("a", changes).unwrap();
    hosts.run("two", "ANALYZE a");
    assert_eq!(hosts.objects().len(), 0);
}

#[test]
fn a_missing_store_is_a_warning_and_a_readable_one_is_an_error() {
    let hosts = Hosts::plain();
    hosts.fill("a", 1, "{}");
    fs::remove_dir(hosts.folder.path().join("shared")).unwrap();
    let found = hosts.run("one", "ANALYZE a");
    assert!(found.starts_with("65536warning: cannot use the shared cache"), "{found}");
    for (key, root) in [("FILE_ROOTS", "/"), ("FILE_ROOTS", "/srv/c/1"), ("ICEBERG_ROOTS", "/srv")]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.arg("SELECT 1").env_clear().env(SHARED, "/srv/c");
        let output = command.env(format!("PYRALOG__QUERY__{key}"), root).output().unwrap();
        assert!(String::from_utf8(output.stderr).unwrap().contains("must not overlap"), "{root}");
    }
}

#[test]
fn a_rejected_location_is_reported_without_its_credentials() {
    for url in ["s3://ann:hunter2@bucket/cache", "az://container/cache?sig=hunter2"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        let output = command.arg("SELECT 1").env_clear().env(SHARED, url).output().unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(message.contains("shared_cache") && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn a_cleanup_keeps_the_objects_of_logs_that_its_account_cannot_see() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    world.grant(&["read:log:_views", "read:log:zero"]);
    let cluster = world.client(ROOT).server().cluster;
    // Neither log exists.
    let [hidden, visible] = ["hidden", "zero"].map(|log| {
        let path =
            folder.path().join(format!("{cluster:x}/{log}/id/copies/id/0-0-65536-0.parquet"));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "").unwrap();
        path
    });
    let _server = world.start_with(ANN, &[], &[(SHARED, folder.path().into())]);
    wait_until("the cleanup", || !visible.exists());
    assert!(hidden.exists());
}
