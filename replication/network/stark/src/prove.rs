//! Builds a proof file from the records and a commitment.

use std::path::PathBuf;

use pyralog_client::{Offset, PartitionId, Stored};
use pyralog_formats::batch::{Item, Items};
use pyralog_formats::proof::RecordProof;
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, files, print, random};
use pyralog_network_stark_circuit::{self as circuit, Chain, RECORDS_MAX, Totals};

use crate::declaration::FORMAT;
use crate::logs::DeclaredLog;
use crate::proof_file::{Claim, Part, ProofFile, RANGE_RECORDS_MAX};
use crate::{Binary, FieldArgs, to_json, unverified};

#[derive(Debug, clap::Args)]
pub struct ProveArgs {
    #[command(flatten)]
    field: FieldArgs,
    /// Write the proof to this file
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// The partition; required if the log has more than one
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Offset of the first record [default: the first committed record]
    #[arg(long, value_name = "OFFSET")]
    from: Option<u64>,
    /// Offset after the last record [default: the end of the latest commitment]
    #[arg(long, value_name = "OFFSET")]
    to: Option<u64>,
    /// Count and sum only the values that are at least this
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    min: Option<String>,
    /// Count and sum only the values that are at most this
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    max: Option<String>,
}

pub(crate) async fn prove(arguments: ProveArgs) -> Result<(), Failure> {
    let output = &arguments.output;
    if output.metadata().is_ok_and(|it| it.len() > 0) && ProofFile::read(output).is_err() {
        return Err(Failure::usage(format!("{} exists, and is not a proof", output.display())));
    }
    let source = DeclaredLog::open(&arguments.field, &[]).await?;
    let (declaration, field) = (&source.declaration, &source.declaration.field);
    let bound = |text: &Option<String>, open| match text {
        Some(text) => field.parse(text).map_err(|it| Failure::usage(format!("{text}: {it}"))),
        None => Ok(open),
    };
    let (min, max) = (bound(&arguments.min, i64::MIN)?, bound(&arguments.max, i64::MAX)?);
    if min > max {
        return Err(Failure::usage("--min is greater than --max"));
    }
    let partition = arguments.partition.or((source.partitions == 1).then_some(0));
    let partition = partition.ok_or_else(|| Failure::usage("specify --partition"))?;
    let commitments = source.commitments().await?.remove(&partition).unwrap_or_default();
    let start = declaration.start(partition);
    let end = commitments.keys().next_back().map_or(start, |(end, _)| *end);
    let (from, to) = (arguments.from.unwrap_or(start), arguments.to.unwrap_or(end));
    let target = commitments.range((to, 0)..).next().filter(|_| (start..to).contains(&from));
    let ((_, offset), target) = target.ok_or_else(|| {
        Failure::failed(format!("the range must have records, and lie within {start} to {end}"))
            .hint("`pyralog network totals commit` commits to newer records")
    })?;
    if target.end() - from > RANGE_RECORDS_MAX {
        let message = format!("more than {RANGE_RECORDS_MAX} records lie between --from and");
        return Err(Failure::failed(format!("{message} the first commitment after --to")));
    }

    let base = commitments.range(..=(from, u64::MAX)).next_back().map(|(_, it)| it);
    let (mut chain, next) = declaration.resume(partition, base);
    let (mut first, mut values) = (chain, Vec::new());
    let push = |offset, record: &[u8]| {
        let value = field.read(record).ok(); // The proof reports the number of missing values.
        chain.push(value);
        if offset < from {
            first = chain;
        } else {
            values.push(value);
        }
        Ok(())
    };
    source.read(&declaration.log, partition, next..target.end(), push).await?;
    if declaration.commitment(&target.signed, chain.digest()) != target.record {
        return Err(unverified("the records or the declaration differ from the commitment"));
    }

    let (checkpoint, commitment) = prove_inclusion(&source, Offset::new(*offset)).await?;
    let claim = Claim { format: FORMAT.to_owned(), from, to, min, max, checkpoint, commitment };
    let file = ProofFile { parts: prove_parts(&claim, first, &values, RECORDS_MAX), claim };
    files::replace(&arguments.output, to_json(&file).as_bytes())?;
    print(file.summary(target))
}

/// Returns a signed checkpoint of the commitments log, and the proof that it includes the record at `offset`.
async fn prove_inclusion(
    source: &DeclaredLog,
    offset: Offset,
) -> Result<(Binary, Binary), Failure> {
    let (client, log) = (&source.client, source.declaration.commitments_log());
    let signed = source.checkpoint(&log, 0, offset.get() + 1).await?;
    let path = client.prove(&log, (PartitionId::ZERO, offset), signed.checkpoint().tree_size);
    let path = path.await.map_err(explain)?;
    let mut reader = client.stored(&log, PartitionId::ZERO, offset).await.map_err(explain)?;
    let gone = || Failure::failed(format!("cannot read offset {offset} of {log}"));
    let Stored::Batches(batches) = reader.next().await.map_err(explain)? else {
        return Err(gone());
    };
    let batch = Items::new(&batches.bytes).find_map(|item| match item {
        Ok(Item::Batch(batch)) => {
            let offsets = batch.header().owner.base_offset..batch.header().next_offset();
            offsets.contains(&offset).then_some(batch)
        }
        _ => None,
    });
    let proof = RecordProof::new(batch.ok_or_else(gone)?.bytes(), offset, path);
    let proof = proof.map_err(|error| Failure::failed(error.to_string()))?;
    Ok((Binary(signed.encode().to_vec()), Binary(proof.encode())))
}

fn prove_parts(
    claim: &Claim,
    mut chain: Chain,
    mut values: &[Option<i64>],
    records_max: u32,
) -> Vec<Part> {
    let (mut parts, mut remaining) = (Vec::new(), claim.to - claim.from);
    while !values.is_empty() {
        let (records, covered) = next_part(remaining, values.len(), records_max);
        let part = values.split_off(..records).expect("a part is not longer than the rest");
        let (first, mut totals) = (chain, Totals::default());
        for value in part {
            totals.push(*value, covered, &(claim.min..=claim.max));
            chain.push(*value);
        }
        let statement = claim.statement(first.digest(), chain.digest(), totals);
        let proof = Binary(circuit::prove(&statement, first, part, random()));
        let (first, Totals { records, covered, missing, count, sum }) =
            (Binary(first.digest().encode().to_vec()), totals);
        parts.push(Part { first, records, covered, missing, count, sum, proof });
        remaining -= u64::from(covered);
        if !values.is_empty() {
            eprintln!("{} records remain to be proven", values.len());
        }
    }
    parts
}

/// Returns the numbers of records and of covered records in the next part. The totals of each part are public, so the
/// covered records are divided evenly: a short last part could reveal a single value.
fn next_part(covered: u64, records: usize, records_max: u32) -> (usize, u32) {
    let parts = covered.div_ceil(records_max.into()).max(1);
    let share = u32::try_from(covered.div_ceil(parts)).expect("a share is at most `records_max`");
    (if parts > 1 { share as usize } else { records.min(records_max as usize) }, share)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_even_and_cannot_be_moved_or_omitted() {
        let first = Chain::new(circuit::Digest::default(), &[1; 32]);
        let (values, mut last) = ((1..=17).map(Some).collect::<Vec<_>>(), first);
        for value in &values {
            last.push(*value);
        }
        let (format, checkpoint, commitment) = (String::new(), Binary(vec![]), Binary(vec![]));
        let claim = Claim { format, from: 100, to: 109, min: 0, max: 99, checkpoint, commitment };
        let mut file = ProofFile { parts: prove_parts(&claim, first, &values, 8), claim };
        let totals: Vec<_> = file.parts.iter().map(|it| (it.records, it.covered, it.sum)).collect();
        assert_eq!(totals, [(5, 5, 15), (8, 4, 30), (4, 0, 0)]);
        let is_valid = |file: &ProofFile, end| file.verify_parts(90..end, last.digest()).is_ok();
        assert!(is_valid(&file, 117));
        assert!(!is_valid(&file, 118));
        file.parts.swap(0, 1);
        assert!(!is_valid(&file, 117));
        file.parts.swap(0, 1);
        file.parts.pop();
        assert!(!is_valid(&file, 113));
    }
}
