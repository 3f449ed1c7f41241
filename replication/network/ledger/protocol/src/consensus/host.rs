//! Executes the effects that Malachite requests: signing, verifying, timers, journaling and broadcasts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use malachite::{ConsensusMsg, Effect, Input, LivenessMsg, Resume, SignedConsensusMsg};
use malachite_types::{
    CertificateError, DoubleProposal, PolkaCertificate, Round, RoundCertificate,
    RoundCertificateType, Timeout, TimeoutKind,
};

use super::JournalEntry;
use crate::block::Block;
use crate::context::{Context, number};
use crate::governance::DoubleVote;
use crate::message::{CertifiedBlock, Message, Quorum};
use crate::signing::{Hash, MemberKey, SignedStatement, Signer, Statement, Step, encode};

pub(super) struct Timer {
    pub(super) timeout: Timeout,
    /// This is `None` until the timer has started.
    pub(super) expires: Option<Duration>,
}

pub(super) struct Host {
    pub(super) signer: Signer,
    pub(super) height: u64,
    pub(super) is_replaying: bool,
    /// The proposed blocks that have been validated. An invalid one is `None`.
    pub(super) blocks: BTreeMap<Hash, Option<Arc<Block>>>,
    /// The blocks of accepted proposals that have not been validated, with the round of the proposal.
    pub(super) unchecked: BTreeMap<Hash, u32>,
    /// The last round in which Malachite has requested a new block.
    pub(super) wanted: Option<Round>,
    pub(super) timers: Vec<Timer>,
    /// The encoded entries that are not durable yet.
    pub(super) journal: Vec<Vec<u8>>,
    /// Whether a new statement depends on those entries.
    pub(super) has_signed: bool,
    pub(super) broadcasts: Vec<Message>,
    pub(super) decision: Option<CertifiedBlock>,
    pub(super) evidence: BTreeMap<MemberKey, DoubleVote>,
    pub(super) errors: Vec<String>,
    /// Every statement that this member is known to have signed at this height.
    own: BTreeMap<(u32, Step), SignedStatement>,
}

impl Host {
    pub(super) fn new(signer: Signer, height: u64, journal: &[JournalEntry]) -> Self {
        let mut host = Self {
            signer,
            height,
            is_replaying: false,
            blocks: BTreeMap::new(),
            unchecked: BTreeMap::new(),
            wanted: None,
            timers: Vec::new(),
            journal: Vec::new(),
            has_signed: false,
            broadcasts: Vec::new(),
            decision: None,
            evidence: BTreeMap::new(),
            errors: Vec::new(),
            own: BTreeMap::new(),
        };
        for entry in journal {
            if let JournalEntry::Statement(signed) = entry {
                host.remember_if_own(*signed);
            }
        }
        host
    }

    pub(super) fn handle(&mut self, effect: Effect<Context>) -> Resume<Context> {
        let ledger = self.signer.ledger;
        match effect {
            Effect::SignVote(vote, _) => {
                return self.sign(vote.0).to_vote().map_or(Resume::Continue, Resume::SignedVote);
            }
            Effect::SignProposal(proposal, _) => {
                let signed = self.sign(proposal.0).to_proposal();
                return signed.map_or(Resume::Continue, Resume::SignedProposal);
            }
            Effect::VerifySignature(signed, ..) => {
                let statement = match signed.message {
                    ConsensusMsg::Vote(vote) => vote.0,
                    ConsensusMsg::Proposal(proposal) => proposal.0,
                };
                let signed = SignedStatement { statement, signature: signed.signature };
                let is_own = self.own.get(&(statement.round, statement.step)) == Some(&signed);
                return Resume::SignatureValidity(is_own || signed.is_authentic(ledger));
            }
            Effect::VerifyPolkaCertificate(polka, validators, shares, _) => {
                let polka = quorum(&polka);
                let votes = polka.votes(Step::Prevote);
                return validity(validators.certify(ledger, votes, shares.quorum));
            }
            Effect::VerifyRoundCertificate(certificate, validators, shares, _) => {
                let is_skip = certificate.cert_type == RoundCertificateType::Skip;
                let share = if is_skip { shares.honest } else { shares.quorum };
                return validity(validators.certify(ledger, votes(&certificate), share));
            }
            // Malachite builds this certificate from votes that were verified on arrival.
            Effect::VerifyCommitCertificate(..) => return validity(true),
            Effect::WalAppend(_, input, _) => self.record(input),
            Effect::GetValue(_, round, ..) => self.wanted = Some(round),
            Effect::ScheduleTimeout(timeout, _) if timeout.kind != TimeoutKind::Rebroadcast => {
                self.timers.push(Timer { timeout, expires: None });
            }
            Effect::CancelTimeout(timeout, _) => self.timers.retain(|it| it.timeout != timeout),
            Effect::CancelAllTimeouts(_) => self.timers.clear(),
            Effect::Decide(certificate, ..) => {
                let (round, id) = (number(certificate.round), certificate.value_id);
                let signatures = certificate.commit_signatures.iter();
                let signatures = signatures.map(|it| (it.address, it.signature)).collect();
                let quorum = Quorum { height: self.height, round, block: id, signatures };
                self.decision = self.block(id).map(|block| CertifiedBlock { quorum, block });
            }
            Effect::Finalize(_, _, evidence, _) => {
                self.note_evidence(evidence.votes.iter(), evidence.proposals.iter());
            }
            effect => self.broadcasts.extend(self.message(effect)),
        }
        Resume::Continue
    }

    pub(super) fn note_evidence<'a>(
        &mut self,
        votes: impl Iterator<Item = (&'a MemberKey, &'a Vec<malachite_types::DoubleVote<Context>>)>,
        proposals: impl Iterator<Item = (&'a MemberKey, &'a Vec<DoubleProposal<Context>>)>,
    ) {
        let (vote, proposal) = (SignedStatement::of_vote, SignedStatement::of_proposal);
        let votes = votes.flat_map(|it| it.1).map(|it| DoubleVote(vote(&it.0), vote(&it.1)));
        let proposals = proposals.flat_map(|it| it.1);
        let all = votes.chain(proposals.map(|it| DoubleVote(proposal(&it.0), proposal(&it.1))));
        self.evidence.extend(all.map(|it| (it.0.statement.member, it)));
    }

    /// Returns the earlier statement for this round and step if there is one. A member therefore cannot contradict itself,
    /// even if another version of Malachite derives something else from the journal.
    fn sign(&mut self, statement: Statement) -> SignedStatement {
        if let Some(earlier) = self.own.get(&(statement.round, statement.step)) {
            return *earlier;
        }
        let signed = self.signer.sign(statement);
        self.remember_if_own(signed);
        self.has_signed = true;
        if self.is_replaying {
            self.journal.push(encode(&(self.height, JournalEntry::Statement(signed))));
        }
        signed
    }

    fn remember_if_own(&mut self, signed: SignedStatement) {
        let Statement { member, round, step, .. } = signed.statement;
        if member == self.signer.key() {
            self.own.entry((round, step)).or_insert(signed);
        }
    }

    fn record(&mut self, input: Input<Context>) {
        let entry = match input {
            Input::Vote(vote) => JournalEntry::Statement(SignedStatement::of_vote(&vote)),
            Input::Proposal(proposal) => {
                if !self.blocks.contains_key(&proposal.message.1) {
                    self.unchecked.insert(proposal.message.1, proposal.message.0.round);
                }
                JournalEntry::Statement(SignedStatement::of_proposal(&proposal))
            }
            Input::ProposedValue(it, _) => {
                JournalEntry::Block(number(it.round), it.value, self.block(it.value))
            }
            Input::PolkaCertificate(polka) => JournalEntry::Polka(quorum(&polka)),
            Input::TimeoutElapsed(Timeout { kind, round }) => {
                let step = match kind {
                    TimeoutKind::Propose => Step::Propose,
                    TimeoutKind::Prevote => Step::Prevote,
                    _ => Step::Precommit,
                };
                JournalEntry::Timeout(number(round), step)
            }
            other => return self.errors.push(format!("cannot journal {other:?}")),
        };
        if let JournalEntry::Statement(signed) = entry {
            self.remember_if_own(signed);
        }
        if !self.is_replaying {
            self.journal.push(encode(&(self.height, entry)));
        }
    }

    /// Returns the message that an effect broadcasts. The ledger needs none of the other remaining effects.
    fn message(&self, effect: Effect<Context>) -> Option<Message> {
        match effect {
            Effect::PublishConsensusMsg(SignedConsensusMsg::Vote(vote), _)
            | Effect::PublishLivenessMsg(LivenessMsg::Vote(vote), _)
            | Effect::RepublishVote(vote, _) => {
                Some(Message::Vote(SignedStatement::of_vote(&vote)))
            }
            Effect::PublishConsensusMsg(SignedConsensusMsg::Proposal(proposal), _) => {
                let block = self.block(proposal.message.1)?;
                Some(Message::Proposal(SignedStatement::of_proposal(&proposal), block))
            }
            Effect::PublishLivenessMsg(LivenessMsg::PolkaCertificate(polka), _) => {
                Some(Message::Polka(quorum(&polka)))
            }
            Effect::PublishLivenessMsg(LivenessMsg::SkipRoundCertificate(certificate), _)
            | Effect::RepublishRoundCertificate(certificate, _) => {
                let is_skip = certificate.cert_type == RoundCertificateType::Skip;
                Some(Message::RoundChange { is_skip, votes: votes(&certificate) })
            }
            _ => None,
        }
    }

    fn block(&self, id: Hash) -> Option<Arc<Block>> {
        self.blocks.get(&id)?.clone()
    }
}

fn quorum(polka: &PolkaCertificate<Context>) -> Quorum {
    let signatures = polka.polka_signatures.iter().map(|it| (it.address, it.signature)).collect();
    Quorum { height: polka.height.0, round: number(polka.round), block: polka.value_id, signatures }
}

fn votes(certificate: &RoundCertificate<Context>) -> Vec<SignedStatement> {
    certificate.votes(&Context).map(|it| SignedStatement::of_vote(&it)).collect()
}

fn validity(is_valid: bool) -> Resume<Context> {
    Resume::CertificateValidity(
        is_valid.then_some(()).ok_or(CertificateError::VerificationError(None)),
    )
}
