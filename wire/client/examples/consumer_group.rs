//! Uses the blocking API to print the records of the log `events` that the consumer group `report` has not processed
//! yet.
//!
//! Run the example `produce_consume` first, then `cargo run -p pyralog-client --example consumer_group [HOST:PORT]`. A
//! second run prints only the records that were appended in between.

use std::error::Error;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, ConsumerConfig, StartFrom, Stop};

fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let client = Client::connect([address], ClientConfig::default())?;

    let mut group = client.join_group("report", "events")?;
    let config =
        ConsumerConfig { from: StartFrom::Earliest, stop: Stop::AtEnd, ..Default::default() };
    let mut consumer = group.consumer(config)?;
    while let Some(batch) = consumer.next()? {
        for record in batch.records() {
            let value = String::from_utf8_lossy(record.value.unwrap_or_default());
            println!("{} {value}", record.offset);
        }
        group.commit(consumer.positions())?;
    }
    Ok(group.leave()?)
}
