//! Tests of listeners and streams.

use crate::harness::config;
use futures_util::FutureExt;
use pyralog_runtime::net::{ListenOptions, Listener, Shutdown, Stream, StreamOptions};
use pyralog_runtime::{Core, IoErrorKind, MachineConfig, RingFeatures, limits, start};
use pyralog_runtime::{spawn, time, yield_now};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// Runs `main` with this kernel's features, and again with those of the oldest supported kernel.
fn run<F: Future<Output = ()> + 'static>(main: impl Fn(Core) -> F + Clone + Send + 'static) {
    for ring in [RingFeatures::Detected, RingFeatures::Baseline] {
        let ended = start(&MachineConfig { ring, ..config(1) }, main.clone()).unwrap().join();
        assert_eq!(ended, Ok(()), "{ring:?}");
    }
}

fn any() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn listen() -> Listener {
    Listener::bind(any(), ListenOptions::default()).unwrap()
}

async fn connect(listener: &Listener) -> Stream {
    let address = listener.local_addr().unwrap();
    Stream::connect(address, StreamOptions::default()).await.unwrap()
}

/// Returns both ends of a new connection.
async fn pair() -> (Stream, Stream) {
    let listener = listen();
    let client = connect(&listener).await;
    (client, listener.accept().await.unwrap())
}

fn pattern(len: usize, salt: usize) -> Vec<u8> {
    (0..len).map(|i| u8::try_from((i / 3 + i / 1000 + salt) % 256).unwrap()).collect()
}

#[test]
fn both_ends_know_each_other() {
    run(|_| async {
        let listener = listen();
        let client = connect(&listener).await;
        let server = listener.accept().await.unwrap();
        assert_eq!(client.peer_addr().unwrap(), listener.local_addr().unwrap());
        assert_eq!(client.local_addr().unwrap(), server.peer_addr().unwrap());
    });
}

#[test]
fn halves_carry_large_data_both_ways_at_once() {
    const LEN: usize = 6 << 20;
    run(|_| async {
        let small = StreamOptions {
            send_buffer: Some(128 << 10),
            receive_buffer: Some(128 << 10),
            ..StreamOptions::default()
        };
        let options = ListenOptions { stream: small, ..ListenOptions::default() };
        let listener = Listener::bind(any(), options).unwrap();
        let client = Stream::connect(listener.local_addr().unwrap(), small).await.unwrap();
        let server = listener.accept().await.unwrap();
        let ends = [(client, 1, 2), (server, 2, 1)];
        let tasks: Vec<_> = ends
            .into_iter()
            .flat_map(|(stream, sent, received)| {
                let (mut reader, mut writer) = stream.split();
                let write = spawn(async move {
                    for chunk in pattern(LEN, sent).chunks(100_001) {
                        writer.write_all(chunk).await.unwrap();
                    }
                    writer.shutdown(Shutdown::Write).unwrap();
                });
                let read = spawn(async move {
                    let mut bytes = vec![0; LEN];
                    reader.read_exact(&mut bytes).await.unwrap();
                    assert!(bytes == pattern(LEN, received));
                    assert_eq!(reader.read(&mut bytes).await.unwrap(), 0);
                });
                [write, read]
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
    });
}

#[test]
fn parts_arrive_in_order_empty_ones_and_many_of_them() {
    run(|_| async {
        let (mut client, mut server) = pair().await;
        let bytes = pattern(3 << 20, 3);
        let mut parts: Vec<&[u8]> = vec![&[]];
        let mut rest = &bytes[..];
        let mut size = 1;
        while !rest.is_empty() {
            let (part, after) = rest.split_at(size.min(rest.len()));
            parts.push(part);
            parts.push(&[]);
            rest = after;
            size = size * 5 % 70_001 + 1;
        }
        assert!(parts.len() > 64);
        let expected = bytes.clone();
        let reading = spawn(async move {
            let mut received = vec![0; expected.len()];
            server.read_exact(&mut received).await.unwrap();
            assert!(received == expected);
            assert_eq!(server.read(&mut received).await.unwrap(), 0);
        });
        client.write_all_parts(&parts).await.unwrap();
        client.write_all_parts(&[]).await.unwrap();
        client.write_all(&[]).await.unwrap();
        drop(client);
        reading.await.unwrap();
    });
}

#[test]
fn dropped_accept_loses_no_connection() {
    run(|_| async {
        let listener = listen();
        for round in 0..20 {
            // Submit the accept to the kernel and then drop the future. The kernel may still complete it with a
            // connection.
            let wait = Duration::from_micros(50);
            assert!(time::timeout(wait, listener.accept()).await.is_err());
            let mut client = connect(&listener).await;
            for _ in 0..round % 4 {
                yield_now().await;
            }
            let long = Duration::from_secs(30);
            let mut server = time::timeout(long, listener.accept()).await.unwrap().unwrap();
            client.write_all(b"x").await.unwrap();
            server.read_exact(&mut [0]).await.unwrap();
        }
    });
}

#[test]
fn dropped_read_loses_no_byte() {
    run(|_| async {
        let (mut client, mut server) = pair().await;
        let mut received = Vec::new();
        let mut bytes = [0; 16];
        for number in 0..50u8 {
            let wait = Duration::from_micros(20);
            if let Ok(count) = time::timeout(wait, server.read(&mut bytes)).await {
                received.extend_from_slice(&bytes[..count.unwrap()]);
            }
            client.write_all(&[number]).await.unwrap();
        }
        drop(client);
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
fn half_closed_stream_still_answers() {
    run(|_| async {
        let (mut client, mut server) = pair().await;
        client.write_all(b"question").await.unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut question = [0; 8];
        server.read_exact(&mut question).await.unwrap();
        assert_eq!(server.read(&mut question).await.unwrap(), 0);
        server.write_all(b"answer").await.unwrap();
        drop(server);
        let mut answer = [0; 6];
        client.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"answer");
        let error = client.read_exact(&mut answer).await.unwrap_err();
        assert_eq!(error.kind(), IoErrorKind::UnexpectedEnd);
    });
}

#[test]
fn shutdown_of_one_half_wakes_the_reader_of_the_other() {
    run(|_| async {
        let (client, server) = pair().await;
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
fn writing_to_a_peer_that_is_gone_is_an_error_and_no_signal() {
    run(|_| async {
        let (mut client, server) = pair().await;
        drop(server);
        let bytes = vec![0; 1 << 20];
        let error = loop {
            if let Err(error) = client.write_all_parts(&[&bytes, &bytes]).await {
                break error;
            }
        };
        assert_eq!(error.kind(), IoErrorKind::ConnectionReset, "{error}");
    });
}

#[test]
fn slow_reader_holds_up_only_its_own_writer() {
    run(|_| async {
        let listener = listen();
        let stuck_client = connect(&listener).await;
        let mut stuck_server = listener.accept().await.unwrap();
        let stuck = spawn(async move {
            let bytes = vec![0; 1 << 20];
            loop {
                stuck_server.write_all(&bytes).await.unwrap();
            }
        });
        let mut client = connect(&listener).await;
        let mut server = listener.accept().await.unwrap();
        for _ in 0..100 {
            client.write_all(b"ping").await.unwrap();
            let mut bytes = [0; 4];
            server.read_exact(&mut bytes).await.unwrap();
        }
        assert!(!stuck.is_finished());
        drop((stuck, stuck_client));
    });
}

#[test]
fn port_of_its_own_is_exclusive_and_shared_port_is_not() {
    run(|_| async {
        let own = listen();
        let address = own.local_addr().unwrap();
        let shared = ListenOptions { reuse_port: true, ..ListenOptions::default() };
        for options in [ListenOptions::default(), shared] {
            let error = Listener::bind(address, options).unwrap_err();
            assert_eq!(error.kind(), IoErrorKind::AddressInUse);
            assert!(error.to_string().contains(&address.to_string()), "{error}");
        }
        let first = Listener::bind(any(), shared).unwrap();
        let address = first.local_addr().unwrap();
        let second = Listener::bind(address, shared).unwrap();
        assert_eq!(second.local_addr().unwrap(), address);
    });
}

#[test]
fn restarted_listener_takes_its_port_back_at_once() {
    run(|_| async {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        // The server closes first, so its side waits in TIME_WAIT.
        let mut client = connect(&listener).await;
        drop(listener.accept().await.unwrap());
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        assert!(listener.accept().now_or_never().is_none());
        drop((client, listener));
        Listener::bind(address, ListenOptions::default()).unwrap();
    });
}

#[test]
fn connections_come_from_other_threads_while_the_core_sleeps() {
    use std::io::{Read, Write};
    run(|_| async {
        let listener = Rc::new(listen());
        let address = listener.local_addr().unwrap();
        let client = std::thread::spawn(move || {
            for _ in 0..20 {
                let mut stream = std::net::TcpStream::connect(address).unwrap();
                stream.write_all(b"ping").unwrap();
                let mut bytes = [0; 4];
                stream.read_exact(&mut bytes).unwrap();
                assert_eq!(&bytes, b"pong");
            }
        });
        for _ in 0..20 {
            let mut stream = listener.accept().await.unwrap();
            let mut bytes = [0; 4];
            stream.read_exact(&mut bytes).await.unwrap();
            stream.write_all(b"pong").await.unwrap();
        }
        pyralog_runtime::spawn_blocking(move || client.join().unwrap()).await.unwrap();
    });
}

/// Returns a connection whose second end waits in a multishot receive, if the kernel has one.
async fn chatty_pair() -> (Stream, Stream) {
    let (mut client, mut server) = pair().await;
    for _ in 0..10 {
        client.write_all(b"x").await.unwrap();
        server.read_exact(&mut [0]).await.unwrap();
    }
    assert!(server.read(&mut [0]).now_or_never().is_none());
    (client, server)
}

#[test]
fn bytes_stay_in_order_when_small_and_large_transfers_alternate_and_calls_are_dropped() {
    for seed in 0..8 {
        run(move |_| async move {
            let (client, mut server) = chatty_pair().await;
            let (bytes, mut random) =
                (Rc::new(pattern(4 << 20, 0)), fastrand::Rng::with_seed(seed));
            let (sent, mut sizes) = (Rc::clone(&bytes), random.fork());
            let size = |random: &mut fastrand::Rng| {
                let most = if random.u8(..) < 8 { 300_000 } else { 600 };
                random.usize(1..most)
            };
            let writing = spawn(async move {
                let (mut writer, mut rest) = (client.split().1, &sent[..]);
                while !rest.is_empty() {
                    let part = [std::io::IoSlice::new(&rest[..size(&mut sizes).min(rest.len())])];
                    let written = writer.write_some(&part).now_or_never();
                    rest = &rest[written.map_or(0, Result::unwrap)..];
                    if sizes.bool() {
                        yield_now().await;
                    }
                }
            });
            let (mut received, mut buffer) = (Vec::new(), vec![0; 300_000]);
            loop {
                match server.read(&mut buffer[..=size(&mut random) * 4 % 299_999]).now_or_never() {
                    Some(Ok(0)) => break,
                    Some(count) => received.extend_from_slice(&buffer[..count.unwrap()]),
                    None => yield_now().await,
                }
            }
            writing.await.unwrap();
            assert!(received == *bytes, "seed {seed}");
        });
    }
}

#[test]
fn connections_that_hold_all_receive_buffers_do_not_stop_the_others() {
    run(|_| async {
        let mut stalled = Vec::new();
        for _ in 0..limits::RECEIVE_BUFFERS / 8 {
            stalled.push(chatty_pair().await);
        }
        for byte in 0..40 {
            for (client, _) in &mut stalled {
                client.write_all(&[byte]).await.unwrap();
            }
            yield_now().await;
        }
        let (mut client, mut server) = chatty_pair().await;
        client.write_all(b"y").await.unwrap();
        server.read_exact(&mut [0]).await.unwrap();
        for (_, server) in &mut stalled {
            let mut bytes = [0; 40];
            server.read_exact(&mut bytes).await.unwrap();
            assert!(bytes.into_iter().eq(0..40));
        }
    });
}

#[test]
fn queued_bytes_precede_the_end_of_the_stream() {
    run(|_| async {
        for how in [None, Some(Shutdown::Write), Some(Shutdown::Both)] {
            let (mut client, mut server) = chatty_pair().await;
            server.write_all(b"first").await.unwrap();
            server.write_all(b"second").await.unwrap();
            let _kept = how.map(|how| server.shutdown(how).unwrap()).map(|()| server);
            let mut bytes = [0; 11];
            client.read_exact(&mut bytes).await.unwrap();
            assert_eq!((&bytes, client.read(&mut [0]).await.unwrap()), (b"firstsecond", 0));
        }
    });
}

#[test]
fn bytes_that_are_queued_when_the_core_ends_are_sent() {
    let listener = std::net::TcpListener::bind(any()).unwrap();
    let address = listener.local_addr().unwrap();
    run(move |_| async move {
        let mut stream = Stream::connect(address, StreamOptions::default()).await.unwrap();
        stream.write_all(b"last ").await.unwrap();
        stream.write_all(b"words").await.unwrap();
    });
    for stream in listener.incoming().take(2) {
        assert_eq!(std::io::read_to_string(stream.unwrap()).unwrap(), "last words");
    }
}

#[test]
fn a_full_socket_of_a_half_closed_peer_loses_no_bytes_and_is_not_polled_in_every_turn() {
    for part_bytes in [1000, 100_000] {
        run(move |_| async move {
            let (mut client, server) = pair().await;
            client.shutdown(Shutdown::Write).unwrap();
            let (mut writer, mut sent) = (server.split().1, 0);
            let bytes = pattern(part_bytes, 0);
            let part = [std::io::IoSlice::new(&bytes)];
            let (mut expected, mut idle_turns) = (Vec::new(), 0);
            while idle_turns < 10 {
                let count = writer.write_some(&part).now_or_never().map_or(0, Result::unwrap);
                expected.extend_from_slice(&bytes[..count]);
                (sent, idle_turns) = (sent + count, if count == 0 { idle_turns + 1 } else { 0 });
                yield_now().await;
            }
            // A waiting write is retried at most once per pause of 2 ms, however many turns the core makes.
            let (started, mut polls) = (time::now(), 0);
            let mut waiting = Box::pin(writer.write_some(&part));
            let counting = std::future::poll_fn(|context| {
                polls += 1;
                waiting.as_mut().poll(context)
            });
            if let Ok(count) = time::timeout(Duration::from_millis(10), counting).await {
                expected.extend_from_slice(&bytes[..count.unwrap()]);
            }
            assert!(
                polls <= 3 + time::now().since(started).as_millis(),
                "{polls} polls after {sent} bytes"
            );
            drop(waiting);
            drop(writer);
            let mut received = vec![0; expected.len()];
            client.read_exact(&mut received).await.unwrap();
            assert!(received == expected);
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        });
    }
}
