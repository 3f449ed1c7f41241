//! `pyralog quickstart`: a demonstration that takes about half a minute.
//!
//! A server in a temporary directory ingests a synthetic access log. The quickstart reads the log back, restarts the
//! server and reads the log again. After each read it compares every partition with the records that were sent: the
//! record count, contiguous offsets, and a digest of the keys and values in order. The directory is removed on every
//! exit path: success, failure and Ctrl-C. With `--cluster` the quickstart runs three nodes instead; see [`cluster`].

mod access_log;
mod cluster;
mod digest;
mod nodes;
mod report;
mod scratch;
mod stream;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, LogConfig, ShardStats};
use pyralog_shard::{DataConfig, Server, ServerConfig};
use pyralog_text::exit::{Failure, Status};

use crate::args::QuickstartArgs;
use crate::connect::explain;
use crate::output::{Output, TextStyle};
use crate::progress::interrupt::set_on_interrupt;
use crate::session::Session;
use crate::stopwatch::Stopwatch;

use digest::Digest;
use report::{Report, TourResults};
use scratch::ScratchDir;
use stream::Stream;

/// Log names. `LOG` is ingested at full speed, and `SINGLE` is written one record at a time.
const LOG: &str = "access";
const SINGLE: &str = "single";

/// The segment size of the quickstart, small enough that segments are rolled and indexed during the run.
const SEGMENT_BYTES: u64 = 128 << 20;

/// Runs `pyralog quickstart`.
///
/// # Errors
/// Fails if the disk has too little free space, the server fails, the user interrupts the run (exit code 130), or the
/// records read back differ from the records sent (exit code 4).
pub(crate) fn run(session: &Session, args: &QuickstartArgs) -> Result<(), Failure> {
    let output = session.output;
    let interrupted = Arc::new(AtomicBool::new(false));
    set_on_interrupt(&interrupted)?;
    let scratch = ScratchDir::make(args)?;
    let show = TourProgress { output, interrupted };
    show.print_tour_header(args, scratch.path())?;
    let outcome: Result<Box<dyn TourResults>, Failure> = if args.cluster {
        cluster::tour(&show, args, scratch.path()).map(|report| Box::new(report) as _)
    } else {
        tour(&show, args, scratch.path()).map(|report| Box::new(report) as _)
    };
    let kept = scratch.end(args.keep)?;
    // Ctrl-C also reaches the node processes, so a client may fail before the quickstart notices the signal. In that
    // case, report the interruption instead of the client's failure.
    show.check()?;
    let report = outcome?;
    if output.json() {
        return output.document(&report.json());
    }
    report.print(output)?;
    if let Some(path) = kept {
        output.line(&format!("\nThe data is kept in {}", path.display()))?;
    }
    report.next_steps(output)
}

/// Runs the single-node demonstration in `directory`, which the caller creates and removes.
fn tour(show: &TourProgress, args: &QuickstartArgs, directory: &Path) -> Result<Report, Failure> {
    let config = server_config(args, directory);
    let mut report = Report::new(args, config.shards);

    let server = start(&config)?;
    let client = connect(&server)?;
    let wanted = LogConfig {
        partitions: args.partitions,
        durability: args.durability.into(),
        segment_bytes: SEGMENT_BYTES,
        ..LogConfig::default()
    };
    client.create_log(LOG, wanted).map_err(|error| explain(&error))?;
    let one = LogConfig { partitions: 1, ..wanted };
    client.create_log(SINGLE, one).map_err(|error| explain(&error))?;
    let mut stream = Stream::new(args);
    report.ingest = stream.ingest(show, &client)?;
    show.step("ingest", &report.ingest.summary())?;
    report.under_load = server_append_latencies(&client)?;
    report.batch_bytes = batch_bytes(&client)?;
    report.single_latencies = stream.one_at_a_time(show, &client, |_| ())?;
    report.digests = stream.digests().to_vec();

    report.read = read_and_verify(show, &client, "read back", &stream)?;
    drop(client);
    let watch = Stopwatch::start();
    server
        .shutdown()
        .map_err(|error| Failure::failed(format!("cannot stop the server: {error}")))?;
    let server = start(&config)?;
    report.restart = watch.elapsed();
    show.step("restart", &format!("stopped and ready again in {}", report.restart_human()))?;

    let client = connect(&server)?;
    report.reread = read_and_verify(show, &client, "read again", &stream)?;
    drop(client);
    server
        .shutdown()
        .map_err(|error| Failure::failed(format!("cannot stop the server: {error}")))?;
    Ok(report)
}

/// Reads both logs back, compares them with the records that were sent, and prints the result.
fn read_and_verify(
    show: &TourProgress,
    client: &Client,
    title: &str,
    stream: &Stream,
) -> Result<stream::PassStats, Failure> {
    let (pass, found) =
        stream::read_back(show, &stream::ReadBackParams { client, log: LOG, title })?;
    compare(stream.digests(), &found)?;
    let single = stream::ReadBackParams { client, log: SINGLE, title };
    compare(&[stream.single()], &stream::read_back(show, &single)?.1)?;
    show.step(title, &format!("{}, verified", pass.summary()))?;
    Ok(pass)
}

/// Compares the digests of the records that were sent with the digests of the records that were read back.
fn compare(expected: &[Digest], found: &[Digest]) -> Result<(), Failure> {
    let differences: Vec<String> = expected
        .iter()
        .zip(found)
        .enumerate()
        .filter(|(_, (sent, read))| sent != read)
        .map(|(partition, (sent, read))| {
            format!(
                "partition {partition}: sent {} records (digest {sent}), read {} (digest {read})",
                sent.records(),
                read.records()
            )
        })
        .collect();
    if differences.is_empty() && expected.len() == found.len() {
        return Ok(());
    }
    Err(Failure::new(Status::VerificationFailed, differences.join("; "))
        .hint("this is a bug: please report it with this output and `pyralog doctor`"))
}

fn server_config(args: &QuickstartArgs, directory: &Path) -> ServerConfig {
    let shards = match args.shards {
        0 => ServerConfig::available_shards(),
        count => usize::from(count),
    };
    ServerConfig {
        listen: ([127, 0, 0, 1], 0).into(),
        http: None,
        shards,
        data: DataConfig::Dir(directory.join("data")),
        node_name: "quickstart".to_owned(),
        ..ServerConfig::default()
    }
}

fn start(config: &ServerConfig) -> Result<Server, Failure> {
    Server::start(config.clone()).map_err(|error| {
        Failure::failed(format!("the server did not start: {error}"))
            .hint("`pyralog doctor` checks the kernel, io_uring, resource limits and the disk")
    })
}

fn connect(server: &Server) -> Result<Client, Failure> {
    let config = ClientConfig { name: "quickstart".to_owned(), ..ClientConfig::default() };
    let address = server.addresses().listen.to_string();
    Client::connect([address], config).map_err(|error| explain(&error))
}

/// Returns the p50, p99 and p99.9 append latency on the server, from arrival to acknowledgement. Each value is the
/// maximum over all shards.
fn server_append_latencies(client: &Client) -> Result<[Duration; 3], Failure> {
    let stats = client.stats().map_err(|error| explain(&error))?;
    let worst = |of: fn(&ShardStats) -> u64| {
        Duration::from_micros(stats.shards.iter().map(of).max().unwrap_or(0))
    };
    Ok([worst(|s| s.append_p50_us), worst(|s| s.append_p99_us), worst(|s| s.append_p999_us)])
}

/// Returns the total on-disk size of the log's batches, in bytes.
fn batch_bytes(client: &Client) -> Result<u64, Failure> {
    let log = client.describe_log(LOG).map_err(|error| explain(&error))?;
    Ok(log.partitions.iter().map(|partition| partition.bytes).sum())
}

/// The progress output of the tour and its interrupt flag.
#[derive(Debug)]
struct TourProgress {
    output: Output,
    interrupted: Arc<AtomicBool>,
}

impl TourProgress {
    fn print_tour_header(&self, args: &QuickstartArgs, directory: &Path) -> Result<(), Failure> {
        if self.output.json() {
            return Ok(());
        }
        let title = self.output.paint(TextStyle::Strong, "pyralog quickstart");
        let level = pyralog_client::Durability::from(args.durability);
        let place = self.output.paint(TextStyle::Faint, &directory.display().to_string());
        self.output.line(&format!("{title}  durability {level}, data in {place}\n"))
    }

    /// Prints the line for a finished step.
    fn step(&self, title: &str, text: &str) -> Result<(), Failure> {
        if self.output.json() {
            return Ok(());
        }
        let mark = self.output.paint(TextStyle::Good, "ok");
        self.output.line(&format!("  {mark}  {title:<11} {text}"))
    }

    /// Returns an error if a signal has interrupted the tour.
    fn check(&self) -> Result<(), Failure> {
        if self.interrupted.load(Ordering::Relaxed) {
            return Err(Failure::interrupted());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_in_any_partition_fails_the_verification_with_code_4() {
        let mut digests = vec![Digest::default(); 2];
        digests[0].add(Some(b"k"), Some(b"v"));
        assert_eq!(compare(&digests, &digests.clone()), Ok(()));
        let mut others = digests.clone();
        others[1].add(None, Some(b"extra"));
        let failure = compare(&digests, &others).unwrap_err();
        assert_eq!(failure.status(), Status::VerificationFailed);
        assert!(failure.message().starts_with("partition 1: sent 0 records"), "{failure}");
        assert!(compare(&digests, &digests[..1]).is_err());
    }
}
