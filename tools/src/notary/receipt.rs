//! Reads a receipt file.

use std::io::Read;
use std::path::Path;

use pyralog_client::receipts::{RECEIPT_BYTES_MAX, parse};
use pyralog_log::proof::Receipt;
use pyralog_text::exit::Failure;

/// Reads the receipt at `path`. Only the checkpoint signatures are verified.
///
/// # Errors
/// Fails if the file cannot be read or is not a valid receipt.
pub(super) fn read(path: &Path) -> Result<Receipt, Failure> {
    let shown = path.display();
    let mut text = String::new();
    let file = std::fs::OpenOptions::new().read(true).open(path);
    let limit = RECEIPT_BYTES_MAX as u64 + 1;
    let read = file.and_then(|file| file.take(limit).read_to_string(&mut text));
    read.map_err(|error| Failure::failed(format!("cannot read {shown}: {error}")))?;
    parse(&text).map_err(|problem| Failure::failed(format!("{shown} is not a receipt: {problem}")))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use pyralog_client::receipts::render;
    use pyralog_log::batch::{BuilderConfig, Owner, Record, RowsBuilder, seal};
    use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
    use pyralog_log::merkle::{ConsistencyProof, Frontier, InclusionProof, Step, batch_hash, leaf};
    use pyralog_log::proof::{Checkpoint, Committed, NodeKey, ReceiptError, RecordProof};

    /// Returns a receipt for `content` from a synthetic log of two batches.
    pub(in crate::notary) fn receipt_for(content: &[u8]) -> Receipt {
        let (hash, length) = pyralog_log::proof::notary::hash_of(content).unwrap();
        let (name, note) = ("report.pdf".to_owned(), "the second draft".to_owned());
        let committed = Committed { salt: [7; 32], hash, length, name, note };
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        let (mut frontier, mut leaves, mut batches) = (Frontier::new(), Vec::new(), Vec::new());
        let mut checkpoints = Vec::new();
        for (base, value) in [(0, b"earlier".to_vec()), (1, committed.value())] {
            builder.push(&Record { value: Some(&value), ..Record::default() }).unwrap();
            let mut batch = builder.finish(None).unwrap();
            seal(&mut batch, Owner { base_offset: Offset::new(base), ..Owner::default() });
            let hashed = leaf(batch_hash(&batch).unwrap(), 1);
            frontier.append(hashed, &mut Vec::new());
            leaves.push(hashed);
            batches.push(batch);
            let checkpoint = Checkpoint {
                cluster: 77,
                log: LogId::new(5),
                partition: PartitionId::ZERO,
                epoch: Epoch::ZERO,
                tree_size: base + 1,
                end_offset: Offset::new(base + 1),
                root: *frontier.root().node.hash.as_bytes(),
                time: Timestamp::new(
                    1_700_000_000_000_000 + i64::try_from(base).unwrap() * 1_000_000,
                ),
                previous: [0; 32],
            };
            checkpoints.push(checkpoint.sign(&NodeKey::from_seed(&[3; 32])));
        }
        let way = InclusionProof { steps: vec![Step { sibling: leaves[0].hash, left_records: 1 }] };
        let proof = RecordProof::new(&batches[1], Offset::new(1), way).unwrap();
        let before = Some((checkpoints[0], ConsistencyProof { nodes: vec![leaves[1]] }));
        Receipt { committed, proof, checkpoint: checkpoints[1], before }
    }

    #[test]
    fn a_receipt_is_read_as_it_was_written() {
        let receipt = receipt_for(b"content");
        receipt.verify().unwrap();
        assert_eq!(parse(&render(&receipt)), Ok(receipt));
    }

    #[test]
    fn an_earlier_checkpoint_that_is_not_earlier_is_refused() {
        let sound = receipt_for(b"content");
        let (before, proof) = sound.before.clone().unwrap();
        for later in [0, 1] {
            let time = Timestamp::new(sound.checkpoint.checkpoint().time.get() + later);
            let other =
                Checkpoint { time, ..*before.checkpoint() }.sign(&NodeKey::from_seed(&[3; 32]));
            let receipt = Receipt { before: Some((other, proof.clone())), ..sound.clone() };
            assert_eq!(receipt.verify(), Err(ReceiptError::Before), "{later} later");
        }
    }

    #[test]
    fn none_of_ten_thousand_mutations_of_a_receipt_verifies() {
        let receipt = receipt_for(b"content");
        let text = render(&receipt);
        let mut dice = fastrand::Rng::with_seed(6);
        let mut parsed = 0;
        for round in 0..10_000 {
            let mut other = text.clone().into_bytes();
            let at = dice.usize(..other.len());
            match dice.u8(..6) {
                0 => drop(other.remove(at)),
                1 => other.insert(at, dice.u8(b' '..b'~')),
                _ => other[at] = *dice.choice(b"0123456789abcdef\" ,x").unwrap(),
            }
            let Ok(other) = String::from_utf8(other) else { continue };
            let Ok(other) = parse(&other) else { continue };
            // A mutation may change white space or the case of hex digits. Any change of content must fail
            // verification.
            if other != receipt {
                parsed += 1;
                assert!(other.verify().is_err(), "round {round}");
            }
        }
        assert!(parsed > 1000, "only {parsed} mutations reached proof verification");
    }

    #[test]
    fn what_is_no_receipt_is_named() {
        let text = render(&receipt_for(b"content"));
        for (from, to, expected) in [
            ("pyralog receipt 1", "pyralog receipt 9", "its format is `pyralog receipt 9`"),
            ("\"salt\"", "\"pepper\"", "unknown field `pepper`"),
            ("\"salt\": \"07", "\"salt\": \"x7", "salt is not 64"),
            ("\"record_proof\": \"50", "\"record_proof\": \"5", "record_proof is not pairs"),
        ] {
            let found = parse(&text.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(found.contains(expected), "{found}");
        }
    }
}
