//! The network interface and its `WireGuard` device. A peer is in the device only together with a preshared key.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use gotatun::device::{self, Device, DeviceBuilder};
use gotatun::tun::tun_async_device::TunDevice;
use gotatun::udp::socket::{UdpSocket, UdpSocketFactory};
use gotatun::udp::{UdpTransportFactory, UdpTransportFactoryParams};
use pyralog_network_program::{Failure, random};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::settings::{Peer, Settings};

/// The interval that `WireGuard` recommends to keep a path through NAT open.
const KEEPALIVE_SECONDS: u16 = 25;

const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

type Transports = (SocketFactory, TunDevice, TunDevice);

#[derive(Clone)]
pub(crate) struct WireGuard(Arc<Mutex<Device<Transports>>>);

/// Binds the socket to one address. By default, gotatun listens on all.
struct SocketFactory(IpAddr);

impl WireGuard {
    /// Creates the interface, without peers. The kernel removes it when the process ends.
    pub(crate) async fn create(settings: &Settings) -> Result<Self, Failure> {
        let Settings { interface, address, mtu, listen, key, .. } = settings;
        let mut config = tun::Configuration::default();
        config.tun_name(interface).address(address.ip()).netmask(address.mask()).mtu(*mtu).up();
        let tun = tun::create_as_async(&config).map_err(|error| {
            Failure::failed(format!("cannot create the interface {interface}: {error}"))
                .hint("the tunnel needs /dev/net/tun, CAP_NET_ADMIN and an unused interface name")
        })?;
        // gotatun binds its socket only if it starts with a peer. Nobody has the secret key of this one.
        let placeholder = random::<32>().into();
        let builder = DeviceBuilder::new()
            .with_udp(SocketFactory(listen.ip()))
            .with_ip(TunDevice::from_tun_device(tun).map_err(failed)?)
            .with_private_key(key.wireguard.clone())
            .with_listen_port(listen.port())
            .with_peer(device::Peer::new(placeholder));
        let device = builder.build().await.map_err(failed)?;
        // `clear_peers` would bind the socket again, which races with closing it.
        device.remove_peer(&placeholder).await.map_err(failed)?;
        Ok(Self(Arc::new(Mutex::new(device))))
    }

    /// Adds the peer, or changes the key of its future handshakes. Without an endpoint, the peer must send first.
    pub(crate) async fn install(
        &self,
        peer: &Peer,
        key: [u8; 32],
        endpoint: Option<SocketAddr>,
    ) -> Result<(), Failure> {
        let public = peer.key.wireguard;
        let mut added = device::Peer::new(public)
            .with_preshared_key(key)
            .with_allowed_ips(peer.allowed_ips.iter().map(|it| (*it).into()));
        added.keepalive = peer.endpoint.as_ref().map(|_| KEEPALIVE_SECONDS);
        let device = self.0.lock().await;
        let written = device.write(async move |device| {
            device.add_peer(added);
            let update = |peer: &mut device::configure::PeerMut| {
                peer.set_preshared_key(Some(key));
                if endpoint.is_some() {
                    peer.set_endpoint(endpoint);
                }
            };
            device.modify_peer(&public, update).await;
        });
        written.await.map_err(failed)
    }

    /// Removes the peer and its sessions.
    pub(crate) async fn remove(&self, peer: &Peer) -> Result<(), Failure> {
        self.0.lock().await.remove_peer(&peer.key.wireguard).await.map(drop).map_err(failed)
    }

    /// Waits until the device stops working.
    pub(crate) async fn failure(&self, interface: &str) -> Failure {
        // gotatun notices a deleted interface only when it writes a packet. A container may have no /proc/sys.
        let entry = Path::new("/proc/sys/net/ipv4/conf").join(interface);
        let is_listed = entry.exists();
        // Waiting needs exclusive access, so this polls.
        while entry.exists() == is_listed
            && timeout(Duration::ZERO, self.0.lock().await.wait()).await.is_err()
        {
            sleep(HEALTH_INTERVAL).await;
        }
        failed("the interface or the socket is gone")
    }
}

impl UdpTransportFactory for SocketFactory {
    type Send = UdpSocket;
    type Recv = UdpSocket;

    async fn bind(
        &mut self,
        asked: &UdpTransportFactoryParams,
    ) -> io::Result<(UdpSocket, UdpSocket)> {
        // Without an address, the socket accepts IPv4 and IPv6.
        let addr = Some(self.0).filter(|it| *it != Ipv6Addr::UNSPECIFIED);
        UdpSocketFactory::default().bind(&UdpTransportFactoryParams { addr, ..asked.clone() }).await
    }
}

fn failed(error: impl Display) -> Failure {
    Failure::failed(format!("WireGuard: {error}"))
}
