//! The examples of the manual run, and the reference and the corpus cover the standard library.

use pyralog_batuta::{Interpreter, NoHost};

use crate::{eval_in, limits};

const TUTORIAL: &str = include_str!("../../../../docs/clients/batuta.md");
const REFERENCE: &str = include_str!("../../../../docs/reference/batuta.md");

/// The names that are not in the corpus, because Clojure lacks them or because they have effects. Other tests cover them.
const NOT_SHARED: &str = "! ? declare deferror deftest error error? infix io/write is json/parse json/try-parse json/write \
    match ns ok ok? panic print println prn require round syntax-quote unquote unquote-splicing |>";

fn missing_from(text: &str) -> Vec<String> {
    let words: Vec<_> = text.split(|c: char| c.is_whitespace() || "()[]`,".contains(c)).collect();
    let mut names = Interpreter::new(limits()).names();
    names.retain(|name| !name.starts_with("internal/") && !words.contains(&name.as_str()));
    names
}

/// Runs the `clojure` blocks of each page in one interpreter. `; => text` states the result of the code before it.
#[test]
fn the_examples_have_the_stated_results() {
    for page in [TUTORIAL, REFERENCE] {
        let (mut interpreter, mut checked) = (Interpreter::new(limits()), 0);
        for block in page.split("```clojure\n").skip(1) {
            let mut rest = block.split_once("```").unwrap().0;
            while let Some((code, after)) = rest.split_once("; => ") {
                let expected;
                (expected, rest) = after.split_once('\n').unwrap();
                let found = eval_in(&mut interpreter, code, &mut NoHost);
                assert_eq!(
                    found.unwrap_or_else(|it| format!("error: {}", it.message())),
                    expected,
                    "{code}"
                );
                checked += 1;
            }
            eval_in(&mut interpreter, rest, &mut NoHost).unwrap();
        }
        assert!(checked > 10, "only {checked} examples were found");
    }
}

#[test]
fn the_reference_lists_every_name() {
    assert_eq!(missing_from(REFERENCE), [""; 0]);
}

#[test]
fn the_corpus_of_the_judge_uses_every_shared_name() {
    assert_eq!(missing_from(include_str!("../../judge/corpus.clj")).join(" "), NOT_SHARED);
}
