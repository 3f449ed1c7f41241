//! Copysets per record: a partition that spreads its batches over many sets of replicas.
//!
//! Each such partition has *stripes*, which are ordinary replicated partitions of an internal log, each on another set of
//! nodes. The partition's leader first appends a batch to a stripe. Once the batch is committed there, the leader appends
//! a small [reference](mod@reference) to its own log, where it gets its offsets.
//!
//! ```text
//! partition   | ref | ref | ref | small batch | ref | ref |     the order, the offsets and the producer sessions
//!                 \    \     \                   |     |
//! stripe 0    | batch | batch |\                 |     |        on nodes 1, 2 and 3
//! stripe 1                     | batch | batch | batch |        on nodes 2, 3 and 4
//! ```
//!
//! The references are the copyset map. A batch is committed before its reference, and elections, repair and moves treat a
//! stripe like any partition. A batch that cannot go to a stripe is stored in the partition itself.
//! `docs/internals/decisions/0045-stripes.md` explains the design.

pub(crate) mod append;
mod envelopes;
pub(crate) mod read;
pub(crate) mod reclaim;
mod reference;
pub(crate) mod rules;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_runtime::channel::FairLock;
use pyralog_wire::{ErrorCode, Request};

use crate::catalog::stripes::log_of_stripes;
use crate::partitions::OwnedPartition;
use crate::service::Outcome;
use crate::service::local_requests::submit_request;
use crate::shard::{CoreContext, Shard};

/// The number of attempts to reach a stripe's leader. A node outside the stripe's copyset tries its replicas in turn.
const ROUTING_ATTEMPTS: u32 = pyralog_wire::limits::REPLICAS_MAX;

/// The state of a partition with stripes, on the core that owns it. It is only used while this node leads.
#[derive(Debug, Default)]
pub(crate) struct Striping {
    /// The number of appends that the partition has not accepted yet.
    staged: Cell<usize>,
    /// Keeps the appends to stripes in order.
    storing: FairLock,
    /// Keeps the appends to the partition in order.
    ordering: FairLock,
    /// The stripe of the current block, and the bytes that the block has so far.
    block: Cell<(u32, usize)>,
    /// The end of the referenced batches in each stripe.
    referenced: RefCell<BTreeMap<PartitionId, Offset>>,
    reclaiming: FairLock,
    /// For each stripe, the offset in the partition of the oldest reference to it, as of the last reclaim.
    oldest_references: RefCell<BTreeMap<PartitionId, Offset>>,
}

/// The stripes of one partition.
#[derive(Clone, Debug)]
struct Stripes {
    log: LogId,
    partitions: Range<u32>,
}

impl Stripes {
    /// Returns the stripes of a partition, or `None` if they do not exist yet.
    fn of(core: &CoreContext, owned: &OwnedPartition) -> Option<Self> {
        let catalog = core.catalog.borrow();
        let entry = log_of_stripes(&catalog, owned.log())?;
        let count = entry.config.partitions / owned.config().partitions;
        let first = owned.number().get() * count;
        Some(Self { log: entry.id, partitions: first..first + count })
    }
}

/// Sends a request without a payload to a stripe.
async fn call(shard: &Rc<Shard>, request: Request) -> Outcome {
    let attempts = if request.level().is_for_replicas() { 1 } else { ROUTING_ATTEMPTS };
    for _ in 1..attempts {
        match submit_request(shard, request.clone(), Vec::new()).await.await {
            Err(error) if error.is(ErrorCode::NotOwner) => {}
            outcome => return outcome,
        }
    }
    submit_request(shard, request, Vec::new()).await.await
}
