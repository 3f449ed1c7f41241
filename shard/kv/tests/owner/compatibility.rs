//! Tests commands against replies and `DUMP` payloads that were recorded from Redis 7.0, or 8.8 for newer commands.

use fastrand::Rng;
use pyralog_kv::commands;
use pyralog_wire::message::SpaceConfig;
use pyralog_wire::resp::Reply;

use super::recovery::{KEYS, command, contents, empty, loaded};
use super::{NOW_MS, Partition, seeds};

/// Each line has a command and its reply. An error is reduced to its code.
const REPLIES: &str = include_str!("../replies.txt");
/// Each line has the commands that create the key `a`, and the key's payload in hexadecimal.
const PAYLOADS: &str = include_str!("../payloads.txt");

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Null => "null".to_owned(),
        Reply::Status(text) | Reply::Error(text) => text.split(' ').next().unwrap().to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bytes(bytes) => bytes.escape_ascii().to_string(),
        Reply::List(all) => format!("[{}]", all.iter().map(shown).collect::<Vec<_>>().join(" ")),
    }
}

fn payloads() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    PAYLOADS.lines().map(|line| {
        let (commands, hex) = line.split_once(" -> ").unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (commands, (0..hex.len()).step_by(2).map(byte).collect())
    })
}

/// Appends an RDB version and a valid checksum.
fn sealed(mut body: Vec<u8>) -> Vec<u8> {
    body.extend([10, 0]);
    let step = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x95AC_9329_AC4B_C9B5);
    let crc = body.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), step));
    body.extend(crc.to_le_bytes());
    body
}

fn restore(partition: &mut Partition, key: &[u8], payload: &[u8]) -> String {
    shown(&partition.run(&[b"restore", key, b"0", payload, b"replace"]))
}

#[test]
fn replies_equal_those_of_redis() {
    let mut partition = empty();
    for (command, expected) in REPLIES.lines().map(|line| line.split_once(" -> ").unwrap()) {
        assert_eq!(shown(&partition.line(command)), expected, "{command}");
    }
}

#[test]
fn every_command_is_found_by_its_name() {
    for command in commands::all() {
        assert_eq!(commands::named(command.name.as_bytes()).map(|it| it.name), Some(command.name));
    }
}

#[test]
fn a_sketch_becomes_dense_and_stays_accurate() {
    let mut partition = empty();
    for thousands in 1..=30_i64 {
        let elements: Vec<_> = (0..1000).map(|it| format!("{thousands}:{it}")).collect();
        partition.line(&format!("pfadd a {}", elements.join(" ")));
        let Reply::Integer(count) = partition.line("pfcount a") else { panic!("{thousands}") };
        assert!((count - 1000 * thousands).abs() < 25 * thousands, "{thousands}: {count}");
        assert_eq!(partition.line("strlen a") == Reply::Integer(12_304), thousands > 1);
    }
}

#[test]
fn corrupt_sketches_and_formats_get_a_reply() {
    let (mut rng, mut partition) = (Rng::with_seed(1), empty());
    let script = "local data = struct.pack(ARGV[1], 1, 2, 3, 4, 5, 6, 7, 8) return {struct.unpack(ARGV[1], data)}";
    let mut errors = [0; 2];
    for _ in 0..400 {
        partition.line("del a");
        partition.line("pfadd a 1 2 3 4");
        partition.run(&[
            &b"setrange"[..],
            b"a",
            rng.u8(4..32).to_string().as_bytes(),
            &[rng.u8(..)],
        ]);
        let line = rng.choice(["pfadd a x", "pfcount a", "pfmerge b a"]).unwrap();
        errors[0] += usize::from(matches!(partition.line(line), Reply::Error(_)));
        let format: String = (0..5)
            .map(|_| rng.choice("<>!bHlTiIfdxsc0349".chars().collect::<Vec<_>>()).unwrap())
            .collect();
        errors[1] +=
            usize::from(matches!(partition.run(&["eval", script, "0", &format]), Reply::Error(_)));
    }
    assert!(errors.iter().all(|count| (50..380).contains(count)), "{errors:?}");
}

#[test]
fn payloads_of_redis_restore_the_same_value() {
    for (commands, payload) in payloads() {
        let (mut built, mut restored) = (empty(), empty());
        commands.split('|').for_each(|line| drop(built.line(line)));
        assert_eq!(restore(&mut restored, b"a", &payload), "OK", "{commands}");
        assert_eq!(contents(&mut loaded(&restored, true)), contents(&mut built), "{commands}");
    }
}

#[test]
fn every_dumped_value_is_restored_durably() {
    let (mut rng, mut source, mut target) = (Rng::with_seed(1), empty(), empty());
    for step in 0..2100 {
        source.run(&command(&mut rng, step));
        let key = rng.choice(KEYS).unwrap();
        if let Reply::Bytes(payload) = source.run(&[b"dump", key]) {
            assert_eq!(restore(&mut target, key, &payload), "OK", "step {step}");
            assert_eq!(target.run(&[b"dump", key]), Reply::Bytes(payload), "step {step}");
        }
        if step % 300 == 0 {
            assert_eq!(contents(&mut loaded(&target, true)), contents(&mut target), "step {step}");
        }
    }
}

#[test]
fn a_corrupt_payload_changes_nothing_or_leaves_a_log_that_loads() {
    let mut partition = empty();
    for line in ["xadd a 1-1 f v", "xgroup create a g 0", "xreadgroup group g c streams a >"] {
        partition.line(line);
    }
    let Reply::Bytes(with_consumer) = partition.line("dump a") else { panic!() };
    let all: Vec<_> = payloads().map(|(_, payload)| payload).chain([with_consumer]).collect();
    for seed in seeds() {
        let (mut rng, mut partition) = (Rng::with_seed(seed), empty());
        for _ in 0..400 {
            let mut body = rng.choice(&all).map(|it| it[..it.len() - 10].to_vec()).unwrap();
            let at = rng.usize(..body.len());
            match rng.u8(..8) {
                0 => body.truncate(at),
                1 => {
                    drop(body.splice(at..=at, [0x81].into_iter().chain(rng.u64(..).to_le_bytes())));
                }
                _ => body[at] = rng.u8(..),
            }
            let key = rng.choice(KEYS).unwrap();
            let before = partition.run(&[b"version", key]);
            let is_restored = restore(&mut partition, key, &sealed(body)) == "OK";
            assert_eq!(partition.run(&[b"version", key]) != before, is_restored, "seed {seed}");
        }
        assert_eq!(
            contents(&mut loaded(&partition, true)),
            contents(&mut partition),
            "seed {seed}"
        );
    }
}

#[test]
fn commands_that_would_read_too_much_fail() {
    let mut partition = Partition::new(SpaceConfig::default(), false, NOW_MS);
    partition.line("setrange big 4000000 x");
    partition.line(&format!("rpush list{}", " big".repeat(100)));
    let bomb = sealed(vec![0, 0xC3, 1, 0x80, 0x7F, 0, 0, 0, 0]);
    for reply in [
        partition.line(&format!("bitop or out{}", " big".repeat(600))),
        partition.line(&format!("pfcount{}", " none".repeat(10_001))),
        partition.line("sort list by nosort get * store out"),
        partition.run(&[&b"restore"[..], b"out", b"0", &bomb]),
    ] {
        let is_limit = |text: &str| text.contains("at most") || text.contains("must not exceed");
        assert!(matches!(&reply, Reply::Error(text) if is_limit(text)), "{reply:?}");
    }
}

#[test]
fn idle_time_counts_from_the_last_use() {
    let mut partition = empty();
    partition.line("mset a 1 b 2");
    partition.pass(7000);
    for line in ["get b", "ttl a", "type a", "exists a", "object encoding a"] {
        partition.line(line);
    }
    partition.pass(3000);
    let idle = ["object idletime a", "object idletime b"].map(|line| partition.line(line));
    assert_eq!(idle, [Reply::Integer(10), Reply::Integer(3)]);
}

#[test]
fn a_setting_that_cannot_take_effect_is_refused() {
    for setting in [
        "slowlog-max-len 5000",
        "tracking-table-max-keys 0",
        "stream-node-max-entries 0",
        "notify-keyspace-events Km",
        "appendfsync always",
    ] {
        assert!(
            matches!(empty().line(&format!("config set {setting}")), Reply::Error(_)),
            "{setting}"
        );
    }
}

/// The replies are those of Valkey 9.1.
#[test]
fn a_write_or_a_deletion_can_depend_on_the_current_value() {
    let mut partition = Partition::new(SpaceConfig::default(), true, NOW_MS);
    let (ok, text) = (Reply::Status("OK".into()), |it: &str| Reply::Bytes(it.into()));
    for (line, expected) in [
        ("set k a ifeq a", Reply::Null),
        ("delifeq k a", Reply::Integer(0)),
        ("set k a", ok.clone()),
        ("set k b ifeq x get", text("a")),
        ("set k b ex 10 ifeq a", ok),
        ("ttl k", Reply::Integer(10)),
        ("delifeq k a", Reply::Integer(0)),
        ("get k", text("b")),
        ("delifeq k b", Reply::Integer(1)),
        ("lpush k a", Reply::Integer(1)),
    ] {
        assert_eq!(partition.line(line), expected, "{line}");
    }
    for (line, code) in [
        ("set k b ifeq a", "WRONGTYPE"),
        ("delifeq k a", "WRONGTYPE"),
        ("set n b nx ifeq a", "ERR syntax"),
        ("set n b ifeq a xx", "ERR syntax"),
        ("set n b ifeq a ifeq a", "ERR syntax"),
    ] {
        assert!(matches!(partition.line(line), Reply::Error(it) if it.starts_with(code)), "{line}");
    }
}
