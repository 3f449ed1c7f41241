//! Samples of the messages about key-value spaces.

use pyralog_formats::durability::Durability;
use pyralog_wire::message::*;
use pyralog_wire::{Request, Response};

use super::{LOG, PARTITION, description, orders};

const CONFIG: SpaceConfig =
    SpaceConfig { memory_bytes: 1 << 30, evict: Eviction::Lfu, ttl_ms: 1000, database: Some(7) };

pub(super) fn requests() -> Vec<(&'static str, Request, u32)> {
    let create = CreateSpace {
        partitions: 4,
        master: Some("main".to_owned()),
        ..CreateSpace::new("orders", CONFIG)
    };
    let ask =
        AskSpace { log: LOG, partition: PARTITION, client: 9, may_write: true, is_resp3: false };
    vec![
        ("create-space", create.clone().into(), 0),
        ("create-replicated-space", CreateReplicatedSpace { space: create, replicas: 3 }.into(), 0),
        ("alter-space", AlterSpace { name: orders(), config: CONFIG }.into(), 0),
        ("list-spaces", ListSpaces {}.into(), 0),
        ("ask-space", ask.into(), 64),
    ]
}

pub(super) fn responses() -> Vec<(&'static str, Response, u32)> {
    let space = SpaceInfo {
        name: orders(),
        log: LOG,
        partitions: 4,
        durability: Durability::Synced,
        config: CONFIG,
    };
    vec![
        ("space-created", Response::CreateSpace(description(Vec::new())), 0),
        ("replicated-space-created", Response::CreateReplicatedSpace(description(Vec::new())), 0),
        ("space-altered", Response::AlterSpace(description(Vec::new())), 0),
        ("spaces", Response::ListSpaces(SpaceList { spaces: vec![space] }), 0),
        ("space-answered", Response::AskSpace(SpaceAnswered { commands: 2, bytes: 64 }), 64),
    ]
}
