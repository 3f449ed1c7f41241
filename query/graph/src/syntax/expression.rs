//! Parses expressions by precedence climbing.

use std::num::IntErrorKind;

use super::lexer::TokenKind;
use super::parser::Parser;
use super::{
    Arithmetic, COUNT_ROWS, Clause, ClauseKind, Comparison, Expr, Form, Iteration, Operator,
    Position, Subquery,
};
use crate::error::{Error, Result};
use crate::value::{Name, Value};

// The levels of precedence. A higher level binds more tightly.
const OR: u8 = 1;
const XOR: u8 = 2;
const AND: u8 = 3;
const NOT: u8 = 4;
const COMPARISON: u8 = 5;
const PREDICATE: u8 = 6;
const SUM: u8 = 7;
const PRODUCT: u8 = 8;
const POWER: u8 = 9;
const SIGN: u8 = 10;

const QUANTIFIERS: [(&str, Iteration); 4] = [
    ("all (", Iteration::All),
    ("any (", Iteration::Any),
    ("none (", Iteration::None),
    ("single (", Iteration::Single),
];

impl Parser<'_> {
    pub(super) fn expression(&mut self) -> Result<Expr> {
        self.operand(OR)
    }

    pub(super) fn literal(&self, value: Value) -> Expr {
        Expr::leaf(Form::Literal(value), self.position())
    }

    /// Parses an expression whose operators have at least the level `lowest`.
    fn operand(&mut self, lowest: u8) -> Result<Expr> {
        self.nested(|parser| {
            let (mut left, mut previous) = (parser.prefixed()?, 0);
            while let Some((level, words, operator)) = parser.infix().filter(|it| it.0 >= lowest) {
                let at = parser.position();
                parser.next += words;
                if matches!(operator, Operator::IsNull | Operator::IsNotNull) {
                    left = parser.apply(operator, vec![left], at)?;
                } else if level == previous && level <= COMPARISON {
                    if let (Form::Operator(Operator::Compare(chain)), Operator::Compare(next)) =
                        (&mut left.form, operator)
                    {
                        chain.extend(next);
                    }
                    let right = parser.operand(level + 1)?;
                    left = parser.append(left, right)?;
                } else {
                    let right = parser.operand(level + 1)?;
                    left = parser.apply(operator, vec![left, right], at)?;
                }
                previous = level;
            }
            Ok(left)
        })
    }

    /// Returns the level, the number of tokens and the meaning of the operator that follows.
    fn infix(&self) -> Option<(u8, usize, Operator)> {
        let compare = |it| (COMPARISON, 1, Operator::Compare(vec![it]));
        let compute = |level, it| (level, 1, Operator::Arithmetic(it));
        Some(match self.peek().text {
            "=" => compare(Comparison::Equal),
            "<>" => compare(Comparison::NotEqual),
            "<" => compare(Comparison::Less),
            "<=" => compare(Comparison::LessOrEqual),
            ">" => compare(Comparison::Greater),
            ">=" => compare(Comparison::GreaterOrEqual),
            "+" => compute(SUM, Arithmetic::Add),
            "-" => compute(SUM, Arithmetic::Subtract),
            "*" => compute(PRODUCT, Arithmetic::Multiply),
            "/" => compute(PRODUCT, Arithmetic::Divide),
            "%" => compute(PRODUCT, Arithmetic::Modulo),
            "^" => compute(POWER, Arithmetic::Power),
            "=~" => (PREDICATE, 1, Operator::MatchesRegex),
            _ if self.peek().kind != TokenKind::Word => return None,
            _ if self.sees("OR") => (OR, 1, Operator::Or),
            _ if self.sees("XOR") => (XOR, 1, Operator::Xor),
            _ if self.sees("AND") => (AND, 1, Operator::And),
            _ if self.sees("IN") => (PREDICATE, 1, Operator::In),
            _ if self.sees("CONTAINS") => (PREDICATE, 1, Operator::Contains),
            _ if self.sees("STARTS WITH") => (PREDICATE, 2, Operator::StartsWith),
            _ if self.sees("ENDS WITH") => (PREDICATE, 2, Operator::EndsWith),
            _ if self.sees("IS NULL") => (PREDICATE, 2, Operator::IsNull),
            _ if self.sees("IS NOT NULL") => (PREDICATE, 3, Operator::IsNotNull),
            _ => return None,
        })
    }

    fn apply(&mut self, operator: Operator, operands: Vec<Expr>, at: Position) -> Result<Expr> {
        self.branch(Form::Operator(operator), operands, at)
    }

    fn prefixed(&mut self) -> Result<Expr> {
        let at = self.position();
        let (operator, level) = if self.accept("NOT") {
            (Operator::Not, NOT)
        } else if self.accept("+") {
            (Operator::Identity, SIGN)
        } else if !self.accept("-") {
            return self.labeled();
        } else if self.peek().kind == TokenKind::Number {
            // The least integer has no positive counterpart.
            return self.number("-");
        } else {
            (Operator::Negate, SIGN)
        };
        let operand = self.operand(level)?;
        self.apply(operator, vec![operand], at)
    }

    fn labeled(&mut self) -> Result<Expr> {
        let (subject, at) = (self.selection()?, self.position());
        let Some(labels) = self.after(":", |it| it.separated(":", Self::name))? else {
            return Ok(subject);
        };
        if labels.len() > 1 && !matches!(subject.form, Form::Variable(_)) {
            return Err(Error::unsupported("a test of several labels without a variable").at(at.0));
        }
        let test = |label| self.apply(Operator::HasLabel(label), vec![subject.clone()], at);
        let mut tests = labels.into_iter().map(test).collect::<Result<Vec<_>>>()?;
        if tests.len() == 1 { Ok(tests.remove(0)) } else { self.apply(Operator::And, tests, at) }
    }

    /// Parses an atom with its properties and subscripts.
    pub(super) fn selection(&mut self) -> Result<Expr> {
        let mut expr = self.atom()?;
        loop {
            let at = self.position();
            let (operator, operands) = if self.accept(".") {
                (Operator::Property(self.name()?), vec![expr])
            } else if self.accept("[") {
                let first =
                    if self.sees("..") { self.literal(0_i64.into()) } else { self.expression()? };
                let mut operands = vec![expr, first];
                let is_slice = self.accept("..");
                if is_slice {
                    let is_open = self.sees("]");
                    operands.push(if is_open {
                        self.literal(i64::MAX.into())
                    } else {
                        self.expression()?
                    });
                }
                self.expect("]")?;
                (if is_slice { Operator::Slice } else { Operator::Subscript }, operands)
            } else {
                return Ok(expr);
            };
            expr = self.apply(operator, operands, at)?;
        }
    }

    pub(super) fn atom(&mut self) -> Result<Expr> {
        let at = self.position();
        let form = match &self.peek().kind {
            TokenKind::Number => return self.number(""),
            TokenKind::String(text) => Form::Literal(Value::String(Name::clone(text))),
            TokenKind::Parameter(name) => Form::Parameter(Name::clone(name)),
            _ if self.sees("null") => Form::Literal(Value::Null),
            _ if self.sees("true") || self.sees("false") => Form::Literal(self.sees("true").into()),
            TokenKind::Word | TokenKind::QuotedName(_) => return self.named(at),
            _ => return self.bracketed(at),
        };
        self.next += 1;
        Ok(Expr::leaf(form, at))
    }

    fn number(&mut self, sign: &str) -> Result<Expr> {
        let value = parse_number(sign, self.peek().text).map_err(|it| it.at(self.position().0))?;
        let literal = self.literal(value);
        self.next += 1;
        Ok(literal)
    }

    fn bracketed(&mut self, at: Position) -> Result<Expr> {
        let first = self.next + 1;
        if self.is_pattern(self.next) {
            self.subquery(|it| Ok(Expr::leaf(Form::Pattern(Box::new(it.pattern()?)), at)))
        } else if self.accept("(") {
            let inner = self.expression()?;
            self.expect(")").map(|()| inner)
        } else if self.accept("{") {
            let entry =
                |it: &mut Self| Ok((it.name()?, it.expect(":").and_then(|()| it.expression())?));
            let (keys, values) = self.until("}", entry)?.into_iter().unzip();
            self.apply(Operator::Map(keys), values, at)
        } else if !self.sees("[") {
            Err(self.expected("an expression"))
        } else if self.is_name(first) && self.is_at(first + 1, "IN") && !self.encloses(",") {
            self.next += 1;
            self.iteration(Iteration::Collect, at)
        } else if self.is_pattern(if self.is_at(first + 1, "=") { first + 2 } else { first })
            && self.encloses("|")
        {
            self.next += 1;
            self.subquery(|it| {
                let clause = Clause { kind: ClauseKind::Match(it.matching()?), at };
                let ((), result, ()) = (it.expect("|")?, it.expression()?, it.expect("]")?);
                it.branch(Form::Subquery(Subquery::Collect, vec![clause]), vec![result], at)
            })
        } else {
            self.next += 1;
            let items = self.until("]", Self::expression)?;
            self.apply(Operator::List, items, at)
        }
    }

    /// Parses an atom that begins with a name or keyword.
    fn named(&mut self, at: Position) -> Result<Expr> {
        let mut end = self.next + 1;
        while self.is_at(end, ".") && self.is_name(end + 1) {
            end += 2;
        }
        if self.accept("CASE") {
            self.case(at)
        } else if self.accept("count ( * )") {
            Ok(Expr::leaf(Form::Call { name: COUNT_ROWS.into(), is_distinct: false }, at))
        } else if self.accept("EXISTS {") {
            self.subquery(|it| it.braced_query(Subquery::Exists, at))
        } else if self.accept("COUNT {") {
            self.subquery(|it| it.braced_query(Subquery::Count, at))
        } else if let Some((_, iteration)) = QUANTIFIERS.iter().find(|it| self.accept(it.0)) {
            self.iteration(*iteration, at)
        } else if self.accept("reduce (") {
            self.reduce(at)
        } else if self.sees("shortestPath (") || self.sees("allShortestPaths (") {
            Err(Error::unsupported("a shortest path outside MATCH").at(at.0))
        } else if self.is_at(end, "(") {
            let (name, (), is_distinct) =
                (self.dotted_name()?, self.expect("(")?, self.accept("DISTINCT"));
            let arguments = self.until(")", Self::expression)?;
            self.branch(Form::Call { name, is_distinct }, arguments, at)
        } else {
            let variable = Expr::leaf(Form::Variable(self.name()?), at);
            if self.accept("{") { self.map_projection(variable) } else { Ok(variable) }
        }
    }

    fn case(&mut self, at: Position) -> Result<Expr> {
        let subject = (!self.sees("WHEN")).then(|| self.expression()).transpose()?;
        let operator = if subject.is_some() { Operator::SimpleCase } else { Operator::Case };
        self.expect("WHEN")?;
        let branch = |it: &mut Self| {
            Ok([it.expression()?, it.expect("THEN").and_then(|()| it.expression())?])
        };
        let branches = self.separated("WHEN", branch)?.into_iter().flatten();
        let default = self.after("ELSE", Self::expression)?.unwrap_or(self.literal(Value::Null));
        self.expect("END")?;
        self.apply(operator, subject.into_iter().chain(branches).chain([default]).collect(), at)
    }

    /// Parses a list comprehension or a quantifier after its opening bracket.
    fn iteration(&mut self, iteration: Iteration, at: Position) -> Result<Expr> {
        let (variable, (), list) = (self.name()?, self.expect("IN")?, self.expression()?);
        let mut result = Expr::leaf(Form::Variable(Name::clone(&variable)), at);
        let condition;
        if iteration == Iteration::Collect {
            condition = self.condition()?.unwrap_or(self.literal(true.into()));
            result = self.after("|", Self::expression)?.unwrap_or(result);
            self.expect("]")?;
        } else {
            ((), condition, ()) = (self.expect("WHERE")?, self.expression()?, self.expect(")")?);
        }
        self.branch(Form::Iteration(iteration, variable), vec![list, condition, result], at)
    }

    fn reduce(&mut self, at: Position) -> Result<Expr> {
        let (accumulator, (), first) = (self.name()?, self.expect("=")?, self.expression()?);
        let ((), variable, ()) = (self.expect(",")?, self.name()?, self.expect("IN")?);
        let (list, (), next) = (self.expression()?, self.expect("|")?, self.expression()?);
        self.expect(")")?;
        self.branch(Form::Reduce { accumulator, variable }, vec![list, first, next], at)
    }

    /// Parses the clauses or the patterns of a subquery after its opening brace.
    fn braced_query(&mut self, kind: Subquery, at: Position) -> Result<Expr> {
        let clauses = if self.sees("(") || self.is_at(self.next + 1, "=") {
            vec![Clause { kind: ClauseKind::Match(self.matching()?), at }]
        } else {
            self.clauses()?
        };
        if self.sees("UNION") {
            return Err(Error::unsupported("UNION in a subquery").at(self.position().0));
        }
        self.expect("}")?;
        self.branch(Form::Subquery(kind, clauses), vec![self.literal(Value::Null)], at)
    }

    /// Parses `variable {.key, key: value, other}` after its brace, as a map that is null if the variable is.
    fn map_projection(&mut self, variable: Expr) -> Result<Expr> {
        let at = variable.at;
        let entries = self.until("}", |it| {
            if it.sees(". *") {
                return Err(Error::unsupported("`.*` in a map projection").at(it.position().0));
            }
            let (is_property, key) = (it.accept("."), it.name()?);
            let value = if is_property {
                it.apply(Operator::Property(Name::clone(&key)), vec![variable.clone()], at)?
            } else {
                let shorthand = Expr::leaf(Form::Variable(Name::clone(&key)), at);
                it.after(":", Self::expression)?.unwrap_or(shorthand)
            };
            Ok((key, value))
        })?;
        let (keys, values) = entries.into_iter().unzip();
        let operands = vec![
            self.apply(Operator::IsNull, vec![variable], at)?,
            self.literal(Value::Null),
            self.apply(Operator::Map(keys), values, at)?,
        ];
        self.apply(Operator::Case, operands, at)
    }
}

fn parse_number(sign: &str, text: &str) -> Result<Value> {
    let invalid = || Error::syntax("InvalidNumberLiteral", "invalid number");
    let (digits, radix) = match text.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (digits, 16),
        Some(("0o", digits)) => (digits, 8),
        _ if text.contains(['.', 'e', 'E']) => {
            return match format!("{sign}{text}").parse::<f64>().map_err(|_| invalid())? {
                number if number.is_finite() => Ok(number.into()),
                _ => Err(Error::syntax("FloatingPointOverflow", "a float is too large")),
            };
        }
        // Older versions of Cypher read a leading zero as the mark of an octal number.
        Some(_) if text.starts_with('0') => return Err(invalid()),
        _ => (text, 10),
    };
    match i64::from_str_radix(&format!("{sign}{digits}"), radix) {
        Ok(number) => Ok(number.into()),
        Err(error)
            if matches!(error.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow)
                && digits.chars().all(|it| it.is_digit(radix)) =>
        {
            Err(Error::syntax("IntegerOverflow", "an integer exceeds 64 bits"))
        }
        Err(_) => Err(invalid()),
    }
}
