//! `pyralog-query`: SQL over logs and files. `pyralog sql` starts it.
#![forbid(unsafe_code)]

mod args;
mod progress;
mod shell;

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::path;
use std::process::ExitCode;

use clap::Parser as _;
use pyralog_auth::tls::Certificate;
use pyralog_engine::limits::STACK_BYTES;
use pyralog_query::output::{Printer, plain};
use pyralog_query::{Bridge, Failure, Listening, Session, Settings, Status, parse, prql};
use terminal_size::{Width, terminal_size_of};

use args::Args;

/// How far queries stand back for other programs of their machine: the log server keeps its pace while they take what is left.
const NICE: i32 = 15;

fn main() -> ExitCode {
    rustix::process::nice(NICE).ok(); // Where it is refused, queries run as others do.
    // Statements are parsed and planned on the calling thread, and the stack of the main thread is too small for that.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run_and_report);
    thread.ok().and_then(|it| it.join().ok()).unwrap_or(ExitCode::FAILURE)
}

fn run_and_report() -> ExitCode {
    let args = Args::parse();
    let Err((failure, sql)) = run(&args) else { return ExitCode::SUCCESS };
    if failure.status() != Status::Ok {
        complain(&args, &failure, &sql);
    }
    ExitCode::from(failure.status() as u8)
}

/// Runs the statements; a failure comes with the text that it is about.
fn run(args: &Args) -> Result<(), (Failure, String)> {
    let plainly = |failure| (failure, String::new());
    let settings = args.settings().map_err(plainly)?;
    if args.http.serve {
        return serve(args, settings).map_err(plainly);
    }
    let (format, stdout) = (args.format(), io::stdout());
    if format.is_binary() && stdout.is_terminal() {
        let failure = Failure::usage("this form is for files, and standard output is a terminal");
        return Err(plainly(failure.hint("add > FILE")));
    }
    let width = terminal_size_of(&stdout).map(|(Width(width), _)| usize::from(width));
    let Some(sql) = text(args).map_err(plainly)? else {
        let complain = |failure: &Failure, sql: &str| complain(args, failure, sql);
        return shell::run(&settings, format, width, complain).map_err(plainly);
    };
    let sql = if args.prql { prql::compile(&sql).map_err(|failure| (failure, sql))? } else { sql };
    let mut printer = Printer::new(stdout.lock(), format, width, settings.rows);
    statements(args, &settings, &sql, &mut printer).map_err(|failure| (failure, sql))
}

/// Serves queries and the console until Ctrl-C.
fn serve(args: &Args, settings: Settings) -> Result<(), Failure> {
    let (server, bridge) = (args.http.settings()?, bridge(&settings)?);
    let (certificate, name) = (server.certificates.current(), server.names.first().cloned());
    let listening = |Listening { console, postgres }: Listening| {
        let scheme =
            if certificate.is_some() && !console.ip().is_loopback() { "https" } else { "http" };
        if args.json {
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
    match bridge.run_last(pyralog_query::serve(settings, server, listening)) {
        Err(failure) if failure.status() == Status::Interrupted => Ok(()),
        ended => ended,
    }
}

/// The command with which psql connects and checks the certificate.
fn psql_line(certificate: &Certificate, address: SocketAddr, name: Option<&String>) -> String {
    let (host, port) = (certificate.host(address.ip(), name), address.port());
    let authority = certificate.authority.as_ref().and_then(|file| path::absolute(file).ok());
    let authority = authority.map_or("system".to_owned(), |file| file.display().to_string());
    format!(
        "connect with PYRALOG_USER and PYRALOG_PASSWORD set:\n  PGPASSWORD=\"$PYRALOG_PASSWORD\" \
         PGSSLMODE=verify-full PGSSLROOTCERT='{authority}' psql -h {host} -p {port} -U \"$PYRALOG_USER\" pyralog"
    )
}

/// The text with the statements; `None` if a person is to type them.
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

/// The threads that queries run on.
fn bridge(settings: &Settings) -> Result<Bridge, Failure> {
    Bridge::start(settings.threads)
        .map_err(|error| Failure::new(Status::Failure, format!("cannot start threads: {error}")))
}

fn statements(
    args: &Args,
    settings: &Settings,
    sql: &str,
    printer: &mut Printer<impl io::Write>,
) -> Result<(), Failure> {
    let statements = parse(sql)?;
    let Some((last, first)) = statements.split_last() else {
        return Err(Failure::usage("there is no statement"));
    };
    let (bridge, mut session) =
        (bridge(settings)?, Session::new(settings.clone())?.with_progress(progress::listener()));
    for statement in first {
        bridge.run(settings.time, session.run(statement, printer))?;
    }
    if args.follow {
        return bridge.run(None, session.follow(last, printer));
    }
    bridge.run(settings.time, session.run(last, printer))
}

/// Prints a failure to standard error, as `pyralog` does.
fn complain(args: &Args, failure: &Failure, sql: &str) {
    let log_in = "`pyralog login USER` logs in, and so do PYRALOG_USER and PYRALOG_PASSWORD";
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
        if args.is_painted() { format!("\u{1b}[{code}m{word}\u{1b}[0m") } else { word.to_owned() }
    };
    eprintln!("{} {}", paint("1;31", "error:"), plain(failure.message()));
    for line in failure.marked(sql).iter().flat_map(|marked| marked.lines()) {
        eprintln!("  {}", plain(&line.replace('\t', " ")));
    }
    if let Some(hint) = hint {
        eprintln!("{}  {}", paint("36", "hint:"), plain(hint));
    }
}
