//! Counter requests: taking numbers and listing counters.

use std::num::NonZeroU64;
use std::ops::Range;
use std::rc::Rc;

use pyralog_wire::message::{CounterPage, ListCounters, NumbersTaken, TakeNumbers};
use pyralog_wire::{ErrorReply, Response};

use crate::sequencers::counters::Counters;
use crate::shard::Shard;
use crate::shard::message::{ShardRequest, ShardResponse};

/// Takes numbers from an open counter's reservation without waiting. Returns `None` if that is not possible.
pub(super) fn take_now(counters: &Counters, take: &TakeNumbers) -> Option<Response> {
    counters.take_now(&take.name, count_of(take)).map(taken)
}

/// Takes numbers from a counter, and waits for the disk if necessary.
pub(super) async fn take(
    counters: &Rc<Counters>,
    take: TakeNumbers,
) -> Result<Response, ErrorReply> {
    counters.take(&take.name, count_of(&take)).await.map(taken)
}

fn count_of(take: &TakeNumbers) -> NonZeroU64 {
    NonZeroU64::new(take.count.into()).expect("request validation rejects a count of zero")
}

/// Builds the response for a range of numbers. Shifts the range up by one, because counters start at one for users,
/// while the underlying obelisk starts at zero.
fn taken(dealt: Range<u64>) -> Response {
    let count = u32::try_from(dealt.end - dealt.start)
        .expect("the range has the requested length, which fits in 32 bits");
    Response::TakeNumbers(NumbersTaken { first: dealt.start + 1, count })
}

/// Returns one page of the counters of all cores.
pub(super) async fn page(shard: &Rc<Shard>, list: ListCounters) -> Result<Response, ErrorReply> {
    let limit = list.limit as usize;
    let counters = shard.call_all_shards(ShardRequest::Counters(list), |answer| match answer {
        ShardResponse::Counters(counters) => Some(counters),
        _ => None,
    });
    let counters: Result<Vec<_>, _> = counters.await?.into_iter().collect();
    let mut counters = counters?.concat();
    counters.sort_by(|one, other| one.name.cmp(&other.name));
    let more = counters.len() > limit;
    counters.truncate(limit);
    Ok(Response::ListCounters(CounterPage { counters, more }))
}
