//! Jobs, transforms and actors on several query servers that crash.

use std::time::Duration;

use pyralog_client::{ConsumerConfig, LogConfig, ProducerConfig, Record, Stop, Timestamp};
use serde_json::{Value, json};

use crate::databases::Shop;
use crate::http::Program;
use crate::server::Served;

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
            batch
                .records()
                .map(|it| String::from_utf8_lossy(it.value.unwrap_or_default()).into_owned()),
        );
    }
    all
}

fn start(shop: &Shop, name: &str) -> Program {
    Program::start_with(&shop.served, &[], &[("XDG_CACHE_HOME", shop.cache.path().join(name))])
}

#[test]
fn a_transform_refuses_to_copy_encrypted_records_to_a_plain_dead_letter_log() {
    let data = tempfile::tempdir().unwrap();
    let shop = Shop::on(Served::start_encrypting(data.path(), "secret"), data);
    shop.served.fill("out", 1, []);
    shop.served.fill("plain", 1, []);
    shop.run(
        "CREATE DATABASE shop; USE shop;
         CREATE MODULE m AS '(deftransform copy {:from :secret :to :out :errors :plain} [it] it)'",
    )
    .unwrap();
    let server = start(&shop, "a");
    wait_until(|| server.ask("GET /actors", "", "").body.contains("`plain` must be encrypted"));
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
            "CREATE OR REPLACE MODULE m AS '(deftransform invert {{:from :input :to :output {options}}} [n] (when (not= n :json/null) (/ 12 n)))'"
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
fn a_record_whose_output_is_too_large_is_a_dead_letter() {
    let shop = Shop::new(
        r#"USE shop; CREATE MODULE m AS $$ (deftransform grow {:from :input :to :output :errors :dead} [n]
             (str/join (repeat n (str/join (repeat 1024 "x"))))) $$"#,
    );
    shop.served.fill("input", 1, ["5000", "0"]);
    for log in ["output", "dead"] {
        shop.served.fill(log, 1, []);
    }
    let _server = start(&shop, "a");
    wait_until(|| records(&shop, "output") == ["\"\""] && records(&shop, "dead") == ["5000"]);
}

#[test]
fn a_record_that_a_transform_passes_on_keeps_its_bytes() {
    let shop = Shop::new(
        "USE shop; CREATE MODULE m AS $$ (deftransform pass {:from :input :to :output} [it] (when (not= it {}) it)) $$",
    );
    let record = r#"{"z": 1.10, "a": "\u00e9"}"#;
    shop.served.fill("input", 1, ["{}", record, "null"]);
    shop.served.fill("output", 1, []);
    let _server = start(&shop, "a");
    wait_until(|| records(&shop, "output") == [record, "null"]);
}

#[test]
fn records_without_a_key_stay_in_one_partition() {
    let shop = Shop::new(
        "USE shop; CREATE MODULE m AS $$ (deftransform pass {:from :input :to :output} [it] it) $$",
    );
    shop.served.fill("input", 2, []);
    shop.served.fill("output", 3, []);
    let _server = start(&shop, "a");
    // Each round is a transaction of its own.
    for round in 1..=3 {
        shop.served.fill("input", 2, [r#"{"p": 0}"#, r#"{"p": 1}"#]);
        wait_until(|| records(&shop, "output").len() == 2 * round);
    }
    shop.check("SELECT count(*) FROM output WHERE _partition = p", "\n6\n");
}

/// Returns the number of a server's own actors whose path ends in this way.
fn actors(server: &Program, ending: &str) -> usize {
    let all = server.ask("GET /actors", "", "").json();
    let own = all["actors"].as_array().unwrap().iter().filter(|it| it["server"] == all["server"]);
    own.filter(|it| it["path"].as_str().unwrap().ends_with(ending)).count()
}

#[test]
fn a_flock_moves_its_members_between_servers_and_handles_each_record_once() {
    // Both servers get a member, except with a probability of 2^-31.
    const PARTITIONS: u32 = 32;
    let shop = Shop::new(
        "USE shop; CREATE MODULE m AS $$
           (defflock counts {:from :input :to :output :state 0} [seen _] (emit seen) (inc seen)) $$",
    );
    let member = |name: &str| {
        Program::start_with(
            &shop.served,
            &["--flock", "one"],
            &[("XDG_CACHE_HOME", shop.cache.path().join(name))],
        )
    };
    let mut expected = Vec::new();
    let mut round = |partitions: u32, outputs: &[(usize, u32)]| {
        shop.served.fill("input", partitions, (0..partitions).map(|_| "null"));
        for (seen, count) in outputs {
            expected.extend((0..*count).map(|_| seen.to_string()));
        }
        wait_until(|| records(&shop, "output").len() >= expected.len());
        let mut found = records(&shop, "output");
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    };
    shop.served.fill("output", 1, []);
    let first = member("a");
    round(1, &[(0, 1)]);
    shop.served.client.add_partitions("input", PARTITIONS).unwrap();
    round(PARTITIONS, &[(1, 1), (0, PARTITIONS - 1)]);
    let second = member("b");
    wait_until(|| {
        let [a, b] = [&first, &second].map(|it| actors(it, "member/instance"));
        a > 0 && b > 0 && a + b == PARTITIONS as usize
    });
    round(PARTITIONS, &[(2, 1), (1, PARTITIONS - 1)]);
    drop(first);
    round(PARTITIONS, &[(3, 1), (2, PARTITIONS - 1)]);
    let plain =
        "CREATE OR REPLACE MODULE m AS '(defactor counts {:from :input :to :output} [s _] s)'";
    shop.check_error(plain, "cannot keep its offsets");
}

#[test]
fn a_supervisor_that_gives_up_stops_its_children_until_the_module_changes() {
    let module = |divisor: &str| {
        format!(
            "CREATE OR REPLACE MODULE m AS $$
               (deftransform invert {{:from :input :to :inverses}} [n] (/ 12 {divisor}))
               (deftransform copy {{:from :input :to :copies}} [n] n)
               (defsupervisor both {{:strategy :one-for-all :max-restarts 1 :max-seconds 3600}} [invert copy]) $$"
        )
    };
    let shop = Shop::new(&format!("USE shop; {}", module("n")));
    for log in ["inverses", "copies"] {
        shop.served.fill(log, 1, []);
    }
    shop.served.fill("input", 1, ["4"]);
    let server = start(&shop, "a");
    wait_until(|| records(&shop, "inverses") == ["3"] && records(&shop, "copies") == ["4"]);
    assert_eq!(actors(&server, "lease/supervisor/transform"), 2);
    shop.served.fill("input", 1, ["0"]);
    wait_until(|| {
        server.ask("GET /actors", "", "").body.contains("lease/supervisor: too many restarts")
    });
    assert_eq!([actors(&server, "lease"), actors(&server, "transform")], [1, 0]);
    shop.run(&module("(max n 1)")).unwrap();
    wait_until(|| {
        records(&shop, "inverses") == ["3", "12"] && records(&shop, "copies") == ["4", "0"]
    });
}

#[test]
fn supervisors_must_form_trees_of_background_routines() {
    let shop = Shop::new("");
    for (definitions, problem) in [
        ("(defproc p [] 1) (defsupervisor s {} [p])", "is not a job"),
        ("(defflock f {:from :a :to :b} [x] x) (defsupervisor s {} [f])", "is not a job"),
        (
            "(defjob j {:every 9} [_]) (defsupervisor s {} [j]) (defsupervisor t {} [j])",
            "listed twice",
        ),
        ("(declare t) (defsupervisor s {} [t]) (defsupervisor t {} [s])", "in a cycle"),
        ("(defsupervisor s {:strategy :all} [])", "one-for-all"),
    ] {
        shop.check_error(&format!("CREATE MODULE m AS '{definitions}'"), problem);
    }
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

#[test]
fn a_transform_keeps_headers_times_and_tombstones() {
    let shop = Shop::new(
        "USE shop; CREATE MODULE m AS '(deftransform copy {:from :source :to :target} [r] r)'",
    );
    let (client, mut compacted) =
        (&shop.served.client, LogConfig { partitions: 1, ..LogConfig::default() });
    compacted.compaction.is_on = true;
    client.create_or_open_log("target", compacted).unwrap();
    shop.served.fill("source", 1, []);
    let mut producer = client.producer("source", ProducerConfig::default()).unwrap();
    let record =
        Record::keyed(b"a", br#"{"error":"disk full"}"#).with_headers(&[("trace", Some(b"7"))]);
    producer.send_detached(Record { create_time: Some(Timestamp::new(5)), ..record }).unwrap();
    producer.send_detached(Record { value: None, ..Record::keyed(b"b", b"") }).unwrap();
    producer.flush().unwrap();
    let _server = start(&shop, "a");
    wait_until(|| records(&shop, "target").len() >= 2);
    let [source, target] = ["source", "target"].map(|log| {
        shop.run(&format!(
            "SELECT _key, _time, _headers, value, value IS NULL AS deletes FROM {log}"
        ))
        .unwrap()
    });
    assert_eq!(target, source);
}

#[test]
fn the_state_of_an_actor_need_not_be_json() {
    let shop = Shop::new(
        "USE shop; CREATE MODULE m AS $$ (defactor pairs {:from :input :to :output :state {[0 0] inc}} [seen n]
           (emit (count seen)) (assoc seen [n n] true)) $$",
    );
    shop.served.fill("input", 1, ["1", "2", "1"]);
    shop.served.fill("output", 1, []);
    let _server = start(&shop, "a");
    wait_until(|| records(&shop, "output").len() >= 3);
    assert_eq!(records(&shop, "output"), ["1", "2", "3"]);
}

#[test]
fn a_new_version_of_an_actor_counts_each_handled_record_once() {
    let module = |amount: &str| {
        format!(
            "CREATE OR REPLACE MODULE m AS $$ (defactor total {{:from :input :to :output :errors :dead :state 0}} [sum n]
               (let [sum (+ sum {amount})] (emit sum) sum)) $$"
        )
    };
    let shop = Shop::new(&format!("USE shop; {}", module("n")));
    shop.served.fill("input", 1, ["1", r#""20""#, "300"]);
    shop.served.fill("output", 1, []);
    shop.served.fill("dead", 2, []);
    let server = start(&shop, "a");
    wait_until(|| records(&shop, "output") == ["1", "301"]);
    // This version accepts the dead letter, but not the records that are in the state.
    shop.run(&module("(parse-long n)")).unwrap();
    wait_until(|| server.ask("GET /actors", "", "").body.contains("partition 0, offset 0"));
    shop.served.fill("input", 1, [r#""20""#]);
    shop.run(&module("(parse-long (str n))")).unwrap();
    wait_until(|| records(&shop, "output").len() >= 3);
    assert_eq!(records(&shop, "output"), ["1", "301", "321"]);
    assert_eq!(records(&shop, "dead"), [r#""20""#]);
}
