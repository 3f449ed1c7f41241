//! Rate limiting for log messages about clients that send invalid requests. A message about a client is logged only
//! occasionally, however often the client retries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_runtime::time::Monotonic;

/// The maximum number of tracked clients. Further clients are not logged.
const CLIENTS_MAX: usize = 1000;

/// The minimum interval between two log messages about the same client.
const CLIENT_LOG_INTERVAL: Duration = Duration::from_hours(1);

/// The time at which this core last logged a message about each client, keyed by the client's IP address.
#[derive(Debug, Default)]
pub(crate) struct ClientErrorLogLimiter(RefCell<BTreeMap<String, Monotonic>>);

impl ClientErrorLogLimiter {
    /// Returns whether a message about a client should be logged now. `peer` is the client's address and port.
    pub(crate) fn is_due(&self, peer: &str, now: Monotonic) -> bool {
        let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
        let mut named = self.0.borrow_mut();
        let is_recent = |at: &Monotonic| now.since(*at) < CLIENT_LOG_INTERVAL;
        if named.get(host).is_some_and(is_recent) {
            return false;
        }
        if named.len() >= CLIENTS_MAX {
            named.retain(|_, at| is_recent(at));
        }
        if named.len() < CLIENTS_MAX {
            named.insert(host.to_owned(), now);
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_named_once_in_a_while() {
        let complaints = ClientErrorLogLimiter::default();
        let at = |hours| Monotonic::ZERO + Duration::from_hours(hours);
        assert!(complaints.is_due("10.0.0.7:1", at(0)));
        assert!(!complaints.is_due("10.0.0.7:2", at(0)), "another connection");
        assert!(complaints.is_due("10.0.0.8:1", at(0)));
        assert!(complaints.is_due("10.0.0.7:3", at(2)));
        let mut others = (0..2 * CLIENTS_MAX).map(|number| format!("[fe80::{number:x}]:1"));
        assert!(!others.all(|other| complaints.is_due(&other, at(2))), "memory has an end");
        assert!(complaints.is_due("10.0.0.9:1", at(4)));
    }
}
