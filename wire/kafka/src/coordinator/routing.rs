//! Sends a request to the coordinators that it concerns, and merges their responses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::future::try_join_all;
use pyralog_groups::Placement;
use pyralog_wire::message::AskCoordinator;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::api::{self, RequestHead};
use crate::broker::{Broker, ask};
use crate::codec::{Field, Malformed};
use crate::messages::consumer_groups::ConsumerGroupDescribeResponse;
use crate::messages::groups::{DescribeGroupsResponse, ListGroupsResponse, OffsetFetchRequest};
use crate::messages::shares::ShareGroupDescribeResponse;
use crate::messages::transactions::{DescribeTransactionsResponse, ListTransactionsResponse};

/// A request on its way to the coordinators.
struct RoutedRequest<'a> {
    broker: &'a Broker,
    placement: Placement,
    head: RequestHead,
    frame: Bytes,
    /// The groups or transactional ids that the request names.
    names: Vec<String>,
}

impl Broker {
    /// Executes a request on the coordinators of the groups or transactional ids that it names, or on all coordinators
    /// if it asks for a list. Returns the response frame.
    ///
    /// # Errors
    /// Fails if the frame is malformed, or if a coordinator is unavailable.
    pub fn ask_coordinator(&self, frame: Vec<u8>) -> LocalBoxFuture<'_, Result<Bytes, ErrorReply>> {
        Box::pin(async move {
            let placement = self.host.placement().await?;
            if placement.spread.is_none() {
                return self.ask_home(placement.offsets_partition(), frame).await;
            }
            let frame = Bytes::from(frame);
            let (head, names) = names_in(frame.clone()).map_err(malformed)?;
            let request = RoutedRequest { broker: self, placement, head, frame, names };
            match *head.api {
                api::DESCRIBE_GROUPS => {
                    request.describe(|it: &mut DescribeGroupsResponse| &mut it.groups).await
                }
                api::CONSUMER_GROUP_DESCRIBE => {
                    request.describe(|it: &mut ConsumerGroupDescribeResponse| &mut it.groups).await
                }
                api::SHARE_GROUP_DESCRIBE => {
                    request.describe(|it: &mut ShareGroupDescribeResponse| &mut it.groups).await
                }
                api::DESCRIBE_TRANSACTIONS => {
                    request
                        .describe(|it: &mut DescribeTransactionsResponse| {
                            &mut it.transaction_states
                        })
                        .await
                }
                api::LIST_GROUPS => {
                    request
                        .list(|it: &mut ListGroupsResponse| (&mut it.groups, &mut it.error_code))
                        .await
                }
                api::LIST_TRANSACTIONS => {
                    request
                        .list(|it: &mut ListTransactionsResponse| {
                            (&mut it.transaction_states, &mut it.error_code)
                        })
                        .await
                }
                _ => {
                    let home = placement.home_of(request.names.first().map_or("", |it| it));
                    self.ask_home(home, request.frame.into()).await
                }
            }
        })
    }

    /// Returns whether the client should send a member's or producer's request to another broker.
    pub(crate) async fn is_for_other_broker(&self, frame: Bytes) -> bool {
        let (Ok(placement), Ok((_, names))) = (self.host.placement().await, names_in(frame)) else {
            return false;
        };
        let mut homes = names.iter().map(|name| placement.home_of(name));
        homes.all(|home| self.check_leader(home.log, home.partition).is_err())
    }

    async fn ask_home(&self, home: AskCoordinator, frame: Vec<u8>) -> Result<Bytes, ErrorReply> {
        Ok(ask!(self.internal_host, AskCoordinator, home, frame)?.1)
    }
}

impl RoutedRequest<'_> {
    /// Merges responses that have one entry for each name, by taking each entry from the coordinator of its name.
    async fn describe<R: Field + Default, E: Default>(
        &self,
        entries: impl Fn(&mut R) -> &mut Vec<E>,
    ) -> Result<Bytes, ErrorReply> {
        let homes: Vec<_> = self.names.iter().map(|name| self.placement.home_of(name)).collect();
        let wanted: BTreeSet<_> = homes.iter().map(|it| it.partition).collect();
        let asked = self.placement.homes().filter(|it| wanted.contains(&it.partition));
        let mut responses: BTreeMap<_, R> =
            wanted.iter().copied().zip(self.ask(asked).await?).collect();
        let mut merged = R::default();
        for (index, home) in homes.iter().enumerate() {
            let entry =
                responses.get_mut(&home.partition).and_then(|it| entries(it).get_mut(index));
            let entry = entry.ok_or(malformed(Malformed("a coordinator has omitted an entry")))?;
            entries(&mut merged).push(std::mem::take(entry));
        }
        Ok(self.head.encode_response(&merged).into())
    }

    /// Concatenates the lists of all coordinators. `fields` selects the list and the error code of a response.
    async fn list<R: Field + Default, E>(
        &self,
        fields: impl Fn(&mut R) -> (&mut Vec<E>, &mut i16),
    ) -> Result<Bytes, ErrorReply> {
        let responses = self.ask::<R>(self.placement.homes()).await?.into_iter();
        let merged = responses.reduce(|mut merged, mut next| {
            let ((all, code), (more, other_code)) = (fields(&mut merged), fields(&mut next));
            all.append(more);
            *code = (*code).max(*other_code);
            merged
        });
        Ok(self.head.encode_response(&merged.unwrap_or_default()).into())
    }

    async fn ask<R: Field>(
        &self,
        homes: impl Iterator<Item = AskCoordinator>,
    ) -> Result<Vec<R>, ErrorReply> {
        let ask = async |home| {
            let response = self.broker.ask_home(home, self.frame.to_vec()).await?;
            self.head.decode_response(response).map_err(malformed)
        };
        try_join_all(homes.map(ask)).await
    }
}

/// Returns the groups or transactional ids that a request names. The first one selects the coordinator.
fn names_in(frame: Bytes) -> Result<(RequestHead, Vec<String>), Malformed> {
    let (head, mut reader) = RequestHead::read(frame)?;
    let reader = &mut reader;
    let names = match *head.api {
        api::LIST_GROUPS | api::LIST_TRANSACTIONS | api::WRITE_TXN_MARKERS => Vec::new(),
        api::DESCRIBE_GROUPS
        | api::DELETE_GROUPS
        | api::DESCRIBE_TRANSACTIONS
        | api::CONSUMER_GROUP_DESCRIBE
        | api::SHARE_GROUP_DESCRIBE => Field::read(reader)?,
        api::OFFSET_FETCH => {
            let request = OffsetFetchRequest::read(reader)?;
            vec![request.groups.into_iter().next().map_or(request.group_id, |it| it.group_id)]
        }
        // Clients send this request to the group's coordinator, but the transaction's coordinator executes it.
        api::TXN_OFFSET_COMMIT => vec![Field::read(reader)?, Field::read(reader)?],
        _ => vec![Field::read(reader)?],
    };
    Ok((head, names))
}

fn malformed(error: Malformed) -> ErrorReply {
    ErrorReply::new(ErrorCode::InvalidRequest, error.to_string())
}
