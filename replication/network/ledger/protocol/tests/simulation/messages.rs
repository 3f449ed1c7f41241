//! Sends mutated and invalid messages to one member. None of them may have an effect, while the original must have one.

use std::sync::Arc;
use std::time::Duration;

use pyralog_network_ledger_protocol::limits::RECORD_BYTES_MAX;
use pyralog_network_ledger_protocol::{
    Block, Bundle, CertifiedBlock, Hash, Member, Message, Output, Quorum, Recovery, Section,
    SignedBundle, SignedStatement, Signer, Statement, Step, Submission, Verdict, encode,
};

use crate::network::{START, genesis, profile, secret};

/// The member that proposes in round 0 at height 1.
const PROPOSER: u8 = 1;

struct Target {
    member: Member,
    now: Duration,
}

#[test]
fn mutated_consensus_messages_have_no_effect() {
    let block = block();
    let vote = |identity, step| Message::Vote(statement(identity, 0, step, &block));
    let skip = [2, 3].map(|it| statement(it, 5, Step::Prevote, &block)).to_vec();
    let cases = [
        (PROPOSER, vec![], Message::Bundle(bundle(|_| {}))),
        (0, vec![], proposal(&block)),
        (0, vec![proposal(&block), vote(1, Step::Prevote)], vote(2, Step::Prevote)),
        (
            0,
            vec![proposal(&block), vote(1, Step::Precommit), vote(3, Step::Precommit)],
            vote(2, Step::Precommit),
        ),
        (0, vec![proposal(&block)], Message::Polka(quorum(&[1, 2, 3], Step::Prevote, &block))),
        (0, vec![], Message::RoundChange { is_skip: true, votes: skip }),
    ];
    for (identity, prelude, message) in cases {
        let mut target = Target::new(identity);
        for message in &prelude {
            target.send(encode(message));
        }
        for frame in mutations(&encode(&message)) {
            assert!(!target.is_affected_by(frame.clone()), "{frame:?}");
        }
        assert!(target.is_affected_by(encode(&message)), "{message:?}");
    }
}

#[test]
fn only_an_intact_block_with_a_quorum_of_precommits_is_copied_from_a_peer() {
    let block = block();
    let decided = |signers: &[u8], step| {
        let certified =
            CertifiedBlock { quorum: quorum(signers, step, &block), block: block.clone().into() };
        encode(&Message::Decided(vec![encode(&certified)]))
    };
    let (mut target, valid) = (Target::new(0), decided(&[1, 2, 3], Step::Precommit));
    assert!(!target.is_affected_by(valid.clone()), "it has not asked");
    let mut respond = |frame| {
        target.now += Duration::from_secs(10);
        let asked = target
            .send(encode(&Message::Status { height: 2, has_bundle: false, abstains: false }))
            .frames;
        assert!(asked.iter().any(|it| *it.1 == encode(&Message::Fetch(1))));
        target.is_affected_by(frame)
    };
    let weak = [&[1, 2][..], &[1, 2, 2], &[1, 2, 9], &[]].map(|it| decided(it, Step::Precommit));
    for frame in mutations(&valid).chain(weak).chain([decided(&[1, 2, 3], Step::Prevote)]) {
        assert!(!respond(frame.clone()), "{frame:?}");
    }
    assert!(respond(valid));
}

#[test]
fn a_member_prevotes_nil_for_an_invalid_block() {
    let prevote = |block: &Block| {
        let frames = Target::new(0).send(encode(&proposal(block))).frames;
        frames.iter().find_map(|it| match borsh::from_slice(&it.1).unwrap() {
            Message::Vote(vote) => Some(vote.statement.block),
            _ => None,
        })
    };
    let with = |change: fn(&mut Bundle)| Block { bundles: vec![bundle(change)], ..block() };
    let mut forged = block();
    Arc::make_mut(&mut forged.bundles[0]).bundle.sections[0].submissions[0].value = None;
    let invalid = [
        forged,
        Block { height: 2, ..block() },
        Block { previous: Hash([0; 32]), ..block() },
        Block { bundles: vec![], verdicts: vec![], ..block() },
        Block { bundles: vec![bundle(|_| {}); 2], verdicts: vec![Verdict::Accepted; 4], ..block() },
        Block { verdicts: vec![Verdict::Accepted, Verdict::Refused], ..block() },
        Block { verdicts: vec![Verdict::Accepted], ..block() },
        with(|it| it.after = 1),
        with(|it| it.sections[0].submissions[1].offset = 0),
        with(|it| it.sections[0].submissions[1].time_us = -1),
        with(|it| it.sections[0].submissions[1].key = Some(vec![0; 100_000])),
        with(|it| it.sections[0].submissions[1].headers = vec![(String::new(), None); 63]),
        with(|it| it.sections[0].submissions[1].value = Some(vec![0; RECORD_BYTES_MAX + 1])),
    ];
    assert_eq!(prevote(&block()), Some(Some(block().id())));
    for (index, block) in invalid.iter().enumerate() {
        assert_eq!(prevote(block), Some(None), "block {index}");
    }
}

#[test]
fn random_frames_have_no_effect() {
    let (mut target, mut rng) = (Target::new(0), fastrand::Rng::with_seed(1));
    for _ in 0..50_000 {
        // Small bytes make valid tags and lengths likely.
        let byte = |_| if rng.u8(..4) == 0 { rng.u8(..) } else { rng.u8(..8) / 4 };
        let mut frame: Vec<_> = (0..200).map(byte).collect();
        frame[0] = rng.u8(..9);
        frame.truncate(rng.usize(..200));
        assert!(!target.is_affected_by(frame));
    }
}

impl Target {
    fn new(identity: u8) -> Self {
        let recovery = Recovery {
            state: genesis(&[1; 4], None),
            journal: Vec::new(),
            logs: [1, 2],
            abstain_until: 0,
        };
        Self { member: Member::recover(secret(identity), recovery, START).unwrap(), now: START }
    }

    /// Sends a frame from member 2.
    fn send(&mut self, frame: Vec<u8>) -> Output {
        self.member.receive(self.now, profile(2).key, frame);
        self.member.poll(self.now)
    }

    /// Returns whether a frame makes the member sign, decide or change its round.
    fn is_affected_by(&mut self, frame: Vec<u8>) -> bool {
        let output = self.send(frame);
        assert!(output.errors.is_empty(), "{:?}", output.errors);
        !output.journal.is_empty() || !output.commits.is_empty() || self.member.round() > 0
    }
}

/// Returns the frame with two different bits flipped in each byte, with each truncation, and with an additional byte.
fn mutations(frame: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let flipped = (0..frame.len()).flat_map(move |index| {
        [1, 2 << (index % 7)].map(|mask| {
            let mut mutated = frame.to_vec();
            mutated[index] ^= mask;
            mutated
        })
    });
    flipped.chain((0..frame.len()).map(|it| frame[..it].to_vec())).chain([[frame, &[0]].concat()])
}

fn signer(identity: u8) -> Signer {
    Signer::new(secret(identity), genesis(&[1; 4], None).id)
}

/// Returns a bundle of member 2 with two records, which is signed after `change`.
fn bundle(change: fn(&mut Bundle)) -> Arc<SignedBundle> {
    let record =
        |offset| Submission { offset, value: Some(b"value".to_vec()), ..Submission::default() };
    let sections =
        [Section { log: 1, submissions: vec![record(0), record(1)] }, Section::default()];
    let mut bundle =
        Bundle { member: profile(2).key, after: 0, time_ms: 0, sections, evidence: vec![] };
    change(&mut bundle);
    bundle.sign(&signer(2)).into()
}

fn block() -> Block {
    let previous = genesis(&[1; 4], None).id;
    Block {
        height: 1,
        previous,
        bundles: vec![bundle(|_| {})],
        verdicts: vec![Verdict::Accepted; 2],
    }
}

fn statement(identity: u8, round: u32, step: Step, block: &Block) -> SignedStatement {
    let (member, block) = (profile(identity).key, Some(block.id()));
    signer(identity).sign(Statement { member, height: 1, round, step, block, valid_round: None })
}

fn proposal(block: &Block) -> Message {
    Message::Proposal(statement(PROPOSER, 0, Step::Propose, block), block.clone().into())
}

fn quorum(signers: &[u8], step: Step, block: &Block) -> Quorum {
    let signatures =
        signers.iter().map(|it| (profile(*it).key, statement(*it, 0, step, block).signature));
    Quorum { height: 1, round: 0, block: block.id(), signatures: signatures.collect() }
}
