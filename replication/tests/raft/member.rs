//! A Raft member for tests. Its state is a list of numbers, and it communicates over sockets.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use pyralog_replication::ids::{GroupId, NodeId};
use pyralog_replication::raft::{
    Group, Host, RaftStore, StateMachine, Timing, Transport, Unreachable,
};
use pyralog_runtime::net::{ListenOptions, Listener, Stream, StreamOptions};
use pyralog_runtime::{IoError, spawn};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;

/// State shared by all members on one thread.
#[derive(Default)]
pub(crate) struct Cluster {
    addresses: Rc<RefCell<BTreeMap<NodeId, SocketAddr>>>,
    /// The numbers that any member has applied, in order.
    pub(crate) agreed: RefCell<Vec<u64>>,
    known: RefCell<BTreeSet<u64>>,
    /// The proposals up to this position in `agreed` have been acknowledged.
    pub(crate) answered: Cell<usize>,
    /// The number of padding bytes that members add to each snapshot.
    pub(crate) padding: Cell<usize>,
    /// Descriptions of the violations found so far.
    pub(crate) faults: RefCell<Vec<String>>,
    /// The state machine of each member's latest incarnation.
    pub(crate) lists: RefCell<BTreeMap<NodeId, Rc<List>>>,
}

impl Cluster {
    pub(crate) fn fault(&self, fault: String) {
        self.faults.borrow_mut().push(fault);
    }

    /// Records that a member applied `number` at `position`, and checks that all other members agree.
    fn applied(&self, position: usize, number: u64) {
        let mut agreed = self.agreed.borrow_mut();
        match agreed.get(position) {
            Some(&other) if other != number => {
                self.fault(format!("{number} at {position}, where another has {other}"));
            }
            Some(_) => {}
            None => {
                agreed.push(number);
                if !self.known.borrow_mut().insert(number) {
                    self.fault(format!(
                        "{number} was applied a second time, at position {position}"
                    ));
                }
            }
        }
    }
}

/// The state machine of a member.
pub(crate) struct List {
    cluster: Rc<Cluster>,
    pub(crate) numbers: RefCell<Vec<u64>>,
}

impl List {
    fn push(&self, number: u64) -> usize {
        let mut numbers = self.numbers.borrow_mut();
        self.cluster.applied(numbers.len(), number);
        numbers.push(number);
        numbers.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.numbers.borrow().len()
    }
}

impl StateMachine for List {
    type Outcome = usize;

    fn apply(&self, command: &[u8]) -> LocalBoxFuture<'_, usize> {
        ready(self.push(u64::from_le_bytes(command.try_into().unwrap()))).boxed_local()
    }

    fn save(&self) -> Vec<u8> {
        let mut state = vec![7; self.cluster.padding.get()];
        state.extend(self.numbers.borrow().iter().flat_map(|number| number.to_le_bytes()));
        state
    }

    fn restore(&self, state: &[u8]) -> LocalBoxFuture<'_, Result<(), String>> {
        self.numbers.borrow_mut().clear();
        let (padding, numbers) = state.split_at(self.cluster.padding.get());
        assert!(padding.iter().all(|byte| *byte == 7), "pieces are missing or in another order");
        for number in numbers.as_chunks().0 {
            self.push(u64::from_le_bytes(*number));
        }
        ready(Ok(())).boxed_local()
    }
}

/// A transport that opens one connection per call.
struct Sockets(Rc<RefCell<BTreeMap<NodeId, SocketAddr>>>);

async fn write(stream: &mut Stream, bytes: &[u8]) -> Result<(), IoError> {
    let len = u32::try_from(bytes.len()).unwrap().to_le_bytes();
    stream.write_all_parts(&[&len, bytes]).await
}

async fn read(stream: &mut Stream) -> Result<Vec<u8>, IoError> {
    let mut len = [0; 4];
    stream.read_exact(&mut len).await?;
    let mut bytes = vec![0; usize::try_from(u32::from_le_bytes(len)).unwrap()];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

impl Transport for Sockets {
    fn call(
        &self,
        to: NodeId,
        _group: GroupId,
        message: Vec<u8>,
    ) -> LocalBoxFuture<'static, Result<Vec<u8>, Unreachable>> {
        let address = self.0.borrow().get(&to).copied();
        let exchange = async move {
            let address = address.ok_or_else(|| Unreachable("it has no address".to_owned()))?;
            let exchange = async {
                let mut stream = Stream::connect(address, StreamOptions::default()).await?;
                write(&mut stream, &message).await?;
                read(&mut stream).await
            };
            exchange.await.map_err(|error: IoError| Unreachable(error.to_string()))
        };
        exchange.boxed_local()
    }
}

async fn serve(listener: Listener, group: Group<List>) {
    loop {
        let Ok(mut stream) = listener.accept().await else { continue };
        let group = group.clone();
        let serving = async move {
            if let Ok(message) = read(&mut stream).await {
                let answer = group.receive(&message).await;
                write(&mut stream, &answer).await.ok(); // The caller may have abandoned the call.
            }
        };
        spawn(serving).detach();
    }
}

/// A running member. Dropping it closes its port.
pub(crate) struct Member {
    pub(crate) group: Group<List>,
    pub(crate) list: Rc<List>,
    store: RaftStore,
    _serving: pyralog_runtime::Task<()>,
}

impl Member {
    /// Starts a member that keeps its log in `dir` and listens on `address`.
    pub(crate) async fn start(
        cluster: &Rc<Cluster>,
        node: NodeId,
        dir: &Path,
        address: SocketAddr,
    ) -> Self {
        let store = RaftStore::open(&dir.join("raft"), &dir.join("recycle")).await.unwrap();
        let timing = Timing { snapshot_entries: 50, ..Timing::default() };
        let transport = Rc::new(Sockets(Rc::clone(&cluster.addresses)));
        let host = Host { node, store: store.clone(), transport, timing };
        let list = Rc::new(List { cluster: Rc::clone(cluster), numbers: RefCell::default() });
        let group = Group::open(GroupId::new(7), &host, Rc::clone(&list)).await.unwrap();
        let listener = Listener::bind(address, ListenOptions::default()).unwrap();
        cluster.addresses.borrow_mut().insert(node, listener.local_addr().unwrap());
        cluster.lists.borrow_mut().insert(node, Rc::clone(&list));
        group.run();
        let serving = spawn(serve(listener, group.clone()));
        Self { group, list, store, _serving: serving }
    }

    pub(crate) async fn stop(self) {
        self.group.stop().await;
        self.store.close().await;
    }

    /// Proposes a number. If the proposal succeeds, checks the returned position and returns `true`.
    pub(crate) async fn propose(&self, cluster: &Cluster, number: u64) -> bool {
        let Ok(len) = self.group.propose(number.to_le_bytes().into()).await else { return false };
        let found = cluster.agreed.borrow().get(len - 1).copied();
        if found != Some(number) {
            cluster.fault(format!(
                "{number} was acknowledged at position {len}, but that position holds {found:?}"
            ));
        }
        cluster.answered.set(cluster.answered.get().max(len));
        true
    }

    /// Confirms this member's leadership with a quorum, and checks that it then has every acknowledged number.
    pub(crate) async fn confirm(&self, cluster: &Cluster) {
        let answered = cluster.answered.get();
        if self.group.confirm().await.is_ok() && self.list.len() < answered {
            let len = self.list.len();
            cluster.fault(format!(
                "a confirmed read found only {len} of {answered} acknowledged numbers"
            ));
        }
    }
}
