//! Creates the administrator of a memory-only server, which has no stored accounts.

use std::path::Path;

use pyralog_runtime::{file, rng, spawn_blocking};
use pyralog_wire::limits::PASSWORD_BYTES_MAX;
use pyralog_wire::message::{Account, AccountKind, ChangeAccount};
use pyralog_wire::rights::Grant;
use pyralog_wire::scram::Verifier;

use crate::catalog::{Catalog, Command};

/// Adds the user `admin`, whose password is the first line of a file.
///
/// # Errors
/// Returns a one-sentence message if the file cannot be read or has no valid password.
pub(crate) async fn add_admin(catalog: &mut Catalog, password_file: &Path) -> Result<(), String> {
    let failed = |problem: String| {
        format!("server.admin_password_file = {}: {problem}", password_file.display())
    };
    let path = password_file.to_owned();
    let read = spawn_blocking(move || file::blocking::read_start(&path, PASSWORD_BYTES_MAX + 2));
    let bytes = read.await.map_err(|panicked| failed(panicked.to_string()))?;
    let bytes = bytes.map_err(|error| failed(error.to_string()))?;
    let line = str::from_utf8(&bytes).ok().and_then(|text| text.lines().next());
    let password = line.filter(|it| (1..=PASSWORD_BYTES_MAX).contains(&it.len()));
    let password = password.ok_or_else(|| {
        failed(format!("the first line must be a password of 1 to {PASSWORD_BYTES_MAX} bytes"))
    })?;
    // No client is connected yet, so hashing on the core delays nobody.
    let verifier = Box::new(Verifier::new(password, rng::entropy_bytes()));
    let grants = vec![Grant::everything()];
    let admin = Account { grants, ..Account::new("admin", AccountKind::User) };
    let added = catalog.apply(&Command::Account(ChangeAccount::Add(admin, Some(verifier))));
    added.map(drop).map_err(|error| failed(error.to_string()))
}
