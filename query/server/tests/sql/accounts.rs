//! Tests of authentication, permissions and TLS in every protocol.

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_client::blocking::Client;
use pyralog_client::{Account, AccountKind, ChangeAccount, ClientConfig, Security, Timestamp};
use pyralog_shard::DataConfig;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::http::{ENDLESS, Program};
use crate::rpc::Rpc;
use crate::server::Served;

/// A name and a password; `None` for an anonymous client.
pub(crate) type Who<'a> = Option<(&'a str, &'a str)>;

pub(crate) const ROOT: Who = Some(("root", "root's password"));
pub(crate) const ANN: Who = Some(("ann", "ann:s password"));
pub(crate) const TOKEN: Who = Some(("ann+ci", "SECRET"));

/// A result, or the protocol's error code and the message.
pub(crate) type Outcome = Result<String, (String, String)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    CommandLine,
    Http,
    WebSocket,
    Postgres,
}

/// Each protocol with its codes for a missing login and a missing permission.
const PROTOCOLS: [(Protocol, &str, &str); 4] = [
    (Protocol::CommandLine, "1", "1"),
    (Protocol::Http, "401", "403"),
    (Protocol::WebSocket, "401", "-32002"),
    (Protocol::Postgres, "28P01", "42501"),
];

/// A log server with the logs `orders` and `secret`, and a query server that runs as `root`. All programs share one cache.
pub(crate) struct World {
    pub(crate) program: Program,
    postgres: String,
    served: Served,
    folder: TempDir,
}

pub(crate) fn basic(who: Who) -> Option<String> {
    who.map(|(name, password)| format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))))
}

pub(crate) fn header(who: Who) -> String {
    basic(who).map_or_default(|value| format!("Authorization: {value}\r\n"))
}

fn variables(folder: &Path, who: Who) -> Vec<(&'static str, PathBuf)> {
    let login =
        who.map(|(name, password)| [("PYRALOG_USER", name), ("PYRALOG_PASSWORD", password)]);
    let login = login.into_iter().flatten().map(|(name, value)| (name, value.into()));
    let folders = [("XDG_CACHE_HOME", "cache"), (crate::iceberg::ROOTS, "lake")];
    let login = login.chain([("PYRALOG__QUERY__ICEBERG_SOURCES", "ord*".into())]);
    login.chain(folders.map(|(name, path)| (name, folder.join(path)))).collect()
}

impl World {
    /// Starts the servers without accounts.
    fn open() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
        served.fill("orders", 1, [r#"{"item":"tea"}"#]);
        served.fill("secret", 1, [r#"{"hidden":"gold"}"#]);
        let arguments = ["--postgres", "127.0.0.1:0"];
        let mut program = Program::start_with(&served, &arguments, &variables(folder.path(), ROOT));
        Self { postgres: program.postgres(), program, served, folder }
    }

    pub(crate) fn new() -> Self {
        let world = Self::open();
        world.add_accounts();
        world
    }

    /// Starts a further query server, which runs as `who`.
    pub(crate) fn start_another(&self, who: Who, arguments: &[&str]) -> Program {
        self.start_with(who, arguments, &[])
    }

    /// Like [`World::start_another`], with further environment variables.
    pub(crate) fn start_with(
        &self,
        who: Who,
        arguments: &[&str],
        more: &[(&str, PathBuf)],
    ) -> Program {
        let all = [&variables(self.folder.path(), who)[..], more].concat();
        Program::start_with(&self.served, arguments, &all)
    }

    pub(crate) fn client(&self, who: Who) -> Client {
        let (name, password) = who.unwrap();
        let security = Security::default().with_password(name, password);
        Client::connect_with([self.served.address()], ClientConfig::default(), security).unwrap()
    }

    fn add_accounts(&self) {
        let (user, token) = (AccountKind::User, AccountKind::Token);
        for (who, kind) in [(ROOT, user), (ANN, user), (TOKEN, token)] {
            let ((name, password), client) = (who.unwrap(), self.client(ROOT));
            let mut account = Account::new(name, kind);
            account.grants.extend((who == ROOT).then(|| "admin:server".parse().unwrap()));
            let verifier = client.verifier(password);
            client.change_account(ChangeAccount::Add(account, Some(verifier))).unwrap();
        }
    }

    /// Leaves `ann` with these grants and no others.
    pub(crate) fn grant(&self, grants: &[&str]) {
        let root = self.client(ROOT);
        let had = root.accounts().unwrap().remove(0).grants;
        if !had.is_empty() {
            root.change_account(ChangeAccount::Revoke("ann".into(), had, Vec::new())).unwrap();
        }
        let grants: Vec<_> = grants.iter().map(|grant| grant.parse().unwrap()).collect();
        if !grants.is_empty() {
            root.change_account(ChangeAccount::Grant("ann".into(), grants, Vec::new())).unwrap();
        }
    }

    pub(crate) fn sql(&self, protocol: Protocol, who: Who, sql: &str) -> Outcome {
        match protocol {
            Protocol::CommandLine => self.run(who, sql),
            Protocol::Http => self.http(who, "POST /sql", sql),
            Protocol::WebSocket => self.rpc(who, "query.execute", &json!({ "sql": sql })),
            Protocol::Postgres => Postgres::connect(&self.postgres, who)?.ask(sql),
        }
    }

    fn run(&self, who: Who, sql: &str) -> Outcome {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.args(["--json", "--server", &self.served.address(), sql]);
        let output = command.env_clear().envs(variables(self.folder.path(), who)).output().unwrap();
        if output.status.success() {
            return Ok(String::from_utf8(output.stdout).unwrap());
        }
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        Err(refusal(&output.status.code().unwrap(), &error))
    }

    pub(crate) fn http(&self, who: Who, request: &str, body: &str) -> Outcome {
        let headers = header(who) + "Content-Type: application/sql\r\n";
        let answer = self.program.ask(request, &headers, body);
        assert_eq!(answer.status == 401, answer.head.contains("www-authenticate: basic"));
        if answer.status == 200 {
            Ok(answer.body)
        } else {
            Err(refusal(&answer.status, &answer.json()))
        }
    }

    fn socket(&self, who: Who) -> Result<Rpc, (String, String)> {
        // The handshake fails with the same error as any other request.
        let refused = || self.http(who, "GET /rpc", "").unwrap_err();
        Rpc::connect_as(&self.program, basic(who)).ok_or_else(refused)
    }

    fn rpc(&self, who: Who, method: &str, params: &Value) -> Outcome {
        let answer = self.socket(who)?.ask(method, params);
        let refused = || refusal(&answer["error"]["code"], &answer);
        answer.get("result").map(Value::to_string).ok_or_else(refused)
    }
}

fn refusal(code: &impl ToString, document: &Value) -> (String, String) {
    (code.to_string(), document["error"]["message"].as_str().unwrap().to_owned())
}

#[track_caller]
pub(crate) fn assert_refused(outcome: Outcome, code: &str, words: &str) {
    let (found, message) = outcome.unwrap_err();
    assert!(found == code && message.contains(words), "{found} {message}, not {code} {words}");
}

#[test]
fn decoding_values_requires_access_to_the_schemas() {
    let world = World::open();
    crate::registry::fill_quantities(&world.served);
    world.add_accounts();
    let sum = |client| world.sql(client, ANN, "SELECT sum(qty) AS n FROM quantities");
    world.grant(&["read:query", "read:log:quantities"]);
    assert!(sum(Protocol::Http).unwrap_err().1.contains("read:log:_schemas"));
    world.grant(&["read:query", "read:log:quantities", "read:schema:*"]);
    assert!(sum(Protocol::Http).unwrap().contains('8'));
    assert_refused(sum(Protocol::CommandLine), "1", "read:log:_schemas");
    world.grant(&["read:log:quantities", "read:log:_schemas"]);
    assert_eq!(sum(Protocol::CommandLine).unwrap(), "{\"n\":8}\n");
}

/// A driver's connection.
pub(crate) struct Postgres(tokio_postgres::Client, tokio::runtime::Runtime);

impl Postgres {
    pub(crate) fn connect(address: &str, who: Who) -> Result<Self, (String, String)> {
        let (host, port) = address.split_once(':').unwrap();
        let (name, password) = who.unwrap_or(("nobody", ""));
        let mut config = tokio_postgres::Config::new();
        config.host(host).port(port.parse().unwrap()).user(name).password(password);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let connected = runtime.block_on(config.connect(NoTls));
        let (client, connection) = connected.map_err(|error| Self::refusal(&error))?;
        runtime.spawn(connection);
        Ok(Self(client, runtime))
    }

    pub(crate) fn ask(&self, sql: &str) -> Outcome {
        let answer = self.1.block_on(self.0.simple_query(sql));
        let mut text = String::new();
        for message in answer.map_err(|error| Self::refusal(&error))? {
            if let SimpleQueryMessage::Row(row) = message {
                text.extend((0..row.len()).flat_map(|at| [row.get(at).unwrap_or_default(), " "]));
            }
        }
        Ok(text)
    }

    fn refusal(error: &tokio_postgres::Error) -> (String, String) {
        let error = error.as_db_error().unwrap();
        (error.code().code().to_owned(), error.message().to_owned())
    }
}

const ORDERS: &str = "SELECT item FROM orders";

#[test]
fn every_protocol_requires_a_login_and_a_grant() {
    let world = World::new();
    for (protocol, no_login, denied) in PROTOCOLS {
        world.grant(&["read:query", "read:log:orders"]);
        for who in [ANN, TOKEN] {
            assert!(world.sql(protocol, who, ORDERS).unwrap().contains("tea"), "{protocol:?}");
        }
        assert_refused(world.sql(protocol, None, ORDERS), no_login, "");
        let wrong = world.sql(protocol, Some(("ann", "guess")), ORDERS);
        assert_refused(wrong, no_login, "wrong name or password");
        world.grant(&["read:query"]);
        assert_refused(world.sql(protocol, ANN, ORDERS), denied, "ann lacks read:log:orders");
        world.grant(&["read:log:orders"]);
        match (protocol, world.sql(protocol, ANN, "SELECT item FROM ORDERS")) {
            (Protocol::CommandLine, outcome) => assert!(outcome.unwrap().contains("tea")),
            (Protocol::WebSocket, outcome) => assert_refused(outcome, "403", "lacks read:query"),
            (_, outcome) => assert_refused(outcome, denied, "lacks read:query"),
        }
    }
    for path in ["", "logs", "logs/orders", "groups", "status", "whoami"] {
        assert_refused(world.http(None, &format!("GET /{path}"), ""), "401", "log in");
    }
    assert_refused(world.http(None, "DELETE /queries/1", ""), "401", "log in");
    world.grant(&["read:query"]);
    let whoami =
        |value: &str| world.program.ask("GET /whoami", &format!("Authorization: {value}\r\n"), "");
    let expected = json!({ "account": "ann+ci", "grants": ["read:query"] });
    assert_eq!(whoami("Bearer ann+ci~SECRET").json(), expected);
    let long = format!("Bearer ann+ci~{}", "x".repeat(5000));
    for wrong in ["Bearer ann+ci~GUESS", "Bearer SECRET", "Bearer ~", "Basic !", "Basic", &long] {
        assert_eq!(whoami(wrong).status, 401, "{wrong}");
    }
    let foreign = header(ANN) + "Origin: https://other.example\r\n";
    assert_eq!(world.program.ask("GET /logs", &foreign, "").status, 403);
}

/// An action, the grant that it requires, and the requests that attempt it: protocol, text and parameters.
type Row = (&'static str, &'static str, Vec<(&'static str, &'static str, Value)>);

fn rows() -> [Row; 8] {
    let run = |sql: &'static str| vec![("sql", sql, Value::Null)];
    let get = |request: &'static str| ("http", request, Value::Null);
    let view = "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM orders";
    let (log, record) = (json!({ "log": "orders" }), json!({ "log": "orders", "value": 1 }));
    [
        ("use `pyralog sql --serve` at all", "read:query", vec![get("GET /"), get("GET /logs")]),
        (
            "read a log, also through a view; `consume`, `subscribe.events`",
            "read:log:orders",
            vec![
                ("sql", ORDERS, Value::Null),
                ("rpc", "prql.execute", json!({ "query": "from orders" })),
                ("rpc", "consume", log),
                ("rpc", "subscribe.events", json!({ "topics": ["orders"] })),
            ],
        ),
        (
            "`INSERT`, `produce`",
            "write:log:orders",
            [run("INSERT INTO orders (item) VALUES ('rum')"), vec![("rpc", "produce", record)]]
                .concat(),
        ),
        ("`log.create`", "manage:log:new", vec![("rpc", "log.create", json!({ "log": "new" }))]),
        (
            "make or drop a materialized view or a declared table",
            "manage:query",
            vec![
                ("sql", view, Value::Null),
                ("sql", "CREATE TABLE t FROM LOG orders (item TEXT)", Value::Null),
            ],
        ),
        ("use these on the command line", "read:log:_views", run("SELECT * FROM v, t")),
        (
            "`/status`, `status`, `subscribe.metrics`",
            "read:server",
            vec![
                get("GET /status"),
                ("rpc", "status", json!({})),
                ("rpc", "subscribe.metrics", json!({})),
            ],
        ),
        ("`/groups`", "read:group:*", vec![get("GET /groups")]),
    ]
}

#[test]
fn the_manual_lists_the_grant_of_each_action() {
    let (world, rows) = (World::new(), rows());
    let mut table = "| to | an account needs |\n|---|---|\n".to_owned();
    for (what, grant, tries) in &rows {
        let each = || {
            tries.iter().map(|(protocol, text, params)| match *protocol {
                "sql" => world.run(ANN, text),
                "http" => world.http(ANN, text, ""),
                _ => world.rpc(ANN, text, params),
            })
        };
        // All other grants together are not enough. `manage:query` includes some of them.
        let others = rows.iter().map(|row| row.1).filter(|it| it != grant && *it != "manage:query");
        world.grant(&others.collect::<Vec<_>>());
        let missing = if grant.ends_with("_views") { "read:log:" } else { grant };
        for outcome in each() {
            let (_, message) = outcome.unwrap_err();
            assert!(message.starts_with(&format!("ann lacks {missing}")), "{what}: {message}");
        }
        let reads =
            matches!(*grant, "manage:query" | "read:log:_views").then_some("read:log:orders");
        world.grant(&[*grant, "read:query"].into_iter().chain(reads).collect::<Vec<_>>());
        each().for_each(|outcome| drop(outcome.expect(what)));
        let grant = grant.replace("orders", "NAME").replace("new", "NAME");
        writeln!(table, "| {what} | `{grant}` |").unwrap();
    }
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/clients/sql.md");
    assert!(std::fs::read_to_string(manual).unwrap().contains(&table), "{table}");
}

#[test]
fn caches_do_not_reveal_a_forbidden_log() {
    let world = World::open();
    world.served.fill("secret", 1, std::iter::repeat_n(r#"{"hidden":"gold"}"#, 1 << 16));
    world.add_accounts();
    let prepare = "ANALYZE secret; CREATE TABLE typed FROM LOG secret (hidden TEXT);
        CREATE MATERIALIZED VIEW sums AS SELECT hidden, count(*) FROM secret GROUP BY 1; SELECT * FROM sums";
    assert!(world.run(ROOT, prepare).unwrap().contains("65536"), "there is a copy");
    let copied = "SELECT max(hidden) FROM secret WHERE _offset < 100";
    let ways = [
        copied,
        "SELECT count(*) FROM secret",
        "SELECT * FROM SECRET",
        "SELECT * FROM secret AS OF 1",
        "SELECT (SELECT max(hidden) FROM secret) FROM orders",
        "WITH orders AS (SELECT * FROM secret) SELECT * FROM orders",
        "SELECT * FROM sums",
        "SELECT * FROM typed",
        "EXPLAIN SELECT * FROM secret",
        "DESCRIBE secret",
        "SHOW COLUMNS FROM secret",
    ];
    world.grant(&["read:query", "read:log:secret"]);
    for sql in [copied, "SELECT * FROM sums", "SELECT hidden FROM typed LIMIT 1"] {
        assert!(world.sql(Protocol::Http, ANN, sql).unwrap().contains("gold"), "{sql}");
    }
    // An account with write permission knows the log's name, size and id.
    for more in ["read:log:_views", "write:log:secret"] {
        world.grant(&["read:query", "read:log:orders", more]);
        for (protocol, _, denied) in PROTOCOLS {
            for sql in ways {
                assert_refused(world.sql(protocol, ANN, sql), denied, "ann lacks read:log:");
            }
        }
        for sql in ["ANALYZE secret", "CREATE VIEW v AS SELECT * FROM secret"] {
            assert_refused(world.run(ANN, sql), "1", "ann lacks read:log:secret");
        }
    }
    let files = format!("{}/cache/pyralog/copies/*/*.parquet", world.folder.path().display());
    for sql in [
        format!("SELECT * FROM '{files}'"),
        format!("SELECT * FROM orders AS OF ((SELECT max(_time) FROM '{files}'))"),
        format!("COPY orders TO '{}/out.csv'", world.folder.path().display()),
        format!("CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '{files}'"),
    ] {
        for (protocol, ..) in &PROTOCOLS[1..] {
            assert!(world.sql(*protocol, ROOT, &sql).is_err(), "{protocol:?}: {sql}");
        }
    }
}

#[test]
fn listings_and_refusals_do_not_tell_what_exists() {
    let world = World::new();
    let views = "CREATE MATERIALIZED VIEW secret_sums AS SELECT count(*) FROM secret;
        CREATE MATERIALIZED VIEW order_sums AS SELECT count(*) FROM orders";
    world.run(ROOT, views).unwrap();
    world.grant(&["read:query", "read:log:orders", "read:log:secrets"]);
    let listings = |who| {
        let postgres = Postgres::connect(&world.postgres, who).unwrap();
        let columns = "SELECT relname, attname FROM pg_catalog.pg_attribute a
            JOIN pg_catalog.pg_class c ON a.attrelid = c.oid WHERE relname NOT LIKE 'pg_%'";
        [
            postgres.ask("SELECT relname FROM pg_catalog.pg_class WHERE relname NOT LIKE 'pg_%'"),
            postgres.ask(columns),
            postgres.ask(
                "SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'",
            ),
            world.sql(Protocol::Http, who, "SHOW TABLES"),
            world.http(who, "GET /logs", ""),
            world.rpc(who, "log.list", &Value::Null),
        ]
        .map(Result::unwrap)
    };
    for (all, few) in listings(ROOT).iter().zip(listings(ANN)) {
        assert!(all.contains("secret_sums") && few.contains("order_sums"), "{all}\n{few}");
        assert!(!few.contains("secret") && !few.contains("hidden"), "{few}");
    }
    let shown = world.run(ANN, "SHOW TABLES").unwrap();
    assert!(shown.contains("orders") && !shown.contains("secret"), "{shown}");
    let headers = header(ANN) + "Content-Type: application/sql\r\n";
    let hint = world.program.ask("POST /sql", &headers, "SELECT 1 FROM secrets").json();
    assert_eq!(hint["hint"], "available tables: `orders`, `order_sums`");
    let refusals = |name: &str| {
        let sql = format!("SELECT 1 FROM {name}");
        let mut all = PROTOCOLS.map(|(protocol, ..)| world.sql(protocol, ANN, &sql)).to_vec();
        all.push(world.http(ANN, &format!("GET /logs/{name}"), ""));
        all.push(world.rpc(ANN, "consume", &json!({ "log": name })));
        let all: Vec<_> = all.into_iter().map(Result::unwrap_err).collect();
        format!("{all:?}").replace(name, "NAME")
    };
    assert_eq!(refusals("secret"), refusals("absent"));
    assert_eq!(refusals("secret_sums"), refusals("absent"));
}

#[test]
fn a_definition_cannot_name_a_folder_outside_the_cache() {
    let world = World::new();
    world.grant(&["manage:query", "read:log:orders"]);
    let sql = r#"CREATE MATERIALIZED VIEW good AS SELECT count(*) FROM orders;
        INSERT INTO _views (_key, value) VALUES ('bad', 'CREATE MATERIALIZED VIEW "/x" AS SELECT count(*) FROM orders')"#;
    world.run(ANN, sql).unwrap();
    assert!(world.http(ROOT, "GET /logs", "").unwrap().contains(r#""views":["good"]"#));
}

#[test]
fn changes_of_accounts_hold_on_open_connections() {
    let world = World::open();
    let (query, guess) = (json!({ "sql": ORDERS }), Some(("root", "guess")));
    let connect =
        |who| (world.socket(who).unwrap(), Postgres::connect(&world.postgres, who).unwrap());
    let (mut socket, postgres) = connect(guess);
    assert!(postgres.ask(ORDERS).is_ok() && world.sql(Protocol::Http, ROOT, ORDERS).is_ok());
    world.add_accounts();
    assert_eq!(socket.ask("query.execute", &query)["error"]["code"], -32001);
    assert_refused(postgres.ask(ORDERS), "28P01", "log in");
    assert_refused(world.sql(Protocol::Http, guess, ORDERS), "401", "wrong name or password");
    world.sql(Protocol::Http, ROOT, ORDERS).unwrap();

    world.grant(&["read:query", "read:log:orders"]);
    let ((mut socket, postgres), mut subscriber) = (connect(ANN), world.socket(ANN).unwrap());
    subscriber.ask("subscribe.events", &json!({ "topics": ["orders"] }));
    world.grant(&["read:log:orders"]);
    assert_eq!(socket.ask("query.execute", &query)["error"]["code"], -32002);
    assert_refused(postgres.ask(ORDERS), "42501", "lacks read:query");
    assert_eq!(subscriber.next()["params"]["error"]["code"], -32002);

    world.grant(&["read:query", "read:log:orders"]);
    postgres.ask(ORDERS).unwrap();
    let root = world.client(ROOT);
    root.change_account(ChangeAccount::Password("ann".into(), root.verifier("new"))).unwrap();
    assert_eq!(socket.ask("query.execute", &query)["error"]["code"], -32001);
    assert_refused(postgres.ask(ORDERS), "28P01", "password was changed");
    assert_refused(world.sql(Protocol::Http, ANN, ORDERS), "401", "wrong name or password");
    world.sql(Protocol::Http, TOKEN, ORDERS).unwrap();
    root.change_account(ChangeAccount::Expire("ann+ci".into(), Some(Timestamp::new(1)))).unwrap();
    assert_refused(world.sql(Protocol::Http, TOKEN, ORDERS), "401", "expired");
}

#[test]
fn scram_is_relayed_only_by_a_query_administrator() {
    let world = World::new();
    world.grant(&["read:query", "manage:query", "read:log:orders"]);
    let arguments = ["--postgres", "127.0.0.1:0", "--postgres-scram"];
    let mut program =
        Program::start_with(&world.served, &arguments, &variables(world.folder.path(), ANN));
    let address = program.postgres();
    let ask = |who, sql| Postgres::connect(&address, who)?.ask(sql);
    assert_refused(ask(ROOT, ORDERS), "28000", "rejected the SCRAM exchange");
    world.grant(&["admin:query", "read:log:orders"]);
    assert_eq!(ask(TOKEN, "SELECT current_user").unwrap(), "ann+ci ");
    assert_eq!(ask(ROOT, "SELECT hidden FROM secret").unwrap(), "gold ");
    assert_refused(ask(ANN, "SELECT hidden FROM secret"), "42501", "lacks read:log:secret");
    // A cached login does not admit a client without a proof.
    assert_refused(ask(Some(("root", "guess")), ORDERS), "28P01", "wrong name or password");
    let (open, root) = (Postgres::connect(&address, ROOT).unwrap(), world.client(ROOT));
    root.change_account(ChangeAccount::Password("root".into(), root.verifier("new"))).unwrap();
    assert_refused(open.ask(ORDERS), "28P01", "password was changed");
    assert_eq!(ask(Some(("root", "new")), ORDERS).unwrap(), "tea ");
}

#[test]
fn session_views_grant_no_access() {
    let world = World::new();
    world.run(ROOT, "CREATE MATERIALIZED VIEW shared AS SELECT count(*) FROM orders").unwrap();
    world.grant(&["read:query", "read:log:orders"]);
    let (ann, root) =
        [ANN, ROOT].map(|who| Postgres::connect(&world.postgres, who).unwrap()).into();
    assert_eq!(ann.ask("SELECT current_user").unwrap(), "ann ");
    assert_eq!(ann.ask("SELECT user").unwrap(), "ann ");
    assert_eq!(ann.ask("SELECT user FROM (SELECT 'bob' AS user)").unwrap(), "bob ");
    ann.ask(&format!("CREATE TEMP VIEW mine AS {ORDERS}")).unwrap();
    assert!(ann.ask("SELECT * FROM mine").unwrap().contains("tea"));
    world.grant(&["read:query"]);
    assert_refused(ann.ask("SELECT * FROM mine"), "42501", "lacks read:log:orders");
    assert_refused(root.ask("DROP VIEW shared"), "42P01", "there is no view");
    root.ask("DROP VIEW IF EXISTS shared; SELECT * FROM shared").unwrap();
}

#[test]
fn running_queries_belong_to_their_user_and_end_with_a_permission() {
    let world = World::new();
    world.grant(&["read:query", "read:server"]);
    let queries = |who| {
        let status: Value =
            serde_json::from_str(&world.http(who, "GET /status", "").unwrap()).unwrap();
        status["queries"].as_array().unwrap().clone()
    };
    let begin = |who| {
        let mut socket = world.socket(who).unwrap();
        // Without credit, the query keeps running.
        let sql = "SELECT value FROM generate_series(1, 1000000000)";
        socket.ask("query.stream", &json!({ "sql": sql, "credit": 0 }));
        socket
    };
    let (_of_root, mut of_ann) = (begin(ROOT), begin(ANN));
    let (all, own) = (queries(ROOT), queries(TOKEN));
    assert_eq!((all.len(), own.len(), &own[0]["account"]), (2, 1, &json!("ann")));
    let stop = format!("DELETE /queries/{}", all[0]["id"]);
    assert_refused(world.http(ANN, &stop, ""), "404", "there is no query");
    world.grant(&["admin:query"]);
    world.http(ANN, &stop, "").unwrap();
    of_ann.ask("query.stream", &json!({ "sql": ENDLESS }));
    world.grant(&["read:query"]);
    assert_eq!(of_ann.next()["params"]["error"]["code"], -32002);
}

/// Sends bytes, and returns the response up to the end of the connection.
fn exchange(mut stream: impl Read + Write, request: &[u8]) -> String {
    stream.write_all(request).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).ok(); // Err: the server closed the connection without a TLS close_notify.
    String::from_utf8_lossy(&answer).into_owned()
}

/// Returns the messages of a `PostgreSQL` client that queries the orders. Without a password, it only sends the start-up message.
fn postgres_messages(who: Who) -> Vec<u8> {
    let message = |kind: &str, body: &str| {
        let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
        [kind.as_bytes(), &length, body.as_bytes()].concat()
    };
    let mut all = message("", "\0\x03\0\0user\0root\0\0");
    if let Some((_, password)) = who {
        let password = message("p", &format!("{password}\0"));
        all.extend([password, message("Q", &format!("{ORDERS}\0")), message("X", "")].concat());
    }
    all
}

#[test]
fn other_machines_need_tls_and_an_account() {
    // A connection from the address of a network interface counts as remote.
    let addresses = nix::ifaddrs::getifaddrs().unwrap();
    let mut addresses =
        addresses.filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip().to_be_bytes()));
    let Some(own) = addresses.find(|it| it[0] != 127).map(IpAddr::from) else {
        return pyralog_skip::skip("an IPv4 address other than loopback");
    };
    let world = World::open();
    let (data, made) =
        (world.folder.path(), rcgen::generate_simple_self_signed([own.to_string()]).unwrap());
    let (certificate, key) = (data.join("certificate.pem"), data.join("key.pem"));
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let (at, certificate, key) =
        (format!("{own}:0"), certificate.to_str().unwrap(), key.to_str().unwrap());
    let arguments =
        ["--listen", &at, "--postgres", &at, "--tls-certificate", certificate, "--tls-key", key];
    let mut program = Program::start_with(&world.served, &arguments, &variables(data, ROOT));
    let postgres = program.postgres();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let provider = Arc::new(pyralog_tls::provider());
    let config =
        rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = Arc::new(config.unwrap().with_root_certificates(roots).with_no_client_auth());
    let encrypted = |stream: TcpStream, request: &[u8]| {
        let client = rustls::ClientConnection::new(Arc::clone(&config), own.into()).unwrap();
        exchange(rustls::StreamOwned::new(client, stream), request)
    };
    let https = |who| {
        let request = format!("GET /logs HTTP/1.0\r\nHost: localhost\r\n{}\r\n", header(who));
        encrypted(TcpStream::connect(program.address()).unwrap(), request.as_bytes())
    };
    let postgres_tls = |who| {
        let (mut stream, mut answer) = (TcpStream::connect(&postgres).unwrap(), [0]);
        stream.write_all(&[8, 80_877_103].map(u32::to_be_bytes).concat()).unwrap();
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"S");
        encrypted(stream, &postgres_messages(who))
    };
    for answer in [https(None), https(ROOT), postgres_tls(None)] {
        assert!(answer.contains("only with an account"), "{answer}");
    }
    world.add_accounts();
    assert!(https(None).starts_with("HTTP/1.0 401") && https(ROOT).contains("orders"));
    assert!(postgres_tls(ROOT).contains("tea"));
    assert_eq!(program.ask("GET /logs", &header(ROOT), "").json()["error"]["code"], "TlsRequired");
    assert_refused(
        Postgres::connect(&postgres, ROOT).map(|_| String::new()),
        "28000",
        "requires TLS",
    );

    let arguments = ["--listen", &at, "--postgres", &at, "--insecure"];
    let mut program = Program::start_with(&world.served, &arguments, &variables(data, ROOT));
    assert_eq!(
        [None, ROOT].map(|who| program.ask("GET /logs", &header(who), "").status),
        [401, 200]
    );
    let plain = Postgres::connect(&program.postgres(), ROOT).map(|_| String::new());
    assert_refused(plain, "28000", "only over TLS");
}
