//! The instructions of the register machine, and compiled functions.

mod optimizer;

use std::cmp::Ordering;
use std::mem;
use std::sync::Arc;

use crate::annotation::Annotation;
use crate::builtins::{BinaryFn, Builtin, TestFn, UnaryFn};
use crate::error::Location;
use crate::memory::{Cells, Charge, release};
use crate::value::Text;

/// A slot in the frame of a function. The parameters come first.
pub(crate) type Register = u8;

/// An instruction. If it has a result, its first register receives it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Int(Register, i64),
    Boolean(Register, bool),
    Constant(Register, u16),
    Global(Register, usize),
    Capture(Register, usize),
    /// Loads the running closure.
    Current(Register),
    Copy(Register, Register),
    /// Copies a value that is not used again, and clears its register.
    Move(Register, Register),
    AddInt(Register, Register, i64),
    Add(Register, Register, Register),
    Subtract(Register, Register, Register),
    Multiply(Register, Register, Register),
    Modulo(Register, Register, Register),
    Compare(Register, Register, Register, Relation),
    Nth(Register, Register, Register),
    Count(Register, Register),
    /// Looks up a constant in a collection.
    Key(Register, Register, u16),
    Test(Register, Register, TestFn),
    Unary(Register, Register, UnaryFn),
    Binary(Register, Register, Register, BinaryFn),
    /// Calls a built-in function with a few arguments from any registers.
    Short(Register, Arguments, &'static Builtin),
    Builtin(Window, &'static Builtin),
    /// Creates a map with the keys of a constant, and the arguments of the window as their values.
    Record(Window, u16),
    /// Creates a closure from a nested function, and captures the arguments of the window.
    Closure(Window, u16),
    Call(Window, Callee),
    /// Calls a closure in place of the running one. For other callees it acts as `Call`, so a `Return` must follow.
    TailCall(Window, Callee),
    Return(Register),
    Jump(u16),
    JumpUnless(Register, u16),
    /// Jumps unless the relation holds.
    Branch(Register, Register, Relation, u16),
    BranchInt(Register, i64, Relation, u16),
    /// Compares a value with the length of a collection.
    BranchCount(Register, Register, Relation, u16),
    BranchTest(Register, TestFn, u16),
    /// Jumps backward, and charges a step.
    Loop(u16),
    /// Adds an integer to a register, and then acts as `Loop`.
    AddIntLoop(Register, i64, u16),
    /// The same for the value of a second register.
    AddLoop(Register, Register, u16),
    /// Tests whether a value has the type of an annotation.
    HasType(Register, Register, u16),
    /// Stops the program unless a value has the type of an annotation.
    Check(Register, u16),
}

const _: () = assert!(size_of::<Op>() == 16);

/// The location of the function of a call. Reading it in place saves two atomic changes of its reference count.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Callee {
    /// A register that is not used again, such as the head of the window.
    Moved(Register),
    Local(Register),
    Global(u32),
    /// The running closure.
    Current,
}

/// A comparison. The discriminant has a bit for each ordering that satisfies it: less, equal and greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Less = 0b001,
    LessOrEqual = 0b011,
    Equal = 0b010,
    GreaterOrEqual = 0b110,
    Greater = 0b100,
}

impl Relation {
    #[inline]
    pub(crate) fn accepts(self, ordering: Ordering) -> bool {
        (self as u8 >> (ordering as i8 + 1)) & 1 == 1
    }
}

/// The arguments of [`Op::Short`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arguments {
    pub(crate) registers: [Register; Self::COUNT_MAX],
    pub(crate) count: u8,
    /// A bit for each argument that is not used again, and is therefore moved.
    pub(crate) moved: u8,
    pub(crate) shortcut: Shortcut,
}

/// A call whose usual case the machine executes on the registers, without copying the arguments.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Shortcut {
    #[default]
    None,
    /// `(assoc collection key value)`
    Assoc,
    /// `(conj collection value)`
    Conj,
    /// `(get collection key default)`
    Get,
}

impl Arguments {
    pub(crate) const COUNT_MAX: usize = 3;
}

/// The registers of a call: `head` receives the result, and the arguments follow it. The call consumes them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) head: Register,
    pub(crate) count: u8,
}

impl Window {
    pub(crate) fn arguments(self) -> std::ops::Range<usize> {
        let first = usize::from(self.head) + 1;
        first..first + usize::from(self.count)
    }
}

/// One parameter list of a function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arity {
    pub(crate) required: usize,
    /// Whether one more parameter receives the remaining arguments.
    pub(crate) is_variadic: bool,
    pub(crate) entry: u16,
}

/// The code of a `fn` form, or of a top-level form.
#[derive(Debug, Default)]
pub(crate) struct Function {
    /// Unique within an interpreter.
    pub(crate) id: u64,
    pub(crate) name: Option<Text>,
    pub(crate) is_library: bool,
    /// A variadic arity is last.
    pub(crate) arities: Vec<Arity>,
    pub(crate) registers: usize,
    pub(crate) code: Vec<Op>,
    /// The source of each instruction.
    pub(crate) locations: Vec<Option<Location>>,
    pub(crate) constants: Cells,
    pub(crate) nested: Vec<Arc<Function>>,
    pub(crate) annotations: Vec<Annotation>,
    pub(crate) charge: Charge,
}

/// A compiled function with the values that it has captured.
#[derive(Debug)]
pub struct Closure {
    pub(crate) function: Arc<Function>,
    pub(crate) captures: Cells,
}

impl Function {
    /// Returns the parameter list that accepts this many arguments.
    #[inline]
    pub(crate) fn arity(&self, count: usize) -> Option<Arity> {
        let accepts = |it: &&Arity| count == it.required || it.is_variadic && count > it.required;
        self.arities.iter().find(accepts).copied()
    }

    pub(crate) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("fn")
    }
}

impl Drop for Function {
    fn drop(&mut self) {
        release((mem::take(&mut self.nested), mem::take(&mut self.annotations)));
    }
}
