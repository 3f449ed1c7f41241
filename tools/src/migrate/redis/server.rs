//! Reads the keys of a running Redis server with `SCAN` and `DUMP`.
//!
//! Replication would give a consistent snapshot, but hosted services forbid it, and it makes the server fork.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

use pyralog_kv::limits::{IMPORT_BYTES_MAX, KEY_BYTES_MAX};
use pyralog_kv::{DumpedKey, DumpedValue};
use pyralog_text::exit::{Failure, Status};
use pyralog_wire::resp::{Reply, integer, read_line, write_command};

use crate::migrate::connector::{Connector, PASSWORD_VARIABLE, Stream};
use crate::output::plain;

/// The number of keys to request at a time. Redis buffers the values of that many keys.
const SCAN_COUNT: &[u8] = b"100";

/// The facts from `INFO`.
pub(super) struct ServerInfo {
    /// The number of keys in each database that has any.
    pub(super) key_counts: BTreeMap<u16, u64>,
    pub(super) is_cluster: bool,
}

/// A connection to the source server.
pub(super) struct RedisServer {
    address: String,
    stream: BufReader<Box<dyn Stream>>,
}

impl RedisServer {
    /// Connects, and logs in if there is a password.
    pub(super) fn connect(connector: &Connector, address: &str) -> Result<Self, Failure> {
        let stream = connector.open(address, Duration::ZERO).map_err(|it| lost(address, &it))?;
        let mut server = Self { address: address.to_owned(), stream: BufReader::new(stream) };
        if let Some(password) = &connector.password {
            let words = ["auth"].into_iter().chain(connector.user.as_deref()).chain([&**password]);
            server.call(&words.map(str::as_bytes).collect::<Vec<_>>())?;
        }
        Ok(server)
    }

    pub(super) fn info(&mut self) -> Result<ServerInfo, Failure> {
        let Reply::Bytes(text) = self.call(&[b"info"])? else { return Err(self.unexpected()) };
        let text = String::from_utf8_lossy(&text);
        if !text.contains("# Keyspace") {
            return Err(self.unexpected());
        }
        let key_count = |line: &str| {
            let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()?))
        };
        let key_counts: BTreeMap<_, _> = text.lines().filter_map(key_count).collect();
        if key_counts.is_empty() && text.contains("master_link_status:down") {
            let text = format!("Redis at {} is a replica that has not synchronized", self.address);
            return Err(Failure::new(Status::Unavailable, plain(&text)).hint("copy its primary"));
        }
        Ok(ServerInfo { key_counts, is_cluster: text.contains("cluster_enabled:1") })
    }

    /// Passes each key of a database to `visit`. A key that exists during the whole scan is passed at least once.
    pub(super) fn scan(
        &mut self,
        database: u16,
        visit: &mut dyn FnMut(DumpedKey) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.call(&[b"select", database.to_string().as_bytes()])?;
        let mut cursor = b"0".to_vec();
        loop {
            let page = self.call(&[b"scan", &cursor, b"count", SCAN_COUNT])?;
            let Reply::List(page) = page else { return Err(self.unexpected()) };
            let Ok([Reply::Bytes(next), names]) = <[Reply; 2]>::try_from(page) else {
                return Err(self.unexpected());
            };
            let names = strings(names).ok_or_else(|| self.unexpected())?;
            let mut pipeline = Vec::new();
            for name in &names {
                for words in [&[b"dump", &name[..]][..], &[b"pttl", name], &[b"time"]] {
                    write_command(&mut pipeline, words);
                }
            }
            self.send(&pipeline)?;
            for name in names {
                self.receive_key(database, name)?.map(&mut *visit).transpose()?;
            }
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Receives the replies for one key. Returns `None` if the key was deleted after the scan found it.
    fn receive_key(&mut self, database: u16, name: Vec<u8>) -> Result<Option<DumpedKey>, Failure> {
        let (payload, ttl, time) = (self.receive()?, self.receive()?, self.receive()?);
        // The expiry time is computed with the source's clock, so that the duration of the copy does not extend it.
        let number = |text: &Vec<u8>| str::from_utf8(text).ok()?.parse::<u64>().ok();
        let now_ms = strings(time).and_then(|time| {
            let [seconds, micros] = &*time else { return None };
            number(seconds)?.checked_mul(1000)?.checked_add(number(micros)? / 1000)
        });
        match (payload, ttl, now_ms) {
            (Reply::Null, ..) | (_, Reply::Integer(-2), _) => Ok(None),
            (Reply::Bytes(payload), Reply::Integer(ttl), Some(now_ms)) => {
                let expiry = u64::try_from(ttl).ok().map(|ttl| now_ms.saturating_add(ttl));
                let value = DumpedValue::from_payload(&payload);
                Ok(Some(DumpedKey { database, name, expiry, value }))
            }
            _ => Err(self.unexpected()),
        }
    }

    fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        let mut command = Vec::new();
        write_command(&mut command, words);
        self.send(&command)?;
        self.receive()
    }

    fn send(&mut self, commands: &[u8]) -> Result<(), Failure> {
        let stream = self.stream.get_mut();
        stream
            .write_all(commands)
            .and_then(|()| stream.flush())
            .map_err(|it| lost(&self.address, &it))
    }

    /// Receives a reply, and fails if it is an error.
    fn receive(&mut self) -> Result<Reply, Failure> {
        let mut bytes = Vec::new();
        read_reply(&mut self.stream, &mut bytes).map_err(|it| lost(&self.address, &it))?;
        match Reply::read(&mut &bytes[..]).ok_or_else(|| self.unexpected())? {
            Reply::Error(text) => {
                let failure = Failure::failed(plain(&format!("Redis at {}: {text}", self.address)));
                Err(failure.hint(format!(
                    "to log in, set {PASSWORD_VARIABLE}; the user needs the commands INFO, SELECT, \
                     SCAN, DUMP, PTTL and TIME"
                )))
            }
            reply => Ok(reply),
        }
    }

    fn unexpected(&self) -> Failure {
        lost(&self.address, &io::ErrorKind::InvalidData.into())
    }
}

fn lost(address: &str, error: &io::Error) -> Failure {
    let problem = match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            "the server closed the connection: the port may require TLS".to_owned()
        }
        io::ErrorKind::WouldBlock => "the server did not respond in time".to_owned(),
        io::ErrorKind::InvalidData if error.get_ref().is_none() => {
            "the reply is not what Redis sends: check the port".to_owned()
        }
        _ => error.to_string(),
    };
    Failure::new(Status::Unavailable, format!("Redis at {}: {problem}", plain(address)))
}

fn strings(reply: Reply) -> Option<Vec<Vec<u8>>> {
    let Reply::List(items) = reply else { return None };
    items.into_iter().map(|it| if let Reply::Bytes(it) = it { Some(it) } else { None }).collect()
}

/// Copies one complete reply from `stream` to `bytes`.
fn read_reply(stream: &mut impl BufRead, bytes: &mut Vec<u8>) -> io::Result<()> {
    let mut missing = 1_u64;
    while missing > 0 {
        let start = bytes.len();
        if stream.take(KEY_BYTES_MAX as u64).read_until(b'\n', bytes)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (kind, line) = read_line(&mut &bytes[start..]).ok_or(io::ErrorKind::InvalidData)?;
        let len =
            integer(line).and_then(|it| u64::try_from(it).ok()).filter(|_| b"$*".contains(&kind));
        if len.unwrap_or(0) + bytes.len() as u64 > IMPORT_BYTES_MAX as u64 {
            return Err(io::Error::other(format!("a reply exceeds {IMPORT_BYTES_MAX} bytes")));
        }
        match (kind, len) {
            (b'$', Some(len)) => stream.take(len + 2).read_to_end(bytes).map(drop)?,
            (_, Some(len)) => missing = missing.saturating_add(len),
            _ => {}
        }
        missing -= 1;
    }
    Ok(())
}
