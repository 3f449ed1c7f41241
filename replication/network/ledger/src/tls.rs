//! Authenticates and encrypts connections between members.
//!
//! They use TLS 1.3 with the member keys as raw public keys (RFC 7250), and only the hybrid exchange `X25519MLKEM768`. The ALPN
//! name contains the id of the ledger, so members with different genesis files fail in the handshake.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use pyralog_formats::proof::{NodeKey, PublicKey};
use pyralog_network_ledger_protocol::{Hash, MemberKey};
use pyralog_tls::raw_keys;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::sign::{CertifiedKey, Signer, SigningKey};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, Error, NamedGroup, SignatureAlgorithm, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The address of each peer that may connect.
pub(crate) type Addresses = BTreeMap<MemberKey, String>;

/// The credentials of one member for one ledger.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    key: Arc<CertifiedKey>,
    protocol: Vec<u8>,
}

#[derive(Clone, Debug)]
struct SecretKey(NodeKey);

#[derive(Debug)]
enum AcceptedKeys {
    One(MemberKey),
    Peers(watch::Receiver<Addresses>),
}

impl Credentials {
    pub(crate) fn new(secret: &NodeKey, ledger: Hash) -> Self {
        let public = raw_keys::encode(&secret.public().to_bytes());
        let key = CertifiedKey::new(vec![public], Arc::new(SecretKey(secret.clone())));
        Self { key: Arc::new(key), protocol: format!("pyralog-ledger/{ledger}").into_bytes() }
    }

    /// Connects to a peer, and waits until it has accepted this member's key.
    pub(crate) async fn connect(
        &self,
        peer: MemberKey,
        address: &str,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let mut config =
            raw_keys::client(provider(), Arc::clone(&self.key), AcceptedKeys::One(peer))
                .map_err(io::Error::other)?;
        config.alpn_protocols = vec![self.protocol.clone()];
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let name = raw_keys::no_server_name();
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let mut stream = Box::pin(connecting).await.map_err(explain)?;
        stream.read_u8().await.map_err(explain)?;
        Ok(stream)
    }

    pub(crate) fn acceptor(&self, peers: watch::Receiver<Addresses>) -> TlsAcceptor {
        let mut config =
            raw_keys::server(provider(), Arc::clone(&self.key), AcceptedKeys::Peers(peers))
                .expect("the provider has suites for TLS 1.3");
        config.alpn_protocols = vec![self.protocol.clone()];
        Arc::new(config).into()
    }
}

/// Completes the handshake of an incoming connection, and returns the key of the peer.
pub(crate) async fn accept(
    acceptor: TlsAcceptor,
    socket: TcpStream,
) -> Option<(MemberKey, server::TlsStream<TcpStream>)> {
    let mut stream = Box::pin(acceptor.accept(socket)).await.ok()?;
    let key = member_key(raw_keys::decode(stream.get_ref().1.peer_certificates()?.first()?)?)?;
    // In TLS 1.3, a client finishes its handshake before the server has checked its key. This byte confirms the check.
    stream.write_u8(0).await.ok()?;
    stream.flush().await.ok()?;
    Some((key, stream))
}

fn provider() -> CryptoProvider {
    let mut provider = pyralog_tls::provider();
    provider.kx_groups.retain(|it| it.name() == NamedGroup::X25519MLKEM768);
    provider
}

fn explain(error: io::Error) -> io::Error {
    io::Error::other(match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            "it has a different genesis file"
        }
        Some(Error::AlertReceived(AlertDescription::AccessDenied)) => {
            "it does not know this member's key"
        }
        Some(Error::InvalidCertificate(_)) => "another key responds at its address",
        _ => return error,
    })
}

fn member_key(bytes: [u8; 32]) -> Option<MemberKey> {
    PublicKey::from_bytes(&bytes).ok().map(MemberKey::from)
}

impl raw_keys::AcceptedKeys for AcceptedKeys {
    fn check(&self, key: [u8; 32]) -> Result<(), CertificateError> {
        let key = member_key(key).ok_or(CertificateError::BadEncoding)?;
        let is_accepted = match self {
            Self::One(expected) => *expected == key,
            Self::Peers(peers) => peers.borrow().contains_key(&key),
        };
        is_accepted.then_some(()).ok_or(CertificateError::ApplicationVerificationFailure)
    }
}

impl SigningKey for SecretKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SignatureScheme::ED25519).then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for SecretKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.0.sign(message).to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn both_sides_must_prove_the_expected_key() {
        let secret = |seed| NodeKey::from_seed(&[seed; 32]);
        let key = |seed| MemberKey::from(secret(seed).public());
        let credentials = |seed| Credentials::new(&secret(seed), Hash([0; 32]));
        let (_sender, peers) = watch::channel(Addresses::from([(key(1), String::new())]));
        let acceptor = credentials(0).acceptor(peers);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let handshake = async |client: Credentials, server| {
            let accepting =
                async { accept(acceptor.clone(), listener.accept().await.unwrap().0).await };
            let (connected, accepted) =
                tokio::join!(Box::pin(client.connect(server, &address)), accepting);
            let group = |it: client::TlsStream<_>| {
                it.get_ref().1.negotiated_key_exchange_group().unwrap().name()
            };
            (connected.map(group).map_err(|it| it.to_string()), accepted.map(|it| it.0))
        };
        let rejected = |reason: &str| (Err(reason.to_owned()), None);

        assert_eq!(
            handshake(credentials(1), key(0)).await,
            (Ok(NamedGroup::X25519MLKEM768), Some(key(1)))
        );
        assert_eq!(
            handshake(credentials(2), key(0)).await,
            rejected("it does not know this member's key")
        );
        assert_eq!(
            handshake(credentials(1), key(2)).await,
            rejected("another key responds at its address")
        );
        let shown = credentials(1).key.cert.clone();
        let impostor = Credentials {
            key: Arc::new(CertifiedKey::new(shown, Arc::new(SecretKey(secret(2))))),
            ..credentials(1)
        };
        assert_eq!(handshake(impostor, key(0)).await.1, None);
    }
}
