//! The accounts workload: an administrator removes users while clients try to log in as them over the Kafka and Redis
//! protocols.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::note;
use pyralog_runtime::time;
use pyralog_wire::message::{Account, AccountKind, ChangeAccount};
use pyralog_wire::rights::Grant;
use pyralog_wire::scram::Verifier;

use super::history::{LoginAttempt, Span, now};
use super::{BACKOFF, Clients, KAFKA_PORT, kafka, redis};
use crate::client::SimClient;
use crate::scenario::below;
use crate::server::PORT;

/// The name of the administrator account, which most clients use.
pub(crate) const ROOT: &str = "root";
/// The password of every user.
pub(crate) const PASSWORD: &str = "a simulated password";
/// A user who may write to all logs, and is never removed.
pub(super) const PERMANENT_USER: &str = "colleague";
/// The users who are removed during a run.
const REMOVED_USERS: [&str; 2] = ["leaver-1", "leaver-2"];

/// The client number under which the administrator that removes users appears in the history of the native protocol.
const REMOVER: u32 = 3_000;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the administrator through the loopback address.
pub(super) async fn create_root(clients: &Clients) {
    let local = clients.shared.client_of(&[(Ipv4Addr::LOCALHOST, PORT).into()], REMOVER + 1).await;
    add_user(&local.expect("the client retries until it connects"), ROOT, Grant::everything())
        .await;
}

/// Creates the other users. Resolves when every node has their accounts.
pub(super) async fn create(clients: &Clients, admin: &SimClient) {
    for name in REMOVED_USERS.into_iter().chain([PERMANENT_USER]) {
        add_user(admin, name, "write:log:*".parse().expect("a valid grant")).await;
    }
    for node in &clients.shared.addresses {
        while log_in_by_redis(node.ip(), PERMANENT_USER).await != Some(true) {
            time::sleep(BACKOFF).await;
        }
    }
}

async fn add_user(admin: &SimClient, name: &str, grant: Grant) {
    // Deriving the keys from the password takes tens of milliseconds, so all simulation runs share one verifier.
    static VERIFIER: LazyLock<Verifier> = LazyLock::new(|| Verifier::new(PASSWORD, [7; 16]));
    let account = Account { grants: vec![grant], ..Account::new(name, AccountKind::User) };
    let change = ChangeAccount::Add(account, Some(Box::new(VERIFIER.clone())));
    admin.change_account(change).await.expect("fault injection has not started yet");
}

/// Removes the users in `REMOVED_USERS` at random times.
pub(super) async fn remove_users(clients: Rc<Clients>, mut rng: Rng) {
    let admin = clients.shared.client(REMOVER).await.expect("the client retries until it connects");
    for user in REMOVED_USERS {
        if !clients.pace(&mut rng, 2_000).await {
            return;
        }
        clients.history.borrow_mut().removals.insert(user, now());
        let removed = admin.change_account(ChangeAccount::Remove(user.to_owned())).await;
        note(format!("the removal of {user}: {removed:?}"));
    }
}

/// Tries to log in as the users in `REMOVED_USERS`, and to send commands without a login, until the run finishes.
pub(super) async fn try_logins(clients: Rc<Clients>, mut rng: Rng) {
    while clients.pace(&mut rng, 150).await {
        let node = clients.any_node(&mut rng);
        if works_without_login(node).await == Some(true) {
            let what = format!("{node} serves a client that has not logged in");
            clients.history.borrow_mut().wrong_response("logins", what);
        }
        let (user, began) = (REMOVED_USERS[below(&mut rng, REMOVED_USERS.len())], now());
        let result = match rng.below(2) {
            0 => log_in_by_kafka(node, user).await,
            _ => log_in_by_redis(node, user).await,
        };
        note(format!("the login of {user} on {node}: {result:?}"));
        let attempt =
            |is_accepted| LoginAttempt { user, node, span: Span::since(began), is_accepted };
        clients.history.borrow_mut().logins.extend(result.map(attempt));
    }
}

async fn works_without_login(node: IpAddr) -> Option<bool> {
    redis::Connection::open(node, LOGIN_TIMEOUT).await?.try_anonymous().await
}

async fn log_in_by_redis(node: IpAddr, user: &str) -> Option<bool> {
    redis::Connection::open(node, LOGIN_TIMEOUT).await?.log_in(user).await
}

async fn log_in_by_kafka(node: IpAddr, user: &str) -> Option<bool> {
    kafka::Connection::open(SocketAddr::new(node, KAFKA_PORT), LOGIN_TIMEOUT)
        .await?
        .log_in(user)
        .await
}
