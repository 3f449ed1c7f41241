//! Delivers the records of a log to subscriptions.
//!
//! The subscriptions of one account share a reader of each log, which uses that account's client, so the log server authorizes it.
//! The reader broadcasts its batches and never waits: a subscription that trails by too much fails. A subscription reads the records
//! before the broadcast by itself, at the pace of its client. Each batch has its first offset, so a gap between the two is noticed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use pyralog_actors::Actor;
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, FetchedBatch, StartFrom, Stop,
};
use pyralog_engine::bridge::SharedCell;
use pyralog_graphql::limits::{LAG_BYTES_MAX, LAG_UNIT_BYTES};
use pyralog_graphql::{Error, Event, Position, Start, Subscription};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::sleep;

use super::socket::{Responder, load_schema};
use crate::limits::RESTART_DELAY_MIN;
use crate::server::user::User;

/// The capacity of a broadcast. A batch takes one slot for each [`LAG_UNIT_BYTES`]; its other slots hold `None`.
const SLOTS: usize = LAG_BYTES_MAX / LAG_UNIT_BYTES;

type Slot = Option<Arc<Batch>>;

/// The broadcast of each running reader, by account and by the identifier of its log.
#[derive(Default)]
pub(super) struct Readers(SharedCell<BTreeMap<(String, String), broadcast::WeakSender<Slot>>>);

/// Consecutive records of one partition.
struct Batch {
    partition: usize,
    /// The offsets from the end of the previous batch to the end of this one.
    offsets: Range<u64>,
    events: Vec<Event>,
}

/// A subscription that has started.
pub(super) struct Subscriber {
    user: User,
    database: Option<String>,
    subscription: Subscription,
    /// The actor whose children the readers are. It outlives the connections.
    listener: Actor,
    position: Position,
    receiver: broadcast::Receiver<Slot>,
    /// Whether records may lie between `position` and the broadcast.
    is_behind: bool,
}

impl Subscriber {
    /// Starts a subscription. It receives every record that is appended after the call has returned.
    pub(super) async fn start(
        user: User,
        database: Option<String>,
        subscription: Subscription,
        listener: Actor,
    ) -> Result<Self, Error> {
        let (receiver, end) = join(&user, subscription.log(), &listener).await.map_err(failed)?;
        let position = match &subscription.start {
            Start::Latest => end.clone(),
            Start::Earliest => locate(user.client(), subscription.log(), StartFrom::Earliest)
                .await
                .map_err(failed)?,
            Start::At(position) => position.clone(),
        };
        if position.log != end.log || position.next.len() > end.next.len() {
            return Err(Error::new("InvalidInput", "the cursor belongs to another log"));
        }
        Ok(Self {
            user,
            database,
            subscription,
            listener,
            is_behind: position != end,
            position,
            receiver,
        })
    }

    /// Sends the events until the subscription fails.
    pub(super) async fn run(mut self, responder: &Responder) -> Result<(), Error> {
        loop {
            let was_behind = std::mem::take(&mut self.is_behind);
            if was_behind {
                Box::pin(self.catch_up(responder)).await?;
            }
            match self.receiver.recv().await {
                Ok(None) => {}
                Ok(Some(batch)) => {
                    if self.position.next.get(batch.partition).unwrap_or(&0) < &batch.offsets.start
                    {
                        self.is_behind = true;
                    } else {
                        self.deliver(&batch, responder).await?;
                    }
                }
                Err(RecvError::Lagged(_)) if was_behind => {
                    (self.receiver, self.is_behind) = (self.receiver.resubscribe(), true);
                }
                Err(RecvError::Lagged(_)) => {
                    let text = "the subscription has fallen behind its log: resume it after its last cursor";
                    return Err(Error::new("SubscriptionLagged", text));
                }
                // If the cause of the reader's end persists, the subscription meets it while it catches up.
                Err(RecvError::Closed) => {
                    sleep(RESTART_DELAY_MIN).await;
                    let joined =
                        Box::pin(join(&self.user, self.subscription.log(), &self.listener)).await;
                    (self.receiver, self.is_behind) = (joined.map_err(failed)?.0, true);
                }
            }
        }
    }

    /// Sends the events from the position to the current end of the log.
    async fn catch_up(&mut self, responder: &Responder) -> Result<(), Error> {
        let _turn = responder.catch_ups.acquire().await;
        let consumer =
            consumer(self.user.client(), self.subscription.log(), &self.position, Stop::AtEnd);
        let mut consumer = consumer.await.map_err(failed)?;
        while let Some(fetched) = consumer.next().await.map_err(failed)? {
            self.deliver(&Batch::of(&fetched, 0), responder).await?;
        }
        // The last offsets may have no records, as after an aborted transaction.
        for (partition, next) in consumer.positions() {
            advance(&mut self.position, partition.get() as usize, next.get());
        }
        Ok(())
    }

    async fn deliver(&mut self, batch: &Batch, responder: &Responder) -> Result<(), Error> {
        let mut is_checked = false;
        for event in &batch.events {
            let is_new =
                advance(&mut self.position, batch.partition, event.offset + 1) <= event.offset;
            // A renamed column would be sent as null, and the client would resume after the event that has its value.
            if is_new && !is_checked && self.subscription.misses_column(event) {
                Box::pin(self.check_schema()).await?;
                is_checked = true;
            }
            if is_new && let Some(response) = self.subscription.respond(event, &self.position) {
                responder.next(&response.json()).await;
            }
            tokio::task::coop::consume_budget().await;
        }
        advance(&mut self.position, batch.partition, batch.offsets.end);
        Ok(())
    }

    /// Fails unless the schema, which is newer than all received events, still has the fields of the subscription.
    async fn check_schema(&self) -> Result<(), Error> {
        let schema = load_schema(&self.user, self.database.as_deref()).await;
        let schema = schema.map_err(|it| crate::graphql::error(&it))?;
        if self.subscription.availability()(&schema) { Ok(()) } else { Err(unavailable_field()) }
    }
}

/// Returns the error that ends a subscription whose fields have left the schema.
pub(super) fn unavailable_field() -> Error {
    let text = "a field of the subscription no longer exists, or the account may no longer read it";
    Error::new("SubscriptionEnded", text)
}

impl Batch {
    fn of(fetched: &FetchedBatch, start: u64) -> Self {
        let partition = fetched.partition().get();
        let events = fetched.records().map(|it| {
            Event::new(partition, it.offset.get(), it.create_time.get(), [it.key, it.value])
        });
        Self {
            partition: partition as usize,
            offsets: start..fetched.offsets().end.get(),
            events: events.collect(),
        }
    }
}

/// Moves the next offset of a partition forward, and returns the previous one.
fn advance(position: &mut Position, partition: usize, offset: u64) -> u64 {
    position.next.resize(position.next.len().max(partition + 1), 0);
    let previous = position.next[partition];
    position.next[partition] = previous.max(offset);
    previous
}

/// Joins the broadcast of a log, and starts its reader if necessary. The broadcast has all records from the returned end on.
async fn join(
    user: &User,
    log: &str,
    listener: &Actor,
) -> Result<(broadcast::Receiver<Slot>, Position), ClientError> {
    let (client, readers) = (user.client(), &user.shared.graphql.readers.0);
    loop {
        let key = (user.rights.account.clone(), identifier(client, log).await?.0);
        let mut receiver = readers.read(|all| Some(all.get(&key)?.upgrade()?.subscribe()));
        let end = locate(client, log, StartFrom::Latest).await?;
        if receiver.is_none() {
            readers.change(|all| {
                all.retain(|_, it| it.strong_count() > 0);
                // A reader that another subscription has just started may have passed `end` already.
                all.entry(key.clone()).or_insert_with(|| {
                    let (sender, first) = broadcast::channel(SLOTS);
                    let weak = sender.downgrade();
                    let reader = read(client.clone(), log.to_owned(), end.clone(), sender);
                    listener
                        .spawn("log_reader", async { drop(Box::pin(reader).await) })
                        .set_owner(&key.0);
                    receiver = Some(first);
                    weak
                });
            });
        }
        if let Some(receiver) = receiver.filter(|_| end.log == key.1) {
            return Ok((receiver, end));
        }
    }
}

/// Broadcasts the records of a log until no subscription is left.
async fn read(
    client: Client,
    log: String,
    mut position: Position,
    sender: broadcast::Sender<Slot>,
) -> Result<(), ClientError> {
    let mut consumer = consumer(&client, &log, &position, Stop::Never).await?;
    loop {
        let fetched = tokio::select! {
            fetched = consumer.next() => fetched?,
            () = sender.closed() => None,
        };
        let Some(fetched) = fetched else { return Ok(()) };
        let start =
            advance(&mut position, fetched.partition().get() as usize, fetched.offsets().end.get());
        let batch = Batch::of(&fetched, start);
        let padding =
            (batch.events.iter().map(Event::bytes).sum::<usize>() / LAG_UNIT_BYTES).min(SLOTS / 2);
        for slot in std::iter::repeat_n(None, padding).chain([Some(Arc::new(batch))]) {
            sender.send(slot).ok(); // Without receivers, the next round ends the reader.
        }
        tokio::task::yield_now().await;
    }
}

/// Returns the identifier of a log, and its number of partitions.
async fn identifier(client: &Client, log: &str) -> Result<(String, u32), ClientError> {
    let route = client.metadata(log).await?;
    Ok((format!("{:x}-{}", client.server().cluster, route.id), route.config.partitions))
}

async fn locate(client: &Client, log: &str, at: StartFrom) -> Result<Position, ClientError> {
    let (identifier, partitions) = identifier(client, log).await?;
    let mut next = Vec::new();
    for partition in 0..partitions {
        next.push(client.find_offset(log, partition, at).await?.offset.get());
    }
    Ok(Position { log: identifier, next })
}

async fn consumer(
    client: &Client,
    log: &str,
    from: &Position,
    stop: Stop,
) -> Result<Consumer, ClientError> {
    let starts = (0_u32..)
        .zip(&from.next)
        .map(|(partition, it)| (partition.into(), StartFrom::Offset((*it).into())));
    let consumer = client
        .consumer_at(
            log,
            starts.collect::<Vec<_>>(),
            ConsumerConfig { stop, ..ConsumerConfig::default() },
        )
        .await?;
    if identifier(client, log).await?.0 != from.log {
        return Err(ClientError::UnknownLog { name: log.to_owned() });
    }
    Ok(consumer)
}

fn failed(error: ClientError) -> Error {
    let ended = |text| Error::new("SubscriptionEnded", text);
    match error {
        ClientError::UnknownLog { .. } => ended("the log has been deleted"),
        ClientError::OutOfRange { .. } => {
            ended("the log no longer has the next event: subscribe without a cursor")
        }
        _ => crate::graphql::error(&error.into()),
    }
}
