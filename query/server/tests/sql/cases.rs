//! Golden tests: logs, statements and their expected results. `UPDATE_GOLDEN=1 cargo test -p pyralog-query --test sql`
//! rewrites the results.
//!
//! ```text
//! log NAME PARTITIONS     one record per line, until an empty line
//! query                   a statement, `----`, and its result as CSV
//! sorted                  like `query`, but the rows are sorted as text
//! ```

use std::fmt::Write as _;
use std::path::Path;

use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::server::Served;

/// Returns the result of a statement, or its error as the command line prints it.
pub(crate) fn answer(served: &Served, sql: &str, format: Format) -> String {
    let failure = match served.ask(sql, format) {
        Ok(text) => return text,
        Err(failure) => failure,
    };
    let mut text = format!("error: {}\n", failure.message());
    for line in failure.marked(sql).iter().flat_map(|marked| marked.lines()) {
        writeln!(text, "  {line}").unwrap();
    }
    if let Some(hint) = failure.advice() {
        writeln!(text, "hint:  {hint}").unwrap();
    }
    text
}

fn sorted(text: &str) -> String {
    let (names, rows) = text.split_once('\n').unwrap_or((text, ""));
    let mut rows: Vec<&str> = rows.lines().collect();
    rows.sort_unstable();
    rows.iter().fold(format!("{names}\n"), |text, row| text + row + "\n")
}

/// Runs a file of cases and returns its text with the actual results.
fn rerun(served: &Served, text: &str) -> String {
    let mut now = String::new();
    for block in text.split("\n\n") {
        let block = block.trim_matches('\n');
        let (head, body) = block.split_once('\n').unwrap_or((block, ""));
        match head.split(' ').collect::<Vec<_>>()[..] {
            ["log", name, partitions] => {
                served.fill(name, partitions.parse().unwrap(), body.lines());
                now += block;
            }
            ["query" | "sorted"] => {
                let (sql, _) = body.split_once("\n----").unwrap();
                let answer = answer(served, sql, Format::Csv);
                let answer = if head == "sorted" { sorted(&answer) } else { answer };
                write!(now, "{head}\n{sql}\n----\n{}", answer.trim_end()).unwrap();
            }
            _ => {
                assert!(block.lines().all(|line| line.starts_with('#')), "{block}");
                now += block;
            }
        }
        now += "\n\n";
    }
    now.truncate(now.trim_end().len());
    now + "\n"
}

fn golden(name: &str) {
    golden_on(&Served::start(), name);
}

fn golden_on(served: &Served, name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sql/cases").join(name);
    let expected = std::fs::read_to_string(&path).unwrap();
    let found = rerun(served, &expected);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let mut lines =
        expected.lines().zip(found.lines()).filter(|(expected, found)| expected != found);
    assert_eq!(lines.next(), None, "{name}: expected and found");
    assert_eq!(expected.len(), found.len(), "{name}");
}

#[test]
fn columns_are_found_by_their_names() {
    golden("names.slt");
}

#[test]
fn frames_and_grouping_sets_have_their_rows() {
    golden("frames.slt");
}

#[test]
fn columns_are_inferred() {
    golden("columns.slt");
}

#[test]
fn fields_that_change_type_keep_all_values() {
    golden("changing.slt");
}

#[test]
fn mixed_values_and_timestamps_are_compared_by_value() {
    golden("mixed.slt");
}

#[test]
fn strings_and_intervals_follow_the_time_zone() {
    golden("zones.slt");
}

#[test]
fn equal_values_need_not_be_identical() {
    golden("equal.slt");
}

#[test]
fn texts_are_searched_and_ranked() {
    golden("search.slt");
}

#[test]
fn numbers_keep_the_digits_that_a_double_lacks() {
    golden("digits.slt");
}

#[test]
fn values_survive_the_conversion_to_a_common_type() {
    golden("common.slt");
}

#[test]
fn operands_of_different_types_keep_their_values() {
    golden("operands.slt");
}

#[test]
fn json_functions_read_text_and_structs() {
    golden("json.slt");
}

#[test]
fn subqueries_and_set_operations_follow_the_standard() {
    golden("subqueries.slt");
}

#[test]
fn unnest_and_asof_joins_are_planned() {
    golden("joins.slt");
}

#[test]
fn range_conditions_are_pushed_down() {
    golden("ranges.slt");
}

#[test]
fn filters_keep_the_rows_that_meet_all_conditions() {
    golden("filters.slt");
}

#[test]
fn null_structs_are_empty_and_unnest_repeats_keys() {
    golden("nested.slt");
}

#[test]
fn rows_become_records() {
    golden("writing.slt");
}

#[test]
fn as_of_reads_an_earlier_state() {
    golden("moments.slt");
}

#[test]
fn views_are_queries_with_a_name() {
    golden("views.slt");
}

#[test]
fn any_and_all_of_a_list_follow_the_standard() {
    golden("lists.slt");
}

#[test]
fn standard_sql_that_the_planner_would_misread() {
    golden("standard.slt");
}

#[test]
fn materialized_views_match_their_queries() {
    let folder = tempfile::tempdir().unwrap();
    let on_disk = Served::start_with(DataConfig::Dir(folder.path().to_owned()));
    golden_on(&on_disk, "materialized.slt");
}

#[test]
fn errors_have_spans_and_hints() {
    golden("mistakes.slt");
}

#[test]
fn declared_columns_keep_their_types() {
    let folder = tempfile::tempdir().unwrap();
    let on_disk = Served::start_with(DataConfig::Dir(folder.path().to_owned()));
    golden_on(&on_disk, "declared.slt");
}
