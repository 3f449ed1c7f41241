//! Parses the statement `COPY … FROM`.

use std::path::Path;

use datafusion::sql::sqlparser::parser::{IsOptional, Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;
use pyralog_rdf::Format;

use super::{CopyFormat, CopyFrom, RdfOptions};
use crate::statement::{Parsed, is_at_end, words};

/// Returns `None`, without consuming anything, if another statement follows.
pub(crate) fn copy_from(parser: &mut Parser<'_>) -> Parsed<Option<CopyFrom>> {
    let start = parser.maybe_parse(|parser| {
        let is_copy = words(parser, "COPY");
        let target = (
            parser.parse_object_name(false)?,
            parser.parse_parenthesized_column_list(IsOptional::Optional, false)?,
        );
        if is_copy && words(parser, "FROM") {
            Ok(target)
        } else {
            Err(ParserError::ParserError(String::new()))
        }
    });
    let Ok(Some((table, columns))) = start else { return Ok(None) };
    let file = (!words(parser, "STDIN")).then(|| parser.parse_literal_string()).transpose()?;
    let (format, rdf) = options(parser, file.as_deref())?;
    Ok(Some(CopyFrom { table, columns, file: file.map(Into::into), format, rdf }))
}

fn options(parser: &mut Parser<'_>, file: Option<&str>) -> Parsed<(CopyFormat, RdfOptions)> {
    let extension = file.and_then(|it| Path::new(it).extension()?.to_str());
    let mut rdf = RdfOptions {
        format: extension.unwrap_or_default().to_lowercase(),
        ..RdfOptions::default()
    };
    let (mut delimiter, mut quote, mut escape, mut null, mut has_header) =
        (None, b'"', None, None, false);
    while !is_at_end(parser) {
        if words(parser, "WITH")
            || [Token::LParen, Token::Comma, Token::RParen]
                .iter()
                .any(|it| parser.consume_token(it))
        {
            continue;
        }
        let option = parser.next_token();
        words(parser, "AS");
        let character = |parser: &mut Parser<'_>| match parser.parse_literal_string()?.as_bytes() {
            [byte] if !b"\r\n".contains(byte) => Ok(*byte),
            _ => {
                Err(ParserError::ParserError(format!("{option} must be a single ASCII character")))
            }
        };
        match &*option.to_string().to_lowercase() {
            "csv" => "csv".clone_into(&mut rdf.format),
            "format"
                if let format = parser.next_token().to_string().to_lowercase()
                    && let format = format.trim_matches(['\'', '"'])
                    && (["csv", "text"].contains(&format) || Format::named(format).is_some()) =>
            {
                format.clone_into(&mut rdf.format);
            }
            "graph" => rdf.graph = Some(parser.parse_literal_string()?),
            "base" => rdf.base = Some(parser.parse_literal_string()?),
            "delimiter" => delimiter = Some(character(parser)?),
            "quote" => quote = character(parser)?,
            "escape" => escape = Some(character(parser)?),
            "null" => null = Some(parser.parse_literal_string()?),
            "header" => has_header = flag(parser),
            "freeze" => drop(flag(parser)),
            _ => {
                return parser.expected(
                    "FORMAT csv, text or an RDF format, DELIMITER, NULL, HEADER, QUOTE, ESCAPE, GRAPH or BASE",
                    option,
                );
            }
        }
    }
    if rdf.format == "tsv" {
        let text = "a .tsv file needs FORMAT text, or FORMAT csv and DELIMITER E'\\t' if its cells can have quotes";
        return Err(ParserError::ParserError(text.to_owned()));
    }
    let is_csv = rdf.format == "csv";
    let format = CopyFormat {
        quoting: is_csv.then_some((quote, escape.unwrap_or(quote))),
        delimiter: delimiter.unwrap_or(if is_csv { b',' } else { b'\t' }),
        null: null.unwrap_or_else(|| if is_csv { "" } else { "\\N" }.to_owned()),
        has_header,
        is_file: file.is_some(),
        states_delimiter: delimiter.is_some(),
    };
    Ok((format, rdf))
}

/// Parses the optional value of a boolean option.
fn flag(parser: &mut Parser<'_>) -> bool {
    let value = parser.peek_token().to_string().to_lowercase();
    let position = ["false", "off", "0", "true", "on", "1"]
        .iter()
        .position(|it| *it == value.trim_matches('\''));
    position.inspect(|_| parser.advance_token()).is_none_or(|position| position >= 3)
}
