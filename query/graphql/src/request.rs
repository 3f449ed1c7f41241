//! Parses and validates a request, and expands its fragments, variables and directives.

use apollo_compiler::ast::{self, Definition, OperationType};
use apollo_compiler::collections::{HashSet, IndexMap};
use apollo_compiler::executable::{self, Field, SelectionSet};
use apollo_compiler::parser::{LineColumn, Parser};
use apollo_compiler::request::{RequestError, coerce_variable_values};
use apollo_compiler::response::JsonMap;
use apollo_compiler::validation::DiagnosticList;
use apollo_compiler::{ExecutableDocument, Name, Node, introspection};
use serde::Deserialize;

use crate::input::{Input, Variables, exact_variables};
use crate::limits::{DEPTH_MAX, ERRORS_MAX, NESTING_MAX, SELECTIONS_MAX, TOKENS_MAX};
use crate::response::{Error, Response, Result};
use crate::schema::Schema;

/// The directive that makes all fields of a mutation one transaction.
const TRANSACTION: &str = "transaction";

/// The members of a request, as the HTTP and WebSocket protocols send them.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Parameters {
    /// The document.
    pub query: String,
    operation_name: Option<String>,
    #[serde(default, deserialize_with = "exact_variables")]
    variables: Option<JsonMap>,
    #[serde(rename = "extensions")]
    _extensions: Option<JsonMap>,
}

/// A request whose syntax is valid.
#[derive(Debug)]
pub struct Request {
    /// The members that the client has sent.
    pub parameters: Parameters,
    /// The kind of the selected operation.
    pub kind: OperationKind,
    /// Whether the operation has at most one transaction, so that it can run again after a failure.
    pub is_atomic: bool,
    document: ast::Document,
}

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the keywords of GraphQL")]
pub enum OperationKind {
    Query,
    Mutation,
    Subscription,
}

/// An operation that is valid for a schema.
pub struct Operation<'s> {
    pub(crate) schema: &'s Schema,
    pub(crate) kind: OperationKind,
    pub(crate) is_atomic: bool,
    pub(crate) fields: Vec<Selection>,
}

/// A field of the response. It merges all fields of the document that have its key.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub(crate) key: Name,
    pub(crate) name: Name,
    pub(crate) arguments: Input,
    pub(crate) fields: Vec<Selection>,
    /// The JSON text of `__typename`, `__schema` or `__type`.
    pub(crate) constant: Option<String>,
    pub(crate) location: Option<LineColumn>,
}

/// The state of the expansion of an operation.
struct Expansion<'a> {
    document: &'a ExecutableDocument,
    variables: Variables<'a>,
    selections: usize,
}

/// The fields of one object by their keys, and the fragments that have contributed to them.
#[derive(Default)]
struct FieldGroups<'a> {
    fields: IndexMap<&'a Name, Vec<&'a Node<Field>>>,
    fragments: HashSet<&'a Name>,
}

impl Request {
    /// Parses the document, and selects its operation.
    ///
    /// # Errors
    /// Returns the response if the syntax is invalid, or if there is no such operation.
    pub fn parse(parameters: Parameters) -> std::result::Result<Self, Response> {
        let mut parser = Parser::new().recursion_limit(NESTING_MAX).token_limit(TOKENS_MAX);
        let document =
            parser.parse_ast(&parameters.query, "request").map_err(|it| rejection(&it.errors))?;
        let wanted = parameters.operation_name.as_deref();
        let mut operations = document.definitions.iter().filter_map(|it| match it {
            Definition::OperationDefinition(it)
                if wanted.is_none() || it.name.as_deref() == wanted =>
            {
                Some(it)
            }
            _ => None,
        });
        let (Some(operation), None) = (operations.next(), operations.next()) else {
            let text = "the document must have one operation, or one with the given operationName";
            return Err(Error::new("InvalidQuery", text).into());
        };
        let kind = match operation.operation_type {
            OperationType::Query => OperationKind::Query,
            OperationType::Mutation => OperationKind::Mutation,
            OperationType::Subscription => OperationKind::Subscription,
        };
        let is_atomic = kind != OperationKind::Mutation
            || operation.directives.has(TRANSACTION)
            || matches!(operation.selection_set[..], [ast::Selection::Field(_)]);
        Ok(Self { parameters, kind, is_atomic, document })
    }

    /// Validates the request, and resolves its introspection fields.
    ///
    /// # Errors
    /// Returns the response if the request is invalid or exceeds a limit.
    pub fn validate<'s>(&self, schema: &'s Schema) -> std::result::Result<Operation<'s>, Response> {
        let (definitions, parameters) = (&schema.definitions, &self.parameters);
        let document = self
            .document
            .to_executable_validate(definitions)
            .map_err(|it| rejection(&it.errors))?;
        let invalid = |it: RequestError| Error::invalid(it.to_graphql_error(&document.sources));
        let operation =
            document.operations.get(parameters.operation_name.as_deref()).map_err(invalid)?;
        let none = JsonMap::new();
        let values = parameters.variables.as_ref().unwrap_or(&none);
        let values = coerce_variable_values(definitions, operation, values).map_err(invalid)?;
        let mut expansion =
            Expansion { document: &document, variables: Variables::new(&values), selections: 0 };
        let mut fields = expansion.fields(&[&operation.selection_set], 1)?;
        let is_introspection = |it: &Selection| matches!(&*it.name, "__schema" | "__type");
        if fields.iter().any(is_introspection) {
            introspection::check_max_depth(&document, operation).map_err(invalid)?;
            let implementers = definitions.implementers_map();
            let response = introspection::partial_execute(
                definitions,
                &implementers,
                &document,
                operation,
                &values,
            );
            let data = response.map_err(invalid)?.data.unwrap_or_default();
            for field in fields.iter_mut().filter(|it| is_introspection(it)) {
                field.constant = serde_json::to_string(&data.get(field.key.as_str())).ok();
            }
        }
        Ok(Operation { schema, kind: self.kind, is_atomic: self.is_atomic, fields })
    }
}

impl<'a> Expansion<'a> {
    /// Returns the fields that some selection sets of the same object select together.
    fn fields(&mut self, sets: &[&'a SelectionSet], depth: usize) -> Result<Vec<Selection>> {
        let mut groups = FieldGroups::default();
        for set in sets {
            self.collect(set, &mut groups)?;
        }
        if depth > DEPTH_MAX && !groups.fields.is_empty() {
            return Err(Error::limit(format!(
                "an operation can nest fields {DEPTH_MAX} levels deep"
            )));
        }
        let merge = |(key, fields): (&Name, Vec<&'a Node<Field>>)| {
            let (field, nested) = (fields[0], fields.iter().map(|it| &it.selection_set));
            let mut filters = field.arguments.iter().filter(|it| is_filter(&it.name));
            if let Some(name) = filters.find_map(|it| self.variables.missing(&it.value)) {
                return Err(Error::input(format!(
                    "${name} has no value, so its filter would match more rows"
                )));
            }
            Ok(Selection {
                key: key.clone(),
                name: field.name.clone(),
                arguments: self
                    .variables
                    .object(field.arguments.iter().map(|it| (&it.name, &it.value)))?,
                fields: self.fields(&nested.collect::<Vec<_>>(), depth + 1)?,
                constant: (field.name == "__typename").then(|| format!("\"{}\"", sets[0].ty)),
                location: field.location().and_then(|it| it.line_column(&self.document.sources)),
            })
        };
        groups.fields.into_iter().map(merge).collect()
    }

    /// Adds the fields of a selection set. The schema has no abstract types, so every valid fragment applies.
    fn collect(&mut self, set: &'a SelectionSet, groups: &mut FieldGroups<'a>) -> Result<()> {
        for selection in &set.selections {
            self.selections += 1;
            if self.selections > SELECTIONS_MAX {
                let text = format!("an operation can have {SELECTIONS_MAX} fields and fragments");
                return Err(Error::limit(text));
            }
            if self.flag(selection, "skip")? == Some(true)
                || self.flag(selection, "include")? == Some(false)
            {
                continue;
            }
            match selection {
                executable::Selection::Field(field) => {
                    groups.fields.entry(field.response_key()).or_default().push(field);
                }
                executable::Selection::InlineFragment(it) => {
                    self.collect(&it.selection_set, groups)?;
                }
                executable::Selection::FragmentSpread(it) => {
                    if groups.fragments.insert(&it.fragment_name) {
                        self.collect(
                            &self.document.fragments[&it.fragment_name].selection_set,
                            groups,
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the condition of `@skip` or `@include`, if a selection has that directive.
    fn flag(&mut self, selection: &executable::Selection, name: &str) -> Result<Option<bool>> {
        let directive = selection.directives().get(name);
        let Some(value) = directive.and_then(|it| it.specified_argument_by_name("if")) else {
            return Ok(None);
        };
        Ok(Some(self.variables.resolve(value)? == Some(Input::Boolean(true))))
    }
}

/// Returns whether an argument restricts rows or events. Those with an underscore are comparisons such as `age_gt`.
fn is_filter(argument: &str) -> bool {
    matches!(argument, "where" | "filter" | "search" | "op") || argument.contains('_')
}

fn rejection(errors: &DiagnosticList) -> Response {
    let mut errors: Vec<_> = errors.iter().take(ERRORS_MAX).map(|it| it.to_json()).collect();
    // The validator drops an unknown field, and then also reports that its parent has no fields.
    errors.sort_by_key(|it| it.message.contains("subselection set"));
    let errors = errors.into_iter().map(Error::invalid);
    Response { data: None, errors: errors.collect() }
}
