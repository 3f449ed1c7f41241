//! One member of a ledger: it offers bundles, runs consensus height by height, and catches up after an absence.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use pyralog_formats::proof::NodeKey;

use crate::block::{Lane, SignedBundle, Submission};
use crate::consensus::{Consensus, JournalEntry, ProposalOutlook};
use crate::limits::TRANSFER_BLOCKS_MAX;
use crate::message::{CertifiedBlock, Message};
use crate::peer::{Peer, UNREACHABLE_AFTER};
use crate::rule::Rule;
use crate::signing::{MemberKey, Signer, encode};
use crate::state::{Commit, LedgerState};
use crate::submitter::Submitter;

/// The interval of heartbeats. It is also the delay after which a member notices that it has missed a decision.
const TICK: Duration = Duration::from_millis(250);

/// The time without a decision after which votes and bundles are sent again.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The wait for requested blocks, after which another peer is asked.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The wait before a peer that has not responded is asked again. The largest response takes this long at 13 Mbit/s.
const FETCH_RETRY: Duration = Duration::from_secs(5);

/// The number of blocks before the end of an abstention from which a member offers empty bundles. The limit prevents a
/// mistyped height from filling the ledger.
const ABSTENTION_BLOCKS_MAX: u64 = 16;

/// The durable data from which a member starts.
#[derive(Debug)]
pub struct Recovery {
    /// The state after all stored blocks.
    pub state: LedgerState,
    /// The records of the journal, in order. Those of earlier heights may be missing.
    pub journal: Vec<Vec<u8>>,
    /// The numbers that identify the member's logs, indexed by [`Lane`].
    pub logs: [u64; 2],
    /// The last height at which the member must not vote or propose, because it may have done so in a journal that is lost.
    pub abstain_until: u64,
}

/// The effects of a member's work. The caller must complete each field before it starts the next one. Otherwise, a crash could
/// make the member vote twice.
#[derive(Debug, Default)]
pub struct Output {
    /// The blocks to store durably, in order.
    pub commits: Vec<Commit>,
    /// The records to append durably to the journal.
    pub journal: Vec<Vec<u8>>,
    /// The frames to send.
    pub frames: Vec<(MemberKey, Arc<[u8]>)>,
    /// The heights of stored blocks to send in a [`Message::Decided`]. A prefix is enough.
    pub transfers: Vec<(MemberKey, Range<u64>)>,
    /// Internal errors to log. None is expected, whatever the peers send.
    pub errors: Vec<String>,
}

/// The state machine of a member. Times are durations since 1970 that never decrease.
pub struct Member {
    signer: Signer,
    state: LedgerState,
    rule: Rule,
    consensus: Consensus,
    abstain_until: u64,
    submitter: Submitter,
    /// The valid bundle of each member that has offered one, including this member.
    pool: BTreeMap<MemberKey, Arc<SignedBundle>>,
    peers: BTreeMap<MemberKey, Peer>,
    /// The deferred frames whose height has come.
    due: VecDeque<(MemberKey, Vec<u8>)>,
    now: Duration,
    started: Duration,
    next_tick: Duration,
    next_resend: Duration,
    next_fetch: Duration,
    height_at_tick: u64,
    output: Output,
}

impl Member {
    /// Starts or restarts a member.
    ///
    /// # Errors
    /// Fails if the journal is unreadable, or if it shows that stored blocks have been lost.
    pub fn recover(secret: NodeKey, recovery: Recovery, now: Duration) -> Result<Self, String> {
        let Recovery { state, journal, logs, abstain_until } = recovery;
        let mut entries = Vec::new();
        for record in journal {
            let (height, entry): (u64, JournalEntry) = borsh::from_slice(&record)
                .map_err(|error| format!("a record of the journal is invalid: {error}"))?;
            if height > state.height {
                let last = state.height - 1;
                return Err(format!(
                    "the journal is at height {height}, but the last block is {last}"
                ));
            }
            entries.extend((height == state.height).then_some(entry));
        }
        let signer = Signer::new(secret, state.id);
        Ok(Self {
            rule: Rule::load(state.rule.as_deref()),
            consensus: Consensus::start(signer.clone(), &state, abstain_until, entries),
            abstain_until,
            submitter: Submitter::new(signer.key(), logs),
            pool: BTreeMap::new(),
            peers: BTreeMap::new(),
            due: VecDeque::new(),
            now,
            started: now,
            next_tick: now,
            next_resend: now + RESEND_INTERVAL,
            next_fetch: now,
            height_at_tick: state.height,
            output: Output::default(),
            signer,
            state,
        })
    }

    /// Returns the state after all commits, including those that [`Self::poll`] has not returned yet.
    #[must_use]
    pub fn state(&self) -> &LedgerState {
        &self.state
    }

    /// Returns the round of the current height.
    #[must_use]
    pub fn round(&self) -> u32 {
        self.consensus.round()
    }

    /// Returns the number of peers that have sent a message recently.
    #[must_use]
    pub fn reachable_peers(&self) -> usize {
        self.peers.values().filter(|it| it.is_reachable(self.now)).count()
    }

    /// Returns the number of blocks that must be decided before this member votes again.
    #[must_use]
    pub fn abstained_blocks(&self) -> u64 {
        self.abstain_until.saturating_sub(self.state.height - 1)
    }

    /// Returns whether this member and the peers that it has heard recently have enough stake to decide a block. It is
    /// assumed that they do until the peers have had time to connect.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        let own = (self.abstained_blocks() == 0).then(|| self.signer.key());
        let votes =
            |key| self.peers.get(&key).is_some_and(|it| it.is_reachable(self.now) && !it.abstains);
        self.now < self.started + UNREACHABLE_AFTER
            || self.state.is_quorum(|it| Some(it.profile.key) == own || votes(it.profile.key))
    }

    /// Returns whether the caller should read more of a log.
    #[must_use]
    pub fn has_room(&self, lane: Lane) -> bool {
        self.submitter.has_room(lane)
    }

    /// Queues the next record of one of the member's logs. Records that the ledger already has are skipped.
    pub fn submit(&mut self, lane: Lane, submission: Submission) {
        self.submitter.push(lane, submission);
    }

    /// Processes a frame from an authenticated peer. An invalid frame is ignored.
    pub fn receive(&mut self, now: Duration, from: MemberKey, frame: Vec<u8>) {
        self.now = now;
        self.peers.entry(from).or_default().heard = now;
        self.handle(from, frame);
        self.settle();
    }

    /// Runs timers, offers and proposes, and returns all effects since the last call. Call it after any other call that
    /// changes the member, and at [`Self::deadline`].
    pub fn poll(&mut self, now: Duration) -> Output {
        self.now = now;
        if now >= self.next_tick {
            self.tick();
        }
        loop {
            self.settle();
            self.offer_bundle();
            if self.consensus.wants_block() && !self.pool.is_empty() {
                let bundles = self.pool.values().cloned().collect();
                self.consensus.propose(self.state.build_block(bundles, &self.rule));
            } else if !self.consensus.poll_timers(now, self.proposal_outlook()) {
                return std::mem::take(&mut self.output);
            }
        }
    }

    /// Returns the time at which [`Self::poll`] has work without further input.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        self.consensus.deadline().map_or(self.next_tick, |it| it.min(self.next_tick))
    }

    fn handle(&mut self, from: MemberKey, frame: Vec<u8>) {
        let Ok(message) = borsh::from_slice::<Message>(&frame) else { return };
        let (height, is_active) = (message.height(), self.state.active(from).is_some());
        let peer = self.peers.entry(from).or_default();
        match message {
            Message::Status { height, has_bundle, abstains } => {
                (peer.height, peer.needs_bundle, peer.abstains) = (height, !has_bundle, abstains);
            }
            Message::Fetch(first) => {
                let end =
                    self.height_visible_to(from).min(first.saturating_add(TRANSFER_BLOCKS_MAX));
                self.output
                    .transfers
                    .extend((1..end).contains(&first).then_some((from, first..end)));
            }
            Message::Decided(blocks) => {
                if std::mem::take(&mut peer.owes_blocks) {
                    self.catch_up(&blocks);
                }
            }
            _ if !is_active => {}
            _ if height > self.state.height => peer.defer(height, frame),
            Message::Bundle(signed) => {
                if signed.bundle.member == from && signed.is_valid(&self.state) {
                    self.pool.insert(from, signed);
                }
            }
            _ if height < self.state.height => {}
            message => self.consensus.receive(message, |it| self.state.accepts(it, &self.rule)),
        }
    }

    /// Collects the output of consensus, commits decisions, and processes the frames that become due.
    fn settle(&mut self) {
        loop {
            self.collect();
            if let Some(decision) = self.consensus.take_decision() {
                self.commit(decision);
            } else if let Some((from, frame)) = self.due.pop_front() {
                self.handle(from, frame);
            } else {
                return;
            }
        }
    }

    fn collect(&mut self) {
        let (journal, messages) = self.consensus.take_output();
        self.output.journal.extend(journal);
        self.output.errors.extend(self.consensus.take_errors());
        self.submitter.evidence.extend(self.consensus.take_evidence());
        for message in &messages {
            self.broadcast(message, |_| true);
        }
    }

    fn commit(&mut self, decision: CertifiedBlock) {
        let rule = self.state.rule.clone();
        match self.state.apply(decision) {
            Ok(commit) => self.output.commits.push(commit),
            Err(error) => return self.output.errors.push(error),
        }
        let state = &self.state;
        if state.rule != rule {
            self.rule = Rule::load(state.rule.as_deref());
        }
        self.submitter.prune(state);
        self.pool.retain(|key, signed| {
            state.active(*key).is_some_and(|it| it.included_at == signed.bundle.after)
        });
        self.consensus =
            Consensus::start(self.signer.clone(), state, self.abstain_until, Vec::new());
        self.next_resend = self.now + RESEND_INTERVAL;
        for (key, peer) in &mut self.peers {
            self.due.extend(peer.take_due(state.height).map(|frame| (*key, frame)));
        }
    }

    fn catch_up(&mut self, blocks: &[Vec<u8>]) {
        let before = self.state.height;
        for (bytes, _) in blocks.iter().zip(0..TRANSFER_BLOCKS_MAX) {
            match borsh::from_slice::<CertifiedBlock>(bytes) {
                Ok(certified) if certified.quorum.height < self.state.height => {}
                Ok(certified) if self.consensus.is_decided(&certified) => {
                    self.collect();
                    self.commit(certified);
                }
                _ => break,
            }
        }
        if self.state.height > before {
            self.fetch();
        }
    }

    /// Requests blocks from a peer that is ahead. Peers take turns, so a faulty one cannot hold the member back.
    fn fetch(&mut self) {
        let (now, state) = (self.now, &self.state);
        let sources = self.peers.iter_mut().filter(|(key, peer)| {
            peer.height > state.height
                && state.member(**key).is_none_or(|it| it.stake > 0)
                && (!peer.owes_blocks || now >= peer.asked + FETCH_RETRY)
        });
        let Some((key, peer)) = sources.min_by_key(|it| it.1.asked) else {
            self.next_fetch = now;
            return;
        };
        (peer.asked, peer.owes_blocks, self.next_fetch) = (now, true, now + FETCH_TIMEOUT);
        self.output.frames.push((*key, encode(&Message::Fetch(state.height)).into()));
    }

    fn offer_bundle(&mut self) {
        let key = self.signer.key();
        let time_ms = u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX);
        // An idle ledger makes no blocks, so an abstention would never end.
        let needs_block = (1..=ABSTENTION_BLOCKS_MAX).contains(&self.abstained_blocks());
        if !self.pool.contains_key(&key)
            && let Some(bundle) = self.submitter.bundle(&self.state, time_ms, needs_block)
        {
            let signed = Arc::new(bundle.sign(&self.signer));
            self.pool.insert(key, Arc::clone(&signed));
            self.broadcast(&Message::Bundle(signed), |_| true);
        }
    }

    fn tick(&mut self) {
        let (now, height, own) = (self.now, self.state.height, self.signer.key());
        self.next_tick = now + TICK;
        self.send_heartbeats();
        // A peer that is one height ahead is normal while blocks are being decided.
        let is_stalled = std::mem::replace(&mut self.height_at_tick, height) == height;
        let is_behind = self.peers.values().any(|it| it.height > height + 1);
        if now >= self.next_fetch && (is_stalled || is_behind) {
            self.fetch();
        }
        if now >= self.next_resend {
            self.next_resend = now + RESEND_INTERVAL;
            self.consensus.rebroadcast();
            if let Some(signed) = self.pool.get(&own).cloned() {
                let lacks_it = |it: &Peer| it.needs_bundle && it.height == height;
                self.broadcast(&Message::Bundle(signed), |it| it.is_some_and(lacks_it));
            }
        }
    }

    /// Sends the height to the other members. Between a member and a former member, heartbeats continue only until both have
    /// the block of the removal, which either one may have decided first.
    fn send_heartbeats(&mut self) {
        let own = self.signer.key();
        let (is_active, abstains) = (self.state.active(own).is_some(), self.abstained_blocks() > 0);
        for member in self.state.members.iter().filter(|it| it.profile.key != own) {
            let key = member.profile.key;
            let (height, has_bundle) = (self.height_visible_to(key), self.pool.contains_key(&key));
            let is_behind = |it: &Peer| it.height < height && it.is_reachable(self.now);
            if (is_active && member.stake > 0) || self.peers.get(&key).is_some_and(is_behind) {
                self.output
                    .frames
                    .push((key, encode(&Message::Status { height, has_bundle, abstains }).into()));
            }
        }
    }

    /// Returns the height below which a peer may read blocks. A former member may read up to its removal.
    fn height_visible_to(&self, key: MemberKey) -> u64 {
        let member = self.state.member(key);
        member.map_or(0, |it| if it.stake > 0 { self.state.height } else { it.left_at + 1 })
    }

    fn proposal_outlook(&self) -> ProposalOutlook {
        let proposer = self.consensus.proposer();
        let heard = self.peers.get(&proposer).map_or(self.started, |it| it.heard);
        if self.pool.is_empty() {
            ProposalOutlook::Idle
        } else if proposer != self.signer.key() && self.now >= heard + UNREACHABLE_AFTER {
            ProposalOutlook::Unreachable
        } else {
            ProposalOutlook::Expected
        }
    }

    /// Sends a message to the other members that satisfy a condition.
    fn broadcast(&mut self, message: &Message, condition: impl Fn(Option<&Peer>) -> bool) {
        let (own, frame) = (self.signer.key(), Arc::<[u8]>::from(encode(message)));
        let keys = self.state.active_members().map(|it| it.profile.key);
        let recipients = keys.filter(|key| *key != own && condition(self.peers.get(key)));
        self.output.frames.extend(recipients.map(|key| (key, Arc::clone(&frame))));
    }
}
