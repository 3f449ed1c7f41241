//! Tests of the language, the sandbox and the host interface. `tools/task batuta` compares the rest with Clojure.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod collections;
mod fuzz;
mod host;
mod language;
mod manual;
mod sandbox;

use std::time::Duration;

use pyralog_batuta::{Error, Host, Interpreter, Limits, Meter, NoHost, Source};

/// Returns the default limits without the one on time, so that no result depends on the speed of the machine.
fn limits() -> Limits {
    Limits { time: Duration::MAX, ..Limits::default() }
}

/// Evaluates a program and prints its value.
fn eval_in(
    interpreter: &mut Interpreter,
    text: &str,
    host: &mut dyn Host,
) -> Result<String, Error> {
    interpreter.eval(Source::new("test.ba", text), host)?.to_source(&mut Meter::new(limits()))
}

fn eval_with(limits: Limits, text: &str) -> Result<String, Error> {
    eval_in(&mut Interpreter::new(limits), text, &mut NoHost)
}

/// Asserts the printed value of each program, or `error:` and the message of its failure.
#[track_caller]
fn assert_results(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        let found =
            eval_with(limits(), text).unwrap_or_else(|it| format!("error: {}", it.message()));
        assert_eq!(found, *expected, "{text}");
    }
}

/// Runs a test on a thread whose stack is far too small for unbounded recursion.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(192 << 10).spawn(test).unwrap().join().unwrap();
}
