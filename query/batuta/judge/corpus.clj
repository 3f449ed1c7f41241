;; Expressions that have the same value in Batuta and in Clojure. A test checks that every shared function occurs here.

;; The reader
nil true 42 -7 +3 0x1F -0xff 017 2r1011 36rZ 12N 123456789012345678901234567890 -9223372036854775808 4/6 -8/2 0/5
1.0 1. 1e3 1E7 9999999.0 0.001 0.0001 -0.0 1.5e300 4.9e-300 ##Inf ##-Inf ##NaN
"" "a\tb\n\"q\" \\ \u00e9 é \b\f\r" \a \space \newline \tab \return \u0041 \é \( \\ :a :a/b :a.b/c-d? ::local
'a 'a/b '/ '(1 (2)) '[a {b #{c}}] ''a '() [1,2 , 3] [1 #_2 #_ #_ 3 4 5] (quote (+ 1 2)) #"a\d\"b"
(#(+ % %2) 1 2) (#(vector %2 %&) 1 2 3 4) (#(list)) (#(do %&))

;; Numbers
(+) (+ 1) (+ 1 2 3) (+ 1 2.5) (+ 1/2 1/3) (+ 1/2 1/2) (+ 1/2 0.25) (+ 9223372036854775807 1) (apply + (range 1000))
(- 1) (- 0.0) (- 1/2) (- 10 1 2) (- -9223372036854775807 2) (- 5 -1) (- (+ 9223372036854775807 1) 1) (- 0.5 1)
(*) (* 2) (* 2 3 4) (* 4294967296 4294967296) (* 2/3 3) (* 0 1.5) (reduce * (range 1 40))
(/ 2) (/ 6 3) (/ 6 4) (/ -6 -4) (/ 6 -4) (/ 1 2 3) (/ 1.0 4) (/ 1.0 0.0) (/ 0.0 0.0) (/ 1/2 1/4)
(for [a [7 -7 0 7/2 7.5 -7.5 100000000000000000000] b [2 -2 3/4]] [(quot a b) (rem a b) (mod a b)])
(inc 1) (inc 1.5) (inc 1/2) (inc 9223372036854775807) (dec 0) (dec -9223372036854775808) (map inc [1]) (map dec [1])
(abs -3) (abs -0.0) (abs -1/2) (abs 2) (min 1) (min 3 1 2) (min 1 0.5) (max 1/2 1/3) (max 1 ##NaN) (min ##NaN 1)
(< 1) (< 1 2 3) (< 1 3 2) (<= 1 1 2) (> 2 1.5) (>= 1/2 1/2 0) (< ##NaN 1) (>= ##NaN 1) (== 1 1.0) (== 1/2 0.5 2)
(= 1) (= 1 1.0) (= 1 1N) (= 0.0 -0.0) (= ##NaN ##NaN) (= 1 1 2) (= [1 2] '(1 2)) (= {:a [1]} {:a '(1)}) (= #{1} #{1})
(= "a" :a) (= nil false) (= [] nil) (= {} #{}) (= inc inc) (= "abcdefghi" "abcdefghj") (= "a" "a\u0000") (not= 1 2) (not= 1 1 1)
(compare 1 2) (compare 1 1.0) (compare nil 1) (compare "b" "a") (compare [2] [1 1]) (compare :a :b) (compare false true)
(for [f [zero? pos? neg?]] (map f [0 -0.0 1 -1/2 1e-9 ##NaN])) (map even? [0 -3 100000000000000000000]) (odd? -3)
(NaN? ##NaN) (NaN? 1.0) (infinite? ##-Inf) (infinite? 1.0) (numerator -4/6) (denominator -4/6)
(double 1) (double 1/8) (double 123456789012345678901234567890) (long 2.9) (long -7/2) (int \a) (int -2.5) (bigint 1e20) (bigint 7/2)
(bit-and 12 10) (bit-or 1 2 4) (bit-xor -1 5) (bit-not 0) (bit-shift-left 1 63) (bit-shift-left 1 64) (bit-shift-right -8 1)
(unsigned-bit-shift-right -1 60) (math/sqrt 2) (math/sqrt -1) (math/exp 0) (math/log 1) (math/log10 1000) (math/sin 0) (math/cos 0)
(math/tan 0) (math/atan2 0 -1) (math/pow 2 10) (math/floor -1.5) (math/ceil 1.2) (map math/round [0.5 -0.5 -1.5 2.4]) math/PI math/E
(map parse-long ["1" "-12" "+3" "1.0" "" " 1" "9223372036854775808"]) (map parse-double ["1" "1e3" "x" "-.5"])
(map parse-boolean ["true" "false" "True"])

;; Predicates
(for [holds? [nil? some? any? true? false? boolean? boolean not number? integer? int? float? double? ratio? rational? pos-int?
              nat-int? char? string? keyword? symbol? list? seq? vector? map? set? coll? sequential? fn?]]
  (map holds? [nil true false 0 1 -1 1.5 1/2 100000000000000000000 \a "s" :k 's () '(1) [] {} #{} inc]))
(map ifn? [inc :k {} [] #{} 1 "s" nil])

;; Binding and control
(let [] 1) (let [a 1 a (inc a)] a) (let [a 1]) (do) (if nil 1) (if 0 1 2) (if false 1 2) (let [if 1] (if if 2 3)) (let [inc dec] (inc 1))
(let [[a b c] [1 2]] [a b c]) (let [[a & r] [1]] [a r]) (let [[a [b] & r :as all] '(1 (2) 3)] [a b r all]) (let [[a b] "xy"] [a b])
(let [[a] nil] a) (let [[a & [b c]] (range 5)] [a b c]) (let [[[k v] & r] {:a 1}] [k v r]) (let [{:keys [a b]} nil] [a b])
(let [{:keys [a b] :or {a 5 b 6} :as m} {:a nil}] [a b m]) (let [{:strs [a] :syms [b]} {"a" 1 'b 2}] [a b])
(let [{{c :c} :b x 0} {:b {:c 1} 0 2}] [c x]) (let [{:keys [n/a]} {:n/a 1}] a) (let [{a 1} [5 6]] a)
((fn [& {:keys [a b]}] [a b]) :a 1 :b 2) ((fn [& {:keys [a]}] a) {:a 1}) ((fn [& r] r)) ((fn [a & r] r) 1 2) ((fn []))
(let [f (fn ([a & r] :many) ([] :none) ([a] :one))] [(f) (f 1) (f 1 2)]) ((fn f [n] (if (zero? n) 1 (* n (f (dec n))))) 25)
((fn [n acc] (if (zero? n) acc (recur (dec n) (+ acc n)))) 10000 0) ((fn [a & r] (if r (recur (+ a (first r)) (next r)) a)) 1 2 3)
(loop [[x & r] [1 2 3] sum 0] (if x (recur r (+ sum x)) sum)) (loop [a 1 b (inc a)] (if (< a 5) (recur b (+ a b)) [a b]))
(loop [i 0 fs []] (if (< i 3) (recur (inc i) (conj fs (fn [] i))) (map #(%) fs)))
(let [v [1 2] w (conj v 3) u (assoc v 0 9)] [v w u]) (let [m {:a [1]} n (update m :a conj 2)] [m n])
(and) (and 1 2) (and 1 nil 2) (or) (or nil false) (or false 1) (when true 1 2) (when nil 1) (when-not nil 1) (if-not 1 2) (comment 1)
(cond) (cond false 1) (cond nil 1 :else 2) (if-let [[a] [1]] a 2) (if-let [a false] a) (when-let [a 1] a) (if-some [a false] [a] 2)
(when-some [a nil] 1) (case 2 1 :a (2 3) :b) (case 'x x 1 2) (case [1] [1] :v :d) (case nil nil 1 2) (case "z" "a" 1 :default)
(condp < 5 10 :a 3 :b) (condp = 1 2 :a :default) (-> 1 (- 2) inc) (->> 1 (- 2) inc) (-> {:a {:b 1}} :a :b) (as-> 1 x (+ x x) [x])
(some-> {:a 1} :b inc) (some-> 1 (- 2)) (some->> 1 (- 2)) (some->> nil inc) (cond-> 1 true inc false dec) (cond->> 1 true (- 5)) (cond-> 1)
(dotimes [i 2] i) (doseq [x [1] y [2]] x) (assert true) (assert 1 "message") (run! inc [1])
(for [x (range 4) :let [y (* x x)] :when (odd? y) z [1 2]] [x y z]) (for [x [1 5 2] :while (< x 3)] x) (for [x nil] x)
(for [x [1 2] y [1 2 3] :while (<= y x)] [x y]) (for [[k v] {:a 1}] [v k])
(letfn [(e? [n] (if (zero? n) true (o? (dec n)))) (o? [n] (if (zero? n) false (e? (dec n))))] [(e? 10) (o? 10)])

;; Definitions and macros
(def answer 42) (def documented "text" 1) (defn twice "Doubles." [x] (* 2 x)) (defn- hidden [] 1) [(twice answer) documented (hidden)]
(defn early [] answer) (def answer 43) (early)
(defmacro unless [test & body] `(if ~test nil (do ~@body))) (unless false 1 2) (macroexpand-1 '(unless a b)) (macroexpand '(unless a b))
(defmacro squared [x] `(let [v# ~x] (* v# v#))) (let [v 3 * +] (squared (inc v)))
(defmacro named [x] (let [g (gensym)] `(let [~g 1] (+ ~g ~x)))) (named 2)
`answer `(1 ~(inc 1) ~@[3 4] ~@nil) `[a ~@'(b)] `{:k ~answer} `#{~@[1 2]} `() `(if ~'x) (let [[a b] `[x# x#]] (= a b))

;; Functions
(identity 1) ((constantly 1) 2 3) ((complement nil?) 1) ((comp) 1) ((comp inc) 1) ((comp str inc +) 1 2) ((partial - 10 1) 2)
((juxt inc dec) 1) ((fnil + 1 2) nil nil 3) ((fnil inc 0) 5) ((every-pred odd? pos?) 1 3) ((every-pred odd?) 1 2)
((some-fn :a :b) {:b 1}) ((some-fn odd? neg?) 2) (apply + 1 2 [3]) (apply list nil) (apply apply + [1 [2 3]]) (apply :a [{:a 1}])
(:a nil) (:a {} 1) (:a #{:a}) (:a 5) ({:a 1} :a) ({} :a 2) (#{1} 1) (#{1} 2) ([5 6] 1)

;; Collections
(list) (list 1) (list* 1 2 [3]) (list* nil) (vector) (vector 1 nil) (hash-map :a 1 :a 2) (hash-set 1 1 1.0) (sorted-set 2 1)
(seq (sorted-map :b 1 :a 2)) (vec nil) (vec "ab") (vec {:a 1}) (set [1 1]) (set nil) (set "aa") (sequence nil) (sequence [1])
(for [f [seq count empty? not-empty first second last rest next butlast reverse vec empty sort dedupe]]
  (map f [nil () [] "" {} #{} '(1 2) [1 2 3] "ab" {:a 1} #{1} (cons 0 [1 2])]))
(ffirst [[1] 2]) (ffirst nil) (nthnext [1 2] 1) (nthnext [1 2] 2) (cons 1 nil) (cons 1 [2]) (cons \a "b")
(conj) (conj [1]) (conj nil 1 2) (conj [1] 2 3) (conj '(1) 2) (conj #{1} 1 2) (conj {} [:a 1] {:b 2} nil) (conj (rest [1 2]) 3)
(into [] nil) (into () [1 2]) (into nil [1]) (into {:a 1} {:a 2}) (into #{} "aa") (into [1] #{2})
(get [1] 0) (get [1] 1) (get [1] -1 :d) (get [1] :k) (get "ab" 1) (get '(1) 0) (get nil 1 2) (get {:a nil} :a 1) (get 5 1) (get {[1] 2} '(1))
(nth [1 2] 1) (nth '(1 2) 1) (nth "éa" 1) (nth nil 3) (nth [] 0 :d) (nth [1] -1 :d) (nth (drop 35 (range 99)) 40)
(contains? {:a nil} :a) (contains? [5] 0) (contains? [5] 5) (contains? #{nil} nil) (contains? nil 1) (find {:a 1} :a) (find {} :a)
(key (first {:a 1})) (val (first {:a 1})) (keys {}) (keys {:a 1}) (vals nil) (vals {:a 1})
(assoc nil :a 1) (assoc {} 1 2 3 4) (assoc [1] 0 2 1 3) (dissoc {:a 1 :b 2} :a :z) (dissoc nil :a) (dissoc {:a 1}) (disj #{1 2} 1 3) (disj nil 1)
(peek []) (peek [1 2]) (peek '(1 2)) (peek nil) (pop [1]) (pop '(1 2)) (pop nil) (subvec [1 2 3] 1) (subvec [1 2 3] 1 2) (subvec [1] 1 1)
(get-in {:a [1 {:b 2}]} [:a 1 :b]) (get-in {} [:a :b] :d) (get-in {:a nil} [:a] :d) (get-in 1 []) (assoc-in nil [:a :b] 1) (assoc-in [[1]] [0 0] 2)
(update {:a 1} :a + 1 2) (update {} :a list) (update [[1]] 0 conj 2) (update-in {:a {:b 1}} [:a :b] - 3) (update-keys {:a 1} name)
(update-vals {:a 1} inc) (update-vals nil inc) (select-keys {:a 1 :b nil} [:b :c]) (select-keys nil [:a]) (zipmap [:a :b] [1])
(merge) (merge nil) (merge nil {:a 1} nil {:a 2}) (merge-with + {:a 1} nil {:a 2 :b 3}) (merge-with +)
(set/union) (set/union #{1} #{2}) (set/intersection #{1 2} #{2 3} #{2}) (set/difference #{1 2 3} #{1} #{3}) (set/select odd? #{1 2})
(set/subset? #{} #{1}) (set/superset? #{1} #{1 2}) (set/map-invert {:a 1}) (set/rename-keys {:a 1 :b 2} {:a :b :b :a :c :d})
(let [v (reduce conj [] (range 1100)) w (reduce (fn [v _] (pop v)) v (range 1070))] [(reduce + v) w (conj w 1) (assoc v 1056 :x)])
(let [m (zipmap (range 3000) (range 3000)) n (apply dissoc m (range 5 2990))] [(count m) (m 2999) n (assoc n 77 0)])

;; Sequences
(range 0) (range 3) (range -2) (range 1 4) (range 5 0 -2) (range 0 1 1/3) (range 0 1 0.25) (range 2.5) (repeat 2 :a) (repeat -1 :a)
(repeatedly 2 list) (concat) (concat [1] nil "a" '(2)) (for [n [-1 0 2 9] f [take drop take-last drop-last split-at]] (f n [1 2 3]))
(drop-last [1 2]) (take 1 "ab") (take-nth 2 (range 5)) (take-while neg? [-1 0 -1]) (drop-while neg? [-1 0 -1]) (split-with odd? [1 2 3])
(map inc nil) (map + [1 2] [3 4 5] [6 7]) (mapv vector "ab" [1 2]) (map-indexed vector "ab") (mapcat list [1 2] [3 4]) (mapcat reverse nil)
(filter odd? [1 2]) (filterv odd? nil) (remove odd? [1 2]) (keep identity [1 nil false]) (keep-indexed #(when (odd? %1) %2) "abcd")
(reduce + []) (reduce - [1]) (reduce - [1 2 3]) (reduce - 1 nil) (reduce #(reduced %2) 0 [1 2]) (reduced? (reduced 1)) (unreduced (reduced 1))
(unreduced 1) (reduce-kv #(conj %1 %2 %3) [] [:a :b]) (reduce-kv #(+ %1 %3) 0 {:a 1}) (reduce-kv + 0 nil)
(reductions + []) (reductions + [1 2 3]) (reductions + 1 []) (reductions #(if (> %2 1) (reduced :end) %2) 0 [1 2 3])
(some odd? [2]) (some #{2} [1 2]) (every? odd? []) (every? odd? [1 2]) (not-every? odd? [1]) (not-any? odd? [2])
(partition 2 (range 5)) (partition 2 1 [1 2 3]) (partition 3 3 [:p] (range 4)) (partition 2 2 nil [1 2]) (partition 2 3 (range 8))
(partition-all 2 (range 5)) (partition-all 2 1 [1 2]) (partition-by odd? [1 3 2 1]) (partition-by odd? nil)
(distinct [1 2 1 1.0]) (distinct? 1) (distinct? 1 2 1) (dedupe [1 1 2 1]) (interleave) (interleave [1 2] "abc") (interpose 0 [1 2]) (interpose 0 [])
(flatten [1 [2 '(3 [])] {:a [4]} nil]) (flatten 1) (flatten nil) (group-by count ["a" "bc" "d"]) (frequencies "abca") (frequencies nil)
(sort [3 1.5 1/2 nil]) (sort ["b" "B" "ab"]) (sort [[2] [1 1] [1]]) (sort > [1 3 2]) (sort #(compare %2 %1) [:a :c :b]) (sort [1 1.0 1N])
(sort-by count ["bb" "a" "aa"]) (sort-by first > [[1 :a] [2 :b] [1 :c]]) (min-key count "a" "b" "cc") (max-key count "aa" "bb" "c") (max-key - 1)

;; Strings, names and regular expressions
(str) (str nil) (str 1 \a "b" :c 'd 1.0 1/2 true) (str [1 "a" \b nil]) (str {:a 1}) (str ##Inf) (str #"a+") (str '(1 2))
(pr-str) (pr-str "a" \a nil [##NaN]) (pr-str (sorted-map :a 1 :b #{2})) (print-str "a" \b ["c"]) (subs "héllo" 1) (subs "héllo" 1 2) (subs "" 0)
(char 233) (char \a) (map name [:a :a/b 'c/d "e/f" '/]) (map namespace [:a :a/b 'c/d]) (keyword "a") (keyword "a" "b") (keyword nil "b")
(keyword 'a) (keyword 1) (symbol "a") (symbol "a" "b") (symbol :k)
(format "%s|%5s|%-5s|%s" "a" :b 1 nil) (format "%d %03d %04d %x%%" 1 2 -3 255) (format "%f %.2f %8.3f" 1.5 3.14159 -2.0)
(map str/blank? [nil "" " \n" "a"]) (map str/capitalize ["" "é" "hELLO"]) (str/upper-case "straße") (str/lower-case "ÀB") (str/reverse "abé")
(for [f [str/trim str/triml str/trimr]] (f " \ta b\n")) (str/starts-with? "ab" "") (str/ends-with? "ab" "a") (str/includes? "abc" "bc")
(str/index-of "éab" "b") (str/index-of "aba" \a 1) (str/index-of "a" "z") (str/index-of "a" "" 5) (str/last-index-of "éaa" "a")
(str/join [1 nil 2]) (str/join ", " []) (str/join \- "ab") (str/split-lines "a\r\n\nb\n") (str/split-lines "")
(for [text ["" "," "a,b,,c,," ",a" "abc"] re [#"," #"" #",*"] limit [0 2 -1]] (str/split text re limit)) (str/split "a b" #" ")
(str/replace "aXa" "a" "$1") (str/replace "ab" "" "-") (str/replace "aba" \a \c) (str/replace "a1b22" #"(\d)(\d)?" "<$2$1\\$>")
(str/replace "baac" #"a*" "-") (str/replace "a" #"(a)" "$12") (str/replace-first "aa" "a" "b") (str/replace-first "a1b2" #"\d" "$0$0")
(re-find #"\d+" "ab12c3") (re-find #"(a)(x)?" "ba") (re-find #"z" "a") (re-find #"(?i)A" "a") (re-find #"\w+" "aé") (re-find #"." "é")
(re-matches #"a|ab" "ab") (re-matches #"a" "ab") (re-matches #"(a+?)(b*)" "aab") (re-matches #"(?x) a b # letters" "ab")
(re-seq #"\d" "1a2") (re-seq #"z" "a") (re-seq #"a*" "baa") (re-seq #"(\w)=(\d)" "a=1 b=2") (re-find (re-pattern "b+") "abb") (re-pattern #"a")
[(+ 9.50M 0.50M) (* 1.10M 3) (/ 1.00M 8) (rem 7.50M 2) (mod -7.5M 2) (- 0.10M) (+ 1/8 1.0M) (str 9.50M [9.50M]) (+ 0.5M 0.25)]
[(bigdec 19.99) (bigdec "1.50") (bigdec 7) (bigdec 1/4) (bigdec 2.0M) (long -2.7M) (format "%.2f %.0f" 2.675M -0.5M)]
(for [holds? [decimal? integer? int? ratio? rational? float?]] (map holds? [10.00M 0.5M 10 1/2]))
