//! Describes a run's settings and additional measurements in human-readable form.

use pyralog_formats::quantity::{bytes, bytes_human, counted, duration_exact, size_exact, to_f64};

use super::outcome::Outcome;
use crate::driver::client::client_facts;
use crate::scenario::{Driver, DurabilityLevel, Proofs, Scenario, Storage, Workload};

pub(crate) const CPU_PER_RECORD: &str = "CPU time per record";

/// Returns the descriptions as pairs of a name and a text.
pub(super) fn facts(scenario: &Scenario, outcome: &Outcome) -> Vec<(String, String)> {
    let mut facts = Vec::new();
    let mut fact = |name: &str, text: String| facts.push((name.to_owned(), text));
    if !scenario.about.is_empty() {
        fact("about", scenario.about.clone());
    }
    let driver = match scenario.driver {
        Driver::Client => "the client library that applications use".to_owned(),
        Driver::Frames => {
            "prebuilt frames without a session, to measure the server without client overhead"
                .to_owned()
        }
        Driver::Kafka => "the Kafka protocol: one batch per arrival, acks=all".to_owned(),
        Driver::Redis => "the Redis protocol: one pipeline of SET or GET per arrival".to_owned(),
    };
    fact("driver", driver);
    if scenario.sends() {
        fact("arrivals", arrivals(scenario));
    }
    fact(
        "record",
        format!("{}, {}, keys {}", scenario.record_size, scenario.payload, scenario.keys),
    );
    fact("log", log(scenario));
    if scenario.workload == Workload::Lookup && scenario.driver.is_native() {
        let lookups = scenario.lookups_in_flight();
        fact("client", format!("{lookups} lookups at a time for each producer"));
    } else if scenario.driver == Driver::Client && scenario.sends() {
        fact("client", client_facts(scenario));
    }
    fact(
        "server",
        format!(
            "{}, spin {}",
            counted(scenario.shards.into(), "shard"),
            duration_exact(scenario.spin)
        ),
    );
    if let (Some(server), records @ 1..) = (&outcome.server, outcome.recorded.totals.records) {
        let [server, generator] =
            [server, &outcome.generator].map(|used| used.cpu_seconds * 1e6 / to_f64(records));
        fact(CPU_PER_RECORD, format!("server {server:.3} µs, load generator {generator:.3} µs"));
    }
    if scenario.workload == Workload::Mixed {
        let rate = to_f64(outcome.recorded.read.1) / outcome.measured_seconds;
        fact("read from the beginning", format!("{}/s", bytes(rate)));
    }
    if let Some((connections, bytes)) = outcome.idle {
        fact("idle connections", connections.to_string());
        fact("server memory per connection", bytes_human(bytes));
    }
    facts
}

fn arrivals(scenario: &Scenario) -> String {
    format!(
        "{} by {} over {}, {} each",
        scenario.arrivals,
        counted(scenario.producers.into(), "producer"),
        counted(scenario.clients().into(), "connection"),
        counted(scenario.per_arrival.into(), "record")
    )
}

fn log(scenario: &Scenario) -> String {
    let level = match scenario.durability {
        DurabilityLevel::Memory => "acknowledged from memory",
        DurabilityLevel::Written => "acknowledged when written",
        DurabilityLevel::Synced => "acknowledged when synced",
    };
    let place = match scenario.storage {
        Storage::Durable => {
            let proofs = match scenario.integrity {
                Proofs::None => "",
                Proofs::Hash => ", hashed",
                Proofs::Signed => ", hashed and signed",
            };
            let segments = size_exact(scenario.segment_bytes);
            let kept = match scenario.retention_bytes {
                0 => String::new(),
                bytes => format!(", at most {} kept", size_exact(bytes)),
            };
            format!("segments of {segments}{kept}{proofs}")
        }
        Storage::Memory => format!("in memory, {} each", size_exact(scenario.memory_bytes)),
    };
    format!("{}, {level}, {place}", counted(scenario.partitions.into(), "partition"))
}
