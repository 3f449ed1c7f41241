//! Key-value spaces for programs without an async runtime.

use std::sync::Arc;
use std::time::Duration;

use super::{BackgroundRuntime, Client};
use crate::{
    ClientError, CreateSpace, KeyChange, KeyPage, Reply, SpaceConfig, SpaceInfo, SpaceStats,
    Versioned,
};

types! {
    #[derive(Clone)]
    Space;
    KeyWatcher;
}

waits! { Client(&self) {
    create_space(create: CreateSpace) -> SpaceInfo;
    create_replicated_space(space: CreateSpace, replicas: u32) -> SpaceInfo;
    alter_space(space: &str, config: SpaceConfig) -> ();
    list_spaces() -> Vec<SpaceInfo>;
    space(space: &str) -> Space as Space;
} }

waits! { Space(&self) {
    get(key: &[u8]) -> Option<Vec<u8>>;
    get_many(keys: &[&[u8]]) -> Vec<Option<Vec<u8>>>;
    get_versioned(key: &[u8]) -> Versioned;
    put(key: &[u8], value: &[u8], ttl: Option<Duration>) -> ();
    put_many(pairs: &[(&[u8], &[u8])], ttl: Option<Duration>) -> ();
    put_if(key: &[u8], version: u64, value: &[u8], ttl: Option<Duration>) -> Option<u64>;
    delete(key: &[u8]) -> bool;
    add(key: &[u8], by: i64) -> i64;
    expire(key: &[u8], ttl: Duration) -> bool;
    time_to_live(key: &[u8]) -> Option<Duration>;
    scan(prefix: &[u8], cursor: u64) -> KeyPage;
    stats() -> SpaceStats;
    run(commands: &[&[&[u8]]]) -> Vec<Reply>;
    read(commands: &[&[&[u8]]]) -> Vec<Reply>;
    watch() -> KeyWatcher as KeyWatcher;
    with_near_cache(bytes: usize, age_max: Duration) -> Space as Space;
} }

waits! { KeyWatcher(&mut self) {
    changes() -> Vec<KeyChange>;
} }
