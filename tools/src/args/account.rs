//! Arguments of `pyralog user`, `role`, `token`, `grant`, `revoke`, `login` and `whoami`.

use clap::{Args, Subcommand};

use super::ClientArgs;

const GRANTS: &str = "\
A grant is PERMISSION:SCOPE:NAME, or role:NAME. A name may end with *.
  permissions  read, write, manage (read, write, create, alter, delete), admin (manage, grant)
  scopes       log, group, counter, transaction, schema; without a name: query, server";

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user; the first user becomes an admin and makes login mandatory for all clients
    Add(UserAddArgs),
    /// List users, roles and tokens
    List(AccountListArgs),
    /// Change a user's password
    Password(PasswordArgs),
    /// Set a user's quotas, which apply to each node
    Limit(LimitArgs),
    /// Set when a user or token expires
    Expire(ExpireArgs),
    /// Remove a user and its tokens
    Remove(AccountRemoveArgs),
    /// Make a user an admin with a new password, without logging in; run it on the server's host
    Recover(RecoverArgs),
}

/// Subcommands of `role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role
    Add(RoleAddArgs),
    /// Remove a role that is not assigned to any user
    Remove(AccountRemoveArgs),
}

/// Subcommands of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it once
    Add(TokenAddArgs),
    /// Remove a token
    Remove(AccountRemoveArgs),
}

/// The source of a new password.
#[derive(Args, Debug)]
pub(crate) struct NewPassword {
    /// Read the password from standard input [default: generate one and print it]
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
    /// Permissions and roles to grant to the user
    #[arg(value_name = "GRANT")]
    pub(crate) grants: Vec<String>,
    /// Time until the user expires, or `never`
    #[arg(long, value_name = "DURATION", default_value = "never")]
    pub(crate) expires: String,
    /// The source of the new password.
    #[command(flatten)]
    pub(crate) password: NewPassword,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog user list --json")]
pub(crate) struct AccountListArgs {
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user password`.
#[derive(Args, Debug)]
#[command(after_help = "\
Connections that logged in with the old password are closed. Tokens remain valid.

Examples:
  pyralog user password shop
  pyralog user password ann --password-stdin")]
pub(crate) struct PasswordArgs {
    /// Name of the user
    pub(crate) name: String,
    /// The source of the new password.
    #[command(flatten)]
    pub(crate) password: NewPassword,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user limit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Omitted limits are unchanged; 0 removes a limit.

Examples:
  pyralog user limit shop --bytes 20MiB --requests 5000
  pyralog user limit shop --connections 100 --storage 500GiB")]
pub(crate) struct LimitArgs {
    /// Name of the user
    pub(crate) name: String,
    /// Maximum record bytes per second, for writes and reads combined
    #[arg(long, value_name = "SIZE")]
    pub(crate) bytes: Option<String>,
    /// Maximum requests per second
    #[arg(long, value_name = "N")]
    pub(crate) requests: Option<u64>,
    /// Maximum concurrent connections; a native client needs one per server core
    #[arg(long, value_name = "N")]
    pub(crate) connections: Option<u64>,
    /// Maximum total size of the logs that the user may write to
    #[arg(long, value_name = "SIZE")]
    pub(crate) storage: Option<String>,
    /// Options for connecting to a server.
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
    /// Time until the user or token expires, or `never`
    #[arg(value_name = "DURATION")]
    pub(crate) after: String,
    /// Options for connecting to a server.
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
    /// Name of the account, as shown by `pyralog user list`
    pub(crate) name: String,
    /// Allow removing the last user, which gives every client full access again
    #[arg(long)]
    pub(crate) open: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `user recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
The server must be running, and you need write access to its data directory.

Examples:
  pyralog user recover ann --data-dir /var/lib/pyralog")]
pub(crate) struct RecoverArgs {
    /// Name of the user; it is created if it does not exist
    pub(crate) name: String,
    /// The server's data directory [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// The source of the new password.
    #[command(flatten)]
    pub(crate) password: NewPassword,
    /// Options for connecting to a server.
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
    /// Permissions to grant to the role's users
    #[arg(value_name = "GRANT")]
    pub(crate) grants: Vec<String>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `token add`.
#[derive(Args, Debug)]
#[command(after_help = "\
A token has the permissions of its user. Pass it in PYRALOG_TOKEN or as a Bearer token. If a client
requires a user name and a password, use the parts before and after the ~.

Examples:
  pyralog token add laptop
  pyralog token add ci --user shop --expires 7d")]
pub(crate) struct TokenAddArgs {
    /// Label that describes the token's purpose; the token is named USER+LABEL
    pub(crate) label: String,
    /// User who owns the token [default: the logged-in user]
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Time until the token expires, or `never`
    #[arg(long, value_name = "DURATION", default_value = "90d")]
    pub(crate) expires: String,
    /// Options for connecting to a server.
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
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `login`.
#[derive(Args, Debug)]
#[command(after_help = "\
Prompts for the password, or reads it from standard input, and saves it in ~/.config/pyralog/logins.
PYRALOG_USER with PYRALOG_PASSWORD, or PYRALOG_TOKEN, take precedence over that file.

Examples:
  pyralog login ann
  pyralog login ann --server logs.example:7400")]
pub(crate) struct LoginArgs {
    /// Name of the user or token
    pub(crate) name: String,
    /// Options for connecting to a server.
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
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
