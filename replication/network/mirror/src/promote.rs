//! `mirror promote`: moves the home of logs to this cluster.
//!
//! A planned promotion catches up, fences the old home, drains it, copies the group offsets and schemas, and opens the
//! mirror. At no time do both clusters accept writes. A forced promotion closes the mirror, clamps the group offsets, and opens the log
//! in a new generation. Each step runs for all logs before the next one, so that the logs move at nearly the same time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pyralog_client::{LogProperty, Offset};
use pyralog_formats::quantity::parse_duration;
use pyralog_network_program::cluster::{ClusterArgs, explain};
use pyralog_network_program::{Failure, Status, print, random};
use tokio::sync::watch;

use crate::copier::Copier;
use crate::deletions;
use crate::groups::{ClampedOffset, GroupCopier, clamp};
use crate::nodes::Nodes;
use crate::progress::Progress;
use crate::schemas::SchemaCopier;
use crate::selection::{Pattern, Selection, mirrored};
use crate::setup::{Link, LogPair, SettingsArgs};
use crate::site::{Site, Snapshot};
use crate::source::{CREDENTIALS_HELP, SourceArgs};
use crate::state::{MirrorRole, Role};
use crate::status::age;

/// The number of logs, and of partitions in each log, that are copied at the same time.
const CONCURRENCY: usize = 16;

/// The number of attempts to change the state of a log. Each conflict takes another process a whole interval.
const ATTEMPTS_MAX: u32 = 10;

/// The arguments of `mirror promote`.
#[derive(Debug, clap::Args)]
#[command(after_help = CREDENTIALS_HELP)]
pub struct PromoteArgs {
    /// Mirrors to promote. A name that ends with * selects a prefix
    #[arg(value_name = "LOG", required = true, value_parser = Pattern::parse)]
    patterns: Vec<Pattern>,
    /// Promote without the old home. This starts a new generation, which lacks the records that were not copied yet
    #[arg(long, conflicts_with = "source", required_unless_present = "source")]
    force: bool,
    /// Do not copy or clamp the offsets of consumer groups
    #[arg(long)]
    no_groups: bool,
    /// Do not copy the schema registry
    #[arg(long, conflicts_with = "force")]
    no_schemas: bool,
    /// Do not wait until this node of the old home confirms the fence. It must stay stopped until producers have left that cluster
    #[arg(long, value_name = "ID", conflicts_with = "force")]
    ignore_node: Vec<u64>,
    /// Time to wait for the open transactions of the fenced home, and for its last records
    #[arg(long, value_name = "DURATION", default_value = "5min", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// Copies what the readers of the promoted logs need besides the records.
struct MetadataCopier {
    groups: Option<GroupCopier>,
    schemas: Option<SchemaCopier>,
}

impl MetadataCopier {
    async fn copy(&mut self, link: &Link, pairs: &[LogPair]) -> Result<(), Failure> {
        if let Some(schemas) = self.schemas.as_mut().filter(|_| !pairs.is_empty()) {
            schemas.copy(link).await?;
        }
        let Some(groups) = &mut self.groups else { return Ok(()) };
        groups.refresh(link).await?;
        for pair in pairs {
            groups.copy(&link.local, pair).await?;
        }
        Ok(())
    }
}

pub(crate) async fn run(arguments: PromoteArgs) -> Result<(), Failure> {
    let local = Site::local(arguments.cluster.connect().await?);
    let selected = mirrored(&local, &arguments.patterns).await?;
    if selected.is_empty() {
        return Err(Failure::failed("no mirror of this cluster matches"));
    }
    let mut logs = Vec::new();
    for (log, state) in &selected {
        if state.role == Role::Home {
            print(format!("{log}: this cluster is already the home"))?;
        } else {
            logs.push(log.clone());
        }
    }
    let has_prefix = arguments.patterns.iter().any(|it| matches!(it, Pattern::Prefix(_)));
    if logs.is_empty() && !has_prefix {
        return Ok(());
    }
    if arguments.force {
        return force_all(&local, &logs, &arguments).await;
    }
    let hint = "if the old home is lost, promote with --force";
    let source = arguments.source.connect(&local).await;
    let source =
        source.map_err(|it| if it.status() == Status::Unavailable { it.hint(hint) } else { it })?;
    let selection = Selection::of(&source, &arguments.patterns).await?;
    for log in selection.logs.iter().filter(|log| selected.iter().all(|it| it.0 != **log)) {
        // The source may mirror a log of this cluster, such as one that `rejoin` has created.
        if source.snapshot(log).await?.facts.state.role != Role::Home {
            continue;
        }
        let text = format!("the source has the log {log}, which has no mirror here");
        return Err(
            Failure::failed(text).hint("run `mirror follow` first, or name the logs to promote")
        );
    }
    for (log, reason) in selection.rejected {
        print(format!("{log}: stays in the source, because {reason}"))?;
    }
    let security = arguments.source.security().map_err(explain)?;
    let nodes = Nodes::of(&source, security, &arguments.ignore_node).await?;
    nodes.confirm(&[]).await?;
    let settings = SettingsArgs { encrypt: None, keep_settings: true };
    let link = Link { local, source, keys: arguments.source.keys.clone(), settings };
    // This first pass also finds missing permissions while the old home still accepts writes.
    let pairs = for_each(&logs, |log| catch_up(&link, log)).await?;
    let mut metadata = MetadataCopier {
        groups: (!arguments.no_groups).then(GroupCopier::default),
        schemas: (!arguments.no_schemas).then(SchemaCopier::default),
    };
    Box::pin(metadata.copy(&link, &pairs)).await?;
    Box::pin(hand_over(&link, &nodes, &logs, metadata, arguments.timeout)).await.map_err(|failure| {
        failure.hint(
            "the old home may be fenced: repeat this command; to cancel the promotion, run `promote --force` on the old home",
        )
    })
}

async fn hand_over(
    link: &Link,
    nodes: &Nodes,
    logs: &[String],
    mut metadata: MetadataCopier,
    timeout: Duration,
) -> Result<(), Failure> {
    for_each(logs, |log| fence_home(link, log)).await?;
    nodes.confirm(logs).await?;
    let pairs = for_each(logs, |log| drain(link, log, timeout)).await?;
    Box::pin(metadata.copy(link, &pairs)).await?;
    for log in logs {
        Box::pin(open(link, log)).await.map_err(|it| it.with_context(log))?;
    }
    Ok(())
}

/// Makes a drained mirror the home. A process that follows another mirror of the log may change its state at any time.
async fn open(link: &Link, log: &str) -> Result<(), Failure> {
    let mut attempts = 0;
    let local = loop {
        let local = Box::pin(check_handover(link, log)).await?.0.local;
        attempts += 1;
        match link.local.set_state(&local, &local.facts.state.with_role(Role::Home), "").await {
            Err(it) if it.status() == Status::ConditionFailed && attempts < ATTEMPTS_MAX => {}
            opened => break opened.map(|()| local)?,
        }
    };
    let outcome = match Progress::load(&link.local, &local).await?.missed {
        0 => "no record was lost".to_owned(),
        missed => format!("the old home deleted {missed} offsets before they were copied"),
    };
    let generation = local.facts.state.generation().number;
    print(format!("{log}: this cluster is now the home, in generation {generation}; {outcome}"))
}

/// Copies the records that the source has now. Returns the logs after the copy.
async fn catch_up(link: &Link, log: &str) -> Result<LogPair, Failure> {
    let read_us = link.local.client.now().get();
    let (pair, _) = check_handover(link, log).await?;
    let progress = Arc::new(watch::Sender::new(Progress::load(&link.local, &pair.local).await?));
    let (before, copier) =
        (progress.borrow().clone(), Copier::new(link, &pair, Arc::clone(&progress)));
    let tasks = pair.source.partitions().map(|partition| {
        let task = Box::pin(copier.copy(partition, Offset::ZERO, pair.source.high(partition)));
        async move { task.await.map_err(|it| it.with_context(&format!("partition {partition}"))) }
    });
    stream::iter(tasks).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    deletions::check(link, &pair.source, read_us, &progress).await?;
    let progress = progress.borrow().clone();
    if progress != before {
        progress.save(&link.local, &pair.local).await?;
    }
    deletions::problem(log, progress.deleted_keys).map_or(Ok(()), Err)?;
    Ok(check_handover(link, log).await?.0)
}

/// Checks that the source is the home, or was fenced for this mirror. Returns the logs and the mirror's ticket.
async fn check_handover(link: &Link, log: &str) -> Result<(LogPair, u64), Failure> {
    let concurrent = || Failure::failed("another process has promoted the log");
    let pair = link.prepare(log).await?.ok_or_else(concurrent)?;
    let Role::Mirror(MirrorRole { ticket, .. }) = pair.local.facts.state.role else {
        return Err(concurrent());
    };
    match pair.source.facts.state.role {
        Role::Home => Ok((pair, ticket)),
        Role::Mirror(role) if role.successor == Some(ticket) => Ok((pair, ticket)),
        _ => Err(Failure::failed("the source is not the home of the log")
            .hint("pass the current home as --source")),
    }
}

async fn fence_home(link: &Link, log: &str) -> Result<(), Failure> {
    let (LogPair { source, .. }, ticket) = check_handover(link, log).await?;
    let own_ticket = u64::from_le_bytes(random());
    let role =
        Role::Mirror(MirrorRole { ticket: own_ticket, prefix_of: None, successor: Some(ticket) });
    if source.facts.state.role == Role::Home {
        let state = source.facts.state.with_role(role);
        link.source.set_state(&source, &state, &link.local.address()).await?;
    }
    link.source.await_fence(&source, role).await
}

/// Copies all records of a fenced source.
async fn drain(link: &Link, log: &str, timeout: Duration) -> Result<LogPair, Failure> {
    link.source.settled(log, timeout).await?;
    let late = || Failure::new(Status::Unavailable, "the last records did not arrive in time");
    let pair = tokio::time::timeout(timeout, Box::pin(catch_up(link, log)))
        .await
        .map_err(|_| late())??;
    let is_fenced = pair.source.facts.state.role != Role::Home;
    if is_fenced && pair.local.highs() == pair.source.facts.ends {
        return Ok(pair);
    }
    Err(Failure::failed("the logs have different end offsets after the drain"))
}

/// Promotes logs without their old home. A log that fails does not keep the others read-only.
async fn force_all(local: &Site, logs: &[String], arguments: &PromoteArgs) -> Result<(), Failure> {
    let closed = for_each(logs, |log| async move { Ok(close(local, log).await) }).await?;
    let mut outcome = Ok(());
    for (log, mut promoted) in logs.iter().zip(closed) {
        if promoted.is_ok() {
            promoted = force(local, log, arguments).await;
        }
        if let Err(failure) = promoted {
            print(format!("{log}: not promoted: {}", failure.message()))?;
            outcome = outcome.and(Err(failure.with_context(log)));
        }
    }
    outcome
}

/// Makes a mirror reject copied batches too, because a process may still be following the old home.
async fn close(local: &Site, log: &str) -> Result<(), Failure> {
    let mirror = local.snapshot(log).await?;
    if let Role::Mirror(_) = mirror.facts.state.role {
        let source = mirror.properties.iter().find(|it| it.name == LogProperty::MIRROR);
        let state = mirror.facts.state.with_role(Role::Promoting);
        local.set_state(&mirror, &state, source.map_or("", |it| &it.value)).await?;
    }
    local.await_fence(&mirror, Role::Promoting).await
}

async fn force(local: &Site, log: &str, arguments: &PromoteArgs) -> Result<(), Failure> {
    let mirror = local.settled(log, arguments.timeout).await?;
    if mirror.facts.state.role != Role::Promoting {
        return Err(Failure::failed("another process has promoted the log"));
    }
    let clamped = if arguments.no_groups { Vec::new() } else { clamp(local, &mirror).await? };
    // The report comes first, because a repeated command does not print it once the log is open.
    report_losses(local, &mirror, &Progress::load(local, &mirror).await?)?;
    for ClampedOffset { group, partition, original, next } in clamped {
        print(format!(
            "{log}: group {group} had reached offset {original} in partition {partition}, and resumes at {next}"
        ))?;
    }
    let state =
        mirror.facts.state.with_new_generation(u64::from_le_bytes(random()), mirror.highs());
    local.set_state(&mirror, &state, "").await?;
    print(format!(
        "{log}: this cluster is now the home, in generation {}",
        state.generation().number
    ))
}

fn report_losses(local: &Site, mirror: &Snapshot, progress: &Progress) -> Result<(), Failure> {
    let log = mirror.name();
    for partition in 0..mirror.facts.ends.len().max(progress.source_ends.len()) {
        let end = mirror.facts.end(partition);
        let known = progress.source_ends.get(partition).map_or(0, |it| it.saturating_sub(end));
        let lost = if known == 0 {
            "no loss is known".to_owned()
        } else {
            format!("at least {known} later offsets of the old home are lost")
        };
        print(format!("{log}: partition {partition} continues at offset {end}; {lost}"))?;
    }
    if progress.missed > 0 {
        print(format!(
            "{log}: the old home deleted {} earlier offsets before they were copied",
            progress.missed
        ))?;
    }
    if let Some(problem) = deletions::problem(log, progress.deleted_keys) {
        print(format!("{log}: {}", problem.message()))?;
    }
    if progress.is_indirect {
        return print(format!(
            "{log}: the source was itself a mirror, so any number of the home's later records may also be lost"
        ));
    }
    match age(local, progress).map(pyralog_formats::quantity::duration_human) {
        Some(age) => print(format!(
            "{log}: records written after the last contact, {age} ago, may also be lost"
        )),
        None => print(format!("{log}: the end offsets of the old home are unknown")),
    }
}

/// Runs a step for each log, and returns the results in order.
async fn for_each<'a, T, F: Future<Output = Result<T, Failure>>>(
    logs: &'a [String],
    step: impl Fn(&'a str) -> F,
) -> Result<Vec<T>, Failure> {
    let steps = logs.iter().map(|log| {
        let result = Box::pin(step(log));
        async move { result.await.map_err(|failure| failure.with_context(log)) }
    });
    stream::iter(steps).buffered(CONCURRENCY).try_collect().await
}
