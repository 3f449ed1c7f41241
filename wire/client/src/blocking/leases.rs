//! Leases for programs without an async runtime.

use std::sync::Arc;
use std::time::Duration;

use super::{BackgroundRuntime, Client, Producer};
use crate::{ClientError, Fence, LeaseConfig, LeaseInfo, ProducerConfig};

types! {
    #[must_use = "dropping the lease releases it"]
    Lease;
}

waits! { Client(&self) {
    list_leases(prefix: &str) -> Vec<LeaseInfo>;
    break_lease(fence: &Fence) -> bool;
    fenced_producer(log: &str, config: ProducerConfig, fence: &Fence) -> Producer as Producer;
} }

waits! { Lease(self) {
    release() -> ();
} }

tells! { Lease(&self) {
    fence() -> &Fence;
    remaining() -> Duration;
    is_held() -> bool;
    renewal_error() -> Option<ClientError>;
} }

impl Client {
    /// See [`crate::Client::acquire_lease`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn acquire_lease(
        &self,
        name: &str,
        config: LeaseConfig,
    ) -> Result<Option<Lease>, ClientError> {
        self.acquire_lease_until(name, config, std::future::pending())
    }

    /// See [`crate::Client::acquire_lease_until`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn acquire_lease_until(
        &self,
        name: &str,
        config: LeaseConfig,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Lease>, ClientError> {
        let lease = self.engine.wait(self.inner.acquire_lease_until(name, config, cancel))?;
        Ok(lease.map(|inner| Lease { inner, engine: Arc::clone(&self.engine) }))
    }
}
