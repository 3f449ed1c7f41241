//! Authentication, authorization, quotas and auditing: the part of the [service](crate::service) that handles accounts.
//!
//! | module | responsibility |
//! |---|---|
//! | [`principal`] | the principal of a connection, and its current rights |
//! | [`admin`] | the administrator that a memory-only server creates at startup |
//! | [`login`] | password verification, and throttling of failed logins |
//! | [`required_permissions`] | the permission that each request requires |
//! | [`quota`] | quota accounting and enforcement per user |
//! | [`waiting_reads`] | the fetches that wait for records, which end when their permission is revoked |
//! | [`audit`] | the audit log of logins, denials and changes |
//!
//! A request is authorized once, on the core that receives it. Requests forwarded by other cores or nodes, and the
//! server's own requests, have no principal and are not checked. Authorizing an append costs one lookup of its log and
//! one pass over the account's grants, without an allocation or a message.

pub(crate) mod admin;
pub(crate) mod audit;
mod login;
pub(crate) mod principal;
pub(crate) mod quota;
mod required_permissions;
pub(crate) mod waiting_reads;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::{LogId, Timestamp};
use pyralog_runtime::channel::Event;
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{AccountPage, Fetch, ListAccounts};
use pyralog_wire::name::user_of;
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::service::Guest;
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Request, Response};

use self::required_permissions::lease_resource;
use crate::limits::{ACCOUNT_PAGE_BYTES, LEADER_LOOK, LEADER_WAIT};
use crate::service::local_requests::submit_request;
use crate::service::{CoreReply, Outcome, PendingRequest, busy};
use crate::shard::{CoreContext, Shard};

pub(crate) use principal::Principal;

/// A core's access control state. The accounts themselves are in the catalog.
#[derive(Debug, Default)]
pub(crate) struct Access {
    logins: login::Logins,
    pub(crate) meters: quota::Meters,
    pub(crate) audit: audit::Audit,
    pub(crate) waiting_reads: waiting_reads::WaitingReads,
    /// The last time at which the core saw that the server has no accounts.
    pub(crate) open_until: Cell<Monotonic>,
    /// Notified on every catalog change, because the accounts may have changed.
    pub(crate) changed: Event,
}

/// The work that remains when an admitted request completes.
#[derive(Debug, Default)]
pub(crate) enum CompletionAction {
    #[default]
    Nothing,
    /// Checks again, before fetched records are sent, that the principal may read this log. The permission may have
    /// been revoked, because a fetch can wait for a minute.
    Deliver(LogId),
    /// Works like `Deliver` for the [waiting read](waiting_reads) with this key.
    DeliverWatched(u64),
    /// Charges the reply to the quota. The reply is delivered even if the login session has ended, because it may hold
    /// the only copy of a value that was popped from a key-value space.
    Charge,
    /// Writes this change to the audit log, with the account that made it.
    Record(Box<audit::AuditedChange>),
}

impl CompletionAction {
    /// Returns the action for key-value commands. The reply to a write is delivered even after a revocation, because it
    /// may hold the only copy of a popped value.
    pub(crate) fn after_commands(asked: pyralog_wire::message::AskSpace) -> Self {
        if asked.may_write { Self::Charge } else { Self::Deliver(asked.log) }
    }
}

/// Authorizes a request. Returns the request if the caller should execute it. Otherwise this function sends the
/// response itself, either immediately or from a spawned task.
pub(crate) async fn admit(
    mut pending: PendingRequest,
    request: &Request,
    payload: &[u8],
) -> Option<PendingRequest> {
    let Some(visitor) = pending.visitor().cloned() else {
        return answer_for_server(pending, request);
    };
    let shard = Rc::clone(pending.shard());
    match authorize_request(&shard, &visitor, request, payload).await {
        Ok(AccessDecision::Execute(afterwards)) => {
            if let Request::Fetch(Fetch { log, wait_ms: 1.., .. }) = request {
                pending.watch_read_permission(*log);
            } else {
                pending.on_completion = afterwards;
            }
            return Some(pending);
        }
        Ok(AccessDecision::Respond(response)) => pending.answer(Ok((*response).into())),
        Ok(AccessDecision::Filter(rights)) => {
            let listing = list_visible_entries(shard, rights, request.clone());
            spawn(async move { pending.answer(listing.await) }).detach(); // The task owns the pending request.
        }
        Err(error) => {
            audit::record_denial(&shard, &visitor, request.kind(), &error);
            pending.refuse(error);
        }
    }
    None
}

enum AccessDecision {
    Execute(CompletionAction),
    Respond(Box<Response>),
    /// The request is a listing, whose entries must be filtered by these rights.
    Filter(Rc<Rights>),
}

async fn authorize_request(
    shard: &Rc<Shard>,
    visitor: &Principal,
    request: &Request,
    payload: &[u8],
) -> Result<AccessDecision, ErrorReply> {
    let answer = |response| Ok(AccessDecision::Respond(Box::new(response)));
    if shard.core.is_catching_up() {
        Box::pin(until_joined(&shard.core, request.kind())).await?;
    }
    if let Request::Login(step) = request {
        return answer(Response::Login(Box::pin(login::step(shard, visitor, step)).await?));
    }
    audit::certificate_login(shard, visitor);
    let standing = match visitor.current_authorization(shard) {
        // A joining node authenticates with the cluster token instead of an account.
        Err(_)
            if matches!(
                request,
                Request::Ping(_) | Request::JoinCluster(_) | Request::JoinObelisk(_)
            ) =>
        {
            None
        }
        standing => Some(standing?),
    };
    if let Some(standing) = &standing {
        required_permissions::check(shard, visitor, &standing.rights, request, payload)?;
        if let Request::AskSpace(asked) = request {
            visitor.remember_grant(&shard.core, *asked);
        }
        if let Some(meter) = &standing.meter {
            Box::pin(meter.admit(&shard.core, visitor, request, payload.len())).await?;
        }
    }
    let limited = standing.as_ref().map(|it| &it.rights).filter(|it| !it.are_unlimited());
    match (request, limited) {
        (Request::WhoAmI(_), _) => answer(Response::WhoAmI((*visitor.rights(shard)?).clone())),
        (Request::ListAccounts(list), _) => {
            answer(accounts(&shard.core, list, limited.map(|it| &**it)))
        }
        (
            Request::ListLogs(_)
            | Request::ListCounters(_)
            | Request::ListLeases(_)
            | Request::ListSpaces(_),
            Some(rights),
        ) => Ok(AccessDecision::Filter(Rc::clone(rights))),
        (Request::Fetch(fetch), _) => {
            Ok(AccessDecision::Execute(CompletionAction::Deliver(fetch.log)))
        }
        (Request::FetchEncrypted(fetch), _) => {
            Ok(AccessDecision::Execute(CompletionAction::Deliver(fetch.log)))
        }
        (Request::FetchBatch(fetch), _) => {
            Ok(AccessDecision::Execute(CompletionAction::Deliver(fetch.log)))
        }
        (Request::FetchKey(fetch), _) => {
            Ok(AccessDecision::Execute(CompletionAction::Deliver(fetch.log)))
        }
        (Request::AskSpace(asked), _) => {
            Ok(AccessDecision::Execute(CompletionAction::after_commands(*asked)))
        }
        _ => {
            let change = audit::AuditedChange::of(&shard.core, visitor, request, payload);
            Ok(AccessDecision::Execute(change.map_or_default(CompletionAction::Record)))
        }
    }
}

/// Authenticates a request that comes from another thread, using the credentials in `guest`. A server without accounts
/// ignores the password.
pub(crate) async fn authenticate_guest(
    shard: &Rc<Shard>,
    visitor: &Principal,
    guest: &Guest,
) -> Result<(), ErrorReply> {
    if let Some(name) = &guest.certified {
        visitor.authenticate_by_certificate(name.clone());
    }
    let Some(login) = &guest.login else { return Ok(()) };
    until_joined(&shard.core, Kind::Login).await?;
    match login::step(shard, visitor, login).await {
        Err(error) if !error.is(ErrorCode::NoAccounts) => Err(error),
        _ => Ok(()),
    }
}

/// Responds to account requests that the server itself has sent. These have no principal, because the server has no
/// account and has all rights. Returns any other request to the caller.
fn answer_for_server(pending: PendingRequest, request: &Request) -> Option<PendingRequest> {
    let answer = match request {
        Request::Login(_) => Err(ErrorCode::NoAccounts.into()),
        Request::WhoAmI(_) => Ok(Response::WhoAmI(Rights::of_everybody())),
        Request::ListAccounts(list) => Ok(accounts(&pending.shard().core, list, None)),
        _ => return Some(pending),
    };
    pending.answer(answer.map(CoreReply::from));
    None
}

/// Delays a request until this node, if it is a new member, has caught up with its cluster. Until then, its catalog may
/// lack the accounts. The node would then forward the request unchecked, with its own authority.
async fn until_joined(core: &CoreContext, kind: Kind) -> Result<(), ErrorReply> {
    let deadline = time::now() + LEADER_WAIT;
    let is_own = matches!(
        kind,
        Kind::Ping
            | Kind::Stats
            | Kind::Health
            | Kind::DescribeCluster
            | Kind::DescribeHealth
            | Kind::DescribeRing
    );
    while !is_own && core.is_catching_up() {
        if time::now() >= deadline {
            return Err(busy("the node has not caught up with its cluster yet"));
        }
        time::sleep(LEADER_LOOK).await;
    }
    Ok(())
}

/// Charges fetched records to the principal's quota, or rejects the reply if the principal may no longer read the log.
pub(crate) fn deliver(shard: &Shard, visitor: &Principal, log: LogId, reply: CoreReply) -> Outcome {
    required_permissions::recheck_read_permission(
        &shard.core,
        &visitor.current_authorization(shard)?.rights,
        log,
    )?;
    Ok(charge(shard, visitor, reply))
}

/// Charges the payload of a reply, and the commands that it answers, to the principal's quota.
pub(crate) fn charge(shard: &Shard, visitor: &Principal, reply: CoreReply) -> CoreReply {
    if let Ok(standing) = visitor.current_authorization(shard)
        && let Some(meter) = &standing.meter
    {
        // Admission has charged one request. A paced connection has charged each command itself.
        let further_commands = match &reply.response {
            Response::AskSpace(it) if !visitor.is_paced.get() => it.commands.saturating_sub(1),
            _ => 0,
        };
        meter.charge(reply.payload.len() as u64, further_commands.into());
    }
    reply
}

/// Authorizes a waiting request again. Returns how long the authorization stays valid if the catalog does not change.
///
/// # Errors
/// Fails if the login has ended or the permission was revoked.
pub(crate) fn reauthorize(
    pending: &PendingRequest,
    request: &Request,
) -> Result<Duration, ErrorReply> {
    // The result is valid for at most a minute, because the wall clock may be set forward.
    let (shard, longest) = (pending.shard(), Duration::from_mins(1));
    let Some(visitor) = pending.visitor() else { return Ok(longest) };
    let standing = visitor.current_authorization(shard)?;
    if let Request::AskSpace(asked) = request {
        required_permissions::recheck_read_permission(&shard.core, &standing.rights, asked.log)?;
    }
    required_permissions::check(shard, visitor, &standing.rights, request, &[])?;
    let left = |at: Timestamp| Duration::from_micros(at.get().abs_diff(shard.core.wall().get()));
    Ok(standing.expires.map_or(longest, left).min(longest))
}

/// Returns a page of accounts. An account with limited rights sees only its own user, tokens and roles.
fn accounts(core: &CoreContext, list: &ListAccounts, limited: Option<&Rights>) -> Response {
    let catalog = core.catalog.borrow();
    let is_shown = |name: &String| {
        limited.is_none_or(|it| user_of(name) == user_of(&it.account) || it.roles.contains(name))
    };
    let mut shown = catalog.accounts().after(&list.after).filter(|it| is_shown(&it.name));
    let (mut accounts, mut bytes) = (Vec::new(), 0);
    while bytes < ACCOUNT_PAGE_BYTES
        && let Some(account) = shown.next()
    {
        let texts = account.grants.iter().map(|grant| &grant.pattern).chain(&account.roles);
        bytes += 256 + texts.map(|text| text.len() + 16).sum::<usize>();
        accounts.push(account.clone());
    }
    Response::ListAccounts(AccountPage { accounts, more: shown.next().is_some() })
}

/// Returns the next page of logs, counters or leases. Skips pages that contain no entry that the account may see.
async fn list_visible_entries(
    shard: Rc<Shard>,
    rights: Rc<Rights>,
    mut request: Request,
) -> Outcome {
    loop {
        let mut reply = Box::pin(submit_request(&shard, request.clone(), Vec::new())).await.await?;
        let goes_on = match (&mut request, &mut reply.response) {
            (Request::ListLogs(list), Response::ListLogs(page)) => {
                list.after = page.logs.last().map_or_default(|it| it.name.clone());
                page.logs.retain(|log| rights.show(Scope::Log, &log.name));
                page.more && page.logs.is_empty() && !list.after.is_empty()
            }
            (Request::ListCounters(list), Response::ListCounters(page)) => {
                list.after = page.counters.last().map_or_default(|it| it.name.clone());
                page.counters.retain(|counter| rights.show(Scope::Counter, &counter.name));
                page.more && page.counters.is_empty() && !list.after.is_empty()
            }
            (Request::ListLeases(list), Response::ListLeases(page)) => {
                list.after = page.leases.last().map_or_default(|it| it.fence.lease.clone());
                page.leases
                    .retain(|it| rights.show(Scope::Counter, &lease_resource(&it.fence.lease)));
                page.more && page.leases.is_empty() && !list.after.is_empty()
            }
            (_, Response::ListSpaces(list)) => {
                list.spaces.retain(|space| rights.show(Scope::Log, &space.name));
                false
            }
            _ => return Err(ErrorCode::Internal.into()),
        };
        if !goes_on {
            return Ok(reply);
        }
    }
}

/// Checks that a principal has a permission, and audits a denial. Used by protocols that execute a client's requests
/// with the server's authority.
///
/// # Errors
/// Returns [`ErrorCode::Denied`] if the permission is missing, or [`ErrorCode::LoginRequired`] without a valid login.
pub(crate) fn require(
    shard: &Rc<Shard>,
    visitor: &Principal,
    (permission, scope, name): (Permission, Scope, &str),
) -> Result<(), ErrorReply> {
    let allowed = visitor.rights(shard).and_then(|it| it.require(permission, scope, name));
    allowed.inspect_err(|error| audit::record_denial(shard, visitor, Kind::WhoAmI, error))
}

/// Runs the periodic work of quotas and auditing. Called about once a second.
pub(crate) fn tick(shard: &Rc<Shard>) {
    if shard.core.catalog.borrow().accounts().has_no_users() {
        shard.access.open_until.set(time::now());
    }
    quota::tick(shard);
    waiting_reads::tick(shard);
    audit::tick(shard);
}
