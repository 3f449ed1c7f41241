//! `pyralog notarize`: appends a file's cryptographic commitment to a log, and writes a receipt.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use pyralog_client::ClientError;
use pyralog_client::receipts::{self, Document, TEXT_BYTES_MAX};
use pyralog_runtime::file::blocking;
use pyralog_text::exit::Failure;
use serde_json::json;

use super::hash_file;
use crate::args::NotarizeArgs;
use crate::connect::{connect, explain};
use crate::session::Session;

/// Runs `notarize`. On success, the receipt is on stable storage.
///
/// # Errors
/// Fails if the file cannot be read, the log is not signed, or no checkpoint covers the record before the timeout.
pub(crate) fn notarize(session: &Session, args: &NotarizeArgs) -> Result<(), Failure> {
    let out = args.out.clone().unwrap_or_else(|| args.file.with_added_extension("receipt"));
    if out.exists() {
        return Err(Failure::usage(format!("{} already exists", out.display()))
            .hint("receipts are never overwritten: use --out FILE to choose another path"));
    }
    let document = document(args)?;
    let notarized = connect(session, &args.client)?.client.notarize(&args.log, document);
    let text = notarized.map_err(|error| explain_notarizing(&error))?;
    let receipt = receipts::parse(&text).expect("the client has rendered it");
    let offset = receipt.verify().expect("the client has verified it").offset;
    let partition = receipt.checkpoint.checkpoint().partition;
    write_new(&out, text.as_bytes())
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", out.display())))?;
    let key = receipt.checkpoint.key();
    if session.output.json() {
        return session.output.document(&json!({
            "receipt": out.display().to_string(),
            "log": args.log,
            "partition": partition.get(),
            "offset": offset.get(),
            "public_key": key.to_string(),
        }));
    }
    session.output.line(&format!(
        "{}  `{}` partition {partition} offset {offset}, signed by {}",
        out.display(),
        args.log,
        key.fingerprint()
    ))
}

fn document(args: &NotarizeArgs) -> Result<Document, Failure> {
    let (hash, length) = hash_file(&args.file)?;
    let name = args.file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if name.len().max(args.note.len()) > TEXT_BYTES_MAX {
        return Err(Failure::usage(format!(
            "the file name and the note must each be at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(Document { hash, length, name, note: args.note.clone() })
}

fn explain_notarizing(error: &ClientError) -> Failure {
    let ClientError::NotVerifiable { log, .. } = error else { return explain(error) };
    Failure::failed(format!(
        "the log `{log}` is not signed, so its records cannot be proven to third parties"
    ))
    .hint(
        "create a signed log with `pyralog log create NAME --integrity signed`, then select it \
         with --log NAME",
    )
}

/// Durably writes a new file. If the write fails, removes the partial file so that it does not block a retry.
fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    if let Err(error) = written {
        // A failure to remove the file is ignored, so that the write error is reported.
        blocking::remove_file(path).ok();
        return Err(error);
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    blocking::sync_dir(parent.unwrap_or(Path::new(".")))
}
