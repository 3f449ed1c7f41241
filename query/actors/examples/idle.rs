//! Measures the memory of idle actors: `cargo run --release -p pyralog-actors --example idle`.
//!
//! Each actor has a mailbox and a counter, and has replied to one request. An argument replaces the default of a million actors. The
//! program fails if they need more than 1,000 bytes each.

use std::error::Error;
use std::time::Duration;

use pyralog_actors::{Reply, Strategy, Supervisor, mailbox};
use tokio::time::Instant;

const ACTOR_BYTES_MAX: u64 = 1000;

/// Returns the peak resident memory of this process, in bytes.
fn peak_bytes() -> Result<u64, Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? * 1024)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let count: u64 = std::env::args().nth(1).map_or(Ok(1_000_000), |it| it.parse())?;
    let bytes_before = peak_bytes()?;
    let root = Supervisor::new(Strategy::OneForOne, []).start("root", |_| ());
    let (started, mut counters) = (Instant::now(), Vec::new());
    for _ in 0..count {
        let (counter, requests) = mailbox::<Reply<u64>>(16);
        root.spawn("counter", async move {
            let mut count = 0;
            while let Some(reply) = requests.receive().await {
                count += 1;
                reply.send(count);
            }
        });
        assert_eq!(counter.ask(Duration::from_mins(1), |reply| reply).await?, 1);
        counters.push(counter);
    }
    let (time, bytes) = (started.elapsed(), peak_bytes()? - bytes_before);
    println!("{} idle actors: {} MB, started in {time:.1?}", counters.len(), bytes / 1_000_000);
    if bytes > count * ACTOR_BYTES_MAX { Err("the actors are too large".into()) } else { Ok(()) }
}
