//! Tests that counters in a cluster never repeat a number, whichever node issues them.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, CounterConfig, CounterMode};
use pyralog_shard::Server;
use pyralog_shard::data_dir::membership;

use crate::{client, start, three, until};

const MODES: [(&str, CounterMode); 5] = [
    ("reserve", CounterMode::Reserve),
    ("always", CounterMode::Always),
    ("group", CounterMode::Group),
    ("unsafe-interval", CounterMode::UnsafeInterval),
    ("memory", CounterMode::Memory),
];

fn config(mode: CounterMode) -> CounterConfig {
    CounterConfig { mode, block: 100, ..CounterConfig::default() }
}

/// Returns the index of the server that issues counter numbers.
fn issuer(servers: &[Server]) -> usize {
    until(|| {
        let leader = client(&servers[0]).describe_cluster().ok()?.groups[0].leader?;
        servers.iter().position(|server| server.node_id() == leader)
    })
}

/// Tracks the numbers that a counter has issued.
struct Issued {
    name: &'static str,
    mode: CounterMode,
    next: u64,
    /// The count of numbers whose response was lost.
    lost: u64,
}

impl Issued {
    /// Takes numbers, and checks that they follow the previous ones.
    fn take(&mut self, client: &Client) {
        let Self { name, mode, .. } = *self;
        let first = until(|| match client.counter_take(name, 3) {
            Ok(taken) => Some(taken.start),
            Err(ClientError::NumbersLost { at_most, .. }) => {
                self.lost += u64::from(at_most);
                None
            }
            Err(_) => None,
        });
        let is_dense = matches!(mode, CounterMode::Always | CounterMode::Group);
        let most = if is_dense { self.next + self.lost } else { u64::MAX };
        let is_next = (self.next..=most).contains(&first) || mode == CounterMode::Memory;
        assert!(is_next, "{name}: {first} comes after {}, and {} were lost", self.next, self.lost);
        self.next = first + 3;
    }
}

#[test]
fn counters_go_on_while_leaders_change() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let mut counters = MODES.map(|(name, mode)| {
        client(&servers[1]).create_counter(name, config(mode)).unwrap();
        Issued { name, mode, next: 1, lost: 0 }
    });
    for _ in 0..3 {
        let clients: Vec<Client> = servers.iter().map(client).collect();
        for counter in &mut counters {
            (0..90).for_each(|turn| counter.take(&clients[turn % 3]));
        }
        let stopped = issuer(&servers);
        servers.remove(stopped).shutdown().unwrap();
        let other = client(&servers[0]);
        for counter in &mut counters {
            counter.take(&other);
        }
        servers.insert(stopped, start(&folder.path().join(stopped.to_string())));
    }
}

#[test]
fn a_cluster_goes_on_with_the_counters_of_its_first_node() {
    let folder = tempfile::tempdir().unwrap();
    let alone = start(folder.path());
    for (name, mode) in MODES {
        client(&alone).create_counter(name, config(mode)).unwrap();
        assert_eq!(client(&alone).counter_take(name, 1000).unwrap(), 1..1001);
    }
    client(&alone).create_counter("damaged", config(CounterMode::Always)).unwrap();
    client(&alone).counter_take("damaged", 5).unwrap();
    alone.shutdown().unwrap();
    let damaged = folder.path().join("obelisk/damaged/00000000.obelisk");
    std::fs::File::options().write(true).open(damaged).unwrap().set_len(2).unwrap();

    membership::found(folder.path()).unwrap();
    let first = start(folder.path());
    let client = client(&first);
    for (name, mode) in MODES {
        let next = until(|| client.counter_take(name, 1).ok()).start;
        assert_eq!(next, if mode == CounterMode::Memory { 1 } else { 1001 }, "{name}");
        assert_eq!(client.describe_counter(name).unwrap().config.mode, mode);
    }
    let refused = client.counter_take("damaged", 1).unwrap_err();
    assert!(refused.to_string().contains("pyralog obelisk raise damaged"), "{refused}");
    client.raise_counter("damaged", 7).unwrap();
    assert_eq!(client.counter_take("damaged", 1).unwrap(), 8..9);
    assert_eq!(client.list_counters("").unwrap().len(), 6);
}
