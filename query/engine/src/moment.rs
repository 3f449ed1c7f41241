//! Time travel: `log AS OF moment` reads an earlier state of a log, materialized view or declared table.
//!
//! The parser does not support this clause, so it is folded into the table name: `access AS OF 100` becomes one quoted
//! identifier. Each such name is a separate table, so one statement can read several states of the same log.

use datafusion::sql::parser::Statement;
use pyralog_sql::ast::{Ident, ObjectNamePart, TableAlias, TableFactor, VisitorMut};
pub use pyralog_sql::syntax::split_moment as split;
use pyralog_sql::syntax::{MOMENT, dotted, visit};
use std::ops::{ControlFlow, Range};

use crate::failure::{Failure, Status};

/// A point in the history of a log.
#[derive(Debug, PartialEq, Eq)]
pub enum Moment {
    /// The end offset of each partition.
    Offsets(Vec<u64>),
    /// A time in microseconds since the Unix epoch. Records created later are excluded.
    Time(i64),
}

/// Applies `AS OF moment` to these tables of a query, except where they have their own `AS OF` clause.
pub(crate) fn set(query: &mut Statement, tables: &[String], moment: &str) {
    struct Set<'a>(&'a [String], &'a str);
    impl VisitorMut for Set<'_> {
        type Break = ();

        fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
            if let TableFactor::Table { name, alias, args: None, .. } = table
                && self.0.contains(&dotted(name))
                && let Some(ObjectNamePart::Identifier(last)) = name.0.last_mut()
                && let (log, None) = split(&last.value)
            {
                let own = TableAlias {
                    explicit: true,
                    name: last.clone(),
                    columns: Vec::new(),
                    at: None,
                };
                alias.get_or_insert(own);
                *last = Ident::with_quote('"', format!("{log}{MOMENT}{}", self.1));
            }
            ControlFlow::Continue(())
        }
    }
    visit(query, &mut Set(tables, moment));
}

impl Moment {
    /// Parses an offset or a parenthesized list of offsets.
    pub(crate) fn offsets(text: &str) -> Option<Self> {
        let numbers = text.trim_matches(['(', ')', ' ']).split(',');
        let offsets = numbers.map(|number| number.trim().parse()).collect::<Result<_, _>>();
        offsets.ok().map(Self::Offsets)
    }
}

/// Truncates the snapshot of a partition to the earlier end offset `end`.
///
/// # Errors
/// Fails if `end` is beyond the end of the partition, or if all records before `end` have been deleted.
pub(crate) fn cut(
    (log, partition): (&str, usize),
    offsets: &mut Range<u64>,
    end: u64,
) -> Result<(), Failure> {
    let place = format!("partition {partition} of `{log}`");
    if end > offsets.end {
        return Err(Failure::usage(format!("{place} ends at offset {}", offsets.end)));
    }
    if 0 < offsets.start && end <= offsets.start && end < offsets.end {
        return Err(deleted((log, partition), offsets.start));
    }
    offsets.end = end;
    Ok(())
}

/// Returns the failure for a moment before `start`, the first offset that a partition still has.
pub(crate) fn deleted((log, partition): (&str, usize), start: u64) -> Failure {
    let message = format!(
        "the records that partition {partition} of `{log}` had at that point have been deleted"
    );
    Failure::new(Status::Failure, message).hint(format!("its oldest record now has offset {start}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parse;

    #[test]
    fn as_of_is_folded_into_the_table_name() {
        for (sql, expected) in [
            ("SELECT 1 FROM a AS OF 5", r#"SELECT 1 FROM "a AS OF 5" AS a"#),
            ("SELECT 1 FROM b.a as of (1, 2) x", r#"SELECT 1 FROM b."a AS OF ( 1 , 2 )" x"#),
            (
                "SELECT 1 FROM a AS OF (now() - INTERVAL '1 day') WHERE b",
                r#"SELECT 1 FROM "a AS OF ( now ( ) - INTERVAL '1 day' )" AS a WHERE b"#,
            ),
            ("SELECT 1 FROM a AS of WHERE b", "SELECT 1 FROM a AS of WHERE b"),
        ] {
            assert_eq!(parse(sql).unwrap()[0].to_string(), expected);
        }
        assert_eq!(Moment::offsets("( 1 , 2 )"), Some(Moment::Offsets(vec![1, 2])));
        assert_eq!(Moment::offsets("'2026-01-01'"), None);
    }

    #[test]
    fn as_of_fails_if_all_its_records_are_deleted() {
        let cut_at =
            |mut offsets: Range<u64>, end| cut(("a", 0), &mut offsets, end).map(|()| offsets);
        assert_eq!(cut_at(0..9, 0), Ok(0..0));
        assert_eq!(cut_at(5..9, 6), Ok(5..6));
        assert_eq!(cut_at(9..9, 9), Ok(9..9));
        assert!(cut_at(0..9, 10).is_err());
        for gone in [4, 5] {
            assert!(cut_at(5..9, gone).is_err());
        }
    }
}
