//! Keys, hashes, and the statements that members sign during consensus.
//!
//! A member signs a BLAKE3 digest of the purpose, the id of the ledger and the Borsh encoding of a value. Borsh has one
//! encoding for each value, and a signature is useless for another purpose or another ledger.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use pyralog_formats::hex::to_hex;
use pyralog_formats::proof::{NodeKey, PublicKey};

const STATEMENT_PURPOSE: &str = "pyralog 2026 ledger statement";

/// A BLAKE3 hash, which identifies a block or a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Hash(pub [u8; 32]);

/// The Ed25519 public key of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct MemberKey(pub [u8; 32]);

pub(crate) type Signature = [u8; 64];

/// A step of a Tendermint round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Step {
    /// The proposer offers a block.
    Propose,
    /// The first vote.
    Prevote,
    /// The second vote. More than two thirds of the stake decide a block with it.
    Precommit,
}

/// A proposal or a vote. An honest member signs at most one for each height, round and step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Statement {
    /// The member that signs.
    pub member: MemberKey,
    /// The number of the block, from 1.
    pub height: u64,
    /// The attempt to decide that block, from 0.
    pub round: u32,
    /// The step of the round.
    pub step: Step,
    /// The block, or `None` in a vote for no block.
    pub block: Option<Hash>,
    /// In a repeated proposal, the earlier round in which a quorum prevoted for the block.
    pub valid_round: Option<u32>,
}

/// A statement with a signature that has not necessarily been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedStatement {
    /// The statement.
    pub statement: Statement,
    /// The signature of its member.
    pub signature: Signature,
}

/// The secret key of a member, bound to one ledger.
#[derive(Clone, Debug)]
pub struct Signer {
    secret: NodeKey,
    pub(crate) ledger: Hash,
}

impl Hash {
    pub(crate) fn of(purpose: &str, value: &impl BorshSerialize) -> Self {
        Self(blake3::derive_key(purpose, &encode(value)))
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&to_hex(&self.0))
    }
}

impl MemberKey {
    pub(crate) fn has_signed(self, digest: Hash, signature: &Signature) -> bool {
        PublicKey::from_bytes(&self.0).is_ok_and(|key| key.verifies(&digest.0, signature))
    }
}

impl From<PublicKey> for MemberKey {
    fn from(key: PublicKey) -> Self {
        Self(key.to_bytes())
    }
}

impl fmt::Display for MemberKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&to_hex(&self.0))
    }
}

impl Statement {
    /// Returns the fields for which an honest member signs only one statement.
    #[must_use]
    pub fn slot(&self) -> (MemberKey, u64, u32, Step) {
        (self.member, self.height, self.round, self.step)
    }
}

impl SignedStatement {
    pub(crate) fn is_authentic(&self, ledger: Hash) -> bool {
        let digest = Hash::of(STATEMENT_PURPOSE, &(ledger, self.statement));
        self.statement.member.has_signed(digest, &self.signature)
    }
}

impl Signer {
    /// Binds a key to the ledger with this id.
    #[must_use]
    pub fn new(secret: NodeKey, ledger: Hash) -> Self {
        Self { secret, ledger }
    }

    /// Returns the public key.
    #[must_use]
    pub fn key(&self) -> MemberKey {
        self.secret.public().into()
    }

    /// Signs a statement. The caller must ensure that it contradicts no earlier one.
    #[must_use]
    pub fn sign(&self, statement: Statement) -> SignedStatement {
        let digest = Hash::of(STATEMENT_PURPOSE, &(self.ledger, statement));
        SignedStatement { statement, signature: self.sign_digest(digest) }
    }

    pub(crate) fn sign_digest(&self, digest: Hash) -> Signature {
        self.secret.sign(&digest.0)
    }
}

/// Returns the Borsh encoding of a value.
///
/// # Panics
/// Panics if a collection has 2^32 elements or more.
#[must_use]
pub fn encode(value: &impl BorshSerialize) -> Vec<u8> {
    borsh::to_vec(value).expect("the limits keep every collection small")
}

pub(crate) fn encoded_len(value: &impl BorshSerialize) -> usize {
    borsh::object_length(value).expect("the limits keep every collection small")
}
