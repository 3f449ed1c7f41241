//! Simulates members with their disks and the network between them, in virtual time, and checks safety at every step.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::proof::NodeKey;
use pyralog_network_ledger_protocol::{
    Action, CertifiedBlock, Commit, Hash, Lane, LedgerState, Member, MemberKey, Message, Output,
    Profile, Recovery, Statement, Step, Submission, encode,
};
use serde_json::Value;

use crate::faults::{Fault, Weather};

pub(crate) const UNBONDING: Duration = Duration::from_mins(1);

/// The virtual time at which a run starts.
pub(crate) const START: Duration = Duration::from_secs(1_000_000);

/// A breach of a property that honest members must keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// Two honest members have decided different blocks at this height.
    Fork(u64),
    DoubleVote(Box<[Statement; 2]>),
    Error(String),
}

/// One process. Two nodes with the same identity are twins, which equivocate without any special code.
pub(crate) struct Node {
    pub(crate) identity: u8,
    pub(crate) fault: Option<Fault>,
    /// The identities that this node exchanges messages with, as a bit set.
    pub(crate) contacts: u32,
    /// The amount by which its clock is ahead.
    pub(crate) skew: Duration,
    pub(crate) member: Option<Member>,
    pub(crate) commits: Vec<Commit>,
    pub(crate) journal: Vec<Vec<u8>>,
    pub(crate) logs: [Vec<Submission>; 2],
    pub(crate) log_ids: [u64; 2],
    pub(crate) abstain_until: u64,
    key: MemberKey,
    read: [usize; 2],
    wakes: Option<Duration>,
}

pub(crate) struct Network {
    pub(crate) rng: Rng,
    pub(crate) now: Duration,
    pub(crate) genesis: LedgerState,
    pub(crate) nodes: Vec<Node>,
    pub(crate) weather: Weather,
    pub(crate) violation: Option<Violation>,
    pub(crate) crashes: u64,
    queue: BTreeMap<(Duration, u64), (usize, Event)>,
    sequence: u64,
    decided: BTreeMap<u64, Hash>,
    statements: BTreeMap<(MemberKey, u64, u32, Step), Statement>,
}

enum Event {
    Start,
    Wake,
    Frame(MemberKey, Arc<[u8]>),
}

impl Network {
    /// Creates one honest node for each stake. A node with a stake of 0 is not in the genesis.
    pub(crate) fn new(seed: u64, stakes: &[u64], rule: Option<&str>) -> Self {
        let mut network = Self {
            rng: Rng::with_seed(seed),
            now: START,
            genesis: genesis(stakes, rule),
            nodes: Vec::new(),
            weather: Weather::default(),
            violation: None,
            crashes: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            decided: BTreeMap::new(),
            statements: BTreeMap::new(),
        };
        for (identity, _) in (0..).zip(stakes) {
            network.add(identity);
        }
        network
    }

    pub(crate) fn add(&mut self, identity: u8) -> &mut Node {
        self.start(self.nodes.len(), Duration::ZERO);
        self.nodes.push(Node {
            identity,
            fault: None,
            contacts: u32::MAX,
            skew: Duration::ZERO,
            member: None,
            commits: Vec::new(),
            journal: Vec::new(),
            logs: Default::default(),
            log_ids: [1, 2],
            abstain_until: 0,
            key: profile(identity).key,
            read: [0; 2],
            wakes: None,
        });
        self.nodes.last_mut().unwrap()
    }

    /// Starts or restarts a node from its disk.
    pub(crate) fn start(&mut self, node: usize, delay: Duration) {
        self.schedule(delay, node, Event::Start);
    }

    pub(crate) fn submit(&mut self, node: usize, value: impl Into<Vec<u8>>) {
        self.append(node, Lane::Records, value.into());
    }

    pub(crate) fn act(&mut self, node: usize, action: &Action) {
        self.append(node, Lane::Actions, encode(action));
    }

    pub(crate) fn append(&mut self, node: usize, lane: Lane, value: Vec<u8>) {
        let log = &mut self.nodes[node].logs[lane as usize];
        log.push(Submission {
            offset: log.len() as u64,
            value: Some(value),
            ..Submission::default()
        });
        self.schedule(Duration::ZERO, node, Event::Wake);
    }

    /// Delivers a message that a test has made.
    pub(crate) fn inject(&mut self, from: u8, to: usize, message: &Message) {
        self.schedule(Duration::ZERO, to, Event::Frame(profile(from).key, encode(message).into()));
    }

    /// Runs until the time has passed or safety is violated.
    pub(crate) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.violation.is_none()
            && let Some(next) = self.queue.first_entry().filter(|it| it.key().0 <= end)
        {
            let ((now, _), (node, event)) = next.remove_entry();
            self.now = now;
            self.handle(node, event);
        }
        self.now = end;
    }

    /// Runs for some seconds, and asserts safety.
    pub(crate) fn run(&mut self, seconds: u64) {
        self.advance(Duration::from_secs(seconds));
        assert_eq!(self.violation, None);
    }

    pub(crate) fn state(&self, node: usize) -> &LedgerState {
        self.nodes[node].member.as_ref().unwrap().state()
    }

    /// Returns the member and the value of each record in the ledger of a node.
    pub(crate) fn ledger(&self, node: usize) -> Vec<(&str, &[u8])> {
        let records = self.nodes[node].commits.iter().flat_map(Commit::records);
        records.map(|(member, it)| (member, it.value.as_deref().unwrap())).collect()
    }

    /// Returns one field of each event of a kind.
    pub(crate) fn events(&self, node: usize, kind: &str, field: &str) -> Vec<Value> {
        let events = self.nodes[node].commits.iter().flat_map(|it| &it.events);
        events.filter(|it| it.json["event"] == kind).map(|it| it.json[field].clone()).collect()
    }

    fn handle(&mut self, index: usize, event: Event) {
        let node = &mut self.nodes[index];
        let now = self.now + node.skew;
        match (event, &mut node.member) {
            (Event::Start, _) => node.recover(self.genesis.clone(), now),
            (_, None) => return,
            (Event::Wake, _) => {}
            (Event::Frame(from, frame), Some(member)) => {
                member.receive(now, from, frame.to_vec());
                // The service handles all waiting frames before it polls.
                if self.rng.u8(..4) == 0 {
                    return self.schedule(Duration::from_millis(5), index, Event::Wake);
                }
            }
        }
        let member = node.member.as_mut().unwrap();
        for (lane, read) in Lane::ALL.into_iter().zip(&mut node.read) {
            while let Some(next) =
                node.logs[lane as usize].get(*read).filter(|_| member.has_room(lane))
            {
                member.submit(lane, next.clone());
                *read += 1;
            }
        }
        let (output, delay) = (member.poll(now), member.deadline().saturating_sub(now));
        if node.wakes.is_none_or(|it| it <= self.now || it > self.now + delay) {
            node.wakes = Some(self.now + delay);
            self.schedule(delay, index, Event::Wake);
        }
        self.execute(index, output);
    }

    /// Executes an output in the required order. A crash executes only a prefix.
    fn execute(&mut self, index: usize, output: Output) {
        let Output { commits, journal, frames, transfers, errors } = output;
        let is_honest = self.nodes[index].fault.is_none();
        let effects = commits.len() + journal.len();
        let crashes = effects > 0 && self.rng.f32() < self.weather.crash_rate;
        let mut budget =
            0..if crashes { self.rng.usize(..=effects + 2 * frames.len()) } else { usize::MAX };
        if let Some(error) = errors.into_iter().find(|_| is_honest) {
            self.violation = Some(Violation::Error(error));
        }
        for (commit, _) in commits.into_iter().zip(&mut budget) {
            let (height, id) = (commit.certified.block.height, commit.certified.block.id());
            if is_honest && *self.decided.entry(height).or_insert(id) != id {
                self.violation = Some(Violation::Fork(height));
            }
            self.nodes[index].commits.push(commit);
        }
        self.nodes[index].journal.extend(journal.into_iter().zip(&mut budget).map(|it| it.0));
        let transfers: Vec<_> =
            transfers.into_iter().map(|it| (it.0, self.transfer(index, it.1))).collect();
        for ((to, frame), _) in frames.into_iter().chain(transfers).zip(budget) {
            self.send(index, to, frame);
        }
        if crashes {
            self.crashes += 1;
            let node = &mut self.nodes[index];
            node.member = None;
            if self.weather.loses_journals || node.fault == Some(Fault::Forgetful) {
                node.journal.clear();
            }
            let delay = Duration::from_millis(1 << self.rng.u8(..12));
            self.start(index, delay);
        }
    }

    fn transfer(&mut self, node: usize, heights: Range<u64>) -> Arc<[u8]> {
        let stored = self.nodes[node].commits.iter().map(|it| &it.certified);
        let blocks = stored.filter(|it| heights.contains(&it.block.height));
        encode(&Message::Decided(blocks.take(self.rng.usize(1..8)).map(encode).collect())).into()
    }

    fn send(&mut self, index: usize, to: MemberKey, frame: Arc<[u8]>) {
        let Node { identity, fault, contacts, key, .. } = self.nodes[index];
        let frames = if let Some(fault) = fault {
            fault.distort(&mut self.rng, identity, self.genesis.id, frame)
        } else {
            self.check_statement(key, &frame);
            vec![frame]
        };
        for target in 0..self.nodes.len() {
            let other = &self.nodes[target];
            let is_contact = contacts >> other.identity & other.contacts >> identity & 1 == 1;
            if other.key != to || !is_contact || self.weather.separates(index, target) {
                continue;
            }
            for frame in &frames {
                for delay in self.weather.delays(&mut self.rng, fault) {
                    self.schedule(delay, target, Event::Frame(key, Arc::clone(frame)));
                }
            }
        }
    }

    fn check_statement(&mut self, sender: MemberKey, frame: &[u8]) {
        if let Message::Vote(signed) | Message::Proposal(signed, _) =
            borsh::from_slice(frame).unwrap()
            && signed.statement.member == sender
        {
            let earlier =
                *self.statements.entry(signed.statement.slot()).or_insert(signed.statement);
            if earlier != signed.statement {
                self.violation = Some(Violation::DoubleVote(Box::new([earlier, signed.statement])));
            }
        }
    }

    fn schedule(&mut self, delay: Duration, node: usize, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), (node, event));
    }
}

impl Node {
    fn recover(&mut self, mut state: LedgerState, now: Duration) {
        for commit in &self.commits {
            let stored: CertifiedBlock = borsh::from_slice(&encode(&commit.certified)).unwrap();
            state.apply(stored).unwrap();
        }
        // Reading the logs from their start checks that the member skips what the ledger already has.
        (self.read, self.wakes) = ([0; 2], None);
        let recovery = Recovery {
            state,
            journal: self.journal.clone(),
            logs: self.log_ids,
            abstain_until: self.abstain_until,
        };
        self.member = Some(Member::recover(secret(self.identity), recovery, now).unwrap());
    }
}

pub(crate) fn secret(identity: u8) -> NodeKey {
    NodeKey::from_seed(&[identity; 32])
}

pub(crate) fn profile(identity: u8) -> Profile {
    let (name, key) = (format!("m{identity}"), secret(identity).public().into());
    Profile { name, key, address: format!("m{identity}.example:7600") }
}

pub(crate) fn genesis(stakes: &[u64], rule: Option<&str>) -> LedgerState {
    let members = (0..).zip(stakes).filter(|it| *it.1 > 0).map(|it| (profile(it.0), *it.1));
    let unbonding_ms = 1000 * UNBONDING.as_secs();
    LedgerState::genesis("test", unbonding_ms, rule.map(str::to_owned), members.collect()).unwrap()
}
