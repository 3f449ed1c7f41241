//! Tests of queries on several query servers.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use pyralog_engine::limits::CHUNK_RECORDS;
use pyralog_shard::DataConfig;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::Instant;

use crate::accounts::{ANN, ROOT, Who, World, header};
use crate::http::{Answer, Program};
use crate::server::Served;

const FLOCK: [&str; 6] = ["--flock", "one", "--threads", "1", "--distribute-records", "0"];

/// A join that every server works on for hours.
const ENDLESS: &str = "SELECT count(*) FROM events a, events b, events c, events d, events e \
                       WHERE a.n + b.n + c.n + d.n + e.n < 0";

fn sql(program: &Program, who: Who, sql: &str) -> Answer {
    program.ask("POST /sql", &(header(who) + "Content-Type: application/sql\r\n"), sql)
}

fn analyze(program: &Program, who: Who, query: &str) -> String {
    sql(program, who, &format!("EXPLAIN ANALYZE {query}")).body
}

pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_mins(2), "{what}");
    }
}

fn wait_for_servers(program: &Program, who: Who, log: &str) {
    let query = format!("SELECT count(*) FROM {log}");
    wait_until("two servers", || analyze(program, who, &query).contains("servers=2,"));
}

/// Waits until a server lists the actors of another. It runs no query, so the server's time limit does not apply.
fn wait_for_peer(program: &Program, peer: &Program) {
    let name = peer.ask("GET /actors", "", "").json()["server"].take();
    wait_until("the peer", || {
        let all = program.ask("GET /actors", "", "").json();
        all["actors"].as_array().unwrap().iter().any(|it| it["server"] == name)
    });
}

fn has_actor(program: &Program, name: &str) -> bool {
    let all = program.ask("GET /actors", "", "").json();
    all["actors"]
        .as_array()
        .unwrap()
        .iter()
        .any(|it| it["server"] == all["server"] && it["name"] == name)
}

/// Waits until a server lists the actors of this many members.
pub(crate) fn wait_for_members(program: &Program, who: Who, count: usize) {
    let query = "SELECT count(DISTINCT server) FROM _pyralog.actors";
    wait_until("the members", || sql(program, who, query).json()["rows"] == json!([[count]]));
}

/// Starts a query that never ends, and waits until the worker sends rows for it.
fn start_endless(program: &Program, worker: &Program) -> TcpStream {
    wait_for_servers(program, None, "events");
    wait_until_idle(worker);
    let stream = program.send("POST /sql", "Content-Type: application/sql\r\n", ENDLESS);
    wait_until("an exchange", || has_actor(worker, "exchange"));
    stream
}

fn wait_until_idle(worker: &Program) {
    wait_until("no connection", || !has_actor(worker, "peer"));
}

fn fill(served: &Served, count: u64) {
    let codes = ["200", "\"oops\"", "4.5"];
    let events = (0..count).zip(codes.iter().cycle()).map(|(n, code)| {
        let (user, day) = (n % 7, n % 28 + 1);
        format!(r#"{{"n":{n},"user":"u{user}","code":{code},"at":"2026-01-{day:02}T23:30:00Z"}}"#)
    });
    served.fill("events", 1, events.collect::<Vec<_>>().iter().map(String::as_str));
}

#[test]
fn a_distributed_query_has_the_result_of_a_local_one() {
    let served = Served::start();
    fill(&served, 500);
    let single = Program::start(&served, &[]);
    let large = Program::start(&served, &["--flock", "one", "--distribute-records", "400"]);
    let program = Program::start(&served, &FLOCK);
    wait_for_servers(&program, None, "events");
    for (is_distributed, query) in [
        (
            true,
            "SELECT user, sum(n + 1), stddev(n) > 1, max(code) FROM events GROUP BY 1 ORDER BY 1",
        ),
        (true, "SELECT n FROM events WHERE at > '2026-01-20' ORDER BY n DESC LIMIT 3"),
        (true, "SELECT count(b.n) FROM events a LEFT JOIN events b ON a.n = b.n * 2"),
        (true, "SELECT max(CAST(CAST(n AS DECIMAL(20, 0)) AS DOUBLE)) FROM events"),
        (true, "SELECT max(n * 0.1), min(n::DOUBLE), max(n::TEXT) FROM events"),
        (
            true,
            "SELECT at::DATE, count(*) FROM events WHERE n > 9 AND n < 99 GROUP BY 1 ORDER BY 1",
        ),
        (true, "SELECT count(*) FROM events a JOIN events b USING (user)"),
        (true, "SELECT sum(n) FROM events UNION ALL SELECT count(*) FROM events ORDER BY 1"),
        (true, "SELECT count(*) FROM events WHERE n > (SELECT avg(n) FROM events)"),
        (true, "SELECT max(r) FROM (SELECT rank() OVER (ORDER BY n) AS r FROM events)"),
        (true, "SELECT count(*) FROM events WHERE regexp_count(user, user) = 1"),
        (false, "SELECT n FROM events WHERE n % 100 = 0"),
        (false, "SELECT sum(n) FROM (SELECT n FROM events LIMIT 3 OFFSET 300)"),
        (false, "SELECT sum(n * 9223372036854775807) FROM events"),
    ] {
        let found = sql(&program, None, query);
        let result = |it: &Answer| (it.json()["rows"].take(), it.json()["error"].take());
        assert_eq!(result(&found), result(&sql(&single, None, query)), "{query}");
        assert!(!found.head.contains("the query ran"), "{query}: {}", found.head);
        let plan = analyze(&program, None, query);
        assert_eq!(plan.contains("servers=2, bytes_shuffled="), is_distributed, "{query}: {plan}");
    }
    wait_for_servers(&large, None, "events");
    assert!(
        !analyze(&large, None, "SELECT sum(n) FROM events WHERE _offset < 9").contains("Stage")
    );
}

#[test]
fn cancellation_reaches_a_worker_and_queries_outlive_it() {
    let served = Served::start();
    fill(&served, 2000);
    let [program, worker] = [(); 2].map(|()| Program::start(&served, &FLOCK));
    let _stream = start_endless(&program, &worker);
    let id = program.wait_for_queries(1)[0]["id"].take();
    assert_eq!(program.ask(&format!("DELETE /queries/{id}"), "", "").status, 200);
    wait_until_idle(&worker);
    worker.signal(Signal::KILL);
    let found = sql(&program, None, "SELECT count(*) FROM events");
    assert_eq!(found.json()["rows"], json!([[2000]]));
}

#[test]
fn the_limits_of_a_query_apply_on_its_workers() {
    let served = Served::start();
    fill(&served, 2000);
    let start = |limit: [&str; 2]| Program::start(&served, &[&FLOCK[..], &limit].concat());
    let worker = start(["--max-queries", "1"]);
    // On a busy machine, the time can run out before the worker has been seen at work.
    let hurried = ["3s", "15s", "55s"].into_iter().find_map(|limit| {
        let hurried = start(["--max-time", limit]);
        wait_for_peer(&hurried, &worker);
        wait_until_idle(&worker);
        let has_worked = std::thread::scope(|scope| {
            let (query, mut has_worked) =
                (scope.spawn(|| sql(&hurried, None, ENDLESS).body), false);
            while !has_worked && !query.is_finished() {
                has_worked = has_actor(&worker, "exchange");
            }
            let response = query.join().unwrap();
            assert!(response.contains(&format!("ended after {limit}")), "{response}");
            has_worked
        });
        has_worked.then_some(hurried)
    });
    assert!(hurried.is_some(), "the worker never had an exchange");
    wait_until_idle(&worker);

    let small = Program::start(&served, &[&FLOCK[..], &["--max-memory", "64MiB"]].concat());
    drop(hurried);
    wait_for_servers(&small, None, "events");
    wait_until_idle(&worker);
    // Each server sorts 90 MB, which the worker's own limit would allow in memory.
    let query = "SELECT concat(a.n, repeat('x', 300)) FROM events a, events b WHERE a.n < 300 ORDER BY a.n + b.n";
    let rows = sql(&small, None, &format!("EXPLAIN ANALYZE {query}")).json()["rows"].take();
    let sort = rows.as_array().unwrap().last().unwrap().to_string();
    assert!(sort.contains(worker.address()) && sort.contains("spill_count="), "{rows}");
    assert!(!sort.contains("spill_count=0"), "{sort}");

    let _stream = start_endless(&small, &worker);
    let found = sql(&small, None, "SELECT count(*) FROM events");
    assert_eq!(found.json()["rows"], json!([[2000]]));
    assert!(found.head.contains("query.max_queries"), "{}", found.head);
}

#[test]
fn a_stopped_worker_is_left_out_and_later_rejoins() {
    let served = Served::start();
    fill(&served, 2000);
    let [program, worker] = [(); 2].map(|()| Program::start(&served, &FLOCK));
    wait_for_servers(&program, None, "events");
    // The worker's part of the result exceeds the buffers of the connections, so it cannot end before it is read.
    let query = "SELECT repeat(a.user, 30), b.n FROM events a, events b";
    let mut begun = program.send("POST /sql", "Content-Type: application/sql\r\n", query);
    begun.read_exact(&mut [0]).unwrap();
    worker.signal(Signal::STOP);
    let found = sql(&program, None, "SELECT count(*) FROM events");
    assert_eq!(found.json()["rows"], json!([[2000]]));
    assert!(found.head.contains("not responded in time"), "{}", found.head);
    let mut response = String::new();
    begun.read_to_string(&mut response).unwrap();
    assert!(response.lines().last().unwrap().contains("it has left the flock"));
    worker.signal(Signal::CONT);
    wait_for_servers(&program, None, "events");
    wait_until_idle(&worker);
}

#[test]
fn a_worker_ends_the_query_of_a_killed_or_stopped_coordinator() {
    let served = Served::start();
    fill(&served, 2000);
    let worker = Program::start(&served, &FLOCK);
    for signal in [Signal::KILL, Signal::STOP] {
        let program = Program::start(&served, &FLOCK);
        let _stream = start_endless(&program, &worker);
        program.signal(signal);
        wait_until_idle(&worker);
    }
    assert_eq!(sql(&worker, None, "SELECT count(*) FROM events").json()["rows"], json!([[2000]]));
}

#[test]
fn a_server_with_another_program_file_is_not_a_worker() {
    let (served, folder) = (Served::start(), tempfile::tempdir().unwrap());
    fill(&served, 100);
    // Another process writes the file. A descriptor of this one could be inherited by a concurrent test, and block the start.
    let file = folder.path().join("other");
    let mut copy = std::process::Command::new("sh");
    copy.args(["-c", r#"cp "$0" "$1" && echo >> "$1""#, env!("CARGO_BIN_EXE_pyralog-query")]);
    assert!(copy.arg(&file).status().unwrap().success());
    let other = Program::start_file(&file, &served, &FLOCK, &[]);
    let [program, _worker] = [(); 2].map(|()| Program::start(&served, &FLOCK));
    for (server, is_distributed) in [(&program, true), (&other, false)] {
        wait_for_members(server, None, 3);
        let found = sql(server, None, "EXPLAIN ANALYZE SELECT count(*) FROM events");
        assert_eq!(found.body.contains("servers=2,"), is_distributed, "{}", found.body);
        assert!(!found.body.contains(other.address()) && !found.head.contains("the query ran"));
    }
}

#[test]
fn the_loss_of_a_worker_fails_a_result_that_has_begun() {
    let served = Served::start();
    fill(&served, 2000);
    let [program, worker] = [(); 2].map(|()| Program::start(&served, &FLOCK));
    wait_for_servers(&program, None, "events");
    let query = "SELECT repeat(a.user, 100), b.n, c.n AS m FROM events a, events b, events c";
    let mut stream = program.send("POST /sql", "Content-Type: application/sql\r\n", query);
    stream.read_exact(&mut [0]).unwrap();
    worker.signal(Signal::KILL);
    let mut response = String::new();
    stream.take(1 << 28).read_to_string(&mut response).unwrap();
    let end = response.lines().last().unwrap();
    assert!(end.contains("\"error\"") && end.contains(worker.address()), "{end}");
}

#[test]
fn each_server_copies_and_then_scans_its_own_chunks() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    served.fill("events", 1, (0..2 * CHUNK_RECORDS).map(|_| r#"{"n":1}"#));
    let caches = ["a", "b"].map(|it| folder.path().join(it));
    // The first server must not run a query alone, because it would then copy all chunks.
    served.fill("probe", 1, ["{}"]);
    let start =
        |it: &_| Program::start_with(&served, &FLOCK, &[("XDG_CACHE_HOME", Clone::clone(it))]);
    let [program, _worker] = caches.each_ref().map(start);
    wait_for_servers(&program, None, "probe");
    let query = "SELECT sum(n) FROM events";
    wait_until("copies", || {
        let plan = analyze(&program, None, query);
        plan.matches("records_read=").count() == plan.matches("records_read=0,").count()
    });
    assert_eq!(sql(&program, None, query).json()["rows"], json!([[2 * CHUNK_RECORDS]]));
    let list = |folder: std::path::PathBuf| {
        std::fs::read_dir(folder).into_iter().flatten().map(|it| it.unwrap().path())
    };
    let files = caches.iter().flat_map(|it| list(it.join("pyralog/copies"))).flat_map(list);
    assert_eq!(files.filter(|it| it.extension().is_some_and(|it| it == "parquet")).count(), 2);
}

#[test]
fn members_need_the_secret_and_work_as_the_user_over_tls() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let made = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
    let texts = ["a".repeat(32), "b".repeat(32), made.cert.pem(), made.signing_key.serialize_pem()];
    let mut names = 0..;
    let [secret, other, certificate, key] = texts.map(|text| {
        let path = folder.path().join(names.next().unwrap().to_string());
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    });
    let start = |arguments: &[&str]| world.start_another(ROOT, &[&FLOCK[..], arguments].concat());
    let (program, outsider) =
        (start(&["--flock-secret", &secret]), start(&["--flock-secret", &other]));
    let worker =
        start(&["--flock-secret", &secret, "--tls-certificate", &certificate, "--tls-key", &key]);
    let without = start(&[]);
    world.grant(&["read:query", "read:log:orders"]);
    wait_for_servers(&program, ANN, "orders");
    assert!(analyze(&program, ANN, "SELECT count(*) FROM orders").contains(worker.address()));
    assert_eq!(sql(&program, ANN, "SELECT count(*) FROM secret").status, 403);

    // Both have every grant on the log of the flock.
    wait_until("a refusal", || {
        without.ask("GET /actors", &header(ROOT), "").body.contains("needs --flock-secret")
    });
    let servers = "SELECT count(DISTINCT server) FROM _pyralog.actors";
    assert_eq!(sql(&outsider, ROOT, servers).json()["rows"], json!([[1]]));
    assert_eq!(sql(&program, ROOT, servers).json()["rows"], json!([[2]]));

    // A caller without the secret receives a sealed greeting, and is then disconnected.
    let mut stream = TcpStream::connect(program.address()).unwrap();
    let head = "GET /flock HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: pyralog-flock\r\n\r\n";
    let [challenge, intent] = [json!(vec![0; 16]), json!("A".repeat(64))].map(|message| {
        let text = json!({ "Ok": message }).to_string();
        [&(text.len() as u64).to_le_bytes(), text.as_bytes()].concat()
    });
    stream.write_all(&[head.as_bytes(), &challenge, &intent].concat()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert!(response.starts_with(b"HTTP/1.1 101") && response.ends_with(b"\"}"));
}

#[test]
fn the_example_of_the_manual_runs_on_two_servers() {
    let page = include_str!("../../../../docs/operate/scaling-queries.md");
    let block = |language| page.split_once(language).unwrap().1.split_once("```").unwrap().0;
    let served = Served::start();
    fill(&served, 100);
    let [program, _worker] = [(); 2].map(|()| Program::start(&served, &FLOCK));
    wait_for_servers(&program, None, "events");
    let rows = sql(&program, None, block("```sql\n")).json()["rows"].take();
    let first_word = |text: &str| text.split_whitespace().next().unwrap().to_owned();
    let found = rows.as_array().unwrap().iter().map(|it| first_word(it[0].as_str().unwrap()));
    assert!(found.eq(block("```text\n").lines().map(first_word)), "{rows}");
}
