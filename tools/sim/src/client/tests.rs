//! Tests the journal in simulations without faults.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{CatalogResponse, CounterResponse, History, Kind, Outcome};
use crate::run::run;
use crate::scenario::Scenario;

/// Returns a label for an event, if it reports a success.
fn name(kind: &Kind) -> Option<&'static str> {
    Some(match kind {
        Kind::AppendEnded { outcome: Outcome::Acked { .. }, .. } => "acknowledged",
        Kind::CatalogResponded { answer: CatalogResponse::Done { .. }, .. } => {
            "changed the catalog"
        }
        Kind::CatalogSeen { present, .. } if !present.is_empty() => "looked at the catalog",
        Kind::CheckpointSeen(_) => "saw a checkpoint",
        Kind::CounterResponded { answer: CounterResponse::Issued { .. }, .. } => "took numbers",
        Kind::CountersSeen { counters, .. } if !counters.is_empty() => "looked at counters",
        Kind::FinalRead(read) if !read.records.is_empty() => "read everything",
        Kind::IdsIssued(_) => "got ids",
        Kind::Keyed { .. } => "sent keys",
        Kind::MemoryObserved { .. } => "looked at memory",
        Kind::Proven(_) => "proved a record",
        Kind::Read(read) if !read.records.is_empty() && !read.ids.is_empty() => "read",
        Kind::ReadRefused(_) => "was refused a read",
        Kind::Truncated(_) => "truncated",
        Kind::Watermarks(_) => "saw watermarks",
        _ => return None,
    })
}

#[test]
fn everything_that_clients_do_is_in_the_journal() {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    for seed in 0..12 {
        let scenario = Scenario { faults: BTreeSet::new(), ..Scenario::draw(seed) };
        let outcome = run(&scenario, false);
        assert!(outcome.violations.is_empty(), "{scenario}: {:?}", outcome.violations);
        for event in outcome.histories.iter().flat_map(History::events) {
            // No message is lost, so every append that ends has a response.
            let lost = matches!(event.kind, Kind::AppendEnded { outcome: Outcome::Unknown, .. });
            assert!(!lost, "{scenario}: {event:?}");
            if let Some(name) = name(&event.kind) {
                *seen.entry(name).or_default() += 1;
            }
        }
    }
    assert_eq!(seen.len(), 15, "{seen:?}");
}
