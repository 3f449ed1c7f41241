//! Flocks: changing sets of processes that each offer one actor, and sessions with those actors.
//!
//! The members share a transport that delivers every [`Frame`] to all of them, in order and without gaps, and that authenticates
//! them. A member announces itself with heartbeats, so nobody needs an address. A remote member's actor is an ordinary [`ActorRef`]:
//! its mailbox belongs to a local proxy, which turns [sessions](crate::session) into frames in the order of their arrival.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::actor::Actor;
use crate::limits::{HEARTBEAT_INTERVAL, MEMBER_TIMEOUT, MEMBERS_MAX, SESSIONS_WAITING_MAX};
use crate::lock::Lock;
use crate::mailbox::{ActorRef, Mailbox, mailbox};
use crate::session::{Channel, Protocol, Queues, SessionError};

/// Numbers are not reused when a connection restarts, so a late frame cannot reach a new session.
static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);

/// One member's view of a flock whose actors follow the protocol `P`. Without a connection, it is the only member.
pub struct Flock<P> {
    name: String,
    local: ActorRef<Channel<P>>,
    remote: Lock<BTreeMap<String, RemoteMember<P>>>,
    description: Lock<Value>,
}

/// A message between members.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Frame {
    from: String,
    #[serde(flatten)]
    body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Body {
    Heartbeat { description: Value },
    Open { to: String, session: String },
    Message { to: String, session: String, value: Value },
    Close { to: String, session: String },
}

struct RemoteMember<P> {
    address: ActorRef<Channel<P>>,
    proxy: Actor,
    last_heartbeat: Instant,
    description: Value,
}

/// The state of one connection to the transport.
struct Link {
    name: String,
    outgoing: ActorRef<Frame>,
    /// The inputs of the local ends of all remote sessions.
    sessions: Lock<BTreeMap<String, mpsc::Sender<Value>>>,
}

/// Removes a session from its link.
struct Registration(Arc<Link>, String);

impl<P: Protocol> Flock<P> {
    /// Creates the view of a member. No other process, past or present, may have the same name.
    #[must_use]
    pub fn new(name: String, local: ActorRef<Channel<P>>) -> Self {
        Self {
            name,
            local,
            remote: Lock::new(BTreeMap::new()),
            description: Lock::new(Value::Null),
        }
    }

    /// Returns the name of this member.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the actors of all members by name, including this one. A member stays listed for [`MEMBER_TIMEOUT`] after its end.
    #[must_use]
    pub fn members(&self) -> BTreeMap<String, ActorRef<Channel<P>>> {
        let mut members = BTreeMap::from([(self.name.clone(), self.local.clone())]);
        self.remote.with(|remote| {
            members.extend(remote.iter().map(|(name, it)| (name.clone(), it.address.clone())));
        });
        members
    }

    /// Sets the description that this member sends with its following heartbeats.
    pub fn describe(&self, description: Value) {
        self.description.with(|it| *it = description);
    }

    /// Returns the description of this member, and then those of the others in the order of their names.
    #[must_use]
    pub fn descriptions(&self) -> Vec<Value> {
        let mut all = vec![self.description.with(|it| it.clone())];
        self.remote.with(|remote| all.extend(remote.values().map(|it| it.description.clone())));
        all
    }

    /// Runs a session with each current member concurrently, each for at most `limit`. Returns the results by name.
    pub async fn deploy_map<T, F: Future<Output = Result<T, SessionError>>>(
        &self,
        limit: Duration,
        session: impl Fn(Channel<P::Dual>) -> F,
    ) -> Vec<(String, Result<T, SessionError>)> {
        let session = &session;
        let runs = self.members().into_iter().map(|(name, member)| async move {
            let result = timeout(limit, async { session(member.open().await?).await }).await;
            (name, result.unwrap_or(Err(SessionError::Timeout)))
        });
        join_all(runs).await
    }

    /// Like [`Flock::deploy_map`], but merges the results in the order of the names. `merge` also receives the failures.
    pub async fn deploy_reduce<T, Total: Default, F: Future<Output = Result<T, SessionError>>>(
        &self,
        limit: Duration,
        session: impl Fn(Channel<P::Dual>) -> F,
        mut merge: impl FnMut(&mut Total, &str, Result<T, SessionError>),
    ) -> Total {
        let results = self.deploy_map(limit, session).await;
        let mut total = Total::default();
        for (name, result) in results {
            merge(&mut total, &name, result);
        }
        total
    }

    /// Takes part in the flock until the current actor ends. That actor must end if the transport loses a frame, which closes all
    /// remote sessions. The remote members stay listed, but unreachable, until another call has received their heartbeats.
    pub async fn connect(&self, outgoing: ActorRef<Frame>, incoming: Mailbox<Frame>) {
        let sessions = Lock::new(BTreeMap::new());
        let link = Arc::new(Link { name: self.name.clone(), outgoing, sessions });
        let mut heartbeats = interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = heartbeats.tick() => {
                    self.expire(Instant::now());
                    link.send(self.heartbeat()).await;
                }
                frame = incoming.receive() => match frame {
                    Some(frame) if frame.from == self.name => {}
                    Some(frame) => self.handle(&link, frame).await,
                    None => return,
                },
            }
        }
    }

    fn heartbeat(&self) -> Body {
        Body::Heartbeat { description: self.description.with(|it| it.clone()) }
    }

    fn expire(&self, now: Instant) {
        let is_expired =
            |_: &String, it: &mut RemoteMember<P>| now - it.last_heartbeat > MEMBER_TIMEOUT;
        let expired: Vec<_> = self.remote.with(|it| it.extract_if(.., is_expired).collect());
        for (_, member) in expired {
            member.proxy.cancel();
        }
    }

    async fn handle(&self, link: &Arc<Link>, Frame { from, body }: Frame) {
        match body {
            // A new member need not wait for our next heartbeat.
            Body::Heartbeat { description } if self.admit(link, from.clone(), &description) => {
                link.send(self.heartbeat()).await;
            }
            Body::Open { to, session } if to == self.name => {
                let (theirs, ours) = Channel::<P>::pair();
                // If the mailbox is full, dropping that end closes the session.
                drop(self.local.try_send(theirs));
                Actor::current().spawn("relay", link.relay(from, session, ours));
            }
            Body::Message { to, session, value } if to == self.name => link.sessions.with(|all| {
                // No later message may take the place of one that does not fit.
                if all.get(&session).is_some_and(|input| input.try_send(value).is_err()) {
                    all.remove(&session);
                }
            }),
            Body::Close { to, session } if to == self.name => {
                link.sessions.with(|all| all.remove(&session));
            }
            _ => {}
        }
    }

    /// Records a heartbeat. Returns whether the member has needed a new proxy.
    fn admit(&self, link: &Arc<Link>, name: String, description: &Value) -> bool {
        let now = Instant::now();
        let needs_proxy = self.remote.with(|remote| match remote.get_mut(&name) {
            Some(member) => {
                member.last_heartbeat = now;
                member.description.clone_from(description);
                member.address.is_closed()
            }
            None => remote.len() + 1 < MEMBERS_MAX,
        });
        if needs_proxy {
            let (address, sessions) = mailbox(SESSIONS_WAITING_MAX);
            let proxy =
                Actor::current().spawn("proxy", Arc::clone(link).proxy(name.clone(), sessions));
            let description = description.clone();
            let member = RemoteMember { address, proxy, last_heartbeat: now, description };
            self.remote.with(|it| it.insert(name, member));
        }
        needs_proxy
    }
}

impl Link {
    async fn send(&self, body: Body) {
        // The mailbox closes only with the connection.
        self.outgoing.send(Frame { from: self.name.clone(), body }).await.ok();
    }

    /// Opens the sessions of a mailbox on a remote member.
    async fn proxy<P: Protocol>(self: Arc<Self>, to: String, sessions: Mailbox<Channel<P>>) {
        while let Some(channel) = sessions.receive().await {
            let session = format!("{}/{}", self.name, NEXT_SESSION.fetch_add(1, Ordering::Relaxed));
            let relay = self.relay(to.clone(), session.clone(), channel);
            self.send(Body::Open { to: to.clone(), session }).await;
            Actor::current().spawn("relay", relay);
        }
    }

    /// Registers the end that stands for a remote party. The future forwards the local party's messages until that drops its end.
    fn relay<P>(
        self: &Arc<Self>,
        to: String,
        session: String,
        channel: Channel<P>,
    ) -> impl Future<Output = ()> + use<P> {
        let Queues { outgoing, mut incoming } = channel.transport;
        self.sessions.with(|all| all.insert(session.clone(), outgoing));
        let registration = Registration(Arc::clone(self), session);
        async move {
            let Registration(link, session) = &registration;
            while let Some(value) = incoming.recv().await {
                link.send(Body::Message { to: to.clone(), session: session.clone(), value }).await;
            }
            link.send(Body::Close { to, session: session.clone() }).await;
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.sessions.with(|all| all.remove(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::{End, Receives, Sends};
    use crate::{Strategy, Supervisor};

    /// Receives a number, and returns all numbers that it has received.
    type Collector = Receives<u32, Sends<Vec<u32>, End>>;

    const LONG: Duration = Duration::from_hours(1);

    async fn collect(sessions: Mailbox<Channel<Collector>>) {
        let mut all = Vec::new();
        while let Some(session) = sessions.receive().await {
            if let Ok((number, session)) = session.receive().await {
                all.push(number);
                session.send(&all).await.ok();
            }
        }
    }

    /// Connects members to a transport of JSON texts, and waits until they know each other. Also returns their connections.
    async fn flock<const N: usize>(names: [&str; N]) -> [(Arc<Flock<Collector>>, Actor); N] {
        let root = Supervisor::new(Strategy::OneForOne, []).start("root", |_| ());
        let ((outgoing, frames), mut inputs) = (mailbox(1), Vec::new());
        let members = names.map(|name| {
            let ((local, sessions), (input, incoming)) = (mailbox(100), mailbox(10_000));
            inputs.push(input);
            root.spawn("collector", collect(sessions));
            let member = Arc::new(Flock::new(name.to_owned(), local));
            let (own, outgoing) = (Arc::clone(&member), outgoing.clone());
            (member, root.spawn("link", async move { own.connect(outgoing, incoming).await }))
        });
        root.spawn("transport", async move {
            while let Some(frame) = frames.receive().await {
                let text = serde_json::to_string(&frame).unwrap();
                inputs.retain(|it| it.try_send(serde_json::from_str(&text).unwrap()).is_ok());
            }
        });
        let known = async {
            while members.iter().any(|it| it.0.members().len() < N) {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_mins(1), known).await.unwrap();
        members
    }

    async fn add(
        channel: Channel<<Collector as Protocol>::Dual>,
    ) -> Result<Vec<u32>, SessionError> {
        Ok(channel.send(&7).await?.receive().await?.0)
    }

    #[tokio::test]
    async fn local_and_remote_actors_get_sessions_in_order() {
        let [(a, _), _] = flock(["a", "b"]).await;
        for member in a.members().values() {
            let mut sessions = Vec::new();
            for number in 0..50 {
                sessions.push(member.open().await.unwrap().send(&number).await.unwrap());
            }
            for (number, session) in (0..).zip(sessions) {
                assert_eq!(session.receive().await.unwrap().0, (0..=number).collect::<Vec<_>>());
            }
        }
    }

    #[tokio::test]
    async fn a_lost_member_times_out_and_then_expires() {
        let [(a, _), _, (_, link)] = flock(["a", "b", "c"]).await;
        let count =
            |total: &mut usize, _: &str, it: Result<Vec<u32>, _>| *total += it.unwrap().len();
        assert_eq!(a.deploy_reduce(LONG, add, count).await, 3);
        link.shut_down(Duration::ZERO).await;
        let results = a.deploy_map(Duration::from_millis(1), add).await;
        assert!(matches!(&results[2], (name, Err(SessionError::Timeout)) if name == "c"));
        let waiting = a.members()["c"].open().await.unwrap();
        a.expire(Instant::now() + 2 * MEMBER_TIMEOUT);
        assert!(matches!(add(waiting).await, Err(SessionError::Closed)));
        assert_eq!(a.members().into_keys().collect::<Vec<_>>(), ["a"]);
    }

    #[tokio::test]
    async fn a_message_of_the_wrong_type_closes_only_its_session() {
        let [(a, _), _] = flock(["a", "b"]).await;
        let remote = &a.members()["b"];
        let mut wrong = remote.open().await.unwrap().transport;
        wrong.outgoing.send("seven".into()).await.unwrap();
        assert_eq!(wrong.incoming.recv().await, None);
        assert_eq!(add(remote.open().await.unwrap()).await.unwrap(), [7]);
    }
}
