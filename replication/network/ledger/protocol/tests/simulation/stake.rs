//! Directed tests of stake: weights, votes, unbonding, checkpoints and evidence.

use std::time::Duration;

use pyralog_formats::ids::{Epoch, LogId, PartitionId, Timestamp};
use pyralog_formats::merkle::{self, ConsistencyProof, Frontier, Node};
use pyralog_formats::proof::{Checkpoint, Equivocation, SignedCheckpoint};
use pyralog_network_ledger_protocol::{
    Action, Bundle, DoubleVote, Hash, Lane, Message, Motion, Profile, SignedStatement, Signer,
    Statement, Step,
};

use crate::network::{Network, UNBONDING, profile, secret};

#[test]
fn a_quorum_counts_stake_and_not_members() {
    for (absent, records) in [(&[1, 2][..], 1), (&[0], 0)] {
        let mut network = Network::new(0, &[50, 10, 10, 10], None);
        network.run(1);
        for node in absent {
            network.nodes[*node].member = None;
        }
        network.submit(3, "record");
        network.run(30);
        assert_eq!(network.state(3).records, records, "without {absent:?}");
    }
}

#[test]
fn a_motion_needs_more_than_two_thirds_and_a_vote_can_be_withdrawn() {
    let mut network = Network::new(0, &[2, 2, 1, 1], None);
    let rule = Motion::Rule(Some("(defn accept? [record] false)".to_owned()));
    vote(&mut network, &[0, 1], &rule);
    vote(&mut network, &[1], &Motion::Rule(None));
    vote(&mut network, &[2, 3], &rule);
    network.submit(0, "before");
    network.run(1);
    vote(&mut network, &[1], &rule);
    network.submit(0, "after");
    network.run(1);
    assert_eq!(network.ledger(3), [("m0", &b"before"[..])]);
    assert_eq!(network.events(3, "rejected", "reason"), ["rule_refused"]);
    assert!(network.state(3).members.iter().all(|it| it.votes.is_empty()));
}

#[test]
fn a_removed_member_reads_no_further_and_resumes_its_outbox_when_it_returns() {
    let mut network = Network::new(0, &[1; 4], None);
    network.submit(3, "first");
    network.run(1);
    network.nodes[3].member = None;
    vote(&mut network, &[0, 1, 2], &Motion::Member(profile(3), 0));
    network.submit(0, "private");
    network.submit(3, "second");
    network.start(3, Duration::from_secs(2));
    network.run(10);
    assert_eq!(network.state(3).named("m3").unwrap().stake, 0);
    assert_eq!(network.ledger(3), [("m3", &b"first"[..])]);
    vote(&mut network, &[0, 1, 2], &Motion::Member(profile(3), 1));
    assert_eq!(network.ledger(3), [("m3", &b"first"[..]), ("m0", b"private"), ("m3", b"second")]);
}

#[test]
fn evidence_removes_unbonding_stake_only_until_the_period_ends() {
    for (wait, slashed) in [(UNBONDING.as_secs() - 20, vec![7]), (UNBONDING.as_secs() + 5, vec![])]
    {
        let mut network = Network::new(0, &[10, 10, 10, 7], None);
        vote(&mut network, &[0, 1, 2], &Motion::Member(profile(3), 0));
        network.run(wait);
        accuse(&mut network, prevote(3, None), prevote(3, Some(Hash([1; 32]))));
        assert_eq!(network.events(1, "slashed", "stake"), slashed);
        assert_eq!(network.events(1, "unbonded", "stake").len(), 1 - slashed.len());
    }
}

#[test]
fn a_clock_that_jumps_does_not_shorten_the_unbonding_period() {
    let mut network = Network::new(0, &[10; 4], None);
    vote(&mut network, &[0, 1, 2], &Motion::Member(profile(3), 4));
    network.nodes[3].skew = 1000 * UNBONDING;
    network.run(UNBONDING.as_secs() - 20);
    assert_eq!(network.state(0).named("m3").unwrap().unbonding.as_ref().unwrap().stake, 6);
    network.run(25);
    assert_eq!(network.events(0, "unbonded", "stake"), [6]);
}

#[test]
fn a_double_vote_removes_the_stake_for_good() {
    let mut network = Network::new(0, &[10; 4], None);
    for block in [None, Some(Hash([1; 32]))] {
        network.inject(3, 0, &Message::Vote(signed_in(&network, prevote(3, block))));
    }
    network.run(5);
    assert_eq!(network.events(2, "slashed", "member"), ["m3"]);
    vote(&mut network, &[0, 1, 2], &Motion::Member(profile(3), 10));
    assert_eq!(network.state(2).stake_of(|_| true), 30);
}

#[test]
fn false_evidence_removes_no_stake() {
    let mut network = Network::new(0, &[10; 4], None);
    let (first, second) = (prevote(3, None), prevote(3, Some(Hash([1; 32]))));
    for statement in [
        first.statement,
        Statement { round: 1, ..second.statement },
        Statement { height: 2, ..second.statement },
        Statement { step: Step::Precommit, ..second.statement },
        Statement { member: profile(2).key, ..second.statement },
    ] {
        accuse(&mut network, first, SignedStatement { statement, ..second });
    }
    // These signatures are for another ledger.
    offer(&mut network, first, second);
    let first = signed_in(&network, first);
    offer(&mut network, first, second);
    offer(&mut network, second, first);
    assert_eq!((network.state(1).height, network.state(1).stake_of(|_| true)), (9, 40));
}

#[test]
fn invalid_actions_are_ignored_with_a_reason() {
    let mut network = Network::new(0, &[1; 4], None);
    network.append(0, Lane::Actions, b"junk".to_vec());
    for (profile, stake) in [
        (Profile { name: "m1".to_owned(), ..profile(4) }, 1),
        (Profile { name: "m4".to_owned(), ..profile(1) }, 1),
        (Profile { name: "a b".to_owned(), ..profile(4) }, 1),
        (Profile { address: "no port".to_owned(), ..profile(4) }, 1),
        (profile(4), u64::MAX),
    ] {
        network.act(0, &Action::Vote(Motion::Member(profile, stake)));
    }
    network.act(0, &Action::Fork(b"junk".to_vec()));
    network.run(2);
    assert_eq!(network.events(1, "ignored", "offset"), [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(network.state(1).events, 7);
}

#[test]
fn only_a_fork_of_a_published_log_removes_stake() {
    let mut network = Network::new(0, &[10; 4], None);
    let fork = Equivocation::pair(checkpoint(&[1, 2]), checkpoint(&[1, 3])).encode();
    let publish = |leaves: &[u8], proof: &[u8]| Action::Checkpoint {
        log: "orders".to_owned(),
        checkpoint: Box::new(checkpoint(leaves).encode()),
        proof: ConsistencyProof { nodes: proof.iter().copied().map(leaf).collect() }.encode(),
    };
    let steps = [
        (0, Action::Fork(fork.clone())),
        (3, publish(&[1], &[])),
        (3, publish(&[9, 2], &[2])),
        (3, publish(&[1, 2], &[2])),
        (0, Action::Fork(Equivocation::pair(checkpoint(&[1]), checkpoint(&[1, 2])).encode())),
    ];
    for (node, action) in steps {
        network.act(node, &action);
        network.run(1);
    }
    assert_eq!(network.events(1, "checkpoint", "end_offset"), [1, 2]);
    assert_eq!(network.events(1, "ignored", "member"), ["m0", "m3", "m0"]);
    for index in 0..fork.len() {
        let mut mutated = fork.clone();
        mutated[index] ^= 1 << (index % 8);
        assert!(network.state(1).check_fork(&mutated).is_err(), "byte {index}");
    }
    network.act(0, &Action::Fork(fork));
    network.run(1);
    assert_eq!(network.events(1, "slashed", "member"), ["m3"]);
}

fn vote(network: &mut Network, voters: &[usize], motion: &Motion) {
    for voter in voters {
        network.act(*voter, &Action::Vote(motion.clone()));
    }
    network.run(10);
}

/// Returns a prevote of round 0 at height 1, signed for another ledger.
fn prevote(identity: u8, block: Option<Hash>) -> SignedStatement {
    let (member, step) = (profile(identity).key, Step::Prevote);
    let statement = Statement { member, height: 1, round: 0, step, block, valid_round: None };
    Signer::new(secret(identity), Hash([0; 32])).sign(statement)
}

fn signed_in(network: &Network, signed: SignedStatement) -> SignedStatement {
    let identity = (0..4).find(|it| profile(*it).key == signed.statement.member).unwrap();
    Signer::new(secret(identity), network.genesis.id).sign(signed.statement)
}

/// Signs both statements for this ledger, and offers them as evidence.
fn accuse(network: &mut Network, first: SignedStatement, second: SignedStatement) {
    offer(network, signed_in(network, first), signed_in(network, second));
}

/// Sends a bundle of member 0 with this evidence to all members.
fn offer(network: &mut Network, first: SignedStatement, second: SignedStatement) {
    network.run(1);
    let (member, evidence) = (profile(0).key, vec![DoubleVote(first, second)]);
    let after = network.state(0).member(member).unwrap().included_at;
    let bundle = Bundle { member, after, time_ms: 0, sections: Default::default(), evidence };
    let message = Message::Bundle(bundle.sign(&Signer::new(secret(0), network.genesis.id)).into());
    (0..4).for_each(|node| network.inject(0, node, &message));
    network.run(1);
}

fn leaf(byte: u8) -> Node {
    merkle::leaf(merkle::Hash::from_hex(&format!("{byte:064}")).unwrap(), 1)
}

/// Returns a checkpoint of a log with one record in each batch.
fn checkpoint(leaves: &[u8]) -> SignedCheckpoint {
    let mut frontier = Frontier::new();
    for byte in leaves {
        frontier.append(leaf(*byte), &mut Vec::new());
    }
    let checkpoint = Checkpoint {
        cluster: 1,
        log: LogId::new(1),
        partition: PartitionId::ZERO,
        epoch: Epoch::new(1),
        tree_size: frontier.size(),
        end_offset: frontier.records().into(),
        root: *frontier.root().node.encode().first_chunk().unwrap(),
        time: Timestamp::new(1),
        previous: [0; 32],
    };
    checkpoint.sign(&secret(99))
}
