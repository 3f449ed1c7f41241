//! The state machine of a ledger member: consensus, stake and rules, without I/O, clock or randomness.
//!
//! ```text
//! outbox log --> Bundle (signed by its member) --> Block (decided by Malachite) --> LedgerState --> Commit
//! ```
//!
//! [`Member`] takes frames from peers, submissions and the time, and returns an [`Output`]. The service and the simulation
//! both execute that output. `docs/internals/decisions/0056-ledger.md` explains the design.

#![forbid(unsafe_code)]

pub mod limits;

mod block;
mod consensus;
mod context;
mod governance;
mod member;
mod message;
mod peer;
mod rule;
mod signing;
mod state;
mod submitter;

pub use block::{Block, Bundle, Cursor, Lane, Section, SignedBundle, Submission, Verdict};
pub use governance::{Action, DoubleVote, Motion, checkpoint_source};
pub use member::{Member, Output, Recovery};
pub use message::{CertifiedBlock, Message, Quorum};
pub use rule::Rule;
pub use signing::{Hash, MemberKey, SignedStatement, Signer, Statement, Step, encode};
pub use state::{Commit, Event, LedgerState, Membership, Profile, Unbonding};
