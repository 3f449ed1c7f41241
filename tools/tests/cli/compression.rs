//! Tests that logs shrink by themselves, and that nothing else changes for their users.

use std::path::Path;

use serde_json::Value;

use crate::process::{RunningTestServer, run};

/// Returns the lines of a web server's log, which have about 130 bytes each.
fn lines(count: usize) -> String {
    let line = |n: usize| {
        let (user, ms) = (n.wrapping_mul(0x9e37_79b9) % 5000, n * 7919 % 300);
        format!(
            "{{\"n\":{n},\"level\":\"info\",\"service\":\"checkout\",\"message\":\"request finished\",\
             \"path\":\"/users/{user}/cart\",\"ms\":{ms}}}\n"
        )
    };
    (0..count).map(line).collect()
}

fn serve(place: &Path) -> RunningTestServer {
    std::fs::create_dir_all(place.join("store")).unwrap();
    let store = format!("tier.url=file://{}/store", place.display());
    let settings = [
        "housekeeping.interval=10ms",
        "housekeeping.compression_delay=0s",
        "integrity.checkpoint_interval=10ms",
        &store,
    ];
    RunningTestServer::start(&place.join("data"), settings.map(|it| ["--set", it]).as_flattened())
}

fn fill(served: &RunningTestServer, log: &str, flags: &[&str], text: &str) {
    let create = ["log", "create", log, "-p", "1", "--segment-size", "1MiB"];
    served.run(&[&create, flags].concat()).text();
    served.run_with(&["produce", log], text.as_bytes()).text();
}

fn describe(served: &RunningTestServer, log: &str) -> Value {
    served.run(&["log", "describe", log, "--json"]).json()
}

fn size(served: &RunningTestServer, log: &str) -> usize {
    describe(served, log)["partitions"][0]["bytes"].as_u64().unwrap().try_into().unwrap()
}

#[test]
fn closed_segments_shrink_and_keep_their_records_and_proofs_after_a_kill() {
    let (place, text) = (tempfile::tempdir().unwrap(), lines(60_000));
    let mut served = serve(place.path());
    fill(&served, "plain", &["--compression", "none"], &text);
    let logs: [(_, &[_]); 3] = [
        ("auto", &[]),
        ("signed", &["--integrity", "signed"]),
        ("tiered", &["--tiered", "on", "--local-retention", "1ms"]),
    ];
    for (log, flags) in logs {
        fill(&served, log, flags, &text);
        served.kill();
        served = serve(place.path());
    }
    for (log, _) in logs {
        while size(&served, log) > text.len() / 3 {}
        assert!(served.run(&["consume", log]).text() == text, "{log}");
        let middle = served.run(&["consume", log, "--from", "offset:30000", "-n", "1"]).text();
        assert_eq!(middle.lines().next(), text.lines().nth(30_000), "{log}");
        served.run(&["log", "scrub", log]).text();
    }
    assert!(size(&served, "plain") > text.len());
    assert!(served.run(&["consume", "signed", "--verify", "every"]).text() == text);
    let [backup, data] = ["backup", "data"].map(|it| place.path().join(it).display().to_string());
    assert_eq!(served.run(&["backup", &backup, "--json"]).json()["records"], 4 * 60_000);
    assert_eq!(served.stop().0, 0);
    run(&["inspect", &data, "--verify"]).text();
}

#[test]
fn a_codec_compresses_each_new_batch() {
    let (served, text) = (RunningTestServer::fresh(), lines(4000));
    for codec in ["lz4", "zstd"] {
        fill(&served, codec, &["--compression", codec], &text);
        assert_eq!(describe(&served, codec)["compression"], codec);
        assert!(size(&served, codec) < text.len() / 2, "{codec}");
        served.run(&["log", "alter", codec, "--compression", "auto"]).text();
        served.run_with(&["produce", codec], text.as_bytes()).text();
        assert!(size(&served, codec) > text.len(), "{codec}");
        assert!(served.run(&["consume", codec]).text() == text.repeat(2), "{codec}");
    }
}
