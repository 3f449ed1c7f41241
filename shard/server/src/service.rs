//! The Service: the single entry point for all requests to a core.
//!
//! A [`Caller`] submits a request and receives the response. The Service authorizes the request, routes it to a core,
//! waits for memory budget, updates metrics, and guarantees exactly one response. It is independent of protocols, and
//! the handlers ([`request`]) know nothing about callers or other cores.
//!
//! ```text
//! connection (reader) ----+                      +-> request::* -> PendingRequest::answer -> Caller
//! another core (inbox) ---+------> enter ------>-+
//! thread (threads) -------+                      +-> the core that owns the partition
//! ```
//!
//! An append runs in the caller's task, and is copied from the caller's bytes into the partition's buffer without an
//! allocation. Any other request that must wait gets its own task, so that a fetch at the tail never delays the next
//! request on its connection. Each caller is responsible for limiting the number of such tasks.

pub(crate) mod append_queue;
pub(crate) mod local_requests;

mod pending;
pub(crate) mod relay;
mod router;
mod target;
pub(crate) mod threads;

use std::rc::Rc;

use pyralog_log::limits::BATCH_BYTES_MAX;
use pyralog_log::merkle::NODE_BYTES;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::{Class, spawn, spawn_into, time};
use pyralog_wire::message::{Append, CopyTree, Fetch, FetchEncrypted, ReadTree};
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Request, Response};

use crate::access::{self, Principal};
use crate::groups;
use crate::limits::{
    APPEND_WAIT, FORWARDED_FETCH_BYTES_MAX, KEY_RESERVATION_BYTES, LEADER_LOOK, LEADER_WAIT,
};
use crate::request::{self, append::DeferredAppend};
use crate::sequencers::counters;
use crate::shard::message::{Forward, ForwardedReply, Message};
use crate::shard::{CoreContext, Phase, Shard};
use crate::{spaces, stripes};

pub(crate) use pending::{Caller, CallerCapacity, CoreReply, Outcome, Payload, PendingRequest};
pub(crate) use pyralog_wire::error::busy;
use router::{RequestRoute, Router};
pub(crate) use target::RequestTarget;

const IN_FLIGHT_FULL: &str = "the core has reached its limit of in-flight bytes";

/// Returns the maximum payload size, in bytes, of the response when a request is forwarded to another core.
fn payload_bytes_max(request: &Request) -> u32 {
    let bytes = |bytes: usize| u32::try_from(bytes).expect("a payload length fits in 32 bits");
    match request {
        Request::Fetch(Fetch { bytes_max, .. })
        | Request::FetchEncrypted(FetchEncrypted { bytes_max, .. }) => {
            (*bytes_max).min(FORWARDED_FETCH_BYTES_MAX)
        }
        Request::FetchKey(_) => KEY_RESERVATION_BYTES,
        Request::FetchBatch(_) => bytes(BATCH_BYTES_MAX),
        Request::ReadTree(ReadTree { count, .. }) | Request::CopyTree(CopyTree { count, .. }) => {
            count.saturating_mul(bytes(NODE_BYTES))
        }
        _ => 0,
    }
}

fn is_about_counters(request: &Request) -> bool {
    let is_list = matches!(request, Request::ListCounters(_));
    is_list || matches!(RequestTarget::of(request), RequestTarget::Counter(_))
}

/// [Authorizes](access) a caller's request and starts it. Resolves when the caller may submit its next request.
pub(crate) async fn handle_request(pending: PendingRequest, request: Request, payload: &[u8]) {
    let Some(pending) = access::admit(pending, &request, payload).await else { return };
    if let Some(version) = pending.client_protocol_max()
        && let Err(error) =
            request::key_placement::check(&pending.shard().core, version, &request, payload)
    {
        return pending.refuse(error);
    }
    match request {
        Request::Append(batches) => append(pending, batches, payload).await,
        Request::AskSpace(asked) if asked.client != 0 && pending.visitor().is_some() => {
            spawn(spaces::blocking::relay(pending, asked, payload.to_vec())).detach(); // The task owns the request.
        }
        request => start(pending, request, payload),
    }
}

/// Submits an append, locally or to the core that owns the partition. While buffers are full, it waits in the caller's
/// task, which needs no copy. After [`APPEND_WAIT`] it moves to a queue, so that the caller's other requests proceed.
async fn append(mut pending: PendingRequest, append: Append, payload: &[u8]) {
    let shard = Rc::clone(pending.shard());
    let deadline = pending.started() + APPEND_WAIT;
    loop {
        let relief = shard.core.capacity_released();
        let Err(deferred) = append_queue::submit(pending, append, payload) else { return };
        if time::now() >= deadline {
            return append_queue::queue_deferred(deferred, append, payload);
        }
        pending = deferred.pending;
        // The loop retries after a wakeup and after a timeout alike.
        time::timeout_at(deadline, relief).await.ok();
    }
}

/// Submits an append to its partition, or forwards it to another core or node.
fn dispatch_append(
    mut pending: PendingRequest,
    location: RequestRoute,
    append: Append,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    match location {
        RequestRoute::Rejected(error) => {
            pending.refuse(error);
            return Ok(());
        }
        RequestRoute::Deferred(reason) => return Err(DeferredAppend { pending, reason }),
        _ => {}
    }
    if !pending.hold(payload.len()) {
        return Err(DeferredAppend { pending, reason: IN_FLIGHT_FULL });
    }
    match location {
        RequestRoute::Partition(owned) => {
            return match &owned.striping {
                None => {
                    request::append::submit_to_partition(pending, &owned, append, None, payload)
                }
                Some(striping) => {
                    stripes::append::submit(pending, &owned, striping, append, payload)
                }
            };
        }
        RequestRoute::OtherCore(owner) => forward(pending, owner, append.into(), payload.to_vec()),
        RequestRoute::OtherNode(_) | RequestRoute::Proxy(_) => {
            forward_to_node(pending, location, append.into(), payload.to_vec());
        }
        RequestRoute::Local | RequestRoute::Deferred(_) | RequestRoute::Rejected(_) => {
            unreachable!("an append is routed to a partition, a core or a node")
        }
    }
    Ok(())
}

/// Starts any request other than a plain append. The response is sent asynchronously.
fn start(mut pending: PendingRequest, request: Request, payload: &[u8]) {
    let appends = [Kind::AppendIf, Kind::AppendFenced, Kind::AppendInTransaction];
    if appends.contains(&request.kind()) && !pending.hold(payload.len()) {
        return pending.refuse(busy(IN_FLIGHT_FULL));
    }
    let shard = Rc::clone(pending.shard());
    match Router::new(&shard.partitions).locate(&pending, &request) {
        RequestRoute::Rejected(error) => pending.refuse(error),
        RequestRoute::Deferred(_) => {
            let waiting = start_later(pending, request, payload.to_vec());
            spawn(waiting).detach(); // The task owns the request.
        }
        RequestRoute::OtherCore(owner) => forward(pending, owner, request, payload.to_vec()),
        to @ (RequestRoute::OtherNode(_) | RequestRoute::Proxy(_)) => {
            forward_to_node(pending, to, request, payload.to_vec());
        }
        RequestRoute::Partition(owned) => {
            if let Request::Replicate(replicate) = request {
                return request::replicas::replicate(pending, &owned, replicate, payload);
            }
            if groups::is_for_coordinator(&request) {
                return groups::handle_request(pending, &owned, request, payload.to_vec());
            }
            match request {
                Request::AppendIf(append) => {
                    return request::append_if::handle(pending, owned, append, payload);
                }
                Request::AppendFenced(it) => {
                    return request::append_fenced::handle(pending, owned, it, payload.to_vec());
                }
                Request::AppendInTransaction(it) => {
                    return request::append_in_transaction::handle(pending, &owned, &it, payload);
                }
                Request::AskSpace(asked) => {
                    return spaces::handle_space_request(pending, &owned, asked, payload);
                }
                Request::Fetch(_) | Request::FindOffset(_) => {
                    spaces::enable_change_logging(&shard, &owned);
                }
                _ => {}
            }
            let class = class_of(&request);
            let task = async move {
                let outcome = request::execute_partition_request(&pending, &owned, request).await;
                pending.answer(outcome);
            };
            spawn_into(class, task).detach(); // The task owns the request.
        }
        RequestRoute::Local => {
            if let Some(answer) = request::try_execute_immediately(&shard, &request, payload) {
                return pending.answer(answer.map(CoreReply::from));
            }
            if is_about_counters(&request) && shard.core.cluster.is_some() {
                return spawn(counters::execute_on_issuer(pending, request)).detach(); // The task owns the request.
            }
            let payload = payload.to_vec();
            let is_from_node = pending.is_from_node();
            let task = async move {
                let is_for_cluster = matches!(RequestTarget::of(&request), RequestTarget::Cluster);
                let answer = if is_for_cluster && shard.core.cluster.is_some() {
                    execute_cluster_request(&shard.core, request, &payload, is_from_node).await
                } else {
                    let answer = request::execute_node_request(&shard, request, is_from_node).await;
                    answer.map(CoreReply::from)
                };
                pending.answer(answer);
            };
            spawn(task).detach(); // The task owns the request.
        }
    }
}

/// Passes a request to the controller.
async fn execute_cluster_request(
    core: &CoreContext,
    request: Request,
    payload: &[u8],
    is_from_node: bool,
) -> Outcome {
    let controller = core
        .controller()
        .ok_or_else(|| busy("the node is not ready to take part in its cluster"))?;
    let (response, payload) = controller.execute(request, payload, is_from_node).await?;
    if payload.is_empty() {
        return Ok(response.into());
    }
    Ok(CoreReply { response, payload: Payload::Bytes(vec![payload.into()]), reservation: None })
}

/// Returns the latency class of the task that executes a request for a partition.
const fn class_of(request: &Request) -> Class {
    match request {
        Request::Scrub(_) | Request::EraseRecords(_) => Class::Background,
        Request::ForwardRecords(_) => Class::Replication,
        _ => Class::Foreground,
    }
}

/// Starts a request as soon as there is a leader to execute it, so that clients do not notice elections.
async fn start_later(pending: PendingRequest, request: Request, payload: Vec<u8>) {
    let shard = Rc::clone(pending.shard());
    let deadline = time::now() + LEADER_WAIT;
    while let RequestRoute::Deferred(reason) =
        Router::new(&shard.partitions).locate(&pending, &request)
    {
        if time::now() >= deadline || shard.core.phase() >= Phase::Draining {
            return pending.refuse(busy(reason));
        }
        time::sleep(LEADER_LOOK).await;
    }
    start(pending, request, &payload);
}

/// Forwards a request to another core.
fn forward(mut pending: PendingRequest, owner: usize, mut request: Request, payload: Vec<u8>) {
    if pending.was_forwarded() {
        return pending.refuse(ErrorCode::NotOwner);
    }
    let shard = Rc::clone(pending.shard());
    if payload_bytes_max(&request) == 0 {
        return shard.operations.forward(&shard.core, owner, pending, request, payload);
    }
    let task = async move {
        match reserve_for_forwarding(&mut pending, &mut request).await {
            Ok(()) => shard.operations.forward(&shard.core, owner, pending, request, payload),
            Err(error) => pending.refuse(error),
        }
    };
    spawn(task).detach(); // The task owns the request.
}

/// Forwards a request to another node. Requests for the same partition arrive there in call order.
fn forward_to_node(
    mut pending: PendingRequest,
    to: RequestRoute,
    mut request: Request,
    payload: Vec<u8>,
) {
    let links = pending.shard().core.cluster.as_ref().map(|cluster| cluster.links.clone());
    // A request from another node is not forwarded again, except for `JoinCluster`. That request is exempt because a
    // node that uses it to announce its address may have no direct route to or from the leader.
    let may_go_on = !pending.is_from_node() || matches!(request, Request::JoinCluster(_));
    let Some(links) = links.filter(|_links| may_go_on) else {
        return pending.refuse(ErrorCode::NotOwner);
    };
    let task = async move {
        if let Err(error) = reserve_for_forwarding(&mut pending, &mut request).await {
            return pending.refuse(error);
        }
        let outcome = match to {
            RequestRoute::OtherNode(node) => links.call(node, request, slices(payload)).await,
            RequestRoute::Proxy(node) => links.call_proxy(node, request, slices(payload)).await,
            _ => unreachable!("only requests for other nodes are forwarded"),
        };
        pending.relay(outcome.map_err(ErrorReply::from).and_then(|reply| match &reply.response {
            // A node that responds to another node describes only the partitions that it leads, so the description may
            // be incomplete.
            Response::DescribeLog(log) if log.partitions.len() < log.config.partitions as usize => {
                Err(busy("the node does not know this log yet"))
            }
            _ => Ok((reply.response, vec![reply.payload])),
        }));
    };
    spawn(task).detach(); // The task owns the request.
}

fn slices(payload: Vec<u8>) -> Vec<Slice> {
    let range = 0..payload.len();
    vec![Slice::of_shared(Rc::new(payload), range)]
}

/// Reserves budget for the records in the response from another core or node.
async fn reserve_for_forwarding(
    pending: &mut PendingRequest,
    request: &mut Request,
) -> Result<(), ErrorReply> {
    let bytes = payload_bytes_max(request);
    if bytes == 0 {
        return Ok(());
    }
    let granted = pending.reserve_relay_budget(bytes).await?;
    if let Request::Fetch(fetch) = request {
        (fetch.bytes_min, fetch.bytes_max) = (fetch.bytes_min.min(granted), granted);
    } else if let Request::FetchEncrypted(fetch) = request {
        fetch.bytes_max = granted;
    }
    Ok(())
}

/// Executes a request that another core forwarded. Requests are executed in lane order. An append for which there
/// is no buffer space is queued, because the lane must not wait.
pub(crate) fn handle_forwarded(shard: &Rc<Shard>, from: usize, forward: Forward) {
    let pending = PendingRequest::forwarded(shard, from, &forward);
    let Forward { request, payload, .. } = forward;
    let Request::Append(append) = request else { return start(pending, request, &payload) };
    if let Err(deferred) = append_queue::submit(pending, append, &payload) {
        append_queue::queue_deferred(deferred, append, &payload);
    }
}

/// The `Caller` that represents another core when that core forwards a request to this one.
#[derive(Debug)]
pub(crate) struct OtherCore(pub(crate) usize);

impl Caller for OtherCore {
    fn answer(&self, Shard { core, .. }: &Shard, number: u64, outcome: Outcome) {
        let outcome = outcome.map(|reply| reply.into_sendable(core));
        core.lanes.post(self.0, Message::ForwardReply(ForwardedReply { number, outcome }));
    }

    fn visitor(&self) -> Option<&Rc<Principal>> {
        None
    }
}
