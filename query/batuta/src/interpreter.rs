//! Evaluates source text one top-level form at a time, so that each form can use the macros before it.

use std::sync::{Arc, LazyLock};

use crate::builtins;
use crate::compiler::{self, SPECIAL_FORMS, name_of};
use crate::error::{Location, Result, Source, error};
use crate::library;
use crate::limits::REQUIRE_DEPTH_MAX;
use crate::machine::Machine;
use crate::memory::Cells;
use crate::meter::{Cancellation, Limits, Meter, Metered};
use crate::namespace::{Binding, Definition, Global, Namespaces};
use crate::reader::Reader;
use crate::task::{Host, NoHost, Task, run_to_end};
use crate::value::{Text, Value};

/// The parts of the standard library that are written in Batuta, in the order of their dependencies.
const PRELUDE: [&str; 4] = [
    include_str!("prelude/macros.ba"),
    include_str!("prelude/sequences.ba"),
    include_str!("prelude/functions.ba"),
    include_str!("prelude/namespaces.ba"),
];

/// Clojure's names for the namespaces of the standard library.
const CLOJURE_NAMESPACES: [(&str, &str); 3] =
    [("clojure.string", "str"), ("clojure.set", "set"), ("clojure.math", "math")];

/// The standard library. A process loads it once, and all interpreters share it.
static LIBRARY: LazyLock<Namespaces> = LazyLock::new(|| {
    let mut namespaces = Namespaces::new();
    for name in SPECIAL_FORMS {
        namespaces.bind(&name.into(), Binding::Special(name));
    }
    for builtin in builtins::all() {
        namespaces.bind(&builtin.name.into(), Binding::Constant(Value::Builtin(builtin)));
    }
    add_library(namespaces, &["gensym", "io/write"], &PRELUDE)
        .expect("the standard library is valid")
});

fn add_library(
    mut namespaces: Namespaces,
    host_functions: &[&str],
    texts: &[&str],
) -> Result<Namespaces> {
    for &name in host_functions {
        namespaces.bind(&name.into(), Binding::Constant(Value::HostFunction(name.into())));
    }
    let meter = library::meter();
    let mut evaluation =
        Evaluation { namespaces: &mut namespaces, host: &mut NoHost, meter, loading: Vec::new() };
    for mut text in texts.iter().copied() {
        while !text.is_empty() {
            let form;
            (form, text) = library::split_form(library::declare(text, evaluation.namespaces)?);
            evaluation.source(Reader::without_locations(Source::new("", form)))?;
        }
    }
    namespaces.seal();
    Ok(namespaces)
}

/// Compiles the lazy definitions from the slot `first` on.
fn compile_all(globals: &[Global], first: usize) -> Result<()> {
    let meter = &mut library::meter();
    (first..globals.len()).try_for_each(|slot| Global::load(globals, slot, meter).map(drop))
}

/// A set of definitions, and the means to evaluate source text in it.
///
/// A clone is cheap, and its definitions are independent of the original's. It shares the [`Cancellation`].
#[derive(Clone, Debug)]
pub struct Interpreter {
    namespaces: Namespaces,
    limits: Limits,
    cancellation: Cancellation,
}

impl Interpreter {
    /// Creates an interpreter with the standard library, in the namespace `user`. The limits apply to each evaluation and call.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { namespaces: LIBRARY.clone(), limits, cancellation: Cancellation::default() }
    }

    /// Creates an interpreter whose standard library also has these host functions and the definitions in `texts`. The first text
    /// starts in the namespace `batuta`, whose names are visible everywhere.
    ///
    /// Functions and macros are compiled on first use. So that they can be found without reading them, each top-level form must
    /// start with a parenthesis in the first column, and no other line may.
    ///
    /// # Errors
    /// Fails if a text does. An error inside a function or a macro is reported here only in a build with debug assertions, and
    /// otherwise to the program that uses it.
    pub fn with_library(host_functions: &[&str], texts: &[&str]) -> Result<Self> {
        let mut interpreter = Self::new(Limits::default());
        interpreter.namespaces.unseal();
        interpreter.namespaces = add_library(interpreter.namespaces, host_functions, texts)?;
        if cfg!(debug_assertions) {
            compile_all(&interpreter.namespaces.globals, LIBRARY.globals.len())?;
        }
        Ok(interpreter)
    }

    /// Returns a clone that has other limits and another cancellation flag.
    #[must_use]
    pub fn fork(&self, limits: Limits, cancellation: Cancellation) -> Self {
        Self { namespaces: self.namespaces.clone(), limits, cancellation }
    }

    /// Reads, compiles and runs all forms of a source, and returns the value of the last one.
    ///
    /// # Errors
    /// Fails at the first form that fails, or at a limit. The definitions before that form remain; to undo them, evaluate in a
    /// clone.
    pub fn eval(&mut self, source: Source, host: &mut dyn Host) -> Result<Value> {
        let mut meter = Meter::new(self.limits);
        meter.cancellation = self.cancellation();
        let namespaces = &mut self.namespaces;
        Evaluation { namespaces, host, meter, loading: Vec::new() }.source(Reader::new(source))
    }

    /// Creates a task that sees the current definitions, and no later ones.
    #[must_use]
    pub fn task(&self) -> Task {
        Task::new(Arc::clone(&self.namespaces.globals), self.limits)
    }

    /// Binds a name, such as `db/user`, for the code that is compiled from now on.
    pub fn define(&mut self, name: &str, value: Value) {
        self.namespaces.bind(&name.into(), Binding::Constant(value));
    }

    /// Binds a name, such as `db/get`, to a function that the [`Host`] executes.
    pub fn declare(&mut self, name: &str) {
        self.define(name, Value::HostFunction(name.into()));
    }

    /// Returns the value of a global name, as seen from the current namespace.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Value> {
        self.namespaces.value(&name.into()).cloned()
    }

    /// Returns every name that is visible in the current namespace, in sorted order.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.namespaces.visible_names()
    }

    /// Returns the name of the current namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.namespaces.current()
    }

    /// Returns the flag that stops [`Self::eval`]. Each task has a flag of its own.
    #[must_use]
    pub fn cancellation(&self) -> Cancellation {
        self.cancellation.clone()
    }
}

/// The state of one call of [`Interpreter::eval`].
struct Evaluation<'a> {
    namespaces: &'a mut Namespaces,
    host: &'a mut dyn Host,
    meter: Meter,
    /// The modules whose `require` has not finished.
    loading: Vec<Text>,
}

impl Metered for Evaluation<'_> {
    fn meter(&mut self) -> &mut Meter {
        &mut self.meter
    }
}

impl Evaluation<'_> {
    fn source(&mut self, mut reader: Reader) -> Result<Value> {
        let mut result = Value::Nil;
        let mut previous = None;
        while let Some((form, location)) =
            reader.next(self.namespaces.current(), &mut self.meter)?
        {
            builtins::discard(&result).map_err(|error| error.at(previous.as_ref()))?;
            result = self.form(&form, location.as_ref())?;
            previous = location;
        }
        Ok(result)
    }

    fn form(&mut self, form: &Value, location: Option<&Location>) -> Result<Value> {
        let location = form.location().or(location);
        self.nested(|this| this.dispatch(form, location)).map_err(|error| error.at(location))
    }

    fn dispatch(&mut self, form: &Value, location: Option<&Location>) -> Result<Value> {
        if let Some(expansion) = compiler::expand(form, self.namespaces, &mut self.meter)? {
            return self.form(&expansion, location);
        }
        let Value::List(list) = form else { return self.expression(form, location) };
        let head = list.first().and_then(Value::as_symbol);
        let Some((_, &Binding::Special(name))) =
            head.and_then(|head| self.namespaces.resolve(&head.text))
        else {
            return self.expression(form, location);
        };
        let forms = Cells::gather(list.elements().skip(1).cloned(), &mut self.meter)?;
        match (name, &*forms) {
            ("do", forms) => forms.iter().try_fold(Value::Nil, |previous, form| {
                builtins::discard(&previous)?;
                self.form(form, location)
            }),
            ("def", [name, value] | [name, Value::String(_), value]) => {
                self.define(name, Definition::Public, value, location)
            }
            (_, [symbol, rest @ ..]) if let Some(definition) = Definition::of_function(name) => {
                self.define(symbol, definition, &compiler::function_form(symbol, rest)?, location)
            }
            ("declare", names) => names.iter().try_fold(Value::Nil, |nil, name| {
                self.namespaces.declare(name_of(name)?, Definition::Public).map(|_| nil)
            }),
            ("ns", [name, Value::String(_), clauses @ ..] | [name, clauses @ ..]) => {
                self.namespaces.enter(name_of(name)?)?;
                clauses.iter().try_for_each(|clause| self.clause(clause)).map(|()| Value::Nil)
            }
            ("require", specs) => specs.iter().try_fold(Value::Nil, |nil, spec| {
                let spec = self.expression(spec, location)?;
                self.require(&spec).map(|()| nil)
            }),
            ("def" | "defn" | "defn-" | "defmacro" | "ns", _) => {
                Err(error!(Compile, "wrong number of arguments for {name}"))
            }
            _ => self.expression(form, location),
        }
    }

    fn expression(&mut self, form: &Value, location: Option<&Location>) -> Result<Value> {
        let mut machine = Machine::default();
        machine.start(compiler::compile(form, location, self.namespaces, &mut self.meter)?, []);
        run_to_end(&mut machine, &self.namespaces.globals, self.host, &mut self.meter)
    }

    /// Defines a global and returns its symbol.
    fn define(
        &mut self,
        name: &Value,
        definition: Definition,
        form: &Value,
        location: Option<&Location>,
    ) -> Result<Value> {
        let slot = self.namespaces.declare(name_of(name)?, definition)?;
        let value = self.expression(form, location)?;
        self.namespaces.assign(slot, value);
        Ok(name.clone())
    }

    /// Executes a clause of `ns`.
    fn clause(&mut self, clause: &Value) -> Result<()> {
        match &*compiler::parts(clause, &mut self.meter)? {
            [head, specs @ ..] if head.is_keyword("require") => {
                specs.iter().try_for_each(|spec| self.require(spec))
            }
            _ => Err(error!(Compile, "expected (:require …), found {clause}")),
        }
    }

    /// Loads and imports `name` or `[name :as alias :refer [names]]`.
    fn require(&mut self, spec: &Value) -> Result<()> {
        let spec = if spec.as_symbol().is_some() { &Value::vector([spec.clone()]) } else { spec };
        let parts = compiler::parts(spec, &mut self.meter)?;
        let (name, options) =
            parts.split_first().ok_or_else(|| error!(Compile, "the module is missing"))?;
        let name = name_of(name)?;
        let renamed = CLOJURE_NAMESPACES.iter().find(|(clojure, _)| **clojure == **name);
        let namespace = renamed.map_or_else(|| name.clone(), |(_, ours)| Text::from(*ours));
        self.load(&namespace)?;
        self.namespaces.alias(name, &namespace);
        options.chunks(2).try_for_each(|option| match option {
            [key, alias] if key.is_keyword("as") => {
                self.namespaces.alias(name_of(alias)?, &namespace);
                Ok(())
            }
            [key, names] if key.is_keyword("refer") => {
                let names = compiler::parts(names, &mut self.meter)?;
                names.iter().try_for_each(|name| self.namespaces.refer(name_of(name)?, &namespace))
            }
            _ => Err(error!(Compile, "expected :as alias or :refer [names] in {spec}")),
        })
    }

    fn load(&mut self, namespace: &Text) -> Result<()> {
        if self.loading.iter().any(|loading| **loading == **namespace) {
            return Err(error!(Compile, "the module {namespace} requires itself"));
        }
        if self.namespaces.contains(namespace) {
            return Ok(());
        }
        if self.loading.len() == REQUIRE_DEPTH_MAX {
            return Err(error!(Depth, "modules are nested more than {REQUIRE_DEPTH_MAX} deep"));
        }
        let (source, caller) = (self.host.module(namespace)?, self.namespaces.current().clone());
        self.namespaces.enter(namespace)?;
        self.loading.push(namespace.clone());
        let result = self.source(Reader::new(source)).and_then(|last| builtins::discard(&last));
        self.loading.pop();
        if result.is_err() {
            self.namespaces.remove(namespace);
        }
        self.namespaces.enter(&caller).and(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Loads a library without compiling it, as [`Interpreter::with_library`] does without debug assertions.
    fn lazy_interpreter(library: &str, limits: Limits) -> Interpreter {
        let mut namespaces = LIBRARY.clone();
        namespaces.unseal();
        let namespaces = add_library(namespaces, &[], &[library]).unwrap();
        Interpreter { namespaces, ..Interpreter::new(limits) }
    }

    fn eval(interpreter: &mut Interpreter, text: &str) -> String {
        interpreter.eval(Source::new("", text), &mut NoHost).unwrap().to_string()
    }

    #[test]
    fn every_definition_of_the_prelude_compiles() {
        compile_all(&LIBRARY.globals, 0).unwrap();
    }

    #[test]
    fn an_invalid_library_definition_fails_to_compile() {
        for (library, message) in [
            ("(defn f [] (g))\n(defn g [])", "unknown name g"),
            ("(defmacro m [] (batuta/m))", "m has no value yet"),
            ("(defn f []) 1", "each form must start in the first column: (defn f []) 1"),
        ] {
            let globals = lazy_interpreter(library, Limits::default()).namespaces.globals;
            assert_eq!(compile_all(&globals, 0).unwrap_err().message(), message);
        }
    }

    #[test]
    fn later_definitions_do_not_change_library_code() {
        let library = "(ns a)\n(defn f [x] (when x (last x)))\n(defn last [x] :library)";
        let mut interpreter = lazy_interpreter(library, Limits::default());
        let program = "(defn last [x] :user) (defmacro when [& _] :user) (a/f [1 2])";
        assert_eq!(eval(&mut interpreter, program), "2");
    }

    #[test]
    fn compiling_a_library_definition_does_not_count_against_the_limits() {
        let library = format!("(defn f [] (count [{}]))", "[] ".repeat(5000));
        let limits = Limits { steps: 2000, memory_bytes: 100_000, ..Limits::default() };
        let program = "(+ (f) (count (range 500)))";
        assert_eq!(eval(&mut lazy_interpreter(&library, limits), program), "5500");
    }
}
