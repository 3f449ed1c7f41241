//! `mirror follow`: the service that keeps mirrors up to date.
//!
//! One task lists the logs of the source, one copies the consumer groups, one the schemas, one supervises each log, and one
//! copies each partition. Another one checks the deletions of each log. A task reports its failures and retries forever, so
//! a problem in one log does not delay the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pyralog_client::{LogConfig, Offset, PartitionId};
use pyralog_network_program::cluster::ClusterArgs;
use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, Status, print, until_stopped};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::copier::Copier;
use crate::deletions;
use crate::groups::GroupCopier;
use crate::metrics::Metrics;
use crate::progress::{Progress, SharedProgress};
use crate::schemas::SchemaCopier;
use crate::selection::{Pattern, Selection};
use crate::setup::{Link, LogPair, SettingsArgs};
use crate::site::{Site, Snapshot};
use crate::source::{CREDENTIALS_HELP, SourceArgs};
use crate::state::{LogIdentity, Role};

/// The maximum number of logs that one process follows. Each costs six requests in every interval.
const LOGS_MAX: usize = 10_000;

/// The time after which the progress of an idle mirror is saved again, so that `status` can detect a stopped process.
const HEARTBEAT_US: i64 = 10_000_000;

/// The range of `--interval`. The maximum keeps heartbeats more frequent than the limit of `status`.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The arguments of `mirror follow`.
#[derive(Debug, clap::Args)]
#[command(after_help = CREDENTIALS_HELP)]
pub struct FollowArgs {
    /// Logs to follow. A name that ends with * selects a prefix, including logs that are created later
    #[arg(value_name = "LOG", required = true, value_parser = Pattern::parse)]
    patterns: Vec<Pattern>,
    /// Do not copy the offsets of consumer groups
    #[arg(long)]
    no_groups: bool,
    /// Do not copy the schema registry
    #[arg(long)]
    no_schemas: bool,
    /// Time between checks for new logs, settings, schemas and group offsets, and between retries. Records are copied continuously
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    metrics: MetricsArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// The values that all tasks share.
#[derive(Debug)]
struct Service {
    link: Link,
    interval: Duration,
    metrics: Metrics,
    /// The logs that are being copied, for the tasks that copy their groups and schemas.
    active: watch::Sender<BTreeMap<String, (Arc<LogPair>, SharedProgress)>>,
}

/// Supervises one log.
struct LogFollower {
    service: Arc<Service>,
    log: String,
    /// The local log that `progress` belongs to.
    identity: Option<LogIdentity>,
    progress: SharedProgress,
    saved: Progress,
    /// The logs and settings for which the copiers were started.
    copying: Option<[(LogIdentity, LogConfig); 2]>,
    copiers: JoinSet<()>,
}

pub(crate) async fn run(arguments: FollowArgs) -> Result<(), Failure> {
    let metrics = Metrics::default();
    let address = arguments.metrics.serve(metrics.registry()).await?;
    if let Some(address) = address {
        print(json!({ "metrics": address }))?;
    }
    until_stopped(Box::pin(serve(arguments, metrics))).await
}

async fn serve(arguments: FollowArgs, metrics: Metrics) -> Result<(), Failure> {
    let FollowArgs { patterns, interval, .. } = &arguments;
    let mut problems = Progress::default();
    let (link, mut selection) = loop {
        match start(&arguments).await {
            Err(failure) if failure.status() == Status::Unavailable => {
                problems.report("*", "listing", Some(&failure));
                sleep(*interval).await;
            }
            started => break started?,
        }
    };
    let service =
        Arc::new(Service { link, interval: *interval, metrics, active: watch::Sender::default() });
    let (mut tasks, mut followed) = (JoinSet::new(), BTreeMap::new());
    if !arguments.no_groups {
        tasks.spawn(copy_groups(Arc::clone(&service)));
    }
    if !arguments.no_schemas {
        tasks.spawn(copy_schemas(Arc::clone(&service)));
    }
    loop {
        for (log, reason) in &selection.rejected {
            problems.report(log, log, Some(&Failure::failed(*reason)));
        }
        if selection.logs.len() > LOGS_MAX {
            return Err(Failure::usage(format!("a process can follow at most {LOGS_MAX} logs")));
        }
        followed.retain(|log, task: &mut tokio::task::AbortHandle| {
            let is_selected = selection.logs.contains(log);
            if !is_selected {
                tracing::warn!(log, "the source no longer has this log: its mirror is kept");
                task.abort();
                service.active.send_modify(|it| drop(it.remove(log)));
            }
            is_selected
        });
        for log in &selection.logs {
            let follow = || tasks.spawn(LogFollower::new(&service, log).run());
            followed.entry(log.clone()).or_insert_with(follow);
        }
        sleep(*interval).await;
        while let Some(ended) = tasks.try_join_next() {
            if ended.is_err_and(|error| error.is_panic()) {
                return Err(Failure::failed("a task has panicked"));
            }
        }
        let Link { local, source, .. } = &service.link;
        let listed = match arguments.source.check_protection(local, source).await {
            Ok(()) => Selection::of(source, patterns).await,
            Err(failure) if failure.status() == Status::Usage => return Err(failure),
            Err(failure) => Err(failure),
        };
        problems.report("*", "listing", listed.as_ref().err());
        selection = listed.unwrap_or(selection);
    }
}

async fn start(arguments: &FollowArgs) -> Result<(Link, Selection), Failure> {
    let local = Site::local(arguments.cluster.connect().await?);
    let source = arguments.source.connect(&local).await?;
    let selection = Selection::of(&source, &arguments.patterns).await?;
    selection.check(&arguments.patterns)?;
    if selection.logs.is_empty() {
        tracing::warn!("no log of the source matches yet, or the account may read none of them");
    }
    let (keys, settings) = (arguments.source.keys.clone(), arguments.settings.clone());
    Ok((Link { local, source, keys, settings }, selection))
}

async fn copy_groups(service: Arc<Service>) {
    let mut groups = GroupCopier::default();
    loop {
        sleep(service.interval).await;
        let refreshed = groups.refresh(&service.link).await;
        let active = service.active.borrow().clone();
        for (log, (pair, progress)) in active {
            let copied = match refreshed {
                Ok(()) => groups.copy(&service.link.local, &pair).await,
                Err(_) => Ok(()),
            };
            let failure = refreshed.as_ref().err().or(copied.as_ref().err());
            progress.send_modify(|it| it.report(&log, "groups", failure));
        }
    }
}

/// Copies the schemas while this cluster mirrors any log, and reports a failure as a problem of each such log.
async fn copy_schemas(service: Arc<Service>) {
    let (mut schemas, mut changes) = (SchemaCopier::default(), service.active.subscribe());
    while changes.wait_for(|active| !active.is_empty()).await.is_ok() {
        let copied = Box::pin(schemas.copy(&service.link)).await;
        let active = service.active.borrow().clone();
        for (log, (_, progress)) in active {
            progress.send_modify(|it| it.report(&log, "schemas", copied.as_ref().err()));
        }
        sleep(service.interval).await;
    }
}

async fn copy_partition(copier: Arc<Copier>, partition: PartitionId, backoff: Duration) {
    while let Err(failure) = Box::pin(copier.copy(partition, Offset::ZERO, Offset::MAX)).await {
        copier.report(partition, Some(&failure));
        sleep(backoff).await;
    }
}

async fn check_deletions(service: Arc<Service>, log: String, progress: SharedProgress) {
    let Service { link, interval, .. } = &*service;
    loop {
        let checked = Box::pin(async {
            let read_us = link.local.client.now().get();
            let source = link.source.snapshot(&log).await?;
            let is_behind =
                |local: Snapshot| source.partitions().any(|it| local.high(it) < source.high(it));
            while is_behind(link.local.snapshot(&log).await?) {
                sleep(*interval).await;
            }
            deletions::check(link, &source, read_us, &progress).await?;
            Ok::<_, Failure>(deletions::check_interval(&source))
        });
        let checked = checked.await;
        let problem = deletions::problem(&log, progress.borrow().deleted_keys);
        let failure = problem.as_ref().or(checked.as_ref().err());
        progress.send_modify(|it| it.report(&log, "compaction", failure));
        sleep(checked.unwrap_or_default().max(*interval)).await;
    }
}

impl LogFollower {
    fn new(service: &Arc<Service>, log: &str) -> Self {
        Self {
            service: Arc::clone(service),
            log: log.to_owned(),
            identity: None,
            progress: SharedProgress::default(),
            saved: Progress::default(),
            copying: None,
            copiers: JoinSet::new(),
        }
    }

    async fn run(mut self) {
        let mut ends = Vec::new();
        loop {
            let checked = Box::pin(self.check()).await;
            let local = match &checked {
                Ok(local) => local.clone(),
                // The problem of the log is reported below. It probably explains a failure of this request too.
                Err(_) => self.service.link.local.find(&self.log).await.ok().flatten(),
            };
            let mut saved = Ok(());
            if let Some(local) = local.filter(Snapshot::has_state) {
                ends = local.highs();
                saved = self.save(&local, checked.as_ref().err()).await;
            }
            let failure = checked.err().or(saved.err());
            self.progress.send_modify(|it| it.report(&self.log, "log", failure.as_ref()));
            self.service.metrics.observe(&self.log, &self.progress.borrow(), &ends);
            assert!(self.copiers.try_join_next().is_none(), "a copier of {} has ended", self.log);
            sleep(self.service.interval).await;
        }
    }

    /// Prepares the log, and starts or stops its copiers. Returns the mirror, or `None` if this cluster is the home.
    async fn check(&mut self) -> Result<Option<Snapshot>, Failure> {
        let pair = match self.service.link.prepare(&self.log).await {
            Ok(Some(pair)) => pair,
            // The other partitions can still be copied while one partition has no leader.
            Err(failure) if failure.status() == Status::Unavailable => return Err(failure),
            Err(failure) => {
                self.stop();
                return Err(failure);
            }
            Ok(None) => {
                self.stop();
                self.identity = None;
                self.progress.send_replace(Progress::default());
                return Ok(None);
            }
        };
        self.load(&pair.local).await?;
        let now = self.service.link.local.client.now().get();
        self.progress.send_modify(|it| {
            (it.contact_us, it.source_ends) = (Some(now), pair.source.highs());
            it.is_indirect = pair.source.facts.state.role != Role::Home;
        });
        let wanted =
            [&pair.local, &pair.source].map(|it| (it.facts.identity, it.description.config));
        if self.copying != Some(wanted) {
            self.stop();
            self.copying = Some(wanted);
            let copier = Copier::new(&self.service.link, &pair, Arc::clone(&self.progress));
            let copier =
                Arc::new(Copier { counters: self.service.metrics.counters(&self.log), ..copier });
            for partition in pair.local.partitions() {
                self.copiers.spawn(copy_partition(
                    Arc::clone(&copier),
                    partition,
                    self.service.interval,
                ));
            }
            let (service, progress) = (Arc::clone(&self.service), Arc::clone(&self.progress));
            self.copiers.spawn(check_deletions(service, self.log.clone(), progress));
            tracing::info!(log = self.log, "following");
        }
        let (local, entry) = (pair.local.clone(), (Arc::new(pair), Arc::clone(&self.progress)));
        self.service.active.send_modify(|it| drop(it.insert(self.log.clone(), entry)));
        Ok(Some(local))
    }

    fn stop(&mut self) {
        (self.copying, self.copiers) = (None, JoinSet::new());
        self.service.active.send_modify(|it| drop(it.remove(&self.log)));
        self.progress.send_modify(|it| it.problems.retain(|activity, _| activity == "log"));
    }

    /// Loads the stored progress, if the local log has changed.
    async fn load(&mut self, local: &Snapshot) -> Result<(), Failure> {
        if self.identity != Some(local.facts.identity) {
            self.saved = Progress::load(&self.service.link.local, local).await?;
            self.progress
                .send_replace(Progress { problems: BTreeMap::new(), ..self.saved.clone() });
            self.identity = Some(local.facts.identity);
        }
        Ok(())
    }

    /// Stores the progress if it has changed, or if a heartbeat is due.
    async fn save(&mut self, local: &Snapshot, failure: Option<&Failure>) -> Result<(), Failure> {
        self.load(local).await?;
        if failure.is_some() {
            self.progress.send_modify(|it| it.report(&self.log, "log", failure));
        }
        if local.facts.state.role == Role::Home {
            // Nothing clears the problem of a home, so `status` shows it only while it is renewed.
            let now = self.service.link.local.client.now().get();
            self.progress.send_modify(|it| it.contact_us = Some(now));
        }
        let progress = self.progress.borrow().clone();
        let is_due = progress.contact_us > self.saved.contact_us.map(|it| it + HEARTBEAT_US);
        if is_due
            || (Progress { contact_us: self.saved.contact_us, ..progress.clone() }) != self.saved
        {
            progress.save(&self.service.link.local, local).await?;
            self.saved = progress;
        }
        Ok(())
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = pyralog_formats::quantity::parse_duration(text).map_err(|it| it.to_string())?;
    let is_valid = (INTERVAL_MIN..=INTERVAL_MAX).contains(&interval);
    is_valid
        .then_some(interval)
        .ok_or_else(|| format!("expected {INTERVAL_MIN:?} to {INTERVAL_MAX:?}"))
}
