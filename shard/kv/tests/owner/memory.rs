//! Tests the memory budget, eviction and expiry.

use fastrand::Rng;
use pyralog_kv::limits::STEP_KEYS_MAX;
use pyralog_wire::message::{Eviction, SpaceConfig};
use pyralog_wire::resp::Reply;

use super::{NOW_MS, Partition};

const BUDGET: u64 = 1 << 20;

fn cache(evict: Eviction) -> Partition {
    Partition::new(
        SpaceConfig { memory_bytes: BUDGET, evict, ..SpaceConfig::default() },
        false,
        NOW_MS,
    )
}

/// Reads a key, and writes it on a miss. Returns whether the read was a hit.
fn read_through(cache: &mut Partition, key: &str) -> bool {
    let is_hit = cache.run(&["get", key]) != Reply::Null;
    if !is_hit {
        cache.run(&["set", key, &"v".repeat(100)]);
    }
    is_hit
}

#[test]
fn a_key_of_16_bytes_with_a_value_of_100_takes_at_most_160() {
    let mut partition = Partition::new(SpaceConfig::default(), false, NOW_MS);
    for key in 1..=130_000_u64 {
        partition.run(&["set", &format!("{key:016}"), &"v".repeat(100)]);
        assert!(key < 50_000 || partition.owner.stats().memory_bytes <= 160 * key, "{key}");
    }
}

#[test]
fn the_budget_holds_while_the_sizes_of_values_change() {
    for evict in Eviction::ALL {
        let (mut cache, mut rng) = (cache(evict), Rng::with_seed(1));
        for step in 0..30_000_usize {
            let (key, value) = (rng.u16(..).to_string(), "v".repeat(rng.usize(..10 + step / 10)));
            let reply = match step % 5 {
                0 => cache.run(&["rpush", &key[..1], &value]),
                1 => cache.run(&["hset", &format!("h{key}"), "f", &value]),
                _ => cache.run(&["set", &format!("s{key}"), &value]),
            };
            let is_full = matches!(&reply, Reply::Error(text) if text.starts_with("OOM"));
            assert!(evict == Eviction::Refuse || !is_full);
            // A command may exceed the memory budget slightly, because it can allocate a page and double the capacity
            // of a collection.
            assert!(cache.owner.stats().memory_bytes <= BUDGET + BUDGET / 25, "{evict} at {step}");
        }
        let stats = cache.owner.stats();
        assert!(stats.memory_bytes > BUDGET * 3 / 4);
        assert_eq!(stats.evicted_keys == 0, evict == Eviction::Refuse);
    }
}

#[test]
fn each_way_to_evict_keeps_what_it_promises() {
    let kept = |evict, is_read_on: bool| {
        let mut cache = cache(evict);
        let hot = |cache: &mut Partition| {
            (0..500).filter(|key| read_through(cache, &format!("hot{key}"))).count()
        };
        (0..8).for_each(|_| assert!(hot(&mut cache) % 500 == 0));
        for key in 0..30_000 {
            cache.run(&["set", &key.to_string(), &"v".repeat(100), "ex", "100"]);
            if is_read_on && key % 1000 == 0 {
                hot(&mut cache);
            }
        }
        hot(&mut cache)
    };
    assert!(kept(Eviction::Lru, true) >= 495);
    assert!(kept(Eviction::Lru, false) <= 5, "a scan pushes everything out");
    assert!(kept(Eviction::Lfu, false) >= 495);
    assert!(kept(Eviction::Ttl, false) >= 495);
}

#[test]
fn eviction_by_ttl_spares_keys_without_expiry_while_any_key_has_one() {
    let (mut cache, large) = (cache(Eviction::Ttl), "v".repeat(50_000));
    for key in 0..5000 {
        cache.line(&format!("set job{key} v ex 100"));
        cache.line(&format!("persist job{key}"));
    }
    for key in 0..300 {
        cache.line(&format!("set page{key} {large}"));
        cache.line(&format!("expire page{key} 3600"));
    }
    let stats = cache.owner.stats();
    assert!(stats.evicted_keys > 250 && stats.keys - stats.expiring_keys == 5000, "{stats:?}");
}

#[test]
fn keys_that_expire_together_go_a_few_at_a_time_and_give_their_memory_back() {
    let mut partition =
        Partition::new(SpaceConfig { ttl_ms: 1000, ..SpaceConfig::default() }, false, NOW_MS);
    for key in 0..50_000 {
        partition.line(&format!("set {key} v"));
    }
    partition.line("set stays v ex 2");
    partition.pass(1001);
    let mut left = partition.owner.stats();
    let full = left.memory_bytes;
    while left.keys > 1 {
        partition.tidy();
        let before = std::mem::replace(&mut left, partition.owner.stats());
        assert!((1..=STEP_KEYS_MAX as u64).contains(&(before.keys - left.keys)));
    }
    assert!(left.memory_bytes < full / 8, "{left:?}");
    assert_eq!(partition.line("pttl stays"), Reply::Integer(999));
}

#[test]
fn a_scan_has_each_key_once_that_stays_while_others_come_and_go() {
    let mut partition = Partition::new(SpaceConfig::default(), false, NOW_MS);
    for key in 0..3000 {
        partition.line(&format!("set stays{key} v"));
    }
    let (mut cursor, mut found, mut rng) = (b"0".to_vec(), Vec::new(), Rng::with_seed(1));
    loop {
        let Reply::List(page) = partition.run(&[&b"scan"[..], &cursor, b"match", b"stays*"]) else {
            panic!()
        };
        let [Reply::Bytes(next), Reply::List(keys)] = &page[..] else { panic!("{page:?}") };
        found.extend(keys.iter().map(|key| format!("{key:?}")));
        if next == b"0" {
            break;
        }
        cursor.clone_from(next);
        for _ in 0..10 {
            partition.line(&format!("set {} v", rng.u16(..20_000)));
            partition.line(&format!("del {}", rng.u16(..20_000)));
        }
    }
    let count = found.len();
    found.sort();
    found.dedup();
    assert_eq!((count, found.len()), (3000, 3000));
}

#[test]
fn a_space_that_fills_up_refuses_whole_transactions_and_scripts() {
    let set = |key: &str| format!("*3\r\n$3\r\nset\r\n${}\r\n{key}\r\n$1\r\nv\r\n", key.len());
    let script =
        "redis.call('set', KEYS[1], 'v') return redis.call('set', KEYS[2], string.rep('v', 900))";
    for is_script in [false, true] {
        let (mut cache, mut pairs) = (cache(Eviction::Refuse), 0);
        loop {
            let (a, b) = (format!("a{pairs}"), format!("b{pairs:099}"));
            let reply = if is_script {
                cache.run(&["eval", script, "2", &a, &b])
            } else {
                cache.run(&["commit", &(set(&a) + &set(&b))])
            };
            if matches!(reply, Reply::Error(text) if text.contains("OOM")) {
                break;
            }
            pairs += 1;
            assert_eq!(cache.owner.stats().keys, 2 * pairs);
        }
        assert_eq!(cache.owner.stats().keys, 2 * pairs);
    }
}

#[test]
fn consumers_of_a_stream_count_against_the_budget() {
    let mut cache = cache(Eviction::Refuse);
    cache.line("xgroup create s g 0 mkstream");
    let made = (0..2000).filter(|name| {
        cache.line(&format!("xgroup createconsumer s g {name}")) == Reply::Integer(1)
    });
    assert!((900..1024).contains(&made.count()));
    assert_eq!(cache.line("xreadgroup group g 0 streams s >"), Reply::Null);
}

#[test]
fn an_expired_key_or_field_is_found_at_once_among_many_others() {
    let mut partition = Partition::new(SpaceConfig::default(), false, NOW_MS);
    for key in 0..40_000 {
        partition
            .line(&format!("set {key:05} v px {}", if key % 9000 == 7 { 10 } else { 3_600_000 }));
    }
    partition.line("hsetex hash px 10 fields 1 f v");
    partition.pass(11);
    assert!(!partition.tidy());
    assert_eq!(partition.owner.stats().keys, 40_000 - 5);
}

#[test]
fn config_lowers_the_budget_and_a_volatile_policy_spares_other_keys() {
    let (mut cache, value) = (cache(Eviction::Lru), "v".repeat(10_000));
    assert!(matches!(cache.line("config set maxmemory 2mb"), Reply::Error(_)));
    cache.line("config set maxmemory 500k maxmemory-policy volatile-lru");
    cache.line("set expiring v ex 100");
    let stored = (0..100)
        .filter(|key| cache.line(&format!("set {key} {value}")) == Reply::Status("OK".into()));
    let (stored, stats) = (stored.count() as u64, cache.owner.stats());
    assert!((40..50).contains(&stored));
    assert_eq!((stats.keys, stats.evicted_keys), (stored, 1));
}

#[test]
fn values_that_move_into_the_gaps_of_evicted_ones_stay_unchanged() {
    let (mut cache, value) = (cache(Eviction::Lru), "v".repeat(1500));
    for key in 0..1000 {
        cache.line(&format!("set {key} {key:04}{value} px 50"));
    }
    for key in 0..20 {
        cache.run(&["set", &format!("large{key}"), &value.repeat(15)]);
    }
    let has_own = |key: &u64| {
        cache.line(&format!("getrange {key} 0 3")) == Reply::Bytes(format!("{key:04}").into())
    };
    let (intact, keys) = ((0..1000).filter(has_own).count() as u64, cache.owner.stats().keys);
    assert!(intact > 100 && intact == keys - 20, "{intact} of {keys}");
    cache.pass(51);
    while cache.tidy() {}
    assert_eq!(cache.owner.stats().keys, 20);
}

#[test]
fn collections_that_are_relocated_during_eviction_stay_unchanged() {
    let mut cache = cache(Eviction::Lru);
    let types =
        [("hset", "hgetall"), ("sadd", "smembers"), ("rpush", "lrange"), ("zadd", "zrange")];
    let read = |cache: &mut Partition, key: usize| {
        let range = if key % 4 < 2 { "" } else { " 0 -1" };
        cache.line(&format!("{} {key}{range}", types[key % 4].1))
    };
    let mut expected = Vec::new();
    for key in 0..2000 {
        for element in 0..=key % 13 {
            cache.line(&format!("{} {key} {element} {key}-{element}", types[key % 4].0));
        }
        expected.push(read(&mut cache, key));
    }
    for key in 0..25 {
        cache.run(&["set", &format!("large{key}"), &"v".repeat(20_000)]);
    }
    let intact = (0..2000).filter(|key| read(&mut cache, *key) == expected[*key]).count() as u64;
    assert!(intact > 100 && intact == cache.owner.stats().keys - 25, "{intact}");
}

/// Returns the resident memory of this process in bytes, without mapped files.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
}

/// Fills a cache twice over with each kind of value in turn. A kind is a command with the size of its last argument.
fn assert_resident_memory_holds(kinds: &str) {
    let budget = 16 << 20;
    let config =
        SpaceConfig { memory_bytes: budget, evict: Eviction::Lru, ..SpaceConfig::default() };
    let (mut cache, before) = (Partition::new(config, false, NOW_MS), resident_bytes());
    let (mut keys, mut peak) = (0, 0);
    for (command, size) in kinds.split(',').map(|kind| kind.rsplit_once(' ').unwrap()) {
        let (value, mut end) = ("v".repeat(size.parse().unwrap()), u64::MAX);
        let evicted = cache.owner.stats().evicted_keys;
        for written in 0.. {
            keys += 1;
            cache.line(&format!("{} {value}", command.replace('K', &format!("{keys:016}"))));
            cache.log.clear();
            if written % 16 == 0 {
                let stats = cache.owner.stats();
                if stats.evicted_keys > evicted && written > stats.keys * 9 / 10 {
                    end = end.min(2 * written);
                }
                peak = peak.max(resident_bytes() - before);
            }
            if written >= end {
                break;
            }
        }
    }
    // The usual peak is 112 %, and 170 % without compaction. The margin covers other allocators and address layouts.
    assert!(peak * 100 <= budget * 135, "{kinds}: {} %", peak * 100 / budget);
}

#[test]
fn resident_memory_stays_near_the_budget_while_the_kind_of_value_changes() {
    if let Ok(kinds) = std::env::var("PYRALOG_KINDS") {
        return assert_resident_memory_holds(&kinds);
    }
    // Each measurement needs a process in which no other test allocates.
    for kinds in ["set K 3000,set K 200", "hset K a 1 b 2 c 3 d 20,set K 10000"] {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let output =
            child.arg("resident_memory_stays").env("PYRALOG_KINDS", kinds).output().unwrap();
        assert!(output.status.success(), "{}", output.stdout.escape_ascii());
    }
}
