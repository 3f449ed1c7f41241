//! Seeded random input. Any result is acceptable, but no input may panic or overflow the stack.

use fastrand::Rng;
use pyralog_batuta::{Interpreter, JsonReader, Limits, Meter, NoHost, Value};

use crate::{eval_in, eval_with, limits, on_small_stack};

const FRAGMENTS: &str = "( ) [ ] { } #{ #( #\" \" \\ \\u d83d ' ` ~ ~@ #_ #| |# ; : :: / . - + # ## % %& ! é 😀 0 1 9 x r e N _ a \n #lang";

const ATOMS: &str = "nil true 0 1 -1 2 33 9223372036854775807 -9223372036854775808 99999999999999999999 1/2 2.50M 0.0 ##NaN ##Inf \\é \"\" \
    \"é😀,$1\\\\\" \"%s%5d%.2f%\" :a 'a () [] [1] [[1,2]] (range,40) {} {:a,1} #{1} #\"\" #\"(é)|\" inc vector (reduced,1) (ok,1)";

const SYNTAX: &str = "a b a b a# & :: -> _ :as :keys :or :let :when Int when or Ok fn fn let let loop recur if do match ? quote def defn \
    defmacro infix for cond case + * $ |> unquote unquote-splicing syntax-quote macroexpand ns require apply conj a.b";

/// The number of inputs of each test. `PYRALOG_FUZZ_SEEDS` sets another one for a long search.
fn seeds() -> impl Iterator<Item = Rng> {
    let count = std::env::var("PYRALOG_FUZZ_SEEDS").map_or(4000, |count| count.parse().unwrap());
    (0..count).map(Rng::with_seed)
}

fn pick<'a>(rng: &mut Rng, words: &'a str) -> &'a str {
    rng.choice(words.split(' ').collect::<Vec<_>>()).unwrap()
}

fn survive(text: &str) {
    let limits = Limits { steps: 5000, memory_bytes: 1 << 20, ..limits() };
    let outcome = std::panic::catch_unwind(|| eval_with(limits, text).map_err(|it| it.to_string()));
    assert!(outcome.is_ok(), "{text}");
}

fn form(rng: &mut Rng, depth: u32) -> String {
    let (open, close) = match rng.u8(..if depth == 0 { 4 } else { 10 }) {
        0 => return pick(rng, ATOMS).to_owned(),
        1..4 => return pick(rng, SYNTAX).to_owned(),
        4 | 5 => ("[".to_owned(), "]"),
        6 => return format!("{{{} {}}}", form(rng, depth - 1), form(rng, depth - 1)),
        _ => (format!("({} ", pick(rng, SYNTAX)), ")"),
    };
    let forms: Vec<_> = (0..rng.u8(..5)).map(|_| form(rng, depth - 1)).collect();
    open + &forms.join(" ") + close
}

#[test]
fn the_reader_survives_random_text() {
    on_small_stack(|| {
        for mut rng in seeds() {
            survive(&(0..rng.u8(1..12)).map(|_| pick(&mut rng, FRAGMENTS)).collect::<String>());
        }
    });
}

#[test]
fn the_compiler_survives_random_forms() {
    on_small_stack(|| {
        for mut rng in seeds() {
            let (x, y) = (form(&mut rng, 3), form(&mut rng, 2));
            let contexts = [
                x.clone(),
                format!("(let [{x} [a b]] {y})"),
                format!("(match [a b] {x} {y} _ 0)"),
                format!("(infix {x} {y})"),
                format!("`{x}"),
            ];
            survive(&format!("((fn [a b] {}) [1] {{:a 1}})", rng.choice(contexts).unwrap()));
            survive(&x);
        }
    });
}

#[test]
fn the_compiler_survives_mutations_of_valid_programs() {
    let lines: Vec<_> = include_str!("../../judge/corpus.clj").lines().collect();
    for mut rng in seeds() {
        let mut words: Vec<_> = rng.choice(&lines).unwrap().split(' ').collect();
        let (at, choices) = (rng.usize(..words.len()), if rng.bool() { ATOMS } else { SYNTAX });
        words.insert(at, pick(&mut rng, choices));
        survive(&words.join(" "));
    }
}

#[test]
fn every_function_survives_random_arguments() {
    let names = Interpreter::new(limits()).names();
    for mut rng in seeds() {
        for _ in 0..4 {
            let arguments: Vec<_> = (0..rng.u8(..5)).map(|_| pick(&mut rng, ATOMS)).collect();
            survive(&format!("({} {})", rng.choice(&names).unwrap(), arguments.join(" ")));
        }
    }
}

#[test]
fn printed_data_reads_back() {
    let mut interpreter = Interpreter::new(limits());
    for mut rng in seeds() {
        let printed =
            eval_in(&mut interpreter, &format!("'{}", form(&mut rng, 3)), &mut NoHost).unwrap();
        assert_eq!(
            eval_in(&mut interpreter, &format!("'{printed}"), &mut NoHost).unwrap(),
            printed
        );
    }
}

#[test]
fn json_agrees_with_serde_json() {
    let document = r#"{"a":[0,-12,1.5,2E+2,true,null,{}], "é":"\"\\\/\n\u00e9\ud83d\ude00", "b":{"c":[],"a":-99,"c\n":1,"a":2},"a1":3}"#;
    let (mut meter, alphabet) =
        (Meter::new(limits()), "\"\\,:[]{}.-+eEu019 \n\u{1}".chars().collect::<Vec<_>>());
    let mut reader = JsonReader::default();
    for mut rng in seeds() {
        let mut chars: Vec<char> = document.chars().collect();
        let (at, removed) = (rng.usize(..chars.len()), rng.usize(..2));
        chars.splice(at..at + removed, rng.choice(alphabet.clone()).filter(|_| rng.bool()));
        let (text, mut written) = (String::from_iter(chars), String::new());
        let ours = if rng.bool() {
            reader.read(&text, &mut meter)
        } else {
            Value::from_json(&text, &mut meter)
        };
        let ours = ours.and_then(|it| it.write_json(&mut written, &mut meter));
        let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
        // `serde_json` reads the integer -0 as a float.
        let expected = parse(&text.replace("[-0,", "[0,"));
        assert_eq!(ours.ok().map(|()| parse(&written).unwrap()), expected, "{text}");
    }
}
