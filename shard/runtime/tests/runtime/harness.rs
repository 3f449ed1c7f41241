//! Helpers that start a few unpinned cores for a test and join them.

use pyralog_runtime::{Core, JoinError, MachineConfig, start};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Returns a configuration for `shards` cores.
pub(crate) fn config(shards: usize) -> MachineConfig {
    MachineConfig {
        shards,
        buffer_bytes: 4 << 20,
        name: "test".to_owned(),
        seed: Some(7),
        ..MachineConfig::default()
    }
}

/// Runs `main` on one core and propagates its panic.
pub(crate) fn run<M, F>(main: M)
where
    M: Fn(Core) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    run_on(1, main);
}

/// Runs `main` on `shards` cores and propagates a panic.
pub(crate) fn run_on<M, F>(shards: usize, main: M)
where
    M: Fn(Core) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    if let Err(error) = outcome(shards, main) {
        panic!("{error}");
    }
}

/// Runs `main` on `shards` cores and returns the result of joining them.
pub(crate) fn outcome<M, F>(shards: usize, main: M) -> Result<(), JoinError>
where
    M: Fn(Core) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    start(&config(shards), main).unwrap().join()
}

/// A counter that threads can share.
#[derive(Clone, Default)]
pub(crate) struct Count(Arc<AtomicUsize>);

impl Count {
    pub(crate) fn add(&self, n: usize) -> usize {
        self.0.fetch_add(n, Ordering::SeqCst) + n
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

/// A guard that increments a counter when it is dropped.
pub(crate) struct CountsDrop(pub(crate) Count);

impl Drop for CountsDrop {
    fn drop(&mut self) {
        self.0.add(1);
    }
}
