//! Tests what the HTML page must and must not contain.

use super::{Axis, html};
use crate::result::{Latency, ResultFile, Second, Totals};
use crate::sample;

/// Renders a sample result with one repetition of each scenario, after applying `change`.
fn page_after(change: impl FnOnce(&mut ResultFile)) -> String {
    let mut file = sample::file(1, 1);
    change(&mut file);
    html(&[file])
}

#[test]
fn a_page_has_every_part() {
    let page =
        page_after(|file| file.runs[1].invalid = Some("the generator fell behind".to_owned()));
    for part in [
        "<title>Pyralog benchmark, 2026-11-22 14:20 UTC</title>",
        "commit b93a2e7c41d0",
        "<pre>pyralog bench --repetitions 1 --seed 1</pre>",
        "the core is the limit.",
        "<td>ingest-100b-synced (invalid)</td>",
        "ingest-100b-synced, repetition 1, must not be used: the generator fell behind",
        "<td>disk sync</td>",
        "<td>clock source</td><td>tsc</td>",
        "<h2>half-rate-synced</h2>",
        "Latency by percentile</b> <span class=\"h0\"> ack</span>",
        "Throughput over the run</b>",
        "<td>fell behind</td>",
        "[workload]",
    ] {
        assert!(page.contains(part), "{part} is missing");
    }
    assert!(!page.contains("<h2>ingest-100b-synced</h2>"), "an invalid run has no charts");
}

#[test]
fn several_results_are_drawn_over_each_other_and_compared() {
    let page = html(&[sample::file(1, 5), sample::faster(2, 5, 1.3)]);
    for part in [
        "<span class=\"h0\">A ack</span> <span class=\"h1\">B ack</span>",
        "<h2>B compared with A</h2>",
        "<td>faster (p ",
    ] {
        assert!(page.contains(part), "{part} is missing");
    }
}

/// Puts hostile markup in every text field of a result. None of it may open or close an element or an attribute.
#[test]
fn no_text_of_a_file_becomes_markup() {
    const EVIL: &str = "</pre><script>alert(1)</script><img src=x onerror=alert(1)>\"'>&";
    let evil = || EVIL.to_owned();
    let page = page_after(|file| {
        file.command = evil();
        let environment = &mut file.environment;
        for text in [
            &mut environment.version,
            &mut environment.profile,
            &mut environment.kernel,
            &mut environment.cpu,
            &mut environment.filesystem,
        ] {
            *text = evil();
        }
        environment.commit = Some(evil());
        environment.notes.push((evil(), evil()));
        file.ceilings.iter_mut().for_each(|ceiling| ceiling.detail = evil());
        for run in &mut file.runs {
            run.scenario.push_str(EVIL);
            run.toml = evil();
            run.facts.push((evil(), evil()));
            run.totals.errors.insert(evil(), 1);
            let latency = run.latency.values().next().unwrap().clone();
            run.latency = [(evil(), latency)].into();
        }
        file.runs[0].invalid = Some(evil());
    });
    assert!(page.contains("&lt;script&gt;alert(1)"));
    for tag in ["<script", "<img", "onerror=alert(1)>\""] {
        assert!(!page.contains(tag), "{tag}");
    }
    // Check that all elements are closed in order, which would fail if a stray quote had broken the page.
    let mut open = Vec::new();
    for tag in page.split_once("<body>").unwrap().1.split('<').skip(1) {
        let end = |letter: char| !letter.is_alphanumeric() && letter != '/';
        let name = tag.split(end).next().unwrap();
        match name.strip_prefix('/') {
            Some("body") => break,
            Some(name) => assert_eq!(open.pop(), Some(name), "at <{tag}"),
            None if tag.split('>').next().unwrap().ends_with('/') => {}
            None => open.push(name),
        }
    }
    assert_eq!(open, Vec::<&str>::new());
}

/// A run that completed no records has no rate, latency or share.
#[test]
fn a_run_in_which_nothing_happened_is_drawn() {
    let page = page_after(|file| {
        for run in &mut file.runs {
            run.totals = Totals::default();
            run.latency.values_mut().for_each(|latency| *latency = Latency::default());
            run.series.fill(Second::default());
            run.steps.iter_mut().for_each(|step| step.latency = Latency::default());
            (run.server, run.measured_seconds) = (None, 0.0);
        }
    });
    assert!(!page.contains("NaN") && !page.contains(">inf"));
    assert!(html(&[]).contains("</html>"));
}

#[test]
fn a_long_run_is_thinned_and_keeps_its_worst_second() {
    let mut second = Second { records: 10, p50: 5, p99: 7, ..Second::default() };
    let mut series = vec![second.clone(); 7200];
    second.p99 = 123_456_789;
    series[4321] = second;
    let page = page_after(|file| {
        file.runs.truncate(1);
        file.runs[0].series = series;
    });
    assert!(page.contains(">50.0 ms</text>"), "the axis reaches it");
    assert!(page.len() < 60_000, "{}", page.len());
}

#[test]
fn a_run_of_a_second_is_a_dot() {
    let page = page_after(|file| {
        file.runs.truncate(1);
        file.runs[0].series.truncate(1);
    });
    assert!(page.contains("points=\"0.0 ") && page.contains(">1 s</text>"));
    assert!(!page.contains(">0.2 s</text>"));
}

#[test]
fn axes_end_at_round_numbers() {
    let line = |points| super::Line { name: String::new(), hue: 0, is_dashed: false, points };
    assert_eq!(Axis::around(&[line(vec![(0.0, 93e3), (1.0, 1.2e6)])]), Axis::Latency(50e3, 2e6));
    assert_eq!(Axis::around(&[]), Axis::Latency(1.0, 2.0));
}
