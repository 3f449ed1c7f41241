//! `mirror rejoin`: turns a log into a mirror, and keeps the records that the source lacks in a separate log.
//!
//! The server cannot remove the end of a log. A diverged log is therefore deleted, once its diverged records are safe, and
//! copied again. The separate log is named after the id of the diverged log, so a repeated command continues the same copy.

use std::ops::Range;
use std::time::Duration;

use pyralog_client::{Integrity, LogConfig, Offset, PartitionId, Retention};
use pyralog_formats::quantity::parse_duration;
use pyralog_network_program::cluster::ClusterArgs;
use pyralog_network_program::{Failure, print};
use pyralog_wire::limits::NAME_BYTES_MAX;

use crate::comparison::first_difference;
use crate::copier::{Copier, Endpoint};
use crate::deletions;
use crate::metrics::CopyCounters;
use crate::progress::SharedProgress;
use crate::selection::{Pattern, Selection};
use crate::setup::{Link, LogPair, SettingsArgs, explain, is_compatible, unless_existing};
use crate::site::{At as _, Site, Snapshot};
use crate::source::{CREDENTIALS_HELP, SourceArgs};
use crate::state::{Obstacle, Plan, Role, plan};

/// The arguments of `mirror rejoin`.
#[derive(Debug, clap::Args)]
#[command(after_help = CREDENTIALS_HELP)]
pub struct RejoinArgs {
    /// Logs of the source to follow again. A name that ends with * selects a prefix
    #[arg(value_name = "LOG", required = true, value_parser = Pattern::parse)]
    patterns: Vec<Pattern>,
    /// Replace a writable log that has records, although the source is not known to be its successor
    #[arg(short, long)]
    yes: bool,
    /// Time to wait for the open transactions of a log
    #[arg(long, value_name = "DURATION", default_value = "5min", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// Saves records of a log that is about to be deleted.
struct AsideCopy<'a> {
    site: &'a Site,
    log: &'a Snapshot,
    master_key: Option<&'a str>,
}

pub(crate) async fn run(arguments: RejoinArgs) -> Result<(), Failure> {
    let local = Site::local(arguments.cluster.connect().await?);
    let source = arguments.source.connect(&local).await?;
    let selection = Selection::of(&source, &arguments.patterns).await?;
    selection.check(&arguments.patterns)?;
    if selection.logs.is_empty() {
        return Err(Failure::failed("no log of the source matches"));
    }
    let link = Link {
        local,
        source,
        keys: arguments.source.keys.clone(),
        settings: arguments.settings.clone(),
    };
    for log in &selection.logs {
        let mut result = Box::pin(rejoin(&link, log, &arguments)).await;
        // The server may still have been deleting the log for a run that was killed.
        if result.is_err() && matches!(link.local.find(log).await, Ok(None)) {
            result = Box::pin(rejoin(&link, log, &arguments)).await;
        }
        result.map_err(|it| it.with_context(log))?;
    }
    Ok(())
}

async fn rejoin(link: &Link, log: &str, arguments: &RejoinArgs) -> Result<(), Failure> {
    if let Some(local) = link.local.find(log).await? {
        let source = link.source.snapshot(log).await?;
        match plan(&local.facts, &source.facts) {
            Plan::StayHome => {
                return print(format!("{log}: this cluster is the home, so nothing was changed"));
            }
            Plan::Reject(it @ (Obstacle::OutdatedSource | Obstacle::UnfinishedPromotion)) => {
                return Err(explain(it, log));
            }
            Plan::Reject(_)
                if local.facts.state.role == Role::Home
                    && !arguments.yes
                    && offsets(&local) > 0 =>
            {
                let text = format!(
                    "this would replace the writable log at {} ({} offsets) with a mirror of the log at {} ({} offsets)",
                    link.local.address(),
                    offsets(&local),
                    link.source.address(),
                    offsets(&source)
                );
                return Err(Failure::usage(text)
                    .hint("check --server and --source, and confirm with --yes"));
            }
            _ if local.facts.state.role == Role::Home => link.fence(&local).await?,
            _ => {}
        }
        link.local.await_fence(&local, Role::mirror(0)).await?;
        let local = link.local.settled(log, arguments.timeout).await?;
        Box::pin(repair(link, &LogPair { local, source: link.source.snapshot(log).await? }))
            .await?;
    }
    Box::pin(link.prepare(log)).await?;
    print(format!("{log}: the log is a mirror, and `pyralog network mirror follow` can fill it"))
}

fn offsets(log: &Snapshot) -> u64 {
    log.facts.ends.iter().copied().fold(0, u64::saturating_add)
}

/// Replaces a fenced log with an empty mirror, unless the source can continue it.
async fn repair(link: &Link, pair: &LogPair) -> Result<(), Failure> {
    let LogPair { local, source } = pair;
    let log = local.name();
    let (mut diverged, mut expired) = (Vec::new(), Vec::new());
    let mut needs_rebuild = !is_compatible(local.description.config, source.description.config);
    for partition in local.partitions() {
        let (low, fork) = (local.low(partition), find_fork(link, pair, partition).await?);
        needs_rebuild |= fork < local.high(partition);
        diverged.push((partition, fork.max(low)..local.high(partition)));
        expired.push((partition, low..source.low(partition).min(fork)));
    }
    if !needs_rebuild && deletions::count(link, source).await? == 0 {
        return Ok(());
    }
    let wrapped = link.local.client.wrapped_key(log, local.description.id).await.at(&link.local)?;
    let master_key = wrapped.map(|it| it.master);
    let aside = AsideCopy { site: &link.local, log: local, master_key: master_key.as_deref() };
    aside.keep("diverged", Retention::default(), diverged).await?;
    // The new mirror cannot get the records that the source has already deleted.
    let retention =
        Retention { local_age_ms: 0, local_bytes: 0, ..local.description.config.retention };
    aside.keep("expired", retention, expired).await?;
    let now = link.local.snapshot(log).await?.facts;
    if (now.identity, &now.ends) != (local.facts.identity, &local.facts.ends)
        || now.state.role == Role::Home
    {
        return Err(
            Failure::failed("another process has changed the log").hint("repeat this command")
        );
    }
    link.local.client.delete_log(log).await.at(&link.local)?;
    link.create(source, link.settings.encrypt.clone().or(master_key)).await
}

/// Returns the offset from which the local records are not part of the source's log.
async fn find_fork(link: &Link, pair: &LogPair, partition: PartitionId) -> Result<Offset, Failure> {
    let LogPair { local, source } = pair;
    let by_history = local.facts.state.fork(&source.facts.state, partition.get() as usize);
    let end = Offset::new(by_history).min(local.high(partition)).min(source.high(partition));
    if end == Offset::ZERO {
        return Ok(end);
    }
    let sites = [&link.local, &link.source];
    Ok(first_difference(sites, local.name(), partition, Offset::ZERO..end).await?.unwrap_or(end))
}

impl AsideCopy<'_> {
    /// Copies ranges of records to the same offsets of the log `NAME.KIND-ID`, unless all ranges are empty.
    async fn keep(
        &self,
        kind: &str,
        retention: Retention,
        mut ranges: Vec<(PartitionId, Range<Offset>)>,
    ) -> Result<(), Failure> {
        ranges.retain(|(_, offsets)| !offsets.is_empty());
        if ranges.is_empty() {
            return Ok(());
        }
        let Self { site, log, master_key } = *self;
        let suffix = format!(".{kind}-{}", log.description.id);
        let name = format!("{:.*}{suffix}", NAME_BYTES_MAX - suffix.len(), log.name());
        let original = log.description.config;
        let LogConfig { partitions, key_index, .. } = original;
        let config = LogConfig { partitions, key_index, retention, ..LogConfig::default() };
        let created = site
            .client
            .create_log_with_properties(&name, config.into(), Vec::new(), master_key)
            .await;
        unless_existing(created, site, master_key)?;
        let endpoint = |log: &Snapshot, config| Endpoint {
            site: site.clone(),
            log: log.name().to_owned(),
            identity: log.facts.identity,
            config,
        };
        let copier = Copier {
            from: endpoint(log, LogConfig { integrity: Integrity::None, ..original }),
            to: endpoint(&site.snapshot(&name).await?, config),
            keys: Vec::new(),
            progress: SharedProgress::default(),
            counters: CopyCounters::default(),
        };
        for (partition, Range { start, end }) in ranges {
            Box::pin(copier.copy(partition, start, end)).await?;
            // The log may be from an interrupted command that had another source.
            if site.snapshot(&name).await?.low(partition) > start {
                let text = format!("the log {name} lacks offset {start} of partition {partition}");
                return Err(Failure::failed(text).hint("delete that log, and repeat this command"));
            }
            print(format!(
                "{}: offsets {start}..{end} of partition {partition} have {kind}, and are kept in {name}",
                log.name()
            ))?;
        }
        Ok(())
    }
}
