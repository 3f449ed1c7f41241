//! Tests that a materialized view always equals its defining query, whichever states are stored.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use pyralog_query::Session;
use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::server::Served;

/// A server with a data directory, and a cache directory that all its sessions share.
struct Fixture {
    folder: tempfile::TempDir,
    served: Served,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
        Self { folder, served }
    }

    fn session(&self) -> Session {
        self.served.session_in(Some(self.folder.path().to_owned())).0
    }

    fn ask(&self, sql: &str) -> String {
        let result = self.served.ask_in(&mut self.session(), sql, Format::Csv);
        result.unwrap_or_else(|failure| panic!("{sql}: {}", failure.message()))
    }

    fn error_message(&self, sql: &str) -> String {
        let result = self.served.ask_in(&mut self.session(), sql, Format::Csv);
        result.map(|result| panic!("{sql}: {result}")).unwrap_err().message().to_owned()
    }

    /// Returns the names of the state files of all views.
    fn states(&self) -> BTreeSet<OsString> {
        let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
        let views = entries(self.folder.path().join("views"));
        let names = views.flat_map(|view| entries(view.path())).map(|file| file.file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".arrow")).collect()
    }

    /// Asserts that a view has exactly the rows of its query. Both read the same snapshot of the log.
    fn compare(&self, view: &str, query: &str) {
        let differences = format!(
            "(SELECT * FROM {view} EXCEPT ALL ({query})) UNION ALL (({query}) EXCEPT ALL SELECT * FROM {view})"
        );
        let names = self.ask(&format!("SELECT * FROM {view} LIMIT 0"));
        assert_eq!(self.ask(&differences), names, "{view}: the view and its query differ");
    }
}

fn record(n: u64) -> String {
    let word = n / 3 % 5;
    let late = if n > 90_000 { format!(",\"late\":{n}.5") } else { String::new() };
    format!("{{\"n\":{n},\"o\":{{\"word\":\"w{word}\"}}{late}}}")
}

/// A deterministic pseudorandom number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, sides: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

const VIEWS: [(&str, &str); 6] = [
    ("total", "SELECT count(*) AS c, sum(n) AS s, max(_time) AS t, median(n) AS m FROM a"),
    (
        "by_word",
        "SELECT o.word AS word, count(*) AS c, avg(n) AS mean, min(n) AS least FROM a GROUP BY 1",
    ),
    (
        "by_hour",
        "SELECT date_bin(INTERVAL '1 hour', _time) AS hour, count(DISTINCT n % 100) AS d FROM a WHERE n % 3 > 0 GROUP BY 1",
    ),
    (
        "ends",
        "SELECT n % 4 AS k, first_value(n ORDER BY n) AS first, last_value(o.word ORDER BY n) AS last, approx_distinct(n) AS about FROM a GROUP BY 1",
    ),
    (
        "levels",
        "SELECT o.word AS word, n % 2 AS k, count(*) FILTER (WHERE n > 50000) AS c FROM a GROUP BY ROLLUP (o.word, n % 2) HAVING count(*) > 1000",
    ),
    (
        "many",
        "SELECT n / 2 AS half, count(*) AS c, string_agg(o.word, ',' ORDER BY n) AS words FROM a WHERE _partition = 0 GROUP BY 1",
    ),
];

fn define(fixture: &Fixture) {
    for (name, query) in VIEWS {
        fixture.ask(&format!("CREATE OR REPLACE MATERIALIZED VIEW {name} AS {query}"));
    }
}

#[test]
fn a_view_matches_its_query_after_appends_truncations_merges_and_drops() {
    let (fixture, mut rng) = (Fixture::new(), Rng(7));
    let (mut next, mut low) = (0, [0, 0]);
    let mut append = |count: u64| {
        let records: Vec<String> = (next..next + count).map(record).collect();
        fixture.served.fill("a", 2, records.iter().map(String::as_str));
        next += count;
        next / 2
    };
    append(10);
    define(&fixture);
    for _ in 0..14 {
        let high = append(rng.below(22_000) & !1);
        match rng.below(6) {
            0 => {
                let is_second = rng.below(2) == 1;
                let low = &mut low[usize::from(is_second)];
                *low += rng.below(high - *low);
                fixture.served.truncate("a", is_second.into(), *low);
            }
            1 => {
                fixture.ask("DROP MATERIALIZED VIEW by_word");
                define(&fixture);
            }
            2 => drop(fixture.ask("REFRESH MATERIALIZED VIEW total")),
            _ => {}
        }
        let chosen = rng.below(VIEWS.len() as u64);
        let (_, (name, query)) = (0..).zip(VIEWS).find(|(number, _)| *number == chosen).unwrap();
        fixture.compare(name, query);
    }
    for (name, query) in VIEWS {
        fixture.compare(name, query);
    }
    assert!(fixture.states().len() > 20, "{:?}", fixture.states());
}

#[test]
fn states_are_used_by_the_same_query_of_the_same_columns_only() {
    let fixture = Fixture::new();
    let fill = |values: &mut dyn Iterator<Item = String>| {
        let values: Vec<String> = values.collect();
        fixture.served.fill("a", 1, values.iter().map(String::as_str));
    };
    fill(&mut (0..9000).map(|n| format!("{{\"n\":{n}}}")));
    fixture.ask("CREATE MATERIALIZED VIEW v AS SELECT max(n) AS m FROM a");
    assert_eq!(fixture.states().len(), 0);
    assert_eq!(fixture.ask("SELECT m FROM V"), "m\n8999\n");
    assert_eq!(fixture.states().len(), 2);
    let explain = || fixture.ask("EXPLAIN SELECT * FROM v");
    assert!(explain().contains("States: records=8192, files=2"), "{}", explain());
    assert!(explain().contains("read=[0: 8192..9000]"), "{}", explain());

    // A new field keeps the states valid, but a change of a column's type replaces them.
    fill(&mut (0..1).map(|_| "{\"n\":1,\"new\":{}}".to_owned()));
    assert!(explain().contains("States: records=8192"), "{}", explain());
    let before = fixture.states();
    fill(&mut (0..1).map(|_| "{\"n\":9000.5}".to_owned()));
    assert_eq!(fixture.ask("SELECT m FROM v"), "m\n9000.5\n");
    let now = fixture.states();
    assert!(now.len() == 2 && now.is_disjoint(&before), "{now:?}");

    fixture.ask("CREATE OR REPLACE MATERIALIZED VIEW v (least) AS SELECT min(n) FROM a");
    assert_eq!(fixture.ask("SELECT * FROM v"), "least\n0.0\n");
    fixture.served.delete("a");
    assert_eq!(fixture.error_message("SELECT * FROM v"), "there is no log `a`");
    fill(&mut (5..6000).map(|n| format!("{{\"n\":{n}}}")));
    assert_eq!(fixture.ask("SELECT * FROM v"), "least\n5\n");
    fixture.ask("DROP VIEW v");
    assert_eq!(fixture.states().len(), 0);
}

#[test]
fn corrupt_states_are_recomputed() {
    let fixture = Fixture::new();
    let records: Vec<String> = (0..9000).map(record).collect();
    fixture.served.fill("a", 1, records.iter().map(String::as_str));
    let (name, query) = VIEWS[1];
    fixture.ask(&format!("CREATE MATERIALIZED VIEW {name} AS {query}"));
    fixture.compare(name, query);
    let views = fs::read_dir(fixture.folder.path().join("views")).unwrap();
    let view = views.map(|entry| entry.unwrap().path()).find(|path| path.is_dir()).unwrap();
    for file in fs::read_dir(view).unwrap() {
        fs::write(file.unwrap().path(), "ARROW1").unwrap();
    }
    fixture.compare(name, query);
    assert_eq!(fixture.states().len(), 2);
}

#[test]
fn tables_that_are_replaced_concurrently_each_get_a_version() {
    let fixture = Fixture::new();
    fixture.served.fill("a", 1, [r#"{"n":1}"#]);
    std::thread::scope(|scope| {
        for number in 0..4 {
            let sql = format!("CREATE OR REPLACE TABLE t FROM LOG a (c{number} BIGINT AS (n))");
            let fixture = &fixture;
            scope.spawn(move || fixture.ask(&sql));
        }
    });
    let versions = (1..=4).map(|version| fixture.ask(&format!("SELECT * FROM \"t@{version}\"")));
    assert_eq!(versions.collect::<BTreeSet<_>>().len(), 4);
}

#[test]
fn extracted_json_of_a_view_is_inserted_as_json() {
    let fixture = Fixture::new();
    fixture.served.fill("source", 1, [r#"{"n":6,"s":"7"}"#]);
    fixture.served.fill("target", 1, ["{}"]);
    fixture.ask("CREATE MATERIALIZED VIEW m AS SELECT max((value -> 'n')::JSONB) AS n, array_agg(value -> 's') AS s FROM source");
    fixture.ask("INSERT INTO target SELECT * FROM m");
    let sql = r#"SELECT value = '{"n":6,"s":["7"]}' AS same FROM target WHERE _offset = 1"#;
    assert_eq!(fixture.ask(sql), "same\ntrue\n");
}
