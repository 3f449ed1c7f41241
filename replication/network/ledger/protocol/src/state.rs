//! The replicated state of a ledger, which is a function of its genesis and its blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use pyralog_formats::proof::CHECKPOINT_BYTES;
use serde_json::{Value, json};

use crate::block::{Block, Bundle, Cursor, Lane, SignedBundle, Submission, Verdict};
use crate::governance::Motion;
use crate::limits::{BLOCK_BYTES_MAX, TIME_US_MAX};
use crate::message::CertifiedBlock;
use crate::rule::Rule;
use crate::signing::{Hash, MemberKey, encoded_len};

/// The purpose includes the version of the protocol, so members with incompatible versions have different ledger ids.
const GENESIS_PURPOSE: &str = "pyralog 2026 ledger genesis 1";

/// The state after all blocks below `height`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LedgerState {
    /// The hash of the genesis.
    pub id: Hash,
    /// The height of the next block.
    pub height: u64,
    /// The id of the last block, or of the ledger.
    pub previous: Hash,
    /// The number of accepted records.
    pub records: u64,
    /// The number of events.
    pub events: u64,
    /// The unbonding period, in milliseconds.
    pub unbonding_ms: u64,
    /// The source of the rule.
    pub rule: Option<String>,
    /// The present and former members, in the order of their first admission.
    pub members: Vec<Membership>,
}

/// The identity of a member.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Profile {
    /// The name, which belongs to this key forever.
    pub name: String,
    /// The public key.
    pub key: MemberKey,
    /// The host and the port of its service.
    pub address: String,
}

/// The entry of a present or former member.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Membership {
    /// The identity.
    pub profile: Profile,
    /// The weight of its votes, which is 0 for a former member.
    pub stake: u64,
    /// The stake that no longer votes, but that evidence can still remove.
    pub unbonding: Option<Unbonding>,
    /// Whether evidence has removed its stake.
    pub is_slashed: bool,
    /// For a former member, the height of the block that removed it.
    pub left_at: u64,
    /// The height of its last bundle, or of its admission.
    pub included_at: u64,
    /// The progress in its two logs, indexed by [`Lane`].
    pub cursors: [Cursor; 2],
    /// Its open votes, oldest first.
    pub votes: Vec<Motion>,
    /// The latest checkpoint of each partition that it publishes, by [`checkpoint_source`](crate::checkpoint_source).
    pub checkpoints: BTreeMap<Hash, [u8; CHECKPOINT_BYTES]>,
}

/// Stake that waits for the end of the unbonding period.
///
/// Each member measures the period on its own clock, between two of its bundles. The period ends when it has ended for more
/// than two thirds of the stake. Clocks therefore need not agree, and a faulty member cannot shorten the period.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Unbonding {
    /// The amount.
    pub stake: u64,
    pub(crate) height: u64,
    /// The time at which the period ends on the clock of each member.
    pub(crate) ends_ms: BTreeMap<MemberKey, u64>,
    pub(crate) has_ended: BTreeSet<MemberKey>,
}

/// An entry of the log of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The time of the bundle that caused it, in microseconds since 1970.
    pub time_us: i64,
    /// A JSON object.
    pub json: Value,
}

/// A decided block and its effects.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The block.
    pub certified: CertifiedBlock,
    /// The ledger offset of its first accepted record.
    pub first_record: u64,
    /// The offset of its first event.
    pub first_event: u64,
    /// Its events.
    pub events: Vec<Event>,
    /// The name of the member of each bundle.
    names: Vec<String>,
}

impl LedgerState {
    /// Creates the state before the first block. The order of `members` does not matter.
    ///
    /// # Errors
    /// Returns a description of the first member that is invalid.
    pub fn genesis(
        name: &str,
        unbonding_ms: u64,
        rule: Option<String>,
        mut members: Vec<(Profile, u64)>,
    ) -> Result<Self, String> {
        let id = Hash([0; 32]);
        let (records, events) = (0, 0);
        let mut state = Self {
            id,
            height: 0,
            previous: id,
            records,
            events,
            unbonding_ms,
            rule,
            members: vec![],
        };
        members.sort_by(|left, right| left.0.name.cmp(&right.0.name));
        for (profile, stake) in members {
            let checked = match state.named(&profile.name) {
                Some(_) => Err("the name appears twice".to_owned()),
                None if stake == 0 => Err("the stake must be at least 1".to_owned()),
                None => state.check_member(&profile, stake),
            };
            checked.map_err(|reason| format!("member {:?}: {reason}", profile.name))?;
            state.set_member(profile, stake);
        }
        let id = Hash::of(GENESIS_PURPOSE, &(name, &state));
        Ok(Self { id, height: 1, previous: id, ..state })
    }

    /// Returns the present or former member with this key.
    #[must_use]
    pub fn member(&self, key: MemberKey) -> Option<&Membership> {
        self.members.iter().find(|it| it.profile.key == key)
    }

    /// Returns the present or former member with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Membership> {
        self.members.iter().find(|it| it.profile.name == name)
    }

    /// Returns the member with this key if it has stake.
    #[must_use]
    pub fn active(&self, key: MemberKey) -> Option<&Membership> {
        self.member(key).filter(|it| it.stake > 0)
    }

    /// Returns the members that have stake.
    pub fn active_members(&self) -> impl Iterator<Item = &Membership> {
        self.members.iter().filter(|it| it.stake > 0)
    }

    /// Returns the stake of the members that satisfy a condition.
    pub fn stake_of(&self, condition: impl Fn(&Membership) -> bool) -> u64 {
        self.active_members().filter(|it| condition(it)).map(|it| it.stake).sum()
    }

    /// Returns whether the members that satisfy a condition have more than two thirds of the stake.
    pub(crate) fn is_quorum(&self, condition: impl Fn(&Membership) -> bool) -> bool {
        3 * self.stake_of(condition) > 2 * self.stake_of(|_| true)
    }

    /// Builds the next block from valid bundles. The member that has waited longest comes first, so none can be starved.
    pub(crate) fn build_block(&self, mut bundles: Vec<Arc<SignedBundle>>, rule: &Rule) -> Block {
        bundles.sort_by_key(|it| it.bundle.after);
        let mut room = BLOCK_BYTES_MAX;
        bundles.retain(|it| room.checked_sub(encoded_len(it)).map(|left| room = left).is_some());
        let verdicts = self.verdicts(&bundles, rule).collect();
        Block { height: self.height, previous: self.previous, bundles, verdicts }
    }

    /// Returns whether an honest member may vote for a block.
    pub(crate) fn accepts(&self, block: &Block, rule: &Rule) -> bool {
        let Block { height, previous, bundles, verdicts } = block;
        let mut members = BTreeSet::new();
        (*height, *previous) == (self.height, self.previous)
            && !bundles.is_empty()
            && bundles.iter().map(encoded_len).sum::<usize>() <= BLOCK_BYTES_MAX
            && bundles.iter().all(|it| members.insert(it.bundle.member) && it.is_valid(self))
            && self.verdicts(bundles, rule).eq(verdicts.iter().copied())
    }

    fn verdicts(
        &self,
        bundles: &[Arc<SignedBundle>],
        rule: &Rule,
    ) -> impl Iterator<Item = Verdict> {
        bundles.iter().flat_map(move |signed| {
            let name = self.name_of(signed.bundle.member);
            signed.bundle.submissions(Lane::Records).iter().map(move |it| rule.check(name, it))
        })
    }

    pub(crate) fn name_of(&self, key: MemberKey) -> &str {
        self.member(key).map_or("", |it| &it.profile.name)
    }

    /// Applies the next block, whose decision the caller has verified.
    ///
    /// # Errors
    /// Fails without a change if the block does not follow the last one.
    pub fn apply(&mut self, certified: CertifiedBlock) -> Result<Commit, String> {
        let block = &certified.block;
        if (block.height, block.previous) != (self.height, self.previous) {
            return Err(format!(
                "block {} does not follow block {}",
                block.height,
                self.height - 1
            ));
        }
        let (first_record, first_event) = (self.records, self.events);
        let (mut events, mut verdicts) = (Vec::new(), block.verdicts.iter());
        for SignedBundle { bundle, .. } in block.bundles.iter().map(Arc::as_ref) {
            let time_us = i64::try_from(bundle.time_ms.saturating_mul(1000)).unwrap_or(i64::MAX);
            let mut objects = self.apply_records(bundle, &mut verdicts);
            self.govern(bundle, &mut objects);
            events.extend(objects.into_iter().map(|mut json| {
                json["height"] = self.height.into();
                json["ledger_offset"] = self.records.into();
                Event { time_us: time_us.min(TIME_US_MAX), json }
            }));
        }
        let names = block.bundles.iter().map(|it| self.name_of(it.bundle.member).into()).collect();
        self.events += events.len() as u64;
        self.height += 1;
        self.previous = certified.quorum.block;
        Ok(Commit { certified, first_record, first_event, events, names })
    }

    /// Advances the cursors of the bundle's member, counts its accepted records, and returns an event for each other record.
    fn apply_records<'a>(
        &mut self,
        bundle: &Bundle,
        verdicts: impl Iterator<Item = &'a Verdict>,
    ) -> Vec<Value> {
        if let Some(member) = self.members.iter_mut().find(|it| it.profile.key == bundle.member) {
            member.included_at = self.height;
            for (cursor, section) in member.cursors.iter_mut().zip(&bundle.sections) {
                if let Some(last) = section.submissions.last() {
                    *cursor = Cursor { log: section.log, offset: last.offset.saturating_add(1) };
                }
            }
        }
        let mut events = Vec::new();
        for (record, verdict) in bundle.submissions(Lane::Records).iter().zip(verdicts) {
            let reason = match verdict {
                Verdict::Accepted => {
                    self.records += 1;
                    continue;
                }
                Verdict::TooLarge => "too_large",
                Verdict::Refused => "rule_refused",
                Verdict::RuleFailed => "rule_failed",
            };
            let (member, offset) = (self.name_of(bundle.member), record.offset);
            events.push(
                json!({"event": "rejected", "member": member, "offset": offset, "reason": reason}),
            );
        }
        events
    }
}

impl Commit {
    /// Returns the accepted records in ledger order, each with the name of its member.
    pub fn records(&self) -> impl Iterator<Item = (&str, &Submission)> {
        let block = &self.certified.block;
        let submitted = self.names.iter().zip(&block.bundles).flat_map(|(name, signed)| {
            signed.bundle.submissions(Lane::Records).iter().map(move |it| (name.as_str(), it))
        });
        submitted.zip(&block.verdicts).filter(|it| *it.1 == Verdict::Accepted).map(|it| it.0)
    }
}
