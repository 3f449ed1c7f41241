//! Compiles PRQL to SQL.
//!
//! The `DuckDB` dialect of `prqlc` has the syntax that logs need, such as `* EXCLUDE`, but some of its operators and functions are
//! missing here or mean something else. This module replaces those with SQL templates in the compiler's intermediate form.

use prqlc::ir::pl::Literal;
use prqlc::ir::rq::{Expr, ExprKind, RelationKind, RqFold, fold_expr_kind, fold_relation_kind};
use prqlc::sql::Dialect;
use prqlc::{Error, ErrorMessages, Options, SourceTree, Target};
use prqlc_parser::generic::InterpolateItem;
use prqlc_parser::lexer::lex_source;
use prqlc_parser::lexer::lr::TokenKind;

use crate::failure::{Failure, SourceSpan};

/// Compiles a PRQL query to SQL.
///
/// # Errors
/// Fails if the query is invalid. The error's position refers to `query`.
pub fn compile(query: &str) -> Result<String, Failure> {
    let errors = match translate(&count_rows(query)) {
        Ok(sql) => return Ok(sql),
        Err(errors) => errors.composed(&SourceTree::from(query)),
    };
    let Some(error) = errors.inner.into_iter().next() else {
        return Err(Failure::usage("invalid PRQL"));
    };
    let span = error.location.map(|location| {
        let ((line, column), (last, end)) = (location.start, location.end);
        let length = if last == line { end.saturating_sub(column).max(1) } else { usize::MAX };
        SourceSpan { line: line + 1, column: column + 1, length }
    });
    let failure = Failure::usage(error.reason.lines().next().unwrap_or("invalid PRQL")).at(span);
    Err(if error.hints.is_empty() { failure } else { failure.hint(error.hints.join("; ")) })
}

/// Replaces `count *`, which the compiler no longer accepts, with `count 1`. All positions stay the same.
fn count_rows(query: &str) -> String {
    let tokens = lex_source(query).map_or_default(|it| it.0);
    let mut text = query.to_owned();
    for [name, star, next] in
        tokens.iter().map(Some).chain([None]).collect::<Vec<_>>().array_windows()
    {
        let ends = next.is_none_or(|it| {
            matches!(it.kind, TokenKind::NewLine | TokenKind::Control(')' | '}' | ',' | '|'))
        });
        if let (Some(name), Some(star), true) = (name, star, ends)
            && matches!(&name.kind, TokenKind::Ident(it) if it == "count")
            && text.get(star.span.clone()) == Some("*")
        {
            text.replace_range(star.span.clone(), "1");
        }
    }
    text
}

fn translate(query: &str) -> Result<String, ErrorMessages> {
    let relational = ApplyTemplates.fold_query(prqlc::pl_to_rq(prqlc::prql_to_pl(query)?)?)?;
    let options = Options::default().no_signature().with_target(Target::Sql(Some(Dialect::DuckDb)));
    prqlc::rq_to_sql(relational, &options.no_format())
}

struct ApplyTemplates;

impl RqFold for ApplyTemplates {
    fn fold_expr_kind(&mut self, kind: ExprKind) -> Result<ExprKind, Error> {
        let (name, mut args) = match fold_expr_kind(self, kind)? {
            ExprKind::Operator { name, args } => (name, args),
            // The compiler would print these quotes as if they were already escaped.
            ExprKind::Literal(Literal::String(text) | Literal::RawString(text))
                if text.contains("''") || text.contains("\\'") =>
            {
                let literal = format!("'{}'", text.replace('\'', "''"));
                return Ok(ExprKind::SString(vec![InterpolateItem::String(literal)]));
            }
            other => return Ok(other),
        };
        // The format `%f` means microseconds in PRQL, and nanoseconds in `to_char`.
        if name == "std.date.to_text"
            && let ExprKind::Literal(Literal::String(format)) = &mut args[0].kind
        {
            let parts =
                format.split("%%").map(|it| it.replace("%+", "%FT%T.%fZ").replace("%f", "%6f"));
            *format = parts.collect::<Vec<_>>().join("%%");
        }
        Ok(match template(&name, &args).map_err(Error::new_simple)? {
            Some(template) => ExprKind::SString(interpolate(&template, &args)),
            None => ExprKind::Operator { name, args },
        })
    }

    fn fold_relation_kind(&mut self, kind: RelationKind) -> Result<RelationKind, Error> {
        Ok(match fold_relation_kind(self, kind)? {
            // The path is the last argument of `read_csv`, `read_json` and `read_parquet`.
            RelationKind::BuiltInFunction { args, .. } if !args.is_empty() => {
                RelationKind::SString(interpolate("SELECT * FROM $0", &args[args.len() - 1..]))
            }
            other => other,
        })
    }
}

/// Returns the SQL for an operator, or `None` if the dialect's own SQL is right. `$0` is the first argument.
fn template(operator: &str, args: &[Expr]) -> Result<Option<String>, String> {
    let template = match (operator.trim_start_matches("std."), keyword(args)) {
        ("div_f", _) => "(CAST($0 AS DOUBLE PRECISION) / CAST($1 AS DOUBLE PRECISION))",
        ("div_i", _) => "CAST(DIV(CAST($0 AS NUMERIC), CAST($1 AS NUMERIC)) AS BIGINT)",
        ("mod", _) => "(($0) % ($1))",
        ("neg", _) => "(-($0))",
        ("math.log", _) => "(LOG10($1) / LOG10($0))",
        ("math.pow", _) => "POWER(CAST($1 AS DOUBLE PRECISION), CAST($0 AS DOUBLE PRECISION))",
        ("as", "int") => "CAST($1 AS BIGINT)",
        ("as", "float") => "CAST($1 AS DOUBLE PRECISION)",
        ("regex_search", _) => "REGEXP_LIKE($0, $1)",
        // The dialect uses LIKE, which treats `%` and `_` in the argument as wildcards.
        ("text.starts_with", _) => "STARTS_WITH($1, $0)",
        ("text.ends_with", _) => "ENDS_WITH($1, $0)",
        ("text.contains", _) => "(STRPOS($1, $0) > 0)",
        ("date.to_text", _) => "TO_CHAR(CAST($1 AS TIMESTAMPTZ), $0)",
        ("date.diff", unit) => return date_difference(unit).map(Some),
        _ => return Ok(None),
    };
    Ok(Some(template.to_owned()))
}

/// Returns the first argument if it is a bare word, such as a type or a unit.
fn keyword(args: &[Expr]) -> &str {
    match args.first().map(|first| &first.kind) {
        Some(ExprKind::SString(items)) if let [InterpolateItem::String(word)] = &items[..] => word,
        Some(ExprKind::Literal(Literal::String(word))) => word,
        _ => "",
    }
}

/// Returns the template of `date.diff`, which counts the boundaries of a unit between two times.
fn date_difference(unit: &str) -> Result<String, String> {
    let unit = unit.trim_end_matches('s');
    let periods = |per_year| format!("DATE_PART('year', #) * {per_year} + DATE_PART('{unit}', #)");
    let epoch = |unit, seconds| format!("EXTRACT(EPOCH FROM DATE_TRUNC('{unit}', #)) / {seconds}");
    let (number, divisor) = match unit {
        "year" => ("DATE_PART('year', #)".to_owned(), 1),
        "quarter" => (periods(4), 1),
        "month" => (periods(12), 1),
        "week" => (epoch("day", 86_400), 7),
        "day" => (epoch(unit, 86_400), 1),
        "hour" => (epoch(unit, 3600), 1),
        "minute" => (epoch(unit, 60), 1),
        "second" => (epoch(unit, 1), 1),
        _ => {
            let units = "year, quarter, month, week, day, hour, minute or second";
            return Err(format!("the unit of date.diff must be {units}"));
        }
    };
    let [start, end] = [1, 2].map(|arg| number.replace('#', &format!("CAST(${arg} AS TIMESTAMP)")));
    Ok(format!("CAST(TRUNC((({end}) - ({start})) / {divisor}) AS BIGINT)"))
}

fn interpolate(template: &str, args: &[Expr]) -> Vec<InterpolateItem<Expr>> {
    let mut parts = template.split('$');
    let mut items = Vec::from_iter(parts.next().map(|text| InterpolateItem::String(text.into())));
    for part in parts {
        let expr = Box::new(args[usize::from(part.as_bytes()[0] - b'0')].clone());
        items.push(InterpolateItem::Expr { expr, format: None });
        items.push(InterpolateItem::String(part[1..].to_owned()));
    }
    items
}
