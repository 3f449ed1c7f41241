//! Seeded runs: a phase with faulty members, crashes and a bad network, and then a phase in which only the faulty members remain.

use std::ops::Range;
use std::time::Duration;

use pyralog_network_ledger_protocol::{Action, Motion};

use crate::faults::{Fault, Weather};
use crate::network::{Network, Violation, profile};

const RULE: &str = r#"(defn accept? [record] (not= (:value record) "bad"))"#;

/// The periods of the first phase. Each has its own weather.
const PERIODS: u32 = 8;

/// The virtual seconds in which the honest members must complete their work after the network has recovered.
const RECOVERY_SECONDS_MAX: u32 = 120;

/// Counts what the runs have exercised.
#[derive(Debug, Default, PartialEq)]
struct Coverage {
    blocks: usize,
    blocks_after_round_0: usize,
    crashes: u64,
    slashed: usize,
    admitted: usize,
}

#[test]
fn one_faulty_member_of_four_breaks_neither_safety_nor_liveness() {
    check(4, 1, seeds(0..100));
}

#[test]
fn two_faulty_members_of_seven_break_neither_safety_nor_liveness() {
    check(7, 2, seeds(0..40));
}

#[test]
fn two_faulty_members_of_four_can_fork_the_ledger() {
    let mut network = Network::new(0, &[1; 4], None);
    // Each honest member sees its own copies of the two faulty members.
    for identity in [2, 3] {
        network.nodes[usize::from(identity)].contacts = 0b1101;
        network.add(identity).contacts = 0b1110;
    }
    network.nodes[2..].iter_mut().for_each(|it| it.fault = Some(Fault::Twin));
    network.weather.side = 0b00_1101;
    (0..2).for_each(|node| network.submit(node, format!("from {node}")));
    network.advance(Duration::from_secs(30));
    assert_eq!(network.violation, Some(Violation::Fork(1)));
}

#[test]
fn a_crash_causes_a_double_vote_only_if_the_journal_is_lost() {
    let double_votes = |loses_journals| {
        let runs = (0..20).map(|seed| {
            let mut network = Network::new(seed, &[1; 4], None);
            network.weather =
                Weather { crash_rate: 0.4, loss_rate: 0.1, loses_journals, ..Weather::default() };
            for step in 0..8 {
                network.submit(step % 4, format!("record {step}"));
                network.advance(Duration::from_secs(2));
            }
            assert!(network.crashes > 0);
            network.violation
        });
        runs.flatten().collect::<Vec<_>>()
    };
    assert_eq!(double_votes(false), []);
    assert!(double_votes(true).iter().any(|it| matches!(it, Violation::DoubleVote(_))));
}

#[test]
fn a_seed_determines_its_run() {
    let last_block = || {
        let network = run(4, 1, 3, &mut Coverage::default());
        (network.now, network.nodes.iter().map(|it| it.journal.clone()).collect::<Vec<_>>())
    };
    assert_eq!(last_block(), last_block());
}

fn seeds(fixed: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("PYRALOG_LEDGER_SEEDS") else { return fixed };
    let (first, end) = text.split_once("..").expect("PYRALOG_LEDGER_SEEDS has the form FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

fn check(members: u8, faulty: u8, seeds: Range<u64>) {
    let mut coverage = Coverage::default();
    for seed in seeds.clone() {
        let run = std::panic::AssertUnwindSafe(|| run(members, faulty, seed, &mut coverage));
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed} has failed");
    }
    println!("{faulty} of {members}, seeds {seeds:?}: {coverage:?}");
    let Coverage { blocks_after_round_0, crashes, slashed, admitted, .. } = coverage;
    let is_covered = blocks_after_round_0 > 0 && crashes > 0 && slashed > 0 && admitted > 0;
    assert!(is_covered || seeds.count() < 40, "the seeds exercise too little");
}

fn run(members: u8, faulty: u8, seed: u64, coverage: &mut Coverage) -> Network {
    let (mut network, has_candidate) = setup(members, faulty, seed);
    let honest: Vec<_> =
        (0..network.nodes.len()).filter(|it| network.nodes[*it].fault.is_none()).collect();
    for period in 0..PERIODS {
        network.weather = Weather::random(&mut network.rng);
        for node in 0..network.nodes.len() {
            match network.rng.u8(..10) {
                0 => network.submit(node, "bad"),
                1..4 => network.submit(node, format!("record {period} of node {node}")),
                _ => {}
            }
            if has_candidate && period == 2 && node < usize::from(members) {
                network.act(node, &Action::Vote(Motion::Member(profile(members), 5)));
            }
        }
        let time = Duration::from_millis(network.rng.u64(..3000));
        network.advance(time);
    }
    network.weather = Weather::default();
    for &node in &honest {
        network.submit(node, format!("last of node {node}"));
    }
    let is_live = (0..RECOVERY_SECONDS_MAX).any(|_| {
        network.run(1);
        honest.iter().all(|it| has_all_records(&network, *it, &honest))
    });
    assert!(is_live, "the ledger lacks records, or has wrong ones");
    let slashed = network.events(honest[0], "slashed", "member");
    let is_slashed =
        |it: &usize| slashed.contains(&profile(network.nodes[*it].identity).name.into());
    assert!(!honest.iter().any(is_slashed), "an honest member was slashed");
    let commits = &network.nodes[honest[0]].commits;
    coverage.blocks += commits.len();
    coverage.blocks_after_round_0 +=
        commits.iter().filter(|it| it.certified.quorum.round > 0).count();
    coverage.crashes += network.crashes;
    coverage.slashed += slashed.len();
    coverage.admitted += usize::from(has_candidate);
    network
}

/// Creates members whose faulty part has less than a third of the stake, and sometimes a candidate for admission.
fn setup(members: u8, faulty: u8, seed: u64) -> (Network, bool) {
    let mut rng = fastrand::Rng::with_seed(!seed);
    let mut identities: Vec<_> = (0..members).collect();
    rng.shuffle(&mut identities);
    let faulty = &identities[..usize::from(faulty)];
    let (extra_max, has_candidate) = (rng.choice([0, 0, 10]).unwrap(), rng.u8(..4) == 0);
    let stake = |it| 10 + if faulty.contains(&it) { 0 } else { rng.u64(..=extra_max) };
    let stakes: Vec<_> = (0..members).map(stake).chain(has_candidate.then_some(0)).collect();
    let mut network = Network::new(seed, &stakes, Some(RULE));
    let audience = rng.u32(..);
    for &identity in faulty {
        let fault = if rng.u8(..3) == 0 { Fault::Twin } else { rng.choice(Fault::ALL).unwrap() };
        let node = &mut network.nodes[usize::from(identity)];
        node.fault = Some(fault);
        if fault == Fault::Twin {
            node.contacts = audience;
            let twin = network.add(identity);
            (twin.fault, twin.contacts) = (Some(fault), !audience | rng.u32(..) & rng.u32(..));
        }
    }
    (network, has_candidate)
}

/// Returns whether the ledger of `node` has the valid records of every honest member, exactly once and in order.
fn has_all_records(network: &Network, node: usize, honest: &[usize]) -> bool {
    let ledger = network.ledger(node);
    assert!(ledger.iter().all(|it| ![&b"bad"[..], b"forged"].contains(&it.1)), "{ledger:?}");
    honest.iter().map(|it| &network.nodes[*it]).all(|author| {
        let name = profile(author.identity).name;
        let submitted = author.logs[0].iter().filter_map(|it| it.value.as_deref());
        ledger
            .iter()
            .filter(|it| it.0 == name)
            .map(|it| it.1)
            .eq(submitted.filter(|it| *it != b"bad"))
    })
}
