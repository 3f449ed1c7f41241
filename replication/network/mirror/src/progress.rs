//! The compacted log in which this cluster stores its knowledge of each source.
//!
//! A forced promotion needs the last known end offsets of a source that is no longer reachable. They change too often for
//! a property, because every change of a property goes through the Raft group of the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyralog_client::{ClientError, LogConfig};
use pyralog_formats::batch::Record;
use pyralog_network_program::Failure;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::site::{At as _, Site, Snapshot};

pub(crate) const PROGRESS_LOG: &str = "pyralog.mirrors";

/// The maximum length of a stored problem. With a problem and a checkpoint in each of 1,024 partitions, a record takes
/// less than 3 MiB even if every character is escaped.
const PROBLEM_CHARS_MAX: usize = 400;

/// The progress of one mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    /// The time at which `source_ends` were read, in microseconds since 1970.
    pub(crate) contact_us: Option<i64>,
    pub(crate) source_ends: Vec<u64>,
    /// Whether the source is itself a mirror, so that the home may have more records.
    pub(crate) is_indirect: bool,
    /// The number of offsets that the source deleted before they were copied.
    pub(crate) missed: u64,
    /// The number of keys whose tombstones the source removed before they were copied.
    pub(crate) deleted_keys: u64,
    /// The last time at which the mirror had all tombstones, and the time until which the source keeps the later ones.
    pub(crate) safe_period_us: Option<(i64, i64)>,
    /// The last accepted checkpoint of each partition of the source, in hexadecimal.
    pub(crate) checkpoints: BTreeMap<u32, String>,
    /// The current problems, keyed by the activity that fails.
    pub(crate) problems: BTreeMap<String, String>,
}

/// The progress that the tasks of one mirror update.
pub(crate) type SharedProgress = Arc<watch::Sender<Progress>>;

impl Progress {
    pub(crate) async fn load(local: &Site, log: &Snapshot) -> Result<Self, Failure> {
        let key = key_of(log);
        let latest = match local.client.latest(PROGRESS_LOG, key.as_bytes()).await {
            Err(ClientError::UnknownLog { .. }) => None,
            latest => latest.at(local)?,
        };
        let value = latest.as_ref().and_then(|latest| latest.record().value);
        let invalid = |error| Failure::failed(format!("{PROGRESS_LOG}: {key} is invalid: {error}"));
        value.map_or_else(|| Ok(Self::default()), serde_json::from_slice).map_err(invalid)
    }

    pub(crate) async fn save(&self, local: &Site, log: &Snapshot) -> Result<(), Failure> {
        if let Err(ClientError::UnknownLog { .. }) = local.client.metadata(PROGRESS_LOG).await {
            local.client.create_or_open_log(PROGRESS_LOG, LogConfig::internal()).await.at(local)?;
        }
        let key = key_of(log);
        let value = serde_json::to_vec(self).expect("the keys are strings or numbers");
        let (key, value, create_time) = (Some(key.as_bytes()), Some(&*value), local.client.now());
        local.put(PROGRESS_LOG, &[Record { key, value, create_time, headers: &[] }]).await
    }

    /// Records the outcome of an activity, and logs it if it has changed.
    pub(crate) fn report(&mut self, log: &str, activity: &str, failure: Option<&Failure>) {
        let Some(failure) = failure else {
            if self.problems.remove(activity).is_some() {
                tracing::info!(log, activity, "recovered");
            }
            return;
        };
        let hint = failure.advice().map_or_default(|hint| format!("; {hint}"));
        let text = failure.message().chars().chain(hint.chars()).filter(|it| !it.is_control());
        let text: String = text.take(PROBLEM_CHARS_MAX).collect();
        if self.problems.get(activity) != Some(&text) {
            tracing::warn!(log, activity, "{text}");
            self.problems.insert(activity.to_owned(), text);
        }
    }

    /// Returns the number of offsets that the source had at the last contact, and that a log with `ends` lacks.
    pub(crate) fn lag(&self, ends: &[u64]) -> u64 {
        let ends = ends.iter().copied().chain(std::iter::repeat(0));
        let lags =
            self.source_ends.iter().zip(ends).map(|(source, end)| source.saturating_sub(end));
        lags.fold(0, u64::saturating_add)
    }
}

fn key_of(log: &Snapshot) -> String {
    format!("progress/{}/{}", log.name(), log.description.id)
}
