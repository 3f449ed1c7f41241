//! Tests of encrypted streams on both backends, including misbehaving peers and networks.

use super::on_core;
use pyralog_runtime::net::{
    ListenOptions, Listener, NodeIdentity, Peers, ReadHalf, Shutdown, Stream, StreamOptions,
    WriteHalf,
};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::Simulation;
use pyralog_runtime::{IoError, IoErrorKind, MachineConfig, spawn, time, yield_now};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig};
use std::cell::Cell;
use std::future::Future;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Runs `scenario` on a real core and on a simulated one.
fn in_both_worlds<F: Future<Output = ()> + 'static>(
    scenario: impl Fn(IpAddr) -> F + Copy + Send + 'static,
) {
    let real = move |_core| scenario(IpAddr::V4(Ipv4Addr::LOCALHOST));
    pyralog_runtime::start(&MachineConfig::default(), real).unwrap().join().unwrap();
    in_simulation(3, scenario);
}

fn in_simulation<F: Future<Output = ()> + 'static>(
    seed: u64,
    scenario: impl Fn(IpAddr) -> F + 'static,
) -> u64 {
    let world = Simulation::new(seed);
    let node = world.add_node("both ends");
    let ip = world.address(node);
    on_core(&world, node, move || scenario(ip));
    assert_eq!(world.panics(), []);
    world.trace_hash()
}

/// Returns the client and server ends of a connection with small kernel buffers.
async fn pair(ip: IpAddr) -> (Stream, Stream) {
    let small = StreamOptions {
        send_buffer: Some(64 << 10),
        receive_buffer: Some(64 << 10),
        ..StreamOptions::default()
    };
    let options = ListenOptions { stream: small, ..ListenOptions::default() };
    let listener = Listener::bind(SocketAddr::new(ip, 0), options).unwrap();
    let client = Stream::connect(listener.local_addr().unwrap(), small).await.unwrap();
    (client, listener.accept().await.unwrap())
}

/// One end of a connection, with its identity and the peer keys that it accepts.
struct End(Stream, NodeIdentity, Peers);

async fn secure(client: End, server: End) -> (Result<Stream, IoError>, Result<Stream, IoError>) {
    let serving = spawn(async move { server.0.secure(&server.1, server.2).await });
    (client.0.secure(&client.1, client.2).await, serving.await.unwrap())
}

/// Returns both ends of an encrypted connection between two nodes that trust each other.
async fn secured(ip: IpAddr) -> (Stream, Stream) {
    let (client, server) = pair(ip).await;
    let (one, other) = (NodeIdentity::ephemeral(), NodeIdentity::ephemeral());
    let (knows_one, knows_other) =
        (Peers::Only(vec![one.public()]), Peers::Only(vec![other.public()]));
    let (client, server) =
        secure(End(client, one, knows_other), End(server, other, knows_one)).await;
    (client.unwrap(), server.unwrap())
}

fn pattern(len: usize, salt: usize) -> Vec<u8> {
    (0..len).map(|i| u8::try_from((i / 3 + i / 1000 + salt) % 256).unwrap()).collect()
}

#[test]
fn halves_carry_large_data_both_ways_at_once_and_end_cleanly() {
    const LEN: usize = 3 << 20;
    in_both_worlds(|ip| async move {
        let (client, server) = secured(ip).await;
        let mut tasks = Vec::new();
        for (stream, sent, received) in [(client, 1, 2), (server, 2, 1)] {
            let (mut reader, mut writer) = stream.split();
            tasks.push(spawn(async move {
                let bytes = pattern(LEN, sent);
                for chunk in bytes.chunks(300_001) {
                    let (small, large) = chunk.split_at(100);
                    writer.write_all_parts(&[small, &[], large]).await.unwrap();
                }
                writer.shutdown(Shutdown::Write).unwrap();
            }));
            tasks.push(spawn(async move {
                let mut bytes = vec![0; LEN];
                reader.read_exact(&mut bytes).await.unwrap();
                assert!(bytes == pattern(LEN, received));
                assert_eq!(reader.read(&mut bytes).await.unwrap(), 0);
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
    });
}

#[test]
fn each_side_refuses_a_key_that_it_does_not_know_and_the_other_learns_why() {
    in_both_worlds(|ip| async move {
        let (one, other) = (NodeIdentity::ephemeral(), NodeIdentity::ephemeral());
        let known = [one.public(), other.public()];
        let stranger = NodeIdentity::ephemeral();

        let (client, server) = pair(ip).await;
        let members = Peers::Only(known.to_vec());
        let refused =
            secure(End(client, stranger.clone(), Peers::Any), End(server, other, members)).await;
        let (client, server) = (refused.0.unwrap_err(), refused.1.unwrap_err());
        assert_eq!(
            (client.kind(), server.kind()),
            (IoErrorKind::Untrusted, IoErrorKind::Untrusted)
        );
        let key = stranger.public().to_string();
        assert!(
            client.to_string().contains(&format!("does not accept the key of this node, {key}"))
        );
        assert!(server.to_string().contains(&format!("has the key {key}, which is not accepted")));

        let (client, server) = pair(ip).await;
        let members = Peers::Only(known.to_vec());
        let refused =
            secure(End(client, one.clone(), members), End(server, stranger.clone(), Peers::Any))
                .await;
        assert_eq!(refused.0.unwrap_err().kind(), IoErrorKind::Untrusted);
        assert_eq!(refused.1.unwrap_err().kind(), IoErrorKind::Untrusted);

        let (client, server) = pair(ip).await;
        let met = secure(End(client, one, Peers::Any), End(server, stranger, Peers::Any)).await;
        let (client, server) = (met.0.unwrap(), met.1.unwrap());
        assert_eq!(client.peer_key().unwrap().to_string(), key);
        assert_eq!(server.peer_key(), Some(known[0]));
    });
}

#[test]
fn who_speaks_something_else_or_nothing_gets_an_error_in_time() {
    let speaks = |words: &'static [u8]| {
        move |ip| async move {
            let (mut client, server) = pair(ip).await;
            client.write_all(words).await.unwrap();
            let error = server.secure(&NodeIdentity::ephemeral(), Peers::Any).await.unwrap_err();
            let expected =
                if words.is_empty() { IoErrorKind::TimedOut } else { IoErrorKind::Other };
            assert_eq!(error.kind(), expected, "{error}");
            assert!(
                error.to_string().contains(&client.local_addr().unwrap().to_string()),
                "{error}"
            );
        }
    };
    in_both_worlds(speaks(b"GET / HTTP/1.1\r\n\r\n"));
    in_simulation(1, speaks(b""));
    in_simulation(2, speaks(vec![0; 70_000].leak()));
}

#[test]
fn a_dropped_read_loses_no_byte() {
    in_both_worlds(|ip| async move {
        let (mut client, mut server) = secured(ip).await;
        let mut received = Vec::new();
        let mut bytes = [0; 16];
        for number in 0..50u8 {
            let wait = Duration::from_micros(20);
            if let Ok(count) = time::timeout(wait, server.read(&mut bytes)).await {
                received.extend_from_slice(&bytes[..count.unwrap()]);
            }
            client.write_all(&[number]).await.unwrap();
        }
        client.shutdown(Shutdown::Write).unwrap();
        loop {
            match server.read(&mut bytes).await.unwrap() {
                0 => break,
                count => received.extend_from_slice(&bytes[..count]),
            }
        }
        assert_eq!(received, (0..50).collect::<Vec<_>>());
    });
}

#[test]
fn a_stream_that_is_cut_does_not_look_like_one_that_ended() {
    in_both_worlds(|ip| async move {
        let (mut client, mut server) = secured(ip).await;
        client.write_all(b"half of").await.unwrap();
        drop(client);
        server.read_exact(&mut [0; 7]).await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap_err().kind(), IoErrorKind::UnexpectedEnd);

        // After this end shuts down its own read direction, a read must not report a truncated stream.
        let (client, server) = secured(ip).await;
        let (mut reader, writer) = server.split();
        let reading = spawn(async move { reader.read(&mut [0; 1]).await.unwrap() });
        yield_now().await;
        yield_now().await;
        writer.shutdown(Shutdown::Both).unwrap();
        assert_eq!(reading.await, Ok(0));
        drop(client);
    });
}

#[test]
fn the_end_is_told_even_if_the_socket_is_full_just_then() {
    in_both_worlds(|ip| async move {
        let (client, mut server) = secured(ip).await;
        let (reader, mut writer) = client.split();
        let mut sent = 0;
        let bytes = [7; 1000];
        // Write until the socket is full, so that the last encrypted data is still buffered in this process.
        while time::timeout(Duration::from_millis(50), writer.write_all(&bytes)).await.is_ok() {
            sent += bytes.len();
        }
        writer.shutdown(Shutdown::Write).unwrap();
        drop((reader, writer));
        let mut received = 0;
        let mut bytes = vec![0; 100_000];
        loop {
            match server.read(&mut bytes).await.unwrap() {
                0 => break,
                count => received += count,
            }
        }
        assert_eq!(received, sent + 1000);
    });
}

/// A single corruption that the network applies to one direction of a connection.
#[derive(Clone, Copy)]
struct Damage {
    position: usize,
    kind: u64,
}

/// Forwards one direction of a connection and applies `damage` to it.
async fn carry(mut from: ReadHalf, mut to: WriteHalf, damage: Damage) {
    let (mut bytes, mut position) = (vec![0; 4096], 0);
    while let Ok(count @ 1..) = from.read(&mut bytes).await {
        let mut piece = bytes[..count].to_vec();
        let mut ends = false;
        if (position..position + count).contains(&damage.position) {
            let at = damage.position - position;
            match damage.kind {
                0 => piece[at] ^= 1,
                1 => piece[at..].fill(0xff),
                2 => piece.insert(at, 23),
                3 => drop(piece.remove(at)),
                _ => {
                    piece.truncate(at);
                    ends = true;
                }
            }
        }
        position += count;
        if to.write_all(&piece).await.is_err() || ends {
            break;
        }
    }
    to.shutdown(Shutdown::Write).ok();
}

/// Reads until the stream ends. Returns the data and whether the stream was closed cleanly.
async fn read_all(stream: &mut Stream, room: usize) -> (Vec<u8>, bool) {
    let (mut received, mut bytes) = (Vec::new(), vec![0; room]);
    loop {
        match stream.read(&mut bytes).await {
            Ok(0) => return (received, true),
            Ok(count) => received.extend_from_slice(&bytes[..count]),
            Err(_) => return (received, false),
        }
    }
}

/// Sends `LEN` bytes in each direction and checks that the received bytes match. Reads at most `room` bytes at a time.
async fn exchange(stream: Stream, room: usize) -> bool {
    const LEN: usize = 40_000;
    let Ok(mut stream) = stream.secure(&NodeIdentity::ephemeral(), Peers::Any).await else {
        return false;
    };
    let bytes = pattern(LEN, 0);
    if stream.write_all(&bytes).await.is_err() {
        return false;
    }
    stream.shutdown(Shutdown::Write).ok();
    let (received, ended) = read_all(&mut stream, room).await;
    assert!(bytes.starts_with(&received), "something else arrived");
    assert!(!ended || received.len() == LEN, "{} of {LEN} bytes look like all", received.len());
    ended
}

#[test]
fn a_bad_network_changes_nothing_and_breaks_nothing_but_the_connection() {
    let mut complete = 0;
    for seed in 0..400 {
        let done = Rc::new(Cell::new(false));
        let filled = Rc::clone(&done);
        in_simulation(seed, move |ip| {
            let done = Rc::clone(&filled);
            async move {
                let mut dice = Rng::with_seed(seed);
                let (client, near) = pair(ip).await;
                let (far, server) = pair(ip).await;
                let ((read_near, write_near), (read_far, write_far)) = (near.split(), far.split());
                // Half of the corruptions target the handshake.
                let most = if seed % 2 == 0 { 600 } else { 50_000 };
                let position = usize::try_from(dice.below(most)).unwrap();
                let (hit, spared) = (
                    Damage { position, kind: dice.below(5) },
                    Damage { position: usize::MAX, kind: 0 },
                );
                let (there, back) = if seed % 4 < 2 { (hit, spared) } else { (spared, hit) };
                spawn(carry(read_near, write_far, there)).detach(); // ends with the connection
                spawn(carry(read_far, write_near, back)).detach(); // also ends with the connection
                // If the caller's buffer has room for whole TLS records, they are decrypted directly in that buffer.
                let serving = spawn(exchange(server, 5000));
                let both = async { exchange(client, 50_000).await & serving.await.unwrap() };
                done.set(time::timeout(Duration::from_mins(1), both).await.expect("timed out"));
            }
        });
        complete += usize::from(done.get());
    }
    // A few runs complete despite the corruption: some positions are past the last byte, and corrupting some bytes has
    // no effect.
    assert!((1..100).contains(&complete), "{complete} of 400 were not disturbed");
}

#[test]
fn the_simulation_is_deterministic_although_keys_are_random() {
    let run = || {
        in_simulation(4, |ip| async move {
            let (client, server) = pair(ip).await;
            let serving = spawn(exchange(server, 5000));
            assert!(exchange(client, 50_000).await & serving.await.unwrap());
        })
    };
    assert_eq!(run(), run());
}

/// An ordinary TLS client.
struct TlsClient(ClientConnection, Stream);

impl TlsClient {
    /// Returns a connected client, and the server's end of the connection.
    async fn connect(ip: IpAddr) -> (Self, Stream) {
        let made = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let provider = Arc::new(pyralog_tls::provider());
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![made.cert.der().clone()], key).unwrap();
        let (client, server) = pair(ip).await;
        let serving = spawn(server.accept_tls(Arc::new(config), Duration::from_mins(1)));
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
        let mut tls =
            ClientConnection::new(Arc::new(config), "server".try_into().unwrap()).unwrap();
        tls.set_buffer_limit(None);
        let mut client = Self(tls, client);
        client.send(&[]).await;
        while client.0.is_handshaking() {
            client.receive(&mut Vec::new()).await;
            client.send(&[]).await;
        }
        (client, serving.await.unwrap().unwrap())
    }

    fn encrypt(&mut self, data: &[u8]) -> Vec<u8> {
        self.0.writer().write_all(data).unwrap();
        let mut records = Vec::new();
        while self.0.write_tls(&mut records).unwrap() > 0 {}
        records
    }

    async fn send(&mut self, data: &[u8]) {
        let records = self.encrypt(data);
        self.1.write_all(&records).await.unwrap();
    }

    /// Reads from the socket once, and appends the decrypted data. Returns whether the server has sent `close_notify`.
    async fn receive(&mut self, data: &mut Vec<u8>) -> bool {
        let mut bytes = vec![0; 2000];
        let count = self.1.read(&mut bytes).await.unwrap();
        assert!(count > 0, "the server closed the connection without close_notify");
        assert_eq!(self.0.read_tls(&mut &bytes[..count]).unwrap(), count);
        self.0.process_new_packets().unwrap();
        self.0.reader().read_to_end(data).is_ok()
    }
}

#[test]
fn a_tls_client_exchanges_large_data_across_a_key_update() {
    const LEN: usize = 1 << 20;
    in_both_worlds(|ip| async move {
        let (mut client, mut server) = TlsClient::connect(ip).await;
        assert!(server.is_encrypted());
        let echoing = spawn(async move {
            let (received, ended) = read_all(&mut server, 70_000).await;
            assert!(ended);
            let (small, large) = received.split_at(100);
            server.write_all_parts(&[small, &[], large]).await.unwrap();
            server.shutdown(Shutdown::Write).unwrap();
            assert!(server.write_all(b"late").await.is_err());
        });
        let (sent, mut echoed) = (pattern(LEN, 1), Vec::new());
        client.send(&sent[..LEN / 2]).await;
        client.0.refresh_traffic_keys().unwrap();
        client.send(&sent[LEN / 2..]).await;
        client.1.shutdown(Shutdown::Write).unwrap(); // Many clients send no `close_notify`.
        while !client.receive(&mut echoed).await {}
        assert!(echoed == sent);
        echoing.await.unwrap();
    });
}

#[test]
fn a_corrupt_record_from_a_tls_client_fails_every_later_read() {
    in_both_worlds(|ip| async move {
        let (mut client, mut server) = TlsClient::connect(ip).await;
        let mut records = client.encrypt(b"a request");
        records[8] ^= 1;
        client.1.write_all(&records).await.unwrap();
        client.1.shutdown(Shutdown::Write).unwrap();
        for _ in 0..2 {
            assert!(server.read(&mut [0; 100]).await.is_err());
        }
    });
}
