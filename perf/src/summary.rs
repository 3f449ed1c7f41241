//! The final output of a benchmark: a summary table, `result.json` and `report.html`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use pyralog_formats::quantity::{bytes, many, ns_human, percent, to_f64};
use pyralog_text::exit::Failure;

use crate::args::{CompareArgs, PlacementArgs, ReportArgs};
use crate::bench::OutputFormat;
use crate::compare::Measure;
use crate::result::{ResourceUsage, ResultFile, Run, Share, Unit};
use crate::run::CPU_PER_RECORD;
use crate::suite::LOWERED_RATE;
use crate::table::Table;
use crate::{bottleneck, ceiling, compare, display, page, result_file, store};

/// The default parent directory for results.
const RESULTS: &str = "pyralog-bench-results";

/// Prints to standard output. A closed pipe, as caused by `head`, is not an error.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(Failure::from),
    }
}

/// Writes the result files, and prints the summary and their paths.
///
/// # Errors
/// Fails if a file cannot be written or if a run is invalid.
pub(crate) fn write(
    file: &ResultFile,
    place: &PlacementArgs,
    form: OutputFormat,
) -> Result<(), Failure> {
    save(file, place, form)?;
    require_valid(file.runs.iter())
}

/// Writes and prints a result like [`write()`], even if some runs are invalid.
pub(crate) fn save(
    file: &ResultFile,
    place: &PlacementArgs,
    form: OutputFormat,
) -> Result<(), Failure> {
    let folder = place.out.clone().unwrap_or_else(|| default_directory(file.began_us));
    std::fs::create_dir_all(&folder)
        .with_context(|| format!("cannot create the directory {}", folder.display()))?;
    let json = serde_json::to_string(file).context("cannot serialize the result as JSON")?;
    let result = folder.join("result.json");
    std::fs::write(&result, &json).with_context(|| format!("cannot write {}", result.display()))?;
    let page = folder.join("report.html");
    std::fs::write(&page, page::html(std::slice::from_ref(file)))
        .with_context(|| format!("cannot write {}", page.display()))?;
    let mut written = vec![result, page];
    if let Some(store) = &place.store {
        write_compact(file, store)?;
        written.push(store.clone());
    }
    if form == OutputFormat::Json {
        print(&json)?;
    } else {
        let names: Vec<_> = written.iter().map(|path| path.display().to_string()).collect();
        print(&format!("{}\n\n{}", text(file), names.join("\n")))?;
    }
    Ok(())
}

/// Fails with the reasons of the invalid runs, if there are any.
pub(crate) fn require_valid<'r>(runs: impl Iterator<Item = &'r Run>) -> Result<(), Failure> {
    let invalid: Vec<String> = runs
        .filter_map(|run| run.invalid.as_ref().map(|why| format!("{}: {why}", run.scenario)))
        .collect();
    if invalid.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("some runs are invalid: {}", invalid.join("; "))))
}

/// Writes the compact form of a result to `path`.
fn write_compact(file: &ResultFile, path: &Path) -> anyhow::Result<()> {
    let json = serde_json::to_string(&store::compact(file))
        .context("cannot serialize the compact result as JSON")?;
    std::fs::write(path, json + "\n").with_context(|| format!("cannot write {}", path.display()))
}

/// Runs `bench compare`.
pub(crate) fn compare(args: &CompareArgs, form: OutputFormat) -> Result<(), Failure> {
    let comparison = compare::compare(&read(&args.first)?, &read(&args.second)?);
    match form {
        OutputFormat::Text => print(comparison.to_string().trim_end()),
        OutputFormat::Json => print(
            &serde_json::to_string(&comparison)
                .context("cannot serialize the comparison as JSON")?,
        ),
    }
}

/// Runs `bench report`.
pub(crate) fn report(args: &ReportArgs, form: OutputFormat) -> Result<(), Failure> {
    if args.files.len() > page::FILES_MAX {
        let most = page::FILES_MAX;
        return Err(Failure::usage(format!("an HTML report can show at most {most} results")));
    }
    let files: Vec<ResultFile> =
        args.files.iter().map(|path| read(path)).collect::<Result<_, _>>()?;
    let shown = args.out.display();
    std::fs::write(&args.out, page::html(&files))
        .with_context(|| format!("cannot write {shown}"))?;
    match form {
        OutputFormat::Text => print(&shown.to_string()),
        OutputFormat::Json => {
            print(&serde_json::json!({ "report": shown.to_string() }).to_string())
        }
    }
}

fn read(path: &Path) -> Result<ResultFile, Failure> {
    result_file::read(path).map_err(|error| Failure::usage(error.to_string()))
}

/// Returns a separate result directory for each invocation, named after its start time.
fn default_directory(began_us: i64) -> PathBuf {
    Path::new(RESULTS).join(display::date_as(began_us, "%Y-%m-%dT%H%M%SZ"))
}

/// Formats the summary of a result.
fn text(file: &ResultFile) -> String {
    let tables = [ceiling::table(&file.ceilings), runs(&file.runs)];
    let tables = tables.iter().filter(|table| !table.is_empty()).map(Table::to_string);
    let parts = std::iter::once(describe_build_and_host(file)).chain(tables);
    format!("{}\n{}", parts.collect::<Vec<_>>().join("\n\n"), remarks(&file.runs).join("\n"))
}

/// Describes the build and the machine in one line.
pub(crate) fn describe_build_and_host(file: &ResultFile) -> String {
    let environment = &file.environment;
    let server = match &environment.server_cpus[..] {
        [] => "external server".to_owned(),
        cpus => format!("server on CPUs {cpus:?}"),
    };
    format!(
        "pyralog {} ({} build) on {}, {}, {}; {server}, load on {:?}",
        environment.version,
        environment.profile,
        environment.cpu,
        environment.kernel,
        environment.filesystem,
        environment.load_cpus
    )
}

/// Returns a table with the main figures of each run.
pub(crate) fn runs(runs: &[Run]) -> Table {
    Table::new(&[
        "SCENARIO",
        "RECORDS/S",
        "BYTES/S",
        "P50",
        "P99",
        "P99.9",
        "MAX",
        "SERVER CPU",
        "MEMORY",
        "OF CEILING",
    ])
    .with(runs.iter().map(row))
}

fn row(run: &Run) -> [String; 10] {
    let latency = run.main_latency().map(|name| &run.latency[name]);
    let at = |quantile| match latency {
        Some(latency) if latency.count > 0 => ns_human(to_f64(latency.at(quantile))),
        _ => "-".to_owned(),
    };
    let rate =
        |count| if run.measured_seconds > 0.0 { to_f64(count) / run.measured_seconds } else { 0.0 };
    let used = |server: &ResourceUsage| percent(server.cpu_seconds / run.measured_seconds);
    let share = |share: &Share| {
        let of = if share.ceiling.unit() == Unit::Nanoseconds { "" } else { "of " };
        let ratio = Measure::Share(share.ceiling).format_value(share.ratio);
        format!("{ratio} {of}{}", display::ceiling(share.ceiling))
    };
    let invalid = if run.invalid.is_some() { " (invalid)" } else { "" };
    [
        format!("{}{invalid}", run.scenario),
        many(rate(run.totals.records)),
        bytes(rate(run.totals.bytes)),
        at(0.5),
        at(0.99),
        at(0.999),
        at(1.0),
        run.server.as_ref().map_or("-".to_owned(), used),
        display::memory(run),
        run.shares.first().map_or("-".to_owned(), share),
    ]
}

/// Returns remarks on each scenario's bottleneck and problems.
pub(crate) fn remarks(runs: &[Run]) -> Vec<String> {
    let mut remarks = Vec::new();
    for name in scenarios(runs.iter()) {
        let runs: Vec<&Run> = runs.iter().filter(|run| run.scenario == name).collect();
        remarks.extend(bottleneck::sentence(&runs).map(|sentence| format!("{name}: {sentence}")));
        remarks.extend(runs.iter().flat_map(|run| run_problems(run)));
        let facts = runs.iter().flat_map(|run| &run.facts);
        let notable = facts.filter(|(fact, _)| fact == CPU_PER_RECORD || fact == LOWERED_RATE);
        remarks.extend(notable.map(|(fact, text)| format!("{name}: {fact}: {text}")));
        let retries: u64 = runs.iter().map(|run| run.totals.retries).sum();
        let waits: u64 = runs.iter().map(|run| run.totals.waits).sum();
        if retries > 0 || waits > 0 {
            remarks
                .push(format!("{name}: {retries} batch retries, {waits} waits for a full buffer"));
        }
    }
    remarks
}

/// Returns the names of the scenarios, in the order in which they ran.
pub(crate) fn scenarios<'a>(runs: impl Iterator<Item = &'a Run>) -> Vec<&'a str> {
    let mut names: Vec<&str> = Vec::new();
    for run in runs {
        if !names.contains(&run.scenario.as_str()) {
            names.push(&run.scenario);
        }
    }
    names
}

/// Describes the problems of a run: errors, an exceeded memory budget, and CPU steal.
fn run_problems(run: &Run) -> Vec<String> {
    let (name, totals) = (&run.scenario, &run.totals);
    let mut lines = Vec::new();
    if !totals.errors.is_empty() {
        let errors = totals.errors.iter().map(|(code, count)| format!("{count} x {code}"));
        lines.push(format!("{name}: errors: {}", errors.collect::<Vec<_>>().join(", ")));
    }
    if run.memory_of_budget().is_some_and(|(used, budget)| used > budget) {
        let memory = display::memory(run);
        lines.push(format!("{name}: the server exceeded its memory budget: {memory}"));
    }
    lines.extend(display::steal(run));
    lines
}
