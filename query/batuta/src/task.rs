//! Calls of compiled functions, and the interface through which a program reaches its host.
//!
//! There is one mechanism: the call of a host function stops the machine. A blocking host implements [`Host`], and
//! [`Task::call`] responds on its behalf. An asynchronous host drives [`Task::run`] itself, and awaits between its calls.

use std::sync::Arc;

use crate::error::{Result, Source, error};
use crate::machine::Machine;
use crate::meter::{Cancellation, Limits, Meter};
use crate::namespace::Global;
use crate::value::Value;

/// Everything that a program can reach outside of itself. By default, that is nothing.
pub trait Host {
    /// Executes a [host function](crate::Interpreter::declare). The standard library calls `io/write` with one string to print.
    ///
    /// The time that this takes, and the values that it creates on this thread, count against the program's limits.
    ///
    /// # Errors
    /// An error stops the program. For a failure that the program can handle, return the value `{:error e}`.
    fn call(&mut self, name: &str, _arguments: &[Value], _meter: &mut Meter) -> Result<Value> {
        Err(error!(Host, "{name} is not available here"))
    }

    /// Returns the source of a namespace that `require` names and that is not loaded yet.
    ///
    /// # Errors
    /// Fails if there is no such module, or if the program may not load it.
    fn module(&mut self, namespace: &str) -> Result<Source> {
        Err(error!(Host, "there is no module {namespace}"))
    }
}

/// The host of a program that may only compute.
#[derive(Clone, Copy, Debug)]
pub struct NoHost;

impl Host for NoHost {}

/// The reason why [`Task::run`] has returned.
#[derive(Debug)]
pub enum Progress {
    /// The function has returned this value.
    Done(Value),
    /// The program has called a host function. See [`Task::request`] and [`Task::respond`].
    Request,
    /// The program has used its time slice. The host can let other work run before it calls [`Task::run`] again.
    Paused,
}

/// Runs one call at a time on a snapshot of an interpreter's definitions.
///
/// A task is `Send` and `'static`, and holds no thread while it waits. Each call starts with the full limits. Reusing a task for
/// many calls saves the allocation of its stack.
///
/// ```
/// use pyralog_batuta::{Interpreter, Limits, NoHost, Progress, Source, Value};
///
/// let mut interpreter = Interpreter::new(Limits::default());
/// interpreter.declare("stock/level");
/// let source = Source::new("sum.ba", "(fn [items] (reduce + (map stock/level items)))");
/// let sum = interpreter.eval(source, &mut NoHost)?;
///
/// let mut task = interpreter.task();
/// task.start(&sum, [Value::Vector(vec!["nut".into(), "bolt".into()].into())]);
/// let total = loop {
///     match task.run()? {
///         Progress::Done(value) => break value,
///         Progress::Paused => {} // An asynchronous host yields here.
///         Progress::Request => {
///             let (_name, arguments) = task.request().expect("the task waits for the host");
///             let level = arguments[0].as_text()?.len(); // An asynchronous host awaits here.
///             task.respond(|_meter| Ok(level.into()))?;
///         }
///     }
/// };
/// assert_eq!(total.as_int()?, 7);
/// # Ok::<(), pyralog_batuta::Error>(())
/// ```
#[derive(Debug)]
pub struct Task {
    machine: Machine,
    globals: Arc<Vec<Global>>,
    meter: Meter,
}

impl Task {
    pub(crate) fn new(globals: Arc<Vec<Global>>, limits: Limits) -> Self {
        Self { machine: Machine::default(), globals, meter: Meter::new(limits) }
    }

    /// Returns the flag that stops this task and no other.
    #[must_use]
    pub fn cancellation(&self) -> Cancellation {
        self.meter.cancellation.clone()
    }

    /// Replaces the flag that stops this task.
    #[must_use]
    pub fn with_cancellation(mut self, cancellation: Cancellation) -> Self {
        self.meter.cancellation = cancellation;
        self
    }

    /// Calls a function and blocks until it returns.
    ///
    /// # Errors
    /// Fails if the program or the host fails, or at a limit. The task can then be used for another call.
    pub fn call(
        &mut self,
        function: &Value,
        arguments: impl IntoIterator<Item = Value>,
        host: &mut dyn Host,
    ) -> Result<Value> {
        self.start(function, arguments);
        self.meter.resume();
        run_to_end(&mut self.machine, &self.globals, host, &mut self.meter)
    }

    /// Prepares a call for [`Self::run`], and abandons an unfinished one.
    pub fn start(&mut self, function: &Value, arguments: impl IntoIterator<Item = Value>) {
        self.machine.start(function.clone(), arguments);
        self.meter.reset();
    }

    /// Continues the call. If there is none, the result is `nil`.
    ///
    /// # Errors
    /// Fails if the program fails, or at a limit. The call has then ended.
    pub fn run(&mut self) -> Result<Progress> {
        self.meter.resume();
        let progress = self.machine.run(&self.globals, &mut self.meter);
        self.meter.suspend();
        progress
    }

    /// Returns the name and the arguments of the host function that the program waits for.
    #[must_use]
    pub fn request(&self) -> Option<(&str, &[Value])> {
        self.machine.request()
    }

    /// Supplies the result of the host function. The values that `result` creates count against the program's memory.
    ///
    /// # Errors
    /// Returns the error of `result` with the program's location, or fails at a limit. The call has then ended.
    pub fn respond(&mut self, result: impl FnOnce(&mut Meter) -> Result<Value>) -> Result<()> {
        self.meter.resume();
        let result = result(&mut self.meter);
        let outcome = self.machine.respond(result, &mut self.meter);
        self.meter.suspend();
        outcome
    }
}

/// Runs a call that has been started, and lets `host` execute the host functions.
pub(crate) fn run_to_end(
    machine: &mut Machine,
    globals: &[Global],
    host: &mut dyn Host,
    meter: &mut Meter,
) -> Result<Value> {
    loop {
        if let Progress::Done(value) = machine.run(globals, meter)? {
            return Ok(value);
        }
        if let Some((name, arguments)) = machine.request() {
            let result = host.call(name, arguments, meter);
            machine.respond(result, meter)?;
        }
    }
}
