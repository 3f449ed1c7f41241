//! Several clients get ids, counter values and record offsets from a server that is killed repeatedly. Nothing may be
//! issued twice. A sequence that is meant to be gapless may skip only the values whose response was lost.
//!
//! The clients' reports determine when the server is killed. The reports go through a bounded queue, which the test
//! reads only while the server is running. The clients therefore have requests in flight at each kill, and cannot run
//! ahead of the test.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use fastrand::Rng;
use pyralog_client::blocking::{Client, IdSource, Producer};
use pyralog_client::{
    ClientConfig, CounterConfig, CounterLease, Gaps, IdConfig, LogConfig, ProducerConfig, Record,
};

use super::oracle::{BLOCK, COUNTERS, IssuedValues, Oracle};
use super::server::{Ports, ServerProcess};
use super::workload::connect;
use super::{rounds, seed};

/// The capacity of the queue of unread reports.
const REPORTS_MAX: usize = 16;

/// The maximum number of reports between a server start and the next kill. It is far more than are needed for every
/// client to report once.
const REPORTS_PER_ROUND_MAX: u32 = 200_000;

/// The time for which the clients keep retrying, far longer than a server start.
const PATIENCE: Duration = Duration::from_mins(2);

/// The number of rounds between two full reads of the log.
const ROUNDS_PER_READING: u32 = 10;

const LOG: &str = "records";

#[expect(clippy::disallowed_types, reason = "threads of a test may block")]
type Receiver<T> = std::sync::mpsc::Receiver<T>;
type Sender<T> = std::sync::mpsc::SyncSender<T>;

/// A result that one of the clients received.
struct Report {
    program: usize,
    dealt: IssuedValues,
}

/// The result of a client thread: the name of its counter, and the number of values that it may have missed because of
/// lost responses.
type Lost = Option<(&'static str, u64)>;

/// The client threads.
struct ClientThreads {
    stopping: Arc<AtomicBool>,
    reports: Receiver<Report>,
    /// Channels that tell each producer thread how many records to append.
    orders: Vec<Sender<u32>>,
    threads: Vec<JoinHandle<Lost>>,
}

/// The context of one client thread.
#[derive(Clone)]
struct ClientThreadContext {
    program: usize,
    stopping: Arc<AtomicBool>,
    reports: Sender<Report>,
}

impl ClientThreadContext {
    /// Sends a result to the test thread, which reads reports until all clients have stopped.
    fn send_issued_report(&self, dealt: IssuedValues) {
        let report = Report { program: self.program, dealt };
        self.reports.send(report).expect("reports are read to their end");
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}

impl ClientThreads {
    fn start(address: &str) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let (sender, reports) = std::sync::mpsc::sync_channel(REPORTS_MAX);
        let mut programs = Self { stopping, reports, orders: Vec::new(), threads: Vec::new() };
        // Two clients share an id source, and the third has its own.
        let shared = source(address);
        for ids in [shared.clone(), shared, source(address)] {
            programs.spawn(&sender, |place| {
                mint(&place, ids);
                None
            });
        }
        for (counter, _) in COUNTERS {
            for block in [1, 7] {
                let client = connect_with_long_timeout(address);
                programs.spawn(&sender, move |place| {
                    let lost = take(&place, &client, counter, block);
                    Some((counter, lost))
                });
            }
        }
        for _ in 0..2 {
            let producer =
                connect_with_long_timeout(address).producer(LOG, producer_config()).unwrap();
            let (order, orders) = std::sync::mpsc::sync_channel(1);
            programs.orders.push(order);
            programs.spawn(&sender, move |place| {
                append(&place, producer, orders);
                None
            });
        }
        programs
    }

    fn spawn(
        &mut self,
        reports: &Sender<Report>,
        work: impl FnOnce(ClientThreadContext) -> Lost + Send + 'static,
    ) {
        let (program, stopping) = (self.threads.len(), Arc::clone(&self.stopping));
        let place = ClientThreadContext { program, stopping, reports: reports.clone() };
        self.threads.push(std::thread::spawn(move || work(place)));
    }

    /// Reads reports until every id client and counter client has reported once. A report shows that the client has
    /// reached the server. For a counter client, it also shows that the counter was accessed.
    fn watch_all(&self, oracle: &mut Oracle) {
        self.watch_until(oracle, |told| told.iter().all(|&count| count > 0));
    }

    /// Reads reports until every id client and counter client has reported a random number of times. Sometimes reads
    /// only one report in total, so that a kill can also happen before some clients have reconnected.
    fn watch(&self, oracle: &mut Oracle, rng: &mut Rng) {
        for order in &self.orders {
            // A full channel means that the producer has not finished its previous request.
            order.try_send(rng.u32(1..64)).ok();
        }
        let (each, any) = (rng.u32(1..4), rng.u8(..4) == 0);
        self.watch_until(oracle, |told| any || told.iter().all(|&count| count >= each));
    }

    /// Reads at least one report, and continues until `is_enough` accepts the number of reports from each id client and
    /// counter client.
    fn watch_until(&self, oracle: &mut Oracle, is_enough: impl Fn(&[u32]) -> bool) {
        let dealing = self.threads.len() - self.orders.len();
        let mut told: Vec<u32> = vec![0; self.threads.len()];
        loop {
            let report = self.reports.recv_timeout(PATIENCE).expect("programs make progress");
            let failed = self.threads.iter().any(JoinHandle::is_finished);
            assert!(!failed, "a program has failed, see above");
            oracle.note(&report.dealt);
            told[report.program] += 1;
            let stuck = told.iter().sum::<u32>() > REPORTS_PER_ROUND_MAX;
            assert!(!stuck, "a client is making no progress: {told:?}");
            if is_enough(&told[..dealing]) {
                return;
            }
        }
    }

    /// Stops the clients and reads their remaining reports. Returns the number of values that each counter may have
    /// lost.
    fn stop(self, oracle: &mut Oracle) -> BTreeMap<&'static str, u64> {
        self.stopping.store(true, Ordering::Relaxed);
        drop(self.orders);
        for report in self.reports {
            oracle.note(&report.dealt);
        }
        let mut lost = BTreeMap::new();
        for thread in self.threads {
            if let Some((counter, numbers)) = thread.join().unwrap() {
                *lost.entry(counter).or_default() += numbers;
            }
        }
        lost
    }
}

fn source(address: &str) -> IdSource {
    // Use small leases, so that many are requested.
    let config = IdConfig { block: 50, low_water: 50, wait: PATIENCE, ..IdConfig::default() };
    IdSource::connect([address], config).unwrap()
}

fn connect_with_long_timeout(address: &str) -> Client {
    let config = ClientConfig { request_timeout: PATIENCE, ..ClientConfig::default() };
    Client::connect([address], config).unwrap()
}

fn producer_config() -> ProducerConfig {
    ProducerConfig {
        linger: Duration::ZERO,
        delivery_timeout: PATIENCE,
        ..ProducerConfig::default()
    }
}

fn mint(place: &ClientThreadContext, mut ids: IdSource) {
    while !place.is_stopping() {
        let some = ids.next_many(20).unwrap();
        place.send_issued_report(IssuedValues::Ids(some.collect()));
    }
}

/// Takes `block` numbers at a time until the test stops. Returns an upper bound on how many numbers were skipped
/// because their responses were lost.
fn take(place: &ClientThreadContext, client: &Client, name: &'static str, block: u32) -> u64 {
    let lease = CounterLease { block: Some(block), gaps: Gaps::Accept };
    let mut counter = client.counter(name, lease).unwrap();
    while !place.is_stopping() {
        let first = counter.next().unwrap();
        let mut end = first + 1;
        while let Some(number) = counter.try_next() {
            assert_eq!(number, end, "a lease is a range");
            end += 1;
        }
        place.send_issued_report(IssuedValues::Numbers(name, first..end));
    }
    counter.lost()
}

/// Appends the number of records that each message on `orders` requests.
fn append(place: &ClientThreadContext, mut producer: Producer, orders: Receiver<u32>) {
    for count in orders {
        let deliveries: Vec<_> =
            (0..count).map(|_| producer.send(Record::new(b"a record")).unwrap()).collect();
        for delivery in deliveries {
            delivery.wait().unwrap();
            place.send_issued_report(IssuedValues::Record);
        }
    }
}

fn make(client: &Client) {
    for (name, mode) in COUNTERS {
        let config = CounterConfig { mode, block: BLOCK, ..CounterConfig::default() };
        client.create_counter(name, config).unwrap();
    }
    let config = LogConfig { partitions: 3, segment_bytes: 1 << 20, ..LogConfig::default() };
    client.create_log(LOG, config).unwrap();
}

#[test]
fn no_id_and_no_number_comes_twice_through_sigkills() {
    let mut rng = Rng::with_seed(seed());
    let directory = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut server = ServerProcess::start(directory.path(), ports, 2);
    let address = server.address();
    make(&connect(&address));
    let mut oracle = Oracle::default();
    let programs = ClientThreads::start(&address);
    let kills = rounds(15);
    programs.watch_all(&mut oracle);
    for round in 0..kills {
        programs.watch(&mut oracle, &mut rng);
        server.kill();
        server = ServerProcess::start(directory.path(), ports, rng.u32(1..=3));
        oracle.check_reported_counters(&connect(&address));
        if round % ROUNDS_PER_READING == 0 {
            oracle.read(&connect(&address), LOG);
        }
    }
    programs.watch(&mut oracle, &mut rng);
    let lost = programs.stop(&mut oracle);
    oracle.read(&connect(&address), LOG);
    server.terminate();
    for (counter, _) in COUNTERS {
        let (skipped, lost) = (oracle.skipped(counter), lost[counter]);
        let crashes = if counter == "reserved" { u64::from(kills) * BLOCK } else { 0 };
        println!("{counter}: {skipped} skipped, {lost} lost with responses");
        assert!(
            skipped <= lost + crashes,
            "{counter}: {skipped} skipped, {lost} lost with responses"
        );
    }
    let (ids, numbers, records) = oracle.tally();
    println!("{kills} kills: {ids} ids, those of {records} records among them, {numbers} numbers");
    assert!(records > 0 && ids > records && numbers > 0, "everybody got somewhere");
}
