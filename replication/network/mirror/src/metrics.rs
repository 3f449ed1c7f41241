//! The Prometheus metrics of `mirror follow`. Each has the label `log`.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::progress::Progress;

type ByLog<M> = Family<[(&'static str, String); 1], M>;

/// The counters of one log.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyCounters {
    pub(crate) records: Counter,
    pub(crate) bytes: Counter,
    pub(crate) missed: Counter,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    records: ByLog<Counter>,
    bytes: ByLog<Counter>,
    missed: ByLog<Counter>,
    lag: ByLog<Gauge>,
    contact: ByLog<Gauge>,
    problems: ByLog<Gauge>,
}

impl Metrics {
    pub(crate) fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("pyralog_network_mirror");
        let Self { records, bytes, missed, lag, contact, problems } = self.clone();
        registry.register("records", "Records copied", records);
        registry.register("bytes", "Bytes of batches copied", bytes);
        registry.register("missed_offsets", "Offsets that the source deleted too early", missed);
        registry.register("lag_offsets", "Offsets of the source that the mirror lacks", lag);
        registry.register(
            "contact_time_seconds",
            "Time of the last contact with the source",
            contact,
        );
        registry.register("problems", "Activities that are failing", problems);
        registry
    }

    pub(crate) fn counters(&self, log: &str) -> CopyCounters {
        let labels = [("log", log.to_owned())];
        let [records, bytes, missed] =
            [&self.records, &self.bytes, &self.missed].map(|it| it.get_or_create(&labels).clone());
        CopyCounters { records, bytes, missed }
    }

    /// Updates the gauges of a mirror whose partitions end at `ends`.
    pub(crate) fn observe(&self, log: &str, progress: &Progress, ends: &[u64]) {
        let labels = [("log", log.to_owned())];
        let problems = progress.problems.len();
        self.lag.get_or_create(&labels).set(progress.lag(ends).try_into().unwrap_or(i64::MAX));
        self.contact.get_or_create(&labels).set(progress.contact_us.unwrap_or(0) / 1_000_000);
        self.problems.get_or_create(&labels).set(problems.try_into().unwrap_or(i64::MAX));
    }
}
