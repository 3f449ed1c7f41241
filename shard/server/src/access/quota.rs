//! Quotas: measures each user's usage of the node, and throttles users who exceed their limits.
//!
//! Each rate is tracked as a *paid-until* time: every byte or request moves that time forward by its cost at the
//! allowed rate. While the paid-until time is more than [`QUOTA_BURST`] in the future, the server does not read from
//! the user's connections. If that time is far in the future, the user's requests are rejected with a retry delay.
//! Other users are not affected.
//!
//! Every core has a meter for each user with a quota, and reports the measured usage to the other cores once a second.
//! A limit therefore applies to the whole node, with a delay of one second, and checking a request needs no message
//! between cores.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{Append, AppendFenced, AppendIf, AppendInTransaction, Quota};
use pyralog_wire::name::{is_internal, user_of};
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Request};

use super::Principal;
use crate::catalog::Accounts;
use crate::catalog::stripes::owner_of;
use crate::limits::{QUOTA_BURST, QUOTA_WAIT};
use crate::metrics::Counter;
use crate::shard::message::Message;
use crate::shard::{CoreContext, Shard};

/// A core's usage meters, by user.
#[derive(Debug, Default)]
pub(crate) struct Meters(RefCell<BTreeMap<String, Rc<Meter>>>);

/// The quota and the usage of one user.
#[derive(Debug, Default)]
pub(super) struct Meter {
    quota: Cell<Quota>,
    /// The user's paid-until times (see the module documentation): first for the byte rate, then for the request rate.
    paid_until: Cell<[Monotonic; 2]>,
    /// The usage on this core. It includes only the bytes and requests that were not yet reported to the other cores.
    local: Cell<Usage>,
    /// The last usage that each other core reported.
    others: RefCell<BTreeMap<usize, Usage>>,
}

/// The usage of one user on one core.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    bytes: u64,
    requests: u64,
    connections: u64,
    stored_bytes: u64,
}

/// The rate limits that apply to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    /// Only the request rate.
    Request,
    /// Both the request rate limit and the byte rate limit apply.
    Records,
}

/// A guard that counts one connection against the quota until it is dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit(Rc<Meter>);

impl Meters {
    /// Returns the quota meter of the user that an account belongs to, if that user has a quota.
    pub(super) fn of(&self, accounts: &Accounts, account: &str) -> Option<Rc<Meter>> {
        let user = accounts.get(user_of(account)).filter(|it| it.quota != Quota::default())?;
        let meter = Rc::clone(self.0.borrow_mut().entry(user.name.clone()).or_default());
        if meter.quota.replace(user.quota) != user.quota {
            meter.paid_until.take();
        }
        Some(meter)
    }

    /// Applies the usage report of another core.
    pub(crate) fn apply_usage_report(&self, core: usize, used: Vec<(String, Usage)>) {
        for (user, usage) in used {
            if let Some(meter) = self.0.borrow().get(&user) {
                meter.pay(usage.bytes, usage.requests);
                meter.others.borrow_mut().insert(core, usage);
            }
        }
    }
}

impl Meter {
    /// Admits a request with a payload of `bytes`. Waits first if the user is slightly over the rate limit.
    pub(super) async fn admit(
        &self,
        core: &CoreContext,
        visitor: &Principal,
        request: &Request,
        bytes: usize,
    ) -> Result<(), ErrorReply> {
        if let Request::Append(Append { log, .. })
        | Request::AppendIf(AppendIf { log, .. })
        | Request::AppendFenced(AppendFenced { log, .. })
        | Request::AppendInTransaction(AppendInTransaction { log, .. }) = request
        {
            let (most, stored) = (self.quota.get().stored_bytes, self.sum(|it| it.stored_bytes));
            let counts = || core.catalog.borrow().get(*log).is_none_or(|it| !is_internal(&it.name));
            if most > 0 && stored >= most && counts() {
                let text = format!(
                    "the logs that the user may write to hold {stored} bytes, and the storage \
                     quota is {most}: truncate them, or have an admin run `pyralog user limit`"
                );
                return Err(ErrorReply::new(ErrorCode::OverQuota, text));
            }
        }
        if visitor.is_paced.get() {
            self.charge(bytes as u64, 0);
            return Ok(());
        }
        let deadline = time::now() + QUOTA_WAIT;
        while let Some(debt) = self.debt(Cost::Records) {
            core.metrics.add(Counter::QuotaWaits, 1);
            if time::now() >= deadline {
                let ms = u64::try_from(debt.as_millis()).unwrap_or(u64::MAX).max(1);
                let text = format!(
                    "the user has exceeded the rate limit of its quota: try again in {ms} ms"
                );
                let busy = ErrorReply::new(ErrorCode::Busy, text);
                return Err(busy.with_detail(ErrorDetail::RetryAfter { ms }));
            }
            time::sleep_until(deadline.min(time::now() + debt)).await;
        }
        self.charge(bytes as u64, 1);
        Ok(())
    }

    /// Charges usage on this core to the user.
    pub(super) fn charge(&self, bytes: u64, requests: u64) {
        self.pay(bytes, requests);
        self.local.update(|it| Usage {
            bytes: it.bytes + bytes,
            requests: it.requests + requests,
            ..it
        });
    }

    /// Counts a new connection, or rejects it if the user has reached the connection limit.
    pub(super) fn acquire_connection_permit(
        self: &Rc<Self>,
    ) -> Result<ConnectionPermit, ErrorReply> {
        let most = self.quota.get().connections;
        if most > 0 && self.sum(|it| it.connections) >= most {
            let text = format!(
                "the user has reached its quota of {most} connections: close some, or have an \
                 admin run `pyralog user limit`"
            );
            return Err(ErrorReply::new(ErrorCode::OverQuota, text));
        }
        self.local.update(|it| Usage { connections: it.connections + 1, ..it });
        Ok(ConnectionPermit(Rc::clone(self)))
    }

    fn pay(&self, bytes: u64, requests: u64) {
        let (quota, [for_bytes, for_requests]) = (self.quota.get(), self.paid_until.get());
        let later = |until: Monotonic, amount: u64, rate: u64| {
            let nanos = (u128::from(amount) * 1_000_000_000).checked_div(rate.into());
            let cost = Duration::from_nanos(u64::try_from(nanos.unwrap_or(0)).unwrap_or(u64::MAX));
            until.max(time::now()).after(cost)
        };
        self.paid_until.set([
            later(for_bytes, bytes, quota.bytes_per_second),
            later(for_requests, requests, quota.requests_per_second),
        ]);
    }

    /// Returns how long the user must wait, or `None` if the user is within the rate limits.
    fn debt(&self, cost: Cost) -> Option<Duration> {
        let [for_bytes, for_requests] = self.paid_until.get();
        let until = if cost == Cost::Records { for_bytes.max(for_requests) } else { for_requests };
        let debt = until.since(time::now()).checked_sub(QUOTA_BURST);
        debt.filter(|debt| !debt.is_zero())
    }

    fn sum(&self, of: fn(&Usage) -> u64) -> u64 {
        of(&self.local.get()) + self.others.borrow().values().map(of).sum::<u64>()
    }
}

impl ConnectionPermit {
    pub(super) fn is_at(&self, meter: &Rc<Meter>) -> bool {
        Rc::ptr_eq(&self.0, meter)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.local.update(|it| Usage { connections: it.connections - 1, ..it });
    }
}

/// Charges one request to the quota or, if the user is over the limit, returns how long the request must wait. Used by
/// protocols that translate one request into several `Service` calls. Once this function has been called for a
/// principal, the `Service` no longer throttles that principal.
pub(crate) fn throttle_request(shard: &Shard, visitor: &Principal, cost: Cost) -> Option<Duration> {
    visitor.is_paced.set(true);
    let standing = visitor.current_authorization(shard).ok()?;
    let meter = standing.meter.as_ref()?;
    let debt = meter.debt(cost);
    match debt {
        Some(_) => shard.core.metrics.add(Counter::QuotaWaits, 1),
        None => meter.charge(0, 1),
    }
    debt
}

/// Charges one Redis command to the quota. Returns `false`, without a charge, if the user is over a rate limit.
pub(crate) fn try_charge_command(shard: &Shard, visitor: &Principal) -> bool {
    !visitor.is_metered.get() || throttle_request(shard, visitor, Cost::Records).is_none()
}

/// Returns how long the user's next Redis command must wait, or `None` if the user is within the rate limits.
pub(crate) fn command_delay(shard: &Shard, visitor: &Principal) -> Option<Duration> {
    if !visitor.is_metered.get() {
        return None;
    }
    visitor.current_authorization(shard).ok()?.meter.as_ref()?.debt(Cost::Records)
}

/// Measures the bytes that each user stores on this core, and reports the usage to the other cores.
pub(super) fn tick(shard: &Shard) {
    let catalog = shard.core.catalog.borrow();
    let (accounts, meters) = (catalog.accounts(), &shard.access.meters);
    let is_limited = |name: &str| accounts.get(name).is_some_and(|it| it.quota != Quota::default());
    meters.0.borrow_mut().retain(|user, _| is_limited(user));
    let (mut used, mut sizes) = (Vec::new(), None);
    for user in accounts.after("").filter(|it| it.quota != Quota::default()) {
        let Some(meter) = meters.of(accounts, &user.name) else { continue };
        let mut usage = meter.local.get();
        if let Some((rights, _)) =
            accounts.rights(&user.name).filter(|_| user.quota.stored_bytes > 0)
        {
            let logs = sizes.get_or_insert_with(|| sizes_of_logs(shard)).iter();
            let own = logs.filter(|(log, _)| rights.allow(Permission::Write, Scope::Log, log));
            usage.stored_bytes = own.map(|(_, bytes)| bytes).sum();
        }
        meter.local.set(Usage { bytes: 0, requests: 0, ..usage });
        used.push((user.name.clone(), usage));
    }
    for to in (0..shard.core.shards).filter(|to| *to != shard.core.index && !used.is_empty()) {
        shard.core.lanes.post(to, Message::QuotaUsage(used.clone()));
    }
}

/// Returns the bytes that this core stores for each log, including those in the object store and in stripes.
fn sizes_of_logs(shard: &Shard) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    let catalog = shard.core.catalog.borrow();
    for owned in shard.partitions.all() {
        let log = catalog.get(owner_of(&catalog, owned.log()).unwrap_or(owned.log()));
        if let Some(log) = log.filter(|it| !is_internal(&it.name)) {
            let snapshot = owned.snapshot(shard.core.index);
            *sizes.entry(log.name.clone()).or_default() +=
                snapshot.bytes + snapshot.tier.remote_only_bytes;
        }
    }
    sizes
}
