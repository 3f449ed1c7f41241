//! The built-in scenarios, one for each figure on the performance page.

use pyralog_text::exit::Failure;

use super::Scenario;

/// A built-in scenario.
#[derive(Clone, Copy, Debug)]
pub struct BuiltIn {
    /// The name.
    pub name: &'static str,
    /// The TOML text from `perf/scenarios`.
    pub text: &'static str,
}

macro_rules! scenarios {
    ($($name:literal,)+) => {
        /// All built-in scenarios, in the order of the performance page.
        const BUILT_INS: &[BuiltIn] = &[$(BuiltIn {
            name: $name,
            text: include_str!(concat!("../../scenarios/", $name, ".toml")),
        },)+];
    };
}

scenarios! {
    "ingest-1k-synced",
    "ingest-1k-retained",
    "ingest-1k-memory",
    "ingest-1k-memory-only",
    "burst-1k-memory",
    "ingest-100b-synced",
    "ingest-1k-signed",
    "single-synced",
    "single-memory",
    "half-rate-synced",
    "rate-latency-synced",
    "tail",
    "catch-up",
    "catch-up-memory",
    "mixed",
    "lookup",
    "partitions-1000",
    "two-shards",
    "idle-server",
    "idle-connections-10000",
    "ingest-1k-synced-frames",
    "single-synced-frames",
    "kafka-ingest-1k",
    "redis-set",
    "redis-get",
}

/// Returns all built-in scenarios, in the order of the performance page.
#[must_use]
pub fn built_ins() -> &'static [BuiltIn] {
    BUILT_INS
}

/// Parses the built-in scenario `name`, or returns `None` if there is no such scenario.
///
/// # Errors
/// Never fails in a release, because a test parses all built-in scenarios.
#[must_use]
pub fn built_in(name: &str) -> Option<Result<Scenario, Failure>> {
    let found = BUILT_INS.iter().find(|built_in| built_in.name == name)?;
    Some(Scenario::read(found.text, toml::Table::new()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_paced_load_lasts_the_minute_that_its_aim_names() {
        let scenario = built_in("half-rate-synced").unwrap().unwrap();
        assert!(scenario.open_loop());
        assert_eq!(scenario.measure, Duration::from_mins(1));
    }

    #[test]
    fn every_built_in_is_sound_named_as_its_file_and_says_what_it_shows() {
        for BuiltIn { name, .. } in built_ins() {
            let scenario = built_in(name).unwrap().unwrap();
            assert_eq!(scenario.name, *name);
            assert!(scenario.about.ends_with('.') && scenario.about.len() < 200, "{name}");
        }
    }
}
