//! `pyralog lease`: runs a command under a lease, and lists and breaks leases.

mod processes;
mod supervisor;

use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use pyralog_client::blocking::{Client, Lease};
use pyralog_client::{Fence, LeaseConfig, LeaseInfo};
use pyralog_text::exit::{Failure, Status};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, getpid, kill_process, set_child_subreaper};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::args::{LeaseBreakArgs, LeaseCommand, LeaseListArgs, LeaseRunArgs, ProduceArgs};
use crate::connect::{connect, explain};
use crate::output::{TextStyle, plain};
use crate::session::Session;

const LEASE_VARIABLE: &str = "PYRALOG_LEASE";
const FENCE_VARIABLE: &str = "PYRALOG_FENCE";

/// The longest interval between two reports to the supervisor. It bounds the delay until a rejected renewal stops the
/// command.
const REPORT_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Runs one of the `lease` commands.
///
/// # Errors
/// Fails if the lease is not acquired or is lost, or if the server rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: &LeaseCommand) -> Result<(), Failure> {
    match command {
        LeaseCommand::Run(args) => std::process::exit(run_command(session, args)?),
        LeaseCommand::Supervise(args) => std::process::exit(supervisor::run(session.output, args)?),
        LeaseCommand::List(args) => list(session, args),
        LeaseCommand::Break(args) => break_lease(session, args),
    }
}

/// Returns the fence that `produce --fenced` takes from the environment, or `None` without that flag.
///
/// # Errors
/// Fails if the environment has no valid fence.
pub(crate) fn fence_for_produce(args: &ProduceArgs) -> Result<Option<Fence>, Failure> {
    if !args.fenced {
        return Ok(None);
    }
    match (std::env::var(LEASE_VARIABLE), std::env::var(FENCE_VARIABLE).map(|it| it.parse())) {
        (Ok(lease), Ok(Ok(number))) => Ok(Some(Fence { lease, number })),
        _ => Err(Failure::usage(format!(
            "--fenced requires a lease name in {LEASE_VARIABLE} and a number in {FENCE_VARIABLE}"
        ))
        .hint("`pyralog lease run NAME -- COMMAND` sets both variables")),
    }
}

/// Runs `lease run`, and returns the exit code of its command.
fn run_command(session: &Session, args: &LeaseRunArgs) -> Result<i32, Failure> {
    let client = connect(session, &args.client)?.client;
    let (sender, signals) = mpsc::channel();
    let (cancel, cancelled) = oneshot::channel::<()>();
    let mut cancel = Some(cancel);
    processes::on_signal(move |signal| {
        sender.send(signal).ok(); // The receiver lives until the process exits.
        drop(cancel.take_if(|_| signal != Signal::CHILD));
    })?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let config = LeaseConfig {
        ttl: args.ttl,
        wait: args.no_wait.then_some(Duration::ZERO).or(args.wait),
        owner: Some(args.owner.clone().unwrap_or_else(|| format!("{host}:{}", std::process::id()))),
    };
    let acquired =
        client.acquire_lease_until(&args.name, config, async { cancelled.await.unwrap_or(()) });
    let Some(lease) = acquired.map_err(|error| explain(&error))? else {
        return Err(if signals.try_iter().any(|it| it != Signal::CHILD) {
            Failure::new(Status::Interrupted, "interrupted while waiting for the lease")
        } else {
            not_acquired(&client, &args.name)
        });
    };
    let outcome = match run_supervisor(&lease, args, |timeout| signals.recv_timeout(timeout).ok()) {
        Ok(code) if code == Status::LeaseLost as i32 && !lease.is_held() => Err(lost(&lease)),
        Ok(code) => Ok(code),
        Err(error) => Err(Failure::failed(format!("cannot supervise the command: {error}"))),
    };
    if let (Err(error), Ok(_)) = (lease.release(), &outcome) {
        let text = format!("warning: cannot release the lease, so it expires instead: {error}");
        session.output.note(&text);
    }
    outcome
}

/// Starts the [`supervisor`], and sends it signals and the remaining time of the lease until it exits. Returns its exit
/// code.
fn run_supervisor(
    lease: &Lease,
    args: &LeaseRunArgs,
    next_signal: impl Fn(Duration) -> Option<Signal>,
) -> io::Result<i32> {
    let (reader, mut writer) = io::pipe()?;
    fcntl_setfd(&reader, FdFlags::empty())?;
    set_child_subreaper(Some(getpid()))?;
    let grace = format!("{}ms", (args.ttl / 8).as_millis());
    let mut child = Command::new("/proc/self/exe")
        .arg0("pyralog")
        .args(["lease", "supervise", &reader.as_raw_fd().to_string(), &grace, "--"])
        .args(&args.command)
        .env(LEASE_VARIABLE, &args.name)
        .env(FENCE_VARIABLE, lease.fence().number.to_string())
        .spawn()?;
    drop(reader);
    let status = loop {
        let remaining_ms = u64::try_from(lease.remaining().as_millis()).unwrap_or(u64::MAX);
        writer.write_all(&remaining_ms.to_le_bytes()).ok(); // An error means that the supervisor has exited.
        if let Some(status) = child.try_wait()? {
            break status;
        }
        match next_signal(REPORT_INTERVAL_MAX.min(args.ttl / 16)) {
            None | Some(Signal::CHILD) => {}
            // The terminal sends these signals to its whole foreground process group, which includes the command.
            Some(Signal::INT | Signal::QUIT) if processes::is_in_foreground() => {}
            Some(signal) => kill_process(Pid::from_child(&child), signal)?,
        }
    };
    if status.code().is_none() {
        // The supervisor was killed, so this process has inherited the command.
        while processes::signal_descendants(Signal::KILL) > 0 {
            crate::stopwatch::pause(processes::KILL_INTERVAL);
        }
    }
    Ok(processes::exit_code(status))
}

fn not_acquired(client: &Client, name: &str) -> Failure {
    // The holder only improves the message, so a failed lookup is ignored.
    let holder = find(client, name).ok().flatten();
    let holder = holder.map_or_else(|| "another client".to_owned(), |it| plain(&it.owner));
    Failure::new(Status::LeaseHeld, format!("the lease `{name}` is held by {holder}"))
}

fn lost(lease: &Lease) -> Failure {
    let cause = lease.renewal_error().map_or_else(
        || format!("the lease `{}` was not renewed in time", lease.fence().lease),
        |error| format!("cannot renew the lease: {error}"),
    );
    Failure::new(Status::LeaseLost, format!("stopped the command: {cause}"))
}

fn find(client: &Client, name: &str) -> Result<Option<LeaseInfo>, Failure> {
    let leases = client.list_leases(name).map_err(|error| explain(&error))?;
    Ok(leases.into_iter().find(|it| it.fence.lease == name))
}

fn list(session: &Session, args: &LeaseListArgs) -> Result<(), Failure> {
    let (client, output) = (connect(session, &args.client)?.client, session.output);
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let leases = client.list_leases(prefix).map_err(|error| explain(&error))?;
    if output.json() {
        return output.document(&leases.iter().map(to_json).collect());
    }
    if leases.is_empty() {
        output.note("no lease has a holder");
        return Ok(());
    }
    let row = |lease: &LeaseInfo| {
        vec![
            lease.fence.lease.clone(),
            if lease.is_broken { "broken" } else { "held" }.to_owned(),
            plain(&lease.owner),
            lease.fence.number.to_string(),
            format!("{} s", lease.expires_in_ms.div_ceil(1000)),
            lease.waiters.to_string(),
        ]
    };
    let rows: Vec<_> = leases.iter().map(row).collect();
    output.table(&["NAME", "STATE", "OWNER", "FENCE", "EXPIRES IN", "WAITERS"], &rows)
}

fn break_lease(session: &Session, args: &LeaseBreakArgs) -> Result<(), Failure> {
    let (client, output) = (connect(session, &args.client)?.client, session.output);
    let Some(lease) = find(&client, &args.name)? else {
        let text = format!("the lease `{}` has no holder", plain(&args.name));
        return Err(
            Failure::failed(text).hint("`pyralog lease list` shows the leases that you may see")
        );
    };
    // If the grant has ended in the meantime, its holder is gone as requested, and the next holder is not affected.
    client.break_lease(&lease.fence).map_err(|error| explain(&error))?;
    if output.json() {
        return output.document(&to_json(&LeaseInfo { is_broken: true, ..lease }));
    }
    let (broke, owner) = (output.paint(TextStyle::Good, "broke"), plain(&lease.owner));
    output.line(&format!("{broke} the lease {} of {owner}", args.name))
}

fn to_json(lease: &LeaseInfo) -> Value {
    json!({
        "name": lease.fence.lease,
        "fence": lease.fence.number,
        "owner": lease.owner,
        "expires_in_ms": lease.expires_in_ms,
        "waiters": lease.waiters,
        "broken": lease.is_broken,
    })
}
