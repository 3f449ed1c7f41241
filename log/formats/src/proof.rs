//! Verification for clients that do not trust the server: signed checkpoints, chunk slices and proofs of single
//! records.
//!
//! A *signed checkpoint* ([`checkpoint`]) states the batch count, record count and root of a partition's Merkle tree.
//! The tree is defined in `crate::merkle`, and its leaves commit to batch hashes. A batch hash is a BLAKE3 hash, which
//! is itself a tree over 1 KiB chunks. A *slice* ([`slice`](mod@slice)) discloses some chunks of a batch, together with
//! the data needed to compute the batch hash. A record proof ([`record`]) combines all three: the chunks that hold the
//! record, the path from the batch to the root, and the signature. The other modules build on these: [`trust`]
//! decides which checkpoints a client accepts, [`equivocation`] holds evidence for third parties, [`notary`] verifies
//! receipts, and [`auditor`] uses the entries of [`audit`] to classify changes.
//!
//! All functions here are pure: they take bytes and return a value or an error. Verification needs no server, clock or
//! file. `docs/concepts/proofs.md` describes what is and is not proven.

pub mod audit;
pub mod auditor;
pub mod checkpoint;
pub mod equivocation;
pub mod key;
pub mod notary;
pub mod record;
pub mod slice;
pub mod trust;

pub use checkpoint::{CHECKPOINT_BYTES, Checkpoint, CheckpointError, SignedCheckpoint, Stated};
pub use equivocation::{Equivocation, InvalidEvidence, Misbehavior};
pub use key::{KeyError, NodeKey, PublicKey};
pub use notary::{Committed, Receipt, ReceiptError};
pub use record::{ProvenRecord, RecordProof, RecordProofError};
pub use trust::{Distrust, Need, Subject, Trust};
