//! The behavior of faulty members, and the faults of the network that affect all members.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_network_ledger_protocol::{Hash, Message, Signer, Statement, Verdict, encode};

use crate::network::secret;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Runs twice with one key, and each copy talks to different members ("Twins", arXiv 2004.10617).
    Twin,
    /// Sends each member its own variant of a vote.
    Equivocating,
    /// Proposes blocks with altered records or verdicts.
    Forging,
    /// Corrupts its frames, and claims to be far ahead.
    Garbling,
    Silent,
    /// Delays its messages by seconds, even after the network has recovered.
    Delaying,
    /// Loses its journal when it restarts.
    Forgetful,
}

/// The state of the network and of the hosts. The default has no faults.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weather {
    pub(crate) loss_rate: f32,
    /// The probability that a node crashes while it executes an output that has something to store.
    pub(crate) crash_rate: f32,
    pub(crate) extra_delay_ms: u64,
    /// The nodes on one side of a partition, as a bit set.
    pub(crate) side: u32,
    pub(crate) loses_journals: bool,
}

impl Fault {
    pub(crate) const ALL: [Self; 7] = [
        Self::Twin,
        Self::Equivocating,
        Self::Forging,
        Self::Garbling,
        Self::Silent,
        Self::Delaying,
        Self::Forgetful,
    ];

    /// Returns the frames that a faulty member sends instead of `frame`.
    pub(crate) fn distort(
        self,
        rng: &mut Rng,
        identity: u8,
        ledger: Hash,
        frame: Arc<[u8]>,
    ) -> Vec<Arc<[u8]>> {
        let sign = |statement| Signer::new(secret(identity), ledger).sign(statement);
        let lie = match (self, borsh::from_slice(&frame).unwrap()) {
            (Self::Silent, _) => return Vec::new(),
            _ if rng.bool() => return vec![frame],
            (Self::Equivocating, Message::Vote(vote)) => {
                let block = vote.statement.block.xor(Some(Hash([7; 32])));
                Message::Vote(sign(Statement { block, ..vote.statement }))
            }
            (Self::Forging, Message::Proposal(proposal, mut block)) => {
                let forged = Arc::make_mut(&mut block);
                let victim = Arc::make_mut(&mut forged.bundles[0]);
                match victim.bundle.sections[0].submissions.first_mut() {
                    Some(record) if rng.bool() => record.value = Some(b"forged".to_vec()),
                    _ => forged.verdicts.fill(Verdict::Refused),
                }
                Message::Proposal(
                    sign(Statement { block: Some(block.id()), ..proposal.statement }),
                    block,
                )
            }
            (Self::Garbling, Message::Status { has_bundle, abstains, .. }) => {
                Message::Status { height: rng.u64(..), has_bundle, abstains }
            }
            (Self::Garbling, _) => {
                let mut bytes = frame.to_vec();
                bytes[rng.usize(..frame.len())] = rng.u8(..);
                return vec![bytes.into()];
            }
            _ => return vec![frame],
        };
        // A member that sends both variants to one peer is caught, and then does no more harm, so this is rare.
        let mut frames = vec![encode(&lie).into()];
        frames.extend((rng.u8(..16) == 0).then_some(frame));
        frames
    }
}

impl Weather {
    pub(crate) fn random(rng: &mut Rng) -> Self {
        Self {
            loss_rate: rng.choice([0.0, 0.0, 0.1, 0.3]).unwrap(),
            crash_rate: rng.choice([0.0, 0.05, 0.2]).unwrap(),
            extra_delay_ms: rng.choice([0, 0, 300, 4000]).unwrap(),
            side: if rng.u8(..4) == 0 { rng.u32(..) } else { 0 },
            loses_journals: false,
        }
    }

    pub(crate) fn separates(&self, one: usize, other: usize) -> bool {
        (self.side >> one ^ self.side >> other) & 1 == 1
    }

    /// Returns the delay of each copy of a frame that arrives.
    pub(crate) fn delays(&self, rng: &mut Rng, sender: Option<Fault>) -> Vec<Duration> {
        let copies = usize::from(rng.f32() >= self.loss_rate)
            + usize::from(rng.f32() < self.loss_rate / 4.0);
        let extra = if sender == Some(Fault::Delaying) { 5000 } else { self.extra_delay_ms };
        let mut delay = || rng.u64(1..30) + if rng.bool() { rng.u64(..=extra) } else { 0 };
        (0..copies).map(|_| Duration::from_millis(delay())).collect()
    }
}
