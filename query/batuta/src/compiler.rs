//! Compiles forms to bytecode in one pass, and expands macros on the way.
//!
//! Registers are allocated like a stack: a local keeps its register until its scope ends, and an expression uses the registers
//! above it. Locals never change, so a closure captures copies of their values.

mod bindings;
mod calls;
mod functions;
mod macros;
mod patterns;

use std::sync::Arc;

pub(crate) use macros::expand;

use crate::builtins;
use crate::bytecode::{Arity, Closure, Function, Op, Register};
use crate::error::{Error, Location, Result, error};
use crate::limits::{INSTRUCTIONS_MAX, REGISTERS_MAX};
use crate::memory::Cells;
use crate::meter::{Meter, Metered};
use crate::namespace::{Binding, Namespaces};
use crate::reader::infix;
use crate::value::{Text, Value};

/// The forms that are neither functions nor macros.
pub(crate) const SPECIAL_FORMS: [&str; 22] = [
    "?",
    "declare",
    "def",
    "defmacro",
    "defn",
    "defn-",
    "do",
    "fn",
    "if",
    "infix",
    "let",
    "loop",
    "macroexpand",
    "macroexpand-1",
    "match",
    "ns",
    "quote",
    "recur",
    "require",
    "syntax-quote",
    "unquote",
    "unquote-splicing",
];

/// The special forms that a local cannot shadow, and that a syntax quote leaves unqualified.
const RESERVED: [&str; 6] = ["def", "do", "if", "quote", "recur", "syntax-quote"];

/// Names from Clojure that Batuta omits on purpose, with the alternative.
const OMITTED: [(&[&str], &str); 3] = [
    (&["throw", "try", "catch", "ex-info"], "return (error e), or stop with (panic message)"),
    (
        &["atom", "swap!", "reset!", "volatile!", "transient"],
        "values are immutable; use loop or reduce",
    ),
    (&["lazy-seq", "iterate", "cycle"], "sequences are eager; use loop, range or reductions"),
];

/// Compiles a top-level form to a function without parameters. Only the standard library has no `location`.
pub(crate) fn compile(
    form: &Value,
    location: Option<&Location>,
    namespaces: &mut Namespaces,
    meter: &mut Meter,
) -> Result<Value> {
    let (scope, location) = (Scope::default(), location.cloned());
    let mut compiler = Compiler { namespaces, meter, scope, outer: Vec::new(), location };
    let result = compiler.operand(form)?;
    compiler.emit(Op::Return(result))?;
    let mut function = std::mem::take(&mut compiler.scope.function);
    function.arities.push(Arity { required: 0, is_variadic: false, entry: 0 });
    let function = compiler.finish(function)?;
    Ok(Value::Closure(Arc::new(Closure { function, captures: Cells::default() })))
}

/// Returns the `fn` form for `(defn name forms…)`, without the docstring.
pub(crate) fn function_form(name: &Value, forms: &[Value]) -> Result<Value> {
    let ([Value::String(_), forms @ ..] | forms) = forms;
    let head = [Value::symbol("batuta/fn"), Value::symbol(name_of(name)?.split_name().1)];
    Ok(Value::list([&head, forms].concat()))
}

/// Returns the text of a symbol.
pub(crate) fn name_of(form: &Value) -> Result<&Text> {
    let symbol =
        form.as_symbol().ok_or_else(|| error!(Compile, "expected a name, found {form}"))?;
    Ok(&symbol.text)
}

/// Returns the elements of a list or a vector.
pub(crate) fn parts(form: &Value, meter: &mut Meter) -> Result<Cells> {
    let elements =
        form.elements().ok_or_else(|| error!(Compile, "expected a vector, found {form}"))?;
    Cells::gather(elements.cloned(), meter)
}

/// The place of an expression, which decides what it may jump to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// More code follows.
    Inner,
    /// The value ends the innermost loop or function, so `recur` is allowed.
    LoopTail,
    /// The value is also returned at once, so a call can replace the frame.
    FunctionTail,
}

/// The register that receives the value of an expression, and the position of the expression.
#[derive(Clone, Copy)]
struct Target {
    to: Register,
    position: Position,
}

impl Target {
    fn inner(to: Register) -> Self {
        Self { to, position: Position::Inner }
    }
}

/// The start of a loop, and the registers that `recur` assigns.
#[derive(Clone, Default)]
struct Loop {
    start: u16,
    registers: Vec<Register>,
}

/// A function that is being compiled.
#[derive(Default)]
struct Scope {
    function: Function,
    locals: Vec<(Text, Register)>,
    /// The locals of enclosing functions that this one uses.
    captures: Vec<Text>,
    /// The lowest register that is not in use.
    free: usize,
    innermost_loop: Loop,
    /// The annotation of the result.
    result: Option<u16>,
}

impl Scope {
    fn register_of(&self, name: &str) -> Option<Register> {
        self.locals.iter().rfind(|(local, _)| **local == *name).map(|(_, register)| *register)
    }

    fn is_named(&self, name: &str) -> bool {
        self.function.name.as_deref() == Some(name)
    }
}

struct Compiler<'a> {
    namespaces: &'a mut Namespaces,
    meter: &'a mut Meter,
    scope: Scope,
    outer: Vec<Scope>,
    /// The innermost form that has a position. The code that a macro generates gets the position of the macro's call.
    location: Option<Location>,
}

impl Metered for Compiler<'_> {
    fn meter(&mut self) -> &mut Meter {
        self.meter
    }
}

impl Compiler<'_> {
    fn expression(&mut self, form: &Value, target: Target) -> Result<()> {
        self.located(form, |this| {
            this.scoped(|this| match form {
                Value::Symbol(symbol) => this.symbol(&symbol.text, target.to),
                Value::List(list) if !list.is_empty() => this.list(form, target),
                _ if is_constant(form, this.meter)? => this.constant(form, target.to),
                _ => this.collection(form, target.to),
            })
        })
    }

    /// Compiles an expression into a new register.
    fn temporary(&mut self, form: &Value) -> Result<Register> {
        let to = self.allocate()?;
        self.expression(form, Target::inner(to)).map(|()| to)
    }

    /// Returns a register that has the value of an expression, and that the caller must not change.
    fn operand(&mut self, form: &Value) -> Result<Register> {
        self.register_of(form).map_or_else(|| self.temporary(form), Ok)
    }

    fn register_of(&self, form: &Value) -> Option<Register> {
        self.scope.register_of(&form.as_symbol()?.text)
    }

    fn symbol(&mut self, name: &Text, to: Register) -> Result<()> {
        if self.is_local(name)? {
            return self.local(name, to);
        }
        match self.namespaces.resolve(name).ok_or_else(|| unknown(name))?.1.clone() {
            Binding::Constant(value) => self.constant(&value, to),
            Binding::Variable(slot) => self.emit(Op::Global(to, slot)),
            Binding::Macro(_) | Binding::Special(_) => {
                Err(error!(Compile, "{name} is syntax and has no value; wrap it in a function"))
            }
        }
    }

    fn is_local(&mut self, name: &str) -> Result<bool> {
        for scope in [&self.scope].into_iter().chain(&self.outer) {
            self.meter.charge(1 + scope.locals.len() / 8)?;
            if scope.register_of(name).is_some() || scope.is_named(name) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the global meaning of a form, if it is a symbol that no local shadows.
    fn binding(&mut self, form: &Value) -> Result<Option<Binding>> {
        let Some(symbol) = form.as_symbol() else { return Ok(None) };
        if !RESERVED.contains(&&*symbol.text) && self.is_local(&symbol.text)? {
            return Ok(None);
        }
        Ok(self.namespaces.resolve(&symbol.text).map(|(_, binding)| binding.clone()))
    }

    fn local(&mut self, name: &Text, to: Register) -> Result<()> {
        if let Some(from) = self.scope.register_of(name) {
            return self.emit(Op::Copy(to, from));
        }
        if self.scope.is_named(name) {
            return self.emit(Op::Current(to));
        }
        let captures = &mut self.scope.captures;
        self.meter.charge(captures.len() / 8)?;
        let index = captures.iter().position(|it| **it == **name).unwrap_or_else(|| {
            captures.push(name.clone());
            captures.len() - 1
        });
        self.emit(Op::Capture(to, index))
    }

    fn list(&mut self, form: &Value, target: Target) -> Result<()> {
        let forms = parts(form, self.meter)?;
        let (head, arguments) = (&forms[0], &forms[1..]);
        match self.binding(head)? {
            Some(Binding::Special(name)) => self.special(name, arguments, target),
            Some(Binding::Macro(_)) => {
                let expansion = expand(form, self.namespaces, self.meter)?.unwrap_or_default();
                self.expression(&expansion, target)
            }
            Some(Binding::Constant(callee @ Value::Builtin(_))) => {
                self.call(&callee, arguments, target)
            }
            _ => self.call(head, arguments, target),
        }
    }

    fn special(&mut self, name: &str, arguments: &[Value], target: Target) -> Result<()> {
        match (name, arguments) {
            ("quote", [form]) => self.constant(form, target.to),
            ("do", body) => self.body(body, target),
            ("if", [test, then]) => self.branch([test, then, &Value::Nil], target),
            ("if", [test, then, otherwise]) => self.branch([test, then, otherwise], target),
            ("let", [bindings, body @ ..]) => {
                self.bindings(bindings)?;
                self.body(body, target)
            }
            ("loop", [bindings, body @ ..]) => self.loop_form(bindings, body, target),
            ("recur", _) => self.recur(arguments, target),
            ("fn", _) => self.function(arguments, target.to),
            ("match", [value, clauses @ ..]) => self.match_form(value, clauses, target),
            ("?", [result]) => self.unwrap_or(result, None, target),
            ("?", [result, default]) => self.unwrap_or(result, Some(default), target),
            ("infix", _) => {
                let form = infix::translate(arguments, self.location.as_ref(), self.meter)?;
                self.expression(&form, target)
            }
            ("syntax-quote", [template]) => {
                let form = macros::syntax_quote(template, self.namespaces, self.meter)?;
                self.expression(&form, target)
            }
            ("macroexpand" | "macroexpand-1", [quoted]) => {
                let times = if name == "macroexpand" { usize::MAX } else { 1 };
                let form = macros::expand_quoted(quoted, times, self.namespaces, self.meter)?;
                self.constant(&form, target.to)
            }
            ("unquote" | "unquote-splicing", _) => {
                Err(error!(Compile, "~ is only allowed inside `"))
            }
            ("def" | "defn" | "defn-" | "defmacro" | "declare" | "ns" | "require", _) => {
                Err(error!(Compile, "{name} is only allowed at the top level"))
            }
            _ => Err(error!(Compile, "wrong number of arguments for {name}")),
        }
    }

    fn body(&mut self, forms: &[Value], target: Target) -> Result<()> {
        let (last, effects) = forms.split_last().unwrap_or((&Value::Nil, &[]));
        effects.iter().try_for_each(|form| self.effect(form, target.to))?;
        self.expression(last, target)
    }

    /// Compiles a form whose value is discarded. An error value stops the program, because nothing could handle it later.
    fn effect(&mut self, form: &Value, to: Register) -> Result<()> {
        self.expression(form, Target::inner(to))?;
        let on_success = self.jump(Op::BranchTest(to, builtins::predicate("error?"), 0))?;
        self.located(form, |this| this.emit(Op::Unary(to, to, builtins::unwrap)))?;
        self.land(on_success);
        Ok(())
    }

    fn branch(&mut self, [test, then, otherwise]: [&Value; 3], target: Target) -> Result<()> {
        // The `:else` of a `cond` needs no test.
        if let (Value::Keyword(_), Value::Nil) = (test, otherwise) {
            return self.expression(then, target);
        }
        let test = self.scoped(|this| this.operand(test))?;
        let skip_then = self.jump(Op::JumpUnless(test, 0))?;
        self.expression(then, target)?;
        let skip_otherwise = self.jump(Op::Jump(0))?;
        self.land(skip_then);
        self.expression(otherwise, target)?;
        self.land(skip_otherwise);
        Ok(())
    }

    /// Compiles `?`. Without a default, an error value is returned from the enclosing function.
    fn unwrap_or(&mut self, result: &Value, default: Option<&Value>, target: Target) -> Result<()> {
        let result = self.operand(result)?;
        self.emit(Op::Test(target.to, result, builtins::predicate("error?")))?;
        let on_success = self.jump(Op::JumpUnless(target.to, 0))?;
        match default {
            Some(default) => self.expression(default, target)?,
            None if self.outer.is_empty() => {
                return Err(error!(Compile, "? without a default is only allowed in a function"));
            }
            None => self.emit_return(result)?,
        }
        let done = self.jump(Op::Jump(0))?;
        self.land(on_success);
        self.emit(Op::Unary(target.to, result, builtins::unwrap))?;
        self.land(done);
        Ok(())
    }

    fn constant(&mut self, value: &Value, to: Register) -> Result<()> {
        let op = match value {
            Value::Int(int) => Op::Int(to, *int),
            Value::False | Value::True => Op::Boolean(to, value.is_truthy()),
            _ => Op::Constant(to, self.intern(value)?),
        };
        self.emit(op)
    }

    fn intern(&mut self, value: &Value) -> Result<u16> {
        self.scope.function.constants.push(value.clone());
        index(self.scope.function.constants.len() - 1)
    }

    fn emit(&mut self, op: Op) -> Result<()> {
        let function = &mut self.scope.function;
        index(function.code.len() + 1)?;
        function.code.push(op);
        function.locations.push(self.location.clone());
        function.charge.resize(function.code.capacity() * size_of::<(Op, Location)>());
        self.meter.charge(1)
    }

    /// Returns the index of the next instruction.
    fn here(&self) -> u16 {
        index(self.scope.function.code.len()).expect("`emit` limits the length")
    }

    /// Emits a forward jump, and returns its index for [`Self::land`].
    fn jump(&mut self, op: Op) -> Result<u16> {
        let at = self.here();
        self.emit(op).map(|()| at)
    }

    /// Makes the next instruction the target of a jump.
    fn land(&mut self, jump: u16) {
        let here = self.here();
        if let Some(target) = self.scope.function.code[usize::from(jump)].target_mut() {
            *target = here;
        }
    }

    fn allocate(&mut self) -> Result<Register> {
        let register = Register::try_from(self.scope.free).map_err(|_| {
            error!(
                Compile,
                "a function holds at most {REGISTERS_MAX} locals and arguments at a time"
            )
        })?;
        self.scope.free += 1;
        self.scope.function.registers = self.scope.function.registers.max(self.scope.free);
        Ok(register)
    }

    /// Frees the locals and registers that `compile` allocates.
    fn scoped<T>(&mut self, compile: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let (locals, free) = (self.scope.locals.len(), self.scope.free);
        let result = compile(self)?;
        self.scope.locals.truncate(locals);
        self.scope.free = free;
        Ok(result)
    }

    /// Descends into a form, and attributes the code and the errors of `compile` to it.
    fn located<T>(
        &mut self,
        form: &Value,
        compile: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let outer = form.location().map(|location| self.location.replace(location.clone()));
        let result = self.nested(compile).map_err(|error| error.at(self.location.as_ref()));
        if let Some(outer) = outer {
            self.location = outer;
        }
        result
    }

    fn finish(&mut self, mut function: Function) -> Result<Arc<Function>> {
        function.id = self.namespaces.next_serial();
        function.is_library = self.location.is_none();
        function.optimize(self.meter)?;
        Ok(Arc::new(function))
    }
}

/// Returns whether a form evaluates to itself.
fn is_constant(form: &Value, meter: &mut Meter) -> Result<bool> {
    let mut all = |forms: &mut dyn Iterator<Item = &Value>| {
        for form in forms {
            if !meter.nested(|meter| is_constant(form, meter))? {
                return Ok(false);
            }
        }
        Ok(true)
    };
    match form {
        Value::Symbol(_) => Ok(false),
        Value::List(list) => Ok(list.is_empty()),
        Value::Vector(vector) => all(&mut vector.elements()),
        Value::Map(map) | Value::Set(map) => all(&mut map.flatten()),
        _ => Ok(true),
    }
}

/// Narrows an index into one of the tables of a function.
fn index(index: usize) -> Result<u16> {
    u16::try_from(index)
        .map_err(|_| error!(Compile, "a function has at most {INSTRUCTIONS_MAX} instructions"))
}

fn unknown(name: &Text) -> Error {
    match OMITTED.iter().find(|(names, _)| names.contains(&&**name)) {
        Some((_, alternative)) => error!(Compile, "Batuta has no {name}: {alternative}"),
        None => error!(Compile, "unknown name {name}"),
    }
}
