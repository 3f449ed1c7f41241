//! The direct connections between the members of a [flock], which carry [distributed queries](pyralog_engine::distributed).
//!
//! ```text
//! caller                                          listener
//!   GET /flock, Upgrade: pyralog-flock       -->
//!   a challenge                              -->
//!                                            <--  sealed: its name and build, the challenge, a challenge of its own
//!   sealed: that challenge, and the purpose  -->
//! ```
//!
//! A worker logs in with the credentials of the query's user. The log server therefore authorizes, audits and throttles its reads
//! as it does those of the coordinator, and a member has no more access than the users whose queries it runs.

pub(super) mod pinning;

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use pyralog_actors::Actor;
use pyralog_actors::limits::HEARTBEAT_INTERVAL;
use pyralog_actors::session::{Channel, Protocol};
use pyralog_engine::bridge::bounded;
use pyralog_engine::distributed::protocol::{Challenge, Handshake, SealedGreeting, SealedIntent};
use pyralog_engine::distributed::{Distribution, Member, PeerConnection, Peers, Purpose};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Session;
use pyralog_http::ApiError;
use pyralog_http::tls::{Peer, Stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::flock::key::{FlockKey, random};
use super::flock::{self, Membership};
use super::logins::Credentials;
use super::user::User;
use crate::limits::{PEER_HANDSHAKE_BYTES_MAX, PEER_HANDSHAKE_MAX};

const PROTOCOL: &str = "pyralog-flock";

#[derive(Serialize, Deserialize)]
struct Greeting {
    name: String,
    build: String,
    response: Challenge,
    challenge: Challenge,
}

#[derive(Serialize, Deserialize)]
enum Intent {
    /// Has the credentials of the user, unless the log server has no accounts.
    Work(Option<Credentials>),
    Exchange,
}

/// The other members, as one user reaches them.
struct UserPeers {
    shared: Arc<Shared>,
    membership: Arc<Membership>,
    credentials: Option<Credentials>,
}

/// Returns the means to distribute a user's queries, if other servers can log in as that user.
pub(super) fn distribution(user: &User) -> Option<Distribution> {
    let membership = Arc::clone(user.shared.membership.as_ref()?);
    let credentials = match &*user.rights.account {
        "" => None,
        _ => Some(user.credentials.as_deref().filter(|_| membership.has_secret())?.clone()),
    };
    let (queries, records_min) = (membership.queries.clone(), membership.settings.records_min);
    let peers = Arc::new(UserPeers { shared: Arc::clone(&user.shared), membership, credentials });
    Some(Distribution { peers, queries, records_min })
}

#[async_trait]
impl Peers for UserPeers {
    fn members(&self) -> Vec<Member> {
        flock::members(&self.shared).into_iter().map(|it| it.member).collect()
    }

    async fn connect(&self, member: &Member, purpose: Purpose) -> io::Result<PeerConnection> {
        let intent = match purpose {
            Purpose::Work => Intent::Work(self.credentials.clone()),
            Purpose::Exchange => Intent::Exchange,
        };
        let connect = async {
            let (key, build) = (&self.membership.key, self.membership.build().await?);
            let (channel, challenge) =
                (Channel::<Handshake, _>::over(upgrade(member).await?), random());
            let (greeting, channel) = channel.send(&challenge).await?.receive().await?;
            let greeting = unseal::<Greeting>(key, "greeting", &greeting.0).filter(|it| {
                (&it.name, &*it.build, it.response) == (&member.name, build, challenge)
            });
            let greeting =
                greeting.ok_or_else(|| io::Error::other("another process has its address"))?;
            let intent = SealedIntent(seal(key, "intent", &(greeting.challenge, intent)));
            Ok(channel.send(&intent).await?.into_transport().authenticated())
        };
        timeout(PEER_HANDSHAKE_MAX, Box::pin(connect)).await?
    }

    async fn departure(&self, member: &Member) {
        // The first pause lets a new member receive the heartbeats of the others.
        sleep(HEARTBEAT_INTERVAL).await;
        while self.shared.flock.members().contains_key(&member.name) {
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

/// Connects to the HTTP listener of a member, and switches the protocol.
async fn upgrade(member: &Member) -> io::Result<PeerConnection> {
    let stream = TcpStream::connect(&member.address).await?;
    stream.set_nodelay(true)?;
    // The network between two members can fail while both still reach the log server.
    let seconds = u32::try_from(HEARTBEAT_INTERVAL.as_secs()).map_err(io::Error::other)?;
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &seconds)?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &seconds)?;
    let stream: Box<dyn Stream> = match &member.certificate {
        Some(fingerprint) => Box::new(pinning::connect(stream, fingerprint).await?),
        None => Box::new(stream),
    };
    let (mut stream, address) = (BufReader::new(stream), &member.address);
    let request = format!(
        "GET /flock HTTP/1.1\r\nHost: {address}\r\nConnection: upgrade\r\nUpgrade: {PROTOCOL}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut lines = (&mut stream).take(PEER_HANDSHAKE_BYTES_MAX as u64).lines();
    let status = lines.next_line().await?.unwrap_or_default();
    if !status.starts_with("HTTP/1.1 101") {
        return Err(io::Error::other(format!("it has responded with {status:?}")));
    }
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    Ok(PeerConnection::new(stream, PEER_HANDSHAKE_BYTES_MAX))
}

/// `GET /flock`: accepts the connection of another member.
pub(super) async fn accept(
    State(shared): State<Arc<Shared>>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let is_upgrade = request.headers().get(header::UPGRADE).is_some_and(|it| it == PROTOCOL);
    let Some(membership) = shared.membership.clone().filter(|_| is_upgrade) else {
        return Err(ApiError::invalid("only the query servers of a flock use this address"));
    };
    let permit = Arc::clone(&membership.connections).try_acquire_owned();
    let permit =
        permit.map_err(|_| ApiError::busy("there are too many connections of the flock"))?;
    let peer = request.extensions().get::<Peer>().expect("the listener adds it").clone();
    let upgrade = hyper::upgrade::on(&mut request);
    // The actor of the HTTP connection ends with the upgrade.
    let listener = Actor::current().parent().expect("a connection has a listener").clone();
    listener.spawn("peer", async move {
        let greeted = timeout(PEER_HANDSHAKE_MAX, greet(&shared, &membership, upgrade)).await;
        let Ok(Some((connection, intent))) = greeted else { return };
        let (current, runtime) = (Actor::current(), shared.runtimes.analytical.clone());
        let child = if let Intent::Work(credentials) = intent {
            let work = async move || work(&shared, &peer, credentials, connection).await;
            current.spawn_thread("worker", &runtime, work)
        } else {
            let _analytical = runtime.enter();
            current
                .spawn("exchange", async move { membership.queries.serve_rows(connection).await })
        };
        child.monitor().await;
        drop(permit);
    });
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Performs the listener's side of the handshake. Returns `None` if the caller lacks the key, or has disconnected.
async fn greet(
    shared: &Shared,
    membership: &Membership,
    upgrade: OnUpgrade,
) -> Option<(PeerConnection, Intent)> {
    let connection =
        PeerConnection::new(TokioIo::new(upgrade.await.ok()?), PEER_HANDSHAKE_BYTES_MAX);
    let channel = Channel::<<Handshake as Protocol>::Dual, _>::over(connection);
    let (response, channel) = channel.receive().await.ok()?;
    let greeting = Greeting {
        name: shared.flock.name().to_owned(),
        build: membership.build().await.ok()?.to_owned(),
        response,
        challenge: random(),
    };
    let sealed = SealedGreeting(seal(&membership.key, "greeting", &greeting));
    let (sealed, channel) = channel.send(&sealed).await.ok()?.receive().await.ok()?;
    let (response, intent): (Challenge, Intent) = unseal(&membership.key, "intent", &sealed.0)?;
    (response == greeting.challenge).then(|| (channel.into_transport().authenticated(), intent))
}

fn seal(key: &FlockKey, kind: &str, message: &impl Serialize) -> String {
    STANDARD.encode(key.seal(kind, message))
}

fn unseal<T: DeserializeOwned>(key: &FlockKey, kind: &str, text: &str) -> Option<T> {
    key.open(kind, &STANDARD.decode(text).ok()?)
}

/// Takes part in a query of another server, under the same checks and limits as a query of this one.
async fn work(
    shared: &Arc<Shared>,
    peer: &Peer,
    credentials: Option<Credentials>,
    mut connection: PeerConnection,
) {
    let work = async {
        let user = User::admit(shared, peer, credentials).await?;
        Actor::current().set_owner(&user.rights.account);
        // Waiting could deadlock two queries that each hold the permits of some servers.
        let permit = shared.membership.as_ref().and_then(|it| it.workers.try_acquire().ok());
        let busy =
            || Failure::new(Status::Unavailable, "it already works for query.max_queries queries");
        let _permit = permit.ok_or_else(busy)?;
        let start = |memory: usize| user.session_with(memory.min(shared.settings.memory));
        bounded(
            shared.settings.time,
            user.revoked(),
            Box::pin(Session::work(&mut connection, start)),
        )
        .await
    };
    if let Err(failure) = Box::pin(work).await {
        timeout(PEER_HANDSHAKE_MAX, connection.fail(&failure)).await.ok(); // The connection closes anyway.
    }
}
