//! A minimal Kafka client for migrating topics from a source cluster. It works over any stream.
//!
//! Each request uses one fixed version, which Pyralog and all brokers since Kafka 2.1 support.

mod login;
mod records;

pub use crate::configs::{ImportedConfigs, import_topic_configs};
pub use records::SourceRecord;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use pyralog_formats::ids::Offset;
use pyralog_wire::name::SCHEMAS_LOG;

use crate::api::{self, Api, RequestHead};
use crate::codec::{Field, Malformed};
use crate::error;
use crate::limits::{SOURCE_ANSWER_BYTES_MAX, SOURCE_FETCH_BYTES};
use crate::messages::admin::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use crate::messages::groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, ListGroupsRequest, ListGroupsResponse,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use crate::messages::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchResponse, FetchTopic,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
    MetadataRequest, MetadataRequestTopic, MetadataResponse,
};

const READ_COMMITTED: i8 = 1;
/// The config resource type of a topic.
const TOPIC: i8 = 2;
/// The config source of a value that was set explicitly for the topic.
const SOURCE_TOPIC: i8 = 1;

/// An error from a request to the source cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// The connection was lost or could not be established.
    Lost(#[from] io::Error),
    /// The response is not a valid Kafka message.
    Malformed(Malformed),
    /// A record batch cannot be decoded.
    Corrupt {
        /// The base offset of the batch.
        offset: Offset,
        /// The reason why the batch cannot be decoded.
        problem: String,
    },
    /// The broker responded with this Kafka error code.
    Refused(i16),
    /// The broker reported no error, but left this out of its response.
    Withheld(String),
    /// SASL authentication has failed for this reason.
    Login(String),
}

impl SourceError {
    /// Returns whether the partition's metadata should be refreshed, because its leader or its start offset may have
    /// changed.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        // 5 means no leader, 9 an unavailable replica, and 74 and 75 a mismatched leader epoch.
        let codes =
            |code| matches!(code, error::OFFSET_OUT_OF_RANGE | error::NOT_LEADER | 5 | 9 | 74 | 75);
        matches!(self, Self::Lost(_)) || matches!(self, Self::Refused(code) if codes(*code))
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(error) if error.kind() == io::ErrorKind::UnexpectedEof => formatter
                .write_str(
                    "the broker closed the connection: the port may require TLS or authentication",
                ),
            Self::Lost(error) => error.fmt(formatter),
            Self::Malformed(_) => formatter.write_str(
                "the response is not in the Kafka protocol: check the port, which may require TLS",
            ),
            Self::Corrupt { offset, problem } => {
                write!(formatter, "the batch at offset {offset} cannot be read: {problem}")
            }
            Self::Withheld(what) => write!(formatter, "the broker does not return {what}"),
            Self::Login(problem) => write!(formatter, "authentication failed: {problem}"),
            Self::Refused(29..=31) => {
                formatter.write_str("the broker denied permission for the request")
            }
            Self::Refused(error::UNSUPPORTED_VERSION) => {
                formatter.write_str("the broker is older than Kafka 2.1")
            }
            Self::Refused(code) => {
                write!(formatter, "the broker responded with Kafka error code {code}")
            }
        }
    }
}

fn check(code: i16) -> Result<(), SourceError> {
    if code == error::NONE { Ok(()) } else { Err(SourceError::Refused(code)) }
}

/// Converts a Kafka offset. Kafka's -1, which means no offset, becomes 0.
fn offset(number: i64) -> Offset {
    Offset::new(number.max(0).cast_unsigned())
}

/// The brokers and topics of the source cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The host and port of each broker, by broker id.
    pub brokers: BTreeMap<i32, String>,
    /// The leader ids of each topic's partitions, in partition order, with -1 for no leader. Internal topics are
    /// omitted.
    pub topics: BTreeMap<String, Vec<i32>>,
}

/// One config of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The Kafka name of the config.
    pub name: String,
    /// The value of the config.
    pub value: String,
    /// Whether the value was set explicitly for this topic. Otherwise it is the brokers' default.
    pub is_of_topic: bool,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The name.
    pub name: String,
    /// The current number of members.
    pub members: usize,
    /// The committed offsets, each as topic, partition, next offset to read, and client metadata.
    pub positions: Vec<(String, i32, Offset, String)>,
}

/// The records fetched from one partition.
#[derive(Debug)]
pub struct Fetched {
    /// The name of the topic.
    pub topic: String,
    /// The index of the partition.
    pub partition: i32,
    /// The last stable offset, below which every transaction has ended.
    pub stable: Offset,
    /// The high watermark, which is the offset after the last record.
    pub high: Offset,
    aborted: Vec<AbortedTransaction>,
    records: Bytes,
}

/// The result of fetching from a partition. An error comes with its topic and partition index.
pub type FetchOutcome = Result<Fetched, (String, i32, SourceError)>;

impl Fetched {
    /// Returns whether the response has no complete batch. That does not prove that the partition has no more records:
    /// a broker also responds like this if a read from tiered storage is slow or exceeds a quota.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        records::split(&self.records).is_none()
    }
}

/// A connection to a broker of the source cluster.
#[derive(Debug)]
pub struct Source<S>(S);

impl<S: Read + Write> Source<S> {
    /// Wraps a connected stream.
    pub const fn new(stream: S) -> Self {
        Self(stream)
    }

    fn send_request<A: Field>(
        &mut self,
        (api, version): (&'static Api, i16),
        message: &impl Field,
    ) -> Result<A, SourceError> {
        let head = RequestHead::of(api).in_version(version);
        let request = head.request(message);
        let len = u32::try_from(request.len()).expect("requests are shorter than 4 GiB");
        let mut frame = [&len.to_be_bytes(), &*request].concat();
        self.0.write_all(&frame)?;
        self.0.flush()?;
        frame.resize(4, 0);
        self.0.read_exact(&mut frame)?;
        let len = frame.first_chunk().map_or(0, |len| u32::from_be_bytes(*len)) as usize;
        if len > SOURCE_ANSWER_BYTES_MAX {
            return Err(SourceError::Malformed(Malformed("the response is too long")));
        }
        frame.resize(4 + len, 0);
        self.0.read_exact(&mut frame[4..])?;
        head.decode_response(frame).map_err(SourceError::Malformed)
    }

    /// Returns the brokers and the requested topics, or all topics if `topics` is `None`. Omits topics that do not
    /// exist.
    ///
    /// # Errors
    /// Fails if the request fails, or if the broker reports an error for a topic, such as a missing permission.
    pub fn topology(&mut self, topics: Option<&[String]>) -> Result<Topology, SourceError> {
        let named = |name: &String| MetadataRequestTopic { name: Some(name.clone()), topic_id: 0 };
        let request = MetadataRequest {
            topics: topics.map(|names| names.iter().map(named).collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let answer: MetadataResponse = self.send_request((&api::METADATA, 7), &request)?;
        let brokers = answer.brokers.into_iter();
        let brokers = brokers.map(|it| (it.node_id, format!("{}:{}", it.host, it.port)));
        let mut topology = Topology { brokers: brokers.collect(), ..Default::default() };
        let is_there = |code| code != error::UNKNOWN_TOPIC_OR_PARTITION;
        let topics = answer.topics.into_iter();
        // Servers with a built-in schema registry list its topic as internal.
        for topic in topics.filter(|it| {
            (!it.is_internal || it.name.as_deref() == Some(SCHEMAS_LOG)) && is_there(it.error_code)
        }) {
            check(topic.error_code)?;
            let mut partitions = topic.partitions;
            partitions.sort_by_key(|partition| partition.partition_index);
            let leaders = partitions.iter().map(|partition| partition.leader_id);
            topology.topics.insert(topic.name.unwrap_or_default(), leaders.collect());
        }
        Ok(topology)
    }

    /// Returns the name and configs of each of the `topics`.
    ///
    /// # Errors
    /// Fails if the request fails, or if the broker reports an error for a topic.
    pub fn settings(
        &mut self,
        topics: impl Iterator<Item = String>,
    ) -> Result<Vec<(String, Vec<Setting>)>, SourceError> {
        let resource = |name| DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: name,
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: topics.map(resource).collect(),
            ..Default::default()
        };
        let answer: DescribeConfigsResponse =
            self.send_request((&api::DESCRIBE_CONFIGS, 1), &request)?;
        if answer.results.len() < request.resources.len() {
            return Err(SourceError::Withheld("the configs of every topic".to_owned()));
        }
        let described = answer.results.into_iter().map(|topic| {
            check(topic.error_code)?;
            let settings = topic.configs.into_iter().map(|it| Setting {
                name: it.name,
                value: it.value.unwrap_or_default(),
                is_of_topic: it.config_source == SOURCE_TOPIC,
            });
            Ok((topic.resource_name, settings.collect()))
        });
        described.collect()
    }

    /// Looks up the position `at` in partitions that this broker leads. Returns the topic, partition and offset for
    /// each, in ascending order.
    ///
    /// # Errors
    /// Fails if the request fails, or if the broker does not lead one of the partitions.
    pub fn offsets<'a>(
        &mut self,
        partitions: impl Iterator<Item = (&'a str, i32)>,
        at: OffsetSpec,
    ) -> Result<Vec<(String, i32, Offset)>, SourceError> {
        let mut topics: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
        for (topic, partition_index) in partitions {
            topics.entry(topic).or_default().push(ListOffsetsPartition {
                partition_index,
                timestamp: if at == OffsetSpec::Start { -2 } else { -1 },
                ..Default::default()
            });
        }
        let topics = topics.into_iter();
        let request = ListOffsetsRequest {
            _isolation_level: if at == OffsetSpec::End { 0 } else { READ_COMMITTED },
            topics: topics
                .map(|(name, partitions)| ListOffsetsTopic { name: name.to_owned(), partitions })
                .collect(),
            ..Default::default()
        };
        let answer: ListOffsetsResponse = self.send_request((&api::LIST_OFFSETS, 4), &request)?;
        let mut found = Vec::new();
        for topic in answer.topics {
            for partition in topic.partitions {
                check(partition.error_code)?;
                if partition.offset >= 0 {
                    let at = offset(partition.offset);
                    found.push((topic.name.clone(), partition.partition_index, at));
                }
            }
        }
        if found.len() < request.topics.iter().map(|topic| topic.partitions.len()).sum() {
            return Err(SourceError::Withheld("the offsets of every partition".to_owned()));
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Fetches records from partitions that this broker leads, starting at the given offsets. Waits up to `wait` if
    /// there are none.
    ///
    /// # Errors
    /// Fails if the request as a whole fails.
    pub fn fetch<'a>(
        &mut self,
        partitions: impl Iterator<Item = (&'a str, i32, Offset)>,
        wait: Duration,
    ) -> Result<Vec<FetchOutcome>, SourceError> {
        let bytes = i32::try_from(SOURCE_FETCH_BYTES).unwrap_or(i32::MAX);
        let mut topics: BTreeMap<&str, Vec<FetchPartition>> = BTreeMap::new();
        for (topic, partition, from) in partitions {
            topics.entry(topic).or_default().push(FetchPartition {
                partition,
                fetch_offset: from.get().cast_signed(),
                partition_max_bytes: bytes,
                ..Default::default()
            });
        }
        let topics = topics.into_iter().map(|(topic, partitions)| FetchTopic {
            topic: topic.to_owned(),
            partitions,
            ..Default::default()
        });
        let request = FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: bytes.saturating_mul(4),
            _isolation_level: READ_COMMITTED,
            topics: topics.collect(),
            ..Default::default()
        };
        let answer: FetchResponse = self.send_request((&api::FETCH, 10), &request)?;
        check(answer.error_code)?;
        let mut fetched = Vec::new();
        for topic in answer.responses {
            for data in topic.partitions {
                let (topic, partition) = (topic.topic.clone(), data.partition_index);
                fetched.push(match check(data.error_code) {
                    Err(error) => Err((topic, partition, error)),
                    Ok(()) => Ok(Fetched {
                        topic,
                        partition,
                        stable: offset(data.last_stable_offset),
                        high: offset(data.high_watermark),
                        aborted: data.aborted_transactions.unwrap_or_default(),
                        records: data.records.joined(),
                    }),
                });
            }
        }
        Ok(fetched)
    }

    /// Returns the groups that this broker coordinates, with their committed offsets. Groups that consume no topics
    /// have no offsets.
    ///
    /// # Errors
    /// Fails if a request fails or the broker reports an error.
    pub fn groups(&mut self) -> Result<Vec<Group>, SourceError> {
        let listed: ListGroupsResponse =
            self.send_request((&api::LIST_GROUPS, 2), &ListGroupsRequest::default())?;
        check(listed.error_code)?;
        let groups = listed.groups.into_iter().map(|group| group.group_id).collect();
        let request = DescribeGroupsRequest { groups, ..Default::default() };
        let described: DescribeGroupsResponse =
            self.send_request((&api::DESCRIBE_GROUPS, 2), &request)?;
        let mut groups = Vec::new();
        for group in described.groups {
            check(group.error_code)?;
            let request =
                OffsetFetchRequest { group_id: group.group_id.clone(), ..Default::default() };
            let answer: OffsetFetchResponse =
                self.send_request((&api::OFFSET_FETCH, 5), &request)?;
            check(answer.error_code)?;
            let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check(partition.error_code))?;
            let positions = answer.topics.into_iter().flat_map(|topic| {
                let name = topic.name;
                let committed = topic.partitions.into_iter().filter(|it| it.committed_offset >= 0);
                committed.map(move |it| {
                    let said = it.metadata.unwrap_or_default();
                    (name.clone(), it.partition_index, offset(it.committed_offset), said)
                })
            });
            let (name, positions) = (group.group_id, positions.collect());
            groups.push(Group { name, members: group.members.len(), positions });
        }
        Ok(groups)
    }
}

/// A position in a partition whose offset can be looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The offset of the oldest record.
    Start,
    /// The last stable offset, below which every transaction has ended.
    Stable,
    /// The offset after the last record.
    End,
}

impl Group {
    /// Encodes a request that commits this group's offsets on a Pyralog server. It succeeds only if the group has no
    /// members there.
    #[must_use]
    pub fn encode_offset_commit(&self) -> Vec<u8> {
        let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
        for (topic, partition, next, said) in &self.positions {
            topics.entry(topic).or_default().push(OffsetCommitRequestPartition {
                partition_index: *partition,
                committed_offset: next.get().cast_signed(),
                committed_metadata: Some(said.clone()),
                ..Default::default()
            });
        }
        let topics = topics.into_iter().map(|(name, partitions)| OffsetCommitRequestTopic {
            name: name.to_owned(),
            partitions,
        });
        let request = OffsetCommitRequest {
            group_id: self.name.clone(),
            topics: topics.collect(),
            ..Default::default()
        };
        RequestHead::encode_internal_request(&api::OFFSET_COMMIT, &request).1
    }

    /// Decodes the response to [`Self::encode_offset_commit`]. Returns `true` if the offsets were committed, and
    /// `false` if the group has members on that server.
    ///
    /// # Errors
    /// Fails if the response is malformed, or if the commit failed for another reason.
    pub fn decode_offset_commit(answer: Vec<u8>) -> Result<bool, SourceError> {
        let answer: OffsetCommitResponse = RequestHead::of(&api::OFFSET_COMMIT)
            .decode_response(answer)
            .map_err(SourceError::Malformed)?;
        let mut codes = answer.topics.iter().flat_map(|topic| &topic.partitions);
        match codes.find(|it| it.error_code != error::NONE).map(|it| it.error_code) {
            None => Ok(true),
            Some(error::UNKNOWN_MEMBER_ID | error::ILLEGAL_GENERATION) => Ok(false),
            Some(code) => Err(SourceError::Refused(code)),
        }
    }
}

#[cfg(test)]
mod tests;
