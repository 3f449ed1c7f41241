//! Forwards the messages that a script, a transaction or a keyspace event has published. The first partition of a space
//! hosts its channels, and passes each message on to the first partitions of the other databases.

use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_wire::message::AskSpace;
use pyralog_wire::{ErrorReply, Response};

use super::{Table, databases, table_task};
use crate::service::CoreReply;
use crate::service::local_requests::submit_request;
use crate::shard::Shard;

/// Forwards messages in order, until the table is dropped. As in Redis, a message may be lost.
pub(super) async fn forward(shard: &Rc<Shard>, table: &Table) -> Result<(), ErrorReply> {
    let own = table.owned.log();
    loop {
        let published = table.published.listen();
        table_task::check(shard, table)?;
        let commands = table.owner.borrow_mut().published();
        match commands {
            None => published.await,
            Some(commands) if table.owned.number() == PartitionId::ZERO => {
                let all = databases(shard);
                let others = all.iter().filter(|it| it.log != own);
                join_all(others.map(|it| send(shard, it.log, &commands))).await;
            }
            Some(commands) => send(shard, own, &commands).await,
        }
    }
}

async fn send(shard: &Rc<Shard>, log: LogId, mut commands: &[u8]) {
    let asked =
        AskSpace { log, partition: PartitionId::ZERO, client: 0, may_write: true, is_resp3: false };
    while !commands.is_empty()
        && let Ok(CoreReply { response: Response::AskSpace(answered), .. }) =
            submit_request(shard, asked.into(), commands.to_vec()).await.await
    {
        commands = commands.get(answered.bytes as usize..).unwrap_or_default();
    }
}
