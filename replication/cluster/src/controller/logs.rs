//! Commits clients' changes to logs, together with the placement of their partitions.

use std::slice;

use pyralog_catalog::stripes::{has_stripes, log_of_stripes};
use pyralog_catalog::{self as catalog, Applied, Catalog, LogEntry};
use pyralog_links::LinkError;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::ids::PartitionKey;
use pyralog_replication::members::{Command, LogPlacement};
use pyralog_runtime::lifecycle::Phase;
use pyralog_runtime::time;
use pyralog_wire::message::DescribeLog;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, LogConfig, LogStorage, Request, Response};

use super::Controller;
use crate::ServingNode;
use crate::change::ChangePart;
use crate::limits::{CALL_WAIT, LEADER_LOOK, LEADER_WAIT};
use crate::server::Reply;

/// The default number of replicas of a new log.
pub(super) const REPLICAS_DEFAULT: u32 = 3;

/// The number of replicas of a log, and its write quorum. A `writes` of 0 means a majority of the replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Replication {
    pub(super) replicas: u32,
    pub(super) writes: u32,
}

impl Replication {
    pub(super) fn of(place: &LogPlacement) -> Self {
        Self { replicas: place.replicas(), writes: place.writes }
    }

    const fn majority(replicas: u32) -> Self {
        Self { replicas, writes: 0 }
    }
}

impl Controller {
    /// Executes a client's catalog change through the global Raft group. `command` translates the request, and is polled
    /// only after all earlier changes.
    pub fn change_logs<'a>(
        &'a self,
        request: &'a Request,
        command: Reply<'a, catalog::Command>,
    ) -> Reply<'a, Applied> {
        Box::pin(self.commit_catalog_change(request, command))
    }

    async fn commit_catalog_change(
        &self,
        request: &Request,
        command: Reply<'_, catalog::Command>,
    ) -> Result<Applied, ErrorReply> {
        let turn = self.placement_lock.take().await;
        let command = command.await?;
        let created = command.creation(LogId::ZERO).map(|(entry, _)| entry.config);
        let part = match *command.without_properties() {
            _ if let (Some(config), Request::CreateReplicatedSpace(it)) = (created, request) => {
                let place = self.choose_placement(
                    None,
                    config.partitions,
                    Replication::majority(it.replicas),
                )?;
                ChangePart::Placed { creation: command, place: place.encode() }
            }
            // An in-memory log gets replicas only on request.
            _ if let Some(config) =
                created.filter(|it| it.storage == LogStorage::Durable && can_have_replicas(it)) =>
            {
                let place = self.place_new(config.partitions)?.encode();
                ChangePart::Placed { creation: command, place }
            }
            catalog::Command::Alter { id, config }
                if self.directory().is_replicated(id) && !can_have_replicas(&config) =>
            {
                return Err(cannot_be_shared());
            }
            _ => ChangePart::Log(command),
        };
        let mut parts = vec![part];
        parts.extend(
            self.placement_change_for(&parts[0])?
                .map(|change| ChangePart::Members(change.encode())),
        );
        let applied = self.commit_admin_change(&parts).await?.ok_or(ErrorCode::Internal)?;
        if let (Applied::Created(entry), Request::CreateReplicatedSpace(_)) = (&applied, request)
            && let Some(fix) = self.fix_replicas(entry.id)
        {
            self.commit_change(&[ChangePart::Members(fix.encode())]).await?;
        }
        drop(turn);
        if let Applied::Created(entry) | Applied::Extended(entry) = &applied {
            let directory = self.directory();
            let is_led = |partition| {
                directory.serving_node(entry.id, partition) != ServingNode::NoLeader
                    || directory.lacks_majority(PartitionKey { log: entry.id, partition })
            };
            self.until(|| (0..entry.config.partitions).map(PartitionId::new).all(is_led)).await;
        }
        if let Applied::Created(entry) = &applied {
            let log = entry.id;
            let is_complete =
                |it: &Catalog| !has_stripes(it, log) || log_of_stripes(it, log).is_some();
            self.until(|| is_complete(&self.core.catalog.borrow())).await;
        }
        if let Applied::Altered(entry) = &applied {
            self.until_leaders_applied(entry).await?;
        }
        Ok(applied)
    }

    /// Waits until all nodes that lead partitions of a log have applied its new configuration, just as a standalone
    /// server waits for all its cores.
    ///
    /// # Errors
    /// Fails on timeout, or if this node is stopping. The nodes still apply the change later.
    async fn until_leaders_applied(&self, entry: &LogEntry) -> Result<(), ErrorReply> {
        let failed_over = time::now() + LEADER_WAIT;
        let deadline = time::now() + CALL_WAIT;
        while time::now() < deadline && self.core.phase() < Phase::Quiesced {
            // Use the current configuration, because another client may have altered the log in the meantime.
            let config = self.core.catalog.borrow().get(entry.id).map(|entry| entry.config);
            let Some(config) = config else { return Ok(()) };
            let describe = DescribeLog { name: entry.name.clone() };
            let answers = self.core.query_leaders(slice::from_ref(entry), describe.into()).await;
            let follows = |answer: &Result<Response, LinkError>| match answer {
                Ok(answer) => matches!(answer, Response::DescribeLog(it) if it.config == config),
                // Stop waiting for an unreachable leader once enough time for a failover has passed. If no other
                // replica has taken over by then, the partition is unavailable, and its leader applies the change when
                // it returns.
                Err(LinkError::Unreachable(_)) => time::now() > failed_over,
                Err(_) => false,
            };
            if answers.iter().all(follows) {
                return Ok(());
            }
            time::sleep(LEADER_LOOK).await;
        }
        let text = "the change is committed, but not all nodes that lead partitions of the log have applied it yet";
        Err(ErrorReply::new(ErrorCode::DeadlineExceeded, text))
    }

    /// Returns the placement change that must accompany a change to a log, if any.
    fn placement_change_for(&self, part: &ChangePart) -> Result<Option<Command>, ErrorReply> {
        let members = self.directory().members();
        Ok(match part {
            ChangePart::Log(catalog::Command::Delete { id }) => {
                let is_known =
                    members.records_fixed_replicas() || members.placement_of(*id).is_some();
                is_known.then_some(Command::RemovePlacement { log: *id })
            }
            ChangePart::Log(catalog::Command::AddPartitions { id, partitions }) => {
                let Some(place) = members.placement_of(*id) else { return Ok(None) };
                let counts = Replication::of(place);
                let place = self.choose_placement(Some(*id), *partitions, counts)?;
                Some(Command::SetPlacement { log: *id, place })
            }
            _ => None,
        })
    }

    fn place_new(&self, partitions: u32) -> Result<LogPlacement, ErrorReply> {
        let nodes = self.directory().members().by_slot().len();
        let replicas = REPLICAS_DEFAULT.min(u32::try_from(nodes).unwrap_or(u32::MAX));
        self.choose_placement(None, partitions, Replication::majority(replicas))
    }

    /// Chooses a placement for a log.
    pub(super) fn choose_placement(
        &self,
        log: Option<LogId>,
        partitions: u32,
        Replication { replicas, writes }: Replication,
    ) -> Result<LogPlacement, ErrorReply> {
        let writes = if writes == 0 { replicas / 2 + 1 } else { writes };
        let members = self.directory().members();
        let unavailable = self.unavailable();
        members.compute_placement(log, partitions, (replicas, writes), &unavailable).map_err(
            |nodes| {
                let text = format!(
                    "{replicas} replicas were requested, but only {nodes} nodes can hold one: add \
                 nodes, or use fewer replicas"
                );
                ErrorReply::new(ErrorCode::InvalidConfig, text)
            },
        )
    }
}

/// Returns whether a log with this configuration can be replicated.
pub(super) fn can_have_replicas(config: &LogConfig) -> bool {
    !config.is_tiered || can_be_shared(config)
}

/// Returns whether the replicas of a tiered log can share the same objects. Replicas of a compacted log cannot: they
/// compact at different times, so one replica's object could bring back records that another has removed. Replicas of a
/// log with proofs cannot either, because each needs every record for its Merkle tree.
fn can_be_shared(config: &LogConfig) -> bool {
    !config.compaction.is_on && config.integrity == Integrity::None
}

pub(super) fn cannot_be_shared() -> ErrorReply {
    let text = "a log in the object store cannot have replicas if it is compacted or has proofs";
    ErrorReply::new(ErrorCode::InvalidConfig, text)
}
