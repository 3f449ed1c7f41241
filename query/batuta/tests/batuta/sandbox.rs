//! The limits hold in programs, in built-in functions, in the reader and in the compiler.

use std::time::Duration;

use pyralog_batuta::{ErrorKind, Interpreter, Limits, NoHost, Progress, Source};

use crate::{assert_results, eval_with, limits, on_small_stack};

/// Definitions that build hostile values in few steps.
const VALUES: &str = "
    (defn nest [f x n] (if (zero? n) x (recur f (f x) (dec n))))
    (defn shared [] (nest (fn [x] [x x]) 1 100))
    (defn text [n] (nest #(str % %) \"a\" n))";

#[track_caller]
fn assert_stopped(limits: Limits, kind: ErrorKind, programs: &[&str]) {
    for program in programs {
        let outcome = eval_with(limits, &format!("{VALUES} {program} nil"));
        assert_eq!(
            outcome.clone().map_err(|error| error.kind()),
            Err(kind),
            "{program}: {outcome:?}"
        );
    }
}

#[test]
fn the_step_limit_holds_inside_built_in_functions() {
    let limits = Limits { steps: 100_000, memory_bytes: usize::MAX, ..limits() };
    assert_stopped(
        limits,
        ErrorKind::Steps,
        &[
            "(loop [] (recur))",
            "((fn f [] (f)))",
            "(range 1e18)",
            "(range 1e17 1e18 1.0)",
            "(repeat 9223372036854775807 1)",
            "(text 60)",
            "(= (shared) (shared))",
            "(compare (shared) (shared))",
            "(hash-set (shared) (shared))",
            "(str (shared))",
            "(panic (shared))",
            "(json/write (shared))",
            "(flatten (shared))",
            "(sort (map #(mod (* % 7919) 10007) (range 10000)))",
            "(let [v (range 20000)] (dotimes [_ 10] (apply + v)))",
            "(let [v (range 20000)] (dotimes [_ 10] (mapv :k v)))",
            "(let [v (into () (range 20000))] (dotimes [_ 10] (nth v 19999)))",
            "(let [s (text 16)] (dotimes [_ 100] (str/includes? s \"b\")))",
            "(let [s (str (text 16) \"é\")] (dotimes [_ 100] (nth s 65000)))",
            "(let [a (text 16) b (text 16)] (dotimes [_ 100] (= a b)))",
            "(let [s (text 12)] (str/replace s \"a\" s))",
            "(let [s (text 12)] (dotimes [_ 100] (re-find #\"(a*)*b\" s)))",
            "(dotimes [_ 100] (re-pattern \"a{1000}\"))",
            "(let [n (nest #(* % %) 3 13)] (dotimes [_ 100] (* n n)))",
            "(let [n (nest #(* % %) 3 13)] (/ n (inc n)))",
            "(let [n (nest #(* % %) 3 13)] (dotimes [_ 100] (str n)))",
            "(defmacro m [] (shared)) (m)",
            "(defmacro m [] (list 'infix (shared))) (m)",
            "(defmacro m [] (list 'syntax-quote (shared))) (m)",
            "(defmacro m [] `(let [~(nest (fn [x] [x x]) [] 100) :: ~(nest #(list 'or % %) 'Int 99) 1])) (m)",
            "(defmacro m [n] (when (pos? n) `(do (m ~(dec n)) (m ~(dec n))))) (m 100)",
            "(defmacro m [] '(m)) (macroexpand '(m))",
            "(defmacro m [] `(let [x# :: ~(nest vector 'Int 100) (shared)])) (m)",
        ],
    );
}

#[test]
fn the_memory_limit_holds_inside_built_in_functions() {
    let limits = Limits { memory_bytes: 1 << 20, depth: usize::MAX, ..limits() };
    assert_stopped(
        limits,
        ErrorKind::Memory,
        &[
            "(range 1e18)",
            "(repeat 9223372036854775807 1)",
            "(text 60)",
            "(str (shared))",
            "(json/write (shared))",
            "(str/join (text 12) (range 1000))",
            "(vec (text 17))",
            "(str/split (text 14) #\"\")",
            "(json/parse (str \"[\" (str/replace (text 15) \"a\" \"[],\") \"0]\"))",
            "(nest #(concat % %) [1] 60)",
            "(nest #(conj % 1) [] -1)",
            "(nest #(assoc % (count %) 1) {} -1)",
            "(nest #(cons 1 %) () -1)",
            "(nest constantly 1 -1)",
            "(let [v (vec (range 1000))] (mapv #(assoc v % 0) (take 5000 (mapcat identity (repeat 5 v)))))",
            "(let [n (nest #(* % %) 3 14)] (mapv #(+ n %) (range 1000)))",
            "(mapv re-pattern (repeat 1000 \"(a){20}\"))",
            "((fn f [] (inc (f))))",
            "(defmacro m [] `(do ~@(for [_ (range 50)] `(def ~(gensym) (text 15))))) (m)",
        ],
    );
}

#[test]
fn garbage_and_shared_structure_do_not_count_as_memory() {
    let limits = Limits { memory_bytes: 1 << 20, ..limits() };
    let program = format!(
        "{VALUES} (dotimes [_ 100] (text 17) (range 5000)) (count (repeat 1000 (text 17)))"
    );
    assert_eq!(eval_with(limits, &program).unwrap(), "1000");
}

#[test]
fn a_closure_frees_its_captures_when_it_returns() {
    let limits = Limits { memory_bytes: 1 << 20, ..limits() };
    let program = "
        (defn deep [n] (if (zero? n) (let [v (range 30000)] (inc ((fn [] (count v))))) (inc (deep (dec n)))))
        (+ (deep 20) (deep 15) (deep 10) (deep 5))";
    assert_eq!(eval_with(limits, program).unwrap(), "120054");
}

#[test]
fn deep_nesting_is_an_error_and_never_overflows_the_stack() {
    on_small_stack(|| {
        let deep = |prefix: &str| format!("{}1", prefix.repeat(5000));
        assert_stopped(
            limits(),
            ErrorKind::Depth,
            &[
                "((fn f [] (inc (f))))",
                "((fn f [x] (mapv f [x])) 1)",
                "(= (nest vector 1 5000) (nest vector 1 5000))",
                "(= (nest constantly 1 5000) (nest constantly 1 5000))",
                "(str (nest #(hash-map :k %) 1 5000))",
                "(json/write (nest list 1 5000))",
                "(json/parse (str/replace (text 13) \"a\" \"[\"))",
                "(defmacro m [] '(m)) (m)",
                "(defmacro m [] '(fn [] (m))) (m)",
                "(defmacro m [] `(let [~(nest vector 'x 200) :: ~(nest vector 'Int 5000) []])) (m)",
                &deep("("),
                &deep("["),
                &deep("'"),
                &deep("#_"),
                &format!("{}x", "`".repeat(40)),
                &deep("#{"),
                &format!("(infix {})", deep("- ")),
                &format!("(infix {})", deep("inc $ ")),
            ],
        );
    });
}

#[test]
fn deeply_nested_values_are_dropped_without_recursion() {
    on_small_stack(|| {
        for wrap in [
            "vector",
            "list",
            "#(cons 1 [%])",
            "#(conj % 1)",
            "#(hash-map 1 %)",
            "hash-set",
            "constantly",
            "reduced",
        ] {
            assert_eq!(
                eval_with(limits(), &format!("{VALUES} (nest {wrap} () 20000) nil")).unwrap(),
                "nil"
            );
        }
        let functions = format!("{}1{}", "(fn [] ".repeat(900), ")".repeat(900));
        assert_eq!(eval_with(limits(), &functions).unwrap(), "#<fn fn>");
    });
}

#[test]
fn operations_that_cannot_be_interrupted_have_size_limits() {
    let with_values = |program| format!("{VALUES} {program}");
    assert_results(&[
        (
            &with_values("(re-find #\"a{1000}b\" (text 17))"),
            "error: this regex can search at most 65536 bytes",
        ),
        ("#\"((a{99}){99}){99}\"", "error: invalid regex: compiled regex exceeded size limit"),
        (&with_values("(re-pattern (text 13))"), "error: the regex is longer than 4096 bytes"),
        (&with_values("(symbol (text 9))"), "error: a symbol has at most 256 bytes"),
        (&"9".repeat(1_000_000), "error: the number has more than 32768 bits"),
        ("(format \"%999999999d\" 1)", "error: invalid format directive at %999999999d"),
        (
            &format!("(list {})", "(inc 1) ".repeat(300)),
            "error: a function holds at most 256 locals and arguments at a time",
        ),
        (
            &format!("(fn [] {})", "1 ".repeat(70_000)),
            "error: a function has at most 65535 instructions",
        ),
    ]);
}

#[test]
fn a_message_abbreviates_a_huge_value() {
    let error = eval_with(limits(), &format!("{VALUES} (inc (shared))")).unwrap_err();
    assert!(error.message().len() < 300, "{error}");
}

#[test]
fn the_time_limit_stops_programs_and_built_in_functions() {
    let limits = Limits { time: Duration::ZERO, steps: u64::MAX, ..limits() };
    for program in ["(loop [] (recur))", "(range 1e18)"] {
        assert_eq!(eval_with(limits, program).unwrap_err().kind(), ErrorKind::Time);
    }
}

#[test]
fn another_thread_cancels_a_task() {
    let mut interpreter = Interpreter::new(Limits { steps: u64::MAX, ..limits() });
    interpreter.declare("started");
    for endless in ["(loop [] (recur))", "(= (shared) (shared))"] {
        let source = Source::new("", format!("{VALUES} (fn [] (started) {endless})"));
        let (function, mut task) =
            (interpreter.eval(source, &mut NoHost).unwrap(), interpreter.task());
        task.start(&function, []);
        assert!(matches!(task.run(), Ok(Progress::Request)));
        task.respond(|_| Ok(true.into())).unwrap();
        let cancellation = task.cancellation();
        let running =
            std::thread::spawn(move || std::iter::repeat_with(|| task.run()).find_map(Result::err));
        cancellation.cancel();
        assert_eq!(running.join().unwrap().unwrap().kind(), ErrorKind::Cancelled);
    }
}

#[test]
fn a_program_reaches_nothing_without_a_host() {
    assert_results(&[
        ("(println 1)", "error: io/write is not available here"),
        ("(require 'other)", "error: there is no module other"),
        ("(slurp \"file\")", "error: unknown name slurp"),
    ]);
}
