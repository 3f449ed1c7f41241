//! Numbers of counters, and the pages of their names.

use std::num::NonZeroU64;
use std::ops::Range;
use std::rc::Rc;

use pyralog_wire::message::{CounterPage, ListCounters, NumbersTaken, TakeNumbers};
use pyralog_wire::{ErrorReply, Response};

use crate::shard::Shard;
use crate::shard::message::{Answer, Question};

/// Takes numbers from the reserve of an open counter, if it has one.
pub(super) fn take_now(shard: &Shard, take: &TakeNumbers) -> Option<Response> {
    shard.take_now(&take.name, count_of(take)).map(taken)
}

/// Takes numbers; waits for the disk if it has to.
pub(super) async fn take(shard: &Rc<Shard>, take: TakeNumbers) -> Result<Response, ErrorReply> {
    shard.take_numbers(&take.name, count_of(&take)).await.map(taken)
}

fn count_of(take: &TakeNumbers) -> NonZeroU64 {
    NonZeroU64::new(take.count.into()).expect("the request was checked")
}

/// Counters count from one for people; an obelisk deals from zero.
fn taken(dealt: Range<u64>) -> Response {
    let count = u32::try_from(dealt.end - dealt.start).expect("as many as were asked for");
    Response::TakeNumbers(NumbersTaken { first: dealt.start + 1, count })
}

/// A page of the counters of all cores.
pub(super) async fn page(shard: &Rc<Shard>, list: ListCounters) -> Result<Response, ErrorReply> {
    let limit = list.limit as usize;
    let counters = shard.ask_all(Question::Counters(list), |answer| match answer {
        Answer::Counters(counters) => Some(counters),
        _ => None,
    });
    let counters: Result<Vec<_>, _> = counters.await?.into_iter().collect();
    let mut counters = counters?.concat();
    counters.sort_by(|one, other| one.name.cmp(&other.name));
    let more = counters.len() > limit;
    counters.truncate(limit);
    Ok(Response::ListCounters(CounterPage { counters, more }))
}
