//! Tests that the state loaded from the log equals the state before the restart.

use std::collections::BTreeMap;

use fastrand::Rng;
use pyralog_formats::batch::{Batch, Decoder, Flags, RecordView};
use pyralog_wire::message::SpaceConfig;
use pyralog_wire::resp::{FLUSH_KEY, Reply};

use super::{NOW_MS, Partition, seeds};

/// Command templates, one line per value type. A capital letter is a placeholder that [`word`] fills in.
const COMMANDS: &str = include_str!("../commands.txt");
pub(super) const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"", b"\xFFe", b"\xFFf"];
const ODD: &str = "-9223372036854775808 9223372036854775807 18446744073709551615-18446744073709551615 4294967296 -1 0 inf -inf nan 1e308 ( [ (1 * ~ $ > + - 0-* \
                   count limit block streams withscores byscore bylex rev force idle match withvalues full";

fn word(pattern: &str, rng: &mut Rng, step: usize) -> Vec<u8> {
    match pattern {
        "K" => return rng.choice(KEYS).unwrap().to_vec(),
        "V" if rng.u8(..40) == 0 => "long".repeat(rng.usize(..600)),
        // Such an offset makes a string paged.
        "O" => (rng.u32(..8) * rng.u32(..40_000)).to_string(),
        "V" => rng.u8(..9).to_string(),
        "G" => rng.char('g'..='h').to_string(),
        "I" => rng.i8(-4..5).to_string(),
        "N" => rng.u8(..5).to_string(),
        "F" => (f32::from(rng.i8(-9..9)) / 2.0).to_string(),
        "T" => rng.u8(1..).to_string(),
        "S" => format!("{}-1", step.saturating_sub(rng.usize(..30))),
        word => word.to_owned(),
    }
    .into_bytes()
}

/// Returns a random command. Consecutive steps mostly use the same value type, so that collections grow.
pub(super) fn command(rng: &mut Rng, step: usize) -> Vec<Vec<u8>> {
    let types: Vec<_> = COMMANDS.lines().collect();
    let line = if rng.u8(..8) == 0 { rng.usize(..2) } else { step / 150 % types.len() };
    let pattern = rng.choice(types[line].split('|').collect::<Vec<_>>()).unwrap();
    pattern.split(' ').map(|pattern| word(pattern, rng, step)).collect()
}

/// Removes `seen-time` values from a reply. They do not survive a restart, because a read that delivers nothing updates
/// the `seen-time` without writing a record.
fn remove_seen_times(reply: &mut Reply) {
    let Reply::List(all) = reply else { return };
    if let Some(at) = all.iter().position(|it| *it == Reply::Bytes(b"seen-time".to_vec())) {
        all.remove(at + 1);
    }
    all.iter_mut().for_each(remove_seen_times);
}

/// Returns all state of the keys that commands can observe.
pub(super) fn contents(partition: &mut Partition) -> Vec<Reply> {
    let questions = "pexpiretime K|get K|hgetall K|hpexpiretime K fields 9 0 1 2 3 4 5 6 7 8|smembers K|lrange K 0 -1|zrange K 0 -1 withscores|xinfo stream K full count 0";
    let mut replies = Vec::new();
    for (key, question) in KEYS.iter().flat_map(|key| questions.split('|').map(move |it| (key, it)))
    {
        let words = question.split(' ').map(|word| if word == "K" { key } else { word.as_bytes() });
        let mut reply = partition.run(&words.collect::<Vec<_>>());
        remove_seen_times(&mut reply);
        if let (Reply::List(all), true) = (&mut reply, question.starts_with("smembers")) {
            all.sort_by_key(|member| format!("{member:?}"));
        }
        replies.push(reply);
    }
    replies
}

pub(super) fn records(log: &[Vec<u8>], mut each: impl FnMut(usize, &RecordView<'_>)) {
    let (mut decoder, mut number) = (Decoder::new(), 0);
    let batches: Vec<_> = log.iter().map(|batch| Batch::parse(batch).unwrap()).collect();
    // A transaction without a marker can occur only at the end of the log, so drop the trailing transactional batches.
    let committed = batches.iter().rposition(|it| it.header().flags != Flags::TRANSACTIONAL);
    let batches = &batches[..committed.map_or(0, |last| last + 1)];
    for batch in batches.iter().filter(|it| it.header().outcome().is_none()) {
        for record in decoder.rows(batch).unwrap().iter() {
            each(number, &record);
            number += 1;
        }
    }
}

/// Returns the partition as it is after a restart. With `is_compacted`, only the newest record of each key is replayed.
pub(super) fn loaded(old: &Partition, is_compacted: bool) -> Partition {
    let (mut newest, mut new) =
        (BTreeMap::new(), Partition::with_log(old.config, true, old.ms, old.log.clone()));
    records(&old.log, |number, record| {
        newest.insert(record.key.unwrap().to_vec(), number);
    });
    records(&old.log, |number, record| {
        let is_kept = newest[record.key.unwrap()] == number && record.value.is_some();
        if newest.get(FLUSH_KEY).is_none_or(|flushed| number > *flushed)
            && (is_kept || !is_compacted)
        {
            new.owner.replay(record).unwrap();
        }
    });
    while new.owner.finish_loading().unwrap() {}
    new
}

pub(super) fn empty() -> Partition {
    loaded(&Partition::new(SpaceConfig::default(), true, NOW_MS), false)
}

#[test]
fn a_restart_after_any_commands_changes_nothing() {
    for seed in seeds() {
        let (mut rng, mut partition) = (Rng::with_seed(seed), empty());
        for step in 0..2100 {
            let words = if rng.u16(..200) == 0 {
                vec![b"flushdb".to_vec()]
            } else {
                command(&mut rng, step)
            };
            partition.run(&words);
            partition.pass(rng.i64(0..3));
            if rng.u8(..20) == 0 {
                partition.tidy();
            }
            if rng.u8(..60) == 0 {
                let mut restarted = loaded(&partition, rng.bool());
                assert_eq!(
                    contents(&mut restarted),
                    contents(&mut partition),
                    "seed {seed}, step {step}"
                );
                partition = restarted;
            }
        }
    }
}

#[test]
fn odd_words_get_one_reply_and_leave_a_log_that_loads() {
    let odd: Vec<_> = ODD.split(' ').collect();
    let more = "hrandfield K I withvalues|srandmember K I|spop K N|zrandmember K I withscores|scan N count N|hscan K N|zscan K N|zrangebylex K - +|\
                blpop K N|bzpopmin K N|blmove K K left left N|xsetid K S|xinfo groups K|xinfo consumers K G|xpending K G idle N - + N|\
                setver K N V|expireat K N|setex K N V|publish K V|memory usage K|config set K V|eval V N K|\
                pfadd K V|pfcount K K|pfmerge K K|sort K by * get *->f get # store K|object encoding K|dump K|lcs K K len|slowlog get I|upload N N V|download N N|relay V V K V|track V K|geoadd K F F V|geopos K V|\
                geohash K V|geodist K V V|georadius K F F T km count N storedist K|geosearch K frommember V bybox T T mi withcoord";
    for seed in seeds() {
        let (mut rng, mut partition) = (Rng::with_seed(seed), empty());
        for step in 0..4200 {
            let mut words = command(&mut rng, step);
            if rng.u8(..4) == 0 {
                let pattern = rng.choice(more.split('|').collect::<Vec<_>>()).unwrap();
                words = pattern.split(' ').map(|pattern| word(pattern, &mut rng, step)).collect();
            }
            for _ in 0..rng.u8(..3) {
                let (at, odd) =
                    (rng.usize(1..=words.len()), rng.choice(&odd).unwrap().as_bytes().to_vec());
                match rng.u8(..4) {
                    0 => words.truncate(at),
                    1 => words.insert(at, odd),
                    _ => drop(words.splice(at..words.len().min(at + 1), [odd])),
                }
            }
            partition.run(&words);
        }
        assert_eq!(
            contents(&mut loaded(&partition, true)),
            contents(&mut partition),
            "seed {seed}"
        );
    }
}

#[test]
fn the_elements_of_a_deleted_collection_leave_the_log() {
    let mut partition = empty();
    for field in 0..3000 {
        partition.line(&format!("hset big {field} x"));
    }
    partition.line("del big");
    let mut restarted = loaded(&partition, false);
    while restarted.tidy() {}
    let mut alive = BTreeMap::new();
    records(&restarted.log, |_, record| {
        alive.insert(record.key.unwrap().to_vec(), record.value.is_some());
    });
    assert_eq!((alive.len(), alive.values().any(|is_alive| *is_alive)), (3001, false));
}

#[test]
fn a_string_is_served_while_the_log_is_read_and_older_records_do_not_undo_that() {
    let mut before = empty();
    for line in ["set a 1", "set a 2", "rpush list x"] {
        before.line(line);
    }
    let mut loading = Partition::new(before.config, true, NOW_MS + 1);
    records(&before.log[1..2], |_, record| {
        loading.owner.load_key_early(b"a", Some(record)).unwrap();
    });
    assert_eq!(
        loading.owner.keys_to_load(b"*3\r\n$4\r\nmget\r\n$1\r\na\r\n$4\r\nlist\r\n"),
        Some(vec![&b"list"[..]])
    );
    assert_eq!(loading.line("incr a"), Reply::Integer(3));
    records(&before.log, |_, record| loading.owner.replay(record).unwrap());
    while loading.owner.finish_loading().unwrap() {}
    assert_eq!(
        (loading.line("incr a"), loading.line("llen list")),
        (Reply::Integer(4), Reply::Integer(1))
    );
}
