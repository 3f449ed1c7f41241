//! The fake server's state for ids and counters, and its pending faults for them.

use std::collections::{BTreeMap, VecDeque};

use pyralog_client::{CounterConfig, CounterInfo, ErrorCode, ErrorDetail, ErrorReply};
use pyralog_wire::message::{CounterPage, IdsDealt, NumbersTaken};
use pyralog_wire::{Request, Response};

use super::{ConnectionAction, FakeConfig, Fault};

#[derive(Debug)]
pub(super) struct Sequences {
    slot: u16,
    next_tick: u64,
    /// The number of id requests received.
    pub(super) deals: u64,
    counters: BTreeMap<String, (CounterConfig, u64)>,
    pub(super) deal_faults: VecDeque<Fault>,
    pub(super) take_faults: VecDeque<Fault>,
}

impl Sequences {
    pub(super) fn new(manners: FakeConfig) -> Self {
        Self {
            slot: manners.slot,
            next_tick: 5 << 13,
            deals: 0,
            counters: BTreeMap::new(),
            deal_faults: manners.deal_faults.iter().copied().collect(),
            take_faults: manners.take_faults.iter().copied().collect(),
        }
    }

    /// Resets all counters.
    pub(super) fn forget(&mut self) {
        self.counters.values_mut().for_each(|(_, last)| *last = 0);
    }

    /// Executes a request about ids or counters.
    pub(super) fn execute_request(&mut self, request: &Request) -> ConnectionAction {
        let response = match request {
            Request::DealIds(deal) => {
                self.deals += 1;
                let fault = self.deal_faults.pop_front();
                return faulty(fault, || {
                    let (slot, first_tick) = (self.slot, self.next_tick);
                    self.next_tick += u64::from(deal.count);
                    Response::DealIds(IdsDealt { slot, first_tick, count: deal.count })
                });
            }
            Request::TakeNumbers(take) => {
                let fault = self.take_faults.pop_front();
                let Some((_, last)) = self.counters.get_mut(&take.name) else { return unknown() };
                return faulty(fault, || {
                    let first = *last + 1;
                    *last += u64::from(take.count);
                    Response::TakeNumbers(NumbersTaken { first, count: take.count })
                });
            }
            Request::CreateCounter(create) => {
                let new = (create.config, 0);
                let (config, _) = *self.counters.entry(create.name.clone()).or_insert(new);
                if config != create.config {
                    return ConnectionAction::Refuse(ErrorCode::CounterExists.into());
                }
                Response::CreateCounter(self.info(&create.name))
            }
            Request::DescribeCounter(describe) if self.counters.contains_key(&describe.name) => {
                Response::DescribeCounter(self.info(&describe.name))
            }
            Request::RaiseCounter(raise) => {
                let Some((_, last)) = self.counters.get_mut(&raise.name) else { return unknown() };
                *last = raise.value.max(*last);
                Response::RaiseCounter(self.info(&raise.name))
            }
            Request::ListCounters(list) => {
                // Return one counter per page.
                let mut names = self.counters.keys().filter(|name| {
                    name.starts_with(&list.prefix) && (list.after.is_empty() || **name > list.after)
                });
                let counters = names.next().map(|name| self.info(name)).into_iter().collect();
                let more = names.next().is_some();
                Response::ListCounters(CounterPage { counters, more })
            }
            _ => return unknown(),
        };
        ConnectionAction::Answer(response, Vec::new())
    }

    fn info(&self, name: &str) -> CounterInfo {
        let (config, last) = self.counters[name];
        CounterInfo {
            name: name.to_owned(),
            config,
            shard: 0,
            last,
            durable: last,
            generation: 0,
            stride: 1 << 43,
            disk_bytes: 4096,
            problem: String::new(),
        }
    }
}

fn unknown() -> ConnectionAction {
    ConnectionAction::Refuse(ErrorCode::UnknownCounter.into())
}

/// Executes or skips the allocation, depending on the injected fault.
fn faulty(fault: Option<Fault>, deal: impl FnOnce() -> Response) -> ConnectionAction {
    match fault {
        None => ConnectionAction::Answer(deal(), Vec::new()),
        Some(Fault::CloseBefore) => ConnectionAction::Close,
        Some(Fault::Refuse(code)) => ConnectionAction::Refuse(code.into()),
        Some(Fault::Busy(ms)) => {
            let detail = ErrorDetail::RetryAfter { ms };
            ConnectionAction::Refuse(ErrorReply::from(ErrorCode::Busy).with_detail(detail))
        }
        Some(Fault::CloseAfter) => {
            deal();
            ConnectionAction::Close
        }
        Some(Fault::Swallow) => {
            deal();
            ConnectionAction::Nothing
        }
        Some(other) => panic!("{other:?}"),
    }
}
