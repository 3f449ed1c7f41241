//! A namespace for what a test mounts: no other process sees it, and all of it goes with the last process in it, however that
//! ends. Also for a network, if the test wants one of its own.
//!
//! The test is run a second time, in a process of its own within the namespace. Where that is not possible, or something
//! else is missing, it is reported as skipped.

use std::process::Command;

use super::disk::Missing;

/// Set in the process that is in the namespace.
const INSIDE: &str = "PYRALOG_CRASH_INSIDE";

/// That process prints this when the test has passed.
const DONE: &str = "done in a namespace of its own";
/// It prints this, followed by the reason, when the test cannot run.
const CANNOT_RUN: &str = "cannot run: ";

/// Runs `body` as the test of this name in a namespace of its own.
pub(crate) fn enter(test: &str, body: impl FnOnce() -> Result<(), Missing>) {
    enter_with(&[], test, body);
}

/// The same with further namespaces, as `unshare` calls them.
pub(crate) fn enter_with(others: &[&str], test: &str, body: impl FnOnce() -> Result<(), Missing>) {
    if std::env::var_os(INSIDE).is_none() {
        return from_outside(others, test);
    }
    match body() {
        Ok(()) => println!("{DONE}"),
        Err(missing) => eprintln!("{CANNOT_RUN}{}", missing.0),
    }
}

fn from_outside(others: &[&str], test: &str) {
    let unshare = |command: &mut Command| {
        command.output().map_err(|error| error.to_string()).and_then(|output| {
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            if output.status.success() { Ok((output.stdout, said)) } else { Err(said) }
        })
    };
    let arguments = [&["--mount", "--propagation", "private"], others].concat();
    if let Err(why) = unshare(Command::new("unshare").args(&arguments).arg("true")) {
        return skip(&format!("no mount namespace of its own: {}", why.trim()));
    }
    let output = Command::new("unshare")
        .args(arguments)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    let [said, complained] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    match complained.lines().find_map(|line| line.strip_prefix(CANNOT_RUN)) {
        Some(reason) => skip(reason),
        None => assert!(
            output.status.success() && said.contains(DONE),
            "{}\n{said}\n{complained}",
            output.status
        ),
    }
}

fn skip(reason: &str) {
    pyralog_skip::skip(&format!("root, loop devices, mkfs.ext4, ip and a C compiler ({reason})"));
}
