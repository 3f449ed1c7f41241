//! The task that receives messages from other cores and threads.
//!
//! The inbox task never waits for a handler. A handler that must wait gets its own task, so that the lanes always drain
//! and two cores cannot deadlock.

use std::rc::Rc;

use futures_util::FutureExt;
use pyralog_runtime::mesh::{Inbox, Origin};
use pyralog_runtime::{spawn, yield_if_needed};

use crate::catalog::changes::apply::{adopt, apply_here};
use crate::node::{boot, stop};
use crate::request;
use crate::service::{self, threads};
use crate::shard::message::{Message, ShardRequest, ShardResponse};
use crate::shard::{Phase, Shard};

/// Receives messages until the core is closed.
pub(crate) async fn run(shard: Rc<Shard>, mut inbox: Inbox<Message>) {
    let mut messages = Vec::new();
    while shard.core.phase() < Phase::Closed {
        let closed = shard.core.lifecycle.changed();
        // `None` means that the phase changed, which the loop condition checks.
        crate::connection::run_until_interrupted(closed, inbox.recv_many(&mut messages)).await;
        for (origin, message) in messages.drain(..) {
            receive(&shard, origin, message);
        }
        yield_if_needed().await;
    }
}

/// Handles one message.
pub(crate) fn receive(shard: &Rc<Shard>, origin: Origin, message: Message) {
    match (message, origin) {
        (Message::Forward(forward), Origin::Shard(from)) => {
            service::handle_forwarded(shard, from, forward);
        }
        (Message::ForwardReply(replied), _) => {
            shard.operations.complete_forwarded(&shard.core, replied);
        }
        (Message::Request { call, request: question }, Origin::Shard(from)) => {
            let shard = Rc::clone(shard);
            let mut answering = Box::pin(async move {
                let response = Box::new(handle_shard_request(&shard, *question).await);
                shard.core.lanes.post(from, Message::Response { call, response });
            });
            // Poll the handler once before spawning it, so that updates take effect in lane order. For example, an
            // older leader update must not overwrite a newer one.
            if (&mut answering).now_or_never().is_none() {
                spawn(answering).detach(); // The task ends when it has sent the response, or when the core ends.
            }
        }
        (Message::Response { call, response }, _) => {
            shard.core.lanes.complete_call(call, *response);
        }
        (Message::Snapshot(reply), _) => {
            // An error means that the requester has stopped waiting.
            reply.0.send(shard.snapshot()).ok();
        }
        (Message::Thread(request), _) => threads::handle_thread_request(shard, *request),
        (Message::Cancel(number), _) => threads::cancel_thread_request(shard, number),
        (Message::QuotaUsage(used), Origin::Shard(from)) => {
            shard.access.meters.apply_usage_report(from, used);
        }
        (Message::RedisClient { accepted, cores_left }, Origin::Shard(_)) => {
            crate::connection::accept::adopt(shard, accepted, cores_left);
        }
        (
            Message::Forward(_)
            | Message::Request { .. }
            | Message::QuotaUsage(_)
            | Message::RedisClient { .. },
            Origin::External,
        ) => {
            debug_assert!(false, "only cores send this message; threads use `Message::Thread`");
        }
    }
}

/// Handles a query to this core.
pub(crate) async fn handle_shard_request(
    shard: &Rc<Shard>,
    question: ShardRequest,
) -> ShardResponse {
    match question {
        ShardRequest::Boot(order) => {
            return ShardResponse::Booted(boot::boot_shard(shard, order).await);
        }
        ShardRequest::Serve(listening) => boot::serve(shard, listening),
        ShardRequest::Apply(parts) => {
            return ShardResponse::Applied(apply_here(shard, &parts).await.1);
        }
        ShardRequest::ReplaceCatalog(catalog, members) => {
            return ShardResponse::Applied(adopt(shard, catalog, members).await);
        }
        ShardRequest::Cluster(request) => {
            return ShardResponse::Cluster(shard.core.member().handle(request).await);
        }
        ShardRequest::Progress(log) => {
            return ShardResponse::Progress(shard.partitions.progress_of(log));
        }
        ShardRequest::Replica(key) => {
            return ShardResponse::Replica(shard.partitions.describe_replica(key));
        }
        ShardRequest::AppendsRejected(core, fault) => {
            shard.partitions.space.update_core_fault(core, fault);
        }
        ShardRequest::Describe(log) => {
            return ShardResponse::Described(request::describe_local(&shard.partitions, log));
        }
        ShardRequest::Usage(logs) => {
            return ShardResponse::Usage(request::measure_local(&shard.partitions, &logs).await);
        }
        ShardRequest::RedisClients(query) => return shard.spaces.query_clients(&query),
        ShardRequest::Stats => return ShardResponse::Stats(request::stats_local(shard)),
        ShardRequest::Snapshot => return ShardResponse::Snapshot(Box::new(shard.snapshot())),
        ShardRequest::Counters(list) => {
            return ShardResponse::Counters(shard.counters.page(&list).await);
        }
        ShardRequest::Quiesce => stop::quiesce(shard),
        ShardRequest::Drain => stop::drain(shard).await,
        ShardRequest::Close => stop::close(shard).await,
    }
    ShardResponse::Done
}
