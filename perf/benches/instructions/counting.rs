//! Counts instructions under callgrind and compares them with the stored baseline.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context as _;

use crate::appends::{AppendWorkload, WORKLOADS};

/// The first argument of the process that callgrind profiles. The next arguments are the append shape and the number of
/// write groups.
pub(crate) const APPENDS: &str = "--appends";

/// The functions whose instructions are counted. None of them calls another. Each is counted in a separate run, because
/// callgrind uses only the first function pattern if several share a prefix.
const COUNTED: [&str; 3] = [
    "<pyralog_log::partition_file::Partition>::append",
    "<pyralog_log::partition::PartitionStateMachine>::poll",
    "<pyralog_log::partition::PartitionStateMachine>::written",
];

/// The number of appends in the short run and in the long run. Runs with large batches use fewer appends, because those
/// appends are slower and their instruction counts are just as stable.
const RUNS: (usize, usize) = (256, 1280);
const RUNS_LARGE: (usize, usize) = (32, 96);
/// The size in bytes above which a batch counts as large.
const LARGE_BYTES: usize = 64 << 10;

/// The largest relative change from the baseline, in either direction, that needs no explanation.
const DRIFT_MAX: f64 = 0.02;

/// The exit code when a count differs from the baseline.
const DRIFTED: u8 = 1;
/// The exit code when counting failed.
const FAILED: u8 = 2;

const PREFACE: &str = "\
# Instructions of the append path per batch, counted by callgrind. The task bench.instructions compares them in a
# release build. They change with the version of rustc, and on processors without AVX2, which copy memory differently:
# count again with --write on the commit before yours, then compare. perf/benches/instructions/main.rs describes what
# is counted. The shapes are records x bytes of a value; with \"alone\", each append is a write.
# A copy of more than a few KiB is one `rep movsb`, which callgrind counts once for every byte: so a copy of a large
# batch weighs 1 a byte here, its checksum 0.43.

";

/// Instructions per batch, by shape name.
type Counts = BTreeMap<String, u64>;

/// Counts the instructions for every append shape, and prints them next to the baseline. If `write` is set, stores the
/// counts as the new baseline.
pub(crate) fn count(write: bool) -> ExitCode {
    match count_all(write) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(DRIFTED),
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(FAILED)
        }
    }
}

/// Returns whether all counts match the baseline.
fn count_all(write: bool) -> anyhow::Result<bool> {
    let version = Command::new("valgrind").arg("--version").output();
    version.context("valgrind was not found: install it to count instructions")?;
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("instructions/counts.toml");
    let kept = if write { Counts::new() } else { read(&path)? };
    let (mut counts, mut same) = (Counts::new(), true);
    println!(
        "{:<22} {:>12} {:>12} {:>12} {:>8}",
        "shape", "per record", "per batch", "kept", "drift"
    );
    for shape in WORKLOADS {
        let per_batch = per_batch(shape)?;
        counts.insert(shape.name.to_owned(), per_batch);
        let per_record = per_batch / shape.records as u64;
        let drift = kept.get(shape.name).map(|kept| drift(per_batch, *kept));
        same &= drift.is_some_and(|drift| drift.abs() <= DRIFT_MAX);
        let before = kept.get(shape.name).map_or_else(|| "-".to_owned(), u64::to_string);
        let drift =
            drift.map_or_else(|| "-".to_owned(), |drift| format!("{:+.2} %", drift * 100.0));
        println!("{:<22} {per_record:>12} {per_batch:>12} {before:>12} {drift:>8}", shape.name);
    }
    if write {
        let mut text = PREFACE.to_owned();
        for (name, count) in &counts {
            writeln!(text, "{name} = {count}")?;
        }
        std::fs::write(&path, text)?;
        println!("kept");
        return Ok(true);
    }
    if !same {
        println!(
            "a count differs from the baseline by more than {} %: explain the change, then run \
             with --write",
            DRIFT_MAX * 100.0
        );
    }
    Ok(same)
}

fn read(path: &Path) -> anyhow::Result<Counts> {
    let text = std::fs::read_to_string(path);
    let text = text.context("no baseline is stored: run with --write first")?;
    Ok(toml::from_str(&text)?)
}

#[expect(clippy::cast_precision_loss, reason = "counts below 2^53")]
fn drift(now: u64, kept: u64) -> f64 {
    now as f64 / kept.max(1) as f64 - 1.0
}

/// Returns the number of instructions per batch.
fn per_batch(shape: AppendWorkload) -> anyhow::Result<u64> {
    let large = shape.batch_bytes() > LARGE_BYTES;
    let (few, many) = if large { RUNS_LARGE } else { RUNS };
    let (few, many) = (few / shape.group(), many / shape.group());
    let mut difference = 0;
    for function in COUNTED {
        let (less, more) = (collected(shape, function, few)?, collected(shape, function, many)?);
        anyhow::ensure!(more > 0 || shape.is_memory(), "{function} does not exist or was inlined");
        let differs = more.checked_sub(less);
        difference += differs
            .context("the run with more appends took fewer instructions than the shorter run")?;
    }
    Ok(difference / ((many - few) * shape.group()) as u64)
}

/// Returns the instructions that callgrind counted in `function` while `groups` write groups were appended.
fn collected(shape: AppendWorkload, function: &str, groups: usize) -> anyhow::Result<u64> {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]);
    command.arg(format!("--toggle-collect={function}"));
    command.arg(std::env::current_exe()?).args([APPENDS, shape.name]).arg(groups.to_string());
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "valgrind, {}: {text}", output.status);
    let line = text.lines().find_map(|line| line.split_once("Collected : "));
    let (_, count) =
        line.with_context(|| format!("valgrind's output has no instruction count: {text}"))?;
    Ok(count.trim().parse()?)
}
