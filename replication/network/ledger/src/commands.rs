//! The commands under `pyralog network ledger`.

use std::path::PathBuf;

use pyralog_formats::proof::{NodeKey, PublicKey};
use pyralog_formats::quantity::duration_exact;
use pyralog_network_ledger_protocol::{Action, LedgerState, Membership, Motion, Profile};
use pyralog_network_program::cluster::{ClusterArgs, explain};
use pyralog_network_program::{Failure, Status, files, print, random, until_stopped};
use serde_json::{Value, json};

use crate::genesis::{checked_rule, parse_key, read_key};
use crate::logs::LedgerLogs;
use crate::service::{self, RunArgs};

/// The bytes of a file with a rule or with evidence. Both are far smaller, and get their own errors below this limit.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Agree on one order of records with other organizations, some of which may lie
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print the public key of a member's key file
    Key {
        /// The key file
        file: PathBuf,
        /// Create the file, with a new secret key
        #[arg(long)]
        create: bool,
    },
    /// Take part in a ledger until stopped
    ///
    /// For a ledger named NAME, append records to the log NAME.outbox of your cluster, and read the agreed records from the log
    /// NAME.
    Run(Box<RunArgs>),
    /// Show the members, their stake and the open votes, as your cluster has stored them
    Status {
        /// The ledger
        #[command(flatten)]
        ledger: LedgerArgs,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Vote for a change, which takes effect when more than two thirds of the stake has voted for exactly the same change
    #[command(subcommand)]
    Vote(VoteCommand),
    /// Submit evidence that a member has forked a log whose checkpoints it publishes, which removes its stake
    Report {
        /// The ledger
        #[command(flatten)]
        ledger: LedgerArgs,
        /// The evidence file that `pyralog audit` has written
        evidence: PathBuf,
    },
}

/// The subject of a vote.
#[derive(Debug, clap::Subcommand)]
pub enum VoteCommand {
    /// Vote to admit or remove a member, or to change its stake or its address
    Member {
        #[command(flatten)]
        ledger: LedgerArgs,
        /// The name of the member
        name: String,
        /// Its new stake; 0 removes the member
        #[arg(long)]
        stake: u64,
        /// Its public key, if it is new
        #[arg(long, value_name = "HEX", value_parser = parse_key)]
        key: Option<PublicKey>,
        /// Its address, if it is new or has moved
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
    },
    /// Vote for the rule that records must pass
    Rule {
        #[command(flatten)]
        ledger: LedgerArgs,
        /// A Batuta file that defines `accept?`
        #[arg(required_unless_present = "none")]
        file: Option<PathBuf>,
        /// Vote to accept every record
        #[arg(long, conflicts_with = "file")]
        none: bool,
    },
}

/// The arguments that select a ledger in the user's cluster.
#[derive(Debug, clap::Args)]
pub struct LedgerArgs {
    /// The name of the ledger
    ledger: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl LedgerArgs {
    async fn open(&self) -> Result<(LedgerLogs, LedgerState), Failure> {
        let logs = LedgerLogs::new(&self.cluster.connect().await?, &self.ledger);
        let state = Box::pin(logs.state()).await?;
        Ok((logs, state))
    }
}

/// Runs a command.
///
/// # Errors
/// Returns the failure that the program prints.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Key { file, create } => {
            if create {
                files::create_secret(&file, &NodeKey::from_seed(&random()).encode())?;
            }
            print(read_key(&file)?.public())
        }
        Command::Run(arguments) => until_stopped(Box::pin(service::run(*arguments))).await,
        Command::Status { ledger, json: true } => print(status_json(&ledger.open().await?.1)),
        Command::Status { ledger, json: false } => print_status(&ledger.open().await?.1),
        Command::Vote(subject) => Box::pin(vote(subject)).await,
        Command::Report { ledger, evidence } => {
            let evidence = files::read(&evidence, FILE_BYTES_MAX)?;
            let (logs, state) = ledger.open().await?;
            let invalid = |reason| Failure::new(Status::VerificationFailed, reason);
            let offenders = state.check_fork(&evidence).map_err(invalid)?;
            let offenders = offenders.into_iter().filter_map(|it| state.member(it));
            let names: Vec<_> = offenders.map(|it| it.profile.name.as_str()).collect();
            Box::pin(logs.act(&Action::Fork(evidence))).await.map_err(explain)?;
            print(format!("submitted the evidence against {}", names.join(", ")))
        }
    }
}

async fn vote(subject: VoteCommand) -> Result<(), Failure> {
    let (VoteCommand::Member { ledger, .. } | VoteCommand::Rule { ledger, .. }) = &subject;
    let (logs, state) = ledger.open().await?;
    let motion = match subject {
        VoteCommand::Member { name, stake, key, address, .. } => {
            let known = state.named(&name).map(|it| &it.profile);
            let key = key.map(Into::into).or(known.map(|it| it.key));
            let Some((key, address)) = key.zip(address.or(known.map(|it| it.address.clone())))
            else {
                return Err(Failure::usage(format!("the ledger has no member named {name}"))
                    .hint("to admit a new member, pass --key and --address"));
            };
            Motion::Member(Profile { name, key, address }, stake)
        }
        VoteCommand::Rule { file: None, .. } => Motion::Rule(None),
        VoteCommand::Rule { file: Some(file), .. } => {
            let source = checked_rule(&files::read_text(&file, FILE_BYTES_MAX)?);
            let invalid = |reason| Failure::usage(format!("{}: {reason}", file.display()));
            Motion::Rule(Some(source.map_err(invalid)?))
        }
    };
    state.check_motion(&motion).map_err(Failure::usage)?;
    let note = if state.is_in_effect(&motion) { ", which is already in effect" } else { "" };
    let description = describe(&motion);
    logs.act(&Action::Vote(motion)).await.map_err(explain)?;
    print(format!("submitted a vote for {description}{note}"))
}

pub(crate) fn print_status(state: &LedgerState) -> Result<(), Failure> {
    let LedgerState { id, height, records, events, .. } = state;
    let unbonding = duration_exact(std::time::Duration::from_millis(state.unbonding_ms));
    print(format!("ledger {id}"))?;
    print(format!("blocks: {}, records: {records}, events: {events}", height - 1))?;
    print(format!(
        "unbonding period: {unbonding}, {}\n",
        describe(&Motion::Rule(state.rule.clone()))
    ))?;
    let row = |it: &Membership| {
        let Profile { name, address, .. } = it.profile.clone();
        vec![
            name,
            standing(it).to_owned(),
            it.stake.to_string(),
            unbonding_stake(it).to_string(),
            address,
        ]
    };
    let rows: Vec<_> = state.members.iter().map(row).collect();
    let header = ["MEMBER", "STATUS", "STAKE", "UNBONDING", "ADDRESS"];
    let is_numeric = |column| matches!(column, 2 | 3);
    pyralog_text::table::lines(&header, &rows, None, is_numeric).iter().try_for_each(print)?;
    for member in &state.members {
        for motion in &member.votes {
            print(format!("{} votes for {}", member.profile.name, describe(motion)))?;
        }
    }
    Ok(())
}

fn status_json(state: &LedgerState) -> Value {
    let member = |it: &Membership| {
        let Profile { name, key, address } = &it.profile;
        json!({
            "name": name, "key": key.to_string(), "address": address, "status": standing(it),
            "stake": it.stake, "unbonding": unbonding_stake(it), "outbox_offset": it.cursors[0].offset,
            "votes": it.votes.iter().map(Motion::to_json).collect::<Value>(),
        })
    };
    json!({
        "id": state.id.to_string(), "blocks": state.height - 1, "last_block": state.previous.to_string(),
        "records": state.records, "events": state.events, "unbonding_ms": state.unbonding_ms,
        "rule": state.rule, "members": state.members.iter().map(member).collect::<Value>(),
    })
}

fn describe(motion: &Motion) -> String {
    match motion {
        Motion::Member(Profile { name, .. }, 0) => format!("the removal of {name}"),
        Motion::Member(Profile { name, key, address }, stake) => {
            format!("{name} with stake {stake}, address {address} and key {key}")
        }
        Motion::Rule(None) => "no rule".to_owned(),
        Motion::Rule(Some(source)) => format!("a rule of {} bytes", source.len()),
    }
}

fn standing(member: &Membership) -> &'static str {
    match member {
        Membership { stake: 1.., .. } => "active",
        Membership { is_slashed: true, .. } => "slashed",
        Membership { unbonding: Some(_), .. } => "unbonding",
        _ => "removed",
    }
}

fn unbonding_stake(member: &Membership) -> u64 {
    member.unbonding.as_ref().map_or(0, |it| it.stake)
}
