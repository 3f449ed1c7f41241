//! Binds expressions. Most syntax is a call of a declared function.

use datafusion::logical_expr::{Expr, Operator, not};
use pyralog_tensor::{Element, TensorType};
use pyralog_values::cast::Context;
use pyralog_values::{Error, Result, Type, text};

use super::comparison::{comparison_operator, row_fields};
use super::names::{dotted_names, idents};
use super::scope::Item;
use super::{Binder, Typed, literal, nodes, recurse};
use crate::ast::{
    self, BinaryOperator, CastKind, CeilFloorKind, Expr as Sql, TrimWhereField, UnaryOperator,
};
use crate::declared_type;
use crate::syntax::{name, place};

/// The collations that sort by bytes, as all text does.
const COLLATIONS: [&str; 4] = ["C", "POSIX", "default", "ucs_basic"];

impl Binder<'_> {
    /// Binds an expression.
    ///
    /// # Errors
    /// Fails if the expression is invalid or not supported.
    pub fn expression(&mut self, expr: &Sql) -> Result<Typed> {
        recurse(|| self.any_expression(expr))
    }

    /// Binds an expression that must be a boolean.
    ///
    /// # Errors
    /// Fails like [`Self::expression`].
    pub fn condition(&mut self, expr: &Sql) -> Result<Typed> {
        let value = self.expression(expr)?;
        self.convert(value, &Type::Boolean.into(), Context::Assignment).map_err(|error| match error
            .code
        {
            "42804" => Error {
                message: format!("{} is not a condition: {}", shortened(expr), error.message),
                ..error
            },
            _ => error,
        })
    }

    /// Binds a condition for which null and false are the same.
    pub(super) fn predicate(&mut self, expr: &Sql) -> Result<Expr> {
        let conjunct = |conjunct| match conjunct {
            &Sql::InSubquery { ref expr, ref subquery, negated: false } => {
                self.any_row(expr, "=", subquery, false)
            }
            other => self.condition(other).map(|it| it.expr),
        };
        Ok(nodes::chain(
            Operator::And,
            operands(expr, &BinaryOperator::And)
                .into_iter()
                .map(conjunct)
                .collect::<Result<_>>()?,
        ))
    }

    /// Binds an expression, and names it like a column of a result.
    pub(super) fn item(&mut self, expr: &Sql) -> Result<Item> {
        match expr {
            Sql::Nested(inner) => recurse(|| self.item(inner)),
            Sql::CompoundFieldAccess { root, access_chain } => {
                recurse(|| self.access(root, access_chain))
            }
            Sql::Cast { kind, expr: operand, data_type, format: None, array: false } => {
                let mut to = declared_type(data_type)?;
                let mut item = match (&**operand, to.sql_type.element()) {
                    // The elements need no common type of their own, and there may be none.
                    (Sql::Array(array), Some(_))
                        if matches!(kind, CastKind::Cast | CastKind::DoubleColon) =>
                    {
                        Item::new("array", self.array(&array.elem, Some(&to))?)
                    }
                    _ => recurse(|| self.item(operand))?,
                };
                if let Type::Array(element) = &to.sql_type
                    && element.element().is_none()
                {
                    // `PostgreSQL` does not count the dimensions in the name of a type.
                    let braces = item.value.literal_text().map(|it| {
                        it.chars()
                            .filter(|it| !it.is_whitespace())
                            .take_while(|it| *it == '{')
                            .count()
                    });
                    let depth = braces.unwrap_or_else(|| {
                        std::iter::successors(item.value.sql_type.element(), |it| it.element())
                            .count()
                    });
                    to.sql_type = (1..depth.min(6)).fold(to.sql_type, |it, _| it.array());
                }
                item.value = match kind {
                    CastKind::Cast | CastKind::DoubleColon => {
                        self.coerce(item.value, &to, Context::Explicit)?
                    }
                    CastKind::TryCast | CastKind::SafeCast => self.try_cast(item.value, &to)?,
                };
                Ok(if item.is_foreign {
                    item
                } else {
                    Item::new(&Self::column_name(expr), item.value)
                })
            }
            _ if let Some(parts) = dotted_names(expr) => self.path(parts),
            _ => Ok(Item::new(&Self::column_name(expr), self.expression(expr)?)),
        }
    }

    fn any_expression(&mut self, expr: &Sql) -> Result<Typed> {
        match expr {
            Sql::Identifier(it) if it.quote_style.is_none() && name(it) == "default" => {
                Err(Error::new("42601", "DEFAULT is not allowed in this place").at(place(it.span)))
            }
            Sql::Identifier(it)
                if it.quote_style.is_none()
                    && ["user", "current_schema", "current_role"].contains(&&*name(it)) =>
            {
                // A field can have such a name.
                self.item(expr)
                    .map(|it| it.value)
                    .or_else(|error| self.call(&name(it), Vec::new()).map_err(|_| error))
            }
            Sql::Identifier(_)
            | Sql::CompoundIdentifier(_)
            | Sql::CompoundFieldAccess { .. }
            | Sql::Cast { format: None, array: false, .. } => self.item(expr).map(|it| it.value),
            Sql::Nested(inner) => self.expression(inner),
            Sql::QualifiedWildcard(range, _) => self.whole_row(&idents(range)),
            Sql::Value(value) => self.literal(value),
            Sql::TypedString(it) => {
                let mut to = declared_type(&it.data_type)?;
                // Unlike a cast to `char`, this form has no implied length.
                if matches!(
                    it.data_type,
                    ast::DataType::Char(None) | ast::DataType::Character(None)
                ) {
                    to.sql_type = Type::Bpchar;
                }
                let text = self.literal(&it.value)?;
                self.coerce(text, &to, Context::Explicit)
                    .map_err(|error| error.at(place(it.value.span)))
            }
            Sql::Interval(interval) => self.interval(interval),
            Sql::UnaryOp { op: UnaryOperator::Minus, expr }
                if let Sql::Value(ast::ValueWithSpan {
                    value: ast::Value::Number(digits, _),
                    ..
                }) = &**expr =>
            {
                literal::number(&format!("-{digits}"))
            }
            Sql::UnaryOp { op: UnaryOperator::Not, expr } => {
                Ok(Typed::boolean(not(self.condition(expr)?.expr)))
            }
            Sql::UnaryOp { op, expr } => self.apply(&op.to_string(), &[expr]),
            Sql::BinaryOp { left, op, right } => self.binary(expr, left, op, right),
            Sql::Function(call) => self.function(call),
            Sql::Case { operand, conditions, else_result, .. } => {
                self.choice(operand.as_deref(), conditions, else_result.as_deref())
            }
            Sql::Subquery(query) => self.scalar_subquery(query),
            Sql::Array(array) => self.array(&array.elem, None),
            Sql::Map(map) => {
                let (keys, values): (Vec<_>, Vec<_>) =
                    map.entries.iter().map(|it| ((*it.key).clone(), (*it.value).clone())).unzip();
                let arrays =
                    vec![self.array(&keys, Some(&Type::Text.into()))?, self.array(&values, None)?];
                self.call("map", arrays)
            }
            Sql::Tuple(_) | Sql::Struct { .. } | Sql::Dictionary(_) => {
                self.record_constructor(expr)
            }
            Sql::Collate { expr, collation } => match idents(collation).last() {
                Some(it) if COLLATIONS.contains(&&*name(it)) => self.expression(expr),
                _ => Err(Error::new("42704", format!("there is no collation {collation}"))
                    .hint("text sorts by its bytes, as with COLLATE \"C\"")),
            },
            _ if let Some(test) = self.test(expr)? => Ok(Typed::boolean(test)),
            _ => self.function_syntax(expr),
        }
    }

    /// Binds the syntax that stands for a call.
    fn function_syntax(&mut self, expr: &Sql) -> Result<Typed> {
        match expr {
            Sql::AtTimeZone { timestamp, time_zone } => {
                self.apply("timezone", &[time_zone, timestamp])
            }
            Sql::Extract { field, expr, .. } => {
                let field = Typed::text(
                    field.to_string().trim_matches(['\'', '"']).to_lowercase(),
                    Type::Text,
                );
                let value = self.expression(expr)?;
                self.call("extract", vec![field, value])
            }
            Sql::Ceil {
                expr,
                field: CeilFloorKind::DateTimeField(ast::DateTimeField::NoDateTime),
            } => self.apply("ceil", &[expr]),
            Sql::Floor {
                expr,
                field: CeilFloorKind::DateTimeField(ast::DateTimeField::NoDateTime),
            } => self.apply("floor", &[expr]),
            Sql::Position { expr, r#in } => self.apply("position", &[r#in, expr]),
            Sql::Substring { expr, substring_from, substring_for, shorthand, .. } => {
                let first = Sql::value(ast::Value::Number("1".to_owned(), false));
                let operands: Vec<_> = [&**expr, substring_from.as_deref().unwrap_or(&first)]
                    .into_iter()
                    .chain(substring_for.as_deref())
                    .collect();
                self.apply(if *shorthand { "substr" } else { "substring" }, &operands)
            }
            Sql::Trim { trim_where, trim_what, expr, trim_characters } => {
                let function = match trim_where {
                    Some(TrimWhereField::Leading) => "ltrim",
                    Some(TrimWhereField::Trailing) => "rtrim",
                    _ => "btrim",
                };
                let operands: Vec<_> = [&**expr]
                    .into_iter()
                    .chain(trim_what.as_deref())
                    .chain(trim_characters.iter().flatten())
                    .collect();
                self.apply(function, &operands)
            }
            Sql::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
                let operands: Vec<_> = [expr, overlay_what, overlay_from]
                    .into_iter()
                    .chain(overlay_for)
                    .map(|it| &**it)
                    .collect();
                self.apply("overlay", &operands)
            }
            _ => Err(Error::unsupported(format!("the expression {}", shortened(expr)))),
        }
    }

    /// Binds the predicates that have a syntax of their own. Returns `None` for other expressions.
    fn test(&mut self, expr: &Sql) -> Result<Option<Expr>> {
        let (test, is_negated) = match expr {
            Sql::IsTrue(it) | Sql::IsNotTrue(it) => {
                (self.condition(it)?.expr.is_true(), matches!(expr, Sql::IsNotTrue(_)))
            }
            Sql::IsFalse(it) | Sql::IsNotFalse(it) => {
                (self.condition(it)?.expr.is_false(), matches!(expr, Sql::IsNotFalse(_)))
            }
            Sql::IsUnknown(it) | Sql::IsNotUnknown(it) => {
                (self.condition(it)?.expr.is_null(), matches!(expr, Sql::IsNotUnknown(_)))
            }
            Sql::IsNull(it) => (self.null_test(it, Expr::is_null)?, false),
            Sql::IsNotNull(it) => (self.null_test(it, Expr::is_not_null)?, false),
            Sql::IsDistinctFrom(left, right) => {
                (self.comparison_of(left, Operator::IsDistinctFrom, right)?, false)
            }
            Sql::IsNotDistinctFrom(left, right) => {
                (self.comparison_of(left, Operator::IsNotDistinctFrom, right)?, false)
            }
            Sql::Between { expr, negated, low, high } => {
                let (value, low, high) =
                    (self.operand(expr)?, self.operand(low)?, self.operand(high)?);
                let again = value.iter().map(|it| self.repeated(it)).collect::<Result<_>>()?;
                (
                    self.compare_rows(again, Operator::GtEq, low)?.and(self.compare_rows(
                        value,
                        Operator::LtEq,
                        high,
                    )?),
                    *negated,
                )
            }
            Sql::InList { expr, list, negated } => (self.in_list(expr, list)?, *negated),
            Sql::InSubquery { expr, subquery, negated } => {
                (self.any_row(expr, "=", subquery, true)?, *negated)
            }
            Sql::Exists { subquery, negated } => (self.exists(subquery)?, *negated),
            Sql::AnyOp { left, compare_op, right, .. } => {
                (self.any_or_all(left, &symbol(compare_op), right, false)?, false)
            }
            Sql::AllOp { left, compare_op, right } => {
                (self.any_or_all(left, &symbol(compare_op), right, true)?, false)
            }
            Sql::Like { negated, any, expr: text, pattern, escape_char }
            | Sql::ILike { negated, any, expr: text, pattern, escape_char } => {
                let operator = format!(
                    "{}~~{}",
                    if *negated { "!" } else { "" },
                    if matches!(expr, Sql::ILike { .. }) { "*" } else { "" }
                );
                match &**pattern {
                    _ if *any => (self.any_or_all(text, &operator, pattern, false)?, false),
                    Sql::Function(all)
                        if crate::syntax::dotted(&all.name).eq_ignore_ascii_case("all")
                            && let Some([array]) = crate::syntax::arguments(all).as_deref() =>
                    {
                        (self.any_or_all(text, &operator, array, true)?, false)
                    }
                    _ => (self.matches(text, &operator, pattern, escape_char.as_ref())?, false),
                }
            }
            Sql::SimilarTo { negated, expr, pattern, escape_char } => {
                (self.matches(expr, "~", pattern, escape_char.as_ref())?, *negated)
            }
            _ => return Ok(None),
        };
        Ok(Some(if is_negated { negate(test) } else { test }))
    }

    /// A row is null if all its fields are, and not null if none is. An object of a log or a file is tested as a whole.
    fn null_test(&mut self, expr: &Sql, test: fn(Expr) -> Expr) -> Result<Expr> {
        let item = self.item(expr)?;
        let fields = match (&item.value.sql_type, row_fields(&item.value)) {
            (_, Some(fields)) => fields,
            (Type::Record(fields), _) if fields.is_row => {
                self.fields_of(&item)?.into_iter().map(|it| it.value).collect()
            }
            _ => vec![item.value],
        };
        Ok(nodes::chain(Operator::And, fields.into_iter().map(|it| test(it.expr)).collect()))
    }

    fn comparison_of(&mut self, left: &Sql, operator: Operator, right: &Sql) -> Result<Expr> {
        let left = self.operand(left)?;
        let right = match right {
            Sql::Subquery(query) if left.len() > 1 => vec![self.row_subquery(query)?],
            _ => self.operand(right)?,
        };
        self.compare_rows(left, operator, right)
    }

    fn in_list(&mut self, expr: &Sql, list: &[Sql]) -> Result<Expr> {
        let value = self.operand(expr)?;
        let list = list.iter().map(|it| self.operand(it)).collect::<Result<Vec<_>>>()?;
        if value.len() == 1 && list.iter().all(|it| it.len() == 1) {
            return self.is_in(&value[0], list.into_iter().flatten().collect());
        }
        let tests = list.into_iter().map(|row| self.compare_rows(value.clone(), Operator::Eq, row));
        Ok(nodes::chain(Operator::Or, tests.collect::<Result<_>>()?))
    }

    fn any_or_all(&mut self, left: &Sql, symbol: &str, right: &Sql, is_all: bool) -> Result<Expr> {
        if let Sql::Subquery(query) = right {
            // All rows satisfy a comparison if none satisfies its opposite.
            return match comparison_operator(symbol).and_then(|it| it.negate()).filter(|_| is_all) {
                Some(opposite) => {
                    self.any_row(left, &opposite.to_string(), query, true).map(negate)
                }
                None if is_all => Err(Error::unsupported(format!("{symbol} ALL with a subquery"))),
                None => self.any_row(left, symbol, query, true),
            };
        }
        let (value, array) = (self.expression(left)?, self.expression(right)?);
        self.quantified(value, symbol, array, is_all)
    }

    /// Binds `LIKE`, or `SIMILAR TO` for the operator `~`.
    fn matches(
        &mut self,
        text: &Sql,
        operator: &str,
        pattern: &Sql,
        escape: Option<&ast::ValueWithSpan>,
    ) -> Result<Expr> {
        let (text, mut pattern) = (self.expression(text)?, self.expression(pattern)?);
        if operator == "~" || escape.is_some() {
            let arguments = [Ok(pattern)]
                .into_iter()
                .chain(escape.map(|it| self.literal(it)))
                .collect::<Result<_>>()?;
            pattern = self
                .call(if operator == "~" { "similar_to_escape" } else { "like_escape" }, arguments)?
                .folded();
        }
        Ok(self.operator(operator, vec![text, pattern])?.expr)
    }

    fn binary(
        &mut self,
        whole: &Sql,
        left: &Sql,
        op: &BinaryOperator,
        right: &Sql,
    ) -> Result<Typed> {
        match op {
            BinaryOperator::And | BinaryOperator::Or => {
                let all =
                    operands(whole, op).into_iter().map(|it| self.condition(it).map(|it| it.expr));
                Ok(Typed::boolean(nodes::chain(
                    if *op == BinaryOperator::And { Operator::And } else { Operator::Or },
                    all.collect::<Result<_>>()?,
                )))
            }
            BinaryOperator::Overlaps => {
                let bounds = [self.operand(left)?, self.operand(right)?].concat();
                self.call("overlaps", bounds)
            }
            BinaryOperator::Arrow | BinaryOperator::LongArrow => self.json_path(whole),
            _ if let Some(operator) = comparison_operator(&symbol(op)) => {
                self.comparison_of(left, operator, right).map(Typed::boolean)
            }
            _ => self.apply(&symbol(op), &[left, right]),
        }
    }

    /// Binds a chain of `->` and `->>`. `PostgreSQL` reads `a || b ->> 'c'` as `(a || b) ->> 'c'`, which is valid only for `jsonb`.
    /// For other types, it therefore means `a || (b ->> 'c')`.
    fn json_path(&mut self, mut root: &Sql) -> Result<Typed> {
        let mut steps = Vec::new();
        while let Sql::BinaryOp {
            left,
            op: op @ (BinaryOperator::Arrow | BinaryOperator::LongArrow),
            right,
        } = root
        {
            steps.push((op, right));
            root = left;
        }
        let (mut prefix, mut value) = match root {
            Sql::BinaryOp { left, op: BinaryOperator::StringConcat, right } => {
                (Some(self.expression(left)?), self.expression(right)?)
            }
            _ => (None, self.expression(root)?),
        };
        let is_text = steps.first().is_some_and(|it| *it.0 == BinaryOperator::LongArrow);
        if let Some(first) = prefix.take_if(|it| {
            it.sql_type == Type::Jsonb
                || it.sql_type == Type::Unknown && value.sql_type == Type::Jsonb && !is_text
        }) {
            value = self.call("||", vec![first, value])?;
        }
        for (op, step) in steps.into_iter().rev() {
            let step = self.expression(step)?;
            value = self.call(&op.to_string(), vec![value, step])?;
        }
        match prefix {
            Some(prefix) => self.call("||", vec![prefix, value]),
            None => Ok(value),
        }
    }

    fn apply(&mut self, name: &str, operands: &[&Sql]) -> Result<Typed> {
        let operands = operands.iter().map(|it| self.expression(it)).collect::<Result<_>>()?;
        self.operator(name, operands)
    }

    /// Works like [`Self::call`], but also knows the operators that stand for others.
    pub(super) fn operator(&mut self, symbol: &str, mut operands: Vec<Typed>) -> Result<Typed> {
        let vector = Type::Tensor(TensorType::VECTOR);
        let is_numbers = |it: &Typed| it.sql_type.element().is_some_and(Type::is_number);
        if matches!(symbol, "<->" | "<=>" | "<#>" | "<+>")
            && let Some(at) = operands.iter().position(|it| matches!(it.sql_type, Type::Tensor(_)))
            && let (&Type::Tensor(own), Some(other)) = (&operands[at].sql_type, operands.get(1 - at))
            // A point between quantized vectors can have fractions.
            && (is_numbers(other) || other.sql_type == Type::Unknown && own.element() == Some(Element::I8))
            && own.is_vector()
        {
            operands[1 - at] = self.cast(other.clone(), &vector)?;
        }
        match symbol.strip_prefix('!').filter(|it| it.starts_with('~')) {
            Some(positive) => Ok(Typed::boolean(not(self.call(positive, operands)?.expr))),
            None if symbol == "<=>"
                && !operands.iter().any(|it| matches!(it.sql_type, Type::Tensor(_))) =>
            {
                let is_vector_text = |it: &Typed| {
                    it.sql_type == Type::Unknown
                        && it.literal().is_some_and(|it| {
                            !it.is_null()
                                && text::parse(&vector, it.text(), &self.environment).is_ok()
                        })
                };
                if operands.iter().any(|it| is_numbers(it) || is_vector_text(it)) {
                    return Err(Error::new("42883", "<=> has no vector operand")
                        .hint("cast one to vector, or write IS NOT DISTINCT FROM"));
                }
                let right = operands.swap_remove(1);
                self.compare(operands.swap_remove(0), Operator::IsNotDistinctFrom, right)
                    .map(Typed::boolean)
            }
            None => self.call(symbol, operands),
        }
    }
}

/// Negates a test. The optimizer turns only those subqueries into joins that carry their own negation.
fn negate(mut test: Expr) -> Expr {
    match &mut test {
        Expr::Exists(it) => it.negated = !it.negated,
        Expr::InSubquery(it) => it.negated = !it.negated,
        Expr::InList(it) => it.negated = !it.negated,
        _ => return not(test),
    }
    test
}

/// Returns the operands of a chain of one operator, without recursion.
fn operands<'e>(expr: &'e Sql, operator: &BinaryOperator) -> Vec<&'e Sql> {
    let (mut pending, mut all) = (vec![expr], Vec::new());
    while let Some(expr) = pending.pop() {
        match expr {
            Sql::BinaryOp { left, op, right } if op == operator => {
                pending.extend([&**right, &**left]);
            }
            Sql::Nested(inner) => pending.push(inner),
            other => all.push(other),
        }
    }
    all
}

fn symbol(operator: &BinaryOperator) -> String {
    match operator {
        BinaryOperator::Xor => "#".to_owned(),
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        other => other.to_string(),
    }
}

fn shortened(expr: &Sql) -> String {
    expr.to_string().chars().take(80).collect()
}
