//! `pyralog-query`: SQL over logs and files. `pyralog sql` starts it.
#![forbid(unsafe_code)]

mod args;
mod batuta;
mod client;
mod example;
mod graphql_command;
mod progress;
mod shell;

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::path;
use std::process::ExitCode;

use clap::Parser as _;
use pyralog_auth::tls::Certificate;
use pyralog_engine::bridge::on_terminate;
use pyralog_engine::limits::STACK_BYTES;
use pyralog_engine::{FollowFrom, remove_encrypted_files};
use pyralog_query::limits::MEMORY_DEFAULT;
use pyralog_query::output::{Format, Printer, plain};
use pyralog_query::{Bridge, Failure, Listening, Runtimes, Session, Settings, Status, prql};
use pyralog_tables::{Statement, parse};
use terminal_size::{Width, terminal_size_of};

use args::Args;
use client::LocalSession;

/// The exit code of an unfinished statement after SIGTERM, which a shell also reports for a process that the signal kills.
const TERMINATED: i32 = 128 + 15;

/// The system's allocator returns large buffers to the kernel, so that each batch of a query would cause page faults.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // `pyralog batuta` passes this flag first. The command has its own arguments.
    let is_batuta = std::env::args_os().nth(1).is_some_and(|first| first == "--batuta");
    let command: fn() -> ExitCode = if is_batuta { batuta::main } else { run_and_report };
    // Statements are parsed and planned on the calling thread, and the stack of the main thread is too small for that.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(command);
    thread.ok().and_then(|it| it.join().ok()).unwrap_or(ExitCode::FAILURE)
}

fn run_and_report() -> ExitCode {
    let args = Args::parse_from(std::env::args_os().map(escape_comment));
    let result = run(&args);
    remove_encrypted_files();
    let Err((failure, sql)) = result else { return ExitCode::SUCCESS };
    if failure.status() != Status::Ok {
        report_failure(&args, &failure, &sql);
    }
    ExitCode::from(failure.status() as u8)
}

/// Keeps a statement that starts with a comment from being read as an option. The name of an option has no white space.
fn escape_comment(argument: OsString) -> OsString {
    let name = argument.to_str().and_then(|it| it.strip_prefix("--")?.split('=').next());
    if name.is_some_and(|it| it.contains(char::is_whitespace)) {
        return [OsString::from(" "), argument].into_iter().collect();
    }
    argument
}

/// Runs the statements. A failure is returned together with the SQL text that it refers to.
#[expect(clippy::result_large_err, reason = "it returns once per process")]
fn run(args: &Args) -> Result<(), (Failure, String)> {
    let without_sql = |failure| (failure, String::new());
    let settings = args.settings().map_err(without_sql)?;
    if settings.memory < MEMORY_DEFAULT {
        // Partly used huge pages add 50 to 200 MiB of resident memory. If the call fails, they stay in use.
        rustix::thread::disable_transparent_huge_pages(true).ok();
    }
    let code = if args.http.serve { 0 } else { TERMINATED };
    let handled = on_terminate(move || {
        remove_encrypted_files();
        std::process::exit(code);
    });
    handled.map_err(|error| {
        without_sql(Failure::new(Status::Failure, format!("cannot wait for signals: {error}")))
    })?;
    if args.http.serve {
        return serve(args, settings).map_err(without_sql);
    }
    // A command that only reads files has no server to make room for.
    if local_servers(&settings).any(|it| TcpStream::connect(it).is_ok()) {
        lower_priority().map_err(without_sql)?;
    }
    if let Some(example) = args.example {
        return example.load(args, &settings).map_err(without_sql);
    }
    if args.graphql {
        return graphql_command::run(args, &settings).map_err(without_sql);
    }
    let (format, stdout) = (args.format(), io::stdout());
    if format.is_binary() && stdout.is_terminal() {
        let failure = Failure::usage("cannot write a binary format to a terminal");
        return Err(without_sql(failure.hint("redirect the output with > FILE")));
    }
    let width = terminal_size_of(&stdout).map(|(Width(width), _)| usize::from(width));
    let Some(sql) = text(args).map_err(without_sql)? else {
        let report_failure = |failure: &Failure, sql: &str| report_failure(args, failure, sql);
        return shell::run(&settings, args.database.clone(), (format, width), report_failure)
            .map_err(without_sql);
    };
    let sql = if args.prql { prql::compile(&sql).map_err(|failure| (failure, sql))? } else { sql };
    let mut printer = Printer::new(stdout.lock(), format, width, settings.rows);
    statements(args, &settings, &sql, &mut printer).map_err(|failure| (failure, sql))
}

/// Lowers the priority of the calling thread, and of the threads that it starts.
fn lower_priority() -> Result<(), Failure> {
    rustix::process::nice(Args::nice()?).ok(); // If this fails, queries run at normal priority.
    Ok(())
}

/// Returns the addresses of the log servers that are on this host. Only such an address can be bound.
fn local_servers(settings: &Settings) -> impl Iterator<Item = SocketAddr> {
    let addresses = settings.servers.iter().flat_map(ToSocketAddrs::to_socket_addrs).flatten();
    addresses.filter(|it| UdpSocket::bind((it.ip(), 0)).is_ok())
}

/// Serves queries and the console until Ctrl-C or SIGTERM.
fn serve(args: &Args, settings: Settings) -> Result<(), Failure> {
    let server = args.http.settings()?;
    let runtime = |name: &str| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(settings.threads).thread_stack_size(STACK_BYTES);
        builder.thread_name(name).enable_all().build().map_err(no_threads)
    };
    let (connections, short) = (runtime("connection")?, runtime("short")?);
    if local_servers(&settings).next().is_some() {
        lower_priority()?;
    }
    let (bridge, is_json) = (bridge(&settings)?, args.json);
    let runtimes = Runtimes { analytical: bridge.handle(), short: short.handle().clone() };
    let (certificate, name) = (server.certificates.current(), server.names.first().cloned());
    let listening = move |Listening { console, postgres }: Listening| {
        let scheme =
            if certificate.is_some() && !console.ip().is_loopback() { "https" } else { "http" };
        if is_json {
            let console = format!("{scheme}://{console}/");
            println!("{}", serde_json::json!({ "console": console, "postgres": postgres }));
            return;
        }
        println!("listening console {scheme}://{console}/");
        if let Some(address) = postgres {
            println!("listening postgres {address}");
            if let Some(certificate) = &certificate {
                eprintln!("{}", psql_line(certificate, address, name.as_ref()));
            }
        }
    };
    let serving =
        connections.spawn(pyralog_query::serve(settings, server, runtimes, Box::new(listening)));
    let ended = bridge.run_last(async {
        serving.await.map_err(|error| Failure::new(Status::Failure, error.to_string()))?
    });
    connections.shutdown_background();
    short.shutdown_background();
    match ended {
        Err(failure) if failure.status() == Status::Interrupted => Ok(()),
        ended => ended,
    }
}

/// Returns a psql command line that connects and verifies the certificate.
fn psql_line(certificate: &Certificate, address: SocketAddr, name: Option<&String>) -> String {
    let (host, port) = (certificate.host(address.ip(), name), address.port());
    let authority = certificate.authority.as_ref().and_then(|file| path::absolute(file).ok());
    let authority = authority.map_or("system".to_owned(), |file| file.display().to_string());
    format!(
        "connect with PYRALOG_USER and PYRALOG_PASSWORD set:\n  PGPASSWORD=\"$PYRALOG_PASSWORD\" \
         PGSSLMODE=verify-full PGSSLROOTCERT='{authority}' psql -h {host} -p {port} -U \"$PYRALOG_USER\" pyralog"
    )
}

/// Returns the SQL text to run, or `None` if the interactive shell should start.
fn text(args: &Args) -> Result<Option<String>, Failure> {
    let unreadable =
        |what: &str, error: &io::Error| Failure::usage(format!("cannot read {what}: {error}"));
    if let Some(sql) = &args.sql {
        return Ok(Some(sql.clone()));
    }
    if let Some(path) = &args.file {
        let text = std::fs::read_to_string(path);
        return text.map(Some).map_err(|error| unreadable(&path.display().to_string(), &error));
    }
    if io::stdin().is_terminal() {
        return Ok(None);
    }
    let text = io::read_to_string(io::stdin().lock());
    text.map(Some).map_err(|error| unreadable("standard input", &error))
}

/// Starts the thread pool that runs queries.
fn bridge(settings: &Settings) -> Result<Bridge, Failure> {
    Bridge::start(settings.threads).map_err(no_threads)
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn no_threads(error: io::Error) -> Failure {
    Failure::new(Status::Failure, format!("cannot start threads: {error}"))
}

fn statements(
    args: &Args,
    settings: &Settings,
    sql: &str,
    printer: &mut Printer<impl io::Write>,
) -> Result<(), Failure> {
    let statements = parse(sql)?;
    let Some((last, first)) = statements.split_last() else {
        return Err(Failure::usage("the input contains no statement"));
    };
    let bridge = bridge(settings)?;
    let mut session = LocalSession::new(settings, &bridge, args.database.clone())?;
    let mut run = || {
        for statement in first {
            bridge.run(settings.time, session.run(statement, printer))?;
        }
        match last {
            Statement::Sql(last) if args.follow => {
                let from = if args.existing { FollowFrom::Earliest } else { FollowFrom::Latest };
                bridge.run(None, session.engine.follow(last, from, printer))
            }
            _ => bridge.run(settings.time, session.run(last, printer)),
        }
    };
    let result = run().and(bridge.run(None, session.close()));
    // With --json, a failure is the only document on standard error.
    if result.is_ok() || !args.json {
        report_warnings(&mut session.engine, args.format());
    }
    result
}

/// Prints the warnings of a session to standard error.
fn report_warnings(session: &mut Session, format: Format) {
    for warning in session.take_warnings() {
        if format == Format::Json {
            eprintln!("{}", serde_json::json!({ "warning": warning }));
        } else {
            eprintln!("warning: {}", plain(&warning));
        }
    }
}

/// Prints a failure to standard error, as `pyralog` does.
fn report_failure(args: &Args, failure: &Failure, sql: &str) {
    let log_in = "log in with `pyralog login USER`, or set PYRALOG_USER and PYRALOG_PASSWORD";
    let hint = failure.advice().or(failure.needs_login().then_some(log_in));
    if args.json {
        let error = serde_json::json!({ "error": {
            "status": failure.status().word(),
            "exit_code": failure.status() as u8,
            "message": failure.message(),
            "hint": hint,
        }});
        eprintln!("{error}");
        return;
    }
    let paint = |code: &str, word: &str| {
        if args.is_colored() { format!("\u{1b}[{code}m{word}\u{1b}[0m") } else { word.to_owned() }
    };
    eprintln!("{} {}", paint("1;31", "error:"), plain(failure.message()));
    for line in failure.marked(sql).iter().flat_map(|marked| marked.lines()) {
        eprintln!("  {}", plain(&line.replace('\t', " ")));
    }
    if let Some(hint) = hint {
        eprintln!("{}  {}", paint("36", "hint:"), plain(hint));
    }
}
