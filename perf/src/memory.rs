//! Computes a server's memory budget from its effective settings, plus an overhead that no setting covers.
//!
//! The settings come from running `config show` on the server's executable with the same overrides, so that defaults
//! and units are interpreted in only one place.

use std::process::{Command, Stdio};

use pyralog_formats::quantity::parse_size;
use pyralog_log::budget::unwritten_share;
use pyralog_runtime::memory;
use serde::Deserialize;

use crate::result::MemoryBudget;
use crate::scenario::{DurabilityLevel, Scenario, Storage};

/// The memory of an idle process without its buffers: code, stacks, allocator and rings. The observed value is 20 MB.
const PROCESS_BYTES: u64 = 32 << 20;
/// The additional memory per executor, for lanes, histograms and the catalog replica.
const SHARD_BYTES: u64 = 8 << 20;
/// The memory per open partition, for its initial small write buffer, its producer sessions and its index.
const PARTITION_BYTES: u64 = 128 << 10;
/// The memory per connection, for an idle receive buffer. Growth of the buffer counts towards the appends in flight.
const CONNECTION_BYTES: u64 = 64 << 10;
/// The memory that a partition's tail always keeps, for the most recent write group.
const TAIL_GROUP_BYTES: u64 = 64 << 10;

/// One entry in the output of `config show --json`.
#[derive(Deserialize)]
struct Line {
    key: String,
    value: String,
}

/// Returns the memory budget of a server for `scenario` with `settings`, or `None` if this executable cannot report its
/// configuration.
pub(crate) fn budget(scenario: &Scenario, settings: &[String]) -> Option<MemoryBudget> {
    let mut command = Command::new(std::env::current_exe().ok()?);
    command.args(["config", "show", "--json"]);
    for setting in settings {
        command.args(["--set", setting]);
    }
    command.env_clear().stdin(Stdio::null()).stderr(Stdio::null());
    let output = command.output().ok().filter(|output| output.status.success())?;
    of(scenario, &String::from_utf8(output.stdout).ok()?)
}

/// Computes the memory budget from the output of `config show --json`.
fn of(scenario: &Scenario, shown: &str) -> Option<MemoryBudget> {
    let lines: Vec<Line> = serde_json::from_str(shown).ok()?;
    let bytes = |key: &str| {
        let line = lines.iter().find(|line| line.key == key)?;
        parse_size(line.value.trim_matches('"')).ok()
    };
    let (shards, partitions) = (u64::from(scenario.shards), u64::from(scenario.partitions));
    let of_all = |key: &str| Some(bytes(key)?.saturating_mul(shards));
    let is_lazy =
        scenario.storage == Storage::Durable && scenario.durability == DurabilityLevel::Memory;
    let unwritten = match bytes("memory.unwritten_bytes_max").filter(|_| is_lazy) {
        Some(0) => unwritten_share(memory::limit_bytes(), scenario.shards as usize) * shards,
        // If the server's build lacks this setting, it uses no memory for unwritten records.
        set => set.unwrap_or(0).saturating_mul(shards),
    };
    let records = match scenario.storage {
        Storage::Durable => 0,
        Storage::Memory => {
            let wanted = scenario.memory_bytes.saturating_mul(partitions);
            wanted.min(bytes("memory.memory_log_bytes_max")?)
        }
    };
    let connections = [scenario.clients(), scenario.consumers, scenario.idle_connections];
    let connections: u64 = connections.into_iter().map(u64::from).sum();
    Some(MemoryBudget {
        buffers: of_all("memory.io_bytes")?,
        in_flight: of_all("memory.in_flight_bytes_max")?,
        unwritten,
        fetched: of_all("memory.fetched_bytes_max")?,
        tails: of_all("memory.tail_bytes")?.max(partitions * TAIL_GROUP_BYTES),
        records,
        fixed: PROCESS_BYTES
            + shards * SHARD_BYTES
            + partitions * PARTITION_BYTES
            + connections * CONNECTION_BYTES,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOWN: &str = r#"[{"key":"server.shards","origin":"--set","value":"2"},
        {"key":"memory.io_bytes","origin":"default","value":"\"256MiB\""},
        {"key":"memory.in_flight_bytes_max","origin":"default","value":"\"128MiB\""},
        {"key":"memory.fetched_bytes_max","origin":"--set","value":"\"64MiB\""},
        {"key":"memory.tail_bytes","origin":"default","value":"\"128MiB\""},
        {"key":"memory.memory_log_bytes_max","origin":"default","value":"\"4GiB\""}]"#;

    fn budget_of(toml: &str) -> MemoryBudget {
        of(&Scenario::read(toml, toml::Table::new()).unwrap(), SHOWN).unwrap()
    }

    #[test]
    fn the_budget_is_that_of_all_executors_and_a_part_that_grows_with_what_is_open() {
        let one = budget_of("");
        assert_eq!((one.buffers, one.in_flight), (256 << 20, 128 << 20));
        assert_eq!((one.fetched, one.tails, one.records), (64 << 20, 128 << 20, 0));
        let two = budget_of("shards = 2");
        assert_eq!((two.buffers, two.tails), (512 << 20, 256 << 20));
        let many = budget_of("workload = 'idle'\npartitions = 1000\nidle_connections = 10000");
        assert_eq!(many.fixed - one.fixed, (999 * 128 + 10_000 * 64) << 10);
        assert_eq!(many.total() - many.fixed, one.total() - one.fixed);
    }

    #[test]
    fn what_is_acknowledged_from_memory_counts_where_somebody_asks_for_it() {
        let with = |set: &str, toml: &str| {
            let more = format!(r#"[{{"key":"memory.unwritten_bytes_max","value":"{set}"}},"#);
            let shown = SHOWN.replacen('[', &more, 1);
            of(&Scenario::read(toml, toml::Table::new()).unwrap(), &shown).unwrap().unwritten
        };
        assert_eq!(with("64MiB", "durability = 'memory'\nshards = 2"), 128 << 20);
        assert_eq!(with("64MiB", ""), 0);
        assert!(with("0", "durability = 'memory'") > 0, "a share of this machine");
        assert_eq!(budget_of("durability = 'memory'").unwritten, 0, "an earlier server");
    }

    #[test]
    fn records_of_logs_in_memory_count_up_to_what_all_of_them_may_hold() {
        let log = "storage = 'memory'\ndurability = 'memory'\nmemory_bytes = '1GiB'";
        assert_eq!(budget_of(log).records, 1 << 30);
        assert_eq!(budget_of(&format!("{log}\npartitions = 9")).records, 4 << 30);
    }

    #[test]
    fn a_program_that_says_something_else_has_no_budget() {
        for shown in ["", "{}", "[]", &SHOWN.replace("128MiB", "much")] {
            assert_eq!(of(&Scenario::default(), shown), None, "{shown}");
        }
    }
}
