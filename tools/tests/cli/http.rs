//! Tests of records over HTTP, using third-party clients if they are installed.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::process::RunningTestServer;

/// An HTTP response: the status, the `Pyralog-Next` header and the body.
pub(crate) struct HttpTestResponse {
    pub(crate) status: u16,
    pub(crate) next: String,
    body: String,
}

impl HttpTestResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{} {}", self.status, self.body))
    }

    /// Returns the partition, offset and value of each record.
    pub(crate) fn records(&self) -> Vec<(u64, u64, String)> {
        assert_eq!(self.status, 200, "{}", self.body);
        let records = self.body.lines().map(|line| {
            let record: Value = serde_json::from_str(line).unwrap();
            let number = |name: &str| record[name].as_u64().unwrap();
            let value = record["value"].as_str().unwrap_or_default().to_owned();
            (number("partition"), number("offset"), value)
        });
        records.collect()
    }
}

pub(crate) fn request(served: &RunningTestServer, head: &str, body: &[u8]) -> HttpTestResponse {
    let port = served.ready["http"].as_str().unwrap().rsplit_once(':').unwrap().1;
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    let length = body.len();
    let rest = format!("Host: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: {length}");
    write!(stream, "{head}\r\n{rest}\r\n\r\n").unwrap();
    stream.write_all(body).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let next = head.lines().find_map(|line| line.strip_prefix("pyralog-next: "));
    let (next, body) = (next.unwrap_or_default().to_owned(), body.to_owned());
    HttpTestResponse { status: head[9..12].parse().unwrap(), next, body }
}

fn get(served: &RunningTestServer, path: &str) -> HttpTestResponse {
    request(served, &format!("GET {path} HTTP/1.1"), b"")
}

pub(crate) fn post(served: &RunningTestServer, path: &str, body: &[u8]) -> HttpTestResponse {
    let head = format!("POST {path} HTTP/1.1\r\nContent-Type: application/x-ndjson");
    request(served, &head, body)
}

fn is_there(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success())
}

/// Runs a script with `program` against a server and returns its output.
fn script(served: &RunningTestServer, place: &Path, program: &str, text: &str) -> String {
    let binaries = Path::new(env!("CARGO_BIN_EXE_pyralog")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let text = text.replace("127.0.0.1:7480", served.ready["http"].as_str().unwrap());
    let mut command = Command::new(program);
    command.args(if program == "sh" { &["-euc"][..] } else { &["-c"] }).arg(text);
    command.current_dir(place).env("PATH", path).env("PYRALOG__CLIENT__SERVERS", served.address());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_commands_in_the_manual_work_as_they_stand() {
    if !is_there("curl") {
        return pyralog_skip::skip("curl");
    }
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/clients/http.md"));
    let manual = manual.unwrap();
    let blocks = manual.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let text: Vec<&str> = blocks.collect();
    assert_eq!(text.len(), 3);
    let (served, place) = (RunningTestServer::fresh(), tempfile::tempdir().unwrap());
    let said = script(&served, place.path(), "sh", &text.join("\n"));
    let lines = said.lines().filter_map(|line| serde_json::from_str(line).ok());
    let lines: Vec<Value> = lines.collect();
    assert_eq!(lines[0]["records"], 2, "{said}");
    assert_eq!(
        lines.len(),
        6,
        "expected the append response, the last record, and both records twice: {said}"
    );
    assert!(lines[2..].contains(&lines[1]), "{said}");
}

#[test]
fn clients_of_other_languages_stream_and_read() {
    if !is_there("python3") {
        return pyralog_skip::skip("python3");
    }
    let (served, place) = (RunningTestServer::fresh(), tempfile::tempdir().unwrap());
    served.run(&["log", "create", "numbers", "-p", "3"]).text();
    let text = r#"
import http.client, json, urllib.request
lines = ({"n": n, "text": "x" * 100} for n in range(30000))
connection = http.client.HTTPConnection("127.0.0.1:7480")
connection.request("POST", "/logs/numbers/records?key=n", (json.dumps(line).encode() + b"\n" for line in lines),
                   {"Content-Type": "application/x-ndjson"}, encode_chunked=True)
answer = connection.getresponse()
print(answer.status, json.load(answer)["records"])
place, found = "earliest", []
while True:
    with urllib.request.urlopen("http://127.0.0.1:7480/logs/numbers/records?from=" + place) as answer:
        lines, place = answer.read().splitlines(), answer.headers["Pyralog-Next"]
    if not lines:
        break
    found += [json.loads(json.loads(line)["value"])["n"] for line in lines]
print(len(found), sorted(found) == list(range(30000)))
"#;
    assert_eq!(script(&served, place.path(), "python3", text), "200 30000\n30000 True\n");
}

#[test]
fn lines_are_stored_as_produce_stores_them() {
    let served = RunningTestServer::fresh();
    let body = "\u{feff}{\"k\": \"a\", \"n\": 1.50}\r\n\n  \r\n{\"k\":\"b\"}\n[3]";
    for log in ["posted", "produced"] {
        served.run(&["log", "create", log, "-p", "4"]).text();
    }
    let produce = ["produce", "produced", "--format", "ndjson", "--key-field", "k", "-q"];
    served.run_with(&produce, body.as_bytes()).text();
    let found = post(&served, "/logs/posted/records?key=k", body.as_bytes()).json();
    assert_eq!((&found["records"], &found["blank_lines"]), (&json!(3), &json!(2)), "{found}");
    let keyed = |log: &str| {
        let text =
            served.run(&["consume", log, "--template", "{partition} {key} {value}\\n"]).text();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        // A record without a key may go to any partition.
        lines.retain(|line| !line.ends_with("[3]"));
        lines
    };
    assert_eq!(keyed("posted"), keyed("produced"));
    assert_eq!(keyed("posted").len(), 2);
}

#[test]
fn a_keyed_log_takes_no_line_that_lacks_the_key_field() {
    let served = RunningTestServer::fresh();
    for (log, flag) in [("compacted", "--compact=on"), ("indexed", "--key-index")] {
        served.run(&["log", "create", log, "-p", "1", flag]).text();
        let path = format!("/logs/{log}/records?key=id");
        let rejected = post(&served, &path, b"{\"di\":1}\n{\"id\":2}\n");
        assert_eq!(rejected.status, 400, "{}", rejected.body);
        assert!(rejected.body.contains("line 1: the record has no key"), "{}", rejected.body);
        assert_eq!(post(&served, &path, b"\n{\"id\":3}\n").status, 200);
        assert_eq!(served.run(&["consume", log, "--template", "{key};"]).text(), "3;");
    }
}

#[test]
fn short_lines_with_keys_make_batches_that_the_log_takes() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "a", "-p", "1"]).text();
    served.run(&["log", "create", "small", "-p", "1", "--memory", "--max-bytes", "1MiB"]).text();
    let lines: Vec<_> = (0..16_000).map(|n| format!("{{\"k\":\"{n:050}\"}}\n")).collect();
    let lines = lines.concat();
    let broken = post(&served, "/logs/a/records?key=k", format!("{lines}{{").as_bytes()).json();
    assert_eq!(broken["line"], 16_001);
    // Normally the rejected request appends nothing. However, if the request body stalls on a busy host, the records
    // received before the stall are appended.
    let log = served.run(&["log", "describe", "a", "--json"]).json();
    assert_eq!(log["partitions"][0]["high"], broken["records"]);
    let found = post(&served, "/logs/small/records?key=k", lines.as_bytes()).json();
    assert_eq!(found["records"], 16_000, "{found}");
}

#[test]
fn records_look_as_consume_prints_them() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "mixed", "-p", "1"]).text();
    let produce = ["produce", "mixed", "-q", "--key-separator", "=", "--tombstones"];
    let zstd = ["--compression", "zstd", "--header", "source=crm", "--header", "empty"];
    let bytes = ["--encoding", "none"];
    served
        .run_with(&[&produce[..], &zstd].concat(), &b"alice={\"a\":1}\nalice=\n".repeat(50))
        .text();
    served.run_with(&[&produce[..], &bytes].concat(), b"\xff\xfe=\x00\xff\n=empty key\n").text();
    let printed = served.run(&["consume", "mixed", "--format", "json"]).text();
    assert_eq!(printed.lines().count(), 102);
    assert_eq!(get(&served, "/logs/mixed/records").body, printed);
}

#[test]
fn a_reader_misses_nothing_and_sees_nothing_twice() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "events", "-p", "3"]).text();
    let numbers: Vec<String> = (0..1000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    let body = numbers.concat();
    assert_eq!(post(&served, "/logs/events/records?key=n", body.as_bytes()).status, 200);

    let (mut from, mut found) = ("earliest".to_owned(), Vec::new());
    loop {
        let answer = get(&served, &format!("/logs/events/records?from={from}&max=70"));
        from = answer.next.clone();
        match answer.records() {
            records if records.is_empty() => break,
            records => found.extend(records),
        }
    }
    let (records, mut values): (usize, Vec<&str>) =
        (found.len(), found.iter().map(|(_, _, value)| value.as_str()).collect());
    values.sort_unstable();
    values.dedup();
    assert_eq!((records, values.len()), (1000, 1000));

    // A reader at the end of the log receives the next record, whether the read or the append arrives first.
    let path = format!("/logs/events/records?from={from}&wait=20s");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| get(&served, &path).records());
        post(&served, "/logs/events/records?partition=2", b"\"new\"");
        let [(2, _, value)] = &waiting.join().unwrap()[..] else {
            panic!("one record of partition 2")
        };
        assert_eq!(value, "\"new\"");
    });
}

#[test]
fn reading_begins_where_it_is_asked_to() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "a", "-p", "2"]).text();
    for n in 0..6 {
        post(&served, &format!("/logs/a/records?partition={}", n % 2), format!("{n}\n").as_bytes());
    }
    let values = |query: &str| {
        let records = get(&served, &format!("/logs/a/records?{query}")).records();
        let mut values: Vec<String> = records.into_iter().map(|(_, _, value)| value).collect();
        values.sort();
        values.concat()
    };
    assert_eq!(values(""), "012345");
    assert_eq!(values("from=last:3"), "345");
    assert_eq!(values("from=offset:2"), "45");
    assert_eq!(values("from=offset:1&partition=1"), "35");
    assert_eq!(values("from=time:1h+ago"), "012345");
    assert_eq!(values("from=latest&wait=10ms"), "");
    let third = served.run(&["consume", "a", "-p", "0", "--template", "{time} "]).text();
    let third = third.split(' ').nth(1).unwrap().to_owned();
    assert_eq!(values(&format!("from=time:{third}&partition=0")), "24");

    let one = get(&served, "/logs/a/records?partition=1&max=1").next;
    assert_eq!(values(&format!("from={one}")), "35", "the rest of the same partition");
    assert_eq!(get(&served, &format!("/logs/a/records?from={one}&partition=0")).status, 400);

    let beyond = get(&served, "/logs/a/records?from=offset:9&partition=0");
    assert_eq!((beyond.status, &beyond.json()["error"]["code"]), (416, &json!("OffsetOutOfRange")));
    let next = get(&served, "/logs/a/records").next;
    served.run(&["log", "truncate", "a", "--partition", "0", "--before", "2", "--yes"]).text();
    let (log, _) = next.rsplit_once(':').unwrap();
    let deleted = get(&served, &format!("/logs/a/records?from={log}:0,0"));
    assert_eq!(deleted.status, 416, "{}", deleted.body);
    let next = deleted.json()["next"].as_str().unwrap().to_owned();
    assert_eq!(values(&format!("from={next}")), "1345");
    served.run(&["log", "delete", "a", "--yes"]).text();
    served.run(&["log", "create", "a", "-p", "2"]).text();
    assert_eq!(get(&served, &format!("/logs/a/records?from={next}")).status, 410);
}

#[test]
fn a_reader_is_told_of_damage_and_misses_nothing_else() {
    let place = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(place.path(), &[]);
    served.run(&["log", "create", "a", "-p", "2", "--segment-size", "1MiB"]).text();
    let lines = format!("\"{}\"\n", "x".repeat(1000)).repeat(100);
    for n in 0..30 {
        let path = format!("/logs/a/records?partition={}", n % 2);
        assert_eq!(post(&served, &path, lines.as_bytes()).status, 200);
    }
    assert_eq!(served.stop().0, 0);
    let segment = place.path().join("logs/1/1/00000000000000000000.seg");
    let mut bytes = std::fs::read(&segment).unwrap();
    // Corrupt the third batch, so that the reader receives batches of both partitions before it reaches the corruption.
    bytes[250_000] ^= 1;
    std::fs::write(segment, bytes).unwrap();

    let served = RunningTestServer::start(place.path(), &["--set", "scrub.bytes_per_second=0"]);
    let (mut from, mut records, mut damages) = ("earliest".to_owned(), 0, 0);
    loop {
        let answer = get(&served, &format!("/logs/a/records?from={from}"));
        if answer.status == 500 {
            let found = answer.json();
            assert_eq!(found["error"]["code"], "DataDamaged");
            (from, damages) = (found["next"].as_str().unwrap().to_owned(), damages + 1);
            continue;
        }
        match answer.records().len() {
            0 => break,
            count => records += count,
        }
        from = answer.next;
    }
    assert_eq!((damages, records), (1, 2900), "all but the damaged batch");
}

#[test]
fn mistakes_are_answered_with_what_to_do() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "a", "-p", "1"]).text();
    assert_eq!(get(&served, "/logs").json(), json!({ "logs": ["a"], "more": false }));
    for (answer, status, words) in [
        (get(&served, "/logs/b/records"), 404, "pyralog log create b"),
        (get(&served, "/logs/a%2Fb/records"), 400, "'/'"),
        (get(&served, "/logs/a/records?form=latest"), 400, "expected from, wait"),
        (get(&served, "/logs/a/records?from=begin"), 400, "expected last:N"),
        (get(&served, "/logs/a/records?wait=10"), 400, "such as 10s"),
        (get(&served, "/logs/a/records?partition=7"), 404, "partition 7 does not exist"),
        (post(&served, "/logs/a/records?partition=7", b"{}"), 404, "partition 7 does not exist"),
        (post(&served, "/logs/a/records?key=a..b", b"{}"), 400, "joined by dots"),
        (post(&served, "/logs/a/records", b"{}\n\xff\n"), 400, "line 2: not UTF-8; nothing"),
        (request(&served, "POST /logs/a/records HTTP/1.1", b"{}"), 415, "application/x-ndjson"),
        (
            request(&served, "GET /logs HTTP/1.1\r\nOrigin: http://a.example", b""),
            403,
            "cross-site request",
        ),
    ] {
        let found = answer.json();
        let message = found["error"]["message"].as_str().unwrap();
        assert!(answer.status == status && message.contains(words), "{} {message}", answer.status);
    }
    assert_eq!(get(&served, "/logs/a/records").body, "", "nothing was appended");
}

#[test]
fn other_machines_get_records_only_if_that_is_wanted() {
    let place = tempfile::tempdir().unwrap();
    let flags = ["--memory-only", "--http", "0.0.0.0:0"];
    let closed = RunningTestServer::start(place.path(), &flags);
    assert_eq!(closed.ready["http_records"], false);
    let answer = get(&closed, "/logs");
    assert_eq!(answer.status, 403);
    assert!(answer.body.contains("--insecure"), "{}", answer.body);
    assert_eq!(get(&closed, "/metrics").status, 200);
    let open = RunningTestServer::start(place.path(), &[&flags[..], &["--insecure"]].concat());
    assert_eq!((&open.ready["http_records"], get(&open, "/logs").status), (&json!(true), 200));
}

#[test]
fn a_field_gives_the_time_of_a_record_and_a_bad_line_costs_only_itself() {
    let served = RunningTestServer::fresh();
    let body = b"{\"at\":\"2020-03-01T10:00:00+01:00\"}\n{\"at\":1583053201.5}\n";
    for log in ["posted", "produced"] {
        served.run(&["log", "create", log, "-p", "1"]).text();
    }
    served.run_with(&["produce", "produced", "--format=ndjson", "--time-field=at"], body).text();
    served
        .run_with(
            &["produce", "produced", "--format=ndjson", "--time-field=at"],
            b"{\"at\":true}\n",
        )
        .failed(1);
    let body = [b"{\"at\":\"soon\"}\n", &body[..], b"{\n"].concat();
    assert_eq!(post(&served, "/logs/posted/records?time=at", &body).json()["line"], 1);
    let found = post(&served, "/logs/posted/records?time=at&invalid=skip", &body).json();
    assert_eq!((&found["records"], &found["invalid_lines"]), (&json!(2), &json!(2)), "{found}");
    assert!(found["problems"][1].as_str().unwrap().contains("line 4"), "{found}");
    served.run(&["log", "create", "declared", "-p", "1", "--time-field=at"]).text();
    let (first, second) = (b"{\"at\":\"2020-03-01T09:00Z\"}\n", b"{\"at\":1583053201.5}\n");
    served.run_with(&["produce", "declared"], first).text();
    served.run_with(&["produce", "declared"], b"text\n").failed(1);
    assert_eq!(post(&served, "/logs/declared/records", b"text\n").status, 400);
    assert_eq!(post(&served, "/logs/declared/records", second).status, 200);
    assert!(served.run(&["log", "describe", "declared"]).text().contains("time field"));
    served.run(&["log", "alter", "declared", "--time-field=off"]).text();
    assert!(!served.run(&["log", "describe", "declared"]).text().contains("time field"));
    for log in ["posted", "produced", "declared"] {
        let records = served.run(&["consume", log, "--format", "json"]).text();
        let [first, second] = records.lines().collect::<Vec<_>>()[..] else { panic!("{records}") };
        assert!(first.contains("2020-03-01T09:00:00.0"), "{first}");
        assert!(second.contains("2020-03-01T09:00:01.5"), "{second}");
    }
}

#[test]
fn shippers_for_loki_and_elasticsearch_get_a_log_of_their_own() {
    let served = RunningTestServer::fresh();
    let push = br#"{"streams":[{"stream":{"job":"a"},"values":[["1583053200000000000","up"],["x","y"]]}]}"#;
    let head =
        "POST /loki/api/v1/push HTTP/1.1\r\nX-Scope-OrgID: shop\r\nContent-Type: application/json";
    assert_eq!(request(&served, head, push).status, 400);
    let expected = r#"{"time":"2020-03-01T09:00:00.000000000Z","labels":{"job":"a"},"line":"up","tenant":"shop"}"#;
    assert_eq!(served.run(&["consume", "loki"]).text().trim(), expected);
    let bulk = b"{\"index\":{}}\n{\"n\":1}\n";
    assert_eq!(post(&served, "/elasticsearch/web/_bulk", bulk).json()["errors"], false);
    assert_eq!(served.run(&["consume", "elasticsearch"]).text(), "{\"_index\":\"web\",\"n\":1}\n");
    assert_eq!(post(&served, "/logs/missing/elasticsearch/_bulk", bulk).status, 404);
}
