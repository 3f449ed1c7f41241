//! `mirror status`: shows the stored state of the mirrors, without contacting their sources.

use std::time::Duration;

use pyralog_client::LogProperty;
use pyralog_formats::quantity::duration_human;
use pyralog_network_program::cluster::ClusterArgs;
use pyralog_network_program::{Failure, print};
use pyralog_text::terminal::plain;
use serde::Serialize;

use crate::progress::Progress;
use crate::selection::{Pattern, mirrored};
use crate::setup::TWO_HOMES;
use crate::site::Site;
use crate::state::Role;

/// The age of the last contact at which a mirror counts as stopped. It is twice the longest `--interval`.
const CONTACT_AGE_MAX: Duration = Duration::from_mins(1);

/// The arguments of `mirror status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Logs to show. A name that ends with * selects a prefix
    #[arg(value_name = "LOG", default_value = "*", value_parser = Pattern::parse)]
    patterns: Vec<Pattern>,
    /// Print one JSON object for each log
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Serialize)]
struct LogStatus {
    log: String,
    role: &'static str,
    generation: u32,
    source: Option<String>,
    ends: Vec<u64>,
    lag: Option<u64>,
    contact_age_ms: Option<u64>,
    missed: u64,
    problems: Vec<String>,
}

pub(crate) async fn run(arguments: StatusArgs) -> Result<(), Failure> {
    let local = Site::local(arguments.cluster.connect().await?);
    let mut logs = Vec::new();
    for (log, _) in mirrored(&local, &arguments.patterns).await? {
        logs.push(read(&local, &log).await.map_err(|it| it.with_context(&log))?);
    }
    if arguments.json {
        return logs.iter().try_for_each(|it| print(serde_json::json!(it)));
    }
    let row = |it: &LogStatus| {
        let contact =
            it.contact_age_ms.map(|ms| duration_human(Duration::from_millis(ms)) + " ago");
        let (generation, lag) = (it.generation.to_string(), it.lag.map(|lag| lag.to_string()));
        let cells = [
            Some(it.log.clone()),
            Some(it.role.to_owned()),
            Some(generation),
            it.source.clone(),
            lag,
            contact,
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).to_vec()
    };
    let header = ["LOG", "ROLE", "GENERATION", "SOURCE", "LAG", "CONTACT"];
    let rows: Vec<_> = logs.iter().map(row).collect();
    let mut lines =
        pyralog_text::table::lines(&header, &rows, None, |column| [2, 4].contains(&column));
    for LogStatus { log, missed, problems, .. } in &logs {
        lines.extend(problems.iter().map(|problem| format!("{log}: {problem}")));
        if *missed > 0 {
            lines.push(format!(
                "{log}: the source deleted {missed} offsets before they were copied"
            ));
        }
    }
    lines.iter().try_for_each(|line| print(plain(line)))
}

async fn read(local: &Site, log: &str) -> Result<LogStatus, Failure> {
    let snapshot = local.snapshot(log).await?;
    let (state, ends) = (&snapshot.facts.state, snapshot.highs());
    let mut progress = Progress::load(local, &snapshot).await?;
    let role = match state.role {
        Role::Home => "home",
        Role::Mirror(role) if role.prefix_of.is_some() => "mirror",
        Role::Mirror(_) => "fenced",
        Role::Promoting => "promoting",
    };
    let is_recent = age(local, &progress).is_some_and(|age| age <= CONTACT_AGE_MAX);
    if role != "mirror" {
        (progress.contact_us, progress.source_ends) = (None, Vec::new());
    }
    let age = age(local, &progress);
    let describe = |(activity, text): (&String, &String)| match activity.as_str() {
        "log" => text.clone(),
        _ => format!("{activity}: {text}"),
    };
    let mut problems: Vec<_> = progress.problems.iter().map(describe).collect();
    if state.role == Role::Home {
        problems.retain(|it| is_recent && it.starts_with(TWO_HOMES));
    } else if problems.is_empty() && (age.is_none() || !is_recent) {
        problems.push("no recent contact with the source; is `mirror follow` running?".to_owned());
    }
    let source = snapshot.properties.iter().find(|it| it.name == LogProperty::MIRROR);
    Ok(LogStatus {
        log: log.to_owned(),
        role,
        generation: state.generation().number,
        source: source.map(|it| it.value.clone()),
        lag: age.map(|_| progress.lag(&ends)),
        contact_age_ms: age.and_then(|age| age.as_millis().try_into().ok()),
        ends,
        missed: progress.missed,
        problems,
    })
}

/// Returns the time since the end offsets of the source were last read.
pub(crate) fn age(local: &Site, progress: &Progress) -> Option<Duration> {
    let age_us = local.client.now().get().saturating_sub(progress.contact_us?);
    Some(Duration::from_micros(age_us.try_into().unwrap_or(0)))
}
