//! Runs a test in its own mount namespace, and optionally in its own network namespace. No other process sees the
//! test's mounts. The mounts are released when the last process in the namespace exits for any reason.
//!
//! The test is run again as a child process inside the namespace. If that is not possible or another prerequisite is
//! missing, the test is reported as skipped.

use std::process::Command;

use super::disk::MissingPrerequisite;

/// The environment variable that is set in the process inside the namespace.
const INSIDE: &str = "PYRALOG_CRASH_INSIDE";

/// The text that the process inside the namespace prints when the test has passed.
const DONE: &str = "done in a namespace of its own";
/// If the test cannot run, the process inside the namespace prints this prefix and then the reason.
const CANNOT_RUN: &str = "cannot run: ";

/// Runs `body` as the test named `test` in a new namespace.
pub(crate) fn enter(test: &str, body: impl FnOnce() -> Result<(), MissingPrerequisite>) {
    enter_with(&[], test, body);
}

/// Runs `body` like `enter`, with the additional namespaces `others`, given as `unshare` options.
pub(crate) fn enter_with(
    others: &[&str],
    test: &str,
    body: impl FnOnce() -> Result<(), MissingPrerequisite>,
) {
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
