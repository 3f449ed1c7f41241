//! The dialect with which statements are tokenized and parsed.

use std::any::TypeId;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, TypedString, UnaryOperator, Value};
use datafusion::sql::sqlparser::dialect::{Dialect, GenericDialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};
use pyralog_values::Type;

use super::{keyword, postgres};

/// The generic dialect, with the operators of `PostgreSQL` and their precedence.
#[derive(Debug)]
pub(super) struct SqlDialect;

/// The precedence of a sign, which binds more tightly than all operators except a cast.
const SIGN_PRECEDENCE: u8 = 80;

/// Forwards methods to the generic dialect. The trait has no way to inherit them.
macro_rules! forward {
    ($($method:ident)*) => {
        $(fn $method(&self) -> bool { GenericDialect.$method() })*
    };
}

impl Dialect for SqlDialect {
    fn dialect(&self) -> TypeId {
        GenericDialect.dialect()
    }

    fn prec_value(&self, level: Precedence) -> u8 {
        match level {
            Precedence::Period => 100,
            Precedence::DoubleColon => 90,
            Precedence::AtTz => 70,
            Precedence::Caret => 60,
            Precedence::MulDivModOp => 50,
            Precedence::PlusMinus => 45,
            Precedence::Xor | Precedence::Ampersand | Precedence::Pipe | Precedence::PgOther => 40,
            Precedence::Colon => 37,
            Precedence::Between | Precedence::Like => 35,
            Precedence::Eq => 30,
            Precedence::Is => 20,
            Precedence::UnaryNot => 15,
            Precedence::And => 10,
            Precedence::Or => 5,
        }
    }

    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        let next = parser.peek_token_ref();
        let level = match next.token {
            _ if continues_string(parser) => return Some(Ok(u8::MAX)),
            _ if null_test(next).is_some() => Precedence::Is,
            Token::AtSign => Precedence::MulDivModOp,
            Token::Caret => Precedence::Caret,
            _ if is_other_operator(&next.token)
                || keyword(next) == Keyword::OPERATOR
                    && parser.peek_nth_token_ref(1).token == Token::LParen =>
            {
                Precedence::PgOther
            }
            _ => return None,
        };
        Some(Ok(self.prec_value(level)))
    }

    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        let [first, second, third] = parser.peek_tokens_ref();
        let (op, precedence) = match &first.token {
            Token::Minus => (UnaryOperator::Minus, SIGN_PRECEDENCE),
            Token::Plus => (UnaryOperator::Plus, SIGN_PRECEDENCE),
            Token::AtSign => (UnaryOperator::PGAbs, self.prec_value(Precedence::PgOther)),
            Token::Tilde => (UnaryOperator::BitwiseNot, self.prec_value(Precedence::PgOther)),
            Token::PGSquareRoot => {
                (UnaryOperator::PGSquareRoot, self.prec_value(Precedence::PgOther))
            }
            Token::PGCubeRoot => (UnaryOperator::PGCubeRoot, self.prec_value(Precedence::PgOther)),
            Token::LParen if keyword(second) == Keyword::VALUES => {
                return parser.maybe_parse(parse_subquery).transpose();
            }
            Token::Word(word) => {
                return match (word.keyword, &second.token) {
                    (Keyword::VARIADIC, Token::Word(_) | Token::SingleQuotedString(_)) => {
                        Some(parser.parse_identifier().and_then(|prefix| {
                            Ok(Expr::Prefixed { prefix, value: Box::new(parser.parse_expr()?) })
                        }))
                    }
                    (Keyword::TRIM, Token::LParen)
                        if matches!(
                            keyword(third),
                            Keyword::LEADING | Keyword::TRAILING | Keyword::BOTH | Keyword::FROM
                        ) =>
                    {
                        Some(parse_trim(parser))
                    }
                    // Without a value, the word is the name of a column.
                    (Keyword::INTERVAL, next)
                        if ends_operand(next)
                            || matches!(
                                keyword(second),
                                Keyword::FROM
                                    | Keyword::AS
                                    | Keyword::IS
                                    | Keyword::IN
                                    | Keyword::ASC
                                    | Keyword::DESC
                            ) =>
                    {
                        Some(parser.parse_identifier().map(Expr::Identifier))
                    }
                    (Keyword::INTERVAL, Token::LParen) => {
                        parser.maybe_parse(parse_typed_string).transpose()
                    }
                    (Keyword::NoKeyword | Keyword::NAME, Token::SingleQuotedString(_))
                        if Type::named(&word.value.to_lowercase()).is_some() =>
                    {
                        Some(parse_typed_string(parser))
                    }
                    // The parser would make it a function, but it can also be a column.
                    (Keyword::USER, _) => Some(parser.parse_identifier().map(Expr::Identifier)),
                    _ => None,
                };
            }
            _ => return None,
        };
        parser.advance_token();
        Some(parser.parse_subexpr(precedence).map(|it| Expr::UnaryOp { op, expr: Box::new(it) }))
    }

    /// The parser lacks some operators, `ISNULL` and `BETWEEN SYMMETRIC`, and would take everything after `IS DISTINCT FROM` as its
    /// operand, even `AND` and `OR`.
    fn parse_infix(
        &self,
        parser: &mut Parser<'_>,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        use Keyword::{BETWEEN, DISTINCT, FROM, IS, NOT, SYMMETRIC};
        if continues_string(parser)
            && let Expr::Value(literal) = left
            && let Value::SingleQuotedString(start) | Value::EscapedStringLiteral(start) =
                &literal.value
        {
            let rest = parser.parse_literal_string();
            return Some(
                rest.map(|it| Expr::value(Value::SingleQuotedString(start.clone() + &it))),
            );
        }
        if let Some(test) = null_test(parser.peek_token_ref()) {
            parser.advance_token();
            return Some(Ok(test(Box::new(left.clone()))));
        }
        if matches!(
            parser.peek_token_ref().token,
            Token::AtSign | Token::Sharp | Token::Overlap | Token::CaretAt
        ) {
            let op = BinaryOperator::Custom(parser.next_token().to_string());
            return Some(
                parser
                    .parse_subexpr(precedence)
                    .map(|right| super::binary(left.clone(), op, right)),
            );
        }
        if starts_list_with_parenthesis(parser) {
            return Some(parse_in_list(parser, left));
        }
        let negated = parser.parse_keywords(&[NOT, BETWEEN, SYMMETRIC]);
        if negated || parser.parse_keywords(&[BETWEEN, SYMMETRIC]) {
            return Some(parser.parse_between(left.clone(), negated).map(postgres::symmetric));
        }
        let comparison = if parser.parse_keywords(&[IS, DISTINCT, FROM]) {
            Expr::IsDistinctFrom
        } else if parser.parse_keywords(&[IS, NOT, DISTINCT, FROM]) {
            Expr::IsNotDistinctFrom
        } else {
            return None;
        };
        let right = parser.parse_subexpr(precedence);
        Some(right.map(|right| comparison(Box::new(left.clone()), Box::new(right))))
    }

    fn supports_select_expr_star(&self) -> bool {
        true
    }

    fn supports_numeric_literal_underscores(&self) -> bool {
        true
    }

    fn is_delimited_identifier_start(&self, letter: char) -> bool {
        GenericDialect.is_delimited_identifier_start(letter)
    }

    fn supports_alter_column_type_using(&self) -> bool {
        true
    }

    fn is_identifier_start(&self, letter: char) -> bool {
        letter != '#' && GenericDialect.is_identifier_start(letter)
    }

    fn is_identifier_part(&self, letter: char) -> bool {
        letter != '#' && GenericDialect.is_identifier_part(letter)
    }

    forward! {
        supports_unicode_string_literal supports_partition_by_after_order_by supports_array_join_syntax
        supports_group_by_expr supports_group_by_with_modifier supports_left_associative_joins_without_parens
        supports_connect_by supports_match_recognize  supports_start_transaction_modifier
        supports_window_function_null_treatment_arg supports_dictionary_syntax
        supports_window_clause_named_window_reference supports_parenthesized_set_variables
        supports_select_wildcard_except support_map_literal_syntax allow_extract_custom
        allow_extract_single_quotes supports_extract_comma_syntax supports_create_view_comment_syntax
        supports_parens_around_table_factor supports_values_as_table_factor supports_create_index_with_clause
        supports_explain_with_utility_options supports_limit_comma supports_update_order_by
        supports_from_first_select supports_projection_trailing_commas supports_asc_desc_in_column_definition
        supports_try_convert supports_bitwise_shift_operators supports_comment_on supports_load_extension
        supports_named_fn_args_with_assignment_operator supports_struct_literal supports_empty_projections
        supports_nested_comments supports_user_host_grantee
        supports_string_escape_constant supports_array_typedef_with_brackets supports_match_against
        supports_set_names supports_comma_separated_set_assignments supports_filter_during_aggregation
        supports_select_wildcard_exclude supports_data_type_signed_suffix supports_interval_options
        supports_quote_delimited_string supports_select_wildcard_replace supports_select_wildcard_ilike
        supports_select_wildcard_rename supports_optimize_table supports_install supports_detach
        supports_prewhere supports_with_fill supports_limit_by supports_interpolate supports_settings
        supports_select_format supports_comment_optimizer_hint supports_constraint_keyword_without_name
        supports_key_column_option supports_comma_separated_trim supports_cte_without_as
        supports_select_item_multi_column_alias supports_xml_expressions
    }
}

/// Parses `TRIM` with a side. The parser would drop the side of `TRIM(LEADING text, characters)`.
fn parse_trim(parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
    parser.expect_keyword_is(Keyword::TRIM)?;
    parser.expect_token(&Token::LParen)?;
    let trim_where = if keyword(parser.peek_token_ref()) == Keyword::FROM {
        None
    } else {
        Some(parser.parse_trim_where()?)
    };
    let starts_with_text = parser.parse_keyword(Keyword::FROM);
    let (mut expr, mut trim_what) = (Box::new(parser.parse_expr()?), None);
    if !starts_with_text && parser.parse_keyword(Keyword::FROM) {
        trim_what = Some(std::mem::replace(&mut expr, Box::new(parser.parse_expr()?)));
    } else if parser.consume_token(&Token::Comma) {
        trim_what = Some(Box::new(parser.parse_expr()?));
    }
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::Trim { expr, trim_where, trim_what, trim_characters: None })
}

fn parse_subquery(parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let query = parser.parse_query()?;
    parser.expect_token(&Token::RParen).map(|_| Expr::Subquery(query))
}

/// Recognizes `IN ((SELECT 1), 2)` and `IN ((SELECT 1) + 1)`, which the parser would take for a query in two parentheses.
fn starts_list_with_parenthesis(parser: &Parser<'_>) -> bool {
    use Keyword::{EXCEPT, FETCH, FOR, INTERSECT, LIMIT, OFFSET, ORDER, UNION};
    let first = parser.index() + usize::from(keyword(parser.peek_token_ref()) == Keyword::NOT);
    let opens = |at: usize| parser.token_at(first + at).token == Token::LParen;
    if keyword(parser.token_at(first)) != Keyword::IN || !opens(1) || !opens(2) {
        return false;
    }
    let (mut at, mut depth) = (first + 3, 1_usize);
    while depth > 0 {
        match parser.token_at(at).token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::EOF => return false,
            _ => {}
        }
        at += 1;
    }
    let next = parser.token_at(at);
    next.token != Token::RParen
        && !matches!(
            keyword(next),
            EXCEPT | FETCH | FOR | INTERSECT | LIMIT | OFFSET | ORDER | UNION
        )
}

fn parse_in_list(parser: &mut Parser<'_>, left: &Expr) -> Result<Expr, ParserError> {
    let negated = parser.parse_keyword(Keyword::NOT);
    parser.expect_keyword_is(Keyword::IN)?;
    parser.expect_token(&Token::LParen)?;
    let list = parser.parse_comma_separated(Parser::parse_expr)?;
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::InList { expr: Box::new(left.clone()), list, negated })
}

/// Parses `type 'text'`.
fn parse_typed_string(parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
    let data_type = parser.parse_data_type()?;
    let value = match parser.peek_token_ref().token {
        Token::SingleQuotedString(_) => parser.parse_value()?,
        _ => return parser.expected_ref("a string", parser.peek_token_ref()),
    };
    Ok(Expr::TypedString(TypedString { data_type, value, uses_odbc_syntax: false }))
}

/// Returns whether a token can follow an operand, but not start one.
fn ends_operand(token: &Token) -> bool {
    use Token::{
        Comma, Div, DoubleColon, EOF, Eq, Gt, GtEq, Lt, LtEq, Mul, Neq, RParen, SemiColon,
    };
    matches!(
        token,
        Comma
            | RParen
            | SemiColon
            | EOF
            | DoubleColon
            | Eq
            | Neq
            | Lt
            | LtEq
            | Gt
            | GtEq
            | Mul
            | Div
    )
}

/// Returns whether a token is among the operators that have one precedence, between comparisons and arithmetic.
fn is_other_operator(token: &Token) -> bool {
    use Token::{
        Ampersand, Arrow, ArrowAt, AtArrow, CaretAt, CustomBinaryOperator, DoubleTilde,
        DoubleTildeAsterisk, ExclamationMarkDoubleTilde, ExclamationMarkDoubleTildeAsterisk,
        ExclamationMarkTilde, ExclamationMarkTildeAsterisk, HashArrow, HashLongArrow, HashMinus,
        LongArrow, Overlap, Pipe, Question, QuestionAnd, QuestionPipe, Sharp, ShiftLeft,
        ShiftRight, Spaceship, StringConcat, Tilde, TildeAsterisk,
    };
    matches!(
        token,
        Ampersand
            | Arrow
            | ArrowAt
            | AtArrow
            | CaretAt
            | CustomBinaryOperator(_)
            | DoubleTilde
            | DoubleTildeAsterisk
            | ExclamationMarkDoubleTilde
            | ExclamationMarkDoubleTildeAsterisk
            | ExclamationMarkTilde
            | ExclamationMarkTildeAsterisk
            | HashArrow
            | HashLongArrow
            | HashMinus
            | LongArrow
            | Overlap
            | Pipe
            | Question
            | QuestionAnd
            | QuestionPipe
            | Sharp
            | ShiftLeft
            | ShiftRight
            | Spaceship
            | StringConcat
            | Tilde
            | TildeAsterisk
    )
}

/// Returns whether the next token is a string that continues one from an earlier line.
fn continues_string(parser: &Parser<'_>) -> bool {
    let (last, next) = (parser.get_current_token(), parser.peek_token_ref());
    matches!(last.token, Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_))
        && matches!(next.token, Token::SingleQuotedString(_))
        && next.span.start.line > last.span.end.line
}

/// Returns the test for the word `ISNULL` or `NOTNULL`.
fn null_test(token: &TokenWithSpan) -> Option<fn(Box<Expr>) -> Expr> {
    let Token::Word(word @ Word { quote_style: None, .. }) = &token.token else { return None };
    if word.value.eq_ignore_ascii_case("isnull") {
        return Some(Expr::IsNull);
    }
    word.value.eq_ignore_ascii_case("notnull").then_some(Expr::IsNotNull)
}
