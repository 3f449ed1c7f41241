//! The manual: every statement in it, and the answer that it shows.

use std::fmt::Write as _;
use std::path::Path;

use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::cases::answer;
use crate::server::Served;

/// The manual with the answers of now. A log is what stands between `<<'END'` lines of a shell example; a statement is a block of SQL,
/// and the block of text behind it the answer.
fn rerun(text: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let folder = folder.path().to_str().unwrap();
    let (mut now, mut asked) = (String::new(), None::<String>);
    let mut fences = text.split("```");
    now += fences.next().unwrap();
    while let (Some(block), Some(between)) = (fences.next(), fences.next()) {
        let (language, body) = block.split_once('\n').unwrap();
        match (language, asked.take()) {
            ("text", Some(sql)) => {
                let sql = sql.replace("/tmp", folder);
                write!(now, "```text\n{}```", answer(&served, &sql, Format::Table)).unwrap();
            }
            _ => write!(now, "```{block}```").unwrap(),
        }
        if language == "sql" {
            asked = Some(body.to_owned());
        }
        if language == "sh" {
            for log in body.split("pyralog produce ").skip(1) {
                let (name, rest) = log.split_once(" <<'END'\n").unwrap();
                served.fill(name, 1, rest.split_once("\nEND").unwrap().0.lines());
            }
        }
        now += between;
    }
    now
}

#[test]
fn every_example_of_the_manual_works() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/clients/sql.md");
    let expected = std::fs::read_to_string(&path).unwrap();
    assert!(expected.matches("```sql").count() > 5, "the manual has examples");
    let found = rerun(&expected);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    for (expected, found) in expected.lines().zip(found.lines()) {
        assert_eq!(expected, found);
    }
    assert_eq!(expected.len(), found.len());
}
