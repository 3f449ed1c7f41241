//! `witness keygen` and `witness publish`: appends new checkpoints to the tree, and collects cosignatures for it.
//!
//! The tree and the cosigned note are logs of the cluster, and both are appended conditionally. A publisher therefore has
//! no state of its own, and several publishers with the same key can run at once.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use pyralog_client::{
    Client, ClientError, ConditionalConfig, ConditionalOutcome, ConditionalWriter, Integrity,
    LogConfig, Offset, PartitionId, Record,
};
use pyralog_formats::merkle::ConsistencyProof;
use pyralog_formats::quantity::parse_duration;
use pyralog_network_program::cluster::{ClusterArgs, explain};
use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, Status, print, until_stopped};
use pyralog_text::terminal::plain;

use crate::cosigner::encode_request;
use crate::history::{History, encode_entry, prove_extension};
use crate::http::WitnessUrl;
use crate::note::{KeyKind, Note, Signer, Verifier, parse_name, parse_size};
use crate::policy::Policy;
use crate::tree::Tree;
use crate::witnessed::unverified;
use crate::{LEAVES_LOG, NOTE_KEY, NOTES_LOG};

/// The maximum number of checkpoints in a leaf. Each takes less than 4 KiB, so a leaf fits in a record.
const LEAF_ENTRIES_MAX: usize = 1000;

/// The number of partitions whose checkpoints are requested at the same time.
const CONCURRENCY: usize = 16;

/// The time that a witness gets to respond. It allows for two requests across the world, each with a sync.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The age in seconds at which an unchanged tree is cosigned again, for readers that set `max_age`.
const REFRESH_S: u64 = 60;

/// The arguments of `witness keygen`.
#[derive(Debug, clap::Args)]
pub struct KeygenArgs {
    /// New file for the private key
    file: PathBuf,
    /// Globally unique name of this cluster's tree, such as example.org/logs
    #[arg(long, value_parser = parse_name)]
    origin: String,
}

/// The arguments of `witness publish`.
#[derive(Debug, clap::Args)]
pub struct PublishArgs {
    /// Signed logs to publish [default: all signed logs]
    #[arg(value_name = "LOG")]
    logs: Vec<String>,
    /// File that `witness keygen` has created
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// File with the keys and URLs of the witnesses, and the required number of cosignatures
    #[arg(long, value_name = "FILE")]
    policy: PathBuf,
    /// Time between rounds
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    interval: Duration,
    /// Run one round, and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    metrics: MetricsArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

struct Publisher {
    logs: Vec<String>,
    signer: Signer,
    quorum: usize,
    witnesses: Vec<RemoteWitness>,
    history: History,
    tree: Tree,
    /// The size of the last tree that all witnesses have cosigned, and the time in seconds.
    complete: Option<(u64, u64)>,
    metrics: Metrics,
}

struct RemoteWitness {
    key: Verifier,
    url: WitnessUrl,
    /// The size of the last tree that the witness is known to have cosigned.
    size: u64,
}

/// The client, and the writers for the two logs.
struct Connection {
    client: Client,
    leaves: ConditionalWriter,
    notes: ConditionalWriter,
}

#[derive(Clone, Default)]
struct Metrics {
    cosigned_time: Gauge,
    failed_rounds: Counter,
    witness_failures: Family<[(&'static str, String); 1], Counter>,
}

pub(crate) fn keygen(arguments: &KeygenArgs) -> Result<(), Failure> {
    print(Signer::generate(&arguments.file, &arguments.origin, KeyKind::Publisher)?)
}

pub(crate) async fn run(arguments: PublishArgs) -> Result<(), Failure> {
    let mut publisher = Publisher::new(&arguments)?;
    if arguments.once {
        return publisher.round(&mut Connection::open(&arguments.cluster).await?).await;
    }
    if let Some(address) = arguments.metrics.serve(publisher.metrics.registry()).await? {
        print(serde_json::json!({ "metrics": address }))?;
    }
    until_stopped(Box::pin(async {
        loop {
            let failure = match Connection::open(&arguments.cluster).await {
                Ok(mut connection) => loop {
                    match publisher.round(&mut connection).await {
                        Ok(()) => tokio::time::sleep(arguments.interval).await,
                        Err(failure) => break failure,
                    }
                },
                Err(failure) => failure,
            };
            publisher.metrics.failed_rounds.inc();
            tracing::error!("{}", plain(failure.message()));
            tokio::time::sleep(arguments.interval).await;
        }
    }))
    .await
}

impl Publisher {
    fn new(arguments: &PublishArgs) -> Result<Self, Failure> {
        let (signer, policy) = (
            Signer::load(&arguments.key_file, KeyKind::Publisher)?,
            Policy::load(&arguments.policy)?,
        );
        if signer.verifier != policy.publisher {
            return Err(Failure::usage(format!(
                "the policy must have publisher = \"{}\"",
                signer.verifier
            )));
        }
        let witnesses = policy.witnesses.into_iter().map(|(key, url)| {
            let url = WitnessUrl::new(url.as_deref().unwrap_or_default());
            let url =
                url.map_err(|error| Failure::usage(format!("the url of {}: {error}", key.name)))?;
            Ok(RemoteWitness { key, url, size: 0 })
        });
        Ok(Self {
            logs: arguments.logs.clone(),
            signer,
            quorum: policy.quorum,
            witnesses: witnesses.collect::<Result<_, Failure>>()?,
            history: History::default(),
            tree: Tree::default(),
            complete: None,
            metrics: Metrics::default(),
        })
    }

    /// Publishes the current checkpoints. A partition that fails does not delay the others, but fails the round.
    async fn round(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        // A note that another publisher appends from now on may be newer than ours, and must not be replaced.
        let notes_end = connection.notes.end().await.map_err(explain)?;
        let client = &connection.client;
        self.history.read(client, u64::MAX, |hash| self.tree.push(hash)).await?;
        let (entries, failure) = self.new_entries(client).await?;
        for leaf in entries.chunks(LEAF_ENTRIES_MAX).map(<[String]>::concat) {
            append(
                &mut connection.leaves,
                self.history.frontier.size().into(),
                Record::new(leaf.as_bytes()),
            )
            .await?;
            self.history
                .read(client, self.history.frontier.size() + 1, |hash| self.tree.push(hash))
                .await?;
        }
        let (size, now_s) = (self.history.frontier.size(), crate::now_s());
        if self
            .complete
            .is_none_or(|(last, time_s)| last != size || now_s.abs_diff(time_s) >= REFRESH_S)
        {
            let (note, count) = self.collect_cosignatures().await?;
            append(&mut connection.notes, notes_end, Record::keyed(NOTE_KEY, note.as_bytes()))
                .await?;
            self.complete = (count == self.witnesses.len()).then_some((size, now_s));
            self.metrics.cosigned_time.set(now_s.cast_signed());
            tracing::info!(leaves = size, cosignatures = count, "published");
        }
        failure.map_or(Ok(()), Err)
    }

    /// Returns a line for each partition that has changed, and the first failure.
    async fn new_entries(
        &self,
        client: &Client,
    ) -> Result<(Vec<String>, Option<Failure>), Failure> {
        let mut logs = client.list_logs("").await.map_err(explain)?;
        logs.retain(|it| {
            it.config.integrity == Integrity::Signed
                && (self.logs.is_empty() || self.logs.contains(&it.name))
        });
        let unknown = self.logs.iter().find(|name| logs.iter().all(|log| log.name != **name));
        let mut first =
            unknown.map(|name| Failure::failed(format!("there is no signed log named {name}")));
        let partitions = logs
            .iter()
            .flat_map(|log| (0..log.config.partitions).map(|number| (&log.name, number)));
        let requests = partitions.map(|(log, number)| async move {
            let entry = self.new_entry(client, log, number.into()).await;
            entry.map_err(|failure| failure.with_context(&format!("{log}, partition {number}")))
        });
        let mut entries = Vec::new();
        for result in stream::iter(requests).buffered(CONCURRENCY).collect::<Vec<_>>().await {
            match result {
                Ok(entry) => entries.extend(entry),
                Err(failure) if first.is_none() => first = Some(failure),
                Err(failure) => tracing::error!("{}", plain(failure.message())),
            }
        }
        Ok((entries, first))
    }

    async fn new_entry(
        &self,
        client: &Client,
        log: &str,
        partition: PartitionId,
    ) -> Result<Option<String>, Failure> {
        let Some(new) = client.checkpoint(log, partition).await.map_err(explain)?.signed else {
            return Ok(None);
        };
        let Some(old) = self.history.chain(log, &new).map(|chain| chain.newest) else {
            return Ok(Some(encode_entry(log, &new, &ConsistencyProof::default())));
        };
        if (old.checkpoint().tree(), old.key()) == (new.checkpoint().tree(), new.key()) {
            return Ok(None);
        }
        let forked = || unverified("the server's checkpoint does not extend the published one");
        let proof = prove_extension(client, log, &old, &new).await?.ok_or_else(forked)?;
        Ok(Some(encode_entry(log, &new, &proof)))
    }

    /// Returns the note for the current tree with at least a quorum of cosignatures, and their number.
    async fn collect_cosignatures(&mut self) -> Result<(String, usize), Failure> {
        let head = self.history.frontier.head();
        let (note, tree, metrics) = (self.signer.checkpoint(&head), &self.tree, &self.metrics);
        let requests = self.witnesses.iter_mut().map(async |witness| {
            let result =
                tokio::time::timeout(WITNESS_TIMEOUT, witness.cosign(&note, tree, head.size)).await;
            let result = result.unwrap_or_else(|_| Err("no response".to_owned()));
            let logged = result.inspect_err(|error| {
                tracing::warn!(witness = witness.key.name, "{}", plain(error));
                metrics
                    .witness_failures
                    .get_or_create(&[("witness", witness.key.name.clone())])
                    .inc();
            });
            logged.ok() // The quorum decides whether the failure matters.
        });
        let lines: Vec<String> = join_all(requests).await.into_iter().flatten().collect();
        if lines.len() < self.quorum {
            let text =
                format!("only {} of {} required witnesses have cosigned", lines.len(), self.quorum);
            return Err(Failure::new(Status::Unavailable, text));
        }
        Ok((note + &lines.concat(), lines.len()))
    }
}

impl RemoteWitness {
    /// Returns the verified cosignature line for a note about a tree with `size` leaves.
    async fn cosign(&mut self, note: &str, tree: &Tree, size: u64) -> Result<String, String> {
        // The first response may only correct the old size.
        for _ in 0..2 {
            let request = encode_request(self.size, &tree.prove(self.size), note);
            match self.url.post(request).await.map_err(|error| error.to_string())? {
                (StatusCode::OK, lines) => {
                    self.size = size;
                    let cosigned = Note::parse(format!("{note}{lines}").as_bytes())
                        .and_then(|it| it.line_of(&self.key));
                    return cosigned
                        .ok_or_else(|| "the response has no valid cosignature".to_owned());
                }
                (StatusCode::CONFLICT, known) => match parse_size(known.trim_end()) {
                    Some(known) if known <= size => self.size = known,
                    _ => {
                        return Err(format!(
                            "the witness has cosigned a tree with more than {size} leaves"
                        ));
                    }
                },
                (status, text) => return Err(format!("{status}: {:.200}", text.trim_end())),
            }
        }
        Err("the witness has cosigned another tree in the meantime".to_owned())
    }
}

impl Connection {
    async fn open(cluster: &ClusterArgs) -> Result<Self, Failure> {
        let client = cluster.connect().await?;
        let writer = async |log, config| {
            if let Err(ClientError::UnknownLog { .. }) = client.metadata(log).await {
                client.create_or_open_log(log, config).await?;
            }
            client.conditional_writer(log, ConditionalConfig::default()).await
        };
        let leaves = writer(LEAVES_LOG, LogConfig::default()).await.map_err(explain)?;
        let notes = writer(NOTES_LOG, LogConfig::internal()).await.map_err(explain)?;
        Ok(Self { client, leaves, notes })
    }
}

impl Metrics {
    fn registry(&self) -> Registry {
        let Self { cosigned_time, failed_rounds, witness_failures } = self.clone();
        let mut registry = Registry::with_prefix("pyralog_network_publisher");
        registry.register(
            "cosigned_time_seconds",
            "Time of the last cosigned checkpoint",
            cosigned_time,
        );
        registry.register(
            "failed_rounds",
            "Rounds that lacked a quorum or a partition",
            failed_rounds,
        );
        registry.register(
            "witness_failures",
            "Requests that returned no cosignature",
            witness_failures,
        );
        registry
    }
}

async fn append(
    writer: &mut ConditionalWriter,
    end: Offset,
    record: Record<'_>,
) -> Result<(), Failure> {
    match writer.append(end, [record]).await.map_err(explain)? {
        ConditionalOutcome::Appended(_) => Ok(()),
        ConditionalOutcome::Rejected { .. } => {
            Err(Failure::new(Status::ConditionFailed, "another publisher was first"))
        }
    }
}
