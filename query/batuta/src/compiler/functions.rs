//! Compiles `fn`, `loop` and `recur`.

use std::mem;

use super::bindings::Binder;
use super::{Compiler, Loop, Position, Scope, Target, index, parts};
use crate::bytecode::{Arity, Op, Register, Window};
use crate::error::{Result, error};
use crate::value::Value;

impl Compiler<'_> {
    pub(super) fn function(&mut self, forms: &[Value], to: Register) -> Result<()> {
        let name = forms.first().and_then(Value::as_symbol).filter(|name| *name.text != *"::");
        let forms = &forms[usize::from(name.is_some())..];
        self.outer.push(mem::take(&mut self.scope));
        self.scope.function.name = name.map(|name| name.text.split_name().1.into());
        if matches!(forms.first(), Some(Value::List(_))) {
            for form in forms {
                let forms = parts(form, self.meter)?;
                self.located(form, |this| this.arity(&forms))?;
            }
        } else {
            self.arity(forms)?;
        }
        let outer = self.outer.pop().expect("the enclosing scope was pushed above");
        let Scope { mut function, captures, .. } = mem::replace(&mut self.scope, outer);
        function.arities.sort_by_key(|arity| arity.is_variadic);
        let function = self.finish(function)?;

        let head = self.window_head(to)?;
        let mut last = head;
        for name in &captures {
            last = self.allocate()?;
            self.local(name, last)?;
        }
        let nested = index(self.scope.function.nested.len())?;
        self.scope.function.nested.push(function);
        self.emit(Op::Closure(Window { head, count: last - head }, nested))?;
        self.copy(to, head)
    }

    pub(super) fn loop_form(
        &mut self,
        bindings: &Value,
        body: &[Value],
        target: Target,
    ) -> Result<()> {
        let forms = parts(bindings, self.meter)?;
        let bound = self.bind_all(&forms)?;
        let position =
            if target.position == Position::Inner { Position::LoopTail } else { target.position };
        let outer = self.start_loop(&bound)?;
        self.body(body, Target { position, ..target })?;
        self.scope.innermost_loop = outer;
        Ok(())
    }

    pub(super) fn recur(&mut self, arguments: &[Value], target: Target) -> Result<()> {
        let Loop { start, registers } = self.scope.innermost_loop.clone();
        if target.position == Position::Inner {
            return Err(error!(
                Compile,
                "recur must be the last expression of a loop or a function"
            ));
        }
        if arguments.len() != registers.len() {
            let (expected, found) = (registers.len(), arguments.len());
            return Err(error!(Compile, "recur needs {expected} arguments, but has {found}"));
        }
        // All arguments are evaluated before the first assignment, because they can read any of the loop's variables.
        let mut copies = Vec::new();
        for (form, to) in arguments.iter().zip(registers) {
            if self.register_of(form) != Some(to) {
                copies.push(Op::Copy(to, self.temporary(form)?));
            }
        }
        copies.into_iter().chain([Op::Loop(start)]).try_for_each(|op| self.emit(op))
    }

    pub(super) fn emit_return(&mut self, result: Register) -> Result<()> {
        if let Some(annotation) = self.scope.result {
            self.emit(Op::Check(result, annotation))?;
        }
        self.emit(Op::Return(result))
    }

    /// Compiles `:: [types -> type]? [parameters] (-> type)? body…`.
    fn arity(&mut self, forms: &[Value]) -> Result<()> {
        let (signature, forms) = match forms {
            [marker, signature, rest @ ..] if marker.is_marker("::") => {
                (Some(parts(signature, self.meter)?), rest)
            }
            _ => (None, forms),
        };
        let (parameters, mut result, body) = match forms {
            [Value::Vector(_), arrow, result, body @ ..] if arrow.is_marker("->") => {
                (&forms[0], Some(result), body)
            }
            [Value::Vector(_), body @ ..] => (&forms[0], None, body),
            _ => return Err(error!(Compile, "a function needs a vector of parameters")),
        };
        let parameters = parts(parameters, self.meter)?;
        let (mut bound, is_variadic) = self.parameters(&parameters)?;
        match signature.as_deref() {
            None => {}
            Some([types @ .., arrow, last])
                if arrow.is_marker("->") && types.len() == bound.len() =>
            {
                for ((binder, _), annotation) in bound.iter_mut().zip(types) {
                    binder.annotation = Some(annotation);
                }
                result = Some(last);
            }
            Some(_) => {
                return Err(error!(
                    Compile,
                    "expected a type for each parameter, -> and a result type"
                ));
            }
        }
        let arity = Arity {
            required: bound.len() - usize::from(is_variadic),
            is_variadic,
            entry: self.here(),
        };
        let clashes = |other: &Arity| {
            other.is_variadic == is_variadic && (is_variadic || other.required == arity.required)
        };
        if self.scope.function.arities.iter().any(clashes) {
            return Err(error!(Compile, "two parameter lists accept the same number of arguments"));
        }
        self.scope.function.arities.push(arity);
        self.scope.result = result.map(|form| self.annotation(None, form)).transpose()?;
        self.start_loop(&bound)?;
        // The check of a result comes after the last call, which therefore cannot be a tail call.
        let position = if result.is_some() { Position::LoopTail } else { Position::FunctionTail };
        let to = self.allocate()?;
        self.body(body, Target { to, position })?;
        (self.scope.locals, self.scope.free) = (Vec::new(), 0);
        self.emit_return(to)
    }

    /// Allocates the registers of the parameters. Also returns whether the last one follows `&`.
    fn parameters<'a>(
        &mut self,
        mut forms: &'a [Value],
    ) -> Result<(Vec<(Binder<'a>, Register)>, bool)> {
        let (mut bound, mut required) = (Vec::new(), None);
        while let Some(binder) = Binder::take(&mut forms) {
            if binder.pattern.is_marker("&") && required.is_none() {
                required = Some(bound.len());
            } else {
                bound.push((binder, self.allocate()?));
            }
        }
        if required.is_some_and(|required| required + 1 != bound.len()) {
            return Err(error!(Compile, "exactly one parameter must follow &"));
        }
        Ok((bound, required.is_some()))
    }

    /// Makes the next instruction the target of `recur`, and binds the variables there. Returns the previous target.
    fn start_loop(&mut self, bound: &[(Binder<'_>, Register)]) -> Result<Loop> {
        let inner = Loop { start: self.here(), registers: bound.iter().map(|it| it.1).collect() };
        bound.iter().try_for_each(|(binder, register)| self.bind_checked(*binder, *register))?;
        Ok(mem::replace(&mut self.scope.innermost_loop, inner))
    }
}
