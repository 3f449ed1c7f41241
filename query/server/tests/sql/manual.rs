//! Runs every statement in the SQL manual, and checks the result that the manual shows.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::cases::answer;
use crate::program::text;
use crate::server::Served;

/// Returns the manual with the actual results. Shell examples create the logs, and fill them from `<<'END'` here-documents.
/// Each `sql` block is a statement, and the `text` block after it is its result.
/// A page that mentions `pyralog example shop` runs on that database.
fn rerun(text: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let folder = folder.path().to_str().unwrap();
    let is_shop = text.contains("pyralog example shop");
    let program = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.env_clear().env("XDG_CACHE_HOME", folder).args(["--server", &served.address()]);
        let output = command.args(arguments).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    if is_shop {
        let output = program(&["--example", "shop"]);
        assert!(output.starts_with("created the database shop"), "{output}");
        assert!(program(&["--example", "shop"]).contains("already exists"));
    }
    let (mut now, mut asked) = (String::new(), None::<String>);
    let mut fences = text.split("```");
    now += fences.next().unwrap();
    while let (Some(block), Some(between)) = (fences.next(), fences.next()) {
        let (language, body) = block.split_once('\n').unwrap();
        match (language, asked.take()) {
            ("text", Some(code)) if code.starts_with('(') && text.contains("```clojure") => {
                write!(now, "```text\n{}```", batuta(&served, folder, &code)).unwrap();
            }
            ("json", Some(text)) => {
                let response = program(&["--database", "shop", "--graphql", &text]);
                write!(now, "```json\n{}\n```", response.lines().next().unwrap()).unwrap();
            }
            ("text", Some(sql)) if is_shop => {
                write!(now, "```text\n{}```", program(&["--database", "shop", &sql])).unwrap();
            }
            ("text", Some(sql)) => {
                let sql = sql.replace("/tmp", folder);
                write!(now, "```text\n{}```", answer(&served, &sql, Format::Table)).unwrap();
            }
            _ => write!(now, "```{block}```").unwrap(),
        }
        if matches!(language, "sql" | "clojure" | "graphql") {
            asked = Some(body.to_owned());
        }
        if language == "sh" {
            for log in body.split("pyralog produce ").skip(1) {
                let (name, rest) = log.split_once(" <<'END'\n").unwrap();
                let create = format!("pyralog log create {name} --partitions 1\n");
                assert!(body.contains(&create), "the example must create the log {name}");
                served.fill(name, 1, rest.split_once("\nEND").unwrap().0.lines());
            }
        }
        now += between;
    }
    now
}

/// Returns the output of a Batuta program on the database `shop`.
fn batuta(served: &Served, cache: &str, code: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
    command.env_clear().env("XDG_CACHE_HOME", cache).args(["--batuta", "run", "-e", code]);
    let output =
        command.args(["--server", &served.address(), "--database", "shop"]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn every_example_of_routines_works() {
    check("clients/routines.md");
}

#[test]
fn every_example_of_the_manual_works() {
    check("clients/sql.md");
}

#[test]
fn every_example_of_tables_works() {
    check("models/tables.md");
}

#[test]
fn every_example_of_documents_works() {
    check("models/documents.md");
}

#[test]
fn every_example_of_graphs_works() {
    check("models/graphs.md");
}

#[test]
fn every_example_of_tensors_works() {
    check("models/tensors.md");
}

#[test]
fn every_example_of_search_works() {
    check("models/search.md");
}

#[test]
fn every_join_across_models_works() {
    check("models/joins.md");
}

#[test]
fn the_examples_of_features_work() {
    check("models/machine-learning.md");
}

#[test]
fn every_example_of_graphql_works() {
    check("clients/graphql.md");
}

#[test]
fn every_query_in_the_readme_works() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../README.md");
    let readme = std::fs::read_to_string(readme).unwrap();
    let cells = readme.split("| `").filter_map(|it| it.split_once("` |"));
    let queries = cells.filter(|it| !it.0.contains("--serve")).filter_map(|(command, _)| {
        let batuta = || command.strip_prefix("pyralog batuta").map(|it| format!("--batuta {it}"));
        command.strip_prefix("pyralog sql").map(|it| it.replace("\\|", "|")).or_else(batuta)
    });
    let queries: Vec<_> = queries.collect();
    assert_eq!(queries.len(), 9);
    for arguments in ["--example shop"].into_iter().chain(queries.iter().map(String::as_str)) {
        let script = format!("\"$0\" {arguments} --server {}", served.address());
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_pyralog-query")]);
        let output = text(shell.env("XDG_CACHE_HOME", folder.path()).output().unwrap());
        assert!(!output.is_empty(), "{arguments}");
    }
}

fn check(page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let expected = std::fs::read_to_string(&path).unwrap();
    assert!(
        expected.matches("```sql").chain(expected.matches("```graphql")).count() > 2,
        "the manual has examples"
    );
    let found = rerun(&expected);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    for (expected, found) in expected.lines().zip(found.lines()) {
        assert_eq!(expected, found);
    }
    assert_eq!(expected.len(), found.len());
}
