//! Adapts the ledger's types to the traits of Malachite. Malachite decides on the id of a block, and never sees its contents.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use malachite_types::{
    self as bft, LinearTimeouts, NilOrVal, Round, SignedExtension, SignedMessage, ThresholdParam,
    VoteType,
};

use crate::signing::{Hash, MemberKey, Signature, SignedStatement, Statement, Step};
use crate::state::LedgerState;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Context;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Height(pub(crate) u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Validator {
    key: MemberKey,
    stake: u64,
}

/// The members that vote at one height. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Validators(Arc<[Validator]>);

/// A prevote or a precommit, with its block in the form that Malachite borrows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Vote(pub(crate) Statement, NilOrVal<Hash>);

/// A proposal, with its block in the form that Malachite borrows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal(pub(crate) Statement, pub(crate) Hash);

impl Validators {
    pub(crate) fn of(state: &LedgerState) -> Self {
        let members = state.active_members();
        Self(members.map(|it| Validator { key: it.profile.key, stake: it.stake }).collect())
    }

    /// Returns whether the votes are authentic, come from distinct members, and exceed a share of the stake.
    pub(crate) fn certify(
        &self,
        ledger: Hash,
        votes: impl IntoIterator<Item = SignedStatement>,
        share: ThresholdParam,
    ) -> bool {
        let (mut seen, mut stake) = (BTreeSet::new(), 0);
        for vote in votes {
            match bft::ValidatorSet::get_by_address(self, &vote.statement.member) {
                Some(it) if seen.insert(it.key) && vote.is_authentic(ledger) => stake += it.stake,
                _ => return false,
            }
        }
        share.is_met(stake, bft::ValidatorSet::total_voting_power(self))
    }
}

impl SignedStatement {
    pub(crate) fn of_vote(vote: &SignedMessage<Context, Vote>) -> Self {
        Self { statement: vote.message.0, signature: vote.signature }
    }

    pub(crate) fn of_proposal(proposal: &SignedMessage<Context, Proposal>) -> Self {
        Self { statement: proposal.message.0, signature: proposal.signature }
    }

    /// Returns `None` if the statement is not a well-formed vote.
    pub(crate) fn to_vote(self) -> Option<SignedMessage<Context, Vote>> {
        let Self { statement, signature } = self;
        let vote = Vote(statement, statement.block.map_or(NilOrVal::Nil, NilOrVal::Val));
        let is_vote = statement.step != Step::Propose && statement.valid_round.is_none();
        is_vote.then(|| SignedMessage::new(vote, signature))
    }

    /// Returns `None` if the statement is not a well-formed proposal.
    pub(crate) fn to_proposal(self) -> Option<SignedMessage<Context, Proposal>> {
        let Self { statement, signature } = self;
        let block = statement.block.filter(|_| statement.step == Step::Propose)?;
        Some(SignedMessage::new(Proposal(statement, block), signature))
    }
}

impl bft::Context for Context {
    type Address = MemberKey;
    type Height = Height;
    type ProposalPart = ();
    type Proposal = Proposal;
    type Validator = Validator;
    type ValidatorSet = Validators;
    type Timeouts = LinearTimeouts;
    type Value = Hash;
    type Vote = Vote;
    type Extension = ();
    type SigningScheme = Self;

    /// Members take turns regardless of their stake, so that each one can include its own records.
    fn select_proposer<'a>(
        &self,
        set: &'a Validators,
        height: Height,
        round: Round,
    ) -> &'a Validator {
        let turn = (height.0 + u64::from(number(round))) % set.0.len() as u64;
        &set.0[usize::try_from(turn).expect("the remainder is below a length")]
    }

    fn new_proposal(
        &self,
        height: Height,
        round: Round,
        block: Hash,
        valid_round: Round,
        member: MemberKey,
    ) -> Proposal {
        let Vote(statement, _) = vote(Step::Propose, height, round, NilOrVal::Val(block), member);
        Proposal(Statement { valid_round: valid_round.as_u32(), ..statement }, block)
    }

    fn new_prevote(&self, height: Height, round: Round, id: NilOrVal<Hash>, by: MemberKey) -> Vote {
        vote(Step::Prevote, height, round, id, by)
    }

    fn new_precommit(
        &self,
        height: Height,
        round: Round,
        id: NilOrVal<Hash>,
        by: MemberKey,
    ) -> Vote {
        vote(Step::Precommit, height, round, id, by)
    }
}

impl bft::SigningScheme for Context {
    type DecodingError = std::array::TryFromSliceError;
    type Signature = Signature;
    type PublicKey = MemberKey;
    type PrivateKey = ();

    fn decode_signature(bytes: &[u8]) -> Result<Signature, Self::DecodingError> {
        bytes.try_into()
    }

    fn encode_signature(signature: &Signature) -> Vec<u8> {
        signature.to_vec()
    }

    fn decode_public_key(bytes: &[u8]) -> Result<MemberKey, Self::DecodingError> {
        bytes.try_into().map(MemberKey)
    }

    fn encode_public_key(key: &MemberKey) -> Vec<u8> {
        key.0.to_vec()
    }
}

impl bft::Address for MemberKey {}

impl bft::Value for Hash {
    type Id = Self;

    fn id(&self) -> Self {
        *self
    }
}

impl bft::Height for Height {
    const ZERO: Self = Self(0);
    const INITIAL: Self = Self(1);

    fn increment_by(&self, count: u64) -> Self {
        Self(self.0 + count)
    }

    fn decrement_by(&self, count: u64) -> Option<Self> {
        self.0.checked_sub(count).map(Self)
    }

    fn as_u64(&self) -> u64 {
        self.0
    }
}

impl fmt::Display for Height {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl bft::ProposalPart<Context> for () {
    fn is_first(&self) -> bool {
        true
    }

    fn is_last(&self) -> bool {
        true
    }
}

impl bft::Validator<Context> for Validator {
    fn address(&self) -> &MemberKey {
        &self.key
    }

    fn public_key(&self) -> &MemberKey {
        &self.key
    }

    fn voting_power(&self) -> u64 {
        self.stake
    }
}

impl bft::ValidatorSet<Context> for Validators {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn total_voting_power(&self) -> u64 {
        self.0.iter().map(|it| it.stake).sum()
    }

    fn get_by_address(&self, key: &MemberKey) -> Option<&Validator> {
        self.0.iter().find(|it| it.key == *key)
    }

    fn get_by_index(&self, index: usize) -> Option<&Validator> {
        self.0.get(index)
    }
}

impl bft::Proposal<Context> for Proposal {
    fn height(&self) -> Height {
        Height(self.0.height)
    }

    fn round(&self) -> Round {
        self.0.round.into()
    }

    fn value(&self) -> &Hash {
        &self.1
    }

    fn take_value(self) -> Hash {
        self.1
    }

    fn pol_round(&self) -> Round {
        self.0.valid_round.into()
    }

    fn validator_address(&self) -> &MemberKey {
        &self.0.member
    }
}

impl bft::Vote<Context> for Vote {
    fn height(&self) -> Height {
        Height(self.0.height)
    }

    fn round(&self) -> Round {
        self.0.round.into()
    }

    fn value(&self) -> &NilOrVal<Hash> {
        &self.1
    }

    fn take_value(self) -> NilOrVal<Hash> {
        self.1
    }

    fn vote_type(&self) -> VoteType {
        if self.0.step == Step::Prevote { VoteType::Prevote } else { VoteType::Precommit }
    }

    fn validator_address(&self) -> &MemberKey {
        &self.0.member
    }

    fn extension(&self) -> Option<&SignedExtension<Context>> {
        None
    }

    fn take_extension(&mut self) -> Option<SignedExtension<Context>> {
        None
    }

    fn extend(self, _: SignedExtension<Context>) -> Self {
        self
    }
}

/// Returns the number of a round. Malachite uses its nil round only before a height starts.
pub(crate) fn number(round: Round) -> u32 {
    round.as_u32().unwrap_or_default()
}

fn vote(step: Step, height: Height, round: Round, id: NilOrVal<Hash>, member: MemberKey) -> Vote {
    let (height, round, block) = (height.0, number(round), id.map(Some).value_or_default());
    Vote(Statement { member, height, round, step, block, valid_round: None }, id)
}
