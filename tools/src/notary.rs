//! `pyralog notarize` creates a receipt for a file, and `pyralog verify` checks a receipt without a server.

mod notarize;
mod receipt;

pub(crate) use notarize::notarize;

use std::fs::OpenOptions;
use std::path::Path;

use pyralog_formats::hex::to_hex;
use pyralog_formats::time_spec::rfc3339;
use pyralog_log::proof::notary::hash_of;
use pyralog_log::proof::{ProvenRecord, PublicKey, Receipt};
use pyralog_text::exit::Failure;
use serde_json::json;

use crate::args::VerifyArgs;
use crate::output::{Output, TextStyle, plain};

/// Runs `verify`.
///
/// # Errors
/// Fails with exit code 1 if the receipt does not prove a commitment to the file.
pub(crate) fn verify(output: Output, args: &VerifyArgs) -> Result<(), Failure> {
    let pinned = args.key.as_deref().map(PublicKey::parse).transpose();
    let pinned = pinned.map_err(|error| Failure::usage(format!("--key: {error}")))?;
    let receipt = receipt::read(&args.receipt)?;
    let refused = |what: String| Failure::failed(format!("{}: {what}", args.receipt.display()));
    let record = receipt.verify().map_err(|error| refused(error.to_string()))?;
    let key = receipt.checkpoint.key();
    if let Some(pinned) = pinned.filter(|pinned| *pinned != key) {
        return Err(refused(format!("the receipt is signed by {key}, not by {pinned}"))
            .hint("anyone can create a receipt that is signed with their own key"));
    }
    let (hash, length) = hash_file(&args.file)?;
    if (hash, length) != (receipt.committed.hash, receipt.committed.length) {
        return Err(Failure::failed(format!(
            "{} does not match the receipt: the file has {length} bytes, and the receipt is for `{}` with {} bytes",
            args.file.display(),
            plain(&receipt.committed.name),
            receipt.committed.length
        )));
    }
    print_verification(output, &receipt, &record, pinned.is_some())
}

/// Returns the BLAKE3 hash and the length of a file.
fn hash_file(path: &Path) -> Result<([u8; 32], u64), Failure> {
    let read = || OpenOptions::new().read(true).open(path).and_then(hash_of);
    read().map_err(|error| Failure::failed(format!("cannot read {}: {error}", path.display())))
}

/// Prints the facts that the receipt proves, its signer, and the facts that it does not prove.
fn print_verification(
    output: Output,
    receipt: &Receipt,
    record: &ProvenRecord,
    is_pinned: bool,
) -> Result<(), Failure> {
    let (checkpoint, key) = (receipt.checkpoint.checkpoint(), receipt.checkpoint.key());
    let before = receipt.before.as_ref().map(|(before, _)| before.checkpoint().time.get());
    if output.json() {
        return output.document(&json!({
            "verified": is_pinned,
            "name": receipt.committed.name,
            "note": receipt.committed.note,
            "length": receipt.committed.length,
            "blake3": to_hex(&receipt.committed.hash),
            "cluster": checkpoint.cluster,
            "log_id": checkpoint.log.get(),
            "partition": checkpoint.partition.get(),
            "offset": record.offset.get(),
            "append_time": rfc3339(record.append_time.get()),
            "not_before": before.map(rfc3339),
            "not_after": rfc3339(checkpoint.time.get()),
            "public_key": key.to_string(),
            "key_pinned": is_pinned,
        }));
    }
    let (verdict, reservation) = if is_pinned {
        (output.paint(TextStyle::Good, "verified  "), "")
    } else {
        (output.paint(TextStyle::Caution, "matches   "), ", but the signer was not checked")
    };
    output.line(&format!(
        "{verdict} `{}`, {} bytes, unchanged{reservation}",
        plain(&receipt.committed.name),
        receipt.committed.length
    ))?;
    if !receipt.committed.note.is_empty() {
        output.line(&format!("note       {}", plain(&receipt.committed.note)))?;
    }
    output.line(&format!(
        "recorded   log {} partition {} offset {} of cluster {}",
        checkpoint.log, checkpoint.partition, record.offset, checkpoint.cluster
    ))?;
    let until = rfc3339(checkpoint.time.get());
    output.line(&match before {
        Some(before) => {
            format!(
                "time       after {} and no later than {until}, by the signer's clock",
                rfc3339(before)
            )
        }
        None => format!(
            "time       no later than {until}, by the signer's clock; the receipt names no \
             earlier checkpoint"
        ),
    })?;
    output.line(&format!("signed by  {key} (fingerprint {})", key.fingerprint()))?;
    let warning = if is_pinned {
        "           the key that you specified with --key"
    } else {
        "           this key comes from the receipt itself, and anyone can sign with their own \
         key. Check the key, or pin it with --key"
    };
    output.line(
        &output.paint(if is_pinned { TextStyle::Faint } else { TextStyle::Caution }, warning),
    )?;
    let not = "not proven whether the signer's clock was correct, who created the file, or whether \
         anyone had the file earlier";
    output.line(&output.paint(TextStyle::Faint, not))
}
