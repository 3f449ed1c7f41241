//! Tests of the supervision tree of the query server. A supervisor treats a kill like a panic.

use std::io::Read as _;
use std::time::Duration;

use pyralog_shard::DataConfig;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_postgres::NoTls;

use crate::accounts::{ANN, Protocol, ROOT, World, basic, header};
use crate::http::{ENDLESS, Program};
use crate::rpc::Rpc;
use crate::server::Served;

fn actors(program: &Program, headers: &str) -> Vec<Value> {
    serde_json::from_value(program.ask("GET /actors", headers, "").json()["actors"].take()).unwrap()
}

/// Waits until the actors satisfy a condition, and returns its result.
fn wait_for<T>(program: &Program, condition: impl Fn(Vec<Value>) -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = condition(actors(program, "")) {
            return found;
        }
        assert!(start.elapsed() < Duration::from_mins(1), "{:?}", actors(program, ""));
    }
}

/// Waits for the oldest running actor with this path below the root.
fn find(program: &Program, path: &str) -> Value {
    let path = format!("server/{path}");
    wait_for(program, |all| {
        all.into_iter().find(|it| it["path"] == path && it["state"] == "running")
    })
}

fn kill(program: &Program, path: &str) -> u16 {
    program.ask(&format!("DELETE /actors/{}", find(program, path)["id"]), "", "").status
}

#[test]
fn background_work_restarts_alone() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    let names = ["builds", "views", "indexes", "copies", "databases", "feeds", "logins"];
    let paths = names.map(|name| format!("maintenance/{name}"));
    for path in &paths {
        let ids = || paths.each_ref().map(|it| find(&program, it)["id"].take());
        let before = ids();
        assert_eq!(kill(&program, path), 200);
        assert_eq!(find(&program, path)["restarts"], 1, "{path}");
        assert_eq!(before.iter().zip(ids()).filter(|(old, new)| *old != new).count(), 1, "{path}");
    }
    assert_eq!(
        rpc.sql("SELECT name, restarts, failures, last_failure FROM _pyralog.actors WHERE failures > 0 ORDER BY id"),
        json!([
            ["server", 0, 7, "server/maintenance/logins: killed"],
            ["maintenance", 0, 7, "server/maintenance/logins: killed"]
        ])
    );
    assert_eq!([kill(&program, "maintenance"), kill(&program, "http")], [400, 400]);
}

#[test]
fn a_websocket_outlives_its_subscriptions_requests_and_queries() {
    let served = Served::start();
    served.fill("access", 1, []);
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    for _ in 0..2 {
        rpc.ask("subscribe.events", &json!({ "topics": ["access"] }));
    }
    kill(&program, "http/websocket/subscription");
    let data = json!({ "kind": "failed" });
    let error = json!({ "code": -32000, "message": "the request was killed", "data": data });
    assert_eq!(rpc.next()["params"], json!({ "streamId": 1, "error": error }));
    let endless =
        json!({ "jsonrpc": "2.0", "id": 7, "method": "query", "params": { "sql": ENDLESS } });
    for (path, message) in
        [("request/query", "the query was stopped"), ("request", "the request was killed")]
    {
        wait_for(&program, |all| all.iter().all(|it| it["name"] != "request").then_some(()));
        rpc.send(&endless.to_string());
        kill(&program, &format!("http/websocket/{path}"));
        let response = rpc.next();
        assert!(response["id"] == 7 && response["error"]["message"] == message, "{response}");
    }
    served.fill("access", 1, ["1"]);
    assert_eq!(rpc.next()["params"]["subscriptionId"], 2);
    drop(rpc);
    wait_for(&program, |all| all.iter().all(|it| it["name"] != "websocket").then_some(()));
}

#[test]
fn a_killed_query_is_an_error_and_frees_its_slot() {
    let served = Served::start();
    let program = Program::start(&served, &["--max-queries", "1"]);
    let (kind, mut response) = ("Content-Type: application/sql\r\n", String::new());
    let mut stream = program.send("POST /sql?format=csv", kind, ENDLESS);
    kill(&program, "http/connection/query");
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains(" 422 ") && response.contains("was stopped"), "{response}");
    assert_eq!(program.ask("POST /sql", kind, "SELECT 1").status, 200);
}

#[test]
fn a_killed_session_ends_its_query_and_no_other_session() {
    let served = Served::start();
    let mut program = Program::start(&served, &["--postgres", "127.0.0.1:0"]);
    let (url, mut clients) = (format!("postgres://me@{}", program.postgres()), Vec::new());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for _ in 0..2 {
        let (client, connection) = runtime.block_on(tokio_postgres::connect(&url, NoTls)).unwrap();
        runtime.spawn(connection);
        clients.push(client);
    }
    let (other, killed) = (clients.pop().unwrap(), clients.pop().unwrap());
    let endless = runtime.spawn(async move { killed.simple_query(ENDLESS).await.map(drop) });
    find(&program, "postgres/connection/query");
    kill(&program, "postgres/connection");
    assert!(runtime.block_on(endless).unwrap().unwrap_err().is_closed());
    wait_for(&program, |all| all.iter().all(|it| it["name"] != "query").then_some(()));
    wait_for(&program, |all| {
        all.iter().any(|it| it["name"] == "server" && it["failures"] == 1).then_some(())
    });
    let sql = "SELECT failures FROM _pyralog.actors WHERE name = $1";
    let row = runtime.block_on(other.query_one(sql, &[&"postgres"])).unwrap();
    assert_eq!(row.get::<_, i64>(0), 1);
}

#[test]
fn users_see_and_kill_only_their_own_actors() {
    let world = World::new();
    world.grant(&["read:query"]);
    let _sockets = [ROOT, ANN].map(|who| {
        let mut rpc = Rpc::connect_as(&world.program, basic(who)).unwrap();
        rpc.sql("SELECT 1");
        rpc
    });
    let sql =
        "SELECT count(*) + 700 AS n FROM _pyralog.actors WHERE account IS DISTINCT FROM 'ann'";
    for protocol in [Protocol::Http, Protocol::WebSocket, Protocol::Postgres] {
        assert!(world.sql(protocol, ANN, sql).unwrap().contains("700"), "{protocol:?}");
        assert!(!world.sql(protocol, ROOT, sql).unwrap().contains("700"), "{protocol:?}");
    }
    let all = actors(&world.program, &header(ROOT));
    let status = |name: &str, account: Value| {
        let actor = all.iter().find(|it| it["name"] == name && it["account"] == account).unwrap();
        world.program.ask(&format!("DELETE /actors/{}", actor["id"]), &header(ANN), "").status
    };
    assert_eq!(status("views", Value::Null), 404);
    assert_eq!(status("websocket", json!("root")), 404);
    assert_eq!(status("websocket", json!("ann")), 200);
}

#[test]
fn the_members_of_a_flock_list_and_kill_each_others_actors() {
    let served = Served::start();
    let [a, b, outsider] =
        ["one", "one", "two"].map(|it| Program::start(&served, &["--flock", it]));
    let roots = |all: Vec<Value>| all.iter().filter(|it| it["name"] == "server").count();
    for member in [&a, &b] {
        wait_for(member, |all| (roots(all) == 2).then_some(()));
    }
    assert_eq!(roots(actors(&outsider, "")), 1);
    let (name, mut rpc) = (b.ask("GET /actors", "", "").json()["server"].take(), Rpc::connect(&b));
    assert_eq!(rpc.sql("SELECT count(DISTINCT server) FROM _pyralog.actors"), json!([[2]]));
    rpc.ask("subscribe.metrics", &json!({ "credit": 0 }));
    let remote = find(&a, "http/websocket/subscription");
    assert_eq!(remote["server"], name);
    let request = format!("DELETE /actors/{}?server={}", remote["id"], name.as_str().unwrap());
    assert_eq!(outsider.ask(&request, "", "").status, 404);
    assert_eq!(a.ask(&request, "", "").status, 200);
    assert_eq!(rpc.next()["params"]["error"]["message"], "the request was killed");

    // A member that does not respond is reported, then removed, and returns with its next heartbeat.
    b.signal(Signal::STOP);
    wait_for(&a, |all| {
        all.into_iter().find(|it| it["server"] == name && it["state"] == "unreachable")
    });
    wait_for(&a, |all| all.iter().all(|it| it["server"] != name).then_some(()));
    b.signal(Signal::CONT);
    wait_for(&a, |all| (roots(all) == 2).then_some(()));
}

#[test]
fn a_flock_forms_again_after_its_log_is_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().to_owned()));
    let [a, _b] = [(); 2].map(|()| Program::start(&served, &["--flock", "one"]));
    let count = |all: &[Value], restarts| {
        all.iter()
            .filter(|it| it["name"] == "flock" && it["restarts"].as_u64() >= Some(restarts))
            .count()
    };
    wait_for(&a, |all| (count(&all, 0) == 2).then_some(()));
    assert_eq!(
        served.client.describe_log("_flock.one").unwrap().config.retention.age_ms,
        3_600_000
    );
    served.delete("_flock.one");
    wait_for(&a, |all| (count(&all, 1) == 2).then_some(()));
}

#[test]
fn a_server_without_grants_on_the_log_cannot_join_a_flock() {
    let world = World::new();
    world.grant(&["read:query", "read:log:*"]);
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "secret".repeat(8)).unwrap();
    let flock = ["--flock", "one", "--flock-secret", secret.path().to_str().unwrap()];
    let [member, outsider] = [ROOT, ANN].map(|who| world.start_another(who, &flock));
    let start = Instant::now();
    let is_refused =
        |it: &Value| it["last_failure"].as_str().is_some_and(|it| it.contains("_flock.one"));
    while !actors(&outsider, &header(ROOT)).iter().any(is_refused) {
        assert!(start.elapsed() < Duration::from_mins(1), "{:?}", actors(&outsider, &header(ROOT)));
    }
    let all = actors(&member, &header(ROOT));
    assert!(all.iter().all(|it| it["server"] == all[0]["server"]), "{all:?}");
}
