//! The I/O layer of verification. It sends the requests that a partition's state machine ([`crate::verifying`]) needs,
//! and saves the checkpoints that the state machine trusts.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_formats::limits::MERKLE_NODES_READ_MAX;
use pyralog_formats::merkle::{Hash, NODE_BYTES, Node, NodeId, nodes_before};
use pyralog_formats::proof::{PublicKey, Stated, Subject, Trust};
use pyralog_wire::message::{
    GetCheckpoint, LogRoute, ProveConsistency, ProveRecord, ReadTree, Response,
};
use pyralog_wire::{ErrorCode, Integrity, Request};

use crate::client::Client;
use crate::config::{ConsumerConfig, Verify};
use crate::error::ClientError;
use crate::limits::VERIFY_POLL;
use crate::requests::{CallResponse, RoutedLog};
use crate::trust_file::{self, TrustFile, TrustFileWriter};
use crate::verifying::{Answer, Ask, Choice, Failure, Step, Told, Verifier};

/// The verification settings and the trust file that all partitions of a consumer share.
#[derive(Debug)]
pub(crate) struct Verification {
    choice: Choice,
    staleness_max: Option<Duration>,
    keys: Vec<PublicKey>,
    kept: Option<(TrustFile, TrustFileWriter)>,
    path: PathBuf,
}

impl Verification {
    /// Creates the verification state that `config` specifies. Returns `None` if verification is off.
    ///
    /// # Errors
    /// Returns [`ClientError::NotVerifiable`] if the log lacks the required proofs or signatures, or
    /// [`ClientError::TrustFile`] if the trust file cannot be loaded.
    pub(crate) async fn of(
        client: &Client,
        config: &ConsumerConfig,
        route: &LogRoute,
    ) -> Result<Option<Self>, ClientError> {
        let choice = match config.verify {
            Verify::Off => return Ok(None),
            Verify::Every => Choice::Every,
            Verify::Sampled(one_of) => {
                let mut secret = [0; 32];
                for word in secret.as_chunks_mut().0 {
                    *word = client.host().entropy().to_le_bytes();
                }
                Choice::Sampled { one_of, secret: Hash::new(secret) }
            }
        };
        let integrity = route.config.integrity;
        let is_short = match integrity {
            Integrity::None => true,
            Integrity::Hash => !config.keys.is_empty(),
            Integrity::Signed => false,
        };
        if is_short {
            return Err(ClientError::NotVerifiable { log: route.name.clone(), integrity });
        }
        let kept = match &config.trust_file {
            Some(path) => {
                let file = trust_file::load(path).await?;
                Some((file.clone(), TrustFileWriter::start(file, path.clone())))
            }
            None => None,
        };
        let path = config.trust_file.clone().unwrap_or_default();
        let (keys, staleness_max) = (config.keys.clone(), config.staleness_max);
        Ok(Some(Self { choice, staleness_max, keys, kept, path }))
    }

    /// Creates the verifier for one partition.
    ///
    /// # Errors
    /// Returns `ClientError::TrustFile` if the stored checkpoint belongs to another log or cannot be trusted with the
    /// configured keys.
    pub(crate) fn partition(
        &self,
        client: &Client,
        log: &RoutedLog,
        partition: PartitionId,
    ) -> Result<PartitionVerification, ClientError> {
        let subject = Subject { cluster: log.cluster.0, log: log.route.id, partition };
        let mut trust = Trust::new(subject, self.keys.clone());
        let failed = |problem: String| ClientError::TrustFile {
            path: self.path.display().to_string(),
            problem,
        };
        let kept = self.kept.as_ref().map(|(file, _)| file.last(log.name(), &subject));
        let kept = kept.transpose().map_err(failed)?.flatten();
        if let Some(last) = kept {
            trust.resume(last).map_err(|distrust| {
                failed(format!(
                    "the stored checkpoint cannot be trusted: {distrust}. If the key was changed, \
                     also specify the previous key"
                ))
            })?;
        }
        Ok(PartitionVerification {
            client: client.clone(),
            log: log.clone(),
            partition,
            verifier: Verifier::new(trust, self.choice.clone()),
            staleness_max: self.staleness_max,
            trust_writer: self.kept.as_ref().map(|(_, keeper)| keeper.clone()),
            kept,
            is_pinned: !self.keys.is_empty() || kept.is_some(),
            rng: client.rng(),
        })
    }
}

/// The verification state of one partition.
#[derive(Debug)]
pub(crate) struct PartitionVerification {
    client: Client,
    log: RoutedLog,
    partition: PartitionId,
    verifier: Verifier,
    staleness_max: Option<Duration>,
    trust_writer: Option<TrustFileWriter>,
    /// The last checkpoint saved to the trust file or, without a trust file, the last one accepted.
    kept: Option<Stated>,
    is_pinned: bool,
    /// The source of jitter for retries.
    rng: Rng,
}

impl PartitionVerification {
    /// Returns the verification state machine.
    pub(crate) const fn verifier(&self) -> &Verifier {
        &self.verifier
    }

    /// Notifies the state machine of a seek.
    pub(crate) fn moved(&mut self) {
        self.verifier.moved();
    }

    /// Passes the batch hashes of a fetch response to the state machine.
    ///
    /// # Errors
    /// Returns [`ClientError::Unverified`] if the response has a gap or ends too early.
    pub(crate) fn received(&mut self, answer: Answer, floor: Offset) -> Result<(), ClientError> {
        let received = self.verifier.received(answer, floor);
        received.map_err(|failure| self.unverified(failure))
    }

    /// Verifies as many pending batches as possible. The first call requests the newest checkpoint even if nothing is
    /// pending. Returns `false` if batches remain that no checkpoint covers yet.
    ///
    /// # Errors
    /// Returns [`ClientError::Unverified`] if verification fails, [`ClientError::TrustFile`] if a checkpoint cannot be
    /// saved, and [`ClientError::LogReplaced`] or [`ClientError::UnknownLog`] if the log was replaced or deleted.
    pub(crate) async fn prove(&mut self) -> Result<bool, ClientError> {
        if let Some(age) = self.staleness_max {
            self.verifier.refuse_older(self.client.host().wall_clock(), age);
        }
        loop {
            let step = self.verifier.step().map_err(|failure| self.unverified(failure))?;
            let ask = match step {
                Step::Done => return Ok(true),
                Step::Wait => return Ok(false),
                Step::Ask(ask) => ask,
            };
            let told = self.request_with_retries(&ask).await?;
            self.verifier.told(told).map_err(|failure| self.unverified(failure))?;
            self.save_checkpoint().await?;
        }
    }

    /// Waits for one poll interval, after which a newer checkpoint may exist.
    pub(crate) async fn wait(&mut self) {
        self.client.host().sleep(VERIFY_POLL).await;
        self.verifier.again();
    }

    /// Saves the currently trusted checkpoint. Call this before returning any record that was verified against that
    /// checkpoint.
    async fn save_checkpoint(&mut self) -> Result<(), ClientError> {
        let Some(last) = self.verifier.last().copied().filter(|last| self.kept != Some(*last))
        else {
            return Ok(());
        };
        if let (false, None, Some(signed)) = (self.is_pinned, &self.kept, last.signed()) {
            let (log, partition, key) = (self.log.name(), self.partition, signed.key());
            tracing::warn!(log, %partition, %key, "no key is pinned: trusting the first key seen");
        }
        if let Some(keeper) = &self.trust_writer {
            keeper.save(self.log.name(), last).await?;
        }
        self.kept = Some(last);
        Ok(())
    }

    fn unverified(&self, failure: Failure) -> ClientError {
        let Failure { offsets, why } = failure;
        let (log, partition, source) = (self.log.name().to_owned(), self.partition, Arc::new(why));
        ClientError::Unverified { log, partition, offsets, source }
    }

    /// Sends a request to the server, and retries for as long as the server is unreachable.
    async fn request_with_retries(&mut self, ask: &Ask) -> Result<Told, ClientError> {
        let backoff = self.client.config().backoff();
        let mut failures = 0;
        loop {
            let error = match self.request_once(ask).await {
                Ok(told) => return Ok(told),
                Err(error) => error,
            };
            match &error {
                // `NotInTree` is treated as a permanent rejection, even though a later retry might succeed.
                ClientError::Server(reply)
                    if reply.is(ErrorCode::NotInTree) || !reply.retry.is_retryable() =>
                {
                    return Ok(Told::Refused(reply.to_string()));
                }
                ClientError::UnknownLog { .. }
                | ClientError::LogReplaced { .. }
                | ClientError::Closed
                | ClientError::Unexpected { .. } => return Err(error),
                _ => {}
            }
            tracing::debug!(log = self.log.name(), partition = %self.partition, %error, "the proof request failed: retrying");
            failures += 1;
            self.client.host().sleep(backoff.delay(failures, &mut self.rng)).await;
        }
    }

    async fn request_once(&self, ask: &Ask) -> Result<Told, ClientError> {
        let (log, partition) = (self.log.route.id, self.partition);
        let request: Request = match *ask {
            Ask::Checkpoint => GetCheckpoint { log, partition }.into(),
            Ask::Record { offset, size } => {
                ProveRecord { log, partition, offset, tree_size: size }.into()
            }
            Ask::Consistency { first, second } => {
                ProveConsistency { log, partition, first, second }.into()
            }
            Ask::Leaves(ref leaves) => return self.leaves(leaves.clone()).await,
        };
        match self.client.call_for_log(&self.log, request).await?.response {
            Response::GetCheckpoint(got) => {
                let fault = Some(got.fault).filter(|fault| !fault.is_empty());
                Ok(Told::Checkpoint(got.checkpoint, fault))
            }
            Response::ProveRecord(proven) | Response::ProveConsistency(proven) => {
                Ok(Told::Proof(proven.proof))
            }
            _ => Err(ClientError::Unexpected { expected: "a proof" }),
        }
    }

    /// Reads the Merkle leaves of a window of batches. A window has at most as many batches as one fetch response.
    async fn leaves(&self, window: Range<u64>) -> Result<Told, ClientError> {
        let (mut number, end) = (NodeId::leaf(window.start).number(), nodes_before(window.end));
        let (mut next, mut leaves) = (window.start, Vec::new());
        while number < end {
            let count = (end - number).min(MERKLE_NODES_READ_MAX as u64);
            let count = u32::try_from(count).expect("the count is at most MERKLE_NODES_READ_MAX");
            let (log, partition, from_node) = (self.log.route.id, self.partition, number);
            let read = ReadTree { log, partition, from_node, count };
            let CallResponse { payload, .. } = self.client.call_for_log(&self.log, read).await?;
            let (nodes, _) = payload.as_chunks::<NODE_BYTES>();
            if nodes.is_empty() {
                break;
            }
            for node in nodes {
                if number == NodeId::leaf(next).number() && next < window.end {
                    leaves.push(Node::decode(node));
                    next += 1;
                }
                number += 1;
            }
        }
        Ok(Told::Leaves(leaves))
    }
}
