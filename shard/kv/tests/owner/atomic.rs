//! Tests that a command, transaction or script is atomic with respect to limits and crashes.

use std::time::Duration;

use fastrand::Rng;
use pyralog_wire::message::{AskSpace, SpaceConfig};
use pyralog_wire::resp::{Reply, write_command};

use super::recovery::{KEYS, command, contents, empty, loaded};
use super::{NOW_MS, Partition, TICK, seeds};

fn exec(partition: &mut Partition, commands: &[Vec<Vec<u8>>]) -> Reply {
    let mut queued = Vec::new();
    for words in commands {
        write_command(&mut queued, words);
    }
    partition.run(&[b"commit", &queued[..]])
}

fn split(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(Vec::from).collect()
}

#[track_caller]
fn assert_rolled_back(reply: &Reply, reason: &str) {
    let Reply::Error(text) = reply else { panic!("no error for {reason}") };
    assert!(text.contains(reason) && text.ends_with("nothing was changed"), "{reason}: {text}");
}

/// Returns the contents of the partition, plus the state that a restart does not preserve: versions, field order and
/// the `seen-time` of consumers.
fn snapshot(partition: &mut Partition) -> Vec<Reply> {
    let mut replies = contents(partition);
    for query in ["version K", "hgetall K", "smembers K", "zscan K 0", "xinfo stream K full"] {
        for key in KEYS {
            let words = query.split(' ').map(|it| if it == "K" { key } else { it.as_bytes() });
            // A missing key has a negative version, which a rollback of its creation may change.
            let reply = partition.run(&words.collect::<Vec<_>>());
            replies.push(if let Reply::Integer(it) = reply {
                Reply::Integer(it.max(0))
            } else {
                reply
            });
        }
    }
    replies
}

#[test]
fn a_rollback_restores_every_type_and_leaves_a_log_that_loads() {
    for seed in seeds() {
        let (mut rng, mut partition) = (Rng::with_seed(seed), empty());
        for step in (0..2100).step_by(7) {
            let mut commands: Vec<_> =
                (step..step + 7).map(|step| command(&mut rng, step)).collect();
            if rng.u8(..40) == 0 {
                commands.insert(rng.usize(..7), split("flushdb"));
            }
            let (before, batches) = (snapshot(&mut partition), partition.log.len());
            let failing = [&commands[..], &commands, &[split("move k 1")]].concat();
            assert_rolled_back(&exec(&mut partition, &failing), "EXECABORT");
            assert_eq!(snapshot(&mut partition), before, "seed {seed}, step {step}");
            assert_eq!(partition.log.len(), batches);
            assert!(matches!(exec(&mut partition, &commands), Reply::List(_)));
            partition.pass(rng.i64(0..9));
            if step % 20 == 0 {
                assert_eq!(
                    contents(&mut loaded(&partition, true)),
                    contents(&mut partition),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn a_rollback_restores_large_collections_in_order() {
    let mut partition = empty();
    for number in 0..200 {
        partition.line(&format!("hset a {number} v"));
        partition.line(&format!("rpush b {}", number % 7));
    }
    let before = snapshot(&mut partition);
    // The insertions exhaust the labels between two adjacent elements.
    let lines = ["hdel a 3 150 7", "lrem b 0 4"].into_iter().chain(["linsert b after 0 x"; 20]);
    let commands: Vec<_> = lines.chain(["rename b c", "move k 1"]).map(split).collect();
    assert_rolled_back(&exec(&mut partition, &commands), "move");
    assert_eq!(snapshot(&mut partition), before);
    partition.line("lset b 1 y");
    assert_eq!(contents(&mut loaded(&partition, true)), contents(&mut partition));
}

#[test]
fn a_reply_that_is_too_long_takes_nothing_away() {
    let (mut partition, large) = (empty(), "v".repeat(3 << 20));
    partition.line("xgroup create s g 0 mkstream");
    for _ in 0..6 {
        partition.run(&["rpush", "list", &large]);
        partition.run(&["xadd", "s", "*", "f", &large]);
        partition.line("xreadgroup group g first streams s >");
    }
    let drain = "local all = redis.call('lpop', 'list', 6) redis.call('del', 'list') return all";
    let replies = [
        exec(&mut partition, &["lrange list 0 -1", "del list"].map(split)),
        exec(&mut partition, &["lpop list 3", "lpop list 3"].map(split)),
        partition.run(&["eval", drain, "0"]),
        partition.line("xautoclaim s g second 0 0"),
    ];
    for reply in &replies {
        assert_rolled_back(reply, "the reply is longer");
    }
    assert_eq!(partition.line("llen list"), Reply::Integer(6));
    assert_eq!(partition.line("xpending s g - + 9 second"), Reply::List(Vec::new()));
}

#[test]
fn a_transaction_writes_a_large_string_once() {
    let mut partition = empty();
    partition.line("setbit seen 30000000 0");
    let commands: Vec<_> = (0..100).map(|bit| split(&format!("setbit seen {bit} 1"))).collect();
    assert_eq!(exec(&mut partition, &commands), Reply::List(vec![Reply::Integer(0); 100]));
    assert_eq!(partition.log.len(), 2);
    assert_eq!(loaded(&partition, false).line("bitcount seen"), Reply::Integer(100));
}

#[test]
fn a_script_cannot_catch_a_limit_and_changes_nothing() {
    let config = SpaceConfig { memory_bytes: 8 << 20, ..SpaceConfig::default() };
    let mut partition = Partition::new(config, false, NOW_MS);
    partition.line("set kept 1");
    let mebibyte = "local m = ('x'):rep(1024):rep(1024)";
    for (work, reason) in [
        ("redis.pcall('setrange', 'k', 2^26, 'x')", "maximum allowed size"),
        ("redis.pcall('sadd', 'k', m)", "a key, field or member"),
        ("for i = 1, 9 do redis.pcall('set', i, m) end", "OOM"),
        ("for i = 1, 300 do redis.pcall('hset', 'k', 'f', m) end", "may write and publish"),
        ("redis.pcall('move', 'k', '1')", "does not support"),
        ("m:rep(100)", "memory"),
        ("local t = {} for i = 1, 100 do t[i] = m end table.concat(t)", "memory"),
        ("local t = {} for i = 1, 100 do t[i] = m .. i end", "memory"),
        ("m:gsub('y?', ('%0'):rep(1000))", "too complex"),
        ("cjson.encode({m, m, m, m, m})", "cjson and cmsgpack"),
        ("cjson.decode('[' .. ('1,'):rep(2^20) .. '1]')", "cjson and cmsgpack"),
        ("cmsgpack.unpack('\\221\\0\\16\\0\\0' .. m)", "cjson and cmsgpack"),
    ] {
        let script =
            format!("{mebibyte} redis.call('del', 'kept') pcall(function() {work} end) return 1");
        assert_rolled_back(&partition.run(&["eval", &script, "0"]), reason);
        assert_eq!(partition.line("keys *"), Reply::List(vec![Reply::Bytes(b"kept".into())]));
    }
}

#[test]
fn a_script_is_not_charged_for_the_time_in_which_its_thread_does_not_run() {
    let mut partition = empty();
    partition.owner = partition.owner.with_script_limit(Duration::from_secs(1), || Duration::ZERO);
    TICK.set(Duration::from_secs(10));
    let reply =
        partition.run(&["eval", "for i = 1, 100 do redis.call('incr', 'k') end return 7", "0"]);
    TICK.set(Duration::ZERO);
    assert_eq!(reply, Reply::Integer(7));
}

#[test]
fn the_time_limit_holds_in_and_between_library_calls() {
    let mut partition = empty();
    partition.owner = partition.owner.with_script_limit(Duration::from_secs(1), super::clock);
    let nines = "9,".repeat(500);
    for work in [
        "while true do pcall(function() while true do end end) end".to_owned(),
        "local t = '' ".to_owned() + &"t:upper();".repeat(1500),
        format!("table.sort(setmetatable({{{nines}}}, {{}}))"),
        format!("string.find('{}', 'a*b')", "a".repeat(2000)),
        format!("cjson.decode('[{}1]')", "[],".repeat(20_000)),
    ] {
        let script = format!("redis.call('set', 'k', 1) {work}");
        partition.run(&["script", "load", &script]);
        TICK.set(Duration::from_millis(25));
        let reply = partition.run(&["eval", &script, "0"]);
        TICK.set(Duration::ZERO);
        assert_rolled_back(&reply, "time limit of 1s");
        assert_eq!(partition.line("exists k"), Reply::Integer(0));
    }
    let sort = "local t = {3, 1, 2} table.sort(t) table.sort(ARGV) return table.concat(t) .. table.concat(ARGV)";
    assert_eq!(partition.run(&["eval", sort, "0", "b", "c", "a"]), Reply::Bytes(b"123abc".into()));
}

#[test]
fn an_ordinary_error_keeps_the_other_effects_as_in_redis() {
    let mut partition = empty();
    let reply = exec(&mut partition, &["set a x", "incr a", "set b y"].map(split));
    assert!(matches!(&reply, Reply::List(all) if matches!(all[..], [_, Reply::Error(_), _])));
    for failure in ["redis.call('incr', 'a')", "error('no')", "cjson.decode('{')"] {
        let reply = partition.run(&["eval", &format!("redis.call('incr', 'n') {failure}"), "0"]);
        assert!(matches!(reply, Reply::Error(_)));
    }
    let kept = ["x", "y", "3"].map(|value| Reply::Bytes(value.into()));
    assert_eq!(loaded(&partition, false).line("mget a b n"), Reply::List(kept.into()));
}

#[test]
fn messages_are_published_only_at_the_commit() {
    let mut partition = empty();
    let join = |partition: &mut Partition| {
        let (log, mut command) = (1.into(), Vec::new());
        write_command(&mut command, &["join", "", "first", "news"]);
        let asked =
            AskSpace { log, partition: 0.into(), client: 7, may_write: false, is_resp3: false };
        partition.owner.run(0, asked, &command, &|_| false);
        String::from_utf8(partition.owner.take_responses().remove(0).replies).unwrap()
    };
    join(&mut partition);
    exec(&mut partition, &["publish news aborted", "move k 1"].map(split));
    assert_eq!(
        exec(&mut partition, &[split("publish news committed")]),
        Reply::List(vec![Reply::Integer(1)])
    );
    let mail = join(&mut partition);
    assert!(mail.contains("committed") && !mail.contains("aborted"), "{mail}");
}

#[test]
fn a_crash_keeps_all_or_none_of_a_write_that_fills_several_batches() {
    let large = "v".repeat(3 << 20);
    let script =
        "for _, key in ipairs({'a', 'b', 'c', 'd'}) do redis.call('set', key, ARGV[1]) end";
    let mset = ["mset", "a", &large, "b", &large, "c", &large, "d", &large];
    for words in [&mset[..], &["eval", script, "0", &large]] {
        let mut partition = empty();
        partition.run(words);
        let whole = partition.log.clone();
        assert!(whole.len() > 1);
        for kept in 1..=whole.len() {
            partition.log = whole[..kept].to_vec();
            let keys = if kept == whole.len() { 4 } else { 0 };
            assert_eq!(loaded(&partition, false).line("dbsize"), Reply::Integer(keys));
        }
    }
}

#[test]
fn nothing_is_popped_for_a_client_whose_lease_has_lapsed() {
    let mut partition = empty();
    let send = |partition: &mut Partition, client: u64, line: &str| {
        let (log, mut command) = (1.into(), Vec::new());
        write_command(&mut command, &split(line));
        let asked = AskSpace { log, partition: 0.into(), client, may_write: true, is_resp3: false };
        partition.owner.run(client, asked, &command, &|_| false);
        partition.owner.take_responses().into_iter().map(|it| it.ticket).collect::<Vec<_>>()
    };
    for client in [1, 2] {
        send(&mut partition, client, "blpop jobs 0");
        send(&mut partition, client, "renew");
    }
    partition.pass(1500);
    send(&mut partition, 2, "renew");
    partition.pass(1500);
    assert_eq!(send(&mut partition, 3, "rpush jobs a b"), [2, 3]);
    partition.tidy();
    assert_eq!(partition.owner.take_responses().remove(0).replies, pyralog_kv::LEASE_LAPSED);
    assert_eq!(partition.line("llen jobs"), Reply::Integer(1));
}

#[test]
fn watch_detects_that_a_missing_key_was_created_and_deleted() {
    for (lines, is_aborted) in [
        ("set k 1|del k", true),
        ("set k 1|del k|version k", true),
        ("rpush k 1|lpop k", true),
        ("setbit k 1 1|flushdb", true),
        ("set a 1|rename a k|rename k a", true),
        ("set k 1 px 1", true),
        ("set a 1|del a k|version k|flushdb", false),
    ] {
        let mut partition = Partition::new(SpaceConfig::default(), false, NOW_MS);
        let Reply::Integer(version) = partition.line("version k") else { panic!() };
        lines.split('|').for_each(|line| drop(partition.line(line)));
        partition.pass(5);
        let reply = partition.run(&["commit", "*1\r\n$4\r\nping\r\n", "k", &version.to_string()]);
        assert_eq!(reply == Reply::Null, is_aborted, "{lines}: {reply:?}");
    }
}

#[test]
fn a_script_cannot_flush_only_one_of_several_databases() {
    let mut partition = Partition::new(SpaceConfig::default(), false, NOW_MS);
    partition.owner.share_channels(Some(1.into()));
    partition.line("set k 1");
    assert!(matches!(partition.line("eval redis.call('flushall') 0"), Reply::Error(_)));
    assert_eq!(partition.line("dbsize"), Reply::Integer(1));
}
