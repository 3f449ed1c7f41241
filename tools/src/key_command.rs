//! `pyralog key`: prints the public key that a node signs with.

use std::path::Path;

use pyralog_shard::DataConfig;
use pyralog_shard::data_dir::node_key;
use pyralog_text::exit::Failure;
use serde_json::json;

use crate::args::KeyArgs;
use crate::output::TextStyle;
use crate::session::Session;

/// Runs `key`.
///
/// # Errors
/// Fails if the data directory has no key or an unusable key.
pub(crate) fn run(mut session: Session, args: KeyArgs) -> Result<(), Failure> {
    session.flag("data-dir", "server.data_dir", args.data_dir);
    let DataConfig::Dir(data) = session.settings()?.server.data else {
        return Err(Failure::usage("a memory-only server has no persistent signing key"));
    };
    let key = node_key::read(&data).map_err(|error| Failure::failed(error.to_string()))?;
    let key = key.ok_or_else(|| missing_key_error(&data))?.public();
    let output = session.output;
    if output.json() {
        let file = data.join(node_key::KEY_DIR).join(node_key::KEY_FILE);
        return output.document(&json!({
            "public_key": key.to_string(),
            "fingerprint": key.fingerprint(),
            "file": file.display().to_string(),
        }));
    }
    output.line(&key.to_string())?;
    output.line(&output.paint(TextStyle::Faint, &format!("fingerprint {}", key.fingerprint())))
}

fn missing_key_error(data: &Path) -> Failure {
    Failure::failed(format!("{} has no key", data.display())).hint(
        "`pyralog serve` generates the key at its first start; use --data-dir DIR to select \
             another directory",
    )
}
