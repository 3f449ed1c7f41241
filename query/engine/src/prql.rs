//! PRQL, a language of pipelines, which becomes SQL.

use prqlc::{DisplayOptions, Options};

use crate::failure::{Failure, SourceSpan};

/// The SQL that a PRQL query stands for.
///
/// # Errors
/// If it is no PRQL. The place is one in `query`.
pub fn compile(query: &str) -> Result<String, Failure> {
    let options = Options::default().no_signature().with_display(DisplayOptions::Plain);
    let errors = match prqlc::compile(query, &options) {
        Ok(sql) => return Ok(sql),
        Err(errors) => errors,
    };
    let Some(error) = errors.inner.into_iter().next() else {
        return Err(Failure::usage("this is no PRQL"));
    };
    let place = error.location.map(|location| {
        let ((line, column), (last, end)) = (location.start, location.end);
        let length = if last == line { end.saturating_sub(column).max(1) } else { usize::MAX };
        SourceSpan { line: line + 1, column: column + 1, length }
    });
    let failure = Failure::usage(error.reason.lines().next().unwrap_or("this is no PRQL"));
    let failure = failure.at(place);
    Err(if error.hints.is_empty() { failure } else { failure.hint(error.hints.join("; ")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_becomes_sql() {
        let sql = compile("from access | filter status >= 300 | select {path, status}").unwrap();
        let words: Vec<&str> = sql.split_whitespace().collect();
        assert_eq!(words.join(" "), "SELECT path, status FROM access WHERE status >= 300");
    }

    #[test]
    fn a_mistake_is_marked_in_the_pipeline() {
        let query = "from access\nfilterr status > 1";
        let failure = compile(query).unwrap_err();
        let marked = failure.marked(query).unwrap();
        assert!(marked.starts_with("filterr status > 1\n^^^^^^^"), "{marked}: {failure:?}");
    }
}
