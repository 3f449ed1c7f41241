//! Decides one height with Malachite, which implements the Tendermint algorithm (arXiv 1807.04938).
//!
//! Malachite is deterministic, so replaying its inputs restores its votes and its lock. The inputs are journaled before a
//! message that depends on them is sent. Until then they are only buffered, because losing them equals losing messages.

mod host;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use malachite::{Input, LocallyProposedValue, Params, ProposedValue, ThresholdParams};
use malachite_types::{
    PolkaCertificate, PolkaSignature, Round, RoundCertificate, RoundCertificateType,
    ThresholdParam, Timeout, TimeoutKind, Validity, ValueOrigin, ValuePayload, VoteExtensionPolicy,
};
use tracing::dispatcher::{self, Dispatch};

use self::host::{Host, Timer};
use crate::block::Block;
use crate::context::{Context, Height, Validators, number};
use crate::governance::DoubleVote;
use crate::limits::MEMBERS_MAX;
use crate::message::{CertifiedBlock, Message, Quorum};
use crate::signing::{Hash, MemberKey, SignedStatement, Signer, Step};
use crate::state::LedgerState;

/// The time that a reachable proposer has in round 0, as in `CometBFT`.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The time by which the wait for a proposal grows with each round.
const PROPOSE_TIMEOUT_STEP: Duration = Duration::from_millis(500);

/// The wait for the remaining votes after a quorum has voted without agreeing. It grows by this much with each round.
const VOTE_TIMEOUT: Duration = Duration::from_millis(250);

/// An input of Malachite. A record of the journal is the encoding of a height and an entry.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum JournalEntry {
    Statement(SignedStatement),
    Polka(Quorum),
    Timeout(u32, Step),
    /// The result of validating a block that was proposed in a round. An invalid block is not kept.
    Block(u32, Hash, Option<Arc<Block>>),
}

/// The consensus state of one member at one height.
pub(crate) struct Consensus {
    state: malachite::State<Context>,
    host: Host,
}

impl Consensus {
    /// Starts the next height of `ledger`, and replays the entries that were journaled for it.
    pub(crate) fn start(
        signer: Signer,
        ledger: &LedgerState,
        abstain_until: u64,
        journal: Vec<JournalEntry>,
    ) -> Self {
        let (height, validators) = (Height(ledger.height), Validators::of(ledger));
        let params = Params {
            address: signer.key(),
            threshold_params: ThresholdParams::default(),
            value_payload: ValuePayload::ProposalAndParts,
            enabled: ledger.height > abstain_until,
        };
        // Malachite's queue for later heights stays empty, because `Peer` defers those messages.
        let state = malachite::State::new(Context, height, validators.clone(), params, 1, 1);
        let mut this = Self { state, host: Host::new(signer, ledger.height, &journal) };
        this.feed(Input::StartHeight(
            height,
            validators,
            false,
            None,
            VoteExtensionPolicy::Disabled,
        ));
        // The host finds earlier statements by itself. This call only lifts Malachite's limit on future rounds.
        this.state.index_wal_entries([]);
        this.host.is_replaying = true;
        for entry in journal {
            this.enter(entry);
        }
        this.host.is_replaying = false;
        this.state.reset_entries_index();
        this
    }

    pub(crate) fn round(&self) -> u32 {
        number(self.state.round())
    }

    pub(crate) fn proposer(&self) -> MemberKey {
        *self.state.get_proposer(self.state.height(), self.state.round())
    }

    /// Processes a message for this height. `is_valid` is called at most once for each block, and only for the few proposals
    /// that Malachite keeps, so a faulty member cannot make the others run the rule without end.
    pub(crate) fn receive(&mut self, message: Message, is_valid: impl FnOnce(&Block) -> bool) {
        match message {
            Message::Vote(vote) if vote.statement.step != Step::Propose => {
                self.enter(JournalEntry::Statement(vote));
            }
            Message::Proposal(proposal, block) if proposal.statement.step == Step::Propose => {
                let id = block.id();
                if proposal.statement.block != Some(id) {
                    return;
                }
                self.enter(JournalEntry::Statement(proposal));
                if let Some(round) = self.host.unchecked.remove(&id) {
                    self.enter(JournalEntry::Block(round, id, is_valid(&block).then_some(block)));
                }
            }
            Message::Polka(quorum) if quorum.signatures.len() <= MEMBERS_MAX => {
                self.enter(JournalEntry::Polka(quorum));
            }
            Message::RoundChange { is_skip, votes } if votes.len() <= MEMBERS_MAX => {
                self.change_round(is_skip, &votes);
            }
            _ => {}
        }
    }

    /// Returns whether it is this member's turn to propose a new block.
    pub(crate) fn wants_block(&self) -> bool {
        self.host.wanted == Some(self.state.round()) && self.state.driver.step_is_propose()
    }

    pub(crate) fn propose(&mut self, block: Block) {
        let id = block.id();
        self.host.wanted = None;
        self.host.blocks.insert(id, Some(Arc::new(block)));
        self.feed(Input::Propose(LocallyProposedValue::new(
            self.state.height(),
            self.state.round(),
            id,
        )));
    }

    /// Starts new timers, and fires one that has expired. Returns whether it has fired one.
    ///
    /// The wait for a proposal starts only when there is something to propose, so an idle ledger stays in its round.
    pub(crate) fn poll_timers(&mut self, now: Duration, proposal: ProposalOutlook) -> bool {
        for Timer { timeout, expires } in &mut self.host.timers {
            let round = number(timeout.round);
            let wait = match (timeout.kind, proposal) {
                (TimeoutKind::Propose, ProposalOutlook::Idle) => continue,
                (TimeoutKind::Propose, ProposalOutlook::Unreachable) => {
                    PROPOSE_TIMEOUT_STEP * round
                }
                (TimeoutKind::Propose, _) => PROPOSE_TIMEOUT + PROPOSE_TIMEOUT_STEP * round,
                _ => VOTE_TIMEOUT * round.saturating_add(1),
            };
            expires.get_or_insert(now + wait);
        }
        let expired = self.host.timers.iter().position(|it| it.expires.is_some_and(|it| it <= now));
        let Some(index) = expired else { return false };
        let timer = self.host.timers.remove(index);
        self.feed(Input::TimeoutElapsed(timer.timeout));
        true
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.host.timers.iter().filter_map(|it| it.expires).min()
    }

    /// Sends this member's votes of the current round again.
    pub(crate) fn rebroadcast(&mut self) {
        self.feed(Input::TimeoutElapsed(Timeout::rebroadcast(self.state.round())));
    }

    /// Returns whether a block has the precommits of more than two thirds of the stake at this height.
    pub(crate) fn is_decided(&self, CertifiedBlock { quorum, block }: &CertifiedBlock) -> bool {
        let (ledger, votes) = (self.host.signer.ledger, quorum.votes(Step::Precommit));
        quorum.height == self.host.height
            && quorum.block == block.id()
            && self.state.validator_set().certify(ledger, votes, ThresholdParam::TWO_F_PLUS_ONE)
    }

    pub(crate) fn take_decision(&mut self) -> Option<CertifiedBlock> {
        self.host.decision.take()
    }

    /// Returns the journal records that must be durable, and the messages that may be broadcast after that.
    pub(crate) fn take_output(&mut self) -> (Vec<Vec<u8>>, Vec<Message>) {
        let host = &mut self.host;
        let has_signed = std::mem::take(&mut host.has_signed);
        let journal = if has_signed { std::mem::take(&mut host.journal) } else { Vec::new() };
        (journal, std::mem::take(&mut host.broadcasts))
    }

    pub(crate) fn take_errors(&mut self) -> Vec<String> {
        std::mem::take(&mut self.host.errors)
    }

    /// Returns one double vote of each member that was caught at this height.
    pub(crate) fn take_evidence(&mut self) -> BTreeMap<MemberKey, DoubleVote> {
        let driver = &self.state.driver;
        self.host
            .note_evidence(driver.votes().evidence().iter(), driver.proposals().evidence().iter());
        std::mem::take(&mut self.host.evidence)
    }

    fn change_round(&mut self, is_skip: bool, votes: &[SignedStatement]) {
        let Some(first) = votes.first().map(|it| it.statement) else { return };
        let is_vote_of_round = |it: &SignedStatement| {
            (it.statement.height, it.statement.round) == (first.height, first.round)
                && (is_skip || it.statement.step == Step::Precommit)
        };
        let votes = votes.iter().map(|it| it.to_vote().filter(|_| is_vote_of_round(it)));
        let Some(votes) = votes.collect() else { return };
        let kind =
            if is_skip { RoundCertificateType::Skip } else { RoundCertificateType::Precommit };
        let (height, round) = (Height(first.height), first.round.into());
        self.feed(Input::RoundCertificate(RoundCertificate::new_from_votes(
            height, round, kind, votes,
        )));
    }

    fn enter(&mut self, entry: JournalEntry) {
        let input = match entry {
            JournalEntry::Statement(signed) => {
                let vote = signed.to_vote().map(Input::Vote);
                let Some(input) = vote.or(signed.to_proposal().map(Input::Proposal)) else {
                    return;
                };
                input
            }
            JournalEntry::Polka(Quorum { height, round, block, signatures }) => {
                let signatures = signatures.into_iter().map(|it| PolkaSignature::new(it.0, it.1));
                Input::PolkaCertificate(PolkaCertificate {
                    height: Height(height),
                    round: round.into(),
                    value_id: block,
                    polka_signatures: signatures.collect(),
                })
            }
            JournalEntry::Timeout(round, step) => Input::TimeoutElapsed(match step {
                Step::Propose => Timeout::propose(round.into()),
                Step::Prevote => Timeout::prevote(round.into()),
                Step::Precommit => Timeout::precommit(round.into()),
            }),
            JournalEntry::Block(round, value, block) => {
                let (height, round) = (self.state.height(), round.into());
                let proposer = *self.state.get_proposer(height, round);
                let (validity, valid_round) = (Validity::from_bool(block.is_some()), Round::Nil);
                self.host.unchecked.remove(&value);
                self.host.blocks.insert(value, block);
                let value = ProposedValue { height, round, valid_round, proposer, value, validity };
                Input::ProposedValue(value, ValueOrigin::Consensus)
            }
        };
        self.feed(input);
    }

    fn feed(&mut self, input: Input<Context>) {
        let Self { state, host } = self;
        // Malachite logs every message, including each invalid one from a faulty member.
        let _muted = dispatcher::set_default(&Dispatch::none());
        let result: Result<(), malachite::Error<Context>> = malachite::process!(
            input: input,
            state: state,
            metrics: &(),
            with: effect => Ok::<_, ()>(host.handle(effect))
        );
        host.errors.extend(result.err().map(|it| it.to_string()));
    }
}

/// The reason to wait, or not to wait, for the proposal of the current round.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProposalOutlook {
    /// No member has offered a bundle.
    Idle,
    /// The proposer has sent no heartbeat recently.
    Unreachable,
    Expected,
}
