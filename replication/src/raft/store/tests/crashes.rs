//! Crash tests. Several Raft groups write while a process crash or a power failure hits an arbitrary disk call. This
//! repeats over several restarts on one disk. The recovered state must match a prefix of all changes, and that prefix
//! must include every acknowledged change.

use std::cell::RefCell;

use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::Crash;

use super::*;

const GROUPS: u32 = 3;

/// The number of changes per Raft group in one run of the process.
const STEPS: usize = 40;

/// Sizes that are small enough for each run to rewrite the log several times, and for each rewrite to need several
/// batches.
const SIZES: Sizes = Sizes { batch_bytes_max: 2 << 10, growth_bytes: 16 << 10 };

/// The expected state of a Raft group, derived from the requested changes.
#[derive(Clone, Debug, Default, PartialEq)]
struct Expected {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: Vec<EntryOf<Types>>,
}

/// A change to one Raft group.
#[derive(Clone, Debug)]
enum Step {
    Vote(u64),
    Append(EntryOf<Types>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this one.
    Purge(LogIdOf<Types>),
    Remove,
}

impl Expected {
    fn take(&mut self, step: &Step) {
        match step {
            Step::Vote(term) => self.vote = Some(vote(*term)),
            Step::Append(entry) => self.entries.push(entry.clone()),
            Step::Truncate(from) => self.entries.retain(|entry| entry.log_id.index < *from),
            Step::Purge(last) => {
                self.entries.retain(|entry| entry.log_id.index > last.index);
                self.purged = Some(*last);
            }
            Step::Remove => *self = Self::default(),
        }
    }

    fn last(&self) -> Option<LogIdOf<Types>> {
        self.entries.last().map(|entry| entry.log_id).or(self.purged)
    }

    async fn found(mut log: GroupLog) -> Self {
        let state = log.get_log_state().await.unwrap();
        let found = Self {
            vote: log.read_vote().await.unwrap(),
            purged: state.last_purged_log_id,
            entries: log.try_get_log_entries(..).await.unwrap(),
        };
        assert_eq!(state.last_log_id, found.last());
        found
    }
}

type Groups = [Expected; GROUPS as usize];

/// The changes that were requested for all Raft groups.
#[derive(Default)]
struct History {
    /// The state that the last restart recovered.
    start: Groups,
    /// The state after all steps.
    now: Groups,
    /// The steps since the last restart, in order.
    steps: Vec<(usize, Step)>,
    /// The number of steps that were acknowledged.
    acknowledged: usize,
    /// The highest term of any vote.
    term: u64,
}

impl History {
    /// Records a step of a Raft group, and returns the total number of steps.
    fn note(&mut self, group: usize, step: Step) -> usize {
        self.now[group].take(&step);
        self.steps.push((group, step));
        self.steps.len()
    }

    /// Checks the recovered state, and uses it as the starting state of the next run.
    fn resume(&mut self, found: Groups) {
        let mut groups = self.start.clone();
        let mut taken = 0;
        while taken < self.acknowledged || groups != found {
            let (group, step) = self.steps.get(taken).unwrap_or_else(|| {
                panic!("no {} first steps or more lead to {found:?}", self.acknowledged)
            });
            groups[*group].take(step);
            taken += 1;
        }
        (self.start, self.now) = (found.clone(), found);
        self.acknowledged = 0;
        self.steps.clear();
    }
}

/// Applies random changes to one Raft group until the process ends.
async fn write(store: RaftStore, group: u32, seed: u64, history: Rc<RefCell<History>>) {
    let mut random = Rng::with_seed(seed);
    let mut below = move |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
    let (id, at) = (GroupId::new(group), group as usize);
    let mut log = store.group(id);
    for _ in 0..STEPS {
        let now = history.borrow().now[at].clone();
        let next = now.last().map_or(0, |last| last.index + 1);
        let note = |step| history.borrow_mut().note(at, step);
        let noted = match below(10) {
            0 | 1 => {
                let term = history.borrow().term + 1;
                history.borrow_mut().term = term;
                let noted = note(Step::Vote(term));
                log.save_vote(&vote(term)).await.unwrap();
                noted
            }
            2 if !now.entries.is_empty() => {
                let kept = below(now.entries.len() + 1);
                let after = kept.checked_sub(1).map(|last| now.entries[last].log_id).or(now.purged);
                let noted = note(Step::Truncate(after.map_or(0, |after| after.index + 1)));
                log.truncate_after(after).await.unwrap();
                noted
            }
            3 if !now.entries.is_empty() => {
                let last = now.entries[below(now.entries.len())].log_id;
                store.save_snapshot(id, snapshot(last)).await.unwrap();
                note(Step::Purge(last));
                log.purge(last).await.unwrap();
                continue;
            }
            4 if below(8) == 0 => {
                let noted = note(Step::Remove);
                store.remove(id).await.unwrap();
                noted
            }
            _ => {
                let term = history.borrow().term;
                let count = below(4) as u64 + 1;
                let entries: Vec<_> =
                    (next..next + count).map(|index| entry(term, index, below(900))).collect();
                let mut noted = 0;
                for entry in &entries {
                    noted = note(Step::Append(entry.clone()));
                }
                append(&mut log, entries).await.unwrap();
                noted
            }
        };
        let mut history = history.borrow_mut();
        history.acknowledged = history.acknowledged.max(noted);
    }
}

async fn live(history: Rc<RefCell<History>>, seed: u64) {
    let store = try_open(SIZES).await.unwrap();
    let logs = (0..GROUPS).map(|group| store.group(GroupId::new(group)));
    let found = join_all(logs.map(Expected::found)).await;
    history.borrow_mut().resume(found.try_into().unwrap());
    let writers = (0..GROUPS)
        .map(|group| write(store.clone(), group, seed + u64::from(group), Rc::clone(&history)));
    join_all(writers).await;
    store.close().await;
    let mut history = history.borrow_mut();
    history.acknowledged = history.steps.len();
}

#[test]
fn a_removed_group_leaves_nothing_wherever_the_power_fails() {
    const GROUP: GroupId = GroupId::new(3);
    for calls in 0.. {
        let host = Rc::new(Host::new(calls));
        let outside = Rc::clone(&host);
        let survived = host.run_process(move || {
            let host = Rc::clone(&outside);
            async move {
                let store = open().await;
                store.save_snapshot(GROUP, snapshot(log_id(1, 6))).await.unwrap();
                store.group(GROUP).purge(log_id(1, 6)).await.unwrap();
                host.sim.crash_after_calls(host.node, calls, Crash::Power);
                store.remove(GROUP).await.unwrap();
            }
        });
        assert!(host.run_process(|| async {
            let store = open().await;
            let is_there = store.snapshot(GROUP).is_some();
            assert_eq!(store.groups(), if is_there { vec![GROUP] } else { vec![] });
            store.close().await;
        }));
        if survived {
            return;
        }
    }
}

#[test]
fn nothing_acknowledged_is_lost_wherever_the_power_fails() {
    for seed in 0..24 {
        let host = Host::new(seed);
        let history = Rc::new(RefCell::new(History::default()));
        let mut random = Rng::with_seed(seed);
        for life in 0..6 {
            if life < 4 {
                let crash = if random.below(3) == 0 { Crash::Process } else { Crash::Power };
                host.sim.crash_after_calls(host.node, random.below(400), crash);
            }
            let begin = random.next_u64() >> 1;
            let ended = host.run_process(|| live(Rc::clone(&history), begin));
            assert!(ended || life < 4, "{:?}", host.sim.panics());
            assert_eq!(host.sim.panics(), [], "seed {seed}, life {life}");
        }
    }
}
