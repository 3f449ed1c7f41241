//! Who may do what: the part of the [door](crate::service) that knows accounts.
//!
//! | module | what it decides |
//! |---|---|
//! | [`visitor`] | who is at the other end of a connection, and what the account may do now |
//! | [`login`] | whether a password is right, and how slowly a wrong one is told |
//! | [`needs`] | which permission each request takes |
//! | [`quota`] | whether a user has used too much |
//! | [`audit`] | what is written down about all this |
//!
//! A request is judged once, on the core where it comes in. What other cores and nodes forward, and what the server asks itself, has
//! no visitor and is not judged. For an append that costs one lookup of its log and one pass over the account's grants, without an
//! allocation or a message.

pub(crate) mod audit;
mod login;
mod needs;
pub(crate) mod quota;
pub(crate) mod visitor;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::{LogId, Timestamp};
use pyralog_runtime::channel::Event;
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{AccountPage, ListAccounts};
use pyralog_wire::name::user_of;
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::service::Guest;
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Request, Response};

use crate::limits::{ACCOUNT_PAGE_BYTES, LEADER_LOOK, LEADER_WAIT};
use crate::service::asking::ask;
use crate::service::{CoreReply, Outcome, PendingRequest, busy};
use crate::shard::Shard;

pub(crate) use visitor::Visitor;

/// What a core keeps about accounts, beside the catalog.
#[derive(Debug, Default)]
pub(crate) struct Access {
    logins: login::Logins,
    pub(crate) meters: quota::Meters,
    pub(crate) audit: audit::Audit,
    /// When the core last saw that there are no accounts.
    pub(crate) open_until: Cell<Monotonic>,
    /// Notified when the catalog changes, and with it perhaps the accounts.
    pub(crate) changed: Event,
}

/// What is left to do when a request that was let in is answered.
#[derive(Debug, Default)]
pub(crate) enum Afterwards {
    /// Nothing.
    #[default]
    Nothing,
    /// Records of this log go to the visitor, if it may still read them: a fetch may wait for a minute.
    Deliver(LogId),
    /// The reply counts against the quota. It is delivered even if the login has ended, because it may hold the only copy of a popped value.
    Charge,
    /// This change goes into the audit log, made by this account.
    Record(Box<audit::Change>),
}

/// Judges a request of a visitor. Returns it if it is to be carried out; otherwise it has been answered, or will be.
pub(crate) async fn admit(
    mut pending: PendingRequest,
    request: &Request,
    payload: &[u8],
) -> Option<PendingRequest> {
    let Some(visitor) = pending.visitor().cloned() else {
        return answer_for_server(pending, request);
    };
    let shard = Rc::clone(pending.shard());
    match judge(&shard, &visitor, request, payload).await {
        Ok(Verdict::CarryOut(afterwards)) => {
            pending.afterwards = afterwards;
            return Some(pending);
        }
        Ok(Verdict::Answer(response)) => pending.answer(Ok((*response).into())),
        Ok(Verdict::Filter(rights)) => {
            let listing = list_shown(shard, rights, request.clone());
            spawn(async move { pending.answer(listing.await) }).detach(); // holds its request
        }
        Err(error) => {
            audit::refused(&shard, &visitor, request.kind(), &error);
            pending.refuse(error);
        }
    }
    None
}

enum Verdict {
    CarryOut(Afterwards),
    Answer(Box<Response>),
    /// A listing, of which only some may be seen.
    Filter(Rc<Rights>),
}

async fn judge(
    shard: &Rc<Shard>,
    visitor: &Visitor,
    request: &Request,
    payload: &[u8],
) -> Result<Verdict, ErrorReply> {
    let answer = |response| Ok(Verdict::Answer(Box::new(response)));
    if shard.is_catching_up() {
        Box::pin(until_joined(shard, request.kind())).await?;
    }
    if let Request::Login(step) = request {
        return answer(Response::Login(Box::pin(login::step(shard, visitor, step)).await?));
    }
    let standing = match visitor.standing(shard) {
        // Who joins proves the token of the cluster.
        Err(_) if matches!(request, Request::Ping(_) | Request::JoinCluster(_)) => None,
        standing => Some(standing?),
    };
    if let Some(standing) = &standing {
        needs::check(shard, visitor, &standing.rights, request, payload)?;
        if let Some(meter) = &standing.meter {
            Box::pin(meter.admit(shard, visitor, request, payload.len())).await?;
        }
    }
    let limited = standing.as_ref().map(|it| &it.rights).filter(|it| !it.are_unlimited());
    match (request, limited) {
        (Request::WhoAmI(_), _) => answer(Response::WhoAmI((*visitor.rights(shard)?).clone())),
        (Request::ListAccounts(list), _) => answer(accounts(shard, list, limited.map(|it| &**it))),
        (
            Request::ListLogs(_) | Request::ListCounters(_) | Request::ListSpaces(_),
            Some(rights),
        ) => Ok(Verdict::Filter(Rc::clone(rights))),
        (Request::Fetch(fetch), _) => Ok(Verdict::CarryOut(Afterwards::Deliver(fetch.log))),
        (Request::FetchEncrypted(fetch), _) => {
            Ok(Verdict::CarryOut(Afterwards::Deliver(fetch.log)))
        }
        (Request::FetchBatch(fetch), _) => Ok(Verdict::CarryOut(Afterwards::Deliver(fetch.log))),
        (Request::FetchKey(fetch), _) => Ok(Verdict::CarryOut(Afterwards::Deliver(fetch.log))),
        (Request::AskSpace(asked), _) if asked.may_write => {
            Ok(Verdict::CarryOut(Afterwards::Charge))
        }
        (Request::AskSpace(asked), _) => Ok(Verdict::CarryOut(Afterwards::Deliver(asked.log))),
        (Request::Append(_), _) => Ok(Verdict::CarryOut(Afterwards::Nothing)),
        _ => {
            let change = audit::Change::of(shard, visitor, request);
            Ok(Verdict::CarryOut(change.map(Afterwards::Record).unwrap_or_default()))
        }
    }
}

/// Has the visitor of a thread's request prove what the guest has brought. A password for a server without accounts does no harm.
pub(crate) async fn greet(
    shard: &Rc<Shard>,
    visitor: &Visitor,
    guest: &Guest,
) -> Result<(), ErrorReply> {
    if let Some(name) = &guest.certified {
        visitor.prove(name.clone());
    }
    let Some(login) = &guest.login else { return Ok(()) };
    until_joined(shard, Kind::Login).await?;
    match login::step(shard, visitor, login).await {
        Err(error) if !error.is(ErrorCode::NoAccounts) => Err(error),
        _ => Ok(()),
    }
}

/// The server itself has no account, and may do everything.
fn answer_for_server(pending: PendingRequest, request: &Request) -> Option<PendingRequest> {
    let answer = match request {
        Request::Login(_) => Err(ErrorCode::NoAccounts.into()),
        Request::WhoAmI(_) => Ok(Response::WhoAmI(Rights::of_everybody())),
        Request::ListAccounts(list) => Ok(accounts(pending.shard(), list, None)),
        _ => return Some(pending),
    };
    pending.answer(answer.map(CoreReply::from));
    None
}

/// Holds a request back that the node would forward in its own name.
async fn until_joined(shard: &Shard, kind: Kind) -> Result<(), ErrorReply> {
    let deadline = time::now() + LEADER_WAIT;
    let is_own = matches!(
        kind,
        Kind::Ping | Kind::Stats | Kind::Health | Kind::DescribeCluster | Kind::DescribeHealth
    );
    while !is_own && shard.is_catching_up() {
        if time::now() >= deadline {
            return Err(busy("the node has not caught up with its cluster yet"));
        }
        time::sleep(LEADER_LOOK).await;
    }
    Ok(())
}

/// Charges a visitor for the records of an answer, or refuses them after all.
pub(crate) fn deliver(shard: &Shard, visitor: &Visitor, log: LogId, reply: CoreReply) -> Outcome {
    needs::still_reads(shard, &visitor.standing(shard)?.rights, log)?;
    Ok(charge(shard, visitor, reply))
}

/// Counts a reply against the quota of a visitor.
pub(crate) fn charge(shard: &Shard, visitor: &Visitor, reply: CoreReply) -> CoreReply {
    if let Ok(standing) = visitor.standing(shard)
        && let Some(meter) = &standing.meter
    {
        meter.charge(reply.payload.len() as u64, 0);
    }
    reply
}

/// Authorizes a waiting request again. Returns for how long the result holds unless the catalog changes.
///
/// # Errors
/// If the login has ended or the permission was revoked.
pub(crate) fn reauthorize(
    pending: &PendingRequest,
    request: &Request,
) -> Result<Duration, ErrorReply> {
    // The wall clock may be set forward.
    let (shard, longest) = (pending.shard(), Duration::from_mins(1));
    let Some(visitor) = pending.visitor() else { return Ok(longest) };
    let standing = visitor.standing(shard)?;
    needs::check(shard, visitor, &standing.rights, request, &[])?;
    let left = |at: Timestamp| Duration::from_micros(at.get().abs_diff(shard.wall().get()));
    Ok(standing.expires.map_or(longest, left).min(longest))
}

/// A page of the accounts; for an account with limited rights, only of its user, tokens and roles.
fn accounts(shard: &Shard, list: &ListAccounts, limited: Option<&Rights>) -> Response {
    let catalog = shard.catalog.borrow();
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

/// The next page of logs or counters that has one which the account may see.
async fn list_shown(shard: Rc<Shard>, rights: Rc<Rights>, mut request: Request) -> Outcome {
    loop {
        let mut reply = Box::pin(ask(&shard, request.clone(), Vec::new())).await.await?;
        let goes_on = match (&mut request, &mut reply.response) {
            (Request::ListLogs(list), Response::ListLogs(page)) => {
                list.after = page.logs.last().map(|it| it.name.clone()).unwrap_or_default();
                page.logs.retain(|log| rights.show(Scope::Log, &log.name));
                page.more && page.logs.is_empty() && !list.after.is_empty()
            }
            (Request::ListCounters(list), Response::ListCounters(page)) => {
                list.after = page.counters.last().map(|it| it.name.clone()).unwrap_or_default();
                page.counters.retain(|counter| rights.show(Scope::Counter, &counter.name));
                page.more && page.counters.is_empty() && !list.after.is_empty()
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

/// For protocols that act for a visitor in the server's name: whether it has a permission. A refusal is written down.
///
/// # Errors
/// [`ErrorCode::Denied`] or [`ErrorCode::LoginRequired`].
pub(crate) fn require(
    shard: &Rc<Shard>,
    visitor: &Visitor,
    (permission, scope, name): (Permission, Scope, &str),
) -> Result<(), ErrorReply> {
    let allowed = visitor.rights(shard).and_then(|it| it.require(permission, scope, name));
    allowed.inspect_err(|error| audit::refused(shard, visitor, Kind::WhoAmI, error))
}

/// What is due about once a second.
pub(crate) fn tick(shard: &Rc<Shard>) {
    if shard.catalog.borrow().accounts().are_open() {
        shard.access.open_until.set(time::now());
    }
    quota::tick(shard);
    audit::tick(shard);
}
