//! Accepting connections on a core, and what becomes of each from its first to its last byte.

use std::cell::Cell;
use std::rc::Rc;

use pyralog_runtime::net::{Listener, Peers, Shutdown, Stream};
use pyralog_runtime::{IoErrorKind, spawn, time};
use pyralog_wire::{Correlation, ErrorCode, ErrorReply, encode_error};

use crate::connection::reader;
use crate::connection::tls;
use crate::connection::writer;
use crate::connection::{Connection, Port, unless};
use crate::limits::{ACCEPT_RETRY, LINGER, NODE_CONNECTIONS_MAX, REFUSING_AT_ONCE};
use crate::metrics::Counter;
use crate::protocols::kafka;
use crate::protocols::redis;
use crate::shard::{Phase, Shard};

/// Accepts until the core is quiet. Dropping it loses no connection that was accepted.
pub(crate) async fn run(shard: Rc<Shard>, listener: Listener, port: Port) {
    if port != Port::Nodes {
        shard.until_caught_up().await;
    }
    let refusing = Rc::new(Cell::new(0_usize));
    loop {
        let changed = shard.phase_changed();
        if shard.phase() >= Phase::Quiet {
            return;
        }
        match unless(changed, listener.accept()).await {
            None => {}
            Some(Ok(stream)) => admit(&shard, stream, port, &refusing),
            Some(Err(error)) if error.kind() == IoErrorKind::ConnectionReset => {}
            Some(Err(error)) => {
                tracing::warn!(shard = shard.index, %error, "cannot accept connections for now");
                time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

fn admit(shard: &Rc<Shard>, stream: Stream, port: Port, refusing: &Rc<Cell<usize>>) {
    let most = shard.config.limits.connections_max
        + match port {
            Port::Clients | Port::Kafka | Port::Redis => 0,
            // Clients never keep the nodes of a cluster from each other.
            Port::Nodes => NODE_CONNECTIONS_MAX,
        };
    if matches!(port, Port::Kafka | Port::Redis) {
        let open = if port == Port::Kafka {
            &shard.coordinator.connections
        } else {
            &shard.spaces.connections
        };
        if open.get() >= most || is_closed(shard, port) {
            shard.metrics.add(Counter::ConnectionsRefused, 1);
        } else if port == Port::Kafka {
            spawn(kafka::serve(Rc::clone(shard), stream)).detach(); // counted until it ends
        } else {
            spawn(redis::serve(Rc::clone(shard), stream)).detach(); // counted until it ends
        }
        return;
    }
    if shard.connections.borrow().len() < most {
        shard.metrics.add(Counter::Connections, 1);
        spawn(serve(Rc::clone(shard), stream, port)).detach(); // the slab of connections knows of it
        return;
    }
    shard.metrics.add(Counter::ConnectionsRefused, 1);
    shard.metrics.failed(None, ErrorCode::TooManyConnections.number());
    if refusing.get() >= REFUSING_AT_ONCE {
        return; // dropped without a word: there is no end of them
    }
    refusing.set(refusing.get() + 1);
    let (shard, refusing) = (Rc::clone(shard), Rc::clone(refusing));
    spawn(async move {
        let text =
            format!("this shard serves {most} connections already: wait, or share connections");
        if let Some(stream) = tls::accept(&shard, stream, port).await {
            refuse(stream, &ErrorReply::new(ErrorCode::TooManyConnections, text)).await;
        }
        refusing.set(refusing.get() - 1);
    })
    .detach(); // ends after the time for a handshake and LINGER
}

/// Whether the port for Kafka or Redis waits for accounts. A server with that port on the network does not start without a certificate.
fn is_closed(shard: &Shard, port: Port) -> bool {
    let address = match port {
        Port::Kafka => shard.config.kafka.as_ref().map(|kafka| kafka.listen),
        _ => shard.config.redis.map(|redis| redis.listen),
    };
    let is_closed = address.is_some_and(|address| shard.config.needs_both(address))
        && shard.catalog.borrow().accounts().are_open();
    if is_closed && shard.coordinator.complaints.is_due("accounts", time::now()) {
        tracing::warn!(
            "refused a client of {port:?}: its port is on the network, and stays closed until `pyralog user add`"
        );
    }
    is_closed
}

/// Sends an error and closes.
pub(crate) async fn refuse(stream: Stream, error: &ErrorReply) {
    let mut bytes = Vec::new();
    if encode_error(&mut bytes, 0, Correlation::CONNECTION, error).is_ok() {
        say_last(stream, &bytes).await;
    }
}

/// Sends these bytes and closes, late enough for the peer to read them.
pub(crate) async fn say_last(mut stream: Stream, bytes: &[u8]) {
    let told = async {
        stream.write_all(bytes).await?;
        stream.shutdown(Shutdown::Write)?;
        let mut scratch = [0; 1024];
        while stream.read(&mut scratch).await? > 0 {}
        Ok::<(), pyralog_runtime::IoError>(())
    };
    // Whatever comes first: the peer has read it, has gone, or takes too long.
    time::timeout(LINGER, told).await.ok();
}

/// Serves one connection to its end.
async fn serve(shard: Rc<Shard>, stream: Stream, port: Port) {
    let peer = stream.peer_addr().ok(); // for the log only
    let connection = Rc::new(Connection::new(peer, port, shard.protocol_config(port)));
    let key = shard.connections.borrow_mut().insert(Rc::clone(&connection));
    if let Some(stream) = secure(&shard, &connection, stream).await {
        talk(&shard, &connection, stream).await;
    }
    drop(shard.connections.borrow_mut().remove(key));
    shard.relieve();
}

/// Encrypts the connection if it is to the port for nodes, or the client asks for it. `None` if that failed.
async fn secure(shard: &Shard, connection: &Connection, stream: Stream) -> Option<Stream> {
    let links = shard.links.as_ref().filter(|_links| connection.port() == Port::Nodes);
    let Some(links) = links else {
        let stream =
            unless(connection.nudged(), tls::accept(shard, stream, Port::Clients)).await??;
        tls::identify(&stream, &connection.visitor);
        return Some(stream);
    };
    let securing = stream.secure(links.identity(), Peers::Any);
    match unless(connection.nudged(), securing).await? {
        Ok(stream) => {
            connection.prove(links, stream.peer_key()?);
            Some(stream)
        }
        Err(error) => {
            shard.metrics.add(Counter::ConnectionsFailed, 1);
            tracing::info!(%error, "refused a connection to the port for nodes");
            None
        }
    }
}

/// Has both tasks of a connection run to their ends.
async fn talk(shard: &Rc<Shard>, connection: &Rc<Connection>, stream: Stream) {
    let (read, write) = stream.split();
    let reading = spawn(reader::run(Rc::clone(shard), Rc::clone(connection), read));
    let writing = spawn(writer::run(Rc::clone(shard), Rc::clone(connection), write));
    if shard.phase() >= Phase::Quiet {
        // Accepted at the last moment, and too late to be asked to finish with the others.
        connection.drain();
        connection.finish();
    }
    let read = reading.await;
    if read.is_err() {
        connection.cut();
    }
    let written = writing.await;
    if read.is_err() || written.is_err() {
        shard.metrics.add(Counter::ConnectionPanics, 1);
        tracing::error!(peer = connection.peer(), "a connection panicked and was closed");
        connection.cut();
    }
}
