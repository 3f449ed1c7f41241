//! Another Kafka, from which topics move over: what that takes of its protocol, over any stream.
//!
//! Each request has one version, which all brokers from Kafka 2.1 to the newest understand. So does a server of ours.

mod records;

pub use crate::configs::carried_over;
pub use records::Found;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use pyralog_formats::ids::Offset;

use crate::api::{self, Api, Head};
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
/// What has the settings of a topic.
const TOPIC: i8 = 2;
/// Where a setting comes from that somebody made for the topic.
const OF_TOPIC: i8 = 1;

/// Why the source did not answer as it should.
#[derive(Debug)]
#[non_exhaustive]
pub enum SourceError {
    /// The connection is lost, or there was none.
    Lost(io::Error),
    /// It answers with something else.
    Malformed(Malformed),
    /// Records that cannot be read.
    Corrupt {
        /// Where they begin.
        offset: Offset,
        /// Why.
        problem: String,
    },
    /// It refuses, with a number of Kafka's.
    Refused(i16),
}

impl SourceError {
    /// Whether to look again where the partition is: another broker may lead it now, or it begins later.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        // 5: there is no leader. 9: a replica is away. 74, 75: epochs of leaders.
        let codes =
            |code| matches!(code, error::OFFSET_OUT_OF_RANGE | error::NOT_LEADER | 5 | 9 | 74 | 75);
        matches!(self, Self::Lost(_)) || matches!(self, Self::Refused(code) if codes(*code))
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(error) if error.kind() == io::ErrorKind::UnexpectedEof => formatter
                .write_str("it closed the connection: the port may be for TLS, or want a password"),
            Self::Lost(error) => error.fmt(formatter),
            Self::Malformed(_) => {
                formatter.write_str("it does not answer as Kafka does: is that the right port?")
            }
            Self::Corrupt { offset, problem } => {
                write!(formatter, "the batch at offset {offset} cannot be read: {problem}")
            }
            Self::Refused(29..=31) => formatter.write_str("it does not permit that"),
            Self::Refused(error::UNSUPPORTED_VERSION) => {
                formatter.write_str("it is older than Kafka 2.1")
            }
            Self::Refused(code) => write!(formatter, "it refuses with Kafka's error {code}"),
        }
    }
}

impl std::error::Error for SourceError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        if let Self::Lost(error) = self { Some(error) } else { None }
    }
}

impl From<io::Error> for SourceError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

fn check(code: i16) -> Result<(), SourceError> {
    if code == error::NONE { Ok(()) } else { Err(SourceError::Refused(code)) }
}

/// Kafka says -1 where there is no offset.
fn offset(number: i64) -> Offset {
    Offset::new(number.max(0).cast_unsigned())
}

/// Brokers and topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// Host and port of each broker, by its number.
    pub brokers: BTreeMap<i32, String>,
    /// Who leads the partitions of each topic, in order; -1 for nobody. Those of the brokers themselves are left out.
    pub topics: BTreeMap<String, Vec<i32>>,
}

/// A setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Kafka's name for it.
    pub name: String,
    /// Its value.
    pub value: String,
    /// Whether somebody set it for this topic; else it is the default of the brokers.
    pub is_of_topic: bool,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its name.
    pub name: String,
    /// How many members it has now.
    pub members: usize,
    /// Topic, partition and offset of the next record that it reads, with what its members say about that.
    pub positions: Vec<(String, i32, Offset, String)>,
}

/// Records of a partition.
#[derive(Debug)]
pub struct Fetched {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Up to here every transaction is over.
    pub stable: Offset,
    /// Behind the last record.
    pub high: Offset,
    aborted: Vec<AbortedTransaction>,
    records: Bytes,
}

/// The records of a partition, or its topic, its number, and why there are none.
pub type FetchOutcome = Result<Fetched, (String, i32, SourceError)>;

impl Fetched {
    /// Whether there is nothing at the offset that was asked for.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

/// A connection to a broker.
#[derive(Debug)]
pub struct Source<S>(S);

impl<S: Read + Write> Source<S> {
    /// Speaks over a stream that is connected.
    pub const fn new(stream: S) -> Self {
        Self(stream)
    }

    fn ask<A: Field>(
        &mut self,
        (api, version): (&'static Api, i16),
        message: &impl Field,
    ) -> Result<A, SourceError> {
        let head = Head::of(api).in_version(version);
        let request = head.request(message);
        let len = u32::try_from(request.len()).expect("requests are short");
        let mut frame = [&len.to_be_bytes(), &*request].concat();
        self.0.write_all(&frame)?;
        self.0.flush()?;
        frame.resize(4, 0);
        self.0.read_exact(&mut frame)?;
        let len = frame.first_chunk().map_or(0, |len| u32::from_be_bytes(*len)) as usize;
        if len > SOURCE_ANSWER_BYTES_MAX {
            return Err(SourceError::Malformed(Malformed("an answer is too long")));
        }
        frame.resize(4 + len, 0);
        self.0.read_exact(&mut frame[4..])?;
        head.read_answer(frame).map_err(SourceError::Malformed)
    }

    /// Brokers and topics: all, or those of these names that there are.
    ///
    /// # Errors
    /// If there is no answer, or nobody may know one.
    pub fn topology(&mut self, topics: Option<&[String]>) -> Result<Topology, SourceError> {
        let named = |name: &String| MetadataRequestTopic { name: Some(name.clone()), topic_id: 0 };
        let request = MetadataRequest {
            topics: topics.map(|names| names.iter().map(named).collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let answer: MetadataResponse = self.ask((&api::METADATA, 7), &request)?;
        let brokers = answer.brokers.into_iter();
        let brokers = brokers.map(|it| (it.node_id, format!("{}:{}", it.host, it.port)));
        let mut topology = Topology { brokers: brokers.collect(), ..Default::default() };
        let is_there = |code| code != error::UNKNOWN_TOPIC_OR_PARTITION;
        let topics = answer.topics.into_iter();
        for topic in topics.filter(|it| !it.is_internal && is_there(it.error_code)) {
            check(topic.error_code)?;
            let mut partitions = topic.partitions;
            partitions.sort_by_key(|partition| partition.partition_index);
            let leaders = partitions.iter().map(|partition| partition.leader_id);
            topology.topics.insert(topic.name.unwrap_or_default(), leaders.collect());
        }
        Ok(topology)
    }

    /// The settings of topics, each with its name.
    ///
    /// # Errors
    /// If they cannot be had.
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
        let answer: DescribeConfigsResponse = self.ask((&api::DESCRIBE_CONFIGS, 1), &request)?;
        let described = answer.results.into_iter().map(|topic| {
            check(topic.error_code)?;
            let settings = topic.configs.into_iter().map(|it| Setting {
                name: it.name,
                value: it.value.unwrap_or_default(),
                is_of_topic: it.config_source == OF_TOPIC,
            });
            Ok((topic.resource_name, settings.collect()))
        });
        described.collect()
    }

    /// Where partitions that this broker leads begin, or up to where their records are certain: topic, partition, offset.
    ///
    /// # Errors
    /// If it does not lead one, or there is no answer.
    pub fn offsets<'a>(
        &mut self,
        partitions: impl Iterator<Item = (&'a str, i32)>,
        at: At,
    ) -> Result<Vec<(String, i32, Offset)>, SourceError> {
        let mut topics: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
        for (topic, partition_index) in partitions {
            topics.entry(topic).or_default().push(ListOffsetsPartition {
                partition_index,
                timestamp: if at == At::Start { -2 } else { -1 },
                ..Default::default()
            });
        }
        let topics = topics.into_iter();
        let request = ListOffsetsRequest {
            _isolation_level: if at == At::End { 0 } else { READ_COMMITTED },
            topics: topics
                .map(|(name, partitions)| ListOffsetsTopic { name: name.to_owned(), partitions })
                .collect(),
            ..Default::default()
        };
        let answer: ListOffsetsResponse = self.ask((&api::LIST_OFFSETS, 4), &request)?;
        let mut found = Vec::new();
        for topic in answer.topics {
            for partition in topic.partitions {
                check(partition.error_code)?;
                let at = offset(partition.offset);
                found.push((topic.name.clone(), partition.partition_index, at));
            }
        }
        Ok(found)
    }

    /// The next records of partitions that this broker leads, from these offsets on. If there are none, waits for some.
    ///
    /// # Errors
    /// If there is no answer.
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
        let answer: FetchResponse = self.ask((&api::FETCH, 10), &request)?;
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

    /// The groups that this broker coordinates, with their positions. Those that read no topics have none.
    ///
    /// # Errors
    /// If they cannot be had.
    pub fn groups(&mut self) -> Result<Vec<Group>, SourceError> {
        let listed: ListGroupsResponse =
            self.ask((&api::LIST_GROUPS, 2), &ListGroupsRequest::default())?;
        check(listed.error_code)?;
        let groups = listed.groups.into_iter().map(|group| group.group_id).collect();
        let request = DescribeGroupsRequest { groups, ..Default::default() };
        let described: DescribeGroupsResponse = self.ask((&api::DESCRIBE_GROUPS, 2), &request)?;
        let mut groups = Vec::new();
        for group in described.groups {
            let request =
                OffsetFetchRequest { group_id: group.group_id.clone(), ..Default::default() };
            let answer: OffsetFetchResponse = self.ask((&api::OFFSET_FETCH, 5), &request)?;
            check(answer.error_code)?;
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

/// A place in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The oldest record.
    Start,
    /// Up to where every transaction is over.
    Stable,
    /// Behind the last record.
    End,
}

impl Group {
    /// Has the coordinator of a server of ours keep these positions, if the group has no members there.
    #[must_use]
    pub fn ask_to_commit(&self) -> Vec<u8> {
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
        Head::ask(&api::OFFSET_COMMIT, &request).1
    }

    /// The answer to [`Self::ask_to_commit`]: whether they are kept. They are not if the group has members there.
    ///
    /// # Errors
    /// If they could not be kept.
    pub fn read_committed(answer: Vec<u8>) -> Result<bool, SourceError> {
        let answer: OffsetCommitResponse =
            Head::of(&api::OFFSET_COMMIT).read_answer(answer).map_err(SourceError::Malformed)?;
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
