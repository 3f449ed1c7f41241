//! Parses expressions and aggregates.

use super::Parser;
use super::lexer::Token;
use super::pattern::combine;
use crate::algebra::{Aggregate, Expression, SetFunction};
use crate::evaluation::function::{COMPARISONS, FUNCTIONS, Function};
use crate::term::XSD;
use crate::value::cast::is_cast_target;
use crate::value::number::Operator;
use crate::{Error, Result};

const AGGREGATES: [(&str, SetFunction); 7] = [
    ("COUNT", SetFunction::Count),
    ("SUM", SetFunction::Sum),
    ("AVG", SetFunction::Average),
    ("MIN", SetFunction::Min),
    ("MAX", SetFunction::Max),
    ("SAMPLE", SetFunction::Sample),
    ("GROUP_CONCAT", SetFunction::Concat(String::new())),
];

impl Parser<'_> {
    /// Parses something in which aggregates are allowed or not.
    pub(super) fn with_aggregates<T>(
        &mut self,
        are_allowed: bool,
        parse: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let before = std::mem::replace(&mut self.scope.allows_aggregates, are_allowed);
        let parsed = parse(self);
        self.scope.allows_aggregates = before;
        parsed
    }

    pub(super) fn is_constraint(&self) -> bool {
        self.is_iri()
            || ["(", "NOT", "EXISTS"].iter().any(|it| self.is(it))
            || FUNCTIONS.iter().any(|it| self.is(it.0))
            || AGGREGATES.iter().any(|it| self.is(it.0))
    }

    /// Parses an expression in parentheses, or a call.
    pub(super) fn constraint(&mut self) -> Result<Expression> {
        if self.is_iri() {
            let iri = self.iri()?;
            self.cast(iri.text())
        } else if self.is_constraint() {
            self.primary()
        } else {
            self.expected("`(` or a function")
        }
    }

    pub(super) fn expression(&mut self) -> Result<Expression> {
        let call = |function| move |arguments| Expression::Call(function, arguments);
        let conjunction =
            |it: &mut Self| Ok(combine(it.separated("&&", Self::comparison)?, call(Function::And)));
        Ok(combine(self.separated("||", conjunction)?, call(Function::Or)))
    }

    fn comparison(&mut self) -> Result<Expression> {
        let left = self.sum()?;
        if let Some((_, function)) = COMPARISONS.iter().find(|it| self.is(it.0)) {
            self.advance()?;
            return Ok(Expression::Call(*function, vec![left, self.sum()?]));
        }
        let function = if self.eat("NOT")? { Function::NotIn } else { Function::In };
        if function == Function::In && !self.is("IN") {
            return Ok(left);
        }
        self.expect("IN")?;
        Ok(Expression::Call(function, [left].into_iter().chain(self.arguments()?).collect()))
    }

    fn sum(&mut self) -> Result<Expression> {
        let (first, mut rest) = (self.product()?, Vec::new());
        loop {
            let operator = match self.token {
                // In `?a -1`, the sign belongs to the number.
                Token::Number(text, _) if text.starts_with(['+', '-']) => Operator::Add,
                Token::Word("+") => self.advance().map(|_| Operator::Add)?,
                Token::Word("-") => self.advance().map(|_| Operator::Subtract)?,
                _ => return Ok(chain(first, rest)),
            };
            rest.push((operator, self.product()?));
        }
    }

    fn product(&mut self) -> Result<Expression> {
        let (first, mut rest) = (self.unary()?, Vec::new());
        while let Token::Word(symbol @ ("*" | "/")) = self.token {
            self.advance()?;
            let operator = if symbol == "*" { Operator::Multiply } else { Operator::Divide };
            rest.push((operator, self.unary()?));
        }
        Ok(chain(first, rest))
    }

    fn unary(&mut self) -> Result<Expression> {
        let function = match self.token {
            Token::Word("!") => Function::Not,
            Token::Word("+") => Function::Plus,
            Token::Word("-") => Function::Negate,
            _ => return self.primary(),
        };
        self.advance()?;
        Ok(Expression::Call(function, vec![self.primary()?]))
    }

    fn primary(&mut self) -> Result<Expression> {
        if self.is("(") {
            return self.enclosed(["(", ")"], Self::expression);
        }
        if self.is_variable() {
            return self.variable().map(Expression::variable);
        }
        match self.constant()? {
            Some(term) if term.is_iri() && self.is("(") => self.cast(term.text()),
            Some(term) => Ok(Expression::constant(term)),
            None => self.call(),
        }
    }

    fn call(&mut self) -> Result<Expression> {
        let is_negated = self.eat("NOT")?;
        if is_negated || self.is("EXISTS") {
            self.expect("EXISTS")?;
            let exists = Expression::Exists(self.group()?.into());
            return Ok(if is_negated {
                Expression::Call(Function::Not, vec![exists])
            } else {
                exists
            });
        }
        if let Some((_, function)) = AGGREGATES.into_iter().find(|it| self.is(it.0)) {
            return self.aggregate(function);
        }
        let Some((name, function, counts)) = FUNCTIONS.iter().find(|it| self.is(it.0)) else {
            return self.expected("an expression");
        };
        let position = self.span.start;
        self.advance()?;
        let arguments = if *function == Function::Bound {
            vec![Expression::variable(self.enclosed(["(", ")"], Self::variable)?)]
        } else {
            self.arguments()?
        };
        if !counts.contains(&arguments.len()) {
            return Err(
                self.error_at(position, format_args!("wrong number of arguments for {name}"))
            );
        }
        Ok(Expression::Call(*function, arguments))
    }

    /// Parses the arguments of a function that an IRI names. Only casts are defined.
    fn cast(&mut self, iri: &str) -> Result<Expression> {
        let (position, mut arguments) = (self.span.start, self.arguments()?);
        let name = iri.strip_prefix(XSD).filter(|it| is_cast_target(it));
        let name = name.ok_or_else(|| Error::Unsupported(format!("the function <{iri}>")))?;
        if arguments.len() != 1 {
            return Err(self.error_at(position, "a cast has one argument"));
        }
        arguments.push(Expression::constant(crate::term::Term::string(name)));
        Ok(Expression::Call(Function::Cast, arguments))
    }

    fn arguments(&mut self) -> Result<Vec<Expression>> {
        self.enclosed(["(", ")"], |parser| {
            if parser.is(")") { Ok(Vec::new()) } else { parser.separated(",", Self::expression) }
        })
    }

    /// Parses an aggregate, and returns the variable that receives its value.
    fn aggregate(&mut self, mut function: SetFunction) -> Result<Expression> {
        if !self.scope.allows_aggregates {
            return Err(self.error("an aggregate is not allowed here"));
        }
        self.advance()?;
        let (is_distinct, argument) = self.enclosed(["(", ")"], |parser| {
            let is_distinct = parser.eat("DISTINCT")?;
            if function == SetFunction::Count && parser.eat("*")? {
                return Ok((is_distinct, None));
            }
            let argument = parser.with_aggregates(false, Self::expression)?;
            if let SetFunction::Concat(separator) = &mut function {
                *separator = parser.separator()?;
            }
            Ok((is_distinct, Some(argument)))
        })?;
        let result = self.unnamed_slot()?;
        self.scope.aggregates.push(Aggregate { function, argument, is_distinct, result });
        Ok(Expression::variable(result))
    }

    fn separator(&mut self) -> Result<String> {
        if !self.eat(";")? {
            return Ok(" ".to_owned());
        }
        self.expect("SEPARATOR")?;
        self.expect("=")?;
        let Token::String(text) = self.token.clone() else { return self.expected("a string") };
        self.advance().map(|_| text)
    }
}

fn chain(first: Expression, rest: Vec<(Operator, Expression)>) -> Expression {
    if rest.is_empty() { first } else { Expression::Arithmetic(first.into(), rest) }
}
