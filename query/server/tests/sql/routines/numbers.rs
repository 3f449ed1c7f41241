//! Numbers keep their type and digits between a program and the database.

use super::ITEMS;
use crate::databases::Shop;

#[test]
fn the_values_of_a_program_keep_their_meaning_in_a_query() {
    let shop = Shop::new(&format!("USE shop; {ITEMS}"));
    let share =
        "(let [total (+ 19/2 1/2)] (update! :items {:price (/ total :id)} (= :id 4) [:price]))";
    assert_eq!(shop.batuta(share), "[{:price 2.50M}]");
    assert_eq!(shop.batuta("(let [c :kind v :tea] (delete! :items (not= (column c) v)))"), "3");
}

#[test]
fn a_division_keeps_the_fraction_and_all_digits() {
    let shop = Shop::new(&format!("USE shop; {ITEMS}"));
    shop.served.fill(
        "sums",
        1,
        [r#"{"amount": 12345678901234567.89, "n": 7, "long": 9007199254740993}"#],
    );
    for (query, expected) in [
        ("(from :sums (select {:x (/ :amount 2)}))", "6172839450617283.945M"),
        ("(from :sums (select {:x (/ :n 2 2)}))", "1.75"),
        ("(from :sums (select {:x (/ :long 1)}))", "9007199254740993"),
        ("(from :sums (where (= (/ :long 1) 9007199254740992)) (aggregate {:x (count)}))", "0"),
        (r#"(sql "SELECT n / $1 AS x FROM sums" 2)"#, "3"),
        (r#"(sql "SELECT n / $1 AS x FROM sums" 2M)"#, "3.5"),
        (r#"(sql "SELECT $1 / id AS x FROM items WHERE id = 4" (/ 1000 100M))"#, "2.5"),
        (r#"(sql "WITH v AS (SELECT $1 n) SELECT n / 4 AS x FROM v" (+ 9.50M 0.50M))"#, "2.5"),
    ] {
        let program = format!("(== {expected} (:x (first (execute {query}))))");
        assert_eq!(shop.batuta(&program), "true", "{query}");
    }
    assert!(shop.run("SELECT true_divide(n, 0) FROM sums").is_err());
}

#[test]
fn an_amount_in_a_document_does_not_drift() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE t (id INT PRIMARY KEY, doc JSONB); INSERT INTO t VALUES (1, '{"balance": 0.10}')"#,
    );
    let program = "(let [[{:keys [doc]}] (execute (from :t))]
        (update! :t {:doc ~(update doc :balance + 0.20M)} (= :id 1) [:doc]))";
    assert_eq!(shop.batuta(program), "[{:doc {:balance 0.30M}}]");
}

#[test]
fn a_sum_of_numerics_is_a_numeric_even_if_it_is_whole() {
    let shop = Shop::new(
        "USE shop; CREATE TABLE t (a NUMERIC(9, 2), b NUMERIC, c NUMERIC(9, 0)); INSERT INTO t VALUES (9.5, 6, 5), (0.5, 4, 5)",
    );
    let program = r#"(for [key [:a :b :c] :let [total (reduce + (map key (execute (from :t))))]]
        [total (double (:x (first (execute (sql "WITH v AS (SELECT $1 n) SELECT n / 4 AS x FROM v" total)))))])"#;
    assert_eq!(shop.batuta(program), "([10.00M 2.5] [10M 2.5] [10M 2.5])");
}

#[test]
fn a_decimal_keeps_its_type_and_digits_in_every_statement() {
    let shop = Shop::new(
        "USE shop; CREATE TABLE t (id INT PRIMARY KEY, n NUMERIC(20, 2), s TEXT); INSERT INTO t VALUES (1, 100.11); CREATE GRAPH g",
    );
    for (program, expected) in [
        (
            r#"(execute (sql "SELECT $1 AS a, round($2, 2) AS b" 9.50M 2.199M))"#,
            "[{:a 9.50M, :b 2.20M}]",
        ),
        ("(update! :t {:n (* :n ~(/ 1M 6))} (= :id 1M) [:n])", "[{:n 16.69M}]"),
        (
            "(insert! :t {:id 2M :n (/ 1e15M 3) :s -0.10M} [:n :s])",
            r#"[{:n 333333333333333.33M, :s "-0.10"}]"#,
        ),
        ("(insert! :t {:id 3 :n (reduce * 10 (repeat 40 1.00M))} [:n])", "[{:n 10.00M}]"),
        (
            "(execute (from :t (where (in :n [10M 16.69M])) (select :id) (order-by :id) (limit 1M)))",
            "[{:id 1}]",
        ),
        (r#"(execute (cypher :g "RETURN $x * 2 AS y" {:x 1.25M}))"#, "[{:y 2.5M}]"),
    ] {
        assert_eq!(shop.batuta(program), expected, "{program}");
    }
}

#[test]
fn a_real_that_was_read_finds_its_row() {
    let shop = Shop::new("USE shop; CREATE TABLE t (x REAL); INSERT INTO t VALUES (0.1)");
    assert_eq!(shop.batuta("(let [[{x :x}] (execute (from :t))] (delete! :t (= :x x)))"), "1");
}
