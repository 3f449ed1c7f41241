//! A minimal Kafka client for the single-server and cluster tests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::{RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use pyralog_shard::{KafkaConfig, Server};

pub(crate) fn kafka(address: SocketAddr) -> KafkaConfig {
    KafkaConfig {
        listen: address,
        is_optional: false,
        advertised: None,
        has_core_ports: false,
        creates_topics: true,
        session_timeout: pyralog_groups::membership::SESSION_TIMEOUT,
    }
}

/// A Kafka protocol connection.
pub(crate) struct Client(pub(crate) TcpStream);

impl Client {
    pub(crate) fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.addresses().kafka.unwrap()).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        Self(stream)
    }

    pub(crate) fn ask<Q: Request>(&mut self, request: &Q, version: i16) -> Q::Response {
        self.try_ask(request, version).expect("the connection stays open")
    }

    /// Sends a request and returns its response, or `None` if the server closes the connection.
    pub(crate) fn try_ask<Q: Request>(&mut self, request: &Q, version: i16) -> Option<Q::Response> {
        let mut header = RequestHeader::default();
        (header.request_api_key, header.request_api_version) = (Q::KEY, version);
        header.correlation_id = 5;
        let mut bytes = BytesMut::new();
        header.encode(&mut bytes, Q::header_version(version)).unwrap();
        request.encode(&mut bytes, version).unwrap();
        let len = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        self.0.write_all(&[&len[..], &bytes].concat()).ok()?;
        let mut len = [0; 4];
        self.0.read_exact(&mut len).ok()?;
        let mut answer = vec![0; u32::from_be_bytes(len) as usize];
        self.0.read_exact(&mut answer).unwrap();
        let mut answer = Bytes::from(answer);
        let header = ResponseHeader::decode(&mut answer, Q::Response::header_version(version));
        assert_eq!(header.unwrap().correlation_id, 5);
        Some(Q::Response::decode(&mut answer, version).unwrap())
    }
}

pub(crate) fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

pub(crate) fn name(name: &'static str) -> TopicName {
    TopicName(text(name))
}

/// Encodes a batch of these values, with the sequence numbers of an idempotent producer.
pub(crate) fn records(
    (producer_id, transactional): (i64, bool),
    values: &[&'static str],
    first_sequence: i32,
) -> Bytes {
    let record = |(offset, value): (i32, &&'static str)| Record {
        transactional,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 0,
        producer_id,
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset: offset.into(),
        sequence: first_sequence + offset,
        timestamp: 1_700_000_000_000,
        key: None,
        value: Some(Bytes::from_static(value.as_bytes())),
        headers: IndexMap::new(),
    };
    let records: Vec<_> = (0..).zip(values).map(record).collect();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let mut bytes = BytesMut::new();
    RecordBatchEncoder::encode(&mut bytes, &records, &options).unwrap();
    bytes.freeze()
}
