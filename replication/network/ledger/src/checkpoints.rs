//! Publishes the checkpoints of a member's own signed logs in the ledger.

use std::convert::Infallible;
use std::time::Duration;

use pyralog_client::{ClientError, Integrity, PartitionId};
use pyralog_formats::proof::SignedCheckpoint;
use pyralog_network_ledger_protocol::limits::CHECKPOINTS_MAX;
use pyralog_network_ledger_protocol::{Action, Lane, Membership, checkpoint_source};
use pyralog_network_program::Failure;
use pyralog_network_program::cluster::explain;
use tokio::sync::watch;

use crate::logs::LedgerLogs;

/// Checks that the logs are signed, and that the ledger has room for their partitions.
pub(crate) async fn check(logs: &LedgerLogs, names: &[String]) -> Result<(), Failure> {
    let mut partitions = 0;
    for name in names {
        let log = logs.client.describe_log(name).await.map_err(explain)?;
        if log.config.integrity != Integrity::Signed {
            return Err(Failure::usage(format!("the log {name} has no signed checkpoints"))
                .hint("create the log with `--integrity signed`"));
        }
        partitions += log.partitions.len();
    }
    if partitions > CHECKPOINTS_MAX {
        let message = format!("a member can publish at most {CHECKPOINTS_MAX} partitions");
        return Err(Failure::usage(message));
    }
    Ok(())
}

/// Submits new checkpoints at each interval. `actions` identifies the log of actions, and `own` follows the member's entry.
pub(crate) async fn publish(
    logs: &LedgerLogs,
    (names, interval): (&[String], Duration),
    actions: u64,
    own: watch::Receiver<Option<Membership>>,
) -> Infallible {
    let mut submitted_end = 0;
    loop {
        // A proof starts at the ledger's checkpoint, so the ledger must first process the previous submissions.
        let member = own.borrow().clone().filter(|it| {
            it.stake > 0 && it.cursors[Lane::Actions as usize].offset_in(actions) >= submitted_end
        });
        if let Some(member) = member {
            for name in names {
                if let Err(error) = publish_log(logs, name, &member, &mut submitted_end).await {
                    tracing::warn!("cannot publish a checkpoint of {name}: {error}");
                }
            }
        }
        tokio::time::sleep(interval).await;
    }
}

async fn publish_log(
    logs: &LedgerLogs,
    name: &str,
    member: &Membership,
    submitted_end: &mut u64,
) -> Result<(), ClientError> {
    let client = &logs.client;
    for partition in (0..client.describe_log(name).await?.config.partitions).map(PartitionId::new) {
        let Some(signed) = client.checkpoint(name, partition).await?.signed else { continue };
        let (tree, mut proof) = (signed.checkpoint().tree(), Vec::new());
        let previous = member.checkpoints.get(&checkpoint_source(&signed));
        match previous
            .and_then(|it| SignedCheckpoint::decode(it).ok())
            .map(|it| it.checkpoint().tree())
        {
            _ if tree.size == 0 => continue,
            None if member.checkpoints.len() >= CHECKPOINTS_MAX => {
                tracing::warn!(
                    "{name}/{partition} exceeds the limit of {CHECKPOINTS_MAX} partitions"
                );
                continue;
            }
            None => {}
            Some(previous) if previous == tree => continue,
            Some(previous) => {
                let sizes = (previous.size, tree.size);
                let found = if previous.size < tree.size {
                    Some(client.prove_consistency(name, partition, sizes).await?)
                } else {
                    None
                };
                let Some(found) = found.filter(|it| it.verify(&previous, &tree).is_ok()) else {
                    tracing::error!("{name}/{partition} contradicts its checkpoint in the ledger");
                    continue;
                };
                proof = found.encode();
            }
        }
        let checkpoint = Box::new(signed.encode());
        *submitted_end =
            logs.act(&Action::Checkpoint { log: name.into(), checkpoint, proof }).await? + 1;
    }
    Ok(())
}
