//! The `pyralog` binary, which contains the server (`pyralog serve`) and the command line.
//!
//! `main` parses the arguments, runs the command and converts its result into an exit code. Every command is a module
//! with a `run` function that returns a `Failure` instead of printing it.
#![forbid(unsafe_code)]

mod account;
mod args;
mod audit;
mod backup;
mod bench;
mod cluster_command;
mod cluster_recover;
mod config_command;
mod connect;
mod consume;
mod credentials;
mod doctor;
mod group;
mod host;
mod id_command;
mod id_marks;
mod inspect;
mod key_command;
mod kv;
mod lease;
mod limits;
mod log_command;
mod migrate;
mod model;
mod moves;
mod notary;
mod obelisk_command;
mod output;
mod partition_command;
mod produce;
mod programs;
mod progress;
mod quickstart;
mod restore;
mod serve;
mod session;
mod settings;
mod status;
mod stopwatch;
mod submit;
mod tls_command;
mod top;
mod txn;

use std::process::ExitCode;

use clap::CommandFactory;
use pyralog_text::exit::{Failure, Status};

use args::{Cli, Command, CompletionsArgs, GlobalArgs};
use output::Output;
use pyralog_client::ChangeAccount;
use session::Session;

fn main() -> ExitCode {
    let cli = Cli::from_arguments();
    let output = Output::new(cli.global.json, cli.global.color);
    let outcome = Session::open(&cli.global, output)
        .and_then(|session| run(cli.command, &cli.global, session));
    let status = match outcome {
        Ok(()) => Status::Ok,
        Err(failure) => {
            output.failure(&failure);
            failure.status()
        }
    };
    ExitCode::from(status)
}

fn run(command: Command, global: &GlobalArgs, mut session: Session) -> Result<(), Failure> {
    session.has_overall_timeout = command.is_brief();
    match command {
        Command::Serve(args) => serve::run(session, args),
        Command::Log(command) => log_command::run(&session, command),
        Command::Produce(args) => produce::run(&session, &args),
        Command::Consume(args) => consume::run(&session, args),
        Command::Sql(args) => programs::sql(&session, global, args),
        Command::Batuta(args) => programs::batuta(&session, args),
        Command::Network(args) => programs::network(&session, args),
        Command::Search(args) => programs::sql(&session, global, args.into()),
        Command::Example(args) => programs::sql(&session, global, args.into()),
        Command::Model(command) => model::run(&session, &command),
        Command::Kv(command) => kv::run(&session, &command),
        Command::Group(command) => group::run(&session, &command),
        Command::Txn(command) => txn::run(&session, &command),
        Command::Lease(command) => lease::run(&session, &command),
        Command::User(command) => account::user(session, command),
        Command::Role(command) => account::role(&session, command),
        Command::Token(command) => account::token(&session, command),
        Command::Grant(args) => account::grant(&session, &args, ("granted", ChangeAccount::Grant)),
        Command::Revoke(args) => {
            account::grant(&session, &args, ("revoked", ChangeAccount::Revoke))
        }
        Command::Login(args) => account::login(&session, &args),
        Command::Logout(args) => account::logout(&session, &args.client),
        Command::Whoami(args) => account::whoami(&session, &args.client),
        Command::Migrate(command) => migrate::run(&session, &command),
        Command::Cluster(command) => cluster_command::run(&session, &command),
        Command::Partition(command) => partition_command::run(&session, &command),
        Command::Id(command) => id_command::run(&session, &command),
        Command::Obelisk(command) => obelisk_command::run(&session, &command),
        Command::Tls(command) => tls_command::run(session, &command),
        Command::Key(args) => key_command::run(session, args),
        Command::Notarize(args) => notary::notarize(&session, &args),
        Command::Submit(args) => submit::run(session.output, &args),
        Command::Audit(args) => audit::run(&session, &args),
        Command::Verify(args) => notary::verify(session.output, &args),
        Command::Status(args) => status::run(&session, &args),
        Command::Top(args) => top::run(&session, &args),
        Command::Backup(args) => backup::run(&session, &args),
        Command::Restore(args) => restore::run(&session, &args),
        Command::Inspect(args) => inspect::run(&session, &args),
        Command::Quickstart(args) => quickstart::run(&session, &args),
        Command::Bench(args) => bench::run(session.output, &args),
        Command::Doctor(args) => doctor::run(session, args),
        Command::Config(command) => config_command::run(session, command),
        Command::Completions(args) => completions(session.output, &args),
    }
}

fn completions(output: Output, args: &CompletionsArgs) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "pyralog", &mut script);
    output.bytes(&script)
}
