//! Changes to stake and rules: votes, unbonding, published checkpoints, and the evidence that removes stake.
//!
//! An invalid action does not invalidate its block. It becomes an `ignored` event, so that it cannot block the member's log.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use pyralog_formats::hex::to_hex;
use pyralog_formats::merkle::ConsistencyProof;
use pyralog_formats::proof::{
    CHECKPOINT_BYTES, Equivocation, Misbehavior, PublicKey, SignedCheckpoint,
};
use serde_json::{Value, json};

use crate::block::{Bundle, Cursor, Lane};
use crate::limits::{
    ADDRESS_BYTES_MAX, CHECKPOINTS_MAX, MEMBERS_MAX, MEMBERSHIPS_MAX, NAME_BYTES_MAX,
    RULE_BYTES_MAX, STAKE_MAX, VOTES_MAX,
};
use crate::signing::{Hash, MemberKey, SignedStatement, encode};
use crate::state::{LedgerState, Membership, Profile, Unbonding};

/// The bytes of the name of a log, as on a server.
const LOG_NAME_BYTES_MAX: usize = 249;

/// A change that takes effect when more than two thirds of the stake has voted for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Motion {
    /// Admits a member, or sets its address and its stake. A stake of 0 removes it.
    Member(Profile, u64),
    /// Sets or removes the source of the rule.
    Rule(Option<String>),
}

/// A record of a member's log of actions.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Action {
    /// A vote, which replaces the member's earlier vote on the same member or on the rule.
    Vote(Motion),
    /// A signed checkpoint of one of the member's logs. The member becomes liable for forks of that partition.
    Checkpoint {
        /// The name of the log.
        log: String,
        /// The encoded [`SignedCheckpoint`].
        checkpoint: Box<[u8; CHECKPOINT_BYTES]>,
        /// The encoded proof of consistency with the partition's previous checkpoint in the ledger, if there is one.
        proof: Vec<u8>,
    },
    /// An encoded [`Equivocation`] that shows a fork of a published partition.
    Fork(Vec<u8>),
}

/// Two different statements of one member for the same height, round and step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DoubleVote(pub SignedStatement, pub SignedStatement);

impl Motion {
    /// Returns a JSON object that describes the motion.
    #[must_use]
    pub fn to_json(&self) -> Value {
        match self {
            Self::Member(Profile { name, key, address }, stake) => {
                json!({"name": name, "key": key.to_string(), "address": address, "stake": stake})
            }
            Self::Rule(source) => json!({"rule": source}),
        }
    }

    /// Returns the name of the member that the motion is about, or `None` for the rule.
    fn subject(&self) -> Option<&str> {
        if let Self::Member(profile, _) = self { Some(&profile.name) } else { None }
    }
}

impl Membership {
    /// Returns whether evidence can remove stake from this member.
    pub(crate) fn is_bonded(&self) -> bool {
        self.stake > 0 || self.unbonding.is_some()
    }
}

impl LedgerState {
    /// Checks that a motion could take effect now.
    ///
    /// # Errors
    /// Returns the reason why it could not.
    pub fn check_motion(&self, motion: &Motion) -> Result<(), String> {
        match motion {
            Motion::Member(profile, stake) => self.check_member(profile, *stake),
            Motion::Rule(Some(source)) if source.len() > RULE_BYTES_MAX => {
                Err(format!("the rule is longer than {RULE_BYTES_MAX} bytes"))
            }
            Motion::Rule(_) => Ok(()),
        }
    }

    /// Returns whether a motion would change nothing.
    #[must_use]
    pub fn is_in_effect(&self, motion: &Motion) -> bool {
        match motion {
            Motion::Member(profile, stake) => match self.active(profile.key) {
                Some(member) => (&member.profile, member.stake) == (profile, *stake),
                None => *stake == 0,
            },
            Motion::Rule(source) => *source == self.rule,
        }
    }

    /// Returns the members whose stake this evidence of a forked log removes.
    ///
    /// # Errors
    /// Returns the reason why it removes none.
    pub fn check_fork(&self, evidence: &[u8]) -> Result<Vec<MemberKey>, String> {
        let evidence = Equivocation::decode(evidence).map_err(|it| it.to_string())?;
        // A clock that steps back can cause a rollback, so only a fork counts.
        if evidence.verify().map_err(|it| it.to_string())? != Misbehavior::Fork {
            return Err("the evidence shows a rollback, not a fork".to_owned());
        }
        let source = checkpoint_source(evidence.checkpoints()[0]);
        let liable = self.members.iter().filter(|it| it.checkpoints.contains_key(&source));
        let liable: Vec<_> = liable.map(|it| it.profile.key).collect();
        if liable.is_empty() {
            return Err("no member with stake has published checkpoints of that log".to_owned());
        }
        Ok(liable)
    }

    /// Returns whether the ledger waits for a bundle from `member` to start or end an unbonding period.
    pub(crate) fn needs_clock(&self, member: MemberKey, now_ms: u64) -> bool {
        self.members.iter().filter_map(|it| it.unbonding.as_ref()).any(|it| {
            !it.has_ended.contains(&member)
                && it.ends_ms.get(&member).is_none_or(|it| now_ms >= *it)
        })
    }

    /// Returns whether evidence can remove the stake of a member. The last stake is exempt, because a ledger needs a member.
    pub(crate) fn can_slash(&self, key: MemberKey) -> bool {
        self.member(key).is_some_and(Membership::is_bonded) && self.has_others(key)
    }

    /// Applies the evidence, the actions and the clock of a bundle.
    pub(crate) fn govern(&mut self, bundle: &Bundle, events: &mut Vec<Value>) {
        let earlier_events = events.len();
        for evidence @ DoubleVote(first, second) in &bundle.evidence {
            let is_proof = first.statement.slot() == second.statement.slot()
                && first.statement != second.statement
                && first.is_authentic(self.id)
                && second.is_authentic(self.id);
            if is_proof {
                events.extend(self.slash(first.statement.member, "double_vote", &encode(evidence)));
            }
        }
        for submission in bundle.submissions(Lane::Actions) {
            let action = borsh::from_slice(submission.value.as_deref().unwrap_or_default());
            let action = action.map_err(|_| "the record is not an action".to_owned());
            if let Err(reason) = action.and_then(|it| self.act(bundle.member, it, events)) {
                let (member, offset) = (self.name_of(bundle.member), submission.offset);
                events.push(
                    json!({"event": "ignored", "member": member, "offset": offset, "reason": reason}),
                );
            }
        }
        if events.len() > earlier_events {
            self.enact_motions(events);
        }
        self.advance_unbonding(bundle, events);
    }

    fn act(
        &mut self,
        key: MemberKey,
        action: Action,
        events: &mut Vec<Value>,
    ) -> Result<(), String> {
        let index = self.members.iter().position(|it| it.profile.key == key && it.stake > 0);
        let index = index.ok_or("the member has no stake")?;
        match action {
            Action::Vote(motion) => {
                self.check_motion(&motion)?;
                let member = self.name_of(key);
                events.push(json!({"event": "vote", "member": member, "motion": motion.to_json()}));
                let is_withdrawal = self.is_in_effect(&motion);
                let votes = &mut self.members[index].votes;
                votes.retain(|it| it.subject() != motion.subject());
                votes.extend((!is_withdrawal).then_some(motion));
                votes.drain(..votes.len().saturating_sub(VOTES_MAX));
            }
            Action::Checkpoint { log, checkpoint, proof } => {
                events.push(publish(&mut self.members[index], &log, &checkpoint, &proof)?);
            }
            Action::Fork(evidence) => {
                for offender in self.check_fork(&evidence)? {
                    events.extend(self.slash(offender, "forked_log", &evidence));
                }
            }
        }
        Ok(())
    }

    fn enact_motions(&mut self, events: &mut Vec<Value>) {
        while let Some(motion) = self.passed_motion() {
            for member in &mut self.members {
                member.votes.retain(|it| it.subject() != motion.subject());
            }
            // Other motions may have passed since the votes were checked.
            if let Err(reason) = self.check_motion(&motion) {
                events.push(
                    json!({"event": "dropped", "motion": motion.to_json(), "reason": reason}),
                );
                continue;
            }
            events.push(json!({"event": "passed", "motion": motion.to_json()}));
            match motion {
                Motion::Member(profile, stake) => self.set_member(profile, stake),
                Motion::Rule(source) => self.rule = source,
            }
        }
    }

    fn passed_motion(&self) -> Option<Motion> {
        let mut open = self.active_members().flat_map(|it| &it.votes);
        open.find(|motion| self.is_quorum(|it| it.votes.contains(motion))).cloned()
    }

    pub(crate) fn check_member(&self, profile: &Profile, stake: u64) -> Result<(), String> {
        let Profile { name, key, address } = profile;
        let known = self.member(*key);
        let is_name = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
        let is_address = address.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|it| it > 0)
        });
        let bonded = self.members.iter().filter(|it| it.is_bonded() && it.profile.key != *key);
        Err(if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_name) {
            format!("a name has 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes or underscores")
        } else if !is_address
            || address.len() > ADDRESS_BYTES_MAX
            || !address.bytes().all(|it| it.is_ascii_graphic())
        {
            "the address must have the form HOST:PORT".to_owned()
        } else if PublicKey::from_bytes(&key.0).is_err() {
            "the key is not an Ed25519 public key".to_owned()
        } else if stake > STAKE_MAX {
            format!("the stake must be at most {STAKE_MAX}")
        } else if let Some(other) = known.filter(|it| it.profile.name != *name) {
            format!("the key belongs to {}", other.profile.name)
        } else if known.is_none() && self.named(name).is_some() {
            "the name belongs to another key".to_owned()
        } else if known.is_some_and(|it| it.is_slashed) {
            "a member that was slashed needs a new name and a new key".to_owned()
        } else if stake == 0 && !self.has_others(*key) {
            "the last member cannot be removed".to_owned()
        } else if stake > 0 && bonded.count() >= MEMBERS_MAX {
            format!("a ledger has at most {MEMBERS_MAX} members, including unbonding ones")
        } else if known.is_none() && self.members.len() >= MEMBERSHIPS_MAX {
            format!("a ledger has at most {MEMBERSHIPS_MAX} present and former members")
        } else {
            return Ok(());
        })
    }

    pub(crate) fn set_member(&mut self, profile: Profile, stake: u64) {
        let height = self.height;
        let Some(member) = self.members.iter_mut().find(|it| it.profile.key == profile.key) else {
            return self.members.push(Membership {
                profile,
                stake,
                unbonding: None,
                is_slashed: false,
                left_at: 0,
                included_at: height,
                cursors: [Cursor::default(); 2],
                votes: Vec::new(),
                checkpoints: BTreeMap::new(),
            });
        };
        if stake < member.stake {
            let earlier = member.unbonding.as_ref().map_or(0, |it| it.stake);
            let stake = earlier.saturating_add(member.stake - stake);
            member.unbonding = Some(Unbonding { stake, height, ..Unbonding::default() });
        }
        if stake == 0 && member.stake > 0 {
            (member.left_at, member.votes) = (height, Vec::new());
        }
        (member.profile, member.stake) = (profile, stake);
    }

    fn has_others(&self, key: MemberKey) -> bool {
        self.active_members().any(|it| it.profile.key != key)
    }

    fn slash(&mut self, key: MemberKey, reason: &str, evidence: &[u8]) -> Option<Value> {
        let can_slash = self.can_slash(key);
        let member = self.members.iter_mut().find(|it| can_slash && it.profile.key == key)?;
        let stake = member.stake.saturating_add(member.unbonding.take().map_or(0, |it| it.stake));
        if member.stake > 0 {
            member.left_at = self.height;
        }
        (member.stake, member.is_slashed) = (0, true);
        member.votes.clear();
        member.checkpoints.clear();
        let (name, evidence) = (&member.profile.name, to_hex(evidence));
        Some(json!({
            "event": "slashed", "member": name, "stake": stake, "reason": reason, "evidence": evidence
        }))
    }

    fn advance_unbonding(&mut self, bundle: &Bundle, events: &mut Vec<Value>) {
        for index in 0..self.members.len() {
            let Some(mut unbonding) = self.members[index].unbonding.take() else { continue };
            // An earlier bundle may have been signed long before the period began.
            if bundle.after >= unbonding.height {
                let end_ms = bundle.time_ms.saturating_add(self.unbonding_ms);
                if bundle.time_ms >= *unbonding.ends_ms.entry(bundle.member).or_insert(end_ms) {
                    unbonding.has_ended.insert(bundle.member);
                }
            }
            unbonding.ends_ms.retain(|key, _| self.active(*key).is_some());
            unbonding.has_ended.retain(|key| self.active(*key).is_some());
            let has_ended = self.is_quorum(|it| unbonding.has_ended.contains(&it.profile.key));
            let member = &mut self.members[index];
            if !has_ended {
                member.unbonding = Some(unbonding);
                continue;
            }
            let name = &member.profile.name;
            events.push(json!({"event": "unbonded", "member": name, "stake": unbonding.stake}));
            if member.stake == 0 {
                member.checkpoints.clear();
            }
        }
    }
}

/// Returns a hash of the signing key and the partition of a checkpoint.
#[must_use]
pub fn checkpoint_source(signed: &SignedCheckpoint) -> Hash {
    let it = signed.checkpoint();
    let source = (signed.key().to_bytes(), it.cluster, it.log.get(), it.partition.get());
    Hash::of("pyralog 2026 ledger checkpoint source", &source)
}

/// Stores a checkpoint that extends the previous one of its partition, and returns its event.
fn publish(
    member: &mut Membership,
    log: &str,
    bytes: &[u8; CHECKPOINT_BYTES],
    proof: &[u8],
) -> Result<Value, String> {
    let decode = |bytes: &[u8]| {
        SignedCheckpoint::decode(bytes).map_err(|_| "the checkpoint or its signature is invalid")
    };
    let signed = decode(bytes)?;
    let (source, checkpoint) = (checkpoint_source(&signed), signed.checkpoint());
    if log.len() > LOG_NAME_BYTES_MAX {
        return Err("the name of the log is too long".to_owned());
    }
    if let Some(previous) = member.checkpoints.get(&source) {
        let (previous, tree) = (decode(previous)?.checkpoint().tree(), checkpoint.tree());
        let proof = ConsistencyProof::decode(proof);
        if previous.size >= tree.size || !proof.is_ok_and(|it| it.verify(&previous, &tree).is_ok())
        {
            return Err("the checkpoint does not extend the previous one".to_owned());
        }
    } else if member.checkpoints.len() >= CHECKPOINTS_MAX {
        return Err(format!("a member can publish at most {CHECKPOINTS_MAX} partitions"));
    }
    member.checkpoints.insert(source, *bytes);
    Ok(json!({
        "event": "checkpoint", "member": member.profile.name, "log": log,
        "history": format!("{:x}-{}", checkpoint.cluster, checkpoint.log),
        "partition": checkpoint.partition.get(), "end_offset": checkpoint.end_offset.get(),
        "root": to_hex(&checkpoint.root), "checkpoint": to_hex(bytes),
    }))
}
