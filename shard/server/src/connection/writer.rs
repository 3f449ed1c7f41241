//! The task that writes a connection's responses to its socket.

use std::rc::Rc;

use pyralog_runtime::net::outbox::{OutboxChunk, SEND_BYTES, SEND_CHUNKS};
use pyralog_runtime::net::{Shutdown, WriteHalf};
use pyralog_runtime::time;

use crate::admission::BudgetReservation;
use crate::connection::{CloseState, Connection, run_until_interrupted};
use crate::shard::Shard;

/// Sends responses until the connection has finished and everything is sent, or until it is aborted. If the future is
/// dropped midway, the stream is unusable and must be closed.
pub(crate) async fn run(shard: Rc<Shard>, connection: Rc<Connection>, mut socket: WriteHalf) {
    let mut pieces = Vec::with_capacity(SEND_CHUNKS);
    while connection.end() != CloseState::Aborted {
        let outgoing = connection.outgoing();
        connection.take_pieces(&mut pieces);
        if pieces.is_empty() {
            if connection.is_over() {
                break;
            }
            outgoing.await;
            continue;
        }
        let sent = send(&connection, &mut socket, &pieces).await;
        if connection.recycle(&mut pieces) {
            shard.notify_capacity_released();
        }
        if sent.is_none() {
            connection.close_immediately();
        }
    }
    connection.set_sending(None);
    // An error means that the peer has already closed the connection. The reader continues briefly: see
    // `reader::linger`.
    socket.shutdown(Shutdown::Write).ok();
    connection.close_immediately();
    shard.notify_capacity_released();
}

/// Writes the pieces in chunks of [`SEND_BYTES`]. Returns `None` if the connection broke or was aborted.
async fn send(
    connection: &Connection,
    socket: &mut WriteHalf,
    pieces: &[OutboxChunk<BudgetReservation>],
) -> Option<()> {
    let mut parts: [&[u8]; SEND_CHUNKS] = [&[]; SEND_CHUNKS];
    let mut used = 0;
    let mut bytes = 0;
    for piece in pieces {
        if piece.bytes().len() <= SEND_BYTES {
            parts[used] = piece.bytes();
            used += 1;
            bytes += piece.bytes().len();
            continue;
        }
        write_chunk(connection, socket, &parts[..used], bytes).await?;
        (used, bytes) = (0, 0);
        for part in piece.bytes().chunks(SEND_BYTES) {
            write_chunk(connection, socket, &[part], part.len()).await?;
        }
    }
    write_chunk(connection, socket, &parts[..used], bytes).await
}

async fn write_chunk(
    connection: &Connection,
    socket: &mut WriteHalf,
    parts: &[&[u8]],
    bytes: usize,
) -> Option<()> {
    if bytes == 0 {
        return Some(());
    }
    let nudged = connection.nudged();
    if connection.end() == CloseState::Aborted {
        return None;
    }
    connection.set_sending(Some(time::now()));
    let mut writing = std::pin::pin!(socket.write_all_parts(parts));
    let mut interrupt = nudged;
    let written = loop {
        match run_until_interrupted(interrupt, writing.as_mut()).await {
            Some(written) => break written,
            None if connection.end() == CloseState::Aborted => return None,
            None => interrupt = connection.nudged(),
        }
    };
    connection.set_sending(None);
    written.ok()?; // An error means that the peer is gone, which is not worth logging.
    connection.sent(bytes);
    Some(())
}
