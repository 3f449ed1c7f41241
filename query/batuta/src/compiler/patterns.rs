//! Compiles `match`. Each clause is a series of tests that jump to the next clause when they fail.

use super::bindings::Binder;
use super::{Compiler, Target, parts};
use crate::builtins::{self, BinaryFn};
use crate::bytecode::{Op, Register};
use crate::error::{Result, error};
use crate::value::Value;

/// The jumps that are taken if a value does not match.
type Failures = Vec<u16>;

impl Compiler<'_> {
    /// Compiles clauses of the form `pattern (:: type)? (when guard)? ->? expression`.
    pub(super) fn match_form(
        &mut self,
        value: &Value,
        mut clauses: &[Value],
        target: Target,
    ) -> Result<()> {
        let (from, mut successes) = (self.operand(value)?, Vec::new());
        while let Some(binder) = Binder::take(&mut clauses) {
            let mut failures = Failures::new();
            self.scoped(|this| {
                this.test(binder, from, &mut failures)?;
                if let [marker, guard, rest @ ..] = clauses
                    && marker.is_marker("when")
                {
                    let holds = this.scoped(|this| this.operand(guard))?;
                    failures.push(this.jump(Op::JumpUnless(holds, 0))?);
                    clauses = rest;
                }
                clauses =
                    &clauses[usize::from(clauses.first().is_some_and(|it| it.is_marker("->")))..];
                let missing = || error!(Compile, "the pattern {} has no result", binder.pattern);
                this.expression(clauses.split_off_first().ok_or_else(missing)?, target)
            })?;
            successes.push(self.jump(Op::Jump(0))?);
            self.land_all(failures);
        }
        self.emit(Op::Unary(target.to, from, |value, _| {
            Err(error!(Panic, "no clause matches {value}"))
        }))?;
        self.land_all(successes);
        Ok(())
    }

    fn test(&mut self, binder: Binder<'_>, from: Register, failures: &mut Failures) -> Result<()> {
        let Binder { pattern, annotation } = binder;
        self.located(pattern, |this| {
            if let Some(form) = annotation {
                let annotation = this.annotation(None, form)?;
                this.require(failures, |_, to| Ok(Op::HasType(to, from, annotation)))?;
            }
            match pattern {
                _ if pattern.is_marker("_") => Ok(()),
                Value::Symbol(_) => this.name(pattern, from),
                Value::Vector(_) => this.test_sequence(pattern, from, failures),
                Value::Map(map) => {
                    this.require(failures, |_, to| {
                        Ok(Op::Test(to, from, builtins::predicate("map?")))
                    })?;
                    map.entries()
                        .try_for_each(|entry| this.test_entry(entry.into(), from, failures))
                }
                Value::List(list) if !list.is_empty() => this.test_form(pattern, from, failures),
                _ => this.compare(builtins::is_equal, from, pattern, failures),
            }
        })
    }

    fn test_sequence(
        &mut self,
        pattern: &Value,
        from: Register,
        failures: &mut Failures,
    ) -> Result<()> {
        let all = parts(pattern, self.meter)?;
        let (mut forms, rest) = match &*all {
            [forms @ .., marker, rest] if marker.is_marker("&") => (forms, Some(rest)),
            forms => (forms, None),
        };
        let binders: Vec<_> = std::iter::from_fn(|| Binder::take(&mut forms)).collect();
        let has_length: BinaryFn = match rest {
            None => |value, len, _| Ok((length(value) == Some(len.as_int()?)).into()),
            Some(_) => |value, len, _| Ok((length(value) >= Some(len.as_int()?)).into()),
        };
        self.compare(has_length, from, &binders.len().into(), failures)?;
        for (position, binder) in binders.iter().enumerate() {
            let element = self.derive(builtins::element, from, &position.into())?;
            self.test(*binder, element, failures)?;
        }
        let Some(pattern) = rest else { return Ok(()) };
        let rest = self.derive(builtins::nthrest, from, &binders.len().into())?;
        self.test(Binder { pattern, annotation: None }, rest, failures)
    }

    fn test_entry(
        &mut self,
        [key, pattern]: [&Value; 2],
        from: Register,
        failures: &mut Failures,
    ) -> Result<()> {
        self.compare(builtins::contains, from, key, failures)?;
        let value = self.derive(builtins::get, from, key)?;
        self.test(Binder { pattern, annotation: None }, value, failures)
    }

    fn test_form(&mut self, form: &Value, from: Register, failures: &mut Failures) -> Result<()> {
        match &*parts(form, self.meter)? {
            [head, literal] if head.is_marker("quote") => {
                self.compare(builtins::is_equal, from, literal, failures)
            }
            [head, pattern] if head.is_marker("Ok") || head.is_marker("Error") => {
                let (test, key) =
                    if head.is_marker("Ok") { ("ok?", "ok") } else { ("error?", "error") };
                self.require(failures, |_, to| Ok(Op::Test(to, from, builtins::predicate(test))))?;
                self.test_entry([&Value::keyword(key), pattern], from, failures)
            }
            [head, alternatives @ ..] if head.is_marker("or") => {
                let mut successes = Vec::new();
                for pattern in alternatives {
                    let (mut next, locals) = (Failures::new(), self.scope.locals.len());
                    self.scoped(|this| {
                        this.test(Binder { pattern, annotation: None }, from, &mut next)?;
                        let binds = this.scope.locals.len() > locals;
                        if binds {
                            Err(error!(Compile, "an or pattern cannot bind names"))
                        } else {
                            Ok(())
                        }
                    })?;
                    successes.push(self.jump(Op::Jump(0))?);
                    self.land_all(next);
                }
                failures.push(self.jump(Op::Jump(0))?);
                self.land_all(successes);
                Ok(())
            }
            _ => Err(error!(Compile, "{form} is not a pattern")),
        }
    }

    /// Fails unless a function of the register and the constant is true.
    fn compare(
        &mut self,
        holds: BinaryFn,
        from: Register,
        constant: &Value,
        failures: &mut Failures,
    ) -> Result<()> {
        self.require(failures, |this, to| {
            this.constant(constant, to).map(|()| Op::Binary(to, from, to, holds))
        })
    }

    /// Fails unless an instruction yields true in the register that it is given.
    fn require(
        &mut self,
        failures: &mut Failures,
        test: impl FnOnce(&mut Self, Register) -> Result<Op>,
    ) -> Result<()> {
        let to = self.scoped(Self::allocate)?;
        let op = test(self, to)?;
        self.emit(op)?;
        failures.push(self.jump(Op::JumpUnless(to, 0))?);
        Ok(())
    }

    fn land_all(&mut self, jumps: Vec<u16>) {
        for jump in jumps {
            self.land(jump);
        }
    }
}

fn length(value: &Value) -> Option<i64> {
    value.elements()?.len().try_into().ok()
}
