//! The packets of gossip and their encoding.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, State};

use super::NodeLoad;
use crate::ids::NodeId;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, encode_fields, read_tag};

/// A member as SWIM knows it. SWIM never revives an identity that is down, so the node returns with a higher generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    pub(super) generation: u64,
}

/// The load of a member. Of two reports, the one with the higher generation, and then sequence, is newer.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadReport {
    pub(super) generation: u64,
    pub(super) sequence: u64,
    pub(super) load: NodeLoad,
}

pub(super) struct Packet {
    /// The highest generation of the recipient that the sender has seen.
    pub(super) recipient_generation: u64,
    pub(super) loads: BTreeMap<NodeId, LoadReport>,
    /// A message of `foca`.
    pub(super) swim: Vec<u8>,
}

/// The encoding of the parts of a SWIM message.
pub(super) struct SwimCodec;

encode_fields!(Identity { node, generation });
encode_fields!(LoadReport { generation, sequence, load });
encode_fields!(Packet { recipient_generation, loads, swim });
encode_fields!(NodeLoad {
    partitions_led,
    connections,
    disk_free_bytes,
    records_per_second,
    bytes_per_second
});

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation.checked_add(1)?, ..*self })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.generation > adversary.generation
    }
}

impl Encoded for Header<Identity> {
    fn put(&self, bytes: &mut Vec<u8>) {
        let (tag, probe, third) = match self.message {
            Message::Ping(probe) => (1, probe, None),
            Message::Ack(probe) => (2, probe, None),
            Message::PingReq { target, probe_number } => (3, probe_number, Some(target)),
            Message::IndirectPing { origin, probe_number } => (4, probe_number, Some(origin)),
            Message::IndirectAck { target, probe_number } => (5, probe_number, Some(target)),
            Message::ForwardedAck { origin, probe_number } => (6, probe_number, Some(origin)),
            Message::Announce => (7, 0, None),
            Message::Feed => (8, 0, None),
            Message::Gossip => (9, 0, None),
            Message::Broadcast => (10, 0, None),
            Message::TurnUndead => (11, 0, None),
        };
        bytes.extend([tag, probe]);
        third.put(bytes);
        self.src.put(bytes);
        self.src_incarnation.put(bytes);
        self.dst.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let (tag, probe_number) = (read_tag(bytes)?, read_tag(bytes)?);
        let message = match (tag, Option::read(bytes)?) {
            (1, None) => Message::Ping(probe_number),
            (2, None) => Message::Ack(probe_number),
            (3, Some(target)) => Message::PingReq { target, probe_number },
            (4, Some(origin)) => Message::IndirectPing { origin, probe_number },
            (5, Some(target)) => Message::IndirectAck { target, probe_number },
            (6, Some(origin)) => Message::ForwardedAck { origin, probe_number },
            (7, None) => Message::Announce,
            (8, None) => Message::Feed,
            (9, None) => Message::Gossip,
            (10, None) => Message::Broadcast,
            (11, None) => Message::TurnUndead,
            _ => return Err(Malformed::Field("the kind of a gossip message")),
        };
        let (src, src_incarnation) = (Encoded::read(bytes)?, Encoded::read(bytes)?);
        Ok(Self { src, src_incarnation, dst: Encoded::read(bytes)?, message })
    }
}

impl Encoded for Member<Identity> {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(match self.state() {
            State::Alive => 1,
            State::Suspect => 2,
            State::Down => 3,
        });
        self.id().put(bytes);
        self.incarnation().put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let state = match read_tag(bytes)? {
            1 => State::Alive,
            2 => State::Suspect,
            3 => State::Down,
            _ => return Err(Malformed::Field("the liveness of a member")),
        };
        Ok(Self::new(Encoded::read(bytes)?, Encoded::read(bytes)?, state))
    }
}

impl Codec<Identity> for SwimCodec {
    type Error = Malformed;

    fn encode_header(&mut self, it: &Header<Identity>, to: impl BufMut) -> Result<(), Malformed> {
        write(it, to)
    }

    fn decode_header(&mut self, from: impl Buf) -> Result<Header<Identity>, Malformed> {
        read(from)
    }

    fn encode_member(&mut self, it: &Member<Identity>, to: impl BufMut) -> Result<(), Malformed> {
        write(it, to)
    }

    fn decode_member(&mut self, from: impl Buf) -> Result<Member<Identity>, Malformed> {
        read(from)
    }
}

fn write(value: &impl Encoded, mut buffer: impl BufMut) -> Result<(), Malformed> {
    let mut bytes = Vec::new();
    value.put(&mut bytes);
    if buffer.remaining_mut() < bytes.len() {
        return Err(Malformed::Length);
    }
    buffer.put_slice(&bytes);
    Ok(())
}

/// Decodes a value from the start of `buffer`, which `foca` always passes as one slice.
fn read<T: Encoded>(mut buffer: impl Buf) -> Result<T, Malformed> {
    let mut rest = buffer.chunk();
    let value = T::read(&mut rest)?;
    buffer.advance(buffer.chunk().len() - rest.len());
    Ok(value)
}
