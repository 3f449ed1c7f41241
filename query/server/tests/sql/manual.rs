//! Runs every statement in the SQL manual, and checks the result that the manual shows.

use std::fmt::Write as _;
use std::path::Path;

use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::cases::answer;
use crate::server::Served;

/// Returns the manual with the actual results. The `<<'END'` here-documents of shell examples fill the logs. Each `sql`
/// block is a statement, and the `text` block after it is its result.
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
