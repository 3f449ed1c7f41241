//! `pyralog network quickstart`: runs four organizations on loopback, one of which lies.
//!
//! Each organization has a real server and a real ledger service. The service has no mode for lying, so the quickstart uses
//! the liar's key to send the conflicting votes itself.

use std::env;
use std::fmt::{Display, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use pyralog_client::{ProducerConfig, Security, StartFrom};
use pyralog_formats::proof::NodeKey;
use pyralog_network_ledger_protocol::{
    Hash, LedgerState, Message, Signer, Statement, Step, encode,
};
use pyralog_network_program::cluster::{connect, explain};
use pyralog_network_program::{Failure, Status, files, print, random, until_stopped};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::commands::print_status;
use crate::logs::{LedgerLogs, Log};
use crate::tls::Credentials;
use crate::transport::write_frame;

const LEDGER: &str = "shipments";

/// The last organization lies.
const NAMES: [&str; 4] = ["bank", "carrier", "factory", "trader"];

/// The time after which the quickstart gives up. It needs a few seconds on an idle machine.
const TIME_MAX: Duration = Duration::from_mins(2);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Organization {
    name: &'static str,
    secret: NodeKey,
    address: String,
    server: String,
    logs: LedgerLogs,
}

/// The child processes, and the directory that has their files.
struct Processes<'a> {
    directory: &'a Path,
    children: Vec<Child>,
}

/// Runs the demonstration, and then stops its processes and removes its files.
///
/// # Errors
/// Fails if the program `pyralog` is missing, or if the organizations do not agree.
pub async fn quickstart() -> Result<(), Failure> {
    let directory = tempfile::Builder::new().prefix("pyralog-quickstart-").tempdir();
    let directory = directory.map_err(failed("cannot create a temporary directory"))?;
    let mut processes = Processes { directory: directory.path(), children: Vec::new() };
    let mut result = Err(Failure::interrupted());
    let stopped = until_stopped(async {
        let finished = timeout(TIME_MAX, Box::pin(demonstrate(&mut processes))).await;
        result = finished.map_err(failed("the quickstart has not finished")).flatten();
        Ok(())
    });
    let stopped = stopped.await;
    for child in &mut processes.children {
        child.kill().await.ok(); // The process may have ended already.
    }
    stopped.and(result)
}

async fn demonstrate(processes: &mut Processes<'_>) -> Result<(), Failure> {
    print("1. Four organizations each start a server, and join a ledger with a stake of 100.")?;
    let organizations = Box::pin(start(processes)).await?;
    for Organization { name, server, address, .. } in &organizations {
        print(format!("   {name:8} server {server}, ledger service {address}"))?;
    }
    print("\n2. Each one appends a record to its own outbox. All four read the same ledger:")?;
    let values = ["credit approved", "container booked", "goods packed", "order placed"];
    Box::pin(submit_and_compare(&organizations, &values, 0)).await?;

    let (liar, honest) = organizations.split_last().expect("there are four");
    let state = Box::pin(liar.logs.state()).await?;
    print(format!(
        "\n3. {} lies: it votes for two different blocks at height {}.",
        liar.name, state.height
    ))?;
    if let Some(service) = processes.children.last_mut() {
        service.kill().await.map_err(failed("cannot stop a service"))?;
    }
    Box::pin(lie(liar, honest, &state)).await?;
    print("   The other three record both signatures as evidence, and remove its stake.")?;

    print("\n4. The other three continue, and still agree:")?;
    let values = ["payment sent", "container shipped", "invoice issued"];
    Box::pin(submit_and_compare(honest, &values, state.records)).await?;
    print("")?;
    print_status(&Box::pin(honest[0].logs.state()).await?)?;
    print("\nTo set up a ledger of your own, see `pyralog network ledger --help`.")
}

async fn start(processes: &mut Processes<'_>) -> Result<Vec<Organization>, Failure> {
    let this = env::current_exe().map_err(failed("cannot find this program"))?;
    let (mut organizations, mut ports) = (Vec::new(), Vec::new());
    let mut genesis = format!("name = {LEDGER:?}\n");
    for name in NAMES {
        let mut serve = Command::new(find_server(&this)?);
        serve.args(["serve", "--json", "--shards", "1", "--set", "server.pin=false"]);
        serve.args([
            "--listen",
            "127.0.0.1:0",
            "--http",
            "off",
            "--kafka",
            "off",
            "--redis",
            "off",
        ]);
        let ready =
            processes.start(serve.args(["--data-dir", name]), &format!("{name}-server")).await?;
        let ready: serde_json::Value = ready.parse().map_err(failed("the server's first line"))?;
        let server = ready["listen"].as_str().unwrap_or_default().to_owned();
        let client = connect(std::slice::from_ref(&server), Security::default()).await?;

        let port = TcpListener::bind("127.0.0.1:0").map_err(failed("cannot find a free port"))?;
        let address = port.local_addr().map_err(failed("cannot find a free port"))?.to_string();
        ports.push(port);
        let secret = NodeKey::from_seed(&random());
        files::create_secret(&processes.directory.join(format!("{name}.key")), &secret.encode())?;
        let key = secret.public();
        writeln!(
            genesis,
            "[[member]]\nname = '{name}'\nkey = '{key}'\naddress = '{address}'\nstake = 100"
        )
        .expect("writing to a string cannot fail");
        organizations.push(Organization {
            name,
            secret,
            address,
            server,
            logs: LedgerLogs::new(&client, LEDGER),
        });
    }
    files::replace(&processes.directory.join("ledger.toml"), genesis.as_bytes())?;
    drop(ports);
    for Organization { name, address, server, .. } in &organizations {
        let mut run = Command::new(&this);
        run.args(["ledger", "run", "ledger.toml", "--key", &format!("{name}.key")]);
        run.args(["--listen", address, "--server", server]);
        processes.start(&mut run, &format!("{name}-ledger")).await?;
    }
    Ok(organizations)
}

/// Submits one value for each organization, checks that all of them read the same ledger, and prints its records from `first`.
async fn submit_and_compare(
    organizations: &[Organization],
    values: &[&str],
    first: u64,
) -> Result<(), Failure> {
    for (Organization { logs, .. }, value) in organizations.iter().zip(values) {
        let outbox = logs.name(Log::Outbox);
        let mut producer =
            logs.client.producer(&outbox, ProducerConfig::default()).await.map_err(explain)?;
        producer.send_detached((*value).into()).await.map_err(explain)?;
        producer.close().await.map_err(explain)?;
    }
    let mut views = Vec::new();
    for Organization { logs, .. } in organizations {
        while logs.state().await?.records < first + values.len() as u64
            || logs.end(Log::Records).await.map_err(explain)? < first + values.len() as u64
        {
            sleep(POLL_INTERVAL).await;
        }
        let (mut reader, mut lines) = (logs.read(Log::Records, StartFrom::Earliest).await?, vec![]);
        while let Some(batch) = reader.next().await.map_err(explain)? {
            lines.extend(batch.records().map(|record| {
                let [member, value] =
                    [record.headers.first("pyralog.member").flatten(), record.value]
                        .map(|it| String::from_utf8_lossy(it.unwrap_or_default()));
                (record.offset.get(), format!("   offset {}  {member:8} {value}", record.offset))
            }));
        }
        views.push(lines);
    }
    if views.iter().any(|it| *it != views[0]) {
        return Err(Failure::new(Status::VerificationFailed, "the organizations disagree"));
    }
    views[0].iter().filter(|it| it.0 >= first).try_for_each(|it| print(&it.1))
}

/// Sends two conflicting prevotes to the honest members, and waits until all of them have slashed the liar.
async fn lie(
    liar: &Organization,
    honest: &[Organization],
    state: &LedgerState,
) -> Result<(), Failure> {
    let (signer, mut connections) = (Signer::new(liar.secret.clone(), state.id), Vec::new());
    let (member, height, step) = (signer.key(), state.height, Step::Prevote);
    let credentials = Credentials::new(&liar.secret, state.id);
    for victim in honest {
        let connecting =
            Box::pin(credentials.connect(victim.secret.public().into(), &victim.address));
        let mut stream = connecting.await.map_err(failed(victim.name))?;
        for block in [Hash([1; 32]), Hash([2; 32])].map(Some) {
            let vote =
                signer.sign(Statement { member, height, round: 0, step, block, valid_round: None });
            write_frame(&mut stream, &encode(&Message::Vote(vote)))
                .await
                .map_err(failed(victim.name))?;
        }
        connections.push(stream);
    }
    for victim in honest {
        while victim.logs.state().await?.active(member).is_some() {
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

impl Processes<'_> {
    /// Starts a program without the user's settings, and returns the line that it prints when it is ready.
    async fn start(&mut self, command: &mut Command, name: &str) -> Result<String, Failure> {
        let log = self.directory.join(format!("{name}.log"));
        let errors = std::fs::File::create(&log).map_err(failed(name))?;
        command.env_clear().current_dir(self.directory).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors);
        let mut child = command.spawn().map_err(failed(name))?;
        let (mut output, mut line) = (child.stdout.take().map(BufReader::new), String::new());
        self.children.push(child);
        if let Some(output) = &mut output {
            output.read_line(&mut line).await.map_err(failed(name))?;
        }
        if line.is_empty() {
            let errors = files::read_text(&log, 1 << 20)?;
            return Err(Failure::failed(format!("{name} has not started: {}", errors.trim())));
        }
        Ok(line)
    }
}

fn find_server(this: &Path) -> Result<PathBuf, Failure> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = this.parent().map(Path::to_owned).into_iter().chain(env::split_paths(&path));
    let found = match env::var_os("PYRALOG").filter(|it| !it.is_empty()) {
        Some(named) => Some(PathBuf::from(named)),
        None => directories.map(|it| it.join("pyralog")).find(|it| it.is_file()),
    };
    found.and_then(|it| it.canonicalize().ok()).ok_or_else(|| {
        Failure::failed("cannot find the program pyralog")
            .hint("put it beside this program or on PATH, or set PYRALOG to its path")
    })
}

fn failed<E: Display>(what: &str) -> impl Fn(E) -> Failure {
    move |error| Failure::failed(format!("{what}: {error}"))
}
