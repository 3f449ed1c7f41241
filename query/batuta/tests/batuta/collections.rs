//! The persistent collections agree with those of Rust, and old versions never change.

use std::collections::BTreeMap;

use fastrand::Rng;
use pyralog_batuta::{Interpreter, NoHost, Source, Value};

use crate::limits;

/// Returns a closure that calls a function of the standard library, and passes on the ownership of the arguments.
fn library() -> impl FnMut(&str, Vec<Value>) -> Value {
    let mut interpreter = Interpreter::new(limits());
    let mut task = interpreter.task();
    let mut functions = BTreeMap::new();
    move |name, arguments| {
        let load = || interpreter.eval(Source::new("", name), &mut NoHost).unwrap();
        task.call(functions.entry(name.to_owned()).or_insert_with(load), arguments, &mut NoHost)
            .unwrap()
    }
}

fn integers(sequence: &Value) -> Vec<i64> {
    sequence.elements().into_iter().flatten().map(|it| it.as_int().unwrap()).collect()
}

#[test]
fn a_vector_grows_and_shrinks_across_levels() {
    let (mut call, mut rng, mut versions) = (library(), Rng::with_seed(1), Vec::new());
    for start in [0, 63, 4095, 262_143] {
        let mut model: Vec<i64> = (0..start).collect();
        let mut vector =
            Value::Vector(model.iter().copied().map(Value::Int).collect::<Vec<_>>().into());
        for step in 0..2000 {
            vector = match rng.u8(..3) {
                0 if model.pop().is_some() => call("pop", vec![vector]),
                1 if !model.is_empty() => {
                    let index = rng.usize(..model.len());
                    model[index] = step;
                    call("assoc", vec![vector, index.into(), Value::Int(step)])
                }
                _ => {
                    model.push(step);
                    call("conj", vec![vector, Value::Int(step)])
                }
            };
            if step % 100 == 0 {
                versions.push((vector.clone(), model.clone()));
            }
        }
    }
    for (vector, model) in versions {
        assert_eq!(integers(&vector), model);
    }
}

#[test]
fn a_map_grows_and_shrinks_across_levels() {
    // The keys of each kind are in the order of their numbers. Large integers and long strings share their abbreviations,
    // and the last kind differs in trailing zero bytes around the length of an abbreviation.
    let kinds: [fn(i32) -> Value; 5] = [
        |n| if n % 2 == 0 { Value::Int(n.into()) } else { f64::from(n).into() },
        |n| Value::Int((1 << 60) + i64::from(n)),
        |n| Value::keyword(&format!("{:04}", n + 1500)),
        |n| format!("prefix{:04}", n + 1500).into(),
        |n| {
            let n = usize::try_from(n + 1500).unwrap();
            format!("{:04}{}", n / 6, "\0".repeat(n % 6)).into()
        },
    ];
    let (mut call, mut rng) = (library(), Rng::with_seed(2));
    for key_of in kinds {
        let (mut map, mut model, mut versions) = (Value::Nil, BTreeMap::new(), Vec::new());
        for step in 0..10_000 {
            // Fill the map, remove every key in order, and fill it again.
            let is_draining = (5000..8000).contains(&step);
            let key = if is_draining { step - 6500 } else { rng.i32(-1500..1500) };
            let found = call("get", vec![map.clone(), key_of(key)]);
            assert_eq!(found.as_int().ok(), model.get(&key).copied(), "step {step}");
            map = if is_draining || rng.u8(..5) == 0 {
                model.remove(&key);
                call("dissoc", vec![map, key_of(key)])
            } else {
                model.insert(key, i64::from(step));
                call("assoc", vec![map, key_of(key), Value::Int(step.into())])
            };
            if step % 500 == 499 {
                versions.push((map.clone(), model.clone()));
            }
        }
        for (map, model) in versions {
            assert_eq!(call("count", vec![map.clone()]).to_string(), model.len().to_string());
            assert_eq!(integers(&call("vals", vec![map])), model.into_values().collect::<Vec<_>>());
        }
    }
}

#[test]
fn a_gathered_vector_is_valid_at_the_edges_of_its_nodes() {
    for len in [0, 1, 63, 64, 65, 128, 4096, 4097] {
        let code = format!(
            "(let [v (vec (range {len})) built (reduce conj [] (range 0 (+ {len} 1) 1N))]
               [(= built (conj v {len})) (= v (pop (conj v 0))) (= [7] (conj (reduce (fn [v _] (pop v)) v v) 7))])"
        );
        crate::assert_results(&[(&code, "[true true true]")]);
    }
}

#[test]
fn merged_instructions_accept_other_types() {
    crate::assert_results(&[
        ("(loop [i 0.5 n 0] (if (< i (count \"abc\")) (recur (+ i 1.0) (inc n)) n))", "3"),
        ("(let [step 1/2] (loop [i 0] (if (< i (count [1 2])) (recur (+ i step)) i)))", "2"),
        ("(let [f (fn [a b] (mod a b))] [(f -7 3) (f 7 -3) (f 7.5 2)])", "[2 -2 1.5]"),
    ]);
}
