//! `pyralog network ledger run`: feeds a member's state machine, and executes its output.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use pyralog_client::{ClientError, Consumer, FetchedBatch};
use pyralog_formats::proof::NodeKey;
use pyralog_formats::quantity::parse_duration;
use pyralog_network_ledger_protocol::{Commit, Lane, LedgerState, Member, MemberKey, Membership};
use pyralog_network_program::cluster::{ClusterArgs, explain};
use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, Status, print};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::checkpoints;
use crate::genesis::{Genesis, parse_key, read_key};
use crate::logs::LedgerLogs;
use crate::storage::{self, Storage};
use crate::tls::{Addresses, Credentials};
use crate::transport::{Inbound, Outbound, Transport};

/// The wait before the service recovers again after its cluster was unavailable.
const RECOVERY_DELAY: Duration = Duration::from_secs(1);

/// The shortest interval between checkpoints. A server signs one each second by default.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_millis(100);

const NO_QUORUM: &str = "too few voting members are reachable to decide a block; \
    check that they run, and that they can connect to the address of --listen";

/// The name, the description and the source of a metric.
type Metric = (&'static str, &'static str, fn(&Member, MemberKey) -> u64);

const METRICS: [Metric; 9] = [
    ("blocks", "Decided blocks", |it, _| it.state().height - 1),
    ("records", "Records in the ledger", |it, _| it.state().records),
    ("events", "Events in the ledger", |it, _| it.state().events),
    ("round", "Failed attempts to decide the next block", |it, _| it.round().into()),
    ("reachable_peers", "Peers that sent a message recently", |it, _| it.reachable_peers() as u64),
    ("quorum", "1 if the reachable members can decide a block", |it, _| it.has_quorum().into()),
    ("abstained_blocks", "Blocks until this member votes again", |it, _| it.abstained_blocks()),
    ("stake", "Stake of this member", |it, key| it.state().member(key).map_or(0, |it| it.stake)),
    ("total_stake", "Stake of all members", |it, _| it.state().stake_of(|_| true)),
];

/// The arguments of the service.
#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// The genesis file (TOML), which is the same for all members and never changes
    genesis: PathBuf,
    /// The key file of this member
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Accept connections from other members on this address
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7600")]
    listen: SocketAddr,
    /// Reach the member with this key at this address, even if the ledger lists another address or none (repeatable)
    #[arg(long, value_name = "KEY@HOST:PORT", value_parser = parse_peer)]
    peer: Vec<(MemberKey, String)>,
    /// Publish the checkpoints of this signed log in the ledger; a fork of the log then costs this member its stake (repeatable)
    #[arg(long, value_name = "LOG")]
    checkpoint: Vec<String>,
    /// The interval at which new checkpoints are published
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    checkpoint_interval: Duration,
    /// Cast no vote until the ledger has this many blocks; after losing or restoring the cluster, pass the number of
    /// blocks that the other members have, plus 2
    #[arg(long, value_name = "BLOCKS", default_value_t = 0, hide_default_value = true)]
    abstain_until: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    metrics: MetricsArgs,
}

/// The parts of the service that outlive a recovery.
struct Service {
    arguments: RunArgs,
    genesis: Genesis,
    secret: NodeKey,
    logs: LedgerLogs,
    listener: Arc<TcpListener>,
    gauges: [Gauge<u64, AtomicU64>; METRICS.len()],
    /// The time since 1970 at an instant. Later times come from the monotonic clock.
    epoch: (Duration, Instant),
}

/// The parts that a recovery creates.
struct Incarnation {
    member: Member,
    storage: Storage,
    transport: Transport,
    /// The readers of the outbox and of the actions, indexed by [`Lane`].
    lanes: [Consumer; 2],
    log_ids: [u64; 2],
    own: watch::Sender<Option<Membership>>,
}

pub(crate) async fn run(mut arguments: RunArgs) -> Result<(), Failure> {
    let (genesis, secret) = (Genesis::read(&arguments.genesis)?, read_key(&arguments.key)?);
    if arguments.checkpoint_interval < CHECKPOINT_INTERVAL_MIN {
        let message = format!("--checkpoint-interval must be at least {CHECKPOINT_INTERVAL_MIN:?}");
        return Err(Failure::usage(message));
    }
    arguments.checkpoint.sort();
    arguments.checkpoint.dedup();
    let listener = TcpListener::bind(arguments.listen).await.map_err(|error| {
        Failure::failed(format!("cannot listen on {}: {error}", arguments.listen))
    })?;
    let logs = LedgerLogs::new(&arguments.cluster.connect().await?, &genesis.name);
    checkpoints::check(&logs, &arguments.checkpoint).await?;
    let mut registry = Registry::with_prefix("pyralog_network_ledger");
    let gauges = METRICS.map(|(name, help, _)| {
        let gauge = Gauge::default();
        registry.register(name, help, gauge.clone());
        gauge
    });
    arguments.metrics.serve(registry).await?;
    let epoch = (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), Instant::now());
    let service =
        Service { arguments, genesis, secret, logs, listener: listener.into(), gauges, epoch };
    loop {
        let Err(failure) = Box::pin(service.recover_and_serve()).await;
        if failure.status() != Status::Unavailable {
            return Err(failure);
        }
        tracing::warn!("waiting for the cluster: {}", failure.message());
        sleep(RECOVERY_DELAY).await;
    }
}

impl Service {
    async fn recover_and_serve(&self) -> Result<Infallible, Failure> {
        let Self { arguments, genesis, secret, logs, .. } = self;
        storage::check_journal(logs, arguments.abstain_until).await?;
        let (storage, mut recovery) = Box::pin(Storage::recover(logs, &genesis.state)).await?;
        recovery.abstain_until = arguments.abstain_until;
        let (own, ids) = (recovery.state.member(self.key()).cloned(), recovery.logs);
        let follow = |lane: Lane| {
            let cursor = own.as_ref().map_or_default(|it| it.cursors[lane as usize]);
            storage::follow(logs, lane, cursor.offset_in(ids[lane as usize]))
        };
        let lanes = [follow(Lane::Records).await?, follow(Lane::Actions).await?];
        let member =
            Member::recover(secret.clone(), recovery, self.now()).map_err(Failure::failed)?;
        let credentials = Credentials::new(secret, genesis.state.id);
        let (listener, peers) = (Arc::clone(&self.listener), self.addresses(member.state()));
        let transport = Transport::start(listener, credentials, logs.clone(), peers);
        self.announce(member.state());
        let (own, watched) = watch::channel(own);
        let published = (arguments.checkpoint.as_slice(), arguments.checkpoint_interval);
        let publishing =
            checkpoints::publish(logs, published, ids[Lane::Actions as usize], watched);
        let serving =
            self.serve(Incarnation { member, storage, transport, lanes, log_ids: ids, own });
        tokio::select! {
            result = Box::pin(serving) => result,
            never = Box::pin(publishing) => Ok(never),
        }
    }

    async fn serve(&self, mut incarnation: Incarnation) -> Result<Infallible, Failure> {
        let mut had_quorum = true;
        loop {
            self.execute(&mut incarnation).await?;
            let Incarnation { member, transport, lanes, .. } = &mut incarnation;
            match (std::mem::replace(&mut had_quorum, member.has_quorum()), had_quorum) {
                (true, false) => tracing::warn!("{NO_QUORUM}"),
                (false, true) => tracing::info!("enough members are reachable again"),
                _ => {}
            }
            let receive = |member: &mut Member, mut inbound: Inbound| {
                member.receive(self.now(), inbound.from, std::mem::take(&mut inbound.frame));
            };
            let [outbox, actions] = lanes;
            tokio::select! {
                Some(inbound) = transport.inbound.recv() => receive(member, inbound),
                batch = outbox.next(), if member.has_room(Lane::Records) => {
                    self.submit(member, Lane::Records, batch)?;
                }
                batch = actions.next(), if member.has_room(Lane::Actions) => {
                    self.submit(member, Lane::Actions, batch)?;
                }
                () = sleep(member.deadline().saturating_sub(self.now())) => {}
            }
            // Everything that has arrived shares the next fsync.
            for _ in 0..transport.inbound.len() {
                transport.inbound.try_recv().into_iter().for_each(|it| receive(member, it));
            }
            for (lane, consumer) in Lane::ALL.into_iter().zip(lanes) {
                while member.has_room(lane)
                    && let Some(batch) = consumer.next().now_or_never()
                {
                    self.submit(member, lane, batch)?;
                }
            }
        }
    }

    async fn execute(&self, incarnation: &mut Incarnation) -> Result<(), Failure> {
        let Incarnation { member, storage, transport, own, log_ids, .. } = incarnation;
        let output = member.poll(self.now());
        self.check_earlier_bundles(&output.commits, *log_ids).await?;
        storage.store(&output, member.state()).await?;
        if !output.commits.is_empty() {
            transport.set_peers(self.addresses(member.state()));
            own.send_replace(member.state().member(self.key()).cloned());
        }
        for (peer, frame) in output.frames {
            transport.send(peer, Outbound::Frame(frame));
        }
        for (peer, heights) in output.transfers {
            transport.send(peer, Outbound::Blocks(heights));
        }
        for error in output.errors {
            tracing::error!("consensus: {error}");
        }
        for event in output.commits.iter().flat_map(|it| &it.events).map(|it| &it.json) {
            if event["event"] == "slashed" {
                tracing::warn!("{} has lost its stake: {}", event["member"], event["reason"]);
            }
        }
        for (gauge, (.., read)) in self.gauges.iter().zip(METRICS) {
            gauge.set(read(member, self.key()));
        }
        Ok(())
    }

    fn submit(
        &self,
        member: &mut Member,
        lane: Lane,
        batch: Result<Option<FetchedBatch>, ClientError>,
    ) -> Result<(), Failure> {
        let batch = batch.map_err(|error| match error {
            ClientError::OutOfRange { .. } => {
                let reason =
                    format!("retention, a truncation or a restore has removed records: {error}");
                storage::unusable(&self.logs, lane, reason)
            }
            error => explain(error),
        })?;
        let batch =
            batch.ok_or_else(|| storage::unusable(&self.logs, lane, "its reader has stopped"))?;
        batch.records().for_each(|record| member.submit(lane, storage::submission(&record)));
        Ok(())
    }

    /// Compares the logs with the bundles that an earlier process has signed. This must precede the storing of their blocks, so
    /// that a restart repeats a failure.
    async fn check_earlier_bundles(
        &self,
        commits: &[Commit],
        log_ids: [u64; 2],
    ) -> Result<(), Failure> {
        let bundles =
            commits.iter().flat_map(|it| &it.certified.block.bundles).map(|it| &it.bundle);
        let started_ms = self.epoch.0.as_millis();
        for bundle in
            bundles.filter(|it| it.member == self.key() && u128::from(it.time_ms) < started_ms)
        {
            for (lane, section) in Lane::ALL.into_iter().zip(&bundle.sections) {
                if section.log == log_ids[lane as usize] {
                    Box::pin(storage::check_submitted(&self.logs, lane, section)).await?;
                }
            }
        }
        Ok(())
    }

    fn announce(&self, state: &LedgerState) {
        let total = state.stake_of(|_| true);
        for member in state.active_members().filter(|it| 3 * it.stake >= total) {
            let name = &member.profile.name;
            tracing::warn!("{name} has a third of the stake or more, so it can stop the ledger");
        }
        let until = self.arguments.abstain_until;
        if state.height <= until {
            tracing::warn!(
                "this member counts as absent until the others have decided block {until}"
            );
        }
        let who = match state.member(self.key()) {
            Some(member) if member.stake > 0 => member.profile.name.clone(),
            Some(member) => format!("{}, which has no stake,", member.profile.name),
            None => format!("{}, which waits for admission,", self.key()),
        };
        let address = self.listener.local_addr().unwrap_or(self.arguments.listen);
        let (ledger, blocks) = (&self.genesis.name, state.height - 1);
        let line =
            format!("{who} listens on {address} and has {blocks} blocks of the ledger {ledger}");
        print(line).ok(); // A closed output must not stop the service.
    }

    fn addresses(&self, state: &LedgerState) -> Addresses {
        let listed = state.members.iter().map(|it| (it.profile.key, it.profile.address.clone()));
        let all = listed.chain(self.arguments.peer.iter().cloned());
        all.filter(|it| it.0 != self.key()).collect()
    }

    fn key(&self) -> MemberKey {
        self.secret.public().into()
    }

    fn now(&self) -> Duration {
        self.epoch.0 + self.epoch.1.elapsed()
    }
}

fn parse_peer(text: &str) -> Result<(MemberKey, String), String> {
    let parts = text.split_once('@').filter(|it| it.1.contains(':'));
    let (key, address) = parts.ok_or("a peer has the form KEY@HOST:PORT")?;
    Ok((parse_key(key)?.into(), address.to_owned()))
}
