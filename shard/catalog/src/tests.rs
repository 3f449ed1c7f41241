//! Tests of the catalog against a model, and of the encoding of its commands.

use std::collections::BTreeMap;

use pyralog_formats::durability::Durability;
use pyralog_wire::{Compaction, Integrity, LogStorage, Retention};
use quickcheck::{Arbitrary, Gen, QuickCheck};

use super::*;

fn create(name: &str) -> Command {
    Command::Create { name: name.into(), config: LogConfig::default(), created: Timestamp::new(9) }
}

fn created_log(catalog: &mut Catalog, name: &str) -> LogId {
    match catalog.apply(&create(name)) {
        Ok(Applied::Created(entry)) => entry.id,
        other => panic!("{name}: {other:?}"),
    }
}

#[test]
fn a_deleted_name_comes_back_with_another_id() {
    let mut catalog = Catalog::default();
    let first = created_log(&mut catalog, "a");
    assert_eq!(first, LogId::new(1), "0 is the catalog itself");
    assert_eq!(catalog.apply(&create("a")), Err(CatalogError::NameTaken { id: first }));
    assert!(matches!(catalog.apply(&Command::Delete { id: first }), Ok(Applied::Deleted(_))));
    assert_eq!(catalog.by_name("a"), None);
    assert_eq!(created_log(&mut catalog, "a"), LogId::new(2));
    assert_eq!(catalog.version(), 4, "a refused command counts as well");
}

#[test]
fn partitions_and_storage_are_fixed() {
    let mut catalog = Catalog::default();
    let id = created_log(&mut catalog, "a");
    let alter = |config| Command::Alter { id, config };
    let more = LogConfig { partitions: 2, ..LogConfig::default() };
    let fixed = |field| Err(CatalogError::Immutable { field });
    assert_eq!(catalog.apply(&alter(more)), fixed("partitions"));
    assert_eq!(catalog.apply(&alter(LogConfig::memory())), fixed("storage"));
    let written = LogConfig { durability: Durability::Written, ..LogConfig::default() };
    catalog.apply(&alter(written)).unwrap();
    assert_eq!(catalog.get(id).map(|entry| entry.config), Some(written));
}

#[test]
fn a_saved_catalog_is_the_same_again_and_goes_on_in_the_same_way() {
    let mut catalog = Catalog::default();
    let (first, second) = (created_log(&mut catalog, "a"), created_log(&mut catalog, "b"));
    catalog.apply(&Command::AddPartitions { id: second, partitions: 3 }).unwrap();
    catalog.apply(&Command::Delete { id: first }).unwrap();
    let saved = catalog.save().unwrap();
    let mut restored = Catalog::restore(&saved).unwrap();
    assert_eq!(restored, catalog);
    assert_eq!(created_log(&mut restored, "a"), LogId::new(3), "ids are never reused");
    for len in 0..saved.len() {
        assert!(Catalog::restore(&saved[..len]).is_err(), "{len} bytes of it");
    }
}

#[test]
fn partitions_are_added_and_never_removed() {
    let mut catalog = Catalog::default();
    let id = created_log(&mut catalog, "a");
    let add = |partitions| Command::AddPartitions { id, partitions };
    let Ok(Applied::Extended(entry)) = catalog.apply(&add(3)) else { panic!("not extended") };
    assert_eq!((entry.config.partitions, catalog.partitions()), (3, 3));
    assert!(catalog.apply(&add(3)).is_ok(), "a repeated request changes nothing");
    assert_eq!(catalog.apply(&add(2)), Err(CatalogError::FewerPartitions { now: 3 }));
    assert!(matches!(catalog.apply(&add(wire::PARTITIONS_MAX + 1)), Err(CatalogError::Config(_))));
    assert_eq!(catalog.partitions(), 3);
}

#[test]
fn all_records_of_a_key_stay_in_one_partition_where_that_matters() {
    let compaction = Compaction { is_on: true, ..Compaction::default() };
    for key_index in [true, false] {
        let config = LogConfig { key_index, compaction, ..LogConfig::default() };
        let mut catalog = Catalog::default();
        let (created, name) = (Timestamp::ZERO, "keyed".to_owned());
        catalog.apply(&Command::Create { name, config, created }).unwrap();
        let add = |id, partitions| Command::AddPartitions { id, partitions };
        let feature = "a key index";
        let refused = key_index.then_some(CatalogError::WouldSplitKeys { feature });
        assert_eq!(catalog.apply(&add(LogId::new(1), 2)).err(), refused);
        // Conversely, a log to which partitions were added cannot get a key index.
        let plain = created_log(&mut catalog, "plain");
        catalog.apply(&add(plain, 2)).unwrap();
        let alter = Command::Alter { id: plain, config: LogConfig { partitions: 2, ..config } };
        assert_eq!(
            catalog.apply(&alter).err(),
            key_index.then_some(CatalogError::KeysSplit { feature })
        );
    }
}

#[test]
fn bad_names_and_configurations_are_refused() {
    let mut catalog = Catalog::default();
    assert!(matches!(catalog.apply(&create("../etc")), Err(CatalogError::Name(_))));
    let config = LogConfig { partitions: 0, ..LogConfig::default() };
    let command = Command::Create { name: "a".into(), config, created: Timestamp::ZERO };
    assert!(matches!(catalog.apply(&command), Err(CatalogError::Config(_))));
    let unknown = LogId::new(5);
    assert_eq!(
        catalog.apply(&Command::Delete { id: unknown }),
        Err(CatalogError::UnknownLog { id: unknown })
    );
    assert!(catalog.is_empty());
}

#[test]
fn the_node_does_not_take_more_partitions_than_it_may() {
    let mut catalog = Catalog::default();
    let config = LogConfig { partitions: wire::PARTITIONS_MAX, ..LogConfig::default() };
    let logs = PARTITIONS_TOTAL_MAX / u64::from(wire::PARTITIONS_MAX);
    for index in 0..logs {
        let name = format!("l{index}");
        catalog.apply(&Command::Create { name, config, created: Timestamp::ZERO }).unwrap();
    }
    let free = PARTITIONS_TOTAL_MAX - catalog.partitions();
    let last = Command::Create { name: "last".into(), config, created: Timestamp::ZERO };
    assert_eq!(catalog.apply(&last), Err(CatalogError::TooManyPartitions { free }));
}

#[test]
fn pages_join_to_the_whole_listing() {
    let mut catalog = Catalog::default();
    for name in ["b2", "a1", "b1", "c", "b3", "b"] {
        created_log(&mut catalog, name);
    }
    let names = |prefix: &str, after: &str, limit| {
        let (page, more) = catalog.page(prefix, after, limit);
        (page.into_iter().map(|entry| entry.name.clone()).collect::<Vec<_>>(), more)
    };
    assert_eq!(names("b", "", 2), (vec!["b".into(), "b1".into()], true));
    assert_eq!(names("b", "b1", 2), (vec!["b2".into(), "b3".into()], false));
    assert_eq!(names("b", "a", 1), (vec!["b".into()], true), "`after` before the prefix");
    assert_eq!(names("b", "c", 9), (vec![], false));
    assert_eq!(names("", "", 100).0.len(), 6);
}

/// A random command over a few names and ids. Most such commands are valid.
#[derive(Debug, Clone)]
struct AnyCommand(Command);

impl Arbitrary for AnyCommand {
    fn arbitrary(g: &mut Gen) -> Self {
        let id = LogId::new(u64::from(u8::arbitrary(g) % 12));
        let config = LogConfig {
            partitions: u32::from(u8::arbitrary(g) % 5),
            durability: *g.choose(&Durability::ALL).unwrap(),
            ttl_ms: u64::arbitrary(g) % 1000,
            storage: *g.choose(&[LogStorage::Durable, LogStorage::Memory]).unwrap(),
            key_index: bool::arbitrary(g),
            segment_age_ms: u64::arbitrary(g) % 2000,
            retention: Retention {
                age_ms: u64::arbitrary(g) % 1000,
                local_bytes: u64::arbitrary(g) % 2,
                ..Retention::default()
            },
            compaction: Compaction { is_on: bool::arbitrary(g), ..Compaction::default() },
            is_tiered: bool::arbitrary(g),
            integrity: *g.choose(&Integrity::ALL).unwrap(),
            ..LogConfig::default()
        };
        let name = *g.choose(&["a", "b", "c", "d", ".bad"]).unwrap();
        Self(match u8::arbitrary(g) % 5 {
            0 | 1 => Command::Create {
                name: name.into(),
                config,
                created: Timestamp::new(i64::arbitrary(g)),
            },
            2 => Command::Alter { id, config },
            3 => Command::AddPartitions { id, partitions: config.partitions },
            _ => Command::Delete { id },
        })
    }
}

#[test]
fn replicas_fed_with_stored_commands_agree_with_a_model() {
    fn property(commands: Vec<AnyCommand>) -> bool {
        let (mut here, mut there) = (Catalog::default(), Catalog::default());
        let mut model: BTreeMap<String, (LogId, LogConfig)> = BTreeMap::new();
        let mut ids = std::collections::BTreeSet::new();
        for AnyCommand(command) in commands {
            let stored = decode(&encode(&command).unwrap()).unwrap();
            assert_eq!(stored, command);
            let expected = here.check(&command);
            let applied = here.apply(&command);
            assert_eq!(applied.as_ref().err(), expected.as_ref().err(), "check foretells apply");
            assert_eq!(applied, there.apply(&stored));
            match applied {
                Ok(Applied::Created(entry)) => {
                    assert!(ids.insert(entry.id), "id {} was allocated twice", entry.id);
                    let before = model.insert(entry.name, (entry.id, entry.config));
                    assert!(before.is_none());
                }
                Ok(Applied::Altered(entry) | Applied::Extended(entry)) => {
                    let known = model.get_mut(&entry.name).unwrap();
                    assert_eq!(known.0, entry.id);
                    known.1 = entry.config;
                }
                Ok(Applied::Deleted(entry)) => assert!(model.remove(&entry.name).is_some()),
                Ok(Applied::Account) | Err(_) => {}
            }
        }
        let sum: u64 = model.values().map(|(_, config)| u64::from(config.partitions)).sum();
        let same = here
            .page("", "", 1000)
            .0
            .into_iter()
            .map(|entry| (entry.name.clone(), (entry.id, entry.config)))
            .eq(model);
        same && here == there && here.partitions() == sum
    }
    QuickCheck::new()
        .rng(Gen::from_size_and_seed(100, 1))
        .tests(500)
        .quickcheck(property as fn(Vec<AnyCommand>) -> bool);
}

#[test]
fn rubbish_is_never_a_command_and_never_a_panic() {
    fn property(mut bytes: Vec<u8>, flip: usize, AnyCommand(command): AnyCommand) -> bool {
        let of_rubbish = decode(&bytes).is_err();
        bytes.insert(0, 1);
        let behind_version = decode(&bytes).is_err() || bytes.len() > 8;
        // A flipped bit may decode to another command or to an error, but must not cause a panic.
        let mut mutated = encode(&command).unwrap();
        let at = flip % mutated.len();
        mutated[at] ^= 1 << (flip % 8);
        decode(&mutated).ok();
        decode(&mutated[..at]).ok();
        let has_version = bytes.get(1).is_some_and(|version| (1..5).contains(version));
        (of_rubbish || has_version) && behind_version
    }
    QuickCheck::new()
        .rng(Gen::from_size_and_seed(100, 1))
        .tests(3000)
        .quickcheck(property as fn(Vec<u8>, usize, AnyCommand) -> bool);
}

#[test]
fn commands_of_another_version_say_so() {
    let error = decode(&[99, 0, 0]).unwrap_err().to_string();
    assert!(error.contains("version 99"), "{error}");
    assert!(matches!(decode(&[]), Err(MalformedCommand::UnknownVersion { found: None })));
}

fn golden_commands() -> [Command; 5] {
    let (evict, database) = (pyralog_wire::message::Eviction::Lfu, Some(7));
    let space = SpaceConfig { memory_bytes: 1 << 30, evict, ttl_ms: 1000, database };
    [
        create("access-log"),
        Command::Alter { id: LogId::new(3), config: LogConfig::memory() },
        Command::Delete { id: LogId::new(0x0102) },
        create("sessions").of_space(Some(space)),
        Command::AlterSpace(LogId::new(3), space),
    ]
}

/// The golden bytes are changed only by hand, together with a new version, because old catalogs must stay readable.
#[test]
fn stored_commands_keep_their_bytes() {
    let hex = |command: &Command| {
        use std::fmt::Write as _;
        encode(command).unwrap().iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    };
    let golden = include_str!("golden.txt").lines().collect::<Vec<_>>();
    let found = golden_commands().iter().map(hex).collect::<Vec<_>>();
    assert_eq!(found, golden);
    // These commands need a newer version, so that an earlier release refuses to start instead of skipping them.
    let internal = create(pyralog_wire::name::POSITIONS_LOG);
    let growth = [Command::AddPartitions { id: LogId::new(3), partitions: 8 }, internal];
    let golden = include_str!("golden-4.txt").lines().collect::<Vec<_>>();
    let found = growth.iter().map(hex).collect::<Vec<_>>();
    assert_eq!(found, golden);
    assert_eq!(encode(&create("_schemas")).unwrap()[0], 5);
}

#[test]
fn commands_of_earlier_versions_are_still_read() {
    let bytes = |line: &str| -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
        (0..line.len()).step_by(2).map(byte).collect()
    };
    for stored in [include_str!("golden-1.txt"), include_str!("golden-2.txt")] {
        let found: Vec<Command> =
            stored.lines().map(|line| decode(&bytes(line)).unwrap()).collect();
        assert_eq!(found, golden_commands()[..3]);
    }
}
