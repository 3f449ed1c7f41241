//! The dialect with which statements are tokenized and parsed.

use std::any::TypeId;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value};
use datafusion::sql::sqlparser::dialect::{Dialect, GenericDialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use super::{keyword, postgres, tensors};

/// The generic dialect, in which the operators for JSON, strings and bits have one precedence between comparisons and arithmetic,
/// as in `PostgreSQL`. Those that select a part of a document bind more tightly than arithmetic.
#[derive(Debug)]
pub(super) struct SqlDialect;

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

    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        use Token::{
            Ampersand, Arrow, ArrowAt, AtArrow, HashArrow, HashLongArrow, HashMinus, LongArrow,
            Question, QuestionAnd, QuestionPipe, ShiftLeft, ShiftRight, StringConcat,
        };
        match parser.peek_token_ref().token {
            _ if continues_string(parser) => Some(Ok(u8::MAX)),
            _ if null_test(parser.peek_token_ref()).is_some() => {
                Some(Ok(self.prec_value(Precedence::Is)))
            }
            Arrow | LongArrow | HashArrow | HashLongArrow | HashMinus => {
                Some(Ok(self.prec_value(Precedence::AtTz) + 1))
            }
            Token::AtSign => Some(Ok(self.prec_value(Precedence::MulDivModOp))),
            Token::CustomBinaryOperator(_)
            | AtArrow
            | ArrowAt
            | Question
            | QuestionAnd
            | QuestionPipe
            | StringConcat
            | Ampersand
            | ShiftLeft
            | ShiftRight => Some(Ok(self.prec_value(Precedence::Pipe))),
            _ => None,
        }
    }

    /// The parser would make `user` a function, which the rewrites of column names skip. As in `DuckDB`, it can be a column.
    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        if let [name, open, side] = parser.peek_tokens_ref()
            && (keyword(name), &open.token) == (Keyword::TRIM, &Token::LParen)
            && matches!(keyword(side), Keyword::LEADING | Keyword::TRAILING | Keyword::BOTH)
        {
            return Some(parse_trim(parser));
        }
        let is_user = keyword(parser.peek_token_ref()) == Keyword::USER;
        is_user.then(|| parser.parse_identifier().map(Expr::Identifier))
    }

    /// The parser lacks `@`, `ISNULL` and `BETWEEN SYMMETRIC`, and would take everything after `IS DISTINCT FROM` as its operand, even `AND` and `OR`.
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
        if parser.consume_token(&Token::AtSign) {
            let (left, op) =
                (Box::new(left.clone()), BinaryOperator::Custom(tensors::MATRIX_PRODUCT.into()));
            let right = parser.parse_subexpr(precedence).map(Box::new);
            return Some(right.map(|right| Expr::BinaryOp { left, op, right }));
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
        GenericDialect.is_identifier_start(letter)
    }

    fn is_identifier_part(&self, letter: char) -> bool {
        GenericDialect.is_identifier_part(letter)
    }

    forward! {
        supports_unicode_string_literal supports_partition_by_after_order_by supports_array_join_syntax
        supports_group_by_expr supports_group_by_with_modifier supports_left_associative_joins_without_parens
        supports_connect_by supports_match_recognize supports_pipe_operator supports_start_transaction_modifier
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
    let trim_where = Some(parser.parse_trim_where()?);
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
