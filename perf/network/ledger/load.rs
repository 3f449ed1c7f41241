//! Submits records to one member of the ledger `bench` at a fixed rate, and reports when the ledger's records arrive there.
//!
//! Usage: `ledger-load SERVER RATE SECONDS`. It prints `ready`, and reads the start time. For every tenth record of the ledger,
//! it then prints the intended time of submission and the time of arrival. Times are microseconds since 1970.

use std::error::Error;
use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use pyralog_client::{Client, ClientConfig, ConsumerConfig, ProducerConfig};

const RECORD_BYTES: usize = 256;
const SAMPLE_INTERVAL: u64 = 10;
const TIME_DIGITS: usize = 16;

/// The shortest pause of the sender. It counts toward the latency of the records that are due meanwhile.
const PAUSE: Duration = Duration::from_millis(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [server, rate, seconds] = arguments.as_slice() else {
        return Err("usage: ledger-load SERVER RATE SECONDS".into());
    };
    let client = Client::connect([server], ClientConfig::default()).await?;
    println!("ready");
    let start = std::io::stdin().lines().next().ok_or("no start time")??.parse()?;
    tokio::try_join!(send(&client, start, rate.parse()?, seconds.parse()?), receive(&client))?;
    Ok(())
}

async fn send(
    client: &Client,
    start: u128,
    rate: u128,
    seconds: u128,
) -> Result<(), Box<dyn Error>> {
    let mut producer = client.producer("bench.outbox", ProducerConfig::default()).await?;
    let mut value = [b' '; RECORD_BYTES];
    for count in 0..rate * seconds {
        let due = start + count * 1_000_000 / rate;
        while now() < due {
            tokio::time::sleep(PAUSE).await;
        }
        value[..TIME_DIGITS].copy_from_slice(due.to_string().as_bytes());
        producer.send_detached((&value).into()).await?;
    }
    Ok(producer.flush().await.map(drop)?)
}

async fn receive(client: &Client) -> Result<(), Box<dyn Error>> {
    let mut consumer = client.consumer("bench", ConsumerConfig::default()).await?;
    while let Some(batch) = consumer.next().await? {
        let (now, mut lines) = (now(), String::new());
        for record in batch.records().filter(|it| (it.offset.get() + 1) % SAMPLE_INTERVAL == 0) {
            writeln!(
                lines,
                "{} {now}",
                str::from_utf8(&record.value.unwrap_or_default()[..TIME_DIGITS])?
            )?;
        }
        print!("{lines}");
    }
    Ok(())
}

fn now() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()
}
