//! Compiles calls and collection literals.

use super::{Compiler, Position, Target};
use crate::builtins::{self, Body, Builtin};
use crate::bytecode::{Arguments, Callee, Op, Register, Relation, Shortcut, Window};
use crate::error::Result;
use crate::value::Value;

impl Compiler<'_> {
    pub(super) fn call(
        &mut self,
        callee: &Value,
        arguments: &[Value],
        target: Target,
    ) -> Result<()> {
        match (callee, arguments) {
            (Value::Keyword(_), [collection]) => {
                let op = Op::Key(target.to, self.operand(collection)?, self.intern(callee)?);
                self.emit(op)
            }
            (Value::Builtin(builtin), _) if !matches!(builtin.body, Body::Apply) => {
                match self.direct(builtin, arguments, target.to)? {
                    Some(op) => self.emit(op),
                    None => self.call_builtin(builtin, arguments.iter(), target.to),
                }
            }
            _ => {
                let head = self.window_head(target.to)?;
                let callee = self.callee(callee, head)?;
                let window = self.arguments(head, arguments.iter())?;
                let is_tail = target.position == Position::FunctionTail;
                self.emit(if is_tail {
                    Op::TailCall(window, callee)
                } else {
                    Op::Call(window, callee)
                })?;
                self.copy(target.to, head)
            }
        }
    }

    /// Compiles a vector, a map or a set that is not constant.
    pub(super) fn collection(&mut self, form: &Value, to: Register) -> Result<()> {
        match form {
            Value::Map(map) if map.is_record() => {
                let head = self.window_head(to)?;
                let window = self.arguments(head, map.entries().map(|(_, value)| value))?;
                let keys = map.with_values(&mut vec![Value::Nil; map.len()]);
                let keys = self.intern(&Value::Map(keys))?;
                self.emit(Op::Record(window, keys))?;
                self.copy(to, head)
            }
            Value::Map(map) => self.call_builtin(builtins::named("hash-map"), map.flatten(), to),
            Value::Set(set) => self.call_builtin(
                builtins::named("hash-set"),
                set.entries().map(|(key, _)| key),
                to,
            ),
            _ => self.call_builtin(
                builtins::named("vector"),
                form.elements().into_iter().flatten(),
                to,
            ),
        }
    }

    /// Returns the first register of a call. It must be the highest one in use, because the callee overwrites those above.
    pub(super) fn window_head(&mut self, to: Register) -> Result<Register> {
        if usize::from(to) + 1 == self.scope.free { Ok(to) } else { self.allocate() }
    }

    pub(super) fn copy(&mut self, to: Register, from: Register) -> Result<()> {
        if to == from { Ok(()) } else { self.emit(Op::Copy(to, from)) }
    }

    /// Compiles the function of a call into `head`, unless the call can read it in place.
    fn callee(&mut self, form: &Value, head: Register) -> Result<Callee> {
        self.expression(form, Target::inner(head))?;
        let function = &mut self.scope.function;
        let callee = match form.as_symbol().and(function.code.last()) {
            Some(&Op::Copy(_, from)) => Callee::Local(from),
            Some(&Op::Global(_, slot)) if let Ok(slot) = slot.try_into() => Callee::Global(slot),
            Some(Op::Current(_)) => Callee::Current,
            _ => return Ok(Callee::Moved(head)),
        };
        function.code.pop();
        function.locations.pop();
        Ok(callee)
    }

    fn call_builtin<'a>(
        &mut self,
        builtin: &'static Builtin,
        arguments: impl Iterator<Item = &'a Value>,
        to: Register,
    ) -> Result<()> {
        let head = self.window_head(to)?;
        let window = self.arguments(head, arguments)?;
        self.emit(Op::Builtin(window, builtin))?;
        self.copy(to, head)
    }

    /// Evaluates forms into the registers after `head`.
    ///
    /// Locals are copied last. In `(update m k + (:step m))`, that makes the first argument the last use of `m`, so `m` is moved
    /// and can be updated in place.
    fn arguments<'a>(
        &mut self,
        head: Register,
        forms: impl Iterator<Item = &'a Value>,
    ) -> Result<Window> {
        let (mut last, mut copies) = (head, Vec::new());
        for form in forms {
            last = self.allocate()?;
            match self.register_of(form) {
                Some(from) => copies.push(Op::Copy(last, from)),
                None => self.expression(form, Target::inner(last))?,
            }
        }
        copies.into_iter().try_for_each(|copy| self.emit(copy))?;
        Ok(Window { head, count: last - head })
    }

    /// Compiles the operands for an instruction that reads them in place, if the built-in function has such an instruction.
    fn direct(
        &mut self,
        builtin: &'static Builtin,
        arguments: &[Value],
        to: Register,
    ) -> Result<Option<Op>> {
        Ok(Some(match (builtin.name, builtin.body, arguments) {
            ("count", _, [a]) => Op::Count(to, self.operand(a)?),
            ("inc", _, [a]) => Op::AddInt(to, self.operand(a)?, 1),
            ("dec", _, [a]) => Op::AddInt(to, self.operand(a)?, -1),
            ("+", _, [a, Value::Int(int)]) => Op::AddInt(to, self.operand(a)?, *int),
            ("-", _, [a, Value::Int(int @ 1..)]) => Op::AddInt(to, self.operand(a)?, -int),
            (_, Body::Test(test), [a]) => Op::Test(to, self.operand(a)?, test),
            (_, Body::Unary(unary), [a]) => Op::Unary(to, self.operand(a)?, unary),
            (name, _, [a, b]) if let Some(binary) = builtin.binary() => {
                let (a, b) = (self.operand(a)?, self.operand(b)?);
                match name {
                    "+" => Op::Add(to, a, b),
                    "-" => Op::Subtract(to, a, b),
                    "*" => Op::Multiply(to, a, b),
                    "mod" => Op::Modulo(to, a, b),
                    "<" => Op::Compare(to, a, b, Relation::Less),
                    "<=" => Op::Compare(to, a, b, Relation::LessOrEqual),
                    "=" => Op::Compare(to, a, b, Relation::Equal),
                    ">=" => Op::Compare(to, a, b, Relation::GreaterOrEqual),
                    ">" => Op::Compare(to, a, b, Relation::Greater),
                    "nth" => Op::Nth(to, a, b),
                    _ => Op::Binary(to, a, b, binary),
                }
            }
            _ if arguments.len() <= Arguments::COUNT_MAX => {
                let shortcut = match (builtin.name, arguments.len()) {
                    ("assoc", 3) => Shortcut::Assoc,
                    ("conj", 2) => Shortcut::Conj,
                    ("get", 3) => Shortcut::Get,
                    _ => Shortcut::None,
                };
                let mut short = Arguments { shortcut, ..Arguments::default() };
                for (register, form) in short.registers.iter_mut().zip(arguments) {
                    *register = self.operand(form)?;
                    short.count += 1;
                }
                Op::Short(to, short, builtin)
            }
            _ => return Ok(None),
        }))
    }
}
