//! Parses statements: the engine's SQL, and the statements for databases that its grammar lacks.

mod targets;

use std::ops::ControlFlow;
use std::time::Duration;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::sql::parser::{DFParser, Statement as EngineStatement};
use datafusion::sql::sqlparser::ast::{
    CreateTable, Expr, Ident, ObjectName, ObjectType, SetExpr, Statement as Sql,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;
use pyralog_engine::failure::Failure;
use pyralog_engine::session::{parse as parse_sql, parse_statement, parse_with};
use pyralog_rdf::Request;
use pyralog_sql::syntax::string_literal;
use pyralog_sql::walk::visit_expressions;

use crate::catalog::Model;
use crate::category::syntax::{self, SchemaCommand};
use crate::connection::{RdfAction, RdfCommand};
use crate::copy::{CopyFrom, syntax::copy_from};
use crate::databases::DatabaseOptions;
use crate::dialect::{last_name, name, quoted};
use crate::error::{Result, unsupported};
use crate::functions::FILE_FUNCTIONS;
use crate::graph::{self, syntax::GraphCommand};
use crate::iceberg::{self, syntax::IcebergCommand};
use crate::module::{self, syntax::ModuleCommand};
use crate::sequence;
pub(crate) use targets::changed_tables;

/// A statement.
#[derive(Clone, Debug)]
pub enum Statement {
    /// A statement in the engine's grammar.
    Sql(EngineStatement),
    /// Any other statement.
    Command(Box<Command>),
}

/// A statement that the engine's grammar lacks.
#[derive(Clone, Debug)]
pub enum Command {
    /// `CREATE DATABASE`. The flag is `IF NOT EXISTS`.
    CreateDatabase(String, bool, DatabaseOptions),
    /// `ALTER DATABASE … SET (history = …)`.
    SetHistory(String, Duration),
    /// `DROP DATABASE`. The flag is `IF EXISTS`.
    DropDatabase(String, bool),
    /// `SHOW DATABASES`.
    ShowDatabases,
    /// `USE`.
    Use(String),
    /// `CREATE COLLECTION`, `CREATE KEYSPACE` or `CREATE RDF STORE`, as the table that it creates.
    CreateModel(Model, Box<CreateTable>),
    /// `CREATE CHANGEFEED FOR table [INTO log]`.
    CreateFeed(ObjectName, Option<String>),
    /// `DROP CHANGEFEED FOR table`.
    DropFeed(ObjectName),
    /// `COPY … FROM`.
    Copy(CopyFrom),
    /// `SET CONSTRAINTS`, with the names, or none for `ALL`. The flag is `IMMEDIATE`.
    SetConstraints(Vec<String>, bool),
    /// A form of `ALTER`.
    Alter(Alteration),
    /// `CREATE EXTENSION vector`, which has no effect, because the types are built in.
    CreateVectorExtension,
    /// `VACUUM`.
    Vacuum,
    /// A statement for schema categories, migrations or rewrites.
    Schema(SchemaCommand),
    /// `SPARQL store 'update'`, or an HTTP request for an RDF store.
    Rdf(RdfCommand),
    /// A statement that creates or drops a graph.
    Graph(GraphCommand),
    /// A statement for Iceberg tables.
    Iceberg(IcebergCommand),
    /// A statement for modules, or a program.
    Module(ModuleCommand),
}

/// A form of `ALTER` that the engine's grammar lacks.
#[derive(Clone, Debug)]
#[expect(
    missing_docs,
    reason = "the fields are the parts of the statement; `may_be_missing` is `IF EXISTS`"
)]
pub enum Alteration {
    /// `ALTER SEQUENCE`.
    Sequence { name: ObjectName, may_be_missing: bool, change: IdentityChange },
    /// `ALTER TABLE … ALTER COLUMN` for an identity column.
    Identity { table: ObjectName, column: Ident, change: IdentityChange },
    /// `ALTER TABLE … RENAME CONSTRAINT`.
    RenameConstraint { table: ObjectName, old: Ident, new: Ident },
    /// `ALTER SEQUENCE … RENAME TO`.
    RenameSequence { name: ObjectName, may_be_missing: bool, new: Ident },
    /// `ALTER INDEX … RENAME TO`.
    RenameIndex { name: ObjectName, may_be_missing: bool, new: Ident },
}

/// A change of an identity column or its sequence.
#[derive(Clone, Copy, Debug)]
pub enum IdentityChange {
    /// `RESTART [WITH value]`.
    Restart(Option<i64>),
    /// `AS type`. It has no effect, because the column's type limits the values.
    Retype,
    /// `DROP IDENTITY`.
    Drop {
        /// Whether the statement has `IF EXISTS`.
        may_be_missing: bool,
    },
}

/// The first words of the statements of `PostgreSQL` that have no counterpart.
const UNSUPPORTED_COMMANDS: &str =
    "CHECKPOINT CLUSTER COMMENT DO LISTEN LOCK MERGE NOTIFY REASSIGN REINDEX";
/// The kinds of objects that `CREATE`, `ALTER` and `DROP` do not support, apart from [`Alteration`].
const UNSUPPORTED_OBJECTS: &str = "AGGREGATE CAST COLLATION DOMAIN EXTENSION FUNCTION OPERATOR POLICY PROCEDURE PUBLICATION \
                                   ROLE RULE SCHEMA SEQUENCE SERVER STATISTICS SUBSCRIPTION TABLESPACE TRIGGER TYPE USER";

pub(crate) type Parsed<T> = std::result::Result<T, ParserError>;

/// Parses the statements of a text.
///
/// # Errors
/// Fails if the text is not valid, or exceeds a limit.
pub fn parse(sql: &str) -> Result<Vec<Statement>> {
    parse_with(sql, |parser: &mut DFParser<'_>| {
        if let Some(drop) = drop_model(&mut parser.parser)? {
            return Ok(Statement::Sql(EngineStatement::Statement(Box::new(drop))));
        }
        if let Some(command) = syntax::parse(parser)? {
            return Ok(Statement::Command(Box::new(Command::Schema(command))));
        }
        if let Some(command) = iceberg::syntax::parse(&mut parser.parser)? {
            return Ok(Statement::Command(Box::new(Command::Iceberg(command))));
        }
        if let Some(command) = module::syntax::parse(&mut parser.parser)? {
            return Ok(Statement::Command(Box::new(Command::Module(command))));
        }
        if let Some(command) = command(&mut parser.parser)? {
            return Ok(Statement::Command(Box::new(command)));
        }
        let mut statement = parse_statement(parser)?;
        pyralog_sql::syntax::visit(
            &mut statement,
            &mut crate::row_assignment::ExpandRowAssignments,
        );
        Ok(Statement::Sql(statement))
    })
}

impl Statement {
    /// Returns the syntax tree of a standard SQL statement.
    #[must_use]
    pub fn standard(&self) -> Option<&Sql> {
        match self {
            Self::Sql(EngineStatement::Statement(sql)) => Some(sql),
            _ => None,
        }
    }

    /// Returns whether the statement changes a database or the connection's state, if its tables are those of a database.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match (self, self.standard()) {
            (Self::Command(command), _) => match &**command {
                Command::Schema(command) => command.is_write(),
                Command::Rdf(command) => command.is_write(),
                Command::Iceberg(command) => !matches!(command, IcebergCommand::Show),
                Command::Module(command) => command.columns().is_none(),
                command => !matches!(command, Command::ShowDatabases),
            },
            (_, Some(Sql::Drop { object_type, .. })) => {
                matches!(object_type, ObjectType::Table | ObjectType::Index | ObjectType::View)
            }
            (_, Some(Sql::CreateView(view))) => !view.temporary && !view.materialized,
            (_, Some(sql @ Sql::Query(query))) => {
                let ctes = query.with.iter().flat_map(|it| &it.cte_tables);
                ctes.map(|it| &it.query).chain([query]).any(|it| change_in(&it.body).is_some())
                    || uses_sequences(sql)
                    || graph::call::change_in(sql).is_some()
            }
            (_, Some(sql)) => matches!(
                sql,
                Sql::Insert(_)
                    | Sql::Update(_)
                    | Sql::Delete(_)
                    | Sql::CreateTable(_)
                    | Sql::CreateIndex(_)
                    | Sql::AlterTable(_)
                    | Sql::Truncate(_)
                    | Sql::Grant(_)
                    | Sql::Revoke(_)
                    | Sql::Analyze(_)
                    | Sql::Call(_)
            ),
            _ => false,
        }
    }

    /// Returns whether the statement calls a function that reads referenced files.
    #[must_use]
    pub fn reads_referenced_files(&self) -> bool {
        let find = |expr: &Expr| match expr {
            Expr::Function(it) if FILE_FUNCTIONS.contains(&&*last_name(&it.name)) => {
                ControlFlow::Break(())
            }
            _ => ControlFlow::Continue(()),
        };
        self.standard().is_some_and(|sql| visit_expressions(sql, find).is_break())
    }

    /// Returns whether [`controls_transaction`] holds for the statement.
    #[must_use]
    pub fn is_transaction_control(&self) -> bool {
        self.standard().is_some_and(controls_transaction)
    }

    /// Returns whether a statement for which [`Self::is_write`] holds returns rows.
    #[must_use]
    pub fn has_returning(&self) -> bool {
        let sql = match self.standard() {
            Some(sql) if let Some((_, query)) = graph::call::change_in(sql) => {
                return query.has_result();
            }
            Some(Sql::Query(query)) if change_in(&query.body).is_none() => return true,
            Some(Sql::Query(query)) => change_in(&query.body),
            other => other,
        };
        match sql {
            Some(Sql::Insert(it)) => it.returning.is_some(),
            Some(Sql::Update(it)) => it.returning.is_some(),
            Some(Sql::Delete(it)) => it.returning.is_some(),
            _ => self.fixed_columns().is_some(),
        }
    }

    /// Returns the columns of the result, if they are known without planning the statement.
    #[must_use]
    pub fn fixed_columns(&self) -> Option<SchemaRef> {
        match self {
            Self::Command(command) if let Command::Schema(command) = &**command => {
                command.columns()
            }
            Self::Command(command) if let Command::Iceberg(IcebergCommand::Show) = &**command => {
                Some(iceberg::status_columns())
            }
            Self::Command(command) if let Command::Module(command) = &**command => {
                command.columns()
            }
            _ if matches!(self.standard(), Some(Sql::Call(_))) => Some(module::result_columns()),
            _ => None,
        }
    }
}

/// Returns whether a statement begins or ends a transaction or a savepoint, or sets a transaction's modes.
#[must_use]
pub fn controls_transaction(sql: &Sql) -> bool {
    matches!(
        sql,
        Sql::StartTransaction { .. }
            | Sql::Commit { .. }
            | Sql::Rollback { .. }
            | Sql::Savepoint { .. }
            | Sql::ReleaseSavepoint { .. }
            | Sql::Set(datafusion::sql::sqlparser::ast::Set::SetTransaction { .. })
    )
}

/// Returns the change that the body of a query is.
pub(crate) fn change_in(body: &SetExpr) -> Option<&Sql> {
    match body {
        SetExpr::Insert(sql) | SetExpr::Update(sql) | SetExpr::Delete(sql) => Some(sql),
        _ => None,
    }
}

pub(crate) fn uses_sequences(sql: &Sql) -> bool {
    let find = |expr: &_| {
        if sequence::is_call(expr) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    visit_expressions(sql, find).is_break()
}

/// Returns an error that names a statement of `PostgreSQL` which databases lack, or `None` for any other text.
#[must_use]
pub fn unsupported_statement(sql: &str) -> Option<Failure> {
    let mut parser = Parser::new(&PostgreSqlDialect {}).try_with_sql(sql).ok()?;
    let is_in = |list: &str, word: &str| list.split(' ').any(|it| it == word);
    let command = parser.next_token().to_string().to_uppercase();
    words(&mut parser, "OR REPLACE");
    let object = parser.next_token().to_string().to_uppercase();
    match &*command {
        "ALTER" if is_in("INDEX VIEW DEFAULT SYSTEM", &object) => {
            Some(unsupported(format!("this form of ALTER {object}")))
        }
        "COPY" => sql
            .to_uppercase()
            .contains(" TO STDOUT")
            .then(|| unsupported("COPY TO STDOUT").hint("use SELECT, or pyralog sql --format csv")),
        "PREPARE" | "EXECUTE" => Some(
            unsupported(format!("the statement {command}"))
                .hint("prepare statements through the driver"),
        ),
        "CREATE" | "ALTER" | "DROP" => {
            is_in(UNSUPPORTED_OBJECTS, &object).then(|| unsupported(format!("{command} {object}")))
        }
        _ => is_in(UNSUPPORTED_COMMANDS, &command).then(|| unsupported(command)),
    }
}

/// Consumes these words, if they all follow.
pub(crate) fn words(parser: &mut Parser<'_>, expected: &str) -> bool {
    let is_next = |(index, word): (usize, &str)| matches!(&parser.peek_nth_token_ref(index).token, Token::Word(it) if it.quote_style.is_none() && it.value.eq_ignore_ascii_case(word));
    let follows = expected.split(' ').enumerate().all(is_next);
    for _ in expected.split(' ').filter(|_| follows) {
        parser.advance_token();
    }
    follows
}

pub(crate) fn is_at_end(parser: &Parser<'_>) -> bool {
    matches!(parser.peek_token_ref().token, Token::SemiColon | Token::EOF)
}

fn command(parser: &mut Parser<'_>) -> Parsed<Option<Command>> {
    let identifier = |parser: &mut Parser<'_>| parser.parse_identifier().map(|it| name(&it));
    Ok(Some(if words(parser, "CREATE DATABASE") {
        let may_exist = words(parser, "IF NOT EXISTS");
        let name = identifier(parser)?;
        let options = if words(parser, "WITH") {
            database_options(parser)?
        } else {
            DatabaseOptions::default()
        };
        Command::CreateDatabase(name, may_exist, options)
    } else if words(parser, "ALTER DATABASE") {
        match (identifier(parser)?, words(parser, "SET"), database_options(parser)?) {
            (name, true, DatabaseOptions { history: Some(history), encryption_key: None }) => {
                Command::SetHistory(name, history)
            }
            _ => {
                return Err(ParserError::ParserError(
                    "expected ALTER DATABASE name SET (history = '…')".into(),
                ));
            }
        }
    } else if words(parser, "DROP DATABASE") {
        let may_be_missing = words(parser, "IF EXISTS");
        Command::DropDatabase(identifier(parser)?, may_be_missing)
    } else if words(parser, "SHOW DATABASES") {
        Command::ShowDatabases
    } else if words(parser, "USE") {
        Command::Use(identifier(parser)?)
    } else if words(parser, "CREATE COLLECTION") {
        create_model(parser, Model::Collection)?
    } else if words(parser, "CREATE KEYSPACE") {
        create_model(parser, Model::Keyspace)?
    } else if words(parser, "CREATE RDF STORE") {
        create_model(parser, Model::Rdf { has_rdfs_entailment: false })?
    } else if words(parser, "SPARQL") {
        Command::Rdf(sparql_update(parser)?)
    } else if words(parser, "CREATE CHANGEFEED FOR") {
        let table = parser.parse_object_name(false)?;
        Command::CreateFeed(
            table,
            words(parser, "INTO")
                .then(|| parser.parse_identifier())
                .transpose()?
                .map(|it| it.value),
        )
    } else if words(parser, "DROP CHANGEFEED FOR") {
        Command::DropFeed(parser.parse_object_name(false)?)
    } else if let Some(command) = graph::syntax::parse(parser)? {
        Command::Graph(command)
    } else if words(parser, "SET CONSTRAINTS") {
        set_constraints(parser)?
    } else if let Some(alteration) = parser.maybe_parse(alteration)? {
        Command::Alter(alteration)
    } else if parser.maybe_parse(vector_extension)?.is_some() {
        Command::CreateVectorExtension
    } else if words(parser, "VACUUM") {
        while !is_at_end(parser) {
            parser.advance_token();
        }
        Command::Vacuum
    } else {
        return Ok(copy_from(parser)?.map(Command::Copy));
    }))
}

fn vector_extension(parser: &mut Parser<'_>) -> Parsed<()> {
    parser.expect_keywords(&[Keyword::CREATE, Keyword::EXTENSION])?;
    words(parser, "IF NOT EXISTS");
    let is_vector = name(&parser.parse_identifier()?) == "vector";
    for clause in ["WITH", "SCHEMA public", "CASCADE"] {
        words(parser, clause);
    }
    if is_vector { Ok(()) } else { Err(ParserError::ParserError(String::new())) }
}

fn sparql_update(parser: &mut Parser<'_>) -> Parsed<RdfCommand> {
    let (store, token) = (name(&parser.parse_identifier()?), parser.peek_token());
    match parser.parse_value().ok().and_then(|it| it.value.into_string()) {
        Some(text) => Ok(RdfCommand {
            store,
            moment: None,
            action: RdfAction::Update(Request::new(text)).into(),
        }),
        None => parser.expected("an update in a string", token),
    }
}

fn set_constraints(parser: &mut Parser<'_>) -> Parsed<Command> {
    let names = if words(parser, "ALL") {
        Vec::new()
    } else {
        parser.parse_comma_separated(|it| it.parse_object_name(false))?
    };
    let mode = parser.expect_one_of_keywords(&[Keyword::IMMEDIATE, Keyword::DEFERRED])?;
    Ok(Command::SetConstraints(names.iter().map(last_name).collect(), mode == Keyword::IMMEDIATE))
}

fn alteration(parser: &mut Parser<'_>) -> Parsed<Alteration> {
    let other = || ParserError::ParserError(String::new());
    let kind = ["ALTER SEQUENCE", "ALTER INDEX", "ALTER TABLE"]
        .into_iter()
        .find(|it| words(parser, it))
        .ok_or_else(other)?;
    let (may_be_missing, name) = (words(parser, "IF EXISTS"), parser.parse_object_name(false)?);
    let change = |parser: &mut Parser<'_>| {
        if words(parser, "DROP IDENTITY") {
            return Ok(IdentityChange::Drop { may_be_missing: words(parser, "IF EXISTS") });
        }
        if words(parser, "AS") {
            return parser.parse_data_type().map(|_| IdentityChange::Retype);
        }
        parser.expect_keyword_is(Keyword::RESTART)?;
        let value = (words(parser, "WITH") || !is_at_end(parser))
            .then(|| parser.parse_number())
            .transpose()?;
        value
            .map(|it| it.to_string().parse().map_err(|_| other()))
            .transpose()
            .map(IdentityChange::Restart)
    };
    Ok(match kind {
        "ALTER SEQUENCE" if words(parser, "RENAME TO") => {
            Alteration::RenameSequence { name, may_be_missing, new: parser.parse_identifier()? }
        }
        "ALTER SEQUENCE" => Alteration::Sequence { name, may_be_missing, change: change(parser)? },
        "ALTER INDEX" if words(parser, "RENAME TO") => {
            Alteration::RenameIndex { name, may_be_missing, new: parser.parse_identifier()? }
        }
        "ALTER TABLE" if words(parser, "RENAME CONSTRAINT") => {
            let (old, ()) = (parser.parse_identifier()?, parser.expect_keyword_is(Keyword::TO)?);
            Alteration::RenameConstraint { table: name, old, new: parser.parse_identifier()? }
        }
        "ALTER TABLE" if words(parser, "ALTER COLUMN") || words(parser, "ALTER") => {
            Alteration::Identity {
                table: name,
                column: parser.parse_identifier()?,
                change: change(parser)?,
            }
        }
        _ => return Err(other()),
    })
}

fn database_options(parser: &mut Parser<'_>) -> Parsed<DatabaseOptions> {
    let mut options = DatabaseOptions::default();
    parser.expect_token(&Token::LParen)?;
    parser.parse_comma_separated(|parser| {
        let (option, _, value) = (
            name(&parser.parse_identifier()?),
            parser.expect_token(&Token::Eq)?,
            parser.parse_literal_string()?,
        );
        match (&*option, humantime::parse_duration(&value)) {
            ("history", Ok(history)) if history <= crate::limits::HISTORY_MAX => {
                options.history = Some(history);
            }
            ("encryption_key", _) => options.encryption_key = Some(value),
            _ => {
                return Err(ParserError::ParserError(
                    "expected history = '7d' (up to ten years) or encryption_key = 'NAME'".into(),
                ));
            }
        }
        Ok(())
    })?;
    parser.expect_token(&Token::RParen).map(|_| options)
}

/// Parses the rest of `CREATE COLLECTION name [XML | SCHEMA 'json']`, `CREATE KEYSPACE name` or `CREATE RDF STORE name [WITH (…)]`.
fn create_model(parser: &mut Parser<'_>, mut model: Model) -> Parsed<Command> {
    let (if_not_exists, table) = (words(parser, "IF NOT EXISTS"), parser.parse_object_name(false)?);
    let id = "id TEXT PRIMARY KEY DEFAULT gen_random_uuid()";
    let columns = if model == Model::Keyspace {
        r#""key" TEXT PRIMARY KEY, value TEXT NOT NULL, version BIGINT, expires_at TIMESTAMPTZ"#
            .to_owned()
    } else if model.is_rdf() {
        model = Model::Rdf { has_rdfs_entailment: words(parser, "WITH") && entailment(parser)? };
        crate::rdf::COLUMNS.to_owned()
    } else if words(parser, "XML") {
        format!("{id}, doc XML NOT NULL")
    } else if words(parser, "SCHEMA") {
        let schema = string_literal(parser.parse_literal_string()?);
        let constraint = quoted(&format!("{}_schema", last_name(&table)));
        format!(
            "{id}, doc JSON NOT NULL CONSTRAINT {constraint} CHECK (json_matches_schema({schema}, doc))"
        )
    } else {
        format!("{id}, doc JSON NOT NULL")
    };
    match parse_sql(&format!("CREATE TABLE t ({columns})")).map(|mut all| all.pop()) {
        Ok(Some(EngineStatement::Statement(sql)))
            if let Sql::CreateTable(create) = *sql.clone() =>
        {
            Ok(Command::CreateModel(
                model,
                Box::new(CreateTable { name: table, if_not_exists, ..create }),
            ))
        }
        _ => Err(ParserError::ParserError("the schema is not a valid string".into())),
    }
}

/// Parses `(entailment = 'rdfs')` or `(entailment = 'none')`, and returns whether it is the first.
fn entailment(parser: &mut Parser<'_>) -> Parsed<bool> {
    let has_name = parser.consume_token(&Token::LParen)
        && words(parser, "ENTAILMENT")
        && parser.consume_token(&Token::Eq);
    let token = parser.peek_token();
    match has_name.then(|| parser.parse_literal_string()).transpose()?.as_deref() {
        Some(value @ ("rdfs" | "none")) => {
            parser.expect_token(&Token::RParen).map(|_| value == "rdfs")
        }
        _ => parser.expected("(entailment = 'rdfs') or (entailment = 'none')", token),
    }
}

/// Parses `DROP COLLECTION`, `DROP KEYSPACE` and `DROP RDF STORE` as `DROP TABLE`.
fn drop_model(parser: &mut Parser<'_>) -> Parsed<Option<Sql>> {
    if !["DROP COLLECTION", "DROP KEYSPACE", "DROP RDF STORE"].iter().any(|it| words(parser, it)) {
        return Ok(None);
    }
    let (if_exists, names) = (
        words(parser, "IF EXISTS"),
        parser.parse_comma_separated(|it| it.parse_object_name(false))?,
    );
    let (object_type, cascade) = (ObjectType::Table, words(parser, "CASCADE"));
    Ok(Some(Sql::Drop {
        object_type,
        if_exists,
        names,
        cascade,
        restrict: false,
        purge: false,
        temporary: false,
        table: None,
    }))
}
