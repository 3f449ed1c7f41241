//! Samples of the messages about leases.

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::Offset;
use pyralog_wire::message::*;
use pyralog_wire::{Request, Response};

use super::{LOG, PARTITION, TIME};

fn fence() -> Fence {
    Fence { lease: "nightly".to_owned(), number: 77 }
}

pub(super) fn requests() -> Vec<(&'static str, Request, u32)> {
    let ask = |action| AskLease { name: fence().lease, action }.into();
    let owner = "host:12".to_owned();
    let append = AppendFenced {
        fence: fence(),
        log: LOG,
        partition: PARTITION,
        durability: Some(Durability::Synced),
        waits_for_all: true,
    };
    vec![
        ("append-fenced", append.into(), 192),
        (
            "acquire-lease",
            ask(LeaseAction::Acquire { claim: 5, ttl_ms: 1000, wait_ms: 9, owner }),
            0,
        ),
        ("renew-lease", ask(LeaseAction::Renew { claim: 5 }), 0),
        ("release-lease", ask(LeaseAction::Release { claim: 5 }), 0),
        ("check-lease", ask(LeaseAction::Check { fence: 77 }), 0),
        ("break-lease", ask(LeaseAction::Break { fence: 77 }), 0),
        ("list-leases", ListLeases { prefix: "n".to_owned(), after: "na".to_owned() }.into(), 0),
    ]
}

pub(super) fn responses() -> Vec<(&'static str, Response, u32)> {
    let [base_offset, next_offset] = [9, 10].map(Offset::new);
    let appended = Appended { base_offset, next_offset, append_time: TIME, duplicate: false };
    let owner = "host:12".to_owned();
    let lease = LeaseInfo { fence: fence(), owner, expires_in_ms: 9, waiters: 2, is_broken: true };
    vec![
        ("appended-fenced", Response::AppendFenced(appended), 0),
        ("lease-answered", Response::AskLease(LeaseAnswered { fence: 77 }), 0),
        ("lease-page", Response::ListLeases(LeasePage { leases: vec![lease], more: true }), 0),
    ]
}
