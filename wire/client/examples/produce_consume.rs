//! Appends three records to the log `events` and reads the log back, with the async API.
//!
//! Start `pyralog serve`, then run `cargo run -p pyralog-client --example produce_consume [HOST:PORT]`.

use std::error::Error;

use pyralog_client::{
    Client, ClientConfig, ConsumerConfig, LogConfig, ProducerConfig, StartFrom, Stop,
};

fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(address))
}

async fn run(address: String) -> Result<(), Box<dyn Error>> {
    let client = Client::connect([address], ClientConfig::default()).await?;
    client.create_or_open_log("events", LogConfig::default()).await?;

    let mut producer = client.producer("events", ProducerConfig::default()).await?;
    for action in ["login", "search", "logout"] {
        producer.send_detached(("user-17", action).into()).await?;
    }
    producer.close().await?;

    let config =
        ConsumerConfig { from: StartFrom::Earliest, stop: Stop::AtEnd, ..Default::default() };
    let mut consumer = client.consumer("events", config).await?;
    while let Some(batch) = consumer.next().await? {
        for record in batch.records() {
            let value = String::from_utf8_lossy(record.value.unwrap_or_default());
            println!("{} {value}", record.offset);
        }
    }
    Ok(())
}
