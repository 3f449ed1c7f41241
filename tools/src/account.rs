//! `pyralog user`, `role`, `token`, `grant`, `revoke`, `login`, `logout` and `whoami`.
//!
//! Passwords never leave this process. The server receives only their verifiers.

mod show;

use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{Account, AccountKind, ChangeAccount, Grant, Quota, Timestamp};
use pyralog_formats::quantity::{parse_duration, parse_size};
use pyralog_runtime::file::blocking;
use pyralog_shard::DataConfig;
use pyralog_text::exit::Failure;
use pyralog_wire::name::{self, MACHINE_ACCOUNT, MACHINE_FILE};
use pyralog_wire::scram::MachineLogin;
use serde_json::json;

use crate::args::{
    AccountRemoveArgs, ClientArgs, GrantArgs, LimitArgs, LoginArgs, NewPassword, RecoverArgs,
    RoleCommand, TokenAddArgs, TokenCommand, UserAddArgs, UserCommand,
};
use crate::connect::{Connected, connect, connect_as, explain, servers};
use crate::credentials::{self, Credentials};
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;

pub(crate) use show::whoami;

/// Lifetime of the temporary login that `user recover` writes to the data directory.
const RECOVERY_TIME: Duration = Duration::from_mins(1);

type CommandResult = Result<(), Failure>;

/// Runs one of the `user` commands.
///
/// # Errors
/// Fails if the arguments are invalid, or the server rejects the request or is unreachable. The other commands in this
/// module fail for the same reasons.
pub(crate) fn user(session: Session, command: UserCommand) -> CommandResult {
    match command {
        UserCommand::Add(args) => add_user(&session, &args),
        UserCommand::List(args) => show::list(&session, &args.client),
        UserCommand::Password(args) => {
            let new = new_credentials(&args.name, &args.password)?;
            let connected = connect(&session, &args.client)?;
            let verifier = connected.client.verifier(&new.password);
            change(&connected.client, ChangeAccount::Password(args.name, verifier))?;
            let is_saved = Credentials::saved_user(&connected.servers)?.as_ref() == Some(&new.user);
            print_password_change(session.output, "changed", &new, &args.password)?;
            save_login_if(is_saved, session.output, &connected, &new);
            Ok(())
        }
        UserCommand::Limit(args) => limit(&session, &args),
        UserCommand::Expire(args) => {
            let client = connect(&session, &args.client)?.client;
            let expires = expiry(&client, &args.after)?;
            change(&client, ChangeAccount::Expire(args.name.clone(), expires))?;
            show::print_account(session.output, &find(&client, &args.name)?)
        }
        UserCommand::Remove(args) => remove(&session, &args, AccountKind::User),
        UserCommand::Recover(args) => recover(session, args),
    }
}

/// Runs one of the `role` commands.
pub(crate) fn role(session: &Session, command: RoleCommand) -> CommandResult {
    match command {
        RoleCommand::Add(args) => {
            let (grants, roles) = parse_grants(&args.grants)?;
            let role = Account {
                grants,
                roles,
                ..Account::new(validate_account_name(&args.name)?, AccountKind::Role)
            };
            change(&connect(session, &args.client)?.client, ChangeAccount::Add(role, None))?;
            print_account_change(session.output, "added", &args.name)
        }
        RoleCommand::Remove(args) => remove(session, &args, AccountKind::Role),
    }
}

/// Runs one of the `token` commands.
pub(crate) fn token(session: &Session, command: TokenCommand) -> CommandResult {
    match command {
        TokenCommand::Add(args) => add_token(session, args),
        TokenCommand::Remove(args) => remove(session, &args, AccountKind::Token),
    }
}

/// Builds an account change from the account's name, grants and roles.
type GrantChangeBuilder = fn(String, Vec<Grant>, Vec<String>) -> ChangeAccount;

/// Runs `grant` or `revoke`, depending on `make`.
pub(crate) fn grant(
    session: &Session,
    args: &GrantArgs,
    (word, make): (&str, GrantChangeBuilder),
) -> CommandResult {
    let (grants, roles) = parse_grants(&args.grants)?;
    let wanted = make(validate_account_name(&args.name)?.to_owned(), grants, roles);
    change(&connect(session, &args.client)?.client, wanted)?;
    let output = session.output;
    if output.json() {
        return output.document(&json!({ word: args.grants, "account": args.name }));
    }
    let grants = plain(&args.grants.join(" "));
    output.line(&format!("{} {}: {grants}", output.paint(TextStyle::Good, word), args.name))
}

/// Verifies a password with the server and saves it.
pub(crate) fn login(session: &Session, args: &LoginArgs) -> CommandResult {
    let user = validate_account_name(&args.name)?.to_owned();
    let typed = Credentials { user, password: credentials::read_password()? };
    let connected = connect_as(session, &args.client, Some(&typed))?;
    if connected.client.rights().map_err(|error| explain(&error))?.account.is_empty() {
        return Err(Failure::failed("the server has no accounts, so every client has full access")
            .hint("run `pyralog user add NAME` on the server's host to create the first account"));
    }
    let path = credentials::save(&connected.servers, Some(&typed))?;
    session.output.note(&format!("the password is saved in {}", path.display()));
    print_account_change(session.output, "logged in as", &typed.user)
}

/// Deletes the saved password.
pub(crate) fn logout(session: &Session, args: &ClientArgs) -> CommandResult {
    let servers = servers(&session.settings()?, args)?;
    let Some(user) = Credentials::saved_user(&servers)? else {
        return Err(Failure::failed(format!("no login is saved for {}", servers.join(", "))));
    };
    credentials::save(&servers, None)?;
    print_account_change(session.output, "logged out", &user)
}

fn add_user(session: &Session, args: &UserAddArgs) -> CommandResult {
    let (mut grants, roles) = parse_grants(&args.grants)?;
    let new = new_credentials(&args.name, &args.password)?;
    let connected = connect(session, &args.client)?;
    let client = &connected.client;
    let is_first = client.rights().map_err(|error| explain(&error))?.account.is_empty();
    grants.extend(is_first.then(Grant::everything));
    let is_volatile = is_first && {
        let gauges = client.health().map_err(|error| explain(&error))?.gauges;
        gauges.iter().any(|gauge| gauge.name == "restarts_without_accounts")
    };
    let expires = expiry(client, &args.expires)?;
    let user = Account { grants, roles, expires, ..Account::new(&new.user, AccountKind::User) };
    change(client, ChangeAccount::Add(user, Some(client.verifier(&new.password))))?;
    let output = session.output;
    print_password_change(output, "added", &new, &args.password)?;
    if is_first && !output.json() {
        output.note(&format!(
            "{} is the first user and an admin; from now on every client must log in",
            new.user
        ));
    }
    if is_volatile {
        output.caution(
            "warning:",
            "this server is memory-only, so after a restart it has no accounts and needs no \
             login; set server.admin_password_file to require a login from the start",
        );
    }
    save_login_if(is_first, output, &connected, &new);
    Ok(())
}

fn add_token(session: &Session, args: TokenAddArgs) -> CommandResult {
    let client = connect(session, &args.client)?.client;
    let own = client.rights().map_err(|error| explain(&error))?.account;
    if own.is_empty() {
        return Err(Failure::failed("the server has no users")
            .hint("create a user with `pyralog user add NAME`"));
    }
    let user = args.user.unwrap_or_else(|| name::user_of(&own).to_owned());
    let (name, secret) = (format!("{user}+{}", args.label), credentials::generate_password());
    let expires = expiry(&client, &args.expires)?;
    let token =
        Account { expires, ..Account::new(validate_account_name(&name)?, AccountKind::Token) };
    change(&client, ChangeAccount::Add(token, Some(client.verifier(&secret))))?;
    let (output, text) = (session.output, format!("{name}~{secret}"));
    if output.json() {
        return output.document(
            &json!({ "added": name, "token": text, "expires": expires.map(show::format_timestamp_seconds) }),
        );
    }
    let until = expires.map_or("never".to_owned(), show::format_timestamp_seconds);
    output.note(&format!("added {name} (expires: {until}); the token is shown only once"));
    output.line(&text)
}

fn limit(session: &Session, args: &LimitArgs) -> CommandResult {
    let size = |flag, text: &Option<String>| {
        let parse = |text| {
            parse_size(text).map_err(|error| Failure::usage(format!("--{flag} {text}: {error}")))
        };
        text.as_deref().map(parse).transpose()
    };
    let (bytes, storage) = (size("bytes", &args.bytes)?, size("storage", &args.storage)?);
    let client = connect(session, &args.client)?.client;
    let before = find(&client, &args.name)?;
    let quota = Quota {
        bytes_per_second: bytes.unwrap_or(before.quota.bytes_per_second),
        requests_per_second: args.requests.unwrap_or(before.quota.requests_per_second),
        connections: args.connections.unwrap_or(before.quota.connections),
        stored_bytes: storage.unwrap_or(before.quota.stored_bytes),
    };
    change(&client, ChangeAccount::Limit(args.name.clone(), quota))?;
    show::print_account(session.output, &Account { quota, ..before })
}

fn remove(session: &Session, args: &AccountRemoveArgs, kind: AccountKind) -> CommandResult {
    let connected = connect(session, &args.client)?;
    let (client, name) = (&connected.client, validate_account_name(&args.name)?);
    let all = client.accounts().map_err(|error| explain(&error))?;
    if let Some(other) = all.iter().find(|it| it.name == name && it.kind != kind) {
        let kind = show::kind(other.kind);
        return Err(Failure::usage(format!(
            "{name} is a {kind}: remove it with `pyralog {kind} remove {name}`"
        )));
    }
    let users: Vec<_> = all.iter().filter(|it| it.kind == AccountKind::User).collect();
    let is_admin = client.rights().map_err(|error| explain(&error))?.are_unlimited();
    if matches!(users[..], [last] if last.name == name) && is_admin && !args.open {
        return Err(Failure::usage(format!(
            "{name} is the last user: without users, every client has full access"
        ))
        .hint("use --open to remove the user anyway"));
    }
    change(client, ChangeAccount::Remove(name.to_owned()))?;
    print_account_change(session.output, "removed", name)
}

/// Runs `user recover`: writes the verifier of a temporary password to the data directory, logs in with that password,
/// and makes the user an admin.
fn recover(mut session: Session, args: RecoverArgs) -> CommandResult {
    session.flag("data-dir", "server.data_dir", args.data_dir);
    let DataConfig::Dir(data) = session.settings()?.server.data else {
        return Err(Failure::usage(
            "a memory-only server does not persist its accounts: restart it to reset them",
        ));
    };
    let new = new_credentials(&args.name, &args.password)?;
    let machine = Credentials {
        user: MACHINE_ACCOUNT.to_owned(),
        password: credentials::generate_password(),
    };
    let stranger = connect_as(&session, &args.client, None)?.client;
    let expires = server_time_after(&stranger, RECOVERY_TIME);
    let login = MachineLogin { verifier: *stranger.verifier(&machine.password), expires };
    let path = data.join(MACHINE_FILE);
    // The file is readable by other users, because the server may run as another user. It contains only a verifier, not
    // the password.
    blocking::write_atomic(&path, format!("{MACHINE_FILE}.new"), &login.encode()).map_err(
        |error| {
            Failure::failed(format!("cannot write {}: {error}", path.display())).hint(
                "run this command as the server's user, and pass the server's data directory \
                     with --data-dir",
            )
        },
    )?;
    let connected = connect_as(&session, &args.client, Some(&machine));
    blocking::remove_file(&path).ok(); // A leftover file expires in a minute.
    let connected = connected.map_err(|failure| {
        failure.hint(
            "--data-dir must be the server's data directory, and --server must be the server's \
             address on 127.0.0.1",
        )
    })?;
    let client = &connected.client;
    let (name, grants) = (new.user.clone(), vec![Grant::everything()]);
    let verifier = client.verifier(&new.password);
    if find(client, &name).is_ok() {
        change(client, ChangeAccount::Password(name.clone(), verifier))?;
        change(client, ChangeAccount::Expire(name.clone(), None))?;
        change(client, ChangeAccount::Grant(name, grants, Vec::new()))?;
    } else {
        let admin = Account { grants, ..Account::new(&name, AccountKind::User) };
        change(client, ChangeAccount::Add(admin, Some(verifier)))?;
    }
    print_password_change(session.output, "recovered", &new, &args.password)?;
    save_login_if(true, session.output, &connected, &new);
    Ok(())
}

fn change(client: &Client, change: ChangeAccount) -> CommandResult {
    client.change_account(change).map_err(|error| explain(&error))
}

fn find(client: &Client, name: &str) -> Result<Account, Failure> {
    let found =
        client.accounts().map_err(|error| explain(&error))?.into_iter().find(|it| it.name == name);
    found.ok_or_else(|| {
        Failure::failed(format!(
            "the account {} does not exist or is not visible to you",
            plain(name)
        ))
        .hint("`pyralog user list` shows the accounts that are visible to you")
    })
}

fn validate_account_name(name: &str) -> Result<&str, Failure> {
    name::check_account(name)
        .map(|()| name)
        .map_err(|rule| Failure::usage(format!("{name:?}: {rule}")))
}

fn new_credentials(name: &str, source: &NewPassword) -> Result<Credentials, Failure> {
    let user = validate_account_name(name)?.to_owned();
    let password = if source.password_stdin {
        credentials::read_new_password()?
    } else {
        credentials::generate_password()
    };
    Ok(Credentials { user, password })
}

/// Parses command-line words into grants and role names.
fn parse_grants(words: &[String]) -> Result<(Vec<Grant>, Vec<String>), Failure> {
    let (mut grants, mut roles) = (Vec::new(), Vec::new());
    for word in words {
        match word.strip_prefix("role:") {
            Some(role) => roles.push(validate_account_name(role)?.to_owned()),
            None => grants.push(
                word.parse().map_err(|problem| Failure::usage(format!("{word:?}: {problem}")))?,
            ),
        }
    }
    Ok((grants, roles))
}

fn expiry(client: &Client, text: &str) -> Result<Option<Timestamp>, Failure> {
    let wrong = |error| {
        Failure::usage(format!("invalid expiry {text:?} ({error}); use `never` for no expiry"))
    };
    (text != "never")
        .then(|| parse_duration(text).map(|time| server_time_after(client, time)).map_err(wrong))
        .transpose()
}

/// Returns the server's current time plus `time`.
fn server_time_after(client: &Client, time: Duration) -> Timestamp {
    let micros = i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
    client.now().checked_add_us(micros).unwrap_or(Timestamp::MAX)
}

/// Saves the login for later commands if `is_wanted`. If saving fails, this only prints a note, because the account
/// change has already succeeded.
fn save_login_if(is_wanted: bool, output: Output, connected: &Connected, new: &Credentials) {
    match is_wanted.then(|| credentials::save(&connected.servers, Some(new))) {
        Some(Ok(path)) if !output.json() => {
            output.note(&format!(
                "you are logged in as {}; the password is saved in {}",
                new.user,
                path.display()
            ));
        }
        Some(Err(failure)) => output.note(failure.message()),
        _ => {}
    }
}

fn print_account_change(output: Output, word: &str, name: &str) -> CommandResult {
    if output.json() {
        return output.document(&json!({ word.replace(' ', "_"): name }));
    }
    output.line(&format!("{} {name}", output.paint(TextStyle::Good, word)))
}

/// Prints the result of an account change, and the password if this process generated it.
fn print_password_change(
    output: Output,
    word: &str,
    new: &Credentials,
    source: &NewPassword,
) -> CommandResult {
    if source.password_stdin {
        return print_account_change(output, word, &new.user);
    }
    if output.json() {
        return output.document(&json!({ word: new.user, "password": new.password }));
    }
    print_account_change(output, word, &new.user)?;
    output.line(&format!("password {}", output.paint(TextStyle::Strong, &new.password)))
}
