//! The parts of the language that Clojure lacks or defines differently.

use crate::{assert_results, eval_with, limits};

#[test]
fn the_reader_accepts_sulises_literals() {
    assert_results(&[
        ("[1_000 #xff #b101 #o17 #| a #| b |# |# '→]", "[1000 255 5 15 ->]"),
        ("#!/usr/bin/env batuta\n1", "1"),
        (
            r#"[(count "a😀") (subs "😀é" 1) (= "\ud83d\ude00" "😀") (int \😀)]"#,
            r#"[2 "é" true 128512]"#,
        ),
        (r#""\ud83d""#, "error: invalid escape sequence"),
        ("(1 [2", "error: the closing ] is missing"),
        ("1.5N", "error: invalid literal 1.5N"),
    ]);
}

#[test]
fn maps_and_sets_are_sorted() {
    assert_results(&[
        ("{:b 1 :a 2}", "{:a 2, :b 1}"),
        (
            r#"(set [[0] :k "s" 2.5 1.0 1 ##NaN -1/2 ##-Inf nil true false])"#,
            r#"#{nil false true ##-Inf -1/2 1 1.0 2.5 ##NaN "s" :k [0]}"#,
        ),
        ("[(get {0.0 :zero} -0.0) (get {##NaN :nan} (/ 0.0 0.0))]", "[:zero :nan]"),
    ]);
}

#[test]
fn exact_numbers_grow_up_to_a_limit() {
    assert_results(&[
        (
            "(let [low -9223372036854775808] [(- low) (quot low -1) (/ low -1) (rem low -1) (mod low -1) (abs low)])",
            "[9223372036854775808 9223372036854775808 9223372036854775808 0 0 9223372036854775808]",
        ),
        (
            "[(double 2/3) (double -1/10) (double (/ 1 (reduce * (repeat 310 10))))]",
            "[0.6666666666666666 -0.1 1.0E-310]",
        ),
        ("(count (str (reduce * (repeat 32767 2))))", "9864"),
        ("(reduce * (repeat 32768 2))", "error: the number has more than 32768 bits"),
    ]);
}

#[test]
fn a_decimal_stays_a_decimal() {
    assert_results(&[
        (
            "[(+ 9.50M 0.50M) (* 19.99M 3) (/ 1.00M 8) (* 9/10 88.50M)]",
            "[10.00M 59.97M 0.125M 79.65M]",
        ),
        ("[(/ 10.00M 3) (decimal? (/ 10.00M 3)) (* (/ 10.00M 3) 3)]", "[10/3 true 10.00M]"),
        ("[(quot 7.5M 2) (rem 7.5M 2) (long 7.5M) (+ 0.5M 0.25) 1e3M]", "[3 1.5M 7 0.75 1000M]"),
        ("[(= 2.00M 2) ({2 :a} 2.00M) (get [5 6 7] 2.00M) (even? 2.00M)]", "[true :a 7 true]"),
        (r#"[(json/write [1.50M]) (format "%d %.1f" 2.00M 1/4)]"#, r#"["[1.50]" "2 0.3"]"#),
        (
            "[(round 2.675 2) (round -2.5M) (round 9.5M 2) (round 2/3 1) (round -0.001M 2)]",
            "[2.68M -3 9.50M 0.7M 0.00M]",
        ),
        ("(round 1 -1)", "error: the places must be between 0 and 16383"),
        (
            "(json/write [(/ 1000000000000000.00M 3) (/ 2M 30000)])",
            r#""[333333333333333.33333333333333333333,0.0000666666666666666666667]""#,
        ),
        ("(count (str (reduce * (repeat 20000 1.0M))))", "16385"),
        ("(/ 1 0.00M)", "error: division by zero"),
        (r#"(bigdec "e5")"#, "error: e5 is not a decimal number"),
        (r#"(bigdec ".-5")"#, "error: .-5 is not a decimal number"),
        ("(bigdec ##NaN)", "error: NaN is not a decimal number"),
    ]);
}

#[test]
fn match_takes_the_first_clause_that_fits() {
    let classify = "(defn f [v] (match v
        nil :nil, (or 1 'one) :one, n :: Int when (neg? n) -> :negative, [] :empty, [x] [:only x], [[a] b :: String & r] [a b r],
        (Ok v) [:ok v], (Error {:code c}) c, {:k nil} :nil-entry, {:k k} k, _ :other))";
    let calls = r#"(map f [nil 1 'one -1 -1.5 () '(2) [[1] "b"] [[1] 2] (ok 3) (error {:code 4}) {:k nil} {:k 5 :j 6} {} "s"])"#;
    assert_results(&[
        (
            &format!("{classify} {calls}"),
            r#"(:nil :one :one :negative :other :empty [:only 2] [1 "b" ()] :other [:ok 3] 4 :nil-entry 5 :other :other)"#,
        ),
        ("(loop [v [1 2 3] sum 0] (match v [] sum [x & r] (recur r (+ sum x))))", "6"),
        ("(match 3 1 :a)", "error: no clause matches 3"),
        ("(match 3 (or 1 x) x)", "error: an or pattern cannot bind names"),
        ("(cond false -> 1 :else -> 2)", "2"),
    ]);
}

#[test]
fn error_values_propagate_to_the_caller() {
    assert_results(&[
        ("(defn f [r] (ok (inc (? r)))) [(f (ok 1)) (f (error :e))]", "[{:ok 2} {:error :e}]"),
        (
            "(defn f [rs] (ok (for [r rs] (identity r)!))) [(f [(ok 1)]) (f [(ok 1) (error 2)])]",
            "[{:ok (1)} {:error 2}]",
        ),
        ("[(? (error 1) :default) (? (ok nil) (panic 1)) (! (ok 2))]", "[:default nil 2]"),
        ("(! (error :e))", "error: unhandled error :e"),
        (
            "(? {:ok 1 :id 2} 0)",
            "error: expected (ok value) or (error value), found {:id 2, :ok 1}",
        ),
        ("(? (ok 1))", "error: ? without a default is only allowed in a function"),
        ("(throw 1)", "error: Batuta has no throw: return (error e), or stop with (panic message)"),
    ]);
}

#[test]
fn a_discarded_error_value_stops_the_program() {
    let stopped = "error: unhandled error :e";
    assert_results(&[
        ("(defn f [n] (when (neg? n) (error :e)) n) (f 1)", "1"),
        ("(defn f [n] (when (neg? n) (error :e)) n) (f -1)", stopped),
        ("(defn check [] (error :e)) (let [] (check) 1)", stopped),
        ("(doseq [r [(ok 1) (error :e)]] r)", stopped),
        ("(run! error [:e])", stopped),
        ("(error :e) 1", stopped),
        ("(do (error :e) 1)", stopped),
        ("(let [_ (error :e)] (? (error :e) nil) {:error :e :id 1} 1)", "1"),
    ]);
}

#[test]
fn annotations_are_checked() {
    let accepts = |annotation: &str, values: &str| {
        format!("(deferror E :a) (map (fn [v] (match v _ :: {annotation} 1 _ 0)) [{values}])")
    };
    assert_results(&[
        (&accepts("[Int]", "[] '(1) [1 :a] #{1}"), "(1 1 0 0)"),
        (&accepts("#{Int}", "#{1} #{:a} {1 nil}"), "(1 0 0)"),
        (&accepts("{String [t]}", r#"{} {"a" [1]} {"a" 1} {:a []}"#), "(1 1 0 0)"),
        (&accepts("{:id Int :note (or Nil String)}", "{:id 1 :x 2} {:id 1 :note 2} {}"), "(1 0 0)"),
        (&accepts("E!Int", "(ok 1) (error :a) (error :b) (ok :a) 1"), "(1 1 0 0 0)"),
        (&accepts("Result!Int", "(ok 1) (error 2) (ok nil)"), "(1 1 0)"),
        (&accepts("[Int -> Int]", "inc 1"), "(1 0)"),
        ("(defn f :: [Int -> Int] [n] n) (f 1.5)", "error: n must have the type Int, but is 1.5"),
        ("(defn f [n] -> String n) (f 1)", "error: the result must have the type String, but is 1"),
        (
            "(defn f [r] -> Int (? r)) (f (error 1))",
            "error: the result must have the type Int, but is {:error 1}",
        ),
        ("(loop [n :: Int 1] (recur 1/2))", "error: n must have the type Int, but is 1/2"),
        ("(let [n :: Integer 1] n)", "error: unknown type Integer"),
    ]);
}

#[test]
fn infix_forms_follow_the_precedence_of_their_operators() {
    assert_results(&[
        ("(infix 1 + 2 * 3 - 4 / 2 % 3)", "5"),
        ("(infix [(10 - 3 - 2) (2 * - (1 + 2)) (not true or 1 != 2 and 2 <= 2)])", "[5 -6 true]"),
        ("(infix inc 1 * max 2 3)", "6"),
        ("(infix range 5 |> filter odd? |> map #(% * %) |> reduce (+) 0)", "10"),
        ("(infix str 1 $ inc $ 1 + 1)", r#""13""#),
        (
            "(let [a {:b {:c 1}}] (infix {:n (a.b.c == 1) :v (vector ()) :q '(1 + 2)}))",
            "{:n true, :q (1 + 2), :v []}",
        ),
        ("#lang infix\ndefn f [x]\n  (x + 1)\nf 1\n  |> f", "3"),
        ("(infix 1 +)", "error: an operand is missing"),
        ("(infix 1 + * 2)", "error: the operator * needs two operands"),
    ]);
}

#[test]
fn macros_are_hygienic() {
    assert_results(&[
        (
            "(let [let 1 fn 2 if 3 nth 4 value 5] [(or nil value) (#(inc %) 1) (for [x [1]] x)])",
            "[5 2 (1)]",
        ),
        (
            "(defmacro m [] `(let [x 1] x)) (m)",
            "error: cannot bind the qualified name user/x; in a macro, write x#",
        ),
        ("(ns a) (defn f [] 1) (defmacro m [] `(f)) (ns b) (defn f [] 2) (a/m)", "1"),
        (
            "(defmacro adder [name n] `(defmacro ~name [x#] `(+ ~x# ~~n))) (adder plus2 2) (plus2 3)",
            "5",
        ),
        (
            "(defmacro m [v] `(match ~v [a# & _] :: [Int] when a# -> (cond a# -> (map #(inc %) [a#])))) (m [1])",
            "(2)",
        ),
    ]);
}

#[test]
fn namespaces_hide_private_names_and_protect_the_library() {
    assert_results(&[
        (
            "(ns a) (def x 1) (ns b (:require [a :as c :refer [x]] [clojure.string :as s])) [x c/x a/x (s/trim \" \") ::k]",
            r#"[1 1 1 "" :b/k]"#,
        ),
        ("(ns a) (defn- f [] 1) (ns b) (a/f)", "error: unknown name a/f"),
        (
            "(defn count [_] :mine) [(count []) (batuta/count []) (frequencies [1])]",
            "[:mine 0 {1 1}]",
        ),
        ("(ns batuta)", "error: batuta belongs to the standard library"),
        ("(def batuta/map 1)", "error: cannot define batuta/map outside of its namespace"),
        ("(fn [] (def x 1))", "error: def is only allowed at the top level"),
        ("(declare f) (f)", "error: f has no value yet"),
    ]);
}

#[test]
fn tail_calls_use_no_depth() {
    assert_results(&[(
        "(declare pong) (defn ping [n] (if (zero? n) :done (pong (dec n) 1 2))) (defn pong [n & _] (apply ping [n])) (ping 30000)",
        ":done",
    )]);
}

#[test]
fn json_keeps_large_integers_and_rejects_invalid_text() {
    assert_results(&[
        (
            r#"(json/parse " {\"b\": [1.5e1, 123456789012345678901, null], \"a\": \"\\u00e9\"} ")"#,
            r#"{:a "é", :b [15.0 123456789012345678901 nil]}"#,
        ),
        (
            r#"(json/write {:a/b #{1/2} 1 '(x \y) "k" 1e21})"#,
            r#""{\"1\":[\"x\",\"y\"],\"k\":1e21,\"a/b\":[0.5]}""#,
        ),
        (
            r#"(map json/try-parse ["[1]" "[1,]"])"#,
            r#"({:ok [1]} {:error "invalid JSON at byte 3"})"#,
        ),
        (
            r#"(json/write (json/parse "[-99999999999999999, 999999999999999999, 9999999999999999999, -0]"))"#,
            r#""[-99999999999999999,999999999999999999,9999999999999999999,0]""#,
        ),
        (
            r#"(json/write (json/parse "[0.1234567890123456789, 0.30000000000000004, 1.50]"))"#,
            r#""[0.1234567890123456789,0.30000000000000004,1.5]""#,
        ),
        (
            r#"(let [tiny (str "0." (apply str (repeat 399 0)) 1)] (= tiny (json/write (json/parse tiny))))"#,
            "true",
        ),
        (
            r#"(json/write (json/parse "[1.2345678901234567890123e5, -12345678901234567891E-21, 0e400, 5e-324]"))"#,
            r#""[123456.78901234567890123,-0.012345678901234567891,0.0,5e-324]""#,
        ),
        (
            r#"(apply * (json/parse "[1e400, 4.9e-324, 1e-400, 1e+325]"))"#,
            &format!("49.{}M", "0".repeat(725)),
        ),
        (r#"(json/parse "1e99999")"#, "error: the number has more than 32768 bits"),
        ("(json/write ##NaN)", "error: expected a value that JSON can represent, found ##NaN"),
    ]);
}

#[test]
fn a_report_shows_the_source_and_the_calls() {
    let text = "(defn total [xs]\n  (reduce + xs))\n(defn report [] (str \"é\" (total [1 nil])))\n(report)";
    let expected = "expected a number, found nil
  --> test.ba:2:3
   |   (reduce + xs))
   |   ^
  in reduce
  in total, at test.ba:2:3
  in report, at test.ba:3:26";
    assert_eq!(eval_with(limits(), text).unwrap_err().to_string(), expected);
}

#[test]
fn errors_point_at_the_users_source_through_macros() {
    let cases = [
        ("(when true\n  (-> 1 inc\n   (+ missing)))", "3:7"),
        ("(for [x [0]]\n  (when x (/ 1 x)))", "2:11"),
        ("(defmacro half [x] `(/ ~x 0))\n(list (half 1))", "2:7"),
        ("(list\n (cond 1))", "2:2"),
        ("(defn f [a\n  b :: Int] a)\n(f 1 nil)", "2:3"),
        ("(list 1\n (if (< 1 nil) 2))", "2:6"),
        ("#lang infix\n1 + 2 / 0", "2:7"),
        ("[1\n \"a\\q\"]", "2:4"),
    ];
    for (text, position) in cases {
        let error = eval_with(limits(), text).unwrap_err();
        assert_eq!(error.location().unwrap().to_string(), format!("test.ba:{position}"), "{error}");
    }
}

#[test]
fn a_change_in_place_leaves_other_references_unchanged() {
    assert_results(&[
        ("(let [a (vec (range 2)) b (assoc a 0 :x) c (conj b b)] [a c])", "[[0 1] [:x 1 [:x 1]]]"),
        ("(let [a (vec (range 1))] (assoc a 0 a))", "[[0]]"),
        ("(let [m (hash-map :a 1)] (get m :b m))", "{:a 1}"),
    ]);
}
