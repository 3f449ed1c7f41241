//! The commands of a member. They make no connection, so the member chooses how to reach the gateway.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_client::Timestamp;
use pyralog_formats::hex::to_hex;
use pyralog_network_program::{Failure, files, print, random};
use pyralog_network_snark_circuit::{Element, MEMBERS_MAX, MemberTree, ProvingKey, Witness};

use crate::rules::{Envelope, GroupFile, Rules, Submission, VALUE_BYTES_MAX, parse_element};
use crate::to_json;

/// The prefix prevents a secret from being accepted as a public identity.
const SECRET_PREFIX: &str = "pyralog-anonymous-secret:";

/// The size of any file that this module reads. A full group and the proving key take half of it.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub struct ProveArgs {
    /// The file that the gateway returns for GET /group
    group: PathBuf,
    /// The member's secret file; the number of used slots is stored in FILE.slots
    #[arg(long, value_name = "FILE")]
    identity: PathBuf,
    /// Use this slot, from 1 to the limit, instead of the next one; a gateway can link two submissions with the same slot
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    slot: Option<u16>,
}

/// The latest period of each group, and the highest slot that was used in it.
type UsedSlots = BTreeMap<String, (u64, u16)>;

pub(crate) fn identity(file: &Path) -> Result<(), Failure> {
    if !file.exists() {
        let secret = to_hex(&Element::from_digest(&random()).encode());
        files::create_secret(file, format!("{SECRET_PREFIX}{secret}\n").as_bytes())?;
    }
    print(to_hex(&read_secret(file)?.identity().encode()))
}

pub(crate) fn prove(arguments: &ProveArgs) -> Result<(), Failure> {
    let (secret, text) =
        (read_secret(&arguments.identity)?, files::read_text(&arguments.group, FILE_BYTES_MAX)?);
    let invalid = || Failure::failed(format!("{} is not a group file", arguments.group.display()));
    let (rules, key, tree, version) = parse_group(&text).ok_or_else(invalid)?;
    let identity = secret.identity();
    let position = tree.leaves().iter().position(|it| *it == identity).ok_or_else(|| {
        Failure::failed("this identity is not a member of the group")
            .hint("download the group again if you were added recently")
    })?;
    let value = read_value()?;

    // The lock keeps two commands from choosing the same slot.
    let lock = OpenOptions::new().read(true).open(&arguments.identity);
    let _lock = lock.and_then(|file| file.lock().map(|()| file)).map_err(|error| {
        Failure::failed(format!("cannot lock {}: {error}", arguments.identity.display()))
    })?;
    let (period, limit) = (rules.period_at(now(), 0), rules.definition.limit.get());
    let slots_file = arguments.identity.with_added_extension("slots");
    let mut slots = read_slots(&slots_file)?;
    let latest = slots.entry(to_hex(&rules.id)).or_default();
    let used = if latest.0 == period { latest.1 } else { 0 };
    let slot = arguments.slot.map_or(used, |it| it - 1);
    if slot >= limit {
        return Err(Failure::failed(format!("the limit of this period is {limit}"))
            .hint("if a submission was never sent, reuse its slot with --slot"));
    }

    let nullifier = secret.nullifier(rules.scope(period), slot);
    let statement = rules.statement(tree.root(), period, nullifier, &value);
    let witness = Witness { secret, position, siblings: tree.siblings(position), slot };
    let proof = key.prove(&rules.verifier, &statement, &witness, random());
    let proof = proof.ok_or_else(|| Failure::failed("the proving key of the group is corrupt"))?;
    *latest = (period, used.max(slot + 1));
    files::replace(&slots_file, to_json(&slots).as_bytes())?;

    let members = tree.leaves().iter().filter(|it| **it != Element::ZERO).count();
    eprintln!("{}; using slot {}", rules.describe(tree.root(), members), slot + 1);
    let (nullifier, proof) = (to_hex(&nullifier.encode()), to_hex(&proof));
    let envelope = Envelope { version, period, nullifier, proof };
    print(to_json(&Submission { envelope, value: BASE64_STANDARD.encode(value) }))
}

fn parse_group(text: &str) -> Option<(Rules, ProvingKey, MemberTree, u64)> {
    let file = serde_json::from_str(text).ok();
    let file = file.filter(|it: &GroupFile| it.members.len() <= MEMBERS_MAX)?;
    let rules = Rules::parse(&file.definition)?;
    let key = ProvingKey::decode(&BASE64_STANDARD.decode(file.proving_key).ok()?)?;
    let leaves = file.members.iter().enumerate().map(|(at, it)| Some((at, parse_element(it)?)));
    let mut tree = MemberTree::default();
    tree.set(leaves.collect::<Option<_>>()?);
    Some((rules, key, tree, file.version))
}

fn read_secret(file: &Path) -> Result<Element, Failure> {
    let text = files::read_text(file, FILE_BYTES_MAX)?;
    let secret = text.trim().strip_prefix(SECRET_PREFIX).and_then(parse_element);
    secret.ok_or_else(|| Failure::failed(format!("{} is not a member's secret", file.display())))
}

fn read_slots(file: &Path) -> Result<UsedSlots, Failure> {
    if !file.exists() {
        return Ok(UsedSlots::new());
    }
    serde_json::from_slice(&files::read(file, FILE_BYTES_MAX)?)
        .map_err(|error| Failure::failed(format!("{}: {error}", file.display())))
}

fn read_value() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    match io::stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value) {
        Ok(1..=VALUE_BYTES_MAX) => Ok(value),
        Ok(_) => Err(Failure::failed(format!("the input must have 1 to {VALUE_BYTES_MAX} bytes"))),
        Err(error) => Err(Failure::failed(format!("standard input: {error}"))),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this command has no client to read the clock for it"
)]
fn now() -> Timestamp {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::new(elapsed.as_micros().try_into().unwrap_or(i64::MAX))
}
