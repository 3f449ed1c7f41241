//! Directed tests of the lease state machine, and a comparison with a model.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_formats::ids::Timestamp;
use pyralog_state::StateRecord;
use pyralog_wire::ErrorCode;
use pyralog_wire::limits::LIST_PAGE_LEASES_MAX;
use pyralog_wire::message::LeaseAction;

use super::{LeaseTime, Leases, StoredLeases};
use crate::limits::{LEASE_CLAIMS_MAX, LEASE_QUEUE_MAX};

const TTL_MS: u32 = 1000;
const LOST: Result<u64, ErrorCode> = Err(ErrorCode::LeaseLost);

/// A coordinator with its clocks and its log.
#[derive(Default)]
struct Fixture {
    leases: Leases,
    log: Vec<StateRecord>,
    now_ms: u64,
    wall_us: i64,
}

impl Fixture {
    fn now(&self) -> LeaseTime {
        let (monotonic, wall) = (Duration::from_millis(self.now_ms), Timestamp::new(self.wall_us));
        LeaseTime { monotonic, wall }
    }

    fn execute(&mut self, name: &str, action: LeaseAction) -> Result<u64, ErrorCode> {
        self.leases.execute(name, action, self.now()).map_err(|error| error.code().unwrap())
    }

    fn acquire(&mut self, name: &str, claim: u64) -> Result<u64, ErrorCode> {
        self.execute(name, acquire(claim, 1))
    }

    fn advance(&mut self, ms: u64) -> Option<Duration> {
        self.now_ms += ms;
        self.leases.expire(self.now())
    }

    /// Stores the changes, and replaces the state machine with one that is restored from the log.
    fn fail_over(&mut self) {
        self.log.extend(self.leases.take_changes().records);
        self.leases = restore(&self.log, self.now().monotonic);
    }
}

fn acquire(claim: u64, wait_ms: u32) -> LeaseAction {
    LeaseAction::Acquire { claim, ttl_ms: TTL_MS, wait_ms, owner: format!("o{claim}") }
}

/// Restores the leases from a fully compacted copy of the log.
fn restore(log: &[StateRecord], now: Duration) -> Leases {
    let newest: BTreeMap<_, _> = log.iter().map(|it| (&it.key, &it.value)).collect();
    let mut stored = StoredLeases::default();
    for (key, value) in newest {
        stored.apply(key, value.as_deref());
    }
    Leases::restore(stored, now)
}

#[test]
fn waiters_get_the_lease_in_order_with_increasing_fences() {
    let mut it = Fixture::default();
    assert_eq!([7, 9, 8, 7].map(|claim| it.acquire("a", claim)), [Ok(1), Ok(0), Ok(0), Ok(1)]);
    assert_eq!(it.execute("a", LeaseAction::Release { claim: 7 }), Ok(0));
    assert_eq!([8, 9].map(|claim| it.acquire("a", claim)), [Ok(0), Ok(2)]);
    assert_eq!([8, 9].map(|claim| it.leases.is_waiting("a", claim)), [true, false]);
    assert_eq!(it.execute("a", LeaseAction::Renew { claim: 8 }), LOST);
    assert_eq!([1, 2].map(|fence| it.execute("a", LeaseAction::Check { fence })), [LOST, Ok(2)]);
}

#[test]
fn a_request_that_does_not_wait_and_a_renewal_store_nothing() {
    let mut it = Fixture::default();
    assert_eq!(it.execute("a", acquire(1, 0)), Ok(1));
    it.leases.take_changes();
    assert_eq!(it.execute("a", acquire(2, 0)), Ok(0));
    assert_eq!(it.execute("a", LeaseAction::Release { claim: 2 }), Ok(0));
    assert_eq!(it.execute("a", LeaseAction::Renew { claim: 1 }), Ok(1));
    assert!(it.leases.take_changes().records.is_empty());
}

#[test]
fn a_claim_expires_one_ttl_after_its_last_request() {
    let mut it = Fixture::default();
    assert_eq!([1, 2, 3].map(|claim| it.acquire("a", claim)), [Ok(1), Ok(0), Ok(0)]);
    assert_eq!(it.advance(999), Some(Duration::from_secs(1)));
    assert_eq!(it.acquire("a", 3), Ok(0));
    assert_eq!(it.advance(1), Some(Duration::from_millis(1999)));
    assert_eq!(it.leases.fence_of("a", 3), Ok(2));
    let changes = it.leases.take_changes();
    assert_eq!((changes.names, changes.grants, changes.expirations), (vec!["a".into()], 2, 1));
}

#[test]
fn a_broken_lease_is_stale_at_once_and_stays_with_its_holder_for_the_ttl() {
    let mut it = Fixture::default();
    assert_eq!(it.acquire("a", 1), Ok(1));
    assert_eq!([2, 1].map(|fence| it.execute("a", LeaseAction::Break { fence })), [Ok(0), Ok(1)]);
    it.fail_over();
    it.advance(999);
    assert_eq!(it.execute("a", LeaseAction::Check { fence: 1 }), LOST);
    assert_eq!(it.execute("a", LeaseAction::Renew { claim: 1 }), LOST);
    assert_eq!([1, 2].map(|claim| it.acquire("a", claim)), [LOST, Ok(0)]);
    it.advance(1);
    assert_eq!(it.acquire("a", 2), Ok(2));
}

#[test]
fn fences_increase_after_a_clock_step_and_after_a_restore() {
    let mut it = Fixture { wall_us: 500, ..Fixture::default() };
    assert_eq!(it.acquire("a", 1), Ok(500));
    it.advance(1000);
    it.fail_over();
    let backup = it.log.clone();
    it.wall_us = -5;
    assert_eq!(it.acquire("a", 2), Ok(501));
    (it.leases, it.wall_us) = (restore(&backup, Duration::ZERO), 600);
    assert_eq!(it.acquire("a", 3), Ok(600));
}

#[test]
fn claims_are_limited_and_listings_have_pages() {
    let mut it = Fixture::default();
    for claim in 0..LEASE_QUEUE_MAX as u64 {
        it.acquire("a", claim).unwrap();
    }
    assert_eq!(it.acquire("a", u64::MAX), Err(ErrorCode::TooManyLeases));
    for number in LEASE_QUEUE_MAX..LEASE_CLAIMS_MAX {
        it.acquire(&format!("b{number:05}"), 1).unwrap();
    }
    it.fail_over();
    assert_eq!([it.acquire("c", 1), it.acquire("a", 1)], [Err(ErrorCode::TooManyLeases), Ok(0)]);
    let first = it.leases.page("b", "", it.now());
    assert_eq!((first.leases.len(), first.more), (LIST_PAGE_LEASES_MAX, true));
    let last = it.leases.page("b", "b09998", it.now());
    assert_eq!((&*last.leases[0].fence.lease, last.more), ("b09999", false));
    it.advance(1000);
    assert!(it.acquire("c", 1).is_ok());
}

/// These bytes are stored in data directories, and must never change.
#[test]
fn the_stored_format_is_stable() {
    let mut it = Fixture { wall_us: 0x1234, ..Fixture::default() };
    it.acquire("a", 9).unwrap();
    let hex = |bytes: &[u8]| format!("{bytes:02x?}").replace(['[', ',', ' ', ']'], "");
    let records = it.leases.take_changes().records;
    let found: Vec<_> =
        records.iter().map(|it| [hex(&it.key), hex(it.value.as_ref().unwrap())]).collect();
    let queue = concat!("0000000000001234", "0002", "0000000000000009", "000003e8", "036f390000");
    assert_eq!(found, [["0107", "0000000000001234"], ["010661", queue]]);
}

/// The expected state of one lease: its claims in order of arrival, each with the time of its last request.
#[derive(Default)]
struct Model {
    claims: Vec<(u64, u64)>,
    fence: u64,
    is_broken: bool,
}

impl Model {
    fn is_held_by(&self, claim: u64) -> bool {
        self.claims.first().is_some_and(|it| it.0 == claim)
    }

    fn execute(&mut self, action: &LeaseAction, now_ms: u64) {
        match *action {
            LeaseAction::Acquire { claim, .. } | LeaseAction::Renew { claim }
                if self.is_held_by(claim) =>
            {
                self.claims[0].1 = if self.is_broken { self.claims[0].1 } else { now_ms };
            }
            LeaseAction::Acquire { claim, wait_ms, .. } => {
                match self.claims.iter().position(|it| it.0 == claim) {
                    Some(index) => self.claims[index].1 = now_ms,
                    None if wait_ms == 0 && !self.claims.is_empty() => {}
                    None => self.claims.push((claim, now_ms)),
                }
            }
            LeaseAction::Release { claim } => self.claims.retain(|it| it.0 != claim),
            LeaseAction::Break { fence } => self.is_broken |= fence == self.fence,
            LeaseAction::Renew { .. } | LeaseAction::Check { .. } => {}
        }
    }
}

quickcheck::quickcheck! {
    fn leases_match_a_model_through_failovers_and_clock_steps(steps: Vec<(u8, u8, i8)>) -> bool {
        let (mut it, mut models) = (Fixture::default(), [Model::default(), Model::default()]);
        for (operation, argument, wall_us) in steps {
            let (index, claim) = (usize::from(argument % 2), u64::from(argument / 2 % 4));
            let holders = models.each_ref().map(|model| model.claims.first().map(|it| it.0));
            it.wall_us = wall_us.into();
            let action = match operation % 12 {
                0..4 => Some(acquire(claim, 1)),
                4 => Some(acquire(claim, 0)),
                5 => Some(LeaseAction::Renew { claim }),
                6 | 7 => Some(LeaseAction::Release { claim }),
                8 => Some(LeaseAction::Break { fence: models[index].fence + claim % 2 }),
                _ => None,
            };
            if let Some(action) = action {
                models[index].execute(&action, it.now_ms);
                it.execute(["a", "b"][index], action).ok(); // The state is compared below.
            } else if operation % 12 == 9 {
                it.fail_over();
                models.iter_mut().flat_map(|it| &mut it.claims).for_each(|claim| claim.1 = it.now_ms);
            } else {
                it.advance(u64::from(argument % 4) * 250);
                for model in &mut models {
                    model.claims.retain(|claim| it.now_ms < claim.1 + u64::from(TTL_MS));
                }
            }
            for ((name, model), holder) in ["a", "b"].into_iter().zip(&mut models).zip(holders) {
                let queue = it.leases.queues.get(name);
                let claims = queue.iter().flat_map(|it| &it.claims).map(|it| it.id);
                assert!(claims.eq(model.claims.iter().map(|it| it.0)), "the queue of {name}");
                let Some(queue) = queue else { continue };
                if holder != Some(queue.claims[0].id) {
                    assert!(queue.fence > model.fence, "{} follows {}", queue.fence, model.fence);
                    (model.fence, model.is_broken) = (queue.fence, false);
                }
                let expected = if model.is_broken { LOST } else { Ok(model.fence) };
                assert_eq!(it.execute(name, LeaseAction::Check { fence: model.fence }), expected);
            }
            assert_eq!(it.leases.claims, models.iter().map(|it| it.claims.len()).sum::<usize>());
        }
        true
    }
}
