//! Keeps the trailing zeros of a literal that becomes text. Such a literal is otherwise a double, so `1.10` would become `1.1`.

use datafusion::sql::sqlparser::ast::{self, BinaryOperator, UnaryOperator, Value};

use crate::statement::arguments_mut;

/// Replaces the literals that an expression converts to text with that text.
pub(super) fn spell_literals(expr: &mut ast::Expr) {
    for operand in text_operands(expr) {
        if let Some(text) = spelling(operand) {
            *operand = ast::Expr::value(Value::SingleQuotedString(text));
        }
    }
}

/// Returns the text that a literal has as a decimal, if its fraction ends with a zero.
pub(super) fn spelling(expr: &ast::Expr) -> Option<String> {
    match expr {
        ast::Expr::Nested(inner) => spelling(inner),
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
            let text = spelling(expr).filter(|it| !it.starts_with('-'))?;
            Some(if text.trim_matches(['0', '.']).is_empty() { text } else { format!("-{text}") })
        }
        ast::Expr::Value(literal) if let Value::Number(digits, _) = &literal.value => {
            let (whole, fraction) = digits.split_once('.')?;
            let is_plain = digits.bytes().all(|it| it == b'.' || it.is_ascii_digit());
            (is_plain && fraction.ends_with('0'))
                .then(|| format!("{:0>1}.{fraction}", whole.trim_start_matches('0')))
        }
        _ => None,
    }
}

/// Returns the operands that an expression converts to text.
fn text_operands(expr: &mut ast::Expr) -> Vec<&mut ast::Expr> {
    match expr {
        ast::Expr::Cast { expr, data_type, .. } if is_text(data_type) => vec![expr],
        ast::Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => vec![left, right],
        ast::Expr::Function(call)
            if matches!(&*call.name.to_string().to_lowercase(), "concat" | "concat_ws") =>
        {
            arguments_mut(call).collect()
        }
        _ => Vec::new(),
    }
}

pub(super) fn is_text(data_type: &ast::DataType) -> bool {
    use ast::DataType::{Char, CharVarying, Character, CharacterVarying, String, Text, Varchar};
    matches!(
        data_type,
        Text | Varchar(_)
            | Char(_)
            | Character(_)
            | CharVarying(_)
            | CharacterVarying(_)
            | String(_)
    )
}
