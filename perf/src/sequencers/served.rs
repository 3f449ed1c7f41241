//! Measures a server's rate of id requests, and compares it with the rate of pings that are sent and received in the
//! same way.
//!
//! One thread uses one connection. It sends a bundle of requests in one write, reads their responses, and then sends
//! the next bundle. The client's cost is the same for a ping and for an id, so the ratio reflects the server.

use std::time::Duration;

use anyhow::bail;
use pyralog_wire::Request;
use pyralog_wire::message::{
    CounterConfig, CreateCounter, DealIds, Ping, Reply, Response, TakeNumbers,
};

use super::Figures;
use crate::clock::Clock;
use crate::driver::connection::Connection;

pub(super) const PING: &str = "pings, 64 at once";
pub(super) const ONE: &str = "requests for an id";
pub(super) const NUMBER: &str = "requests for a number";
pub(super) const BLOCKS: &str = "ids in blocks of 10,000";

/// The number of requests per write, which is below a connection's credit.
const BUNDLE: u32 = 64;
/// The sampling time of each request type in a round.
const SLICE: Duration = Duration::from_millis(500);
const BLOCK: u32 = 10_000;

/// Measures a running server.
///
/// # Errors
/// Fails if the server does not respond or rejects a request.
pub(super) fn measure(address: &str, rounds: u32, figures: &mut Figures) -> anyhow::Result<()> {
    let (mut connection, _) = Connection::open(address)?;
    let (name, config) = ("bench".to_owned(), CounterConfig::default());
    connection.call(&CreateCounter { name: name.clone(), config }.into())?;
    let kinds: [(&str, &str, Request, f64); 4] = [
        (PING, "requests/s", Ping { token: 0 }.into(), 1.0),
        (ONE, "requests/s", DealIds { count: 1 }.into(), 1.0),
        (NUMBER, "requests/s", TakeNumbers { name, count: 1 }.into(), 1.0),
        (BLOCKS, "ids/s", DealIds { count: BLOCK }.into(), f64::from(BLOCK)),
    ];
    // Round 0 is a warm-up and is discarded.
    for round in 0..=rounds {
        for (name, unit, request, each) in &kinds {
            let rate = rate(&mut connection, request)? * each;
            if round > 0 {
                figures.add(name, unit, rate);
            }
        }
    }
    Ok(())
}

/// Measures the rate of `request`, in requests per second.
fn rate(connection: &mut Connection, request: &Request) -> anyhow::Result<f64> {
    let clock = Clock::start();
    let mut answered = 0.0;
    loop {
        connection.send_bundle(request, BUNDLE)?;
        for _ in 0..BUNDLE {
            match connection.receive()? {
                Reply::Done(Response::Hello(_)) => {
                    bail!("the server sent an unexpected second Welcome")
                }
                Reply::Done(_) => answered += 1.0,
                Reply::Refused(error) => bail!("{}", error.message),
            }
        }
        let passed = clock.elapsed();
        if passed >= SLICE {
            return Ok(answered / passed.as_secs_f64());
        }
    }
}
