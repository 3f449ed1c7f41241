//! Tests key-value spaces through the native client and the Redis protocol.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use futures_util::FutureExt as _;
use pyralog_client::blocking::{Client, Space};
use pyralog_client::{
    ClientConfig, ClientError, ConsumerConfig, CreateSpace, Durability, ErrorCode, KeyChange,
    Reply, SpaceConfig, Stop,
};
use pyralog_log::batch::{BuilderConfig, Flags, Record, RowsBuilder, Session};
use pyralog_log::ids::SessionId;
use pyralog_shard::{RedisConfig, Server, ServerConfig};
use pyralog_wire::message::{ChangeAccount, Quota};
use pyralog_wire::resp::write_command;

use crate::accounts::{PASSWORD, audited, enable_accounts, grants};
use crate::support::{Peer, append, assert_refused, batch, durable_config, memory_config, start};

const HOUR: Duration = Duration::from_hours(1);

fn serve(config: ServerConfig) -> (Server, Client) {
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let redis = Some(RedisConfig::new(listen));
    let server = start(ServerConfig { redis, ..config });
    let config =
        ClientConfig { request_timeout: Duration::from_mins(10), ..ClientConfig::default() };
    let client = Client::connect([server.addresses().listen.to_string()], config).unwrap();
    (server, client)
}

/// Creates a key-value space with three partitions, as Redis database 0.
fn create(client: &Client, name: &str, durability: Durability) -> Space {
    let config = SpaceConfig { database: Some(0), ..SpaceConfig::default() };
    client
        .create_space(CreateSpace { partitions: 3, durability, ..CreateSpace::new(name, config) })
        .unwrap();
    client.space(name).unwrap()
}

/// A Redis client.
struct Redis(TcpStream, Vec<u8>);

impl Redis {
    fn connect(server: &Server) -> Self {
        Self(TcpStream::connect(server.addresses().redis.unwrap()).unwrap(), Vec::new())
    }

    fn send(&mut self, line: &str) {
        let mut command = Vec::new();
        write_command(&mut command, &line.split(' ').collect::<Vec<_>>());
        self.0.write_all(&command).unwrap();
    }

    /// Returns the next reply in a compact text form, or `closed` if the connection has ended.
    fn receive(&mut self) -> String {
        fn shown(reply: &Reply) -> String {
            match reply {
                Reply::Null => "null".to_owned(),
                Reply::Status(text) | Reply::Error(text) => text.clone(),
                Reply::Integer(number) => number.to_string(),
                Reply::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                Reply::List(all) => {
                    format!("[{}]", all.iter().map(shown).collect::<Vec<_>>().join(" "))
                }
            }
        }
        loop {
            let mut rest = &self.1[..];
            if let Some(reply) = Reply::read(&mut rest) {
                self.1 = rest.to_vec();
                return shown(&reply);
            }
            let mut more = vec![0; 1 << 16];
            match self.0.read(&mut more) {
                Ok(count @ 1..) => self.1.extend(&more[..count]),
                _ => return "closed".to_owned(),
            }
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.receive()
    }

    /// Runs a script in which each line has a command, ` -> `, and the expected prefix of its reply.
    #[track_caller]
    fn expect(&mut self, lines: &str) {
        for (command, expected) in lines.lines().filter_map(|line| line.trim().split_once(" -> ")) {
            let reply = self.ask(command);
            assert!(reply.starts_with(expected), "{command}: {reply}");
        }
    }
}

#[test]
fn administrative_commands_are_audited_and_a_revocation_ends_waiting_clients() {
    let (server, _) = serve(memory_config(2));
    let ann = enable_accounts(&server, &["manage:log:default"]);
    let [mut admin, mut blocked, mut subscriber] = [(); 3].map(|()| {
        let mut redis = Redis::connect(&server);
        write!(redis.0, "AUTH bob \"{PASSWORD}\"\r\n").unwrap();
        assert_eq!(redis.receive(), "OK");
        redis
    });
    admin.expect("FLUSHALL -> OK \n CONFIG SET notify-keyspace-events KEA -> OK");
    let changes = audited(&ann).into_iter().filter(|it| it["protocol"] == "redis");
    let changes = changes.filter(|it| it["event"] == "change");
    let changes = changes.map(|it| format!("{} {} {}", it["account"], it["request"], it["what"]));
    assert_eq!(
        changes.map(|it| it.replace('"', "")).collect::<Vec<_>>(),
        [
            "bob CreateSpace default",
            "bob FLUSHALL default",
            "bob CONFIG SET default notify-keyspace-events"
        ]
    );

    subscriber.expect("SUBSCRIBE news -> [subscribe");
    blocked.send("BLPOP jobs 0");
    let list = |_| admin.ask("CLIENT LIST");
    assert!((0..100_000).map(list).any(|clients| clients.contains("flags=b")));
    let all = grants(&["manage:log:default"]);
    ann.change_account(ChangeAccount::Revoke("bob".into(), all, Vec::new())).unwrap();
    for reply in [blocked.receive(), subscriber.receive()] {
        assert!(reply.starts_with("NOPERM") && reply.contains("read:log:default"), "{reply}");
    }
}

#[test]
fn a_quota_counts_each_command_of_a_pipeline() {
    let (server, _) = serve(memory_config(1));
    let ann = enable_accounts(&server, &["manage:log:s"]);
    let space = create(&ann, "s", Durability::Memory);
    let limit = |requests_per_second| {
        let quota = Quota { requests_per_second, ..Quota::default() };
        ann.change_account(ChangeAccount::Limit("bob".into(), quota)).unwrap();
    };
    limit(1);
    let mut redis = Redis::connect(&server);
    write!(redis.0, "AUTH bob \"{PASSWORD}\"\r\n{}", "INCR n\r\n".repeat(1000)).unwrap();
    assert_eq!([redis.receive(), redis.receive()], ["OK", "1"]);
    assert!(space.add(b"n", 0).unwrap() < 500);
    limit(0);
    assert_eq!((1..1000).map(|_| redis.receive()).last().unwrap(), "1000");
}

#[test]
fn a_connection_quota_is_not_reported_as_a_wrong_password() {
    let (server, _) = serve(memory_config(1));
    let ann = enable_accounts(&server, &["manage:log:s"]);
    let quota = Quota { connections: 1, ..Quota::default() };
    ann.change_account(ChangeAccount::Limit("bob".into(), quota)).unwrap();
    let mut clients = [Redis::connect(&server), Redis::connect(&server)];
    let [first, second] = clients.each_mut().map(|redis| {
        write!(redis.0, "AUTH bob \"{PASSWORD}\"\r\n").unwrap();
        redis.receive()
    });
    assert!(first == "OK" && second.contains("connection"), "{first}, {second}");
}

#[test]
fn the_native_client_has_its_keys_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let (server, client) = serve(durable_config(2, data.path()));
    let space = create(&client, "s", Durability::Synced);
    let keys: Vec<_> = (0..1000).map(|key| format!("k*{key}").into_bytes()).collect();
    let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
    space.put_many(&keys.iter().map(|key| (*key, *key)).collect::<Vec<_>>(), Some(HOUR)).unwrap();
    let first = space.put_if(b"kx", 0, b"1", None).unwrap().unwrap();
    assert_eq!(space.put_if(b"kx", 0, b"2", None).unwrap(), None);
    assert_eq!(space.add(b"kx", 41).unwrap(), 42);
    assert_eq!(space.put_if(b"kx", first, b"2", None).unwrap(), None);
    assert!(space.delete(keys[0]).unwrap() && !space.expire(keys[0], HOUR).unwrap());
    assert_eq!(space.run(&[&[b"rpush", b"list", b"a", b"b"]]).unwrap(), [Reply::Integer(2)]);
    assert!(
        matches!(space.get(b"list"), Err(ClientError::Command { text }) if text.starts_with("WRONGTYPE"))
    );
    let before = space.get_versioned(b"kx").unwrap();
    server.shutdown().unwrap();

    let (_server, client) = serve(durable_config(3, data.path()));
    let space = client.space("s").unwrap();
    let values = space.get_many(&keys).unwrap();
    assert!(values[0].is_none() && values[1..].iter().flatten().eq(&keys[1..]));
    assert!(space.time_to_live(keys[1]).unwrap().is_some_and(|left| left <= HOUR));
    let after = space.get_versioned(b"kx").unwrap();
    assert!(after.value == before.value && after.version > before.version);
    assert!(space.put_if(b"kx", after.version, b"0", None).unwrap().is_some());
    let (mut found, mut next) = (0, Some(0));
    while let Some(cursor) = next {
        let page = space.scan(b"k*", cursor).unwrap();
        (found, next) = (found + page.keys.len(), page.next);
    }
    assert_eq!((found, space.stats().unwrap().keys), (999, 1001));
}

#[test]
fn a_near_cache_answers_alone_until_the_log_tells_of_a_change() {
    let data = tempfile::tempdir().unwrap();
    for (config, level) in [
        (memory_config(2), Durability::Memory),
        (durable_config(2, data.path()), Durability::Written),
    ] {
        let (_server, client) = serve(config);
        let far = create(&client, "s", level);
        far.put(b"k", b"1", None).unwrap();
        let (near, mut watcher) =
            (far.with_near_cache(1 << 20, HOUR).unwrap(), far.watch().unwrap());
        (0..100).for_each(|_| assert_eq!(near.get(b"k").unwrap().unwrap(), b"1"));
        assert_eq!(far.stats().unwrap().hits, 1);
        near.put(b"k", b"2", None).unwrap();
        assert_eq!(near.get(b"k").unwrap().unwrap(), b"2");
        assert_eq!(watcher.changes().unwrap(), [KeyChange::Set(b"k".to_vec())]);
        far.delete(b"k").unwrap();
        while near.get(b"k").unwrap().is_some() {}
        assert_eq!(watcher.changes().unwrap(), [KeyChange::Removed(b"k".to_vec())]);
        // Together, these changes are too large for a single append to the log of an in-memory key-value space.
        let keys: Vec<_> = (0..900).map(|key| format!("{{k}}{key:0400}").into_bytes()).collect();
        let pairs = keys.iter().flat_map(|key| [key, &b"v"[..]]);
        far.run(&[&[&b"mset"[..]].into_iter().chain(pairs).collect::<Vec<_>>()]).unwrap();
        let mut told = 0;
        while told < 900 {
            told += watcher.changes().unwrap().len();
        }
        assert_eq!(far.stats().unwrap().keys, 900);
    }
}

#[test]
fn connections_are_served_by_the_core_that_owns_the_only_partition() {
    let (server, client) = serve(memory_config(3));
    let config = SpaceConfig { database: Some(0), ..SpaceConfig::default() };
    client.create_space(CreateSpace { partitions: 1, ..CreateSpace::new("one", config) }).unwrap();
    let forwarded = || client.stats().unwrap().shards.iter().map(|it| it.forwarded).sum::<u64>();
    let before = forwarded();
    for count in 1..=24 {
        assert_eq!(Redis::connect(&server).ask("INCR n"), count.to_string());
    }
    assert_eq!(forwarded(), before);
}

#[test]
fn a_client_is_refused_only_when_all_cores_are_full() {
    let mut config = memory_config(3);
    config.limits.connections_max = 8;
    let (server, _) = serve(config);
    let mut open = Vec::new();
    for count in 1..=24 {
        let mut redis = Redis::connect(&server);
        assert_eq!(redis.ask("INCR n"), count.to_string());
        open.push(redis);
    }
    assert_eq!(Redis::connect(&server).ask("PING"), "ERR max number of clients reached");
}

#[test]
fn a_stop_waits_for_a_client_that_is_still_reading_a_reply() {
    let mut config = memory_config(1);
    config.limits.shutdown_grace = HOUR;
    let (server, _) = serve(config);
    let (mut reading, mut idle) = (Redis::connect(&server), Redis::connect(&server));
    // The reply is larger than the socket buffers.
    reading.expect("SETRANGE large 31999999 x -> 32000000");
    idle.expect("PING -> PONG");
    reading.send("GET large");
    reading.0.peek(&mut [0]).unwrap();
    server.stopper().stop();
    assert_eq!(idle.receive(), "closed");
    let received = std::io::copy(&mut reading.0, &mut std::io::sink()).unwrap();
    assert_eq!(received, 32_000_000 + "$32000000\r\n\r\n".len() as u64);
    server.join().unwrap();
}

#[test]
fn a_plain_client_of_redis_reaches_all_partitions() {
    let (server, client) = serve(memory_config(2));
    create(&client, "s", Durability::Memory);
    Redis::connect(&server).expect(
        "mset a 1 b 2 c 3 {a}2 4 -> OK
         mget c nothing a b -> [3 null 1 2]
         dbsize -> 4
         keys *2 -> [{a}2]
         rename a b -> CROSSSLOT
         multi -> OK
         incr a -> QUEUED
         get {a}2 -> QUEUED
         exec -> [2 4]
         eval return(redis.call('get','b')) 1 a -> CROSSSLOT
         del a b nothing -> 2
         rpush {a}list a b -> 2
         sort {a}list by nosort get * -> CROSSSLOT
         sort {a}list by nosort get {a}* -> [null null]
         move k 1 -> ERR unknown command 'move', which Pyralog does not support
         stats -> ERR unknown command 'stats'
         select 1 -> OK
         set c other -> OK
         select s -> OK
         get c -> 3
         select 16 -> ERR DB index is out of range",
    );
    assert_eq!(client.space("default-1").unwrap().get(b"c").unwrap().unwrap(), b"other");
}

#[test]
fn client_list_shows_all_cores_and_client_reply_drops_replies() {
    let (server, _client) = serve(memory_config(2));
    let mut all = [(); 8].map(|()| Redis::connect(&server));
    for (number, client) in all.iter_mut().enumerate() {
        client.expect(&format!("client setname worker{number} -> OK"));
    }
    let list = all[0].ask("client list");
    for (number, client) in all.iter().enumerate() {
        let (address, name) = (
            format!(" addr={} ", client.0.local_addr().unwrap()),
            format!(" name=worker{number} "),
        );
        assert!(list.lines().any(|line| line.contains(&address) && line.contains(&name)), "{list}");
    }
    all[0].expect("info clients -> # Clients\nrole -> [master 0 []]\nwait 1 0 -> 0");
    assert!(all[0].ask("info").contains("connected_clients:8\r\n"));
    let lines = "client reply off|incr n|ping|nonsense|blpop none 0.001|client reply on|client reply skip|incr n|incr n";
    lines.split('|').for_each(|line| all[0].send(line));
    assert_eq!([all[0].receive(), all[0].receive()], ["OK", "3"]);
}

#[test]
fn an_element_goes_to_a_client_that_waits_and_not_to_one_that_has_gone() {
    let (server, client) = serve(memory_config(2));
    let space = create(&client, "s", Durability::Memory);
    let [mut gone, mut waiting, mut pushing] = [(); 3].map(|()| Redis::connect(&server));
    let until_blocked = |count| while space.stats().unwrap().blocked_clients != count {};
    gone.send("blpop jobs 0");
    until_blocked(1);
    waiting.send("blpop jobs 0");
    until_blocked(2);
    drop(gone);
    until_blocked(1);
    pushing.expect("rpush jobs a b -> 2\nlrange jobs 0 -1 -> [b]");
    assert_eq!(waiting.receive(), "[jobs a]");
}

#[test]
fn clients_that_do_not_read_or_break_the_protocol_hold_only_themselves_up() {
    let (server, _client) = serve(memory_config(1));
    let [mut deaf, mut subscriber, mut other, mut broken, mut page] =
        [(); 5].map(|()| Redis::connect(&server));
    let large = "v".repeat(500_000);
    other.expect(&format!("set large {large} -> OK"));
    subscriber.expect("subscribe news -> [subscribe news 1]");
    (0..200).for_each(|_| deaf.send("get large"));
    while other.ask(&format!("publish news {large}")) == "1" {}
    while subscriber.receive() != "closed" {}
    (0..200).for_each(|_| assert_eq!(deaf.receive().len(), large.len()));

    broken.0.write_all(b"PING\r\n*1\r\n$99999999999\r\n").unwrap();
    assert_eq!(broken.receive(), "PONG");
    assert!(broken.receive().starts_with("ERR Protocol error: invalid bulk length"));
    assert_eq!(broken.receive(), "closed");
    page.0.write_all(b"POST / HTTP/1.1\r\n\r\nFLUSHALL\r\n").unwrap();
    while page.receive() != "closed" {}
    other.expect(
        "eval while(true)do(pcall)(function()while(true)do;end;end)end 0 -> ERR
         eval return(string.rep('x',2^30)) 0 -> ERR
         eval return(('a'):rep(99999):find('a*a*a*b')) 0 -> ERR
         eval return({('k:12'):match('(%a+):(%d+)',-4)}) 0 -> [k 12]
         eval table.insert({},-2^28,1) 0 -> ERR position out of bounds
         eval t=('x'):rep(2^23) 0 -> ERR user_script:1: Attempt to modify a readonly table
         eval (function(t)redis.call('exists',t,t,t,t,t,t,t,t,t)end)(('x'):rep(2^12):rep(2^12)) 0 -> ERR a command has at most
         eval return(os.execute('true')) 0 -> ERR
         exists large -> 1",
    );
}

#[test]
fn a_client_of_redis_may_do_what_its_grants_on_the_log_say() {
    let (server, client) = serve(memory_config(2));
    create(&client, "s", Durability::Memory).put(b"k", b"v", None).unwrap();
    client.create_space(CreateSpace::new("secret", SpaceConfig::default())).unwrap();
    let mut bob = Redis::connect(&server);
    bob.expect("get k -> v");
    enable_accounts(&server, &["read:log:s"]);
    bob.expect("get k -> NOAUTH\nauth bob wrong -> WRONGPASS");
    let mut login = Vec::new();
    write_command(&mut login, &["auth", "bob", PASSWORD]);
    bob.0.write_all(&login).unwrap();
    assert_eq!(bob.receive(), "OK");
    bob.expect(
        "get k -> v
         set k w -> NOPERM
         publish news x -> NOPERM
         flushall -> NOPERM
         config set notify-keyspace-events KA -> NOPERM
         eval return(redis.call('del','k')) 1 k -> NOPERM
         select secret -> ERR DB index is out of range
         select 1 -> OK
         get k -> NOPERM
         reset -> RESET
         get k -> NOAUTH",
    );
}

#[test]
fn entries_of_a_stream_are_records_of_a_log_that_only_the_server_writes() {
    let data = tempfile::tempdir().unwrap();
    let (server, client) = serve(durable_config(2, data.path()));
    Redis::connect(&server).expect("xadd orders 1-1 item tea price 3 -> 1-1");
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let fetched = client.consumer("default", config).unwrap().next().unwrap().unwrap();
    let entry =
        fetched.records().find(|record| record.headers.first("stream") == Some(Some(b"orders")));
    assert_eq!(entry.unwrap().value.unwrap(), br#"{"item":"tea","price":"3"}"#);
    let log = client.list_spaces().unwrap()[0].log;
    assert_refused(
        Peer::connect(&server).ask(append(log, 0, None), &batch(&[b"x"])),
        ErrorCode::Denied,
    );
    assert_eq!(
        client.add_partitions("default", 2).unwrap_err().code(),
        Some(ErrorCode::InvalidConfig)
    );
    Redis::connect(&server).expect("flushdb -> OK\nxadd orders * item milk -> 1");
    while client.describe_log("default").unwrap().partitions[0].low.get() == 0 {}
    client.delete_log("default").unwrap();
    Redis::connect(&server).expect("xlen orders -> 0");
}

#[test]
fn a_restart_keeps_a_write_of_several_batches_only_if_it_has_its_commit_marker() {
    let (data, large) = (tempfile::tempdir().unwrap(), "v".repeat(3 << 20));
    let (server, client) = serve(durable_config(1, data.path()));
    Redis::connect(&server)
        .expect(&format!("mset a {large} b {large} c {large} -> OK\nset d 1 -> OK"));
    // Simulate a write that a crash has interrupted, by appending only its first batch.
    let mut builder =
        RowsBuilder::new(BuilderConfig { flags: Flags::TRANSACTIONAL, ..BuilderConfig::default() });
    builder.push(&Record { key: Some(b"d"), value: Some(b"2"), ..Record::default() }).unwrap();
    let session = Session { id: SessionId::new(7), epoch: 0, first_sequence: 0 };
    let request = append(client.list_spaces().unwrap()[0].log, 0, None).into();
    let mut appended = server.service().call(request, builder.finish(Some(session)).unwrap());
    (0..u32::MAX).find_map(|_| (&mut appended).now_or_never()).unwrap().unwrap();
    server.shutdown().unwrap();
    for counted in ["incr d -> 2", "incr d -> 3"] {
        let (server, _client) = serve(durable_config(1, data.path()));
        Redis::connect(&server).expect(&format!("{counted}\nstrlen a -> 3145728\ndbsize -> 4"));
        server.shutdown().unwrap();
    }
}

#[test]
fn nothing_is_popped_for_a_login_that_has_ended() {
    let (server, client) = serve(memory_config(2));
    create(&client, "s", Durability::Memory);
    let grants = ["read:log:s", "write:log:s"];
    // The keys cover all partitions, so that some commands block on a different core than their connection.
    let waits = [
        ("blpop a 0", "rpush a x -> 1\nllen a -> 1"),
        ("bzpopmin b 0", "zadd b 1 x -> 1\nzcard b -> 1"),
        ("blmove c {c}2 left left 0", "rpush c x -> 1\nllen c -> 1"),
        (
            "xreadgroup group g c block 0 noack streams d >",
            "xadd d 1-1 f v -> 1-1\nxreadgroup group g c streams d > -> [[d",
        ),
    ];
    let mut pusher = Redis::connect(&server);
    pusher.expect("xgroup create d g $ mkstream -> OK");
    let mut workers = waits.map(|(command, _)| {
        let mut worker = Redis::connect(&server);
        worker.send(command);
        worker
    });
    assert!((0..1_000_000).any(|_| pusher.ask("info").contains("blocked_clients:4")));
    // Creating the first account ends every anonymous login.
    enable_accounts(&server, &grants);
    let mut login = Vec::new();
    write_command(&mut login, &["auth", "bob", PASSWORD]);
    pusher.0.write_all(&login).unwrap();
    assert_eq!(pusher.receive(), "OK");
    for (worker, (_, push)) in workers.iter_mut().zip(waits) {
        worker.0.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        assert!(worker.receive().starts_with("NOAUTH"));
        pusher.expect(push);
    }
}
