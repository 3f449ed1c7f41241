//! `pyralog id`: requests Scarab ids from one or more servers, and decodes ids locally.

use std::fmt::Write as _;
use std::time::Duration;

use pyralog_client::blocking::IdSource;
use pyralog_client::{ClientError, ErrorCode, IdConfig, ScarabId};
use pyralog_formats::time_spec::rfc3339;
use pyralog_text::exit::Failure;
use pyralog_wire::Retry;
use serde_json::{Value, json};

use crate::args::{IdCommand, IdDecodeArgs, IdFormat, IdNextArgs};
use crate::connect::{Connected, connect, explain};
use crate::output::Output;
use crate::session::Session;

/// Time to wait for the server to issue ids or reject the request. It is far longer than a round trip plus an fsync,
/// but short enough not to annoy a user.
const REFUSAL_WAIT: Duration = Duration::from_secs(1);

/// Runs one of the `id` commands.
///
/// # Errors
/// Fails if no server issues ids.
pub(crate) fn run(session: &Session, command: &IdCommand) -> Result<(), Failure> {
    match command {
        IdCommand::Next(args) => next(session, args),
        IdCommand::Decode(args) => decode(session.output, args),
    }
}

fn next(session: &Session, args: &IdNextArgs) -> Result<(), Failure> {
    // Connect first, to fail early if no server is reachable. An `IdSource` would instead wait for a server to become
    // available.
    let connected = connect(session, &args.client)?;
    // Lease exactly `count` ids. The source also prefetches a second lease of the same size. Those ids are never
    // used, which is harmless because gaps in ids are allowed.
    let config = IdConfig {
        name: connected.config.name.clone(),
        block: args.count,
        low_water: 1,
        wait: connected.config.request_timeout,
        connect_timeout: connected.config.connect_timeout,
        lease_timeout: connected.config.request_timeout,
        ..IdConfig::default()
    };
    let mut source = lease(&connected, config).map_err(|error| explain(&error))?;
    let ids = source.next_many(args.count).map_err(|error| explain(&error))?;
    let ids = ids.map(|id| shown(id, args.format));
    if session.output.json() {
        return session.output.document(&ids.map(Value::from).collect());
    }
    let text = ids.fold(String::new(), |mut text, id| {
        writeln!(text, "{id}").expect("writing to a String cannot fail");
        text
    });
    session.output.bytes(text.as_bytes())
}

/// Returns the timestamp of newly issued ids, in milliseconds since the Unix epoch. The timestamp is ahead of the clock
/// if the clock went backwards. Returns `None` if the server issues no ids.
pub(crate) fn issued_unix_ms(connected: &Connected) -> Option<u64> {
    let config = IdConfig { block: 1, low_water: 1, wait: REFUSAL_WAIT, ..IdConfig::default() };
    // If the server cannot issue ids now, there is no timestamp to return.
    let mut source = source(connected, config).ok()?;
    source.next().ok().map(ScarabId::time_unix_ms)
}

/// Opens an `IdSource`, and waits if the servers are temporarily unavailable. Fails early if there is only one server,
/// it knows no obelisk node, and it rejects the request permanently. A rejection is permanent if it is caused by the
/// server's role or by an error that needs an operator.
fn lease(connected: &Connected, config: IdConfig) -> Result<IdSource, ClientError> {
    let hasty = IdConfig { wait: config.wait.min(REFUSAL_WAIT), ..config.clone() };
    match source(connected, hasty) {
        Err(ClientError::NoIds { last: Some(last), .. })
            if connected.servers.len() == 1
                && last.reply().is_some_and(|reply| {
                    reply.is(ErrorCode::WrongRole) || reply.retry == Retry::Never
                })
                && connected.client.find_obelisks().unwrap_or_default().is_empty() =>
        {
            Err(*last)
        }
        Err(ClientError::NoIds { .. }) => source(connected, config),
        outcome => outcome,
    }
}

fn source(connected: &Connected, config: IdConfig) -> Result<IdSource, ClientError> {
    IdSource::connect_with(connected.servers.iter().cloned(), config, connected.security.clone())
}

fn shown(id: ScarabId, format: IdFormat) -> String {
    match format {
        IdFormat::Text => id.to_string(),
        IdFormat::Number => id.get().to_string(),
    }
}

fn decode(output: Output, args: &IdDecodeArgs) -> Result<(), Failure> {
    if output.json() {
        return output.document(&args.ids.iter().copied().map(id_json).collect());
    }
    let rows: Vec<Vec<String>> = args
        .ids
        .iter()
        .map(|id| {
            vec![
                id.to_string(),
                id.get().to_string(),
                time(*id),
                id.slot().to_string(),
                id.sequence().to_string(),
            ]
        })
        .collect();
    output.table(&["ID", "NUMBER", "TIME (UTC)", "SLOT", "SEQUENCE"], &rows)
}

/// Returns an id as JSON. The number is a string, because parsers that read JSON numbers as floating point would round
/// it.
fn id_json(id: ScarabId) -> Value {
    json!({
        "id": id.to_string(),
        "number": id.get().to_string(),
        "time": time(id),
        "time_unix_ms": id.time_unix_ms(),
        "slot": id.slot().get(),
        "sequence": id.sequence(),
    })
}

/// Formats an id's timestamp, which has millisecond precision, such as `2026-11-22T08:15:30.123Z`.
fn time(id: ScarabId) -> String {
    unix_ms(id.time_unix_ms())
}

/// Formats milliseconds since the Unix epoch as RFC 3339.
pub(crate) fn unix_ms(ms: u64) -> String {
    let us = i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1000);
    let text = rfc3339(us);
    format!("{}Z", text.trim_end_matches("000Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_taken_apart() {
        let id: ScarabId = "00000000VZZZZ".parse().unwrap();
        let expected = json!({
            "id": "00000000VZZZZ",
            "number": "29360127",
            "time": "2025-01-01T00:00:00.003Z",
            "time_unix_ms": 1_735_689_600_003_u64,
            "slot": 511,
            "sequence": 8191,
        });
        assert_eq!(id_json(id), expected);
        assert_eq!(shown(id, IdFormat::Number).parse(), Ok(id), "both forms are read");
    }

    #[test]
    fn times_of_ids_have_milliseconds() {
        assert_eq!(unix_ms(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(unix_ms(1_735_689_601_250), "2025-01-01T00:00:01.250Z");
        assert_eq!(time(ScarabId::from_raw(u64::MAX)), "2094-09-07T15:47:35.551Z");
    }
}
