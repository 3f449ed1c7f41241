//! Compiles each function and macro of a library when a program first uses it.
//!
//! A program uses few of the definitions, and compiling all of them would take most of the start-up time. Loading a library
//! therefore only declares their names. A definition is later compiled against a snapshot of the names that preceded it, so the
//! code is the same for every program, and all interpreters and threads share it.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::compiler;
use crate::error::{Result, Source, error};
use crate::machine::Machine;
use crate::meter::{Limits, Meter};
use crate::namespace::{Definition, Namespaces};
use crate::reader::{Reader, is_delimiter};
use crate::task::{NoHost, run_to_end};
use crate::value::Value;

/// The value of a global that is compiled on first use.
#[derive(Clone)]
pub(crate) struct LazyValue {
    batch: Arc<Batch>,
    index: usize,
}

/// Consecutive definitions, which share one snapshot.
struct Batch {
    /// The names of the definitions are declared here, but have no values, because those would form a reference cycle.
    namespaces: Namespaces,
    definitions: Vec<LazyDefinition>,
}

struct LazyDefinition {
    text: String,
    slot: usize,
    /// The number of globals that the definition can refer to.
    visible: usize,
    /// The serial number before those that are reserved for this definition, one for each byte of its text. Function ids and
    /// generated symbols therefore do not depend on the order of use.
    serial: u64,
    value: OnceLock<Value>,
}

impl LazyValue {
    /// Returns the value. The time and the memory of compiling it do not count against `meter`.
    #[inline]
    pub(crate) fn force(&self, meter: &mut Meter) -> Result<&Value> {
        let cell = &self.batch.definitions[self.index].value;
        if let Some(value) = cell.get() {
            return Ok(value);
        }
        // Racing threads compile equal functions, so none has to wait for another.
        let value = self.compile(meter)?;
        Ok(cell.get_or_init(|| value))
    }

    #[cold]
    fn compile(&self, caller: &mut Meter) -> Result<Value> {
        caller.suspend();
        let value = self.batch.compile(self.index);
        caller.resume();
        value
    }
}

/// Omits the snapshot, which contains all earlier lazy values with their snapshots.
impl fmt::Debug for LazyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.batch.definitions[self.index].value.fmt(f)
    }
}

impl Batch {
    /// Assigns the values of the first `count` definitions.
    fn assign(self: &Arc<Self>, count: usize, namespaces: &mut Namespaces) {
        for (index, definition) in self.definitions[..count].iter().enumerate() {
            namespaces.assign_lazy(definition.slot, LazyValue { batch: Arc::clone(self), index });
        }
    }

    fn compile(self: &Arc<Self>, index: usize) -> Result<Value> {
        let LazyDefinition { text, visible, serial, .. } = &self.definitions[index];
        let (mut namespaces, meter) = (self.namespaces.clone(), &mut meter());
        Arc::make_mut(&mut namespaces.globals).truncate(*visible);
        namespaces.serial = *serial;
        self.assign(index, &mut namespaces);

        let mut reader = Reader::without_locations(Source::new("", text));
        let mut read = || reader.next(namespaces.current(), meter);
        let (Some((form, _)), None) = (read()?, read()?) else {
            return Err(error!(Syntax, "each form must start in the first column: {text:.60}"));
        };
        let parts = compiler::parts(&form, meter)?;
        let function = compiler::function_form(&parts[1], &parts[2..])?;
        let mut machine = Machine::default();
        machine.start(compiler::compile(&function, None, &mut namespaces, meter)?, []);
        if namespaces.serial > serial + text.len() as u64 {
            return Err(error!(Compile, "{} generates too many functions and symbols", parts[1]));
        }
        run_to_end(&mut machine, &namespaces.globals, &mut NoHost, meter)
    }
}

/// Returns a meter for work on a library.
pub(crate) fn meter() -> Meter {
    Meter::new(Limits { time: Duration::MAX, ..Limits::default() })
}

/// Declares the functions and macros at the start of `text`, and returns the text after them.
pub(crate) fn declare<'a>(mut text: &'a str, namespaces: &mut Namespaces) -> Result<&'a str> {
    let mut definitions = Vec::new();
    while let Some((head, rest)) = text.strip_prefix('(').and_then(|it| it.split_once(' '))
        && let Some(definition) = Definition::of_function(head)
        && let Some((name, _)) = rest.split_once(is_delimiter).filter(|it| !it.0.is_empty())
    {
        let (form, rest) = split_form(text);
        definitions.push(LazyDefinition {
            text: form.to_owned(),
            slot: namespaces.declare(&name.into(), definition)?,
            visible: namespaces.globals.len(),
            serial: namespaces.serial,
            value: OnceLock::new(),
        });
        namespaces.serial += form.len() as u64;
        text = rest;
    }
    let count = definitions.len();
    if count > 0 {
        Arc::new(Batch { namespaces: namespaces.clone(), definitions }).assign(count, namespaces);
    }
    Ok(text)
}

/// Splits a text before the next line that starts with a parenthesis. Finding the end with the reader would be much slower.
pub(crate) fn split_form(text: &str) -> (&str, &str) {
    let mut starts = text.match_indices('\n').map(|(at, _)| at + 1);
    text.split_at(starts.find(|at| text[*at..].starts_with('(')).unwrap_or(text.len()))
}
