//! Redis clients of a durable key-value space.
//!
//! Each hash tag has three keys: a string, a list and a counter. Clients overwrite the string. They update the list and
//! the counter together, in a transaction or a script.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::net::Stream;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::note;
use pyralog_runtime::time;
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{CreateSpace, SpaceConfig};
use pyralog_wire::resp::{Reply, integer, write_command};

use super::history::{Append, Outcome, Scan, Span, now};
use super::{BACKOFF, Clients, PASSWORD, REDIS_PORT, ROOT, Workload, connect, draw_timeout};
use crate::client::SimClient;

/// Hash tags that map to different partitions of a key-value space with two partitions.
const TAGS: [&str; 2] = ["{a}", "{b}"];
const SCRIPT: &str = "return {redis.call('incr', KEYS[1]), redis.call('rpush', KEYS[2], ARGV[1])}";
/// If an error reply contains this text, the write's outcome is unknown. Any other error means that the write was
/// rejected.
const UNCERTAIN: &str = "may have";

/// A connection to one node. It is unusable after any method has returned `None`.
pub(super) struct Connection {
    stream: Stream,
    timeout: Duration,
}

/// A client that stays with a node until its connection fails.
struct RedisClient {
    clients: Rc<Clients>,
    rng: Rng,
    connection: Option<Connection>,
}

pub(super) async fn create_space(clients: &Clients, admin: &SimClient) {
    let create = CreateSpace {
        partitions: 2,
        durability: clients.plan.space_durability,
        ..CreateSpace::new("space", SpaceConfig { database: Some(0), ..SpaceConfig::default() })
    };
    while admin
        .create_space(create.clone())
        .await
        .is_err_and(|it| it.code() != Some(ErrorCode::LogExists))
    {
        time::sleep(BACKOFF).await;
    }
}

/// Reads and writes until the run finishes.
pub(super) async fn run(clients: Rc<Clients>, rng: Rng) {
    let mut client = RedisClient { clients: Rc::clone(&clients), rng, connection: None };
    let writer = clients.new_value();
    while clients.pace(&mut client.rng, 80).await {
        let tag = TAGS[usize::from(client.rng.below(2) == 0)];
        match client.rng.below(5) {
            0 => client.set(tag).await,
            1 => drop(client.get(tag).await),
            2 => drop(client.scan(tag).await),
            _ => client.push(tag, writer).await,
        }
    }
}

/// Reads every key.
pub(super) async fn read_all(clients: &Rc<Clients>, rng: Rng) {
    let mut client = RedisClient { clients: Rc::clone(clients), rng, connection: None };
    for tag in TAGS {
        while client.get(tag).await.is_none() {}
        let records = loop {
            if let Some(records) = client.scan(tag).await {
                break records;
            }
        };
        clients
            .history
            .borrow_mut()
            .sequence(&list(tag))
            .scans
            .push(Scan { records, is_complete: true });
    }
}

impl RedisClient {
    async fn set(&mut self, tag: &str) {
        let (key, value, began) = (format!("{tag}string"), self.clients.new_value(), now());
        let outcome = match self.execute(&[&["SET", &key, &value.to_string()]]).await {
            Outcome::Acknowledged(_) => Outcome::Acknowledged(()),
            Outcome::Rejected => Outcome::Rejected,
            Outcome::Unknown => Outcome::Unknown,
        };
        self.clients.history.borrow_mut().register(&key).writes.push((
            Span::since(began),
            value,
            outcome,
        ));
    }

    async fn get(&mut self, tag: &str) -> Option<()> {
        let (key, began) = (format!("{tag}string"), now());
        let Outcome::Acknowledged(reply) = self.execute(&[&["GET", &key]]).await else {
            return None;
        };
        self.clients
            .history
            .borrow_mut()
            .register(&key)
            .reads
            .push((Span::since(began), number(&reply)));
        Some(())
    }

    /// Appends to the list and increments the counter, in a transaction or in a script.
    async fn push(&mut self, tag: &str, writer: i64) {
        let (value, began) = (self.clients.new_value(), now());
        let (counter, list, element) = (counter(tag), list(tag), value.to_string());
        let outcome = if self.rng.below(2) == 0 {
            self.execute(&[&["EVAL", SCRIPT, "2", &counter, &list, &element]]).await
        } else {
            self.execute(&[&["MULTI"], &["INCR", &counter], &["RPUSH", &list, &element], &["EXEC"]])
                .await
        };
        let outcome = match outcome {
            Outcome::Acknowledged(reply) => {
                let [count, length] = pair(reply).map(|it| number(&it).expect("an integer"));
                self.observe(tag, Span::since(began), [count, length]);
                Outcome::Acknowledged(Some(length - 1))
            }
            Outcome::Rejected => Outcome::Rejected,
            Outcome::Unknown => Outcome::Unknown,
        };
        self.clients.history.borrow_mut().sequence(&list).appends.push(Append {
            writer,
            value,
            outcome,
        });
    }

    /// Reads the counter and the list in one transaction. Returns the list's positions and values.
    async fn scan(&mut self, tag: &str) -> Option<Vec<(i64, i64)>> {
        let (counter, list, began) = (counter(tag), list(tag), now());
        let commands: [&[&str]; 4] =
            [&["MULTI"], &["GET", &counter], &["LRANGE", &list, "0", "-1"], &["EXEC"]];
        let Outcome::Acknowledged(reply) = self.execute(&commands).await else { return None };
        let [count, Reply::List(elements)] = pair(reply) else { panic!("LRANGE returns a list") };
        let length = i64::try_from(elements.len()).expect("a short list");
        self.observe(tag, Span::since(began), [number(&count).unwrap_or_default(), length]);
        Some(
            (0..)
                .zip(elements.iter().map(|it| number(it).expect("the value that was pushed")))
                .collect(),
        )
    }

    fn observe(&self, tag: &str, span: Span, [count, length]: [i64; 2]) {
        let mut history = self.clients.history.borrow_mut();
        history.sequence(&list(tag)).lengths.push((span, length));
        if count != length {
            let what = format!(
                "a transaction on {tag} was partly applied: the counter is {count}, but the list \
                 length is {length}"
            );
            history.wrong_response("spaces", what);
        }
    }

    /// Sends the commands in one pipeline, and interprets the last reply.
    async fn execute(&mut self, commands: &[&[&str]]) -> Outcome<Reply> {
        let outcome = match self.take_connection().await {
            None => Outcome::Rejected,
            Some(mut connection) => match connection.call(commands).await {
                None => Outcome::Unknown,
                Some(reply) => {
                    note(format!("{commands:?}: {:.200}", format!("{reply:?}")));
                    self.connection = Some(connection);
                    match reply {
                        Reply::Error(text) if text.contains(UNCERTAIN) => Outcome::Unknown,
                        Reply::Error(_) => Outcome::Rejected,
                        reply => return Outcome::Acknowledged(reply),
                    }
                }
            },
        };
        time::sleep(BACKOFF).await;
        outcome
    }

    async fn take_connection(&mut self) -> Option<Connection> {
        if let Some(connection) = self.connection.take() {
            return Some(connection);
        }
        let node = self.clients.any_node(&mut self.rng);
        let mut connection = Connection::open(node, draw_timeout(&mut self.rng)).await?;
        let may_work = !self.clients.runs(Workload::Accounts) || connection.log_in(ROOT).await?;
        may_work.then_some(connection)
    }
}

impl Connection {
    pub(super) async fn open(node: IpAddr, timeout: Duration) -> Option<Self> {
        Some(Self { stream: connect(SocketAddr::new(node, REDIS_PORT)).await?, timeout })
    }

    /// Returns whether the node has accepted the user's password.
    pub(super) async fn log_in(&mut self, user: &str) -> Option<bool> {
        match self.call(&[&["AUTH", user, PASSWORD]]).await? {
            Reply::Error(text) => text.starts_with("WRONGPASS").then_some(false),
            _ => Some(true),
        }
    }

    /// Returns whether the node executes a command without a login.
    pub(super) async fn try_anonymous(&mut self) -> Option<bool> {
        match self.call(&[&["ACL", "WHOAMI"]]).await? {
            Reply::Error(text) => text.starts_with("NOAUTH").then_some(false),
            _ => Some(true),
        }
    }

    /// Sends the commands in one pipeline, and returns the reply to the last one.
    async fn call(&mut self, commands: &[&[&str]]) -> Option<Reply> {
        let mut bytes = Vec::new();
        for command in commands {
            write_command(
                &mut bytes,
                &command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(),
            );
        }
        let exchange = async {
            self.stream.write_all(&bytes).await.ok()?;
            let (mut received, mut chunk) = (Vec::new(), vec![0; 4096]);
            loop {
                let count = self.stream.read(&mut chunk).await.ok().filter(|count| *count > 0)?;
                received.extend_from_slice(&chunk[..count]);
                let mut rest = &received[..];
                let replies: Option<Vec<_>> =
                    commands.iter().map(|_| Reply::read(&mut rest)).collect();
                if let Some(mut replies) = replies {
                    return replies.pop();
                }
            }
        };
        time::timeout(self.timeout, exchange).await.ok()?
    }
}

fn list(tag: &str) -> String {
    format!("{tag}list")
}

fn counter(tag: &str) -> String {
    format!("{tag}counter")
}

fn pair(reply: Reply) -> [Reply; 2] {
    let Reply::List(replies) = reply else { panic!("expected a list, but got {reply:?}") };
    replies.try_into().expect("a reply for each of two commands")
}

fn number(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Null => None,
        Reply::Integer(number) => Some(*number),
        Reply::Bytes(digits) => Some(integer(digits).expect("the value that was written")),
        other => panic!("expected a number, but got {other:?}"),
    }
}
