//! Executes the instructions of one frame.

use std::sync::Arc;
use std::{hint, mem, slice};

use super::clear;
use crate::builtins::{self, Builtin};
use crate::bytecode::{Arguments, Closure, Function, Op, Register, Relation, Shortcut, Window};
use crate::error::Result;
use crate::limits::REGISTERS_MAX;
use crate::memory::Cells;
use crate::meter::Meter;
use crate::namespace::Global;
use crate::number::{self, ADD, MULTIPLY, Operation, SUBTRACT};
use crate::value::{Value, equal};

/// Executes the code of a closure from `next` on, until a call, a return or a pause. Returns that instruction.
#[expect(clippy::inline_always, reason = "`next` then stays in a register of the CPU")]
#[inline(always)]
pub(super) fn execute<'a>(
    closure: &Arc<Closure>,
    next: &mut Cursor<'a>,
    r: &mut Slots<'_>,
    globals: &[Global],
    meter: &mut Meter,
) -> Result<&'a Op> {
    let function = &*closure.function;
    let constant = |index: u16| &function.constants[usize::from(index)];
    let types = |index: u16| &function.annotations[usize::from(index)];
    loop {
        let op = next.rest.next().expect("the code ends with a return");
        match *op {
            Op::Int(to, int) => r.set(to, Value::Int(int)),
            Op::Boolean(to, value) => r.set(to, value.into()),
            Op::Constant(to, index) => r.set(to, constant(index).copy()),
            Op::Global(to, slot) => r.set(to, Global::load(globals, slot, meter)?.clone()),
            Op::Capture(to, index) => r.set(to, closure.captures[index].copy()),
            Op::Current(to) => r.set(to, Value::Closure(Arc::clone(closure))),
            Op::Copy(to, from) => r.set(to, r.get(from).copy()),
            Op::Move(to, from) => r.transfer(to, from),
            Op::AddInt(to, a, int) => r.add(to, a, int, meter)?,
            Op::Add(to, a, b) => r.arithmetic([to, a, b], &ADD, meter)?,
            Op::Subtract(to, a, b) => r.arithmetic([to, a, b], &SUBTRACT, meter)?,
            Op::Multiply(to, a, b) => r.arithmetic([to, a, b], &MULTIPLY, meter)?,
            Op::Modulo(to, a, b) => match (r.get(a), r.get(b)) {
                (&Value::Int(a), &Value::Int(b @ 1..)) => r.set(to, Value::Int(a.rem_euclid(b))),
                (a, b) => r.set(to, number::modulo(a, b, meter)?),
            },
            Op::Compare(to, a, b, relation) => {
                r.set(to, compare(r.get(a), r.get(b), relation, meter, Value::from)?);
            }
            Op::Nth(to, a, b) => r.nth([to, a, b], meter)?,
            Op::Count(to, a) => r.set(to, builtins::count(r.get(a))?.into()),
            Op::Key(to, a, key) => r.key(to, a, constant(key), meter)?,
            Op::Test(to, a, test) => r.set(to, test(r.get(a)).into()),
            Op::Unary(to, a, unary) => {
                meter.charge(1)?;
                r.set(to, unary(r.get(a), meter)?);
            }
            Op::Binary(to, a, b, binary) => {
                meter.charge(1)?;
                r.set(to, binary(r.get(a), r.get(b), meter)?);
            }
            Op::Short(to, ref arguments, builtin) => r.call_short(to, arguments, builtin, meter)?,
            Op::Builtin(window, builtin) => Slots(r.0).call(window, builtin, meter)?,
            Op::Record(window, keys) => Slots(r.0).record(window, constant(keys), meter)?,
            Op::Closure(window, index) => Slots(r.0).close(window, function, index, meter)?,
            Op::Call(..) | Op::TailCall(..) | Op::Return(_) => return Ok(op),
            Op::Jump(target) => next.jump(target),
            Op::JumpUnless(a, target) => jump_unless(r.get(a).is_truthy(), target, next),
            Op::BranchTest(a, test, target) => jump_unless(test(r.get(a)), target, next),
            Op::Branch(a, b, relation, target) => {
                compare(r.get(a), r.get(b), relation, meter, |it| jump_unless(it, target, next))?;
            }
            Op::BranchInt(a, int, relation, target) => match r.get(a) {
                Value::Int(a) => jump_unless(relation.accepts(a.cmp(&int)), target, next),
                a => jump_unless(holds(a, &Value::Int(int), relation, meter)?, target, next),
            },
            Op::BranchCount(a, b, relation, target) => {
                let count = builtins::count(r.get(b))?.into();
                compare(r.get(a), &count, relation, meter, |it| jump_unless(it, target, next))?;
            }
            Op::Loop(target) => {
                meter.charge(1)?;
                next.jump(target);
                if meter.should_pause {
                    return Ok(op);
                }
            }
            Op::AddIntLoop(a, int, target) => {
                r.add(a, a, int, meter)?;
                meter.charge(1)?;
                next.jump(target);
                if meter.should_pause {
                    return Ok(op);
                }
            }
            Op::AddLoop(a, b, target) => {
                r.arithmetic([a, a, b], &ADD, meter)?;
                meter.charge(1)?;
                next.jump(target);
                if meter.should_pause {
                    return Ok(op);
                }
            }
            Op::HasType(to, a, index) => {
                r.set(to, types(index).accepts(r.get(a), meter)?.into());
            }
            Op::Check(a, index) => types(index).check(r.get(a), meter)?,
        }
    }
}

/// A position in the code of a function. An iterator needs fewer CPU instructions for each step than an index.
pub(super) struct Cursor<'a> {
    code: &'a [Op],
    rest: slice::Iter<'a, Op>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(code: &'a [Op], index: usize) -> Self {
        Self { code, rest: code[index..].iter() }
    }

    pub(super) fn index(&self) -> usize {
        self.code.len() - self.rest.len()
    }

    fn jump(&mut self, target: u16) {
        *self = Self::new(self.code, target.into());
    }
}

/// The registers of the running frame. There is a slot for every value of a byte, so an access needs no bounds check.
///
/// The methods that are not inlined take `self` by value, so that the caller can keep the pointer in a register of the CPU.
pub(super) struct Slots<'a>(pub(super) &'a mut [Value; REGISTERS_MAX]);

#[expect(clippy::inline_always, reason = "each method is the body of an instruction")]
#[expect(clippy::trivially_copy_pass_by_ref, reason = "unpacking a copy takes more instructions")]
impl Slots<'_> {
    #[inline(always)]
    fn get(&self, register: Register) -> &Value {
        &self.0[usize::from(register)]
    }

    #[inline(always)]
    fn set(&mut self, register: Register, value: Value) {
        self.0[usize::from(register)].replace(value);
    }

    #[inline(always)]
    fn transfer(&mut self, to: Register, from: Register) {
        let value = mem::take(&mut self.0[usize::from(from)]);
        self.set(to, value);
    }

    #[inline(always)]
    fn add(&mut self, to: Register, a: Register, int: i64, meter: &mut Meter) -> Result<()> {
        match self.get(a) {
            Value::Int(a) if let Some(sum) = a.checked_add(int) => self.set(to, Value::Int(sum)),
            a => self.set(to, ADD.apply(a, &Value::Int(int), meter)?),
        }
        Ok(())
    }

    #[inline(always)]
    fn arithmetic(
        &mut self,
        [to, a, b]: [Register; 3],
        operation: &Operation,
        meter: &mut Meter,
    ) -> Result<()> {
        let result = match (self.get(a), self.get(b)) {
            (Value::Int(a), Value::Int(b)) if let Some(int) = (operation.int)(*a, *b) => {
                Value::Int(int)
            }
            (Value::Float(a), Value::Float(b)) => (operation.float)(a.get(), b.get()).into(),
            (a, b) => operation.apply(a, b, meter)?,
        };
        self.set(to, result);
        Ok(())
    }

    #[inline(always)]
    fn nth(&mut self, [to, a, b]: [Register; 3], meter: &mut Meter) -> Result<()> {
        let element = match (self.get(a), self.get(b)) {
            (Value::Vector(vector), &Value::Int(index))
                if let Some(element) =
                    index.try_into().ok().and_then(|index| vector.get(index)) =>
            {
                element.copy()
            }
            (a, b) => builtins::nth(a, b, meter)?,
        };
        self.set(to, element);
        Ok(())
    }

    #[inline(always)]
    fn key(&mut self, to: Register, a: Register, key: &Value, meter: &mut Meter) -> Result<()> {
        let found = match self.get(a) {
            Value::Map(map) => map.get(key, meter)?.map_or(Value::Nil, Value::copy),
            other => builtins::get(other, key, meter)?,
        };
        self.set(to, found);
        Ok(())
    }

    #[inline(always)]
    fn call_short(
        &mut self,
        to: Register,
        arguments: &Arguments,
        builtin: &Builtin,
        meter: &mut Meter,
    ) -> Result<()> {
        meter.charge(1)?;
        if self.try_shortcut(to, arguments, meter)? {
            return Ok(());
        }
        Slots(self.0).call_general(to, arguments, builtin, meter)
    }

    #[inline(never)]
    fn call_general(
        mut self,
        to: Register,
        arguments: &Arguments,
        builtin: &Builtin,
        meter: &mut Meter,
    ) -> Result<()> {
        let mut values = [const { Value::Nil }; Arguments::COUNT_MAX];
        let used = &mut values[..arguments.count.into()];
        for (index, (value, register)) in used.iter_mut().zip(arguments.registers).enumerate() {
            value.replace(self.pass(register, (arguments.moved >> index) & 1 == 1));
        }
        self.set(to, builtin.call(used, meter)?);
        clear(used);
        // No value with a destructor is left, and dropping the array would call a function for each element.
        mem::forget(values);
        Ok(())
    }

    /// Returns whether the shortcut of a call has applied. A change needs the last use of its collection.
    #[inline(always)]
    fn try_shortcut(
        &mut self,
        to: Register,
        arguments: &Arguments,
        meter: &mut Meter,
    ) -> Result<bool> {
        let [a, b, c] = arguments.registers;
        let is_moved = |index: u8| (arguments.moved >> index) & 1 == 1;
        match (arguments.shortcut, self.get(a), self.get(b)) {
            (Shortcut::Get, Value::Map(map), key) => {
                let found = map.get(key, meter)?.unwrap_or(self.get(c)).copy();
                // A reference that stayed in a register would make the next change copy its collection.
                for (index, register) in (0..).zip(arguments.registers) {
                    if is_moved(index) {
                        self.set(register, Value::Nil);
                    }
                }
                self.set(to, found);
                return Ok(true);
            }
            (Shortcut::Assoc, Value::Vector(vector), &Value::Int(index))
                if is_moved(0)
                    && let Some(index) =
                        usize::try_from(index).ok().filter(|it| *it < vector.len()) =>
            {
                let value = self.pass(c, is_moved(2));
                let Value::Vector(vector) = &mut self.0[usize::from(a)] else {
                    unreachable!("it has been matched")
                };
                vector.set(index, value);
            }
            (Shortcut::Assoc, Value::Map(_), _) if is_moved(0) => {
                let (key, value) = (self.pass(b, is_moved(1)), self.pass(c, is_moved(2)));
                let Value::Map(map) = &mut self.0[usize::from(a)] else {
                    unreachable!("it has been matched")
                };
                map.insert(key, value, meter)?;
            }
            (Shortcut::Conj, Value::Vector(_), _) if is_moved(0) => {
                let value = self.pass(b, is_moved(1));
                let Value::Vector(vector) = &mut self.0[usize::from(a)] else {
                    unreachable!("it has been matched")
                };
                vector.push(value);
            }
            _ => return Ok(false),
        }
        if to != a {
            self.transfer(to, a);
        }
        Ok(true)
    }

    #[inline(always)]
    fn pass(&mut self, register: Register, is_moved: bool) -> Value {
        let slot = &mut self.0[usize::from(register)];
        if is_moved { mem::take(slot) } else { slot.copy() }
    }

    #[inline(never)]
    fn call(mut self, window: Window, builtin: &Builtin, meter: &mut Meter) -> Result<()> {
        meter.charge(1)?;
        let arguments = &mut self.0[window.arguments()];
        let result = builtin.call(arguments, meter)?;
        clear(arguments);
        self.set(window.head, result);
        Ok(())
    }

    #[inline(never)]
    fn record(mut self, window: Window, keys: &Value, meter: &mut Meter) -> Result<()> {
        meter.charge(1)?;
        let Value::Map(keys) = keys else { unreachable!("the compiler has stored a map") };
        let record = keys.with_values(&mut self.0[window.arguments()]);
        self.set(window.head, Value::Map(record));
        Ok(())
    }

    #[inline(never)]
    fn close(
        mut self,
        window: Window,
        outer: &Function,
        index: u16,
        meter: &mut Meter,
    ) -> Result<()> {
        meter.charge(1 + usize::from(window.count))?;
        let function = Arc::clone(&outer.nested[usize::from(index)]);
        let captures = Cells::take(&mut self.0[window.arguments()]);
        self.set(window.head, Value::Closure(Arc::new(Closure { function, captures })));
        Ok(())
    }
}

#[inline]
fn jump_unless(holds: bool, target: u16, next: &mut Cursor<'_>) {
    if !holds {
        // The hint prevents a conditional move, after which the next dispatch would have to wait for the test.
        hint::cold_path();
        next.jump(target);
    }
}

/// Passes the result of a comparison to `then`. A returned `Result<bool>` would pass through memory, even for numbers.
#[expect(clippy::inline_always, reason = "it is the body of an instruction")]
#[inline(always)]
fn compare<T>(
    a: &Value,
    b: &Value,
    relation: Relation,
    meter: &mut Meter,
    then: impl FnOnce(bool) -> T,
) -> Result<T> {
    Ok(then(match (a, b) {
        (Value::Int(a), Value::Int(b)) => relation.accepts(a.cmp(b)),
        (Value::Float(a), Value::Float(b)) => {
            a.get().partial_cmp(&b.get()).is_some_and(|it| relation.accepts(it))
        }
        _ => holds(a, b, relation, meter)?,
    }))
}

#[inline(never)]
fn holds(a: &Value, b: &Value, relation: Relation, meter: &mut Meter) -> Result<bool> {
    if relation == Relation::Equal {
        return equal(a, b, meter);
    }
    Ok(number::compare(a, b, meter)?.is_some_and(|ordering| relation.accepts(ordering)))
}
