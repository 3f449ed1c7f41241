//! Describes the administrative requests to the coordinator for the audit log.
//!
//! Changes to topics and ACLs need no description here, because they become native requests, which the core audits.

use bytes::Bytes;

use crate::api::{self, RequestHead};
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::messages::admin::AlterConfigsResourceResponse;
use crate::messages::exchange::ChangeSettings;
use crate::messages::groups::{
    DeleteGroupsRequest, DeleteGroupsResponse, OffsetDeleteRequest, OffsetDeleteResponse,
};
use crate::messages::shares::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
};
use crate::messages::transactions::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// The API key of `InitProducerId`. Kafka producers send this request routinely, whereas native clients send it only to
/// abort a transaction.
pub const INIT_PRODUCER_ID_KEY: [u8; 2] = api::INIT_PRODUCER_ID.key.to_be_bytes();

/// Extracts the error code from a response frame.
type ErrorCodeReader = Box<dyn Fn(Vec<u8>) -> i16>;

/// An administrative change that an `AskCoordinator` payload requests.
pub struct CoordinatorChange {
    /// The name of the request.
    pub request: &'static str,
    /// The groups or transactions that the request changes.
    pub what: String,
    error_code: ErrorCodeReader,
}

impl std::fmt::Debug for CoordinatorChange {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} {}", self.request, self.what)
    }
}

impl CoordinatorChange {
    /// Describes a request. Returns `None` if it is malformed or makes no administrative change.
    #[must_use]
    pub fn of(frame: &[u8]) -> Option<Self> {
        if !matches!(frame, [0, 22 | 27 | 42 | 44 | 47 | 91 | 92, ..]) {
            return None;
        }
        let (head, mut reader) = RequestHead::read(Bytes::copy_from_slice(frame)).ok()?;
        Self::read(head, &mut reader).ok()?
    }

    /// Returns the error in the coordinator's response, if there is one.
    #[must_use]
    pub fn error(&self, response: Vec<u8>) -> Option<String> {
        let code = (self.error_code)(response);
        (code != error::NONE).then(|| format!("Kafka error code {code}"))
    }

    fn new<A: Field + 'static>(
        head: RequestHead,
        request: &'static str,
        what: String,
        code: fn(A) -> i16,
    ) -> Self {
        let error_code = move |frame| head.decode_response(frame).map_or(error::UNKNOWN, code);
        Self { request, what, error_code: Box::new(error_code) }
    }

    fn read(head: RequestHead, reader: &mut Reader) -> Result<Option<Self>, Malformed> {
        Ok(Some(match *head.api {
            api::DELETE_GROUPS => {
                let what = DeleteGroupsRequest::read(reader)?.groups_names.join(" ");
                Self::new(head, "DeleteGroups", what, |it: DeleteGroupsResponse| {
                    first_error(it.results.iter().map(|it| it.error_code))
                })
            }
            api::OFFSET_DELETE => {
                let request = OffsetDeleteRequest::read(reader)?;
                let what = listed(&request.group_id, request.topics.into_iter().map(|it| it.name));
                Self::new(head, "OffsetDelete", what, |it: OffsetDeleteResponse| {
                    let partitions = it.topics.iter().flat_map(|it| &it.partitions);
                    first_error(partitions.map(|it| it.error_code).chain([it.error_code]))
                })
            }
            api::ALTER_SHARE_GROUP_OFFSETS => {
                let request = AlterShareGroupOffsetsRequest::read(reader)?;
                let topics = request.topics.into_iter().map(|it| it.topic_name);
                let code = |it: AlterShareGroupOffsetsResponse| {
                    let partitions = it.responses.iter().flat_map(|it| &it.partitions);
                    first_error(partitions.map(|it| it.error_code).chain([it.error_code]))
                };
                Self::new(head, "AlterShareGroupOffsets", listed(&request.group_id, topics), code)
            }
            api::DELETE_SHARE_GROUP_OFFSETS => {
                let request = DeleteShareGroupOffsetsRequest::read(reader)?;
                let topics = request.topics.into_iter().map(|it| it.topic_name);
                let code = |it: DeleteShareGroupOffsetsResponse| {
                    first_error(it.responses.iter().map(|it| it.error_code).chain([it.error_code]))
                };
                Self::new(head, "DeleteShareGroupOffsets", listed(&request.group_id, topics), code)
            }
            api::INCREMENTAL_ALTER_CONFIGS => {
                let request = ChangeSettings::read(reader)?;
                if request.validate_only {
                    return Ok(None);
                }
                let settings = request.wanted.into_iter();
                let settings =
                    settings.map(|it| format!("{}={}", it.name, it.value.unwrap_or_default()));
                let code = |it: AlterConfigsResourceResponse| it.error_code;
                Self::new(head, "AlterGroupConfigs", listed(&request.group, settings), code)
            }
            api::WRITE_TXN_MARKERS => {
                let markers = WriteTxnMarkersRequest::read(reader)?.markers.into_iter();
                let what = listed("producer", markers.map(|it| it.producer_id.to_string()));
                Self::new(head, "WriteTxnMarkers", what, |it: WriteTxnMarkersResponse| {
                    let topics = it.markers.iter().flat_map(|it| &it.topics);
                    first_error(topics.flat_map(|it| &it.partitions).map(|it| it.error_code))
                })
            }
            api::INIT_PRODUCER_ID => {
                let id = InitProducerIdRequest::read(reader)?.transactional_id.unwrap_or_default();
                Self::new(head, "AbortTransaction", id, |it: InitProducerIdResponse| it.error_code)
            }
            _ => return Ok(None),
        }))
    }
}

fn listed(subject: &str, parts: impl Iterator<Item = String>) -> String {
    format!("{subject}: {}", parts.collect::<Vec<_>>().join(" "))
}

fn first_error(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.find(|code| *code != error::NONE).unwrap_or(error::NONE)
}
