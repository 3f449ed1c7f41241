//! The `redis` driver, which sends one `SET` or `GET` per record. The records of an arrival form a pipeline.

use std::net::TcpStream;

use pyralog_text::exit::Failure;
use pyralog_wire::resp::{Reply, integer, read_line, write_command};

use super::pipeline::{Pipeline, Protocol, exchange, open};
use super::{DeliveryOutcome, OutgoingRecord};
use crate::payload::Records;
use crate::recorder::LatencyKind;
use crate::run::RunTarget;
use crate::scenario::{Scenario, Workload};

/// The size in bytes at which a pipeline that writes or deletes the scenario's keys is sent.
const SETUP_BYTES: usize = 64 << 10;

/// The encoder of `GET` if `IS_GET` is true, and otherwise of `SET`.
pub(crate) struct Commands<const IS_GET: bool> {
    /// The prefix of all keys, followed by the latest key.
    key: Vec<u8>,
    prefix_len: usize,
}

impl<const IS_GET: bool> Commands<IS_GET> {
    fn new(target: &RunTarget) -> Self {
        let key = format!("{}:", target.log()).into_bytes();
        Self { prefix_len: key.len(), key }
    }

    pub(crate) fn connect(
        target: &RunTarget,
        scenario: &Scenario,
    ) -> Result<Pipeline<Self>, Failure> {
        Pipeline::new(Self::new(target), log_in(target)?, scenario.buffer_bytes)
    }

    fn write(&mut self, out: &mut Vec<u8>, name: &[u8], key: Option<&[u8]>, value: Option<&[u8]>) {
        self.key.truncate(self.prefix_len);
        self.key.extend_from_slice(key.unwrap_or_default());
        let words = [name, &self.key, value.unwrap_or_default()];
        write_command(out, &words[..2 + usize::from(value.is_some())]);
    }
}

impl<const IS_GET: bool> Protocol for Commands<IS_GET> {
    const LATENCY: LatencyKind = if IS_GET { LatencyKind::Lookup } else { LatencyKind::Ack };

    fn encode(&mut self, record: OutgoingRecord<'_>, out: &mut Vec<u8>) -> u32 {
        let (name, value) = if IS_GET { (b"GET", None) } else { (b"SET", Some(record.value)) };
        self.write(out, name, record.key, value);
        1
    }

    fn decode(bytes: &mut &[u8]) -> Option<DeliveryOutcome> {
        let (kind, line) = read_line(bytes)?;
        Some(match (kind, integer(line).map(usize::try_from)) {
            (b'+', _) => Ok(0),
            (b'$', Some(Ok(len))) => bytes.split_off(..len + 2).map(|_| Ok(len as u64))?,
            (b'$', _) => Err("Missing"),
            _ => {
                let codes = ["OOM", "NOAUTH", "NOPERM", "MOVED", "BUSY", "TRYAGAIN", "READONLY"];
                Err(codes.into_iter().find(|it| line.starts_with(it.as_bytes())).unwrap_or("ERR"))
            }
        })
    }
}

fn log_in(target: &RunTarget) -> Result<TcpStream, Failure> {
    let (stream, mut request) = (open(target.first_address())?, Vec::new());
    match &target.login {
        Some(login) => write_command(&mut request, &["AUTH", &login.user, &login.password]),
        None => write_command(&mut request, &["PING"]),
    }
    call(&stream, &request, 1)?;
    Ok(stream)
}

/// Sends `count` commands, and fails with the first error among their replies.
fn call(stream: &TcpStream, commands: &[u8], count: usize) -> Result<(), Failure> {
    let read = |mut bytes: &[u8]| (0..count).map(|_| Reply::read(&mut bytes)).collect();
    let replies: Vec<Reply> = exchange(stream, commands, read)?;
    replies.into_iter().try_for_each(|reply| match reply {
        Reply::Error(text) => Err(Failure::failed(format!("the server replied {text:?}"))),
        _ => Ok(()),
    })
}

/// Writes every key of a `lookup` scenario.
pub(crate) fn prepare(target: &RunTarget, scenario: &Scenario) -> Result<(), Failure> {
    if scenario.workload == Workload::Lookup { each_key(target, scenario, b"SET") } else { Ok(()) }
}

/// Deletes every key of the scenario.
pub(crate) fn remove(target: &RunTarget, scenario: &Scenario) -> Result<(), Failure> {
    each_key(target, scenario, b"DEL")
}

fn each_key(target: &RunTarget, scenario: &Scenario, name: &[u8]) -> Result<(), Failure> {
    let (stream, mut commands) = (log_in(target)?, Commands::<false>::new(target));
    let mut records =
        Records::of_each_key(&Scenario { workload: Workload::Append, ..scenario.clone() });
    let (mut out, mut count) = (Vec::new(), 0);
    for left in (0..scenario.keys.count()).rev() {
        let record = records.next(0);
        commands.write(&mut out, name, record.key, (name == b"SET").then_some(record.value));
        count += 1;
        if left == 0 || out.len() >= SETUP_BYTES {
            // An interrupted run still deletes its keys.
            if name == b"SET" {
                target.check()?;
            }
            call(&stream, &std::mem::take(&mut out), std::mem::take(&mut count))?;
        }
    }
    Ok(())
}
