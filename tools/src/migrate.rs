//! `pyralog migrate`: copies topics and consumer groups from a running Kafka cluster, preserving offsets. For
//! Redis, see [`redis`].
//!
//! The destination log itself stores the progress: each batch carries its offsets, and the server accepts a batch only
//! if it starts at the end of the log. A killed migration therefore resumes where it stopped, without duplicates. Dual
//! writes to Kafka and Pyralog are not an alternative: without a common order the two logs would diverge, and committed
//! offsets would be meaningless.

mod connector;
mod copy;
mod groups;
mod partition;
mod redis;
mod topic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use pyralog_formats::quantity::counted;
use pyralog_kafka::source::{SourceError, Topology};
use pyralog_text::exit::{Failure, Status};
use serde_json::json;

use crate::args::{MigrateCommand, MigrateKafkaArgs};
use crate::connect::{check_address, connect};
use crate::output::{Output, TextStyle, plain};
use crate::progress::Progress;
use crate::progress::interrupt::set_on_interrupt;
use crate::session::Session;
use crate::stopwatch::pause;
use connector::Connector;
use copy::{
    BrokerConnection, BrokerConnector, MigrationContext, MigrationProgress, assign_to_workers,
};
use groups::GroupCopyResult;
use partition::MigrationError;
use topic::{TopicMigration, tombstone_retention};

/// Maximum number of attempts to find a partition's leader while the copy makes no progress.
const LEADER_ATTEMPTS_MAX: u32 = 10;
const LEADER_RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The number of request timeouts for which a broker may return no records although it has some. With the default
/// timeout, this outlasts the 11 s over which Kafka measures its quotas.
const EMPTY_FETCH_TIMEOUTS: u32 = 3;

/// Runs `migrate`.
///
/// # Errors
/// Fails if any data could not be copied. Running the command again resumes the migration.
pub(crate) fn run(session: &Session, command: &MigrateCommand) -> Result<(), Failure> {
    match command {
        MigrateCommand::Kafka(args) => kafka(session, args),
        MigrateCommand::Redis(args) => redis::run(session, args),
    }
}

fn unreachable(address: &str, error: &SourceError) -> Failure {
    let text = plain(&format!("Kafka at {address}: {error}"));
    match error {
        SourceError::Login(_) => Failure::failed(text)
            .hint("check --from-user, --from-mechanism and PYRALOG_FROM_PASSWORD"),
        _ => Failure::new(Status::Unavailable, text),
    }
}

/// Connects to the first broker that responds, and returns the connection and the cluster's topology.
fn connect_to_any_broker(
    args: &MigrateKafkaArgs,
    brokers: &BrokerConnector,
) -> Result<(BrokerConnection, Topology), Failure> {
    let topics = (!args.topics.is_empty()).then_some(&*args.topics);
    let mut failure = Failure::usage("--from requires at least one broker address");
    for address in &args.from {
        check_address(address)?;
        let found = brokers.open(address).and_then(|mut source| {
            let topology = source.topology(topics)?;
            Ok((source, topology))
        });
        match found {
            Ok(found) => return Ok(found),
            Err(error) => failure = unreachable(address, &error),
        }
    }
    Err(failure)
}

fn kafka(session: &Session, args: &MigrateKafkaArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let (client, output) = (&connected.client, session.output);
    let connector = Connector::new(&args.source, connected.config.request_timeout)?;
    let brokers = &BrokerConnector { connector, mechanism: args.from_mechanism };
    let stop = Arc::new(AtomicBool::new(false));
    // A second signal terminates the process immediately, which is safe.
    set_on_interrupt(&stop)?;
    let (mut source, topology) = connect_to_any_broker(args, brokers)?;
    if let Some(unknown) = args.topics.iter().find(|name| !topology.topics.contains_key(*name)) {
        return Err(Failure::usage(format!("Kafka has no topic {}", plain(unknown))));
    }
    let settings = source.settings(topology.topics.keys().cloned());
    let settings: BTreeMap<_, _> =
        settings.map_err(|error| unreachable(&args.from[0], &error))?.into_iter().collect();
    let mut topics = BTreeMap::new();
    for (name, leaders) in &topology.topics {
        let settings = settings.get(name).map_or(&[][..], |settings| settings);
        topics.insert(name.clone(), TopicMigration::prepare(client, name, leaders.len(), settings));
    }
    let retentions =
        settings.iter().filter_map(|(name, it)| Some((name.clone(), tombstone_retention(it)?)));
    let work = MigrationContext {
        client,
        brokers,
        follows: args.follow,
        skips_unsupported: args.skip_unfit,
        patience: connected.config.request_timeout.saturating_mul(EMPTY_FETCH_TIMEOUTS),
        tombstone_retentions: retentions.collect(),
        stop: &stop,
        has_moved: AtomicBool::new(false),
        counts: MigrationProgress::default(),
    };
    copy_all(&work, args, output, topology, &mut topics)?;
    if stop.load(Relaxed) && !args.follow {
        let failure = Failure::new(Status::Interrupted, "stopped");
        return Err(failure.hint("run the command again: it resumes where it stopped"));
    }
    let (_, topology) = connect_to_any_broker(args, brokers)?;
    for (name, leaders) in &topology.topics {
        let topic = topics.entry(name.clone()).or_default();
        topic.has_grown = leaders.len() > topic.partitions;
    }
    let groups = groups::copy(client, &topology, &topics, brokers)?;
    report(output, &topics, &groups)
}

/// Copies all partitions, and retries if their leaders change during the copy.
fn copy_all(
    work: &MigrationContext<'_>,
    args: &MigrateKafkaArgs,
    output: Output,
    mut topology: Topology,
    topics: &mut BTreeMap<String, TopicMigration>,
) -> Result<(), Failure> {
    let mut tries = 0;
    let mut progress = Progress::start(output, "copying", (!args.follow).then_some(0), false);
    let mut told = 0;
    loop {
        topology.topics.retain(|name, leaders| {
            let topic = topics.get(name).filter(|it| it.problem.is_none());
            topic.inspect(|it| leaders.truncate(it.partitions)).is_some()
        });
        let before = work.counts.done.load(Relaxed);
        work.has_moved.store(false, Relaxed);
        let outcomes = std::thread::scope(|scope| {
            let threads = assign_to_workers(&topology).into_iter();
            let threads =
                threads.map(|(address, parts)| scope.spawn(move || work.copy(&address, parts)));
            copy::join(threads.collect(), || {
                let MigrationProgress { all, done, records, bytes } = &work.counts;
                let done = done.load(Relaxed);
                if std::mem::replace(&mut told, done) != done {
                    progress.set_total(all.load(Relaxed));
                    progress.update_progress(done, records.load(Relaxed), bytes.load(Relaxed));
                }
            })
        });
        let mut moved = None;
        for topic in topics.values_mut() {
            (topic.counts.waiting, topic.counts.older) = (0, 0);
        }
        for outcome in outcomes {
            let (name, partition) = outcome.part;
            let Some(topic) = topics.get_mut(&name) else { continue };
            topic.counts.add(outcome.counts);
            match outcome.error {
                Some(MigrationError::Source(error)) if error.has_moved() => moved = Some(error),
                Some(trouble) => {
                    let failure = Failure::from(trouble);
                    topic.problem = Some(failure.with_context(&format!("partition {partition}")));
                }
                None => {}
            }
        }
        let Some(error) = moved.filter(|_| !work.stop.load(Relaxed)) else { break };
        tries = if work.counts.done.load(Relaxed) > before { 0 } else { tries + 1 };
        if tries == LEADER_ATTEMPTS_MAX {
            return Err(unreachable(&args.from.join(","), &error));
        }
        pause(LEADER_RETRY_BACKOFF);
        // If the lookup fails, the old topology is kept, because the next attempt may succeed.
        topology =
            connect_to_any_broker(args, work.brokers).map_or(topology, |(_, topology)| topology);
    }
    progress.finish();
    Ok(())
}

fn report(
    output: Output,
    topics: &BTreeMap<String, TopicMigration>,
    groups: &[GroupCopyResult],
) -> Result<(), Failure> {
    if output.json() {
        let group = |it: &GroupCopyResult| json!({ "group": it.name, "members_in_kafka": it.members, "ahead_of_kafka": it.is_ahead, "problem": it.problem });
        output.document(&json!({
            "topics": topics.iter().map(|(name, topic)| topic.json(name)).collect::<Vec<_>>(),
            "groups": groups.iter().map(group).collect::<Vec<_>>(),
        }))?;
    } else {
        let rows: Vec<_> = topics.iter().map(|(name, topic)| topic.row(name)).collect();
        output.table(&["TOPIC", "PARTITIONS", "NEW RECORDS", "STATE"], &rows)?;
        for note in topics.iter().flat_map(|(name, topic)| topic.notes(name)) {
            output.note(&note);
        }
        for group in groups {
            if let Some(problem) = &group.problem {
                output.note(&format!("group {}: not copied: {problem}", plain(&group.name)));
            } else if group.is_ahead {
                let text = "keeps its offsets, which are ahead of those in Kafka; `pyralog group reset` moves them back";
                output.note(&format!("group {}: {text}", plain(&group.name)));
            }
        }
        if topics.is_empty() {
            output.note("Kafka lists no topics: it has none, or this user may not describe them");
        } else if groups.is_empty() && topics.values().all(|it| it.problem.is_none()) {
            output.note("no consumer group has read these topics");
        }
        let copied = groups.iter().filter(|group| group.problem.is_none() && !group.is_ahead);
        let reading: Vec<_> = copied.clone().filter(|group| group.members > 0).collect();
        let names: Vec<_> = copied.map(|group| plain(&group.name)).collect();
        if !names.is_empty() {
            let done = output.paint(TextStyle::Good, "copied");
            output.line(&format!("{done} the committed offsets of {}", names.join(", ")))?;
        }
        if !reading.is_empty() {
            let names: Vec<_> = reading.iter().map(|group| plain(&group.name)).collect();
            let text = "these groups are still reading from Kafka; stop them and run this command again \
                 before they switch to Pyralog";
            output.note(&format!("{text}: {}", names.join(", ")));
        }
    }
    let failed = topics.values().filter_map(|topic| topic.problem.as_ref());
    let Some(first) = failed.clone().next() else { return Ok(()) };
    let text =
        format!("{} could not be copied completely", counted(failed.count() as u64, "topic"));
    Err(Failure::new(first.status(), text))
}
