//! Measures loopback TCP between Pyralog's runtime and a plain thread.
//!
//! If the peer thread has its own CPU, it spins instead of sleeping during a transfer. A sleeping thread would be woken
//! for every few bytes, which would more than halve the throughput. The measured ceiling would then be too low: a
//! server could exceed it if its clients did work between reads.

use std::hint;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use pyralog_runtime::net::{ListenOptions, Listener, Stream};
use pyralog_runtime::time;

use super::load::on_cpu;
use super::{Plan, Sample, per_second};
use crate::recorder::histogram;

/// The size of each read, in bytes.
pub(super) const RECEIVE_BYTES: usize = 256 << 10;
/// The size of each write in bytes, which equals a full batch.
pub(super) const SEND_BYTES: usize = 1 << 20;
/// The size of an echo request and of its response, in bytes: twice a frame header.
pub(super) const ECHO_BYTES: usize = 64;

fn listen() -> anyhow::Result<(Listener, SocketAddr)> {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener = Listener::bind(any, ListenOptions::default())?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Measures the throughput from the load thread to a sink on this core.
pub(super) async fn receive(plan: &Plan, slice: Duration) -> anyhow::Result<Sample> {
    let (listener, address) = listen()?;
    let spins = !plan.one_cpu();
    let load = on_cpu(plan.load_cpu, move || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nonblocking(spins)?;
        let piece = vec![7; SEND_BYTES];
        let deadline = time::now() + slice;
        while time::now() < deadline {
            // A partial write does not matter, because all bytes are identical.
            spinning(|| stream.write(&piece))?;
        }
        Ok(())
    });
    let mut stream = listener.accept().await?;
    let mut buffer = vec![0; RECEIVE_BYTES];
    // Start the clock at the first bytes, to exclude the startup of the thread.
    anyhow::ensure!(stream.read(&mut buffer).await? > 0, "the load thread sent no data");
    let (began, mut total) = (time::now(), 0);
    loop {
        match stream.read(&mut buffer).await? {
            0 => break,
            count => total += count as u64,
        }
    }
    let elapsed = time::now().since(began);
    load.await??;
    Ok(Sample::rate(per_second(total, elapsed)))
}

/// Measures the throughput from a source on this core to the load thread.
pub(super) async fn send(plan: &Plan, slice: Duration) -> anyhow::Result<Sample> {
    let (listener, address) = listen()?;
    let spins = !plan.one_cpu();
    let load = on_cpu(plan.load_cpu, move || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nonblocking(spins)?;
        let mut buffer = vec![0; RECEIVE_BYTES];
        anyhow::ensure!(spinning(|| stream.read(&mut buffer))? > 0, "the core sent no data");
        let (began, mut total) = (time::now(), 0);
        loop {
            match spinning(|| stream.read(&mut buffer))? {
                0 => return Ok(per_second(total, time::now().since(began))),
                count => total += count as u64,
            }
        }
    });
    let mut stream = listener.accept().await?;
    let piece = vec![7; SEND_BYTES];
    let deadline = time::now() + slice;
    while time::now() < deadline {
        stream.write_all(&piece).await?;
    }
    stream.shutdown(Shutdown::Write)?;
    Ok(Sample::rate(load.await??))
}

/// Measures the round-trip time from a blocking load thread to this core, one request at a time. If the thread has its
/// own CPU, also measures the median while the thread spins instead of blocking, and returns that median as the
/// secondary value.
pub(super) async fn echo(plan: &Plan, slice: Duration) -> anyhow::Result<Sample> {
    let (listener, address) = listen()?;
    let spins = !plan.one_cpu();
    let load = on_cpu(plan.load_cpu, move || {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let part = if spins { slice / 2 } else { slice };
        let blocking =
            Sample::of(measure_round_trips(part, |bytes| (&stream).read(bytes), &stream)?)?;
        if !spins {
            return Ok(blocking);
        }
        stream.set_nonblocking(true)?;
        let asked = measure_round_trips(part, |bytes| spinning(|| (&stream).read(bytes)), &stream)?;
        Ok(Sample { variant_value: Some(Sample::of(asked)?.value), ..blocking })
    });
    serve_echo(listener.accept().await?).await?;
    load.await?
}

/// Echoes requests until the peer closes the connection.
async fn serve_echo(mut stream: Stream) -> anyhow::Result<()> {
    let mut message = [0; ECHO_BYTES];
    loop {
        let mut filled = 0;
        while filled < ECHO_BYTES {
            match stream.read(&mut message[filled..]).await? {
                0 => return Ok(()),
                count => filled += count,
            }
        }
        stream.write_all(&message).await?;
    }
}

/// Sends one request at a time for the duration `part`, and returns the latencies. A request is so small that writing
/// it never blocks.
fn measure_round_trips(
    part: Duration,
    mut read: impl FnMut(&mut [u8]) -> io::Result<usize>,
    mut stream: &TcpStream,
) -> anyhow::Result<hdrhistogram::Histogram<u64>> {
    let (mut latencies, mut message) = (histogram(), [7; ECHO_BYTES]);
    let deadline = time::now() + part;
    let mut now = time::now();
    while now < deadline {
        stream.write_all(&message)?;
        let mut filled = 0;
        while filled < ECHO_BYTES {
            match read(&mut message[filled..])? {
                0 => anyhow::bail!("the core closed the connection"),
                count => filled += count,
            }
        }
        let answered = time::now();
        latencies.saturating_record((answered.as_nanos() - now.as_nanos()).max(1));
        now = answered;
    }
    Ok(latencies)
}

/// Retries `call` in a spin loop until it no longer returns `WouldBlock`, and returns its result.
fn spinning(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => hint::spin_loop(),
            done => return done,
        }
    }
}
