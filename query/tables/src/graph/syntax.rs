//! Parses the statements that create and drop graphs.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{IsOptional, Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;

use super::{EdgeEnd, EdgeTable, ElementTable, Graph, VertexTable};
use crate::dialect::name;
use crate::limits::GRAPH_TABLES_MAX;
use crate::statement::words;

type Parsed<T> = Result<T, ParserError>;

/// `CREATE [PROPERTY] GRAPH` or `DROP [PROPERTY] GRAPH`.
#[derive(Clone, Debug)]
pub struct GraphCommand {
    /// The definition. `DROP` has only its name, and a vertex table without `KEY` has no key yet.
    pub(crate) graph: Graph,
    pub(crate) is_drop: bool,
    /// Whether the statement has `IF EXISTS` or `IF NOT EXISTS`.
    pub(crate) is_conditional: bool,
    /// The columns that the edges refer to, if they are listed, each list with the position of its vertex table.
    pub(crate) references: Vec<(usize, Vec<String>)>,
}

pub(crate) fn parse(parser: &mut Parser<'_>) -> Parsed<Option<GraphCommand>> {
    let is_drop = words(parser, "DROP GRAPH") || words(parser, "DROP PROPERTY GRAPH");
    let is_mapped = !is_drop && words(parser, "CREATE PROPERTY GRAPH");
    if !is_drop && !is_mapped && !words(parser, "CREATE GRAPH") {
        return Ok(None);
    }
    let is_conditional = words(parser, if is_drop { "IF EXISTS" } else { "IF NOT EXISTS" });
    let (mut graph, mut references) =
        (Graph { name: identifier(parser)?, ..Graph::default() }, Vec::new());
    if is_mapped {
        if !words(parser, "NODE TABLES") {
            expect(parser, "VERTEX TABLES")?;
        }
        graph.vertices = list(parser, vertex_table)?;
        if words(parser, "EDGE TABLES") || words(parser, "RELATIONSHIP TABLES") {
            graph.edges = list(parser, |it| edge_table(it, &graph.vertices, &mut references))?;
        }
    }
    let mut tables = std::collections::BTreeSet::new();
    if let Some(twice) = graph.vertices.iter().find(|it| !tables.insert(&it.element.table)) {
        return Err(invalid(format!("`{}` is a vertex table twice", twice.element.table)));
    }
    Ok(Some(GraphCommand { graph, is_drop, is_conditional, references }))
}

fn vertex_table(parser: &mut Parser<'_>) -> Parsed<VertexTable> {
    let (table, key) = (identifier(parser)?, key(parser)?);
    Ok(VertexTable { element: element(parser, table)?, key })
}

fn edge_table(
    parser: &mut Parser<'_>,
    vertices: &[VertexTable],
    references: &mut Vec<(usize, Vec<String>)>,
) -> Parsed<EdgeTable> {
    // Each row is an edge, so its own key has no meaning.
    let (table, _) = (identifier(parser)?, key(parser)?);
    let mut end = |words| {
        expect(parser, words)?;
        let (columns, (), target) = (
            list(parser, identifier)?,
            parser.expect_keyword_is(Keyword::REFERENCES)?,
            identifier(parser)?,
        );
        let vertex = vertices.iter().position(|it| it.element.table == target);
        let vertex = vertex.ok_or_else(|| invalid(format!("`{target}` is not a vertex table")))?;
        let listed = parser.parse_parenthesized_column_list(IsOptional::Optional, false)?;
        references
            .extend((!listed.is_empty()).then(|| (vertex, listed.iter().map(name).collect())));
        Parsed::Ok(EdgeEnd { columns, vertex })
    };
    let ends = [end("SOURCE KEY")?, end("DESTINATION KEY")?];
    match element(parser, table)? {
        element if element.labels.len() == 1 => Ok(EdgeTable { element, ends }),
        _ => Err(invalid("an edge table can have only one label".to_owned())),
    }
}

/// Parses the labels and properties. A label keeps its case, because Cypher distinguishes that.
fn element(parser: &mut Parser<'_>, table: String) -> Parsed<ElementTable> {
    let mut labels = Vec::new();
    while words(parser, "LABEL") {
        let label = parser.parse_identifier()?.value;
        labels.extend((!labels.contains(&label)).then_some(label));
    }
    if labels.is_empty() {
        labels.push(table.clone());
    }
    let properties = if words(parser, "NO PROPERTIES") {
        Some(Vec::new())
    } else if words(parser, "PROPERTIES ALL COLUMNS") || words(parser, "PROPERTIES ARE ALL COLUMNS")
    {
        None
    } else {
        words(parser, "PROPERTIES").then(|| list(parser, identifier)).transpose()?
    };
    Ok(ElementTable { table, labels, properties })
}

fn key(parser: &mut Parser<'_>) -> Parsed<Vec<String>> {
    if words(parser, "KEY") { list(parser, identifier) } else { Ok(Vec::new()) }
}

fn identifier(parser: &mut Parser<'_>) -> Parsed<String> {
    parser.parse_identifier().map(|it| name(&it))
}

fn list<'a, T>(
    parser: &mut Parser<'a>,
    item: impl FnMut(&mut Parser<'a>) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    parser.expect_token(&Token::LParen)?;
    let items = parser.parse_comma_separated(item)?;
    if items.len() > GRAPH_TABLES_MAX {
        return Err(invalid(format!("a list in a graph has more than {GRAPH_TABLES_MAX} items")));
    }
    parser.expect_token(&Token::RParen).map(|_| items)
}

fn expect(parser: &mut Parser<'_>, expected: &str) -> Parsed<()> {
    if words(parser, expected) { Ok(()) } else { parser.expected(expected, parser.peek_token()) }
}

fn invalid(message: String) -> ParserError {
    ParserError::ParserError(message)
}
