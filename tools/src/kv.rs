//! `pyralog kv`: manages key-value spaces and their keys.

use std::io::{self, IsTerminal as _, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use pyralog_client::blocking::{Client, Space};
use pyralog_client::{ClientError, CreateSpace, Durability, KeyChange, SpaceConfig, SpaceInfo};
use pyralog_formats::quantity::{bytes_human, count_human, counted, duration_exact, size_exact};
use pyralog_http::json_record::bytes_field;
use pyralog_log::limits::VALUE_BYTES_MAX;
use pyralog_text::exit::{Failure, Status};
use serde_json::{Map, Value, json};

use crate::args::{
    ClientArgs, KvAlterArgs, KvCommand, KvCreateArgs, KvKeyArgs, KvPrefixArgs, KvPutArgs,
    KvSpaceArgs,
};
use crate::connect::{connect, explain};
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;

/// Runs one of the `kv` commands.
///
/// # Errors
/// Fails if the key-value space or the key does not exist, or if the server rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: &KvCommand) -> Result<(), Failure> {
    match command {
        KvCommand::Create(args) => create(session, args),
        KvCommand::Alter(args) => alter(session, args),
        KvCommand::List(args) => list(session, args),
        KvCommand::Get(args) => get(session, args),
        KvCommand::Put(args) => put(session, args),
        KvCommand::Del(args) => delete(session, args),
        KvCommand::Scan(args) => scan(session, args),
        KvCommand::Stats(args) => stats(session, args),
        KvCommand::Watch(args) => watch(session, args),
    }
}

fn explain_result<T>(outcome: Result<T, ClientError>) -> Result<T, Failure> {
    outcome.map_err(|error| explain(&error))
}

fn find(session: &Session, args: &KvSpaceArgs) -> Result<(Client, SpaceInfo), Failure> {
    let (client, name) = (connect(session, &args.client)?.client, &args.name);
    let found = explain_result(client.list_spaces())?.into_iter().find(|space| space.name == *name);
    let unknown = Failure::failed(format!("there is no space {name}")).hint(format!(
        "`pyralog kv list` lists the existing spaces; `pyralog kv create {name}` creates this one"
    ));
    Ok((client, found.ok_or(unknown)?))
}

fn open(session: &Session, args: &KvSpaceArgs) -> Result<Space, Failure> {
    explain_result(find(session, args)?.0.space(&args.name))
}

fn changed(args: &KvAlterArgs, old: SpaceConfig) -> SpaceConfig {
    SpaceConfig {
        memory_bytes: args.memory.unwrap_or(old.memory_bytes),
        evict: args.evict.unwrap_or(old.evict),
        ttl_ms: args.ttl.unwrap_or(old.ttl_ms),
        database: args.database.or(old.database),
    }
}

fn time_to_live(config: SpaceConfig) -> Option<String> {
    (config.ttl_ms > 0).then(|| duration_exact(Duration::from_millis(config.ttl_ms)))
}

fn space_json(space: &SpaceInfo) -> Value {
    json!({
        "name": space.name,
        "partitions": space.partitions,
        "durability": space.durability.to_string(),
        "memory_bytes_max": space.config.memory_bytes,
        "evict": space.config.evict.word(),
        "ttl_ms": space.config.ttl_ms,
        "database": space.config.database,
    })
}

fn show(output: Output, done: &str, space: &SpaceInfo) -> Result<(), Failure> {
    if output.json() {
        return output.document(&space_json(space));
    }
    let mut facts = vec![
        counted(space.partitions.into(), "partition"),
        match space.durability {
            Durability::Memory => "in memory only".to_owned(),
            level => level.to_string(),
        },
        format!(
            "at most {}, eviction {}",
            size_exact(space.config.memory_bytes),
            space.config.evict
        ),
    ];
    facts.extend(time_to_live(space.config).map(|ttl| format!("time to live {ttl}")));
    facts.extend(space.config.database.map(|number| format!("database {number}")));
    let done = output.paint(TextStyle::Good, done);
    output.line(&format!("{done} {} ({})", space.name, facts.join(", ")))
}

fn create(session: &Session, args: &KvCreateArgs) -> Result<(), Failure> {
    let KvSpaceArgs { name, client } = &args.rest.space;
    let defaults = CreateSpace::new(name, changed(&args.rest, SpaceConfig::default()));
    let create = CreateSpace {
        partitions: args.partitions.unwrap_or(0),
        durability: args.durability.map_or(defaults.durability, Into::into),
        master: args.encrypt.clone(),
        ..defaults
    };
    let client = connect(session, client)?.client;
    let created = explain_result(match args.replicas {
        Some(replicas) => client.create_replicated_space(create, replicas),
        None => client.create_space(create),
    })?;
    show(session.output, "created", &created)
}

fn alter(session: &Session, args: &KvAlterArgs) -> Result<(), Failure> {
    let (client, mut space) = find(session, &args.space)?;
    space.config = changed(args, space.config);
    explain_result(client.alter_space(&space.name, space.config))?;
    show(session.output, "altered", &space)
}

fn list(session: &Session, args: &ClientArgs) -> Result<(), Failure> {
    let (spaces, output) =
        (explain_result(connect(session, args)?.client.list_spaces())?, session.output);
    if output.json() {
        return output.document(&spaces.iter().map(space_json).collect());
    }
    if spaces.is_empty() {
        return output.line("no spaces: `pyralog kv create NAME` creates one");
    }
    let row = |space: &SpaceInfo| {
        vec![
            space.name.clone(),
            space.config.database.map_or_default(|number| number.to_string()),
            space.partitions.to_string(),
            space.durability.to_string(),
            size_exact(space.config.memory_bytes),
            space.config.evict.to_string(),
            time_to_live(space.config).unwrap_or_default(),
        ]
    };
    let header = ["NAME", "DATABASE", "PARTITIONS", "DURABILITY", "MEMORY", "EVICT", "TTL"];
    output.table(&header, &spaces.iter().map(row).collect::<Vec<_>>())
}

fn stats(session: &Session, args: &KvSpaceArgs) -> Result<(), Failure> {
    let ((client, space), output) = (find(session, args)?, session.output);
    let stats = explain_result(client.space(&space.name).and_then(|space| space.stats()))?.named();
    if output.json() {
        let mut all = space_json(&space);
        let numbers = stats.into_iter().map(|(name, number)| (name.to_owned(), number.into()));
        all["stats"] = numbers.collect::<Map<_, _>>().into();
        return output.document(&all);
    }
    show(output, "space", &space)?;
    stats.into_iter().try_for_each(|(name, number)| {
        let (name, number) = match name.strip_suffix("_bytes") {
            Some(name) => (name, bytes_human(number)),
            None => (name, count_human(number)),
        };
        output.line(&format!("{:<18} {number:>13}", name.replace('_', " ")))
    })
}

/// Prints one line of JSON: a binary field, encoded as in the output of `consume`, followed by the fields in `rest`.
fn json_line(
    output: Output,
    (name, bytes): (&str, Option<&[u8]>),
    rest: &str,
) -> Result<(), Failure> {
    let mut line = b"{".to_vec();
    bytes_field(name, bytes, &mut line);
    output.bytes(&[&line, rest.as_bytes(), b"}\n"].concat())
}

fn no_key(args: &KvKeyArgs) -> Failure {
    Failure::new(
        Status::NoSuchKey,
        format!("{} has no key {}", args.space.name, args.key.display()),
    )
}

fn get(session: &Session, args: &KvKeyArgs) -> Result<(), Failure> {
    let found = explain_result(open(session, &args.space)?.get_versioned(args.key.as_bytes()))?;
    let (value, output) = (found.value.ok_or_else(|| no_key(args))?, session.output);
    if output.json() {
        return json_line(
            output,
            ("value", Some(&value)),
            &format!(",\"version\":{}", found.version),
        );
    }
    output.bytes(&[&value, &b"\n"[..]].concat())
}

fn standard_input() -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::usage("no value was given")
            .hint("pass the value after the key, or pipe it to standard input"));
    }
    let mut value = Vec::new();
    let read = io::stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value);
    read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        let most = size_exact(VALUE_BYTES_MAX as u64);
        return Err(Failure::usage(format!("the value exceeds the maximum size of {most}"))
            .hint("split the value over several keys"));
    }
    Ok(value)
}

fn put(session: &Session, args: &KvPutArgs) -> Result<(), Failure> {
    let value = args.value.as_ref().map_or_else(standard_input, |it| Ok(it.as_bytes().to_vec()))?;
    let (space, key) = (open(session, &args.at.space)?, args.at.key.as_bytes());
    let ttl = args.ttl.map(Duration::from_millis);
    let Some(version) = args.if_version else { return explain_result(space.put(key, &value, ttl)) };
    explain_result(space.put_if(key, version, &value, ttl))?.map(drop).ok_or_else(|| {
        Failure::failed(format!("the version of {} is not {version}", args.at.key.display()))
            .hint("nothing was changed; `pyralog kv get --json` shows its version")
    })
}

fn delete(session: &Session, args: &KvKeyArgs) -> Result<(), Failure> {
    let was_there = explain_result(open(session, &args.space)?.delete(args.key.as_bytes()))?;
    if was_there { Ok(()) } else { Err(no_key(args)) }
}

fn scan(session: &Session, args: &KvPrefixArgs) -> Result<(), Failure> {
    let (space, output, mut next) = (open(session, &args.space)?, session.output, Some(0));
    while let Some(cursor) = next {
        let page = explain_result(space.scan(args.prefix.as_bytes(), cursor))?;
        for key in &page.keys {
            if output.json() {
                json_line(output, ("key", Some(key)), "")?;
            } else {
                output.line(&plain(&String::from_utf8_lossy(key)))?;
            }
        }
        next = page.next;
    }
    Ok(())
}

fn watch(session: &Session, args: &KvPrefixArgs) -> Result<(), Failure> {
    let (mut watcher, output) =
        (explain_result(open(session, &args.space)?.watch())?, session.output);
    output.note(&format!("watching {}", args.space.name));
    loop {
        for change in explain_result(watcher.changes())? {
            let (word, key) = match &change {
                KeyChange::Set(key) => ("set", Some(&key[..])),
                KeyChange::Removed(key) => ("removed", Some(&key[..])),
                KeyChange::Flushed => ("flushed", None),
            };
            match key {
                Some(key) if !key.starts_with(args.prefix.as_bytes()) => {}
                _ if output.json() => {
                    json_line(output, ("key", key), &format!(",\"change\":\"{word}\""))?;
                }
                Some(key) => {
                    output.line(&format!("{word} {}", plain(&String::from_utf8_lossy(key))))?;
                }
                None => output.line(word)?,
            }
        }
    }
}
