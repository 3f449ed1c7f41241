//! The interface for programs that embed the interpreter.

use std::sync::Arc;

use pyralog_batuta::{
    Error, ErrorKind, Handle, Host, Interpreter, Limits, Meter, NoHost, Progress, Result, Source,
    Task, Value,
};

use crate::{eval_in, limits};

/// A host with a few modules, and with functions that create and read a handle.
struct Shop;

impl Host for Shop {
    fn call(&mut self, name: &str, arguments: &[Value], _: &mut Meter) -> Result<Value> {
        match (name, arguments) {
            ("db/open", []) => Ok(Value::Handle(Arc::new(Handle {
                kind: "table",
                id: 7,
                object: Box::new(42_i64),
            }))),
            ("db/read", [Value::Handle(table)]) => {
                Ok(Value::Int(*table.object.downcast_ref().unwrap()))
            }
            _ => Err(Error::new(ErrorKind::Host, "access denied")),
        }
    }

    fn module(&mut self, namespace: &str) -> Result<Source> {
        let text = match namespace {
            "prices" => "(ns prices (:require tax)) (defn gross [net] (* net tax/rate))",
            "tax" => "(def rate 6/5)",
            "circle" => "(def early 1) (require 'circle)",
            _ => &format!("(require '{namespace}x)"),
        };
        Ok(Source::new(namespace, text))
    }
}

fn compile(limits: Limits, text: &str) -> (Value, Task) {
    let mut interpreter = Interpreter::new(limits);
    interpreter.declare("receive");
    (interpreter.eval(Source::new("test.ba", text), &mut NoHost).unwrap(), interpreter.task())
}

#[test]
fn a_blocking_host_provides_functions_and_objects() {
    let mut interpreter = Interpreter::new(limits());
    interpreter.declare("db/open");
    interpreter.declare("db/read");
    interpreter.define("db/user", "ada".into());
    let result = eval_in(
        &mut interpreter,
        "(let [t (db/open)] [db/user t (map db/read #{t (db/open)})])",
        &mut Shop,
    );
    assert_eq!(result.unwrap(), r#"["ada" #<table 7> (42)]"#);

    let error = eval_in(&mut interpreter, "(list (db/read 1))", &mut Shop).unwrap_err();
    assert_eq!((error.message(), error.location().unwrap().column()), ("access denied", 7));
    let error = eval_in(&mut interpreter, "(defmacro m [] (db/open)) (m)", &mut Shop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Host);
}

#[test]
fn modules_come_from_the_host() {
    let mut interpreter = Interpreter::new(limits());
    let mut eval =
        |text| eval_in(&mut interpreter, text, &mut Shop).unwrap_or_else(|it| it.message().into());
    assert_eq!(eval("(require '[prices :as p]) (p/gross 10)"), "12");
    assert_eq!(eval("(require 'circle)"), "the module circle requires itself");
    assert_eq!(eval("circle/early"), "unknown name circle/early");
    assert_eq!(eval("(require 'endless)"), "modules are nested more than 32 deep");
    assert_eq!(interpreter.namespace(), "user");
}

#[test]
fn a_task_suspends_inside_library_functions_and_resumes_on_other_threads() {
    let (function, mut task) = compile(limits(), "(fn [] (sort-by receive > [1 2]))");
    task.start(&function, []);
    let result = loop {
        let (progress, returned) =
            std::thread::spawn(move || (task.run().unwrap(), task)).join().unwrap();
        task = returned;
        if let Progress::Done(value) = progress {
            break value;
        }
        let (name, arguments) = task.request().unwrap();
        assert_eq!(name, "receive");
        let echo = arguments[0].clone();
        task.respond(|_| Ok(echo)).unwrap();
    };
    assert_eq!(result.to_string(), "(2 1)");
}

#[test]
fn a_long_computation_pauses() {
    for text in [
        "(fn [] (loop [n 200000] (if (pos? n) (recur (dec n)) n)))",
        "#((fn f [n] (if (pos? n) (f (dec n)) n)) 200000)",
    ] {
        let (function, mut task) = compile(limits(), text);
        task.start(&function, []);
        let pauses = std::iter::repeat_with(|| task.run().unwrap())
            .take_while(|it| matches!(it, Progress::Paused));
        assert_eq!(pauses.count(), 6, "{text}");
    }
}

#[test]
fn responses_count_as_memory_while_the_program_keeps_them() {
    let limits = Limits { memory_bytes: 1 << 20, ..limits() };
    for (keep, expected) in
        [("(conj all (receive))", Err(ErrorKind::Memory)), ("[(receive)]", Ok(()))]
    {
        let (function, mut task) =
            compile(limits, &format!("(fn [] (loop [all []] (recur {keep})))"));
        task.start(&function, []);
        let outcome = (0..100).try_for_each(|_| {
            task.run().and_then(|_| task.respond(|_| Ok("x".repeat(100_000).into())))
        });
        assert_eq!(outcome.map_err(|error| error.kind()), expected);
    }
}

#[test]
fn each_call_has_the_full_limits_even_after_a_failure() {
    let (function, mut task) =
        compile(Limits { steps: 5000, ..limits() }, "(fn [n] (count (range n)))");
    let mut call = |n| {
        task.call(&function, [Value::Int(n)], &mut NoHost)
            .map(|it| it.to_string())
            .map_err(|it| it.kind())
    };
    assert_eq!(
        [call(4000), call(9000), call(4000)],
        [Ok("4000".into()), Err(ErrorKind::Steps), Ok("4000".into())]
    );
}

#[test]
fn tasks_and_clones_keep_their_definitions() {
    let mut interpreter = Interpreter::new(limits());
    eval_in(&mut interpreter, "(def rate 1) (defn f [] rate)", &mut NoHost).unwrap();
    let (mut task, mut clone) = (interpreter.task(), interpreter.clone());
    assert_eq!(eval_in(&mut interpreter, "(def rate 2) (f)", &mut NoHost).unwrap(), "2");
    assert_eq!(eval_in(&mut clone, "(f)", &mut NoHost).unwrap(), "1");
    assert_eq!(
        task.call(&interpreter.get("f").unwrap(), [], &mut NoHost).unwrap().to_string(),
        "1"
    );
}
