//! Reads and checks the settings file of a tunnel.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnetwork::Ipv4Network;
use pyralog_network_program::{Failure, files};
use serde::Deserialize;

use crate::keys::{PublicKey, SecretKey};

/// Each peer takes two connections, and the usual limit is 1,024 open files.
const PEERS_MAX: usize = 256;

/// The number of networks of one peer. The check for overlaps compares all pairs.
const NETWORKS_MAX: usize = 64;

/// A shorter interval leaves no time for a retry. With a longer one, a failure would go unnoticed for days.
const RENEW_SECONDS: RangeInclusive<u64> = 1..=86_400;

/// IPv4 needs the minimum. The maximum is that of Ethernet, which gotatun's buffers hold.
const MTU: RangeInclusive<u16> = 576..=1500;

/// The limit of Linux for the name of an interface.
const INTERFACE_BYTES_MAX: usize = 15;

/// The length of a peer's name, which appears in messages and metric labels.
const NAME_BYTES_MAX: usize = 64;

pub(crate) struct Settings {
    pub(crate) key: SecretKey,
    pub(crate) listen: SocketAddr,
    pub(crate) interface: String,
    pub(crate) address: Ipv4Network,
    pub(crate) mtu: u16,
    pub(crate) renew: Duration,
    pub(crate) peers: Vec<Peer>,
}

pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) key: PublicKey,
    pub(crate) endpoint: Option<String>,
    pub(crate) allowed_ips: Vec<Ipv4Network>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsFile {
    key: PathBuf,
    listen: SocketAddr,
    address: String,
    interface: Option<String>,
    mtu: Option<u16>,
    renew_seconds: Option<u64>,
    peers: BTreeMap<String, PeerSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PeerSection {
    key: PathBuf,
    endpoint: Option<String>,
    allowed_ips: Vec<String>,
}

impl Settings {
    /// Reads the file. Its paths are relative to its directory.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let (file, directory): (SettingsFile, _) =
            (files::read_toml(path)?, path.with_file_name(""));
        let (mtu, renew) = (file.mtu.unwrap_or(1420), file.renew_seconds.unwrap_or(120));
        let interface = file.interface.unwrap_or_else(|| "pyralog0".to_owned());
        require(MTU.contains(&mtu), format!("mtu must be in {MTU:?}"))?;
        require(
            RENEW_SECONDS.contains(&renew),
            format!("renew_seconds must be in {RENEW_SECONDS:?}"),
        )?;
        require(file.listen.port() != 0, "listen needs a port")?;
        check_name(&interface, INTERFACE_BYTES_MAX)?;
        let count = file.peers.len();
        require((1..=PEERS_MAX).contains(&count), format!("specify 1 to {PEERS_MAX} peers"))?;
        let (key, mut peers) = (SecretKey::read(&directory.join(file.key))?, Vec::<Peer>::new());
        for (name, section) in file.peers {
            let peer = Peer::new(name, section, &directory)?;
            let is_own = peer.key.wireguard == key.public.wireguard;
            require(!is_own, format!("{} has the key of this host", peer.name))?;
            if let Some(other) = peers.iter().find(|it| it.conflicts_with(&peer)) {
                let names = format!("{} and {}", other.name, peer.name);
                return Err(Failure::usage(format!("{names} share a key or an address")));
            }
            peers.push(peer);
        }
        let (address, renew) = (parse_network(&file.address)?, Duration::from_secs(renew));
        require(
            address.prefix() < 32,
            "address needs the size of its network, as in 10.77.0.1/24",
        )?;
        Ok(Self { key, listen: file.listen, interface, address, mtu, renew, peers })
    }
}

impl Peer {
    fn new(name: String, section: PeerSection, directory: &Path) -> Result<Self, Failure> {
        let PeerSection { key, endpoint, allowed_ips } = section;
        check_name(&name, NAME_BYTES_MAX)?;
        let has_port =
            |it: &str| it.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        require(endpoint.as_deref().is_none_or(has_port), format!("{name}: expected HOST:PORT"))?;
        let fits = (1..=NETWORKS_MAX).contains(&allowed_ips.len());
        require(fits, format!("{name}: allowed_ips must have 1 to {NETWORKS_MAX} entries"))?;
        let allowed_ips =
            allowed_ips.iter().map(|it| parse_network(it)).collect::<Result<_, _>>()?;
        Ok(Self { name, key: PublicKey::read(&directory.join(key))?, endpoint, allowed_ips })
    }

    /// With an overlap, the traffic of a peer whose key has expired would go to the other peer.
    fn conflicts_with(&self, other: &Self) -> bool {
        let overlaps = |own: &Ipv4Network| other.allowed_ips.iter().any(|it| own.overlaps(*it));
        self.key.wireguard == other.key.wireguard || self.allowed_ips.iter().any(overlaps)
    }
}

fn parse_network(text: &str) -> Result<Ipv4Network, Failure> {
    text.parse().map_err(|_| Failure::usage(format!("{text} is not an IPv4 address or network")))
}

fn check_name(name: &str, bytes_max: usize) -> Result<(), Failure> {
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    let message = format!("the name {name:?} must have 1 to {bytes_max} letters, digits or ._-");
    require(is_plain && (1..=bytes_max).contains(&name.len()), message)
}

fn require(condition: bool, message: impl Into<String>) -> Result<(), Failure> {
    if condition { Ok(()) } else { Err(Failure::usage(message)) }
}
