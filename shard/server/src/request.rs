//! Request handlers, with one module per kind of operation. A handler runs on a core or a partition, and returns a
//! response or an error. The [Service](crate::service) chooses the core, tracks the caller and delivers the response.

use std::rc::Rc;

use pyralog_cluster::Directory;
use pyralog_wire::message::{ObelisksFound, Pong, SpaceList};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response};

use crate::catalog::changes;
use crate::encryption::decrypt_fetch_reply;
use crate::groups;
use crate::partitions::OwnedPartition;
use crate::service::{CoreReply, Outcome, PendingRequest, RequestTarget};
use crate::shard::Shard;

pub(crate) mod append;
pub(crate) mod append_fenced;
pub(crate) mod append_if;
pub(crate) mod append_in_transaction;
mod erase;
pub(crate) mod errors;
mod export;
mod fetch;
pub(crate) mod key_placement;
mod keys;
pub(crate) mod large_records;
pub(crate) mod logs;
mod mirror;
pub(crate) mod node;
mod proofs;
pub(crate) mod read_level;
pub(crate) mod replica_reads;
pub(crate) mod replicas;
mod scrub;
mod sequence;
mod truncate;

pub(crate) use logs::{available_description, describe_local, measure_local};
pub(crate) use node::stats_local;

/// Executes a request for a partition of this core.
pub(crate) async fn execute_partition_request(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    request: Request,
) -> Outcome {
    let answer = match request {
        Request::Fetch(fetch) => {
            return decrypt_fetch_reply(owned, fetch::read(pending, owned, fetch).await?).await;
        }
        Request::FetchKey(fetch) => {
            return decrypt_fetch_reply(owned, keys::look_up(pending, owned, fetch).await?).await;
        }
        Request::FetchBatch(fetch) => {
            return decrypt_fetch_reply(
                owned,
                fetch::read_batch(pending, owned, fetch.offset).await?,
            )
            .await;
        }
        Request::FetchEncrypted(fetch) => {
            return fetch::read_encrypted(pending, owned, fetch).await;
        }
        Request::ReadTree(read) => return proofs::read_tree(pending, owned, read).await,
        Request::CopyTree(copy) => return proofs::copy_tree(pending, owned, copy).await,
        Request::FindOffset(find) => fetch::find_offset(pending, owned, find).await,
        Request::FindStableOffset(_) => fetch::find_stable_offset(pending, owned).await,
        Request::FindFile(find) => fetch::find_file(owned, find).await,
        Request::TruncateLog(truncate) => {
            truncate::truncate(&pending.shard().core, owned, truncate.before).await
        }
        Request::EraseRecords(it) => Box::pin(erase::erase(pending, owned, it)).await,
        Request::FindErasure(it) => Box::pin(erase::find(pending, owned, it.until)).await,
        Request::GetCheckpoint(_) => proofs::checkpoint(pending, owned).await,
        Request::ProveRecord(prove) => proofs::prove_record(pending, owned, prove).await,
        Request::ProveConsistency(prove) => proofs::prove_consistency(pending, owned, prove).await,
        Request::Scrub(_) => scrub::scrub(&pending.shard().partitions, owned).await,
        Request::ReadReplica(read) => return replicas::read(pending, owned, read).await,
        Request::ProbeReplica(probe) => {
            replica_reads::probe(&pending.shard().core, owned, probe.epoch)
                .map(Response::ProbeReplica)
        }
        Request::FollowLeader(leader) => {
            replicas::follow(&pending.shard().partitions, owned, leader).await
        }
        Request::ForwardRecords(forward) => {
            replicas::forward(&pending.shard().core, owned, forward).await
        }
        Request::CommitRecords(commit) => replicas::commit(owned, commit).await,
        Request::KeepCheckpoint(keep) => {
            proofs::keep_checkpoint(&pending.shard().core, owned, keep).await
        }
        _ => Err(ErrorCode::Internal.into()),
    };
    answer.map(CoreReply::from)
}

/// Returns the response to a request that this core can serve without waiting, or `None` if the request must wait.
pub(crate) fn try_execute_immediately(
    shard: &Rc<Shard>,
    request: &Request,
    payload: &[u8],
) -> Option<Result<Response, ErrorReply>> {
    match request {
        Request::Hello(_) => Some(Err(ErrorCode::HandshakeRepeated.into())),
        Request::Ping(ping) => {
            Some(Ok(Response::Ping(Pong { token: ping.token, server_time: shard.core.wall() })))
        }
        Request::RaftBatch(_) => Some(shard.core.member().receive_raft_batch(payload)),
        Request::HandOverKey(_) => Some(Ok(proofs::hand_over_key(shard))),
        Request::Metadata(metadata) => Some(Ok(logs::metadata(shard, metadata))),
        Request::ListLogs(list) => Some(Ok(logs::list(&shard.core, list))),
        Request::ListSpaces(_) => {
            let spaces = shard.core.catalog.borrow().spaces().collect();
            Some(Ok(Response::ListSpaces(SpaceList { spaces })))
        }
        Request::DescribeKey(describe) => Some(logs::describe_key(&shard.core, &describe.name)),
        Request::DescribeProperties(describe) => {
            Some(logs::properties(&shard.core, &describe.name))
        }
        Request::FindReplicas(find) => Some(Ok(logs::find_replicas(&shard.core, *find))),
        Request::FindObelisks(_) => {
            let shards = shard.core.directory().map_or_default(Directory::obelisk_shards);
            Some(Ok(Response::FindObelisks(ObelisksFound { shards })))
        }
        Request::DealIds(deal) => shard.ids.issue_now(*deal),
        Request::TakeNumbers(take) => sequence::take_now(&shard.counters, take).map(Ok),
        _ => None,
    }
}

/// Executes a request that concerns the node, its logs, or a counter of this core.
pub(crate) async fn execute_node_request(
    shard: &Rc<Shard>,
    request: Request,
    is_from_node: bool,
) -> Result<Response, ErrorReply> {
    match request {
        Request::DescribeLog(describe) => logs::describe(shard, &describe.name, is_from_node).await,
        Request::DescribePartition(describe) => {
            logs::describe_standalone_partition(shard, &describe).await
        }
        Request::MeasureLogs(measure) => logs::measure(shard, &measure.names, is_from_node).await,
        Request::SealPartitions(seal) => {
            Ok(replicas::sealed(shard.core.member().seal(seal.partitions).await))
        }
        request if RequestTarget::of(&request) == RequestTarget::Coordinator => {
            Box::pin(groups::placement::create_logs_and_resubmit(shard, request)).await
        }
        Request::ExportCatalog(export) => export::page(&shard.core, &export).await,
        Request::Stats(_) => node::stats(shard).await.map(Response::Stats),
        Request::Health(_) => node::health(shard).await,
        Request::DealIds(deal) => shard.ids.issue(deal).await,
        Request::TakeNumbers(take) => sequence::take(&shard.counters, take).await,
        Request::CreateCounter(create) => {
            shard.counters.create(&create).await.map(Response::CreateCounter)
        }
        Request::DescribeCounter(describe) => {
            shard.counters.describe(&describe.name).await.map(Response::DescribeCounter)
        }
        Request::RaiseCounter(raise) => {
            shard.counters.raise(&raise.name, raise.value).await.map(Response::RaiseCounter)
        }
        Request::ListCounters(list) => sequence::page(shard, list).await,
        request => changes::submit(shard, request).await,
    }
}
