//! The two formats of `/metrics`, content negotiation between them, and conversion from one to the other.
//!
//! | `Accept` | response format |
//! |---|---|
//! | `application/openmetrics-text`, version 1.0.0 or none | `OpenMetrics` 1.0.0 |
//! | `text/plain`, `*/*`, absent, or no supported type | Prometheus text format 0.0.4 |
//!
//! If several types match, the one with the highest `q` is used, and the first one wins a tie (RFC 9110, section
//! 12.5.1).

use std::fmt::Write;

use axum::http::{HeaderMap, header};

/// A format of `/metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    OpenMetrics,
    PrometheusText,
}

/// Returns the format that the request's `Accept` headers prefer.
pub(crate) fn negotiate_format(headers: &HeaderMap) -> Format {
    let lines = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut best = (0.0, Format::PrometheusText);
    for (quality, format) in lines.flat_map(|line| line.split(',')).filter_map(parse_media_range) {
        if quality > best.0 {
            best = (quality, format);
        }
    }
    best.1
}

/// Returns the quality value and the format of one media range, or `None` if it is not supported.
fn parse_media_range(range: &str) -> Option<(f32, Format)> {
    let mut parts = range.split(';').map(str::trim);
    let (format, ours) = match parts.next()?.to_ascii_lowercase().as_str() {
        "application/openmetrics-text" | "application/*" => (Format::OpenMetrics, "1.0.0"),
        "text/plain" | "text/*" | "*/*" => (Format::PrometheusText, "0.0.4"),
        _ => return None,
    };
    let mut quality = 1.0;
    for (name, value) in parts.filter_map(|parameter| parameter.split_once('=')) {
        match name.trim().to_ascii_lowercase().as_str() {
            "q" => quality = value.trim().parse().ok()?,
            "version" if value.trim().trim_matches('"') != ours => return None,
            _ => {}
        }
    }
    Some((quality, format))
}

/// Converts `OpenMetrics` text to the Prometheus text format. Sample lines are identical in both formats. The
/// Prometheus format differs in four ways: its comments use a counter's full name, it has no units and no end marker,
/// it writes `untyped` for `unknown`, and it does not escape quotes in help texts.
pub(crate) fn prometheus_text(openmetrics: &str) -> String {
    let mut text = String::with_capacity(openmetrics.len());
    let mut help = None;
    for line in openmetrics.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            // The metric's name depends on its type, but the `HELP` line precedes the `TYPE` line. Buffer the help text
            // until the `TYPE` line is read.
            help = rest.split_once(' ');
        } else if let Some((name, kind)) =
            line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            let (end, kind) = match kind {
                "counter" => ("_total", "counter"),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                kind => ("", kind),
            };
            if let Some((_, help)) = help.take().filter(|(of, _)| *of == name) {
                let help = help.replace("\\\"", "\"");
                writeln!(text, "# HELP {name}{end} {help}")
                    .expect("writing to a String cannot fail");
            }
            writeln!(text, "# TYPE {name}{end} {kind}").expect("writing to a String cannot fail");
        } else if !line.starts_with('#') {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(lines: &[&str]) -> Format {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(header::ACCEPT, line.parse().unwrap());
        }
        negotiate_format(&headers)
    }

    #[test]
    fn a_client_gets_the_format_that_it_prefers_among_ours() {
        use Format::{OpenMetrics, PrometheusText};
        // These are the `Accept` headers of Prometheus 2.5, 2.50 and 3, curl, a browser and other clients.
        let prometheus_2_5 =
            "application/openmetrics-text; version=0.0.1,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        let prometheus_2_50 = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;\
                               version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        let prometheus_3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,application/\
                            openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,\
                            text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        let browser = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
        for (lines, format) in [
            (&[][..], PrometheusText),
            (&["*/*"], PrometheusText),
            (&[prometheus_2_5], PrometheusText),
            (&[prometheus_2_50], OpenMetrics),
            (&[prometheus_3], OpenMetrics),
            (&[browser], PrometheusText),
            (&["application/json"], PrometheusText),
            (
                &["application/vnd.google.protobuf;q=1", "text/plain;version=0.0.4;q=0.1"],
                PrometheusText,
            ),
            (
                &["text/plain;q=0.2", "Application/OpenMetrics-Text; Version=\"1.0.0\"; Q=0.3"],
                OpenMetrics,
            ),
            (&["application/openmetrics-text;q=0, text/plain;q=0.1"], PrometheusText),
            (&["application/openmetrics-text, text/plain"], OpenMetrics),
            (&["text/plain, application/openmetrics-text"], PrometheusText),
            (&["application/openmetrics-text;q=high"], PrometheusText),
        ] {
            assert_eq!(asked(lines), format, "{lines:?}");
        }
    }

    #[test]
    fn the_older_format_names_every_metric_as_its_samples_do() {
        let openmetrics = "# HELP p_writes Appends, \\\"all\\\".\n# TYPE p_writes counter\np_writes_total 3\n\
                           # HELP p_took_seconds Time.\n# TYPE p_took_seconds histogram\n# UNIT p_took_seconds seconds\n\
                           p_took_seconds_bucket{le=\"+Inf\"} 1\np_took_seconds_sum 0.5\np_took_seconds_count 1\n\
                           # TYPE p_odd unknown\np_odd 1\n# TYPE p_build info\np_build_info{v=\"# 1\"} 1\n# EOF\n";
        let text = "# HELP p_writes_total Appends, \"all\".\n# TYPE p_writes_total counter\np_writes_total 3\n\
                    # HELP p_took_seconds Time.\n# TYPE p_took_seconds histogram\n\
                    p_took_seconds_bucket{le=\"+Inf\"} 1\np_took_seconds_sum 0.5\np_took_seconds_count 1\n\
                    # TYPE p_odd untyped\np_odd 1\n# TYPE p_build_info gauge\np_build_info{v=\"# 1\"} 1\n";
        assert_eq!(prometheus_text(openmetrics), text);
    }
}
