//! Jobs, transforms and actors on several query servers that crash.

use std::time::Duration;

use pyralog_client::{ConsumerConfig, Stop};
use serde_json::{Value, json};

use crate::databases::Shop;
use crate::http::Program;

/// Repeats a request to a server until it reports the expected state.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the loop needs a deadline")]
pub(super) fn wait_until(mut is_done: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !is_done() {
        assert!(began.elapsed() < Duration::from_mins(2), "the expected state did not arrive");
    }
}

/// Returns the committed records of a log.
fn records(shop: &Shop, log: &str) -> Vec<String> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut all) = (shop.served.client.consumer(log, config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        all.extend(
            batch.records().map(|it| String::from_utf8_lossy(it.value.unwrap()).into_owned()),
        );
    }
    all
}

fn start(shop: &Shop, name: &str) -> Program {
    Program::start_with(&shop.served, &[], &[("XDG_CACHE_HOME", shop.cache.path().join(name))])
}

#[test]
fn transforms_and_actors_handle_each_record_once_while_servers_are_killed() {
    const COUNT: usize = 6000;
    let shop = Shop::new(
        "USE shop; CREATE MODULE m AS $$
           (defn slow [n] (dotimes [_ 2000]) n)
           (deftransform double {:from :numbers :to :doubles} [{n :n}] (* 2 (slow n)))
           (defactor total {:from :numbers :to :totals :state 0} [sum {n :n}]
             (emit [(rem n 2) (+ sum (slow n))])
             (+ sum n)) $$",
    );
    let numbers: Vec<_> = (0..COUNT).map(|n| json!({ "n": n }).to_string()).collect();
    shop.served.fill("doubles", 1, []);
    shop.served.fill("totals", 1, []);
    let counts = || ["doubles", "totals"].map(|log| records(&shop, log).len());
    let mut parts = numbers.chunks(COUNT / 3);
    for round in 0..2 {
        shop.served.fill("numbers", 2, parts.next().unwrap().iter().map(String::as_str));
        let (before, _servers) =
            (counts(), ["a", "b"].map(|it| start(&shop, &format!("{it}{round}"))));
        // Dropping a server sends SIGKILL, usually in the middle of a transaction.
        wait_until(|| counts().iter().zip(before).all(|(now, before)| *now > before));
    }
    shop.served.fill("numbers", 2, parts.next().unwrap().iter().map(String::as_str));
    let _server = start(&shop, "last");
    wait_until(|| counts().iter().all(|count| *count >= COUNT));

    let mut doubles: Vec<usize> =
        records(&shop, "doubles").iter().map(|it| it.parse().unwrap()).collect();
    doubles.sort_unstable();
    assert_eq!(doubles, (0..COUNT).map(|n| 2 * n).collect::<Vec<_>>());
    let totals: Vec<[usize; 2]> =
        records(&shop, "totals").iter().map(|it| serde_json::from_str(it).unwrap()).collect();
    for partition in 0..2 {
        let sums = (partition..COUNT).step_by(2).scan(0, |sum, n| {
            *sum += n;
            Some(*sum)
        });
        let found = totals.iter().filter(|it| it[0] == partition).map(|it| it[1]);
        assert_eq!(found.collect::<Vec<_>>(), sums.collect::<Vec<_>>());
    }
}

#[test]
fn a_failing_record_stops_a_transform_until_it_has_a_dead_letter_log() {
    let module = |options: &str| {
        format!(
            "CREATE OR REPLACE MODULE m AS '(deftransform invert {{:from :input :to :output {options}}} [n] (when (some? n) (/ 12 n)))'"
        )
    };
    let shop = Shop::new(&format!("USE shop; {}", module("")));
    shop.served.fill("input", 1, ["1", "null", "2", "0", "{", "3"]);
    shop.served.fill("output", 1, []);
    shop.served.fill("dead", 1, []);
    let _server = start(&shop, "a");
    wait_until(|| records(&shop, "output").len() >= 2);
    assert_eq!(records(&shop, "output"), ["12", "6"]);
    shop.run(&module(":errors :dead")).unwrap();
    wait_until(|| records(&shop, "output").len() >= 3 && records(&shop, "dead").len() >= 2);
    assert_eq!(
        [records(&shop, "output"), records(&shop, "dead")],
        [vec!["12", "6", "4"], vec!["0", "{"]]
    );
}

#[test]
fn a_job_runs_once_for_each_time_on_several_servers() {
    let shop = Shop::new("USE shop; CREATE TABLE runs (at TIMESTAMPTZ)");
    let servers = ["a", "b", "c"].map(|it| start(&shop, it));
    shop.run("CREATE MODULE m AS '(defjob tick {:every 1} [time] (insert! :runs {:at time}))'")
        .unwrap();
    let counts = || -> Value {
        let sql = "SELECT count(*), count(DISTINCT at) FROM runs";
        let headers = "Content-Type: application/sql\r\n";
        servers[0].ask("POST /sql?database=shop", headers, sql).json()["rows"][0].take()
    };
    wait_until(|| counts()[1].as_u64() >= Some(5));
    let counts = counts();
    assert_eq!(counts[0], counts[1]);
}
