//! Batuta in the database: queries, modules, procedures, triggers and categories.

mod background;
mod numbers;
mod rights;

use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::json;
use tokio_postgres::NoTls;

use crate::databases::Shop;
use crate::rpc::Rpc;

const ITEMS: &str = "CREATE TABLE items (id INT PRIMARY KEY, kind TEXT, price NUMERIC(20, 2));
    INSERT INTO items VALUES (1, 'tea', 1.10), (2, 'tea', 2.20), (3, 'pen', 5), (4, 'ink', 0.5), (5, 'pen', 3);";

/// The table `audit` records every change of `parents` and `children`.
const AUDITED: &str = r#"CREATE TABLE parents (id INT PRIMARY KEY, n INT);
    CREATE TABLE children (id INT PRIMARY KEY, parent INT REFERENCES parents ON DELETE CASCADE, n INT);
    CREATE TABLE audit (id BIGSERIAL PRIMARY KEY, entry TEXT);
    CREATE MODULE audit AS $$
      (defn note [table old new]
        (if (= 13 (:n new)) (error "unlucky") (insert! :audit {:entry (str table (:n old) ">" (:n new))})))
      (deftrigger parents {:on :parents :when [:insert :update :delete]} [old new] (note "p" old new))
      (deftrigger children {:on :children :when [:delete]} [old new] (note "c" old new))
    $$;"#;

const ENTRIES: &str = "SELECT string_agg(entry, ' ' ORDER BY id) AS entries FROM audit";

impl Shop {
    fn batuta_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.env_clear().env("XDG_CACHE_HOME", self.cache.path()).arg("--batuta");
        command.args(arguments).args(["--server", &self.served.address(), "--database", "shop"]);
        command
    }

    /// Returns the value of a program, or the first line of its error.
    fn batuta(&self, code: &str) -> String {
        let output = self.batuta_command(&["run", "-e", code]).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        let value = String::from_utf8(output.stdout).unwrap();
        errors.lines().next().unwrap_or(value.trim_end()).to_owned()
    }

    #[track_caller]
    fn check_error(&self, sql: &str, words: &str) {
        let error = self.run(sql).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_query_keeps_its_order_through_later_clauses() {
    let shop = Shop::new(&format!("USE shop; {ITEMS}"));
    let cases = [
        (
            "(let [key :id way :desc] (from :items (order-by key way) (select key) (limit 1)))",
            "((5))",
        ),
        ("(from :items (order-by :id) (limit 3) (offset 1) (select :id))", "((2) (3))"),
        (
            "(from :items (order-by :id :desc) (select :kind) (limit 3) (where (= :kind \"pen\")))",
            "((\"pen\") (\"pen\"))",
        ),
        (
            "(from [(from :items (select :id) (order-by :id :desc)) :z] (select :z.*) (limit 2))",
            "((5) (4))",
        ),
        (
            "(from :items (order-by :id :desc) (select {:id (- :id)}) (where (< :id -3)))",
            "((-5) (-4))",
        ),
        (
            "(from [:items :a] (order-by :a.price) (join [:items :b] (= :b.id (+ :a.id 2))) (select :b.id))",
            "((3) (4) (5))",
        ),
        (
            "(from :items (select {:odd (rem :id 2)} :id) (order-by :odd :price) (limit 3) (select :id))",
            "((4) (2) (1))",
        ),
        (
            "(from :items (group-by {:half (cast (floor (/ :id 2)) \"int\")}) (order-by :half :desc) (limit 2) (where true))",
            "((2) (1))",
        ),
    ];
    let program = cases.map(|it| format!("(map vals (execute {}))", it.0)).join(" ");
    assert_eq!(
        shop.batuta(&format!("[{program}]")),
        format!("[{}]", cases.map(|it| it.1).join(" "))
    );
}

#[test]
fn a_trigger_copies_documents_exactly_and_changes_can_call_functions() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE a (id INT PRIMARY KEY, doc JSONB, shown TEXT); CREATE TABLE b (id INT, doc JSONB, shown TEXT);
           CREATE MODULE m AS $$ (deftrigger copy {:on :a :when [:insert]} [_ new] (insert! :b new))
             (deffunction wrapped {:returns "jsonb"} [x] {:a x})
             (deffunction same {:returns "jsonb"} [x] x)
             (deffunction whole {:returns "int"} [x] (math/floor x))
             (defproc first-row [] (from :a (where (= :id 1)) (select :doc)))
             (deffunction printed {:returns "text"} [x] (pr-str x)) $$;
           INSERT INTO a (id, doc) VALUES (1, '{"n": 12345678901234567890.123456789}'), (2, '"123"'), (3, '1.5'), (4, 'true'), (5, '"a"'), (0, 'null')"#,
    );
    shop.check("SELECT count(*) FROM a JOIN b ON a.id = b.id AND a.doc = b.doc", "\n6\n");
    shop.check("SELECT count(*) FROM a WHERE same(doc) = doc", "\n6\n");
    shop.check(r#"SELECT wrapped(doc) = '{"a": null}' FROM a WHERE id = 0"#, "\ntrue\n");
    shop.check(
        "UPDATE a SET shown = printed(doc) WHERE id = 4; SELECT shown FROM a WHERE id = 4",
        "\ntrue\n",
    );
    shop.check("INSERT INTO a (id, shown) VALUES (6, printed(7)) RETURNING shown", "\n7\n");
    shop.check(r#"SELECT wrapped(whole(2.5)) @> '{"a": 2}'"#, "\ntrue\n");
    assert!(shop.run("CALL first_row()").unwrap().contains("12345678901234567890.123456789"));
    assert!(shop.batuta(r#"(delete! :a (in :id "12"))"#).contains("needs a collection"));
    shop.check_error(
        "CREATE MODULE n AS '(deftrigger t {:on :a :when [:insert]} [new] 1)'",
        "must have 2 parameters",
    );
    assert_eq!(shop.batuta("(keys (first (execute (from :a (select :doc.n :a.id)))))"), "(:id :n)");
}

#[test]
fn every_kind_of_document_keeps_its_kind_in_an_expression() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE d (id INT PRIMARY KEY, j JSONB); INSERT INTO d VALUES (1, '{}');
           CREATE TABLE kinds (j JSONB, s TEXT); INSERT INTO kinds VALUES ('12', 'a'), ('"12"', '12'), ('null', 'b'), ('"null"', 'c');
           CREATE MODULE m AS $$
             (defproc replaced [v] (update! :d {:j (jsonb_set :j "{x}" v)} (= :id 1)))
             (defproc converted [v] (update! :d {:j (jsonb_set :j "{x}" (to_jsonb v))} (= :id 1)))
             (defproc built [v] (update! :d {:j (jsonb_build_object "x" v)} (= :id 1)))
             (defproc chosen [v] (update! :d {:j (if (= :id 1) v :j)} (= :id 1)))
             (deffunction same {:returns "jsonb"} [x] x) $$"#,
    );
    for document in
        [r#""12""#, r#""hi""#, r#""null""#, "null", "1.50", "true", "[1]", r#"{"error": 1}"#]
    {
        for (procedure, place) in [
            ("replaced", "j -> 'x'"),
            ("converted", "j -> 'x'"),
            ("built", "j -> 'x'"),
            ("chosen", "j"),
        ] {
            let call = format!("UPDATE d SET j = '{{}}'; CALL {procedure}('{document}'::jsonb)");
            shop.check(&format!("{call}; SELECT same({place}) = '{document}' FROM d"), "\ntrue\n");
        }
    }
    for (program, expected) in [
        (
            r#"(execute (from :kinds (where (= :j (to_jsonb "12"))) (select "s") (order-by "s")))"#,
            r#"[{:s "12"}]"#,
        ),
        (r#"(execute (from :kinds (where (= :s "12")) (select :j)))"#, r#"[{:j "12"}]"#),
        (
            r#"(execute (from :kinds (where (= :j (cast "12" "jsonb"))) (select :s)))"#,
            r#"[{:s "a"}]"#,
        ),
        ("(execute (from :kinds (where (= :j :json/null)) (select :s)))", r#"[{:s "b"}]"#),
        (r#"(delete! :kinds (= :j (to_jsonb "null")) ["s"])"#, r#"[{:s "c"}]"#),
    ] {
        assert_eq!(shop.batuta(program), expected, "{program}");
    }
    shop.run(r#"CREATE GRAPH g; CYPHER g 'CREATE (:U {j: 12}), (:U {j: "12"})'"#).unwrap();
    for condition in [
        r#"(= :j "12")"#,
        r#"(in :j ["12"])"#,
        r#"(between :j "1" "13")"#,
        r#"(= (coalesce :j "1") "12")"#,
    ] {
        let program = format!("(execute (from :kinds (where {condition}) (select :s)))");
        assert_eq!(shop.batuta(&program), r#"[{:s "12"}]"#, "{condition}");
    }
    let nodes = r#"(execute (from (cypher :g "MATCH (u:U) RETURN u.j AS j") (where (= :j "12"))))"#;
    assert_eq!(shop.batuta(nodes), r#"[{:j "12"}]"#);
}

#[test]
fn a_member_of_a_document_keeps_its_kind_in_every_position() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE t (id INT, s TEXT, j JSONB, r JSONB); INSERT INTO t VALUES (1, '7', '{"a": 1, "z": "12"}')"#,
    );
    let assign =
        |value| shop.batuta(&format!("(:r (first (update! :t {{:r {value}}} true [:r])))"));
    for (value, expected) in [
        (r#"(jsonb_build_object (if true "k" "l") (if (= :id 1) ["a"] []))"#, r#"{:k ["a"]}"#),
        (
            r#"(jsonb-build-array (coalesce nil {:a 1}) (if true "12" (-> :j "a")))"#,
            r#"[{:a 1} "12"]"#,
        ),
        ("(json_build_array (if (= :id 2) [1] :s))", r#"["7"]"#),
        ("(to_jsonb (if true {:a 1} 2))", "{:a 1}"),
        (r#"(coalesce (-> :j "none") "12")"#, r#""12""#),
        (r#"(jsonb_set :j "{a}" (if (= :id 1) "3" "vip"))"#, r#"{:a "3", :z "12"}"#),
        (r#"(jsonb-set :j ["a"] (->> :j "z"))"#, r#"{:a "12", :z "12"}"#),
        (r#"(jsonb_set :j "{a}" nil)"#, r#"{:a nil, :z "12"}"#),
        (r#"(- :j ["a" "b"])"#, r#"{:z "12"}"#),
        (r#"(- :j "a" ~[:z])"#, "{}"),
        (r#"(- :j (if (= :id 1) ["a"] ["z"]))"#, r#"{:z "12"}"#),
        (r#"(jsonb_set :j (coalesce nil ["a"]) 7)"#, r#"{:a 7, :z "12"}"#),
        (r#"(to_jsonb (str (-> :j "a") "3" :id))"#, r#""131""#),
        (r#"(cast :s "jsonb")"#, "7"),
        (r#"(-> (if (= :id 1) {:a ["x"]} {:a 2}) "a" 0)"#, r#""x""#),
        (r#"(jsonb_build_object "v" (-> {:a 1} "a"))"#, "{:v 1}"),
        ("(jsonb_build_array (mod (- :id) 3) (mod :id -3) (mod 3 -3))", "[2 -2 0]"),
        ("(to_jsonb (mod :id 9223372036854775807))", "1"),
    ] {
        assert_eq!(assign(value), expected, "{value}");
    }
    for value in [":s", r#"(->> :j "z")"#, r#"(if true :s "1")"#] {
        let error = assign(value);
        assert!(
            error.contains("text cannot be assigned to a column of type jsonb"),
            "{value}: {error}"
        );
    }
    for value in
        ["(coalesce :r :s)", "(if (= :id 2) :j :s)", "(coalesce :r :id)", r#"(nvl :r (str "1"))"#]
    {
        let error = assign(value);
        assert!(error.contains("cannot be matched"), "{value}: {error}");
    }
    let members = r#"(execute (from :t (aggregate {:v (jsonb_agg (if (= :id 1) {:a 1} "1"))})))"#;
    assert_eq!(shop.batuta(members), "[{:v [{:a 1}]}]");
}

#[test]
fn a_keyword_in_a_literal_collection_is_rejected_unless_it_is_unquoted() {
    let shop = Shop::new(
        "USE shop; CREATE TABLE t (s TEXT, j JSONB); INSERT INTO t VALUES ('s', NULL), ('a', NULL)",
    );
    for program in [
        "(update! :t {:j {:name :s}} true)",
        "(update! :t {:j [1 {:names [:s]}]} true)",
        r#"(execute (from :t (where (in "a" [:s]))))"#,
    ] {
        let error = shop.batuta(program);
        assert!(error.contains("cannot contain columns"), "{program}: {error}");
    }
    let program =
        "(let [o {:n 1}] (update! :t {:j {:n (:n o) :z :json/null}} (in :s ~[:s]) [:s :j]))";
    assert_eq!(shop.batuta(program), r#"[{:j {:n 1, :z nil}, :s "s"}]"#);
}

#[test]
fn a_procedure_that_fails_changes_nothing_if_another_one_calls_it() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 100);
           CREATE MODULE m AS $$
             (defproc debit [n] (update! :t {:n (- :n n)} (= :id 1)) (when (> n 5) (error "declined")))
             (defproc fee [] (sql "UPDATE t SET n = n - 2"))
             (defproc nested [n] (debit 4) (if (zero? n) (error :last) [(nested (dec n))]))
             (defproc pay [] (when (error? (debit 10)) (debit 1)) (fee) :paid) $$; CALL pay(); CALL nested(1)"#,
    );
    assert_eq!(shop.batuta("(upsert! :t [:id] {:id 1} [:n])"), "[{:n 93}]");
}

#[test]
fn a_copied_value_keeps_its_text() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE a (id INT PRIMARY KEY, n NUMERIC, j JSON, b JSONB, f FLOAT8);
           CREATE TABLE b (id INT, n NUMERIC, j JSON, b JSONB, f FLOAT8);
           CREATE MODULE m AS $$ (deftrigger copy {:on :a :when [:insert]} [_ new] (insert! :b new))
             (deffunction changed {:returns "json"} [x] (if (map? x) (assoc x :c 1) (conj x 1)))
             (deffunction written {:returns "text"} [x] (json/write x))
             (deffunction used {:returns "text"} [n]
               (pr-str [(= n 2) (get [5 6 7] n) ({2 :a} n) (range n) (int? n) (json/write {n n})]))
             (deffunction same {:returns "numeric"} [n] n)
             (deffunction divided {:returns "int"} [n] (quot 1 n))
             (defproc store [n] (insert! :b {:id n} [:id]))
             (defproc element [n] (execute (sql "SELECT '[5, 6, 7]'::jsonb -> $1 AS e LIMIT $1" (int n))))
             (defproc quarter [n] (execute (sql "SELECT $1 / 4 AS q" n))) $$;
           INSERT INTO a VALUES (1, 1.10, '{"z": 1.50,  "a": 1e2, "a": 0}', '{"p": [10.50]}', '5e-324'), (2, 10.00, '[ 1.0 ]', '[2.50]', '1e300')"#,
    );
    let rows = |table| {
        shop.run(&format!("SELECT id, n::text, j::text, b::text, f FROM {table} ORDER BY id"))
            .unwrap()
    };
    assert!(rows("a").contains("1.10") && rows("a").contains("1e2"), "{}", rows("a"));
    assert_eq!(
        rows("b").lines().skip(1).collect::<Vec<_>>(),
        rows("a").lines().skip(1).collect::<Vec<_>>()
    );
    for condition in [
        r#"changed(j)::text IN ('{"a":0,"c":1,"z":1.50}', '[1.0,1]')"#,
        r#"written(j) IN ('{"a":0,"z":1.50}', '[1.0]')"#,
        "same(n)::text = n::text",
        r#"used(2.00) = '[true 7 :a (0 1) false "{\"2\":2.00}"]'"#,
    ] {
        shop.check(&format!("SELECT count(*) FROM a WHERE {condition}"), "\n2\n");
    }
    shop.check_error("SELECT b -> n FROM a", "no operator jsonb -> numeric");
    shop.check_error("SELECT divided(0.00)", "division by zero");
    assert!(shop.run("CALL store(7.00)").unwrap().contains(":7}"));
    assert!(shop.run("CALL element(2.00)").unwrap().contains(":7}"));
    assert!(shop.run("CALL quarter(10.00)").unwrap().contains(":2.5"));
}

#[test]
fn a_statement_cannot_repeat_a_long_value_without_limit() {
    let shop = Shop::new(&format!("USE shop; {ITEMS}"));
    let program = r#"(let [s (str/join (repeat 100000 "x"))] (from :items (where (in :kind ~(repeat 8000 s)))))"#;
    shop.check_error(&format!("BATUTA $${program}$$"), "the values of a statement can have 16 MiB");
}

#[test]
fn batuta_prql_and_sql_give_the_same_plan() {
    let shop = Shop::new(&format!("USE shop; {ITEMS}"));
    let plans = shop.batuta(
        r#"(def smallest 1)
           (def plans (map explain
             [(from :items (where (> :id smallest)) (group-by :kind) (aggregate {:latest (max :id)}) (order-by :latest :desc) (limit 2))
              (prql "from items | filter id > 1 | group kind (aggregate {latest = max id}) | sort {-latest} | take 2")
              (sql "SELECT kind, max(id) AS latest FROM items WHERE id > 1 GROUP BY kind ORDER BY latest DESC LIMIT 2")]))
           (if (apply = plans) (str/includes? (first plans) "AggregateExec") plans)"#,
    );
    assert_eq!(plans, "true");
}

#[test]
fn clauses_apply_in_the_order_in_which_they_are_written() {
    let shop = Shop::new(&format!("USE shop; {ITEMS}"));
    let results = shop.batuta(
        r#"(def dear (from :items (order-by :price :desc)))
           (def pens (from :items (where (= :kind "pen")) (select :id)))
           (for [q [(from dear (limit 3) (where (= :kind "tea")))
                    (from dear (where (= :kind "tea")) (limit 3))
                    (from dear (limit 3) (offset 1))
                    (from dear (offset 1) (limit 3))
                    (from dear (select {:id :id :price (- :price)}) (limit 2))
                    (from dear (limit 4) (aggregate {:id (count)}))
                    (from :items (group-by :kind) (aggregate {:id (count)}) (where (< :id 2)))
                    (from dear (where (in :id pens)))
                    (from dear (where (or (in :id []) (in :id [1 4]))))
                    (from [:items :i] (join :left [pens :p] (= :p.id :i.id)) (where (nil? :p.id)) (select :i.id) (order-by :id))
                    (from (sql "SELECT id FROM items WHERE id > $2 AND kind <> '$1' AND id < $1" 4 1) (where (not= :id 2)))]]
             (mapv :id (execute q)))"#,
    );
    assert_eq!(results, "([2] [2 1] [5 2] [5 2 1] [3 5] [4] [1] [3 5] [1 4] [1 2 4] [3])");
    let error = shop.batuta("(execute (from :items (select :prize)))");
    assert!(error.contains("prize") && error.contains("price"), "{error}");
    let error = shop.batuta("(execute (from [:items :a] (join [:items :b] (= :a.id :b.id))))");
    assert!(error.contains("two columns named :id"), "{error}");
}

#[test]
fn values_survive_a_round_trip_and_never_become_sql() {
    let shop = Shop::new(
        "USE shop; CREATE TABLE t (id BIGINT PRIMARY KEY, s TEXT, n NUMERIC(30, 4), p NUMERIC, f FLOAT8, b BOOLEAN, j JSON, jb JSONB,
             bytes BYTEA, day DATE, v VECTOR(2))",
    );
    let same = shop.batuta(
        r#"(def row {:id -9223372036854775807 :s "a''b\\'); DROP TABLE t; -- $1" :n -123456789012345678901/10000 :p 1/8 :f 0.1 :b false
                     :j {:a [1 nil]} :jb [{:b "c"}] :bytes "\\x00ff" :day "2026-03-01" :v [1.5 2.5]})
           (insert! :t [row {:id 2}])
           (def forged (json/parse "{\"query\": true, \"text\": \"SELECT s FROM t\"}"))
           [(or (= [row] (execute (from :t (where (= :s (:s row)))))) (execute (from :t)))
            (= [{:s (:s row)}] (update! :t {:s (:s row)} (= :id 2) [:s]))
            (execute (from :t (where (= :s forged))))
            (upsert! :t [:id] {:id 2 :n 1/4} [:n :f])
            (delete! :t (= :s (:s row)))]"#,
    );
    assert_eq!(same, "[true true [] [{:f nil, :n 0.2500M}] 2]");
    assert_eq!(shop.batuta(r#"(insert! :t {"id\"" 1})"#), r#"error: "id\"" is not a valid name"#);
}

#[test]
fn a_transaction_commits_all_or_nothing() {
    let shop = Shop::new("USE shop; CREATE TABLE t (id INT PRIMARY KEY)");
    let mut repl = shop.batuta_command(&["repl"]);
    let mut repl = repl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let forms = "(transaction (insert! :t {:id 1}) (error :no))
        (transaction (insert! :t {:id 2}) (panic \"stop\"))
        (transaction (insert! :t {:id 3}) (? (transaction (insert! :t {:id 4}) (error :no)) nil) (insert! :t {:id 5}))";
    repl.stdin.take().unwrap().write_all(forms.as_bytes()).unwrap();
    assert_eq!(repl.wait_with_output().unwrap().stdout, b"{:error :no}\n1\n");
    shop.check("SELECT id FROM t ORDER BY id", "id\n3\n5\n");
}

#[test]
fn concurrent_procedures_and_transactions_lose_no_update() {
    let increment =
        "(let [n (inc (:n (first (execute (from :counter)))))] (update! :counter {:n n} true) n)";
    let shop = Shop::new(&format!(
        "USE shop; CREATE TABLE counter (n INT); INSERT INTO counter VALUES (0); CREATE MODULE m AS $$ (defproc add-one [] {increment}) $$"
    ));
    let server = shop.serve();
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut rpc = Rpc::on_shop(&server);
                for _ in 0..10 {
                    let rows = rpc.sql("CALL add_one()");
                    assert!(rows.is_array(), "{rows}");
                }
            });
        }
        assert_eq!(shop.batuta(&format!("(dotimes [_ 10] (transaction {increment}))")), "");
    });
    shop.check("SELECT n FROM counter", "n\n40\n");
}

#[test]
fn a_failed_procedure_changes_nothing() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE t (id INT PRIMARY KEY); CREATE MODULE m AS $$
          (defproc fail [how]
            (insert! :t {:id 1})
            (case how
              "error" (error :no)
              "duplicate" (insert! :t {:id 1})
              "memory" (loop [s "x"] (recur (str s s)))
              "depth" ((fn f [] (inc (f))))
              "print" (println 1)
              (execute (sql how))))
          (deffunction grow {:returns "text"} [s] (loop [s s] (recur (str s s))))
          (deffunction peek-at {:returns "int"} [] (count (execute (from :t)))) $$"#,
    );
    let server = shop.serve();
    let mut rpc = Rpc::on_shop(&server);
    for (how, code) in [
        ("error", "P0001"),
        ("duplicate", "23505"),
        ("memory", "54000"),
        ("depth", "54000"),
        ("print", "0A000"),
        ("COMMIT", "42501"),
        ("USE other", "42501"),
        ("UPDATE t SET id = length(FILE_CONTENT(NULL))", "42501"),
        ("DROP TABLE t", "42501"),
    ] {
        assert_eq!(rpc.sql(&format!("CALL fail('{how}')")), code, "{how}");
    }
    assert_eq!([rpc.sql("SELECT grow('x')"), rpc.sql("SELECT peek_at()")], ["54000", "P0001"]);
    for sql in ["BEGIN", "CALL fail('SELECT 1')", "ROLLBACK"] {
        assert!(rpc.sql(sql).is_array(), "{sql}");
    }
    assert_eq!(rpc.sql("SELECT count(*) FROM t"), json!([[0]]));
}

#[test]
fn modules_have_versions_and_are_checked_before_they_are_stored() {
    let shop = Shop::new(
        r#"USE shop; CREATE MODULE rates AS '(def rate 1/5)';
        CREATE MODULE tax AS $$ (require 'rates) (deffunction with-tax {:returns "numeric(10,2)"} [n] (some-> n (* (inc rates/rate)))) $$"#,
    );
    let price = "SELECT with_tax(10.10) AS a, with_tax(NULL) AS b";
    shop.check(price, "12.12,\n");
    shop.check(&format!("CREATE OR REPLACE MODULE rates AS '(def rate 1)'; {price}"), "20.20,\n");
    shop.check(&format!("ALTER MODULE rates ROLLBACK; {price}"), "12.12,\n");
    assert!(shop.run("SHOW MODULES").unwrap().contains("rates,3,"));
    for (sql, words) in [
        ("DROP MODULE rates", "there is no module rates"),
        ("CREATE MODULE rates AS ''", "already exists"),
        ("CREATE MODULE str AS ''", "is that of a namespace"),
        ("CREATE MODULE m AS '(defproc p [] (oops))'", "m:1:16: unknown name oops"),
        ("CREATE MODULE m AS '(defproc with_tax [])'", "`with_tax` already exists"),
        ("CREATE MODULE m AS '(deffunction abs {:returns :int} [n] n)'", "`abs` already exists"),
        ("CREATE MODULE m AS '(deffunction f {:returns :nope} [n] n)'", "nope"),
        ("CREATE MODULE m AS '(defjob j {:every 0} [_])'", "invalid options"),
        ("CREATE MODULE m AS '(deftrigger t {:on :none :when []} [a b])'", "no table `none`"),
        ("CREATE MODULE m AS '(ns other) (defproc p [])'", "outside the namespace"),
        ("CREATE MODULE m AS '(execute (sql \"SELECT 1\"))'", "cannot run statements"),
        ("DROP MODULE tax; SELECT with_tax(1)", "no function `with_tax`"),
    ] {
        shop.check_error(sql, words);
    }
}

#[test]
fn a_column_that_a_trigger_names_is_not_renamed_or_dropped() {
    let module = |column: &str| {
        format!(
            "CREATE MODULE m AS $$ (deftrigger copy {{:on :t :when [:update]}} [{{:keys [cost]}} new]
               (insert! :seen {{:was cost :is_now (:{column} new)}})) $$"
        )
    };
    let shop = Shop::new(&format!(
        "USE shop; CREATE TABLE t (id INT PRIMARY KEY, cost INT, price INT, pri INT);
         CREATE TABLE seen (was INT, is_now INT); INSERT INTO t VALUES (1, 2, 3, 4); {}",
        module("price")
    ));
    for change in ["RENAME COLUMN price TO amount", "DROP COLUMN price", "DROP COLUMN cost"] {
        shop.check_error(&format!("ALTER TABLE t {change}"), "has a trigger on `t`");
    }
    shop.run(&format!(
        "ALTER TABLE t DROP COLUMN pri;
         BEGIN; DROP MODULE m; ALTER TABLE t RENAME COLUMN price TO amount; {}; COMMIT;
         UPDATE t SET amount = 5",
        module("amount")
    ))
    .unwrap();
    shop.check("SELECT was, is_now FROM seen", "\n2,5\n");
}

#[test]
fn triggers_commit_with_every_kind_of_change() {
    let shop = Shop::new(&format!("USE shop; {AUDITED}"));
    let file = shop.cache.path().join("rows.csv");
    std::fs::write(&file, "2,2\n").unwrap();
    shop.run(&format!(
        "INSERT INTO parents VALUES (1, 1); COPY parents FROM '{}' (FORMAT csv);
         INSERT INTO parents VALUES (1, 3) ON CONFLICT (id) DO UPDATE SET n = excluded.n;
         INSERT INTO children VALUES (1, 1, 4); ALTER TABLE parents RENAME TO roots;
         BEGIN; SAVEPOINT s; UPDATE roots SET n = 9; ROLLBACK TO s;
         WITH gone AS (DELETE FROM roots WHERE id = 1 RETURNING id) SELECT * FROM gone; COMMIT",
        file.display()
    ))
    .unwrap();
    shop.check_error("INSERT INTO roots VALUES (5, 5), (6, 13)", "parents: unlucky");
    shop.check_error("TRUNCATE children", "delete trigger");
    shop.check(ENTRIES, "\np>1 p>2 p1>3 p3> c4>\n");
    shop.check("SELECT id FROM roots", "id\n2\n");
    shop.check(&format!("DROP MODULE audit; DELETE FROM roots; {ENTRIES}"), "c4>\n");
}

#[test]
fn postgres_clients_run_triggers_procedures_and_functions() {
    let shop = Shop::new(&format!(
        r#"USE shop; {AUDITED} CREATE MODULE m AS $$
           (defproc add [id n] (insert! :parents {{:id id :n n}}) {{:entries (count (execute (from :audit)))}})
           (defproc field [document] (:a document))
           (deffunction twice {{:returns "int"}} [n] (* 2 n)) $$"#
    ));
    let mut server = shop.serve();
    let url = format!("postgres://user@{}/shop", server.postgres());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        assert_eq!(client.query_one("SELECT twice(4)", &[]).await.unwrap().get::<_, i32>(0), 8);
        // These are point statements.
        client.execute("INSERT INTO parents VALUES ($1, $2)", &[&1, &1]).await.unwrap();
        let update = "UPDATE parents SET n = $1 WHERE id = 1";
        client.execute(update, &[&2]).await.unwrap();
        let error = client.execute(update, &[&13]).await.unwrap_err();
        assert_eq!(error.code().unwrap().code(), "P0001");
        let types = [tokio_postgres::types::Type::INT4];
        let call = client.prepare_typed("CALL add($1, 3 + 4)", &types).await.unwrap();
        let result: serde_json::Value = client.query_one(&call, &[&2]).await.unwrap().get(0);
        assert_eq!(result, json!({ "entries": 3 }));
        client.execute("CALL add($1, 8)", &[&"3"]).await.unwrap();
        let call = client
            .prepare_typed("CALL field($1)", &[tokio_postgres::types::Type::JSONB])
            .await
            .unwrap();
        let result: serde_json::Value =
            client.query_one(&call, &[&json!({ "a": 1 })]).await.unwrap().get(0);
        assert_eq!(result, 1);
        let error = client.batch_execute("CREATE ICEBERG TABLE t").await.unwrap_err();
        assert!(error.as_db_error().unwrap().message().contains("FROM"), "{error:?}");
    });
    shop.check(ENTRIES, "\np>1 p1>2 p>7 p>8\n");
}

#[test]
fn cypher_and_sparql_run_triggers() {
    let shop = Shop::new(
        "USE shop; CREATE GRAPH g; CREATE RDF STORE r; CREATE TABLE audit (id BIGSERIAL PRIMARY KEY, entry TEXT);
         CREATE MODULE m AS $$
           (deftrigger node {:on :g_nodes :when [:insert]} [_ new] (insert! :audit {:entry :node}))
           (deftrigger quad {:on :r :when [:insert]} [_ new] (insert! :audit {:entry (:o new)})) $$",
    );
    let code = r#"(execute (sql "CYPHER g $$ CREATE (:A {tags: [1, $n]}) $$ USING n => $1" 2))
        (execute (sql "SPARQL r 'INSERT DATA { <a:s> <a:p> <a:o> }'"))
        [(execute (cypher :g "MATCH (a:A {tags: $tags}) RETURN a.tags AS tags" {:tags [1 2]})) (execute (from (sparql :r "SELECT ?o { ?s ?p ?o }") (limit 1)))]"#;
    assert_eq!(shop.batuta(code), r#"[[{:tags [1 2]}] [{:o "a:o"}]]"#);
    shop.check(ENTRIES, "\nnode a:o\n");
}

#[test]
fn recursive_triggers_are_bounded() {
    let shop = Shop::new(
        "USE shop; CREATE TABLE t (n INT PRIMARY KEY);
         CREATE MODULE m AS '(deftrigger down {:on :t :when [:insert]} [_ {n :n}] (when (pos? n) (insert! :t {:n (dec n)})))'",
    );
    shop.check_error("INSERT INTO t VALUES (16)", "nested more than 16 deep");
    shop.check("INSERT INTO t VALUES (15); SELECT count(*) FROM t", "\n16\n");
}

#[test]
fn a_change_cannot_commit_without_a_trigger_that_was_created_meanwhile() {
    let shop = Shop::new("USE shop; CREATE TABLE t (id INT PRIMARY KEY)");
    let server = shop.serve();
    let mut rpc = Rpc::on_shop(&server);
    assert!(
        [rpc.sql("BEGIN"), rpc.sql("INSERT INTO t VALUES (1)")]
            .iter()
            .all(serde_json::Value::is_array)
    );
    shop.run("CREATE MODULE m AS '(deftrigger no {:on :t :when [:insert]} [_ _] (error :no))'")
        .unwrap();
    assert_eq!(rpc.sql("COMMIT"), "40001");
}

#[test]
fn verification_returns_counterexamples_and_leaves_no_tables() {
    let shop = Shop::new("USE shop; CREATE TABLE kept (id INT PRIMARY KEY)");
    let rules = shop.batuta(
        "(defcategory C (objects A B) (morphisms (f A -> B) (g B -> A) (r A -> [B])) (equations (= (comp g f) identity)))
         (deffunctor F [C -> Set] (map A #{1 2}) (map B #{x y}) (map f {1 x 2 y}) (map g {x 1 y 2}) (map r {1 [x]}))
         (deffunctor Unequal [C -> Set] (map A #{1 2}) (map B #{x}) (map f {1 x 2 x}) (map g {x 1}))
         (deffunctor Partial [C -> Set] (map A #{1}) (map r {1 [z]}))
         (defnatural-transformation same [F -> F] (map A ~identity) (map B ~identity))
         (defnatural-transformation swap-a [F -> F] (map A {1 2 2 1}) (map B ~identity))
         (defnatural-transformation only-x [F -> F] (from B b (where (= 1 (g b))) (select b)))
         (for [x [F Unequal Partial same swap-a only-x]] (->> (verify x) :error (map :rule) distinct sort vec))",
    );
    let expected = [
        r#"([] ["Unequal_(= (comp g f) identity)"] ["Partial_f" "Partial_r_target"] []"#,
        r#"["naturality of f" "naturality of g" "swap-a_r"] ["only-x_f"])"#,
    ];
    assert_eq!(rules, expected.join(" "));
    assert!(!shop.run("SHOW SCHEMA").unwrap().contains("F_A"));
}

#[test]
fn a_routine_follows_the_options_that_another_module_defines() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE a (n INT); CREATE TABLE b (n INT); CREATE TABLE seen (n INT);
           CREATE MODULE config AS '(def watched :a)';
           CREATE MODULE m AS $$ (require 'config)
             (deftrigger note {:on config/watched :when [:insert]} [_ row] (sql "INSERT INTO seen VALUES ($1)" (:n row))) $$;
           CREATE OR REPLACE MODULE config AS '(def watched :b)'; INSERT INTO a VALUES (1); INSERT INTO b VALUES (2)"#,
    );
    assert_eq!(shop.batuta("(execute (from :seen))"), "[{:n 2}]");
}
