//! Improves finished code, based on the registers that are live after each instruction.
//!
//! Dispatch is about half of the cost of a simple instruction, so the optimizer merges frequent pairs. It then turns each last
//! use of a value into a move. That is what lets `(recur (conj v x))` update `v` in place: after a copy, the old register would
//! keep a second reference.

use std::mem;

use super::{Callee, Function, Op, Register};
use crate::error::Result;
use crate::limits::REGISTERS_MAX;
use crate::meter::Meter;

/// The number of instructions before a copy that are searched for the one that has computed its value.
const LOOKBACK_MAX: usize = 32;

impl Function {
    pub(crate) fn optimize(&mut self, meter: &mut Meter) -> Result<()> {
        self.return_early();
        let merged = self.merge(&live_after(&self.code, meter)?);
        self.compact(&merged);
        for (live, op) in live_after(&self.code, meter)?.into_iter().zip(&mut self.code) {
            op.move_last_uses(live);
        }
        Ok(())
    }

    /// Replaces jumps and copies that only lead to a `Return`.
    fn return_early(&mut self) {
        for at in (0..self.code.len() - 1).rev() {
            self.code[at] = match (self.code[at], self.code[at + 1]) {
                (Op::Jump(target), _)
                    if let done @ Op::Return(_) = self.code[usize::from(target)] =>
                {
                    done
                }
                (Op::Copy(to, from), Op::Return(result)) if to == result => Op::Return(from),
                (op, _) => op,
            };
        }
    }

    /// Returns the code with a gap for each instruction that has been merged into another.
    fn merge(&self, live: &[Registers]) -> Vec<Option<Op>> {
        let mut is_target = vec![false; self.code.len()];
        for target in self.code.iter().filter_map(|op| op.target()) {
            is_target[usize::from(target)] = true;
        }
        let (mut merged, mut start) = (Vec::with_capacity(self.code.len()), 0);
        for (at, &op) in self.code.iter().enumerate() {
            start = if is_target[at] { at } else { start.max(at.saturating_sub(LOOKBACK_MAX)) };
            let is_merged = match op {
                Op::JumpUnless(test, target) if !live[at].contains(test) => {
                    merge_branch(&mut merged[start..], test, target, live[at])
                }
                Op::Loop(target) => merge_loop(&mut merged[start..], target),
                // A higher register could be overwritten by a call in between.
                Op::Copy(to, from) if to < from && !live[at].contains(from) => {
                    merge_copy(&mut merged[start..], to, from)
                }
                _ => false,
            };
            merged.push((!is_merged).then_some(op));
            if op.target().is_some() || matches!(op, Op::Return(_)) {
                start = at + 1;
            }
        }
        merged
    }

    /// Closes the gaps in the code.
    fn compact(&mut self, merged: &[Option<Op>]) {
        let count = |kept: &mut u16, op: &Option<Op>| {
            Some(mem::replace(kept, *kept + u16::from(op.is_some())))
        };
        let moved_to: Vec<u16> = merged.iter().scan(0, count).collect();
        self.code = merged.iter().flatten().copied().collect();
        let entries = self.arities.iter_mut().map(|arity| &mut arity.entry);
        for target in self.code.iter_mut().filter_map(Op::target_mut).chain(entries) {
            *target = moved_to[usize::from(*target)];
        }
        let mut merged = merged.iter();
        self.locations.retain(|_| merged.next().is_some_and(Option::is_some));
    }
}

/// Merges a conditional jump into the test at the end of `block`, and an integer operand or a count into that test.
fn merge_branch(block: &mut [Option<Op>], test: Register, target: u16, live: Registers) -> bool {
    match block {
        [.., load @ Some(Op::Int(..)), Some(last)]
            if let (Some(Op::Int(operand, int)), Op::Compare(to, a, b, relation)) =
                (*load, *last)
                && (to, b) == (test, operand)
                && a != b
                && !live.contains(operand) =>
        {
            (*load, *last) = (None, Op::BranchInt(a, int, relation, target));
        }
        [.., load @ Some(Op::Count(..)), Some(last)]
            if let (Some(Op::Count(operand, collection)), Op::Compare(to, a, b, relation)) =
                (*load, *last)
                && (to, b) == (test, operand)
                && ![a, collection].contains(&b)
                && !live.contains(operand) =>
        {
            (*load, *last) = (None, Op::BranchCount(a, collection, relation, target));
        }
        [.., Some(last)] => match *last {
            Op::Compare(to, a, b, relation) if to == test => {
                *last = Op::Branch(a, b, relation, target);
            }
            Op::Test(to, a, holds) if to == test => *last = Op::BranchTest(a, holds, target),
            _ => return false,
        },
        _ => return false,
    }
    true
}

/// Merges a backward jump into the increment at the end of `block`.
fn merge_loop(block: &mut [Option<Op>], target: u16) -> bool {
    let Some(last) = block.iter_mut().flatten().next_back() else { return false };
    *last = match *last {
        Op::AddInt(to, a, int) if to == a => Op::AddIntLoop(a, int, target),
        Op::Add(to, a, b) if to == a => Op::AddLoop(a, b, target),
        _ => return false,
    };
    true
}

/// Makes the instruction that computes `from` write to `to` instead, unless a later one in `block` uses either register.
fn merge_copy(block: &mut [Option<Op>], to: Register, from: Register) -> bool {
    for op in block.iter_mut().rev().flatten() {
        if let Some(result) = op.result_mut().filter(|result| **result == from) {
            *result = to;
            return true;
        }
        let used = op.result().into_iter().fold(op.operands(), Registers::with);
        if used.contains(to) || used.contains(from) {
            break;
        }
    }
    false
}

/// Returns, for each instruction, the registers that a later one can read before they are overwritten.
fn live_after(code: &[Op], meter: &mut Meter) -> Result<Vec<Registers>> {
    let mut before = vec![Registers::default(); code.len()];
    let mut after = before.clone();
    let mut has_changed = true;
    while mem::take(&mut has_changed) {
        meter.charge(code.len())?;
        for (at, op) in code.iter().enumerate().rev() {
            let next = (!matches!(
                op,
                Op::Return(_) | Op::Jump(_) | Op::Loop(_) | Op::AddIntLoop(..) | Op::AddLoop(..)
            ))
            .then_some(at + 1);
            let successors = next.into_iter().chain(op.target().map(usize::from));
            after[at] =
                successors.map(|it| before[it]).fold(Registers::default(), Registers::union);
            let live =
                op.result().into_iter().fold(after[at], Registers::without).union(op.operands());
            has_changed |= mem::replace(&mut before[at], live) != live;
        }
    }
    Ok(after)
}

impl Op {
    fn move_last_uses(&mut self, live: Registers) {
        let mut needed = self.result().into_iter().fold(live, Registers::without);
        match self {
            Self::Copy(to, from) if !needed.contains(*from) => *self = Self::Move(*to, *from),
            Self::Call(_, callee) | Self::TailCall(_, callee)
                if let Callee::Local(from) = *callee
                    && !needed.contains(from) =>
            {
                *callee = Callee::Moved(from);
            }
            Self::Short(_, arguments, _) => {
                for index in (0..arguments.count).rev() {
                    let register = arguments.registers[usize::from(index)];
                    arguments.moved |= u8::from(!needed.contains(register)) << index;
                    needed = needed.with(register);
                }
            }
            _ => {}
        }
    }

    fn operands(self) -> Registers {
        let none = Registers::default();
        match self {
            Self::Int(..)
            | Self::Boolean(..)
            | Self::Constant(..)
            | Self::Global(..)
            | Self::Capture(..)
            | Self::Current(_)
            | Self::Jump(_)
            | Self::Loop(_) => none,
            Self::Copy(_, a)
            | Self::Move(_, a)
            | Self::AddInt(_, a, _)
            | Self::AddIntLoop(a, ..)
            | Self::Count(_, a)
            | Self::Key(_, a, _)
            | Self::HasType(_, a, _)
            | Self::Test(_, a, _)
            | Self::Unary(_, a, _)
            | Self::Return(a)
            | Self::JumpUnless(a, _)
            | Self::BranchInt(a, ..)
            | Self::BranchTest(a, ..)
            | Self::Check(a, _) => none.with(a),
            Self::Add(_, a, b)
            | Self::Subtract(_, a, b)
            | Self::Multiply(_, a, b)
            | Self::Modulo(_, a, b)
            | Self::Compare(_, a, b, _)
            | Self::Nth(_, a, b)
            | Self::Binary(_, a, b, _)
            | Self::AddLoop(a, b, _)
            | Self::BranchCount(a, b, ..)
            | Self::Branch(a, b, ..) => none.with(a).with(b),
            Self::Short(_, arguments, _) => arguments
                .registers
                .into_iter()
                .take(arguments.count.into())
                .fold(none, Registers::with),
            Self::Call(window, Callee::Moved(a) | Callee::Local(a))
            | Self::TailCall(window, Callee::Moved(a) | Callee::Local(a)) => {
                (1..=window.count).map(|n| window.head + n).fold(none.with(a), Registers::with)
            }
            Self::Builtin(window, _)
            | Self::Record(window, _)
            | Self::Closure(window, _)
            | Self::Call(window, _)
            | Self::TailCall(window, _) => {
                (1..=window.count).map(|n| window.head + n).fold(none, Registers::with)
            }
        }
    }

    fn result(mut self) -> Option<Register> {
        match self {
            Self::Builtin(window, _)
            | Self::Record(window, _)
            | Self::Closure(window, _)
            | Self::Call(window, _)
            | Self::TailCall(window, _) => Some(window.head),
            _ => self.result_mut().copied(),
        }
    }

    /// Returns the register of the result, if the instruction can write to any other as well.
    fn result_mut(&mut self) -> Option<&mut Register> {
        match self {
            Self::Int(to, _)
            | Self::Boolean(to, _)
            | Self::Constant(to, _)
            | Self::Global(to, _)
            | Self::Capture(to, _)
            | Self::Current(to)
            | Self::Copy(to, _)
            | Self::Move(to, _)
            | Self::AddInt(to, ..)
            | Self::Add(to, ..)
            | Self::Subtract(to, ..)
            | Self::Multiply(to, ..)
            | Self::Modulo(to, ..)
            | Self::Compare(to, ..)
            | Self::Count(to, _)
            | Self::Key(to, ..)
            | Self::Nth(to, ..)
            | Self::HasType(to, ..)
            | Self::Test(to, ..)
            | Self::Unary(to, ..)
            | Self::Binary(to, ..)
            | Self::Short(to, ..) => Some(to),
            _ => None,
        }
    }

    fn target(mut self) -> Option<u16> {
        self.target_mut().copied()
    }

    pub(crate) fn target_mut(&mut self) -> Option<&mut u16> {
        match self {
            Self::Jump(target)
            | Self::Loop(target)
            | Self::AddIntLoop(.., target)
            | Self::JumpUnless(_, target)
            | Self::Branch(.., target)
            | Self::BranchInt(.., target)
            | Self::BranchCount(.., target)
            | Self::AddLoop(.., target)
            | Self::BranchTest(.., target) => Some(target),
            _ => None,
        }
    }
}

/// A set of registers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Registers([u64; REGISTERS_MAX / 64]);

impl Registers {
    fn contains(self, register: Register) -> bool {
        self.with(register) == self
    }

    fn with(mut self, register: Register) -> Self {
        self.0[usize::from(register / 64)] |= 1 << (register % 64);
        self
    }

    fn without(mut self, register: Register) -> Self {
        self.0[usize::from(register / 64)] &= !(1 << (register % 64));
        self
    }

    fn union(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }
}
