//! Executes the plan for a log: creates the mirror, fences it, attaches it to its source, and copies the settings.

use pyralog_client::{
    ClientError, ErrorCode, Integrity, KeyPartitioner, LogChanges, LogConfig, LogDescription,
    LogOptions, LogProperty, PublicKey,
};
use pyralog_network_program::{Failure, Status, random};

use crate::site::{At as _, Site, Snapshot, with_state};
use crate::state::{MirrorRole, Obstacle, Plan, Role, plan};

/// The maximum number of steps until a log can be copied: create, fence, await the fence, attach, copy the settings, and
/// as many again for conflicts with another process.
const STEPS_MAX: usize = 10;

pub(crate) const TWO_HOMES: &str = "both clusters accept writes for this log";

/// The flags that determine the settings of a mirror.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct SettingsArgs {
    /// Encrypt new mirrors with this master key of this cluster [default: the name of the source's key, if the log is
    /// encrypted]
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt: Option<String>,
    /// Copy the settings of a log only when its mirror is created, for example to keep records for longer
    #[arg(long)]
    pub(crate) keep_settings: bool,
}

/// The two clusters, and the options for copying between them.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) local: Site,
    pub(crate) source: Site,
    pub(crate) keys: Vec<PublicKey>,
    pub(crate) settings: SettingsArgs,
}

/// A log in both clusters.
#[derive(Clone, Debug)]
pub(crate) struct LogPair {
    pub(crate) local: Snapshot,
    pub(crate) source: Snapshot,
}

impl Link {
    /// Prepares the mirror of a log for copying. Returns `None` if this cluster is the home.
    pub(crate) async fn prepare(&self, log: &str) -> Result<Option<LogPair>, Failure> {
        let mut is_fence_enforced = false;
        for _ in 0..STEPS_MAX {
            let local = self.local.find(log).await?;
            let source = self.source.snapshot(log).await?;
            let Some(local) = local else {
                self.create(&source, self.settings.encrypt.clone()).await?;
                continue;
            };
            let pair = LogPair { local, source };
            match (plan(&pair.local.facts, &pair.source.facts), pair.local.facts.state.role) {
                (Plan::StayHome, _) => return Ok(None),
                (Plan::Fence, _) => {
                    tracing::warn!(log, "the source has a newer generation: fencing this log");
                    self.fence(&pair.local).await?;
                }
                (Plan::Attach, role) if !is_fence_enforced => {
                    self.local.await_fence(&pair.local, role).await?;
                    is_fence_enforced = true;
                }
                (Plan::Attach | Plan::Copy, Role::Mirror(role)) => {
                    self.check_integrity(&pair.source)?;
                    if !self.update(&pair, role).await? {
                        return Ok(Some(pair));
                    }
                }
                (Plan::Attach | Plan::Copy, _) => unreachable!("only a mirror copies"),
                (Plan::Reject(obstacle), _) => return Err(explain(obstacle, log)),
            }
        }
        let failure = Failure::failed("another process keeps changing the state of the log");
        Err(failure.hint("follow each log from only one source"))
    }

    /// Makes a local log reject producers. The leaders may not enforce the fence yet when this returns.
    pub(crate) async fn fence(&self, local: &Snapshot) -> Result<(), Failure> {
        let state = local.facts.state.with_role(Role::mirror(u64::from_le_bytes(random())));
        unless_preempted(self.local.set_state(local, &state, &self.source.address()).await)
    }

    /// Creates an empty mirror, which rejects producers from the start.
    pub(crate) async fn create(
        &self,
        source: &Snapshot,
        master_key: Option<String>,
    ) -> Result<(), Failure> {
        self.check_integrity(source)?;
        let (log, description) = (source.name(), &source.description);
        let wrapped = self.source.client.wrapped_key(log, description.id).await.at(&self.source)?;
        let master_key = master_key.or(wrapped.map(|it| it.master));
        let changeable = portable_settings(description.config);
        let options = LogOptions { changeable, ..description.config.into() };
        // Another process may already follow the new log, so it has its source's history from the start.
        let (ticket, prefix_of) = (u64::from_le_bytes(random()), Some(source.facts.identity));
        let role = Role::Mirror(MirrorRole { ticket, prefix_of, successor: None });
        let state = source.facts.state.with_role(role);
        let properties = merge(&[partitioner_of(source)], &source.properties);
        let properties = with_state(properties, &state, &self.source.address());
        let (client, master_key) = (&self.local.client, master_key.as_deref());
        let created = client.create_log_with_properties(log, options, properties, master_key).await;
        unless_existing(created, &self.local, master_key)
    }

    fn check_integrity(&self, source: &Snapshot) -> Result<(), Failure> {
        if self.keys.is_empty() || source.description.config.integrity == Integrity::Signed {
            return Ok(());
        }
        let text = "--key requires signed checkpoints, but the source does not sign this log";
        Err(Failure::new(Status::VerificationFailed, text))
    }

    /// Copies the history, the settings and the number of partitions. Returns whether the mirror has changed.
    async fn update(&self, pair: &LogPair, role: MirrorRole) -> Result<bool, Failure> {
        let LogPair { local, source } = pair;
        let (ours, theirs) = (local.description.config, source.description.config);
        let moves_keys = theirs.partitions > 1 && partitioner_of(local) != partitioner_of(source);
        if !is_compatible(ours, theirs) || moves_keys {
            let text = "the log here has more partitions or another integrity level or partitioner than the source";
            return Err(Failure::failed(text).hint(rejoin_hint(local.name())));
        }
        let role = MirrorRole { prefix_of: Some(source.facts.identity), ..role };
        let state = source.facts.state.with_role(Role::Mirror(role));
        let (mut properties, mut changes) = (local.properties.clone(), LogChanges::default());
        if !self.settings.keep_settings {
            properties = merge(&properties, &source.properties);
            if portable_settings(ours) != portable_settings(theirs) {
                changes = portable_settings(theirs);
            }
        }
        let is_changed = state != local.facts.state
            || changes != LogChanges::default()
            || !is_permutation(&properties, &local.properties);
        if is_changed {
            let properties = with_state(properties, &state, &self.source.address());
            unless_preempted(self.local.configure(local, changes, properties).await)?;
        }
        if ours.partitions < theirs.partitions {
            let added = self.local.client.add_partitions(local.name(), theirs.partitions).await;
            added.at(&self.local)?;
        }
        Ok(is_changed || ours.partitions < theirs.partitions)
    }
}

/// Ignores a conflict with another process. The caller reads the log again, and plans its next step from that state.
fn unless_preempted(result: Result<(), Failure>) -> Result<(), Failure> {
    result.or_else(
        |failure| if failure.status() == Status::ConditionFailed { Ok(()) } else { Err(failure) },
    )
}

/// Ignores that another process has just created the same log.
pub(crate) fn unless_existing(
    created: Result<LogDescription, ClientError>,
    site: &Site,
    master_key: Option<&str>,
) -> Result<(), Failure> {
    match created {
        Err(error) if error.code() == Some(ErrorCode::LogExists) => Ok(()),
        Err(error) if master_key.is_some() && !error.is_unavailable() => {
            Err(error).at(site).map_err(|it| it.hint("select a master key with --encrypt"))
        }
        created => created.map(drop).at(site),
    }
}

/// Returns whether a log with the settings `ours` can be changed into a mirror of a log with the settings `theirs`.
pub(crate) fn is_compatible(ours: LogConfig, theirs: LogConfig) -> bool {
    ours.partitions <= theirs.partitions
        && (ours.integrity, ours.storage) == (theirs.integrity, theirs.storage)
}

pub(crate) fn rejoin_hint(log: &str) -> String {
    format!(
        "to rebuild the mirror and keep any diverged records aside, run `pyralog network mirror rejoin {log}` with the same --server and --source"
    )
}

pub(crate) fn explain(obstacle: Obstacle, log: &str) -> Failure {
    let (text, hint) = match obstacle {
        Obstacle::Unrelated => (
            "the log here is not a copy of the source's log, which may have been deleted and recreated",
            rejoin_hint(log),
        ),
        Obstacle::Diverged => (
            "the log here has diverged: it has records from before a forced promotion that the source lacks",
            rejoin_hint(log),
        ),
        Obstacle::TwoHomes => (TWO_HOMES, rejoin_hint(log)),
        Obstacle::Ahead => ("the mirror has more records than the source", rejoin_hint(log)),
        Obstacle::OutdatedSource => (
            "the source has an older generation than this cluster",
            "follow the current home, and run `mirror rejoin` with the outdated cluster as --server".to_owned(),
        ),
        Obstacle::UnfinishedPromotion => (
            "a forced promotion has not finished",
            format!("run `pyralog network mirror promote --force {log}`"),
        ),
    };
    Failure::failed(text).hint(hint)
}

/// Returns the property that gives a new log the partitioner of `log`.
fn partitioner_of(log: &Snapshot) -> LogProperty {
    let named = log.properties.iter().find(|it| it.name == LogProperty::PARTITIONER);
    named.cloned().unwrap_or_else(|| KeyPartitioner::Crc32c.into())
}

/// Returns the changeable settings, except for tiering, which depends on the cluster's object store.
fn portable_settings(config: LogConfig) -> LogChanges {
    let all = LogOptions::from(config).changeable;
    LogChanges { is_tiered: None, local_retention_ms: None, local_retention_bytes: None, ..all }
}

/// Returns the source's Kafka topic configs, and the local properties about replication, tiering and mirroring.
fn merge(local: &[LogProperty], source: &[LogProperty]) -> Vec<LogProperty> {
    let is_local = |it: &&LogProperty| {
        ["pyralog.", "remote.", "local."].iter().any(|prefix| it.name.starts_with(prefix))
            || it.name == "min.insync.replicas"
    };
    source.iter().filter(|it| !is_local(it)).chain(local.iter().filter(is_local)).cloned().collect()
}

fn is_permutation(one: &[LogProperty], other: &[LogProperty]) -> bool {
    one.len() == other.len() && one.iter().all(|it| other.contains(it))
}
