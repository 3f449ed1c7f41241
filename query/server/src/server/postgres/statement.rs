//! Prepared statements: their classification, the types of their parameters, and their translation for the engine.

use std::ops::ControlFlow;
use std::sync::OnceLock;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, BinaryOperator, CastKind, DataType, Expr, FetchDirection, Function,
    FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, SelectItem, SetExpr,
    Statement as Sql, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, Tokenizer};
use pyralog_engine::walk::visit_relations;

use super::database::PointStatement;
use super::fields::Fields;
use super::json_parameters::cast_json_parameters;
use crate::arguments::{index, placeholder_index};
use crate::output::postgres::StatedColumn;
use crate::output::postgres::oid::{self, array_of, type_named};
use crate::server::session::{parse_command, view_command};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::Failure;
use pyralog_engine::statement::{call, visit};
use pyralog_tables::{Statement as TableStatement, controls_transaction, uuid};

/// The kinds of statements that a connection executes differently.
pub(super) enum Command {
    Empty,
    Query,
    /// Changes a database; contains the parsed statement.
    Database(pyralog_tables::Statement),
    /// Creates or drops a view; contains the command tag.
    View(&'static str),
    /// Opens the cursor with this name on the statement's query.
    Declare(String),
    /// Reads up to this many rows from the cursor with this name.
    Fetch(String, u64),
    /// Controls the session or the transaction; contains the command tag.
    Control(&'static str, Box<Sql>),
}

/// A prepared statement. Its portals share it.
pub(super) struct Prepared {
    pub(super) sql: String,
    pub(super) command: Command,
    /// The syntax tree of a [`Command::Query`] that the engine's grammar accepts.
    pub(super) parsed: Option<Statement>,
    /// The form in which the statement may run without a query plan.
    pub(super) point: OnceLock<Option<PointStatement>>,
    /// The parameter types that the client has specified, with [`oid::UNSPECIFIED`] for the others.
    pub(super) declared_types: Vec<u32>,
    /// The parameter types after inference.
    pub(super) types: OnceLock<Vec<u32>>,
    /// The untyped parameters that are compared with mixed values. Their type is text, but a number is compared as a number.
    pub(super) mixed_operands: OnceLock<Vec<usize>>,
    /// Set once the client has described the statement itself, instead of only its portals.
    pub(super) is_described: OnceLock<()>,
    /// The column types that the client has last received.
    columns: SharedCell<Option<Vec<u32>>>,
}

impl Prepared {
    /// Classifies a statement. Errors in a query are reported when the query is planned.
    pub(super) fn new(mut sql: String, mut declared_types: Vec<u32>) -> Result<Self, Failure> {
        let tokens =
            sql.contains('$').then(|| Tokenizer::new(&PostgreSqlDialect {}, &sql).tokenize().ok());
        let count = tokens.iter().flatten().flatten().filter_map(|token| match token {
            Token::Placeholder(name) => Some(index(name)?.saturating_add(1)),
            _ => None,
        });
        let count = count.max().unwrap_or(0).max(declared_types.len());
        if count > usize::from(u16::MAX) {
            return Err(
                Failure::usage("a statement can have 65,535 parameters").with_sqlstate("54000")
            );
        }
        declared_types.resize(count, oid::UNSPECIFIED);
        for unknown in declared_types.iter_mut().filter(|oid| **oid == oid::UNKNOWN) {
            *unknown = oid::UNSPECIFIED;
        }
        let (command, parsed) = classify(&mut sql)?;
        if matches!(command, Command::Database(_) | Command::View(_))
            && sql.to_ascii_lowercase().contains("information_schema")
        {
            let tokens = Tokenizer::new(&PostgreSqlDialect {}, &sql).tokenize();
            crate::server::system::forbid_information(&tokens.unwrap_or_default())?;
        }
        let (types, is_described) = (OnceLock::new(), OnceLock::new());
        Ok(Self {
            sql,
            command,
            parsed,
            point: OnceLock::new(),
            declared_types,
            types,
            mixed_operands: OnceLock::new(),
            is_described,
            columns: SharedCell::default(),
        })
    }

    /// Returns whether the statement may run in a failed transaction.
    pub(super) fn ends_failure(&self) -> bool {
        matches!(self.command, Command::Empty | Command::Control("COMMIT" | "ROLLBACK", _))
    }

    /// Checks that a result has the column types with which the client will decode it.
    ///
    /// A client that describes each portal, and never the statement, learns the current types and needs no error.
    ///
    /// # Errors
    /// Fails if the types have changed. Drivers recognize this error and prepare the statement again.
    pub(super) fn check_columns(
        &self,
        types: Vec<u32>,
        is_portal_described: bool,
    ) -> Result<(), Failure> {
        let may_change = is_portal_described && self.is_described.get().is_none();
        if !may_change && self.columns.read(|known| known.as_ref().is_some_and(|it| *it != types)) {
            return Err(Failure::usage(RESULT_TYPE_CHANGED)
                .hint("new records have changed the result columns: prepare the statement again")
                .with_sqlstate("0A000"));
        }
        self.columns.change(|known| *known = Some(types));
        Ok(())
    }
}

/// The message by which drivers recognize an outdated prepared statement.
pub(super) const RESULT_TYPE_CHANGED: &str = "cached plan must not change result type";

/// Returns whether the treatment of a parameter of this type depends on the expression that contains it.
pub(super) fn needs_inference(oid: u32) -> bool {
    matches!(oid, oid::UNSPECIFIED | oid::NUMERIC) || Some(oid) == array_of(oid::NUMERIC)
}

/// Returns the column types of a `RowDescription` message.
pub(super) fn column_types(mut description: Fields) -> Result<Vec<u32>, Failure> {
    description.take(5)?;
    let columns = (0..description.short()?).map(|_| {
        description.text()?;
        description.take(6)?;
        let oid = description.long()?;
        description.take(8).map(|_| oid)
    });
    columns.collect()
}

/// Returns the name that an identifier stands for.
pub(super) fn normalized(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_lowercase() }
}

/// Splits a text at the semicolons between its statements. A text without a statement, or with a lexical error, stays whole.
pub(super) fn split(sql: &str) -> Vec<&str> {
    if !sql.trim_end().trim_end_matches(';').contains(';') {
        return vec![sql];
    }
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, sql).tokenize_with_location();
    let (mut characters, mut location) = (sql.char_indices(), Location::new(1, 1));
    let (mut statements, mut start, mut is_blank) = (Vec::new(), 0, true);
    for token in tokens.unwrap_or_default() {
        if token.token != Token::SemiColon {
            is_blank &= matches!(token.token, Token::Whitespace(_));
            continue;
        }
        let mut end = start;
        while location <= token.span.start
            && let Some((at, character)) = characters.next()
        {
            end = at;
            location = match character {
                '\n' => Location::new(location.line + 1, 1),
                _ => Location::new(location.line, location.column + 1),
            };
        }
        statements.extend((!is_blank).then(|| &sql[start..end]));
        (start, is_blank) = (end + 1, true);
    }
    if !is_blank || statements.is_empty() {
        statements.push(&sql[start..]);
    }
    statements
}

/// Casts the literals and parameters that an expression compares with a UUID, because they need not be in the canonical form.
pub(super) fn cast_uuid_operands(expr: &mut Expr) {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let uuids = DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(DataType::Uuid), None));
    let (operands, data_type): (Vec<&mut Expr>, _) = match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right } => {
            (vec![left, right], DataType::Uuid)
        }
        Expr::InList { expr, list, .. } => {
            (list.iter_mut().chain([&mut **expr]).collect(), DataType::Uuid)
        }
        Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => {
            (vec![left, right], uuids)
        }
        _ => return,
    };
    if operands.iter().any(|operand| stated_type(operand, &[]) == Some(oid::UUID)) {
        for operand in operands.into_iter().filter(|operand| matches!(operand, Expr::Value(_))) {
            let (expr, data_type) = (Box::new(operand.clone()), data_type.clone());
            *operand =
                Expr::Cast { kind: CastKind::Cast, expr, data_type, array: false, format: None };
        }
    }
}

/// Returns the type of a cast, or of a parameter with one of these `types`.
pub(super) fn stated_type(expr: &Expr, types: &[u32]) -> Option<u32> {
    match expr {
        Expr::Nested(inner) => stated_type(inner, types),
        Expr::Cast { data_type, .. } => type_named(&data_type.to_string()),
        _ => types.get(placeholder_index(expr)?).copied(),
    }
}

/// Returns the description that each item of the select list states, or `None` for a `*`.
pub(super) fn stated_columns(statement: &Statement, types: &[u32]) -> Vec<Option<StatedColumn>> {
    fn items(body: &SetExpr) -> &[SelectItem] {
        match body {
            SetExpr::Select(select) => &select.projection,
            SetExpr::Query(query) => items(&query.body),
            _ => &[],
        }
    }
    let Statement::Statement(sql) = statement else { return Vec::new() };
    let Sql::Query(query) = &**sql else { return Vec::new() };
    let column = |expr: &Expr, name: Option<&Ident>| StatedColumn {
        oid: stated_type(expr, types).unwrap_or(oid::UNSPECIFIED),
        name: name.map(|name| name.value.clone()),
    };
    let stated = items(&query.body).iter().map(|item| match item {
        SelectItem::UnnamedExpr(expr) => Some(column(expr, cast_column(expr))),
        SelectItem::ExprWithAlias { expr, .. } => Some(column(expr, None)),
        _ => None,
    });
    stated.collect()
}

/// Returns the column that an expression casts, whose name `PostgreSQL` gives to the result.
fn cast_column(expr: &Expr) -> Option<&Ident> {
    let Expr::Cast { expr: operand, .. } = expr else { return None };
    match &**operand {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        other => cast_column(other),
    }
}

/// Rewrites the `PostgreSQL` syntax that the engine lacks, for parameters of these types.
///
/// # Errors
/// Fails if a column would get another meaning without its schema.
pub(super) fn translate(statement: &mut Statement, types: &[u32]) -> Result<(), Failure> {
    pyralog_tables::check_qualifiers(statement)?;
    let mut qualified = Vec::new();
    if let Statement::Statement(sql) = &*statement {
        let _flow: ControlFlow<()> = visit_relations(sql, |name| {
            qualified.extend(name.0.get(1).and_then(|it| it.as_ident()).cloned());
            ControlFlow::Continue(())
        });
    }
    // Without its schema, a table could be taken for a `WITH` query.
    pyralog_engine::free_names(statement, &qualified);
    visit(statement, &mut Translator(types));
    cast_json_parameters(statement, types);
    Ok(())
}

pub(in crate::server) fn cast(value: &mut Expr, data_type: DataType) {
    let (kind, expr) = (CastKind::Cast, Box::new(value.clone()));
    *value = Expr::Cast { kind, expr, data_type, array: false, format: None };
}

struct Translator<'a>(&'a [u32]);

impl Translator<'_> {
    /// Casts a JSON parameter. It is bound as text, which Cypher or a procedure would take for a string.
    fn cast_json(&self, argument: &mut FunctionArg) {
        if let FunctionArg::Named { arg, .. } | FunctionArg::Unnamed(arg) = argument
            && let FunctionArgExpr::Expr(value) = arg
            && let Some(&(oid::JSON | oid::JSONB)) =
                placeholder_index(value).and_then(|it| self.0.get(it))
        {
            cast(value, DataType::JSONB);
        }
    }
}

impl VisitorMut for Translator<'_> {
    type Break = ();

    // Clients find all tables in the schema `public`, which the engine does not have.
    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<()> {
        let first = relation.0.first().and_then(|part| part.as_ident());
        if relation.0.len() == 2 && first.is_some_and(|first| first.value == "public") {
            relation.0.remove(0);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<()> {
        if let Sql::Call(Function { args: FunctionArguments::List(list), .. }) = sql {
            list.args.iter_mut().for_each(|it| self.cast_json(it));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { args: Some(arguments), .. } = table {
            let named =
                arguments.args.iter_mut().filter(|it| matches!(it, FunctionArg::Named { .. }));
            named.for_each(|it| self.cast_json(it));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        cast_uuid_operands(expr);
        match expr {
            Expr::CompoundIdentifier(names) if names.len() >= 3 && names[0].value == "public" => {
                names.remove(0);
            }
            Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } => {
                // The engine supports only the backslash as the escape character, so the pattern is converted.
                let text = escape_char.as_ref().and_then(|it| it.value.clone().into_string());
                if let Some(escape) = text.and_then(|text| text.parse::<char>().ok()) {
                    let regex = format!(r"(?s)\x{{{:x}}}(.)|(\\)", u32::from(escape));
                    let strings = [regex, r"\\\1\2".to_owned(), "g".to_owned()];
                    let strings = strings.map(|text| Expr::value(Value::SingleQuotedString(text)));
                    **pattern =
                        call("regexp_replace", [&[(**pattern).clone()], &strings[..]].concat());
                    *escape_char = None;
                }
            }
            Expr::Cast { expr: operand, data_type, .. } => {
                let name = data_type.to_string();
                let target = type_named(&name)
                    .filter(|it| !name.contains('(') && ![oid::BPCHAR, oid::TEXT].contains(it));
                let source = placeholder_index(operand).and_then(|index| self.0.get(index));
                if target.is_some_and(|it| !matches!(it, oid::JSON | oid::JSONB))
                    && target == source.copied()
                {
                    // The engine's `numeric` and `timestamp` hold fewer values than a parameter can have.
                    *expr = (**operand).clone();
                } else if target == Some(oid::UUID) {
                    *expr = call(uuid::CAST, vec![(**operand).clone()]);
                } else if target == Some(oid::BYTEA)
                    && let Expr::Value(literal) = &mut **operand
                    && let Value::SingleQuotedString(text) = &literal.value
                    && let Some(hex) = text.strip_prefix("\\x")
                {
                    literal.value = Value::HexStringLiteral(hex.to_owned());
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    // The value of a vector parameter can be its text.
    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(&oid @ (oid::VECTOR | oid::HALFVEC)) =
            placeholder_index(expr).and_then(|it| self.0.get(it))
        {
            let (operand, data_type) = (
                Box::new(expr.clone()),
                DataType::Custom(Ident::new(oid::name(oid)).into(), Vec::new()),
            );
            *expr = Expr::Cast {
                kind: CastKind::Cast,
                expr: operand,
                data_type,
                array: false,
                format: None,
            };
        }
        ControlFlow::Continue(())
    }
}

/// Returns the kind of a statement, and the syntax tree of a query. For `DECLARE`, replaces `sql` with the query of the cursor.
fn classify(sql: &mut String) -> Result<(Command, Option<Statement>), Failure> {
    let mut statements = match pyralog_tables::parse(sql) {
        Ok(statements) if statements.is_empty() => return Ok((Command::Empty, None)),
        statements => statements.unwrap_or_default(),
    };
    let command = match statements.pop().filter(|_| statements.is_empty()) {
        Some(TableStatement::Sql(it)) if let Some(tag) = view_command(&it) => Command::View(tag),
        Some(it) if it.is_write() || matches!(it, TableStatement::Command(_)) => {
            Command::Database(it)
        }
        Some(TableStatement::Sql(Statement::Statement(it))) if matches!(*it, Sql::Query(_)) => {
            return Ok((Command::Query, Some(Statement::Statement(it))));
        }
        Some(TableStatement::Sql(Statement::Statement(it))) if controls_transaction(&it) => {
            classify_control(*it, sql)?
        }
        // The parser of commands lacks the syntax of tensors.
        Some(TableStatement::Sql(Statement::Statement(it)))
            if matches!(*it, Sql::Declare { .. }) && parse_command(sql).is_none() =>
        {
            classify_control(*it, sql)?
        }
        _ if let Some(failure) = pyralog_tables::unsupported_statement(sql) => return Err(failure),
        _ => parse_command(sql).map_or(Ok(Command::Query), |it| classify_control(it, sql))?,
    };
    Ok((command, None))
}

fn classify_control(statement: Sql, sql: &mut String) -> Result<Command, Failure> {
    let unsupported = || {
        Failure::usage("a cursor can only fetch its next rows, as text, within its transaction")
            .with_sqlstate("0A000")
    };
    let tag = match &statement {
        Sql::Declare { stmts } => {
            let [cursor] = &stmts[..] else { return Err(unsupported()) };
            let is_plain = ![cursor.hold, cursor.binary, cursor.scroll].contains(&Some(true));
            let (Some(query), [name], true) = (&cursor.for_query, &cursor.names[..], is_plain)
            else {
                return Err(unsupported());
            };
            *sql = query.to_string();
            return Ok(Command::Declare(normalized(name)));
        }
        Sql::Fetch { name, direction, .. } => {
            let rows = match direction {
                FetchDirection::Next | FetchDirection::Forward { limit: None } => Some(1),
                FetchDirection::All | FetchDirection::ForwardAll => Some(u64::MAX),
                FetchDirection::Count { limit }
                | FetchDirection::Forward { limit: Some(limit) } => limit.to_string().parse().ok(),
                _ => None,
            };
            // Zero would have to return the current row again.
            let rows = rows.filter(|it| *it > 0).ok_or_else(unsupported)?;
            return Ok(Command::Fetch(normalized(name), rows));
        }
        Sql::StartTransaction { .. } => "BEGIN",
        Sql::Commit { .. } => "COMMIT",
        Sql::Rollback { .. } => "ROLLBACK",
        Sql::Savepoint { .. } => "SAVEPOINT",
        Sql::ReleaseSavepoint { .. } => "RELEASE",
        Sql::Set(_) => "SET",
        Sql::Reset(_) => "RESET",
        Sql::Close { .. } => "CLOSE CURSOR",
        Sql::UNLISTEN { .. } => "UNLISTEN",
        Sql::Discard { .. } => "DISCARD",
        Sql::Deallocate { .. } => "DEALLOCATE",
        _ => return Ok(Command::Query),
    };
    Ok(Command::Control(tag, Box::new(statement)))
}
