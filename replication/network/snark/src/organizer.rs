//! The commands that create a group and change its members.

use std::collections::HashSet;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_client::{Integrity, LogConfig, Record};
use pyralog_formats::quantity::parse_duration;
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, files, print, random};
use pyralog_network_snark_circuit::{MEMBERS_MAX, ProvingKey};

use crate::admission::GATEWAY_TOLERANCE_US;
use crate::logs::{Group, LogCursor, members_log};
use crate::members::{Change, parse_identity};
use crate::rules::{Definition, FORMAT, SECOND_US};
use crate::{GroupArgs, to_json};

/// The size of a file of identities: a full group, with as much white space again.
const LIST_BYTES_MAX: u64 = 128 * MEMBERS_MAX as u64;

/// The number of identities in one record. They take half of the server's limit for a value.
const CHANGE_IDENTITIES_MAX: usize = 1 << 15;

#[derive(Debug, clap::Args)]
pub struct SetupArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Number of records that each member may append in a period, up to 65535
    #[arg(long, value_name = "N", default_value = "1")]
    limit: NonZeroU16,
    /// Length of a period, at least 1min; the first period starts now
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse_period)]
    period: NonZeroU32,
}

#[derive(Debug, clap::Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Public identities, as the command `identity` prints them
    #[arg(required_unless_present = "file")]
    identities: Vec<String>,
    /// Also read identities from this file, one per line
    #[arg(long)]
    file: Option<PathBuf>,
}

pub(crate) async fn setup(arguments: SetupArgs) -> Result<(), Failure> {
    let SetupArgs { group: GroupArgs { log, cluster }, limit, period } = arguments;
    let (client, members) = (cluster.connect().await?, members_log(&log));
    let config = LogConfig { integrity: Integrity::Signed, ..LogConfig::default() };
    // An interrupted setup leaves empty logs, which a second attempt can use.
    let create = async |name: &str| {
        let found = client.create_or_open_log(name, config).await.map_err(explain)?;
        match &found.partitions[..] {
            [only] if only.high.get() == 0 && found.config == config => Ok(found.id),
            _ => Err(Failure::failed(format!("the log {name} already exists"))),
        }
    };
    let log_id = create(&log).await?.get();
    create(&members).await?;
    let key = ProvingKey::generate(random());
    let definition = to_json(&Definition {
        format: FORMAT.to_owned(),
        log: log.clone(),
        log_id,
        limit,
        period_seconds: period,
        start_us: client.now().get(),
        verifying_key: BASE64_STANDARD.encode(key.encode_verifying_key()),
    });
    let mut cursor = LogCursor::open(&client, &members, 0).await?;
    if !cursor.append(&[Record::from(&definition), Record::from(&key.encode())]).await? {
        return Err(Failure::failed(format!("the log {members} already exists")));
    }
    print(Group::load(&client, &log).await?.describe())
}

pub(crate) async fn change(
    arguments: ChangeArgs,
    kind: fn(Vec<String>) -> Change,
) -> Result<(), Failure> {
    let ChangeArgs { group: GroupArgs { log, cluster }, mut identities, file } = arguments;
    if let Some(file) = file {
        let text = files::read_text(&file, LIST_BYTES_MAX)?;
        identities.extend(text.split_whitespace().map(str::to_owned));
    }
    let mut distinct = HashSet::new();
    for (index, text) in identities.iter().enumerate() {
        // The text could be a secret that was passed by mistake, so the message omits it.
        let invalid = || Failure::usage(format!("entry {} is not a public identity", index + 1));
        distinct.insert(parse_identity(text).ok_or_else(invalid)?);
    }
    if distinct.is_empty() || identities.len() > MEMBERS_MAX {
        return Err(Failure::usage(format!("specify between 1 and {MEMBERS_MAX} identities")));
    }
    let changes = identities.chunks(CHANGE_IDENTITIES_MAX).map(|it| to_json(&kind(it.to_vec())));
    let changes: Vec<_> = changes.collect();
    let records: Vec<_> = changes.iter().map(Record::from).collect();
    let mut group = Group::load(&cluster.connect().await?, &log).await?;
    let mut is_stored = false;
    while !is_stored {
        let unknown = distinct.iter().filter(|it| !group.members.contains(**it)).count();
        match kind(Vec::new()) {
            Change::Add(_) if unknown == 0 => break,
            Change::Add(_) if group.members.len() + unknown > MEMBERS_MAX => {
                return Err(Failure::failed(format!("a group has at most {MEMBERS_MAX} members")));
            }
            Change::Remove(_) if unknown > 0 => {
                return Err(Failure::failed(format!(
                    "{unknown} of the identities are not members"
                )));
            }
            _ => is_stored = group.cursor.append(&records).await?,
        }
        group.refresh().await?;
    }
    print(group.describe())
}

pub(crate) async fn status(GroupArgs { log, cluster }: GroupArgs) -> Result<(), Failure> {
    print(Group::load(&cluster.connect().await?, &log).await?.describe())
}

/// A period shorter than the gateway's tolerance would leave many periods open at once.
fn parse_period(text: &str) -> Result<NonZeroU32, String> {
    let period = parse_duration(text).map_err(|error| error.to_string())?;
    let seconds = u32::try_from(period.as_secs()).ok().filter(|_| period.subsec_nanos() == 0);
    let seconds = seconds.filter(|it| i64::from(*it) * SECOND_US >= GATEWAY_TOLERANCE_US);
    seconds.and_then(NonZeroU32::new).ok_or("expected whole seconds, from 1min to 100 years".into())
}
