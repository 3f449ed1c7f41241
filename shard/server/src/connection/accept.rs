//! Accepts connections on a core, and admits or refuses each one.

use std::rc::Rc;

use pyralog_runtime::net::{Accepted, Listener, Shutdown, Stream};
use pyralog_runtime::{IoErrorKind, spawn, time};
use pyralog_wire::{Correlation, ErrorCode, ErrorReply, encode_error};

use crate::connection::{Connection, ListenerKind, run_until_interrupted, tls};
use crate::limits::{ACCEPT_RETRY, LINGER, NODE_CONNECTIONS_MAX, REFUSING_AT_ONCE};
use crate::metrics::Counter;
use crate::protocols::{kafka, native, redis};
use crate::shard::message::Message;
use crate::shard::{Phase, Shard};

/// Accepts connections until the core is quiesced. Dropping the future loses no accepted connection.
pub(crate) async fn run(shard: Rc<Shard>, listener: Listener, port: ListenerKind) {
    if port != ListenerKind::Nodes {
        shard.core.until_caught_up().await;
    }
    let number = listener.local_addr().map_or(0, |address| address.port());
    loop {
        let changed = shard.core.lifecycle.changed();
        if shard.core.phase() >= Phase::Quiesced {
            return;
        }
        match run_until_interrupted(changed, listener.accept_unattached()).await {
            None => {}
            Some(Ok(accepted))
                if port == ListenerKind::Redis && redis::may_move(&shard, number) =>
            {
                let cores_left = shard.core.shards - 1;
                match redis::better_core(&shard) {
                    Some(to) => {
                        shard.core.lanes.post(to, Message::RedisClient { accepted, cores_left });
                    }
                    None => adopt(&shard, accepted, cores_left),
                }
            }
            Some(Ok(accepted)) => admit(&shard, accepted, port),
            Some(Err(error)) if error.kind() == IoErrorKind::ConnectionReset => {}
            Some(Err(error)) => {
                tracing::warn!(shard = shard.core.index, %error, "cannot accept connections for now");
                time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Admits a Redis client. A full core passes the client on to the next of the `cores_left` that have not seen it, because
/// the core that owns the data fills up first.
pub(crate) fn adopt(shard: &Rc<Shard>, accepted: Accepted, cores_left: usize) {
    let is_full =
        shard.connections.count(ListenerKind::Redis) >= shard.core.config.limits.connections_max;
    if is_full && cores_left > 0 && !shard.core.lanes.is_full() {
        let message = Message::RedisClient { accepted, cores_left: cores_left - 1 };
        shard.core.lanes.post((shard.core.index + 1) % shard.core.shards, message);
    } else if shard.core.phase() < Phase::Quiesced {
        admit(shard, accepted, ListenerKind::Redis);
    }
}

fn admit(shard: &Rc<Shard>, accepted: Accepted, port: ListenerKind) {
    let Ok(stream) = accepted.attach() else { return }; // The client has disconnected.
    let most = shard.core.config.limits.connections_max
        + match port {
            ListenerKind::Clients | ListenerKind::Kafka | ListenerKind::Redis => 0,
            // Connections from other nodes have an extra allowance, so that clients can never prevent nodes from
            // connecting to each other.
            ListenerKind::Nodes => NODE_CONNECTIONS_MAX,
        };
    let connection = Connection::new(stream.peer_addr().ok(), port); // The address is optional.
    match port {
        ListenerKind::Kafka | ListenerKind::Redis if is_closed(shard, port) => {
            shard.core.metrics.add(Counter::ConnectionsRefused, 1);
        }
        _ if shard.connections.count(port) >= most => refuse_excess(shard, stream, port, most),
        ListenerKind::Clients | ListenerKind::Nodes => native::start(shard, connection, stream),
        ListenerKind::Kafka => kafka::start(shard, connection, stream),
        ListenerKind::Redis => redis::start(shard, connection, stream),
    }
}

/// Closes a connection that exceeds the limit of `most`, with an error if its protocol has one.
fn refuse_excess(shard: &Rc<Shard>, stream: Stream, port: ListenerKind, most: usize) {
    shard.core.metrics.add(Counter::ConnectionsRefused, 1);
    shard.core.metrics.failed(None, ErrorCode::TooManyConnections.number());
    if port == ListenerKind::Redis {
        shard.spaces.clients.count_refusal();
    }
    if port == ListenerKind::Kafka || shard.connections.refusing.get() >= REFUSING_AT_ONCE {
        return;
    }
    shard.connections.refusing.update(|count| count + 1);
    let shard = Rc::clone(shard);
    spawn(async move {
        if port == ListenerKind::Redis {
            // Like Redis, do not spend a TLS handshake on this error.
            send_and_close(stream, b"-ERR max number of clients reached\r\n").await;
        } else if let Some(stream) = tls::accept(&shard, stream, port).await {
            let text = format!(
                "this shard has reached its limit of {most} connections: wait, or share connections"
            );
            refuse(stream, &ErrorReply::new(ErrorCode::TooManyConnections, text)).await;
        }
        shard.connections.refusing.update(|count| count - 1);
    })
    .detach(); // Ends within the handshake timeout plus `LINGER`.
}

/// Returns whether the Kafka or Redis port rejects clients because it is exposed to the network and no accounts exist
/// yet. This function does not check for a TLS certificate, because a server that exposes such a port does not start
/// without one.
fn is_closed(shard: &Shard, port: ListenerKind) -> bool {
    let address = match port {
        ListenerKind::Kafka => shard.core.config.kafka.as_ref().map(|kafka| kafka.listen),
        _ => shard.core.config.redis.map(|redis| redis.listen),
    };
    let is_closed = address
        .is_some_and(|address| shard.core.config.requires_accounts_and_tls(address))
        && shard.core.catalog.borrow().accounts().has_no_users();
    if is_closed && shard.connections.error_log_limiter.is_due("accounts", time::now()) {
        tracing::warn!(
            "refused a {port:?} client: the port is exposed to the network, and stays closed \
             until you run `pyralog user add`"
        );
    }
    is_closed
}

/// Sends an error and closes the connection.
pub(crate) async fn refuse(stream: Stream, error: &ErrorReply) {
    let mut bytes = Vec::new();
    if encode_error(&mut bytes, 0, Correlation::CONNECTION, error).is_ok() {
        send_and_close(stream, &bytes).await;
    }
}

/// Sends `bytes` and closes the connection, after giving the peer time to read them.
pub(crate) async fn send_and_close(mut stream: Stream, bytes: &[u8]) {
    let told = async {
        stream.write_all(bytes).await?;
        stream.shutdown(Shutdown::Write)?;
        let mut scratch = [0; 1024];
        while stream.read(&mut scratch).await? > 0 {}
        Ok::<(), pyralog_runtime::IoError>(())
    };
    // This ends when the peer closes the connection, the connection breaks, or the timeout expires.
    time::timeout(LINGER, told).await.ok();
}
