//! Binds expressions, and infers their types. A type error is reported only if no value could avoid it.

use super::projection::aggregate_function;
use super::{Binder, Variable, check_arity};
use crate::error::{Error, ErrorClass, Result};
use crate::plan::{Expr, Slot};
use crate::run::functions;
use crate::syntax::{
    self, Arithmetic, Clause, ClauseKind, Form, Iteration, Match, Operator, Pattern, Subquery,
};
use crate::temporal;
use crate::typing::Type;
use crate::value::{Name, Value};

type Typed = (Expr, Type);

impl Binder<'_> {
    pub(super) fn expression(&mut self, expr: &syntax::Expr) -> Result<Typed> {
        let bound = match self.computed(expr)? {
            Some(variable) => Ok(self.read(variable)),
            None => self.form(expr),
        };
        bound.map_err(|error| error.at(expr.at.0))
    }

    /// Binds an expression that must be able to have a type.
    pub(super) fn typed(&mut self, expr: &syntax::Expr, expected: Type) -> Result<Expr> {
        let (bound, found) = self.expression(expr)?;
        check(found, expected).map(|()| bound).map_err(|error| error.at(expr.at.0))
    }

    /// Binds an expression in a place that takes a boolean. Only there can a pattern stand for its existence.
    pub(super) fn condition(&mut self, expr: &syntax::Expr) -> Result<Expr> {
        match &expr.form {
            Form::Pattern(pattern) => self.pattern_condition(pattern, expr),
            _ => self.typed(expr, Type::BOOLEAN),
        }
    }

    pub(super) fn read(&mut self, variable: Variable) -> Typed {
        self.usage.reads.insert(variable.slot);
        (Expr::Slot(variable.slot), variable.value_type)
    }

    /// Returns the variable with this name, if there is one.
    pub(super) fn find(&self, name: &Name) -> Result<Option<Variable>> {
        let found = self.scope.get(name).copied();
        if found.is_none() && self.grouping.ungrouped.contains_key(name) {
            let message =
                format!("`{name}` is used next to an aggregate, but is not a grouping key");
            return Err(Error::syntax("AmbiguousAggregationExpression", message));
        }
        Ok(found)
    }

    fn lookup(&self, name: &Name) -> Result<Variable> {
        self.find(name)?.ok_or_else(|| {
            Error::syntax("UndefinedVariable", format_args!("the variable `{name}` is not defined"))
        })
    }

    /// Returns the variable that holds the value of an expression for each group.
    fn computed(&mut self, expr: &syntax::Expr) -> Result<Option<Variable>> {
        self.spend(self.grouping.computed.len())?;
        let found = self.grouping.computed.iter().find(|it| it.0 == *expr).map(|it| it.1);
        Ok(found.filter(|_| !self.grouping.locals.iter().any(|name| expr.may_use(name))))
    }

    fn form(&mut self, expr: &syntax::Expr) -> Result<Typed> {
        let operands = &expr.operands[..];
        match &expr.form {
            Form::Literal(value) => Ok((Expr::Literal(value.clone()), value.kind())),
            // The types of the result columns must not depend on the values of the parameters.
            Form::Parameter(name) => match self.environment.parameters.get(name) {
                Some(value) => Ok((Expr::Literal(value.clone()), Type::ANY)),
                None => Err(Error::new(
                    ErrorClass::ParameterMissing,
                    "MissingParameter",
                    format_args!("the parameter ${name} has no value"),
                )),
            },
            Form::Variable(name) => Ok(self.read(self.lookup(name)?)),
            Form::Operator(operator) => self.operator(operator, operands),
            Form::Call { name, .. } if aggregate_function(name).is_some() => {
                self.operands(operands)?;
                let message = "an aggregate function cannot be used here";
                Err(Error::syntax("InvalidAggregation", message))
            }
            Form::Call { is_distinct: true, .. } => Err(Error::syntax(
                "InvalidAggregation",
                "only an aggregate function takes DISTINCT",
            )),
            Form::Call { name, .. } => self.call(name, operands),
            Form::Iteration(iteration, name) => self.iteration(*iteration, name, operands),
            Form::Reduce { accumulator, variable } => self.reduce(accumulator, variable, operands),
            Form::Pattern(_) => Err(Error::syntax(
                "UnexpectedSyntax",
                "a pattern is only a condition; use EXISTS {…}, COUNT {…} or a comprehension",
            )),
            Form::Subquery(kind, clauses) => self.subquery(*kind, clauses, &operands[0]),
        }
    }

    fn operands(&mut self, operands: &[syntax::Expr]) -> Result<(Vec<Expr>, Vec<Type>)> {
        operands.iter().map(|it| self.expression(it)).collect()
    }

    fn operator(&mut self, operator: &Operator, operands: &[syntax::Expr]) -> Result<Typed> {
        let is_condition = |index: usize| match operator {
            Operator::And | Operator::Or | Operator::Xor | Operator::Not => true,
            Operator::Case => index.is_multiple_of(2) && index + 1 < operands.len(),
            _ => false,
        };
        let bound = operands.iter().enumerate().map(|(index, it)| match it {
            _ if is_condition(index) => Ok((self.condition(it)?, Type::BOOLEAN)),
            _ => self.expression(it),
        });
        let (bound, types): (Vec<_>, Vec<_>) = bound.collect::<Result<_>>()?;
        let result = self.result_type(operator, &types)?;
        let constant = |it: &Expr| if let Expr::Literal(it) = it { Some(it.clone()) } else { None };
        if *operator == Operator::List
            && let Some(items) = bound.iter().map(constant).collect::<Option<Vec<_>>>()
        {
            return Ok((Expr::Literal(Value::list(items)?), result));
        }
        Ok((Expr::Operator(operator.clone(), bound), result))
    }

    fn result_type(&self, operator: &Operator, types: &[Type]) -> Result<Type> {
        let union =
            |types: &mut dyn Iterator<Item = &Type>| types.fold(Type::NULL, |all, it| all | *it);
        let branches = |first| union(&mut types.iter().skip(first).step_by(2).chain(types.last()));
        Ok(match operator {
            Operator::Arithmetic(arithmetic) => arithmetic_type(*arithmetic, types[0], types[1])?,
            Operator::Negate | Operator::Identity => {
                check(types[0], Type::NUMBER | Type::TEMPORAL).map(|()| types[0])?
            }
            Operator::In => check(types[1], Type::LIST).map(|()| Type::BOOLEAN)?,
            Operator::HasLabel(_) => check(types[0], Type::ENTITY).map(|()| Type::BOOLEAN)?,
            Operator::Property(key) => self.property_type(types[0], key)?,
            Operator::Subscript if types[0].is(Type::LIST) => types[0].element(),
            Operator::Subscript => Type::ANY,
            Operator::Slice => types[0].element().list(),
            Operator::List => union(&mut types.iter()).list(),
            Operator::Map(_) => Type::MAP,
            Operator::Case => branches(1),
            Operator::SimpleCase => branches(2),
            Operator::Coalesce => union(&mut types.iter()),
            _ => Type::BOOLEAN,
        })
    }

    fn property_type(&self, subject: Type, key: &Name) -> Result<Type> {
        if !subject.may_be(Type::RECORD | Type::TEMPORAL) {
            let class = if subject == Type::PATH { ErrorClass::Syntax } else { ErrorClass::Type };
            let message = format!("{subject} has no properties");
            return Err(Error::new(class, "InvalidArgumentType", message));
        }
        let known = self.environment.property_types.get(key).filter(|_| subject.is(Type::ENTITY));
        Ok(known.copied().unwrap_or(Type::ANY))
    }

    fn call(&mut self, name: &Name, arguments: &[syntax::Expr]) -> Result<Typed> {
        if &**name == "coalesce" {
            check_arity(name, arguments.len(), 1..=usize::MAX)?;
            return self.operator(&Operator::Coalesce, arguments);
        }
        if &**name == "exists" {
            check_arity(name, arguments.len(), 1..=1)?;
            return match arguments[0].form {
                Form::Pattern(_) => Ok((self.condition(&arguments[0])?, Type::BOOLEAN)),
                _ => self.operator(&Operator::IsNotNull, arguments),
            };
        }
        if temporal::is_function(name) {
            let call = Expr::TemporalCall(Name::clone(name), self.operands(arguments)?.0);
            return Ok((call, Type::TEMPORAL));
        }
        let function = functions::find(name).ok_or_else(|| {
            Error::syntax("UnknownFunction", format_args!("there is no function `{name}`"))
        })?;
        check_arity(name, arguments.len(), function.required..=function.inputs.len())?;
        let (bound, types) = self.operands(arguments)?;
        types.iter().zip(function.inputs).try_for_each(|(found, it)| check(*found, *it))?;
        self.usage.is_random |= &**name == "rand";
        Ok((Expr::Call(function, bound), function.result_type(&types)))
    }

    /// Binds something that has an additional variable, which hides any other with its name.
    fn with_local<T>(
        &mut self,
        name: &Name,
        value_type: Type,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(Slot, T)> {
        let variable = self.variable(value_type);
        let hidden = self.scope.insert(Name::clone(name), variable);
        self.grouping.locals.push(Name::clone(name));
        let bound = bind(self)?;
        self.grouping.locals.pop();
        self.scope.remove(name);
        self.scope.extend(hidden.map(|it| (Name::clone(name), it)));
        Ok((variable.slot, bound))
    }

    /// Binds a list, and returns the type of its elements.
    fn iterated(&mut self, list: &syntax::Expr) -> Result<Typed> {
        let (list, found) = self.expression(list)?;
        check(found, Type::LIST).map(|()| (list, found.element()))
    }

    fn iteration(
        &mut self,
        kind: Iteration,
        name: &Name,
        operands: &[syntax::Expr],
    ) -> Result<Typed> {
        let (list, element) = self.iterated(&operands[0])?;
        let (slot, (condition, (result, result_type))) = self.with_local(name, element, |it| {
            Ok((it.condition(&operands[1])?, it.expression(&operands[2])?))
        })?;
        let value_type =
            if kind == Iteration::Collect { result_type.list() } else { Type::BOOLEAN };
        Ok((Expr::Iteration(kind, slot, vec![list, condition, result]), value_type))
    }

    fn reduce(
        &mut self,
        accumulator: &Name,
        name: &Name,
        operands: &[syntax::Expr],
    ) -> Result<Typed> {
        let ((list, element), (first, _)) =
            (self.iterated(&operands[0])?, self.expression(&operands[1])?);
        let (accumulator, (variable, (next, _))) =
            self.with_local(accumulator, Type::ANY, |it| {
                it.with_local(name, element, |it| it.expression(&operands[2]))
            })?;
        Ok((Expr::Reduce { accumulator, variable, operands: vec![list, first, next] }, Type::ANY))
    }

    fn pattern_condition(&mut self, pattern: &Pattern, expr: &syntax::Expr) -> Result<Expr> {
        for element in pattern.nodes.iter().chain(pattern.edges.iter().map(|it| &it.element)) {
            if let Some(name) = &element.variable {
                self.lookup(name).map_err(|error| error.at(element.at.0))?;
            }
        }
        let matching =
            Match { patterns: vec![pattern.clone()], condition: None, is_optional: false };
        let clause = Clause { kind: ClauseKind::Match(matching), at: expr.at };
        let result = syntax::Expr::leaf(Form::Literal(Value::Null), expr.at);
        Ok(self.subquery(Subquery::Exists, &[clause], &result)?.0)
    }

    fn subquery(
        &mut self,
        kind: Subquery,
        clauses: &[Clause],
        result: &syntax::Expr,
    ) -> Result<Typed> {
        self.spend(self.scope.len())?;
        let (scope, open) = (self.scope.clone(), std::mem::take(&mut self.open));
        let outer = self.outer.replace(scope.clone());
        // The subquery can define variables that have the names of those in the computed expressions.
        let computed = std::mem::take(&mut self.grouping.computed);
        self.clauses(clauses)?;
        let (result, result_type) = self.expression(result)?;
        (self.scope, self.outer, self.grouping.computed) = (scope, outer, computed);
        let steps = std::mem::replace(&mut self.open, open).steps;
        let value_type = match kind {
            Subquery::Collect => result_type.list(),
            Subquery::Count => Type::INTEGER,
            Subquery::Exists => Type::BOOLEAN,
        };
        Ok((Expr::Subquery(kind, steps, Box::new(result)), value_type))
    }
}

pub(super) fn check(found: Type, expected: Type) -> Result<()> {
    if found.may_be(expected) {
        return Ok(());
    }
    Err(Error::syntax(
        "InvalidArgumentType",
        format_args!("expected {expected}, but found {found}"),
    ))
}

fn arithmetic_type(arithmetic: Arithmetic, left: Type, right: Type) -> Result<Type> {
    use Arithmetic::{Add, Divide, Multiply, Power, Subtract};
    let both = |first, second| left.overlaps(first) && right.overlaps(second);
    let either = |first, second| both(first, second) || both(second, first);
    let element = |it: Type| if it.is(Type::LIST) { it.element() } else { it | it.element() };
    let rules = [
        (both(Type::INTEGER, Type::INTEGER) && arithmetic != Power, Type::INTEGER),
        (
            either(if arithmetic == Power { Type::NUMBER } else { Type::FLOAT }, Type::NUMBER),
            Type::FLOAT,
        ),
        (arithmetic == Add && either(Type::STRING, Type::STRING | Type::NUMBER), Type::STRING),
        (
            arithmetic == Add && either(Type::LIST, Type::ANY),
            (element(left) | element(right)).list(),
        ),
        (
            matches!(arithmetic, Add | Subtract) && both(Type::TEMPORAL, Type::TEMPORAL),
            Type::TEMPORAL,
        ),
        (
            matches!(arithmetic, Multiply | Divide) && either(Type::TEMPORAL, Type::NUMBER),
            Type::TEMPORAL,
        ),
    ];
    let result = rules.into_iter().filter(|it| it.0).fold(Type::NULL, |all, it| all | it.1);
    if result == Type::NULL && left != Type::NULL && right != Type::NULL {
        let message = format!("the operator cannot combine {left} with {right}");
        return Err(Error::syntax("InvalidArgumentType", message));
    }
    Ok(result)
}
