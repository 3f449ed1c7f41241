//! Recomputes the commitments from the records. This is the step that a customer cannot do.

use std::path::PathBuf;

use pyralog_client::PublicKey;
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, print};

use crate::declaration::Commitment;
use crate::logs::{Commitments, DeclaredLog};
use crate::proof_file::ProofFile;
use crate::{FieldArgs, TrustArgs, unverified};

#[derive(Debug, clap::Args)]
pub struct AuditArgs {
    #[command(flatten)]
    field: FieldArgs,
    #[command(flatten)]
    trust: TrustArgs,
    /// Also verify this proof, and check that the audit covers its commitment and its records
    #[arg(long, value_name = "FILE")]
    proof: Option<PathBuf>,
}

pub(crate) async fn audit(AuditArgs { field, trust, proof }: AuditArgs) -> Result<(), Failure> {
    let proof = proof.map(|path| ProofFile::read(&path)).transpose()?;
    let proof = proof.map(|it| it.verify(&trust.keys).map(|target| (it.claim.from, target)));
    let mut unconfirmed = proof.transpose()?;
    let source = DeclaredLog::open(&field, &trust.keys).await?;
    let partitions = source.commitments().await?;
    if partitions.is_empty() {
        return Err(unverified("this declaration has no commitments"));
    }
    let mut is_complete = true;
    for (partition, commitments) in partitions {
        let audited_from = audit_partition(&source, partition, &commitments, &trust.keys).await?;
        is_complete &= audited_from < u64::MAX;
        unconfirmed.take_if(|(from, target)| {
            *from >= audited_from && commitments.values().any(|it| it == target)
        });
    }
    match unconfirmed {
        Some(_) => Err(unverified("the audit does not cover the proof")),
        None if is_complete => Ok(()),
        None => Err(Failure::failed("the audit is incomplete")),
    }
}

/// Returns the first audited offset.
async fn audit_partition(
    source: &DeclaredLog,
    partition: u32,
    commitments: &Commitments,
    keys: &[PublicKey],
) -> Result<u64, Failure> {
    let (declaration, log) = (&source.declaration, &source.declaration.log);
    let (start, stored) = (declaration.start(partition), source.offsets(log, partition).await?);
    // If retention has deleted records, the audit resumes the chain at the next commitment.
    let base = commitments.range((stored.start, 0)..).next().map(|(_, it)| it);
    let (mut chain, from) = declaration.resume(partition, base.filter(|_| start < stored.start));
    if from < stored.start {
        print(format!("partition {partition}: not audited, because the records were deleted"))?;
        return Ok(u64::MAX);
    }
    let mut next = from;
    for ((end, offset), commitment) in commitments.iter().filter(|((end, _), _)| *end >= from) {
        let wrong = |what| unverified(format!("the commitment at offset {offset} {what}"));
        if *end > stored.end || !is_in_history(source, commitment, keys).await? {
            let hint =
                "after a restore or a change of keys, pass --key for the old and the new key";
            return Err(wrong("has a checkpoint of another log, history or key").hint(hint));
        }
        let push = |_, record: &[u8]| {
            chain.push(declaration.field.read(record).ok()); // `None` is committed as missing.
            Ok(())
        };
        source.read(log, partition, next..*end, push).await?;
        if declaration.commitment(&commitment.signed, chain.digest()) != commitment.record {
            return Err(wrong("differs from the records"));
        }
        next = *end;
    }
    let note = if from > start { "; earlier records were deleted" } else { "" };
    print(format!("partition {partition}: the commitments match {from} to {next}{note}"))?;
    Ok(from)
}

/// Returns whether the log's latest checkpoint extends the checkpoint of a commitment.
async fn is_in_history(
    source: &DeclaredLog,
    commitment: &Commitment,
    keys: &[PublicKey],
) -> Result<bool, Failure> {
    let (log, old) = (&source.declaration.log, commitment.checkpoint());
    let latest = source.checkpoint(log, old.partition.get(), commitment.end()).await?;
    let new = latest.checkpoint();
    let is_trusted = keys.contains(&commitment.signed.key()) && keys.contains(&latest.key());
    if !is_trusted || old.log != new.log || old.tree_size > new.tree_size {
        return Ok(false);
    }
    let proof = source.client.prove_consistency(log, old.partition, (old.tree_size, new.tree_size));
    Ok(proof.await.map_err(explain)?.verify(&old.tree(), &new.tree()).is_ok())
}
