//! Reads the genesis file, which all members share, and the key file of one member.

use std::path::Path;

use pyralog_formats::proof::{NodeKey, PublicKey};
use pyralog_formats::quantity::parse_duration;
use pyralog_network_ledger_protocol::{LedgerState, Profile, Rule};
use pyralog_network_program::{Failure, files};
use serde::Deserialize;

/// The fewest members that tolerate a faulty one.
const MEMBERS_MIN: usize = 4;

/// The default unbonding period, as in Cosmos: enough time to notice a fault and to report it.
const UNBONDING_DEFAULT: &str = "21d";

/// The bytes of the name of a ledger. The server's limit of 249 must also cover the suffixes of its logs.
const NAME_BYTES_MAX: usize = 240;

/// A key file has 80 bytes. The margin lets a wrong file get the error about its format.
const KEY_FILE_BYTES_MAX: u64 = 1 << 16;

/// The name of a ledger and its state before the first block.
#[derive(Debug)]
pub(crate) struct Genesis {
    pub(crate) name: String,
    pub(crate) state: LedgerState,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GenesisFile {
    name: String,
    unbonding: Option<String>,
    rule: Option<String>,
    #[serde(default)]
    member: Vec<MemberTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberTable {
    name: String,
    key: String,
    address: String,
    stake: u64,
}

impl Genesis {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        Self::check(files::read_toml(path)?)
            .map_err(|reason| Failure::usage(format!("{}: {reason}", path.display())))
    }

    fn check(file: GenesisFile) -> Result<Self, String> {
        let GenesisFile { name, unbonding, rule, member } = file;
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(format!("the name of a ledger has 1 to {NAME_BYTES_MAX} bytes"));
        }
        if member.len() < MEMBERS_MIN {
            return Err(format!("a ledger needs at least {MEMBERS_MIN} [[member]] tables"));
        }
        let unbonding = parse_duration(unbonding.as_deref().unwrap_or(UNBONDING_DEFAULT));
        let unbonding = unbonding.map_err(|error| format!("unbonding: {error}"))?;
        let unbonding_ms = u64::try_from(unbonding.as_millis()).unwrap_or(u64::MAX);
        let rule = rule.as_deref().map(checked_rule).transpose()?;
        let members = member.into_iter().map(|MemberTable { name, key, address, stake }| {
            let key = parse_key(&key).map_err(|reason| format!("member {name:?}: {reason}"))?;
            Ok((Profile { name, key: key.into(), address }, stake))
        });
        let members = members.collect::<Result<_, String>>()?;
        Ok(Self { state: LedgerState::genesis(&name, unbonding_ms, rule, members)?, name })
    }
}

/// Loads a rule to check it. Returns its source with normalized line ends, so that votes from different systems are equal.
pub(crate) fn checked_rule(source: &str) -> Result<String, String> {
    let source = source.replace("\r\n", "\n").trim_end().to_owned();
    match Rule::load(Some(&source)).error() {
        // The later lines quote the source.
        Some(error) => Err(error.lines().take(2).map(str::trim).collect::<Vec<_>>().join(" ")),
        None => Ok(source),
    }
}

pub(crate) fn parse_key(text: &str) -> Result<PublicKey, String> {
    let expected = "a key is the 64 hexadecimal digits that `pyralog network ledger key` prints";
    PublicKey::parse(text).map_err(|_| expected.to_owned())
}

pub(crate) fn read_key(path: &Path) -> Result<NodeKey, Failure> {
    let hint = "`pyralog network ledger key --create FILE` creates a key";
    let bytes = files::read(path, KEY_FILE_BYTES_MAX).map_err(|it| it.hint(hint))?;
    NodeKey::decode(&bytes).map_err(|error| {
        Failure::usage(format!("{} is not a key file: {error}", path.display())).hint(hint)
    })
}
