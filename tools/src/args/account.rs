//! Arguments of `pyralog user`, `role`, `token`, `grant`, `revoke`, `login` and `whoami`.

use clap::{Args, Subcommand};

use super::ClientArgs;

const GRANTS: &str = "\
A grant is PERMISSION:SCOPE:NAME, or role:NAME. A name may end with *.
  permissions  read, write, manage (these two, create, alter, delete), admin (also grant)
  scopes       log, group, counter, transaction, schema; without a name: query, server";

/// What to do with users.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user; the first one is an admin, and closes the server to those without an account
    Add(UserAddArgs),
    /// List users, roles and tokens
    List(AccountListArgs),
    /// Give a user another password
    Password(PasswordArgs),
    /// Limit what a user may use of each node
    Limit(LimitArgs),
    /// Say when a user or token expires
    Expire(ExpireArgs),
    /// Remove a user and its tokens
    Remove(AccountRemoveArgs),
    /// On the server's machine: make a user an admin with a new password, without a login
    Recover(RecoverArgs),
}

/// What to do with roles.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role
    Add(RoleAddArgs),
    /// Remove a role that no user has
    Remove(AccountRemoveArgs),
}

/// What to do with tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Make a token and print it, once
    Add(TokenAddArgs),
    /// Remove a token
    Remove(AccountRemoveArgs),
}

/// Where a new password comes from.
#[derive(Args, Debug)]
pub(crate) struct NewPassword {
    /// Read the password from standard input [default: make one and print it]
    #[arg(long)]
    pub(crate) password_stdin: bool,
}

/// Arguments of `user add`.
#[derive(Args, Debug)]
#[command(after_help = format!("{GRANTS}

Examples:
  pyralog user add ann
  pyralog user add shop write:log:orders 'read:log:stock-*' read:group:shop
  pyralog user add guest role:analysts --expires 30d --password-stdin"))]
pub(crate) struct UserAddArgs {
    /// Name of the user
    pub(crate) name: String,
    /// What the user may do
    #[arg(value_name = "GRANT")]
    pub(crate) grants: Vec<String>,
    /// After how long the user expires, or `never`
    #[arg(long, value_name = "DURATION", default_value = "never")]
    pub(crate) expires: String,
    /// The password.
    #[command(flatten)]
    pub(crate) password: NewPassword,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog user list --json")]
pub(crate) struct AccountListArgs {
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user password`.
#[derive(Args, Debug)]
#[command(after_help = "\
Connections that logged in with the old password end. Tokens stay.

Examples:
  pyralog user password shop
  pyralog user password ann --password-stdin")]
pub(crate) struct PasswordArgs {
    /// Name of the user
    pub(crate) name: String,
    /// The password.
    #[command(flatten)]
    pub(crate) password: NewPassword,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user limit`.
#[derive(Args, Debug)]
#[command(after_help = "\
What is left out stays as it is; 0 lifts a limit.

Examples:
  pyralog user limit shop --bytes 20MiB --requests 5000
  pyralog user limit shop --connections 100 --storage 500GiB")]
pub(crate) struct LimitArgs {
    /// Name of the user
    pub(crate) name: String,
    /// Bytes of records a second, written and read together
    #[arg(long, value_name = "SIZE")]
    pub(crate) bytes: Option<String>,
    /// Requests a second
    #[arg(long, value_name = "N")]
    pub(crate) requests: Option<u64>,
    /// Connections at once; a native client needs one for each core
    #[arg(long, value_name = "N")]
    pub(crate) connections: Option<u64>,
    /// Bytes in the logs that the user may write to
    #[arg(long, value_name = "SIZE")]
    pub(crate) storage: Option<String>,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user expire`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog user expire guest 7d
  pyralog user expire guest 0s    locks the user out now
  pyralog user expire shop+ci never")]
pub(crate) struct ExpireArgs {
    /// Name of the user or token
    pub(crate) name: String,
    /// After how long, or `never`
    #[arg(value_name = "DURATION")]
    pub(crate) after: String,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of the commands that remove an account.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog user remove guest
  pyralog role remove analysts
  pyralog token remove shop+ci")]
pub(crate) struct AccountRemoveArgs {
    /// Its name, as `pyralog user list` has it
    pub(crate) name: String,
    /// Also if it is the last user, so that everybody may do everything again
    #[arg(long)]
    pub(crate) open: bool,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
The server must run, and you must be able to write to its data directory.

Examples:
  pyralog user recover ann --data-dir /var/lib/pyralog")]
pub(crate) struct RecoverArgs {
    /// Name of the user, who is added if need be
    pub(crate) name: String,
    /// The server's data directory [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// The password.
    #[command(flatten)]
    pub(crate) password: NewPassword,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `role add`.
#[derive(Args, Debug)]
#[command(after_help = format!("{GRANTS}

Examples:
  pyralog role add analysts 'read:log:*' read:query"))]
pub(crate) struct RoleAddArgs {
    /// Name of the role
    pub(crate) name: String,
    /// What its users may do
    #[arg(value_name = "GRANT")]
    pub(crate) grants: Vec<String>,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `token add`.
#[derive(Args, Debug)]
#[command(after_help = "\
A token has the rights of its user. Give it in PYRALOG_TOKEN or as a Bearer token. Where a name
and a password are wanted, they are what stands before and behind the ~.

Examples:
  pyralog token add laptop
  pyralog token add ci --user shop --expires 7d")]
pub(crate) struct TokenAddArgs {
    /// What it is for; the token is called USER+LABEL
    pub(crate) label: String,
    /// Whose it is [default: your own]
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// After how long it expires, or `never`
    #[arg(long, value_name = "DURATION", default_value = "90d")]
    pub(crate) expires: String,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `grant` and `revoke`.
#[derive(Args, Debug)]
#[command(after_help = format!("{GRANTS}

Examples:
  pyralog grant shop write:log:orders read:group:shop
  pyralog grant guest role:analysts
  pyralog revoke analysts 'read:log:*'"))]
pub(crate) struct GrantArgs {
    /// Name of the user or role
    pub(crate) name: String,
    /// Permissions and roles
    #[arg(value_name = "GRANT", required = true)]
    pub(crate) grants: Vec<String>,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `login`.
#[derive(Args, Debug)]
#[command(after_help = "\
Asks for the password, or reads it from standard input, and keeps it in ~/.config/pyralog/logins.
PYRALOG_USER with PYRALOG_PASSWORD, or PYRALOG_TOKEN, count before that file.

Examples:
  pyralog login ann
  pyralog login ann --server logs.example:7400")]
pub(crate) struct LoginArgs {
    /// Name of the user or token
    pub(crate) name: String,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `whoami` and `logout`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog whoami
  pyralog logout --server logs.example:7400")]
pub(crate) struct OwnAccountArgs {
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
