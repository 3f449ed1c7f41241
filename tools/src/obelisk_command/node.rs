//! `pyralog obelisk stat` without a name: shows the state of a node's id generator and its high-water mark.
//!
//! A running server reports this state over HTTP at `/status`. For a stopped server, the high-water mark is read from
//! disk. Another server needs only this mark to take over the id slots.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_formats::quantity::count_human;
use pyralog_text::exit::{Failure, Status};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::args::CounterStatArgs;
use crate::connect::servers;
use crate::credentials::Credentials;
use crate::id_command::unix_ms;
use crate::id_marks::{self, IdHighWaterMark};
use crate::limits::STATUS_BYTES_MAX;
use crate::output::{Output, TextStyle};
use crate::session::Session;

/// The part of the `/status` response that describes ids.
#[derive(Debug, Deserialize)]
struct NodeStatus {
    node: String,
    node_id: u64,
    cluster_id: u64,
    shards: Vec<ShardStatus>,
}

#[derive(Debug, Deserialize)]
struct ShardStatus {
    shard: u64,
    ids: Ids,
}

/// The id statistics of one shard, with the server's field names.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
struct Ids {
    dealt: u64,
    ahead_ms: u64,
    high_water_unix_ms: u64,
    slots: u64,
    clock_astray_ms: i64,
    problem: String,
}

/// Prints the state of the node's id generator.
///
/// # Errors
/// Fails with exit code 3 if the server does not respond. Also fails if the data directory cannot be read.
pub(super) fn run(session: &Session, args: &CounterStatArgs) -> Result<(), Failure> {
    if let Some(data) = &args.data_dir {
        return offline(session.output, data);
    }
    let settings = session.settings()?;
    let address = match (&args.http, settings.server.http) {
        (Some(address), _) => address.clone(),
        (None, Some(http)) => match args.client.server.first() {
            Some(server) => http_address(server, settings.server.listen.port(), http.port())?,
            None => http.to_string(),
        },
        (None, None) => {
            return Err(Failure::usage("http.listen is off: specify another server with --http")
                .hint("--data-dir DIR reads the high-water mark from disk"));
        }
    };
    let timeout = crate::connect::timeout(&settings, &args.client)?;
    let credentials = Credentials::find(&servers(&settings, &args.client)?)?;
    let body = get(&address, timeout, credentials).map_err(|problem| {
        Failure::new(Status::Unavailable, format!("no status from http://{address}/: {problem}"))
            .hint(
                "specify the server's HTTP address with --http HOST:PORT, or read the high-water \
                 mark from its disk with --data-dir DIR",
            )
    })?;
    let status: NodeStatus = serde_json::from_str(&body).map_err(|error| {
        Failure::failed(format!("http://{address}/status has no valid id statistics: {error}"))
    })?;
    print(session.output, &status)
}

/// Derives a server's HTTP address from its native one. A server with another native port has an unknown HTTP port, and
/// a guess could show the high-water mark of a different server.
fn http_address(server: &str, native_port: u16, http_port: u16) -> Result<String, Failure> {
    let host = server.strip_suffix(&format!(":{native_port}")).ok_or_else(|| {
        Failure::usage(format!("the HTTP address of {server} is unknown"))
            .hint("specify it with --http HOST:PORT")
    })?;
    Ok(format!("{host}:{http_port}"))
}

/// Returns the body of `GET /status`. It sends one request and reads until the connection closes, so it needs no full
/// HTTP client.
fn get(
    address: &str,
    timeout: Duration,
    credentials: Option<Credentials>,
) -> Result<String, String> {
    let text = |error: std::io::Error| error.to_string();
    let found = address.to_socket_addrs().map_err(text)?.next().ok_or("no such host")?;
    let mut stream = TcpStream::connect_timeout(&found, timeout).map_err(text)?;
    stream.set_read_timeout(Some(timeout)).map_err(text)?;
    stream.set_write_timeout(Some(timeout)).map_err(text)?;
    // The connection is not encrypted, so the password is sent only to a loopback address.
    let login = credentials.filter(|_| found.ip().is_loopback()).map(|it| {
        format!(
            "Authorization: Basic {}\r\n",
            STANDARD.encode(format!("{}:{}", it.user, it.password))
        )
    });
    let login = login.unwrap_or_default();
    write!(stream, "GET /status HTTP/1.0\r\nHost: {address}\r\n{login}Connection: close\r\n\r\n")
        .map_err(text)?;
    let mut answer = String::new();
    stream.take(STATUS_BYTES_MAX).read_to_string(&mut answer).map_err(text)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or("invalid HTTP response")?;
    let first = head.lines().next().unwrap_or_default();
    if first.split(' ').nth(1) == Some("200") { Ok(body.to_owned()) } else { Err(first.to_owned()) }
}

fn print(output: Output, status: &NodeStatus) -> Result<(), Failure> {
    let highest = status.shards.iter().map(|shard| shard.ids.high_water_unix_ms).max();
    let highest = highest.filter(|mark_ms| *mark_ms > 0);
    if output.json() {
        return output.document(&json!({
            "node": status.node_id,
            "name": status.node,
            "cluster": status.cluster_id,
            "high_water": highest.map(unix_ms),
            "high_water_unix_ms": highest,
            "shards": status.shards.iter().map(shard_json).collect::<Value>(),
        }));
    }
    output.line(&format!(
        "{}  node {}, cluster {}",
        output.paint(TextStyle::Strong, &status.node),
        status.node_id,
        status.cluster_id
    ))?;
    let rows: Vec<Vec<String>> = status.shards.iter().map(row).collect();
    output.table(
        &["SHARD", "SLOTS", "DEALT", "AHEAD", "HIGH-WATER MARK (UTC)", "CLOCK", "STATE"],
        &rows,
    )?;
    print_takeover_hint(output, highest)
}

/// The state that is shown for a shard whose id timestamps differ from the clock.
const TIME_DIFFERS: &str = "ok; ids do not follow the clock";

fn row(ShardStatus { shard, ids }: &ShardStatus) -> Vec<String> {
    let mark = match ids.high_water_unix_ms {
        0 => "-".to_owned(),
        ms => unix_ms(ms),
    };
    let clock = match ids.clock_astray_ms {
        0 => "followed".to_owned(),
        ms => format!(
            "{} ms {}",
            count_human(ms.unsigned_abs()),
            if ms < 0 { "behind" } else { "ahead" }
        ),
    };
    let state = match ids.problem.as_str() {
        "" if ids.clock_astray_ms != 0 => TIME_DIFFERS,
        "" => "ok",
        problem => problem,
    };
    vec![
        shard.to_string(),
        ids.slots.to_string(),
        count_human(ids.dealt),
        format!("{} ms", ids.ahead_ms),
        mark,
        clock,
        state.to_owned(),
    ]
}

fn shard_json(ShardStatus { shard, ids }: &ShardStatus) -> Value {
    let mark_ms = Some(ids.high_water_unix_ms).filter(|mark_ms| *mark_ms > 0);
    json!({
        "shard": shard,
        "slots": ids.slots,
        "dealt": ids.dealt,
        "ahead_ms": ids.ahead_ms,
        "high_water": mark_ms.map(unix_ms),
        "high_water_unix_ms": mark_ms,
        "clock_astray_ms": ids.clock_astray_ms,
        "problem": Some(&ids.problem).filter(|problem| !problem.is_empty()),
    })
}

/// Prints the high-water marks in a data directory, without contacting a server.
fn offline(output: Output, data: &Path) -> Result<(), Failure> {
    let shown = data.display();
    let marks = id_marks::read(data).map_err(|problem| {
        Failure::failed(format!("cannot read the high-water marks of ids in {shown}: {problem}"))
    })?;
    if marks.is_empty() {
        return Err(Failure::failed(format!("there are no high-water marks of ids in {shown}"))
            .hint("specify the data directory of a server that has issued ids"));
    }
    let highest = highest(&marks);
    if output.json() {
        let rows = marks.iter().map(|IdHighWaterMark { name, unix_ms: mark }| {
            json!({
                "name": name,
                "high_water": mark.as_ref().ok().copied().map(unix_ms),
                "high_water_unix_ms": mark.as_ref().ok(),
                "problem": mark.as_ref().err(),
            })
        });
        output.document(&json!({
            "data_dir": data,
            "high_water": highest.map(unix_ms),
            "high_water_unix_ms": highest,
            "marks": rows.collect::<Value>(),
        }))?;
    } else {
        let rows = marks.iter().map(|mark| {
            let text = mark.unix_ms.as_ref().map_or_else(String::clone, |ms| unix_ms(*ms));
            vec![mark.name.clone(), text]
        });
        output.table(&["MARK", "HIGH-WATER MARK (UTC)"], &rows.collect::<Vec<_>>())?;
        print_takeover_hint(output, highest)?;
    }
    if highest.is_some() {
        return Ok(());
    }
    Err(Failure::failed("not all marks can be read, so the highest is not known").hint(
        "instead, set ids.not_before to any time at least 5 s after the server last issued ids",
    ))
}

/// Returns the highest mark, or `None` if any mark is unknown.
fn highest(marks: &[IdHighWaterMark]) -> Option<u64> {
    let all: Result<Vec<u64>, &String> =
        marks.iter().map(|mark| mark.unix_ms.as_ref().copied()).collect();
    all.ok()?.into_iter().max()
}

/// Prints an explanation of the highest high-water mark, and the setting that lets another server take over the id
/// slots.
fn print_takeover_hint(output: Output, highest: Option<u64>) -> Result<(), Failure> {
    let Some(highest) = highest else { return Ok(()) };
    let setting = output.paint(TextStyle::Code, &format!("ids.not_before={highest}"));
    output.line("")?;
    output.line(&format!("No id with a timestamp of {} or later was issued.", unix_ms(highest)))?;
    output.line(&format!(
        "After this server is permanently stopped, another server can take over its id slots with \
         {setting}."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_mark_is_known_only_if_all_are() {
        let mark = |unix_ms| IdHighWaterMark { name: "shard-0".to_owned(), unix_ms };
        assert_eq!(highest(&[mark(Ok(7)), mark(Ok(9)), mark(Ok(8))]), Some(9));
        assert_eq!(highest(&[mark(Ok(7)), mark(Err("damaged".to_owned()))]), None);
    }

    #[test]
    fn a_missing_mark_and_a_wrong_clock_are_reported() {
        let ids = Ids { slots: 4, clock_astray_ms: -7_000, ..Ids::default() };
        let cells = row(&ShardStatus { shard: 1, ids });
        assert_eq!(cells, ["1", "4", "0", "0 ms", "-", "7,000 ms behind", TIME_DIFFERS]);
    }
}
