//! `pyralog cluster`: creates a cluster, shows its status, and changes its members.

mod ring;

use std::path::PathBuf;
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClusterDescription, ClusterMember, ClusterNode, MemberChange, MemberHealth, MemberState,
    MoveSelection,
};
use pyralog_seq::pharaoh::Role;
use pyralog_shard::data_dir::ExpectedOwner;
use pyralog_shard::data_dir::membership::{self, JoiningNode};
use pyralog_shard::data_dir::offline::recover::RecoveryMode;
use pyralog_shard::{DataConfig, ServerConfig};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::{
    ClusterCommand, ClusterInitArgs, ClusterJoinArgs, ClusterNodeArgs, ClusterRemoveArgs,
    ClusterStatusArgs, ClusterTokenArgs,
};
use crate::connect::{connect, explain};
use crate::moves::Mover;
use crate::output::{Output, TextStyle};
use crate::session::Session;
use crate::stopwatch::pause;
use crate::{cluster_recover, inspect};

use ring::RingStatus;

/// The number of times that a running node's data directory is polled for a new token. At the poll interval below, this
/// takes 10 s in total.
const TOKEN_POLL_ATTEMPTS: u32 = 200;
const TOKEN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs one of the `cluster` commands.
///
/// # Errors
/// Fails if the data directory is unusable, or the cluster rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: &ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init(args) => init(session, args),
        ClusterCommand::Join(args) => join(session, args),
        ClusterCommand::Token(args) => token(session, args),
        ClusterCommand::Status(args) => status(session, args),
        ClusterCommand::Drain(args) => change(session, args, MemberChange::Drain),
        ClusterCommand::Undrain(args) => change(session, args, MemberChange::Undrain),
        ClusterCommand::Remove(args) => remove(session, args),
        ClusterCommand::Rebalance(args) => Mover::connect(session, &args.client)?.rebalance(args),
        ClusterCommand::Moves(args) => Mover::connect(session, &args.client)?.show_moves(),
        ClusterCommand::Recover(args) => {
            let mode = if args.force { RecoveryMode::Force } else { RecoveryMode::DryRun };
            cluster_recover::run(session.output, &data_dir(session, args.data_dir.as_ref())?, mode)
        }
    }
}

fn init(session: &Session, args: &ClusterInitArgs) -> Result<(), Failure> {
    let (server, data) = (session.settings()?.server, data_dir(session, args.data_dir.as_ref())?);
    let owner = ExpectedOwner { node: server.node_id, cluster: server.cluster_id };
    if let Some(catalog) = inspect::catalog(&data) {
        membership::check_founding_catalog(&catalog).map_err(Failure::failed)?;
    }
    let founded =
        membership::found_as(&data, owner).map_err(|error| Failure::failed(error.to_string()))?;
    let output = session.output;
    if output.json() {
        return output.document(&json!({
            "cluster": founded.identity.cluster_id,
            "node": founded.identity.node_id,
            "token": founded.token,
        }));
    }
    let (done, data) = (output.paint(TextStyle::Good, "began"), data.display());
    output.line(&format!("{done} a cluster with the node in {data}\n"))?;
    output.line(&format!("Start it:          pyralog serve --data-dir {data}"))?;
    print_join_command(output, &reachable(&server), &founded.token)?;
    warn_of_loopback(output, &server);
    Ok(())
}

fn print_join_command(output: Output, address: &str, token: &str) -> Result<(), Failure> {
    output.line(&format!(
        "Add another node:  pyralog cluster join --server {address} --token {token} --data-dir NEW_DIR"
    ))
}

fn token(session: &Session, args: &ClusterTokenArgs) -> Result<(), Failure> {
    let (server, data) = (session.settings()?.server, data_dir(session, args.data_dir.as_ref())?);
    let read = || membership::token(&data).map_err(|error| Failure::failed(error.to_string()));
    let mut token = read()?;
    if args.new {
        let (client, before) = (connect(session, &args.client)?.client, token.clone());
        client.renew_token().map_err(|error| explain(&error))?;
        // Poll the data directory, because the local node receives the new token only with the next message from the
        // leader.
        for _ in 0..TOKEN_POLL_ATTEMPTS {
            token = read()?;
            if token != before {
                break;
            }
            pause(TOKEN_POLL_INTERVAL);
        }
        if token == before {
            return Err(Failure::failed(
                "a new token was created, but this node has not received it",
            )
            .hint("start the node, then run the command again without --new"));
        }
    }
    if token.is_empty() {
        return Err(Failure::failed("the node has not received a token yet: start the node"));
    }
    if session.output.json() {
        return session.output.document(&json!({ "token": token }));
    }
    let address = args.client.server.first().cloned().unwrap_or_else(|| reachable(&server));
    print_join_command(session.output, &address, &token)
}

/// Returns the address at which clients on other machines can reach the server, according to its settings.
fn reachable(server: &ServerConfig) -> String {
    let port = server.listen.port();
    let host = server.advertised.clone().unwrap_or_else(|| match server.listen.ip() {
        ip if ip.is_unspecified() => "THIS_HOST".to_owned(),
        ip => ip.to_string(),
    });
    format!("{host}:{port}")
}

fn warn_of_loopback(output: Output, server: &ServerConfig) {
    let listen = server.cluster.listen;
    if listen.ip().is_loopback() {
        output.note(&format!(
            "\n{} nodes on other machines cannot reach {listen}: start this node with --set cluster.listen=ADDRESS:{}",
            output.paint_note(TextStyle::Caution, "note:"),
            listen.port()
        ));
    }
}

fn join(session: &Session, args: &ClusterJoinArgs) -> Result<(), Failure> {
    let (server, data) = (session.settings()?.server, data_dir(session, args.data_dir.as_ref())?);
    let failed = |error: pyralog_shard::DataDirError| Failure::failed(error.to_string());
    let role = args.role.as_ref().and_then(|role| role.parse().ok()).unwrap_or(server.role);
    let token = args.token.clone().or_else(|| std::env::var("PYRALOG_JOIN_TOKEN").ok());
    let token = token.ok_or_else(|| Failure::usage("pass --token, or set PYRALOG_JOIN_TOKEN"))?;
    let joining = JoiningNode::begin(&data).map_err(failed)?;
    let node = ClusterNode {
        node: joining.node(),
        name: server.node_name.clone(),
        rack: server.cluster.rack.clone(),
        address: server.cluster.address(),
        shards: Vec::new(),
        key: joining.key(),
        level: membership::FEATURE_LEVEL,
    };
    let client = connect(session, &args.client)?.client;
    let joined = if role.stores_records() {
        client.join_cluster(token.trim(), node)
    } else {
        client.join_obelisk(token.trim(), node)
    };
    let joined = joined.map_err(|error| explain(&error))?;
    let (node, count) = (joining.node(), joined.members.len());
    joining.finish_as(role, &joined).map_err(failed)?;
    let output = session.output;
    if output.json() {
        return output
            .document(&json!({ "cluster": joined.cluster, "node": node, "slot": joined.slot }));
    }
    let (done, data) = (output.paint(TextStyle::Good, "joined"), data.display());
    output.line(&format!("{done} a cluster of {count} nodes\n"))?;
    let flag = if role == Role::All { String::new() } else { format!(" --role {role}") };
    output.line(&format!("Start the node:  pyralog serve --data-dir {data}{flag}"))
}

pub(crate) fn data_dir(session: &Session, given: Option<&PathBuf>) -> Result<PathBuf, Failure> {
    match (given, session.settings()?.server.data) {
        (Some(data), _) => Ok(data.clone()),
        (None, DataConfig::Dir(data)) => Ok(data),
        (None, DataConfig::MemoryOnly { .. }) => {
            Err(Failure::usage("a cluster node must store its records on disk: specify --data-dir"))
        }
    }
}

fn status(session: &Session, args: &ClusterStatusArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let cluster = connected.client.describe_cluster().map_err(|error| explain(&error))?;
    let ring = RingStatus::fetch(&connected, &cluster);
    print(session.output, &connected.client, &cluster, ring.as_ref())
}

fn change(session: &Session, args: &ClusterNodeArgs, change: MemberChange) -> Result<(), Failure> {
    let client = connect(session, &args.client)?.client;
    let cluster = client.describe_cluster().map_err(|error| explain(&error))?;
    let changed = client.change_member(find(&cluster, &args.node)?, change);
    print(session.output, &client, &changed.map_err(|error| explain(&error))?, None)
}

fn remove(session: &Session, args: &ClusterRemoveArgs) -> Result<(), Failure> {
    let mover = Mover::connect(session, &args.client)?;
    let node = find(&mover.cluster, &args.node)?;
    let is_running = |it: &ClusterMember| it.node.node == node && it.health == MemberHealth::Alive;
    if mover.cluster.members.iter().any(is_running) {
        mover.execute(&mover.list(MoveSelection::Retire { node })?, &args.limit)?;
    }
    let changed = mover.client.change_member(node, MemberChange::Remove);
    print(session.output, &mover.client, &changed.map_err(|error| explain(&error))?, None)
}

/// Returns the id of the node whose name or id is `called`.
///
/// # Errors
/// Fails if no node or more than one node matches.
pub(crate) fn find(cluster: &ClusterDescription, called: &str) -> Result<u64, Failure> {
    let is_it = |member: &&ClusterMember| {
        member.node.name == called || member.node.node.to_string() == called
    };
    let mut found = cluster.members.iter().filter(is_it);
    match (found.next(), found.next()) {
        (Some(member), None) => Ok(member.node.node),
        (Some(_), Some(_)) => Err(Failure::usage(format!("several nodes are called {called}"))
            .hint("`pyralog cluster status` shows their ids")),
        (None, _) => Err(Failure::usage(format!("no node is called {called}"))
            .hint("`pyralog cluster status` shows their names and ids")),
    }
}

/// Returns the display name of a node: its name if that is unique, otherwise its id.
pub(crate) fn name_of(cluster: &ClusterDescription, node: u64) -> String {
    let name = |member: &ClusterMember| member.node.name.clone();
    let found = cluster.members.iter().find(|member| member.node.node == node).map(name);
    let is_unique = |name: &String| find(cluster, name).is_ok();
    found.filter(is_unique).unwrap_or_else(|| node.to_string())
}

/// Returns whether a member is an obelisk node. Every other member belongs to a copyset.
pub(crate) fn is_obelisk(cluster: &ClusterDescription, member: &ClusterMember) -> bool {
    !cluster.groups.iter().skip(1).any(|copyset| copyset.nodes.contains(&member.node.node))
}

fn print(
    output: Output,
    client: &Client,
    cluster: &ClusterDescription,
    ring: Option<&RingStatus>,
) -> Result<(), Failure> {
    // If this request fails, the members are listed without versions and problems.
    let health = client.describe_health().unwrap_or_default();
    let problem = |member: &ClusterMember| {
        health.member(member.node.node).map(|it| it.problem.as_str()).filter(|it| !it.is_empty())
    };
    let version = |member: &ClusterMember| {
        health.member(member.node.node).map(|it| it.version.as_str()).filter(|it| !it.is_empty())
    };
    if output.json() {
        let members = cluster.members.iter().map(|it| {
            let mut member = member_json(it, problem(it), version(it));
            member["obelisk"] = is_obelisk(cluster, it).into();
            member
        });
        let members: Vec<Value> = members.collect();
        let groups = cluster.groups.iter().map(|group| {
            json!({
                "group": group.group,
                "leader": group.leader,
                "nodes": group.nodes,
                "partitions": group.partitions,
            })
        });
        let groups: Vec<Value> = groups.collect();
        let mut status =
            json!({ "cluster": cluster.cluster, "members": members, "groups": groups });
        if let Some(ring) = ring {
            status["ring"] = ring.json();
        }
        return output.document(&status);
    }
    let leader = cluster.groups.first().and_then(|global| global.leader);
    let row = |member: &ClusterMember| {
        let role = match member {
            _ if leader == Some(member.node.node) => "leader",
            _ if member.is_voter => "voter",
            _ if is_obelisk(cluster, member) => "obelisk",
            _ => "learner",
        };
        vec![
            member.node.name.clone(),
            member.node.node.to_string(),
            problem(member).unwrap_or(state(member)).to_owned(),
            role.to_owned(),
            member.node.address.clone(),
            member.node.rack.clone(),
            version(member).unwrap_or("-").to_owned(),
        ]
    };
    let rows: Vec<_> = cluster.members.iter().map(row).collect();
    output.table_without(
        &["RACK", "ID"],
        &["NAME", "ID", "STATE", "ROLE", "ADDRESS", "RACK", "VERSION"],
        &rows,
    )?;
    ring.map_or(Ok(()), |ring| ring.print(output))
}

/// Returns a one-word summary of a member's health and state.
fn state(member: &ClusterMember) -> &'static str {
    match (member.health, member.state) {
        (MemberHealth::Gone, _) => "stopped",
        (MemberHealth::Silent, _) => "silent",
        (MemberHealth::Unknown, _) => "unknown",
        (MemberHealth::Alive, MemberState::Joining) => "joining",
        (MemberHealth::Alive, MemberState::Draining) => "draining",
        (MemberHealth::Alive, MemberState::Active) => "ok",
    }
}

fn member_json(member: &ClusterMember, problem: Option<&str>, version: Option<&str>) -> Value {
    let health = match member.health {
        MemberHealth::Unknown => "unknown",
        MemberHealth::Alive => "alive",
        MemberHealth::Silent => "silent",
        MemberHealth::Gone => "gone",
    };
    let state = match member.state {
        MemberState::Joining => "joining",
        MemberState::Active => "active",
        MemberState::Draining => "draining",
    };
    json!({
        "node": member.node.node,
        "slot": member.slot,
        "name": member.node.name,
        "rack": member.node.rack,
        "address": member.node.address,
        "state": state,
        "health": health,
        "problem": problem,
        "voter": member.is_voter,
        "version": version,
    })
}
