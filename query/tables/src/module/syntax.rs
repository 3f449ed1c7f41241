//! Parses the statements for modules.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::sql::sqlparser::parser::Parser;

use crate::dialect::name;
use crate::statement::{Parsed, words};

/// A statement for modules, or a program.
#[derive(Clone, Debug)]
pub struct ModuleCommand(pub(crate) Request);

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// A change of the module with this name.
    Change(String, ModuleChange),
    Show,
    /// `BATUTA 'source'`.
    Evaluate(String),
}

#[derive(Clone, Debug)]
pub(crate) enum ModuleChange {
    Create { source: String, may_exist: bool },
    Rollback,
    Drop { may_be_missing: bool },
}

impl ModuleCommand {
    /// Returns the columns of the result, or `None` if the statement changes a module.
    pub(crate) fn columns(&self) -> Option<SchemaRef> {
        let text = |name| Field::new(name, DataType::Utf8View, false);
        match self.0 {
            Request::Change(..) => None,
            Request::Evaluate(_) => Some(super::result_columns()),
            Request::Show => {
                let version = Field::new("version", DataType::Int64, false);
                let fields =
                    [text("name"), version, text("author"), text("routines"), text("source")];
                Some(Arc::new(Schema::new(fields.to_vec())))
            }
        }
    }
}

/// Parses a statement, if one of this kind follows.
pub(crate) fn parse(parser: &mut Parser<'_>) -> Parsed<Option<ModuleCommand>> {
    let identifier = |parser: &mut Parser<'_>| parser.parse_identifier().map(|it| name(&it));
    let may_exist = words(parser, "CREATE OR REPLACE MODULE");
    Ok(Some(ModuleCommand(if may_exist || words(parser, "CREATE MODULE") {
        let (module, ()) = (identifier(parser)?, expect(parser, "AS")?);
        Request::Change(module, ModuleChange::Create { source: source(parser)?, may_exist })
    } else if words(parser, "ALTER MODULE") {
        let (module, ()) = (identifier(parser)?, expect(parser, "ROLLBACK")?);
        Request::Change(module, ModuleChange::Rollback)
    } else if words(parser, "DROP MODULE") {
        let may_be_missing = words(parser, "IF EXISTS");
        Request::Change(identifier(parser)?, ModuleChange::Drop { may_be_missing })
    } else if words(parser, "SHOW MODULES") {
        Request::Show
    } else if words(parser, "BATUTA") {
        Request::Evaluate(source(parser)?)
    } else {
        return Ok(None);
    })))
}

fn expect(parser: &mut Parser<'_>, word: &str) -> Parsed<()> {
    if words(parser, word) { Ok(()) } else { parser.expected(word, parser.peek_token()) }
}

fn source(parser: &mut Parser<'_>) -> Parsed<String> {
    let token = parser.peek_token();
    match parser.parse_value().ok().and_then(|it| it.value.into_string()) {
        Some(text) => Ok(text),
        None => parser.expected("source code in a string", token),
    }
}
