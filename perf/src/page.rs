//! Renders results as one self-contained HTML page that needs neither network access nor scripts.
//!
//! Each result has its own tables. Each scenario has a chart of latency by percentile, with one line per result. It
//! also has charts of throughput and latency over time. Result files are untrusted input, so all text from them is
//! escaped.

mod plot;

#[cfg(test)]
mod tests;

use std::fmt::Write as _;

use plot::{Axis, Line, figure};
use pyralog_formats::quantity::{many, ns_human, to_f64};

use crate::compare::compare;
use crate::recorder::merged;
use crate::result::{Latency, ResultFile, Run, Second, Step};
use crate::table::{Table, escape};
use crate::{ceiling, display, summary};

/// The maximum number of results on a page, which is the number of available colours.
pub const FILES_MAX: usize = plot::HUES;

/// The maximum number of points per line. More points would be too close to distinguish.
const POINTS_MAX: usize = 400;

const STYLE: &str = include_str!("page/style.css");

/// The valid runs of a scenario in one result.
struct Group<'a> {
    /// The letter that labels the result, or empty if there is only one result.
    letter: &'a str,
    /// The index of the result's colour.
    hue: usize,
    runs: Vec<&'a Run>,
}

/// Renders `files` as an HTML page. If there are several, each gets a letter and a colour.
#[must_use]
pub fn html(files: &[ResultFile]) -> String {
    let letters: Vec<String> = match files.len() {
        0 | 1 => vec![String::new()],
        _ => ('A'..='Z').take(files.len()).map(String::from).collect(),
    };
    let mut body = String::new();
    for (hue, (file, letter)) in files.iter().zip(&letters).enumerate() {
        let class = format!("h{}", hue % plot::HUES);
        write!(body, "<section><h2><span class=\"{class}\">{letter}</span> ")
            .expect("writing to a String cannot fail");
        body.push_str(&result(file));
    }
    for (other, letter) in files.iter().zip(&letters).skip(1) {
        let comparison = compare(&files[0], other);
        write!(body, "<section><h2>{letter} compared with A</h2>{}", list(&comparison.warnings))
            .expect("writing to a String cannot fail");
        for (title, table) in comparison.tables() {
            write!(body, "<h3>{}</h3>{}", escape(&title), table.html())
                .expect("writing to a String cannot fail");
        }
        body.push_str("</section>");
    }
    for name in summary::scenarios(files.iter().flat_map(|file| &file.runs)) {
        let mut groups = Vec::new();
        for (hue, (file, letter)) in files.iter().zip(&letters).enumerate() {
            let valid = |run: &&Run| run.scenario == name && run.invalid.is_none();
            let runs: Vec<_> = file.runs.iter().filter(valid).collect();
            if !runs.is_empty() {
                groups.push(Group { letter, hue, runs });
            }
        }
        body.push_str(&scenario(name, &groups));
    }
    let dates: Vec<_> = files.iter().map(|file| display::date(file.began_us)).collect();
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <title>Pyralog benchmark, {}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n<h1>Pyralog benchmark</h1>\n{body}\n\
         </body>\n</html>\n",
        dates.join(" and ")
    )
}

/// Renders the section of one result, without its charts. The output starts inside the section's heading, with the
/// date.
fn result(file: &ResultFile) -> String {
    let mut notes = Vec::new();
    if file.environment.profile != "release" {
        notes.push(
            "These figures come from a debug build and do not represent a release build."
                .to_owned(),
        );
    }
    for run in &file.runs {
        let number = u64::from(run.repetition) + 1;
        let said = |why| format!("{}, repetition {number}, must not be used: {why}", run.scenario);
        notes.extend(run.invalid.as_ref().map(said));
    }
    notes.extend(summary::remarks(&file.runs));
    let environment = file.environment.notes.iter().cloned().map(|(name, text)| [name, text]);
    format!(
        "{}</h2><p>{}, commit {}</p><pre>{}</pre>{}{}{}<details><summary>environment</summary>{}</details></section>",
        display::date(file.began_us),
        escape(&summary::describe_build_and_host(file)),
        escape(file.environment.commit.as_deref().unwrap_or("unknown")),
        escape(&file.command),
        list(&notes),
        summary::runs(&file.runs).html(),
        ceiling::table(&file.ceilings).html(),
        Table::new(&["", ""]).with(environment).html()
    )
}

fn list(texts: &[String]) -> String {
    let items: Vec<_> = texts.iter().map(|text| format!("<li>{}</li>", escape(text))).collect();
    if items.is_empty() { String::new() } else { format!("<ul>{}</ul>", items.concat()) }
}

/// Renders a scenario's charts, its steps, and the TOML that reproduces it.
fn scenario(name: &str, groups: &[Group]) -> String {
    let Some(first) = groups.first().and_then(|group| group.runs.first()) else {
        return String::new();
    };
    let steps = groups.iter().flat_map(|group| {
        let steps = group.runs.iter().flat_map(|run| &run.steps);
        steps.map(|step| step_row(group.letter, step))
    });
    let head = ["", "asked records/s", "did", "p50", "p99", "p99.9", "max", ""];
    let facts = first.facts.iter().map(|(name, text)| format!("{name}: {text}"));
    format!(
        "<section><h2>{}</h2><p>{}</p>{}{}{}<details><summary>scenario</summary><pre>{}</pre></details></section>",
        escape(name),
        escape(&facts.collect::<Vec<_>>().join("; ")),
        percentiles(groups),
        over_time(groups),
        Table::new(&head).with(steps).html(),
        escape(&first.toml)
    )
}

fn step_row(letter: &str, step: &Step) -> [String; 8] {
    let at = |quantile| ns_human(to_f64(step.latency.at(quantile)));
    let kept_up = if step.kept_up { "kept up" } else { "fell behind" };
    [
        letter.to_owned(),
        many(step.offered_rate),
        many(step.rate),
        at(0.5),
        at(0.99),
        at(0.999),
        at(1.0),
        kept_up.to_owned(),
    ]
}

/// Renders the percentile chart of each result's main latency, with its repetitions merged.
fn percentiles(groups: &[Group]) -> String {
    let mut nines: f64 = 2.0;
    let line = |group: &Group| {
        let name = group.runs.first()?.main_latency()?;
        let all = group.runs.iter().filter_map(|run| run.latency.get(name));
        let latency = all.fold(Latency::default(), |sum, more| merged(&sum, more));
        // Stop at the highest quantile that has a sample above it, because all higher quantiles equal the maximum.
        let known = to_f64(latency.count.max(1)).log10().min(5.0);
        nines = nines.max(known);
        let points = (0..=100_u8).map(|at| {
            let quantile = 1.0 - 10_f64.powf(-known * f64::from(at) / 100.0);
            (quantile, to_f64(latency.at(quantile).max(1)))
        });
        let name = format!("{} {name}", group.letter);
        let line = Line { name, hue: group.hue, is_dashed: false, points: points.collect() };
        (latency.count > 0).then_some(line)
    };
    let lines: Vec<_> = groups.iter().filter_map(line).collect();
    if lines.is_empty() {
        return String::new();
    }
    figure("Latency by percentile", Axis::Nines(nines), Axis::around(&lines), &lines)
}

/// Renders the charts of throughput and latency per second, with the repetitions in sequence.
fn over_time(groups: &[Group]) -> String {
    let (mut rates, mut latencies, mut most) = (Vec::new(), Vec::new(), (1.0_f64, 1.0_f64));
    for Group { letter, hue, runs } in groups {
        let seconds: Vec<&Second> = runs.iter().flat_map(|run| &run.series).collect();
        let together = seconds.len().div_ceil(POINTS_MAX).max(1);
        let points = |of: &dyn Fn(&[&Second]) -> u64| -> Vec<(f64, f64)> {
            let value = |(at, some)| (to_f64((at * together) as u64), to_f64(of(some)));
            seconds.chunks(together).enumerate().map(value).collect()
        };
        let rate = points(&|some| {
            some.iter().map(|second| second.records).sum::<u64>() / some.len() as u64
        });
        most.0 = most.0.max(to_f64(seconds.len() as u64));
        most.1 = rate.iter().map(|point| point.1).fold(most.1, f64::max);
        let line = |name: &str, is_dashed, points| Line {
            name: format!("{letter} {name}"),
            hue: *hue,
            is_dashed,
            points,
        };
        rates.push(line("records/s", false, rate));
        let worst = |of: fn(&Second) -> u64| {
            let mut points =
                points(&|some| some.iter().map(|second| of(second)).max().unwrap_or(0));
            // A second without completed records has no latency.
            points.retain(|point| point.1 > 0.0);
            points
        };
        latencies.push(line("p99", false, worst(|second| second.p99)));
        latencies.push(line("p50", true, worst(|second| second.p50)));
    }
    if rates.iter().all(|line| line.points.is_empty()) {
        return String::new();
    }
    let time = Axis::Seconds(most.0);
    let latency = Axis::around(&latencies);
    figure("Throughput over the run", time, Axis::Rate(most.1), &rates)
        + &figure("Latency over the run", time, latency, &latencies)
}
