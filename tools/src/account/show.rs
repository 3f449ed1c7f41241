//! Prints accounts and their permissions as tables or JSON.

use pyralog_client::{Account, AccountKind, Grant, Quota, Timestamp};
use pyralog_formats::quantity::size_exact;
use pyralog_formats::time_spec::rfc3339;
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::ClientArgs;
use crate::connect::{connect, explain};
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;

const NO_ACCOUNTS_NOTICE: &str = "the server has no accounts, so every client has full access: run `pyralog user add NAME` to \
     require authentication";

/// Runs `whoami`.
pub(crate) fn whoami(session: &Session, args: &ClientArgs) -> Result<(), Failure> {
    let rights = connect(session, args)?.client.rights().map_err(|error| explain(&error))?;
    let output = session.output;
    if output.json() {
        let account = Some(&rights.account).filter(|name| !name.is_empty());
        let grants = format_grants(&rights.grants, &[]);
        return output
            .document(&json!({ "account": account, "roles": rights.roles, "grants": grants }));
    }
    if rights.account.is_empty() {
        return output.line(NO_ACCOUNTS_NOTICE);
    }
    output.line(&output.paint(TextStyle::Strong, &rights.account))?;
    format_grants(&rights.grants, &rights.roles)
        .iter()
        .try_for_each(|it| output.line(&format!("  {}", plain(it))))
}

pub(super) fn list(session: &Session, args: &ClientArgs) -> Result<(), Failure> {
    let accounts = connect(session, args)?.client.accounts().map_err(|error| explain(&error))?;
    let output = session.output;
    if output.json() {
        return output.document(&accounts.iter().map(document).collect());
    }
    if !accounts.iter().any(|account| account.kind == AccountKind::User) {
        output.note(NO_ACCOUNTS_NOTICE);
    }
    if accounts.is_empty() { Ok(()) } else { table(output, &accounts) }
}

pub(super) fn print_account(output: Output, account: &Account) -> Result<(), Failure> {
    if output.json() {
        output.document(&document(account))
    } else {
        table(output, std::slice::from_ref(account))
    }
}

pub(super) fn kind(kind: AccountKind) -> &'static str {
    match kind {
        AccountKind::User => "user",
        AccountKind::Role => "role",
        AccountKind::Token => "token",
    }
}

/// Formats `time` as RFC 3339, truncated to whole seconds.
pub(super) fn format_timestamp_seconds(time: Timestamp) -> String {
    let text = rfc3339(time.get());
    text.split_once('.').map_or_else(|| text.clone(), |(seconds, _)| format!("{seconds}Z"))
}

/// Prints the accounts as a table, with one line per grant or limit.
fn table(output: Output, accounts: &[Account]) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for account in accounts {
        let (grants, limits) =
            (format_grants(&account.grants, &account.roles), limits(account.quota));
        let expires = account.expires.map_or_default(format_timestamp_seconds);
        let mut first = [account.name.clone(), kind(account.kind).to_owned(), expires];
        for line in 0..grants.len().max(limits.len()).max(1) {
            let [name, kind, expires] = std::mem::take(&mut first);
            let at = |list: &[String]| list.get(line).map_or_default(|it| plain(it));
            rows.push(vec![name, kind, at(&grants), at(&limits), expires]);
        }
    }
    output.table(&["NAME", "KIND", "GRANTS", "LIMITS", "EXPIRES"], &rows)
}

fn document(account: &Account) -> Value {
    let quota = account.quota;
    json!({
        "name": account.name,
        "kind": kind(account.kind),
        "grants": format_grants(&account.grants, &[]),
        "roles": account.roles,
        "expires": account.expires.map(format_timestamp_seconds),
        "bytes_per_second": quota.bytes_per_second,
        "requests_per_second": quota.requests_per_second,
        "connections": quota.connections,
        "stored_bytes": quota.stored_bytes,
    })
}

/// Formats roles and grants in command-line syntax.
fn format_grants(grants: &[Grant], roles: &[String]) -> Vec<String> {
    roles
        .iter()
        .map(|role| format!("role:{role}"))
        .chain(grants.iter().map(Grant::to_string))
        .collect()
}

fn limits(quota: Quota) -> Vec<String> {
    let all = [
        (quota.bytes_per_second, format!("{}/s", size_exact(quota.bytes_per_second))),
        (quota.requests_per_second, format!("{} requests/s", quota.requests_per_second)),
        (quota.connections, format!("{} connections", quota.connections)),
        (quota.stored_bytes, format!("{} stored", size_exact(quota.stored_bytes))),
    ];
    all.into_iter().filter(|(most, _)| *most > 0).map(|(_, text)| text).collect()
}
