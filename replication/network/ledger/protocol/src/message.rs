//! The messages between members. A frame is the Borsh encoding of one message.

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::block::{Block, SignedBundle};
use crate::signing::{Hash, MemberKey, Signature, SignedStatement, Statement, Step};

/// The signatures of several members on the same vote.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Quorum {
    /// The height of the votes.
    pub height: u64,
    /// The round of the votes.
    pub round: u32,
    /// The block that the members have voted for.
    pub block: Hash,
    /// The members and their signatures.
    pub signatures: Vec<(MemberKey, Signature)>,
}

/// A decided block with the precommits that prove the decision. This is a record of the log of blocks.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CertifiedBlock {
    /// The precommits.
    pub quorum: Quorum,
    /// The block.
    pub block: Arc<Block>,
}

/// A message from one member to another. Any message may be lost or repeated.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Message {
    /// The periodic heartbeat.
    Status {
        /// The first height that the sender has not decided.
        height: u64,
        /// Whether the sender holds a bundle of the recipient for that height.
        has_bundle: bool,
        /// Whether the sender casts no votes at its height.
        abstains: bool,
    },
    /// A request for the decided blocks from this height on.
    Fetch(u64),
    /// The response to a fetch: consecutive, encoded [`CertifiedBlock`]s.
    Decided(Vec<Vec<u8>>),
    /// The sender's next bundle.
    Bundle(Arc<SignedBundle>),
    /// A proposal with its block.
    Proposal(SignedStatement, Arc<Block>),
    /// A prevote or a precommit.
    Vote(SignedStatement),
    /// The prevotes that justify a repeated proposal.
    Polka(Quorum),
    /// The votes of one round that justify a change of round.
    RoundChange {
        /// Whether over a third of the stake is already in that round. Otherwise, over two thirds have precommitted in it.
        is_skip: bool,
        /// The votes.
        votes: Vec<SignedStatement>,
    },
}

impl Quorum {
    pub(crate) fn votes(&self, step: Step) -> impl Iterator<Item = SignedStatement> {
        let (height, round, block) = (self.height, self.round, Some(self.block));
        self.signatures.iter().map(move |&(member, signature)| SignedStatement {
            statement: Statement { member, height, round, step, block, valid_round: None },
            signature,
        })
    }
}

impl Message {
    /// Returns the height that the recipient must have reached to process this message.
    pub(crate) fn height(&self) -> u64 {
        match self {
            Self::Status { .. } | Self::Fetch(_) | Self::Decided(_) => 0,
            Self::Bundle(signed) => signed.bundle.after.saturating_add(1),
            Self::Proposal(signed, _) | Self::Vote(signed) => signed.statement.height,
            Self::Polka(quorum) => quorum.height,
            Self::RoundChange { votes, .. } => votes.first().map_or(0, |it| it.statement.height),
        }
    }
}
