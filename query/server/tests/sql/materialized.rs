//! Materialized views: at any time the answer of their query, whatever was kept of it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use pyralog_query::Session;
use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::server::Served;

/// A server with files, and sessions that keep states in the same folder.
struct Place {
    folder: tempfile::TempDir,
    served: Served,
}

impl Place {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
        Self { folder, served }
    }

    fn session(&self) -> Session {
        self.served.session_in(Some(self.folder.path().to_owned())).0
    }

    fn ask(&self, sql: &str) -> String {
        let answer = self.served.ask_in(&mut self.session(), sql, Format::Csv);
        answer.unwrap_or_else(|failure| panic!("{sql}: {}", failure.message()))
    }

    fn refusal(&self, sql: &str) -> String {
        let answer = self.served.ask_in(&mut self.session(), sql, Format::Csv);
        answer.map(|answer| panic!("{sql}: {answer}")).unwrap_err().message().to_owned()
    }

    /// The names of the files with states of all views.
    fn states(&self) -> BTreeSet<OsString> {
        let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
        let views = entries(self.folder.path().join("views"));
        let names = views.flat_map(|view| entries(view.path())).map(|file| file.file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".arrow")).collect()
    }

    /// Asserts that a view has exactly the rows of its query. Both read the log as of the same moment.
    fn compare(&self, view: &str, query: &str) {
        let differences = format!(
            "(SELECT * FROM {view} EXCEPT ALL ({query})) UNION ALL (({query}) EXCEPT ALL SELECT * FROM {view})"
        );
        let names = self.ask(&format!("SELECT * FROM {view} LIMIT 0"));
        assert_eq!(self.ask(&differences), names, "{view}: rows of one and not of the other");
    }
}

fn record(n: u64) -> String {
    let word = n / 3 % 5;
    let late = if n > 90_000 { format!(",\"late\":{n}.5") } else { String::new() };
    format!("{{\"n\":{n},\"o\":{{\"word\":\"w{word}\"}}{late}}}")
}

/// Numbers that look random and are the same each time.
struct Dice(u64);

impl Dice {
    fn throw(&mut self, sides: u64) -> u64 {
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

fn define(place: &Place) {
    for (name, query) in VIEWS {
        place.ask(&format!("CREATE OR REPLACE MATERIALIZED VIEW {name} AS {query}"));
    }
}

#[test]
fn a_view_is_its_query_after_appends_truncations_merges_and_drops() {
    let (place, mut dice) = (Place::new(), Dice(7));
    let (mut next, mut low) = (0, [0, 0]);
    let mut append = |count: u64| {
        let records: Vec<String> = (next..next + count).map(record).collect();
        place.served.fill("a", 2, records.iter().map(String::as_str));
        next += count;
        next / 2
    };
    append(10);
    define(&place);
    for _ in 0..14 {
        let high = append(dice.throw(22_000) & !1);
        match dice.throw(6) {
            0 => {
                let is_second = dice.throw(2) == 1;
                let low = &mut low[usize::from(is_second)];
                *low += dice.throw(high - *low);
                place.served.truncate("a", is_second.into(), *low);
            }
            1 => {
                place.ask("DROP MATERIALIZED VIEW by_word");
                define(&place);
            }
            2 => drop(place.ask("REFRESH MATERIALIZED VIEW total")),
            _ => {}
        }
        let chosen = dice.throw(VIEWS.len() as u64);
        let (_, (name, query)) = (0..).zip(VIEWS).find(|(number, _)| *number == chosen).unwrap();
        place.compare(name, query);
    }
    for (name, query) in VIEWS {
        place.compare(name, query);
    }
    assert!(place.states().len() > 20, "{:?}", place.states());
}

#[test]
fn states_are_used_by_the_same_query_of_the_same_columns_only() {
    let place = Place::new();
    let fill = |values: &mut dyn Iterator<Item = String>| {
        let values: Vec<String> = values.collect();
        place.served.fill("a", 1, values.iter().map(String::as_str));
    };
    fill(&mut (0..9000).map(|n| format!("{{\"n\":{n}}}")));
    place.ask("CREATE MATERIALIZED VIEW v AS SELECT max(n) AS m FROM a");
    assert_eq!(place.states().len(), 0);
    assert_eq!(place.ask("SELECT m FROM V"), "m\n8999\n");
    assert_eq!(place.states().len(), 2);
    let explain = || place.ask("EXPLAIN SELECT * FROM v");
    assert!(explain().contains("States: records=8192, files=2"), "{}", explain());
    assert!(explain().contains("read=[0: 8192..9000]"), "{}", explain());

    // Other fields change nothing, and another type makes other states.
    fill(&mut (0..1).map(|_| "{\"n\":1,\"new\":{}}".to_owned()));
    assert!(explain().contains("States: records=8192"), "{}", explain());
    let before = place.states();
    fill(&mut (0..1).map(|_| "{\"n\":9000.5}".to_owned()));
    assert_eq!(place.ask("SELECT m FROM v"), "m\n9000.5\n");
    let now = place.states();
    assert!(now.len() == 2 && now.is_disjoint(&before), "{now:?}");

    place.ask("CREATE OR REPLACE MATERIALIZED VIEW v (least) AS SELECT min(n) FROM a");
    assert_eq!(place.ask("SELECT * FROM v"), "least\n0.0\n");
    place.served.delete("a");
    assert_eq!(place.refusal("SELECT * FROM v"), "there is no log `a`");
    fill(&mut (5..6000).map(|n| format!("{{\"n\":{n}}}")));
    assert_eq!(place.ask("SELECT * FROM v"), "least\n5\n");
    place.ask("DROP VIEW v");
    assert_eq!(place.states().len(), 0);
}

#[test]
fn damaged_states_are_made_again() {
    let place = Place::new();
    let records: Vec<String> = (0..9000).map(record).collect();
    place.served.fill("a", 1, records.iter().map(String::as_str));
    let (name, query) = VIEWS[1];
    place.ask(&format!("CREATE MATERIALIZED VIEW {name} AS {query}"));
    place.compare(name, query);
    let views = fs::read_dir(place.folder.path().join("views")).unwrap();
    let view = views.map(|entry| entry.unwrap().path()).find(|path| path.is_dir()).unwrap();
    for file in fs::read_dir(view).unwrap() {
        fs::write(file.unwrap().path(), "ARROW1").unwrap();
    }
    place.compare(name, query);
    assert_eq!(place.states().len(), 2);
}

#[test]
fn tables_that_are_replaced_concurrently_each_get_a_version() {
    let place = Place::new();
    place.served.fill("a", 1, [r#"{"n":1}"#]);
    std::thread::scope(|scope| {
        for number in 0..4 {
            let sql = format!("CREATE OR REPLACE TABLE t FROM LOG a (c{number} BIGINT AS (n))");
            let place = &place;
            scope.spawn(move || place.ask(&sql));
        }
    });
    let versions = (1..=4).map(|version| place.ask(&format!("SELECT * FROM \"t@{version}\"")));
    assert_eq!(versions.collect::<BTreeSet<_>>().len(), 4);
}
