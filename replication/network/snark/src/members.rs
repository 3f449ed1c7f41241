//! The members of a group and their earlier states, as the changes in the members log determine them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pyralog_client::Timestamp;
use pyralog_network_snark_circuit::{Element, MEMBERS_MAX, MemberTree};
use serde::{Deserialize, Serialize};

use crate::rules::parse_element;

/// A record of the members log, with identities in hexadecimal.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Change {
    Add(Vec<String>),
    Remove(Vec<String>),
}

/// The members. A *version* is the offset of a change.
#[derive(Default)]
pub(crate) struct Members {
    pub(crate) tree: MemberTree,
    positions: HashMap<Element, usize>,
    vacant: BTreeSet<usize>,
    roots: BTreeMap<u64, Element>,
    /// The append time of each version that removed a member.
    removals: BTreeMap<u64, Timestamp>,
}

impl Members {
    /// Applies a change. A new member takes the first vacant leaf. Identities that are invalid, that change nothing or that
    /// do not fit are skipped.
    pub(crate) fn apply(&mut self, version: u64, time: Timestamp, change: &Change) {
        let (Change::Add(identities) | Change::Remove(identities)) = change;
        let mut leaves = Vec::new();
        for identity in identities.iter().filter_map(|it| parse_identity(it)) {
            if matches!(change, Change::Remove(_)) {
                let Some(position) = self.positions.remove(&identity) else { continue };
                self.vacant.insert(position);
                self.removals.insert(version, time);
                leaves.push((position, Element::ZERO));
            } else if !self.contains(identity) && self.len() < MEMBERS_MAX {
                let position = self.vacant.pop_first().unwrap_or(self.len());
                self.positions.insert(identity, position);
                leaves.push((position, identity));
            }
        }
        self.tree.set(leaves);
        self.roots.insert(version, self.tree.root());
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    pub(crate) fn contains(&self, identity: Element) -> bool {
        self.positions.contains_key(&identity)
    }

    /// Returns the latest version, or 0 before the first change.
    pub(crate) fn version(&self) -> u64 {
        self.roots.last_key_value().map_or(0, |(version, _)| *version)
    }

    pub(crate) fn root(&self, version: u64) -> Option<Element> {
        self.roots.get(&version).copied()
    }

    /// Returns the time from which `version` contains a removed member. Additions leave a version usable.
    pub(crate) fn revoked_at(&self, version: u64) -> Option<Timestamp> {
        self.removals.range(version.checked_add(1)?..).next().map(|(_, time)| *time)
    }
}

pub(crate) fn parse_identity(text: &str) -> Option<Element> {
    parse_element(text).filter(|it| *it != Element::ZERO)
}
